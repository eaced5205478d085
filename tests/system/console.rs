//! The console and the REST API of a real node: authentication, roles, the audit log, and rejected requests.

use std::net::SocketAddr;
use std::time::{Duration, SystemTime};

use gemel_control::history::Sample;
use roas::v3_1::spec::Spec;
use roas::validation::Validate;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use serde_json::{Value, json};

use crate::support::pair::Pair;
use crate::support::service;
use crate::support::service::Service;
use crate::support::users::{PASSWORD, add_user, signed_in, web};
use crate::support::web::Web;

const PAGES: [&str; 14] = [
    "/",
    "/volumes",
    "/hosts",
    "/hosts/access",
    "/hosts/groups",
    "/hosts/reservations",
    "/top",
    "/disks",
    "/nodes",
    "/replication",
    "/events",
    "/alerts",
    "/users",
    "/account",
];

fn audit(service: &Service) -> Vec<String> {
    let events = service.json(&["event", "list", "--limit", "1000"]);
    let audits = events.iter().filter(|event| event["kind"] == "audit");
    audits.map(|event| event["message"].as_str().unwrap().to_owned()).collect()
}

#[test]
fn pages_require_signing_in() {
    let service = Service::serving();
    let mut web = web(&service);
    for page in PAGES {
        let answer = web.get(page);
        assert_eq!(answer.status, 303, "{page}: {answer:?}");
        assert!(answer.head.contains("/login?next=%2F"), "{}", answer.head);
    }
    assert_eq!(web.get("/?part=main").status, 401);
    assert_eq!(web.get("/if?part=node%3Aa").status, 303);
    let login = web.get("/login");
    assert!(login.body.contains("gemel user add NAME --role administrator"), "{}", login.body);
    assert!(!login.body.contains("console-ca.crt"), "a single node has no authority");
    assert_eq!(web.get("/console-ca.crt").status, 404);
    for header in
        ["content-security-policy: default-src 'none'", "x-content-type-options: nosniff", "no-store"]
    {
        assert!(login.head.contains(header), "{}", login.head);
    }
    assert_eq!(web.json("GET", "/api/v1/status", None).0, 401);
    assert_eq!(web.json("POST", "/api/v1/volumes", Some(&json!({ "name": "x" }))).0, 401);
    assert_eq!(web.script("gemel_anne_x_00").json("GET", "/api/v1/status", None).0, 401);
    assert_eq!(web.post("/act/delete_volume", &[("name", "x")]).status, 401);
    // Metrics are open to this machine, but not over TLS, which a proxy would use. Nothing else is.
    assert!(service.page("/metrics").0.contains("200") && web.get("/metrics").status == 401);
    let (head, _) = service.page("/volumes");
    assert!(head.contains("308"), "{head}");
}

#[test]
fn the_first_user_is_invited_by_a_link_and_failed_sign_ins_are_rate_limited() {
    let service = Service::serving();
    let made = service.json(&["user", "add", "anne", "--role", "administrator", "--link"]).remove(0);
    let link = made["link"].as_str().unwrap().to_owned();
    assert_eq!(made["consoles"][0], format!("https://127.0.0.1:{}", service.console));
    let mut browser = web(&service);
    let page = browser.get(&link);
    assert!(page.status == 200 && page.body.contains("value=\"anne\""), "{page:?}");
    let key = link.split("key=").nth(1).unwrap();
    let fields = |password, again| [("user", "anne"), ("key", key), ("password", password), ("again", again)];
    assert!(
        browser
            .post("/welcome", &fields(PASSWORD, "another one"))
            .body
            .contains("the passwords do not match")
    );
    assert!(browser.post("/welcome", &fields("short", "short")).body.contains("10 to 256 characters"));
    assert_eq!(browser.post("/welcome", &fields(PASSWORD, PASSWORD)).status, 303);
    assert!(browser.get("/").body.contains("Is my data safe?"));
    let again = web(&service).post("/welcome", &fields(PASSWORD, PASSWORD));
    assert!(again.status == 403 && again.body.contains("no longer valid"), "{again:?}");

    let mut other = web(&service);
    let wrong = other.post("/login", &[("name", "anne"), ("password", "wrong password")]);
    assert!(wrong.status == 403 && wrong.body.contains("password is incorrect"), "{wrong:?}");
    other.sign_in("anne", PASSWORD);
    // An address has ten attempts and regains one every six seconds, which may be between any two of these requests.
    let (began, mut failures) = (std::time::Instant::now(), 0);
    let refused = loop {
        match web(&service).post("/login", &[("name", "bob"), ("password", PASSWORD)]).status {
            403 => failures += 1,
            status => {
                assert!(status == 429 && failures > 0, "{status} after {failures} failures");
                let answer = web(&service).post("/login", &[("name", "anne"), ("password", PASSWORD)]);
                if answer.status != 303 {
                    break answer;
                }
            }
        }
        assert!(failures <= 11 + began.elapsed().as_secs() / 6, "{failures} failures were not rate-limited");
        assert!(began.elapsed().as_secs() < 120, "a correct password is never rate-limited");
    };
    assert!(refused.status == 429 && refused.head.contains("retry-after: "), "{refused:?}");
    // Existing sessions stay valid, while new sign-ins are rate-limited.
    assert_eq!(other.get("/volumes").status, 200);

    // No secret appears in the events or the log.
    let said = format!("{}{}", service.succeed(&["event", "list", "--limit", "1000"]), service.log());
    assert!(said.contains("sign-in-refused") && said.contains("anne set a password using a link"), "{said}");
    assert!(!said.contains(PASSWORD) && !said.contains(key) && !said.contains("argon2"), "{said}");
}

