//! The REST API as a provisioning tool uses it: retries, reading back, paging, and a client generated from its schema.

use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};

use crate::support::service::{Service, errors};
use crate::support::users::{script, script_of, token};

const HOST: &str = "iqn.2026-01.org:host";

#[test]
fn an_operator_sets_no_limit_that_recovery_points_or_deleted_volumes_would_give_way_to() {
    let service = Service::serving();
    let mut operator = script_of(&service, "operator");
    let mut set = |volume: &str, key: &str, mebibytes: u64| {
        operator("PATCH", &format!("volumes/{volume}"), json!({ key: mebibytes << 20 })).0
    };
    for volume in ["db", "other", "old"] {
        service.succeed(&["volume", "create", volume, "--size", "64M"]);
    }
    assert_eq!([set("db", "quota_bytes", 32), set("other", "reserved_bytes", 8)], [200; 2]);
    service.succeed(&["snapshot", "window", "db", "8h"]);
    assert_eq!([set("db", "quota_bytes", 16), set("other", "reserved_bytes", 16)], [403; 2]);
    assert_eq!(
        [set("db", "quota_bytes", 48), set("other", "quota_bytes", 16), set("other", "reserved_bytes", 4)],
        [200; 3]
    );
    service.succeed(&["snapshot", "window", "db", "off"]);
    service.succeed(&["volume", "delete", "old"]);
    assert_eq!(set("other", "reserved_bytes", 16), 403);
}

#[test]
fn creating_a_volume_again_warns_of_what_its_new_settings_take_away() {
    let service = Service::serving();
    let mut call = script(&service);
    for line in [
        "volume create db --size 64M --label app=epr",
        "policy add gold --every 1h --keep 2",
        "policy attach gold --label app=epr",
        "snapshot window db 8h",
    ] {
        service.succeed(&Vec::from_iter(line.split(' ')));
    }
    crate::support::service::wait_until("the window has begun", || {
        !call("GET", "volumes/db", Value::Null).1["kept_since_ms"].is_null()
    });
    let body = json!({
        "name": "db", "size_bytes": 64 << 20, "if_not_exists": true, "retention_seconds": 3600, "labels": { "app": "lab" }
    });
    let said = call("POST", "volumes", body).1["warnings"].to_string();
    assert!(said.contains("policy gold no longer protects") && said.contains("recovery points"), "{said}");
}

