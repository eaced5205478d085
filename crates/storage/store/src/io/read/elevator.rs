//! Orders the reads of the read-ahead on each hard disk: in sweeps by location, with neighbours joined into one read.
//!
//! A disk has at most two of these reads at a time, so other I/O never waits behind a long queue.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures::channel::oneshot;

use gemel_array::{Location, Slot};
use gemel_base::runtime::Instant;
use gemel_base::units::BLOCK_SIZE;
use gemel_format::runs::Piece;

use super::BlockReader;

/// The queue of each disk.
#[derive(Default)]
pub(crate) struct Elevator {
    queues: RefCell<BTreeMap<Slot, Queue>>,
    last_random_read: Cell<Option<Instant>>,
}

impl Elevator {
    pub(super) fn note_random_read(&self, now: Instant) {
        self.last_random_read.set(Some(now));
    }

    /// A second read keeps the disk busy between two others, but doubles the wait of a random read.
    fn depth(&self, now: Instant) -> usize {
        if self.last_random_read.get().is_some_and(|then| now.since(then) < RECENT) { 1 } else { 2 }
    }
}

#[derive(Default)]
struct Queue {
    /// By location and number.
    waiting: BTreeMap<(Location, u64), Request>,
    /// The last request that was taken.
    position: Option<(Location, u64)>,
    next_number: u64,
    workers: usize,
}

struct Request {
    first: Location,
    rows: u32,
    data: oneshot::Sender<Bytes>,
}

impl BlockReader {
    /// Queues a read. Dropping the result withdraws it. The data is not verified, and keeps at most half as much again
    /// allocated.
    pub(crate) fn queue_read(self: &Rc<Self>, first: Location, rows: u32) -> oneshot::Receiver<Bytes> {
        let (mut disks, (data, result)) = (self.read_ahead.elevator.queues.borrow_mut(), oneshot::channel());
        let queue = disks.entry(first.slot()).or_default();
        queue.next_number += 1;
        queue.waiting.insert((first, queue.next_number), Request { first, rows, data });
        if queue.workers < self.read_ahead.elevator.depth(self.env.runtime.now()) {
            queue.workers += 1;
            self.env.runtime.spawn(Box::pin(self.clone().serve_disk(first.slot())));
        }
        result
    }

    async fn serve_disk(self: Rc<Self>, slot: Slot) {
        while let Some((Piece { first, rows, wanted }, requests)) = self.next_piece(slot) {
            let Ok(all) = self.env.array.read_rows(first.segment(), slot, first.row(), rows).await else {
                continue;
            };
            let all = all.freeze();
            for request in requests {
                let start = (request.first.row() - first.row()) as usize * BLOCK_SIZE;
                let data = all.slice(start..start + request.rows as usize * BLOCK_SIZE);
                let is_dense = 3 * wanted >= 2 * rows;
                let _ = request.data.send(if is_dense {
                    data
                } else {
                    self.env.array.buffers().copy_of(&data).freeze()
                });
            }
        }
    }

    /// A worker's next read. After `None`, the worker must end.
    fn next_piece(&self, slot: Slot) -> Option<(Piece, Vec<Request>)> {
        let mut disks = self.read_ahead.elevator.queues.borrow_mut();
        let queue = disks.get_mut(&slot)?;
        if self.env.is_stopped() {
            queue.waiting.clear();
        }
        let next = if queue.workers <= self.read_ahead.elevator.depth(self.env.runtime.now()) {
            queue.take()
        } else {
            None
        };
        queue.workers -= usize::from(next.is_none());
        next
    }
}

impl Queue {
    /// The next requests of the sweep that one read covers.
    fn take(&mut self) -> Option<(Piece, Vec<Request>)> {
        let (mut piece, mut requests) = (None::<Piece>, Vec::new());
        loop {
            let ahead = self.position.and_then(|position| self.waiting.range(position..).next());
            let Some((&key, request)) = ahead.or_else(|| self.waiting.first_key_value()) else { break };
            let (first, rows) = (request.first, request.rows);
            match &mut piece {
                _ if request.data.is_canceled() => {
                    self.waiting.remove(&key);
                    continue;
                }
                None => piece = Some(Piece { first, rows, wanted: rows }),
                Some(piece) => {
                    if !piece.join(first, rows, true) {
                        break;
                    }
                }
            }
            self.position = Some(key);
            requests.extend(self.waiting.remove(&key));
        }
        Some((piece?, requests))
    }
}

/// How long after a random read more of them are expected.
const RECENT: Duration = Duration::from_millis(100);
