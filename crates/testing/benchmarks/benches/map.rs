//! The map of a large pool at a fraction of its full size: the cost of inserts and lookups, its size in memory and on
//! disk, and the time to open it.
//!
//! `make bench-map PART=64` fills the map of a volume of 16 TiB / PART (4 KiB blocks), once sequentially and once in
//! random order (`ORDER=sequence` or `ORDER=random` selects one). It then overwrites a quarter at random and looks
//! blocks up. Tables are files in a temporary folder under TMPDIR; PART=64 needs about 3 GB there. All times are CPU
//! times. Only the map is timed, and no data is written.
//!
//! `ORDER=scaled` fills 512 TiB / PART at random, and divides memtables and tables by PART too. Its write amplification is
//! that of the largest pool, but for the small tables' footers.

#![allow(clippy::unwrap_used, clippy::print_stdout)] // a benchmark

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, HashMap};
use std::fs::File;
use std::future::{Future, ready};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use gemel_array::{Location, SegmentIndex, Slot};
use gemel_base::checksum::Crc32;
use gemel_base::codec::Reader;
use gemel_base::units::{BLOCK_SIZE, BlockAddress, Version, VolumeId};
use gemel_map::lsm::{LsmMap, TableId, TableStorage, TreeOptions};
use gemel_map::{Lineage, MapEntry, MapValue, References};
use gemel_store_api::StoreError;
use rustix::time::{ClockId, clock_gettime};

/// As in `gemeld`.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() {
    let arguments: Vec<u64> = std::env::args().filter_map(|argument| argument.parse().ok()).collect();
    let part = arguments.first().copied().unwrap_or(512).max(1);
    let memory = arguments.get(1).copied().unwrap_or(512) << 20;
    let options = TreeOptions { table_blocks: TABLE_BLOCKS, ..TreeOptions::within(memory) };
    if std::env::args().any(|argument| argument == "scaled") {
        let (blocks, memtable_statements) =
            (32 * FULL_BLOCKS / part, options.memtable_statements / part as usize);
        let table_blocks = (TABLE_BLOCKS / part as u32).max(MIN_TABLE_BLOCKS);
        let options = TreeOptions { memtable_statements, table_blocks, ..options }.with_levels_for(blocks);
        println!("{blocks} blocks: 1/{part} of 512 TiB; {} levels above the bottom", options.tiers);
        return run(blocks, &options, true);
    }
    let blocks = FULL_BLOCKS / part;
    println!("{blocks} blocks: 1/{part} of 16 TiB; map_memory {} MiB", memory >> 20);
    let order = std::env::args().find(|argument| ["sequence", "random"].contains(&argument.as_str()));
    for is_random in [false, true] {
        if order.as_deref().is_none_or(|order| is_random == (order == "random")) {
            run(blocks, &options, is_random);
        }
    }
}

fn run(blocks: u64, options: &TreeOptions, is_random: bool) {
    let files = Files::new();
    let tree = LsmMap::new(files.clone(), options.clone());
    let mut sequence = 0;
    println!("-- filled {}", if is_random { "at random" } else { "in sequence" });
    // An odd factor permutes a power-of-two range of blocks in a pseudo-random order.
    let scatter = |n: u64| if is_random { n.wrapping_mul(0x9e37_79b9_7f4a_7c15) % blocks } else { n };
    fill(&tree, &files, ("fill", blocks), &mut sequence, scatter);
    let mut random = 1u64;
    let mut next = move || {
        random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (random >> 20) % blocks
    };
    fill(&tree, &files, ("random overwrites", blocks / 4), &mut sequence, |_| next());
    look_up(&tree, &mut next);
    scan(&tree, blocks);
    let usage = tree.usage();
    println!(
        "memory: indexes {} MiB ({:.2} bits per block), cache {} MiB, known space {} MiB; resident {} MiB, \
         peak {} MiB",
        usage.index_bytes >> 20,
        usage.index_bytes as f64 * 8.0 / blocks as f64,
        usage.cache_bytes >> 20,
        usage.space_bytes >> 20,
        status("VmRSS"),
        status("VmHWM"),
    );
    println!(
        "disk: {} runs, {} tables, {:.1} bytes per row, {:.3} rows per block",
        usage.runs,
        usage.tables,
        usage.table_blocks as f64 * BLOCK_SIZE as f64 / usage.rows as f64,
        usage.rows as f64 / blocks as f64
    );
    reopen(tree, &files, options, &mut sequence, &mut next);
}

