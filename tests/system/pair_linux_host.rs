//! The most common setup: a Linux host with open-iscsi, dm-multipath and ext4, configured as in docs/manual/hosts.md. It is
//! a virtual machine with Debian's kernel (`scripts/linux-host.sh`). `fstrim` frees space, the host sees a resize, and
//! killing or isolating the primary loses nothing that `fsync` has confirmed.

use std::path::Path;

use crate::support::cluster::{Cluster, ClusterSettings, NODES, Network, other};
use crate::support::linux_host::LinuxHost;
use crate::support::rooms::Rooms;

const VOLUME: &str = "vm";

/// Logs in with the commands and files of docs/manual/hosts.md.
pub fn log_in(host: &mut LinuxHost, cluster: &Cluster, name: &str) {
    let deploy = |file| std::fs::read_to_string(Path::new("deploy/hosts").join(file)).unwrap();
    host.put("/etc/multipath/conf.d/gemel.conf", &deploy("multipath-gemel.conf"));
    host.put("/etc/multipath/conf.d/clusters.conf", "defaults {\nreservation_key file\n}");
    host.put("/etc/iscsi/iscsid.conf", &deploy("iscsid-gemel.conf"));
    host.put("/etc/iscsi/initiatorname.iscsi", &format!("InitiatorName=iqn.1993-08.org.debian:01:{name}"));
    let guide = include_str!("../../docs/manual/hosts.md");
    let (_, commands) = guide.split_once("```sh\nsystemctl enable --now open-iscsi multipathd\n").unwrap();
    // What systemd would start.
    host.run("iscsid\nmultipathd");
    let [asked, named] = NODES.map(|node| cluster.portal(node).to_string());
    for command in commands.lines().take_while(|line| *line != "```") {
        match command.replace("192.0.2.1", &asked) {
            // Discovery returns the other node's portal once that node has published it.
            asking if asking != command => {
                host.run(&format!("until {asking} | grep {named}; do sleep 1; done"))
            }
            command => host.run(&command),
        };
    }
    host.run("until multipath -ll | grep -c 'active ready running' | grep -q 2; do sleep 1; done");
}

/// The number of files that have been written and synced.
fn written(host: &mut LinuxHost) -> usize {
    host.run("wc -l </tmp/written").trim().parse().unwrap()
}

pub fn write_more(host: &mut LinuxHost) {
    let enough = written(host) + 10;
    host.run(&format!("until [ $(wc -l </tmp/written) -ge {enough} ]; do sleep 1; done"));
}

fn used_bytes(cluster: &Cluster) -> u64 {
    cluster.try_ask("a", &["volume", "show", VOLUME]).unwrap()["used_bytes"].as_u64().unwrap()
}

#[test]
#[ignore = "downloads a kernel and emulates a machine for minutes; make test-full runs it"]
fn a_linux_host_uses_both_paths_and_loses_nothing() {
    let Some(rooms) = Rooms::build_or_skip() else { return };
    rooms.host_namespace_switch()();
    let mut host = LinuxHost::start();
    let cluster = Cluster::start_on(Network::Rooms(rooms), ClusterSettings::default());
    cluster.create_volume(VOLUME, "128M", &["--primary", "a"]);
    cluster.wait_in_sync("a", VOLUME);
    host.read_until("ready");
    host.run("ip route add 10.77.0.0/16 via 10.0.2.2");
    log_in(&mut host, &cluster, "host1");

    let paths = host.run("multipath -ll");
    for part in ["GEMEL,VOLUME", "hwhandler='1 alua'", "prio=50", "prio=10"] {
        assert_eq!(paths.matches(part).count(), 1, "{part}: {paths}");
    }
    host.run("until [ -b /dev/mapper/3* ]; do sleep 1; done; ln -s /dev/mapper/3* /volume");
    let limits =
        host.run("cd /sys/block/dm-0/queue; cat logical_block_size physical_block_size discard_granularity");
    assert_eq!(limits, "512\n4096\n4096\n");
    assert_eq!(host.run("cat /sys/class/iscsi_session/*/recovery_tmo"), "2\n2\n");

    // A copy inside the array, from one path to the other.
    host.run(
        "yes copied | head -c 4m >/tmp/data; dd if=/tmp/data of=/volume bs=1M oflag=direct 2>&1
         sg_xcopy if=/dev/sda of=/dev/sdb bs=512 count=8192 seek=65536 2>&1
         dd if=/volume bs=1M skip=32 count=4 iflag=direct 2>/dev/null | cmp - /tmp/data",
    );

    host.run("mkfs.ext4 -q /volume; mount /volume /mnt");
    let empty = used_bytes(&cluster);
    host.run("yes | head -c 8m >/mnt/large; sync");
    assert!(used_bytes(&cluster) >= empty + (8 << 20));
    host.run("rm /mnt/large; sync; fstrim /mnt");
    cluster.wait_until("the space is freed", || used_bytes(&cluster) < empty + (2 << 20));

    cluster.administer("a", &["volume", "resize", VOLUME, "--size", "256M"]);
    host.run("iscsiadm -m session -R; multipathd resize map $(basename $(readlink /volume)); resize2fs /volume 2>&1");
    assert_eq!(host.run("blockdev --getsize64 /volume"), "268435456\n");

    // Register and reserve through both paths, as host clusters do.
    host.run("mpathpersist --out --register --param-sark=0x11 /volume");
    host.run("mpathpersist --out --reserve --param-rk=0x11 --prout-type=5 /volume");
    host.run(
        "touch /tmp/written
         (while [ ! -e /tmp/enough ]; do
             n=$((n + 1)); yes $n | head -c 8192 | dd of=/mnt/$n conv=fsync 2>/tmp/said || break; echo $n >>/tmp/written
             cat /proc/uptime >>/tmp/times
         done; touch /tmp/ended) >/dev/null 2>&1 &",
    );
    // The host still reaches the node that is cut off.
    write_more(&mut host);
    host.run(": >/tmp/times");
    write_more(&mut host);
    ["b", "w"].iter().for_each(|member| cluster.rooms().cut("a", member));
    write_more(&mut host);
    let times: Vec<f64> =
        host.run("cut -d ' ' -f 1 /tmp/times").lines().map(|line| line.parse().unwrap()).collect();
    let stall = times.windows(2).map(|pair| pair[1] - pair[0]).fold(0.0, f64::max);
    println!("the host waited {stall:.1} s for the other node");
    assert!(stall < 8.0, "the host waited {stall} s");
    ["b", "w"].iter().for_each(|member| cluster.rooms().restore("a", member));
    cluster.wait_in_sync("b", VOLUME);
    cluster.move_volume(VOLUME, "a");
    host.run("until multipath -ll | grep -c 'active ready running' | grep -q 2; do sleep 1; done");
    for victim in ["a", "b"] {
        write_more(&mut host);
        cluster.kill(victim);
        write_more(&mut host);
        cluster.spawn(victim);
        cluster.wait_in_sync(other(victim), VOLUME);
        host.run("until multipath -ll | grep -c 'active ready running' | grep -q 2; do sleep 1; done");
    }
    assert_eq!(host.run("mpathpersist --in -k /volume").matches("0x11").count(), 2);

    host.run(
        "touch /tmp/enough; until [ -e /tmp/ended ]; do sleep 1; done; umount /mnt; e2fsck -fn /volume 2>&1",
    );
    host.run(
        "mount /volume /mnt
         for n in $(cat /tmp/written); do yes $n | head -c 8192 | cmp - /mnt/$n; done
         ! dmesg | grep -e 'dev dm-' -e 'EXT4-fs error'",
    );
    println!("{} files were written and are there", written(&mut host));
}

