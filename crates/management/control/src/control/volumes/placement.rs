//! Changes a volume's primary: moves and forced promotions.

use super::Volumes;
use crate::control::{Refusal, gate};
use gemel_cluster::name::VolumeName;
use gemel_cluster::state::volume::{Redundancy, Transition, VolumeRecord};
use gemel_cluster::state::{Command, ControlState, Rejection};
use gemel_message::{Message, ToMessage, message};
use gemel_model::conditions::volumes::has_lost_only_copy;
use gemel_node::engine::Request;
use gemel_pair::ForceRefused;
use gemel_plan::volumes::placement::Move;
use gemel_rpc::{intent, management as messages};

impl Volumes {
    /// Forces this node to become a volume's primary, although it lacks acknowledged writes. Those writes are lost.
    pub async fn force_primary(
        &self,
        request: messages::ForcePrimaryRequest,
    ) -> Result<messages::Volume, Refusal> {
        let name: VolumeName = request.name.parse()?;
        let node = self.core.node_or_own(&request.node)?;
        if node != self.core.node {
            return Err(Refusal::Elsewhere(message!("force-on-wrong-node", node)));
        }
        // Clones cannot become redundant without a deleted volume that they need.
        let find = |state: &ControlState| {
            state
                .volumes()
                .find(|record| {
                    record.name == name && (!record.is_deleted() || state.may_be_needed(record.id))
                })
                .cloned()
        };
        let record = self.core.look(find);
        let record = record.ok_or_else(|| Rejection::NoSuchVolume(name.clone()))?;
        if record.redundancy == Redundancy::Local {
            return Err(Rejection::NotMirrored(name).into());
        }
        self.core.announce_discard(record.id, message!("impact-writes-discarded", volume = name, node));
        if let Some(copies) = &record.recovery {
            // The record may be older than a growth. Its size would hide data, and the next growth would discard that.
            let size =
                copies.values().map(|copy| copy.size_bytes).max().filter(|size| *size > record.size_bytes);
            let growth = size.map(|size_bytes| Command::ResizeVolume { name, size_bytes, may_shrink: false });
            let force = Command::ForceRecovery { volume: record.id, node };
            self.core.apply_together(growth.into_iter().chain([force]).collect()).await?;
            self.core.wait_for_record(record.id, |now| now.proposer_life != 0).await;
            return self.volume_by_id(record.id).await;
        }
        let report = self.data_plane.report().await?;
        let other =
            self.core.look(|state| state.nodes().map(|(name, _)| name.clone()).find(|name| *name != node));
        if let Some(other) = other.filter(|_| has_lost_only_copy(&record, &node, &report)) {
            return Err(Refusal::Impossible(message!("force-would-erase-copy", node, volume = name, other)));
        }
        // A clone can be created here only once its origin is in sync here.
        let origin = self.core.look(|state| state.volume_by_id(record.inherited_origin()?.volume).cloned());
        if let Some(origin) = origin.filter(|origin| !origin.in_sync.contains(&node))
            && report.volume(record.id).is_none()
        {
            let message = message!("force-origin-first", node, volume = name, origin = origin.name);
            return Err(Refusal::Impossible(message));
        }
        let kept = report.volume(record.id).and_then(|served| served.part.as_ref()?.kept_state.as_ref());
        if let Some((_, snapshot)) = kept {
            gate::warn(message!("force-during-resync", node, volume = name, snapshot = snapshot.name));
        }
        if intent::is_dry_run() {
            let is_whole = report
                .volume(record.id)
                .and_then(|served| served.part.as_ref())
                .is_some_and(|part| part.problem.is_none());
            let is_primary_up =
                self.core.is_reachable(&record.primary) || self.core.witness_reaches_other_node();
            if record.primary != node && is_primary_up {
                return Err(Refusal::Impossible(ForceRefused::PeerThere.to_message()));
            } else if !self.is_offline(&record, &report) || record.in_sync.len() == 2 && is_whole {
                return Err(Refusal::Impossible(ForceRefused::NotNeeded.to_message()));
            }
        }
        self.data_plane.ask(|reply| Request::ForcePrimary(record.id, reply)).await?;
        let is_forced = |now: &VolumeRecord| {
            now.epoch > record.epoch && now.began_by == Some(Transition::Force) && now.primary == node
        };
        if !self.core.wait_for_record(record.id, is_forced).await {
            let message = message!("force-not-confirmed", node, volume = name, primary = record.primary);
            return Err(Refusal::Impossible(message));
        }
        self.volume_by_id(record.id).await
    }

    /// Moves a mirrored volume to the other node, while hosts use it.
    pub async fn hand_over(&self, Move { volume: id, to }: &Move, reason: Message) -> Result<(), Refusal> {
        let (Some(node), Some(record)) = (to, self.core.state().shared_volume(*id).cloned()) else {
            return Ok(());
        };
        let volume = record.name.clone();
        if !self.data_plane.ask(|reply| Request::HandOver(*id, reason, reply)).await? {
            return Err(Refusal::Impossible(message!("move-volume-not-in-sync", volume, node)));
        }
        if !self.core.wait_for_record(*id, |record| record.primary == *node).await {
            return Err(Refusal::Impossible(message!("move-timed-out", volume, node)));
        }
        if record.home.as_ref().is_some_and(|home| home != node) {
            // Otherwise it would fail back to its home within a minute.
            self.core.change(Command::SetHome { volume, home: Some(node.clone()) }).await?;
        }
        Ok(())
    }
}
