//! What the runner runs on a node, and this node as the steps of jobs use it.

use std::sync::Arc;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};

use super::imports::UndoImports;
use super::verification::steps::Verifier;
use super::{Control, OwnPortals, Refusal, now_ms};
use gemel_base::units::{BLOCK_SIZE, VolumeId};
use gemel_cluster::name::NodeName;
use gemel_cluster::state::group::RollbackPlan;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_cluster::state::{Command, ControlState};
use gemel_jobs::detach::{Detacher, Detaches, END, STEP_BLOCKS};
use gemel_jobs::group_rollback::{GroupMember, GroupRollbacks, PhaseResults};
use gemel_jobs::migration::{Migrations, Migrator};
use gemel_jobs::unmirror::{Unmirrorer, Unmirrors};
use gemel_jobs::{Node, Remedy, Runner, Wait};
use gemel_message::{Message, ToMessage, message};
use gemel_migration::{Condition, Step, StepError, Stepped};
use gemel_model::conditions::quotas::QuotaUse;
use gemel_node::engine::{Reply, Request};
use gemel_node::peer_clients::PeerClients;
use gemel_node::runtime::ThreadRuntime;

impl Control {
    /// Runs the jobs and the periodic work, until it is dropped.
    pub fn run(self: Arc<Self>, others: Option<PeerClients>) -> LocalBoxFuture<'static, ()> {
        Box::pin(async move {
            let (runner, others, mut round) = (self.runner(), others.as_ref(), 0);
            let Self { snapshots, imports, migrations, retention, verifications, .. } = &*self;
            let verifier = Verifier::new(verifications, others);
            let work = [
                self.clone().follow(OwnPortals::new(&self.config)).boxed_local(),
                runner.run(Migrations(&*self)).boxed_local(),
                runner.run(Unmirrors(&*self)).boxed_local(),
                runner.run(GroupRollbacks(&*self)).boxed_local(),
                runner.run(gemel_jobs::verification::Verifications(&verifier)).boxed_local(),
                self.run_volume_work().boxed_local(),
                // Reads wait for it, so it begins at once.
                migrations
                    .attach_sources()
                    .then(|_| runner.every(0.1, "attach sources", || migrations.attach_sources()))
                    .boxed_local(),
                runner
                    .every(0.5, "reach the other node's sources", || migrations.check_relays(others))
                    .boxed_local(),
                runner.every(3.0, "save verifications", || verifier.keep_records()).boxed_local(),
                runner
                    .every(10.0, "end abandoned exports", async || {
                        imports.expire_export_snapshots(&mut round).await
                    })
                    .boxed_local(),
                runner
                    .every(1.0, "delete the snapshots of former clones", || {
                        snapshots.expire_clone_snapshots()
                    })
                    .boxed_local(),
                retention.keep_windows(&runner).boxed_local(),
                runner.run(UndoImports(imports)).boxed_local(),
                snapshots.resume_hosts().boxed_local(),
                snapshots.keep_clock(&runner).boxed_local(),
                retention.keep_schedules(&runner).boxed_local(),
                retention.cuts.run(&runner, others.cloned()).boxed_local(),
                self.volumes.expire_deleted_volumes(&runner).boxed_local(),
                runner.each_second(|missed| self.hosts.sample_load(missed)).boxed_local(),
            ];
            FuturesUnordered::from_iter(work).count().await;
        })
    }

    /// The part of that which detaches clones, follows rollbacks, and frees deleted origins.
    pub(crate) async fn run_volume_work(&self) {
        let (runner, mut started) = (self.runner(), Default::default());
        futures::future::join3(
            runner.run(Detaches(self)),
            runner.every(3.0, "save the cursors of rollbacks", || self.jobs.save_rollbacks()),
            runner.every(1.0, "free a deleted origin", async || {
                self.volumes.free_kept_volumes(&mut started).await
            }),
        )
        .await;
    }

    /// The runner of this node's jobs and periodic work.
    pub fn runner(&self) -> Runner<'_> {
        Runner {
            node: self,
            runtime: &ThreadRuntime,
            second: Duration::from_secs(1),
            progress: &self.core.progress,
        }
    }

    async fn ask<T>(&self, make: impl FnOnce(Reply<T>) -> Request) -> Result<T, Message> {
        self.data_plane.ask(make).await.map_err(|error| Refusal::from(error).to_message())
    }
}

impl Node for Control {
    fn name(&self) -> &NodeName {
        &self.core.node
    }

    fn state(&self) -> Arc<ControlState> {
        self.core.state()
    }

    fn changed(&self) -> LocalBoxFuture<'_, ()> {
        self.core.changed().boxed_local()
    }

    fn apply(&self, command: Command) -> LocalBoxFuture<'_, Result<(), Message>> {
        Box::pin(
            async {
                // Hosts of a group wait until the data plane knows.
                let is_awaited = matches!(command, Command::Group(_));
                self.core.change(command).await?;
                if is_awaited { self.data_plane.catch_up().await } else { Ok(()) }
            }
            .map(|applied| applied.map_err(|refusal| refusal.to_message())),
        )
    }

    fn room(&self) -> LocalBoxFuture<'_, u64> {
        self.data_plane.room_for_copies().boxed_local()
    }
}

