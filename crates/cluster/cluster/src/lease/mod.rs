//! Leases: a node may serve while it holds one, and its replacement must wait until that lease has expired (I5).
//!
//! There are three roles, each a pure state machine. A [`Holder`] asks the leader for a lease. The leader's [`Granter`]
//! grants it once a majority of [`Voter`]s has confirmed. A voter that confirms is *bound* to the holder until the
//! lease expires. To depose (replace) the holder, the granter asks the voters whether they are bound. Any two
//! majorities share a voter, so no lease remains once a majority is unbound.
//!
//! Guarantees: a lease starts when it is requested. Voters stay bound longer, by the maximum drift between two clocks.
//! A restarted voter is bound for one lease period, because it may have confirmed a lease. A voter answers only the
//! leader of its own current term, which is durable; otherwise a voter could tell a new leader that it is unbound,
//! restart, and confirm a request of the old leader. A release may arrive late, so it covers only the holder's earlier
//! requests.
//!
//! The caller delivers messages. A new leader creates a granter only when no entry of an earlier term is undecided
//! ([`super::raft::Leadership::may_decide`]), and proposes a deposition in that same term. Times are milliseconds on
//! each machine's own clock, which keeps running during suspend (`CLOCK_BOOTTIME`).

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::mutant::{self, Mutant};
use super::name::NodeName;
use super::raft::MemberId;

/// Lease timing.
#[derive(Clone, Copy, Debug)]
pub struct LeaseTerms {
    /// Time from request to expiry, on the holder's clock.
    pub duration_ms: u64,
    /// Time between two renewals.
    pub renewal_ms: u64,
    /// Maximum clock drift: every clock gains or loses less than one part in this many.
    pub drift_parts: u64,
}

impl LeaseTerms {
    /// Two seconds, renewed every 0.3 s, with clock drift below one percent.
    pub const LAN: Self = Self { duration_ms: 2000, renewal_ms: 300, drift_parts: 100 };

    /// How long a voter is bound, on its own clock. Allows for a slow holder clock and a fast voter clock.
    pub(crate) fn bound_ms(&self) -> u64 {
        let margin = if mutant::is(Mutant::NoDriftMargin) {
            0
        } else {
            (2 * self.duration_ms).div_ceil(self.drift_parts - 1) + 1
        };
        self.duration_ms + margin
    }
}

/// The health of a node's store, as used locally and reported to the other members.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum StoreHealth {
    /// The store is serving.
    #[default]
    Well,
    /// The store has not completed requests for some time, or its node has dropped out of the quorum. The node requests
    /// no lease, and the other node may serve.
    Stuck,
    /// The store will not serve again until the node restarts: the node has failed or is about to stop.
    Gone,
}

/// A request for a lease, or its renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LeaseRequest {
    /// The holder's incarnation: a random number of its process.
    pub life: u64,
    /// Increases with each request of that incarnation.
    pub number: u64,
}

/// The lease state of a node that serves volumes.
#[derive(Debug)]
pub struct Holder {
    terms: LeaseTerms,
    incarnation: u64,
    last_number: u64,
    /// Requests that may still be granted, and when they were made.
    asked: VecDeque<(u64, u64)>,
    held_until_ms: u64,
    next_request_ms: u64,
    has_stopped: bool,
}

impl Holder {
    /// A holder without a lease. `incarnation` must be a new incarnation number.
    pub fn new(terms: LeaseTerms, incarnation: u64) -> Self {
        Self {
            terms,
            incarnation,
            last_number: 0,
            asked: VecDeque::new(),
            held_until_ms: 0,
            next_request_ms: 0,
            has_stopped: false,
        }
    }

    /// Returns a request to send to the leader, when one is due. A node whose store is stuck requests nothing.
    pub(crate) fn poll_request(&mut self, now_ms: u64, is_store_healthy: bool) -> Option<LeaseRequest> {
        if self.has_stopped || !is_store_healthy || now_ms < self.next_request_ms {
            return None;
        }
        self.next_request_ms = now_ms + self.terms.renewal_ms;
        self.last_number += 1;
        if self.asked.len() == MAX_ASKED {
            self.asked.pop_front();
        }
        self.asked.push_back((self.last_number, now_ms));
        Some(LeaseRequest { life: self.incarnation, number: self.last_number })
    }

