//! The model of persistent reservations (write exclusive, registrants only) as hosts see them.
//!
//! Each PERSISTENT RESERVE command is a step on the set of registrations and the reservation holder. A volume's history
//! must be linearizable across every failover and move. A preempted host must not write until it registers again.
//! In SCSI one path of a host holds the reservation. In NVMe the host holds it, on all its paths.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use super::Cluster;
use super::hosts::HOSTS;
use super::oracle::{Operation, Outcome};
use gemel_base::units::VolumeId;
use gemel_testkit::linearizability::{Event, Step, first_contradiction};

#[derive(Default)]
pub(super) struct Reservations {
    histories: RefCell<BTreeMap<VolumeId, Vec<Rc<Entry>>>>,
    /// Hosts that can't write.
    fenced: RefCell<BTreeSet<(VolumeId, usize)>>,
    next_key: Cell<u64>,
}

/// The node that a SCSI command was sent to. `None` for NVMe, which does not distinguish a host's paths.
pub(super) type Path = Option<u8>;

/// One reservation command in the history.
#[derive(Debug)]
pub(super) struct Entry {
    host: usize,
    path: Path,
    action: Action,
    called: u64,
    /// The time and content of the response.
    answer: RefCell<Option<(u64, Answer)>>,
    /// The service period in which the host stopped waiting.
    given_up_in: Cell<Option<u64>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Register(u64),
    Unregister,
    Reserve(u64),
    Release(u64),
    Clear(u64),
    Preempt(u64, u64),
    ReadKeys,
    ReadReservation,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    Good,
    Conflict,
    Keys(Vec<u64>),
}

/// Each host's registered key (0 for none), and the reservation holder as host and path. The linearizability search
/// keeps very many of these.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    keys: [u64; HOSTS],
    holder: Option<(usize, Path)>,
}

#[derive(Clone, Debug)]
struct ReservationStep {
    host: usize,
    path: Path,
    action: Action,
    answer: Answer,
}

impl Step for ReservationStep {
    type State = State;

    fn apply(&self, state: &State) -> Option<State> {
        let after = match (&self.answer, self.action) {
            (Answer::Keys(keys), Action::ReadKeys) => {
                let mut present = state.keys;
                present.sort_unstable();
                return present.iter().filter(|key| **key != 0).eq(keys).then_some(*state);
            }
            (Answer::Keys(keys), Action::ReadReservation) => {
                let holder = state.holder.map(|(host, _)| state.keys[host]);
                return (keys.first() == holder.as_ref()).then_some(*state);
            }
            _ => state.after(self.host, self.path, self.action),
        };
        match (after, &self.answer) {
            (Some(after), Answer::Good) => Some(after),
            (None, Answer::Conflict) => Some(*state),
            _ => None,
        }
    }
}

impl State {
    /// The state after `action`, or `None` for a reservation conflict.
    fn after(&self, host: usize, path: Path, action: Action) -> Option<Self> {
        let mut after = *self;
        let is_of = |host: usize, key: u64| key != 0 && self.keys[host] == key;
        let has = |key: u64| is_of(host, key);
        match action {
            Action::Register(key) => after.keys[host] = key,
            Action::Unregister => {
                after.keys[host] = 0;
                let is_any_left = after.keys != [0; HOSTS];
                after.holder = after.holder.filter(|(holder, _)| *holder != host && is_any_left);
            }
            Action::Reserve(key) => {
                let is_free = self.holder.is_none_or(|holder| holder == (host, path));
                (has(key) && is_free).then(|| after.holder = Some((host, path)))?;
            }
            Action::Release(key) => {
                has(key).then_some(())?;
                after.holder = after.holder.filter(|holder| *holder != (host, path));
            }
            Action::Clear(key) => has(key).then(|| after = Self::default())?,
            Action::Preempt(key, victim) => {
                let is_victim = |host: usize| is_of(host, victim);
                (has(key) && (0..HOSTS).any(is_victim)).then_some(())?;
                (0..HOSTS).filter(|host| is_victim(*host)).for_each(|host| after.keys[host] = 0);
                if self.holder.is_some_and(|(holder, _)| is_victim(holder)) {
                    after.holder = Some((host, path));
                }
            }
            Action::ReadKeys | Action::ReadReservation => {}
        }
        Some(after)
    }
}

impl Reservations {
    /// A key that names its host.
    pub(super) fn new_key(&self, host: usize) -> u64 {
        self.next_key.set(self.next_key.get() + 1);
        (host as u64 + 1) << 32 | self.next_key.get()
    }

    fn entries(&self, volume: VolumeId) -> Vec<Rc<Entry>> {
        self.histories.borrow().get(&volume).cloned().unwrap_or_default()
    }
}

fn host_of(key: u64) -> usize {
    (key >> 32) as usize - 1
}

impl Action {
    /// Whether the action may give write access to a host that lacked it.
    fn lets_write(self, action_host: usize, host: usize) -> bool {
        match self {
            Self::Register(_) => action_host == host,
            Self::Unregister | Self::Release(_) | Self::Clear(_) => true,
            _ => false,
        }
    }
}

