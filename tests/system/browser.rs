//! The console in a real browser, against a real pair: the first visit, routine and destructive actions, a phone screen,
//! keyboard use, no JavaScript, and accessibility. Screenshots are saved in target/screenshots.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use gemel::iscsi::initiator::LoginSettings;
use serde_json::{Value, json};

use crate::support::browser::Browser;
use crate::support::initiator::Session;
use crate::support::pair::Pair;
use crate::support::service;
use crate::support::service::wait_until;

const PASSWORD: &str = "correct horse battery";
const TAB: &str = "\u{e004}";
const ENTER: &str = "\u{e007}";
const PAGES: [&str; 10] = [
    "/",
    "/volumes",
    "/volumes/demo",
    "/hosts",
    "/disks",
    "/nodes",
    "/events",
    "/alerts",
    "/users",
    "/account",
];

/// A user at the console of node a.
struct Visit {
    browser: Browser,
    site: String,
}

impl Visit {
    fn goto(&self, page: &str) {
        self.browser.goto(&format!("{}{page}", self.site));
    }

    /// Submits the first form on `page` that runs `call` and has these fields (or no visible field, if none is given), and
    /// returns the notice. `with` selects among similar forms by the name and value of one field.
    fn act(&self, page: &str, (call, with): (&str, Option<(&str, &str)>), fields: &[(&str, &str)]) -> String {
        self.goto(page);
        let with = with.map(|(name, value)| format!("[.//*[@name='{name}'][@value='{value}']]"));
        let with_fields = match fields {
            [] => "[not(.//label)]".to_owned(),
            fields => {
                fields.iter().map(|(name, _)| format!("[.//*[@name='{name}']]")).collect::<Vec<_>>().concat()
            }
        };
        let form = format!("//form[@action='/act/{call}']{}{with_fields}", with.unwrap_or_default());
        // Expand a collapsed form as a user would.
        let summary = format!("{form}/ancestor::details[1]/summary");
        if self.browser.try_find(&summary).is_some() {
            self.browser.click(&summary);
        }
        for (name, value) in fields {
            let field = format!("{form}//*[@name='{name}']");
            if self.browser.try_find(&format!("{form}//select[@name='{name}']")).is_some() {
                self.browser.choose(&field, value);
            } else if *value == "on" {
                self.browser.click(&field);
            } else if name.ends_with("_ms") {
                self.browser.set(&field, value);
            } else {
                self.browser.fill(&field, value);
            }
        }
        self.browser.click(&format!("{form}//button"));
        self.browser.text_of(&self.browser.find(".notice"))
    }

    fn sign_in(&self, name: &str) {
        self.goto("/login");
        self.browser.fill("[name=name]", name);
        self.browser.fill("[name=password]", PASSWORD);
        self.browser.click("main button");
        self.browser.find("nav");
    }

    /// Sets a password by a link.
    fn welcome(&self, link: &str) {
        self.browser.goto(link);
        self.browser.fill("[name=password]", PASSWORD);
        self.browser.fill("[name=again]", PASSWORD);
        self.browser.click("main button");
        self.browser.find(".answers");
    }

    fn check_accessibility(&self, page: &str) {
        self.goto(page);
        self.browser.find("main");
        // Collapsed sections are checked too.
        self.browser.script("document.querySelectorAll('details').forEach((part) => { part.open = true; });");
        let problems = self.browser.script(include_str!("../support/browser/accessibility.js"));
        assert_eq!(problems, Value::Array(vec![]), "{page}: {problems:#}");
    }
}

fn volume(pair: &Pair, name: &str) -> Value {
    pair.ask("a", &["volume", "show", name])
}

/// Whether any item that a command lists matches. Node a may learn of a change slightly after the node that made it.
fn has(pair: &Pair, list: &[&str], is_so: impl Fn(&Value) -> bool) -> bool {
    let output = pair.gemel("a", list);
    assert!(output.status.success(), "{list:?}: {}", service::errors(&output));
    let lines = String::from_utf8(output.stdout).unwrap();
    lines.lines().any(|line| is_so(&serde_json::from_str::<Value>(line).unwrap()))
}

