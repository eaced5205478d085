//! The rules of the Container Storage Interface, for each call, against a pair. Disks and mounts need the emulated Linux host.

use bytes::Bytes;
use gemel_csi::proto::controller_client::ControllerClient;
use gemel_csi::proto::group_controller_client::GroupControllerClient;
use gemel_csi::proto::identity_client::IdentityClient;
use gemel_csi::proto::node_client::NodeClient;
use gemel_csi::proto::{self, Empty, Mode};
use gemel_iscsi::initiator::LoginSettings;
use serde_json::{Value, json};
use tonic::Code::{self, *};

use crate::support::demo::signal;
use crate::support::initiator::{Session, write_command};
use crate::support::platform::*;
use crate::support::service::{errors, finish, wait_until};

const UNKNOWN: &str = "3602676d0000000000000000000000000";

fn code<T>(result: Result<T, tonic::Status>) -> Code {
    result.map_or_else(|status| status.code(), |_| Code::Ok)
}

fn with(parameters: &[(&str, &str)], request: proto::CreateVolumeRequest) -> proto::CreateVolumeRequest {
    let parameters = parameters.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect();
    proto::CreateVolumeRequest { parameters, ..request }
}

fn snapshot(id: &str) -> proto::SnapshotRequest {
    proto::SnapshotRequest { snapshot_id: id.to_owned() }
}

