//! Scrub: verifies every block of a segment against its checksum, and every row against its parity, on all disks.
//!
//! Guarantees: only data that has passed a checksum is written, or parity computed from such data. Nothing is written
//! to a row with more errors than parity covers. Repairs are durable before they are reported. Phantom and misdirected
//! writes are detected, because they fail either the checksum, which is bound to the block's identity, or parity.
//!
//! The caller decides when each segment is scrubbed, and what to do about unrecoverable blocks.

use std::cell::LazyCell;
use std::rc::Rc;

use bytes::Bytes;

use gemel_array::geometry::StripeLayout;
use gemel_array::mutant::{self, Mutant};
use gemel_array::{Location, MemberSet, SegmentIndex, Slot, parity};
use gemel_base::buffer::AlignedBuf;
use gemel_base::checksum::Crc32;
use gemel_base::units::{BLOCK_SIZE, BlockAddress, VolumeId};

use super::background;
use super::batch::{BatchHeader, BatchKind};
use super::image::SegmentImage;
use super::map::lsm::{TableId, is_intact};
use super::map::{Map, MapValue};
use super::narrow::taken_after;
use super::pool::Store;
use super::read::read_verified;
use super::rebuild::{is_live, note_lost_blocks};
use super::segments::{Segment, SegmentState};
use super::shared::Shared;
use super::sharing;
use super::statistics::add;
use super::stripe::StoredStripe;
use super::tables::TableStripe;
use gemel_store_api::StoreError;

/// The results of a scrub.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct ScrubReport {
    /// Blocks that were verified against a checksum or parity.
    pub checked_blocks: u64,
    /// Blocks that were corrupt or unreadable, including parity.
    pub found: u64,
    /// How many of those were durably repaired.
    pub repaired: u64,
    /// Live blocks that cannot be reconstructed from parity.
    pub unrecoverable: Vec<(VolumeId, BlockAddress)>,
}

impl ScrubReport {
    /// Adds the results of another report.
    pub fn add(&mut self, other: Self) {
        self.checked_blocks += other.checked_blocks;
        self.found += other.found;
        self.repaired += other.repaired;
        self.unrecoverable.extend(other.unrecoverable);
    }
}

impl Store {
    /// Scrubs one segment, or skips it if it is free.
    ///
    /// # Errors
    /// If the pool is offline.
    pub async fn scrub_segment(&self, segment: SegmentIndex) -> Result<ScrubReport, StoreError> {
        scrub_segment(self.shared(), segment).await
    }

    /// Writes a checkpoint, so that recovery does not depend on the earlier log.
    ///
    /// # Errors
    /// If the pool is offline or has too little space.
    pub async fn renew_checkpoint(&self) -> Result<(), StoreError> {
        super::checkpoint::write(self.shared()).await
    }
}

/// The state of one block of a row.
enum BlockState {
    Good(Bytes),
    Wrong,
    /// Its disk is missing or not yet rebuilt. This is not an error.
    Absent,
}

