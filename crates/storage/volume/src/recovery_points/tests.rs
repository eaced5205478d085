//! Taking, finding and dropping the recovery points of one volume.

use std::time::Duration;

use bytes::Bytes;

use super::*;
use crate::device::{BlockDevice, DeviceGeometry};
use crate::snapshot::{SnapshotKind, SnapshotRecord};
use crate::{VolumeParameters, VolumeServices};
use gemel_base::buffer::BufferPool;
use gemel_base::units::VolumeId;
use gemel_testkit::executor::Executor;
use gemel_testkit::memory_store::MemoryStore;

/// Per volume.
const MAX_SNAPSHOTS: usize = 400;

fn with_volume<F: Future<Output = ()>>(work: impl FnOnce(Volume<MemoryStore>) -> F) {
    let executor = Executor::new(1);
    let runtime = executor.world("node");
    let store = Rc::new(MemoryStore::new(runtime.clone(), Duration::from_micros(100)));
    store.limit_snapshots(MAX_SNAPSHOTS);
    let geometry = DeviceGeometry { logical_block_bytes: 4096, block_count: 64 };
    let parameters = VolumeParameters { id: VolumeId(5), epoch: 1, next_sequence: 1, geometry };
    let services = VolumeServices { store, runtime, pool: BufferPool::new(1 << 20) };
    executor.block_on(work(Volume::open(parameters, services))).unwrap();
}

fn block(value: u8) -> Vec<Bytes> {
    vec![Bytes::from(vec![value; 4096])]
}

fn times(volume: &Volume<MemoryStore>) -> Vec<u64> {
    volume.recovery_points().unwrap().iter().map(|point| point.times.taken_unix_ms).collect()
}

#[test]
fn a_recovery_point_is_taken_after_a_write() {
    with_volume(|volume| async move {
        volume.write(0, block(1)).await.unwrap();
        assert_eq!(volume.take_recovery_point(1000, &[]).await, Ok(true));
        assert_eq!(volume.take_recovery_point(2000, &[]).await, Ok(false), "nothing is new");
        volume.write(0, block(2)).await.unwrap();
        assert_eq!(volume.take_recovery_point(900, &[]).await, Ok(true), "the clock was set back");
        volume.unmap(0, 1).await.unwrap();
        assert_eq!(volume.take_recovery_point(5000, &[]).await, Ok(true));
        let points = volume.recovery_points().unwrap();
        assert_eq!(times(&volume), [1000, 1001, 5000]);
        for (point, value) in points.iter().zip([1, 2, 0]) {
            let shown = volume.read_at(point.version, 0, 1).await.unwrap().concat();
            assert!(shown.iter().all(|byte| *byte == value), "{value}");
        }
        assert_eq!(volume.snapshots().await, Ok(Vec::new()), "they are in no list");
    });
}

#[test]
fn what_the_window_needs_stays() {
    with_volume(|volume| async move {
        for second in 1..=9 {
            volume.write(0, block(second)).await.unwrap();
            assert_eq!(volume.take_recovery_point(u64::from(second) * 1000, &[]).await, Ok(true));
        }
        let points = volume.recovery_points().unwrap();
        let needed = [points[1].version];
        assert_eq!(volume.drop_recovery_points(PruneRule::Before(5500), &needed).await, Ok(3));
        assert_eq!(
            times(&volume),
            [2000, 5000, 6000, 7000, 8000, 9000],
            "that of 5 s says what was at 5.5 s"
        );
        assert_eq!(volume.drop_recovery_points(PruneRule::Before(5500), &needed).await, Ok(0));
        assert_eq!(volume.take_recovery_point(9500, &[]).await, Ok(true), "it says that not all are kept");
        // The state at 3 s is no longer known, although the point before it is kept for a clone.
        let kept = volume.recovery_points().unwrap();
        let shown = |at| recovery_point_at(&kept, at).map(|point| point.times.taken_unix_ms);
        assert_eq!(
            [2000, 3000, 4999, 5000, 5999, 6000, 99_000].map(shown),
            [None, None, None, Some(5000), Some(5000), Some(6000), Some(9500)]
        );
        assert_eq!(volume.take_recovery_point(10_000, &[]).await, Ok(false), "nothing is new");
        assert_eq!(volume.drop_recovery_points(PruneRule::All, &needed).await, Ok(6));
        assert_eq!(times(&volume), [2000]);
        // A restarted window does not cover the time in between.
        volume.write(0, block(10)).await.unwrap();
        assert_eq!(volume.take_recovery_point(20_000, &[]).await, Ok(true));
        let kept = volume.recovery_points().unwrap();
        assert_eq!(recovery_point_at(&kept, 19_999), None);
        assert_eq!(recovery_point_at(&kept, 20_000).map(|point| point.version), Some(kept[1].version));
    });
}

