//! A disk or an image that is open for reading only.
//!
//! An image is mapped into memory. A device is read with system calls, so that a bad sector is an error and not
//! SIGBUS. Every failure is reported as a local I/O error, so the array keeps using the rest of the disk.

use std::cell::{Cell, RefCell};
use std::fs::File;
use std::future::ready;
use std::io::{self, Seek, SeekFrom};
use std::os::unix::fs::{FileExt, FileTypeExt};
use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use memmap2::Mmap;
use rustix::fs::{FlockOperation, Mode, OFlags};
use rustix::io::Errno;

use gemel_base::buffer::AlignedBuf;
use gemel_base::units::BLOCK_SIZE;
use gemel_disk::{Disk, DiskError, DiskErrorKind, DiskFuture, DiskProperties, Operation};

/// A device or file that was opened with `O_RDONLY`. `gemeld` cannot start on it while it is open.
pub(crate) struct ReadOnlyDisk {
    file: File,
    properties: DiskProperties,
    mapping: RefCell<Option<Mmap>>,
    /// An estimate of the memory that reads have touched in the mapping.
    touched_bytes: Cell<usize>,
}

impl ReadOnlyDisk {
    /// Opens `path`. An image is mapped if `may_map` is set and its file system allows it. A disk that is in use is tried until
    /// `deadline`: a killed `gemeld` holds its disks until the kernel has completed its operations.
    pub(crate) fn open(path: &Path, may_map: bool, deadline: Instant) -> io::Result<Self> {
        loop {
            match Self::try_open(path, may_map) {
                Err(error) if error.kind() == io::ErrorKind::ResourceBusy && Instant::now() < deadline => {
                    std::thread::sleep(Duration::from_millis(20));
                }
                opened => return opened,
            }
        }
    }

    fn try_open(path: &Path, may_map: bool) -> io::Result<Self> {
        let kind = path.metadata()?.file_type();
        let flags = match kind.is_file() {
            true => OFlags::empty(),
            // Direct I/O keeps the kernel from reading ahead into bad sectors.
            false if kind.is_block_device() => OFlags::EXCL | OFlags::DIRECT,
            false => return Err(io::Error::other("it is neither a block device nor a regular file")),
        };
        let in_use =
            || io::Error::new(io::ErrorKind::ResourceBusy, "it is in use: stop gemeld, or unmount it");
        let mut file = match rustix::fs::open(path, OFlags::RDONLY | OFlags::CLOEXEC | flags, Mode::empty()) {
            Err(Errno::BUSY) => return Err(in_use()),
            opened => File::from(opened?),
        };
        // Any other error means that the file system has no locks.
        if kind.is_file()
            && rustix::fs::flock(&file, FlockOperation::NonBlockingLockShared) == Err(Errno::WOULDBLOCK)
        {
            return Err(in_use());
        }
        let size_bytes = file.seek(SeekFrom::End(0))? / BLOCK_SIZE as u64 * BLOCK_SIZE as u64;
        let path = path.display().to_string();
        let properties = DiskProperties { path, size_bytes, flush_group: None, is_encrypted: false };
        let mapping = RefCell::new((kind.is_file() && may_map).then(|| map(&file)).flatten());
        Ok(Self { file, properties, mapping, touched_bytes: Cell::new(0) })
    }

    fn fill(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        let mut mapping = self.mapping.borrow_mut();
        // Only unmapping frees the page tables, which would otherwise take 2 GiB for each TiB read.
        if self.touched_bytes.get() >= MAX_TOUCHED_BYTES {
            self.touched_bytes.set(0);
            *mapping = map(&self.file);
        }
        let Some(mapping) = &*mapping else { return self.file.read_exact_at(buffer, offset) };
        let rest = usize::try_from(offset).ok().and_then(|offset| mapping.get(offset..));
        let source = rest.and_then(|rest| rest.get(..buffer.len())).ok_or(io::ErrorKind::UnexpectedEof)?;
        buffer.copy_from_slice(source);
        self.touched_bytes.set(self.touched_bytes.get() + buffer.len().max(FAULT_AROUND_BYTES));
        Ok(())
    }

