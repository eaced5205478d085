//! A cluster that is set up by `gemel cluster init` and `join` on three machines and managed over the network, and the
//! callers that it must reject.

use std::time::Duration;

use bytes::Bytes;
use gemel_cluster::quorum::SeatKind;
use gemel_cluster::versions::{Protocol, SupportedVersions};
use gemel_iscsi::initiator::{ChapCredential, LoginSettings};
use gemel_peer::authority::AuthorityKey;
use gemel_peer::joining::token::{JoinToken, Secret};
use gemel_peer::messages::control_frame::Content;
use gemel_peer::messages::peer_client::PeerClient;
use gemel_peer::messages::{ControlFrame, Hello, SeatKind as WireKind};
use gemel_peer::tls::Keys;
use gemel_rpc::management::GetStatusRequest;
use gemel_rpc::management::management_client::ManagementClient;
use serde_json::Value;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint};

use crate::support::initiator::Session;
use crate::support::service::{errors, wait_until};
use crate::support::site::{ROOM_OF_B, Site, gemel, is_secret, refused, succeed, token_of};

#[test]
fn three_machines_become_a_cluster_that_hosts_use_and_either_node_manages() {
    let mut site = Site::complete();
    for secret in
        ["a/admin.pem", "a/tls/ca.key", "a/tls/node.key", "b/tls/node.key", "b/tls/ca.key", "w/tls/node.key"]
    {
        assert!(is_secret(&site.folder.path().join(secret)), "{secret}");
    }
    assert!(
        is_secret(&site.file("a", "gemeld.sock")) && is_secret(&site.file("a", "state/join-tokens.json"))
    );
    assert!(!site.file("w", "tls/ca.key").exists(), "the witness gets no authority");

    assert!(succeed(site.gemel("a", &["node", "list"])).contains(ROOM_OF_B));

    // Either node accepts every command, whichever has to execute it, over the network as well as locally.
    let create = |node: &str, name: &str, primary: &str, more: &[&str]| {
        let arguments = [&["volume", "create", name, "--size", "16M", "--primary", primary], more].concat();
        succeed(site.administer(node, &arguments));
    };
    create("b", "mirrored", "a", &[]);
    create("a", "there", "b", &["--local"]);
    for node in ["a", "b"] {
        let volumes = succeed(site.administer(node, &["volume", "list", "--json"]));
        let primaries: Vec<Value> = volumes.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        assert_eq!((&primaries[0]["primary"], &primaries[1]["primary"]), (&"a".into(), &"b".into()));
        assert_eq!(
            succeed(site.gemel(node, &["disk", "list", "--json"])).lines().count(),
            6,
            "of both nodes"
        );
    }
    succeed(site.administer("b", &["volume", "resize", "mirrored", "--size", "32M"]));
    succeed(site.administer("a", &["volume", "resize", "there", "--size", "32M"]));
    succeed(site.gemel("a", &["volume", "delete", "there"]));
    succeed(site.gemel("b", &["access", "allow", "mirrored", "*"]));
    write_and_read(&site, "a");

    let in_sync = || succeed(site.gemel("b", &["volume", "show", "mirrored", "--json"])).contains("in-sync");
    wait_until("both are in sync", in_sync);
    succeed(site.administer("b", &["volume", "move", "mirrored", "--to", "b"]));
    write_and_read(&site, "b");

    // The first endpoint that answers is used.
    site.kill("a");
    wait_until("the other node responds", || site.administer("a,b", &["status"]).status.code() == Some(1));
    refused(&site.administer("a", &["status"]), 69, "cannot reach");
    site.start("a");
    site.wait_until_all_vote();
}

/// Sets a host's CHAP secret, which both nodes then require.
pub fn set_chap(site: &Site, node: &str) {
    let file = site.folder.path().join("secret");
    std::fs::write(&file, SECRET).unwrap();
    let file = file.display().to_string();
    succeed(site.gemel(node, &["access", "chap", "set", HOST, "--user", "host", "--secret-file", &file]));
}

