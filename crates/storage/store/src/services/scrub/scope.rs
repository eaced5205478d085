//! Scrubs the image of one segment, batch by batch or as a table. A rebuild does the same to get a disk's column.

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::rc::Rc;

use gemel_array::{Array, Location, MemberSet, SegmentIndex};
use gemel_base::units::BlockIdentity;
use gemel_format::batch::{BatchHeader, BatchKind};
use gemel_format::narrow::taken_after;
use gemel_format::root::HeadPosition;
use gemel_format::stripe::{StoredStripe, zero_block};
use gemel_map::MapValue;
use gemel_map::lsm::{TableId, is_intact};
use gemel_store_api::StoreError;

use super::rows::{OnBlock, Rows};
use super::{ROWS_PER_SLICE, ScrubReport, Scrubber, is_live, tolerate_map_damage};
use crate::io::image::SegmentImage;
use crate::state::tables::TableStripe;
use gemel_segments::{Segment, SegmentState};

/// What was complete in a segment before it was read. The checkpoint lock must be held.
pub(crate) struct Scope<'a> {
    pub(super) scrubber: &'a Rc<Scrubber>,
    pub(super) index: SegmentIndex,
    pub(super) info: Segment,
    /// The last durable batch.
    pub(super) through: u64,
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

    pub(super) async fn read(&self, array: &Array) -> Result<SegmentImage, StoreError> {
        let image = SegmentImage::read_beside_hosts(&self.scrubber.env, array, self.index, &|_| ()).await;
        image.map_err(|_| StoreError::Offline)
    }

    /// Verifies and repairs the segment. `on_block` gets every block that could be verified, also for the disks that lack it.
    ///
    /// Where parity is not enough, the array's fallbacks repair the members, which are then read again.
    pub(crate) async fn scrub(
        &self,
        image: SegmentImage,
        on_block: OnBlock<'_>,
    ) -> Result<Scrubbed, StoreError> {
        let (scrubber, array) = (self.scrubber, &self.scrubber.env.array);
        let mut last = self.scrub_once(array, (image, None), on_block).await?;
        if !last.is_whole && array.fallbacks(self.index).next().is_some() {
            let members = self.read(array).await?;
            for fallback in array.fallbacks(self.index) {
                if !last.is_whole {
                    let images = (self.read(&fallback).await?, Some(&members));
                    last = self.scrub_once(&fallback, images, on_block).await?.after(&last);
                }
            }
            last = self.scrub_once(array, (self.read(array).await?, None), on_block).await?.after(&last);
        }
        if let Some((table, _)) = &self.stripes {
            scrubber.map_repair.note_scrubbed(self.index, !last.is_whole);
            if !last.is_whole {
                scrubber.map_repair.note_damaged(Some(*table));
            }
        }
        Ok(last)
    }

    async fn scrub_once(
        &self,
        array: &Array,
        (image, members): (SegmentImage, Option<&SegmentImage>),
        on_block: OnBlock<'_>,
    ) -> Result<Scrubbed, StoreError> {
        let (scrubber, members) = (self.scrubber, members.unwrap_or(&image));
        let rows = Rows { scrubber, array, image: &image, members, segment: self.index, on_block };
        let (mut report, mut lost) = (ScrubReport::default(), Vec::new());
        let is_complete = match &self.stripes {
            Some((table, stripes)) => {
                scrub_table(&rows, (*table, stripes), &mut report, &mut lost).await;
                true
            }
            None => {
                self.info.state == SegmentState::Table
                    || self.scrub_batches(&rows, &mut report, &mut lost).await?
            }
        };
        let has_lost_rows = !lost.is_empty();
        Ok(Scrubbed { image, report, is_complete, has_lost_rows, is_whole: is_complete && !has_lost_rows })
    }

    /// Returns false if a lost header or directory hides blocks.
    async fn scrub_batches(
        &self,
        rows: &Rows<'_>,
        report: &mut ScrubReport,
        lost: &mut Vec<Location>,
    ) -> Result<bool, StoreError> {
        let Self { scrubber, index, info, through, head, .. } = *self;
        let is_checkpoint = info.state == SegmentState::Checkpoint;
        let mut has_directories = true;
        let (mut last_batch, mut end, mut taken) = (0, 0, 0);
        for header in self.chain(rows.image) {
            (last_batch, end, taken) =
                (header.number, header.first_row + header.height, taken_after(&header));
            scrub_batch(rows, &header, report, lost).await;
            has_directories &=
                lost.is_empty() || check_compressed(rows, (&header, info.members), report, lost).await;
            scrubber.note_lost_blocks(&header.entries).await;
            if end / ROWS_PER_SLICE > header.first_row / ROWS_PER_SLICE {
                scrubber.env.runtime.give_way().await;
            }
        }
        for (volume, address, entry) in tolerate_map_damage(scrubber.sharing.live_in(index).await, report)? {
            if matches!(entry.value, MapValue::Data { place, .. } if lost.contains(&place)) {
                report.lose(volume, address);
            }
        }
        report.found += if is_checkpoint { lost.len() as u64 } else { 0 };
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
        let (scrubber, array) = (self.scrubber, &self.scrubber.env.array);
        let rows = Rows { scrubber, array, image, members: image, segment: self.index, on_block };
        for header in self.later_batches(image, self.chain(image).last()).await {
            scrub_batch(&rows, &header, report, &mut Vec::new()).await;
            self.scrubber.note_lost_blocks(&header.entries).await;
            self.scrubber.env.runtime.give_way().await;
        }
    }

    /// The batches before the first lost header.
    pub(super) fn chain(&self, image: &SegmentImage) -> Vec<BatchHeader> {
        let (info, through, is_checkpoint) =
            (self.info, self.through, self.info.state == SegmentState::Checkpoint);
        let accept = |header: &BatchHeader| {
            gemel_segments::has_header(&info, header)
                && match header.kind {
                    BatchKind::Checkpoint => is_checkpoint,
                    BatchKind::Log => !is_checkpoint && header.number <= through,
                }
        };
        image.batches(&[info.members, self.scrubber.env.array.live()], accept)
    }
}

