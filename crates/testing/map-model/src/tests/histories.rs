//! Random histories, applied to both the LSM tree and the in-memory map.
//!
//! Log records of all kinds arrive in random order, including late records, snapshots, late snapshots, clones and
//! volume deletions. Concurrently, memtables are flushed, runs are merged, steps are abandoned halfway, reads complete
//! in any order, and the tree is rebuilt from a manifest and the log after it. Each lookup is compared with the model
//! at the instant it completes.

mod lookups;
mod records;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use self::lookups::{changed_since, history_since, look_up};
use self::records::Op;
use super::MemoryStorage;
use crate::{HoleContext, Map, MemoryMap};
use gemel_array::Location;
use gemel_base::checksum::Crc32;
use gemel_base::codec::Reader;
use gemel_base::runtime::Runtime;
use gemel_base::units::{BlockAddress, Version, VolumeId};
use gemel_map::lsm::{Effort, LsmMap, TableId, TreeOptions};
use gemel_map::{Lineage, MapEntry, MapExtent, MapValue, References, Uncounted, View, savings};
use gemel_store_api::{ChangedRun, StoreError};
use gemel_testkit::executor::{Executor, World};
use gemel_testkit::random::Random;

/// The reference count of each location.
#[derive(Clone, Default)]
struct Counts(BTreeMap<Location, i64>);

impl References for Counts {
    fn gained(&mut self, place: Location) {
        *self.0.entry(place).or_default() += 1;
    }

    fn lost(&mut self, place: Location) {
        let count = self.0.entry(place).or_default();
        *count -= 1;
        assert!(*count >= 0, "{place:?} was lost more often than it was gained");
    }
}

#[derive(Clone, Default)]
struct Volume {
    newest: u64,
    snapshots: Vec<Version>,
    parent: Option<View>,
    /// Holes through this sequence number may be purged, and no older record arrives late.
    floor: u64,
}

type Volumes = BTreeMap<VolumeId, Volume>;

/// The contents of a checkpoint.
struct Saved {
    records: Vec<u8>,
    log_index: usize,
    counts: Counts,
    volumes: Volumes,
}

struct World_ {
    random: Rc<Random>,
    storage: MemoryStorage,
    options: TreeOptions,
    tree: RefCell<Rc<RefCell<LsmMap<MemoryStorage>>>>,
    model: RefCell<MemoryMap>,
    counts: RefCell<Counts>,
    volumes: RefCell<Volumes>,
    log: RefCell<Vec<Op>>,
    next_place: RefCell<u64>,
    /// The tree's incarnation. Results from an earlier one are ignored.
    incarnation: RefCell<u32>,
    has_late_snapshots: bool,
    merges_ranges: bool,
    features: u32,
    compared: RefCell<u64>,
    searcher: RefCell<Option<gemel_map::lsm::Searcher>>,
}

/// Blocks of a copy, at most.
const MAX_COPIED: u32 = 24;

fn version(sequence: u64) -> Version {
    Version { epoch: 1 + (sequence / 97) as u32, sequence }
}

impl World_ {
    fn tree(&self) -> Rc<RefCell<LsmMap<MemoryStorage>>> {
        self.tree.borrow().clone()
    }

    fn ancestors(volumes: &Volumes, volume: VolumeId) -> Vec<View> {
        let mut all = Vec::new();
        let mut next = volumes.get(&volume).and_then(|state| state.parent);
        while let Some(view) = next {
            all.push(view);
            next = volumes.get(&view.volume).and_then(|state| state.parent);
        }
        all
    }

    /// Appends and settles one log record.
    fn step(&self) {
        if self.random.chance(4_000) {
            self.begin_clone();
        }
        let Some(op) = self.next_op() else { return };
        let mut volumes = self.volumes.borrow_mut();
        let newest = match op {
            Op::Apply(volume, _, entry) | Op::Copy(volume, _, entry, _) => Some((volume, entry.version)),
            Op::Hole(volume, _, _, version) | Op::Snapshot(volume, version) => Some((volume, version)),
            _ => None,
        };
        if let Op::Apply(volume, address, _) = op {
            let newest = volumes[&volume].snapshots.last().copied();
            let knows = self.tree().borrow().has_space(volume, BlockAddress(address), newest);
            assert!(!knows || self.model.borrow().has_space(volume, BlockAddress(address), newest));
        }
        let newest_of = |volume: VolumeId| volumes.get(&volume).map_or(0, |state| state.newest);
        if self.is_hidden(&op, newest_of) {
            return;
        }
        self.apply(op, &mut volumes, true);
        self.log.borrow_mut().push(op);
        if let Some((volume, version)) = newest
            && let Some(state) = volumes.get_mut(&volume)
        {
            state.newest = state.newest.max(version.sequence);
        }
    }

