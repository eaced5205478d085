//! Creates a new, empty pool. Every disk is checked before the first one is written.

use std::os::unix::fs::FileTypeExt;
use std::path::Path;
use std::rc::Rc;

use futures::future::join_all;

use super::blocking::{self, block_on};
use super::discovery::open_failed;
use super::disk_changes::new_uuid;
use super::encryption::Encryption;
use gemel_array::geometry::Geometry;
use gemel_array::superblock::{LogKey, Uuid};
use gemel_array::{Array, FormatOptions, OpenError, Parity, Tier, pool_of, refuse_unless_blank};
use gemel_base::buffer::BufferPool;
use gemel_base::units::BLOCK_SIZE;
use gemel_disk::encrypted::record::DATA_START;
use gemel_disk::{Disk, Engine, OpenOptions};
use gemel_message::{Message, ToMessage, message};
use gemel_node::config::PoolConfig;
use gemel_node::parity;

/// Creates an empty pool on the configured disks, which must be blank unless `force` is set.
#[expect(clippy::disallowed_methods, reason = "the service is stopped")]
pub fn format(engine: &Engine, config: &PoolConfig, force: bool) -> Result<(), Message> {
    let refusal = parity::double_refusal(config.disks.len(), config.fast_disks.len());
    let is_double =
        config.parity.map_or_else(|| parity::default_for(&config.disks) == 2, |_| config.has_double_parity());
    if let Some(refusal) = refusal.filter(|_| is_double) {
        let given = if config.parity.is_some() { "is" } else { "defaults to" };
        return Err(Message::plain(format!("nothing was formatted: pool.parity {given} 2, but {refusal}")));
    }
    let encryption = Encryption::load(config.key_file.as_deref(), BufferPool::new(0));
    let encryption = encryption.map_err(|error| error.to_message())?;
    let (mut opened, mut unusable, mut used) = (Vec::new(), Vec::new(), Vec::<Message>::new());
    let paths = config.all_disks();
    for (index, path) in paths.iter().enumerate() {
        if let Some(other) = paths[..index].iter().find(|other| gemel_source::is_same_disk(other, path)) {
            unusable.push(message!("format-disk-twice", path = path.display(), other = other.display()));
            continue;
        }
        match gemel_disk::open(engine, path, &OpenOptions::default()) {
            Ok(disk) => {
                used.extend(block_on(engine, contents(&disk, &encryption)));
                opened.push(disk);
            }
            Err(error) => unusable.push(open_failed(&error)),
        }
    }
    if !unusable.is_empty() || (!force && !used.is_empty()) {
        let advice = if used.is_empty() { "" } else { ". To destroy the data on these disks, use --force" };
        let problems: Vec<&str> = unusable.iter().chain(&used).map(Message::as_str).collect();
        return Err(Message::plain(format!("nothing was formatted{advice}:\n  {}", problems.join("\n  "))));
    }
    let mut disks = Vec::new();
    for disk in opened {
        let disk = block_on(engine, encryption.open_new(disk, None, force));
        disks.push(disk.map_err(|refusal| refusal.to_message())?);
    }
    let pool = new_uuid().map_err(|error| error.to_message())?;
    let shape = PoolShape { has_double_parity: [is_double; 2], ..PoolShape::configured(config) };
    block_on(engine, make_pool(disks.split_at(config.disks.len()), (pool, shape), &encryption, force))?;
    used.iter().for_each(|contents| tracing::warn!("overwritten: {contents}"));
    Ok(())
}

/// Describes the contents of a disk; `None` if it is blank.
pub(super) async fn contents(disk: &Rc<dyn Disk>, encryption: &Encryption) -> Option<Message> {
    let path = disk.properties().path.clone();
    let unlocked = match encryption.open(disk.clone()).await {
        Ok(unlocked) => unlocked,
        Err(refusal) => return Some(refusal.to_message()),
    };
    // Host data in a pool may look like a signature.
    if pool_of(&unlocked).await.is_none() {
        match blocking::find_signatures(Path::new(&path)).await {
            Ok(names) if names.is_empty() => {}
            Ok(names) => return Some(message!("disk-has-signatures", path, names = names.join(", "))),
            Err(error) => return Some(message!("disk-signatures-unreadable", path, error)),
        }
    }
    match refuse_unless_blank(&unlocked).await {
        Ok(()) => None,
        Err(OpenError::NotBlank { reason, .. }) => Some(message!("pool-disk-problem", path, error = reason)),
        Err(error) => Some(error.to_message()),
    }
}