pub fn log_in_by_chap(site: &Site, node: &str) {
    let portal = format!("{}:3260", site.address(node)).parse().unwrap();
    let log_in = |secret: &[u8]| {
        let mut settings = LoginSettings::normal(HOST, "iqn.2026-11.io.gemel:main:data");
        settings.chap = Some(ChapCredential { name: "host".to_owned(), secret: secret.to_vec() });
        Session::open(portal, settings).is_ok()
    };
    wait_until("the host can log in", || log_in(SECRET.as_bytes()));
    assert!(!log_in(b"open-sesame-0124"), "a wrong secret");
}

pub const HOST: &str = "iqn.2026-11.io.gemel:host";
pub const SECRET: &str = "open-sesame-0123";

fn write_and_read(site: &Site, node: &str) {
    let portal = format!("{}:3260", site.address(node)).parse().unwrap();
    let mut session = None;
    // The other node, which received the access rule, may be slightly ahead.
    wait_until("the host can log in", || {
        let settings = LoginSettings::normal(HOST, "iqn.2026-11.io.gemel:main:mirrored");
        session = Session::open(portal, settings).ok();
        session.is_some()
    });
    let mut session = session.unwrap();
    let data = Bytes::from(node.repeat(4096));
    wait_until("it is written", || session.write(0, 8, data.clone()).unwrap().is_good());
    assert_eq!(session.read(0, 8, 8).unwrap().data, data);
}

#[test]
fn a_token_is_for_one_machine_one_role_and_one_cluster() {
    let mut site = Site::new();
    let made = site.init();
    let again =
        gemel(&[&["cluster", "init", "main", "--name", "a", "--single"][..], &options(&site)].concat());
    refused(&again, 65, "nothing was overwritten");
    let token: JoinToken = token_of(&made, "b").parse().unwrap();
    let join = |machine: &str, token: &JoinToken| {
        site.join(machine, &token.to_string(), token.kind == SeatKind::Witness)
    };
    refused(&join("b", &token), 69, "systemctl status gemeld");
    assert!(!site.file("b", "gemeld.toml").exists());
    site.start("a");
    site.wait_for("a");
    let join = |machine: &str, token: &JoinToken| {
        site.join(machine, &token.to_string(), token.kind == SeatKind::Witness)
    };

    let other_authority = JoinToken { authority: AuthorityKey([9; 32]), ..token.clone() };
    refused(&join("b", &other_authority), 65, "does not belong to the cluster");
    let other_site = Site::new();
    let foreign: JoinToken = token_of(&other_site.init(), "b").parse().unwrap();
    let foreign = JoinToken { addresses: token.addresses.clone(), ..foreign };
    refused(&join("b", &foreign), 65, "does not belong to the cluster");
    let other_role = JoinToken { kind: SeatKind::Witness, ..token.clone() };
    refused(&join("x", &other_role), 65, "for node b, not for witness b");
    let other_name = JoinToken { name: "c".parse().unwrap(), ..token.clone() };
    refused(&join("b", &other_name), 65, "for node b, not for node c");
    let for_witness = token_of(&made, "w");
    refused(&site.join("b", &for_witness, false), 64, "has no disks");
    let as_witness = gemel(&["cluster", "join", &token.to_string(), "--witness"]);
    refused(&as_witness, 64, "for node b, not for the witness");
    refused(&site.join("b", &for_witness[..60], false), 64, "damaged");

    succeed(join("b", &token));
    refused(&join("b", &token), 65, "is already a cluster member");
    // Simulate an interruption after the response: the same machine may retry, but another one may not.
    std::fs::remove_file(site.file("b", "gemeld.toml")).unwrap();
    std::fs::write(site.file("b", ".gemel-cluster-setup"), "").unwrap();
    succeed(join("b", &token));
    refused(&join("x", &token), 65, "has already been used");

    let new_token = |arguments: &[&str]| -> JoinToken {
        let text = succeed(site.gemel("a", &[&["cluster", "token"], arguments, &["--json"]].concat()));
        let token: Value = serde_json::from_str(&text).unwrap();
        token["token"].as_str().unwrap().parse().unwrap()
    };
    let expiring = new_token(&["b", "--valid", "1s"]);
    std::thread::sleep(Duration::from_millis(1100));
    refused(&join("x", &expiring), 65, "has expired: create a new one");
    let newest = new_token(&["b"]);
    refused(&join("x", &expiring), 65, "unknown join token");
    succeed(join("x", &newest));
    refused(&site.gemel("a", &["cluster", "token", "c"]), 65, "has no other member named c");

    let guess = JoinToken { secret: Secret([7; 16]), ..token };
    for _ in 0..4 {
        refused(&join("y", &guess), 65, "unknown join token");
    }
    refused(&join("y", &guess), 65, "too many invalid join tokens");
    let events = succeed(site.gemel("a", &["event", "list", "--json"]));
    assert!(events.contains("member-joined") && events.contains("join-refused"), "{events}");
    assert!(!events.contains("gemel-join") && !site.log("a").contains("gemel-join"), "a token has leaked");
}

