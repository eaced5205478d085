//! A node starts without what is optional and says so, and `check-config` finds the same as a start.

use std::fs;
use std::net::{TcpListener, TcpStream};
use std::os::unix::net::UnixDatagram;

use gemel_iscsi::initiator::LoginSettings;
use gemel_peer::authority::self_signed;

use crate::support::initiator::Session;
use crate::support::service::{LIMIT, Service, errors, wait_until};

/// The exit code and all output of `check-config`.
fn check(service: &Service) -> (Option<i32>, String) {
    let output = service.gemeld(&["check-config"]);
    (output.status.code(), String::from_utf8_lossy(&output.stdout).into_owned() + &errors(&output))
}

/// The settings that have alerts of this kind.
fn alerts(service: &Service, kind: &str) -> Vec<String> {
    let status = service.status();
    let of_kind = status["attention"].as_array().unwrap().iter().filter(|alert| alert["kind"] == kind);
    of_kind.map(|alert| alert["about"].as_str().unwrap().split(' ').next().unwrap().to_owned()).collect()
}

#[test]
fn storage_starts_without_what_is_optional_and_each_fault_is_shown_while_it_lasts() {
    let mut service = Service::serving();
    service.succeed(&["volume", "create", "data", "--size", "16M"]);
    service.succeed(&["access", "allow", "data", "*"]);
    service.end("-TERM");
    let [certificate, key, hook, syslog] =
        ["site.pem", "site.key", "hook", "syslog"].map(|name| service.folder.path().join(name));
    let [expired, other] = [(); 2].map(|()| self_signed(&["a".to_owned()], (2021, 1, 1)).unwrap());
    fs::write(&certificate, expired.0).unwrap();
    fs::write(&key, other.1).unwrap();
    let ports = [service.console, crate::support::ports::free_port()];
    let holders = ports.map(|port| TcpListener::bind(("127.0.0.1", port)).unwrap());
    fs::create_dir(service.socket()).unwrap();
    service.extra = format!(
        "certificate = {certificate:?}\nkey = {key:?}\n[nvme]\nportals = [\"127.0.0.1:{}\"]\n[snapshots]\nbefore = [{hook:?}]\n\
         [events]\nsyslog = [{syslog:?}]\n[ldap]\nservers = []\nbind = \"{{user}}\"\nbase = \"dc=x\"\n",
        ports[1]
    );
    service.configure();
    let text = fs::read_to_string(service.configuration()).unwrap();
    fs::write(service.configuration(), text.replace("[iscsi]", "[iscsi]\ncongestion_control = \"none\""))
        .unwrap();
    let faults = [
        "console.certificate",
        "console.listen",
        "events.syslog",
        "iscsi.congestion_control",
        "ldap",
        "nvme.portals",
        "snapshots.before",
    ];
    let (_, said) = check(&service);
    assert!(faults.iter().chain(&["management.socket"]).all(|setting| said.contains(setting)), "{said}");

    service.spawn();
    wait_until("a host reads", || {
        let settings = LoginSettings::normal("iqn.2026-11.io.gemel:host", "iqn.2026-11.io.gemel:test:data");
        let session = Session::open(([127, 0, 0, 1], service.iscsi).into(), settings);
        session.is_ok_and(|mut session| (0..3).any(|_| session.read(0, 8, 8).unwrap().is_good()))
    });
    wait_until("the socket is missed", || service.log().contains("management.socket does not work"));
    fs::remove_dir(service.socket()).unwrap();
    service.wait_until_serving();
    wait_until("all faults are shown", || alerts(&service, "feature-unavailable") == faults);
    assert!(service.status().to_string().contains(&format!("pid {}", std::process::id())));

    drop(holders);
    fs::write(&key, expired.1).unwrap();
    std::os::unix::fs::symlink("/bin/true", hook).unwrap();
    for volume in ["missed", "later"] {
        service.succeed(&["volume", "create", volume, "--size", "1M"]);
    }
    let receiver = UnixDatagram::bind(syslog).unwrap();
    receiver.set_read_timeout(Some(LIMIT)).unwrap();
    let (mut datagram, mut received) = ([0; 4096], String::new());
    while !received.contains("volume create later") {
        let length = receiver.recv(&mut datagram).unwrap();
        received += &String::from_utf8_lossy(&datagram[..length]);
    }
    assert!(received.contains("volume create missed"), "{received}");
    fs::write(service.configuration(), text + "colour = 1\n").unwrap();
    wait_until("the repaired ones end", || {
        alerts(&service, "feature-unavailable") == ["iscsi.congestion_control", "ldap"]
    });
    assert!(ports.iter().all(|port| TcpStream::connect(("127.0.0.1", *port)).is_ok()));
    assert_eq!(alerts(&service, "certificate-expires"), ["console.certificate"]);
    service.succeed(&["user", "add", "anne", "--role", "viewer", "--link"]);
    service.succeed(&["user", "token", "create", "anne", "script", "--valid", "2days"]);
    assert!(
        service.status()["notices"]
            .as_array()
            .unwrap()
            .iter()
            .any(|notice| notice["kind"] == "token-expires")
    );
    wait_until("the broken file is noticed", || alerts(&service, "start-blocked").len() == 1);
}

#[test]
fn the_check_refuses_what_a_start_refuses() {
    let (mut service, other) = (Service::new(3), Service::new(3));
    for key in ["own.key", "other.key"] {
        assert!(
            service
                .gemeld(&["key", "new", service.folder.path().join(key).to_str().unwrap()])
                .status
                .success()
        );
    }
    service.pool += &format!("\nkey_file = {:?}", service.folder.path().join("own.key"));
    service.configure();
    assert!(matches!(check(&service), (Some(0), said) if said.contains("gemeld format")));
    assert!(!service.state_dir().exists());
    service.format();
    other.format();
    service.start();
    let (valid, taken) =
        (fs::read_to_string(service.configuration()).unwrap(), TcpListener::bind("127.0.0.1:0").unwrap());
    let portals = [format!("127.0.0.1:{}", service.iscsi), taken.local_addr().unwrap().to_string()];
    let disks = [&service, &other].map(|node| node.disks[2].display().to_string());
    let mistakes = [
        ("own.key", "other.key", "is encrypted with key"),
        ("key_file", "#", "is encrypted with key"),
        ("node = \"a\"", "node = \"b\"", "to node a"),
        ("cluster = \"test\"", "cluster = \"x\"", "cluster test"),
        (&portals[0], &portals[1], "the port is in use"),
        (&disks[0], &disks[1], "belongs to pool"),
        (&disks[0], "/dev/null", "regular file"),
        ("/state", "/own.key/state", "ot a directory"),
    ];
    for is_running in [true, false] {
        fs::write(service.configuration(), &valid).unwrap();
        let (code, said) = check(&service);
        assert!(code == Some(0) && !said.contains("portals") && !said.contains("disk"), "{said}");
        for (right, wrong, why) in mistakes {
            fs::write(service.configuration(), valid.replace(right, wrong)).unwrap();
            let (code, said) = check(&service);
            assert!(code == Some(1) && said.contains(why), "{wrong}: {said}");
            assert!(is_running || errors(&service.gemeld(&[])).contains(why), "{wrong}");
        }
        if is_running {
            service.end("-TERM");
        }
    }
}
