//! Everyday changes to the volumes of a pair, as a connected host sees them: renaming, labels, deleting and restoring,
//! read-only access, and making a clone independent.

use serde_json::{Value, json};

use crate::support::guest::Guest;
use crate::support::pair::Pair;
use crate::support::service::{errors, wait_until};

const HOST: &str = "iqn.2026-01.org:host";
const BACKUP: &str = "iqn.2026-01.org:backup";
/// DATA PROTECT, WRITE PROTECTED.
const WRITE_PROTECTED: (u8, u8) = (7, 0x27);

/// Creates volume `data` on node a, with 1 in block 0 in snapshot `before`, and 2 since.
fn with_data(pair: &Pair) -> Guest {
    pair.list("a", &["volume", "create", "data", "--size", "16M", "--primary", "a"]);
    pair.list("a", &["access", "allow", "data", HOST]);
    wait_until("it is in sync", || pair.ask("a", &["volume", "show", "data"])["state"] == "in-sync");
    let mut host = Guest::open(pair, HOST, "data", "a");
    assert!(host.write(0, 1).is_good());
    pair.list("a", &["snapshot", "create", "data@before"]);
    assert!(host.write(0, 2).is_good());
    host
}

fn names(pair: &Pair, arguments: &[&str]) -> Value {
    pair.list("a", arguments).iter().map(|item| item["name"].clone()).collect()
}

fn hex(text: &str) -> String {
    text.bytes().map(|byte| format!("{byte:02x}")).collect()
}

#[test]
fn a_renamed_volume_keeps_its_identity_and_is_found_by_it() {
    let pair = Pair::start();
    let mut host = with_data(&pair);
    let before = pair.ask("a", &["volume", "show", "data"]);
    let (naa, wwid) = (before["naa"].as_str().unwrap(), before["wwid"].as_str().unwrap());
    assert!(host.identification().contains(&naa["naa.".len()..]) && wwid == naa.replace("naa.", "3"));
    pair.list("a", &["volume", "rename", "data", "records"]);
    pair.list(
        "a",
        &["volume", "set", "records", "--description", "Patient records", "--label", "owner=clinic"],
    );
    assert_eq!(pair.ask("a", &["volume", "resize", "records", "+16M"])["size_bytes"], 32 << 20);
    assert_eq!(host.read(0), 2);
    assert_eq!(names(&pair, &["volume", "list", "--label", "owner=clinic"]), json!(["records"]));
    assert_eq!(names(&pair, &["volume", "list", "--label", "owner=other"]), json!([]));
    // A new volume with the old name must not take the target.
    assert_ne!(pair.ask("a", &["volume", "create", "data", "--size", "16M"])["target"], before["target"]);
    pair.kill("a");
    let mut host = Guest::open(&pair, HOST, "records", "b");
    assert!(host.read(0) == 2 && host.identification().contains(&naa["naa.".len()..]));
    for name in [naa, wwid, &naa.to_uppercase()] {
        let found = pair.ask("b", &["volume", "show", name]);
        assert_eq!((&found["name"], &found["target"]), (&json!("records"), &before["target"]));
    }
    pair.demo.interrupt();
}

#[test]
fn a_deleted_volume_is_restored_with_its_snapshots_even_after_its_name_was_reused() {
    let pair = Pair::start();
    drop(with_data(&pair));
    pair.list("a", &["volume", "delete", "data", "--force"]);
    assert_eq!(names(&pair, &["volume", "list"]), json!(["demo"]));
    assert!(!pair.gemel("a", &["volume", "show", "data"]).status.success());
    for node in ["a", "b"] {
        pair.kill(node);
        pair.restart(node);
    }
    assert_eq!(names(&pair, &["volume", "list", "--deleted"]), json!(["data"]));
    wait_until("it is restored", || pair.gemel("b", &["volume", "undelete", "data"]).status.success());
    assert_eq!(Guest::open(&pair, HOST, "data", "b").read(0), 2);
    assert_eq!(names(&pair, &["snapshot", "list", "data"]), json!(["before"]));

    pair.list("a", &["volume", "delete", "data", "--force"]);
    pair.list("a", &["volume", "create", "data", "--size", "16M"]);
    pair.list("a", &["access", "allow", "data", HOST]);
    assert_eq!(pair.ask("a", &["volume", "show", "data"])["target"], "iqn.2026-11.io.gemel:demo:data.3");
    let mut new = Guest::open(&pair, HOST, "data", "a");
    assert_eq!(names(&pair, &["volume", "list", "--deleted"]), json!(["data.deleted-2"]));
    pair.list("a", &["volume", "undelete", "data.deleted-2"]);
    for node in ["a", "b"] {
        let mut old = Guest::open(&pair, HOST, "data.deleted-2", node);
        assert!(old.read(0) == 2 && old.identification().contains(&hex(":data,")));
    }
    pair.list("a", &["volume", "delete", "data.deleted-2", "--force", "--purge"]);
    assert_eq!(new.read(0), 0, "the new volume keeps its session");

    // The same for a local volume of the other node.
    pair.list("b", &["volume", "create", "own", "--size", "16M", "--local"]);
    pair.list("b", &["access", "allow", "own", HOST]);
    assert!(Guest::open(&pair, HOST, "own", "b").write(0, 3).is_good());
    pair.list("b", &["volume", "delete", "own", "--force"]);
    pair.list("a", &["volume", "create", "own", "--size", "16M", "--local"]);
    pair.list("a", &["volume", "undelete", "own.deleted-4"]);
    assert_eq!(Guest::open(&pair, HOST, "own.deleted-4", "b").read(0), 3);

    pair.list("a", &["volume", "delete", "data", "--force"]);
    pair.list("a", &["volume", "purge", "data"]);
    assert!(!pair.gemel("a", &["volume", "undelete", "data"]).status.success());
    pair.demo.interrupt();
}

