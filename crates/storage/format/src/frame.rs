//! One block in compressed form: a length (2 bytes), an LZ4 block or a Zstandard frame, and zeros to the end of a sector. The
//! length's highest bit means LZ4.

use std::cell::RefCell;

use bytes::Bytes;
use lz4::block::CompressionMode;
use zstd::zstd_safe::{CCtx, CParameter, DCtx};

use gemel_base::block_key::BlockKey;
use gemel_base::checksum::Crc32;
use gemel_base::units::BLOCK_SIZE;

/// The frame of a block; `None` unless it saves a sector. The first compressor gives up early on data without repetitions.
///
/// LZ4 decompresses four times as fast, so Zstandard is used only where it saves much more.
pub fn compress(block: &[u8]) -> Option<Bytes> {
    let (mut dense, mut fast) = ([0; MAX_COMPRESSED_BYTES], [0; MAX_COMPRESSED_BYTES]);
    let length = COMPRESSOR.with_borrow_mut(|context| context.compress2(&mut dense[..], block)).ok()?;
    let dense = framed(&dense[..length], 0);
    let length = lz4::block::compress_to_buffer(block, Some(LZ4_MODE), false, &mut fast).ok();
    let fast = length.map(|length| framed(&fast[..length], LZ4));
    let is_far_better =
        dense.len() + MIN_ZSTANDARD_GAIN * SECTOR_BYTES <= fast.as_ref().map_or(BLOCK_SIZE, Bytes::len);
    if is_far_better { Some(dense) } else { fast }
}

fn framed(compressed: &[u8], flag: u16) -> Bytes {
    let length = (LENGTH_BYTES + compressed.len()).next_multiple_of(SECTOR_BYTES);
    let mut frame = Vec::with_capacity(length);
    frame.extend_from_slice(&(compressed.len() as u16 | flag).to_le_bytes());
    frame.extend_from_slice(compressed);
    frame.resize(length, 0);
    frame.into()
}

/// Fills `block` from a frame, which may be anything. Returns whether the result has `checksum`.
pub fn decompress(frame: &[u8], block: &mut [u8], (key, checksum): (&BlockKey, Crc32)) -> bool {
    let Some((length, rest)) = frame.split_first_chunk() else { return false };
    let length = u16::from_le_bytes(*length);
    let Some(frame) = rest.get(..usize::from(length & !LZ4)) else { return false };
    let filled = match length & LZ4 {
        0 => DECOMPRESSOR.with_borrow_mut(|context| context.decompress(block, frame)).ok(),
        _ => lz4::block::decompress_to_buffer(frame, Some(BLOCK_SIZE as i32), block).ok(),
    };
    filled == Some(BLOCK_SIZE) && key.matches(block, checksum)
}

/// Whether a frame gives a block with `checksum`.
pub fn is_intact(frame: &[u8], checksum: (&BlockKey, Crc32)) -> bool {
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

/// The unit in which frames are stored.
pub const SECTOR_BYTES: usize = 512;
/// Decompressing a block takes as long as copying this many.
pub const DECOMPRESSION_COST: usize = 16;
const LENGTH_BYTES: usize = 2;
const LEVEL: i32 = 3;
const MAX_COMPRESSED_BYTES: usize = BLOCK_SIZE - SECTOR_BYTES - LENGTH_BYTES;
const LZ4_MODE: CompressionMode = CompressionMode::HIGHCOMPRESSION(3);
const LZ4: u16 = 1 << 15;
/// In sectors.
const MIN_ZSTANDARD_GAIN: usize = 2;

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
            assert!(frame.is_none_or(|frame| is_intact(&frame, (&BlockKey::default(), Crc32::of(&block)))));
        }
    }

    #[test]
    fn a_damaged_frame_never_gives_other_data() {
        let random = Random::new(1);
        let repeating = Vec::from_iter((0..BLOCK_SIZE).map(|index| (index % 251) as u8));
        let few_values = Vec::from_iter((0..BLOCK_SIZE).map(|_| random.below(16) as u8));
        for (block, is_lz4) in [(repeating, true), (few_values, false)] {
            let (frame, mut found) = (compress(&block).unwrap(), [0; BLOCK_SIZE]);
            assert!(
                is_intact(&frame, (&BlockKey::default(), Crc32::of(&block))) && (frame[1] >= 0x80) == is_lz4
            );
            for bit in 0..frame.len() * 8 {
                let mut damaged = frame.to_vec();
                damaged[bit / 8] ^= 1 << (bit % 8);
                assert!(
                    !decompress(&damaged, &mut found, (&BlockKey::default(), Crc32::of(&block)))
                        || found[..] == block
                );
            }
        }
        let larger = zstd::bulk::compress(&[0; 1 << 20], 1).unwrap();
        assert!(!is_intact(
            &[&(larger.len() as u16).to_le_bytes()[..], &larger].concat(),
            (&BlockKey::default(), Crc32::of(&[0; BLOCK_SIZE]))
        ));
    }
}
