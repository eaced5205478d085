//! The proposer's state: tracks commands from submission to decision.
//!
//! Invariant: a command that is not safe to propose twice is sent to one leader only. It is resent only when the first
//! attempt is known to have had no effect.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::message::{ProposalId, encode_entry};
use super::{Effect, MAX_PROPOSALS, ProposalError};
use crate::raft::{Leadership, LogPosition, MAX_ENTRY_BYTES, MemberId};
use crate::state::{Command, ControlState, Outcome, Rejection};
use gemel_message::Message;

/// The pending commands of this process.
pub(super) struct Proposals {
    incarnation: u64,
    last_number: u64,
    open: BTreeMap<u64, PendingProposal>,
    /// Log index and number of each proposal that this member appended to its own log as leader.
    placed: BTreeSet<(u64, u64)>,
}

struct PendingProposal {
    entry: Vec<u8>,
    is_repeatable: bool,
    /// The format that the state must have before this is sent.
    format: u32,
    deadline_ms: u64,
    not_before_ms: u64,
    phase: Phase,
    /// Number of leaders that were sent the command and have not reported that it had no effect.
    handed_out: u32,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// Waiting to be sent to the leader.
    Waiting,
    /// Sent to this leader.
    Sent(MemberId),
    /// Appended to this member's log while it was leader.
    Placed(LogPosition),
}

impl Proposals {
    pub(super) fn new(incarnation: u64) -> Self {
        Self { incarnation, last_number: 0, open: BTreeMap::new(), placed: BTreeSet::new() }
    }

    pub(super) fn open(&mut self, now_ms: u64, command: &Command, effects: &mut VecDeque<Effect>) -> u64 {
        self.last_number += 1;
        let number = self.last_number;
        let entry = encode_entry(ProposalId { life: self.incarnation, number }, command);
        let mut refuse = |error| effects.push_back(Effect::Decided { number, result: Err(error) });
        if entry.len() > MAX_ENTRY_BYTES {
            refuse(ProposalError::TooLarge);
        } else if self.open.len() >= MAX_PROPOSALS {
            refuse(ProposalError::NotProposed);
        } else {
            let open = PendingProposal {
                entry,
                is_repeatable: is_repeatable(command),
                format: if matches!(command, Command::RaiseFormat { .. }) { 0 } else { command.format() },
                deadline_ms: now_ms + PROPOSAL_TIMEOUT_MS,
                not_before_ms: now_ms,
                phase: Phase::Waiting,
                handed_out: 0,
            };
            self.open.insert(number, open);
        }
        number
    }

    /// Rejects a command that neither the local state nor any newer one allows.
    pub(super) fn reject(&mut self, rejection: Rejection, effects: &mut VecDeque<Effect>) -> u64 {
        self.last_number += 1;
        let (number, result) = (self.last_number, Err(ProposalError::Rejected(rejection)));
        effects.push_back(Effect::Decided { number, result });
        number
    }

    pub(super) fn is_open(&self, number: u64) -> bool {
        self.open.contains_key(&number)
    }

    /// The entries to send to this leader. A new member sends none until it has received the state, and so knows its format.
    pub(super) fn send_due(&mut self, now_ms: u64, leader: MemberId, state: &ControlState) -> Vec<Vec<u8>> {
        let Some(format) = state.cluster().map(|_| state.format()) else { return Vec::new() };
        let is_due = |open: &&mut PendingProposal| {
            open.phase == Phase::Waiting && open.not_before_ms <= now_ms && open.format <= format
        };
        let send = |open: &mut PendingProposal| {
            open.phase = Phase::Sent(leader);
            open.handed_out += 1;
            open.entry.clone()
        };
        self.open.values_mut().filter(is_due).map(send).collect()
    }

    /// Handles a leader's refusal of a proposal.
    pub(super) fn handle_not_proposed(&mut self, now_ms: u64, proposal: ProposalId, leader: MemberId) {
        let open = self.open.get_mut(&proposal.number).filter(|_| proposal.life == self.incarnation);
        let Some(open) = open.filter(|open| open.phase == Phase::Sent(leader)) else { return };
        open.handed_out -= 1;
        open.phase = Phase::Waiting;
        open.not_before_ms = now_ms + RETRY_MS;
    }

