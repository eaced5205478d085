//! Dry runs, calls that would lose more than was asked for, `status --if`, and conditions that last as long as their causes.

use serde_json::{Value, json};

use crate::support::cluster::{Cluster, ClusterSettings};
use crate::support::host::Host;
use crate::support::pair::Pair;
use crate::support::replication::noise;
use crate::support::service::{Service, create_disk, errors, wait_until};
use crate::support::users::script;
use crate::support::web::Web;

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

fn effects(impact: &Value) -> Vec<&str> {
    impact["consequences"]
        .as_array()
        .unwrap()
        .iter()
        .map(|consequence| consequence["effect"].as_str().unwrap())
        .collect()
}

#[test]
fn no_dry_run_changes_anything() {
    let service = Service::serving();
    let [spare, image] = ["spare", "image"].map(|name| service.folder.path().join(name));
    create_disk(&spare, 256 << 20);
    std::fs::write(&image, noise(2, 2 << 20)).unwrap();
    service.fill("data", &noise(1, 2 << 20));
    let mut rest = script(&service);
    for line in [
        "volume create old --size 8M",
        "volume create other --size 8M",
        "volume delete old",
        "snapshot create data@one",
        "snapshot create other@one",
        "volume clone other@one child",
        "policy add gold --window 1h",
        "policy add hourly --window 1h",
        "policy attach hourly child",
        "host add kvm iqn.2026-01.org:kvm",
        "access allow other host:kvm",
        "alert add webhook --name hook --url http://127.0.0.1:1/",
    ] {
        service.succeed(&words(line));
    }
    let look = || {
        let lists = [
            "cluster show",
            "disk list",
            "snapshot list",
            "event list",
            "pool scrub status",
            "volume verify data --status",
        ];
        lists.map(|line| service.gemel(&words(&format!("--json {line}"))).stdout)
    };
    let before = look();
    for (line, expected) in [
        ("volume create new --size 8M", ""),
        ("volume clone data copy", ""),
        ("volume clone data@one copy", ""),
        ("volume rename data renamed", ""),
        ("volume resize data --size 16M", ""),
        ("volume resize data --size 1M --shrink", "data"),
        ("volume set data other --iops 500", ""),
        ("volume verify data", ""),
        ("volume delete data", "data"),
        ("volume delete other --deferred --force", "data"),
        ("volume undelete old", ""),
        ("volume purge old", "deleted-volume"),
        ("volume import IMAGE data --confirm data", "data"),
        ("snapshot create data@two", ""),
        ("snapshot create data other@two", ""),
        ("snapshot delete data@one", "data"),
        ("snapshot rollback data@one", ""),
        ("snapshot rollback data other@one", ""),
        ("snapshot rollback data other@one --discard", "data data"),
        ("snapshot window data 1h", ""),
        ("snapshot schedule data --every 1h --keep 3", ""),
        ("policy attach gold data", ""),
        ("policy remove gold", ""),
        ("remote token --name campus", ""),
        ("disk fail 1", "parity"),
        ("disk replace 1 SPARE", ""),
        ("disk spare add SPARE", ""),
        ("pool scrub start", ""),
        ("pool rebuild-priority low", ""),
        ("access allow data *", ""),
        ("access allow data@one host:kvm", ""),
        ("access deny other host:kvm", ""),
        ("host add new iqn.2026-01.org:new", ""),
        ("reservation clear data", ""),
        ("alert test", ""),
        ("alert remove hook", ""),
        ("user add anne --role viewer --link", ""),
        ("user token create administrator more", ""),
        ("cluster set --space-warning 50", ""),
        ("node room a east", ""),
        ("node shutdown a", "service"),
    ] {
        let line = line.replace("SPARE", spare.to_str().unwrap()).replace("IMAGE", image.to_str().unwrap());
        let plan = service.json(&words(&format!("{line} --dry-run"))).remove(0);
        assert_eq!(
            (effects(&plan).join(" ").as_str(), &plan["verdict"]),
            (expected, &json!("goes-ahead")),
            "{line}"
        );
    }
    assert_eq!(effects(&rest("DELETE", "volumes/data?dry_run=true", Value::Null).1), ["data"]);
    assert_eq!(
        rest("PATCH", "volumes/data", json!({ "iops": 500, "dry_run": true })).1["verdict"],
        "goes-ahead"
    );
    let mut policy = rest("GET", "policies/hourly", Value::Null).1;
    policy["volumes"] = json!([]);
    assert_eq!(effects(&rest("PUT", "policies/hourly?dry_run=true", policy).1), ["protection"]);
    assert_eq!(rest("DELETE", "volumes/data?dry_run=maybe", Value::Null).0, 400);
    assert_eq!(rest("POST", "pool/expand?dry_run", json!({ "paths": [spare] })).0, 200);
    assert_eq!(effects(&service.json(&words("volume set data --quota 1M --dry-run"))[0]), ["space"]);
    for (line, refusal) in [
        ("volume create data --size 8M", "already exists"),
        ("snapshot create data@one", "already has a snapshot"),
        ("snapshot create data other@one", "already has a snapshot"),
        ("clone create data,other@two --suffix .copy", "has no snapshot two"),
        ("access deny data host:kvm", "not on the access list"),
        ("user remove nobody", "nobody"),
        ("disk replace 1 IMAGE", "--force"),
        ("disk replace 1 IMAGE --force", "too small"),
        ("disk spare remove IMAGE", "no disk"),
    ] {
        let line = format!("{line} --dry-run").replace("IMAGE", image.to_str().unwrap());
        let (_, errors) = service.refuse(&words(&line));
        assert!(errors.contains(refusal), "{line}: {errors}");
    }
    assert!(service.refuse(&words("cluster backup - --dry-run")).1.contains("has no dry run"));
    assert!(look() == before);
}

