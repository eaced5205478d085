//! Mutation testing of the simulator: some seed or scenario must detect each seeded bug in the pair driver, the SCSI
//! layer, the mirror, the volume layer and the control plane.

use std::fmt::{self, Debug, Formatter};

use super::runs::{run, run_features};
use super::{Feature, planned, scenarios};
use gemel_base::read_plan as plan;
use gemel_cluster::mutant as cluster;
use gemel_mirror::mutant as mirror;
use gemel_pair::mutant as pair;
use gemel_scsi::mutant as scsi;
use gemel_test_support::mutant_search::{self as search, Found};
use gemel_volume::mutant as volume;

#[derive(Clone, Copy)]
enum Mutant {
    Pair(pair::Mutant),
    Scsi(scsi::Mutant),
    Mirror(mirror::Mutant),
    Cluster(cluster::Mutant),
    Volume(volume::Mutant),
    Plan(plan::Mutant),
}

impl Mutant {
    /// The mutants that this simulator must find. Of the mirror's and the control plane's, only those that hosts can
    /// observe are included. Those two crates find all of theirs in their own simulations; a forgotten vote, for
    /// example, has an effect too rarely here.
    fn all() -> Vec<Self> {
        let pair = pair::Mutant::ALL.into_iter().map(Self::Pair);
        let scsi = scsi::FOUND_IN_CLUSTER_WORLD.into_iter().map(Self::Scsi);
        let volume = volume::Mutant::ALL.into_iter().map(Self::Volume);
        let (mirror, cluster) = (MIRROR.map(Self::Mirror), CLUSTER.map(Self::Cluster));
        pair.chain(scsi)
            .chain(mirror)
            .chain(cluster)
            .chain(volume)
            .chain(plan::Mutant::ALL.map(Self::Plan))
            .collect()
    }

    fn name(self) -> String {
        match self {
            Self::Pair(mutant) => format!("pair {mutant:?}"),
            Self::Scsi(mutant) => format!("scsi {mutant:?}"),
            Self::Mirror(mutant) => format!("mirror {mutant:?}"),
            Self::Cluster(mutant) => format!("cluster {mutant:?}"),
            Self::Volume(mutant) => format!("volume {mutant:?}"),
            Self::Plan(mutant) => format!("planned read {mutant:?}"),
        }
    }

    fn with<T>(self, work: impl FnOnce() -> T) -> T {
        match self {
            Self::Pair(mutant) => pair::with(mutant, work),
            Self::Scsi(mutant) => scsi::with(mutant, work),
            Self::Mirror(mutant) => mirror::with(mutant, work),
            Self::Cluster(mutant) => cluster::with(mutant, work),
            Self::Volume(mutant) => volume::with(mutant, work),
            Self::Plan(mutant) => plan::with(mutant, work),
        }
    }

