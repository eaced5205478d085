//! The calls for the replication of a volume. The rules are those of [`gemel_replication::roles`].

pub mod bandwidth;
pub mod policy_groups;
pub mod recovery;
pub mod rehearsal;
pub mod remotes;

use std::sync::Arc;

use crate::policies::warnings;
use crate::{Plan, Planner, Refusal};
use gemel_base::units::VolumeId;
use gemel_cluster::name::{NodeName, RemoteName, VolumeName};
use gemel_cluster::state::{Command, ControlState};
use gemel_message::{Message, ToMessage, message};
use gemel_model::impact::Purpose;
use gemel_replication::recovery::failback::{accept_volume, reverse_volume};
use gemel_replication::recovery::promotion::promote_volume;
use gemel_replication::{
    Draft, Event, Failure, FailureKind, Finding, Inquiry, NewReplication, PolicyGroup, Settings, roles,
};
use gemel_rpc::management as messages;

/// The call answers with the replications of some volumes.
pub struct Replications {
    /// The state before the plan, if hosts may notice the change.
    pub before: Option<Arc<ControlState>>,
    pub volumes: Listed,
    /// The volumes that the call waits for, for a while, until they are writable.
    pub promoted: Vec<VolumeId>,
}

pub enum Listed {
    GroupOf(String),
    These(Vec<VolumeId>),
}

/// The snapshots that replication has taken of this volume have to be dropped.
pub struct Unreplicated(pub VolumeId);

impl Replications {
    fn new(plan: &Plan, volumes: Listed) -> Self {
        Self { before: Some(plan.facts.state.clone()), volumes, promoted: Vec::new() }
    }

    fn of_group(plan: &Plan, volume: &str) -> Self {
        Self::new(plan, Listed::GroupOf(volume.to_owned()))
    }
}

impl Planner for messages::AddReplicationRequest {
    type Outcome = Replications;

    fn plan(&self, plan: &mut Plan) -> Result<Replications, Refusal> {
        let Self { volumes, remote, every_seconds, objective_seconds, remote_volume } = self.clone();
        if !remote_volume.is_empty() && volumes.len() > 1 {
            return Err(Refusal::Invalid(message!("replication-one-name-only")));
        }
        let name = optional::<VolumeName>(&remote_volume)?;
        let new = NewReplication {
            volumes: volumes
                .iter()
                .map(|volume| volume.parse().map(|volume| (volume, name.clone())))
                .collect::<Result<_, _>>()?,
            remote: remote.parse()?,
            settings: Settings { every_seconds, objective_seconds, is_paused: None },
        };
        check_not_split(&plan.state(), &new)?;
        plan.warn(warnings::added_replication(&plan.state(), self));
        roles::add(plan, &new)?;
        log_change(plan, message!("replication-added", volumes = volumes.join(", "), remote), &new.remote);
        Ok(Replications::of_group(plan, &volumes[0]))
    }
}

impl Planner for messages::SetReplicationRequest {
    const PURPOSE: Purpose = Purpose::SETS_PROTECTION;
    const IS_ORDERED: bool = false;
    type Outcome = Replications;

    fn plan(&self, plan: &mut Plan) -> Result<Replications, Refusal> {
        let Self { volume, every_seconds, objective_seconds, paused } = self.clone();
        plan.warn(warnings::changed_replication(&plan.state(), self));
        roles::set(plan, &volume.parse()?, Settings { every_seconds, objective_seconds, is_paused: paused })?;
        if let Some(remote) = remote_of(plan, plan.volume(&volume)?.id) {
            log_change(plan, message!("replication-changed", volume, remote), &remote);
        }
        Ok(Replications { before: None, ..Replications::of_group(plan, &volume) })
    }
}

impl Planner for messages::RunReplicationRequest {
    const IS_ORDERED: bool = false;
    type Outcome = Replications;

    fn plan(&self, plan: &mut Plan) -> Result<Replications, Refusal> {
        roles::run(plan, &self.volume.parse()?, self.verify)?;
        Ok(Replications { before: None, ..Replications::of_group(plan, &self.volume) })
    }
}

