//! Read errors are counted only against a disk that was read.

use gemel_array::superblock::Uuid;
use gemel_array::{Array, Slot};
use gemel_base::units::VolumeId;
use gemel_store_api::pool::RebuildPriority;
use gemel_testkit::disk::SimulatedDisk;
use gemel_testkit::medium::SimulatedMedium;

use super::pool::{Pool, options_with_tree};

#[test]
fn a_failed_disk_and_its_replacement_count_no_read_errors() {
    let mut options = options_with_tree();
    options.tree.cache_bytes = 0;
    let errors = |array: &Array| array.status().iter().map(|disk| disk.read_errors).collect::<Vec<_>>();
    for slot in (0..4).map(Slot) {
        let pool = Pool::new(4, 32, 200, options.clone());
        pool.write(VolumeId(1), 0..4000).unwrap();
        pool.block_on(pool.store.merge_map()).unwrap();
        let array = pool.store.array();
        pool.block_on(array.fail(slot, "on request")).unwrap();
        pool.read(0..4000);
        for (segment, _) in pool.store.segments() {
            assert_eq!(pool.block_on(pool.store.scrub_segment(segment)).unwrap().found, 0);
        }
        assert_eq!(errors(array), [0; 4]);

        pool.store.set_rebuild_priority(RebuildPriority::Low);
        let new = SimulatedMedium::new("new", pool.media[0].size_bytes(), 9);
        let new = SimulatedDisk::open(&new, pool.world.clone());
        pool.block_on(array.replace(slot, new, Uuid([9; 16]), false)).unwrap();
        pool.read(0..4000);
        assert_eq!(errors(array), [0; 4]);
    }
}