#[test]
fn the_console_handles_routine_administration() {
    let pair = Pair::start();
    wait_until("the volume is in sync", || volume(&pair, "demo")["state"] == "in-sync");
    let link = pair.demo.fact("sign in");
    let site = link.split("/welcome").next().unwrap().to_owned();
    let visit = Visit { browser: Browser::start(true), site };
    let browser = &visit.browser;
    visit.welcome(&link);
    visit.goto("/");
    let text = browser.text();
    for part in ["Is my data safe?", "Yes, with full redundancy.", "Yes, all volumes are online."] {
        assert!(text.contains(part), "{text}");
    }
    let loads = (0..5).map(|_| first_page_ms(&visit));
    let loads: Vec<f64> = loads.collect();
    println!("first page: {loads:?} ms");
    // The fastest load measures the page rather than other load on this machine.
    assert!(loads.iter().any(|load| *load < 1000.0), "{loads:?}");
    browser.keep_screenshot("status");

    volumes(&pair, &visit);
    nodes_and_disks(&pair, &visit);
    // The plots show it some seconds later.
    let serving = use_volume(&pair);
    alerts(&pair, &visit);
    people(&pair, &visit);
    for page in PAGES {
        visit.check_accessibility(page);
    }
    phone_and_keyboard(&pair, &visit);
    without_scripts(&pair, &visit.site);

    visit.goto("/");
    browser.find(".answer.good");
    wait_until("the charts show the host's I/O", || has_lines(browser, &serving));

    // The page shows the loss of a node promptly, without a reload.
    let lost = if visit.site.contains("127.0.0.1") { "b" } else { "a" };
    pair.kill(lost);
    wait_until("the page says so", || browser.text().contains("Yes, but some data is on one node only."));
    // This node cannot tell whether the other one is down or only unreachable.
    let node = |name: &str| match name == lost {
        true => json!([format!("Node {name} ?"), false]),
        false => json!([format!("Node {name} ✓"), true]),
    };
    let drawn = json!([["Witness ✓", true], node("a"), node("b")]);
    wait_until("the diagram shows which node", || picture(browser) == drawn);
    browser.keep_screenshot("one-node");
    refresh_preserves_position(browser);
    visit.goto("/?lang=fr");
    let matter = format!("a des données à jour ; le nœud {lost} est injoignable");
    wait_until("the alert is shown in French", || browser.text().contains(&matter));
    pair.demo.interrupt();
}

/// The load time of the status page, from navigation to the load event.
fn first_page_ms(visit: &Visit) -> f64 {
    visit.goto("/");
    let timing = "const [page] = performance.getEntriesByType('navigation'); return page.loadEventEnd - page.startTime;";
    wait_until("the page is there", || visit.browser.script(timing).as_f64() > Some(0.0));
    visit.browser.script(timing).as_f64().unwrap()
}

/// Writes and reads a little as a host, and returns the primary node.
fn use_volume(pair: &Pair) -> String {
    let node = volume(pair, "demo")["primary"].as_str().unwrap().to_owned();
    let settings = LoginSettings::normal("iqn.2026-01.org:worker", "iqn.2026-11.io.gemel:demo:demo");
    let mut host = Session::open(pair.portal_of(&node), settings).unwrap();
    let data = Bytes::from(vec![7u8; 4096]);
    for block in 0..20 {
        // Unit attentions come first.
        wait_until("it is written", || host.write(0, block * 8, data.clone()).unwrap().is_good());
        wait_until("it is read", || host.read(0, block * 8, 8).unwrap().is_good());
    }
    node
}

/// Whether the charts of a node's reads and writes both rise above zero.
fn has_lines(browser: &Browser, node: &str) -> bool {
    let script = format!(
        "const title = [...document.querySelectorAll('h2')] \
             .find((title) => title.textContent === 'Activity of node {node}, last hour'); \
         const plot = '[aria-label=\"IOPS\"] polyline'; \
         const lines = [...(title?.nextElementSibling.querySelectorAll(plot) ?? [])]; \
         return lines.length === 2 && lines.every((line) => line.getBBox().height > 0);"
    );
    browser.script(&script) == true
}

/// The witness and the nodes in the diagram: their labels, and whether their outlines are solid.
fn picture(browser: &Browser) -> Value {
    browser.script(
        "return [...document.querySelectorAll('.picture .box:not(.disk)')].map((box) => \
             [box.nextElementSibling.textContent, getComputedStyle(box).strokeDasharray === 'none']);",
    )
}

