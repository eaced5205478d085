//! The host's side on a real Linux kernel: `gemel initiator`, the Proxmox plugin's disks, and the CSI node service.

use gemel_csi::proto::controller_client::ControllerClient;
use gemel_csi::proto::node_client::NodeClient;
use gemel_csi::proto::{self, Empty, Mode};
use tonic::transport::Endpoint;

use crate::support::linux_host::LinuxHost;
use crate::support::platform::*;

/// Runs a command that must fail, and prints its error.
const FAILS: &str = "fails() { if \"$@\" 2>&1; then false; fi; }\n";

#[test]
#[ignore = "emulates a machine for minutes; make test-full runs it"]
fn a_host_attaches_grows_and_detaches_through_the_loss_of_a_node() {
    attach_grow_and_detach(false);
}

#[test]
#[ignore = "emulates a machine for minutes; make test-full runs it"]
fn a_host_attaches_grows_and_detaches_over_nvme() {
    attach_grow_and_detach(true);
}

fn start(is_nvme: bool) -> (Platform, LinuxHost, u16) {
    let platform = Platform::start(&[]);
    is_nvme.then(|| platform.pair.listen_for_nvme());
    let (host, port) = platform.host("host", if is_nvme { with_nvme } else { |_: &_| {} });
    (platform, host, port)
}