    /// Searches for a scenario or a seed that detects the mutant.
    fn find(self, seeds: u64) -> Option<Found> {
        let directed: Option<fn() -> Result<(), String>> = match self {
            Self::Pair(pair::Mutant::LeaseForNewerRecord) => {
                Some(|| scenarios::try_scenario(1, scenarios::a_lease_that_comes_with_the_deposition))
            }
            Self::Pair(pair::Mutant::PromiseNotSaved) => {
                Some(|| scenarios::try_scenario(1, scenarios::a_promise_and_a_crash))
            }
            Self::Pair(pair::Mutant::AttachUnsettled) => {
                Some(|| scenarios::try_scenario(1, scenarios::a_read_of_a_write_in_doubt))
            }
            Self::Pair(pair::Mutant::HandOverUndrained) => {
                Some(|| scenarios::try_scenario(1, scenarios::a_move_with_a_write_in_flight))
            }
            Self::Pair(pair::Mutant::ExpandWithoutBoth) => {
                Some(|| scenarios::try_scenario(1, scenarios::a_write_while_an_expansion_is_proposed))
            }
            Self::Mirror(mirror::Mutant::RollbackInFlightShown) => {
                Some(scenarios::reads_while_a_rollback_is_in_flight)
            }
            Self::Pair(pair::Mutant::PeerNotAwaited) => Some(|| {
                scenarios::try_scenario(1, |cluster| scenarios::a_lost_cache_in_a_power_cut(cluster, 0, 0))
            }),
            Self::Mirror(mirror::Mutant::TornTailWins) => {
                Some(|| scenarios::try_scenario(1, scenarios::a_torn_append_that_was_acknowledged))
            }
            Self::Pair(pair::Mutant::NoDrain) => Some(scenarios::a_late_local_snapshot),
            Self::Pair(pair::Mutant::ServeAfterFollow) => {
                Some(|| scenarios::try_scenario(1, scenarios::a_paused_primary))
            }
            Self::Plan(plan::Mutant::WriteInFlight) => {
                Some(|| scenarios::try_scenario(1, scenarios::a_read_of_a_write_in_flight))
            }
            Self::Pair(pair::Mutant::ReadWithoutPermit) | Self::Plan(plan::Mutant::WithoutPermit) => {
                Some(|| scenarios::try_scenario(1, scenarios::a_read_past_the_unit))
            }
            Self::Cluster(cluster::Mutant::DeposeAtOnce) => {
                Some(|| scenarios::try_scenario(1, scenarios::a_primary_that_seems_dead))
            }
            Self::Cluster(cluster::Mutant::ForeignEpochTaken) => {
                Some(|| scenarios::epochs_of_previous_incarnations().map(drop))
            }
            Self::Cluster(cluster::Mutant::HandedOverTwice) => {
                Some(|| scenarios::epochs_handed_to_previous_incarnations().map(drop))
            }
            Self::Cluster(cluster::Mutant::WallClockTrusted) => {
                Some(|| scenarios::try_scenario(1, scenarios::schedules_and_clocks_that_jump))
            }
            Self::Cluster(cluster::Mutant::SchedulesMixed) => {
                Some(|| scenarios::try_scenario(1, scenarios::several_schedules))
            }
            Self::Volume(volume::Mutant::RestoreTrustsVersions) => {
                Some(|| scenarios::try_scenario(1, scenarios::a_resync_that_passes_a_rollback))
            }
            Self::Volume(volume::Mutant::SnapshotDuringRollback) => Some(|| {
                scenarios::try_scenario(1, |cluster| scenarios::snapshots_during_a_rollback(cluster, false))
            }),
            Self::Volume(volume::Mutant::WindowBegunAnew) => {
                Some(|| scenarios::try_scenario(1, scenarios::a_window_through_a_failover))
            }
            Self::Volume(volume::Mutant::GroupNotHeld) => {
                Some(|| scenarios::try_scenario(1, scenarios::a_group_of_both_nodes))
            }
            Self::Volume(volume::Mutant::MomentsDroppedNewestFirst) => {
                Some(|| scenarios::try_scenario(1, scenarios::a_crash_while_recovery_points_are_dropped))
            }
            Self::Mirror(mirror::Mutant::KeptStateInRollback) => {
                Some(|| scenarios::try_scenario(1, scenarios::a_kept_state_in_a_rollback))
            }
            Self::Mirror(mirror::Mutant::IncompleteAdopted) => {
                Some(|| scenarios::try_scenario(1, scenarios::a_protected_snapshot_and_a_force_in_a_resync))
            }
            Self::Mirror(mirror::Mutant::ProtectedGivenUp) => {
                Some(|| scenarios::try_scenario(1, scenarios::a_protected_snapshot_and_a_force))
            }
            Self::Cluster(cluster::Mutant::CertificateKept) => {
                Some(|| planned::try_all(planned::a_certificate_that_was_used))
            }
            _ => None,
        };
        let live = |seed| run(seed).map(drop);
        let found = directed.and_then(|scenario| self.with(|| Found::by_scenario(scenario)));
        found.or_else(|| Found::by_seed(1..=seeds, |seed| self.with(|| live(seed)), live))
    }
}

impl Debug for Mutant {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name())
    }
}

