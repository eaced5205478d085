//! Plans for points that have a manifest.

use super::*;
use crate::timeline::Timelines;

/// The machines a and b, whose disks have the cuts 10 and 20.
fn protected() -> Third {
    let mut third = Third::with(&[(1, "a0", 1), (2, "a1", 1), (3, "b0", 2)]);
    third.learn(&[(1, "a0"), (2, "a1"), (3, "b0")], &[]);
    third.arrive(10, &[(1, "a0"), (2, "a1")]);
    third.arrive(20, &[(3, "b0")]);
    third
}

/// The selection of a time, for replicas that have these cuts.
fn at(unix_ms: u64, cuts: [&[u32]; 3]) -> Selection {
    let arrival = |cut: &u32| {
        let (version, unix_ms) =
            (Watermark { sequence: (*cut).into(), ..Watermark::default() }, (*cut).into());
        Arrival {
            point: ReceivedPoint { name: String::new(), version, cut: Some(*cut), unix_ms },
            unix_ms,
            changed_bytes: None,
        }
    };
    let timelines =
        Timelines::from_iter((1..).map(VolumeId).zip(cuts.map(|cuts| cuts.iter().map(arrival).collect())));
    Selection { catalog_at_ms: Some(unix_ms), timelines: Some(timelines), ..selection() }
}

#[test]
fn a_disk_that_has_moved_since_its_last_cut_is_in_the_machine_of_that_cut() {
    let mut third = protected();
    third.learn(&[(1, "a0"), (2, "c0"), (3, "b0")], &[]);
    assert_eq!(third.planned(None), "a0#1 ready, a1#2 ready, b0#3 ready");
    assert_eq!(
        third.plan_of(&Selection { is_current: true, ..selection() }),
        "a0#1 ready, b0#3 ready, c0#2 ready"
    );
}

#[test]
fn a_machine_misses_a_disk_that_has_a_later_point_in_another() {
    let mut third = protected();
    third.learn(&[(1, "a0"), (2, "b1"), (3, "b0")], &[]);
    third.arrive(30, &[(2, "b1"), (3, "b0")]);
    assert_eq!(third.planned(None), "a0#1 ready, a1#2 other-point, b0#3 ready, b1#2 ready");
    third.arrive(40, &[(1, "a0")]);
    assert_eq!(third.planned(None), "a0#1 ready, b0#3 ready, b1#2 ready");
    let cuts: [&[u32]; 3] = [&[10, 40], &[10, 30], &[20, 30]];
    assert_eq!(third.plan_of(&at(25, cuts)), "a0#1 ready, a1#2 ready, b0#3 ready");
    assert_eq!(third.plan_of(&at(45, cuts)), third.planned(None));
}

#[test]
fn a_machine_misses_a_disk_whose_replica_is_purged() {
    let mut third = protected();
    third.learn(&[(1, "a0"), (3, "b0")], &[2]);
    third.apply(Command::DeleteVolume { name: "a1".parse().unwrap(), force: true, deleted_unix_ms: 200 });
    assert_eq!(third.planned(None), "a0#1 ready, a1#2 no-point, b0#3 ready");
}

#[test]
fn a_disk_that_was_deleted_for_a_while_does_not_take_its_machine_back() {
    let mut third = protected();
    third.arrive(30, &[(1, "a0")]);
    third.arrive(50, &[(1, "a0"), (2, "a1")]);
    let plan = plan(&third.0, &at(40, [&[10, 30, 50], &[10, 50], &[20]]));
    let states = Vec::from_iter(plan.machines[0].disks.iter().map(|disk| disk.state.name()));
    assert_eq!((plan.machines[0].point_unix_ms, states), (Some(30), vec!["ready", "other-point"]));
}

#[test]
fn a_disk_whose_former_name_another_has_taken_gets_its_new_one() {
    let mut third = protected();
    third.learn(&[(1, "a0"), (2, "a2"), (3, "a1")], &[]);
    let mut next = third.0.manifests(&campus()).last().unwrap().clone();
    next.disks.values_mut().for_each(|member| member.entry.name = "a1".parse().unwrap());
    third.apply(CatalogCommand::Manifest(next).into());
    assert_eq!(third.planned(None), "a0#1 ready, a2#2 ready, a1#3 ready");
}

#[test]
fn a_machine_that_has_got_the_label_since_its_last_cut_is_promoted_with_it() {
    let (mut third, mut all) = (protected(), announcement(&[(1, "a0"), (2, "a1"), (3, "b0")], &[]));
    all.volumes
        .values_mut()
        .take(2)
        .for_each(|entry| entry.labels = [("app".to_owned(), "epr".to_owned())].into());
    third.receive(&all, 200);
    assert_eq!(third.plan_of(&Selection::of("app=epr")), "a0#1 ready, a1#2 ready");
}

#[test]
fn cuts_that_are_alike_share_a_manifest_until_their_points_have_expired() {
    let mut third = protected();
    third.arrive(30, &[(1, "a0"), (2, "a1")]);
    third.arrive(40, &[(1, "a0"), (2, "a2")]);
    for (volume, count) in [(1, 3), (2, 2)] {
        assert_eq!(third.0.manifests(&campus()).count(), 3);
        let oldest = crate::manifest::ranges(&third.0, VolumeId(volume)).remove(0);
        assert_eq!((oldest.start().sequence, oldest.end().sequence), (10, 30));
        third.apply(CatalogCommand::Expire(VolumeId(volume), vec![oldest]).into());
        assert_eq!(third.0.manifests(&campus()).count(), count);
    }
}

