//! Applies the control state to the volumes of this node, local or mirrored: names, sizes, limits, quotas, tier policies, compression, labels,
//! access, and which volumes are deleted. A new setting of a volume is applied here and nowhere else.
//!
//! In a pair the states come from the quorum. The control thread also passes the state after a command, to know that the
//! command has taken effect; on a single node that is the only source.
//!
//! Guarantees: an older state never replaces a newer one. A label that could not be stored is tried again with the next.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use futures::future::join_all;
use tokio::sync::watch;

use super::access_follower::{AccessChange, AccessFollower};
use super::volumes::Volumes;
use gemel_base::units::{BLOCK_SIZE, VolumeId};
use gemel_cluster::name::NodeName;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::recovery::VolumeLabel;
use gemel_cluster::state::volume::{Redundancy, VolumeRecord};
use gemel_cluster::state::volume_settings::VolumeSettings;
use gemel_node::engine::EngineError;
use gemel_node::internal_requests::ChapSource;
use gemel_node::volume_spec::volume_spec;
use gemel_store_api::SnapshotStore;
use gemel_store_api::outlook::Compression;
use gemel_volume::Volume;

/// Follows the control state.
pub(super) struct Follower {
    pub(super) node: NodeName,
    pub(super) volumes: Rc<Volumes>,
    newest: RefCell<Option<Arc<ControlState>>>,
    applied: RefCell<BTreeMap<VolumeId, Applied>>,
    /// The labels that may not be on stable media yet.
    pending_labels: RefCell<BTreeMap<VolumeId, (VolumeLabel, VolumeSettings)>>,
    /// The volumes that may not have their size yet.
    pub(super) unfitted: RefCell<BTreeSet<VolumeId>>,
    pub(super) is_fitting: Cell<bool>,
    pub(super) resize_failures: RefCell<gemel_node::engine::VolumeFailures>,
    /// Notified of each new state.
    pub(super) changed: tokio::sync::Notify,
    access: AccessFollower,
    /// Applies a change of the access rules to the sessions.
    pub(super) enforce: OnceCell<Box<dyn Fn(AccessChange)>>,
}

/// What a volume was last given.
struct Applied {
    record: Arc<VolumeRecord>,
    label: VolumeLabel,
    settings: VolumeSettings,
    is_served: bool,
}

impl Follower {
    pub(super) fn new(node: NodeName, volumes: Rc<Volumes>) -> Rc<Self> {
        let (newest, applied, pending_labels, unfitted, is_fitting, changed, enforce) = Default::default();
        let access = AccessFollower::new(node.clone(), volumes.access().clone());
        Rc::new(Self {
            node,
            volumes,
            newest,
            applied,
            pending_labels,
            unfitted,
            is_fitting,
            resize_failures: RefCell::default(),
            changed,
            access,
            enforce,
        })
    }

    /// Applies `state`, unless it or a newer one was passed before. Labels are stored in the background.
    pub(super) fn follow(self: &Rc<Self>, state: &Arc<ControlState>) {
        if self.newest.borrow().as_ref().is_none_or(|known| known.applied_index() < state.applied_index()) {
            let before = self.newest.borrow().clone();
            self.apply_state(state.clone(), &state.changed_volumes(before.as_deref()));
            self.changed.notify_one();
        }
    }

    /// From now on, the access rules follow the state too.
    pub(super) fn set_chap_source(self: &Rc<Self>, source: ChapSource) {
        self.access.set_chap_source(source);
        self.follow_again(&BTreeSet::new());
    }

