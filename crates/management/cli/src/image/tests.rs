//! Images as other programs and failed transfers leave them. Each is read exactly, or refused with its cause.

mod appliances;
mod backups;

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::process::Command;

use super::changes::Change;
use super::progress::Progress;
use super::source::{Source, SourceOptions};
use super::{ImageFormat, qemu};

/// A folder with `disk.raw`, which has data at both ends.
struct Folder(tempfile::TempDir);

impl Folder {
    fn new(script: &str) -> Self {
        let folder = Self(tempfile::tempdir().unwrap());
        std::fs::write(folder.at("disk.raw"), disk()).unwrap();
        folder.shell(script);
        folder
    }

    fn at(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Runs a script in the folder. `as FORMAT FILE [OPTIONS]` converts `disk.raw`.
    fn shell(&self, script: &str) {
        let convert = r#"as() { f=$1 to=$2; shift 2; qemu-img convert -f raw -O $f "$@" disk.raw "$to"; }"#;
        let mut shell = Command::new("sh");
        let output =
            shell.args(["-ec", &format!("{convert}\n{script}")]).current_dir(self.0.path()).output().unwrap();
        assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
    }

    fn patch(&self, name: &str, at: u64, bytes: &[u8]) {
        File::options().write(true).open(self.at(name)).unwrap().write_all_at(bytes, at).unwrap();
    }

    fn open(&self, name: &str) -> io::Result<Source> {
        Source::open(&self.at(name), SourceOptions::default())
    }

    fn read(&self, name: &str, options: SourceOptions<'_>) -> io::Result<Vec<u8>> {
        contents(Source::open(&self.at(name), options)?)
    }

    #[track_caller]
    fn assert_reads(&self, name: &str) {
        match self.read(name, SourceOptions::default()) {
            Ok(found) => assert!(found == disk(), "{name} gives another disk"),
            Err(error) => panic!("{name}: {error}"),
        }
    }

    #[track_caller]
    fn assert_refuses(&self, name: &str, cause: &str) {
        let Err(error) = self.read(name, SourceOptions::default()) else { panic!("{name} is accepted") };
        assert!(error.to_string().contains(cause), "{name}: {error}");
    }
}

fn disk() -> Vec<u8> {
    let data: Vec<u8> = (0..100_000u32).map(|at| (at.wrapping_mul(at) >> 9) as u8 | 1).collect();
    [&data[..], &vec![0; (2 << 20) - 2 * data.len()], &data[..]].concat()
}

fn contents(source: Source) -> io::Result<Vec<u8>> {
    let mut all = vec![0; source.size_bytes().unwrap_or(0) as usize];
    let (end, _) = source.read(Progress::new("", 0), &mut |change| {
        if let Change::Data(offset, data) = change {
            all.resize(all.len().max(offset as usize + data.len()), 0);
            all[offset as usize..][..data.len()].copy_from_slice(&data);
        }
        Ok(())
    })?;
    all.resize(all.len().max(end as usize), 0);
    Ok(all)
}

fn as_raw() -> SourceOptions<'static> {
    SourceOptions { format: Some(ImageFormat::Raw), ..SourceOptions::default() }
}

fn of_length(bytes: u64) -> SourceOptions<'static> {
    SourceOptions { raw_bytes: Some(bytes), ..as_raw() }
}

#[test]
fn a_file_that_is_not_what_its_name_says_is_refused() {
    let folder = Folder::new("gzip -1k disk.raw");
    for name in
        "a.qcow2 A.VHDX a.avhdx a.vdi a.ova a.vmdk a-f001.vmdk a.raw.xz a.gz a.zip a.qcow2.1 a.vdi?x=1.0"
            .split(' ')
    {
        folder.shell(&format!("cp disk.raw '{name}'"));
        folder.assert_refuses(name, "does not begin like one");
        assert!(folder.read(name, as_raw()).unwrap() == disk(), "{name}");
    }
    folder.shell("cp disk.raw a.vhd; cp disk.raw.gz a.vhd.gz; cp disk.raw.gz a.qcow2.gz");
    folder.assert_refuses("a.vhd", "no VHD footer");
    folder.assert_refuses("a.vhd.gz", "no VHD footer");
    folder.assert_refuses("a.qcow2.gz", "should be a .qcow2 file");

    // A signature is better evidence than a name, and these names are those of raw files.
    folder.shell(
        "as qcow2 b.vmdk.gz; cp disk.raw.gz b.raw.xz; cp disk.raw b-flat.vmdk; cp disk.raw b.qcow2.raw",
    );
    for name in ["b.vmdk.gz", "b.raw.xz", "b-flat.vmdk", "b.qcow2.raw"] {
        folder.assert_reads(name);
    }
}

