//! Frees a node's copy of a volume whose mirror was turned off ([`gemel_cluster::state::redundancy`]).

use crate::{Due, Job, JobKind, Node, Progress, Stepped, Steps, Turn, Wait};
use gemel_base::units::VolumeId;
use gemel_cluster::name::NodeName;
use gemel_cluster::state::VolumeKind;
use gemel_cluster::state::redundancy::RedundancyCommand;
use gemel_cluster::state::volume::VolumeRecord;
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
        let own = former_replicas(state, self.0.name());
        // Clones come before their origins.
        own.map(|(record, pass)| Due {
            id: JobKind::Unmirror.of(record.id, 0),
            pass,
            from: Default::default(),
            rank: (!record.id.0).into(),
        })
        .collect()
    }

    async fn step(&self, &epoch: &u32, turn: Turn) -> Result<Stepped, Wait> {
        let (node, volume) = (self.0, turn.id.volume());
        // An outdated or restored state may name a replica that is in use again.
        node.apply(Command::Batch(Vec::new())).await?;
        node.check_dispensable(volume).await?;
        let state = node.state();
        if former_replicas(&state, node.name())
            .any(|(record, since)| (record.id, since) == (volume, epoch) && record.recovery.is_none())
        {
            node.free_copy(volume).await?;
            node.apply(RedundancyCommand::Freed { volume, epoch }.into()).await?;
        }
        Ok(Stepped::Idle)
    }
}

/// The copies that a node has yet to free.
pub fn jobs(state: &ControlState, (node, progress): (&NodeName, &Progress)) -> Vec<Job> {
    let own = former_replicas(state, node).map(|(record, _)| {
        let id = JobKind::Unmirror.of(record.id, 0);
        Job { wait: progress.failure(id), ..Job::new(id, &record.name, "finishing") }
    });
    own.collect()
}

/// Each with the epoch in which the volume became local.
fn former_replicas<'a>(
    state: &'a ControlState,
    node: &NodeName,
) -> impl Iterator<Item = (&'a VolumeRecord, u32)> {
    state.volumes_of(VolumeKind::Unmirrored).filter_map(move |record| {
        record.former_replica.as_ref().filter(|(of, _)| of == node).map(|(_, epoch)| (record, *epoch))
    })
}
