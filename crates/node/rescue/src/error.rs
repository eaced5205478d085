//! Why a rescue command does nothing. Each message names the cause and, where there is one, the remedy.

use std::io;
use std::path::PathBuf;

use gemel_data_plane::pool_keys::KeyFileError;

/// A failure of `gemeld rescue`.
#[derive(Debug, thiserror::Error)]
pub enum RescueError {
    /// A file or device cannot be used.
    #[error("cannot {action} {}: {source}", path.display())]
    File {
        /// What was tried.
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    /// A key file is unusable.
    #[error(transparent)]
    KeyFile(#[from] KeyFileError),
    /// No pool could be opened. The text has a line for each pool and for each other disk.
    #[error("no pool can be read from these disks:{0}")]
    NoPool(String),
    /// `--pool` matches no pool.
    #[error("these disks hold no pool {wanted}; they hold:{found}")]
    NoSuchPool {
        wanted: String,
        /// A line for each pool.
        found: String,
    },
    /// No pool has the volume.
    #[error("there is no volume {wanted}; `gemeld rescue inspect --quick` lists the volumes{obstacles}")]
    NoSuchVolume {
        wanted: String,
        /// A line for each pool and disk that could not be searched.
        obstacles: String,
    },
    /// Several volumes match.
    #[error("several volumes match {wanted}; choose one with --pool, or by its id:{found}")]
    AmbiguousVolume {
        wanted: String,
        /// A line for each volume.
        found: String,
    },
    /// The volume has no such snapshot, and no recovery point for that time.
    #[error(
        "volume {volume} has no snapshot or recovery point {wanted}; `gemeld rescue inspect --quick` lists them"
    )]
    NoSuchSnapshot { volume: String, wanted: String },
    /// A time could be local or in UTC.
    #[error("{0}")]
    AmbiguousTime(String),
    /// Neither a label nor the map gives the volume's size.
    #[error(
        "the size of volume {0} is not recorded, and its damaged map does not show it: give it with --size"
    )]
    SizeUnknown(String),
    /// `--size` would cut off data, or no volume can have that size.
    #[error("--size must be a multiple of 4096, from {min_bytes} bytes (the end of the data) to 64T")]
    InvalidSize {
        /// The least size that holds all data.
        min_bytes: u64,
    },
    /// The output file exists.
    #[error("{} already exists, and rescue overwrites nothing: choose another name", .0.display())]
    OutputExists(PathBuf),
    /// The output file is one of the disks.
    #[error("{} is one of the disks to rescue from: give the name of a new file", .0.display())]
    OutputIsDisk(PathBuf),
    /// The output's name asks for something that rescue does not write.
    #[error("cannot write {}: rescue writes only raw and qcow2 files", .0.display())]
    UnsupportedOutput(PathBuf),
}

impl RescueError {
    /// Converts an I/O error on `path`.
    pub(crate) fn of_file(
        action: &'static str,
        path: &std::path::Path,
    ) -> impl Fn(io::Error) -> Self + use<> {
        let path = path.to_owned();
        move |source| Self::File { action, path: path.clone(), source }
    }
}

/// Each item on an indented line of its own, to follow a message.
pub(crate) fn lines(items: impl IntoIterator<Item = String>) -> String {
    items.into_iter().map(|item| format!("\n  {item}")).collect()
}
