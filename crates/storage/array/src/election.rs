//! Assembles the array from the disks that are present.

use std::cmp::Reverse;
use std::rc::Rc;

use crate::mutant::{self, Mutant};
use gemel_base::buffer::{AlignedBuf, BufferPool};
use gemel_base::event::EventSink;
use gemel_base::runtime::RuntimeHandle;
use gemel_disk::{Disk, DiskError, DiskProperties};
use gemel_message::{Message, ToMessage, message};

use super::disks::Array;
use super::geometry::{Geometry, MAX_DISKS, MemberSet, Slot};
use super::layout::Tier;
use super::membership::OpenDisk;
use super::redundancy::Parity;
use super::superblock::{
    COPY_OFFSETS, Cause, PoolRecord, SUPERBLOCK_BYTES, Successor, Superblock, SuperblockError, Uuid,
};

/// The findings from opening an array.
#[derive(Clone, Debug, Default)]
pub struct OpenReport {
    /// Members for which no disk was found.
    pub missing: Vec<Slot>,
    /// Disks that were given but are not used, and why.
    pub unused: Vec<(String, Message)>,
    /// Members of which only an outdated copy was found, and its path. They are also in `missing` and `unused`.
    pub stale: Vec<(Slot, String)>,
}

/// Why disks could not be formatted or opened as an array. Except for `Disk`, nothing was written.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum OpenError {
    /// A disk can't be read or written.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// No disks, more than an array can have, or too few for double parity.
    DiskCount(usize),
    /// The smallest disk is too small for a pool.
    TooSmall {
        path: String,
        bytes: u64,
        /// Smallest usable size.
        needed: u64,
    },
    /// A disk holds data that formatting would destroy.
    NotBlank {
        path: String,
        /// What it holds.
        reason: Message,
    },
    /// None of the disks belongs to a pool.
    NoPool(Vec<(String, Message)>),
    /// A disk is unusable, and continuing without it could harm it or hide a mistake.
    Refused {
        path: String,
        /// Why.
        reason: Message,
    },
    /// Disks of two pools were given together.
    OtherPool {
        /// The disk that does not match.
        path: String,
        found: Uuid,
        /// The pool of the others.
        expected: Uuid,
    },
    /// Too few members are present to serve the pool's data.
    TooFew {
        /// Members without a disk, including those excluded earlier.
        missing: usize,
        /// How many may be missing.
        tolerated: usize,
        /// Members that were not found.
        slots: Vec<Slot>,
    },
    /// Too few members remain after rejecting outdated copies.
    Stale(Vec<String>),
    /// Only half of the disks are present, and they cannot tell whether the other half has newer data.
    LoneHalf,
}

impl ToMessage for OpenError {
    fn to_message(&self) -> Message {
        match self {
            Self::Disk(error) => error.to_message(),
            Self::DiskCount(count @ 1..=MAX_DISKS) => {
                message!("array-double-parity-disks", count, min = Parity::min_disks(Tier::Capacity))
            }
            Self::DiskCount(count) => message!("array-disk-count-invalid", count, max = MAX_DISKS),
            Self::TooSmall { path, bytes, needed } => message!("array-disk-too-small", path, bytes, needed),
            Self::NotBlank { path, reason } => message!("array-disk-not-blank", path, reason),
            Self::NoPool(disks) => {
                let disks = disks.iter().map(|(path, reason)| message!("array-disk-skipped", path, reason));
                message!("array-no-pool", disks = Message::clauses(disks))
            }
            Self::Refused { path, reason } => message!("array-disk-rejected", path, reason),
            Self::OtherPool { path, found, expected } => {
                message!("array-disks-of-two-pools", path, found, expected)
            }
            Self::TooFew { missing, tolerated, slots } => {
                let slots = Message::list(slots.iter().map(|slot| message!("array-slot", slot = slot.0)));
                message!("array-disks-missing", missing, tolerated, slots)
            }
            Self::Stale(paths) => {
                let (count, paths) = (paths.len(), Message::list(paths.iter().map(Message::plain)));
                message!("array-disks-outdated", count, paths)
            }
            Self::LoneHalf => message!("array-one-of-two-disks"),
        }
    }
}

