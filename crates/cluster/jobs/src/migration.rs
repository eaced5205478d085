//! The steps of migrations ([`gemel_cluster::state::migration`]), and what stops them.

use crate::{BLOCK_BYTES, Due, Job, JobId, JobKind, Node, Progress, Remedy, Stepped, Steps, Turn, Wait};
use gemel_base::units::VolumeId;
use gemel_cluster::name::NodeName;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::migration::{
    Decision, Migration, MigrationCommand, Phase, Position, SourceIdentity,
};
use gemel_cluster::state::volume::{Redundancy, VolumeRecord};
use gemel_message::{Message, ToMessage, message};
use gemel_migration::{Condition, Step, StepError, Survey};
use gemel_store_api::StoreError;

/// A node's pool and sources.
#[allow(async_fn_in_trait)] // the runner has one thread
pub trait Migrator: Node {
    /// The state of a volume's source, which the node may read through the other one.
    fn source(&self, volume: VolumeId) -> Condition;
    /// Takes a step. One that does not compare may also read the other node's copies. `None` if the replica is not ready.
    async fn copy(&self, volume: VolumeId, step: Step)
    -> Result<Option<gemel_migration::Stepped>, StepError>;
    /// Removes the link to the source. False if the replica is not ready.
    async fn unlink_source(&self, volume: VolumeId) -> Result<bool, Message>;
}

/// The migrations of a node.
pub struct Migrations<'a, N>(pub &'a N);

impl<N: Migrator> Steps for Migrations<'_, N> {
    /// With the epoch for which the cursor counts.
    type Pass = (Phase, u32, SourceIdentity);
    /// Each has up to 16 MiB of buffers.
    const AT_ONCE: usize = 4;
    const MAX_RETRY_SECONDS: f64 = 2.0;

    fn due(&self, state: &ControlState) -> Vec<Due<Self::Pass>> {
        let due = |(record, migration): (&VolumeRecord, &Migration)| {
            let (phase, from) = state.migration_step(record.id, self.0.name())?;
            let pass = (phase, from.epoch, migration.settings.identity.clone());
            Some(Due { id: JobKind::Migration.of(record.id, 0), pass, from, rank: 0 })
        };
        running(state).filter_map(due).collect()
    }

    async fn step(&self, pass @ (phase, ..): &Self::Pass, turn: Turn) -> Result<Stepped, Wait> {
        let (node, state, volume, from) = (self.0, self.0.state(), turn.id.volume(), turn.from);
        let known = state.volume_by_id(volume).zip(state.migration(volume));
        let Some((record, own)) = known.filter(|(_, migration)| migration.phase == *phase) else {
            return Ok(Stepped::Idle);
        };
        if *phase == Phase::Unlinking || from.block >= own.blocks() {
            if *phase != Phase::Unlinking || node.unlink_source(volume).await? {
                self.save(turn.id, pass, Position { block: own.blocks(), ..from }).await?;
            }
            return Ok(Stepped::Idle);
        }
        let (source, mut end) = (node.source(volume), own.blocks());
        match source_trouble(own, &source) {
            _ if source == Condition::Opening && !own.accepts_changes => return Ok(Stepped::Idle),
            Some(wait) if wait.remedy != Remedy::RestoreSource || *phase == Phase::Comparing => {
                return Err(wait);
            }
            // The other node has copies up to its cursor, and hosts may have written the rest.
            Some(_) => {
                end = own
                    .positions
                    .values()
                    .map(|other| other.block)
                    .find(|block| *block > from.block)
                    .unwrap_or(end)
            }
            None => {}
        }
        let room_bytes = if *phase == Phase::Copying && !own.is_rest_zeroed {
            crate::room_on(node).await?
        } else {
            u64::MAX
        };
        // The steps that run at once must fit together.
        let most = (room_bytes / Self::AT_ONCE as u64 / BLOCK_BYTES).clamp(MIN_STEP_BLOCKS, MAX_STEP_BLOCKS);
        let step = Step {
            blocks: from.block..end,
            max_blocks: if own.is_rest_given_up { most } else { most.min(turn.max_blocks) },
            compares: *phase == Phase::Comparing,
            given_up: own.given_up.clone(),
            is_rest_given_up: own.is_rest_given_up,
            is_rest_zeroed: own.is_rest_zeroed,
        };
        match node.copy(volume, step).await {
            Ok(None) => Ok(Stepped::Idle),
            Ok(Some(done)) => {
                let cursor = Position {
                    block: done.next,
                    unreadable_blocks: from.unreadable_blocks + done.unreadable_blocks,
                    ..from
                };
                Ok(Stepped::Moved(cursor, if own.is_rest_given_up { 0 } else { done.read_blocks }))
            }
            Err(error) => self.stop(record, own, error).await,
        }
    }

    async fn save(&self, id: JobId, &(phase, ..): &Self::Pass, position: Position) -> Result<(), Message> {
        self.0
            .apply(
                MigrationCommand::Advance {
                    volume: id.volume(),
                    node: self.0.name().clone(),
                    phase,
                    position,
                }
                .into(),
            )
            .await
    }
}

