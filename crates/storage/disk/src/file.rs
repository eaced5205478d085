//! File-backed disks: creating them, and deciding whether one flush covers several.
//!
//! **Flush groups.** On a journalling file system, a direct overwrite of an already written block changes no metadata.
//! An fdatasync then only has to flush the device's cache, and that flush is the same for every file of the file
//! system. Files on one ext4 or XFS therefore share a flush group, identified by the file system's device number, if
//! and only if:
//! - all their blocks are written: no holes, no preallocated but unwritten extents, nothing shared with a reflinked
//!   copy. Writing such a block changes the file's extents, and only the file's own fdatasync makes that durable;
//! - the file was synced after that, which opening it does;
//! - direct I/O works. Otherwise the data may be in the page cache, which only the file's own sync writes out.
//!
//! Measured (`benchmarks/benches/disk.rs`; ext4, virtual disk, busy machine; medians): writing 4 KiB to each of four files takes
//! 145 us and 80 us of CPU with one flush, and 216 us and 150 us of CPU with four.
//!
//! Discards are ignored for a file in a group, so that it stays fully written. The administrator must not defragment or
//! reflink a disk's file while it is in use.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use gemel_base::buffer::AlignedBuf;
use gemel_base::units::BLOCK_SIZE;

/// How space is allocated for a new file-backed disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Allocation {
    /// On demand. The file system may run out of space later.
    Sparse,
    /// In advance, by writing zeros: never runs out of space and flushes faster, but is slow to create.
    Preallocated,
}

/// Creates a new file-backed disk of `size_bytes`, a multiple of 4096. Nothing is left behind after an error.
pub fn create(path: &Path, size_bytes: u64, allocation: Allocation) -> io::Result<()> {
    assert!(size_bytes.is_multiple_of(BLOCK_SIZE as u64) && size_bytes > 0, "a disk is whole blocks");
    let file = File::create_new(path)?;
    let filled = match allocation {
        Allocation::Sparse => file.set_len(size_bytes),
        Allocation::Preallocated => preallocate(&file, size_bytes),
    };
    let synced = filled.and_then(|()| {
        file.sync_all()?;
        // The directory entry must be durable as well.
        let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty());
        File::open(directory.unwrap_or(Path::new("."))).and_then(|parent| parent.sync_all())
    });
    if synced.is_err() {
        // The first error is the one to report.
        let _ = std::fs::remove_file(path);
    }
    synced
}

/// The free bytes available to ordinary files under `directory`.
///
/// # Errors
/// If the file system cannot be queried.
pub fn available_bytes(directory: &Path) -> io::Result<u64> {
    let space = rustix::fs::statvfs(directory)?;
    Ok(space.f_bavail.saturating_mul(space.f_frsize))
}

/// The flush group of a file of `size_bytes`, if it has one (see the module documentation).
pub(super) fn flush_group(file: &File, size_bytes: u64) -> io::Result<Option<u64>> {
    if !has_shared_flushes(file)? {
        return Ok(None);
    }
    file.sync_all()?;
    let written = is_fully_written(file, size_bytes)?;
    Ok(if written { Some(file.metadata()?.dev()) } else { None })
}

fn preallocate(file: &File, size_bytes: u64) -> io::Result<()> {
    let space = rustix::fs::fstatvfs(file)?;
    if space.f_bavail.saturating_mul(space.f_frsize) < size_bytes {
        return Err(io::ErrorKind::StorageFull.into());
    }
    // Reserving first keeps the extents large. Not every file system can.
    match rustix::fs::fallocate(file, rustix::fs::FallocateFlags::empty(), 0, size_bytes) {
        Ok(()) | Err(rustix::io::Errno::OPNOTSUPP | rustix::io::Errno::NOSYS) => {}
        Err(error) => return Err(error.into()),
    }
    let zeros = AlignedBuf::zeroed(FILL_BYTES);
    let mut offset = 0;
    while offset < size_bytes {
        let length = usize::try_from(size_bytes - offset).unwrap_or(FILL_BYTES).min(FILL_BYTES);
        file.write_all_at(&zeros[..length], offset)?;
        offset += length as u64;
    }
    Ok(())
}

/// Whether the file system is known to flush its whole device when any file is synced.
fn has_shared_flushes(file: &File) -> io::Result<bool> {
    let magic = file_system(file)?.f_type;
    Ok(magic == libc::EXT4_SUPER_MAGIC || (magic == libc::XFS_SUPER_MAGIC && !is_realtime(file)?))
}

