//! Makes clones independent: starts that on request, and carries out this node's steps
//! ([`gemel_cluster::state::detach`]). One clone is copied at a time.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Volumes;
use crate::control::Refusal;
use gemel_base::units::{BLOCK_SIZE, VolumeId};
use gemel_cluster::name::VolumeName;
use gemel_cluster::state::detach::{Detach, DetachStep};
use gemel_cluster::state::migration::waits_for_migration;
use gemel_cluster::state::volume::{Redundancy, VolumeRecord};
use gemel_cluster::state::{Command, ControlState};
use gemel_message::{Message, ToMessage, message};
use gemel_node::engine::{InheritedCopy, Request};
use gemel_rpc::management as messages;
use gemel_rpc::text::encode;

/// The clones that this node has worked on.
pub(super) type DetachProgress = BTreeMap<VolumeId, Position>;

/// How far the copy of a clone has come.
#[derive(Clone, Default)]
pub(super) struct Position {
    /// The step that may resume at `block`.
    step: Option<DetachStep>,
    block: u64,
    /// Why it stopped there.
    stopped: Message,
}

impl Volumes {
    /// Starts or cancels making a clone independent.
    pub async fn detach_clone(
        &self,
        request: messages::DetachCloneRequest,
    ) -> Result<messages::Volume, Refusal> {
        let volume: VolumeName = request.name.parse()?;
        let _change_lock = self.core.change_lock().await;
        if self.core.record_of(&volume)?.is_snapshot_export {
            return Err(Refusal::Impossible(message!("snapshot-export-not-detachable", volume)));
        }
        let command = Command::SetDetaching { volume: volume.clone(), is_on: !request.cancel };
        if self.core.change(command).await? {
            let message = match request.cancel {
                true => message!("clone-detach-cancelled", volume),
                false => message!("clone-detach-started", volume),
            };
            self.core.events.log_info("clone-detach", message, &[("volume", volume.to_string())]);
        }
        self.volume(volume.as_str()).await
    }

    /// Carries out the steps that are due on this node, follows its rollbacks, and frees deleted volumes from their
    /// clones and snapshots, until the task is cancelled.
    pub async fn detach_clones(&self) {
        futures::future::join3(self.take_due_steps(), self.follow_rollbacks(), self.free_kept_volumes())
            .await;
    }

    async fn take_due_steps(&self) {
        loop {
            tokio::time::sleep(INTERVAL).await;
            let due: Vec<_> = self.core.look(|state| {
                self.detach_progress
                    .lock()
                    .retain(|id, _| state.volume_by_id(*id).is_some_and(|record| record.detach.is_some()));
                state.volumes().filter_map(|record| Some((record.id, self.due_step(record)?))).collect()
            });
            for (volume, step) in due {
                if let Err(refusal) = self.take_step(volume, step).await {
                    self.detach_progress.lock().entry(volume).or_default().stopped = refusal.to_message();
                }
            }
        }
    }

    /// The progress of a clone that is being made independent.
    pub(super) fn detach_message(&self, record: &VolumeRecord) -> Option<messages::Detach> {
        let is_unlinking = matches!(record.detach.as_ref()?, Detach::Unlinking { .. });
        let Position { block, stopped, .. } =
            self.detach_progress.lock().get(&record.id).cloned().unwrap_or_default();
        let is_redundant = record.redundancy == Redundancy::Local || record.in_sync.len() == 2;
        let copied =
            (block.saturating_mul(BLOCK_SIZE as u64) / record.size_bytes.div_ceil(100)).min(99) as u32;
        let (percent, waiting) = match record.detach_step(&self.core.node) {
            Some(DetachStep::Copy { .. }) => (copied, stopped),
            Some(DetachStep::Unlink) => (99, stopped),
            None if is_redundant || is_unlinking => (99, message!("detach-waits-for-other-node")),
            None => (copied, message!("detach-waits-for-resync")),
        };
        let (waiting, waiting_text) = encode(&waiting);
        Some(messages::Detach { percent, waiting, waiting_text })
    }

