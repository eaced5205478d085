//! The cluster's settings and members: rooms, maintenance, replacement and removal.

use std::sync::Arc;

use crate::volumes::mirrored;
use crate::{Plan, Planner, Refusal};
use gemel_cluster::name::NodeName;
use gemel_cluster::quorum::SeatKind;
use gemel_cluster::raft::MemberId;
use gemel_cluster::state::replication::ReplicationCommand;
use gemel_cluster::state::volume::{Redundancy, VolumeRecord};
use gemel_cluster::state::{Command, ControlState, Rejection};
use gemel_message::{Message, message};
use gemel_model::impact::Purpose;
use gemel_node::volume_names::list;
use gemel_peer::quorum::{PeerStatus, QuorumStatus};
use gemel_rpc::management as messages;

/// What remains to be done about the votes after the commit. The call answers with the cluster.
pub enum Votes {
    Unchanged,
    /// This incarnation of a member gets the vote of the one that was lost.
    Replace(NodeName, MemberId),
    Remove(NodeName),
}

/// A node that hands over its mirrored volumes if `is_on`.
pub struct Maintenance {
    pub node: NodeName,
    pub is_on: bool,
}

impl Planner for messages::ChangeSettingsRequest {
    type Outcome = Votes;

    fn plan(&self, plan: &mut Plan) -> Result<Votes, Refusal> {
        let (state, percent) = (plan.state(), |value| u8::try_from(value).unwrap_or(u8::MAX));
        let mut settings = state.settings().clone();
        settings.space_warning_percent =
            self.space_warning_percent.map_or(settings.space_warning_percent, percent);
        settings.space_error_percent = self.space_error_percent.map(percent).or(settings.space_error_percent);
        if let Some(limit) = self.resync_limit_bytes_per_second {
            if (1..MIN_RESYNC_BYTES_PER_SECOND).contains(&limit) {
                return Err(Refusal::Invalid(message!("resync-limit-too-low")));
            }
            settings.resync_limit_bytes_per_second = (limit > 0).then_some(limit);
        }
        let reserve = self.resync_reserve.filter(|is_on| *is_on != state.has_resync_reserve());
        let commands = [
            Some(Command::ChangeSettings { settings }),
            reserve.map(|is_on| Command::SetResyncReserve { is_on }),
            self.rebalance.map(|is_on| Command::SetRebalance { is_on }),
            self.compress.map(|is_on| Command::SetCompression { volume: None, is_on }),
        ];
        for command in commands.into_iter().flatten() {
            plan.apply(command)?;
        }
        Ok(Votes::Unchanged)
    }
}

impl Planner for messages::SetRoomRequest {
    type Outcome = messages::SetRoomResponse;

    fn plan(&self, plan: &mut Plan) -> Result<Self::Outcome, Refusal> {
        let member: NodeName = self.name.parse()?;
        if member != plan.node.name && other_member(plan, &member).is_err() {
            return Err(Refusal::NotFound(message!("room-member-not-found", name = member)));
        }
        let room = Some(self.room.trim()).filter(|room| !room.is_empty()).map(str::parse).transpose()?;
        plan.apply(Command::SetRoom { member, room })?;
        Ok(Self::Outcome {})
    }
}

impl Planner for messages::SetMaintenanceRequest {
    type Outcome = Maintenance;

    fn plan(&self, plan: &mut Plan) -> Result<Maintenance, Refusal> {
        let (node, state) =
            (if self.node.is_empty() { plan.node.name.clone() } else { self.node.parse()? }, plan.state());
        if state.nodes().all(|(name, _)| *name != node) {
            return Err(Rejection::NoSuchNode(node).into());
        }
        if !plan.node.is_in_pair {
            return Err(Refusal::Impossible(message!("maintenance-needs-pair")));
        }
        if self.on {
            if let Some(volumes) = only_in_sync_on(&state, &node) {
                return Err(Refusal::Impossible(message!("maintenance-not-in-sync", node, volumes)));
            }
            let is_last = state.nodes().all(|(name, other)| *name == node || other.is_in_maintenance);
            if is_last && mirrored(&state).any(|record| record.primary == node) {
                return Err(Refusal::Impossible(message!("maintenance-of-both-nodes", node)));
            }
            let warning = plan.stop_warning(node.clone())?;
            if !warning.is_empty() {
                plan.note(message!("maintenance-plan-if-stopped", node, warning));
            }
        }
        plan.apply(Command::SetMaintenance { node: node.clone(), is_on: self.on })?;
        Ok(Maintenance { node, is_on: self.on })
    }
}

impl Planner for messages::ReplaceMemberRequest {
    const PURPOSE: Purpose = Purpose::REMOVES;
    type Outcome = Votes;

