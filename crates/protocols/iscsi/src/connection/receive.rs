//! Turns received bytes into PDUs. Headers and small data go through a ring buffer borrowed from the pool, and large
//! payloads go straight into the buffer of their transfer.
//!
//! Guarantees: a data segment never exceeds the declared limits, small payloads are copied once and large ones not at
//! all, digests are checked, and an idle connection holds no buffer. Once the headers have arrived, the caller
//! classifies the PDU and chooses the destination of its data.

use crate::pdu::framing::{check_data, check_headers};
use crate::pdu::header::BASIC_HEADER_LENGTH;
use crate::pdu::{BasicHeader, Digests, InitiatorPdu, PduError, PduLengths};
use gemel_base::buffer::{AlignedBuf, BufferPool};
use gemel_base::checksum::Crc32c;

/// The receiving side of one connection. `T` is the caller's state for a PDU between its headers and its end.
#[derive(Debug)]
pub(super) struct Receiver<T> {
    pool: BufferPool,
    ring_length: usize,
    /// Allocated only while it holds bytes or a read is about to fill it.
    ring: Option<AlignedBuf>,
    /// The unparsed bytes of the ring: `start..end`.
    start: usize,
    end: usize,
    incoming: Option<Incoming<T>>,
    /// The last payload bypassed the ring, so the next probably will too. Reads then request little more than the
    /// headers, because any payload that comes with them has to be copied.
    is_streaming: bool,
}

/// Where the data segment of a PDU goes.
#[derive(Debug)]
pub(super) enum Destination {
    /// Nowhere: its PDU is refused or ignored.
    Discard,
    /// Into a vector of its own: text, ping data.
    Text(Vec<u8>),
    /// Into the buffer of a transfer, at an offset.
    Transfer {
        /// Buffer of the whole transfer.
        buffer: AlignedBuf,
        /// Where this segment belongs.
        offset: usize,
    },
}

/// A PDU whose headers have arrived and whose data has not.
#[derive(Debug)]
struct Incoming<T> {
    lengths: PduLengths,
    received: usize,
    destination: Destination,
    memory: T,
}

/// The result of parsing received bytes.
#[derive(Debug)]
pub(super) enum Received<T> {
    /// Headers: answer with [`Receiver::begin`].
    Headers { header: BasicHeader, lengths: PduLengths, pdu: Result<InitiatorPdu, PduError> },
    /// The end of a PDU. `is_intact` is false if its data digest was wrong.
    Whole { memory: T, destination: Destination, is_intact: bool },
}

impl<T> Receiver<T> {
    pub(super) fn new(pool: BufferPool, ring_length: usize) -> Self {
        Self { pool, ring_length, ring: None, start: 0, end: 0, incoming: None, is_streaming: false }
    }

    /// The buffer for the next bytes; empty if no more can be accepted.
    pub(super) fn buffer(&mut self) -> &mut [u8] {
        if self.is_direct() {
            // Checked twice, because a borrow cannot be returned on one path and taken again on another.
            return self.incoming.as_mut().map_or(&mut [], Incoming::remaining);
        }
        let ring = self.ring.get_or_insert_with(|| self.pool.get(self.ring_length));
        if self.start > 0 {
            ring.copy_within(self.start..self.end, 0);
            self.end -= self.start;
            self.start = 0;
        }
        let limit = if self.is_streaming { self.end + STREAMING_READ } else { ring.len() };
        let limit = limit.min(ring.len());
        &mut ring[self.end..limit]
    }

    /// `count` bytes have been written to the start of [`Self::buffer`].
    pub(super) fn filled(&mut self, count: usize) {
        if self.is_direct() {
            let Some(incoming) = &mut self.incoming else { return };
            assert!(count <= incoming.lengths.data - incoming.received, "more bytes than the buffer has");
            incoming.received += count;
            self.is_streaming = true;
        } else if let Some(ring) = &self.ring {
            assert!(count <= ring.len() - self.end, "more bytes than the buffer has");
            self.end += count;
        }
    }

    /// Parses the received bytes. Returns `None` if more are needed.
    pub(super) fn poll(
        &mut self,
        digests: Digests,
        maximum_data_length: usize,
    ) -> Result<Option<Received<T>>, PduError> {
        match self.incoming {
            None => self.poll_headers(digests, maximum_data_length),
            Some(_) => Ok(self.poll_data()),
        }
    }

    /// Starts receiving the data of the PDU whose headers were just polled.
    pub(super) fn begin(&mut self, lengths: PduLengths, destination: Destination, memory: T) {
        debug_assert!(self.incoming.is_none());
        self.incoming = Some(Incoming { lengths, received: 0, destination, memory });
    }

