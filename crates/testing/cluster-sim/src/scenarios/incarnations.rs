//! Nodes that crash just as an epoch begins, and restart with an older control state than they had. After a restart, a
//! member knows that an entry is committed only when consensus confirms it again.

use super::*;

/// Polls at short intervals, for conditions that hold only briefly.
async fn until_exactly(cluster: &Cluster, what: &str, condition: impl Fn() -> bool) {
    for _ in 0..200_000 {
        if condition() {
            return;
        }
        cluster.clock.sleep(micros(2)).await;
    }
    panic!("timed out waiting until {what}");
}

/// Restarts a node in isolation and gives it time to make its proposals. Returns whether its control state is older
/// than before the crash.
async fn restart_isolated(cluster: &Rc<Cluster>, node: usize, epoch: u32) -> bool {
    cluster.set_isolated(node, false, false);
    cluster.start(node).unwrap();
    pass(cluster, 25).await;
    let report = cluster.incarnation(node).and_then(|incarnation| incarnation.data()?.node.report(VOLUME));
    let is_behind = report.is_some_and(|report| report.epoch < epoch);
    if is_behind {
        cluster.count_event("restarts with an older control state");
    }
    cluster.restore_network();
    is_behind
}

/// The previous incarnation proposed the epoch with the same command as the current one does.
async fn epoch_proposed_by_previous_incarnation(cluster: Rc<Cluster>) -> bool {
    let one = host(&cluster, 0);
    assert!(one.write(P, sectors(0)).await);
    lose_replica(&cluster).await;
    cluster.kill(P);
    cluster.start(P).unwrap();
    until_exactly(&cluster, "it serves again", || cluster.serves(P, VOLUME)).await;
    let epoch = cluster.record(VOLUME).unwrap().epoch;
    cluster.crash_hard(P);
    let is_behind = restart_isolated(&cluster, P, epoch).await;
    until(&cluster, "it serves", || cluster.serves(P, VOLUME)).await;
    assert!(cluster.record(VOLUME).unwrap().epoch > epoch, "it has begun a new epoch");
    heals(&cluster).await;
    is_behind
}

/// The volume was handed over to the previous incarnation.
async fn epoch_handed_to_previous_incarnation(cluster: Rc<Cluster>) -> bool {
    assert!(host(&cluster, 0).write(P, sectors(0)).await);
    assert!(
        cluster
            .incarnation(P)
            .unwrap()
            .data()
            .unwrap()
            .node
            .hand_over(VOLUME, "an administrator requested it".into())
    );
    until_exactly(&cluster, "the other node serves", || cluster.serves(S, VOLUME)).await;
    let epoch = cluster.record(VOLUME).unwrap().epoch;
    cluster.crash_hard(S);
    cluster.crash(P);
    let is_behind = restart_isolated(&cluster, S, epoch).await;
    until(&cluster, "it serves", || cluster.serves(S, VOLUME)).await;
    assert!(cluster.record(VOLUME).unwrap().epoch > epoch, "it has begun a new epoch");
    heals(&cluster).await;
    is_behind
}

/// Runs a scenario with several seeds. Returns in how many the node restarted with an older control state.
fn try_seeds<F: Future<Output = bool>>(run: impl Fn(Rc<Cluster>) -> F) -> Result<u32, String> {
    let behind = Rc::new(Cell::new(0));
    for seed in 1..13 {
        try_scenario(seed, |cluster| async {
            behind.set(behind.get() + u32::from(run(cluster).await));
        })
        .map_err(|problem| format!("seed {seed}: {problem}"))?;
    }
    Ok(behind.get())
}

pub(crate) fn epochs_of_previous_incarnations() -> Result<u32, String> {
    try_seeds(epoch_proposed_by_previous_incarnation)
}

pub(crate) fn epochs_handed_to_previous_incarnations() -> Result<u32, String> {
    try_seeds(epoch_handed_to_previous_incarnation)
}

#[test]
fn an_epoch_proposed_by_a_previous_incarnation_is_not_served() {
    assert!(epochs_of_previous_incarnations().unwrap() > 0, "the state was never an older one");
}

#[test]
fn an_epoch_handed_to_a_previous_incarnation_is_not_served() {
    assert!(epochs_handed_to_previous_incarnations().unwrap() > 0, "the state was never an older one");
}

/// A replica is forced to serve in the middle of its resync. It crashes after the force is committed, but before it has
/// recorded its data as complete.
#[test]
fn a_forced_node_serves_after_a_crash() {
    scenario(|cluster| async move {
        let one = host(&cluster, 0);
        assert!(one.write(P, sectors(0)).await);
        lose_replica(&cluster).await;
        for block in (0..1512).rev().step_by(8) {
            assert!(one.write(P, (block / 8 * 64, 64)).await);
        }
        snapshots::limit_resync(&cluster, Some(20_000_000));
        pass(&cluster, 5).await;
        cluster.start(S).unwrap();
        let is_copying = || {
            let report =
                cluster.incarnation(P).and_then(|incarnation| incarnation.data()?.node.report(VOLUME));
            report.and_then(|report| report.resync).is_some_and(|resync| resync.copied_blocks > 100)
        };
        until(&cluster, "the resync is copying", is_copying).await;
        cluster.crash(P);
        pass(&cluster, 30).await;
        cluster.hold_next_state[S].set(Some(Duration::from_millis(5)));
        force(&cluster, S).await.unwrap();
        let is_forced = || cluster.record(VOLUME).unwrap().began_by == Some(Transition::Force);
        until_exactly(&cluster, "the change is committed", is_forced).await;
        assert!(!cluster.serves(S, VOLUME));
        cluster.crash(S);
        cluster.start(S).unwrap();
        until(&cluster, "it serves", || cluster.serves(S, VOLUME)).await;
        // Forcing loses data, so sector histories are not linearizable. The replicas must still become equal.
        heal(&cluster).await.unwrap();
        until_caught_up(&cluster, VOLUME).await.unwrap();
        compare(&cluster, VOLUME).await.unwrap();
    });
}