    /// Handles a grant, however late it arrives.
    pub(crate) fn handle_grant(&mut self, now_ms: u64, grant: LeaseRequest) {
        let asked = self.asked.iter().find(|(number, _)| *number == grant.number);
        let Some((_, asked_ms)) = asked.filter(|_| grant.life == self.incarnation && !self.has_stopped)
        else {
            return;
        };
        let from_ms = if mutant::is(Mutant::LeaseFromArrival) { now_ms } else { *asked_ms };
        self.held_until_ms = self.held_until_ms.max(from_ms + self.terms.duration_ms);
    }

    /// Whether the node may serve now.
    pub fn is_held(&self, now_ms: u64) -> bool {
        !self.has_stopped && now_ms < self.held_until_ms
    }

    /// When the lease granted so far expires; zero if there is none.
    pub fn held_until_ms(&self) -> u64 {
        if self.has_stopped { 0 } else { self.held_until_ms }
    }

    /// Releases the lease until [`Self::resume`]. Sending the returned value to the voters unbinds them immediately.
    pub fn give_back(&mut self) -> LeaseRequest {
        self.has_stopped = true;
        self.held_until_ms = 0;
        self.asked.clear();
        LeaseRequest { life: self.incarnation, number: self.last_number }
    }

    /// Resumes requests after a release. Earlier grants no longer count.
    pub fn resume(&mut self) {
        self.has_stopped = false;
    }
}

/// One of the three members that confirm leases.
#[derive(Debug)]
pub struct Voter {
    terms: LeaseTerms,
    term: u64,
    /// Latest expiry of a lease that an earlier incarnation of this voter may have confirmed.
    bound_by_past_ms: u64,
    bindings: BTreeMap<NodeName, Binding>,
}

#[derive(Debug)]
struct Binding {
    request: LeaseRequest,
    until_ms: u64,
}

impl Voter {
    /// A voter that has just started, with the term from its Raft log.
    pub fn new(terms: LeaseTerms, now_ms: u64, term: u64) -> Self {
        let term = if mutant::is(Mutant::TermForgotten) { 0 } else { term };
        let wait_ms = if mutant::is(Mutant::RestartedVoterDoesNotWait) { 0 } else { terms.bound_ms() };
        let bound_by_past_ms = now_ms + wait_ms;
        Self { terms, term, bound_by_past_ms, bindings: BTreeMap::new() }
    }

    /// Records a new term that Raft has made durable on this member.
    pub(crate) fn handle_term(&mut self, term: u64) {
        self.term = self.term.max(term);
    }

    /// Handles a change of voters. A majority of the new voters may not overlap the majority that confirmed a lease, so
    /// this voter is bound again for one lease period.
    pub(crate) fn handle_voters_changed(&mut self, now_ms: u64) {
        self.bound_by_past_ms = self.bound_by_past_ms.max(now_ms + self.terms.bound_ms());
    }

    /// Confirms a lease for the leader of `term`. Returns false if this voter is in another term.
    pub fn confirm(&mut self, now_ms: u64, term: u64, holder: &NodeName, request: LeaseRequest) -> bool {
        let is_old = term < self.term && mutant::is(Mutant::ConfirmForOldTerms);
        if term != self.term && !is_old {
            return false;
        }
        let until_ms = now_ms + self.terms.bound_ms();
        let binding = self.bindings.entry(holder.clone()).or_insert(Binding { request, until_ms });
        // A late request of the same incarnation must not hide a newer one from a release.
        let is_older = binding.request.life == request.life && binding.request.number > request.number;
        if !is_older {
            binding.request = request;
        }
        binding.until_ms = binding.until_ms.max(until_ms);
        true
    }

    /// Tells the leader of `term` how long this voter remains bound to `holder`. `None` if the voter is in another
    /// term.
    pub(crate) fn bound_for(&self, now_ms: u64, term: u64, holder: &NodeName) -> Option<u64> {
        if term != self.term {
            return None;
        }
        let until_ms = self.bindings.get(holder).map_or(0, |binding| binding.until_ms);
        Some(until_ms.max(self.bound_by_past_ms).saturating_sub(now_ms))
    }