/// A refresh preserves keyboard focus, text selection and the scroll position of a table.
fn refresh_preserves_position(browser: &Browser) {
    browser.emulate_phone(360, 800);
    browser.find("#live .matters a");
    let looks = || {
        let count = "return performance.getEntriesByType('resource').filter((look) => look.name.includes('part=main')).length;";
        browser.script(count).as_u64().unwrap()
    };
    let go = "const command = document.querySelector('#live .matters li > span'); \
              getSelection().selectAllChildren(command); \
              document.querySelector('#live .matters a').focus(); \
              document.querySelector('#live .wide').scrollLeft = 40;";
    browser.script(go);
    let place = "const at = document.activeElement; \
                 return [at.tagName, at.getAttribute('href'), getSelection().toString(), \
                         document.querySelector('#live .wide').scrollLeft];";
    let before = browser.script(place);
    assert!(before[0] == "A" && before[2] != "" && before[3] == 40, "{before}");
    // Once the third response has arrived, two have been applied.
    let seen = looks();
    wait_until("the page has refreshed twice", || looks() >= seen + 3);
    assert_eq!(browser.script(place), before);
    browser.end_phone_emulation();
}

fn volumes(pair: &Pair, visit: &Visit) {
    let create = [("name", "office"), ("size_bytes", "32M")];
    assert_eq!(visit.act("/volumes", ("create_volume", None), &create), "Done.");
    wait_until("it is in sync", || volume(pair, "office")["state"] == "in-sync");
    visit.browser.keep_screenshot("volumes");
    let again = visit.act("/volumes", ("create_volume", None), &create);
    assert!(again.contains("volume office already exists"), "{again}");
    let page = "/volumes/office";
    assert_eq!(visit.act(page, ("allow_access", None), &[("initiator", "iqn.2026-01.org:host")]), "Done.");
    assert_eq!(visit.act(page, ("create_snapshot", None), &[("name", "monday")]), "Done.");
    assert!(has(pair, &["snapshot", "list", "office"], |snapshot| snapshot["name"] == "monday"));
    let schedule = [("schedule.every_seconds", "1h"), ("schedule.keep", "24")];
    assert_eq!(visit.act(page, ("set_snapshot_schedule", None), &schedule), "Done.");
    assert_eq!(volume(pair, "office")["snapshot_schedule"]["keep"], 24);
    assert_eq!(visit.act(page, ("set_snapshot_schedule", None), &[]), "Done.");
    wait_until("the schedule is removed", || volume(pair, "office")["snapshot_schedule"].is_null());
    assert_eq!(visit.act(page, ("set_retention_window", None), &[("seconds", "8h")]), "Done.");
    assert_eq!(volume(pair, "office")["retention_seconds"], 28_800);
    assert_eq!(visit.act(page, ("resize_volume", None), &[("size_bytes", "64M")]), "Done.");
    assert_eq!(volume(pair, "office")["size_bytes"], 64 << 20);
    let from = volume(pair, "office")["primary"].as_str().unwrap().to_owned();
    let to = if from == "a" { "b" } else { "a" };
    assert_eq!(visit.act(page, ("move_volume", None), &[("to", to)]), "Done.");
    assert_eq!(volume(pair, "office")["primary"], to);
    visit.goto(page);
    let text = visit.browser.text();
    for part in ["iqn.2026-01.org:host", "monday", "64M", "iqn.2026-11.io.gemel:demo:office LUN 0"] {
        assert!(text.contains(part), "{part} in {text}");
    }
    visit.browser.keep_screenshot("volume");
    let then = clones(pair, visit);
    let smaller = [("size_bytes", "32M"), ("confirm", "office")];
    assert_eq!(visit.act(page, ("resize_volume", None), &smaller), "Done.");
    assert_eq!(volume(pair, "office")["size_bytes"], 32 << 20);
    let monday = ("roll_back_snapshot", Some(("name", "monday")));
    let refused = visit.act(page, monday, &[("confirm", "monday")]);
    assert!(refused.contains("type office to confirm"), "{refused}");
    assert_eq!(visit.act(page, monday, &[("confirm", "office")]), "Done.");
    assert!(visit.browser.text().contains("before-rollback-"));
    hosts(pair, visit);

    // A destructive action shows a warning and requires the name.
    visit.goto(page);
    visit.browser.click("details:has(form[action='/act/delete_volume']) > summary");
    assert!(visit.browser.text().contains("will be permanently deleted on both nodes"));
    visit.browser.keep_screenshot("delete");
    let refused = visit.act(page, ("delete_volume", None), &[("confirm", "demo")]);
    assert!(refused.contains("type office to confirm"), "{refused}");
    let monday = ("delete_snapshot", Some(("name", "monday")));
    wait_until("the rollback is done", || visit.act(page, monday, &[("confirm", "monday")]) == "Done.");
    roll_back_to(pair, visit, &then);
    delete(pair, visit, "office");
    assert!(visit.browser.url().ends_with("/volumes") && !visit.browser.text().contains("office"));
}

