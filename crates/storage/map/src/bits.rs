//! Bit packing: integers of any width in a byte string, least significant bit first, and columns of such integers.

use gemel_base::codec::{CutShort, Reader, Writer};

/// Appends numbers.
#[derive(Default)]
pub(super) struct BitWriter {
    bytes: Vec<u8>,
    pending: u128,
    pending_bits: u32,
}

impl BitWriter {
    #[inline]
    pub(super) fn put(&mut self, value: u64, width: u32) {
        debug_assert!(width == 64 || value >> width == 0);
        self.pending |= u128::from(value) << self.pending_bits;
        self.pending_bits += width;
        if self.pending_bits >= u64::BITS {
            self.bytes.extend_from_slice(&(self.pending as u64).to_le_bytes());
            self.pending >>= u64::BITS;
            self.pending_bits -= u64::BITS;
        }
    }

    /// Appends `value` in unary: that many ones, then a zero.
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
#[inline]
pub(super) fn get(bytes: &[u8], at: usize, width: u32) -> u64 {
    if width == 0 {
        return 0;
    }
    let (first, shift) = (at / 8, at % 8);
    if width <= 57
        && let Some(word) = bytes.get(first..first + 8).and_then(|word| word.try_into().ok())
    {
        return u64::from_le_bytes(word) >> shift & ((1 << width) - 1);
    }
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
pub(super) fn get_rice(bytes: &[u8], at: usize, parameter: u32) -> Option<(u64, usize)> {
    // The code usually fits in one word, which has at least 57 valid bits after the shift.
    let word = bytes.get(at / 8..at / 8 + 8).and_then(|word| word.try_into().ok());
    let word = u64::from_le_bytes(word.unwrap_or([0xff; 8])) >> (at % 8);
    let ones = (!word).trailing_zeros();
    let length = ones + 1 + parameter;
    if length <= 57 {
        return Some((
            u64::from(ones) << parameter | word >> (ones + 1) & ((1 << parameter) - 1),
            length as usize,
        ));
    }
    let (ones, length) = get_unary(bytes, at)?;
    Some(((ones << parameter) + get(bytes, at + length, parameter), length + parameter as usize))
}

/// The Rice codes from a bit on. It reads a word at a time, which holds several.
pub(super) struct RiceCodes<'a> {
    bytes: &'a [u8],
    at: usize,
    parameter: u32,
    /// The bits from `at` on, of which the lowest `valid` are known.
    word: u64,
    valid: u32,
}

impl<'a> RiceCodes<'a> {
    pub(super) fn new(bytes: &'a [u8], at: usize, parameter: u32) -> Self {
        Self { bytes, at, parameter, word: 0, valid: 0 }
    }

    #[inline(always)]
    fn next_in_word(&mut self) -> Option<u64> {
        let ones = self.word.trailing_ones();
        let length = ones + 1 + self.parameter;
        self.valid = self.valid.checked_sub(length)?;
        let code = u64::from(ones) << self.parameter | self.word >> (ones + 1) & ((1 << self.parameter) - 1);
        self.word >>= length;
        self.at += length as usize;
        Some(code)
    }
}

impl Iterator for RiceCodes<'_> {
    type Item = u64;

    #[inline(always)]
    fn next(&mut self) -> Option<u64> {
        self.next_in_word().or_else(|| {
            let word = self.bytes.get(self.at / 8..).and_then(<[u8]>::first_chunk);
            (self.word, self.valid) =
                word.map_or((0, 0), |word| (u64::from_le_bytes(*word) >> (self.at % 8), 57));
            self.next_in_word().or_else(|| {
                let (code, length) = get_rice(self.bytes, self.at, self.parameter)?;
                (self.at, self.valid) = (self.at + length, 0);
                Some(code)
            })
        })
    }
}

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
    pub(super) fn read_head(reader: &mut Reader<'_>) -> Result<Option<Self>, CutShort> {
        let (width, length) = (u32::from(reader.u8()?), usize::from(reader.u8()?));
        if width > u64::BITS || length > 8 {
            return Ok(None);
        }
        let mut base = [0; 8];
        base[..length].copy_from_slice(reader.bytes(length)?);
        Ok(Some(Self { base: u64::from_le_bytes(base), width }))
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
            assert!(RiceCodes::new(&bytes, 0, parameter).take(numbers.len()).eq(numbers.iter().copied()));
        }
    }
}
