//! Protected snapshots, which cannot be deleted before a set date, and the clock that decides when that date has
//! passed.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use super::Snapshots;
use crate::control::{Refusal, now_ms};
use gemel_base::clocks::Clocks;
use gemel_base::units::VolumeId;
use gemel_cluster::name::VolumeName;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_message::message;
use gemel_node::engine::{Request, VolumeSnapshot};
use gemel_node::state_directory::StateDirectory;
use gemel_node::steady_clock::SteadyClock;
use gemel_peer::quorum::clock_ms;
use gemel_rpc::management as messages;
use gemel_volume::snapshot::SnapshotRecord;

/// Loads this node's saved protection clock.
pub(crate) fn open_clock(records: Arc<StateDirectory>, has_peer: bool) -> Result<SteadyClock, Refusal> {
    // The boot ID changes at every boot. Without one, the time between two runs of the process is not counted.
    let boot =
        std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_else(|_| now_ms().to_string());
    let mut hasher = DefaultHasher::new();
    boot.hash(&mut hasher);
    Ok(SteadyClock::open(has_peer, records, hasher.finish(), now_ms(), clock_ms())?)
}

impl Snapshots {
    /// The clock that decides when snapshot protection expires, for the components that enforce it.
    pub fn protection_clock(&self) -> Arc<SteadyClock> {
        self.clock.clone()
    }

    /// Tells the protection clock the time that the other node has just reported.
    pub fn note_peer_clock(&self, peer_ms: u64) {
        self.clock.note_peer_clock(peer_ms, now_ms(), clock_ms());
    }

    /// A lower bound of the current time, in milliseconds since 1970.
    pub(crate) fn protection_now_ms(&self) -> u64 {
        self.clock.read(now_ms(), clock_ms())
    }

    /// The time to compare with the end of this snapshot's protection.
    pub(crate) fn time_for(&self, record: &SnapshotRecord) -> u64 {
        self.time_since(record.taken_unix_ms)
    }

    /// The time to compare with the end of a period that began then.
    pub(crate) fn time_since(&self, began_unix_ms: u64) -> u64 {
        self.clock.read_for(began_unix_ms, now_ms(), clock_ms())
    }

    /// Saves the protection clock periodically, and warns when the system clock runs ahead of it.
    pub(crate) async fn keep_clock(&self, runner: &gemel_jobs::Runner<'_>) {
        let (mut reported_behind_ms, mut saved) = (0, None::<(u64, u64)>);
        let keep = async || {
            let behind_ms = self.clock.lag_ms(now_ms(), clock_ms());
            // A protection that follows a jump of the system clock counts from the reading that notices the jump, so that
            // reading is saved soon.
            let is_current = |(at_ms, lag_ms): (u64, u64)| {
                Duration::from_millis(clock_ms() - at_ms) < SAVE_PERIOD && lag_ms.abs_diff(behind_ms) <= 1000
            };
            if saved.is_some_and(is_current) {
                return;
            }
            saved = Some((clock_ms(), behind_ms));
            if behind_ms > reported_behind_ms + CLOCK_WARNING_MS {
                let hours = behind_ms / 3_600_000;
                let message = message!("protection-clock-behind", node = self.core.node, hours);
                self.core.events.log_warning("clock-ahead", message, &[("behind_ms", behind_ms.to_string())]);
                reported_behind_ms = behind_ms;
            } else if behind_ms < CLOCK_WARNING_MS {
                reported_behind_ms = 0;
            }
            let clock = self.clock.clone();
            if let Ok(Err(error)) = tokio::task::spawn_blocking(move || clock.save()).await {
                tracing::warn!(%error, "cannot save the snapshot protection clock");
            }
            // A failure is retried on the next pass. The timeout keeps the clock going if the data plane hangs.
            let _ = tokio::time::timeout(SAVE_PERIOD, self.drop_set_aside()).await;
        };
        runner.repeat(Duration::from_secs(1), keep).await;
    }

    /// Drops the snapshots that are set aside on this node and no longer protected.
    async fn drop_set_aside(&self) -> Result<(), Refusal> {
        for (id, volume) in self.forced_volumes("") {
            for snapshot in self.data_plane.set_aside(id).await? {
                let VolumeSnapshot { version, record, .. } = snapshot;
                if !record.is_protected(self.time_for(&record)) {
                    let dropped =
                        self.data_plane.ask(|reply| Request::DropSnapshot(id, version, None, reply)).await;
                    tracing::info!(%volume, name = record.name, ?dropped, "dropping a set-aside snapshot: protection expired");
                }
            }
        }
        Ok(())
    }

    /// The snapshots that are set aside on this node, for one volume or, if `volume` is empty, for all.
    pub async fn set_aside(&self, volume: &str) -> Result<Vec<messages::Snapshot>, Refusal> {
        let mut snapshots = Vec::new();
        for (id, name) in self.forced_volumes(volume) {
            let aside = self.data_plane.set_aside(id).await?;
            let only_on = self.core.node.to_string();
            let shown = |snapshot: &VolumeSnapshot| messages::Snapshot {
                only_on: only_on.clone(),
                ..self.snapshot_message(&name, snapshot)
            };
            snapshots.extend(aside.iter().map(shown));
        }
        Ok(snapshots)
    }

    /// The volumes that have ever been forced, limited to `name` unless it is empty. Only these can have set-aside
    /// snapshots.
    pub fn forced_volumes(&self, name: &str) -> Vec<(VolumeId, VolumeName)> {
        let state = self.core.state();
        let is_meant = |record: &&VolumeRecord| name.is_empty() || record.name.as_str() == name;
        let forced = state
            .live_volumes()
            .chain(state.retained_volumes())
            .filter(is_meant)
            .filter(|record| !record.forks.is_empty());
        forced.map(|record| (record.id, record.name.clone())).collect()
    }

    /// Refuses if one of these snapshots is protected.
    pub(crate) fn check_unprotected(
        &self,
        volume: &VolumeName,
        records: &[SnapshotRecord],
    ) -> Result<(), Refusal> {
        match records.iter().find(|record| record.is_protected(self.time_for(record))) {
            Some(record) => Err(self.protected(volume, record)),
            None => Ok(()),
        }
    }

    pub(super) fn protected(&self, volume: &VolumeName, record: &SnapshotRecord) -> Refusal {
        gemel_plan::snapshots::still_protected(volume, record, &self.core.node, self.time_for(record))
    }

    /// The current time on the system clock, the protection clock and the uptime clock.
    pub fn clocks(&self) -> Clocks {
        Clocks { unix_ms: now_ms(), steady_ms: self.protection_now_ms(), uptime_ms: clock_ms() }
    }
}

/// How often the clock is saved. It can lose this much time when the machine is powered off.
const SAVE_PERIOD: Duration = Duration::from_secs(60);
/// A warning is raised when the clocks differ by this much, and again each time the difference grows by as much.
const CLOCK_WARNING_MS: u64 = 3_600_000;
