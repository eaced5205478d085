//! Retention windows, which let a volume be restored to any second of its last few hours.
//!
//! A volume's primary takes a *recovery point* in every second in which the volume is written, and drops those that are
//! older than the window (`gemel_volume` stores them; [`window`] decides what is due). A window that would
//! exceed the maximum number of recovery points uses a longer interval.
//!
//! A resync has to copy every recovery point that the other node lacks, and redundancy comes first. So recovery points
//! are taken less often when that node is down for long, are thinned out if it still lacks too many, and are rare
//! during its resync. When space is low, a window is thinned, and then shortened, before anything else gives way.

mod cuts;

mod window;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::{join, join_all};

use super::Refusal;
use super::core::Core;
use super::data_plane::DataPlane;
use super::retention::window::{Due, MAX_RESYNC_POINTS, MIN_POINTS, Progress, Relief, WindowUsage};
use super::snapshots::{Snapshots, refusal};
use super::volumes::Volumes;
use gemel_base::clocks::Clocks;
use gemel_base::sync::Mutex;
use gemel_base::units::VolumeId;
use gemel_cluster::name::VolumeName;
use gemel_cluster::state::Act;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::volume::{Redundancy, VolumeRecord};
use gemel_message::{Message, ToMessage, message};
use gemel_model::conditions::WindowFault;
use gemel_model::space::shedding_quota_bytes;
use gemel_node::engine::NewPoint;
use gemel_node::engine::{EngineReport, Request, WindowSpace};
use gemel_node::remembered::Remembered;
use gemel_peer::quorum::QuorumHandle;
use gemel_rpc::time::show_seconds;
use gemel_volume::{PruneRule, newer_half_since, recovery_point_interval_seconds};

/// Decides how long snapshots and recovery points are kept: retention windows, and deletion on request.
pub struct Retention {
    core: Arc<Core>,
    data_plane: Arc<DataPlane>,
    /// Takes recovery points in cuts.
    pub cuts: cuts::Cuts,
    snapshots: Arc<Snapshots>,
    volumes: Arc<Volumes>,
    /// Why the last recovery point of a volume has failed.
    point_failures: Mutex<BTreeMap<VolumeId, Message>>,
    window_faults: Mutex<BTreeMap<VolumeId, WindowFault>>,
    /// Where the windows begin that have lost recovery points for lack of space, in milliseconds since 1970.
    shortened: Remembered<BTreeMap<VolumeId, u64>>,
}

/// A volume that this node serves, and its window.
#[derive(Clone, Debug)]
struct VolumeWindow {
    id: VolumeId,
    name: VolumeName,
    /// Zero if the volume has no window.
    window_ms: u64,
    /// The interval between recovery points.
    interval_ms: u64,
    is_mirrored: bool,
    /// The other node is not in sync.
    is_behind: bool,
    /// Its contents are not worth a recovery point.
    is_partial: bool,
    quota_bytes: u64,
}

impl Retention {
    pub(super) fn new(
        core: &Arc<Core>,
        data_plane: &Arc<DataPlane>,
        snapshots: &Arc<Snapshots>,
        volumes: &Arc<Volumes>,
    ) -> Self {
        Self {
            core: core.clone(),
            data_plane: data_plane.clone(),
            cuts: cuts::Cuts::new(core, data_plane),
            snapshots: snapshots.clone(),
            volumes: volumes.clone(),
            point_failures: Mutex::default(),
            window_faults: Mutex::default(),
            shortened: core.remembered("shortened-windows.json"),
        }
    }

