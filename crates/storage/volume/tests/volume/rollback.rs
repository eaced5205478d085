//! Rollbacks on a real store, because the in-memory store does not implement them.

use bytes::Bytes;
use gemel_array::superblock::{LogKey, Uuid};
use gemel_array::{Array, FormatOptions};
use gemel_base::event::discard;
use gemel_base::runtime::Runtime;
use gemel_base::units::Version;
use gemel_disk::Disk;
use gemel_store::{Store, StoreOptions};
use gemel_testkit::disk::SimulatedDisk;
use gemel_testkit::medium::SimulatedMedium;

use super::*;

const VOLUME: VolumeId = VolumeId(5);
/// 1 GiB: more than a rollback writes as one hole.
const BLOCKS: u64 = 1 << 18;

#[test]
fn a_large_hole_is_rolled_back_in_few_appends_without_losing_data() {
    let executor = Executor::new(1);
    let world = executor.world("node");
    let block = |value: u8| vec![Bytes::from(vec![value; 4096])];
    let record = |name: &str, id| SnapshotRecord {
        id,
        name: name.to_owned(),
        taken_unix_ms: id,
        protected_until_unix_ms: None,
        kind: SnapshotKind::Manual,
        group: None,
    };
    let work = async {
        let store = Rc::new(store_with_tree(&world).await);
        let geometry = DeviceGeometry { logical_block_bytes: 4096, block_count: BLOCKS };
        let volume = Volume::open(
            VolumeParameters { id: VOLUME, epoch: 1, next_sequence: 1, geometry },
            VolumeServices { store: store.clone(), runtime: world.clone(), pool: BufferPool::new(1 << 20) },
        );
        let kept = [3, 5000, BLOCKS - 1];
        for address in kept {
            volume.write(address, block(1)).await.unwrap();
        }
        let to = volume.take_snapshot(&record("good", 1)).await.unwrap();
        volume.unmap(0, BLOCKS).await.unwrap();
        volume.write(9000, block(2)).await.unwrap();
        let mark = volume.roll_back(to, &record("before", 2)).await.unwrap();
        volume.write(20_000, block(3)).await.unwrap();
        while volume.rollback().unwrap().is_some() {
            world.sleep(Duration::from_millis(1)).await;
        }
        let appends = volume.latest_version().sequence - mark.sequence;
        assert!(appends < 30, "{appends}, where pieces of 256 KiB would be 4096");
        let expected = kept.map(|address| (address, 1)).into_iter().chain([(9000, 0), (20_000, 3)]);
        for (address, value) in expected {
            let read = volume.read(address, 1).await.unwrap().concat();
            assert!(read.iter().all(|byte| *byte == value), "block {address} is not {value}");
        }
    };
    executor.block_on(work).unwrap();
}

/// A store with an on-disk map, which records holes even over blocks that were never written.
async fn store_with_tree(world: &Rc<World>) -> Store {
    let disk =
        |n| -> Rc<dyn Disk> { SimulatedDisk::open(&SimulatedMedium::new("disk", 1 << 30, n), world.clone()) };
    let disks: Vec<_> = (0..3).map(disk).collect();
    Array::format(&disks, &FormatOptions::default(), Uuid([1; 16]), LogKey([2; 16])).await.unwrap();
    let (array, _) = Array::open(disks, world.clone(), BufferPool::new(1 << 20), discard()).await.unwrap();
    let options = StoreOptions { map_memory_bytes: 0, ..StoreOptions::default() };
    let (store, _) = Store::open(array, world.clone(), options, discard()).await.unwrap();
    store.put_volume(VOLUME, Version::default(), b"volume").await.unwrap();
    store
}
