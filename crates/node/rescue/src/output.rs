//! The files that an export writes: a sparse image, and the list of its lost ranges.
//!
//! Nothing is overwritten. Each file gets its name only when it is complete, and is removed if the export fails.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use serde::Serialize;
use tempfile::NamedTempFile;

use crate::error::RescueError;
use crate::findings::ByteRange;
use gemel_image::qcow2::{CLUSTER_BYTES, Clusters, Layout};

/// The format of an exported image.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Format {
    /// A sparse file of the volume's size.
    Raw,
    /// QEMU's format.
    Qcow2,
}

impl Format {
    /// The format that a file's name implies; `None` if rescue does not write it.
    pub(crate) fn by_name(path: &Path) -> Option<Self> {
        match path.extension().unwrap_or_default().to_string_lossy().to_lowercase().as_str() {
            "qcow2" => Some(Self::Qcow2),
            "vmdk" | "vhd" | "vhdx" | "vdi" | "ova" | "gz" | "xz" | "zst" | "bz2" => None,
            _ => Some(Self::Raw),
        }
    }
}

/// An export that is being written.
pub(crate) struct Output {
    path: PathBuf,
    image: NamedTempFile,
    qcow2: Option<Qcow2Cursor>,
    lost_list: Option<BufWriter<NamedTempFile>>,
}

/// The next allocated cluster of a qcow2 image, and its offset in the file.
struct Qcow2Cursor {
    layout: Layout,
    cluster: Option<u64>,
    file_offset: u64,
}

impl Output {
    /// Fails if [`Self::create`] or [`Self::finish`] would fail for the file's name.
    pub(crate) fn check(path: &Path) -> Result<(), RescueError> {
        if path == Path::new("-") {
            return Err(RescueError::UnsupportedOutput(path.to_owned()));
        }
        match [path.to_owned(), lost_list_path(path)].into_iter().find(|path| path.symlink_metadata().is_ok())
        {
            Some(existing) => Err(RescueError::OutputExists(existing)),
            None => stage(path).map(drop).map_err(RescueError::of_file("create", path)),
        }
    }

    /// Starts a raw image, or a qcow2 image with the clusters `mapped`.
    pub(crate) fn create(path: &Path, size_bytes: u64, mapped: Option<Clusters>) -> io::Result<Self> {
        let image = stage(path)?;
        let qcow2 = mapped.map(|mapped| {
            let layout = Layout::new(size_bytes, mapped, Clusters::default(), None);
            let file_offset = layout.image_bytes() - layout.mapped().count() * CLUSTER_BYTES;
            Qcow2Cursor { cluster: layout.mapped().next(0), layout, file_offset }
        });
        if let Some(qcow2) = &qcow2 {
            qcow2.layout.write_tables(&mut image.as_file())?;
        }
        image.as_file().set_len(qcow2.as_ref().map_or(size_bytes, |qcow2| qcow2.layout.image_bytes()))?;
        Ok(Self { path: path.to_owned(), image, qcow2, lost_list: None })
    }

    /// Writes data of the volume. Offsets must be ascending.
    pub(crate) fn put(&mut self, mut offset: u64, mut data: &[u8]) -> io::Result<()> {
        let file = self.image.as_file();
        let Some(qcow2) = &mut self.qcow2 else { return write_unless_zeros(file, data, offset) };
        while !data.is_empty() {
            let (part, rest) =
                data.split_at(data.len().min((CLUSTER_BYTES - offset % CLUSTER_BYTES) as usize));
            write_unless_zeros(file, part, qcow2.seek(offset / CLUSTER_BYTES)? + offset % CLUSTER_BYTES)?;
            (offset, data) = (offset + part.len() as u64, rest);
        }
        Ok(())
    }

    /// Adds a line to the list of lost ranges.
    pub(crate) fn list_lost(&mut self, range: ByteRange) -> io::Result<()> {
        let list = match &mut self.lost_list {
            Some(list) => list,
            None => self.lost_list.insert(BufWriter::new(stage(&lost_list_path(&self.path))?)),
        };
        writeln!(list, "{} {}", range.offset, range.length)
    }

    /// Makes the files durable under their names. Returns the path of the list of lost ranges, if there is one.
    pub(crate) fn finish(self) -> io::Result<Option<PathBuf>> {
        self.image.as_file().sync_all()?;
        let list_path = self.lost_list.as_ref().map(|_| lost_list_path(&self.path));
        // The list comes first, so that an image with losses is never without it.
        if let (Some(list), Some(path)) = (self.lost_list, &list_path) {
            let list = list.into_inner()?;
            list.as_file().sync_all()?;
            list.persist_noclobber(path)?;
        }
        self.image.persist_noclobber(&self.path)?;
        // Not every file system can sync a directory.
        let _ = File::open(folder_of(&self.path)).and_then(|folder| folder.sync_all());
        Ok(list_path)
    }
}

impl Qcow2Cursor {
    /// Advances to a cluster, and returns its offset in the file.
    fn seek(&mut self, wanted: u64) -> io::Result<u64> {
        while let Some(passed) = self.cluster.filter(|cluster| *cluster < wanted) {
            (self.cluster, self.file_offset) =
                (self.layout.mapped().next(passed + 1), self.file_offset + CLUSTER_BYTES);
        }
        match self.cluster == Some(wanted) {
            true => Ok(self.file_offset),
            false => Err(io::Error::other(
                "the block map reads differently each time, because a disk is failing: export as raw",
            )),
        }
    }
}

fn write_unless_zeros(file: &File, data: &[u8], offset: u64) -> io::Result<()> {
    if data.iter().all(|byte| *byte == 0) { Ok(()) } else { file.write_all_at(data, offset) }
}

/// Creates `FILE.partial-XXXXXX`, which only its owner can read.
fn stage(path: &Path) -> io::Result<NamedTempFile> {
    let mut prefix = path.file_name().ok_or(io::ErrorKind::InvalidFilename)?.to_owned();
    prefix.push(".partial-");
    // The error of a missing directory would otherwise name the temporary file.
    folder_of(path).metadata()?;
    tempfile::Builder::new().prefix(&prefix).tempfile_in(folder_of(path))
}

fn folder_of(path: &Path) -> &Path {
    path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn lost_list_path(image: &Path) -> PathBuf {
    let mut path = OsString::from(image);
    path.push(".lost");
    path.into()
}
