//! Hosts that preempt each other and log in again.

use super::*;

#[test]
fn scenario_26_a_preemption_outlives_its_primary() {
    scenario(|cluster| async move {
        let (old, new) = (host(&cluster, 0), host(&cluster, 1));
        for host in [&old, &new] {
            host.register(P).await;
        }
        assert!(old.take_reservation(P).await);
        assert!(old.write(P, sectors(0)).await);
        // The preemption is committed to the control state, but its response is lost.
        let key = old.read_keys(P).await.unwrap()[0];
        let preempted = Rc::new(Cell::new(false));
        let (slot, preempting) = (preempted.clone(), new.clone());
        cluster.clock.spawn(Box::pin(async move { slot.set(preempting.preempt_key(P, key).await) }));
        let revision = || cluster.record(VOLUME).unwrap().reservations.revision;
        let before = revision();
        let late = begin_write(&cluster, &old, P, 1);
        while revision() == before {
            cluster.clock.sleep(micros(5)).await;
        }
        cluster.crash(P);
        until(&cluster, "the other node serves", || cluster.serves(S, VOLUME)).await;
        assert!(!preempted.get(), "the response was lost");
        assert!(!old.write(S, sectors(0)).await, "the old holder is fenced");
        assert!(new.write(S, sectors(2)).await);
        let seen = new.read(S, sectors(1)).await;
        assert!(seen.is_some());
        pass(&cluster, 50).await;
        assert_eq!(new.read(S, sectors(1)).await, seen);
        drop(late);
        heals(&cluster).await;
    });
}

#[test]
fn a_reservation_belongs_to_a_path_in_scsi_and_to_a_host_in_nvme() {
    for (seed, is_nvme) in [(1, false), (5, true)] {
        let outcome =
            try_scenario_with(seed, is_nvme.then_some(Feature::Nvme).as_slice(), |cluster| async move {
                let host = Host::last(&cluster, VOLUME);
                assert_eq!(host.uses_nvme(), is_nvme);
                host.register(P).await;
                assert!(host.take_reservation(P).await);
                cluster.crash(P);
                until(&cluster, "the other node serves", || cluster.serves(S, VOLUME)).await;
                assert_eq!(host.take_reservation(S).await, is_nvme);
                assert!(host.release(S).await);
                assert_eq!(host.read_reservation(S).await.unwrap().is_empty(), is_nvme);
            });
        outcome.unwrap_or_else(|problem| panic!("{problem}"));
    }
}

/// The primary has proposed to run solo. The proposal is committed, but its data plane has not seen that yet.
#[test]
fn a_reservation_is_taken_while_the_replica_is_left_behind() {
    // In some seeds the data plane sees the commit at once.
    let was_behind = &Cell::new(false);
    for seed in 1..=8 {
        let outcome = try_scenario(seed, |cluster| async move {
            let one = host(&cluster, 0);
            one.register(P).await;
            pass(&cluster, 30).await;
            cluster.crash(S);
            until(&cluster, "the change is committed", || {
                cluster.hold_next_state[P].set(Some(Duration::from_millis(10)));
                cluster.in_sync(VOLUME) == 1
            })
            .await;
            let known = cluster.incarnation(P).unwrap().data().unwrap().node.report(VOLUME).unwrap().epoch;
            was_behind.set(was_behind.get() || known < cluster.record(VOLUME).unwrap().epoch);
            assert!(one.take_reservation(P).await);
            heals(&cluster).await;
        });
        assert_eq!(outcome, Ok(()));
    }
    assert!(was_behind.get(), "the data plane had always seen the new epoch");
}

/// Between a preemption and the next RESERVE there is no reservation, so the preempted host may write. Its writes in
/// flight must end before the RESERVE completes, but the reservation may be visible earlier (I17).
#[test]
fn a_reservation_completes_after_the_writes_that_it_forbids() {
    scenario(|cluster| async move {
        let [old, new, next] = [0, 1, 2].map(|index| host(&cluster, index));
        for host in [&old, &new, &next] {
            host.register(P).await;
        }
        let victim = old.read_keys(P).await.unwrap()[0];
        let preempt = new.begin_preempt(P, victim).await.unwrap();
        assert_eq!(new.check_holder(P, &preempt).await, None, "nobody holds a reservation");
        cluster.rooms[P].stall(Instant(cluster.clock.now().0 + 6_000_000));
        let late = begin_write(&cluster, &old, P, 0);
        cluster.clock.sleep(micros(400)).await;
        let (reserved, reserving) = (Rc::new(Cell::new(false)), next.clone());
        let slot = reserved.clone();
        cluster.clock.spawn(Box::pin(async move { slot.set(reserving.take_reservation(P).await) }));
        let mut seen = None;
        while seen.is_none() {
            seen = new.check_holder(P, &preempt).await;
        }
        assert_eq!(
            (late.get(), reserved.get()),
            (None, false),
            "it is in force for new commands, and drains"
        );
        until(&cluster, "it is answered", || reserved.get()).await;
        assert_eq!(late.get(), Some(true), "the forbidden write ends first");
        assert!(new.check_holder(P, &preempt).await.is_some());
        assert!(!old.write(P, sectors(0)).await);
        assert!(new.write(P, sectors(1)).await);
        heals(&cluster).await;
    });
}

#[test]
fn scenario_27_a_session_is_reinstated_when_its_writes_are_over() {
    scenario(|cluster| async move {
        let (one, other) = (host(&cluster, 0), host(&cluster, 1));
        assert!(one.write(P, sectors(0)).await);
        cluster.rooms[P].stall(Instant(cluster.clock.now().0 + 5_000_000));
        let in_flight = begin_write(&cluster, &one, P, 0);
        cluster.clock.sleep(micros(300)).await;
        one.leave(P);
        let began = cluster.clock.now();
        let seen = one.read(P, sectors(0)).await;
        assert!(cluster.clock.now().since(began) > Duration::from_millis(3), "the login waits for the drain");
        assert!(seen.is_some() && in_flight.get() != Some(true));
        for _ in 0..5 {
            pass(&cluster, 3).await;
            assert_eq!(other.read(P, sectors(0)).await, seen, "it never changes again");
        }
        heals(&cluster).await;
    });
}