#[test]
fn a_prediction_comes_true_and_an_unasked_loss_stops_a_call_on_either_node() {
    let cluster = Cluster::start(ClusterSettings::on_plain_files());
    let target = cluster.create_volume("data", "16M", &["--primary", "a"]);
    cluster.create_volume("alone", "16M", &["--local", "--primary", "b"]);
    cluster.administer("b", &words("node room b east"));
    let mut host = Host::new("host", &target, [cluster.portal("b"); 2], 0..8);
    host.write(0, 1);
    let ask = |line: &str| {
        let output = cluster.gemel("b", &words(line));
        (output.status.code().unwrap(), serde_json::from_slice::<Value>(&output.stdout).unwrap())
    };
    let (code, east) = ask("status --if room:East");
    assert_eq!((code, effects(&east)), (2, vec!["service", "host-path", "mirror"]));
    assert_eq!(ask("status --if witness").0, 1);
    assert_eq!(ask("status --if node:a witness").1["consequences"][0]["volumes"], json!(["data"]));
    assert_eq!(ask("volume move data --to b --dry-run").1["verdict"], "goes-ahead");
    assert_eq!(cluster.volume("b", "data", "primary"), "a");
    for node in ["a", "b"] {
        let refused = errors(&cluster.gemel(node, &words("volume set data --mirror off --yes")));
        assert!(refused.contains("loses its last path to volume data"), "{refused}");
    }
    host.check(0);
    cluster.kill("b");
    cluster.wait_until("node a runs solo", || cluster.volume("a", "data", "state") == "solo");
    assert_eq!(
        (&east["consequences"][0]["volumes"], cluster.volume("a", "alone", "state")),
        (&json!(["alone"]), "offline".into())
    );
    cluster.spawn("b");
    cluster.wait_in_sync("a", "data");
    host.check(0);
    let accepted = cluster.gemel("b", &words("volume set data --mirror off --yes --accept-loss"));
    assert!(
        accepted.status.success() && errors(&accepted).contains("warning: host"),
        "{}",
        errors(&accepted)
    );
}

#[test]
fn a_group_is_checked_alike_through_either_node() {
    let cluster = Cluster::start(ClusterSettings::on_plain_files());
    let image = tempfile::NamedTempFile::with_suffix(".raw").unwrap();
    cluster.create_volume("data", "16M", &["--primary", "a"]);
    cluster.create_volume("alone", "16M", &["--local", "--primary", "b"]);
    let import = format!("volume import {} alone --in-place --confirm alone", image.path().display());
    for seed in [1, 2] {
        std::fs::write(image.path(), noise(seed, 4 << 20)).unwrap();
        image.as_file().set_len(16 << 20).unwrap();
        cluster.administer("b", &words(&import));
        cluster.administer("a", &words(&format!("snapshot create data alone@s{seed}")));
    }
    for (quota, expected) in [("10M", vec!["space"]), ("16M", vec![])] {
        cluster.administer("b", &["volume", "set", "alone", "--quota", quota]);
        for node in ["a", "b"] {
            let plan = cluster.gemel(node, &words("snapshot rollback data alone@s1 --dry-run")).stdout;
            assert_eq!(effects(&serde_json::from_slice(&plan).unwrap()), expected, "{quota} through {node}");
        }
    }
    cluster.administer("b", &words("snapshot create alone@taken"));
    let refused = errors(&cluster.gemel("a", &words("snapshot create data alone@taken --dry-run")));
    assert!(refused.contains("already has a snapshot"), "{refused}");
}