#[test]
fn an_error_page_is_refused_under_any_name() {
    let folder = Folder::new("");
    let long = format!("\u{feff}\r\n<html>{}</html>", "Proxy: accès refusé. ".repeat(2000));
    for page in
        [long.as_str(), "<?xml version=\"1.0\"?><Error/>", "404: Not Found", "{\"message\":\"Forbidden\"}\n"]
    {
        std::fs::write(folder.at("disk.img"), page).unwrap();
        folder.shell("gzip -fk disk.img");
        folder.assert_refuses("disk.img", "web page or other text");
        folder.assert_refuses("disk.img.gz", "web page or other text");
    }
}

/// Gives `disk.raw` a GUID partition table whose partition ends with the disk.
fn partition(folder: &Folder, sector_bytes: u64) {
    let mut header = [0; 92];
    header[..8].copy_from_slice(b"EFI PART");
    (header[72], header[80], header[84]) = (2, 1, 128);
    folder.patch("disk.raw", sector_bytes, &header);
    folder.patch("disk.raw", 2 * sector_bytes + 40, &((2 << 20) / sector_bytes - 1).to_le_bytes());
}

#[test]
fn a_partition_table_gives_the_sector_size_and_shows_truncation() {
    for sector_bytes in [512u32, 4096] {
        let folder = Folder::new("");
        assert_eq!(folder.open("disk.raw").unwrap().sector, None);
        partition(&folder, sector_bytes.into());
        folder.shell("as qcow2 a.qcow2 -o cluster_size=1024; as vdi a.vdi; head -c 2000K disk.raw >cut; gzip -1k disk.raw cut");
        for name in ["disk.raw", "disk.raw.gz", "a.qcow2", "a.vdi"] {
            let source = folder.open(name).unwrap();
            assert_eq!(source.sector.map(|sector| sector.bytes), Some(sector_bytes), "{name}");
            assert!(contents(source).unwrap() == std::fs::read(folder.at("disk.raw")).unwrap(), "{name}");
        }
        folder.assert_refuses("cut", "49152 bytes of that are missing");
        folder.assert_refuses("cut.gz", "49152 bytes of that are missing");
        assert!(folder.read("cut", as_raw()).is_err());
        assert_eq!(folder.read("cut", of_length(2000 << 10)).unwrap().len(), 2000 << 10);
    }
}

/// Changes both copies of the footer of a dynamic VHD.
fn edit_footer(folder: &Folder, name: &str, edit: impl Fn(&mut [u8])) {
    let image = std::fs::read(folder.at(name)).unwrap();
    let mut footer = image[..512].to_vec();
    edit(&mut footer);
    footer[64..68].fill(0);
    let checksum = !footer.iter().map(|byte| u32::from(*byte)).sum::<u32>();
    footer[64..68].copy_from_slice(&checksum.to_be_bytes());
    for at in [0, image.len() as u64 - 512] {
        folder.patch(name, at, &footer);
    }
}

#[test]
fn a_vhd_keeps_its_end_whatever_its_geometry() {
    let folder = Folder::new("as vpc a.vhd -o force_size=on");
    for creator in [b"vbox", b"wa\0\0", b"vpc ", b"qemu", b"win "] {
        edit_footer(&folder, "a.vhd", |footer| {
            footer[28..32].copy_from_slice(creator);
            footer[56..60].copy_from_slice(&[0, 60, 4, 17]);
        });
        folder.assert_reads("a.vhd");
    }
    // Here the guest could use all of the geometry.
    edit_footer(&folder, "a.vhd", |footer| {
        footer[28..32].copy_from_slice(b"qemu");
        footer[48..56].copy_from_slice(&(2000u64 << 10).to_be_bytes());
        footer[56..60].copy_from_slice(&[0, 64, 4, 16]);
    });
    folder.assert_reads("a.vhd");
    folder.patch("a.vhd", folder.at("a.vhd").metadata().unwrap().len() - 512 + 52, &[1]);
    folder.assert_refuses("a.vhd", "copies of its footer differ");
}

