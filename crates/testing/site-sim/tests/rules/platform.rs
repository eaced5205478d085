//! What a platform's plugin relies on: scoped tokens, deferred deletion, long chains of clones, and answers that it can act on.

use bytes::Bytes;
use gemel_iscsi::initiator::{Command, LoginSettings};
use serde_json::{Value, json};

use crate::support::initiator::{Session, read_command, write_command};
use crate::support::pair::Pair;
use crate::support::service::wait_until;
use crate::support::web::Web;

const MIB: u64 = 1 << 20;

/// Sends a command to a volume through node b. It must work at once, after the unit attentions of a new session.
fn send(pair: &Pair, volume: &str, command: &Command) -> Vec<u8> {
    let target = pair.list("a", &["access", "allow", volume, "*"])[0]["target"].as_str().unwrap().to_owned();
    let mut session =
        Session::open(pair.portal_of("b"), LoginSettings::normal("iqn.2026-01.org:host", &target)).unwrap();
    let mut outcomes = std::iter::repeat_with(|| session.execute(command.clone()).unwrap()).take(4);
    let outcome = outcomes.find(|outcome| !matches!(outcome.sense_codes(), Some((6, ..)))).unwrap();
    assert!(outcome.is_good(), "{volume}: {:?}", outcome.sense_codes());
    outcome.data.to_vec()
}

fn write(pair: &Pair, volume: &str, block: u64, bytes: &[u8]) {
    let data = Bytes::from(Vec::from_iter(bytes.iter().map(|byte| vec![*byte; 4096])).concat());
    send(pair, volume, &write_command(0, block * 8, bytes.len() as u32 * 8, data));
}

/// The first byte of each block.
fn read(pair: &Pair, volume: &str, block: u64, count: u32) -> Vec<u8> {
    send(pair, volume, &read_command(0, block * 8, count * 8, count * 4096))
        .into_iter()
        .step_by(4096)
        .collect()
}

fn names(listed: &[Value]) -> Vec<&str> {
    listed.iter().map(|item| item["name"].as_str().unwrap()).collect()
}

#[test]
fn clones_outlive_their_deleted_origins_at_any_depth() {
    let pair = Pair::start();
    pair.list("a", &["volume", "create", "v0", "--size", "4K"]);
    write(&pair, "v0", 0, &[1]);
    // As Kubernetes does it: clone, and delete the source.
    for depth in 1..=36u8 {
        let (origin, clone, size) =
            (format!("v{}", depth - 1), format!("v{depth}"), format!("{}K", 4 * (u32::from(depth) + 1)));
        let created = pair.list("b", &["volume", "clone", &origin, &clone, "--size", &size]);
        assert_eq!(created[0]["state"], "in-sync");
        write(&pair, &clone, depth.into(), &[depth + 1]);
        pair.list("a", &["volume", "delete", &origin, "--deferred", "--purge", "--force"]);
        if depth == 12 {
            assert_eq!(pair.list("b", &["volume", "list", "--deleted"])[0]["needed_by"], "v12");
            assert!(pair.refusal("a", &["volume", "purge", "v3"]).contains("delete volume v12"));
            pair.crash_and_recover("a");
            pair.wait_until_healthy();
            assert_eq!(read(&pair, "v12", 0, 13), Vec::from_iter(1..=13));
        }
    }
    // A deep clone becomes independent by itself, which frees the chain above it.
    let kept = || pair.list("a", &["volume", "list", "--deleted"]).len();
    wait_until("the chain is gone", || kept() <= 3);
    pair.list("a", &["volume", "detach", "v36", "--wait"]);
    wait_until("the rest is gone", || kept() == 0);
    assert_eq!(names(&pair.list("b", &["volume", "list"])), ["demo", "v36"]);
    assert_eq!(read(&pair, "v36", 0, 37), Vec::from_iter(1..=37));
    pair.demo.interrupt();
}

