//! The control thread's link to the data plane: requests, the last reports, and keeping it in step with the control state.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use super::Refusal;
use super::core::Core;
use super::secrets::Secrets;
use crate::disk_records::DiskRecords;
use crate::opaque::Opaque;
use gemel_base::sync::Mutex;
use gemel_base::units::VolumeId;
use gemel_cluster::state::ControlState;
use gemel_message::message;
use gemel_model::space::{copying_floor, floor, unused_reservations};
use gemel_node::disks::ScrubProgress;
use gemel_node::engine::Recount;
use gemel_node::engine::{
    AccessRules, ChapRule, EngineError, EngineHandle, EngineReport, PoolReport, Reply, Request,
};
use gemel_node::engine::{Following, ReportScope, RoomQuery, VolumeFailures, VolumeSnapshot};
use gemel_node::internal_requests::{ChapSource, PoolOutlook};
use gemel_node::volume_access::volume_access;
use gemel_store_api::space::Headroom;
use gemel_volume::RecoveryPoint;

/// The link to the data plane.
pub struct DataPlane {
    core: Arc<Core>,
    secrets: Arc<Secrets>,
    engine: Opaque<EngineHandle>,
    /// The credentials as of the last time that the data plane was told to take them.
    sent_chap: Opaque<Mutex<Option<Vec<ChapRule>>>>,
    /// The pool and its outlook in the last report.
    pool: Opaque<Mutex<(PoolReport, Arc<PoolOutlook>)>>,
    /// The unused reservations in that report, except those of volumes that a background copy fills.
    reserved_bytes: Opaque<Mutex<u64>>,
    is_stopping: AtomicBool,
    pub(crate) disk_records: DiskRecords,
}

impl DataPlane {
    pub(super) fn new(core: &Arc<Core>, secrets: &Arc<Secrets>, engine: EngineHandle) -> Self {
        Self {
            core: core.clone(),
            secrets: secrets.clone(),
            engine: engine.into(),
            sent_chap: Mutex::default().into(),
            pool: Mutex::default().into(),
            reserved_bytes: Mutex::default().into(),
            is_stopping: AtomicBool::new(false),
            disk_records: DiskRecords::load(core.records.path()),
        }
    }

    /// Sends a request, and waits for the reply.
    pub(super) async fn ask<T>(&self, make: impl FnOnce(Reply<T>) -> Request) -> Result<T, EngineError> {
        self.engine.ask(make).await
    }

    /// The queue of requests, for a stream that outlives its call.
    pub(super) fn handle(&self) -> EngineHandle {
        self.engine.clone()
    }

    /// Counts the space of deleted volumes as free, and removes them from a report.
    fn hide_deleted(&self, report: &mut EngineReport) {
        let deleted: BTreeSet<VolumeId> =
            self.core.state().disposable_volumes().map(|record| record.id).collect();
        let hidden = report.volumes.extract_if(.., |volume| deleted.contains(&volume.id));
        report.pool.deleted_bytes = hidden.map(|volume| report.outlook.stored_bytes(&volume)).sum();
        report.pool.used_bytes = report.pool.used_bytes.saturating_sub(report.pool.deleted_bytes);
    }

    fn note_reservations(&self, report: &EngineReport) {
        let state = self.core.state();
        let all = unused_reservations(&state, &self.core.node, report);
        let others = all.into_iter().filter(|(record, _)| record.detach.is_none() && !record.is_migrating());
        *self.reserved_bytes.lock() = others.map(|(_, bytes)| bytes).sum();
    }

    /// The access rules with which the data plane starts.
    pub fn access_rules(&self) -> AccessRules {
        let state = self.core.state();
        let volumes = state.volumes().map(|record| (record.id, volume_access(&state, record))).collect();
        AccessRules { volumes, chap: self.secrets.chap_rules(&state) }
    }

    /// Asks the data plane for its current report, in which deleted volumes do not count.
    pub async fn report(&self) -> Result<Box<EngineReport>, Refusal> {
        let mut report = self.raw_report(ReportScope::All).await?;
        self.hide_deleted(&mut report);
        self.note_reservations(&report);
        self.disk_records.complete(&mut report.pool.disks);
        if let Some(disk) =
            report.pool.disks.iter().find(|disk| disk.state == gemel_node::engine::DiskState::Rebuilding)
        {
            self.core.set_ending(gemel_jobs::JobKind::Rebuild, self.core.node.as_str(), &disk.id);
        }
        *self.pool.lock() = (report.pool.clone(), report.outlook.clone());
        Ok(report)
    }

    /// A report as the data plane gives it, with the deleted volumes.
    pub(super) async fn raw_report(&self, scope: ReportScope) -> Result<Box<EngineReport>, EngineError> {
        self.ask(|reply| Request::Report(scope, reply)).await
    }

