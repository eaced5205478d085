//! Proposals, their commit, and what a node does when it learns of an epoch.

use super::{Action, Protocol, WITNESS};
use crate::mutants::Mutant;
use crate::state::{
    BLOCKS, BOTH, Config, CopyState, Lease, Message, Node, Pending, SmallSet, State, VOTERS, only,
};

impl Protocol {
    pub(super) fn proposals(&self, state: &State, node: usize, actions: &mut Vec<Action>) {
        let own = &state.nodes[node];
        if self.is(Mutant::GuessOutcome) && !own.proposed.is_empty() {
            actions.push(Action::Guess(node));
        }
        let has_capacity = own.proposed.iter().count() < self.scope.proposals && !state.proposals.is_full();
        if own.view.epoch == 0 || own.view.epoch >= self.scope.epochs || !has_capacity {
            return;
        }
        let mut offer = |primary: usize, in_sync: u8, kind: Config| {
            let (epoch, incarnation) = (own.view.epoch + 1, own.incarnation);
            let config = Config { epoch, primary: primary as u8, in_sync, incarnation, ..kind };
            if !own.proposed.contains(&config) {
                actions.push(Action::Propose { node, config });
            }
        };
        let plain = Config::default();
        let settled = Config { is_settled: true, ..plain };
        // The next epoch consumes the current epoch's certificate.
        let is_certified = own.view.is_stopped || (own.view.is_settled && self.is(Mutant::CertificateKept));
        let restarted = Config { is_settled: is_certified, ..plain };
        let (peer, is_both) = (1 - node, own.view.in_sync == BOTH);
        let is_primary = own.view.primary as usize == node;
        if self.is_shorter(state, node) {
            if is_primary {
                offer(peer, only(peer), Config { is_yielded: true, ..plain });
            }
            // It learns of the peer's chain only in a new epoch.
            if is_primary && own.serving == 0 {
                offer(node, BOTH, restarted);
            }
        } else if own.serving != 0 {
            let is_copied = (0..self.scope.blocks).all(|block| own.peer[block] == CopyState::Yes);
            let is_drained = own.pending.iter().all(|pending| pending.value == 0);
            if !is_both && is_copied {
                offer(node, BOTH, plain);
            }
            if is_both || !own.proposed.is_empty() {
                offer(node, only(node), plain);
            }
            let may_leave = is_copied && (is_drained || self.is(Mutant::MoveUndrained));
            if is_both && may_leave && self.scope.has_plans {
                offer(peer, BOTH, settled);
                offer(node, BOTH, Config { is_stopped: true, ..plain });
            }
        } else if own.view.in_sync & only(node) != 0 && self.has_lost(state, node) {
            // The other member may have all data. Yield to it, without offering this replica as a source.
            if is_primary && is_both {
                offer(peer, only(peer), Config { is_yielded: true, ..plain });
            }
        } else if own.view.in_sync & only(node) != 0 {
            if is_primary {
                offer(node, own.view.in_sync, restarted);
            } else if own.view.is_stopped {
                offer(node, BOTH, restarted);
            }
            if self.is(Mutant::KeepSetOnTakeOver) && !is_primary {
                offer(node, own.view.in_sync, settled);
            } else if is_both {
                offer(node, only(node), plain);
            }
        } else if self.is(Mutant::PromoteStale) {
            offer(node, only(node), plain);
        } else if state.forces < self.scope.forces
            && (!state.nodes[peer].is_up || self.is(Mutant::ForceWithoutFence))
        {
            offer(node, only(node), Config { is_forced: true, ..plain });
        }
    }

    /// An entry is applied as a compare-and-swap, and not before a deposed primary's lease has expired.
    pub(super) fn may_commit(&self, state: &State, config: &Config) -> bool {
        // A primary that yields does not serve, and cannot.
        let deposes = config.primary != state.committed.primary && !config.is_yielded;
        let is_free = |voter: &usize| {
            let is_up = *voter == WITNESS || state.nodes[*voter].is_up;
            is_up && state.voters[*voter].left == 0
        };
        let is_waited_out = (0..VOTERS).filter(is_free).count() >= 2;
        let is_next = config.epoch == state.committed.epoch + 1 || self.is(Mutant::NoCompareAndSwap);
        is_next && (!deposes || is_waited_out || self.is(Mutant::NoLeaseWait))
    }

