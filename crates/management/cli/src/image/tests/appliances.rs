//! OVAs, each as a file and as a compressed stream.

use super::{Folder, SourceOptions, disk};

const DISK: &str = "as vmdk disk.vmdk -o subformat=streamOptimized";

impl Folder {
    /// Writes `vm.ovf` with a disk for each of `files`, the attributes of a `File`.
    fn describe(&self, files: &[&str], disk_attributes: &str) {
        let (mut references, mut disks) = (String::new(), String::new());
        for (number, file) in files.iter().enumerate() {
            references += &format!("<File ovf:id='file{number}' {file}/>");
            disks +=
                &format!("<Disk ovf:diskId='vmdisk{number}' ovf:fileRef='file{number}' {disk_attributes}/>");
        }
        let text = format!(
            "<?xml version='1.0'?><Envelope xmlns:ovf='http://schemas.dmtf.org/ovf/envelope/1'>\
             <References><!-- <File ovf:id='file0' ovf:href='old.vmdk'/> -->{references}\
             <File ovf:id='cd' ovf:href='tools.img'/></References>\
             <DiskSection>{disks}<Disk ovf:diskId='blank'/></DiskSection></Envelope>"
        );
        std::fs::write(self.at("vm.ovf"), text).unwrap();
    }

    /// Packs `members`, and expects the disk or else an error with this cause.
    #[track_caller]
    fn check(&self, members: &str, expected: Result<(), &str>) {
        self.shell(&format!("tar cf vm.ova {members}; gzip -1fk vm.ova"));
        for name in ["vm.ova", "vm.ova.gz"] {
            match expected {
                Ok(()) => self.assert_reads(name),
                Err(cause) => self.assert_refuses(name, cause),
            }
        }
    }
}

#[test]
fn a_manifest_is_verified_in_every_spelling() {
    let folder = Folder::new("cp disk.raw good; cp disk.raw bad");
    folder.describe(&["ovf:href='a (1).raw'"], "");
    folder.patch("bad", 1 << 20, &[1]);
    for manifest in [
        "sha256sum --tag vm.ovf a*raw | sed 's/ (/(/; s/ =/=/'",
        "sha1sum --tag vm.ovf ./a*raw | sed 's/SHA1/SHA-1/; s/$/\\r/'",
        "printf '\\357\\273\\277'; sha512sum --tag a*raw | sed 's/= .*/\\U&/'; echo",
        "sha256sum -b vm.ovf a*raw | iconv -t UTF-16",
    ] {
        folder.shell(&format!("cp good 'a (1).raw'; {{ {manifest}; }} >vm.mf"));
        folder.check("vm.ovf vm.mf a*raw", Ok(()));
        folder.shell("cp bad 'a (1).raw'");
        folder.check("vm.ovf a*raw vm.mf", Err("a (1).raw\" does not match the checksum"));
    }
    folder.shell("cp good 'a (1).raw'; echo >>vm.ovf");
    folder.check("vm.ovf vm.mf a*raw", Err("\"vm.ovf\" does not match"));
    folder.shell("sha256sum --tag good >vm.mf");
    folder.check("vm.ovf vm.mf a*raw", Err("but not its disk"));
    folder.shell("sha256sum --tag a*raw | cut -c 1-50 >vm.mf");
    folder.check("vm.ovf vm.mf a*raw", Err("line 1 of its manifest"));
}

#[test]
fn the_descriptor_names_the_disks() {
    let folder =
        Folder::new(&format!("{DISK}; echo other >tools.img; echo other >old.vmdk; echo apple >._vm.ovf"));
    for (href, member) in [("7f3a", "7f3a"), ("./a%20b.vmdk", "a b.vmdk"), ("a&amp;b%20.vmdk", "a&b%20.vmdk")]
    {
        folder.describe(&[&format!("ovf:href='{href}'")], "ovf:parentRef=''");
        folder.shell(&format!("cp disk.vmdk '{member}'"));
        folder.check(&format!("._vm.ovf vm.ovf old.vmdk tools.img '{member}'"), Ok(()));
    }
    folder.describe(&["ovf:href='disk.vmdk.gz' ovf:compression='gzip'"], "");
    folder.shell("mkdir vm; gzip <disk.vmdk >vm/disk.vmdk.gz; iconv -t UTF-16 vm.ovf >vm/vm.ovf");
    folder.check("./vm/disk.vmdk.gz ./vm/vm.ovf", Ok(()));
    folder.check("vm.ovf old.vmdk", Err("\"disk.vmdk.gz\" is missing"));

    folder.describe(&["ovf:href='old.vmdk'", "ovf:href='disk.vmdk'"], "");
    folder.check("vm.ovf old.vmdk disk.vmdk", Err("--disk: old.vmdk, disk.vmdk"));
    for (name, wanted) in [("vm.ova", "vmdisk1"), ("vm.ova.gz", "vmdisk1"), ("vm.ova", "./disk.vmdk")] {
        let options = SourceOptions { disk: Some(wanted), ..SourceOptions::default() };
        assert!(folder.read(name, options).unwrap() == disk(), "{name} {wanted}");
    }
}

