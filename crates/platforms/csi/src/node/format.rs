//! Decides whether a volume is formatted, and formats it.
//!
//! That no file system was found is never a reason: formatting starts only if the array says that the volume is blank. It
//! first writes a marker, and removes that before the first mount. So an interrupted `mkfs` is recognized and repeated, on any
//! node, although the volume is no longer blank.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use tonic::Status;

use super::mounts::{failed, run};
use crate::access::FileSystem;
use crate::errors::api;
use gemel_client::Client;
use gemel_client::models::Allocation;
use gemel_initiator::Disk;

/// What was read from a disk.
#[derive(Debug, PartialEq, Eq)]
struct Probe {
    /// A file system whose creation was completed.
    file_system: Option<FileSystem>,
    /// The offsets that have the marker.
    markers: Vec<u64>,
}

/// Returns the disk's file system, which it creates on a blank volume.
pub(super) async fn ensure(
    client: &Client,
    disk: &Disk,
    wanted: Option<FileSystem>,
) -> Result<FileSystem, Status> {
    let volume = &disk.volume;
    let mut found = on_disk(disk, probe).await?;
    if found.file_system.is_none() {
        if disk.read_only {
            return Err(Status::failed_precondition(format!(
                "volume {volume} has no file system, and is read-only"
            )));
        }
        if found.markers.is_empty() {
            let allocation: Allocation =
                client.get(format!("volumes/{}/allocation", disk.wwid)).await.map_err(api)?;
            if !allocation.blank {
                return Err(Status::failed_precondition(format!(
                    "volume {volume} has data, but neither ext4 nor xfs; it is left as it is"
                )));
            }
        }
        on_disk(disk, |device, size, marker| write_blocks(device, offsets(size), marker)).await?;
        tracing::info!(volume, "formatting");
        let device = disk.device.to_string_lossy();
        // A discard would remove the markers.
        match wanted.unwrap_or(FileSystem::Ext4) {
            FileSystem::Ext4 => {
                run(&["mkfs.ext4", "-q", "-F", "-b", "4096", "-m", "0", "-E", "nodiscard", &device]).await?
            }
            FileSystem::Xfs => run(&["mkfs.xfs", "-q", "-f", "-K", &device]).await?,
        }
        found = on_disk(disk, probe).await?;
    }
    let Probe { file_system, markers } = found;
    let file_system = file_system
        .ok_or_else(|| Status::internal(format!("mkfs left no file system on volume {volume}")))?;
    if !markers.is_empty() && !disk.read_only {
        on_disk(disk, move |device, _, _| write_blocks(device, markers, &[0; BLOCK_BYTES])).await?;
    }
    match wanted.filter(|wanted| *wanted != file_system) {
        Some(wanted) => Err(Status::failed_precondition(format!(
            "volume {volume} has {}, not {}",
            file_system.name(),
            wanted.name()
        ))),
        None => Ok(file_system),
    }
}

/// Removes the markers before the volume is used as a raw disk, whose data they would not describe.
pub(super) async fn abandon(disk: &Disk) -> Result<(), Status> {
    let clear = |device: &Path, size, marker: &[u8]| match probe(device, size, marker)?.markers {
        markers if markers.is_empty() => Ok(()),
        markers => write_blocks(device, markers, &[0; BLOCK_BYTES]),
    };
    if disk.read_only { Ok(()) } else { on_disk(disk, clear).await }
}

/// Runs blocking I/O, which gets the device, its size and its marker.
async fn on_disk<T: Send + 'static>(
    disk: &Disk,
    work: impl FnOnce(&Path, u64, &[u8]) -> io::Result<T> + Send + 'static,
) -> Result<T, Status> {
    let (device, size_bytes, marker) = (disk.device.clone(), disk.size_bytes, marker(&disk.wwid));
    let done = tokio::task::spawn_blocking(move || work(&device, size_bytes, &marker)).await;
    done.unwrap_or_else(|error| Err(io::Error::other(error))).map_err(|error| failed(&disk.device, &error))
}

fn probe(device: &Path, size_bytes: u64, marker: &[u8]) -> io::Result<Probe> {
    let file = File::open(device)?;
    let read = |offset| {
        let mut block = [0; BLOCK_BYTES];
        file.read_exact_at(&mut block, offset).map(|()| block)
    };
    let first = read(0)?;
    // mkfs.ext4 writes its superblock last. mkfs.xfs marks its own as in progress.
    let file_system = match (&first[..4], first[XFS_IN_PROGRESS], &first[EXT4_MAGIC..EXT4_MAGIC + 2]) {
        (b"XFSB", 0, _) => Some(FileSystem::Xfs),
        (b"XFSB", ..) => None,
        (.., [0x53, 0xef]) => Some(FileSystem::Ext4),
        _ => None,
    };
    // An interrupted mkfs leaves nothing else in the first block, so something has used the volume since.
    if file_system.is_none() && !first.starts_with(b"XFSB") && first != [0; BLOCK_BYTES] {
        return Ok(Probe { file_system, markers: Vec::new() });
    }
    let mut markers = Vec::new();
    for offset in offsets(size_bytes) {
        markers.extend((read(offset)? == marker).then_some(offset));
    }
    Ok(Probe { file_system, markers })
}

fn write_blocks(device: &Path, offsets: impl IntoIterator<Item = u64>, block: &[u8]) -> io::Result<()> {
    let file = File::options().write(true).open(device)?;
    offsets.into_iter().try_for_each(|offset| file.write_all_at(block, offset))?;
    file.sync_all()
}

/// Where the markers go. `mkfs` may overwrite some of them, depending on the size.
fn offsets(size_bytes: u64) -> impl Iterator<Item = u64> {
    [7 << 20, 13 << 20, 100 << 20].into_iter().filter(move |offset| *offset < size_bytes)
}

/// It names the volume, so that it means nothing in a copy.
fn marker(wwid: &str) -> Vec<u8> {
    let mut block = format!("gemel-csi is formatting the blank volume {wwid}\n").into_bytes();
    block.resize(BLOCK_BYTES, 0);
    block
}

const BLOCK_BYTES: usize = 4096;
/// Offsets in the first block.
const XFS_IN_PROGRESS: usize = 126;
const EXT4_MAGIC: usize = 1080;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unfinished_file_system_is_none_and_a_failed_read_is_an_error() {
        let (file, size, own) = (tempfile::NamedTempFile::new().unwrap(), 16 << 20, marker("36a"));
        assert!(probe(file.path(), size, &own).is_err());
        file.as_file().set_len(size).unwrap();
        write_blocks(file.path(), offsets(size), &own).unwrap();
        assert_eq!(
            probe(file.path(), size, &marker("36b")).unwrap(),
            Probe { file_system: None, markers: vec![] }
        );
        for (offset, bytes, file_system) in [
            (EXT4_MAGIC, &[0x53, 0xef][..], Some(FileSystem::Ext4)),
            (0, b"XFSB", Some(FileSystem::Xfs)),
            (XFS_IN_PROGRESS, &[1], None),
        ] {
            write_blocks(file.path(), [offset as u64], bytes).unwrap();
            assert_eq!(
                probe(file.path(), size, &own).unwrap(),
                Probe { file_system, markers: vec![7 << 20, 13 << 20] }
            );
        }
        write_blocks(file.path(), [0], b"LUKS").unwrap();
        write_blocks(file.path(), [EXT4_MAGIC as u64], &[0, 0]).unwrap();
        assert_eq!(probe(file.path(), size, &own).unwrap(), Probe { file_system: None, markers: vec![] });
    }
}
