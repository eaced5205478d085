//! The parity of a row of blocks, and reconstruction from it.
//!
//! P is the XOR of the data blocks. A stripe with double parity also has Q, the sum of 2ᶜ times the block of data column
//! `c` in [GF(2⁸)](crate::galois). Any two blocks of such a row follow from the others.

use bytes::Bytes;

use crate::galois;
pub use crate::galois::add as xor_into;
use crate::geometry::{MAX_SLOTS, Slot, StripeLayout};
use gemel_base::units::BLOCK_SIZE;

/// Writes the parity that `slot` holds, P or Q, summing each row from the last column to the first. A column is a list of
/// pieces of whole blocks, and all columns have as many blocks as `parity`.
pub fn for_slot(layout: StripeLayout, slot: Slot, parity: &mut [u8], columns: &[Vec<Bytes>]) {
    let is_q = layout.q_slot() == Some(slot);
    debug_assert!(
        columns.iter().all(|column| column.iter().map(|piece| piece.len()).sum::<usize>() == parity.len())
    );
    let mut columns =
        Vec::from_iter(columns.iter().map(|column| column.iter().flat_map(|piece| piece.chunks(BLOCK_SIZE))));
    let mut row = [&ZEROS.0[..]; MAX_SLOTS];
    for target in parity.chunks_mut(BLOCK_SIZE) {
        for (block, column) in row.iter_mut().zip(columns.iter_mut().rev()) {
            *block = column.next().expect("a column has a block in each row");
        }
        of_row(target, &row[..columns.len()], is_q);
    }
}

/// Writes P or Q of one row, given its blocks from the last column to the first.
pub(crate) fn of_row(target: &mut [u8], row: &[&[u8]], is_q: bool) {
    let one = if is_q { galois::double_and_add } else { galois::add };
    let three = if is_q { galois::double_and_add_three } else { galois::add_three };
    let others = match row {
        [one, two, three, others @ ..] if !is_q => {
            galois::sum_of_three(target, [one, two, three]);
            others
        }
        all => {
            // Starting from zeros saves a step if the columns are a multiple of three.
            let (first, others) = all.split_at(usize::from(!all.len().is_multiple_of(3)));
            target.copy_from_slice(first.first().unwrap_or(&&ZEROS.0[..]));
            others
        }
    };
    let (triples, rest) = others.as_chunks();
    triples.iter().for_each(|blocks| three(target, *blocks));
    rest.iter().for_each(|block| one(target, block));
}

/// The result of [`reconstruct`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reconstruction {
    /// The target holds bytes that were accepted.
    Good,
    /// Every result was rejected: more inputs are corrupt than parity covers.
    Corrupt,
    /// More inputs are missing than parity covers.
    TooFew,
}

/// Computes what `slot` holds in some rows of a stripe into `target`. `read` gives the same bytes of the other disks.
///
/// Parity cannot tell which of its inputs is wrong. If it has one to spare, each other disk is left out in turn until
/// `is_good` accepts the result. Two of these results are equal only if no input is wrong.
pub fn reconstruct<B: AsRef<[u8]>>(
    (layout, slot): (StripeLayout, Slot),
    read: impl Fn(Slot) -> Option<B>,
    target: &mut [u8],
    mut is_good: impl FnMut(&[u8]) -> bool,
) -> Reconstruction {
    let Some(own) = layout.slots().position(|member| member == slot) else { return Reconstruction::TooFew };
    let mut inputs = [const { None }; MAX_SLOTS];
    for (input, member) in inputs.iter_mut().zip(layout.slots()).filter(|(_, member)| *member != slot) {
        *input = read(member);
    }
    let row = Row { inputs: &inputs[..layout.members().width()], columns: layout.data_columns() };
    let others = (0..row.inputs.len()).rev().filter(|position| *position != own);
    let missing = others.clone().filter(|position| row.inputs[*position].is_none()).count();
    let spare = layout.parity_columns().checked_sub(1 + missing);
    let Some(spare) = spare else { return Reconstruction::TooFew };
    let mut attempt = |factors| {
        row.solve(factors, target);
        is_good(target)
    };
    let mut left_out = others.filter(|position| spare > 0 || row.inputs[*position].is_none());
    let is_found = match layout.q_slot() {
        None => attempt((1, 0)),
        Some(_) => left_out.any(|other| attempt(row.factors(own, other))),
    };
    if is_found { Reconstruction::Good } else { Reconstruction::Corrupt }
}

