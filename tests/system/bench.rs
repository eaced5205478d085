//! `gemel bench`: it only reads an existing volume, reports each case with its limit, and leaves nothing behind.

use std::io::{BufRead, BufReader, Read};
use std::process::Stdio;

use serde_json::Value;

use crate::support::demo;
use crate::support::pair::Pair;
use crate::support::service::Service;

/// Checks the fields of every case, and returns the cases.
fn cases(report: &Value) -> &[Value] {
    let cases = report["cases"].as_array().unwrap();
    for case in cases {
        for field in ["seconds", "iops", "bytes_per_second", "latency_mean_us", "latency_p99_us"] {
            assert!(case[field].as_f64() > Some(0.0), "{field}: {case}");
        }
        for field in ["name", "limit", "reason", "advice"] {
            assert!(case[field].as_str().is_some_and(|text| !text.is_empty()), "{field}: {case}");
        }
        let primary = &case["primary"];
        assert!(primary["node"] == report["node"] && primary["threads"][0]["name"] == "data", "{case}");
        assert!(primary["latency_us"].as_f64() > Some(0.0), "{case}");
    }
    cases
}

#[test]
fn an_existing_volume_and_its_access_list_are_unchanged() {
    let service = Service::serving();
    let data: Vec<u8> = (0..4 << 20).map(|index: u32| (index % 251) as u8).collect();
    service.fill("data", &data);
    service.succeed(&["access", "allow", "data", "iqn.2026-11.example:host"]);
    let access = service.json(&["access", "list"]);

    let report = service.json(&["bench", "data", "--seconds", "0.1"]).remove(0);
    assert_eq!(cases(&report).len(), 3);
    assert!(cases(&report).iter().all(|case| case["written_percent"] == 100), "{report}");
    assert!(service.contents("data") == data);
    assert_eq!(service.json(&["access", "list"]), access);

    service.succeed(&["volume", "create", "empty", "--size", "64M"]);
    let text = service.succeed(&["bench", "empty", "--seconds", "0.1"]);
    assert!(text.contains("LIMIT") && text.contains("mostly unwritten blocks"), "{text}");
    assert_eq!(service.json(&["volume", "show", "empty"])[0]["used_bytes"], 0);
}

#[test]
fn a_temporary_volume_is_mirrored_written_and_deleted() {
    let pair = Pair::start();
    pair.wait_until_healthy();
    // The figures of node b come through node a.
    let report = pair.ask("a", &["bench", "--size", "16M", "--primary", "b", "--seconds", "0.1"]);
    assert!(report["temporary"] == true && report["mirrored"] == true && report["node"] == "b", "{report}");
    let writes: Vec<_> = cases(&report).iter().filter(|case| case["write_percent"] != 0).collect();
    assert_eq!(writes.len(), 4);
    for case in writes {
        assert_eq!(case["replica"]["node"], "a", "{case}");
        for field in ["flush_latency_us", "mirror_latency_us"] {
            assert!(case["primary"][field].as_f64() > Some(0.0), "{field}: {case}");
        }
    }
    let left = String::from_utf8(pair.gemel("a", &["volume", "list"]).stdout).unwrap();
    assert!(!left.contains("bench-"), "{left}");
    pair.demo.interrupt();
}

#[test]
fn a_refused_or_interrupted_benchmark_leaves_nothing_behind() {
    let service = Service::serving();
    let (code, error) = service.refuse(&["bench", "--size", "1G"]);
    assert!(code == 65 && error.contains("smaller --size"), "{error}");

    let mut command = service.gemel_command(&["bench", "--size", "16M", "--seconds", "5"]);
    let mut bench =
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    let (mut progress, mut text) = (BufReader::new(bench.stderr.take().unwrap()), String::new());
    while !text.contains("case 1 of 7") && progress.read_line(&mut text).unwrap() > 0 {}
    demo::signal("-INT", bench.id());
    progress.read_to_string(&mut text).unwrap();
    assert!(!bench.wait().unwrap().success() && text.contains("was interrupted"), "{text}");

    assert!(service.json(&["volume", "list"]).is_empty());
    let events = service.succeed(&["event", "list"]);
    assert_eq!(
        (events.matches("chap-set").count(), events.matches("chap-cleared").count()),
        (1, 1),
        "{events}"
    );
}