impl Array {
    /// Opens the pool on `disks`, which may be in any order. The members that parity covers may be missing; the first commit excludes them.
    /// Blank, corrupt, unreadable and stale disks are skipped and reported. Foreign disks and disks with a newer format
    /// are an error, because they suggest a mistake.
    pub async fn open(
        disks: Vec<Rc<dyn Disk>>,
        runtime: RuntimeHandle,
        buffers: BufferPool,
        events: EventSink,
    ) -> Result<(Self, OpenReport), OpenError> {
        Self::open_accepting((disks, false), runtime, buffers, events).await
    }

    /// Like [`Array::open`]. If it `accepts_older` data, it also opens instead of failing with [`OpenError::LoneHalf`], and takes
    /// a disk that was excluded or is being rebuilt as a full member if the pool cannot open without it.
    pub async fn open_accepting(
        (disks, accepts_older): (Vec<Rc<dyn Disk>>, bool),
        runtime: RuntimeHandle,
        buffers: BufferPool,
        events: EventSink,
    ) -> Result<(Self, OpenReport), OpenError> {
        let mut report = OpenReport::default();
        let mut elected = elect(disks, &mut report).await?;
        let reinstated = elected.reinstatable().filter(|_| accepts_older);
        let reinstated = reinstated.map(|disk| elected.reinstate(disk, &mut report));
        match check_enough(&elected.record, &elected.by_slot, &mut report) {
            Err(OpenError::LoneHalf) if accepts_older => {}
            checked => checked?,
        }
        let Elected { record, by_slot, successor, mut former } = elected;
        let array = Self::new(record.clone(), by_slot, runtime, buffers, events);
        let membership = array.membership();
        membership.reinstated.set(reinstated);
        match (record.active_successor(), successor) {
            (Some(own), Some(disk)) => membership.open_successor(own, disk),
            (Some(own), None) => {
                let reason = message!("array-disk-absent");
                membership.report_failed_successor(
                    own.progress.slot,
                    &own.uuid.to_string(),
                    Cause::Absent,
                    reason,
                );
            }
            (None, _) => {}
        }
        let is_degraded = record.all_slots() != membership.fully_rebuilt();
        former.retain(|(_, found)| is_degraded && record.all_slots().contains(found.slot));
        former.sort_by_key(|(_, found)| found.record.generation);
        for (open, found) in former {
            array.add_former_disk(found.slot, open.disk);
        }
        for (slot, path) in report.stale.iter().filter(|(slot, _)| report.missing.contains(slot)) {
            array.membership().explain(*slot, Cause::Failed, message!("array-older-copy-at", path));
        }
        Ok((array, report))
    }
}

/// Whether `disks` include every member of a pool, or have a problem that more disks would not solve. Writes nothing.
pub async fn is_complete(disks: &[Rc<dyn Disk>]) -> bool {
    presence(disks).await >= Presence::Members
}

/// How much of a pool is among some disks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Presence {
    /// A member is absent.
    Incomplete,
    /// Every member is there, but the successor is absent.
    Members,
    /// The successor is there too. But a slot is empty or being rebuilt, so a former disk would be of use.
    Degraded,
    /// More disks would not help.
    All,
}

/// What `disks` have of their pool. Writes nothing.
pub async fn presence(disks: &[Rc<dyn Disk>]) -> Presence {
    match elect(disks.to_vec(), &mut OpenReport::default()).await {
        Err(OpenError::NoPool(_)) => Presence::Incomplete,
        Err(_) => Presence::All,
        Ok(Elected { record, by_slot, successor, .. }) => {
            if record.members().iter().any(|slot| by_slot[slot.index()].is_none()) {
                Presence::Incomplete
            } else if record.active_successor().is_some() && successor.is_none() {
                Presence::Members
            } else if record.members().difference(record.rebuilding()) != record.all_slots() {
                Presence::Degraded
            } else {
                Presence::All
            }
        }
    }
}

/// The path of an incomplete disk with which [`Array::open_accepting`] could open a pool that has too few members. Writes nothing.
pub async fn reinstatable(disks: &[Rc<dyn Disk>]) -> Option<String> {
    let elected = elect(disks.to_vec(), &mut OpenReport::default()).await.ok()?;
    let open = match elected.reinstatable()? {
        Incomplete::Rebuilding(slot) => elected.by_slot[slot.index()].as_ref()?,
        Incomplete::Former(index) => &elected.former[index].0,
    };
    Some(open.disk.properties().path.clone())
}

