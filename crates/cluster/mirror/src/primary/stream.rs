//! The primary's side of a stream: its start, the handling of replies, and its end.
//!
//! Invariant: a message that names any stream but the current one has no effect.

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::task::{Context, Poll};

use super::chain::{Chain, Requirement};
use super::deadlines::{Deadlines, Unanswered};
use super::requests::{Healing, ReadKind, ResyncRequests};
use super::window::Window;
use crate::coverage::Coverage;
use crate::message::{FromReplica, ReplicaFailure, StreamId, ToReplica};
use crate::mutant::{self, Mutant};
use gemel_base::runtime::{Instant, RuntimeHandle};
use gemel_base::signal::Signal;
use gemel_base::units::{BlockAddress, Version, VolumeId};
use gemel_store_api::StoreError;

/// The outgoing connection to the replica. Sending never blocks. A message that the stream loses is resent after the
/// next [`crate::Mirror::connected`].
pub trait ReplicaLink {
    /// Queues a message after those sent earlier for its volume, and for [`ToReplica::shares_from`].
    fn send(&self, message: ToReplica);
}

/// What the replica's answer means for the volume's configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MirrorEvent {
    /// The replica has everything except the appends in flight, and is receiving those.
    Streaming,
    /// The replica lacks appends that are no longer in flight, or is ahead of this node. Nothing is sent to it until
    /// [`crate::Mirror::join`], which requires it to be outside the in-sync set.
    Behind,
    /// The resync is complete and the replica has recorded that. It may return to the in-sync set once
    /// [`crate::Mirror::is_replica_whole`].
    Whole,
    /// The replica has promised a newer epoch: this primary is deposed, or will be.
    Fenced {
        /// That epoch.
        promised: u32,
    },
    /// The replica cannot continue. It must leave the in-sync set and be reconnected.
    ReplicaLost { reason: ReplicaFailure },
}

/// The state of the current stream.
pub(super) enum Stream {
    None,
    /// The replica has not reported its latest version yet.
    Beginning {
        link: Rc<dyn ReplicaLink>,
        id: StreamId,
        since: Instant,
    },
    /// The chain cannot resume from the replica's state, so it needs a resync.
    Behind {
        link: Rc<dyn ReplicaLink>,
        id: StreamId,
        durable: Version,
        coverage: Coverage,
    },
    /// The stream carries the chain.
    Streaming {
        link: Rc<dyn ReplicaLink>,
        id: StreamId,
    },
}

impl Stream {
    /// The link and the stream's identifier, if the stream carries the chain.
    pub(super) fn carrying(&self) -> Option<(Rc<dyn ReplicaLink>, StreamId)> {
        match self {
            Self::Streaming { link, id } => Some((link.clone(), *id)),
            _ => None,
        }
    }

    fn beginning_since(&self) -> Option<Instant> {
        match self {
            Self::Beginning { since, .. } => Some(*since),
            _ => None,
        }
    }

    fn id(&self) -> Option<StreamId> {
        match self {
            Self::None => None,
            Self::Beginning { id, .. } | Self::Behind { id, .. } | Self::Streaming { id, .. } => Some(*id),
        }
    }
}

/// A volume on its primary: the stream to the replica, and what is in flight on it.
pub(super) struct PrimaryVolume<S> {
    pub(super) local: Rc<S>,
    pub(super) runtime: RuntimeHandle,
    pub(super) volume: VolumeId,
    pub(super) epoch: Cell<u32>,
    pub(super) requirement: Cell<Requirement>,
    pub(super) stream: RefCell<Stream>,
    /// Number of the latest stream.
    pub(super) streams: Cell<u64>,
    /// Its connection.
    pub(super) link: RefCell<Option<Weak<dyn ReplicaLink>>>,
    pub(super) deadlines: RefCell<Deadlines>,
    pub(super) chain: RefCell<Chain>,
    pub(super) window: RefCell<Window>,
    /// The pending requests of the resync on the current stream.
    pub(super) joining: RefCell<Option<ResyncRequests>>,
    pub(super) healing: Healing,
    /// Signalled when a message is sent or answered, or the stream ends.
    pub(super) progress: Signal,
    pub(super) is_closed: Cell<bool>,
}

impl<S> PrimaryVolume<S> {
    /// Whether a stream carries the chain to a complete replica.
    pub(super) fn is_streaming_to_whole_replica(&self) -> bool {
        self.chain.borrow().is_replica_whole() && self.stream.borrow().carrying().is_some()
    }

    /// The requests that were sent and not answered.
    pub(super) fn unanswered(&self) -> Unanswered {
        let begun = self.stream.borrow().beginning_since();
        let copying = self.joining.borrow().as_ref().and_then(ResyncRequests::waits_since);
        let ordered = [begun, self.window.borrow().oldest_sent_at(), copying].into_iter().flatten().min();
        Unanswered { ordered, read: self.healing.oldest_sent_at(|_| true) }
    }

