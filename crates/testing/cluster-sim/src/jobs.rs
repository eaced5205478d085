//! Runs the production runner and steps on a simulated node. This file only connects them to its pool.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::LocalBoxFuture;

use super::features::Feature;
use super::room::DataPlane;
use gemel_base::units::{BlockAddress, VolumeId};
use gemel_cluster::name::NodeName;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_cluster::state::{Command, ControlState};
use gemel_jobs::detach::{self, Detacher, Detaches, END};
use gemel_jobs::group_rollback::{self, GroupRollbacks};
use gemel_jobs::migration::{self, Migrations, Migrator};
use gemel_jobs::unmirror::{self, Unmirrorer, Unmirrors};
use gemel_jobs::{Job, Node, Runner, Wait};
use gemel_message::Message;
use gemel_model::facts::Facts;
use gemel_model::observations::Observations;
use gemel_store_api::INHERITED;

impl DataPlane {
    /// Runs until the incarnation ends.
    pub(super) async fn run_jobs(self: Rc<Self>) {
        let (world, node) = (self.incarnation().world.clone(), &*self);
        let runner =
            Runner { node, runtime: &*world, second: Duration::from_millis(10), progress: &self.progress };
        let kinds = [
            (Feature::Clones, runner.run(Detaches(node)).boxed_local()),
            (Feature::Migration, runner.run(Migrations(node)).boxed_local()),
            (Feature::MirrorChanges, runner.run(Unmirrors(node)).boxed_local()),
            (Feature::GroupRollbacks, runner.run(GroupRollbacks(node)).boxed_local()),
        ];
        // A scenario without features runs no jobs.
        let verifications = (!self.cluster.features.is_empty())
            .then(|| runner.run(gemel_jobs::verification::Verifications(node)).boxed_local());
        futures::future::join_all(
            kinds
                .into_iter()
                .filter(|(feature, _)| self.cluster.has(*feature))
                .map(|(_, kind)| kind)
                .chain(verifications),
        )
        .await;
    }

    /// The jobs as an administrator sees them on this node.
    pub(super) fn jobs(&self) -> Vec<Job> {
        let (state, worker) = (self.state(), (&self.name, &self.progress));
        let migrations = migration::running(&state)
            .map(|(record, running)| migration::job(record, running, worker, &self.source(record.id)));
        let detaches = state.live_volumes().filter_map(|record| detach::job(record, worker));
        migrations
            .chain(detaches)
            .chain(self.verifications.borrow().iter().filter_map(|(id, verification)| {
                verification.job(&state, state.volume_by_id(*id)?, &self.progress)
            }))
            .chain(gemel_jobs::rotation::job(&state))
            .chain(unmirror::jobs(&state, worker))
            .chain(group_rollback::jobs(&state, &self.progress))
            .collect()
    }
}

/// The kind and the advice of each alert that the production conditions raise. Those of the pool see an empty report.
pub(super) fn alerts(
    state: &ControlState,
    node: &NodeName,
    now_ms: u64,
    observed: Observations,
    replica: impl Fn(gemel_base::units::VolumeId) -> Option<gemel_pair::ReplicaReport>,
) -> Vec<(String, String)> {
    let volumes = state.volumes_in_use().map(|record| gemel_node::engine::VolumeReport {
        id: record.id,
        name: record.name.to_string(),
        sessions: 0,
        commands: 0,
        used_bytes: 0,
        snapshots: 0,
        snapshot_bytes: 0,
        moments: 0,
        kept_since_unix_ms: None,
        rollback: None,
        source: None,
        is_local: false,
        part: replica(record.id),
        reserved_by: None,
        statistics: Default::default(),
    });
    let report = gemel_node::engine::EngineReport { volumes: volumes.collect(), ..Default::default() };
    let mut facts = Facts::new(state.clone().into(), node.clone(), now_ms);
    facts.own = Observations { report: report.into(), ..observed }.into();
    facts.alerts(&|_, _, _| Vec::new()).into_iter().map(|alert| (alert.kind, alert.action)).collect()
}

impl Node for DataPlane {
    fn name(&self) -> &NodeName {
        &self.name
    }

    fn state(&self) -> Arc<ControlState> {
        self.incarnation().member.state()
    }

    fn changed(&self) -> LocalBoxFuture<'_, ()> {
        std::future::pending().boxed_local()
    }

    /// During faults it may give up early, so that steps are repeated while their reports are on their way.
    fn apply(&self, command: Command) -> LocalBoxFuture<'_, Result<(), Message>> {
        use gemel_base::runtime::Runtime;
        let proposal = self.incarnation().propose(command);
        if self.cluster.has_faults.get() && self.cluster.random.below(4) == 0 {
            self.incarnation().world.spawn(proposal.map(drop).boxed_local());
            return std::future::ready(Err(Message::plain("the outcome is unknown"))).boxed_local();
        }
        Box::pin(async {
            proposal.await.ok_or(Message::plain("no answer"))?.map(drop).map_err(Message::plain)
        })
    }

    fn room(&self) -> LocalBoxFuture<'_, u64> {
        std::future::ready(u64::MAX).boxed_local()
    }
}

impl Detacher for DataPlane {
    /// The simulated volumes have no quotas.
    async fn check_quota(&self, _: VolumeId, _: u64) -> Result<(), Message> {
        Ok(())
    }

    async fn copy_inherited(&self, clone: VolumeId, from: u64) -> Result<Option<u64>, Message> {
        if !self.is_whole(clone) {
            return Ok(None);
        } else if self.store.newest(clone) <= Some(INHERITED) {
            self.unit(clone)
                .and_then(|unit| unit.device())
                .inspect(|device| drop(device.volume().append_mark()));
            return Ok(None);
        }
        let next = self.store.copy_inherited(clone, BlockAddress(from)).await.map_err(Message::plain)?;
        if next.is_none() {
            self.cluster.count_event("clones copied");
        }
        Ok(Some(next.map_or(END, |next| next.0)))
    }

    async fn unlink_clone(&self, clone: VolumeId) -> Result<(), Message> {
        self.store
            .unlink_clone(clone)
            .await
            .map(|()| self.cluster.count_event("clones unlinked"))
            .map_err(Message::plain)
    }

    fn detached(&self, _: &VolumeRecord) {}
}

impl Unmirrorer for DataPlane {
    async fn check_dispensable(&self, _: VolumeId) -> Result<(), Wait> {
        Ok(())
    }

    async fn free_copy(&self, volume: VolumeId) -> Result<(), Wait> {
        if self.node.has_replica(volume) {
            return Err(Wait::default());
        }
        self.remove_lun(volume);
        if self.store.newest(volume).is_some() {
            self.store.drop_volume(volume).await.map_err(Message::plain)?;
        }
        self.store.release_id(volume).await.map_err(Message::plain)?;
        self.cluster.count_event("former replicas freed");
        Ok(())
    }
}
