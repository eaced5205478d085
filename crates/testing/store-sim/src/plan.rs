//! The parameters of a run, drawn from its seed.

use std::rc::Rc;
use std::time::Duration;

use super::Feature;
use gemel_array::{Parity, Slot, Tier};
use gemel_disk::{DiskErrorKind, Operation};
use gemel_store::map::lsm::TreeOptions;
use gemel_testkit::fault::{Effect, Fault, Frequency};
use gemel_testkit::medium::SimulatedMedium;
use gemel_testkit::random::Random;

/// The faults of a run, and the outcome that they allow. Except for `NoFault` and `WritesOnly`, a seed may add a full
/// pool, a full file system and the loss of all disks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Theme {
    /// Any fault on one disk, or on two with double parity, and crashes. No host may see an error.
    OneFault,
    /// Crashes only; parity is checked on the media at the end.
    NoFault,
    /// Hosts write more than fits. Only writes that need new space may fail.
    FullPool,
    /// Hosts only write, and not much. No disk may be read.
    WritesOnly,
    /// The file system under the disks is full for a while. No disk may be marked as failed.
    NoSpaceUnderDisks,
    /// All disks vanish at once and come back: no disk is marked as failed.
    AllDisksGone,
    /// One more disk has faults than parity covers. Errors are allowed, but wrong data is not.
    TwoFaults,
    /// An acknowledged batch is destroyed beyond parity: the pool must refuse to open.
    LostBatch,
    /// Disks fail, are replaced manually or by spares, and are rebuilt. All disks are scrubbed.
    Healing,
}

impl Theme {
    /// Every theme.
    pub const ALL: [Self; 9] = [
        Self::OneFault,
        Self::NoFault,
        Self::FullPool,
        Self::WritesOnly,
        Self::NoSpaceUnderDisks,
        Self::AllDisksGone,
        Self::TwoFaults,
        Self::LostBatch,
        Self::Healing,
    ];

    /// The theme of a seed. Most runs use [`Self::OneFault`].
    pub fn of(seed: u64) -> Self {
        match seed % 16 {
            1 => Self::NoFault,
            3 | 12 => Self::FullPool,
            5 => Self::WritesOnly,
            7 => Self::NoSpaceUnderDisks,
            9 => Self::AllDisksGone,
            11 => Self::TwoFaults,
            13 => Self::LostBatch,
            2 | 15 => Self::Healing,
            _ => Self::OneFault,
        }
    }

    /// Whether disk faults are injected.
    pub(super) fn has_faults(self) -> bool {
        matches!(self, Self::OneFault | Self::TwoFaults)
    }
}

/// The choices of one run.
#[derive(Clone, Debug)]
pub(super) struct Plan {
    pub(super) theme: Theme,
    pub(super) disks: usize,
    pub(super) segments: u64,
    /// The size in blocks of each of the [`super::VOLUMES`] permanent volumes.
    pub(super) blocks: u64,
    /// The distance between these blocks. Sparse volumes have a large map for their amount of data.
    pub(super) stride: u64,
    pub(super) incarnations: u32,
    /// The maximum duration of an incarnation.
    pub(super) lifetime: Duration,
    /// The disks that get faults.
    pub(super) victims: Vec<usize>,
    /// Cut the power now and then while formatting and opening.
    pub(super) interrupts: bool,
    /// Cut the power right after a superblock was written, now and then.
    pub(super) aims: bool,
    /// Create and drop further volumes.
    pub(super) tenants: bool,
    /// A host writes blocks that imitate the store's structures.
    pub(super) forges: bool,
    /// Some incarnations find the pool as a release without MACs leaves it.
    pub(super) upgrades: bool,
    /// The incarnation during which the pool gets keyed checksums; 0 if it has them from the start.
    pub(super) keyed_from: u32,
    /// Discard free segments. The disks lose their contents at once.
    pub(super) discards: bool,
    /// Defragment when the write load is low.
    pub(super) defragments: bool,
    /// Hosts write more than fits.
    pub(super) overfills: bool,
    /// The file system under the disks is full for a while.
    pub(super) starves: bool,
    /// All disks vanish at once.
    pub(super) loses_all_disks: bool,
    /// The last permanent volume is written only in the first incarnation.
    pub(super) has_idle_volume: bool,
    /// Take, use and drop snapshots.
    pub(super) snapshots: bool,
    /// Roll volumes back to them.
    pub(super) rolls_back: bool,
    /// Retire working disks in favour of a spare, and keep reading them during the rebuild.
    pub(super) retires: bool,
    /// The map keeps its tables on disk. They are small, so that merges are frequent.
    pub(super) tree: Option<TreeOptions>,
    /// The first disks are files on one device, and one flush covers them all.
    pub(super) shares_flushes: bool,
    /// The disks are encrypted.
    pub(super) encrypts: bool,
    /// Some reads are slow enough for the cleaner to reach their segment.
    pub(super) slow_reads: bool,
    /// The pool is expanded, and volumes get tier policies.
    pub(super) grows: bool,
    pub(super) shrinks: bool,
    /// How many of `disks`, from the end, are formatted as a fast tier.
    pub(super) fast_disks: usize,
    /// The store treats the disks as hard disks.
    pub(super) has_hard_disks: bool,
    /// The pool is formatted with double parity.
    pub(super) is_double: bool,
    /// The volumes are compressed.
    pub(super) compresses: bool,
    /// Until the pool gets its key, checkpoints have pages, which each opening converts.
    pub(super) keeps_pages: bool,
    /// Expansions may add the second parity.
    pub(super) converts: bool,
    /// One more disk that gets faults, as soon as all data has double parity.
    pub(super) extra_victim: Option<usize>,
}