#[test]
fn a_test_copy_is_refreshed_and_leaves_no_snapshot_behind() {
    let pair = Pair::start();
    let mut host = with_data(&pair);
    let snapshots = || names(&pair, &["snapshot", "list", "data"]);
    let mut refresh = |fill| {
        assert!(host.write(0, fill).is_good());
        let origin = pair.list("a", &["volume", "clone", "data", "test"])[0]["origin"].clone();
        pair.list("a", &["access", "allow", "test", HOST]);
        assert_eq!(Guest::open(&pair, HOST, "test", "a").read(0), fill);
        pair.list("a", &["volume", "delete", "test", "--force"]);
        origin
    };
    // This one is the administrator's.
    pair.list("a", &["snapshot", "create", "data@clone-test"]);
    assert_eq!([3, 4].map(&mut refresh), ["data@clone-test_2", "data@clone-test_3"]);
    pair.list("a", &["volume", "purge", "test"]);
    wait_until("one is left", || snapshots() == json!(["before", "clone-test", "clone-test_2"]));

    pair.list("a", &["volume", "move", "data", "--to", "b"]);
    pair.list("a", &["volume", "undelete", "test.deleted-3"]);
    pair.list("a", &["volume", "detach", "test.deleted-3", "--wait"]);
    let long = "v".repeat(128);
    pair.list("a", &["volume", "clone", "data", &long]);
    pair.list("a", &["volume", "delete", &long, "--purge"]);
    wait_until("none is left", || snapshots() == json!(["before", "clone-test"]));
    assert_eq!(Guest::open(&pair, HOST, "test.deleted-3", "a").read(0), 3);
    pair.demo.interrupt();
}

#[test]
fn a_backup_server_reads_a_volume_and_a_snapshot_and_cannot_write() {
    let pair = Pair::start();
    let mut host = with_data(&pair);
    pair.list("a", &["access", "allow", "data", BACKUP, "--read-only"]);
    pair.list("b", &["access", "allow", "data@before", BACKUP, "--read-only"]);
    let export =
        pair.list("b", &["volume", "list"]).into_iter().find(|volume| volume["snapshot_export"] == true);
    let export = export.unwrap()["name"].as_str().unwrap().to_owned();
    for (volume, byte) in [("data", 2), (&*export, 1)] {
        for node in ["a", "b"] {
            let mut backup = Guest::open(&pair, BACKUP, volume, node);
            assert_eq!(
                backup.write(0, 9).sense_codes().map(|(key, code, _)| (key, code)),
                Some(WRITE_PROTECTED)
            );
            assert_eq!(backup.read(0), byte, "{volume} at {node}");
        }
    }
    assert!(host.write(0, 3).is_good());
    assert!(pair.refusal("a", &["volume", "resize", &export, "--size", "32M"]).contains("only exports"));
    pair.list("a", &["volume", "clone", &export, "work"]);
    pair.list("a", &["volume", "delete", "work"]);
    pair.list("a", &["access", "deny", "data@before", BACKUP]);
    pair.list("a", &["volume", "purge", "work"]);
    pair.list("b", &["access", "allow", "data@before", BACKUP, "--read-only"]);
    pair.list("a", &["access", "deny", "data@before", BACKUP]);
    assert_eq!(names(&pair, &["volume", "list"]), json!(["demo", "data"]));
    wait_until("the snapshot can go", || {
        pair.gemel("a", &["snapshot", "delete", "data@before"]).status.success()
    });
    pair.demo.interrupt();
}

#[test]
#[ignore = "the store's simulator and the site test also detach clones; make test-full runs it"]
fn an_independent_clone_outlives_its_origin_on_both_nodes() {
    let pair = Pair::start();
    let mut origin = with_data(&pair);
    (1..200).for_each(|block| assert!(origin.write(block * 16, block as u8).is_good()));
    drop(origin);
    pair.list("a", &["snapshot", "create", "data@image"]);
    pair.list("a", &["clone", "create", "data@image", "copy"]);
    pair.list("a", &["access", "allow", "copy", HOST]);
    let mut host = Guest::open(&pair, HOST, "copy", "a");
    assert!(host.write(16, 0xff).is_good());
    let refused = pair.gemel("a", &["volume", "delete", "data", "--force"]);
    assert!(!refused.status.success() && errors(&refused).contains("copy"), "{}", errors(&refused));
    assert_eq!(pair.ask("b", &["volume", "detach", "copy", "--wait"])["origin"], "");
    pair.list("a", &["volume", "delete", "data", "--force", "--purge"]);
    let check = |host: &mut Guest| {
        assert_eq!([host.read(0), host.read(16), host.read(17)], [2, 0xff, 0]);
        (2..200).for_each(|block| assert_eq!(host.read(block * 16), block as u8));
    };
    check(&mut host);
    pair.kill("b");
    let state = || pair.ask("a", &["volume", "show", "copy"])["state"].clone();
    wait_until("it runs solo", || state() == "solo");
    pair.restart("b");
    wait_until("it is in sync", || state() == "in-sync");
    pair.kill("a");
    check(&mut Guest::open(&pair, HOST, "copy", "b"));
    pair.demo.interrupt();
}
