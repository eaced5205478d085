//! One thread of the data path, and how jobs reach it.
//!
//! Guarantees: jobs that one thread posts to another run in order. A thread collects what it posts during one turn of
//! its event loop, and delivers it with one lock and at most one wake-up for each receiver. A job that panics aborts
//! the process, because its caller would otherwise wait forever.

use std::cell::RefCell;
use std::future::poll_fn;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use futures::channel::oneshot;
use futures::task::AtomicWaker;

type Job = Box<dyn FnOnce() + Send>;

/// A handle to the ordering thread or an I/O thread. It can be sent to other threads.
#[derive(Clone)]
pub struct Thread(Arc<Inbox>);

struct Inbox {
    jobs: Mutex<Vec<Job>>,
    waker: AtomicWaker,
    /// The bytes of work whose results have not come back yet.
    backlog: AtomicUsize,
}

/// The calling thread, and the jobs that it has not delivered yet.
struct Outbox {
    own: Thread,
    batches: Vec<(Thread, Vec<Job>)>,
    /// Wakes the task that delivers them.
    waker: Option<Waker>,
}

thread_local! {
    static OUTBOX: RefCell<Option<Outbox>> = const { RefCell::new(None) };
}

impl Thread {
    /// Starts the tasks that run and deliver jobs on the calling thread.
    pub(crate) fn adopt_current() -> Self {
        let (jobs, waker, backlog) = Default::default();
        let thread = Self(Arc::new(Inbox { jobs, waker, backlog }));
        OUTBOX.set(Some(Outbox { own: thread.clone(), batches: Vec::new(), waker: None }));
        let own = thread.clone();
        tokio::task::spawn_local(poll_fn(move |context| own.run_jobs(context)));
        tokio::task::spawn_local(poll_fn(deliver));
        thread
    }

    /// The calling thread, if it is an ordering thread or an I/O thread.
    pub fn current() -> Option<Self> {
        OUTBOX.with_borrow(|outbox| outbox.as_ref().map(|outbox| outbox.own.clone()))
    }

    /// Whether this is the calling thread.
    pub fn is_current(&self) -> bool {
        OUTBOX.with_borrow(|outbox| outbox.as_ref().is_some_and(|outbox| outbox.own == *self))
    }

    /// Runs `job` on this thread, inside a task: it may call `spawn_local`.
    pub fn post(&self, job: impl FnOnce() + Send + 'static) {
        OUTBOX.with_borrow_mut(|outbox| {
            let Some(outbox) = outbox else { return self.receive(&mut vec![Box::new(job)]) };
            match outbox.batches.iter_mut().find(|(thread, _)| thread == self) {
                Some((_, jobs)) => jobs.push(Box::new(job)),
                None => outbox.batches.push((self.clone(), vec![Box::new(job)])),
            }
            outbox.waker.take().into_iter().for_each(Waker::wake);
        });
    }

    /// Runs `work`, which handles `bytes` bytes, on this thread. It runs even if the future is dropped. The future
    /// never completes if the thread has stopped.
    pub fn run<T: Send + 'static, W: FnOnce() -> T + Send + 'static>(
        &self,
        bytes: usize,
        work: W,
    ) -> impl Future<Output = T> + use<T, W> {
        let (reply, result) = Reply::channel(self, bytes);
        self.post(move || reply.send(work()));
        result
    }

    /// Like [`Thread::run`], for work that waits. The future that `start` returns runs as a task of this thread.
    pub fn call<T: Send + 'static, F: Future<Output = T> + 'static, S: FnOnce() -> F + Send + 'static>(
        &self,
        bytes: usize,
        start: S,
    ) -> impl Future<Output = T> + use<T, F, S> {
        let (reply, result) = Reply::channel(self, bytes);
        self.post(move || {
            let work = start();
            tokio::task::spawn_local(async move {
                let _abort = AbortOnPanic;
                reply.send(work.await);
            });
        });
        result
    }

    pub(crate) fn backlog(&self) -> usize {
        self.0.backlog.load(Ordering::Relaxed)
    }

    fn jobs(&self) -> MutexGuard<'_, Vec<Job>> {
        self.0.jobs.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn receive(&self, jobs: &mut Vec<Job>) {
        self.jobs().append(jobs);
        self.0.waker.wake();
    }

    fn run_jobs(&self, context: &Context<'_>) -> Poll<()> {
        let _abort = AbortOnPanic;
        self.0.waker.register(context.waker());
        let jobs = std::mem::take(&mut *self.jobs());
        jobs.into_iter().for_each(|job| job());
        Poll::Pending
    }
}

impl PartialEq for Thread {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

/// Delivers the posted jobs. It runs after the tasks that were ready when the first of them was posted.
fn deliver(context: &mut Context<'_>) -> Poll<()> {
    OUTBOX.with_borrow_mut(|outbox| {
        let Some(outbox) = outbox else { return };
        outbox.waker = Some(context.waker().clone());
        for (thread, jobs) in outbox.batches.iter_mut().filter(|(_, jobs)| !jobs.is_empty()) {
            thread.receive(jobs);
        }
    });
    Poll::Pending
}

/// Carries a result back to the thread that asked for it.
struct Reply<T> {
    caller: Option<Thread>,
    sender: oneshot::Sender<T>,
    worker: Thread,
    bytes: usize,
}

impl<T: Send + 'static> Reply<T> {
    fn channel(worker: &Thread, bytes: usize) -> (Self, impl Future<Output = T> + use<T>) {
        let ((sender, receiver), bytes) = (oneshot::channel(), bytes + JOB_BYTES);
        worker.0.backlog.fetch_add(bytes, Ordering::Relaxed);
        let result = async move {
            match receiver.await {
                Ok(result) => result,
                Err(oneshot::Canceled) => std::future::pending().await,
            }
        };
        (Self { caller: Thread::current(), sender, worker: worker.clone(), bytes }, result)
    }

    fn send(self, result: T) {
        let Self { caller, sender, worker, bytes } = self;
        let complete = move || {
            worker.0.backlog.fetch_sub(bytes, Ordering::Relaxed);
            // The caller may have stopped waiting.
            let _ = sender.send(result);
        };
        match caller {
            Some(caller) => caller.post(complete),
            None => complete(),
        }
    }
}

struct AbortOnPanic;

impl Drop for AbortOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            std::process::abort();
        }
    }
}

/// The fixed cost of a job, as the number of bytes that take as long to process.
pub(crate) const JOB_BYTES: usize = 8 << 10;
