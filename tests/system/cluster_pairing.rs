//! `gemel cluster pair` on real processes, while hosts use the node.

use gemel_iscsi::initiator::LoginSettings;
use serde_json::Value;

use crate::cluster_setup::{HOST, SECRET, log_in_by_chap, set_chap};
use crate::pair_reservations::{self, CONFLICT, REGISTER, RESERVE, reserve_out, settled};
use crate::support::initiator::Session;
use crate::support::service::wait_until;
use crate::support::site::{Site, gemel, succeed};

#[test]
fn a_single_node_becomes_a_pair_while_a_host_uses_it() {
    use crate::support::host::{Host, Load};

    let mut site = Site::new();
    let words = |line: &str| Vec::from_iter(line.split(' ').map(str::to_owned));
    succeed(gemel(&[words("cluster init main --name a --single"), site.local_options("a")].concat()));
    site.format("a");
    site.start("a");
    site.wait_for("a");
    let run = |site: &Site, node, line: &str| site.gemel(node, &Vec::from_iter(line.split(' ')));
    let volume = |site: &Site, node| {
        serde_json::from_str::<Value>(&succeed(run(site, node, "volume show data --json"))).unwrap()
    };
    succeed(run(&site, "a", "volume create data --size 8M"));
    succeed(run(&site, "a", "access allow data *"));
    set_chap(&site, "a");
    let ([a, b, w], before) = (["a", "b", "w"].map(|machine| site.address(machine)), volume(&site, "a"));
    let mut host = Host::new(
        "load",
        "iqn.2026-11.io.gemel:main:data",
        [&a, &b].map(|own| format!("{own}:3260").parse().unwrap()),
        0..256,
    );
    host.fill();
    succeed(run(&site, "a", "snapshot create data@first"));
    let [state, single] = ["state", "single"].map(|name| site.file("a", name));
    site.kill("a");
    assert!(std::process::Command::new("cp").arg("-a").args([&state, &single]).status().unwrap().success());
    site.start("a");
    site.wait_for("a");
    let load = Load::start(vec![host], || ());
    succeed(run(&site, "a", "volume create shared --size 8M"));
    succeed(run(&site, "a", "access allow shared *"));
    let send = |host: &str, address: &str, command| {
        let settings = LoginSettings::normal(&format!("{HOST}-{host}"), "iqn.2026-11.io.gemel:main:shared");
        let mut session = None;
        wait_until("the host can log in", || {
            session = Session::open(format!("{address}:3260").parse().unwrap(), settings.clone()).ok();
            session.is_some()
        });
        settled(&mut session.unwrap(), &command)
    };
    // Without APTPL.
    assert!(
        send("owner", &a, reserve_out(REGISTER, 0, 7)).is_good()
            && send("owner", &a, reserve_out(RESERVE, 7, 0)).is_good()
    );

    assert!(
        !run(&site, "a", &format!("cluster pair --address {a} --peer a={b} --witness w={w}"))
            .status
            .success()
    );
    let pair = format!("cluster pair --address {a} --peer b={b} --witness w={w} --json");
    let tokens = succeed(run(&site, "a", &pair));
    load.wait_for_more();
    assert!(!run(&site, "a", &pair).status.success());
    assert_eq!(send("fenced", &a, pair_reservations::write(0, 1)).status, CONFLICT);
    assert!(send("owner", &a, pair_reservations::write(0, 2)).is_good());
    for (machine, line) in ["w", "b"].into_iter().zip(tokens.lines()) {
        succeed(site.join(
            machine,
            serde_json::from_str::<Value>(line).unwrap()["token"].as_str().unwrap(),
            machine == "w",
        ));
    }
    site.format("b");
    site.start("b");
    site.start("w");
    site.wait_until_all_vote();
    succeed(run(&site, "a", "volume set shared --mirror on"));
    wait_until("it is in sync", || {
        succeed(run(&site, "a", "volume show shared --json")).contains("\"in-sync\"")
    });
    succeed(run(&site, "a", "volume set data --mirror on"));
    wait_until("the volume is in sync", || volume(&site, "a")["state"] == "in-sync");
    site.kill("a");
    load.finish();
    log_in_by_chap(&site, "b");
    assert_eq!(send("fenced", &b, pair_reservations::write(0, 1)).status, CONFLICT);
    assert_eq!(volume(&site, "b")["wwid"], before["wwid"]);
    assert!(succeed(run(&site, "b", "snapshot list data")).contains("first"));
    let log = std::fs::read(site.file("w", "state").join(gemel_peer::log_file::LOG_NAME)).unwrap();
    assert!(!String::from_utf8_lossy(&log).contains(SECRET), "the witness gets only sealed secrets");

    std::fs::remove_dir_all(&state).and_then(|()| std::fs::rename(single, state)).unwrap();
    site.start("a");
    wait_until("the single node's state is refused", || site.log("a").contains("is from before"));
    assert!(!run(&site, "a", "volume list").status.success());
}
