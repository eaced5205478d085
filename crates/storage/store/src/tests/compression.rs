//! Compressed volumes.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{join_all, try_join_all};

use gemel_array::Slot;
use gemel_base::buffer::AlignedBuf;
use gemel_base::checksum::Crc32;
use gemel_base::units::{BLOCK_SIZE, BlockAddress, Version, VolumeId};
use gemel_format::pack::{self, SECTORS};
use gemel_map::Lineage;
use gemel_store_api::outlook::Compression;
use gemel_store_api::space::SpaceRule;
use gemel_store_api::{BlockStore, BlockWrite, Restore, SnapshotStore, StoreError};
use gemel_testkit::random::Random;

use super::audit::Audit;
use super::dense::{headers, scrub};
use super::hostile::{invisible_difference, open_read_only, overwrite, peek};
use super::pool::{OTHER, Pool, VOLUME, block, options_with_tree};
use crate::base::options::StoreOptions;
use crate::services::relocation::{self, LookupTime};

#[test]
fn the_saving_is_free_space() {
    let mut pool = compressing(4, StoreOptions::default());
    write(&pool, VOLUME, 0..4000, MIXED).unwrap();
    write(&pool, OTHER, 0..500, MIXED).unwrap();
    compress(&pool);
    // Each eight blocks take 1 + 2 + ... + 8 of their 64 sectors. A directory lists 128 blocks, and a 64th of
    // the saving is kept for the larger map.
    let (usage, saved) = (pool.store.compression(), (4000 * 28 / 64 - 3500 / 128) * 63 / 64);
    assert!((usage.saved_bytes / 4096).abs_diff(saved) <= 2 && usage.pending_bytes == 0, "{usage:?}");
    assert_eq!(pool.used_blocks(), 4500 - usage.saved_bytes / 4096);
    assert_eq!([VOLUME, OTHER].map(|volume| pool.store.volume_saved_bytes(volume)), [usage.saved_bytes, 0]);
    pool.block_on(pool.store.renew_checkpoint()).unwrap();
    pool.restart();
    assert_eq!(pool.store.compression().saved_bytes, usage.saved_bytes);
    check(&pool, 0..4000, MIXED);
    pool.block_on(pool.store.audit_exactly()).unwrap();
}

#[test]
fn only_cold_blocks_are_compressed() {
    let pool = compressing(4, StoreOptions::default());
    write(&pool, VOLUME, 0..1000, MIXED).unwrap();
    pool.wait(Duration::from_secs(3000));
    assert_eq!(pool.store.compression().saved_bytes, 0);
    assert_eq!(pool.store.compression().pending_bytes, 1000 * 4096);
    pool.wait(Duration::from_secs(4500));
    assert!(pool.store.compression().saved_bytes > 400 * 4096);
}

#[test]
pub(super) fn compressed_blocks_survive_a_power_cut() {
    let mut pool = compressing(4, StoreOptions::default());
    write(&pool, VOLUME, 0..1000, MIXED).unwrap();
    pool.block_on(pool.store.renew_checkpoint()).unwrap();
    // The first cut comes before a checkpoint has the moves.
    let savings = |pool: &Pool| pool.store.parts().segments.table().savings();
    while savings(&pool) == 0 {
        pool.within(Duration::from_micros(100), pool.store.compress());
    }
    let logged = savings(&pool);
    pool.restart();
    assert!(savings(&pool) >= logged);
    pool.store.set_compression(VOLUME, Compression::On);
    compress(&pool);
    let saved = pool.store.compression().saved_bytes;
    pool.world.crash();
    let rescued = open_read_only(&pool, Some(Slot(1)));
    assert!(
        pool.block_on(rescued.read(VOLUME, BlockAddress(0), 1000)).unwrap().concat()
            == contents(0..1000, MIXED)
    );
    pool.restart();
    assert_eq!(pool.store.compression().saved_bytes, saved);
    check(&pool, 0..1000, MIXED);
}

#[test]
fn incompressible_blocks_stay_in_place_and_are_read_once() {
    let mut pool = compressing(4, options_with_tree());
    write(&pool, VOLUME, 0..2000, 8..9).unwrap();
    compress(&pool);
    assert_eq!(pool.store.statistics().moved_blocks.get(), 0);
    pool.block_on(pool.store.renew_checkpoint()).unwrap();
    pool.restart();
    pool.store.set_compression(VOLUME, Compression::On);
    let reads = || pool.media.iter().map(|medium| medium.counters().reads).sum::<u64>();
    let before = reads();
    compress(&pool);
    assert_eq!(reads(), before);
}

