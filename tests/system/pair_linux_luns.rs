//! A Linux host with 100 LUNs on two sessions, set up with the commands that the console shows. LUNs are added and removed
//! while it writes, through a failover.

use std::net::SocketAddr;
use std::time::Duration;

use crate::support::cluster::holds_within;
use crate::support::linux_host::LinuxHost;
use crate::support::pair::Pair;
use crate::support::service::wait_until;
use crate::support::web::Web;

const INITIATOR: &str = "iqn.1993-08.org.debian:01:host1";
const LUNS: usize = 100;

/// Signs in to the console of a new demo.
fn console(pair: &Pair) -> Web {
    let link = pair.demo.fact("sign in");
    let (site, key) = (link.split("/welcome").next().unwrap(), link.split("key=").nth(1).unwrap());
    let address: SocketAddr = site.trim_start_matches("https://").parse().unwrap();
    let mut web = Web::new(address, &pair.dir.join("a/state/console-ca.crt"));
    let password = "correct horse battery";
    web.post("/welcome", &[("user", "admin"), ("key", key), ("password", password), ("again", password)]);
    web
}

/// The blocks of commands that the console shows for a volume.
fn commands(web: &mut Web, volume: &str) -> Vec<String> {
    let page = web.get(&format!("/volumes/{volume}?connect=linux")).body;
    let blocks = page.split("<pre id=\"commands-").skip(1);
    let blocks = blocks.map(|block| block.split_once('>').unwrap().1.split_once("</pre>").unwrap().0);
    let entities = [("&lt;", "<"), ("&gt;", ">"), ("&quot;", "\""), ("&amp;", "&")];
    blocks
        .map(|block| {
            entities.iter().fold(block.to_owned(), |text, (entity, plain)| text.replace(entity, plain))
        })
        .collect()
}

/// Creates and maps a volume. Returns its device on the host.
fn add(pair: &Pair, node: &str, name: &str) -> String {
    pair.list(node, &["volume", "create", name, "--size", "4M"]);
    let allowed = pair.list(node, &["access", "allow", name, "host:host1", "--lun", "auto"]);
    format!("/dev/mapper/{}", allowed[0]["wwid"].as_str().unwrap())
}

/// The kernel's disks must be there at once. The emulated host's udev and multipath need seconds for each.
fn wait_for_paths(host: &mut LinuxHost, count: usize) {
    let disks = host.run("ls /sys/class/scsi_disk");
    assert_eq!(disks.split_whitespace().count(), count, "{disks}\n{}", host.kernel_log());
    let active =
        "udevadm settle -t 60 && multipathd show paths format '%t %T' | grep -c 'active *ready' || sleep 5";
    let are_there = || host.run(active).trim() == count.to_string();
    assert!(holds_within(Duration::from_secs(900), are_there), "{}", host.run("multipathd show paths"));
}

#[test]
#[ignore = "downloads a kernel and emulates a machine for minutes; make test-full runs it"]
fn a_linux_host_uses_a_hundred_luns_through_a_failover() {
    let mut host = LinuxHost::start();
    let pair = Pair::start();
    pair.list("a", &["volume", "delete", "demo", "--purge"]);
    let mut web = console(&pair);
    let key = web.form_key("/volumes");
    let form = [
        ("name", "first"),
        ("size_bytes", "4M"),
        ("initiator", INITIATOR),
        (gemel_console::visitor::FORM_KEY, &key),
    ];
    assert_eq!(web.post("/present", &form).status, 303);
    host.read_until("ready");
    host.put("/etc/iscsi/initiatorname.iscsi", &format!("InitiatorName={INITIATOR}"));
    // The host has no systemd.
    host.put(
        "/usr/bin/systemctl",
        "#!/bin/sh\nshift 2; for name; do pidof $name >/dev/null || { $name; sleep 3; }; done",
    );
    host.run("chmod +x /usr/bin/systemctl");
    // Otherwise udev probes a disk after each of the writes below, which come faster than an emulated processor can do that.
    host.run(
        "mkdir -p /etc/udev/rules.d; echo 'OPTIONS:=\"nowatch\"' >/etc/udev/rules.d/99-nowatch.rules
         udevadm control --reload",
    );
    let steps = commands(&mut web, "first");
    assert_eq!(steps.len(), 2);
    // Pasting them again does no harm.
    steps.iter().chain(&steps).for_each(|step| drop(host.run(&format!("exec 2>&1\n{step}"))));
    wait_for_paths(&mut host, 2);

    let mut devices = Vec::new();
    for number in 1..LUNS {
        devices.push(add(&pair, "a", &format!("v{number}")));
        if number == 2 {
            host.run(&commands(&mut web, "v1")[1]);
        }
    }
    // Not with the console's commands, whose `udevadm settle` waits only two minutes.
    host.run("iscsiadm -m session --rescan");
    wait_for_paths(&mut host, 2 * LUNS);
    assert_eq!(host.run("iscsiadm -m session | wc -l").trim(), "2");

    let removed = devices.remove(0);
    host.put("/tmp/devices", &devices.join("\n"));
    host.run(
        "(while [ ! -e /tmp/enough ]; do
             n=$((n + 1))
             for device in $(cat /tmp/devices); do
                 echo $n $device | dd of=$device bs=4k conv=sync,fsync oflag=direct 2>/tmp/error ||
                     { cat /proc/uptime /tmp/error; ls -l $device; dmesg | tail -n 40; } >>/tmp/failed
             done
             echo $n >/tmp/round
         done; touch /tmp/ended) >/dev/null 2>&1 &",
    );
    let next_round = |host: &mut LinuxHost| {
        host.run("rm -f /tmp/round; until [ -s /tmp/round ]; do sleep 1; done");
    };
    next_round(&mut host);
    pair.kill("a");
    next_round(&mut host);

    // While a node is down: one LUN goes as docs/manual/hosts.md says, and one is added.
    let map = removed.trim_start_matches("/dev/mapper/");
    host.run(&format!("paths=$(ls /sys/block/$(basename $(readlink -f {removed}))/slaves); echo $paths >/tmp/paths; multipath -f {map}"));
    pair.list("b", &["access", "deny", "v1", "host:host1"]);
    host.run("for path in $(cat /tmp/paths); do echo 1 >/sys/block/$path/device/delete; done");
    let late = add(&pair, "b", "late");
    pair.restart("a");
    wait_until("all are in sync", || {
        pair.list("b", &["volume", "list"]).iter().all(|volume| volume["state"] == "in-sync")
    });
    wait_for_paths(&mut host, 2 * (LUNS - 1));
    host.run("iscsiadm -m session --rescan");
    wait_for_paths(&mut host, 2 * LUNS);
    host.run(&format!("echo late | dd of={late} bs=4k conv=sync,fsync oflag=direct 2>&1"));
    pair.kill("b");
    next_round(&mut host);

    host.run("touch /tmp/enough; until [ -e /tmp/ended ]; do sleep 1; done; ! cat /tmp/failed 2>/dev/null");
    host.run(&format!(
        "first() {{ dd if=$1 bs=4k count=1 iflag=direct 2>/dev/null | head -n 1; }}
         for device in $(cat /tmp/devices); do [ \"$(first $device)\" = \"$(cat /tmp/round) $device\" ]; done
         [ $(first {late}) = late ]; ! dmesg | grep 'dev dm-'"
    ));
}
