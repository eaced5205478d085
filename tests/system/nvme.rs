//! NVMe/TCP on a pair of real processes, with the load generator as the host.

use std::net::{Ipv6Addr, SocketAddr, TcpListener};
use std::time::Duration;

use bytes::Bytes;
use gemel_iscsi::initiator::LoginSettings;
use gemel_load::{ChapCredential, Controller, Endpoint, LoadError, Status};

use crate::support::initiator::{Session, read_command};
use crate::support::pair::Pair;
use crate::support::ports;
use crate::support::service::wait_until;

const NQN: &str = "nqn.2014-08.org.nvmexpress:uuid:11111111-2222-3333-4444-555555555555";
const IQN: &str = "iqn.2026-01.org:host";
const KEY: &str = "DHHC-1:01:AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQHMnzFi:";

#[test]
fn a_volume_is_used_by_one_protocol_at_a_time_through_both_nodes() {
    let pair = Pair::start();
    let port = pair.listen_for_nvme();
    pair.list("a", &["volume", "create", "db", "--size", "16M", "--primary", "a"]);
    pair.list("a", &["host", "add", "h", NQN]);
    let subsystem = pair.ask("a", &["access", "allow", "db", "host:h", "--lun", "0"])["target"].clone();
    assert_eq!(pair.ask("b", &["volume", "show", "db"])["protocol"], "nvme");
    assert!(pair.refusal("a", &["access", "allow", "db", IQN]).contains("--protocol"));
    // A host may still have writes queued for a namespace that was removed, so no other volume gets its number.
    for (volume, lun) in [("old", 1), ("new", 2)] {
        pair.list("a", &["volume", "create", volume, "--size", "1M"]);
        assert_eq!(pair.ask("a", &["access", "allow", volume, "host:h", "--lun", "auto"])["lun"], lun);
        pair.list("a", &["access", "deny", volume, "host:h", "--release-lun"]);
    }
    assert!(pair.refusal("a", &["access", "allow", "new", "host:h", "--lun", "1"]).contains("--force"));
    let connect = |node, name: &str, key: Option<&str>| {
        let endpoint = Endpoint {
            initiator_name: name.to_owned(),
            chap: key.map(|key| ChapCredential { name: String::new(), secret: key.into() }),
            ..Endpoint::new(SocketAddr::new(pair.portal_of(node).ip(), port), subsystem.as_str().unwrap())
        };
        Controller::open(&endpoint, Duration::from_secs(60))
    };
    assert!(connect("a", "nqn.2026-01.org:stranger", None).is_err());
    let file = pair.dir.join("key");
    let set_key = ["access", "chap", "set", "host:h", "--secret-file", file.to_str().unwrap()];
    std::fs::write(&file, "a secret for iSCSI").unwrap();
    assert!(!pair.gemel("a", &set_key).status.success());
    std::fs::write(&file, format!("{KEY}\n")).unwrap();
    pair.list("a", &set_key);
    assert!(connect("a", NQN, None).is_err());

    // Node b forwards.
    let [mut a, mut b] = ["a", "b"].map(|node| connect(node, NQN, Some(KEY)).unwrap());
    let data = Bytes::from_iter((0..1u32 << 20).map(|index| (index % 251) as u8));
    wait_until("b forwards", || b.transfer((8, 2048), 1 << 20, Some(data.clone())).is_ok());
    assert!(a.transfer((8, 2048), 1 << 20, None).unwrap() == data);
    wait_until("both paths are listed", || {
        pair.list("b", &["host", "list"])[0]["paths"].as_array().is_some_and(|paths| paths.len() == 2)
    });
    pair.kill("a");
    wait_until("b takes over", || b.transfer((8, 2048), 1 << 20, None).is_ok_and(|read| read == data));

    pair.list("b", &["host", "set", "h", "--add", IQN]);
    pair.list("b", &["volume", "set", "db", "--protocol", "iscsi", "--accept-loss"]);
    let late = b.transfer((8, 1), 512, Some(vec![0xff; 512].into()));
    assert!(
        matches!(late, Err(LoadError::Status(Status::INVALID_NAMESPACE) | LoadError::Connection(_))),
        "{late:?}"
    );
    let target = pair.ask("b", &["access", "list", "db"])["target"].clone();
    let chap = Some(ChapCredential { name: "h".to_owned(), secret: KEY.into() });
    let login = LoginSettings { chap, ..LoginSettings::normal(IQN, target.as_str().unwrap()) };
    let mut session = Session::open(pair.portal_of("b"), login).unwrap();
    wait_until("iSCSI has the data", || {
        session.execute(read_command(0, 8, 8, 4096)).unwrap().data == data[..4096]
    });
    pair.demo.interrupt();
}

