//! Checks the media of a cleanly closed pool against the on-disk format. In every written row the XOR over the stripe's
//! members is zero, and every block matches the checksum in its header.

use super::PoolUnderTest;
use super::media::{HeaderReader, block_at};
use gemel_array::{MemberSet, SegmentIndex, Slot, parity};
use gemel_base::checksum::Crc32;
use gemel_base::units::BLOCK_SIZE;
use gemel_store::Store;
use gemel_store::batch::BatchHeader;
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
        let (mut row, mut blocks, mut incarnation) = (0, 0, 0);
        while row < store.array().geometry().rows {
            let here = |header: &BatchHeader| {
                header.place.segment == index
                    && header.place.generation == segment.generation
                    && header.first_row == row
                    && header.incarnation >= incarnation
                    // A batch that recovery discarded may follow the last batch.
                    && header.number <= segment.last_batch
            };
            // The parity of a header and padding is a copy of the header.
            let on_slot = |slot: Slot| {
                headers
                    .read(&self.media()[slot.index()], offset(row))
                    .filter(|header| here(header) && header.layout().data_slot(0) == slot)
            };
            let Some(header) = segment.members.iter().find_map(on_slot) else { break };
            for row in row..row + header.height {
                check_row(header.members, |slot| block(slot, row))
                    .map_err(|problem| format!("scrub of {index:?} row {row}: {problem}"))?;
            }
            for (entry, place) in header.entries_with_places() {
                let (Some(place), Some(checksum)) = (place, entry.payload_checksum()) else { continue };
                if Crc32::of(&block(place.slot(), place.row())) != checksum {
                    return Err(format!("scrub of {index:?}: {entry:?} does not match its checksum"));
                }
                blocks += 1;
            }
            (row, incarnation) = (row + header.height, header.incarnation);
            if header.number == segment.last_batch {
                break; // what follows was discarded by a recovery, whatever its number
            }
        }
        if blocks + store.most_shared_blocks(index) < segment.live_blocks {
            return Err(format!("scrub of {index:?}: {blocks} blocks, {} live", segment.live_blocks));
        }
        Ok(row)
    }
}

fn check_row(members: MemberSet, block: impl Fn(Slot) -> Vec<u8>) -> Result<(), String> {
    if members.width() == 1 {
        return Ok(());
    }
    let mut sum = vec![0; BLOCK_SIZE];
    members.iter().for_each(|slot| parity::xor_into(&mut sum, &block(slot)));
    if sum.iter().any(|byte| *byte != 0) {
        return Err(format!("the XOR over {members:?} is not zero"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_with_wrong_parity_is_detected() {
        let block = |slot: Slot| vec![[3, 5, 6][slot.index()]; BLOCK_SIZE];
        assert!(check_row(MemberSet::first(3), block).is_ok());
        assert!(check_row(MemberSet::first(2), block).is_err());
    }
}
