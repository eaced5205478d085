//! Keeps one source open, checks its identity, and serves its requests.

use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::disk::{Disk, Fault};
use crate::{Access, Condition, Description, timed_out};
use gemel_base::units::BLOCK_SIZE;
use gemel_cluster::state::migration::SourceIdentity;
use gemel_message::{Message, message};
use gemel_store_api::source::SourceError;

pub(crate) enum Request {
    Read(Range<u64>, Reply<Bytes>),
    Zeros(u64, Reply<u64>),
}

pub(crate) type Reply<T> = oneshot::Sender<Result<T, SourceError>>;

pub(crate) struct Watcher {
    access: Access,
    expected: SourceIdentity,
    condition: watch::Sender<Condition>,
    is_deleted: watch::Sender<bool>,
    /// The disk while it may be read, or else the reason.
    disk: watch::Sender<Result<Rc<Disk>, Message>>,
}

impl Watcher {
    pub(crate) fn new(
        access: Access,
        expected: SourceIdentity,
        condition: watch::Sender<Condition>,
        is_deleted: watch::Sender<bool>,
    ) -> Rc<Self> {
        Rc::new(Self { access, expected, condition, is_deleted, disk: watch::Sender::new(Err(timed_out())) })
    }

    /// Runs until the queue is closed.
    pub(crate) async fn serve(self: Rc<Self>, mut queue: mpsc::Receiver<Request>) {
        let (watching, places) =
            (tokio::task::spawn_local(self.clone().keep_open()), Arc::new(Semaphore::new(MAX_IN_FLIGHT)));
        while let (Ok(place), Some(request)) = (places.clone().acquire_owned().await, queue.recv().await) {
            let watcher = self.clone();
            // A request keeps its place until the disk has ended it, even if its caller has given up.
            tokio::task::spawn_local(async move {
                match request {
                    Request::Read(_, reply) if reply.is_closed() => {}
                    Request::Read(blocks, reply) => {
                        drop(reply.send(
                            watcher.with_disk(async |disk| disk.read_twice(blocks.clone()).await).await,
                        ));
                    }
                    Request::Zeros(block, reply) => {
                        let end = watcher
                            .with_disk(async |disk| disk.zeros_until(block * BLOCK_SIZE as u64).await)
                            .await;
                        drop(reply.send(end.map(|end| end / BLOCK_SIZE as u64)));
                    }
                }
                drop(place);
            });
        }
        watching.abort();
    }

    /// Runs an operation, again if the disk is lost and returns soon.
    async fn with_disk<T>(
        &self,
        operation: impl AsyncFn(&Disk) -> Result<T, Fault>,
    ) -> Result<T, SourceError> {
        let mut deadline = None;
        loop {
            let current = self.disk.borrow().clone();
            let reason = match current {
                Ok(disk) => match operation(&disk).await {
                    Ok(result) => return Ok(result),
                    Err(Fault::Failed(_)) => return Err(SourceError::Medium),
                    Err(Fault::Lost(reason)) => self.give_up(&disk, reason),
                },
                Err(reason) => reason,
            };
            let deadline = *deadline.get_or_insert_with(|| Instant::now() + REOPEN_WAIT);
            if Instant::now() >= deadline
                || timeout_at(deadline, self.disk.subscribe().wait_for(Result::is_ok)).await.is_err()
            {
                return Err(SourceError::Unavailable(self.disk.borrow().clone().err().unwrap_or(reason)));
            }
        }
    }

    fn give_up(&self, disk: &Rc<Disk>, reason: Message) -> Message {
        if self.disk.borrow().as_ref().is_ok_and(|current| Rc::ptr_eq(current, disk)) {
            drop(self.disk.send_replace(Err(reason.clone())));
        }
        reason
    }

    async fn keep_open(self: Rc<Self>) {
        for attempt in 0..usize::MAX {
            let pause = sleep(RETRY);
            match Disk::open(&self.access, attempt, |found| self.check(found)).await {
                Ok((disk, description)) => self.watch(Rc::new(disk), description).await,
                Err(reason) => {
                    let is_written = reason.id() == was_written().id();
                    self.condition.send_replace(if is_written {
                        Condition::Written
                    } else {
                        Condition::Unavailable(reason.clone())
                    });
                    drop(self.disk.send_replace(Err(reason)));
                    sleep(RETRY).await;
                }
            }
            self.is_deleted.send_replace(false);
            pause.await;
        }
    }

    /// Offers the disk until it fails.
    async fn watch(&self, disk: Rc<Disk>, mut description: Description) {
        drop(self.disk.send_replace(Ok(disk.clone())));
        loop {
            self.is_deleted.send_replace(description.is_deleted);
            self.condition.send_replace(description.other_user.map_or(Condition::Ready, Condition::Shared));
            if timeout(CHECK_INTERVAL, self.disk.subscribe().wait_for(Result::is_err)).await.is_ok() {
                return;
            }
            let mut describing = std::pin::pin!(disk.describe());
            let described = match timeout(SLOW_CHECK, &mut describing).await {
                Ok(described) => described,
                Err(_) => {
                    self.condition.send_replace(Condition::Unavailable(timed_out()));
                    describing.await
                }
            };
            match described.and_then(|found| self.check(found)) {
                Ok(found) => description = found,
                Err(reason) => return drop(self.give_up(&disk, reason)),
            }
        }
    }

    fn check(&self, description: Description) -> Result<Description, Message> {
        let description = description.limited_to(&self.expected);
        let (expected, found) = (&self.expected, &description.identity);
        if !expected.is_same_disk(found) {
            return Err(message!(
                "source-other-disk",
                found = found.identifier,
                found_bytes = found.size_bytes,
                expected = expected.identifier,
                expected_bytes = expected.size_bytes
            ));
        }
        if expected.was_written(found) { Err(was_written()) } else { Ok(description) }
    }
}

pub(crate) fn was_written() -> Message {
    message!("source-was-written")
}

/// Requests of up to 1 MiB. The copy has at most eight.
const MAX_IN_FLIGHT: usize = 48;
/// How long a request waits for a source that is lost.
const REOPEN_WAIT: Duration = Duration::from_secs(3);
const RETRY: Duration = Duration::from_millis(500);
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const SLOW_CHECK: Duration = Duration::from_secs(30);
