//! The store's public methods that set and report space. None of these settings is stored on disk.

use std::collections::BTreeSet;

use gemel_base::units::{BLOCK_SIZE, VolumeId};
use gemel_map::lsm::Effort;
use gemel_space::{PoolState, bytes};
use gemel_store_api::outlook::SpaceOutlook;
use gemel_store_api::space::{Headroom, SpaceLimits, SpaceRule};

use super::Store;
use crate::state::space::Space;

/// Space in the pool, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PoolUsage {
    /// The space that volumes may use.
    pub capacity_bytes: u64,
    /// The space used by volumes and their snapshots, after compression.
    pub used_bytes: u64,
    /// The part of the used space that only snapshots reference.
    pub snapshot_bytes: u64,
    pub free_segments: u64,
    pub segments: u64,
}

impl Store {
    /// Space in the pool.
    pub fn usage(&self) -> PoolUsage {
        let space = self.space();
        PoolUsage {
            capacity_bytes: space.headroom().capacity_bytes,
            used_bytes: bytes(space.pool.used_blocks()),
            snapshot_bytes: bytes(self.parts().contents.borrow().map.tree.total_held_blocks()),
            free_segments: space.pool.free_segments() as u64,
            segments: space.shape().segments.into(),
        }
    }

    /// Whether the pool's free space, quotas and reservations allow a volume to grow by `bytes`, if necessary after waiting.
    pub fn has_room(&self, volume: VolumeId, bytes: u64) -> bool {
        let free = |blocks| self.parts().compressor.free(blocks) == 0;
        self.space().may_grow(volume, bytes)
            || self.space().awaits_compression(volume, bytes.div_ceil(BLOCK_SIZE as u64), free)
    }

    /// The space limits of a volume that this node serves. The space of deleted volumes counts as free.
    pub fn rooms(&self, volume: VolumeId) -> SpaceLimits {
        self.space().limits(volume)
    }

    /// By how much the counts of used space may be too high, because they include blocks that were overwritten or deleted. `None`
    /// until a recount, which this starts, has ended. It waits for a quick one.
    pub async fn overcount_bytes(&self) -> Option<u64> {
        self.parts().compaction.overcount_blocks().await.map(bytes)
    }

    /// Sets a volume's quota and reservation.
    pub fn set_space_rule(&self, volume: VolumeId, rule: SpaceRule) {
        self.space().quotas.set_rule(volume, rule);
    }

    /// Sets whether the rules are enforced for a volume, which they are while this node serves it.
    pub fn bind_space(&self, volume: VolumeId, is_bound: bool) {
        self.space().quotas.set_enforced(volume, is_bound);
    }

    /// The free space to report to the peer. `None` while the disks accept no writes, because refusing only allocating
    /// writes would not help then.
    pub fn room(&self) -> Option<Headroom> {
        let space = self.space();
        if self.is_offline() || space.pool.is_starved() {
            return None;
        }
        self.parts().compressor.review();
        let headroom = space.headroom();
        // The peer refuses writes in this pool's place, so no refusal here would ask for the space of deletions.
        let is_refusing = headroom.is_nearly_full();
        if space.peer.poll_merge(headroom, self.parts().env.runtime.now())
            || is_refusing && self.parts().compaction.has_deleted(0)
        {
            self.parts().compaction.request_merge(Effort::Thorough);
        }
        Some(headroom)
    }

    /// Records the peer's report of its free space; `None` while it sends no reports.
    pub fn set_peer_room(&self, room: Option<Headroom>) {
        self.space().reclaim.note_report();
        self.space().peer.note_report(room);
    }

    /// Sets what the peer's pool can hold of mirrored volumes, and whether the resync reserve is enforced.
    pub fn set_peer_capacity(&self, capacity_bytes: Option<u64>, is_enforced: bool) {
        self.space().peer.set_capacity(capacity_bytes, is_enforced);
    }

    /// Marks a volume as mirrored, and sets whether the peer's replica is in sync and receives its writes.
    pub fn set_on_both(&self, volume: VolumeId, is_on_both: bool) {
        self.space().peer.set_mirrored(volume, is_on_both);
    }

    /// Marks a volume as no longer mirrored, so that the peer's pool does not limit it.
    pub fn set_local(&self, volume: VolumeId) {
        self.space().forget(volume);
    }

    /// Sets the cluster's deleted volumes: those that are kept, and those that some node has yet to free.
    pub fn set_deleted(&self, volumes: BTreeSet<VolumeId>) {
        self.space().reclaim.set_deleted(volumes);
    }

    /// Sets the space of deleted volumes in the peer's pool.
    pub fn set_peer_deleted(&self, bytes: u64) {
        self.space().reclaim.set_peer_bytes(bytes);
    }

    /// The space of the deleted volumes.
    pub fn deleted_bytes(&self) -> u64 {
        self.space().deleted_bytes()
    }

    /// What the pool could free, and what it needs.
    pub fn space_outlook(&self) -> SpaceOutlook {
        self.space().outlook()
    }

    fn space(&self) -> &Space {
        &self.parts().space
    }
}
