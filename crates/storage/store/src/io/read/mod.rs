//! The read path. Every read is a `plan`: the runs that the map gives, with what the cache has of them. The missing
//! runs are fetched and verified, here (`fetch`) or by the caller's thread, and a run that fails is repaired.

mod ahead;
mod compressed;
mod degraded;
mod elevator;
mod fetch;
mod plan;
mod scattered;
mod uncopied;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::rc::Rc;

use bytes::Bytes;

use gemel_array::Location;
use gemel_base::checksum::Crc32;
use gemel_base::event::Severity;
use gemel_base::read_plan::{Fetched, Outcome, ReadMode, ReadPlan};
use gemel_base::units::{BlockAddress, Version, VolumeId};
use gemel_format::runs::{Run, Runs, Source};
use gemel_message::message;
use gemel_read_cache::{ReadCache, Rows};
use gemel_store_api::StoreError;
use gemel_store_api::source::ForeignDisk;

use crate::base::env::Env;
use crate::base::part;
use crate::base::statistics::add;
use crate::io::unkeyed::UnkeyedReads;
use crate::state::contents::{self, Contents};
use crate::state::damage::KnownDamage;
use crate::state::tiers::Tiers;
use ahead::ReadAhead;
use gemel_array::row_locks::RowLocks;
use gemel_segments::Segments;
use plan::{Part, Plan};

part! {
    /// Reads and verifies the blocks of volumes.
    pub(crate) struct BlockReader {
        /// Data that hosts have read.
        pub(crate) cache: RefCell<ReadCache>,
        read_ahead: ReadAhead,
        /// The disks that volumes are migrated from.
        pub(crate) sources: RefCell<BTreeMap<VolumeId, Rc<dyn ForeignDisk>>>,
        /// The volumes whose migration the cluster knows, also if their disk is not attached.
        pub(crate) known_migrations: RefCell<BTreeSet<VolumeId>>,
        /// The emptied lists of earlier reads.
        spare_runs: Cell<Vec<Run>>,
        spare_parts: RefCell<Vec<Vec<Part>>>,
        pub(crate) row_locks: RowLocks,
        /// The lost blocks that were reported, each with its segment's generation.
        reported: RefCell<BTreeSet<(Location, u64)>>,
    }
    uses {
        env: Env, contents: RefCell<Contents>, segments: Segments, damage: KnownDamage, tiers: Tiers,
        unkeyed: UnkeyedReads,
    }
}

impl BlockReader {
    /// Reads `count` blocks of a volume, currently or at a snapshot.
    pub(crate) async fn read(
        self: &Rc<Self>,
        (volume, at): (VolumeId, Option<Version>),
        address: BlockAddress,
        count: u64,
        mode: ReadMode,
    ) -> Result<Fetched, StoreError> {
        if self.env.array.is_offline() {
            return Err(StoreError::Offline);
        }
        let command = self.env.budget.host_command();
        let is_watched = self.env.options.has_hard_disks || self.tiers.is_on();
        // Boxed, like the fetch, because its state would enlarge the future of every read.
        let is_sequential = is_watched && Box::pin(self.follow((volume, at), address, count)).await;
        let runs = self.look_up(volume, at, address, count).await?;
        if runs.iter().any(uncopied::is_uncopied) {
            // The source's latency is not the pool's.
            drop(command);
            return Box::pin(self.read_with_source(volume, runs, mode)).await.map(Fetched::Data);
        }
        let mut plan = Plan::new(self, runs, mode);
        self.tiers.note_read(volume, plan.uncached(), is_sequential || at.is_some());
        if plan.parts.iter().any(Part::is_missing) {
            if mode == ReadMode::Planned
                && let Some(transfer) = plan.transfer()
            {
                return Ok(Fetched::Plan(ReadPlan::new(transfer, move |outcome: &Outcome| {
                    let _timed = &command;
                    plan.finish_transfer(outcome);
                })));
            }
            Box::pin(self.fetch(volume, &mut plan.parts)).await;
        }
        plan.finish().map(Fetched::Data)
    }

    /// The same from the disks.
    pub(crate) async fn read_stored(
        self: &Rc<Self>,
        volume: VolumeId,
        at: Option<Version>,
        address: BlockAddress,
        count: u64,
    ) -> Result<Vec<Bytes>, StoreError> {
        self.read((volume, at), address, count, ReadMode::Stored).await.map(Fetched::into_data)
    }

