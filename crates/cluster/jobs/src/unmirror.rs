//! Frees a node's copy of a volume whose mirror was turned off ([`gemel_cluster::state::redundancy`]).

use crate::{Due, Job, JobKind, Node, Progress, Stepped, Steps, Turn, Wait};
use gemel_base::units::VolumeId;
use gemel_cluster::name::NodeName;
use gemel_cluster::state::redundancy::RedundancyCommand;
use gemel_cluster::state::{Command, ControlState};

/// A node's pool.
#[allow(async_fn_in_trait)] // the runner has one thread
pub trait Unmirrorer: Node {
    /// Checks that the copy has nothing that must stay.
    async fn check_dispensable(&self, volume: VolumeId) -> Result<(), Wait>;
    async fn free_copy(&self, volume: VolumeId) -> Result<(), Wait>;
}

/// The former copies on a node.
pub struct Unmirrors<'a, N>(pub &'a N);

impl<N: Unmirrorer> Steps for Unmirrors<'_, N> {
    /// The epoch in which the volume became local.
    type Pass = u32;

    fn due(&self, state: &ControlState) -> Vec<Due<u32>> {
        let own = state.former_replicas().iter().filter(|(_, (node, _))| node == self.0.name());
        // Clones come before their origins.
        own.map(|(&id, &(_, pass))| Due {
            id: JobKind::Unmirror.of(id, 0),
            pass,
            from: Default::default(),
            rank: (!id.0).into(),
        })
        .collect()
    }

    async fn step(&self, &epoch: &u32, turn: Turn) -> Result<Stepped, Wait> {
        let (node, volume) = (self.0, turn.id.volume());
        // An outdated or restored state may name a replica that is in use again.
        node.apply(Command::Batch(Vec::new())).await?;
        node.check_dispensable(volume).await?;
        let state = node.state();
        if state.former_replicas().get(&volume).is_some_and(|(_, since)| *since == epoch)
            && state.volume_by_id(volume).is_none_or(|record| record.recovery.is_none())
        {
            node.free_copy(volume).await?;
            node.apply(RedundancyCommand::Freed { volume, epoch }.into()).await?;
        }
        Ok(Stepped::Idle)
    }
}

/// The copies that a node has yet to free.
pub fn jobs(state: &ControlState, (node, progress): (&NodeName, &Progress)) -> Vec<Job> {
    let own = state
        .former_replicas()
        .iter()
        .filter(|(_, (of, _))| of == node)
        .map(|(id, _)| JobKind::Unmirror.of(*id, 0));
    own.filter_map(|id| {
        Some(Job {
            wait: progress.failure(id),
            ..Job::new(id, &state.volume_by_id(id.volume())?.name, "finishing")
        })
    })
    .collect()
}
