//! Finds out whether a host still uses a path.
//!
//! A host closes a path's connection before it repeats that path's commands on another. So a host that acknowledges
//! bytes on the connection had given up none of its commands when they were sent. A *probe* is such an exchange.
//!
//! *Generations* order probes and writes within one process, without a clock. Each probe begins a new one. A path is
//! *confirmed* in a generation if its host has answered that probe, or has logged in since the generation began.
//!
//! Left to others: when to probe (`fence`), and sending the bytes (the transport, on any thread).

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::task::{Poll, Waker};

use gemel_base::sync::Mutex;

/// The probes of one session. Clones share them.
#[derive(Clone, Debug)]
pub struct HostProbe(Arc<Shared>);

/// A probe that has not been answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProbeRequest {
    pub generation: Generation,
    /// Whether a command waits for it. If not, the transport may wait for bytes that it sends anyway.
    pub is_awaited: bool,
}

/// The default precedes all others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Generation(pub(crate) u64);

#[derive(Debug, Default)]
struct Shared {
    /// The generation of the login, which no other session has.
    first: Generation,
    confirmed: AtomicU64,
    /// The newest probe, and the newest one that a command waits for.
    requested: AtomicU64,
    awaited: AtomicU64,
    transports: Mutex<Vec<Waker>>,
    waiting: Mutex<Vec<Waker>>,
}

impl HostProbe {
    /// For a session whose login has yet to be answered.
    pub fn at_login() -> Self {
        let probe = Self::unconfirmed();
        probe.0.confirmed.store(probe.0.first.0, SeqCst);
        probe
    }

    /// For a session of any age.
    pub(crate) fn unconfirmed() -> Self {
        Self(Arc::new(Shared { first: Generation::begin(), ..Shared::default() }))
    }

    /// Adds a transport, which is woken when a command begins to wait.
    pub fn add_transport(&self, waker: Waker) {
        self.0.transports.lock().push(waker);
    }

    /// The newest probe, unless it has been answered.
    #[inline]
    pub fn pending(&self) -> Option<ProbeRequest> {
        let (generation, confirmed) = (Generation(self.0.requested.load(SeqCst)), self.confirmed());
        (generation > confirmed)
            .then(|| ProbeRequest { generation, is_awaited: self.0.awaited.load(SeqCst) > confirmed.0 })
    }

    /// Records that the host has acknowledged bytes that were sent after [`Self::pending`] returned `generation`.
    pub fn confirm(&self, generation: Generation) {
        self.0.confirmed.fetch_max(generation.0.min(self.0.requested.load(SeqCst)), SeqCst);
        let waiting = std::mem::take(&mut *self.0.waiting.lock());
        waiting.into_iter().for_each(Waker::wake);
    }

    pub(crate) fn session(&self) -> Generation {
        self.0.first
    }

    #[inline]
    pub(crate) fn confirmed(&self) -> Generation {
        Generation(self.0.confirmed.load(SeqCst))
    }

    /// Requests a probe that is newer than `generation`, for a command that waits. `None` if there is one already.
    pub(crate) fn request_after(&self, generation: Generation) -> Option<ProbeRequest> {
        (self.0.awaited.load(SeqCst) <= generation.0).then(|| self.request(true))
    }

    /// Requests a new probe.
    pub fn request(&self, is_awaited: bool) -> ProbeRequest {
        let generation = Generation::begin();
        self.0.requested.store(generation.0, SeqCst);
        if is_awaited {
            self.0.awaited.store(generation.0, SeqCst);
            self.0.transports.lock().iter().for_each(Waker::wake_by_ref);
        }
        ProbeRequest { generation, is_awaited }
    }

    /// Records that no command waits any more, so that the next one requests a probe again.
    pub(crate) fn give_up(&self) {
        self.0.awaited.store(0, SeqCst);
    }

    /// Completes once the path is confirmed in a newer generation than this one.
    pub(crate) async fn confirmed_after(&self, generation: Generation) {
        poll_fn(|context| {
            // The lock comes first, so that a confirmation on another thread finds the waker.
            let mut waiting = self.0.waiting.lock();
            if self.confirmed() > generation {
                return Poll::Ready(());
            }
            if !waiting.iter().any(|known| known.will_wake(context.waker())) {
                waiting.push(context.waker().clone());
            }
            Poll::Pending
        })
        .await;
    }
}

impl Generation {
    #[inline]
    pub(crate) fn current() -> Self {
        Self(CURRENT.load(SeqCst))
    }

    pub(crate) fn begin() -> Self {
        Self(CURRENT.fetch_add(1, SeqCst) + 1)
    }
}

static CURRENT: AtomicU64 = AtomicU64::new(1);
