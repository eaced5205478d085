//! One member of the cluster's quorum: consensus, control state and leases in one state machine.
//!
//! Events go in (`handle_*`) and effects come out ([`Quorum::poll_effect`]); it uses no clock, socket or thread. Each
//! call passes the current time, in milliseconds on a clock that keeps running during suspend.
//!
//! Guarantees: a proposal of this process is decided once, with the result of applying its entry on *this* member. A
//! proposal with an unknown outcome is never reported as having had no effect. A proposal that replaces a primary is
//! committed only when that primary can no longer hold a lease (docs/internals/protocol.md, rule 10). A lease takes effect only
//! after its holder has seen every deposition decided before it.
//!
//! Proposals and messages are queued, and processed when effects are polled. Everything that arrives together therefore
//! shares one log sync, which matters in a failover, where a node makes one proposal per volume. To the other members
//! this looks like message delay.
//!
//! The caller delivers messages and authenticates their senders, decides what to propose and when ([`super::role`]),
//! and serves only while [`Lease::is_held`] is true for the state that it has seen.

mod holding;
mod housekeeping;
mod leading;
pub mod message;
mod proposals;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use self::holding::HolderState;
pub use self::holding::Lease;
use self::leading::{LeaderState, ProposalAction};
use self::message::Message;
use self::proposals::Proposals;
use super::lease::{LeaseTerms, StoreHealth, Voter};
use super::name::NodeName;
use super::raft::log::Medium;
use super::raft::member::Member;
use super::raft::{self, ConsensusError, Leadership, MemberId, Voters};
use super::state::volume::MAX_VOLUMES;
use super::state::{Command, ControlState, DecodeError, Outcome, Rejection};
use gemel_message::{ToMessage, message};

/// Maximum pending proposals of one member: one per volume, and a second one that supersedes it if it is late.
pub const MAX_PROPOSALS: usize = 2 * MAX_VOLUMES;

/// A member of the quorum.
pub struct Quorum<M: Medium> {
    member: Member<M>,
    setup: Setup,
    state: Arc<ControlState>,
    /// The other members that are currently connected.
    peers: BTreeMap<NodeName, PeerInfo>,
    /// Whether each of them has a link to a node other than this member, once it has reported that.
    reported_links: BTreeMap<NodeName, bool>,
    leadership: Leadership,
    proposals: Proposals,
    voter: Voter,
    holding: HolderState,
    /// The leader's state, while this member may decide.
    leading: Option<LeaderState>,
    /// Messages from this member to itself.
    inbox: VecDeque<Message>,
    effects: VecDeque<Effect>,
    /// Input has been queued but not yet processed.
    is_unsettled: bool,
    now_ms: u64,
    bytes_since_snapshot: usize,
    /// A snapshot is needed, e.g. after a change of voters: `raft` sends a new member only a snapshot that lists it.
    is_snapshot_due: bool,
    housekeeping: Option<u64>,
    failure: Option<gemel_message::Message>,
}

/// The identity and settings of a member.
#[derive(Clone, Debug)]
pub struct Setup {
    /// The member's name.
    pub name: NodeName,
    /// Node or witness.
    pub kind: SeatKind,
    /// The incarnation: a random number of this process.
    pub life: u64,
    /// Lease timing.
    pub terms: LeaseTerms,
    /// The newest control state format that its release supports.
    pub newest_format: u32,
}

/// The kind of a cluster member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SeatKind {
    /// A node, which stores data and requests leases.
    Node,
    Witness,
}

impl std::fmt::Display for SeatKind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Node => "node",
            Self::Witness => "witness",
        })
    }
}

/// What the link to another member knows about it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerInfo {
    /// The identity of its current incarnation.
    pub member: MemberId,
    /// Node or witness.
    pub kind: SeatKind,
    /// The newest control state format that its release supports.
    pub newest_format: u32,
}

