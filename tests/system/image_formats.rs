//! Imports of common image formats, and failed imports, which leave the volume unchanged.

use std::io::Write;
use std::process::{Child, Command, Stdio};

use crate::support::cluster::{Cluster, ClusterSettings};
use crate::support::images::ImageSite;
use crate::support::service::{Service, errors, wait_until};

const IMAGES: &str = "
    as qcow2 plain.qcow2; as qcow2 deflate.qcow2 -c; as qcow2 zstd.qcow2 -c -o compression_type=zstd
    as qcow2 subclusters.qcow2 -o extended_l2=on; as qcow2 small.qcow2 -o cluster_size=512,compat=0.10
    as vmdk sparse.vmdk; as vmdk stream.vmdk -o subformat=streamOptimized; as vmdk flat.vmdk -o subformat=monolithicFlat
    as vmdk split.vmdk -o subformat=twoGbMaxExtentSparse
    as vpc dynamic.vhd -o force_size=on; as vpc fixed.vhd -o force_size=on,subformat=fixed
    as vhdx disk.vhdx -o block_size=1M; as vdi disk.vdi
    echo '<Envelope/>' >vm.ovf; tar cf vm.ova vm.ovf stream.vmdk
    gzip -1k disk.raw fixed.vhd; xz -0k disk.raw plain.qcow2; zstd -q disk.raw";
const SINGLE_FILES: &str = "plain.qcow2 deflate.qcow2 zstd.qcow2 subclusters.qcow2 small.qcow2 sparse.vmdk stream.vmdk \
    dynamic.vhd fixed.vhd disk.vhdx disk.vdi vm.ova disk.raw.gz disk.raw.xz disk.raw.zst fixed.vhd.gz plain.qcow2.xz";

#[test]
fn every_format_is_imported() {
    let site = ImageSite::start();
    site.shell(IMAGES);
    for file in SINGLE_FILES.split(' ') {
        site.shell(&format!("cp {file} a,b:c{file}"));
        site.assert_imports(&format!("a,b:c{file}"), &site.disk);
    }
    site.shell("qemu-img create -q -f qcow2 -b flat.vmdk -F vmdk top.qcow2; tar cf two.ova vm.ovf stream.vmdk disk.vdi");
    for arguments in ["flat.vmdk", "split.vmdk", "top.qcow2", "two.ova --disk disk.vdi"] {
        site.assert_imports(arguments, &site.disk);
    }
    let container = std::fs::read(site.folder.join("plain.qcow2")).unwrap();
    site.assert_imports("plain.qcow2 --format raw", &container);

    site.service.fill("piped", &vec![9; 8 << 20]);
    site.shell("gemel volume import - piped --confirm piped --format qcow2 <plain.qcow2.xz");
    assert!(site.service.contents("piped") == site.disk);
}

#[test]
fn an_image_is_read_from_a_block_device() {
    let site = ImageSite::start();
    site.shell("as qcow2 plain.qcow2; as qcow2 deflate.qcow2 -c; truncate -s 16M plain.qcow2 deflate.qcow2");
    for file in ["plain.qcow2", "deflate.qcow2"] {
        let attached =
            Command::new("losetup").args(["--find", "--show"]).arg(site.folder.join(file)).output();
        let Some(attached) = attached.ok().filter(|output| output.status.success()) else {
            return gemel_test_support::skip("no loop devices here");
        };
        let device = String::from_utf8(attached.stdout).unwrap().trim().to_owned();
        // It is detached when this is closed.
        let _held = std::fs::File::open(&device).unwrap();
        site.shell(&format!("losetup -d {device}"));
        assert!(
            site.volume(&format!("import {file} new"))
                .unwrap_err()
                .contains(&format!("attached to {device}"))
        );
        // A mount claims a device in this way.
        let exclusive = rustix::fs::OFlags::RDONLY | rustix::fs::OFlags::EXCL | rustix::fs::OFlags::CLOEXEC;
        let claim = rustix::fs::open(device.as_str(), exclusive, rustix::fs::Mode::empty()).unwrap();
        assert!(site.volume(&format!("import {device} new")).unwrap_err().contains("is in use"));
        drop(claim);
        site.assert_imports(&format!("{device} --format qcow2"), &site.disk);
    }
}

