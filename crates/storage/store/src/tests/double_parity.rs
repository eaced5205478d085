//! Double parity: any two disks, a disk and bad blocks, rebuilds of two disks, and the conversion.

use std::rc::Rc;
use std::time::Duration;

use gemel_array::superblock::Uuid;
use gemel_array::{ExpandError, Geometry, NewDisks, OpenError, Slot, Tier};
use gemel_base::buffer::AlignedBuf;
use gemel_base::checksum::Crc32;
use gemel_base::units::{BLOCK_SIZE, BlockAddress};
use gemel_disk::Disk;
use gemel_store_api::pool::RebuildPriority;
use gemel_store_api::{BlockStore, BlockWrite};
use gemel_testkit::disk::SimulatedDisk;
use gemel_testkit::medium::SimulatedMedium;

use super::dense::{headers, scrub, write_alone};
use super::pool::{Features, OTHER, Pool, VOLUME, options_with_tree};
use super::removal::RemoveDisk;
use crate::base::options::StoreOptions;
use crate::pool::PoolError;
use gemel_segments::SegmentState;

#[test]
fn any_two_disks_are_lost_and_rebuilt_in_one_pass() {
    for (disks, lost) in [4, 7].into_iter().flat_map(|disks| pairs(disks).map(move |lost| (disks, lost))) {
        let mut pool = filled(disks);
        assert_eq!(pool.store.array().redundancy(), 2);
        for (slot, left) in lost.into_iter().zip([1, 0]) {
            pool.block_on(pool.store.array().remove_disk(slot, "test")).unwrap();
            assert_eq!(pool.store.array().redundancy(), left);
            pool.write(VOLUME, 0..50).unwrap();
        }
        pool.restart();
        pool.read(0..BLOCKS);
        let used =
            pool.store.segments().iter().filter(|(_, segment)| segment.state != SegmentState::Free).count();
        replace(&mut pool, lost);
        assert!(pool.store.statistics().rebuilt_segments.get() <= used as u64 + 2, "{lost:?} of {disks}");
        assert_eq!(scrub(&pool).found, 0);
        survives_without(&mut pool, lost.map(|slot| Slot((slot.0 + 2) % disks)));
    }
}

#[test]
fn a_pool_opens_and_is_cleaned_without_any_two_disks() {
    for lost in pairs(9) {
        let mut pool = filled(9);
        pool.media.retain(|medium| lost.iter().all(|slot| medium.name() != format!("disk{}", slot.0)));
        pool.restart();
        pool.read(0..BLOCKS);
        for segment in pool.full_segments() {
            assert!(pool.block_on(pool.store.parts().relocator.clean(vec![segment])));
        }
        pool.restart();
        pool.read(0..BLOCKS);
    }
}

#[test]
fn a_third_failure_takes_the_pool_offline_and_marks_no_disk() {
    let mut pool = filled(6);
    let array = pool.store.array().clone();
    [0, 1].into_iter().for_each(|slot| pool.block_on(array.remove_disk(Slot(slot), "test")).unwrap());
    assert!(pool.block_on(array.remove_disk(Slot(2), "test")).is_err() && !array.is_offline());
    pool.media[2].disappear(false);
    assert!(pool.write(VOLUME, 0..100).is_err() && array.is_offline());
    pool.media[2].reappear();
    pool.restart();
    pool.read(0..BLOCKS);
}

#[test]
pub(super) fn two_of_four_disks_do_not_open_a_pool_that_went_on_with_the_others() {
    let mut pool = filled(4);
    let all = pool.media.clone();
    all[..2].iter().for_each(|medium| medium.disappear(false));
    pool.write(VOLUME, BLOCKS..BLOCKS + 100).unwrap();
    all[..2].iter().for_each(|medium| medium.reappear());
    pool.media = all[..2].to_vec();
    assert!(matches!(pool.reopen(), Err(PoolError::Array(OpenError::LoneHalf))));
    pool.media = all[2..].to_vec();
    pool.restart();
    pool.read(0..BLOCKS + 100);
}

#[test]
pub(super) fn a_rebuild_corrects_bad_blocks_on_the_other_disks() {
    for lost in (0..7).map(Slot) {
        let mut pool = filled(7);
        pool.block_on(pool.store.array().remove_disk(lost, "test")).unwrap();
        damage_every_row(&pool, lost);
        replace(&mut pool, [lost]);
        assert!(!pool.was_reported("rebuild-damage"));
        assert_eq!(scrub(&pool).found, 0);
        survives_without(&mut pool, [1, 2].map(|step| Slot((lost.0 + step) % 7)));
    }
}

#[test]
fn a_pool_opens_with_a_lost_disk_and_a_bad_block_in_every_row() {
    for lost in (0..7).map(Slot) {
        let mut pool = filled(7);
        pool.wait(Duration::from_secs(1));
        damage_every_row(&pool, lost);
        pool.media.remove(lost.index());
        pool.restart();
        pool.read(0..BLOCKS);
        assert!(scrub(&pool).unrecoverable.is_empty());
        assert_eq!(scrub(&pool).found, 0);
    }
}

