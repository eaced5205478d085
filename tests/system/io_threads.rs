//! Nodes with several I/O threads, under a host that verifies every byte: connections move to the I/O threads under
//! load and return without it, and aborts, lost connections, a failover and a stop lose nothing.

use std::net::SocketAddr;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::time::Duration;

use bytes::Bytes;
use gemel_iscsi::initiator::{Command, Event, LoginSettings, Outcome};
use gemel_iscsi::pdu::{
    AsynchronousEvent, Digests, InitiatorTaskTag, TaskAttribute, TaskManagementFunction, TaskManagementResult,
};

use crate::support::cluster::{Cluster, ClusterSettings, holds_within};
use crate::support::initiator::{Session, TIME_LIMIT, read_command, write_command};
use crate::support::node::{Node, NodeSettings, bounded};

/// The queue depth under load. Each command in flight has a region of the volume to itself.
const DEPTH: usize = 32;
const REGION_BYTES: usize = 1 << 20;
const SECTOR_BYTES: usize = 512;
const MIXED: &[usize] = &[512, 4096, 4096, 4096, 4096, 4096, 8192, 8192, 65536, 65536, 300 << 10, 1 << 20];
const BUSY: u8 = 0x08;
const TASK_SET_FULL: u8 = 0x28;
const UNIT_ATTENTION: u8 = 6;

#[test]
fn connections_move_to_the_io_threads_under_load_and_return_without_it() {
    let folder = tempfile::tempdir().unwrap();
    let node = start_node(folder.path(), String::new());
    let mut hosts = [("plain", false), ("digests", true)]
        .map(|(volume, digests)| Host::connect(node.portals[0], &node.create_volume(volume, "32M"), digests));
    for _ in 0..2 {
        for host in &mut hosts {
            host.run(150, DEPTH, MIXED);
            host.load_until_io_threads_send(&node);
            // Only the ordering thread knows the targets.
            host.run(50, DEPTH, MIXED);
            host.session.connection.send_text(&[("SendTargets", "")]);
            let Event::Text { text, .. } = host.next_other_event() else { panic!("no text response") };
            assert!(String::from_utf8(text).unwrap().contains(&host.settings.target_name.clone().unwrap()));
            host.run(50, DEPTH, MIXED);
            host.finish();
        }
        let has_returned = holds_within(TIME_LIMIT, || {
            hosts[0].run(50, 1, &[4096]);
            hosts[0].finish();
            let (ordering, io) = sent_during(&node, || hosts[0].read_blocks(50, 1));
            ordering >= 50 * 4096 && io < 4096
        });
        assert!(has_returned, "lone commands still go through an I/O thread");
    }
    hosts.iter_mut().for_each(Host::check_all);
}

#[test]
fn small_reads_under_load_repair_damage_and_fill_the_cache() {
    let folder = tempfile::tempdir().unwrap();
    let pool = "cache_memory = \"64M\"".to_owned();
    let node = Node::start(
        folder.path(),
        NodeSettings { io_threads: Some(3), pool, ..NodeSettings::on_plain_files() },
    );
    let mut host = Host::connect(node.portals[0], &node.create_volume("data", "32M"), false);
    for region in 0..DEPTH {
        let data = host.noise.slice(region..region + REGION_BYTES);
        host.submit(region, region * REGION_BYTES..(region + 1) * REGION_BYTES, Some(data));
    }
    host.finish();
    let disk = std::fs::OpenOptions::new().write(true).open(node.disk_path(1)).unwrap();
    (2 << 20..120 << 20).step_by(61 * 4096).for_each(|offset| disk.write_all_at(b"damage", offset).unwrap());
    disk.sync_all().unwrap();
    host.load_until_io_threads_send(&node);
    host.read_blocks(20_000, DEPTH);
    assert!(holds_within(TIME_LIMIT, || node.metric("gemel_pool_repaired_blocks_total") > 0.0));
    assert!(
        holds_within(TIME_LIMIT, || node.metric("gemel_pool_cache_hit_bytes_total") > f64::from(16 << 20))
    );
    assert!(node.administer(&["pool", "show"]).contains("hit rate"));
    // What is overwritten is not served from the cache.
    host.run(500, DEPTH, MIXED);
    host.check_all();
}

