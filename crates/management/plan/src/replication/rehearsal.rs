//! The calls that begin, schedule and end the rehearsal of a platform's recovery. Each can be repeated.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::recovery::selection;
use crate::groups::{GroupClones, Moment, NewClone};
use crate::{Plan, Planner, Refusal};
use gemel_cluster::state::ControlState;
use gemel_cluster::state::third_site::{RehearsalRecord, RehearsalSchedule, ThirdSiteCommand};
use gemel_message::message;
use gemel_model::impact::Purpose;
use gemel_node::volume_names::list;
use gemel_replication::recovery::rehearsal::{PlannedClone, make_way, members, planned_clones, withdrawal};
use gemel_replication::recovery::{self, Selection};
use gemel_rpc::management as messages;

/// The call answers with the report on these machines, as of `at_ms` or now.
pub struct Rehearsal {
    pub selection: Selection,
    pub max_age_seconds: Option<u64>,
    pub at_ms: Option<u64>,
}

/// A rehearsal whose result has to be recorded, after its clones have been created unless it runs already.
pub struct Started(pub Rehearsal, pub Option<GroupClones>);

/// The withdrawn clones of the rehearsal with this label have to be purged.
pub struct Withdrawn {
    pub label: String,
    /// The state before the plan.
    pub before: Arc<ControlState>,
}

/// What precedes a rehearsal's clones, in their commit.
pub(crate) struct Preparation {
    selection: Selection,
    clones: Vec<PlannedClone>,
    is_unattended: bool,
}

impl Preparation {
    /// Frees the clones' names, and records the rehearsal.
    pub(crate) fn make_way(&self, plan: &mut Plan) -> Result<(), Refusal> {
        let state = plan.state();
        plan.apply_together(make_way(&state, &self.selection, &self.clones)?)?;
        self.clones
            .iter()
            .filter_map(|clone| state.volume(&clone.name))
            .for_each(|holder| plan.await_pool(holder.id));
        change_record(plan, &self.selection.label(), |record| {
            (record.at_unix_ms, record.is_unattended) = (self.selection.catalog_at_ms, self.is_unattended);
        })
    }
}

impl Planner for messages::StartRehearsalRequest {
    const PURPOSE: Purpose = Purpose::ASSIGNS;
    const IS_ORDERED: bool = false;
    type Outcome = Started;

    fn plan(&self, plan: &mut Plan) -> Result<Started, Refusal> {
        start(plan, self, false)
    }
}

impl Planner for messages::ScheduleRehearsalRequest {
    type Outcome = Rehearsal;

    fn plan(&self, plan: &mut Plan) -> Result<Rehearsal, Refusal> {
        let Self { label, remote, every_seconds, max_age_seconds } = self.clone();
        let selection = selection(&label, &remote)?;
        if every_seconds > 0 && !(60..=366 * 86_400).contains(&every_seconds) {
            return Err(Refusal::Invalid(message!("rehearsal-interval-invalid")));
        }
        if every_seconds > 0 && recovery::plan(&plan.state(), &selection).machines.is_empty() {
            return Err(Refusal::NotFound(message!("rehearsal-label-unknown", label)));
        }
        let (since_unix_ms, remote) = (plan.facts.now_ms, selection.remote.clone());
        let schedule = (every_seconds > 0).then_some(RehearsalSchedule {
            since_unix_ms,
            every_seconds,
            max_age_seconds,
            remote,
        });
        change_record(plan, &selection.label(), |record| (record.schedule, record.last) = (schedule, None))?;
        Ok(Rehearsal { selection, max_age_seconds, at_ms: None })
    }
}

impl Planner for messages::EndRehearsalRequest {
    const PURPOSE: Purpose = Purpose::REMOVES;
    type Outcome = Withdrawn;

    fn plan(&self, plan: &mut Plan) -> Result<Withdrawn, Refusal> {
        let (label, state) = (selection(&self.label, "")?.label(), plan.state());
        let mut clones = members(&state);
        clones.retain(|member| member.label == label);
        let mapped = clones.iter().filter(|member| !self.force && !member.record.access.is_empty());
        let used = plan.sessions(mapped.map(|member| member.record.id).collect())?;
        if let Some(member) = clones.iter().rfind(|member| used.contains_key(&member.record.id)) {
            return Err(Refusal::Impossible(message!("rehearsal-in-use", volume = member.record.name)));
        }
        for record in clones.iter().rev().map(|member| member.record) {
            plan.discard(record.id, message!("impact-destroyed", volumes = list(&[record.name.to_string()])));
        }
        plan.apply_together(withdrawal(&state, &BTreeSet::from([label.as_str()])))?;
        plan.confirm_state();
        plan.act(None);
        Ok(Withdrawn { label, before: state.clone() })
    }
}

/// Begins a rehearsal, unless it runs.
///
/// # Errors
/// If its machines are part of another rehearsal, or have been promoted.
pub fn start(
    plan: &mut Plan,
    request: &messages::StartRehearsalRequest,
    is_unattended: bool,
) -> Result<Started, Refusal> {
    let messages::StartRehearsalRequest { label, remote, max_age_seconds, at_ms } = request.clone();
    let selection =
        plan.selection(messages::GetRecoveryPlanRequest { label, remote, at_ms, ..Default::default() })?;
    let (state, label) = (plan.state(), selection.label());
    let known = record_of(&state, &label);
    if known.is_unattended && !is_unattended {
        return Err(Refusal::Impossible(message!("rehearsal-scheduled-running", label)));
    }
    if known.at_unix_ms.is_some() && members(&state).iter().any(|member| member.label == label) {
        return Err(Refusal::Impossible(message!("rehearsal-of-earlier-time", label)));
    }
    let planned = planned_clones(&state, &selection)?;
    let clones = Vec::from_iter(planned.iter().cloned().map(|clone| NewClone {
        volume: clone.replica_name,
        snapshot: clone.snapshot,
        name: clone.name,
        labels: clone.labels,
        description: clone.description,
    }));
    let preparation = Some(Preparation { selection: selection.clone(), clones: planned, is_unattended });
    plan.confirm_state();
    let clones =
        (!clones.is_empty()).then(|| GroupClones::plan(plan, clones, Moment::Named, &[], preparation));
    Ok(Started(Rehearsal { selection, max_age_seconds, at_ms }, clones.transpose()?))
}

/// Changes what is recorded of the rehearsals with this label.
///
/// # Errors
/// In a format that has no such records.
pub fn change_record(
    plan: &mut Plan,
    label: &str,
    change: impl FnOnce(&mut RehearsalRecord),
) -> Result<(), Refusal> {
    let known = record_of(&plan.state(), label);
    let mut changed = known.clone();
    change(&mut changed);
    if changed != known {
        plan.apply(ThirdSiteCommand::Rehearsal(label.to_owned(), changed).into())?;
    }
    Ok(())
}

pub fn record_of(state: &ControlState, label: &str) -> RehearsalRecord {
    state.rehearsals().get(label).cloned().unwrap_or_default()
}
