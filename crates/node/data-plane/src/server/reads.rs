//! A connection's plain reads, on the ordering thread: plans each one, and leaves its transfer and its response to the
//! transport half (`transfers`). A read whose transfer fails is executed like any command.

use std::task::{Context, Poll};
use std::time::Duration;

use foldhash::HashMap;
use futures::future::LocalBoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};

use super::placement::Placement;
use super::ticket::{Arrived, Responder, Ticket};
use super::transport::Machine;
use crate::clock;
use gemel_base::read_plan::{Outcome, Transferred};
use gemel_base::slots::{Calls, Slot, Spares};
use gemel_scsi::plain_read::{DataIn, PlainRead};
use gemel_volume::device::BlockDevice;

/// The plain reads that have not ended.
pub struct Reads<D, R: Responder> {
    /// Those that wait for the device.
    planning: Calls<(), Slot<Read<D, R>>, Planned<D, R>>,
    transferring: HashMap<<R::Machine as Machine>::Task, Slot<Read<D, R>>>,
    /// Those that are executed again.
    executing: FuturesUnordered<LocalBoxFuture<'static, <R::Machine as Machine>::Instruction>>,
    /// Reads from memory end at once. They count as load until the commands that arrived with them have started, and are timed then.
    answered: Vec<(Ticket<R>, u64)>,
    spares: Spares<Read<D, R>>,
}

struct Read<D, R: Responder> {
    ticket: Ticket<R>,
    plain: PlainRead<D>,
    /// The time until it was planned.
    planning: Duration,
}

type Planned<D, R> = (Slot<Read<D, R>>, Option<DataIn>);

impl<D: BlockDevice + 'static, R: Responder> Reads<D, R> {
    pub fn new() -> Self {
        let planning = Calls::new(|mut read: Slot<Read<D, R>>| async move {
            let data = read.plain.plan().await;
            (read, data)
        });
        let (transferring, executing, answered, spares) = Default::default();
        Self { planning, transferring, executing, answered, spares }
    }

    pub fn is_empty(&self) -> bool {
        self.planning.is_empty() && self.transferring.is_empty() && self.executing.is_empty()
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
        let read = self.spares.fill(|| Read { ticket, plain, planning: Duration::ZERO });
        if let Some(((), planned)) = self.planning.start((), read) {
            self.respond(planned, transport);
        }
        None
    }

    /// Handles the transfers that have ended, and the reads that can continue. Returns whether there were any.
    pub fn poll(&mut self, context: &mut Context<'_>, transport: &mut Placement<R::Machine>) -> bool {
        let mut any = false;
        if !self.answered.is_empty() {
            clock::advance();
            self.answered.drain(..).for_each(|(ticket, bytes)| ticket.count(bytes, ticket.elapsed()));
        }
        while let Some((task, outcome)) = transport.poll_transferred() {
            any = true;
            let read = self.transferring.remove(&task).expect("a transfer ends once");
            self.finish(read, &outcome);
        }
        while let Some(((), planned)) = self.planning.poll(context) {
            any = true;
            self.respond(planned, transport);
        }
        while !self.executing.is_empty()
            && let Poll::Ready(Some(done)) = self.executing.poll_next_unpin(context)
        {
            any = true;
            transport.apply(done);
        }
        any
    }

    fn respond(&mut self, (mut read, data): Planned<D, R>, transport: &mut Placement<R::Machine>) {
        let task = read.ticket.responder.task();
        match data {
            None => self.execute(read),
            Some(DataIn::Ready(data)) => {
                read.plain.finish(&Ok(Transferred::default()));
                let Read { ticket, plain, .. } = self.spares.take(read);
                self.answered.push((ticket, plain.bytes() as u64));
                transport.apply(R::Machine::read_done(task, data));
            }
            Some(DataIn::Transfer) => {
                read.planning = read.ticket.elapsed();
                transport.transfer(task, read.plain.take_transfer());
                self.transferring.insert(task, read);
            }
        }
    }

    fn finish(&mut self, mut read: Slot<Read<D, R>>, outcome: &Outcome) {
        read.plain.finish(outcome);
        let Ok(done) = outcome else { return self.execute(read) };
        read.ticket.count(read.plain.bytes() as u64, read.planning + done.elapsed);
        self.spares.release(read);
    }

    #[cold]
    fn execute(&mut self, read: Slot<Read<D, R>>) {
        let Read { ticket, plain, .. } = self.spares.take(read);
        self.executing.push(Box::pin(async move { ticket.end(plain.execute().await) }));
    }
}