    /// The clones whose step has failed, each with the block and the reason. A resync that they wait for has its own alerts.
    pub(crate) fn stopped_detaches(&self, state: &ControlState) -> Vec<(VolumeId, u64, Message)> {
        let is_due = |id| {
            state.volume_by_id(id).is_some_and(|record| self.due_step(record).is_some())
                && !self.competes_with_resync(state, id)
        };
        let all = self.detach_progress.lock().clone().into_iter();
        all.filter(|(id, own)| !own.stopped.is_empty() && is_due(*id))
            .map(|(id, own)| (id, own.block, own.stopped))
            .collect()
    }

    /// A deleted clone takes no more space.
    fn due_step(&self, record: &VolumeRecord) -> Option<DetachStep> {
        record.detach_step(&self.core.node).filter(|step| *step == DetachStep::Unlink || !record.is_deleted())
    }

    async fn take_step(&self, volume: VolumeId, step: DetachStep) -> Result<(), Refusal> {
        match step {
            DetachStep::Copy { .. } if !self.copy_inherited(volume, step).await? => return Ok(()),
            DetachStep::Copy { .. } => {}
            DetachStep::Unlink => self.data_plane.ask(|reply| Request::UnlinkClone(volume, reply)).await?,
        }
        self.core.change(Command::ReportDetach { volume, node: self.core.node.clone(), step }).await?;
        if let Some(record) =
            self.core.state().volume_by_id(volume).filter(|record| record.origin.is_none()).cloned()
        {
            let message = message!("clone-detached", volume = record.name);
            self.core.events.log_info("clone-detached", message, &[("volume", record.name.to_string())]);
        }
        Ok(())
    }

    /// Copies from where `step` has stopped, while it stays due. Returns whether everything has been copied.
    async fn copy_inherited(&self, volume: VolumeId, step: DetachStep) -> Result<bool, Refusal> {
        let mut from = self
            .detach_progress
            .lock()
            .get(&volume)
            .filter(|own| own.step == Some(step))
            .map_or(0, |own| own.block);
        while self.core.look(|state| self.due_step(state.volume_by_id(volume)?)) == Some(step) {
            if self.core.look(|state| self.competes_with_resync(state, volume)) {
                return Err(Refusal::Impossible(message!("detach-waits-for-resync")));
            }
            if let Some(reason) =
                self.core.look(|state| waits_for_migration(state, state.volume_by_id(volume)?))
            {
                return Err(Refusal::Impossible(reason));
            }
            if self.data_plane.room_for_copies().await == 0 {
                return Err(Refusal::Impossible(message!("detach-waits-for-space", node = self.core.node)));
            }
            match self.data_plane.ask(|reply| Request::CopyInherited(volume, from, reply)).await? {
                InheritedCopy::ContinueAt(next) => from = next,
                InheritedCopy::Done => return Ok(true),
                InheritedCopy::NotReady => {
                    self.detach_progress.lock().remove(&volume);
                    break;
                }
            }
            self.detach_progress
                .lock()
                .insert(volume, Position { step: Some(step), block: from, stopped: Message::default() });
        }
        Ok(false)
    }

    /// Whether the copy would take space in a pool that has yet to receive a resync.
    fn competes_with_resync(&self, state: &ControlState, clone: VolumeId) -> bool {
        let is_mirrored = |record: &VolumeRecord| record.redundancy == Redundancy::Mirrored;
        let is_on_both = state.volume_by_id(clone).is_some_and(is_mirrored);
        let mut behind =
            state.live_volumes().filter(|record| is_mirrored(record) && record.in_sync.len() < 2);
        behind.any(|record| is_on_both || !record.in_sync.contains(&self.core.node))
    }
}

/// How often to check for a step that is due, or to retry one.
const INTERVAL: Duration = Duration::from_millis(500);