#[test]
fn a_sweep_releases_the_compressed_blocks_that_incompressible_ones_have_replaced() {
    let pool = compressing(4, StoreOptions::default());
    for sectors in [2..3, 8..9] {
        write(&pool, VOLUME, 0..800, sectors).unwrap();
        compress(&pool);
    }
    assert_eq!((pool.store.volume_used_bytes(VOLUME), pool.store.compression().saved_bytes), (800 * 4096, 0));
}

#[test]
fn a_snapshot_keeps_its_blocks_in_compressed_form() {
    let pool = compressing(4, StoreOptions::default());
    write(&pool, VOLUME, 0..800, 2..3).unwrap();
    let snapshot = pool.append(VOLUME, vec![BlockWrite::Snapshot { record: "snapshot".into() }]).unwrap();
    write(&pool, VOLUME, 0..800, 8..9).unwrap();
    compress(&pool);
    assert!(pool.used_blocks() < 1020, "{}", pool.used_blocks());
    let kept = pool.block_on(pool.store.read_at(VOLUME, snapshot, BlockAddress(0), 800));
    assert!(kept.unwrap().concat() == contents(0..800, 2..3));
    pool.append(VOLUME, vec![BlockWrite::SnapshotDropped { snapshot }]).unwrap();
    pool.wait(Duration::from_secs(10));
    pool.block_on(pool.store.merge_map()).unwrap();
    assert_eq!((pool.used_blocks(), pool.store.compression().saved_bytes), (800, 0));
}

/// The cleaner has the least to gain when blocks save one sector, and pads the most on many disks.
#[test]
fn a_pool_that_overwrites_fill_refuses_them_and_can_be_emptied() {
    for (disks, sectors) in [(4, 1..2), (12, 7..8), (5, MIXED)] {
        let pool = compressing(disks, StoreOptions::default());
        let end = fill(&pool, &sectors);
        assert!(end > pool.capacity_blocks(), "{end} blocks");
        let scattered = (0..end / 8).map(|index| index * 7919 % (end / 8) * 8);
        let mut overwrites = scattered.map(|first| write(&pool, VOLUME, first..first + 8, 8..9));
        assert_eq!(overwrites.find_map(Result::err), Some(StoreError::OutOfSpace), "{disks} disks");
        pool.append(VOLUME, vec![BlockWrite::Hole { address: BlockAddress(0), count: end }]).unwrap();
        assert!(fill(&pool, &(8..9)) >= pool.capacity_blocks() - 64);
        assert!(!pool.was_reported("pool-stuck"));
    }
}

#[test]
fn a_reservation_and_a_quota_keep_room_for_overwrites() {
    for quota_bytes in [0, 4000 * 4096] {
        let pool = compressing(4, StoreOptions::default());
        pool.store.set_space_rule(VOLUME, SpaceRule { quota_bytes, reserved_bytes: 4000 * 4096 });
        [VOLUME, OTHER].into_iter().for_each(|volume| pool.store.bind_space(volume, true));
        write(&pool, VOLUME, 0..4000, 4..5).unwrap();
        compress(&pool);
        pool.fill(OTHER, 0);
        pool.store.set_compression(VOLUME, Compression::Formerly);
        let overwrite = async |first: u64| {
            let writes =
                Vec::from_iter((first..first + 50).map(|address| block(address, Version::default())));
            let _prepared = pool.store.prepare(VOLUME, &writes).await;
            pool.store.append(VOLUME, pool.next_version(), writes).await
        };
        for first in (0..4000).step_by(400) {
            let written = pool.block_on(try_join_all((first..first + 400).step_by(50).map(&overwrite)));
            let (used, saved) = (pool.store.volume_used_bytes(VOLUME), pool.store.volume_saved_bytes(VOLUME));
            assert!(written.is_ok(), "quota {quota_bytes}, at {first}: {used} used, {saved} saved");
        }
        pool.read(0..4000);
        assert_eq!(write(&pool, VOLUME, 4000..4600, 8..9), Err(StoreError::OutOfSpace));
    }
}

