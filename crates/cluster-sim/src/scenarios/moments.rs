//! Retention windows: through a failover, for a replica that was away for long, when the primary dies while it drops moments,
//! and switched off. When a moment is due and which ones may go is decided by a node's control, which this world does not
//! have: here the scenario says it.

use super::snapshots::{count, heals_with_snapshots};
use super::*;
use gemel_base::units::Version;
use gemel_volume::{Moment, Surplus, moment_at};

/// Writes, and takes a moment behind that, so many times.
async fn keep(cluster: &Cluster, host: &Rc<Host>, node: usize, moments: u64) -> Vec<Moment> {
    let mut kept = Vec::new();
    for index in 0..moments {
        assert!(host.write(node, sectors(index % 12)).await);
        kept.push(cluster.take_moment(VOLUME).await.unwrap());
    }
    kept
}

/// Which moments tell what the volume was at the times of these, by whoever serves it.
async fn told(cluster: &Rc<Cluster>, at: &[Moment]) -> Vec<Option<Version>> {
    until(cluster, "it is served", || cluster.served(VOLUME).is_some()).await;
    let window = cluster.served(VOLUME).unwrap().volume.window().unwrap();
    let told = |moment: &Moment| moment_at(&window, moment.times.taken_unix_ms).map(|told| told.version);
    at.iter().map(told).collect()
}

fn versions(moments: &[Moment]) -> Vec<Option<Version>> {
    moments.iter().map(|moment| Some(moment.version)).collect()
}

/// What was kept is told by the other node, and by the first one again, but for what that had taken alone.
pub(in super::super) async fn a_window_through_a_failover(cluster: Rc<Cluster>) {
    let (one, other) = (host(&cluster, 0), host(&cluster, 1));
    let mut kept = keep(&cluster, &one, P, 12).await;
    let newest = kept[11].version;
    cluster.set_isolated(P, false, false);
    let late = begin_write(&cluster, &one, P, 0);
    let has_write = || cluster.served(VOLUME).is_some_and(|served| served.volume.latest_version() > newest);
    until(&cluster, "it has a write, alone", has_write).await;
    let taker = cluster.clone();
    cluster.clock.spawn(Box::pin(async move {
        taker.take_moment(VOLUME).await;
    }));
    until(&cluster, "it has a moment, alone", || count(&cluster, P) == 13).await;
    until(&cluster, "the other one serves", || cluster.serves(S, VOLUME)).await;
    assert_eq!(told(&cluster, &kept).await, versions(&kept));
    kept.extend(keep(&cluster, &other, S, 4).await);
    assert_eq!(told(&cluster, &kept).await, versions(&kept), "the window goes on");
    cluster.mend_network();
    heals_with_snapshots(&cluster).await;
    assert_ne!(late.get(), Some(true));
    assert_eq!((count(&cluster, P), count(&cluster, S)), (16, 16));
    cluster.crash(S);
    until(&cluster, "the first one serves", || cluster.serves(P, VOLUME)).await;
    assert_eq!(told(&cluster, &kept).await, versions(&kept));
    heals_with_snapshots(&cluster).await;
}

#[test]
fn a_window_goes_on_through_a_failover() {
    scenario(a_window_through_a_failover);
}