/// The size of a file or a device, and whether it is a file. A remote file system answers from its cache, so this does not block.
pub(super) fn cached_size(mut file: &std::fs::File) -> std::io::Result<(u64, bool)> {
    use rustix::fs::{AtFlags, FileType, StatxFlags, statx};
    use std::io::Seek;
    let found =
        statx(file, "", AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC, StatxFlags::TYPE | StatxFlags::SIZE)?;
    match FileType::from_raw_mode(found.stx_mode.into()) {
        FileType::RegularFile => Ok((found.stx_size, true)),
        // All I/O has explicit offsets.
        _ => Ok((file.seek(std::io::SeekFrom::End(0))?, false)),
    }
}

/// Whether io_uring may block the thread that submits a transfer. It tries files that can be polled on that thread, and
/// FUSE then waits for its server.
pub(super) fn may_block_submission(file: &File) -> bool {
    file_system(file).is_ok_and(|system| system.f_type == libc::FUSE_SUPER_MAGIC)
}

fn file_system(file: &File) -> io::Result<libc::statfs64> {
    let mut system = std::mem::MaybeUninit::<libc::statfs64>::uninit();
    // SAFETY: the call fills one statfs, for which there is room.
    if unsafe { libc::fstatfs64(file.as_raw_fd(), system.as_mut_ptr()) } != 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the call succeeded and has filled it.
    Ok(unsafe { system.assume_init() })
}

/// Whether an XFS file keeps its data on the realtime device, which syncing another file does not flush.
fn is_realtime(file: &File) -> io::Result<bool> {
    // struct fsxattr (linux/fs.h): 28 bytes that start with the flags.
    let mut attributes = [0u32; 7];
    // SAFETY: the ioctl fills 28 bytes, for which there is room.
    let result = unsafe { libc::ioctl(file.as_raw_fd(), FS_IOC_FSGETXATTR, attributes.as_mut_ptr()) };
    if result != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(attributes[0] & FS_XFLAG_REALTIME != 0)
}

/// Whether every byte below `size_bytes` is in a written extent that no other file shares.
fn is_fully_written(file: &File, size_bytes: u64) -> io::Result<bool> {
    let mut covered = 0;
    while covered < size_bytes {
        let mut request = ExtentRequest::new(covered, size_bytes - covered);
        // SAFETY: the ioctl reads the header and fills at most `capacity` extents after it, for which there is room.
        let result = unsafe { libc::ioctl(file.as_raw_fd(), FS_IOC_FIEMAP, &raw mut request) };
        if result != 0 {
            let error = io::Error::last_os_error();
            return match error.raw_os_error() {
                Some(libc::EOPNOTSUPP | libc::ENOTTY) => Ok(false),
                _ => Err(error),
            };
        }
        let count = usize::try_from(request.mapped).unwrap_or(0).min(EXTENTS);
        if count == 0 {
            return Ok(false);
        }
        for extent in &request.extents[..count] {
            if extent.logical > covered || extent.flags & !FIEMAP_EXTENT_PLAIN != 0 {
                return Ok(false);
            }
            covered = covered.max(extent.logical.saturating_add(extent.length));
        }
    }
    Ok(true)
}

/// `struct fiemap` with room for extents (linux/fiemap.h).
#[repr(C)]
struct ExtentRequest {
    start: u64,
    length: u64,
    flags: u32,
    mapped: u32,
    capacity: u32,
    reserved: u32,
    extents: [Extent; EXTENTS],
}

impl ExtentRequest {
    fn new(start: u64, length: u64) -> Self {
        Self {
            start,
            length,
            flags: FIEMAP_FLAG_SYNC,
            mapped: 0,
            capacity: EXTENTS as u32,
            reserved: 0,
            extents: [Extent::default(); EXTENTS],
        }
    }
}

/// `struct fiemap_extent` (linux/fiemap.h).
#[repr(C)]
#[derive(Clone, Copy, Default)]
struct Extent {
    logical: u64,
    physical: u64,
    length: u64,
    reserved_64: [u64; 2],
    flags: u32,
    reserved: [u32; 3],
}

const _: () = assert!(size_of::<Extent>() == 56 && size_of::<ExtentRequest>() == 32 + EXTENTS * 56);

/// Extents requested per call.
const EXTENTS: usize = 128;

/// `_IOWR('f', 11, struct fiemap)`.
const FS_IOC_FIEMAP: libc::Ioctl = 0xc020_660b;

/// Write out delayed allocations first.
const FIEMAP_FLAG_SYNC: u32 = 1;

/// The flags allowed on a plain, written, unshared extent: last and merged. Any other (unknown, delayed, encoded,
/// inline, unwritten, shared) disqualifies the file.
const FIEMAP_EXTENT_PLAIN: u32 = 0x1 | 0x1000;

/// `_IOR('X', 31, struct fsxattr)`.
const FS_IOC_FSGETXATTR: libc::Ioctl = 0x801c_581f;
const FS_XFLAG_REALTIME: u32 = 1;

/// Bytes written at a time into a new file.
const FILL_BYTES: usize = 1 << 20;
