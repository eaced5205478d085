//! Mutation testing of the simulator: some seed must detect each seeded bug in the store.
//!
//! `MUTANT=Name` selects one mutant, `SEEDS=n` sets the maximum number of seeds for each, and `FIRST=n` the first seed.
//! The unit tests of `gemel-store` find [`FOUND_BY_UNIT_TESTS`], and those of `gemel-map` [`FOUND_BY_MAP_TESTS`].

use gemel_array::mutant::{
    FOUND_BY_MAP_TESTS, FOUND_BY_REPLACEMENTS, FOUND_BY_SCENARIOS, FOUND_BY_UNIT_TESTS, Mutant, with,
};
use gemel_store_sim::{Feature, Theme, run_features};
use gemel_test_support::mutant_search::{self as search, Found};

#[test]
#[ignore = "takes minutes; make mutants runs it"]
fn every_mutant_is_found() {
    let is_wanted = |mutant: &Mutant| {
        ![FOUND_BY_UNIT_TESTS, FOUND_BY_MAP_TESTS, FOUND_BY_REPLACEMENTS, FOUND_BY_SCENARIOS]
            .concat()
            .contains(mutant)
    };
    let mutants: Vec<Mutant> = Mutant::ALL.into_iter().filter(is_wanted).collect();
    let seeds = search::seeds().unwrap_or(search::DEFAULT_SEEDS);
    search::all_are_found("store", &mutants, |mutant| find(mutant, seeds));
}

fn find(mutant: Mutant, seeds: u64) -> Option<Found> {
    let run = |seed| {
        let mut features = Feature::of(seed);
        features.extend(TREE_MUTANTS.contains(&mutant).then_some(Feature::TinyTree));
        features.extend(GROWTH_MUTANTS.contains(&mutant).then_some(Feature::Growth));
        run_features(seed, theme_for(mutant), &features).map(drop)
    };
    let first = search::first();
    Found::by_seed(first..=first + seeds - 1, |seed| with(mutant, || run(seed)), run)
}

/// The theme that detects a mutant soonest.
fn theme_for(mutant: Mutant) -> Theme {
    match mutant {
        Mutant::ReadBeforeWrite => Theme::WritesOnly,
        Mutant::NoSpaceFailsDisk => Theme::NoSpaceUnderDisks,
        Mutant::ReconstructUnverified => Theme::TwoFaults,
        Mutant::SealOmitted | Mutant::SealNeedsRoom => Theme::LostBatch,
        Mutant::RebuildCountedTooEarly
        | Mutant::RebuildForgetsGeneration
        | Mutant::RebuildingCountsAsWhole
        | Mutant::NarrowStripeRebuiltAsFull
        | Mutant::SpareTwice => Theme::Healing,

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

/// The mutants that need frequent merges.
const TREE_MUTANTS: [Mutant; 11] = [
    Mutant::DemotedBeforePromoted,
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

/// The mutants that need a pool that grows.
const GROWTH_MUTANTS: [Mutant; 5] = [
    Mutant::FlushCoversLaterWrites,
    Mutant::AddedDiskWinsTie,
    Mutant::AddedDiskHasNoGeneration,
    Mutant::ParityClaimedTooEarly,
    Mutant::DemotedBeforePromoted,
];
