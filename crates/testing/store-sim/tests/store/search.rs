//! The verdicts of the search driver, on a synthetic simulator.

use gemel_test_support::search::{Exercised, Search};

/// Seed 20 alone has `b` with `c`, and reaches the rare path. Seed 100 fails.
fn search() -> Search {
    let run = |seed| match seed {
        100 => Err("lost".to_owned()),
        20 => Ok(Exercised { features: vec!["b".into(), "c".into()], counts: vec![("rare", 1)] }),
        _ => Ok(Exercised { features: vec!["a".into(), "b".into()], counts: vec![("rare", 0)] }),
    };
    Search {
        world: "synthetic",
        default_seeds: 1,
        long_seeds: 10,
        features: ["a", "b", "c"].map(String::from).into(),
        impossible: &[(&["c"], &["a"], "they conflict")],
        rare_paths: vec!["rare"],
        run,
    }
}

#[test]
fn a_search_goes_on_until_it_has_covered_everything_or_fails() {
    assert!(search().problems(0..15, true).is_empty());
    assert_eq!(search().problems(0..5, true), ["never exercised: b with c", "never reached: rare"]);
    assert_eq!(search().problems(99..102, false), ["seed 100 fails"]);
}

#[test]
fn a_pair_that_is_wrongly_declared_impossible_fails_a_search() {
    let search = Search { impossible: &[(&["a"], &["b"], "they conflict")], ..search() };
    assert_eq!(search.problems(0..1, false), ["a with b was exercised, although they conflict"]);
}

#[test]
fn the_deep_checks_require_coverage_with_any_number_of_seeds() {
    let script =
        std::fs::read_to_string(gemel_test_support::sources::root().join("scripts/full-steps.sh")).unwrap();
    let searches = Vec::from_iter(script.lines().filter(|line| line.contains("$make sim ")));
    assert!(!searches.is_empty() && searches.iter().all(|line| line.contains("COVERAGE=1 ")), "{searches:?}");
}
