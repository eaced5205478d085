//! Makes clones independent: starts that on request, and carries out this node's steps
//! ([`gemel_cluster::state::detach`]). One clone is copied at a time.

use std::collections::BTreeMap;
use std::sync::{MutexGuard, PoisonError};
use std::time::Duration;

use super::Volumes;
use crate::control::Refusal;
use crate::control::core::changed;
use gemel_base::units::{BLOCK_SIZE, VolumeId};
use gemel_cluster::name::VolumeName;
use gemel_cluster::state::detach::{Detach, DetachStep};
use gemel_cluster::state::volume::{Redundancy, VolumeRecord};
use gemel_cluster::state::{Command, ControlState};
use gemel_message::{Message, ToMessage, message};
use gemel_node::engine::{InheritedCopy, Request};
use gemel_rpc::management as messages;
use gemel_rpc::text::encode;

/// For each clone that this node has worked on: the block that it has reached, and why it stopped there.
pub(super) type DetachProgress = BTreeMap<VolumeId, (u64, Message)>;

impl Volumes {
    /// Starts or cancels making a clone independent.
    pub(crate) async fn detach_clone(
        &self,
        request: messages::DetachCloneRequest,
    ) -> Result<messages::Volume, Refusal> {
        let volume: VolumeName = request.name.parse()?;
        let _change_lock = self.core.change_lock().await;
        if self.core.record_of(&volume)?.is_snapshot_export {
            return Err(Refusal::Impossible(message!("snapshot-export-not-detachable", volume).into()));
        }
        let command = Command::SetDetaching { volume: volume.clone(), is_on: !request.cancel };
        if changed(&self.core.apply(vec![command]).await?) {
            let message = match request.cancel {
                true => message!("clone-detach-cancelled", volume),
                false => message!("clone-detach-started", volume),
            };
            self.core.events.log_info("clone-detach", message, &[("volume", volume.to_string())]);
        }
        self.volume(volume.as_str()).await
    }

    /// Carries out the steps that are due on this node, until the task is cancelled.
    pub(crate) async fn detach_clones(&self) {
        loop {
            tokio::time::sleep(INTERVAL).await;
            let due: Vec<_> = self.core.look(|state| {
                self.detach_progress()
                    .retain(|id, _| state.volume_by_id(*id).is_some_and(|record| record.detach.is_some()));
                state.volumes().filter_map(|record| Some((record.id, self.due_step(record)?))).collect()
            });
            for (volume, step) in due {
                if let Err(refusal) = self.take_step(volume, step).await {
                    self.detach_progress().entry(volume).or_default().1 = refusal.to_message();
                }
            }
        }
    }

    /// The progress of a clone that is being made independent.
    pub(super) fn detach_message(&self, record: &VolumeRecord) -> Option<messages::Detach> {
        let is_unlinking = matches!(record.detach.as_ref()?, Detach::Unlinking { .. });
        let (block, stopped) = self.detach_progress().get(&record.id).cloned().unwrap_or_default();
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
        self.core.apply(vec![Command::ReportDetach { volume, node: self.core.node.clone(), step }]).await?;
        if let Some(record) = self
            .core
            .look(|state| state.volume_by_id(volume).filter(|record| record.origin.is_none()).cloned())
        {
            let message = message!("clone-detached", volume = record.name);
            self.core.events.log_info("clone-detached", message, &[("volume", record.name.to_string())]);
        }
        Ok(())
    }

    /// Copies from the start, while `step` stays due. Returns whether everything has been copied.
    async fn copy_inherited(&self, volume: VolumeId, step: DetachStep) -> Result<bool, Refusal> {
        let mut from = 0;
        while self.core.look(|state| self.due_step(state.volume_by_id(volume)?)) == Some(step) {
            if self.core.look(|state| self.competes_with_resync(state, volume)) {
                return Err(Refusal::Impossible(message!("detach-waits-for-resync").into()));
            }
            if self.data_plane.is_pool_short_of_space().await {
                return Err(Refusal::Impossible(
                    message!("detach-waits-for-space", node = self.core.node).into(),
                ));
            }
            match self.data_plane.ask(|reply| Request::CopyInherited(volume, from, reply)).await? {
                InheritedCopy::ContinueAt(next) => from = next,
                InheritedCopy::Done => return Ok(true),
                InheritedCopy::NotReady => break,
            }
            self.detach_progress().insert(volume, (from, Message::default()));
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

    fn detach_progress(&self) -> MutexGuard<'_, DetachProgress> {
        self.detach_progress.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// How often to check for a step that is due, or to retry one.
const INTERVAL: Duration = Duration::from_millis(500);