    /// The caller's state for the PDU whose data is being received.
    pub(super) fn pending(&self) -> Option<&T> {
        self.incoming.as_ref().map(|incoming| &incoming.memory)
    }

    /// Returns the ring to the pool if it is empty.
    pub(super) fn rest(&mut self) {
        if self.start == self.end {
            self.ring = None;
            self.start = 0;
            self.end = 0;
        }
    }

    /// Discards everything, because the connection has ended.
    pub(super) fn stop(&mut self) {
        self.ring = None;
        self.start = 0;
        self.end = 0;
        self.incoming = None;
    }

    /// Sets the length of the ring. It takes effect once the ring is empty.
    pub(super) fn set_ring_length(&mut self, length: usize) {
        self.ring_length = length;
    }

    /// Whether the next bytes go straight into a transfer's buffer.
    fn is_direct(&self) -> bool {
        let is_empty = self.start == self.end;
        self.incoming.as_ref().is_some_and(|incoming| {
            is_empty
                && incoming.lengths.data - incoming.received >= DIRECT_ABOVE
                && matches!(incoming.destination, Destination::Transfer { .. })
        })
    }

    fn unread(&self) -> &[u8] {
        self.ring.as_ref().map_or(&[], |ring| &ring[self.start..self.end])
    }

    fn poll_headers(
        &mut self,
        digests: Digests,
        maximum_data_length: usize,
    ) -> Result<Option<Received<T>>, PduError> {
        let unread = self.unread();
        let Some(header) = BasicHeader::from_prefix(unread) else { return Ok(None) };
        let lengths = PduLengths::of(&header, digests);
        let Some(headers) = unread.get(..lengths.headers()) else { return Ok(None) };
        check_headers(headers, digests)?;
        if lengths.data > maximum_data_length {
            return Err(PduError::DataLength { length: lengths.data, limit: maximum_data_length });
        }
        let additional = &headers[BASIC_HEADER_LENGTH..BASIC_HEADER_LENGTH + lengths.additional];
        let pdu = InitiatorPdu::parse(&header, additional);
        self.start += lengths.headers();
        Ok(Some(Received::Headers { header, lengths, pdu }))
    }

    fn poll_data(&mut self) -> Option<Received<T>> {
        let incoming = self.incoming.as_mut()?;
        let lengths = incoming.lengths;
        let unread = self.ring.as_ref().map_or(&[][..], |ring| &ring[self.start..self.end]);
        let copied = unread.len().min(lengths.data - incoming.received);
        incoming.take(&unread[..copied]);
        self.start += copied;
        let trailer =
            unread[copied..].get(..lengths.trailer()).filter(|_| incoming.received == lengths.data)?;
        // Discarded data can't be checked, and needs no check.
        let is_intact = matches!(incoming.destination, Destination::Discard)
            || check_data(incoming.digest(), trailer, &lengths).is_ok();
        self.start += lengths.trailer();
        self.is_streaming &= lengths.data >= DIRECT_ABOVE;
        let Incoming { memory, destination, .. } = self.incoming.take()?;
        Some(Received::Whole { memory, destination, is_intact })
    }
}

impl<T> Incoming<T> {
    /// The part of a transfer's buffer that is still to be received.
    fn remaining(&mut self) -> &mut [u8] {
        match &mut self.destination {
            Destination::Transfer { buffer, offset } => {
                &mut buffer[*offset + self.received..*offset + self.lengths.data]
            }
            Destination::Discard | Destination::Text(_) => &mut [],
        }
    }

    /// Takes data from the ring.
    fn take(&mut self, data: &[u8]) {
        match &mut self.destination {
            Destination::Discard => {}
            Destination::Text(text) => text.extend_from_slice(data),
            Destination::Transfer { buffer, offset } => {
                let start = *offset + self.received;
                buffer[start..start + data.len()].copy_from_slice(data);
            }
        }
        self.received += data.len();
    }

    /// Digest of the data segment, where a digest is in use.
    fn digest(&self) -> Crc32c {
        if self.lengths.data_digest == 0 {
            return Crc32c(0);
        }
        match &self.destination {
            Destination::Discard => Crc32c(0),
            Destination::Text(text) => Crc32c::of(text),
            Destination::Transfer { buffer, offset } => {
                Crc32c::of(&buffer[*offset..*offset + self.lengths.data])
            }
        }
    }
}

/// Size of a read that should return little more than headers.
const STREAMING_READ: usize = 1024;

/// The remaining payload bypasses the ring from this size on, in bytes. Below it, the copy costs less than the extra
/// read, because a read into the ring also fetches the next headers.
const DIRECT_ABOVE: usize = 8192;
