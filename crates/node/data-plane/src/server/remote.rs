//! Runs a connection's transport half on an I/O thread.
//!
//! Instructions and events cross between the threads in order, with one batch for each turn. The transport returns
//! only when it is recalled. Instructions given after the recall are applied once it is back, and all events that it
//! reported arrive before it does. The state machine's own limits bound both queues.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::task::{Context, Poll};

use futures::StreamExt;
use futures::channel::mpsc::{UnboundedReceiver, UnboundedSender, unbounded};
use futures::future::LocalBoxFuture;

use super::ahead::{Ahead, UnitSearcher, WorkAhead};
use super::transfers::Ended;
use super::transport::{MAX_ITERATIONS, Machine, PortableTransport, Transport};
use gemel_base::read_plan::{Outcome, Transfer};
use gemel_peer::quorum::clock_ms;
use gemel_scsi::probe::HostProbe;
use gemel_threads::Thread;

/// The ordering thread's handle to a transport on an I/O thread.
pub struct Remote<M: Machine> {
    requests: Sender<Request<M>>,
    reports: UnboundedReceiver<Vec<Report<M>>>,
    returned: LocalBoxFuture<'static, PortableTransport<M>>,
    /// From the recall on: the instructions that wait for the transport.
    deferred: Option<Vec<Request<M>>>,
    /// When the unanswered ping was sent.
    pinged_ms: Option<u64>,
    /// When the last answered ping was sent.
    confirmed_ms: u64,
}

pub enum Request<M: Machine> {
    Apply(M::Instruction),
    Transfer(M::Task, Transfer),
    SetSearcher(u64, Box<UnitSearcher>),
    AnswerProbes(HostProbe),
    /// Checks that the I/O thread is running.
    Ping,
    Return,
}

enum Report<M: Machine> {
    Event((M::Event, Ahead)),
    Transferred(M::Task, Outcome),
    Pong,
    /// Only the ordering thread can answer the next PDU.
    NeedsPolicy,
}

impl<M: Machine> Remote<M> {
    /// Starts to run `transport` on `thread`.
    pub fn start(thread: &Thread, transport: PortableTransport<M>) -> Self {
        let (requests, received) = Sender::channel(thread.clone());
        let (reporter, reports) = Sender::channel(Thread::current().expect("called on the ordering thread"));
        let returned = Box::pin(thread.call(0, move || serve(transport, received, reporter)));
        Self { requests, reports, returned, deferred: None, pinged_ms: None, confirmed_ms: clock_ms() }
    }

    /// Queues an instruction or a transfer for the next [`Self::flush`].
    pub fn send(&mut self, request: Request<M>) {
        self.deferred.as_mut().unwrap_or(&mut self.requests.batch).push(request);
    }

    /// Asks the I/O thread to confirm that it is running, unless an answer is outstanding.
    pub(crate) fn ping(&mut self) {
        if self.pinged_ms.is_none() && self.deferred.is_none() {
            self.pinged_ms = Some(clock_ms());
            self.requests.batch.push(Request::Ping);
        }
    }

    /// The latest time after which the I/O thread is known to have served this connection.
    pub(crate) fn confirmed_ms(&self) -> u64 {
        self.confirmed_ms
    }

    /// Asks for the transport to be returned.
    pub(crate) fn recall(&mut self) {
        if self.deferred.is_none() {
            self.deferred = Some(Vec::new());
            self.requests.batch.push(Request::Return);
        }
    }

    /// Sends what this turn has queued.
    pub fn flush(&mut self) {
        self.requests.flush();
    }

    /// Appends what was reported to `events` and `ended`. Ready with the returned transport, and the instructions to apply to it.
    pub fn poll(
        &mut self,
        context: &mut Context<'_>,
        events: &mut VecDeque<(M::Event, Ahead)>,
        ended: &mut Ended<M>,
    ) -> Poll<(PortableTransport<M>, Vec<Request<M>>)> {
        while let Poll::Ready(Some(reports)) = self.reports.poll_next_unpin(context) {
            for report in reports {
                match report {
                    Report::Event(event) => events.push_back(event),
                    Report::Transferred(task, outcome) => ended.push_back((task, outcome)),
                    Report::Pong => self.confirmed_ms = self.pinged_ms.take().unwrap_or(self.confirmed_ms),
                    Report::NeedsPolicy => self.recall(),
                }
            }
        }
        let returned = self.returned.as_mut().poll(context);
        returned.map(|transport| (transport, self.deferred.take().unwrap_or_default()))
    }
}