    /// Whether a late record lands under a hole that the in-memory map did not record because the block was empty. The
    /// tree did record it, and is right.
    fn is_hidden(&self, op: &Op, newest: impl Fn(VolumeId) -> u64) -> bool {
        let (volume, start, end, version) = match *op {
            Op::Apply(volume, address, entry) => (volume, address, address + 1, entry.version),
            Op::Copy(volume, address, entry, count) => {
                (volume, address, address + u64::from(count), entry.version)
            }
            Op::Hole(volume, address, count, version) => (volume, address, address + count, version),
            _ => return false,
        };
        if newest(volume) < version.sequence {
            return false;
        }
        self.log.borrow().iter().any(|other| match *other {
            Op::Hole(of, address, count, newer) => {
                of == volume && newer >= version && address < end && start < address + count
            }
            _ => false,
        })
    }

    fn begin_clone(&self) {
        let mut volumes = self.volumes.borrow_mut();
        let origins: Vec<View> = volumes
            .iter()
            .flat_map(|(volume, state)| state.snapshots.iter().map(|at| View { volume: *volume, at: *at }))
            .collect();
        if self.features & 4 == 0 || origins.is_empty() || volumes.len() > 5 {
            return;
        }
        let parent = Some(origins[self.random.index(origins.len())]);
        let id = VolumeId(100 + self.log.borrow().len() as u32);
        volumes.insert(id, Volume { newest: 1, parent, ..Volume::default() });
    }

    /// Compares what two lookups found of one block.
    fn compare(
        &self,
        what: &str,
        expected: Option<(VolumeId, MapEntry)>,
        found: Option<(VolumeId, MapEntry)>,
    ) {
        *self.compared.borrow_mut() += 1;
        let mapped = |shown: Option<(VolumeId, MapEntry)>| shown.filter(|(_, entry)| entry.value.is_mapped());
        assert_eq!(mapped(expected), mapped(found), "{what}");
        // Both maps have the same holes, except for those that may be purged and those over no data.
        if let Some((volume, entry)) = expected
            && entry.value == MapValue::Hole
        {
            let floor = self.volumes.borrow().get(&volume).map_or(u64::MAX, |state| state.floor);
            let is_nearer = found.is_some_and(|(owner, _)| owner != volume);
            assert!(
                found == expected || is_nearer || entry.version.sequence <= floor,
                "{what}: {expected:?}, {found:?}"
            );
        }
    }

    /// A view, the newest or that of a snapshot.
    fn lineage(&self) -> Lineage {
        let volumes = self.volumes.borrow();
        let ids: Vec<VolumeId> = volumes.keys().copied().collect();
        let volume = ids[self.random.index(ids.len())];
        let snapshots = &volumes[&volume].snapshots;
        let at = match snapshots.is_empty() || self.random.coin() {
            true => Version::GREATEST,
            false => snapshots[self.random.index(snapshots.len())],
        };
        Lineage::new(View { volume, at }, Self::ancestors(&volumes, volume))
    }

    /// Whether a view still exists.
    fn is_there(&self, lineage: &Lineage) -> bool {
        let volumes = self.volumes.borrow();
        lineage.views().all(|view| {
            volumes
                .get(&view.volume)
                .is_some_and(|state| view.at == Version::GREATEST || state.snapshots.contains(&view.at))
        })
    }
}

fn may_forget(world: &Rc<World_>) -> impl Fn(VolumeId, Version) -> bool + use<> {
    let world = world.clone();
    move |volume, hole| {
        let volumes = world.volumes.borrow();
        volumes.get(&volume).is_some_and(|state| state.parent.is_none() && hole.sequence <= state.floor)
    }
}