fn options(site: &Site) -> Vec<&'static str> {
    let dir: &'static str = Box::leak(site.dir("a").display().to_string().into_boxed_str());
    let disk: &'static str =
        Box::leak(site.folder.path().join("disks-a/disk-0").display().to_string().into_boxed_str());
    vec!["--dir", dir, "--disk", disk]
}

#[test]
fn management_and_quorum_require_the_right_certificate() {
    let mut site = Site::new();
    let made = site.init();
    site.start("a");
    site.wait_for("a");
    for machine in ["b", "w"] {
        succeed(site.join(machine, &token_of(&made, machine), machine == "w"));
    }
    succeed(site.administer("a", &["volume", "list"]));
    // Another administrator, and one whose identity was lost.
    let anne = site.folder.path().join("anne.pem");
    let file = anne.display().to_string();
    succeed(site.gemel("a", &["cluster", "administrator", "add", "anne", &file]));
    assert!(is_secret(&anne));
    refused(&site.gemel("a", &["cluster", "administrator", "add", "anne", &file]), 74, "File exists");
    let as_anne = |arguments: &[&str]| {
        gemel(&[&["--cluster", &site.address("a"), "--identity", &file], arguments].concat())
    };
    succeed(as_anne(&["volume", "list"]));
    succeed(as_anne(&["cluster", "administrator", "revoke", "admin"]));
    let revoked = site.administer("a", &["volume", "list"]);
    let said = String::from_utf8_lossy(&revoked.stderr).into_owned();
    assert!(!revoked.status.success() && said.contains("identity has been revoked"), "{said}");
    let again = site.gemel("a", &["cluster", "administrator", "add", "admin", &format!("{file}.2")]);
    refused(&again, 65, "choose another name for the new identity");
    succeed(as_anne(&["volume", "list"]));
    let other = Site::new();
    other.init();
    let foreign = other.file("a", "admin.pem").display().to_string();
    let address = site.address("a");
    refused(
        &gemel(&["--cluster", &address, "--identity", &foreign, "status"]),
        65,
        "is for a different cluster",
    );
    let key = site.file("a", "tls/node.key").display().to_string();
    refused(&gemel(&["--cluster", &address, "--identity", &key, "status"]), 64, "is not an identity");
    refused(&gemel(&["--cluster", &address, "status"]), 69, "no local socket found for this user");
    refused(&gemel(&["--cluster", "192.0.2.1", "status"]), 64, "--identity");

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let uuid = made["uuid"].as_str().unwrap().to_owned().try_into().unwrap();
        let a = "a".parse().unwrap();
        let keys = |machine: &str| Keys::load(&site.file(machine, "tls"), uuid).unwrap();
        let guest = ClientTlsConfig::new()
            .ca_certificate(Certificate::from_pem(std::fs::read(site.file("a", "tls/ca.pem")).unwrap()))
            .domain_name(format!("a.{uuid}.gemel"));
        let status = async |tls: Option<ClientTlsConfig>| {
            let channel = connect(&address, tls).await?;
            let answer = ManagementClient::new(channel).get_status(GetStatusRequest {}).await;
            answer.map(drop).map_err(|status| format!("{:?}: {}", status.code(), status.message()))
        };
        assert_eq!(status(Some(keys("b").client(&a))).await, Ok(()), "the other node forwards commands");
        let cases = [
            (Some(guest.clone()), "Unauthenticated: the client has no certificate"),
            (Some(keys("w").client(&a)), "PermissionDenied: w is a witness"),
            (None, ""),
        ];
        for (tls, expected) in cases {
            let error = status(tls).await.unwrap_err();
            assert!(error.contains(expected), "{error}");
        }

        let newest = SupportedVersions::default().of(Protocol::Control).newest();
        let good = Hello {
            oldest_protocol_version: 1,
            protocol_version: newest,
            cluster_uuid: uuid.to_string(),
            name: "b".into(),
            member_id: 7,
            build: String::new(),
            kind: WireKind::Node.into(),
        };
        let greet = async |tls: ClientTlsConfig, hello: Hello| {
            let channel = connect(&address, Some(tls)).await.unwrap();
            let frame = ControlFrame { content: Some(Content::Hello(hello)) };
            let frames =
                futures::StreamExt::chain(futures::stream::iter([frame]), futures::stream::pending());
            let answer = PeerClient::new(channel).control(frames).await;
            answer.map(drop).map_err(|status| format!("{:?}: {}", status.code(), status.message()))
        };
        let b = || keys("b").client(&a);
        assert_eq!(greet(b(), good.clone()).await, Ok(()));
        let newer =
            Hello { protocol_version: newest + 1, oldest_protocol_version: newest + 1, ..good.clone() };
        let speaks = format!("supports version {} of the control protocol", newest + 1);
        let other_cluster = Hello { cluster_uuid: "0".repeat(32), ..good.clone() };
        let cases = [
            (b(), newer, speaks.as_str()),
            (b(), other_cluster, "FailedPrecondition: b belongs to cluster 0000"),
            (keys("w").client(&a), good.clone(), "PermissionDenied: the client's certificate does not match"),
            (guest, good, "Unauthenticated: the client has no certificate"),
        ];
        for (tls, hello, expected) in cases {
            let error = greet(tls, hello).await.unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    });
}

