//! Checks what hosts observe, sector by sector, and which node may serve a volume.
//!
//! Each write has a unique number. It stamps every sector with that number, the volume and the sector address, so
//! reading a sector yields a write number (zero if there is no data). At the end of a run, each sector's history must
//! be linearizable.
//!
//! A *service period* lasts from the time a node attaches a volume for hosts until any node next does so. A command
//! without a response may take effect once or never, and not after any of these (I15, I16):
//! - the volume's next service period begins on either node, because writes in doubt are settled before that;
//! - the node has acknowledged its abort;
//! - the node has refused it or acknowledged the loss of its nexus, unless it is a forwarded command in doubt;
//! - a PREEMPT AND ABORT against its host has completed with GOOD.
//!
//! A command that has never reached a device has no effect at all.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use super::room::Incarnation;
use super::snapshots::Snapshots;
use super::{Cluster, NAMES, VOLUMES, micros};
use gemel_base::runtime::Runtime;
use gemel_base::units::VolumeId;
use gemel_cluster::state::Command;
use gemel_cluster::state::volume::Transition;
use gemel_mirror::{FromReplica, StreamId};
use gemel_testkit::linearizability::{Action, Event, first_contradiction};

/// The history of all host commands.
#[derive(Default)]
pub(super) struct Oracle {
    now: Cell<u64>,
    operations: RefCell<Vec<Rc<Operation>>>,
    /// The start time of each service period, by volume.
    services: RefCell<BTreeMap<VolumeId, Vec<u64>>>,
    executing: RefCell<Vec<Rc<Operation>>>,
    /// By node and volume: the newest epoch whose promise other members may have seen.
    promised: RefCell<BTreeMap<(usize, VolumeId), u32>>,
    /// The incarnation that served each epoch of each volume.
    served: RefCell<BTreeMap<(VolumeId, u32), u64>>,
    /// The reports that resyncs have received, until a watcher of their progress takes them.
    pub(super) reports: RefCell<BTreeMap<VolumeId, u32>>,
}

/// One command of a host.
#[derive(Debug)]
pub(super) struct Operation {
    /// The command's number, which a write also stores in its sectors.
    pub number: u64,
    pub host: usize,
    pub node: usize,
    pub volume: VolumeId,
    pub first: u64,
    pub count: u64,
    pub kind: Kind,
    called: u64,
    /// The service period in which the command reached the device, or zero if it has not.
    period: Cell<u64>,
    /// The number of its device operations in progress.
    pub uses: Cell<u64>,
    /// The time after which it must not take effect.
    limit: Cell<u64>,
    /// The node that received the command has acknowledged its end.
    is_over: Cell<bool>,
    pub has_arrived: Cell<bool>,
    /// The node that received it has finished with it.
    pub is_answered: Cell<bool>,
    /// It was forwarded on a connection that was then lost.
    pub is_in_doubt: Cell<bool>,
    /// Its host has given it up, and has since written to the same sectors.
    pub is_overwritten: Cell<bool>,
    pub had_conflict: Cell<bool>,
    pub outcome: RefCell<Outcome>,
}

/// A sector's events, and the command behind each. Events from snapshots have no command.
type History<'a> = (Vec<Event>, Vec<Option<&'a Operation>>);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Read,
    Write,
    Unmap,
    /// COMPARE AND WRITE, with the expected number for each sector.
    Exchange(Vec<u64>),
    /// A command that accesses no sectors.
    Other,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The outcome is unknown.
    Open,
    /// GOOD, at this time.
    Good(u64),
    /// GOOD, with these values.
    Read(u64, Vec<u64>),
    /// A miscompare, with the index of the first sector that differs.
    Differs(u64, usize),
}

impl Oracle {
    pub(super) fn tick(&self) -> u64 {
        self.now.set(self.now.get() + 1);
        self.now.get()
    }

    pub(super) fn begin(
        &self,
        host: usize,
        node: usize,
        volume: VolumeId,
        range: (u64, u64),
        kind: Kind,
    ) -> Rc<Operation> {
        let mut operations = self.operations.borrow_mut();
        let operation = Rc::new(Operation {
            number: operations.len() as u64 + 1,
            host,
            node,
            volume,
            first: range.0,
            count: range.1,
            kind,
            called: self.tick(),
            period: Cell::new(0),
            uses: Cell::new(0),
            limit: Cell::new(u64::MAX),
            is_over: Cell::default(),
            has_arrived: Cell::default(),
            is_answered: Cell::default(),
            is_in_doubt: Cell::default(),
            is_overwritten: Cell::default(),
            had_conflict: Cell::default(),
            outcome: RefCell::new(Outcome::Open),
        });
        operations.push(operation.clone());
        operation
    }

    /// The number of the newest command.
    pub(super) fn last_number(&self) -> u64 {
        self.operations.borrow().len() as u64
    }

