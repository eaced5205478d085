//! Finds this node's jobs in the control state and the data plane's report, and how one has ended.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Jobs;
use crate::control::core::{has_copy, mirrored};
use gemel_base::units::{BLOCK_SIZE, VolumeId};
use gemel_cluster::state::Act;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_jobs::{Job, JobKind, Remedy, STALL, Wait, detach, group_rollback, migration, unmirror};
use gemel_message::{Message, ToMessage, message};
use gemel_model::conditions::work::cause_in_pool;
use gemel_node::engine::{DiskReport, DiskState, EngineReport};
use gemel_plan::disks::successor;
use gemel_rpc::management as messages;
use gemel_store_api::StoreError;
use gemel_volume::SnapshotError;

impl Jobs {
    /// The jobs that have not ended, with the state that they are from.
    pub(super) fn running(&self, report: &EngineReport) -> (Arc<ControlState>, Vec<Job>) {
        let (state, worker @ (node, progress)) = (self.core.state(), self.core.worker());
        let in_pool = Wait::from(cause_in_pool(report));
        let migrations = migration::running(&state).filter(|(record, _)| has_copy(record, node));
        let mut jobs =
            Vec::from_iter(migrations.map(|(record, migration)| self.migrations.job(record, migration)));
        for record in state.live_volumes().filter(|record| has_copy(record, node)) {
            jobs.extend(detach::job(record, worker));
            jobs.extend(self.verifications.job(record));
            if record.primary == *node {
                jobs.extend(self.imports.job(record));
                jobs.extend(self.transfer(&state, record));
            }
            jobs.extend(report.volume(record.id).and_then(|served| served.rollback.clone()).map(
                |rollback| {
                    let job =
                        Job::new(JobKind::Rollback.of(record.id, rollback.run()), &record.name, "copying");
                    let wait = rollback.error.map(|error| match error {
                        SnapshotError::Store(StoreError::OutOfSpace) => {
                            Remedy::FreeSpace.because(message!("stall-no-space"))
                        }
                        SnapshotError::Store(StoreError::Offline)
                            if !report.pool.offline && !state.allows(record, Act::ReadAll) =>
                        {
                            message!("stream-source-unavailable", volume = record.name).into()
                        }
                        error => error.to_message().into(),
                    });
                    let timeout = Some((STALL, in_pool.clone()));
                    Job {
                        wait,
                        timeout,
                        activity: rollback.cursor,
                        attempt: rollback.epoch.into(),
                        ..job.at(bytes(rollback.reached), record.size_bytes)
                    }
                },
            ));
        }
        jobs.extend(unmirror::jobs(&state, worker).into_iter().chain(group_rollback::jobs(&state, progress)));
        jobs.extend(
            self.resync(&state, report)
                .into_iter()
                .chain(self.of_pool(report, &in_pool))
                .chain(self.of_cluster(&state)),
        );
        jobs.extend(gemel_replication::switch::jobs(&state, node, &self.activities));
        for Job { id, subject, .. } in &jobs {
            match id.kind {
                JobKind::GroupRollback => self.core.set_ending(id.kind, subject, &id.subject.to_string()),
                // It may have begun on the other node, or before the endings were recorded.
                JobKind::Rollback | JobKind::Shrink if self.core.ending(id.kind, subject).is_none() => {
                    self.core.set_ending(id.kind, subject, "done")
                }
                _ => {}
            }
        }
        (state, jobs)
    }

    /// A transfer to a remote. Replication has alerts of its own.
    fn transfer(&self, state: &ControlState, record: &VolumeRecord) -> Option<Job> {
        let replication = state.replication(record.id)?;
        let source = replication.source().filter(|_| !record.is_retired());
        let source = source.filter(|source| source.pending.is_some() || source.owes_request())?;
        // A job ends with the first point after its run. A request that the pending cut lacks is the job of the next one.
        let before = source
            .pending
            .filter(|cut| source.owes_request() && cut.requests != source.requests)
            .or(source.last);
        let (id, activity) = (
            JobKind::Replication.of(record.id, before.map_or(0, |cut| cut.unix_ms)),
            self.activities.of(record.id),
        );
        let (phase, done_bytes) = match activity.transfer {
            _ if source.is_sent => ("finishing", record.size_bytes),
            Some(transfer) => ("copying", transfer.position_bytes),
            None => ("preparing", 0),
        };
        // A recovery point needs the whole group.
        let awaited = source.is_sent.then(|| {
            state.replication_group(replication).find(|(_, member)| {
                member.source().is_some_and(|member| member.pending.is_some() && !member.is_sent)
            })
        });
        let for_group = awaited.flatten().map(|(member, _)| {
            let members = format!("replication:{}", member.name);
            Remedy::None.because(message!("job-waits-for-members", members))
        });
        Some(Job {
            wait: activity.problem.map(|problem| problem.message.into()).or(for_group),
            ..Job::new(id, &record.name, phase).at(done_bytes, record.size_bytes)
        })
    }

