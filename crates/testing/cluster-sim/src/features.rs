//! The features and the kinds of fault that a seed draws. Every pair of them is possible.

use super::runs::CoverageCounts;
use gemel_test_support::search::Exercised;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Feature {
    /// The pools have tiny trees, which flush and merge all the time.
    Tree,
    /// Until they get their keys in an upgrade, their checkpoints have pages.
    OlderMember,
    DoubleParity,
    /// The stores treat their disks as hard disks.
    HardDisks,
    Encryption,
    Compression,
    /// Pools are expanded, and volumes get tier policies.
    Growth,
    /// The pools start without keyed checksums, and are converted at random times.
    Upgrade,
    Partitions,
    Crashes,
    /// Members are paused, and all disks of a node are slow at once.
    Stalls,
    /// Moves, clean stops, maintenance and cluster shutdowns.
    PlannedStops,
    /// Consensus logs become unwritable.
    LogFaults,
    /// Pools vanish, and are swapped or outdated.
    PoolLoss,
    /// As many disks of one node misbehave as its parity covers.
    DiskFaults,
    /// A node loses a table of its map, before the other faults.
    MapDamage,
    FullPool,
    /// The nodes forward commands, and one host uses both nodes equally.
    Forwarding,
    /// The last host uses NVMe.
    Nvme,
    /// Hosts use hundreds of blocks, in longer commands.
    WideHosts,
    /// Hosts stop using one volume, or never use it.
    IdleVolume,
    Rollbacks,
    /// Rollbacks whose snapshot of the former state is dropped at once.
    FinalRollbacks,
    Clones,
    /// Volumes have a retention window.
    Window,
    /// The first volume has snapshot schedules.
    Schedules,
    /// Both volumes are rolled back, all or none.
    GroupRollbacks,
    /// The nodes take recovery points in step.
    RecoveryLines,
    /// The first volume is migrated from a disk that is slow and sometimes away.
    Migration,
    /// Its mirror is turned off and on again, with crashes and partitions, before the other faults.
    MirrorChanges,
    /// The site starts as a single node with local volumes, and becomes a pair in the same way.
    Pairing,
    /// The certificate authority is replaced.
    Rotation,
    SlowLinks,
    LossyLinks,
    /// Other traffic keeps a long queue in front of a link.
    FloodedLinks,
    /// The cluster has to recover after each fault.
    Recoveries,
    /// A replica leaves some requests unanswered.
    LostReplies,
    /// Power cuts in which a controller loses its cache.
    LostCaches,
    /// A node hangs just as a volume is moved to it.
    HangsInMoves,
}

/// Features with their chances in percent.
type Chances = [(Feature, u64)];

/// Those of the machines, which suit any workload.
pub(super) const OF_MACHINES: &Chances = ALL.split_at(15).0;

pub(super) const ALL: &Chances = &[
    (Feature::Tree, 30),
    (Feature::OlderMember, 20),
    (Feature::DoubleParity, 35),
    (Feature::HardDisks, 35),
    (Feature::Encryption, 20),
    (Feature::Compression, 35),
    (Feature::Growth, 60),
    (Feature::Upgrade, 20),
    (Feature::Partitions, 80),
    (Feature::Crashes, 80),
    (Feature::Stalls, 80),
    (Feature::PlannedStops, 80),
    (Feature::LogFaults, 70),
    (Feature::PoolLoss, 70),
    (Feature::DiskFaults, 35),
    (Feature::MapDamage, 15),
    (Feature::FullPool, 25),
    (Feature::Nvme, 30),
    (Feature::Forwarding, 70),
    (Feature::WideHosts, 30),
    (Feature::IdleVolume, 25),
    (Feature::Rollbacks, 30),
    (Feature::FinalRollbacks, 25),
    (Feature::Clones, 35),
    (Feature::Window, 35),
    (Feature::Schedules, 25),
    (Feature::GroupRollbacks, 25),
    (Feature::RecoveryLines, 25),
    (Feature::Migration, 30),
    (Feature::MirrorChanges, 20),
    (Feature::Pairing, 20),
    (Feature::Rotation, 25),
    (Feature::SlowLinks, 35),
    (Feature::LossyLinks, 35),
    (Feature::FloodedLinks, 35),
    (Feature::Recoveries, 30),
    (Feature::LostReplies, 20),
    (Feature::LostCaches, 40),
    (Feature::HangsInMoves, 40),
];

/// The features of a seed, and those that they need.
pub(super) fn draw(seed: u64, chances: &Chances) -> Vec<Feature> {
    let mut features = gemel_testkit::features::draw(seed, chances);
    let has = |feature| features.contains(&feature);
    if has(Feature::MapDamage) && !has(Feature::Tree) {
        features.push(Feature::Tree);
    }
    features
}

pub(super) fn names(chances: &Chances) -> Vec<String> {
    chances.iter().map(|(feature, _)| format!("{feature:?}")).collect()
}

/// Where a counter shows the effect of a feature, being drawn is not enough.
pub(super) fn exercised(features: &[Feature], counts: CoverageCounts) -> Exercised {
    let took_effect = |feature: &&Feature| {
        counts.contains_key(match feature {
            Feature::Compression => "pools opened with savings",
            Feature::Growth => "pools expanded",
            Feature::Partitions => "cuts",
            Feature::LogFaults => "unwritable logs",
            Feature::DiskFaults => "disk faults",
            Feature::MapDamage => "resyncs for a damaged map",
            Feature::FullPool => "writes refused for lack of space",
            Feature::Forwarding => "forwarded commands",
            Feature::Rollbacks => "rollbacks",
            Feature::FinalRollbacks => "rollback markers renewed",
            Feature::Clones => "clones made",
            Feature::Window => "recovery points taken",
            Feature::Schedules => "snapshots taken by schedule",
            Feature::GroupRollbacks => "group rollbacks",
            Feature::RecoveryLines => "recovery lines checked",
            Feature::Migration => "migrations finished",
            Feature::MirrorChanges => "former replicas freed",
            Feature::Pairing => "pairs formed",
            Feature::Rotation => "rotations finished",
            Feature::SlowLinks => "slow links",
            Feature::LossyLinks => "packets lost",
            Feature::FloodedLinks => "floods noticed",
            Feature::LostReplies => "replies lost",
            Feature::LostCaches => "caches lost",
            Feature::HangsInMoves => "moves to a node that hangs",
            _ => return true,
        })
    };
    let features = features.iter().filter(took_effect).map(|feature| format!("{feature:?}")).collect();
    Exercised { features, counts: counts.into_iter().collect() }
}
