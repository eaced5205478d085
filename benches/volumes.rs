//! How management and failover scale from 400 to 4,000 mirrored volumes, and what sharing one session costs 16 LUNs.
//!
//! `cargo bench --bench volumes -- FEW MANY` takes other numbers. Every volume has data, a snapshot and a LUN.

#![allow(clippy::unwrap_used)] // a failure here ends the benchmark

use std::time::{Duration, Instant};

use gemel_counterparts::initiator::{Session, read_command, write_command};
use gemel_counterparts::ports;
use gemel_harness::cluster::{Cluster, ClusterSettings, holds_within};
use gemel_iscsi::initiator::{Command, Event, LoginSettings};
use gemel_rpc::management::management_client::ManagementClient;
use gemel_rpc::management::*;
use gemel_scsi::target::lun_field;
use tokio::runtime::Runtime;
use tonic::transport::{Channel, Endpoint};

/// Volumes for each host.
const LUNS: usize = 500;
const TIMEOUT: Duration = Duration::from_secs(600);

struct Site {
    cluster: Cluster,
    runtime: Runtime,
    /// Of node b, which is never stopped.
    client: ManagementClient<Channel>,
    console: u16,
    count: usize,
    /// The median times of the last hundred creations, snapshots and mappings.
    changes: [f64; 3],
}

fn main() {
    let numbers: Vec<usize> = std::env::args().filter_map(|word| word.parse().ok()).collect();
    let counts = <[usize; 2]>::try_from(numbers).unwrap_or([400, 4000]);
    let mut site = Site::start();
    let [few, many] = counts.map(|count| {
        site.grow(count);
        site.measure()
    });
    println!("{:<28}{:>10}{:>10}{:>8}", "volumes", counts[0], counts[1], "ratio");
    for ((what, few), (_, many)) in few.into_iter().zip(many) {
        println!("{what:<28}{few:>10.1}{many:>10.1}{:>8.1}", many / few);
    }
    println!("4 KiB reads over 16 LUNs of one session, to one volume's own target: {:.2}", site.lun_ratio());
}

impl Site {
    fn start() -> Self {
        let cluster =
            Cluster::start(ClusterSettings { disk_bytes: 1 << 30, ..ClusterSettings::on_plain_files() });
        let console = ports::free_port();
        cluster.stop("b");
        cluster.reconfigure("b", "listen = []", &format!("listen = [\"127.0.0.1:{console}\"]"));
        cluster.spawn("b");
        cluster.wait_until("it is healthy", || cluster.gemel("b", &["status"]).status.success());
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let socket = format!("unix:{}", cluster.state_directory("b").with_file_name("gemeld.sock").display());
        let client =
            gemel_rpc::client(runtime.block_on(Endpoint::from_shared(socket).unwrap().connect()).unwrap());
        Self { cluster, runtime, client, console, count: 0, changes: [0.0; 3] }
    }

    fn grow(&mut self, count: usize) {
        let (mut times, client) = ([const { Vec::new() }; 3], &mut self.client);
        for number in self.count..count {
            let (volume, host) = (volume_name(number), format!("h{}", number / LUNS));
            if number % LUNS == 0 {
                self.cluster.administer("b", &["host", "add", &host, &initiator(number / LUNS)]);
                eprintln!("{number} volumes");
            }
            let create = CreateVolumeRequest {
                name: volume.clone(),
                size_bytes: 1 << 30,
                primary: "a".into(),
                ..Default::default()
            };
            let snapshot = CreateSnapshotRequest { volume: volume.clone(), ..Default::default() };
            let map = AllowAccessRequest {
                volume,
                initiator: format!("host:{host}"),
                lun: "auto".into(),
                ..Default::default()
            };
            times[0]
                .push(milliseconds(|| drop(self.runtime.block_on(client.create_volume(create)).unwrap())));
            times[1].push(milliseconds(|| {
                drop(self.runtime.block_on(client.create_snapshot(snapshot)).unwrap())
            }));
            times[2].push(milliseconds(|| drop(self.runtime.block_on(client.allow_access(map)).unwrap())));
        }
        self.changes = times.map(|times| median(times.into_iter().rev().take(100)));
        for host in 0..count.div_ceil(LUNS) {
            let mut session = self.session("a", host);
            (0..LUNS.min(count - host * LUNS)).for_each(|lun| write(&mut session, lun as u16, 1));
        }
        self.count = count;
    }