async fn connect(address: &str, tls: Option<ClientTlsConfig>) -> Result<Channel, String> {
    let scheme = if tls.is_some() { "https" } else { "http" };
    let endpoint = Endpoint::from_shared(format!("{scheme}://{address}:3261")).unwrap();
    let endpoint = match tls {
        Some(tls) => endpoint.tls_config(tls).unwrap(),
        None => endpoint,
    };
    endpoint.timeout(Duration::from_secs(10)).connect().await.map_err(|error| error.to_string())
}

#[test]
fn a_lost_cluster_is_restored_from_its_backup() {
    let mut site = Site::complete();
    for name in ["gone", "data"] {
        succeed(site.administer("a", &["volume", "create", name, "--size", "16M", "--primary", "b"]));
    }
    succeed(site.administer("b", &["volume", "delete", "gone"]));
    succeed(site.administer("a", &["access", "allow", "data", "iqn.2026-11.io.gemel:host"]));
    let facts = |site: &Site| {
        let text = succeed(site.administer("b", &["volume", "show", "data", "--json"]));
        let volume: Value = serde_json::from_str(&text).unwrap();
        let access = succeed(site.administer("b", &["access", "list", "--json"]));
        (volume["id"].clone(), volume["target"].clone(), volume["size_bytes"].clone(), access)
    };
    set_chap(&site, "b");
    let before = facts(&site);
    let backup = site.folder.path().join("backup");
    let file = backup.display().to_string();
    succeed(site.administer("a", &["cluster", "backup", &file]));
    assert!(is_secret(&backup));
    refused(&site.administer("a", &["cluster", "backup", &file]), 74, "File exists");
    let identity = std::fs::read(site.file("a", "admin.pem")).unwrap();

    for machine in ["a", "b", "w"] {
        site.kill(machine);
        std::fs::remove_dir_all(site.dir(machine)).unwrap();
    }
    for machine in ["a", "b"] {
        std::fs::remove_dir_all(site.folder.path().join(format!("disks-{machine}"))).unwrap();
    }
    let restore = |name: &str| {
        let mut arguments = vec!["cluster", "restore", &file, "--name", name, "--json"];
        let local = site.local_options("b");
        arguments.extend(local.iter().map(String::as_str));
        gemel(&arguments)
    };
    refused(&restore("w"), 64, "--name must be one of a, b");
    let made: Value = serde_json::from_str(&succeed(restore("b"))).unwrap();
    site.format("b");
    site.start("b");
    site.wait_for("b");
    for machine in ["a", "w"] {
        succeed(site.join(machine, &token_of(&made, machine), machine == "w"));
    }
    site.format("a");
    site.start("a");
    site.start("w");
    site.wait_until_all_vote();
    // The administrator's old identity is still valid.
    std::fs::write(site.file("a", "admin.pem"), identity).unwrap();
    assert_eq!(facts(&site), before);
    wait_until("it is served", || {
        succeed(site.gemel("a", &["volume", "show", "data", "--json"])).contains("in-sync")
    });
    // The certificate authority is the same, so the secrets can be decrypted.
    ["a", "b"].iter().for_each(|node| log_in_by_chap(&site, node));
}

