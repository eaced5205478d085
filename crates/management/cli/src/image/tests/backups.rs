//! Exports that were cut short, that look like something else, or whose base was replaced.

use super::{Folder, ImageFormat, SourceOptions, as_raw, disk, of_length};
use crate::image::base;
use gemel_image::qcow2::{Backing, Clusters, Layout};
use gemel_volume::digest::Digest;

impl Folder {
    /// Writes an export without data. `backing` has the name of its backing file, and the contents whose hash it records.
    fn export(&self, name: &str, backing: Option<(&str, Option<&[u8]>)>) {
        let backing = backing.map(|(name, contents)| Backing {
            name: name.to_owned(),
            format: if name.ends_with(".raw") { "raw" } else { "qcow2" },
            digest: contents.map(|contents| base::recorded(&Digest::of(0, contents))),
        });
        let layout = Layout::new(2 << 20, Clusters::none(2 << 20), Clusters::default(), backing);
        let mut file = std::fs::File::create(self.at(name)).unwrap();
        layout.with_sector_sizes(512, 4096).write_tables(&mut file).unwrap();
    }
}

fn as_increment() -> SourceOptions<'static> {
    SourceOptions { is_increment: true, ..SourceOptions::default() }
}

#[test]
fn a_replaced_base_shows_anywhere_in_a_chain() {
    let folder = Folder::new("");
    folder.export("1.qcow2", Some(("disk.raw", Some(&disk()))));
    folder.export("2.qcow2", Some(("1.qcow2", Some(&disk()))));
    folder.shell("qemu-img create -q -f qcow2 -b 2.qcow2 -F qcow2 foreign.qcow2");
    let chain = ["1.qcow2", "2.qcow2", "foreign.qcow2"];
    chain.iter().for_each(|name| folder.assert_reads(name));
    folder.patch("disk.raw", 1 << 20, &[1]);
    chain.iter().for_each(|name| folder.assert_refuses(name, "does not match the base"));
    let foreign = super::Source::open(&folder.at("foreign.qcow2"), as_increment()).unwrap();
    assert!(foreign.base_digest().unwrap_err().to_string().contains("does not match the base"));
}

#[test]
fn a_base_that_cannot_be_verified_is_refused() {
    let folder = Folder::new("qemu-img create -q -f qcow2 -u -b gone.raw -F raw foreign.qcow2 2M");
    folder.export("own.qcow2", Some(("disk.raw", None)));
    folder.assert_refuses("own.qcow2", "--no-base-check");
    let unchecked = SourceOptions { skips_base_check: true, ..SourceOptions::default() };
    assert!(folder.read("own.qcow2", unchecked).unwrap() == disk());
    for name in ["own.qcow2", "foreign.qcow2"] {
        let source = super::Source::open(&folder.at(name), as_increment()).unwrap();
        assert!(source.base_digest().unwrap_err().to_string().contains("--no-base-check"), "{name}");
    }
}

#[test]
fn a_disk_that_holds_an_image_is_not_taken_for_it() {
    let folder = Folder::new(
        "as qcow2 1; as vmdk 2; as vdi 3; as vpc 4; gzip <disk.raw >5; tar cf 6 disk.raw; printf gemelchg >7",
    );
    folder.export("8", None);
    assert!(folder.read("8", SourceOptions::default()).unwrap() == vec![0; 2 << 20]);
    for held in 1..=8 {
        folder.shell(&format!(
            "mv {held} backup; truncate -s 4M backup; zstd -qf backup; cp backup.zst a.raw.zst"
        ));
        for name in ["backup", "backup.zst", "a.raw.zst"] {
            folder.assert_refuses(name, "--format raw");
            let read = folder.read(name, as_raw()).unwrap();
            assert!(read == std::fs::read(folder.at("backup")).unwrap(), "{held} in {name}");
        }
    }
}

#[test]
fn a_disk_that_ends_like_a_vhd_keeps_its_end() {
    let folder = Folder::new(
        "truncate -s -512 disk.raw; as vpc backup -o force_size=on,subformat=fixed; gzip -k backup",
    );
    let onto_volume = SourceOptions { volume_bytes: Some(2 << 20), ..SourceOptions::default() };
    for name in ["backup", "backup.gz"] {
        assert!(
            folder.read(name, onto_volume).unwrap() == std::fs::read(folder.at("backup")).unwrap(),
            "{name}"
        );
        let as_vhd = SourceOptions { format: Some(ImageFormat::Vhd), ..SourceOptions::default() };
        assert!(folder.read(name, as_vhd).unwrap().ends_with(&[0; 512]), "{name}");
    }
}

#[test]
fn a_raw_image_needs_evidence_of_its_length() {
    let folder = Folder::new("head -c 1M disk.raw >cut; gzip -k cut; head -c 1000000 disk.raw >odd.raw");
    let onto = |bytes, options| SourceOptions { volume_bytes: Some(bytes), ..options };
    for name in ["cut", "cut.gz"] {
        for options in [SourceOptions::default(), onto(2 << 20, as_raw()), of_length(2 << 20)] {
            assert!(folder.read(name, options).unwrap_err().to_string().contains("truncated"), "{name}");
        }
        for options in [onto(1 << 20, SourceOptions::default()), onto(2 << 20, of_length(1 << 20)), as_raw()]
        {
            assert!(folder.read(name, options).unwrap() == disk()[..1 << 20], "{name}");
        }
        assert!(folder.read(name, of_length(4096)).unwrap_err().to_string().contains("too long"), "{name}");
    }
    folder.assert_refuses("odd.raw", "inside a sector");
}

#[test]
fn the_contents_of_a_disk_show_its_truncation() {
    let folder = Folder::new("truncate -s 2M ext gpt xfs ntfs lvm; /sbin/mkfs.ext4 -q ext");
    let fields: [(&str, u64, &[u8]); 9] = [
        ("gpt", 512, b"EFI PART"),
        ("gpt", 512 + 32, &4095u64.to_le_bytes()),
        ("xfs", 0, b"XFSB\0\0\x10\0\0\0\0\0\0\0\x02\0"),
        ("ntfs", 3, b"NTFS    \0\x02"),
        ("ntfs", 40, &4095u64.to_le_bytes()),
        ("ntfs", 510, b"\x55\xaa"),
        ("lvm", 512, b"LABELONE"),
        ("lvm", 512 + 20, &[32]),
        ("lvm", 512 + 64, &(2u64 << 20).to_le_bytes()),
    ];
    fields.iter().for_each(|(name, at, bytes)| folder.patch(name, *at, bytes));
    for name in ["ext", "gpt", "xfs", "ntfs", "lvm"] {
        assert_eq!(folder.read(name, SourceOptions::default()).unwrap().len(), 2 << 20, "{name}");
        folder.shell(&format!("head -c 1M {name} >{name}.raw"));
        folder.assert_refuses(&format!("{name}.raw"), "1048576 bytes of that are missing");
    }
}