    /// Has the data plane follow the control state as it is now, with these additions.
    pub(crate) async fn follow(&self, following: Following) -> Result<VolumeFailures, Refusal> {
        let state = self.core.state();
        let rules = self.secrets.chap_rules(&state);
        self.secrets.report_unreadable_secrets(&rules);
        // They also change without the state, when the key that decrypts them is put back.
        let chap = (self.sent_chap.lock().as_ref() != Some(&rules)).then(|| {
            let secrets = self.secrets.clone();
            Arc::new(move |state: &ControlState| secrets.chap_rules(state)) as ChapSource
        });
        let followed =
            self.engine.start(|reply| Request::Follow(Following { state, chap, ..following }, reply)).await?;
        *self.sent_chap.lock() = Some(rules);
        Ok(followed.await.map_err(|_| EngineError::Ended)??)
    }

    /// Waits until the data plane has followed the control state as it is now, and hosts that have lost access can change
    /// nothing. It does not wait for the pool.
    pub async fn catch_up(&self) -> Result<(), Refusal> {
        self.follow(Following::default()).await.map(drop)
    }

    /// Also waits until the pool is reported, has opened its local volumes and has freed the purged ones, or has failed to.
    pub(super) async fn reconcile(&self) -> Result<VolumeFailures, Refusal> {
        self.follow(Following { awaits_pool: true, ..Following::default() }).await
    }

    /// Waits until the control state has this entry and the data plane has followed it, and until hosts can use `usable`
    /// through this node.
    pub async fn catch_up_with(&self, index: u64, usable: Option<VolumeId>) -> Result<(), Refusal> {
        let has_entry = |state: &ControlState| state.applied_index() >= index;
        let late = || Refusal::Unknown(message!("change-not-confirmed", node = self.core.node));
        if let Some(quorum) = self.core.quorum()
            && !quorum.state_becomes(CATCH_UP_TIMEOUT, has_entry).await
        {
            return Err(late());
        }
        self.catch_up().await?;
        let waited =
            tokio::time::timeout(CATCH_UP_TIMEOUT, self.follow(Following { usable, ..Following::default() }));
        if usable.is_some() { waited.await.map_err(|_| late())?.map(drop) } else { Ok(()) }
    }

    /// Waits until the pool has stored the current labels of these volumes.
    pub(super) async fn store_labels(&self, labelled: Vec<VolumeId>) -> Result<(), Refusal> {
        if labelled.is_empty() {
            return Ok(());
        }
        self.follow(Following { labelled, ..Following::default() }).await.map(drop)
    }

    pub(super) async fn ask_outlook(&self) -> Result<Arc<PoolOutlook>, EngineError> {
        Ok(self.raw_report(ReportScope::None).await?.outlook)
    }

    /// The snapshots of a served volume, oldest first.
    pub(super) async fn snapshots(&self, id: VolumeId) -> Result<Vec<VolumeSnapshot>, EngineError> {
        self.engine.snapshots(id).await
    }

    pub(super) async fn set_aside(&self, id: VolumeId) -> Result<Vec<VolumeSnapshot>, EngineError> {
        Ok(self.raw_report(ReportScope::One(id)).await?.set_aside)
    }

    /// The window of a served volume, oldest first.
    pub(super) async fn recovery_points(&self, id: VolumeId) -> Result<Vec<RecoveryPoint>, EngineError> {
        Ok(self.ask(|reply| Request::RecoveryPoints(id, None, reply)).await?.0)
    }

    /// The pool's capacity, and the space that is neither used nor reserved. `None` while that is unknown.
    pub(super) async fn headroom(&self) -> Result<Option<Headroom>, EngineError> {
        Ok(self.ask(|reply| Request::Room(RoomQuery::default(), reply)).await?.headroom)
    }

    /// The current outlook, unless the data plane hangs.
    pub(super) async fn outlook_in_time(&self) -> Option<Arc<PoolOutlook>> {
        let asked = tokio::time::timeout(REPORT_TIMEOUT, self.ask_outlook()).await;
        asked.ok().and_then(Result::ok)
    }

    /// What is known while the data plane is not asked, or does not answer.
    pub(super) fn last_report(&self) -> EngineReport {
        let (pool, outlook) = self.pool.lock().clone();
        EngineReport { is_silent: true, pool, outlook, ..EngineReport::default() }
    }

    /// The scrub as of the last report.
    pub(super) fn last_scrub(&self) -> ScrubProgress {
        self.pool.lock().0.scrub.clone()
    }

    /// The outlook that came with the last report.
    pub fn outlook(&self) -> Arc<PoolOutlook> {
        self.pool.lock().1.clone()
    }

    /// Whether the pool is offline, other than on an administrator's request.
    pub async fn has_pool_failed(&self) -> bool {
        let report = self.raw_report(ReportScope::None).await;
        report.is_ok_and(|report| report.pool.offline && !report.outlook.is_stopped_on_request)
    }

    /// Records that the shutdown has begun. From then on the data plane does not respond.
    pub fn begin_stop(&self) {
        self.is_stopping.store(true, std::sync::atomic::Ordering::Relaxed);
    }

