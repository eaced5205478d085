//! The sender's side of a session: numbers the messages, and distributes them over the connections.
//!
//! Small messages go to the main connection at once or, under load, to the lane for small messages. Large ones wait in
//! a queue per volume. The queues take turns with equal byte shares (deficit round robin), and feed the bulk lane that
//! has the least in flight. A small message that follows a large one of its volume joins that queue, so that it does
//! not block other volumes at the receiver ([`super::merge`]).
//!
//! Invariants, which together ensure that the receiver can always continue:
//! - A message is sent after all those that must be delivered before it.
//! - A message on the main connection follows only messages that were delivered, or are ahead of it on that connection.
//! - A message on a lane is kept until its receipt arrives. When a lane is lost, all kept messages are sent again on
//!   the main connection.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::frame::{Outbox, Outgoing, Positions};
use gemel_mirror::ToReplica;
use gemel_peer::messages::{MirrorPosition, MirrorReceipt};

/// Distributes the messages of one session.
pub(super) struct Dispatcher {
    main: Outbox,
    lanes: Vec<Lane>,
    volumes: BTreeMap<u32, Volume>,
    /// The volumes whose queues take turns.
    turns: VecDeque<u32>,
    /// Messages whose order across volumes is fixed. They precede those in the volumes' queues.
    ordered: VecDeque<Arc<Sequenced>>,
    message_count: u64,
}

/// A message with its place in the order of each volume that it involves.
pub(super) struct Sequenced {
    pub(super) message: ToReplica,
    pub(super) positions: Positions,
    number: u64,
    bytes: usize,
}

/// What a lane carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LaneKind {
    Small,
    Bulk,
}

struct Lane {
    number: u64,
    kind: LaneKind,
    outbox: Outbox,
    /// The messages without a receipt, and their size.
    kept: VecDeque<Arc<Sequenced>>,
    kept_bytes: usize,
    /// The number of messages with a receipt.
    receipt_count: u64,
}

#[derive(Default)]
struct Volume {
    next_sequence: u64,
    queue: VecDeque<Arc<Sequenced>>,
    /// The bytes that it may still send in its turn. `None` if it is not in [`Dispatcher::turns`].
    deficit_bytes: Option<usize>,
    /// Its messages that are queued for a bulk lane or kept by one.
    bulk_count: usize,
    /// Its messages that the lane for small messages keeps.
    small_count: usize,
}

impl Dispatcher {
    pub(super) fn new(main: Outbox) -> Self {
        let (lanes, volumes, turns, ordered) = Default::default();
        Self { main, lanes, volumes, turns, ordered, message_count: 0 }
    }

    /// Sends or queues a message. `is_loaded` means that small messages should leave the ordering thread too.
    pub(super) fn send(&mut self, message: ToReplica, is_loaded: bool) {
        let (own, source) = (message.belongs_to().0, message.shares_from());
        let source = source.filter(|source| *source != own);
        let mut is_behind_bulk = false;
        let positions = [own].into_iter().chain(source).map(|id| {
            let volume = self.volumes.entry(id.0).or_default();
            is_behind_bulk |= volume.bulk_count > 0;
            volume.next_sequence += 1;
            MirrorPosition { volume: id.0, sequence: volume.next_sequence - 1 }
        });
        let (positions, bytes) = (positions.collect(), message.size_bytes() as usize);
        let item = Arc::new(Sequenced { message, positions, number: self.message_count, bytes });
        self.message_count += 1;
        if bytes <= MAX_SMALL_BYTES && !is_behind_bulk {
            return self.send_now(item, is_loaded);
        }
        self.update(&item, |volume| volume.bulk_count += 1);
        if source.is_some() {
            for position in &item.positions {
                self.ordered.append(&mut self.volumes.entry(position.volume).or_default().queue);
            }
            self.ordered.push_back(item);
        } else {
            let volume = self.volumes.entry(own.0).or_default();
            volume.queue.push_back(item);
            if volume.deficit_bytes.is_none() {
                volume.deficit_bytes = Some(QUANTUM_BYTES);
                self.turns.push_back(own.0);
            }
        }
        self.send_queued();
    }

    /// Starts using a lane. At most one may be [`LaneKind::Small`].
    pub(super) fn handle_lane_opened(&mut self, number: u64, kind: LaneKind, outbox: Outbox) {
        self.lanes.push(Lane {
            number,
            kind,
            outbox,
            kept: VecDeque::new(),
            kept_bytes: 0,
            receipt_count: 0,
        });
        self.send_queued();
    }