    /// Maintains the retention windows of the volumes that this node serves, until the task is cancelled.
    pub(crate) async fn keep_windows(&self, runner: &gemel_jobs::Runner<'_>) {
        let mut all_progress: BTreeMap<VolumeId, Progress> = BTreeMap::new();
        // Also those of the other node: a window that was seen and is gone has been turned off, and not lost.
        let mut seen_windows = BTreeSet::new();
        let mut ticks = (0..TICKS_PER_CHECK).cycle();
        runner
            .repeat(TICK, async || {
                let all: Vec<VolumeWindow> = self.core.look(|state| {
                    let has_had_one = |record: &&VolumeRecord| {
                        seen_windows.contains(&record.id) || state.window_in_effect(record).is_some()
                    };
                    seen_windows = state.live_volumes().filter(has_had_one).map(|record| record.id).collect();
                    state
                        .live_volumes()
                        .filter(|record| record.primary == self.core.node && !record.is_replica())
                        .map(|record| VolumeWindow::new(state, record))
                        .collect()
                });
                all_progress.retain(|id, _| all.binary_search_by_key(id, |kept| kept.id).is_ok());
                let now = self.snapshots.clocks();
                let is_ending = |kept: &VolumeWindow| {
                    all_progress.get(&kept.id).is_some_and(|progress| progress.is_ending(now, kept.window_ms))
                };
                let is_check = ticks.next() == Some(0) || all.iter().any(is_ending);
                let report = if is_check { self.data_plane.report().await.ok() } else { None };
                let is_due = |kept: &&VolumeWindow| kept.window_ms > 0 || report.is_some();
                // Run concurrently, so that a volume that waits for the other node delays the rest by at most that one
                // wait.
                let turns = all.iter().filter(is_due).map(async |kept| {
                    let mut progress = all_progress.get(&kept.id).copied().unwrap_or_default();
                    if seen_windows.contains(&kept.id) {
                        progress.finds_orphans(self.snapshots.clocks(), true, false);
                    }
                    progress.observe_quota(kept.quota_bytes);
                    self.keep_window(kept, &mut progress, report.as_deref()).await;
                    (kept.id, progress)
                });
                let (turns, ()) = join(join_all(turns), self.report_shortage(report.as_deref())).await;
                all_progress.extend(turns);
                let (clocks, mut failures) = (self.snapshots.clocks(), self.point_failures.lock());
                failures.retain(|id, _| all_progress.contains_key(id));
                let faults = all_progress
                    .iter()
                    .filter_map(|(id, progress)| Some((*id, progress.fault(clocks, failures.get(id))?)));
                *self.window_faults.lock() = faults.collect();
            })
            .await;
    }

    /// The windows that take no recovery points.
    pub(super) fn window_faults(&self) -> BTreeMap<VolumeId, WindowFault> {
        self.window_faults.lock().clone()
    }

    /// Where the windows begin that have lost recovery points. One is forgotten once it has its length again, or is off.
    pub(super) fn shortened_windows(&self) -> BTreeMap<VolumeId, u64> {
        let (state, mut shortened) = (self.core.state(), self.shortened.lock());
        shortened.retain(|id, since_ms| {
            let window = state
                .volume_by_id(*id)
                .filter(|record| !record.is_deleted())
                .and_then(|record| state.window_in_effect(record));
            window
                .is_some_and(|seconds| super::now_ms().abs_diff(*since_ms) / 1000 < u64::from(seconds.get()))
        });
        shortened.clone()
    }

    /// Does the work that is due for one window. Recovery points are thinned and expired only when there is a fresh
    /// `report`.
    async fn keep_window(&self, kept: &VolumeWindow, progress: &mut Progress, report: Option<&EngineReport>) {
        let clocks = self.snapshots.clocks();
        match progress.takes_points(clocks, kept.window_ms) {
            false => progress.ended(),
            true => self.take_recovery_point(kept, progress, clocks).await,
        }
        let Some(report) = report else { return };
        let resync = report.volume(kept.id).and_then(|volume| volume.part.as_ref()?.resync);
        progress.observe_replica(clocks, kept.is_behind, resync.is_some());
        let Some(volume) = report.volume(kept.id).filter(|volume| volume.moments > 0) else { return };
        let has_unneeded_points = volume.moments > self.snapshots.cloned_snapshots(kept.id).len() as u64;
        if progress.finds_orphans(clocks, kept.window_ms > 0, has_unneeded_points) {
            let message = message!("retention-window-lost", volume = kept.name);
            self.core.events.log_warning("window-lost", message, &[("volume", kept.name.to_string())]);
        }
        if let Some(common) = resync.and_then(|resync| resync.common)
            && volume.moments > MAX_RESYNC_POINTS as u64
        {
            self.drop_recovery_points(kept, PruneRule::Lacked { common, most: MAX_RESYNC_POINTS }).await;
        }
        let (is_short, used_bytes) = (self.is_short_of_space(kept, report).await, report.pool.used_bytes);
        let look = WindowUsage { window_ms: kept.window_ms, points: volume.moments, is_short, used_bytes };
        match progress.due(clocks, look) {
            Due::Nothing => {}
            Due::Thin(_) if self.discards_incoming_copies().await => {}
            Due::Thin(most) => {
                if self.thin(kept, most).await && progress.thinned(clocks, used_bytes) {
                    let message = message!("retention-window-thinned", volume = kept.name);
                    self.core.events.log_warning(
                        "window-thinned",
                        message,
                        &[("volume", kept.name.to_string())],
                    );
                }
            }
            Due::Drop(rule) => {
                if self.drop_recovery_points(kept, rule).await.is_some() {
                    progress.dropped(clocks);
                }
            }
        }
    }

