//! `gemeld key` and `gemeld erase`: the key file of a pool is made, changed and tidied up, and a pool is destroyed.
//!
//! Keys are changed while the daemon runs, which follows the file; nothing here writes to a disk but `erase`, for which it
//! has to be stopped.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use clap::Subcommand;

use super::PoolKeys;
use crate::data;
use crate::data::disk_book::DiskBook;
use gemel_disk::encrypted::record::{Found, KeyName, RECORD_BYTES, RECORD_OFFSETS, Record, RecordError};
use gemel_node::config::Config;
use gemel_node::state_directory::StateDirectory;

/// `gemeld key`
#[derive(Debug, Subcommand)]
pub enum KeyTask {
    /// Make a file with a new key, for `pool.key_file` in the configuration. One that is there is left alone.
    New {
        /// The file.
        path: PathBuf,
    },
    /// Put a new key in front of the key file. A gemeld that runs takes it within seconds, else at its next start; no data is
    /// written again.
    Change,
    /// Take the former keys out of the key file, once no disk needs them any more.
    Forget,
}

/// Why something was not done. The text says what to do.
type Failure = Box<dyn std::error::Error>;

/// Does something with a key file, and says what was done.
pub fn run(task: &KeyTask, config: &Path) -> Result<String, Failure> {
    let path = match task {
        KeyTask::New { path } => {
            let keys = PoolKeys::generate()?;
            keys.create(path)?;
            return Ok(format!(
                "{path} has key {}. Without this file nobody reads the pool: keep a copy elsewhere, now. Then, in [pool] of the \
                 configuration: key_file = \"{path}\"",
                keys.present().name(),
                path = std::path::absolute(path)?.display()
            ));
        }
        KeyTask::Change | KeyTask::Forget => {
            let config = Config::load(config)?;
            let path = config.pool.key_file.clone();
            let path = path.ok_or("the configuration names no key file: pool.key_file")?;
            if matches!(task, KeyTask::Forget) {
                return forget(&config, &path);
            }
            path
        }
    };
    let keys = PoolKeys::load(&path)?.changed()?;
    keys.save(&path)?;
    Ok(format!(
        "{} has the new key {} in front: keep a copy elsewhere, now. A gemeld that runs says `pool-key-changed` in its events \
         when all disks are under it; then: gemeld key forget",
        path.display(),
        keys.present().name()
    ))
}

fn forget(config: &Config, path: &Path) -> Result<String, Failure> {
    let keys = PoolKeys::load(path)?;
    if !keys.has_former() {
        return Ok(format!("{} has no former keys", path.display()));
    }
    let present = keys.present().name();
    for disk in disks(config)? {
        let record = record_at(&disk).map_err(|error| {
            format!(
                "disk {} can't be looked at ({error}), and may need a former key. When it is gone for good, write the disk that took \
                 its place into pool.disks instead, or: gemel disk spare remove",
                disk.display()
            )
        })?;
        match record {
            Err(RecordError::None) => {}
            Ok(Found { record, is_in_both: true }) if record.key == present => {}
            Ok(Found { record, .. }) => return Err(still_needed(&disk, &record, present).into()),
            Err(error) => return Err(format!("disk {}: {error}", disk.display()).into()),
        }
    }
    keys.without_former().save(path)?;
    Ok(format!(
        "{} has key {present} alone now. Former keys are in older copies of it: destroy them",
        path.display()
    ))
}

/// Why the former keys have to stay, and what helps.
fn still_needed(disk: &Path, record: &Record, present: KeyName) -> String {
    let disk = disk.display();
    if record.key == present {
        return format!(
            "one copy of the record of disk {disk} is damaged or under a former key: start gemeld, which mends that within \
             seconds, and try again. {NO_MEMBER}"
        );
    }
    format!(
        "disk {disk} is still under key {}: start gemeld, and wait for the event `pool-key-changed`. {NO_MEMBER}",
        record.key
    )
}

const NO_MEMBER: &str = "A disk that is no member of the pool any more (gemel disk list) stays as it is: replace it, or write the \
                         disk that took its place into pool.disks instead";

/// Destroys what the disks of a configuration say, by destroying the keys of their data. `confirm` has to name cluster and node.
pub fn erase(config: &Path, confirm: &str) -> Result<String, Failure> {
    let config = Config::load(config)?;
    let name = format!("{}/{}", config.cluster.as_str(), config.node.as_str());
    if confirm != name {
        return Err(format!(
            "this destroys all data on the disks of node {}, for good. If that is what you want: --confirm {name}",
            config.node.as_str()
        )
        .into());
    }
    // Held meanwhile: the daemon must not start in the middle of it.
    let _state = StateDirectory::open(&config.state_dir)?;
    let (erased, left) = data::erase(&config, &disks(&config)?)?;
    let done =
        format!("the keys of {erased} disks are destroyed: nobody reads any more what was encrypted on them");
    if left.is_empty() {
        return Ok(format!("{done}. Destroy the key file and its copies, too"));
    }
    Err(format!("{done}. NOT everything is gone: {}", left.join("; ")).into())
}

/// All disks that a node knows.
fn disks(config: &Config) -> Result<Vec<PathBuf>, String> {
    let pages = DiskBook::open(&config.state_dir)?.pages();
    let mut disks = config.pool.disks.clone();
    for disk in pages.disks.into_iter().chain(pages.spares) {
        if !disks.contains(&disk) {
            disks.push(disk);
        }
    }
    Ok(disks)
}

/// The record of a disk that may be in use.
pub(crate) fn record_at(disk: &Path) -> io::Result<Result<Found, RecordError>> {
    let file = File::open(disk)?;
    let mut copies = [[0; RECORD_BYTES]; 2];
    for (copy, offset) in copies.iter_mut().zip(RECORD_OFFSETS) {
        file.read_exact_at(copy, offset)?;
    }
    Ok(Found::among(&copies.each_ref().map(|copy| &copy[..])))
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
        assert!(refused.contains("still under key") && refused.contains("pool.disks"), "{refused}");
        put(0, &new, 2);
        let refused = forget().unwrap_err();
        assert!(refused.contains("one copy"), "{refused}");
        put(1, &new, 2);
        assert!(forget().unwrap().contains("alone now"));
        assert!(!PoolKeys::load(&key_file).unwrap().has_former());
    }
}
