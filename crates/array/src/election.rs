//! Formatting disks into an array, and finding the array again among the disks that are there.

use std::rc::Rc;

use bytes::Bytes;
use futures::future::join_all;

use crate::mutant::{self, Mutant};
use gemel_base::buffer::{AlignedBuf, BufferPool};
use gemel_base::event::EventSink;
use gemel_base::runtime::RuntimeHandle;
use gemel_disk::{Disk, DiskError, DiskProperties};

use super::disks::Array;
use super::geometry::{Geometry, MAX_DISKS, MemberSet, Slot};
use super::membership::OpenDisk;
use super::superblock::{
    COPY_OFFSETS, Cause, DiskRecord, LEAST_FORMAT, LogKey, PoolRecord, SUPERBLOCK_BYTES, Superblock,
    SuperblockError, Uuid, copy_offset,
};

/// How to format.
#[derive(Clone, Debug, Default)]
pub struct FormatOptions {
    /// Bytes of a segment on each disk, a multiple of 4096; chosen by the disks' size when `None`.
    pub segment_bytes: Option<u64>,
    /// Overwrite disks that hold something else, another pool included.
    pub overwrite_foreign: bool,
    /// Bytes of each disk that stay unused, so that a disk with so much less can take its place.
    pub unused_bytes: u64,
}

/// What was found when an array was opened.
#[derive(Clone, Debug, Default)]
pub struct OpenReport {
    /// Members that no disk was found for.
    pub missing: Vec<Slot>,
    /// Disks that were given but are not used, and why.
    pub unused: Vec<(String, String)>,
    /// Members of which only an older copy was found, and its path. They are also in `missing` and `unused`.
    pub stale: Vec<(Slot, String)>,
}

/// Why disks could not be formatted or opened as an array. Nothing was written in any of these
/// cases but `Disk`.
#[derive(Clone, Debug, thiserror::Error)]
pub enum OpenError {
    /// A disk can't be read or written.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// No disks, or more than an array can have.
    #[error("{0} disks given; a pool has 1 to {MAX_DISKS}")]
    DiskCount(usize),
    /// The smallest disk has no room for a pool.
    #[error("disk {path} has {bytes} bytes; with this segment size a disk needs at least {needed}")]
    TooSmall {
        /// The disk.
        path: String,
        /// Its size.
        bytes: u64,
        /// Smallest usable size.
        needed: u64,
    },
    /// A disk holds something that formatting would destroy.
    #[error("disk {path}: {reason}; to destroy what is on it, format with force")]
    NotBlank {
        /// The disk.
        path: String,
        /// What is there.
        reason: String,
    },
    /// None of the disks belongs to a pool.
    #[error("none of the disks belongs to a pool ({}); format them first", describe(.0))]
    NoPool(Vec<(String, String)>),
    /// A disk can't be used, and going on without it could harm it or hide a mistake.
    #[error("disk {path}: {reason}")]
    Refused {
        /// The disk.
        path: String,
        /// Why.
        reason: String,
    },
    /// Disks of two pools were given together.
    #[error(
        "disk {path} belongs to pool {found}, the others to {expected}; remove it from the configuration"
    )]
    OtherPool {
        /// The odd disk.
        path: String,
        /// Its pool.
        found: Uuid,
        /// The pool of the others.
        expected: Uuid,
    },
    /// Too few members are there to serve the pool's data.
    #[error(
        "{missing} disks of the pool are missing and parity covers {tolerated}; not found: {}. Connect them and \
         start again",
        slots.iter().map(|slot| format!("slot {}", slot.0)).collect::<Vec<_>>().join(", ")
    )]
    TooFew {
        /// Members without a disk, those excluded earlier included.
        missing: usize,
        /// How many may be missing.
        tolerated: usize,
        /// Members that were not found.
        slots: Vec<Slot>,
    },
    /// Too few members are left without those of which only an older copy is there.
    #[error(
        "{} an older copy of a disk of the pool, and parity does not cover that here. Put the current disks back and \
         start again",
        .0.iter().map(|path| format!("disk {path} is")).collect::<Vec<_>>().join(" and ")
    )]
    Stale(Vec<String>),
    /// With two disks, one alone cannot know whether the other has gone on without it.
    #[error(
        "only one disk of a pool of two was found, and nothing on it says that the other one was given up: its data \
         may be stale. Connect the other disk and start again"
    )]
    LoneHalf,
}

