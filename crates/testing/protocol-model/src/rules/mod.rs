//! The protocol's rules, expressed as the actions that they enable.
//!
//! An action is enabled only where the rules allow it; a mutant enables more. A lost message is one that is never
//! delivered, and a lost proposal is one that never commits.

mod data;
mod epochs;
mod failures;
mod leases;
mod tails;

use self::data::send;
use self::failures::lose;
use self::tails::lose_tail;
use super::explorer::Model;
use super::invariants;
use super::mutants::Mutant;
use super::state::{BLOCKS, Config, CopyState, Message, NODES, SmallSet, State};

pub const WITNESS: usize = 2;

/// The bounds of a run.
#[derive(Clone, Copy, Debug)]
pub struct Scope {
    pub blocks: usize,
    pub epochs: u8,
    pub writes: u8,
    pub crashes: u8,
    pub forces: u8,
    /// How often disks may lose acknowledged writes. The watermark detects this.
    pub losses: u8,
    /// How many nodes may lose, while stopped, the end of its chain, which no watermark covers. For scopes of one block.
    pub lost_tails: u8,
    /// Messages that a primary may send per epoch.
    pub messages: u8,
    /// A node's concurrent proposals with unknown outcome, at most two.
    pub proposals: usize,
    /// Leases use drifting clocks. Otherwise they expire at an arbitrary time, but simultaneously for all members.
    pub is_clocked: bool,
    /// Enables planned moves and planned stops.
    pub has_plans: bool,
    /// A restarted node may start with its second newest view of Raft.
    pub has_old_views: bool,
}

/// The protocol within a scope, with at most one rule broken.
pub struct Protocol {
    pub scope: Scope,
    pub mutant: Option<Mutant>,
    /// Check only what harms an initiator: two servers (I5), wrong data (I15).
    pub only_harm: bool,
}

/// One step.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    Write {
        node: usize,
        block: usize,
    },
    Store {
        node: usize,
        block: usize,
    },
    Send {
        node: usize,
        block: usize,
    },
    Copy {
        node: usize,
        block: usize,
    },
    Acknowledge {
        node: usize,
        block: usize,
    },
    Read {
        node: usize,
        block: usize,
    },
    Deliver(Message),
    Propose {
        node: usize,
        config: Config,
    },
    Commit(Config),
    Learn(usize),
    Guess(usize),
    Ask(usize),
    Confirm {
        node: usize,
        with: usize,
    },
    Receive(usize),
    Tick {
        slow: u8,
    },
    Crash(usize),
    Restart(usize),
    /// Restarts with an outdated view of Raft.
    RestartBehind(usize),
    RestartWitness,
    /// The primary records the watermark of acknowledged writes.
    Record(usize),
    /// The disks of a stopped node lose all writes, although they had acknowledged them.
    Lose(usize),
    /// Their cache loses the latest writes, which leaves this value.
    LoseTail {
        node: usize,
        value: u8,
    },
}

impl Model for Protocol {
    type State = State;
    type Action = Action;

    fn first_state(&self) -> State {
        State::first()
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        for node in 0..NODES {
            if state.nodes[node].is_up {
                self.data_actions(state, node, actions);
                self.proposals(state, node, actions);
                self.lease_actions(state, node, actions);
                if state.nodes[node].view != state.committed {
                    actions.push(Action::Learn(node));
                }
                if state.crashes < self.scope.crashes {
                    actions.push(Action::Crash(node));
                }
                if self.may_record(state, node) {
                    actions.push(Action::Record(node));
                }
            } else {
                actions.push(Action::Restart(node));
                if state.nodes[node].known_before.epoch != 0 {
                    actions.push(Action::RestartBehind(node));
                }
                let has_writes = state.nodes[node].disk != [0; BLOCKS];
                if state.is_marked && has_writes && state.losses < self.scope.losses {
                    actions.push(Action::Lose(node));
                }
                self.tail_actions(state, node, actions);
            }
        }
        let restarted = self.restarted_voter();
        if state.crashes < self.scope.crashes && state.voters[WITNESS] != restarted {
            actions.push(Action::RestartWitness);
        }
        self.tick_actions(state, actions);
        let may_commit = |config: &&Config| self.may_commit(state, config);
        actions.extend(state.proposals.iter().filter(may_commit).map(|config| Action::Commit(*config)));
        actions.extend(state.network.iter().map(|message| Action::Deliver(*message)));
    }