#[test]
fn a_restore_onto_surviving_disks_keeps_the_newest_data() {
    let mut site = Site::complete();
    let fill = |site: &Site, volume: &str, byte: u8| {
        let file = site.folder.path().join("contents.raw");
        std::fs::write(&file, vec![byte; 2 << 20]).unwrap();
        succeed(site.gemel("a", &["volume", "import", file.to_str().unwrap(), volume, "--confirm", volume]));
    };
    let is_in = |site: &Site, volume: &str, state: &str| {
        String::from_utf8_lossy(&site.gemel("a", &["volume", "show", volume, "--json"]).stdout)
            .contains(state)
    };
    fill(&site, "data", 1);
    fill(&site, "later", 4);
    let shown = succeed(site.gemel("a", &["volume", "show", "later", "--json"]));
    let older = format!("later.replaced-{}", serde_json::from_str::<Value>(&shown).unwrap()["id"]);
    let file = site.folder.path().join("backup").display().to_string();
    succeed(site.administer("a", &["cluster", "backup", &file]));
    succeed(site.gemel("a", &["volume", "delete", "later"]));
    fill(&site, "later", 2);
    wait_until("both are in sync", || is_in(&site, "data", "in-sync") && is_in(&site, "later", "in-sync"));
    // The node that is restored first is the one that is behind.
    site.kill("b");
    wait_until("a runs solo", || is_in(&site, "data", "solo"));
    fill(&site, "data", 3);
    ["a", "w"].iter().for_each(|machine| site.kill(machine));
    ["a", "b", "w"].iter().for_each(|machine| std::fs::remove_dir_all(site.dir(machine)).unwrap());

    let mut arguments = vec!["cluster", "restore", &file, "--name", "b", "--json"];
    let local = site.local_options("b");
    arguments.extend(local.iter().map(String::as_str));
    let made: Value = serde_json::from_str(&succeed(gemel(&arguments))).unwrap();
    assert!(!made["next"].to_string().contains("format"), "{made}");
    site.start("b");
    site.wait_for("b");
    for machine in ["a", "w"] {
        let advice = succeed(site.join(machine, &token_of(&made, machine), machine == "w"));
        assert!(!advice.contains("format"), "{advice}");
        site.start(machine);
    }
    site.wait_until_all_vote();
    wait_until("the older volume is renamed", || is_in(&site, &older, "in-sync"));
    assert!(!site.gemel("a", &["volume", "show", "later"]).status.success());
    wait_until("it is found", || site.gemel("a", &["volume", "adopt"]).status.success());
    for (volume, byte) in [("data", 3), ("later", 2), (older.as_str(), 4)] {
        wait_until("both are in sync again", || is_in(&site, volume, "in-sync"));
        assert!(
            site.gemel("b", &["volume", "export", volume, "-"]).stdout == vec![byte; 2 << 20],
            "{volume}"
        );
    }
}