fn describe(disks: &[(String, String)]) -> String {
    disks.iter().map(|(path, reason)| format!("{path}: {reason}")).collect::<Vec<_>>().join("; ")
}

impl Array {
    /// The geometry that [`Array::format`] would give `disks`.
    ///
    /// # Errors
    /// [`OpenError::DiskCount`], [`OpenError::TooSmall`].
    pub fn plan(disks: &[Rc<dyn Disk>], options: &FormatOptions) -> Result<Geometry, OpenError> {
        if disks.is_empty() || disks.len() > MAX_DISKS {
            return Err(OpenError::DiskCount(disks.len()));
        }
        let Some(smallest) = disks.iter().min_by_key(|disk| disk.properties().size_bytes) else {
            return Err(OpenError::DiskCount(0));
        };
        let bytes = smallest.properties().size_bytes.saturating_sub(options.unused_bytes);
        let segment_bytes =
            options.segment_bytes.unwrap_or(Geometry::default_segment_bytes(disks.len(), bytes));
        let Some(geometry) = Geometry::for_disks(disks.len(), bytes, segment_bytes) else {
            let segments = u64::from(Geometry::MIN_SEGMENTS) * segment_bytes;
            let needed = Geometry::RESERVED_BYTES + options.unused_bytes + segments;
            let DiskProperties { path, size_bytes: bytes, .. } = smallest.properties().clone();
            return Err(OpenError::TooSmall { path, bytes, needed });
        };
        Ok(geometry)
    }

    /// Makes a pool of blank `disks`, slot by slot in their order, with an empty root. `log_key` is
    /// random and secret.
    pub async fn format(
        disks: &[Rc<dyn Disk>],
        options: &FormatOptions,
        pool: Uuid,
        log_key: LogKey,
    ) -> Result<(), OpenError> {
        let geometry = Self::plan(disks, options)?;
        if !options.overwrite_foreign {
            for disk in disks {
                refuse_unless_blank(disk).await?;
            }
        }
        let record = |slot: u8| {
            let mut uuid = pool.0;
            uuid[0] ^= slot + 1;
            DiskRecord { uuid: Uuid(uuid), member: true }
        };
        let record = PoolRecord {
            pool,
            log_key,
            format: LEAST_FORMAT,
            generation: 1,
            geometry,
            disks: (0..disks.len() as u8).map(record).collect(),
            rebuild: None,
            root: Vec::new(),
            confirmed_generation: 1,
            exclusion: None,
            owner: None,
        };
        for (slot, disk) in (0u8..).map(Slot).zip(disks) {
            let blank = AlignedBuf::zeroed(SUPERBLOCK_BYTES).freeze();
            let superblock: Bytes = Superblock { slot, record: record.clone() }.encode().freeze();
            disk.write(copy_offset(0), vec![blank]).await?;
            disk.write(copy_offset(1), vec![superblock]).await?;
        }
        for result in join_all(disks.iter().map(|disk| disk.flush())).await {
            result?;
        }
        Ok(())
    }

    /// Opens the pool that `disks`, in any order, belong to. One member may be missing; it is
    /// excluded by the first commit. Blank, damaged, unreadable and stale disks are left out and
    /// reported; foreign and newer ones are refused, since they hint at a mistake.
    pub async fn open(
        disks: Vec<Rc<dyn Disk>>,
        runtime: RuntimeHandle,
        buffers: BufferPool,
        events: EventSink,
    ) -> Result<(Self, OpenReport), OpenError> {
        let mut report = OpenReport::default();
        let (record, by_slot) = elect(disks, &mut report).await?;
        check_enough(&record, &by_slot, &mut report)?;
        let array = Self::new(record, by_slot, runtime, buffers, events);
        for (slot, path) in report.stale.iter().filter(|(slot, _)| report.missing.contains(slot)) {
            array.membership().explain(*slot, Cause::Failed, format!("{path} is {OLDER_COPY}"));
        }
        Ok((array, report))
    }
}

