//! Disk I/O on one io_uring: the engine of the data path.
//!
//! Operations are queued, and submitted in one system call per iteration of the event loop ([`UringEngine::submit`]),
//! or earlier if they fill the ring. Completions are read from shared memory ([`UringEngine::reap`]).
//!
//! Guarantees: a slot owns its operation's memory until the kernel is done with it, even if the future is dropped.
//! Dropping the engine waits for the kernel. The operations in flight never exceed the capacity of the completion
//! queue, so it cannot overflow. Linux 5.15 is required; newer setup flags are used if available. `request` defines the
//! operations, and `open` opens disks.
//!
//! Measured (Linux 6.18, virtual disk, 2 busy cores; `benchmarks/benches/disk.rs` and fio, medians of three):
//! - Cooperative task running: no difference from the plain setup beyond the noise of 25 % (4 us of CPU for a 4 KiB
//!   operation at depth 32, 18 to 23 at depth 1). Used, because it avoids interrupting a busy thread.
//! - Deferred task running: a thread that slept in poll(2) on the ring was not woken. Not used.
//! - Registered files: save 0 to 4 % of the CPU time of a 4 KiB read. Used, because they cost nothing.
//! - Registered buffers: save 1 to 14 % of the same. Not used: the buffer pool would have to allocate from registered
//!   memory.
//! - A flush runs on a kernel worker, like every fsync in a ring: about 15 us of CPU.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::os::fd::{AsRawFd, RawFd};
use std::rc::{Rc, Weak};
use std::sync::Arc;

use io_uring::{IoUring, opcode, squeue, types};
use slab::Slab;

use super::reply;
use super::request::{DiscardMethod, OpenFile, Progress, Segments, Work};
use super::threads::{Job, Pool};

/// The io_uring of one data-path thread.
pub struct UringEngine {
    inner: RefCell<Inner>,
    descriptor: RawFd,
}

impl UringEngine {
    /// Sets up the ring, for use by the calling thread.
    ///
    /// # Errors
    /// When the kernel has no io_uring or does not permit it (`ENOSYS`, `EPERM`), or lacks memory.
    pub fn start() -> std::io::Result<Rc<Self>> {
        let ring = build_ring()?;
        // An empty registered file table. It needs locked memory; without it, plain descriptors are used.
        let has_table = ring.submitter().register_files(&[-1; FILE_TABLE_SIZE as usize]).is_ok();
        let free_indexes = if has_table { (0..FILE_TABLE_SIZE).rev().collect() } else { Vec::new() };
        // The default, four per processor, still applies if this fails.
        let _ = ring.submitter().register_iowq_max_workers(&mut [WORKERS, 0]);
        let descriptor = ring.as_raw_fd();
        let inner = Inner {
            max_in_kernel: ring.params().cq_entries() as usize,
            ring,
            slots: Slab::new(),
            backlog: VecDeque::new(),
            in_kernel: 0,
            blocking: 0,
            free_indexes,
            helper: None,
            completions: Vec::new(),
        };
        Ok(Rc::new(Self { inner: RefCell::new(inner), descriptor }))
    }

    /// Submits all queued operations to the kernel. Call it before the event loop sleeps.
    pub fn submit(&self) {
        self.inner.borrow_mut().submit();
    }

    /// Completes the operations that the kernel has finished, and returns their number. Makes a system call only if the
    /// kernel has pending task work, or if a completion let another operation start.
    pub fn reap(&self) -> usize {
        let mut completions = self.inner.borrow_mut().take_completions();
        let count = completions.len();
        for (number, result) in completions.drain(..) {
            if number == HELPER {
                self.reap_helper();
                continue;
            }
            let over = self.inner.borrow_mut().handle_completion(number, result);
            // Outside the borrow: dropping the slot may close its file.
            if let Some((slot, outcome)) = over {
                slot.complete(outcome);
            }
        }
        let inner = &mut *self.inner.borrow_mut();
        inner.completions = completions;
        // Completions queue entries: the rest of a short transfer, a disk's next operation, the helper's poll. The
        // caller may sleep next, and nothing would wake it for them.
        if count > 0 && !inner.backlog.is_empty() {
            inner.submit();
        }
        count
    }

    /// Operations that were started and not yet completed.
    pub fn in_flight(&self) -> usize {
        self.inner.borrow().slots.len()
    }

    pub(super) fn has_completions(&self) -> bool {
        let ring = &mut self.inner.borrow_mut().ring;
        let has_entries = !ring.completion().is_empty();
        has_entries || ring.submission().taskrun()
    }

    /// Whether a worker is running a blocking operation: a flush or a discard.
    pub(super) fn has_blocking_work(&self) -> bool {
        self.inner.borrow().blocking > 0
    }

