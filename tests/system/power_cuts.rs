//! Power cuts under the real daemon and a real kernel. The daemon runs in a virtual machine, on disks that forget what
//! was neither flushed nor written with FUA. Its state directory is in the machine's memory, and survives the cuts.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use gemel_iscsi::initiator::LoginSettings;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use crate::support::cluster::holds_within;
use crate::support::initiator::{Session, read_command, write_command};
use crate::support::linux_host::LinuxHost;
use crate::support::node::target_name;
use crate::support::ports::free_port;
use crate::support::volatile_disks::{Cache, Counts, VolatileDisks};

const WRITERS: usize = 3;
/// Blocks of 4 KiB that each writer has to itself.
const BLOCKS: usize = 512;

#[test]
#[ignore = "takes minutes; make test-full runs it"]
fn no_acknowledged_write_is_lost_with_any_kind_of_cache() {
    let mut site = Site::start();
    for (engine, io_threads) in [("io_uring", 1), ("threads", 1), ("io_uring", 3), ("threads", 3)] {
        for cache in [Cache::ForcedUnitAccess, Cache::WriteBack, Cache::ForcedUnitAccess, Cache::WriteThrough]
        {
            site.power_on(cache, engine, io_threads);
            assert_eq!(site.lost_blocks(), 0);
            let counts = site.write_and_cut_power();
            println!("{engine}, {io_threads} I/O threads, {cache:?}: {counts:?}");
            assert!(counts.cached_writes > 0);
            assert_eq!(counts.forced_writes > 0, cache == Cache::ForcedUnitAccess);
            assert_eq!(counts.flushes > 0, cache != Cache::WriteThrough);
        }
    }
    site.power_on(Cache::WriteBack, "io_uring", 1);
    assert_eq!(site.lost_blocks(), 0);
}

#[test]
#[ignore = "takes a minute; make test-full runs it"]
fn the_cuts_do_lose_writes_on_disks_that_conceal_their_cache() {
    let mut site = Site::start();
    site.power_on(Cache::Concealed, "io_uring", 1);
    site.write_and_cut_power();
    site.connect_disks(Cache::WriteBack, "io_uring", 1);
    // The state directory shows the node that its disks went back in time.
    site.machine.run("gemeld --config /tmp/gemeld.toml accept-pool --confirm test/a");
    site.start_daemon();
    assert!(site.lost_blocks() > 0);
}

struct Site {
    machine: LinuxHost,
    disks: VolatileDisks,
    portal: SocketAddr,
    random: ChaCha8Rng,
    /// By writer and block, the stamps that the block may hold.
    stamps: Vec<Vec<Vec<u64>>>,
}

impl Site {
    /// A formatted pool with a volume, without power.
    fn start() -> Self {
        let (seed, port) = (gemel_test_support::seed_offset(), free_port());
        let mut site = Self {
            machine: LinuxHost::serving(port, &[env!("CARGO_BIN_EXE_gemeld"), env!("CARGO_BIN_EXE_gemel")]),
            disks: VolatileDisks::new(4, 64 << 20, seed),
            portal: SocketAddr::from(([127, 0, 0, 1], port)),
            random: ChaCha8Rng::seed_from_u64(seed),
            stamps: vec![vec![vec![0]; BLOCKS]; WRITERS],
        };
        site.machine.read_until("ready");
        site.connect_disks(Cache::WriteBack, "io_uring", 1);
        site.machine.run("gemeld --config /tmp/gemeld.toml format");
        site.start_daemon();
        site.machine.run(&format!("{GEMEL} volume create data --size 8M\n{GEMEL} access allow data '*'"));
        site.disks.cut_power();
        site.kill_daemon();
        site
    }

    fn power_on(&mut self, cache: Cache, engine: &str, io_threads: usize) {
        self.connect_disks(cache, engine, io_threads);
        self.start_daemon();
    }

    fn connect_disks(&mut self, cache: Cache, engine: &str, io_threads: usize) {
        self.disks.restore_power(cache);
        let port = self.disks.port;
        self.machine.run(&format!(
            "for disk in 0 1 2 3; do nbd-client -nonetlink -no-optgo -N $disk 127.0.0.1 {port} /dev/nbd$disk; done
             for disk in 0 1 2 3; do until [ $(cat /sys/block/nbd$disk/size) != 0 ]; do sleep 0.1; done; done
             : >/tmp/gemeld.toml"
        ));
        let configuration = format!(
            "io_threads = {io_threads}\nnode = \"a\"\ncluster = \"test\"\nstate_dir = \"/tmp/state\"\n[pool]\n\
             disks = [\"/dev/nbd0\", \"/dev/nbd1\", \"/dev/nbd2\", \"/dev/nbd3\"]\nengine = \"{engine}\"\n\
             [iscsi]\nportals = [\"10.0.2.15:3260\"]\n[management]\nsocket = \"/tmp/gemeld.sock\"\n[console]\nlisten = []"
        );
        self.machine.put("/tmp/gemeld.toml", &configuration);
    }

