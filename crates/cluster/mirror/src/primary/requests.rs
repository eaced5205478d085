//! The primary's pending requests other than appends: those of repairs, verification and a resync. All fail when the stream ends.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use futures::channel::oneshot;

use crate::coverage::{Coverage, CoverageStep};
use crate::hashes::mask;
use crate::mutant::{self, Mutant};
use crate::throttle::CopyPermit;
use gemel_base::runtime::Instant;
use gemel_base::units::BlockAddress;
use gemel_store_api::{BlockWrite, Changes};

/// The primary's block repairs in progress.
#[derive(Default)]
pub(super) struct Healing {
    next: Cell<u64>,
    /// Blocks under repair or verification, by request number.
    watched: RefCell<BTreeMap<u64, PendingRepair>>,
    /// Blocks fetched from the replica since the mirror started.
    pub(super) fetched: Cell<u64>,
    /// Blocks sent to repair the replica.
    pub(super) repaired: Cell<u64>,
}

struct PendingRepair {
    blocks: Range<u64>,
    /// A mask of those that appends have changed since the start.
    changed: u64,
    read: Option<PendingRead>,
}

/// A request for the replica's blocks or their hashes.
struct PendingRead {
    kind: ReadKind,
    sent_at: Instant,
    answer: oneshot::Sender<Option<Bytes>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ReadKind {
    Fetch,
    /// No host waits for it, so a slow one does not suspend mirroring.
    Hash,
}

impl Healing {
    /// Watches `count` blocks.
    pub(super) fn watch(&self, first: BlockAddress, count: u64) -> Watch<'_> {
        let (number, blocks) =
            (self.next.replace(self.next.get() + 1), first.0..first.0.saturating_add(count));
        self.watched.borrow_mut().insert(number, PendingRepair { blocks, changed: 0, read: None });
        Watch { healing: self, number }
    }

    /// Records that appends to these blocks have started.
    pub(super) fn changed(&self, writes: &[BlockWrite]) {
        let touches = |blocks: &Range<u64>| writes.iter().any(|write| write.touches(blocks));
        for watched in self.watched.borrow_mut().values_mut().filter(|watched| touches(&watched.blocks)) {
            let Range { start, end } = watched.blocks;
            watched.changed |=
                mask(|offset| offset < end - start && touches(&(start + offset..start + offset + 1)));
        }
    }

    /// Whether another repair may start. The next scrub finds skipped blocks again.
    pub(super) fn has_room(&self) -> bool {
        self.watched.borrow().len() < MAX_WATCHED
    }

    /// When the oldest unanswered read of a matching kind was sent.
    pub(super) fn oldest_sent_at(&self, matches: fn(ReadKind) -> bool) -> Option<Instant> {
        let watched = self.watched.borrow();
        let reads = watched.values().filter_map(|watched| watched.read.as_ref());
        reads.filter(|read| matches(read.kind)).map(|read| read.sent_at).min()
    }

    /// Fails the pending reads that were sent until `sent`.
    pub(super) fn fail_through(&self, sent: Instant) {
        for watched in self.watched.borrow_mut().values_mut() {
            watched.read.take_if(|read| read.sent_at <= sent);
        }
    }

    /// Handles the replica's reply. Returns false if there never was such a request.
    pub(super) fn fetched(&self, number: u64, block: Option<Bytes>) -> bool {
        let mut watched = self.watched.borrow_mut();
        let Some(read) = watched.get_mut(&number).and_then(|watched| watched.read.take()) else {
            return number < self.next.get(); // the requester is gone
        };
        let _ = read.answer.send(block);
        true
    }
}

/// Guard that watches blocks for appends until it is dropped.
pub(super) struct Watch<'a> {
    healing: &'a Healing,
    pub(super) number: u64,
}

impl Watch<'_> {
    /// Expects the reply to the request with this number, which is sent `now`. It fails with the stream, or at its deadline.
    pub(super) fn expect(&self, kind: ReadKind, now: Instant) -> oneshot::Receiver<Option<Bytes>> {
        let (answer, receiver) = oneshot::channel();
        if let Some(watched) = self.healing.watched.borrow_mut().get_mut(&self.number) {
            watched.read = Some(PendingRead { kind, sent_at: now, answer });
        }
        receiver
    }

    /// A mask of the blocks that have changed.
    pub(super) fn changed(&self) -> u64 {
        self.healing.watched.borrow().get(&self.number).map_or(u64::MAX, |watched| watched.changed)
    }

    pub(super) fn is_changed(&self) -> bool {
        self.changed() != 0 && !mutant::is(Mutant::HealStale)
    }
}