    /// Takes a recovery point if one is due, and makes room if there is none.
    async fn take_recovery_point(&self, kept: &VolumeWindow, progress: &mut Progress, clocks: Clocks) {
        let is_due = !kept.is_partial && progress.is_point_due(clocks, kept.interval_ms);
        // On its own, a volume takes only the first point of a window, and those that the cuts could not.
        let is_in_cuts = self.cuts.plan(kept.id, progress.interval_ms(clocks, kept.interval_ms + SLACK_MS));
        let (due_ms, cloned) =
            ((is_due && !is_in_cuts).then_some(clocks.unix_ms), self.snapshots.cloned_snapshots(kept.id));
        let asked = self
            .data_plane
            .ask(|reply| Request::TakeRecoveryPoint(kept.id, NewPoint::Due(due_ms), cloned, reply))
            .await;
        let volume = &kept.name;
        let evidence = [("volume", volume.to_string())];
        let is_open = match asked {
            Ok(space) => Ok(self.make_room(kept, progress, space).await),
            Err(error) => Err(refusal(volume, "", error)),
        };
        match is_open {
            Ok(false) => {
                if progress.ran_out_of_space(clocks) {
                    self.drop_recovery_points(kept, PruneRule::All).await;
                    self.shortened.update(|all| all.insert(kept.id, clocks.unix_ms));
                    self.core.events.log_warning(
                        "window-closed",
                        message!("retention-window-closed", volume),
                        &evidence,
                    );
                }
            }
            Ok(true) => {
                if is_due && progress.taken(clocks) {
                    self.shortened.update(|all| all.insert(kept.id, clocks.unix_ms));
                    self.core.events.log_info(
                        "window-opened",
                        message!("retention-window-reopened", volume),
                        &evidence,
                    );
                }
            }
            // The volume is being opened or moved, so nothing writes to it.
            Err(Refusal::Elsewhere(why)) => tracing::debug!(%volume, %why, "no recovery point taken"),
            Err(why) => {
                self.point_failures.lock().insert(kept.id, why.to_message());
                if progress.failed(clocks) {
                    let message = message!("retention-window-stuck", volume, reason = why);
                    self.core.events.log_warning("window-stuck", message, &evidence);
                }
            }
        }
    }

    /// Takes the next step if a window lacks space. Returns false if only closing it is left.
    async fn make_room(&self, kept: &VolumeWindow, progress: &mut Progress, space: WindowSpace) -> bool {
        let relief = match space {
            WindowSpace::Sufficient => progress.relief(None),
            WindowSpace::Lacking(halvings) => progress.relief(Some(halvings)),
            WindowSpace::Exhausted => Relief::Close,
        };
        match relief {
            Relief::Thin if !self.discards_incoming_copies().await => _ = self.thin(kept, MIN_POINTS).await,
            Relief::Shorten => _ = self.shorten(kept).await,
            _ => {}
        }
        relief != Relief::Close
    }

    /// Whether this pool is short of space, and has had incoming copies to give up.
    async fn discards_incoming_copies(&self) -> bool {
        self.data_plane.is_pool_short_of_space().await && self.volumes.discard_incoming_copies().await
    }

    /// Returns whether anything was dropped.
    async fn thin(&self, kept: &VolumeWindow, most: usize) -> bool {
        self.drop_recovery_points(kept, PruneRule::Beyond(most)).await.is_some_and(|dropped| dropped > 0)
    }