    pub(super) fn handle_placed(&mut self, proposal: ProposalId, place: LogPosition) {
        if let Some(open) = self.open.get_mut(&proposal.number) {
            open.phase = Phase::Placed(place);
            self.placed.insert((place.index, proposal.number));
        }
    }

    /// A snapshot has replaced log entries, so it is unknown whether this member's appended proposals were among them.
    pub(super) fn handle_restored(&mut self) {
        self.placed.clear();
    }

    /// Handles an entry that was applied on this member.
    pub(super) fn handle_applied(
        &mut self,
        proposal: ProposalId,
        place: LogPosition,
        result: Result<Outcome, Rejection>,
        effects: &mut VecDeque<Effect>,
    ) {
        if proposal.life == self.incarnation && self.open.remove(&proposal.number).is_some() {
            let result = result.map_err(ProposalError::Rejected);
            effects.push_back(Effect::Decided { number: proposal.number, result });
        }
        // A proposal whose index holds another entry is lost.
        while let Some((index, number)) =
            self.placed.first().copied().filter(|(index, _)| *index <= place.index)
        {
            self.placed.pop_first();
            if let Some(open) = self.open.get_mut(&number)
                && matches!(open.phase, Phase::Placed(lost) if lost.index == index)
            {
                open.handed_out -= 1;
                open.phase = Phase::Waiting;
            }
        }
    }

    /// Resends repeatable commands to the new leader immediately.
    pub(super) fn handle_leadership(&mut self, before: Leadership, now: Leadership) {
        if (before.term, before.leader) == (now.term, now.leader) {
            return;
        }
        for open in self.open.values_mut().filter(|open| open.is_repeatable) {
            open.phase = Phase::Waiting;
        }
    }

    /// Fails the proposals that have timed out, or all of them after a log failure.
    pub(super) fn expire(&mut self, now_ms: u64, failure: Option<&Message>, effects: &mut VecDeque<Effect>) {
        let is_over = |open: &PendingProposal| failure.is_some() || now_ms >= open.deadline_ms;
        let over = self.open.iter().filter(|(_, open)| is_over(open)).map(|(number, _)| *number);
        for number in over.collect::<Vec<_>>() {
            let Some(open) = self.open.remove(&number) else { continue };
            let error = match failure {
                _ if open.handed_out > 0 => ProposalError::Unknown,
                Some(reason) => ProposalError::Failed(reason.clone()),
                None => ProposalError::NotProposed,
            };
            effects.push_back(Effect::Decided { number, result: Err(error) });
        }
    }
}

/// Whether a late duplicate of the command has no further effect.
fn is_repeatable(command: &Command) -> bool {
    match command {
        // Compare-and-swap on the epoch.
        Command::BeginEpoch { .. } | Command::ForcePrimary { .. } => true,
        // Compare-and-swap on the revision.
        Command::SaveReservations { expected_revision, .. } => expected_revision.is_some(),
        // These only increase a value, use a number that is never reused, restate a fact, or are corrected within a
        // minute.
        Command::RecordWatermarks { .. }
        | Command::SetPortals { .. }
        | Command::VolumePurged { .. }
        | Command::CreateCluster { .. }
        | Command::AddNode { .. }
        | Command::SealSecrets { .. }
        | Command::RaiseFormat { .. } => true,
        _ => false,
    }
}

/// Covers an election, a lease period and a margin.
const PROPOSAL_TIMEOUT_MS: u64 = 10_000;
/// Delay before retrying with a leader that refused a proposal.
const RETRY_MS: u64 = 100;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::ClusterUuid;

    #[test]
    fn a_proposal_of_a_new_member_waits_for_the_state_and_its_format() {
        let (name, uuid) = ("demo".parse().unwrap(), ClusterUuid([7; 16]));
        let create = Command::CreateCluster { name, uuid, created_unix_ms: 1 };
        let founded = |format| ControlState::in_format(format).beginning_with([create.clone()]).unwrap();
        let mut proposals = Proposals::new(1);
        proposals.open(0, &Command::SetRebalance { is_on: true }, &mut VecDeque::new());
        let states = [ControlState::new(), founded(22), founded(23)];
        assert_eq!(states.map(|state| proposals.send_due(0, MemberId(1), &state).len()), [0, 0, 1]);
    }
}