    /// Records that the holder has released all its requests up to `given_back`.
    pub fn release(&mut self, holder: &NodeName, given_back: LeaseRequest) {
        let is_covered = |binding: &Binding| {
            binding.request.life == given_back.life && binding.request.number <= given_back.number
        };
        let is_any = mutant::is(Mutant::GiveBackOfAnyRequest);
        if self.bindings.get(holder).is_some_and(|binding| is_any || is_covered(binding)) {
            self.bindings.remove(holder);
        }
    }
}

/// The leader's lease state for one term.
#[derive(Debug)]
pub struct Granter {
    term: u64,
    voters: BTreeSet<MemberId>,
    confirming: BTreeMap<NodeName, VecDeque<(LeaseRequest, BTreeSet<MemberId>)>>,
    deposing: BTreeMap<NodeName, BTreeSet<MemberId>>,
}

impl Granter {
    /// A granter for the leader of `term`. No entry of an earlier term may be undecided.
    pub fn new(term: u64, voters: BTreeSet<MemberId>) -> Self {
        Self { term, voters, confirming: BTreeMap::new(), deposing: BTreeMap::new() }
    }

    /// Switches to a new set of voters and discards the answers received so far.
    pub(crate) fn handle_voters_changed(&mut self, voters: BTreeSet<MemberId>) {
        self.voters = voters;
        self.confirming.clear();
        self.deposing.values_mut().for_each(BTreeSet::clear);
    }

    /// The term to use in requests to voters.
    pub fn term(&self) -> u64 {
        self.term
    }

    /// Handles a request. Returns true if the voters should be asked to confirm it. A holder that is being deposed gets
    /// no lease.
    pub(crate) fn handle_request(&mut self, holder: &NodeName, request: LeaseRequest) -> bool {
        if self.deposing.contains_key(holder) {
            return false;
        }
        let requests = self.confirming.entry(holder.clone()).or_default();
        if requests.len() == MAX_ASKED {
            requests.pop_front();
        }
        requests.push_back((request, BTreeSet::new()));
        true
    }

    /// Handles a voter's confirmation. Returns true if the lease should be granted now.
    pub fn handle_confirmed(&mut self, voter: MemberId, holder: &NodeName, request: LeaseRequest) -> bool {
        let (majority, is_voter) = (self.majority(), self.voters.contains(&voter));
        let Some(requests) = self.confirming.get_mut(holder) else { return false };
        let Some(at) = requests.iter().position(|(asked, _)| *asked == request) else { return false };
        if is_voter {
            requests[at].1.insert(voter);
        }
        let is_granted = requests[at].1.len() >= majority;
        if is_granted {
            requests.remove(at);
        }
        is_granted
    }

    /// Starts deposing a holder. The caller then asks the voters how long they are bound.
    pub(crate) fn depose(&mut self, holder: &NodeName) {
        if !mutant::is(Mutant::GrantWhileDeposing) {
            self.confirming.remove(holder);
        }
        self.deposing.entry(holder.clone()).or_default();
    }

    /// Handles a voter's answer. Returns true if the deposition should be proposed now, in this term. The caller asks a
    /// bound voter again after the time that it reported.
    pub(crate) fn handle_bound(&mut self, voter: MemberId, holder: &NodeName, bound_ms: u64) -> bool {
        let (majority, is_voter) = (self.majority(), self.voters.contains(&voter));
        let Some(free) = self.deposing.get_mut(holder) else { return false };
        if is_voter && bound_ms == 0 {
            free.insert(voter);
        }
        free.len() >= majority
    }

    /// Ends a deposition that was accepted, rejected, or abandoned before it was proposed.
    pub(crate) fn end_deposing(&mut self, holder: &NodeName) {
        self.deposing.remove(holder);
    }

    fn majority(&self) -> usize {
        self.voters.len() / 2 + 1
    }
}

/// Maximum number of outstanding requests.
const MAX_ASKED: usize = 16;

#[cfg(test)]
mod tests;
