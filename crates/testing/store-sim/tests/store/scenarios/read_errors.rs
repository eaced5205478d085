//! Read errors are counted only against a disk that was read.

use super::pool::Pool;
use super::*;

#[test]
fn a_failed_disk_and_its_replacement_count_no_read_errors() {
    let errors = |array: &Array| array.status().iter().map(|disk| disk.read_errors).collect::<Vec<_>>();
    for slot in (0..4).map(Slot) {
        let pool = Pool::new(200, |rig| rig.options.tree.cache_bytes = 0);
        let read_all =
            || (0..4000).for_each(|address| assert_eq!(pool.rig.read_round(&pool.store, address), Ok(1)));
        pool.write(VOLUME, 0..4000).unwrap();
        pool.rig.block_on(pool.store.merge_map()).unwrap();
        let array = pool.store.array();
        pool.rig.block_on(array.remove_disk(slot, "on request")).unwrap();
        read_all();
        for (segment, _) in pool.store.segments() {
            assert_eq!(pool.rig.block_on(pool.store.scrub_segment(segment)).unwrap().found, 0);
        }
        assert_eq!(errors(array), [0; 4]);

        pool.store.set_rebuild_priority(RebuildPriority::Low);
        let new = SimulatedMedium::new("new", pool.rig.media[0].size_bytes(), 9);
        let new = SimulatedDisk::open(&new, pool.world());
        pool.rig.block_on(array.replace(slot, new, Uuid([9; 16]), false)).unwrap();
        read_all();
        assert_eq!(errors(array), [0; 4]);
    }
}
