//! The seeded bugs that are found by a scenario, or by random histories of a tree.

use super::{histories, runs};
use gemel_array::mutant::{FOUND_BY_MAP_TESTS, Mutant, with};
use gemel_test_support::mutant_search::{self as search, Found};

#[test]
fn every_mutant_is_found() {
    search::all_are_found("map", FOUND_BY_MAP_TESTS, find);
}

fn find(mutant: Mutant) -> Option<Found> {
    let scenario: fn() = match mutant {
        Mutant::HoleForgottenUnderMemtable => {
            runs::a_hole_stays_while_a_memtable_has_something_older_under_it
        }
        Mutant::CompressedBlockHasSpace => histories::overwriting_a_compressed_block_needs_space,
        _ => return find_by_seed(mutant),
    };
    with(mutant, || Found::by_test(scenario))
}

fn find_by_seed(mutant: Mutant) -> Option<Found> {
    let run = |seed| {
        histories::run(seed);
        Ok::<(), ()>(())
    };
    let (first, count) = (search::first(), search::seeds().unwrap_or(200));
    Found::by_seed(first..=first + count - 1, |seed| with(mutant, || run(seed)), run)
}