/// The outcome of [`Scope::scrub`].
pub(crate) struct Scrubbed {
    /// The members' columns, as they were last read.
    pub(crate) image: SegmentImage,
    pub(crate) report: ScrubReport,
    /// False if a lost header or directory hides blocks.
    pub(crate) is_complete: bool,
    /// Whether the members have rows with more errors than parity covers.
    pub(super) has_lost_rows: bool,
    /// Whether every row was verified, if only with a fallback.
    pub(crate) is_whole: bool,
}

impl Scrubbed {
    /// The outcome of this attempt and an earlier one together.
    fn after(mut self, earlier: &Self) -> Self {
        let (report, before) = (&mut self.report, &earlier.report);
        if earlier.is_complete {
            let (lost, count) = (BTreeSet::from_iter(&before.unrecoverable), report.unrecoverable.len());
            report.unrecoverable.retain(|block| lost.contains(block));
            report.found -= (count - report.unrecoverable.len()) as u64;
        }
        report.found += before.repaired;
        report.repaired += before.repaired;
        Self { is_whole: self.is_whole || earlier.is_whole, ..self }
    }
}

/// Scrubs an SSTable, whose blocks carry their own checksums. An unrecoverable block makes the lookups that need it
/// fail, and its contents are unknown.
async fn scrub_table(
    rows: &Rows<'_>,
    (table, stripes): (TableId, &[TableStripe]),
    report: &mut ScrubReport,
    lost: &mut Vec<Location>,
) {
    for stripe in stripes {
        for row in 0..stripe.height {
            let is_right = |column: usize, block: &[u8]| match stripe.block_at(column as u32, row) {
                Some(number) => is_intact(table, number, block),
                None => *block == zero_block(),
            };
            rows.scrub((stripe.layout, stripe.first_row + row), (is_right, |_| None), report, lost).await;
        }
    }
    report.found += lost.len() as u64;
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
            report.lose(entry.volume, entry.address);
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
            report.lose(volume, address);
        }
    }
    true
}
