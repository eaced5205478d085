//! `gemeld key` and `gemeld erase`: create, rotate and remove pool keys, and erase a pool.
//!
//! Keys can be rotated while the daemon runs, because it watches the key file. Only `erase` writes to disks, and it
//! requires the daemon to be stopped.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use clap::Subcommand;

use super::PoolKeys;
use crate::data;
use crate::data::disk_registry::DiskRegistry;
use gemel_disk::encrypted::record::{
    KeyName, RECORD_BYTES, RECORD_OFFSETS, Record, RecordError, StoredRecord,
};
use gemel_message::Message;
use gemel_node::config::Config;
use gemel_node::state_directory::StateDirectory;

/// `gemeld key`
#[derive(Debug, Subcommand)]
pub enum KeyTask {
    /// Create a file with a new key, for `pool.key_file` in the configuration. An existing file is not overwritten.
    New {
        /// The key file to create.
        path: PathBuf,
    },
    /// Add a new key at the top of the key file. A running gemeld switches to it within seconds, a stopped one at its
    /// next start. No data is rewritten.
    Change,
    /// Remove the old keys from the key file, once no disk needs them.
    Forget,
}

/// Why a command failed. The message says what to do.
type Failure = Box<dyn std::error::Error>;

/// Runs a key command. Returns the message to print.
pub fn run(task: &KeyTask, config: &Path) -> Result<String, Failure> {
    let path = match task {
        KeyTask::New { path } => {
            let keys = PoolKeys::generate()?;
            keys.create(path)?;
            return Ok(format!(
                "created {path} with key {}. The pool cannot be read without this file: back it up elsewhere now. Then \
                 add to [pool] in the configuration: key_file = \"{path}\"",
                keys.present().name(),
                path = std::path::absolute(path)?.display()
            ));
        }
        KeyTask::Change | KeyTask::Forget => {
            let config = Config::load(config)?;
            let path = config.pool.key_file.clone();
            let path = path.ok_or("pool.key_file is not set in the configuration")?;
            if matches!(task, KeyTask::Forget) {
                return forget(&config, &path);
            }
            path
        }
    };
    let keys = PoolKeys::load(&path)?.changed()?;
    keys.save(&path)?;
    Ok(format!(
        "{} has the new current key {}: back up the file elsewhere now. A running gemeld logs the event \
         `pool-key-changed` when all disks use the new key; then run: gemeld key forget",
        path.display(),
        keys.present().name()
    ))
}

fn forget(config: &Config, path: &Path) -> Result<String, Failure> {
    let keys = PoolKeys::load(path)?;
    if !keys.has_former() {
        return Ok(format!("{} has no old keys", path.display()));
    }
    let present = keys.present().name();
    // A disk that was replaced needs no key, even if the configuration still lists it.
    let pages = DiskRegistry::open(&config.state_dir)?.pages();
    for disk in pages.expected(&config.pool).into_iter().chain(pages.spares) {
        let record = record_at(&disk).map_err(|error| {
            format!(
                "cannot read disk {} ({error}), which may need an old key. If it is permanently lost, replace it with \
                 `gemel disk replace`, or run: gemel disk spare remove",
                disk.display()
            )
        })?;
        match record {
            Err(RecordError::None) => {}
            Ok(StoredRecord { record, is_in_both: true }) if record.key == present => {}
            Ok(StoredRecord { record, .. }) => return Err(still_needed(&disk, &record, present).into()),
            Err(error) => return Err(format!("disk {}: {error}", disk.display()).into()),
        }
    }
    keys.without_former().save(path)?;
    Ok(format!(
        "{} now contains only key {present}. Older backups of the file still contain the old keys: destroy them",
        path.display()
    ))
}

/// Explains why the old keys are still needed, and what to do.
fn still_needed(disk: &Path, record: &Record, present: KeyName) -> String {
    let disk = disk.display();
    if record.key == present {
        return format!(
            "one copy of the encryption header of disk {disk} is damaged or uses an old key: start gemeld, which \
             repairs it within seconds, and try again. {NO_MEMBER}"
        );
    }
    format!(
        "disk {disk} still uses key {}: start gemeld and wait for the event `pool-key-changed`. {NO_MEMBER}",
        record.key
    )
}

