//! Makes a new, empty pool. Every disk is checked before the first one is written.

use std::os::unix::fs::FileTypeExt;
use std::path::Path;
use std::rc::Rc;

use futures::future::join_all;

use super::disk_changes::new_uuid;
use super::encryption::Encryption;
use gemel_array::geometry::Geometry;
use gemel_array::superblock::{LogKey, Uuid};
use gemel_array::{Array, FormatOptions, OpenError, pool_of, refuse_unless_blank};
use gemel_base::buffer::BufferPool;
use gemel_disk::encrypted::record::DATA_START;
use gemel_disk::{Disk, Engine, OpenOptions, signature};
use gemel_node::config::PoolConfig;

/// Makes a new, empty pool of the disks of a configuration, which must be blank unless forced.
pub fn format(engine: &Engine, config: &PoolConfig, force: bool) -> Result<(), String> {
    let encryption = Encryption::load(config.key_file.as_deref(), BufferPool::new(0));
    let encryption = encryption.map_err(|error| error.to_string())?;
    let (mut opened, mut unusable, mut used) = (Vec::new(), Vec::new(), Vec::new());
    for path in &config.disks {
        match gemel_disk::open(engine, path, &OpenOptions::default()) {
            Ok(disk) => {
                used.extend(engine.block_on(contents(&disk, &encryption)));
                opened.push(disk);
            }
            Err(error) => unusable.push(format!("disk {error}")),
        }
    }
    if !unusable.is_empty() || (!force && !used.is_empty()) {
        let advice = if used.is_empty() { "" } else { ". To destroy what is on them, format with --force" };
        return Err(format!("nothing was formatted{advice}:\n  {}", [unusable, used].concat().join("\n  ")));
    }
    let mut disks = Vec::new();
    for disk in opened {
        let disk = engine.block_on(encryption.open_new(disk, None, force));
        disks.push(disk.map_err(|refusal| refusal.to_string())?);
    }
    let pool = new_uuid().map_err(|error| error.to_string())?;
    engine.block_on(make_pool(&disks, pool, &encryption, force))?;
    used.iter().for_each(|contents| tracing::warn!("overwritten: {contents}"));
    Ok(())
}

/// What is on a disk, for people; none if it is blank.
pub(super) async fn contents(disk: &Rc<dyn Disk>, encryption: &Encryption) -> Option<String> {
    let path = disk.properties().path.clone();
    let unlocked = match encryption.open(disk.clone()).await {
        Ok(unlocked) => unlocked,
        Err(refusal) => return Some(refusal.to_string()),
    };
    // What hosts wrote to a pool may look like a signature.
    if pool_of(&unlocked).await.is_none() {
        match signature::find(Path::new(&path)) {
            Ok(names) if names.is_empty() => {}
            Ok(names) => return Some(format!("disk {path}: it holds {}", names.join(", "))),
            Err(error) => return Some(format!("disk {path}: it cannot be read: {error}")),
        }
    }
    match refuse_unless_blank(&unlocked).await {
        Ok(()) => None,
        Err(OpenError::NotBlank { reason, .. }) => Some(format!("disk {path}: {reason}")),
        Err(error) => Some(error.to_string()),
    }
}

/// Removes the signatures of other software from a disk that is about to be overwritten.
pub(super) fn wipe_signatures(path: &str) -> Result<(), String> {
    signature::wipe(Path::new(path))
        .map_err(|error| format!("disk {path}: old signatures cannot be removed: {error}"))
}

/// Makes a new, empty pool of disks that were opened as new ones.
pub(super) async fn make_pool(
    disks: &[Rc<dyn Disk>],
    pool: Uuid,
    encryption: &Encryption,
    force: bool,
) -> Result<(), String> {
    let Uuid(log_key) = new_uuid().map_err(|error| error.to_string())?;
    // Disks of the same size are to fit when a pool that is in the clear becomes an encrypted one.
    let unused_bytes = if encryption.is_wanted() { 0 } else { DATA_START };
    let options = FormatOptions { overwrite_foreign: force, unused_bytes, ..FormatOptions::default() };
    Array::plan(disks, &options).map_err(|error| error.to_string())?;
    if force {
        disks.iter().try_for_each(|disk| wipe_signatures(&disk.properties().path))?;
    }
    let formatted = Array::format(disks, &options, pool, LogKey(log_key)).await;
    formatted.map_err(|error| error.to_string())?;
    if encryption.is_wanted() {
        forget_former_contents(disks).await;
    }
    Ok(())
}

/// Has devices forget what they held before, if they can: it may be in the clear where nothing is written soon. Files keep
/// the space that they have.
async fn forget_former_contents(disks: &[Rc<dyn Disk>]) {
    let is_device =
        |path: &str| std::fs::metadata(path).is_ok_and(|found| found.file_type().is_block_device());
    let devices =
        disks.iter().map(|disk| (disk, disk.properties())).filter(|(_, known)| is_device(&known.path));
    let first = Geometry::RESERVED_BYTES;
    // One that can't is as it was: whether it was blank is in its record.
    join_all(devices.map(|(disk, known)| disk.discard(first, known.size_bytes - first))).await;
}