#[test]
fn a_host_is_told_why_it_cannot_reach_a_volume() {
    let pair = Pair::start();
    let port = pair.listen_for_nvme();
    pair.list("a", &["volume", "create", "db", "--size", "1M", "--primary", "a"]);
    pair.list("a", &["host", "add", "h", NQN]);
    let allow = ["access", "allow", "db", "host:h", "--lun", "0"];
    let subsystem = pair.ask("a", &allow)["target"].clone();
    let endpoint = Endpoint {
        initiator_name: NQN.to_owned(),
        ..Endpoint::new(SocketAddr::new(pair.portal_of("b").ip(), port), subsystem.as_str().unwrap())
    };
    let mut opened = None;
    wait_until("b forwards", || {
        opened = Controller::open(&endpoint, Duration::from_secs(60)).ok();
        opened.is_some()
    });
    pair.list("a", &["volume", "set", "db", "--mirror", "off", "--accept-loss"]);
    // This returns when both nodes have followed.
    pair.list("a", &allow);
    let late = opened.unwrap().transfer((0, 1), 512, None);
    assert!(matches!(late, Err(LoadError::Status(Status::ANA_INACCESSIBLE))), "{late:?}");

    assert!(pair.refusal("a", &["access", "allow", "db", "host:h", "--lun", "none"]).contains("namespace"));
    let warnings = |arguments: &[&str]| String::from_utf8(pair.gemel("a", arguments).stderr).unwrap();
    pair.list("a", &["access", "group", "change", "g"]);
    pair.list("a", &["access", "allow", "demo", "group:g", "--lun", "0"]);
    assert!(warnings(&["access", "group", "change", "g", "--add", "host:h"]).contains("protocol iscsi"));
    assert!(warnings(&["access", "group", "change", "g", "--remove", "host:typo"]).contains("host:typo"));
    assert!(warnings(&["host", "set", "h", "--remove", IQN]).contains(IQN));
    let secret = pair.dir.join("secret");
    std::fs::write(&secret, "a secret for iSCSI").unwrap();
    pair.list("a", &["host", "add", "both", IQN]);
    pair.list("a", &["access", "chap", "set", "host:both", "--secret-file", secret.to_str().unwrap()]);
    assert!(warnings(&["host", "set", "both", "--add", "nqn.2026-01.org:both"]).contains("not an NVMe key"));
    let set_secret =
        |owner| warnings(&["access", "chap", "set", owner, "--secret-file", secret.to_str().unwrap()]);
    assert!(
        !set_secret(IQN).contains("takes precedence") && set_secret("host:both").contains("takes precedence")
    );
    let lacks_initiator =
        |line: &str| warnings(&Vec::from_iter(line.split(' '))).contains("has no initiator for");
    assert!(lacks_initiator("access allow demo group:g --lun 0"));
    assert!(lacks_initiator("volume set db --protocol iscsi --accept-loss"));
    pair.list("a", &["volume", "delete", "demo", "--force"]);
    pair.list("a", &["volume", "create", "next", "--size", "1M"]);
    assert!(
        pair.refusal("a", &["access", "allow", "next", "group:g", "--lun", "0", "--force"])
            .contains("deleted")
    );
    pair.demo.interrupt();
}

#[test]
fn a_portal_on_ipv6_refuses_a_host_without_a_key_if_keys_are_required() {
    if TcpListener::bind("[::1]:0").is_err() {
        return gemel_test_support::skip("this machine has no IPv6");
    }
    let pair = Pair::start();
    let portal = SocketAddr::new(Ipv6Addr::LOCALHOST.into(), ports::free_port());
    let status = || pair.text("b", &["status"]);
    assert!(status().contains(" PORTALS\n") && !status().contains("NVME"), "{}", status());
    let nvme = format!("\n[nvme]\nportals = [\"{portal}\"]\n[iscsi]\nrequire_chap = true");
    pair.reconfigure("b", "\n[iscsi]", &nvme);
    wait_until("the status lists the portal", || status().contains(&portal.to_string()));
    pair.list("b", &["volume", "create", "db", "--size", "16M", "--primary", "b"]);
    pair.list("b", &["host", "add", "h", NQN]);
    let subsystem = pair.ask("b", &["access", "allow", "db", "host:h", "--lun", "0"])["target"].clone();
    let connect = |chap| {
        let endpoint = Endpoint::new(portal, subsystem.as_str().unwrap());
        Controller::open(
            &Endpoint { initiator_name: NQN.to_owned(), chap, ..endpoint },
            Duration::from_secs(60),
        )
    };
    assert!(matches!(connect(None), Err(LoadError::Status(_))));
    let file = pair.dir.join("key");
    std::fs::write(&file, KEY).unwrap();
    pair.list("b", &["access", "chap", "set", "host:h", "--secret-file", file.to_str().unwrap()]);
    let mut controller = connect(Some(ChapCredential { name: String::new(), secret: KEY.into() })).unwrap();
    wait_until("it reads", || controller.transfer((0, 1), 512, None).is_ok());
    pair.demo.interrupt();
}

#[test]
fn the_drill_and_the_benchmark_use_nvme_and_leave_nothing_behind() {
    let pair = Pair::start();
    assert!(pair.refusal("a", &["drill", "--protocol", "nvme"]).contains("nvme.portals"));
    pair.listen_for_nvme();
    let drill = pair.ask("a", &["drill", "--protocol", "nvme", "--moves", "2"]);
    assert!(drill["operations"].as_u64() > Some(0) && drill["wrong"] == 0, "{drill}");
    let bench = pair.ask("a", &["bench", "--protocol", "NVMe", "--size", "8M", "--seconds", "0.1"]);
    assert!(
        bench["cases"].as_array().unwrap().iter().all(|case| case["iops"].as_f64() > Some(0.0)),
        "{bench}"
    );
    assert_eq!(pair.volumes("a"), 1);
    assert!(pair.refusal("a", &["host", "remove", bench["volume"].as_str().unwrap()]).contains("no host"));
    pair.demo.interrupt();
}
