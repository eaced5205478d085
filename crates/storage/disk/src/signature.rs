//! Signatures that other software leaves on a disk: file systems, partition tables, RAID and volume managers.
//!
//! They are read by path through the page cache, because some are in the last sectors, after the last whole block. A
//! leftover RAID signature makes md assemble the disk at the next boot.

use std::fs::File;
use std::io::{self, Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::path::Path;

/// Describes the signatures on the disk at `path`, without duplicates.
///
/// # Errors
/// If the disk cannot be read.
pub fn find(path: &Path) -> io::Result<Vec<String>> {
    let file = File::open(path)?;
    let mut names = Vec::new();
    for signature in present(&file)? {
        let name = match signature.label(&file) {
            Some(label) => format!("{} \"{label}\"", signature.name),
            None => signature.name.to_owned(),
        };
        if !names.contains(&name) {
            names.push(name);
        }
    }
    Ok(names)
}

/// Durably overwrites the magic bytes of every signature with zeros.
///
/// # Errors
/// If the disk cannot be read or written.
pub fn wipe(path: &Path) -> io::Result<()> {
    let found = present(&File::open(path)?)?;
    if found.is_empty() {
        return Ok(());
    }
    let file = File::options().write(true).open(path)?;
    for signature in found {
        file.write_all_at(&vec![0; signature.magic.len()], signature.offset)?;
    }
    file.sync_all()
}

struct Signature {
    name: &'static str,
    magic: &'static [u8],
    offset: u64,
    /// Offset and length of its label.
    label: Option<(u64, usize)>,
}

impl Signature {
    fn label(&self, file: &File) -> Option<String> {
        let (offset, length) = self.label?;
        let mut bytes = vec![0; length];
        file.read_exact_at(&mut bytes, offset).ok()?;
        let text = String::from_utf8_lossy(bytes.split(|byte| *byte == 0).next()?);
        Some(text.replace(char::is_control, "")).filter(|text| !text.is_empty())
    }
}

fn present(mut file: &File) -> io::Result<Vec<Signature>> {
    let size = file.seek(SeekFrom::End(0))?;
    let mut found = Vec::new();
    for signature in known(size) {
        let mut bytes = vec![0; signature.magic.len()];
        if signature.offset + bytes.len() as u64 <= size {
            file.read_exact_at(&mut bytes, signature.offset)?;
            found.extend((bytes == signature.magic).then_some(signature));
        }
    }
    Ok(found)
}

/// Every signature that a disk of `size` bytes may have.
fn known(size: u64) -> Vec<Signature> {
    // The offset `back` bytes before the end, rounded down to a multiple of `unit`.
    let end = |back: u64, unit: u64| size.checked_sub(back).map(|offset| offset / unit * unit);
    let mut all = Vec::new();
    let mut add = |name, magic, label, offsets: &[Option<u64>]| {
        all.extend(offsets.iter().flatten().map(|&offset| Signature { name, magic, offset, label }));
    };
    add("an ext2/3/4 file system", b"\x53\xef", Some((1144, 16)), &[Some(1080)]);
    add("an XFS file system", b"XFSB", Some((108, 12)), &[Some(0)]);
    add("a Btrfs file system", b"_BHRfS_M", Some((65_835, 64)), &[Some(65_600), Some(64 * MIB + 64)]);
    add("an NTFS file system", b"NTFS    ", None, &[Some(3)]);
    add("a ReFS file system", b"ReFS\0", None, &[Some(3)]);
    add("an exFAT file system", b"EXFAT   ", None, &[Some(3)]);
    add("a FAT file system", b"FAT32   ", None, &[Some(82)]);
    add("an ISO 9660 file system", b"CD001", None, &[Some(32_769)]);
    add("a VMFS datastore", b"\x0d\xd0\x01\xc0", None, &[Some(MIB)]);
    add("swap space", b"SWAPSPACE2", None, &[Some(4086)]);
    add("a LUKS volume", b"LUKS\xba\xbe", None, &[Some(0)]);
    add("a LUKS volume", b"SKUL\xba\xbe", None, &[Some(16 * KIB)]);
    add("an LVM physical volume", b"LABELONE", None, &[0, 512, 1024, 1536].map(Some));
    add("a Ceph OSD", b"bluestore block device", None, &[Some(0)]);
    add("a GPT partition table", b"EFI PART", None, &[Some(512), Some(4096)]);
    add("a backup GPT partition table", b"EFI PART", None, &[end(512, 512), end(4096, 4096)]);
    add("a partition table or boot sector", b"\x55\xaa", None, &[Some(510)]);
    // Metadata 1.1, 1.2, 1.0 and 0.90.
    let md = [Some(0), Some(4096), end(8 * KIB, 4 * KIB), end(64 * KIB, 64 * KIB)];
    add("a Linux software RAID (md) member", b"\xfc\x4e\x2b\xa9", None, &md);
    add(
        "a DDF RAID member",
        b"\xde\x11\xde\x11",
        None,
        &[end(512, 512), end(257 * 512, 512), end(4096, 4096)],
    );
    add(
        "an Intel RAID (IMSM) member",
        b"Intel Raid ISM Cfg Sig. ",
        None,
        &[end(1024, 512), end(8 * KIB, 4096)],
    );
    let drbd = [end(4096, 4096).map(|block| block + 60)];
    for magic in [b"\x83\x74\x02\x6b", b"\x83\x74\x02\x6c", b"\x83\x74\x02\x6d"] {
        add("a DRBD device", magic, None, &drbd);
    }
    // Four labels of 256 KiB. The second half of each is a ring of uberblocks.
    let labels = [Some(0), Some(256 * KIB), end(512 * KIB, 256 * KIB), end(256 * KIB, 256 * KIB)];
    let ring = |label: u64| (128..256).map(move |slot| Some(label + slot * KIB));
    let uberblocks: Vec<_> = labels.into_iter().flatten().flat_map(ring).collect();
    add("a ZFS pool member", b"\x0c\xb1\xba\0\0\0\0\0", None, &uberblocks);
    all
}

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signatures_at_the_end_are_found_and_wiped_whatever_the_size() {
        for size in [4 * MIB, 4 * MIB + 3 * 512] {
            let cases: [(&[u8], u64, &str); 5] = [
                (b"\xfc\x4e\x2b\xa9", ((size / 512 - 16) & !7) * 512, "(md)"),
                (b"\xfc\x4e\x2b\xa9", (size & !0xffff) - 0x10000, "(md)"),
                (b"\xde\x11\xde\x11", size - 512, "DDF"),
                (b"Intel Raid ISM Cfg Sig. 1.3.00", size - 1024, "IMSM"),
                (b"EFI PART", size - 512, "backup GPT"),
            ];
            for (magic, offset, name) in cases {
                let disk = tempfile::NamedTempFile::new().unwrap();
                disk.as_file().set_len(size).unwrap();
                assert!(find(disk.path()).unwrap().is_empty());
                disk.as_file().write_all_at(magic, offset).unwrap();
                let found = find(disk.path()).unwrap();
                assert!(found.len() == 1 && found[0].contains(name), "{name} of {size} bytes: {found:?}");
                wipe(disk.path()).unwrap();
                assert!(find(disk.path()).unwrap().is_empty(), "{name}");
            }
        }
    }

    #[test]
    fn a_file_system_is_named_with_its_label() {
        let disk = tempfile::NamedTempFile::new().unwrap();
        disk.as_file().set_len(8192).unwrap();
        disk.as_file().write_all_at(b"\x53\xef", 1080).unwrap();
        disk.as_file().write_all_at(b"backups\0old", 1144).unwrap();
        assert_eq!(find(disk.path()).unwrap(), ["an ext2/3/4 file system \"backups\""]);
    }
}
