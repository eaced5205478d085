//! The threads of the data path: one ordering thread, and the I/O threads that work for it.
//!
//! The ordering thread owns versions, the log and the map. It hands work that costs by the byte or by the system call
//! to an I/O thread when that pays: large transfers always, small ones while hosts keep many commands in flight. A lone
//! small command is served in place. Every thread runs its own event loop, and jobs cross between them in batches.

mod load;
mod thread;

use std::cell::{Cell, OnceCell, RefCell};
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::thread::JoinHandle;

use futures::channel::oneshot;
use futures::future::LocalBoxFuture;
use tokio::task::LocalSet;

pub use load::InFlight;
use load::Load;
pub use thread::Thread;

/// The I/O threads of an ordering thread; there may be none. Clones refer to the same threads.
#[derive(Clone, Default)]
pub struct IoThreads(Rc<Group>);

#[derive(Default)]
struct Group {
    threads: Vec<Thread>,
    /// Dropping a sender stops its thread.
    running: RefCell<Vec<(oneshot::Sender<()>, JoinHandle<()>)>>,
    load: Rc<Load>,
    /// The thread that receives the current batch, and the bytes of work in that batch.
    batch: Cell<(usize, usize)>,
}

thread_local! {
    static CURRENT: OnceCell<IoThreads> = const { OnceCell::new() };
    static AFTER_WAIT: Cell<Option<fn()>> = const { Cell::new(None) };
}

/// The event loop for one thread of the data path.
///
/// # Errors
/// If the system is out of file descriptors or memory.
pub fn event_loop() -> io::Result<tokio::runtime::Runtime> {
    let after_wait = || AFTER_WAIT.get().into_iter().for_each(|check| check());
    tokio::runtime::Builder::new_current_thread().enable_all().on_thread_unpark(after_wait).build()
}

