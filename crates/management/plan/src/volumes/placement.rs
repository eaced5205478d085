//! Which node serves a volume: the first one, its home, and moves.

use crate::{Plan, Planner, Refusal};
use gemel_base::units::VolumeId;
use gemel_cluster::name::NodeName;
use gemel_cluster::state::Command;
use gemel_cluster::state::volume::Redundancy;
use gemel_message::message;
use gemel_model::impact::Change;
use gemel_node::floating::is_moved_by_new_volume;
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
        plan.apply(Command::SetHome { volume: record.name.clone(), home: node_or_none(&self.home)? })?;
        Ok(record.id)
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