#[test]
fn earlier_names_outlast_a_flood_of_manifests() {
    let mut third = protected();
    for number in 0..40 {
        let mut flood =
            Manifest { since_unix_ms: 9000 + number, ..third.0.manifests(&campus()).next().unwrap().clone() };
        flood.until_unix_ms = None;
        for member in flood.disks.values_mut() {
            member.entry.name = format!("x{number}").parse().unwrap();
            member.entry.description = "x".repeat(512 << 10);
        }
        third.apply(CatalogCommand::Manifest(flood).into());
    }
    assert_eq!(third.0.manifests(&campus()).count(), 2 + 7 + 1);
    assert_eq!(
        third.plan_of(&Selection { catalog_at_ms: Some(8000), ..selection() }),
        "a0#1 ready, a1#2 ready, b0#3 ready"
    );
}

#[test]
fn a_promoted_disk_stays_in_the_machine_of_its_point() {
    let mut third = protected();
    third.learn(&[(1, "a0"), (2, "b1"), (3, "b0")], &[]);
    (1..3).for_each(|volume| third.change(volume, |own| own.role = ReplicationRole::Promoted));
    let only = Some((1..=3).map(|id| ClusterUuid([id; 16])).collect());
    assert_eq!(third.plan_of(&Selection { only, ..selection() }), "a0#1 promoted, a1#2 promoted, b0#3 ready");
}

#[test]
fn a_manifest_that_has_arrived_under_a_wrong_clock_counts_by_its_points() {
    let mut third = protected();
    third.arrive(30, &[(1, "a0")]);
    let misdated =
        Manifest { since_unix_ms: 900_000, ..third.0.manifests(&campus()).last().unwrap().clone() };
    let mut third = protected();
    third.receive(&announcement(&[(1, "a0"), (3, "b0")], &[2]), 900_000);
    third.apply(CatalogCommand::Manifest(misdated).into());
    assert_eq!(third.plan_of(&at(40, [&[10, 30], &[10], &[20]])), "a0#1 ready, a1#2 deleted, b0#3 ready");
}

#[test]
fn a_machine_has_its_last_point_while_the_successor_of_its_only_disk_has_none() {
    let mut third = protected();
    third.learn(&[(1, "a0"), (2, "a1"), (4, "b1")], &[3]);
    assert_eq!(third.planned(None), "a0#1 ready, a1#2 ready, b0#3 ready, b1#4 no-point");
}

#[test]
fn a_deleted_disk_stays_in_its_machine_of_a_larger_group() {
    let mut third = protected();
    third.arrive(30, &[(1, "a0"), (2, "a1"), (3, "b0")]);
    third.learn(&[(1, "a0"), (3, "b0")], &[2]);
    assert_eq!(third.planned(None), "a0#1 ready, a1#2 ready, b0#3 ready");
}

#[test]
fn a_disk_that_was_cut_with_its_former_group_does_not_displace_its_new_machine() {
    let mut third = protected();
    third.arrive(30, &[(1, "a0"), (2, "b1")]);
    assert_eq!(third.planned(None), "a0#1 ready, b0#3 ready, b1#2 other-point");
}

#[test]
fn the_disks_that_have_left_a_machine_do_not_outvote_its_newer_point() {
    let mut third = protected();
    third.arrive(30, &[(1, "a0"), (2, "a1"), (3, "a2")]);
    third.arrive(40, &[(1, "a0")]);
    assert_eq!(third.planned(None), "a0#1 ready, a1#2 other-point, a2#3 other-point");
}

#[test]
fn a_cut_counts_from_when_all_its_disks_have_arrived() {
    let mut third = Third::with(&[(1, "a0", 1), (2, "a1", 1)]);
    third.learn(&[(1, "a0"), (2, "a1")], &[]);
    third.arrive(10, &[(1, "a0")]);
    third.arrive(30, &[(1, "a0"), (2, "a1")]);
    let mut selection = at(40, [&[10, 30], &[30], &[]]);
    selection.timelines.as_mut().unwrap().get_mut(&VolumeId(2)).unwrap()[0].unix_ms = 50;
    assert_eq!(
        (third.plan_of(&selection), plan(&third.0, &selection).machines[0].point_unix_ms),
        ("a0#1 ready".to_owned(), Some(10))
    );
}

#[test]
fn a_name_and_a_time_select_only_the_machine_of_that_time() {
    let mut third = protected();
    third.arrive(30, &[(2, "b1"), (3, "b0")]);
    let (only, with_disk) = (Some([2, 3].map(|id| ClusterUuid([id; 16])).into()), Some(ClusterUuid([3; 16])));
    let by_name = Selection { key: String::new(), only, with_disk, ..at(25, [&[10], &[10, 30], &[20, 30]]) };
    assert_eq!(third.plan_of(&by_name), "b0#3 ready");
}

#[test]
fn a_replaced_disk_does_not_stand_in_for_a_successor_whose_points_are_gone() {
    let mut third = Third::with(&[(1, "a0", 1), (2, "a1", 1)]);
    third.learn(&[(1, "a0"), (2, "a1")], &[]);
    third.arrive(10, &[(1, "a0")]);
    third.learn(&[(2, "a1")], &[1]);
    third.arrive(200, &[(2, "a1")]);
    assert_eq!(third.plan_of(&at(300, [&[10], &[400], &[]])), "a0#1 deleted, a1#2 no-point");
    third.change(2, |own| own.role = ReplicationRole::Replica(ReplicaState::default()));
    assert_eq!(third.planned(None), "a0#1 deleted, a1#2 no-point");
}