/// Whether `disks` hold every member of a pool, or something that more disks would not change. Nothing is written.
pub async fn is_complete(disks: &[Rc<dyn Disk>]) -> bool {
    match elect(disks.to_vec(), &mut OpenReport::default()).await {
        Ok((record, by_slot)) => record.members().iter().all(|slot| by_slot[slot.index()].is_some()),
        Err(error) => !matches!(error, OpenError::NoPool(_)),
    }
}

/// Finds the pool that is meant by `disks`, and which of them is in which of its slots.
async fn elect(
    disks: Vec<Rc<dyn Disk>>,
    report: &mut OpenReport,
) -> Result<(PoolRecord, Vec<Option<OpenDisk>>), OpenError> {
    let mut found: Vec<(OpenDisk, Superblock)> = Vec::new();
    for disk in disks {
        let superblock = match read_superblock(&disk).await {
            Ok(superblock) => superblock,
            Err(error) => {
                report.unused.push((disk.properties().path.clone(), error.to_string()));
                continue;
            }
        };
        match superblock {
            Ok((superblock, copy)) => {
                found.push((OpenDisk::new(disk, copy), superblock));
            }
            Err(error @ (SuperblockError::Blank | SuperblockError::Damaged)) => {
                report.unused.push((disk.properties().path.clone(), error.to_string()));
            }
            Err(error) => {
                let path = disk.properties().path.clone();
                return Err(OpenError::Refused { path, reason: error.to_string() });
            }
        }
    }
    // The pool of most of the disks is the one that is meant; within it the newest generation rules.
    let in_pool = |pool: Uuid| found.iter().filter(|(_, other)| other.record.pool == pool).count();
    let rank = |(_, superblock): &&(OpenDisk, Superblock)| {
        let generation = match superblock.record.generation {
            generation if mutant::is(Mutant::ElectLowestGeneration) => u64::MAX - generation,
            generation => generation,
        };
        (in_pool(superblock.record.pool), generation)
    };
    let Some((_, newest)) = found.iter().max_by_key(rank) else {
        return Err(OpenError::NoPool(std::mem::take(&mut report.unused)));
    };
    let mut record = newest.record.clone();
    if mutant::is(Mutant::UseStaleDisk) {
        record.disks.iter_mut().for_each(|disk| disk.member = true);
    }
    let by_slot = assign_slots(found, &record, report)?;
    Ok((record, by_slot))
}

/// The pool that is left on the disks at `places`, which are all that a pool is to have, and its disks, if it is lost for good:
/// it can't be opened, and a blank disk, large enough, is in the place of each one that is missing. None where it may come back.
/// `others` are disks that may belong to it besides. Nothing is written.
///
/// # Errors
/// [`OpenError`], when a disk is neither in use by the pool nor blank, or can't be read.
pub async fn find_lost(
    places: &[Rc<dyn Disk>],
    others: &[Rc<dyn Disk>],
) -> Result<Option<(Uuid, Vec<Uuid>)>, OpenError> {
    let mut report = OpenReport::default();
    let all = [places, others].concat();
    let (record, by_slot) = elect(all.clone(), &mut report).await?;
    let is_short = matches!(check_enough(&record, &by_slot, &mut report), Err(OpenError::TooFew { .. }));
    let needed = Superblock { slot: Slot(0), record: record.clone() }.needed_bytes();
    let is_used = |disk: &Rc<dyn Disk>| {
        let mut used = by_slot.iter().flatten();
        used.any(|known| known.disk.properties().path == disk.properties().path)
    };
    for disk in &all {
        if is_used(disk) {
            continue;
        }
        refuse_unless_blank(disk).await?;
        let DiskProperties { path, size_bytes: bytes, .. } = disk.properties().clone();
        if bytes < needed {
            return Err(OpenError::TooSmall { path, bytes, needed });
        }
    }
    let blank = places.iter().filter(|disk| !is_used(disk)).count();
    let is_replaced = (1..=blank).contains(&report.missing.len()) && places.len() >= record.disks.len();
    let disks = record.disks.iter().map(|disk| disk.uuid).collect();
    Ok((is_short && is_replaced).then_some((record.pool, disks)))
}

