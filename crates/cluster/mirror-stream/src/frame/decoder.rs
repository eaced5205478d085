//! Decodes the frames that a connection receives, from pieces of any size.
//!
//! Guarantees: no input causes a panic, or an allocation larger than [`MAX_FRAME_BYTES`]. Unknown fields are skipped.

use bytes::{Buf, Bytes};
use gemel_base::buffer::{AlignedBuf, BufferPool};
use gemel_message::message;
use gemel_mirror::ToReplica;
use gemel_peer::messages::{Hello, MirrorReceipt};
use gemel_peer::status;
use prost::encoding::WireType;
use tonic::{Code, Status};

use super::{
    FRAME_HELLO, FRAME_MESSAGES, MESSAGE_ENCODED, MESSAGE_POSITIONS, MESSAGE_RECEIPT, PREFIX_BYTES, Positions,
};
use crate::MAX_FRAME_BYTES;

/// Something received.
#[derive(Debug)]
pub(crate) enum Inbound<'a> {
    Hello(Box<Hello>),
    /// An encoded message: `start` followed by `blocks`, which is empty without [`Decoder::buffers`]. The receiver may take `start`.
    Message {
        start: &'a mut Vec<u8>,
        blocks: Bytes,
        positions: Positions,
    },
    Receipt(MirrorReceipt),
    Heartbeat,
}

/// The state between two pieces. It must not be used after an error.
pub(crate) struct Decoder {
    /// Larger frames are malformed.
    pub(crate) max_frame_bytes: u32,
    /// Treats messages as [`ToReplica`], and receives their blocks into these.
    pub(crate) buffers: Option<BufferPool>,
    part: Part,
    /// The number of bytes decoded, and the offsets at which the part, the message and the frame end.
    offset: u64,
    part_end: u64,
    message_end: Option<u64>,
    frame_end: u64,
    /// A varint so far, and its number of bits.
    number: (u64, u32),
    /// The bytes so far of a part that is decoded when it is complete.
    pending: Vec<u8>,
    start: Vec<u8>,
    blocks: Option<AlignedBuf>,
    positions: Positions,
    receipt: Option<MirrorReceipt>,
}

/// What the next bytes are.
#[derive(Clone, Copy)]
enum Part {
    Prefix,
    Key,
    Length {
        tag: u64,
    },
    UnknownNumber,
    Unknown,
    Hello,
    Position,
    Receipt,
    /// The bytes that give the length of the header, in an encoded message that has this end.
    HeaderLength {
        end: u64,
    },
    Start {
        end: u64,
    },
    Blocks,
}

impl Decoder {
    pub(crate) fn new() -> Self {
        Self {
            max_frame_bytes: MAX_FRAME_BYTES,
            buffers: None,
            part: Part::Prefix,
            offset: 0,
            part_end: PREFIX_BYTES as u64,
            message_end: None,
            frame_end: 0,
            number: (0, 0),
            pending: Vec::new(),
            start: Vec::new(),
            blocks: None,
            positions: Positions::new(),
            receipt: None,
        }
    }

