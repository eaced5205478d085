//! `gemel disk locate`: how to find a disk physically.

use super::error::CliError;
use gemel_rpc::json::name;
use gemel_rpc::management::{Disk, DiskState};

/// Finds a disk by its ID, path or slot.
pub fn find<'a>(disks: &'a [Disk], wanted: &str, node: Option<&str>) -> Result<&'a Disk, CliError> {
    let is_it = |disk: &&Disk| node.is_none_or(|node| disk.node == node) && disk.is_called(wanted);
    let found: Vec<&Disk> = disks.iter().filter(is_it).collect();
    match found.as_slice() {
        [disk] => Ok(disk),
        // A disk that is to replace a working one has the same slot, and follows it.
        [old, new] if old.slot.is_some() && (&old.node, old.slot) == (&new.node, new.slot) => Ok(old),
        [] => Err(CliError::Usage(format!("disk {wanted} not found: see `gemel disk list`"))),
        [first, ..] if found.iter().all(|disk| disk.node == first.node) => {
            Err(CliError::Usage(format!("{wanted} matches several disks: specify the disk by its ID")))
        }
        _ => Err(CliError::Usage(format!("both nodes have a disk {wanted}: specify the node with --node"))),
    }
}

/// Instructions for finding the disk.
pub fn text(disk: &Disk) -> String {
    let Disk { id, node, path, .. } = disk;
    let state = name::<DiskState>(disk.state);
    let slot = disk.slot.map_or_else(String::new, |slot| format!(", slot {slot}"));
    let mut text = format!("disk {id} of node {node}{slot}: {state}\n");
    if path.is_empty() {
        text.push_str(
            "  The disk is missing and its last path is unknown. Look for the disk that is not listed by:\n",
        );
        text.push_str("  gemel disk list\n");
        return text;
    }
    let is_there = !matches!(disk.state(), DiskState::Missing);
    text.push_str(&format!("  {}   {path}\n", if is_there { "path" } else { "last path" }));
    if path.starts_with("/dev/disk/by-id/") {
        text.push_str("  The path ends with the serial number printed on the disk's label.\n");
    } else if is_there && path.starts_with("/dev/") {
        text.push_str(&format!(
            "  To show the serial number on its label, run on node {node}: smartctl -i {path}\n"
        ));
    }
    if is_there && path.starts_with("/dev/") {
        text.push_str(&format!(
            "  To turn on its locate LED, run on node {node}: ledctl locate={path} (locate_off={path} turns it off)\n  \
             If the enclosure has none, make the activity LED blink: dd if={path} of=/dev/null bs=1M count=20000\n"
        ));
    } else if !is_there {
        text.push_str("  The disk is missing: look for a dark LED or an empty bay.\n");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disk(node: &str, place: u32, path: &str, state: DiskState) -> Disk {
        let id = format!("{node}-{place}");
        Disk {
            id,
            node: node.into(),
            slot: Some(place),
            path: path.into(),
            state: state.into(),
            ..Disk::default()
        }
    }

    #[test]
    fn a_disk_is_found_by_what_the_list_shows() {
        let disks = [
            disk("a", 0, "/dev/sdb", DiskState::Ok),
            disk("a", 1, "/dev/sdc", DiskState::Ok),
            disk("b", 0, "/dev/sdb", DiskState::Ok),
        ];
        for wanted in ["a-1", "/dev/sdc", "1"] {
            assert_eq!(find(&disks, wanted, None).unwrap().id, "a-1");
        }
        assert!(find(&disks, "0", None).unwrap_err().to_string().contains("--node"));
        assert_eq!(find(&disks, "0", Some("b")).unwrap().id, "b-0");
        assert!(find(&disks, "7", None).unwrap_err().to_string().contains("disk 7 not found"));
    }

    #[test]
    fn the_text_says_what_to_look_for() {
        let there = text(&disk("a", 1, "/dev/disk/by-id/ata-X_123", DiskState::Failed));
        assert!(
            there.contains("slot 1: failed") && there.contains("ledctl locate=/dev/disk/by-id/ata-X_123")
        );
        let gone = text(&disk("a", 1, "/dev/disk/by-id/ata-X_123", DiskState::Missing));
        assert!(gone.contains("last path") && gone.contains("dark") && !gone.contains("ledctl"), "{gone}");
        assert!(text(&disk("a", 1, "", DiskState::Missing)).contains("last path is unknown"));
    }
}