    fn apply_state(self: &Rc<Self>, state: Arc<ControlState>, changed: &BTreeSet<VolumeId>) {
        let change = self.access.follow(&state);
        if let Some(enforce) = self.enforce.get().filter(|_| change != AccessChange::default()) {
            enforce(change);
        }
        let deleted = state.disposable_volumes().map(|record| record.id);
        self.volumes
            .pool()
            .store()
            .set_deleted(deleted.chain(state.tombstones().map(|(id, _)| id)).collect());
        let store = self.volumes.pool().store();
        store.set_known_migrations(state.active_migrations().map(|(record, _)| record.id).collect());
        let compress = |state: &ControlState, id| state.volume_by_id(id)?.compress;
        for id in changed.iter().copied() {
            match (
                self.newest.borrow().as_ref().and_then(|before| compress(before, id)),
                compress(&state, id),
            ) {
                (before, now) if before == now => {}
                (_, None) => store.set_compression(id, Compression::Never),
                (_, Some(false)) => store.set_compression(id, Compression::Formerly),
                (_, Some(true)) => store.set_compression(id, Compression::On),
            }
        }
        self.volumes.follow_group_rollbacks(&state);
        for id in changed.iter().filter(|id| state.volume_by_id(**id).is_none()) {
            self.applied.borrow_mut().remove(id);
            self.pending_labels.borrow_mut().remove(id);
        }
        let is_here = |record: &&Arc<VolumeRecord>| {
            record.recovery.is_none()
                && (record.redundancy == Redundancy::Mirrored || record.primary == self.node)
        };
        let mut has_new_labels = false;
        for record in changed.iter().filter_map(|id| state.shared_volume(*id)).filter(is_here) {
            has_new_labels |= self.apply(&state, record);
        }
        self.newest.replace(Some(state));
        if has_new_labels {
            let (follower, pending) =
                (self.clone(), Vec::from_iter(self.pending_labels.borrow().keys().copied()));
            gemel_threads::spawn_local(async move {
                join_all(pending.into_iter().map(|id| follower.store_label(id))).await;
            });
        }
        self.fit_in_background();
    }

    /// Follows the states of a quorum until it has ended.
    pub(super) async fn run(self: Rc<Self>, mut states: watch::Receiver<Arc<ControlState>>) {
        states.mark_changed();
        while states.changed().await.is_ok() {
            let state = states.borrow_and_update().clone();
            self.follow(&state);
        }
    }

    /// Applies the newest state to volumes that were just opened: it may have changed during the opening.
    pub(super) fn follow_again(self: &Rc<Self>, opened: &BTreeSet<VolumeId>) {
        let newest = self.newest.borrow().clone();
        if let Some(state) = newest {
            self.apply_state(state, opened);
        }
    }

    /// The state that was applied last.
    pub(super) fn state(&self) -> Option<Arc<ControlState>> {
        self.newest.borrow().clone()
    }

    /// Tells a volume which snapshot names are free, and how often a rollback renews its marker.
    pub(super) fn prepare_snapshot(&self, volume: &Volume<impl SnapshotStore + 'static>) {
        let Some(state) = self.newest.borrow().clone() else { return };
        volume.set_deleted_snapshots(state.deleted_snapshots(volume.id()));
        // After each sixty-fourth of the volume, but between 2 MiB and 1 GiB.
        volume.allow_marker_renewal((volume.size_bytes() / 64).clamp(2 << 20, 1 << 30) / BLOCK_SIZE as u64);
    }

    /// Waits until these volumes have their labels and sizes.
    pub(super) async fn settle(&self, volumes: &[VolumeId]) -> Result<(), EngineError> {
        join_all(volumes.iter().map(|id| self.fit(*id))).await.into_iter().try_for_each(|done| done.map(drop))
    }

    /// Returns when the pool has the volume's newest label.
    pub(super) async fn store_label(&self, id: VolumeId) -> Result<(), EngineError> {
        loop {
            let Some(label) = self.pending_labels.borrow().get(&id).cloned() else { return Ok(()) };
            self.volumes.pool().set_settings(id, label.0.clone(), label.1.clone()).await?;
            let mut pending = self.pending_labels.borrow_mut();
            if pending.get(&id) == Some(&label) {
                pending.remove(&id);
            }
        }
    }

    /// Returns whether the volume has a new label or new settings.
    fn apply(&self, state: &ControlState, record: &Arc<VolumeRecord>) -> bool {
        let is_served = self.volumes.get(record.id).is_some();
        let mut applied = self.applied.borrow_mut();
        let before = applied.get(&record.id);
        if before.is_some_and(|before| before.is_served == is_served && before.record == *record) {
            return false;
        }
        let settings = VolumeSettings::of(record);
        let shape = |record: &VolumeRecord| (record.size_bytes, record.epoch, record.revision);
        if record.primary == self.node && before.is_none_or(|before| shape(&before.record) != shape(record)) {
            self.unfitted.borrow_mut().insert(record.id);
        }
        let spec = volume_spec(state, record);
        self.volumes.configure(&spec);
        // The pool's volume with this ID may be another one, unless it is served or an administrator has just changed it.
        let is_new = match before {
            Some(before) if before.is_served == is_served => {
                before.label != spec.label || before.settings != settings
            }
            _ => is_served,
        };
        let new_label = is_new.then(|| (spec.label.clone(), settings.clone()));
        applied.insert(record.id, Applied { record: record.clone(), label: spec.label, settings, is_served });
        new_label.map(|label| self.pending_labels.borrow_mut().insert(record.id, label)).is_some()
    }
}
