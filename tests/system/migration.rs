//! `gemel volume migrate` on real processes, from tgtd, from another gemel and from files.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use gemel_counterparts::ports::free_port;
use gemel_counterparts::tgtd::Tgtd;
use rand::{Rng, SeedableRng};

use crate::support::cluster::{Cluster, ClusterSettings, NODES};
use crate::support::host::{Host, Load};
use crate::support::node::{Node, NodeSettings};

const TARGET: &str = "iqn.2003-10.com.example:old";
const MIB: usize = 1 << 20;

/// A file of 16 MiB: random data, written zeros, a hole, and random data.
fn image(path: &Path, seed: u64) -> Vec<u8> {
    let (file, mut data) = (File::create(path).unwrap(), vec![0; 16 * MIB]);
    rand_chacha::ChaCha8Rng::seed_from_u64(seed).fill_bytes(&mut data[..2 * MIB]);
    data.copy_within(1..=MIB, 15 * MIB);
    file.write_all_at(&data[..4 * MIB], 0).unwrap();
    file.write_all_at(&data[15 * MIB..], 15 << 20).unwrap();
    data
}

/// Waits for the end of a migration, which may take longer than one command of a test.
pub fn finish(cluster: &Cluster, volume: &str, limit: &str) {
    cluster.administer("b", &["volume", "migrate", volume, "--limit", limit]);
    cluster.wait_until("the migration is done", || {
        cluster
            .try_ask("a", &["volume", "migrate", volume])
            .is_some_and(|migration| migration["phase"] == "done")
    });
    cluster.administer("b", &["volume", "migrate", volume, "--wait"]);
}

fn stderr(output: std::process::Output) -> String {
    assert!(!output.status.success());
    String::from_utf8(output.stderr).unwrap()
}

#[test]
fn a_lun_of_tgtd_is_taken_over_through_an_outage_and_a_failover() {
    let (folder, port, dead_port) = (tempfile::tempdir().unwrap(), free_port(), free_port());
    let at = |name: &str| folder.path().join(name).display().to_string();
    let data = image(at("old").as_ref(), 1);
    image(at("other").as_ref(), 2);
    std::fs::write(at("secret"), "twelve-letters\r\n").unwrap();
    let serve = |file: &str| {
        let array = Tgtd::start(folder.path(), port, TARGET, at(file).as_ref(), &[]).unwrap();
        array.require_chap("gemel", "twelve-letters").and(array.make_thin()).map(|()| array).unwrap()
    };
    let (array, cluster) = (serve("old"), Cluster::start(ClusterSettings::default()));
    let (url, secret) = (format!("iscsi://127.0.0.1:{dead_port},127.0.0.1:{port}/{TARGET}/1"), at("secret"));
    assert!(stderr(cluster.gemel("a", &["volume", "migrate", &url, "data"])).contains("CHAP"));
    let migrate = [
        "volume",
        "migrate",
        &url,
        "data",
        "--chap-user",
        "gemel",
        "--secret-file",
        &secret,
        "--limit",
        "8K",
    ];
    cluster.administer("a", &[&migrate[..], &["--dry-run"]].concat());
    assert!(!cluster.gemel("a", &["volume", "show", "data"]).status.success());
    cluster.administer("b", &[&migrate[..], &["--primary", "a"]].concat());
    cluster.administer("a", &["access", "allow", "data", "*"]);
    cluster.administer("a", &["snapshot", "create", "data@first"]);
    cluster.wait_in_sync("a", "data");
    let exported = || {
        drop(std::fs::remove_file(at("export.raw")));
        let output = cluster.gemel("b", &["volume", "export", "data@first", &at("export.raw")]);
        assert!(output.status.success(), "{output:?}");
        std::fs::read(at("export.raw")).unwrap()
    };
    assert!(exported() == data && cluster.alerts("a").contains("depends on iscsi://"));

    let target = cluster.volume("a", "data", "target");
    let mut host = Host::new("host", &target, NODES.map(|node| cluster.portal(node)), 2048..2112);
    host.fill();
    let load = Load::start(vec![host], || ());
    drop(array);
    cluster.kill("a");
    load.wait_for_more();
    cluster.wait_until("the outage is reported", || cluster.alerts("b").contains("cannot go on"));
    // tgtd gives another file the same identifier.
    let impostor = serve("other");
    cluster.wait_until("the other disk is refused", || cluster.alerts("b").contains("written to the source"));
    drop(impostor);
    let array = serve("old");
    cluster.spawn("a");
    cluster.wait_in_sync("b", "data");
    finish(&cluster, "data", "0");
    drop(array);
    for node in NODES {
        cluster.move_volume("data", node);
        assert!(exported() == data, "on {node}");
    }
    load.finish();
    let used_bytes =
        cluster.try_ask("a", &["volume", "show", "data"]).unwrap()["used_bytes"].as_u64().unwrap();
    assert!(used_bytes < 4 << 20, "zeros take no space: {used_bytes}");
    assert!(std::fs::read(at("old")).unwrap() == data && !cluster.alerts("a").contains("migrat"));
}

