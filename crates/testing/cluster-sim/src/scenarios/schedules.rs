//! Snapshot schedules across failovers, with clocks that jump forward. `snapshots/schedules` checks every expiry.

use super::snapshots::{count, heals_with_snapshots};
use super::*;
use crate::snapshots::YEAR_MS;

/// Runs the schedules on the serving node for `seconds` of schedule time. Returns the number of scheduled snapshots
/// left.
async fn follow(cluster: &Rc<Cluster>, seconds: u64) -> usize {
    let mut left = 0;
    for _ in 0..seconds / 5 {
        pass(cluster, 5).await;
        until(cluster, "it is served", || cluster.served(VOLUME).is_some()).await;
        left = cluster.follow_schedules(VOLUME).await.unwrap_or(left);
    }
    left
}

async fn set_schedules(cluster: &Rc<Cluster>, schedules: &[(u64, u32, u64)]) {
    for (every_seconds, keep, protect_seconds) in schedules {
        cluster.add_schedule(VOLUME, *every_seconds, *keep, *protect_seconds);
    }
    let are_set = || cluster.record(VOLUME).unwrap().snapshot_schedules.iter().len() == schedules.len();
    until(cluster, "the schedules are set", are_set).await;
}

/// The primary's clock jumps and is corrected, repeatedly. Then the other node takes over, also with a wrong clock.
pub(in super::super) async fn schedules_and_clocks_that_jump(cluster: Rc<Cluster>) {
    set_schedules(&cluster, &[(60, 3, 0)]).await;
    follow(&cluster, 300).await;
    for node in [P, S] {
        for _ in 0..5 {
            cluster.set_clock_ahead(node, YEAR_MS);
            follow(&cluster, 10).await;
            cluster.set_clock_ahead(node, 0);
            follow(&cluster, 10).await;
        }
        cluster.set_clock_ahead(S, YEAR_MS);
        if node == P {
            cluster.crash(P);
            until(&cluster, "the other node serves", || cluster.serves(S, VOLUME)).await;
            follow(&cluster, 20).await;
        }
    }
    cluster.set_clock_ahead(S, 0);
    heals_with_snapshots(&cluster).await;
    assert_eq!(follow(&cluster, 900).await, 3, "snapshots dated by a wrong clock expire too");
    assert_eq!((count(&cluster, P), count(&cluster, S)), (3, 3));
}

#[test]
fn a_clock_jump_expires_no_scheduled_snapshot_early() {
    scenario(schedules_and_clocks_that_jump);
}

/// Each schedule keeps its own snapshots, and a protected snapshot stays even beyond the keep count.
pub(in super::super) async fn several_schedules(cluster: Rc<Cluster>) {
    set_schedules(&cluster, &[(60, 3, 0), (180, 2, 0), (240, 1, 700)]).await;
    // The last schedule has two or three protected snapshots at any time.
    let left = follow(&cluster, 1500).await;
    assert!((3 + 2 + 2..=3 + 2 + 4).contains(&left), "{left} are left");
    cluster.crash(P);
    until(&cluster, "the other node serves", || cluster.serves(S, VOLUME)).await;
    let left = follow(&cluster, 1500).await;
    assert!((3 + 2 + 2..=3 + 2 + 4).contains(&left), "{left} are left");
    heals_with_snapshots(&cluster).await;
    assert_eq!(count(&cluster, P), count(&cluster, S));
}

#[test]
fn schedules_keep_their_own_over_a_failover() {
    scenario(several_schedules);
}