/// Inserts `count` blocks at the addresses from `address`, and lets merges keep up.
fn fill(
    tree: &LsmMap<Files>,
    files: &Files,
    (what, count): (&str, u64),
    sequence: &mut u64,
    mut address: impl FnMut(u64) -> u64,
) {
    let (began, before) = (processor_time(), files.written.get());
    let mut slowest = 0.0f64;
    for number in 0..count {
        insert(tree, sequence, address(number));
        if tree.memtables() > 0 {
            let turn = processor_time();
            tree.freeze();
            while tree.flush().now_or_never().unwrap().unwrap().is_some() {}
            slowest = slowest.max((processor_time() - turn).as_secs_f64());
            while tree.merge(|_, _| true).now_or_never().unwrap().unwrap().is_some() {
                files.forget(tree.take_retired());
            }
        }
    }
    let seconds = (processor_time() - began).as_secs_f64();
    let bytes = (files.written.get() - before) as f64 / count as f64;
    println!(
        "{what}: {:.2} million/s, {bytes:.0} table bytes per block ({:.1} % of 4 KiB); longest flush {slowest:.2} s",
        count as f64 / seconds / 1e6,
        bytes / 40.96,
    );
}

fn insert(tree: &LsmMap<Files>, sequence: &mut u64, address: u64) {
    *sequence += 1;
    // Where a log over seven data disks would put it.
    let row = *sequence;
    let place =
        Location::of_row(SegmentIndex((row / 28_672) as u32), Slot((row % 7) as u8), (row / 7 % 4096) as u32);
    let checksum = Crc32((row as u32).wrapping_mul(0x9e37_79b9));
    let version = Version { epoch: 1, sequence: *sequence };
    let entry = MapEntry { version, value: MapValue::Data { place, checksum } };
    tree.apply(VOLUME, BlockAddress(address), entry, &[], &mut NoReferences);
}

fn look_up(tree: &LsmMap<Files>, next: &mut impl FnMut() -> u64) {
    let lineage = Lineage::newest(VOLUME);
    let (mut max_reads, began, before) = (0, processor_time(), tree.usage().block_reads);
    for _ in 0..LOOKUPS {
        let reads = tree.usage().block_reads;
        let found = |_, shown: Option<_>| assert!(shown.is_some());
        tree.look_up(&lineage, BlockAddress(next()), 1, found).now_or_never().unwrap().unwrap();
        max_reads = max_reads.max(tree.usage().block_reads - reads);
    }
    println!(
        "random lookups: {:.1} us each, {:.2} block reads each, at most {max_reads}",
        (processor_time() - began).as_secs_f64() * 1e6 / LOOKUPS as f64,
        (tree.usage().block_reads - before) as f64 / LOOKUPS as f64
    );
}

/// Times the map lookups of sequential 1 MiB reads, and those of a resync after the random overwrites.
fn scan(tree: &LsmMap<Files>, blocks: u64) {
    let (lineage, end, began) = (Lineage::newest(VOLUME), blocks.min(1 << 18), processor_time());
    for first in (0..end).step_by(256) {
        let found = |_, shown: Option<_>| assert!(shown.is_some());
        tree.look_up(&lineage, BlockAddress(first), 256, found).now_or_never().unwrap().unwrap();
    }
    let (since, looked_up) = (Version { epoch: 1, sequence: blocks }, processor_time());
    let (mut next, mut changed) = (Some(BlockAddress(0)), 0);
    while let Some(from) = next.filter(|from| from.0 < end) {
        let changes = tree.changed_since(VOLUME, since, Version::GREATEST, from, 256);
        let changes = changes.now_or_never().unwrap().unwrap();
        changed += changes.runs.iter().map(|run| run.count).sum::<u64>();
        next = changes.next;
    }
    println!(
        "sequential: lookups {} ns per block; change list {} ns per changed block",
        (looked_up - began).as_nanos() / u128::from(end),
        (processor_time() - looked_up).as_nanos() / u128::from(changed),
    );
}

