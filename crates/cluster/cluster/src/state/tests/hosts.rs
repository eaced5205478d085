//! Hosts, their groups and credentials, and the LUNs of shared targets.

use super::*;
use crate::state::access::InitiatorChap;
use crate::state::former_chap::FormerChapCommand;
use crate::state::host::HostCommand;
use crate::state::lun::{LunChoice, MAX_LUN};

fn parsed<T: std::str::FromStr<Err: std::fmt::Debug> + Ord>(names: &[&str]) -> BTreeSet<T> {
    names.iter().map(|name| name.parse().unwrap()).collect()
}

fn host(name: &str, added: &[&str], removed: &[&str]) -> Command {
    Command::Hosts(HostCommand::Change {
        name: name.parse().unwrap(),
        added: parsed(added),
        removed: parsed(removed),
    })
}

fn group(name: &str, added: &[&str], removed: &[&str]) -> Command {
    let name = name.parse().unwrap();
    Command::Hosts(HostCommand::ChangeGroup { name, added: parsed(added), removed: parsed(removed) })
}

fn chap(owner: &str, secret: &str) -> Command {
    let incoming = ChapCredentials { user: "user".into(), secret: Secret::new(secret.to_owned()) };
    let chap = Some(InitiatorChap { incoming, mutual: None });
    Command::Hosts(HostCommand::SetChap { owner: owner.parse().unwrap(), chap })
}

fn map(volume: &str, owner: &str, lun: LunChoice, force: bool) -> Command {
    let (volume, owner) = (volume.parse().unwrap(), owner.parse().unwrap());
    Command::Hosts(HostCommand::Map {
        volume,
        owner,
        lun,
        is_read_only: false,
        force,
        keeps_formatting: false,
    })
}

fn deny(volume: &str, entry: &str) -> Command {
    Command::DenyInitiator { volume: volume.parse().unwrap(), initiator: entry.parse().unwrap() }
}

const ONE: &str = "iqn.2020-01.test:one";
const TWO: &str = "iqn.2020-01.test:two";

impl Machine {
    fn with_host() -> Self {
        let mut machine = Self::with_nodes(&["a"]);
        for name in ["x", "y", "z"] {
            machine.must(create(name, 1 << 30, Redundancy::Local, "a"));
        }
        machine.must(host("h", &[ONE], &[]));
        machine
    }

    /// The code of the reason why `command` is rejected.
    fn refused(&mut self, command: Command) -> String {
        self.apply(command).unwrap_err().to_message().id().to_owned()
    }

    fn auto(&mut self, volume: &str) -> u16 {
        self.must(map(volume, "host:h", LunChoice::Auto, false));
        let target = self.state.shared_target(&"host:h".parse().unwrap()).unwrap();
        target.lun_of(self.record(volume).id).unwrap()
    }

    fn target(&self) -> String {
        self.state.shared_target_name(&"host:h".parse().unwrap()).unwrap()
    }
}

#[test]
fn access_follows_the_initiators_of_hosts_and_groups() {
    let mut machine = Machine::with_host();
    let may = |machine: &Machine, name: &str| machine.lets_in(&name.parse().unwrap());
    assert_eq!(machine.refused(group("g", &["host:other"], &[])), "host-not-found");
    assert_eq!(machine.refused(group("g", &["*"], &[])), "group-member-invalid");
    machine.must(group("g", &["host:h"], &[]));
    machine.must(map("x", "group:g", LunChoice::Auto, false));
    assert!(may(&machine, ONE) && !may(&machine, TWO));
    machine.must(host("h", &[TWO], &[ONE]));
    assert!(!may(&machine, ONE) && may(&machine, TWO));
    assert_eq!(machine.refused(host("other", &[TWO], &[])), "initiator-has-host");
    assert_eq!(machine.refused(host("h", &[], &[TWO])), "host-needs-initiator");
    let remove = Command::Hosts(HostCommand::Remove { name: "h".parse().unwrap() });
    assert_eq!(machine.refused(remove.clone()), "host-in-group");
    machine.must(group("g", &[], &["host:h"]));
    assert!(!may(&machine, TWO));
    machine.auto("x");
    assert_eq!(machine.refused(remove), "host-in-use");
}