impl Plan {
    /// The size of a disk with `segments` segments.
    pub(super) fn disk_bytes(&self, segments: u64) -> u64 {
        (if self.encrypts { 2 << 20 } else { 1 << 20 }) + segments * super::SEGMENT_BYTES
    }

    /// A size for the disks of a new fast tier.
    pub(super) fn fast_bytes(&self, random: &Random) -> u64 {
        self.disk_bytes(16 + random.below(40))
    }

    /// Whether disks may leave the pool.
    pub(super) fn loses_disks(&self) -> bool {
        self.theme.has_faults() || self.theme == Theme::Healing || self.loses_all_disks
    }

    /// [`super::IMPOSSIBLE_PAIRS`] gives the reason for each exception.
    pub(super) fn new(seed: u64, theme: Theme, features: &[Feature], random: &Random) -> Self {
        let (has, may_read) = (|feature| features.contains(&feature), theme != Theme::WritesOnly);
        let has_fault =
            |own_theme, feature| theme == own_theme || has(feature) && may_read && theme != Theme::NoFault;
        let mut plan = Self::basic(theme, has_fault(Theme::FullPool, Feature::FullPool), random);
        plan.starves = has_fault(Theme::NoSpaceUnderDisks, Feature::NoSpaceUnderDisks);
        plan.loses_all_disks =
            has_fault(Theme::AllDisksGone, Feature::AllDisksGone) && theme != Theme::LostBatch;
        plan.rolls_back = has(Feature::Rollbacks) && plan.snapshots;
        plan.tenants |= plan.rolls_back;
        plan.has_idle_volume = has(Feature::IdleVolume);
        plan.retires = has(Feature::Retirement);
        plan.upgrades = has(Feature::Upgrade) && !plan.forges;
        plan.defragments = has(Feature::Defragmentation) && may_read;
        plan.shares_flushes = has(Feature::SharedFlushes) && !theme.has_faults() && theme != Theme::Healing;
        plan.encrypts = has(Feature::Encryption);
        plan.compresses = has(Feature::Compression) && may_read && !plan.upgrades;
        plan.keeps_pages = has(Feature::Pages) || plan.upgrades;
        if has(Feature::TinyTree) {
            with_tree(&mut plan, random);
        }
        plan.shrinks = has(Feature::Shrinking);
        if has(Feature::Growth) && may_read && theme != Theme::LostBatch {
            with_growth(&mut plan, random);
        }
        plan.has_hard_disks |= has(Feature::HardDisks);
        if has(Feature::DoubleParity) && !plan.upgrades {
            with_double_parity(&mut plan, random);
        }
        if has(Feature::LateKey) || plan.keeps_pages {
            plan.keyed_from = if may_read { 1 + (seed / 7) as u32 % plan.incarnations } else { u32::MAX };
        }
        plan
    }