    fn measure(&mut self) -> Vec<(&'static str, f64)> {
        let (cluster, runtime, mut client) = (&self.cluster, &self.runtime, self.client.clone());
        let status = median((0..9).map(|_| {
            milliseconds(|| drop(runtime.block_on(client.get_status(GetStatusRequest {})).unwrap()))
        }));
        let mut volumes = || {
            runtime.block_on(client.list_volumes(ListVolumesRequest::default())).unwrap().into_inner().volumes
        };
        let list = median((0..9).map(|_| milliseconds(|| drop(volumes()))));
        let mut all_are = |is_wanted: &dyn Fn(&Volume) -> bool| {
            let holds = || {
                std::thread::sleep(Duration::from_millis(200));
                volumes().iter().all(is_wanted)
            };
            assert!(holds_within(TIMEOUT, holds));
        };
        let memory = cluster.memory_bytes("a") as f64 / f64::from(1 << 20);
        // The last volume is the last to fail over.
        let mut session = self.session("b", (self.count - 1) / LUNS);
        write(&mut session, ((self.count - 1) % LUNS) as u16, 1);
        let pause = milliseconds(|| {
            cluster.kill("a");
            write(&mut session, ((self.count - 1) % LUNS) as u16, 1);
        });
        all_are(&|volume| volume.primary == "b");
        let restart = milliseconds(|| {
            cluster.spawn("a");
            all_are(&|volume| volume.state() == VolumeState::InSync);
        });
        let [full, compact] =
            ["", "?compact"].map(|query| self.metrics_bytes(query) as f64 / f64::from(1 << 20));
        for on in [true, false] {
            let _ =
                runtime.block_on(self.client.set_maintenance(SetMaintenanceRequest { node: "b".into(), on }));
            all_are(&|volume| volume.primary == "a");
        }
        let [create, snapshot, mapping] = self.changes;
        vec![
            ("create, ms", create),
            ("snapshot, ms", snapshot),
            ("mapping, ms", mapping),
            ("status, ms", status),
            ("list, ms", list),
            ("restart to in sync, ms", restart),
            ("memory of the primary, MiB", memory),
            ("pause at a failover, ms", pause),
            ("/metrics, MiB", full),
            ("/metrics?compact, MiB", compact),
        ]
    }

    /// The median of five pairs of runs, at depth 32.
    fn lun_ratio(&self) -> f64 {
        let target = self.cluster.create_volume("own", "1G", &["--primary", "a"]);
        let mut own =
            Session::open(self.cluster.portal("a"), LoginSettings::normal(&initiator(99), &target)).unwrap();
        let mut shared = self.session("a", 0);
        write(&mut own, 0, 256);
        (0..16).for_each(|lun| write(&mut shared, lun, 256));
        median((0..5).map(|_| reads(&mut shared, 16) / reads(&mut own, 1)))
    }

    fn session(&self, node: &str, host: usize) -> Session {
        let first = ListAccessRequest { volume: volume_name(host * LUNS) };
        let listed = self.runtime.block_on(self.client.clone().list_access(first)).unwrap();
        let target = listed.into_inner().entries.remove(0).target;
        Session::open(self.cluster.portal(node), LoginSettings::normal(&initiator(host), &target)).unwrap()
    }

    fn metrics_bytes(&self, query: &str) -> usize {
        let console =
            gemel_counterparts::http::Http::plain(([127, 0, 0, 1], self.console), Duration::from_secs(60));
        let page = console.get(&format!("/metrics{query}")).unwrap();
        assert_eq!(page.status, 200, "{}", page.body);
        page.body.len()
    }
}

fn volume_name(number: usize) -> String {
    format!("pvc-{number:036}")
}

fn initiator(host: usize) -> String {
    format!("iqn.2026-01.org:h{host}")
}

/// Writes the first blocks of a LUN, and repeats that as a host would.
fn write(session: &mut Session, lun: u16, blocks: u32) {
    let command = Command {
        lun: lun_field(lun),
        ..write_command(0, 0, blocks * 8, vec![7; blocks as usize * 4096].into())
    };
    assert!(holds_within(TIMEOUT, || session.execute(command.clone()).unwrap().is_good()));
}

/// The number of 4 KiB reads in two seconds, spread over the first `luns`.
fn reads(session: &mut Session, luns: u64) -> f64 {
    let (began, mut sent, mut done) = (Instant::now(), 0, 0);
    while done < sent || began.elapsed() < Duration::from_secs(2) {
        while sent - done < 32 && began.elapsed() < Duration::from_secs(2) {
            session.connection.submit(read_command((sent % luns) as u8, sent * 37 % 256 * 8, 8, 4096));
            sent += 1;
        }
        if done < sent
            && let Event::Completed { outcome, .. } = session.next_event().unwrap()
        {
            assert!(outcome.is_good(), "{outcome:?}");
            done += 1;
        }
    }
    done as f64
}

fn milliseconds(work: impl FnOnce()) -> f64 {
    let began = Instant::now();
    work();
    began.elapsed().as_secs_f64() * 1000.0
}

fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}
