//! The leader's state for one term: accepting proposals, granting leases and deposing lease holders.
//!
//! Invariants: an entry that deposes a holder is proposed only when a majority of voters is no longer bound to that
//! holder. The holder gets no lease from the request to depose it until the entry is applied. A command about an epoch
//! that is not known here yet is not proposed, because that epoch may have another primary.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::MAX_PROPOSALS;
use super::message::ProposalId;
use crate::lease::{Granter, LeaseRequest, LeaseTerms};
use crate::mutant::{self, Mutant};
use crate::name::NodeName;
use crate::raft::MemberId;
use crate::state::volume::Transition;
use crate::state::{Command, ControlState};

/// The state of a leader that may decide.
pub(super) struct LeaderState {
    pub(super) granter: Granter,
    since_ms: u64,
    terms: LeaseTerms,
    /// Proposals that this leader has accepted, so that none is proposed twice.
    taken: BTreeSet<ProposalId>,
    taken_in_order: VecDeque<ProposalId>,
    depositions: BTreeMap<ProposalId, Deposition>,
    /// When each holder last requested a lease.
    asked_ms: BTreeMap<NodeName, u64>,
    /// Target of the last leadership transfer, and the earliest time for the next attempt.
    successor: Option<MemberId>,
    next_hand_over_ms: u64,
    /// On a leading node: since when the nodes have been partitioned.
    apart_since_ms: Option<u64>,
    /// The applied index when this leadership began, and the index at which each holder was deposed.
    began_at_index: u64,
    deposed_at_index: BTreeMap<NodeName, u64>,
}

struct Deposition {
    proposer: MemberId,
    holder: NodeName,
    entry: Vec<u8>,
    since_ms: u64,
    is_proposed: bool,
}

impl Deposition {
    fn waits_for(&self, holder: &NodeName) -> bool {
        !self.is_proposed && self.holder == *holder
    }
}

/// What to do with a proposal.
pub(super) enum ProposalAction {
    /// It was already accepted.
    Ignore,
    /// It cannot be accepted now, or by this member.
    Refuse,
    /// Propose it immediately.
    Propose,
    /// Propose it once this holder has no lease.
    Depose(NodeName),
}

impl LeaderState {
    pub(super) fn new(
        term: u64,
        voters: BTreeSet<MemberId>,
        now_ms: u64,
        applied_index: u64,
        terms: LeaseTerms,
    ) -> Self {
        Self {
            granter: Granter::new(term, voters),
            since_ms: now_ms,
            terms,
            taken: BTreeSet::new(),
            taken_in_order: VecDeque::new(),
            depositions: BTreeMap::new(),
            asked_ms: BTreeMap::new(),
            successor: None,
            next_hand_over_ms: now_ms + terms.bound_ms(),
            apart_since_ms: None,
            began_at_index: applied_index,
            deposed_at_index: BTreeMap::new(),
        }
    }

    pub(super) fn handle_proposal(
        &self,
        now_ms: u64,
        state: &ControlState,
        proposal: ProposalId,
        command: &Command,
    ) -> ProposalAction {
        if self.taken.contains(&proposal) || self.depositions.contains_key(&proposal) {
            return ProposalAction::Ignore;
        }
        if is_ahead(state, command) {
            return ProposalAction::Refuse;
        }
        let Some(holder) = deposed_by(state, command) else { return ProposalAction::Propose };
        // A node that requests leases is healthy and is not deposed.
        let is_early = now_ms < self.since_ms + self.request_timeout_ms();
        let is_well = self.is_requesting_leases(now_ms, &holder);
        let is_released = self.asked_ms.get(&holder) == Some(&0);
        if mutant::is(Mutant::DeposeAtOnce) {
            return ProposalAction::Propose;
        }
        if self.depositions.len() >= MAX_DEPOSITIONS || (!is_released && (is_early || is_well)) {
            ProposalAction::Refuse
        } else {
            ProposalAction::Depose(holder)
        }
    }

    fn request_timeout_ms(&self) -> u64 {
        2 * self.terms.renewal_ms
    }

    /// Whether a node is requesting leases. If so, it reaches this leader and is able to serve.
    pub(super) fn is_requesting_leases(&self, now_ms: u64, holder: &NodeName) -> bool {
        self.asked_ms.get(holder).is_some_and(|asked_ms| now_ms < asked_ms + self.request_timeout_ms())
    }

    /// Whether leadership can be transferred without delaying a failover: leases of earlier terms have expired, and no
    /// holder is being deposed.
    pub(super) fn may_hand_over(&self, now_ms: u64) -> bool {
        now_ms >= self.next_hand_over_ms && self.depositions.is_empty()
    }

    /// Whether the partition has lasted longer than a starting node needs to open its second link, or the witness needs
    /// to notice that a node is down.
    pub(super) fn has_partition_lasted(&mut self, now_ms: u64, are_apart: bool) -> bool {
        let since_ms = self.apart_since_ms.unwrap_or(now_ms);
        self.apart_since_ms = are_apart.then_some(since_ms);
        are_apart && now_ms >= since_ms + PARTITION_DELAY_MS
    }

    /// Chooses the next leader, preferring a different member than last time.
    pub(super) fn choose_successor(&mut self, now_ms: u64, able: &[MemberId]) -> Option<MemberId> {
        let successor = able.iter().copied().min_by_key(|member| self.successor == Some(*member))?;
        self.successor = Some(successor);
        self.next_hand_over_ms = now_ms + self.terms.bound_ms();
        Some(successor)
    }