    /// Queues an operation.
    #[inline]
    pub(super) fn begin(
        &self,
        (file, registered): (Arc<OpenFile>, Option<Rc<RegisteredFile>>),
        work: Work,
        done: reply::Sender,
    ) {
        self.inner.borrow_mut().start(Slot {
            work: Some(work),
            file,
            registered,
            segments: Segments::new(),
            done,
        });
    }

    /// This takes two system calls, so only the engine that opens a disk does it.
    pub(super) fn register(self: &Rc<Self>, file: &OpenFile) -> Rc<RegisteredFile> {
        let inner = &mut *self.inner.borrow_mut();
        let file_index = inner.free_indexes.pop().filter(|&file_index| {
            let registered = inner.ring.submitter().register_files_update(file_index, &[file.descriptor()]);
            registered.is_ok_and(|count| count == 1)
        });
        Rc::new(RegisteredFile { file_index, engine: Rc::downgrade(self), share: RefCell::default() })
    }

    fn reap_helper(&self) {
        let finished = {
            let inner = &mut *self.inner.borrow_mut();
            let Some(helper) = &mut inner.helper else { return };
            let finished = helper.pool.take_finished();
            helper.outstanding -= finished.len();
            if helper.outstanding > 0 {
                inner.backlog.push_back(HELPER);
            } else {
                helper.watched = false;
            }
            finished
        };
        for job in finished {
            let mut slot = self.inner.borrow_mut().slots.remove(job.number);
            slot.work = Some(job.work);
            self.inner.borrow_mut().blocking -= usize::from(slot.blocks());
            slot.complete(job.outcome);
        }
    }
}

impl AsRawFd for UringEngine {
    /// The ring: readable when there is something to reap.
    fn as_raw_fd(&self) -> RawFd {
        self.descriptor
    }
}

impl Drop for UringEngine {
    fn drop(&mut self) {
        // The kernel accesses the slots' memory until it reports completion.
        while self.in_flight() > 0 {
            self.inner.borrow_mut().wait();
            self.reap();
        }
    }
}

/// A file in the ring's registered file table.
pub(super) struct RegisteredFile {
    /// Its index in the table; `None` if the table is full or missing.
    file_index: Option<u32>,
    engine: Weak<UringEngine>,
    share: RefCell<Share>,
}

/// A disk's share of the ring. It is limited so that a hung disk leaves entries and kernel workers for the others.
#[derive(Default)]
struct Share {
    running: u32,
    /// Slots that wait for one of the running operations to end.
    waiting: VecDeque<usize>,
}

impl Share {
    /// Whether the operation in slot `number` may start now. Otherwise it is queued.
    fn admit(&mut self, number: usize) -> bool {
        let has_room = self.running < MAX_RUNNING_PER_DISK;
        if has_room {
            self.running += 1;
        } else {
            self.waiting.push_back(number);
        }
        has_room
    }

    /// Records that an operation has finished. Returns the queued slot to start next.
    fn release(&mut self) -> Option<usize> {
        let next = self.waiting.pop_front();
        self.running -= u32::from(next.is_none());
        next
    }
}

impl Drop for RegisteredFile {
    fn drop(&mut self) {
        // If the engine is being dropped, so is the table.
        let (Some(file_index), Some(engine)) = (self.file_index, self.engine.upgrade()) else { return };
        let inner = &mut *engine.inner.borrow_mut();
        // An index that cannot be cleared is not reused.
        if inner.ring.submitter().register_files_update(file_index, &[-1]).is_ok() {
            inner.free_indexes.push(file_index);
        }
    }
}

/// An operation, from its start to its completion.
struct Slot {
    /// None while the helper has it.
    work: Option<Work>,
    file: Arc<OpenFile>,
    /// `None` for a shared disk, whose owner limits the operations.
    registered: Option<Rc<RegisteredFile>>,
    /// Points into `work`; the kernel may read it until the operation completes.
    segments: Segments,
    done: reply::Sender,
}

