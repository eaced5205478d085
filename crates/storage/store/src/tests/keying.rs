//! Keyed checksums, and the conversion of older pools. All pages here end in their own CRC-32, so all have the same one.

use std::time::Duration;

use bytes::Bytes;
use futures::future::join;

use gemel_array::superblock::Uuid;
use gemel_array::{NewDisks, Slot, Tier};
use gemel_base::buffer::AlignedBuf;
use gemel_base::checksum::Crc32;
use gemel_base::read_plan::{Fetched, ReadMode};
use gemel_base::runtime::Runtime;
use gemel_base::units::{BLOCK_SIZE, BlockAddress, Version, VolumeId};
use gemel_disk::Operation;
use gemel_format::block::Block;
use gemel_format::frame;
use gemel_format::frames::bytes_of;
use gemel_format::root::Root;
use gemel_map::Lineage;
use gemel_store_api::outlook::Compression;
use gemel_store_api::{BlockStore, BlockWrite, LocalStore, Restore, StoreError};
use gemel_testkit::disk::SimulatedDisk;
use gemel_testkit::fault::{Effect, Fault};
use gemel_testkit::medium::SimulatedMedium;

use super::audit::Audit;
use super::hostile::overwrite;
use super::pool::{OTHER, Pool, SECRET, VOLUME, options_with_tree};
use super::removal::RemoveDisk;
use crate::base::options::StoreOptions;
use crate::services::relocation::{self, Round};

#[test]
fn no_reader_or_mover_takes_an_old_page_for_the_right_one() {
    let plan = |pool: &Pool| {
        let read = pool.block_on(pool.store.fetch(VOLUME, BlockAddress(5), 1, ReadMode::Planned));
        let Ok(Fetched::Plan(mut plan)) = read else { panic!("no plan") };
        assert!(
            pool.block_on(std::mem::take(&mut plan.transfer).run(pool.store.array().buffers().clone()))
                .is_err()
        );
    };
    for work in [(|_| ()) as fn(&Pool), clean, compress, plan] {
        for pool in pools() {
            convert(&pool);
            write_all(&pool, 0);
            drop_write(&pool, 5);
            work(&pool);
            assert_pages(&pool, VOLUME, &[]);
        }
    }
}

#[test]
fn the_conversion_replaces_every_table_of_the_map() {
    let [_, pool] = pools();
    write_all(&pool, 0);
    pool.block_on(pool.store.merge_map()).unwrap();
    let tables = || pool.store.parts().contents.borrow().tree().tables();
    let old = tables();
    convert(&pool);
    assert!(!old.is_empty() && tables().iter().all(|table| !old.contains(table)));
    assert_pages(&pool, VOLUME, &[]);
}

#[test]
fn an_old_page_does_not_enter_a_reconstruction_or_a_rebuild() {
    let [pool, _] = pools();
    convert(&pool);
    write_all(&pool, 0);
    drop_write(&pool, 5);
    let (own, other) =
        (blocks(&pool, VOLUME)[5], row_of(&pool, 5).into_iter().find(|other| *other != 5).unwrap());
    let slot = blocks(&pool, VOLUME)[other as usize].place.slot();
    assert_ne!(own.place.slot(), slot);
    pool.block_on(pool.store.array().remove_disk(slot, "test")).unwrap();
    assert_pages(&pool, VOLUME, &[5, other]);
    let new =
        SimulatedDisk::open(&SimulatedMedium::new("new", pool.media[0].size_bytes(), 99), pool.world.clone());
    pool.block_on(pool.store.array().replace(slot, new, Uuid([9; 16]), false)).unwrap();
    pool.wait(Duration::from_secs(10));
    assert!(pool.store.array().is_whole());
    assert_pages(&pool, VOLUME, &[5, other]);
}

#[test]
fn only_the_same_page_restores_a_block_or_stands_in_for_it() {
    let [pool, peer] = pools();
    write_all(&pool, 0);
    let checksum = || pool.block_on(pool.store.checksum(VOLUME, None, BlockAddress(5))).unwrap().unwrap();
    assert!(!peer.store.is_peer_block(&page(6), checksum()));
    assert!(!peer.store.is_peer_block(&[1; BLOCK_SIZE], Crc32::of(&[1; BLOCK_SIZE])));
    convert(&pool);
    peer.store.set_pair_secret(SECRET);
    assert_eq!([5, 6].map(|number| peer.store.is_peer_block(&page(number), checksum())), [true, false]);
    assert!(!pool.store.is_peer_block(&[1; BLOCK_SIZE], Crc32::of(&[1; BLOCK_SIZE])));
    let at = pool.append(VOLUME, vec![BlockWrite::Snapshot { record: Bytes::from_static(&[1]) }]).unwrap();
    let restore = |number| pool.block_on(pool.store.restore(VOLUME, at, BlockAddress(5), page(number)));
    assert_eq!([6, 5].map(restore), [Ok(false), Ok(true)]);
}

