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

use std::cell::{Cell, LazyCell, RefCell};
use std::rc::Rc;

use gemel_array::mutant::{self, Mutant};
use gemel_array::{Location, MemberSet, SegmentIndex};
use gemel_base::units::{BlockAddress, BlockIdentity, Version, VolumeId};
use gemel_format::batch::{BatchHeader, BatchKind, Content, Entry};
use gemel_format::block::Block;
use gemel_format::narrow::taken_after;
use gemel_format::root::{HeadPosition, PackedRow};
use gemel_format::stripe::{StoredStripe, zero_block};
use gemel_map::lsm::{TableId, is_intact};
use gemel_map::{MapEntry, MapValue};
use gemel_store_api::StoreError;

use crate::base::env::Env;
use crate::base::part;
use crate::base::statistics::add;
use crate::io::image::SegmentImage;
use crate::io::log::Log;
use crate::io::read::{BlockReader, read_verified};
use crate::services::checkpoint::Checkpoints;
use crate::services::map_repair::MapRepair;
use crate::services::relocation::{LookupTime, Relocator};
use crate::services::sharing::Sharing;
use crate::state::contents::Contents;
use crate::state::damage::KnownDamage;
use crate::state::segments::{Segment, SegmentState, Segments};
use crate::state::tables::TableStripe;
use rows::{OnBlock, Rows};

part! {
    /// Verifies and repairs segments.
    pub(crate) struct Scrubber {}
    uses {
        env: Env, contents: RefCell<Contents>, segments: Segments, damage: KnownDamage, log: Log,
        reader: BlockReader, checkpoints: Checkpoints, map_repair: MapRepair, sharing: Sharing,
        relocator: Relocator,
    }
}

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

impl Scrubber {
    /// Verifies a segment's checksums and parity, and repairs any errors.
    pub(crate) async fn scrub_segment(
        self: &Rc<Self>,
        index: SegmentIndex,
    ) -> Result<ScrubReport, StoreError> {
        // While this lock is held, no segment is freed and no checkpoint changes.
        let no_release = self.checkpoints.lock().await;
        let mut report = ScrubReport::default();
        let Some(scope) = Scope::of(self, index).await else { return Ok(report) };
        let image = SegmentImage::read_beside_hosts(&self.env, index, &|_| ())
            .await
            .map_err(|_| StoreError::Offline)?;
        // By row, the disks whose blocks are in a stripe that was verified.
        let verified = vec![Cell::new(MemberSet::EMPTY); self.env.array.geometry().rows as usize];
        let row_of = |place: Location| &verified[place.row() as usize];
        let on_block = |place: Location, _: &[u8]| row_of(place).set(row_of(place).get().with(place.slot()));
        let is_verified = |place: Location| {
            (0..place.rows()).all(|row| row_of(place.first_row().down(row)).get().contains(place.slot()))
        };
        if !scope.scrub(&image, &mut report, &on_block).await? {
            // Release the lock: scanning a large map takes longer than writes can go without a checkpoint.
            let (pin, found_at) = (self.segments.pin(index), LookupTime::now(&self.relocator));
            drop(no_release);
            scope.scrub_later(&image, &mut report, &on_block).await;
            let mut intact =
                self.scrub_by_map((&image, scope.through), index, &scope.info, &mut report).await?;
            intact.retain(|block| !is_verified(block.place));
            drop(pin);
            // The image may have caught later batches half written.
            if !intact.is_empty() && self.segments.get(index).last_batch <= scope.through {
                scope.move_unprotected(&image, (intact, found_at), &mut report).await;
            }
        } else if report.found > report.repaired
            && !crate::base::mutant::is(crate::base::mutant::Mutant::SurvivorsNotMoved)
        {
            let found_at = LookupTime::now(&self.relocator);
            let survivors = scope.survivors(&image, is_verified, &report).await;
            drop(no_release);
            scope.move_unprotected(&image, (survivors, found_at), &mut report).await;
        }
        self.finish(report).await
    }

    async fn finish(&self, report: ScrubReport) -> Result<ScrubReport, StoreError> {
        // A repair that is only in a disk's cache would be undone by a power failure.
        if report.repaired > 0 && !mutant::is(Mutant::ScrubNotFlushed) {
            self.env.array.flush().await.map_err(|_| StoreError::Offline)?;
        }
        if self.env.array.is_offline() {
            return Err(StoreError::Offline);
        }
        add(&self.env.statistics.scrubbed_blocks, report.checked_blocks);
        self.damage.note_damaged(report.unrecoverable.iter().copied());
        Ok(report)
    }

