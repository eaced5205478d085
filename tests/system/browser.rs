//! The console in a real browser, against a real pair: the first visit, routine and destructive actions, a phone screen,
//! keyboard use, no JavaScript, and accessibility. `SCREENSHOTS=1` fills target/screenshots.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use gemel_iscsi::initiator::LoginSettings;
use serde_json::{Value, json};

use crate::support::browser::Browser;
use crate::support::initiator::Session;
use crate::support::pair::Pair;
use crate::support::service;
use crate::support::service::wait_until;
use crate::support::visit::{PASSWORD, Visit};

const TAB: &str = "\u{e004}";
const ENTER: &str = "\u{e007}";

fn volume(pair: &Pair, name: &str) -> Value {
    pair.ask("a", &["volume", "show", name])
}

/// Whether any item that a command lists matches. Node a may learn of a change slightly after the node that made it.
fn has(pair: &Pair, list: &[&str], is_so: impl Fn(&Value) -> bool) -> bool {
    pair.list("a", list).iter().any(is_so)
}

#[test]
fn the_console_handles_routine_administration() {
    let pair = Pair::start();
    wait_until("the volume is in sync", || volume(&pair, "demo")["state"] == "in-sync");
    let visit = Visit::begin(&pair);
    let browser = &visit.browser;
    visit.goto("/");
    let text = browser.text();
    for part in ["Is my data safe?", "Yes, with full redundancy.", "Yes, all volumes are online."] {
        assert!(text.contains(part), "{text}");
    }
    browser.keep_screenshot("status");

    volumes(&pair, &visit);
    nodes_and_disks(&pair, &visit);
    // The plots show it some seconds later.
    let serving = use_volume(&pair);
    alerts(&pair, &visit);
    people(&pair, &visit);
    visit.check_all_pages("healthy");
    language_theme_and_keyboard(&pair, &visit);
    without_scripts(&pair, &visit.site);

    visit.goto("/");
    browser.find(".answer.good");
    wait_until("the charts show the host's I/O", || has_lines(browser, &serving));
    shows_values_under_the_pointer(browser);

    // The page shows the loss of a node promptly, without a reload.
    let lost = visit.other_node();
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
    let alert = format!("a des données à jour ; le nœud {lost} est injoignable");
    wait_until("the alert is shown in French", || browser.text().contains(&alert));
    pair.demo.interrupt();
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
        "const chart = document.querySelector('[data-key={node}] [data-key=IOPS] .chart:has(canvas)'); \
         return !!chart && JSON.parse(chart.dataset.values).slice(1).every((line) => Math.max(...line) > 0);"
    );
    browser.script(&script) == true
}

/// A chart's legend shows the latest time, and the time under the pointer when there is one.
fn shows_values_under_the_pointer(browser: &Browser) {
    let time = || browser.script("return document.querySelector('.chart .u-value').textContent;");
    let latest = time().as_str().unwrap().to_owned();
    browser.script("document.querySelector('.chart').scrollIntoView();");
    browser.point_at(".chart .u-over");
    browser.find(".chart .u-cursor-x:not(.u-off)");
    wait_until("the legend shows an earlier time", || time() != latest);
}

/// The witness and the nodes in the diagram: their labels, and whether their outlines are solid.
fn picture(browser: &Browser) -> Value {
    browser.script(
        "return [...document.querySelectorAll('.picture .box:not(.disk)')].map((box) => \
             [box.nextElementSibling.textContent, getComputedStyle(box).strokeDasharray === 'none']);",
    )
}

