//! The released array, superblock and format switches, on simulated disks.

use std::rc::Rc;

use gemel_library::array::superblock::{EXPANSION_FORMAT, LogKey, MIN_FORMAT, Superblock, Uuid};
use gemel_library::array::{Array, FormatOptions, Slot, is_older_copy, read_superblock};
use gemel_library::base::buffer::BufferPool;
use gemel_library::base::event::discard;
use gemel_library::base::units::{Version, VolumeId};
use gemel_library::disk::Disk;
use gemel_library::store::{Store, StoreOptions};
use gemel_testkit::disk::SimulatedDisk;
use gemel_testkit::executor::{Executor, World};
use gemel_testkit::medium::SimulatedMedium;

async fn formatted(world: &Rc<World>) -> (Array, Vec<Rc<dyn Disk>>) {
    let disk = |_| SimulatedDisk::open(&SimulatedMedium::new("disk", 8 << 20, 1), world.clone()) as _;
    let disks: Vec<Rc<dyn Disk>> = (0..6).map(disk).collect();
    let options = FormatOptions { segment_bytes: Some(64 << 10), overwrite_foreign: false, unused_bytes: 0 };
    Array::format(&disks, &options, Uuid([1; 16]), LogKey([2; 16])).await.unwrap();
    (Array::open(disks.clone(), world.clone(), BufferPool::new(0), discard()).await.unwrap().0, disks)
}

#[test]
fn the_superblock_shows_an_exclusion_and_then_a_rebuild() {
    let executor = Executor::new(1);
    let test = async {
        let (array, disks) = formatted(&executor.world("node")).await;
        let read = async || read_superblock(&disks[0]).await.unwrap().unwrap().0;
        array.fail(Slot(1), "test").await.unwrap();
        let degraded = read().await;
        assert_eq!(degraded.record.exclusion.as_ref().unwrap().slot, Slot(1));
        array.replace(Slot(1), disks[1].clone(), Uuid([9; 16]), false).await.unwrap();
        array.commit(vec![1]).await.unwrap();
        let rebuilding = read().await;
        assert_eq!(
            (rebuilding.record.rebuild.unwrap().slot, array.rebuilding_disk()),
            (Slot(1), Some(Uuid([9; 16])))
        );
        assert!(is_older_copy(&degraded, &rebuilding.record));
        for superblock in [degraded, rebuilding] {
            assert_eq!(Superblock::decode(&superblock.encode()), Ok(superblock));
        }
    };
    executor.block_on(test).unwrap();
}

#[test]
fn a_pool_keeps_the_oldest_format_until_narrow_stripes_are_allowed() {
    let executor = Executor::new(1);
    let test = async {
        let world = executor.world("node");
        let options = StoreOptions { has_narrow_stripes: false, ..StoreOptions::default() };
        let (store, _) = Store::open(formatted(&world).await.0, world, options, discard()).await.unwrap();
        for (volumes, format) in [(1..4, MIN_FORMAT), (4..7, EXPANSION_FORMAT)] {
            for volume in volumes {
                store.put_volume(VolumeId(volume), Version::default(), b"volume").await.unwrap();
            }
            assert_eq!(store.array().format_version(), format);
            store.allow_narrow_stripes(true);
        }
    };
    executor.block_on(test).unwrap();
}