#[test]
fn damaged_frames_are_repaired_and_a_lost_disk_is_read_around() {
    let mut pool = compressing(5, StoreOptions::default());
    write(&pool, VOLUME, 0..2000, MIXED).unwrap();
    compress(&pool);
    let rot = |pool: &Pool, disk: usize| {
        let segments = pool.store.segments().into_iter().map(|(segment, _)| segment);
        for at in segments.flat_map(|segment| (1..32).step_by(3).map(move |row| (segment, row))) {
            let start = pool.store.array().offset(at.0, at.1);
            pool.media[disk].rot(start..start + 512);
        }
    };
    rot(&pool, 1);
    check(&pool, 0..2000, MIXED);
    scrub(&pool);
    assert_eq!(scrub(&pool).found, 0);
    pool.media.remove(3);
    pool.restart();
    check(&pool, 0..2000, MIXED);
}

#[test]
pub(super) fn the_cleaner_moves_the_blocks_of_a_lost_directory() {
    let mut pool = compressing(4, options_with_tree());
    write(&pool, VOLUME, 0..1000, MIXED).unwrap();
    compress(&pool);
    let all = pool.full_segments().into_iter().flat_map(|segment| headers(&pool, segment));
    let (header, place) =
        all.filter_map(|header| Some((header.clone(), pack::directories(&header).next()?.0))).next().unwrap();
    let offset = pool.store.array().offset(place.segment(), place.row());
    pool.media[place.slot().index()].rot(offset..offset + 512);
    pool.media[header.layout().parity_slot().unwrap().index()].rot(offset + 512..offset + 1024);
    assert!(pool.block_on(pool.store.parts().relocator.clean(vec![place.segment()])));
    pool.block_on(pool.store.renew_checkpoint()).unwrap();
    pool.restart();
    check(&pool, 0..1000, MIXED);
    pool.block_on(pool.store.audit()).unwrap();
}

/// Until a merge, the map does not tell the cleaner that the plain blocks are dead.
#[test]
fn a_late_move_of_the_plain_block_does_not_undo_compression() {
    let pool = compressing(4, StoreOptions::default());
    write(&pool, VOLUME, 0..100, 1..2).unwrap();
    let parts = pool.store.parts();
    let blocks = pool
        .block_on(relocation::find(&parts.contents, Lineage::newest(VOLUME), BlockAddress(0), 100))
        .unwrap();
    let moves = pool.block_on(parts.relocator.read(&blocks, LookupTime::now(&parts.relocator)));
    compress(&pool);
    let used = pool.used_blocks();
    pool.block_on(parts.relocator.move_down(moves, LookupTime::now(&parts.relocator))).unwrap();
    pool.block_on(pool.store.merge_map()).unwrap();
    assert!(pool.used_blocks() == used && used < 20);
    check(&pool, 0..100, 1..2);
}

#[test]
fn a_block_with_the_same_checksum_in_a_reused_segment_is_not_moved() {
    let pool = Pool::unkeyed((4, 32, 150), StoreOptions::default());
    write(&pool, VOLUME, 0..1000, MIXED).unwrap();
    let parts = pool.store.parts();
    let found_at = LookupTime::now(&parts.relocator);
    let found = relocation::find(&parts.contents, Lineage::newest(VOLUME), BlockAddress(0), 1);
    let blocks = pool.block_on(found).unwrap();
    assert_eq!(pool.block_on(parts.relocator.read(&blocks, found_at)).len(), 1);

    let (place, mut other) = (blocks[0].place, peek(&pool, blocks[0].place));
    let generation = || parts.segments.get(place.segment()).generation;
    let before = generation();
    assert!(pool.block_on(parts.relocator.clean(vec![place.segment()])));
    pool.block_on(pool.store.renew_checkpoint()).unwrap();
    while generation() == before || !pool.full_segments().contains(&place.segment()) {
        pool.write(OTHER, 0..500).unwrap();
    }
    other.iter_mut().zip(invisible_difference(1)).for_each(|(byte, difference)| *byte ^= difference);
    assert_eq!(Crc32::of(&other), blocks[0].plain_checksum());
    overwrite(&pool, place.slot(), pool.store.array().offset(place.segment(), place.row()), &other);
    assert!(pool.block_on(parts.relocator.read(&blocks, found_at)).is_empty());
}

