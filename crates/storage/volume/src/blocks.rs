//! Converts byte ranges and memory pieces into the extents and holes of an append.
//!
//! Guarantees: each block's checksum is computed once, here or by its transport, over the memory that the store receives. A block of zeros
//! becomes a hole. Block-aligned memory is passed through; all other memory is copied exactly once, into a pooled
//! buffer.

use std::ops::Range;

use bytes::Bytes;

use gemel_base::buffer::{BufferPool, is_block_aligned};
use gemel_base::checksum::{Crc32, KnownChecksums};
use gemel_base::units::{BLOCK_SIZE, BlockAddress};
use gemel_store_api::{BlockWrite, Extent};

/// [`BLOCK_SIZE`] in the type of byte offsets.
pub(super) const BLOCK_BYTES: u64 = BLOCK_SIZE as u64;

/// A non-empty byte range of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ByteRange {
    start: u64,
    end: u64,
}

impl ByteRange {
    /// The bytes `start..end`.
    pub(super) fn new(start: u64, end: u64) -> Self {
        assert!(start < end, "empty range");
        Self { start, end }
    }

    /// First byte.
    pub(super) fn start(&self) -> u64 {
        self.start
    }

    /// Number of bytes.
    pub(super) fn length(&self) -> u64 {
        self.end - self.start
    }

    /// The blocks that it touches.
    pub(super) fn blocks(&self) -> Range<u64> {
        self.start / BLOCK_BYTES..self.end.div_ceil(BLOCK_BYTES)
    }

    /// Offset of its first byte in the first block.
    pub(super) fn head_offset(&self) -> usize {
        within_block(self.start)
    }

    /// The part of its first block that it covers, when that is not the whole block.
    pub(super) fn partial_head(&self) -> Option<Range<usize>> {
        let blocks = self.blocks();
        let end = if blocks.end - blocks.start == 1 { self.end_in_last_block() } else { BLOCK_SIZE };
        let covered = self.head_offset()..end;
        (covered.len() < BLOCK_SIZE).then_some(covered)
    }

    /// The part of its last block that it covers, unless that is the whole block or the range has only one block.
    pub(super) fn partial_tail(&self) -> Option<Range<usize>> {
        let blocks = self.blocks();
        let covered = 0..self.end_in_last_block();
        (blocks.end - blocks.start > 1 && covered.len() < BLOCK_SIZE).then_some(covered)
    }

    /// Whether it consists of whole blocks.
    pub(super) fn is_whole(&self) -> bool {
        self.start.is_multiple_of(BLOCK_BYTES) && self.end.is_multiple_of(BLOCK_BYTES)
    }

    fn end_in_last_block(&self) -> usize {
        within_block(self.end - 1) + 1
    }
}

/// A position in a sequence of memory pieces.
#[derive(Clone, Debug)]
pub(super) struct Cursor<'a> {
    /// The remaining pieces, starting with the current one.
    pieces: &'a [Bytes],
    /// Offset in the current piece, less than its length.
    offset: usize,
}

impl<'a> Cursor<'a> {
    /// The beginning of `pieces`.
    pub(super) fn new(pieces: &'a [Bytes]) -> Self {
        let mut cursor = Self { pieces, offset: 0 };
        cursor.advance(0);
        cursor
    }

    /// Advances by `count` bytes, or to the end.
    pub(super) fn skip(&mut self, mut count: usize) {
        while count > 0 && !self.rest().is_empty() {
            let step = count.min(self.rest().len());
            self.advance(step);
            count -= step;
        }
    }

    /// Fills `target` and advances.
    pub(super) fn copy_to(&mut self, mut target: &mut [u8]) {
        while !target.is_empty() {
            let rest = self.rest();
            assert!(!rest.is_empty(), "the pieces end {} bytes early", target.len());
            let step = target.len().min(rest.len());
            target[..step].copy_from_slice(&rest[..step]);
            self.advance(step);
            target = &mut target[step..];
        }
    }

