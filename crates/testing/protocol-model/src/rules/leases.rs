//! The right to serve: leases, the voters that confirm them, and clocks.

use super::{Action, Protocol, WITNESS};
use crate::mutants::Mutant;
use crate::state::{BOTH, Lease, NODES, Node, Stage, State, Voter, only};

/// Ticks for which a lease lasts, by its holder's clock.
const LEASE: u8 = 1;
/// Ticks by which a holder's clock may fall behind during a lease. Voters wait that much longer.
const DRIFT: u8 = 1;

impl Protocol {
    /// Whether `node` may answer reads (I5): it holds a lease, or is the sole member and proposes nothing.
    pub fn may_serve(&self, state: &State, node: usize) -> bool {
        let own = &state.nodes[node];
        let is_serving = own.is_up && own.serving != 0;
        is_serving
            && (own.lease.stage == Stage::Held
                || self.is_sole(state, node)
                || self.is(Mutant::ServeWithoutLease))
    }

    fn is_sole(&self, state: &State, node: usize) -> bool {
        let own = &state.nodes[node];
        own.view.in_sync == only(node)
            && (own.proposed.is_empty() || self.is(Mutant::SoleServerWhileProposing))
    }

    pub(super) fn lease_actions(&self, state: &State, node: usize, actions: &mut Vec<Action>) {
        let own = &state.nodes[node];
        match own.lease.stage {
            Stage::None => {
                // Without clocks, requesting and receiving a lease is a single step.
                let may_ask = self.scope.is_clocked || self.may_confirm(state, node);
                if may_ask && own.serving != 0 && !self.is_sole(state, node) {
                    actions.push(Action::Ask(node));
                }
            }
            Stage::Asked if self.may_confirm(state, node) => {
                actions.push(Action::Confirm { node, with: WITNESS });
                if state.nodes[1 - node].is_up {
                    actions.push(Action::Confirm { node, with: 1 - node });
                }
            }
            Stage::Confirmed => actions.push(Action::Receive(node)),
            _ => {}
        }
    }

    fn may_confirm(&self, state: &State, node: usize) -> bool {
        let is_primary = state.committed.primary as usize == node;
        is_primary && state.nodes[node].serving == state.committed.epoch
    }

    pub(super) fn tick_actions(&self, state: &State, actions: &mut Vec<Action>) {
        let has_lease = |node: &Node| node.lease.stage != Stage::None;
        if !state.nodes.iter().any(has_lease) && state.voters.iter().all(|voter| voter.left == 0) {
            return;
        }
        actions.push(Action::Tick { slow: 0 });
        if !self.scope.is_clocked {
            return;
        }
        let may_slip = |node: &usize| {
            let lease = state.nodes[*node].lease;
            lease.stage != Stage::None && (!lease.has_slipped || self.is(Mutant::ClockStopsInSuspend))
        };
        for node in (0..NODES).filter(may_slip) {
            actions.push(Action::Tick { slow: only(node) });
        }
        if (0..NODES).all(|node| may_slip(&node)) {
            actions.push(Action::Tick { slow: BOTH });
        }
    }

    pub(super) fn restarted_voter(&self) -> Voter {
        let left = if self.is(Mutant::RestartedVoterDoesNotWait) { 0 } else { LEASE + DRIFT };
        Voter { left, epoch: 0 }
    }

    pub(super) fn ask(&self, state: &mut State, node: usize) {
        state.nodes[node].lease = Lease { stage: Stage::Asked, left: LEASE, has_slipped: false };
        if !self.scope.is_clocked {
            self.confirm(state, node, WITNESS);
            self.receive(state, node);
        }
    }

    pub(super) fn confirm(&self, state: &mut State, node: usize, with: usize) {
        let left = if self.is(Mutant::NoDriftMargin) { LEASE } else { LEASE + DRIFT };
        let epoch = state.committed.epoch;
        for voter in [node, with] {
            state.voters[voter] = Voter { left, epoch };
        }
        state.nodes[node].lease.stage = Stage::Confirmed;
    }

    pub(super) fn receive(&self, state: &mut State, node: usize) {
        let lease = &mut state.nodes[node].lease;
        lease.stage = Stage::Held;
        if self.is(Mutant::LeaseFromArrival) {
            lease.left = LEASE;
        }
    }

    pub(super) fn tick(&self, state: &mut State, slow: u8) {
        let ticks = if self.scope.is_clocked { 1 } else { u8::MAX };
        for voter in &mut state.voters {
            voter.left = voter.left.saturating_sub(ticks);
            if voter.left == 0 {
                voter.epoch = 0;
            }
        }
        for (node, lease) in state.nodes.iter_mut().map(|node| &mut node.lease).enumerate() {
            let is_stopped = self.is(Mutant::LeaseFromArrival) && lease.stage != Stage::Held;
            if lease.stage == Stage::None || is_stopped {
                continue;
            }
            if slow & only(node) != 0 {
                lease.has_slipped = true;
                continue;
            }
            lease.left = lease.left.saturating_sub(ticks);
            if lease.left == 0 {
                *lease = Lease::default();
            }
        }
    }
}