#[test]
fn what_is_created_twice_exists_once_and_reads_back_as_it_was_written() {
    let service = Service::serving();
    let mut call = script(&service);
    let volume = json!({ "name": "data", "size_bytes": 64 << 20, "description": "x", "labels": { "a": "b" }, "iops_limit": 500 });
    let (access, chap) = (format!("volumes/data/access/{HOST}"), format!("chap/{HOST}"));
    let webhook = json!({ "severity": "error", "repeat_hours": 2 });
    let resources = [
        ("POST", "volumes", "volumes/data", volume, json!({ "if_not_exists": true })),
        (
            "POST",
            "volumes/data/snapshots",
            "volumes/data/snapshots/s",
            json!({ "name": "s" }),
            json!({ "if_not_exists": true }),
        ),
        (
            "POST",
            "volumes/data/clone",
            "volumes/copy",
            json!({ "name": "copy" }),
            json!({ "snapshot": "s", "if_not_exists": true }),
        ),
        (
            "POST",
            "users",
            "users/bob",
            json!({ "name": "bob", "role": "viewer" }),
            json!({ "if_not_exists": true }),
        ),
        ("PUT", &access, &access, json!({ "read_only": true }), json!({})),
        ("PUT", "host-groups/esx", "host-groups/esx", json!({ "initiators": [HOST] }), json!({})),
        (
            "PUT",
            &chap,
            &chap,
            json!({}),
            json!({ "incoming": { "user": "u", "secret": "a long secret it is" } }),
        ),
        (
            "PUT",
            "alerts/pager",
            "alerts/pager",
            webhook,
            json!({ "webhook": { "url": "http://127.0.0.1:1/hook" } }),
        ),
    ];
    for (method, path, item, properties, options) in &resources {
        assert_eq!(call("GET", item, Value::Null).0, 404, "{item}");
        let fields = [properties, options].into_iter().flat_map(|part| part.as_object().unwrap().clone());
        let body = Value::Object(fields.collect());
        for _ in 0..2 {
            let (status, answer) = call(method, path, body.clone());
            assert_eq!(status, 200, "{path}: {answer}");
        }
        let (status, read) = call("GET", item, Value::Null);
        assert!(status == 200 && !read.to_string().contains("long secret"), "{item}: {read}");
        for (name, value) in properties.as_object().unwrap() {
            assert_eq!(read[name], *value, "{item}: {read}");
        }
    }
    // A retry never takes over something else of the same name.
    let (status, refusal) =
        call("POST", "volumes", json!({ "name": "data", "size_bytes": 1 << 30, "if_not_exists": true }));
    assert_eq!(status, 409, "{refusal}");
    let labelled = json!({ "name": "copy", "snapshot": "s", "labels": { "a": "b" }, "if_not_exists": true });
    assert_eq!(call("POST", "volumes/data/clone", labelled).0, 409);
    service.succeed(&["snapshot", "delete", "data@s", "--deferred"]);
    service.succeed(&["snapshot", "create", "data@s"]);
    let (status, refusal) =
        call("POST", "volumes/data/clone", json!({ "name": "copy", "snapshot": "s", "if_not_exists": true }));
    assert_eq!(status, 409, "{refusal}");
    assert_eq!(call("PUT", "host-groups/esx", json!({ "initiators": [] })).1["initiators"], json!([]));
    assert_eq!(call("GET", "users/administrator/tokens/script", Value::Null).1["role"], "administrator");
    assert_eq!(call("GET", "nodes/a", Value::Null).1["state"], "up");

    for number in 0..5 {
        call(
            "POST",
            "volumes",
            json!({ "name": format!("vm-{number}"), "size_bytes": "16M", "labels": { "kind": "vm" } }),
        );
    }
    let (mut names, mut query) = (Vec::new(), String::new());
    loop {
        let (_, page) =
            call("GET", &format!("volumes?labels=kind%3Dvm&primary=a&limit=2{query}"), Value::Null);
        assert_eq!(page["total"], 5, "{page}");
        names.extend(page["volumes"].as_array().unwrap().iter().map(|volume| volume["name"].clone()));
        let Some(next) = page["next"].as_str() else { break };
        query = format!("&after={next}");
    }
    assert_eq!(names, ["vm-0", "vm-1", "vm-2", "vm-3", "vm-4"]);
    for (_, _, item, ..) in [2, 1, 3, 4, 5, 6, 7, 0].map(|index| &resources[index]) {
        assert_eq!(
            [call("DELETE", item, Value::Null).0, call("GET", item, Value::Null).0],
            [200, 404],
            "{item}"
        );
    }
}

/// Operations that random requests must not carry out: they open arbitrary paths, connect to arbitrary addresses, stop
/// the node or lock the client out. They get a viewer's token, so their parsing and their refusals are still checked.
const UNSAFE: &str = "^(shutdown_|replace_|change_spare|expand_pool|fail_disk|set_alert|put_alert|test_alerts|set_maintenance\
                      |remove_user|remove_member|set_user_role|revoke_|add_remote|create_remote_token\
                      |migrate_volume|form_pair)";

#[test]
#[ignore = "takes minutes, and needs `scripts/prerequisites.sh api`"]
fn a_client_generated_from_the_openapi_document_finds_no_fault() {
    let service = Service::serving();
    service.succeed(&["volume", "create", "data", "--size", "64M"]);
    service.succeed(&["snapshot", "create", "data@s"]);
    service.succeed(&["access", "allow", "data", HOST]);
    let program = Path::new(env!("CARGO_MANIFEST_DIR")).join("target/tools/schemathesis/bin/schemathesis");
    let document = format!("https://127.0.0.1:{}/api/v1/openapi.json", service.console);
    for (role, filter) in
        [("administrator", "--exclude-operation-id-regex"), ("viewer", "--include-operation-id-regex")]
    {
        let output = Command::new(&program)
            .current_dir(service.folder.path())
            .args(["run", &document, "--tls-verify", "false", filter, UNSAFE])
            .args(["--header", &format!("Authorization: Bearer {}", token(&service, role))])
            // Removing the client's own token would end the test early.
            .args(["--exclude-name", "DELETE /users/{user}/tokens/{name}"])
            // The document does not say which strings are valid names, so a request that fits it may be refused.
            .args(["--checks", "all", "--exclude-checks", "positive_data_acceptance"])
            .args(["--generation-deterministic", "--max-examples", "20", "--suppress-health-check", "all"])
            .output()
            .unwrap();
        let report = String::from_utf8_lossy(&output.stdout);
        println!("{report}");
        assert!(output.status.success() && report.contains("passed"), "{}", errors(&output));
    }
    assert_eq!(service.status()["nodes"][0]["state"], "up");
}