#[test]
fn a_forced_restore_keeps_what_a_volume_has_grown_since_the_backup() {
    let mut site = Site::complete();
    let path = |name: &str| site.folder.path().join(name).display().to_string();
    let (backup, image, contents) = (path("backup"), path("image"), vec![7; 2 << 20]);
    let is_in_sync = || succeed(site.gemel("a", &["volume", "show", "data", "--json"])).contains("in-sync");
    succeed(site.gemel("a", &["volume", "create", "data", "--size", "1M"]));
    wait_until("it is in sync", is_in_sync);
    succeed(site.administer("a", &["cluster", "backup", &backup]));
    succeed(site.gemel("a", &["volume", "resize", "data", "--size", "2M"]));
    std::fs::write(&image, &contents).unwrap();
    succeed(site.gemel("a", &["volume", "import", &image, "data", "--confirm", "data"]));
    for machine in ["a", "b", "w"] {
        site.kill(machine);
        std::fs::remove_dir_all(site.dir(machine)).unwrap();
    }

    let mut arguments = vec!["cluster", "restore", &backup, "--name", "a", "--json"];
    let local = site.local_options("a");
    arguments.extend(local.iter().map(String::as_str));
    succeed(gemel(&arguments));
    site.start("a");
    site.wait_for("a");
    let force = ["force", "primary", "data", "--on", "a", "--confirm", "data"];
    wait_until("the pool is reported", || site.gemel("a", &force).status.success());
    let exported = site.gemel("a", &["volume", "export", "data", "-"]);
    assert!(exported.stdout == contents, "{} bytes: {}", exported.stdout.len(), errors(&exported));
}

#[test]
fn a_machine_that_is_lost_is_replaced_by_a_new_one() {
    let mut site = Site::complete();
    succeed(site.administer("a", &["volume", "create", "data", "--size", "16M", "--primary", "b"]));
    refused(&site.administer("a", &["cluster", "token", "b"]), 65, "b is in service");
    succeed(site.administer("a", &["access", "allow", "data", HOST]));
    set_chap(&site, "a");
    succeed(site.gemel("a", &["volume", "create", "scratch", "--size", "16M", "--local"]));
    succeed(site.gemel("a", &["snapshot", "create", "data@kept"]));
    let said = |site: &Site, node: &str, command: &str| {
        String::from_utf8(site.gemel(node, &Vec::from_iter(command.split(' '))).stdout).unwrap()
    };
    let audits =
        |site: &Site, node| said(site, node, "event list scratch --kind audit --all --json").lines().count();
    wait_until("the audit entry is copied", || audits(&site, "b") == 1);

    // Only the second node gets a key.
    let (key, file) = (site.file("b", "own.key"), site.file("b", "gemeld.toml"));
    gemel_data_plane::pool_keys::PoolKeys::generate().unwrap().create(&key).unwrap();
    let text =
        std::fs::read_to_string(&file).unwrap().replace("[pool]", &format!("[pool]\nkey_file = {key:?}"));
    std::fs::write(file, text).unwrap();
    site.kill("b");
    let unused = token_for(&site, "a", "b");
    site.start("b");
    wait_until("both report it", || {
        ["a", "b"].iter().all(|node| said(&site, node, "status").contains("warning: node a is not encrypted"))
    });
    wait_until("b serves again", || {
        site.gemel("b", &["volume", "move", "data", "--to", "b"]).status.success()
            && said(&site, "b", "volume list data").contains("in-sync")
    });

    refused(&site.join("x", &unused, false), 65, "b is in service");
    wait_until("the refusal is logged", || {
        said(&site, "a", "event list --kind join-refused").contains("b is in service")
    });

    // The first node is lost. The other node also has the CA key.
    site.kill("a");
    std::fs::rename(site.dir("a"), site.folder.path().join("burnt")).unwrap();
    std::fs::rename(site.folder.path().join("disks-a"), site.folder.path().join("burnt-disks")).unwrap();
    let token = token_for(&site, "b", "a");
    assert!(
        succeed(site.join("a", &token, false)).contains("Back up its key file")
            && is_secret(&site.file("a", "pool.key"))
    );
    site.format("a");
    site.start("a");
    wait_until("it is replaced", || {
        let output = site.gemel("b", &["node", "replace", "a"]);
        assert!(output.status.code() == Some(65) || output.status.success(), "{}", errors(&output));
        output.status.success()
    });
    site.wait_until_all_vote();
    wait_until("it is in sync", || {
        succeed(site.gemel("b", &["volume", "show", "data", "--json"])).contains("in-sync")
    });
    log_in_by_chap(&site, "a");
    assert_eq!(said(&site, "a", "disk list --json").matches("\"encrypted\":true").count(), 3);
    for node in ["a", "b"] {
        wait_until("the old audit entry is there once", || audits(&site, node) == 1);
        wait_until("the local volume is reported as lost", || {
            said(&site, node, "status").contains("the data is lost")
        });
        assert!(!said(&site, node, "status").contains("node a is not encrypted"));
        assert!(said(&site, node, "volume list scratch").contains("offline"));
        assert!(said(&site, node, "snapshot list").contains("kept"));
    }
    succeed(site.gemel("b", &["volume", "delete", "scratch"]));
    wait_until("it is healthy", || site.gemel("a", &["status"]).status.success());
}

