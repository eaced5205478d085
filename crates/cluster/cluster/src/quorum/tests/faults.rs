//! Random faults in the three-member simulation, and the seeded bugs that they find.

use super::*;

/// Injects random faults under the oracles of [`World::take_effects`]. Returns the last epoch and the number of
/// decisions.
fn run_with_faults(seed: u64) -> (u32, usize) {
    // Every second run starts in an older format, and members are upgraded as they restart.
    let mut world = World::of_format(seed, NEWEST_FORMAT - (seed % 2) as u32);
    if world.state(0).volumes().next().is_none() {
        world.decide(0, &create("v", "a")).unwrap();
    }
    world.lossy = true;
    for _ in 0..1200 {
        world.step();
        world.inject_fault();
        let mut quorums = world.seats.iter().filter_map(|seat| seat.quorum.as_ref());
        assert!(quorums.all(|quorum| quorum.failure.is_none()), "somebody cannot read the log");
        let seat = world.random.random_range(0..3);
        if world.seats[seat].quorum.is_some() && world.random.random_ratio(1, 10) {
            world.propose_something(seat);
        }
    }
    world.lossy = false;
    (0..3).for_each(|seat| {
        if world.seats[seat].quorum.is_none() {
            world.restart(seat);
        }
    });
    [(0, 1), (0, 2), (1, 2)].into_iter().for_each(|(one, other)| world.link(one, other));
    for seat in (0..3).filter(|seat| world.formats[*seat] < NEWEST_FORMAT).collect::<Vec<_>>() {
        world.crash(seat);
        world.formats[seat] = NEWEST_FORMAT;
        world.restart(seat);
    }
    world.wait("all have the newest format", |world| {
        (0..3).all(|seat| world.state(seat).format() == NEWEST_FORMAT)
    });
    let healed = world.decide(2, &create("healed", "b"));
    assert!(matches!(healed, Ok(_) | Err(ProposalError::NotProposed)), "{healed:?}");
    world.wait("equal states", |world| {
        (1..3).all(|seat| world.state(seat).applied_index() == world.state(0).applied_index())
    });
    let mut saved = BTreeMap::new();
    for bytes in world.states.values() {
        let state = ControlState::decode(bytes).unwrap();
        let Some(record) = state.volume_by_id(VolumeId(1)) else { continue };
        let reservations = &record.reservations;
        let revision = *saved.entry(reservations.encoded.clone()).or_insert(reservations.revision);
        assert_eq!(revision, reservations.revision, "what may come once came twice");
    }
    let record = world.state(0).volume_by_id(VolumeId(1)).unwrap();
    let decided = world.seats.iter().flat_map(|seat| seat.decided.values()).filter(|result| result.is_ok());
    (record.epoch, decided.count())
}

impl World {
    fn inject_fault(&mut self) {
        let seat = self.random.random_range(0..3);
        let other = (seat + self.random.random_range(1..3)) % 3;
        let is_up = |seat: usize| self.seats[seat].quorum.is_some();
        match self.random.random_range(0..240) {
            0 if (0..3).all(is_up) => self.crash(seat),
            1..6 => {
                if let Some(down) = (0..3).find(|seat| !is_up(*seat)) {
                    if self.random.random_ratio(1, 2) {
                        self.formats[down] = NEWEST_FORMAT;
                    }
                    self.restart(down);
                }
            }
            6..8 => self.unlink(seat, other),
            8..14 if is_up(seat) && is_up(other) => self.link(seat, other),
            _ => {}
        }
    }

    /// An epoch change or a save of reservations; each may be applied only once.
    fn propose_something(&mut self, seat: usize) {
        let record = self.state(seat).volume_by_id(VolumeId(1)).cloned();
        let Some(record) = record else { return };
        if self.random.random_ratio(1, 3) {
            let (volume, epoch) = (record.id, record.epoch);
            self.next_incarnation += 1;
            let encoded = self.next_incarnation.to_le_bytes().to_vec();
            self.propose(
                seat,
                &Command::SaveReservations {
                    volume,
                    epoch,
                    expected_revision: None,
                    registration_count: 0,
                    encoded,
                },
            );
            return;
        }
        if self.random.random_ratio(1, 4) {
            let number = self.random.random_range(1..100);
            self.propose(seat, &newest_command(number));
        }
        if seat == 2 || !record.in_sync.contains(&name(seat)) {
            return;
        }
        let own = NAMES[seat];
        let (transition, in_sync) = if record.primary.as_str() != own {
            (Transition::TakeOver, vec![own])
        } else if record.in_sync.len() == 1 {
            (Transition::Expand, vec!["a", "b"])
        } else {
            (Transition::Restart, vec!["a", "b"])
        };
        self.propose(seat, &begin(transition, record.epoch, own, &in_sync));
    }
}

#[test]
fn nothing_is_applied_twice_and_no_deposed_node_serves() {
    let runs: Vec<(u32, usize)> = (0..200).map(run_with_faults).collect();
    let taken_over = runs.iter().filter(|(epoch, _)| *epoch > 3).count();
    let decided: usize = runs.iter().map(|(_, decided)| decided).sum();
    assert!(
        taken_over > 20 && decided > 200,
        "{taken_over} worlds went on, {decided} proposals were decided"
    );
}

/// A longer run: `cargo test -p gemel-cluster many_worlds -- --ignored`.
#[test]
#[ignore = "takes minutes"]
fn many_worlds() {
    for seed in 0..20_000 {
        run_with_faults(seed);
    }
}

#[test]
fn every_seeded_bug_is_found() {
    let run = |seed| {
        run_with_faults(seed);
        Ok::<(), ()>(())
    };
    search::all_are_found(
        "quorum",
        &[Mutant::GrantFromAnyIndex, Mutant::DeposeAtOnce, Mutant::RaiseByMajority],
        |bug| Found::by_seed(0..=400, |seed| mutant::with(bug, || run(seed)), run),
    );
}
