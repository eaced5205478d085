//! The store on eight modelled 15,000 rpm disks, with and without two SSDs. Time is virtual, so the figures are exact.
//! `cargo test -p gemel-store-sim hard_disks -- --include-ignored --nocapture` prints the table of docs/benchmarks.md.

mod budget;

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use futures::future::{join, join_all};
use gemel_array::superblock::{LogKey, Uuid};
use gemel_array::{Array, FormatOptions, NewDisks, SegmentIndex, Slot, Tier};
use gemel_base::buffer::{AlignedBuf, BufferPool};
use gemel_base::event::discard;
use gemel_base::runtime::Runtime;
use gemel_base::units::{BLOCK_SIZE, BlockAddress, Version, VolumeId};
use gemel_disk::Disk;
use gemel_store::map::lsm::TreeOptions;
use gemel_store::{IdleThreshold, Store, StoreOptions};
use gemel_store_api::pool::TierPolicy;
use gemel_store_api::{BlockStore, BlockWrite};
use gemel_store_sim::RemoveDisk;
use gemel_testkit::disk::SimulatedDisk;
use gemel_testkit::executor::{Executor, World};
use gemel_testkit::medium::SimulatedMedium;
use gemel_testkit::random::Random;
use gemel_testkit::spindle::Spindle;

#[test]
#[ignore = "takes 3 GiB of memory"]
fn the_figures_meet_their_goals() {
    let executor = Executor::new(1);
    let figure = |name: &str, value: f64, base: f64, goal: f64| {
        println!("{name:<58} {value:>8.0} {:>6.2} (goal {goal})", value / base);
        value / base >= goal
    };
    let run = async {
        let flash = Pool::new(&executor, Shape { blocks: 4096, has_spindles: false, ..LARGE }).await;
        let all_flash = flash.rate(1, async |random| flash.write(random.below(flash.blocks), 1).await).await;
        let pool = Pool::new(&executor, LARGE).await;
        let read = async |random: &Random| pool.read(random.below(pool.blocks), 1).await;
        let write = async |random: &Random| pool.write(random.below(pool.blocks), 1).await;
        // 70 % reads of 8 KiB, nine tenths of them on an eighth of the volume.
        let mix = async |random: &Random| {
            let address =
                random.below(if random.below(10) > 0 { pool.blocks / 8 } else { pool.blocks }) / 2 * 2;
            if random.below(10) < 7 { pool.read(address, 2).await } else { pool.write(address, 2).await }
        };
        let mut met = vec![
            figure("4 KiB random reads, depth 32", pool.rate(32, read).await, 1440.0, 0.5),
            figure("1 MiB sequential reads, depth 8, MB/s", pool.scan(256, 8).await, 1260.0, 0.5),
            figure("1 MiB sequential reads, depth 1, MB/s", pool.scan(256, 1).await, 1260.0, 0.5),
            figure("64 KiB sequential reads, depth 1, MB/s", pool.scan(16, 1).await, 180.0, 0.7),
            figure("4 KiB random writes, depth 1", pool.rate(1, write).await, 200.0, 1.0),
        ];
        let alone = pool.rate(32, mix).await;
        figure("70/30 mix, depth 32", alone, alone, 1.0);
        pool.add_flash(LARGE.blocks / 4).await;
        met.push(figure("with flash: 4 KiB random reads, depth 32", pool.rate(32, read).await, 1440.0, 0.85));
        met.push(figure(
            "with flash: 4 KiB random writes, depth 1, to all flash",
            pool.rate(1, write).await,
            all_flash,
            0.8,
        ));
        // Until the fast tier is warm, and has been filled by writes more than once.
        for _ in 0..40 {
            pool.rate(32, mix).await;
        }
        let mut rates = Vec::new();
        for _ in 0..10 {
            rates.push(pool.rate(32, mix).await);
        }
        let mean = rates.len() as f64 / rates.iter().map(|rate| 1.0 / rate).sum::<f64>();
        met.push(figure("with flash: 70/30 mix, to hard disks alone", mean, alone, 5.0));
        println!("{:?}", pool.store.fast_tier().unwrap());
        met
    };
    assert!(executor.block_on(run).unwrap().into_iter().all(|is_met| is_met));
}

