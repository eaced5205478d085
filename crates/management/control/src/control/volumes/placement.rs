//! Changes a volume's primary: moves and forced promotions.

use super::Volumes;
use crate::control::Refusal;
use gemel_cluster::state::volume::{Transition, VolumeRecord};
use gemel_cluster::state::{Command, Rejection};
use gemel_message::{Message, message};
use gemel_node::engine::Request;
use gemel_plan::volumes::placement::{Forced, Move};

impl Volumes {
    /// Makes this node a volume's primary, although it lacks acknowledged writes. Those writes are lost.
    pub async fn force_primary(&self, Forced { volume: id, epoch }: Forced) -> Result<(), Refusal> {
        let Some(epoch) = epoch else {
            self.core.wait_for_record(id, |now| now.proposer_life != 0).await;
            return Ok(());
        };
        let (record, node) = (
            self.core.state().shared_volume(id).cloned().ok_or(Rejection::NoSuchVolumeId(id))?,
            &self.core.node,
        );
        self.data_plane.ask(|reply| Request::ChangePrimary(id, None, reply)).await?;
        let is_forced = |now: &VolumeRecord| {
            now.epoch > epoch && now.began_by == Some(Transition::Force) && now.primary == *node
        };
        if !self.core.wait_for_record(id, is_forced).await {
            let message =
                message!("force-not-confirmed", node, volume = record.name, primary = record.primary);
            return Err(Refusal::Impossible(message));
        }
        Ok(())
    }

    /// Moves a mirrored volume to the other node, while hosts use it.
    pub async fn hand_over(&self, Move { volume: id, to }: &Move, reason: Message) -> Result<(), Refusal> {
        let (Some(node), Some(record)) = (to, self.core.state().shared_volume(*id).cloned()) else {
            return Ok(());
        };
        let volume = record.name.clone();
        if !self.data_plane.ask(|reply| Request::ChangePrimary(*id, Some(reason), reply)).await? {
            return Err(Refusal::Impossible(message!("move-volume-not-in-sync", volume, node)));
        }
        if !self.core.wait_for_record(*id, |record| record.primary == *node).await {
            return Err(Refusal::Impossible(message!("move-timed-out", volume, node)));
        }
        if record.home.as_ref().is_some_and(|home| home != node) {
            // Otherwise it would fail back to its home within a minute.
            let volume = self.core.state().key_as(*id, &volume);
            self.core.change(Command::SetHome { volume, home: Some(node.clone()) }).await?;
        }
        Ok(())
    }
}