#[test]
fn aborts_resets_and_lost_connections_under_load_leave_no_late_write() {
    use TaskManagementFunction::{AbortTask, AbortTaskSet, LogicalUnitReset, TargetWarmReset};
    let folder = tempfile::tempdir().unwrap();
    let node = start_node(folder.path(), String::new());
    let mut host = Host::connect(node.portals[0], &node.create_volume("data", "32M"), true);
    for function in [AbortTask, AbortTaskSet, LogicalUnitReset, TargetWarmReset] {
        host.load_until_io_threads_send(&node);
        host.run(50, DEPTH, MIXED);
        host.abort(function);
    }
    for is_closed_first in [true, false] {
        host.load_until_io_threads_send(&node);
        host.run(50, DEPTH, MIXED);
        if is_closed_first {
            host.session.stream.shutdown(std::net::Shutdown::Both).unwrap();
        }
        host.reconnect(node.portals[1]);
    }
    host.check_all();
}

#[test]
fn an_encrypted_pool_stops_cleanly_under_load_and_keeps_its_data() {
    let folder = tempfile::tempdir().unwrap();
    let key_file = folder.path().join("pool.key");
    let created = bounded(env!("CARGO_BIN_EXE_gemeld"), "30").args(["key", "new"]).arg(&key_file).output();
    assert!(created.unwrap().status.success());
    // On a busy machine, the commands in flight take longer than the default timeout.
    let (pool, iscsi) =
        (format!("key_file = {key_file:?}"), "[shutdown]\ndrain_timeout_ms = 10000".to_owned());
    let mut node = Node::start(
        folder.path(),
        NodeSettings { io_threads: Some(3), pool, iscsi, ..NodeSettings::default() },
    );
    let mut host = Host::connect(node.portals[0], &node.create_volume("data", "32M"), false);
    host.run(150, DEPTH, MIXED);
    host.load_until_io_threads_send(&node);
    host.run(50, DEPTH, MIXED);
    std::thread::scope(|scope| {
        let stopping = scope.spawn(|| node.stop());
        let asked = host.next_other_event();
        assert!(matches!(asked, Event::Asynchronous(AsynchronousEvent::LogoutRequested { .. })), "{asked:?}");
        host.session.connection.log_out();
        assert!(matches!(host.next_other_event(), Event::LoggedOut(_)));
        assert_eq!(stopping.join().unwrap(), Some(0));
    });
    node.restart();
    host.reconnect(node.portals[0]);
    // The map is in tables now, which the I/O threads search.
    for _ in 0..2 {
        host.load_until_io_threads_send(&node);
        host.read_blocks(1500, DEPTH);
        host.run(100, DEPTH, MIXED);
    }
    host.check_all();
}

#[test]
fn a_pair_loses_nothing_when_its_primary_is_killed_under_load() {
    let cluster = Cluster::start(ClusterSettings { io_threads: Some(2), ..ClusterSettings::default() });
    let target = cluster.create_volume("data", "32M", &["--primary", "a"]);
    cluster.wait_in_sync("a", "data");
    // Node b forwards the commands.
    let mut host = Host::connect(cluster.portal("b"), &target, true);
    host.run(150, DEPTH, MIXED);
    host.finish();
    host.reconnect(cluster.portal("a"));
    host.run(200, DEPTH, MIXED);
    cluster.wait_in_sync("a", "data");
    host.run(100, DEPTH, MIXED);
    cluster.kill("a");
    cluster.wait_until("node b serves", || cluster.volume("b", "data", "primary") == "b");
    host.reconnect(cluster.portal("b"));
    host.check_all();
    host.run(100, DEPTH, MIXED);
    host.finish();
}

fn start_node(folder: &std::path::Path, pool: String) -> Node {
    Node::start(folder, NodeSettings { io_threads: Some(3), pool, ..NodeSettings::default() })
}