/// Flushes and merges until the tree is replaced.
fn keep_up(world: Rc<World_>, machine: Rc<World>) -> impl Future<Output = ()> {
    // Bind to the current incarnation, whenever the future is first polled.
    let (tree, incarnation) = (world.tree(), *world.incarnation.borrow());
    keep_up_in(incarnation, tree, world, machine)
}

async fn keep_up_in(
    incarnation: u32,
    tree: Rc<RefCell<LsmMap<MemoryStorage>>>,
    world: Rc<World_>,
    machine: Rc<World>,
) {
    while *world.incarnation.borrow() == incarnation {
        let is_full = tree.borrow().memtables() > 0;
        if is_full {
            tree.borrow().freeze();
        }
        let flushing = tree.borrow().flush();
        let merging = tree.borrow().merge(may_forget(&world));
        let effort = [Effort::Cheap, Effort::Thorough, Effort::Exhaustive][world.random.index(3)];
        let (volume, address) = (world.lineage().volume(), world.address());
        let keys = tree.borrow().reclaimable(effort).unwrap_or((volume, address)..(volume, address + 50));
        let merging_range = tree.borrow().merge_range(keys, may_forget(&world));
        let turn = match world.random.below(3 + u64::from(world.merges_ranges)) {
            0 => flushing.await,
            1 => merging.await,
            3 => merging_range.await.map(|(step, _)| Some(step)),
            // Abandon the step wherever it is.
            _ => {
                let sleep = machine.sleep(Duration::from_micros(world.random.below(300)));
                match futures::future::select(Box::pin(merging), sleep).await {
                    futures::future::Either::Left((turn, _)) => turn,
                    futures::future::Either::Right(_) => Ok(None),
                }
            }
        };
        if Rc::ptr_eq(&tree, &world.tree())
            && let Some(turn) = turn.unwrap()
        {
            turn.lost.into_iter().for_each(|place| world.counts.borrow_mut().lost(place));
        }
        machine.sleep(Duration::from_micros(10 + world.random.below(200))).await;
    }
}

async fn flush_all(world: &Rc<World_>) {
    let tree = world.tree();
    loop {
        let flushing = tree.borrow().flush();
        let Some(turn) = flushing.await.unwrap() else { break };
        turn.lost.into_iter().for_each(|place| world.counts.borrow_mut().lost(place));
    }
}

async fn checkpoint(world: &Rc<World_>, max_steps: u64) -> Saved {
    let log_index = world.log.borrow().len();
    let newest: BTreeMap<VolumeId, u64> =
        world.volumes.borrow().iter().map(|(id, state)| (*id, state.newest)).collect();
    world.tree().borrow().freeze();
    (0..world.random.below(max_steps)).for_each(|_| world.step());
    flush_all(world).await;
    let tree = world.tree();
    let records = tree.borrow().manifest().concat();
    assert!(records.len() as u64 <= tree.borrow().saved_bytes());
    let mut counts = world.counts.borrow().clone();
    for (place, rows) in tree.borrow().places_in_memory() {
        (0..rows).for_each(|row| counts.lost(place.down(row)));
    }
    let tables = tree.borrow().tables();
    assert!(tree.borrow().take_retired().iter().all(|retired| !tables.contains(retired)));
    let mut volumes = world.volumes.borrow_mut();
    for (id, newest) in newest {
        // Nothing older than this comes from the log any more.
        if let Some(state) = volumes.get_mut(&id).filter(|_| world.random.coin()) {
            state.floor = newest;
        }
    }
    Saved { records, log_index, counts, volumes: volumes.clone() }
}