#[test]
fn a_deleted_snapshot_gives_up_its_name_at_once_and_its_space_after_its_clone() {
    let pair = Pair::start();
    pair.list("a", &["volume", "create", "db", "--size", "1M", "--primary", "a"]);
    write(&pair, "db", 0, &[1; 10]);
    pair.list("a", &["snapshot", "create", "db@s"]);
    pair.list("a", &["volume", "clone", "db@s", "copy"]);
    write(&pair, "db", 0, &[2; 6]);
    assert!(pair.refusal("b", &["snapshot", "delete", "db@s"]).contains("--deferred"));
    pair.list("b", &["snapshot", "delete", "db@s", "--deferred"]);
    assert!(pair.list("a", &["snapshot", "list"]).is_empty());
    pair.list("a", &["volume", "move", "db", "--to", "b"]);
    pair.list("a", &["snapshot", "create", "db@s"]);
    write(&pair, "db", 4, &[3; 4]);
    // Blocks 4 and 5. The deleted snapshot holds 6 and 7 too.
    let frees = || {
        pair.list("a", &["snapshot", "list", "db"])
            .iter()
            .map(|snapshot| snapshot["unique_bytes"].as_u64())
            .collect::<Vec<_>>()
    };
    assert_eq!(frees(), [Some(2 * 4096)]);
    assert_eq!(read(&pair, "copy", 0, 10), [1; 10]);
    pair.list("a", &["volume", "delete", "copy", "--purge", "--force"]);
    wait_until("it is dropped", || frees() == [Some(4 * 4096)]);

    pair.list("a", &["snapshot", "rollback", "db@s", "--confirm", "db", "--force", "--discard"]);
    pair.list("a", &["volume", "resize", "db", "1T"]);
    pair.list("a", &["snapshot", "create", "db@next"]);
    assert_eq!(names(&pair.list("a", &["snapshot", "list"])), ["s", "next"]);
    assert_eq!(read(&pair, "db", 0, 11), [2, 2, 2, 2, 2, 2, 1, 1, 1, 1, 0]);
    pair.demo.interrupt();
}

/// Whether the rewrite is still running depends on timing, and must not matter. The simulator covers both cases.
#[test]
fn a_rollback_is_followed_at_once_by_snapshots_and_the_deletion_of_its_target() {
    let pair = Pair::start();
    pair.list("a", &["volume", "create", "db", "--size", "64M"]);
    let fill = |byte| (0..32).for_each(|mib| write(&pair, "db", mib * 256, &[byte; 256]));
    fill(1);
    pair.list("a", &["snapshot", "create", "db@good"]);
    fill(2);
    pair.list("a", &["snapshot", "rollback", "db@good", "--confirm", "db", "--force", "--discard"]);
    pair.list("a", &["snapshot", "create", "db@next"]);
    pair.list("a", &["snapshot", "delete", "db@good"]);
    assert_eq!(names(&pair.list("a", &["snapshot", "list"])), ["next"]);
    pair.list("a", &["volume", "clone", "db@next", "copy"]);
    assert_eq!(read(&pair, "copy", 31 * 256, 256), [1; 256]);
    pair.list("a", &["volume", "delete", "copy", "--purge", "--force"]);
    wait_until("the rewrite has ended", || {
        pair.ask("a", &["volume", "show", "db"])["rollback_percent"].is_null()
    });
    wait_until("the list shows all the space that is held", || {
        let held = pair.ask("a", &["volume", "show", "db"])["snapshot_bytes"].as_u64().unwrap();
        pair.list("a", &["snapshot", "list", "db"])[0]["unique_bytes"] == held
    });
    pair.list("a", &["snapshot", "delete", "db@next"]);
    wait_until("the space is free", || pair.ask("a", &["volume", "show", "db"])["snapshot_bytes"] == 0);
    assert_eq!(read(&pair, "db", 31 * 256, 256), [1; 256]);
    pair.demo.interrupt();
}

fn tenant(pair: &Pair, node: &str, name: &str) -> Web {
    let scope = format!("tenant={name}");
    let token =
        pair.ask("a", &["user", "token", "create", "plugins", name, "--scope", &scope, "--quota", "64M"]);
    let mut web = pair.console(node).script(token["token"].as_str().unwrap());
    wait_until("the node knows the token", || web.get("/api/v1/cluster").status == 200);
    web
}

/// Makes a call, and checks its status.
#[track_caller]
pub fn call(web: &mut Web, status: u16, request: &str, body: Value) -> Value {
    let (method, path) = request.split_once(' ').unwrap();
    let (answered, answer) =
        web.json(method, &format!("/api/v1/{path}"), Some(&body).filter(|body| !body.is_null()));
    assert_eq!(answered, status, "{request} {body}: {answer}");
    answer
}