    /// Scrubs a segment with an unrecoverable header. The map still knows its contents. The batches up to `through` were
    /// durable before the image was read. Returns the readable blocks, except those in rows that it has repaired.
    async fn scrub_by_map(
        self: &Rc<Self>,
        (image, through): (&SegmentImage, u64),
        index: SegmentIndex,
        info: &Segment,
        report: &mut ScrubReport,
    ) -> Result<Vec<Block>, StoreError> {
        let (mut intact, mut repaired_rows) = (Vec::new(), Vec::new());
        // The image may lack batches that were in flight when it was read, or were written since.
        let is_being_filled = || self.segments.get(index).last_batch > through;
        let inside = self.contents.borrow().map.entries_in(index);
        for (volume, address, live) in tolerate_map_damage(inside.await, report)? {
            let MapValue::Data { place, checksum } = live.value else { continue };
            let identity = BlockIdentity { volume, address, version: live.version };
            let plain = checksum.bind(&identity);
            report.checked_blocks += 1;
            let (slot, row) = (place.slot(), place.row());
            if place.is_packed() {
                let is_lost = self.reader.repair_frame(place, plain).await.is_none();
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
                self.env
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
                    self.repair(report, place, block).await;
                }
                None if is_being_filled() => {}
                // It may have been written, or repaired, since the segment was read.
                None if read_verified(&self.env.array, info.members, place, plain).await.is_some() => {}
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

    /// Queues the blocks that the log marks as lost and that have not been restored. A crash may have occurred before they
    /// were fetched from the peer.
    pub(crate) async fn note_lost_blocks(&self, entries: &[Entry]) {
        for entry in
            entries.iter().filter(|entry| matches!(entry.content, Content::Lost | Content::Unreadable))
        {
            let lookup =
                self.contents.borrow().map.look_up_version(entry.volume, entry.address, entry.version);
            if matches!(lookup.await, Ok(Some(MapEntry { value: MapValue::Lost, .. }))) {
                self.damage.note_damaged([(entry.volume, entry.address)]);
            }
        }
    }
}

/// What was complete in a segment before it was read. The checkpoint lock must be held.
pub(crate) struct Scope<'a> {
    scrubber: &'a Rc<Scrubber>,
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
    pub(crate) async fn of(scrubber: &'a Rc<Scrubber>, index: SegmentIndex) -> Option<Self> {
        // A batch in flight may be replacing one that recovery has discarded, which would be "repaired" over it.
        let Segment { state, last_batch, .. } = scrubber.segments.get(index);
        let is_log = matches!(state, SegmentState::Open | SegmentState::Sealed);
        scrubber
            .env
            .progress
            .until(|| !is_log || scrubber.log.durable() >= last_batch || scrubber.env.is_stopped())
            .await;
        let info = Some(scrubber.segments.get(index)).filter(|info| info.state != SegmentState::Free)?;
        let mut heads = scrubber.log.position().heads.into_iter();
        let head = heads.find(|head| head.current.is_some_and(|open| open.segment == index));
        let contents = scrubber.contents.borrow();
        let stripes =
            (info.state == SegmentState::Table).then(|| contents.map.tables().stripes_in(index)).flatten();
        Some(Self {
            scrubber,
            index,
            info,
            through: scrubber.log.durable().min(info.last_batch),
            head,
            stripes,
        })
    }

    /// Verifies and repairs the segment. `on_block` gets every block of each row that could be verified, also for the disks
    /// that lack it. Returns false if a lost header or directory hides blocks.
    pub(crate) async fn scrub(
        &self,
        image: &SegmentImage,
        report: &mut ScrubReport,
        on_block: OnBlock<'_>,
    ) -> Result<bool, StoreError> {
        let Self { scrubber, index, info, through, head, .. } = *self;
        let rows = Rows { scrubber, image, segment: index, on_block };
        if info.state == SegmentState::Table {
            if let Some((table, stripes)) = &self.stripes {
                scrub_table(&rows, *table, stripes, report).await;
            }
            return Ok(true);
        }
        let is_checkpoint = info.state == SegmentState::Checkpoint;
        let mut has_directories = true;
        let (mut last_batch, mut end, mut taken, mut lost) = (0, 0, 0, Vec::new());
        for header in self.chain(image) {
            (last_batch, end, taken) =
                (header.number, header.first_row + header.height, taken_after(&header));
            scrub_batch(&rows, &header, report, &mut lost).await;
            has_directories &=
                lost.is_empty() || check_compressed(&rows, (&header, info.members), report, &lost).await;
            scrubber.note_lost_blocks(&header.entries).await;
            if end / ROWS_PER_SLICE > header.first_row / ROWS_PER_SLICE {
                scrubber.env.runtime.give_way().await;
            }
        }
        for (volume, address, entry) in tolerate_map_damage(scrubber.sharing.live_in(index).await, report)? {
            if matches!(entry.value, MapValue::Data { place, .. } if lost.contains(&place)) {
                report.unrecoverable.push((volume, address));
            }
        }
        let is_missing = match head {
            // The last settled batch in this segment is unknown. The next scrub will check it.
            _ if through < info.last_batch => false,
            Some(head) => (end, taken) < (head.free_row(), head.taken()),
            None => last_batch < through,
        };
        Ok(is_checkpoint || has_directories && !is_missing)
    }

    /// Scrubs the batches that follow a lost header. That takes lookups, which may be slow.
    pub(crate) async fn scrub_later(
        &self,
        image: &SegmentImage,
        report: &mut ScrubReport,
        on_block: OnBlock<'_>,
    ) {
        let rows = Rows { scrubber: self.scrubber, image, segment: self.index, on_block };
        for header in self.later_batches(image, self.chain(image).last()).await {
            scrub_batch(&rows, &header, report, &mut Vec::new()).await;
            self.scrubber.note_lost_blocks(&header.entries).await;
            self.scrubber.env.runtime.give_way().await;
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
        image.batches(&[info.members, self.scrubber.env.array.live()], accept)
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
    rows.scrubber.map_repair.note_scrubbed(rows.segment, !lost.is_empty());
    if !lost.is_empty() {
        rows.scrubber.map_repair.note_damaged(Some(table));
    }
}

/// Scrubs a batch, and adds unrecoverable locations to `lost`.
async fn scrub_batch(
    rows: &Rows<'_>,
    header: &BatchHeader,
    report: &mut ScrubReport,
    lost: &mut Vec<Location>,
) {
    let (scrubber, layout, height) = (rows.scrubber, header.layout(), header.height as usize);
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
    for (entry, place) in header.entries_with_places() {
        let Some(place) = place.filter(|place| lost.contains(place)) else { continue };
        if is_live(&scrubber.contents, entry.volume, entry.address, entry.version, place).await {
            report.unrecoverable.push((entry.volume, entry.address));
        }
    }
}

/// Reports the live compressed blocks of a scrubbed batch that are in `lost` rows. Returns false if a directory is lost.
async fn check_compressed(
    rows: &Rows<'_>,
    (header, members): (&BatchHeader, MemberSet),
    report: &mut ScrubReport,
    lost: &[Location],
) -> bool {
    let Some(blocks) = rows.image.compressed_blocks(members, header) else { return false };
    for block in blocks {
        let (place, BlockIdentity { volume, address, version }) = (block.place, block.identity);
        let is_hit = (0..place.rows()).any(|offset| lost.contains(&place.first_row().down(offset)));
        if is_hit
            && is_live(&rows.scrubber.contents, volume, address, version, place).await
            && rows.image.frame(members, place, block.plain_checksum()).is_none()
        {
            report.unrecoverable.push((volume, address));
        }
    }
    true
}

/// Whether the map references this location.
pub(crate) async fn is_live(
    contents: &RefCell<Contents>,
    volume: VolumeId,
    address: BlockAddress,
    version: Version,
    place: gemel_array::Location,
) -> bool {
    let lookup = contents.borrow().map.look_up_version(volume, address, version);
    let live = lookup.await.ok().flatten();
    live.is_some_and(|live| matches!(live.value, MapValue::Data { place: at, .. } if at == place))
}

/// Rows scrubbed before yielding to host I/O.
const ROWS_PER_SLICE: u32 = 128;