/// An action for the caller to perform.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    /// Send a message. It may be lost, but must not be duplicated.
    Send {
        /// The recipient.
        to: NodeName,
        message: Message,
    },
    StateChanged(Arc<ControlState>),
    /// This node's lease has changed.
    LeaseChanged(Lease),
    /// A proposal was decided. Also reported for some of the member's internal proposals.
    Decided {
        /// The number that [`Quorum::propose`] returned.
        number: u64,
        result: Result<Outcome, ProposalError>,
    },
}

/// Why a proposal failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum ProposalError {
    /// The control state rejected it; nothing was changed.
    Rejected(Rejection),
    /// It was not proposed; nothing was or will be changed.
    NotProposed,
    /// It may be decided later, or never. The control state will show which.
    Unknown,
    /// It exceeds the maximum entry size; nothing was changed.
    TooLarge,
    /// This member's log has failed; nothing was changed.
    Failed(gemel_message::Message),
}

impl ToMessage for ProposalError {
    fn to_message(&self) -> gemel_message::Message {
        match self {
            Self::Rejected(rejection) => rejection.to_message(),
            Self::NotProposed => message!("proposal-no-quorum"),
            Self::Unknown => message!("proposal-outcome-unknown"),
            Self::TooLarge => message!("proposal-too-large"),
            Self::Failed(reason) => message!("proposal-member-failed", reason),
        }
    }
}

/// The status of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct View {
    /// The identity of its current incarnation.
    pub member: MemberId,
    /// The leader. Without one there is no quorum, as far as this member knows.
    pub leadership: Leadership,
    /// The voters and their names.
    pub voters: Voters,
    /// Whether voters are being changed.
    pub is_changing_voters: bool,
    /// Index of the last entry applied.
    pub applied_index: u64,
    /// Why this member has dropped out of the quorum.
    pub failure: Option<gemel_message::Message>,
    /// The witness leads and reports that the other node is up and able to serve, even if this node has no link to it.
    pub is_told_of_other_node: bool,
}

impl View {
    /// Whether this member's current incarnation has a vote.
    pub fn is_voter(&self) -> bool {
        self.voters.contains_key(&self.member)
    }

    /// Whether the cluster has quorum, as far as this member knows.
    pub fn has_majority(&self) -> bool {
        self.leadership.leader.is_some() && self.failure.is_none()
    }

    /// The leader's name.
    pub fn leader(&self) -> Option<&str> {
        self.leadership.leader.and_then(|leader| self.voters.get(&leader)).map(String::as_str)
    }
}

impl<M: Medium> Quorum<M> {
    /// Wraps a Raft member that was just opened, joined or founded.
    pub fn new(member: Member<M>, setup: Setup, now_ms: u64) -> Self {
        let leadership = member.leadership();
        let holding = HolderState::new(&setup);
        let mut quorum = Self {
            voter: Voter::new(setup.terms, now_ms, leadership.term),
            proposals: Proposals::new(setup.life),
            member,
            setup,
            state: Arc::new(ControlState::new()),
            peers: BTreeMap::new(),
            reported_links: BTreeMap::new(),
            leadership,
            holding,
            leading: None,
            inbox: VecDeque::new(),
            effects: VecDeque::new(),
            is_unsettled: false,
            now_ms,
            bytes_since_snapshot: 0,
            is_snapshot_due: false,
            housekeeping: None,
            failure: None,
        };
        quorum.settle();
        quorum
    }

    /// Advances consensus by one tick, a tenth of a second.
    pub fn handle_tick(&mut self, now_ms: u64) {
        self.now_ms = now_ms;
        if self.failure.is_none() {
            let ticked = self.member.handle_tick();
            self.record_failure(ticked);
            self.settle();
            self.renew_lease();
            self.ask_bound_voters();
            self.run_housekeeping();
            self.transfer_to_preferred_leader();
        }
        self.proposals.expire(now_ms, self.failure.as_ref(), &mut self.effects);
        self.settle();
    }