    /// Takes bytes from `data` up to the end of the next item. `None` if it has taken all without reaching that.
    pub(crate) fn next(&mut self, data: &mut &[u8]) -> Result<Option<Inbound<'_>>, Status> {
        loop {
            if matches!(self.part, Part::Key | Part::Length { .. } | Part::UnknownNumber) {
                if self.number.1 == 0 && matches!(self.part, Part::Key) {
                    if self.message_end.take_if(|end| *end == self.offset).is_some() {
                        return Ok(Some(self.end_message()));
                    }
                    if self.offset == self.frame_end {
                        (self.part, self.part_end) = (Part::Prefix, self.offset + PREFIX_BYTES as u64);
                        continue;
                    }
                }
                let Some(number) = self.varint(data)? else { return Ok(None) };
                self.handle_number(number)?;
            } else if !self.fill(data) {
                return Ok(None);
            } else if let Some(item) = self.end_part()? {
                return Ok(Some(item));
            }
        }
    }

    #[inline]
    fn varint(&mut self, data: &mut &[u8]) -> Result<Option<u64>, Status> {
        while let Ok(byte) = data.try_get_u8() {
            let (value, bits) = self.number;
            self.offset += 1;
            self.number = (value | u64::from(byte & 0x7f).checked_shl(bits).ok_or_else(malformed)?, bits + 7);
            if byte < 0x80 {
                return Ok(Some(std::mem::take(&mut self.number).0));
            }
        }
        Ok(None)
    }

    fn handle_number(&mut self, number: u64) -> Result<(), Status> {
        let (part, bytes) = match self.part {
            Part::Length { tag } => return self.begin_field(u32::try_from(tag).unwrap_or(0), number),
            Part::UnknownNumber => (Part::Key, 0),
            _ => match WireType::try_from(number & 7) {
                Ok(WireType::LengthDelimited) => (Part::Length { tag: number >> 3 }, 0),
                Ok(WireType::Varint) => (Part::UnknownNumber, 0),
                Ok(WireType::SixtyFourBit) => (Part::Unknown, 8),
                Ok(WireType::ThirtyTwoBit) => (Part::Unknown, 4),
                _ => return Err(malformed()),
            },
        };
        (self.part, self.part_end) = (part, self.end_of(bytes)?);
        Ok(())
    }

    /// The end of the next `bytes` bytes, which must be in the message or the frame.
    fn end_of(&self, bytes: u64) -> Result<u64, Status> {
        let end = self.offset.saturating_add(bytes);
        if end > self.message_end.unwrap_or(self.frame_end) { Err(malformed()) } else { Ok(end) }
    }

    fn begin_field(&mut self, tag: u32, bytes: u64) -> Result<(), Status> {
        let end = self.end_of(bytes)?;
        self.part_end = end;
        self.part = match (self.message_end, tag) {
            (None, FRAME_HELLO) => Part::Hello,
            (None, FRAME_MESSAGES) => {
                self.message_end = Some(end);
                self.start.clear();
                self.start.shrink_to(KEPT_BYTES);
                Part::Key
            }
            (Some(_), MESSAGE_ENCODED) => {
                self.start.clear();
                self.blocks = None;
                if self.buffers.is_some() && bytes >= ToReplica::PREFIX_BYTES as u64 {
                    self.part_end = self.offset + ToReplica::PREFIX_BYTES as u64;
                    Part::HeaderLength { end }
                } else {
                    Part::Start { end }
                }
            }
            (Some(_), MESSAGE_POSITIONS) if self.positions.len() == super::Positions::inline_size() => {
                return Err(malformed());
            }
            (Some(_), MESSAGE_POSITIONS) => Part::Position,
            (Some(_), MESSAGE_RECEIPT) => Part::Receipt,
            _ => Part::Unknown,
        };
        Ok(())
    }

    /// Takes bytes of a part whose length is known. Returns whether it is complete.
    fn fill(&mut self, data: &mut &[u8]) -> bool {
        let missing = (self.part_end - self.offset) as usize;
        let piece;
        (piece, *data) = data.split_at(missing.min(data.len()));
        self.offset += piece.len() as u64;
        match (self.part, &mut self.blocks) {
            (Part::Unknown, _) => {}
            (Part::Blocks, Some(blocks)) => {
                let done = blocks.len() - missing;
                blocks[done..][..piece.len()].copy_from_slice(piece);
            }
            (part, _) => {
                let is_start = matches!(part, Part::HeaderLength { .. } | Part::Start { .. });
                let bytes = if is_start { &mut self.start } else { &mut self.pending };
                bytes.reserve_exact(missing);
                bytes.extend_from_slice(piece);
            }
        }
        piece.len() == missing
    }

    fn end_part(&mut self) -> Result<Option<Inbound<'static>>, Status> {
        match std::mem::replace(&mut self.part, Part::Key) {
            Part::Prefix => {
                let (is_compressed, length) = (self.pending[0] != 0, (&self.pending[1..]).get_u32());
                if is_compressed || length > self.max_frame_bytes {
                    return Err(malformed());
                }
                self.pending.clear();
                self.frame_end = self.offset + u64::from(length);
                return Ok((length == 0).then_some(Inbound::Heartbeat));
            }
            Part::Hello => return Ok(Some(Inbound::Hello(decode(&mut self.pending)?))),
            Part::Position => self.positions.push(decode(&mut self.pending)?),
            Part::Receipt => self.receipt = Some(decode(&mut self.pending)?),
            Part::HeaderLength { end } => {
                let header = ToReplica::header_length(*self.start.first_chunk().ok_or_else(malformed)?);
                let rest = header.saturating_sub(self.start.len()) as u64;
                (self.part, self.part_end) = (Part::Start { end }, end.min(self.offset + rest));
            }
            Part::Start { end } if end > self.offset => {
                self.blocks = self.buffers.as_ref().map(|buffers| buffers.get((end - self.offset) as usize));
                (self.part, self.part_end) = (Part::Blocks, end);
            }
            _ => {}
        }
        Ok(None)
    }

    fn end_message(&mut self) -> Inbound<'_> {
        let blocks = self.blocks.take().map(AlignedBuf::freeze).unwrap_or_default();
        let positions = std::mem::take(&mut self.positions);
        self.receipt
            .take()
            .map_or(Inbound::Message { start: &mut self.start, blocks, positions }, Inbound::Receipt)
    }
}

/// Decodes and clears `bytes`.
fn decode<M: prost::Message + Default>(bytes: &mut Vec<u8>) -> Result<M, Status> {
    let message = M::decode(&bytes[..]).map_err(|_| malformed());
    bytes.clear();
    bytes.shrink_to(KEPT_BYTES);
    message
}

#[cold]
fn malformed() -> Status {
    status::new(Code::Internal, message!("mirror-link-invalid-frame"))
}

/// The memory that a buffer keeps for the next message.
const KEPT_BYTES: usize = 16 << 10;
