//! Checks an opened pool: its members, every block, and the space accounting.

use super::client::blocks_of;
use super::oracle::Extent;
use super::{Audit, PoolUnderTest, Theme, forger, oracle, plan};
use gemel_array::MemberSet;
use gemel_base::units::{BLOCK_SIZE, VolumeId};
use gemel_store::Store;
use gemel_store_api::BlockStore;

impl PoolUnderTest {
    /// Checks that a disk dropped from the pool is not used again, and that all disks are used if there were no faults.
    pub(super) fn check_members(&self, store: &Store, missing: MemberSet) -> Result<(), String> {
        self.find_added_slots(store)?;
        let live = store.array().live();
        let all = store.array().all_slots();
        if self.plan.theme == Theme::Healing {
            return self.find_slots(store);
        }
        if live.intersection(self.site.expelled.get().iter().fold(missing, MemberSet::with))
            != MemberSet::EMPTY
        {
            return Err(format!("{live:?} are in use, but {:?} are stale", self.site.expelled.get()));
        }
        if !self.plan.theme.has_faults() && live != all {
            return Err(format!("no disk failed, and only {live:?} of {all:?} are in use"));
        }
        let blamed = self.victims().iter().fold(missing, |blamed, disk| blamed.with(plan::slot(*disk)));
        if all.difference(live).difference(blamed) != MemberSet::EMPTY && self.plan.theme != Theme::TwoFaults
        {
            return Err(format!("only {live:?} of {all:?} are in use, and only {blamed:?} had faults"));
        }
        // Opening has committed a generation without the unused disks.
        self.site.expelled.set(all.difference(live));
        Ok(())
    }

    /// Checks every block against the oracle, and the space accounting.
    pub(super) async fn check_everything(&self, store: &Store, incarnation: u32) -> Result<(), String> {
        let found: Vec<u32> = store.volumes().iter().map(|(volume, _, _)| volume.0).collect();
        let existing = self.site.oracle.borrow_mut().settle_volumes(&found)?;
        let (mut is_whole, is_exact) = (
            true,
            incarnation % 3 == 2 && self.plan.theme != Theme::TwoFaults && store.merge_map().await.is_ok(),
        );
        for (volume, blocks) in existing {
            let step = if self.site.is_dense() { BLOCKS_PER_READ } else { 1 };
            for address in (0..blocks).step_by(step as usize) {
                let checked = self
                    .check_extent(store, Extent { volume, address, count: step.min(blocks - address) })
                    .await;
                is_whole &= checked.map_err(|problem| format!("incarnation {incarnation}: {problem}"))?;
            }
            let checked = self.check_snapshots(store, volume, blocks, (is_whole, is_exact)).await;
            let has_whole_snapshots = checked
                .map_err(|problem| format!("incarnation {incarnation}, volume {volume}: {problem}"))?;
            // Read both at the same instant, because a merge may find superseded versions at any time.
            let (mapped, used) =
                (self.site.oracle.borrow().mapped_blocks(volume), store.volume_used_bytes(VolumeId(volume)));
            let is_followed = !self.plan.forges || volume != forger::VOLUME;
            let is_followed = is_followed && self.site.oracle.borrow().is_tracked(volume);
            let link = self.site.oracle.borrow().link(volume);
            if link == oracle::Link::Detached && store.origin(VolumeId(volume)).is_some() {
                return Err(format!("incarnation {incarnation}: clone {volume} has its origin again"));
            }
            let is_off = match is_exact {
                true => mapped * BLOCK_SIZE as u64 != used,
                // Overwritten blocks may be counted until they are merged.
                false => {
                    // The oracle cannot tell which version an unreadable block of a snapshot has.
                    let all = mapped
                        + u64::from(has_whole_snapshots) * self.site.oracle.borrow().held_blocks(volume);
                    all * BLOCK_SIZE as u64 > used + store.volume_snapshot_bytes(VolumeId(volume))
                }
            };
            if is_whole && is_followed && is_off {
                return Err(format!(
                    "incarnation {incarnation}: volume {volume} has {mapped} blocks and uses {used} bytes"
                ));
            }
        }
        let usage = store.usage();
        // A compressed block that is lost counts as a whole one again, so that there is space to restore it.
        let regrown =
            u64::from(self.plan.compresses) * store.statistics().lost_blocks.get() * BLOCK_SIZE as u64;
        if usage.used_bytes > usage.capacity_bytes + regrown && is_exact {
            return Err(format!("incarnation {incarnation}: usage exceeds capacity: {usage:?}"));
        }
        store.audit().await.map_err(|problem| format!("incarnation {incarnation}: audit: {problem}"))
    }

    /// Checks and settles these blocks. Returns whether all were readable.
    async fn check_extent(&self, store: &Store, extent: Extent) -> Result<bool, String> {
        let (mut unread, mut is_whole) = (vec![extent], true);
        while let Some(Extent { volume, address, count }) = unread.pop() {
            let read = store.read(VolumeId(volume), self.site.block_address(address), count).await;
            let mut oracle = self.site.oracle.borrow_mut();
            match read {
                Ok(pieces) => {
                    for (address, block) in (address..).zip(blocks_of(&pieces, count)) {
                        let floor = oracle.floor(volume, address);
                        oracle.check(volume, address, floor, block)?;
                        oracle.settle_permanently(volume, address);
                    }
                }
                Err(error) if !self.site.tolerates(&error) => {
                    return Err(format!("check of {extent:?}: {error}"));
                }
                Err(_) if count > 1 => unread.extend((address..address + count).map(|address| Extent {
                    volume,
                    address,
                    count: 1,
                })),
                Err(_) => {
                    oracle.doubt(volume, address);
                    is_whole = false;
                }
            }
        }
        Ok(is_whole)
    }

    /// Merges the whole map, after which its counters must be exact.
    pub(super) async fn merge_map(&self, store: &Store) -> Result<(), String> {
        self.phase.set("merging the map");
        match store.merge_map().await {
            Err(error) if self.site.tolerates(&error) => Ok(()),
            Err(error) => Err(format!("merging the map: {error}")),
            Ok(()) if store.is_offline() => Ok(()),
            Ok(()) => store.audit_exactly().await.map_err(|problem| format!("merged map, audit: {problem}")),
        }
    }
}

const BLOCKS_PER_READ: u64 = 16;