#[test]
fn an_array_is_listed_and_read_with_digests_and_mutual_chap() {
    let (folder, port, dead_port) = (tempfile::tempdir().unwrap(), free_port(), free_port());
    let [low, high, own, theirs, wrong, copy] = ["low", "high", "own", "theirs", "wrong", "copy.raw"]
        .map(|name| folder.path().join(name).display().to_string());
    let (_, data) = (image(low.as_ref(), 7), image(high.as_ref(), 8));
    for (file, secret) in
        [(&own, "twelve-letters"), (&theirs, "the-arrays-secret"), (&wrong, "another-secret")]
    {
        std::fs::write(file, secret).unwrap();
    }
    let array = Tgtd::start(folder.path(), port, TARGET, low.as_ref(), &[]).unwrap();
    array.add_lun("300", &high).and(array.require_digests()).unwrap();
    array
        .require_chap("gemel", "twelve-letters")
        .and(array.prove_itself("old", "the-arrays-secret"))
        .unwrap();
    let node = Node::start(folder.path(), NodeSettings::default());
    let migrate = |arguments: &[&str], mutual: &str| {
        let chap = [
            "--chap-user",
            "gemel",
            "--secret-file",
            &own,
            "--mutual-user",
            "old",
            "--mutual-secret-file",
            mutual,
        ];
        node.gemel(&[&["volume", "migrate"], arguments, &chap].concat())
    };
    let printed = |output: std::process::Output| {
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    let list = printed(migrate(&[&format!("iscsi://127.0.0.1:{port}")], &theirs));
    assert!([1, 300].iter().all(|lun| list.contains(&format!("{port}/{TARGET}/{lun} (16"))), "{list}");

    let url = format!("iscsi://127.0.0.1:{port},127.0.0.1:{dead_port}/{TARGET}/300");
    assert!(stderr(migrate(&[&url, "data"], &wrong)).contains("failed to authenticate itself"));
    let plan = printed(migrate(&[&url, "data", "--wait"], &theirs));
    assert!(plan.contains(&format!("cannot use 127.0.0.1:{dead_port}")), "{plan}");
    printed(node.gemel(&["volume", "export", "data", &copy]));
    assert!(std::fs::read(&copy).unwrap() == data);
}

#[test]
fn an_arrays_holes_are_believed_only_on_request() {
    let (folder, port) = (tempfile::tempdir().unwrap(), free_port());
    let path = folder.path().join("old");
    image(&path, 9);
    let array = Tgtd::start(folder.path(), port, TARGET, &path, &[]).unwrap();
    array.make_thin().unwrap();
    let is_skipped = async |trusts_holes| {
        let initiator = gemel_source::Initiator {
            name: "iqn.2026-11.io.gemel:test".into(),
            chap: None,
            mutual_chap: None,
        };
        let address = format!("iscsi://127.0.0.1:{port}/{TARGET}/1").parse().unwrap();
        let access = gemel_source::Access { address, initiator, trusts_holes, protected: Vec::new() };
        let identity = gemel_source::describe(access.clone()).await.unwrap().identity;
        gemel_source::Source::open(access, identity).zeros(2048).await.unwrap() > 2048
    };
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    assert_eq!([false, true].map(|trusts| runtime.block_on(is_skipped(trusts))), [false, true]);
}

#[test]
fn hosts_go_on_with_the_data_of_another_array() {
    let folder = tempfile::tempdir().unwrap();
    let mut old = Node::start(folder.path(), NodeSettings::default());
    let mut host = Host::new("host", &old.create_volume("old", "1T"), [old.portals[0]; 2], 100_000..100_512);
    host.fill();
    let cluster = Cluster::start(ClusterSettings::default());
    cluster.administer(
        "a",
        &["volume", "migrate", &old.url(0, "old"), "data", "--limit", "4K", "--local", "--trust-holes"],
    );
    cluster.administer("a", &["access", "allow", "data", "*"]);
    let moved = host.moved_to(&cluster.volume("a", "data", "target"), NODES.map(|node| cluster.portal(node)));
    let load = Load::start(vec![moved], || ());
    load.wait_for_more();
    cluster.administer("b", &["volume", "set", "data", "--mirror", "on"]);
    finish(&cluster, "data", "16M");
    host.check_all();
    old.kill();
    cluster.kill("a");
    load.finish();
}

#[test]
fn a_written_source_is_found_and_own_disks_are_refused() {
    let (folder, port) = (tempfile::tempdir().unwrap(), free_port());
    let (path, mut node) = (folder.path().join("old"), Node::start(folder.path(), NodeSettings::default()));
    assert!(node.administer(&["volume", "migrate"]).contains("No migration is recorded."));
    let own = node.disk_path(0).display().to_string();
    assert!(stderr(node.gemel(&["volume", "migrate", &own, "own", "--force"])).contains("disk of a pool"));
    let (cut, mut start) = (folder.path().join("cut"), vec![0; MIB]);
    // An MBR whose partition has 4096 sectors, from sector 1 on.
    (start[450], start[454], start[459], start[510], start[511]) = (0x83, 1, 16, 0x55, 0xaa);
    std::fs::write(&cut, start).unwrap();
    let line = ["volume", "migrate", cut.to_str().unwrap(), "cut", "--dry-run", "--force"];
    assert!(stderr(node.gemel(&line[..4])).contains("truncated"));
    assert!(node.administer(&line).contains("truncated"));
    let data = image(&path, 3);
    node.administer(&["volume", "migrate", path.to_str().unwrap(), "file", "--limit", "4K"]);
    node.kill();
    node.restart();
    assert!(
        node.administer(&["volume", "migrate", "file", "--limit", "0", "--wait"])
            .contains("can be unplugged")
    );
    assert!(stderr(node.gemel(&["volume", "migrate", path.to_str().unwrap(), "file"])).contains("exists"));

    let _array = Tgtd::start(folder.path(), port, TARGET, &path, &["--blocksize", "4096"]).unwrap();
    node.administer(&[
        "volume",
        "migrate",
        &format!("iscsi://127.0.0.1:{port}/{TARGET}/1"),
        "lun",
        "--limit",
        "128K",
    ]);
    assert!(node.administer(&["--json", "volume", "show", "lun"]).contains("\"sector_bytes\":4096"));
    crate::support::service::wait_until("the start is copied", || {
        !node.administer(&["volume", "migrate", "lun"]).contains(" 0 %")
    });
    File::options().write(true).open(&path).unwrap().write_all_at(b"changed", 128 << 10).unwrap();
    let stopped = node.gemel(&["volume", "migrate", "lun", "--limit", "0", "--wait"]);
    assert!(
        !stopped.status.success()
            && String::from_utf8_lossy(&stopped.stdout).contains("changed at byte 131072"),
        "{stopped:?}"
    );
    node.administer(&["job", "pause", "migration:lun"]);
    assert!(node.administer(&["volume", "migrate", "lun"]).contains("stopped: the source has changed"));
    node.administer(&["job", "resume", "migration:lun"]);
    assert!(node.administer(&["volume", "migrate", "lun", "--force", "--wait"]).contains("not compared"));
    for volume in ["file", "lun"] {
        let copy = folder.path().join(format!("{volume}.raw"));
        node.administer(&["volume", "export", volume, copy.to_str().unwrap()]);
        assert!(std::fs::read(copy).unwrap() == data, "{volume}");
    }
}

#[test]
fn a_source_is_not_released_while_the_clone_of_a_deleted_volume_needs_it() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(folder.path(), NodeSettings::on_plain_files());
    let outside = tempfile::tempdir().unwrap();
    let path = outside.path().join("old.raw");
    image(&path, 5);
    let source = path.to_str().unwrap();
    node.administer(&["volume", "migrate", source, "first", "--limit", "4K"]);
    let refusal = stderr(node.gemel(&["volume", "migrate", source, "first", "--sector", "4096"]));
    assert!(refusal.contains("sectors of 512 bytes"), "{refusal}");
    node.administer(&["volume", "clone", "first", "copy"]);
    let refusal = stderr(node.gemel(&["volume", "migrate", "first", "--finish", "--zeros"]));
    assert!(refusal.contains("its clones: volume copy"), "{refusal}");
    node.administer(&["volume", "delete", "first", "--deferred", "--confirm", "first"]);
    assert!(node.administer(&["volume", "migrate", "first"]).contains("copying"));
    assert!(
        stderr(node.gemel(&["volume", "migrate", source, "first"])).contains("gemel volume undelete first")
    );

    assert!(stderr(node.gemel(&["volume", "migrate", source, "second", "--wait"])).contains("still needs"));
    assert!(
        node.administer(&["volume", "migrate", "second"]).contains("keep the source connected: volume first")
    );
    crate::support::service::wait_until("the event names the other volume", || {
        node.administer(&["event", "list"]).contains("connected for volume first")
    });
    node.administer(&["volume", "undelete", "first"]);
    node.administer(&["volume", "migrate", "first", "--limit", "0", "--wait"]);
    assert!(node.administer(&["volume", "migrate", "second"]).contains("can be unplugged"));

    node.administer(&["volume", "migrate", source, "third", "--limit", "4K"]);
    let until = gemel_rpc::time::show_seconds(
        std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64 + 3_600_000,
    );
    node.administer(&["snapshot", "create", "third@kept", "--protect-until", &until]);
    assert!(
        stderr(node.gemel(&["volume", "migrate", "third", "--abandon", "--dry-run"])).contains("protected")
    );
}