#[test]
fn a_truncated_or_unreadable_file_changes_nothing() {
    let site = ImageSite::start();
    site.shell(IMAGES);
    site.service.fill("old", &vec![9; 8 << 20]);
    for file in SINGLE_FILES.split(' ') {
        site.shell(&format!("head -c $(($(stat -c %s {file}) * 9 / 10)) {file} >cut-{file}"));
        site.assert_refuses(&format!("cut-{file}"), "cannot import");
    }
    site.shell(
        "truncate -s 1M flat-flat.vmdk; : >empty; printf 'PK\\003\\004' >a.zip; tar cf two.ova vm.ovf stream.vmdk disk.vdi
         cp dynamic.vhd child.vhd; printf '\\004' | dd of=child.vhd bs=1 seek=63 conv=notrunc status=none",
    );
    for (file, cause) in [
        ("flat.vmdk", "truncated"),
        ("empty", "empty"),
        ("a.zip", "zip archive"),
        ("two.ova", "--disk: stream.vmdk, disk.vdi"),
        ("child.vhd", "differencing"),
        ("disk.vdi --format qcow2", "appears to be vdi"),
    ] {
        site.assert_refuses(file, cause);
    }
}

#[test]
fn no_file_outside_the_folder_of_an_image_is_read() {
    let site = ImageSite::start();
    site.service.fill("old", &vec![9; 8 << 20]);
    site.shell(
        "mkdir vm; ln -s ../disk.raw vm/link
         qemu-img create -q -f qcow2 -b ../disk.raw -F raw vm/up.qcow2
         qemu-img create -q -f qcow2 -b link -F raw vm/link.qcow2
         qemu-img create -q -f qcow2 -b up.qcow2 -F qcow2 vm/chain.qcow2
         qemu-img create -q -f qcow2 -o data_file=$PWD/data.raw vm/data.qcow2 8M
         as vmdk vm/flat.vmdk -o subformat=monolithicFlat; sed -i \"s,flat-flat.vmdk,$PWD/disk.raw,\" vm/flat.vmdk",
    );
    for file in ["up.qcow2", "link.qcow2", "chain.qcow2", "flat.vmdk"] {
        site.assert_refuses(&format!("vm/{file}"), "not in its directory");
    }
    site.assert_refuses("vm/data.qcow2", "in another file");
}

#[test]
fn a_guest_cannot_make_its_raw_image_refer_to_another_file() {
    let site = ImageSite::start();
    site.service.fill("old", &vec![9; 8 << 20]);
    site.shell(
        "qemu-img create -q -f qcow2 -b disk.raw -F raw guest.raw; gzip -k guest.raw; cp guest.raw guest.img
         as vmdk flat.vmdk -o subformat=monolithicFlat; cp flat.vmdk guest; cp flat.vmdk guest-flat.vmdk",
    );
    for file in ["guest.raw", "guest.raw.gz", "guest-flat.vmdk"] {
        site.assert_refuses(file, "which a guest can imitate");
    }
    for file in ["guest.img", "guest"] {
        site.assert_refuses(file, "say which with --format");
    }
    site.assert_imports("--format qcow2 guest.img", &site.disk);
}

#[test]
fn an_export_takes_its_format_from_the_file_name_and_replaces_the_file_only_when_complete() {
    let site = ImageSite::start();
    site.service.fill("data", &site.disk);
    for (file, format) in
        [("qcow2", "qcow2"), ("vmdk", "vmdk"), ("vhd", "vpc"), ("VHDX", "vhdx"), ("vdi", "vdi")]
    {
        site.volume(&format!("export data out.{file}")).unwrap();
        site.shell(&format!("qemu-img compare -q -f raw -F {format} disk.raw out.{file}"));
    }
    for file in ["out.gz", "out.raw.xz", "out.qcow2.zst", "plain.gz --format raw"] {
        site.volume(&format!("export data {file}")).unwrap();
    }
    site.shell("zcat out.gz | cmp - disk.raw; xzcat out.raw.xz | cmp - disk.raw; cmp plain.gz disk.raw");
    site.shell("zstdcat out.qcow2.zst | cmp - out.qcow2");
    assert!(
        site.volume("export data out.ova").is_err()
            && site.volume("export data@none plain.gz --force").is_err()
    );
    site.shell("cmp plain.gz disk.raw; ! ls | grep -e partial -e out.ova");
}

#[test]
fn only_its_owner_can_read_an_export() {
    let site = ImageSite::start();
    site.service.fill("data", &site.disk);
    site.shell(
        "umask 0; mkdir out; cd out; touch old.raw; gemel volume export data - >piped
         for file in a.raw a.qcow2 a.raw.gz a.vmdk old.raw; do gemel volume export data $file --force; done
         test $(find . -type f -perm 600 | wc -l) = 6",
    );
}