    fn error(&self, operation: Operation, errno: Errno, offset: u64, length: u64) -> DiskError {
        let (kind, path) = (DiskErrorKind::Io(errno.raw_os_error()), self.properties.path.clone());
        DiskError { kind, operation, path, offset, length }
    }
}

impl Disk for ReadOnlyDisk {
    fn properties(&self) -> &DiskProperties {
        &self.properties
    }

    fn read(&self, offset: u64, mut buffer: AlignedBuf) -> DiskFuture<AlignedBuf> {
        Box::pin(ready(match self.fill(offset, &mut buffer) {
            Ok(()) => Ok(buffer),
            Err(error) => {
                let errno = Errno::from_io_error(&error).unwrap_or(Errno::IO);
                Err(self.error(Operation::Read, errno, offset, buffer.len() as u64))
            }
        }))
    }

    fn write(&self, offset: u64, data: Vec<Bytes>) -> DiskFuture<()> {
        let length = data.iter().map(|piece| piece.len() as u64).sum();
        Box::pin(ready(Err(self.error(Operation::Write, Errno::ROFS, offset, length))))
    }

    fn flush(&self) -> DiskFuture<()> {
        Box::pin(ready(Ok(())))
    }

    fn discard(&self, offset: u64, length: u64) -> DiskFuture<()> {
        Box::pin(ready(Err(self.error(Operation::Discard, Errno::ROFS, offset, length))))
    }
}

fn map(file: &File) -> Option<Mmap> {
    // SAFETY: the mapping is read-only, and the shared lock keeps gemeld from changing the file. Bytes are only copied
    // out of it, and are verified afterwards.
    unsafe { Mmap::map(file) }.ok()
}

/// An image is mapped again after this much of it was touched.
const MAX_TOUCHED_BYTES: usize = 16 << 20;
/// Linux maps this much around each page fault.
const FAULT_AROUND_BYTES: usize = 64 << 10;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::complete;

    #[test]
    fn an_image_is_read_to_its_end_and_never_written() {
        let image = tempfile::NamedTempFile::new().unwrap();
        let bytes: Vec<u8> = (0..2 * BLOCK_SIZE + 100).map(|index| (index / 17) as u8).collect();
        std::fs::write(image.path(), &bytes).unwrap();
        for may_map in [true, false] {
            let disk = ReadOnlyDisk::open(image.path(), may_map, Instant::now()).unwrap();
            assert_eq!(disk.properties().size_bytes, 8192);
            let read = |offset| complete(disk.read(offset, AlignedBuf::zeroed(BLOCK_SIZE)));
            for _ in 0..2 * MAX_TOUCHED_BYTES / FAULT_AROUND_BYTES {
                assert!(read(4096).unwrap()[..] == bytes[4096..8192]);
            }
            assert_eq!(disk.mapping.borrow().is_some(), may_map);
            for offset in [8192, 1 << 50] {
                assert!(matches!(read(offset), Err(DiskError { kind: DiskErrorKind::Io(_), .. })));
            }
            assert!(complete(disk.write(0, vec![AlignedBuf::zeroed(BLOCK_SIZE).freeze()])).is_err());
            assert!(disk.file.write_all_at(b"x", 0).is_err());
        }
    }

    #[test]
    fn an_image_that_gemeld_has_locked_is_refused() {
        let image = tempfile::NamedTempFile::new().unwrap();
        rustix::fs::flock(image.as_file(), FlockOperation::LockExclusive).unwrap();
        assert!(
            ReadOnlyDisk::open(image.path(), true, Instant::now())
                .err()
                .unwrap()
                .to_string()
                .contains("in use")
        );
    }

    #[test]
    fn a_lock_that_is_about_to_be_released_is_awaited() {
        let image = tempfile::NamedTempFile::new().unwrap();
        let held = image.reopen().unwrap();
        rustix::fs::flock(&held, FlockOperation::LockExclusive).unwrap();
        std::thread::spawn(move || {
            std::thread::sleep(Duration::from_millis(200));
            drop(held);
        });
        ReadOnlyDisk::open(image.path(), true, Instant::now() + Duration::from_secs(60)).unwrap();
    }
}