/// The bytes that the ordering thread and the I/O threads pass to write calls during `work`.
fn sent_during(node: &Node, work: impl FnOnce()) -> (usize, usize) {
    let written_by = |names: &[&str]| -> usize {
        let threads = std::fs::read_dir(format!("/proc/{}/task", node.process_id())).unwrap();
        let written = threads.filter_map(|thread| {
            let read = |file| std::fs::read_to_string(thread.as_ref().ok()?.path().join(file)).ok();
            read("comm").filter(|name| names.contains(&name.trim()))?;
            read("io")?.lines().find_map(|line| line.strip_prefix("wchar: ")?.parse::<usize>().ok())
        });
        written.sum()
    };
    let written = || (written_by(&["data"]), written_by(&["io-0", "io-1", "io-2"]));
    let before = written();
    work();
    let after = written();
    (after.0 - before.0, after.1 - before.1)
}

/// A host that knows what its volume holds.
struct Host {
    session: Session,
    settings: LoginSettings,
    contents: Vec<u8>,
    /// The command in flight in each region.
    in_flight: [Option<InFlight>; DEPTH],
    /// Random bytes, of which each write takes a different part.
    noise: Bytes,
    random: u64,
}

struct InFlight {
    tag: InitiatorTaskTag,
    range: Range<usize>,
    /// `None` for a read.
    data: Option<Bytes>,
}

impl Host {
    fn connect(portal: SocketAddr, target: &str, has_digests: bool) -> Self {
        let digests = Digests { header: has_digests, data: has_digests };
        let settings =
            LoginSettings { digests, ..LoginSettings::normal("iqn.2026-11.io.gemel:host", target) };
        let session = Session::open(portal, settings.clone()).unwrap();
        assert_eq!(session.connection.parameters().digests, digests);
        let (contents, in_flight) = (vec![0; DEPTH * REGION_BYTES], Default::default());
        let mut host = Self { session, settings, contents, in_flight, noise: Bytes::new(), random: 1 };
        host.noise = (0..REGION_BYTES / 4).flat_map(|_| host.below(usize::MAX).to_le_bytes()).collect();
        host.execute(&read(0..SECTOR_BYTES));
        host
    }

    /// Starts `count` random reads and writes, `depth` at a time. The last ones stay in flight.
    fn run(&mut self, count: usize, depth: usize, sizes: &[usize]) {
        for _ in 0..count {
            let region = self.free_region(depth);
            let length = sizes[self.below(sizes.len())];
            let unit = length.min(4096);
            let start = region * REGION_BYTES + self.below((REGION_BYTES - length) / unit + 1) * unit;
            let from = self.below(self.noise.len() - length);
            let data = (self.below(2) == 0).then(|| self.noise.slice(from..from + length));
            self.submit(region, start..start + length, data);
        }
        self.session.flush().unwrap();
    }

    /// Reads and checks `count` blocks, `depth` at a time.
    fn read_blocks(&mut self, count: usize, depth: usize) {
        for _ in 0..count {
            let region = self.free_region(depth);
            let start = region * REGION_BYTES + self.below(REGION_BYTES / 4096) * 4096;
            self.submit(region, start..start + 4096, None);
        }
        self.finish();
    }

    /// Reads at full depth until the I/O threads send all of the data.
    fn load_until_io_threads_send(&mut self, node: &Node) {
        self.finish();
        let has_moved = holds_within(TIME_LIMIT, || {
            let (ordering, io) = sent_during(node, || self.read_blocks(200, DEPTH));
            // Waking another thread is a write of eight bytes.
            io >= 199 * 4096 && ordering < 4096
        });
        assert!(has_moved, "the ordering thread still sends data");
    }

    /// Sends a task management function, and waits until every command has ended or been aborted.
    fn abort(&mut self, function: TaskManagementFunction) {
        let newest = self.in_flight.iter().flatten().next_back().map(|command| command.tag);
        let referenced = newest.filter(|_| function == TaskManagementFunction::AbortTask);
        self.session.connection.manage_tasks(function, [0; 8], referenced);
        let Event::TaskManagement { result, .. } = self.next_other_event() else { panic!("no response") };
        let has_ended = referenced.is_some() && result == TaskManagementResult::TaskDoesNotExist;
        assert!(result == TaskManagementResult::Complete || has_ended, "{result:?}");
        // An ordered TEST UNIT READY ends after the commands that were not aborted.
        self.execute(&Command { attribute: TaskAttribute::Ordered, ..Command::new(&[0; 6]) });
        self.resolve_unanswered();
    }