#[tokio::test]
async fn volumes_follow_the_specification() {
    let platform = Platform::start(&["--quota", "1G"]);
    let (pair, (_driver, channel)) = (&platform.pair, platform.driver(None));
    let info = IdentityClient::new(channel.clone()).get_plugin_info(Empty {}).await.unwrap().into_inner();
    assert_eq!(info.name, "csi.gemel.io");
    let chart = std::fs::read_to_string(sources().join("deploy/kubernetes/Chart.yaml")).unwrap();
    assert!(chart.contains(&format!("appVersion: {}\n", info.vendor_version)));
    let controller = &mut ControllerClient::new(channel);
    pair.list("a", &["policy", "add", "gold", "--every", "1h", "--keep", "2"]);
    pair.list("a", &["policy", "attach", "gold", "--label", "policy=gold"]);

    let claim = [("csi.storage.k8s.io/pvc/namespace", "lab"), ("csi.storage.k8s.io/pvc/name", "db")];
    let class = [
        ("iops", "500"),
        ("bandwidth", "20Mi"),
        ("tier", "Capacity"),
        ("policy", "gold"),
        claim[0],
        claim[1],
    ];
    let id = create(controller, with(&class, new_volume("pvc-1", 16, None))).await;
    assert_eq!(create(controller, with(&class, new_volume("pvc-1", 16, None))).await, id);
    let shown = pair.ask("b", &["volume", "show", &id]);
    let fields =
        ["iops_limit", "bytes_per_second_limit", "tier", "policies", "description"].map(|key| &shown[key]);
    assert_eq!(json!(fields), json!([500, 20 << 20, "capacity", ["gold"], "Kubernetes claim lab/db"]));
    let labels = ["namespace", "claim", "volume-mode", "access-modes", "requested-bytes"]
        .map(|key| &shown["labels"][format!("csi.gemel.io/{key}")]);
    assert_eq!(json!(labels), json!(["lab", "db", "Block", "ReadWriteOnce", "16777216"]));

    let capable = |mode, file_system| proto::CreateVolumeRequest {
        volume_capabilities: vec![capability(mode, file_system)],
        ..new_volume("x", 16, None)
    };
    let limited = |required_bytes, limit_bytes| proto::CreateVolumeRequest {
        capacity_range: Some(proto::CapacityRange { required_bytes, limit_bytes }),
        ..new_volume("x", 16, None)
    };
    for (request, expected) in [
        (new_volume("", 16, None), InvalidArgument),
        (
            proto::CreateVolumeRequest { volume_capabilities: vec![], ..new_volume("x", 16, None) },
            InvalidArgument,
        ),
        (capable(Mode::MultiNodeMultiWriter, Some("ext4")), InvalidArgument),
        (capable(Mode::SingleNodeWriter, Some("ntfs")), InvalidArgument),
        (with(&[("mirorred", "true")], new_volume("x", 16, None)), InvalidArgument),
        (with(&[("iops", "1")], new_volume("x", 16, None)), InvalidArgument),
        (with(&[("policy", "silver")], new_volume("x", 16, None)), InvalidArgument),
        (limited(5000, 6000), OutOfRange),
        (limited(-1, 0), InvalidArgument),
        (new_volume("x", 2048, None), ResourceExhausted),
        (new_volume("x", 16, Some(UNKNOWN)), NotFound),
        (new_volume("x", 16, Some(&format!("{id}@none"))), NotFound),
        (new_volume("pvc-1", 32, None), AlreadyExists),
        (new_volume("pvc-1", 16, Some(&id)), AlreadyExists),
        (new_volume("demo", 64, None), AlreadyExists),
    ] {
        assert_eq!(code(controller.create_volume(request.clone()).await), expected, "{request:?}");
    }
    assert_eq!(platform.volumes("a"), ["pvc-1"]);

    let long = create(controller, new_volume(&"É_".repeat(42), 32, Some(&id))).await;
    let list = |starting_token: &str| proto::ListRequest {
        max_entries: 1,
        starting_token: starting_token.to_owned(),
        ..Default::default()
    };
    let first = controller.list_volumes(list("")).await.unwrap().into_inner();
    let second = controller.list_volumes(list(&first.next_token)).await.unwrap().into_inner();
    let sizes = [&first, &second].map(|page| page.entries[0].volume.as_ref().unwrap().capacity_bytes >> 20);
    assert_eq!((sizes[0] + sizes[1], second.next_token.as_str()), (48, ""));
    assert_eq!(code(controller.list_volumes(list("nonsense")).await), Aborted);

    for (mebibytes, expected) in [(24, 24), (24, 24), (8, 24)] {
        let request =
            proto::ControllerExpandRequest { volume_id: id.clone(), capacity_range: range(mebibytes) };
        assert_eq!(
            controller.controller_expand_volume(request).await.unwrap().get_ref().capacity_bytes,
            expected << 20
        );
    }
    let capacity = controller.get_capacity(proto::CapacityRequest::default()).await.unwrap().into_inner();
    assert_eq!(capacity.available_capacity, (1024 - 56) << 20);
    for (key, value, expected) in [
        ("iops", "900", Code::Ok),
        ("mirrored", "false", InvalidArgument),
        ("policy", "silver", InvalidArgument),
    ] {
        let mutable_parameters = [(key.to_owned(), value.to_owned())].into();
        let request = proto::ModifyRequest { volume_id: id.clone(), mutable_parameters };
        assert_eq!(code(controller.controller_modify_volume(request).await), expected);
    }
    let shown = pair.ask("a", &["volume", "show", &id]);
    assert_eq!((&shown["iops_limit"], &shown["policies"]), (&json!(900), &json!(["gold"])));
    for (file_system, is_confirmed) in [(None, true), (Some("xfs"), false)] {
        let volume_capabilities = vec![capability(Mode::MultiNodeMultiWriter, file_system)];
        let request =
            proto::ValidateRequest { volume_id: id.clone(), volume_capabilities, ..Default::default() };
        assert_eq!(
            controller.validate_volume_capabilities(request).await.unwrap().get_ref().confirmed.is_some(),
            is_confirmed
        );
    }

    // An ID outlasts a rename, and never leads to a later volume of the same name or to one outside the scope.
    pair.list("a", &["volume", "rename", "pvc-1", "renamed"]);
    let (next, foreign) =
        (create(controller, new_volume("pvc-1", 16, None)).await, pair.ask("a", &["volume", "show", "demo"]));
    for gone in [&id, &id, &long, UNKNOWN, "pvc-1", foreign["wwid"].as_str().unwrap()] {
        controller.delete_volume(volume(gone)).await.unwrap();
    }
    assert_eq!(code(controller.delete_volume(volume("")).await), InvalidArgument);
    assert_eq!(code(controller.controller_get_volume(volume(&id)).await), NotFound);
    assert!(controller.controller_get_volume(volume(&next)).await.is_ok());
    assert_eq!(pair.volumes("b"), 2);
}