/// The replica's pool has no key yet, the pair's key, or that of an earlier cluster.
#[test]
fn a_replica_shares_blocks_only_if_they_are_the_same() {
    for (secret, first) in
        [None, Some(SECRET), Some([9; 32])].into_iter().flat_map(|one| [(one, 0), (one, 1)])
    {
        let [primary, replica] = pools();
        convert(&primary);
        replica.store.set_pair_secret(SECRET);
        secret.into_iter().for_each(|secret| replica.block_on(replica.store.use_keyed_checksums(secret)));
        write_all(&primary, 0);
        write_all(&replica, first);
        let (blocks, _) = primary.block_on(primary.store.share(VOLUME, BlockAddress(0), 8)).unwrap().unwrap();
        let copied = replica.append(OTHER, vec![BlockWrite::Shared { address: BlockAddress(0), blocks }]);
        assert_eq!(copied.err(), (first == 1).then_some(StoreError::NotShared(VOLUME)));
    }
}

#[test]
fn shared_and_compressed_blocks_are_converted_through_a_crash_at_any_time() {
    for micros in (0..14).map(|step| 100 << step) {
        for mut pool in pools() {
            write_all(&pool, 0);
            for first in (0..BLOCKS).step_by(20).map(BlockAddress) {
                let (blocks, _pinned) = pool.block_on(pool.store.share(VOLUME, first, 20)).unwrap().unwrap();
                pool.append(OTHER, vec![BlockWrite::Shared { address: first, blocks }]).unwrap();
            }
            pool.store.set_compression(VOLUME, Compression::On);
            pool.block_on(pool.store.compress()).unwrap();
            let store = pool.store.clone();
            pool.world.spawn(Box::pin(async move { store.use_keyed_checksums(SECRET).await }));
            pool.wait(Duration::from_micros(micros));
            pool.restart();
            convert(&pool);
            pool.restart();
            [VOLUME, OTHER].into_iter().for_each(|volume| assert_pages(&pool, volume, &[]));
            assert!(blocks(&pool, VOLUME).iter().all(|block| block.place.is_packed()));
        }
    }
}

#[test]
fn a_full_pool_is_converted() {
    for pool in pools() {
        write_all(&pool, 0);
        pool.fill(OTHER, 0);
        convert(&pool);
        assert_pages(&pool, VOLUME, &[]);
    }
}

/// A second disk adds redundancy, but no space.
#[test]
pub(super) fn a_pool_without_spare_segments_is_converted_and_restriped() {
    let pool = Pool::unkeyed((1, 16, 60), options_with_tree());
    write_all(&pool, 0);
    assert!((0..1000).any(|address| pool.write(OTHER, address..address + 1).is_err()));
    convert(&pool);
    let disk =
        SimulatedDisk::open(&SimulatedMedium::new("new", pool.media[0].size_bytes(), 99), pool.world.clone());
    let new = NewDisks {
        tier: Tier::Capacity,
        disks: vec![(disk, Uuid([9; 16]))],
        overwrite_foreign: false,
        unused_bytes: 0,
    };
    pool.block_on(pool.store.expand(new, false)).unwrap();
    pool.wait(Duration::from_secs(60));
    assert_eq!(pool.store.restripe_progress(), None);
    pool.block_on(pool.store.array().remove_disk(Slot(0), "test")).unwrap();
    assert_pages(&pool, VOLUME, &[]);
}

#[test]
pub(super) fn a_conversion_repairs_an_old_page() {
    for pool in pools() {
        write_all(&pool, 0);
        drop_write(&pool, 5);

        convert(&pool);
        assert_pages(&pool, VOLUME, &[]);
    }
}

#[test]
pub(super) fn without_a_mac_a_row_that_contradicts_its_parity_is_lost() {
    let [mut pool, _] = pools();
    write_all(&pool, 0);
    pool.block_on(pool.store.close());
    let root = Root::decode(&pool.store.array().root()).unwrap();
    pool.block_on(pool.store.array().commit(root.encode())).unwrap();
    pool.restart();
    drop_write(&pool, 5);
    let row = row_of(&pool, 5);
    assert_eq!(super::dense::scrub(&pool).repaired, 0);
    convert(&pool);
    assert_pages(&pool, VOLUME, &row);
}

