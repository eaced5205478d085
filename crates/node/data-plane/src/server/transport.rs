//! The transport half of a connection: its socket, its protocol state machine and their timer.
//!
//! It runs on the ordering thread or on an I/O thread, and can move between them once it is logged in. It gives events
//! to the session half, and takes instructions from it. One turn of its task moves a limited number of bytes, so
//! that a bulk transfer does not delay the other connections of the thread.

use std::hash::Hash;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use bytes::Bytes;
use futures::task::AtomicWaker;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::Sleep;

use super::ahead::Preview;
use super::prober::{Need, Prober};
use super::transfers::{Ended, Transfers};
use crate::clock;
use gemel_base::buffer::BufferPool;
use gemel_base::read_plan::Transfer;
use gemel_base::runtime::Instant;
use gemel_base::stream_machine::StreamMachine;
use gemel_scsi::probe::HostProbe;

/// The state machine of a protocol's connection.
pub trait Machine: StreamMachine<Event: Send> + Sized + 'static {
    /// Identifies a command.
    type Task: Copy + Eq + Hash + Send + Unpin;
    /// What the session half tells it.
    type Instruction: Send;
    /// The machine between two threads.
    type Portable: Send;
    /// What it has only on the ordering thread.
    type Policy: Clone;

    /// The instruction that completes a read with its data.
    fn read_done(task: Self::Task, data: Vec<Bytes>) -> Self::Instruction;
    /// What the command in an event asks for.
    fn preview(event: &Self::Event) -> Option<Preview<'_>>;
    fn apply(&mut self, instruction: Self::Instruction, now: Instant);
    /// Applies [`Self::read_done`].
    fn complete_read(&mut self, task: Self::Task, data: &[Bytes], now: Instant);
    /// Queues bytes for the host to acknowledge, if it can.
    fn probe(&mut self, now: Instant);
    fn is_closing(&self) -> bool;
    fn is_disconnected(&self) -> bool;
    /// Whether it must be on the ordering thread to go on.
    fn needs_policy(&self) -> bool;
    fn into_portable(self) -> Self::Portable;
    fn resume(portable: Self::Portable, policy: Option<Self::Policy>, now: Instant) -> Self;
}

/// The transport half, on the thread that runs it.
pub struct Transport<M: Machine> {
    /// `None` if the socket was lost in a move.
    stream: Option<TcpStream>,
    machine: M,
    pub transfers: Transfers<M>,
    shared: Shared,
    now: Instant,
    timer: Pin<Box<Sleep>>,
    /// The timer's deadline.
    timer_at: Option<Instant>,
    /// When the prober looks again.
    look_at: Option<Instant>,
    /// Bytes received in this turn.
    received: usize,
    /// Bytes sent in this turn.
    sent: usize,
}

/// The transport half between two threads.
pub struct PortableTransport<M: Machine> {
    stream: io::Result<std::net::TcpStream>,
    machine: M::Portable,
    ended: Ended<M>,
    shared: Shared,
}

/// The parts of a transport that belong to no thread.
struct Shared {
    /// The origin of the state machine's time.
    start: Instant,
    memory: Arc<MemorySignal>,
    traffic: Arc<Traffic>,
    buffers: BufferPool,
    prober: Option<Prober>,
    sent_bytes: u64,
}

/// The bytes that all connections have moved.
#[derive(Default)]
pub struct Traffic {
    pub received_bytes: AtomicU64,
    pub sent_bytes: AtomicU64,
}

impl<M: Machine> Transport<M> {
    /// The transport of a connection that was just accepted. `machine` gets the time, and a waker for memory.
    pub fn new(
        stream: TcpStream,
        buffers: BufferPool,
        traffic: Arc<Traffic>,
        machine: impl FnOnce(Instant, Waker) -> M,
    ) -> Self {
        let shared = Shared {
            start: clock::now(),
            memory: Arc::default(),
            traffic,
            buffers,
            prober: None,
            sent_bytes: 0,
        };
        let machine = machine(shared.now(), shared.memory.clone().into());
        Self::assemble(Some(stream), machine, Ended::<M>::new(), shared)
    }

    fn assemble(stream: Option<TcpStream>, machine: M, ended: Ended<M>, shared: Shared) -> Self {
        let (now, timer) = (shared.now(), Box::pin(tokio::time::sleep(Duration::MAX)));
        Self {
            stream,
            machine,
            transfers: Transfers::new(ended, shared.buffers.clone()),
            shared,
            now,
            timer,
            timer_at: None,
            look_at: None,
            received: 0,
            sent: 0,
        }
    }

    /// The state machine.
    pub fn machine(&self) -> &M {
        &self.machine
    }

    /// The time at which this iteration began.
    pub fn now(&self) -> Instant {
        self.now
    }