#[tokio::test]
async fn snapshots_outlive_their_volumes_and_clones_their_snapshots() {
    let platform = Platform::start(&[]);
    let (_driver, channel) = platform.driver(None);
    let (controller, groups) =
        (&mut ControllerClient::new(channel.clone()), &mut GroupControllerClient::new(channel));
    let (one, two) = (
        create(controller, new_volume("one", 16, None)).await,
        create(controller, new_volume("two", 16, None)).await,
    );
    let taken = controller.create_snapshot(new_snapshot(&one, "s")).await.unwrap().into_inner();
    assert_eq!(controller.create_snapshot(new_snapshot(&one, "s")).await.unwrap().into_inner(), taken);
    for (volume, name, expected) in [
        (&*two, "s", AlreadyExists),
        (UNKNOWN, "t", NotFound),
        (&one, "", InvalidArgument),
        ("", "t", InvalidArgument),
    ] {
        assert_eq!(code(controller.create_snapshot(new_snapshot(volume, name)).await), expected);
    }

    let new_group = |ids: &[&String]| proto::CreateGroupRequest {
        name: "g".to_owned(),
        source_volume_ids: ids.iter().map(|id| id.to_string()).collect(),
        ..Default::default()
    };
    let group = groups.create_volume_group_snapshot(new_group(&[&one, &two])).await.unwrap().into_inner();
    assert_eq!(
        groups.create_volume_group_snapshot(new_group(&[&two, &one])).await.unwrap().into_inner(),
        group
    );
    assert_eq!(code(groups.create_volume_group_snapshot(new_group(&[&one])).await), AlreadyExists);
    let group = group.group_snapshot.unwrap();
    let members = Vec::from_iter(group.snapshots.iter().map(|snapshot| snapshot.snapshot_id.clone()));
    let of = |ids: &[String]| proto::GroupRequest {
        group_snapshot_id: group.group_snapshot_id.clone(),
        snapshot_ids: ids.to_vec(),
    };
    assert_eq!(code(controller.delete_snapshot(snapshot(&members[0])).await), InvalidArgument);
    assert_eq!(code(groups.delete_volume_group_snapshot(of(&members[..1])).await), InvalidArgument);

    controller.delete_volume(volume(&one)).await.unwrap();
    controller.delete_volume(volume(&two)).await.unwrap();
    assert!(
        controller.list_volumes(proto::ListRequest::default()).await.unwrap().get_ref().entries.is_empty()
    );
    assert_eq!(
        controller.list_snapshots(proto::ListRequest::default()).await.unwrap().get_ref().entries.len(),
        3
    );
    assert_eq!(
        groups
            .get_volume_group_snapshot(of(&members))
            .await
            .unwrap()
            .into_inner()
            .group_snapshot
            .unwrap()
            .snapshots
            .len(),
        2
    );
    let id = taken.snapshot.as_ref().unwrap().snapshot_id.clone();
    assert_eq!(controller.get_snapshot(snapshot(&id)).await.unwrap().into_inner(), taken);
    let restored = controller
        .create_volume(new_volume("one", 20, Some(&id)))
        .await
        .unwrap()
        .into_inner()
        .volume
        .unwrap();
    assert_eq!(
        (restored.capacity_bytes, restored.content_source.unwrap().snapshot),
        (20 << 20, Some(snapshot(&id)))
    );
    for _ in 0..2 {
        groups.delete_volume_group_snapshot(of(&members)).await.unwrap();
        controller.delete_snapshot(snapshot(&id)).await.unwrap();
    }
    assert_eq!(code(groups.get_volume_group_snapshot(of(&members)).await), NotFound);
    assert_eq!(code(controller.get_snapshot(snapshot(&id)).await), NotFound);
    assert_eq!(platform.volumes("b"), ["one"]);
    assert!(controller.create_snapshot(new_snapshot(&restored.volume_id, "s")).await.is_ok());
}