#[test]
fn what_a_volume_is_rolled_back_to_stays_and_none_is_taken_meanwhile() {
    with_volume(|volume| async move {
        volume.write(0, block(1)).await.unwrap();
        volume.take_recovery_point(1000, &[]).await.unwrap();
        volume.write(0, block(2)).await.unwrap();
        volume.take_recovery_point(2000, &[]).await.unwrap();
        let to = volume.recovery_points().unwrap()[0].version;
        let before = SnapshotRecord {
            id: 1,
            name: "before".to_owned(),
            taken_unix_ms: 3000,
            protected_until_unix_ms: None,
            kind: SnapshotKind::Manual,
            group: None,
        };
        volume.roll_back(to, &before).await.unwrap();
        volume.write(1, block(3)).await.unwrap();
        assert!(volume.rollback().unwrap().is_some());
        assert_eq!(volume.take_recovery_point(4000, &[]).await, Ok(false));
        assert_eq!(volume.drop_recovery_points(PruneRule::All, &[]).await, Ok(1));
        assert_eq!(times(&volume), [1000]);
    });
}

#[test]
fn a_restarted_window_begins_with_the_current_state() {
    with_volume(|volume| async move {
        volume.write(0, block(1)).await.unwrap();
        assert_eq!(volume.take_recovery_point(1000, &[]).await, Ok(true));
        assert_eq!(volume.drop_recovery_points(PruneRule::All, &[]).await, Ok(1));
        assert_eq!((volume.kept_since(None), volume.window()), (None, Ok(Vec::new())));
        assert_eq!(volume.take_recovery_point(9000, &[]).await, Ok(true), "though nothing was written");
        assert_eq!((times(&volume), volume.kept_since(None)), (vec![9000], Some(9000)));
    });
}

#[test]
fn a_window_whose_only_point_is_cloned_outlasts_a_restart() {
    with_volume(|volume| async move {
        volume.write(0, block(1)).await.unwrap();
        volume.take_recovery_point(1000, &[]).await.unwrap();
        let cloned = [volume.recovery_points().unwrap()[0].version];
        for (now_ms, is_taken) in [(2000, true), (3000, false)] {
            volume.outlast_clones(&cloned);
            assert_eq!(volume.take_recovery_point(now_ms, &cloned).await, Ok(is_taken));
        }
        volume.write(0, block(2)).await.unwrap();
        let volume = reopened(&volume);
        assert_eq!(volume.take_recovery_point(9000, &cloned).await, Ok(true));
        assert_eq!(volume.kept_since(None), Some(1000));
    });
}

#[test]
fn a_clone_origin_does_not_reopen_a_closed_window() {
    with_volume(|volume| async move {
        volume.write(0, block(1)).await.unwrap();
        volume.take_recovery_point(1000, &[]).await.unwrap();
        let cloned = [volume.recovery_points().unwrap()[0].version];
        let volume = reopened(&volume);
        assert_eq!(volume.take_recovery_point(2000, &cloned).await, Ok(false), "the window goes on");
        assert_eq!(volume.kept_since(None), Some(1000));
        volume.drop_recovery_points(PruneRule::All, &cloned).await.unwrap();
        volume.write(0, block(2)).await.unwrap();
        let volume = reopened(&volume);
        assert_eq!(volume.take_recovery_point(9000, &cloned).await, Ok(true));
        let window = volume.window().unwrap();
        assert_eq!(
            [1000, 8999, 9000].map(|at| recovery_point_at(&window, at)),
            [None, None, Some(window[1])]
        );
    });
}