/// Verifies a segment's checksums and parity, and repairs any errors.
pub(super) async fn scrub_segment(
    shared: &Rc<Shared>,
    index: SegmentIndex,
) -> Result<ScrubReport, StoreError> {
    // While this lock is held, no segment is freed and no checkpoint changes.
    let no_release = shared.checkpoints.lock().await;
    let info = shared.segments.get(index);
    let mut report = ScrubReport::default();
    if info.state == SegmentState::Free {
        return Ok(report);
    }
    let through = shared.log.durable().min(info.last_batch);
    let heads = shared.log.position().heads;
    let head = heads.iter().find(|head| head.current.is_some_and(|open| open.segment == index));
    // Determined before the segment is read: an SSTable that is finished in the meantime is incomplete in the image.
    let stripes = shared.contents.borrow().tree().and_then(|map| map.tables().stripes_in(index));
    let pace = background::pace(shared, index, false);
    let image = SegmentImage::read_paced(&shared.array, index, pace, &|_| ())
        .await
        .map_err(|_| StoreError::Offline)?;
    if info.state == SegmentState::Table {
        // An SSTable without stripes is still being written.
        if let Some((table, stripes)) = stripes {
            scrub_table(shared, &image, index, (table, stripes), &mut report).await;
        }
        return finish(shared, report).await;
    }
    let is_checkpoint = info.state == SegmentState::Checkpoint;
    let accept = |header: &BatchHeader| {
        info.has_header(header)
            && match header.kind {
                BatchKind::Checkpoint => is_checkpoint,
                BatchKind::Log => !is_checkpoint && header.number <= through,
            }
    };
    let memberships: [MemberSet; 2] = [info.members, shared.array.live()];
    let mut live_blocks = 0;
    let (mut last_batch, mut rows, mut taken, mut lost) = (0, 0, 0, Vec::new());
    for header in image.batches(&memberships, accept) {
        (last_batch, rows, taken) = (header.number, header.first_row + header.height, taken_after(&header));
        live_blocks += Batch { shared, image: &image, header: &header }.scrub(&mut report, &mut lost).await;
        note_lost_blocks(shared, &header.entries).await;
        if rows / ROWS_PER_SLICE > header.first_row / ROWS_PER_SLICE {
            shared.runtime.give_way().await;
        }
    }
    for (volume, address, entry) in tolerate_map_damage(sharing::live_in(shared, index).await, &mut report)? {
        live_blocks += 1;
        if matches!(entry.value, MapValue::Data { place, .. } if lost.contains(&place)) {
            report.unrecoverable.push((volume, address));
        }
    }
    let is_missing = match head {
        _ if !shared.has_tree() => live_blocks < info.live_blocks,
        // The last settled batch in this segment is unknown. The next scrub will check it.
        _ if through < info.last_batch => false,
        Some(head) => (rows, taken) < (head.free_row(), head.taken()),
        None => last_batch < through,
    };
    if !is_checkpoint && is_missing {
        // Release the lock: scanning a large map takes longer than writes can go without a checkpoint.
        let _pin = shared.segments.pin(index);
        drop(no_release);
        scrub_by_map(shared, (&image, through), index, &info, &mut report).await?;
    }
    finish(shared, report).await
}

/// The result of a map query. If part of the map is unrecoverable, counts one more error and returns nothing, so that
/// the segment is not retried forever.
fn tolerate_map_damage<T>(
    answer: Result<Vec<T>, StoreError>,
    report: &mut ScrubReport,
) -> Result<Vec<T>, StoreError> {
    if matches!(answer, Err(StoreError::Medium { .. })) {
        report.found += 1;
        return Ok(Vec::new());
    }
    answer
}

async fn finish(shared: &Shared, report: ScrubReport) -> Result<ScrubReport, StoreError> {
    // A repair that is only in a disk's cache would be undone by a power failure.
    if report.repaired > 0 && !mutant::is(Mutant::ScrubNotFlushed) {
        shared.array.flush().await.map_err(|_| StoreError::Offline)?;
    }
    if shared.array.is_offline() {
        return Err(StoreError::Offline);
    }
    add(&shared.statistics.scrubbed_blocks, report.checked_blocks);
    shared.repair.note_damaged(report.unrecoverable.iter().copied());
    Ok(report)
}

/// Scrubs an SSTable, whose blocks carry their own checksums. An unrecoverable block makes the lookups that need it
/// fail, and its contents are unknown.
async fn scrub_table(
    shared: &Rc<Shared>,
    image: &SegmentImage,
    index: SegmentIndex,
    (table, stripes): (TableId, Vec<TableStripe>),
    report: &mut ScrubReport,
) {
    let mut lost = Vec::new();
    for stripe in stripes {
        let rows = Rows { shared, image, segment: index, layout: stripe.layout };
        for row in 0..stripe.height {
            let is_right = |column: usize, block: &Bytes| match stripe.block_at(column as u32, row) {
                Some(number) => is_intact(table, number, block),
                None => block.iter().all(|byte| *byte == 0),
            };
            rows.scrub(stripe.first_row + row, (is_right, |_| None), report, &mut lost).await;
        }
    }
    shared.compaction.note_scrubbed(index, !lost.is_empty());
}

