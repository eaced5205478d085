//! Finds this machine's unused disks, to suggest them wherever a disk has to be chosen. A disk is unused if the kernel
//! reports no partitions, holders or mounts for it. Its contents are checked only when it is added to the pool.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct UnusedDisk {
    /// Its persistent name under `/dev/disk/by-id`, if it has one, or else its device node.
    pub path: String,
    pub bytes: u64,
}

/// The unused disks, excluding those at the paths in `taken`.
pub fn find(taken: &[PathBuf]) -> Vec<UnusedDisk> {
    find_below(Path::new("/"), taken)
}

fn find_below(root: &Path, taken: &[PathBuf]) -> Vec<UnusedDisk> {
    let read = |path: &str| gemel_service::files::read_lossy(root.join(path));
    // Without these lists, no disk is known to be unused.
    let (Ok(mounts), Ok(swaps)) = (read("proc/mounts"), read("proc/swaps")) else { return Vec::new() };
    let named = mounts.lines().chain(swaps.lines()).filter_map(|line| line.split_whitespace().next());
    let named =
        named.filter(|name| name.starts_with('/')).map(|name| root.join(name.trim_start_matches('/')));
    let in_use: BTreeSet<PathBuf> =
        named.chain(taken.iter().cloned()).filter_map(|path| fs::canonicalize(path).ok()).collect();
    let Ok(devices) = fs::read_dir(root.join("sys/block")) else { return Vec::new() };
    let names = persistent_names(root);
    let mut found: Vec<_> = devices
        .flatten()
        .filter_map(|device| {
            let path = device.path();
            let sectors: u64 = read_number(&path.join("size"))?;
            // RAM disks, loop devices and device-mapper targets have no backing device.
            let is_disk = path.join("device").exists() && sectors > 0 && read_number(&path.join("ro"))? == 0;
            let has_users =
                fs::read_dir(path.join("holders")).is_ok_and(|mut holders| holders.next().is_some());
            let has_partitions =
                fs::read_dir(&path).ok()?.flatten().any(|entry| entry.path().join("partition").exists());
            let node = root.join("dev").join(device.file_name());
            let is_host_managed = fs::read_to_string(path.join("queue/zoned"))
                .is_ok_and(|model| model.trim() == "host-managed");
            if !is_disk || is_host_managed || has_users || has_partitions || in_use.contains(&node) {
                return None;
            }
            let lasting = names.iter().find(|(_, target)| *target == node).map(|(name, _)| name);
            let path = lasting.unwrap_or(&node).to_str()?.to_owned();
            Some(UnusedDisk { path, bytes: sectors * 512 })
        })
        .collect();
    found.sort();
    found
}

fn read_number(path: &Path) -> Option<u64> {
    fs::read_to_string(path).ok()?.trim().parse().ok()
}

/// The links under `/dev/disk/by-id`, sorted, with their target devices.
fn persistent_names(root: &Path) -> Vec<(PathBuf, PathBuf)> {
    let links = fs::read_dir(root.join("dev/disk/by-id")).into_iter().flatten().flatten();
    let mut names: Vec<_> =
        links.filter_map(|link| Some((link.path(), fs::canonicalize(link.path()).ok()?))).collect();
    names.sort();
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disks_that_nothing_uses_are_found_by_the_names_that_they_keep() {
        let place = tempfile::tempdir().unwrap();
        let root = fs::canonicalize(place.path()).unwrap();
        let write = |path: &str, text: &str| {
            let path = root.join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        for name in ["sda", "sdb", "sdc", "sdd", "sde", "sdf", "sdg", "loop0"] {
            write(&format!("dev/{name}"), "");
            write(&format!("sys/block/{name}/size"), "2048\n");
            write(&format!("sys/block/{name}/ro"), "0\n");
            fs::create_dir_all(root.join(format!("sys/block/{name}/holders"))).unwrap();
            if name != "loop0" {
                fs::create_dir_all(root.join(format!("sys/block/{name}/device"))).unwrap();
            }
        }
        write("sys/block/sda/sda1/partition", "1\n");
        write("sys/block/sdb/holders/dm-0", "");
        write("sys/block/sdf/queue/zoned", "none\n");
        write("sys/block/sdg/queue/zoned", "host-managed\n");
        write("proc/mounts", "");
        fs::write(root.join("proc/mounts"), b"/dev/sdc /donn\xe9es ext4 rw 0 0\nproc /proc proc rw 0 0\n")
            .unwrap();
        fs::create_dir_all(root.join("dev/disk/by-id")).unwrap();
        for (name, device) in [("ata-NEW_1", "sde"), ("wwn-0x5", "sde"), ("ata-POOL_2", "sdd")] {
            std::os::unix::fs::symlink(format!("../../{device}"), root.join("dev/disk/by-id").join(name))
                .unwrap();
        }
        let taken = [root.join("dev/disk/by-id/ata-POOL_2"), root.join("dev/disk/by-id/ata-GONE_3")];
        let disk = |path: &str| UnusedDisk { path: root.join(path).display().to_string(), bytes: 1 << 20 };
        assert_eq!(find_below(&root, &taken), [disk("dev/disk/by-id/ata-NEW_1"), disk("dev/sdf")]);
        fs::create_dir(root.join("proc/swaps")).unwrap();
        assert_eq!(find_below(&root, &taken), []);
    }
}