    /// The resync of all volumes that the other node lacks.
    fn resync(&self, state: &ControlState, report: &EngineReport) -> Option<Job> {
        let (peer, seat) = state.nodes().find(|(name, _)| **name != self.core.node)?;
        let alone = mirrored(state).filter(|record| record.in_sync.iter().eq([&self.core.node]));
        let runs = Vec::from_iter(alone.map(|record| {
            (record.id, report.volume(record.id).and_then(|served| served.part.as_ref()?.resync))
        }));
        let mut known = self.resyncs.lock();
        let activity = known
            .observe(runs.iter().map(|(id, run)| (*id, run.map(|run| [run.cursor.0, run.copied_blocks]))));
        runs.first()?;
        let left: u64 = runs
            .iter()
            .filter_map(|(_, run)| run.map(|run| run.to_copy_blocks.saturating_sub(run.copied_blocks)))
            .sum();
        let (job, is_up) = (
            Job::new(JobKind::Resync.on(seat.portal_group_tag, 0), peer, "copying"),
            self.core.is_reachable(peer),
        );
        Some(Job {
            activity,
            attempt: runs.len() as u64,
            wait: (!is_up).then(|| message!("verify-node-unreachable", node = peer).into()),
            timeout: is_up
                .then(|| (STALL, gemel_model::conditions::work::cause_of_resync(report, peer).into())),
            ..job.at(bytes(known.copied_blocks), bytes(known.copied_blocks + left))
        })
    }

    fn of_pool(
        &self,
        EngineReport { pool, outlook, .. }: &EngineReport,
        cause: &Wait,
    ) -> impl Iterator<Item = Job> + use<> {
        let tag = self.core.portal_group_tag();
        let job = |kind: JobKind, run, phase| Job::new(kind.on(tag, run), &self.core.node, phase);
        let is_awaited = |disk: &&DiskReport| {
            !matches!(disk.state, DiskState::Ok | DiskState::Spare)
                && disk.slot.is_some_and(|slot| !outlook.leaving.contains(&slot))
        };
        let awaited = pool
            .disks
            .iter()
            .find(is_awaited)
            .map(|disk| message!("job-waits-for-disk", slot = disk.slot.unwrap_or(0)).into());
        // The disks have their own alerts.
        let timeout = |limit| (awaited.is_none() && !pool.offline).then(|| (limit, cause.clone()));
        let rebuild = pool.disks.iter().find(|disk| disk.state == DiskState::Rebuilding).map(|disk| {
            let (done, total) =
                disk.rebuild.map_or((0, 0), |rebuild| (rebuild.done_bytes, rebuild.total_bytes));
            let (timeout, is_committed) =
                (Some((STALL, cause.clone())), successor(pool).is_none_or(|new| new.id != disk.id));
            Job {
                timeout,
                is_committed,
                attempt: total ^ u64::from(disk.slot.unwrap_or(0)),
                ..job(JobKind::Rebuild, 0, "copying").at(done, total)
            }
        });
        let restripe = (pool.restripe.is_some() || !outlook.leaving.is_empty()).then(|| {
            let (done, total) =
                pool.restripe.map_or((0, 0), |restripe| (restripe.done_bytes, restripe.total_bytes));
            // The map is rewritten without a measure of progress, and its size follows the data.
            let (phase, limit) = if done < total {
                ("copying", STALL)
            } else {
                ("finishing", STALL * 10 * (1 + (total >> 40) as u32))
            };
            let kind = if outlook.leaving.is_empty() { JobKind::Restripe } else { JobKind::Shrink };
            Job {
                wait: awaited.clone(),
                timeout: timeout(limit),
                attempt: total,
                ..job(kind, 0, phase).at(done, total)
            }
        });
        let scrub = pool.scrub.is_running.then(|| {
            let done =
                pool.capacity_bytes / u64::from(pool.segments.max(1)) * u64::from(pool.scrub.next_segment);
            let job = job(JobKind::Scrub, pool.scrub.started_unix_ms.unwrap_or(0), "checking")
                .at(done, pool.capacity_bytes);
            // It may search the map for one segment.
            Job { timeout: timeout(STALL * 5), activity: pool.scrub.checked_blocks, ..job }
        });
        let compression = outlook.compression.is_sweeping.then(|| {
            let (job, left) = (job(JobKind::Compression, 0, "copying"), outlook.compression.pending_bytes);
            let total = self
                .board
                .lock()
                .jobs()
                .find(|known| known.id == job.id)
                .map_or(0, |known| known.total_bytes)
                .max(left);
            job.at(total - left, total)
        });
        [rebuild, restripe, scrub, compression].into_iter().flatten()
    }

