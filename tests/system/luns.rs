//! Named hosts and groups with their volumes as LUNs of one target, on a pair.

use std::process::Command as Process;

use bytes::Bytes;
use gemel_iscsi::initiator::{Command, Event, LoginSettings, Outcome};
use gemel_iscsi::pdu::{Isid, TaskManagementFunction, TaskManagementResult};
use gemel_scsi::target::lun_field;
use serde_json::{Value, json};

use crate::support::initiator::{Session, read_command, write_command};
use crate::support::pair::Pair;
use crate::support::service::{finish, wait_until};

const ONE: &str = "iqn.2026-01.org:one";
const TWO: &str = "iqn.2026-01.org:two";
const LUNS_CHANGED: (u8, u8, u8) = (6, 0x3f, 0x0e);
const NO_SUCH_LUN: (u8, u8, u8) = (5, 0x25, 0);

/// A session with a target that has several LUNs.
struct Path(Session);

impl Path {
    fn open(pair: &Pair, node: &str, initiator: &str, target: &str) -> Self {
        Self(Session::open(pair.portal_of(node), LoginSettings::normal(initiator, target)).unwrap())
    }

    fn once(&mut self, lun: u16, command: Command) -> Outcome {
        self.0.execute(Command { lun: lun_field(lun), ..command }).unwrap()
    }

    /// Repeats a command after unit attentions, and while its path is busy or in transition.
    fn send(&mut self, lun: u16, command: &Command) -> Outcome {
        let mut last = None;
        wait_until("the LUN answers", || {
            let outcome = last.insert(self.once(lun, command.clone()));
            outcome.status != 8 && !matches!(outcome.sense_codes(), Some((6, ..) | (2, 4, 0x0a)))
        });
        last.unwrap()
    }

    fn write(&mut self, lun: u16, byte: u8) -> Outcome {
        self.send(lun, &write_command(0, 0, 8, Bytes::from(vec![byte; 4096])))
    }

    fn read(&mut self, lun: u16) -> u8 {
        let outcome = self.send(lun, &read_command(0, 0, 8, 4096));
        assert!(outcome.is_good(), "LUN {lun}: {:?}", outcome.sense_codes());
        outcome.data[0]
    }

    fn ready(&mut self, lun: u16) -> Option<(u8, u8, u8)> {
        self.once(lun, Command::new(&[0; 6])).sense_codes()
    }

    fn luns(&mut self) -> Vec<u16> {
        let listed = self.once(0, Command::new(&[0xa0, 0, 0, 0, 0, 0, 0, 0, 16, 0, 0, 0]).with_data_in(4096));
        listed.data[8..].chunks(8).map(|field| u16::from_be_bytes([field[0] & 0x3f, field[1]])).collect()
    }
}

/// Creates a volume and maps it. Returns the target.
fn map(pair: &Pair, volume: &str, options: &[&str], owner: &str, lun: &str) -> String {
    let created = pair.list("a", &[&["volume", "create", volume, "--size", "16M"], options].concat());
    assert_eq!(created[0]["state"], "in-sync");
    let allowed = pair.list("a", &["access", "allow", volume, owner, "--lun", lun]);
    allowed[0]["target"].as_str().unwrap().to_owned()
}

/// What libiscsi discovers, with the credentials in `login`. `None` if it is refused.
fn discover(pair: &Pair, initiator: &str, login: &str) -> Option<String> {
    let mut command = Process::new("iscsi-ls");
    command.args(["-i", initiator, &format!("iscsi://{login}{}", pair.portal_of("b"))]);
    let output = finish(command);
    output.status.success().then(|| String::from_utf8(output.stdout).unwrap())
}