    /// The pool's size, the crashes and the workloads.
    fn basic(theme: Theme, overfills: bool, random: &Random) -> Self {
        let disks = match (theme, random.below(8)) {
            // Wide enough for several stripes in a row.
            (_, 7) => 7 + random.index(4),
            (Theme::TwoFaults | Theme::Healing, _) => 3 + random.index(3),
            (_, 0) => 1 + random.index(2),
            (_, 1) => 6,
            _ => 3 + random.index(3),
        };
        let segments = 40 + random.below(24);
        let columns = (disks as u64 - 1).max(1);
        let offered = (segments - 14) * super::SEGMENT_ROWS * columns * 84 / 100;
        // In tenths of what the pool offers.
        let tenths = match theme {
            _ if overfills => 11 + random.below(6),
            Theme::WritesOnly => 1,
            Theme::OneFault | Theme::Healing => 1 + random.below(10),
            // The temporary volumes need space too.
            _ => 1 + random.below(8),
        };
        let aims = random.below(4) == 0;
        // Many short incarnations: more recoveries than the superblock can record.
        let stutters = random.below(12) == 0;
        let victim = random.index(disks);
        let mut victims = match (theme, disks) {
            (_, 1) => vec![],
            (theme, _) if theme.has_faults() => vec![victim],
            _ => vec![],
        };
        if theme == Theme::TwoFaults {
            victims.push((victim + 1 + random.index(disks - 1)) % disks);
        }
        Self {
            theme,
            disks,
            segments,
            blocks: (offered * tenths / 10 / super::VOLUMES).max(8),
            stride: if random.below(5) == 0 { 1 + random.below(100) } else { 1 },
            incarnations: if stutters { 20 } else { 2 + random.below(5) as u32 },
            lifetime: Duration::from_micros(if stutters { 20_000 } else { 400_000 }),
            victims,
            interrupts: aims || random.below(4) == 0,
            aims,
            forges: theme != Theme::WritesOnly && random.below(6) == 0,
            discards: random.coin(),
            defragments: false,
            slow_reads: theme != Theme::WritesOnly && random.below(5) == 0,
            tenants: theme != Theme::WritesOnly && tenths < 8 && random.coin(),
            snapshots: theme != Theme::WritesOnly && random.coin(),
            overfills,
            starves: false,
            loses_all_disks: false,
            has_idle_volume: false,
            rolls_back: false,
            upgrades: false,
            keyed_from: 0,
            retires: false,
            shares_flushes: false,
            encrypts: false,
            tree: None,
            grows: false,
            shrinks: false,
            fast_disks: 0,
            has_hard_disks: false,
            is_double: false,
            compresses: false,
            keeps_pages: false,
            converts: false,
            extra_victim: None,
        }
    }
}

/// Gives the pool a tiny tree. Tables that leave most of their segments empty need extra ones, which a full pool does not have.
fn with_tree(plan: &mut Plan, random: &Random) {
    let mut tree = small_tree(random);
    if plan.overfills {
        TreeOptions { block_rows: tree.block_rows, table_blocks: tree.table_blocks, .. } =
            TreeOptions::default();
    } else {
        plan.segments += 52;
    }
    plan.tree = Some(tree);
}

/// Lets the pool grow. Half of the pools have a fast tier from the start, which may be what gets the faults.
fn with_growth(plan: &mut Plan, random: &Random) {
    (plan.grows, plan.has_hard_disks) = (true, random.coin());
    if random.coin() {
        plan.fast_disks = 2 + usize::from(random.below(4) == 0);
        if plan.theme.has_faults() && random.coin() {
            plan.victims = (plan.disks..).take(plan.victims.len().max(1)).collect();
        }
        plan.disks += plan.fast_disks;
    }
}

/// Gives the pool double parity. Two in three of those that grow get it only with an expansion.
fn with_double_parity(plan: &mut Plan, random: &Random) {
    plan.converts = plan.grows && random.below(3) > 0;
    plan.is_double = !plan.converts;
    if plan.is_double {
        let capacity = (plan.disks - plan.fast_disks + 1).max(Parity::min_disks(Tier::Capacity));
        plan.fast_disks += usize::from(plan.fast_disks > 0);
        plan.disks = capacity + plan.fast_disks;
    }
    let Some(first) = plan.victims.first().copied() else { return };
    let capacity = plan.disks - plan.fast_disks;
    let tier = if first < capacity { 0..capacity } else { capacity..plan.disks };
    let others = Vec::from_iter(tier.filter(|disk| !plan.victims.contains(disk)));
    plan.extra_victim = (!others.is_empty()).then(|| others[random.index(others.len())]);
}

