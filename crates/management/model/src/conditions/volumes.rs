//! Alerts about the availability and redundancy of volumes: what is at risk, what recovers automatically and when, and
//! what the administrator must do.

use std::collections::BTreeMap;

use gemel_base::units::BLOCK_SIZE;
use gemel_base::units::VolumeId;
use gemel_cluster::name::NodeName;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::tier::Tier;
use gemel_cluster::state::volume::{Redundancy, VolumeRecord};
use gemel_message::{Message, message};
use gemel_mirror::ResyncProgress;
use gemel_node::engine::EngineReport;
use gemel_node::volume_names::list;
use gemel_pair::ReplicaState;
use gemel_rpc::management::{Attention, Resync, Severity, VolumeState};
use gemel_rpc::size::show as show_size;
use gemel_rpc::time::show_duration;

use super::members::is_in_service;
use super::nodes::not_responding;
use super::pool::has_outgrown_peer;
use crate::attention::Kind;
use crate::facts::Facts;

/// A problem of a volume. Volumes with the same condition share one alert.
#[derive(Clone, Debug)]
struct Condition {
    severity: Severity,
    kind: Kind,
    /// The only node that can report the condition; empty if any node can.
    node: String,
    /// The node that is missing or behind.
    about: String,
    advice: Advice,
}

/// A problem and its remedy. Neither names the volumes, so that several volumes can share them.
#[derive(Clone, Debug)]
struct Advice {
    problem: Message,
    action: Message,
    /// Offered after `action`, in case that is permanently impossible.
    last_resort: Option<LastResort>,
}

/// A use of `gemel force primary`, which loses data.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum LastResort {
    /// Promote this node, although it lacks acknowledged writes.
    DiscardWrites(NodeName),
    /// During recovery, stop waiting for a node and use the other node's copy.
    UseOtherCopy,
    /// During recovery, use a copy that is incomplete.
    UseIncompleteCopy,
}

impl Condition {
    /// The key by which conditions are grouped and sorted.
    fn key(&self) -> (Severity, Kind, [String; 4], Option<LastResort>) {
        let Advice { problem, action, last_resort } = &self.advice;
        let texts = [self.node.clone(), self.about.clone(), problem.to_string(), action.to_string()];
        (self.severity, self.kind, texts, last_resort.clone())
    }
}

impl Advice {
    fn new(problem: Message, action: Message) -> Self {
        Self { problem, action, last_resort: None }
    }

    /// The action, followed by the last resort as a command for `volume`.
    fn action_for(&self, volume: &str) -> Message {
        let action = &self.action;
        match &self.last_resort {
            None => action.clone(),
            Some(LastResort::DiscardWrites(node)) => {
                message!("action-or-force-primary", action, volume, node)
            }
            Some(LastResort::UseOtherCopy) => message!("action-or-force-other-copy", action, volume),
            Some(LastResort::UseIncompleteCopy) => {
                message!("action-or-force-incomplete-copy", action, volume)
            }
        }
    }
}

impl Facts {
    /// Alerts for volumes that are offline, not redundant, or recently restarted.
    pub(super) fn volume_alerts(&self, explain: &super::Explain<'_>) -> Vec<Attention> {
        let mut conditions: BTreeMap<_, (Condition, Vec<&VolumeRecord>)> = BTreeMap::new();
        for record in self.state.volumes_in_use() {
            for condition in self.condition(record).into_iter().chain(self.was_stopped(record)) {
                let (_, records) = conditions.entry(condition.key()).or_insert((condition, Vec::new()));
                records.push(record);
            }
        }
        let item = |(condition, records): (Condition, Vec<&VolumeRecord>)| {
            let names: Vec<String> = records.iter().map(|record| record.name.to_string()).collect();
            let volumes = list(&names);
            let first = names.first().map_or("", String::as_str);
            let problem = &condition.advice.problem;
            let message = match condition.kind {
                Kind::NotServed => message!("status-volumes-offline", volumes, problem),
                _ => message!("status-volumes", volumes, problem),
            };
            let action = condition.advice.action_for(first);
            let why = explain(condition.kind, &records, &condition.about);
            let item = condition.kind.item(condition.severity, &condition.about, message, action);
            Attention { why, node: condition.node, ..item }
        };
        conditions.into_values().map(item).collect()
    }

