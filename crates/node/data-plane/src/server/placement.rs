//! Decides which thread runs a connection's transport half, and hides that from the session half.
//!
//! The transport starts on the ordering thread, where a lone command needs no hand-over. While the node is loaded, a
//! busy connection moves to the I/O thread with the fewest connections. It returns when the load is low, when it is
//! idle, for a text request, and when it closes. Events and instructions keep their order across a move.

use std::cell::Cell;
use std::collections::VecDeque;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::Sleep;

use super::ahead::{Ahead, UnitSearcher};
use super::remote::{Remote, Request};
use super::transfers::Ended;
use super::transport::{Machine, Transport};
use gemel_base::read_plan::{Outcome, Transfer};
use gemel_base::runtime::Instant;
use gemel_scsi::probe::HostProbe;
use gemel_threads::{InFlight, IoThreads};

/// A connection's transport half, wherever it runs.
pub struct Placement<M: Machine> {
    place: Place<M>,
    /// Events from an I/O thread. They precede those that the state machine still holds.
    reported: VecDeque<(M::Event, Ahead)>,
    /// The same for transfers.
    transferred: Ended<M>,
    workers: Rc<Workers>,
    policy: M::Policy,
    /// The bytes of the commands that started in this interval, with [`COMMAND_BYTES`] added for each.
    work_bytes: usize,
    /// The start of this interval, while the transport is local.
    interval_start: Instant,
}

enum Place<M: Machine> {
    Local(Box<Transport<M>>),
    Remote(Box<Assignment<M>>),
    /// Only within [`Placement::leave`].
    Moving,
}

/// A transport on an I/O thread.
struct Assignment<M: Machine> {
    remote: Remote<M>,
    /// The thread's index.
    worker: usize,
    /// Expires at the end of the interval.
    review: Pin<Box<Sleep>>,
    /// Consecutive intervals without a command.
    idle_intervals: u32,
}

/// The I/O threads, and the number of connections on each.
pub struct Workers {
    threads: IoThreads,
    connections: Vec<Cell<usize>>,
}

impl Workers {
    /// The I/O threads of the calling thread.
    pub fn current() -> Self {
        let threads = IoThreads::current();
        Self { connections: vec![Cell::new(0); threads.all().len()], threads }
    }
}

impl<M: Machine> Placement<M> {
    /// Starts with the transport on the calling thread.
    pub fn new(transport: Transport<M>, workers: Rc<Workers>, policy: M::Policy) -> Self {
        let (interval_start, place) = (transport.now(), Place::Local(Box::new(transport)));
        Self {
            place,
            reported: VecDeque::new(),
            transferred: Ended::<M>::new(),
            workers,
            policy,
            work_bytes: 0,
            interval_start,
        }
    }

    /// The transport, while it is on this thread.
    pub fn local(&mut self) -> Option<&mut Transport<M>> {
        if let Place::Local(transport) = &mut self.place { Some(transport) } else { None }
    }

    /// The state machine, while it is on this thread.
    pub fn machine(&self) -> Option<&M> {
        if let Place::Local(transport) = &self.place { Some(transport.machine()) } else { None }
    }

    /// See [`Remote::confirmed_ms`]. `None` while the transport is on this thread.
    pub(crate) fn confirmed_ms(&self) -> Option<u64> {
        if let Place::Remote(assignment) = &self.place {
            Some(assignment.remote.confirmed_ms())
        } else {
            None
        }
    }

    /// See [`Transport::into_open_stream`].
    pub(crate) fn into_open_stream(self) -> Option<TcpStream> {
        if let Place::Local(transport) = self.place { transport.into_open_stream() } else { None }
    }

    /// Counts a command with this much data as load on the connection and the node, until the result is dropped.
    pub(crate) fn begin_command(&mut self, bytes: usize) -> InFlight {
        self.work_bytes += COMMAND_BYTES + bytes;
        self.workers.threads.begin(bytes)
    }

    /// Passes an instruction to the transport.
    pub fn apply(&mut self, instruction: M::Instruction) {
        self.send(Request::Apply(instruction));
    }

    /// Has the transport fetch the data of a planned read, and respond with it.
    pub fn transfer(&mut self, task: M::Task, transfer: Transfer) {
        self.send(Request::Transfer(task, transfer));
    }

    /// See [`Transport::answer_probes`].
    pub fn answer_probes(&mut self, probe: &HostProbe) {
        self.send(Request::AnswerProbes(probe.clone()));
    }

    /// Answers [`Ahead::NeedsSearcher`].
    pub(crate) fn set_searcher(&mut self, unit: u64, searcher: UnitSearcher) {
        self.send(Request::SetSearcher(unit, Box::new(searcher)));
    }

