//! The gRPC messages of a connection (`MirrorFrame` in `proto/peer.proto`), encoded and decoded as a stream.
//!
//! Generated code would copy each frame into one buffer on both ends. Here, `h2` is handed the sender's own buffers,
//! and the blocks of a mirrored write are received into a page-aligned buffer that the store writes as it is.

mod decoder;

use std::collections::VecDeque;
use std::io::IoSlice;
use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};
use prost::encoding::{self, WireType, encode_key, encode_varint, encoded_len_varint};
use tonic::Status;

use super::dispatch::Sequenced;
use super::queue::Queue;

pub(super) use decoder::{Decoder, Inbound};
use gemel_mirror::FromReplica;
use gemel_peer::link::root_cause;
use gemel_peer::messages::{Hello, MirrorPosition, MirrorReceipt};

/// The send queue of a connection.
pub(super) type Outbox = Queue<Outgoing>;

/// A message has a position in its own volume, and in the volume whose blocks it shares.
pub(super) type Positions = smallvec::SmallVec<MirrorPosition, 2>;

/// Something to send. The connection's thread encodes it.
pub(super) enum Outgoing {
    /// A message in pieces.
    Encoded(Vec<Bytes>),
    Mirror(Arc<Sequenced>),
    Answer(FromReplica),
    Receipt(MirrorReceipt),
    /// A frame without messages ([`super::liveness`]).
    Heartbeat,
}

impl Outbox {
    /// Queues an encoded message, or drops it if the connection has ended.
    pub(super) fn send(&self, pieces: Vec<Bytes>) {
        let bytes = pieces.iter().map(Bytes::len).sum();
        self.push(Outgoing::Encoded(pieces), bytes);
    }
}

/// The frame that is being sent. One after the other uses its memory.
#[derive(Default)]
pub(super) struct Encoder {
    /// The frame without its large pieces: what is left of that, and how much has been taken.
    small: BytesMut,
    taken: usize,
    /// The large pieces, each with the number of small bytes before it.
    large: VecDeque<(usize, Bytes)>,
    large_bytes: usize,
    /// The start of the message that is being encoded.
    header: Vec<u8>,
}

/// A part of a frame, which refers to the memory of its messages. No piece is empty.
#[derive(Default)]
pub(super) struct Pieces {
    pieces: smallvec::SmallVec<Bytes, 4>,
    /// The first piece that has not been consumed.
    next: usize,
    remaining: usize,
}

impl Encoder {
    /// The bytes that have not been taken.
    #[inline]
    pub(super) fn remaining(&self) -> usize {
        self.small.len() + self.large_bytes
    }

    /// Begins the first frame of a direction.
    pub(super) fn put_hello(&mut self, hello: &Hello) {
        self.put_frame(|frame| encoding::message::encode(FRAME_HELLO, hello, &mut frame.small));
    }

    /// Begins a frame with these messages.
    pub(super) fn put_all(&mut self, batch: impl Iterator<Item = Outgoing>) {
        self.put_frame(|frame| batch.for_each(|outgoing| frame.put(outgoing)));
    }

    /// Removes the next `bytes` bytes.
    pub(super) fn take(&mut self, bytes: usize) -> Pieces {
        let mut part = Pieces::default();
        while let missing @ 1.. = bytes - part.remaining {
            let piece = match self.large.front_mut() {
                Some((offset, large)) if *offset == self.taken => {
                    let piece = large.split_to(missing.min(large.len()));
                    if large.is_empty() {
                        self.large.pop_front();
                    }
                    self.large_bytes -= piece.len();
                    piece
                }
                next => {
                    let count =
                        missing.min(next.map_or(self.small.len(), |(offset, _)| *offset - self.taken));
                    self.taken += count;
                    self.small.split_to(count).freeze()
                }
            };
            part.remaining += piece.len();
            part.pieces.push(piece);
        }
        part
    }

    fn put_frame(&mut self, fill: impl FnOnce(&mut Self)) {
        assert_eq!(self.remaining(), 0, "the last frame has been sent");
        self.small.extend_from_slice(&[0; PREFIX_BYTES]);
        self.taken = 0;
        fill(self);
        let length = (self.remaining() - PREFIX_BYTES) as u32;
        self.small[1..PREFIX_BYTES].copy_from_slice(&length.to_be_bytes());
    }

