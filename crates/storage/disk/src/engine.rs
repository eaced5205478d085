//! The I/O engine, chosen at startup, and the open disk that uses it.
//!
//! With either engine, the event loop must call [`Engine::submit`] before it sleeps, and [`Engine::reap`] when the
//! descriptor is readable (or at any time, to poll). Invariant: a started operation completes before its engine and its
//! disk are dropped, even if nothing awaits it.

use std::fmt;
use std::future::Future;
use std::os::fd::{AsRawFd, RawFd};
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use futures::FutureExt;

use super::reply::{self, Reply};
use super::request::{DiscardMethod, Finished, OpenFile, Work};
use super::started::{Dispatch, Issued, Request, Started};
use super::threads::ThreadEngine;
use super::uring::{RegisteredFile, UringEngine};
use super::{Disk, DiskError, DiskFuture, DiskProperties, Inspect, Operation, assert_transfer, joined};
use gemel_base::buffer::{AlignedBuf, BufferPool};
use gemel_base::units::BLOCK_SIZE;
use gemel_message::{Message, ToMessage};

/// The engine of one data-path thread; all its disks share it.
#[derive(Clone)]
pub enum Engine {
    /// io_uring.
    Uring(Rc<UringEngine>),
    Threads(Rc<ThreadEngine>),
}

impl Engine {
    /// Starts an engine for the calling thread. [`EnginePreference::Automatic`] selects io_uring, and falls back to
    /// threads with a warning if the kernel does not permit it.
    ///
    /// # Errors
    /// If the requested engine is unavailable.
    pub fn start(preference: EnginePreference) -> Result<Self, EngineError> {
        let threads = || ThreadEngine::start().map(Self::Threads).map_err(EngineError::Threads);
        match (preference, UringEngine::start) {
            (EnginePreference::Threads, _) => threads(),
            (EnginePreference::Uring, uring) => uring().map(Self::Uring).map_err(EngineError::Uring),
            (EnginePreference::Automatic, uring) => match uring() {
                Ok(engine) => Ok(Self::Uring(engine)),
                Err(error) => {
                    tracing::warn!(%error, "io_uring is not available: falling back to slower thread-based disk I/O");
                    threads()
                }
            },
        }
    }

    /// Submits queued operations to the kernel.
    pub fn submit(&self) {
        match self {
            Self::Uring(engine) => engine.submit(),
            // Threads pick up operations immediately.
            Self::Threads(_) => {}
        }
    }

    /// Completes the finished operations and wakes their waiters. Returns their number.
    pub fn reap(&self) -> usize {
        match self {
            Self::Uring(engine) => engine.reap(),
            Self::Threads(engine) => engine.reap(),
        }
    }

    /// Whether [`Self::reap`] is known to have work. Makes no system call.
    pub fn has_completions(&self) -> bool {
        matches!(self, Self::Uring(engine) if engine.has_completions())
    }

    /// Operations that were started and not yet completed.
    pub fn in_flight(&self) -> usize {
        match self {
            Self::Uring(engine) => engine.in_flight(),
            Self::Threads(engine) => engine.in_flight(),
        }
    }

    /// For a caller that busy-polls for completions: yields the processor to the kernel workers that perform flushes.
    /// Returns false if the caller must sleep instead, because the engine's own threads are busy.
    pub fn give_way(&self) -> bool {
        match self {
            Self::Uring(engine) => {
                if engine.has_blocking_work() {
                    std::thread::yield_now();
                }
                true
            }
            Self::Threads(engine) => engine.in_flight() == 0,
        }
    }

    /// Drives `future` and the engine until the future completes. For tools and tests that have no event loop. The
    /// future must wait only for disks of this engine.
    pub fn block_on<F: Future>(&self, future: F) -> F::Output {
        let mut future = pin!(future);
        let mut context = Context::from_waker(Waker::noop());
        loop {
            if let Poll::Ready(output) = future.as_mut().poll(&mut context) {
                return output;
            }
            self.submit();
            if self.reap() == 0 {
                self.park();
                self.reap();
            }
        }
    }