    /// The temporary notice that a volume was started after a planned shutdown.
    fn was_stopped(&self, record: &VolumeRecord) -> Option<Condition> {
        // In the epochs that follow, a node runs solo and then both are in sync again.
        let is_recent = record.started_in > 0 && record.epoch <= record.started_in + 2;
        (is_recent && self.own.uptime < RESTART_NOTICE_PERIOD).then(|| Condition {
            severity: Severity::Info,
            kind: Kind::StartedAfterStop,
            node: String::new(),
            about: String::new(),
            advice: Advice::new(
                message!("started-after-planned-stop", node = record.primary),
                message!("no-action-needed"),
            ),
        })
    }

    /// A volume's state, as far as this node knows.
    pub(super) fn volume_state(&self, record: &VolumeRecord) -> VolumeState {
        state_of(record, &self.node, &self.own.report, &self.own.served_by_other, &|| {
            self.own.quorum.as_deref().is_some_and(|status| is_in_service(status, &record.primary))
                || self.is_told_of_other_node()
        })
    }

    fn condition(&self, record: &VolumeRecord) -> Option<Condition> {
        let (state, report) = (&self.state, &self.own.report);
        let (served, volume_state) = (report.volume(record.id), self.volume_state(record));
        let primary = &record.primary;
        let other = state.nodes().map(|(name, _)| name).find(|name| *name != primary);
        let condition = |severity: Severity, kind: Kind, advice: Advice| {
            let about = other.map_or_else(String::new, ToString::to_string);
            // If a node is up but cannot serve, the other members only see that it is up.
            let is_own = kind == Kind::NotServed && primary == &self.node;
            let node = if is_own { primary.to_string() } else { String::new() };
            Some(Condition { severity, kind, node, about, advice })
        };
        match (volume_state, record.redundancy) {
            (VolumeState::Offline, _) => {
                let advice = match record.recovery {
                    Some(_) => why_in_recovery(state, record),
                    None => self.why_offline(record, other),
                };
                condition(Severity::Error, Kind::NotServed, advice)
            }
            (_, Redundancy::Local) => None,
            _ if record.in_sync.len() == 2 => None,
            _ => {
                let Some(other) = other else {
                    let problem = message!("solo-replica-removed", primary);
                    let advice = Advice::new(problem, message!("action-replace-removed-node"));
                    return condition(Severity::Warning, Kind::NotRedundant, advice);
                };
                let progress = served.and_then(|served| served.part.as_ref()?.resync.as_ref()).map(resync);
                let refused = refused_mirror(report, primary, &self.node);
                let is_stuck = primary == &self.node
                    && (self.is_stalled(gemel_jobs::JobKind::Resync) || self.mirror_failure().is_some());
                let trouble = served.and_then(|served| served.part.as_ref()?.replica_trouble.as_ref());
                let (problem, action) = match (progress, refused) {
                    // The witness reports that the primary is up.
                    _ if !self.is_reachable(primary) => (
                        message!("solo-primary-unreachable", primary),
                        message!("action-repair-pair-network", other, primary),
                    ),
                    _ if primary == &self.node && has_outgrown_peer(&self.own.report.outlook) => (
                        message!("solo-only-copy", primary),
                        message!("action-see-replica-alerts", other, primary),
                    ),
                    (_, None) if is_stuck && self.is_reachable(other) => (
                        message!("solo-resync-not-running", primary, other),
                        message!("action-see-replica-alerts", other, primary),
                    ),
                    (Some(progress), _) => (
                        message!("solo-resyncing", other, progress = show(&progress)),
                        message!("no-action-resync", primary),
                    ),
                    (None, Some(reason)) if self.is_reachable(other) => (
                        message!("solo-mirror-rejected", primary, other, reason),
                        message!("action-fix-mirror-mismatch", other, primary),
                    ),
                    (None, _) if self.is_reachable(other) => (
                        message!("solo-only-copy", primary),
                        match trouble {
                            Some(_) => message!("action-check-replica-node", other, primary),
                            None if primary == &self.node => {
                                message!("no-action-resync-pending", other, primary)
                            }
                            None => message!("action-ask-primary", primary),
                        },
                    ),
                    (None, _) => (
                        message!("solo-replica-unreachable", primary, other),
                        message!("action-start-replica-node", other, primary),
                    ),
                };
                condition(Severity::Warning, Kind::NotRedundant, Advice::new(problem, action))
            }
        }
    }

