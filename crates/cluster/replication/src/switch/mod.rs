//! Moves machines from one site to the other, as one job at each.
//!
//! Neither half commands the other. Each asks for the other's [`SwitchStatus`], and then changes only its own records, within what
//! its own administrator has agreed to. Guarantees:
//! - the old site hands over only closed volumes that equal the cuts which the new site shows;
//! - the new site promotes only after the old site's volumes have become replicas;
//! - in every phase, a promotion by label makes either site's newest data writable, and cancels the switch there.

mod arriving;
mod leaving;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::Draft;
use crate::admission::refused;
use crate::frame::{self, Control, SwitchStatus};
use crate::pairing::paired;
use crate::records::{by_identity, identity};
use crate::recovery::Selection;
use crate::{Activities, Failure, FailureKind, Replicator, Site};
use gemel_base::runtime::Instant;
use gemel_base::units::VolumeId;
use gemel_cluster::name::{NodeName, RemoteName};
use gemel_cluster::state::replication::{ReplicationCommand, ReplicationRole};
use gemel_cluster::state::third_site::{Switch, SwitchPhase as Phase};
use gemel_cluster::state::volume::VolumeRecord;
use gemel_cluster::state::{Command, ControlState};
use gemel_jobs::{Due, Job, JobId, JobKind, Node, Remedy, STALL, Stepped, Steps, Turn, Wait};
use gemel_message::{Message, message};

/// What a node keeps between the steps. None of it is needed for safety.
pub(crate) struct Memory {
    /// When the node started, by the wall clock and by its own.
    started: (u64, Instant),
    /// The route that has answered last.
    route: Cell<usize>,
    /// By switch: when its machines count as stopped, unless a host logs in.
    quiet_at: RefCell<BTreeMap<u64, Instant>>,
    refresh_at: Cell<Instant>,
}

impl Memory {
    pub(crate) fn new(now_ms: u64, now: Instant) -> Self {
        Self {
            started: (now_ms, now),
            route: Cell::default(),
            quiet_at: RefCell::default(),
            refresh_at: Cell::default(),
        }
    }
}

/// What an administrator asks for.
#[derive(Clone, Debug)]
pub struct SwitchRequest {
    /// The label that chooses the machines. Both sites give the same.
    pub selection: Selection,
    /// The other site.
    pub remote: RemoteName,
    /// Whether the machines run here now.
    pub is_leaving: bool,
    /// Ends the access of hosts that are still logged in.
    pub is_forced: bool,
}

/// Starts this site's half, and describes it. Repeating a request adds the volumes that have got the label since.
///
/// # Errors
/// If the volumes cannot move in this direction, or are part of another switch.
pub fn start(draft: &mut dyn Draft, request: &SwitchRequest) -> Result<Vec<Message>, Failure> {
    let state = draft.state();
    let (label, remote) = (request.selection.label(), request.remote.clone());
    paired(&state, &remote)?;
    let known = state.switches().get(&label);
    let running = known.filter(|switch| switch.is_running() && switch.phase != Phase::Reversing);
    let mut own = match running {
        Some(own) if (&own.remote, own.is_leaving()) == (&remote, request.is_leaving) => own.clone(),
        Some(own) if own.remote != remote || own.phase == Phase::Promoting => {
            return Err(refused(message!("switch-running", label)));
        }
        // After the loss of a site, the way back replaces the switch that was interrupted.
        _ => {
            let phase = if request.is_leaving { Phase::Offered } else { Phase::Receiving };
            let (asked_unix_ms, volumes, is_forced, proven, partner, disks) = Default::default();
            let (revision, id) =
                (known.map_or(0, |switch| switch.revision), draft.random("switch", VolumeId(0)));
            Switch { revision, id, remote, phase, asked_unix_ms, volumes, is_forced, proven, partner, disks }
        }
    };
    (own.asked_unix_ms, own.is_forced) = (draft.now_ms(), own.is_forced || request.is_forced);
    let mut lines = match own.phase {
        Phase::Offered | Phase::Sending | Phase::Stopping => {
            leaving::plan(&state, &request.selection, &mut own)?
        }
        Phase::Receiving => arriving::plan(&state, &request.selection, &mut own)?,
        _ => vec![message!("switch-plan-running", label)],
    };
    lines.extend(running.filter(|old| old.id != own.id).map(|_| message!("switch-plan-turns", label)));
    let mut others = own.volumes.iter().filter_map(|id| state.switch_of(*id));
    match others.find(|(other, theirs)| **other != label && theirs.phase != Phase::Reversing) {
        Some((label, _)) => Err(refused(message!("switch-running", label))),
        None => draft.apply(vec![own.enter(&label, own.phase)]).map(|()| lines),
    }
}