impl Slot {
    /// The submission queue entry for the rest of the operation.
    fn entry(&mut self) -> squeue::Entry {
        let file = &self.file;
        let (descriptor, flags) = match self.registered.as_ref().and_then(|registered| registered.file_index)
        {
            Some(file_index) => (types::Fd(file_index.cast_signed()), squeue::Flags::FIXED_FILE),
            None => (types::Fd(file.descriptor()), squeue::Flags::empty()),
        };
        let work = self.work.as_mut().expect("the helper does not have a queued operation");
        let position = work.position();
        work.segments(&mut self.segments);
        let count = u32::try_from(self.segments.len()).expect("the number of segments is limited");
        let entry = match (&*work, self.segments.as_slice()) {
            (Work::Read { .. }, [one, ..]) => {
                opcode::Read::new(descriptor, one.iov_base.cast(), length_of(one)).offset(position).build()
            }
            (Work::Write { flags, .. }, [one]) => {
                opcode::Write::new(descriptor, one.iov_base.cast(), length_of(one))
                    .offset(position)
                    .rw_flags(*flags)
                    .build()
            }
            (Work::Write { flags, .. }, many) => opcode::Writev::new(descriptor, many.as_ptr(), count)
                .offset(position)
                .rw_flags(*flags)
                .build(),
            (Work::Discard { length, .. }, _) => {
                let mode = libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_KEEP_SIZE;
                opcode::Fallocate::new(descriptor, *length).offset(position).mode(mode).build()
            }
            (Work::Flush, _) => opcode::Fsync::new(descriptor).flags(types::FsyncFlags::DATASYNC).build(),
            (Work::Read { .. }, []) => unreachable!("a read always has memory"),
        };
        entry.flags(if file.needs_workers { flags | squeue::Flags::ASYNC } else { flags })
    }

    /// Whether the kernel runs it on a worker thread.
    fn blocks(&self) -> bool {
        matches!(self.work, Some(Work::Flush | Work::Discard { .. }))
    }

    fn complete(self, outcome: Result<(), super::DiskErrorKind>) {
        let work = self.work.expect("the helper does not have a completed operation");
        // The lock of a closed disk must be released by the time its last operation completes.
        drop((self.file, self.registered));
        self.done.send(work.finish(outcome));
    }
}

struct Inner {
    ring: IoUring,
    slots: Slab<Slot>,
    /// Slots waiting to be submitted, in order.
    backlog: VecDeque<usize>,
    /// Entries in the kernel or in the submission queue.
    in_kernel: usize,
    max_in_kernel: usize,
    /// Started operations that run on a worker thread.
    blocking: usize,
    free_indexes: Vec<u32>,
    /// Started when it is first needed.
    helper: Option<Helper>,
    /// Scratch space for `reap`, kept to avoid allocation.
    completions: Vec<(usize, i32)>,
}

/// Threads for the calls that io_uring lacks (the discard ioctl). The ring polls their eventfd.
struct Helper {
    pool: Pool,
    outstanding: usize,
    /// Whether a poll of the eventfd is in the ring or in the backlog.
    watched: bool,
}

impl Inner {
    fn start(&mut self, slot: Slot) {
        let blocking = slot.file.discard == DiscardMethod::BlockDiscard;
        let discard = matches!(slot.work, Some(Work::Discard { .. }));
        self.blocking += usize::from(slot.blocks());
        let number = self.slots.insert(slot);
        if discard && blocking {
            self.start_on_helper(number);
            return;
        }
        if self.slots[number].registered.as_ref().is_none_or(|file| file.share.borrow_mut().admit(number)) {
            self.backlog.push_back(number);
        }
        if self.backlog.len() >= SUBMISSION_ENTRIES as usize {
            self.submit();
        }
    }

    fn start_on_helper(&mut self, number: usize) {
        if self.helper.is_none() {
            self.helper = Pool::start().ok().map(|pool| Helper { pool, outstanding: 0, watched: false });
        }
        let Some(helper) = &mut self.helper else {
            // No thread is available. Skipping a discard is allowed.
            self.blocking -= 1;
            self.slots.remove(number).complete(Ok(()));
            return;
        };
        let slot = &mut self.slots[number];
        let work = slot.work.take().expect("the helper does not have a new operation");
        let file = slot.file.clone();
        helper.pool.push(Job { number, file, work, outcome: Ok(()) });
        helper.outstanding += 1;
        if !helper.watched {
            helper.watched = true;
            self.backlog.push_back(HELPER);
        }
    }

    fn submit(&mut self) {
        loop {
            self.fill();
            if self.ring.submission().is_empty() {
                return;
            }
            match self.ring.submit() {
                Ok(_) => {}
                Err(error) => match error.raw_os_error() {
                    Some(libc::EINTR) => {}
                    // The kernel is short of memory or has completions to deliver first. Operations
                    // in flight will wake the event loop, which submits again.
                    Some(libc::EAGAIN | libc::EBUSY) if self.in_kernel > self.ring.submission().len() => {
                        return;
                    }
                    Some(libc::EAGAIN | libc::EBUSY) => std::thread::yield_now(),
                    _ => panic!("io_uring submission failed: {error}"),
                },
            }
        }
    }