/// A refresh preserves keyboard focus, text selection and the scroll position.
fn refresh_preserves_position(browser: &Browser) {
    browser.emulate_phone(360, 800);
    browser.find("#live .matters a");
    let looks = || {
        let count = "return performance.getEntriesByType('resource').filter((look) => look.name.includes('part=main')).length;";
        browser.script(count).as_u64().unwrap()
    };
    let go = "const command = document.querySelector('#live .matters li > strong'); \
              getSelection().selectAllChildren(command); \
              document.querySelector('#live .matters a').focus(); \
              scrollTo(0, 40);";
    browser.script(go);
    let place = "const at = document.activeElement; \
                 return [at.tagName, at.getAttribute('href'), getSelection().toString(), scrollY];";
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
    visit.done("/volumes", ("create_volume", None), &create, "Created volume office (32M).");
    wait_until("it is in sync", || volume(pair, "office")["state"] == "in-sync");
    visit.browser.keep_screenshot("volumes");
    // A row stays selected when a refresh moves it.
    visit.browser.find("tr[data-key=office]");
    let row = "document.querySelector('tr[data-key=office]')";
    visit
        .browser
        .script(&format!("{row}.querySelector('input').checked = true; {row}.parentNode.prepend({row});"));
    wait_until("it is back", || visit.browser.script(&format!("return {row}.sectionRowIndex;")) == 1);
    assert_eq!(visit.browser.script(&format!("return {row}.querySelector('input').checked;")), true);
    let again = visit.act("/volumes", ("create_volume", None), &create);
    assert!(again.contains("volume office already exists"), "{again}");
    // A refused form keeps what was typed, and marks the field.
    let typed =
        "return [...document.querySelectorAll('dialog[open] [required]')].map((field) => field.value);";
    assert_eq!(
        (visit.invalid_field(), visit.browser.script(typed)),
        (json!("name"), json!(["office", "32M"]))
    );
    visit.browser.keep_screenshot("refused");
    for size in ["large", "1"] {
        visit.answer(&[("name", "other"), ("size_bytes", size)]);
        assert_eq!(
            (visit.invalid_field(), visit.browser.script(typed)),
            (json!("size_bytes"), json!(["other", size]))
        );
    }
    let page = "/volumes/office";
    visit.done(
        page,
        ("/present", None),
        &[("initiator", "iqn.2026-01.org:host"), ("lun", "7")],
        "may now use volume office",
    );
    assert!(has(pair, &["access", "list", "office"], |entry| entry["initiator"] == "host:host"
        && entry["lun"] == 7));
    visit.done(page, ("create_snapshot", None), &[("name", "monday")], "Created snapshot office@monday.");
    assert!(has(pair, &["snapshot", "list", "office"], |snapshot| snapshot["name"] == "monday"));
    let schedule = [("schedule.every_seconds", "1h"), ("schedule.keep", "24")];
    visit.done(page, ("set_snapshot_schedule", None), &schedule, "the snapshot schedule of volume office");
    assert_eq!(volume(pair, "office")["snapshot_schedule"]["keep"], 24);
    visit.done(page, ("set_snapshot_schedule", None), &[], "the snapshot schedule of volume office");
    wait_until("the schedule is removed", || volume(pair, "office")["snapshot_schedule"].is_null());
    visit.done(page, ("set_retention_window", None), &[("seconds", "8h")], "Saved the retention window");
    assert_eq!(volume(pair, "office")["retention_seconds"], 28_800);
    visit.done(page, ("resize_volume", None), &[("size_bytes", "+32M")], "Volume office now has");
    assert_eq!(volume(pair, "office")["size_bytes"], 64 << 20);
    let from = volume(pair, "office")["primary"].as_str().unwrap().to_owned();
    let to = if from == "a" { "b" } else { "a" };
    visit.done(page, ("move_volume", None), &[("to", to)], "is now served by node");
    assert_eq!(volume(pair, "office")["primary"], to);
    visit.goto(page);
    let text = visit.browser.text();
    for part in ["host:host", "LUN 7", "monday", "64M", "iqn.2026-11.io.gemel:demo:office LUN 0"] {
        assert!(text.contains(part), "{part} in {text}");
    }
    visit.browser.keep_screenshot("volume");
    let then = clones(pair, visit);
    let smaller = [("size_bytes", "32M"), ("confirm", "office")];
    visit.done(page, ("resize_volume", None), &smaller, "Volume office now has");
    assert_eq!(volume(pair, "office")["size_bytes"], 32 << 20);
    let monday = ("roll_back_snapshot", Some(("name", "monday")));
    let refused = visit.act(page, monday, &[("confirm", "monday")]);
    assert!(refused.contains("type office to confirm"), "{refused}");
    visit.done(page, monday, &[("confirm", "office")], "Rolled back volume office.");
    assert!(visit.browser.text().contains("before-rollback-"));
    hosts(pair, visit);

    // A destructive action shows a warning and requires the name.
    visit.goto(page);
    visit.browser.click("button:has(+ dialog form[action='/act/delete_volume'])");
    assert!(visit.browser.text().contains("Hosts will lose the volume immediately"));
    visit.browser.keep_screenshot("delete");
    // A cancelled dialog forgets what was entered.
    let force = "document.querySelector('form[action=\"/act/delete_volume\"] [name=force]')";
    visit.browser.script(&format!("{force}.checked = true; {force}.closest('dialog').close();"));
    wait_until("it is reset", || visit.browser.script(&format!("return {force}.checked;")) == false);
    let refused = visit.act(page, ("delete_volume", None), &[("confirm", "demo")]);
    assert!(refused.contains("type office to confirm"), "{refused}");
    let monday = ("delete_snapshot", Some(("name", "monday")));
    wait_until("the rollback is done", || {
        visit.act(page, monday, &[("confirm", "monday")]).starts_with("Deleted snapshot")
    });
    roll_back_to(pair, visit, &then);
    delete(pair, visit, "office");
    assert!(
        visit.browser.url().ends_with("/volumes") && visit.browser.try_find("tr[data-key=office]").is_none()
    );
}