/// Starts a task on the calling thread's [`LocalSet`]. It is boxed first, because tokio's code for a task is compiled again for
/// each type of future.
pub fn spawn_local<T: 'static>(task: impl Future<Output = T> + 'static) -> tokio::task::JoinHandle<T> {
    tokio::task::spawn_local(Box::pin(task) as LocalBoxFuture<'static, T>)
}

/// Makes the calling thread's [`event_loop`] call `check` each time that it has slept, for whatever reason it woke.
pub fn after_each_wait(check: fn()) {
    AFTER_WAIT.set(Some(check));
}

impl IoThreads {
    /// Makes the calling thread an ordering thread with `count` I/O threads, named `io-0` and so on. Each runs
    /// `prepare` inside its event loop first. Call it once, from a task of a [`LocalSet`].
    ///
    /// # Errors
    /// If a thread cannot be started, or `prepare` fails.
    pub async fn start(
        count: usize,
        prepare: impl Fn() -> io::Result<()> + Send + Sync + 'static,
    ) -> io::Result<Self> {
        Thread::adopt_current();
        let (prepare, mut group) = (Arc::new(prepare), Group::default());
        for index in 0..count {
            let ((stop, stopped), (started, starting)) = (oneshot::channel(), oneshot::channel());
            let runtime = event_loop()?;
            let prepare = prepare.clone();
            let serve = async move {
                let _ = started.send(prepare().map(|()| Thread::adopt_current()));
                let _ = stopped.await;
            };
            let builder = std::thread::Builder::new().name(format!("io-{index}"));
            let handle = builder.spawn(move || LocalSet::new().block_on(&runtime, serve))?;
            group.running.get_mut().push((stop, handle));
            group.threads.push(starting.await.map_err(io::Error::other)??);
        }
        let threads = Self(Rc::new(group));
        CURRENT.with(|current| assert!(current.set(threads.clone()).is_ok(), "started twice"));
        Ok(threads)
    }

    /// The I/O threads of the calling thread. There are none unless it has called [`IoThreads::start`].
    pub fn current() -> Self {
        CURRENT.with(|current| current.get().cloned()).unwrap_or_default()
    }

    /// All I/O threads.
    pub fn all(&self) -> &[Thread] {
        &self.0.threads
    }

    /// Counts a command that transfers `bytes` bytes as in flight, until the result is dropped.
    #[must_use]
    pub fn begin(&self, bytes: usize) -> InFlight {
        self.0.load.begin(bytes)
    }

    /// Whether there are I/O threads, and enough has recently been in flight that small work should go to them too.
    pub fn is_loaded(&self) -> bool {
        !self.0.threads.is_empty() && self.0.load.is_high()
    }

    /// Whether work on `bytes` bytes should go to an I/O thread.
    pub fn offloads(&self, bytes: usize) -> bool {
        !self.0.threads.is_empty() && (bytes >= LARGE_BYTES || self.0.load.is_high())
    }

    /// The I/O thread for work on `bytes` bytes. Small jobs go to one thread until they make a batch. Each batch goes
    /// to the thread with the least unfinished work.
    ///
    /// # Panics
    /// If there are no I/O threads.
    pub fn pick(&self, bytes: usize) -> &Thread {
        let (threads, (mut index, mut batched)) = (&self.0.threads, self.0.batch.get());
        if batched >= BATCH_BYTES {
            let in_turn = (1..=threads.len()).map(|step| (index + step) % threads.len());
            (index, batched) = (in_turn.min_by_key(|index| threads[*index].backlog()).unwrap_or(0), 0);
        }
        self.0.batch.set((index, batched + bytes + thread::JOB_BYTES));
        &threads[index]
    }

    /// Stops the I/O threads, and waits until they have ended. Their unfinished tasks are dropped.
    pub fn stop(&self) {
        let (stops, handles): (Vec<_>, Vec<_>) = self.0.running.take().into_iter().unzip();
        drop(stops);
        for handle in handles {
            // A panic has already been printed.
            let _ = handle.join();
        }
    }
}

/// Work on this many bytes takes longer than waking another thread.
const LARGE_BYTES: usize = 128 << 10;
/// The work that goes to one thread before the next is chosen.
const BATCH_BYTES: usize = 192 << 10;

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use futures::future::join_all;

    use super::*;

    fn with_threads(count: usize, test: impl AsyncFnOnce(IoThreads)) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        LocalSet::new().block_on(&runtime, async {
            let threads = IoThreads::start(count, || Ok(())).await.unwrap();
            test(IoThreads::current()).await;
            threads.stop();
        });
    }

    fn thread_name() -> String {
        std::thread::current().name().unwrap().to_owned()
    }

    #[test]
    fn large_jobs_are_spread_over_all_threads() {
        with_threads(3, async |threads| {
            let jobs = (0..6).map(|_| threads.pick(1 << 20).run(1 << 20, thread_name));
            let names = BTreeSet::from_iter(join_all(jobs).await);
            assert_eq!(Vec::from_iter(names), ["io-0", "io-1", "io-2"]);
            assert!(threads.all().iter().all(|thread| thread.backlog() == 0));
        });
    }

    #[test]
    fn small_jobs_of_one_batch_go_to_one_thread() {
        with_threads(2, async |threads| {
            let jobs = (0..8).map(|_| threads.pick(4096).call(4096, async || thread_name()));
            assert_eq!(join_all(jobs).await, ["io-0"; 8]);
        });
    }

    #[test]
    fn jobs_run_in_the_order_in_which_they_were_posted() {
        with_threads(1, async |threads| {
            let (sender, received) = std::sync::mpsc::channel();
            for number in 0..1000 {
                let sender = sender.clone();
                threads.all()[0].post(move || sender.send(number).unwrap());
                if number % 7 == 0 {
                    tokio::task::yield_now().await;
                }
            }
            threads.all()[0].run(0, || ()).await;
            assert!(received.try_iter().eq(0..1000));
        });
    }

    #[test]
    fn small_work_is_offloaded_only_while_many_commands_are_in_flight() {
        with_threads(1, async |threads| {
            let one_at_a_time = || (0..500).for_each(|_| drop(threads.begin(4096)));
            one_at_a_time();
            assert!(!threads.offloads(4096) && threads.offloads(1 << 20));
            let queued: Vec<_> = (0..32).map(|_| threads.begin(4096)).collect();
            one_at_a_time();
            assert!(threads.offloads(4096) && threads.is_loaded());
            drop(queued);
            one_at_a_time();
            assert!(!threads.offloads(4096));
        });
    }

    #[test]
    fn without_io_threads_nothing_is_offloaded() {
        with_threads(0, async |threads| {
            let _queued: Vec<_> = (0..500).map(|_| threads.begin(1 << 20)).collect();
            assert!(!threads.offloads(1 << 20) && !threads.is_loaded());
        });
    }
}