#[test]
fn a_read_only_host_stays_so_in_a_group_that_may_write() {
    let mut machine = Machine::with_host();
    machine.must(group("g", &["host:h", TWO], &[]));
    machine.must(map("x", "group:g", LunChoice::Auto, false));
    machine
        .must(Command::AllowReading { volume: "x".parse().unwrap(), initiator: "host:h".parse().unwrap() });
    let expected = [(ONE.to_owned(), false), (TWO.to_owned(), true)].into();
    assert_eq!(machine.state.write_access(machine.record("x")), expected);
}

#[test]
fn an_initiator_uses_the_nearest_credentials_and_never_has_a_choice() {
    let mut machine = Machine::with_host();
    let owner = |machine: &Machine| {
        machine.state.chap_in_force()[&ONE.parse::<crate::name::InitiatorName>().unwrap()].0.to_string()
    };
    machine.must(group("g", &["host:h"], &[]));
    machine.must(chap("group:g", "secret of the group"));
    assert_eq!(owner(&machine), "group:g");
    machine.must(chap("host:h", "secret of the host"));
    assert_eq!(owner(&machine), "host:h");
    machine.must(group("other", &[TWO], &[]));
    machine.must(chap("group:other", "secret of the other"));
    let name = "other".parse().unwrap();
    let released = Command::ChangeHostGroup { name, added: parsed(&[ONE]), removed: BTreeSet::new() };
    for command in [released, group("other", &["host:h"], &[]), host("h", &[TWO], &[])] {
        assert_eq!(machine.refused(command), "group-chap-conflict");
    }
    assert_eq!(machine.refused(chap("host:h", "short")), "chap-secret-length-invalid");
}

#[test]
fn a_number_goes_to_another_volume_only_when_the_hosts_have_dropped_it() {
    let mut machine = Machine::with_host();
    assert_eq!((machine.auto("x"), machine.auto("y"), machine.auto("x")), (0, 1, 0));
    machine.must(deny("x", "host:h"));
    assert_eq!(machine.refused(map("z", "host:h", LunChoice::Number(0), false)), "lun-retired");
    assert_eq!((machine.auto("z"), machine.auto("x")), (2, 0));

    // A deleted volume keeps its number, and a purged one retires it.
    machine.must(Command::TrashVolume { name: "y".parse().unwrap(), force: false, deleted_unix_ms: 1 });
    machine.must(create("y", 1 << 30, Redundancy::Local, "a"));
    assert_eq!(machine.refused(map("y", "host:h", LunChoice::Number(1), true)), "lun-in-use");
    machine.must(Command::PurgeDeletedVolume { volume: VolumeId(2), deleted_unix_ms: 1 });
    assert_eq!(machine.refused(map("y", "host:h", LunChoice::Number(1), false)), "lun-retired");
    machine.must(map("y", "host:h", LunChoice::Number(1), true));

    let (volume, owner) = ("x".parse().unwrap(), "host:h".parse().unwrap());
    machine.must(Command::Hosts(HostCommand::Release { volume, owner }));
    machine.must(create("w", 1 << 30, Redundancy::Local, "a"));
    assert_eq!(machine.auto("w"), 0);
}

#[test]
fn a_bad_mapping_grants_no_access() {
    let mut machine = Machine::with_host();
    machine.auto("x");
    for (command, code) in [
        (map("x", "host:h", LunChoice::Number(5), true), "lun-already-assigned"),
        (map("y", "host:h", LunChoice::Number(MAX_LUN + 1), false), "lun-invalid"),
        (map("y", "host:other", LunChoice::Auto, false), "host-not-found"),
        (map("y", ONE, LunChoice::Auto, false), "lun-needs-host"),
        (map("y", "*", LunChoice::Auto, false), "lun-needs-host"),
    ] {
        assert_eq!(machine.refused(command), code);
    }
}

#[test]
fn a_new_host_of_an_old_name_has_another_target() {
    let mut machine = Machine::with_host();
    machine.auto("x");
    let first = machine.target();
    machine.must(deny("x", "host:h"));
    assert_eq!(machine.target(), first);
    machine.must(Command::Hosts(HostCommand::Remove { name: "h".parse().unwrap() }));
    machine.must(host("h", &[ONE], &[]));
    assert_eq!(machine.auto("y"), 0);
    assert!(first.starts_with("iqn.2026-11.io.gemel:demo:host:h.") && machine.target() != first);
}

