//! What one node may do with one volume: serve it, acknowledge writes solo, or propose a change.
//!
//! This is a pure state machine that applies the rules of docs/internals/protocol.md to the control state's volume records.
//! Guarantees:
//! - An epoch is served only by the incarnation that the record names as its proposer, or by one that received it in a
//!   handover while running, provided that no earlier incarnation can have served it (I8).
//! - A proposal counts as undecided until the record of a newer epoch shows its outcome (I1, I2).
//! - Only a member of the in-sync set is proposed as primary (I3).
//!
//! The caller handles leases, the timing of proposals (timeouts, a peer that has caught up), replication of writes,
//! reconciling blocks when an epoch starts unsettled (I10), and submitting commands to Raft.

use std::collections::BTreeSet;

use super::mutant::{self, Mutant};
use super::name::NodeName;
use super::state::volume::{Transition, VolumeRecord};

/// A node's role for one volume, during one incarnation of the process.
#[derive(Debug)]
pub struct Role {
    own: NodeName,
    /// The incarnation: a random number of the process.
    incarnation: u64,
    /// The newest epoch that earlier incarnations of the node may have served.
    promised_before: u32,
    view: Option<VolumeRecord>,
    serving: Option<u32>,
    undecided: Vec<Proposed>,
}

/// A proposed change. Its outcome is unknown until the record shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proposed {
    /// Epoch that the record must have.
    pub expected_epoch: u32,
    /// Kind of change.
    pub transition: Transition,
    /// Primary of the next epoch.
    pub primary: NodeName,
    /// In-sync set of the next epoch.
    pub in_sync: BTreeSet<NodeName>,
}

/// What a new record means for this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RoleChange {
    /// No change.
    Stay,
    /// Start serving this epoch. If it is not settled, each block is reconciled with the peer before it is read or
    /// written.
    Begin {
        epoch: u32,
        /// The replicas cannot differ.
        is_settled: bool,
    },
    /// Continue serving in this epoch. Writes in flight are resent, and the peer's older acknowledgements do not count.
    Continue { epoch: u32 },
    /// Do not serve. A node that was serving drains its writes and drops the unacknowledged ones (I7).
    Follow {
        /// The lowest epoch from which writes are still accepted. The node must promise it durably.
        epoch: u32,
    },
}

/// Where a write is durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Durable {
    /// On this node.
    pub is_local: bool,
    /// On the peer, which acknowledged it in this epoch.
    pub at_peer_in_epoch: Option<u32>,
}

/// Preconditions of a proposal that the record does not show.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Preconditions {
    /// No write is in flight, and no block is unsettled.
    pub is_drained: bool,
    /// The resyncing peer has every block, and all later writes are mirrored.
    pub is_peer_complete: bool,
    /// The peer is not in the in-sync set, has promised a newer epoch, and rejects writes of this one.
    pub is_peer_ahead: bool,
}

impl Role {
    /// The role of a node that has just started: it has no record and serves nothing. `incarnation` is the number
    /// under which this process proposes. `promised_before` is the newest promised epoch found on disk; earlier
    /// incarnations served no handed-over epoch beyond it. (The first state that a process sees may be older than the
    /// last one that its predecessor saw.)
    pub fn new(own: NodeName, incarnation: u64, promised_before: u32) -> Self {
        Self { own, incarnation, promised_before, view: None, serving: None, undecided: Vec::new() }
    }

    /// Handles a committed record. Records older than the last one are ignored.
    pub fn handle_record(&mut self, record: &VolumeRecord) -> RoleChange {
        let known = self.view.as_ref().map(|view| view.epoch);
        if known.is_some_and(|known| record.epoch <= known) {
            return RoleChange::Stay;
        }
        let is_of_this_incarnation =
            record.proposer_life == self.incarnation || mutant::is(Mutant::ForeignEpochTaken);
        let is_own = is_of_this_incarnation && self.undecided.iter().any(|proposed| proposed.is(record));
        let is_handing_over = matches!(record.began_by, Some(Transition::Move | Transition::Yield));
        let is_new = record.epoch > self.promised_before || mutant::is(Mutant::HandedOverTwice);
        let is_handed_over = is_handing_over && known.is_some() && is_new;
        let was_serving = self.serving.is_some();
        self.undecided.clear();
        self.view = Some(record.clone());
        let epoch = record.epoch;
        let is_stopped = record.began_by == Some(Transition::Stop);
        let may_serve = record.primary == self.own && !is_stopped && (is_own || is_handed_over);
        self.serving = may_serve.then_some(epoch);
        match (may_serve, was_serving && is_own) {
            (true, true) => RoleChange::Continue { epoch },
            (true, false) => RoleChange::Begin { epoch, is_settled: record.is_settled() },
            (false, _) => RoleChange::Follow { epoch },
        }
    }

