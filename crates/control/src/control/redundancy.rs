//! What protects the volumes, in plain words: what is at risk, what heals by itself and when, and what a person must
//! do.

use std::collections::BTreeMap;

use super::attention::Kind;
use super::decisions::last_decision;
use super::recovery::why_in_recovery;
use super::{Control, NextLoss};
use gemel_base::units::BLOCK_SIZE;
use gemel_cluster::name::NodeName;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::volume::{Redundancy, VolumeRecord};
use gemel_mirror::ResyncProgress;
use gemel_node::engine::EngineReport;
use gemel_node::volume_names::list;
use gemel_rpc::management::{Attention, Resync, Severity, VolumeState, WitnessState};
use gemel_rpc::size::show as show_size;
use gemel_rpc::time::show_duration;

/// What is the matter with a volume. Volumes of which the same is true are named together.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Condition {
    severity: Severity,
    kind: Kind,
    /// The node that knows, and tells; empty when any does.
    node: String,
    /// The node that is missing or behind.
    about: String,
    /// With `{}` for the volumes.
    message: String,
    action: String,
}

impl Control {
    /// What is the matter with volumes, and what to do.
    pub(super) fn attention_to_volumes(&self, state: &ControlState, report: &EngineReport) -> Vec<Attention> {
        let mut conditions: BTreeMap<Condition, Vec<&VolumeRecord>> = BTreeMap::new();
        for record in state.volumes() {
            for condition in self.condition(state, record, report).into_iter().chain(self.was_stopped(record))
            {
                conditions.entry(condition).or_default().push(record);
            }
        }
        let item = |(condition, records): (Condition, Vec<&VolumeRecord>)| {
            let names: Vec<String> = records.iter().map(|record| record.name.to_string()).collect();
            let volumes = list(&names);
            let first = names.first().map_or("", String::as_str);
            let message = condition.message.replace("{}", &volumes);
            let action = condition.action.replace("{}", &volumes).replace("{first}", first);
            let subjects: Vec<&str> =
                names.iter().map(String::as_str).chain([condition.about.as_str()]).collect();
            let mut why = self.why(condition.kind, &subjects);
            // A node that was away knows from the control state alone what was decided meanwhile.
            if let Some(decision) = records.first().and_then(|record| last_decision(record))
                && condition.kind.is_led_to_by(&decision.kind)
                && !why.iter().any(|event| event.kind == decision.kind)
            {
                why.push(decision);
            }
            let item = condition.kind.item(condition.severity, &condition.about, message, action);
            Attention { why, node: condition.node, ..item }
        };
        conditions.into_iter().map(item).collect()
    }

    /// That a volume was started after a stop on purpose, for a while.
    fn was_stopped(&self, record: &VolumeRecord) -> Option<Condition> {
        // The epoch after it is that in which a node went on alone, or both are in sync again.
        let is_recent = record.started_in > 0 && record.epoch <= record.started_in + 2;
        (is_recent && self.started.elapsed() < STOP_IS_NEWS).then(|| Condition {
            severity: Severity::Info,
            kind: Kind::StartedAfterStop,
            node: String::new(),
            about: String::new(),
            message: format!(
                "{{}}: started by node {} after a stop on purpose, both replicas the same",
                record.primary
            ),
            action: "nothing".to_owned(),
        })
    }

