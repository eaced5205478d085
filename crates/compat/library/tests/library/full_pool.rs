//! A small pool that is full takes an append that needs no space, also without `prepare`.

use std::cell::Cell;
use std::rc::Rc;

use bytes::Bytes;
use futures::future::join_all;

use gemel_library::array::superblock::{LogKey, Uuid};
use gemel_library::array::{Array, FormatOptions};
use gemel_library::base::buffer::BufferPool;
use gemel_library::base::checksum::Crc32;
use gemel_library::base::event::discard;
use gemel_library::base::units::{BLOCK_SIZE, BlockAddress, Version, VolumeId};
use gemel_library::disk::Disk;
use gemel_library::store::interface::{BlockStore, BlockWrite, StoreError};
use gemel_library::store::{Store, StoreOptions};
use gemel_testkit::disk::SimulatedDisk;
use gemel_testkit::executor::{Executor, World};
use gemel_testkit::medium::SimulatedMedium;

const VOLUME: VolumeId = VolumeId(1);

#[test]
fn overwrites_after_a_restart_are_taken_in_their_order() {
    on_full_pool(async |mut pool| {
        pool.store.close().await;
        pool.store = open(&pool.disks, &pool.world).await;
        let appends = [(7, 2), (900, 3), (7, 4)].map(|(block, byte)| pool.append(data(block, byte)));
        assert_eq!(join_all(appends).await, [Ok(()), Ok(()), Ok(())]);
        assert_eq!((pool.read(7).await, pool.read(900).await), (4, 3));
        assert_eq!(pool.append(data(pool.blocks, 5)).await, Err(StoreError::OutOfSpace));
    });
}

#[test]
fn a_dropped_append_is_written_before_a_flush_ends() {
    on_full_pool(async |mut pool| {
        pool.store.close().await;
        pool.store = open(&pool.disks, &pool.world).await;
        drop(pool.append(data(7, 2)));
        pool.store.flush().await.unwrap();
        assert_eq!(pool.read(7).await, 2);
    });
}

#[test]
fn the_space_of_an_unmapped_block_is_free_at_once() {
    on_full_pool(async |pool| {
        pool.append(BlockWrite::Hole { address: BlockAddress(3), count: 1 }).await.unwrap();
        assert_eq!(pool.append(data(pool.blocks, 2)).await, Ok(()));
        assert_eq!(pool.append(data(3, 2)).await, Err(StoreError::OutOfSpace));
    });
}

struct Pool {
    world: Rc<World>,
    disks: Vec<Rc<dyn Disk>>,
    store: Store,
    blocks: u64,
    sequence: Cell<u64>,
}

impl Pool {
    fn append(&self, write: BlockWrite) -> impl Future<Output = Result<(), StoreError>> + use<> {
        self.append_all(vec![write])
    }

    fn append_all(&self, writes: Vec<BlockWrite>) -> impl Future<Output = Result<(), StoreError>> + use<> {
        self.sequence.set(self.sequence.get() + 1);
        let version = Version { epoch: 1, sequence: self.sequence.get() };
        let append: futures::future::LocalBoxFuture<'static, _> =
            Box::pin(self.store.append(VOLUME, version, writes));
        append
    }

    async fn read(&self, block: u64) -> u8 {
        self.store.read(VOLUME, BlockAddress(block), 1).await.unwrap()[0][0]
    }
}

fn on_full_pool(test: impl AsyncFnOnce(Pool)) {
    let executor = Executor::new(1);
    let world = executor.world("node");
    let disk = |seed| SimulatedDisk::open(&SimulatedMedium::new("disk", 25 << 20, seed), world.clone()) as _;
    let disks: Vec<Rc<dyn Disk>> = (0..2).map(disk).collect();
    let run = async {
        let options = FormatOptions { segment_bytes: Some(1 << 20), ..FormatOptions::default() };
        Array::format(&disks, &options, Uuid([1; 16]), LogKey([2; 16])).await.unwrap();
        let store = open(&disks, &world).await;
        store.put_volume(VOLUME, Version::default(), b"volume").await.unwrap();
        let blocks = store.usage().capacity_bytes / BLOCK_SIZE as u64;
        let pool = Pool { world, disks, store, blocks, sequence: Cell::new(0) };
        for part in Vec::from_iter(0..blocks).chunks(64) {
            pool.append_all(part.iter().map(|block| data(*block, 1)).collect()).await.unwrap();
        }
        test(pool).await;
    };
    executor.block_on(run).unwrap();
}

async fn open(disks: &[Rc<dyn Disk>], world: &Rc<World>) -> Store {
    let (array, _) = Array::open(disks.to_vec(), world.clone(), BufferPool::new(0), discard()).await.unwrap();
    Store::open(array, world.clone(), StoreOptions::default(), discard()).await.unwrap().0
}

fn data(block: u64, byte: u8) -> BlockWrite {
    let data = Bytes::from(vec![byte; BLOCK_SIZE]);
    BlockWrite::Data { address: BlockAddress(block), checksum: Crc32::of(&data), data }
}
