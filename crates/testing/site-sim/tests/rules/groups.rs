//! Rolling back and cloning groups whose volumes are served by both nodes.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use gemel_iscsi::initiator::{Command, LoginSettings, Outcome};
use serde_json::{Value, json};

use crate::support::initiator::Session;
use crate::support::pair::Pair;
use crate::support::platform::Platform;
use crate::support::service::wait_until;

const INITIATOR: &str = "iqn.2026-11.io.gemel:database";

/// A volume whose first block holds a counter.
struct Counter(Session);

impl Counter {
    fn open(pair: &Pair, volume: &str) -> Self {
        run(pair, &format!("access allow {volume} {INITIATOR}"));
        let settings = LoginSettings::normal(INITIATOR, &format!("iqn.2026-11.io.gemel:demo:{volume}"));
        Self(Session::open(pair.portal_of("a"), settings).unwrap())
    }

    fn get(&mut self) -> u64 {
        u64::from_le_bytes(*until_good(|| self.0.read(0, 0, 8).unwrap()).data.first_chunk().unwrap())
    }

    fn set(&mut self, value: u64) {
        until_good(|| self.0.write(0, 0, value.to_le_bytes().repeat(512).into()).unwrap());
    }
}

fn until_good(command: impl FnMut() -> Outcome) -> Outcome {
    std::iter::repeat_with(command).take(30).find(Outcome::is_good).expect("the volume is served")
}

fn run(pair: &Pair, line: &str) -> Vec<Value> {
    pair.list("a", &Vec::from_iter(line.split_whitespace()))
}

fn refused(pair: &Pair, line: &str, why: &str) {
    let said = pair.refusal("b", &Vec::from_iter(line.split_whitespace()));
    assert!(said.contains(why), "{line}: {said}");
}

/// The volumes `data` on node a, and `log` and `idle` on node b.
fn create_group(pair: &Pair) -> [Counter; 2] {
    for (volume, node) in [("data", "a"), ("log", "b"), ("idle", "b")] {
        run(
            pair,
            &format!(
                "volume create {volume} --size 4M --primary {node} --label app=db --label platform=test"
            ),
        );
    }
    ["log", "data"].map(|volume| Counter::open(pair, volume))
}

#[test]
fn a_group_returns_to_one_second_in_write_order() {
    let pair = Pair::start();
    let mut counters = create_group(&pair);
    run(&pair, "snapshot window label:app=db 1h");
    let (is_over, mut seen) = (AtomicBool::new(false), Vec::new());
    let times = std::thread::scope(|scope| {
        scope.spawn(|| {
            for value in (1..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
                counters.iter_mut().for_each(|counter| counter.set(value));
            }
        });
        let times = [4, 1, 1].map(|seconds| {
            std::thread::sleep(Duration::from_secs(seconds));
            humantime::format_rfc3339_millis(SystemTime::now())
        });
        is_over.store(true, Ordering::Relaxed);
        times
    });
    for (index, time) in times.iter().enumerate() {
        assert_eq!(
            run(&pair, &format!("clone create --label app=db --at {time} --suffix -{index}")).len(),
            3
        );
        let [log, data] =
            ["log", "data"].map(|volume| Counter::open(&pair, &format!("{volume}-{index}")).get());
        assert!(data > 0 && (data..=data + 1).contains(&log), "{time}: log {log}, data {data}");
        seen.push([log, data]);
    }
    assert!(seen[0] < seen[2], "{seen:?}");
    let last = counters.each_mut().map(Counter::get);
    pair.kill("b");
    wait_until("the volumes have failed over", || {
        run(&pair, "volume list").iter().all(|volume| volume["primary"] == "a")
    });
    let mut roll_back = |target: &str, expected| {
        let done = run(&pair, &format!("snapshot rollback --label app=db {target} --confirm app=db --force"));
        assert_eq!(counters.each_mut().map(Counter::get), expected, "{target}");
        format!("@{}", done[0]["undo_snapshot"].as_str().unwrap())
    };
    let undo = roll_back(&format!("--at {}", times[1]), seen[1]);
    roll_back(&format!("--at {}", times[0]), seen[0]);
    roll_back(&undo, last);
}