#[test]
fn a_scoped_token_reaches_its_own_volumes_and_hosts_and_nothing_else() {
    let pair = Pair::start();
    pair.list("a", &["user", "add", "plugins", "--role", "administrator", "--link"]);
    pair.list("a", &["volume", "create", "records", "--size", "16M"]);
    pair.list("a", &["snapshot", "create", "records@s"]);
    pair.list("a", &["host", "add", "esx", "iqn.2026-01.org:esx"]);
    pair.list("a", &["access", "allow", "records", "host:esx", "--lun", "auto"]);
    let (one, two) = (&mut tenant(&pair, "b", "one"), &mut tenant(&pair, "a", "two"));
    let created = call(one, 200, "POST volumes", json!({"name": "own", "size_bytes": 16 * MIB}));
    assert_eq!((&created["labels"], &created["state"]), (&json!({"tenant": "one"}), &json!("in-sync")));
    call(one, 200, "PUT named-hosts/k1", json!({"initiators": ["iqn.2026-01.org:k1"]}));
    call(two, 200, "PUT named-hosts/k2", json!({"initiators": ["iqn.2026-01.org:k2"]}));
    for request in [
        "PUT volumes/own/access/host:k1?lun=auto",
        "PUT volumes/own/access/host:esx?lun=auto",
        "POST volumes/own/snapshots?name=s",
    ] {
        call(one, 200, request, Value::Null);
    }

    let wwid = pair.ask("a", &["volume", "show", "records"])["wwid"].as_str().unwrap().to_owned();
    let secret = json!({"incoming": {"user": "u", "secret": "twelve-letters"}});
    for (status, request, body) in [
        (404, "GET volumes/records", Value::Null),
        (
            400,
            &format!("GET volumes/{}", created["target"].as_str().unwrap().replace(":own", ":records")),
            Value::Null,
        ),
        (404, &format!("GET volumes/{wwid}"), Value::Null),
        (404, "DELETE volumes/records", Value::Null),
        (404, "POST volumes/records/clone", json!({"name": "stolen"})),
        (404, "PATCH volumes/records", json!({"labels": {"tenant": "one"}})),
        (404, "PUT volumes/records@s/access/host:k1", Value::Null),
        (404, "POST snapshot-groups", json!({"volumes": ["own", "records"]})),
        (409, "POST volumes", json!({"name": "records", "size_bytes": 16 * MIB, "if_not_exists": true})),
        (403, "PATCH volumes/own", json!({"labels": {"tenant": "two"}})),
        (403, "PATCH volumes/own", json!({"labels": {"tenant": ""}})),
        (403, "PATCH named-hosts/esx", json!({"added": ["iqn.2026-01.org:mine"]})),
        (403, "PUT named-hosts/k2", json!({"initiators": ["iqn.2026-01.org:mine"]})),
        (403, "PUT host-groups/g", json!({"initiators": ["iqn.2026-01.org:esx"]})),
        (403, "PUT chap/iqn.2026-01.org:esx", secret.clone()),
        (403, "PUT chap/host:esx", secret),
        (403, "PUT volumes/own/access/host:k2", Value::Null),
        (403, "POST users/plugins/tokens", json!({"name": "free"})),
        (403, "GET events", Value::Null),
        (403, "GET disks", Value::Null),
        (403, "GET load", Value::Null),
        (403, "PUT volumes/own/snapshot-schedule", json!({"schedule": {"every_seconds": 60, "keep": 100}})),
        (403, "PATCH volumes/own", json!({"retention_seconds": 3600})),
        (409, "POST volumes/own/resize", json!({"add_bytes": 49 * MIB})),
        (409, "POST volumes/own/clone", json!({"name": "large", "size_bytes": 49 * MIB})),
    ] {
        call(one, status, request, body);
    }
    assert_eq!(one.get("/metrics").status, 403);
    pair.list("b", &["volume", "clone", "own@s", "records-copy"]);
    for request in ["DELETE volumes/own", "DELETE volumes/own/snapshots/s"] {
        let refusal = call(one, 409, request, Value::Null).to_string();
        assert!(!refusal.contains("records") && refusal.contains("clone"), "{refusal}");
    }
    pair.list("b", &["user", "add", "night", "--role", "operator", "--link"]);
    let token = pair.ask("b", &["user", "token", "create", "night", "shift", "--scope", "tenant=one"]);
    let operator = &mut pair.console("b").script(token["token"].as_str().unwrap());
    for (status, request, body) in [
        (200, "PATCH volumes/own", json!({"iops_limit": 100})),
        (403, "PATCH volumes/own", json!({"iops_limit": 0})),
        (403, "POST volumes/own/snapshots", json!({"protected_until_ms": u64::MAX})),
    ] {
        call(operator, status, request, body);
    }
    // No answer names what lies outside, whichever calls there are.
    let paths = call(one, 200, "GET openapi.json", Value::Null)["paths"].clone();
    let lists = paths
        .as_object()
        .unwrap()
        .iter()
        .filter(|(path, methods)| !path.contains('{') && methods["get"].is_object());
    for (path, _) in lists {
        let answer = one.get(&format!("/api/v1{path}"));
        let is_clean = ["records", "org:esx", "k2"].iter().all(|word| !answer.body.contains(word));
        assert!(answer.status != 200 || is_clean, "{path}: {}", answer.body);
    }

    // Parallel calls through both nodes stay within the quota together.
    let token = pair.ask(
        "a",
        &["user", "token", "create", "plugins", "again", "--scope", "tenant=one", "--quota", "64M"],
    );
    std::thread::scope(|scope| {
        for number in 0..8 {
            let mut web = pair.console(["a", "b"][number % 2]).script(token["token"].as_str().unwrap());
            wait_until("the node knows the token", || web.get("/api/v1/cluster").status == 200);
            scope.spawn(move || {
                web.json(
                    "POST",
                    "/api/v1/volumes",
                    Some(&json!({"name": format!("n{number}"), "size_bytes": 16 * MIB})),
                )
            });
        }
    });
    assert_eq!(pair.list("a", &["volume", "list", "--label", "tenant=one"]).len(), 4);

    // A token that is over its quota can still repeat a creation.
    let tight = pair
        .ask("a", &["user", "token", "create", "plugins", "tight", "--scope", "tenant=one", "--quota", "1M"]);
    let mut tight = pair.console("a").script(tight["token"].as_str().unwrap());
    let volumes = pair.list("a", &["volume", "list", "--label", "tenant=one"]);
    let name =
        &volumes.iter().find(|volume| volume["name"].as_str().unwrap().starts_with('n')).unwrap()["name"];
    call(
        &mut tight,
        200,
        "POST volumes",
        json!({"name": name, "size_bytes": 16 * MIB, "if_not_exists": true}),
    );

    pair.kill("a");
    pair.kill("w");
    let refused = one.ask("POST", "/api/v1/volumes/own/rename?new_name=other", None);
    assert!(refused.status == 503 && refused.head.to_lowercase().contains("retry-after"), "{refused:?}");
    pair.demo.interrupt();
}