    /// Why a volume is offline, and what to do.
    fn why_offline(&self, record: &VolumeRecord, other: Option<&NodeName>) -> Advice {
        let (primary, report) = (&record.primary, &self.own.report);
        if record.is_certified() {
            return Advice::new(message!("offline-planned-stop"), message!("action-start-after-stop"));
        }
        let has_majority = self.own.quorum.as_deref().is_none_or(|quorum| quorum.view.has_majority());
        if let Some(other) = other.filter(|_| has_lost_only_copy(record, &self.node, report)) {
            return Advice {
                problem: message!("offline-only-copy-missing", node = primary),
                action: message!("action-restore-only-copy", node = primary),
                last_resort: Some(LastResort::DiscardWrites(other.clone())),
            };
        }
        let part = report.volume(record.id).and_then(|served| served.part.as_ref());
        if let Some((part, problem)) = part.and_then(|part| Some((part, part.problem.as_ref()?))) {
            return cannot_serve(&self.node, problem, part.has_lost_writes);
        }
        if report.pool.offline && primary == &self.node {
            let problem = message!("offline-pool-offline", node = primary);
            return Advice::new(problem, message!("action-reconnect-pool-disks", node = primary));
        }
        if self.own.is_stopping && primary == &self.node {
            let problem = message!("offline-node-stopping", node = primary);
            return Advice::new(problem, message!("action-await-failover", node = primary));
        }
        if report.is_silent && primary == &self.node {
            return Advice::new(
                not_responding(&self.node),
                message!("action-restart-if-hung", node = primary),
            );
        }
        if primary != &self.node && self.is_reachable(primary) && record.in_sync.len() == 1 {
            let problem = message!("offline-primary-not-accepted", node = primary);
            return Advice::new(problem, message!("action-restore-vote", name = primary));
        }
        if record.redundancy == Redundancy::Local && primary != &self.node {
            let problem = message!("offline-local-node-unreachable", node = primary);
            return Advice::new(problem, message!("action-bring-node-back", node = primary));
        }
        if !has_majority {
            return Advice::new(message!("offline-no-quorum"), message!("action-bring-member-back"));
        }
        if report.failures.contains_key(&record.id) {
            let problem = message!("offline-local-copy-unusable", node = primary);
            return Advice::new(problem, message!("action-restore-local-volume", node = primary));
        }
        let is_absent_clone = record.inherited_origin().is_some() && report.volume(record.id).is_none();
        if is_absent_clone && record.is_forced_onto(&self.node) {
            let problem = message!("offline-origin-snapshot-lost", node = primary);
            return Advice::new(problem, message!("action-delete-lost-clone"));
        }
        if record.in_sync.len() == 1 && !self.is_reachable(primary) {
            return Advice {
                problem: message!("offline-only-copy-unreachable", node = primary),
                action: message!("action-bring-primary-back", node = primary),
                last_resort: Some(LastResort::DiscardWrites(other.unwrap_or(&self.node).clone())),
            };
        }
        Advice::new(message!("offline-starting"), message!("action-wait-for-start", node = self.node))
    }
}