impl<S: Site> Replicator<S> {
    /// Answers a remote's question. A node of a pair may be behind, so an answer that decides the hand-over goes through the log.
    pub(crate) async fn switch_status(
        &self,
        remote: &RemoteName,
        label: &str,
        is_final: bool,
    ) -> Result<Option<SwitchStatus>, Failure> {
        self.site.state(|state| paired(state, remote).map(drop))?;
        let find = |state: &ControlState| {
            state.switches().get(label).filter(|switch| switch.remote == *remote).cloned()
        };
        if is_final && self.site.state(find).is_some_and(|switch| switch.is_running()) {
            self.site.apply(ReplicationCommand::Swap(BTreeMap::new())).await?;
        }
        Ok(self.site.state(|state| {
            let own = find(state)?;
            let mut disks = BTreeMap::from_iter(own.disks.iter().map(|id| (*id, None)));
            for record in members(state, &own) {
                disks.insert(
                    identity(state, record),
                    state.replication(record.id).and_then(|replication| replication.shown()?.cut),
                );
            }
            let wait =
                self.activities.progress().failure(job_id(&own)).filter(|wait| wait.remedy != Remedy::None);
            let missing =
                (is_final && own.phase == Phase::Receiving).then(|| arriving::obstacle(state, label, &own));
            let promoted = state.replications().filter(|(_, known)| {
                own.is_leaving() && known.remote == *remote && known.role == ReplicationRole::Promoted
            });
            Some(SwitchStatus {
                left_out: promoted
                    .filter_map(|(_, known)| known.id)
                    .filter(|id| !disks.contains_key(id))
                    .collect(),
                id: own.id,
                partner: own.partner,
                phase: own.phase,
                disks,
                problem: wait.map(|wait| wait.reason),
                missing: missing.flatten(),
            })
        }))
    }

    async fn ask_partner(
        &self,
        label: &str,
        own: &Switch,
        is_final: bool,
    ) -> Result<Option<SwitchStatus>, Failure> {
        let is_answer = |answer: &Control| matches!(answer, Control::Switching(_));
        let (question, mut route) =
            (Control::Switch { label: label.to_owned(), is_final }, self.switching.route.get());
        let answer = self.open(&own.remote, &mut route, question, is_answer).await?.1;
        self.switching.route.set(route);
        match answer {
            Control::Switching(status) => Ok(status),
            _ => Err(frame::invalid()),
        }
    }

    async fn enter(&self, label: &str, own: &Switch, phase: Phase) -> Result<(), Wait> {
        self.site.apply_batch(vec![own.enter(label, phase)]).await?;
        if phase != own.phase {
            self.site.log_switch(label, &own.remote, phase);
        }
        Ok(())
    }

    /// Whether the remote has all that was requested of these volumes. The error is the problem of one that it lacks.
    fn check_sent(&self, volumes: &BTreeSet<VolumeId>) -> Result<bool, Wait> {
        self.site.state(|state| {
            let left = Vec::from_iter(volumes.iter().filter(|id| !is_sent(state, **id)));
            let failed = left.iter().find_map(|id| {
                Some(crate::grouping::of_volume(state.volume_by_id(**id)?, self.activities.of(**id).problem?))
            });
            failed.map_or(Ok(left.is_empty()), |failure| Err(failure.into()))
        })
    }
}

/// The running switches, as a node sees them.
pub fn jobs(state: &ControlState, node: &NodeName, activities: &Activities) -> Vec<Job> {
    let own = state.switches().iter().filter(|(_, switch)| switch.is_running());
    own.map(|(label, switch)| {
        let all = members(state, switch);
        let position = |record: &&VolumeRecord| match activities.of(record.id).transfer {
            _ if is_sent(state, record.id) => record.size_bytes,
            transfer => transfer.map_or(0, |transfer| transfer.position_bytes),
        };
        let (phase, timeout, is_measured) = match switch.phase {
            Phase::Offered => ("preparing", MAX_WAIT_FOR_PEOPLE, false),
            Phase::Sending => ("copying", MAX_WAIT_FOR_PEOPLE, true),
            Phase::Stopping => ("stopping", MAX_WAIT_FOR_PEOPLE, false),
            Phase::Closed => ("comparing", STALL, true),
            Phase::HandedOver => ("finishing", STALL * 2, false),
            Phase::Receiving => ("receiving", MAX_WAIT_FOR_PEOPLE, false),
            Phase::Promoting => ("promoting", STALL, false),
            _ => ("reversing", STALL * 5, true),
        };
        let measured = || all.iter().filter(|_| is_measured);
        let job = Job::new(job_id(switch), label, phase)
            .at(measured().map(position).sum(), measured().map(|record| record.size_bytes).sum());
        let wait = activities.progress().failure(job.id);
        // Scheduled transfers are no progress of a switch that waits for something else.
        let is_working = switch.phase != Phase::Stopping
            && switch.phase != Phase::Offered
            && wait.as_ref().is_none_or(|wait| wait.remedy == Remedy::None);
        let moved = |record: &&VolumeRecord| {
            activities.of(record.id).wire_bytes
                + state.replication(record.id).map_or(0, |replication| replication.revision)
        };
        Job {
            activity: all.iter().filter(|_| is_working).map(moved).sum(),
            timeout: leads(state, switch, node).then(|| (timeout, message!("switch-is-slow").into())),
            is_committed: switch.phase == Phase::HandedOver,
            wait,
            ..job
        }
    })
    .collect()
}