impl<N: Migrator> Migrations<'_, N> {
    /// Records what an administrator has to decide on.
    async fn stop(&self, record: &VolumeRecord, own: &Migration, error: StepError) -> Result<Stepped, Wait> {
        let (volume, node) = (record.id, self.0.name().clone());
        Err(match error {
            StepError::Differs(block) => {
                self.0.apply(MigrationCommand::Differs { volume, block }.into()).await?;
                return Ok(Stepped::Idle);
            }
            StepError::BadArea(blocks) => {
                let reason = message!(
                    "migration-bad-area",
                    offset = blocks.start * BLOCK_BYTES,
                    end = blocks.end * BLOCK_BYTES
                );
                let is_recorded = |(other, area): &(NodeName, _)| {
                    if *other == node { *area == blocks } else { record.in_sync.contains(other) }
                };
                if !own.bad_area.as_ref().is_some_and(is_recorded) {
                    let recorded =
                        self.0.apply(MigrationCommand::BadArea { volume, node, blocks }.into()).await;
                    recorded.map_err(|error| Message::clauses([reason.clone(), error]))?;
                }
                Remedy::Confirm.because(reason)
            }
            StepError::Source(reason) => Remedy::RestoreSource.because(reason),
            StepError::Store(StoreError::OutOfSpace) if record.limits.quota_bytes > 0 => {
                Remedy::FreeSpace.because(message!("job-quota-used-up", volume = record.name))
            }
            StepError::Store(error @ StoreError::OutOfSpace) => Remedy::FreeSpace.because(error.to_message()),
            StepError::Store(error) => error.to_message().into(),
        })
    }
}

/// The migrations that have not ended. That of a deleted volume rests, unless clones or protected snapshots need it.
pub fn running(state: &ControlState) -> impl Iterator<Item = (&VolumeRecord, &Migration)> {
    state.active_migrations().filter(|(record, _)| !record.is_deleted() || state.may_be_needed(record.id))
}

/// A migration as a node sees it.
pub fn job(
    record: &VolumeRecord,
    own: &Migration,
    (node, progress): (&NodeName, &Progress),
    source: &Condition,
) -> Job {
    let id = JobKind::Migration.of(record.id, 0);
    let cursor = |of| progress.block(id).filter(|_| of == node).unwrap_or(own.position(record, of).block);
    let block = if own.phase == Phase::Unlinking {
        own.blocks()
    } else {
        record.in_sync.iter().map(cursor).min().unwrap_or(0)
    };
    let phase = match own.phase {
        Phase::Copying => "copying",
        Phase::Comparing => "comparing",
        _ => "finishing",
    };
    let lacks_copy = record.redundancy == Redundancy::Mirrored && record.in_sync.len() < 2;
    let of_source = source_trouble(own, source)
        .filter(|wait| !own.accepts_changes || wait.remedy != Remedy::RestoreSource);
    let wait = of_source.or_else(|| progress.failure(id)).or_else(|| lacks_copy.then(Wait::for_mirror));
    let unexplained = || (crate::STALL * 5, Remedy::RestoreSource.because(message!("job-source-slow")));
    Job {
        timeout: progress.block(id).filter(|_| wait.is_none()).map(|_| unexplained()),
        activity: cursor(node),
        wait,
        is_committed: own.phase > Phase::Copying || record.is_deleted(),
        ..Job::new(id, &record.name, phase).at(block * BLOCK_BYTES, own.settings.identity.size_bytes)
    }
}

/// What ends a migration without its source, given the primary's copy.
pub fn finish(survey: &Survey, fills_with_zeros: bool) -> Decision {
    match survey.missing_blocks {
        0 => Decision::SkipComparison,
        _ if fills_with_zeros => Decision::ZeroRest,
        _ => Decision::GiveUpRest,
    }
}

/// Why the source cannot be read, while the migration needs it.
fn source_trouble(own: &Migration, source: &Condition) -> Option<Wait> {
    Some(match (own.differs_at, source) {
        (Some(block), _) => {
            Remedy::AcceptChanges.because(message!("migration-source-differs", offset = block * BLOCK_BYTES))
        }
        _ if own.phase >= Phase::Checking || own.is_rest_given_up => return None,
        (_, Condition::Written) => Remedy::AcceptChanges.because(message!("migration-source-written")),
        (_, Condition::Unavailable(reason)) => Remedy::RestoreSource.because(reason.clone()),
        (_, Condition::Shared(sign)) if !own.settings.accepts_user(sign) => {
            Remedy::Confirm.because(sign.clone())
        }
        _ => return None,
    })
}

/// 128 MiB.
const MAX_STEP_BLOCKS: u64 = 32 << 10;
const MIN_STEP_BLOCKS: u64 = 16;
