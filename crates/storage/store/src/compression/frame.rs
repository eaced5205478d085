//! One block in compressed form: the length of a Zstandard frame (2 bytes), that frame, and zeros to the end of a sector.

use std::cell::RefCell;

use bytes::Bytes;
use zstd::zstd_safe::{CCtx, CParameter, DCtx};

use gemel_base::checksum::Crc32;
use gemel_base::units::BLOCK_SIZE;

/// The frame of a block; `None` unless it saves a sector. The compressor gives up early on data without repetitions.
pub(crate) fn compress(block: &[u8]) -> Option<Bytes> {
    let mut frame = [0; BLOCK_SIZE - SECTOR_BYTES];
    let length =
        COMPRESSOR.with_borrow_mut(|context| context.compress2(&mut frame[LENGTH_BYTES..], block)).ok()?;
    frame[..LENGTH_BYTES].copy_from_slice(&(length as u16).to_le_bytes());
    // The compressor leaves bytes behind its output.
    frame[LENGTH_BYTES + length..].fill(0);
    Some(Bytes::copy_from_slice(&frame[..(LENGTH_BYTES + length).next_multiple_of(SECTOR_BYTES)]))
}

/// Fills `block` from a frame, which may be anything. Returns whether the result has `checksum`.
pub(crate) fn decompress(frame: &[u8], block: &mut [u8], checksum: Crc32) -> bool {
    let Some((length, rest)) = frame.split_first_chunk() else { return false };
    let Some(frame) = rest.get(..usize::from(u16::from_le_bytes(*length))) else { return false };
    DECOMPRESSOR.with_borrow_mut(|context| context.decompress(block, frame)) == Ok(BLOCK_SIZE)
        && Crc32::of(block) == checksum
}

/// Whether a frame gives a block with `checksum`.
pub(crate) fn is_intact(frame: &[u8], checksum: Crc32) -> bool {
    decompress(frame, &mut [0; BLOCK_SIZE], checksum)
}

fn compressor() -> CCtx<'static> {
    let mut context = CCtx::create();
    for parameter in [CParameter::CompressionLevel(LEVEL), CParameter::ContentSizeFlag(false)] {
        context.set_parameter(parameter).expect("the parameters are valid");
    }
    context
}

thread_local! {
    static COMPRESSOR: RefCell<CCtx<'static>> = RefCell::new(compressor());
    static DECOMPRESSOR: RefCell<DCtx<'static>> = RefCell::new(DCtx::create());
}

pub(crate) const SECTOR_BYTES: usize = 512;
/// Decompressing a block takes as long as copying this many.
pub(crate) const DECOMPRESSION_COST: usize = 32;
const LENGTH_BYTES: usize = 2;
const LEVEL: i32 = 3;

#[cfg(test)]
mod tests {
    use super::*;
    use gemel_testkit::random::Random;

    #[test]
    fn a_block_takes_the_sectors_that_it_needs() {
        let random = Random::new(1);
        for (noise, sectors) in
            [(0, Some(1)), (600, Some(2)), (3300, Some(7)), (3600, None), (BLOCK_SIZE, None)]
        {
            let block = Vec::from_iter(
                (0..BLOCK_SIZE).map(|index| if index < noise { random.next() as u8 } else { 0 }),
            );
            let frame = compress(&block);
            assert_eq!(frame.as_ref().map(|frame| frame.len() / SECTOR_BYTES), sectors);
            assert!(frame.is_none_or(|frame| is_intact(&frame, Crc32::of(&block))));
        }
    }

    #[test]
    fn a_damaged_frame_never_gives_other_data() {
        let block = Vec::from_iter((0..BLOCK_SIZE).map(|index| (index * index / 97) as u8 % 23));
        let (frame, mut found) = (compress(&block).unwrap(), [0; BLOCK_SIZE]);
        for bit in 0..frame.len() * 8 {
            let mut damaged = frame.to_vec();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(!decompress(&damaged, &mut found, Crc32::of(&block)) || found[..] == block);
        }
        let larger = zstd::bulk::compress(&[0; 1 << 20], 1).unwrap();
        assert!(!is_intact(
            &[&(larger.len() as u16).to_le_bytes()[..], &larger].concat(),
            Crc32::of(&[0; BLOCK_SIZE])
        ));
    }
}