/// Scrubs a segment with an unrecoverable header. The map still knows its contents. The batches up to `through` were
/// durable before the image was read.
async fn scrub_by_map(
    shared: &Rc<Shared>,
    (image, through): (&SegmentImage, u64),
    index: SegmentIndex,
    info: &Segment,
    report: &mut ScrubReport,
) -> Result<(), StoreError> {
    // The image may lack batches that were in flight when it was read, or were written since.
    let is_being_filled = || shared.segments.get(index).last_batch > through;
    let inside = shared.contents.borrow().map.entries_in(index);
    for (volume, address, live) in tolerate_map_damage(inside.await, report)? {
        let MapValue::Data { place, checksum } = live.value else { continue };
        let identity = gemel_base::units::BlockIdentity { volume, address, version: live.version };
        let plain = checksum.bind(&identity);
        report.checked_blocks += 1;
        let (slot, row) = (place.slot(), place.row());
        if image.raw(slot, row).is_some_and(|raw| Crc32::of(&raw) == plain) {
            continue;
        }
        let is_right_now = async || {
            shared.array.read_rows(index, slot, row, 1).await.is_ok_and(|raw| Crc32::of(&raw) == plain)
        };
        match image.verified(info.members, slot, row, plain) {
            // Its disk was read before the batch reached it, and the others afterwards.
            Some(_) if is_being_filled() && is_right_now().await => {}
            Some(block) => repair(shared, report, place, block).await,
            None if is_being_filled() => {}
            // It may have been written, or repaired, since the segment was read.
            None if read_verified(&shared.array, info.members, place, plain).await.is_some() => {}
            None if report.unrecoverable.contains(&(volume, address)) => {}
            None => {
                report.found += 1;
                report.unrecoverable.push((volume, address));
            }
        }
    }
    Ok(())
}

async fn repair(shared: &Shared, report: &mut ScrubReport, place: Location, block: Bytes) {
    report.found += 1;
    if shared.array.live().contains(place.slot()) {
        shared.array.note_corrupt_block(place.segment(), place.slot());
        shared.array.repair_rows(place.segment(), place.slot(), place.row(), block).await;
        report.repaired += 1;
    }
}

/// One batch of a segment.
struct Batch<'a> {
    shared: &'a Rc<Shared>,
    image: &'a SegmentImage,
    header: &'a BatchHeader,
}

impl Batch<'_> {
    /// Scrubs the batch, and adds unrecoverable locations to `lost`. With an in-memory map, returns how many of the
    /// header's blocks are live.
    async fn scrub(&self, report: &mut ScrubReport, lost: &mut Vec<Location>) -> u32 {
        let (layout, segment) = (self.header.layout(), self.header.place.segment);
        let rows = Rows { shared: self.shared, image: self.image, segment, layout };
        let height = self.header.height as usize;
        let blocks = self.image.blocks();
        let stripe = StoredStripe::new(self.header, &blocks);
        let authentic = LazyCell::new(|| stripe.columns(self.image.authenticator()));
        for row in 0..height {
            let is_right = |column: usize, block: &Bytes| stripe.matches(column * height + row, block);
            let exact = |column: usize| Some(authentic.as_ref()?[column][row].clone());
            rows.scrub(self.header.first_row + row as u32, (is_right, exact), report, lost).await;
        }
        let mut live_blocks = 0;
        for (entry, place) in self.header.entries_with_places() {
            // An on-disk map would need one read per block.
            let Some(place) = place.filter(|place| !self.shared.has_tree() || lost.contains(place)) else {
                continue;
            };
            if is_live(&self.shared.contents, entry.volume, entry.address, entry.version, place).await {
                live_blocks += 1;
                if lost.contains(&place) {
                    report.unrecoverable.push((entry.volume, entry.address));
                }
            }
        }
        live_blocks
    }
}

