//! No call changes what it was not asked to.

use gemel_harness::web::Web;
use serde_json::json;

use super::*;

/// Adds an administrator, and returns a client of the REST API with a token of theirs.
fn administrator(node: &Service, name: &str) -> Web {
    let file = node.folder.path().join("password");
    std::fs::write(&file, "a long password\n").unwrap();
    run(node, &format!("user add {name} --role administrator --password-file {}", file.display()));
    let token = run(node, &format!("user token create {name} script")).remove(0);
    let address = SocketAddr::from(([127, 0, 0, 1], node.console));
    Web::new(address, &node.state_dir().join("console.pem")).script(token["token"].as_str().unwrap())
}

#[test]
fn a_read_only_host_becomes_a_writer_only_when_that_is_asked_for() {
    let node = Service::serving();
    let may_write = || write(&mut login(&node, &target_of(&node, "db")), 0, 1);
    run(&node, "volume create db --size 4M");
    run(&node, &format!("host add backup {HOST}"));
    run(&node, "access group change readers --add host:backup");
    run(&node, "access allow db group:readers --read-only");
    run(&node, "access allow db group:readers");
    run(&node, "access allow db *");
    run(&node, "access group change writers --add iqn.2026-11.io.gemel:other");
    run(&node, "access allow db group:writers");
    for line in [
        "access allow db host:backup",
        "access deny db group:readers",
        "access group change writers --add host:backup",
        "access group change readers --remove host:backup",
    ] {
        assert!(refused(&node, line).contains("could then write"), "{line}");
        let plan = node.succeed(&words(&format!("{line} --dry-run")));
        assert!(plan.contains("could then write") && plan.contains("would stop"), "{plan}");
    }
    assert!(!may_write());
    run(&node, "access allow db group:readers --read-write");
    assert!(may_write());
    run(&node, "access allow db host:backup --read-only");
    let target =
        run(&node, "access allow db host:backup --lun auto")[0]["target"].as_str().unwrap().to_owned();
    assert!(!write(&mut login(&node, &target), 0, 2));
}

#[test]
fn a_recipient_is_replaced_only_by_name_and_keeps_what_is_omitted() {
    let node = Service::serving();
    let file = node.folder.path().join("url");
    std::fs::write(&file, "https://127.0.0.1:1/pager\n").unwrap();
    let add = format!("alert add webhook --url-file {}", file.display());
    run(&node, &format!("{add} --severity error --summary 07:00"));
    run(&node, &add);
    assert!(refused(&node, "alert add webhook --url https://127.0.0.1:2/chat").contains("--name"));
    let changed =
        run(&node, "alert add webhook --name webhook --url https://127.0.0.1:2/chat --repeat 1").remove(0);
    let shown = json!([
        changed["webhook"]["url"],
        changed["severity"],
        changed["summary_at"],
        changed["repeat_hours"]
    ]);
    assert_eq!(shown, json!(["https://127.0.0.1:2", "error", "07:00", 1]));
    let only_url = json!({ "webhook": { "url": "https://127.0.0.1:2/chat" } });
    let (_, put) = administrator(&node, "anne").json("PUT", "/api/v1/alerts/webhook", Some(&only_url));
    assert_eq!(
        json!([put["severity"], put["summary_at"], put["repeat_hours"]]),
        json!(["error", "07:00", 1])
    );
}

#[test]
fn a_new_volume_does_not_get_the_target_of_one_that_a_host_had_access_to() {
    let node = Service::serving();
    let mut targets = Vec::new();
    for options in ["--force", "--force --purge", "--purge"] {
        run(&node, "volume create disk --size 4M");
        run(&node, "access allow disk *");
        targets.push(target_of(&node, "disk"));
        assert!(write(&mut login(&node, targets.last().unwrap()), 0, 1));
        gemel_harness::service::wait_until("the host is gone", || {
            run(&node, "volume show disk")[0]["sessions"] == 0
        });
        run(&node, &format!("volume delete disk --confirm disk {options}"));
    }
    for line in ["volume create disk --size 4M", "access allow disk *", "access deny disk *"] {
        run(&node, line);
    }
    targets.push(target_of(&node, "disk"));
    run(&node, "volume delete disk --confirm disk");
    run(&node, "volume create disk --size 4M");
    targets.push(target_of(&node, "disk"));
    assert_eq!(std::collections::BTreeSet::from_iter(&targets).len(), 5, "{targets:?}");
}

#[test]
fn a_new_chap_secret_keeps_the_user_names_and_mutual_chap() {
    let node = Service::serving();
    let [first, second, mutual] = ["first", "second", "mutual"].map(|name| {
        let file = node.folder.path().join(name);
        std::fs::write(&file, format!("the {name} secret\n")).unwrap();
        file.display().to_string()
    });
    let mut web = administrator(&node, "anne");
    let mut set = |options: &str| {
        run(&node, &format!("access chap set {HOST} {options}"));
        let (_, chap) = web.json("GET", &format!("/api/v1/chap/{HOST}"), None);
        json!([chap["incoming"]["user"], chap["outgoing"]["user"]])
    };
    set(&format!("--user one --secret-file {first} --mutual-user two --mutual-secret-file {mutual}"));
    assert_eq!(set(&format!("--secret-file {second}")), json!(["one", "two"]));
    assert_eq!(set(&format!("--secret-file {second} --no-mutual")), json!(["one", null]));
}

#[test]
fn the_rest_api_keeps_the_last_administrator() {
    let node = Service::serving();
    let mut web = administrator(&node, "anne");
    let demotion = json!({ "role": "viewer" });
    for (method, path, body) in
        [("PUT", "/api/v1/users/anne/role", Some(&demotion)), ("DELETE", "/api/v1/users/anne", None)]
    {
        let (status, answer) = web.json(method, path, body);
        assert!(status >= 400 && answer.to_string().contains("user-is-last-administrator"), "{answer}");
    }
    administrator(&node, "bruno");
    assert_eq!(web.json("PUT", "/api/v1/users/anne/role", Some(&demotion)).0, 200);
    run(&node, "user remove bruno");
}
