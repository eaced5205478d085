//! A member's key directory while its CA is replaced.
//!
//! The new files are collected in `next`. Writing the member's certificate there switches to them, all at once. They are then
//! copied into the directory itself, and the old CA goes to `former`. Each function can be repeated after a crash.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::{LazyLock, PoisonError, RwLock};

use tokio::sync::watch;

use crate::authority::{AuthorityError, read, write_public, write_secret};
use crate::tls::{CA_KEY_NAME, CA_NAME, CERTIFICATE_NAME, KEY_NAME};

/// Counts the changes that this process has made. Whatever caches a key loads it again after one.
pub fn changes() -> watch::Receiver<u64> {
    CHANGES.subscribe()
}

/// Calls `load` with the directory whose files are in force, and the two that may have another trusted CA.
pub(crate) fn load<T>(directory: &Path, load: impl FnOnce([PathBuf; 3]) -> T) -> T {
    let _unchanged = FILES.read().unwrap_or_else(PoisonError::into_inner);
    let (own, next, former) = (directory.to_owned(), directory.join(NEXT), directory.join(FORMER));
    load(if is_switched(directory) { [next, own, former] } else { [own, next, former] })
}

/// The directory of the new files, which this creates.
pub fn next(directory: &Path) -> Result<PathBuf, AuthorityError> {
    create(directory, NEXT)
}

/// Trusts a new CA as well. A witness does not get its key.
pub fn trust(directory: &Path, certificate: &str, key: Option<&str>) -> Result<(), AuthorityError> {
    let next = next(directory)?;
    key.map_or(Ok(()), |key| write_secret(&next.join(CA_KEY_NAME), key))?;
    write_public(&next.join(CA_NAME), certificate)?;
    CHANGES.send_modify(|count| *count += 1);
    Ok(())
}

/// Switches to the new CA, with its certificate for the key in [`next`].
pub fn switch(directory: &Path, certificate: &str) -> Result<(), AuthorityError> {
    copy(directory, &create(directory, FORMER)?, &[CA_KEY_NAME, CA_NAME])?;
    // Waits for those that are reading the old files.
    write_public(&directory.join(NEXT).join(CERTIFICATE_NAME), certificate).map(|()| drop(FILES.write()))?;
    complete_switch(directory)
}

/// Completes a switch, if one has begun.
pub fn complete_switch(directory: &Path) -> Result<(), AuthorityError> {
    if !is_switched(directory) {
        return Ok(());
    }
    CHANGES.send_modify(|count| *count += 1);
    let next = directory.join(NEXT);
    copy(&next, directory, &[CA_KEY_NAME, CA_NAME, KEY_NAME, CERTIFICATE_NAME])?;
    remove(directory, NEXT)
}

/// Stops trusting the old CA, and deletes its key.
pub fn forget_former(directory: &Path) -> Result<(), AuthorityError> {
    remove(directory, FORMER)
}

fn is_switched(directory: &Path) -> bool {
    directory.join(NEXT).join(CERTIFICATE_NAME).exists()
}

fn create(directory: &Path, name: &str) -> Result<PathBuf, AuthorityError> {
    let path = directory.join(name);
    let created =
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&path).and_then(|()| sync(directory));
    created.map_err(|source| AuthorityError::Write { path: path.clone(), source }).map(|()| path)
}

fn copy(from: &Path, to: &Path, names: &[&str]) -> Result<(), AuthorityError> {
    for name in names.iter().filter(|name| from.join(name).exists()) {
        let write = if [CA_KEY_NAME, KEY_NAME].contains(name) { write_secret } else { write_public };
        write(&to.join(name), &read(&from.join(name))?)?;
    }
    Ok(())
}

/// Removes a subdirectory with all its files at once.
fn remove(directory: &Path, name: &str) -> Result<(), AuthorityError> {
    let (path, removed) = (directory.join(name), directory.join("removed"));
    let clear = || {
        fs::remove_dir_all(&removed)
            .or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
    };
    let remove = || {
        clear()?;
        if path.exists() {
            let unread = FILES.write();
            fs::rename(&path, &removed).map(|()| drop(unread))?;
            CHANGES.send_modify(|count| *count += 1);
            sync(directory)?;
        }
        clear()
    };
    remove().map_err(|source| AuthorityError::Write { path, source })
}

fn sync(directory: &Path) -> io::Result<()> {
    fs::File::open(directory)?.sync_all()
}

const NEXT: &str = "next";
const FORMER: &str = "former";

static CHANGES: LazyLock<watch::Sender<u64>> = LazyLock::new(watch::Sender::default);
/// Keeps a reader of several files from getting some old and some new ones. It is never held for a flush.
static FILES: RwLock<()> = RwLock::new(());
