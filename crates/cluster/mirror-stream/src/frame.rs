//! The gRPC messages of a connection (`MirrorFrame` in `proto/peer.proto`), encoded and decoded as a stream.
//!
//! Generated code would copy each frame into one buffer on both ends. Here, HTTP/2 is handed the sender's own buffers,
//! and the blocks of a mirrored write are received into a page-aligned buffer that the store writes as it is.
//!
//! Guarantees: no input causes a panic, or an allocation larger than [`MAX_FRAME_BYTES`]. Unknown fields are skipped.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io::IoSlice;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use h2::{RecvStream, SendStream};
use http::HeaderMap;
use prost::encoding::{self, WireType, encode_key, encode_varint, encoded_len_varint};
use tonic::{Code, Status};

use super::dispatch::Sequenced;
use super::queue::Queue;
use super::{MAX_FRAME_BYTES, TRANSPORT_FRAME_BYTES};
use gemel_base::buffer::BufferPool;
use gemel_message::message;
use gemel_mirror::ToReplica;
use gemel_peer::link::root_cause;
use gemel_peer::messages::{Hello, MirrorPosition, MirrorReceipt};
use gemel_peer::status;

/// The send queue of a connection.
pub(super) type Outbox = Queue<Outgoing>;

/// Something to send.
pub(super) enum Outgoing {
    /// A message in pieces.
    Encoded(Vec<Bytes>),
    /// A message to the replica, which the connection's thread encodes.
    Mirror(Arc<Sequenced>),
    Receipt(MirrorReceipt),
    /// A frame without messages ([`super::liveness`]).
    Heartbeat,
    /// The end of the call. Only the server sends it.
    End(Status),
}

/// Something received.
#[derive(Debug, PartialEq)]
pub(super) enum Inbound {
    Hello(Hello),
    /// An encoded message: `start` followed by `blocks`, which is empty unless [`Reader::align_blocks`] was called.
    Message {
        start: Bytes,
        blocks: Bytes,
        positions: Vec<MirrorPosition>,
    },
    Receipt(MirrorReceipt),
    Heartbeat,
}

impl Outbox {
    /// Queues an encoded message, or drops it if the connection has ended.
    pub(super) fn send(&self, pieces: Vec<Bytes>) {
        let bytes = pieces.iter().map(Bytes::len).sum();
        self.push(Outgoing::Encoded(pieces), bytes);
    }
}

/// Sends what is queued, in frames of about [`BATCH_BYTES`], until the queue or the stream is closed.
pub(super) async fn write(stream: &mut SendStream<Pieces>, outbox: &Outbox) -> Option<()> {
    loop {
        // HTTP/2 would buffer without limit.
        stream.reserve_capacity(1);
        while stream.capacity() == 0 {
            poll_fn(|context| stream.poll_capacity(context)).await?.ok()?;
        }
        let batch = Some(outbox.take(BATCH_BYTES).await).filter(|batch| !batch.is_empty())?;
        let mut frame = FrameBuilder::default();
        for outgoing in batch {
            match outgoing {
                Outgoing::Encoded(pieces) => frame.put_message(pieces, &[]),
                Outgoing::Mirror(item) => frame.put_message(item.message.encode(), &item.positions),
                Outgoing::Receipt(receipt) => frame.put_receipt(&receipt),
                Outgoing::Heartbeat => {}
                Outgoing::End(status) => {
                    if !frame.is_empty() {
                        stream.send_data(frame.finish(), false).ok()?;
                    }
                    let mut trailers = HeaderMap::new();
                    status.add_header(&mut trailers).ok()?;
                    return stream.send_trailers(trailers).ok();
                }
            }
        }
        stream.send_data(frame.finish(), false).ok()?;
    }
}

/// The first frame of each direction.
pub(super) fn hello(hello: &Hello) -> Pieces {
    let mut frame = FrameBuilder::default();
    encoding::message::encode(FRAME_HELLO, hello, &mut frame.tail);
    frame.finish()
}

/// A frame that is being encoded: `pieces` followed by `tail`.
#[derive(Default)]
struct FrameBuilder {
    pieces: Pieces,
    tail: BytesMut,
}

