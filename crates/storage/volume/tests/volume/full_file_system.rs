//! A real store whose disks are files in a file system that is full.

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
use gemel_volume::device::DeviceError;

use super::*;

#[test]
fn a_refused_write_costs_no_snapshots() {
    let executor = Executor::new(1);
    let (world, id) = (executor.world("node"), VolumeId(5));
    let media = [0, 1, 2].map(|seed| SimulatedMedium::new("disk", 1 << 30, seed));
    let work = async {
        let disk = |medium| -> Rc<dyn Disk> { SimulatedDisk::open(medium, world.clone()) };
        let (disks, pool) = (Vec::from_iter(media.iter().map(disk)), BufferPool::new(1 << 20));
        Array::format(&disks, &FormatOptions::default(), Uuid([1; 16]), LogKey([2; 16])).await.unwrap();
        let (array, _) = Array::open(disks, world.clone(), pool.clone(), discard()).await.unwrap();
        let (store, _) = Store::open(array, world.clone(), StoreOptions::default(), discard()).await.unwrap();
        store.put_volume(id, Version::default(), b"volume").await.unwrap();
        let geometry = DeviceGeometry { logical_block_bytes: 4096, block_count: 1024 };
        let volume = Volume::open(
            VolumeParameters { id, epoch: 1, next_sequence: 1, geometry },
            VolumeServices { store: Rc::new(store), runtime: world.clone(), pool },
        );
        let write = |address| volume.write(address, vec![Bytes::from(vec![1; 64 * 4096])]);
        // Replication polls so, and a retention window takes the other flag.
        assert!(!volume.poll_starved());

        media.iter().for_each(|medium| medium.limit_space(Some(0)));
        let refused = async {
            world.sleep(Duration::from_secs(1)).await;
            assert_eq!(write(100).await, Err(DeviceError::OutOfSpace));
            media.iter().for_each(|medium| medium.limit_space(None));
        };
        assert_eq!(futures::join!(write(0), refused).0, Ok(()), "it has waited");
        assert_eq!((volume.take_want_of_space(), volume.poll_starved()), (false, false));
    };
    executor.block_on(work).unwrap();
}
