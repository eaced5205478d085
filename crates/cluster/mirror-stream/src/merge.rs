//! The receiver's side of a session: merges the messages of its connections into one sequence.
//!
//! Guarantees: each message is delivered once, after all earlier messages of the volumes that it involves. Connections
//! take turns. A message that is not due blocks only its own connection, so there is no buffer for reordering;
//! [`super::dispatch`] ensures that some connection can always continue.

use std::collections::BTreeMap;
use std::task::{Context, Poll, Waker};

use tokio::sync::oneshot;

use super::frame::{Outbox, Outgoing, Positions};
use super::queue::Queue;
use gemel_mirror::ToReplica;
use gemel_peer::messages::{MirrorPosition, MirrorReceipt};

/// The decoded messages of one connection, with their positions.
pub(super) type Inbox = Queue<(ToReplica, Positions)>;

/// Merges the connections of one session.
pub(super) struct Merger {
    /// The main connection, then the lanes from oldest to newest.
    sources: Vec<Source>,
    /// The source whose turn it is, and the bytes that it has delivered in this turn.
    turn: (usize, usize),
    /// The sequence number that is due for each volume.
    due: BTreeMap<u32, u64>,
    /// Takes the receipts.
    outbox: Outbox,
    waker: Option<Waker>,
}

struct Source {
    inbox: Inbox,
    /// The lane's number, and a sender whose drop closes it. `None` for the main connection.
    lane: Option<(u64, oneshot::Sender<()>)>,
    taken_count: u64,
    receipt_count: u64,
}

impl Merger {
    pub(super) fn new(main: Inbox, outbox: Outbox) -> Self {
        let sources = vec![Source { inbox: main, lane: None, taken_count: 0, receipt_count: 0 }];
        Self { sources, turn: (0, 0), due: BTreeMap::new(), outbox, waker: None }
    }

    /// Adds a lane. The receiver completes when the lane must be closed.
    pub(super) fn add_lane(&mut self, number: u64, inbox: Inbox) -> oneshot::Receiver<()> {
        if self.sources.len() > MAX_LANES {
            self.remove(1);
        }
        let (keep, over) = oneshot::channel();
        self.sources.push(Source { inbox, lane: Some((number, keep)), taken_count: 0, receipt_count: 0 });
        self.waker.take().into_iter().for_each(Waker::wake);
        over
    }

    /// The next message. `None` once the main connection has ended.
    pub(super) fn poll_next(&mut self, context: &Context<'_>) -> Poll<Option<ToReplica>> {
        let mut idle_count = 0;
        while idle_count < self.sources.len() {
            let (index, turn_bytes) = self.turn;
            let due = |position: &MirrorPosition| self.due.get(&position.volume).copied().unwrap_or(0);
            let is_due = |positions: &[MirrorPosition]| positions.iter().all(|at| at.sequence <= due(at));
            match self.sources[index].inbox.poll_pop_if(context, |(_, positions)| is_due(positions)) {
                Poll::Ready(Some(((message, positions), bytes))) => {
                    let is_duplicate = positions.iter().any(|position| position.sequence < due(position));
                    self.sources[index].taken_count += 1;
                    (self.turn.1, idle_count) = (turn_bytes + bytes, 0);
                    if self.turn.1 >= TURN_BYTES {
                        self.end_turn();
                    }
                    if !is_duplicate {
                        self.due.extend(
                            positions.iter().map(|position| (position.volume, position.sequence + 1)),
                        );
                        return Poll::Ready(Some(message));
                    }
                }
                Poll::Ready(None) if index == 0 => return Poll::Ready(None),
                Poll::Ready(None) => {
                    self.remove(index);
                    idle_count = 0;
                }
                Poll::Pending => {
                    self.end_turn();
                    idle_count += 1;
                }
            }
        }
        self.waker.get_or_insert_with(|| context.waker().clone()).clone_from(context.waker());
        Poll::Pending
    }

    /// Sends a receipt for what the current source has delivered, and moves on to the next.
    fn end_turn(&mut self) {
        let source = &mut self.sources[self.turn.0];
        if let Some((lane, _)) = source.lane
            && source.receipt_count < source.taken_count
        {
            source.receipt_count = source.taken_count;
            let receipt = MirrorReceipt { lane, count: source.taken_count };
            self.outbox.push(Outgoing::Receipt(receipt), size_of::<Outgoing>());
        }
        self.turn = ((self.turn.0 + 1) % self.sources.len(), 0);
    }

    fn remove(&mut self, index: usize) {
        self.sources.remove(index);
        self.turn = (0, 0);
    }
}

/// What a connection may deliver in one turn.
const TURN_BYTES: usize = 256 << 10;
/// More than a peer opens. Further lanes replace the oldest, which may be dead and not yet timed out.
const MAX_LANES: usize = 8;
