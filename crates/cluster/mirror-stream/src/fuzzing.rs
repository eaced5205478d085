//! Fuzzing entry points for what a node receives from the other. Each returns how many items it has decoded.

use std::slice::Chunks;

use bytes::Bytes;
use futures::FutureExt;
use tonic::Status;

use super::frame::{Body, Reader};
use gemel_base::buffer::BufferPool;
use gemel_base::checksum::Crc32;
use gemel_mirror::{FromReplica, ToReplica};
use gemel_scsi::forward::message::{FromServing, ToServing};

/// The gRPC frames of a call, after a byte that chooses a chunk size. The result must not depend on that size.
pub fn frames(data: &[u8]) -> usize {
    let Some((choice, body)) = data.split_first() else { return 0 };
    let [whole, chunked] = [usize::MAX, 1 + usize::from(choice >> 1)].map(|chunk_bytes| {
        let mut reader = Reader::new(body.chunks(chunk_bytes));
        reader.limit_frames(1 << 20);
        if choice & 1 == 1 {
            reader.align_blocks(BufferPool::new(0));
        }
        Vec::from_iter(std::iter::from_fn(|| reader.next().now_or_never()?.ok()))
    });
    assert_eq!(whole, chunked);
    whole.len()
}

/// A mirror message in either direction. It must survive a round trip.
pub fn mirror_message(data: &[u8]) -> usize {
    let to_replica = |bytes: &Bytes| {
        let header_bytes = ToReplica::header_length(*bytes.first_chunk()?).min(bytes.len());
        Some(
            ToReplica::decode_split(&bytes.slice(..header_bytes), bytes.slice(header_bytes..)).ok()?.encode(),
        )
    };
    round_trip(data, to_replica)
        + round_trip(data, |bytes| Some(vec![FromReplica::decode(bytes).ok()?.encode()]))
}

/// The same for a forwarded command or response. The checksum of its header, in bytes 14 to 17, is corrected first.
pub fn forwarded_message(data: &[u8]) -> usize {
    let mut bytes = data.to_vec();
    if let Some((envelope @ &[_, _, a, b, c, d, ..], rest)) = data.split_first_chunk::<18>()
        && let Some(header) = rest.get(..u32::from_be_bytes([a, b, c, d]) as usize)
    {
        bytes[14..18].copy_from_slice(&Crc32::of_pieces(&[&envelope[..14], header]).0.to_be_bytes());
    }
    round_trip(&bytes, |bytes| Some(ToServing::decode(bytes).ok()?.encode()))
        + round_trip(&bytes, |bytes| Some(FromServing::decode(bytes).ok()?.encode()))
}

/// `recode` decodes a message and encodes it again.
fn round_trip(data: &[u8], recode: impl Fn(&Bytes) -> Option<Vec<Bytes>>) -> usize {
    let recode = |bytes: &[u8]| Some(recode(&Bytes::copy_from_slice(bytes))?.concat());
    let Some(encoded) = recode(data) else { return 0 };
    assert_eq!(recode(&encoded), Some(encoded));
    1
}

impl Body for Chunks<'_, u8> {
    async fn next_chunk(&mut self) -> Result<Bytes, Status> {
        self.next().map(Bytes::copy_from_slice).ok_or_else(|| Status::ok(""))
    }
}