impl Drop for Watch<'_> {
    fn drop(&mut self) {
        self.healing.watched.borrow_mut().remove(&self.number);
    }
}

/// The pending requests of a resync.
#[derive(Default)]
pub(super) struct ResyncRequests {
    /// When the snapshot list was sent, if it was.
    joined_at: Option<Instant>,
    pub(super) reconciled: Option<Vec<CoverageStep>>,
    copies: BTreeMap<u64, PendingCopy>,
    pub(super) bytes: u64,
    last_number: u64,
    pub(super) report: Option<(BlockAddress, Instant, oneshot::Sender<Changes>)>,
    pub(super) finishing_since: Option<Instant>,
}

struct PendingCopy {
    bytes: u64,
    /// Released when the copy is acknowledged.
    place: CopyPermit,
    since: Instant,
    done: oneshot::Sender<()>,
}

impl ResyncRequests {
    pub(super) fn new(joined_at: Instant) -> Self {
        Self { joined_at: Some(joined_at), ..Self::default() }
    }

    /// A single request for a report, to a replica that has not joined.
    pub(super) fn of_report(from: BlockAddress, now: Instant, answer: oneshot::Sender<Changes>) -> Self {
        Self { report: Some((from, now, answer)), ..Self::default() }
    }

    /// Handles the reply to the snapshot list. Returns whether it was expected.
    pub(super) fn reconciled(&mut self, coverage: Coverage) -> bool {
        let is_first = self.reconciled.is_none();
        let Coverage::Partial(steps) = coverage else { return false };
        self.reconciled = Some(steps);
        is_first
    }

    pub(super) fn add_copy(
        &mut self,
        bytes: u64,
        mut place: CopyPermit,
        since: Instant,
    ) -> (u64, oneshot::Receiver<()>) {
        let (done, receiver) = oneshot::channel();
        place.shrink_to(bytes);
        self.last_number += 1;
        self.bytes += bytes;
        self.copies.insert(self.last_number, PendingCopy { bytes, place, since, done });
        (self.last_number, receiver)
    }

    /// Handles a copy's acknowledgement. Returns whether that copy was pending.
    pub(super) fn copied(&mut self, number: u64, now: Instant) -> bool {
        let Some(copy) = self.copies.remove(&number) else { return false };
        self.bytes -= copy.bytes;
        copy.place.answered(now.since(copy.since));
        // The receiver may have been dropped.
        let _ = copy.done.send(());
        true
    }

    /// Handles a report. Returns whether it is valid and was requested.
    pub(super) fn reported(&mut self, from: BlockAddress, changes: Changes) -> bool {
        let is_sound = is_ascending_from(from, &changes);
        let Some((_, _, asked)) = self.report.take_if(|(asked, ..)| is_sound && *asked == from) else {
            return false;
        };
        // The receiver may have been dropped.
        let _ = asked.send(changes);
        true
    }

    pub(super) fn is_finishing(&self) -> bool {
        self.finishing_since.is_some() && self.copies.is_empty()
    }

    pub(super) fn waits_since(&self) -> Option<Instant> {
        let copy = self.copies.values().next().map(|copy| copy.since);
        let report = self.report.as_ref().map(|(_, since, _)| *since);
        let joined = self.joined_at.filter(|_| self.reconciled.is_none());
        [joined, copy, report, self.finishing_since].into_iter().flatten().min()
    }
}

/// Whether a report's runs ascend from `from` without overlap or overflow, and its continuation makes progress.
fn is_ascending_from(from: BlockAddress, changes: &Changes) -> bool {
    let mut end = from;
    for run in &changes.runs {
        let Some(behind) = run.address.0.checked_add(run.count) else { return false };
        if run.address < end || run.count == 0 {
            return false;
        }
        end = BlockAddress(behind);
    }
    changes.next.is_none_or(|next| next >= end && next > from)
}

const MAX_WATCHED: usize = 4096;