#[test]
fn roles_are_enforced_and_actions_are_audited() {
    let service = Service::serving();
    let (mut viewer, mut operator) = (signed_in(&service, "viewer"), signed_in(&service, "operator"));
    let mut administrator = signed_in(&service, "administrator");
    let create = [("name", "data"), ("size_bytes", "64M")];
    assert!(!viewer.get("/volumes").body.contains("/act/create_volume"));
    assert_eq!(viewer.act("/volumes", "create_volume", &create).status, 303);
    let notice = viewer.notice("/volumes");
    assert!(notice.contains("requires the operator role, but viewer has the viewer role"), "{notice}");
    operator.act("/volumes", "create_volume", &create);
    assert_eq!(operator.notice("/volumes"), "Created volume data (64M).");
    assert_eq!(service.json(&["volume", "show", "data"])[0]["size_bytes"], 64 << 20);
    operator.act(
        "/volumes/data",
        "allow_access",
        &[("volume", "data"), ("initiator", "iqn.2026-01.org:host")],
    );
    let set = [
        ("initiator", "iqn.2026-01.org:host"),
        ("incoming.user", "host"),
        ("incoming.secret", "very secret indeed"),
    ];
    operator.act("/hosts", "set_chap", &set);
    operator.act("/volumes/data", "create_snapshot", &[("volume", "data"), ("name", "before")]);
    assert_eq!(operator.notice("/volumes/data"), "Created snapshot data@before.");
    let page = operator.get("/volumes/data").body;
    assert!(page.contains("iqn.2026-01.org:host") && page.contains("before"), "{page}");
    assert!(!page.contains("/act/delete_volume"), "{page}");
    // The page shows the portals, and suggests known initiators.
    let at = "Portals</dt><dd><div>Node a: 127.0.0.1:";
    assert!(page.contains(at), "{page}");
    for page in ["/hosts", "/volumes/data"] {
        let offered = "<option value=\"iqn.2026-01.org:host\">";
        assert!(operator.get(page).body.contains(offered), "{page}");
    }
    let shrink = [("name", "data"), ("size_bytes", "32M"), ("shrink", "on"), ("confirm", "data")];
    operator.act("/volumes/data", "resize_volume", &shrink);
    assert!(operator.notice("/volumes/data").contains("requires the administrator role"));
    // A schedule can delete snapshots, so it needs an administrator.
    let schedule = [("volume", "data"), ("schedule.every_seconds", "1h"), ("schedule.keep", "1")];
    operator.act("/volumes/data", "set_snapshot_schedule", &schedule);
    assert!(operator.notice("/volumes/data").contains("requires the administrator role"));
    operator.act("/volumes/data", "resize_volume", &[("name", "data"), ("size_bytes", "128M")]);
    assert_eq!(operator.notice("/volumes/data"), "Volume data now has 128M. Rescan the disk on its hosts.");

    // Destructive actions need confirmation. Those that are only sometimes destructive need it only then.
    let window = |seconds, confirm| [("volume", "data"), ("seconds", seconds), ("confirm", confirm)];
    administrator.act("/volumes/data", "set_retention_window", &window("8h", ""));
    assert_eq!(administrator.notice("/volumes/data"), "Saved the retention window of volume data.");
    administrator.act("/volumes/data", "set_retention_window", &window("1h", ""));
    assert!(administrator.notice("/volumes/data").contains("type data to confirm"));
    assert_eq!(service.json(&["volume", "show", "data"])[0]["retention_seconds"], 28_800);
    administrator.act("/volumes/data", "set_retention_window", &window("1h", "data"));
    assert_eq!(administrator.notice("/volumes/data"), "Saved the retention window of volume data.");
    let host = "iqn.2026-01.org:host";
    let take_out = |confirm| [("name", "esx"), ("removed", host), ("confirm", confirm)];
    operator.act("/hosts", "change_host_group", &[("name", "esx"), ("added", host)]);
    assert_eq!(operator.notice("/hosts"), "Saved host group esx.");
    operator.act("/volumes/data", "allow_access", &[("volume", "data"), ("initiator", "group:esx")]);
    assert_eq!(operator.notice("/volumes/data"), "group:esx may now use volume data.");
    operator.act("/hosts", "change_host_group", &take_out(""));
    assert!(operator.notice("/hosts").contains("type esx to confirm"));
    operator.act("/hosts", "change_host_group", &take_out("esx"));
    assert_eq!(operator.notice("/hosts"), "Saved host group esx.");
    let delete = |confirm| [("name", "data"), ("force", "on"), ("confirm", confirm)];
    administrator.act("/volumes/data", "delete_volume", &delete("dat"));
    assert!(administrator.notice("/volumes/data").contains("type data to confirm"));
    administrator.act("/volumes/data", "delete_volume", &delete("data"));
    assert_eq!(
        administrator.notice("/volumes"),
        "Deleted volume data. It can be restored from the Deleted list."
    );
    service.succeed(&["volume", "create", "other", "--size", "64M"]);

    let notes = audit(&service);
    let has =
        |start: &str, end: &str| notes.iter().any(|note| note.starts_with(start) && note.ends_with(end));
    assert!(has(
        "viewer (viewer, console, 127.0.0.1): volume create data --size 64M: refused: ",
        "viewer has the viewer role"
    ));
    assert!(has("operator (operator, console, 127.0.0.1): volume create data --size 64M: done", ""));
    assert!(has("operator (operator, console, 127.0.0.1): access chap set iqn.2026-01.org:host: done", ""));
    assert!(has("administrator (administrator, console, 127.0.0.1): volume delete data --force: done", ""));
    assert!(
        has("root (administrator, command line, this machine): volume create other --size 64M: done", ""),
        "{notes:#?}"
    );
    assert!(!notes.iter().any(|note| note.contains("very secret")), "{notes:#?}");
    let found = administrator.get("/events?search=audit+OTHER").body;
    assert!(found.contains("volume create other") && !found.contains("volume delete data"), "{found}");
    // A removed user is signed out immediately.
    service.succeed(&["user", "remove", "operator"]);
    assert_eq!(operator.get("/volumes").status, 303);
    assert_eq!(viewer.get("/users").status, 403);
}