    fn put(&mut self, outgoing: Outgoing) {
        self.header.clear();
        match outgoing {
            Outgoing::Encoded(pieces) => self.put_message(pieces.iter(), &[]),
            Outgoing::Mirror(item) => {
                let data = item.message.encode_header(&mut self.header);
                self.put_message(data, &item.positions);
            }
            Outgoing::Answer(answer) => {
                answer.encode_into(&mut self.header);
                self.put_message(std::iter::empty(), &[]);
            }
            Outgoing::Receipt(receipt) => {
                self.begin_field(FRAME_MESSAGES, encoding::message::encoded_len(MESSAGE_RECEIPT, &receipt));
                encoding::message::encode(MESSAGE_RECEIPT, &receipt, &mut self.small);
            }
            Outgoing::Heartbeat => {}
        }
    }

    /// Appends the message that consists of `header` and `pieces`.
    fn put_message<'a>(
        &mut self,
        pieces: impl Iterator<Item = &'a Bytes> + Clone,
        positions: &[MirrorPosition],
    ) {
        let bytes = self.header.len() + pieces.clone().map(Bytes::len).sum::<usize>();
        let others = encoding::message::encoded_len_repeated(MESSAGE_POSITIONS, positions);
        let key = encoding::key_len(MESSAGE_ENCODED);
        self.begin_field(FRAME_MESSAGES, others + key + encoded_len_varint(bytes as u64) + bytes);
        encoding::message::encode_repeated(MESSAGE_POSITIONS, positions, &mut self.small);
        self.begin_field(MESSAGE_ENCODED, bytes);
        self.small.extend_from_slice(&self.header);
        for piece in pieces {
            if piece.len() <= MAX_COPIED_BYTES {
                self.small.extend_from_slice(piece);
            } else {
                self.large_bytes += piece.len();
                self.large.push_back((self.small.len(), piece.clone()));
            }
        }
    }

    fn begin_field(&mut self, tag: u32, bytes: usize) {
        encode_key(tag, WireType::LengthDelimited, &mut self.small);
        encode_varint(bytes as u64, &mut self.small);
    }
}

impl Buf for Pieces {
    fn remaining(&self) -> usize {
        self.remaining
    }

    fn chunk(&self) -> &[u8] {
        self.pieces.get(self.next).map_or(&[], |piece| piece)
    }

    fn chunks_vectored<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        let pieces = &self.pieces[self.next..];
        slices.iter_mut().zip(pieces).for_each(|(slice, piece)| *slice = IoSlice::new(piece));
        pieces.len().min(slices.len())
    }

    fn advance(&mut self, mut bytes: usize) {
        self.remaining -= bytes;
        while bytes > 0 {
            let piece = &mut self.pieces[self.next];
            let count = bytes.min(piece.len());
            piece.advance(count);
            self.next += usize::from(piece.is_empty());
            bytes -= count;
        }
    }
}

/// The status for a failure of the transport.
pub(super) fn unavailable(error: impl std::error::Error) -> Status {
    Status::unavailable(root_cause(&error))
}

/// gRPC's prefix: a compression flag and the length.
const PREFIX_BYTES: usize = 5;
const FRAME_HELLO: u32 = 1;
const FRAME_MESSAGES: u32 = 2;
const MESSAGE_ENCODED: u32 = 1;
const MESSAGE_POSITIONS: u32 = 2;
const MESSAGE_RECEIPT: u32 = 3;

/// Copying a piece of up to this size is cheaper than referring to it.
const MAX_COPIED_BYTES: usize = 512;

#[cfg(test)]
mod tests {
    use bytes::BufMut;
    use prost::Message;

    use super::*;
    use gemel_peer::messages::MirrorFrame;

    #[test]
    fn a_frame_refers_to_its_blocks_and_is_valid_protobuf_however_it_is_cut() {
        let (block, mut encoder) = (Bytes::from(vec![7; 4096]), Encoder::default());
        for step in [1, 7, 4096, usize::MAX] {
            let batch = [
                Outgoing::Encoded(vec![Bytes::from_static(b"head"), block.clone(), block.clone()]),
                Outgoing::Receipt(MirrorReceipt { lane: 1, count: 2 }),
                Outgoing::Encoded(vec![Bytes::from_static(b"last")]),
            ];
            encoder.put_all(batch.into_iter());
            assert_eq!(encoder.large[0].1.as_ptr(), block.as_ptr());
            let mut sent = Vec::new();
            while encoder.remaining() > 0 {
                sent.put(encoder.take(step.min(encoder.remaining())));
            }
            let mut frame = &sent[..];
            assert_eq!((frame.get_u8(), frame.get_u32() as usize), (0, frame.remaining()));
            let messages = MirrorFrame::decode(frame).unwrap().messages;
            let messages: Vec<_> = messages.into_iter().map(|message| message.encoded).collect();
            assert_eq!(messages, [&[b"head", &block[..], &block].concat()[..], b"", b"last"]);
        }
    }
}
