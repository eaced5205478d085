//! `gemeld rescue` on the disks of a killed node whose state and configuration are gone, and on pools of older formats.

use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use serde_json::{Value, json};

use crate::support::node::bounded;
use crate::support::service::{Service, create_disk, errors};

const VOLUME_BYTES: usize = 16 << 20;

#[test]
fn a_killed_node_gives_its_data_back_with_a_disk_missing() {
    let mut service = node_with_data("");
    let refused = rescue(&service, &["inspect"], &service.disks);
    assert!(
        refused.status.code() == Some(1) && text(&refused).contains("in use: stop gemeld"),
        "{refused:?}"
    );
    lose_everything_but_the_disks(&mut service);
    let before = contents_of(&service.disks);
    let at = |name: &str| service.folder.path().join(name);
    create_disk(&at("blank"), 1 << 20);
    std::fs::write(at("foreign"), [7; 1 << 16]).unwrap();
    let disks = ["disk-3", "foreign", "disk-0", "blank", "disk-2", "disk-0"].map(at);

    let report = succeed(&service, &["inspect"], &disks);
    let pool = &report["pools"][0];
    assert_eq!(
        (&report["outcome"], &pool["cluster"], &pool["node"]),
        (&json!("whole"), &json!("test"), &json!("a"))
    );
    assert_eq!(column(&pool["disks"], "state"), ["current", "missing", "current", "current"]);
    assert_eq!(column(&pool["volumes"], "name"), ["data", "copy", "large-sectors"]);
    assert_eq!(column(&pool["volumes"], "sector_bytes"), [512, 512, 4096]);
    assert_eq!(column(&pool["volumes"][0]["snapshots"], "name"), ["first"]);
    assert_eq!(pool["volumes"][1]["clone_of"], "data@first");
    assert_eq!(column(&report["other_disks"], "kind"), ["foreign", "blank"]);

    for (source, word) in
        [("data", "second"), ("data@first", "first"), ("copy", "first"), ("large-sectors", "third")]
    {
        succeed(&service, &["export", source, source], &disks);
        assert!(std::fs::read(at(source)).unwrap() == image(word), "{source}");
        assert!(at(source).metadata().unwrap().blocks() * 512 < 4 << 20, "{source} is not sparse");
    }
    succeed(&service, &["export", "data", "data.qcow2", "--no-mmap"], &disks);
    for arguments in
        [&["check", "data.qcow2"][..], &["compare", "-f", "qcow2", "-F", "raw", "data.qcow2", "data"]]
    {
        let output =
            Command::new("qemu-img").args(arguments).current_dir(service.folder.path()).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }

    for (source, file, reason) in [
        ("data@first", "data", "already exists"),
        ("data", "disk-2", "is one of the disks"),
        ("data", "new.vmdk", "only raw and qcow2"),
        ("data", "nowhere/new", "cannot create"),
        ("mail", "new", "no volume mail"),
        ("data@last", "new", "no snapshot"),
    ] {
        let refused = rescue(&service, &["export", source, file], &disks);
        assert!(refused.status.code() == Some(1) && errors(&refused).contains(reason), "{refused:?}");
    }
    assert!(!at("new").exists() && std::fs::read(at("data")).unwrap() == image("second"));
    assert!(contents_of(&service.disks) == before, "a disk has changed");

    // Damage a block whose row also has data on the missing disk.
    let has_data = |offset: &usize| before[1..3].iter().all(|disk| disk[*offset..].starts_with(b"second "));
    let offset = (0..before[2].len()).step_by(4096).find(has_data).unwrap();
    std::fs::File::options()
        .write(true)
        .open(at("disk-2"))
        .unwrap()
        .write_all_at(b"damage", offset as u64)
        .unwrap();
    let partial = rescue(&service, &["export", "data", "partial"], &disks);
    assert!(partial.status.code() == Some(2) && text(&partial).contains("partial.lost"), "{partial:?}");
    let mut expected = image("second");
    for line in std::fs::read_to_string(at("partial.lost")).unwrap().lines() {
        let [offset, length] =
            <[&str; 2]>::from(line.split_once(' ').unwrap()).map(|number| number.parse().unwrap());
        assert_eq!(length, 4096);
        expected[offset..offset + length].fill(0);
    }
    assert!(std::fs::read(at("partial")).unwrap() == expected);
    assert_eq!(rescue(&service, &["inspect"], &disks).status.code(), Some(2));
}

#[test]
fn encrypted_disks_need_their_key_file() {
    let keys = tempfile::tempdir().unwrap();
    let [right, wrong] = ["right", "wrong"].map(|name| keys.path().join(name).display().to_string());
    for key in [&right, &wrong] {
        assert!(
            bounded(env!("CARGO_BIN_EXE_gemeld"), "30")
                .args(["key", "new", key])
                .output()
                .unwrap()
                .status
                .success()
        );
    }
    let mut service = node_with_data(&format!("key_file = {right:?}"));
    lose_everything_but_the_disks(&mut service);
    let (before, disks) = (contents_of(&service.disks), &service.disks[1..]);
    for (key, reason) in
        [(&[][..], "give the key file with --key-file"), (&["--key-file", &wrong], "--key-file has only")]
    {
        let refused = rescue(&service, &[&["export", "data", "data"], key].concat(), disks);
        assert!(refused.status.code() == Some(1) && errors(&refused).contains(reason), "{refused:?}");
    }
    succeed(&service, &["export", "data@first", "first", "--key-file", &wrong, "--key-file", &right], disks);
    assert!(std::fs::read(service.folder.path().join("first")).unwrap() == image("first"));
    assert!(contents_of(&service.disks) == before, "a disk has changed");
}