/// Puts each disk into the slot that the ruling record gives it.
fn assign_slots(
    found: Vec<(OpenDisk, Superblock)>,
    record: &PoolRecord,
    report: &mut OpenReport,
) -> Result<Vec<Option<OpenDisk>>, OpenError> {
    let mut by_slot: Vec<Option<OpenDisk>> = vec![None; record.disks.len()];
    for (found, superblock) in found {
        let disk = &found.disk;
        let path = disk.properties().path.clone();
        let slot = superblock.slot;
        if superblock.record.pool != record.pool {
            return Err(OpenError::OtherPool { path, found: superblock.record.pool, expected: record.pool });
        }
        let own = superblock.record.disks[slot.index()].uuid;
        match record.disks.get(slot.index()) {
            Some(known) if known.uuid == own && known.member && is_older_copy(&superblock, record) => {
                report.unused.push((path.clone(), format!("it is {OLDER_COPY}")));
                report.stale.push((slot, path));
            }
            Some(known) if known.uuid == own && known.member => {
                if let Some(other) = &by_slot[slot.index()] {
                    let reason = format!("it is a copy of {}", other.disk.properties().path);
                    return Err(OpenError::Refused { path, reason });
                }
                if disk.properties().size_bytes < superblock.needed_bytes() {
                    return Err(OpenError::Refused {
                        path,
                        reason: "it is shorter than when it was formatted".into(),
                    });
                }
                by_slot[slot.index()] = Some(found);
            }
            _ => report.unused.push((path, "the pool went on without it, its data is stale".to_owned())),
        }
    }
    Ok(by_slot)
}

/// Whether a member's superblock is older than the ruling record knows that member to be.
fn is_older_copy(found: &Superblock, ruling: &PoolRecord) -> bool {
    // A disk that has just joined gets its first generation after the others.
    let is_joining = ruling
        .rebuild
        .is_some_and(|rebuild| rebuild.slot == found.slot && rebuild.before_generation == u64::MAX);
    let confirmed = match ruling.confirmed_generation {
        // The writer did not record it. Each crash in a commit leaves a member one generation further behind.
        0 if ruling.members() == ruling.geometry.all_slots() => ruling.generation.saturating_sub(2),
        confirmed => confirmed,
    };
    found.record.generation < confirmed && !is_joining && !mutant::is(Mutant::OlderCopyUsed)
}

/// Refuses to open an array whose data parity could not give back.
fn check_enough(
    record: &PoolRecord,
    by_slot: &[Option<OpenDisk>],
    report: &mut OpenReport,
) -> Result<(), OpenError> {
    let members: MemberSet = record.members();
    // A disk that does not have everything yet stands in for none that is missing.
    let whole = members.difference(record.rebuilding());
    let present = whole.iter().filter(|slot| by_slot[slot.index()].is_some()).count();
    report.missing = members.iter().filter(|slot| by_slot[slot.index()].is_none()).collect();
    let (missing, tolerated) = (by_slot.len() - present, usize::from(by_slot.len() > 1));
    if missing > tolerated && !report.stale.is_empty() {
        return Err(OpenError::Stale(report.stale.iter().map(|(_, path)| path.clone()).collect()));
    }
    if missing > tolerated {
        return Err(OpenError::TooFew { missing, tolerated, slots: report.missing.clone() });
    }
    // Of two disks, the newer one may serve alone if the other is there to show that it is older. If a third copy is newer
    // still, the pool as a whole is an older copy, which [`Array::verify`] finds.
    if by_slot.len() == 2 && !report.missing.is_empty() && report.stale.is_empty() {
        return Err(OpenError::LoneHalf);
    }
    Ok(())
}

/// The pool whose superblock a disk carries.
pub async fn pool_of(disk: &Rc<dyn Disk>) -> Option<Uuid> {
    let (superblock, _) = read_superblock(disk).await.ok()?.ok()?;
    Some(superblock.record.pool)
}

