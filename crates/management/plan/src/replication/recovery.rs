//! The calls that recover a platform at the third site, and fail it back, by its label. Also the removal of its deleted disks.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{Listed, Replications, log_change, optional};
use crate::snapshots::rewrite;
use crate::{Plan, Planner, Refusal};
use gemel_base::units::VolumeId;
use gemel_cluster::name::RemoteName;
use gemel_cluster::state::ControlState;
use gemel_message::message;
use gemel_model::impact::Purpose;
use gemel_replication::recovery::failback::{self, Reversal};
use gemel_replication::recovery::orphans::{keep_seconds, orphaned_ms, orphans};
use gemel_replication::recovery::promotion::promote_selection;
use gemel_replication::recovery::{self, DiskState, Selection};
use gemel_replication::switch::{self, SwitchRequest};
use gemel_rpc::management as messages;

pub struct Promotion {
    /// The state before the plan.
    pub before: Arc<ControlState>,
    pub selection: Selection,
    pub machines: recovery::Plan,
}

pub struct Reversed(pub Replications, pub Reversal);

/// The replicator has a switch to run.
pub struct Switching;

/// Orphans, of which those that are `due` have to be deleted, each by a call of its own.
pub struct Orphans(pub Vec<(VolumeId, messages::OrphanedReplica)>);

impl Planner for messages::PromoteByLabelRequest {
    const PURPOSE: Purpose = Purpose::PROMOTES;
    type Outcome = Promotion;

    fn plan(&self, plan: &mut Plan) -> Result<Promotion, Refusal> {
        let Self { label, remote, deleted_within_seconds, partial, labels_age_seconds, at_ms, volume } =
            self.clone();
        let wanted = messages::GetRecoveryPlanRequest {
            label,
            remote,
            deleted_within_seconds,
            labels_age_seconds,
            at_ms,
            volume,
        };
        let (selection, staying) = plan.returning(wanted, partial && labels_age_seconds.is_some())?;
        plan.warn(staying);
        let (before, machines) = (plan.state(), promote_selection(plan, &selection, partial, None)?);
        let earlier = rolled_back(&before, &selection, &machines);
        if !earlier.is_empty() {
            // The newest data would take no space, so this is a choice, and stops as a rollback does.
            plan.purpose.may_shed = false;
            rewrite(plan, &earlier, false)?;
        }
        let count = machines
            .disks()
            .filter(|disk| matches!(disk.state, DiskState::Ready | DiskState::NotSent))
            .count();
        if count > 0 {
            let label = format!("{}{}", self.label, self.volume);
            plan.log("replica-promoted", message!("replica-promotion-by-label", count, label))
                .with("label", label)
                .is_warning = true;
        }
        Ok(Promotion { before, selection, machines })
    }
}

impl Planner for messages::ReverseByLabelRequest {
    const PURPOSE: Purpose = Purpose::SETS_PROTECTION;
    type Outcome = Reversed;

    fn plan(&self, plan: &mut Plan) -> Result<Reversed, Refusal> {
        let selection = selection(&self.label, "")?;
        plan.warn(failback::left_out(&plan.state(), &selection));
        let reversal = failback::reverse_selection(plan, &selection, optional(&self.remote)?)?;
        plan.shortfall = reversal.refusal.clone().map(Refusal::from);
        plan.confirm_state();
        plan.act(None);
        Ok(Reversed(Replications::new(plan, Listed::These(reversal.sent.clone())), reversal))
    }
}

impl Planner for messages::AcceptByLabelRequest {
    const PURPOSE: Purpose = Purpose::SETS_PROTECTION;
    type Outcome = Replications;

    fn plan(&self, plan: &mut Plan) -> Result<Replications, Refusal> {
        let (selection, remote) = (selection(&self.label, "")?, self.remote.parse()?);
        let accepted = failback::accept_selection(plan, &selection, &remote)?;
        let message =
            message!("replication-accepted-by-label", count = accepted.len(), label = self.label, remote);
        log_change(plan, message, &remote);
        Ok(Replications::new(plan, Listed::These(accepted)))
    }
}

