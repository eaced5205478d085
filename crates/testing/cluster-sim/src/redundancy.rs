//! Turns the first volume's mirror off and on again, so that one pool frees its replicas and uses their numbers anew.

use std::rc::Rc;

use super::room::DataPlane;
use super::{Cluster, VOLUMES, member_named, micros};
use gemel_base::runtime::Runtime;
use gemel_cluster::state::redundancy::RedundancyCommand;
use gemel_cluster::state::volume::Redundancy;

pub(super) async fn turn_off_and_on(cluster: &Rc<Cluster>) -> Result<(), String> {
    cluster.clock.sleep(micros(cluster.random.below(100_000))).await;
    for redundancy in [Redundancy::Local, Redundancy::Mirrored] {
        set(cluster, redundancy).await?;
        super::faults::disturb(cluster).await?;
    }
    Ok(())
}

/// Acts as an administrator would, until the cluster has accepted the change.
pub(super) async fn set(cluster: &Rc<Cluster>, redundancy: Redundancy) -> Result<(), String> {
    for _ in 0..400 {
        let state = cluster.newest_state.borrow().clone();
        // A clone that was detached meanwhile is a family of its own.
        let local =
            state.volumes().find(|record| record.redundancy == Redundancy::Local && !record.is_deleted());
        let family = state.family(local.or(state.volume_by_id(VOLUMES[0])).ok_or("the volume is gone")?);
        let primary = member_named(&family[0].primary);
        if family[0].redundancy == redundancy {
            return Ok(());
        }
        let data = |node| cluster.incarnation(node)?.data();
        for elsewhere in family.iter().filter(|record| record.primary != family[0].primary) {
            data(1 - primary).map(|other| other.node.hand_over(elsewhere.id, Default::default()));
        }
        // The daemon requires that it serves the volumes in the old way.
        let is_ready = |plane: &Rc<DataPlane>| match redundancy {
            Redundancy::Local => family.iter().all(|record| plane.node.may_serve(record.id)),
            Redundancy::Mirrored => family.iter().all(|record| plane.serves_locally(record.id)),
        };
        if let Some(own) = data(primary).filter(is_ready) {
            let epochs = family.iter().map(|record| (record.id, record.epoch)).collect();
            drop(own.incarnation().member.propose(RedundancyCommand::Set { epochs, redundancy }.into()));
        }
        cluster.clock.sleep(micros(10_000)).await;
    }
    Err(format!("the volume never becomes {redundancy:?}"))
}
