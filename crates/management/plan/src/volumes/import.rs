//! The beginning of an import, which the first message of its stream describes.

use gemel_cluster::name::VolumeName;
use gemel_cluster::state::Act;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_message::message;
use gemel_model::impact::{Change, Purpose, Verdict};
use gemel_node::importing::{may_resume, resumable};
use gemel_rpc::images::CLEARS_LATER;
use gemel_rpc::management::WriteVolumeRequest;
use gemel_rpc::size::show;

use crate::snapshots::await_imports;
use crate::{Plan, Planner, Refusal, named_losses};

impl Planner for WriteVolumeRequest {
    const PURPOSE: Purpose = Purpose::RESTORES;
    const IS_ORDERED: bool = false;
    /// Whether it takes over an interrupted import.
    type Outcome = bool;

    fn plan(&self, plan: &mut Plan) -> Result<bool, Refusal> {
        let (record, state) = (plan.volume(&self.volume)?, plan.state());
        state.check_act(&record, Act::Import)?;
        refuse_in_use(&record.name, plan.sessions([record.id].into())?.remove(&record.id).unwrap_or(0))?;
        let resumes = resumable(&state, record.id).is_some_and(|(import, _)| may_resume(import, self))
            && !plan.is_importing(record.name.clone())?;
        if !resumes {
            await_imports(plan, [&*record])?;
            state.check_act(&record, Act::Capture)?;
            // The caller has not confirmed overwriting the volume.
            if self.atomic && self.is_new_volume && self.zeros == CLEARS_LATER {
                return Err(nothing_to_resume(&record.name));
            }
            if self.atomic && self.clear {
                reserve_undo(plan, &record)?;
            }
        }
        plan.end_formatting(&record.name)?;
        plan.discard(record.id, message!("impact-contents-overwritten", volume = record.name));
        plan.act(None);
        Ok(resumes)
    }
}

/// Refuses to replace a volume's contents if there is no space to restore them: a rollback writes them a second time.
fn reserve_undo(plan: &mut Plan, record: &VolumeRecord) -> Result<(), Refusal> {
    let (facts, volume) = (plan.reports()?, &record.name);
    let (plain_bytes, stored_bytes) = facts.current_bytes(record);
    let growth = Change::Grow(vec![(record.id, stored_bytes)]);
    // A node that is down gets the result by a resync.
    let nodes = record.in_sync.iter().filter(|node| **node == record.primary || facts.knows_space(node));
    let in_pool = plan
        .shortage(&growth, &Vec::from_iter(nodes.cloned()))?
        .map(|short| (short.needed_bytes, short.free_bytes));
    let in_quota = Some((plain_bytes, facts.quota_left(record))).filter(|(needed, free)| needed > free);
    if let Some((needed, free)) = in_quota.or(in_pool) {
        return Err(Refusal::Impossible(message!(
            "import-undo-needs-space",
            volume,
            needed = show(needed),
            free = show(free)
        )));
    }
    let mut losses = facts.impact(&growth)?;
    losses.retain(|consequence| Purpose::RESTORES.verdict(consequence) == Verdict::Stops);
    let named = named_losses(losses.iter().map(|loss| loss.message(None)));
    losses
        .into_iter()
        .for_each(|loss| plan.object(loss, message!("import-undo-would-lose", volume, losses = named)));
    Ok(())
}

pub fn nothing_to_resume(volume: &VolumeName) -> Refusal {
    Refusal::Impossible(message!("import-nothing-to-resume", volume))
}

/// Refuses if hosts are logged in to a volume whose contents are about to be replaced.
///
/// # Errors
/// With their number.
pub fn refuse_in_use(name: &VolumeName, sessions: u64) -> Result<(), Refusal> {
    match sessions {
        0 => Ok(()),
        _ => Err(Refusal::Impossible(message!("volume-has-sessions", volume = name, sessions))),
    }
}
