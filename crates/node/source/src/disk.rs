//! An open source of either kind: what identifies it, and what counts as a bad sector.

use std::ops::Range;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use futures::future::join_all;
use sha2::{Digest, Sha256};

use crate::file::SourceFile;
use crate::lun::Lun;
use crate::{Access, Address, DESCRIBE_TIMEOUT, Description};
use gemel_base::buffer::BufferPool;
use gemel_base::partitions::{PartitionTable, partitions_end};
use gemel_base::units::BLOCK_SIZE;
use gemel_cluster::state::volume::{MAX_VOLUME_BYTES, MIN_VOLUME_BYTES};
use gemel_message::{Message, message};

pub(crate) enum Disk {
    Lun(Lun),
    File(Arc<SourceFile>),
}

/// Why an operation has failed.
pub(crate) enum Fault {
    /// The disk has answered with an error.
    Failed(Message),
    /// It must be opened and identified again.
    Lost(Message),
}

impl From<Fault> for Message {
    fn from((Fault::Failed(reason) | Fault::Lost(reason)): Fault) -> Self {
        reason
    }
}

/// Why one portal cannot be used.
struct PathFailure {
    reason: Message,
    is_answered: bool,
}

impl PathFailure {
    fn answered(reason: Message) -> Self {
        Self { reason, is_answered: true }
    }

    fn at(access: &Access, path: usize, error: Message) -> Self {
        let Address::Iscsi(address) = &access.address else { return Self::answered(error) };
        let is_answered = !error.id().is_empty() && error != crate::timed_out();
        let place = crate::address::show(&address.portals[path]);
        Self { reason: message!("source-failed-at", place, error), is_answered }
    }

    /// What an array says is worth more than a portal that is down.
    fn most_useful(failures: Vec<Self>) -> Message {
        failures
            .into_iter()
            .max_by_key(|failure| failure.is_answered)
            .map(|failure| failure.reason)
            .unwrap_or_default()
    }
}

impl Disk {
    /// Opens the first path to the disk that passes `check`. Each `attempt` begins with another portal.
    pub(crate) async fn open(
        access: &Access,
        attempt: usize,
        check: impl Fn(Description) -> Result<Description, Message>,
    ) -> Result<(Self, Description), Message> {
        let (count, mut failures) = (access.address.path_count(), Vec::new());
        for path in (0..count).map(|path| (path + attempt) % count) {
            match Self::open_path(access, path).await {
                Ok((disk, found)) => match check(found) {
                    Ok(found) => return Ok((disk, found)),
                    Err(reason) => failures.push(PathFailure::answered(reason)),
                },
                Err(failure) => failures.push(failure),
            }
        }
        Err(PathFailure::most_useful(failures))
    }

    /// Looks at the disk through all of its portals at once.
    pub(crate) async fn describe_all_paths(access: &Access) -> Result<Description, Message> {
        let describe =
            async |path| match tokio::time::timeout(DESCRIBE_TIMEOUT, Self::open_path(access, path)).await {
                Ok(opened) => opened.map(|(_, found)| found),
                Err(_) => Err(PathFailure::at(access, path, crate::timed_out())),
            };
        let (mut first, mut failures) = (None::<Description>, Vec::new());
        for (path, found) in
            join_all((0..access.address.path_count()).map(describe)).await.into_iter().enumerate()
        {
            match (found, first.as_ref().map(|first| &first.identity)) {
                (Err(failure), _) => failures.push(failure),
                (Ok(found), None) => first = Some(found),
                (Ok(found), Some(known))
                    if known.is_same_disk(&found.identity) && !known.was_written(&found.identity) => {}
                (Ok(_), Some(_)) => {
                    failures.push(PathFailure::at(access, path, message!("source-portal-differs")))
                }
            }
        }
        let Some(first) = first else { return Err(PathFailure::most_useful(failures)) };
        Ok(Description {
            unusable_portals: failures.into_iter().map(|failure| failure.reason).collect(),
            ..first
        })
    }

    async fn open_path(access: &Access, path: usize) -> Result<(Self, Description), PathFailure> {
        let opened = match &access.address {
            Address::Iscsi(address) => {
                Lun::open(access, address, &address.portals[path]).await.map(Self::Lun)
            }
            Address::Path(path) => SourceFile::open(path, &access.protected).await.map(Self::File),
        };
        let disk = opened.map_err(|error| PathFailure::at(access, path, error))?;
        let description = disk.describe().await.map_err(|error| PathFailure::at(access, path, error))?;
        Ok((disk, description))
    }