    fn condition(
        &self,
        state: &ControlState,
        record: &VolumeRecord,
        report: &EngineReport,
    ) -> Option<Condition> {
        let (served, volume_state) = (report.volume(record.id), self.volume_state(record, report));
        let primary = &record.primary;
        let other = state.nodes().map(|(name, _)| name).find(|name| *name != primary);
        let condition = |severity: Severity, kind: Kind, message: String, action: String| {
            let about = other.map_or_else(String::new, ToString::to_string);
            // Others see of a node that is there but can't serve that it is there.
            let is_own = kind == Kind::NotServed && *primary == self.node;
            let node = if is_own { primary.to_string() } else { String::new() };
            Some(Condition { severity, kind, node, about, message, action })
        };
        match (volume_state, record.redundancy) {
            (VolumeState::Offline, _) => {
                let (message, action) = match record.recovery {
                    Some(_) => why_in_recovery(state, record),
                    None => self.why_offline(record, report, other),
                };
                condition(Severity::Error, Kind::NotServed, format!("{{}}: not served; {message}"), action)
            }
            (_, Redundancy::Local) => None,
            _ if record.in_sync.len() == 2 => None,
            _ => {
                let other = other?;
                let keep = format!("until then node {primary} must not be switched off");
                let progress = served.and_then(|served| served.part.as_ref()?.resync.as_ref()).map(resync);
                let refused = refused_mirror(report, primary, &self.node);
                let is_stuck = *primary == self.node
                    && (self.resync_stall().is_some() || self.mirror_failure(report).is_some());
                let trouble = served.and_then(|served| served.part.as_ref()?.replica_trouble.as_ref());
                let (message, action) = match (progress, refused) {
                    // It is there, as the witness says.
                    _ if !self.is_reachable(primary) => (
                        format!(
                            "{{}}: only node {primary} has all data, and this node reaches it no more; whether it serves, only \
                             it can tell"
                        ),
                        format!(
                            "mend the network between the nodes: node {other} is brought up to date by itself; {keep}"
                        ),
                    ),
                    (_, None) if is_stuck && self.is_reachable(other) => (
                        format!(
                            "{{}}: only node {primary} has all data, and node {other} is not being resynced"
                        ),
                        format!("see the other alerts about node {other}; {keep}"),
                    ),
                    (Some(progress), _) => (
                        format!("{{}}: node {other} is being brought up to date, {}", show(&progress)),
                        format!("nothing: it heals by itself; {keep}"),
                    ),
                    (None, Some(reason)) if self.is_reachable(other) => (
                        format!(
                            "{{}}: only node {primary} has all data, as node {other} and it refuse each other's mirrors \
                             ({reason})"
                        ),
                        format!(
                            "make the two fit as the reason says: node {other} is brought up to date by itself then; {keep}"
                        ),
                    ),
                    (None, _) if self.is_reachable(other) => (
                        format!("{{}}: only node {primary} has all data"),
                        match trouble {
                            Some(_) => format!(
                                "node {other} is resynced once it takes writes again: check that node; {keep}"
                            ),
                            None if *primary == self.node => {
                                format!("nothing: node {other} is brought up to date by itself; {keep}")
                            }
                            None => format!("ask node {primary} how far the resync is; {keep}"),
                        },
                    ),
                    (None, _) => (
                        format!("{{}}: only node {primary} has all data, node {other} cannot be reached"),
                        format!(
                            "start node {other}, or mend the network to it: it is brought up to date by itself; {keep}"
                        ),
                    ),
                };
                condition(Severity::Warning, Kind::NotRedundant, message, action)
            }
        }
    }

    /// Why a volume is not served, and what to do.
    fn why_offline(
        &self,
        record: &VolumeRecord,
        report: &EngineReport,
        other: Option<&NodeName>,
    ) -> (String, String) {
        let primary = &record.primary;
        let force = |lacking: &NodeName| {
            format!(
                "only if that cannot be had back for good: gemel force primary {{first}} --on {lacking}, which gives up \
                 the writes that node {lacking} lacks"
            )
        };
        if record.is_certified() {
            return (
                "it was stopped on purpose, the same on both nodes".to_owned(),
                "start a node, or wait until the one that is there starts it".to_owned(),
            );
        }
        let has_majority = self.machine.quorum().is_none_or(|quorum| quorum.status().view.has_majority());
        let part = report.volume(record.id).and_then(|served| served.part.as_ref());
        if let Some((part, problem)) = part.and_then(|part| Some((part, part.problem.as_ref()?))) {
            let force = part.has_lost_writes.then(|| force(&self.node));
            return (format!("node {} cannot serve it: {problem}", self.node), mend(&self.node, force));
        }
        if report.pool.offline && *primary == self.node {
            let message = format!("the pool of node {primary} is offline");
            return (message, "bring the disks of that node back, then restart gemeld there".to_owned());
        }
        if self.is_stopping() && *primary == self.node {
            let action = "another node takes it over if it has all data; else start gemeld there again";
            return (format!("node {primary} is stopping"), action.to_owned());
        }
        if report.is_silent && *primary == self.node {
            let message = format!("the data service of node {primary} does not answer");
            return (message, "if this stays for a minute, restart gemeld there".to_owned());
        }
        if record.redundancy == Redundancy::Local && *primary != self.node {
            let message = format!("it is on node {primary} alone, which cannot be reached");
            return (message, format!("bring node {primary} back"));
        }
        if !has_majority {
            return (
                "this node cannot reach the others, and two of three are needed to decide who serves"
                    .to_owned(),
                "bring the other node or the witness back, or the network to them: service goes on by itself"
                    .to_owned(),
            );
        }
        if record.in_sync.len() == 1 && !self.is_reachable(primary) {
            let message = format!(
                "node {primary}, which cannot be reached, is the only one that has all that was acknowledged"
            );
            let lacking = other.unwrap_or(&self.node);
            let action = format!("bring node {primary} back: it then serves by itself; {}", force(lacking));
            return (message, action);
        }
        (
            "a node is about to serve it".to_owned(),
            format!("wait some seconds; if this stays, see `gemel event list --node {}`", self.node),
        )
    }

