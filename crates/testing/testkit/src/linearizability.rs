//! Checks whether a history of concurrent operations on one object is linearizable, that is, equivalent to a sequential
//! order that respects real time.
//!
//! The object is a register (one sector), or any implementation of [`Step`]. An operation with an unknown outcome (its
//! caller was dropped, or the node crashed) takes effect at most once. The checker walks the history in time order and
//! keeps the set of all possible states, so it handles long histories if few operations overlap.

use std::collections::VecDeque;
use std::hash::Hash;

use foldhash::HashMap;

/// One operation on an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Event<A = Action> {
    /// When it was called, on a strictly increasing clock.
    pub called: u64,
    /// When it ended. If its outcome is unknown, the last time at which it could take effect.
    pub ended: u64,
    /// What it did.
    pub action: A,
    /// Whether it may have had no effect.
    pub is_optional: bool,
}

/// The atomic effect of an operation and its observed outcome on an object.
pub trait Step {
    /// The state of the object.
    type State: Clone + Eq + Hash;

    /// The state after this operation, or `None` if its outcome is impossible in `state`.
    fn apply(&self, state: &Self::State) -> Option<Self::State>;

    /// Whether it changes no state. The checker then has far fewer orders to try.
    fn is_read(&self) -> bool {
        false
    }
}

/// An operation on a register.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Wrote this value.
    Write(u64),
    /// Read this value.
    Read(u64),
    /// Atomically read `from` and wrote `to`.
    Exchange {
        /// The value before.
        from: u64,
        /// The value after.
        to: u64,
    },
    /// Read a value other than this one.
    Differs(u64),
}

impl Step for Action {
    type State = u64;

    fn apply(&self, value: &u64) -> Option<u64> {
        match *self {
            Self::Write(written) => Some(written),
            Self::Read(seen) => (seen == *value).then_some(seen),
            Self::Exchange { from, to } => (from == *value).then_some(to),
            Self::Differs(other) => (other != *value).then_some(*value),
        }
    }

    fn is_read(&self) -> bool {
        matches!(self, Self::Read(_) | Self::Differs(_))
    }
}

/// Whether `events`, given in any order, are linearizable from the state `initial`.
pub fn is_linearizable<A: Step>(initial: A::State, events: &[Event<A>]) -> bool {
    first_contradiction(initial, events).is_none()
}

/// The index of the first event at whose end the history is no longer linearizable.
///
/// # Panics
/// When more than 128 operations are open at a time.
pub fn first_contradiction<A: Step>(initial: A::State, events: &[Event<A>]) -> Option<usize> {
    let mut endpoints = Vec::with_capacity(2 * events.len());
    for (index, event) in events.iter().enumerate() {
        endpoints.push((event.called, false, index));
        endpoints.push((event.ended, true, index));
    }
    endpoints.sort_unstable();
    let mut worlds = PossibleStates::new(initial);
    for (_, is_end, index) in endpoints {
        if !is_end {
            worlds.open(index, events[index].is_optional);
        } else if !worlds.close(events, index) {
            return Some(index);
        }
    }
    None
}

/// All states that are possible at one point in the history.
struct PossibleStates<S> {
    /// Key: the mandatory open operations that have taken effect (a bit per slot of `open`), and the state. Value: the
    /// sets of optional operations that can lead there. Only minimal sets are kept: an optional operation may still
    /// take effect later or never, so a superset explains nothing that its subset does not.
    explained: HashMap<(u128, S), Vec<u128>>,
    /// Operations that have been called and have not ended.
    open: Vec<Option<usize>>,
    /// Slots of the operations that may never take effect.
    optional: u128,
    /// Slots of the operations called since `explained` was last extended. It already covers the effects of all other
    /// open operations, and ending an operation does not change that.
    untried: u128,
}

impl<S: Clone + Eq + Hash> PossibleStates<S> {
    fn new(initial: S) -> Self {
        let explained = HashMap::from_iter([((0, initial), vec![0])]);
        Self { explained, open: Vec::new(), optional: 0, untried: 0 }
    }

    fn open(&mut self, index: usize, is_optional: bool) {
        let free = self.open.iter().position(Option::is_none);
        let place = free.unwrap_or_else(|| {
            self.open.push(None);
            self.open.len() - 1
        });
        assert!(place < 128, "more operations at a time than this can follow");
        self.open[place] = Some(index);
        self.optional |= u128::from(is_optional) << place;
        self.untried |= 1 << place;
    }

    /// Ends an operation. Returns whether the history is still linearizable.
    fn close<A: Step<State = S>>(&mut self, events: &[Event<A>], index: usize) -> bool {
        self.take_effect(events);
        let place = self.open.iter().position(|open| *open == Some(index)).expect("it was called before");
        self.open[place] = None;
        let (bit, is_optional) = (1 << place, events[index].is_optional);
        self.optional &= !bit;
        for ((done, state), sets) in std::mem::take(&mut self.explained) {
            if is_optional || done & bit != 0 {
                let minimal = self.explained.entry((done & !bit, state)).or_default();
                for others in sets {
                    add_minimal(minimal, others & !bit);
                }
            }
        }
        !self.explained.is_empty()
    }

