//! Power cuts in which a node loses the end of its chain, and the comparison that keeps the longer one (I27).
//!
//! With one block, a later write has a greater value, so the value on a disk stands for the length of its chain. I27 presumes that
//! both members return. A node that has lost its tail therefore never gives up on its peer here.

use super::{Action, Protocol};
use crate::mutants::Mutant;
use crate::state::{BLOCKS, BOTH, CopyState, Message, State, only};

impl Protocol {
    pub(super) fn tail_actions(&self, state: &State, node: usize, actions: &mut Vec<Action>) {
        let has_other_copy = state.committed.in_sync == BOTH && state.proposals.is_empty();
        if has_other_copy && state.lost_tails.count_ones() < self.scope.lost_tails.into() {
            let earlier = (0..state.nodes[node].disk[0])
                .filter(|value| state.stored[*value as usize] & only(node) != 0);
            actions.extend(earlier.map(|value| Action::LoseTail { node, value }));
        }
    }

    /// Whether a member that has not served yet must neither overwrite nor exclude its peer. A primary compares the chains, and the
    /// other member waits for that.
    pub(super) fn is_shorter(&self, state: &State, node: usize) -> bool {
        let (own, peer) = (&state.nodes[node], &state.nodes[1 - node]);
        let has_served = own.peer[0] == CopyState::Yes || own.pending[0].value != 0;
        let has_lost_tail = state.lost_tails & only(node) != 0;
        let is_shorter = match own.view.primary as usize == node {
            true => !has_served && (peer.is_up || has_lost_tail) && own.disk[0] < peer.disk[0],
            false => has_lost_tail,
        };
        self.scope.lost_tails > 0
            && own.view.in_sync == BOTH
            && is_shorter
            && !self.is(Mutant::ShorterChainWins)
    }

    /// Whether a lost tail has left replicas unequal that a move, a stop or a resync had found equal. Their versions show that.
    pub(super) fn has_unequal_tails(&self, state: &State) -> bool {
        state.lost_tails > 0
            && state.nodes[0].disk != state.nodes[1].disk
            && !self.is(Mutant::LostTailSettled)
    }
}

/// Takes a node's disk back to `value`, and drops the data in flight to it. The next stream reveals what it lacks.
pub(super) fn lose_tail(state: &mut State, node: usize, value: u8) {
    state.lost_tails |= only(node);
    state.nodes[node].disk[0] = value;
    state.nodes[1 - node].peer = [CopyState::No; BLOCKS];
    state.network.retain(|message| !matches!(message, Message::Data { to, .. } if *to as usize == node));
}
