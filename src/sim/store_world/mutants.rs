//! Proof that the simulator finds bugs: each seeded bug of the store has to be found by some seed.
//!
//! `MUTANT=Name` takes one of them, `SEEDS=n` says how many seeds each may take, `FIRST=n` from which on. Without, only
//! those run that are found quickly: continuous integration has a minute for this. Some need a map that is too
//! large for a simulated pool: for them it is the model of the store's state (`store/tests`) that has to show them, or
//! the histories of a tree (`map/lsm/tests`).

use super::{TREE_SEEDS, Theme, run_theme};
use crate::base::mutant::{Mutant, with};
use crate::sim::mutant_search::{self as search, Found};
use crate::store::map::lsm::tests::{histories, runs};
use crate::store::tests::{healing, space, versions};

#[test]
fn every_mutant_is_found() {
    let is_wanted = |mutant: &Mutant| !search::is_quick() || !SLOW.contains(mutant);
    let mutants: Vec<Mutant> = Mutant::ALL.into_iter().filter(is_wanted).collect();
    let seeds = search::seeds().unwrap_or(QUICK_SEEDS);
    search::all_are_found("store", &mutants, |mutant| find(mutant, seeds));
}

fn find(mutant: Mutant, seeds: u64) -> Option<Found> {
    let run = |seed| match mutant {
        Mutant::SnapshotsBeforeMapInCheckpoint | Mutant::HoleForgottenUnderLateWrite => {
            versions::run(seed, &mut versions::Met::default());
            Ok(())
        }
        Mutant::SpaceKnownUnderHole
        | Mutant::JoinedRowsNotParted
        | Mutant::ExtentBetweenRows
        | Mutant::ExtentsCountedInCheckpoint => {
            histories::run(seed);
            Ok(())
        }
        _ if OF_TREES.contains(&mutant) => run_theme(TREE_SEEDS + seed, theme_for(mutant)).map(drop),
        _ => run_theme(seed, theme_for(mutant)).map(drop),
    };
    let test = match mutant {
        Mutant::HostsNotPaced => {
            Some(space::hosts_that_outrun_the_cleaner_cost_no_checkpoint_for_each_segment as fn())
        }
        Mutant::AllPinned => Some(space::copies_on_their_way_leave_the_cleaner_enough as fn()),
        Mutant::SharedWhileCleaned => Some(space::what_is_copied_while_its_segment_is_cleaned_stays as fn()),
        Mutant::SharedPlacesNotPinned => {
            Some(space::what_is_copied_stays_though_it_is_overwritten_before_the_copy_is as fn())
        }
        Mutant::MoveUnverified => {
            Some(healing::what_is_wrong_on_a_disk_is_right_again_where_it_is_moved as fn())
        }
        Mutant::LateSnapshotUnprepared => Some(space::a_snapshot_that_comes_late_shows_what_stays as fn()),
        Mutant::WrittenOverOneDisk => {
            Some(healing::what_one_disk_of_two_took_is_rebuilt_on_the_other as fn())
        }
        Mutant::RestoredGivenUp => Some(healing::what_is_put_back_while_its_segment_is_cleaned_stays as fn()),
        Mutant::RebuildSkipsOpenSegment => Some(healing::what_the_log_is_writing_to_is_rebuilt_too as fn()),
        Mutant::ScrubNotFlushed => {
            Some(healing::what_a_scrub_has_repaired_stays_so_when_the_power_fails as fn())
        }
        Mutant::HoleForgottenUnderMemtable => {
            Some(runs::a_hole_stays_while_a_memtable_has_something_older_under_it as fn())
        }
        Mutant::TableNotRebuilt => Some(healing::tables_of_the_map_are_rebuilt_too as fn()),
        _ => None,
    };
    if let Some(test) = test {
        return with(mutant, || Found::by_test(test));
    }
    let first = search::first();
    Found::by_seed(first..=first + seeds - 1, |seed| with(mutant, || run(seed)), run)
}

/// The search keeps to the theme that meets a mistake soonest.
fn theme_for(mutant: Mutant) -> Theme {
    match mutant {
        Mutant::ReadBeforeWrite => Theme::WritesOnly,
        Mutant::NoSpaceFailsDisk => Theme::NoSpaceUnderDisks,
        Mutant::ReconstructUnverified => Theme::TwoFaults,
        Mutant::SealOmitted
        | Mutant::SealNeedsRoom
        | Mutant::AcceptOldIncarnation
        | Mutant::KeepIncarnation => Theme::LostBatch,
        Mutant::RebuildCountedTooEarly
        | Mutant::RebuildFromUnproven
        | Mutant::RebuildForgetsGeneration
        | Mutant::RebuildingCountsAsWhole
        | Mutant::SpareTwice => Theme::Healing,
        Mutant::ScrubRepairsFromGarbage => Theme::TwoFaults,
        Mutant::ReservationLeaks | Mutant::OverwriteNeedsSpace | Mutant::ReleaseUnderReaders => {
            Theme::FullPool
        }
        Mutant::ElectLowestGeneration
        | Mutant::UseStaleDisk
        | Mutant::RetryFailedFlush
        | Mutant::ReadUnverified
        | Mutant::ReconstructWithoutOneMember
        | Mutant::CleanForWorkingDisks
        | Mutant::TableNotRepaired
        | Mutant::DiscardedBatchCounts
        | Mutant::AcknowledgeBeforeExclusion => Theme::OneFault,
        _ => Theme::NoFault,
    }
}

/// Those of maps that are kept on the disks.
const OF_TREES: [Mutant; 11] = [
    Mutant::OrderTakesAllRoom,
    Mutant::SharersNotMoved,
    Mutant::SharersLostInCheckpoint,
    Mutant::TablesFreedTooEarly,
    Mutant::SegmentsBeforeTablesInCheckpoint,
    Mutant::EmptiedBeforeMoved,
    Mutant::PlacesByNumber,
    Mutant::WaitingMoveForgotten,
    Mutant::LostPlacesNotTold,
    Mutant::MergePositionForgotten,
    Mutant::TableNotRepaired,
];

/// Those that take more seeds than that.
const SLOW: [Mutant; 8] = [
    Mutant::OrderTakesAllRoom,
    Mutant::RebuildFromUnproven,
    Mutant::AcknowledgeBeforeExclusion,
    Mutant::AcknowledgeOutOfOrder,
    Mutant::SuperblockByGeneration,
    Mutant::AcceptOldIncarnation,
    Mutant::KeepIncarnation,
    Mutant::TailNotFlushed,
];

/// Most seeds for a mutant when time is short.
const QUICK_SEEDS: u64 = 200;
