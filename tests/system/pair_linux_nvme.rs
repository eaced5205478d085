//! Linux hosts with NVMe/TCP, configured as in docs/manual/hosts.md. They are virtual machines with Debian's kernel.

use crate::support::cluster::{Cluster, ClusterSettings, NODES, Network, other};
use crate::support::linux_host::LinuxHost;
use crate::support::rooms::Rooms;

const VOLUME: &str = "vm";
const BOTH_PATHS: &str = "until [ $(cat /sys/class/nvme/*/nvme*c*n1/ana_state 2>/dev/null | sort | xargs | tr ' ' _) = non-optimized_optimized ] &&
     ! grep -q -v live /sys/class/nvme/*/state; do sleep 1; done";

fn start() -> Option<Cluster> {
    let rooms = Rooms::build_or_skip()?;
    rooms.host_namespace_switch()();
    let sections = "[nvme]\nportals = [\"0.0.0.0:4420\"]\n".to_owned();
    let cluster =
        Cluster::start_on(Network::Rooms(rooms), ClusterSettings { sections, ..Default::default() });
    cluster.administer("a", &["volume", "create", VOLUME, "--size", "128M", "--primary", "a"]);
    Some(cluster)
}

/// Starts a host that has the volume as /volume. `options` prepares it, and returns further options for its connections.
fn connect(cluster: &Cluster, name: &str, options: impl FnOnce(&mut LinuxHost) -> String) -> LinuxHost {
    let mut host = register(LinuxHost::start(), cluster, name);
    let (guide, options) = (include_str!("../../docs/manual/hosts.md"), options(&mut host));
    let timeouts = guide.split('`').find(|part| part.starts_with("--keep-alive-tmo=")).unwrap();
    for node in NODES {
        let line = format!("--transport=tcp --traddr={} --trsvcid=4420 {timeouts}", Rooms::portal(node));
        host.put("/etc/nvme/discovery.conf", &format!("{line} {options}"));
    }
    host.run(&format!(
        "nvme connect-all; {BOTH_PATHS}; udevadm settle; ln -s /dev/disk/by-id/nvme-eui.* /volume"
    ));
    host
}

fn register(mut host: LinuxHost, cluster: &Cluster, name: &str) -> LinuxHost {
    host.read_until("ready");
    let nqn = host.run(
        "ip route add 10.77.0.0/16 via 10.0.2.2; cat /proc/sys/kernel/random/uuid >/etc/nvme/hostid
         echo nqn.2014-08.org.nvmexpress:uuid:$(cat /etc/nvme/hostid) | tee /etc/nvme/hostnqn",
    );
    cluster.administer("a", &["host", "add", name, nqn.trim()]);
    cluster.administer("a", &["access", "allow", VOLUME, &format!("host:{name}"), "--lun", "auto"]);
    host
}

#[test]
#[ignore = "emulates a machine; make test-full runs it"]
fn connect_fails_without_the_key_and_succeeds_with_it() {
    let Some(cluster) = start() else { return };
    let program = std::path::PathBuf::from(crate::support::programs::gemel());
    let host = &mut register(LinuxHost::with_programs(&[program.to_str().unwrap()]), &cluster, "host1");
    // The acceptance test has a real systemd, and a kernel without NVMe authentication.
    host.run("mkdir -p /run/systemd/system; echo '#!/bin/sh' >/bin/systemctl; chmod +x /bin/systemctl; head -c 1 /dev/random >/dev/null");
    set_new_key(&cluster, host);
    let connect =
        format!("gemel initiator connect --protocol nvme {} {} 2>&1", Rooms::portal("a"), Rooms::portal("b"));
    assert!(host.run(&format!("mv /etc/nvme/config.json /tmp; ! {connect}")).contains("cannot log in"));
    host.run(&format!("mv /tmp/config.json /etc/nvme; {connect}; {BOTH_PATHS}; gemel initiator check"));
}

/// Gives host1 a new key, in the cluster and in its configuration file.
fn set_new_key(cluster: &Cluster, host: &mut LinuxHost) -> String {
    let key = host.run("nvme gen-dhchap-key -m 3");
    let file = cluster.state_directory("a").with_file_name("key");
    std::fs::write(&file, &key).unwrap();
    cluster
        .administer("a", &["access", "chap", "set", "host:host1", "--secret-file", file.to_str().unwrap()]);
    let [name, id] = ["hostnqn", "hostid"].map(|file| host.run(&format!("cat /etc/nvme/{file}")));
    let settings =
        serde_json::json!([{"hostnqn": name.trim(), "hostid": id.trim(), "dhchap_key": key.trim()}]);
    host.run("rm -f /etc/nvme/config.json");
    host.put("/etc/nvme/config.json", &settings.to_string());
    key.trim().to_owned()
}

/// Waits for ten more files, and returns the longest time between two since the last call.
fn write_more(host: &mut LinuxHost) -> f64 {
    let times = host.run(
        "enough=$(($(wc -l </tmp/written) + 10)); until [ $(wc -l </tmp/written) -ge $enough ]; do sleep 1; done
         tail -n +$(cat /tmp/seen) /tmp/times | cut -d ' ' -f 1; wc -l </tmp/times >/tmp/seen",
    );
    let times: Vec<f64> = times.lines().map(|line| line.parse().unwrap()).collect();
    times.windows(2).map(|pair| pair[1] - pair[0]).fold(0.0, f64::max)
}

#[test]
#[ignore = "emulates a machine for minutes; make test-full runs it"]
fn a_linux_host_loses_nothing_over_nvme() {
    let Some(cluster) = start() else { return };
    let host = &mut connect(&cluster, "host1", |host| {
        // An emulated machine has no random numbers until something waits for them.
        host.run("head -c 1 /dev/random >/dev/null");
        set_new_key(&cluster, host);
        "--hdr-digest --data-digest".to_owned()
    });
    let used_bytes =
        || cluster.try_ask("a", &["volume", "show", VOLUME]).unwrap()["used_bytes"].as_u64().unwrap();
    host.run("mkfs.ext4 -q /volume; mount /volume /mnt");
    let empty = used_bytes();
    host.run("yes | head -c 8m >/mnt/large; sync");
    assert!(used_bytes() >= empty + (8 << 20));
    host.run("rm /mnt/large; sync; fstrim /mnt");
    cluster.wait_until("the space is freed", || used_bytes() < empty + (2 << 20));
    cluster.administer("a", &["volume", "resize", VOLUME, "--size", "256M"]);
    host.run(
        "until [ $(blockdev --getsize64 /volume) = 268435456 ]; do sleep 1; done; resize2fs /volume 2>&1",
    );

    // A second namespace appears by itself. Each of its blocks is stamped with the number of a file.
    cluster.administer("a", &["volume", "create", "stamps", "--size", "64M", "--primary", "a"]);
    cluster.administer("a", &["access", "allow", "stamps", "host:host1", "--lun", "auto"]);
    host.run(
        "until [ -b /dev/nvme*n2 ]; do sleep 1; done; ln -s /dev/nvme*n2 /stamps; touch /tmp/written; echo 1 >/tmp/seen
         (while [ ! -e /tmp/enough ]; do
             n=$((n + 1)); yes $n | head -c 8192 >/tmp/data; dd if=/tmp/data of=/mnt/$n conv=fsync || break
             dd if=/tmp/data of=/stamps bs=8k seek=$n oflag=direct || break; echo $n >>/tmp/written; cat /proc/uptime >>/tmp/times
         done; touch /tmp/ended) >/dev/null 2>&1 &",
    );
    // The key changes under load. Every reconnection below needs the new one.
    let key = set_new_key(&cluster, host);
    write_more(host);
    host.run(&format!(
        "for path in /sys/class/nvme/*; do [ $(cat $path/cntrltype) != io ] || echo {key} >$path/dhchap_secret; done"
    ));
    cluster.wait_until("the former key is revoked", || {
        // The node that confirms last reports it.
        let events = NODES.map(|node| cluster.gemel(node, &["event", "list", "--json"]).stdout).concat();
        String::from_utf8_lossy(&events).contains("chap-cleared")
    });
    write_more(host);
    host.run("! dmesg | grep -e 'authentication failed' -e 'error recovery'");
    let mut survive = |what: &str, begin: &dyn Fn(), end: &dyn Fn()| {
        write_more(host);
        begin();
        println!("{what}: the host waited {:.1} s", write_more(host));
        end();
        [VOLUME, "stamps"].iter().for_each(|volume| cluster.wait_in_sync("b", volume));
        [VOLUME, "stamps"].iter().for_each(|volume| cluster.move_volume(volume, "a"));
        host.run(BOTH_PATHS);
    };
    let rooms = cluster.rooms();
    let cut = |members: &[&str]| members.iter().for_each(|member| rooms.cut("a", member));
    let restore = |members: &[&str]| members.iter().for_each(|member| rooms.restore("a", member));
    survive("a planned move", &|| cluster.move_volume(VOLUME, "b"), &|| {});
    survive("an isolated primary", &|| cut(&["b", "w"]), &|| restore(&["b", "w"]));
    for _ in 0..3 {
        let lose_power = || (cut(&["h", "b", "w"]), cluster.kill("a")).1;
        survive("a power loss", &lose_power, &|| (restore(&["h", "b", "w"]), cluster.spawn("a")).1);
    }
    for victim in NODES {
        let restart = || (cluster.spawn(victim), cluster.wait_in_sync(other(victim), VOLUME)).1;
        survive(&format!("node {victim} killed"), &|| cluster.kill(victim), &restart);
    }
    // Linux does not repeat a read-ahead (flags 0x80700) on the other path, but reads the block again when it is needed. udev
    // causes one after each stamp, and some are on their way when a node fails.
    host.run(
        "[ ! -e /tmp/ended ]; touch /tmp/enough; until [ -e /tmp/ended ]; do sleep 1; done
         umount /mnt; e2fsck -fn /volume 2>&1; mount /volume /mnt; last=$(tail -n 1 /tmp/written)
         for n in $(seq $last); do yes $n | head -c 8192; done >/tmp/all; cd /mnt; cat $(seq $last) | cmp - /tmp/all
         dd if=/stamps bs=8k skip=1 count=$last iflag=direct 2>/dev/null | cmp - /tmp/all
         ! dmesg | grep -v 'dev nvme[0-9]*c.*(READ) flags 0x[0-9a-f]*80700 ' | grep -e 'I/O error' -e 'EXT4-fs error'",
    );
    cluster.administer("a", &["access", "deny", "stamps", "host:host1"]);
    host.run("while [ -b /stamps ]; do sleep 1; done; echo more >/mnt/more; sync");
    // Another volume takes the place of a namespace before the host has seen that go.
    for (volume, size) in [("one", 1 << 20), ("two", 2 << 20)] {
        cluster.administer("a", &["volume", "create", volume, "--size", &size.to_string()]);
        cluster.gemel("a", &["access", "deny", "one", "host:host1"]);
        cluster.administer("a", &["access", "allow", volume, "host:host1", "--lun", "7", "--force"]);
        host.run(&format!("until [ $(cat /sys/class/nvme/*/nvme*c*/size 2>/dev/null | grep -c -x {}) = 2 ]; do sleep 1; done", size / 512));
    }
}

