//! The destination of an export. A file gets its name only when it is complete, and an existing file is kept until
//! then. Only its owner can read it, from its first byte on.

use std::fs::{File, OpenOptions, Permissions};
use std::io::{self, Seek, SeekFrom, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileExt, FileTypeExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use super::format::{Compression, ImageFormat};
use super::nbd::NbdImage;
use super::program::{self, Program};
use super::{private_folder, qemu, refused};

/// An export that is being written.
pub struct Sink {
    writer: Writer,
    /// For a file: the staging directory, and the final path.
    staging: Option<(TempDir, PathBuf)>,
    /// The current offset of a stream.
    position: u64,
}

enum Writer {
    /// A new file, which may have holes.
    File(File),
    /// Standard output, a pipe or a device.
    Stream(File),
    Compressed(Program, File),
    Qemu(NbdImage),
}

impl Sink {
    /// Opens `path`, or standard output for `-`. An existing file will be replaced.
    pub fn open(
        path: &Path,
        (format, compression): (ImageFormat, Option<Compression>),
        size_bytes: u64,
    ) -> io::Result<Self> {
        let needs_qemu = !matches!(format, ImageFormat::Raw | ImageFormat::Qcow2);
        let is_stream = path == Path::new("-") || path.metadata().is_ok_and(|found| !found.is_file());
        if needs_qemu && (is_stream || compression.is_some()) {
            return Err(refused(format!(
                "a {} image can only be written to an uncompressed file",
                format.name()
            )));
        }
        let staging = (!is_stream).then(|| stage(path)).transpose()?;
        let staged = staging.as_ref().map(|(folder, target)| staged_path(folder, target));
        let writer = match (staged, compression) {
            (None, _) => {
                Writer::Stream(open_stream(path, if format == ImageFormat::Raw { size_bytes } else { 0 })?)
            }
            (Some(staged), _) if needs_qemu => {
                // QEMU keeps the mode of an existing file.
                create_private(&staged)?;
                Writer::Qemu(qemu::create(&staged, format, size_bytes)?)
            }
            (Some(staged), None) => Writer::File(create_private(&staged)?),
            (Some(staged), Some(compression)) => {
                let file = create_private(&staged)?;
                Writer::Compressed(program::compress(compression, file.try_clone()?)?, file)
            }
        };
        Ok(Self { writer, staging, position: 0 })
    }

    /// The directory of the partial file. Dropping the sink removes it.
    pub(crate) fn staging_directory(&self) -> Option<PathBuf> {
        self.staging.as_ref().map(|(folder, _)| folder.path().to_owned())
    }

    /// Writes disk data. Offsets must be ascending.
    pub(crate) fn put_at(&mut self, offset: u64, data: &[u8]) -> io::Result<()> {
        match &mut self.writer {
            Writer::File(file) => file.write_all_at(data, offset),
            Writer::Qemu(image) => image.write(offset, data),
            Writer::Stream(_) | Writer::Compressed(..) => {
                self.end_at(offset).and_then(|()| self.write_all(data))
            }
        }
    }

    /// Fills with zeros up to this disk offset.
    pub(crate) fn end_at(&mut self, offset: u64) -> io::Result<()> {
        match &self.writer {
            Writer::File(file) => file.set_len(offset),
            Writer::Qemu(_) => Ok(()),
            Writer::Stream(_) | Writer::Compressed(..) => {
                static ZEROS: [u8; 1 << 16] = [0; 1 << 16];
                while self.position < offset {
                    self.write_all(&ZEROS[..(offset - self.position).min(ZEROS.len() as u64) as usize])?;
                }
                Ok(())
            }
        }
    }

    /// Syncs the output, and renames a file to its final name.
    pub fn finish(self) -> io::Result<()> {
        match self.writer {
            Writer::File(file) => file.sync_all()?,
            Writer::Stream(file) if file.metadata()?.file_type().is_block_device() => file.sync_all()?,
            Writer::Stream(_) => {}
            Writer::Compressed(mut program, file) => program.finish(&[0]).and_then(|()| file.sync_all())?,
            Writer::Qemu(image) => image.close()?,
        }
        let Some((folder, target)) = self.staging else { return Ok(()) };
        std::fs::rename(staged_path(&folder, &target), &target)?;
        // Not every file system can sync a directory.
        let _ = target.parent().map(|parent| File::open(parent)?.sync_all());
        Ok(())
    }
}

impl Write for Sink {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let written = match &mut self.writer {
            Writer::File(file) | Writer::Stream(file) => file.write(data)?,
            Writer::Compressed(program, _) => {
                let written = program.child.stdin.as_mut().ok_or(io::ErrorKind::BrokenPipe)?.write(data);
                written.map_err(|error| program.failure(&error))?
            }
            Writer::Qemu(_) => return Err(io::ErrorKind::Unsupported.into()),
        };
        self.position += written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Stages in a directory rather than under a temporary name, because a VMDK records its own file name.
fn stage(path: &Path) -> io::Result<(TempDir, PathBuf)> {
    let target = path.canonicalize().or_else(|_| std::path::absolute(path))?;
    let parent = target.parent().ok_or(io::ErrorKind::NotFound)?;
    Ok((private_folder(parent, "gemel-export-partial-")?, target))
}

fn staged_path(folder: &TempDir, target: &Path) -> PathBuf {
    folder.path().join(target.file_name().unwrap_or_default())
}

fn create_private(path: &Path) -> io::Result<File> {
    OpenOptions::new().write(true).create_new(true).mode(PRIVATE).open(path)
}

fn open_stream(path: &Path, needed_bytes: u64) -> io::Result<File> {
    if path == Path::new("-") {
        let output = File::from(io::stdout().as_fd().try_clone_to_owned()?);
        if output.metadata()?.is_file() {
            // The shell has created it. It may be another user's, or on a file system without modes.
            let _ = output.set_permissions(Permissions::from_mode(PRIVATE));
        }
        return Ok(output);
    }
    if !path.metadata()?.file_type().is_block_device() {
        return OpenOptions::new().write(true).open(path);
    }
    // O_EXCL fails on a device that is mounted or otherwise claimed.
    let exclusive = rustix::fs::OFlags::EXCL.bits().cast_signed();
    let mut device = OpenOptions::new().write(true).custom_flags(exclusive).open(path)?;
    if device.seek(SeekFrom::End(0))? < needed_bytes {
        return Err(refused("the device is smaller than the volume"));
    }
    device.rewind()?;
    Ok(device)
}

const PRIVATE: u32 = 0o600;