#[tokio::test]
async fn a_deleted_claim_is_restored_from_any_snapshot_within_a_quota_for_one() {
    let platform = Platform::start(&["--quota", "100M"]);
    let (pair, (_driver, channel)) = (&platform.pair, platform.driver(None));
    let controller = &mut ControllerClient::new(channel);
    pair.list("a", &["policy", "add", "gold", "--every", "1day", "--keep", "30", "--protect-for", "2days"]);
    pair.list("a", &["policy", "attach", "gold", "--label", "policy=gold"]);
    let claim = |name: &str, source: Option<&str>| proto::CreateVolumeRequest {
        capacity_range: Some(proto::CapacityRange { required_bytes: 100_000_000, limit_bytes: 0 }),
        ..new_volume(name, 0, source)
    };
    let first = create(controller, with(&[("policy", "gold")], claim("first", None))).await;
    let snapshots = || pair.list("a", &["snapshot", "list", "first"]);
    wait_until("the policy has taken a snapshot", || !snapshots().is_empty());
    controller.delete_volume(volume(&first)).await.unwrap();
    let kept = api(&platform, &["GET", "volumes?deleted=true"]).1["volumes"][0].clone();
    assert!(kept["purge_ms"].as_u64().unwrap() > kept["deleted_ms"].as_u64().unwrap() + 29 * 86_400_000);
    let handle = format!("{first}@{}", snapshots()[0]["name"].as_str().unwrap());
    let found = controller.get_snapshot(snapshot(&handle)).await.unwrap().into_inner();
    assert_eq!(found.snapshot.unwrap().size_bytes, 100_000_000);

    let second = create(controller, with(&[("policy", "gold")], claim("second", Some(&handle)))).await;
    pair.list("a", &["snapshot", "create", "second@night"]);
    controller.delete_volume(volume(&second)).await.unwrap();
    create(controller, claim("third", Some(&format!("{second}@night")))).await;
    assert_eq!(pair.ask("a", &["policy", "list"])["volume_count"], 0);
    let mapped = api(&platform, &["PUT", "volumes/second/access/iqn.2026-01.org:host"]).1;
    assert_eq!(mapped["code"], "token-quota-exceeded");
    pair.list("a", &["snapshot", "delete", "second@night", "--deferred"]);
    wait_until("its volume has followed", || platform.volumes("a") == ["third"]);

    pair.list("a", &["volume", "undelete", "first"]);
    assert_eq!(pair.ask("a", &["policy", "list"])["volume_count"], 1);
    controller.controller_get_volume(volume(&first)).await.unwrap();
}

#[tokio::test]
async fn a_node_is_fenced_before_its_volume_goes_elsewhere() {
    let platform = Platform::start(&[]);
    let (pair, (_driver, channel)) = (&platform.pair, platform.driver(None));
    let controller = &mut ControllerClient::new(channel);
    let ((first, channel), (_second, other)) = (platform.driver(Some("k1")), platform.driver(Some("k2")));
    let (mut node, mut other) = (NodeClient::new(channel), NodeClient::new(other));
    let k1 = node.node_get_info(Empty {}).await.unwrap().into_inner().node_id;
    let k2 = other.node_get_info(Empty {}).await.unwrap().into_inner().node_id;
    let id = create(controller, new_volume("v", 16, None)).await;
    let stage = |volume_id: &str, path: &str| proto::StageRequest {
        volume_id: volume_id.to_owned(),
        staging_target_path: path.to_owned(),
        volume_capability: Some(capability(Mode::SingleNodeWriter, Some("ext4"))),
    };
    let path = pair.dir.join("mount").display().to_string();
    for (request, expected) in [
        (stage(&id, &path), NotFound),
        (stage("", &path), InvalidArgument),
        (stage(&id, ""), InvalidArgument),
    ] {
        assert_eq!(code(node.node_stage_volume(request).await), expected);
    }
    let at = proto::PathRequest { volume_id: id.clone(), path };
    assert_eq!(code(node.node_get_volume_stats(at.clone()).await), NotFound);
    node.node_unpublish_volume(at.clone()).await.unwrap();
    node.node_unstage_volume(at).await.unwrap();

    let writer = Mode::SingleNodeWriter;
    for (request, expected) in [
        (publish(&id, "k9.test", writer), NotFound),
        (publish(UNKNOWN, &k1, writer), NotFound),
        (publish(&id, "", writer), InvalidArgument),
        (publish(&id, &k1, writer), Code::Ok),
        (publish(&id, &k1, writer), Code::Ok),
        (publish(&id, &k1, Mode::SingleNodeReaderOnly), AlreadyExists),
        (publish(&id, &k2, writer), FailedPrecondition),
        (publish(&id, &k2, Mode::MultiNodeReaderOnly), FailedPrecondition),
    ] {
        assert_eq!(
            code(controller.controller_publish_volume(request.clone()).await),
            expected,
            "{request:?}"
        );
    }
    assert_eq!(code(controller.delete_volume(volume(&id)).await), FailedPrecondition);

    // The node's driver is gone, and its kernel goes on writing.
    drop(first);
    let host = pair.ask("a", &["host", "show", &k1]);
    let login =
        LoginSettings::normal(host["initiators"][0].as_str().unwrap(), host["target"].as_str().unwrap());
    assert!(Session::open(pair.portal_of("a"), login.clone()).is_err(), "CHAP is required");
    pair.list("a", &["access", "chap", "clear", &format!("host:{k1}")]);
    let mut sessions = ["a", "b"].map(|node| Session::open(pair.portal_of(node), login.clone()).unwrap());
    let mut can_write = || {
        let write = write_command(0, 0, 8, Bytes::from(vec![1; 4096]));
        sessions.each_mut().map(|session| {
            (0..4).any(|_| session.execute(write.clone()).is_ok_and(|outcome| outcome.is_good()))
        })
    };
    let is_blank = || api(&platform, &["GET", &format!("volumes/{id}/allocation")]).1["blank"] == true;
    let format = |host: &str| {
        let body = serde_json::json!({ "host": host }).to_string();
        api(&platform, &["PUT", &format!("volumes/{id}/formatting"), &body]).1["formatting"] == true
    };
    assert!(is_blank() && !format(&k2) && format(&k1) && can_write() == [true; 2] && !is_blank());
    assert!(format(&k1), "an interrupted mkfs is repeated");
    controller.controller_publish_volume(publish(&id, &k1, Mode::MultiNodeMultiWriter)).await.unwrap();
    assert!(!format(&k1), "it has been a raw disk since");
    for _ in 0..2 {
        controller.controller_unpublish_volume(unpublish(&id, &k1)).await.unwrap();
    }
    controller.controller_publish_volume(publish(&id, &k2, Mode::MultiNodeMultiWriter)).await.unwrap();
    assert_eq!(can_write(), [false; 2]);
    let refusal = controller
        .controller_publish_volume(publish(&id, &k1, Mode::MultiNodeMultiWriter))
        .await
        .unwrap_err();
    assert!(refusal.message().contains("old disk") && can_write() == [false; 2], "{refusal}");

    // It has restarted, and has no disks.
    drop(sessions);
    let _first = platform.driver(Some("k1"));
    controller.controller_publish_volume(publish(&id, &k1, Mode::MultiNodeMultiWriter)).await.unwrap();
    let status = controller.controller_get_volume(volume(&id)).await.unwrap().into_inner().status.unwrap();
    assert_eq!((status.published_node_ids, status.volume_condition.unwrap().abnormal), (vec![k1, k2], false));
    controller.controller_unpublish_volume(unpublish(&id, "")).await.unwrap();
    controller.delete_volume(volume(&id)).await.unwrap();
}