/// A volume's state, as far as `node` knows. Only the primary knows for sure. The other node only knows whether the primary is up,
/// directly or through the witness.
pub fn state_of(
    record: &VolumeRecord,
    node: &NodeName,
    report: &EngineReport,
    served_by_other: &BTreeMap<VolumeId, u32>,
    is_primary_up: &dyn Fn() -> bool,
) -> VolumeState {
    let served = report.volume(record.id);
    let part = served.and_then(|served| served.part.as_ref());
    let is_served =
        part.map_or(record.redundancy == Redundancy::Local, |part| part.state == ReplicaState::Serving);
    let is_online = match record.primary == *node {
        _ if record.recovery.is_some() => false,
        true => served.is_some() && is_served && !report.pool.offline,
        false => is_primary_up(),
    };
    match record.redundancy {
        // The record of a node without a vote stays behind.
        _ if served_by_other.get(&record.id).is_some_and(|epoch| *epoch > record.epoch) => VolumeState::Solo,
        _ if !is_online => VolumeState::Offline,
        // A local volume has all the replicas that it is meant to have.
        Redundancy::Local => VolumeState::InSync,
        Redundancy::Mirrored if record.in_sync.len() == 2 => VolumeState::InSync,
        Redundancy::Mirrored if part.is_some_and(|part| part.resync.is_some()) => VolumeState::Resyncing,
        Redundancy::Mirrored => VolumeState::Solo,
    }
}

/// Whether only `node` counts as in sync for a volume, although its disks were replaced or formatted. The other node's older copy
/// is then the best one left. A node that was forced without any data is meant to start empty.
pub fn has_lost_only_copy(record: &VolumeRecord, node: &NodeName, report: &EngineReport) -> bool {
    let problem = report.volume(record.id).and_then(|served| served.part.as_ref()?.problem.as_ref());
    record.in_sync.iter().eq([node])
        && !record.is_forced_onto(node)
        && problem.is_some_and(|problem| problem.id() == "replica-incomplete")
}

/// Why a volume in recovery is offline, and what to do.
fn why_in_recovery(state: &ControlState, record: &VolumeRecord) -> Advice {
    match state.nodes().map(|(name, _)| name).find(|node| record.awaits_report_of(node)) {
        Some(node) => Advice {
            problem: message!("offline-awaiting-pool-report", node),
            action: message!("action-start-node-with-disks", node),
            last_resort: (record.redundancy == Redundancy::Mirrored).then_some(LastResort::UseOtherCopy),
        },
        None => Advice {
            problem: message!("offline-no-complete-copy"),
            action: message!("action-reconnect-volume-disks"),
            last_resort: Some(LastResort::UseIncompleteCopy),
        },
    }
}

/// The advice for a node that cannot serve a volume. Force is offered only if the node has lost writes that its disks had
/// acknowledged, which no repair brings back.
fn cannot_serve(node: &NodeName, problem: &Message, has_lost_writes: bool) -> Advice {
    Advice {
        problem: message!("offline-node-cannot-serve", node, problem),
        action: match has_lost_writes {
            true => message!("action-reconnect-lost-disks", node),
            false => message!("action-fix-and-restart", node),
        },
        last_resort: has_lost_writes.then(|| LastResort::DiscardWrites(node.clone())),
    }
}

/// Why the mirror connection is refused, if this node is the primary.
fn refused_mirror<'a>(report: &'a EngineReport, primary: &NodeName, own: &NodeName) -> Option<&'a str> {
    let mirror = report.mirror.as_ref().filter(|mirror| mirror.is_refused && primary == own)?;
    Some(&mirror.reason)
}

/// The protocol message for a resync.
pub fn resync(progress: &ResyncProgress) -> Resync {
    let bytes = |blocks: u64| blocks * BLOCK_SIZE as u64;
    let (to_copy_bytes, copied_bytes) = (bytes(progress.to_copy_blocks), bytes(progress.copied_blocks));
    let remaining = to_copy_bytes.saturating_sub(copied_bytes);
    Resync {
        to_copy_bytes,
        copied_bytes,
        bytes_per_second: progress.bytes_per_second,
        remaining_seconds: remaining.checked_div(progress.bytes_per_second),
    }
}

/// A resync's progress as text.
fn show(progress: &Resync) -> Message {
    let percent = (copied_of(progress.copied_bytes, progress.to_copy_bytes) * 100.0) as u64;
    let size = show_size(progress.to_copy_bytes);
    match progress.remaining_seconds {
        _ if progress.to_copy_bytes == 0 => message!("resync-progress-unknown"),
        Some(seconds) => {
            let (rate, left) = (show_size(progress.bytes_per_second), show_duration(seconds));
            message!("resync-progress-with-estimate", percent, size, rate, left)
        }
        None => message!("resync-progress-so-far", percent, size),
    }
}