/// Times a restart: loading the manifest and replaying one memtable's worth of the log.
fn reopen(
    tree: LsmMap<Files>,
    files: &Files,
    options: &TreeOptions,
    sequence: &mut u64,
    next: &mut impl FnMut() -> u64,
) {
    tree.freeze();
    while tree.flush().now_or_never().unwrap().unwrap().is_some() {}
    let records = tree.manifest().concat();
    drop(tree);
    let began = processor_time();
    let tree = LsmMap::new(files.clone(), options.clone());
    let mut reader = Reader::new(&records);
    while reader.remaining() > 0 {
        reader.u8().unwrap(); // the tag
        assert_eq!(tree.load(&mut reader), Ok(true));
    }
    let loaded = processor_time() - began;
    let statements = options.memtable_statements;
    (0..statements).for_each(|_| insert(&tree, sequence, next()));
    println!(
        "open: manifest of {} KiB in {:.1} ms, {statements} log records in {:.0} ms",
        records.len() >> 10,
        loaded.as_secs_f64() * 1e3,
        (processor_time() - began - loaded).as_secs_f64() * 1e3
    );
    look_up(&tree, next);
}

/// The CPU time of this process, which other load on the machine does not affect.
fn processor_time() -> Duration {
    clock_gettime(ClockId::ProcessCPUTime).try_into().unwrap()
}

/// A field of `/proc/self/status`, in MiB.
fn status(field: &str) -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with(field)).unwrap();
    line.split_whitespace().nth(1).unwrap().parse::<u64>().unwrap() >> 10
}

struct NoReferences;

impl References for NoReferences {
    fn gained(&mut self, _: Location) {}
    fn lost(&mut self, _: Location) {}
}

/// Tables as files.
#[derive(Clone)]
struct Files {
    folder: Rc<tempfile::TempDir>,
    open: Rc<RefCell<HashMap<TableId, Rc<File>>>>,
    written: Rc<Cell<u64>>,
}

impl Files {
    fn new() -> Self {
        let folder = Rc::new(tempfile::tempdir().unwrap());
        Self { folder, open: Rc::default(), written: Rc::default() }
    }

    fn path(&self, table: TableId) -> PathBuf {
        self.folder.path().join(table.0.to_string())
    }

    fn forget(&self, tables: Vec<TableId>) {
        for table in BTreeSet::from_iter(tables) {
            self.open.borrow_mut().remove(&table);
            std::fs::remove_file(self.path(table)).unwrap();
        }
    }
}

impl TableStorage for Files {
    fn read(
        &self,
        table: TableId,
        first: u32,
        count: u32,
    ) -> impl Future<Output = Result<Bytes, StoreError>> + 'static {
        let file = self.open.borrow()[&table].clone();
        let mut bytes = vec![0; count as usize * BLOCK_SIZE];
        file.read_exact_at(&mut bytes, u64::from(first) * BLOCK_SIZE as u64).unwrap();
        ready(Ok(Bytes::from(bytes)))
    }

    fn append(
        &self,
        table: TableId,
        blocks: Bytes,
    ) -> impl Future<Output = Result<(), StoreError>> + 'static {
        let mut open = self.open.borrow_mut();
        let create = || {
            let mut options = File::options();
            Rc::new(options.read(true).append(true).create_new(true).open(self.path(table)).unwrap())
        };
        let mut file = &**open.entry(table).or_insert_with(create);
        file.write_all(&blocks).unwrap();
        self.written.set(self.written.get() + blocks.len() as u64);
        ready(Ok(()))
    }

    fn abandon(&self, table: TableId) {
        if self.open.borrow_mut().remove(&table).is_some() {
            std::fs::remove_file(self.path(table)).unwrap();
        }
    }

    fn finish(&self, _: TableId) -> impl Future<Output = Result<(), StoreError>> + 'static {
        ready(Ok(()))
    }
}

const VOLUME: VolumeId = VolumeId(1);
/// 16 TiB of 4 KiB blocks.
const FULL_BLOCKS: u64 = 1 << 32;
const LOOKUPS: u64 = 100_000;
const TABLE_BLOCKS: u32 = 10_752;
const MIN_TABLE_BLOCKS: u32 = 512;
