//! Visits every state that a model can reach, breadth first.
//!
//! Guarantees: a reported violation has a shortest trace, and the trace is replayed from the initial state, so it is a
//! real run of the model. Visited states are stored as 64-bit fingerprints. With tens of millions of states, the
//! probability that a collision hides any of them is below one in ten thousand.

use std::collections::{HashMap, HashSet};
use std::fmt::Debug;
use std::hash::{BuildHasherDefault, Hash, Hasher};

/// A state machine with invariants.
pub trait Model {
    type State: Copy + Hash + Eq;
    type Action: Copy + Debug;

    fn first_state(&self) -> Self::State;
    /// Appends every action that is enabled in `state`.
    fn actions(&self, state: &Self::State, actions: &mut Vec<Self::Action>);
    /// The state after `action`, which must come from [`Self::actions`].
    fn next(&self, state: &Self::State, action: Self::Action) -> Self::State;
    /// The invariant that this step violates, if any.
    fn broken(&self, before: &Self::State, action: Self::Action, after: &Self::State)
    -> Option<&'static str>;
    /// The rare situations that `state` matches, one bit each. A run reports those that it reached.
    fn landmarks(&self, state: &Self::State) -> u32;
}

/// The result of a run.
pub struct Report<A> {
    /// Distinct states visited.
    pub states: usize,
    /// Steps taken, including those to known states.
    pub steps: usize,
    /// The greatest distance from the initial state.
    pub depth: usize,
    /// The bits of all landmarks reached.
    pub landmarks: u32,
    pub violation: Option<Violation<A>>,
}

/// A violated invariant and the trace that leads to it.
pub struct Violation<A> {
    pub invariant: &'static str,
    pub trace: Vec<A>,
}

/// Visits at most `max_states` states. The search was exhaustive if the report has fewer states and no violation.
pub fn explore<M: Model>(model: &M, max_states: usize) -> Report<M::Action> {
    let first = model.first_state();
    let mut seen: HashSet<u64, BuildHasherDefault<Fingerprints>> = HashSet::default();
    seen.insert(fingerprint(&first));
    let mut report = Report { states: 1, steps: 0, depth: 0, landmarks: 0, violation: None };
    let (mut layer, mut following, mut actions) = (vec![first], Vec::new(), Vec::new());
    while !layer.is_empty() && report.states < max_states {
        for before in layer.drain(..) {
            actions.clear();
            model.actions(&before, &mut actions);
            for &action in &actions {
                let after = model.next(&before, action);
                report.steps += 1;
                if let Some(invariant) = model.broken(&before, action, &after) {
                    let mut trace = trace_to(model, &before, report.depth);
                    trace.push(action);
                    report.violation = Some(Violation { invariant, trace });
                    report.depth += 1;
                    return report;
                }
                if seen.insert(fingerprint(&after)) {
                    report.states += 1;
                    report.landmarks |= model.landmarks(&after);
                    following.push(after);
                }
            }
        }
        report.depth += 1;
        std::mem::swap(&mut layer, &mut following);
    }
    report
}

/// The actions that lead to `target`, found by a second search that records predecessors.
fn trace_to<M: Model>(model: &M, target: &M::State, depth: usize) -> Vec<M::Action> {
    let first = model.first_state();
    let mut came_from: HashMap<u64, Option<(u64, M::Action)>> = HashMap::new();
    came_from.insert(fingerprint(&first), None);
    let mut layer = vec![first];
    for _ in 0..depth {
        let mut following = Vec::new();
        for before in layer {
            let mut actions = Vec::new();
            model.actions(&before, &mut actions);
            for action in actions {
                let after = model.next(&before, action);
                came_from.entry(fingerprint(&after)).or_insert_with(|| {
                    following.push(after);
                    Some((fingerprint(&before), action))
                });
            }
        }
        layer = following;
    }
    let mut trace = Vec::new();
    let mut place = fingerprint(target);
    while let Some((before, action)) = came_from[&place] {
        trace.push(action);
        place = before;
    }
    trace.reverse();
    trace
}

fn fingerprint(state: &impl Hash) -> u64 {
    let mut mixer = Mixer(0x9e37_79b9_7f4a_7c15);
    state.hash(&mut mixer);
    mixer.finish()
}

/// Multiplies and rotates per field: fast, and good enough for states made of small numbers.
struct Mixer(u64);

impl Hasher for Mixer {
    fn write(&mut self, bytes: &[u8]) {
        for chunk in bytes.chunks(8) {
            let mut word = [0; 8];
            word[..chunk.len()].copy_from_slice(chunk);
            self.write_u64(u64::from_le_bytes(word));
        }
    }

    fn write_u8(&mut self, value: u8) {
        self.write_u64(value.into());
    }

    fn write_u64(&mut self, value: u64) {
        let product = u128::from(self.0 ^ value).wrapping_mul(0xa076_1d64_78bd_642f_e703_7ed1_a0b4_28db);
        self.0 = ((product >> 64) as u64 ^ product as u64).rotate_left(23).wrapping_add(value);
    }

    fn finish(&self) -> u64 {
        let mut word = self.0;
        word = (word ^ (word >> 32)).wrapping_mul(0xd6e8_feb8_6659_fd93);
        word = (word ^ (word >> 32)).wrapping_mul(0xd6e8_feb8_6659_fd93);
        word ^ (word >> 32)
    }
}

/// An identity hasher, because fingerprints are already well mixed.
#[derive(Default)]
struct Fingerprints(u64);

impl Hasher for Fingerprints {
    fn write(&mut self, _: &[u8]) {
        unreachable!("only fingerprints are remembered");
    }

    fn write_u64(&mut self, value: u64) {
        self.0 = value;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}