/// Whether the readable blocks of one row agree with its parity, as far as it can tell.
pub fn is_consistent(layout: StripeLayout, read: impl Fn(Slot) -> Option<Bytes>) -> bool {
    let Some((slot, stored)) = layout.slots().find_map(|slot| Some((slot, read(slot)?))) else { return true };
    let (mut agreeing, mut is_refuted) = (0, false);
    // The first two results use one parity each.
    reconstruct((layout, slot), read, &mut [0; BLOCK_SIZE], |block| {
        if stored == block {
            agreeing += 1
        } else {
            is_refuted = true
        }
        is_refuted || agreeing == 2
    });
    !is_refuted
}

/// The inputs of a reconstruction: the data columns, then P and Q.
struct Row<'a, B> {
    inputs: &'a [Option<B>],
    columns: usize,
}

impl<B: AsRef<[u8]>> Row<'_, B> {
    /// The factors of the two syndromes that give position `own`, and in which position `other` cancels out.
    fn factors(&self, own: usize, other: usize) -> (u8, u8) {
        let in_equations = |position: usize| match position.checked_sub(self.columns) {
            None => (1, galois::power(position)),
            Some(0) => (1, 0),
            Some(_) => (0, 1),
        };
        let ((own_p, own_q), (other_p, other_q)) = (in_equations(own), in_equations(other));
        let divisor = galois::multiply(other_q, own_p) ^ galois::multiply(other_p, own_q);
        (galois::divide(other_q, divisor), galois::divide(other_p, divisor))
    }

    /// Writes the weighted sum of the syndromes: P and Q of the data that is present, each added to the stored one.
    fn solve(&self, factors: (u8, u8), target: &mut [u8]) {
        for (start, target) in (0..).step_by(BLOCK_SIZE).zip(target.chunks_mut(BLOCK_SIZE)) {
            match factors {
                (1, 0) => self.p_syndrome(start, target),
                (0, 1) => self.q_syndrome(start, target),
                (for_p, for_q) => {
                    let q = &mut [0; BLOCK_SIZE][..target.len()];
                    self.p_syndrome(start, target);
                    self.q_syndrome(start, q);
                    galois::combine(target, for_p, q, for_q);
                }
            }
        }
    }

    fn p_syndrome(&self, start: usize, sum: &mut [u8]) {
        let length = sum.len();
        sum.fill(0);
        let inputs = (0..=self.columns).filter_map(|position| self.input(position, start, length));
        inputs.for_each(|input| galois::add(sum, input));
    }

    fn q_syndrome(&self, start: usize, sum: &mut [u8]) {
        let length = sum.len();
        sum.fill(0);
        for column in (0..self.columns).rev() {
            galois::double_and_add(sum, self.input(column, start, length).unwrap_or(&ZEROS.0[..length]));
        }
        self.input(self.columns + 1, start, length).into_iter().for_each(|q| galois::add(sum, q));
    }

    fn input(&self, position: usize, start: usize, length: usize) -> Option<&[u8]> {
        Some(&self.inputs[position].as_ref()?.as_ref()[start..start + length])
    }
}

/// A block of zeros, shared.
pub fn zero_block() -> Bytes {
    Bytes::from_static(&ZEROS.0)
}

#[repr(align(4096))]
pub(crate) struct ZeroBlock(pub(crate) [u8; BLOCK_SIZE]);