#[test]
fn points_dated_by_a_wrong_clock_hide_nothing() {
    with_volume(|volume| async move {
        for (value, now_ms) in [(1, 10_000), (2, 900_000), (3, 901_000), (4, 12_000), (5, 13_000)] {
            volume.write(0, block(value)).await.unwrap();
            assert_eq!(volume.take_recovery_point(now_ms, &[]).await, Ok(true));
        }
        let shown = |at| {
            let window = volume.window().unwrap();
            recovery_point_at(&window, at).map(|point| (point.version.sequence, point.times.taken_unix_ms))
        };
        assert_eq!(times(&volume), [10_000, 900_000, 901_000, 12_000, 13_000]);
        assert_eq!([10_500, 12_500, 950_000].map(|at| shown(at).unwrap().1), [10_000, 12_000, 13_000]);
        assert_eq!(volume.drop_recovery_points(PruneRule::Before(12_500), &[]).await, Ok(3));
        assert_eq!((times(&volume), volume.kept_since(None)), (vec![12_000, 13_000], Some(12_000)));
    });
}

#[test]
fn thinning_keeps_the_oldest_point_and_the_last_before_a_pause() {
    with_volume(|volume| async move {
        for second in (10..40).chain(1000..1030) {
            volume.write(0, block(second as u8 | 1)).await.unwrap();
            assert_eq!(volume.take_recovery_point(second * 1000, &[]).await, Ok(true));
        }
        assert!(volume.drop_recovery_points(PruneRule::Beyond(8), &[]).await.unwrap() >= 52);
        assert!([10_000, 39_000, 1_029_000].iter().all(|kept| times(&volume).contains(kept)));
        assert_eq!(recovery_point_at(&volume.window().unwrap(), 10_500).unwrap().times.taken_unix_ms, 10_000);
    });
}

#[test]
fn setting_the_clock_back_does_not_expire_points_early() {
    with_volume(|volume| async move {
        // After 80 s the clock is a minute behind, for two recovery points.
        for (value, now_ms) in [(1, 60_000), (2, 70_000), (3, 80_000), (4, 21_000), (5, 22_000), (6, 90_000)]
        {
            volume.write(0, block(value)).await.unwrap();
            assert_eq!(volume.take_recovery_point(now_ms, &[]).await, Ok(true));
        }
        assert_eq!(newer_half_since(&volume.window().unwrap()), Some(80_000));
        let dropped = async |since| volume.drop_recovery_points(PruneRule::Before(since), &[]).await;
        assert_eq!(dropped(65_000).await, Ok(0), "that of 60 s says what was at 65 s");
        assert_eq!(dropped(70_000).await, Ok(1));
        assert_eq!(times(&volume), [70_000, 80_000, 21_000, 22_000, 90_000]);
        assert_eq!(dropped(80_000).await, Ok(3));
        assert_eq!(times(&volume), [22_000, 90_000]);
    });
}

#[test]
fn a_rejected_point_is_taken_after_thinning() {
    with_volume(|volume| async move {
        let mut now_ms = 0;
        let refused = loop {
            now_ms += 1000;
            volume.write(0, block(1)).await.unwrap();
            if let Err(error) = volume.take_recovery_point(now_ms, &[]).await {
                break error;
            }
        };
        assert_eq!(refused, StoreError::TooManySnapshots(volume.id()).into());
        assert_eq!(
            volume.take_recovery_point(now_ms, &[]).await,
            Err(refused),
            "a rejected point does not count as taken"
        );
        let before = times(&volume);
        assert_eq!(volume.drop_recovery_points(PruneRule::EverySecond, &[]).await, Ok(before.len() / 4));
        assert_eq!(volume.take_recovery_point(now_ms, &[]).await, Ok(true));
        assert_eq!(times(&volume)[..3], [before[0], before[2], before[4]]);
        assert_eq!(volume.kept_since(None), Some(1000), "it goes back as far");
    });
}

