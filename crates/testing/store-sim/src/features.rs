//! The features and faults of a run, and the pairs of them that no run can have.

use super::plan::Plan;
use super::{Report, Theme};

/// What a seed switches on, whatever its theme. `Plan::new` draws the pool's size and the workloads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    TinyTree,
    Pages,
    Encryption,
    Compression,
    DoubleParity,
    HardDisks,
    Growth,
    Rollbacks,
    Retirement,
    Upgrade,
    LateKey,
    Defragmentation,
    IdleVolume,
    FullPool,
    NoSpaceUnderDisks,
    AllDisksGone,
    /// A pool that grows also has disks taken out.
    Shrinking,
    SharedFlushes,
}

impl Feature {
    /// The features of a seed.
    pub fn of(seed: u64) -> Vec<Self> {
        let mut features = gemel_testkit::features::draw(seed, &Self::CHANCES);
        let bits = [
            (TREE_SEEDS, Self::TinyTree),
            (ENCRYPTED_SEEDS, Self::Encryption),
            (GROWING_SEEDS, Self::Growth),
        ];
        features.extend(bits.into_iter().filter(|(bit, _)| seed & bit != 0).map(|(_, feature)| feature));
        features
    }

    const CHANCES: [(Self, u64); 18] = [
        (Self::TinyTree, 30),
        (Self::Pages, 20),
        (Self::Encryption, 20),
        (Self::Compression, 30),
        (Self::DoubleParity, 40),
        (Self::HardDisks, 25),
        (Self::Growth, 30),
        (Self::Rollbacks, 50),
        (Self::Retirement, 50),
        (Self::Upgrade, 15),
        (Self::LateKey, 25),
        (Self::Defragmentation, 33),
        (Self::IdleVolume, 25),
        (Self::FullPool, 10),
        (Self::NoSpaceUnderDisks, 8),
        (Self::AllDisksGone, 8),
        (Self::Shrinking, 40),
        (Self::SharedFlushes, 40),
    ];
}

/// The names under which a search reports features and faults.
pub fn feature_names() -> impl Iterator<Item = &'static str> {
    EXERCISED.iter().map(|(name, _)| *name)
}

/// Those that a run has exercised.
pub(super) fn exercised(plan: &Plan, report: &Report) -> Vec<&'static str> {
    EXERCISED.iter().filter(|(_, holds)| holds(plan, report)).map(|(name, _)| *name).collect()
}

type Condition = fn(&Plan, &Report) -> bool;

/// Where a counter shows the effect of a feature, being drawn is not enough.
const EXERCISED: &[(&str, Condition)] = &[
    ("one fault", |plan, _| plan.theme == Theme::OneFault && !plan.victims.is_empty()),
    ("two faults", |plan, _| plan.theme == Theme::TwoFaults),
    ("healing", |plan, _| plan.theme == Theme::Healing),
    ("lost batch", |plan, _| plan.theme == Theme::LostBatch),
    ("writes only", |plan, _| plan.theme == Theme::WritesOnly),
    ("full pool", |plan, report| plan.overfills && report.refused_for_space > 0),
    ("no space under disks", |plan, _| plan.starves),
    ("all disks gone", |_, report| report.all_disks_gone > 0),
    ("interrupted opens", |_, report| report.interrupted_openings > 0),
    ("slow reads", |plan, _| plan.slow_reads),
    ("forgeries", |plan, _| plan.forges),
    ("scaled tree", |plan, _| plan.tree.is_none()),
    ("tiny tree", |plan, _| plan.tree.is_some()),
    ("pages", |plan, _| plan.keeps_pages),
    ("encryption", |plan, _| plan.encrypts),
    ("compression", |_, report| report.saved_blocks > 0),
    ("double parity", |plan, _| plan.is_double),
    ("hard disks", |plan, _| plan.has_hard_disks),
    ("expansion", |_, report| report.expansions > 0),
    ("shrink", |_, report| report.shrinks > 0),
    ("fast tier", |plan, _| plan.fast_disks > 0),
    ("shared flushes", |plan, _| plan.shares_flushes),
    ("discards", |plan, _| plan.discards),
    ("defragmentation", |plan, _| plan.defragments),
    ("upgrade", |plan, _| plan.upgrades),
    ("unkeyed checksums", |plan, _| plan.keyed_from > 0),
    ("sparse volumes", |plan, _| plan.stride > 1),
    ("idle volume", |plan, report| plan.has_idle_volume && report.crashes > 2),
    ("snapshots", |_, report| report.snapshots > 0),
    ("clones", |_, report| report.clones > 0),
    ("rollbacks", |_, report| report.rollbacks > 0),
    ("shared blocks", |_, report| report.shared_blocks > 0),
];

/// No name of the first list occurs with another of the second, for the reason given.
pub const IMPOSSIBLE_PAIRS: &[(&[&str], &[&str], &str)] = &[
    (THEMES, THEMES, "each theme requires another outcome"),
    (&["scaled tree"], &["tiny tree"], "a pool has one map"),
    (&["upgrade"], &["double parity", "compression"], "a release without MACs cannot open their formats"),
    (
        &["shared flushes"],
        &["one fault", "two faults", "healing"],
        "a failed flush fails all disks of its device",
    ),
    (&["upgrade"], &["forgeries"], "only MACs tell every forgery from a torn stripe"),
    (
        &["writes only"],
        &[
            "full pool",
            "no space under disks",
            "all disks gone",
            "slow reads",
            "forgeries",
            "compression",
            "expansion",
            "shrink",
            "fast tier",
            "defragmentation",
            "snapshots",
            "clones",
            "rollbacks",
            "shared blocks",
        ],
        "that theme allows nothing that can lead to a disk read",
    ),
    (
        &["lost batch"],
        &["expansion", "shrink", "fast tier"],
        "the search for a batch on the media assumes the pool's first shape",
    ),
    (&["lost batch"], &["all disks gone"], "the newest batches on the media must have been acknowledged"),
];

const THEMES: &[&str] = &["one fault", "two faults", "healing", "lost batch", "writes only"];

/// Seeds with this bit always have a tiny tree, which flushes and merges all the time.
pub const TREE_SEEDS: u64 = 1 << 32;
/// Seeds with this bit always use encrypted disks.
pub const ENCRYPTED_SEEDS: u64 = 1 << 33;
/// Seeds with this bit always expand their pool, if their theme allows it.
pub const GROWING_SEEDS: u64 = 1 << 34;