fn delete(pair: &Pair, visit: &Visit, name: &str) {
    let page = format!("/volumes/{name}");
    visit.done(&page, ("delete_volume", None), &[("confirm", name)], "It can be restored");
    wait_until("it is gone", || !has(pair, &["volume", "list"], |volume| volume["name"] == name));
}

/// Clones volume `office` from a snapshot and from a point in time, and returns that time.
fn clones(pair: &Pair, visit: &Visit) -> String {
    let page = "/volumes/office";
    let monday = ("clone_volume", Some(("snapshot", "monday")));
    visit.done(page, monday, &[("name", "copy")], "as a clone of office");
    let mut kept_since_ms = None;
    wait_until("there is a recovery point", || {
        kept_since_ms = volume(pair, "office")["kept_since_ms"].as_u64();
        kept_since_ms.is_some()
    });
    // The first whole second from then on.
    let at = SystemTime::UNIX_EPOCH + Duration::from_secs(kept_since_ms.unwrap() / 1000 + 1);
    wait_until("it is that time", || SystemTime::now() > at);
    // The user types, and sees, the time of the browser's zone.
    visit.browser.set_time_zone("Asia/Kolkata");
    let local = |time: SystemTime| {
        let shown = humantime::format_rfc3339_seconds(time + Duration::from_secs(330 * 60)).to_string();
        shown.trim_end_matches('Z').to_owned()
    };
    let at = local(at);
    visit.goto(page);
    let since = local(SystemTime::UNIX_EPOCH + Duration::from_millis(kept_since_ms.unwrap()));
    assert!(visit.browser.text().contains(&format!("since {} +05:30", since.replace('T', " "))), "{since}");
    let then = [("at_ms", &*at), ("name", "then")];
    visit.done(page, ("clone_volume", None), &then, "as a clone of office");
    for (name, origin) in [("copy", "office@monday"), ("then", "office@moment-")] {
        let is_there = |volume: &Value| {
            let is_of_it = volume["origin"].as_str().unwrap().starts_with(origin);
            volume["name"] == name && volume["state"] == "in-sync" && is_of_it
        };
        wait_until("the clone is there", || has(pair, &["volume", "list"], is_there));
        delete(pair, visit, name);
        let purge = ("purge_volume", Some(("name", name)));
        visit.done("/volumes?view=deleted", purge, &[("confirm", name)], "Permanently deleted volume");
    }
    at
}