    /// Stops using a lane, and sends again what it may not have delivered.
    pub(super) fn handle_lane_closed(&mut self, number: u64) {
        let Some(index) = self.lanes.iter().position(|lane| lane.number == number) else { return };
        if !self.lanes[index].kept.is_empty() {
            // Those of the other lanes too, because the lost messages may follow them.
            let mut kept: Vec<_> = self.lanes.iter().flat_map(|lane| &lane.kept).collect();
            kept.sort_by_key(|item| item.number);
            kept.into_iter().for_each(|item| self.main.push(Outgoing::Mirror(item.clone()), item.bytes));
        }
        self.release(index, u64::MAX);
        self.lanes.remove(index);
        self.send_queued();
    }

    pub(super) fn handle_receipt(&mut self, receipt: MirrorReceipt) {
        if let Some(index) = self.lanes.iter().position(|lane| lane.number == receipt.lane) {
            self.release(index, receipt.count);
            self.send_queued();
        }
    }

    /// Forgets the first `count` messages that a lane has carried.
    fn release(&mut self, index: usize, count: u64) {
        while self.lanes[index].receipt_count < count {
            let lane = &mut self.lanes[index];
            let Some(item) = lane.kept.pop_front() else { return };
            lane.receipt_count += 1;
            lane.kept_bytes -= item.bytes;
            match lane.kind {
                LaneKind::Small => self.update(&item, |volume| volume.small_count -= 1),
                LaneKind::Bulk => self.update(&item, |volume| volume.bulk_count -= 1),
            }
        }
    }

    /// Sends a message that follows nothing on a bulk lane.
    fn send_now(&mut self, item: Arc<Sequenced>, is_loaded: bool) {
        let is_on_lane = |position: &MirrorPosition| self.volumes[&position.volume].small_count > 0;
        let lane = self.lanes.iter().position(|lane| lane.kind == LaneKind::Small);
        match lane.filter(|_| is_loaded || item.positions.iter().any(is_on_lane)) {
            Some(index) => {
                self.update(&item, |volume| volume.small_count += 1);
                self.lanes[index].send(item);
            }
            None => self.main.push(Outgoing::Mirror(item.clone()), item.bytes),
        }
    }

    /// Sends queued messages while a bulk lane has room, or all of them if there is no such lane.
    fn send_queued(&mut self) {
        loop {
            let bulk = || self.lanes.iter().enumerate().filter(|(_, lane)| lane.kind == LaneKind::Bulk);
            let emptiest = bulk().map(|(index, lane)| (lane.kept_bytes, index)).min();
            let max_bytes = if bulk().count() == 1 { 2 * LANE_BYTES } else { LANE_BYTES };
            if emptiest.is_some_and(|(bytes, _)| bytes >= max_bytes) {
                return;
            }
            let Some(item) = self.ordered.pop_front().or_else(|| self.take_in_turn()) else { return };
            if let Some((_, index)) = emptiest {
                self.lanes[index].send(item);
            } else {
                self.update(&item, |volume| volume.bulk_count -= 1);
                self.send_now(item, false);
            }
        }
    }

    fn take_in_turn(&mut self) -> Option<Arc<Sequenced>> {
        loop {
            let volume = self.volumes.entry(*self.turns.front()?).or_default();
            let deficit_bytes = volume.deficit_bytes.unwrap_or(0);
            match volume.queue.front().map(|item| item.bytes) {
                Some(bytes) if bytes <= deficit_bytes => {
                    volume.deficit_bytes = Some(deficit_bytes - bytes);
                    return volume.queue.pop_front();
                }
                Some(_) => {
                    volume.deficit_bytes = Some(deficit_bytes + QUANTUM_BYTES);
                    self.turns.rotate_left(1);
                }
                None => {
                    volume.deficit_bytes = None;
                    self.turns.pop_front();
                }
            }
        }
    }

    fn update(&mut self, item: &Sequenced, change: impl Fn(&mut Volume)) {
        item.positions.iter().for_each(|position| change(self.volumes.entry(position.volume).or_default()));
    }
}

impl Lane {
    fn send(&mut self, item: Arc<Sequenced>) {
        self.outbox.push(Outgoing::Mirror(item.clone()), item.bytes);
        self.kept_bytes += item.bytes;
        self.kept.push_back(item);
    }
}

/// A write of 32 KiB with its header is small.
const MAX_SMALL_BYTES: usize = 34 << 10;
/// A bulk lane takes no further message while it keeps this much; twice as much if it is the only one.
pub(super) const LANE_BYTES: usize = 2 << 20;
/// What a volume may send in one turn.
const QUANTUM_BYTES: usize = 256 << 10;