#[test]
#[ignore = "emulates a machine for minutes; make test-full runs it"]
fn a_file_system_moves_from_lio_through_an_outage_and_a_failover() {
    let Some(rooms) = Rooms::build_or_skip() else { return };
    let mut host = LinuxHost::serving_rooms(&rooms);
    let cluster = Cluster::start_on(Network::Rooms(rooms), ClusterSettings::default());
    host.read_until("ready");
    host.run("ip route add 10.77.0.0/16 via 10.0.2.2");
    let (target, array) = ("iqn.2003-01.org.linux-iscsi:old", "/sys/kernel/config/target");
    let group = format!("{array}/iscsi/{target}/tpgt_1");
    host.run(&format!(
        "mkdir /tmp/files; for n in 1 2 3; do head -c 1m /dev/urandom >/tmp/files/old$n; done
        mkfs.ext4 -q -d /tmp/files /tmp/old 32M; md5sum /tmp/old >/tmp/sum; mount -t configfs none /sys/kernel/config
        mkdir -p {array}/core/fileio_0/old {group}/lun/lun_0 {group}/np/0.0.0.0:3260; cd {array}/core/fileio_0/old
        echo fd_dev_name=/tmp/old,fd_dev_size=33554432 >control; echo 0123abcd >wwn/vpd_unit_serial; echo 1 >enable
        ln -s $PWD {group}/lun/lun_0/old; cd {group}
        echo 0 >attrib/authentication; echo 1 >attrib/generate_node_acls; echo 1 >enable; cd /"
    ));
    // Each node reaches one of the portals.
    let url = format!("iscsi://10.77.5.4,10.77.6.4/{target}/0");
    cluster.administer("a", &["volume", "migrate", &url, VOLUME, "--limit", "4K", "--primary", "a"]);
    cluster.administer("a", &["access", "allow", VOLUME, "*"]);
    cluster.wait_in_sync("a", VOLUME);
    log_in(&mut host, &cluster, "host1");
    host.run(
        "until [ -b /dev/mapper/3* ]; do sleep 1; done; ln -s /dev/mapper/3* /volume; mount /volume /mnt",
    );
    host.run("cmp /mnt/old1 /tmp/files/old1; yes new | head -c 1m | tee /mnt/new >/tmp/files/new; sync");

    host.run(&format!("echo 0 >{group}/enable; (cmp /mnt/old2 /tmp/files/old2 && echo same || echo failed) >/tmp/read 2>&1 &"));
    cluster.wait_until("the outage is reported", || cluster.alerts("a").contains("cannot go on"));
    cluster.kill("a");
    cluster.wait_until("node b serves", || cluster.volume("b", VOLUME, "primary") == "b");
    assert_eq!(host.run("sleep 10; cat /tmp/read"), "", "the read waits");
    assert_eq!(
        host.run(&format!("echo 1 >{group}/enable; until [ -s /tmp/read ]; do sleep 1; done; cat /tmp/read")),
        "same\n"
    );

    cluster.spawn("a");
    cluster.wait_in_sync("b", VOLUME);
    crate::migration::finish(&cluster, VOLUME, "0");
    host.run(&format!(
        "echo 0 >{group}/enable; umount /mnt; echo 3 >/proc/sys/vm/drop_caches; e2fsck -fn /volume 2>&1; mount /volume /mnt
        for file in old1 old2 old3 new; do cmp /mnt/$file /tmp/files/$file; done; md5sum -c /tmp/sum"
    ));
}