    /// Offset in `expected` of the first byte that differs from the data at the cursor.
    pub(super) fn first_difference(&mut self, expected: &[u8]) -> Option<usize> {
        let mut compared = 0;
        while compared < expected.len() {
            let rest = self.rest();
            let left = &expected[compared..];
            assert!(!rest.is_empty(), "the pieces end {} bytes early", left.len());
            let step = left.len().min(rest.len());
            if rest[..step] != left[..step] {
                let same = rest.iter().zip(left).take_while(|(one, other)| one == other).count();
                return Some(compared + same);
            }
            self.advance(step);
            compared += step;
        }
        None
    }

    /// The next `length` bytes as slices of the pieces.
    pub(super) fn slices(&mut self, mut length: usize) -> Vec<Bytes> {
        let mut slices = Vec::with_capacity(self.pieces.len());
        while length > 0 {
            let step = length.min(self.rest().len());
            assert!(step > 0, "the pieces end {length} bytes early");
            slices.push(self.pieces[0].slice(self.offset..self.offset + step));
            self.advance(step);
            length -= step;
        }
        slices
    }

    /// The next blocks, at most `limit`: a slice of their piece if they are aligned, or else a copy.
    fn take_blocks(&mut self, limit: usize, pool: &BufferPool) -> Bytes {
        if !self.is_direct() {
            let mut copy = pool.get(self.indirect_run(limit) * BLOCK_SIZE);
            self.copy_to(&mut copy);
            return copy.freeze();
        }
        let length = limit.min(self.rest().len() / BLOCK_SIZE) * BLOCK_SIZE;
        let blocks = self.pieces[0].slice(self.offset..self.offset + length);
        self.advance(length);
        blocks
    }

    /// The rest of the current piece; empty only after the last piece.
    fn rest(&self) -> &'a [u8] {
        self.pieces.first().map_or(&[], |piece| &piece[self.offset..])
    }

    fn advance(&mut self, step: usize) {
        self.offset += step;
        while self.pieces.first().is_some_and(|piece| self.offset == piece.len()) {
            self.pieces = &self.pieces[1..];
            self.offset = 0;
        }
    }

    /// Whether the next block can be used without a copy.
    fn is_direct(&self) -> bool {
        self.rest().get(..BLOCK_SIZE).is_some_and(is_block_aligned)
    }

    /// How many of the next `limit` blocks must be copied before one can be used directly.
    fn indirect_run(&self, limit: usize) -> usize {
        let mut ahead = self.clone();
        let mut run = 0;
        while run < limit && !ahead.is_direct() {
            ahead.skip(BLOCK_SIZE);
            run += 1;
        }
        run
    }
}

/// The data source of a write.
pub(super) enum Source<'a> {
    /// These bytes, in order.
    Data(Cursor<'a>),
    Zeros,
    /// One repeated block. It consists of copies of a logical block, so any part that starts at a logical block
    /// boundary is valid at any position.
    Pattern(&'a Bytes),
}

impl Source<'_> {
    /// Fills part of a block.
    pub(super) fn copy_to(&mut self, target: &mut [u8]) {
        match self {
            Self::Data(cursor) => cursor.copy_to(target),
            Self::Zeros => target.fill(0),
            Self::Pattern(block) => target.copy_from_slice(&block[..target.len()]),
        }
    }
}

/// Collects the changes of one append, in address order.
pub(super) struct AppendBuilder {
    writes: Vec<BlockWrite>,
    /// For the data that is pushed next.
    pub(super) known: KnownChecksums,
}

impl AppendBuilder {
    /// An append that touches about `block_count` blocks.
    pub(super) fn new(block_count: usize) -> Self {
        Self { writes: Vec::with_capacity(block_count), known: KnownChecksums::default() }
    }

