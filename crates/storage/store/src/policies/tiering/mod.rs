//! Chooses the blocks that change tiers: `demotion` frees the fast tier, and `promotion` moves hot and pinned data to it.

mod demotion;
mod promotion;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use gemel_array::Tier;
use gemel_base::units::{BLOCK_SIZE, BlockAddress, VolumeId};
use gemel_store_api::pool::{FastTierReport, TierPolicy};

use crate::base::env::Env;
use crate::base::part;
use crate::io::log::Log;
use crate::policies::cleaner::Cleaner;
use crate::policies::pace::Pace;
use crate::services::checkpointer::Checkpointer;
use crate::services::compaction::Compaction;
use crate::services::relocation::Relocator;
use crate::state::contents::Contents;
use crate::state::space::Space;
use crate::state::tiers::{REGION_BLOCKS, Tiers, fast_blocks, segment_blocks};
use gemel_segments::{SegmentState, Segments};

part! {
    /// The tasks that move data between the tiers.
    pub(crate) struct Tiering {
        /// The volumes whose blocks may not follow their policy yet, and the address at which to continue.
        unplaced: RefCell<BTreeMap<VolumeId, BlockAddress>>,
        promoted: Cell<u64>,
        demoted: Cell<u64>,
    }
    uses {
        env: Env, contents: RefCell<Contents>, segments: Segments, space: Space, tiers: Tiers, log: Log,
        compaction: Compaction, checkpointer: Checkpointer, relocator: Relocator, cleaner: Cleaner, pace: Pace,
    }
}

impl Tiering {
    pub(crate) fn set_tier_policy(&self, volume: VolumeId, policy: TierPolicy) {
        let tiers = &self.tiers;
        if policy == TierPolicy::Auto {
            tiers.policies.borrow_mut().remove(&volume);
            self.unplaced.borrow_mut().remove(&volume);
        } else if tiers.policies.borrow_mut().insert(volume, policy) != Some(policy) {
            self.unplaced.borrow_mut().insert(volume, BlockAddress(0));
            tiers.wanted.notify();
        }
    }

    pub(crate) fn fast_tier(&self, stored_bytes: impl Fn(VolumeId) -> u64) -> Option<FastTierReport> {
        let (tiers, segments) = (&self.tiers, self.segments.table());
        let blocks = |members| self.env.array.data_blocks(members);
        let used = segments.of(Tier::Fast).map(|(index, segment)| match segment.state {
            SegmentState::Table => blocks(segment.members),
            _ if segment.is_emptied => 0,
            _ => u64::from(segments.live_space(index)).min(blocks(segment.members)),
        });
        let bytes = |blocks: u64| blocks * BLOCK_SIZE as u64;
        (fast_blocks(&self.env.array) > 0).then(|| FastTierReport {
            capacity_bytes: bytes(fast_blocks(&self.env.array)),
            used_bytes: bytes(used.sum()),
            pinned_bytes: tiers
                .policies
                .borrow()
                .iter()
                .filter(|(_, policy)| **policy == TierPolicy::Fast)
                .map(|(id, _)| stored_bytes(*id))
                .sum(),
            is_writable: self.tiers.state().is_writable,
            fast_read_bytes: bytes(tiers.read[Tier::Fast as usize].get()),
            capacity_read_bytes: bytes(tiers.read[Tier::Capacity as usize].get()),
            promoted_bytes: bytes(self.promoted.get()),
            demoted_bytes: bytes(self.demoted.get()),
        })
    }

    /// Starts the tasks if the pool has a fast tier. It is called again after each expansion.
    pub(crate) fn start(self: &Rc<Self>) {
        if fast_blocks(&self.env.array) == 0 {
            return;
        }
        self.tiers.heat.borrow_mut().resize(fast_blocks(&self.env.array) / REGION_BLOCKS);
        self.space.set_demotion_blocks(segment_blocks(&self.env.array));
        if !self.tiers.is_started.replace(true) {
            self.env.runtime.spawn(Box::pin(self.clone().run_demotion()));
            self.env.runtime.spawn(Box::pin(self.clone().run_promotion()));
            self.env.runtime.spawn(Box::pin(self.clone().promote_map()));
        }
    }
}
