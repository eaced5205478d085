//! Brings the pool in line with the control state: reports what it holds, opens this node's local volumes, and frees the purged ones.
//! [`super::follower`] applies the volumes' settings, and [`super::mirrored`] opens the mirrored ones.
//!
//! Guarantees: nothing is opened or freed before the pool has been reported. Only a tombstone frees a volume; one that has no
//! record is left alone. What has failed is tried again, and holds up no other volume.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use futures::future::{join, join_all};
use tokio::time::Instant;

use super::DataThread;
use gemel_base::units::VolumeId;
use gemel_cluster::state::VolumeKind;
use gemel_cluster::state::job::JobKind;
use gemel_cluster::state::volume::{MAX_VOLUME_BYTES, VolumeRecord};
use gemel_message::{Message, ToMessage, message};
use gemel_node::control_requests::ControlRequest;
use gemel_node::engine::{EngineError, Following, Reply, VolumeFailures};
use gemel_node::event_log::EventReporter;
use gemel_node::volume_spec::volume_spec;
use gemel_store_api::source::ForeignDisk;

/// What the earlier passes have left.
pub(super) struct Reconciler {
    events: EventReporter,
    has_reported: Cell<bool>,
    /// The state by which the rollbacks were last paced. That looks at every volume, and one call follows a state several times.
    paced_index: Cell<Option<u64>>,
    pub(super) is_stopping: Cell<bool>,
    /// With the time of the last attempt, and whether that was to free the volume.
    failures: RefCell<BTreeMap<VolumeId, (Message, Instant, bool)>>,
}

/// The work of one pass.
#[derive(Default, PartialEq)]
struct Due {
    is_report_due: bool,
    /// Clones before their origins.
    to_free: Vec<VolumeId>,
    to_open: Vec<VolumeId>,
}

impl Reconciler {
    pub(super) fn new(events: EventReporter) -> Self {
        Self {
            events,
            has_reported: Cell::default(),
            paced_index: Cell::default(),
            is_stopping: Cell::default(),
            failures: RefCell::default(),
        }
    }

    pub(super) fn failures(&self) -> VolumeFailures {
        self.failures.borrow().iter().map(|(id, (reason, ..))| (*id, reason.clone())).collect()
    }

    /// Returns whether the reason is a new one.
    fn note_failure(&self, id: VolumeId, reason: Message, is_freeing: bool) -> bool {
        let before = self.failures.borrow_mut().insert(id, (reason.clone(), Instant::now(), is_freeing));
        before.is_none_or(|(before, ..)| before != reason)
    }
}

impl DataThread {
    pub(super) fn follow(self: &Rc<Self>, following: Following, mut reply: Reply<VolumeFailures>) {
        let Following { state, chap, sources, repairable, dispensable, labelled, awaits_pool, usable } =
            following;
        self.follower.follow(&state);
        chap.into_iter().for_each(|source| self.follower.set_chap_source(source));
        for (id, source) in sources {
            self.pool
                .store()
                .attach_source(id, source.map(|source| Rc::from(source as Box<dyn ForeignDisk>)));
        }
        repairable.into_iter().for_each(|id| drop(gemel_threads::spawn_local(self.clone().repair_map(id))));
        self.pace_jobs();
        let (thread, drained) = (self.clone(), self.server.revocations_drained());
        gemel_threads::spawn_local(async move {
            let stored = async {
                if awaits_pool {
                    thread.reconcile().await?;
                }
                if let Some(id) = dispensable {
                    thread.free_replica(id).await?;
                }
                thread.follower.settle(&labelled).await
            };
            let (_, stored) = join(drained, stored).await;
            let is_usable = |id| {
                thread
                    .volumes
                    .get(id)
                    .is_some_and(|served| served.unit.serves() || served.unit.is_forwarding())
            };
            while !usable.is_none_or(is_usable)
                && tokio::time::timeout(USABLE_POLL, reply.closed()).await.is_err()
            {}
            drop(reply.send(stored.map(|()| thread.reconciler.failures())));
        });
    }