#[test]
pub(super) fn two_rebuilds_resume_after_a_power_failure() {
    let mut pool = filled(6);
    pool.store.set_rebuild_priority(RebuildPriority::Low);
    let lost = [Slot(1), Slot(4)];
    lost.into_iter().for_each(|slot| pool.block_on(pool.store.array().remove_disk(slot, "test")).unwrap());
    lost.into_iter().for_each(|slot| join(&mut pool, slot));
    pool.restart();
    assert_eq!(pool.store.array().rebuilding().width(), 2);
    pool.wait(Duration::from_secs(60));
    survives_without(&mut pool, [Slot(0), Slot(2)]);
}

#[test]
fn two_disconnected_disks_return_with_their_contents() {
    let mut pool = filled(6);
    pool.block_on(pool.store.renew_checkpoint()).unwrap();
    let used = pool.full_segments().len() as u64;
    pool.media[..2].iter().for_each(|medium| medium.disappear(false));
    pool.write(VOLUME, 0..100).unwrap();
    for medium in &pool.media[..2] {
        medium.reappear();
        assert!(
            pool.block_on(pool.store.readmit_disk(SimulatedDisk::open(medium, pool.world.clone()))).unwrap()
        );
    }
    pool.wait(Duration::from_secs(60));
    assert!(pool.store.statistics().rebuilt_segments.get() < used);
    survives_without(&mut pool, [Slot(2), Slot(3)]);
}

#[test]
pub(super) fn tables_are_converted_although_no_merge_is_due() {
    let mut pool = Pool::new(4, 16, 1000, StoreOptions::default());
    pool.write(VOLUME, 0..BLOCKS).unwrap();
    pool.block_on(pool.store.merge_map()).unwrap();
    add_parity(&mut pool).unwrap();
    pool.wait(Duration::from_secs(600));
    survives_without(&mut pool, [Slot(0), Slot(1)]);
}

#[test]
fn a_full_pool_is_converted_and_then_loses_any_two_disks() {
    let mut pool = Pool::new(4, 16, 160, options_with_tree());
    pool.write(VOLUME, 0..BLOCKS).unwrap();
    pool.fill(OTHER, 0);
    let capacity = pool.capacity_blocks();
    add_parity(&mut pool).unwrap();
    assert_eq!((pool.capacity_blocks(), pool.store.array().redundancy()), (capacity, 1));
    pool.restart();
    pool.wait(Duration::from_secs(600));
    assert!(pool.was_reported("pool-double-parity") && pool.store.array().redundancy() == 2);
    survives_without(&mut pool, [Slot(0), Slot(1)]);
}

#[test]
pub(super) fn a_conversion_covers_one_old_disk_and_the_new_one() {
    let mut pool = Pool::new(4, 16, 160, options_with_tree());
    pool.write(VOLUME, 0..BLOCKS).unwrap();
    pool.store.set_rebuild_priority(RebuildPriority::Low);
    add_parity(&mut pool).unwrap();
    let array = pool.store.array().clone();
    pool.block_on(array.remove_disk(Slot(1), "test")).unwrap();
    assert!(pool.block_on(array.remove_disk(Slot(2), "test")).is_err());
    pool.block_on(array.remove_disk(Slot(4), "test")).unwrap();
    pool.write(VOLUME, 0..100).unwrap();
    pool.read(0..BLOCKS);
    replace(&mut pool, [Slot(1), Slot(4)]);
    survives_without(&mut pool, [Slot(0), Slot(2)]);
}

#[test]
fn a_conversion_to_three_disks_is_refused() {
    let mut pool = Pool::new(2, 16, 40, StoreOptions::default());
    let refusal = add_parity(&mut pool).unwrap_err().to_string();
    assert_eq!(refusal, "double parity needs at least 4 disks, and the pool would have 3");
    assert_eq!(pool.store.array().geometry().disk_count, 2);
}