/// The command that cancels a switch, unless that could leave the disks read-only at both sites.
pub fn cancellation(state: &ControlState, label: &str) -> Option<Command> {
    let own = state
        .switches()
        .get(label)
        .filter(|switch| switch.is_running() && switch.phase != Phase::HandedOver)?;
    Some(own.enter(label, Phase::Cancelled))
}

/// The job of a switch.
pub fn job_id(own: &Switch) -> JobId {
    JobId { kind: JobKind::Switch, subject: own.id, run: 0 }
}

pub(crate) struct Switches<'a, S>(pub &'a Replicator<S>);

impl<S: Site> Steps for Switches<'_, S> {
    type Pass = (String, Phase);
    const AT_ONCE: usize = 4;

    fn due(&self, state: &ControlState) -> Vec<Due<Self::Pass>> {
        let is_due = |switch: &Switch| {
            switch.phase == Phase::Closed || switch.is_running() && leads(state, switch, self.0.name())
        };
        let due = state.switches().iter().filter(|(_, switch)| is_due(switch));
        due.map(|(label, switch)| Due {
            id: job_id(switch),
            pass: (label.clone(), switch.phase),
            from: Default::default(),
            rank: 0,
        })
        .collect()
    }

    async fn step(&self, (label, _): &Self::Pass, _: Turn) -> Result<Stepped, Wait> {
        match self
            .0
            .site
            .state(|state| state.switches().get(label).filter(|switch| switch.is_running()).cloned())
        {
            Some(own) if own.is_leaving() => Box::pin(self.0.leave(label, own)).await?,
            Some(own) => Box::pin(self.0.arrive(label, own)).await?,
            None => {}
        }
        // The next phase does not wait for this.
        self.0.runtime.sleep(self.0.second / 4).await;
        Ok(Stepped::Idle)
    }
}

impl From<Failure> for Wait {
    fn from(failure: Failure) -> Self {
        if failure.kind == FailureKind::Stale { Remedy::None } else { Remedy::Repair }
            .because(failure.message)
    }
}

/// The volumes here that a switch moves, without deleted ones.
fn members<'a>(state: &'a ControlState, own: &Switch) -> Vec<&'a VolumeRecord> {
    let mut all: Vec<_> = if own.is_leaving() {
        own.volumes
            .iter()
            .filter_map(|id| state.volume_by_id(*id))
            .filter(|record| !record.is_retired())
            .collect()
    } else {
        let local = by_identity(state, &own.remote);
        own.disks.iter().filter_map(|id| Some(local.get(id)?.0)).collect()
    };
    all.retain(|record| !record.is_deleted());
    all
}

fn member_ids(state: &ControlState, own: &Switch) -> BTreeSet<VolumeId> {
    members(state, own).iter().map(|record| record.id).collect()
}

/// Whether a node takes a switch's steps: the primary of its first volume or, while it has none, both nodes.
fn leads(state: &ControlState, own: &Switch, node: &NodeName) -> bool {
    members(state, own).first().is_none_or(|first| first.primary == *node)
}

fn is_sent(state: &ControlState, volume: VolumeId) -> bool {
    state
        .replication(volume)
        .and_then(|replication| replication.source())
        .is_some_and(|source| source.last.is_some() && !source.is_requested)
}

/// The wait for the other half, with its problem if it has one.
fn wait_for(remote: &RemoteName, theirs: SwitchStatus, otherwise: Message) -> Wait {
    Remedy::None
        .because(theirs.problem.map_or(otherwise, |reason| message!("switch-remote-waits", remote, reason)))
}

/// The names of the first few volumes.
pub(crate) fn names<'a>(state: &ControlState, volumes: impl IntoIterator<Item = &'a VolumeId>) -> String {
    let mut all =
        Vec::from_iter(volumes.into_iter().filter_map(|id| Some(state.volume_by_id(*id)?.name.as_str())));
    if all.len() > MAX_NAMED {
        all.truncate(MAX_NAMED);
        all.push("…");
    }
    all.join(", ")
}

const MAX_NAMED: usize = 12;
const MAX_WAIT_FOR_PEOPLE: Duration = Duration::from_secs(12 * 3600);