    fn start_daemon(&mut self) {
        self.machine.run(&format!(
            "gemeld --config /tmp/gemeld.toml >/tmp/log 2>&1 &
             echo $! >/tmp/pid
             until {GEMEL} volume list >/dev/null 2>&1; do kill -0 $! || {{ cat /tmp/log; false; }}; sleep 0.5; done"
        ));
    }

    /// The daemon is killed while its disks are silent, so it learns nothing of the cut.
    fn kill_daemon(&mut self) {
        self.machine.run("kill -9 $(cat /tmp/pid)");
        self.disks.disconnect();
        self.machine.run(
            "while pidof gemeld nbd-client || ls /sys/block/nbd*/pid; do sleep 0.2; done >/dev/null 2>&1",
        );
    }

    /// Writes small and large runs on several connections, and cuts the power in the middle of that.
    fn write_and_cut_power(&mut self) -> Counts {
        let (acknowledged, enough) = (AtomicUsize::new(0), self.random.random_range(60..200));
        let mut stamps = std::mem::take(&mut self.stamps);
        let counts = std::thread::scope(|scope| {
            for (writer, stamps) in stamps.iter_mut().enumerate() {
                let (mut session, acknowledged) = (self.session(writer), &acknowledged);
                let mut random = ChaCha8Rng::seed_from_u64(self.random.random());
                scope.spawn(move || {
                    loop {
                        let (count, stamp) = ([1, 1, 2, 8, 192][random.random_range(0..5)], random.random());
                        let first = random.random_range(0..=BLOCKS - count);
                        let written = &mut stamps[first..first + count];
                        written.iter_mut().for_each(|stamps| stamps.push(stamp));
                        let data = Bytes::from(u64::to_le_bytes(stamp).repeat(count * 512));
                        let sector = (writer * BLOCKS + first) as u64 * 8;
                        match session.execute(write_command(0, sector, count as u32 * 8, data)) {
                            Ok(outcome) if outcome.is_good() => written.fill(vec![stamp]),
                            Ok(_) => continue,
                            Err(_) => return,
                        }
                        acknowledged.fetch_add(1, Ordering::Relaxed);
                    }
                });
            }
            let has_written =
                holds_within(Duration::from_secs(240), || acknowledged.load(Ordering::Relaxed) >= enough);
            let counts = self.disks.cut_power();
            self.kill_daemon();
            assert!(has_written, "{}", self.machine.run("cat /tmp/log"));
            counts
        });
        self.stamps = stamps;
        counts
    }

    /// The blocks that are unreadable, or hold neither their last acknowledged write nor a later one.
    fn lost_blocks(&mut self) -> usize {
        let (mut session, mut lost) = (self.session(WRITERS), 0);
        for (number, run) in self.stamps.iter_mut().flat_map(|stamps| stamps.chunks_mut(64)).enumerate() {
            let read = || read_command(0, number as u64 * 512, 512, 64 << 12);
            let mut outcome = session.execute(read()).unwrap();
            if matches!(outcome.sense_codes(), Some((UNIT_ATTENTION, ..))) {
                outcome = session.execute(read()).unwrap();
            }
            if !outcome.is_good() {
                lost += run.len();
                continue;
            }
            for (stamps, data) in run.iter_mut().zip(outcome.data.chunks(4096)) {
                stamps.retain(|stamp| data == stamp.to_le_bytes().repeat(512));
                lost += usize::from(stamps.is_empty());
            }
        }
        lost
    }

    fn session(&self, host: usize) -> Session {
        let settings =
            LoginSettings::normal(&format!("iqn.2026-11.io.gemel:host-{host}"), &target_name("data"));
        let mut session = None;
        holds_within(Duration::from_secs(60), || {
            session = Session::open(self.portal, settings.clone()).ok();
            session.is_some()
        });
        session.expect("the host can log in")
    }
}

const GEMEL: &str = "gemel --cluster unix:/tmp/gemeld.sock";
const UNIT_ATTENTION: u8 = 6;