#[test]
fn a_pool_is_expanded_only_after_its_plan_was_shown() {
    let service = Service::serving();
    let disk = service.folder.path().join("new-disk");
    service::create_disk(&disk, 256 << 20);
    let disk = disk.display().to_string();
    let preview = |web: &mut Web, paths: &str, force: &str| {
        let key = web.form_key("/disks");
        let answer = web
            .post("/disks/expand", &[("form_key", &key), ("node", "a"), ("paths", paths), ("force", force)]);
        if answer.status == 303 { web.get("/disks").body } else { answer.body }
    };
    let is_refused = |page: String| page.contains("notice bad") && !page.contains("/act/expand_pool");
    let (mut viewer, mut operator) = (signed_in(&service, "viewer"), signed_in(&service, "operator"));
    assert!(is_refused(preview(&mut viewer, &disk, "false")));
    assert!(is_refused(preview(&mut operator, &disk, "true")), "only an administrator erases disks");
    assert!(is_refused(preview(&mut operator, "new-disk", "false")));
    assert_eq!(operator.post("/disks/expand", &[("paths", &disk)]).status, 403, "without the form's key");
    let plan = preview(&mut operator, &disk, "false");
    assert!(plan.contains("<li>disks: from 4 to 5</li>") && plan.contains("/act/expand_pool"), "{plan}");
    assert_eq!(service.json(&["disk", "list"]).len(), 4);
    operator.act("/disks", "expand_pool", &[("node", "a"), ("paths", &disk), ("force", "false")]);
    assert_eq!(operator.notice("/disks"), "Expanded the pool on node a.");
    assert_eq!(service.json(&["disk", "list"]).len(), 5);
    let act = format!("pool expand {disk} --node a");
    service::wait_until("it is audited", || audit(&service).iter().any(|entry| entry.contains(&act)));
}

#[test]
fn only_an_administrator_names_a_source_and_sees_the_plan_first() {
    let (service, folder) = (Service::serving(), tempfile::tempdir().unwrap());
    let source = folder.path().join("old").display().to_string();
    std::fs::write(&source, vec![7; 2 << 20]).unwrap();
    let fields = [("name", "moved"), ("source", source.as_str()), ("limit_bytes_per_second", "4K")];
    let preview = |web: &mut Web| {
        let key = web.form_key("/volumes");
        web.post("/plan/migrate_volume", &[&fields[..], &[("form_key", &key)]].concat()).body
    };
    let (mut operator, mut administrator) =
        (signed_in(&service, "operator"), signed_in(&service, "administrator"));
    assert!(!preview(&mut operator).contains("It is only read"));
    operator.act("/volumes", "migrate_volume", &fields);
    let plan = preview(&mut administrator);
    assert!(plan.contains("It is only read") && plan.contains("/act/migrate_volume"), "{plan}");
    assert!(service.json(&["volume", "migrate"]).is_empty());
    administrator.act("/volumes", "migrate_volume", &fields);
    assert!(administrator.get("/volumes/moved").body.contains("Copying"));
}

/// Asks for a plan, and submits the form under it as a browser would. Returns the plan's page.
fn confirm_plan(web: &mut Web, call: &str, fields: &[(&str, &str)]) -> String {
    let (key, action) = (web.form_key("/volumes"), format!("/act/{call}"));
    let page = web.post(&format!("/plan/{call}"), &[fields, &[("form_key", &key)]].concat()).body;
    let form = page.split_once(&action).and_then(|(_, rest)| rest.split("</form>").next());
    let inputs = form.unwrap_or_else(|| panic!("no plan: {page}")).split("<input").skip(1).map(|input| {
        let attribute = |name| input.split_once(name).and_then(|(_, rest)| rest.split('"').next());
        match attribute(" name=\"").unwrap() {
            "confirm" => ("confirm", "demo"),
            name => (name, attribute(" value=\"").unwrap()),
        }
    });
    assert_eq!(web.post(&action, &Vec::from_iter(inputs)).status, 303);
    page
}

