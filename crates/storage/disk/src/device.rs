//! Block devices: their size, their sector size, and which of them share a cache.
//!
//! Guarantees: [`OPEN_FLAGS`] opens the device exclusively (`O_EXCL` without `O_CREAT`), which the kernel refuses while
//! it is mounted or claimed under any of its names. Partitions of one disk share its cache, so they share a flush
//! group.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;

use super::write_cache::CacheMode;

/// Flags for opening a block device, besides those common to all disks.
pub(super) const OPEN_FLAGS: i32 = libc::O_EXCL;

/// `_IO(0x12, 119)`: discards the byte range given as two 64-bit numbers (linux/fs.h).
pub(super) const BLKDISCARD: libc::Ioctl = 0x1277;

/// The size of the device in bytes.
pub(super) fn size_bytes(device: &File) -> std::io::Result<u64> {
    let mut size = 0u64;
    // SAFETY: the ioctl writes one 64-bit number.
    let result = unsafe { libc::ioctl(device.as_raw_fd(), BLKGETSIZE64, &raw mut size) };
    if result == 0 { Ok(size) } else { Err(std::io::Error::last_os_error()) }
}

/// The logical sector size, which is the unit of direct I/O.
pub(super) fn sector_bytes(device: &File) -> std::io::Result<u32> {
    Ok(rustix::fs::ioctl_blksszget(device)?)
}

/// The device's flush group: its own number, or its parent's if it is a partition.
pub(super) fn flush_group(device: &File) -> std::io::Result<u64> {
    let own = device.metadata()?.rdev();
    Ok(parent_of(own).unwrap_or(own))
}

/// How writes to the device become durable. A partition has no `queue` directory and counts as write-back, because its
/// flush must also cover the other partitions of its disk.
pub(super) fn cache_mode(device: &File) -> CacheMode {
    let is = |name: &str, value: &str| {
        device.metadata().is_ok_and(|found| queue_attribute(found.rdev(), name).as_deref() == Some(value))
    };
    if is("write_cache", "write through") {
        CacheMode::WriteThrough
    } else if is("fua", "1") {
        CacheMode::ForcedUnitAccess
    } else if is("write_cache", "write back") {
        CacheMode::OwnWriteBack
    } else {
        CacheMode::WriteBack
    }
}

fn queue_attribute(device: u64, name: &str) -> Option<String> {
    let entry = format!("/sys/dev/block/{}:{}/queue/{name}", libc::major(device), libc::minor(device));
    Some(std::fs::read_to_string(entry).ok()?.trim().to_owned())
}

/// Whether the kernel says that the block device at `path` has rotating media. False for a file.
pub fn is_rotational(path: &Path) -> bool {
    disk_attribute(path, "rotational").as_deref() == Some("1")
}

/// Whether the block device at `path` accepts writes only in sequence within each zone, as a host-managed SMR disk or a
/// zoned SSD does. Superblocks and repairs are written in place.
pub(super) fn is_host_managed(path: &Path) -> bool {
    disk_attribute(path, "zoned").as_deref() == Some("host-managed")
}

/// A queue attribute of the block device at `path`, or of the disk that it is a partition of.
fn disk_attribute(path: &Path, name: &str) -> Option<String> {
    let device = std::fs::metadata(path).ok().filter(|found| found.file_type().is_block_device())?.rdev();
    queue_attribute(parent_of(device).unwrap_or(device), name)
}

/// The disk that contains a partition, according to sysfs; `None` for a whole disk.
fn parent_of(device: u64) -> Option<u64> {
    let entry = format!("/sys/dev/block/{}:{}", libc::major(device), libc::minor(device));
    if !Path::new(&entry).join("partition").exists() {
        return None;
    }
    // The entry is a link to .../block/DISK/PARTITION.
    let numbers = std::fs::read_to_string(std::fs::canonicalize(entry).ok()?.parent()?.join("dev")).ok()?;
    let (major, minor) = numbers.trim().split_once(':')?;
    Some(libc::makedev(major.parse().ok()?, minor.parse().ok()?))
}

/// `_IOR(0x12, 114, size_t)`: size of a block device in bytes (linux/fs.h).
const BLKGETSIZE64: libc::Ioctl = 0x8008_1272;
