//! Locks between the processes and tasks of a host. The kernel releases them when a process dies.
//!
//! Their order is: `users`, a turn, `exports`, a disk, `sessions`, `setup`.

use std::fs::File;
use std::os::unix::fs::DirBuilderExt;
use std::time::Duration;

use rustix::fs::{FlockOperation, flock};
use tokio::time::{Instant, sleep};

use crate::machine::file_error;
use crate::{Host, HostError, Machine};

/// Held until it is dropped.
pub(crate) struct Lock {
    _file: File,
}

impl Host {
    /// Waits for the lock of a disk or of the sessions.
    pub(crate) async fn lock(&self, name: &str) -> Result<Lock, HostError> {
        self.machine.lock(&self.lock_name(name), FlockOperation::NonBlockingLockExclusive).await
    }

    /// The same, unless it is taken.
    pub(crate) fn try_lock(&self, name: &str) -> Result<Option<Lock>, HostError> {
        self.machine.try_lock(&self.lock_name(name), FlockOperation::NonBlockingLockExclusive)
    }

    /// Keeps the sessions from being logged out, and waits for a turn. udev and multipathd work on few disks at a time, and
    /// further operations would only slow them down and time out.
    pub(crate) async fn use_sessions(&self) -> Result<[Lock; 2], HostError> {
        let users = self.machine.lock(&self.lock_name(USERS), FlockOperation::NonBlockingLockShared).await?;
        let turn =
            || (0..TURNS).find_map(|turn| self.try_lock(&format!("turn{turn}")).transpose()).transpose();
        Ok([users, wait(&self.lock_name("turn*"), TIMEOUT.max(self.timeout), turn).await?])
    }

    /// Keeps `repair` from unmapping the exports of snapshots.
    pub(crate) async fn keep_exports(&self) -> Result<Lock, HostError> {
        self.machine.lock(&self.lock_name(EXPORTS), FlockOperation::NonBlockingLockShared).await
    }

    /// Disks share a bounded number of files, which are never removed.
    fn lock_name(&self, name: &str) -> String {
        let name = if gemel_client::is_wwid(name) { &name[name.len() - 3..] } else { name };
        format!("{}.{name}", self.identity.interface())
    }
}

impl Machine {
    pub(crate) async fn lock(&self, name: &str, operation: FlockOperation) -> Result<Lock, HostError> {
        wait(name, TIMEOUT, || self.try_lock(name, operation)).await
    }

    fn try_lock(&self, name: &str, operation: FlockOperation) -> Result<Option<Lock>, HostError> {
        let directory = self.path(DIRECTORY);
        let created = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&directory);
        let file = created.and_then(|()| File::create(directory.join(name)));
        let file = file.map_err(|error| file_error(&directory, &error))?;
        match flock(&file, operation) {
            Ok(()) => Ok(Some(Lock { _file: file })),
            Err(rustix::io::Errno::WOULDBLOCK) => Ok(None),
            Err(error) => Err(file_error(&directory, &error.into())),
        }
    }
}

async fn wait(
    name: &str,
    timeout: Duration,
    take: impl Fn() -> Result<Option<Lock>, HostError>,
) -> Result<Lock, HostError> {
    let start = Instant::now();
    while start.elapsed() < timeout {
        match take()? {
            Some(lock) => return Ok(lock),
            None => sleep(crate::poll_interval(start)).await,
        }
    }
    Err(HostError::Local(format!("another operation on this host still holds the lock {DIRECTORY}/{name}")))
}

/// The operations on disks that run at a time.
const TURNS: usize = 4;
/// Shared while disks are attached or detached, and exclusive for logging out.
pub(crate) const USERS: &str = "users";
/// Shared from mapping a snapshot until its disk is locked, and exclusive for unmapping one that seems abandoned.
pub(crate) const EXPORTS: &str = "exports";
const DIRECTORY: &str = "/run/gemel-initiator/locks";
const TIMEOUT: Duration = Duration::from_secs(300);
