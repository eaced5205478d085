//! Decides whether a volume is formatted, and formats it.
//!
//! That no file system was found is never a reason: formatting starts only if the array says that the volume is blank. The
//! array then remembers that until the first mount, or until anything else may write. So an interrupted `mkfs` is repeated, on
//! any node, although the volume is no longer blank.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use serde_json::json;
use tonic::Status;

use super::mounts::{failed, run};
use crate::access::FileSystem;
use crate::errors::api;
use gemel_client::models::Allocation;
use gemel_client::{ApiError, Client, Method};
use gemel_initiator::{Disk, Host};

/// What the first block of a disk shows.
#[derive(Debug, PartialEq, Eq)]
enum Probe {
    /// A file system whose creation was completed.
    Complete(FileSystem),
    /// Nothing, or what an interrupted `mkfs` leaves.
    Unfinished,
    Foreign,
}

/// Returns the disk's file system, which it creates on a blank volume.
pub(super) async fn ensure(
    host: &Host,
    disk: &Disk,
    wanted: Option<FileSystem>,
) -> Result<FileSystem, Status> {
    let volume = &disk.volume;
    let has_data = || {
        Status::failed_precondition(format!(
            "volume {volume} has data, but neither ext4 nor xfs; it is left as it is"
        ))
    };
    let file_system = match probe_disk(disk).await? {
        Probe::Complete(file_system) => file_system,
        Probe::Foreign => return Err(has_data()),
        Probe::Unfinished if disk.read_only => {
            return Err(Status::failed_precondition(format!(
                "volume {volume} has no file system, and is read-only"
            )));
        }
        Probe::Unfinished => {
            let begun = set_formatting(host.client(), disk, &host.identity().host).await;
            begun
                .map_err(|error| if error.code() == "volume-not-blank" { has_data() } else { api(error) })?;
            make(disk, wanted.unwrap_or(FileSystem::Ext4)).await?
        }
    };
    finish(host.client(), disk).await?;
    match wanted.filter(|wanted| *wanted != file_system) {
        Some(wanted) => Err(Status::failed_precondition(format!(
            "volume {volume} has {}, not {}",
            file_system.name(),
            wanted.name()
        ))),
        None => Ok(file_system),
    }
}

/// Ends the formatting of a volume, before anything may store data on it.
pub(super) async fn finish(client: &Client, disk: &Disk) -> Result<(), Status> {
    if disk.read_only {
        return Ok(());
    }
    let allocation: Allocation =
        client.get(format!("volumes/{}/allocation", disk.wwid)).await.map_err(api)?;
    if allocation.formatting { set_formatting(client, disk, "").await.map_err(api) } else { Ok(()) }
}

async fn set_formatting(client: &Client, disk: &Disk, host: &str) -> Result<(), ApiError> {
    client
        .request(Method::PUT, format!("volumes/{}/formatting", disk.wwid))
        .body(json!({ "host": host }))
        .run()
        .await
}

async fn make(disk: &Disk, file_system: FileSystem) -> Result<FileSystem, Status> {
    let (volume, device) = (&disk.volume, disk.device.to_string_lossy());
    tracing::info!(volume, "formatting");
    match file_system {
        FileSystem::Ext4 => {
            run(&["mkfs.ext4", "-q", "-F", "-b", "4096", "-m", "0", "-E", "nodiscard", &device]).await?
        }
        FileSystem::Xfs => run(&["mkfs.xfs", "-q", "-f", "-K", &device]).await?,
    }
    match probe_disk(disk).await? {
        Probe::Complete(file_system) => Ok(file_system),
        _ => Err(Status::internal(format!("mkfs left no file system on volume {volume}"))),
    }
}

async fn probe_disk(disk: &Disk) -> Result<Probe, Status> {
    let device = disk.device.clone();
    let done = tokio::task::spawn_blocking(move || probe(&device)).await;
    done.unwrap_or_else(|error| Err(io::Error::other(error))).map_err(|error| failed(&disk.device, &error))
}

fn probe(device: &Path) -> io::Result<Probe> {
    let mut first = [0; BLOCK_BYTES];
    File::open(device)?.read_exact(&mut first)?;
    // mkfs.ext4 writes its superblock last. mkfs.xfs marks its own as in progress.
    Ok(match (&first[..4], first[XFS_IN_PROGRESS], &first[EXT4_MAGIC..EXT4_MAGIC + 2]) {
        (b"XFSB", 0, _) => Probe::Complete(FileSystem::Xfs),
        (b"XFSB", ..) => Probe::Unfinished,
        (.., [0x53, 0xef]) => Probe::Complete(FileSystem::Ext4),
        _ if first == [0; BLOCK_BYTES] => Probe::Unfinished,
        _ => Probe::Foreign,
    })
}

const BLOCK_BYTES: usize = 4096;
/// Offsets in the first block.
const XFS_IN_PROGRESS: usize = 126;
const EXT4_MAGIC: usize = 1080;

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use super::*;

    #[test]
    fn an_unfinished_file_system_is_none_and_a_failed_read_is_an_error() {
        let file = tempfile::NamedTempFile::new().unwrap();
        assert!(probe(file.path()).is_err());
        for (offset, bytes, found) in [
            (BLOCK_BYTES, &[1][..], Probe::Unfinished),
            (0, b"LUKS", Probe::Foreign),
            (EXT4_MAGIC, &[0x53, 0xef], Probe::Complete(FileSystem::Ext4)),
            (0, b"XFSB", Probe::Complete(FileSystem::Xfs)),
            (XFS_IN_PROGRESS, &[1], Probe::Unfinished),
        ] {
            file.as_file().write_all_at(bytes, offset as u64).unwrap();
            assert_eq!(probe(file.path()).unwrap(), found);
        }
    }
}