#[test]
fn a_single_node_shrinks_its_pool_and_becomes_a_pair_after_their_plans() {
    let service = Service::serving();
    let mut web = signed_in(&service, "administrator");
    assert!(
        confirm_plan(&mut web, "shrink_pool", &[("node", "a"), ("disks", "3")]).contains("leave the pool")
    );
    service::wait_until("the disk has left", || service.json(&["disk", "list"]).len() == 3);

    let site = crate::support::site::Site::new();
    let [peer, witness] = ["b", "w"].map(|member| format!("{member}={}", site.address(member)));
    let fields = [("addresses", &*site.address("a")), ("peer", &peer), ("witness", &witness)];
    assert!(confirm_plan(&mut web, "form_pair", &fields).contains("forms a pair with node b"));
    service::wait_until("it invites the other node", || {
        service.gemel(&["cluster", "token", "b"]).status.success()
    });
}

#[test]
fn a_pair_drops_a_mirror_and_replaces_its_authority_after_their_plans() {
    let pair = Pair::start();
    let link = pair.demo.fact("sign in");
    let (site, key) = link.split_once("/welcome?user=admin&key=").unwrap();
    let authority = pair.dir.join("a/state/console-ca.crt");
    let mut web = Web::new(site.trim_start_matches("https://").parse().unwrap(), &authority);
    let fields = [("user", "admin"), ("key", key), ("password", PASSWORD), ("again", PASSWORD)];
    assert_eq!(web.post("/welcome", &fields).status, 303);
    let volume = |web: &mut Web| web.json("GET", "/api/v1/volumes", None).1["volumes"][0].clone();
    service::wait_until("the volume is in sync", || volume(&mut web)["state"] == "in-sync");
    let name = volume(&mut web)["name"].as_str().unwrap().to_owned();
    confirm_plan(&mut web, "set_mirror", &[("name", &name), ("mirrored", "false")]);
    service::wait_until("it is local", || volume(&mut web)["mirrored"] == false);

    let before = std::fs::read(&authority).unwrap();
    confirm_plan(&mut web, "rotate_ca", &[]);
    service::wait_until("the CA is new", || std::fs::read(&authority).unwrap() != before);
}

#[test]
fn without_the_other_node_its_snapshots_are_unknown_and_a_quota_can_be_raised() {
    let pair = Pair::start();
    let file = pair.dir.join("password");
    std::fs::write(&file, PASSWORD).unwrap();
    pair.list("a", &["user", "add", "anne", "--role", "operator", "--password-file", file.to_str().unwrap()]);
    pair.list("a", &["volume", "create", "far", "--size", "1M", "--local", "--primary", "b"]);
    pair.list("a", &["volume", "create", "near", "--size", "8M", "--primary", "a"]);
    pair.list("a", &["volume", "set", "near", "--quota", "2M", "--reserve", "1M"]);
    let mut web = pair.console("a");
    web.sign_in("anne", PASSWORD);
    pair.kill("b");
    let page = web.get("/volumes/far").body;
    assert!(page.contains("The snapshots cannot be listed now"), "{page}");
    // The form also sends the reservation, unchanged.
    service::wait_until("the quota is raised", || {
        web.act(
            "/account",
            "set_volume",
            &[("name", "near"), ("quota_bytes", "4M"), ("reserved_bytes", "1M")],
        );
        pair.ask("a", &["volume", "show", "near"])["quota_bytes"] == 4 << 20
    });
}

#[test]
fn a_viewer_cannot_flood_the_log_or_read_credentials() {
    let service = Service::serving();
    let url = "http://127.0.0.1:1/services/in-the-path";
    service.succeed(&["alert", "add", "webhook", "--url", url]);
    let (mut viewer, mut administrator) =
        (signed_in(&service, "viewer"), signed_in(&service, "administrator"));
    for web in [&mut viewer, &mut administrator] {
        let reported = web.json("GET", "/api/v1/alerts", None).1["alerts"][0]["webhook"]["url"].clone();
        assert_eq!(reported, json!("http://127.0.0.1:1"));
    }
    for page in ["/alerts", "/events"] {
        let body = viewer.get(page).body;
        assert!(body.contains("http://127.0.0.1:1") && !body.contains("in-the-path"), "{page}: {body}");
    }

    let page = administrator.get("/alerts").body;
    for unused in ["mail", "webhook-2"] {
        assert!(page.contains(&format!("name=\"alert.name\" value=\"{unused}\"")), "{unused}: {page}");
    }

    let key = viewer.form_key("/account");
    let name = "x".repeat(60_000);
    for _ in 0..15 {
        let fields = [("form_key", &*key), ("name", &*name), ("size_bytes", "64M")];
        assert_eq!(viewer.post("/act/create_volume", &fields).status, 303);
    }
    let notes = audit(&service).into_iter().filter(|note| note.starts_with("viewer ")).collect::<Vec<_>>();
    assert_eq!(notes.len(), 10, "{notes:#?}");
    assert!(notes.iter().all(|note| note.contains("xxx") && note.len() < 1000), "{notes:#?}");
}

