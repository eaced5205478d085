//! What the Kubernetes driver and the Proxmox plugin wait for, with few volumes and with 1,000, and 50 disks at once.
//!
//! Build `gemel-csi` with the same profile first. With the argument `host`, an emulated Linux host attaches the 50 disks too.
//! With the argument `rehearsal`, it measures only the recovery rehearsal and the switch of 200 machines.

#![allow(clippy::unwrap_used)] // a failure here ends the benchmark

use std::process::Command;
use std::time::{Duration, Instant};

use futures::future::join_all;
use gemel_counterparts::ports;
use gemel_csi::proto::controller_client::ControllerClient;
use gemel_csi::proto::node_client::NodeClient;
use gemel_csi::proto::{Empty, Mode};
use gemel_harness::platform::{Platform, create, new_volume, output, publish, sources};
use gemel_harness::service::{self, Service};

const AT_ONCE: usize = 50;
const SAMPLES: usize = 9;
const MACHINES: usize = 200;

/// Prints the median time of the plugin's allocation, which runs under Proxmox's storage lock.
const ALLOCATE: &str = r#"
    use Time::HiRes 'time'; use PVE::Storage::Custom::GemelPlugin;
    ($PVE::Storage::Custom::Gemel::Array::PROGRAM, $PVE::Storage::Custom::Gemel::Array::SECRETS) = splice @ARGV, 0, 2;
    my ($plugin, @storage) = ('PVE::Storage::Custom::GemelPlugin', san => { 'gemel-api' => $ARGV[0], fingerprint => $ARGV[1] });
    $plugin->on_add_hook(@storage, password => $ARGV[2]);
    my @times = map { my $start = time; $plugin->alloc_image(@storage, 100, 'raw', undef, 1024); time - $start } 1 .. 9;
    print +(sort { $a <=> $b } @times)[4];
"#;

#[tokio::main(flavor = "current_thread")]
async fn main() {
    if std::env::args().any(|word| word == "rehearsal") {
        return rehearsal();
    }
    let platform = Platform::start(&[]);
    let ((_controller, channel), (_node, node)) = (platform.driver(None), platform.driver(Some("k1")));
    let node = NodeClient::new(node).node_get_info(Empty {}).await.unwrap().into_inner().node_id;
    let provide = async |number: usize| {
        let (controller, start) = (&mut ControllerClient::new(channel.clone()), Instant::now());
        let id = create(controller, new_volume(&format!("v{number}"), 64, None)).await;
        controller.controller_publish_volume(publish(&id, &node, Mode::SingleNodeWriter)).await.unwrap();
        start.elapsed().as_secs_f64()
    };
    println!(
        "{:>8}{:>24}{:>24}{:>24}",
        "volumes", "create and map, s", "50 of those at once, s", "Proxmox allocation, s"
    );
    let mut numbers = 0..;
    for present in [0, 1000] {
        while numbers.start < present {
            join_all(numbers.by_ref().take(10).map(&provide)).await;
        }
        let mut times = Vec::new();
        for number in numbers.by_ref().take(SAMPLES) {
            times.push(provide(number).await);
        }
        times.sort_by(f64::total_cmp);
        let together =
            join_all(numbers.by_ref().take(AT_ONCE).map(&provide)).await.into_iter().fold(0.0, f64::max);
        let mut perl = Command::new("/usr/bin/perl");
        perl.current_dir(sources()).args(["-Ideploy/proxmox", "-Itests/support/proxmox", "-e", ALLOCATE]);
        perl.arg(env!("CARGO_BIN_EXE_gemel")).arg(&platform.pair.dir);
        perl.args([&platform.api, &platform.fingerprint, &platform.token]);
        let allocation: f64 = output(perl).parse().unwrap();
        println!("{present:>8}{:>24.2}{together:>24.2}{allocation:>24.2}", times[SAMPLES / 2]);
    }
    #[cfg(target_arch = "x86_64")]
    if std::env::args().any(|word| word == "host") {
        let ((mut host, _), start) = (platform.host("host", |_| {}), Instant::now());
        host.run(&format!(
            "for n in $(seq {AT_ONCE}); do (gemel initiator attach --guest --timeout 1800 v$n; echo $? >>/tmp/codes) >>/tmp/log 2>&1 & done"
        ));
        let mut ended = 0;
        while ended < AT_ONCE {
            ended = host.run("sleep 10; cat /tmp/codes 2>/dev/null | wc -l").trim().parse().unwrap();
            println!("{ended} have ended");
        }
        host.run("cat /tmp/log; ! grep -v '^0$' /tmp/codes");
        println!(
            "the emulated host attached {AT_ONCE} disks at once in {:.0?}, without an error",
            start.elapsed()
        );
    }
}

