//! Follows volumes that become mirrored or local, and replicas whose link to a source is outdated.
//!
//! Nothing here waits for a volume's I/O, because the leases of all volumes depend on the caller. A volume that is not ready is
//! awaited, and looked at again on each tick.

use std::collections::BTreeSet;

use super::Mirrored;
use crate::data::replica_records::recorded_coverage;
use gemel_base::units::{Version, VolumeId};
use gemel_cluster::state::ControlState;
use gemel_cluster::state::volume::{Redundancy, VolumeRecord};
use gemel_message::{Message, ToMessage};
use gemel_mirror::Coverage;

impl Mirrored {
    /// Leaves out the volumes that have become mirrored, until their local service has ended.
    pub(super) fn without_locally_served(
        &self,
        state: &ControlState,
        changed: &BTreeSet<VolumeId>,
    ) -> BTreeSet<VolumeId> {
        let is_ready =
            |id: &VolumeId| !is(state, *id, Redundancy::Mirrored) || self.volumes.end_local_service(*id);
        let (ready, mut draining) = changed.iter().copied().partition(is_ready);
        self.awaited.borrow_mut().append(&mut draining);
        ready
    }

    /// Records that the only copy of a volume that was local is a complete replica.
    pub(super) async fn adopt_local_copy(&self, record: &VolumeRecord) -> Result<(), Message> {
        let was_local = self.pool.volume_record(record.id).is_some_and(|stored| stored.is_empty());
        if was_local && record.primary == self.own && record.in_sync.len() == 1 {
            self.save_coverage(record.id, &Coverage::Whole).await?;
        }
        Ok(())
    }

    /// Gives up the units of the volumes that have become local, once their replicas have ended.
    pub(super) fn release_local_volumes(&self, state: &ControlState, changed: &BTreeSet<VolumeId>) {
        for id in changed.iter().copied().filter(|id| is(state, *id, Redundancy::Local)) {
            if self.node.has_replica(id) {
                self.awaited.borrow_mut().insert(id);
                continue;
            }
            self.awaited.borrow_mut().remove(&id);
            if self.luns.known.borrow().contains_key(&id) {
                self.luns.front.remove(id);
                self.luns.service.stop(id);
                self.luns.known.borrow_mut().remove(&id);
                self.pool.store().set_local(id);
                self.volumes.end_mirrored_service(id);
            }
        }
    }

    /// See [`gemel_cluster::state::migration::OutdatedLinks`].
    pub(super) async fn check_source_link(
        &self,
        state: &ControlState,
        record: &VolumeRecord,
        is_exported: bool,
    ) -> Result<(), Message> {
        let (id, links) = (record.id, &self.outdated_links);
        let store = self.pool.store();
        if store.source_link(id).is_none() || self.pool.check_label(id, &state.label(record)).is_err() {
            links.borrow_mut().forget(id);
            return Ok(());
        }
        let is_whole = recorded_coverage(&self.pool, id) == Coverage::Whole;
        if !is_exported && links.borrow_mut().must_reset(state, record, &self.own, is_whole) {
            let saved = self.save_coverage(id, &Coverage::through(Version::default())).await;
            saved.inspect_err(|_| links.borrow_mut().forget(id))?;
        }
        if links.borrow().must_unlink(record, &self.own) {
            store.unlink_source(id).await.map_err(|error| error.to_message())?;
        }
        Ok(())
    }

    async fn save_coverage(&self, id: VolumeId, coverage: &Coverage) -> Result<(), Message> {
        self.pool.save_volume_record(id, &coverage.encode()).await.map_err(|error| error.to_message())
    }
}

fn is(state: &ControlState, id: VolumeId, redundancy: Redundancy) -> bool {
    state.volume_by_id(id).is_some_and(|record| record.redundancy == redundancy)
}
