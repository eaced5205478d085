//! The commands that a host sends.

use bytes::Bytes;

use crate::authentication::{Hash, Round};
use crate::command::{AUTHENTICATION_RECEIVE, AUTHENTICATION_SEND, CONNECT, FABRICS, PROPERTY_SET};
use crate::command::{Entry, Request};
use crate::fields::{Fields, Put};
use crate::io::{DATASET_MANAGEMENT, READ, WRITE};
use crate::limits;
use gemel_base::dhchap_key::DhchapKey;

/// A host and the subsystem that it connects to.
#[derive(Clone, Copy, Debug)]
pub struct Association<'a> {
    /// The host's name.
    pub host: &'a str,
    /// The subsystem's name.
    pub subsystem: &'a str,
}

impl Request {
    /// A command with these dwords, from dword 10 on.
    pub fn new(opcode: u8, namespace: u32, words: &[u32]) -> Self {
        let mut entry = [0; 64];
        // Data is described by a scatter-gather list.
        entry.put(0, [opcode, 0x40]);
        entry.put(4, namespace.to_le_bytes());
        (40..).step_by(4).zip(words).for_each(|(offset, word)| entry.put(offset, word.to_le_bytes()));
        Self { entry: Entry(entry), data: Bytes::new(), fused: None }
    }

    /// The same with data for the controller.
    #[must_use]
    pub fn sending(self, data: Bytes) -> Self {
        let bytes = data.len() as u32;
        Self { data, ..self.receiving(bytes) }
    }

    /// The same with room for data from the controller.
    #[must_use]
    pub fn receiving(mut self, bytes: u32) -> Self {
        self.entry.0.put(32, bytes.to_le_bytes());
        self
    }

    /// The same as the first of a fused pair.
    #[must_use]
    pub fn fused_with(mut self, mut second: Self) -> Self {
        self.entry.0[1] |= 1;
        second.entry.0[1] |= 2;
        Self { fused: Some(Box::new(second)), ..self }
    }

    /// A command for `count` blocks, at least one, from `first` on.
    pub fn on_blocks(opcode: u8, namespace: u32, (first, count): (u64, u32)) -> Self {
        Self::new(opcode, namespace, &[first as u32, (first >> 32) as u32, count - 1])
    }

    pub fn read(namespace: u32, blocks: (u64, u32), block_bytes: u32) -> Self {
        Self::on_blocks(READ, namespace, blocks).receiving(blocks.1 * block_bytes)
    }

    pub fn write(namespace: u32, blocks: (u64, u32), data: Bytes) -> Self {
        Self::on_blocks(WRITE, namespace, blocks).sending(data)
    }

    /// Dataset Management that deallocates one range.
    pub fn deallocate(namespace: u32, (first, count): (u64, u32)) -> Self {
        let range = [&[0; 4][..], &count.to_le_bytes(), &first.to_le_bytes()].concat();
        Self::new(DATASET_MANAGEMENT, namespace, &[0, 4]).sending(range.into())
    }

    /// Property Set that enables the controller, or resets it.
    pub fn enable(is_enabled: bool) -> Self {
        Self::new(FABRICS, PROPERTY_SET.into(), &[0, 0x14, 0x0046_0000 | u32::from(is_enabled)])
    }

    /// Identify. `kind` is the value of CNS.
    pub fn identify(namespace: u32, kind: u8) -> Self {
        Self::new(0x06, namespace, &[kind.into()]).receiving(4096)
    }

    pub fn abort(queue: u16, id: u16) -> Self {
        Self::new(0x08, 0, &[u32::from(id) << 16 | u32::from(queue)])
    }

    /// Authentication Send that begins DH-HMAC-CHAP, with SHA-256 and without a Diffie-Hellman group.
    pub fn begin_authentication() -> Self {
        let mut message = vec![0; 72];
        message.put(7, [1, 1, 0, 1, 1, 1]);
        Self::authentication_send(message)
    }

    pub fn authentication_receive() -> Self {
        Self::new(FABRICS, AUTHENTICATION_RECEIVE.into(), &[DH_HMAC_CHAP, 4096]).receiving(4096)
    }

    fn authentication_send(message: Vec<u8>) -> Self {
        Self::new(FABRICS, AUTHENTICATION_SEND.into(), &[DH_HMAC_CHAP, message.len() as u32])
            .sending(message.into())
    }
}

impl Association<'_> {
    /// Connect for an admin queue. A keep-alive timeout of zero is none.
    pub fn connect_admin(self, keep_alive_ms: u32) -> Request {
        self.connect(0xffff, [0, 31, keep_alive_ms])
    }

    /// Connect for an I/O queue of the controller that [`Self::connect_admin`] has returned.
    pub fn connect_io(self, controller: u16, queue: u16) -> Request {
        self.connect(controller, [u32::from(queue) << 16, u32::from(limits::QUEUE_ENTRIES - 1), 0])
    }

    /// Authentication Send that answers a challenge. `None` if the message is no challenge.
    pub fn answer(self, challenge: &[u8], key: &DhchapKey) -> Option<Request> {
        let value = challenge.get(16..48).filter(|_| challenge[..2] == [1, 1])?;
        let round = Round { hash: Hash(1), transaction: 0, secret: None };
        let response =
            round.response(key, (value, challenge.u32_at(12)), ["HostHost", self.host, self.subsystem]);
        let mut message = vec![0; 80];
        message.put(0, [1, 2, 0, 0, 0, 0, 32]);
        message.put(16, response);
        Some(Request::authentication_send(message))
    }

    fn connect(self, controller: u16, words: [u32; 3]) -> Request {
        let mut data = vec![0; 1024];
        // The host identifier. Reservations go by it together with the name.
        data[..16].fill(1);
        data.put(16, controller.to_le_bytes());
        for (offset, name) in [(256, self.subsystem), (512, self.host)] {
            data.put(offset, &name.as_bytes()[..name.len().min(256)]);
        }
        Request::new(FABRICS, CONNECT.into(), &words).sending(data.into())
    }
}

const DH_HMAC_CHAP: u32 = 0xe901_0100;
