//! The primary's side of a stream: its start, the handling of replies, and its end.
//!
//! Invariant: a message that names any stream but the current one has no effect.

use std::rc::Rc;

use super::coverage::{Coverage, CoverageStep};
use super::message::{FromReplica, ReplicaFailure, StreamId, ToReplica};
use super::mutant::{self, Mutant};
use super::primary::{Mirror, MirrorEvent, ReplicaLink, Requirement, Shared};
use super::resync_target::{ResyncRequests, ResyncTarget};
use gemel_base::runtime::Instant;
use gemel_base::units::{Version, VolumeId};
use gemel_store_api::{BlockStore, SnapshotStore};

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

    pub(super) fn beginning_since(&self) -> Option<Instant> {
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

impl<S: SnapshotStore + 'static> Mirror<S> {
    /// Lets a replica that is [`MirrorEvent::Behind`] join. It receives the appends in flight, all new appends, and the
    /// copies sent through the returned handle.
    ///
    /// Returns `None` if there is no such replica, or if appends require it: it must be outside the in-sync set,
    /// because it is inconsistent until the resync is complete. Also returns `None` while appends are in flight that
    /// share blocks which the replica may lack. No more of those will be started.
    pub fn join(&self) -> Option<ResyncTarget<S>> {
        let shared = &self.shared;
        if shared.requirement() != Requirement::Local || shared.chain.borrow().has_shared() {
            return None;
        }
        let behind = match &*shared.stream.borrow() {
            Stream::Behind { link, id, durable, coverage } => {
                Some((link.clone(), *id, *durable, coverage.clone()))
            }
            _ => None,
        };
        let (link, stream, durable, coverage) = behind?;
        let snapshots = shared.snapshots_for_join(durable).ok()?;
        link.send(ToReplica::Join { volume: shared.volume, stream });
        // Before any write, which could overwrite blocks on the replica that these snapshots need.
        shared.send_snapshots(&*link, stream, snapshots);
        let steps = coverage.steps(durable);
        let mirrored_after = shared.chain.borrow().retired();
        shared.start_streaming(link, stream, durable, false);
        Some(ResyncTarget::begin(shared, stream, steps, mirrored_after))
    }
}

impl<S: BlockStore + 'static> Mirror<S> {
    /// Whether a stream exists or is starting.
    #[must_use]
    pub fn is_connected(&self) -> bool {
        !matches!(*self.shared.stream.borrow(), Stream::None)
    }

    /// The coverage of a replica that is [`MirrorEvent::Behind`].
    #[must_use]
    pub fn behind(&self) -> Option<Vec<CoverageStep>> {
        match &*self.shared.stream.borrow() {
            Stream::Behind { durable, coverage, .. } => Some(coverage.steps(*durable)),
            _ => None,
        }
    }

    /// The latest version of a replica that is [`MirrorEvent::Behind`].
    #[must_use]
    pub fn latest_behind(&self) -> Option<Version> {
        match &*self.shared.stream.borrow() {
            Stream::Behind { durable, .. } => Some(*durable),
            _ => None,
        }
    }
}

impl<S> Shared<S> {
    /// Starts a stream on `link`.
    pub(super) fn begin(&self, link: Rc<dyn ReplicaLink>) {
        let number = self.streams.get() + 1;
        self.streams.set(number);
        let id = StreamId { epoch: self.epoch.get(), number };
        let begin = ToReplica::Begin { volume: self.volume, stream: id };
        *self.stream.borrow_mut() = Stream::Beginning { link: link.clone(), id, since: self.runtime.now() };
        link.send(begin);
        self.settle();
    }

    /// Ends the current stream and returns its link. Call [`Shared::settle`] afterwards to wake the waiters of appends.
    pub(super) fn end_stream(&self) -> Option<Rc<dyn ReplicaLink>> {
        let ended = self.stream.replace(Stream::None);
        self.chain.borrow_mut().end_stream();
        self.window.borrow_mut().clear();
        drop(self.joining.take());
        self.healing.end_stream();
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
    fn start_streaming(&self, link: Rc<dyn ReplicaLink>, id: StreamId, durable: Version, is_whole: bool) {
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