    /// The epoch that this node serves.
    pub fn serving(&self) -> Option<u32> {
        self.serving
    }

    /// Whether the outcome of a proposal is still unknown.
    pub fn is_undecided(&self) -> bool {
        !self.undecided.is_empty()
    }

    /// Stops serving in this epoch.
    pub fn stop(&mut self) {
        self.serving = None;
    }

    /// Whether commands, including reads, may be executed (I5). The node needs a lease, unless it is the only member of
    /// the committed in-sync set and has no pending proposal.
    pub fn may_serve(&self, has_lease: bool) -> bool {
        self.serving.is_some() && (has_lease || (self.is_alone() && self.undecided.is_empty()))
    }

    /// Whether a write of the served epoch may be acknowledged (I1, I2).
    pub fn may_acknowledge(&self, durable: Durable) -> bool {
        let Some(epoch) = self.serving else { return false };
        let is_larger_proposed = self.undecided.iter().any(|proposed| proposed.in_sync.len() > 1);
        let may_be_alone = self.is_alone() && !is_larger_proposed;
        durable.is_local && (durable.at_peer_in_epoch == Some(epoch) || may_be_alone)
    }

    /// Prepares a proposal, or returns `None` if the rules forbid it. It counts as undecided from here on. A node that
    /// proposes a move or a stop no longer serves.
    pub fn propose(
        &mut self,
        transition: Transition,
        peer: &NodeName,
        preconditions: Preconditions,
    ) -> Option<Proposed> {
        let view = self.view.as_ref()?;
        let is_member = view.in_sync.contains(&self.own);
        let (is_primary, is_serving) = (view.primary == self.own, self.serving.is_some());
        let is_both = view.in_sync.len() == 2;
        let Preconditions { is_drained, is_peer_complete, is_peer_ahead } = preconditions;
        let is_allowed = match transition {
            Transition::Yield => is_primary && !is_serving && is_both,
            Transition::Restart => {
                is_primary && (!is_serving || !self.undecided.is_empty() || (is_peer_ahead && !is_both))
            }
            Transition::Shrink => is_primary && is_both,
            Transition::Expand => is_serving && !is_both && is_peer_complete,
            Transition::TakeOver => !is_primary,
            Transition::Move | Transition::Stop => is_serving && is_both && is_drained,
            Transition::Start => !is_serving && view.is_certified(),
            // Also allowed for an in-sync node that has lost acknowledged writes; the control state checks that.
            Transition::Force => !is_serving,
        };
        let may_propose = is_member || transition == Transition::Force;
        if !may_propose || !is_allowed || self.undecided.len() == MAX_UNDECIDED {
            return None;
        }
        let alone = BTreeSet::from([self.own.clone()]);
        let in_sync = match transition {
            Transition::Shrink | Transition::TakeOver | Transition::Force => alone,
            Transition::Yield => BTreeSet::from([peer.clone()]),
            Transition::Expand => BTreeSet::from([self.own.clone(), peer.clone()]),
            _ => view.in_sync.clone(),
        };
        let gives_way = matches!(transition, Transition::Move | Transition::Yield);
        let primary = if gives_way { peer } else { &self.own };
        let proposed = Proposed { expected_epoch: view.epoch, transition, primary: primary.clone(), in_sync };
        if matches!(transition, Transition::Move | Transition::Stop) {
            self.serving = None;
        }
        if !self.undecided.contains(&proposed) {
            self.undecided.push(proposed.clone());
        }
        Some(proposed)
    }

    fn is_alone(&self) -> bool {
        self.view.as_ref().is_some_and(|view| view.in_sync.len() == 1 && view.in_sync.contains(&self.own))
    }
}

impl Proposed {
    /// Whether the record matches this proposal.
    fn is(&self, record: &VolumeRecord) -> bool {
        record.epoch == self.expected_epoch + 1
            && record.began_by == Some(self.transition)
            && record.primary == self.primary
            && record.in_sync == self.in_sync
    }
}

/// Maximum distinct pending proposals in one epoch, such as a restart or shrink beside an expand, move or stop.
const MAX_UNDECIDED: usize = 8;

#[cfg(test)]
mod tests;
