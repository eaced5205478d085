//! Turns received bytes into PDUs. Headers and small data go through a buffer that an idle connection returns to the pool, and
//! large data goes straight into the buffer of its command.

use std::ops::Range;

use super::Fault;
use crate::fields::Fields;
use crate::pdu::{COMMON_BYTES, Format, Lengths};
use gemel_base::buffer::{AlignedBuf, BufferPool};
use gemel_base::checksum::Crc32c;

pub(crate) struct Receiver {
    pub(crate) pool: BufferPool,
    pub(crate) ring_bytes: usize,
    ring: Option<AlignedBuf>,
    unread: Range<usize>,
    incoming: Option<Incoming>,
    /// The last data bypassed the ring, so reads ask for little more than the next header.
    is_streaming: bool,
}

/// The data of a PDU whose header has arrived.
struct Incoming {
    id: u16,
    buffer: AlignedBuf,
    part: Range<usize>,
    next: usize,
    trailer: usize,
}

pub(crate) enum Received {
    /// If it has data, answer with [`Receiver::begin`].
    Header(Lengths, [u8; 128]),
    Data {
        id: u16,
        buffer: AlignedBuf,
        is_intact: bool,
    },
}

impl Receiver {
    pub(crate) fn new(pool: BufferPool, ring_bytes: usize) -> Self {
        Self { pool, ring_bytes, ring: None, unread: 0..0, incoming: None, is_streaming: false }
    }

    pub(crate) fn buffer(&mut self) -> &mut [u8] {
        if self.is_direct() {
            return self
                .incoming
                .as_mut()
                .map_or(&mut [], |incoming| &mut incoming.buffer[incoming.next..incoming.part.end]);
        }
        let ring = self.ring.get_or_insert_with(|| self.pool.get(self.ring_bytes));
        ring.copy_within(self.unread.clone(), 0);
        self.unread = 0..self.unread.len();
        let end =
            if self.is_streaming { ring.len().min(self.unread.end + STREAMING_BYTES) } else { ring.len() };
        &mut ring[self.unread.end..end]
    }

    pub(crate) fn filled(&mut self, count: usize) {
        let is_direct = self.is_direct();
        match self.incoming.as_mut().filter(|_| is_direct) {
            Some(incoming) => (incoming.next, self.is_streaming) = (incoming.next + count, true),
            None => self.unread.end += count,
        }
    }

    /// Receives the data of the last header into `part` of a command's buffer.
    pub(crate) fn begin(&mut self, id: u16, buffer: AlignedBuf, part: Range<usize>, trailer: usize) {
        self.incoming = Some(Incoming { id, buffer, next: part.start, part, trailer });
    }

    pub(crate) fn poll(&mut self, format: Format) -> Result<Option<Received>, Fault> {
        let unread = self.ring.as_ref().map_or(&[][..], |ring| &ring[self.unread.clone()]);
        let Some(incoming) = &mut self.incoming else {
            let Some(common) = unread.get(..COMMON_BYTES) else { return Ok(None) };
            let lengths = format.lengths(common).ok_or(Fault::InvalidHeader)?;
            let Some(lead) = unread.get(..lengths.lead) else { return Ok(None) };
            format.is_intact(lengths, lead).then_some(()).ok_or(Fault::HeaderDigest)?;
            let mut header = [0; 128];
            header[..lengths.header].copy_from_slice(&lead[..lengths.header]);
            self.unread.start += lengths.lead;
            self.is_streaming &= lengths.data == 0 || lengths.data >= DIRECT_BYTES;
            return Ok(Some(Received::Header(lengths, header)));
        };
        let copied = unread.len().min(incoming.part.end - incoming.next);
        incoming.buffer[incoming.next..][..copied].copy_from_slice(&unread[..copied]);
        incoming.next += copied;
        self.unread.start += copied;
        let trailer = unread[copied..].get(..incoming.trailer).filter(|_| incoming.next == incoming.part.end);
        let Some(trailer) = trailer else { return Ok(None) };
        let is_intact =
            trailer.is_empty() || Crc32c::of(&incoming.buffer[incoming.part.clone()]).0 == trailer.u32_at(0);
        self.unread.start += trailer.len();
        Ok(self.incoming.take().map(|Incoming { id, buffer, .. }| Received::Data { id, buffer, is_intact }))
    }

    /// Returns the ring to the pool if it is empty.
    pub(crate) fn rest(&mut self) {
        if self.unread.is_empty() {
            (self.ring, self.unread) = (None, 0..0);
        }
    }

    fn is_direct(&self) -> bool {
        self.unread.is_empty()
            && self
                .incoming
                .as_ref()
                .is_some_and(|incoming| incoming.part.end - incoming.next >= DIRECT_BYTES)
    }
}

const STREAMING_BYTES: usize = 1024;
/// Below this, copying data costs less than another read.
const DIRECT_BYTES: usize = 16 << 10;
