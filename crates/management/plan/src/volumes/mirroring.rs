//! Turns the mirror of a volume's family on or off ([`gemel_cluster::state::redundancy`]).

use crate::{Plan, Planner, Refusal};
use gemel_base::units::{BLOCK_SIZE, VolumeId};
use gemel_cluster::state::redundancy::RedundancyCommand;
use gemel_cluster::state::volume::{Redundancy, VolumeRecord};
use gemel_jobs::damage::{MAX_RANGES, VolumeDamage};
use gemel_message::{Message, message};
use gemel_model::impact::Shortage;
use gemel_model::impact::{Effect, Purpose};
use gemel_pair::ReplicaState;
use gemel_rpc::management::{SetMirrorRequest, Verification};
use gemel_rpc::size::show;

/// The volumes that have to be served again, each with its epoch before the change.
pub struct Remirrored(pub Vec<(VolumeId, u32)>);

impl Planner for SetMirrorRequest {
    const PURPOSE: Purpose = Purpose::to(&[Effect::Mirror]);
    type Outcome = Remirrored;

    fn plan(&self, plan: &mut Plan) -> Result<Remirrored, Refusal> {
        let is_on = self.mirrored.ok_or_else(|| Refusal::Invalid(message!("mirror-setting-missing")))?;
        let redundancy = if is_on { Redundancy::Mirrored } else { Redundancy::Local };
        let (record, state, volume) = (plan.served_volume(&self.name)?, plan.state(), &self.name);
        let mut family = state.family(&record);
        family.retain(|record| record.redundancy != redundancy);
        let epochs = Vec::from_iter(family.iter().map(|member| (member.id, member.epoch)));
        if family.is_empty() {
            plan.note(message!("mirror-plan-unchanged", volume));
            return Ok(Remirrored(epochs));
        }
        plan.apply(RedundancyCommand::Set { epochs: epochs.clone(), redundancy }.into())?;
        describe(plan, &family, is_on)?.into_iter().for_each(|line| plan.note(line));
        // A local volume opens only with a version of its current epoch, which a takeover may have left it without.
        for (id, epoch) in epochs.iter().filter(|_| !is_on) {
            plan.clear_beyond_end(*id, 0, *epoch)?;
        }
        let message =
            if is_on { message!("mirror-turned-on", volume) } else { message!("mirror-turned-off", volume) };
        plan.log("volume-mirror-changed", message).with("volume", volume);
        Ok(Remirrored(epochs))
    }
}

/// Checks the copies and the space. Returns the lines of the plan.
fn describe(plan: &mut Plan, family: &[&VolumeRecord], is_on: bool) -> Result<Vec<Message>, Refusal> {
    let (state, node) = (plan.state(), plan.node.name.clone());
    let has_bad_source = |record: &&&VolumeRecord| {
        state
            .migration(record.id)
            .is_some_and(|migration| migration.is_active() && migration.has_unreadable_blocks())
    };
    let migrated =
        family.iter().find(has_bad_source).map(|record| plan.other_verification(record.name.clone()));
    let migrated = migrated.transpose()?.flatten();
    let report = plan.report_with_deleted()?;
    let outlook = &report.outlook;
    let mut stored_bytes = 0;
    for record in family {
        // Only a copy that is being served is known to be complete.
        let served = report.volume(record.id).filter(|served| match &served.part {
            Some(part) => part.state == ReplicaState::Serving,
            None => is_on && served.is_local,
        });
        let served = served.ok_or_else(|| {
            Refusal::Elsewhere(message!("volume-temporarily-not-served", volume = record.name))
        })?;
        let has_other_copy = !is_on && record.in_sync.len() == 2;
        if !is_on && !has_other_copy && !record.forks.is_empty() {
            return Err(Refusal::Impossible(message!("mirror-off-may-lose-snapshots", volume = record.name)));
        }
        let is_bad_source = |damage: &VolumeDamage| {
            migrated
                .iter()
                .any(|theirs| theirs.volume == record.name.as_str() && is_unreadable_too(damage, theirs))
        };
        if has_other_copy
            && outlook.damage.iter().any(|damage| damage.volume == record.id && !is_bad_source(damage))
        {
            return Err(Refusal::Impossible(message!("mirror-copy-damaged", volume = record.name, node)));
        }
        stored_bytes += outlook.stored_bytes(served);
    }
    let (volumes, size) =
        (Vec::from_iter(family.iter().map(|member| member.name.as_str())).join(", "), show(stored_bytes));
    let effect = match state.nodes().find(|(other, _)| **other != node) {
        _ if !is_on => message!("mirror-plan-off", size, node),
        Some((other, _)) if plan.reports()?.knows_space(other) => {
            match plan.shortage(&plan.change_with(None), std::slice::from_ref(other))? {
                Some(Shortage { node, needed_bytes, free_bytes }) => {
                    let (size, free) = (show(needed_bytes), show(free_bytes));
                    return Err(Refusal::Impossible(message!("mirror-no-space", size, node, free)));
                }
                None => message!("mirror-plan-on", size, node = other),
            }
        }
        _ => return Err(Refusal::Impossible(message!("mirror-other-pool-unavailable"))),
    };
    Ok(vec![message!("mirror-plan-volumes", volumes), effect, message!("mirror-plan-hosts")])
}

/// Whether the other node cannot read any of this data either.
fn is_unreadable_too(own: &VolumeDamage, theirs: &Verification) -> bool {
    // The last range of a full list includes readable blocks.
    let mut exact =
        theirs.problems.iter().filter(|it| it.kind == "unreadable" && it.ranges.len() < MAX_RANGES);
    !own.is_in_map
        && exact.any(|theirs| {
            let is_covered = |blocks: &std::ops::Range<u64>| {
                let [start, end] = [blocks.start, blocks.end].map(|block| block * BLOCK_SIZE as u64);
                theirs
                    .ranges
                    .iter()
                    .any(|it| it.offset_bytes <= start && end - it.offset_bytes <= it.length_bytes)
            };
            own.data.ranges.iter().all(is_covered)
                && (theirs.current || !own.data.is_current)
                && own.data.snapshots.iter().all(|name| theirs.snapshots.contains(name))
        })
}

#[cfg(test)]
mod tests {
    use super::*;
    use gemel_jobs::damage::AffectedData;
    use gemel_rpc::management::{ByteRange, VolumeProblem};

    #[test]
    fn a_bad_source_excuses_only_what_the_other_copy_lacks_too() {
        let own = |blocks: &[u64], is_current, is_in_map| {
            let ranges = blocks.iter().map(|block| *block..block + 1).collect();
            VolumeDamage {
                volume: gemel_base::units::VolumeId(1),
                is_in_map,
                data: AffectedData { ranges, is_current, ..Default::default() },
            }
        };
        let theirs = |count| {
            let ranges = vec![ByteRange { offset_bytes: 8192, length_bytes: 8192 }; count];
            let problems = vec![VolumeProblem { kind: "unreadable".into(), ranges, ..Default::default() }];
            Verification { problems, ..Default::default() }
        };
        assert!(is_unreadable_too(&own(&[2, 3], false, false), &theirs(1)));
        assert!(!is_unreadable_too(&own(&[2], false, false), &theirs(MAX_RANGES)));
        for needed in [
            own(&[2, 4], false, false),
            own(&[1], false, false),
            own(&[2], true, false),
            own(&[2], false, true),
        ] {
            assert!(!is_unreadable_too(&needed, &theirs(1)), "{needed:?}");
        }
    }
}