fn delete(pair: &Pair, visit: &Visit, name: &str) {
    let page = format!("/volumes/{name}");
    assert_eq!(visit.act(&page, ("delete_volume", None), &[("confirm", name)]), "Done.");
    wait_until("it is gone", || !has(pair, &["volume", "list"], |volume| volume["name"] == name));
}

/// Clones volume `office` from a snapshot and from a point in time, and returns that time.
fn clones(pair: &Pair, visit: &Visit) -> String {
    let page = "/volumes/office";
    let monday = ("clone_volume", Some(("snapshot", "monday")));
    assert_eq!(visit.act(page, monday, &[("name", "copy")]), "Done.");
    let mut kept_since_ms = None;
    wait_until("there is a recovery point", || {
        kept_since_ms = volume(pair, "office")["kept_since_ms"].as_u64();
        kept_since_ms.is_some()
    });
    // The first whole second from then on.
    let at = SystemTime::UNIX_EPOCH + Duration::from_secs(kept_since_ms.unwrap() / 1000 + 1);
    wait_until("it is that time", || SystemTime::now() > at);
    let at = humantime::format_rfc3339_seconds(at).to_string().trim_end_matches('Z').to_owned();
    let then = [("at_ms", &*at), ("name", "then")];
    assert_eq!(visit.act(page, ("clone_volume", None), &then), "Done.");
    for (name, origin) in [("copy", "office@monday"), ("then", "office@moment-")] {
        let is_there = |volume: &Value| {
            let is_of_it = volume["origin"].as_str().unwrap().starts_with(origin);
            volume["name"] == name && volume["state"] == "in-sync" && is_of_it
        };
        wait_until("the clone is there", || has(pair, &["volume", "list"], is_there));
        delete(pair, visit, name);
    }
    at
}

/// Rolls volume `office` back to a point in time.
fn roll_back_to(pair: &Pair, visit: &Visit, at: &str) {
    let page = "/volumes/office";
    let act = |confirm| visit.act(page, ("roll_back_snapshot", None), &[("at_ms", at), ("confirm", confirm)]);
    let refused = act("demo");
    assert!(refused.contains("type office to confirm"), "{refused}");
    assert_eq!(act("office"), "Done.");
    let served_by = volume(pair, "office")["primary"].as_str().unwrap().to_owned();
    let is_it = |event: &Value| {
        event["message"].as_str().unwrap().contains("office was rolled back to snapshot office@moment-")
    };
    wait_until("it is reported", || has(pair, &["event", "list", "--node", &served_by], is_it));
    wait_until("that is done", || volume(pair, "office")["rollback_percent"].is_null());
    visit.check_accessibility(page);
}

fn hosts(pair: &Pair, visit: &Visit) {
    let access = |is_so: fn(&Value) -> bool| has(pair, &["access", "list", "office"], is_so);
    let host = ("initiator", "iqn.2026-01.org:host");
    let secrets = [
        host,
        ("incoming.user", "host"),
        ("incoming.secret", "a long secret it is"),
        ("outgoing.user", "array"),
        ("outgoing.secret", "and another one"),
    ];
    assert_eq!(visit.act("/hosts", ("set_chap", None), &secrets), "Done.");
    visit.browser.keep_screenshot("hosts");
    wait_until("mutual CHAP is set", || access(|entry| entry["mutual_chap"] == true));
    assert_eq!(visit.act("/hosts", ("clear_chap", None), &[host]), "Done.");
    wait_until("CHAP is cleared", || access(|entry| entry["chap"] == false));
    assert_eq!(visit.act("/volumes/office", ("deny_access", None), &[("confirm", "office")]), "Done.");
    wait_until("the access list is empty", || !access(|_| true));
}

