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
    /// What the four lowest bits become when they are multiplied by x four times.
    const OVERFLOWS: [u32; 16] = {
        let (mut all, mut bits) = ([0; 16], 0);
        while bits < 16 {
            all[bits] = times_x(times_x(times_x(times_x(bits as u32))));
            bits += 1;
        }
        all
    };
    let mut multiples = [0; 16];
    let mut power = other;
    for bit in [8, 4, 2, 1] {
        (0..16).step_by(2 * bit).for_each(|higher| multiples[higher + bit] = multiples[higher] ^ power);
        power = times_x(power);
    }
    (0..8).fold(0, |product: u32, digit| {
        product >> 4 ^ OVERFLOWS[product as usize & 15] ^ multiples[(one >> (4 * digit)) as usize & 15]
    })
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
