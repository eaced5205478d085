//! Checks an opened pool: its members, every block, and the space accounting.

use super::{PoolUnderTest, Theme, forger, oracle, plan};
use gemel_array::MemberSet;
use gemel_base::units::{BLOCK_SIZE, VolumeId};
use gemel_store::Store;
use gemel_store_api::BlockStore;

impl PoolUnderTest {
    /// Checks that a disk dropped from the pool is not used again, and that all disks are used if there were no faults.
    pub(super) fn check_members(&self, store: &Store, missing: MemberSet) -> Result<(), String> {
        self.find_added_slots(store)?;
        let live = store.array().live();
        let all = store.array().geometry().all_slots();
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
        let mut is_whole = true;
        for (volume, blocks) in existing {
            for address in 0..blocks {
                let floor = self.site.oracle.borrow().floor(volume, address);
                let block = self.site.block_address(address);
                let data = match store.read(VolumeId(volume), block, 1).await {
                    Ok(data) => data.concat(),
                    Err(error) if self.site.tolerates(&error) => {
                        self.site.oracle.borrow_mut().doubt(volume, address);
                        is_whole = false;
                        continue;
                    }
                    Err(error) => {
                        return Err(format!(
                            "incarnation {incarnation}, check of {volume}/{address}: {error}"
                        ));
                    }
                };
                let mut oracle = self.site.oracle.borrow_mut();
                let checked = oracle.check(volume, address, floor, &data);
                checked.map_err(|problem| format!("incarnation {incarnation}: {problem}"))?;
                oracle.settle_permanently(volume, address);
            }
            let checked = self.check_snapshots(store, volume, blocks, is_whole).await;
            checked.map_err(|problem| format!("incarnation {incarnation}, volume {volume}: {problem}"))?;
            // Read both at the same instant, because a merge may find superseded versions at any time.
            let (mapped, used) =
                (self.site.oracle.borrow().mapped_blocks(volume), store.volume_used_bytes(VolumeId(volume)));
            let is_followed = !self.plan.forges || volume != forger::VOLUME;
            let is_followed = is_followed && self.site.oracle.borrow().is_tracked(volume);
            let link = self.site.oracle.borrow().link(volume);
            if link == oracle::Link::Detached && store.origin(VolumeId(volume)).is_some() {
                return Err(format!("incarnation {incarnation}: clone {volume} has its origin again"));
            }
            let is_off = match store.map_usage() {
                None => mapped * BLOCK_SIZE as u64 != used,
                // Overwritten blocks may be counted until they are merged.
                Some(_) => {
                    let all = mapped + self.site.oracle.borrow().held_blocks(volume);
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
        if usage.used_bytes > usage.capacity_bytes && store.map_usage().is_none() {
            return Err(format!("incarnation {incarnation}: usage exceeds capacity: {usage:?}"));
        }
        store.audit().await.map_err(|problem| format!("incarnation {incarnation}: audit: {problem}"))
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