/// The newer valid copy on a disk and which one it is; when there is none, what is wrong. A disk that ends before a copy
/// has none there.
pub(super) async fn read_superblock(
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
                let is_newer = |best: &(Superblock, u64)| best.0.record.generation < found.record.generation;
                if best.as_ref().is_none_or(is_newer) {
                    best = Some((found, copy));
                }
            }
            Err(SuperblockError::Blank) => {}
            // A newer release's copy rules out using the other one: it may be long out of date.
            Err(error @ SuperblockError::NewerVersion { .. }) => return Ok(Err(error)),
            // Nobody else's: what a power cut tore comes out of the cipher as random bytes.
            Err(SuperblockError::Foreign) if disk.properties().is_encrypted => {
                problem = SuperblockError::Damaged;
            }
            Err(error) => problem = error,
        }
    }
    match (best, unreadable.pop()) {
        (Some(best), _) => Ok(Ok(best)),
        (None, Some(error)) => Err(error),
        (None, None) => Ok(Err(problem)),
    }
}

/// Refuses a disk that has anything at its beginning.
///
/// # Errors
/// [`OpenError::NotBlank`], or [`OpenError::Disk`] when it can't be read.
pub async fn refuse_unless_blank(disk: &Rc<dyn Disk>) -> Result<(), OpenError> {
    let path = disk.properties().path.clone();
    let reason = match read_superblock(disk).await? {
        Ok((Superblock { record: PoolRecord { pool, owner, .. }, .. }, _)) => match owner {
            Some(owner) => {
                format!("it belongs to pool {pool} of node {} of cluster {}", owner.node, owner.cluster)
            }
            None => format!("it belongs to pool {pool}"),
        },
        Err(SuperblockError::Blank) => {
            let end = usize::try_from(disk.properties().size_bytes).unwrap_or(usize::MAX);
            let head = disk.read(0, AlignedBuf::zeroed(end.min(BLANK_BYTES))).await?;
            if head.iter().all(|byte| *byte == 0) {
                return Ok(());
            }
            SuperblockError::Foreign.to_string()
        }
        Err(error) => error.to_string(),
    };
    Err(OpenError::NotBlank { path, reason })
}

const OLDER_COPY: &str = "an older copy of the disk, and lacks later writes";

/// Bytes at the start of a disk that must be zero for it to count as blank: partition tables and the
/// signatures of the usual file systems and volume managers lie there.
const BLANK_BYTES: usize = 256 << 10;
const _: () = assert!(BLANK_BYTES as u64 <= Geometry::RESERVED_BYTES);

#[cfg(test)]
mod tests {
    use super::*;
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
    fn a_pool_is_lost_when_blank_disks_are_in_the_places_of_too_many() {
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
        // It can be opened without one, which may be elsewhere.
        assert_eq!(lost(&[&new[0], &old[1], &old[2], &old[3]], &[]).unwrap(), None);
        assert_eq!(lost(&[&new[0], &new[1], &old[2], &old[3]], &[&old[1]]).unwrap(), None);
        // Nothing is in the place of the other one that is missing.
        assert_eq!(lost(&[&new[0], &old[2], &old[3]], &[]).unwrap(), None);
        assert_eq!(lost(&[&new[0], &new[1], &old[3]], &[]).unwrap(), None, "it would be smaller");
        assert!(matches!(lost(&new.each_ref(), &[]), Err(OpenError::NoPool(_))));
        let refused = lost(&[&new[0], &foreign[1], &old[2], &old[3]], &[]);
        assert!(matches!(refused, Err(OpenError::OtherPool { .. })));
        let small = disk("small", 1 << 20);
        let refused = lost(&[&new[0], &small, &old[2], &old[3]], &[]);
        assert!(matches!(refused, Err(OpenError::TooSmall { .. })));
        let signed = disk("signed", 8 << 20);
        let signature = AlignedBuf::copy_of(&[0x5a; 4096]).freeze();
        executor.block_on(signed.write(64 << 10, vec![signature])).unwrap().unwrap();
        let refused = lost(&[&new[0], &signed, &old[2], &old[3]], &[]);
        assert!(matches!(refused, Err(OpenError::NotBlank { .. })));
    }
}