#[test]
fn forms_that_show_settings_can_also_end_them() {
    let (source, _remote) = crate::support::replication::paired(&[]);
    let run = |line: &str| source.json(&Vec::from_iter(line.split(' ')));
    let mut web = signed_in(&source, "administrator");
    run("volume create lab --size 1M");
    run("replication add lab --to dr --every 15min --objective 6h");
    let emptied = [("volume", "lab"), ("every_seconds", "15m"), ("objective_seconds", "")];
    web.act("/replication", "set_replication", &emptied);
    assert_eq!(run("volume show lab")[0]["replication"]["objective_seconds"], 1800);

    run("policy add gold --every 1h --keep 24 --replicate-to dr --replicate-every 15min");
    let gold = [("name", "gold"), ("existing", "true")];
    let off = [("remote", "none"), ("replication_every_seconds", "15m")];
    web.act("/policies", "set_policy", &[gold, off].concat());
    assert_eq!(run("policy list")[0]["remote"], "");

    // Only keeping fewer snapshots of an existing schedule needs a confirmation.
    run("policy attach gold lab");
    for every in ["1day", "1h"] {
        let schedule = [("schedule.every_seconds", every), ("schedule.keep", "7")];
        web.act("/policies", "set_policy", &[gold, schedule].concat());
    }
    let schedules = run("policy list")[0]["schedules"].clone();
    assert_eq!([&schedules[0]["keep"], &schedules[1]["keep"]], [24, 7], "{schedules}");
}

#[test]
fn making_a_host_read_only_changes_its_entry_and_names_others_that_may_write() {
    let (service, host) = (Service::serving(), "iqn.2026-01.org:db1");
    let mut web = signed_in(&service, "operator");
    service.succeed(&["volume", "create", "data", "--size", "1M"]);
    service.succeed(&["access", "allow", "data", host]);
    let key = web.form_key("/volumes");
    let fields = [("form_key", key.as_str()), ("volume", "data"), ("initiator", host), ("read_only", "on")];
    web.post("/present", &fields);
    assert_eq!(web.notice("/volumes"), format!("{host} may now read data."));
    let entries = service.json(&["access", "list", "data"]);
    assert!(entries.len() == 1 && entries[0]["read_only"] == true, "{entries:?}");
    service.succeed(&["access", "allow", "data", "*"]);
    web.post("/present", &fields);
    assert!(web.notice("/volumes").contains("other entries still allow writing: *"));
}

#[test]
fn cross_site_forms_are_rejected() {
    let service = Service::serving();
    let mut web = signed_in(&service, "administrator");
    let fields = [("name", "data"), ("size_bytes", "64M")];
    assert_eq!(web.post("/act/create_volume", &fields).status, 403, "without the form's key");
    let key = web.form_key("/volumes");
    let with_key = [&fields[..], &[("form_key", &*key)]].concat();
    for header in [("Origin", "https://evil.example"), ("Sec-Fetch-Site", "cross-site")] {
        web.headers = vec![(header.0.to_owned(), header.1.to_owned())];
        assert_eq!(web.post("/act/create_volume", &with_key).status, 403, "{header:?}");
        let sign_in = web.post("/login", &[("name", "administrator"), ("password", PASSWORD)]);
        assert_eq!(sign_in.status, 403, "{header:?}");
    }
    web.headers.clear();
    assert_eq!(
        web.json("POST", "/api/v1/volumes", Some(&json!({ "name": "data" }))).0,
        401,
        "a cookie is no token"
    );
    assert_eq!(web.json("GET", "/api/v1/volumes", None).0, 200);
    assert!(service.json(&["volume", "list"]).is_empty());
    assert_eq!(web.post("/act/create_volume", &with_key).status, 303);
    assert_eq!(service.json(&["volume", "list"]).len(), 1);
    // Signing out ends the session, and a session key cannot be made up.
    let cookie = web.cookie.clone();
    assert_eq!(web.post("/logout", &[("form_key", &key)]).status, 303);
    web.cookie = cookie;
    assert_eq!(web.get("/volumes").status, 303);
    web.cookie = Some(format!("__Host-gemel={}", "0".repeat(64)));
    assert_eq!(web.get("/volumes").status, 303);
}

