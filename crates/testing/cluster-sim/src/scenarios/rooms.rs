//! Rooms that lose power together, members that lose their state, and the operator's ways to recover.

use super::*;

#[test]
fn scenario_08_both_rooms_lose_power_and_come_back_one_after_the_other() {
    scenario(|cluster| async move {
        let (one, other) = (host(&cluster, 0), host(&cluster, 1));
        assert!(one.write(P, sectors(0)).await);
        let during: Vec<_> = (0..6).map(|block| begin_write(&cluster, &one, P, block)).collect();
        cluster.clock.sleep(micros(150)).await;
        cluster.crash(P);
        cluster.crash(S);
        cluster.start(P).unwrap();
        until(&cluster, "the first node serves", || cluster.serves(P, VOLUME)).await;
        for block in 0..6 {
            assert!(other.read(P, sectors(block)).await.is_some());
        }
        cluster.crash(P);
        cluster.start(S).unwrap();
        pass(&cluster, 300).await;
        assert!(!cluster.serves(S, VOLUME), "only the first node has the data that was read");
        drop(during);
        cluster.start(P).unwrap();
        until(&cluster, "the first node serves", || cluster.serves(P, VOLUME)).await;
        for block in 0..6 {
            assert!(other.read(P, sectors(block)).await.is_some());
        }
        heals(&cluster).await;
    });
}

#[test]
fn scenario_09_a_stale_node_does_not_serve() {
    scenario(|cluster| async move {
        let one = host(&cluster, 0);
        lose_replica(&cluster).await;
        assert!(one.write(P, sectors(0)).await);
        cluster.crash(P);
        cluster.start(S).unwrap();
        pass(&cluster, 400).await;
        assert!(!cluster.serves(S, VOLUME), "only the first node has all writes");
        cluster.start(P).unwrap();
        until(&cluster, "the first node serves", || cluster.serves(P, VOLUME)).await;
        heals(&cluster).await;
    });
}

#[test]
fn scenario_10_either_node_serves_when_both_were_in_sync() {
    scenario(|cluster| async move {
        let (one, other) = (host(&cluster, 0), host(&cluster, 1));
        assert!(one.write(P, sectors(0)).await);
        cluster.crash(P);
        cluster.crash(S);
        cluster.start(S).unwrap();
        until(&cluster, "the other node serves", || cluster.serves(S, VOLUME)).await;
        assert!(other.read(S, sectors(0)).await.is_some());
        heals(&cluster).await;
    });
}

#[test]
fn scenario_11_a_witness_without_its_log_makes_no_majority() {
    scenario(|cluster| async move {
        let one = host(&cluster, 0);
        lose_replica(&cluster).await;
        assert!(one.write(P, sectors(0)).await);
        cluster.crash(P);
        cluster.crash(WITNESS);
        cluster.rooms[WITNESS].file.put_back(Vec::new());
        cluster.start(WITNESS).unwrap();
        cluster.start(S).unwrap();
        pass(&cluster, 500).await;
        let view = |member: usize| cluster.incarnation(member).map(|incarnation| incarnation.member.view());
        assert!(!cluster.serves(S, VOLUME));
        assert!(view(WITNESS).is_some_and(|view| !view.is_voter()), "a witness without its log has no vote");
        assert!(view(S).is_some_and(|view| !view.has_majority()));
        cluster.start(P).unwrap();
        until(&cluster, "the first node serves", || cluster.serves(P, VOLUME)).await;
        accept_witness(&cluster).await;
        heals(&cluster).await;
        // The witness has a vote again: it lets the second node take over.
        cluster.crash(P);
        until(&cluster, "the other node serves", || cluster.serves(S, VOLUME)).await;
        heals(&cluster).await;
    });
}

/// Accepts the recreated witness as a member, as an operator would.
async fn accept_witness(cluster: &Rc<Cluster>) {
    let is_seated =
        || cluster.incarnation(WITNESS).is_some_and(|incarnation| incarnation.member.view().is_voter());
    for _ in 0..20 {
        for incarnation in (0..2).filter_map(|node| cluster.incarnation(node)) {
            incarnation.member.replace_member(WITNESS);
        }
        pass(cluster, 20).await;
        if is_seated() {
            return;
        }
    }
    panic!("the witness is not accepted");
}