    /// Records that the link to another member is up (`Some`) or down (`None`).
    pub fn handle_peer(&mut self, name: NodeName, info: Option<PeerInfo>) {
        if info.is_none() {
            self.reported_links.remove(&name);
        }
        match info {
            Some(info) => self.peers.insert(name, info),
            None => self.peers.remove(&name),
        };
        self.settle();
    }

    /// Whether this member has a link to a node other than `beside`, for reporting to `beside`. A leading witness
    /// counts only a node that is able to serve. A witness that does not lead may be made leader because of this
    /// report, so it counts only a node that reports its own links.
    pub fn sees_node_beside(&self, beside: &NodeName) -> bool {
        let counts = |name: &NodeName| match (self.setup.kind, &self.leading) {
            (SeatKind::Node, _) => true,
            (SeatKind::Witness, Some(leading)) => leading.is_requesting_leases(self.now_ms, name),
            (SeatKind::Witness, None) => self.reported_links.contains_key(name),
        };
        let mut others = self.peers.iter().filter(|(name, _)| *name != beside);
        others.any(|(name, peer)| peer.kind == SeatKind::Node && counts(name))
    }

    fn is_other_node_reported_up(&self) -> bool {
        let leader = self.leadership.leader;
        let is_leading_witness =
            |peer: &PeerInfo| peer.kind == SeatKind::Witness && Some(peer.member) == leader;
        self.reported_links
            .iter()
            .any(|(name, sees)| *sees && self.peers.get(name).is_some_and(is_leading_witness))
    }

    /// Records another member's report of [`Self::sees_node_beside`].
    pub fn handle_sight(&mut self, name: &NodeName, sees_other_node: bool) {
        if self.peers.contains_key(name) {
            self.reported_links.insert(name.clone(), sees_other_node);
        }
    }

    /// Handles a message from another member, which the link has authenticated.
    ///
    /// # Errors
    /// If the message is malformed. The caller should close the link.
    pub fn handle_message(
        &mut self,
        now_ms: u64,
        from: &NodeName,
        message: Message,
    ) -> Result<(), raft::wire::WireError> {
        self.now_ms = now_ms;
        let Some(peer) = self.peers.get(from).copied().filter(|_| self.failure.is_none()) else {
            return Ok(());
        };
        self.is_unsettled = true;
        self.take(from.clone(), peer.member, message)
    }

    /// Proposes a command and returns the number that [`Effect::Decided`] will carry.
    ///
    /// A command that is safe to propose twice is resent when the leader changes; for example, every epoch change is a
    /// compare-and-swap. Other commands are sent once.
    pub fn propose(&mut self, now_ms: u64, command: &Command) -> u64 {
        self.now_ms = now_ms;
        self.is_unsettled = true;
        match self.state.check_format(command) {
            Ok(()) => self.proposals.open(now_ms, command, &mut self.effects),
            // A command that some voter could apply differently must not enter the log.
            Err(rejection) => self.proposals.reject(rejection, &mut self.effects),
        }
    }

    /// Replaces the lost identity of the member named `seat` with its current one. The request may have no effect;
    /// check the voters afterwards.
    pub fn replace_member(&mut self, seat: NodeName) {
        if let Some(leader) = self.leadership.leader {
            self.send(leader, Message::Replace { seat });
        }
        self.settle();
    }

    /// Removes the vote of a permanently lost member.
    pub fn remove_member(&mut self, seat: NodeName) {
        if let Some(leader) = self.leadership.leader {
            self.send(leader, Message::Remove { seat });
        }
        self.settle();
    }

    /// The next effect, or `None` until there is new input.
    pub fn poll_effect(&mut self) -> Option<Effect> {
        if self.is_unsettled {
            self.settle();
        }
        self.effects.pop_front()
    }

    /// The control state as applied on this member.
    pub fn state(&self) -> &Arc<ControlState> {
        &self.state
    }