#[test]
fn the_guest_data_of_a_fixed_vhd_is_not_taken_for_a_header() {
    let folder = Folder::new("as vpc a.vhd -o force_size=on,subformat=fixed");
    folder.patch("a.vhd", 0, b"QFI\xfb");
    assert!(folder.read("a.vhd", SourceOptions::default()).unwrap() == [b"QFI\xfb", &disk()[4..]].concat());
}

#[test]
fn a_vmdk_child_needs_its_own_parent() {
    let folder = Folder::new(
        "as vmdk base.vmdk
         qemu-img create -q -f vmdk -b base.vmdk -F vmdk -o subformat=twoGbMaxExtentSparse child.vmdk
         qemu-img create -q -f vmdk -b base.vmdk -F vmdk single.vmdk",
    );
    folder.assert_reads("child.vmdk");
    folder.assert_reads("single.vmdk");
    let edited = |edit: &str| folder.shell(&format!("sed '{edit}' child.vmdk >edited.vmdk"));
    for edit in ["s/Hint=/Hint = /", "s/parentFileNameHint/parentfilenamehint/", r"s/$/\r/"] {
        edited(edit);
        folder.assert_reads("edited.vmdk");
    }
    for (edit, cause) in [
        ("/Hint/d", "does not name its parent"),
        ("s/base.vmdk//", "does not name its parent"),
        (
            r#"s/^parentCID.*/parentCID=ffffffff/; s/^parentFile.*/ddb.uuid.parent="0a-00"/"#,
            "does not name its parent",
        ),
        (r"s/base.vmdk/C:\\VMs\\base.vmdk/", "not in its directory"),
        ("s,base.vmdk,/vmfs/volumes/a/base.vmdk,", "not in its directory"),
        ("s/^parentCID.*/parentCID=1/", "content IDs differ"),
    ] {
        edited(edit);
        folder.assert_refuses("edited.vmdk", cause);
    }
    folder.assert_refuses("child-s001.vmdk", "one extent of a VMDK");
    folder.shell(
        "sed -i s/parentFileNameHint/unknownSettingName/ single.vmdk; printf 'COWD\\001' >a-delta.vmdk",
    );
    folder.assert_refuses("single.vmdk", "does not name its parent");
    folder.assert_refuses("a-delta.vmdk", "one extent of a VMDK");
}

#[test]
fn a_vmdk_is_refused_unless_all_its_extents_can_be_read() {
    let folder = Folder::new("as vmdk a.vmdk -o subformat=twoGbMaxExtentSparse");
    for (edit, cause) in [
        ("/^RW/i RW 8 ZERO", "cannot read its extent"),
        ("/^RW/{p; s/RW/RDONLY/}", "cannot read its extent"),
        ("s/^RW 4096/RW 8192/", "its extents hold 2097152"),
        ("/^RW/i encryption.keySafe = \"vmware:key\"", "encrypted"),
    ] {
        folder.shell(&format!("sed '{edit}' a.vmdk >edited.vmdk"));
        folder.assert_refuses("edited.vmdk", cause);
    }
    folder.assert_reads("a.vmdk");
    folder.shell("truncate -s -512 a-s001.vmdk");
    folder.assert_refuses("a.vmdk", "truncated");
}

#[test]
fn vhdx_and_vdi_headers_name_what_cannot_be_imported() {
    let folder =
        Folder::new("as vhdx a.vhdx -o block_size=1M; cp a.vhdx b.vhdx; as vdi a.vdi; cp a.vdi b.vdi");
    let image = std::fs::read(folder.at("a.vhdx")).unwrap();
    let table = (0..image.len()).step_by(1 << 20).find(|at| image[*at..].starts_with(b"metadata")).unwrap();
    // QEMU's order: the block size, flags, the disk size, an ID, the logical sector size.
    let items = table as u64 + (64 << 10);
    folder.patch("a.vhdx", items + 4, &[2]);
    folder.patch("b.vhdx", items + 32, &4096u32.to_le_bytes());
    folder.patch("a.vdi", 0x4c, &[4]);
    folder.patch("b.vdi", 0x1a8, &[1]);
    for name in ["a.vhdx", "a.vdi", "b.vdi"] {
        folder.assert_refuses(name, "differencing disk");
    }
    folder.assert_refuses("b.vhdx", "--sector 4096");
}