/// The rollback is detected where that is possible: the leader knows what this member had acknowledged. Votes cast
/// before the first heartbeat are not undone, so restoring an old copy of a witness is unsupported (docs/internals/protocol.md).
#[test]
fn scenario_12_a_rolled_back_witness_is_detected() {
    scenario(|cluster| async move {
        let one = host(&cluster, 0);
        let snapshot = cluster.rooms[WITNESS].file.contents();
        cluster.crash(S);
        until(&cluster, "the first node runs solo", || cluster.in_sync(VOLUME) == 1).await;
        cluster.start(S).unwrap();
        until(&cluster, "both are in sync", || cluster.in_sync(VOLUME) == 2).await;
        cluster.kill(WITNESS);
        cluster.rooms[WITNESS].file.put_back(snapshot);
        cluster.start(WITNESS).unwrap();
        let failure =
            || cluster.incarnation(WITNESS).and_then(|incarnation| incarnation.member.view().failure);
        until(&cluster, "the loss is detected", || failure().is_some()).await;
        assert!(one.write(cluster.server(VOLUME).unwrap(), sectors(0)).await, "the nodes keep serving");
        cluster.kill(WITNESS);
        cluster.rooms[WITNESS].file.put_back(Vec::new());
        cluster.start(WITNESS).unwrap();
        pass(&cluster, 50).await;
        accept_witness(&cluster).await;
        heals(&cluster).await;
    });
}

#[test]
fn scenario_25_the_only_replica_has_lost_what_it_confirmed() {
    scenario(|cluster| async move {
        let one = host(&cluster, 0);
        lose_replica(&cluster).await;
        cluster.rooms[P].set_dropping_writes(true);
        assert!(one.write(P, sectors(0)).await);
        record_watermarks(&cluster).await;
        cluster.crash(P);
        cluster.rooms[P].set_dropping_writes(false);
        cluster.start(P).unwrap();
        cluster.start(S).unwrap();
        let is_found = || problem(&cluster, P).is_some_and(|why| why.contains("have lost writes"));
        until(&cluster, "the loss is detected", is_found).await;
        let part = cluster.incarnation(P).unwrap().data().unwrap().node.report(VOLUME).unwrap();
        assert!(part.has_lost_writes, "the operator is offered force because of this flag");
        pass(&cluster, 200).await;
        assert_eq!(cluster.server(VOLUME), None, "no node has the acknowledged write");
        // The operator accepts the loss.
        force(&cluster, P).await.unwrap();
        until(&cluster, "it serves", || cluster.serves(P, VOLUME)).await;
        assert_eq!(cluster.record(VOLUME).unwrap().began_by, Some(Transition::Force));
    });
}

#[test]
fn a_primary_that_has_lost_what_it_confirmed_gives_way_to_the_other_member() {
    scenario(|cluster| async move {
        let (one, other) = (host(&cluster, 0), host(&cluster, 1));
        cluster.rooms[P].set_dropping_writes(true);
        assert!(one.write(P, sectors(0)).await);
        record_watermarks(&cluster).await;
        cluster.crash(P);
        cluster.crash(S);
        cluster.rooms[P].set_dropping_writes(false);
        cluster.start(P).unwrap();
        cluster.start(S).unwrap();
        until(&cluster, "the other node serves", || cluster.serves(S, VOLUME)).await;
        assert!(other.read(S, sectors(0)).await.is_some());
        heals(&cluster).await;
    });
}

/// The stale node returns without a link to the primary, which then crashes. An operator forces the stale node to
/// serve.
pub(super) async fn force_stale_node(cluster: &Rc<Cluster>) {
    cluster.set_link(P, S, false);
    cluster.start(S).unwrap();
    let is_known = || {
        let data = cluster.incarnation(S).and_then(|incarnation| incarnation.data());
        data.is_some_and(|data| data.node.report(VOLUME).is_some())
    };
    until(cluster, "it knows the volume", is_known).await;
    cluster.crash(P);
    pass(cluster, 200).await;
    assert!(!cluster.serves(S, VOLUME), "it may lack acknowledged writes");
    force(cluster, S).await.unwrap();
    until(cluster, "it serves", || cluster.serves(S, VOLUME)).await;
}

#[test]
fn a_stale_node_serves_by_force_alone() {
    scenario(|cluster| async move {
        let (one, other) = (host(&cluster, 0), host(&cluster, 1));
        assert!(one.write(P, sectors(0)).await);
        cluster.crash(S);
        until(&cluster, "the first node runs solo", || cluster.in_sync(VOLUME) == 1).await;
        force_stale_node(&cluster).await;
        assert!(other.read(S, sectors(0)).await.is_some());
        heals(&cluster).await;
        assert_eq!(force(&cluster, P).await, Err(ForceRefused::PeerThere));
    });
}

/// The forced node has issued fewer versions than the node that returns.
#[test]
fn a_former_solo_primary_is_resynced_after_a_force() {
    scenario(|cluster| async move {
        let (one, other) = (host(&cluster, 0), host(&cluster, 1));
        lose_replica(&cluster).await;
        for number in 0..400 {
            assert!(one.write(P, sectors(number % 12)).await);
        }
        force_stale_node(&cluster).await;
        assert!(other.write(S, sectors(0)).await);
        cluster.restore_network();
        cluster.start(P).unwrap();
        until(&cluster, "both are in sync", || cluster.in_sync(VOLUME) == 2).await;
        // Forcing loses data, so sector histories are not linearizable.
        heal(&cluster).await.unwrap();
        until_caught_up(&cluster, VOLUME).await.unwrap();
        compare(&cluster, VOLUME).await.unwrap();
    });
}

