//! The console in a real browser, against a real pair: hosts, long lists, everyday changes to volumes, replication, and
//! every page while a disk and a node are down.

use serde_json::{Value, json};

use crate::support::guest::Guest;
use crate::support::pair::Pair;
use crate::support::ports::free_port;
use crate::support::service::{Service, wait_until};
use crate::support::visit::{PAGES, Visit};

const HOST: &str = "iqn.1998-01.com.vmware:esx1";

#[test]
fn the_console_presents_disks_and_shows_hosts_lists_and_failures() {
    let pair = Pair::start();
    let visit = Visit::begin(&pair);
    present(&pair, &visit);
    hosts(&pair, &visit);
    changes(&pair, &visit);
    lists(&pair, &visit);
    replication(&pair, &visit);
    failures(&pair, &visit);
    pair.demo.interrupt();
}

/// Prints how long pages take to load, from navigation to the load event.
#[test]
#[ignore = "takes minutes"]
fn pages_with_two_thousand_volumes() {
    let pair = Pair::start();
    for number in 0..2000 {
        pair.list("a", &["volume", "create", &format!("vm-{number}"), "--size", "1G"]);
    }
    let visit = Visit::begin(&pair);
    for (page, count) in
        [("/volumes", 50), ("/volumes?search=vm-1&sort=-size&rows=200&page=2", 200), ("/", 0)]
    {
        let mut times: Vec<_> = (0..5).map(|_| visit.load_ms(page)).collect();
        times.sort_by(f64::total_cmp);
        println!("{page}: median {:.0} ms, slowest {:.0} ms", times[2], times[4]);
        assert_eq!(rows(&visit).len(), count);
    }
    pair.demo.interrupt();
}

fn volume(pair: &Pair, name: &str) -> Value {
    serde_json::from_slice(&pair.gemel("a", &["volume", "show", name]).stdout).unwrap_or_default()
}

fn present(pair: &Pair, visit: &Visit) {
    let fields = [
        ("name", "vms"),
        ("size_bytes", "32M"),
        ("initiator", "esx 1"),
        ("kind", "esxi"),
        ("own_target", "on"),
    ];
    visit.act("/hosts", ("/present", None), &fields);
    assert!(visit.invalid_field() == "initiator" && volume(pair, "vms").is_null());
    visit.answer(&[("initiator", HOST)]);
    let commands = visit.browser.text_of(&visit.browser.find("dialog.commands[open]"));
    wait_until("it exists", || !volume(pair, "vms").is_null());
    let (naa, portals) =
        (volume(pair, "vms")["naa"].clone(), ["a", "b"].map(|node| pair.portal_of(node).to_string()));
    for part in ["esxcli", naa.as_str().unwrap(), &portals[0], &portals[1]] {
        assert!(commands.contains(part), "{part} in {commands}");
    }
    visit.browser.keep_screenshot("present");
}

fn hosts(pair: &Pair, visit: &Visit) {
    let (browser, other) = (&visit.browser, visit.other_node());
    let mut host = Guest::open(pair, HOST, "vms", other);
    host.reserve(7);
    visit.goto("/top");
    wait_until("the host's load is shown", || host.write(0, 1).is_good() && browser.text().contains(HOST));
    browser.keep_screenshot("load");
    visit.goto("/hosts");
    assert!(browser.text().contains("Stops if that node stops"), "{}", browser.text());
    browser.keep_screenshot("single-path");

    // Maintenance names the host, and asks.
    let enter = ("set_maintenance", Some(("node", other)));
    assert!(visit.act("/nodes", enter, &[("confirm", "yes")]).contains("Nothing was changed"));
    assert!(browser.text_of(&browser.find("dialog[open] p.danger")).contains(HOST));
    assert!(visit.answer(&[("confirm", other)]).contains("is in maintenance mode"));
    visit.done("/nodes", enter, &[], "has left maintenance mode");
    drop(host);
    let _host = Guest::open(pair, HOST, "vms", other);
    visit.done("/hosts", ("acknowledge_host", None), &[], "alert is off");
    visit.done("/hosts", ("acknowledge_host", Some(("undo", "true"))), &[], "alert is on again");

    visit.goto("/hosts/reservations");
    assert!(browser.text().contains(HOST));
    visit.done("/hosts/reservations", ("clear_reservations", None), &[("confirm", "vms")], "Cleared");
    wait_until("they are cleared", || pair.list("a", &["reservation", "list"]).is_empty());
    visit.done(
        "/hosts/groups",
        ("change_host_group", None),
        &[("name", "esx"), ("added", HOST)],
        "Saved host group esx",
    );
    let read_only = [("volume", "demo"), ("initiator", "group:esx"), ("read_only", "on")];
    visit.done("/hosts/access", ("/present", None), &read_only, "group:esx may now read demo.");
}