#[test]
#[ignore = "takes 3 GiB of memory"]
fn a_scan_after_random_overwrites_beats_random_reads() {
    on_pool(LARGE, async |pool| {
        for _ in 0..12 {
            pool.rate(32, async |random| pool.write(random.below(pool.blocks) / 2 * 2, 2).await).await;
        }
        let rate = pool.scan(256, 8).await;
        println!("1 MiB sequential reads after 48,000 random writes of 8 KiB, depth 8: {rate:.0} MB/s");
        assert!(rate > 48.0);
    });
}

#[test]
fn a_scan_of_scattered_blocks_does_not_starve_other_hosts() {
    (1..=4).for_each(scan_beside_another_host);
}

fn scan_beside_another_host(seed: u64) {
    on_pool(SMALL, async |pool| {
        pool.rate(32, async |random| pool.write(random.below(pool.blocks), 1).await).await;
        let (is_scanning, random, mut waits) = (Cell::new(true), Random::new(seed), Vec::new());
        let command = async |address, count| pool.read(address, count).await;
        let scan = async {
            pool.in_sequence(256, 8, command).await;
            is_scanning.set(false);
        };
        let other = async {
            while is_scanning.get() {
                let began = pool.world.now();
                pool.read(random.below(pool.blocks), 1).await;
                waits.push(pool.world.now().since(began));
            }
        };
        futures::future::join(scan, other).await;
        let longest = waits.iter().max().unwrap();
        assert!(waits.len() > 10 && *longest < Duration::from_millis(50), "{waits:?}");
    });
}

#[test]
fn read_ahead_joins_the_neighbours_among_scattered_blocks() {
    on_pool(SMALL, async |pool| {
        pool.rate(32, async |random| pool.write(random.below(pool.blocks), 1).await).await;
        let before = pool.disk_reads();
        pool.scan(64, 1).await;
        // Without it, each overwritten block and each run between two of them takes a read.
        assert!(pool.disk_reads() - before < COMMANDS, "{}", pool.disk_reads() - before);
    });
}

#[test]
fn hard_disks_are_distinguished_from_flash() {
    for has_spindles in [true, false] {
        on_pool(Shape { blocks: 0, has_spindles, ..SMALL }, async |pool| {
            assert_eq!(pool.store.has_hard_disks(), has_spindles);
        });
    }
}

#[test]
fn read_ahead_takes_few_disk_reads_and_never_returns_old_data() {
    on_pool(SMALL, async |pool| {
        let before = pool.disk_reads();
        assert!(pool.scan(16, 1).await > 126.0);
        assert!(pool.disk_reads() - before < pool.blocks / 16 / 2, "{}", pool.disk_reads() - before);
        for address in (0..2048).step_by(16) {
            // The blocks just ahead have been fetched already.
            pool.write(address + 40, 3).await;
            pool.read(address, 16).await;
        }
    });
}

#[test]
fn a_lone_write_goes_to_three_disks_and_survives_the_loss_of_any() {
    for lost in 0..8 {
        on_pool(Shape { blocks: 64, ..SMALL }, async |pool| {
            pool.write(0, 1).await;
            let written = || pool.store.array().counters().written_bytes.get();
            let before = written();
            for address in 0..64 {
                pool.write(address, 1).await;
            }
            assert_eq!(written() - before, 64 * 3 * BLOCK_SIZE as u64);
            pool.store.array().remove_disk(Slot(lost), "pulled").await.unwrap();
            pool.read(0, 64).await;
        });
    }
}

#[test]
fn lone_writes_are_read_around_a_hung_disk() {
    on_pool(Shape { blocks: 64, ..SMALL }, async |pool| {
        for address in 0..64 {
            pool.write(address, 1).await;
        }
        pool.world.sleep(Duration::from_secs(1)).await;
        let began = pool.world.now();
        pool.media[3].stall_until(gemel_base::runtime::Instant(began.0 + 60_000_000_000));
        pool.read(0, 64).await;
        assert!(pool.world.now().since(began) < Duration::from_secs(2));
    });
}