/// The newest record of a pool, and its disks.
struct Elected {
    record: PoolRecord,
    by_slot: Vec<Option<OpenDisk>>,
    successor: Option<OpenDisk>,
    /// The disks that have left their slots, and the outdated copies of members.
    former: Vec<(OpenDisk, Superblock)>,
}

/// A disk that lacks some of its slot's data.
#[derive(Clone, Copy)]
enum Incomplete {
    /// It may have held the slot before, or a former disk may have the rest.
    Rebuilding(Slot),
    /// It was excluded. This is its index in [`Elected::former`].
    Former(usize),
}

impl Elected {
    /// A disk with which the pool could open, if it cannot otherwise.
    fn reinstatable(&self) -> Option<Incomplete> {
        let record = &self.record;
        let present = record.members().iter().filter(|slot| self.by_slot[slot.index()].is_some());
        let whole = present.fold(MemberSet::EMPTY, MemberSet::with).difference(record.rebuilding());
        record.shortfall(whole)?;
        let is_enough = |slot: &Slot| {
            self.by_slot[slot.index()].is_some() && record.shortfall(whole.with(*slot)).is_none()
        };
        if let Some(slot) = record.rebuilding().iter().find(is_enough) {
            return Some(Incomplete::Rebuilding(slot));
        }
        let former = record.exclusions().find_map(|exclusion| {
            let slot = exclusion.slot;
            self.former.iter().position(|(open, found)| {
                (found.slot, found.disk()) == (slot, record.disks[slot.index()].uuid)
                    && found.record.generation >= exclusion.generation
                    && found.record.members().difference(found.record.rebuilding()).contains(slot)
                    && open.disk.properties().size_bytes >= found.needed_bytes()
                    && record.shortfall(whole.with(slot)).is_none()
            })
        });
        former.map(Incomplete::Former)
    }

    /// Makes that disk a full member, and returns its slot. The store's checksums find what it lacks.
    fn reinstate(&mut self, disk: Incomplete, report: &mut OpenReport) -> Slot {
        let (open, found) = match disk {
            Incomplete::Former(index) => self.former.remove(index),
            Incomplete::Rebuilding(slot) => {
                self.record.set_rebuild(slot, None);
                return slot;
            }
        };
        report.unused.retain(|(path, _)| *path != open.disk.properties().path);
        self.record.disks[found.slot.index()].member = true;
        self.record.forget_exclusion(found.slot);
        self.record.confirmed_generation = found.record.generation;
        self.by_slot[found.slot.index()] = Some(open);
        found.slot
    }
}

/// Determines which pool `disks` belong to, and assigns them to its slots.
async fn elect(disks: Vec<Rc<dyn Disk>>, report: &mut OpenReport) -> Result<Elected, OpenError> {
    let mut found: Vec<(OpenDisk, Superblock)> = Vec::new();
    for disk in disks {
        let superblock = match read_superblock(&disk).await {
            Ok(superblock) => superblock,
            Err(error) => {
                report.unused.push((disk.properties().path.clone(), error.to_message()));
                continue;
            }
        };
        match superblock {
            Ok((superblock, copy)) => {
                found.push((OpenDisk::new(disk, copy), superblock));
            }
            Err(error @ (SuperblockError::Blank | SuperblockError::Damaged)) => {
                report.unused.push((disk.properties().path.clone(), error.to_message()));
            }
            Err(error) => {
                let path = disk.properties().path.clone();
                return Err(OpenError::Refused { path, reason: error.to_message() });
            }
        }
    }
    drop_forgeries(&mut found, report);
    // Choose the pool that most of the disks belong to, and its newest generation.
    let in_pool = |pool: Uuid| found.iter().filter(|(_, other)| other.record.pool == pool).count();
    let rank = |(_, superblock): &&(OpenDisk, Superblock)| {
        let generation = match superblock.record.generation {
            generation if mutant::is(Mutant::ElectLowestGeneration) => u64::MAX - generation,
            generation => generation,
        };
        // Disks that are being added have the pool's current generation, and must not win with it.
        let slots = superblock.record.disks.len();
        let slots = if mutant::is(Mutant::AddedDiskWinsTie) { usize::MAX - slots } else { slots };
        (in_pool(superblock.record.pool), !superblock.is_of_successor(), generation, Reverse(slots))
    };
    let Some((_, newest)) = found.iter().max_by_key(rank) else {
        return Err(OpenError::NoPool(std::mem::take(&mut report.unused)));
    };
    let mut record = newest.record.clone();
    if mutant::is(Mutant::UseStaleDisk) {
        record.disks.iter_mut().for_each(|disk| disk.member = true);
    }
    assign_slots(found, record, report)
}