    /// Whether it can go to an I/O thread.
    pub(crate) fn can_leave(&self) -> bool {
        !self.machine.is_closing() && !self.machine.needs_policy()
    }

    /// Detaches a logged-in transport from this thread.
    pub(crate) fn into_portable(self) -> PortableTransport<M> {
        let stream = self.stream.map_or_else(|| Err(io::ErrorKind::NotConnected.into()), TcpStream::into_std);
        PortableTransport {
            stream,
            machine: self.machine.into_portable(),
            ended: self.transfers.into_ended(),
            shared: self.shared,
        }
    }

    /// The socket of a connection that has ended, unless the initiator has disconnected.
    pub(crate) fn into_open_stream(self) -> Option<TcpStream> {
        self.stream.filter(|_| !self.machine.is_disconnected())
    }

    /// Passes an instruction to the state machine.
    pub fn apply(&mut self, instruction: M::Instruction) {
        self.machine.apply(instruction, self.now);
    }

    /// Answers the probes of the connection's session from now on.
    pub fn answer_probes(&mut self, probe: HostProbe) {
        probe.add_transport(self.shared.memory.clone().into());
        self.shared.prober = Some(Prober::new(probe));
    }

    /// Fetches the data of a planned read, and responds with it.
    pub fn transfer(&mut self, task: M::Task, transfer: Transfer) {
        self.transfers.start(task, transfer, |task, data| self.machine.complete_read(task, data, self.now));
    }

    /// The state machine's next event.
    pub fn poll_event(&mut self) -> Option<M::Event> {
        self.machine.poll_event()
    }

    /// Starts a turn: one poll of the task that runs the transport.
    pub(crate) fn begin_turn(&mut self, context: &Context<'_>) {
        (self.received, self.sent, self.now) = (0, 0, self.shared.now());
        self.shared.memory.waker.register(context.waker());
    }

    /// Whether the turn is over after an iteration that made progress or not. If so, the task will be woken when there
    /// is more to do.
    pub(crate) fn ends_turn(&mut self, context: &mut Context<'_>, is_busy: bool) -> bool {
        if self.received.max(self.sent) >= TURN_BYTES {
            wake_after_others(context);
            return true;
        }
        if !is_busy && self.set_timer(context) {
            return true;
        }
        clock::advance();
        self.now = self.shared.now();
        false
    }

    /// Handles released memory, transfers and the timer, and reads once. Returns whether anything happened.
    pub(crate) fn poll_input(&mut self, context: &mut Context<'_>) -> bool {
        let is_set = &self.shared.memory.is_set;
        let has_memory = is_set.load(Ordering::Acquire) && is_set.swap(false, Ordering::AcqRel);
        if has_memory {
            self.machine.handle_wake(self.now);
        }
        let respond = |task, data: &_| self.machine.complete_read(task, data, self.now);
        let has_transferred = self.transfers.poll(context, respond);
        has_memory | has_transferred | self.poll_timer(context) | self.poll_receive(context)
    }

    /// Sends until the output is empty, the socket would block, or the turn is used up. Returns whether anything
    /// happened.
    pub(crate) fn poll_transmit(&mut self, context: &mut Context<'_>) -> bool {
        self.look_at = None;
        let (Some(prober), Some(stream), false) =
            (&mut self.shared.prober, &self.stream, self.machine.is_closing())
        else {
            return self.send_output(context);
        };
        match prober.poll(stream, self.shared.sent_bytes, self.now) {
            Some(Need::Bytes) if self.machine.is_flushed() => self.machine.probe(self.now),
            Some(Need::Look(Duration::ZERO)) => wake_after_others(context),
            Some(Need::Look(delay)) => self.look_at = Some(self.now.after(delay)),
            Some(Need::Bytes) | None => {}
        }
        self.send_output(context)
    }

    fn send_output(&mut self, context: &mut Context<'_>) -> bool {
        let Some(stream) = &self.stream else { return false };
        let mut any = false;
        while !self.machine.is_flushed() {
            if self.sent >= TURN_BYTES {
                wake_after_others(context);
                break;
            }
            let sent = {
                let mut slices = [IoSlice::new(&[]); SLICES];
                let count = self.machine.transmit_slices(&mut slices);
                stream.try_write_vectored(leading(&slices[..count], TURN_BYTES - self.sent))
            };
            match sent {
                Ok(count) => {
                    self.sent += count;
                    self.shared.sent_bytes += count as u64;
                    self.shared.traffic.sent_bytes.fetch_add(count as u64, Ordering::Relaxed);
                    self.machine.handle_transmitted(count, self.now);
                    any = true;
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    if stream.poll_write_ready(context).is_pending() {
                        break;
                    }
                }
                Err(_) => {
                    self.machine.handle_disconnected(self.now);
                    return true;
                }
            }
        }
        any
    }

