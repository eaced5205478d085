//! Alerts about the availability and redundancy of volumes: what is at risk, what recovers automatically and when, and
//! what the administrator must do.

use std::collections::BTreeMap;

use super::Monitor;
use crate::control::NextLoss;
use crate::control::attention::Kind;
use crate::control::inventory::why_in_recovery;
use crate::control::members::decisions::last_decision;
use gemel_base::units::BLOCK_SIZE;
use gemel_cluster::name::NodeName;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::volume::{Redundancy, VolumeRecord};
use gemel_message::{Message, message};
use gemel_mirror::ResyncProgress;
use gemel_node::engine::EngineReport;
use gemel_node::volume_names::list;
use gemel_rpc::management::{Attention, Resync, Severity, VolumeState, WitnessState};
use gemel_rpc::size::show as show_size;
use gemel_rpc::time::show_duration;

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
pub(crate) struct Advice {
    pub problem: Message,
    pub action: Message,
    /// Offered after `action`, in case that is permanently impossible.
    pub last_resort: Option<LastResort>,
}

/// A use of `gemel force primary`, which loses data.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LastResort {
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

impl Monitor {
    /// Alerts for volumes that are offline, not redundant, or recently restarted.
    pub(super) fn volume_alerts(&self, state: &ControlState, report: &EngineReport) -> Vec<Attention> {
        let mut conditions: BTreeMap<_, (Condition, Vec<&VolumeRecord>)> = BTreeMap::new();
        for record in state.volumes_in_use() {
            for condition in self.condition(state, record, report).into_iter().chain(self.was_stopped(record))
            {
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
            let subjects: Vec<&str> =
                names.iter().map(String::as_str).chain([condition.about.as_str()]).collect();
            let mut why = self.why(condition.kind, &subjects);
            // A node that was down has no events for that period, only the last decision in the control state.
            if let Some(decision) =
                records.first().and_then(|record| last_decision(record, &self.core.epoch_reason(record)))
                && condition.kind.is_caused_by(&decision.kind)
                && !why.iter().any(|event| event.kind == decision.kind)
            {
                why.push(decision);
            }
            let item = condition.kind.item(condition.severity, &condition.about, message, action);
            Attention { why, node: condition.node, ..item }
        };
        conditions.into_values().map(item).collect()
    }

    /// The temporary notice that a volume was started after a planned shutdown.
    fn was_stopped(&self, record: &VolumeRecord) -> Option<Condition> {
        // In the epochs that follow, a node runs solo and then both are in sync again.
        let is_recent = record.started_in > 0 && record.epoch <= record.started_in + 2;
        (is_recent && self.started.elapsed() < RESTART_NOTICE_PERIOD).then(|| Condition {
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

    fn condition(
        &self,
        state: &ControlState,
        record: &VolumeRecord,
        report: &EngineReport,
    ) -> Option<Condition> {
        let (served, volume_state) = (report.volume(record.id), self.volumes.volume_state(record, report));
        let primary = &record.primary;
        let other = state.nodes().map(|(name, _)| name).find(|name| *name != primary);
        let condition = |severity: Severity, kind: Kind, advice: Advice| {
            let about = other.map_or_else(String::new, ToString::to_string);
            // If a node is up but cannot serve, the other members only see that it is up.
            let is_own = kind == Kind::NotServed && *primary == self.core.node;
            let node = if is_own { primary.to_string() } else { String::new() };
            Some(Condition { severity, kind, node, about, advice })
        };
        match (volume_state, record.redundancy) {
            (VolumeState::Offline, _) => {
                let advice = match record.recovery {
                    Some(_) => why_in_recovery(state, record),
                    None => self.why_offline(record, report, other),
                };
                condition(Severity::Error, Kind::NotServed, advice)
            }
            (_, Redundancy::Local) => None,
            _ if record.in_sync.len() == 2 => None,
            _ => {
                let other = other?;
                let progress = served.and_then(|served| served.part.as_ref()?.resync.as_ref()).map(resync);
                let refused = refused_mirror(report, primary, &self.core.node);
                let is_stuck = *primary == self.core.node
                    && (self.resync_stall().is_some() || self.mirror_failure(report).is_some());
                let trouble = served.and_then(|served| served.part.as_ref()?.replica_trouble.as_ref());
                let (problem, action) = match (progress, refused) {
                    // The witness reports that the primary is up.
                    _ if !self.core.is_reachable(primary) => (
                        message!("solo-primary-unreachable", primary),
                        message!("action-repair-pair-network", other, primary),
                    ),
                    _ if *primary == self.core.node && self.disks.has_outgrown_peer() => (
                        message!("solo-only-copy", primary),
                        message!("action-see-replica-alerts", other, primary),
                    ),
                    (_, None) if is_stuck && self.core.is_reachable(other) => (
                        message!("solo-resync-not-running", primary, other),
                        message!("action-see-replica-alerts", other, primary),
                    ),
                    (Some(progress), _) => (
                        message!("solo-resyncing", other, progress = show(&progress)),
                        message!("no-action-resync", primary),
                    ),
                    (None, Some(reason)) if self.core.is_reachable(other) => (
                        message!("solo-mirror-rejected", primary, other, reason),
                        message!("action-fix-mirror-mismatch", other, primary),
                    ),
                    (None, _) if self.core.is_reachable(other) => (
                        message!("solo-only-copy", primary),
                        match trouble {
                            Some(_) => message!("action-check-replica-node", other, primary),
                            None if *primary == self.core.node => {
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
    fn why_offline(&self, record: &VolumeRecord, report: &EngineReport, other: Option<&NodeName>) -> Advice {
        let primary = &record.primary;
        if record.is_certified() {
            return Advice::new(message!("offline-planned-stop"), message!("action-start-after-stop"));
        }
        let has_majority = self.core.quorum().is_none_or(|quorum| quorum.status().view.has_majority());
        let part = report.volume(record.id).and_then(|served| served.part.as_ref());
        if let Some((part, problem)) = part.and_then(|part| Some((part, part.problem.as_ref()?))) {
            return cannot_serve(&self.core.node, problem, part.has_lost_writes);
        }
        if report.pool.offline && *primary == self.core.node {
            let problem = message!("offline-pool-offline", node = primary);
            return Advice::new(problem, message!("action-reconnect-pool-disks", node = primary));
        }
        if self.data_plane.is_stopping() && *primary == self.core.node {
            let problem = message!("offline-node-stopping", node = primary);
            return Advice::new(problem, message!("action-await-failover", node = primary));
        }
        if report.is_silent && *primary == self.core.node {
            return Advice::new(
                self.core.not_responding_message(),
                message!("action-restart-if-hung", node = primary),
            );
        }
        if record.redundancy == Redundancy::Local && *primary != self.core.node {
            let problem = message!("offline-local-node-unreachable", node = primary);
            return Advice::new(problem, message!("action-bring-node-back", node = primary));
        }
        if !has_majority {
            return Advice::new(message!("offline-no-quorum"), message!("action-bring-member-back"));
        }
        if self.volumes.has_failed_to_open(record) {
            let problem = message!("offline-local-copy-unusable", node = primary);
            return Advice::new(problem, message!("action-restore-local-volume", node = primary));
        }
        if record.in_sync.len() == 1 && !self.core.is_reachable(primary) {
            return Advice {
                problem: message!("offline-only-copy-unreachable", node = primary),
                action: message!("action-bring-primary-back", node = primary),
                last_resort: Some(LastResort::DiscardWrites(other.unwrap_or(&self.core.node).clone())),
            };
        }
        Advice::new(message!("offline-starting"), message!("action-wait-for-start", node = self.core.node))
    }

    /// The effect of the next failure. `None` unless the cluster has two nodes and a witness.
    pub(super) fn next_loss(&self, state: &ControlState, report: &EngineReport) -> Option<NextLoss> {
        let witness = self.members.witness()?;
        let others: Vec<&NodeName> =
            state.nodes().map(|(name, _)| name).filter(|name| **name != self.core.node).collect();
        let [other] = others.as_slice() else { return None };
        let mirrored = || state.volumes_in_use().filter(|record| record.redundancy == Redundancy::Mirrored);
        if mirrored().any(|record| self.volumes.is_offline(record, report)) {
            return Some(NextLoss::LostInPart);
        }
        let is_on_both = mirrored().all(|record| record.in_sync.len() == 2);
        let has_witness = witness.state() == WitnessState::Up;
        if !self.core.is_reachable(other) && self.core.witness_reaches_other_node() {
            return Some(NextLoss::NodesApart);
        }
        Some(match (self.core.is_reachable(other), is_on_both, has_witness) {
            (true, true, true) if !self.members.do_all_vote() => NextLoss::VoteMissing,
            (true, true, true) => match self.hosts.single_path_hosts() {
                hosts if hosts.is_empty() => NextLoss::StopsNothing,
                hosts => NextLoss::NodeStopsHosts(hosts),
            },
            (true, true, false) => NextLoss::NodeStopsService,
            (true, false, _) => NextLoss::OneHasAll,
            (false, _, true) => NextLoss::Alone(self.core.node.clone()),
            (false, _, false) => NextLoss::LastOne(self.core.node.clone(), (*other).clone()),
        })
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
pub(crate) fn resync(progress: &ResyncProgress) -> Resync {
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
    fn a_resync_shows_the_time_left() {
        let progress = |copied_blocks, bytes_per_second| ResyncProgress {
            to_copy_blocks: 262_144,
            copied_blocks,
            bytes_per_second,
            ..ResyncProgress::default()
        };
        assert_eq!(show(&resync(&progress(0, 0))), "0 % of 1G");
        let shown = show(&resync(&progress(131_072, 8 << 20)));
        assert_eq!(shown, "50 % of 1G at 8M/s, about 1m left");
    }
}
