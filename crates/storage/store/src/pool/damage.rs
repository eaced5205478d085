//! The store's methods that report unreadable data.

use std::collections::BTreeMap;
use std::time::Duration;

use gemel_base::runtime::LocalBoxFuture;
use gemel_base::units::{Version, VolumeId};
use gemel_map::lsm::TableId;
use gemel_store_api::StoreError;

use super::Store;
use crate::state::damage::{BlockRanges, DamageRecord, Unreadable};

impl Store {
    /// The unreadable blocks. Until a volume has been checked, they count as its current data.
    pub fn unreadable_blocks(&self) -> BTreeMap<VolumeId, Unreadable> {
        let known = &self.parts().damage;
        let mut all = known.checked.borrow().clone();
        for (volume, blocks) in known.checking.borrow().iter().chain(known.noted.borrow().iter()) {
            let unchecked =
                || Unreadable { blocks: blocks.clone(), is_current: true, ..Unreadable::default() };
            all.entry(*volume).or_insert_with(unchecked);
        }
        all
    }

    /// The blocks whose rows of the map are unreadable or discarded. It is unknown which snapshots and clones need those
    /// rows, so all of them count.
    pub fn unreadable_map(&self) -> BTreeMap<VolumeId, Unreadable> {
        let mut damaged = BTreeMap::<_, BlockRanges>::new();
        for (volume, blocks) in self.parts().map_repair.damaged_rows() {
            damaged.entry(volume).or_default().insert(blocks);
        }
        let in_all_views = |blocks| Unreadable {
            blocks,
            is_current: true,
            snapshots: [(Version::default(), Version::GREATEST)].into(),
        };
        self.with_clones(&damaged)
            .into_iter()
            .map(|(volume, blocks)| (volume, in_all_views(blocks)))
            .collect()
    }

    /// What [`Self::recall_damage`] needs after a restart.
    pub fn damage_record(&self) -> DamageRecord {
        let suspects = self.parts().damage.suspects();
        DamageRecord {
            blocks: suspects
                .iter()
                .flat_map(|(volume, all)| all.iter().map(|blocks| (*volume, blocks)))
                .collect(),
            tables: self.parts().map_repair.tables().into_iter().map(|table| table.0).collect(),
        }
    }

    /// Notes what was known before a restart. A thorough check must follow.
    pub fn recall_damage(&self, record: DamageRecord) {
        for (volume, blocks) in record.blocks.into_iter().filter(|(_, blocks)| !blocks.is_empty()) {
            self.parts().damage.noted.borrow_mut().entry(volume).or_default().insert(blocks);
        }
        record
            .tables
            .into_iter()
            .for_each(|table| self.parts().contents.borrow().tree().note_damaged(TableId(table)));
    }

    /// Gives each clone the blocks of its ancestors too, and leaves out volumes that no longer exist.
    pub(crate) fn with_clones(
        &self,
        blocks: &BTreeMap<VolumeId, BlockRanges>,
    ) -> BTreeMap<VolumeId, BlockRanges> {
        let (contents, mut all) = (self.parts().contents.borrow(), BTreeMap::<_, BlockRanges>::new());
        for volume in contents.volumes.keys().copied().take_while(|_| !blocks.is_empty()) {
            let lineage = contents.ancestors(volume).into_iter().map(|view| view.volume).chain([volume]);
            for inherited in lineage.filter_map(|ancestor| blocks.get(&ancestor)) {
                all.entry(volume).or_default().extend(inherited.iter());
            }
        }
        all
    }

    /// For how long unreadable rows have been blocking merges.
    pub fn merges_blocked_for(&self) -> Duration {
        let since = self.parts().map_repair.failing_since();
        since.map_or(Duration::ZERO, |since| self.parts().env.runtime.now().since(since))
    }

    /// Lets merges continue without the unreadable rows of a volume that has no other copy. Reading their blocks keeps failing until
    /// they are overwritten. Only corrupt rows go: a disk that is missing, or fails a read, may still have them.
    ///
    /// # Errors
    /// [`StoreError::Offline`].
    pub fn abandon_lost_rows(&self, volume: VolumeId) -> LocalBoxFuture<'_, Result<(), StoreError>> {
        Box::pin(async move {
            let (parts, array) = (self.parts(), self.array());
            let has_all_disks = || array.live().difference(array.rebuilding()) == array.all_slots();
            if has_all_disks() && parts.map_repair.lost_rows().iter().any(|rows| rows.volume == volume) {
                let failed_reads = array.failed_reads();
                parts.map_repair.locate().await?;
                let are_corrupt = has_all_disks() && array.failed_reads() == failed_reads;
                parts.map_repair.discard_if(|rows| rows.volume == volume && are_corrupt);
            }
            Ok(())
        })
    }
}