impl FrameBuilder {
    fn put_message(&mut self, pieces: Vec<Bytes>, positions: &[MirrorPosition]) {
        let bytes: usize = pieces.iter().map(Bytes::len).sum();
        let others = encoding::message::encoded_len_repeated(MESSAGE_POSITIONS, positions);
        let key = encoding::key_len(MESSAGE_ENCODED);
        self.begin_field(FRAME_MESSAGES, others + key + encoded_len_varint(bytes as u64) + bytes);
        encoding::message::encode_repeated(MESSAGE_POSITIONS, positions, &mut self.tail);
        self.begin_field(MESSAGE_ENCODED, bytes);
        for piece in pieces {
            if piece.len() <= MAX_COPIED_BYTES {
                self.tail.put_slice(&piece);
            } else {
                self.end_tail();
                self.pieces.push(piece);
            }
        }
    }

    fn put_receipt(&mut self, receipt: &MirrorReceipt) {
        self.begin_field(FRAME_MESSAGES, encoding::message::encoded_len(MESSAGE_RECEIPT, receipt));
        encoding::message::encode(MESSAGE_RECEIPT, receipt, &mut self.tail);
    }

    fn begin_field(&mut self, tag: u32, bytes: usize) {
        encode_key(tag, WireType::LengthDelimited, &mut self.tail);
        encode_varint(bytes as u64, &mut self.tail);
    }

    fn end_tail(&mut self) {
        if !self.tail.is_empty() {
            self.pieces.push(self.tail.split().freeze());
        }
    }

    fn is_empty(&self) -> bool {
        self.pieces.bytes == 0 && self.tail.is_empty()
    }

    /// Adds gRPC's prefix: a compression flag and the length.
    fn finish(mut self) -> Pieces {
        self.end_tail();
        self.tail.put_u8(0);
        self.tail.put_u32(self.pieces.bytes as u32);
        self.end_tail();
        self.pieces.list.rotate_right(1);
        self.pieces
    }
}

/// Non-empty buffers that are sent as one.
#[derive(Default)]
pub(super) struct Pieces {
    list: VecDeque<Bytes>,
    bytes: usize,
}

impl Pieces {
    fn push(&mut self, piece: Bytes) {
        self.bytes += piece.len();
        self.list.push_back(piece);
    }
}

impl Buf for Pieces {
    fn remaining(&self) -> usize {
        self.bytes
    }

    fn chunk(&self) -> &[u8] {
        self.list.front().map_or(&[], |piece| piece)
    }

    fn chunks_vectored<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        slices.iter_mut().zip(&self.list).for_each(|(slice, piece)| *slice = IoSlice::new(piece));
        slices.len().min(self.list.len())
    }

    fn advance(&mut self, mut bytes: usize) {
        self.bytes -= bytes;
        while let Some(piece) = self.list.front_mut() {
            if bytes < piece.len() {
                return piece.advance(bytes);
            }
            bytes -= piece.len();
            self.list.pop_front();
        }
    }
}

/// Decodes what a connection receives. A cancelled call leaves it unusable.
pub(super) struct Reader<B = RecvStream> {
    stream: B,
    /// Received and not yet decoded.
    chunk: Bytes,
    /// The number of bytes decoded.
    offset: u64,
    /// The offset at which the current frame ends.
    frame_end: u64,
    max_frame_bytes: u32,
    buffers: Option<BufferPool>,
}

impl<B: Body> Reader<B> {
    pub(super) fn new(stream: B) -> Self {
        Self {
            stream,
            chunk: Bytes::new(),
            offset: 0,
            frame_end: 0,
            max_frame_bytes: MAX_FRAME_BYTES,
            buffers: None,
        }
    }

    /// Treats frames of more than `bytes` as malformed.
    pub(super) fn limit_frames(&mut self, bytes: u32) {
        self.max_frame_bytes = bytes;
    }

    /// Treats messages as [`ToReplica`], and receives their blocks into `buffers`.
    pub(super) fn align_blocks(&mut self, buffers: BufferPool) {
        self.buffers = Some(buffers);
    }

