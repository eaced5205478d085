//! Members that run different releases, during an upgrade or for too long.

use super::*;
use gemel_cluster::versions::SupportedVersions;

/// A release that supports `versions` of both the control protocol and the mirror protocol.
fn release(versions: &str) -> SupportedVersions {
    let claim = |protocol: &str| format!("{protocol}={versions}").parse().unwrap();
    SupportedVersions::default().with(&["control", "mirror"].map(claim))
}

/// Restarts a member with another release.
fn install(cluster: &Rc<Cluster>, member: usize, supports: SupportedVersions) {
    cluster.kill(member);
    cluster.network.install(member, supports);
    cluster.start(member).unwrap();
}

fn primary(cluster: &Cluster) -> Option<usize> {
    [P, S].into_iter().find(|node| cluster.serves(*node, VOLUME))
}

/// Writes and reads through the serving node.
async fn work(cluster: &Rc<Cluster>, host: &Rc<Host>, block: u64) {
    until(cluster, "a node serves", || primary(cluster).is_some()).await;
    let node = primary(cluster).unwrap();
    assert!(host.write(node, sectors(block)).await);
    assert!(host.read(node, sectors(block)).await.is_some());
}

#[test]
fn scenario_30_a_rolling_upgrade_meets_a_crash_and_is_rolled_back() {
    scenario(|cluster| async move {
        let host = host(&cluster, 0);
        let newer = release("1..100");
        work(&cluster, &host, 0).await;
        // The replica and the witness are upgraded. They still support the primary's versions.
        for (number, member) in [S, WITNESS].into_iter().enumerate() {
            install(&cluster, member, newer);
            until(&cluster, "both are in sync again", || cluster.in_sync(VOLUME) == 2).await;
            work(&cluster, &host, 1 + number as u64).await;
        }
        // The primary loses power with a write in flight, and returns with the old release.
        let in_flight = begin_write(&cluster, &host, P, 3);
        cluster.clock.sleep(micros(30)).await;
        cluster.crash(P);
        until(&cluster, "the upgraded node serves", || cluster.serves(S, VOLUME)).await;
        work(&cluster, &host, 4).await;
        cluster.start(P).unwrap();
        until(&cluster, "both are in sync again", || cluster.in_sync(VOLUME) == 2).await;
        drop(in_flight);
        // The upgrade is abandoned: the old release is reinstalled, also on the serving node.
        for (number, member) in [S, WITNESS].into_iter().enumerate() {
            install(&cluster, member, SupportedVersions::default());
            work(&cluster, &host, 5 + number as u64).await;
            until(&cluster, "both are in sync again", || cluster.in_sync(VOLUME) == 2).await;
        }
        heals(&cluster).await;
    });
}

#[test]
fn scenario_30_an_incompatible_release_is_excluded_and_loses_nothing() {
    scenario(|cluster| async move {
        let host = host(&cluster, 0);
        work(&cluster, &host, 0).await;
        install(&cluster, S, release("100..101"));
        until(&cluster, "the first node runs solo", || {
            cluster.in_sync(VOLUME) == 1 && cluster.serves(P, VOLUME)
        })
        .await;
        work(&cluster, &host, 1).await;
        // Only the first node has that write, whichever versions the other node supports.
        cluster.crash(P);
        for _ in 0..60 {
            pass(&cluster, 5).await;
            assert_eq!(primary(&cluster), None, "a stale replica is served");
        }
        cluster.start(P).unwrap();
        work(&cluster, &host, 2).await;
        assert_eq!(cluster.in_sync(VOLUME), 1);
        assert!(cluster.coverage_counts.borrow().contains_key("refused releases"));
        // The other members get a compatible release, the serving node last.
        for member in [WITNESS, P] {
            install(&cluster, member, release("2..100"));
        }
        work(&cluster, &host, 3).await;
        until(&cluster, "both are in sync again", || cluster.in_sync(VOLUME) == 2).await;
        heals(&cluster).await;
    });
}
