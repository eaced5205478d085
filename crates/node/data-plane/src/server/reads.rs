//! A connection's plain reads, on the ordering thread: plans each one, and leaves its transfer and its response to the
//! transport half (`transfers`). A read whose transfer fails is executed like any command.

use std::task::{Context, Poll};
use std::time::Duration;

use foldhash::HashMap;
use futures::FutureExt;
use futures::future::LocalBoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};

use super::placement::Placement;
use super::ticket::{Arrived, Responder, Ticket};
use super::transport::Machine;
use gemel_base::read_plan::{Outcome, Transferred};
use gemel_scsi::plain_read::{DataIn, PlainRead};
use gemel_threads::InFlight;
use gemel_volume::device::BlockDevice;

/// The plain reads that have not ended.
pub struct Reads<D, R: Responder> {
    /// Those that wait for the device, or are executed again.
    waiting: FuturesUnordered<LocalBoxFuture<'static, Step<D, R>>>,
    transferring: HashMap<<R::Machine as Machine>::Task, Box<Read<D, R>>>,
    /// Reads from memory end at once. They count as load until the commands that arrived with them have started.
    answered: Vec<InFlight>,
}

struct Read<D, R: Responder> {
    ticket: Ticket<R>,
    plain: PlainRead<D>,
    /// The time until it was planned.
    planning: Duration,
}

enum Step<D, R: Responder> {
    Planned(Box<Read<D, R>>, Option<DataIn>),
    Executed(<R::Machine as Machine>::Instruction),
}

impl<D: BlockDevice + 'static, R: Responder> Reads<D, R> {
    pub fn new() -> Self {
        Self { waiting: FuturesUnordered::new(), transferring: HashMap::default(), answered: Vec::new() }
    }

    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.transferring.is_empty()
    }

    /// Starts a command if it is a plain read. Returns any other.
    pub fn start(
        &mut self,
        arrived: Arrived<D, R>,
        transport: &mut Placement<R::Machine>,
    ) -> Option<Arrived<D, R>> {
        let (ticket, plain) = match arrived {
            (ticket, Ok(admitted), command) if !ticket.writes && transport.takes_transfers() => {
                match PlainRead::start(admitted, &command) {
                    Ok(plain) => (ticket, plain),
                    Err(admitted) => return Some((ticket, Ok(admitted), command)),
                }
            }
            other => return Some(other),
        };
        let mut read = Box::new(Read { ticket, plain, planning: Duration::ZERO });
        let mut planning = Box::pin(async move {
            let data = read.plain.plan().await;
            Step::Planned(read, data)
        });
        match planning.as_mut().now_or_never() {
            Some(step) => self.take_step(step, transport),
            None => self.waiting.push(planning),
        }
        None
    }

    /// Handles the transfers that have ended, and the reads that can continue. Returns whether there were any.
    pub fn poll(&mut self, context: &mut Context<'_>, transport: &mut Placement<R::Machine>) -> bool {
        let mut any = false;
        self.answered.clear();
        while let Some((task, outcome)) = transport.poll_transferred() {
            any = true;
            let read = self.transferring.remove(&task).expect("a transfer ends once");
            drop(self.finish(read, &outcome));
        }
        while let Poll::Ready(Some(step)) = self.waiting.poll_next_unpin(context) {
            any = true;
            self.take_step(step, transport);
        }
        any
    }

    fn take_step(&mut self, step: Step<D, R>, transport: &mut Placement<R::Machine>) {
        let (mut read, data) = match step {
            Step::Executed(done) => return transport.apply(done),
            Step::Planned(read, None) => return self.execute(read),
            Step::Planned(read, Some(data)) => (read, data),
        };
        let task = read.ticket.responder.task();
        read.planning = read.ticket.elapsed();
        match data {
            DataIn::Ready(data) => {
                let load = self.finish(read, &Ok(Transferred::default()));
                self.answered.extend(load);
                transport.apply(R::Machine::read_done(task, data));
            }
            DataIn::Transfer(transfer) => {
                self.transferring.insert(task, read);
                transport.transfer(task, transfer);
            }
        }
    }

    /// Returns the load of a read that has ended.
    fn finish(&self, mut read: Box<Read<D, R>>, outcome: &Outcome) -> Option<InFlight> {
        read.plain.finish(outcome);
        let Ok(done) = outcome else {
            self.execute(read);
            return None;
        };
        read.ticket.count(read.plain.bytes() as u64, read.planning + done.elapsed);
        Some(read.ticket.load)
    }

    fn execute(&self, read: Box<Read<D, R>>) {
        self.waiting.push(Box::pin(async move {
            let Read { ticket, plain, .. } = *read;
            Step::Executed(ticket.end(plain.execute().await))
        }));
    }
}