/// The link between the rooms is cut, and an operator forces the stale node while the primary is healthy.
#[test]
fn a_refused_force_fences_no_node() {
    scenario(|cluster| async move {
        let one = host(&cluster, 0);
        until(&cluster, "the volume is served and in sync", || {
            cluster.serves(P, VOLUME) && cluster.in_sync(VOLUME) == 2
        })
        .await;
        // If the witness were the leader, it would report the other node as healthy and the force would be refused at
        // once.
        lead(&cluster, P).await;
        lose_replica(&cluster).await;
        cluster.start(S).unwrap();
        let epoch = || cluster.record(VOLUME).map(|record| record.epoch);
        let is_known = || {
            let data = cluster.incarnation(S).and_then(|incarnation| incarnation.data());
            let report = data.and_then(|data| data.node.report(VOLUME));
            report.map(|report| report.epoch) == epoch()
        };
        until(&cluster, "it knows the current epoch", is_known).await;
        cluster.set_link(P, S, false);
        until(&cluster, "the link is gone", || {
            cluster.incarnation(S).is_some_and(|incarnation| {
                !incarnation.member.is_linked_to(P) && !incarnation.member.view().is_told_of_other_node
            })
        })
        .await;
        assert!(is_known() && cluster.in_sync(VOLUME) == 1, "it was cut off before it was in sync");
        let before = epoch();
        force(&cluster, S).await.unwrap();
        pass(&cluster, 100).await;
        assert_eq!(epoch(), before, "the primary is healthy");
        assert!(one.write(P, sectors(0)).await);
        cluster.restore_network();
        until(&cluster, "both are in sync", || cluster.in_sync(VOLUME) == 2).await;
        heals(&cluster).await;
    });
}

/// Cuts each link in turn, with either node as leader. Then the primary crashes and restarts while the link is still
/// cut.
#[test]
fn volumes_are_served_with_any_one_link_cut() {
    for leader in [P, S] {
        for cut in [(P, S), (P, WITNESS), (S, WITNESS)] {
            scenario(|cluster| async move {
                lead(&cluster, leader).await;
                let is_served = |volume: &VolumeId| cluster.server(*volume).is_some();
                let is_well = || VOLUMES.iter().all(is_served) && cluster.in_sync(VOLUME) == 2;
                until(&cluster, "the volume is served and in sync", is_well).await;
                cluster.set_link(cut.0, cut.1, false);
                pass(&cluster, 100).await;
                assert!(VOLUMES.iter().all(is_served), "{leader} led, and {cut:?} was cut");
                let (one, server) = (host(&cluster, 0), cluster.server(VOLUME).unwrap());
                assert!(one.write(server, sectors(0)).await);
                let other = 1 - server;
                let is_on_both = cluster.in_sync(VOLUME) == 2;
                assert_eq!(is_on_both, cut != (P, S));
                cluster.crash(server);
                pass(&cluster, 100).await;
                let may_take_over = is_on_both && cut != (other, WITNESS);
                assert_eq!(cluster.serves(other, VOLUME), may_take_over, "{leader} led, and {cut:?} was cut");
                cluster.start(server).unwrap();
                until(&cluster, "a node serves", || VOLUMES.iter().all(is_served)).await;
                let server = cluster.server(VOLUME).unwrap();
                let has_lease = || {
                    let member = cluster.incarnation(server).unwrap().member.clone();
                    member.has_lease(member.state().applied_index())
                };
                until(&cluster, "it has a lease", has_lease).await;
                assert!(one.write(server, sectors(1)).await);
                heals(&cluster).await;
            });
        }
    }
}

#[test]
fn mirroring_continues_when_only_the_quorum_link_between_nodes_is_cut() {
    scenario(|cluster| async move {
        let is_well = || VOLUMES.iter().all(|volume| cluster.server(*volume).is_some());
        until(&cluster, "the volume is served and in sync", || is_well() && cluster.in_sync(VOLUME) == 2)
            .await;
        cluster.network.set_quorum_partitioned(true);
        pass(&cluster, 100).await;
        let begun = || cluster.record(VOLUME).unwrap().epoch;
        let epoch = begun();
        pass(&cluster, 400).await;
        assert_eq!(
            (begun(), cluster.in_sync(VOLUME)),
            (epoch, 2),
            "the nodes do not keep fencing each other"
        );
        let (one, server) = (host(&cluster, 0), cluster.server(VOLUME).unwrap());
        assert!(one.write(server, sectors(0)).await);
        cluster.crash(server);
        until(&cluster, "the other node takes over", || cluster.serves(1 - server, VOLUME)).await;
        cluster.network.set_quorum_partitioned(false);
        cluster.start(server).unwrap();
        heals(&cluster).await;
    });
}
