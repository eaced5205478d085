//! Writes, reads and copies, and the stream that carries them.

use super::{Action, Protocol};
use crate::mutants::Mutant;
use crate::state::{BLOCKS, BOTH, CopyState, Message, Node, Pending, State, Voter, only};

impl Protocol {
    /// Whether the block is the same on all replicas in the set, so that it may be read and written.
    pub fn is_settled(&self, state: &State, node: usize, block: usize) -> bool {
        let own = &state.nodes[node];
        own.view.in_sync == only(node) || own.peer[block] == CopyState::Yes
    }

    pub(super) fn data_actions(&self, state: &State, node: usize, actions: &mut Vec<Action>) {
        let own = &state.nodes[node];
        let is_alone = own.view.in_sync == only(node);
        let has_capacity = own.sequence < self.scope.messages && !state.network.is_full();
        let may_send = own.serving != 0 && has_capacity && self.may_feed(state, node);
        for block in 0..self.scope.blocks {
            let pending = own.pending[block];
            if pending.value != 0 && !pending.is_local {
                actions.push(Action::Store { node, block });
            }
            if own.serving == 0 {
                continue;
            }
            let is_settled = self.is_settled(state, node, block);
            if pending.value == 0 && is_settled && state.next_value <= self.scope.writes {
                actions.push(Action::Write { node, block });
            }
            let is_mirrored = !is_alone || own.peer[block] != CopyState::No;
            if pending.value != 0 && pending.sent == 0 && may_send && is_mirrored {
                actions.push(Action::Send { node, block });
            }
            // A block is copied under its range lock, never past a write in flight.
            let is_locked = pending.value != 0 && !self.is(Mutant::ResyncPassesWrite);
            if own.peer[block] != CopyState::Yes && may_send && !is_locked && !self.is_shorter(state, node) {
                actions.push(Action::Copy { node, block });
            }
            if self.may_acknowledge(own, node, pending) {
                actions.push(Action::Acknowledge { node, block });
            }
            if is_settled && self.may_serve(state, node) {
                let mut read = *state;
                self.read(&mut read, node, block);
                if read != *state {
                    actions.push(Action::Read { node, block });
                }
            }
        }
    }

    /// I1, I2: the write is durable locally, and either durable on the peer or the committed set is solo and no larger
    /// set is proposed.
    fn may_acknowledge(&self, own: &Node, node: usize, pending: Pending) -> bool {
        let proposes = |in_sync: u8| own.proposed.iter().any(|config| config.in_sync == in_sync);
        let may_be_alone = own.view.in_sync == only(node)
            && (!proposes(BOTH) || self.is(Mutant::AcknowledgeAloneWhileExpanding));
        let is_enough = pending.is_remote
            || may_be_alone
            || self.is(Mutant::AcknowledgeLocally)
            || (self.is(Mutant::AcknowledgeOnProposal) && proposes(only(node)));
        pending.is_local && is_enough
    }

    pub(super) fn write(&self, state: &mut State, node: usize, block: usize) {
        let value = state.next_value;
        state.next_value += 1;
        self.observe(state, node, block);
        state.oracles[block].invoked(value);
        state.nodes[node].pending[block] = Pending { value, ..Pending::default() };
    }

    pub(super) fn store(&self, state: &mut State, node: usize, block: usize) {
        let own = &mut state.nodes[node];
        let value = own.pending[block].value;
        own.disk[block] = value;
        own.tag[block] = self.tag(own.serving, value);
        own.pending[block].is_local = true;
        if own.serving == 0 {
            own.pending[block] = Pending::default();
        }
        state.stored[value as usize] |= only(node);
    }

    pub(super) fn acknowledge(&self, state: &mut State, node: usize, block: usize) {
        let own = &mut state.nodes[node];
        let pending = std::mem::take(&mut own.pending[block]);
        own.shown[block] = pending.value;
        let is_alone = own.view.in_sync == only(node) && !pending.is_remote;
        if is_alone && !self.is(Mutant::CopyNotInvalidated) {
            own.peer[block] = CopyState::No;
        }
        state.oracles[block].acknowledged(pending.value);
    }

