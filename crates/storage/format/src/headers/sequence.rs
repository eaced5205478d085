//! Follows the batches of one segment from its first row.
//!
//! Guarantee: the result has no gaps. It ends before the first header that is lost.

use gemel_array::mutant::{self, Mutant};

use super::HeaderSearch;
use crate::batch::BatchHeader;
use crate::narrow::taken_after;
use crate::shape::Shape;
use crate::stripe::Blocks;

type Accept<'a> = &'a dyn Fn(&BatchHeader) -> bool;

impl HeaderSearch {
    /// The consecutive batches whose headers `accept` accepts. `first_in` finds the first header of a row.
    pub fn batches(
        &self,
        blocks: Blocks<'_>,
        first_in: impl Fn(u32, Accept<'_>) -> Option<BatchHeader>,
        accept: Accept<'_>,
    ) -> Vec<BatchHeader> {
        let mut batches = Vec::new();
        while self.add_batches(&mut batches, blocks, &first_in, accept) {}
        batches
    }

    /// One step of [`Self::batches`]: adds those that begin in the next row. Returns false at the end.
    pub fn add_batches(
        &self,
        batches: &mut Vec<BatchHeader>,
        blocks: Blocks<'_>,
        first_in: impl Fn(u32, Accept<'_>) -> Option<BatchHeader>,
        accept: Accept<'_>,
    ) -> bool {
        let (row, incarnation) = batches
            .iter()
            .rfind(|header| !Shape::of(header).is_beside)
            .map_or((0, 0), |last| (last.first_row + last.height, last.incarnation));
        // Beside a narrow stripe there may be a header that an earlier recovery discarded.
        let is_current = |header: &BatchHeader, incarnation| {
            header.incarnation >= incarnation || mutant::is(Mutant::NarrowStripeOverOldHeader)
        };
        let first = first_in(row, &|header| is_current(header, incarnation) && accept(header));
        let is_next =
            |first: &BatchHeader| !Shape::of(first).is_beside && end_row(batches, Shape::of(first).taken);
        let Some(first) = first.filter(is_next) else { return false };
        let members = batches.first().unwrap_or(&first).members;
        let beside = |last: &BatchHeader| {
            let is_next = |header: &BatchHeader| header.incarnation == last.incarnation && accept(header);
            let found = self.header_beside(blocks, (last.first_row, taken_after(last)), members, &is_next);
            found.map(|found| found.header)
        };
        batches.extend(std::iter::successors(Some(first), beside));
        true
    }
}

/// Ends the last row after `taken` members, if it is a shared row. Returns whether all its stripes were found.
fn end_row(batches: &mut Vec<BatchHeader>, taken: u8) -> bool {
    let is_discarded = |last: &mut BatchHeader| {
        Shape::of(last).is_beside
            && taken_after(last) > taken
            && !mutant::is(Mutant::DiscardedStripeInRowKept)
    };
    while batches.pop_if(is_discarded).is_some() {}
    batches.last().is_none_or(|last| taken_after(last) >= taken)
        || mutant::is(Mutant::LostHeaderInRowUnnoticed)
}
