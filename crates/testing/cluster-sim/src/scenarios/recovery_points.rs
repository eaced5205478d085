//! Retention windows: across a failover, after a long replica outage, when the primary crashes while dropping recovery
//! points, and when the window is turned off. In production the node's control plane decides when to take and drop
//! recovery points. This simulator lacks it, so each scenario decides.

use super::snapshots::{count, heals_with_snapshots};
use super::*;
use gemel_base::units::Version;
use gemel_volume::{PruneRule, RecoveryPoint, recovery_point_at};

/// Writes a block and takes a recovery point, `point_count` times.
async fn take_points(
    cluster: &Cluster,
    host: &Rc<Host>,
    node: usize,
    point_count: u64,
) -> Vec<RecoveryPoint> {
    let mut kept = Vec::new();
    for index in 0..point_count {
        assert!(host.write(node, sectors(index % 12)).await);
        kept.push(cluster.take_recovery_point(VOLUME).await.unwrap());
    }
    kept
}

/// For the time of each given recovery point, the point that the serving node resolves that time to.
async fn resolved(cluster: &Rc<Cluster>, at: &[RecoveryPoint]) -> Vec<Option<Version>> {
    until(cluster, "it is served", || cluster.served(VOLUME).is_some()).await;
    let window = cluster.served(VOLUME).unwrap().volume.window().unwrap();
    let resolved = |point: &RecoveryPoint| {
        recovery_point_at(&window, point.times.taken_unix_ms).map(|resolved| resolved.version)
    };
    at.iter().map(resolved).collect()
}

fn versions(points: &[RecoveryPoint]) -> Vec<Option<Version>> {
    points.iter().map(|point| Some(point.version)).collect()
}

/// Both nodes resolve the same recovery points after a failover and a failback. A point that only the old primary took
/// is discarded.
pub(in super::super) async fn a_window_through_a_failover(cluster: Rc<Cluster>) {
    let (one, other) = (host(&cluster, 0), host(&cluster, 1));
    let mut kept = take_points(&cluster, &one, P, 12).await;
    let newest = kept[11].version;
    cluster.set_isolated(P, false, false);
    let late = begin_write(&cluster, &one, P, 0);
    let has_write = || cluster.served(VOLUME).is_some_and(|served| served.volume.latest_version() > newest);
    until(&cluster, "only the primary has a write", has_write).await;
    let taker = cluster.clone();
    cluster.clock.spawn(Box::pin(async move {
        taker.take_recovery_point(VOLUME).await;
    }));
    until(&cluster, "only the primary has a recovery point", || count(&cluster, P) == 13).await;
    until(&cluster, "the other node serves", || cluster.serves(S, VOLUME)).await;
    assert_eq!(resolved(&cluster, &kept).await, versions(&kept));
    kept.extend(take_points(&cluster, &other, S, 4).await);
    assert_eq!(resolved(&cluster, &kept).await, versions(&kept), "the window continues");
    cluster.restore_network();
    heals_with_snapshots(&cluster).await;
    assert_ne!(late.get(), Some(true));
    assert_eq!((count(&cluster, P), count(&cluster, S)), (16, 16));
    cluster.crash(S);
    until(&cluster, "the first node serves", || cluster.serves(P, VOLUME)).await;
    assert_eq!(resolved(&cluster, &kept).await, versions(&kept));
    heals_with_snapshots(&cluster).await;
}

#[test]
fn a_window_survives_a_failover() {
    scenario(a_window_through_a_failover);
}

