//! Pausing, limiting and cancelling a job. Where another call does the same, this one has that call's plan.

use crate::disks::{PoolAction, successor};
use crate::volumes::Verify;
use crate::{Plan, Planner, Refusal};
use gemel_base::units::{BLOCK_SIZE, VolumeId};
use gemel_cluster::state::Command;
use gemel_cluster::state::group::GroupCommand;
use gemel_jobs::{Action, Job, JobKind, Pace};
use gemel_message::message;
use gemel_model::impact::{Effect, Purpose};
use gemel_node::engine::DiskChange;
use gemel_node::engine::Upkeep;
use gemel_rpc::management as messages;

pub struct ChangedJob {
    pub job: Job,
    pub is_cancelled: bool,
    pub rest: Option<Rest>,
}

/// What the commit leaves to do.
pub enum Rest {
    WakeReplication,
    FreeSpace,
    Verify(Verify),
    UndoPairing,
    CancelImport(VolumeId),
}

impl Planner for messages::ControlJobRequest {
    const PURPOSE: Purpose = Purpose::to(&[Effect::Protection]);
    const IS_ORDERED: bool = false;
    type Outcome = ChangedJob;

    fn plan(&self, plan: &mut Plan) -> Result<ChangedJob, Refusal> {
        let (limit, (action, paused)) = (self.limit_bytes_per_second, action_of(self)?);
        let (job, mut rest) = (plan.job(self.name.clone(), action)?, None);
        match (job.id.kind, action) {
            (JobKind::Replication, _) => {
                messages::SetReplicationRequest { volume: job.subject.clone(), paused, ..Default::default() }
                    .plan(plan)?;
                rest = Some(Rest::WakeReplication);
            }
            (JobKind::Resync, _) => {
                messages::ChangeSettingsRequest {
                    resync_limit_bytes_per_second: limit,
                    ..Default::default()
                }
                .plan(plan)?;
            }
            (_, Action::Cancel) => rest = cancel(plan, &job)?,
            _ if limit.is_some_and(|limit| (1..BLOCK_SIZE as u64).contains(&limit)) => {
                return Err(Refusal::Invalid(message!("migration-limit-invalid")));
            }
            _ => {
                let Pace { is_paused, bytes_per_second } = plan.state().pace(job.id);
                let pace = Pace {
                    is_paused: paused.unwrap_or(is_paused),
                    bytes_per_second: limit.unwrap_or(bytes_per_second),
                };
                plan.apply(Command::SetPace(job.id, pace))?;
            }
        }
        Ok(ChangedJob { job, is_cancelled: action == Action::Cancel, rest })
    }
}

/// A request's action, and whether the job is to be paused.
///
/// # Errors
/// If it is unknown, or a limit is missing or out of place.
pub fn action_of(request: &messages::ControlJobRequest) -> Result<(Action, Option<bool>), Refusal> {
    match (request.action.as_str(), request.limit_bytes_per_second) {
        ("pause", None) => Ok((Action::Pause, Some(true))),
        ("resume", None) => Ok((Action::Pause, Some(false))),
        ("limit", Some(_)) => Ok((Action::Limit, None)),
        ("cancel", None) => Ok((Action::Cancel, None)),
        _ => Err(Refusal::Invalid(message!("job-action-invalid"))),
    }
}

fn cancel(plan: &mut Plan, job: &Job) -> Result<Option<Rest>, Refusal> {
    let (name, ended) = (job.subject.clone(), || Refusal::Impossible(message!("job-has-ended")));
    match job.id.kind {
        JobKind::Migration => {
            messages::MigrateVolumeRequest { name, abandon: true, ..Default::default() }.plan(plan)?;
            return Ok(Some(Rest::FreeSpace));
        }
        JobKind::Verification => {
            let verify =
                messages::VerifyVolumeRequest { name, cancel: true, background: false }.plan(plan)?;
            return Ok(Some(Rest::Verify(verify)));
        }
        JobKind::Pairing => return crate::nodes::undo_pairing(plan).map(|()| Some(Rest::UndoPairing)),
        JobKind::Import => {
            plan.act(None);
            return Ok(Some(Rest::CancelImport(job.id.volume())));
        }
        JobKind::Detach => drop(messages::DetachCloneRequest { name, cancel: true }.plan(plan)?),
        JobKind::Scrub => {
            plan.change_pool(PoolAction::Upkeep(Upkeep { scrubs: Some(false), ..Upkeep::default() }), None)
        }
        JobKind::Shrink => plan.change_pool(PoolAction::CancelShrink, None),
        JobKind::Rebuild => {
            let disk = Some(successor(&plan.report()?.pool).ok_or_else(ended)?.id.clone());
            plan.change_pool(
                PoolAction::Disks(DiskChange::Replace { disk, path: Default::default(), force: false }),
                None,
            );
        }
        JobKind::Switch => {
            let cancellation =
                gemel_replication::switch::cancellation(&plan.state(), &name).ok_or_else(ended)?;
            plan.apply(cancellation)?;
        }
        JobKind::GroupRollback
            if plan.apply(
                GroupCommand::Cancel(job.id.subject, message!("job-cancelled-on-request")).into_command(),
            )? => {}
        _ => return Err(ended()),
    }
    Ok(None)
}
