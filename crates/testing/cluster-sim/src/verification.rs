//! Verifies all volumes again and again, while hosts write and faults occur. Replicas that are in sync never differ (I24), so any
//! difference is a fault of the mirror or of the verification.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;

use futures::channel::oneshot;

use super::room::DataPlane;
use super::{Cluster, micros};
use gemel_base::runtime::Runtime;
use gemel_base::units::{BlockAddress, VolumeId};
use gemel_cluster::state::volume::Redundancy;
use gemel_jobs::damage::VerifiedPart;
use gemel_jobs::verification::{Verification, Verifier};
use gemel_message::Message;
use gemel_mirror::verify::{Verified, read_through};

pub(super) fn run_workload(cluster: &Rc<Cluster>, is_ending: &Rc<Cell<bool>>) {
    let (cluster, is_ending) = (cluster.clone(), is_ending.clone());
    cluster.clock.clone().spawn(Box::pin(async move {
        while !is_ending.get() {
            cluster.clock.sleep(micros(cluster.random.below(30_000))).await;
            let volumes = Vec::from_iter(cluster.newest_state.borrow().volumes().map(|record| record.id));
            let Some(volume) = volumes.get(cluster.random.index(volumes.len().max(1))) else { continue };
            start(&cluster, cluster.random.index(2), *volume);
        }
    }));
}

/// Starts the job on a node, if that is up.
pub(super) fn start(cluster: &Cluster, node: usize, volume: VolumeId) {
    if let Some(data) = cluster.incarnation(node).and_then(|node| node.data()) {
        data.verifications
            .borrow_mut()
            .entry(volume)
            .or_default()
            .start(cluster.random.coin(), data.now_ms());
    }
}

impl Verifier for DataPlane {
    fn records<T>(&self, access: impl FnOnce(&mut BTreeMap<VolumeId, Verification>) -> T) -> T {
        access(&mut self.verifications.borrow_mut())
    }

    fn now_ms(&self) -> u64 {
        self.cluster.clock.now().0
    }

    async fn verify_part(&self, volume: VolumeId, from: u64) -> Result<VerifiedPart, Message> {
        let found =
            step(&self.cluster, volume, BlockAddress(from)).await.ok_or(Message::plain("not served"))?;
        if !found.different_blocks.is_empty() {
            self.cluster.fail(format!("the verification of {volume:?} found {found:?} (I24)"));
        }
        Ok(VerifiedPart { next: found.next.map(|next| next.0), ..VerifiedPart::default() })
    }

    async fn report_finished(&self, _: VolumeId, _: &Verification) {
        self.cluster.count_event("volumes verified");
    }
}

/// All that the steps find in a volume. `None` if one is interrupted.
pub(super) async fn verify(cluster: &Cluster, volume: VolumeId) -> Option<Verified> {
    let mut all = Verified { next: Some(BlockAddress(0)), ..Verified::default() };
    while let Some(from) = all.next {
        all.append(step(cluster, volume, from).await?);
    }
    Some(all)
}

/// One step, on the volume's primary.
async fn step(cluster: &Cluster, volume: VolumeId, from: BlockAddress) -> Option<Verified> {
    let (incarnation, (sender, step)) = (cluster.incarnation(cluster.server(volume)?)?, oneshot::channel());
    let (data, world) = (incarnation.data()?, incarnation.world.clone());
    let is_local = cluster.record(volume)?.redundancy == Redundancy::Local;
    incarnation.world.spawn(Box::pin(async move {
        drop(sender.send(match is_local {
            true => read_through(&*data.store, &*world, volume, from).await,
            false => data.node.verify(volume, from).await,
        }))
    }));
    step.await.ok()?
}
