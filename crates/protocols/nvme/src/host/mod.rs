//! The host's side of a queue, as a state machine, for the load generator and for tests.

mod requests;

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::Bytes;
use foldhash::HashMap;

use crate::command::{Reply, Request};
use crate::connection::receive::{Received, Receiver};
use crate::connection::transmit::Transmitter;
use crate::connection::{BY_TRANSPORT, Fault, IN_CAPSULE};
use crate::fields::{Fields, Put};
use crate::limits;
use crate::pdu::{self, Format};
use crate::status::Status;
use gemel_base::buffer::BufferPool;
use gemel_base::checksum::Crc32c;
pub use requests::Association;

/// One connection. It expects the controller to accept its digests, and capsules of `limits::CAPSULE_BYTES`.
pub struct Host {
    receiver: Receiver,
    transmitter: Transmitter,
    format: Format,
    /// The data of each outstanding command, in either direction.
    commands: HashMap<u16, Vec<Bytes>>,
    next_id: u16,
    completed: VecDeque<(u16, Reply)>,
}

impl Host {
    /// A connection that has just been made.
    pub fn new(pool: BufferPool, has_digests: bool) -> Self {
        let format = Format { header_digest: has_digests, data_digest: has_digests, alignment: 0 };
        let mut transmitter = Transmitter::default();
        let request = [0, 0, 0, 3 * u8::from(has_digests)];
        format.put_lead(&mut transmitter.headers, (pdu::INITIALIZE_REQUEST, 0), &request, 0);
        let (commands, next_id, completed) = Default::default();
        Self { receiver: Receiver::new(pool, RING_BYTES), transmitter, format, commands, next_id, completed }
    }

    /// Queues a command, and returns its identifier. The second of a fused pair has the next one.
    pub fn submit(&mut self, Request { mut entry, data, fused }: Request) -> u16 {
        while self.commands.contains_key(&self.next_id) {
            self.next_id = self.next_id.wrapping_add(1);
        }
        let (id, is_in_capsule) = (self.next_id, (1..=limits::CAPSULE_BYTES as usize).contains(&data.len()));
        self.next_id = id.wrapping_add(1);
        entry.0.put(2, id.to_le_bytes());
        entry.0[39] = if is_in_capsule { IN_CAPSULE } else { BY_TRANSPORT };
        self.send((pdu::COMMAND, 0), &entry.0, if is_in_capsule { data.clone() } else { Bytes::new() });
        self.commands.insert(id, Vec::from_iter((!is_in_capsule && !data.is_empty()).then_some(data)));
        if let Some(second) = fused {
            self.submit(*second);
        }
        id
    }

    /// Where the next bytes go.
    pub fn receive_buffer(&mut self) -> &mut [u8] {
        self.receiver.buffer()
    }

    /// `count` bytes were written to [`Self::receive_buffer`].
    ///
    /// # Errors
    /// If the controller has violated the protocol, or has ended the connection.
    pub fn handle_received(&mut self, count: usize) -> Result<(), Fault> {
        self.receiver.filled(count);
        while let Some(received) = self.receiver.poll(self.format)? {
            match received {
                Received::Header(lengths, header) => self.handle_header(lengths, &header)?,
                Received::Data { is_intact: false, .. } => return Err(Fault::HeaderDigest),
                Received::Data { id, buffer, .. } => {
                    self.commands.get_mut(&id).ok_or(Fault::Sequence)?.push(buffer.freeze());
                }
            }
        }
        Ok(())
    }

    /// The next command that has completed.
    pub fn poll_completion(&mut self) -> Option<(u16, Reply)> {
        self.completed.pop_front()
    }

    /// Fills `slices` with the next bytes to send, and returns how many it has filled.
    pub fn transmit_slices<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        self.transmitter.slices(slices)
    }

    /// `count` of those bytes were sent.
    pub fn handle_transmitted(&mut self, count: usize) {
        self.transmitter.advance(count);
    }

    /// Whether there is nothing to send.
    pub fn is_flushed(&self) -> bool {
        self.transmitter.is_empty()
    }

    fn handle_header(&mut self, lengths: pdu::Lengths, header: &[u8]) -> Result<(), Fault> {
        match (lengths.kind, lengths.data) {
            (pdu::INITIALIZE_RESPONSE, 0) if header[11] == 3 * u8::from(self.format.data_digest) => {}
            (pdu::CONTROLLER_DATA, bytes @ 1..) if bytes <= limits::TRANSFER_BYTES as usize => {
                self.receiver.begin(
                    header.u16_at(8),
                    self.receiver.pool.get(bytes),
                    0..bytes,
                    lengths.trailer,
                );
            }
            (pdu::READY_TO_TRANSFER, 0) => {
                let data = self.commands.get_mut(&header.u16_at(8)).and_then(Vec::pop);
                let data = data.filter(|data| data.len() == header.u32_at(16) as usize);
                self.send((pdu::HOST_DATA, pdu::LAST), &header[8..20], data.ok_or(Fault::OutOfRange)?);
            }
            (pdu::RESPONSE, 0) => {
                let (id, status) = (header.u16_at(20), Status(header.u16_at(22) >> 1));
                let data = self.commands.remove(&id).ok_or(Fault::Sequence)?;
                self.completed.push_back((id, Reply { status, result: header.u64_at(8), data }));
            }
            _ => return Err(Fault::Sequence),
        }
        Ok(())
    }

    fn send(&mut self, kind: (u8, u8), specific: &[u8], data: Bytes) {
        self.format.put_lead(&mut self.transmitter.headers, kind, specific, data.len());
        if !data.is_empty() {
            let digest = self.format.data_digest.then(|| Crc32c::of(&data).0.to_le_bytes());
            self.transmitter.push_data(data);
            self.transmitter.headers.extend(digest.into_iter().flatten());
        }
    }
}

const RING_BYTES: usize = 256 << 10;
