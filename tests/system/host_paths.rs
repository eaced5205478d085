//! Hosts of both protocols keep their paths through restarts, changes of keys and mappings, and each other's load.

use std::io::{IoSlice, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use bytes::Bytes;
use gemel_base::buffer::BufferPool;
use gemel_base::dhchap_key::DhchapKey;
use gemel_iscsi::initiator::{ChapCredential, Command, LoginSettings};
use gemel_iscsi::pdu::Isid;
use gemel_load::{Controller, Endpoint};
use gemel_nvme::command::{Reply, Request};
use gemel_nvme::discovery::DISCOVERY_NAME;
use gemel_nvme::host::{Association, Host};
use gemel_nvme::io::{ACQUIRE, REGISTER};
use gemel_nvme::status::Status;

use crate::support::demo::signal;
use crate::support::initiator::{Session, read_command, write_command};
use crate::support::pair::Pair;
use crate::support::service::wait_until;

const NQN: &str = "nqn.2026-01.org:one";
const OTHER_NQN: &str = "nqn.2026-01.org:two";
const IQN: &str = "iqn.2026-01.org:one";
const TIME_LIMIT: Duration = Duration::from_secs(30);

/// A pair whose host `h` has the volume `nvme` as namespace 1, and the volume `iscsi` through its own target.
struct Site {
    pair: Pair,
    port: u16,
    subsystem: String,
    target: String,
}

/// An NVMe queue.
struct Queue(TcpStream, Host);

impl Site {
    fn start() -> Self {
        let pair = Pair::start();
        let port = pair.listen_for_nvme();
        pair.list("a", &["host", "add", "h", NQN, OTHER_NQN]);
        let [subsystem, target] = [&["nvme", "host:h", "--lun", "0"][..], &["iscsi", IQN]].map(|entry| {
            pair.list("a", &["volume", "create", entry[0], "--size", "16M", "--primary", "a"]);
            pair.ask("a", &[&["access", "allow"], entry].concat())["target"].as_str().unwrap().to_owned()
        });
        pair.list("a", &["host", "set", "h", "--add", IQN]);
        Self { pair, port, subsystem, target }
    }

    fn portal(&self, node: &str) -> SocketAddr {
        SocketAddr::new(self.pair.portal_of(node).ip(), self.port)
    }

    fn queue(&self, node: &str) -> Option<Queue> {
        let stream = TcpStream::connect(self.portal(node)).ok()?;
        stream.set_read_timeout(Some(TIME_LIMIT)).unwrap();
        Some(Queue(stream, Host::new(BufferPool::new(0), false)))
    }

    /// The admin queue of an enabled controller, and the Connect commands of its I/O queues.
    fn controller(&self, node: &str, host: &str, queues: u16) -> Option<(Queue, Vec<Request>)> {
        let (mut admin, association) = (self.queue(node)?, Association { host, subsystem: &self.subsystem });
        let id = admin.run(association.connect_admin(0))?.result as u16;
        admin.run(Request::enable(true))?;
        admin.run(Request::new(0x09, 0, &[7, u32::from(queues - 1) * 0x1_0001]))?;
        Some((admin, (1..=queues).map(|queue| association.connect_io(id, queue)).collect()))
    }

    fn session(&self, node: &str, number: u8, chap: Option<ChapCredential>) -> Option<Session> {
        Session::open(self.pair.portal_of(node), self.login(number, chap)).ok()
    }

    fn login(&self, number: u8, chap: Option<ChapCredential>) -> LoginSettings {
        LoginSettings {
            chap,
            isid: Isid([0x80, 0, 0, 0, 0, number]),
            ..LoginSettings::normal(IQN, &self.target)
        }
    }

    /// The number of active alerts of a kind.
    fn alerts(&self, kind: &str) -> usize {
        let status = self.pair.ask("a", &["status"]);
        status["attention"].as_array().unwrap().iter().filter(|alert| alert["kind"] == kind).count()
    }
}

impl Queue {
    fn send(&mut self, request: Request) -> Option<()> {
        let Self(stream, host) = self;
        host.submit(request);
        while !host.is_flushed() {
            let mut slices = [IoSlice::new(&[]); 8];
            host.transmit_slices(&mut slices);
            let count = stream.write_vectored(&slices).ok()?;
            host.handle_transmitted(count);
        }
        Some(())
    }

    /// The reply, if the command succeeds.
    fn run(&mut self, request: Request) -> Option<Reply> {
        self.send(request)?;
        let Self(stream, host) = self;
        loop {
            let count = stream.read(host.receive_buffer()).ok().filter(|count| *count > 0)?;
            host.handle_received(count).unwrap();
            if let Some((_, reply)) = host.poll_completion() {
                return (reply.status == Status::SUCCESS).then_some(reply);
            }
        }
    }
}

fn eventually<T>(what: &str, mut attempt: impl FnMut() -> Option<T>) -> T {
    let mut result = None;
    wait_until(what, || {
        result = attempt();
        result.is_some()
    });
    result.unwrap()
}

/// Each node reports a repeated rejection once, and none of an unknown host just after its start.
fn assert_strangers_are_reported(site: &Site) {
    let stranger = "nqn.2026-01.org:stranger";
    let reports = |node, text: &str| site.pair.text(node, &["event", "list"]).contains(text);
    wait_until("the events name the causes", || {
        assert!(site.controller("a", stranger, 1).is_none() && site.controller("a", "stranger", 1).is_none());
        let login = LoginSettings::normal("iqn.stranger", &site.target);
        assert!(Session::open(site.pair.portal_of("b"), login).is_err());
        let (mut admin, discovery) =
            (site.queue("a").unwrap(), Association { host: stranger, subsystem: DISCOVERY_NAME });
        admin.run(discovery.connect_admin(0)).unwrap();
        admin.run(Request::enable(true)).unwrap();
        admin.run(Request::new(0x02, 0, &[0xff_0070]).receiving(1024)).unwrap();
        ["not a member", "discovery by NVMe host"].iter().all(|text| reports("a", text))
            && ["a", "b"].into_iter().all(|node| reports(node, "missing or invalid"))
    });
}

#[test]
fn a_former_key_is_accepted_until_every_path_uses_the_new_one() {
    let site = Site::start();
    let (pair, key) = (&site.pair, |byte| DhchapKey { hash: 1, bytes: vec![byte; 32] }.to_text());
    let set = |byte| {
        let file = pair.dir.join("key");
        std::fs::write(&file, key(byte)).unwrap();
        let output =
            pair.gemel("a", &["access", "chap", "set", "host:h", "--secret-file", file.to_str().unwrap()]);
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stderr).unwrap()
    };
    let attempt = |node, byte| {
        let chap = Some(ChapCredential { name: "h".to_owned(), secret: key(byte).into() });
        let endpoint = Endpoint {
            initiator_name: NQN.to_owned(),
            chap: chap.clone(),
            ..Endpoint::new(site.portal(node), &site.subsystem)
        };
        (Controller::open(&endpoint, TIME_LIMIT).ok(), site.session(node, byte, chap))
    };
    let connect = |node, byte| {
        eventually("both protocols connect", || {
            let (nvme, iscsi) = attempt(node, byte);
            nvme.zip(iscsi)
        })
    };
    let is_refused = |byte| matches!(attempt("a", byte), (None, None));
    assert_eq!([9, 1].map(set), ["", ""]);
    assert!(is_refused(9), "no host was connected with it");

    let mut paths = ["a", "b"].map(|node| connect(node, 1));
    let warning = set(2);
    pair.kill("b");
    paths[0] = connect("a", 2);
    pair.restart("b");
    paths[1] = connect("b", 1);
    assert!(warning.contains(NQN) && warning.contains(IQN), "{warning}");
    wait_until("only node b reports both initiators", || site.alerts("host-key") == 2);
    paths[1] = connect("b", 2);
    wait_until("the change is complete", || site.alerts("host-key") == 0);
    wait_until("the former key is revoked", || is_refused(1));

    set(3);
    pair.list("b", &["access", "chap", "clear", "--former", "host:h"]);
    assert!(is_refused(2));
    wait_until("the paths are at risk", || pair.text("a", &["status"]).contains("will lose"));
    drop(paths);
    wait_until("the alerts end with the sessions", || site.alerts("host-key") == 0);
    assert_strangers_are_reported(&site);
}