#[test]
fn scripts_use_tokens_and_get_what_the_command_line_gets() {
    let service = Service::serving();
    add_user(&service, "anne", "administrator");
    let made = |arguments: &[&str]| -> String {
        let arguments = [&["user", "token", "create", "anne"], arguments].concat();
        service.json(&arguments)[0]["token"].as_str().unwrap().to_owned()
    };
    let mut operator = web(&service).script(&made(&["op", "--role", "operator"]));
    let mut administrator = web(&service).script(&made(&["all"]));
    let body = json!({ "name": "data", "size_bytes": 64 << 20 });
    let (status, volume) = operator.json("POST", "/api/v1/volumes", Some(&body));
    assert_eq!((status, &volume["state"]), (200, &json!("in-sync")));
    let (status, shown) = operator.json("GET", "/api/v1/volumes/data", None);
    assert_eq!(status, 200);
    let reported: Value = service.json(&["volume", "show", "data"]).remove(0);
    assert_eq!(shown["target"], reported["target"]);
    let mut create_again = || {
        let (status, refusal) = operator.json("POST", "/api/v1/volumes", Some(&body));
        (status, refusal["code"].as_str().unwrap().to_owned())
    };
    let first = create_again();
    assert_eq!(first, (409, "volume-exists".to_owned()));
    assert_eq!(create_again(), first, "the code is stable");
    let (status, refusal) = operator.json("DELETE", "/api/v1/volumes/data", None);
    assert!(
        status == 403 && refusal["error"].as_str().unwrap().contains("anne/op has the operator role"),
        "{refusal}"
    );
    let (status, refusal) = operator.json("POST", "/api/v1/volumes/data/resize", Some(&json!({ "sise": 1 })));
    assert!(status == 400 && refusal["error"].as_str().unwrap().contains("sise"), "{refusal}");
    assert_eq!(operator.json("GET", "/api/v1/volumes/none", None).0, 404);
    let (status, refusal) = operator.json("PUT", "/api/v1/volumes", None);
    assert_eq!((status, &refusal["code"]), (405, &json!("method-not-allowed")));
    let (status, refusal) = operator.json("GET", "/api/v1/none", None);
    assert_eq!((status, &refusal["code"]), (404, &json!("not-found")));
    let access = "/api/v1/volumes/data/access/iqn.2026-01.org%3Ahost";
    assert_eq!(operator.json("PUT", access, None).0, 200);
    let (_, listed) = operator.json("GET", "/api/v1/access?volume=data", None);
    assert_eq!(listed["entries"][0]["initiator"], "iqn.2026-01.org:host");
    assert_eq!(administrator.json("DELETE", "/api/v1/volumes/data?force=true", None).0, 200);
    let (_, events) = administrator.json("GET", "/api/v1/events?search=volume-deleted", None);
    assert_eq!(events["events"].as_array().unwrap().len(), 1, "{events}");
    let (status, document) = administrator.json("GET", "/api/v1/openapi.json", None);
    assert_eq!((status, &document["openapi"]), (200, &json!("3.1.0")));
    check_description(document);
    // A token has no more rights than its user, and it expires.
    service.succeed(&["user", "role", "anne", "viewer"]);
    assert_eq!(administrator.json("POST", "/api/v1/volumes", Some(&body)).0, 403);
    service.succeed(&["user", "token", "remove", "anne", "op"]);
    let (status, refusal) = operator.json("GET", "/api/v1/status", None);
    assert_eq!((status, &refusal["code"]), (401, &json!("unauthenticated")));
    let (code, text) = service.refuse(&["user", "token", "create", "anne", "more", "--role", "operator"]);
    assert!(
        code == 65 && text.contains("anne cannot have the operator role: the highest allowed role is viewer"),
        "{text}"
    );
    let mut short = web(&service).script(&made(&["short", "--valid", "1s"]));
    service::wait_until("the token is too old", || short.json("GET", "/api/v1/status", None).0 == 401);
    // A script that keeps using an expired token locks nobody else out.
    (0..20).for_each(|_| assert_eq!(short.json("GET", "/api/v1/status", None).0, 401));
    assert_eq!(administrator.json("GET", "/api/v1/status", None).0, 200);
    web(&service).sign_in("anne", PASSWORD);
}

/// Checks the OpenAPI document with a third-party validator, and checks that the validator rejects a broken one.
fn check_description(mut document: Value) {
    let check = |document: &Value| {
        let read = serde_json::from_value::<Spec>(document.clone()).map_err(|error| error.to_string())?;
        read.validate(Default::default(), None).map_err(|error| error.to_string())
    };
    assert_eq!(check(&document), Ok(()));
    document["paths"]["/volumes/{name}"]["get"]["parameters"] = json!([]);
    assert!(check(&document).is_err(), "{{name}} is not declared");
}

#[test]
fn an_invalid_request_gets_a_specific_error() {
    let service = Service::serving();
    service.succeed(&["volume", "create", "data", "--size", "64M"]);
    add_user(&service, "anne", "administrator");
    let token = service.json(&["user", "token", "create", "anne", "all"]).remove(0);
    let mut script = web(&service).script(token["token"].as_str().unwrap());
    let none = json!({});
    for (method, path, body, status, reason) in [
        ("POST", "volumes", json!({ "name": "x", "size_bytes": "large" }), 400, "size_bytes: "),
        ("POST", "volumes", json!({ "name": "x".repeat(64 << 10) }), 413, "length limit"),
        ("PUT", "volumes", none.clone(), 405, "supports only GET, POST"),
        ("PUT", "alerts", json!({ "alert": { "severity": "bad" } }), 400, "alert.severity: "),
        ("GET", "events?severity=bad", none.clone(), 400, "is not one of info, warning, error"),
        ("GET", "events?serverity=error", none.clone(), 400, "unknown field serverity"),
        (
            "POST",
            "volumes/data/clone",
            json!({ "name": "x", "snapshot": "s", "at_ms": 1 }),
            400,
            "either a snapshot or a time",
        ),
        ("PATCH", "cluster", json!({ "resync_limit_bytes_per_second": 200 }), 400, "at least 1 MiB/s"),
        ("PATCH", "cluster", json!({ "space_warning_percent": 100 }), 400, "from 1 to 99"),
        ("POST", "nodes/c/shutdown", none.clone(), 404, "node c does not exist"),
    ] {
        let (found, refusal) = script.json(method, &format!("/api/v1/{path}"), Some(&body));
        let reported = refusal["error"].as_str().unwrap_or_default();
        assert!(found == status && reported.contains(reason), "{method} {path}: {found} {refusal}");
        assert!(refusal["code"].as_str().is_some_and(|code| !code.is_empty()), "{method} {path}: {refusal}");
    }
    assert!(script.ask("DELETE", "/api/v1/volumes", None).head.contains("allow: GET, POST"));
}

