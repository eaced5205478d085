//! The ways out of a migration that cannot go on. A confirmation covers what its plan shows, and no later trouble.

use super::Takeover;
use crate::{Plan, Planner, Refusal};
use gemel_base::units::{BLOCK_SIZE, VolumeId};
use gemel_cluster::state::migration::{Decision, Migration, MigrationCommand, SourceIdentity};
use gemel_cluster::state::volume::Redundancy;
use gemel_jobs::migration::{finish, running};
use gemel_message::{Message, ToMessage, message};
use gemel_migration::StepError;
use gemel_node::volume_names::list;
use gemel_rpc::management::{DeleteVolumeRequest, MigrateVolumeRequest};
use gemel_source::Condition;

/// Finishes a migration without its source, or abandons it.
pub(super) fn end(plan: &mut Plan, request: &MigrateVolumeRequest) -> Result<(), Refusal> {
    let (state, volume) = (plan.state(), &request.name);
    if request.finish == request.abandon || !request.source.is_empty() {
        return Err(Refusal::Invalid(message!("migration-ending-invalid")));
    }
    let found = running(&state).find(|(record, _)| record.name.as_str() == volume);
    let (record, own) = found.ok_or_else(|| Refusal::NotFound(message!("migration-not-running", volume)))?;
    if request.abandon
        && let Some(sessions) = plan.sessions([record.id].into())?.remove(&record.id)
    {
        return Err(Refusal::Impossible(message!("volume-has-sessions", volume, sessions)));
    }
    let (survey, condition) = plan.survey(record.id)?;
    let (size, is_complete) = (show(survey.missing_blocks), survey.missing_blocks == 0);
    if request.abandon {
        if is_complete && own.differs_at.is_none() {
            return Err(Refusal::Impossible(message!("migration-all-copied", volume)));
        }
        if let Some(clone) = state.descendant_in_use(record.id) {
            return Err(Refusal::Impossible(message!(
                "migration-needed-by-clone",
                volume,
                clone = clone.name
            )));
        }
        DeleteVolumeRequest { name: volume.clone(), ..Default::default() }.plan(plan)?;
        plan.purpose = DeleteVolumeRequest::PURPOSE;
        plan.note(message!("migration-plan-abandon", volume, size, source = own.settings.address));
        let loss = match condition {
            Condition::Opening | Condition::Unavailable(_) => Some(message!(
                "migration-loses-only-copy",
                volume,
                size = show(own.blocks() - survey.missing_blocks)
            )),
            _ => (survey.written_blocks > 0)
                .then(|| message!("migration-loses-writes", volume, size = show(survey.written_blocks))),
        };
        loss.into_iter().for_each(|loss| plan.sacrifice(record.id, loss));
        return Ok(());
    }
    let (offset, end) = (bytes(survey.missing_within.start), bytes(survey.missing_within.end));
    let loss = match request.zeros {
        true => message!("migration-zeroes-rest", volume, size, offset, end),
        false => message!("migration-loses-rest", volume, size, offset, end),
    };
    let loss = match survey.missing_blocks + survey.written_blocks > own.blocks() {
        true => Message::clauses([loss, message!("migration-only-snapshots-lose")]),
        false => loss,
    };
    let clones = state
        .family(record)
        .into_iter()
        .filter(|relative| relative.id != record.id && !relative.is_deleted());
    let loss = match Vec::from_iter(clones.map(|relative| relative.name.to_string())) {
        clones if clones.is_empty() => loss,
        clones => Message::clauses([loss, message!("migration-clones-lose-too", volumes = list(&clones))]),
    };
    let mut others = record.in_sync.iter().filter(|node| !is_complete && **node != record.primary);
    if let Some(node) = others.find(|node| own.position(record, node).block > survey.missing_within.start) {
        return Err(Refusal::Impossible(message!("migration-other-has-more", node, volume)));
    }
    if !is_complete && record.redundancy == Redundancy::Mirrored {
        return Err(Refusal::Impossible(message!("migration-finish-needs-local", loss, volume)));
    }
    if !request.zeros && bytes(survey.missing_blocks) > plan.room_for_copies()? {
        return Err(Refusal::Impossible(message!("migration-errors-need-space", size)));
    }
    plan.apply(MigrationCommand::Decide(record.id, finish(&survey, request.zeros)).into())?;
    let is_written = own.differs_at.is_some() || condition == Condition::Written;
    if is_written && !request.force {
        return Err(Refusal::Impossible(message!("migration-finish-written")));
    }
    check_shown(request, is_written.then(|| message!("migration-plan-accepts-changes")).as_slice())?;
    plan.note(message!("migration-plan-finish", volume));
    if is_complete {
        plan.note(message!("migration-plan-complete"));
    } else {
        plan.sacrifice(record.id, loss);
    }
    if is_written {
        plan.note(message!("migration-plan-accepts-changes"));
    }
    Ok(())
}

