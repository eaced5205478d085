//! Disk I/O on a small fixed thread pool. It is the fallback where io_uring is not permitted, and it makes the few
//! calls that io_uring lacks.
//!
//! Guarantees: a job owns its operation's memory until the thread is done with it. Dropping the engine finishes all
//! jobs first. Requests and completions pass between threads through two locked queues, and an eventfd signals
//! completions to the data path. `request` defines the operations.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::fs::FileExt;
use std::rc::Rc;
use std::sync::{Arc, Condvar, PoisonError};
use std::thread::JoinHandle;

use slab::Slab;

use super::engine::park;
use super::reply;
use super::request::{DiscardMethod, OpenFile, Progress, Segments, Work};
use gemel_base::sync::Mutex;

/// The thread engine of one data-path thread.
pub struct ThreadEngine {
    pool: Pool,
    waiting: RefCell<Slab<reply::Sender>>,
}

impl ThreadEngine {
    /// Starts the threads.
    ///
    /// # Errors
    /// If the threads or the eventfd cannot be created.
    pub fn start() -> std::io::Result<Rc<Self>> {
        Ok(Rc::new(Self { pool: Pool::start()?, waiting: RefCell::default() }))
    }

    /// Completes the operations that the threads have finished. Returns their number.
    pub fn reap(&self) -> usize {
        let finished = self.pool.take_finished();
        let count = finished.len();
        for job in finished {
            let waiting = self.waiting.borrow_mut().remove(job.number);
            waiting.send(job.work.finish(job.outcome));
        }
        count
    }

    /// Operations that were started and not yet completed.
    pub fn in_flight(&self) -> usize {
        self.waiting.borrow().len()
    }

    pub(super) fn begin(&self, file: Arc<OpenFile>, work: Work) -> reply::Reply {
        let (done, reply) = reply::channel();
        let number = self.waiting.borrow_mut().insert(done);
        self.pool.push(Job { number, file, work, outcome: Ok(()) });
        reply
    }
}

impl Drop for ThreadEngine {
    fn drop(&mut self) {
        while self.in_flight() > 0 {
            park(self.as_raw_fd());
            self.reap();
        }
    }
}

impl AsRawFd for ThreadEngine {
    /// Readable when there is something to reap.
    fn as_raw_fd(&self) -> RawFd {
        self.pool.event.as_raw_fd()
    }
}

/// The threads that run jobs.
pub(super) struct Pool {
    shared: Arc<Shared>,
    event: Arc<OwnedFd>,
    threads: Vec<JoinHandle<()>>,
}

impl Pool {
    pub(super) fn start() -> std::io::Result<Self> {
        // SAFETY: no memory is passed.
        let raw = unsafe { libc::eventfd(0, libc::EFD_CLOEXEC | libc::EFD_NONBLOCK) };
        if raw < 0 {
            return Err(std::io::Error::last_os_error());
        }
        // SAFETY: the descriptor was just opened and has no other owner.
        let event = Arc::new(unsafe { OwnedFd::from_raw_fd(raw) });
        let mut pool = Self { shared: Arc::default(), event, threads: Vec::new() };
        for index in 0..ENGINE_THREADS {
            let (shared, event) = (pool.shared.clone(), pool.event.clone());
            let builder = std::thread::Builder::new().name(format!("disk-{index}"));
            pool.threads.push(builder.spawn(move || shared.work(&event))?);
        }
        Ok(pool)
    }

    pub(super) fn push(&self, job: Job) {
        self.shared.jobs.lock().waiting.push_back(job);
        self.shared.arrived.notify_one();
    }

    /// The jobs that were finished since the last call.
    pub(super) fn take_finished(&self) -> Vec<Job> {
        // Clear the event first: a job that finishes in between raises it again.
        let mut count = [0u8; 8];
        // SAFETY: the buffer has room for the eight bytes that an eventfd returns.
        unsafe { libc::read(self.event.as_raw_fd(), count.as_mut_ptr().cast(), count.len()) };
        std::mem::take(&mut *self.shared.finished.lock())
    }

    /// Descriptor that is readable when jobs have finished.
    pub(super) fn event(&self) -> RawFd {
        self.event.as_raw_fd()
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        self.shared.jobs.lock().closed = true;
        self.shared.arrived.notify_all();
        for thread in self.threads.drain(..) {
            // A thread that panicked has already reported that.
            let _ = thread.join();
        }
    }
}

/// An operation for a thread.
pub(super) struct Job {
    /// The submitter's identifier for the job.
    pub(super) number: usize,
    pub(super) file: Arc<OpenFile>,
    pub(super) work: Work,
    /// Set when it is finished.
    pub(super) outcome: Result<(), super::DiskErrorKind>,
}

#[derive(Default)]
struct Shared {
    jobs: Mutex<Jobs>,
    arrived: Condvar,
    finished: Mutex<Vec<Job>>,
}

#[derive(Default)]
struct Jobs {
    waiting: VecDeque<Job>,
    /// The descriptor of each running job.
    running: Vec<RawFd>,
    /// No more jobs will be submitted. Threads exit when the queue is empty.
    closed: bool,
}