    fn of_cluster(&self, state: &ControlState) -> impl Iterator<Item = Job> + use<> {
        let status = self.core.quorum().map(|quorum| quorum.status());
        if status.as_ref().is_some_and(|status| status.view.voters.len() > status.peers.len()) {
            self.core.set_ending(JobKind::Pairing, "", "done");
        }
        let is_pairing = self.core.ending(JobKind::Pairing, "").is_none_or(|ending| ending != "done")
            && gemel_node::pairing::section_path(self.core.records.path()).exists();
        let pairing = status.filter(|_| is_pairing).map(|status| {
            let absent = status.peers.iter().filter(|peer| !peer.is_reachable).map(|peer| peer.name.as_str());
            let members = Some(Vec::from_iter(absent).join(", ")).filter(|members| !members.is_empty());
            let wait = members.map(|members| Wait::from(message!("job-waits-for-members", members)));
            let timeout = wait.clone().filter(|_| !status.view.has_majority()).map(|wait| (STALL / 12, wait));
            Job {
                wait,
                timeout,
                is_committed: state.as_single_node(&self.core.node).is_err(),
                ..Job::new(JobKind::Pairing.on(0, 0), "", "preparing")
            }
        });
        gemel_jobs::rotation::job(state).into_iter().chain(pairing)
    }

    /// How a job that does not run here has ended. `None` if only another node could know that.
    pub(super) fn ended(
        &self,
        state: &ControlState,
        report: &EngineReport,
        kind: JobKind,
        subject: &str,
    ) -> Option<messages::Job> {
        let (node, pool, mut id) = (&self.core.node, &report.pool, None);
        let record = state.volumes().find(|record| record.name.as_str() == subject);
        let unless =
            |is_cancelled: bool| (if is_cancelled { "cancelled" } else { "done" }, Message::default());
        let failed = ("failed", message!("job-left-problems"));
        let ending = self.core.ending(kind, subject);
        let is_migrated = kind == JobKind::Migration && !record?.migration.as_ref()?.is_active();
        let (word, reason) = match kind {
            JobKind::Import if record.is_none() => unless(ending? != "done"),
            _ if kind <= JobKind::GroupRollback && record?.is_deleted() && !is_migrated => unless(true),
            JobKind::Migration => {
                match state
                    .migration(record?.id)
                    .filter(|migration| !migration.is_active())?
                    .unreadable_blocks
                {
                    0 => unless(false),
                    _ => failed,
                }
            }
            JobKind::Detach => unless(record.filter(|record| record.detach.is_none())?.origin.is_some()),
            JobKind::Verification => {
                let (started_ms, is_clean) = self.verifications.result(record?.id)?;
                id = Some(kind.of(record?.id, started_ms));
                if is_clean == Some(false) { failed } else { unless(is_clean.is_none()) }
            }
            JobKind::Unmirror => record?.former_replica.is_none().then(|| unless(false))?,
            JobKind::GroupRollback => {
                let number = ending?.parse().ok()?;
                unless(state.ending_of(number)? != &gemel_cluster::state::group::Ending::Done)
            }
            JobKind::Rollback | JobKind::Import | JobKind::Replication => {
                let record = record.filter(|record| record.primary == *node)?;
                let served = report.volume(record.id).filter(|served| {
                    served.part.as_ref().is_none_or(|part| part.state == gemel_pair::ReplicaState::Serving)
                });
                match (served, kind) {
                    (None, _) => ("waiting", message!("volume-temporarily-not-served", volume = subject)),
                    (_, JobKind::Replication) => {
                        unless(state.replication(record.id)?.source()?.last.is_none())
                    }
                    _ => unless(ending? != "done"),
                }
            }
            JobKind::Resync => {
                let peer = subject.parse().ok().filter(|peer| self.core.is_member(peer))?;
                mirrored(state).all(|record| record.in_sync.contains(&peer)).then(|| unless(false))?
            }
            JobKind::Rotation => {
                (subject.is_empty() && state.authority().generation > 0).then(|| unless(false))?
            }
            JobKind::Switch => {
                let own = state.switches().get(subject)?;
                id = Some(gemel_replication::switch::job_id(own));
                unless(own.phase != gemel_cluster::state::third_site::SwitchPhase::Done)
            }
            JobKind::Pairing => unless(ending? != "done"),
            _ if subject != node.as_str() => return None,
            _ if pool.offline => ("waiting", StoreError::Offline.to_message()),
            JobKind::Scrub => {
                id = Some(kind.on(self.core.portal_group_tag(), pool.scrub.started_unix_ms?));
                if pool.scrub.unrecoverable > 0 {
                    failed
                } else {
                    unless(pool.scrub.next_segment < pool.segments)
                }
            }
            JobKind::Rebuild => {
                match ending.map(|id| pool.disks.iter().find(|disk| disk.id == id).map(|disk| disk.state))? {
                    Some(DiskState::Failed | DiskState::Missing) => failed,
                    state => unless(state != Some(DiskState::Ok)),
                }
            }
            JobKind::Shrink => unless(ending? != "done"),
            _ => unless(false),
        };
        let id = id.map(|id| format!("{}.{}", id.subject, id.run)).unwrap_or_default();
        Some(messages::Job { id, ..self.named(kind, subject, word, &reason) })
    }
}