#[test]
fn a_group_is_restored_completely_or_not_at_all() {
    let platform = Platform::start(&["--quota", "22M"]);
    let pair = &platform.pair;
    let mut counters = create_group(pair);
    counters.iter_mut().for_each(|counter| counter.set(1));
    run(pair, "volume set data log --label vm=1");
    assert_eq!(run(pair, "snapshot create label:app=db@one --group-by vm").len(), 3);
    run(pair, "snapshot create data log@partial");
    counters.iter_mut().for_each(|counter| counter.set(2));
    refused(pair, "snapshot rollback label:app=db@partial --confirm 3 --force", "idle");
    refused(pair, "snapshot rollback idle data@one --confirm 2", "--force");
    refused(pair, "clone create label:app=db@partial --suffix -x", "idle");
    refused(pair, "clone create data log@one --names x,x", "exists");
    assert_eq!((counters.each_mut().map(Counter::get), run(pair, "volume list").len()), ([2, 2], 4));
    run(pair, "snapshot delete data,log@partial");

    let post = |verb: &str, body: Value| {
        let mut script = pair.console("b").script(&platform.token);
        script.json("POST", &format!("/api/v1/snapshot-groups/{verb}"), Some(&body))
    };
    assert_eq!(
        post("rollback", json!({ "volumes": ["data", "demo"], "snapshot": "one", "force": true })).0,
        404
    );
    assert_eq!(post("clone", json!({ "volumes": ["data", "demo"], "suffix": "-x" })).0, 404);
    assert_eq!(
        post("clone", json!({ "volumes": ["data"], "suffix": "-x", "labels": { "platform": "" } })).0,
        403
    );
    assert_eq!(
        post("clone", json!({ "volumes": ["data", "log", "idle"], "suffix": "-x" })).1["code"],
        "token-quota-exceeded"
    );
    run(pair, "policy add gold --every 1h --keep 2");
    run(pair, "policy attach gold --label class=gold");
    assert_eq!(
        post("clone", json!({ "volumes": ["data"], "suffix": "-x", "labels": { "class": "gold" } })).0,
        403
    );
    let (_, cloned) = post("clone", json!({ "volumes": ["data", "log"], "suffix": "-x" }));
    assert_eq!(cloned["volumes"][1]["labels"], json!({ "platform": "test" }), "{cloned}");
    assert_eq!(Counter::open(pair, "log-x").get(), 2);

    for suffix in 0..6 {
        let origins = if suffix == 0 { "data log" } else { "--label app=many" };
        run(pair, &format!("clone create {origins} --suffix -{suffix} --set-label app=many"));
    }
    assert_eq!(run(pair, "snapshot create idle label:app=many@patch").len(), 65);

    // None of these has the snapshot, or was part of the machine then.
    run(pair, "volume create added --size 1M --label vm=1");
    refused(pair, "snapshot rollback --label vm=1 @one --confirm vm=1 --force", "added");
    run(pair, "volume create retired --size 1M --label vm=1 --label csi.gemel.io/deleted=true");
    run(pair, "volume create gone --size 1M --label vm=1");
    run(pair, "volume delete gone");
    assert_eq!(run(pair, "clone create --label vm=1 @one --suffix -y").len(), 2);

    roll_back_in_the_console(pair);
    assert_eq!(counters.each_mut().map(Counter::get), [1, 1]);
    assert!(
        run(pair, "snapshot list")
            .iter()
            .all(|snapshot| !snapshot["name"].to_string().contains("before-rollback"))
    );

    pair.list("b", &["volume", "create", "local", "--size", "1M", "--local"]);
    // The node that has taken the call dies as soon as a host can tell that the rollback has begun.
    counters.iter_mut().for_each(|counter| counter.set(3));
    let mut call = pair
        .command("b", &["snapshot", "rollback", "data,log@one", "--confirm", "2", "--force"])
        .spawn()
        .unwrap();
    let test_unit_ready = || Command::new(&[0; 6]);
    while call.try_wait().unwrap().is_none() && counters[1].0.execute(test_unit_ready()).unwrap().is_good() {}
    pair.kill("b");
    call.wait().unwrap();
    wait_until("the log has failed over", || run(pair, "volume show log")[0]["primary"] == "a");
    assert_eq!(counters.each_mut().map(Counter::get), [1, 1]);

    let asked = std::time::Instant::now();
    let said = pair.refusal("a", &["clone", "create", "data,local@one", "--suffix", "-z"]);
    assert!(said.contains("no node is serving volume local") && asked.elapsed().as_secs() < 30, "{said}");
}

fn roll_back_in_the_console(pair: &Pair) {
    let (file, password) = (pair.dir.join("password"), "correct horse battery staple");
    std::fs::write(&file, password).unwrap();
    run(pair, &format!("user add anne --role administrator --password-file {}", file.display()));
    let mut web = pair.console("a");
    web.sign_in("anne", password);
    for (action, call) in
        [("group", "create_snapshot_group"), ("clone", "clone_group"), ("rollback", "roll_back_group")]
    {
        let page = web.get(&format!("/volumes?bulk={action}&selected=data&selected=log")).body;
        assert!(
            page.contains(&format!("/act/{call}")) && page.contains(r#"name="volumes" value="data, log""#),
            "{page}"
        );
    }
    for (confirm, is_done) in [("data", false), ("2", true)] {
        let fields = [
            ("volumes", "data, log"),
            ("snapshot", "one"),
            ("at_ms", ""),
            ("force", "on"),
            ("discard", "on"),
            ("confirm", confirm),
        ];
        web.act("/volumes", "roll_back_group", &fields);
        assert_eq!(web.notice("/volumes").contains("Done"), is_done);
    }
}
