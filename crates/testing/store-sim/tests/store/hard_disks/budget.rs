//! Hosts beside a scrub, compression and restriping, on hard disks and on flash.

use std::cell::Cell;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::select;
use gemel_array::superblock::Uuid;
use gemel_array::{NewDisks, Tier};
use gemel_base::buffer::AlignedBuf;
use gemel_base::runtime::{Instant, Runtime};
use gemel_disk::{Disk, DiskFuture, DiskProperties};
use gemel_store_api::outlook::Compression;
use gemel_testkit::disk::SimulatedDisk;
use gemel_testkit::executor::World;
use gemel_testkit::medium::SimulatedMedium;
use gemel_testkit::random::Random;

use super::{Pool, SMALL, Shape, VOLUME, on_pool};

#[test]
fn hosts_keep_their_speed_and_all_tasks_advance_on_hard_disks() {
    for write_percent in [0, 30] {
        beside_all_tasks(SHAPE, write_percent);
    }
}

#[test]
fn hosts_keep_their_speed_and_all_tasks_advance_on_flash() {
    for write_percent in [0, 30] {
        beside_all_tasks(Shape { has_spindles: false, is_limited: true, ..SHAPE }, write_percent);
    }
}

fn beside_all_tasks(shape: Shape, write_percent: u64) {
    on_pool(shape, async |pool| {
        let command =
            async |random: &Random| match (random.below(100) < write_percent, random.below(pool.blocks)) {
                (true, address) => pool.write(address, 1).await,
                (false, address) => pool.read(address, 1).await,
            };
        let (store, alone) = (&pool.store, pool.rate(16, command).await);
        let disks = vec![(shape.open(&shape.medium(8), &pool.world), Uuid([8; 16]))];
        store
            .expand(
                NewDisks { tier: Tier::Capacity, disks, overwrite_foreign: false, unused_bytes: 0 },
                false,
            )
            .await
            .unwrap();
        store.set_compression(VOLUME, Compression::On);
        store.begin_compressing();
        let measure = async {
            let (before, mut slowdown) = (steps(pool), 0.0);
            for _ in 0..ROUNDS {
                slowdown += alone / pool.rate(16, command).await;
            }
            let after = steps(pool);
            assert!((0..2).all(|task| after[task] > before[task] + 1), "from {before:?} to {after:?}");
            // The ninth disk must not make up for the loss.
            let kept = f64::from(ROUNDS) / slowdown * 8.0 / 9.0;
            println!("{write_percent} % writes: {kept:.2} of {alone:.0} IOPS, steps {after:?}");
            assert!(kept >= 0.7);
        };
        let scrub = async {
            for (segment, _) in store.segments().into_iter().cycle() {
                store.scrub_in_turn(segment).await.unwrap();
            }
        };
        select(pin!(measure), pin!(scrub)).await;
        let is_due = || [store.restripe_progress().is_some(), store.compression().is_sweeping];
        assert_eq!(is_due(), [true; 2], "a task ended during the measurement");
        store.set_compression(VOLUME, Compression::Never);
        store.merge_map().await.unwrap();
        // One step compresses at most a segment.
        assert!(store.compression().saved_bytes > 8 * shape.segment_bytes, "{:?}", store.compression());
    });
}

/// The progress of the scrub and of restriping.
fn steps(pool: &Pool) -> [u64; 2] {
    [pool.store.statistics().scrubbed_blocks.get(), pool.store.statistics().cleaned_segments.get()]
}

/// An SSD that does 5,000 operations or 400 MB a second.
pub(super) struct LimitedFlash {
    disk: Rc<SimulatedDisk>,
    world: Rc<World>,
    free_at: Cell<Instant>,
}

impl LimitedFlash {
    pub(super) fn open(medium: &Rc<SimulatedMedium>, world: &Rc<World>) -> Rc<Self> {
        Rc::new(Self {
            disk: SimulatedDisk::open(medium, world.clone()),
            world: world.clone(),
            free_at: Cell::default(),
        })
    }

    fn queued<T: 'static>(&self, bytes: usize, operation: DiskFuture<T>) -> DiskFuture<T> {
        let now = self.world.now();
        let wait = self.free_at.get().since(now) + Duration::from_nanos(200_000 + bytes as u64 * 5 / 2);
        self.free_at.set(Instant(now.0 + wait.as_nanos() as u64));
        let served = self.world.sleep(wait);
        Box::pin(async move {
            served.await;
            operation.await
        })
    }
}

impl Disk for LimitedFlash {
    fn properties(&self) -> &DiskProperties {
        self.disk.properties()
    }

    fn read(&self, offset: u64, buffer: AlignedBuf) -> DiskFuture<AlignedBuf> {
        self.queued(buffer.len(), self.disk.read(offset, buffer))
    }

    fn write(&self, offset: u64, data: Vec<Bytes>) -> DiskFuture<()> {
        self.queued(data.iter().map(Bytes::len).sum(), self.disk.write(offset, data))
    }

    fn flush(&self) -> DiskFuture<()> {
        self.disk.flush()
    }

    fn discard(&self, offset: u64, length: u64) -> DiskFuture<()> {
        self.disk.discard(offset, length)
    }
}

const SHAPE: Shape = Shape { segment_bytes: 512 << 10, blocks: 1 << 15, ..SMALL };
const ROUNDS: u32 = 2;