const NO_MEMBER: &str = "A disk that is no longer in the pool (gemel disk list) is not updated: replace it, or put \
                         the path of its replacement in pool.disks instead";

/// Erases the configured disks by destroying their data keys. `confirm` must name the cluster and the node.
pub fn erase(config: &Path, confirm: &str) -> Result<String, Failure> {
    let config = Config::load(config)?;
    let name = format!("{}/{}", config.cluster.as_str(), config.node.as_str());
    if confirm != name {
        return Err(format!(
            "this permanently destroys all data on the disks of node {}. To continue, add: --confirm {name}",
            config.node.as_str()
        )
        .into());
    }
    // Locked while erasing, so that the daemon cannot start.
    let _state = StateDirectory::open(&config.state_dir)?;
    let (erased, left) = data::erase(&config, &disks(&config)?)?;
    let done = format!("destroyed the keys of {erased} disks: their encrypted data can no longer be read");
    if left.is_empty() {
        return Ok(format!("{done}. Also destroy the key file and its backups"));
    }
    Err(format!("{done}. NOT all data was erased: {}", Message::clauses(left)).into())
}

/// All disks in the configuration and the disk registry.
fn disks(config: &Config) -> Result<Vec<PathBuf>, Message> {
    let pages = DiskRegistry::open(&config.state_dir)?.pages();
    let mut disks = config.pool.all_disks();
    for disk in pages.disks.into_iter().chain(pages.spares) {
        if !disks.contains(&disk) {
            disks.push(disk);
        }
    }
    Ok(disks)
}

/// Reads the encryption header of a disk that may be in use.
pub(crate) fn record_at(disk: &Path) -> io::Result<Result<StoredRecord, RecordError>> {
    let file = File::open(disk)?;
    let mut copies = [[0; RECORD_BYTES]; 2];
    for (copy, offset) in copies.iter_mut().zip(RECORD_OFFSETS) {
        file.read_exact_at(copy, offset)?;
    }
    Ok(StoredRecord::among(&copies.each_ref().map(|copy| &copy[..])))
}

#[cfg(test)]
mod tests {
    use super::*;
    use gemel_disk::encrypted::cipher::DataKey;

    #[test]
    fn former_keys_stay_while_one_copy_of_a_record_needs_them() {
        let place = tempfile::tempdir().unwrap();
        let [config, key_file, disk, state] =
            ["gemeld.toml", "pool.key", "disk", "state"].map(|name| place.path().join(name));
        let text = format!(
            "node = \"a\"\ncluster = \"demo\"\nstate_dir = {state:?}\n[pool]\ndisks = [{disk:?}]\nkey_file = {key_file:?}\n"
        );
        std::fs::write(&config, text).unwrap();
        let old = PoolKeys::generate().unwrap();
        let new = old.changed().unwrap();
        new.save(&key_file).unwrap();
        let file = File::create(&disk).unwrap();
        let put = |copy: usize, keys: &PoolKeys, generation| {
            let record = Record::wrap(generation, keys.present(), &DataKey::default(), [0; 12], true);
            file.write_all_at(&record.encode(), RECORD_OFFSETS[copy]).unwrap();
        };
        let forget = || run(&KeyTask::Forget, &config).map_err(|error| error.to_string());
        put(0, &old, 1);
        put(1, &old, 1);
        let refused = forget().unwrap_err();
        assert!(refused.contains("still uses key") && refused.contains("pool.disks"), "{refused}");
        put(0, &new, 2);
        let refused = forget().unwrap_err();
        assert!(refused.contains("one copy"), "{refused}");
        put(1, &new, 2);
        assert!(forget().unwrap().contains("now contains only key"));
        assert!(!PoolKeys::load(&key_file).unwrap().has_former());
    }
}
