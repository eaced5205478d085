//! The write chain: a volume's appends on the primary, from submission until they are retired.

use std::collections::VecDeque;
use std::task::Waker;

use crate::coverage::StoredVersions;
use crate::message::size_of_writes;
use crate::mutant::{self, Mutant};
use gemel_base::runtime::Instant;
use gemel_base::units::{BlockAddress, Version};
use gemel_store_api::BlockWrite;

/// The nodes on which an append must be durable before it completes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Requirement {
    /// The local store: the committed in-sync set is this node alone, and no larger one is proposed.
    Local,
    /// Both replicas: the committed or a proposed in-sync set has both.
    Both,
}

/// The appends in flight, oldest first. Epochs never decrease and sequence numbers increase. A node that has a version
/// also has all earlier ones.
pub(super) struct Chain {
    entries: VecDeque<Entry>,
    /// Latest version, in flight or not.
    last: Version,
    /// Latest version that was retired from the chain.
    retired: Version,
    /// The version after which the chain started, if that append may be torn in the local store.
    torn: Option<Version>,
    /// Latest version that the local store has on stable media.
    local: Version,
    /// Latest version that the replica has acknowledged as durable in the current epoch.
    confirmed: Version,
    /// Whether the replica is complete: it has everything before the versions that it acknowledges.
    is_whole: bool,
    /// Latest version sent on the current stream; `None` if no stream carries the chain.
    sent: Option<Version>,
}

struct Entry {
    version: Version,
    writes: Vec<BlockWrite>,
    since: Instant,
    wakers: smallvec::SmallVec<Waker, 1>,
}

/// An entry of the chain, ready to be sent.
pub(super) struct Link {
    pub(super) version: Version,
    pub(super) previous: Version,
    pub(super) writes: Vec<BlockWrite>,
    pub(super) bytes: u64,
    pub(super) since: Instant,
}

impl Chain {
    /// Creates a chain that continues after the local store's latest version.
    pub(super) fn new(held: StoredVersions) -> Self {
        let latest = held.latest;
        let is_torn = held.whole_through != latest;
        Self {
            torn: is_torn.then_some(latest),
            entries: VecDeque::new(),
            last: latest,
            retired: latest,
            local: latest,
            confirmed: Version::default(),
            is_whole: false,
            sent: None,
        }
    }

    /// Adds an append.
    pub(super) fn push(&mut self, version: Version, writes: Vec<BlockWrite>, since: Instant) {
        let previous = std::mem::replace(&mut self.last, version);
        let grows = previous.epoch <= version.epoch && previous.sequence < version.sequence;
        assert!(grows, "version {version:?} after {previous:?}");
        self.entries.push_back(Entry { version, writes, since, wakers: Default::default() });
    }

    pub(super) fn record_local_durable(&mut self, version: Version) {
        self.local = self.local.max(version);
    }

    /// Records the replica's acknowledgement. Returns false if that version was never sent.
    pub(super) fn record_ack(&mut self, version: Version) -> bool {
        let was_sent = self.sent.is_some_and(|sent| version <= sent);
        if was_sent {
            self.confirmed = self.confirmed.max(version);
        }
        was_sent
    }

    /// Whether the chain holds every append that a replica whose latest version is `durable` may lack.
    pub(super) fn can_resume_from(&self, durable: Version) -> bool {
        if mutant::is(Mutant::GapTaken) {
            return true;
        }
        if self.torn == Some(durable) {
            return false;
        }
        durable == self.retired || (durable > self.retired && self.has(durable))
    }

    /// Whether a replica that follows the protocol can report `durable` as its latest version on a stream of `epoch`. A
    /// former primary may be ahead in an older epoch, but then the chain holds no append that old.
    pub(super) fn is_possible(&self, durable: Version, epoch: u32) -> bool {
        let is_ahead = durable > self.last && durable.epoch < epoch && self.entries.is_empty();
        let next = self.entries.front().map_or(self.last, |entry| entry.version);
        is_ahead || durable < next || durable == self.last || self.has(durable)
    }

    fn has(&self, version: Version) -> bool {
        self.entries.binary_search_by_key(&version, |entry| entry.version).is_ok()
    }

    /// Starts sending the appends after `durable` on a new stream.
    pub(super) fn begin(&mut self, durable: Version, is_whole: bool) {
        self.sent = Some(durable);
        self.is_whole = is_whole;
        self.confirmed = durable;
    }

    /// Records that no stream carries the chain.
    pub(super) fn end_stream(&mut self) {
        self.sent = None;
    }

    /// Discards the replica's acknowledgements, which do not count in a new epoch.
    pub(super) fn discard_acks(&mut self) {
        if !mutant::is(Mutant::OldConfirmationCounts) {
            self.confirmed = Version::default();
        }
    }

    /// Marks the replica as complete: it has everything before the versions that it acknowledges.
    pub(super) fn fill_gap(&mut self) {
        self.is_whole = self.sent.is_some();
    }

