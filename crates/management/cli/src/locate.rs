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
    if let Some(hint) = path.strip_prefix("/dev/disk/by-id/").and_then(label_hint) {
        text.push_str(&format!("  {hint}\n"));
    }
    if is_there && path.starts_with("/dev/") {
        text.push_str(&format!(
            "  To show the serial number on its label, run on node {node}: smartctl -i {path}\n"
        ));
        text.push_str(&format!(
            "  To turn on its locate LED, run on node {node}: ledctl locate={path} (locate_off={path} turns it off)\n  \
             If the enclosure has none, make the activity LED blink: dd if={path} of=/dev/null bs=1M count=20000\n"
        ));
    } else if !is_there {
        text.push_str("  The disk is missing: look for a dark LED or an empty bay.\n");
    }
    text
}

/// What a name in `/dev/disk/by-id` says about the disk's label. udev's `60-persistent-storage.rules` make these names.
fn label_hint(name: &str) -> Option<&'static str> {
    let is_any = |starts: &[&str]| starts.iter().any(|start| name.starts_with(start));
    if is_any(&["wwn-", "scsi-2", "scsi-3", "nvme-eui.", "nvme-uuid."]) {
        Some(
            "The path has the disk's worldwide identifier (WWN or EUI), not its serial number. Some labels show it.",
        )
    } else if is_any(&["ata-", "nvme-", "scsi-S"]) && !is_any(&["nvme-nvme."]) {
        Some("The path has the model, and then the serial number that is on the disk's label.")
    } else {
        None
    }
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
    fn only_some_names_have_the_serial_number() {
        for (name, has_serial) in [
            ("ata-X_123", true),
            ("nvme-X_123_1", true),
            ("wwn-0x5000c500a1b2c3d4", false),
            ("scsi-35000c500a1b2c3d4", false),
            ("nvme-eui.0025385b71b07e2f", false),
            ("nvme-nvme.1b36-3132-58-00000001", false),
            ("dm-name-disk1", false),
        ] {
            let text = text(&disk("a", 1, &format!("/dev/disk/by-id/{name}"), DiskState::Failed));
            assert_eq!(text.contains("then the serial number"), has_serial, "{text}");
            assert!(text.contains("smartctl -i"), "{text}");
        }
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
