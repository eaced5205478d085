//! `gemel cluster rotate-ca` on real processes.

use gemel_peer::authority::Authority;
use gemel_peer::joining::token::JoinToken;
use serde_json::Value;

use crate::cluster_setup::{log_in_by_chap, set_chap};
use crate::support::host::{Host, Load};
use crate::support::platform::output;
use crate::support::service::wait_until;
use crate::support::site::{Site, gemel, is_secret, succeed};

#[test]
fn the_authority_is_replaced_under_load_and_a_member_that_was_away_returns() {
    let mut site = Site::complete();
    let run = |site: &Site, line: &str| site.gemel("a", &Vec::from_iter(line.split(' ')));
    let json = |site: &Site, line: &str| {
        serde_json::from_str::<Value>(&succeed(run(site, &format!("{line} --json")))).unwrap()
    };
    let wait_in_sync =
        |site: &Site| wait_until("in sync", || json(site, "volume show data")["state"] == "in-sync");
    let rejoin = |site: &Site, token: &Value| {
        let keys = site.file("b", "tls").display().to_string();
        gemel(&["cluster", "rejoin", token["token"].as_str().unwrap(), "--tls-dir", &keys].map(str::to_owned))
    };
    succeed(run(&site, "volume create data --size 8M --primary a"));
    succeed(run(&site, "access allow data *"));
    set_chap(&site, "a");
    wait_in_sync(&site);
    let portals = ["a", "b"].map(|node| format!("{}:3260", site.address(node)).parse().unwrap());
    let mut host = Host::new("load", "iqn.2026-11.io.gemel:main:data", portals, 0..256);
    host.fill();
    let load = Load::start(vec![host], || ());
    let paths = ["a/tls/ca.key", "b/tls/ca.key", "w/tls/node.key", "b/state/console-ca.crt"]
        .map(|name| site.folder.path().join(name));
    let files = || paths.each_ref().map(|path| std::fs::read(path).unwrap());
    let before = files();
    let mirror_connections = |site: &Site| {
        let mut list = std::process::Command::new("ss");
        list.args(["-Htn", "state", "established", "dst", &format!("{}:3263", site.address("b"))]);
        Vec::from_iter(output(list).lines().map(|line| line.split_whitespace().nth(2).unwrap().to_owned()))
    };
    let with_old_keys = mirror_connections(&site);
    assert!(!with_old_keys.is_empty());

    succeed(run(&site, "cluster rotate-ca --dry-run"));
    succeed(site.administer("b", &["volume", "list"]));
    succeed(run(&site, "cluster rotate-ca"));
    wait_until("all keys are new", || files().iter().zip(&before).all(|(new, old)| new != old));
    wait_until("no connection rests on the old keys", || {
        mirror_connections(&site).iter().all(|connection| !with_old_keys.contains(connection))
    });
    assert!(files()[0] == files()[1] && is_secret(&paths[1]) && !site.file("w", "tls/ca.key").exists());
    assert!(!site.administer("b", &["volume", "list"]).status.success());
    std::fs::remove_file(site.file("a", "admin.pem")).unwrap();
    succeed(run(&site, &format!("cluster administrator add anne {}", site.file("a", "admin.pem").display())));
    succeed(site.administer("b", &["volume", "list"]));
    log_in_by_chap(&site, "b");

    succeed(run(&site, "volume create alone --size 8M --local --primary b"));
    wait_in_sync(&site);
    site.kill("b");
    wait_until("b is missed", || !run(&site, "cluster rotate-ca --dry-run").status.success());
    wait_until("only its local volume keeps it from being removed", || {
        let refused = run(&site, "cluster remove b");
        assert!(!refused.status.success());
        String::from_utf8_lossy(&refused.stderr).contains("--accept-loss")
    });
    succeed(run(&site, "cluster remove b --accept-loss --dry-run"));
    load.wait_for_more();
    let old = json(&site, "cluster token b");
    assert!(succeed(run(&site, "cluster rotate-ca --force")).contains("b is left out"));
    site.start("b");
    for node in ["a", "b"] {
        wait_until("the advice names the member that was left out", || {
            String::from_utf8_lossy(&site.gemel(node, &["status"]).stdout)
                .contains("if node b has missed a change")
        });
    }
    site.kill("b");
    // Whoever has an old token can learn the new CA's public key.
    let mut adapted: JoinToken = old["token"].as_str().unwrap().parse().unwrap();
    adapted.authority =
        Authority::load(&site.file("a", "tls"), adapted.cluster).unwrap().public_key().unwrap();
    assert!(!rejoin(&site, &serde_json::json!({ "token": adapted.to_string() })).status.success());
    succeed(rejoin(&site, &json(&site, "cluster token b")));
    site.start("b");
    site.wait_until_all_vote();
    wait_in_sync(&site);
    site.kill("a");
    load.finish();
    log_in_by_chap(&site, "b");
    site.kill("w");
    wait_until("a dry run needs a majority too", || {
        !site.gemel("b", &["cluster", "rotate-ca", "--force", "--dry-run"]).status.success()
    });
}