#[tokio::test]
async fn calls_go_on_through_either_node_and_never_take_a_stale_answer() {
    let platform = Platform::start(&[]);
    let (pair, (_driver, channel)) = (&platform.pair, platform.driver(None));
    let controller = &mut ControllerClient::new(channel);
    let first = create(controller, new_volume("first", 16, None)).await;
    platform.wait_until_in_sync();
    signal("-STOP", pair.pid("a"));
    let second = create(controller, new_volume("second", 16, Some(&first))).await;
    signal("-CONT", pair.pid("a"));
    let only_a = ["--api", platform.api.split(',').next().unwrap()];
    assert_eq!(
        api(&platform, &[&only_a[..], &["GET", &format!("volumes/{second}")]].concat()).1["name"],
        "second"
    );
    platform.wait_until_in_sync();
    pair.kill("b");
    controller.create_snapshot(new_snapshot(&first, "s")).await.unwrap();
    let status = controller.controller_get_volume(volume(&first)).await.unwrap().into_inner().status.unwrap();
    assert!(status.volume_condition.unwrap().abnormal);

    pair.kill("w");
    assert_eq!(api(&platform, &["--timeout", "2", "GET", "volumes/none"]).0, 69);
    let (exit_code, refusal) = api(&platform, &["--stale", "GET", "volumes/none"]);
    assert_eq!((exit_code, &refusal["code"]), (65, &json!("volume-not-found")));
    let mut untrusting = platform.command(env!("CARGO_BIN_EXE_gemel"));
    untrusting.arg("api").args(only_a).args(["--fingerprint", &"00".repeat(32), "GET", "caller"]);
    assert!(errors(&finish(untrusting)).contains(&platform.fingerprint));
}

/// Runs `gemel api`, and returns its exit code and output.
fn api(platform: &Platform, arguments: &[&str]) -> (i32, Value) {
    let mut command = platform.command(env!("CARGO_BIN_EXE_gemel"));
    command.args(["--json", "api"]).args(arguments);
    let output = finish(command);
    (output.status.code().unwrap(), serde_json::from_slice(&output.stdout).unwrap_or_default())
}
