//! Rooms that lose power together, members without their memory, and what an operator can do then.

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
        until(&cluster, "the first one serves", || cluster.serves(P, VOLUME)).await;
        for block in 0..6 {
            assert!(other.read(P, sectors(block)).await.is_some());
        }
        cluster.crash(P);
        cluster.start(S).unwrap();
        pass(&cluster, 300).await;
        assert!(!cluster.serves(S, VOLUME), "the first one alone has what was read");
        drop(during);
        cluster.start(P).unwrap();
        until(&cluster, "the first one serves", || cluster.serves(P, VOLUME)).await;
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
        assert!(!cluster.serves(S, VOLUME), "only the other one has everything");
        cluster.start(P).unwrap();
        until(&cluster, "the first one serves", || cluster.serves(P, VOLUME)).await;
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
        until(&cluster, "the other one serves", || cluster.serves(S, VOLUME)).await;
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
        let view = |member: usize| cluster.life(member).map(|life| life.member.view());
        assert!(!cluster.serves(S, VOLUME));
        assert!(view(WITNESS).is_some_and(|view| !view.is_voter()), "whoever it was, it is a stranger");
        assert!(view(S).is_some_and(|view| !view.has_majority()));
        cluster.start(P).unwrap();
        until(&cluster, "the first one serves", || cluster.serves(P, VOLUME)).await;
        accept_witness(&cluster).await;
        heals(&cluster).await;
        // It counts: with it alone the second node goes on.
        cluster.crash(P);
        until(&cluster, "the other one serves", || cluster.serves(S, VOLUME)).await;
        heals(&cluster).await;
    });
}

/// An operator has the witness in its present life accepted.
async fn accept_witness(cluster: &Rc<Cluster>) {
    let is_seated = || cluster.life(WITNESS).is_some_and(|life| life.member.view().is_voter());
    for _ in 0..20 {
        for life in (0..2).filter_map(|node| cluster.life(node)) {
            life.member.replace_member(WITNESS);
        }
        pass(cluster, 20).await;
        if is_seated() {
            return;
        }
    }
    panic!("the witness is not accepted");
}

/// Detected where it can be: by what the leader knows that this member had acknowledged. What it may have voted before
/// the first heartbeat is not undone, so putting a witness back is unsupported (docs/protocol.md).
#[test]
fn scenario_12_a_witness_that_was_put_back_is_found_out() {
    scenario(|cluster| async move {
        let one = host(&cluster, 0);
        let snapshot = cluster.rooms[WITNESS].file.contents();
        cluster.crash(S);
        until(&cluster, "the first one is alone", || cluster.in_sync(VOLUME) == 1).await;
        cluster.start(S).unwrap();
        until(&cluster, "both are in sync", || cluster.in_sync(VOLUME) == 2).await;
        cluster.kill(WITNESS);
        cluster.rooms[WITNESS].file.put_back(snapshot);
        cluster.start(WITNESS).unwrap();
        let failure = || cluster.life(WITNESS).and_then(|life| life.member.view().failure);
        until(&cluster, "it is found out", || failure().is_some()).await;
        assert!(one.write(cluster.server(VOLUME).unwrap(), sectors(0)).await, "the nodes go on");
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
        cluster.rooms[P].set_lying(true);
        assert!(one.write(P, sectors(0)).await);
        record_watermarks(&cluster).await;
        cluster.crash(P);
        cluster.rooms[P].set_lying(false);
        cluster.start(P).unwrap();
        cluster.start(S).unwrap();
        let is_found = || problem(&cluster, P).is_some_and(|why| why.contains("have lost writes"));
        until(&cluster, "it is found out", is_found).await;
        let part = cluster.life(P).unwrap().data().unwrap().node.report(VOLUME).unwrap();
        assert!(part.has_lost_writes, "that is what an operator is offered force for");
        pass(&cluster, 200).await;
        assert_eq!(cluster.server(VOLUME), None, "nobody has what was acknowledged");
        // The operator gives it up.
        force(&cluster, P).await.unwrap();
        until(&cluster, "it serves", || cluster.serves(P, VOLUME)).await;
        assert_eq!(cluster.record(VOLUME).unwrap().began_by, Some(Transition::Force));
    });
}

#[test]
fn a_primary_that_has_lost_what_it_confirmed_gives_way_to_the_other_member() {
    scenario(|cluster| async move {
        let (one, other) = (host(&cluster, 0), host(&cluster, 1));
        cluster.rooms[P].set_lying(true);
        assert!(one.write(P, sectors(0)).await);
        record_watermarks(&cluster).await;
        cluster.crash(P);
        cluster.crash(S);
        cluster.rooms[P].set_lying(false);
        cluster.start(P).unwrap();
        cluster.start(S).unwrap();
        until(&cluster, "the other one serves", || cluster.serves(S, VOLUME)).await;
        assert!(other.read(S, sectors(0)).await.is_some());
        heals(&cluster).await;
    });
}

/// The node that is away comes back without a link to the other one, which then dies; an operator has it serve.
pub(super) async fn force_who_was_left_behind(cluster: &Rc<Cluster>) {
    cluster.set_link(P, S, false);
    cluster.start(S).unwrap();
    let is_known = || {
        let data = cluster.life(S).and_then(|life| life.data());
        data.is_some_and(|data| data.node.report(VOLUME).is_some())
    };
    until(cluster, "it knows the volume", is_known).await;
    cluster.crash(P);
    pass(cluster, 200).await;
    assert!(!cluster.serves(S, VOLUME), "it may lack what was acknowledged");
    force(cluster, S).await.unwrap();
    until(cluster, "it serves", || cluster.serves(S, VOLUME)).await;
}