impl Cluster {
    pub(super) fn begin_reservation(
        &self,
        volume: VolumeId,
        host: usize,
        path: Path,
        action: Action,
    ) -> Rc<Entry> {
        let entry = Rc::new(Entry {
            host,
            path,
            action,
            called: self.oracle.tick(),
            answer: RefCell::default(),
            given_up_in: Cell::default(),
        });
        self.reservations.histories.borrow_mut().entry(volume).or_default().push(entry.clone());
        let mut fenced = self.reservations.fenced.borrow_mut();
        fenced.retain(|(of, fenced)| *of != volume || !action.lets_write(host, *fenced));
        entry
    }

    /// Records the response, or that the outcome is unknown.
    pub(super) fn end_reservation(&self, volume: VolumeId, entry: &Entry, answer: Option<Answer>) {
        match answer {
            Some(answer) => *entry.answer.borrow_mut() = Some((self.oracle.tick(), answer)),
            None => entry.given_up_in.set(Some(self.oracle.period(volume))),
        }
    }

    /// Marks the victim of `preempt` as fenced, once another host has been seen holding the reservation. The victim's
    /// writes must have ended, and it must not write again until it registers.
    ///
    /// There is one exception: the observed reservation may come from a command that has not completed. Without a
    /// reservation, an unregistered host may write, even after a preemption. SPC-4 (section 5.13.1) leaves it to the
    /// target when a reservation applies to commands already in the task set; it is established only when its command
    /// completes with GOOD. I17 requires the drain before GOOD, not before PERSISTENT RESERVE IN shows the reservation
    /// that applies to new commands.
    pub(super) fn fence(&self, volume: VolumeId, preempt: &Entry, holder: u64) {
        let Action::Preempt(_, victim) = preempt.action else { return };
        let host = host_of(victim);
        let may_undo = |entry: &Rc<Entry>| {
            let is_over = match (&*entry.answer.borrow(), entry.given_up_in.get()) {
                (Some((ended, _)), _) => *ended < preempt.called,
                (None, Some(period)) => self.oracle.end_of_period(volume, period) < preempt.called,
                (None, None) => false,
            };
            !is_over && entry.action.lets_write(entry.host, host)
        };
        let entries = self.reservations.entries(volume);
        if host_of(holder) == host || entries.iter().any(may_undo) {
            return;
        }
        let may_be_draining = |entry: &Rc<Entry>| {
            let is_answered = match entry.given_up_in.get() {
                None => entry.answer.borrow().is_some(),
                Some(period) => period < self.oracle.period(volume),
            };
            let takes =
                matches!(entry.action, Action::Reserve(key) | Action::Preempt(key, _) if key == holder);
            takes && !is_answered
        };
        if entries.iter().any(may_be_draining) {
            return self.count_event("reservations seen before they were answered");
        }
        self.count_event("hosts fenced");
        self.reservations.fenced.borrow_mut().insert((volume, host));
        for operation in self.oracle.open(|operation| operation.volume == volume && operation.host == host) {
            if operation.uses.get() > 0 && operation.is_in_period(self.oracle.period(volume)) {
                self.fail(format!("a preempted host's command is still running (I17): {operation:?}"));
            }
            self.oracle.rule_out(&operation);
        }
    }

    pub(super) fn check_fence(&self, operation: &Operation) {
        if self.reservations.fenced.borrow().contains(&(operation.volume, operation.host)) {
            self.fail(format!("a preempted host writes: {operation:?}"));
        }
        debug_assert_ne!(*operation.outcome.borrow(), Outcome::Good(0));
    }

    /// Checks the reservation histories of all volumes.
    pub(super) fn check_reservations(&self) -> Result<(), String> {
        for (volume, entries) in self.reservations.histories.borrow().iter() {
            let event = |entry: &Rc<Entry>| {
                let Entry { host, path, action, called, .. } = **entry;
                let taken = |answer| ReservationStep { host, path, action, answer };
                match (&*entry.answer.borrow(), action) {
                    (Some((ended, answer)), _) => Some(Event {
                        called,
                        ended: *ended,
                        action: taken(answer.clone()),
                        is_optional: false,
                    }),
                    (None, Action::ReadKeys | Action::ReadReservation) => None,
                    (None, _) => {
                        let period = entry.given_up_in.get().unwrap_or(self.oracle.period(*volume));
                        let ended = self.oracle.end_of_period(*volume, period);
                        Some(Event { called, ended, action: taken(Answer::Good), is_optional: true })
                    }
                }
            };
            let events: Vec<Event<ReservationStep>> = entries.iter().filter_map(event).collect();
            if let Some(index) = first_contradiction(State::default(), &events) {
                let mut before: Vec<_> =
                    events.iter().filter(|event| event.called <= events[index].ended).collect();
                before.sort_by_key(|event| event.called);
                let near = before[before.len().saturating_sub(24)..].iter();
                let near = Vec::from_iter(near.map(|event| format!("  {event:?}"))).join("\n");
                return Err(format!("reservations of volume {} are not linearizable:\n{near}", volume.0));
            }
        }
        Ok(())
    }
}