fn changes(pair: &Pair, visit: &Visit) {
    let page = "/volumes/vms";
    let describe = |description, labels, expected: Value| {
        visit.done(page, ("set_volume", None), &[("description", description), ("labels", labels)], "Saved");
        wait_until("it is described", || {
            json!([volume(pair, "vms")["description"], volume(pair, "vms")["labels"]]) == expected
        });
    };
    describe("Machines", "owner=it, tier=gold", json!(["Machines", { "owner": "it", "tier": "gold" }]));
    describe("", "owner=lab", json!(["", { "owner": "lab" }]));
    visit.done(page, ("create_snapshot", None), &[("name", "night")], "Created snapshot");
    let export = ("allow_access", Some(("volume", "vms@night")));
    visit.done(page, export, &[("initiator", "iqn.2026-01.org:backup")], "may now read vms@night");
    assert!(visit.browser.text().contains("snapshot, read-only"));
    visit.done(page, ("clone_volume", Some(("snapshot", "night"))), &[("name", "copy")], "Created copy");
    visit.done(page, ("verify_volume", None), &[], "is being verified");
    visit.done("/volumes/copy", ("detach_clone", None), &[], "is being made independent");
    wait_until("it is independent", || volume(pair, "copy")["origin"] == "");
    visit.done(
        "/volumes/copy",
        ("rename_volume", None),
        &[("new_name", "test")],
        "Renamed volume copy to test.",
    );
    assert!(visit.browser.url().ends_with("/volumes/test"));
}

/// The names in the volume list.
fn rows(visit: &Visit) -> Vec<String> {
    let keys = visit
        .browser
        .script("return [...document.querySelectorAll('tr[data-key]')].map((row) => row.dataset.key);");
    serde_json::from_value(keys).unwrap()
}

fn lists(pair: &Pair, visit: &Visit) {
    let browser = &visit.browser;
    for number in 1..=52 {
        let (name, size) = (format!("vm-{number}"), format!("{}M", 16 + number));
        pair.list(
            "a",
            &["volume", "create", &name, "--size", &size, "--label", &format!("odd={}", number % 2)],
        );
    }
    wait_until("the node knows all", || pair.volumes("b") == pair.volumes("a"));
    visit.goto("/volumes");
    browser.fill("[name=search]", "vm-");
    browser.click("form.search button");
    browser.find("[name=search][value=vm-]");
    assert_eq!((rows(visit).len(), &*rows(visit)[9]), (50, "vm-10"));
    browser.click("a[rel=next]");
    browser.find("a[rel=prev]");
    assert_eq!(rows(visit), ["vm-51", "vm-52"]);
    browser.click("th a[href*='sort=-size']");
    browser.find("th[aria-sort=descending]");
    assert_eq!(rows(visit)[..2], ["vm-52", "vm-51"]);

    let bulk = |action: &str| {
        visit.goto("/volumes?search=vm-5+odd%3D1");
        assert_eq!(rows(visit), ["vm-5", "vm-51"]);
        browser.click("[data-select-all]");
        browser.click(&format!("button[name=bulk][value={action}]"));
    };
    bulk("label");
    assert!(visit.answer(&[("labels", "retired=yes")]).starts_with("Done for 2 of 2."));
    wait_until("both are labelled", || pair.list("a", &["volume", "list", "--label", "retired"]).len() == 2);
    bulk("delete");
    assert!(visit.answer(&[("confirm", "1")]).contains("type 2 to confirm"));
    browser.keep_screenshot("bulk");
    assert!(visit.answer(&[("confirm", "2")]).contains("Deleted volume vm-51."));
    assert_eq!(rows(visit), [] as [&str; 0]);
    visit.done(
        "/volumes?view=deleted",
        ("undelete_volume", Some(("name", "vm-51"))),
        &[],
        "Restored volume vm-51.",
    );
    assert!(volume(pair, "vm-5").is_null());
}