    /// Drops the older half of a window. `None` if nothing was dropped.
    async fn shorten(&self, kept: &VolumeWindow) -> Option<()> {
        let points = self.data_plane.recovery_points(kept.id).await.ok()?;
        let since_ms = newer_half_since(&points)?;
        self.drop_recovery_points(kept, PruneRule::Before(since_ms)).await.filter(|dropped| *dropped > 0)?;
        self.shortened.update(|all| all.insert(kept.id, since_ms));
        let message =
            message!("retention-window-shortened", volume = kept.name, since = show_seconds(since_ms));
        self.core.events.log_warning("window-shortened", message, &[("volume", kept.name.to_string())]);
        Some(())
    }

    /// Drops recovery points that no clone needs. Returns how many, or `None` on failure.
    async fn drop_recovery_points(&self, kept: &VolumeWindow, rule: PruneRule) -> Option<usize> {
        // The lock keeps them from being cloned meanwhile.
        let _change_lock = self.core.change_lock().await;
        if self.core.state().is_being_cloned(kept.id) {
            return None;
        }
        let needed = self.snapshots.cloned_snapshots(kept.id);
        let dropped =
            self.data_plane.ask(|reply| Request::DropRecoveryPoints(kept.id, rule, needed, reply)).await;
        dropped
            .inspect_err(|error| tracing::debug!(volume = %kept.name, %error, "cannot drop recovery points"))
            .ok()
    }

    /// Whether the window should be thinned.
    async fn is_short_of_space(&self, kept: &VolumeWindow, report: &EngineReport) -> bool {
        let over_quota = |report: &EngineReport| {
            let Some(own) = report.volume(kept.id).filter(|_| kept.quota_bytes > 0) else { return 0 };
            let data_bytes = own.used_bytes.min(report.outlook.stored_bytes(own));
            (own.used_bytes + own.snapshot_bytes + 1)
                .saturating_sub(shedding_quota_bytes(kept.quota_bytes, data_bytes))
        };
        let over_quota_now =
            || async { self.data_plane.report().await.map_or(0, |report| over_quota(&report)) };
        kept.is_mirrored && self.core.quorum().is_some_and(QuorumHandle::is_peer_short_of_space)
            || self.is_pool_short(report).await
            || over_quota(report) > 0 && self.data_plane.certain(over_quota_now).await > 0
    }

    /// Whether this node's pool has certainly reached its error threshold, without the deleted volumes.
    async fn is_pool_short(&self, report: &EngineReport) -> bool {
        let (_, error) = self.core.state().settings().space_thresholds_percent();
        u128::from(report.pool.used_bytes) * 100 >= u128::from(report.pool.capacity_bytes) * u128::from(error)
            && self.data_plane.certain_excess_bytes().await > 0
    }

    /// Has the other node thin its windows if this pool is short of space. Only a volume's primary can drop recovery points.
    async fn report_shortage(&self, report: Option<&EngineReport>) {
        let Some((quorum, report)) = self.core.quorum().zip(report) else { return };
        let has_windows = self.core.look(|state| {
            state.live_volumes().any(|record| {
                record.redundancy == Redundancy::Mirrored
                    && record.primary != self.core.node
                    && state.window_in_effect(record).is_some()
            })
        });
        let is_short =
            has_windows && self.is_pool_short(report).await && !self.volumes.discard_incoming_copies().await;
        quorum.lease().set_short_of_space(is_short);
    }
}

impl VolumeWindow {
    fn new(state: &ControlState, record: &VolumeRecord) -> Self {
        let window_ms = state.window_in_effect(record).map_or(0, |seconds| u64::from(seconds.get()) * 1000);
        let interval_ms = recovery_point_interval_seconds(window_ms / 1000) * 1000 - SLACK_MS;
        Self {
            id: record.id,
            name: record.name.clone(),
            window_ms,
            interval_ms,
            is_mirrored: record.redundancy == Redundancy::Mirrored,
            is_behind: record.redundancy == Redundancy::Mirrored && record.in_sync.len() < 2,
            is_partial: !state.allows(record, Act::Capture),
            quota_bytes: record.quota_in_effect(),
        }
    }
}

/// How often to check what is due; also the shortest interval between recovery points.
const TICK: Duration = Duration::from_secs(1);
/// How early a tick may fire.
const SLACK_MS: u64 = 100;
/// Ticks between checks of free space and of expired recovery points.
const TICKS_PER_CHECK: u64 = 5;
