//! The seeded bugs that are found by a scenario, or by random histories of a tree.

use super::{histories, runs};
use gemel_array::mutant::{FOUND_BY_MAP_TESTS, Mutant, with};
use gemel_test_support::mutant_search::{self as search, Found};

#[test]
fn every_mutant_is_found() {
    search::all_are_found("map", FOUND_BY_MAP_TESTS, find);
}

fn find(mutant: Mutant) -> Option<Found> {
    if mutant == Mutant::HoleForgottenUnderMemtable {
        return with(mutant, || {
            Found::by_test(runs::a_hole_stays_while_a_memtable_has_something_older_under_it)
        });
    }
    let run = |seed| {
        histories::run(seed);
        Ok::<(), ()>(())
    };
    let (first, count) = (search::first(), search::seeds().unwrap_or(200));
    Found::by_seed(first..=first + count - 1, |seed| with(mutant, || run(seed)), run)
}

#[test]
fn every_own_mutant_is_found() {
    let run = |seed| {
        histories::run(seed);
        Ok::<(), ()>(())
    };
    let seeds = search::first()..=search::first() + search::seeds().unwrap_or(200) - 1;
    search::all_are_found("map (ranges and compression)", &gemel_map::mutant::Mutant::ALL, |mutant| {
        if mutant == gemel_map::mutant::Mutant::CompressedBlockHasSpace {
            return gemel_map::mutant::with(mutant, || {
                Found::by_test(histories::overwriting_a_compressed_block_needs_space)
            });
        }
        Found::by_seed(seeds.clone(), |seed| gemel_map::mutant::with(mutant, || run(seed)), run)
    });
}