/// The stripe's P and Q are where a full stripe has them, and its header and payload are on the missing disks. An old block
/// beside it would then be added to the payload.
#[test]
pub(super) fn a_narrow_stripe_without_its_header_is_not_read_as_a_full_one() {
    // A keyed checksum would catch it by itself.
    let features = Features { is_double: true, is_keyed: false };
    let pool = Pool::formatted((6, 16, 40), StoreOptions::default(), features);
    let segment = pool.store.parts().log.position().heads[0].current.unwrap().segment;
    let (array, payload) = (pool.store.array(), AlignedBuf::copy_of(&[7; BLOCK_SIZE]).freeze());
    let full = array.parity().stripe(segment, array.live(), 0);
    let (address, header) = (0..12)
        .find_map(|address| {
            let write = BlockWrite::block(BlockAddress(address), payload.clone());
            pool.append(VOLUME, vec![write]).unwrap();
            let last = headers(&pool, segment).pop().unwrap();
            (last.members != full.members() && last.layout().q_slot() == full.q_slot())
                .then_some((address, last))
        })
        .unwrap();
    pool.wait(Duration::from_secs(1));
    let lost = [0, 1].map(|column| header.layout().data_slot(column));
    lost.into_iter().for_each(|slot| pool.block_on(array.remove_disk(slot, "test")).unwrap());
    let offset = array.offset(segment, header.first_row);
    let beside = full.members().difference(header.members);
    let row = |slot: Slot| {
        pool.block_on(array.read_rows(segment, slot, header.first_row, 1)).ok().map(AlignedBuf::freeze)
    };
    // The old block makes the wrong reconstruction differ from the payload, with the same checksum.
    let wrong = |old: &[u8]| {
        let (mut block, own) = (vec![0; BLOCK_SIZE], beside.iter().next());
        let read = |slot| if Some(slot) == own { Some(old.to_vec().into()) } else { row(slot) };
        gemel_array::parity::reconstruct((full, lost[1]), read, &mut block, |_| true);
        block
    };
    let base = wrong(&[0; BLOCK_SIZE]);
    let wanted = Vec::from_iter(super::hostile::invisible_difference(1).iter().map(|byte| byte ^ 7));
    let effects = wrong(&Vec::from_iter((0..=u8::MAX).cycle().take(BLOCK_SIZE)));
    let byte_for = |effect: u8| {
        (0..=u8::MAX).find(|byte| effects[usize::from(*byte)] ^ base[usize::from(*byte)] == effect).unwrap()
    };
    let old = Vec::from_iter(base.iter().zip(&wanted).map(|(base, wanted)| byte_for(base ^ wanted)));
    assert!(wrong(&old) == wanted && Crc32::of(&wanted) == Crc32::of(&payload));
    super::hostile::overwrite(&pool, beside.iter().next().unwrap(), offset, &old);
    assert!(pool.block_on(pool.store.read(VOLUME, BlockAddress(address), 1)).unwrap().concat() == payload);
}

fn pairs(disks: u8) -> impl Iterator<Item = [Slot; 2]> {
    (0..disks).flat_map(|one| (0..one).map(move |other| [Slot(one), Slot(other)]))
}

/// A pool with tables, a checkpoint, and a log that has full stripes with long headers, narrow stripes and shared rows.
fn filled(disks: u8) -> Pool {
    let pool = Pool::with_double_parity(disks.into(), 32, 100, options_with_tree());
    pool.write(VOLUME, 0..BLOCKS / 2).unwrap();
    write_alone(&pool, 0..20);
    pool.block_on(pool.store.renew_checkpoint()).unwrap();
    pool.write(VOLUME, BLOCKS / 2..BLOCKS).unwrap();
    write_alone(&pool, 20..40);
    pool
}

/// Makes one block of each row corrupt or unreadable, on the disks other than `spared` in turn.
fn damage_every_row(pool: &Pool, spared: Slot) {
    let others = Vec::from_iter((0..pool.media.len()).filter(|disk| *disk != spared.index()));
    let rows = (Geometry::RESERVED_BYTES..pool.media[0].size_bytes()).step_by(BLOCK_SIZE);
    for (row, offset) in rows.enumerate() {
        let medium = &pool.media[others[row % others.len()]];
        if row % 5 == 0 {
            medium.make_unreadable(offset..offset + 512)
        } else {
            medium.rot(offset..offset + 512)
        }
    }
}

fn blank(pool: &Pool, slot: Slot) -> (Rc<SimulatedMedium>, Rc<dyn Disk>, Uuid) {
    let medium = SimulatedMedium::new(&format!("new{}", slot.0), pool.media[0].size_bytes(), 99);
    (
        medium.clone(),
        SimulatedDisk::open(&medium, pool.world.clone()),
        Uuid([100 + slot.0 + 50 * u8::from(pool.media.len() == slot.index()); 16]),
    )
}

fn join(pool: &mut Pool, slot: Slot) {
    let (medium, disk, uuid) = blank(pool, slot);
    pool.block_on(pool.store.array().replace(slot, disk, uuid, false)).unwrap();
    pool.media[slot.index()] = medium;
}

fn replace<const N: usize>(pool: &mut Pool, slots: [Slot; N]) {
    slots.into_iter().for_each(|slot| join(pool, slot));
    pool.wait(Duration::from_secs(600));
    assert_eq!(pool.store.array().redundancy(), 2);
}

fn add_parity(pool: &mut Pool) -> Result<(), ExpandError> {
    let (medium, disk, uuid) = blank(pool, Slot(pool.media.len() as u8));
    pool.media.push(medium);
    let new = NewDisks {
        tier: Tier::Capacity,
        disks: vec![(disk, uuid)],
        overwrite_foreign: false,
        unused_bytes: 0,
    };
    pool.block_on(pool.store.expand(new, true))
}

fn survives_without(pool: &mut Pool, slots: [Slot; 2]) {
    slots.into_iter().for_each(|slot| pool.block_on(pool.store.array().remove_disk(slot, "test")).unwrap());
    pool.restart();
    pool.read(0..BLOCKS);
}

const BLOCKS: u64 = 1200;