#[test]
fn a_source_that_only_one_node_reaches_is_migrated_and_read_by_both() {
    let (folder, port) = (tempfile::tempdir().unwrap(), free_port());
    let [path, copy] = ["old", "copy.raw"].map(|name| folder.path().join(name));
    let (data, cluster) = (image(&path, 6), Cluster::start(ClusterSettings::on_plain_files()));
    let array = Tgtd::start(folder.path(), port, TARGET, &path, &[]).unwrap();
    array.admit_only("iqn.2026-11.io.gemel:test:node:b").unwrap();
    let url = format!("iscsi://127.0.0.1:{port}/{TARGET}/1");
    cluster.administer("a", &["volume", "migrate", &url, "data", "--limit", "4K"]);
    assert_eq!(cluster.volume("a", "data", "primary"), "b");
    cluster.move_volume("data", "a");
    crate::support::service::wait_until("node b knows that only it has the source", || {
        !String::from_utf8_lossy(&cluster.gemel("b", &["status"]).stdout).contains("continues if either")
    });
    for is_finished in [false, true] {
        if is_finished {
            finish(&cluster, "data", "0");
            cluster.stop("b");
        }
        cluster.administer("a", &["volume", "export", "data", copy.to_str().unwrap()]);
        assert!(std::fs::read(&copy).unwrap() == data);
        std::fs::remove_file(&copy).unwrap();
    }
}

