//! The drill of docs/manual/disaster-recovery.md, in network namespaces: a pair replicates under load, loses both rooms, and is
//! rebuilt from the third site.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use serde_json::Value;

use crate::support::cluster::{Cluster, ClusterSettings, MEMBERS, NODES, Network};
use crate::support::host::{BLOCK_BYTES, Host};
use crate::support::node::target_name;
use crate::support::replication::noise;
use crate::support::rooms::Rooms;
use crate::support::service::{Service, wait_until};

const VOLUMES: [&str; 2] = ["db", "log"];
/// The blocks that are filled beforehand. Hosts write after them.
const FILLED: usize = 1024;
const BLOCKS: usize = 16_384;

/// Starts a pair and the third site, which shares the host's namespace with this thread, and pairs them.
fn start(third: &mut Service) -> Option<Cluster> {
    let rooms = Rooms::build_or_skip()?;
    rooms.host_namespace_switch()();
    let pair = Cluster::start_on(Network::Rooms(rooms), ClusterSettings::default());
    third.start();
    let addresses = NODES.map(|node| Rooms::addresses(node, "h").remove(0)).join(",");
    let token = third.json(&["remote", "token", "--name", "campus", "--address", &addresses]);
    pair.administer("a", &["remote", "add", "dr", token[0]["token"].as_str().unwrap()]);
    Some(pair)
}

fn ask(pair: &Cluster, node: &str, arguments: &[&str]) -> Value {
    let output = pair.gemel(node, arguments).stdout;
    serde_json::from_slice(output.split(|byte| *byte == b'\n').next().unwrap()).unwrap_or_default()
}

/// Requests a recovery point. Returns whether it has arrived.
fn request<'a>(pair: &'a Cluster, node: &'a str) -> impl Fn() -> bool + 'a {
    let number = ask(pair, node, &["replication", "run", "db"])["requests"].as_u64().unwrap();
    move || ask(pair, node, &["replication", "list"])["completed_requests"].as_u64() >= Some(number)
}

fn export(pair: &Cluster, third: &Service, volume: &str) -> Vec<u8> {
    let file = third.folder.path().join("export.raw");
    pair.administer("a", &["volume", "export", volume, file.to_str().unwrap()]);
    let contents = std::fs::read(&file).unwrap();
    std::fs::remove_file(file).unwrap();
    contents
}

/// Checks that the third site has one instant of the host's work. Returns the number of writes to the second volume.
fn check_instant(third: &Service) -> usize {
    let [db, log] = [0, 1].map(|index| {
        let contents = third.contents(VOLUMES[index]);
        let (filled, rest) = contents.split_at(FILLED * BLOCK_BYTES);
        assert!(filled == noise(index as u64, FILLED * BLOCK_BYTES));
        let is_stamped =
            |(number, block): &(usize, &[u8])| block[8..16] == ((FILLED + number) as u64 * 8).to_le_bytes();
        let written = rest.chunks(BLOCK_BYTES).enumerate().take_while(is_stamped).count();
        assert!(
            rest[written * BLOCK_BYTES..] == vec![0; rest.len() - written * BLOCK_BYTES],
            "a write is missing"
        );
        written
    });
    assert!(db == log || db == log + 1, "{db} and {log} writes are not one cut");
    log
}