    /// Sets the whole blocks from `address` on to `data`. Returns the address after them.
    pub(super) fn push(&mut self, mut address: u64, mut data: Bytes) -> u64 {
        while !data.is_empty() {
            let blocks = data.chunks(BLOCK_SIZE).take(Extent::MAX_BLOCKS);
            let count = blocks.take_while(|block| !is_zero(block)).count();
            let part = data.split_to(count.max(1) * BLOCK_SIZE);
            match count {
                0 => self.push_hole(address, 1),
                _ => self.writes.push(BlockWrite::Data(Extent::of_received(
                    BlockAddress(address),
                    part,
                    &self.known,
                ))),
            }
            address += count.max(1) as u64;
        }
        address
    }

    /// The same for several pieces.
    pub(super) fn push_pieces(&mut self, address: u64, pieces: Vec<Bytes>) {
        pieces.into_iter().fold(address, |next, data| self.push(next, data));
    }

    /// Marks the block at `address` as unreadable.
    pub(super) fn push_unreadable(&mut self, address: u64) {
        self.writes.push(BlockWrite::Unreadable { address: BlockAddress(address), checksum: None });
    }

    /// Sets `count` whole blocks starting at `address` to the next data of `source`.
    pub(super) fn push_blocks(&mut self, address: u64, count: u64, source: &mut Source, pool: &BufferPool) {
        match source {
            Source::Data(cursor) => {
                let (mut next, end) = (address, address + count);
                while next < end {
                    next = self.push(next, cursor.take_blocks((end - next) as usize, pool));
                }
            }
            Source::Zeros => self.push_hole(address, count),
            Source::Pattern(block) => {
                let checksum = [Crc32::of(block)];
                let extent =
                    |address| Extent::with_checksums(BlockAddress(address), Bytes::clone(block), &checksum);
                self.writes.extend((address..address + count).map(extent).map(BlockWrite::Data));
            }
        }
    }

    pub(super) fn finish(self) -> Vec<BlockWrite> {
        self.writes
    }

    fn push_hole(&mut self, address: u64, count: u64) {
        if count == 0 {
            return;
        }
        if let Some(BlockWrite::Hole { address: start, count: length }) = self.writes.last_mut()
            && start.0 + *length == address
        {
            *length += count;
            return;
        }
        self.writes.push(BlockWrite::Hole { address: BlockAddress(address), count });
    }
}

/// Whether all bytes are zero. For most other blocks it returns after the first chunk.
pub(super) fn is_zero(data: &[u8]) -> bool {
    let (chunks, rest) = data.as_chunks::<64>();
    chunks.iter().all(|chunk| chunk.iter().fold(0, |all, byte| all | byte) == 0)
        && rest.iter().all(|byte| *byte == 0)
}

fn within_block(offset: u64) -> usize {
    (offset % BLOCK_BYTES) as usize
}

#[cfg(test)]
mod tests {
    use super::*;
    use gemel_base::buffer::AlignedBuf;

    fn pattern(length: usize, salt: usize) -> Vec<u8> {
        (0..length).map(|index| ((index * 31 + salt) % 251) as u8 + 1).collect()
    }

    fn contents(writes: &[BlockWrite]) -> Vec<u8> {
        let mut all = Vec::new();
        for write in writes {
            match write {
                BlockWrite::Data(extent) => {
                    let (address, data) = (extent.address(), extent.data());
                    assert_eq!(address.0 as usize * BLOCK_SIZE, all.len());
                    assert_eq!(extent.checksums(), Vec::from_iter(data.chunks(BLOCK_SIZE).map(Crc32::of)));
                    assert!(is_block_aligned(data));
                    all.extend_from_slice(data);
                }
                BlockWrite::Hole { address, count } => {
                    assert_eq!(address.0 as usize * BLOCK_SIZE, all.len());
                    all.resize(all.len() + *count as usize * BLOCK_SIZE, 0);
                }
                other => panic!("{other:?}"),
            }
        }
        all
    }

    fn build(pieces: &[Bytes]) -> Vec<BlockWrite> {
        let length: usize = pieces.iter().map(Bytes::len).sum();
        let count = (length / BLOCK_SIZE) as u64;
        let mut builder = AppendBuilder::new(count as usize);
        let mut source = Source::Data(Cursor::new(pieces));
        builder.push_blocks(0, count, &mut source, &BufferPool::new(1 << 20));
        builder.finish()
    }

