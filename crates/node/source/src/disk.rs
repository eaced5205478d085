//! An open source of either kind: what identifies it, and what counts as a bad sector.

use std::ops::Range;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use sha2::{Digest, Sha256};

use crate::file::SourceFile;
use crate::lun::Lun;
use crate::{Access, Address, Description};
use gemel_base::buffer::BufferPool;
use gemel_base::units::BLOCK_SIZE;
use gemel_cluster::state::migration::SourceIdentity;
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

impl Disk {
    /// Opens the first path to the disk that passes `check`. Each `attempt` begins with another portal.
    pub(crate) async fn open(
        access: &Access,
        attempt: usize,
        check: impl Fn(&SourceIdentity) -> Result<(), Message>,
    ) -> Result<(Self, Description), Message> {
        let checked = async |disk: Result<Self, Message>| {
            let disk = disk?;
            let description = disk.describe().await?;
            check(&description.identity).map(|()| (disk, description))
        };
        let address = match &access.address {
            Address::Iscsi(address) => address,
            Address::Path(path) => {
                return checked(SourceFile::open(path, &access.protected).await.map(Self::File)).await;
            }
        };
        let (count, mut failure) = (address.portals.len(), None);
        for portal in address.portals.iter().cycle().skip(attempt % count).take(count) {
            let opened = Lun::open(access, address, portal).await;
            let place = format!("{}:{}", portal.0, portal.1);
            // What an array says is worth more than a portal that is down.
            let is_reached = opened
                .as_ref()
                .err()
                .is_none_or(|error| !error.id().is_empty() && *error != crate::timed_out());
            match checked(opened.map(Self::Lun).map_err(|error| message!("source-failed-at", place, error)))
                .await
            {
                Err(reason) if is_reached || failure.is_none() => failure = Some(reason),
                Err(_) => {}
                opened => return opened,
            }
        }
        Err(failure.unwrap_or_default())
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
            && IMAGE_MAGICS.iter().any(|magic| start.starts_with(magic))
        {
            return Err(message!("source-not-raw"));
        }
        description.partition_sector_bytes =
            [512, 4096].into_iter().find(|bytes| start[*bytes as usize..].starts_with(b"EFI PART"));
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
/// qcow2, VMDK, VHDX, dynamic VHD, VDI, gzip, xz and Zstandard.
const IMAGE_MAGICS: [&[u8]; 8] = [
    b"QFI\xfb",
    b"KDMV",
    b"vhdxfile",
    b"conectix",
    b"<<< ",
    b"\x1f\x8b\x08",
    b"\xfd7zXZ\0",
    b"\x28\xb5\x2f\xfd",
];
