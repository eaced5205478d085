//! Rolls back and clones groups of volumes, all or none, whichever nodes serve them ([`gemel_cluster::state::group`]).

pub mod names;
mod rosters;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use self::rosters::check_absent;
use crate::replication::rehearsal::Preparation;
use crate::snapshots::{MAX_GROUP_VOLUMES, group, or_shown, rewrite};
use crate::volumes::clones::{self, Start};
use crate::{Plan, Planner, Refusal};
use gemel_base::units::VolumeId;
use gemel_cluster::name::VolumeName;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::group::{GroupCommand, Phase, RollbackPlan};
use gemel_cluster::state::volume::{Redundancy, VolumeRecord};
use gemel_jobs::group_rollback::abridged;
use gemel_message::message;
use gemel_model::impact::Purpose;
use gemel_rpc::management::{
    CloneGroupRequest, GetGroupSourcesRequest, RollBackGroupRequest, RollBackGroupResponse,
};
use gemel_rpc::time::show as show_time;
use gemel_volume::recovery_line::Candidate;

/// The snapshot or recovery point of one volume.
#[derive(Clone, Default)]
pub struct Source {
    pub point: Candidate,
    pub name: String,
    /// The epoch in which its primary has found it.
    pub epoch: u32,
    /// The volume's sessions on both nodes.
    pub sessions: u64,
}

/// A clone to create.
#[derive(Clone, Debug)]
pub struct NewClone {
    /// Its origin.
    pub volume: VolumeName,
    /// For [`Moment::Named`]. If empty, the recovery point that a replica shows.
    pub snapshot: String,
    pub name: VolumeName,
    pub labels: BTreeMap<String, String>,
    pub description: String,
}

/// The state of the origins that the clones start from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    /// The snapshot that each clone names.
    Named,
    /// The consistent recovery points for this time.
    At(u64),
    /// A new group snapshot, which is deleted with the clones. This node must be the one to lead it.
    Now,
}

/// Clones that are created once their origins' snapshots are held.
pub struct GroupClones {
    pub members: Vec<(Arc<VolumeRecord>, NewClone)>,
    pub moment: Moment,
    pub(crate) rehearsal: Option<Preparation>,
}

/// A response that is due when the rollback with this number has ended.
pub struct GroupRollback(pub Option<u64>, pub RollBackGroupResponse);

impl Planner for RollBackGroupRequest {
    const PURPOSE: Purpose = Purpose::RESTORES;
    const IS_ORDERED: bool = false;
    type Outcome = GroupRollback;

    fn plan(&self, plan: &mut Plan) -> Result<GroupRollback, Refusal> {
        let Self { volumes, snapshot, at_ms, force, discard, abandon: is_abandoned, selected_by } =
            self.clone();
        let records = members(&volumes)?
            .iter()
            .map(|name| plan.volume(name.as_str()))
            .collect::<Result<Vec<_>, _>>()?;
        if u8::from(!snapshot.is_empty()) + u8::from(at_ms.is_some()) + u8::from(is_abandoned) != 1 {
            return Err(Refusal::Invalid(message!("group-target-required")));
        }
        if is_abandoned {
            return abandon(plan, &records).map(|response| GroupRollback(None, response));
        }
        let wanted = GetGroupSourcesRequest {
            volume_ids: records.iter().map(|record| record.id.0).collect(),
            snapshots: vec![snapshot; records.len()],
            at_ms,
            // A rollback would truncate a larger snapshot just as a clone would.
            for_clones: true,
            ..Default::default()
        };
        let sources = plan.group_sources(wanted.clone())?;
        check_absent(plan, &wanted, &sources, &selected_by)?;
        if let Some((record, used)) =
            records.iter().zip(&sources).find(|(_, source)| source.sessions > 0 && !force)
        {
            let (volume, sessions) = (&record.name, used.sessions);
            return Err(Refusal::Impossible(message!("rollback-volume-has-sessions", volume, sessions)));
        }
        let times = sources.iter().map(|source| (source.point.taken_unix_ms, source.name.clone()));
        let (taken_ms, target_name) = times.max().unwrap_or_default();
        let targets = Vec::from_iter(
            records.iter().zip(&sources).map(|(record, source)| (&**record, source.point.version)),
        );
        let (id, undo_name) =
            (plan.answers.seed.max(1), format!("before-rollback-{}", show_time(plan.facts.now_ms)));
        let undo_snapshot = if discard { String::new() } else { undo_name.clone() };
        let versions = targets.iter().map(|(record, version)| (record.id, *version)).collect();
        plan.apply(
            GroupCommand::Begin(id, RollbackPlan { targets: versions, target_name, undo_name, discard })
                .into_command(),
        )?;
        rewrite(plan, &targets, discard)?;
        Ok(GroupRollback(Some(id), RollBackGroupResponse { volumes, taken_ms, undo_snapshot }))
    }
}

impl Planner for CloneGroupRequest {
    const PURPOSE: Purpose = Purpose::ASSIGNS;
    const IS_ORDERED: bool = false;
    type Outcome = GroupClones;

    fn plan(&self, plan: &mut Plan) -> Result<GroupClones, Refusal> {
        let clones = names::planned_clones(&plan.state(), self)?;
        GroupClones::plan(plan, clones, Moment::of(&plan.state(), self), &self.selected_by, None)
    }
}

impl Moment {
    /// Replicas have no current state, only the recovery points that they show.
    pub fn of(state: &ControlState, request: &CloneGroupRequest) -> Self {
        let is_replica = |name: &String| {
            name.parse().ok().and_then(|name| state.volume(&name)).is_some_and(|record| record.is_replica())
        };
        match request.at_ms {
            Some(at_ms) => Self::At(at_ms),
            None if request.snapshot.is_empty() && !request.volumes.iter().all(is_replica) => Self::Now,
            None => Self::Named,
        }
    }
}

