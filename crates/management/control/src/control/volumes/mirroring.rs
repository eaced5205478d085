//! Turns a volume's mirror on or off ([`gemel_cluster::state::redundancy`]).

use super::Volumes;
use crate::control::Refusal;
use gemel_base::units::BLOCK_SIZE;
use gemel_cluster::name::VolumeName;
use gemel_cluster::state::redundancy::RedundancyCommand;
use gemel_cluster::state::volume::{Redundancy, VolumeRecord};
use gemel_jobs::damage::{MAX_RANGES, VolumeDamage};
use gemel_message::{Message, message};
use gemel_model::impact::Change;
use gemel_node::engine::Request;
use gemel_pair::ReplicaState;
use gemel_rpc::management::{Plan, Pool, SetMirrorRequest, Verification};
use gemel_rpc::size::show;
use gemel_rpc::text::plan;

/// What the other node has reported.
pub struct OtherCopy {
    pub pool: Option<Pool>,
    /// Its damage to [`Volumes::migrated_from_bad_source`].
    pub migrated: Option<Verification>,
}

impl Volumes {
    /// The volume in the family of `volume` that is being migrated from a source with bad sectors.
    pub fn migrated_from_bad_source(&self, volume: &str) -> Option<String> {
        let state = self.core.state();
        let has_bad_source = |record: &&VolumeRecord| {
            state
                .migrations()
                .get(&record.id)
                .is_some_and(|migration| migration.is_active() && migration.has_unreadable_blocks())
        };
        let family = state.family(state.volume(&volume.parse().ok()?)?);
        family.into_iter().find(has_bad_source).map(|record| record.name.to_string())
    }

    /// Changes the family of a volume that this node serves.
    pub async fn set_mirror(&self, request: SetMirrorRequest, peer: OtherCopy) -> Result<Plan, Refusal> {
        let is_on = request.mirrored.ok_or_else(|| Refusal::Invalid(message!("mirror-setting-missing")))?;
        let (volume, redundancy): (VolumeName, _) =
            (request.name.parse()?, if is_on { Redundancy::Mirrored } else { Redundancy::Local });
        let _change_lock = self.core.change_lock().await;
        self.core.find(&volume)?;
        let state = self.core.state();
        let mut family = state.family(&self.core.record_of(&volume)?);
        family.retain(|record| record.redundancy != redundancy);
        if family.is_empty() {
            return Ok(plan([message!("mirror-plan-unchanged", volume)], false));
        }
        let command = RedundancyCommand::Set {
            epochs: family.iter().map(|member| (member.id, member.epoch)).collect(),
            redundancy,
        };
        self.core.check(command.clone().into())?;
        let lines = self.plan_mirror(&family, is_on, peer).await?;
        self.core.approve(Change::Commands(vec![command.clone().into()])).await?;
        if request.dry_run {
            return Ok(plan(lines, false));
        }
        // A local volume opens only with a version of its current epoch, which a takeover may have left it without.
        for record in family.iter().filter(|_| !is_on) {
            self.data_plane.ask(|reply| Request::Mark(record.id, reply)).await?;
        }
        self.core.change(command.into()).await?;
        let message =
            if is_on { message!("mirror-turned-on", volume) } else { message!("mirror-turned-off", volume) };
        self.core.events.log_info("volume-mirror-changed", message, &[("volume", volume.to_string())]);
        self.open_local_volumes().await;
        self.data_plane.store_labels(family.iter().map(|member| member.id).collect()).await?;
        for before in family {
            if !self.core.wait_for_record(before.id, |now| now.epoch > before.epoch + 1).await {
                return Err(Refusal::Impossible(message!("mirror-changed-not-served", volume = before.name)));
            }
        }
        Ok(plan(lines, true))
    }

    async fn plan_mirror(
        &self,
        family: &[&VolumeRecord],
        is_on: bool,
        peer: OtherCopy,
    ) -> Result<Vec<Message>, Refusal> {
        // The usual report hides the family's deleted volumes.
        let (report, outlook, node) = (
            self.data_plane.ask(Request::Report).await?,
            self.data_plane.ask_outlook().await?,
            &self.core.node,
        );
        let (mut stored_bytes, mut needed_bytes) = (0, 0);
        for record in family {
            // Only a copy that is being served is known to be complete.
            let served = report.volume(record.id).filter(|served| match &served.part {
                Some(part) => part.state == ReplicaState::Serving,
                None => is_on && self.opened.lock().contains(&record.id),
            });
            let served = served.ok_or_else(|| {
                Refusal::Elsewhere(message!("volume-temporarily-not-served", volume = record.name))
            })?;
            let has_other_copy = !is_on && record.in_sync.len() == 2;
            if !is_on && !has_other_copy && !self.snapshots.forced_volumes(record.name.as_str()).is_empty() {
                return Err(Refusal::Impossible(message!(
                    "mirror-off-may-lose-snapshots",
                    volume = record.name
                )));
            }
            let is_bad_source = |damage: &VolumeDamage| {
                peer.migrated
                    .iter()
                    .any(|theirs| theirs.volume == record.name.as_str() && is_unreadable_too(damage, theirs))
            };
            if has_other_copy
                && outlook.damage.iter().any(|damage| damage.volume == record.id && !is_bad_source(damage))
            {
                return Err(Refusal::Impossible(message!("mirror-copy-damaged", volume = record.name, node)));
            }
            stored_bytes += outlook.stored_bytes(served);
            needed_bytes += outlook.stored_bytes(served).max(record.limits.reserved_bytes);
        }
        let (volumes, size) =
            (Vec::from_iter(family.iter().map(|member| member.name.as_str())).join(", "), show(stored_bytes));
        let effect = match peer.pool {
            _ if !is_on => message!("mirror-plan-off", size, node),
            None => return Err(Refusal::Impossible(message!("mirror-other-pool-unavailable"))),
            Some(pool) => {
                let (node, free_bytes) = (pool.node, pool.capacity_bytes.saturating_sub(pool.used_bytes));
                if free_bytes < needed_bytes {
                    return Err(Refusal::Impossible(message!(
                        "mirror-no-space",
                        size = show(needed_bytes),
                        node,
                        free = show(free_bytes)
                    )));
                }
                message!("mirror-plan-on", size, node)
            }
        };
        Ok(vec![message!("mirror-plan-volumes", volumes), effect, message!("mirror-plan-hosts")])
    }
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