    fn plan(&self, plan: &mut Plan) -> Result<Votes, Refusal> {
        let name: NodeName = self.name.parse()?;
        let (status, peer) = other_member(plan, &name)?;
        let Some(member) = peer.member.filter(|_| peer.is_reachable) else {
            return Err(Refusal::Impossible(message!(
                "replace-member-unreachable",
                name,
                reason = peer.reason
            )));
        };
        if has_vote(&status, member) {
            return Ok(Votes::Unchanged);
        }
        plan.act(None);
        Ok(Votes::Replace(name, member))
    }
}

impl Planner for messages::RemoveMemberRequest {
    const PURPOSE: Purpose = Purpose::REMOVES_MEMBER;
    type Outcome = Votes;

    fn plan(&self, plan: &mut Plan) -> Result<Votes, Refusal> {
        let name: NodeName = self.name.parse()?;
        if name == plan.node.name && plan.node.is_in_pair {
            return Err(Refusal::Impossible(message!("remove-member-is-self", name)));
        }
        let (status, peer) = other_member(plan, &name)?;
        // This node may have lost only its own link to it.
        let is_reached_by_others = peer.kind == SeatKind::Node && status.view.is_told_of_other_node
            || plan.other_members()?.iter().any(|member| member.name == self.name && member.reachable);
        if peer.is_reachable || is_reached_by_others {
            return Err(Refusal::Impossible(message!("remove-member-still-reachable", name)));
        }
        if !status.view.has_majority()
            || status.peers.iter().any(|other| other.name != name && !other.is_reachable)
        {
            return Err(Refusal::Impossible(message!("remove-member-needs-others", name)));
        }
        match peer.kind {
            SeatKind::Node => remove_node(plan, &name)?,
            SeatKind::Witness => drop(plan.apply(Command::RemoveWitness {})?),
        }
        plan.act(None);
        Ok(Votes::Remove(name))
    }
}

/// The names of the mirrored volumes whose only in-sync replica is on `node`, if there are any.
pub fn only_in_sync_on(state: &ControlState, node: &NodeName) -> Option<Message> {
    let needed = Vec::from_iter(mirrored(state).filter(|record| record.in_sync.iter().eq([node])));
    (!needed.is_empty()).then(|| names(&needed))
}

/// Whether this incarnation of a member votes, and no change of the voters is under way.
pub fn has_vote(status: &QuorumStatus, member: MemberId) -> bool {
    status.view.voters.contains_key(&member) && !status.view.is_changing_voters
}

fn other_member(plan: &Plan, name: &NodeName) -> Result<(Arc<QuorumStatus>, PeerStatus), Refusal> {
    let status =
        plan.quorum.clone().ok_or_else(|| Refusal::Impossible(message!("single-node-has-no-members")))?;
    let peer = status.peers.iter().find(|peer| peer.name == *name).cloned();
    Ok((status, peer.ok_or_else(|| Refusal::NotFound(message!("other-member-not-found", name)))?))
}

/// Removes a node together with its local volumes, whose loss the caller must accept. Its pool keeps their data. Refuses if it may
/// have the only current copy of another volume.
fn remove_node(plan: &mut Plan, name: &NodeName) -> Result<(), Refusal> {
    let (state, deleted_unix_ms) = (plan.state(), plan.facts.now_ms);
    let is_held = |record: &&VolumeRecord| record.primary == *name || record.in_sync.contains(name);
    let (local, mut held): (Vec<&VolumeRecord>, Vec<&VolumeRecord>) =
        state.volumes_in_use().filter(is_held).partition(|record| record.redundancy == Redundancy::Local);
    if held.is_empty() {
        // The removal would purge these, although the other node is about to keep them alone.
        held.extend(state.deleted_volumes().filter(is_held).filter(|record| record.in_sync.len() > 1));
    }
    if !held.is_empty() {
        return Err(Refusal::Impossible(message!(
            "remove-member-would-lose-data",
            node = name,
            volumes = names(&held)
        )));
    }
    // Otherwise a remote would take its replica, which may be the last copy, for that of a volume that was deleted on purpose.
    let endings = local.iter().filter_map(|record| {
        let ended = (record.id, (Some(state.replication(record.id)?.revision), None));
        Some(Command::Replicate(ReplicationCommand::Swap([ended].into())))
    });
    // Clones have higher numbers than their origins.
    let live = local.iter().rev().filter(|record| !record.is_deleted());
    let deletions =
        live.map(|record| Command::DeleteVolume { name: state.key(record), force: true, deleted_unix_ms });
    for command in endings.chain(deletions).chain([Command::RemoveNode { name: name.clone() }]) {
        plan.apply(command)?;
    }
    plan.warn([message!("remove-member-stops-creation", name)]);
    Ok(())
}

fn names(records: &[&VolumeRecord]) -> Message {
    list(&Vec::from_iter(records.iter().map(|record| record.name.to_string())))
}

/// At this rate, resyncing 1 TiB takes twelve days.
const MIN_RESYNC_BYTES_PER_SECOND: u64 = 1 << 20;