impl GroupClones {
    pub(crate) fn plan(
        plan: &mut Plan,
        clones: Vec<NewClone>,
        moment: Moment,
        selected_by: &[String],
        rehearsal: Option<Preparation>,
    ) -> Result<Self, Refusal> {
        let member = |clone: NewClone| match plan.snapshot_source(&clone.volume)? {
            // No failover will bring it back, so there is nothing to wait for.
            origin if origin.redundancy == Redundancy::Local && !plan.is_reachable(&origin.primary) => {
                Err(Refusal::Impossible(message!("group-member-not-served", volume = origin.name)))
            }
            origin => Ok((origin, clone)),
        };
        let clones =
            Self { members: clones.into_iter().map(member).collect::<Result<_, _>>()?, moment, rehearsal };
        if moment == Moment::Now {
            group(&plan.state(), &clones.origin_names())?;
        }
        // No check of the commands depends on the snapshots.
        let stand_in = |(origin, _): &(Arc<VolumeRecord>, _)| Source {
            name: "any".to_owned(),
            epoch: origin.epoch,
            ..Source::default()
        };
        clones.create(plan, &Vec::from_iter(clones.members.iter().map(stand_in)))?;
        plan.postpone();
        if moment != Moment::Now {
            let wanted = clones.wanted_sources(&plan.state(), "")?;
            let sources = plan.group_sources(wanted.clone())?;
            check_absent(plan, &wanted, &sources, selected_by)?;
        }
        Ok(clones)
    }

    /// Adds the clones of these snapshots.
    ///
    /// # Errors
    /// If a name is taken, or an origin has moved.
    pub fn create(&self, plan: &mut Plan, sources: &[Source]) -> Result<Vec<VolumeId>, Refusal> {
        self.rehearsal.iter().try_for_each(|rehearsal| rehearsal.make_way(plan))?;
        let create = |((origin, clone), source): (&(Arc<VolumeRecord>, NewClone), &Source)| {
            let start = Start {
                origin,
                epoch: source.epoch,
                version: source.point.version,
                name: source.name.clone(),
            };
            clones::add(plan, start, &clone.name, (Some(clone.description.clone()), &clone.labels))
        };
        let created = self.members.iter().zip(sources).map(create).collect::<Result<_, _>>()?;
        let clones = abridged(self.members.iter().map(|(_, clone)| &clone.name));
        plan.log("volume-created", message!("group-cloned", clones, volumes = abridged(self.origin_names())));
        Ok(created)
    }

    /// The question for the origins' primaries. `taken` names the snapshots of [`Moment::Now`].
    ///
    /// # Errors
    /// If a replica has no recovery point.
    pub fn wanted_sources(
        &self,
        state: &ControlState,
        taken: &str,
    ) -> Result<GetGroupSourcesRequest, Refusal> {
        let mut wanted = GetGroupSourcesRequest { for_clones: true, ..Default::default() };
        for (origin, clone) in &self.members {
            wanted.volume_ids.push(origin.id.0);
            wanted.snapshots.push(match self.moment {
                Moment::At(at_ms) => {
                    wanted.at_ms = Some(at_ms);
                    String::new()
                }
                Moment::Named => or_shown(state, &origin.name, &clone.snapshot)?,
                Moment::Now => taken.to_owned(),
            });
        }
        Ok(wanted)
    }

    pub fn origin_names(&self) -> Vec<String> {
        self.members.iter().map(|(origin, _)| origin.name.to_string()).collect()
    }
}

/// Needs all volumes of the rollback, because it affects them all. Returns those that are known to be rolled back.
fn abandon(plan: &mut Plan, records: &[Arc<VolumeRecord>]) -> Result<RollBackGroupResponse, Refusal> {
    let state = plan.state();
    let found = records
        .iter()
        .find_map(|record| state.group_rollbacks().get_key_value(&state.group_rollback_of(record.id)?));
    let (id, rollback) = found.ok_or_else(|| Refusal::NotFound(message!("group-rollback-not-found")))?;
    let all =
        Vec::from_iter(state.live_volumes().filter(|record| rollback.plan.targets.contains_key(&record.id)));
    if let Some(other) = all.iter().find(|record| records.iter().all(|named| named.id != record.id)) {
        return Err(Refusal::Invalid(message!("group-member-left-out", volume = other.name)));
    }
    plan.apply(GroupCommand::Abandon(*id).into_command())?;
    let undo_snapshot = rollback.plan.undo_name.clone();
    let volumes = abridged(all.iter().map(|record| &record.name));
    let message = message!("group-rollback-abandoned", volumes, previous = undo_snapshot);
    plan.log("volume-rolled-back", message).is_warning = true;
    let done = all
        .iter()
        .filter(|record| rollback.phase == Phase::Committed && !rollback.waiting.contains(&record.id));
    Ok(RollBackGroupResponse {
        volumes: done.map(|record| record.name.to_string()).collect(),
        taken_ms: 0,
        undo_snapshot,
    })
}

/// The volumes that a request names.
fn members(volumes: &[String]) -> Result<Vec<VolumeName>, Refusal> {
    if !(1..=MAX_GROUP_VOLUMES).contains(&volumes.len()) || BTreeSet::from_iter(volumes).len() < volumes.len()
    {
        return Err(Refusal::Invalid(message!("group-members-invalid", max = MAX_GROUP_VOLUMES)));
    }
    volumes.iter().map(|volume| Ok(volume.parse()?)).collect()
}
