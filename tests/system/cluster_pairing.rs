//! `gemel cluster pair` on real processes, while hosts use the node.

use gemel_iscsi::initiator::LoginSettings;
use serde_json::Value;

use crate::cluster_setup::{HOST, SECRET, log_in_by_chap, set_chap};
use crate::pair_reservations::{self, CONFLICT, REGISTER, RESERVE, reserve_out, settled};
use crate::support::initiator::Session;
use crate::support::service::{Service, wait_until};
use crate::support::site::{Site, gemel, succeed};

fn run(site: &Site, node: &str, line: &str) -> std::process::Output {
    site.gemel(node, &Vec::from_iter(line.split(' ')))
}

fn token(line: &str) -> String {
    serde_json::from_str::<Value>(line).unwrap()["token"].as_str().unwrap().to_owned()
}

fn start_new(site: &mut Site, node: &str) {
    let path = site.file(node, "gemeld.toml");
    let replication = format!("\n[replication]\nlisten = [\"{}:3265\"]\n", site.address(node));
    std::fs::write(&path, std::fs::read_to_string(&path).unwrap() + &replication).unwrap();
    site.format(node);
    site.start(node);
}

fn single_node() -> Site {
    let mut site = Site::new();
    let init = Vec::from_iter("cluster init main --name a --single".split(' ').map(str::to_owned));
    succeed(gemel(&[init, site.local_options("a")].concat()));
    start_new(&mut site, "a");
    site.wait_for("a");
    site
}

fn join_others(site: &mut Site, tokens: &str) {
    for (machine, line) in ["w", "b"].into_iter().zip(tokens.lines()) {
        succeed(site.join(machine, &token(line), machine == "w"));
    }
    start_new(site, "b");
    site.start("w");
    site.wait_until_all_vote();
}

#[test]
fn a_destination_that_becomes_a_pair_names_the_remote_that_lacks_its_second_address() {
    let (source, mut site) = (Service::serving(), single_node());
    let [a, b, w] = ["a", "b", "w"].map(|machine| site.address(machine));
    let path = site.file("a", "gemeld.toml");
    let configuration = std::fs::read_to_string(&path).unwrap();
    std::fs::write(&path, format!("mistyped = 1\n{configuration}")).unwrap();
    let invitation = succeed(run(&site, "a", "remote token --name campus --json"));
    source.succeed(&["remote", "add", "dr", &token(&invitation)]);
    source.succeed(&["volume", "create", "data", "--size", "8M"]);
    source.succeed(&["replication", "add", "data", "--to", "dr"]);
    source.succeed(&["replication", "run", "data", "--wait"]);

    let pair = format!("cluster pair --address {a} --peer b={b} --witness w={w}");
    let plan = || run(&site, "a", &format!("{pair} --dry-run"));
    wait_until("a restart that would fail is refused", || {
        String::from_utf8_lossy(&plan().stderr).contains("would not start again")
    });
    std::fs::write(&path, configuration).unwrap();
    wait_until("the configuration is valid again", || plan().status.success());
    assert!(succeed(plan()).contains("Remote campus knows only this node"));
    let tokens = succeed(run(&site, "a", &format!("{pair} --json")));
    join_others(&mut site, &tokens);
    succeed(run(&site, "a", "volume set data --mirror on"));
    let is_reported = |node| {
        String::from_utf8_lossy(&run(&site, node, "status").stdout)
            .contains("campus is connected to node a only")
    };
    wait_until("both nodes report it", || is_reported("a") & is_reported("b"));
    source.succeed(&["remote", "set", "dr", "--address", &format!("{a},{b}")]);
    wait_until("the advice has worked", || !is_reported("a") && !is_reported("b"));
    wait_until("it is in sync", || {
        succeed(run(&site, "a", "volume show data --json")).contains("\"in-sync\"")
    });
    site.kill("a");
    wait_until("b serves", || succeed(run(&site, "b", "volume show data --json")).contains("\"solo\""));
    source.succeed(&["replication", "run", "data", "--wait"]);
}

#[test]
fn a_single_node_becomes_a_pair_while_a_host_uses_it() {
    use crate::support::host::{Host, Load};

    let mut site = single_node();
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
        [&a, &b].map(|address| format!("{address}:3260").parse().unwrap()),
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
    join_others(&mut site, &tokens);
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

    let refusals = |site: &Site| site.log("a").matches("belong to a node of a pair").count();
    std::fs::remove_dir_all(&state).and_then(|()| std::fs::rename(single, &state)).unwrap();
    site.start("a");
    wait_until("the single node's state is refused", || refusals(&site) > 0);
    site.kill("a");
    std::fs::remove_dir_all(&state).unwrap();
    let before = refusals(&site);
    site.start("a");
    wait_until("so is an empty state", || refusals(&site) > before);
    assert!(site.log("a").contains("move gemeld.toml"), "a join overwrites no configuration");
    assert!(!run(&site, "a", "volume list").status.success());
    site.kill("a");
    let records = gemel_node::state_directory::StateDirectory::open(&state).unwrap();
    assert!(records.control().unwrap().is_none(), "a single node's state would keep it from joining again");
}

#[test]
fn an_unfinished_pairing_outlasts_the_witness_and_is_undone_without_quorum() {
    let mut site = single_node();
    let [a, b, w] = ["a", "b", "w"].map(|machine| site.address(machine));
    succeed(run(&site, "a", "volume create data --size 8M"));
    succeed(run(&site, "a", "access allow data *"));
    set_chap(&site, "a");
    let pair = format!("cluster pair --address {a} --peer b={b} --witness w={w} --json");
    let tokens = Vec::from_iter(succeed(run(&site, "a", &pair)).lines().map(token));
    let shows = |site: &Site, line: &str, text: &str| {
        wait_until(text, || String::from_utf8_lossy(&run(site, "a", line).stdout).contains(text))
    };
    succeed(site.join("w", &tokens[0], true));
    site.start("w");
    shows(&site, "job show pairing", "waiting for b\n");
    succeed(run(&site, "a", "volume set data --iops 1000"));
    site.kill("w");
    succeed(run(&site, "a", "volume set data --iops 2000"));
    succeed(site.join("b", &tokens[1], false));
    start_new(&mut site, "b");
    site.wait_for("b");
    let (image, data) = (site.file("a", "image.raw"), crate::support::replication::noise(1, 1 << 20));
    std::fs::write(&image, &data).unwrap();
    succeed(run(&site, "a", "volume create fresh --size 1M --primary b"));
    succeed(run(&site, "a", &format!("volume import {} fresh --confirm fresh", image.display())));
    succeed(run(&site, "a", "volume create old --size 1M --local --primary b"));
    succeed(run(&site, "a", "volume delete old"));
    site.kill("b");
    shows(&site, "job cancel pairing --dry-run", "fresh");
    shows(&site, "job cancel pairing --dry-run", "volume old: purged");
    assert!(!run(&site, "a", "job cancel pairing").status.success());
    succeed(run(&site, "a", "job cancel pairing --accept-loss"));
    shows(&site, "job show pairing", "cancelled");
    assert!(run(&site, "a", "volume export fresh - --format raw").stdout == data);
    log_in_by_chap(&site, "a");
    assert!(!site.file("a", "state/tls").exists());
    for machine in ["b", "w"] {
        std::fs::remove_dir_all(site.dir(machine)).unwrap();
    }
    std::fs::remove_dir_all(site.dir("b").with_file_name("disks-b")).unwrap();
    let tokens = succeed(run(&site, "a", &pair));
    join_others(&mut site, &tokens);
    succeed(run(&site, "a", "job wait pairing"));
}