    pub(super) fn propose(&self, state: &mut State, node: usize, config: Config) {
        state.proposals.insert(config);
        if config.in_sync == BOTH && state.nodes[node].view.in_sync == only(node) {
            // The resync target is complete at this point.
            state.lost[1 - node] = false;
        }
        state.forces += u8::from(config.is_forced);
        let own = &mut state.nodes[node];
        own.proposed.insert(config);
        let leaves = config.primary as usize != node || config.is_stopped;
        if own.serving != 0 && leaves {
            let epoch = own.serving;
            if !self.is(Mutant::ServeAfterGiveBack) {
                own.stop_serving();
            }
            state.network.insert(Message::GiveBack { epoch });
        }
    }

    pub(super) fn learn(&self, state: &mut State, node: usize) {
        let config = state.committed;
        let has_lost = self.has_lost(state, node);
        let is_peer_lost = state.lost[1 - node] || self.has_unequal_tails(state);
        let own = &mut state.nodes[node];
        let (before, was_serving) = (own.view, own.serving);
        own.view = config;
        if self.scope.has_old_views && before.epoch != 0 {
            own.known_before = before;
        }
        if config.epoch > own.promised {
            own.promised = config.epoch;
            own.last_received = 0;
            own.ever_promised = own.ever_promised.max(config.epoch);
        }
        let is_same = |proposed: &Config| {
            let incarnation =
                if self.is(Mutant::ForeignEpochTaken) { config.incarnation } else { proposed.incarnation };
            Config { incarnation, ..*proposed } == config
        };
        let is_own = own.proposed.iter().any(is_same);
        own.proposed = SmallSet::default();
        // I8: a node serves an epoch only if its current incarnation proposed it, or was the first to be handed it.
        let was_there = before.epoch != 0 || (config.is_yielded && self.is(Mutant::YieldResumed));
        let is_first = config.epoch > own.promised_before || self.is(Mutant::HandedOverTwice);
        let is_handed_over = (config.is_settled || config.is_yielded) && was_there && is_first;
        let is_new = is_own || is_handed_over || self.is(Mutant::ResumeOldEpoch);
        if config.primary as usize != node || config.is_stopped || !is_new || has_lost {
            self.demote(own);
            return;
        }
        if was_serving != 0 && is_own {
            self.continue_in(own, node, before.in_sync, is_peer_lost);
        } else {
            let is_settled = config.is_settled || self.is(Mutant::RestartUnsettled);
            let lease = own.lease;
            own.stop_serving();
            own.shown = own.disk;
            if config.in_sync == BOTH && is_settled && !is_peer_lost {
                own.peer = [CopyState::Yes; BLOCKS];
            }
            own.lease = if was_serving != 0 { lease } else { Lease::default() };
        }
        let own = &mut state.nodes[node];
        own.serving = config.epoch;
        if state.loss_accepted {
            state.loss_accepted = false;
            let left = own.shown;
            (0..BLOCKS).for_each(|block| state.oracles[block].lose_all_but(left[block]));
        }
    }

    /// The primary continues in its next epoch. Writes in flight stay in flight and are sent again.
    fn continue_in(&self, own: &mut Node, node: usize, in_sync_before: u8, is_peer_lost: bool) {
        own.sequence = 0;
        let expands = own.view.in_sync == BOTH && in_sync_before != BOTH && !is_peer_lost;
        let is_alone = own.view.in_sync == only(node);
        for block in 0..BLOCKS {
            if is_alone && in_sync_before == BOTH && own.peer[block] != CopyState::Yes {
                // The block was in doubt. Running solo settles it.
                own.shown[block] = own.disk[block];
            }
            own.peer[block] = if expands { CopyState::Yes } else { CopyState::No };
            if !self.is(Mutant::OldAckCounts) {
                own.pending[block].sent = 0;
                own.pending[block].is_remote = false;
            }
        }
    }

    pub(super) fn demote(&self, own: &mut Node) {
        let pending = own.pending;
        own.stop_serving();
        if self.is(Mutant::NoLocalDrain) {
            own.pending = pending.map(|pending| {
                let is_left = !pending.is_local;
                if is_left {
                    Pending { value: pending.value, ..Pending::default() }
                } else {
                    Pending::default()
                }
            });
        }
    }
}