/// Leaves out the disks whose superblock has another log key than most disks of its pool. A disk may have misdirected a
/// host's write there, and the key is the one field that a host cannot know.
fn drop_forgeries(found: &mut Vec<(OpenDisk, Superblock)>, report: &mut OpenReport) {
    let keys: Vec<_> = found.iter().map(|(_, found)| (found.record.pool, found.record.log_key)).collect();
    found.retain(|(open, Superblock { record, .. })| {
        let others = keys.iter().filter(|(pool, _)| *pool == record.pool);
        let agreeing = others.clone().filter(|(_, key)| *key == record.log_key).count();
        let is_genuine = 2 * agreeing > others.count() || mutant::is(Mutant::SuperblockWithoutKey);
        if !is_genuine {
            report.unused.push((open.disk.properties().path.clone(), SuperblockError::Damaged.to_message()));
        }
        is_genuine
    });
}

/// Detects a permanently lost pool, and returns its identity and those of its disks. A pool is lost if it cannot be
/// opened and every missing disk has been replaced by a blank one that is large enough. Returns `None` if the pool may
/// still be recoverable. `places` are all the disks configured for the pool, and `others` are further disks that may
/// belong to it. Writes nothing.
///
/// # Errors
/// [`OpenError`] if a disk is neither used by the pool nor blank, or cannot be read.
pub async fn find_lost(
    places: &[Rc<dyn Disk>],
    others: &[Rc<dyn Disk>],
) -> Result<Option<(Uuid, Vec<Uuid>)>, OpenError> {
    let mut report = OpenReport::default();
    let Elected { record, by_slot, successor, former } =
        elect([places, others].concat(), &mut report).await?;
    let is_short = matches!(check_enough(&record, &by_slot, &mut report), Err(OpenError::TooFew { .. }));
    let needed = record.needed_bytes(Tier::Capacity);
    let is_used = |disk: &Rc<dyn Disk>| {
        let mut used = by_slot.iter().flatten().chain(&successor);
        used.any(|known| known.disk.properties().path == disk.properties().path)
    };
    // Such a disk may be a spare now. The pool has no use for it, and a new one leaves it alone.
    let was_replaced = |disk: &Rc<dyn Disk>| {
        former.iter().any(|(open, found)| {
            open.disk.properties().path == disk.properties().path
                && record.disks.iter().all(|known| known.uuid != found.disk())
        })
    };
    for disk in places.iter().chain(others.iter().filter(|disk| !was_replaced(disk))) {
        if is_used(disk) {
            continue;
        }
        refuse_unless_blank(disk).await?;
        let DiskProperties { path, size_bytes: bytes, .. } = disk.properties().clone();
        // The disk may be meant for either tier.
        let is_fast = record.slots(Tier::Fast).width() > 0 && bytes >= record.needed_bytes(Tier::Fast);
        if bytes < needed && !is_fast {
            return Err(OpenError::TooSmall { path, bytes, needed });
        }
    }
    let blank = places.iter().filter(|disk| !is_used(disk)).count();
    let is_replaced =
        (1..=blank).contains(&report.missing.len()) && places.len() >= record.all_slots().width();
    let disks = record.disks.iter().map(|disk| disk.uuid).collect();
    Ok((is_short && is_replaced).then_some((record.pool, disks)))
}