/// Expects that volume `data` was created and that this disk was taken out of service.
fn node_messages_are_in_french(mut web: Web, disk: &str) {
    web.headers.push(("Accept-Language".to_owned(), "fr".to_owned()));
    let first = web.get("/").body;
    for part in [
        "du nœud a est hors service : il a été mis hors service par l’administrateur",
        &format!("puis lancer <code>gemel disk replace {disk} PATH</code>"),
    ] {
        assert!(first.contains(part), "{part} in {first}");
    }
    assert!(!first.contains("<span lang=\"en\">"), "{first}");
    web.act("/volumes", "create_volume", &[("name", "data"), ("size_bytes", "64M")]);
    assert_eq!(web.notice("/volumes"), "le volume data existe déjà : choisir un autre nom");
    web.act("/volumes", "create_volume", &[("name", "more"), ("size_bytes", "<b>")]);
    let refused = web.notice("/volumes");
    assert!(refused.contains("« &lt;b&gt; » n’est pas une taille"), "{refused}");
    for search in ["data+cr%C3%A9%C3%A9", "data+CREE", "data+created"] {
        let page = web.get(&format!("/events?search={search}")).body;
        // The bar above shows the active alerts.
        let events = page.split("<main").nth(1).unwrap();
        assert!(events.contains("le volume data (64M) a été créé"), "{search}: {events}");
        assert!(!events.contains("hors service") && !events.contains("was created"), "{search}: {events}");
    }
    assert!(!web.get("/events?search=data+cree&lang=en").body.contains("was created"));
}

#[test]
fn pages_are_complete_in_both_languages_and_load_nothing_external() {
    let mut service = Service::serving();
    service.succeed(&["volume", "create", "data", "--size", "64M"]);
    let mut web = signed_in(&service, "administrator");
    for page in PAGES.iter().chain(&["/volumes/data"]) {
        let english = web.get(page);
        assert_eq!(english.status, 200, "{page}: {english:?}");
        for address in ["http://", "https://", "src=\"//"] {
            let body = english.body.replace("https://…", "");
            assert!(!body.contains(address), "{address} in {page}: {body}");
        }
        assert!(english.body.contains("<html lang=\"en\">"));
        let french = web.get(&format!("{page}?lang=fr"));
        assert!(
            french.body.contains("<html lang=\"fr\">") && french.body.contains("Se déconnecter"),
            "{page}"
        );
        assert!(french.head.contains("gemel-lang=fr"), "{}", french.head);
    }
    let states = [("/", "synchronisé"), ("/volumes", "synchronisé"), ("/volumes/data", "synchronisé")];
    for (page, state) in states.into_iter().chain([("/nodes", "en marche")]) {
        let french = web.get(&format!("{page}?lang=fr")).body;
        assert!(french.contains(state), "{page}: {french}");
    }
    for (page, word) in [("/users", "administrateur"), ("/alerts", "avertissement"), ("/events", "erreur")] {
        let french = web.get(&format!("{page}?lang=fr")).body;
        assert!(french.contains(word), "{page}: {french}");
    }
    let first = web.get("/").body;
    assert!(first.contains("Yes, with full redundancy."));
    assert!(first.contains("Activity of node a"), "{first}");
    let part = web.get("/?part=main").body;
    assert!(part.starts_with("<div class=\"answers\">") && !part.contains("<html"), "{part}");
    assert_eq!(web.get("/volumes/none").status, 404);
    assert_eq!(web.get("/nothing").status, 404);
    let disk = service.json(&["disk", "list"])[0]["id"].as_str().unwrap().to_owned();
    web.act("/disks", "fail_disk", &[("disk", &disk), ("confirm", &disk)]);
    assert_eq!(web.notice("/disks"), format!("Took disk {disk} out of service."));
    let disks = web.get("/disks").body;
    assert_eq!(["/act/fail_disk", "/act/replace_disk"].map(|form| disks.matches(form).count()), [3, 4]);
    for page in &PAGES[1..] {
        assert!(web.get(page).body.contains("class=\"strip error\""), "{page} does not show the alert");
    }
    let body = web.get("/").body;
    assert!(body.contains("Yes, but a pool has lost a disk.") && body.contains("Yes: see below."), "{body}");
    node_messages_are_in_french(web.clone(), &disk);

    // Metrics can be restricted to clients with a token.
    service.extra = "open_metrics = \"nobody\"\n".into();
    service.configure();
    service.end("-TERM");
    service.start();
    let mut web = self::web(&service);
    assert_eq!((web.get("/metrics").status, web.get("/health").status), (401, 401));
    assert!(service.page("/metrics").0.contains("308"));
    let token = service.json(&["user", "token", "create", "administrator", "prometheus", "--role", "viewer"]);
    let mut prometheus = web.script(token[0]["token"].as_str().unwrap());
    assert!(prometheus.get("/metrics").body.contains("gemel_pool_online 1"));
}

