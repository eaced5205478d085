//! Snapshots between the site's commands that quiesce and resume the hosts, and the alert for those that went without.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::Snapshots;
use crate::control::{Refusal, now_ms};
use gemel_base::sync::Mutex;
use gemel_base::units::VolumeId;
use gemel_cluster::name::VolumeName;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_message::{Message, message};
use gemel_model::conditions::troubles::Trouble;
use gemel_node::snapshot_commands::SnapshotContext;

/// When each volume's snapshot went without quiescing, in milliseconds since 1970, and why.
type Failures = BTreeMap<VolumeId, (u64, Message)>;

/// The volumes whose last scheduled snapshot is only crash-consistent. A file keeps them through a restart.
pub(super) struct Unquiesced {
    failures: Mutex<Failures>,
    /// Whether a save is waiting to start.
    is_changed: AtomicBool,
    /// Locked while it is written.
    file: Mutex<PathBuf>,
}

impl Unquiesced {
    pub(super) fn load(state_dir: &Path) -> Self {
        let file = state_dir.join("unquiesced.json");
        let saved: Option<Failures> =
            std::fs::read(&file).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
        Self {
            failures: Mutex::new(saved.unwrap_or_default()),
            is_changed: AtomicBool::new(false),
            file: Mutex::new(file),
        }
    }

    fn save(&self) -> std::io::Result<()> {
        let file = self.file.lock();
        self.is_changed.store(false, Ordering::SeqCst);
        let bytes = serde_json::to_vec(&*self.failures.lock())?;
        let temporary = file.with_extension("new");
        std::fs::write(&temporary, bytes)?;
        std::fs::rename(temporary, &*file)
    }
}

impl Snapshots {
    /// Runs `taking` between the pre-snapshot and post-snapshot commands.
    pub(crate) async fn with_hosts_quiesced<T>(
        &self,
        volumes: &[&VolumeName],
        name: &str,
        is_scheduled: bool,
        taking: impl Future<Output = Result<T, Refusal>>,
    ) -> Result<T, Refusal> {
        gemel_rpc::intent::before_change().await;
        let place = self.core.look(|state| {
            let record = state.volume(volumes.first()?)?;
            let policies: Vec<_> = state.policies_of(record).map(|(name, _)| name.as_str()).collect();
            Some((policies.join(" "), MAX_STALL.min(shortest_interval(state, record)? / 2)))
        });
        let volumes = volumes.iter().map(|volume| volume.as_str()).collect::<Vec<_>>().join(" ");
        let context = SnapshotContext { volumes: volumes.clone(), snapshot: name.to_owned(), is_scheduled };
        let place = place.unwrap_or((String::new(), MAX_STALL));
        let held = self.snapshot_commands.hold_in_class(context, place, taking).await;
        if self.quiesces_hosts() && matches!(held, Ok(Ok(_))) {
            self.note_quiescing(&volumes);
        }
        match held {
            Ok(taken) => taken,
            Err(reason) => Err(Refusal::Impossible(message!("snapshot-not-quiesced", reason))),
        }
    }

    /// Records how the pre-snapshot command went for these volumes, whose names are separated by spaces.
    fn note_quiescing(&self, volumes: &str) {
        let state = self.core.state();
        let id_of = |name: &str| {
            name.parse::<VolumeName>().ok().and_then(|name| state.volume(&name).map(|own| own.id))
        };
        let mut reasons = self.snapshot_commands.unquiesced_volumes(|name| id_of(name).is_some());
        let (mut failures, mut is_changed) = (self.unquiesced.failures.lock(), false);
        for name in volumes.split(' ') {
            let Some(id) = id_of(name) else { continue };
            let reason = reasons.remove(name);
            is_changed |= failures.remove(&id).is_some() || reason.is_some();
            failures.extend(reason.map(|reason| (id, (now_ms(), reason))));
        }
        if is_changed && !self.unquiesced.is_changed.swap(true, Ordering::SeqCst) {
            let unquiesced = self.unquiesced.clone();
            tokio::task::spawn_blocking(move || {
                if let Err(error) = unquiesced.save() {
                    tracing::warn!(%error, "cannot save which snapshots are not quiesced");
                }
            });
        }
    }

    /// Whether the site has such commands, so that snapshots are taken one at a time.
    pub(crate) fn quiesces_hosts(&self) -> bool {
        self.snapshot_commands.are_configured()
    }

    /// The volumes whose last scheduled snapshot is only crash-consistent.
    pub(crate) fn unquiesced_volumes(&self, state: &ControlState) -> Option<Trouble> {
        let mut volumes = self.unquiesced.failures.lock();
        volumes.retain(|id, (taken_ms, _)| {
            // After a restart, the state may not have caught up yet.
            let Some(record) = state.volume_by_id(*id) else {
                return now_ms().abs_diff(*taken_ms) < UNKNOWN_MS;
            };
            // The other node reports on the next snapshot of a volume that has moved.
            let age = Duration::from_millis(now_ms().abs_diff(*taken_ms));
            record.primary == self.core.node
                || shortest_interval(state, record).is_none_or(|every| age < every)
        });
        let volumes = Vec::from_iter(volumes.iter().filter_map(|(id, (_, reason))| {
            let record = state.volume_by_id(*id).filter(|own| !own.is_deleted() && !own.is_retired())?;
            shortest_interval(state, record).map(|_| (&record.name, reason))
        }));
        let (volume, reason) = volumes.first().copied().filter(|_| self.quiesces_hosts())?;
        Some(Trouble::NotQuiesced { volume: volume.clone(), reason: reason.clone(), count: volumes.len() })
    }
}

/// Of a volume's own schedules and those of its policies.
fn shortest_interval(state: &ControlState, record: &VolumeRecord) -> Option<Duration> {
    let of_policies = state.policies_of(record).flat_map(|(_, policy)| &policy.rules.schedules);
    let all = of_policies.map(|schedule| schedule.interval).chain(record.snapshot_schedules.iter());
    all.map(|schedule| Duration::from_secs(schedule.every_seconds)).min()
}

/// How long the failure of a volume that the state does not have is remembered.
const UNKNOWN_MS: u64 = 86_400_000;
/// How long a scheduled snapshot waits for other snapshots' commands that hang.
const MAX_STALL: Duration = Duration::from_secs(300);
