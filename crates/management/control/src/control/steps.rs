//! This node as the steps of jobs use it.

use std::sync::Arc;

use futures::FutureExt;
use futures::future::LocalBoxFuture;

use super::{Control, Refusal, now_ms};
use gemel_base::units::{BLOCK_SIZE, VolumeId};
use gemel_cluster::name::NodeName;
use gemel_cluster::state::group::RollbackPlan;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_cluster::state::{Command, ControlState};
use gemel_jobs::detach::{Detacher, END, STEP_BLOCKS};
use gemel_jobs::group_rollback::{GroupMember, PhaseResults};
use gemel_jobs::migration::Migrator;
use gemel_jobs::unmirror::Unmirrorer;
use gemel_jobs::{Node, Remedy, Wait};
use gemel_message::{Message, ToMessage, message};
use gemel_migration::{Condition, Step, StepError, Stepped};
use gemel_model::conditions::quotas::QuotaUse;
use gemel_node::engine::{Reply, Request};

impl Control {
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
        let following = gemel_node::engine::Following { dispensable: Some(volume), ..Default::default() };
        self.data_plane.follow(following).await.map(drop).map_err(|refusal| refusal.to_message().into())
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