    pub(super) fn read(&self, state: &mut State, node: usize, block: usize) {
        self.observe(state, node, block);
        state.oracles[block].read(self.readable(state, node, block));
    }

    /// What a read of the block returns.
    pub fn readable(&self, state: &State, node: usize, block: usize) -> u8 {
        let own = &state.nodes[node];
        if self.is(Mutant::ReadInFlight) { own.disk[block] } else { own.shown[block] }
    }

    fn observe(&self, state: &mut State, node: usize, block: usize) {
        if state.committed.primary as usize == node {
            let own = state.nodes[node].pending[block].value;
            state.oracles[block].served_by_holder_of(own);
        }
    }

    pub(super) fn deliver(&self, state: &mut State, message: Message) {
        match message {
            Message::Data { to, epoch, sequence, block, value, tag } => {
                self.deliver_data(state, (to as usize, epoch, sequence), block as usize, (value, tag));
            }
            Message::Ack { to, epoch, sequence } => {
                let own = &mut state.nodes[to as usize];
                let is_present = own.serving == epoch || self.is(Mutant::OldAckCounts);
                if !own.is_up || own.serving == 0 || !is_present {
                    return;
                }
                for block in 0..BLOCKS {
                    if own.pending[block].value != 0 && own.pending[block].sent == sequence {
                        own.pending[block].is_remote = true;
                    }
                    if own.peer[block] == CopyState::Sent(sequence) {
                        own.peer[block] = CopyState::Yes;
                    }
                }
            }
            Message::GiveBack { epoch } => {
                let is_it = |voter: &&mut Voter| {
                    voter.epoch == epoch || (voter.epoch != 0 && self.is(Mutant::GiveBackOfAnyEpoch))
                };
                state.voters.iter_mut().filter(is_it).for_each(|voter| *voter = Voter::default());
            }
        }
    }

    /// I6, I7, I11, I12: data is stored in order, unchanged, never from an older epoch, and only after older local
    /// writes have ended.
    fn deliver_data(
        &self,
        state: &mut State,
        (to, epoch, sequence): (usize, u8, u8),
        block: usize,
        (value, tag): (u8, u8),
    ) {
        let own = &mut state.nodes[to];
        if !own.is_up || own.serving >= epoch || !self.takes(own, epoch, sequence) {
            return;
        }
        if epoch >= own.promised {
            own.promised = epoch;
            own.last_received = sequence;
            own.ever_promised = own.ever_promised.max(epoch);
        }
        if own.serving != 0 {
            self.demote(own);
        }
        if self.is(Mutant::BehindReplicaFed) {
            state.lost[to] = false;
        }
        let own = &mut state.nodes[to];
        if !self.is(Mutant::NewestTagWins) || tag > own.tag[block] {
            own.disk[block] = value;
            own.tag[block] = tag;
            state.stored[value as usize] |= only(to);
        }
        state.network.insert(Message::Ack { to: 1 - to as u8, epoch, sequence });
    }

    /// Whether a replica accepts data with this epoch and sequence number.
    pub(super) fn takes(&self, own: &Node, epoch: u8, sequence: u8) -> bool {
        let is_in_order = sequence > own.last_received
            || (self.is(Mutant::AcceptReordered) && sequence != own.last_received);
        epoch > own.promised
            || (epoch == own.promised && is_in_order)
            || (epoch < own.promised && self.is(Mutant::NoFence))
    }

    /// Tags order versions. They are tracked only for the mutant that compares them.
    pub(super) fn tag(&self, epoch: u8, value: u8) -> u8 {
        if self.is(Mutant::NewestTagWins) { epoch * 8 + value } else { 0 }
    }
}

/// Sends a block to the peer and returns the sequence number.
pub(super) fn send(state: &mut State, node: usize, block: usize, (value, tag): (u8, u8)) -> u8 {
    let own = &mut state.nodes[node];
    own.sequence += 1;
    let (epoch, sequence) = (own.serving, own.sequence);
    let (to, block) = (1 - node as u8, block as u8);
    state.network.insert(Message::Data { to, epoch, sequence, block, value, tag });
    sequence
}