/// The pair sends a volume to a third site, and gets it back.
fn replication(pair: &Pair, visit: &Visit) {
    let mut third = Service::new(4);
    third.extra = format!("[replication]\nlisten = [\"127.0.0.1:{}\"]\n", free_port());
    third.configure();
    third.format();
    third.start();
    pair.list("a", &["volume", "create", "records", "--size", "16M"]);
    let token = third.json(&["remote", "token"]).remove(0);
    let act = |call, fields: &[(&str, &str)], said| visit.done("/replication", (call, None), fields, said);
    act(
        "add_remote",
        &[("name", "dr"), ("token", token["token"].as_str().unwrap())],
        "Paired with remote dr",
    );
    act("set_remote", &[("bandwidth", "80Mbit, 07:00-19:00=2M")], "limits of remote dr");
    act("add_replication", &[("volumes", "records"), ("every_seconds", "5m")], "has started");
    act("run_replication", &[], "is being sent");
    pair.list("a", &["replication", "run", "records", "--wait"]);
    third.succeed(&["replication", "promote", "records", "--confirm", "records"]);
    third.succeed(&["replication", "reverse", "records", "--wait"]);
    act("clone_volume", &[("name", "records-test")], "records-test");
    act("promote_replica", &[("confirm", "records")], "was promoted");
    act("reverse_replication", &[("confirm", "records")], "has started");
    pair.list("a", &["replication", "run", "records", "--wait"]);
    assert_eq!(third.json(&["replication", "list"])[0]["role"], "replica");
    visit.goto("/replication");
    visit.browser.keep_screenshot("replication");
    let widen = "const table = document.querySelector('.wide');
        table.querySelector('td').append('long'.repeat(100));
        const { right } = table.querySelector('td > .actions').getBoundingClientRect();
        return table.scrollWidth > table.clientWidth && right <= table.getBoundingClientRect().right + 1;";
    assert_eq!(visit.browser.script(widen), true, "a table that scrolls keeps its buttons in view");
}

fn failures(pair: &Pair, visit: &Visit) {
    let (browser, other) = (&visit.browser, visit.other_node());
    let own = if other == "a" { "b" } else { "a" };
    let _host = Guest::open(pair, HOST, "vms", own);
    let disk = pair.ask(own, &["pool", "show"])["disks"][1]["id"].as_str().unwrap().to_owned();
    pair.list(own, &["disk", "fail", &disk]);
    // The bar shows the failure without a reload.
    visit.goto("/users");
    pair.kill(other);
    browser.find("#bar .state.down");
    // The hosts come first, because this one answers no ping and is soon logged out.
    for page in ["/hosts", "/", "/disks", "/nodes", "/volumes/demo"] {
        visit.goto(page);
        assert!(browser.try_find("main .state.down").is_some(), "{page} leaves the node out");
    }
    for page in &PAGES[1..] {
        visit.goto(page);
        assert!(
            browser.try_find("#bar .state.down").is_some() && browser.try_find("#bar .strip").is_some(),
            "{page}"
        );
    }
    visit.goto("/nodes");
    assert!(browser.text().contains("is the only node running"));
    visit.check_all_pages("broken");
}
