//! Write amplification of the store for random 4 KiB overwrites at queue depth 32, by fill level of the pool. The load
//! is uniform, or skewed with 80 % of the writes going to 20 % of the blocks. The table is in docs/benchmarks.md.
//!
//! The assertions bound the cost of cleaning. `cargo test -p gemel-store-sim amplification -- --nocapture` prints the
//! figures.

use std::rc::Rc;
use std::time::Duration;

use futures::future::join_all;
use gemel_array::superblock::{LogKey, Uuid};
use gemel_array::{Array, FormatOptions};
use gemel_base::buffer::{AlignedBuf, BufferPool};
use gemel_base::event::discard;
use gemel_base::runtime::Runtime;
use gemel_base::units::{BLOCK_SIZE, BlockAddress, Version, VolumeId};
use gemel_disk::Disk;
use gemel_store::map::lsm::TreeOptions;
use gemel_store::{Store, StoreOptions};
use gemel_store_api::{BlockStore, BlockWrite};
use gemel_testkit::disk::SimulatedDisk;
use gemel_testkit::executor::Executor;
use gemel_testkit::medium::SimulatedMedium;
use gemel_testkit::random::Random;

#[test]
fn random_overwrites_cost_no_more_than_they_should() {
    println!("{:>6} {:>8} {:>8} {:>8} {:>8} {:>8}", "full", "load", "written", "moved", "maps", "read");
    for (percent, is_skewed, max_written) in
        [(50, false, 1.6), (70, false, 2.5), (70, true, 2.5), (80, false, 3.0)]
    {
        let cost = measure(Full::OfUsable(percent), is_skewed, SEGMENTS, StoreOptions::default());
        let load = if is_skewed { "skewed" } else { "uniform" };
        println!(
            "{percent:>5}% {load:>8} {:>8.2} {:>8.2} {:>8.2} {:>8.2}",
            cost.written, cost.moved, cost.checkpoints, cost.read
        );
        // What it moves, and the rows in which it looks for headers. Whole segments would be 4/3 of what is written.
        assert!(cost.read <= cost.moved + cost.written / 4.0, "{percent} % full, {load}: {cost:?}");
        assert!(cost.read <= 1.0 || percent > 70, "{percent} % full, {load}: {cost:?}");
        assert!(cost.written <= max_written, "{percent} % full, {load}: {cost:?}");
        // Relative to host writes; in a pool above the recommended fill level, relative to all writes.
        let written = if percent <= 70 { 1.0 } else { cost.written };
        assert!(cost.checkpoints <= MAX_MAP_SHARE * written, "{percent} % full, {load}: {cost:?}");
    }
}

/// In the pool of the other tests, so many segments are kept free that the two loads cost about the same.
#[test]
fn the_cleaner_lets_hot_blocks_be_overwritten_first() {
    let cost =
        |is_skewed| measure(Full::OfUsable(70), is_skewed, 2 * SEGMENTS, StoreOptions::default()).written;
    let (uniform, skewed) = (cost(false), cost(true));
    println!("{} segments: uniform {uniform:.2}, skewed {skewed:.2}", 2 * SEGMENTS);
    assert!(skewed < uniform);
}

/// 70 % of the *raw* segment space is live. That is 84 % of the usable capacity.
/// Hosts outrun the cleaner at this level. Any pool needs about 70 free segments, so this small one costs a little more
/// than others. `SEGMENTS` enlarges it; each segment takes 1 MiB of simulated disks.
#[test]
#[ignore = "takes minutes"]
fn live_data_in_most_of_all_segments_costs_more() {
    let segments = std::env::var("SEGMENTS").map_or(1200, |segments| segments.parse().unwrap());
    let mut tree = with_tree();
    tree.tree.memtable_statements *= (segments as usize / 1200).max(1);
    for (map, options) in [("with small memtables", tree), ("as scaled", StoreOptions::default())] {
        let cost = measure(Full::OfAll(70), false, segments, options);
        println!("70% of all {segments} segments, the map {map}: {cost:.2?}");
        assert!(cost.written <= 2.8, "{cost:?}");
    }
}

