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

/// Like [`check`] for both tiers of a pool, which must also be enough for its parity.
///
/// # Errors
/// [`CliError::Usage`].
pub(crate) fn check_pool(local: &LocalArguments) -> Result<(), CliError> {
    check(&[&local.disk[..], &local.fast_disk].concat())?;
    let refusal =
        parity::double_refusal(local.disk.len(), local.fast_disk.len()).filter(|_| parity_of(local) == 2);
    let advice =
        if local.parity.is_none() { ". To use single parity on these disks, add --parity 1" } else { "" };
    refusal.map_or(Ok(()), |refusal| Err(CliError::Usage(format!("{refusal}{advice}"))))
}

/// The parity that a new pool gets. Zero if none is chosen, and the disks may keep the pool that they have.
pub(crate) fn parity_of(local: &LocalArguments) -> u8 {
    local
        .parity
        .unwrap_or_else(|| if contain_pool(&local.disk) { 0 } else { parity::default_for(&local.disk) })
}

/// The parity to write to the configuration, which is only one that was chosen or is double.
pub(crate) fn configured_parity(local: &LocalArguments) -> Option<u8> {
    local.parity.or(Some(parity_of(local)).filter(|parity| *parity == 2))
}

/// The options of `gemel cluster join` for a pool with this layout.
pub(crate) fn join_options(parity: u8, has_fast_tier: bool) -> String {
    let parity = if parity > 0 { format!(" --parity {parity}") } else { String::new() };
    let fast = if has_fast_tier { " --fast-disk /dev/disk/by-id/…" } else { "" };
    format!("{parity}{fast} --disk /dev/disk/by-id/… (repeat for each disk)")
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
