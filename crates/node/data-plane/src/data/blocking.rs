//! The calls that may wait for a disk or a file. They run on other threads, so that hosts are served meanwhile.
//!
//! The crate's `clippy.toml` keeps such calls out of the other modules, except where no host is served yet.
#![expect(clippy::disallowed_methods, reason = "all are made through `run`")]

use std::cell::Cell;
use std::fs::Metadata;
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use gemel_disk::{Engine, OpenError, OpenOptions, Opened, signature};
use gemel_message::{Message, argument};
use gemel_node::state_directory::{StateDirectory, StateError};
use gemel_peer::authority::Authority;
use gemel_peer::settings::PeerSettings;

/// Runs `work` on another thread.
pub(super) async fn run<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    if MAY_BLOCK.get() {
        return work();
    }
    match tokio::task::spawn_blocking(work).await.map_err(tokio::task::JoinError::try_into_panic) {
        Ok(result) => result,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The runtime is shutting down, and will drop this task too.
        Err(Err(_)) => std::future::pending().await,
    }
}

/// Runs a future on a thread that has no event loop, and serves no hosts. The calls of this module stay on that thread.
pub(super) fn block_on<F: Future>(engine: &Engine, future: F) -> F::Output {
    MAY_BLOCK.set(true);
    let output = engine.block_on(future);
    MAY_BLOCK.set(false);
    output
}

/// Drops its contents on another thread. Closing a file may wait for its device or its server.
pub(super) struct ClosedElsewhere<T: Send + 'static>(pub(super) Option<T>);

impl<T: Send + 'static> Drop for ClosedElsewhere<T> {
    fn drop(&mut self) {
        if let (Some(open), Ok(runtime)) = (self.0.take(), tokio::runtime::Handle::try_current()) {
            runtime.spawn_blocking(move || drop(open));
        }
    }
}

async fn on_path<T: Send + 'static>(path: &Path, work: impl FnOnce(&Path) -> T + Send + 'static) -> T {
    let path = path.to_owned();
    run(move || work(&path)).await
}

/// Opens a disk. That waits for a claimed device, and takes minutes if the adapter is recovering.
pub(super) async fn open(path: &Path) -> Result<Opened, OpenError> {
    on_path(path, |path| Opened::open(path, &OpenOptions::default())).await
}

pub(super) async fn metadata(path: &Path) -> Option<Metadata> {
    on_path(path, |path| path.metadata().ok()).await
}

pub(super) async fn is_rotational(path: &Path) -> bool {
    on_path(path, gemel_disk::is_rotational).await
}

/// Whether `path` is a write-protected device. Linux opens one for writing, and refuses each write.
pub(super) async fn is_read_only(path: &Path) -> bool {
    let flag = |path: &Path| {
        let device = path.metadata().ok().filter(|found| found.file_type().is_block_device())?.rdev();
        let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
        std::fs::read_to_string(format!("/sys/dev/block/{major}:{minor}/ro")).ok()
    };
    on_path(path, flag).await.is_some_and(|flag| flag.trim() == "1")
}

/// Whether two paths lead to the same file or device.
pub(super) async fn is_same_file(one: &Path, other: &Path) -> bool {
    let other = other.to_owned();
    on_path(one, move |one| {
        one == other
            || one.canonicalize().is_ok_and(|one| other.canonicalize().is_ok_and(|other| one == other))
    })
    .await
}

/// The first of `paths` that leads to the same file or device as `path`.
pub(super) async fn find_same(paths: impl IntoIterator<Item = String>, path: &Path) -> Option<String> {
    for other in paths {
        if is_same_file(Path::new(&other), path).await {
            return Some(other);
        }
    }
    None
}

/// The same, also by another port of the disk. It is only for new disks, because some bridges give all disks one identifier.
pub(super) async fn find_same_disk(paths: impl IntoIterator<Item = String>, path: &Path) -> Option<String> {
    let paths = Vec::from_iter(paths);
    on_path(path, |path| paths.into_iter().find(|other| gemel_source::is_same_disk(other.as_ref(), path)))
        .await
}

pub(super) async fn find_signatures(path: &Path) -> io::Result<Vec<String>> {
    on_path(path, signature::find).await
}

pub(super) async fn wipe_signatures(path: &Path) -> io::Result<()> {
    on_path(path, signature::wipe).await
}

pub(super) async fn read_file(path: &Path) -> io::Result<Vec<u8>> {
    on_path(path, |path| std::fs::read(path)).await
}

pub(super) async fn read_or_set_aside(path: &Path) -> Option<Vec<u8>> {
    on_path(path, gemel_service::files::read_or_set_aside).await
}

/// Replaces a file atomically.
pub(super) async fn write_file(path: PathBuf, text: String) -> Result<(), Message> {
    run(move || gemel_peer::authority::write_secret(&path, &text).map_err(|error| argument!(error))).await
}

pub(super) async fn load_authority(pair: &PeerSettings) -> Option<Authority> {
    let cluster = pair.cluster_uuid;
    on_path(&pair.tls_dir, move |folder| Authority::load(folder, cluster).ok()).await
}

/// The methods of a state directory that the data plane uses.
#[derive(Clone)]
pub(super) struct Records(pub(super) Arc<StateDirectory>);

impl Records {
    pub(super) async fn older_volumes(self, present: u32) -> Result<u32, StateError> {
        run(move || self.0.older_volumes(present)).await
    }

    pub(super) async fn number(self, name: &'static str) -> Result<Option<u64>, StateError> {
        run(move || self.0.number(name)).await
    }

    pub(super) async fn save_number(self, name: &'static str, number: u64) -> Result<(), StateError> {
        run(move || self.0.save_numbers(&[(name, number)])).await
    }

    pub(super) async fn save_promises(self, promises: Vec<(u32, u32)>) -> Result<(), StateError> {
        run(move || self.0.save_promises(&promises)).await
    }
}

thread_local! {
    static MAY_BLOCK: Cell<bool> = const { Cell::new(false) };
}