    pub(super) async fn keep_reconciling(self: Rc<Self>) {
        loop {
            self.pace_jobs();
            if self.mirrored.as_ref().is_none_or(|mirrored| mirrored.has_majority())
                && let Err(error) = self.reconcile().await
            {
                tracing::debug!(%error, "cannot bring the pool in line with the control state");
                tokio::time::sleep(RETRY_DELAY).await;
            }
            if tokio::time::timeout(RETRY_DELAY, self.follower.changed.notified()).await.is_err() {
                // A rollback may have begun without a change of the state.
                self.reconciler.paced_index.set(None);
            }
        }
    }

    /// Takes one pass, for a state at least as new as the present one. A single volume's failure is only noted.
    pub(super) async fn reconcile(&self) -> Result<(), EngineError> {
        if self.due() == Due::default() {
            return Ok(());
        }
        let turn = self.turn().await?;
        if self.due().is_report_due {
            self.report_pool().await?;
        }
        self.free(self.due().to_free).await?;
        let mut new = self.due().to_open;
        new.retain(|id| !self.reconciler.failures.borrow().contains_key(id));
        // One change of the control state begins the epochs of a batch, so one volume can fail it.
        for batch in new.chunks(MAX_BATCH).filter(|batch| batch.len() > 1) {
            self.open(batch).await;
        }
        drop(turn);
        // Each may wait for the quorum in vain, so a repair of the pool or a stop can come in between.
        for id in self.due().to_open {
            let _turn = self.turn().await?;
            if self.due().to_open.contains(&id) {
                self.open_alone(id).await;
            }
        }
        Ok(())
    }

    /// Waits until nothing else changes the pool. Fails once the data plane stops.
    async fn turn(&self) -> Result<impl Sized, EngineError> {
        let turn = self.changes.lock().await;
        if self.reconciler.is_stopping.get() { Err(EngineError::Ended) } else { Ok(turn) }
    }

    fn due(&self) -> Due {
        let (Some(state), node) = (self.follower.state(), &self.follower.node) else { return Due::default() };
        let is_awaited = state.volumes_of(VolumeKind::InRecovery).any(|record| record.awaits_report_of(node));
        let purged = state.tombstones().filter(|(_, tombstone)| tombstone.awaiting.contains(node));
        let mut to_free = Vec::from_iter(purged.map(|(id, _)| id));
        // A clone has a higher ID than its origin.
        to_free.reverse();
        let is_closed = |record: &&VolumeRecord| {
            record.primary == *node && record.recovery.is_none() && !self.volumes.is_local(record.id)
        };
        let mut to_open =
            Vec::from_iter(state.volumes_of(VolumeKind::Local).filter(is_closed).map(|record| record.id));
        let mut failures = self.reconciler.failures.borrow_mut();
        failures.retain(|id, (.., is_freeing)| if *is_freeing { &to_free } else { &to_open }.contains(id));
        let is_ready = |id: &VolumeId| failures.get(id).is_none_or(|(_, at, _)| at.elapsed() >= RETRY_DELAY);
        to_free.retain(is_ready);
        to_open.retain(is_ready);
        let is_report_due = state.takes_pool_reports() && (is_awaited || !self.reconciler.has_reported.get());
        Due { is_report_due, to_free, to_open }
    }

    pub(super) async fn report_pool(&self) -> Result<(), EngineError> {
        let mut inventory = self.pool.inventory();
        // A recovery must hide none of the data of a copy without a label.
        for (id, stored) in inventory.volumes.iter_mut().filter(|(_, stored)| stored.label.is_none()) {
            // One damaged map must not keep all other volumes offline.
            stored.copy.size_bytes = self.data_end(*id).await.unwrap_or_else(|error| {
                tracing::warn!(volume = id.0, %error, "cannot find the end of the volume's data; a recovery gives it the largest size");
                MAX_VOLUME_BYTES
            });
        }
        let stored =
            |id: &VolumeId| (*id, (self.pool.settings(*id), self.pool.store().volume_saved_bytes(*id) > 0));
        let settings = inventory.volumes.keys().map(stored).collect();
        let state =
            self.volumes.control.ask(|reply| ControlRequest::ReportPool(inventory, settings, reply)).await?;
        self.reconciler.has_reported.set(true);
        self.follower.follow(&state);
        let (pool, node) = (self.pool.clone(), self.follower.node.clone());
        // In the background, because it may need the space that is freed next. Opening a volume stores its label too.
        gemel_threads::spawn_local(async move {
            // A copy that is yet to be reported must not take the record's size.
            let reported = state.volumes().filter(|record| !record.awaits_report_of(&node));
            join_all(reported.map(|record| pool.set_label(record.id, state.label(record)))).await;
        });
        Ok(())
    }