/// Release 0.1.0 wrote the first, which has neither an owner nor names. The second was expanded and has a fast tier.
#[test]
fn stored_pools_are_read_from_one_pile() {
    let (service, mut disks) = (Service::new(0), Vec::new());
    for (name, count) in [("pool-3", 4), ("pool-5", 7)] {
        let (archive, folder) = (
            format!("{}/tests/system/fixtures/{name}.tar.gz", env!("CARGO_MANIFEST_DIR")),
            service.folder.path().join(name),
        );
        std::fs::create_dir(&folder).unwrap();
        assert!(
            Command::new("tar")
                .args(["-xzf", &archive, "--exclude=state", "-C"])
                .arg(&folder)
                .status()
                .unwrap()
                .success()
        );
        disks.extend((1..count).map(|slot| folder.join(format!("disk-{slot}"))));
    }
    let report = succeed(&service, &["inspect"], &disks);
    assert_eq!(column(&report["pools"], "format"), [3, 5]);
    assert_eq!(column(&report["pools"], "node"), [Value::Null, json!("a")]);
    assert_eq!(report["pools"][0]["volumes"][0]["name"], "id:1");
    assert!(errors(&rescue(&service, &["export", "id:1", "new"], &disks)).contains("choose one with --pool"));
    let old = &report["pools"][0]["uuid"].as_str().unwrap()[..8];
    for (pool, source, word) in
        [(old, "id:1", "second"), (old, "id:1@first", "first"), ("a", "data@first", "first")]
    {
        succeed(&service, &["export", source, source, "--pool", pool], &disks);
        assert!(std::fs::read(service.folder.path().join(source)).unwrap() == blocks(word, 1024), "{source}");
    }
}

/// A node with the volume `data`, its snapshot `first`, the clone `copy`, and a 4Kn volume.
fn node_with_data(pool_settings: &str) -> Service {
    let mut service = Service::new(4);
    for disk in &service.disks {
        std::fs::File::options().write(true).open(disk).unwrap().set_len(48 << 20).unwrap();
    }
    service.pool = pool_settings.to_owned();
    service.configure();
    service.format();
    service.start();
    let fill = |volume: &str, word: &str| service.fill(volume, &image(word));
    service.succeed(&["volume", "create", "data", "--size", "16M"]);
    fill("data", "first");
    service.succeed(&["snapshot", "create", "data@first"]);
    service.succeed(&["volume", "clone", "data@first", "copy"]);
    fill("data", "second");
    service.succeed(&["volume", "create", "large-sectors", "--size", "16M", "--sector", "4096"]);
    fill("large-sectors", "third");
    service
}

fn lose_everything_but_the_disks(service: &mut Service) {
    service.end("-KILL");
    std::fs::remove_dir_all(service.state_dir()).unwrap();
    std::fs::remove_file(service.configuration()).unwrap();
}

/// Runs in the node's folder. The first disk gets a `--disk` of its own, and the others share one.
fn rescue(service: &Service, arguments: &[&str], disks: &[PathBuf]) -> Output {
    let mut command = bounded(env!("CARGO_BIN_EXE_gemeld"), "60");
    command.current_dir(service.folder.path()).arg("rescue").args(arguments);
    command.arg("--disk").arg(&disks[0]).arg("--disk").args(&disks[1..]).output().unwrap()
}

fn succeed(service: &Service, arguments: &[&str], disks: &[PathBuf]) -> Value {
    let output = rescue(service, &[arguments, &["--json"]].concat(), disks);
    assert!(output.status.success(), "{arguments:?}: {}{}", text(&output), errors(&output));
    serde_json::from_slice(&output.stdout).unwrap()
}

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn column(list: &Value, field: &str) -> Vec<Value> {
    list.as_array().unwrap().iter().map(|item| item[field].clone()).collect()
}

fn contents_of(disks: &[impl AsRef<Path>]) -> Vec<Vec<u8>> {
    disks.iter().map(|disk| std::fs::read(disk).unwrap()).collect()
}

/// A volume with data at its start and in its middle, and holes elsewhere.
fn image(word: &str) -> Vec<u8> {
    let (mut image, data) = (vec![0; VOLUME_BYTES], blocks(word, 300));
    for offset in [0, (8 << 20) + 4096] {
        image[offset..offset + data.len()].copy_from_slice(&data);
    }
    image
}

/// Each block is `word` and its number, as in `scripts/pool-fixture.sh`.
pub(crate) fn blocks(word: &str, count: usize) -> Vec<u8> {
    let mut data = vec![b' '; count * 4096];
    for (number, block) in data.chunks_mut(4096).enumerate() {
        let label = format!("{word} {number}");
        block[..label.len()].copy_from_slice(label.as_bytes());
    }
    data
}
