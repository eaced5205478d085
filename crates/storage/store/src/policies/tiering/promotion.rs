//! Moves hot regions and the map's tables to the fast tier, and volumes to the tier that their policy names.

use std::rc::Rc;
use std::time::Duration;

use futures::future::select;

use gemel_array::Tier;
use gemel_base::units::{BlockAddress, Version, VolumeId};
use gemel_map::Lineage;
use gemel_store_api::StoreError;
use gemel_store_api::pool::TierPolicy;

use super::Tiering;
use crate::base::statistics::add;
use crate::services::relocation::{self, Destination, LookupTime};
use crate::state::tiers::{REGION_BLOCKS, Region};
use gemel_budget::Share;

impl Tiering {
    pub(super) async fn run_promotion(self: Rc<Self>) {
        let tiers = &self.tiers;
        while !self.env.is_stopped() {
            let (wanted, changed) = (tiers.wanted.wait(), self.env.array.changed().wait());
            let hot = tiers.hot.borrow().front().copied();
            if let Some(region) = hot {
                let turn = self.env.budget.turn(HOT_SHARE);
                // If this fails, a later read queues the region again.
                let _ = self.promote(region).await;
                tiers.hot.borrow_mut().pop_front();
                turn.rest(|| HOT_SHARE).await;
            }
            // A volume that is kept off the fast tier goes first, because it needs no space there.
            let unplaced = self
                .unplaced
                .borrow()
                .iter()
                .map(|(volume, from)| (*volume, *from))
                .min_by_key(|(volume, _)| !tiers.is_kept_off(*volume));
            match unplaced {
                Some((volume, from)) => self.place_next_window(volume, from).await,
                None if hot.is_some() => {}
                None => drop(select(wanted, changed).await),
            }
        }
    }

    async fn promote(&self, region: Region) -> Result<(), StoreError> {
        let lineage = self.contents.borrow().lineage(region.volume, None)?;
        if self.tiers.state().has_room {
            self.move_to(Tier::Fast, lineage, (region.first, REGION_BLOCKS)).await?;
        }
        Ok(())
    }

    /// Moves those blocks of a range to `tier` that are not there yet and may go there.
    async fn move_to(
        &self,
        tier: Tier,
        lineage: Lineage,
        (from, count): (BlockAddress, u64),
    ) -> Result<(), StoreError> {
        let (tiers, found_at) = (&self.tiers, LookupTime::now(&self.relocator));
        let mut blocks = relocation::find(&self.contents, lineage, from, count).await?;
        blocks.retain(|block| self.env.array.tier_of(block.place.segment()) != tier);
        blocks.retain(|block| tier == Tier::Capacity || !tiers.is_kept_off(block.identity.volume));
        let moved = self.relocator.relocate(&blocks, found_at, Destination::Tier(tier)).await?;
        add(if tier == Tier::Fast { &self.promoted } else { &self.demoted }, moved as u64);
        Ok(())
    }

    /// Moves the next blocks of a volume to the tier of its policy.
    async fn place_next_window(&self, volume: VolumeId, from: BlockAddress) {
        let (tiers, turn) = (&self.tiers, self.env.budget.turn(POLICY_SHARE));
        let policy = tiers.policy(volume);
        let placing = async {
            let tier = if policy == TierPolicy::Fast { Tier::Fast } else { Tier::Capacity };
            if tier == Tier::Fast && !self.tiers.state().is_ample {
                return Err(StoreError::OutOfSpace);
            }
            let changes = self.contents.borrow().map.tree.changed_since(
                volume,
                Version::default(),
                Version::GREATEST,
                from,
                1,
            );
            let changes = changes.await?;
            let Some(run) = changes.runs.first().filter(|run| run.is_mapped) else { return Ok(changes.next) };
            self.move_to(tier, Lineage::newest(volume), (run.address, WINDOW_BLOCKS)).await?;
            Ok(Some(run.address.offset(WINDOW_BLOCKS)))
        };
        let placed = placing.await;
        let next = placed.clone().unwrap_or_else(|error| (error == StoreError::OutOfSpace).then_some(from));
        // A policy that was set meanwhile starts over.
        if tiers.policy(volume) == policy {
            let mut unplaced = self.unplaced.borrow_mut();
            let _ =
                if let Some(next) = next { unplaced.insert(volume, next) } else { unplaced.remove(&volume) };
        }
        turn.rest(|| if tiers.hot.borrow().is_empty() { POLICY_SHARE } else { HOT_SHARE }).await;
        if placed.is_err() {
            self.env.runtime.sleep(RETRY).await;
        }
    }

    /// Rewrites the map once if its tables are on the capacity tier and would fit on the fast one. The oldest would otherwise
    /// stay there for a long time.
    pub(super) async fn promote_map(self: Rc<Self>) {
        let is_due = {
            let (contents, array) = (self.contents.borrow(), &self.env.array);
            let blocks = contents.tree().usage().table_blocks;
            self.segments.table().tables_of(Tier::Capacity) > 0
                && blocks * 4 <= crate::state::tiers::fast_blocks(array)
                && array.is_whole()
        };
        if is_due {
            // After an error the tables move with later merges.
            let _ = self.compaction.merge_all().await;
        }
    }
}

/// Hosts are slow until their hot regions have moved.
const HOT_SHARE: Share = Share::Sliced(0.5);
const POLICY_SHARE: Share = Share::UpTo(0.5);
/// Blocks that are placed together: 4 MiB.
const WINDOW_BLOCKS: u64 = 1024;
const RETRY: Duration = Duration::from_millis(200);
