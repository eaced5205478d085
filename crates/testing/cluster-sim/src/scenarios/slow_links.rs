//! Links on which a request takes many times its timeout.

use super::*;
use crate::links::Quality;

/// A write of 96 KiB takes five times the timeout.
const SLOW: Quality = Quality::Slow { bytes_per_ms: 2000 };

#[test]
fn a_write_that_waits_in_the_queue_of_a_slow_link_does_not_time_out() {
    scenario(|cluster| async move {
        let (one, other) = (host(&cluster, 0), host(&cluster, 1));
        assert!(one.write(P, sectors(0)).await && other.write(P, sectors(0)).await);
        let (epoch, began) = (cluster.record(VOLUME).unwrap().epoch, cluster.clock.now());
        cluster.set_quality(P, S, SLOW);
        let are_written = futures::join!(one.write(P, (0, 8 * 24)), other.write(P, (800, 8 * 24)));
        assert_eq!(are_written, (true, true));
        assert!(cluster.clock.now().since(began) > Duration::from_millis(90));
        assert_eq!(cluster.record(VOLUME).unwrap().epoch, epoch);
    });
}

#[test]
fn a_resync_ends_on_any_bad_link() {
    let flooded = Quality::Flooded { queue: Duration::from_millis(6) };
    for quality in [SLOW, Quality::Lossy { percent: 15 }, flooded] {
        let outcome = try_scenario_with(1, &[Feature::FloodedLinks], |cluster| async move {
            lose_replica(&cluster).await;
            assert!(host(&cluster, 0).write(P, (0, 8 * 200)).await);
            [(P, S), (S, P)].into_iter().for_each(|(from, to)| cluster.set_quality(from, to, quality));
            cluster.start(S).unwrap();
            until(&cluster, "it is in sync", || cluster.in_sync(VOLUME) == 2).await;
            heals(&cluster).await;
        });
        assert_eq!(outcome, Ok(()), "{quality:?}");
    }
}