#[test]
fn a_platform_deletes_its_disks_keeps_its_hosts_and_stays_within_its_limits() {
    let pair = Pair::start();
    pair.list("a", &["user", "add", "plugins", "--role", "administrator", "--link"]);
    let web = &mut tenant(&pair, "a", "one");
    let new = json!({"name": "disk", "size_bytes": MIB, "primary": "b"});
    let now_ms = || u64::try_from(std::time::UNIX_EPOCH.elapsed().unwrap().as_millis()).unwrap();
    let wwid = call(web, 200, "POST volumes", new.clone())["wwid"].as_str().unwrap().to_owned();
    write(&pair, "disk", 0, &[7]);
    let until_ms = now_ms() + 7 * 86_400_000;
    call(web, 200, "POST volumes/disk/snapshots", json!({"name": "s", "protected_until_ms": until_ms}));
    assert!(pair.refusal("a", &["volume", "delete", "disk", "--force", "--deferred"]).contains("protected"));
    call(web, 409, "DELETE volumes/disk?force=true", Value::Null);
    let delete = "DELETE volumes/disk?force=true&deferred=true&purge=true";
    assert_eq!(call(web, 200, delete, Value::Null)["purge_ms"], until_ms);
    assert!(pair.refusal("b", &["volume", "purge", "disk"]).contains("protected"));
    let deleted = || pair.list("a", &["volume", "list", "--deleted"]);
    wait_until("a knows it", || deleted().len() == 1);
    call(web, 200, "POST volumes", new);
    call(web, 200, "POST volumes/disk/snapshots", json!({"protected_until_ms": now_ms() + 3000}));
    call(web, 200, delete, Value::Null);

    check_host_stays_usable(&pair, web);
    pair.crash_and_recover("b");
    pair.wait_until_healthy();
    wait_until("the second disk is purged", || deleted().len() == 1);
    assert_eq!(names(&pair.list("b", &["snapshot", "list"])), ["s"]);
    call(web, 200, &format!("GET volumes/{wwid}/snapshots/s"), Value::Null);
    call(&mut tenant(&pair, "a", "two"), 404, &format!("GET volumes/{wwid}/snapshots"), Value::Null);
    call(web, 200, &format!("POST volumes/{wwid}/clone"), json!({"name": "disk", "snapshot": "s"}));
    assert_eq!(read(&pair, "disk", 0, 1), [7]);
    check_limits(&pair, web);
    pair.demo.interrupt();
}