    /// The member's status.
    pub fn view(&self) -> View {
        View {
            member: self.member.identity().member,
            leadership: self.leadership,
            voters: self.member.voters().clone(),
            is_changing_voters: self.member.is_changing_voters(),
            applied_index: self.member.applied_index(),
            failure: self.failure.clone(),
            is_told_of_other_node: self.is_other_node_reported_up(),
        }
    }

    /// The store health to report to the other members, given the actual one. A node that has dropped out of the quorum
    /// gets no lease, so its peer must serve. It still works as a replica, so it reports `Stuck` rather than `Gone`.
    pub fn reported_health(&self, store: StoreHealth) -> StoreHealth {
        match store {
            StoreHealth::Well if self.failure.is_some() => StoreHealth::Stuck,
            _ => store,
        }
    }

    fn own(&self) -> MemberId {
        self.member.identity().member
    }

    /// Processes all pending input.
    fn settle(&mut self) {
        let (before, begin) = (self.state.clone(), self.effects.len());
        self.is_unsettled = false;
        loop {
            if self.failure.is_some() {
                self.leading = None;
                self.inbox.clear();
                break;
            }
            if let Some(effect) = self.member.poll_effect() {
                self.handle_effect(effect);
            } else if let Some(message) = self.inbox.pop_front() {
                // Messages that a member sends to itself are always valid.
                let _ = self.take(self.setup.name.clone(), self.own(), message);
            } else if !self.send_proposals() {
                let synced = self.member.sync();
                self.record_failure(synced);
                match self.member.poll_effect() {
                    Some(effect) => self.handle_effect(effect),
                    None if self.failure.is_none() => break,
                    None => {}
                }
            }
        }
        if !Arc::ptr_eq(&before, &self.state) {
            // The new state must come before the decisions that produced it.
            self.effects.insert(begin, Effect::StateChanged(self.state.clone()));
        }
        self.activate_grant();
        self.compact();
    }

    fn handle_effect(&mut self, effect: raft::Effect) {
        match effect {
            raft::Effect::Send { to, message } => self.send(to, Message::Raft(message)),
            raft::Effect::Committed { place, entry } => self.apply(place, &entry),
            raft::Effect::Restored { snapshot, .. } => match ControlState::decode(&snapshot) {
                Ok(state) if state.format() > self.setup.newest_format => {
                    self.failure = Some(DecodeError::Newer { format: state.format() }.to_message());
                }
                Ok(state) => {
                    self.state = Arc::new(state);
                    self.proposals.handle_restored();
                }
                Err(error) => self.failure = Some(error.to_message()),
            },
            raft::Effect::LeadershipChanged(leadership) => self.handle_leadership(leadership),
            raft::Effect::VotersChanged(voters) => {
                self.is_snapshot_due = true;
                self.voter.handle_voters_changed(self.now_ms);
                if let Some(leading) = &mut self.leading {
                    leading.granter.handle_voters_changed(voters.into_keys().collect());
                }
            }
        }
    }

    fn apply(&mut self, place: raft::LogPosition, entry: &[u8]) {
        self.bytes_since_snapshot += entry.len();
        let known = message::decode_entry(entry).map_err(gemel_message::Message::plain);
        let known = known.and_then(|(proposal, command)| match command.format() {
            needed if needed <= self.setup.newest_format => Ok((proposal, command)),
            needed => Err(message!("raft-entry-format", needed)),
        });
        let (proposal, command) = match known {
            Ok(decoded) => decoded,
            Err(error) => {
                // Skipping the entry would make this state diverge from that of the other members.
                self.failure = Some(message!("raft-entry-unreadable", error));
                return;
            }
        };
        let deposed = leading::deposed_by(&self.state, &command);
        let is_sealing = matches!(command, Command::RaiseFormat { .. } | Command::SealSecrets { .. });
        let result = Arc::make_mut(&mut self.state).apply_proposed(place.index, proposal.life, command);
        if is_sealing && result.is_ok() && !self.state.has_secrets_to_seal() {
            // Earlier entries may contain unencrypted secrets. Compact them away once they are no longer needed.
            self.is_snapshot_due = true;
        }
        if let Some(leading) = &mut self.leading {
            leading.handle_applied(proposal, deposed.filter(|_| result.is_ok()), place.index);
        }
        self.proposals.handle_applied(proposal, place, result, &mut self.effects);
    }