/// Assigns each disk to its slot according to the newest record.
fn assign_slots(
    found: Vec<(OpenDisk, Superblock)>,
    record: PoolRecord,
    report: &mut OpenReport,
) -> Result<Elected, OpenError> {
    let mut by_slot: Vec<Option<OpenDisk>> = vec![None; record.disks.len()];
    let (mut successor, mut former) = (None, Vec::new());
    for (found, superblock) in found {
        let disk = &found.disk;
        let path = disk.properties().path.clone();
        let slot = superblock.slot;
        if superblock.record.pool != record.pool {
            return Err(OpenError::OtherPool { path, found: superblock.record.pool, expected: record.pool });
        }
        let own = superblock.disk();
        let is_successor = record.active_successor().is_some_and(|Successor { uuid, progress, .. }| {
            // Until the copy begins, it has nothing that an older image of it could lack.
            let is_current = superblock.record.generation >= record.confirmed_generation
                || progress.before_generation == u64::MAX;
            uuid == own && is_current && disk.properties().size_bytes >= superblock.needed_bytes()
        });
        match record.disks.get(slot.index()) {
            Some(known) if known.uuid == own && known.member && record.outdates(&superblock) => {
                report.unused.push((path.clone(), message!("array-older-copy")));
                report.stale.push((slot, path));
                former.push((found, superblock));
            }
            Some(known) if known.uuid == own && known.member => {
                if let Some(other) = &by_slot[slot.index()] {
                    let reason = message!("array-disk-duplicate", other = other.disk.properties().path);
                    return Err(OpenError::Refused { path, reason });
                }
                if disk.properties().size_bytes < record.needed_bytes(record.layout.tier_of_slot(slot)) {
                    return Err(OpenError::Refused { path, reason: message!("array-disk-shrunk") });
                }
                by_slot[slot.index()] = Some(found);
            }
            _ if is_successor && successor.is_none() => successor = Some(found),
            _ => {
                report.unused.push((path, message!("array-disk-excluded")));
                former.push((found, superblock));
            }
        }
    }
    Ok(Elected { record, by_slot, successor, former })
}

/// Refuses to open an array that lacks more disks than parity covers.
fn check_enough(
    record: &PoolRecord,
    by_slot: &[Option<OpenDisk>],
    report: &mut OpenReport,
) -> Result<(), OpenError> {
    let members: MemberSet = record.members();
    // A disk that is still being rebuilt provides no redundancy.
    let whole = members.difference(record.rebuilding());
    report.missing = members.iter().filter(|slot| by_slot[slot.index()].is_none()).collect();
    match record.shortfall(report.missing.iter().copied().fold(whole, MemberSet::without)) {
        Some(_) if !report.stale.is_empty() => {
            return Err(OpenError::Stale(report.stale.iter().map(|(_, path)| path.clone()).collect()));
        }
        Some((missing, tolerated)) => {
            return Err(OpenError::TooFew { missing, tolerated, slots: report.missing.clone() });
        }
        None => {}
    }
    // Half of the disks may have gone on without this half, unless one of them is present and provably older. If a further
    // copy is newer still, the whole pool is outdated, which [`Array::verify`] detects.
    let is_absent = |slot: &Slot| report.stale.iter().all(|(stale, _)| stale != slot);
    let absent = report.missing.iter().copied().filter(is_absent).fold(MemberSet::EMPTY, MemberSet::with);
    if record.could_run_on(absent) {
        return Err(OpenError::LoneHalf);
    }
    Ok(())
}

/// The pool whose superblock a disk carries.
pub async fn pool_of(disk: &Rc<dyn Disk>) -> Option<Uuid> {
    let (superblock, _) = read_superblock(disk).await.ok()?.ok()?;
    Some(superblock.record.pool)
}