    /// Adds the states that result if open operations take effect now.
    fn take_effect<A: Step<State = S>>(&mut self, events: &[Event<A>]) {
        let untried = std::mem::take(&mut self.untried);
        if untried == 0 {
            return;
        }
        // The last field holds the slots that remain to be tried.
        let mut fresh: VecDeque<(u128, S, u128, u128)> = VecDeque::new();
        let reads =
            self.open.iter().enumerate().filter_map(|(place, index)| Some((place, &events[(*index)?])));
        let reads = Vec::from_iter(reads.filter(|(_, event)| event.action.is_read() && !event.is_optional));
        // A read takes effect as soon as it can, because a later time explains nothing more.
        let with_reads = |done: u128, state: &S| {
            let possible = reads.iter().filter(|(_, read)| read.action.apply(state).is_some());
            possible.fold(done, |done, (place, _)| done | 1 << place)
        };
        for ((before, state), sets) in std::mem::take(&mut self.explained) {
            let done = with_reads(before, &state);
            let places = if done == before { untried } else { u128::MAX };
            for others in sets {
                self.add(done, &state, others);
                fresh.push_back((done, state.clone(), others, places));
            }
        }
        while let Some((done, state, others, places)) = fresh.pop_front() {
            for place in 0..self.open.len() {
                let bit = 1 << place;
                let is_to_be_tried = places & !(done | others) & bit != 0;
                let Some(index) = self.open[place].filter(|_| is_to_be_tried) else { continue };
                let Some(after) = events[index].action.apply(&state) else { continue };
                let is_optional = self.optional & bit != 0;
                let (done, others) = if is_optional { (done, others | bit) } else { (done | bit, others) };
                let done = with_reads(done, &after);
                if self.add(done, &after, others) {
                    fresh.push_back((done, after, others, u128::MAX));
                }
            }
        }
    }

    /// Adds a state. Returns false if a known state already subsumes it.
    fn add(&mut self, done: u128, state: &S, others: u128) -> bool {
        add_minimal(self.explained.entry((done, state.clone())).or_default(), others)
    }
}

/// Adds a set to the minimal sets, unless a subset of it is present.
fn add_minimal(minimal: &mut Vec<u128>, others: u128) -> bool {
    if minimal.iter().any(|known| known & others == *known) {
        return false;
    }
    minimal.retain(|known| known & others != others);
    minimal.push(others);
    true
}

#[cfg(test)]
mod tests {
    use super::Action::{Differs, Exchange, Read, Write};
    use super::*;

    fn event(called: u64, ended: u64, action: Action) -> Event {
        Event { called, ended, action, is_optional: false }
    }

    fn lost(called: u64, ended: u64, action: Action) -> Event {
        Event { is_optional: true, ..event(called, ended, action) }
    }

    #[test]
    fn overlapping_writes_may_land_in_either_order_but_only_one() {
        let writes = [event(1, 5, Write(10)), event(2, 6, Write(20))];
        for last in [10, 20] {
            assert!(is_linearizable(0, &[writes[0], writes[1], event(7, 8, Read(last))]));
        }
        let flip = [writes[0], writes[1], event(7, 8, Read(10)), event(9, 10, Read(20))];
        assert!(!is_linearizable(0, &flip));
    }

    #[test]
    fn many_concurrent_reads_are_checked_without_trying_their_orders() {
        let reads = (0..60).map(|number| event(2 + number, 100 + number, Read(5 * (number % 2))));
        let mut events = Vec::from_iter(reads.chain([event(1, 200, Write(5))]));
        assert!(is_linearizable(0, &events));
        events.push(event(170, 171, Read(0)));
        assert!(!is_linearizable(0, &events));
    }

    #[test]
    fn stale_and_premature_reads_are_found() {
        assert!(!is_linearizable(0, &[event(1, 2, Write(5)), event(3, 4, Read(0))]));
        assert!(!is_linearizable(0, &[event(1, 2, Read(5)), event(3, 4, Write(5))]));
        assert!(is_linearizable(0, &[event(1, 4, Write(5)), event(2, 3, Read(0))]));
        // Seen, then unseen again.
        let history = [event(1, 9, Write(5)), event(2, 3, Read(5)), event(4, 5, Read(0))];
        assert!(!is_linearizable(0, &history));
    }

    #[test]
    fn lost_updates_are_found() {
        let exchange = |called, ended, from, to| event(called, ended, Exchange { from, to });
        assert!(!is_linearizable(0, &[exchange(1, 4, 0, 1), exchange(2, 3, 0, 2)]));
        assert!(is_linearizable(0, &[exchange(1, 4, 2, 1), exchange(2, 3, 0, 2)]));
        assert!(!is_linearizable(0, &[event(1, 2, Differs(0))]));
    }

    #[test]
    fn lost_callers_count_once_or_never_and_not_too_late() {
        let write = lost(1, 6, Write(7));
        assert!(is_linearizable(0, &[write, event(8, 9, Read(0))]));
        assert!(is_linearizable(0, &[write, event(2, 3, Read(0)), event(8, 9, Read(7))]));
        assert!(!is_linearizable(0, &[write, event(7, 8, Read(0)), event(9, 10, Read(7))]));
        let twice = [write, event(2, 3, Read(7)), event(4, 5, Write(8)), event(8, 9, Read(7))];
        assert!(!is_linearizable(0, &twice));
    }
}
