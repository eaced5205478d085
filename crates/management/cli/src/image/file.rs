//! An image file, and the files that it refers to. Those must be inside the image's directory: otherwise an untrusted
//! image could copy any local file into a volume.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, FileTypeExt};
use std::path::{Path, PathBuf};

use super::format::HEAD_BYTES;
use super::lock::Stamps;
use super::refused;

/// Bytes that can be read only in order.
pub type Stream = Box<dyn Read + Send>;

/// A file, a block device, or a member of an archive.
pub struct ImageFile {
    pub file: File,
    /// Where the image begins in the file.
    pub offset: u64,
    pub length: u64,
    origin: Origin,
    /// Only its first bytes tell its format, and a guest may have written those.
    is_format_guessed: bool,
}

enum Origin {
    /// A regular file, which is the only kind that can refer to other files.
    File(PathBuf, Stamps),
    Device,
    /// A part of an archive or of a temporary file.
    Part,
}

impl ImageFile {
    /// Opens a regular file or a block device, unless it is in use.
    pub fn open(path: &Path, stamps: &Stamps) -> io::Result<Self> {
        let mut file = stamps.open(path)?;
        let length = file.seek(SeekFrom::End(0))?;
        let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
        let path = folder.canonicalize()?.join(path.file_name().unwrap_or_default());
        let origin =
            if file.metadata()?.is_file() { Origin::File(path, stamps.clone()) } else { Origin::Device };
        Ok(Self { file, offset: 0, length, origin, is_format_guessed: false })
    }

    /// The same file, which may not refer to others.
    pub(crate) fn of_guessed_format(self) -> Self {
        Self { is_format_guessed: true, ..self }
    }

    /// An image inside another file.
    pub(crate) fn part_of(file: &File, offset: u64, length: u64) -> io::Result<Self> {
        Ok(Self { file: file.try_clone()?, offset, length, origin: Origin::Part, is_format_guessed: false })
    }

    /// Its directory, if it is a regular file.
    pub fn folder(&self) -> Option<&Path> {
        if let Origin::File(path, _) = &self.origin { path.parent() } else { None }
    }

    pub fn is_device(&self) -> bool {
        matches!(self.origin, Origin::Device)
    }

    /// The logical sector size, if this is a block device.
    pub fn sector_bytes(&self) -> Option<u32> {
        self.is_device().then(|| rustix::fs::ioctl_blksszget(&self.file).ok())?
    }

    /// Up to `limit` bytes from `at` on.
    pub(crate) fn bytes_at(&self, at: u64, limit: u64) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; self.length.saturating_sub(at).min(limit) as usize];
        self.file.read_exact_at(&mut bytes, self.offset + at.min(self.length))?;
        Ok(bytes)
    }

    /// The first bytes, for recognizing the format.
    pub fn head(&self) -> io::Result<Vec<u8>> {
        self.bytes_at(0, HEAD_BYTES)
    }

    /// QEMU's block device options for the image.
    pub fn options(&self) -> io::Result<serde_json::Value> {
        let by_descriptor = || format!("/proc/{}/fd/{}", std::process::id(), self.file.as_raw_fd());
        let name = match &self.origin {
            Origin::File(path, _) => path.to_str().map_or_else(by_descriptor, str::to_owned),
            Origin::Device | Origin::Part => by_descriptor(),
        };
        let driver = if self.file.metadata()?.file_type().is_block_device() { "host_device" } else { "file" };
        let file = serde_json::json!({ "driver": driver, "filename": name });
        Ok(match self.origin {
            Origin::File(..) | Origin::Device => file,
            Origin::Part => {
                let size = self.length.next_multiple_of(512);
                serde_json::json!({ "driver": "raw", "offset": self.offset, "size": size, "file": file })
            }
        })
    }

    /// Opens a file that the image refers to.
    pub(crate) fn open_referenced(&self, name: &str) -> io::Result<Self> {
        let outside = || refused(format!("it needs the file {name:?}, which is not in its directory"));
        let Origin::File(own_path, stamps) = &self.origin else {
            return Err(refused(format!("{}, because it was not read from an uncompressed file", outside())));
        };
        let folder = own_path.parent().ok_or_else(outside)?;
        // QEMU takes what comes before a colon for a protocol.
        let has_protocol = name.split('/').next().is_some_and(|first| first.contains(':'));
        let path = folder.join(name).canonicalize().map_err(|_| outside())?;
        if has_protocol || !path.starts_with(folder) || !path.is_file() {
            return Err(outside());
        }
        if self.is_format_guessed {
            return Err(io::Error::other(format!(
                "it refers to the file {name:?}, but its name does not tell its format: confirm that with --format"
            )));
        }
        Self::open(&path, stamps)
    }
}

/// Consumes the image from its start. Other parts of the same file are not affected.
impl Read for ImageFile {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.length.min(buffer.len() as u64);
        self.file.read_exact_at(&mut buffer[..count as usize], self.offset)?;
        (self.offset, self.length) = (self.offset + count, self.length - count);
        Ok(count as usize)
    }
}

/// The error for a file that ends too early.
pub fn truncated() -> io::Error {
    io::Error::other("the file is truncated")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_files_inside_the_folder_are_opened() {
        let root = tempfile::tempdir().unwrap();
        let at = |name: &str| root.path().join(name);
        std::fs::create_dir_all(at("vm/disks")).unwrap();
        for name in ["private", "vm/image", "vm/disks/base", "vm/file:base"] {
            std::fs::write(at(name), name).unwrap();
        }
        std::os::unix::fs::symlink("../private", at("vm/link")).unwrap();
        let image = ImageFile::open(&at("vm/image"), &Stamps::default()).unwrap();
        for name in ["disks/base", "./file:base", at("vm/disks/base").to_str().unwrap()] {
            assert!(image.open_referenced(name).is_ok(), "{name}");
        }
        for name in ["../private", "link", "file:base", "disks", "missing", at("private").to_str().unwrap()] {
            assert!(
                image.open_referenced(name).err().unwrap().to_string().contains("not in its directory"),
                "{name}"
            );
        }
    }
}
