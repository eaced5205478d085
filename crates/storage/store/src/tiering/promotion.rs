//! Moves hot regions and the map's tables to the fast tier, and volumes to the tier that their policy names.

use std::rc::Rc;
use std::time::Duration;

use futures::future::select;

use gemel_array::Tier;
use gemel_base::units::{BlockAddress, Version, VolumeId};
use gemel_store_api::StoreError;
use gemel_store_api::pool::TierPolicy;

use super::heat::{REGION_BLOCKS, Region};
use super::state;
use crate::background::{self, LookupTime};
use crate::compaction;
use crate::map::{Lineage, Map};
use crate::shared::Shared;
use crate::statistics::add;

pub(super) async fn run(shared: Rc<Shared>) {
    let tiering = &shared.tiering;
    while !shared.is_stopped() {
        let (wanted, changed) = (tiering.wanted.wait(), shared.array.changed().wait());
        let hot = tiering.hot.borrow().front().copied();
        if let Some(region) = hot {
            // If this fails, a later read queues the region again.
            let _ = promote(&shared, region).await;
            tiering.hot.borrow_mut().pop_front();
        }
        // A volume that is kept off the fast tier goes first, because it needs no space there.
        let unplaced = tiering
            .unplaced
            .borrow()
            .iter()
            .map(|(volume, from)| (*volume, *from))
            .min_by_key(|(volume, _)| !tiering.is_kept_off(*volume));
        match unplaced {
            Some((volume, from)) => place_next_window(&shared, volume, from).await,
            None if hot.is_some() => shared.runtime.give_way().await,
            None => drop(select(wanted, changed).await),
        }
    }
}

async fn promote(shared: &Shared, region: Region) -> Result<(), StoreError> {
    let lineage = shared.contents.borrow().lineage(region.volume, None)?;
    if state(shared).has_room {
        move_to(shared, Tier::Fast, lineage, (region.first, REGION_BLOCKS)).await?;
    }
    Ok(())
}

/// Moves those blocks of a range to `tier` that are not there yet and may go there.
async fn move_to(
    shared: &Shared,
    tier: Tier,
    lineage: Lineage,
    (from, count): (BlockAddress, u64),
) -> Result<(), StoreError> {
    let (tiering, found_at) = (&shared.tiering, LookupTime::now(shared));
    let mut blocks = background::find(&shared.contents, lineage, from, count).await?;
    blocks.retain(|block| shared.array.tier_of(block.place.segment()) != tier);
    blocks.retain(|block| tier == Tier::Capacity || !tiering.is_kept_off(block.identity.volume));
    let items = background::read(shared, &blocks, found_at).await;
    let count = items.len() as u64;
    match tier {
        _ if items.is_empty() => {}
        Tier::Fast => {
            background::move_up(shared, items, found_at).await.then_some(()).ok_or(StoreError::OutOfSpace)?;
            add(&tiering.promoted, count);
        }
        Tier::Capacity => {
            background::move_down(shared, items, found_at).await?;
            add(&tiering.demoted, count);
        }
    }
    Ok(())
}

/// Moves the next blocks of a volume to the tier of its policy, in half of the time.
async fn place_next_window(shared: &Shared, volume: VolumeId, from: BlockAddress) {
    let (tiering, began) = (&shared.tiering, shared.runtime.now());
    let policy = tiering.policy(volume);
    let placing = async {
        let tier = if policy == TierPolicy::Fast { Tier::Fast } else { Tier::Capacity };
        if tier == Tier::Fast && !state(shared).is_ample {
            return Err(StoreError::OutOfSpace);
        }
        let changes = shared.contents.borrow().map.changed_since(
            volume,
            Version::default(),
            Version::GREATEST,
            from,
            1,
        );
        let changes = changes.await?;
        let Some(run) = changes.runs.first().filter(|run| run.is_mapped) else { return Ok(changes.next) };
        move_to(shared, tier, Lineage::newest(volume), (run.address, WINDOW_BLOCKS)).await?;
        Ok(Some(run.address.offset(WINDOW_BLOCKS)))
    };
    let (next, pause) = match placing.await {
        Ok(next) => (next, shared.runtime.now().since(began)),
        Err(StoreError::OutOfSpace) => (Some(from), RETRY),
        Err(_) => (None, RETRY),
    };
    // A policy that was set meanwhile starts over.
    if tiering.policy(volume) == policy {
        let mut unplaced = tiering.unplaced.borrow_mut();
        let _ = if let Some(next) = next { unplaced.insert(volume, next) } else { unplaced.remove(&volume) };
    }
    shared.runtime.sleep(pause).await;
}

/// Rewrites the map once if its tables are on the capacity tier and would fit on the fast one. The oldest would otherwise
/// stay there for a long time.
pub(super) async fn promote_map(shared: Rc<Shared>) {
    let is_due = {
        let (contents, array) = (shared.contents.borrow(), &shared.array);
        let blocks = contents.tree().map_or(0, |map| map.tree().usage().table_blocks);
        shared.segments.table().tables_of(Tier::Capacity) > 0
            && blocks * 4 <= super::fast_blocks(array)
            && array.is_whole()
    };
    if is_due {
        // After an error the tables move with later merges.
        let _ = compaction::merge_all(&shared).await;
    }
}

/// Blocks that are placed together: 4 MiB.
const WINDOW_BLOCKS: u64 = 1024;
const RETRY: Duration = Duration::from_millis(200);
