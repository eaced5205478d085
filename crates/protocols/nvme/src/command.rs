//! A command as it crosses from a connection to its queue, and the reply that comes back.

use bytes::Bytes;

use crate::fields::Fields;
use crate::status::Status;

/// A submission queue entry (NVMe 1.4 section 4.2).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry(pub [u8; 64]);

/// A command whose data has arrived.
#[derive(Clone, Debug)]
pub struct Request {
    pub entry: Entry,
    /// What the host sent.
    pub data: Bytes,
    /// The second command of a fused pair. One reply completes both.
    pub fused: Option<Box<Request>>,
}

/// The outcome of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reply {
    pub status: Status,
    /// The first two words of the completion.
    pub result: u64,
    /// Data for the host, in pieces: as much as the command has room for, or none.
    pub data: Vec<Bytes>,
}

impl Entry {
    pub fn opcode(&self) -> u8 {
        self.0[0]
    }

    /// The command identifier, which is unique among the outstanding commands of a queue.
    pub fn id(&self) -> u16 {
        self.0.u16_at(2)
    }

    /// The namespace identifier.
    pub fn namespace(&self) -> u32 {
        self.word(1)
    }

    /// A command dword, from 0 to 15.
    pub fn word(&self, index: usize) -> u32 {
        self.0.u32_at(4 * index)
    }

    /// The length of its data, in either direction.
    pub fn data_bytes(&self) -> u32 {
        self.word(8)
    }

    /// Whether its data goes to the controller.
    pub fn sends_data(&self) -> bool {
        self.fabrics_type().unwrap_or(self.opcode()) & 1 != 0
    }

    /// The command type, if it is a Fabrics command.
    pub(crate) fn fabrics_type(&self) -> Option<u8> {
        (self.opcode() == FABRICS).then_some(self.0[4])
    }
}

impl Reply {
    /// Success with a result.
    pub(crate) fn with_result(result: u64) -> Self {
        Self { result, ..Status::SUCCESS.into() }
    }

    /// Success with data.
    pub fn with_pieces(data: Vec<Bytes>) -> Self {
        Self { data, ..Status::SUCCESS.into() }
    }

    /// Success with a structure, which is cut or padded to the room that the command has.
    pub(crate) fn with_data(entry: &Entry, mut data: Vec<u8>) -> Self {
        // The padding takes no memory, however much a host asks for.
        static ZEROS: [u8; 16 << 10] = [0; _];
        let room = entry.data_bytes() as usize;
        data.truncate(room);
        data.shrink_to_fit();
        let padding = (data.len()..room)
            .step_by(ZEROS.len())
            .map(|at| Bytes::from_static(&ZEROS[..ZEROS.len().min(room - at)]));
        Self::with_pieces([data.into()].into_iter().chain(padding).collect())
    }
}

impl From<Status> for Reply {
    fn from(status: Status) -> Self {
        Self { status, result: 0, data: Vec::new() }
    }
}

pub(crate) const FABRICS: u8 = 0x7f;
pub(crate) const PROPERTY_SET: u8 = 0;
pub(crate) const CONNECT: u8 = 1;
pub(crate) const PROPERTY_GET: u8 = 4;
pub(crate) const AUTHENTICATION_SEND: u8 = 5;
pub(crate) const AUTHENTICATION_RECEIVE: u8 = 6;
/// In the identifier's place: all namespaces.
pub(crate) const ALL_NAMESPACES: u32 = u32::MAX;