fn nodes_and_disks(pair: &Pair, visit: &Visit) {
    let other = if visit.site.contains("127.0.0.1") { "b" } else { "a" };
    let of = Some(("node", other));
    let is_now =
        |state: &str| has(pair, &["node", "list"], |node| node["name"] == other && node["state"] == state);
    assert_eq!(visit.act("/nodes", ("set_maintenance", of), &[]), "Done.");
    visit.browser.keep_screenshot("nodes");
    wait_until("it is in maintenance", || is_now("maintenance"));
    assert_eq!(visit.act("/nodes", ("set_maintenance", of), &[]), "Done.");
    wait_until("it is back", || is_now("up"));

    let [spare, new] = ["spare.img", "new.img"].map(|name| {
        let path = pair.dir.join(name);
        service::create_disk(&path, 256 << 20);
        path.display().to_string()
    });
    let pool = || pair.ask(other, &["pool", "show"]);
    let disk = |is_it: &dyn Fn(&Value) -> bool| {
        pool()["disks"].as_array().unwrap().iter().find(|disk| is_it(disk)).cloned().unwrap_or_default()
    };
    let state_of = |path: &str| disk(&|disk| disk["path"] == path)["state"].clone();
    assert_eq!(visit.act("/disks", ("change_spare", of), &[("path", &new)]), "Done.");
    assert_eq!(state_of(&new), "spare");
    assert_eq!(visit.act("/disks", ("change_spare", Some(("path", &new))), &[]), "Done.");
    assert!(state_of(&new).is_null());
    assert_eq!(visit.act("/disks", ("change_spare", of), &[("path", &spare)]), "Done.");
    assert_eq!(visit.act("/disks", ("control_scrub", of), &[]), "Done.");
    assert!(pool()["scrub"]["started_ms"].as_u64() > Some(0));
    assert_eq!(visit.act("/disks", ("set_rebuild_priority", of), &[("priority", "high")]), "Done.");
    assert_eq!(pool()["rebuild_priority"], "high");

    let take_out = |place: u64| {
        let id = disk(&|disk| disk["slot"] == place)["id"].as_str().unwrap().to_owned();
        let fail = || visit.act("/disks", ("fail_disk", Some(("disk", &id))), &[("confirm", &id)]);
        // A busy node may not respond to its peer in time, so retry.
        wait_until("it is taken out", || fail() == "Done.");
    };
    let is_in_service = |path: &str| pool()["state"] == "ok" && state_of(path) == "ok";
    take_out(0);
    visit.browser.keep_screenshot("disks");
    wait_until("the spare replaces it automatically", || is_in_service(&spare));
    take_out(1);
    assert_eq!(visit.act("/disks", ("replace_disk", of), &[("path", &new)]), "Done.");
    wait_until("the new disk is in service", || is_in_service(&new));
}

fn alerts(pair: &Pair, visit: &Visit) {
    let hook = [("alert.name", "pager"), ("alert.webhook.url", "http://127.0.0.1:1/hook")];
    let mail = [
        ("alert.name", "post"),
        ("alert.mail.server", "127.0.0.1"),
        ("alert.mail.port", "1"),
        ("alert.mail.security", "none"),
        ("alert.mail.from", "gemel@site.example"),
        ("alert.mail.to", "anne@site.example"),
    ];
    for (name, fields) in [("pager", &hook[..]), ("post", &mail[..])] {
        let is_set = || has(pair, &["alert", "list"], |alert| alert["name"] == name);
        assert_eq!(visit.act("/alerts", ("set_alert", None), fields), "Done.");
        wait_until("it is set", is_set);
        let tested = visit.act("/alerts", ("test_alerts", Some(("name", name))), &[]);
        assert!(tested.starts_with(&format!("{name}: ")) && !tested.contains("delivered"), "{tested}");
        visit.browser.keep_screenshot("alerts");
        assert_eq!(visit.act("/alerts", ("remove_alert", Some(("name", name))), &[]), "Done.");
        wait_until("it is removed", || !is_set());
    }
}

