//! A connection's plain writes, on the ordering thread: those that arrive in one turn are executed as batches.

use std::task::Context;

use gemel_base::slots::Calls;
use gemel_scsi::command::Response;
use gemel_scsi::plain_write::{PlainWrite, WriteBatch, Written};
use gemel_volume::device::BlockDevice;

use super::ahead::Ahead;
use super::placement::Placement;
use super::ticket::{Arrived, Responder, Ticket};

type Batch<D, R> = WriteBatch<D, Ticket<R>>;

/// The plain writes that have not ended.
pub struct Writes<D, R> {
    /// The writes that have arrived since the last poll. A session with many LUNs has a batch for each.
    arrived: Vec<Batch<D, R>>,
    together: Calls<(), Batch<D, R>, Written<D, Ticket<R>>>,
    /// The writes of batches that would have had to wait.
    apart: Calls<Ticket<R>, PlainWrite<D>, Option<Response>>,
}

impl<D: BlockDevice + 'static, R: Responder> Writes<D, R> {
    pub fn new() -> Self {
        Self {
            arrived: Vec::new(),
            together: Calls::new(WriteBatch::execute),
            apart: Calls::new(PlainWrite::execute),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.arrived.is_empty() && self.together.is_empty() && self.apart.is_empty()
    }

    /// Takes a command if it is a plain write, which begins at the next [`Self::poll`]. Returns any other.
    pub fn start(&mut self, arrived: Arrived<D, R>, ahead: &Ahead) -> Option<Arrived<D, R>> {
        let (ticket, mut write) = match arrived {
            (ticket, Ok(admitted), command) if ticket.writes => match PlainWrite::start(admitted, command) {
                Ok(write) => (ticket, write),
                Err((admitted, command)) => return Some((ticket, Ok(admitted), command)),
            },
            other => return Some(other),
        };
        if let Ahead::Checksums(known) = ahead {
            write.checksums = *known;
        }
        // Only the unit's last batch may grow, so that overlapping writes keep their order.
        let last = self.arrived.iter_mut().rfind(|batch| batch.has_unit_of(&write));
        match last.filter(|batch| batch.takes(&write)) {
            Some(batch) => batch.push(write, ticket),
            None => self.arrived.push(WriteBatch::of(write, ticket)),
        }
        None
    }

    /// Begins the writes that have arrived, and responds to those that have ended. Returns whether there were any.
    pub fn poll(&mut self, context: &mut Context<'_>, transport: &mut Placement<R::Machine>) -> bool {
        if self.is_empty() {
            return false;
        }
        let (mut any, mut arrived) = (false, self.arrived.drain(..));
        let mut respond = |(ticket, response): (Ticket<R>, _)| {
            any = true;
            transport.apply(ticket.end(response));
        };
        while let Some(((), written)) =
            arrived.find_map(|batch| self.together.start((), batch)).or_else(|| self.together.poll(context))
        {
            match written {
                Written::Together(writes, result) => writes
                    .into_iter()
                    .map(|(write, ticket)| (ticket, write.respond(&result)))
                    .for_each(&mut respond),
                Written::Apart(writes) => writes
                    .into_iter()
                    .filter_map(|(write, ticket)| self.apart.start(ticket, write))
                    .for_each(&mut respond),
            }
        }
        std::iter::from_fn(|| self.apart.poll(context)).for_each(respond);
        any
    }
}
