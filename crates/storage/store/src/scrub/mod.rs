//! Scrub: verifies every block of a segment against its checksum, and every row against its parity, on all disks.
//!
//! Guarantees: only data that has passed a checksum is written, or parity computed from such data. Nothing is written
//! to a row with more errors than parity covers. Repairs are durable before they are reported. Phantom and misdirected
//! writes are detected, because they fail either the checksum, which is bound to the block's identity, or parity.
//!
//! The caller decides when each segment is scrubbed, and what to do about unrecoverable blocks.

mod lost_header;
mod rows;
mod unprotected;

use std::cell::{Cell, LazyCell};
use std::rc::Rc;

use gemel_array::mutant::{self, Mutant};
use gemel_array::{Location, MemberSet, SegmentIndex};

use gemel_base::units::{BlockAddress, BlockIdentity, VolumeId};

use super::background::{self, Block, LookupTime};
use super::batch::{BatchHeader, BatchKind};
use super::compression::read as compressed;
use super::image::SegmentImage;
use super::map::lsm::{TableId, is_intact};
use super::map::{Map, MapValue};
use super::map_repair;
use super::narrow::taken_after;
use super::pool::Store;
use super::read::read_verified;
use super::rebuild::{is_live, note_lost_blocks};
use super::root::HeadPosition;
use super::segments::{Segment, SegmentState};
use super::shared::Shared;
use super::sharing;
use super::statistics::add;
use super::stripe::{StoredStripe, zero_block};
use super::tables::TableStripe;
use gemel_store_api::StoreError;
use rows::{OnBlock, Rows, repair};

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

/// Verifies a segment's checksums and parity, and repairs any errors.
pub(super) async fn scrub_segment(
    shared: &Rc<Shared>,
    index: SegmentIndex,
) -> Result<ScrubReport, StoreError> {
    // While this lock is held, no segment is freed and no checkpoint changes.
    let no_release = shared.checkpoints.lock().await;
    let mut report = ScrubReport::default();
    let Some(scope) = Scope::of(shared, index).await else { return Ok(report) };
    let pace = background::pace(shared, index, false);
    let image = SegmentImage::read_paced(&shared.array, index, pace, &|_| ())
        .await
        .map_err(|_| StoreError::Offline)?;
    // By row, the disks whose blocks are in a stripe that was verified.
    let verified = vec![Cell::new(MemberSet::EMPTY); shared.array.geometry().rows as usize];
    let row_of = |place: Location| &verified[place.row() as usize];
    let on_block = |place: Location, _: &[u8]| row_of(place).set(row_of(place).get().with(place.slot()));
    let is_verified = |place: Location| {
        (0..place.rows()).all(|row| row_of(place.first_row().down(row)).get().contains(place.slot()))
    };
    if !scope.scrub(&image, &mut report, &on_block).await? {
        // Release the lock: scanning a large map takes longer than writes can go without a checkpoint.
        let (pin, found_at) = (shared.segments.pin(index), LookupTime::now(shared));
        drop(no_release);
        scope.scrub_later(&image, &mut report, &on_block).await;
        let mut intact =
            scrub_by_map(shared, (&image, scope.through), index, &scope.info, &mut report).await?;
        intact.retain(|block| !is_verified(block.place));
        drop(pin);
        // The image may have caught later batches half written.
        if !intact.is_empty() && shared.segments.get(index).last_batch <= scope.through {
            scope.move_unprotected(&image, (intact, found_at), &mut report).await;
        }
    } else if report.found > report.repaired && !crate::mutant::is(crate::mutant::Mutant::SurvivorsNotMoved) {
        let found_at = LookupTime::now(shared);
        let survivors = scope.survivors(&image, is_verified, &report).await;
        drop(no_release);
        scope.move_unprotected(&image, (survivors, found_at), &mut report).await;
    }
    finish(shared, report).await
}

/// What was complete in a segment before it was read. The checkpoint lock must be held.
pub(super) struct Scope<'a> {
    shared: &'a Rc<Shared>,
    index: SegmentIndex,
    info: Segment,
    /// The last durable batch.
    through: u64,
    head: Option<HeadPosition>,
    /// `None` for an SSTable that is still being written.
    stripes: Option<(TableId, Vec<TableStripe>)>,
}