#[test]
fn a_stale_node_serves_by_force_alone() {
    scenario(|cluster| async move {
        let (one, other) = (host(&cluster, 0), host(&cluster, 1));
        assert!(one.write(P, sectors(0)).await);
        cluster.crash(S);
        until(&cluster, "the first one is alone", || cluster.in_sync(VOLUME) == 1).await;
        force_who_was_left_behind(&cluster).await;
        assert!(other.read(S, sectors(0)).await.is_some());
        heals(&cluster).await;
        assert_eq!(force(&cluster, P).await, Err(ForceRefused::PeerThere));
    });
}

/// It has given fewer versions than the one that comes back.
#[test]
fn who_went_on_alone_for_long_is_brought_up_to_date_after_a_force() {
    scenario(|cluster| async move {
        let (one, other) = (host(&cluster, 0), host(&cluster, 1));
        lose_replica(&cluster).await;
        for number in 0..400 {
            assert!(one.write(P, sectors(number % 12)).await);
        }
        force_who_was_left_behind(&cluster).await;
        assert!(other.write(S, sectors(0)).await);
        cluster.mend_network();
        cluster.start(P).unwrap();
        until(&cluster, "both are in sync", || cluster.in_sync(VOLUME) == 2).await;
        // What was forced away is lost, so sectors have no history that fits.
        heal(&cluster).await.unwrap();
        until_level(&cluster, VOLUME).await.unwrap();
        compare(&cluster, VOLUME).await.unwrap();
    });
}

/// The link between the rooms is cut, and an operator forces the node that was left behind, while the other one is well.
#[test]
fn a_force_that_was_refused_shuts_nobody_out() {
    scenario(|cluster| async move {
        let one = host(&cluster, 0);
        until(&cluster, "all is well", || cluster.serves(P, VOLUME) && cluster.in_sync(VOLUME) == 2).await;
        // When the witness leads it says that the other node is well, and force is refused at once.
        lead(&cluster, P).await;
        lose_replica(&cluster).await;
        cluster.start(S).unwrap();
        let epoch = || cluster.record(VOLUME).map(|record| record.epoch);
        let is_known = || {
            let data = cluster.life(S).and_then(|life| life.data());
            let report = data.and_then(|data| data.node.report(VOLUME));
            report.map(|report| report.epoch) == epoch()
        };
        until(&cluster, "it knows the present epoch", is_known).await;
        cluster.set_link(P, S, false);
        until(&cluster, "the link is gone", || {
            cluster
                .life(S)
                .is_some_and(|life| !life.member.is_linked_to(P) && !life.member.view().is_told_of_other_node)
        })
        .await;
        assert!(is_known() && cluster.in_sync(VOLUME) == 1, "it was cut off before it was in sync");
        let before = epoch();
        force(&cluster, S).await.unwrap();
        pass(&cluster, 100).await;
        assert_eq!(epoch(), before, "who serves is well");
        assert!(one.write(P, sectors(0)).await);
        cluster.mend_network();
        until(&cluster, "both are in sync", || cluster.in_sync(VOLUME) == 2).await;
        heals(&cluster).await;
    });
}

/// Each link is cut by itself, whichever node leads; then the node that serves falls over, and comes back while the link is still cut.
#[test]
fn somebody_serves_with_any_one_link_cut() {
    for leader in [P, S] {
        for cut in [(P, S), (P, WITNESS), (S, WITNESS)] {
            scenario(|cluster| async move {
                lead(&cluster, leader).await;
                let is_served = |volume: &VolumeId| cluster.server(*volume).is_some();
                let is_well = || VOLUMES.iter().all(is_served) && cluster.in_sync(VOLUME) == 2;
                until(&cluster, "all is well", is_well).await;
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
                until(&cluster, "somebody serves", || VOLUMES.iter().all(is_served)).await;
                let server = cluster.server(VOLUME).unwrap();
                let has_lease = || {
                    let member = cluster.life(server).unwrap().member.clone();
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
fn mirrors_go_on_when_only_the_members_of_both_nodes_do_not_reach_each_other() {
    scenario(|cluster| async move {
        let is_well = || VOLUMES.iter().all(|volume| cluster.server(*volume).is_some());
        until(&cluster, "all is well", || is_well() && cluster.in_sync(VOLUME) == 2).await;
        cluster.network.set_members_apart(true);
        pass(&cluster, 100).await;
        let begun = || cluster.record(VOLUME).unwrap().epoch;
        let epoch = begun();
        pass(&cluster, 400).await;
        assert_eq!((begun(), cluster.in_sync(VOLUME)), (epoch, 2), "nobody fences the other again and again");
        let (one, server) = (host(&cluster, 0), cluster.server(VOLUME).unwrap());
        assert!(one.write(server, sectors(0)).await);
        cluster.crash(server);
        until(&cluster, "the other one takes over", || cluster.serves(1 - server, VOLUME)).await;
        cluster.network.set_members_apart(false);
        cluster.start(server).unwrap();
        heals(&cluster).await;
    });
}