    /// Blocks until there is something to reap.
    pub fn park(&self) {
        park(self.as_raw_fd());
    }

    fn begin(&self, file: Arc<OpenFile>, registered: Option<Rc<RegisteredFile>>, work: Work) -> Reply {
        match self {
            Self::Uring(engine) => {
                let (done, reply) = reply::channel();
                engine.begin((file, registered), work, done);
                reply
            }
            Self::Threads(engine) => engine.begin(file, work),
        }
    }
}

impl AsRawFd for Engine {
    /// Readable when there is something to reap.
    fn as_raw_fd(&self) -> RawFd {
        match self {
            Self::Uring(engine) => engine.as_raw_fd(),
            Self::Threads(engine) => engine.as_raw_fd(),
        }
    }
}

impl fmt::Display for Engine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Uring(_) => "io_uring",
            Self::Threads(_) => "threads",
        })
    }
}

/// Which engine to start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum EnginePreference {
    /// io_uring if it is permitted, otherwise threads.
    #[default]
    Automatic,
    /// io_uring only.
    Uring,
    Threads,
}

/// Why no engine could be started.
#[derive(Debug, thiserror::Error)]
pub enum EngineError {
    /// The kernel refuses io_uring.
    #[error(
        "io_uring is not available: check the kernel.io_uring_disabled sysctl, seccomp and the kernel version"
    )]
    Uring(#[source] std::io::Error),
    /// The threads could not be created.
    #[error("cannot start the disk I/O threads")]
    Threads(#[source] std::io::Error),
}

impl ToMessage for EngineError {
    fn to_message(&self) -> Message {
        Message::plain(self)
    }
}

/// Blocks until `descriptor` is readable.
pub(super) fn park(descriptor: RawFd) {
    let mut watched = libc::pollfd { fd: descriptor, events: libc::POLLIN, revents: 0 };
    // SAFETY: `watched` is one pollfd. An interruption only ends the wait early.
    unsafe { libc::poll(&raw mut watched, 1, -1) };
}

/// An open disk that belongs to no engine, and can be sent to another thread. The disk stays locked while it exists.
#[derive(Clone)]
pub struct SharedDisk {
    file: Arc<OpenFile>,
    properties: Arc<DiskProperties>,
    pub(super) dispatch: Option<Dispatch>,
}

impl SharedDisk {
    /// The disk on the calling thread's engine. This is cheap enough to do for each operation.
    pub fn on(self, engine: &Engine) -> impl Disk + use<> {
        OpenDisk { engine: engine.clone(), registered: None, disk: self }
    }
}

/// Whether a flush would have nothing to do.
pub fn is_flushed(disk: &SharedDisk) -> bool {
    disk.file.cache.unflushed().is_none()
}

/// The read behind a [`PortableRead`](gemel_base::read_plan::PortableRead). The future keeps `disk`.
#[inline]
pub fn read_shared(
    disk: Arc<SharedDisk>,
    engine: &Engine,
    offset: u64,
    buffer: AlignedBuf,
) -> impl Future<Output = Option<AlignedBuf>> + use<> {
    assert_transfer(&disk.properties, offset, buffer.len() as u64);
    let mut reply = engine.begin(disk.file.clone(), None, Work::read(offset, buffer));
    std::future::poll_fn(move |context| {
        let _kept = &disk;
        reply.poll_unpin(context).map(|Finished { buffer, outcome }| outcome.ok().and(buffer))
    })
}

/// Starts a write or a flush on the calling thread's engine.
#[inline]
pub fn start_shared(disk: SharedDisk, engine: &Engine, request: Request) -> Started {
    start(disk, engine, None, request)
}

#[inline]
fn start(
    SharedDisk { file, properties, .. }: SharedDisk,
    engine: &Engine,
    registered: Option<Rc<RegisteredFile>>,
    request: Request,
) -> Started {
    let Some((work, kind)) = request.into_work(&file.cache, &properties) else { return Started::Done };
    Started::Issued(Issued { reply: engine.begin(file, registered, work), properties, kind })
}

/// A block device or file, open and locked.
pub(super) struct OpenDisk {
    engine: Engine,
    registered: Option<Rc<RegisteredFile>>,
    disk: SharedDisk,
}

impl OpenDisk {
    pub(super) fn new(engine: &Engine, file: OpenFile, properties: DiskProperties) -> Self {
        let disk = SharedDisk { file: Arc::new(file), properties: Arc::new(properties), dispatch: None };
        let registered =
            if let Engine::Uring(ring) = engine { Some(ring.register(&disk.file)) } else { None };
        Self { engine: engine.clone(), registered, disk }
    }

    fn start_read(
        &self,
        offset: u64,
        buffer: AlignedBuf,
    ) -> impl Future<Output = Result<AlignedBuf, DiskError>> + use<> {
        let length = buffer.len() as u64;
        assert_transfer(&self.disk.properties, offset, length);
        let finished = self.issue(Operation::Read, offset, length, Work::read(offset, buffer));
        finished.map(|finished| Ok(finished?.buffer.expect("a completed read returns its buffer")))
    }

    fn start(&self, request: Request) -> DiskFuture<()> {
        Box::pin(start(self.disk.clone(), &self.engine, self.registered.clone(), request))
    }

    fn issue(
        &self,
        operation: Operation,
        offset: u64,
        length: u64,
        work: Work,
    ) -> impl Future<Output = Result<Finished, DiskError>> + use<> {
        let properties = self.disk.properties.clone();
        self.engine.begin(self.disk.file.clone(), self.registered.clone(), work).map(move |finished| {
            match finished.outcome {
                Ok(()) => Ok(finished),
                Err(kind) => {
                    Err(DiskError { kind, operation, path: properties.path.clone(), offset, length })
                }
            }
        })
    }
}

impl Disk for OpenDisk {
    fn properties(&self) -> &DiskProperties {
        &self.disk.properties
    }

    fn read(&self, offset: u64, buffer: AlignedBuf) -> DiskFuture<AlignedBuf> {
        Box::pin(self.start_read(offset, buffer))
    }

    fn read_gathered(
        &self,
        ranges: Vec<(u64, usize)>,
        buffers: BufferPool,
        inspect: Inspect,
    ) -> DiskFuture<(AlignedBuf, bool)> {
        if let [(offset, length)] = ranges[..] {
            return self.read_inspected(offset, buffers.get(length), inspect);
        }
        let reads = Vec::from_iter(
            ranges.iter().map(|(offset, length)| self.start_read(*offset, buffers.get(*length))),
        );
        Box::pin(async move {
            // All have started, so they need not be polled together.
            let mut pieces = Vec::with_capacity(reads.len());
            for read in reads {
                pieces.push(read.await);
            }
            joined(pieces, &buffers, inspect)
        })
    }

    fn write(&self, offset: u64, data: Vec<Bytes>) -> DiskFuture<()> {
        self.start(Request::Write { offset, pieces: data.into(), is_linked: false })
    }

    fn flush(&self) -> DiskFuture<()> {
        self.start(Request::Flush)
    }

    fn grown(&self) -> Option<Rc<dyn Disk>> {
        let known = self.properties();
        let (size_bytes, is_file) = super::file::cached_size(&self.disk.file.file).ok()?;
        let size_bytes = size_bytes / BLOCK_SIZE as u64 * BLOCK_SIZE as u64;
        // The new part of a file may be unwritten, so that only the file's own flush covers it.
        let flush_group = known.flush_group.filter(|_| !is_file);
        let properties = Arc::new(DiskProperties { size_bytes, flush_group, ..known.clone() });
        let disk = SharedDisk { properties, ..self.disk.clone() };
        (size_bytes > known.size_bytes).then(|| {
            Rc::new(Self { engine: self.engine.clone(), registered: self.registered.clone(), disk }) as _
        })
    }

    fn shared(&self) -> Option<SharedDisk> {
        Some(self.disk.clone())
    }

    fn discard(&self, offset: u64, length: u64) -> DiskFuture<()> {
        assert_transfer(&self.disk.properties, offset, length);
        if self.disk.file.discard == DiscardMethod::None {
            return Box::pin(std::future::ready(Ok(())));
        }
        let work = Work::Discard { offset, length };
        let finished = self.issue(Operation::Discard, offset, length, work);
        Box::pin(async move { finished.await.map(drop) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::file::{Allocation, create};
    use crate::write_cache::{CacheMode, WriteCache};
    use crate::{OpenOptions, open};

    #[test]
    fn with_forced_unit_access_only_large_writes_are_followed_by_a_flush() {
        for preference in [EnginePreference::Automatic, EnginePreference::Threads] {
            let (engine, file) = (Engine::start(preference).unwrap(), tempfile::tempfile().unwrap());
            let cache = Arc::new(WriteCache::new(CacheMode::ForcedUnitAccess));
            let properties = DiskProperties {
                path: String::new(),
                size_bytes: 1 << 20,
                flush_group: None,
                is_encrypted: false,
            };
            let disk = OpenDisk::new(&engine, OpenFile::new(file, DiscardMethod::None, cache), properties);
            engine.block_on(disk.flush()).unwrap();
            for (length, flushes) in [(4096, 0), (1 << 20, 1), (8192, 0)] {
                let data = AlignedBuf::copy_of(&vec![(length >> 12) as u8 | 1; length]).freeze();
                // Through another handle, as on an I/O thread.
                engine.block_on(disk.shared().unwrap().on(&engine).write(0, vec![data.clone()])).unwrap();
                let flush = disk.flush();
                assert_eq!(engine.in_flight(), flushes, "{length} bytes");
                engine.block_on(flush).unwrap();
                assert!(engine.block_on(disk.read(0, AlignedBuf::zeroed(length))).unwrap()[..] == data[..]);
            }
        }
    }

    #[test]
    fn operations_that_were_submitted_once_complete_without_another_submit() {
        for preference in [EnginePreference::Automatic, EnginePreference::Threads] {
            let (engine, file) = (Engine::start(preference).unwrap(), tempfile::tempfile().unwrap());
            file.set_len(1 << 20).unwrap();
            let cache = Arc::new(WriteCache::new(CacheMode::WriteBack));
            let properties = DiskProperties {
                path: String::new(),
                size_bytes: 1 << 20,
                flush_group: None,
                is_encrypted: false,
            };
            // The ioctl fails on a file, but takes the same way as on a device.
            let file = OpenFile::new(file, DiscardMethod::BlockDiscard, cache);
            let disk = OpenDisk::new(&engine, file, properties);
            // More than a disk's share of the ring.
            for _ in 0..2000 {
                drop((disk.read(0, AlignedBuf::zeroed(4096)), disk.discard(0, 4096)));
            }
            engine.submit();
            while engine.in_flight() > 0 {
                let mut watched = libc::pollfd { fd: engine.as_raw_fd(), events: libc::POLLIN, revents: 0 };
                // SAFETY: `watched` is one pollfd.
                let ready = unsafe { libc::poll(&raw mut watched, 1, 30_000) };
                assert_ne!(ready, 0, "{} operations hang with {engine}", engine.in_flight());
                engine.reap();
            }
        }
    }

    #[test]
    fn only_the_thread_engine_makes_the_caller_sleep_during_a_flush() {
        for preference in [EnginePreference::Uring, EnginePreference::Threads] {
            let started =
                Engine::start(preference).inspect_err(|error| gemel_test_support::skip(&error.to_string()));
            let Ok(engine) = started else { continue };
            let directory = tempfile::tempdir().unwrap();
            let path = directory.path().join("disk");
            create(&path, 1 << 20, Allocation::Sparse).unwrap();
            let disk = open(&engine, &path, &OpenOptions::default()).unwrap();
            assert!(engine.give_way());
            let flush = disk.flush();
            assert_eq!(engine.give_way(), preference == EnginePreference::Uring);
            engine.block_on(flush).unwrap();
            assert!(engine.give_way());
        }
    }
}