#[test]
fn a_volume_goes_to_another_writer_only_after_fencing_and_comes_back_only_after_a_release() {
    let mut machine = Machine::with_host();
    machine.must(host("g", &[TWO], &[]));
    let publish = |owner: &str| {
        let names = || ("x".parse().unwrap(), owner.parse().unwrap());
        Command::Batch(vec![
            Command::Hosts(HostCommand::CheckExclusive { volume: names().0, owner: names().1 }),
            Command::Hosts(HostCommand::CheckReleased { volume: names().0, owner: names().1 }),
            map("x", owner, LunChoice::Auto, false),
        ])
    };
    let release = |luns: &[u16]| {
        Command::Hosts(HostCommand::ReleaseRetired {
            owner: "host:h".parse().unwrap(),
            luns: luns.iter().copied().collect(),
        })
    };
    machine.must(publish("host:h"));
    assert_eq!(machine.apply(publish("host:h")), Ok(Outcome::Unchanged));
    assert_eq!(machine.apply(release(&[0])), Ok(Outcome::Unchanged), "the number is in use");
    assert_eq!(machine.refused(publish("host:g")), "volume-has-writer");
    machine.must(deny("x", "host:h"));
    machine.must(publish("host:g"));
    machine.must(deny("x", "host:g"));
    assert_eq!((machine.refused(publish("host:h")), machine.auto("y")), ("lun-not-released".to_owned(), 1));
    machine.must(release(&[0, 1]));
    assert_eq!(machine.auto("z"), 0);
    machine.must(publish("host:h"));
}

#[test]
fn formatting_ends_when_anything_else_may_write() {
    let (mut machine, volume) = (Machine::with_host(), || "x".parse().unwrap());
    machine.must(host("g", &[TWO], &[]));
    let set = |owner: Option<&str>| {
        Command::Hosts(HostCommand::SetFormatting {
            volume: volume(),
            owner: owner.map(|text| text.parse().unwrap()),
        })
    };
    let publish = |keeps_formatting| {
        let (owner, lun) = ("host:g".parse().unwrap(), LunChoice::Auto);
        let (volume, is_read_only, force) = (volume(), false, false);
        Command::Hosts(HostCommand::Map { volume, owner, lun, is_read_only, force, keeps_formatting })
    };
    machine.must(publish(true));
    assert!(!machine.state.is_formatting(&"x".parse().unwrap()));
    assert_eq!(machine.refused(set(Some("host:h"))), "volume-has-writer");
    let other = Command::AllowInitiator { volume: volume(), initiator: ONE.parse().unwrap() };
    for ending in [set(None), publish(false), other] {
        for command in [set(Some("host:g")), publish(true), deny("x", "host:g"), publish(true)] {
            machine.must(command);
            assert!(machine.state.is_formatting(&"x".parse().unwrap()));
        }
        machine.must(ending);
        assert!(!machine.state.is_formatting(&"x".parse().unwrap()));
    }
}

#[test]
fn former_credentials_are_bounded_and_last_until_every_node_has_seen_the_last_change() {
    let mut machine = Machine::with_nodes(&["a", "b"]);
    let step = |command| Command::Hosts(HostCommand::FormerChap(command));
    let replace = |number: u32| {
        let sessions = ["a", "b"].map(|node| (node.parse().unwrap(), 1)).into();
        let keep = step(FormerChapCommand::Keep([(ONE.parse().unwrap(), sessions)].into()));
        Command::Batch(vec![keep, chap("host:h", &format!("long secret {number}"))])
    };
    let confirm = |node: &str, since_index| {
        let (initiator, node) = (ONE.parse().unwrap(), node.parse().unwrap());
        step(FormerChapCommand::Await { initiator, since_index, node, sessions: 0 })
    };
    let kept = |machine: &Machine| -> String {
        let all = machine.state.former_chap().values().flat_map(|change| &change.credentials);
        all.map(|(_, chap)| &chap.incoming.secret.clear().unwrap()[12..]).collect()
    };
    machine.must(host("h", &[ONE], &[]));
    machine.must(chap("host:h", "long secret 0"));
    (1..=5).for_each(|number| _ = machine.must(replace(number)));
    let index = machine.state.applied_index();
    machine.must(confirm("a", index));
    machine.must(confirm("b", index - 1));
    assert_eq!(kept(&machine), "034");
    machine.must(confirm("b", index));
    assert_eq!(kept(&machine), "");
    machine.must(replace(6));
    assert_eq!(kept(&machine), "5");
    machine.must(Command::Hosts(HostCommand::Remove { name: "h".parse().unwrap() }));
    assert_eq!(kept(&machine), "");
}