#[test]
fn two_old_pages_in_a_batch_cost_only_their_rows() {
    let [pool, _] = pools();
    write_all(&pool, 0);
    let other = row_of(&pool, 7)[1] as usize;
    let rows = [row_of(&pool, 5), row_of(&pool, other)].concat();
    [5, other].into_iter().for_each(|address| drop_write(&pool, address));
    convert(&pool);
    assert_pages(&pool, VOLUME, &rows);
}

#[test]
pub(super) fn without_a_key_no_reader_or_mover_takes_an_old_page_for_the_right_one() {
    let plan = |pool: &Pool| {
        let read = pool.block_on(pool.store.fetch(VOLUME, BlockAddress(5), 1, ReadMode::Planned));
        assert!(matches!(read, Ok(Fetched::Data(_))));
    };
    for work in [clean as fn(&Pool), compress, plan] {
        for pool in confirming_pools() {
            drop_write(&pool, 5);
            work(&pool);
            assert_eq!(unreadable(&pool), [0; 0]);
        }
    }
}

#[test]
fn a_read_of_an_old_frame_gives_the_right_page_and_has_it_repaired() {
    for pool in confirming_pools() {
        compress(&pool);
        let place = blocks(&pool, VOLUME)[5].place;
        let offset = pool.store.array().offset(place.segment(), place.row());
        let stored = || pool.media[place.slot().index()].peek(offset..offset + BLOCK_SIZE as u64);
        let (right, mut row) = (stored(), stored());
        row[bytes_of(place, place.row())].copy_from_slice(&frame::compress(&page(OLD)).unwrap());
        overwrite(&pool, place.slot(), offset, &row);
        assert_eq!(unreadable(&pool), [0; 0]);
        pool.block_on(pool.store.check_damage(false)).unwrap();
        assert!(stored() == right);
    }
}

#[test]
fn without_a_key_and_a_disk_the_mac_finds_an_old_page() {
    for slot in (0..4).map(Slot) {
        let [pool, _] = confirming_pools();
        pool.block_on(pool.store.array().remove_disk(slot, "test")).unwrap();
        assert_eq!(unreadable(&pool), [0; 0]);
        drop_write(&pool, 5);
        assert_eq!(unreadable(&pool).contains(&5), slot != blocks(&pool, VOLUME)[5].place.slot());
    }
}

/// The disk's previous block fails its CRC, or is the header, so the MAC cannot be checked.
#[test]
pub(super) fn without_a_key_and_a_disk_no_part_of_a_dropped_write_is_read() {
    for address in [0, 5] {
        let [pool, _] = confirming_pools();
        let place = blocks(&pool, VOLUME)[address].place;
        pool.block_on(pool.store.array().remove_disk(Slot((place.slot().0 + 1) % 4), "test")).unwrap();
        drop_write(&pool, address);
        overwrite(
            &pool,
            place.slot(),
            pool.store.array().offset(place.segment(), place.row() - 1),
            &[7; BLOCK_SIZE],
        );
        let lost = unreadable(&pool);
        clean(&pool);
        assert!(lost.contains(&(address as u64)) && lost.len() < 48 && unreadable(&pool) == lost, "{lost:?}");
    }
}

#[test]
fn without_a_key_a_read_does_not_wait_for_a_slow_disk() {
    let [pool, _] = confirming_pools();
    pool.media[1].inject(Fault::always(Operation::Read, Effect::Stall(Duration::from_secs(20))));
    let began = pool.world.now();
    assert_eq!(unreadable(&pool), [0; 0]);
    assert!(pool.world.now().since(began) < Duration::from_secs(4));
}

/// A resync may write one version twice.
#[test]
fn a_conversion_does_not_bring_back_earlier_data_of_a_version() {
    for pool in pools() {
        let version = write_all(&pool, OLD);
        pool.block_on(pool.store.append(VOLUME, version, writes(0)[..100].to_vec())).unwrap();
        // The task that converts pauses.
        pool.block_on(pool.store.array().remove_disk(Slot(0), "test")).unwrap();
        pool.block_on(pool.store.use_keyed_checksums(SECRET));
        let round =
            pool.block_on(Round::collect(&pool.store.parts().relocator, pool.full_segments(), None)).unwrap();
        pool.block_on(pool.store.append(VOLUME, version, writes(0)[100..].to_vec())).unwrap();
        assert!(pool.block_on(round.finish()));
        assert!((0..BLOCKS).all(|address| read(&pool, VOLUME, address) == Ok(page(address))));
    }
}