impl<'a> Scope<'a> {
    /// `None` for a free segment.
    pub(super) async fn of(shared: &'a Rc<Shared>, index: SegmentIndex) -> Option<Self> {
        // A batch in flight may be replacing one that recovery has discarded, which would be "repaired" over it.
        let Segment { state, last_batch, .. } = shared.segments.get(index);
        let is_log = matches!(state, SegmentState::Open | SegmentState::Sealed);
        shared.progress.until(|| !is_log || shared.log.durable() >= last_batch || shared.is_stopped()).await;
        let info = Some(shared.segments.get(index)).filter(|info| info.state != SegmentState::Free)?;
        let mut heads = shared.log.position().heads.into_iter();
        let head = heads.find(|head| head.current.is_some_and(|open| open.segment == index));
        let contents = shared.contents.borrow();
        let stripes = contents
            .tree()
            .filter(|_| info.state == SegmentState::Table)
            .and_then(|map| map.tables().stripes_in(index));
        Some(Self { shared, index, info, through: shared.log.durable().min(info.last_batch), head, stripes })
    }

    /// Verifies and repairs the segment. `on_block` gets every block of each row that could be verified, also for the disks
    /// that lack it. Returns false if a lost header or directory hides blocks.
    pub(super) async fn scrub(
        &self,
        image: &SegmentImage,
        report: &mut ScrubReport,
        on_block: OnBlock<'_>,
    ) -> Result<bool, StoreError> {
        let Self { shared, index, info, through, head, .. } = *self;
        let rows = Rows { shared, image, segment: index, on_block };
        if info.state == SegmentState::Table {
            if let Some((table, stripes)) = &self.stripes {
                scrub_table(&rows, *table, stripes, report).await;
            }
            return Ok(true);
        }
        let is_checkpoint = info.state == SegmentState::Checkpoint;
        let (mut live_blocks, mut has_directories) = (0, true);
        let (mut last_batch, mut end, mut taken, mut lost) = (0, 0, 0, Vec::new());
        for header in self.chain(image) {
            (last_batch, end, taken) =
                (header.number, header.first_row + header.height, taken_after(&header));
            live_blocks += scrub_batch(&rows, &header, report, &mut lost).await;
            match check_compressed(&rows, (&header, info.members), report, &lost).await {
                Some(live) => live_blocks += live,
                None => has_directories = false,
            }
            note_lost_blocks(shared, &header.entries).await;
            if end / ROWS_PER_SLICE > header.first_row / ROWS_PER_SLICE {
                shared.runtime.give_way().await;
            }
        }
        for (volume, address, entry) in tolerate_map_damage(sharing::live_in(shared, index).await, report)? {
            live_blocks += 1;
            if matches!(entry.value, MapValue::Data { place, .. } if lost.contains(&place)) {
                report.unrecoverable.push((volume, address));
            }
        }
        let is_missing = match head {
            _ if !shared.has_tree() => live_blocks < info.live_blocks,
            // The last settled batch in this segment is unknown. The next scrub will check it.
            _ if through < info.last_batch => false,
            Some(head) => (end, taken) < (head.free_row(), head.taken()),
            None => last_batch < through,
        };
        Ok(is_checkpoint || has_directories && !is_missing)
    }

    /// Scrubs the batches that follow a lost header. That takes lookups, which may be slow.
    pub(super) async fn scrub_later(
        &self,
        image: &SegmentImage,
        report: &mut ScrubReport,
        on_block: OnBlock<'_>,
    ) {
        let rows = Rows { shared: self.shared, image, segment: self.index, on_block };
        for header in self.later_batches(image, self.chain(image).last()).await {
            scrub_batch(&rows, &header, report, &mut Vec::new()).await;
            note_lost_blocks(self.shared, &header.entries).await;
            self.shared.runtime.give_way().await;
        }
    }