/// Rolls volume `office` back to a point in time.
fn roll_back_to(pair: &Pair, visit: &Visit, at: &str) {
    let page = "/volumes/office";
    let act = |confirm| visit.act(page, ("roll_back_snapshot", None), &[("at_ms", at), ("confirm", confirm)]);
    let refused = act("demo");
    assert!(refused.contains("type office to confirm"), "{refused}");
    assert!(act("office").starts_with("Rolled back volume office."));
    let served_by = volume(pair, "office")["primary"].as_str().unwrap().to_owned();
    let is_it = |event: &Value| {
        event["message"].as_str().unwrap().contains("office was rolled back to snapshot office@moment-")
    };
    wait_until("it is reported", || has(pair, &["event", "list", "--node", &served_by], is_it));
    wait_until("that is done", || volume(pair, "office")["rollback_percent"].is_null());
    visit.goto(page);
    visit.check_accessibility();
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
    visit.done("/hosts/groups", ("set_chap", None), &secrets, "Saved the CHAP credentials");
    visit.browser.keep_screenshot("hosts");
    wait_until("mutual CHAP is set", || access(|entry| entry["mutual_chap"] == true));
    visit.done("/hosts/groups", ("clear_chap", Some(host)), &[], "Removed the CHAP credentials");
    wait_until("CHAP is cleared", || access(|entry| entry["chap"] == false));
    visit.done("/volumes/office", ("deny_access", None), &[("confirm", "office")], "Revoked the access");
    wait_until("the access list is empty", || !access(|_| true));
}

fn nodes_and_disks(pair: &Pair, visit: &Visit) {
    let other = visit.other_node();
    let of = Some(("node", other));
    let is_now =
        |state: &str| has(pair, &["node", "list"], |node| node["name"] == other && node["state"] == state);
    visit.done("/nodes", ("set_maintenance", of), &[], "maintenance mode");
    visit.browser.keep_screenshot("nodes");
    wait_until("it is in maintenance", || is_now("maintenance"));
    visit.done("/nodes", ("set_maintenance", of), &[], "maintenance mode");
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
    visit.done("/disks", ("change_spare", of), &[("path", &new)], "spare");
    assert_eq!(state_of(&new), "spare");
    visit.done("/disks", ("change_spare", Some(("path", &new))), &[], "spare");
    assert!(state_of(&new).is_null());
    visit.done("/disks", ("change_spare", of), &[("path", &spare)], "spare");
    visit.done("/disks", ("control_scrub", of), &[], "Started a scrub");
    assert!(pool()["scrub"]["started_ms"].as_u64() > Some(0));
    visit.done("/disks", ("set_rebuild_priority", of), &[("priority", "high")], "Saved the rebuild priority");
    assert_eq!(pool()["rebuild_priority"], "high");

    let take_out = |place: u64| {
        let slot = place.to_string();
        let fail = || {
            visit.act_on("/disks", "fail_disk", &[("node", other), ("disk", &slot)], &[("confirm", &slot)])
        };
        // A busy node may not respond to its peer in time, so retry.
        wait_until("it is taken out", || fail().ends_with("out of service."));
    };
    let is_in_service = |path: &str| pool()["state"] == "ok" && state_of(path) == "ok";
    take_out(0);
    visit.browser.keep_screenshot("disks");
    wait_until("the spare replaces it automatically", || is_in_service(&spare));
    // A healthy disk can be replaced too.
    let healthy = disk(&|disk| disk["slot"] == 1)["id"].as_str().unwrap().to_owned();
    let said = visit.act("/disks", ("replace_disk", Some(("disk", &healthy))), &[("path", &new)]);
    assert!(said.contains(&new), "{said}");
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
        visit.done("/alerts", ("set_alert", None), fields, "Saved alert recipient");
        wait_until("it is set", is_set);
        let tested = visit.act("/alerts", ("test_alerts", Some(("name", name))), &[]);
        assert!(tested.starts_with(&format!("{name}: ")) && !tested.contains("delivered"), "{tested}");
        visit.browser.keep_screenshot("alerts");
        visit.done("/alerts", ("remove_alert", Some(("name", name))), &[], "Removed alert recipient");
        wait_until("it is removed", || !is_set());
    }
}