/// As a node's control does it: few are left of the moments that a replica lacks, and all of those that it has.
#[test]
fn a_replica_that_was_away_for_long_gets_a_coarser_window() {
    scenario(|cluster| async move {
        let one = host(&cluster, 0);
        let mut kept = keep(&cluster, &one, P, 40).await;
        lose_replica(&cluster).await;
        kept.extend(keep(&cluster, &one, P, 160).await);
        cluster.start(S).unwrap();
        let common = || cluster.life(P).and_then(|life| life.data()?.node.report(VOLUME)?.resync?.common);
        until(&cluster, "it is known what the replica lacks", || common().is_some()).await;
        let lacked = Surplus::Lacked { common: common().unwrap(), most: 64 };
        let left = kept.len() - cluster.drop_moments(VOLUME, lacked).await.unwrap();
        assert!((40 + 16..=40 + 33).contains(&left), "{left} are left");
        heals_with_snapshots(&cluster).await;
        assert_eq!((count(&cluster, P), count(&cluster, S)), (left, left));
        cluster.crash(P);
        until(&cluster, "the other one serves", || cluster.serves(S, VOLUME)).await;
        let mut told = told(&cluster, &kept).await;
        let is_not_younger =
            |(told, moment): (&Option<Version>, &Moment)| told.is_some_and(|told| told <= moment.version);
        assert!(told.iter().zip(&kept).all(is_not_younger), "it goes back as far");
        assert_eq!(told[..40], versions(&kept[..40]), "what both had is as fine as it was");
        told.dedup();
        assert_eq!(told.len(), left, "each is told for its time");
        heals_with_snapshots(&cluster).await;
    });
}

/// The replica has heard of a part of the drops. What is left tells of no time but its own, and the rest goes later.
pub(in super::super) async fn a_crash_while_moments_are_dropped(cluster: Rc<Cluster>) {
    let one = host(&cluster, 0);
    // More than a volume drops together.
    let kept = keep(&cluster, &one, P, 600).await;
    let past = 588;
    let surplus = Surplus::Before(kept[past].times.taken_unix_ms);
    let keeper = cluster.clone();
    cluster.clock.spawn(Box::pin(async move {
        keeper.drop_moments(VOLUME, surplus).await;
    }));
    while count(&cluster, S) == kept.len() {
        cluster.clock.sleep(micros(5)).await;
    }
    cluster.crash(P);
    until(&cluster, "the other one serves", || cluster.serves(S, VOLUME)).await;
    assert!(cluster.check_list(VOLUME).await);
    let left = told(&cluster, &kept).await;
    let gone = left.iter().take_while(|told| told.is_none()).count();
    assert_eq!(left[gone..], versions(&kept[gone..]), "another moment is told for one that is gone");
    assert!((1..past).contains(&gone), "{gone} of {past} were dropped");
    assert_eq!(cluster.drop_moments(VOLUME, surplus).await, Some(past - gone));
    heals_with_snapshots(&cluster).await;
    assert_eq!((count(&cluster, P), count(&cluster, S)), (12, 12));
    assert_eq!(told(&cluster, &kept[past..]).await, versions(&kept[past..]));
}

#[test]
fn a_primary_that_dies_while_it_drops_moments_leaves_none_that_tells_wrong() {
    scenario(a_crash_while_moments_are_dropped);
}

#[test]
fn a_window_that_is_switched_off_leaves_no_moment_on_either_node() {
    for is_replica_away in [false, true] {
        scenario(move |cluster| async move {
            let (one, other) = (host(&cluster, 0), host(&cluster, 1));
            let mut kept = keep(&cluster, &one, P, 6).await;
            if is_replica_away {
                lose_replica(&cluster).await;
            }
            kept.extend(keep(&cluster, &one, P, 6).await);
            assert!(cluster.take_snapshot(VOLUME).await.is_some());
            assert_eq!(cluster.drop_moments(VOLUME, Surplus::All).await, Some(12));
            assert_eq!(told(&cluster, &kept).await, [None; 12]);
            heals_with_snapshots(&cluster).await;
            assert_eq!((count(&cluster, P), count(&cluster, S)), (1, 1), "the snapshot stays");
            cluster.crash(P);
            until(&cluster, "the other one serves", || cluster.serves(S, VOLUME)).await;
            let anew = keep(&cluster, &other, S, 2).await;
            assert_eq!(told(&cluster, &kept).await, [None; 12]);
            assert_eq!(told(&cluster, &anew).await, versions(&anew), "a new window has begun");
            heals_with_snapshots(&cluster).await;
        });
    }
}