#[test]
fn a_returning_node_reports_the_new_size_or_none() {
    let site = Site::start();
    let pair = &site.pair;
    pair.end("b", "-TERM");
    for volume in ["nvme", "iscsi"] {
        wait_until("it grows", || pair.gemel("a", &["volume", "resize", volume, "32M"]).status.success());
    }
    let others = ["a", "w"].map(|member| pair.pid(member));
    others.iter().for_each(|pid| signal("-STOP", *pid));
    pair.restart("b");
    let mut admin = eventually("b has the subsystem", || site.controller("b", NQN, 1)).0;
    let mut session = eventually("b has the target", || site.session("b", 0, None));
    wait_until("the path is in standby", || {
        session.execute(Command::new(&[0; 6])).unwrap().sense_codes() == Some((2, 4, 0x0b))
    });
    let mut blocks = || {
        let identified = admin.run(Request::identify(1, 0));
        let capacity =
            session.execute(Command::new(&[0x25, 0, 0, 0, 0, 0, 0, 0, 0, 0]).with_data_in(8)).unwrap();
        [
            identified.map(|reply| u32::from_le_bytes(*reply.data[0].first_chunk().unwrap())),
            capacity
                .data
                .first_chunk()
                .filter(|_| capacity.is_good())
                .map(|last| u32::from_be_bytes(*last) + 1),
        ]
    };
    let alone = blocks();
    others.iter().for_each(|pid| signal("-CONT", *pid));
    assert_eq!(alone, [None; 2]);
    wait_until("both know the size", || {
        blocks().into_iter().flatten().inspect(|count| assert_eq!(*count, 65536)).count() == 2
    });
}