    /// How the cache knows a run. Its segment must have been pinned since the lookup, unless there was no await.
    pub(crate) fn cached_rows<'a>(&self, run: &'a Run) -> Option<Rows<'a>> {
        let place = match &run.source {
            Source::Rows { place, .. } => *place,
            Source::Compressed(frames) if frames.are_adjacent() => frames.places[0],
            Source::Compressed(_) | Source::Zeros | Source::Uncopied | Source::Lost => return None,
        };
        Some(Rows {
            place,
            generation: self.segments.table().get(place.segment()).generation,
            checksums: run.source.checksums(),
        })
    }

    /// The checksum of a block's data, according to the map.
    pub(crate) async fn checksum(
        &self,
        volume: VolumeId,
        at: Option<Version>,
        address: BlockAddress,
    ) -> Result<Option<Crc32>, StoreError> {
        let runs = self.look_up(volume, at, address, 1).await?;
        Ok(runs.first().and_then(|run| run.source.checksums().first().copied()))
    }

    /// Those blocks in a range that hold data. Fails if one is lost.
    pub(crate) async fn blocks_with_data(
        &self,
        volume: VolumeId,
        at: Option<Version>,
        address: BlockAddress,
        count: u64,
    ) -> Result<Vec<Range<u64>>, StoreError> {
        let mut all: Vec<Range<u64>> = Vec::new();
        for run in self.look_up(volume, at, address, count).await? {
            let end = run.first.0 + u64::from(run.count);
            match (&run.source, all.last_mut()) {
                (Source::Lost, _) => return Err(StoreError::Medium { volume, address: run.first }),
                (Source::Zeros, _) => {}
                (_, Some(last)) if last.end == run.first.0 => last.end = end,
                _ => all.push(run.first.0..end),
            }
        }
        Ok(all)
    }

    /// The verified data of a run with rows, whose segment must be pinned.
    pub(crate) async fn read_pinned(
        self: &Rc<Self>,
        volume: VolumeId,
        run: &Run,
    ) -> Result<Bytes, StoreError> {
        let mut part = Part::new(run.clone());
        self.fetch(volume, std::slice::from_mut(&mut part)).await;
        Ok(part.data.expect("the run has data")?.to_buffer(&self.env.array))
    }

    /// Looks up the blocks and coalesces adjacent ones.
    pub(crate) async fn look_up(
        &self,
        volume: VolumeId,
        at: Option<Version>,
        address: BlockAddress,
        count: u64,
    ) -> Result<Vec<Run>, StoreError> {
        let mut runs = Runs::new(volume);
        runs.all = self.spare_runs.take();
        let is_found = {
            let contents = self.contents.borrow();
            contents.map.try_runs(&contents.lineage(volume, at)?, address, count, &mut runs)
        };
        let mut runs = runs.all;
        if !is_found {
            let reading =
                contents::query(&self.contents, volume, at, |map, lineage| map.runs(lineage, address, count));
            runs = Box::pin(reading).await?.all;
        }
        let geometry = self.env.array.geometry();
        // The locations in a table are not checked when it is loaded.
        for run in &mut runs {
            let is_outside = |(place, rows): (Location, u32)| {
                !place.is_within(&geometry) || place.row() + rows > geometry.rows
            };
            if run.source.rows().is_some_and(is_outside) {
                run.source = Source::Lost;
            }
        }
        Ok(runs)
    }

    /// Whether the checksums of a run do not suffice to verify it.
    pub(crate) fn is_unkeyed(&self, run: &Run) -> bool {
        run.source.rows().is_some_and(|(place, _)| self.unkeyed.applies_to(place))
    }

    fn report_lost(&self, volume: VolumeId, address: BlockAddress, place: Location) -> StoreError {
        if self.env.array.is_offline() {
            return StoreError::Offline;
        }
        self.damage.note(volume, address);
        let (segment, mut reported) = (place.segment(), self.reported.borrow_mut());
        if reported.len() == MAX_REPORTED {
            reported.clear();
        }
        if !reported.insert((place, self.segments.get(segment).generation)) {
            return StoreError::Medium { volume, address };
        }
        if self.segments.table().sharers().of(segment).next().is_some() {
            // A scrub finds the other volumes that have the block.
            self.damage.note_segment(segment);
        }
        add(&self.env.statistics.lost_blocks, 1);
        let lost = self.env.statistics.lost_blocks.get();
        if lost > MAX_LOST_BLOCK_EVENTS && !lost.is_power_of_two() {
            return StoreError::Medium { volume, address };
        }
        self.env.report(
            Severity::Critical,
            "block-lost",
            message!("store-block-lost", block = address.0, volume = volume.0, slot = place.slot().0),
        );
        StoreError::Medium { volume, address }
    }
}

/// Lost blocks are forgotten beyond this number, and may then be reported again.
const MAX_REPORTED: usize = 1 << 16;
/// This many lost blocks are reported individually. After that, only each doubling of the count is reported.
const MAX_LOST_BLOCK_EVENTS: u64 = 16;