#[test]
fn a_scrub_yields_to_hosts() {
    on_pool(SMALL, async |pool| {
        let read = async |random: &Random| pool.read(random.below(pool.blocks), 1).await;
        let (alone, is_done) = (pool.rate(32, read).await, Cell::new(false));
        let scrub = async {
            for segment in (0..8).cycle().take_while(|_| !is_done.get()) {
                pool.store.scrub_in_turn(SegmentIndex(segment)).await.unwrap();
            }
        };
        let measure = async { (pool.rate(32, read).await, is_done.set(true)).0 };
        let (beside, ()) = join(measure, scrub).await;
        assert!(beside > 0.7 * alone, "{beside} of {alone}");
    });
}

#[test]
fn defragmentation_gets_a_turn_while_hosts_never_pause() {
    let idle = IdleThreshold { look: Duration::from_millis(200), looks: 2, most_blocks: 0 };
    on_pool(Shape { blocks: 2048, defragment: Some(idle), ..SMALL }, async |pool| {
        let random = Random::new(1);
        let mut scattered: Vec<u64> = (0..1024).collect();
        random.shuffle(&mut scattered);
        let mut addresses = scattered.into_iter().chain(std::iter::repeat(2000));
        while pool.store.statistics().moved_blocks.get() == 0 {
            pool.write(addresses.next().unwrap(), 1).await;
            assert!(pool.world.now().0 < 60_000_000_000, "nothing was moved");
        }
        pool.world.sleep(Duration::from_millis(100)).await;
        let before = pool.disk_reads();
        pool.read(0, 1024).await;
        assert!(pool.disk_reads() - before < 40, "{}", pool.disk_reads() - before);
    });
}

#[test]
fn what_is_read_often_comes_from_flash_and_a_scan_does_not_displace_it() {
    on_pool(SMALL, async |pool| {
        pool.add_flash(8192).await;
        let hot = async |random: &Random| pool.read(random.below(2048), 1).await;
        pool.rate(8, hot).await;
        pool.scan(16, 1).await;
        let before = pool.store.fast_tier().unwrap();
        pool.rate(8, hot).await;
        let after = pool.store.fast_tier().unwrap();
        assert_eq!(after.capacity_read_bytes, before.capacity_read_bytes);
        assert_eq!(after.promoted_bytes, 2048 * BLOCK_SIZE as u64);
    });
}

#[test]
fn a_volume_follows_its_tier_policy() {
    on_pool(Shape { blocks: 2048, ..SMALL }, async |pool| {
        pool.add_flash(8192).await;
        let share_on_flash = async || {
            let before = pool.store.fast_tier().unwrap().fast_read_bytes;
            pool.read(0, pool.blocks).await;
            (pool.store.fast_tier().unwrap().fast_read_bytes - before) / BLOCK_SIZE as u64
        };
        for (policy, expected) in [(TierPolicy::Fast, pool.blocks), (TierPolicy::Capacity, 0)] {
            pool.store.set_tier_policy(VOLUME, policy);
            pool.world.sleep(Duration::from_secs(5)).await;
            assert_eq!(share_on_flash().await, expected, "{policy:?}");
            pool.write(100, 300).await;
            assert_eq!(share_on_flash().await, expected, "{policy:?}, after a write");
        }
    });
}

#[test]
fn writes_outlast_a_fast_tier_that_fills_up_and_then_loses_both_disks() {
    on_pool(SMALL, async |pool| {
        pool.add_flash(4096).await;
        let rewrite = async || {
            for address in (0..pool.blocks).step_by(256) {
                pool.write(address, 256).await;
            }
        };
        rewrite().await;
        let array = pool.store.array();
        array.remove_disk(Slot(8), "pulled").await.unwrap();
        assert!(array.remove_disk(Slot(9), "pulled").await.is_err(), "it holds the only copy of some data");
        pool.world.sleep(Duration::from_secs(10)).await;
        array.remove_disk(Slot(9), "pulled").await.unwrap();
        array.remove_disk(Slot(0), "pulled").await.unwrap();
        pool.scan(256, 1).await;
        rewrite().await;
        assert!(!pool.store.fast_tier().unwrap().is_writable);
    });
}

