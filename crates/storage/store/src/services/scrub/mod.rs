//! Scrub: verifies every block of a segment against its checksum, and every row against its parity, on all disks.
//!
//! Guarantees: only data that has passed a checksum is written, or parity computed from such data. Nothing is written
//! to a row with more errors than parity covers. Repairs are durable before they are reported. Phantom and misdirected
//! writes are detected, because they fail either the checksum, which is bound to the block's identity, or parity.
//!
//! The caller decides when each segment is scrubbed, and what to do about unrecoverable blocks.

mod lost_header;
mod rows;
mod scope;
mod unprotected;

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use gemel_array::mutant::{self, Mutant};
use gemel_array::{Location, MemberSet, SegmentIndex};
use gemel_base::units::{BlockAddress, BlockIdentity, Version, VolumeId};
use gemel_format::batch::{Content, Entry};
use gemel_format::block::Block;
use gemel_map::{MapEntry, MapValue};
use gemel_store_api::StoreError;

use crate::base::env::Env;
use crate::base::part;
use crate::base::statistics::add;
use crate::io::image::SegmentImage;
use crate::io::log::Log;
use crate::io::read::BlockReader;
use crate::services::checkpoint::Checkpoints;
use crate::services::map_repair::MapRepair;
use crate::services::relocation::{LookupTime, Relocator};
use crate::services::sharing::Sharing;
use crate::state::contents::Contents;
use crate::state::damage::KnownDamage;
use gemel_format::repair::read_verified;
use gemel_segments::{Segment, Segments};

pub(crate) use rows::Verified;
pub(crate) use scope::{Scope, Scrubbed};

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
    /// Blocks that were corrupt or unreadable, including parity. Unrecoverable ones count only while they are in use.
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

    fn lose(&mut self, volume: VolumeId, address: BlockAddress) {
        self.found += 1;
        self.unrecoverable.push((volume, address));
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
        let Some(scope) = Scope::of(self, index).await else { return Ok(ScrubReport::default()) };
        let image = scope.read(&self.env.array).await?;
        // By row, the disks whose blocks are in a stripe that was verified.
        let verified = vec![Cell::new(MemberSet::EMPTY); self.env.array.geometry().rows as usize];
        let row_of = |place: Location| &verified[place.row() as usize];
        let on_block = |place: Location, _: &[u8], verified| {
            if verified == Verified::Row {
                row_of(place).update(|slots| slots.with(place.slot()));
            }
        };
        let is_verified = |place: Location| {
            (0..place.rows()).all(|row| row_of(place.first_row().down(row)).get().contains(place.slot()))
        };
        let Scrubbed { image, mut report, is_complete, has_lost_rows, .. } =
            scope.scrub(image, &on_block).await?;
        if !is_complete {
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
        } else if has_lost_rows && !mutant::is(Mutant::SurvivorsNotMoved) {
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
                    report.lose(volume, address);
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
                    report.lose(volume, address);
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
