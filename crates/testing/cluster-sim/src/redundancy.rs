//! Turns the first volume's mirror off and on again, so that one pool frees its replicas and uses their numbers anew.

use std::rc::Rc;

use super::room::DataPlane;
use super::{Cluster, VOLUMES, member_named, micros, name};
use gemel_base::runtime::Runtime;
use gemel_cluster::state::Command;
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
        for elsewhere in family.iter().filter(|own| own.primary != family[0].primary) {
            data(1 - primary).map(|other| other.node.hand_over(elsewhere.id, Default::default()));
        }
        // The daemon requires that it serves the volumes in the old way.
        let is_ready = |own: &Rc<DataPlane>| match redundancy {
            Redundancy::Local => family.iter().all(|record| own.node.may_serve(record.id)),
            Redundancy::Mirrored => family.iter().all(|record| own.serves_locally(record.id)),
        };
        if let Some(own) = data(primary).filter(is_ready) {
            let epochs = family.iter().map(|record| (record.id, record.epoch)).collect();
            drop(own.incarnation().member.propose(RedundancyCommand::Set { epochs, redundancy }.into()));
        }
        cluster.clock.sleep(micros(10_000)).await;
    }
    Err(format!("the volume never becomes {redundancy:?}"))
}

impl DataPlane {
    /// Runs until the incarnation ends.
    pub(super) async fn free_former_replicas(self: Rc<Self>) {
        let incarnation = self.incarnation();
        let last = || {
            let all = incarnation.member.state().former_replicas().clone();
            all.into_iter().rfind(|(_, (node, _))| *node == name(incarnation.index))
        };
        loop {
            incarnation.world.sleep(micros(5000)).await;
            if last().is_none() || incarnation.clone().propose(Command::Batch(Vec::new())).await.is_none() {
                continue;
            }
            let Some((volume, (_, epoch))) = last().filter(|(volume, _)| !self.node.has_replica(*volume))
            else {
                continue;
            };
            self.luns.borrow_mut().remove(&volume);
            let is_dropped =
                self.store.newest(volume).is_none() || self.store.drop_volume(volume).await.is_ok();
            if is_dropped && self.store.release_id(volume).await.is_ok() {
                self.cluster.count_event("former replicas freed");
                incarnation.clone().propose(RedundancyCommand::Freed { volume, epoch }.into()).await;
            }
        }
    }
}
