//! Sorts disks into pools by their superblocks, after unlocking the encrypted ones. A disk that belongs to no pool is
//! listed with the reason, and does not stop the others.

use std::collections::BTreeMap;
use std::rc::Rc;

use serde::Serialize;

use crate::catalog;
use crate::pool::Pool;
use crate::runtime::complete;
use crate::slots::FoundDisk;
use gemel_array::superblock::Superblock;
use gemel_array::superblock::SuperblockError;
use gemel_array::{Geometry, read_superblock};
use gemel_base::buffer::BufferPool;
use gemel_base::units::BLOCK_SIZE;
use gemel_data_plane::pool_keys::PoolKeys;
use gemel_disk::Disk;
use gemel_disk::encrypted::record::RecordError;
use gemel_disk::encrypted::{EncryptedDisk, read_record};

/// The pools on a set of disks, each opened as far as possible.
pub struct Survey {
    pub(crate) pools: Vec<Pool>,
    pub(crate) other_disks: Vec<OtherDisk>,
}

/// A disk that no pool uses.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct OtherDisk {
    pub(crate) path: String,
    pub(crate) kind: OtherKind,
    pub(crate) reason: String,
}

/// Why no pool uses a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum OtherKind {
    Blank,
    Foreign,
    Damaged,
    TooNew,
    KeyMissing,
    Unreadable,
}

impl Survey {
    /// Examines `disks`, in any order. Their operations must complete at once.
    pub fn of(disks: Vec<Rc<dyn Disk>>, keys: &[PoolKeys]) -> Self {
        let buffers = BufferPool::new(KEPT_BUFFER_BYTES);
        let total_bytes = disks.iter().map(|disk| disk.properties().size_bytes).fold(0, u64::saturating_add);
        let (mut by_pool, mut other_disks) = (BTreeMap::<_, Vec<FoundDisk>>::new(), Vec::new());
        for disk in disks {
            let path = disk.properties().path.clone();
            match unlock(disk, keys, &buffers).and_then(|disk| identify(disk, total_bytes)) {
                Ok(found) => {
                    // A superblock with another log key is a host's data, and must not describe the real pool.
                    let record = &found.superblock.record;
                    by_pool.entry((record.pool, record.log_key.0)).or_default().push(found);
                }
                Err((kind, reason)) => other_disks.push(OtherDisk { path, kind, reason }),
            }
        }
        let mut pools: Vec<Pool> =
            by_pool.into_values().filter_map(|disks| Pool::open(disks, &buffers)).collect();
        pools.sort_by_key(|pool| {
            pool.record.owner.as_ref().map(|owner| (owner.cluster.clone(), owner.node.clone()))
        });
        catalog::compare_replicas(&mut pools);
        Self { pools, other_disks }
    }
}

impl OtherDisk {
    /// Whether it is not known to be blank or foreign.
    pub(crate) fn may_be_of_a_pool(&self) -> bool {
        !matches!(self.kind, OtherKind::Blank | OtherKind::Foreign)
    }

    /// Whether it is a gemel disk that another key or release could read.
    pub(crate) fn may_hold_data(&self) -> bool {
        matches!(self.kind, OtherKind::KeyMissing | OtherKind::TooNew)
    }
}

type Refusal = (OtherKind, String);

/// The disk as the array sees it: decrypted, if it is encrypted.
fn unlock(disk: Rc<dyn Disk>, keys: &[PoolKeys], buffers: &BufferPool) -> Result<Rc<dyn Disk>, Refusal> {
    let stored = match complete(read_record(&disk)) {
        Ok(Ok(stored)) => stored,
        // After a read error, the other copy may still be the superblock of an unencrypted disk.
        Ok(Err(RecordError::None)) | Err(_) => return Ok(disk),
        Ok(Err(error @ RecordError::Damaged)) => return Err((OtherKind::Damaged, error.to_string())),
        Ok(Err(error @ RecordError::NewerVersion { .. })) => {
            return Err((OtherKind::TooNew, error.to_string()));
        }
    };
    let Some(key) = keys.iter().find_map(|keys| keys.open(&stored.record)) else {
        let (needed, given) = (stored.record.key, Vec::from_iter(keys.iter().flat_map(PoolKeys::names)));
        let names = Vec::from_iter(given.iter().map(ToString::to_string)).join(", ");
        return Err(match given[..] {
            _ if given.contains(&needed) => (OtherKind::Damaged, RecordError::Damaged.to_string()),
            [] => (
                OtherKind::KeyMissing,
                format!("it is encrypted with key {needed}: give the key file with --key-file"),
            ),
            _ => (
                OtherKind::KeyMissing,
                format!("it is encrypted with key {needed}, but --key-file has only {names}"),
            ),
        });
    };
    Ok(Rc::new(EncryptedDisk::existing(disk, stored, key, buffers.clone())))
}

fn identify(disk: Rc<dyn Disk>, total_bytes: u64) -> Result<FoundDisk, Refusal> {
    let error = match complete(read_superblock(&disk)) {
        Ok(Ok((superblock, _))) if is_plausible(&superblock, total_bytes) => {
            return Ok(FoundDisk { disk, superblock });
        }
        Ok(Ok(_)) => SuperblockError::Damaged,
        Ok(Err(error)) => error,
        Err(error) => return Err((OtherKind::Unreadable, error.to_string())),
    };
    let kind = match error {
        SuperblockError::Blank => OtherKind::Blank,
        SuperblockError::Foreign => OtherKind::Foreign,
        SuperblockError::Damaged => OtherKind::Damaged,
        SuperblockError::NewerVersion { .. } => OtherKind::TooNew,
    };
    Err((kind, error.to_string()))
}

/// Whether a release could have written the superblock. The store's memory grows with the size and number of segments,
/// and the disks' own sizes do not limit these, because an image may be truncated.
fn is_plausible(superblock: &Superblock, total_bytes: u64) -> bool {
    let Geometry { rows, segment_count, .. } = superblock.record.geometry;
    u64::from(rows) * BLOCK_SIZE as u64 <= MAX_COLUMN_BYTES
        && u64::from(segment_count) <= (total_bytes / MIN_COLUMN_BYTES).max(ALWAYS_PLAUSIBLE_SEGMENTS)
        && superblock.record.generation < u64::MAX / 2
}

/// The limits of a segment's size on each disk.
const MIN_COLUMN_BYTES: u64 = 1 << 20;
const MAX_COLUMN_BYTES: u64 = 16 << 20;
const ALWAYS_PLAUSIBLE_SEGMENTS: u64 = 1 << 16;
const KEPT_BUFFER_BYTES: usize = 16 << 20;