fn people(pair: &Pair, visit: &Visit) {
    let token = visit.act("/account", ("create_api_token", None), &[("name", "script")]);
    assert!(token.starts_with("Shown only once: gemel_admin_script_"), "{token}");
    let added = visit.act("/users", ("add_user", None), &[("name", "vera"), ("role", "viewer")]);
    let link = added.strip_prefix("Shown only once: ").unwrap().to_owned();
    visit.browser.keep_screenshot("users");
    visit.goto("/events");
    visit.browser.fill("form.search [name=search]", "audit vera");
    visit.browser.click("form.search button");
    visit.browser.find("form.search [value='audit vera']");
    let found = visit.browser.text();
    assert!(found.contains("admin (administrator, console, 127.0.0.1): user add vera --role viewer: done"));
    assert!(!found.contains("volume create"), "{found}");
    visit.browser.keep_screenshot("events");

    visit.browser.click(".corner button");
    visit.browser.find("[name=password]");
    visit.browser.keep_screenshot("login");
    visit.welcome(&link);
    visit.goto("/volumes/demo");
    assert!(visit.browser.try_find("form.act").is_none(), "{}", visit.browser.source());
    assert!(visit.browser.try_find("nav a[href='/users']").is_none());
    visit.browser.click(".corner button");
    visit.browser.find("[name=password]");
    visit.sign_in("admin");
    let vera = Some(("name", "vera"));
    let is_known =
        |role: &str| has(pair, &["user", "list"], |user| user["name"] == "vera" && user["role"] == role);
    assert_eq!(visit.act("/users", ("set_user_role", vera), &[("role", "operator")]), "Done.");
    wait_until("she is an operator", || is_known("operator"));
    let link = visit.act("/users", ("set_password", vera), &[]);
    assert!(link.starts_with("Shown only once: https://"), "{link}");
    assert_eq!(visit.act("/users", ("remove_user", vera), &[("confirm", "vera")]), "Done.");
    wait_until("she is removed", || !is_known("operator"));
}

fn phone_and_keyboard(pair: &Pair, visit: &Visit) {
    let browser = &visit.browser;
    browser.emulate_phone(360, 800);
    for page in PAGES {
        visit.goto(&format!("{page}?lang=fr"));
        browser.find("main");
        let overflow = "return document.documentElement.scrollWidth - document.documentElement.clientWidth;";
        assert_eq!(browser.script(overflow), 0, "{page} is too wide for a phone");
        assert!(browser.text().contains("Se déconnecter"));
    }
    visit.goto("/?lang=fr");
    browser.keep_screenshot("telephone");
    browser.end_phone_emulation();
    // The same page in the other language.
    visit.goto("/volumes/demo");
    browser.click(".corner a[lang=en]");
    browser.find("html[lang=en]");
    assert!(browser.url().ends_with("/volumes/demo?lang=en"), "{}", browser.url());
    visit.goto("/volumes");
    // Create a volume with the keyboard only.
    let focus = "const at = document.activeElement; return at.name || at.className || at.tagName;";
    let tab_to = |wanted: &str| {
        for _ in 0..60 {
            browser.press(TAB);
            if browser.script(focus) == wanted {
                return;
            }
        }
        panic!("{wanted} is not reached by Tab");
    };
    browser.press(TAB);
    assert_eq!(browser.script(focus), "skip");
    tab_to("SUMMARY");
    browser.press(ENTER);
    tab_to("name");
    browser.press("keys");
    browser.press(TAB);
    browser.press("32M");
    browser.press(ENTER);
    wait_until("it is there", || pair.gemel("a", &["volume", "show", "keys"]).status.success());
    assert_eq!(volume(pair, "keys")["size_bytes"], 32 << 20);
}

fn without_scripts(pair: &Pair, site: &str) {
    let visit = Visit { browser: Browser::start(false), site: site.to_owned() };
    visit.sign_in("admin");
    assert!(visit.browser.text().contains("Is my data safe?"));
    assert_eq!(visit.act("/volumes/keys", ("delete_volume", None), &[("confirm", "keys")]), "Done.");
    assert!(!pair.gemel("a", &["volume", "show", "keys"]).status.success());
}