#[derive(Clone, Copy)]
struct Shape {
    segment_bytes: u64,
    /// The size of the volume.
    blocks: u64,
    has_spindles: bool,
    /// Whether flash has a limited speed, for which operations compete.
    is_limited: bool,
    defragment: Option<IdleThreshold>,
}

impl Shape {
    fn medium(self, number: u64) -> Rc<SimulatedMedium> {
        SimulatedMedium::new(&format!("disk{number}"), (1 << 20) + 160 * self.segment_bytes, number)
    }

    fn open(self, medium: &Rc<SimulatedMedium>, world: &Rc<World>) -> Rc<dyn Disk> {
        // The volume spans as much of each disk as 75 % of a large pool's capacity does.
        let stroke_bytes = (self.blocks.max(1 << 14) * BLOCK_SIZE as u64 / 7) * 1000 / 585;
        match self.has_spindles {
            true => SimulatedDisk::open_hard_disk(medium, world.clone(), Spindle::new(stroke_bytes)),
            false if self.is_limited => budget::LimitedFlash::open(medium, world),
            false => SimulatedDisk::open(medium, world.clone()),
        }
    }
}

/// The segments of a real pool of eight disks, and a volume of 1.5 GiB.
const LARGE: Shape = Shape {
    segment_bytes: 6 << 20,
    blocks: 3 << 17,
    has_spindles: true,
    is_limited: false,
    defragment: None,
};
const SMALL: Shape = Shape { segment_bytes: 1 << 20, blocks: 1 << 14, ..LARGE };

fn on_pool(shape: Shape, test: impl AsyncFnOnce(&Pool)) {
    let executor = Executor::new(1);
    executor.block_on(async { test(&Pool::new(&executor, shape).await).await }).unwrap();
}

/// A pool with one volume that has been written in sequence.
struct Pool {
    store: Store,
    world: Rc<World>,
    media: Vec<Rc<SimulatedMedium>>,
    blocks: u64,
    segment_bytes: u64,
    /// By block: the number of its newest acknowledged write.
    stamps: Vec<Cell<u64>>,
    writes: Cell<u64>,
}

impl Pool {
    async fn new(executor: &Executor, shape: Shape) -> Self {
        let Shape { segment_bytes, blocks, defragment, .. } = shape;
        let world = executor.world("node");
        let media: Vec<_> = (0..8).map(|number| shape.medium(number)).collect();
        let disks: Vec<_> = media.iter().map(|medium| shape.open(medium, &world)).collect();
        let format = FormatOptions { segment_bytes: Some(segment_bytes), ..FormatOptions::default() };
        Array::format(&disks, &format, Uuid([1; 16]), LogKey([2; 16])).await.unwrap();
        let (array, _) =
            Array::open(disks, world.clone(), BufferPool::new(64 << 20), discard()).await.unwrap();
        // The cache holds the indexes and about a twentieth of the map.
        let tree = TreeOptions { cache_bytes: 400 << 10, ..TreeOptions::within(1 << 20) };
        let has_hard_disks = array.measure_hard_disks().await;
        let options =
            StoreOptions { map_memory_bytes: 0, tree, has_hard_disks, defragment, ..StoreOptions::default() };
        let (store, _) = Store::open(array, world.clone(), options, discard()).await.unwrap();
        store.use_keyed_checksums([8; 32]).await;
        store.put_volume(VOLUME, Version::default(), b"volume").await.unwrap();
        let stamps = vec![Cell::new(0); blocks as usize];
        let pool = Self { store, world, media, blocks, segment_bytes, stamps, writes: Cell::new(0) };
        pool.in_sequence(256, 8, async |address, count| pool.write(address, count).await).await;
        pool.store.merge_map().await.unwrap();
        pool
    }