#[test]
fn a_piped_backup_is_restored_exactly_or_refused() {
    let site = ImageSite::start();
    site.service.fill("old", &vec![9; 8 << 20]);
    site.shell(
        "gemel volume import disk.raw data; gemel volume export data - >whole; head -c 4M whole >cut
         gemel volume export data - --format qcow2 | tee own | gemel volume import - back
         gemel volume import - sized --size 8M <whole
         gemel volume import own holder --format raw",
    );
    assert!(["back", "sized"].iter().all(|volume| site.service.contents(volume) == site.disk));
    site.assert_refuses("cut", "may be truncated");
    site.assert_refuses("cut --size 8M", "is truncated");
    for file in ["copy", "copy.qcow", "- >copy.qcow2"] {
        site.shell(&format!("gemel volume export holder 2>&1 {file} | grep 'add --format qcow2'"));
    }
}

#[test]
fn a_sector_size_survives_export_and_import_or_is_mentioned() {
    let site = ImageSite::start();
    site.service.fill("old", &vec![9; 8 << 20]);
    let sectors = |volume| {
        let shown = &site.service.json(&["volume", "show", volume])[0];
        (shown["sector_bytes"].clone(), shown["physical_sector_bytes"].clone())
    };
    for sector in ["512n", "4096"] {
        site.volume(&format!("import disk.raw data --sector {sector}")).unwrap();
        site.volume("export data out.qcow2 --force").unwrap();
        site.volume("import out.qcow2 back").unwrap();
        assert_eq!(sectors("back"), sectors("data"));
        assert_ne!(sectors("back"), sectors("old"));
        let warning = errors(&site.service.gemel(&["volume", "export", "data", "-"]));
        assert!(warning.contains(&format!("import it with --sector {sector}")), "{warning}");
        site.volume("delete data --purge").and_then(|()| site.volume("delete back --purge")).unwrap();
    }
    let refusal = site.volume("import out.qcow2 old --confirm old").unwrap_err();
    assert!(refusal.contains("written for 4096-byte sectors"), "{refusal}");
    assert!(site.service.contents("old") == vec![9; 8 << 20]);
    site.volume("import out.qcow2 old --confirm old --sector 512").unwrap();
    assert!(site.service.contents("old") == site.disk);
}

#[test]
fn an_increment_is_applied_only_to_its_base() {
    let site = ImageSite::start();
    let mut days = vec![site.disk.clone(); 3];
    days[1][..8192].fill(0);
    days[2][7 << 20] = 5;
    for (day, data) in days.iter().enumerate() {
        site.service.fill("data", data);
        site.service.succeed(&["snapshot", "create", &format!("data@{day}")]);
    }
    site.volume("export data@0 0.raw").unwrap();
    for kind in ["changes.zst", "qcow2"] {
        for day in 1..3 {
            site.volume(&format!("export data@{day} {day}.{kind} --since {}", day - 1)).unwrap();
        }
        site.volume("import 0.raw back --confirm back").unwrap();
        let apply =
            |day: usize| site.volume(&format!("import {day}.{kind} back --incremental --confirm back"));
        for (day, fits, state) in [(2, false, 0), (1, true, 1), (1, false, 1), (2, true, 2)] {
            let applied = apply(day);
            assert!(
                applied.as_ref().map_or_else(
                    |refusal| !fits && refusal.contains("does not match the base of"),
                    |()| fits
                ),
                "{applied:?}"
            );
            assert!(site.service.contents("back") == days[state], "{kind} {day}");
        }
    }
    site.volume("export data@0 0.qcow2").unwrap();
    site.shell("cp 0.qcow2 data@0.qcow2; cp 1.qcow2 data@1.qcow2");
    site.assert_imports("2.qcow2", &days[2]);
    site.volume("export data@2 data@0.qcow2 --force").unwrap();
    assert!(site.volume("import 2.qcow2 new").unwrap_err().contains("does not match the base"));
    let refusal = site.volume("import 0.qcow2 back --incremental --confirm back").unwrap_err();
    assert!(refusal.contains("it is a full image"), "{refusal}");
    // An overlay that QEMU has made is checked against its backing file.
    site.shell(
        "qemu-img create -q -f qcow2 -b 0.raw -F raw own.qcow2; qemu-io -c 'write -q -P 5 7M 1' own.qcow2",
    );
    assert!(
        site.volume("import own.qcow2 back --incremental --confirm back")
            .unwrap_err()
            .contains("does not match the base of")
    );
    site.volume("import 0.raw back --confirm back").unwrap();
    site.shell("mkdir alone; cp own.qcow2 alone");
    let refusal = site.volume("import alone/own.qcow2 back --incremental --confirm back").unwrap_err();
    assert!(refusal.contains("--no-base-check"), "{refusal}");
    site.volume("import own.qcow2 back --incremental --confirm back").unwrap();
    assert!(site.service.contents("back") == days[2]);
}