const MIRROR: [mirror::Mutant; 10] = [
    mirror::Mutant::TornTailWins,
    mirror::Mutant::IncompleteAdopted,
    mirror::Mutant::ProtectedGivenUp,
    mirror::Mutant::RollbackInFlightShown,
    mirror::Mutant::KeptStateInRollback,
    mirror::Mutant::GapTaken,
    mirror::Mutant::LocalNotAwaited,
    mirror::Mutant::ReplicaChangesKept,
    mirror::Mutant::HolesNotCopied,
    mirror::Mutant::JoinNotRecorded,
];

const CLUSTER: [cluster::Mutant; 6] = [
    cluster::Mutant::DeposeAtOnce,
    cluster::Mutant::CertificateKept,
    cluster::Mutant::ForeignEpochTaken,
    cluster::Mutant::HandedOverTwice,
    cluster::Mutant::WallClockTrusted,
    cluster::Mutant::SchedulesMixed,
];

#[test]
#[ignore = "takes minutes; make mutants runs it"]
fn every_mutant_is_found() {
    let seeds = search::seeds().unwrap_or(search::DEFAULT_SEEDS);
    search::all_are_found("cluster", &Mutant::all(), |mutant| mutant.find(seeds));
}

#[test]
fn the_mutants_of_planned_reads_are_found_by_scenarios() {
    for mutant in plan::Mutant::ALL.map(Mutant::Plan) {
        assert!(mutant.find(0).is_some(), "{mutant:?}");
    }
}

/// Runs with few features are fast. `make mutants` finds these mutants among all features.
#[test]
fn late_writes_and_unanswered_commands_are_found_from_random_seeds() {
    use Feature::*;
    let run = |seed| run_features(seed, &[Forwarding, Nvme, Partitions, Stalls, SlowLinks]).map(drop);
    for (mutant, symptom) in [
        (scsi::Mutant::PathsNotFenced, "(I26)"),
        (scsi::Mutant::NeverCutOff, "does not answer"),
        (scsi::Mutant::LimboAwaited, "does not answer"),
    ] {
        let is_found =
            |seed| scsi::with(mutant, || run(seed)).is_err_and(|problem| problem.contains(symptom));
        let seed = (1..40).find(|seed| is_found(*seed)).unwrap_or_else(|| panic!("{mutant:?}"));
        println!("{mutant:?}: seed {seed}");
        run(seed).unwrap();
    }
}

/// The other mutants of NVMe need a keep-alive timer, or an admin queue that outlives its I/O queue. Their own crate finds them.
#[test]
fn an_nvme_controller_that_does_not_wait_for_its_predecessor_is_found() {
    let run = |seed| run_features(seed, &[Feature::Nvme, Feature::Partitions, Feature::Stalls]);
    let fails = |seed| gemel_nvme::with(gemel_nvme::Mutant::SuccessorDoesNotWait, || run(seed)).is_err();
    assert!((1..60).any(|seed| fails(seed) && run(seed).is_ok()));
}

/// Whether a random run with these features fails inside `mutated`, and only there.
fn is_found(features: &[Feature], mutated: impl Fn(&dyn Fn() -> bool) -> bool) -> bool {
    (1..40).any(|seed| {
        let fails = || run_features(seed, features).is_err();
        mutated(&fails) && !fails()
    })
}

#[test]
fn a_primary_that_discards_the_longer_chain_is_found() {
    assert!(is_found(&[Feature::LostCaches], |fails| pair::with(pair::Mutant::PrimaryWins, fails)));
}

#[test]
fn a_request_without_a_deadline_of_its_own_is_found() {
    let features = [Feature::LostReplies, Feature::Recoveries, Feature::Partitions];
    assert!(is_found(&features, |fails| pair::with(pair::Mutant::AnyTrafficAnswers, fails)));
}

/// A deadline would end the wait, so this takes both bugs.
#[test]
fn a_stream_that_is_forgotten_while_it_begins_is_found() {
    assert!(is_found(&[Feature::HangsInMoves], |fails| {
        pair::with(pair::Mutant::AnyTrafficAnswers, || {
            mirror::with(mirror::Mutant::NewerStreamForgotten, fails)
        })
    }));
}