    /// The batches before the first lost header.
    fn chain(&self, image: &SegmentImage) -> Vec<BatchHeader> {
        let (info, through, is_checkpoint) =
            (self.info, self.through, self.info.state == SegmentState::Checkpoint);
        let accept = |header: &BatchHeader| {
            info.has_header(header)
                && match header.kind {
                    BatchKind::Checkpoint => is_checkpoint,
                    BatchKind::Log => !is_checkpoint && header.number <= through,
                }
        };
        image.batches(&[info.members, self.shared.array.live()], accept)
    }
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
async fn scrub_table(rows: &Rows<'_>, table: TableId, stripes: &[TableStripe], report: &mut ScrubReport) {
    let mut lost = Vec::new();
    for stripe in stripes {
        for row in 0..stripe.height {
            let is_right = |column: usize, block: &[u8]| match stripe.block_at(column as u32, row) {
                Some(number) => is_intact(table, number, block),
                None => *block == zero_block(),
            };
            rows.scrub((stripe.layout, stripe.first_row + row), (is_right, |_| None), report, &mut lost)
                .await;
        }
    }
    rows.shared.compaction.note_scrubbed(rows.segment, !lost.is_empty());
    if !lost.is_empty() {
        map_repair::note_damaged(rows.shared, Some(table));
    }
}

/// Scrubs a segment with an unrecoverable header. The map still knows its contents. The batches up to `through` were
/// durable before the image was read. Returns the readable blocks, except those in rows that it has repaired.
async fn scrub_by_map(
    shared: &Rc<Shared>,
    (image, through): (&SegmentImage, u64),
    index: SegmentIndex,
    info: &Segment,
    report: &mut ScrubReport,
) -> Result<Vec<Block>, StoreError> {
    let (mut intact, mut repaired_rows) = (Vec::new(), Vec::new());
    // The image may lack batches that were in flight when it was read, or were written since.
    let is_being_filled = || shared.segments.get(index).last_batch > through;
    let inside = shared.contents.borrow().map.entries_in(index);
    for (volume, address, live) in tolerate_map_damage(inside.await, report)? {
        let MapValue::Data { place, checksum } = live.value else { continue };
        let identity = BlockIdentity { volume, address, version: live.version };
        let plain = checksum.bind(&identity);
        report.checked_blocks += 1;
        let (slot, row) = (place.slot(), place.row());
        if place.is_packed() {
            let is_lost = compressed::repair(shared, place, plain).await.is_none();
            if is_lost && !report.unrecoverable.contains(&(volume, address)) {
                report.found += 1;
                report.unrecoverable.push((volume, address));
            }
            intact.extend(Block::of_entry((volume, address, live)).filter(|_| !is_lost));
            continue;
        }
        if image.raw(slot, row).is_some_and(|raw| image.key().matches(&raw, plain)) {
            intact.extend(Block::of_entry((volume, address, live)));
            continue;
        }
        let is_right_now = async || {
            shared
                .array
                .read_rows(index, slot, row, 1)
                .await
                .is_ok_and(|raw| image.key().matches(&raw, plain))
        };
        match image.verified(info.members, slot, row, plain) {
            Some(_) if !image.has_column(slot) => {}
            // It was repaired with its batch. Or its disk was read before the batch reached it, and the others afterwards.
            Some(_) if is_right_now().await => {}
            Some(block) => {
                repaired_rows.push(row);
                repair(shared, report, place, block).await;
            }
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
    intact.retain(|block| !repaired_rows.contains(&block.place.row()));
    Ok(intact)
}

/// Scrubs a batch, and adds unrecoverable locations to `lost`. With an in-memory map, returns how many of the header's blocks
/// are live.
async fn scrub_batch(
    rows: &Rows<'_>,
    header: &BatchHeader,
    report: &mut ScrubReport,
    lost: &mut Vec<Location>,
) -> u32 {
    let (shared, layout, height) = (rows.shared, header.layout(), header.height as usize);
    let blocks = rows.image.blocks();
    let stripe = StoredStripe::new(header, &blocks, rows.image.key());
    let authentic = LazyCell::new(|| {
        stripe.columns(rows.image.authenticator()).filter(|_| stripe.has_mac(rows.image.authenticator()))
    });
    for row in 0..height {
        let is_right = |column: usize, block: &[u8]| stripe.matches(column * height + row, block);
        let exact = |column: usize| Some(authentic.as_ref()?[column][row].clone());
        rows.scrub((layout, header.first_row + row as u32), (is_right, exact), report, lost).await;
    }
    let mut live_blocks = 0;
    for (entry, place) in header.entries_with_places() {
        // An on-disk map would need one read per block.
        let Some(place) = place.filter(|place| !shared.has_tree() || lost.contains(place)) else {
            continue;
        };
        if is_live(&shared.contents, entry.volume, entry.address, entry.version, place).await {
            live_blocks += 1;
            if lost.contains(&place) {
                report.unrecoverable.push((entry.volume, entry.address));
            }
        }
    }
    live_blocks
}

/// Reports the live compressed blocks of a scrubbed batch that are in `lost` rows. With an in-memory map, returns how many are
/// live. `None` if a directory is lost.
async fn check_compressed(
    rows: &Rows<'_>,
    (header, members): (&BatchHeader, MemberSet),
    report: &mut ScrubReport,
    lost: &[Location],
) -> Option<u32> {
    let (shared, mut live_blocks) = (rows.shared, 0);
    if shared.has_tree() && lost.is_empty() {
        return Some(0);
    }
    for block in rows.image.compressed_blocks(members, header)? {
        let (place, BlockIdentity { volume, address, version }) = (block.place, block.identity);
        let is_hit = (0..place.rows()).any(|offset| lost.contains(&place.first_row().down(offset)));
        if (is_hit || !shared.has_tree()) && is_live(&shared.contents, volume, address, version, place).await
        {
            live_blocks += 1;
            if is_hit && rows.image.frame(members, place, block.plain_checksum()).is_none() {
                report.unrecoverable.push((volume, address));
            }
        }
    }
    Some(live_blocks)
}

/// Rows scrubbed before yielding to host I/O.
const ROWS_PER_SLICE: u32 = 128;