/// Rebuilds the tree from the checkpoint and the log.
fn restart(world: &Rc<World_>, saved: Option<&Saved>) {
    *world.incarnation.borrow_mut() += 1;
    let first = TableId(u64::from(*world.incarnation.borrow()) << 32);
    let tree = LsmMap::new(world.storage.clone(), world.options.clone());
    let mut volumes: Volumes = [1, 2, 3].map(|id| (VolumeId(id), Volume::default())).into();
    let mut log_index = 0;
    *world.counts.borrow_mut() = Counts::default();
    if let Some(saved) = saved {
        let mut reader = Reader::new(&saved.records);
        while reader.remaining() > 0 {
            assert_eq!(reader.u8(), Ok(gemel_map::lsm::TAG_TREE));
            assert_eq!(tree.load(&mut reader), Ok(true));
        }
        *world.counts.borrow_mut() = saved.counts.clone();
        (volumes, log_index) = (saved.volumes.clone(), saved.log_index);
        volumes.iter().for_each(|(id, state)| tree.set_snapshots(*id, &state.snapshots));
    }
    tree.number_tables_from(first);
    *world.tree.borrow_mut() = Rc::new(RefCell::new(tree));
    // Clones are not in this log.
    for (id, state) in world.volumes.borrow().iter() {
        volumes.entry(*id).or_insert_with(|| Volume { parent: state.parent, ..Volume::default() });
    }
    let log = world.log.borrow().clone();
    for (index, op) in log[log_index..].iter().enumerate() {
        world.apply(*op, &mut volumes, false);
        if index % 64 == 63 {
            world.tree().borrow().freeze();
        }
    }
}

/// Checks the counts, and with `is_exact` that they are exact.
fn check_counts(world: &Rc<World_>, is_exact: bool) {
    let (tree, model, counts) = (world.tree(), world.model.borrow(), world.counts.borrow());
    let tree = tree.borrow();
    for place in model.places() {
        assert!(counts.0.get(&place).is_some_and(|count| *count > 0), "{place:?} was lost early");
    }
    for volume in world.volumes.borrow().keys() {
        let of_tree = (tree.mapped_blocks(*volume), tree.held_blocks(*volume));
        let of_model = (model.mapped_blocks(*volume), model.held_blocks(*volume));
        assert!(of_tree.0 + of_tree.1 >= of_model.0 + of_model.1, "{of_tree:?} {of_model:?}");
        assert!(!is_exact || of_tree == of_model, "{volume:?}: {of_tree:?}, not {of_model:?}");
        let own = model.data_entries().filter(|(owner, ..)| owner == volume);
        let savings: u64 = own.map(|(.., place)| savings::of(place)).sum();
        let units =
            |(mapped, held): (u64, u64), savings| (mapped + held) * savings::UNITS_PER_BLOCK - savings;
        let (counted, real) = (units(of_tree, tree.savings(Some(*volume))), units(of_model, savings));
        assert!(
            counted >= real && (!is_exact || counted == real),
            "{volume:?} counts {counted} units, has {real}"
        );
    }
    if is_exact {
        let left: Vec<Location> =
            counts.0.iter().filter(|(_, count)| **count > 0).map(|(place, _)| *place).collect();
        let mut expected: Vec<Location> = model.places().collect();
        expected.sort_unstable();
        assert_eq!(left, expected);
        assert_eq!(tree.total_mapped_blocks(), model.total_mapped_blocks());
    }
}

pub(super) fn run(seed: u64) -> u64 {
    run_with(seed, u32::MAX)
}