    /// The start of the oldest append or request that hosts or a resync wait for, whether it was sent or not.
    pub(super) fn owed_since(&self) -> Option<Instant> {
        let (sent, waiting) =
            (self.window.borrow().unanswered_since(), self.chain.borrow().unconfirmed_since());
        let fetching = self.healing.oldest_sent_at(|kind| kind == ReadKind::Fetch);
        [self.unanswered().ordered, sent, waiting, fetching].into_iter().flatten().min()
    }

    /// Sends on the current stream, if it carries the chain.
    pub(super) fn send(&self, message: impl FnOnce(StreamId) -> ToReplica) {
        let carrying = self.stream.borrow().carrying();
        if let Some((link, stream)) = carrying {
            link.send(message(stream));
        }
    }

    /// Sends as many appends as the window allows.
    pub(super) fn pump(&self) {
        let Some((link, stream)) = self.stream.borrow().carrying() else { return };
        let mut has_sent = false;
        while self.window.borrow().has_room() {
            let Some(sent) = self.chain.borrow_mut().take_unsent() else { break };
            self.window.borrow_mut().sent(sent.version, sent.bytes, sent.since, self.runtime.now());
            let (version, previous, writes) = (sent.version, sent.previous, sent.writes);
            link.send(ToReplica::Write { volume: self.volume, stream, version, previous, writes });
            has_sent = true;
        }
        if has_sent {
            self.progress.notify();
        }
    }

    /// Wakes the waiters of appends that are durable on all required nodes.
    pub(super) fn settle(&self) {
        self.chain.borrow_mut().settle(self.requirement.get());
        if self.is_closed.get() {
            self.chain.borrow_mut().wake_all();
        }
    }

    pub(super) fn check_open(&self) -> Result<(), StoreError> {
        if self.is_closed.get() { Err(StoreError::Offline) } else { Ok(()) }
    }

    /// Waits until the in-flight appends that touch a range have settled.
    pub(super) async fn until_settled(&self, address: BlockAddress, count: u64) -> Result<(), StoreError> {
        self.check_open()?;
        let newest = self.chain.borrow().newest_in(address, count);
        let newest = newest.filter(|_| !mutant::is(Mutant::ReadInFlight));
        let Some(newest) = newest else { return Ok(()) };
        self.until_settled_through(newest).await
    }

    /// Waits until the appends through `version` have settled.
    pub(super) async fn until_settled_through(&self, version: Version) -> Result<(), StoreError> {
        std::future::poll_fn(|context| self.poll_settled(version, context)).await
    }

    pub(super) fn poll_settled(
        &self,
        version: Version,
        context: &mut Context<'_>,
    ) -> Poll<Result<(), StoreError>> {
        // Checked first: a closed mirror acknowledges nothing, not even durable appends.
        if self.is_closed.get() {
            Poll::Ready(Err(StoreError::Offline))
        } else if self.chain.borrow_mut().is_settled_or_wakes(version, context.waker()) {
            Poll::Ready(Ok(()))
        } else {
            Poll::Pending
        }
    }

    /// Records that the local store has the append and all earlier ones, or has failed permanently.
    pub(super) fn local_completed(&self, version: Version, outcome: Result<(), StoreError>) {
        match outcome {
            Ok(()) => self.chain.borrow_mut().record_local_durable(version),
            // An admitted append fails only if the whole store fails.
            Err(_) => self.is_closed.set(true),
        }
        self.settle();
    }

    /// Starts a stream on `link`.
    pub(super) fn begin(&self, link: Rc<dyn ReplicaLink>) {
        let former = self.link.replace(Some(Rc::downgrade(&link)));
        if !former.is_some_and(|former| former.ptr_eq(&Rc::downgrade(&link))) {
            self.deadlines.borrow_mut().handle_new_connection();
        }
        let number = self.streams.get() + 1;
        self.streams.set(number);
        let id = StreamId { epoch: self.epoch.get(), number };
        let begin = ToReplica::Begin { volume: self.volume, stream: id };
        *self.stream.borrow_mut() = Stream::Beginning { link: link.clone(), id, since: self.runtime.now() };
        link.send(begin);
        self.settle();
    }

    /// Ends the current stream and returns its link. Call [`PrimaryVolume::settle`] afterwards to wake the waiters of appends.
    pub(super) fn end_stream(&self) -> Option<Rc<dyn ReplicaLink>> {
        let ended = self.stream.replace(Stream::None);
        self.chain.borrow_mut().end_stream();
        self.window.borrow_mut().clear();
        drop(self.joining.take());
        self.healing.fail_through(self.runtime.now());
        self.progress.notify();
        match ended {
            Stream::None => None,
            Stream::Beginning { link, .. } | Stream::Behind { link, .. } | Stream::Streaming { link, .. } => {
                Some(link)
            }
        }
    }

