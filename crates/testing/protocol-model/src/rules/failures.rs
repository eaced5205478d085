//! Crashes, restarts, and disks that lose writes.

use super::Protocol;
use crate::mutants::Mutant;
use crate::state::{BLOCKS, BOTH, Config, CopyState, Message, SmallSet, State, Voter};

impl Protocol {
    /// Whether a serving primary has settled all blocks and has an acknowledged write to record in the watermark.
    pub(super) fn may_record(&self, state: &State, node: usize) -> bool {
        let own = &state.nodes[node];
        let is_settled = (0..self.scope.blocks).all(|block| self.is_settled(state, node, block));
        let is_present = own.serving != 0 && own.serving == state.committed.epoch;
        self.scope.losses > 0 && !state.is_marked && is_present && is_settled && own.shown != [0; BLOCKS]
    }

    /// Whether a node is behind the watermark. Such a node neither serves nor takes over.
    pub(super) fn has_lost(&self, state: &State, node: usize) -> bool {
        state.lost[node] && !self.is(Mutant::LostTailServed)
    }

    /// Whether a primary may send to its replica. A replica that has lost completed writes gets nothing until it has
    /// left the in-sync set, because new data would move its newest version past the watermark.
    pub(super) fn may_feed(&self, state: &State, node: usize) -> bool {
        let is_behind = state.lost[1 - node] && state.nodes[node].view.in_sync == BOTH;
        !is_behind || self.is(Mutant::BehindReplicaFed)
    }

    pub(super) fn crash(&self, state: &mut State, node: usize) {
        state.crashes += 1;
        state.voters[node] = Voter::default();
        let own = &mut state.nodes[node];
        own.is_up = false;
        own.stop_serving();
        own.view = Config::default();
        own.proposed = SmallSet::default();
        if self.is(Mutant::VolatilePromise) {
            own.promised = 0;
            own.last_received = 0;
        }
    }

    pub(super) fn restart(&self, state: &mut State, node: usize) {
        state.voters[node] = self.restarted_voter();
        let own = &mut state.nodes[node];
        own.is_up = true;
        if self.scope.has_old_views {
            own.incarnation += 1;
            own.promised_before = own.promised;
        }
    }
}

/// Erases a node's disks and the data in flight to it. The next stream reveals what it lacks.
pub(super) fn lose(state: &mut State, node: usize) {
    state.losses += 1;
    state.lost[node] = true;
    state.nodes[node].disk = [0; BLOCKS];
    state.nodes[node].tag = [0; BLOCKS];
    state.nodes[1 - node].peer = [CopyState::No; BLOCKS];
    let peers = |message: &Message| !matches!(message, Message::Data { to, .. } if *to as usize == node);
    state.network.retain(peers);
}