impl Planner for messages::RemoveReplicationRequest {
    const PURPOSE: Purpose = Purpose::REMOVES;
    type Outcome = Unreplicated;

    fn plan(&self, plan: &mut Plan) -> Result<Unreplicated, Refusal> {
        let volume = &self.volume;
        plan.warn(warnings::removed_replication(&plan.state(), volume));
        plan.log("replication-removed", message!("replication-removed", volume)).with("volume", volume);
        Ok(Unreplicated(roles::remove(plan, &volume.parse()?)?))
    }
}

impl Planner for messages::PromoteReplicaRequest {
    const PURPOSE: Purpose = Purpose::PROMOTES;
    type Outcome = Replications;

    fn plan(&self, plan: &mut Plan) -> Result<Replications, Refusal> {
        let volume = self.volume.parse()?;
        let before = plan.state();
        let machines = promote_volume(plan, &volume, self.partial)?;
        let (promoted, state) =
            (Vec::from_iter(machines.disks().filter_map(|disk| disk.volume)), plan.state());
        plan.warn(missing_members(&before, &volume, &promoted).unwrap_or_default());
        for (record, replication) in
            promoted.iter().filter_map(|id| state.volume_by_id(*id).zip(state.replication(*id)))
        {
            let (volume, remote) = (&record.name, &replication.remote);
            let event = plan.log("replica-promoted", message!("replica-promotion", volume, remote));
            event.with("volume", volume).with("remote", remote).is_warning = true;
        }
        Ok(Replications { promoted, ..Replications::of_group(plan, &self.volume) })
    }
}

impl Planner for messages::ReverseReplicationRequest {
    const PURPOSE: Purpose = Purpose::SETS_PROTECTION;
    type Outcome = Replications;

    fn plan(&self, plan: &mut Plan) -> Result<Replications, Refusal> {
        reverse_volume(plan, &self.volume.parse()?, optional(&self.remote)?.as_ref())?;
        Ok(Replications::of_group(plan, &self.volume))
    }
}

impl Planner for messages::AcceptReplicationRequest {
    const PURPOSE: Purpose = Purpose::SETS_PROTECTION;
    type Outcome = Replications;

    fn plan(&self, plan: &mut Plan) -> Result<Replications, Refusal> {
        let (volume, remote) = (self.volume.parse()?, self.remote.parse()?);
        accept_volume(plan, &volume, &remote)?;
        log_change(plan, message!("replication-accepted", volume, remote), &remote);
        Ok(Replications::of_group(plan, &self.volume))
    }
}

impl Draft for Plan {
    fn state(&self) -> Arc<ControlState> {
        Plan::state(self)
    }

    fn node(&self) -> &NodeName {
        &self.node.name
    }

    fn now_ms(&self) -> u64 {
        self.facts.now_ms
    }

    fn seed(&self) -> u64 {
        self.answers.seed
    }

    fn policy_groups(&self) -> Vec<PolicyGroup> {
        policy_groups::of(&self.state())
    }

    fn apply(&mut self, commands: Vec<Command>) -> Result<(), Failure> {
        Ok(self.apply_together(commands)?)
    }

    fn log(&mut self, volume: VolumeId, event: Event) {
        if let Some(record) = self.state().volume_by_id(volume) {
            self.add_event(describe(&record.name, event));
        }
    }

    fn inquire(&mut self, inquiry: Inquiry) -> Result<Finding, Failure> {
        self.inquiry(inquiry).map_err(unreachable)?
    }

    fn prepare(&mut self, inquiry: Inquiry) -> Result<(), Failure> {
        self.changing_inquiry(inquiry).map_err(unreachable)?.transpose().map(drop)
    }
}