#[test]
fn a_migration_takes_a_renamed_source_and_ends_without_a_lost_one() {
    let [folder, outside] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let mut node = Node::start(folder.path(), NodeSettings::on_plain_files());
    let [old, same, other] =
        ["old", "same", "other"].map(|name| outside.path().join(name).display().to_string());
    for path in [&old, &same, &other] {
        image(path.as_ref(), 7);
        File::options().write(true).open(path).unwrap().write_all_at(b"EFI PART", 4096).unwrap();
    }
    File::options().write(true).open(&other).unwrap().write_all_at(b"changed", 128 << 10).unwrap();
    for volume in ["moved", "lost", "zeroed", "left", "undone"] {
        assert!(node.administer(&["volume", "migrate", &old, volume, "--limit", "256K"]).contains("4096"));
        crate::support::service::wait_until("the start is copied", || {
            !node.administer(&["job", "show", volume]).contains(" 0 %")
        });
        node.administer(&["job", "pause", volume]);
    }
    node.kill();
    std::fs::remove_file(&old).unwrap();
    node.restart();
    let refusal = stderr(node.gemel(&["volume", "migrate", &other, "moved", "--force"]));
    assert!(refusal.contains("differs from the copied"), "{refusal}");
    assert!(stderr(node.gemel(&["volume", "migrate", &same, "moved"])).contains("add --force"));
    node.administer(&["volume", "migrate", &same, "moved", "--force", "--limit", "0"]);
    node.administer(&["job", "resume", "moved"]);
    node.administer(&["job", "wait", "migration:moved"]);
    let copy = outside.path().join("copy.raw").display().to_string();
    node.administer(&["snapshot", "create", "undone@first"]);
    node.administer(&["volume", "import", &same, "undone", "--confirm", "undone", "--size", "16M"]);
    assert!(
        stderr(node.gemel(&["volume", "migrate", "undone", "--finish"])).contains("only older snapshots")
    );
    node.administer(&["snapshot", "rollback", "undone@first", "--confirm", "undone"]);
    crate::support::service::wait_until("the rollback waits for the source", || {
        node.administer(&["job", "show", "rollback:undone"]).contains("only on the source")
    });
    node.administer(&["volume", "delete", "undone"]);
    assert!(stderr(node.gemel(&["volume", "export", "lost", &copy])).contains("only on the source"));
    assert!(
        stderr(node.gemel(&["volume", "migrate", "lost", "--finish"])).contains("and 16777216 is not copied")
    );
    let ended = node.gemel(&["volume", "migrate", "lost", "--finish", "--accept-loss", "--wait"]);
    assert!(stderr(ended).contains("not a full copy"));
    node.gemel(&["volume", "migrate", "zeroed", "--finish", "--zeros", "--accept-loss", "--wait"]);
    assert!(node.administer(&["volume", "migrate", "zeroed"]).contains("of it was not copied"));
    node.administer(&["volume", "export", "zeroed", &copy]);
    let zeroed = std::fs::read(&copy).unwrap();
    assert!(zeroed[4096..].starts_with(b"EFI PART") && zeroed.ends_with(&[0; MIB]));
    assert!(stderr(node.gemel(&["job", "cancel", "migration:left"])).contains("the only copy"));
    node.administer(&["volume", "migrate", &same, "left", "--force"]);
    crate::support::service::wait_until("it has a source to return to", || {
        node.gemel(&["job", "cancel", "left"]).status.success()
    });
    assert!(
        !node.gemel(&["volume", "show", "left"]).status.success()
            && !node.administer(&["job", "list"]).contains("migration")
    );
}