    pub(super) fn end(&self, operation: &Operation, outcome: impl FnOnce(u64) -> Outcome) {
        *operation.outcome.borrow_mut() = outcome(self.tick());
    }

    /// Records that the command must not take effect after this time.
    pub(super) fn rule_out(&self, operation: &Operation) {
        operation.limit.set(operation.limit.get().min(self.tick()));
    }

    /// The commands without a response that match `fits`.
    pub(super) fn open(&self, fits: impl Fn(&Operation) -> bool) -> Vec<Rc<Operation>> {
        let operations = self.operations.borrow();
        let open = operations.iter().filter(|operation| *operation.outcome.borrow() == Outcome::Open);
        open.filter(|operation| fits(operation)).cloned().collect()
    }

    /// Records that a node starts serving hosts. Returns the number of the new service period.
    pub(super) fn begin_service(&self, volume: VolumeId) -> u64 {
        let now = self.tick();
        let mut services = self.services.borrow_mut();
        let of_volume = services.entry(volume).or_default();
        of_volume.push(now);
        of_volume.len() as u64
    }

    pub(super) fn period(&self, volume: VolumeId) -> u64 {
        self.services.borrow().get(&volume).map_or(0, |services| services.len() as u64)
    }

    /// The start time of the next service period after `period`.
    pub(super) fn end_of_period(&self, volume: VolumeId, period: u64) -> u64 {
        let services = self.services.borrow();
        let next = services.get(&volume).and_then(|services| services.get(period as usize));
        next.copied().unwrap_or(u64::MAX)
    }

    /// The newest epoch whose promise by this node other members may have seen.
    pub(super) fn promised_by(&self, node: usize, volume: VolumeId) -> u32 {
        self.promised.borrow().get(&(node, volume)).copied().unwrap_or(0)
    }

    /// The commands whose execution is being polled.
    pub(super) fn executing(&self) -> Vec<Rc<Operation>> {
        self.executing.borrow().clone()
    }

    /// Forgets the epochs of a purged volume whose number is used again.
    pub(super) fn forget_epochs(&self, volume: VolumeId) {
        self.promised.borrow_mut().retain(|(_, id), _| *id != volume);
        self.served.borrow_mut().retain(|(id, _), _| *id != volume);
    }

    /// Runs `execution` as the work of `operations`: one command, or a batch of them.
    pub(super) async fn execute<T>(
        &self,
        operations: Vec<Rc<Operation>>,
        execution: impl Future<Output = T>,
    ) -> T {
        let mut execution = Box::pin(execution);
        std::future::poll_fn(|context| {
            let outer = self.executing.replace(operations.clone());
            let polled = execution.as_mut().poll(context);
            self.executing.replace(outer);
            polled
        })
        .await
    }

    /// Checks the histories of all sectors.
    pub(super) fn check(&self, snapshots: &Snapshots) -> Result<(), String> {
        let operations = self.operations.borrow();
        let mut sectors: BTreeMap<(VolumeId, u64), History<'_>> = BTreeMap::new();
        for operation in operations.iter() {
            for index in 0..operation.count {
                if let Some(event) = self.event(operation, index as usize) {
                    let sector = sectors.entry((operation.volume, operation.first + index)).or_default();
                    sector.0.push(event);
                    sector.1.push(Some(operation));
                }
            }
        }
        for (volume, sector, event) in snapshots.events(|volume, period| self.end_of_period(volume, period)) {
            let sector = sectors.entry((volume, sector)).or_default();
            sector.0.push(event);
            sector.1.push(None);
        }
        let mut checked = None;
        for ((volume, sector), (events, of)) in &sectors {
            // The sectors of a block often have the same history.
            if checked.replace(events) == Some(events) {
                continue;
            }
            if let Some(index) = first_contradiction(0, events) {
                let (event, operation) = (&events[index], of[index]);
                let near = |other: &&Event| {
                    other.ended.saturating_add(4000) > event.called
                        && other.called < event.ended.min(event.called + 4000)
                };
                let mut near: Vec<_> = events.iter().filter(near).collect();
                near.sort_by_key(|event| event.called);
                return Err(format!(
                    "sector {sector} of volume {} is not linearizable: {event:?} of {operation:?} contradicts {near:#?}",
                    volume.0
                ));
            }
        }
        Ok(())
    }

