//! Arithmetic in GF(2⁸) with the polynomial x⁸ + x⁴ + x³ + x² + 1 and the generator 2, the usual field of RAID 6.
//!
//! The operations on slices treat a word as eight elements, and have no tables or branches. The compiler turns them into
//! vector instructions, and the processor's widest ones are chosen at run time. Slices have equal lengths, a multiple of 8.

use multiversion::multiversion;

/// The generator to the power of `exponent`.
pub(crate) fn power(exponent: usize) -> u8 {
    POWERS[exponent % ORDER]
}

/// The product of two elements.
pub(crate) fn multiply(one: u8, other: u8) -> u8 {
    if one == 0 || other == 0 { 0 } else { power(logarithm(one) + logarithm(other)) }
}

/// The quotient of two elements. The divisor is not zero.
pub(crate) fn divide(dividend: u8, divisor: u8) -> u8 {
    assert_ne!(divisor, 0);
    multiply(dividend, power(ORDER - logarithm(divisor)))
}

/// `target = target + source`, which is their XOR. Both have the same length, a multiple of 8.
#[multiversion(targets("x86_64+avx512f", "x86_64+avx2"))]
pub fn add(target: &mut [u8], source: &[u8]) {
    update(target, [source], |target, source| target ^ source);
}

/// [`add`] for three sources. Reading them side by side hides the latency of memory.
#[multiversion(targets("x86_64+avx512f", "x86_64+avx2"))]
pub(crate) fn add_three(target: &mut [u8], sources: [&[u8]; 3]) {
    update(target, sources, |target, source| target ^ source);
}

/// The same into a target whose contents do not count.
#[multiversion(targets("x86_64+avx512f", "x86_64+avx2"))]
pub(crate) fn sum_of_three(target: &mut [u8], sources: [&[u8]; 3]) {
    update_from(target, sources, |_| 0, |target, source| target ^ source);
}

/// [`double_and_add`] for three sources.
#[multiversion(targets("x86_64+avx512f", "x86_64+avx2"))]
pub(crate) fn double_and_add_three(target: &mut [u8], sources: [&[u8]; 3]) {
    update(target, sources, |target, source| double(target) ^ source);
}

/// `target = 2 · target + source`: one step of Horner's rule.
#[multiversion(targets("x86_64+avx512f", "x86_64+avx2"))]
pub(crate) fn double_and_add(target: &mut [u8], source: &[u8]) {
    update(target, [source], |target, source| double(target) ^ source);
}

/// `target = own · target + other · source`
#[multiversion(targets("x86_64+avx512f", "x86_64+avx2"))]
pub(crate) fn combine(target: &mut [u8], own: u8, source: &[u8], other: u8) {
    let masks = |factor: u8| [7, 6, 5, 4, 3, 2, 1, 0].map(|bit| u64::from(factor >> bit & 1).wrapping_neg());
    let (own, other) = (masks(own), masks(other));
    update(target, [source], |target, source| {
        let step = |sum, bit: usize| double(sum) ^ (target & own[bit]) ^ (source & other[bit]);
        step(step(step(step(step(step(step(step(0, 0), 1), 2), 3), 4), 5), 6), 7)
    });
}

/// Applies `word` to the target and each source in turn.
#[inline(always)]
fn update<const N: usize>(target: &mut [u8], sources: [&[u8]; N], word: impl Fn(u64, u64) -> u64) {
    update_from(target, sources, u64::from_ne_bytes, word);
}

#[inline(always)]
fn update_from<const N: usize>(
    target: &mut [u8],
    sources: [&[u8]; N],
    first: impl Fn([u8; 8]) -> u64,
    word: impl Fn(u64, u64) -> u64,
) {
    assert!(sources.iter().all(|source| source.len() == target.len()));
    let (target, rest) = target.as_chunks_mut::<8>();
    assert!(rest.is_empty(), "parity works on whole words");
    let sources = sources.map(|source| &source.as_chunks::<8>().0[..target.len()]);
    for (index, target) in target.iter_mut().enumerate() {
        let step = |sum, source: &&[[u8; 8]]| word(sum, u64::from_ne_bytes(source[index]));
        *target = sources.iter().fold(first(*target), step).to_ne_bytes();
    }
}

/// Doubles each of eight elements.
#[inline(always)]
const fn double(word: u64) -> u64 {
    let carries = word & u64::from_ne_bytes([0x80; 8]);
    ((word ^ carries) << 1) ^ ((carries - (carries >> 7)) & u64::from_ne_bytes([0x1d; 8]))
}

fn logarithm(element: u8) -> usize {
    LOGARITHMS[usize::from(element)].into()
}

/// The number of elements other than zero.
const ORDER: usize = 255;

const POWERS: [u8; ORDER] = {
    let (mut powers, mut exponent) = ([1; ORDER], 1);
    while exponent < ORDER {
        powers[exponent] = double(powers[exponent - 1] as u64) as u8;
        exponent += 1;
    }
    powers
};

const LOGARITHMS: [u8; ORDER + 1] = {
    let (mut logarithms, mut exponent) = ([0; ORDER + 1], 0);
    while exponent < ORDER {
        logarithms[POWERS[exponent] as usize] = exponent as u8;
        exponent += 1;
    }
    logarithms
};

#[cfg(test)]
mod tests {
    use super::*;
    use gf256::gf256;

    #[test]
    fn all_products_and_quotients_match_an_independent_implementation() {
        let elements = Vec::from_iter(0..=u8::MAX);
        for factor in 0..=u8::MAX {
            let product = |element: &u8| (gf256(*element) * gf256(factor)).0;
            let expected = Vec::from_iter(elements.iter().map(product));
            assert!(elements.iter().map(|element| multiply(*element, factor)).eq(expected.iter().copied()));
            let (mut own, mut other) = (elements.clone(), vec![0xa5; 256]);
            combine(&mut own, factor, &other, 0);
            combine(&mut other, 0, &elements, factor);
            assert_eq!((&own, &other), (&expected, &expected));
            assert!(factor == 0 || expected.iter().map(|product| divide(*product, factor)).eq(0..=u8::MAX));
        }
    }
}