#[test]
fn many_queues_and_sessions_connect_at_once() {
    let site = Site::start();
    // The node finds all connections in its backlog.
    let (portal, pid) = (site.pair.portal_of("a"), site.pair.pid("a"));
    signal("-STOP", pid);
    let logins = (0..200).map(|number| site.login(number, None));
    let logins =
        Vec::from_iter(logins.map(|login| std::thread::spawn(move || Session::open(portal, login).is_ok())));
    signal("-CONT", pid);
    let sessions: usize = logins.into_iter().map(|login| usize::from(login.join().unwrap())).sum();
    let controllers = [(); 3].map(|()| site.controller("a", NQN, 40).unwrap());
    let connects = controllers.iter().flat_map(|(_, connects)| connects);
    let mut queues = Vec::from_iter(connects.map(|connect| (site.queue("a").unwrap(), connect.clone())));
    // The last one first, so that the node must have accepted all.
    let connected = queues.iter_mut().rev().filter_map(|(queue, connect)| queue.run(connect.clone())).count();
    assert_eq!((sessions, connected), (200, 120));
}

#[test]
fn a_forwarding_node_serves_and_notifies_a_host_beside_the_backlog_of_a_limited_volume() {
    let site = Site::start();
    site.pair.list("a", &["volume", "set", "iscsi", "--bandwidth", "1M"]);
    // This returns when both nodes have followed.
    site.pair.list("a", &["access", "allow", "iscsi", IQN]);
    let reserve = |opcode, word, keys: [u64; 2]| {
        Request::new(opcode, 1, &[word]).sending(keys.map(u64::to_le_bytes).concat().into())
    };
    let [(mut admin, mut io), (_admin, mut other)] =
        [("b", NQN, 1), ("a", OTHER_NQN, 2)].map(|(node, host, key)| {
            let ((admin, connects), mut io) =
                (site.controller(node, host, 1).unwrap(), site.queue(node).unwrap());
            io.run(connects[0].clone()).unwrap();
            eventually("it registers", || io.run(reserve(REGISTER, 0, [0, key])));
            (admin, io)
        });
    let mut busy = site.session("b", 0, None).unwrap();
    wait_until("it is ready", || busy.read(0, 0, 8).unwrap().is_good());
    (0..120).for_each(|_| _ = busy.connection.submit(read_command(0, 0, 2048, 1 << 20)));
    busy.next_event().unwrap();
    io.0.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
    assert!((0..4).all(|_| io.run(Request::read(1, (0, 2048), 512)).is_some()));

    other.run(reserve(ACQUIRE, 0x101, [2, 1])).unwrap();
    assert_eq!(admin.run(Request::new(0x0c, 0, &[])).unwrap().result, 0x80_0006);
}

