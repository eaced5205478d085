//! The fuzz target for the frames that a node receives from the other. It returns how many it has decoded.

use super::frame::Decoder;
use gemel_base::buffer::BufferPool;

/// The gRPC frames of a call, after a byte that chooses a chunk size. The result must not depend on that size.
pub fn frames(data: &[u8]) -> usize {
    let Some((choice, body)) = data.split_first() else { return 0 };
    let [whole, chunked] = [usize::MAX, 1 + usize::from(choice >> 1)].map(|chunk_bytes| {
        let (mut decoder, mut items) = (Decoder::new(), Vec::new());
        decoder.max_frame_bytes = 1 << 20;
        decoder.buffers = (choice & 1 == 1).then(|| BufferPool::new(0));
        for mut chunk in body.chunks(chunk_bytes) {
            while !chunk.is_empty() {
                let Ok(item) = decoder.next(&mut chunk) else { return items };
                items.extend(item.map(|item| format!("{item:?}")));
            }
        }
        items
    });
    assert_eq!(whole, chunked);
    whole.len()
}
