//! Recovery always makes progress: once the faults stop, every volume gets back in sync while hosts keep writing.
//!
//! A later fault may restart a stream that is stuck, and so hide it. Some runs therefore recover after each fault. Others lose
//! replies, as a faulty replica would, so that each kind of request has to meet its deadline.

use std::rc::Rc;

use super::runs::heal;
use super::{Cluster, Feature, NAMES, VOLUMES, micros, name};
use gemel_base::runtime::{Instant, Runtime};
use gemel_base::units::BLOCK_SIZE;
use gemel_mirror::FromReplica;

/// Ends all faults, and requires the cluster to recover. Wide hosts may overload it, which only the end of a run allows for.
/// Returns whether it has recovered.
pub(super) async fn recover(cluster: &Rc<Cluster>) -> Result<bool, String> {
    if cluster.has(Feature::WideHosts) {
        return Ok(false);
    }
    cluster.count_event("recoveries between faults");
    cluster.has_faults.set(false);
    let outcome = heal(cluster).await;
    cluster.has_faults.set(true);
    outcome.map(|()| true)
}

/// Moves a volume to a node whose disks stall just then. The node pauses, perhaps for so long that the other takes the volume back,
/// and its disks return a little later than it does.
pub(super) async fn move_to_hanging_node(cluster: &Rc<Cluster>) -> Result<(), String> {
    let (random, volume) = (&cluster.random, VOLUMES[cluster.random.index(2)]);
    if !recover(cluster).await? {
        return Ok(());
    }
    let Some(from) = cluster.server(volume) else { return Ok(()) };
    let Some(data) = cluster.incarnation(from).and_then(|incarnation| incarnation.data()) else {
        return Ok(());
    };
    let (to, before, pause) = (1 - from, random.below(8000), random.below(80_000));
    data.node.hand_over(volume, "an administrator requested it".into());
    let has_moved = || cluster.record(volume).is_some_and(|record| record.primary == name(to));
    if cluster.until("the volume has moved", 20, has_moved).await.is_err() {
        return cluster.check();
    }
    cluster.count_event("moves to a node that hangs");
    cluster.trace(|| format!("the disks of {} stall", NAMES[to]));
    cluster.rooms[to].stall(Instant(cluster.clock.now().0 + (before + pause + random.below(10_000)) * 1000));
    cluster.clock.sleep(micros(before)).await;
    cluster.set_paused(to, true);
    cluster.clock.sleep(micros(pause)).await;
    cluster.set_paused(to, false);
    recover(cluster).await.map(drop)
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