/// The pause is too short for any timer to notice.
#[test]
fn a_write_that_waited_in_a_paused_node_does_not_overwrite_its_hosts_newer_data() {
    let (site, block) = (Site::start(), |byte| Bytes::from(vec![byte; 4096]));
    let write = |byte| Request::write(1, (0, 8), block(byte));
    let connect = |node| {
        let ((admin, connects), mut io) = (site.controller(node, NQN, 1)?, site.queue(node)?);
        let mut session = site.session(node, 0, None)?;
        io.run(connects[0].clone())?;
        let mut is_written = || session.write(0, 0, block(0)).is_ok_and(|outcome| outcome.is_good());
        ((0..3).any(|_| is_written()) && io.run(write(0)).is_some()).then_some((admin, io, session))
    };
    for (old, new) in [("b", "a"), ("a", "b"), ("b", "a")] {
        let [(old_admin, mut old_io, mut old_session), (_admin, mut io, mut session)] =
            [old, new].map(|node| eventually("a path works", || connect(node)));
        signal("-STOP", site.pair.pid(old));
        old_io.send(write(1)).unwrap();
        old_session.connection.submit(write_command(0, 0, 8, block(1)));
        old_session.flush().unwrap();
        drop((old_admin, old_io, old_session));
        std::thread::scope(|scope| {
            scope.spawn(|| eventually("NVMe writes", || io.run(write(2))));
            scope.spawn(|| wait_until("iSCSI writes", || session.write(0, 0, block(2)).unwrap().is_good()));
            std::thread::sleep(Duration::from_millis(100));
            signal("-CONT", site.pair.pid(old));
        });
        // The node has dealt with the old path once it serves a new one.
        let mut again = eventually("it logs in", || site.session(old, 0, None));
        let data = eventually("iSCSI reads", || again.read(0, 0, 8).ok().filter(|read| read.is_good())).data;
        let reply = eventually("NVMe reads", || io.run(Request::read(1, (0, 8), 512)));
        assert!(data == block(2) && reply.data.concat() == block(2), "{old} wrote late");
    }
}

#[test]
fn an_nvme_host_gets_a_volume_in_two_subsystems_only_by_force_and_with_an_alert() {
    let pair = Pair::start();
    let words = |line: &'static str| {
        Vec::from_iter(line.split(' ').map(|word| if word == "NQN" { NQN } else { word }))
    };
    let run = |line| drop(pair.list("a", &words(line)));
    let refused = |line| assert!(pair.refusal("a", &words(line)).contains("two subsystems"), "{line}");
    let has_alert = || pair.ask("b", &["status"])["attention"].to_string().contains("duplicate-namespace");
    run("volume create db --size 1M");
    run("host add h NQN");
    run("access allow db host:h --lun auto");
    run("access group change g --add host:h nqn.2026-01.org:two");
    refused("access allow db group:g --lun auto");
    run("access group change g --remove host:h");
    run("access allow db group:g --lun auto");
    refused("access group change g --add host:h");
    refused("access group change g --add NQN");
    refused("host set h --add nqn.2026-01.org:two");
    run("volume set db --protocol iscsi");
    run("access group change g --add host:h");
    refused("volume set db --protocol nvme");
    run("access deny db group:g");
    run("volume set db --protocol nvme");
    run("access allow db group:g --lun auto --force");
    assert!(has_alert());
    run("access deny db host:h");
    assert!(!has_alert());
    run("volume create plain --size 1M");
    run("access allow plain iqn.2026-01.org:one");
    let changed = pair.gemel("a", &words("volume set plain --protocol nvme"));
    assert!(String::from_utf8_lossy(&changed.stderr).contains("only as a namespace"), "{changed:?}");
}
