//! `gemel check` against a pair, as a monitoring system runs it.

use crate::support::platform::{Platform, output};
use crate::support::programs;
use crate::support::service::wait_until;
use crate::support::webhook::Webhook;

#[test]
fn the_plugin_follows_the_cluster_with_a_read_only_token() {
    let platform = Platform::start(&[]);
    let pair = &platform.pair;
    let run = |line: &str| pair.list("a", &Vec::from_iter(line.split(' ')));
    let expect = |options: &str, code: i32, parts: &[&str]| {
        wait_until(&format!("check {options} ends with {code} and has {parts:?}"), || {
            let ran = platform
                .command(programs::gemel())
                .arg("check")
                .args(options.split_whitespace())
                .output()
                .unwrap();
            let text = String::from_utf8(ran.stdout).unwrap();
            print!("{text}");
            ran.status.code() == Some(code) && parts.iter().all(|part| text.contains(part))
        });
    };
    // A scoped token sees no alerts, which must not look like health.
    expect("", 3, &["GEMEL UNKNOWN - "]);
    std::fs::write(
        pair.dir.join("token"),
        Platform::token(pair, "nagios", &["--role", "viewer", "--valid", "1y"]),
    )
    .unwrap();
    expect(
        "",
        0,
        &[
            "GEMEL OK - demo",
            " | ",
            "pool_used_b=0%;",
            "scrub_age_a=",
            "scrub_age_b=",
            "token_left=",
            "alerts no one",
        ],
    );
    assert!(pair.text("b", &["status"]).contains("alerts no one"));
    let webhook = Webhook::start();
    run(&format!("alert add webhook --url {}", webhook.url));
    assert!(!pair.text("a", &["status"]).contains("alerts no one"));
    expect("spaces", 3, &["there is no check", "redundancy, space"]);
    expect("--scrub-age soon", 3, &["GEMEL UNKNOWN - "]);

    run("volume create data --size 8M --primary b");
    run("snapshot schedule data --every 1d --keep 2");
    expect("snapshots --snapshot-age 1h", 0, &["snapshot_age=", "s;3600;;0"]);
    expect("snapshots --snapshot-age 1s,1h", 1, &["GEMEL WARNING - ", "snapshot of volume data"]);
    expect("Space,scrub --scrub-age 1s,1s", 2, &["the last scrub of node"]);

    pair.kill("a");
    expect("", 2, &["GEMEL CRITICAL - ", "redundancy: ", "volumes_out_of_sync=2"]);
    expect("space", 0, &["pool_free_b="]);
    pair.kill("w");
    expect("redundancy", 2, &["quorum"]);
    pair.kill("b");
    expect("--timeout 1", 2, &["unavailable"]);
    expect("-t 1", 2, &["unavailable"]);
    expect("-V", 0, &[env!("CARGO_PKG_VERSION")]);
}

#[test]
fn each_program_names_its_commit() {
    for program in
        [env!("CARGO_BIN_EXE_gemel"), env!("CARGO_BIN_EXE_gemeld"), env!("CARGO_BIN_EXE_gemel-witness")]
    {
        let mut command = std::process::Command::new(program);
        command.arg("--version");
        let text = output(command);
        assert!(text.starts_with(concat!("gemel ", env!("CARGO_PKG_VERSION"), " (commit ")), "{text}");
    }
    assert!(
        include_str!("../../deploy/kubernetes/Chart.yaml")
            .contains(concat!("appVersion: ", env!("CARGO_PKG_VERSION")))
    );
}