/// The newer valid superblock copy on a disk and its index, or the reason why there is none. A copy that would lie past
/// the end of the disk counts as absent.
pub async fn read_superblock(
    disk: &Rc<dyn Disk>,
) -> Result<Result<(Superblock, u64), SuperblockError>, DiskError> {
    let mut best: Option<(Superblock, u64)> = None;
    let mut problem = SuperblockError::Blank;
    let mut unreadable = Vec::new();
    let end = disk.properties().size_bytes;
    for (copy, offset) in (0..).zip(COPY_OFFSETS) {
        if offset + SUPERBLOCK_BYTES as u64 > end {
            continue;
        }
        let bytes = match disk.read(offset, AlignedBuf::zeroed(SUPERBLOCK_BYTES)).await {
            Ok(bytes) => bytes,
            Err(error) => {
                unreadable.push(error);
                continue;
            }
        };
        match Superblock::decode(&bytes) {
            Ok(found) => {
                // One of the two is a host's data (`drop_forgeries`).
                let has_other_key = |(other, _): &(Superblock, u64)| {
                    other.record.pool == found.record.pool && other.record.log_key != found.record.log_key
                };
                if best.as_ref().is_some_and(has_other_key) && !mutant::is(Mutant::SuperblockWithoutKey) {
                    return Ok(Err(SuperblockError::Damaged));
                }
                let is_newer = |best: &(Superblock, u64)| best.0.record.generation < found.record.generation;
                if best.as_ref().is_none_or(is_newer) {
                    best = Some((found, copy));
                }
            }
            Err(SuperblockError::Blank) => {}
            // If a newer release wrote one copy, the other must not be used: it may be long out of date.
            Err(error @ SuperblockError::NewerVersion { .. }) => return Ok(Err(error)),
            // Not foreign data: a block torn by a power failure decrypts to random bytes.
            Err(SuperblockError::Foreign) if disk.properties().is_encrypted => {
                problem = SuperblockError::Damaged;
            }
            // One power failure may have torn both copies.
            Err(SuperblockError::Foreign) if problem == SuperblockError::Damaged => {}
            Err(error) => problem = error,
        }
    }
    match (best, unreadable.pop()) {
        (Some(best), _) => Ok(Ok(best)),
        (None, Some(error)) => Err(error),
        (None, None) => Ok(Err(problem)),
    }
}

/// Rejects a disk that has any data at its beginning.
///
/// # Errors
/// [`OpenError::NotBlank`], or [`OpenError::Disk`] if it cannot be read.
pub async fn refuse_unless_blank(disk: &Rc<dyn Disk>) -> Result<(), OpenError> {
    let path = disk.properties().path.clone();
    let reason = match read_superblock(disk).await? {
        Ok((Superblock { record: PoolRecord { pool, owner, .. }, .. }, _)) => match owner {
            Some(owner) => {
                message!("array-disk-of-node", pool, node = owner.node, cluster = owner.cluster)
            }
            None => message!("array-disk-of-pool", pool),
        },
        Err(SuperblockError::Blank) => {
            let end = usize::try_from(disk.properties().size_bytes).unwrap_or(usize::MAX);
            let head = disk.read(0, AlignedBuf::zeroed(end.min(BLANK_BYTES))).await?;
            if head.iter().all(|byte| *byte == 0) {
                return Ok(());
            }
            SuperblockError::Foreign.to_message()
        }
        Err(error) => error.to_message(),
    };
    Err(OpenError::NotBlank { path, reason })
}