#[test]
fn a_host_logs_in_once_and_its_luns_come_and_go() {
    let pair = Pair::start();
    pair.list("a", &["host", "add", "h", ONE]);
    let target = map(&pair, "x", &["--primary", "a"], "host:h", "auto");
    let mut paths = ["a", "b"].map(|node| Path::open(&pair, node, ONE, &target));
    assert!(paths.iter_mut().all(|path| path.write(0, 1).is_good()));

    // When a command has returned, both nodes present what it has changed.
    map(&pair, "y", &["--primary", "b"], "host:h", "300");
    map(&pair, "here", &["--local", "--primary", "a"], "host:h", "auto");
    for path in &mut paths {
        assert_eq!([path.ready(0), path.ready(0)], [Some(LUNS_CHANGED), None]);
        assert!(path.write(300, 2).is_good());
        assert_eq!((path.read(0), path.read(300)), (1, 2));
    }
    assert_eq!(paths.each_mut().map(Path::luns), [vec![0, 1, 300], vec![0, 300]]);
    let entry = &pair.list("b", &["access", "list", "y"])[0];
    assert_eq!(json!([entry["target"], entry["lun"]]), json!([target, 300]));
    let found = discover(&pair, ONE, "").unwrap();
    assert!(found.matches(&target).count() == 2 && !found.contains("demo:x"), "{found}");
    assert!(Session::open(pair.portal_of("a"), LoginSettings::normal(TWO, &target)).is_err());
    for node in ["a", "b"] {
        let status = pair.ask(node, &["status"]);
        let of = |volumes: &[Value], name| {
            volumes.iter().find(|volume| volume["name"] == name).unwrap()["sessions"].clone()
        };
        for (name, count) in [("x", 2), ("y", 2), ("here", 1)] {
            let listed = of(&pair.list(node, &["volume", "list"]), name);
            let shown = pair.ask(node, &["volume", "show", name])["sessions"].clone();
            assert_eq!(
                [of(status["volumes"].as_array().unwrap(), name), listed, shown],
                [count; 3],
                "{name} on {node}"
            );
        }
        let host = &pair.list(node, &["host", "list"])[0];
        assert_eq!(json!([host["name"], host["volumes"]]), json!(["h", ["here", "x", "y"]]));
    }

    let reset = |path: &mut Path, lun| {
        path.0.connection.manage_tasks(TaskManagementFunction::LogicalUnitReset, lun_field(lun), None);
        let Event::TaskManagement { result, .. } = path.0.next_event().unwrap() else {
            panic!("no response")
        };
        result
    };
    assert_eq!(reset(&mut paths[0], 300), TaskManagementResult::Complete);
    assert_eq!(reset(&mut paths[0], 5), TaskManagementResult::LunDoesNotExist);
    assert_eq!([paths[1].ready(0), paths[1].ready(300)], [None, Some((6, 0x29, 3))]);

    assert!(pair.refusal("b", &["volume", "delete", "y"]).contains("session"));
    pair.list("a", &["access", "deny", "y", "host:h"]);
    for path in &mut paths {
        assert_eq!(path.write(300, 3).sense_codes(), Some(NO_SUCH_LUN));
        assert_eq!(path.read(0), 1);
    }
    assert!(pair.refusal("b", &["access", "allow", "demo", "host:h", "--lun", "300"]).contains("--force"));
    pair.list("b", &["access", "allow", "y", "host:h", "--lun", "auto"]);
    pair.list("b", &["volume", "delete", "x", "--force"]);
    wait_until("the deleted LUN is gone", || paths.iter_mut().all(|path| !path.luns().contains(&0)));
    pair.list("b", &["volume", "undelete", "x"]);

    pair.kill("a");
    wait_until("b serves both", || paths[1].write(0, 4).is_good());
    assert_eq!((paths[1].read(0), paths[1].read(300)), (4, 2));
    pair.restart("a");
    let mut returned = None;
    wait_until("the host is back at a", || {
        returned = Session::open(pair.portal_of("a"), LoginSettings::normal(ONE, &target)).ok().map(Path);
        returned.is_some()
    });
    wait_until("its LUN works", || {
        let sense = returned.as_mut().unwrap().ready(300);
        assert_ne!(sense, Some(NO_SUCH_LUN), "hosts take that for a permanent loss");
        sense.is_none()
    });
}

#[test]
fn a_volume_moves_to_a_lun_of_a_group_with_chap_while_it_is_in_use() {
    let pair = Pair::start();
    pair.list("a", &["host", "add", "h", ONE]);
    pair.list("a", &["access", "group", "change", "g", "--add", "host:h", TWO]);
    let own = map(&pair, "x", &[], "group:g", "none");
    let mut old = Path::open(&pair, "a", ONE, &own);
    assert!(old.write(0, 1).is_good());
    let shared = pair.list("b", &["access", "allow", "x", "group:g", "--lun", "7"])[0]["target"].clone();
    let mut new = Path::open(&pair, "b", ONE, shared.as_str().unwrap());
    let serial = Command::new(&[0x12, 1, 0x80, 0, 255, 0]).with_data_in(255);
    assert_eq!(old.send(0, &serial).data, new.send(7, &serial).data);
    assert!(old.write(0, 2).is_good() && new.read(7) == 2);

    let secret = pair.dir.join("secret");
    std::fs::write(&secret, "secret-of-the-group\n").unwrap();
    pair.list("a", &["access", "chap", "set", "group:g", "--secret-file", secret.to_str().unwrap()]);
    for initiator in [ONE, TWO] {
        assert_eq!(discover(&pair, initiator, ""), None);
        assert!(
            discover(&pair, initiator, "g%secret-of-the-group@").unwrap().contains(shared.as_str().unwrap())
        );
    }
    assert_eq!(pair.list("b", &["access", "list", "x"])[0]["chap"], true);

    pair.list("a", &["access", "allow", "demo", "host:h"]);
    let leave = ["access", "group", "change", "g", "--remove", "host:h"];
    assert!(pair.refusal("b", &leave).contains("no longer need CHAP"));
    pair.list("a", &["access", "deny", "demo", "host:h"]);
    pair.list("a", &leave);
    for path in [&mut old, &mut new] {
        assert!(path.0.execute(Command::new(&[0; 6])).is_err(), "the session has ended");
    }
    pair.list("a", &["host", "remove", "h"]);
}