impl Planner for messages::SwitchSiteRequest {
    const PURPOSE: Purpose = Purpose::SETS_PROTECTION;
    type Outcome = Switching;

    fn plan(&self, plan: &mut Plan) -> Result<Switching, Refusal> {
        let Self { label, to, from, force, .. } = self.clone();
        if to.is_empty() == from.is_empty() || force && to.is_empty() {
            return Err(Refusal::Invalid(message!("switch-direction-required")));
        }
        let (selection, is_leaving) = (selection(&label, "")?, from.is_empty());
        let wanted = SwitchRequest { selection, is_leaving, remote: (to + &from).parse()?, is_forced: force };
        switch::start(plan, &wanted)?.into_iter().for_each(|line| plan.note(line));
        Ok(Switching)
    }
}

impl Planner for messages::PruneReplicasRequest {
    const PURPOSE: Purpose = Purpose::REMOVES;
    type Outcome = Orphans;

    fn plan(&self, plan: &mut Plan) -> Result<Orphans, Refusal> {
        let (remote, state): (RemoteName, _) = (self.name.parse()?, plan.state());
        let all = orphans(&state, &remote);
        if all.is_empty() {
            state.remote(&remote)?;
        }
        let seconds = self.older_than_seconds.unwrap_or_else(|| keep_seconds(&state, &remote));
        let until_ms = plan.facts.now_ms.saturating_sub(seconds.saturating_mul(1000));
        let living = state
            .replications()
            .filter(|(_, own)| own.remote == remote && orphaned_ms(&state, own).is_none());
        let needed_cuts = BTreeSet::from_iter(living.filter_map(|(_, own)| own.shown()?.cut));
        let is_needed = |id| {
            state
                .replication(id)
                .and_then(|own| own.shown()?.cut)
                .is_some_and(|cut| needed_cuts.contains(&cut))
        };
        let judged = all.into_iter().map(|(record, orphaned_ms)| {
            let (history, volume) = (state.role_history(record.id), record.name.to_string());
            let (outcome, problem) = match orphaned_ms <= until_ms {
                false => ("kept", String::new()),
                true if history.unsent.is_some() && history.last_sent.is_none() => {
                    ("refused", message!("prune-never-sent", volume).to_string())
                }
                true if is_needed(record.id) => {
                    ("refused", message!("prune-part-of-point", volume).to_string())
                }
                true => ("due", String::new()),
            };
            (record.id, messages::OrphanedReplica { volume, orphaned_ms, state: outcome.to_owned(), problem })
        });
        plan.confirm_state();
        plan.act(None);
        Ok(Orphans(judged.collect()))
    }
}

/// The replicas that a promotion takes back to an earlier recovery point, each with that point.
pub fn rolled_back<'a>(
    state: &'a ControlState,
    selection: &Selection,
    machines: &recovery::Plan,
) -> Vec<(&'a gemel_cluster::state::volume::VolumeRecord, gemel_base::units::Version)> {
    let ready =
        machines.disks().filter(|disk| selection.timelines.is_some() && disk.state == DiskState::Ready);
    let earlier = ready.filter_map(|disk| {
        let (record, (_, point)) = (state.volume_by_id(disk.volume?)?, disk.point.as_ref()?);
        (state.replication(record.id)?.shown()?.cut != point.cut).then_some((record, point.version))
    });
    earlier.collect()
}

/// The selection by a label, and by a remote unless that is empty.
///
/// # Errors
/// If the label is not `KEY=VALUE`.
pub fn selection(label: &str, remote: &str) -> Result<Selection, Refusal> {
    let parts = label.split_once('=').map(|(key, value)| (key.trim().to_owned(), value.trim().to_owned()));
    let parts = parts
        .filter(|(key, value)| !(key.is_empty() || value.is_empty() || label.contains(char::is_control)));
    let (key, value) =
        parts.ok_or_else(|| Refusal::Invalid(message!("label-needs-value", text = label.escape_debug())))?;
    Ok(Selection { key, value, remote: optional(remote)?, ..Selection::default() })
}