/// The same for a pool with several levels of tables, and the cost of a read with a cold map cache:
/// `cargo test -p gemel-store-sim a_map_on_the_disks -- --ignored --nocapture`. The pool is larger, to fit the map's
/// tables.
#[test]
#[ignore = "takes minutes"]
fn a_map_on_the_disks_costs_little_more() {
    println!(
        "{:>6} {:>8} {:>8} {:>8} {:>8}  reads with 0, 1, 2, more of the map",
        "full", "load", "written", "moved", "maps"
    );
    let mut uniform = 0.0;
    for (percent, is_skewed, max_written) in [(50, false, 1.6), (70, false, 2.5), (70, true, 2.5)] {
        let mut options = with_tree();
        options.tree.cache_bytes = 0;
        let cost = measure(Full::OfUsable(percent), is_skewed, 1200, options);
        let (full, load) = (format!("{percent}%"), if is_skewed { "skewed" } else { "uniform" });
        println!(
            "{full:>6} {load:>8} {:>8.2} {:>8.2} {:>8.2}  {:?}",
            cost.written, cost.moved, cost.checkpoints, cost.reads
        );
        assert!(
            cost.written <= max_written && (!is_skewed || cost.written < uniform),
            "{full}, {load}: {cost:?}"
        );
        assert!(cost.checkpoints <= MAX_MAP_SHARE && cost.reads[3] == 0, "{full}, {load}: {cost:?}");
        uniform = cost.written;
    }
}

/// Memtables are as small a part of the pool as at a site.
fn with_tree() -> StoreOptions {
    let tree = TreeOptions { memtable_statements: 4096, ..TreeOptions::within(64 << 20) };
    StoreOptions { tree, ..StoreOptions::default() }
}

/// The percentage of live data.
#[derive(Clone, Copy)]
enum Full {
    /// Of the usable capacity.
    OfUsable(u64),
    /// Of the raw segment space.
    OfAll(u64),
}

/// Blocks written to segments per block received: in total, moved by the cleaner, and for checkpoints and map tables.
#[derive(Debug)]
struct Cost {
    written: f64,
    moved: f64,
    checkpoints: f64,
    /// Blocks read from the disks per block received.
    read: f64,
    /// How many of the random reads afterwards needed 0, 1, 2 and more extra disk reads.
    reads: [u32; 4],
}