/// Replaces one machine with another, including its disks.
fn swap(site: &Site, machine: &str, put_aside: &str, take: Option<&str>) {
    let place =
        |name: &str| (site.folder.path().join(name), site.folder.path().join(format!("disks-{name}")));
    let moves = |from: &str, to: &str| {
        let ((from, from_disks), (to, to_disks)) = (place(from), place(to));
        std::fs::rename(from, to).unwrap();
        if from_disks.exists() {
            std::fs::rename(from_disks, to_disks).unwrap();
        }
    };
    moves(machine, put_aside);
    if let Some(take) = take {
        moves(take, machine);
    }
}

fn members(site: &Site, asked: &str) -> Vec<Value> {
    let text = succeed(site.gemel(asked, &["cluster", "show", "--json"]));
    let shown: Value = serde_json::from_str(&text).unwrap();
    shown["members"].as_array().unwrap().clone()
}

/// Why `asked` has no link to `member`, or empty if it has one.
fn trouble(site: &Site, asked: &str, member: &str) -> String {
    let members = members(site, asked);
    let shown = members.iter().find(|shown| shown["name"] == member).unwrap();
    let is_reachable = shown["reachable"] == true;
    if is_reachable { String::new() } else { shown["reason"].as_str().unwrap().to_owned() }
}

/// The leader records one member's key per second.
fn until_keys_are_known() {
    std::thread::sleep(Duration::from_secs(5));
}

/// A token for a machine that replaces a lost member, as soon as `asked` has noticed the loss.
pub(crate) fn token_for(site: &Site, asked: &str, member: &str) -> String {
    let mut text = String::new();
    wait_until("it is known to be gone", || {
        let output = site.gemel(asked, &["cluster", "token", member, "--json"]);
        let is_refused = output.status.code() == Some(65);
        assert!(
            output.status.success() || is_refused && errors(&output).contains("is in service"),
            "{output:?}"
        );
        text = String::from_utf8(output.stdout).unwrap();
        !is_refused
    });
    let token: Value = serde_json::from_str(&text).unwrap();
    token["token"].as_str().unwrap().to_owned()
}