/// Bytes at the start of a disk that must be zero for it to count as blank. They cover partition tables and the
/// signatures of common file systems and volume managers.
const BLANK_BYTES: usize = 256 << 10;
const _: () = assert!(BLANK_BYTES as u64 <= Geometry::RESERVED_BYTES);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::FormatOptions;
    use crate::superblock::LogKey;
    use gemel_testkit::disk::SimulatedDisk;
    use gemel_testkit::executor::Executor;
    use gemel_testkit::medium::SimulatedMedium;

    #[test]
    fn a_disk_that_ends_before_a_superblock_has_none() {
        let executor = Executor::new(1);
        for size_bytes in [4 << 10, 8 << 10, 100 << 10, 516 << 10, 520 << 10] {
            let medium = SimulatedMedium::new("disk0", size_bytes, 1);
            let disk: Rc<dyn Disk> = SimulatedDisk::open(&medium, executor.world("node"));
            let look = async { (pool_of(&disk).await, refuse_unless_blank(&disk).await.is_ok()) };
            assert_eq!(executor.block_on(look).unwrap(), (None, true), "{size_bytes} bytes");
        }
    }

    #[test]
    fn a_pool_is_lost_when_blank_disks_replace_too_many_members() {
        const POOL: Uuid = Uuid([7; 16]);
        let executor = Executor::new(1);
        let disk = |name: &str, size_bytes: u64| -> Rc<dyn Disk> {
            SimulatedDisk::open(&SimulatedMedium::new(name, size_bytes, 1), executor.world("node"))
        };
        let named = |names: [&str; 4]| names.map(|name| disk(name, 8 << 20));
        let (old, foreign, new) = (
            named(["old0", "old1", "old2", "old3"]),
            named(["foreign0", "foreign1", "foreign2", "foreign3"]),
            named(["new0", "new1", "new2", "new3"]),
        );
        let options = FormatOptions { segment_bytes: Some(64 << 10), ..FormatOptions::default() };
        for (disks, pool) in [(&old, POOL), (&foreign, Uuid([8; 16]))] {
            let formatted = executor.block_on(Array::format(disks, &options, pool, LogKey([1; 16])));
            formatted.unwrap().unwrap();
        }
        let lost = |places: &[&Rc<dyn Disk>], others: &[&Rc<dyn Disk>]| {
            let owned = |disks: &[&Rc<dyn Disk>]| disks.iter().copied().cloned().collect::<Vec<_>>();
            let (places, others) = (owned(places), owned(others));
            let found = executor.block_on(find_lost(&places, &others)).unwrap();
            found.map(|found| found.map(|(pool, disks)| (pool, disks.len())))
        };
        assert_eq!(lost(&[&new[0], &new[1], &old[2], &old[3]], &[]).unwrap(), Some((POOL, 4)));
        assert_eq!(lost(&[&old[3], &new[1], &new[2], &new[3]], &[]).unwrap(), Some((POOL, 4)), "one is left");
        // The pool can be opened with one disk missing, and that disk may be elsewhere.
        assert_eq!(lost(&[&new[0], &old[1], &old[2], &old[3]], &[]).unwrap(), None);
        assert_eq!(lost(&[&new[0], &new[1], &old[2], &old[3]], &[&old[1]]).unwrap(), None);
        // The other missing disk has not been replaced.
        assert_eq!(lost(&[&new[0], &old[2], &old[3]], &[]).unwrap(), None);
        assert_eq!(lost(&[&new[0], &new[1], &old[3]], &[]).unwrap(), None, "it would be smaller");
        assert!(matches!(lost(&new.each_ref(), &[]), Err(OpenError::NoPool(_))));
        let refused = lost(&[&new[0], &foreign[1], &old[2], &old[3]], &[]);
        assert!(matches!(refused, Err(OpenError::OtherPool { .. })));
        let refused = lost(&[&old[0], &old[0], &old[2], &old[3]], &[]).unwrap_err();
        assert!(refused.to_string().contains("Disconnect the copy"), "{refused}");
        let small = disk("small", 1 << 20);
        let refused = lost(&[&new[0], &small, &old[2], &old[3]], &[]);
        assert!(matches!(refused, Err(OpenError::TooSmall { .. })));
        let signed = disk("signed", 8 << 20);
        let signature = AlignedBuf::copy_of(&[0x5a; 4096]).freeze();
        executor.block_on(signed.write(64 << 10, vec![signature])).unwrap().unwrap();
        let refused = lost(&[&new[0], &signed, &old[2], &old[3]], &[]);
        assert!(matches!(refused, Err(OpenError::NotBlank { .. })));
        // A disk that another has replaced may stay connected, but is not overwritten.
        let replacement = disk("replacement", 8 << 20);
        let replace = async {
            let (world, events) = (executor.world("node"), gemel_base::event::discard());
            let (array, _) = Array::open(old.to_vec(), world, BufferPool::new(0), events).await.unwrap();
            array.fail(Slot(0), "test").await.unwrap();
            array.replace(Slot(0), replacement.clone(), Uuid([9; 16]), false).await.unwrap();
        };
        executor.block_on(replace).unwrap();
        assert_eq!(lost(&[&replacement, &new[1], &new[2], &old[3]], &[&old[0]]).unwrap(), Some((POOL, 4)));
        let refused = lost(&[&replacement, &new[1], &old[0], &old[3]], &[]);
        assert!(matches!(refused, Err(OpenError::NotBlank { .. })));
    }
}
