//! `gemel job`, `/jobs` and the console's page, and long work beside replication.

use serde_json::{Value, json};

use crate::support::replication::{noise, paired};
use crate::support::service::{Service, wait_until};
use crate::support::users::script;

fn run(service: &Service, line: &str) -> Value {
    service.json(&Vec::from_iter(line.split(' '))).pop().unwrap_or_default()
}

#[test]
fn a_shrink_and_an_import_are_listed_paused_and_cancelled() {
    let mut service = Service::serving();
    let data = noise(1, 48 << 20);
    service.fill("data", &data);
    let capacity = run(&service, "pool show")["capacity_bytes"].clone();
    run(&service, "pool rebuild-priority low");
    run(&service, "pool shrink 3");
    assert_eq!(run(&service, "job pause shrink")["state"], "paused");
    service.end("-KILL");
    service.start();
    let listed = run(&service, "job show shrink:a");
    assert!(listed["state"] == "paused" && listed["requested_by"] != "", "{listed}");
    assert!(run(&service, "disk list")["reason"].as_str().unwrap().contains("leaving"));
    wait_until("the pause is a notice", || {
        run(&service, "status")["notices"].to_string().contains("job-paused")
    });
    assert!(crate::support::users::signed_in(&service, "viewer").get("/jobs").body.contains("Paused"));
    let mut rest = script(&service);
    assert_eq!(rest("GET", "jobs", Value::Null).1["jobs"][0]["state"], "paused");
    assert_eq!(rest("POST", "jobs/shrink:a/control", json!({ "action": "cancel" })).0, 200);
    let waited = service.gemel(&["job", "wait", "shrink:a"]);
    assert!(!waited.status.success() && waited.stdout == b"shrink:a cancelled\n");
    assert_eq!(run(&service, "pool show")["capacity_bytes"], capacity);

    let mut import =
        service.gemel_command(&["volume", "import", "-", "data", "--confirm", "data", "--format", "raw"]);
    let mut import = import.stdin(std::process::Stdio::piped()).spawn().unwrap();
    std::io::Write::write_all(import.stdin.as_mut().unwrap(), &noise(2, 24 << 20)).unwrap();
    wait_until("it writes", || run(&service, "job show import:data")["done_bytes"] != 0);
    run(&service, "job cancel import:data");
    wait_until("it is undone", || run(&service, "job show import:data")["state"] == "cancelled");
    assert!(!import.wait().unwrap().success() && service.contents("data") == data);
    service.end("-KILL");
    service.start();
    assert_eq!(run(&service, "job show import:data")["state"], "cancelled");
    let mut import = service.gemel_command(&[
        "volume",
        "import",
        "-",
        "data",
        "--confirm",
        "data",
        "--format",
        "raw",
        "--in-place",
    ]);
    let mut import = import.stdin(std::process::Stdio::piped()).spawn().unwrap();
    let size_bytes = run(&service, "volume show data")["size_bytes"].as_u64().unwrap();
    // The image is too large, and the command may stop reading it.
    let _ = std::io::copy(
        &mut std::io::Read::take(std::io::repeat(0), size_bytes + (1 << 20)),
        &mut import.stdin.take().unwrap(),
    );
    assert!(!import.wait().unwrap().success());
    assert_eq!(service.gemel(&["job", "wait", "import:data"]).stdout, b"import:data cancelled\n");
    run(&service, "volume rename data former");
    run(&service, "volume create data --size 1M");
    assert!(service.refuse(&["job", "wait", "import:data"]).1.contains("there is no job"));
    assert!(service.refuse(&["job", "wait", "rebuild:a"]).1.contains("there is no job"));
}

#[test]
fn a_group_is_replicated_during_a_migration_and_with_new_keys() {
    let (source, third) = paired(&[]);
    let (old, data) = (source.folder.path().join("old.raw"), noise(1, 2 << 20));
    std::fs::write(&old, &data).unwrap();
    run(&source, &format!("volume migrate {} archive --limit 4K", old.display()));
    source.fill("db", &data);
    run(&source, "replication add archive db --to dr");
    run(&source, "replication run db --wait");
    assert!(third.contents("db") == data);
    run(&source, "job limit migration:archive 0");
    run(&source, "job wait migration:archive");
    run(&source, "replication run db --wait");
    for side in [&source, &third] {
        run(side, "remote replace-key");
        wait_until("the new key is refused", || {
            source.json(&["replication", "run", "db"]).iter().any(|replication| replication["problem"] != "")
        });
        let token = run(&third, "remote token --name test --address localhost");
        run(&source, &format!("remote add dr {} --replace", token["token"].as_str().unwrap()));
        run(&source, "replication run db --wait");
    }
    assert!(third.contents("archive") == data);
}

#[test]
fn a_migration_that_gives_up_its_rest_costs_other_volumes_no_space_and_no_recovery_point() {
    let ((mut source, third), data) = (paired(&[]), noise(1, 2 << 20));
    let sources = [("small", 4 << 20), ("large", 64 << 30)].map(|(name, bytes)| {
        let old = source.folder.path().join(name);
        std::fs::write(&old, &data).unwrap();
        std::fs::File::options().write(true).open(&old).unwrap().set_len(bytes).unwrap();
        run(&source, &format!("volume migrate {} {name} --limit 4K", old.display()));
        old
    });
    source.fill("db", &data);
    source.end("-KILL");
    sources.iter().for_each(|old| std::fs::remove_file(old).unwrap());
    source.start();
    assert!(
        source.refuse(&["volume", "migrate", "large", "--finish", "--accept-loss"]).1.contains("--zeros")
    );
    run(&source, "volume migrate small --finish --accept-loss");
    wait_until("it ends", || run(&source, "job show migration:small")["state"] == "failed");
    run(&source, "volume clone small copy");
    run(&source, "replication add small copy db --to dr");
    run(&source, "replication run db --wait");
    assert!(third.contents("db") == data);
}
