//! `gemel volume export` and `import`, and `gemel snapshot diff`: the contents of volumes as files and streams.
//!
//! A node sends the ranges of a snapshot with their data, and accepts ranges to write. All handling of image formats is
//! done here, on the client. Memory use is bounded, whatever the size of the volume.

mod base;
mod blocks;
mod changes;
mod export;
mod file;
mod format;
mod header;
mod identity;
mod import;
mod interruption;
mod length;
mod lock;
mod nbd;
mod ova;
mod pieces;
mod program;
mod qcow2;
mod qemu;
mod raw;
mod resume;
mod salvage;
mod sink;
mod source;
mod temporary;
#[cfg(test)]
mod tests;
mod unpack;
mod vmdk;

use std::fs::Permissions;
use std::io;
use std::os::unix::fs::PermissionsExt;

use clap::Args;

use super::error::CliError;
pub(super) use export::{ExportArguments, diff, export};
use format::ImageFormat;
pub(crate) use gemel_image::progress;
pub(super) use import::{ImportArguments, import};

/// `gemel snapshot diff`
#[derive(Debug, Args)]
pub struct DiffArguments {
    /// Older snapshot.
    #[arg(value_name = "VOLUME@OLDER")]
    pub older: super::snapshot::SnapshotName,
    /// Newer snapshot of the same volume (default: the volume's current contents).
    #[arg(value_name = "VOLUME@NEWER")]
    pub newer: Option<super::snapshot::SnapshotName>,
}

/// The error for unsuitable input, which is reported as a usage error.
fn refused(reason: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, reason.into())
}

/// Creates a temporary directory in `parent` that only its owner can enter, whatever the umask.
fn private_folder(parent: &std::path::Path, prefix: &str) -> io::Result<tempfile::TempDir> {
    tempfile::Builder::new().prefix(prefix).permissions(Permissions::from_mode(0o700)).tempdir_in(parent)
}

/// Converts an I/O error on a local file.
fn local(what: &str, file: &std::path::Path) -> impl Fn(io::Error) -> CliError + use<> {
    let text = format!("cannot {what} {}", file.display());
    move |error| match error.kind() {
        io::ErrorKind::InvalidInput => CliError::Usage(format!("{text}: {error}")),
        _ => CliError::Local(format!("{text}: {error}")),
    }
}
