//! Arithmetic on CRC-32 values. Each is a polynomial, in which the highest bit is 1 and the next is x.

use gemel_base::checksum::Crc32;
use gemel_base::units::BLOCK_SIZE;

use super::batch::ENTRY_BYTES;

pub(crate) const ONE: u32 = 1 << 31;
const POLYNOMIAL: u32 = 0xedb8_8320;

const fn times_x(value: u32) -> u32 {
    (value >> 1) ^ ((value & 1) * POLYNOMIAL)
}

pub(crate) fn divided_by_x(value: u32) -> u32 {
    if value >> 31 == 1 { (value ^ POLYNOMIAL) << 1 | 1 } else { value << 1 }
}

pub(crate) fn product(one: u32, other: u32) -> u32 {
    (0..32).fold(0, |product, bit| times_x(product) ^ ((one >> bit & 1) * other))
}

/// The checksum of whole entries that are padded with zeros to whole blocks.
pub(crate) fn of_padded(bytes: &[u8]) -> Crc32 {
    /// What each number of empty entries multiplies a CRC by.
    const FACTORS: [u32; BLOCK_SIZE / ENTRY_BYTES] = {
        let (mut factors, mut power, mut bit) = ([ONE; BLOCK_SIZE / ENTRY_BYTES], ONE, 0);
        while bit < 8 * BLOCK_SIZE {
            if bit % (8 * ENTRY_BYTES) == 0 {
                factors[bit / (8 * ENTRY_BYTES)] = power;
            }
            (power, bit) = (times_x(power), bit + 1);
        }
        factors
    };
    assert!(bytes.len().is_multiple_of(ENTRY_BYTES));
    Crc32(!product(!Crc32::of(bytes).0, FACTORS[bytes.len().wrapping_neg() % BLOCK_SIZE / ENTRY_BYTES]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn padding_is_accounted_for_at_every_length() {
        for length in (ENTRY_BYTES..=2 * BLOCK_SIZE).step_by(ENTRY_BYTES) {
            let mut bytes = vec![7; length];
            bytes.resize(length.next_multiple_of(BLOCK_SIZE), 0);
            assert_eq!(of_padded(&bytes[..length]), Crc32::of(&bytes));
        }
    }
}