    async fn free(&self, volumes: Vec<VolumeId>) -> Result<(), EngineError> {
        let mut freed = Vec::new();
        for id in volumes {
            match self.close_and_free(id).await {
                Ok(()) => freed.push(id),
                Err(error) => _ = self.reconciler.note_failure(id, error.to_message(), true),
            }
        }
        if !freed.is_empty() {
            self.follower
                .follow(&self.volumes.control.ask(|reply| ControlRequest::VolumesFreed(freed, reply)).await?);
        }
        Ok(())
    }

    async fn free_replica(&self, id: VolumeId) -> Result<(), EngineError> {
        self.volumes.until_not_mirrored(id).await?;
        self.close_and_free(id).await?;
        self.pool.store().release_id(id).await.map_err(|error| EngineError::Failed(error.to_message()))
    }

    async fn close_and_free(&self, id: VolumeId) -> Result<(), EngineError> {
        self.server.end_sessions_of(id).await;
        self.volumes.close(id).await;
        self.pool.delete_volume(id).await
    }

    async fn open(&self, volumes: &[VolumeId]) -> Vec<(String, Message)> {
        let Some(state) = self.follower.state() else { return Vec::new() };
        let specs = volumes.iter().filter_map(|id| Some(volume_spec(&state, state.volume_by_id(*id)?)));
        let failures = self.volumes.open(specs.collect()).await;
        self.follower.follow_again(&BTreeSet::from_iter(volumes.iter().copied()));
        failures
    }

    async fn open_alone(&self, id: VolumeId) {
        match self.open(&[id]).await.pop() {
            None => _ = self.reconciler.failures.borrow_mut().remove(&id),
            Some((volume, error)) if self.reconciler.note_failure(id, error.clone(), false) => {
                self.reconciler.events.log_error(
                    "volume-offline",
                    message!("volume-open-failed", volume, error),
                    &[],
                );
            }
            Some(_) => {}
        }
    }

    /// Gives the work in the pool and in the volumes its pauses, limits and saved cursors.
    fn pace_jobs(&self) {
        let Some(state) = self.follower.state() else { return };

        let own = state.nodes().find(|(name, _)| **name == self.follower.node);
        self.pool.set_paces(|kind, run| {
            state.pace(kind.on(own.map_or(1, |(_, node)| node.portal_group_tag), run))
        });
        let index = Some(state.applied_index());
        if self.reconciler.paced_index.replace(index) == index {
            return;
        }
        for volume in self.volumes.rolling_back() {
            if let Some((mark, cursor)) = state.volume_by_id(volume.id()).and_then(|record| record.rollback) {
                volume.resume_rollback(mark, cursor);
            }
            let Some(status) = volume.rollback_status() else { continue };
            volume
                .limit_rollback(state.pace(JobKind::Rollback.of(volume.id(), status.run())).bytes_per_second);
            // The rollback may have begun on the other node, or before a restart.
            self.follower.prepare_snapshot(&volume);
        }
    }

    /// Has the other node replace the damaged parts of this node's map of a volume, after moving the volume there.
    async fn repair_map(self: Rc<Self>, id: VolumeId) {
        let Some(mirrored) = &self.mirrored else { return };
        if self.device(id).is_ok() && mirrored.node().report(id).is_none() {
            // A local volume has no copy to be repaired from. A failure is left to the next time.
            return drop(self.pool.unblock_merges(id).await);
        }
        let is_leaving = mirrored.node().hand_over(id, message!("handover-for-map-repair"));
        // Failback would return the volume before the next attempt.
        let deadline = Instant::now() + if is_leaving { HANDOVER_TIMEOUT } else { Duration::ZERO };
        while !mirrored.node().resync_damaged_map(id) && Instant::now() < deadline {
            tokio::time::sleep(HANDOVER_POLL).await;
        }
    }
}

const RETRY_DELAY: Duration = Duration::from_secs(1);
const MAX_BATCH: usize = 1024;
const USABLE_POLL: Duration = Duration::from_millis(1);
const HANDOVER_POLL: Duration = Duration::from_millis(50);
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(30);