fn copied_of(copied: u64, all: u64) -> f64 {
    if all == 0 { 1.0 } else { (copied as f64 / all as f64).min(1.0) }
}

/// Why a volume is not on the tier that it should be on, in this node's pool. Empty if it is, or is on its way.
pub fn tier_note(record: &VolumeRecord, node: &NodeName, report: &EngineReport) -> Message {
    let is_here = record.redundancy == Redundancy::Mirrored || record.primary == *node;
    match (record.tier, report.pool.fast_tier) {
        (Tier::Auto, _) => Message::default(),
        _ if !is_here || report.is_silent => Message::default(),
        (_, None) => message!("volume-tier-without-fast-tier", node),
        // The tier keeps a part of itself free for new writes.
        (Tier::Fast, Some(tier)) if tier.pinned_bytes > tier.used_bytes.max(tier.capacity_bytes / 4 * 3) => {
            let [pinned, capacity] = [tier.pinned_bytes, tier.capacity_bytes].map(show_size);
            message!("volume-tier-overflows", node, pinned, capacity)
        }
        _ => Message::default(),
    }
}

/// How long after startup a node shows the notice that it followed a planned shutdown.
const RESTART_NOTICE_PERIOD: std::time::Duration = std::time::Duration::from_secs(3600);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volumes_are_named_together() {
        let names = |count: usize| (1..=count).map(|number| format!("v{number}")).collect::<Vec<_>>();
        assert_eq!(list(&names(1)), "volume v1");
        assert_eq!(list(&names(2)), "volumes v1, v2");
        assert_eq!(list(&names(7)), "volumes v1, v2, v3, v4, v5 and 2 more");
    }

    #[test]
    fn force_is_offered_only_when_writes_are_lost() {
        let node = "b".parse().unwrap();
        let fixable = cannot_serve(&node, &"a problem".into(), false).action_for("x");
        assert!(fixable.contains("--node b") && fixable.contains("restart gemeld"), "{fixable}");
        assert!(!fixable.contains("force"), "{fixable}");
        let forced = cannot_serve(&node, &"a problem".into(), true).action_for("x");
        assert!(
            forced.contains("`gemel force primary x --on b`") && forced.contains("loses data"),
            "{forced}"
        );
    }

    #[test]
    fn after_a_restore_only_a_mirrored_volume_can_be_forced() {
        use gemel_cluster::state::volume::SectorSize;
        use gemel_cluster::state::{ClusterUuid, Command};
        let (name, uuid) = ("site".parse().unwrap(), ClusterUuid([1; 16]));
        let mut commands = vec![Command::CreateCluster { name, uuid, created_unix_ms: 1 }];
        commands.extend(["a", "b"].map(|name| Command::AddNode { name: name.parse().unwrap() }));
        for (name, redundancy) in [("x", Redundancy::Mirrored), ("y", Redundancy::Local)] {
            commands.push(Command::CreateVolume {
                name: name.parse().unwrap(),
                size_bytes: 1 << 30,
                sector: SectorSize::Emulated512,
                redundancy,
                primary: "a".parse().unwrap(),
                created_unix_ms: 1,
            });
        }
        let state = ControlState::founded(commands).unwrap().restored([]).unwrap();
        let offered = state.volumes().map(|record| why_in_recovery(&state, record).last_resort);
        assert_eq!(Vec::from_iter(offered), [Some(LastResort::UseOtherCopy), None]);
    }

    #[test]
    fn a_resync_shows_the_time_left() {
        let progress = |copied_blocks, bytes_per_second| ResyncProgress {
            to_copy_blocks: 262_144,
            copied_blocks,
            bytes_per_second,
            ..ResyncProgress::default()
        };
        assert_eq!(show(&resync(&progress(0, 0))), "0 % of 1G");
        assert_eq!(show(&resync(&ResyncProgress::default())), "nothing to copy found yet");
        let shown = show(&resync(&progress(131_072, 8 << 20)));
        assert_eq!(shown, "50 % of 1G at 8M/s, about 1m left");
    }
}