    /// Moves operations from the backlog to the submission queue until it is full.
    fn fill(&mut self) {
        while self.in_kernel < self.max_in_kernel && !self.ring.submission().is_full() {
            let Some(number) = self.backlog.pop_front() else { return };
            let entry = match &self.helper {
                Some(helper) if number == HELPER => {
                    opcode::PollAdd::new(types::Fd(helper.pool.event()), libc::POLLIN as u32).build()
                }
                _ => self.slots[number].entry(),
            };
            let entry = entry.user_data(number as u64);
            // SAFETY: the entry points into the slot's work and segments. These stay alive and at the same heap address
            // until the entry's completion has been taken from the ring. The slot's file keeps the descriptor open as
            // long.
            let pushed = unsafe { self.ring.submission().push(&entry) };
            assert!(pushed.is_ok(), "the submission queue was not full");
            self.in_kernel += 1;
        }
    }

    /// Blocks until the kernel has finished something.
    fn wait(&mut self) {
        self.submit();
        if let Err(error) = self.ring.submit_and_wait(1) {
            let errno = error.raw_os_error();
            assert!(
                matches!(errno, Some(libc::EINTR | libc::EAGAIN | libc::EBUSY)),
                "io_uring wait failed: {error}"
            );
        }
    }

    fn take_completions(&mut self) -> Vec<(usize, i32)> {
        if self.ring.submission().taskrun() {
            // The kernel holds finished work until this thread enters it. An error means that nothing was done, and the
            // next iteration retries.
            let _ = self.ring.submit();
        }
        let mut completions = std::mem::take(&mut self.completions);
        for entry in self.ring.completion() {
            let number = usize::try_from(entry.user_data()).expect("it was a usize");
            completions.push((number, entry.result()));
        }
        self.in_kernel -= completions.len();
        completions
    }

    /// Processes the result of one entry. Returns the slot and its outcome if the operation is complete.
    fn handle_completion(
        &mut self,
        number: usize,
        result: i32,
    ) -> Option<(Slot, Result<(), super::DiskErrorKind>)> {
        let work =
            self.slots[number].work.as_mut().expect("the helper does not have an operation in the ring");
        let result = usize::try_from(result).map_err(|_| -result);
        match work.advance(result) {
            Progress::Again => {
                self.backlog.push_back(number);
                None
            }
            Progress::Done(outcome) => {
                let slot = self.slots.remove(number);
                self.blocking -= usize::from(slot.blocks());
                if let Some(next) =
                    slot.registered.as_ref().and_then(|file| file.share.borrow_mut().release())
                {
                    self.backlog.push_back(next);
                }
                Some((slot, outcome))
            }
        }
    }
}

fn length_of(segment: &libc::iovec) -> u32 {
    u32::try_from(segment.iov_len).expect("the length of a transfer is limited")
}

/// Builds a ring with the newest setup flags that this kernel accepts.
fn build_ring() -> std::io::Result<IoUring> {
    let mut refusal = None;
    for setup in [Setup::Cooperative, Setup::Plain] {
        let mut builder = IoUring::builder();
        builder.dontfork().setup_cqsize(COMPLETION_ENTRIES);
        if setup == Setup::Cooperative {
            builder.setup_single_issuer().setup_coop_taskrun().setup_taskrun_flag();
        }
        match builder.build(SUBMISSION_ENTRIES) {
            Ok(ring) => return Ok(ring),
            // An unknown flag. Other errors are not caused by the flags.
            Err(error) if error.raw_os_error() == Some(libc::EINVAL) => refusal = Some(error),
            Err(error) => return Err(error),
        }
    }
    Err(refusal.unwrap_or_else(|| std::io::Error::from_raw_os_error(libc::EINVAL)))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Setup {
    /// A single thread submits, and completions wait until it next enters the kernel (Linux 6.0).
    Cooperative,
    /// No setup flags (Linux 5.15).
    Plain,
}

/// Maximum entries submitted in one system call.
const SUBMISSION_ENTRIES: u32 = 256;

/// Maximum operations in the kernel. The rest wait in the backlog.
const COMPLETION_ENTRIES: u32 = 4096;

/// Size of the registered file table.
const FILE_TABLE_SIZE: u32 = 64;

/// Maximum operations of one disk in the kernel. Each may block a kernel worker.
const MAX_RUNNING_PER_DISK: u32 = 256;

/// Maximum kernel workers for blocking operations, started on demand. Some remain when three disks hang.
const WORKERS: u32 = 4 * MAX_RUNNING_PER_DISK;

/// The slot number reserved for the entry that polls the helper's eventfd.
const HELPER: usize = usize::MAX;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_takes_no_more_than_its_share_and_the_rest_follows_in_order() {
        let (mut share, limit) = (Share::default(), MAX_RUNNING_PER_DISK as usize);
        assert_eq!((0..limit + 2).filter(|number| share.admit(*number)).count(), limit);
        assert_eq!([share.release(), share.release(), share.release()], [Some(limit), Some(limit + 1), None]);
        assert_eq!([share.admit(0), share.admit(1)], [true, false]);
    }
}