fn check_host_stays_usable(pair: &Pair, web: &mut Web) {
    let secret = json!({"incoming": {"user": "u", "secret": "twelve-letters"}});
    let connect = |web: &mut Web| {
        call(web, 200, "POST named-hosts", json!({"name": "k1", "initiators": ["iqn.2026-01.org:k1"]}));
        call(web, 200, "PUT chap/host:k1", secret.clone());
        call(web, 200, "POST named-hosts/k1/luns/release", json!({"luns": []}));
        call(web, 200, "GET named-hosts/k1/luns", Value::Null)["luns"].clone()
    };
    call(web, 404, "GET named-hosts/k1/luns", Value::Null);
    connect(web);
    let token = pair.ask("a", &["user", "token", "create", "plugins", "all"]);
    let administrator = &mut pair.console("a").script(token["token"].as_str().unwrap());
    let other = json!({"incoming": {"user": "u", "secret": "other-letters"}});
    for (request, body) in [
        ("PUT host-groups/room", json!({"initiators": ["host:k1"]})),
        ("PUT chap/group:room", other.clone()),
        ("PUT chap/host:k1", other.clone()),
        ("PUT chap/iqn.2026-01.org:k1", other.clone()),
        ("PATCH named-hosts/k1", json!({"added": ["iqn.2026-01.org:second"]})),
        ("PUT volumes/demo/access/host:k1?lun=auto", Value::Null),
    ] {
        call(administrator, 200, request, body);
        connect(web);
    }
    call(administrator, 404, "GET chap/iqn.2026-01.org:k1", Value::Null);
    assert_eq!(connect(web)[0]["volume"], pair.ask("a", &["volume", "show", "demo"])["wwid"]);
    call(web, 403, "PATCH named-hosts/k1", json!({"added": ["iqn.2026-01.org:mine"]}));
    call(web, 403, "DELETE chap/host:k1", Value::Null);
    call(administrator, 200, "PUT chap/host:k1", other);
    call(web, 403, "PUT chap/host:k1", secret.clone());
}

/// The scope has a held volume, and its clone of 1 MiB.
fn check_limits(pair: &Pair, web: &mut Web) {
    let has_used = |web: &mut Web, bytes: u64| {
        wait_until("the quota follows", || {
            call(web, 200, "GET capacity", Value::Null)["used_bytes"] == bytes
        });
    };
    call(
        web,
        200,
        "POST volumes",
        json!({"name": "local", "size_bytes": MIB, "mirrored": false, "primary": "b"}),
    );
    has_used(web, 2 * MIB);
    write(pair, "local", 0, &[1; 256]);
    call(web, 200, "POST volumes/local/snapshots?name=s", Value::Null);
    write(pair, "local", 0, &[2; 256]);
    has_used(web, 3 * MIB);

    // The last clone frees an origin that takes space beyond it.
    call(web, 200, "POST volumes/local/clone", json!({"name": "restored", "snapshot": "s"}));
    call(web, 200, "DELETE volumes/local?force=true&deferred=true", Value::Null);
    has_used(web, 2 * MIB);
    assert_eq!(read(pair, "restored", 0, 256), [1; 256]);

    call(web, 403, "PATCH scopes/tenant=one", json!({"max_volumes": 4096}));
    assert_eq!(
        pair.ask("a", &["user", "scope", "set", "tenant=one", "--max-volumes", "3"])["volume_count"],
        2
    );
    call(web, 200, "POST volumes/disk/snapshots?name=t", Value::Null);
    call(web, 200, "PUT volumes/disk@t/access/host:k1?lun=auto", Value::Null);
    let refusal = call(web, 409, "POST volumes", json!({"name": "more", "size_bytes": MIB}));
    assert_eq!(refusal["code"], "scope-volume-limit-reached");
    call(web, 200, "DELETE volumes/restored?force=true", Value::Null);
    call(web, 200, "POST volumes", json!({"name": "more", "size_bytes": MIB}));
    assert_eq!(call(web, 409, "POST volumes/restored/undelete", Value::Null)["code"], refusal["code"]);
}