    #[test]
    fn aligned_memory_is_handed_on_without_a_copy() {
        let data = AlignedBuf::copy_of(&pattern(3 * BLOCK_SIZE, 1)).freeze();
        let writes = build(std::slice::from_ref(&data));
        assert_eq!(contents(&writes), data);
        let [BlockWrite::Data(extent)] = &writes[..] else { panic!("{writes:?}") };
        assert_eq!(extent.data().as_ptr(), data.as_ptr());
    }

    #[test]
    fn pieces_of_any_shape_make_the_same_blocks() {
        let whole = pattern(8 * BLOCK_SIZE, 5);
        let aligned = AlignedBuf::copy_of(&whole).freeze();
        for cuts in [vec![1], vec![4096], vec![100, 4196, 8192, 8193], vec![0, 0, 12_288, 20_000, 32_768]] {
            let mut pieces = Vec::new();
            let mut start = 0;
            for cut in cuts.iter().copied().chain([whole.len()]) {
                pieces.push(aligned.slice(start..cut));
                start = cut;
            }
            assert_eq!(contents(&build(&pieces)), whole, "{cuts:?}");
        }
    }

    #[test]
    fn zero_blocks_become_one_hole() {
        let mut whole = pattern(6 * BLOCK_SIZE, 9);
        whole[BLOCK_SIZE..4 * BLOCK_SIZE].fill(0);
        whole[5 * BLOCK_SIZE..].fill(0);
        whole[6 * BLOCK_SIZE - 1] = 1;
        let writes = build(&[Bytes::from(whole.clone())]);
        assert_eq!(contents(&writes), whole);
        let holes: Vec<_> = writes.iter().filter(|write| matches!(write, BlockWrite::Hole { .. })).collect();
        assert!(matches!(holes[..], [BlockWrite::Hole { address: BlockAddress(1), count: 3 }]), "{holes:?}");
    }

    #[test]
    fn zeros_are_seen_at_every_position() {
        let mut block = vec![0u8; BLOCK_SIZE];
        assert!(is_zero(&block));
        for position in 0..BLOCK_SIZE {
            block[position] = 0x80;
            assert!(!is_zero(&block));
            block[position] = 0;
        }
    }

    #[test]
    fn ranges_know_their_partial_blocks() {
        let range = |start, end| ByteRange::new(start, end);
        assert!(range(0, 8192).is_whole());
        assert_eq!(range(0, 8192).partial_head(), None);
        assert_eq!(range(0, 8192).partial_tail(), None);
        assert_eq!(range(0, 512).partial_head(), Some(0..512));
        assert_eq!(range(0, 512).partial_tail(), None);
        assert_eq!(range(512, 4096).partial_head(), Some(512..4096));
        assert_eq!(range(4608, 5120).partial_head(), Some(512..1024));
        assert_eq!(range(4608, 5120).blocks(), 1..2);
        assert_eq!(range(3584, 9216).partial_head(), Some(3584..4096));
        assert_eq!(range(3584, 9216).partial_tail(), Some(0..1024));
        assert_eq!(range(3584, 9216).blocks(), 0..3);
        assert_eq!(range(0, 4608).partial_head(), None);
        assert_eq!(range(0, 4608).partial_tail(), Some(0..512));
    }

    #[test]
    fn comparison_finds_the_first_difference() {
        let whole = pattern(10_000, 3);
        let pieces = [Bytes::from(whole[..4097].to_vec()), Bytes::new(), Bytes::from(whole[4097..].to_vec())];
        assert_eq!(Cursor::new(&pieces).first_difference(&whole), None);
        for position in [0, 4096, 4097, 9_999] {
            let mut other = whole.clone();
            other[position] ^= 1;
            assert_eq!(Cursor::new(&pieces).first_difference(&other), Some(position));
        }
    }
}
