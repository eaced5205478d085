//! XOR parity over rows of blocks.

use crate::mutant::{self, Mutant};
use gemel_base::units::BLOCK_SIZE;

/// XORs `source` into `target`. Both have the same length, a multiple of 8.
pub fn xor_into(target: &mut [u8], source: &[u8]) {
    assert_eq!(target.len(), source.len());
    let (target, rest) = target.as_chunks_mut::<8>();
    assert!(rest.is_empty(), "parity works on whole blocks");
    // Words are eight times as fast as bytes when the compiler does not vectorize, as in tests.
    for (target, source) in target.iter_mut().zip(source.as_chunks::<8>().0) {
        *target = (u64::from_ne_bytes(*target) ^ u64::from_ne_bytes(*source)).to_ne_bytes();
    }
}

/// Writes the parity of `columns` into `parity`, row by row. A column is a list of pieces of whole blocks, and
/// all columns have as many blocks as `parity`.
pub fn of_columns(parity: &mut [u8], columns: &[Vec<bytes::Bytes>]) {
    let height = parity.len() / BLOCK_SIZE;
    debug_assert!(
        columns.iter().all(|column| column.iter().map(|piece| piece.len()).sum::<usize>() == parity.len())
    );
    let height = height - usize::from(mutant::is(Mutant::ParityMissesLastRow));
    let mut columns =
        Vec::from_iter(columns.iter().map(|column| column.iter().flat_map(|piece| piece.chunks(BLOCK_SIZE))));
    for target in parity.chunks_mut(BLOCK_SIZE).take(height) {
        let mut row =
            columns.iter_mut().map(|column| column.next().expect("a column has a block in each row"));
        target.copy_from_slice(row.next().expect("a stripe has a column"));
        row.for_each(|block| xor_into(target, block));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    #[test]
    fn the_xor_over_a_row_and_its_parity_is_zero() {
        let block =
            |seed: u8| Bytes::from((0..BLOCK_SIZE).map(|i| seed.wrapping_mul(i as u8)).collect::<Vec<_>>());
        let columns = vec![vec![block(1), block(2)], vec![block(3), block(4)], vec![block(5), block(6)]];
        let mut parity = vec![0u8; 2 * BLOCK_SIZE];
        of_columns(&mut parity, &columns);
        for row in 0..2 {
            let mut sum = parity[row * BLOCK_SIZE..(row + 1) * BLOCK_SIZE].to_vec();
            columns.iter().for_each(|column| xor_into(&mut sum, &column[row]));
            assert!(sum.iter().all(|byte| *byte == 0));
        }
    }
}