    fn handle_leadership(&mut self, leadership: Leadership) {
        self.voter.handle_term(leadership.term);
        self.proposals.handle_leadership(self.leadership, leadership);
        self.leadership = leadership;
        let is_known = self.leading.as_ref().is_some_and(|leading| leading.granter.term() == leadership.term);
        if !leadership.may_decide {
            self.leading = None;
        } else if !is_known {
            let voters = self.member.voters().keys().copied().collect();
            let index = self.state.applied_index();
            self.leading =
                Some(LeaderState::new(leadership.term, voters, self.now_ms, index, self.setup.terms));
        }
    }

    /// Handles a message from any member, including this one.
    fn take(
        &mut self,
        from: NodeName,
        member: MemberId,
        message: Message,
    ) -> Result<(), raft::wire::WireError> {
        let now_ms = self.now_ms;
        match message {
            Message::Raft(bytes) => match self.member.handle_message(&bytes) {
                Err(ConsensusError::BadMessage(error)) => return Err(error),
                handled => self.record_failure(handled),
            },
            Message::Propose { entry } => self.take_proposal(member, entry),
            Message::NotProposed { proposal } => self.proposals.handle_not_proposed(now_ms, proposal, member),
            Message::Replace { seat } => self.replace(&seat),
            Message::Remove { seat } => self.remove(&seat),
            Message::LeaseRequest(request) => {
                let asked = self
                    .leading
                    .as_mut()
                    .is_some_and(|leading| leading.handle_lease_request(now_ms, &from, request));
                if asked {
                    let term = self.leadership.term;
                    self.send_to_voters(&Message::LeaseConfirm { term, holder: from, request });
                }
            }
            Message::LeaseConfirm { term, holder, request } => {
                if self.voter.confirm(now_ms, term, &holder, request) {
                    self.send(member, Message::LeaseConfirmed { term, holder, request });
                }
            }
            Message::LeaseConfirmed { term, holder, request } => {
                let leading = self.leading.as_mut().filter(|leading| leading.granter.term() == term);
                if let Some(leading) = leading
                    && leading.granter.handle_confirmed(member, &holder, request)
                {
                    let from_index = leading.grants_from(&holder);
                    self.send_to(&holder, Message::LeaseGrant { request, from_index });
                }
            }
            Message::LeaseGrant { request, from_index } => {
                self.holding.granted = Some((request, from_index));
                self.activate_grant();
            }
            Message::LeaseGivenBack(given_back) => {
                self.voter.release(&from, given_back);
                if let Some(leading) = &mut self.leading {
                    leading.handle_given_back(&from);
                }
            }
            Message::LeaseAsk { term, holder } => {
                if let Some(bound_ms) = self.voter.bound_for(now_ms, term, &holder) {
                    self.send(member, Message::LeaseBound { term, holder, bound_ms });
                }
            }
            Message::LeaseBound { term, holder, bound_ms } => {
                let leading = self.leading.as_mut().filter(|leading| leading.granter.term() == term);
                if leading.is_some_and(|leading| leading.granter.handle_bound(member, &holder, bound_ms)) {
                    self.propose_depositions(&holder);
                }
            }
        }
        Ok(())
    }