    fn next(&self, before: &State, action: Action) -> State {
        let mut state = *before;
        match action {
            Action::Write { node, block } => self.write(&mut state, node, block),
            Action::Store { node, block } => self.store(&mut state, node, block),
            Action::Send { node, block } => {
                let own = &state.nodes[node];
                let value = own.pending[block].value;
                let tag = self.tag(own.serving, value);
                state.nodes[node].pending[block].sent = send(&mut state, node, block, (value, tag));
            }
            Action::Copy { node, block } => {
                let own = &state.nodes[node];
                let data = (own.shown[block], own.tag[block]);
                state.nodes[node].peer[block] = CopyState::Sent(send(&mut state, node, block, data));
            }
            Action::Acknowledge { node, block } => self.acknowledge(&mut state, node, block),
            Action::Read { node, block } => self.read(&mut state, node, block),
            Action::Deliver(message) => self.deliver(&mut state, message),
            Action::Propose { node, config } => self.propose(&mut state, node, config),
            Action::Commit(config) => {
                state.committed = config;
                state.loss_accepted |= config.is_forced;
                if config.is_forced {
                    // The forced primary's losses are accepted.
                    let primary = config.primary as usize;
                    state.is_marked &= state.nodes[primary].disk != [0; BLOCKS];
                    state.lost[primary] = false;
                }
            }
            Action::Learn(node) => self.learn(&mut state, node),
            Action::Guess(node) => state.nodes[node].proposed = SmallSet::default(),
            Action::Ask(node) => self.ask(&mut state, node),
            Action::Confirm { node, with } => self.confirm(&mut state, node, with),
            Action::Receive(node) => self.receive(&mut state, node),
            Action::Tick { slow } => self.tick(&mut state, slow),
            Action::Crash(node) => self.crash(&mut state, node),
            Action::Restart(node) => self.restart(&mut state, node),
            Action::RestartBehind(node) => {
                self.restart(&mut state, node);
                state.nodes[node].view = state.nodes[node].known_before;
            }
            Action::RestartWitness => {
                state.crashes += 1;
                state.voters[WITNESS] = self.restarted_voter();
            }
            Action::Record(_) => state.is_marked = true,
            Action::Lose(node) => lose(&mut state, node),
            Action::LoseTail { node, value } => lose_tail(&mut state, node, value),
        }
        self.normalize(&mut state);
        state
    }

    fn broken(&self, before: &State, action: Action, after: &State) -> Option<&'static str> {
        let broken = invariants::broken(self, before, action, after)?;
        (!self.only_harm || ["I5", "I15"].contains(&broken)).then_some(broken)
    }

    fn landmarks(&self, state: &State) -> u32 {
        invariants::landmarks(self, state)
    }
}

impl Protocol {
    pub fn is(&self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant)
    }

    /// Drops details that no rule would act on, so that states which differ only in them are merged.
    fn normalize(&self, state: &mut State) {
        let state_now = *state;
        if !self.is(Mutant::NoCompareAndSwap) {
            state.proposals.retain(|config| config.epoch == state_now.committed.epoch + 1);
        }
        let keeps_all = [
            Mutant::NoFence,
            Mutant::VolatilePromise,
            Mutant::AcceptReordered,
            Mutant::OldAckCounts,
            Mutant::GiveBackOfAnyEpoch,
        ];
        if keeps_all.iter().any(|mutant| self.is(*mutant)) {
            return;
        }
        state.network.retain(|message| match *message {
            Message::Data { to, epoch, sequence, .. } => {
                self.takes(&state_now.nodes[to as usize], epoch, sequence)
            }
            Message::Ack { to, epoch, sequence } => {
                let own = &state_now.nodes[to as usize];
                own.serving == epoch
                    && (0..BLOCKS).any(|block| {
                        let pending = own.pending[block];
                        let completes = pending.sent == sequence && pending.value != 0 && !pending.is_remote;
                        completes || own.peer[block] == CopyState::Sent(sequence)
                    })
            }
            Message::GiveBack { epoch } => state_now.voters.iter().any(|voter| voter.epoch == epoch),
        });
    }
}