    pub(super) fn received(&self, answer: FromReplica) -> Option<MirrorEvent> {
        let (volume, stream) = answer.belongs_to();
        if volume != self.volume {
            return None;
        }
        if let FromReplica::Fenced { promised, .. } = answer {
            // A newer promise applies whichever stream reported it.
            if promised <= self.epoch.get() {
                return None;
            }
            self.end_stream();
            self.settle();
            return Some(MirrorEvent::Fenced { promised });
        }
        let counts_anyway =
            mutant::is(Mutant::OldStreamAnswers) && matches!(answer, FromReplica::Durable { .. });
        if self.stream.borrow().id() != Some(stream) && !counts_anyway {
            return None;
        }
        match answer {
            FromReplica::Ready { durable, coverage, .. } => self.resume(durable, coverage),
            FromReplica::Durable { version, .. } => self.durable_at_replica(version),
            FromReplica::Failed { reason, .. } => Some(self.fail_stream(reason)),
            FromReplica::Whole { .. } => {
                let was_asked = self.joining.borrow().as_ref().is_some_and(ResyncRequests::is_finishing);
                if !was_asked {
                    return Some(self.fail_stream(ReplicaFailure::Protocol));
                }
                self.chain.borrow_mut().fill_gap();
                drop(self.joining.take());
                self.progress.notify();
                self.settle();
                Some(MirrorEvent::Whole)
            }
            FromReplica::Reconciled { coverage, .. } => {
                self.to_joining(|joining| joining.reconciled(coverage))
            }
            FromReplica::Copied { number, .. } => {
                self.to_joining(|joining| joining.copied(number, self.runtime.now()))
            }
            FromReplica::Reported { from, changes, .. } => {
                self.to_joining(|joining| joining.reported(from, changes))
            }
            FromReplica::Fetched { number, block, .. } => {
                (!self.healing.fetched(number, block)).then(|| self.fail_stream(ReplicaFailure::Protocol))
            }
            // Handled by `Mirror::received`, or above.
            FromReplica::Damaged { .. } | FromReplica::DamagedAt { .. } | FromReplica::Fenced { .. } => None,
        }
    }

    pub(super) fn is_present(&self, volume: VolumeId, stream: StreamId) -> bool {
        volume == self.volume && self.stream.borrow().id() == Some(stream)
    }

    fn to_joining(&self, take: impl FnOnce(&mut ResyncRequests) -> bool) -> Option<MirrorEvent> {
        let is_expected = self.joining.borrow_mut().as_mut().is_some_and(take);
        self.progress.notify();
        (!is_expected).then(|| self.fail_stream(ReplicaFailure::Protocol))
    }

    fn durable_at_replica(&self, version: Version) -> Option<MirrorEvent> {
        if !self.chain.borrow_mut().record_ack(version) {
            return Some(self.fail_stream(ReplicaFailure::Protocol));
        }
        self.window.borrow_mut().answered(version, self.runtime.now());
        self.pump();
        self.settle();
        None
    }

    /// Handles the replica's report of its latest version and coverage.
    fn resume(&self, durable: Version, coverage: Coverage) -> Option<MirrorEvent> {
        let Stream::Beginning { link, id, .. } = self.stream.replace(Stream::None) else {
            return Some(self.fail_stream(ReplicaFailure::Protocol));
        };
        if !self.chain.borrow().is_possible(durable, self.epoch.get()) {
            return Some(self.fail_stream(ReplicaFailure::Protocol));
        }
        if coverage != Coverage::Whole || !self.chain.borrow().can_resume_from(durable) {
            *self.stream.borrow_mut() = Stream::Behind { link, id, durable, coverage };
            return Some(MirrorEvent::Behind);
        }
        self.start_streaming(link, id, durable, true);
        Some(MirrorEvent::Streaming)
    }

    /// Starts sending the appends after `durable` on a stream.
    pub(super) fn start_streaming(
        &self,
        link: Rc<dyn ReplicaLink>,
        id: StreamId,
        durable: Version,
        is_whole: bool,
    ) {
        self.chain.borrow_mut().begin(durable, is_whole);
        *self.stream.borrow_mut() = Stream::Streaming { link, id };
        self.pump();
        self.settle();
    }

    pub(super) fn fail_stream(&self, reason: ReplicaFailure) -> MirrorEvent {
        self.end_stream();
        self.settle();
        MirrorEvent::ReplicaLost { reason }
    }
}
