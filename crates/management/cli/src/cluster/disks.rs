//! Validates the disks for a new pool, and suggests unused ones.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::{FileExt, FileTypeExt};
use std::path::PathBuf;

use super::args::LocalArguments;
use super::paths::failed;
use crate::error::CliError;
use gemel_node::{parity, unused_disks};
use gemel_rpc::size::show as show_size;

/// Like [`check`] for both tiers of a pool, which must also be enough for its parity. Recommends double parity on standard
/// error if the disks call for it and no parity is chosen.
///
/// # Errors
/// [`CliError::Usage`].
pub(crate) fn check_pool(local: &LocalArguments) -> Result<(), CliError> {
    check(&[&local.disk[..], &local.fast_disk].concat())?;
    if local.parity.is_none() && parity::is_double_recommended_for(&local.disk) {
        gemel_service::terminal::notice(
            "note: double parity is recommended for these disks. Choose it with --parity 2, or with `parity = 2` under [pool] in gemeld.toml before formatting",
        );
    }
    let refusal =
        parity::double_refusal(local.disk.len(), local.fast_disk.len()).filter(|_| local.parity == Some(2));
    refusal.map_or(Ok(()), |refusal| Err(CliError::Usage(refusal.to_string())))
}

/// Checks that at least one disk is given, and that each exists and is given only once. Their contents are checked when
/// they are formatted.
///
/// # Errors
/// [`CliError::Usage`], with suggestions if no disk is given.
pub fn check(disks: &[PathBuf]) -> Result<(), CliError> {
    if disks.is_empty() {
        let unused = unused_disks();
        let unused: Vec<_> =
            unused.iter().map(|(path, size)| format!("\n    --disk {path}  # {size}")).collect();
        let proposal = match unused.is_empty() {
            true => "; no unused disks were found on this machine".to_owned(),
            false => format!("; these disks appear to be unused:{}", unused.join("")),
        };
        return Err(CliError::Usage(format!("specify the pool's disks with --disk{proposal}")));
    }
    let mut seen = BTreeSet::new();
    for disk in disks {
        let kind = fs::metadata(disk).map_err(|error| failed("find the disk", disk, &error))?.file_type();
        if !kind.is_block_device() && !kind.is_file() {
            return Err(CliError::Usage(format!("{} is neither a block device nor a file", disk.display())));
        }
        if !seen.insert(fs::canonicalize(disk).map_err(|error| failed("find the disk", disk, &error))?) {
            return Err(CliError::Usage(format!("disk {} is specified twice", disk.display())));
        }
    }
    Ok(())
}

/// Whether any of the disks belongs to a pool, encrypted or not (docs/internals/on-disk-format.md).
pub(crate) fn contain_pool(disks: &[PathBuf]) -> bool {
    contain(disks, b"gemelSB\n") || contain_encrypted_pool(disks)
}

/// Whether any of the disks is encrypted.
pub(crate) fn contain_encrypted_pool(disks: &[PathBuf]) -> bool {
    contain(disks, b"gemel encrypted\0")
}

fn contain(disks: &[PathBuf], magic: &[u8]) -> bool {
    let has_magic = |disk: &PathBuf, offset: u64| {
        let mut head = [0; 16];
        let read = fs::File::open(disk).and_then(|file| file.read_exact_at(&mut head, offset));
        read.is_ok() && head.starts_with(magic)
    };
    disks.iter().any(|disk| has_magic(disk, 0) || has_magic(disk, 512 << 10))
}

/// Makes the paths absolute. Symbolic links are not resolved, because they are the persistent names.
///
/// # Errors
/// [`CliError::Local`] if the current directory is unknown.
pub(crate) fn absolute(disks: &[PathBuf]) -> Result<Vec<PathBuf>, CliError> {
    let absolute = |disk: &PathBuf| std::path::absolute(disk).map_err(|error| failed("find", disk, &error));
    disks.iter().map(absolute).collect()
}

/// The disks to offer for selection, with their sizes: those given explicitly, and those that appear unused.
pub fn offered(named: &[PathBuf]) -> Vec<(String, String)> {
    let size =
        |path: &PathBuf| fs::metadata(path).map_or_else(|_| String::new(), |file| show_size(file.len()));
    let named = named.iter().map(|path| (path.display().to_string(), size(path)));
    named.chain(unused_disks()).collect()
}

/// The disks that appear unused, with their sizes.
fn unused_disks() -> Vec<(String, String)> {
    unused_disks::find(&[]).into_iter().map(|disk| (disk.path, show_size(disk.bytes))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disks_are_there_and_named_once() {
        let place = tempfile::tempdir().unwrap();
        let disk = place.path().join("disk");
        fs::write(&disk, "").unwrap();
        check(std::slice::from_ref(&disk)).unwrap();
        let link = place.path().join("link");
        std::os::unix::fs::symlink(&disk, &link).unwrap();
        let cases = [
            (vec![], "--disk"),
            (vec![disk.clone(), link], "specified twice"),
            (vec![place.path().to_owned()], "neither"),
            (vec![place.path().join("none")], "cannot find the disk"),
        ];
        for (disks, what) in cases {
            let error = check(&disks).unwrap_err().to_string();
            assert!(error.contains(what), "{error}");
        }
    }
}
