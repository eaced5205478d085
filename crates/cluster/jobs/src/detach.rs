//! The steps that make a clone independent ([`gemel_cluster::state::detach`]). One clone is copied at a time.

use crate::{BLOCK_BYTES, Due, Job, JobKind, Node, Progress, Remedy, STALL, Stepped, Steps, Turn, Wait};
use gemel_base::units::VolumeId;
use gemel_cluster::name::NodeName;
use gemel_cluster::state::Act;
use gemel_cluster::state::detach::{Detach, DetachStep};
use gemel_cluster::state::migration::Position;
use gemel_cluster::state::volume::{Redundancy, VolumeRecord};
use gemel_cluster::state::{Command, ControlState, VolumeKind};
use gemel_message::{Message, message};

/// A node's pool.
#[allow(async_fn_in_trait)] // the runner has one thread
pub trait Detacher: Node {
    /// Fails if the clone's quota has no room for the step at `from`.
    async fn check_quota(&self, clone: VolumeId, from: u64) -> Result<(), Message>;
    /// Copies the next blocks that a clone inherits. Returns where to go on: [`END`] at the end, and `None` if the replica is not ready.
    async fn copy_inherited(&self, clone: VolumeId, from: u64) -> Result<Option<u64>, Message>;
    /// Removes the clone's link to its origin.
    async fn unlink_clone(&self, clone: VolumeId) -> Result<(), Message>;
    /// Reports that it is independent on all nodes.
    fn detached(&self, clone: &VolumeRecord);
}

/// The detaches of a node.
pub struct Detaches<'a, N>(pub &'a N);

impl<N: Detacher> Steps for Detaches<'_, N> {
    type Pass = DetachStep;

    fn due(&self, state: &ControlState) -> Vec<Due<DetachStep>> {
        let due = |record: &VolumeRecord| {
            // A deleted clone takes no more space.
            let pass = record
                .detach_step(self.0.name())
                .filter(|step| *step == DetachStep::Unlink || !record.is_deleted())?;
            let rank = if pass == DetachStep::Unlink { 0 } else { record.id.0.into() };
            Some(Due { id: JobKind::Detach.of(record.id, 0), pass, from: Position::default(), rank })
        };
        state.volumes_of(VolumeKind::Clone).filter_map(due).collect()
    }

    async fn step(&self, &step: &DetachStep, Turn { id, from, .. }: Turn) -> Result<Stepped, Wait> {
        let (node, volume) = (self.0, id.volume());
        if step == DetachStep::Unlink {
            node.unlink_clone(volume).await?;
        } else if from.block < END {
            obstacle(&node.state(), node.name(), volume).map_or(Ok(()), Err)?;
            let for_space = |reason| Remedy::FreeSpace.because(reason);
            node.check_quota(volume, from.block).await.map_err(for_space)?;
            // Last, because hosts and other volumes change the answer.
            crate::room_on(node).await?;
            let next = node.copy_inherited(volume, from.block).await.map_err(for_space)?;
            let moved = |block: u64| {
                Stepped::Moved(
                    Position { block, ..from },
                    Some(block - from.block).filter(|count| *count <= STEP_BLOCKS).unwrap_or(0),
                )
            };
            return Ok(next.map_or(Stepped::Idle, moved));
        }
        node.apply(Command::ReportDetach { volume, node: node.name().clone(), step }).await?;
        node.state()
            .volume_by_id(volume)
            .filter(|record| record.origin.is_none())
            .inspect(|record| node.detached(record));
        Ok(Stepped::Idle)
    }
}

/// The detach of a clone as a node sees it, if there is one.
pub fn job(record: &VolumeRecord, (node, progress): (&NodeName, &Progress)) -> Option<Job> {
    let (id, is_committed) =
        (JobKind::Detach.of(record.id, 0), matches!(record.detach.as_ref()?, Detach::Unlinking { .. }));
    let is_redundant = record.redundancy == Redundancy::Local || record.in_sync.len() == 2;
    let (block, wait) = match record.detach_step(node) {
        Some(DetachStep::Copy { .. }) => (progress.block(id).unwrap_or(0), progress.failure(id)),
        Some(DetachStep::Unlink) => (END, progress.failure(id)),
        None if is_redundant => (END, Some(Remedy::None.because(message!("detach-waits-for-other-node")))),
        None => (if is_committed { END } else { 0 }, Some(Wait::for_mirror())),
    };
    // A resync or a migration that it waits for has its own alerts.
    let timeout = wait
        .clone()
        .filter(|wait| matches!(wait.remedy, Remedy::Repair | Remedy::FreeSpace))
        .map(|wait| (STALL, wait));
    let job = Job::new(id, &record.name, if is_committed { "finishing" } else { "copying" });
    Some(Job { wait, timeout, is_committed, ..job.at(block.saturating_mul(BLOCK_BYTES), record.size_bytes) })
}

/// The copy needs all of its origin, and must not take space in a pool that has yet to receive a resync.
fn obstacle(state: &ControlState, node: &NodeName, clone: VolumeId) -> Option<Wait> {
    let (clone, is_mirrored) =
        (state.volume_by_id(clone)?, |record: &VolumeRecord| record.redundancy == Redundancy::Mirrored);
    let mut behind = state.live_volumes().filter(|record| is_mirrored(record) && record.in_sync.len() < 2);
    match behind.any(|record| is_mirrored(clone) || !record.in_sync.contains(node)) {
        true => Some(Wait::for_mirror()),
        false => state.obstacle(clone, Act::ReadAll).map(|reason| Remedy::None.because(reason)),
    }
}

/// The cursor after the last block.
pub const END: u64 = u64::MAX;
/// The most that a step copies. One that passes more has skipped a gap.
pub const STEP_BLOCKS: u64 = 1024;
