//! Random runs of the store simulator, and runs that once failed. `gemel_test_support::search` selects the seeds.

use gemel_store_sim::{
    ACCIDENTS, Feature, IMPOSSIBLE_PAIRS, Report, Theme, feature_names, run_features, run_theme,
};
use gemel_test_support::search::{Exercised, Search};

#[test]
fn random_seeds_lose_nothing() {
    let run = |seed| {
        let (report, features) = run_features(seed, Theme::of(seed), &Feature::of(seed))?;
        Ok(Exercised {
            counts: counts(&report, &features),
            features: features
                .into_iter()
                .filter(|name| !ACCIDENTS.contains(name))
                .map(String::from)
                .collect(),
        })
    };
    let search = Search {
        world: "store",
        default_seeds: 128,
        long_seeds: 4000,
        features: feature_names().map(String::from).collect(),
        impossible: IMPOSSIBLE_PAIRS,
        rare_paths: counts(&Report::default(), &[]).into_iter().map(|(name, _)| name).collect(),
        run,
    };
    search.run_selected();
}

fn counts(report: &Report, features: &[&str]) -> Vec<(&'static str, u64)> {
    let is_typical = ["double parity", "hard disks"].iter().all(|name| features.contains(name));
    let typical = ("pools with double parity on hard disks", u64::from(is_typical));
    let accidents = ACCIDENTS.map(|name| (name, u64::from(features.contains(&name))));
    [&report.counts()[..], &[typical], &accidents].concat()
}

/// `SEEDS` and `FIRST` choose other seeds.
#[test]
fn pools_that_change_their_disks_survive_a_second_accident() {
    use gemel_test_support::mutant_search::{first, seeds};
    let run = |seed| {
        let features =
            [Feature::of(seed), vec![Feature::Retirement, Feature::Growth, Feature::Shrinking]].concat();
        run_features(seed, Theme::Healing, &features).err()
    };
    let failures = Vec::from_iter((first()..first() + seeds().unwrap_or(4)).chain([71]).filter_map(run));
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn an_outdated_disk_of_another_slot_does_not_hide_the_one_that_was_failed_by_mistake() {
    run_features(225_519_346, Theme::Healing, &[Feature::Pages, Feature::Encryption]).unwrap();
}

#[test]
fn an_offline_pool_does_not_report_that_it_is_full() {
    run_features(19, Theme::Healing, &[Feature::Retirement, Feature::Defragmentation]).unwrap();
}

#[test]
fn a_checkpoint_that_waits_for_discards_is_not_reported_as_stuck() {
    run_features(0x200000044, Theme::OneFault, &[Feature::Encryption, Feature::Defragmentation]).unwrap();
}

#[test]
fn a_pool_opens_while_the_disks_of_a_header_and_of_its_parity_are_being_rebuilt() {
    run_features(
        0x1c000003ff,
        Theme::Healing,
        &[
            Feature::Growth,
            Feature::DoubleParity,
            Feature::Compression,
            Feature::Retirement,
            Feature::Defragmentation,
            Feature::LateKey,
        ],
    )
    .unwrap();
}

#[test]
fn writes_resume_after_a_flush_that_frees_no_segment() {
    run_features(11955, Theme::FullPool, &[Feature::Growth, Feature::Rollbacks]).unwrap();
}

#[test]
fn an_old_header_in_a_full_stripe_does_not_prevent_a_reconstruction() {
    use Feature::*;
    let features = [
        TinyTree,
        Encryption,
        Compression,
        DoubleParity,
        Rollbacks,
        Retirement,
        Defragmentation,
        NoSpaceUnderDisks,
    ];
    run_features(17406, Theme::OneFault, &features).unwrap();
}

#[test]
fn two_faults_can_strike_the_map_of_a_snapshot_whose_blocks_are_readable() {
    use Feature::*;
    let features = [Pages, Compression, DoubleParity, Growth, Rollbacks, Upgrade, LateKey, Defragmentation];
    run_features(1611, Theme::TwoFaults, &features).unwrap();
}

#[test]
fn merges_in_a_narrowed_pool_leave_space_for_a_checkpoint() {
    use Feature::*;
    run_features(942, Theme::OneFault, &[Encryption, Compression, Retirement, NoSpaceUnderDisks]).unwrap();
}

#[test]
fn a_seed_run_twice_gives_the_same_trace() {
    for (seed, theme) in (1..).zip(Theme::ALL.repeat(2)) {
        assert_eq!(run_theme(seed, theme).unwrap(), run_theme(seed, theme).unwrap(), "{theme:?}");
    }
}