/// Rows of a stripe.
struct Rows<'a> {
    shared: &'a Rc<Shared>,
    image: &'a SegmentImage,
    segment: SegmentIndex,
    layout: StripeLayout,
}

impl Rows<'_> {
    /// Scrubs a row, and adds unrecoverable locations to `lost`. `is_right` verifies the block of a column by its
    /// checksum. `exact` gives that block by a slower check, which a host's old block cannot pass.
    async fn scrub(
        &self,
        row: u32,
        (is_right, exact): (impl Fn(usize, &Bytes) -> bool, impl Fn(usize) -> Option<Bytes>),
        report: &mut ScrubReport,
        lost: &mut Vec<Location>,
    ) {
        let layout = self.layout;
        let at = |slot: Slot| Location::of_row(self.segment, slot, row);
        let columns = layout.data_columns();
        let found: Vec<BlockState> = (0..columns)
            .map(|column| self.find(at(layout.data_slot(column)), |block| is_right(column, block)))
            .collect();
        report.checked_blocks += columns as u64;
        let bad: Vec<usize> =
            (0..columns).filter(|column| !matches!(found[*column], BlockState::Good(_))).collect();
        let good = found.iter().filter_map(|found| match found {
            BlockState::Good(block) => Some(block),
            _ => None,
        });
        let mut sum = AlignedBuf::zeroed(BLOCK_SIZE);
        good.for_each(|block| parity::xor_into(&mut sum, block));
        match (bad.as_slice(), layout.parity_slot()) {
            ([], None) => {}
            ([], Some(slot)) => {
                report.checked_blocks += 1;
                if matches!(self.find(at(slot), |block| *block == sum[..]), BlockState::Wrong) {
                    let stale = (0..columns).find_map(|column| {
                        let slot = layout.data_slot(column);
                        let block = exact(column).filter(|_| !mutant::is(Mutant::ScrubKeepsStaleBlock))?;
                        (self.image.raw(slot, row)? != block).then_some((slot, block))
                    });
                    let (slot, block) = stale.unwrap_or((slot, sum.freeze()));
                    repair(self.shared, report, at(slot), block).await;
                }
            }
            ([column], Some(slot)) => {
                let place = at(layout.data_slot(*column));
                let parity = self.image.raw(slot, row);
                if let Some(parity) = &parity {
                    parity::xor_into(&mut sum, parity);
                }
                let sum = sum.freeze();
                let is_right = parity.is_some()
                    && (is_right(*column, &sum) || mutant::is(Mutant::ScrubRepairsFromGarbage));
                match (is_right, &found[*column]) {
                    (true, BlockState::Wrong) => repair(self.shared, report, place, sum).await,
                    (true, _) => {}
                    (false, _) => {
                        report.found += 1;
                        lost.push(place);
                    }
                }
            }
            (several, _) => {
                report.found += several.len() as u64;
                lost.extend(several.iter().map(|column| at(layout.data_slot(*column))));
            }
        }
    }

    fn find(&self, place: Location, is_right: impl Fn(&Bytes) -> bool) -> BlockState {
        let array = &self.shared.array;
        match self.image.raw(place.slot(), place.row()) {
            Some(block) if is_right(&block) => BlockState::Good(block),
            None if array.lacks_column(place.slot(), place.segment()) => BlockState::Absent,
            // A corrupt block on a retired disk is not copied to its replacement.
            _ if array.has_predecessor(place.slot(), place.segment()) => BlockState::Absent,
            _ => BlockState::Wrong,
        }
    }
}

/// Rows scrubbed before yielding to host I/O.
const ROWS_PER_SLICE: u32 = 128;