#[test]
#[ignore = "emulates two machines for minutes; make test-full runs it"]
fn two_linux_hosts_fence_each_other_through_a_failover() {
    let Some(cluster) = start() else { return };
    let [one, two] = &mut ["host1", "host2"].map(|name| connect(&cluster, name, |_| String::new()));
    let writes = |host: &mut LinuxHost| {
        host.run("dd if=/dev/zero of=/volume bs=4k count=1 oflag=direct 2>/dev/null && echo yes || true")
            == "yes\n"
    };
    one.run(
        "nvme resv-register /volume --nrkey=17 --cptpl=3; nvme resv-acquire /volume --crkey=17 --rtype=1",
    );
    two.run("nvme resv-register /volume --nrkey=34 --cptpl=3");
    assert_eq!((writes(one), writes(two)), (true, false));
    cluster.kill("a");
    assert_eq!((writes(one), writes(two)), (true, false));
    two.run("nvme resv-acquire /volume --crkey=34 --prkey=17 --rtype=1 --racqa=2");
    assert_eq!((writes(one), writes(two)), (false, true));
    cluster.spawn("a");
    cluster.wait_in_sync("b", VOLUME);
    one.run(BOTH_PATHS);
    two.run(BOTH_PATHS);
    cluster.kill("b");
    assert_eq!((writes(one), writes(two)), (false, true));
    one.run("nvme resv-register /volume --nrkey=18; nvme resv-acquire /volume --crkey=18 --prkey=34 --rtype=1 --racqa=2");
    assert_eq!((writes(one), writes(two)), (true, false));
}