fn run_with(seed: u64, features: u32) -> u64 {
    let executor = Executor::new(seed);
    let random = Rc::new(Random::new(seed));
    let machine = executor.world("node");
    let storage =
        MemoryStorage { runtime: Some((machine.clone(), random.clone())), ..MemoryStorage::default() };
    let options = TreeOptions {
        memtable_statements: 5 + random.index(60),
        block_rows: 4 + random.index(12),
        table_blocks: 1 + random.below(4) as u32,
        tier_runs: 2 + random.index(2),
        tiers: 1 + random.below(3) as u8,
        last_tier_runs: 2 + random.index(3),
        bottom_part: [1, 2, 8][random.index(3)],
        cache_bytes: random.index(30) * 4096,
        index_bytes: random.index(2000),
        mixed_regions: random.index(4),
    };
    let tree = LsmMap::new(storage.clone(), options.clone());
    let world = Rc::new(World_ {
        has_late_snapshots: seed % 4 == 3 && features & 1 != 0,
        merges_ranges: !seed.is_multiple_of(3),
        features,
        random: random.clone(),
        storage,
        options,
        tree: RefCell::new(Rc::new(RefCell::new(tree))),
        model: RefCell::default(),
        counts: RefCell::default(),
        volumes: RefCell::new([1, 2, 3].map(|id| (VolumeId(id), Volume::default())).into()),
        log: RefCell::default(),
        next_place: RefCell::new(16),
        incarnation: RefCell::new(0),
        compared: RefCell::new(0),
        searcher: RefCell::new(None),
    });
    let inner = world.clone();
    let main = async move {
        let world = inner;
        machine.spawn(Box::pin(keep_up(world.clone(), machine.clone())));
        let mut saved = None;
        let steps = 150 + random.below(500);
        for _ in 0..steps {
            world.step();
            match random.below(100) {
                0..=14 => machine.spawn({
                    let world = world.clone();
                    Box::pin(async move {
                        look_up(world, false).await;
                    })
                }),
                15..=24 => machine.sleep(Duration::from_micros(random.below(500))).await,
                25 if random.chance(300_000) => changed_since(&world).await,
                26 if random.chance(300_000) => {
                    let (volume, address) = (VolumeId(1), BlockAddress(world.address()));
                    let learning = world.tree().borrow().learn_space(volume, address, 20);
                    learning.await.unwrap();
                }
                27 if random.chance(400_000) => saved = Some(checkpoint(&world, 20).await),
                28 if world.has_late_snapshots && random.coin() => {
                    saved = Some(late_snapshot(&world, &machine).await);
                    machine.spawn(Box::pin(keep_up(world.clone(), machine.clone())));
                }
                30 if world.features & 8 != 0 && random.chance(200_000) => {
                    restart(&world, saved.as_ref());
                    machine.spawn(Box::pin(keep_up(world.clone(), machine.clone())));
                }
                29 => check_counts(&world, false),
                _ => {}
            }
        }
        // With no more changes, check everything.
        for _ in 0..40 {
            look_up(world.clone(), false).await;
        }
        changed_since(&world).await;
        *world.incarnation.borrow_mut() += 1;
        machine.sleep(Duration::from_millis(10)).await;
        if random.chance(200_000) {
            damage(&world).await;
            return;
        }
        finish(&world).await;
    };
    executor.block_on(main).unwrap_or_else(|stuck| panic!("seed {seed}: {stuck:?}"));
    *world.compared.borrow()
}

/// Makes some blocks unreadable, and then discards their rows. Lookups must either fail or be correct, and merges continue.
async fn damage(world: &Rc<World_>) {
    for (table, bytes) in world.storage.tables.borrow().iter() {
        for block in 0..(bytes.len() / 4096) as u32 {
            match world.random.below(8) {
                0 => drop(world.storage.bad.borrow_mut().insert((*table, block))),
                1 => drop(world.storage.wrong.borrow_mut().insert((*table, block))),
                _ => {}
            }
        }
    }
    let tree = world.tree();
    for _ in 0..2 {
        for _ in 0..100 {
            look_up(world.clone(), true).await;
        }
        tree.borrow().tables().into_iter().for_each(|table| tree.borrow().note_damaged(table));
        let locating = tree.borrow().locate_damage();
        locating.await.unwrap().iter().for_each(|rows| tree.borrow().discard(rows));
    }
    merge_all(world).await;
    for _ in 0..100 {
        look_up(world.clone(), true).await;
    }
}

/// Creates a snapshot that is older than a change to its volume, after a compaction and a checkpoint.
async fn late_snapshot(world: &Rc<World_>, machine: &Rc<World>) -> Saved {
    *world.incarnation.borrow_mut() += 1;
    machine.sleep(Duration::from_millis(10)).await;
    let mut ids = Vec::from_iter(world.volumes.borrow().keys().copied());
    ids.retain(|id| {
        !world.volumes.borrow().values().any(|other| other.parent.is_some_and(|parent| parent.volume == *id))
    });
    let volume = ids[world.random.index(ids.len())];
    if world.merges_ranges {
        merge_volume(world, volume).await
    } else {
        merge_all(world).await
    }
    let saved = checkpoint(world, 1).await;
    let volumes = &mut *world.volumes.borrow_mut();
    let newest = volumes[&volume].newest;
    let op = Op::Snapshot(volume, version(newest - world.random.below(newest.clamp(1, 200))));
    world.apply(op, volumes, true);
    world.log.borrow_mut().push(op);
    saved
}