#[test]
fn moves_from_before_the_key_leave_no_block_unconverted() {
    for is_queued in [false, true] {
        for pool in pools() {
            write_all(&pool, 0);
            let round = pool
                .block_on(Round::collect(&pool.store.parts().relocator, pool.full_segments(), None))
                .unwrap();
            if !is_queued {
                pool.block_on(pool.store.use_keyed_checksums(SECRET));
            }
            pool.block_on(join(round.finish(), pool.store.use_keyed_checksums(SECRET)));
            convert(&pool);
            assert_pages(&pool, VOLUME, &[]);
        }
    }
}

/// Pools without a key: with the default tree, and with small memtables.
fn pools() -> [Pool; 2] {
    [StoreOptions::default(), options_with_tree()].map(|options| Pool::unkeyed((4, 16, 120), options))
}

/// The same with all blocks written, whose reads are checked like those of unconverted blocks.
fn confirming_pools() -> [Pool; 2] {
    pools().map(|pool| {
        pool.store.confirm_unkeyed_reads(true);
        write_all(&pool, 0);
        pool
    })
}

fn clean(pool: &Pool) {
    assert!(pool.block_on(pool.store.parts().relocator.clean(pool.full_segments())));
}

fn compress(pool: &Pool) {
    pool.store.set_compression(VOLUME, Compression::On);
    pool.block_on(pool.store.compress()).unwrap();
}

/// The blocks that give an error. The others must have their pages.
fn unreadable(pool: &Pool) -> Vec<u64> {
    let check =
        |address| read(pool, VOLUME, address).map(|data| assert!(data == page(address), "block {address}"));
    (0..BLOCKS).filter(|address| check(*address).is_err()).collect()
}

fn convert(pool: &Pool) {
    pool.block_on(pool.store.use_keyed_checksums(SECRET));
    pool.wait(Duration::from_secs(60));
    assert_eq!(pool.store.conversion_progress(), None);
    pool.block_on(pool.store.audit()).unwrap();
}

fn page(number: u64) -> Bytes {
    let mut page = AlignedBuf::zeroed(BLOCK_SIZE);
    page[..8].copy_from_slice(&number.to_le_bytes());
    let own = Crc32::of(&page[..BLOCK_SIZE - 4]);
    page[BLOCK_SIZE - 4..].copy_from_slice(&own.0.to_le_bytes());
    page.freeze()
}

/// The pages from `first` on, for all blocks.
fn writes(first: u64) -> Vec<BlockWrite> {
    let write = |(address, data): (u64, Bytes)| BlockWrite::block(BlockAddress(address), data);
    (0..BLOCKS).zip((first..).map(page)).map(write).collect()
}

fn write_all(pool: &Pool, first: u64) -> Version {
    let version = pool.append(VOLUME, writes(first)).unwrap();
    pool.block_on(pool.store.renew_checkpoint()).unwrap();
    version
}

fn blocks(pool: &Pool, volume: VolumeId) -> Vec<Block> {
    let contents = &pool.store.parts().contents;
    pool.block_on(relocation::find(contents, Lineage::newest(volume), BlockAddress(0), BLOCKS)).unwrap()
}

/// The blocks that are in one row with this one.
fn row_of(pool: &Pool, address: usize) -> Vec<u64> {
    let (all, row) = (blocks(pool, VOLUME), |block: &Block| (block.place.segment(), block.place.row()));
    all.iter()
        .filter(|block| row(block) == row(&all[address]))
        .map(|block| block.identity.address.0)
        .collect()
}

/// Leaves an old page in the place of a block.
fn drop_write(pool: &Pool, address: usize) {
    let place = blocks(pool, VOLUME)[address].place;
    overwrite(pool, place.slot(), pool.store.array().offset(place.segment(), place.row()), &page(OLD));
}

fn read(pool: &Pool, volume: VolumeId, address: u64) -> Result<Bytes, StoreError> {
    Ok(pool.block_on(pool.store.read(volume, BlockAddress(address), 1))?.remove(0))
}

/// Checks that all blocks but the `lost` ones have their pages, with keyed checksums.
fn assert_pages(pool: &Pool, volume: VolumeId, lost: &[u64]) {
    for address in 0..BLOCKS {
        assert!(
            read(pool, volume, address).ok() == (!lost.contains(&address)).then(|| page(address)),
            "block {address}"
        );
    }
    assert!(blocks(pool, volume).iter().all(|block| block.plain_checksum() != Crc32::of(&page(0))));
}

const BLOCKS: u64 = 200;
const OLD: u64 = 1000;