/// Thins the window as the control plane does: few of the points that the replica lacks remain, and all that it has.
#[test]
fn a_replica_that_was_away_for_long_gets_a_coarser_window() {
    scenario(|cluster| async move {
        let one = host(&cluster, 0);
        let mut kept = take_points(&cluster, &one, P, 40).await;
        lose_replica(&cluster).await;
        kept.extend(take_points(&cluster, &one, P, 160).await);
        cluster.start(S).unwrap();
        let common = || {
            cluster
                .incarnation(P)
                .and_then(|incarnation| incarnation.data()?.node.report(VOLUME)?.resync?.common)
        };
        until(&cluster, "it is known what the replica lacks", || common().is_some()).await;
        let lacked = PruneRule::Lacked { common: common().unwrap(), most: 64 };
        let left = kept.len() - cluster.drop_recovery_points(VOLUME, lacked).await.unwrap();
        assert!((40 + 16..=40 + 33).contains(&left), "{left} are left");
        heals_with_snapshots(&cluster).await;
        assert_eq!((count(&cluster, P), count(&cluster, S)), (left, left));
        cluster.crash(P);
        until(&cluster, "the other node serves", || cluster.serves(S, VOLUME)).await;
        let mut resolved = resolved(&cluster, &kept).await;
        let is_not_younger = |(resolved, point): (&Option<Version>, &RecoveryPoint)| {
            resolved.is_some_and(|resolved| resolved <= point.version)
        };
        assert!(resolved.iter().zip(&kept).all(is_not_younger), "the window reaches as far back");
        assert_eq!(resolved[..40], versions(&kept[..40]), "the common part is not thinned");
        resolved.dedup();
        assert_eq!(resolved.len(), left, "each point is used for its own time");
        heals_with_snapshots(&cluster).await;
    });
}

/// The replica has received only some of the drops. No remaining point may be used for the time of a dropped one, and
/// the rest are dropped later.
pub(in super::super) async fn a_crash_while_recovery_points_are_dropped(cluster: Rc<Cluster>) {
    let one = host(&cluster, 0);
    // More than a volume drops in one batch.
    let kept = take_points(&cluster, &one, P, 600).await;
    let past = 588;
    let rule = PruneRule::Before(kept[past].times.taken_unix_ms);
    let keeper = cluster.clone();
    cluster.clock.spawn(Box::pin(async move {
        keeper.drop_recovery_points(VOLUME, rule).await;
    }));
    while count(&cluster, S) == kept.len() {
        cluster.clock.sleep(micros(5)).await;
    }
    cluster.crash(P);
    until(&cluster, "the other node serves", || cluster.serves(S, VOLUME)).await;
    assert!(cluster.check_list(VOLUME).await);
    let left = resolved(&cluster, &kept).await;
    let gone = left.iter().take_while(|resolved| resolved.is_none()).count();
    assert_eq!(left[gone..], versions(&kept[gone..]), "another point is used for the time of a dropped one");
    assert!((1..past).contains(&gone), "{gone} of {past} were dropped");
    assert_eq!(cluster.drop_recovery_points(VOLUME, rule).await, Some(past - gone));
    heals_with_snapshots(&cluster).await;
    assert_eq!((count(&cluster, P), count(&cluster, S)), (12, 12));
    assert_eq!(resolved(&cluster, &kept[past..]).await, versions(&kept[past..]));
}

#[test]
fn a_crash_while_dropping_recovery_points_leaves_no_misleading_point() {
    scenario(a_crash_while_recovery_points_are_dropped);
}

#[test]
fn a_disabled_window_leaves_no_recovery_point_on_either_node() {
    for is_replica_away in [false, true] {
        scenario(move |cluster| async move {
            let (one, other) = (host(&cluster, 0), host(&cluster, 1));
            let mut kept = take_points(&cluster, &one, P, 6).await;
            if is_replica_away {
                lose_replica(&cluster).await;
            }
            kept.extend(take_points(&cluster, &one, P, 6).await);
            assert!(cluster.take_snapshot(VOLUME).await.is_some());
            assert_eq!(cluster.drop_recovery_points(VOLUME, PruneRule::All).await, Some(12));
            assert_eq!(resolved(&cluster, &kept).await, [None; 12]);
            heals_with_snapshots(&cluster).await;
            assert_eq!((count(&cluster, P), count(&cluster, S)), (1, 1), "the snapshot stays");
            cluster.crash(P);
            until(&cluster, "the other node serves", || cluster.serves(S, VOLUME)).await;
            let restarted = take_points(&cluster, &other, S, 2).await;
            assert_eq!(resolved(&cluster, &kept).await, [None; 12]);
            assert_eq!(resolved(&cluster, &restarted).await, versions(&restarted), "a new window has begun");
            heals_with_snapshots(&cluster).await;
        });
    }
}
