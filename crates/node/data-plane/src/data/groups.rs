//! Requests for several volumes together: cuts, and the phases of a group rollback.

use std::collections::BTreeSet;

use futures::future::join_all;

use super::DataThread;
use super::snapshots::with_snapshot_timeout;
use gemel_base::units::VolumeId;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::group::Phase;
use gemel_node::engine::EngineError;
use gemel_node::internal_requests::{NewCut, PhaseResults};
use gemel_pair::ServedStore;
use gemel_pair::group_rollback::carry_out_phase;
use gemel_store::Store;
use gemel_volume::cuts::MAX_HOLD;
use gemel_volume::recovery_line::CutNumbers;
use gemel_volume::{SnapshotError, Volume};

impl DataThread {
    /// A volume whose snapshots may change. During a group rollback, a new one could show the group half rolled back.
    pub(super) fn unsuspended(&self, id: VolumeId) -> Result<Volume<ServedStore<Store>>, EngineError> {
        match self.volumes.rollback_target(id).and(self.volumes.get(id)) {
            Some(served) => Err(EngineError::NotServedHere(served.name())),
            None => self.device(id),
        }
    }

    /// A volume that is ready to take a recovery point.
    pub(super) fn with_window(&self, id: VolumeId) -> Result<Volume<ServedStore<Store>>, EngineError> {
        let volume = self.unsuspended(id)?;
        volume.join_cuts(&self.cut_clock);
        Ok(volume)
    }

    pub(super) fn cut(
        &self,
        NewCut { volumes, now_unix_ms, known, held, answer }: NewCut,
    ) -> (CutNumbers, BTreeSet<VolumeId>) {
        let member =
            |(id, is_due)| Some((self.with_window(id).ok()?, is_due && self.has_room_for_point(id, 0)));
        self.cut_clock.learn(known);
        let cut = self.cut_clock.cut(volumes.into_iter().filter_map(member).collect(), now_unix_ms);
        let taken = cut.volumes().map(Volume::id).collect();
        if let Some(answer) = answer {
            cut.hold_only(|id| held.contains(&id));
            gemel_threads::spawn_local(async move {
                if let Ok(Ok(theirs)) = tokio::time::timeout(MAX_HOLD, answer).await {
                    cut.confirm(theirs);
                }
            });
        }
        (self.cut_clock.known(), taken)
    }

    /// Works from the state that has suspended the volumes, so a late request does nothing.
    pub(super) async fn advance_rollback(&self, id: u64, now_unix_ms: u64) -> Option<PhaseResults> {
        let _lock = self.snapshot_lock.lock().await;
        let state = self.follower.state()?;
        let rollback = state.group_rollbacks().get(&id)?;
        let due = Vec::from_iter(rollback.due_on(&state, &self.follower.node).map(|record| record.id));
        let steps =
            due.iter().map(|member| self.advance_member(&state, *member, rollback.phase, now_unix_ms));
        let results = join_all(steps).await;
        Some((rollback.phase, due.into_iter().zip(results).collect()))
    }

    async fn advance_member(
        &self,
        state: &ControlState,
        id: VolumeId,
        phase: Phase,
        now_unix_ms: u64,
    ) -> Result<u32, EngineError> {
        let served = self.volumes.get(id).ok_or(EngineError::NoSuchVolume(id))?;
        let volume = self.device(id)?;
        if phase == Phase::Preparing {
            self.finish_shrink(id).await?;
        }
        self.follower.prepare_snapshot(&volume);
        let step = served.unit.while_suspended(async {
            // A sanitize operation goes on after its command has ended.
            if served.unit.is_sanitizing() {
                return Err(SnapshotError::Closed);
            }
            if phase == Phase::Committed {
                served.unit.contents_changed();
            }
            carry_out_phase(state, &volume, now_unix_ms).await
        });
        with_snapshot_timeout(async { step.await.unwrap_or(Err(SnapshotError::Closed)) }).await
    }
}