/// Adds what a request accepts for a running migration.
pub(super) fn confirm(
    plan: &mut Plan,
    takeover: &mut Takeover,
    (id, own): (VolumeId, &Migration),
    force: bool,
) -> Result<(), Refusal> {
    let (mut known, found) = (own.settings.identity.clone(), takeover.settings.identity.clone());
    let renamed =
        SourceIdentity { identifier: found.identifier.clone(), modified: found.modified, ..known.clone() };
    let decide = |decision| MigrationCommand::Decide(id, decision).into();
    if !known.is_same_disk(&found) && renamed.is_same_disk(&found) && !renamed.was_written(&found) {
        recognize(plan, takeover, id, force, known.fingerprint.is_some() && found.fingerprint.is_some())?;
        takeover.decisions.push(decide(Decision::Identify(found.clone())));
        known = renamed;
    }
    if own.differs_at.is_some() || known.was_written(&found) {
        takeover.settings.is_forced = force;
        takeover.lines.push(message!("migration-plan-accepts-changes"));
    }
    // Another path may be able to read the area. Giving it up is never a side effect of another confirmation.
    let is_only_trouble = takeover.lines.is_empty() && takeover.settings.address == own.settings.address;
    if let Some((_, area)) = own.bad_area.clone().filter(|_| force && is_only_trouble) {
        let size = show(area.end - area.start);
        takeover.lines.push(message!(
            "migration-plan-gives-up",
            size,
            offset = bytes(area.start),
            end = bytes(area.end)
        ));
        takeover.decisions.push(decide(Decision::GiveUp(area)));
    }
    Ok(())
}

/// Accepts a disk with another identifier as the source, if it has what was copied and the administrator confirms it.
pub(super) fn recognize(
    plan: &mut Plan,
    takeover: &mut Takeover,
    id: VolumeId,
    force: bool,
    has_same_start: bool,
) -> Result<(), Refusal> {
    let (identity, volume) = (&takeover.settings.identity, &takeover.volume);
    let refusal = match plan.compare_source(id, takeover.settings.clone())? {
        Ok(blocks) if blocks > 0 || has_same_start => {
            let evidence =
                message!("migration-new-identifier", identifier = identity.identifier, size = show(blocks));
            if force {
                takeover.lines.push(evidence);
                return Ok(());
            }
            message!("migration-identifier-not-accepted", evidence)
        }
        Ok(_) | Err(StepError::BadArea(_)) => message!("migration-not-its-source", volume),
        Err(StepError::Differs(block)) => {
            message!("migration-other-contents", volume, offset = bytes(block))
        }
        Err(StepError::Source(reason)) => reason,
        Err(StepError::Store(error)) => error.to_message(),
    };
    Err(Refusal::Impossible(refusal))
}

/// Refuses a trouble that has appeared since the plan was confirmed. The amount that was compared may have grown.
pub(super) fn check_shown(request: &MigrateVolumeRequest, accepted: &[Message]) -> Result<(), Refusal> {
    let is_shown = |line: &Message| {
        let identifier = line.arguments().iter().find(|(name, _)| name == "identifier");
        request.confirmed_plan.contains(identifier.map_or(line, |(_, value)| value).as_str())
    };
    match accepted.iter().find(|line| !request.confirmed_plan.is_empty() && !is_shown(line)) {
        Some(line) => Err(Refusal::Impossible(message!("migration-plan-outdated", line))),
        None => Ok(()),
    }
}

fn bytes(blocks: u64) -> u64 {
    blocks * BLOCK_SIZE as u64
}

fn show(blocks: u64) -> String {
    gemel_rpc::size::show(bytes(blocks))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_confirmation_does_not_cover_an_area_that_its_plan_did_not_show() {
        let area =
            |offset: u64| [message!("migration-plan-gives-up", size = "4K", offset, end = offset + 4096)];
        let request = MigrateVolumeRequest { confirmed_plan: area(0)[0].to_string(), ..Default::default() };
        assert!(check_shown(&request, &area(0)).is_ok() && check_shown(&request, &area(8192)).is_err());
    }
}
