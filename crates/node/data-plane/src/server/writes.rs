//! A connection's plain writes, on the ordering thread: those that arrive in one turn are executed as batches.

use std::task::{Context, Poll};

use futures::future::LocalBoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};

use super::placement::Placement;
use super::ticket::{Arrived, Responder, Ticket};
use gemel_scsi::plain_write::{PlainWrite, WriteBatch, Written};
use gemel_volume::device::BlockDevice;

/// The plain writes that have not ended.
pub struct Writes<D, R> {
    /// The writes that have arrived since the last poll. A session with many LUNs has a batch for each.
    arrived: Vec<WriteBatch<D, Ticket<R>>>,
    executing: FuturesUnordered<LocalBoxFuture<'static, Written<D, Ticket<R>>>>,
}

impl<D: BlockDevice + 'static, R: Responder> Writes<D, R> {
    pub fn new() -> Self {
        Self { arrived: Vec::new(), executing: FuturesUnordered::new() }
    }

    pub fn is_empty(&self) -> bool {
        self.arrived.is_empty() && self.executing.is_empty()
    }

    /// Takes a command if it is a plain write, which begins at the next [`Self::poll`]. Returns any other.
    pub fn start(&mut self, arrived: Arrived<D, R>) -> Option<Arrived<D, R>> {
        let (ticket, write) = match arrived {
            (ticket, Ok(admitted), command) if ticket.writes => match PlainWrite::start(admitted, command) {
                Ok(write) => (ticket, write),
                Err((admitted, command)) => return Some((ticket, Ok(admitted), command)),
            },
            other => return Some(other),
        };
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
        self.arrived.drain(..).for_each(|batch| self.executing.push(Box::pin(batch.execute())));
        let mut any = false;
        while !self.executing.is_empty()
            && let Poll::Ready(Some(written)) = self.executing.poll_next_unpin(context)
        {
            any = true;
            match written {
                Written::Together(responses) => {
                    for (response, ticket) in responses {
                        transport.apply(ticket.end(response));
                    }
                }
                Written::Apart(writes) => {
                    for (write, ticket) in writes {
                        let alone = async move { Written::Together(vec![(write.execute().await, ticket)]) };
                        self.executing.push(Box::pin(alone));
                    }
                }
            }
        }
        any
    }
}
