//! Two Linux hosts share one OCFS2 file system, and one fences the other with `fence_scsi`, as Pacemaker would.

use crate::pair_linux_host::{log_in, write_more};
use crate::support::cluster::{Cluster, ClusterSettings, Network, other};
use crate::support::linux_host::LinuxHost;
use crate::support::rooms::Rooms;

const VOLUME: &str = "shared";
/// They are free, because the test has its own network namespace.
const LINK_PORTS: [[u16; 2]; 2] = [[7001, 7002], [7002, 7001]];
const BOTH_PATHS: &str = "until [ $(multipathd show paths | grep -c 'active *ready *running') = 2 ] &&
     sg_turs /dev/sda && sg_turs /dev/sdb; do sleep 1; done";
const FENCE: &str = "fence_scsi --devices /volume --aptpl --power-timeout 100";

#[test]
#[ignore = "emulates two machines for minutes; make test-full runs it"]
fn a_cluster_file_system_and_its_fence_outlast_failures_of_the_array() {
    let Some(rooms) = Rooms::build_or_skip() else { return };
    rooms.host_namespace_switch()();
    let [mut first, mut second] = LINK_PORTS.map(LinuxHost::clustered);
    let cluster = &Cluster::start_on(Network::Rooms(rooms), ClusterSettings::default());
    cluster.create_volume(VOLUME, "128M", &["--primary", "a"]);
    cluster.wait_in_sync("a", VOLUME);
    for (number, host) in [(1, &mut first), (2, &mut second)] {
        connect(host, cluster, number);
        join(host, number);
    }
    first.run("mkfs.ocfs2 -q -N 2 -b 4K -C 4K -J size=8M /volume");
    start_writing(&mut first, 1);
    start_writing(&mut second, 2);

    let bring_back = |node, hosts: [&mut LinuxHost; 2]| {
        cluster.spawn(node);
        cluster.wait_in_sync(other(node), VOLUME);
        hosts.into_iter().for_each(|host| drop(host.run(BOTH_PATHS)));
    };
    cluster.kill("a");
    [&mut first, &mut second].into_iter().for_each(write_more);
    bring_back("a", [&mut first, &mut second]);

    // OCFS2 restarts a host whose heartbeat fails. It then logs in again, and must still be fenced.
    first.run(&format!("{FENCE} --action off --key 2"));
    is_fenced(&mut second, 2);
    let confirmed = second.run("wc -l </tmp/written");
    drop(second);
    let mut second = LinuxHost::clustered(LINK_PORTS[1]);
    connect(&mut second, cluster, 2);
    write_more(&mut first);

    cluster.move_volume(VOLUME, "b");
    cluster.kill("b");
    write_more(&mut first);
    is_fenced(&mut second, 1);
    bring_back("b", [&mut first, &mut second]);
    is_fenced(&mut second, 2);

    // No member may see another one go.
    ["a", "b", "w"].into_iter().for_each(|member| cluster.pause(member));
    ["a", "b", "w"].into_iter().for_each(|member| cluster.kill(member));
    ["w", "a"].into_iter().for_each(|member| cluster.spawn(member));
    bring_back("b", [&mut first, &mut second]);
    write_more(&mut first);
    is_fenced(&mut second, 2);

    first.run("touch /tmp/enough; until [ -e /tmp/ended ]; do sleep 1; done; umount /mnt");
    first.run("mount.ocfs2 /volume /mnt");
    for (number, count) in [(1, first.run("wc -l </tmp/written")), (2, confirmed)] {
        first.run(&format!(
            "for n in $(seq {count}); do yes $n | head -c 8192 | cmp - /mnt/{number}-$n; done"
        ));
    }
    let report = first.run("umount /mnt; fsck.ocfs2 -f -n /volume 2>&1");
    assert!(report.contains("All passes succeeded") && !report.contains("? n"), "{report}");
}

fn connect(host: &mut LinuxHost, cluster: &Cluster, number: u8) {
    host.read_until("ready");
    host.run("ip route add 10.77.0.0/16 via 10.0.2.2; ln -s /run /var/run; ln -s /proc/mounts /etc/mtab");
    log_in(host, cluster, &format!("host{number}"));
    host.run("until [ -b /dev/mapper/3* ]; do sleep 1; done; ln -s /dev/mapper/3* /volume");
}

/// Starts the cluster stack, and registers the host's key.
fn join(host: &mut LinuxHost, number: u8) {
    host.run(&format!(
        "hostname host{number}; ip link set eth1 address 02:00:00:00:00:0{number}; ip link set eth1 up
         ip address add 198.51.100.{number}/24 dev eth1; mkdir /dlm /etc/ocfs2
         mount -t configfs none /sys/kernel/config; mount -t ocfs2_dlmfs none /dlm; o2cb add-cluster hosts
         for n in 1 2; do o2cb add-node --ip 198.51.100.$n --number $n hosts host$n; done
         o2cb register-cluster hosts; {FENCE} --action on --key {number}"
    ));
}

/// Both hosts create files in one directory, so its lock moves between them.
fn start_writing(host: &mut LinuxHost, number: u8) {
    host.run(&format!(
        "mount.ocfs2 /volume /mnt; touch /tmp/written
         (while [ ! -e /tmp/enough ]; do
             n=$((n + 1)); yes $n | head -c 8192 | dd of=/mnt/{number}-$n conv=fsync || break; echo $n >>/tmp/written; sleep 0.3
         done; touch /tmp/ended) >/dev/null 2>&1 &"
    ));
    write_more(host);
}

/// A write on each working path ends with a reservation conflict, which is exit code 24. It would destroy the superblock.
fn is_fenced(host: &mut LinuxHost, paths: usize) {
    let codes = host.run(
        "for path in /dev/sd?; do
             sg_turs $path >/dev/null 2>&1 || sg_turs $path >/dev/null 2>&1 || sg_turs $path >/dev/null 2>&1 || continue
             sg_raw -s 512 -i /dev/zero $path 2a 0 0 0 0 10 0 0 1 0 >/dev/null 2>&1 && echo written || echo $?
         done",
    );
    assert_eq!(codes, "24\n".repeat(paths));
}