/// The log's entry for an event of a volume's replication.
pub fn describe(volume: &VolumeName, event: Event) -> crate::Event {
    let mut evidence = vec![("volume", volume.to_string())];
    let (kind, message, is_warning) = match event {
        Event::ReplicaCreated(remote) => {
            ("volume-created", message!("replica-created", volume, remote), false)
        }
        Event::Renamed(former) => {
            ("volume-renamed", message!("volume-renamed", volume = former, new_name = volume), false)
        }
        Event::GroupFormed(remote, names) => {
            let volumes = Vec::from_iter(names.iter().map(VolumeName::as_str)).join(", ");
            evidence = vec![("remote", remote.to_string())];
            ("replication-changed", message!("replication-added", volumes, remote), false)
        }
        Event::Reversed(remote) => ("replica-reversed", message!("replica-reversed", volume, remote), true),
        Event::CopyCreated(remote, copy) => {
            ("replica-reversed", message!("replica-copy-created", volume, remote, copy), true)
        }
        Event::CopyLost(remote) => ("replica-lost", message!("replica-lost", volume, remote), true),
        Event::LimitsInherited(remote) => {
            ("replication-changed", message!("remote-limits-inherited", volume, remote), false)
        }
        Event::ContentsSaved(snapshot) => {
            ("snapshot-created", message!("replica-contents-saved", volume, snapshot), false)
        }
        Event::VerificationFailed => ("replica-differs", message!("replica-differs", volume), true),
        Event::SnapshotsReleased => {
            ("replication-snapshots-released", message!("replication-snapshots-released", volume), true)
        }
    };
    crate::Event { kind, message, evidence, is_warning }
}

/// Refuses to send a part of a consistency group to another remote than the rest.
fn check_not_split(state: &ControlState, new: &NewReplication) -> Result<(), Refusal> {
    let groups = crate::policies::groups::Groups::of(state);
    for record in new.volumes.keys().filter_map(|name| state.volume(name)) {
        let others = groups
            .with(record.id)
            .unwrap_or_default()
            .iter()
            .filter(|other| !new.volumes.contains_key(&other.name));
        let mut sent =
            others.filter_map(|other| Some((&other.name, policy_groups::destination(state, other)?)));
        if let Some((other, remote)) = sent.find(|(_, remote)| **remote != new.remote) {
            return Err(Refusal::Impossible(message!(
                "replication-splits-group",
                volume = record.name,
                other,
                remote
            )));
        }
    }
    Ok(())
}

/// The warnings about the disks of a replica's machine that are not promoted with it.
fn missing_members(state: &ControlState, volume: &VolumeName, promoted: &[VolumeId]) -> Option<Vec<Message>> {
    let replication = state.replication(state.volume(volume)?.id)?;
    let machine = &state.catalog_entry(replication)?.machine;
    let arrived = state
        .all_replications()
        .filter(|(record, other)| other.replica().is_none() || promoted.contains(&record.id));
    let arrived = std::collections::BTreeSet::from_iter(arrived.filter_map(|(_, other)| other.id));
    let entries = state.catalog(&replication.remote).entries.iter();
    let missing = entries.filter(|(id, entry)| {
        entry.machine == *machine && entry.departure.is_none() && !arrived.contains(*id)
    });
    let record = state.volume(volume)?;
    let of_point = replication
        .shown()
        .and_then(|point| state.machine_in_point(record.id, point.version))
        .into_iter()
        .flatten();
    let lost = of_point.filter(|member| {
        !promoted.contains(&member.volume)
            && state.replication(member.volume).is_none_or(|own| own.replica().is_some())
    });
    let names = std::collections::BTreeSet::from_iter(
        missing.map(|(_, entry)| &entry.name).chain(lost.map(|member| &member.entry.name)),
    );
    Some(names.into_iter().map(|volume| message!("promotion-lacks-member", volume)).collect())
}

fn unreachable(refusal: Refusal) -> Failure {
    match refusal {
        Refusal::Unanswered(_) => refusal.into(),
        _ => FailureKind::Link.because(refusal.to_message()),
    }
}

fn remote_of(plan: &Plan, volume: VolumeId) -> Option<RemoteName> {
    Some(plan.state().replication(volume)?.remote.clone())
}

fn log_change(plan: &mut Plan, message: Message, remote: &RemoteName) {
    plan.log("replication-changed", message).with("remote", remote);
}

/// A name that may be left out.
fn optional<N: std::str::FromStr>(text: &str) -> Result<Option<N>, N::Err> {
    (!text.is_empty()).then(|| text.parse()).transpose()
}