#[test]
fn the_first_page_shows_what_both_nodes_do() {
    let pair = Pair::start();
    let link = pair.demo.fact("sign in");
    let site = link.split("/welcome").next().unwrap();
    let address: SocketAddr = site.trim_start_matches("https://").parse().unwrap();
    let (here, there) = if address.ip() == pair.portal_of("a").ip() { ("a", "b") } else { ("b", "a") };
    // The CA certificate from one node also validates the other node.
    let authority = pair.dir.join(there).join("state/console-ca.crt");
    let mut web = Web::new(address, &authority);
    assert!(web.get("/login").body.contains("href=\"/console-ca.crt\""));
    assert_eq!(web.get("/console-ca.crt").body, std::fs::read_to_string(&authority).unwrap());
    let of_this_node = std::fs::read(pair.dir.join(here).join("state/console-ca.crt")).unwrap();
    assert_eq!(of_this_node, std::fs::read(&authority).unwrap());
    let name_constraints_oid = [6, 3, 0x55, 0x1d, 0x1e];
    let der = CertificateDer::from_pem_slice(&of_this_node).unwrap();
    assert!(der.windows(5).any(|bytes| bytes == name_constraints_oid));
    assert_eq!(Web::new(address, &pair.dir.join(here).join("state/console.pem")).get("/login").status, 200);
    let key = link.split("key=").nth(1).unwrap();
    let fields = [("user", "admin"), ("key", key), ("password", PASSWORD), ("again", PASSWORD)];
    assert_eq!(web.post("/welcome", &fields).status, 303);
    let room = [("name", there), ("room", "Building B, basement")];
    assert_eq!(web.act("/nodes", "set_room", &room).status, 303);
    let mut is_shown = |text: &str| web.get("/?part=main").body.contains(text);
    let [own, other] =
        [here, there].map(|node| format!("Activity of node {node}</h3><div class=\"charts\">"));
    service::wait_until("both nodes are there", || is_shown(&own) && is_shown(&other));
    service::wait_until("the diagram shows the room", || is_shown(">Building B, basement<"));
    pair.kill(there);
    service::wait_until("one node is there", || is_shown(&own) && !is_shown(&other));
    let down = format!("Activity of node {there} <span class=\"state down\">");
    service::wait_until("the other is shown as down", || is_shown(&down));
    let lost = format!("node {there} (Building B, basement) is unreachable");
    service::wait_until("the alert names the room", || is_shown(&lost));
    pair.demo.interrupt();
}

#[test]
fn the_30_day_charts_survive_a_restart() {
    let mut service = Service::serving();
    let mut web = signed_in(&service, "viewer");
    let month = "/?part=main&days=30";
    assert!(!web.get(month).body.contains("class=\"chart\""));
    service.end("-KILL");
    // The samples that a node saves in ten minutes. `tests/system/disk_healing.rs` runs long enough to test the saving.
    let now_ms = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap().as_millis() as u64;
    let sample = |time_ms| json!(Sample { time_ms, operations: [0.0, 4321.0], ..Sample::default() });
    let kept = format!("\n{}\n{}", sample(now_ms - 600_000), sample(now_ms - 300_000));
    std::fs::write(service.state_dir().join("history.jsonl"), kept).unwrap();
    service.start();
    web.sign_in("viewer", PASSWORD);
    let page = web.get(month).body;
    assert!(page.contains("writes 4321<"), "{page}");
}

#[test]
fn a_custom_certificate_is_used_and_its_expiry_is_reported() {
    let mut service = Service::new(4);
    let [certificate, key] = ["site.pem", "site.key"].map(|name| service.folder.path().join(name));
    let secret = rcgen::KeyPair::generate().unwrap();
    let mut wanted = rcgen::CertificateParams::new(vec!["127.0.0.1".to_owned()]).unwrap();
    let end = SystemTime::now() + Duration::from_secs(10 * 24 * 3600);
    wanted.not_after = rcgen::date_time_ymd(1970, 1, 1) + end.duration_since(SystemTime::UNIX_EPOCH).unwrap();
    std::fs::write(&certificate, wanted.self_signed(&secret).unwrap().pem()).unwrap();
    std::fs::write(&key, secret.serialize_pem()).unwrap();
    service.extra = format!("certificate = {certificate:?}\nkey = {key:?}\n");
    service.configure();
    service.format();
    service.start();
    let address = SocketAddr::from(([127, 0, 0, 1], service.console));
    assert_eq!(Web::new(address, &certificate).get("/login").status, 200);
    service::wait_until("it is reported", || {
        service.succeed(&["event", "list"]).contains("certificate-expires")
    });
}