#[test]
fn thinning_for_a_replica_keeps_the_start_of_the_window() {
    with_volume(|volume| async move {
        for second in 1..=200 {
            volume.write(0, block(second)).await.unwrap();
            assert_eq!(volume.take_recovery_point(u64::from(second) * 1000, &[]).await, Ok(true));
        }
        let lacked = |common| PruneRule::Lacked { common, most: 128 };
        let had = volume.recovery_points().unwrap();
        assert_eq!(volume.drop_recovery_points(lacked(had[71].version), &[]).await, Ok(0), "it lacks few");
        assert_eq!(volume.drop_recovery_points(lacked(Version::default()), &[]).await, Ok(149));
        let left = times(&volume);
        assert_eq!((left[..3].to_vec(), left.last()), (vec![1000, 4000, 8000], Some(&200_000)));
        assert_eq!(volume.drop_recovery_points(lacked(Version::default()), &[]).await, Ok(0));
        assert_eq!(
            (volume.kept_since(None), volume.take_recovery_point(201_000, &[]).await),
            (Some(1000), Ok(false))
        );
    });
}

#[test]
fn a_stay_at_another_site_is_a_gap_from_the_last_sign_of_use() {
    for (replicated_unix_ms, last_write, last_known) in [
        (Some(1500), 50_000, 2000),
        (Some(2500), 50_000, 2500),
        (None, 50_000, 50_000),
        (Some(1500), 3000, 2000),
    ] {
        with_volume(|mut volume| async move {
            // The last write follows the outage. A short one is known by the restart.
            for at in [1000, 2000, last_write] {
                if at == 3000 {
                    volume = reopened(&volume);
                }
                volume.write(0, block(1)).await.unwrap();
                volume.take_recovery_point(at, &[]).await.unwrap();
            }
            let absence = crate::Absence { replicated_unix_ms, max_pause_ms: 10_000 };
            volume.begin_gap(absence, &[]).await.unwrap();
            let volume = reopened(&volume);
            assert_eq!(volume.take_recovery_point(90_000, &[]).await, Ok(true));
            let is_known = |at| !recovery_point_at(&volume.window().unwrap(), at).unwrap().times.begins_gap();
            assert_eq!(
                [1000, last_known, last_known + 1, 89_999, 90_000].map(is_known),
                [true, true, false, false, true]
            );
        });
    }
}

#[test]
fn a_rollback_leaves_a_gap() {
    with_volume(|volume| async move {
        volume.write(0, block(1)).await.unwrap();
        volume.take_recovery_point(1000, &[]).await.unwrap();
        volume.write(0, block(2)).await.unwrap();
        volume.take_recovery_point(2000, &[]).await.unwrap();
        let to = volume.recovery_points().unwrap()[0].version;
        let before = SnapshotRecord {
            id: 1,
            name: "before".to_owned(),
            taken_unix_ms: 3000,
            protected_until_unix_ms: None,
            kind: SnapshotKind::Manual,
            group: None,
        };
        volume.roll_back(to, &before).await.unwrap();
        let is_known = |volume: &Volume<MemoryStore>, at| {
            recovery_point_at(&volume.window().unwrap(), at).map(|point| !point.times.begins_gap())
        };
        let all = [999, 1000, 2999, 3000, 8999, 9000];
        let seen = all.map(|at| is_known(&volume, at));
        assert_eq!(seen, [None, Some(true), Some(true), Some(false), Some(false), Some(false)]);
        while volume.rollback().unwrap().is_some() {
            volume.shared.services.runtime.sleep(Duration::from_millis(1)).await;
        }
        for volume in [volume.clone(), reopened(&volume)] {
            assert_eq!(all.map(|at| is_known(&volume, at)), seen, "nor when it has ended");
        }
        let volume = reopened(&volume);
        assert_eq!(volume.take_recovery_point(9000, &[]).await, Ok(true), "though nothing was written");
        assert_eq!(all.map(|at| is_known(&volume, at))[3..], [Some(false), Some(false), Some(true)]);
        assert_eq!(volume.kept_since(None), Some(1000));
    });
}

/// Reopens the volume as another node would.
fn reopened(volume: &Volume<MemoryStore>) -> Volume<MemoryStore> {
    let latest = volume.latest_version();
    let parameters = VolumeParameters {
        id: volume.id(),
        epoch: latest.epoch + 1,
        next_sequence: latest.sequence + 1,
        geometry: volume.geometry(),
    };
    let VolumeServices { store, runtime, pool } = &volume.shared.services;
    let services = VolumeServices { store: store.clone(), runtime: runtime.clone(), pool: pool.clone() };
    Volume::open(parameters, services)
}