pub(crate) static ZEROS: ZeroBlock = ZeroBlock([0; BLOCK_SIZE]);

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::geometry::{MAX_DISKS, MemberSet};
    use gemel_testkit::random::Random;

    /// The columns of a random stripe, by slot.
    fn stripe(layout: StripeLayout, rows: usize) -> BTreeMap<Slot, Bytes> {
        let random = Random::new(layout.members().0.into());
        let column =
            |_| Bytes::from_iter((0..rows * BLOCK_SIZE / 8).flat_map(|_| random.next().to_le_bytes()));
        let data = Vec::from_iter((0..layout.data_columns()).map(column));
        let columns = Vec::from_iter(data.iter().map(|column| vec![column.clone()]));
        let parity = layout.parity_slots().map(|slot| {
            let mut parity = vec![0; rows * BLOCK_SIZE];
            for_slot(layout, slot, &mut parity, &columns);
            Bytes::from(parity)
        });
        layout.slots().zip(data.iter().cloned().chain(parity)).collect()
    }

    #[test]
    fn p_and_q_match_an_independent_implementation() {
        for width in 3..=MAX_DISKS {
            let layout = StripeLayout::double(MemberSet::first(width), 5);
            let stripe = stripe(layout, 2);
            let mut columns = Vec::from_iter(layout.slots().map(|slot| stripe[&slot].to_vec()));
            let own = columns.split_off(width - 2);
            let (mut p, mut q) = (vec![0; 2 * BLOCK_SIZE], vec![0; 2 * BLOCK_SIZE]);
            gf256::raid::raid6::format(&columns, &mut p, &mut q);
            assert!(own == [p, q], "{width} disks");
        }
    }

    #[test]
    fn any_block_follows_from_a_row_in_which_another_is_missing_or_corrupt() {
        for members in [0b111, 0b1111, 0b1011_0110, 0xffff_ff00].map(MemberSet) {
            let layout = StripeLayout::double(members, 2);
            let (stripe, wrong) = (stripe(layout, 1), Bytes::from(vec![7; BLOCK_SIZE]));
            assert!(is_consistent(layout, |slot| stripe.get(&slot).cloned()));
            for (slot, other) in
                members.iter().flat_map(|one| members.without(one).iter().map(move |other| (one, other)))
            {
                for stand_in in [None, Some(wrong.clone())] {
                    let read =
                        |disk| if disk == other { stand_in.clone() } else { stripe.get(&disk).cloned() };
                    let found = reconstruct((layout, slot), read, &mut [0; BLOCK_SIZE], |block| {
                        stripe[&slot] == block
                    });
                    assert_eq!(found, Reconstruction::Good, "{slot:?} without {other:?}");
                    assert_eq!(is_consistent(layout, read), stand_in.is_none());
                    assert_eq!(
                        is_consistent(layout, |disk| read(disk).filter(|_| disk != slot)),
                        stand_in.is_none()
                    );
                }
            }
        }
    }

    #[test]
    fn a_reconstruction_beyond_parity_says_why_it_fails() {
        let members = MemberSet::first(6);
        for (layout, last) in [(StripeLayout::new(members, 1), 1), (StripeLayout::double(members, 1), 2)] {
            let stripe = stripe(layout, 3);
            let attempt = |last, stand_in: Option<Bytes>| {
                let read =
                    |slot: Slot| if slot.0 <= last { stand_in.clone() } else { Some(stripe[&slot].clone()) };
                reconstruct((layout, Slot(0)), read, &mut [0; 3 * BLOCK_SIZE], |rows| {
                    stripe[&Slot(0)] == rows
                })
            };
            assert_eq!(attempt(last - 1, None), Reconstruction::Good);
            assert_eq!(attempt(last, None), Reconstruction::TooFew);
            assert_eq!(attempt(last, Some(vec![0; 3 * BLOCK_SIZE].into())), Reconstruction::Corrupt);
        }
    }
}