    /// Returns the next append to send, and marks it as sent.
    pub(super) fn take_unsent(&mut self) -> Option<Link> {
        let previous = self.sent?;
        let index = self.entries.partition_point(|entry| entry.version <= previous);
        let entry = self.entries.get(index)?;
        self.sent = Some(entry.version);
        let (version, writes) = (entry.version, entry.writes.clone());
        Some(Link { version, previous, bytes: size_of_writes(&writes), writes, since: entry.since })
    }

    /// Latest version sent on the current stream.
    pub(super) fn sent(&self) -> Option<Version> {
        self.sent
    }

    /// Latest version, in flight or not.
    pub(super) fn last(&self) -> Version {
        self.last
    }

    /// Latest retired version. Every newer append is either sent on the current stream or already on the replica.
    pub(super) fn retired(&self) -> Version {
        self.retired
    }

    /// Retires settled appends and wakes their waiters. While there is a stream, an append that does not need the
    /// replica's acknowledgement must still have been sent, so a slow stream throttles hosts instead of filling memory.
    pub(super) fn settle(&mut self, requirement: Requirement) {
        while let Some(entry) = self.entries.front() {
            let here = entry.version <= self.local || mutant::is(Mutant::LocalNotAwaited);
            let there = self.is_whole && entry.version <= self.confirmed;
            let is_sent = self.sent.is_none_or(|sent| entry.version <= sent);
            if !here || !(there || requirement == Requirement::Local && is_sent) {
                break;
            }
            self.retired = entry.version;
            entry.wakers.iter().for_each(Waker::wake_by_ref);
            self.entries.pop_front();
        }
    }

    /// Wakes all waiters.
    pub(super) fn wake_all(&mut self) {
        self.entries.iter_mut().flat_map(|entry| entry.wakers.drain(..)).for_each(Waker::wake);
    }

    /// Whether nothing up to `version` is in flight. Otherwise registers `waker` to be woken when that may have
    /// changed.
    pub(super) fn is_settled_or_wakes(&mut self, version: Version, waker: &Waker) -> bool {
        let after = self.entries.partition_point(|entry| entry.version <= version);
        let Some(last) = after.checked_sub(1) else { return true };
        let wakers = &mut self.entries[last].wakers;
        if !wakers.iter().any(|known| known.will_wake(waker)) {
            wakers.push(waker.clone());
        }
        false
    }

    /// The newest append in flight that changes a block of the range.
    pub(super) fn newest_in(&self, address: BlockAddress, count: u64) -> Option<Version> {
        let blocks = address.0..address.0.saturating_add(count);
        let touches = |writes: &[BlockWrite]| match writes {
            [BlockWrite::Snapshot { .. }] if mutant::is(Mutant::RollbackInFlightShown) => false,
            _ => writes.iter().any(|write| write.touches(&blocks)),
        };
        let newest = self.entries.iter().rev().find(|entry| touches(&entry.writes));
        newest.map(|entry| entry.version)
    }

    /// Whether an append in flight shares the data of other blocks.
    pub(super) fn has_shared(&self) -> bool {
        let is_shared = |write: &BlockWrite| matches!(write, BlockWrite::Shared { .. });
        // Such a write is always the only one in its append.
        self.entries.iter().any(|entry| entry.writes.first().is_some_and(is_shared))
    }

    /// The snapshot creations and deletions in flight, oldest first.
    pub(super) fn statements(&self) -> impl Iterator<Item = (Version, &BlockWrite)> {
        // Such a write is always the only one in its append.
        self.entries.iter().filter_map(|entry| match entry.writes.first()? {
            statement @ (BlockWrite::Snapshot { .. } | BlockWrite::SnapshotDropped { .. }) => {
                Some((entry.version, statement))
            }
            BlockWrite::Data(_)
            | BlockWrite::Hole { .. }
            | BlockWrite::Shared { .. }
            | BlockWrite::Unreadable { .. } => None,
        })
    }

    /// Submission time of the oldest append that the replica has not acknowledged.
    pub(super) fn unconfirmed_since(&self) -> Option<Instant> {
        let unconfirmed = |entry: &&Entry| !self.is_whole || entry.version > self.confirmed;
        self.entries.iter().find(unconfirmed).map(|entry| entry.since)
    }

    /// Whether the replica on the current stream has everything except the appends in the chain.
    pub(super) fn is_replica_whole(&self) -> bool {
        self.sent.is_some() && self.is_whole && self.confirmed >= self.retired
    }

    /// Whether the replica receives every append, and lacks only those retired before it acknowledged them.
    pub(super) fn is_replica_trailing(&self) -> bool {
        self.sent.is_some() && self.is_whole && self.confirmed < self.retired
    }

    /// Whether the replica has everything.
    pub(super) fn is_level(&self) -> bool {
        self.is_replica_whole() && self.confirmed >= self.last
    }

    /// The version through which both nodes have everything.
    pub(super) fn both_have(&self) -> Option<Version> {
        self.is_replica_whole().then(|| self.confirmed.min(self.local))
    }
}