    /// What the next loss would do.
    pub(super) fn next_loss(&self, state: &ControlState, report: &EngineReport) -> Option<NextLoss> {
        let witness = self.witness()?;
        let others: Vec<&NodeName> =
            state.nodes().map(|(name, _)| name).filter(|name| **name != self.node).collect();
        let [other] = others.as_slice() else { return None };
        let mirrored = || state.volumes().filter(|record| record.redundancy == Redundancy::Mirrored);
        if mirrored().any(|record| self.is_offline(record, report)) {
            return Some(NextLoss::LostInPart);
        }
        let is_on_both = mirrored().all(|record| record.in_sync.len() == 2);
        let has_witness = witness.state() == WitnessState::Up;
        if !self.is_reachable(other) && self.is_told_of_other_node() {
            return Some(NextLoss::NodesApart);
        }
        Some(match (self.is_reachable(other), is_on_both, has_witness) {
            (true, true, true) if !self.do_all_vote() => NextLoss::VoteMissing,
            (true, true, true) => NextLoss::StopsNothing,
            (true, true, false) => NextLoss::NodeStopsService,
            (true, false, _) => NextLoss::OneHasAll,
            (false, _, true) => NextLoss::Alone(self.node.clone()),
            (false, _, false) => NextLoss::LastOne(self.node.clone(), (*other).clone()),
        })
    }
}

/// What to do where a node can't serve a volume. There is `force` only where nothing that is mended brings back what its disks
/// had confirmed.
fn mend(node: &NodeName, force: Option<String>) -> String {
    let more = format!("`gemel event list --node {node}` says more");
    match force {
        Some(force) => format!("{more}: bring back the disks that had it; {force}"),
        None => format!("{more}: mend what it names, then restart gemeld there"),
    }
}

/// Why this node's mirrors are refused, when it is the one that serves.
fn refused_mirror<'a>(report: &'a EngineReport, primary: &NodeName, own: &NodeName) -> Option<&'a str> {
    let mirror = report.mirror.as_ref().filter(|mirror| mirror.is_refused && primary == own)?;
    Some(&mirror.reason)
}

/// A resync as a message.
pub(super) fn resync(progress: &ResyncProgress) -> Resync {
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

/// A resync in words.
fn show(progress: &Resync) -> String {
    let percent = (copied_of(progress.copied_bytes, progress.to_copy_bytes) * 100.0) as u64;
    let of = format!("{percent} % of {}", show_size(progress.to_copy_bytes));
    match progress.remaining_seconds {
        Some(seconds) => {
            format!(
                "{of} at {}/s, about {} left",
                show_size(progress.bytes_per_second),
                show_duration(seconds)
            )
        }
        None => of,
    }
}

fn copied_of(copied: u64, all: u64) -> f64 {
    if all == 0 { 1.0 } else { (copied as f64 / all as f64).min(1.0) }
}

/// How long after its start a node says that it followed a stop on purpose.
const STOP_IS_NEWS: std::time::Duration = std::time::Duration::from_secs(3600);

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
    fn force_is_offered_only_where_nothing_can_be_mended() {
        let node = "b".parse().unwrap();
        let mended = mend(&node, None);
        assert!(mended.contains("--node b") && mended.contains("restart gemeld"), "{mended}");
        assert!(!mended.contains("force"), "{mended}");
        assert!(mend(&node, Some("gemel force primary x".to_owned())).ends_with("; gemel force primary x"));
    }

    #[test]
    fn a_resync_is_shown_with_its_end() {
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
