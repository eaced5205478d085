//! Checks the media of a cleanly closed pool against the on-disk format. In every written row the parity is that of an
//! independent implementation, and every block matches the checksum in its header.

use super::PoolUnderTest;
use super::media::{HeaderReader, block_at};
use gemel_array::geometry::StripeLayout;
use gemel_array::{SegmentIndex, Slot};

use gemel_base::units::BLOCK_SIZE;
use gemel_store::Store;
use gemel_store::batch::{BatchHeader, Content};
use gemel_store::segments::{Segment, SegmentState};

impl PoolUnderTest {
    /// Checks all segments that hold live blocks. Skipped in runs with disk faults, where one member of a row may hold
    /// anything.
    pub(super) fn scrub(&self, store: &Store) -> Result<(), String> {
        if self.plan.theme.has_faults() {
            return Ok(());
        }
        let (_, headers) = self.newest_root().ok_or("the pool has no root")?;
        for (index, segment) in store.segments() {
            let holds_data = matches!(segment.state, SegmentState::Open | SegmentState::Sealed);
            if holds_data && segment.live_blocks > 0 {
                let rows = self.scrub_segment(store, &headers, index, &segment)?;
                self.note(|report| report.scrubbed_rows += u64::from(rows));
            }
        }
        Ok(())
    }

    /// Returns how many rows were written.
    fn scrub_segment(
        &self,
        store: &Store,
        headers: &HeaderReader,
        index: SegmentIndex,
        segment: &Segment,
    ) -> Result<u32, String> {
        let offset = |row: u32| store.array().offset(index, row);
        let block = |slot: Slot, row: u32| block_at(&self.media()[slot.index()], offset(row));
        let (mut row, mut stripes) = (0, Vec::<BatchHeader>::new());
        // What follows the last batch was discarded by a recovery, whatever its number. But a discarded stripe in a shared row
        // may have the number of a last batch in the next row.
        while row < store.array().geometry().rows
            && stripes
                .last()
                .is_none_or(|last| last.number < segment.last_batch || start_beside(last).is_some())
        {
            let incarnation = stripes.last().map_or(0, |last| last.incarnation);
            let here = |header: &BatchHeader| {
                header.place.segment == index
                    && header.place.generation == segment.generation
                    && header.first_row == row
                    && header.incarnation >= incarnation
                    && header.number <= segment.last_batch
            };
            // The parity of a header and padding is a copy of the header.
            let on_slot = |slot: Slot| {
                headers
                    .read(&self.media()[slot.index()], offset(row))
                    .filter(|header| here(header) && header.layout().data_slot(0) == slot)
            };
            let mut found = Vec::from_iter(segment.members.iter().filter_map(on_slot));
            let Some(newest) = found.iter().map(|header| header.incarnation).max() else { break };
            found.retain(|header| header.incarnation == newest);
            found.sort_by_key(|header| header.number);
            // The next row tells which stripes of a shared row were kept.
            stripes.retain(|above| {
                above.first_row + 1 != row
                    || start_beside(above).is_none_or(|start| start < shape_of(&found[0])[1])
            });
            row += found[0].height;
            stripes.extend(found);
        }
        let mut blocks = 0;
        for header in &stripes {
            for row in header.first_row..header.first_row + header.height {
                check_row(header.layout(), |slot| block(slot, row))
                    .map_err(|problem| format!("scrub of {index:?} row {row}: {problem}"))?;
            }
            for (entry, place) in header.entries_with_places() {
                let (Some(place), Some(checksum)) = (place, entry.payload_checksum()) else { continue };
                if !store.array().block_key().matches(&block(place.slot(), place.row()), checksum) {
                    return Err(format!("scrub of {index:?}: {entry:?} does not match its checksum"));
                }
                // A page holds up to eight compressed blocks.
                blocks += if matches!(entry.content, Content::Page { .. }) { 8 } else { 1 };
            }
        }
        if blocks + store.most_shared_blocks(index) < segment.live_blocks {
            return Err(format!("scrub of {index:?}: {blocks} blocks, {} live", segment.live_blocks));
        }
        Ok(row)
    }
}

/// The bytes of a header's shape: rotation, members taken, flags.
fn shape_of(header: &BatchHeader) -> [u8; 8] {
    header.entries.first().map_or(0, |entry| entry.address.0).to_le_bytes()
}

/// The members that earlier stripes take in its row, if it continues a shared row.
fn start_beside(header: &BatchHeader) -> Option<u8> {
    let [_, taken, flags, ..] = shape_of(header);
    (flags & 2 != 0).then_some(taken)
}

fn check_row(layout: StripeLayout, block: impl Fn(Slot) -> Vec<u8>) -> Result<(), String> {
    let data = Vec::from_iter(layout.slots().take(layout.data_columns()).map(&block));
    let (mut p, mut q) = (vec![0; BLOCK_SIZE], vec![0; BLOCK_SIZE]);
    match layout.q_slot() {
        Some(_) => gf256::raid::raid6::format(&data, &mut p, &mut q),
        None => gf256::raid::raid5::format(&data, &mut p),
    }
    match layout.parity_slots().zip([p, q]).find(|(slot, parity)| block(*slot) != *parity) {
        Some((slot, _)) => Err(format!("the parity on {slot:?} of {layout:?} is wrong")),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_with_wrong_parity_is_detected() {
        let block = |slot: Slot| vec![[3, 5, 6][slot.index()]; BLOCK_SIZE];
        assert!(check_row(StripeLayout::new(gemel_array::MemberSet::first(3), 0), block).is_ok());
        assert!(check_row(StripeLayout::new(gemel_array::MemberSet::first(2), 0), block).is_err());
    }
}
