//! The fuzz target for the frames that a node receives from the other. It returns how many it has decoded.

use std::slice::Chunks;

use bytes::Bytes;
use futures::FutureExt;
use tonic::Status;

use super::frame::{Body, Reader};
use gemel_base::buffer::BufferPool;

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

impl Body for Chunks<'_, u8> {
    async fn next_chunk(&mut self) -> Result<Bytes, Status> {
        self.next().map(Bytes::copy_from_slice).ok_or_else(|| Status::ok(""))
    }
}