    /// The event that a command adds to the history of one of its sectors.
    fn event(&self, operation: &Operation, index: usize) -> Option<Event> {
        let Operation { number, called, .. } = *operation;
        let outcome = operation.outcome.borrow();
        let certain = |ended, action| Some(Event { called, ended, action, is_optional: false });
        let action = match &operation.kind {
            Kind::Write => Action::Write(number),
            Kind::Unmap => Action::Write(0),
            Kind::Exchange(from) => Action::Exchange { from: from[index], to: number },
            Kind::Read => {
                return match &*outcome {
                    Outcome::Read(ended, values) => certain(*ended, Action::Read(values[index])),
                    _ => None,
                };
            }
            Kind::Other => return None,
        };
        match (&*outcome, &operation.kind) {
            (Outcome::Good(ended), _) => certain(*ended, action),
            (Outcome::Differs(ended, at), Kind::Exchange(from)) => match index.cmp(at) {
                std::cmp::Ordering::Less => certain(*ended, Action::Read(from[index])),
                std::cmp::Ordering::Equal => certain(*ended, Action::Differs(from[index])),
                std::cmp::Ordering::Greater => None,
            },
            _ if operation.period.get() == 0 => None,
            _ => {
                let end_of_period = self.end_of_period(operation.volume, operation.period.get());
                let ended = end_of_period.min(operation.limit.get()).max(called + 1);
                Some(Event { called, ended, action, is_optional: true })
            }
        }
    }
}

impl Operation {
    pub(super) fn is_in_period(&self, period: u64) -> bool {
        self.period.get() == period
    }
}

impl Cluster {
    /// A node that responds to a stream promises the stream's epoch. It must never respond to an older epoch again, not
    /// even in a later incarnation (I6).
    pub(super) fn check_promise(&self, node: usize, answer: &FromReplica) {
        let (volume, stream) = answer.belongs_to();
        if stream == StreamId::PROBE {
            return self.count_event("probes answered");
        }
        let mut promised = self.oracle.promised.borrow_mut();
        let known = promised.entry((node, volume)).or_default();
        let takes = matches!(
            answer,
            FromReplica::Ready { .. } | FromReplica::Durable { .. } | FromReplica::Copied { .. }
        );
        if takes && stream.epoch < *known {
            let problem = format!("{} has promised epoch {known} and answers {answer:?} (I6)", NAMES[node]);
            drop(promised);
            return self.fail(problem);
        }
        if matches!(answer, FromReplica::Ready { .. }) {
            *known = stream.epoch;
        }
        if matches!(answer, FromReplica::Fenced { .. }) {
            self.count_event("streams fenced");
        }
    }

    /// Records that a node has promised an epoch by proposing to take over as primary.
    pub(super) fn note_promise(&self, node: usize, command: &Command) {
        if let Command::BeginEpoch { volume, expected_epoch, transition: Transition::TakeOver, .. } = command
        {
            let mut promised = self.oracle.promised.borrow_mut();
            let known = promised.entry((node, *volume)).or_default();
            *known = (*known).max(expected_epoch + 1);
        }
    }

    /// Forgets all epochs after the control state was rolled back. Epochs without writes leave no trace and may be
    /// reused.
    pub(super) fn forget_epochs(&self) {
        self.records.take();
        self.newest_state.replace(gemel_cluster::state::ControlState::new());
        self.oracle.promised.take();
        self.oracle.served.take();
    }

    /// Checks that only one incarnation ever serves hosts or begins a stream in an epoch (I8).
    pub(super) fn check_epoch(&self, incarnation: &Incarnation, volume: VolumeId, epoch: u32) {
        let mut served = self.oracle.served.borrow_mut();
        let first = *served.entry((volume, epoch)).or_insert(incarnation.number);
        drop(served);
        if first != incarnation.number {
            let node = NAMES[incarnation.index];
            self.fail(format!(
                "{node} serves epoch {epoch} of volume {}, which another incarnation has served (I8)",
                volume.0
            ));
        }
    }

    /// Records that the node has acknowledged the end of a command, which must have no further effect (I16).
    pub(super) fn acknowledge_end(&self, operation: &Operation) {
        operation.is_over.set(true);
        self.oracle.rule_out(operation);
        if operation.uses.get() > 0 {
            self.fail(format!(
                "a command is in the device after its end was acknowledged (I16): {operation:?}"
            ));
        }
    }

    /// Records that a command reaches the device of a service period.
    pub(super) fn begin_use(&self, operation: &Operation, volume: VolumeId, period: u64) {
        operation.uses.set(operation.uses.get() + 1);
        if operation.period.get() == 0 {
            operation.period.set(period);
        } else if operation.period.get() != period {
            self.fail(format!("a command uses two devices, one after the other: {operation:?}"));
        }
        if operation.is_over.get() {
            self.fail(format!(
                "a command reaches the medium after its end was acknowledged (I16): {operation:?}"
            ));
        }
        if period == self.oracle.period(volume) {
            self.check_fence(operation);
            self.check_paths(operation, period);
            self.check_group_is_whole(operation);
        }
    }
}

/// Checks continuously that at most one node may serve a volume (I5).
pub(super) async fn watch(cluster: Rc<Cluster>) {
    loop {
        cluster.clock.sleep(micros(100 + cluster.random.below(900))).await;
        for volume in VOLUMES {
            let serving: Vec<_> =
                (0..2).filter(|node| cluster.serves(*node, volume)).map(|node| NAMES[node]).collect();
            if serving.len() > 1 {
                cluster.fail(format!("both {serving:?} may serve volume {} (I5)", volume.0));
            }
        }
    }
}