#[test]
fn two_nodes_do_not_promise_the_same_space() {
    let cluster = Cluster::start(ClusterSettings::on_plain_files());
    for node in ["a", "b"] {
        cluster.create_volume(node, "16G", &["--primary", node]);
    }
    let pool: Value =
        serde_json::from_slice(&cluster.gemel("a", &words("pool show --node a")).stdout).unwrap();
    let size = format!("{}M", (pool["capacity_bytes"].as_u64().unwrap() / 5 * 3) >> 20);
    let reserve = |node| cluster.start_gemel(node, &["volume", "set", node, "--reserve", &size]);
    for _ in 0..5 {
        let granted = ["a", "b"].map(reserve).map(|mut call| call.wait().unwrap().success());
        assert_ne!(granted, [true, true]);
        cluster.administer("a", &words("volume set a b --reserve 0"));
    }
    assert!(reserve("b").wait().unwrap().success());
}

#[test]
fn a_dry_run_with_a_token_checks_its_quota() {
    let pair = Pair::start();
    let created = pair
        .ask("a", &words("user token create admin k --role administrator --scope platform=k --quota 20M"));
    let address = pair.demo.fact("sign in").split('/').nth(2).unwrap().parse().unwrap();
    let mut web = Web::new(address, &pair.dir.join("a/state/console-ca.crt"))
        .script(created["token"].as_str().unwrap());
    pair.list("a", &words("volume create own --size 4M --label platform=k"));
    for (name, mebibytes, is_accepted) in [("new", 4, true), ("own", 4, false), ("new", 100, false)] {
        let body = json!({ "name": name, "size_bytes": mebibytes << 20 });
        let (status, plan) = web.json("POST", "/api/v1/volumes?dry_run=true", Some(&body));
        assert_eq!(status == 200, is_accepted, "{plan}");
    }
    pair.demo.interrupt();
}

#[test]
fn a_healthy_node_has_only_notices_and_a_closed_window_is_an_alert() {
    let service = Service::serving();
    let mut rest = script(&service);
    service.fill("data", &noise(1, 4 << 20));
    let kinds = |status: &Value, list: &str| {
        Vec::from_iter(status[list].as_array().unwrap().iter().map(|alert| alert["kind"].clone()))
    };
    for status in [service.status(), rest("GET", "status", Value::Null).1] {
        let mut notices = kinds(&status, "notices");
        notices.retain(|kind| kind != "disk-health-unknown"); // of loop devices
        assert!(kinds(&status, "attention").is_empty(), "{status}");
        assert_eq!(notices, ["no-recipient", "unprotected"]);
    }
    for line in [
        "policy add gold --window 8h",
        "policy attach gold --label app=epr",
        "volume set data --label app=epr --quota 6M",
    ] {
        service.succeed(&words(line));
    }
    let mut shown = rest("GET", "volumes/data", Value::Null).1;
    shown["labels"] = json!({});
    assert_eq!(
        rest("PUT", "volumes/data", shown).1["retention_seconds"],
        28_800,
        "it has left its policy, and keeps the window"
    );
    let target = service.json(&words("volume show data"))[0]["target"].as_str().unwrap().to_owned();
    service.succeed(&words("access allow data *"));
    let mut host = Host::new("host", &target, [([127, 0, 0, 1], service.iscsi).into(); 2], 0..1024);
    let is_closed = || kinds(&service.status(), "attention").contains(&json!("window-interrupted"));
    wait_until("the window is closed", || {
        host.fill();
        is_closed()
    });
    service.succeed(&words("volume set data --quota 64M"));
    wait_until("the alert has ended", || !is_closed());
    let is_short = || kinds(&service.status(), "notices").contains(&json!("window-shortened"));
    assert!(is_short());
    service.succeed(&words("snapshot window data off"));
    assert!(!is_short());
}

