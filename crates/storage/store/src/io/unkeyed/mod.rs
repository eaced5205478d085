//! Reads blocks that have no keyed checksum yet.
//!
//! Their CRC does not tell them from a host's older page that a dropped write has left in their place. So a block counts only if
//! the other disks of its row give the same data. If they do not, or a disk is missing, the rows around it are read until its
//! batch is found, and the payload MAC decides ([`verdicts`]). Repairs are left to a scrub of the segment.

mod verdicts;

use std::cell::Cell;
use std::ops::Range;

use futures::future::join_all;

use gemel_array::mutant::{self, Mutant};
use gemel_array::{Array, Location, SegmentIndex};
use gemel_base::checksum::Crc32;
use gemel_base::runtime::compute;
use gemel_base::signal::Signal;
use gemel_base::units::BLOCK_SIZE;

use crate::base::env::Env;
use crate::base::part;
use crate::io::image::SegmentImage;
use crate::state::damage::KnownDamage;
use gemel_segments::Segments;
use verdicts::Confirmed;

pub(crate) use verdicts::Verdicts;

part! {
    /// The state of these reads.
    pub(crate) struct UnkeyedReads {
        are_confirmed: Cell<Option<bool>>,
        /// The bytes of the rows that are being examined.
        bytes: Cell<usize>,
        released: Signal,
        /// The conversion takes this segment next, so it reaches those first that are read most.
        pub(crate) last_segment: Cell<Option<SegmentIndex>>,
    }
    uses { env: Env, segments: Segments, damage: KnownDamage }
}

/// A block's location, and the checksum of its plain data.
pub(crate) type Wanted = (Location, Crc32);

impl UnkeyedReads {
    pub(crate) fn confirm_unkeyed_reads(&self, is_on: bool) {
        self.are_confirmed.set(Some(is_on));
    }

    /// Whether the block at `place` must be read through this module.
    pub(crate) fn applies_to(&self, place: Location) -> bool {
        let is_keyed = self.env.array.block_key().is_set();
        (!is_keyed || self.segments.table().is_unconverted(place))
            && self.are_confirmed.get().unwrap_or(is_keyed || self.env.array.is_read_only())
            && !mutant::is(Mutant::UnkeyedReadTrustsCrc)
    }

    /// Each of the blocks, unless it is lost. Rows that several of them have are read once.
    pub(crate) async fn read(&self, blocks: &[Wanted]) -> Vec<Option<Confirmed>> {
        let mut sorted = Vec::from_iter(blocks.iter().copied().enumerate());
        sorted.sort_by_key(|(_, (place, _))| (place.segment(), place.row()));
        let groups = sorted.chunk_by(|(_, (one, _)), (_, (next, _))| {
            one.segment() == next.segment() && next.row() <= one.row() + one.rows()
        });
        let reads = groups.map(|group| self.read_adjacent(group.iter().map(|(_, block)| *block).collect()));
        let mut all = vec![None; blocks.len()];
        for ((index, _), found) in sorted.iter().zip(join_all(reads).await.into_iter().flatten()) {
            all[*index] = found;
        }
        all
    }

    /// The same for blocks in adjacent rows, in ascending order.
    async fn read_adjacent(&self, blocks: Vec<Wanted>) -> Vec<Option<Confirmed>> {
        let mut all = self.read_from(&self.env.array, &blocks).await;
        if all.iter().any(Option::is_none) {
            for fallback in self.env.array.fallbacks(blocks[0].0.segment()) {
                let more = Box::pin(self.read_from(&fallback, &blocks)).await;
                all = all.into_iter().zip(more).map(|(first, other)| first.or(other)).collect();
            }
        }
        all
    }

    async fn read_from(&self, array: &Array, blocks: &[Wanted]) -> Vec<Option<Confirmed>> {
        let (segment, start) = (blocks[0].0.segment(), blocks[0].0.row());
        let end = blocks.iter().fold(start, |end, (place, _)| end.max(place.row() + place.rows()));
        let (info, all_rows) = (self.segments.get(segment), 0..array.geometry().rows);
        self.last_segment.set(Some(segment));
        let (mut margin, mut waits_for_slow_disks) = (0, false);
        loop {
            let rows: Range<u32> = start.saturating_sub(margin)..all_rows.end.min(end + margin);
            let bytes = rows.len() * info.members.width() * BLOCK_SIZE;
            let _reserved = self.reserve(bytes).await;
            let image = SegmentImage::read_rows(array, (segment, rows.clone()), waits_for_slow_disks).await;
            let lacks_slow_disk =
                info.members.iter().any(|slot| !image.has_column(slot) && !array.lacks_column(slot, segment));
            let (wanted, is_whole) = (blocks.to_vec(), rows == all_rows || array.is_offline());
            let examine = move || verdicts::examine(&image, &info, &wanted);
            let found = compute(&*self.env.runtime, bytes, examine).await;
            if found.needs_more_rows && !is_whole {
                margin = MARGIN_FACTOR * margin.max(1);
            } else if lacks_slow_disk && !found.are_proven && !waits_for_slow_disks {
                (margin, waits_for_slow_disks) = (0, true);
            } else {
                if found.needs_repair {
                    self.damage.note_segment(segment);
                }
                return found.blocks;
            }
        }
    }

    async fn reserve(&self, bytes: usize) -> Reservation<'_> {
        self.released.until(|| self.bytes.get() < MAX_BYTES).await;
        self.bytes.update(|total| total + bytes);
        Reservation(self, bytes)
    }
}

struct Reservation<'a>(&'a UnkeyedReads, usize);

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        self.0.bytes.update(|total| total - self.1);
        self.0.released.notify();
    }
}

/// Reads wait while this much is being examined.
const MAX_BYTES: usize = 32 << 20;
/// Each search for a batch takes this many times the rows of the previous one.
const MARGIN_FACTOR: u32 = 8;
