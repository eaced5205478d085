//! Background work of a member: adding new members, replacing a member that lost its log, moving leadership to the
//! right member, and compacting the log.

use super::{PeerInfo, Quorum, SeatKind};
use crate::mutant::{self, Mutant};
use crate::name::NodeName;
use crate::raft::MemberId;
use crate::raft::log::Medium;
use crate::state::Command;
use crate::state::format::NEWEST_FORMAT;
use crate::state::node::Description;

impl<M: Medium> Quorum<M> {
    /// On the leader, makes new members voters and adds their names to the control state.
    pub(super) fn run_housekeeping(&mut self) {
        if self.leading.is_none() || self.member.is_changing_voters() {
            return;
        }
        let voters = self.member.voters();
        // Two voters need each other. A node that has volumes must not depend on the witness before that has any use.
        let is_single =
            voters.len() == 1 && self.state.nodes().count() == 1 && self.state.volumes().next().is_some();
        let vacant = self.peers.iter().filter(|(_, peer)| !is_single || peer.kind == SeatKind::Node).find(
            |(name, peer)| {
                let has_no_seat = voters.values().all(|seat| seat != name.as_str());
                self.supports_format(peer) && !voters.contains_key(&peer.member) && has_no_seat
            },
        );
        let own_is_known = self.is_in_state(&self.setup.name, self.setup.kind);
        if let Some((name, peer)) = vacant.filter(|_| own_is_known) {
            let seat = (peer.member, name.to_string());
            let changed = self.member.change_voters(Some(seat), None).map(drop);
            return self.record_failure(changed);
        }
        if self.housekeeping.is_some_and(|number| self.proposals.is_open(number)) {
            return;
        }
        let own = (&self.setup.name, self.setup.kind);
        let members = std::iter::once(own).chain(self.peers.iter().map(|(name, peer)| (name, peer.kind)));
        let unknown = members.into_iter().find(|(name, kind)| !self.is_in_state(name, *kind));
        let command = match unknown {
            Some((name, SeatKind::Node)) => Some(Command::AddNode { name: name.clone() }),
            Some((_, SeatKind::Witness)) => Some(Command::SetWitness { description: Description::default() }),
            None => self.format_to_raise().map(|format| Command::RaiseFormat { format }),
        };
        if let Some(command) = command {
            self.housekeeping = Some(self.proposals.open(self.now_ms, &command, &mut self.effects));
            self.settle();
        }
    }

    /// Transfers leadership to the preferred member, normally a node. If the witness leads, a node that loses only its
    /// link to the witness gets no lease, and its peer does not take over because the node looks healthy. A leading
    /// node, in contrast, can replace a peer that it cannot reach. While the nodes are partitioned from each other, the
    /// witness is preferred: otherwise one node would have no leader and could not start volumes that only it has.
    pub(super) fn transfer_to_preferred_leader(&mut self) {
        let (now_ms, are_apart) = (self.now_ms, self.are_nodes_partitioned());
        let Some(leading) = &mut self.leading else { return };
        let is_witness = self.setup.kind == SeatKind::Witness;
        let is_wrong = if is_witness { !are_apart } else { leading.has_partition_lasted(now_ms, are_apart) };
        if !is_wrong || self.member.is_changing_voters() || !leading.may_hand_over(now_ms) {
            return;
        }
        let fit = self.peers.iter().filter(|(name, peer)| match peer.kind {
            SeatKind::Node => is_witness && leading.is_requesting_leases(now_ms, name),
            SeatKind::Witness => !is_witness,
        });
        let able: Vec<MemberId> =
            fit.map(|(_, peer)| peer.member).filter(|member| self.member.is_level_with(*member)).collect();
        if let Some(successor) = leading.choose_successor(now_ms, &able) {
            let handed = self.member.transfer_leadership(successor);
            self.record_failure(handed);
        }
    }

    /// Whether the nodes have no link to each other while the witness has a link to both. False until the
    /// members have reported their links.
    fn are_nodes_partitioned(&self) -> bool {
        let said_by = |kind: SeatKind| -> Vec<Option<bool>> {
            let others = self.peers.iter().filter(|(_, peer)| peer.kind == kind);
            others.map(|(name, _)| self.reported_links.get(name).copied()).collect()
        };
        let nodes = said_by(SeatKind::Node);
        match self.setup.kind {
            SeatKind::Node => nodes.is_empty() && said_by(SeatKind::Witness).contains(&Some(true)),
            SeatKind::Witness => nodes.len() > 1 && !nodes.contains(&None) && nodes.contains(&Some(false)),
        }
    }

    fn supports_format(&self, peer: &PeerInfo) -> bool {
        peer.newest_format >= self.state.format()
    }

    /// The newest format that all connected members support, if it is newer than the current one. All voters must be
    /// connected.
    fn format_to_raise(&self) -> Option<u32> {
        let is_there = |(member, _): (&MemberId, &String)| {
            *member == self.own() || self.peers.values().any(|peer| peer.member == *member)
        };
        let others = self.peers.values().map(|peer| peer.newest_format);
        let known = others.chain([self.setup.newest_format, NEWEST_FORMAT]).min()?;
        let all_know = self.member.voters().iter().all(is_there) || mutant::is(Mutant::RaiseByMajority);
        (all_know && known > self.state.format()).then_some(known)
    }

    fn is_in_state(&self, name: &NodeName, kind: SeatKind) -> bool {
        match kind {
            SeatKind::Node => self.state.nodes().any(|(node, _)| node == name),
            SeatKind::Witness => self.state.witness().is_some(),
        }
    }

    /// The identity that currently votes under this member name.
    fn voter_of(&self, seat: &NodeName) -> Option<MemberId> {
        self.member.voters().iter().find(|(_, name)| *name == seat.as_str()).map(|(id, _)| *id)
    }

    /// Replaces the lost identity of the member named `seat` with its current one.
    pub(super) fn replace(&mut self, seat: &NodeName) {
        let newcomer = self.peers.get(seat).filter(|peer| self.supports_format(peer));
        let Some(present) = newcomer.map(|peer| peer.member) else { return };
        let lost = self.voter_of(seat);
        if self.leading.is_some() && lost.is_some_and(|lost| lost != present) {
            let changed = self.member.change_voters(Some((present, seat.to_string())), lost).map(drop);
            self.record_failure(changed);
        }
    }

    /// Removes the vote of the member named `seat`, unless that member is connected.
    pub(super) fn remove(&mut self, seat: &NodeName) {
        let lost = self.voter_of(seat);
        let is_there = self.peers.contains_key(seat) || *seat == self.setup.name;
        if self.leading.is_some() && lost.is_some() && !is_there {
            let changed = self.member.change_voters(None, lost).map(drop);
            self.record_failure(changed);
        }
    }

    /// Compacts the log when it is long, or when a new member needs a snapshot.
    pub(super) fn compact(&mut self) {
        let is_long =
            self.member.log_length() >= MAX_LOG_ENTRIES || self.bytes_since_snapshot >= MAX_LOG_BYTES;
        if self.failure.is_some() || !(is_long || self.is_snapshot_due) {
            return;
        }
        let compacted = self.member.compact(self.member.applied_index(), self.state.encode());
        if compacted.is_ok() {
            (self.bytes_since_snapshot, self.is_snapshot_due) = (0, false);
        }
        self.record_failure(compacted);
    }
}

/// Log length at which a snapshot is taken.
const MAX_LOG_ENTRIES: usize = 10_000;
const MAX_LOG_BYTES: usize = 8 << 20;
