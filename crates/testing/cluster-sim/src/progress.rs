//! Recovery always makes progress: once the faults stop, every volume gets back in sync while hosts keep writing.
//!
//! A later fault may restart a stream that is stuck, and so hide it. Some runs therefore recover after each fault. Others lose
//! replies, as a faulty replica would, so that each kind of request has to meet its deadline.

use std::rc::Rc;

use super::runs::heal;
use super::{Cluster, Feature, NAMES, VOLUMES, micros};
use gemel_base::runtime::{Instant, Runtime};
use gemel_base::units::BLOCK_SIZE;
use gemel_mirror::FromReplica;

/// Ends all faults, and requires the cluster to recover. Wide hosts may overload it, which only the end of a run allows for.
pub(super) async fn recover(cluster: &Rc<Cluster>) -> Result<(), String> {
    if cluster.has(Feature::WideHosts) {
        return Ok(());
    }
    cluster.count_event("recoveries between faults");
    cluster.has_faults.set(false);
    let outcome = heal(cluster).await;
    cluster.has_faults.set(true);
    outcome
}

/// Moves a volume to a node whose disks stall. The node then pauses, perhaps for so long that the other takes the volume back.
pub(super) async fn move_to_hanging_node(cluster: &Rc<Cluster>) {
    let (random, volume) = (&cluster.random, VOLUMES[cluster.random.index(2)]);
    let Some(from) = cluster.server(volume) else { return };
    let Some(data) = cluster.incarnation(from).and_then(|incarnation| incarnation.data()) else { return };
    let (to, before, pause) = (1 - from, random.below(8000), random.below(80_000));
    if !data.node.hand_over(volume, "an administrator requested it".into()) {
        return;
    }
    cluster.count_event("moves to a node that hangs");
    cluster.clock.sleep(micros(random.below(3000))).await;
    cluster.trace(|| format!("the disks of {} stall", NAMES[to]));
    cluster.rooms[to].stall(Instant(cluster.clock.now().0 + (before + pause + random.below(20_000)) * 1000));
    cluster.clock.sleep(micros(before)).await;
    cluster.set_paused(to, true);
    cluster.clock.sleep(micros(pause)).await;
    cluster.set_paused(to, false);
}

impl Cluster {
    /// Whether a reply is lost. A fetched block never is, because a host would get a medium error.
    pub(super) fn loses(&self, reply: &FromReplica) -> bool {
        let one_in = match reply {
            _ if !self.has(Feature::LostReplies) || !self.has_faults.get() => return false,
            FromReplica::Fetched { block, .. }
                if block.as_ref().is_none_or(|block| block.len() == BLOCK_SIZE) =>
            {
                return false;
            }
            FromReplica::Durable { .. } | FromReplica::Copied { .. } | FromReplica::Fetched { .. } => 200,
            _ => 15,
        };
        let is_lost = self.random.below(one_in) == 0;
        if is_lost {
            self.count_event("replies lost");
            self.trace(|| format!("a reply is lost: {}", super::network::short(reply)));
        }
        is_lost
    }
}