    /// Adds two SSDs that hold `blocks` blocks, and waits until the map is on them.
    async fn add_flash(&self, blocks: u64) {
        let bytes = (1 << 20) + (blocks * BLOCK_SIZE as u64).max(16 * self.segment_bytes);
        let disk = |n: u8| -> (Rc<dyn Disk>, _) {
            let medium = SimulatedMedium::new(&format!("ssd{n}"), bytes, n.into());
            (SimulatedDisk::open(&medium, self.world.clone()), Uuid([n; 16]))
        };
        let disks = vec![disk(8), disk(9)];
        self.store
            .expand(NewDisks { tier: Tier::Fast, disks, overwrite_foreign: false, unused_bytes: 0 }, false)
            .await
            .unwrap();
        self.world.sleep(Duration::from_secs(5)).await;
    }

    async fn write(&self, first: u64, count: u64) {
        let sequence = self.writes.replace(self.writes.get() + 1) + 1;
        let write = |address: u64| {
            let mut data = AlignedBuf::zeroed(BLOCK_SIZE);
            data[..16].copy_from_slice(&[sequence, address].map(u64::to_le_bytes).concat());
            let data = data.freeze();
            BlockWrite::block(BlockAddress(address), data)
        };
        let writes = (first..first + count).map(write).collect();
        self.store.append(VOLUME, Version { epoch: 1, sequence }, writes).await.unwrap();
        self.stamps[first as usize..][..count as usize]
            .iter()
            .for_each(|stamp| stamp.set(stamp.get().max(sequence)));
    }

    /// Reads blocks, and checks that none is older than its last acknowledged write.
    async fn read(&self, first: u64, count: u64) {
        let floors: Vec<u64> =
            self.stamps[first as usize..][..count as usize].iter().map(Cell::get).collect();
        let pieces = self.store.read(VOLUME, BlockAddress(first), count).await.unwrap();
        for ((block, floor), address) in
            pieces.iter().flat_map(|piece| piece.chunks(BLOCK_SIZE)).zip(floors).zip(first..)
        {
            let number = |at: usize| u64::from_le_bytes(block[at..at + 8].try_into().unwrap());
            assert!(number(0) >= floor && number(8) == address, "block {address}");
        }
    }

    async fn in_sequence(&self, size: u64, depth: u64, command: impl AsyncFn(u64, u64)) {
        let next = Cell::new(0);
        let host = async |_| {
            while next.get() < self.blocks {
                let first = next.replace(next.get() + size);
                command(first, size.min(self.blocks - first)).await;
            }
        };
        join_all((0..depth).map(host)).await;
    }

    /// Reads the volume in commands of `size` blocks. Returns MB/s.
    async fn scan(&self, size: u64, depth: u64) -> f64 {
        let began = self.world.now();
        self.in_sequence(size, depth, async |address, count| self.read(address, count).await).await;
        (self.blocks * BLOCK_SIZE as u64) as f64 / 1e6 / self.world.now().since(began).as_secs_f64()
    }

    /// Commands per second, `depth` at a time.
    async fn rate(&self, depth: u64, command: impl AsyncFn(&Random)) -> f64 {
        let (began, left) = (self.world.now(), Cell::new(COMMANDS));
        let host = async |host: u64| {
            let random = Random::new(began.0 + host);
            while left.get() > 0 {
                left.set(left.get() - 1);
                command(&random).await;
                // The time that a command and its response take on the network.
                self.world.sleep(Duration::from_micros(100)).await;
            }
        };
        join_all((0..depth).map(host)).await;
        COMMANDS as f64 / self.world.now().since(began).as_secs_f64()
    }

    fn disk_reads(&self) -> u64 {
        self.media.iter().map(|medium| medium.counters().reads).sum()
    }
}

const VOLUME: VolumeId = VolumeId(1);
const COMMANDS: u64 = 4000;