    pub(super) fn remember(&mut self, proposal: ProposalId) {
        if self.taken.insert(proposal) {
            self.taken_in_order.push_back(proposal);
        }
        if self.taken_in_order.len() > MAX_TAKEN
            && let Some(oldest) = self.taken_in_order.pop_front()
        {
            self.taken.remove(&oldest);
        }
    }

    /// Returns whether to ask the voters about the holder: false if they were already asked for another volume.
    pub(super) fn begin_deposition(
        &mut self,
        now_ms: u64,
        proposal: ProposalId,
        proposer: MemberId,
        holder: NodeName,
        entry: Vec<u8>,
    ) -> bool {
        let is_asked = self.depositions.values().rev().any(|other| other.waits_for(&holder));
        self.remember(proposal);
        self.granter.depose(&holder);
        let (since_ms, is_proposed) = (now_ms, false);
        self.depositions.insert(proposal, Deposition { proposer, holder, entry, since_ms, is_proposed });
        !is_asked
    }

    /// Returns the holders to ask the voters about, and the proposals that have timed out.
    pub(super) fn poll_depositions(
        &mut self,
        now_ms: u64,
    ) -> (BTreeSet<NodeName>, Vec<(MemberId, ProposalId)>) {
        let mut given_up = Vec::new();
        self.depositions.retain(|proposal, deposition| {
            let is_over = !deposition.is_proposed && now_ms >= deposition.since_ms + DEPOSITION_TIMEOUT_MS;
            given_up.extend(is_over.then(|| (deposition.proposer, *proposal, deposition.holder.clone())));
            !is_over
        });
        for (_, proposal, holder) in &given_up {
            self.taken.remove(proposal);
            self.end_deposing(holder);
        }
        let open = self.depositions.values().filter(|deposition| !deposition.is_proposed);
        let holders = open.map(|deposition| deposition.holder.clone()).collect();
        (holders, given_up.into_iter().map(|(proposer, proposal, _)| (proposer, proposal)).collect())
    }

    pub(super) fn waiting_depositions(&self, holder: &NodeName) -> Vec<(ProposalId, Vec<u8>)> {
        let waiting = self.depositions.iter().filter(|(_, deposition)| deposition.waits_for(holder));
        waiting.map(|(proposal, deposition)| (*proposal, deposition.entry.clone())).collect()
    }

    pub(super) fn handle_deposition_proposed(&mut self, proposal: ProposalId) {
        if let Some(proposed) = self.depositions.get_mut(&proposal) {
            proposed.is_proposed = true;
        }
    }

    /// Handles an applied entry. `deposed` is the node that lost a volume through it.
    pub(super) fn handle_applied(&mut self, proposal: ProposalId, deposed: Option<NodeName>, index: u64) {
        if let Some(holder) = deposed {
            self.deposed_at_index.insert(holder, index);
        }
        if let Some(decided) = self.depositions.remove(&proposal) {
            self.end_deposing(&decided.holder);
        }
    }

    pub(super) fn handle_lease_request(
        &mut self,
        now_ms: u64,
        holder: &NodeName,
        request: LeaseRequest,
    ) -> bool {
        self.asked_ms.insert(holder.clone(), now_ms.max(1));
        self.granter.handle_request(holder, request)
    }

    pub(super) fn handle_given_back(&mut self, holder: &NodeName) {
        self.asked_ms.insert(holder.clone(), 0);
    }

    /// The index that a holder must have applied before a lease is valid.
    pub(super) fn grants_from(&self, holder: &NodeName) -> u64 {
        if mutant::is(Mutant::GrantFromAnyIndex) {
            return 0;
        }
        self.deposed_at_index.get(holder).copied().unwrap_or(0).max(self.began_at_index)
    }

    fn end_deposing(&mut self, holder: &NodeName) {
        if self.depositions.values().all(|deposition| deposition.holder != *holder) {
            self.granter.end_deposing(holder);
        }
    }
}

/// The primary that the command would replace without its cooperation, according to `state`.
pub(super) fn deposed_by(state: &ControlState, command: &Command) -> Option<NodeName> {
    let (volume, expected_epoch, primary) = match command {
        Command::BeginEpoch { volume, expected_epoch, transition: Transition::TakeOver, primary, .. }
        | Command::ForcePrimary { volume, expected_epoch, primary, .. } => (volume, expected_epoch, primary),
        _ => return None,
    };
    let record = state.volume_by_id(*volume)?;
    (record.epoch == *expected_epoch && record.primary != *primary).then(|| record.primary.clone())
}

/// Whether the command refers to an epoch that this state does not have yet.
fn is_ahead(state: &ControlState, command: &Command) -> bool {
    let (Command::BeginEpoch { volume, expected_epoch, .. }
    | Command::ForcePrimary { volume, expected_epoch, .. }) = command
    else {
        return false;
    };
    state.volume_by_id(*volume).is_none_or(|record| *expected_epoch > record.epoch)
}

/// Shorter than the failover timeout, so that the other node gets a lease from the witness and keeps its volumes.
const PARTITION_DELAY_MS: u64 = 1_000;
/// The leader times out before the proposer does, so that the proposer learns the outcome.
const DEPOSITION_TIMEOUT_MS: u64 = 8_000;
/// Matches the maximum number of pending proposals of a node.
const MAX_DEPOSITIONS: usize = MAX_PROPOSALS;
const MAX_TAKEN: usize = MAX_PROPOSALS;