    /// Replaces the session. The old socket is closed only after the login.
    fn reconnect(&mut self, portal: SocketAddr) {
        self.session = Session::open(portal, self.settings.clone()).unwrap();
        self.resolve_unanswered();
    }

    /// Each sector of an unanswered write holds the old or the new data, and must keep it from now on.
    fn resolve_unanswered(&mut self) {
        for InFlight { range, data, .. } in std::mem::take(&mut self.in_flight).into_iter().flatten() {
            let Some(new) = data else { continue };
            let found = self.execute(&read(range.clone())).data;
            let allowed = self.contents[range.clone()].chunks(SECTOR_BYTES).zip(new.chunks(SECTOR_BYTES));
            let mut sectors = found.chunks(SECTOR_BYTES).zip(allowed);
            assert!(sectors.all(|(found, (old, new))| found == old || found == new), "{range:?} is torn");
            self.contents[range].copy_from_slice(&found);
        }
    }

    fn check_all(&mut self) {
        self.finish();
        for start in (0..self.contents.len()).step_by(REGION_BYTES) {
            let range = start..start + REGION_BYTES;
            assert!(
                self.execute(&read(range.clone())).data == self.contents[range],
                "wrong data from {start} on"
            );
        }
    }

    /// Waits for all commands in flight.
    fn finish(&mut self) {
        while self.in_flight.iter().any(Option::is_some) {
            assert_eq!(self.next_event(), None);
        }
    }

    /// Repeats a command until it succeeds.
    fn execute(&mut self, command: &Command) -> Outcome {
        let mut last = Outcome::default();
        let has_succeeded = holds_within(Duration::from_secs(10), || {
            self.session.connection.submit(command.clone());
            let Event::Completed { outcome, .. } = self.next_other_event() else { panic!("no response") };
            last = outcome;
            last.is_good()
        });
        assert!(has_succeeded, "{last:?}");
        last
    }

    fn submit(&mut self, region: usize, range: Range<usize>, data: Option<Bytes>) {
        let (address, sectors) = ((range.start / SECTOR_BYTES) as u64, (range.len() / SECTOR_BYTES) as u32);
        let command =
            data.clone().map_or_else(|| read(range.clone()), |data| write_command(0, address, sectors, data));
        self.in_flight[region] = Some(InFlight { tag: self.session.connection.submit(command), range, data });
    }

    /// Waits until one of the first `depth` regions has no command in flight.
    fn free_region(&mut self, depth: usize) -> usize {
        loop {
            match self.in_flight[..depth].iter().position(Option::is_none) {
                Some(region) => return region,
                None => assert_eq!(self.next_event(), None),
            }
        }
    }

    fn next_other_event(&mut self) -> Event {
        loop {
            if let Some(event) = self.next_event() {
                return event;
            }
        }
    }

    /// Waits for an event. The end of a command in flight is checked, and any other event is returned.
    fn next_event(&mut self) -> Option<Event> {
        let event = self.session.next_event().unwrap();
        let Event::Completed { tag, outcome } = &event else { return Some(event) };
        let ended = self.in_flight.iter_mut().find_map(|slot| slot.take_if(|command| command.tag == *tag));
        let Some(InFlight { range, data, .. }) = ended else { return Some(event) };
        match data {
            _ if !outcome.is_good() => {
                let is_attention = outcome.sense_codes().is_some_and(|(key, _, _)| key == UNIT_ATTENTION);
                assert!(is_attention || matches!(outcome.status, BUSY | TASK_SET_FULL), "{outcome:?}");
            }
            Some(data) => self.contents[range].copy_from_slice(&data),
            None => assert!(outcome.data == self.contents[range.clone()], "wrong data in {range:?}"),
        }
        None
    }

    /// A pseudo-random number (xorshift64).
    fn below(&mut self, limit: usize) -> usize {
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        self.random as usize % limit
    }
}

fn read(range: Range<usize>) -> Command {
    read_command(
        0,
        (range.start / SECTOR_BYTES) as u64,
        (range.len() / SECTOR_BYTES) as u32,
        range.len() as u32,
    )
}