#[test]
fn a_throttled_lun_does_not_hold_up_its_session() {
    let pair = Pair::start();
    pair.list("a", &["host", "add", "h", ONE]);
    let target = map(&pair, "slow", &["--primary", "a"], "host:h", "1");
    pair.list("a", &["volume", "set", "slow", "--iops", "20"]);
    map(&pair, "fast", &["--primary", "a"], "host:h", "2");
    for node in ["a", "b"] {
        let mut path = Path::open(&pair, node, ONE, &target);
        assert_eq!([1, 2].map(|lun| path.read(lun)), [0; 2]);
        // Work for 100 seconds, and more than the window and the memory hold.
        (0..2000).for_each(|_| _ = path.0.connection.submit(read_command(1, 0, 512, 256 << 10)));
        let (mut fast, mut slow) = (0, 0);
        let mut tag = path.0.connection.submit(read_command(2, 0, 8, 4096));
        while fast < 50 {
            let Event::Completed { tag: ended, outcome } = path.0.next_event().unwrap() else { continue };
            if ended == tag {
                assert!(outcome.is_good(), "{outcome:?}");
                (fast, tag) = (fast + 1, path.0.connection.submit(read_command(2, 0, 8, 4096)));
            } else {
                slow += u32::from(outcome.is_good());
            }
        }
        assert!(slow < 150, "the other LUN waited for {slow} throttled reads");
    }
}

#[test]
fn a_host_that_a_limit_turns_away_is_named_in_an_alert() {
    let pair = Pair::start();
    pair.list("a", &["host", "add", "greedy", ONE]);
    let target = map(&pair, "x", &[], "host:greedy", "auto");
    let open = |number| {
        let settings =
            LoginSettings { isid: Isid([0x80, 0, 0, 0, 0, number]), ..LoginSettings::normal(ONE, &target) };
        Session::open(pair.portal_of("b"), settings).ok()
    };
    let mut sessions: Vec<Session> = (0..20).filter_map(open).collect();
    assert_eq!(sessions.len(), 16);
    let alert = || {
        let status = pair.ask("a", &["status"]);
        let found =
            status["attention"].as_array().unwrap().iter().find(|alert| alert["kind"] == "host-limit");
        found.map(|alert| (alert["message"].as_str().unwrap().to_owned(), status["health"].clone()))
    };
    wait_until("the other node shows it", || {
        alert().is_some_and(|(text, health)| text.contains("greedy") && health == "degraded")
    });
    sessions.pop();
    wait_until("the host gets in", || open(30).is_some());
    wait_until("the alert has ended", || alert().is_none());
}

#[test]
fn a_change_of_access_that_would_not_do_what_it_says_is_refused_and_leaves_nothing_behind() {
    let pair = Pair::start();
    let initiator = "iqn.2026-01.org:one";
    pair.list("a", &["host", "add", "one", initiator]);
    pair.list("a", &["access", "group", "change", "all", "--add", "host:one"]);
    assert!(
        pair.refusal("a", &["access", "group", "change", "all", "--remove", initiator])
            .contains("remove host:one")
    );
    assert!(
        pair.refusal("a", &["access", "group", "change", "typo", "--remove", "host:one"]).contains("typo")
    );
    assert_eq!(pair.list("a", &["access", "group", "list"]).len(), 1);

    pair.list("a", &["volume", "create", "v", "--size", "1M"]);
    pair.list("a", &["access", "allow", "v", "group:all", "--lun", "1"]);
    pair.list("a", &["snapshot", "create", "v@s"]);
    assert!(pair.refusal("a", &["access", "allow", "v@s", "group:all", "--lun", "1"]).contains("LUN 1"));
    pair.list("a", &["snapshot", "delete", "v@s"]);

    let warnings = |arguments: &[&str]| String::from_utf8(pair.gemel("a", arguments).stderr).unwrap();
    let restrict = ["access", "allow", "v", "host:one", "--read-only"];
    assert!(!warnings(&restrict).contains("still lets"), "a host's entry overrides its group's");
    pair.list("a", &["access", "allow", "v", initiator, "--read-write"]);
    assert!(warnings(&restrict).contains("still lets host:one"));
    pair.list("a", &["access", "deny", "v", initiator]);

    pair.list("a", &["access", "allow", "v", "host:one", "--read-write"]);
    let denied = pair.gemel("a", &["access", "deny", "v", "host:one"]);
    assert!(String::from_utf8_lossy(&denied.stderr).contains("still has access through group:all"));

    // A deleted volume can be restored, with its access list.
    let secret = pair.dir.join("secret");
    std::fs::write(&secret, "twelve or more").unwrap();
    pair.list("a", &["access", "chap", "set", "group:all", "--secret-file", secret.to_str().unwrap()]);
    pair.list("a", &["access", "allow", "v", "host:one"]);
    pair.list("a", &["volume", "delete", "v"]);
    let leave = ["access", "group", "change", "all", "--remove", "host:one"];
    assert!(pair.refusal("a", &leave).contains("no longer need CHAP"));
    pair.list("a", &["volume", "purge", "v"]);
    pair.list("a", &leave);

    pair.list("a", &["access", "chap", "set", initiator, "--secret-file", secret.to_str().unwrap()]);
    assert!(warnings(&["host", "set", "one", TWO]).contains(&format!("none is set for {TWO}")));
    pair.demo.interrupt();
}