impl Migrator for Control {
    fn source(&self, volume: VolumeId) -> Condition {
        self.migrations.condition(volume)
    }

    async fn copy(&self, volume: VolumeId, step: Step) -> Result<Option<Stepped>, StepError> {
        let Some(source) = self.migrations.paths(volume, !step.compares) else { return Ok(None) };
        let stepped = self.ask(|reply| Request::Copy(volume, Some(step), Some(Box::new(source)), reply));
        stepped.await.map_err(StepError::Source)?.transpose()
    }

    async fn unlink_source(&self, volume: VolumeId) -> Result<bool, Message> {
        Ok(self.ask(|reply| Request::Copy(volume, None, None, reply)).await?.is_some())
    }
}

impl Detacher for Control {
    async fn check_quota(&self, clone: VolumeId, from: u64) -> Result<(), Message> {
        let state = self.core.state();
        let Some(record) = state.volume_by_id(clone).filter(|record| record.quota_in_effect() > 0) else {
            return Ok(());
        };
        let report =
            self.ask(|reply| Request::Report(gemel_node::engine::ReportScope::One(clone), reply)).await?;
        let quota = QuotaUse {
            volume: clone,
            name: record.name.to_string(),
            used_bytes: report.volume(clone).map_or(0, |served| served.used_bytes + served.snapshot_bytes),
            quota_bytes: record.quota_in_effect(),
        };
        let blocks = (record.size_bytes / BLOCK_SIZE as u64).saturating_sub(from).min(STEP_BLOCKS);
        match quota.admits_copy(blocks * BLOCK_SIZE as u64) {
            true => Ok(()),
            false => Err(message!("detach-waits-for-quota", volume = record.name)),
        }
    }

    async fn copy_inherited(&self, clone: VolumeId, from: u64) -> Result<Option<u64>, Message> {
        let step = Step { blocks: from..END, ..Step::default() };
        Ok(self
            .ask(|reply| Request::Copy(clone, Some(step), None, reply))
            .await?
            .and_then(Result::ok)
            .map(|stepped| stepped.next))
    }

    async fn unlink_clone(&self, clone: VolumeId) -> Result<(), Message> {
        self.ask(|reply| Request::Copy(clone, None, None, reply)).await.map(drop)
    }

    fn detached(&self, VolumeRecord { name: volume, .. }: &VolumeRecord) {
        self.core.events.log_info(
            "clone-detached",
            message!("clone-detached", volume),
            &[("volume", volume.to_string())],
        );
    }
}

impl Unmirrorer for Control {
    async fn check_dispensable(&self, volume: VolumeId) -> Result<(), Wait> {
        self.inventory.until_reported().await.map_err(|refusal| refusal.to_message())?;
        // Only this node has the protected snapshots that a forced primary has given up.
        let aside = self.data_plane.set_aside(volume).await.map_err(|error| error.to_message())?;
        let protected = aside
            .iter()
            .find(|snapshot| snapshot.record.is_protected(self.snapshots.time_for(&snapshot.record)));
        protected.map_or(Ok(()), |snapshot| {
            Err(Remedy::None.because(message!("job-waits-for-protection", snapshot = snapshot.record.name)))
        })
    }

    async fn free_copy(&self, volume: VolumeId) -> Result<(), Wait> {
        Ok(self.ask(|reply| Request::FreeReplica(volume, reply)).await?)
    }
}

impl GroupMember for Control {
    async fn carry_out(&self, id: u64) -> Result<Option<PhaseResults>, Message> {
        let state = self.core.state();
        self.data_plane.catch_up().await.map_err(|refusal| refusal.to_message())?;
        let done = self.ask(|reply| Request::RollBackGroup(id, now_ms(), reply)).await?;
        let Some(((phase, results), rollback)) = done.zip(state.group_rollbacks().get(&id)) else {
            return Ok(None);
        };
        let rolled_back = results
            .iter()
            .filter(|(_, result)| phase == gemel_cluster::state::group::Phase::Committed && result.is_ok());
        for record in rolled_back.filter_map(|(id, _)| state.volume_by_id(*id)) {
            self.core.set_ending(gemel_jobs::JobKind::Rollback, record.name.as_str(), "done");
        }
        let explained = results.into_iter().filter_map(|(member, result)| {
            let volume = &state.volume_by_id(member)?.name;
            let wait = |error| match super::snapshots::refusal(volume, &rollback.plan.undo_name, error) {
                passing @ (Refusal::Elsewhere(_) | Refusal::Unknown(_)) => {
                    Remedy::None.because(passing.to_message())
                }
                refusal => refusal.to_message().into(),
            };
            Some((member, result.map_err(wait)))
        });
        Ok(Some((phase, explained.collect())))
    }

    fn rolled_back(
        &self,
        RollbackPlan { target_name: snapshot, undo_name, discard, .. }: &RollbackPlan,
        volumes: String,
    ) {
        let message = match discard {
            true => message!("group-rolled-back-for-good", volumes, snapshot),
            false => message!("group-rolled-back", volumes, snapshot, previous = undo_name),
        };
        self.core.events.log_warning("volume-rolled-back", message, &[]);
    }
}
