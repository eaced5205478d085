//! Unreadable blocks are known, with the views that show them, for as long as they are unreadable.

use bytes::Bytes;

use gemel_array::Location;
use gemel_base::units::{BLOCK_SIZE, BlockAddress, Version, VolumeId};
use gemel_format::block::Block;
use gemel_map::Lineage;
use gemel_store_api::{BlockStore, BlockWrite};

use super::pool::{Pool, VOLUME, options_with_tree};
use crate::base::options::StoreOptions;
use crate::services::relocation::{self, LookupTime};

const LOST: u64 = 20;
const CLONE: VolumeId = VolumeId(3);

#[test]
fn a_block_is_known_through_restarts_and_cleaning_until_no_view_shows_it() {
    for options in [StoreOptions::default(), options_with_tree()] {
        let mut pool = Pool::new(4, 32, 200, options);
        let snapshot = |pool: &Pool| {
            pool.append(VOLUME, vec![BlockWrite::Snapshot { record: Bytes::from_static(b"s") }]).unwrap()
        };
        let before = snapshot(&pool);
        pool.write(VOLUME, 0..300).unwrap();
        let after = snapshot(&pool);
        pool.block_on(pool.store.clone_volume(CLONE, Version::default(), b"clone", VOLUME, after)).unwrap();
        pool.block_on(pool.store.renew_checkpoint()).unwrap();
        let place = block_of(&pool, LOST).place;
        destroy_row(&pool, place);
        assert!(pool.block_on(pool.store.read(CLONE, BlockAddress(LOST), 1)).is_err());
        assert_eq!(affected(&pool), [(VOLUME, true), (CLONE, true)]);
        assert!(pool.store.take_damaged().contains(&(VOLUME, BlockAddress(LOST))), "its repair starts");
        let failed_reads = pool.store.statistics().lost_blocks.get();
        assert_eq!((affected(&pool).len(), pool.store.statistics().lost_blocks.get()), (2, failed_reads));

        assert!(pool.block_on(pool.store.parts().relocator.clean(vec![place.segment()])));
        pool.write(VOLUME, 0..300).unwrap();
        pool.block_on(pool.store.renew_checkpoint()).unwrap();
        let record = pool.store.damage_record();
        pool.restart();
        pool.store.recall_damage(record);
        assert_eq!(affected(&pool), [(VOLUME, false), (CLONE, true)]);
        let known = &pool.store.unreadable_blocks()[&VOLUME];
        assert_eq!([before, after, snapshot(&pool)].map(|at| known.affects(at)), [false, true, false]);

        pool.block_on(pool.store.drop_volume(CLONE)).unwrap();
        pool.append(VOLUME, vec![BlockWrite::SnapshotDropped { snapshot: after }]).unwrap();
        assert_eq!(affected(&pool), []);
    }
}

#[test]
fn a_background_move_reports_what_it_cannot_read() {
    let pool = Pool::new(4, 32, 200, StoreOptions::default());
    pool.write(VOLUME, 0..300).unwrap();
    let (parts, block) = (pool.store.parts(), block_of(&pool, LOST));
    destroy_row(&pool, block.place);
    assert!(pool.block_on(parts.relocator.read(&[block], LookupTime::now(&parts.relocator))).is_empty());
    assert_eq!(affected(&pool), [(VOLUME, true)]);
}

#[test]
fn a_block_that_arrives_as_unreadable_is_known() {
    let pool = Pool::new(4, 32, 200, StoreOptions::default());
    let write = BlockWrite::Unreadable { address: BlockAddress(LOST), checksum: None };
    drop(pool.store.append(VOLUME, pool.next_version(), vec![write]));
    assert_eq!(affected(&pool), [(VOLUME, true)]);
}

/// The volumes that cannot read [`LOST`] after a check, and whether that is in their current data.
fn affected(pool: &Pool) -> Vec<(VolumeId, bool)> {
    pool.block_on(pool.store.check_damage(false)).unwrap();
    let all = pool.store.unreadable_blocks();
    assert!(all.values().all(|unreadable| unreadable.blocks.contains(LOST)), "{all:?}");
    all.into_iter().map(|(volume, unreadable)| (volume, unreadable.is_current)).collect()
}

pub(super) fn block_of(pool: &Pool, address: u64) -> Block {
    let contents = &pool.store.parts().contents;
    pool.block_on(relocation::find(contents, Lineage::newest(VOLUME), BlockAddress(address), 1)).unwrap()[0]
}

/// Corrupts the row of `place` on all disks.
pub(super) fn destroy_row(pool: &Pool, place: Location) {
    let start = pool.store.array().offset(place.segment(), place.row());
    pool.media.iter().for_each(|medium| medium.rot(start..start + BLOCK_SIZE as u64));
}