#[test]
fn a_replaced_machine_is_refused_by_all_members() {
    const REVOKED: &str = "its certificate is revoked";
    let mut site = Site::complete();
    let uuid = uuid_of(&site);
    until_keys_are_known();
    site.kill("b");
    swap(&site, "b", "old", None);
    let token = token_for(&site, "a", "b");
    succeed(site.join("b", &token, false));
    site.format("b");
    site.start("b");
    wait_until("it is replaced", || site.gemel("a", &["node", "replace", "b"]).status.success());
    site.wait_until_all_vote();

    // The old machine returns at its old address, with its old keys.
    site.kill("b");
    swap(&site, "b", "new", Some("old"));
    site.start("b");
    site.wait_for("b");
    wait_until("both others refuse it", || {
        ["a", "w"].iter().all(|member| trouble(&site, "b", member).contains(REVOKED))
    });
    wait_until("it knows the way back", || {
        String::from_utf8_lossy(&site.gemel("b", &["status"]).stdout).contains("gemel cluster rejoin")
    });
    wait_until("they do not connect to it", || trouble(&site, "a", "b").contains(REVOKED));
    assert!(site.log("w").contains(REVOKED), "{}", site.log("w"));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let asked = runtime.block_on(async {
        let tls = Keys::load(&site.file("b", "tls"), uuid).unwrap().client(&"a".parse().unwrap());
        let channel = connect(&site.address("a"), Some(tls)).await.unwrap();
        ManagementClient::new(channel).get_status(GetStatusRequest {}).await
    });
    let refused = asked.unwrap_err();
    assert!(
        refused.code() == tonic::Code::Unauthenticated && refused.message().contains(REVOKED),
        "{refused}"
    );

    // One refusal is enough, and the node that refuses is not told to leave.
    site.kill("w");
    for node in ["a", "b"] {
        wait_until("only the old machine is told so", || {
            let status = String::from_utf8_lossy(&site.gemel(node, &["status"]).stdout).into_owned();
            status.contains("start witness w")
                && status.contains(REVOKED)
                && status.contains("this machine was removed") == (node == "b")
        });
    }
    site.start("w");

    site.kill("b");
    swap(&site, "b", "old", Some("new"));
    site.start("b");
    site.wait_until_all_vote();
}

fn uuid_of(site: &Site) -> gemel_cluster::state::ClusterUuid {
    let text = succeed(site.gemel("a", &["cluster", "show", "--json"]));
    let shown: Value = serde_json::from_str(&text).unwrap();
    shown["uuid"].as_str().unwrap().to_owned().try_into().unwrap()
}

#[test]
#[ignore = "waits for half a minute; make test-full runs it"]
fn a_permanently_lost_member_is_removed_and_replaced() {
    let mut site = Site::complete();
    succeed(site.administer("a", &["volume", "create", "data", "--size", "16M", "--primary", "b"]));
    succeed(
        site.administer("a", &["volume", "create", "alone", "--size", "8M", "--local", "--primary", "b"]),
    );
    let remove = |site: &Site, name: &str| site.gemel("a", &["cluster", "remove", name, "--accept-loss"]);
    refused(&remove(&site, "b"), 65, "b is still reachable");
    refused(&remove(&site, "a"), 65, "node a cannot remove itself");
    refused(&remove(&site, "x"), 65, "x is not one of the other members");
    for (member, kind) in [("w", true), ("b", false)] {
        until_keys_are_known();
        site.kill(member);
        let mut last = String::new();
        wait_until("it can be removed", || {
            let output = remove(&site, member);
            last = errors(&output);
            output.status.success()
        });
        assert_eq!(members(&site, "a").iter().filter(|shown| shown["votes"] == true).count(), 2, "{last}");
        assert_eq!(last.contains("no mirrored volume can be created"), member == "b", "{last}");
        let text = succeed(site.gemel("a", &["event", "list", "--json"]));
        assert!(text.contains(&format!("{member} was removed")), "{text}");
        if member == "b" {
            wait_until("the only copy has an alert", || {
                String::from_utf8_lossy(&site.gemel("a", &["status"]).stdout)
                    .contains("other node was removed")
            });
        }
        assert!(String::from_utf8_lossy(&site.gemel("a", &["status"]).stdout).contains("with a new token"));
        // It cannot rejoin with its old state.
        site.start(member);
        wait_until("it is refused", || trouble(&site, "a", member).contains("revoked"));
        site.kill(member);
        swap(&site, member, &format!("old-{member}"), None);
        let token = token_for(&site, "a", member);
        succeed(site.join(member, &token, kind));
        if !kind {
            site.format(member);
        }
        site.start(member);
        site.wait_until_all_vote();
    }
    wait_until("it is in sync", || {
        succeed(site.gemel("a", &["volume", "show", "data", "--json"])).contains("in-sync")
    });
    // One member alone can admit no other.
    site.kill("b");
    site.kill("w");
    wait_until("the quorum is lost", || {
        succeed(site.gemel("a", &["cluster", "show", "--json"])).contains("\"has_majority\":false")
    });
    refused(&site.join("x", &token_for(&site, "a", "w"), true), 65, "gemel cluster backup");
}
