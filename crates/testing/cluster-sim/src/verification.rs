//! Verifies all volumes again and again, while hosts write and faults occur. Replicas that are in sync never differ (I24), so any
//! difference is a fault of the mirror or of the verification.

use std::cell::Cell;
use std::rc::Rc;

use futures::channel::oneshot;

use super::{Cluster, micros};
use gemel_base::runtime::Runtime;
use gemel_base::units::{BlockAddress, VolumeId};
use gemel_mirror::verify::Verified;

pub(super) fn run_workload(cluster: &Rc<Cluster>, is_ending: &Rc<Cell<bool>>) {
    let (cluster, is_ending) = (cluster.clone(), is_ending.clone());
    cluster.clock.clone().spawn(Box::pin(async move {
        while !is_ending.get() {
            cluster.clock.sleep(micros(cluster.random.below(30_000))).await;
            let volumes = Vec::from_iter(cluster.newest_state.borrow().volumes().map(|record| record.id));
            let Some(volume) = volumes.get(cluster.random.index(volumes.len().max(1))) else { continue };
            match verify(&cluster, *volume).await {
                Some(found) if found.different_blocks.is_empty() => cluster.count_event("volumes verified"),
                Some(found) => cluster.fail(format!("the verification of {volume:?} found {found:?} (I24)")),
                None => {}
            }
        }
    }));
}

/// Verifies a volume, each step on its primary at that time. `None` if a step is interrupted.
pub(super) async fn verify(cluster: &Cluster, volume: VolumeId) -> Option<Verified> {
    let mut all = Verified { next: Some(BlockAddress(0)), ..Verified::default() };
    while let Some(from) = all.next {
        let (incarnation, (sender, step)) =
            (cluster.incarnation(cluster.server(volume)?)?, oneshot::channel());
        let node = incarnation.data()?.node.clone();
        incarnation.world.spawn(Box::pin(async move { drop(sender.send(node.verify(volume, from).await)) }));
        all.append(step.await.ok()??);
    }
    Some(all)
}