fn people(pair: &Pair, visit: &Visit) {
    let token = visit.act("/account", ("create_api_token", None), &[("name", "script")]);
    assert!(token.starts_with("Shown only once: gemel_admin_script_"), "{token}");
    let added = visit.act("/users", ("add_user", None), &[("name", "vera"), ("role", "viewer")]);
    let link = added.strip_prefix("Shown only once: ").unwrap().to_owned();
    visit.browser.keep_screenshot("users");
    let change = [("present", "not the password"), ("password", PASSWORD), ("again", PASSWORD)];
    visit.act("/account", ("/account/password", None), &change);
    assert_eq!(visit.invalid_field(), "present");
    assert!(!visit.browser.source().contains(PASSWORD));
    visit.goto("/events");
    visit.browser.fill("form.search [name=search]", "audit vera");
    visit.browser.click("form.search button");
    visit.browser.find("form.search [value='audit vera']");
    let found = visit.browser.text();
    assert!(found.contains("admin (administrator, console, 127.0.0.1): user add vera --role viewer: done"));
    assert!(!found.contains("volume create"), "{found}");
    visit.browser.keep_screenshot("events");

    visit.browser.click(".corner form button");
    visit.browser.find("[name=password]");
    visit.browser.keep_screenshot("login");
    visit.welcome(&link);
    visit.goto("/volumes/demo");
    assert!(visit.browser.try_find("main form[method=post]").is_none(), "{}", visit.browser.source());
    assert!(visit.browser.try_find("nav a[href='/users']").is_none());
    visit.browser.click(".corner form button");
    visit.browser.find("[name=password]");
    visit.sign_in("admin");
    let vera = Some(("name", "vera"));
    let is_known =
        |role: &str| has(pair, &["user", "list"], |user| user["name"] == "vera" && user["role"] == role);
    visit.done("/users", ("set_user_role", vera), &[("role", "operator")], "Saved the role of vera.");
    wait_until("she is an operator", || is_known("operator"));
    let link = visit.act("/users", ("set_password", vera), &[]);
    assert!(link.starts_with("Shown only once: https://"), "{link}");
    visit.done("/users", ("remove_user", vera), &[("confirm", "vera")], "Removed user vera.");
    wait_until("she is removed", || !is_known("operator"));
}

fn language_theme_and_keyboard(pair: &Pair, visit: &Visit) {
    let browser = &visit.browser;
    let background = || browser.script("return getComputedStyle(document.body).backgroundColor;");
    let light = background();
    browser.click("#theme");
    visit.goto("/?lang=fr");
    assert_ne!(background(), light, "the choice is kept");
    browser.click("#theme");
    assert_eq!(background(), light);
    // The same page in the other language.
    visit.goto("/volumes/demo");
    browser.click(".corner a[lang=en]");
    browser.find("html[lang=en]");
    assert!(browser.url().ends_with("/volumes/demo?lang=en"), "{}", browser.url());
    visit.goto("/volumes");
    // Create a volume with the keyboard only.
    let focus = "const at = document.activeElement; return at.name || at.className || at.textContent;";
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
    tab_to("Create a volume…");
    browser.press(ENTER);
    assert_eq!(browser.script(focus), "name");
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
    visit.act("/volumes/keys", ("delete_volume", None), &[("confirm", "key")]);
    assert_eq!(visit.invalid_field(), "confirm");
    visit.done("/volumes/keys", ("delete_volume", None), &[("confirm", "keys")], "It can be restored");
    assert!(!pair.gemel("a", &["volume", "show", "keys"]).status.success());
}