    pub(crate) async fn describe(&self) -> Result<Description, Message> {
        let mut description = match self {
            Self::Lun(lun) => lun.describe().await?,
            Self::File(file) => file.describe().await?,
        };
        let start = match self.read_twice(0..FINGERPRINT_BLOCKS).await {
            Err(Fault::Failed(_)) => return Ok(description),
            read => read?,
        };
        if start
            .chunks(BLOCK_SIZE)
            .take(2)
            .any(|block| POOL_MAGICS.iter().any(|magic| block.starts_with(magic)))
        {
            return Err(message!("source-is-own"));
        }
        if description.identity.modified.is_some()
            && IMAGE_MAGICS.iter().any(|(offset, magic)| start[*offset..].starts_with(magic))
        {
            return Err(message!("source-not-raw"));
        }
        description.partition_sector_bytes = PartitionTable::find(&start).map(|table| table.sector_bytes);
        description.partitions_end_bytes = partitions_end(&start);
        description.identity.fingerprint = Some(hex::encode(Sha256::digest(&start)));
        Ok(description)
    }

    /// Reads blocks. Many arrays answer every read with a medium error while their own disks are away, so an error stands
    /// only if it recurs between two successful reads of another place.
    pub(crate) async fn read_twice(&self, blocks: Range<u64>) -> Result<Bytes, Fault> {
        match self.read(blocks.clone()).await {
            Err(Fault::Failed(_)) => self.check_readable().await?,
            read => return read,
        }
        let read = self.read(blocks).await;
        self.check_readable().await.and(read)
    }

    /// The end of the unallocated bytes from `offset` on.
    pub(crate) async fn zeros_until(&self, offset: u64) -> Result<u64, Fault> {
        match self {
            Self::Lun(lun) => lun.zeros_until(offset).await,
            Self::File(file) => file.zeros_until(offset).await,
        }
    }

    async fn check_readable(&self) -> Result<(), Fault> {
        let last = self.size_bytes() / BLOCK_SIZE as u64 - 1;
        if self.read(last..last + 1).await.is_ok() {
            return Ok(());
        }
        self.read(last / 2..last / 2 + 1).await.map(drop).map_err(|fault| Fault::Lost(fault.into()))
    }

    async fn read(&self, blocks: Range<u64>) -> Result<Bytes, Fault> {
        static BUFFERS: LazyLock<BufferPool> = LazyLock::new(|| BufferPool::new(16 << 20));
        let (offset, buffer) = (
            blocks.start * BLOCK_SIZE as u64,
            BUFFERS.get((blocks.end - blocks.start) as usize * BLOCK_SIZE),
        );
        let length = self.size_bytes().saturating_sub(offset).min(buffer.len() as u64) as usize;
        let mut buffer = match self {
            Self::Lun(lun) => lun.read(offset, length, buffer).await?,
            Self::File(file) => file.read(offset, length, buffer).await?,
        };
        buffer[length..].fill(0);
        Ok(buffer.freeze())
    }

    fn size_bytes(&self) -> u64 {
        match self {
            Self::Lun(lun) => lun.capacity.size_bytes,
            Self::File(file) => file.size_bytes,
        }
    }
}

pub(crate) fn check_geometry(bytes: u64, sector: u32) -> Result<(), Message> {
    let is_supported = (MIN_VOLUME_BYTES..=MAX_VOLUME_BYTES).contains(&bytes) && matches!(sector, 512 | 4096);
    if is_supported { Ok(()) } else { Err(message!("source-geometry-unsupported", bytes, sector)) }
}

/// 128 KiB: the partition table, or the superblock of a file system or a volume group.
const FINGERPRINT_BLOCKS: u64 = 32;
/// Of a plain and of an encrypted disk.
const POOL_MAGICS: [&[u8]; 2] = [b"gemelSB\n", b"gemel encrypted\0"];
/// Signatures, with their offsets.
const IMAGE_MAGICS: &[(usize, &[u8])] = &[
    (0, b"QFI\xfb"), // qcow2
    (0, b"QED\0"),
    (0, b"KDMV"), // VMDK and its extents
    (0, b"COWD"),
    (0, b"\xbe\xba\xfe\xca\0\0\0\0"),
    (0, b"vhdxfile"),
    (0, b"conectix"),         // dynamic VHD
    (0, b"<<< "),             // VDI
    (0, b"WithoutFreeSpace"), // Parallels
    (0, b"WithouFreSpacExt"),
    (0, b"EVF\t\r\n\xff\0"), // EnCase
    (0, b"VMA\0"),           // Proxmox backup
    (0, b"partclone-image"), // Clonezilla
    (0, b"\0ntfsclone-image"),
    (0, b"gemelchg"),   // change stream
    (257, b"ustar"),    // tar and OVA
    (0, b"PK\x03\x04"), // zip
    (0, b"7z\xbc\xaf\x27\x1c"),
    (0, b"Rar!\x1a\x07"),
    (0, b"\x1f\x8b\x08"), // gzip
    (0, b"\xfd7zXZ\0"),
    (0, b"\x28\xb5\x2f\xfd"), // Zstandard
    (0, b"\x50\x2a\x4d\x18"), // pzstd
    (4, b"1AY&SY"),           // bzip2
    (0, b"\x04\x22\x4d\x18"), // lz4
    (0, b"\x89LZO\0"),
    (0, b"LZIP\x01"),
];
