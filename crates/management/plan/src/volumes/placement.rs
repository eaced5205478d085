//! Which node serves a volume: the first one, its home, and moves.

use crate::{Plan, Planner, Refusal};
use gemel_base::units::VolumeId;
use gemel_cluster::name::NodeName;
use gemel_cluster::state::Command;
use gemel_cluster::state::Rejection;
use gemel_cluster::state::volume::Redundancy;
use gemel_message::ToMessage;
use gemel_message::message;
use gemel_model::conditions::volumes::has_lost_only_copy;
use gemel_model::impact::Change;
use gemel_model::impact::Purpose;
use gemel_node::floating::is_moved_by_new_volume;
use gemel_pair::ForceRefused;
use gemel_rpc::management as messages;

/// This node hands a volume over to another, if one is given.
pub struct Move {
    pub volume: VolumeId,
    pub to: Option<NodeName>,
}

impl Planner for messages::SetVolumeHomeRequest {
    type Outcome = VolumeId;

    fn plan(&self, plan: &mut Plan) -> Result<VolumeId, Refusal> {
        let record = plan.volume(&self.name)?;
        plan.apply(Command::SetHome { volume: plan.key(&record.name)?, home: node_or_none(&self.home)? })?;
        Ok(record.id)
    }
}

/// This node becomes the primary of a volume that had this epoch, although it lacks acknowledged writes.
pub struct Forced {
    pub volume: VolumeId,
    /// `None` if the commit has done it, for a volume in recovery.
    pub epoch: Option<u32>,
}

impl Planner for messages::ForcePrimaryRequest {
    const PURPOSE: Purpose = Purpose::REMOVES;
    const IS_ORDERED: bool = false;
    type Outcome = Forced;

    fn plan(&self, plan: &mut Plan) -> Result<Forced, Refusal> {
        let (volume, node, state) = (self.name.parse()?, plan.node_or_own(&self.node)?, plan.state());
        if node != plan.node.name {
            return Err(Refusal::Elsewhere(message!("force-on-wrong-node", node)));
        }
        // Clones cannot become redundant without a deleted volume that they need.
        let record = state
            .volumes()
            .find(|record| record.name == volume && (!record.is_deleted() || state.may_be_needed(record.id)));
        let record = record.ok_or_else(|| Rejection::NoSuchVolume(volume.clone()))?;
        if record.redundancy == Redundancy::Local {
            return Err(Rejection::NotMirrored(volume).into());
        }
        plan.discard(record.id, message!("impact-writes-discarded", volume, node));
        if let Some(copies) = &record.recovery {
            // The record may be older than a growth. Its size would hide data, and the next growth would discard that.
            if let Some(size_bytes) =
                copies.values().map(|copy| copy.size_bytes).max().filter(|size| *size > record.size_bytes)
            {
                plan.apply(Command::ResizeVolume {
                    name: plan.key(&volume)?,
                    size_bytes,
                    may_shrink: false,
                })?;
            }
            plan.apply(Command::ForceRecovery { volume: record.id, node })?;
            return Ok(Forced { volume: record.id, epoch: None });
        }
        let report = plan.report()?;
        let served = report.volume(record.id);
        let part = served.and_then(|served| served.part.as_ref());
        let other = state.nodes().map(|(name, _)| name).find(|name| **name != node);
        // A clone can be created here only once its origin is in sync here.
        let origin = record.inherited_origin().and_then(|origin| state.volume_by_id(origin.volume));
        let obstacle = if let Some(other) = other.filter(|_| has_lost_only_copy(record, &node, &report)) {
            message!("force-would-erase-copy", node, volume, other)
        } else if let Some(origin) =
            origin.filter(|origin| !origin.in_sync.contains(&node) && served.is_none())
        {
            message!("force-origin-first", node, volume, origin = origin.name)
        } else if record.primary != node && plan.is_up(&record.primary) {
            ForceRefused::PeerThere.to_message()
        } else if !plan.is_offline(record, &report)
            || record.in_sync.len() == 2 && part.is_some_and(|part| part.problem.is_none())
        {
            ForceRefused::NotNeeded.to_message()
        } else {
            let kept = part.and_then(|part| part.kept_state.as_ref());
            plan.warn(kept.map(|(_, snapshot)| {
                message!("force-during-resync", node, volume, snapshot = snapshot.name)
            }));
            plan.act(None);
            return Ok(Forced { volume: record.id, epoch: Some(record.epoch) });
        };
        Err(Refusal::Impossible(obstacle))
    }
}

impl Planner for messages::MoveVolumeRequest {
    type Outcome = Move;

    fn plan(&self, plan: &mut Plan) -> Result<Move, Refusal> {
        let to: NodeName = self.to.parse()?;
        let (record, state, volume) = (plan.volume(&self.name)?, plan.state(), &self.name);
        if state.nodes().all(|(name, _)| *name != to) {
            return Err(Refusal::NotFound(message!("move-node-not-found", node = to)));
        }
        if record.primary == to {
            return Ok(Move { volume: record.id, to: None });
        }
        if record.redundancy == Redundancy::Local {
            return Err(Refusal::Impossible(message!(
                "move-volume-not-mirrored",
                volume,
                node = record.primary
            )));
        }
        plan.served_volume(volume)?;
        let is_in_maintenance =
            |node: &NodeName| state.nodes().any(|(name, member)| name == node && member.is_in_maintenance);
        if is_in_maintenance(&to) && !is_in_maintenance(&record.primary) {
            return Err(Refusal::Impossible(message!("move-node-in-maintenance", volume, node = to)));
        }
        if !(record.in_sync.contains(&to) && plan.is_reachable(&to)) {
            return Err(Refusal::Impossible(message!("move-volume-not-in-sync", volume, node = to)));
        }
        plan.act(Some(Change::Move(record.id, to.clone())));
        Ok(Move { volume: record.id, to: Some(to) })
    }
}

/// The node that serves a new volume, given the one that a request names.
///
/// # Errors
/// A local volume is created only by its own node.
pub fn primary_for_new(plan: &Plan, given: &str, is_mirrored: bool) -> Result<NodeName, Refusal> {
    let chosen = node_or_none(given)?.or_else(|| less_busy_node(plan).filter(|_| is_mirrored));
    let primary = chosen.unwrap_or_else(|| plan.node.name.clone());
    if !is_mirrored && primary != plan.node.name {
        return Err(Refusal::Elsewhere(message!("local-volume-on-wrong-node", node = primary)));
    }
    Ok(primary)
}

/// The reachable node that is the primary of the fewest volumes, unless the floating addresses would then move to it.
fn less_busy_node(plan: &Plan) -> Option<NodeName> {
    let state = plan.state();
    let load = |node: &NodeName| state.live_volumes().filter(|record| record.primary == *node).count();
    let moves = |node: &NodeName| plan.node.has_floating_addresses && is_moved_by_new_volume(&state, node);
    let nodes = state.nodes().filter(|(name, node)| !node.is_in_maintenance && plan.is_reachable(name));
    nodes.map(|(name, _)| name).min_by_key(|name| (moves(name), load(name))).cloned()
}

pub(super) fn node_or_none(name: &str) -> Result<Option<NodeName>, Refusal> {
    Ok((!name.is_empty()).then(|| name.parse()).transpose()?)
}
