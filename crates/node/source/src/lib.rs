//! The sources of migrations: logical units of other iSCSI arrays, devices and raw files. One thread serves them all.
//!
//! Guarantees:
//! - A source is never written.
//! - Data is returned only from a disk that had the expected identity when it was opened, and at the last periodic check.
//! - A read error counts as a bad sector only if it recurs while other parts of the disk are readable.
//! - Whatever a source answers takes bounded memory.

mod address;
mod discovery;
mod disk;
mod file;
mod lun;
mod session;
#[cfg(test)]
mod tests;
mod watcher;

use std::ops::Range;
use std::path::PathBuf;
use std::sync::OnceLock;
use std::time::Duration;

use bytes::Bytes;
use futures::future::LocalBoxFuture;
use tokio::sync::{mpsc, oneshot, watch};

use gemel_cluster::state::migration::SourceIdentity;
use gemel_message::{Message, message};
use gemel_store_api::source::{ForeignDisk, SourceError, SourceFuture};

pub use address::{Address, ArrayAddress, LunAddress};
pub use discovery::{ListedDisk, Listing};
pub use file::{check_unused, is_same_disk};
pub use gemel_migration::Condition;
use watcher::{Reply, Request, Watcher};

gemel_message::catalog!("source");

/// How this node reaches a source.
#[derive(Clone)]
pub struct Access {
    /// Where it is.
    pub address: Address,
    /// How it logs in.
    pub initiator: Initiator,
    /// Whether what an array reports as unallocated counts as zeros without being read.
    pub trusts_holes: bool,
    /// Files, devices and folders that must not be read.
    pub protected: Vec<PathBuf>,
}

/// This node as an iSCSI initiator.
#[derive(Clone)]
pub struct Initiator {
    pub name: String,
    /// Its CHAP user and secret.
    pub chap: Option<(String, String)>,
    /// The user and secret that the target must prove.
    pub mutual_chap: Option<(String, String)>,
}

/// What was found at an address.
#[derive(Clone, Debug)]
pub struct Description {
    pub identity: SourceIdentity,
    /// Its physical sector size: 512 or 4096.
    pub physical_sector_bytes: u32,
    /// The sector size for which its GPT was written, if it has one.
    pub partition_sector_bytes: Option<u32>,
    /// Where its last partition ends; zero without a partition table.
    pub partitions_end_bytes: u64,
    /// The sign that something else uses it, if there is one.
    pub other_user: Option<Message>,
    /// Whether it is a file that has been deleted, and lasts only while it is open.
    pub is_deleted: bool,
    /// Whether it is a LUN that reports its unallocated blocks.
    pub has_holes: bool,
    /// Why the other portals of the address cannot be used. Only [`describe`] tries them.
    pub unusable_portals: Vec<Message>,
}

impl Description {
    /// Leaves out the space that the `known` disk has gained. Few arrays can shrink a LUN again, so that counts only as a sign of
    /// another user, which an administrator can accept.
    #[must_use]
    pub fn limited_to(mut self, known: &SourceIdentity) -> Self {
        if self.identity.size_bytes > known.size_bytes && self.identity.fingerprint == known.fingerprint {
            self.identity.size_bytes = known.size_bytes;
            self.other_user.get_or_insert_with(|| message!("source-enlarged", bytes = known.size_bytes));
        }
        self
    }
}

/// An open source. It is opened again after any failure, and closed when the last clone is dropped.
#[derive(Clone)]
pub struct Source {
    requests: mpsc::Sender<Request>,
    condition: watch::Receiver<Condition>,
    is_deleted: watch::Receiver<bool>,
}

impl Source {
    /// Begins to open the disk that has the `expected` identity.
    pub fn open(access: Access, expected: SourceIdentity) -> Self {
        let ((requests, queue), (reporter, condition)) =
            (mpsc::channel(QUEUE), watch::channel(Condition::Opening));
        let (deletion, is_deleted) = watch::channel(false);
        spawn(Box::new(|| Box::pin(Watcher::new(access, expected, reporter, deletion).serve(queue))));
        Self { requests, condition, is_deleted }
    }

    /// Its current condition.
    pub fn condition(&self) -> Condition {
        self.condition.borrow().clone()
    }

    /// [`Description::is_deleted`] at the last check, while it is open.
    pub fn is_deleted(&self) -> bool {
        *self.is_deleted.borrow()
    }

    /// [`ForeignDisk::read`], for any thread.
    pub fn data(&self, blocks: Range<u64>) -> Answer<Bytes> {
        self.ask(|reply| Request::Read(blocks, reply))
    }

    /// [`ForeignDisk::zeros_until`], for any thread.
    pub fn zeros(&self, block: u64) -> Answer<u64> {
        self.ask(|reply| Request::Zeros(block, reply))
    }

    fn ask<T: Send + 'static>(&self, request: impl FnOnce(Reply<T>) -> Request) -> Answer<T> {
        let (reply, answer) = oneshot::channel();
        let (requests, request) = (self.requests.clone(), request(reply));
        Box::pin(async move {
            // A request that is not taken drops its reply.
            drop(requests.send(request).await);
            answer.await.unwrap_or_else(|_| Err(SourceError::Unavailable(timed_out())))
        })
    }
}

impl ForeignDisk for Source {
    fn read(&self, blocks: Range<u64>) -> SourceFuture<Bytes> {
        self.data(blocks)
    }

    fn zeros_until(&self, block: u64) -> SourceFuture<u64> {
        self.zeros(block)
    }
}

/// Looks at a source once.
///
/// # Errors
/// Why it cannot be used.
pub async fn describe(access: Access) -> Result<Description, Message> {
    run(async move || disk::Disk::describe_all_paths(&access).await).await?
}

/// Lists the disks of an array.
///
/// # Errors
/// If the sources' thread does not run.
pub async fn list(initiator: Initiator, array: ArrayAddress) -> Result<Listing, Message> {
    run(async move || discovery::list(&initiator, &array).await).await
}

/// Does `work` on the sources' thread.
async fn run<T: Send + 'static>(work: impl AsyncFnOnce() -> T + Send + 'static) -> Result<T, Message> {
    let (reply, answer) = oneshot::channel();
    spawn(Box::new(|| Box::pin(async move { drop(reply.send(work().await)) })));
    answer.await.map_err(|_| timed_out())
}

type Answer<T> = futures::future::BoxFuture<'static, Result<T, SourceError>>;
/// Makes a task on the sources' thread.
type Job = Box<dyn FnOnce() -> LocalBoxFuture<'static, ()> + Send>;

/// If the thread cannot be started, the job is dropped, and its callers see a source that does not respond.
fn spawn(job: Job) {
    static JOBS: OnceLock<mpsc::UnboundedSender<Job>> = OnceLock::new();
    let start = || {
        let (sender, mut jobs) = mpsc::unbounded_channel::<Job>();
        drop(std::thread::Builder::new().name("sources".to_owned()).spawn(move || {
            let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() else {
                return;
            };
            tokio::task::LocalSet::new().block_on(&runtime, async {
                while let Some(job) = jobs.recv().await {
                    tokio::task::spawn_local(job());
                }
            });
        }));
        sender
    };
    drop(JOBS.get_or_init(start).send(job));
}

fn timed_out() -> Message {
    message!("source-timed-out")
}

const QUEUE: usize = 256;
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(20);
