//! What the REST API returns for an object can be put back, edited or not.

use serde_json::{Value, json};

use crate::support::platform::Platform;
use crate::support::replication::third_site;
use crate::support::webhook::Webhook;

#[test]
fn objects_are_put_back_as_they_were_read() {
    let (platform, webhook, third) = (Platform::start(&[]), Webhook::start(), third_site());
    let pair = &platform.pair;
    let run = |line: &str| pair.list("a", &Vec::from_iter(line.split(' ')));
    let [administrator, operator, viewer] =
        ["administrator", "operator", "viewer"].map(|role| Platform::token(pair, role, &["--role", role]));
    let send = |token: &str, method, path: &str, body: Option<&Value>| {
        pair.console("a").script(token).json(method, &format!("/api/v1/{path}"), body)
    };
    let get = |path: &str| send(&administrator, "GET", path, None).1;
    let put = |path: &str, body: &Value| {
        let (status, answer) = send(&administrator, "PUT", path, Some(body));
        assert_eq!(status, 200, "{path}: {body}: {answer}");
    };
    let tag_of = |path: &str| {
        let head = pair.console("a").script(&viewer).ask("GET", &format!("/api/v1/{path}"), None).head;
        head.lines().find_map(|line| line.strip_prefix("etag: ")).unwrap().to_owned()
    };
    let put_if = |(name, value): (&str, &str), path: &str, body: &Value| {
        let mut client = pair.console("a").script(&administrator);
        client.headers.push((name.to_owned(), value.to_owned()));
        client.json("PUT", &format!("/api/v1/{path}"), Some(body)).0
    };
    let token = third.json(&["remote", "token", "--address", "localhost"]).remove(0);
    for line in [
        "volume create db --size 8M --primary a --label app=epr",
        "host add kvm1 iqn.2026-01.org.example:kvm1",
        "access group change servers --add host:kvm1 iqn.2026-01.org.example:other",
        "access allow db host:kvm1",
        "access allow demo group:servers --lun 7",
        "policy add gold --at 02:30 --on mon-fri --keep 5",
        "policy attach gold db --label app=lab",
        &format!("remote add dr {}", token["token"].as_str().unwrap()),
        "replication add db --to dr",
    ] {
        run(line);
    }
    put(
        "alerts/pager",
        &json!({ "webhook": { "url": format!("{}/secret-path", webhook.url), "token": "secret-token" } }),
    );
    let settings = |path: &str| {
        let mut object = get(path);
        let is_setting = |name: &str| match path {
            "replications/db" => ["every_seconds", "objective_seconds", "paused"].contains(&name),
            _ => ![
                "applied_index",
                "members",
                "leader",
                "term",
                "replication",
                "snapshots",
                "used_bytes",
                "connected",
                "delivered_ms",
            ]
            .contains(&name),
        };
        object.as_object_mut().unwrap().retain(|name, _| is_setting(name));
        object
    };
    platform.wait_until_in_sync();
    for (path, field, value) in [
        ("volumes/db", "labels", json!({ "owner": "clinic" })),
        ("named-hosts/kvm1", "initiators", json!(["iqn.2026-01.org.example:new"])),
        ("host-groups/servers", "hosts", json!([])),
        ("volumes/db/access/host:kvm1", "read_only", json!(true)),
        ("volumes/demo/access/group:servers", "read_only", json!(true)),
        ("policies/gold", "attached_labels", json!(["app=x"])),
        ("alerts/pager", "repeat_hours", json!(3)),
        ("remotes/dr", "quota_bytes", json!(1 << 30)),
        ("replications/db", "paused", json!(true)),
        ("cluster", "space_warning_percent", json!(61)),
    ] {
        let (before, original, mut edited) = (settings(path), get(path), get(path));
        put(path, &original);
        assert_eq!(settings(path), before, "{path}");
        edited[field] = value.clone();
        let tag = tag_of(path);
        assert_eq!(send(&viewer, "PUT", path, Some(&edited)).0, 403, "{path}");
        assert_eq!(put_if(("If-Match", &tag), path, &edited), 200, "{path}");
        assert_eq!(put_if(("If-Match", &tag), path, &original), 412, "{path}");
        assert_eq!(put_if(("If-None-Match", "*"), path, &original), 412, "{path}");
        assert_eq!(get(path)[field], value, "{path}");
        put(path, &original);
        assert_eq!(settings(path), before, "{path}");
    }
    let is_unchanged = |path: &str, field: &str, value: Value| {
        let mut object = get(path);
        object[field] = value;
        send(&administrator, "PUT", &format!("{path}?dry_run=true"), Some(&object)).1["unchanged"].as_bool()
    };
    for (path, field, same, other) in [
        ("volumes/db", "quota_bytes", json!("0"), json!("1G")),
        ("volumes/db", "size_bytes", json!(8 << 20), json!("16M")),
        ("policies/gold", "attached_labels", json!(["app=lab"]), json!(["app=lab", "app=x"])),
        ("policies/gold", "retention_seconds", json!("0s"), json!("1h")),
        ("alerts/pager", "repeat_hours", json!(0), json!(2)),
    ] {
        assert_eq!(
            [same, other].map(|value| is_unchanged(path, field, value)),
            [Some(true), Some(false)],
            "{field}"
        );
    }
    run("alert test");
    let head = webhook.posted.lock().unwrap().last().unwrap().0.clone();
    assert!(head.contains("/secret-path") && head.contains("secret-token"), "{head}");
    put("alerts/pager", &json!({ "webhook": get("alerts/pager")["webhook"] }));
    run("alert test");
    assert!(
        !webhook.posted.lock().unwrap().last().unwrap().0.contains("secret-"),
        "a new recipient inherits nothing"
    );

    let saved = get("alerts/pager");
    run("alert remove pager");
    assert_eq!(
        send(&administrator, "PUT", "alerts/pager", Some(&saved)).1["code"],
        "alert-webhook-url-withheld"
    );

    let policy = get("policies/gold");
    run("policy detach gold db --label app=lab");
    run("policy remove gold");
    put("policies/gold", &policy);
    assert_eq!(get("policies/gold"), policy);
    let mut by_label = policy;
    (by_label["volumes"], by_label["attached_labels"]) = (json!([]), json!(["app=epr"]));
    put("policies/gold", &by_label);

    for (field, value, status) in [
        ("description", json!("x"), 200),
        ("retention_seconds", json!(600), 403),
        ("mirrored", json!(false), 400),
        ("wwid", json!("36"), 400),
        ("colour", json!(1), 400),
    ] {
        let mut volume = get("volumes/db");
        volume[field] = value;
        assert_eq!(send(&operator, "PATCH", "volumes/db", Some(&volume)).0, status, "{field}");
    }
    assert_eq!(send(&operator, "PATCH", "volumes/db", Some(&json!({ "primary": "b" }))).0, 400);
}

#[test]
fn of_two_conditional_requests_on_both_nodes_one_succeeds() {
    let platform = Platform::start(&[]);
    let token = Platform::token(&platform.pair, "admin", &["--role", "administrator"]);
    platform.wait_until_in_sync();
    for round in 0..5 {
        let path = "/api/v1/volumes/demo";
        let mut client = platform.pair.console("a").script(&token);
        client.headers.push(("Cache-Control".to_owned(), "no-cache".to_owned()));
        let head = client.ask("GET", path, None).head;
        let tag = head.lines().find_map(|line| line.strip_prefix("etag: ")).unwrap();
        let mut statuses = std::thread::scope(|scope| {
            let threads = ["a", "b"].map(|node| {
                let mut client = platform.pair.console(node).script(&token);
                client.headers.push(("If-Match".to_owned(), tag.to_owned()));
                let body = json!({ "description": format!("{node} {round}") });
                scope.spawn(move || client.json("PATCH", path, Some(&body)).0)
            });
            threads.map(|thread| thread.join().unwrap())
        });
        statuses.sort();
        assert_eq!(statuses, [200, 412]);
    }
}