#[test]
fn an_import_that_runs_out_of_space_is_undone() {
    let site = ImageSite::start();
    let before = [vec![9; 6 << 20], vec![0; 26 << 20]].concat();
    site.service.fill("old", &before);
    std::fs::write(site.folder.join("large.raw"), vec![5; 32 << 20]).unwrap();
    site.volume("set old --quota 16M").unwrap();
    assert!(site.volume("import large.raw old --confirm old").unwrap_err().contains("quota"));
    wait_until("it is undone", || site.service.succeed(&["--json", "snapshot", "list", "old"]).is_empty());
    assert!(site.service.contents("old") == before);
    wait_until("its space is free", || {
        site.service.json(&["volume", "show", "old"])[0]["used_bytes"] == 6 << 20
    });

    site.volume("set old --quota 10M").unwrap();
    assert!(site.volume("import disk.raw old --confirm old --size 8M").unwrap_err().contains("--in-place"));
    site.volume("import disk.raw old --confirm old --size 8M --in-place").unwrap();
    let piped = |file| site.service.gemel(&["volume", "export", "old", file, "--force"]).stdout;
    assert!(piped("/dev/stdout") == piped("-"), "the summary is no part of the image");
}

/// Starts an import that writes some data and then waits for more.
fn begin_import(mut command: Command) -> Child {
    let mut import = command.stdin(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    // More than all queues hold.
    import.stdin.as_mut().unwrap().write_all(&vec![5; 30 << 20]).unwrap();
    import
}

const FROM_A_PIPE: [&str; 6] = ["volume", "import", "-", "data", "--confirm", "data"];

#[test]
fn an_import_is_undone_when_the_client_or_the_node_is_killed() {
    let mut service = Service::serving();
    let before = [vec![9; 4 << 20], vec![0; 28 << 20]].concat();
    service.fill("data", &before);
    for kills_node in [false, true] {
        let mut import = begin_import(service.gemel_command(&FROM_A_PIPE));
        if kills_node {
            service.end("-KILL");
            let output = service.folder.path().join("rescued.raw");
            let mut rescue = vec!["rescue", "export", "data", output.to_str().unwrap(), "--disk"];
            rescue.extend(service.disks.iter().map(|disk| disk.to_str().unwrap()));
            let rescued = service.gemeld(&rescue);
            let report = String::from_utf8_lossy(&rescued.stdout);
            assert!(
                rescued.status.code() == Some(2) && report.contains("data@before-import-"),
                "{rescued:?}"
            );
            service.start();
        }
        import.kill().unwrap();
        import.wait().unwrap();
        wait_until("it is undone", || service.succeed(&["--json", "snapshot", "list", "data"]).is_empty());
        assert!(service.contents("data") == before);
    }
}

#[test]
fn hosts_wait_until_an_import_in_place_has_ended() {
    let cluster = Cluster::start(ClusterSettings::on_plain_files());
    let target = cluster.create_volume("data", "32M", &["--primary", "a"]);
    cluster.wait_in_sync("a", "data");
    let portals = crate::support::cluster::NODES.map(|node| cluster.portal(node));
    // The import writes only zeros to these blocks.
    let new_host = || crate::support::host::Host::new("host", &target, portals, 8000..8064);
    let mut import = begin_import(cluster.command("a", &[&FROM_A_PIPE[..], &["--in-place"]].concat()));
    assert!(!new_host().is_answered(), "a host sees a half-written volume");
    import.kill().and_then(|()| import.wait()).unwrap();
    new_host().check_all();
}

#[test]
fn the_other_node_undoes_the_import_of_one_that_dies() {
    let cluster = Cluster::start(ClusterSettings::default());
    let target = cluster.create_volume("data", "32M", &["--primary", "a"]);
    cluster.wait_in_sync("a", "data");
    let portals = crate::support::cluster::NODES.map(|node| cluster.portal(node));
    let new_host = || crate::support::host::Host::new("host", &target, portals, 0..64);
    let mut import = begin_import(cluster.command("a", &FROM_A_PIPE));
    assert!(!new_host().is_answered(), "a host sees a half-written volume");
    cluster.kill("a");
    new_host().check_all();
    assert!(!import.wait().unwrap().success());
}