#[test]
fn an_import_a_rollback_and_several_reservations_stop_before_they_purge_a_deleted_volume() {
    let service = Service::serving();
    let part = |percent: u64| {
        (service.json(&["pool", "show"])[0]["capacity_bytes"].as_u64().unwrap() * percent / 100) >> 20 << 20
    };
    let import = |percent, rest: &str| {
        let image = service.folder.path().join("image.raw");
        std::fs::write(&image, noise(percent, part(percent) as usize)).unwrap();
        format!("volume import {} {rest}", image.display())
    };
    for line in ["cluster set --space-warning 10 --space-error 10", &import(2, "old"), "volume delete old"] {
        service.succeed(&words(line));
    }
    assert!(service.refuse(&words(&import(9, "big"))).1.contains("--accept-loss"));
    service.succeed(&words(&import(3, "db")));
    service.succeed(&words("snapshot create db@first"));
    service.succeed(&words(&import(3, "db --in-place --confirm db")));
    service.succeed(&words("snapshot create db@second"));
    assert!(service.refuse(&words("snapshot rollback db@first --confirm db")).1.contains("--accept-loss"));
    service.succeed(&words("snapshot rollback db@second --confirm db"));
    for name in ["one", "two"] {
        service.succeed(&["volume", "create", name, "--size", "8G"]);
    }
    let plans = service.json(&words(&format!("volume set one two --reserve {} --dry-run", part(60))));
    assert_eq!([&plans[0]["verdict"], &plans[1]["verdict"]], ["goes-ahead", "stops"]);
    assert_eq!(service.json(&words("volume list --deleted")).len(), 1);
    service.succeed(&words(&import(9, "big --accept-loss")));
    service.succeed(&words("volume set one --iops 500 --accept-loss"));
    wait_until("the audit log has the accepted losses", || {
        let audit = Value::from(service.json(&words("event list --kind audit"))).to_string();
        audit.contains("volume import big --accept-loss") && audit.contains("500 --accept-loss")
    });
}

#[test]
fn background_copies_do_not_use_up_a_quota_unasked() {
    let service = Service::serving();
    let shown = |volume: &str| service.json(&["volume", "show", volume]).remove(0);
    service.fill("data", &noise(1, 8 << 20));
    service.succeed(&words("volume clone data copy"));
    service.fill("data", &noise(2, 8 << 20));
    service.succeed(&words("volume set data --quota 23M"));
    service.succeed(&words("snapshot create data@later"));
    let plans = service.json(&words("snapshot rollback data@clone-copy --discard --dry-run"));
    assert!(plans[0].to_string().contains("the quota is used up"), "{plans:?}");
    service.succeed(&words("snapshot delete data@later"));
    service.succeed(&words("snapshot window data 1h"));
    wait_until("there is a recovery point", || shown("data")["kept_since_ms"].as_u64() > Some(0));
    for rest in ["--confirm data", "--confirm data --discard"] {
        let (_, errors) = service.refuse(&words(&format!("snapshot rollback data@clone-copy {rest}")));
        assert!(errors.contains("do not fit in the quota"), "{rest}: {errors}");
    }
    let image = service.folder.path().join("image.raw");
    std::fs::write(&image, noise(3, 8 << 20)).unwrap();
    let import = format!("volume import {} data --in-place --confirm data", image.display());
    assert!(service.refuse(&words(&import)).1.contains("do not fit in the quota"));
    service.succeed(&words("volume set copy --quota 6M"));
    service.succeed(&words("volume detach copy"));
    wait_until("the detach waits", || shown("copy")["detach"]["waiting"].to_string().contains("quota"));
    assert_eq!(shown("copy")["used_bytes"], 4 << 20);
    let pool = service.json(&["pool", "show"]).remove(0);
    let [capacity, used] = ["capacity_bytes", "used_bytes"].map(|key| pool[key].as_u64().unwrap());
    service.succeed(&words("volume create reserved --size 8G"));
    let reserved_mib = (capacity - used - capacity / 12) >> 20;
    service.succeed(&words(&format!("volume set reserved --reserve {reserved_mib}M")));
    service.succeed(&words("volume set copy --quota 0"));
    wait_until("it waits for the pool", || shown("copy")["detach"]["waiting"].to_string().contains("node "));
    assert_eq!(shown("copy")["used_bytes"], 4 << 20);
    service.succeed(&words("volume set reserved --reserve 0"));
    wait_until("the clone is independent", || shown("copy")["origin"] == "");
}
