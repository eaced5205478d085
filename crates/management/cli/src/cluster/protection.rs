//! Gives a joining node's pool the encryption and parity of the other node's, unless the administrator has chosen.

use std::path::{Path, PathBuf};

use super::args::LocalArguments;
use super::disks;
use crate::error::CliError;
use gemel_node::parity;
use gemel_peer::authority::write_secret;
use gemel_peer::joining::protection::PoolProtection;

/// The settings of the joining node's pool.
#[derive(Default)]
pub(super) struct PoolSettings {
    pub(super) key_file: Option<PathBuf>,
    pub(super) parity: Option<u8>,
    /// What the administrator must know of them.
    pub(super) notes: Vec<String>,
}

/// Chooses the settings, and creates `key_file` if it is needed. An existing file is never replaced.
pub(super) fn adopt(
    other: PoolProtection,
    local: &LocalArguments,
    key_file: PathBuf,
) -> Result<PoolSettings, CliError> {
    let mut own = PoolSettings {
        key_file: local.key_file.clone(),
        parity: disks::configured_parity(local),
        notes: Vec::new(),
    };
    let (has_pool, is_encrypted) =
        (disks::contain_pool(&local.disk), disks::contain_encrypted_pool(&local.disk));
    if own.key_file.is_none() && (other.is_encrypted || is_encrypted) {
        let path = key_file.display();
        if !is_encrypted && !key_file.exists() {
            create_key(&key_file)?;
        }
        own.notes.push(match (is_encrypted, has_pool) {
            (true, _) => format!("These disks are encrypted. Their key file must be at {path} before the service starts."),
            (false, true) => format!("The other node is encrypted, but the pool on these disks is not. New disks will be, with {path}: back it up."),
            (false, false) => format!("This node will be encrypted like the other. Back up its key file {path} now: the pool cannot be read without it."),
        });
        own.key_file = Some(key_file);
    }
    // With a second parity, the pool might not hold what the other's does.
    if !other.has_double_parity && local.parity.is_none() && own.parity == Some(2) {
        own.parity = Some(1);
        own.notes.push("This node will have single parity like the other.".to_owned());
    }
    if other.has_double_parity && !has_pool && own.parity != Some(2) {
        if own.parity.is_none() && parity::double_refusal(local.disk.len(), local.fast_disk.len()).is_none() {
            own.parity = Some(2);
            own.notes.push("This node will have double parity like the other.".to_owned());
        } else {
            own.notes.push("The other node has double parity, but this node will not.".to_owned());
        }
    }
    Ok(own)
}

/// Writes a key file with one new key (docs/manual/encryption.md).
fn create_key(path: &Path) -> Result<(), CliError> {
    let mut key = [0; 32];
    getrandom::fill(&mut key).map_err(|error| CliError::Local(format!("cannot create a key: {error}")))?;
    let text = format!("# The key of a gemel pool. Keep a backup elsewhere.\n{}\n", hex::encode(key));
    path.parent().map_or(Ok(()), std::fs::create_dir_all).map_err(|error| {
        CliError::Local(format!("cannot create the directory of {}: {error}", path.display()))
    })?;
    write_secret(path, &text).map_err(|error| CliError::Local(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_joining_node_is_protected_like_the_other_and_no_key_is_replaced() {
        let place = tempfile::tempdir().unwrap();
        let (file, disk) = (place.path().join("pool.key"), place.path().join("disk"));
        let with = |count| LocalArguments { disk: vec![disk.clone(); count], ..LocalArguments::default() };
        let own = adopt(PoolProtection::default(), &with(6), file.clone()).unwrap();
        assert_eq!((own.key_file, own.parity, own.notes.len()), (None, None, 0));

        assert_eq!(adopt(PoolProtection::default(), &with(8), file.clone()).unwrap().parity, Some(1));

        let other = PoolProtection { is_encrypted: true, has_double_parity: true };
        let own = adopt(other, &with(6), file.clone()).unwrap();
        assert_eq!((own.key_file, own.parity), (Some(file.clone()), Some(2)));
        let key = std::fs::read(&file).unwrap();
        let own = adopt(other, &with(3), file.clone()).unwrap();
        assert!(own.parity.is_none() && own.notes[1].contains("will not"));
        assert_eq!(std::fs::read(&file).unwrap(), key);

        std::fs::remove_file(&file).unwrap();
        std::fs::write(&disk, b"gemel encrypted\0").unwrap();
        let own = adopt(other, &with(6), file.clone()).unwrap();
        assert!(own.key_file.is_some() && !file.exists(), "a new key would not open these disks");
    }
}