/// A tree that flushes and merges all the time.
fn small_tree(random: &Random) -> TreeOptions {
    TreeOptions {
        memtable_statements: 16 + random.index(400),
        block_rows: [64, 2048][random.index(2)],
        // Sometimes a merge takes several steps.
        table_blocks: [12, 1 << 16][random.index(2)],
        tier_runs: 2 + random.index(2),
        tiers: 1 + random.below(2) as u8,
        last_tier_runs: 2 + random.index(3),
        bottom_part: 2 + random.below(6),
        cache_bytes: random.index(20) << 12,
        index_bytes: random.index(20) << 10,
        mixed_regions: 16 + random.index(4),
    }
}

/// The store options for a node in a simulated pair. Seeds with the [`super::TREE_SEEDS`] bit have a tiny tree.
pub fn options_in_a_pair(seed: u64, random: &Random) -> gemel_store::StoreOptions {
    let mut options = gemel_store::StoreOptions {
        checkpoint_log_bytes: 1 << 18,
        forget_holes_through: Default::default(),
        ..Default::default()
    };
    if seed & super::TREE_SEEDS != 0 {
        (options.map_memory_bytes, options.tree) = (0, small_tree(random));
    }
    options
}

/// Injects a random fault into one disk for the coming incarnation. `beyond` means that other disks have faults too;
/// faults that no store could detect then are left out.
pub(super) fn inject_fault(medium: &SimulatedMedium, beyond: bool, random: &Random) {
    medium.clear_faults();
    let chance = Frequency::Chance { per_million: 3000 };
    let fault = |operation, effect| Fault { operation, range: None, frequency: chance, effect };
    let anywhere = random.below(medium.size_bytes() / 4096) * 4096;
    let io = Effect::Fail(DiskErrorKind::Io(libc::EIO));
    match random.below(if beyond { 7 } else { 11 }) {
        0 => medium.inject(fault(Operation::Write, io)),
        1 => medium.inject(fault(Operation::Flush, io)),
        2 => medium.inject(fault(Operation::Read, io)),
        3 => medium.inject(fault(Operation::Write, Effect::Stall(Duration::from_secs(30)))),
        4 => (0..[4, 64][random.index(2)]).for_each(|_| {
            let at = random.below(medium.size_bytes() / 512) * 512;
            if random.coin() { medium.rot(at..at + 512) } else { medium.make_unreadable(at..at + 512) }
        }),
        5 => medium.inject(fault(Operation::Read, Effect::Stall(Duration::from_millis(300)))),
        6 => {}
        7 => medium.inject(fault(Operation::Write, Effect::Phantom)),
        8 => medium.inject(fault(Operation::Flush, Effect::Phantom)),
        9 => medium.inject(fault(Operation::Write, Effect::Misdirect { to: anywhere })),
        _ => {}
    }
}

/// Delays some reads of a disk until the cleaner has had time to run. This does not count as a fault.
pub(super) fn slow_reads_down(medium: &SimulatedMedium, random: &Random) {
    let stall = Duration::from_millis(20 + random.below(300));
    let frequency = Frequency::Chance { per_million: 15_000 };
    medium.inject(Fault { operation: Operation::Read, range: None, frequency, effect: Effect::Stall(stall) });
}

/// Corrupts the same offsets on several disks, so that parity cannot recover the data.
pub(super) fn rot_rows(media: &[&Rc<SimulatedMedium>], random: &Random) {
    for _ in 0..32 {
        let at = random.below(media[0].size_bytes() / 4096) * 4096;
        media.iter().for_each(|medium| medium.rot(at..at + 4096));
    }
}

/// A disk's slot when slots were given in the order of the media.
pub(super) fn slot(disk: usize) -> Slot {
    Slot(u8::try_from(disk).expect("a pool has at most 24 disks"))
}