/// Merges all rows of a volume, range by range.
async fn merge_volume(world: &Rc<World_>, volume: VolumeId) {
    let (tree, mut keys) = (world.tree(), (volume, 0)..(volume, u64::MAX));
    tree.borrow().freeze();
    flush_all(world).await;
    while !keys.is_empty() {
        let merging = tree.borrow().merge_range(keys.clone(), may_forget(world));
        let (step, reached) = merging.await.unwrap();
        step.lost.into_iter().for_each(|place| world.counts.borrow_mut().lost(place));
        assert!(std::mem::replace(&mut keys.start, reached) < reached);
    }
    let (tree, model) = (tree.borrow(), world.model.borrow());
    assert_eq!(
        tree.mapped_blocks(volume) + tree.held_blocks(volume),
        model.mapped_blocks(volume) + model.held_blocks(volume)
    );
}

/// Merges everything into one run.
async fn merge_all(world: &Rc<World_>) {
    let tree = world.tree();
    tree.borrow().freeze();
    flush_all(world).await;
    for turn in 0..2 {
        loop {
            let merging = tree.borrow().merge(may_forget(world));
            let Some(turn) = merging.await.unwrap() else { break };
            turn.lost.into_iter().for_each(|place| world.counts.borrow_mut().lost(place));
        }
        if turn == 0 {
            tree.borrow().begin_bottom_merge();
        }
    }
    let usage = tree.borrow().usage();
    assert!(usage.runs <= 1, "{usage:?}");
}

/// Checks that all counts are exact after a full compaction.
async fn finish(world: &Rc<World_>) {
    merge_all(world).await;
    let tree = world.tree();
    check_counts(world, true);
    for _ in 0..40 {
        look_up(world.clone(), false).await;
    }
    changed_since(world).await;
    let segment = gemel_array::SegmentIndex(1 + world.random.below(20) as u32);
    let asked = tree.borrow().entries_in(segment);
    let key =
        |(volume, address, entry): &(VolumeId, BlockAddress, MapEntry)| (*volume, *address, entry.version);
    let mut found = asked.await.unwrap();
    found.sort_unstable_by_key(key);
    let model = world.model.borrow().entries_in(segment);
    let mut expected = futures::FutureExt::now_or_never(model).unwrap().unwrap();
    expected.sort_unstable_by_key(key);
    assert_eq!(found, expected);
    history_since(world).await;
}

fn run_many(seeds: std::ops::Range<u64>) {
    let mut compared = 0;
    for seed in seeds.clone() {
        let result = std::panic::catch_unwind(|| run(seed));
        match result {
            Ok(blocks) => compared += blocks,
            Err(panic) => {
                eprintln!("history {seed} failed");
                std::panic::resume_unwind(panic);
            }
        }
    }
    println!("{} histories, {compared} blocks compared", seeds.end - seeds.start);
}

#[test]
pub(super) fn overwriting_a_compressed_block_needs_space() {
    let (volume, address) = (VolumeId(1), BlockAddress(0));
    let plain = Location::of_row(gemel_array::SegmentIndex(1), gemel_array::Slot(0), 0);
    let has_space = [plain, plain.packed(0, 3)].map(|place| {
        let map = LsmMap::new(MemoryStorage::default(), TreeOptions::default());
        let entry = MapEntry { version: version(1), value: MapValue::Data { place, checksum: Crc32(1) } };
        map.apply(volume, address, entry, &[], &mut Counts::default());
        map.has_space(volume, address, None)
    });
    assert_eq!(has_space, [true, false]);
}

#[test]
fn the_tree_matches_the_in_memory_map() {
    run_many(0..200);
}

#[test]
fn the_loss_of_a_compressed_block_ends_its_savings_at_once() {
    run(1183);
}

/// `cargo test -p gemel-map-model many_histories -- --ignored --nocapture`
#[test]
#[ignore = "takes minutes"]
fn many_histories() {
    run_many(1_000..21_000);
}
