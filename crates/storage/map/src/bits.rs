//! Bit packing: integers of any width in a byte string, least significant bit first, and columns of such integers.

use gemel_base::codec::{CutShort, Reader, Writer};

/// Appends numbers.
#[derive(Default)]
pub(super) struct BitWriter {
    bytes: Vec<u8>,
    /// The bits that do not fill a word yet.
    pending: u64,
    pending_bits: u32,
}

impl BitWriter {
    /// Continues after `bytes`.
    pub(super) fn after(bytes: Vec<u8>) -> Self {
        Self { bytes, ..Self::default() }
    }

    #[inline]
    pub(super) fn put(&mut self, value: u64, width: u32) {
        self.put_all(std::iter::once(value), width);
    }

    /// Appends numbers of one width.
    #[inline(always)]
    pub(super) fn put_all(&mut self, values: impl Iterator<Item = u64>, width: u32) {
        let (mut pending, mut bits) = (self.pending, self.pending_bits);
        for value in values {
            debug_assert!(width == 64 || value >> width == 0);
            pending |= value << bits;
            if bits + width >= u64::BITS {
                self.bytes.extend_from_slice(&pending.to_le_bytes());
                pending = value >> 1 >> (u64::BITS - 1 - bits);
            }
            bits = (bits + width) % u64::BITS;
        }
        (self.pending, self.pending_bits) = (pending, bits);
    }

    /// Appends `value` in unary: that many ones, then a zero.
    #[inline]
    pub(super) fn put_unary(&mut self, mut value: u64) {
        while value >= 32 {
            self.put((1 << 32) - 1, 32);
            value -= 32;
        }
        self.put((1 << value) - 1, value as u32 + 1);
    }

    pub(super) fn finish(mut self) -> Vec<u8> {
        let rest = self.pending_bits.div_ceil(8) as usize;
        self.bytes.extend_from_slice(&self.pending.to_le_bytes()[..rest]);
        self.bytes
    }
}

/// Reads `width` bits at bit `at`. Bits past the end read as zeros.
#[inline(always)]
pub(super) fn get(bytes: &[u8], at: usize, width: u32) -> u64 {
    match bytes.get(at / 8..at / 8 + 8).and_then(|word| word.try_into().ok()) {
        Some(word) if width <= WORD_BITS => u64::from_le_bytes(word) >> (at % 8) & ((1 << width) - 1),
        _ => get_wide_or_last(bytes, at, width),
    }
}

#[cold]
fn get_wide_or_last(bytes: &[u8], at: usize, width: u32) -> u64 {
    let (first, shift) = (at / 8, at % 8);
    let window = match bytes.get(first..first + 16).and_then(|window| window.try_into().ok()) {
        Some(window) => u128::from_le_bytes(window),
        None => {
            let mut window = [0; 16];
            let rest = bytes.get(first..).unwrap_or(&[]);
            let length = rest.len().min(16);
            window[..length].copy_from_slice(&rest[..length]);
            u128::from_le_bytes(window)
        }
    };
    let mask = if width >= 64 { u64::MAX } else { (1 << width) - 1 };
    (window >> shift) as u64 & mask
}

/// Reads a unary number at bit `at`. Returns it and its length in bits; `None` if it is not terminated.
#[inline]
pub(super) fn get_unary(bytes: &[u8], at: usize) -> Option<(u64, usize)> {
    let mut value = 0;
    while (at + value) / 8 < bytes.len() {
        let ones = (!get(bytes, at + value, 32)).trailing_zeros().min(32) as usize;
        value += ones;
        if ones < 32 {
            return ((at + value) / 8 < bytes.len()).then_some((value as u64, value + 1));
        }
    }
    None
}

/// Reads a Rice code at bit `at`: the high part in unary, then `parameter` low bits. Returns the number and its length
/// in bits; `None` if it is not terminated.
#[inline]
pub(super) fn get_rice(bytes: &[u8], at: usize, parameter: u32) -> Option<(u64, usize)> {
    // The code usually fits in one word.
    let word = bytes.get(at / 8..at / 8 + 8).and_then(|word| word.try_into().ok());
    let word = u64::from_le_bytes(word.unwrap_or([0xff; 8])) >> (at % 8);
    let ones = (!word).trailing_zeros();
    let length = ones + 1 + parameter;
    if length <= WORD_BITS {
        return Some((
            u64::from(ones) << parameter | word >> (ones + 1) & ((1 << parameter) - 1),
            length as usize,
        ));
    }
    let (ones, length) = get_unary(bytes, at)?;
    Some(((ones << parameter) + get(bytes, at + length, parameter), length + parameter as usize))
}