/// Tells the progress of resyncs from runs that keep failing at the same place.
#[derive(Default)]
pub(in crate::control) struct ResyncRuns {
    /// The furthest and the last position of each volume.
    positions: BTreeMap<VolumeId, [[u64; 2]; 2]>,
    advances: u64,
    /// What these have copied, since all volumes were last in sync.
    copied_blocks: u64,
}

impl ResyncRuns {
    /// Takes the cursor and the copied blocks of each volume's current run, if it has one. Returns how often any has advanced.
    fn observe(&mut self, runs: impl IntoIterator<Item = (VolumeId, Option<[u64; 2]>)>) -> u64 {
        let known = std::mem::take(&mut self.positions);
        self.copied_blocks *= u64::from(!known.is_empty());
        for (volume, run) in runs {
            let [before, last] = known.get(&volume).copied().unwrap_or_default();
            let position = run.unwrap_or(last);
            let furthest = [0, 1].map(|index| before[index].max(position[index]));
            // A later run copies what was written during a break, wherever that is.
            if furthest != before || position != last && position[1] > MAX_REPEATED_BLOCKS {
                self.advances += 1;
                self.copied_blocks += position[1].saturating_sub(last[1]);
            }
            self.positions.insert(volume, [furthest, position]);
        }
        self.advances
    }
}

fn bytes(blocks: u64) -> u64 {
    blocks.saturating_mul(BLOCK_SIZE as u64)
}

/// More than an interrupted resync copies twice.
const MAX_REPEATED_BLOCKS: u64 = 2048;

#[cfg(test)]
mod tests {
    use super::*;
    use gemel_base::runtime::Instant;

    #[test]
    fn work_that_starts_over_is_stalled_until_it_gets_further_or_ends() {
        let (mut board, id) = (gemel_jobs::Board::default(), JobKind::Rollback.of(VolumeId(1), 0));
        let look = |(seconds, done): (u64, Option<u64>)| {
            let job = |done| Job {
                timeout: Some((STALL, Wait::default())),
                ..Job::new(id, "mail", "copying").at(done, 99)
            };
            let now = Instant(seconds * 1_000_000_000);
            board.observe(&ControlState::new(), Vec::from_iter(done.map(job)), now);
            board.stall(id, now).is_some()
        };
        let looks =
            [(0, Some(9)), (30, Some(0)), (60, Some(9)), (61, Some(10)), (130, Some(10)), (131, None)];
        assert_eq!(looks.map(look), [false, false, true, false, true, false]);
    }

    #[test]
    fn a_resync_that_fails_at_the_same_place_does_not_advance() {
        let mut runs = ResyncRuns::default();
        let looks =
            [Some([9000, 9000]), None, Some([0, 0]), Some([9000, 200]), Some([9001, 1]), Some([50, 3000])];
        assert_eq!(looks.map(|run| runs.observe([(VolumeId(1), run)])), [1, 1, 1, 1, 2, 3]);
    }
}
