//! A model of one host's paths to one block (I26).
//!
//! The host writes through any open path, one write at a time. It may close a path at any moment, and then goes on without an
//! answer. Writes and the answers to probes take any time, as through a paused node or a slow link. A lost connection between
//! the nodes is a closed path too. The serving node may change, and the next one remembers nothing.

use crate::explorer::{Model, explore};

const PATHS: usize = 2;
const WRITES: usize = 3;
/// Each probe begins a generation.
const GENERATIONS: u8 = 5;

struct Paths(Option<Mutant>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mutant {
    /// A write begins without a probe.
    NotFenced,
    /// The next serving node assumes that no path has written.
    FenceEndsWithFailover,
    /// A write does not wait for one that has begun.
    WritesOvertake,
    /// A probe confirms its path as of the answer's arrival.
    ConfirmedOnArrival,
}

#[derive(Clone, Copy, Default, Hash, PartialEq, Eq)]
struct State {
    /// In the host's order, with their paths.
    writes: [(Stage, usize); WRITES],
    paths: [Path; PATHS],
    generation: u8,
    /// The generation in which the serving node took over.
    horizon: u8,
    /// The number of the write that the block holds.
    block: Option<usize>,
}

#[derive(Clone, Copy, Default, Hash, PartialEq, Eq)]
enum Stage {
    #[default]
    Unsent,
    Sent,
    Writing,
    Ended,
}

#[derive(Clone, Copy, Default, Hash, PartialEq, Eq)]
struct Path {
    is_closed: bool,
    confirmed: u8,
    /// The generation of its probe, and whether the host has acknowledged it.
    probe: Option<(u8, bool)>,
    /// The generation in which its newest write began.
    written: u8,
}

#[derive(Clone, Copy, Debug)]
enum Action {
    Send {
        write: usize,
        path: usize,
    },
    Close(usize),
    Probe(usize),
    Acknowledge(usize),
    Confirm(usize),
    Begin(usize),
    Land(usize),
    Refuse(usize),
    /// Writes that have begun are settled. Those that have not may still reach the next serving node.
    FailOver,
}

impl Paths {
    fn may_begin(&self, state: &State, path: usize) -> bool {
        let others = (0..PATHS).filter(|other| *other != path).map(|other| state.paths[other].written);
        let is_confirmed = state.paths[path].confirmed > others.fold(state.horizon, u8::max);
        let is_alone = state.writes.iter().all(|(stage, of)| *stage != Stage::Writing || *of == path);
        (is_confirmed || self.0 == Some(Mutant::NotFenced))
            && (is_alone || self.0 == Some(Mutant::WritesOvertake))
    }
}

impl Model for Paths {
    type State = State;
    type Action = Action;

    fn first_state(&self) -> State {
        State { generation: 1, paths: [Path { confirmed: 1, ..Path::default() }; PATHS], ..State::default() }
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        let open = || (0..PATHS).filter(|path| !state.paths[*path].is_closed);
        let mut is_host_free = true;
        for (write, (stage, path)) in state.writes.into_iter().enumerate() {
            match stage {
                Stage::Unsent if is_host_free => {
                    actions.extend(open().map(|path| Action::Send { write, path }))
                }
                Stage::Sent if self.may_begin(state, path) => {
                    actions.extend([Action::Begin(write), Action::Refuse(write)]);
                }
                Stage::Sent => actions.push(Action::Refuse(write)),
                Stage::Writing => actions.push(Action::Land(write)),
                Stage::Unsent | Stage::Ended => {}
            }
            is_host_free &= stage == Stage::Ended || stage != Stage::Unsent && state.paths[path].is_closed;
        }
        actions.extend(open().map(Action::Close).chain([Action::FailOver]));
        for (number, path) in state.paths.iter().enumerate() {
            actions.extend(match path.probe {
                None => (state.generation < GENERATIONS).then_some(Action::Probe(number)),
                Some((_, false)) => (!path.is_closed).then_some(Action::Acknowledge(number)),
                Some((_, true)) => Some(Action::Confirm(number)),
            });
        }
    }

    fn next(&self, before: &State, action: Action) -> State {
        let mut state = *before;
        match action {
            Action::Send { write, path } => state.writes[write] = (Stage::Sent, path),
            Action::Close(path) => state.paths[path].is_closed = true,
            Action::Probe(path) => {
                state.generation += 1;
                state.paths[path].probe = Some((state.generation, false));
            }
            Action::Acknowledge(path) => state.paths[path].probe.iter_mut().for_each(|probe| probe.1 = true),
            Action::Confirm(path) => {
                let sent = state.paths[path].probe.take().map_or(0, |(generation, _)| generation);
                let is_late = self.0 == Some(Mutant::ConfirmedOnArrival);
                state.paths[path].confirmed = if is_late { state.generation + 1 } else { sent };
            }
            Action::Begin(write) => {
                state.writes[write].0 = Stage::Writing;
                state.paths[state.writes[write].1].written = state.generation;
            }
            Action::Land(write) => (state.writes[write].0, state.block) = (Stage::Ended, Some(write)),
            Action::Refuse(write) => state.writes[write].0 = Stage::Ended,
            Action::FailOver => {
                let begun = state.writes.iter_mut().filter(|(stage, _)| *stage == Stage::Writing);
                begun.for_each(|write| write.0 = Stage::Ended);
                state.paths.iter_mut().for_each(|path| path.written = 0);
                if self.0 != Some(Mutant::FenceEndsWithFailover) {
                    state.horizon = state.generation;
                }
            }
        }
        state
    }

    fn broken(&self, before: &State, _: Action, after: &State) -> Option<&'static str> {
        (after.block < before.block).then_some("I26")
    }

    /// The host has changed its path twice, and the last write has landed.
    fn landmarks(&self, state: &State) -> u32 {
        u32::from(state.block == Some(WRITES - 1) && state.writes.map(|(_, path)| path) == [0, 1, 0])
    }
}

#[test]
fn an_abandoned_write_never_lands_on_a_newer_one() {
    let report = explore(&Paths(None), usize::MAX);
    println!("paths: {} states, {} steps", report.states, report.steps);
    assert_eq!(report.violation.map(|violation| format!("{:?}", violation.trace)), None);
    assert_eq!(report.landmarks, 1);
}

#[test]
fn every_rule_of_the_fence_is_needed() {
    use Mutant::*;
    for mutant in [NotFenced, FenceEndsWithFailover, WritesOvertake, ConfirmedOnArrival] {
        let violation = explore(&Paths(Some(mutant)), usize::MAX).violation;
        println!("{mutant:?}: {:?}", violation.expect("a late write").trace);
    }
}
