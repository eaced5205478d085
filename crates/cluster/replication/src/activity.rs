//! What a node's replicator is doing, for status and metrics. None of it is durable.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Failure;
use gemel_base::sync::Mutex;
use gemel_base::units::VolumeId;

/// The activity of each volume that the node serves.
// A lock because the status is built on another thread; held only to copy or change one value.
#[derive(Clone, Default)]
pub struct Activities(Arc<Mutex<BTreeMap<VolumeId, Activity>>>, Arc<gemel_jobs::Progress>);

/// The activity of one volume.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Activity {
    /// The transfer in progress.
    pub transfer: Option<Transfer>,
    /// The last complete transfer, since its last resumption.
    pub last_transfer: Option<Transfer>,
    /// Why the last attempt failed.
    pub problem: Option<Failure>,
    /// When it failed, in milliseconds since the Unix epoch.
    pub problem_unix_ms: u64,
    /// The number of requested transfers when that attempt began.
    pub problem_requests: u64,
    /// Whether the remote has answered this node about the volume.
    pub is_confirmed: bool,
    /// Whether attempts have failed, without progress, for longer than a restart or a failover explains.
    pub is_overdue: bool,
    /// Bytes sent or received since the process started.
    pub wire_bytes: u64,
}

/// The progress of a transfer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Transfer {
    /// When it started or resumed, in milliseconds since the Unix epoch.
    pub started_unix_ms: u64,
    /// How long it has run.
    pub elapsed_ms: u64,
    /// The offset that it has reached.
    pub position_bytes: u64,
    /// The size of the volume.
    pub size_bytes: u64,
    /// Volume data transferred.
    pub data_bytes: u64,
    /// The same after compression, with headers.
    pub wire_bytes: u64,
    /// Whether the two ends have no common snapshot, and compare their data instead.
    pub is_full: bool,
}

impl Activities {
    /// The activity of a volume.
    pub fn of(&self, volume: VolumeId) -> Activity {
        self.0.lock().get(&volume).cloned().unwrap_or_default()
    }

    /// That of the runner.
    pub(super) fn progress(&self) -> &gemel_jobs::Progress {
        &self.1
    }

    pub(super) fn update(&self, volume: VolumeId, change: impl FnOnce(&mut Activity)) {
        change(self.0.lock().entry(volume).or_default());
    }

    pub(super) fn retain(&self, keep: impl Fn(VolumeId) -> bool) {
        self.0.lock().retain(|volume, _| keep(*volume));
    }

    pub(super) fn begin(&self, volume: VolumeId, transfer: Transfer) {
        self.update(volume, |activity| activity.transfer = Some(transfer));
    }

    /// Counts a frame that ends at `position_bytes`.
    pub(super) fn advance(
        &self,
        volume: VolumeId,
        position_bytes: u64,
        (data, wire): (u64, u64),
        now_ms: u64,
    ) {
        self.update(volume, |activity| {
            activity.wire_bytes += wire;
            activity.is_overdue = false;
            if let Some(transfer) = &mut activity.transfer {
                transfer.position_bytes = position_bytes;
                transfer.data_bytes += data;
                transfer.wire_bytes += wire;
                transfer.elapsed_ms = now_ms.saturating_sub(transfer.started_unix_ms);
                // A full destination accepts a few frames before it refuses again.
                activity
                    .problem
                    .take_if(|problem| problem.kind.is_transient() || transfer.elapsed_ms > 10_000);
            }
        });
    }

    pub(super) fn end(&self, volume: VolumeId, is_complete: bool, now_ms: u64) {
        self.update(volume, |activity| {
            if let Some(transfer) = activity.transfer.take().filter(|_| is_complete) {
                let elapsed_ms = now_ms.saturating_sub(transfer.started_unix_ms);
                activity.last_transfer = Some(Transfer { elapsed_ms, ..transfer });
            }
        });
    }

    pub(super) fn set_problem(
        &self,
        volume: VolumeId,
        problem: Option<Failure>,
        (now_ms, requests): (u64, u64),
    ) {
        self.update(volume, |activity| {
            (activity.problem, activity.problem_unix_ms, activity.problem_requests) =
                (problem, now_ms, requests);
        });
    }
}