impl<M: Machine> Request<M> {
    /// Passes an instruction or a transfer to the transport.
    #[inline(always)]
    pub fn apply(self, transport: &mut Transport<M>) {
        match self {
            Self::Apply(instruction) => transport.apply(instruction),
            Self::Transfer(task, transfer) => transport.transfer(task, transfer),
            Self::AnswerProbes(probe) => transport.answer_probes(probe),
            // The transport has returned meanwhile.
            Self::SetSearcher(..) => {}
            Self::Ping | Self::Return => unreachable!("the I/O thread answers these itself"),
        }
    }
}

/// The task on the I/O thread.
async fn serve<M: Machine>(
    transport: PortableTransport<M>,
    mut requests: UnboundedReceiver<Vec<Request<M>>>,
    mut reports: Sender<Report<M>>,
) -> PortableTransport<M> {
    let mut transport = transport.resume(None);
    let (mut has_asked, mut ahead) = (false, WorkAhead::default());
    poll_fn(|context| {
        let progress = turn(context, &mut transport, &mut ahead, &mut requests, &mut reports.batch);
        if !has_asked && transport.machine().needs_policy() {
            has_asked = true;
            reports.batch.push(Report::NeedsPolicy);
        }
        if !reports.batch.is_empty() || transport.transfers.is_due() {
            let ended = std::iter::from_fn(|| transport.transfers.pop_ended());
            reports.batch.extend(ended.map(|(task, outcome)| Report::Transferred(task, outcome)));
        }
        reports.flush();
        progress
    })
    .await;
    transport.into_portable()
}

/// Ready when the transport is to be returned.
fn turn<M: Machine>(
    context: &mut Context<'_>,
    transport: &mut Transport<M>,
    ahead: &mut WorkAhead,
    requests: &mut UnboundedReceiver<Vec<Request<M>>>,
    reports: &mut Vec<Report<M>>,
) -> Poll<()> {
    let _turn = crate::clock::Turn::begin();
    transport.begin_turn(context);
    while let Poll::Ready(batch) = requests.poll_next_unpin(context) {
        // Without a sender, the ordering thread is exiting.
        for request in batch.unwrap_or_else(|| vec![Request::Return]) {
            match request {
                Request::Ping => reports.push(Report::Pong),
                Request::SetSearcher(unit, searcher) => ahead.set_searcher(unit, searcher),
                Request::Return => return Poll::Ready(()),
                other => other.apply(transport),
            }
        }
    }
    for _ in 0..MAX_ITERATIONS {
        let is_busy = transport.poll_input(context) | transport.poll_transmit(context);
        while let Some(event) = transport.poll_event() {
            let done = ahead.prepare(M::preview(&event));
            reports.push(Report::Event((event, done)));
        }
        if transport.ends_turn(context, is_busy) {
            return Poll::Pending;
        }
    }
    context.waker().wake_by_ref();
    Poll::Pending
}

/// Sends batches to a task on another thread. They travel with that thread's other jobs, and share their wake-up.
struct Sender<T> {
    thread: Thread,
    channel: UnboundedSender<Vec<T>>,
    batch: Vec<T>,
}

impl<T: Send + 'static> Sender<T> {
    fn channel(thread: Thread) -> (Self, UnboundedReceiver<Vec<T>>) {
        let (channel, receiver) = unbounded();
        (Self { thread, channel, batch: Vec::new() }, receiver)
    }

    fn flush(&mut self) {
        if !self.batch.is_empty() {
            let next = Vec::with_capacity(self.batch.len());
            let (channel, batch) = (self.channel.clone(), std::mem::replace(&mut self.batch, next));
            // The receiver is gone only if its thread is exiting.
            self.thread.post(move || drop(channel.unbounded_send(batch)));
        }
    }
}
