//! Checks which of the noted blocks are still unreadable, and in which views.

use std::collections::{BTreeMap, BTreeSet};

use gemel_base::runtime::LocalBoxFuture;
use gemel_base::units::{BlockAddress, Version, VolumeId};
use gemel_format::runs::Source;
use gemel_store_api::{BlockStore, ChangeLog, StoreError};

use super::Store;
use crate::state::damage::{BlockRanges, Unreadable};

impl Store {
    /// Updates [`Self::unreadable_blocks`], and queues new ones for [`Self::take_damaged`]. A check that `is_thorough` also reads
    /// what has failed before, including the map, and queues all of it. Calls must not overlap.
    ///
    /// # Errors
    /// If the pool is offline.
    pub fn check_damage(&self, is_thorough: bool) -> LocalBoxFuture<'_, Result<(), StoreError>> {
        Box::pin(async move {
            let (parts, known) = (self.parts(), &self.parts().damage);
            let segment = known.to_scrub.borrow_mut().pop_first();
            if let Some(segment) = segment {
                self.scrub_segment(segment).await?;
            }
            let damaged =
                BTreeSet::from_iter(known.bad_places.borrow().iter().map(|(place, _)| place.segment()));
            if is_thorough {
                known.bad_places.take();
                parts.map_repair.locate().await?;
            }
            let mut suspects = BTreeMap::<_, BlockRanges>::new();
            for (volume, blocks) in known.suspects() {
                // The block may be inherited.
                let root =
                    parts.contents.borrow().ancestors(volume).last().map_or(volume, |view| view.volume);
                suspects.entry(root).or_default().extend(blocks.iter());
            }
            let (suspects, noted) = (self.with_clones(&suspects), known.noted.take());
            for (volume, blocks) in &noted {
                known.checking.borrow_mut().entry(*volume).or_default().extend(blocks.iter());
            }
            if !noted.is_empty() {
                // A block that is written as unreadable is noted before its append settles.
                self.flush().await?;
            }
            let mut checked = BTreeMap::new();
            for (volume, blocks) in suspects {
                match self.check_volume(volume, &blocks, is_thorough).await {
                    Err(StoreError::NoSuchVolume(_)) => {}
                    found => checked.extend(found?.map(|found| (volume, found))),
                }
            }
            if checked.is_empty() {
                known.bad_places.take();
            }
            let before = known.checked.replace(checked);
            // A copy may have come to share a block while its damage was being found.
            let has_changed = |(volume, before): (&VolumeId, &Unreadable)| {
                known.checked.borrow().get(volume).is_none_or(|now| now.blocks != before.blocks)
            };
            if before.iter().any(has_changed) {
                let is_shared = |segment: &_| parts.segments.table().sharers().of(*segment).next().is_some();
                damaged.into_iter().filter(is_shared).for_each(|segment| known.note_segment(segment));
            }
            known.checking.take();
            Ok(())
        })
    }

    async fn check_volume(
        &self,
        volume: VolumeId,
        suspects: &BlockRanges,
        is_thorough: bool,
    ) -> Result<Option<Unreadable>, StoreError> {
        let (damage, overlays, mut found) =
            (&self.parts().damage, self.overlay_bounds(volume), None::<Unreadable>);
        for address in suspects.iter().flatten().map(BlockAddress) {
            let is_current = self.is_unreadable(volume, None, address).await?;
            let snapshots = self.unreadable_snapshots(volume, address, overlays.clone()).await?;
            if is_current || !snapshots.is_empty() {
                let found = found.get_or_insert_default();
                found.blocks.insert(address.0..address.0 + 1);
                found.is_current |= is_current;
                for (start, end) in snapshots {
                    found.snapshots.entry(start).and_modify(|known| *known = end.max(*known)).or_insert(end);
                }
                let was_known = damage
                    .checked
                    .borrow()
                    .get(&volume)
                    .is_some_and(|known| known.blocks.contains(address.0));
                if is_thorough || !was_known {
                    damage.request(volume, address);
                }
            }
            self.parts().env.runtime.give_way().await;
        }
        Ok(found)
    }

    /// The intervals of versions in whose snapshots a block is unreadable. It changes only with its entries, and at `bounds`.
    async fn unreadable_snapshots(
        &self,
        volume: VolumeId,
        address: BlockAddress,
        mut bounds: BTreeSet<Version>,
    ) -> Result<Vec<(Version, Version)>, StoreError> {
        bounds.extend([Version::default(), Version::GREATEST]);
        match self.history_since(volume, Version::default(), address, 1).await {
            Err(StoreError::Medium { .. }) => return Ok(vec![(Version::default(), Version::GREATEST)]),
            history => bounds.extend(history?.0.iter().map(|entry| entry.version)),
        }
        let mut intervals = Vec::new();
        for (start, end) in bounds.iter().zip(bounds.iter().skip(1)) {
            while let Some(at) = self.snapshot_from(volume, *start).filter(|at| at < end) {
                match self.is_unreadable(volume, Some(at), address).await {
                    Err(StoreError::NoSuchSnapshot { snapshot, .. }) if snapshot == at => continue,
                    is_unreadable => intervals.extend(is_unreadable?.then_some((at, *end))),
                }
                break;
            }
        }
        Ok(intervals)
    }

    fn snapshot_from(&self, volume: VolumeId, start: Version) -> Option<Version> {
        let contents = self.parts().contents.borrow();
        let all = contents.volumes.get(&volume)?.snapshots.versions();
        all.get(all.partition_point(|at| *at < start)).copied()
    }

    /// The snapshots that show a rollback, and those that follow them.
    fn overlay_bounds(&self, volume: VolumeId) -> BTreeSet<Version> {
        let contents = self.parts().contents.borrow();
        let Some(state) = contents.volumes.get(&volume) else { return BTreeSet::new() };
        let has_overlay =
            |pair: &&[Version]| pair.iter().any(|at| state.snapshots.rollback_at(*at).is_some());
        state.snapshots.versions().windows(2).filter(has_overlay).map(|pair| pair[1]).collect()
    }

    async fn is_unreadable(
        &self,
        volume: VolumeId,
        at: Option<Version>,
        address: BlockAddress,
    ) -> Result<bool, StoreError> {
        let (parts, bad_places) = (self.parts(), &self.parts().damage.bad_places);
        let runs = match parts.reader.look_up(volume, at, address, 1).await {
            Err(StoreError::Medium { .. }) => return Ok(true),
            runs => runs?,
        };
        let place = runs
            .first()
            .and_then(|run| parts.reader.cached_rows(run))
            .map(|rows| (rows.place, rows.generation));
        let is_lost = runs.first().is_some_and(|run| matches!(run.source, Source::Lost));
        if is_lost || place.is_some_and(|place| bad_places.borrow().contains(&place)) {
            return Ok(true);
        }
        match parts.reader.read_stored(volume, at, address, 1).await {
            Err(StoreError::Medium { .. }) => {
                let has_room = bad_places.borrow().len() < MAX_BAD_PLACES;
                bad_places.borrow_mut().extend(place.filter(|_| has_room));
                Ok(true)
            }
            read => read.map(|_| false),
        }
    }
}

/// Further locations are read at every check.
const MAX_BAD_PLACES: usize = 1 << 18;