/// Replicates machines of two disks from one node to another, and rehearses their recovery there.
fn rehearsal() {
    let (campus, mut third) = (Service::serving(), Service::new(4));
    third.extra = format!("[replication]\nlisten = [\"127.0.0.1:{}\"]\n", ports::free_port());
    third.configure();
    third.format();
    third.start();
    let token = run(&third, "remote token --address localhost");
    run(&campus, &format!("remote add dr {}", token["token"].as_str().unwrap()));
    for disk in 0..2 * MACHINES {
        run(
            &campus,
            &format!("volume create disk-{disk} --size 1M --label platform=pve --label vm={}", disk / 2),
        );
    }
    let data = vec![7; 1 << 20];
    campus.fill("disk-0", &data);
    run(&campus, "policy add far --replicate-to dr --group-by vm");
    run(&campus, "policy attach far --label platform=pve");
    let start = Instant::now();
    loop {
        let plan = run(&third, "replication promote --label platform=pve --dry-run");
        if plan["machines"].as_array().unwrap().len() == MACHINES && plan["missing_disks"] == 0 {
            break;
        }
        assert!(
            start.elapsed() < Duration::from_secs(900),
            "{} disks have not arrived",
            plan["missing_disks"]
        );
        std::thread::sleep(Duration::from_secs(2));
    }
    println!("{MACHINES} machines of two disks were replicated in {:.1?}", start.elapsed());
    let start = Instant::now();
    assert_eq!(run(&third, "replication rehearse --label platform=pve")["clones"], 2 * MACHINES);
    let elapsed = start.elapsed();
    println!("their rehearsal took {elapsed:.1?}");
    assert!(third.contents("disk-0") == data);
    let start = Instant::now();
    assert_eq!(
        run(&third, "replication rehearse --label platform=pve --end")["deleted_clones"],
        2 * MACHINES
    );
    println!("ending it took {:.1?}", start.elapsed());
    assert!(elapsed < Duration::from_secs(60), "a rehearsal must take under a minute");
    for (old, new, [to, from]) in [(&campus, &third, ["dr", "test"]), (&third, &campus, ["test", "dr"])] {
        let start = Instant::now();
        run(old, &format!("replication switch --label platform=pve --to {to}"));
        run(new, &format!("replication switch --label platform=pve --from {from} --wait"));
        run(old, "job wait switch:platform=pve");
        let downtime = Duration::from_millis(phase_ms(new, "reversing") - phase_ms(old, "stopping"));
        println!(
            "the switch to {to} took {:.1?}; the machines were without their disks for {downtime:.1?}",
            start.elapsed()
        );
        assert!(new.contents("disk-0") == data);
    }
}

/// When a node's switch has entered a phase.
fn phase_ms(node: &Service, phase: &str) -> u64 {
    let events = node.json(&["event", "list", "--kind", "site-switch"]);
    let event = events.iter().rfind(|event| event["evidence"].to_string().contains(phase)).unwrap();
    event["time_ms"].as_u64().unwrap()
}

/// The first line of a command's JSON, without the time limit of the tests.
fn run(node: &Service, command: &str) -> serde_json::Value {
    let answer = node.gemel_command(&["--json"]).args(command.split(' ')).output().unwrap();
    assert!(answer.status.success(), "{command}: {}", service::errors(&answer));
    serde_json::from_str(String::from_utf8_lossy(&answer.stdout).lines().next().unwrap_or("null")).unwrap()
}