#[test]
fn an_image_that_qemu_writes_to_is_refused() {
    let folder = Folder::new("");
    for (name, format) in
        [("a.qcow2", ImageFormat::Qcow2), ("a.raw", ImageFormat::Raw), ("a.vdi", ImageFormat::Vdi)]
    {
        let writer = qemu::create(&folder.at(name), format, 1 << 20).unwrap();
        folder
            .shell(&format!("qemu-img create -q -f qcow2 -u -b {name} -F {} top.qcow2 1M", format.driver()));
        folder.assert_refuses(name, "is in use");
        folder.assert_refuses("top.qcow2", "is in use");
        writer.close().unwrap();
        assert!(folder.read("top.qcow2", SourceOptions::default()).is_ok(), "{name}");
    }
    let _reader = folder.open("a.qcow2").unwrap();
    folder.shell("qemu-img info a.qcow2; qemu-io -c 'write 0 1' a.qcow2 2>&1 | grep 'Failed to get'");
}

#[test]
fn other_writers_are_noticed() {
    let folder = Folder::new("cp disk.raw locked; cp disk.raw vm; mkdir vm.lck; touch vm.lck/M1.lck");
    let holder = File::open(folder.at("locked")).unwrap();
    rustix::fs::flock(&holder, rustix::fs::FlockOperation::LockExclusive).unwrap();
    folder.assert_refuses("locked", "locked it for writing");
    folder.assert_refuses("vm", "VMware has locked it");

    let source = folder.open("disk.raw").unwrap();
    folder.patch("disk.raw", 2 << 20, b"a download continues");
    assert!(contents(source).unwrap_err().to_string().contains("changed while it was being read"));
}

#[test]
fn unpacking_stops_at_what_the_disk_can_need() {
    let folder = Folder::new("as qcow2 a.qcow2; as vmdk a.vmdk; as vpc a.vhd -o force_size=on; as vdi a.vdi");
    for name in ["a.qcow2", "a.vmdk", "a.vhd", "a.vdi"] {
        folder
            .shell(&format!("zstd -q {name}; truncate -s 40M {name}; zstd -q {name} -o long.{name}.zst -f"));
        folder.assert_reads(&format!("{name}.zst"));
        folder.assert_refuses(&format!("long.{name}.zst"), "that its disk can need");
    }
    folder.shell("qemu-img create -q -f vhdx -o subformat=fixed large.vhdx 48M; zstd -q large.vhdx");
    assert_eq!(folder.open("large.vhdx.zst").unwrap().size_bytes(), Some(48 << 20));
    let small = SourceOptions { volume_bytes: Some(1 << 20), ..SourceOptions::default() };
    for name in ["large.vhdx.zst", "/dev/zero"] {
        assert!(
            folder.read(name, small).unwrap_err().to_string().contains("larger than the volume"),
            "{name}"
        );
    }
}

#[test]
fn an_incomplete_file_is_refused_where_it_shows() {
    let folder = Folder::new(
        "as vdi fixed.vdi -o static=on; truncate -s -512 fixed.vdi
         as vpc zeroed.vhd -o force_size=on; truncate -s -4096 zeroed.vhd; truncate -s +4096 zeroed.vhd
         as qcow2 counts.qcow2; dd if=/dev/zero of=counts.qcow2 bs=64K seek=2 count=1 conv=notrunc
         cp disk.raw base; qemu-img create -q -f qcow2 -b base -F raw child.qcow2; echo '<html>404</html>' >base
         cp disk.raw mbr.img; dd if=/dev/zero of=mbr.img bs=512 count=1 conv=notrunc; xz -F lzma -0k disk.raw",
    );
    // One partition of 1 GiB.
    folder.patch("mbr.img", 446, b"\x80\0\0\0\x83\0\0\0\0\x08\0\0\0\0\x20\0");
    folder.patch("mbr.img", 510, b"\x55\xaa");
    for name in ["fixed.vdi", "zeroed.vhd", "counts.qcow2", "child.qcow2", "mbr.img"] {
        folder.assert_refuses(name, "truncated");
    }
    folder.assert_refuses("disk.raw.lzma", "should be a .lzma file");
}