    #[inline(always)]
    fn send(&mut self, request: Request<M>) {
        match &mut self.place {
            Place::Local(transport) => request.apply(transport),
            Place::Remote(assignment) => assignment.remote.send(request),
            Place::Moving => unreachable!("a move completes within one call"),
        }
    }

    /// The transport's next event, and what an I/O thread has done for it.
    pub fn poll_event(&mut self) -> Option<(M::Event, Ahead)> {
        self.reported.pop_front().or_else(|| Some((self.local()?.poll_event()?, Ahead::Nothing)))
    }

    /// Whether the transport's thread should read from the disks. A loaded ordering thread should not.
    pub(crate) fn takes_transfers(&self) -> bool {
        matches!(self.place, Place::Remote(_)) || !self.workers.threads.is_loaded()
    }

    /// The next transfer that has ended.
    pub(crate) fn poll_transferred(&mut self) -> Option<(M::Task, Outcome)> {
        self.transferred.pop_front().or_else(|| self.local()?.transfers.pop_ended())
    }

    /// Brings the transport back to this thread.
    pub(crate) fn recall(&mut self) {
        if let Place::Remote(assignment) = &mut self.place {
            assignment.remote.recall();
        }
    }

    /// Starts a turn of the connection's task, and moves the transport to an I/O thread if that pays.
    pub(crate) fn begin_turn(&mut self, context: &Context<'_>) {
        let Place::Local(transport) = &mut self.place else { return };
        transport.begin_turn(context);
        if self.work_bytes >= BUSY_BYTES && self.workers.threads.is_loaded() && transport.can_leave() {
            self.leave();
        } else if transport.now().since(self.interval_start) >= INTERVAL {
            (self.work_bytes, self.interval_start) = (0, transport.now());
        }
    }

    /// Sends this turn's instructions to the I/O thread.
    pub(crate) fn end_turn(&mut self) {
        if let Place::Remote(assignment) = &mut self.place {
            assignment.remote.flush();
        }
    }

    /// Collects input from the socket or the I/O thread. Returns whether there may be more.
    pub(crate) fn poll_input(&mut self, context: &mut Context<'_>) -> bool {
        let Place::Remote(assignment) = &mut self.place else {
            return self.local().is_some_and(|transport| transport.poll_input(context));
        };
        while assignment.review.as_mut().poll(context).is_ready() {
            assignment.review.as_mut().reset(tokio::time::Instant::now() + INTERVAL);
            let is_idle = std::mem::take(&mut self.work_bytes) == 0;
            assignment.idle_intervals = if is_idle { assignment.idle_intervals + 1 } else { 0 };
            if assignment.idle_intervals >= MAX_IDLE_INTERVALS || !self.workers.threads.is_loaded() {
                assignment.remote.recall();
            }
            assignment.remote.ping();
        }
        let Poll::Ready((transport, deferred)) =
            assignment.remote.poll(context, &mut self.reported, &mut self.transferred)
        else {
            return false;
        };
        self.workers.connections[assignment.worker].update(|count| count - 1);
        let mut transport = transport.resume(Some(self.policy.clone()));
        transport.begin_turn(context);
        deferred.into_iter().for_each(|request| request.apply(&mut transport));
        (self.work_bytes, self.interval_start) = (0, transport.now());
        self.place = Place::Local(Box::new(transport));
        true
    }

    fn leave(&mut self) {
        let Place::Local(transport) = std::mem::replace(&mut self.place, Place::Moving) else {
            unreachable!("only a local transport leaves");
        };
        let Workers { threads, connections } = &*self.workers;
        let worker = (0..connections.len()).min_by_key(|index| connections[*index].get()).unwrap_or(0);
        connections[worker].update(|count| count + 1);
        let remote = Remote::start(&threads.all()[worker], transport.into_portable());
        let review = Box::pin(tokio::time::sleep(INTERVAL));
        self.place = Place::Remote(Box::new(Assignment { remote, worker, review, idle_intervals: 0 }));
    }
}

/// The period over which a connection's work is measured. A transport stays on an I/O thread for whole intervals.
const INTERVAL: Duration = Duration::from_millis(100);
/// The fixed cost of a command, as the number of bytes that take as long to move.
const COMMAND_BYTES: usize = 32 << 10;
/// A connection with this much work in one interval is busy.
const BUSY_BYTES: usize = 16 * COMMAND_BYTES;
/// A transport returns after this many intervals without a command.
const MAX_IDLE_INTERVALS: u32 = 5;