fn attach_grow_and_detach(is_nvme: bool) {
    let (platform, mut host, _) = start(is_nvme);
    let pair = &platform.pair;
    for name in ["data", "guest", "gone"] {
        pair.list("a", &["volume", "create", name, "--size", "16M", "--label", "platform=test"]);
    }
    let mut run = |script: &str| host.run(&format!("exec 2>&1; {FAILS}{script}"));
    assert!(run("fails gemel initiator attach demo").contains("no volume demo"));
    run("mkdir -p /usr/local/sbin; cd /usr/local/sbin; real=$(command -v iscsiadm)
         printf '#!/bin/sh\\necho \"$*\" >>/tmp/arguments; exec %s \"$@\"' $real >iscsiadm; chmod +x iscsiadm; cd /");
    run(
        "gemel initiator attach data & one=$!; gemel initiator attach data & two=$!; gemel initiator attach gone; wait $one; wait $two",
    );
    assert_eq!(run("gemel initiator list").matches("a, b").count(), 2);
    run(match is_nvme {
        true => "[ ! -e /tmp/arguments ]; [ $(grep -l DHHC /sys/class/nvme/*/dhchap_*secret | wc -l) = 4 ]",
        false => {
            "grep -q password /tmp/arguments; cat /sys/class/iscsi_session/*/password* | fails grep -F -f - /tmp/arguments"
        }
    });
    let hosts = pair.list("a", &["host", "list"]);
    assert!(
        hosts.len() == 1 && hosts[0]["chap"] == true && hosts[0]["paths"].as_array().unwrap().len() == 2,
        "{hosts:?}"
    );
    run("mkfs.ext4 -q /dev/gemel/data; mount /dev/gemel/data /mnt; echo one >/mnt/file; sync");
    assert!(run("fails gemel initiator detach data").contains("in use"));

    // The host's LVM does not see what a guest has made.
    run("gemel initiator attach guest; lvm vgcreate inner /dev/gemel/guest; lvm vgs inner; gemel initiator detach guest
         gemel initiator attach --guest --read-only guest; fails lvm vgs inner; fails dd if=/dev/zero of=/dev/gemel-guest/guest count=1
         udevadm info /dev/gemel-guest/guest | fails grep LVM2_member; gemel initiator detach guest");

    // The links follow names that change hands.
    let rename = |from, to| pair.list("a", &["volume", "rename", from, to]);
    let _ = (rename("gone", "old"), rename("guest", "gone"));
    run(
        "was=$(readlink /dev/gemel/gone); gemel initiator attach gone; [ $(readlink /dev/gemel/old) = $was ]; gemel initiator detach gone",
    );
    let _ = (rename("gone", "guest"), rename("old", "gone"));

    pair.kill("a");
    pair.delete("b", "gone");
    assert!(run("gemel initiator attach guest").contains("node a is down"));
    run("gemel api POST volumes/data/resize '{\"size_bytes\": 33554432}' --repeat >/dev/null; gemel initiator grow data
         resize2fs /dev/gemel/data; dd if=/dev/zero of=/mnt/large bs=1M count=18 conv=fsync");
    pair.restart("a");
    platform.wait_until_in_sync();
    run(
        "until gemel initiator repair && [ $(gemel initiator list | grep -c 'a, b') = 2 ]; do sleep 1; done; [ ! -L /dev/gemel/old ]",
    );
    pair.kill("b");
    run("umount /mnt; gemel initiator detach data; gemel initiator attach data; mount /dev/gemel/data /mnt; grep one /mnt/file; umount /mnt
         for volume in data guest gone data; do gemel initiator detach $volume; done");
    run(&format!("udevadm settle; {IS_CLEAN}"));
    assert!(pair.list("a", &["access", "list"]).iter().all(|entry| entry["volume"] == "demo"));
}

#[test]
#[ignore = "emulates a machine for minutes; make test-full runs it"]
fn the_proxmox_plugin_uses_real_disks() {
    let (Platform { pair, api, fingerprint, token }, host, _) = &mut start(false);
    pair.listen_for_nvme();
    pair.list("a", &["volume", "create", "san.vm-100-disk-0", "--size", "1M", "--label", "platform=other"]);
    for protocol in ["iscsi", "nvme"] {
        host.run(&format!("perl -T /usr/share/perl5/disks.t {api} {fingerprint} {token} {protocol} 2>&1"));
        host.run(&format!("udevadm settle; {IS_CLEAN}"));
    }
}

#[tokio::test]
#[ignore = "emulates a machine for minutes; make test-full runs it"]
async fn the_node_service_formats_only_blank_volumes_and_recovers_from_fencing() {
    use_the_node_service(false).await;
}

#[tokio::test]
#[ignore = "emulates a machine for minutes; make test-full runs it"]
async fn the_node_service_works_over_nvme() {
    use_the_node_service(true).await;
}

async fn use_the_node_service(is_nvme: bool) {
    let (platform, mut host, port) = start(is_nvme);
    let (_driver, channel) = platform.driver(None);
    host.run(
        "gemel-csi --node k1 --endpoint /tmp/csi.sock >/dev/kmsg 2>&1 &
         socat TCP-LISTEN:3260,fork,reuseaddr UNIX-CONNECT:/tmp/csi.sock >/dev/null 2>&1 &
         until socat /dev/null UNIX-CONNECT:/tmp/csi.sock 2>/dev/null && netstat -ltn | grep -q :3260; do sleep 1; done",
    );
    let controller = &mut ControllerClient::new(channel);
    let node =
        &mut NodeClient::new(Endpoint::try_from(format!("http://127.0.0.1:{port}")).unwrap().connect_lazy());
    let k1 = node.node_get_info(Empty {}).await.unwrap().into_inner().node_id;
    let (writer, staging) = (Mode::SingleNodeWriter, |name: &str| format!("/tmp/staged {name}"));
    let use_as = |id: &str, name: &str, file_system| proto::NodePublishRequest {
        volume_id: id.to_owned(),
        staging_target_path: staging(name),
        target_path: format!("/tmp/{name}"),
        volume_capability: Some(capability(writer, file_system)),
        readonly: false,
    };
    let stage = |id: &str, name: &str, file_system| proto::StageRequest {
        volume_id: id.to_owned(),
        staging_target_path: staging(name),
        volume_capability: Some(capability(writer, file_system)),
    };
    let at = |id: &str, path: String| proto::PathRequest { volume_id: id.to_owned(), path };
    let remove = async |node: &mut NodeClient<_>, id: &str, name: &str| {
        node.node_unpublish_volume(at(id, format!("/tmp/{name}"))).await.unwrap();
        node.node_unstage_volume(at(id, staging(name))).await.unwrap();
    };

    // A raw block volume grows, and its data is never formatted.
    let raw = create(controller, new_volume("raw", 16, None)).await;
    controller.controller_publish_volume(publish(&raw, &k1, writer)).await.unwrap();
    node.node_stage_volume(stage(&raw, "raw", None)).await.unwrap();
    node.node_publish_volume(use_as(&raw, "raw", None)).await.unwrap();
    host.run("echo data | dd of=/tmp/raw bs=1M seek=15 conv=notrunc,fsync 2>&1");
    let grow =
        async |controller: &mut ControllerClient<_>, node: &mut NodeClient<_>, id: &str, name: &str, size| {
            let (volume_id, volume_path, capacity_range) =
                (id.to_owned(), format!("/tmp/{name}"), range(size));
            controller
                .controller_expand_volume(proto::ControllerExpandRequest {
                    volume_id: id.to_owned(),
                    capacity_range,
                })
                .await
                .unwrap();
            node.node_expand_volume(proto::NodeExpandRequest { volume_id, volume_path, capacity_range })
                .await
                .unwrap();
            let stats =
                node.node_get_volume_stats(at(id, format!("/tmp/{name}"))).await.unwrap().into_inner();
            assert!(!stats.volume_condition.unwrap().abnormal);
            stats.usage[0].total >> 20
        };
    let reader = proto::NodePublishRequest {
        readonly: true,
        target_path: "/tmp/reader".to_owned(),
        ..use_as(&raw, "raw", None)
    };
    node.node_publish_volume(reader).await.unwrap();
    assert_eq!(grow(controller, node, &raw, "raw", 32).await, 32);
    host.run(&format!("{FAILS}fails dd if=/dev/zero of=/tmp/reader count=1 conv=notrunc,fsync; dd if=/tmp/reader bs=1M skip=15 2>&1 | grep -q '^17+0'"));
    node.node_unpublish_volume(at(&raw, "/tmp/reader".to_owned())).await.unwrap();
    remove(node, &raw, "raw").await;
    let refusal = node.node_stage_volume(stage(&raw, "raw", Some("ext4"))).await.unwrap_err();
    assert!(refusal.message().contains("has data"), "{refusal}");
    remove(node, &raw, "raw").await;

    for (kind, interrupted) in
        [("ext4", "bs=1k seek=1 count=1 if=/dev/zero"), ("xfs", "bs=1 seek=126 count=1 if=/etc/passwd")]
    {
        let id = create(controller, new_volume(kind, 320, None)).await;
        controller.controller_publish_volume(publish(&id, &k1, writer)).await.unwrap();
        // The first mkfs dies before it has completed its superblock.
        let mkfs = format!("/usr/local/bin/mkfs.{kind}");
        host.run("mkdir -p /usr/local/bin");
        host.put(&mkfs, &format!("#!/bin/sh\nrm $0; mkfs.{kind} \"$@\"; for last; do :; done; dd {interrupted} of=$last; exit 1"));
        host.run(&format!("chmod +x {mkfs}"));
        assert!(node.node_stage_volume(stage(&id, kind, Some(kind))).await.is_err());
        for _ in 0..2 {
            node.node_stage_volume(stage(&id, kind, Some(kind))).await.unwrap();
            node.node_publish_volume(use_as(&id, kind, Some(kind))).await.unwrap();
        }
        host.run(&format!("echo {kind} >/tmp/{kind}/file; sync"));
        let snapshot =
            controller.create_snapshot(new_snapshot(&id, kind)).await.unwrap().into_inner().snapshot.unwrap();
        if kind == "ext4" {
            // With a recorded error, it grows only after a check.
            host.run("(cd /sys/fs/ext4/dm-*; echo test >trigger_fs_error; while grep -qx 0 errors_count; do sleep 1; done)");
            let stats = node.node_get_volume_stats(at(&id, "/tmp/ext4".to_owned())).await.unwrap();
            assert!(stats.into_inner().volume_condition.unwrap().abnormal);
            node.node_unpublish_volume(at(&id, "/tmp/ext4".to_owned())).await.unwrap();
            node.node_publish_volume(use_as(&id, kind, Some(kind))).await.unwrap();
            // The write after the fencing below must find the file and its block bitmap in the cache.
            host.run("grep ext4 /tmp/ext4/file; echo ext4 >/tmp/ext4/file; sync");
        }
        assert!(grow(controller, node, &id, kind, 640).await > 500);

        let copy =
            create(controller, new_volume(&format!("{kind}-copy"), 1000, Some(&snapshot.snapshot_id))).await;
        // Its journal has the file, and cannot be replayed.
        controller.controller_publish_volume(publish(&copy, &k1, Mode::MultiNodeReaderOnly)).await.unwrap();
        assert!(
            node.node_stage_volume(stage(&copy, "copy", Some("")))
                .await
                .unwrap_err()
                .message()
                .contains("journal")
        );
        remove(node, &copy, "copy").await;
        controller.controller_unpublish_volume(unpublish(&copy, &k1)).await.unwrap();
        controller.controller_publish_volume(publish(&copy, &k1, writer)).await.unwrap();
        node.node_stage_volume(stage(&copy, "copy", Some(""))).await.unwrap();
        node.node_publish_volume(proto::NodePublishRequest {
            readonly: true,
            ..use_as(&copy, "copy", Some(""))
        })
        .await
        .unwrap();
        host.run(&format!("{FAILS}grep {kind} /tmp/copy/file; fails touch /tmp/copy/new"));
        let stats = node.node_get_volume_stats(at(&copy, "/tmp/copy".to_owned())).await.unwrap();
        assert!(stats.get_ref().usage[0].total > 850 << 20, "{stats:?}");
        remove(node, &copy, "copy").await;
        controller.controller_unpublish_volume(unpublish(&copy, &k1)).await.unwrap();
        controller.controller_publish_volume(publish(&copy, &k1, Mode::MultiNodeReaderOnly)).await.unwrap();
        node.node_stage_volume(stage(&copy, "copy", Some(""))).await.unwrap();
        host.run(&format!("grep {kind} '/tmp/staged copy/file'"));
        remove(node, &copy, "copy").await;

        // The node is fenced with a write in its cache, and is then to get the volume back.
        controller.controller_unpublish_volume(unpublish(&id, &k1)).await.unwrap();
        host.run(&format!("echo stale >/tmp/{kind}/file || true"));
        assert!(controller.controller_publish_volume(publish(&id, &k1, writer)).await.is_err());
        node.node_unpublish_volume(at(&id, format!("/tmp/{kind}"))).await.unwrap();
        assert!(node.node_publish_volume(use_as(&id, kind, Some(kind))).await.is_err());
        host.run(&format!("while [ -e /dev/disk/by-id/dm-uuid-*-{id} ]; do sleep 1; done"));
        controller.controller_publish_volume(publish(&id, &k1, writer)).await.unwrap();
        node.node_publish_volume(use_as(&id, kind, Some(kind))).await.unwrap();
        host.run(&format!("grep {kind} /tmp/{kind}/file"));
        remove(node, &id, kind).await;
    }
    host.run(&format!("until ({IS_CLEAN}); do sleep 1; done"));
}