    /// Whether the process is shutting down.
    pub(super) fn is_stopping(&self) -> bool {
        self.is_stopping.load(std::sync::atomic::Ordering::Relaxed)
    }

    /// Whether the used space has reached the error threshold, or the pool is nearly full, and compression cannot change that.
    /// That is an estimate, on which nothing may be deleted.
    pub(super) async fn is_pool_short_of_space(&self) -> bool {
        self.excess_bytes().await > 0
    }

    /// The free space at which copies into a pool of this size wait.
    pub(super) fn copying_floor(&self, capacity_bytes: u64) -> u64 {
        copying_floor(&self.core.state(), capacity_bytes, *self.reserved_bytes.lock())
    }

    /// The space that a background copy may take now. Zero if it has to wait.
    pub(super) async fn room_for_copies(&self) -> u64 {
        let Ok(Some(room)) = self.headroom().await else { return u64::MAX };
        let floor = self.copying_floor(room.capacity_bytes);
        match room.free_bytes.saturating_sub(floor) {
            0 => u64::from(self.shortage_bytes(floor + 1).await == 0),
            bytes => bytes,
        }
    }

    /// The space to free so that the pool is no longer short of space.
    pub(super) async fn excess_bytes(&self) -> u64 {
        let Ok(Some(room)) = self.headroom().await else { return 0 };
        let least_free = floor(&self.core.state(), room.capacity_bytes, 0);
        if room.free_bytes > least_free { 0 } else { self.shortage_bytes(least_free + 1).await }
    }

    /// The part of `excess` that is certain. Space counts as used for a while after it was overwritten or deleted, so the pool
    /// counts again before anything gives way. Zero until that has ended.
    pub(super) async fn certain<F: Future<Output = u64>>(&self, excess: impl Fn() -> F) -> u64 {
        if excess().await == 0 {
            return 0;
        }
        let Some(overcount_bytes) = self.overcount_bytes().await else { return 0 };
        excess().await.saturating_sub(overcount_bytes)
    }

    /// The part of [`Self::excess_bytes`] that is certain.
    pub(super) async fn certain_excess_bytes(&self) -> u64 {
        self.certain(|| self.excess_bytes()).await
    }

    /// By how much the counts of used space may be too high. `None` until a recount, which this starts, has ended.
    pub(super) async fn overcount_bytes(&self) -> Option<u64> {
        self.recount(Recount::Bound).await.ok()?.overcount_bytes
    }

    async fn recount(&self, recount: Recount) -> Result<gemel_node::engine::Room, EngineError> {
        self.ask(|reply| Request::Room(RoomQuery { recount: Some(recount), ..RoomQuery::default() }, reply))
            .await
    }

    /// What the pool lacks to have `free_bytes` free, beyond what compression is about to free.
    pub(super) async fn shortage_bytes(&self, free_bytes: u64) -> u64 {
        let query = RoomQuery { wanted_bytes: free_bytes, ..RoomQuery::default() };
        self.ask(|reply| Request::Room(query, reply)).await.map_or(0, |room| room.shortage_bytes)
    }

    /// Starts to compress if that could free `bytes`. Returns whether either node is compressing to free space.
    pub async fn free_by_compression(&self, bytes: u64) -> bool {
        let Ok(Some(room)) = self.headroom().await else { return false };
        self.shortage_bytes(room.free_bytes + bytes).await == 0
            || self.ask_outlook().await.is_ok_and(|outlook| outlook.is_freeing_space)
    }

    /// Has the pool recount its space. A failure is only logged.
    pub async fn recount_space(&self) {
        if let Err(error) = self.recount(Recount::Exact).await {
            tracing::debug!(%error, "cannot recount the pool's space");
        }
    }

    /// The data plane's report, for read-only callers. If the data plane hangs or the node is stopping, returns an
    /// empty report with the pool's last known state, so that the pool's alerts stay active.
    pub async fn report_in_time(&self) -> Result<Box<EngineReport>, Refusal> {
        match tokio::time::timeout(REPORT_TIMEOUT, self.report()).await {
            Ok(Ok(report)) => Ok(report),
            Ok(Err(refusal)) if !self.is_stopping() => Err(refusal),
            _ => Ok(self.last_report().into()),
        }
    }

    /// Like [`Self::report_in_time`], for callers that cannot use stale data: refuses if the data plane hangs.
    pub(super) async fn current_report(&self) -> Result<Box<EngineReport>, Refusal> {
        let report = self.report_in_time().await?;
        if report.is_silent { Err(Refusal::Silent(self.core.not_responding_message())) } else { Ok(report) }
    }
}

/// How long a read-only call waits for the data plane. Shorter than the timeout with which the other node asks for the
/// status.
pub(super) const REPORT_TIMEOUT: Duration = Duration::from_millis(1500);
/// How long a node may take to apply a committed change.
pub const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);