/// The position after the first `count` ones from bit `at` on. There must be as many.
#[inline]
pub(super) fn after_ones(bytes: &[u8], mut at: usize, mut count: u32) -> usize {
    // The last one is in the first window that has enough.
    for width in [56, 14] {
        loop {
            let ones = get(bytes, at, width).count_ones();
            if ones >= count {
                break;
            }
            assert!(at / 8 < bytes.len(), "there are enough ones");
            (count, at) = (count - ones, at + width as usize);
        }
    }
    let rest = (1..count).fold(get(bytes, at, 14), |word, _| word & (word - 1));
    if count == 0 { at } else { at + rest.trailing_zeros() as usize + 1 }
}

/// The number of zeros from bit `at` on, up to `max`.
#[inline]
pub(super) fn count_zeros(bytes: &[u8], at: usize, max: usize) -> usize {
    let words =
        (0..max).step_by(WORD_BITS as usize).map(|passed| (passed, get(bytes, at + passed, WORD_BITS)));
    let first_one =
        { words }.find(|(_, word)| *word != 0).map(|(passed, word)| passed + word.trailing_zeros() as usize);
    first_one.map_or(max, |zeros| zeros.min(max))
}

/// The bits that a word holds from any bit of its first byte on.
pub(super) const WORD_BITS: u32 = 57;

/// Bits that a number takes.
pub(super) fn width_of(value: u64) -> u32 {
    64 - value.leading_zeros()
}

/// A column's frame-of-reference encoding: each number is stored as its offset from the minimum, all with the same
/// width.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Column {
    pub(super) base: u64,
    pub(super) width: u32,
}

impl Column {
    /// The encoding for numbers from `smallest` to `greatest`. For an empty column, `smallest` exceeds `greatest`.
    pub(super) fn between(smallest: u64, greatest: u64) -> Self {
        match greatest.checked_sub(smallest) {
            Some(range) => Self { base: smallest, width: width_of(range) },
            None => Self::default(),
        }
    }

    /// The greatest number that it holds.
    pub(super) fn greatest(self) -> u64 {
        self.base.saturating_add(u64::MAX.checked_shr(u64::BITS - self.width).unwrap_or(0))
    }

    /// The size of its header in bytes.
    pub(super) fn head_bytes(self) -> usize {
        2 + self.base_bytes()
    }

    fn base_bytes(self) -> usize {
        width_of(self.base).div_ceil(8) as usize
    }

    /// Appends its header: the width, the length of the base, and the base.
    pub(super) fn put_head(self, bytes: &mut Vec<u8>) {
        bytes.put_u8(self.width as u8);
        bytes.put_u8(self.base_bytes() as u8);
        bytes.put(&self.base.to_le_bytes()[..self.base_bytes()]);
    }

    /// Reads a header; `None` if it is invalid.
    #[inline(always)]
    pub(super) fn read_head(reader: &mut Reader<'_>) -> Result<Option<Self>, CutShort> {
        let (width, length) = (u32::from(reader.u8()?), usize::from(reader.u8()?));
        if width > u64::BITS || length > 8 {
            return Ok(None);
        }
        let base = reader.bytes(length)?.iter().rev().fold(0, |base, byte| base << 8 | u64::from(*byte));
        Ok(Some(Self { base, width }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_come_back() {
        let numbers: Vec<(u64, u32)> =
            (0..=64u32).map(|width| (if width == 0 { 0 } else { u64::MAX >> (64 - width) }, width)).collect();
        let mut writer = BitWriter::default();
        numbers.iter().for_each(|(value, width)| writer.put(*value, *width));
        (0..100).for_each(|value| writer.put_unary(value));
        let bytes = writer.finish();
        let mut at = 0;
        for (value, width) in numbers {
            assert_eq!(get(&bytes, at, width), value);
            assert_eq!(width_of(value), width);
            at += width as usize;
        }
        for value in 0..100 {
            let (read, bits) = get_unary(&bytes, at).unwrap();
            assert_eq!((read, bits), (value, value as usize + 1));
            at += bits;
        }
        assert_eq!(get_unary(&[0xff; 3], 0), None);
        assert_eq!(get_rice(&[0xff; 30], 0, 4), None);
    }

    #[test]
    fn numbers_in_rice_code_come_back() {
        let numbers: Vec<u64> = (0..400).map(|n| n * n * 3).collect();
        for parameter in [0, 1, 7, 12, 40, 56] {
            let mut writer = BitWriter::default();
            for number in &numbers {
                writer.put_unary(number >> parameter);
                writer.put(number & ((1 << parameter) - 1), parameter);
            }
            let (bytes, mut at) = (writer.finish(), 0);
            for number in &numbers {
                let (read, length) = get_rice(&bytes, at, parameter).unwrap();
                assert_eq!(read, *number, "parameter {parameter}");
                at += length;
            }
        }
    }
}