    /// The next item, or the reason why there is none.
    pub(super) async fn next(&mut self) -> Result<Inbound, Status> {
        loop {
            if self.offset == self.frame_end {
                let mut prefix = [0; 5];
                self.read_into(&mut prefix).await?;
                let [is_compressed, length @ ..] = prefix;
                let length = u32::from_be_bytes(length);
                if is_compressed != 0 || length > self.max_frame_bytes {
                    return Err(malformed());
                }
                self.frame_end = self.offset + u64::from(length);
                if length == 0 {
                    return Ok(Inbound::Heartbeat);
                }
            }
            match self.field(self.frame_end).await? {
                (Some(FRAME_HELLO), bytes) => return Ok(Inbound::Hello(self.decode(bytes).await?)),
                (Some(FRAME_MESSAGES), bytes) => return self.message(bytes).await,
                (_, bytes) => self.read(bytes, |_| {}).await?,
            }
        }
    }

    async fn message(&mut self, bytes: usize) -> Result<Inbound, Status> {
        let end = self.offset + bytes as u64;
        let ((mut start, mut blocks), mut positions, mut receipt) = Default::default();
        while self.offset < end {
            match self.field(end).await? {
                (Some(MESSAGE_ENCODED), bytes) => (start, blocks) = self.encoded(bytes).await?,
                (Some(MESSAGE_POSITIONS), _) if Vec::len(&positions) == MAX_POSITIONS => {
                    return Err(malformed());
                }
                (Some(MESSAGE_POSITIONS), bytes) => positions.push(self.decode(bytes).await?),
                (Some(MESSAGE_RECEIPT), bytes) => receipt = Some(self.decode(bytes).await?),
                (_, bytes) => self.read(bytes, |_| {}).await?,
            }
        }
        Ok(receipt.map_or(Inbound::Message { start, blocks, positions }, Inbound::Receipt))
    }

    /// Reads an encoded message as its start and its blocks.
    async fn encoded(&mut self, bytes: usize) -> Result<(Bytes, Bytes), Status> {
        let mut prefix = [0; ToReplica::PREFIX_BYTES];
        if self.buffers.is_none() || bytes < prefix.len() {
            return Ok((self.read_after(&[], bytes).await?, Bytes::new()));
        }
        self.read_into(&mut prefix).await?;
        let header_bytes = ToReplica::header_length(prefix).clamp(prefix.len(), bytes);
        let header = self.read_after(&prefix, header_bytes - prefix.len()).await?;
        let Some(buffers) = self.buffers.as_ref().filter(|_| header_bytes < bytes) else {
            return Ok((header, Bytes::new()));
        };
        let mut blocks = buffers.get(bytes - header_bytes);
        self.read_into(&mut blocks).await?;
        Ok((header, blocks.freeze()))
    }

    /// Reads the start of a field that must end by `end`. Returns its tag if it is length-delimited, and the number of
    /// its bytes that remain.
    async fn field(&mut self, end: u64) -> Result<(Option<u32>, usize), Status> {
        let key = self.varint().await?;
        let (tag, bytes) = match WireType::try_from(key & 7) {
            Ok(WireType::LengthDelimited) => (u32::try_from(key >> 3).ok(), self.varint().await?),
            Ok(WireType::Varint) => self.varint().await.map(|_| (None, 0))?,
            Ok(WireType::SixtyFourBit) => (None, 8),
            Ok(WireType::ThirtyTwoBit) => (None, 4),
            _ => return Err(malformed()),
        };
        if self.offset.saturating_add(bytes) > end { Err(malformed()) } else { Ok((tag, bytes as usize)) }
    }