fn measure(full: Full, is_skewed: bool, segments: u64, options: StoreOptions) -> Cost {
    let (Full::OfUsable(percent) | Full::OfAll(percent)) = full;
    let executor = Executor::new(percent);
    let world = executor.world("node");
    let medium = |n| SimulatedMedium::new(&format!("disk{n}"), (1 << 20) + segments * SEGMENT_BYTES, n);
    let media: Vec<_> = (0..4).map(medium).collect();
    let open = |medium| -> Rc<dyn Disk> { SimulatedDisk::open(medium, world.clone()) };
    let disks: Vec<_> = media.iter().map(open).collect();
    let disk_reads = || media.iter().map(|medium| medium.counters().reads).sum::<u64>();
    let run = async {
        let format = FormatOptions {
            segment_bytes: Some(SEGMENT_BYTES),
            overwrite_foreign: false,
            ..FormatOptions::default()
        };
        Array::format(&disks, &format, Uuid([1; 16]), LogKey([2; 16])).await.unwrap();
        let buffers = BufferPool::new(1 << 20);
        let (array, _) = Array::open(disks, world.clone(), buffers, discard()).await.unwrap();
        let (store, _) = Store::open(array, world.clone(), options, discard()).await.unwrap();
        store.use_keyed_checksums([8; 32]).await;
        store.put_volume(VOLUME, Version::default(), b"volume").await.unwrap();
        let geometry = store.array().geometry();
        let all = match full {
            Full::OfUsable(_) => store.usage().capacity_bytes / BLOCK_SIZE as u64,
            Full::OfAll(_) => segments * geometry.data_blocks(geometry.all_slots()),
        };
        let blocks = all * percent / 100;
        let load = Load { store, blocks, is_skewed };
        load.fill().await;
        load.overwrite(3 * load.blocks).await; // until cleaning reaches a steady state
        let read_blocks =
            || media.iter().map(|medium| medium.counters().bytes_read).sum::<u64>() / BLOCK_SIZE as u64;
        let (before, read_before) = (load.counts(), read_blocks());
        load.overwrite(2 * load.blocks).await;
        let after = load.counts();
        let received = after[0] - before[0];
        let read = (read_blocks() - read_before) as f64 / received;
        let share = |index: usize| (after[index] - before[index]) / received;
        world.sleep(Duration::from_secs(10)).await; // until background reads have ended
        let (mut reads, random) = ([0; 4], Random::new(percent));
        for _ in 0..READS {
            let before = disk_reads();
            load.store.read(VOLUME, BlockAddress(random.below(blocks)), 1).await.unwrap();
            reads[(disk_reads() - before - 1).min(3) as usize] += 1;
        }
        Cost { written: share(1) + share(3), moved: share(2), checkpoints: share(3), read, reads }
    };
    executor.block_on(run).unwrap()
}

struct Load {
    store: Store,
    blocks: u64,
    is_skewed: bool,
}

impl Load {
    async fn fill(&self) {
        for first in (0..self.blocks).step_by(64) {
            self.write(0, (first..self.blocks.min(first + 64)).collect()).await;
        }
    }

    /// `count` overwrites, [`DEPTH`] at a time.
    async fn overwrite(&self, count: u64) {
        // Never the same blocks in the same order as before.
        let began = self.store.statistics().written_blocks.get();
        let host = async |host: u64| {
            let random = Random::new(began + host);
            for _ in 0..count / DEPTH {
                self.write(host, vec![self.choose(&random)]).await;
            }
        };
        join_all((1..=DEPTH).map(host)).await;
    }

    /// The next block to overwrite. In a skewed load its number is a multiple of five, four times out of five.
    fn choose(&self, random: &Random) -> u64 {
        if !self.is_skewed {
            return random.below(self.blocks);
        }
        let often = random.below(self.blocks / 5) * 5;
        if random.below(5) > 0 { often } else { often + 1 + random.below(4) }
    }

    async fn write(&self, stamp: u64, addresses: Vec<u64>) {
        let write = |address: u64| {
            let mut data = AlignedBuf::zeroed(BLOCK_SIZE);
            data[..8].copy_from_slice(&stamp.to_le_bytes());
            data[8..16].copy_from_slice(&address.to_le_bytes());
            let data = data.freeze();
            BlockWrite::block(BlockAddress(address), data)
        };
        let sequence = self.store.statistics().written_blocks.get() + 1;
        let version = Version { epoch: 1, sequence };
        self.store.append(VOLUME, version, addresses.into_iter().map(write).collect()).await.unwrap();
    }

    /// Received, written to the log, moved, and written for the map.
    fn counts(&self) -> [f64; 4] {
        let counts = self.store.statistics();
        let maps = counts.checkpoint_blocks.get() + counts.table_blocks.get();
        [counts.written_blocks.get(), counts.log_blocks.get(), counts.moved_blocks.get(), maps]
            .map(|count| count as f64)
    }
}

/// The maximum share of checkpoints and map tables in the writes.
const MAX_MAP_SHARE: f64 = 0.1;
const VOLUME: VolumeId = VolumeId(1);
const DEPTH: u64 = 32;
const READS: u32 = 5000;
const SEGMENTS: u64 = 160;
const SEGMENT_BYTES: u64 = 64 * BLOCK_SIZE as u64;