impl Jobs {
    /// Takes the oldest job of a disk that is below its thread limit.
    fn take(&mut self) -> Option<Job> {
        let has_room = |job: &Job| {
            self.running.iter().filter(|running| **running == job.file.descriptor()).count()
                < MAX_THREADS_PER_DISK
        };
        let job = self.waiting.remove(self.waiting.iter().position(has_room)?)?;
        self.running.push(job.file.descriptor());
        Some(job)
    }

    fn end(&mut self, descriptor: RawFd) {
        if let Some(place) = self.running.iter().position(|running| *running == descriptor) {
            self.running.swap_remove(place);
        }
    }
}

impl Shared {
    fn work(&self, event: &OwnedFd) {
        while let Some(mut job) = self.next_job() {
            job.outcome = execute(&job.file, &mut job.work);
            self.jobs.lock().end(job.file.descriptor());
            let mut finished = self.finished.lock();
            let first = finished.is_empty();
            finished.push(job);
            drop(finished);
            if first {
                let one = 1u64.to_ne_bytes();
                // SAFETY: the buffer holds the eight bytes that an eventfd takes. The counter cannot overflow: it is
                // cleared each time before the list is taken.
                unsafe { libc::write(event.as_raw_fd(), one.as_ptr().cast(), one.len()) };
            }
        }
    }

    fn next_job(&self) -> Option<Job> {
        let mut jobs = self.jobs.lock();
        loop {
            if let Some(job) = jobs.take() {
                return Some(job);
            }
            if jobs.closed {
                return None;
            }
            jobs = self.arrived.wait(jobs).unwrap_or_else(PoisonError::into_inner);
        }
    }
}

fn execute(file: &OpenFile, work: &mut Work) -> Result<(), super::DiskErrorKind> {
    let mut segments = Segments::new();
    loop {
        let position = work.position();
        let result = match work {
            Work::Read { buffer, done, .. } => file.file.read_at(&mut buffer[*done..], position),
            Work::Write { flags, .. } => {
                let flags = *flags;
                work.segments(&mut segments);
                write_vectored(file, &segments, position, flags)
            }
            Work::Flush => file.file.sync_data().map(|()| 0),
            Work::Discard { offset, length } => discard(file, *offset, *length),
        };
        let result = result.map_err(|error| error.raw_os_error().unwrap_or(libc::EIO));
        if let Progress::Done(outcome) = work.advance(result) {
            return outcome;
        }
    }
}

fn write_vectored(
    file: &OpenFile,
    segments: &[libc::iovec],
    offset: u64,
    flags: i32,
) -> std::io::Result<usize> {
    let count = i32::try_from(segments.len()).expect("the number of segments is limited");
    let (descriptor, offset) = (file.descriptor(), signed(offset)?);
    // SAFETY: the segments point into the job's pieces, which the job owns and which are immutable.
    let moved = unsafe {
        match flags {
            0 => libc::pwritev64(descriptor, segments.as_ptr(), count, offset),
            _ => libc::pwritev64v2(descriptor, segments.as_ptr(), count, offset, flags),
        }
    };
    usize::try_from(moved).map_err(|_| std::io::Error::last_os_error())
}

fn discard(file: &OpenFile, offset: u64, length: u64) -> std::io::Result<usize> {
    let result = match file.discard {
        DiscardMethod::None => 0,
        DiscardMethod::PunchHole => {
            let mode = libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_KEEP_SIZE;
            // SAFETY: no memory is passed.
            unsafe { libc::fallocate64(file.descriptor(), mode, signed(offset)?, signed(length)?) }
        }
        DiscardMethod::BlockDiscard => {
            let range = [offset, length];
            // SAFETY: the ioctl reads two 64-bit numbers, which `range` holds.
            unsafe { libc::ioctl(file.descriptor(), super::device::BLKDISCARD, &range) }
        }
    };
    if result == 0 { Ok(0) } else { Err(std::io::Error::last_os_error()) }
}

fn signed(number: u64) -> std::io::Result<i64> {
    i64::try_from(number).map_err(|_| std::io::Error::from_raw_os_error(libc::EINVAL))
}

/// Enough to keep a few disks busy. On a small machine, more threads cost more than they gain.
const ENGINE_THREADS: usize = 16;
/// Leaves threads for the other disks when one or two hang.
const MAX_THREADS_PER_DISK: usize = 6;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::write_cache::{CacheMode, WriteCache};

    #[test]
    fn a_disk_that_hangs_leaves_threads_to_the_others() {
        let open = || {
            let cache = Arc::new(WriteCache::new(CacheMode::WriteBack));
            Arc::new(OpenFile::new(tempfile::tempfile().unwrap(), DiscardMethod::None, cache))
        };
        let (hung, other) = (open(), open());
        let mut jobs = Jobs::default();
        for (number, file) in std::iter::repeat_n(&hung, ENGINE_THREADS).chain([&other]).enumerate() {
            jobs.waiting.push_back(Job { number, file: file.clone(), work: Work::Flush, outcome: Ok(()) });
        }
        let taken: Vec<_> = std::iter::from_fn(|| jobs.take()).map(|job| job.number).collect();
        assert_eq!(taken, Vec::from_iter((0..MAX_THREADS_PER_DISK).chain([ENGINE_THREADS])));
        jobs.end(hung.descriptor());
        assert_eq!(jobs.take().map(|job| job.number), Some(MAX_THREADS_PER_DISK));
    }
}