/// Removes the signatures of other software from a disk that is about to be overwritten.
pub(super) async fn wipe_signatures(path: &str) -> Result<(), Message> {
    blocking::wipe_signatures(Path::new(path))
        .await
        .map_err(|error| message!("disk-signatures-not-wiped", path, error))
}

type Disks = [Rc<dyn Disk>];

/// What a new pool takes from the configuration, or from the pool that it replaces.
#[derive(Clone, Copy)]
pub(super) struct PoolShape {
    /// The segments are no larger than the former ones, because larger ones leave less capacity.
    pub(super) max_segment_bytes: Option<u64>,
    /// By tier.
    pub(super) has_double_parity: [bool; 2],
}

impl PoolShape {
    pub(super) fn configured(config: &PoolConfig) -> Self {
        Self { max_segment_bytes: None, has_double_parity: [config.has_double_parity(); 2] }
    }
}

/// Refuses a pool beyond the size for which its memory and its restart time hold.
pub(super) fn check_size(geometry: &gemel_array::Geometry, data_disks: usize) -> Result<(), Message> {
    const MAX_BYTES: u64 = 512 << 40;
    const MAX_SEGMENTS: u32 = 1 << 25;
    let blocks = u64::from(geometry.segment_count) * u64::from(geometry.rows) * data_disks.max(1) as u64;
    let (bytes, show) = (blocks.saturating_mul(BLOCK_SIZE as u64), gemel_rpc::size::show);
    match geometry.segment_count {
        _ if bytes > MAX_BYTES => {
            Err(message!("pool-too-large", size = show(bytes), limit = show(MAX_BYTES)))
        }
        0..=MAX_SEGMENTS => Ok(()),
        _ => Err(message!("pool-segments-too-small", limit = MAX_SEGMENTS)),
    }
}

/// Creates a new, empty pool on disks from `Encryption::open_new`: those of the capacity tier, and those of the fast one.
pub(super) async fn make_pool(
    (capacity, fast): (&Disks, &Disks),
    (pool, shape): (Uuid, PoolShape),
    encryption: &Encryption,
    force: bool,
) -> Result<(), Message> {
    let Uuid(log_key) = new_uuid().map_err(|error| error.to_message())?;
    // Leave space for the encryption header, so that disks of the same size fit if the pool is encrypted later.
    let unused_bytes = if encryption.is_wanted() { 0 } else { DATA_START };
    let mut options = FormatOptions {
        overwrite_foreign: force,
        unused_bytes,
        segment_bytes: None,
        fast_disks: fast.len(),
        has_double_parity: shape.has_double_parity,
    };
    let rows = Array::plan(capacity, &options).map_err(|error| error.to_message())?.rows;
    options.segment_bytes =
        shape.max_segment_bytes.filter(|bytes| *bytes < u64::from(rows) * BLOCK_SIZE as u64);
    Array::plan_tiers(capacity, fast, &options).map_err(|error| error.to_message())?;
    // A pool that an earlier release has formatted can be recreated at any size.
    if shape.max_segment_bytes.is_none() {
        let parity = 1 + usize::from(shape.has_double_parity[0]);
        check_size(
            &Array::plan(capacity, &options).map_err(|error| error.to_message())?,
            capacity.len().saturating_sub(parity),
        )?;
    }
    let disks = &[capacity, fast].concat();
    for disk in disks.iter().filter(|_| force) {
        wipe_signatures(&disk.properties().path).await?;
    }
    let formatted = Array::format(disks, &options, pool, LogKey(log_key)).await;
    formatted.map_err(|error| error.to_message())?;
    if encryption.is_wanted() {
        discard_old_contents(disks).await;
    }
    Ok(())
}

/// Discards the old contents of block devices that support it, because unencrypted data could otherwise remain for a
/// long time. Files keep their allocation.
async fn discard_old_contents(disks: &[Rc<dyn Disk>]) {
    let discard = async |disk: &Rc<dyn Disk>| {
        let (known, first) = (disk.properties(), Geometry::RESERVED_BYTES);
        if blocking::metadata(Path::new(&known.path))
            .await
            .is_some_and(|found| found.file_type().is_block_device())
        {
            // A failed discard changes nothing. The encryption header records whether the disk was blank.
            let _ = disk.discard(first, known.size_bytes - first).await;
        }
    };
    join_all(disks.iter().map(discard)).await;
}

const _: () = assert!(
    parity::MIN_DISKS == Parity::min_disks(Tier::Capacity)
        && parity::MIN_FAST_DISKS == Parity::min_disks(Tier::Fast)
);