#[test]
fn repairs_of_one_row_do_not_undo_each_other() {
    let pool = compressing(4, StoreOptions::default());
    write(&pool, VOLUME, 0..500, 1..2).unwrap();
    compress(&pool);
    let parts = pool.store.parts();
    let found = relocation::find(&parts.contents, Lineage::newest(VOLUME), BlockAddress(0), 500);
    let blocks = pool.block_on(found).unwrap();
    let mut rows = blocks.chunk_by(|one, other| one.place.first_row() == other.place.first_row());
    let blocks = rows.find(|row| row.len() == SECTORS).unwrap();
    let row = blocks[0].place.first_row();
    let good = peek(&pool, row);
    overwrite(&pool, row.slot(), pool.store.array().offset(row.segment(), row.row()), &[7; BLOCK_SIZE]);
    let repairs = blocks.iter().map(|block| parts.reader.repair_frame(block.place, block.plain_checksum()));
    assert!(pool.block_on(join_all(repairs)).iter().all(Option::is_some));
    assert!(peek(&pool, row) == good);
}

#[test]
fn a_compressed_block_beyond_parity_is_restored_from_a_copy() {
    let pool = compressing(4, StoreOptions::default());
    write(&pool, VOLUME, 0..100, 4..5).unwrap();
    let snapshot = pool.append(VOLUME, vec![BlockWrite::Snapshot { record: "snapshot".into() }]).unwrap();
    compress(&pool);
    let found = relocation::find(&pool.store.parts().contents, Lineage::newest(VOLUME), BlockAddress(50), 1);
    let place = pool.block_on(found).unwrap()[0].place;
    let offset = pool.store.array().offset(place.segment(), place.row());
    (0..4).for_each(|slot| overwrite(&pool, Slot(slot), offset, &[slot + 1; BLOCK_SIZE]));
    let read = || pool.block_on(pool.store.read_at(VOLUME, snapshot, BlockAddress(50), 1));
    assert!(read().is_err());
    let data = contents(50..51, 4..5);
    assert_eq!(
        pool.block_on(pool.store.restore(VOLUME, snapshot, BlockAddress(50), data.clone().into())),
        Ok(true)
    );
    assert!(read().unwrap().concat() == data);
}

pub(super) fn compressing(disks: u64, options: StoreOptions) -> Pool {
    let pool = Pool::new(disks, 32, 100, options);
    pool.store.set_compression(VOLUME, Compression::On);
    pool
}

pub(super) fn compress(pool: &Pool) {
    pool.within(Duration::from_secs(600), pool.store.compress()).expect("the sweep ends").unwrap();
}

/// Writes new blocks until the pool is full even after compression. Returns their number.
pub(super) fn fill(pool: &Pool, sectors: &Range<u64>) -> u64 {
    let mut end = 0;
    loop {
        let before = end;
        while write(pool, VOLUME, end..end + 64, sectors.clone()).is_ok() {
            end += 64;
        }
        if end == before && end > 0 {
            return end;
        }
        compress(pool);
        pool.wait(Duration::from_secs(30));
    }
}

/// Writes blocks that compress to each of these numbers of sectors in turn.
pub(super) fn write(
    pool: &Pool,
    volume: VolumeId,
    blocks: Range<u64>,
    sectors: Range<u64>,
) -> Result<(), StoreError> {
    Vec::from_iter(blocks).chunks(256).try_for_each(|addresses| {
        let block = |address: &u64| {
            let data: Bytes = AlignedBuf::copy_of(&contents(*address..address + 1, sectors.clone())).freeze();
            BlockWrite::block(BlockAddress(*address), data)
        };
        pool.append(volume, addresses.iter().map(block).collect()).map(drop)
    })
}

pub(super) fn check(pool: &Pool, blocks: Range<u64>, sectors: Range<u64>) {
    for count in [1, 100] {
        for first in blocks.clone().step_by(count as usize) {
            let read = pool.block_on(pool.store.read(VOLUME, BlockAddress(first), count));
            assert!(
                read.unwrap().concat() == contents(first..first + count, sectors.clone()),
                "block {first}"
            );
        }
    }
}

fn contents(blocks: Range<u64>, sectors: Range<u64>) -> Vec<u8> {
    let block = |address: u64| {
        let (random, sectors) =
            (Random::new(address), sectors.start + address % (sectors.end - sectors.start));
        let mut data = Vec::from_iter((0..sectors * 64 - 20).flat_map(|_| random.next().to_le_bytes()));
        data.resize(BLOCK_SIZE, 0);
        data
    };
    blocks.map(block).collect::<Vec<_>>().concat()
}

const MIXED: Range<u64> = 1..9;