    /// Ready when a closed connection has sent its remaining output, or has run out of time for that.
    pub(crate) fn poll_flushed(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if self.machine.is_flushed() {
            return Poll::Ready(());
        }
        // False means that the time for sending has expired, which the next turn handles.
        if !self.set_timer(context) {
            context.waker().wake_by_ref();
        }
        Poll::Pending
    }

    /// Notifies the state machine when its timer expires.
    fn poll_timer(&mut self, context: &mut Context<'_>) -> bool {
        if self.timer_at.is_none() || self.timer.as_mut().poll(context).is_pending() {
            return false;
        }
        self.timer_at = None;
        self.machine.handle_timeout(self.now);
        true
    }

    /// Sets the timer to the state machine's next deadline, unless it expires earlier anyway. False if it has already
    /// expired.
    fn set_timer(&mut self, context: &mut Context<'_>) -> bool {
        let Some(next) = self.machine.next_timeout().into_iter().chain(self.look_at).min() else {
            return true;
        };
        if self.timer_at.is_some_and(|at| at <= next) {
            return true;
        }
        self.timer_at = Some(next);
        let deadline = tokio::time::Instant::now() + next.since(self.now);
        self.timer.as_mut().reset(deadline);
        self.timer.as_mut().poll(context).is_pending()
    }

    fn poll_receive(&mut self, context: &mut Context<'_>) -> bool {
        let Some(stream) = &mut self.stream else { return false };
        if self.machine.is_closing() || stream.poll_read_ready(context).is_pending() {
            return false;
        }
        let buffer = self.machine.receive_buffer();
        if buffer.is_empty() {
            return false;
        }
        let mut buffer = ReadBuf::new(buffer);
        match Pin::new(stream).poll_read(context, &mut buffer) {
            Poll::Ready(Ok(())) if !buffer.filled().is_empty() => {
                let count = buffer.filled().len();
                self.received += count;
                self.shared.traffic.received_bytes.fetch_add(count as u64, Ordering::Relaxed);
                self.machine.handle_received(count, self.now);
            }
            Poll::Ready(_) => self.machine.handle_disconnected(self.now),
            Poll::Pending => {
                self.machine.handle_received(0, self.now);
                return false;
            }
        }
        true
    }
}

impl<M: Machine> PortableTransport<M> {
    /// Continues on the calling thread. Only the ordering thread has the `policy`.
    pub fn resume(self, policy: Option<M::Policy>) -> Transport<M> {
        // The other thread's turn may have begun after this one.
        clock::advance();
        let now = self.shared.now();
        let mut machine = M::resume(self.machine, policy, now);
        let stream = self.stream.and_then(TcpStream::from_std);
        if let Err(error) = &stream {
            tracing::warn!(%error, "cannot move a connection between threads");
            machine.handle_disconnected(now);
        }
        Transport::assemble(stream.ok(), machine, self.ended, self.shared)
    }
}

impl Shared {
    fn now(&self) -> Instant {
        Instant(clock::now().0.saturating_sub(self.start.0))
    }
}

/// Tells a transport, from any thread, that memory it waits for may be available, or that a command waits for a probe.
#[derive(Default)]
struct MemorySignal {
    is_set: AtomicBool,
    waker: AtomicWaker,
}

impl Wake for MemorySignal {
    fn wake(self: Arc<Self>) {
        self.is_set.store(true, Ordering::Release);
        self.waker.wake();
    }
}

/// Wakes the task after the thread has polled its sockets. A task that wakes itself runs many times before that.
fn wake_after_others(context: &mut Context<'_>) {
    // The first poll hands the waker to the scheduler.
    let _ = pin!(tokio::task::yield_now()).poll(context);
}

/// The fewest leading slices that hold `bytes` bytes, or all of them.
fn leading<'a, 'b>(slices: &'a [IoSlice<'b>], bytes: usize) -> &'a [IoSlice<'b>] {
    let mut total = 0;
    let last = slices.iter().position(|slice| {
        total += slice.len();
        total >= bytes
    });
    last.map_or(slices, |last| &slices[..=last])
}

/// Iterations of one turn.
pub(crate) const MAX_ITERATIONS: usize = 4;
/// A turn ends once it has received or sent this much.
const TURN_BYTES: usize = 256 << 10;
/// Pieces of one vectored send.
const SLICES: usize = 128;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_send_ends_with_the_slice_that_uses_up_the_turn() {
        let slices = [IoSlice::new(&[0; 10]); 4];
        assert_eq!([1, 10, 11, 40, 41].map(|bytes| leading(&slices, bytes).len()), [1, 1, 2, 4, 4]);
    }
}