#[test]
#[ignore = "takes a minute; make test-full runs it"]
fn a_pair_that_is_destroyed_under_load_is_rebuilt_from_the_third_site() {
    let mut third = Service::new(4);
    third.format();
    let Some(pair) = start(&mut third) else { return };
    let mut hosts = [0, 1].map(|index| {
        let target = pair.create_volume(VOLUMES[index], "64M", &["--primary", NODES[index]]);
        let file = third.folder.path().join("import.raw");
        std::fs::write(&file, noise(index as u64, FILLED * BLOCK_BYTES)).unwrap();
        std::fs::File::options().write(true).open(&file).unwrap().set_len(64 << 20).unwrap();
        let (file, volume) = (file.to_str().unwrap(), VOLUMES[index]);
        pair.administer("a", &["volume", "import", file, volume, "--confirm", volume]);
        Host::new("host", &target, NODES.map(|node| pair.portal(node)), FILLED as u64..BLOCKS as u64)
    });
    pair.administer("a", &["remote", "set", "dr", "--bandwidth", "2M"]);
    pair.administer("a", &["replication", "add", "db", "log", "--to", "dr", "--every", "1m"]);

    let (acknowledged, is_ending) = (AtomicUsize::new(0), AtomicBool::new(false));
    let promised = std::thread::scope(|scope| {
        scope.spawn(|| {
            for block in (0..BLOCKS - FILLED).take_while(|_| !is_ending.load(Ordering::Relaxed)) {
                hosts.iter_mut().for_each(|host| host.write(block, 1));
                acknowledged.store(block + 1, Ordering::Relaxed);
                std::thread::sleep(std::time::Duration::from_millis(10));
            }
        });
        wait_until("the first copy has begun", || {
            third
                .json(&["replication", "list"])
                .first()
                .is_some_and(|replication| replication["transfer"]["data_bytes"].as_u64() > Some(0))
        });
        // The other node takes the transfer over.
        pair.kill("a");
        pair.wait_until("node b serves", || pair.volume("b", "db", "primary") == "b");
        pair.wait_until("a recovery point has arrived", request(&pair, "b"));
        check_instant(&third);
        pair.spawn("a");
        VOLUMES.iter().for_each(|volume| pair.wait_in_sync("b", volume));
        pair.move_volume("db", "a");
        let promised = acknowledged.load(Ordering::Relaxed);
        pair.wait_until("a recovery point has arrived", request(&pair, "a"));
        pair.wait_until("the host has written more", || {
            acknowledged.load(Ordering::Relaxed) > promised + 200
        });
        pair.administer("a", &["remote", "set", "dr", "--bandwidth", "128K"]);
        let mut is_done = request(&pair, "a");
        wait_until("a transfer has begun", || {
            // Right after a scheduled transfer, the requested one may be too short to be seen.
            if is_done() {
                is_done = request(&pair, "a");
            }
            third.json(&["replication", "list"])[0]["transfer"]["data_bytes"].as_u64() > Some(0)
        });
        is_ending.store(true, Ordering::Relaxed);
        promised
    });
    MEMBERS.iter().for_each(|member| pair.kill(member));
    drop(pair);

    third.succeed(&["replication", "promote", "db", "--confirm", "db"]);
    third.succeed(&["access", "allow", "log", "*"]);
    // An export needs a snapshot, which waits for the incomplete transfer to be rolled back.
    wait_until("the volumes are reset", || {
        VOLUMES.iter().all(|volume| third.json(&["volume", "show", volume])[0]["rollback_percent"].is_null())
    });
    assert!(check_instant(&third) >= promised);
    let portal = SocketAddr::from(([127, 0, 0, 1], third.iscsi));
    let mut host = Host::new("host", &target_name("log"), [portal; 2], BLOCKS as u64 - 64..BLOCKS as u64);
    host.fill();
    drop(host);

    third.end("-TERM");
    let Some(pair) = start(&mut third) else { return };
    third.succeed(&["replication", "reverse", "db", "--wait"]);
    pair.administer("b", &["replication", "promote", "db", "--confirm", "db"]);
    pair.administer("b", &["replication", "reverse", "db"]);
    pair.wait_until("the third site follows again", request(&pair, "a"));
    for volume in VOLUMES {
        pair.wait_in_sync("a", volume);
        assert!(export(&pair, &third, volume) == third.contents(volume));
    }
    assert!(ask(&pair, "a", &["replication", "list"])["last_transfer"]["data_bytes"] == 0);
}