#[test]
fn a_disk_that_contradicts_its_descriptor_is_refused() {
    let folder = Folder::new(&format!("{DISK}; cp disk.raw a.vmdk"));
    for (file, disk_attributes, members, cause) in [
        ("ovf:href='disk.vmdk'", "ovf:parentRef='base'", "disk.vmdk", "its parent \"base\""),
        ("ovf:href='a.vmdk'", "", "a.vmdk", "should be a .vmdk file"),
        ("ovf:href='disk.raw' ovf:compression='gzip'", "", "disk.raw", "should be a compressed file"),
        ("ovf:href='disk.raw' ovf:size='3000000'", "", "disk.raw", "truncated"),
        ("ovf:href='disk.vmdk'", "", "--hard-dereference disk.vmdk ./disk.vmdk", "twice"),
        ("ovf:href='disk.vmdk", "", "disk.vmdk", "descriptor is damaged"),
    ] {
        folder.describe(&[file], disk_attributes);
        folder.check(&format!("vm.ovf {members}"), Err(cause));
    }
}

#[test]
fn chunks_are_joined_and_none_may_be_missing() {
    let folder = Folder::new("split -d -a 9 -b 800000 disk.raw d.; sha1sum --tag d.* >vm.mf");
    let (first, second, last) = ("d.000000000", "d.000000001", "d.000000002");
    folder.describe(&["ovf:href='d' ovf:chunkSize='800000' ovf:size='2097152'"], "");
    folder.check(&format!("vm.ovf vm.mf {last} {first} {second}"), Ok(()));
    folder.check(&format!("vm.ovf {first} {last}"), Err("chunk 1 of its disk"));
    folder.check(&format!("vm.ovf {first} {second}"), Err("the descriptor gives 2097152"));
    folder.describe(&["ovf:href='d' ovf:chunkSize='800000'"], "");
    folder.check(&format!("vm.ovf vm.mf {first} {second}"), Err("\"d.000000002\" is missing"));
    folder.patch(second, 0, &[1]);
    folder.check("vm.ovf vm.mf d.*", Err("\"d.000000001\" does not match"));
    folder.shell(&format!("truncate -s -1 {second}"));
    folder.check("vm.ovf d.*", Err("wrong length"));

    folder.shell(&format!(
        "{DISK}; rm d.*; gzip <disk.vmdk >d; split -d -a 9 -b 1000 d d.; sha1sum --tag d >vm.mf"
    ));
    folder.describe(&["ovf:href='d' ovf:chunkSize='1000' ovf:compression='gzip'"], "");
    folder.check("vm.ovf vm.mf d.*", Ok(()));
}

#[test]
fn a_stream_is_unpacked_only_as_far_as_its_disk_needs() {
    let folder = Folder::new(&format!("{DISK}; cp disk.vmdk other.vmdk; truncate -s 40M other.vmdk"));
    folder.describe(&["ovf:href='disk.vmdk'"], "");
    folder.shell(
        "tar c vm.ovf other.vmdk disk.vmdk | zstd -q >skipped.ova.zst
         { tar c vm.ovf disk.vmdk; head -c 40M /dev/zero; } | zstd -q >trailing.ova.zst
         mv other.vmdk disk.vmdk; tar c vm.ovf disk.vmdk | zstd -q >long.ova.zst",
    );
    folder.assert_reads("skipped.ova.zst");
    folder.assert_refuses("trailing.ova.zst", "beyond the end of its archive");
    folder.assert_refuses("long.ova.zst", "that its disk can need");
}