    async fn varint(&mut self) -> Result<u64, Status> {
        let mut value = 0;
        for shift in (0..u64::BITS).step_by(7) {
            while self.chunk.is_empty() {
                self.receive().await?;
            }
            let byte = self.chunk.get_u8();
            self.offset += 1;
            value |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(value);
            }
        }
        Err(malformed())
    }

    async fn decode<M: prost::Message + Default>(&mut self, bytes: usize) -> Result<M, Status> {
        let encoded = if bytes <= self.chunk.len() {
            self.offset += bytes as u64;
            self.chunk.split_to(bytes)
        } else {
            self.read_after(&[], bytes).await?
        };
        M::decode(encoded).map_err(|_| malformed())
    }

    /// `start`, followed by the next `bytes` bytes.
    async fn read_after(&mut self, start: &[u8], bytes: usize) -> Result<Bytes, Status> {
        let mut all = Vec::with_capacity(start.len() + bytes);
        all.extend_from_slice(start);
        self.read(bytes, |piece| all.extend_from_slice(piece)).await?;
        Ok(all.into())
    }

    async fn read_into(&mut self, mut buffer: &mut [u8]) -> Result<(), Status> {
        self.read(buffer.len(), |piece| buffer.put_slice(piece)).await
    }

    async fn read(&mut self, mut bytes: usize, mut take: impl FnMut(&[u8])) -> Result<(), Status> {
        self.offset += bytes as u64;
        loop {
            let count = bytes.min(self.chunk.len());
            take(&self.chunk[..count]);
            self.chunk.advance(count);
            bytes -= count;
            if bytes == 0 {
                return Ok(());
            }
            self.receive().await?;
        }
    }

    async fn receive(&mut self) -> Result<(), Status> {
        // Lets HTTP/2 reuse its buffer.
        self.chunk = Bytes::new();
        self.chunk = self.stream.next_chunk().await?;
        Ok(())
    }
}

/// The body of a call, in pieces of any size.
pub(super) trait Body {
    /// The next piece, or the reason why there is none.
    async fn next_chunk(&mut self) -> Result<Bytes, Status>;
}

impl Body for RecvStream {
    async fn next_chunk(&mut self) -> Result<Bytes, Status> {
        let Some(chunk) = self.data().await else {
            let trailers = self.trailers().await.map_err(unavailable)?;
            let status = trailers.as_ref().and_then(Status::from_header_map);
            let failure = status.filter(|status| status.code() != Code::Ok);
            return Err(
                failure.unwrap_or_else(|| status::new(Code::Ok, message!("mirror-link-closed-by-peer")))
            );
        };
        let chunk = chunk.map_err(unavailable)?;
        // If the stream has ended, the next read reports why.
        let _ = self.flow_control().release_capacity(chunk.len());
        Ok(chunk)
    }
}

/// The status for a failure of the transport.
pub(super) fn unavailable(error: impl std::error::Error) -> Status {
    Status::unavailable(root_cause(&error))
}

fn malformed() -> Status {
    status::new(Code::Internal, message!("mirror-link-invalid-frame"))
}

const FRAME_HELLO: u32 = 1;
const FRAME_MESSAGES: u32 = 2;
const MESSAGE_ENCODED: u32 = 1;
const MESSAGE_POSITIONS: u32 = 2;
const MESSAGE_RECEIPT: u32 = 3;
/// A message has a position in its own volume, and in the volume whose blocks it shares.
const MAX_POSITIONS: usize = 2;
/// A frame is sent when it reaches this size or the queue is empty.
const BATCH_BYTES: usize = TRANSPORT_FRAME_BYTES as usize / 2;
/// Copying a piece of up to this size is cheaper than sending it separately.
const MAX_COPIED_BYTES: usize = 512;

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;
    use gemel_peer::messages::MirrorFrame;

    #[test]
    fn a_frame_refers_to_its_blocks_and_is_valid_protobuf() {
        let (block, mut builder) = (Bytes::from(vec![7; 4096]), FrameBuilder::default());
        let position = MirrorPosition { volume: 3, sequence: 300 };
        builder.put_message(vec![Bytes::from_static(b"head"), block.clone()], &[position]);
        builder.put_receipt(&MirrorReceipt { lane: 1, count: 2 });
        builder.put_message(vec![Bytes::from_static(b"last")], &[]);
        let mut frame = builder.finish();
        assert!(frame.list.iter().any(|piece| piece.as_ptr() == block.as_ptr()));
        assert_eq!((frame.get_u8(), frame.get_u32() as usize), (0, frame.remaining()));
        let messages = MirrorFrame::decode(frame).unwrap().messages;
        let messages: Vec<_> = messages.into_iter().map(|message| message.into_bytes()).collect();
        assert_eq!(messages, [&[b"head", &block[..]].concat()[..], b"", b"last"]);
    }
}