    /// Handles a proposal addressed to the leader, whether or not this member leads.
    fn take_proposal(&mut self, member: MemberId, entry: Vec<u8>) {
        let Ok((proposal, command)) = message::decode_entry(&entry) else { return };
        let answer = match &mut self.leading {
            Some(leading) => leading.handle_proposal(self.now_ms, &self.state, proposal, &command),
            None => ProposalAction::Refuse,
        };
        match answer {
            ProposalAction::Ignore => {}
            ProposalAction::Refuse => self.send(member, Message::NotProposed { proposal }),
            ProposalAction::Depose(holder) => {
                let begin = |leading: &mut LeaderState| {
                    leading.begin_deposition(self.now_ms, proposal, member, holder, entry)
                };
                if self.leading.as_mut().is_some_and(begin) {
                    self.ask_bound_voters();
                }
            }
            ProposalAction::Propose => match self.member.propose(entry) {
                Ok(place) => {
                    if let Some(leading) = &mut self.leading {
                        leading.remember(proposal);
                    }
                    if member == self.own() {
                        self.proposals.handle_placed(proposal, place);
                    }
                }
                Err(error) => {
                    self.record_failure(Err(error));
                    self.send(member, Message::NotProposed { proposal });
                }
            },
        }
    }

    /// Proposes the waiting depositions, once a majority of voters is no longer bound to `holder`.
    fn propose_depositions(&mut self, holder: &NodeName) {
        let waiting = self.leading.as_ref().map(|leading| leading.waiting_depositions(holder));
        for (proposal, entry) in waiting.unwrap_or_default() {
            match self.member.propose(entry) {
                Ok(_) => {
                    if let Some(leading) = &mut self.leading {
                        leading.handle_deposition_proposed(proposal);
                    }
                }
                // If Raft was only busy, the next tick retries.
                Err(error) => return self.record_failure(Err(error)),
            }
        }
    }

    fn ask_bound_voters(&mut self) {
        let Some(leading) = &mut self.leading else { return };
        let (holders, given_up) = leading.poll_depositions(self.now_ms);
        let term = leading.granter.term();
        for holder in holders {
            self.send_to_voters(&Message::LeaseAsk { term, holder });
        }
        for (member, proposal) in given_up {
            self.send(member, Message::NotProposed { proposal });
        }
    }

    /// Sends the proposals that are waiting for a leader. Returns false if none was sent.
    fn send_proposals(&mut self) -> bool {
        let Some(leader) = self.leadership.leader else { return false };
        let may_take =
            if leader == self.own() { self.leading.is_some() } else { self.name_of(leader).is_some() };
        let due =
            if may_take { self.proposals.send_due(self.now_ms, leader, &self.state) } else { Vec::new() };
        let is_any = !due.is_empty();
        due.into_iter().for_each(|entry| self.send(leader, Message::Propose { entry }));
        is_any
    }

    fn send(&mut self, to: MemberId, message: Message) {
        if to == self.own() {
            self.inbox.push_back(message);
        } else if let Some(to) = self.name_of(to).cloned() {
            self.effects.push_back(Effect::Send { to, message });
        }
    }

    fn send_to(&mut self, to: &NodeName, message: Message) {
        if *to == self.setup.name {
            self.inbox.push_back(message);
        } else if self.peers.contains_key(to) {
            self.effects.push_back(Effect::Send { to: to.clone(), message });
        }
    }

    fn send_to_voters(&mut self, message: &Message) {
        let voters: Vec<MemberId> = self.member.voters().keys().copied().collect();
        voters.into_iter().for_each(|voter| self.send(voter, message.clone()));
    }

    fn send_to_all(&mut self, message: &Message) {
        let all: Vec<MemberId> = self.peers.values().map(|peer| peer.member).chain([self.own()]).collect();
        all.into_iter().for_each(|member| self.send(member, message.clone()));
    }

    fn name_of(&self, member: MemberId) -> Option<&NodeName> {
        self.peers.iter().find(|(_, peer)| peer.member == member).map(|(name, _)| name)
    }

    /// Records a log failure, which is permanent. Other consensus errors are ignored; the operation is retried later.
    fn record_failure(&mut self, result: Result<(), ConsensusError>) {
        if let Err(ConsensusError::Failed(error)) = result {
            self.failure = Some(error.to_message());
        }
    }
}
