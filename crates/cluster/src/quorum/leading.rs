//! The leader's part, for one term: taking proposals, granting leases, deposing.
//!
//! Invariants: an entry that deposes a holder is proposed only when a majority of the voters is bound to the
//! holder no more, and from the wish to depose until the entry is applied no lease is granted to it. What is
//! asked on an epoch that is not known here yet is not proposed: its primary would be another one.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::MOST_PROPOSALS;
use super::message::ProposalId;
use crate::lease::{Granter, LeaseRequest, LeaseTerms};
use crate::mutant::{self, Mutant};
use crate::name::NodeName;
use crate::raft::MemberId;
use crate::state::volume::Transition;
use crate::state::{Command, ControlState};

/// A leader that may decide.
pub(super) struct Leading {
    pub(super) granter: Granter,
    since_ms: u64,
    terms: LeaseTerms,
    /// What this leader has proposed, so that nothing is proposed twice.
    taken: BTreeSet<ProposalId>,
    taken_in_order: VecDeque<ProposalId>,
    depositions: BTreeMap<ProposalId, Deposition>,
    /// When each holder asked last.
    asked_ms: BTreeMap<NodeName, u64>,
    /// To whom the lead was to be handed last, and when it may be tried next.
    successor: Option<MemberId>,
    next_hand_over_ms: u64,
    /// Since when the nodes are apart, for a leading node.
    apart_since_ms: Option<u64>,
    /// The control state when this leader began, and when each holder was deposed.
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

/// What becomes of a proposal.
pub(super) enum Answer {
    /// It is taken already.
    Ignore,
    /// Not now, or not here.
    Refuse,
    /// At once.
    Propose,
    /// When this holder has no lease.
    Depose(NodeName),
}

impl Leading {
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
    ) -> Answer {
        if self.taken.contains(&proposal) || self.depositions.contains_key(&proposal) {
            return Answer::Ignore;
        }
        if is_ahead(state, command) {
            return Answer::Refuse;
        }
        let Some(holder) = deposed_by(state, command) else { return Answer::Propose };
        // Who asks for leases is well: its place is not taken.
        let is_early = now_ms < self.since_ms + self.patience_ms();
        let is_well = self.is_well(now_ms, &holder);
        let is_released = self.asked_ms.get(&holder) == Some(&0);
        if mutant::is(Mutant::DeposeAtOnce) {
            return Answer::Propose;
        }
        if self.depositions.len() >= MOST_DEPOSITIONS || (!is_released && (is_early || is_well)) {
            Answer::Refuse
        } else {
            Answer::Depose(holder)
        }
    }

    fn patience_ms(&self) -> u64 {
        2 * self.terms.renewal_ms
    }

    /// Whether a node asks for leases: so it hears this leader, and serves or could do so.
    pub(super) fn is_well(&self, now_ms: u64, holder: &NodeName) -> bool {
        self.asked_ms.get(holder).is_some_and(|asked_ms| now_ms < asked_ms + self.patience_ms())
    }

    /// Whether the lead may go to another member without keeping a take-over waiting: leases of earlier terms are over,
    /// and nobody is being deposed.
    pub(super) fn may_hand_over(&self, now_ms: u64) -> bool {
        now_ms >= self.next_hand_over_ms && self.depositions.is_empty()
    }

    /// Whether the nodes have been apart for longer than one that starts takes for its second link, or the witness to notice
    /// that one is gone.
    pub(super) fn have_been_apart(&mut self, now_ms: u64, are_apart: bool) -> bool {
        let since_ms = self.apart_since_ms.unwrap_or(now_ms);
        self.apart_since_ms = are_apart.then_some(since_ms);
        are_apart && now_ms >= since_ms + APART_MS
    }

    /// Chooses who is to lead: another one than the last time, if there is one.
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
        if self.taken_in_order.len() > MOST_TAKEN
            && let Some(oldest) = self.taken_in_order.pop_front()
        {
            self.taken.remove(&oldest);
        }
    }

    /// Whether the voters are to be asked about the holder: not when that was done for another volume.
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

    /// Holders about whom the voters are to be asked, and proposals that have been given up.
    pub(super) fn poll_depositions(
        &mut self,
        now_ms: u64,
    ) -> (BTreeSet<NodeName>, Vec<(MemberId, ProposalId)>) {
        let mut given_up = Vec::new();
        self.depositions.retain(|proposal, deposition| {
            let is_over = !deposition.is_proposed && now_ms >= deposition.since_ms + PATIENCE_MS;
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

    /// An entry was applied; `deposed` lost a volume by it.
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

    /// What a holder has to know for a lease to count.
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

/// Whose place as a primary the command takes without its help, by this state.
pub(super) fn deposed_by(state: &ControlState, command: &Command) -> Option<NodeName> {
    let (volume, expected_epoch, primary) = match command {
        Command::BeginEpoch { volume, expected_epoch, transition: Transition::TakeOver, primary, .. }
        | Command::ForcePrimary { volume, expected_epoch, primary, .. } => (volume, expected_epoch, primary),
        _ => return None,
    };
    let record = state.volume_by_id(*volume)?;
    (record.epoch == *expected_epoch && record.primary != *primary).then(|| record.primary.clone())
}

/// Whether the command is about an epoch that this state does not have yet.
fn is_ahead(state: &ControlState, command: &Command) -> bool {
    let (Command::BeginEpoch { volume, expected_epoch, .. }
    | Command::ForcePrimary { volume, expected_epoch, .. }) = command
    else {
        return false;
    };
    state.volume_by_id(*volume).is_none_or(|record| *expected_epoch > record.epoch)
}

/// Shorter than a node waits before it takes over from the other one: that keeps what it serves, by a lease of the witness.
const APART_MS: u64 = 1_000;
/// A leader gives up sooner than the proposer does, so that the outcome is known to the latter.
const PATIENCE_MS: u64 = 8_000;
/// As many as a node has proposals at once.
const MOST_DEPOSITIONS: usize = MOST_PROPOSALS;
const MOST_TAKEN: usize = MOST_PROPOSALS;
