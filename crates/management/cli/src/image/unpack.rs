//! Copies images from a stream to an unnamed temporary file, for the formats that need random access.
//!
//! A small compressed file can expand without end. Copying stops at what the image's header can account for, zeros take
//! no space, and the file system is never filled: on a node it may hold the state directory.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use gemel_cluster::state::volume::MAX_VOLUME_BYTES;
use gemel_rpc::size::show as show_size;

use super::blocks::PIECE_BYTES;
use super::file::ImageFile;
use super::format::{self, ImageFormat, Signature};
use super::header::{self, field};
use super::progress::Progress;
use super::refused;

/// The temporary file.
pub struct Spool {
    file: File,
    folder: PathBuf,
    length: u64,
    progress: Progress,
}

impl Spool {
    /// Unpacks one image. `volume_bytes` is the size of the volume that it is for, if that exists.
    pub(crate) fn unpack(input: impl Read, volume_bytes: Option<u64>) -> io::Result<ImageFile> {
        let mut spool = Self::new()?;
        spool.append(input, 0, volume_bytes)?;
        spool.finish()
    }

    /// Creates the file in `TMPDIR`.
    pub fn new() -> io::Result<Self> {
        // /tmp is often in memory.
        let folder = std::env::var_os("TMPDIR").map_or_else(|| PathBuf::from("/var/tmp"), PathBuf::from);
        let file = tempfile::tempfile_in(&folder).map_err(|error| no_room(&folder, &error))?;
        Ok(Self { file, folder, length: 0, progress: Progress::new("unpacking:", 0) })
    }

    /// The file so far.
    pub fn contents(&self) -> io::Result<ImageFile> {
        ImageFile::part_of(&self.file, 0, self.length)
    }

    /// Starts another image in a sector of its own, and returns its offset.
    pub fn begin(&mut self) -> u64 {
        self.length = self.length.next_multiple_of(512);
        self.length
    }

    /// Continues the image that begins at `start`. Returns the offset and the length of what was added.
    pub fn append(
        &mut self,
        mut input: impl Read,
        start: u64,
        volume_bytes: Option<u64>,
    ) -> io::Result<(u64, u64)> {
        let (offset, mut buffer, mut limit) = (self.length, Vec::new(), None);
        while input.by_ref().take(PIECE_BYTES).read_to_end(&mut buffer)? > 0 {
            self.write(&buffer).map_err(|error| no_room(&self.folder, &error))?;
            buffer.clear();
            let unpacked_bytes = self.length - start;
            if limit.is_none() && unpacked_bytes > SLACK_BYTES {
                limit = Some(max_image_bytes(
                    &ImageFile::part_of(&self.file, start, unpacked_bytes)?,
                    volume_bytes,
                )?);
            }
            if let Some(limit) = limit.filter(|limit| unpacked_bytes > *limit) {
                return Err(refused(format!(
                    "it unpacks to more than the {} that its disk can need; if it is intact, unpack it yourself and \
                     import the result",
                    show_size(limit)
                )));
            }
        }
        Ok((offset, self.length - offset))
    }

    /// The whole file.
    pub fn finish(self) -> io::Result<ImageFile> {
        let contents = self.contents();
        self.progress.done();
        contents
    }

    fn write(&mut self, data: &[u8]) -> io::Result<()> {
        static ZEROS: [u8; 1 << 16] = [0; 1 << 16];
        let space = rustix::fs::fstatvfs(&self.file)?;
        let reserve_bytes = (space.f_blocks.saturating_mul(space.f_frsize) / 20).min(MAX_RESERVE_BYTES);
        if space.f_bavail.saturating_mul(space.f_frsize) < reserve_bytes {
            return Err(io::Error::other("the file system is nearly full"));
        }
        for piece in data.chunks(ZEROS.len()) {
            if *piece != ZEROS[..piece.len()] {
                self.file.write_all_at(piece, self.length)?;
            }
            self.length += piece.len() as u64;
        }
        self.progress.at(0, data.len() as u64);
        self.file.set_len(self.length)
    }
}

/// Fails if a disk of at least `disk_bytes` does not fit the volume, or any volume.
pub(crate) fn check_fit(disk_bytes: u64, volume_bytes: Option<u64>) -> io::Result<()> {
    match volume_bytes {
        Some(volume_bytes) if disk_bytes > volume_bytes => Err(refused(format!(
            "it is larger than the volume ({}): resize the volume first",
            show_size(volume_bytes)
        ))),
        None if disk_bytes > MAX_VOLUME_BYTES => {
            Err(refused(format!("it is larger than the largest volume ({})", show_size(MAX_VOLUME_BYTES))))
        }
        _ => Ok(()),
    }
}

/// The largest file that an image with this beginning can need.
fn max_image_bytes(image: &ImageFile, volume_bytes: Option<u64>) -> io::Result<u64> {
    let head = image.head()?;
    let format = match format::signature(&head) {
        Signature::Image(format) => format,
        _ => ImageFormat::Raw,
    };
    let disk_bytes = header::disk_bytes(image, format)?.or(volume_bytes).unwrap_or(MAX_VOLUME_BYTES);
    check_fit(disk_bytes, volume_bytes)?;
    // Tables take far less than a quarter.
    let copy_bytes = disk_bytes + disk_bytes / 4;
    Ok(SLACK_BYTES.saturating_add(match format {
        // Each internal snapshot can hold another copy.
        ImageFormat::Qcow2 => copy_bytes.saturating_mul(1 + u64::from(u32::from_be_bytes(field(&head, 60)))),
        ImageFormat::Vhdx => copy_bytes + MAX_VHDX_BLOCK_BYTES,
        _ => copy_bytes,
    }))
}

fn no_room(folder: &std::path::Path, error: &io::Error) -> io::Error {
    io::Error::other(format!(
        "cannot unpack it into {}: {error}; set TMPDIR to another directory",
        folder.display()
    ))
}

/// What an image of any size may take for headers, logs and padding.
pub(crate) const SLACK_BYTES: u64 = 32 << 20;
const MAX_VHDX_BLOCK_BYTES: u64 = 256 << 20;
/// A twentieth of the file system stays free, but no more than this.
const MAX_RESERVE_BYTES: u64 = 1 << 30;
