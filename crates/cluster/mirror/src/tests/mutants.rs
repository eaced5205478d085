//! Random runs of a pair, and proof that they find bugs: some seed finds each seeded bug of the mirror.
//!
//! `SEEDS=n` sets the number of seeds, and `MUTANT=Name` selects one mutant.

use super::super::mutant::{self, Mutant};
use super::world::{Totals, run};
use super::{by_hand, healing, pair, snapshots};
use gemel_store_sim::TREE_SEEDS;
use gemel_test_support::mutant_search::{self as search, Found};

fn seeds(default: u64) -> u64 {
    search::seeds().unwrap_or(default)
}

#[test]
fn random_runs_of_a_pair_lose_nothing() {
    runs_lose_nothing(0, 60);
}

#[test]
fn random_runs_of_a_pair_lose_nothing_with_the_maps_on_the_disks() {
    runs_lose_nothing(TREE_SEEDS, 40);
}

fn runs_lose_nothing(first: u64, count: u64) {
    let mut all = Totals::default();
    let first = std::env::var("SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or(first);
    for seed in first..first + seeds(count) {
        let (totals, _) = run(seed).unwrap_or_else(|problem| panic!("{problem}"));
        all.writes += totals.writes;
        all.reads += totals.reads;
        all.crashes += totals.crashes;
        all.breaks += totals.breaks;
        all.take_overs += totals.take_overs;
        all.moves += totals.moves;
        all.epochs += totals.epochs;
        all.resyncs += totals.resyncs;
        all.broken_resyncs += totals.broken_resyncs;
        all.copied_blocks += totals.copied_blocks;
        all.take_overs_behind += totals.take_overs_behind;
        all.snapshots += totals.snapshots;
        all.views += totals.views;
        all.shares += totals.shares;
        all.set_aside += totals.set_aside;
        all.full += totals.full;
    }
    println!("{all:?}");
    let rare =
        [all.crashes, all.breaks, all.take_overs, all.moves, all.resyncs, all.broken_resyncs, all.full];
    assert!(all.snapshots > 100 && all.views > 100 && all.shares > 100, "{all:?}");
    assert!(rare.iter().all(|count| *count > 5), "{all:?}");
}

#[test]
fn a_run_is_deterministic() {
    for seed in 0..3 {
        assert_eq!(run(seed).unwrap().1, run(seed).unwrap().1);
    }
}

#[test]
#[ignore = "takes minutes; make mutants runs it"]
fn every_mutant_is_found() {
    // This simulation has no rollbacks, forced promotions or lost caches. The cluster simulator finds those mutants.
    let is_elsewhere = |mutant: &Mutant| {
        matches!(
            mutant,
            Mutant::RollbackInFlightShown
                | Mutant::KeptStateInRollback
                | Mutant::ProtectedGivenUp
                | Mutant::IncompleteAdopted
                | Mutant::TornTailWins
        )
    };
    let mutants: Vec<Mutant> = Mutant::ALL.into_iter().filter(|mutant| !is_elsewhere(mutant)).collect();
    search::all_are_found("mirror", &mutants, |mutant| find(mutant, seeds(1500)));
}

/// Finds a failure caused by `mutant`. Mutants that real single-log stores make harmless have dedicated tests.
fn find(mutant: Mutant, seeds: u64) -> Option<Found> {
    let directed = match mutant {
        Mutant::OldConfirmationCounts => {
            Some(pair::a_confirmation_of_the_epoch_before_does_not_complete_an_append as fn())
        }
        Mutant::OldStreamAnswers => Some(by_hand::answers_of_an_older_stream_do_not_count as fn()),
        Mutant::OldStreamWrites => Some(by_hand::writes_of_an_older_stream_are_not_taken as fn()),
        Mutant::NewerStreamForgotten => {
            Some(by_hand::a_stream_that_begins_while_the_node_prepares_to_serve_is_answered as fn())
        }
        Mutant::RefusedCountsAsTaken => Some(pair::what_a_replica_refused_is_not_there as fn()),
        Mutant::ReplicaUnprepared => Some(pair::two_full_nodes_take_overwrites as fn()),
        Mutant::HealStale => Some(healing::an_append_meanwhile_is_never_undone as fn()),
        Mutant::HistoryHealedWithNewest => {
            Some(healing::what_only_a_snapshot_shows_comes_from_the_other_one as fn())
        }
        Mutant::NoFence => Some(pair::a_newer_promise_fences_the_old_primary as fn()),
        Mutant::CursorBeforeCopies => {
            Some(by_hand::the_cursor_does_not_pass_a_copy_without_an_answer as fn())
        }
        Mutant::KeptStateDroppedEarly => {
            Some(snapshots::the_last_consistent_state_is_kept_until_the_end as fn())
        }
        Mutant::SnapshotNotReconciled | Mutant::HistoryStageSkipped | Mutant::VoidLeftInHistory => {
            Some(snapshots::a_replica_that_was_away_gets_the_history as fn())
        }
        Mutant::HistoryInSetAside => Some(snapshots::a_set_aside_snapshot_keeps_its_content as fn()),
        Mutant::HoleNotRestated => {
            Some(snapshots::a_hole_over_nothing_hides_history_that_is_put_below_it as fn())
        }
        Mutant::HistoryUnderHoleSkipped => {
            Some(snapshots::wide_holes_are_copied_in_few_steps_and_hide_no_history as fn())
        }
        Mutant::VoidDropCounts => {
            Some(snapshots::snapshot_data_returns_when_the_deletion_is_discarded as fn())
        }
        _ => None,
    };
    let live = |seed| run(seed).map(drop);
    match directed {
        Some(test) => mutant::with(mutant, || Found::by_test(test)),
        None => Found::by_seed(0..=seeds, |seed| mutant::with(mutant, || live(seed)), live),
    }
}
