//! A host that chooses its blocks to harm another volume: through parity, torn stripes, dropped writes and reused
//! segments. It knows everything but the pool's keys.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join;

use gemel_array::geometry::StripeLayout;
use gemel_array::superblock::{
    COPY_OFFSETS, LogKey, MIN_FORMAT, NARROW_FORMAT, SUPERBLOCK_BYTES, Superblock,
};
use gemel_array::{Array, Location, MemberSet, SegmentIndex, Slot, parity};
use gemel_base::buffer::{AlignedBuf, BufferPool};
use gemel_base::checksum::Crc32;
use gemel_base::event;
use gemel_base::units::{BLOCK_SIZE, BlockAddress, Version, VolumeId};
use gemel_disk::{Disk, Operation};
use gemel_format::batch::{BatchHeader, BatchKind, Content, Entry, SegmentUse};
use gemel_format::root::Root;
use gemel_format::{mac, narrow};
use gemel_store_api::{BlockStore, BlockWrite, SnapshotStore};
use gemel_testkit::disk::SimulatedDisk;
use gemel_testkit::fault::{Effect, Fault};

use super::pool::{Pool, options_with_tree};
use super::removal::RemoveDisk;
use crate::base::options::{StoreOptions, Stripes};
use crate::io::image::SegmentImage;
use crate::pool::Store;
use gemel_segments::SegmentState;

pub(super) const VICTIM: VolumeId = VolumeId(1);
pub(super) const ATTACKER: VolumeId = VolumeId(2);
pub(super) const VICTIM_BLOCKS: u64 = 12;

/// Whether the pool was written with MACs, or by a release without them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Era {
    Macs,
    Legacy,
}

/// How a forged header differs from the real one.
#[derive(Clone, Copy, Debug)]
enum Forgery {
    /// The log seems to continue in a later incarnation.
    Incarnation,
    /// Later batches seem to have been acknowledged.
    Acknowledged,
    /// The attacker's block becomes the victim's.
    Entry,
}

#[test]
pub(super) fn parity_is_not_taken_for_a_header() {
    parity_is_not_taken_for_a_header_in(Era::Macs);
}

#[test]
pub(super) fn parity_is_not_taken_for_a_header_of_an_earlier_release() {
    parity_is_not_taken_for_a_header_in(Era::Legacy);
}

fn parity_is_not_taken_for_a_header_in(era: Era) {
    for forgery in [Forgery::Incarnation, Forgery::Acknowledged, Forgery::Entry] {
        for (disks, missing) in
            [3, 4, 6].into_iter().flat_map(|disks| (0..=disks).map(move |slot| (disks, slot)))
        {
            let case = format!("{forgery:?} on {disks} disks, without disk {missing}");
            let (mut pool, contents) = with_victim(disks, StoreOptions::default());
            (0..24).for_each(|turn| forge_through_parity(&pool, forgery, turn));
            pool.wait(Duration::from_secs(1));
            end_era(&pool, era);
            pool.media.retain(|medium| medium.name() != format!("disk{missing}"));
            pool.reopen().unwrap_or_else(|error| panic!("{case}: {error}"));
            assert!(read(&pool, VICTIM, 0..VICTIM_BLOCKS) == contents, "{case}: after replay");
            let forged = read(&pool, ATTACKER, 0..24);
            assert_eq!(scrub(&pool), 0, "{case}");
            clean(&pool);
            pool.restart();
            assert!(read(&pool, VICTIM, 0..VICTIM_BLOCKS) == contents, "{case}: after cleaning");
            assert!(read(&pool, ATTACKER, 0..24) == forged, "{case}: after cleaning");
        }
    }
}

/// Without the rest of its row, only the MAC shows that the parity is no header.
#[test]
pub(super) fn the_parity_of_a_torn_stripe_is_not_taken_for_a_header() {
    let mut forgeries = 0;
    for writes in 1..=6 {
        let (mut pool, contents) = with_victim(3, StoreOptions::default());
        (0..writes).for_each(|block| pool.write(ATTACKER, block..block + 1).unwrap());
        let real = last_header(&pool);
        let (own, parity) = (real.layout().data_slot(0), real.layout().parity_slot().unwrap());
        let drop = Entry { volume: VICTIM, content: Content::VolumeDropped, ..mac::blank_entry() };
        let mut forged = BatchHeader { entries: vec![real.entries[0].clone(), drop], ..real.clone() };
        forged.members = real.members.without(own);
        forgeries += usize::from(forged.layout().data_slot(0) == parity);
        // Only the parity was written.
        let offset = pool.store.array().offset(real.place.segment, real.first_row);
        for slot in real.members.iter() {
            let block = if slot == parity { forged.encode().0 } else { noise(slot.0.into()) };
            overwrite(&pool, slot, offset, &block);
        }
        pool.restart();
        assert!(read(&pool, VICTIM, 0..VICTIM_BLOCKS) == contents, "{writes} writes");
    }
    assert!(forgeries > 0);
}

#[test]
pub(super) fn a_header_of_an_earlier_release_needs_the_log_key() {
    // One disk has no parity that could contradict the block.
    let (mut pool, contents) = with_victim(1, StoreOptions::default());
    let mut forged =
        BatchHeader { key: LogKey([0; 16]), entries: Vec::new(), height: 1, ..next_header(&pool, 0) };
    (forged.incarnation, forged.number, forged.first_row) = (100, 1000, forged.first_row + 1);
    pool.append(ATTACKER, vec![data(0, &forged.encode().0)]).unwrap();
    end_era(&pool, Era::Legacy);
    pool.restart();
    assert!(read(&pool, VICTIM, 0..VICTIM_BLOCKS) == contents);
}

/// One block of the row still holds the attacker's data, with the new block's checksum. Another is reconstructed.
#[test]
pub(super) fn a_torn_stripe_is_not_completed_with_an_old_block() {
    for (stale, torn) in (0..5).flat_map(|stale| (0..5).map(move |torn| (Slot(stale), Slot(torn)))) {
        let (mut pool, old) = with_victim_in_full_stripes();
        let header = write_together(&pool);
        let at = |slot| Location::of_row(header.place.segment, slot, header.first_row);
        change(&pool, at(stale), &invisible_difference(1));
        change(&pool, at(torn), &noise(2));
        pool.restart();
        let found = read(&pool, VICTIM, 0..1);
        assert!(found == noise(3) || found == old[..BLOCK_SIZE], "{stale:?} is stale, {torn:?} is torn");
        let snapshots = pool.store.snapshots(ATTACKER).unwrap();
        assert!(
            snapshots.iter().all(|snapshot| snapshot.record == RECORD),
            "{stale:?}, {torn:?}: {snapshots:?}"
        );
    }
}

/// The batch was acknowledged, so it must be repaired: whether or not a later batch proves that.
#[test]
pub(super) fn recovery_repairs_an_old_block_with_the_right_checksum() {
    for (stale, is_proven) in (0..5).flat_map(|stale| [(Slot(stale), false), (Slot(stale), true)]) {
        let (mut pool, _) = with_victim_in_full_stripes();
        let header = write_together(&pool);
        if is_proven {
            pool.wait(Duration::from_secs(1));
        }
        change(
            &pool,
            Location::of_row(header.place.segment, stale, header.first_row),
            &invisible_difference(1),
        );
        pool.world.crash();
        let rescued = open_read_only(&pool, None);
        assert_eq!(rescued.snapshots(ATTACKER).unwrap()[0].record, RECORD, "{stale:?}, in a rescue");
        pool.restart();
        let errors: u64 = pool.store.array().status().iter().map(|disk| disk.repairs).sum();
        assert!(is_proven || errors == 0, "a crash may have interrupted that write");
        assert_written_together(&pool, stale);
        assert_eq!(scrub(&pool), 0);
    }
}

#[test]
pub(super) fn a_scrub_repairs_an_old_block_with_the_right_checksum() {
    for stale in (0..5).map(Slot) {
        let (pool, _) = with_victim_in_full_stripes();
        let header = write_together(&pool);
        let place = Location::of_row(header.place.segment, stale, header.first_row);
        let written = peek(&pool, place);
        change(&pool, place, &invisible_difference(1));
        assert_eq!((scrub(&pool), scrub(&pool)), (1, 0), "{stale:?}");
        assert!(peek(&pool, place) == written, "{stale:?}");
    }
}

#[test]
fn a_rescue_prefers_parity_to_the_old_blocks_of_an_outdated_disk() {
    for outdated in (0..4).map(Slot) {
        let (pool, contents) = with_victim(4, StoreOptions::default());
        let segment = pool.store.parts().log.position().heads[0].current.unwrap().segment;
        pool.block_on(pool.store.close());
        (0..16).for_each(|row| {
            change(&pool, Location::of_row(segment, outdated, row), &invisible_difference(1))
        });
        let rescued = open_read_only(&pool, Some(outdated));
        let found = pool.block_on(rescued.read(VICTIM, BlockAddress(0), VICTIM_BLOCKS)).unwrap();
        assert!(found.concat() == contents, "{outdated:?}");
    }
}

/// Reconstruction with an old block beside a narrow stripe gives the real header, but with other padding.
#[test]
fn a_header_of_an_earlier_release_is_not_reconstructed_with_another_checksum() {
    for writes in 1..=6 {
        let (mut pool, contents) = with_victim(6, StoreOptions::default());
        (0..writes).for_each(|block| pool.write(ATTACKER, block..block + 1).unwrap());
        let real = last_header(&pool);
        pool.wait(Duration::from_secs(1));
        end_era(&pool, Era::Legacy);
        let mut difference = vec![0; BLOCK_SIZE];
        difference[BLOCK_SIZE - 1] = 1;
        let checksum = Crc32::of(&difference).0 ^ Crc32::of(&[0; BLOCK_SIZE]).0;
        difference[8..12].copy_from_slice(&checksum.to_le_bytes());
        let beside = pool.store.array().live().difference(real.members).iter().next().unwrap();
        change(&pool, Location::of_row(real.place.segment, beside, real.first_row), &difference);
        pool.media.remove(real.layout().data_slot(0).index());
        pool.restart();
        assert!(read(&pool, VICTIM, 0..VICTIM_BLOCKS) == contents, "{writes} writes");
    }
}

#[test]
fn the_log_of_an_earlier_release_is_replayed_only_once() {
    let (mut pool, _) = with_victim(4, StoreOptions::default());
    end_era(&pool, Era::Legacy);
    let checkpoints = |pool: &mut Pool| {
        pool.restart();
        pool.write(VICTIM, 0..1).unwrap();
        pool.wait(Duration::from_secs(1));
        pool.store.statistics().checkpoints.get()
    };
    assert_eq!([checkpoints(&mut pool), checkpoints(&mut pool)], [1, 0]);
}

/// The other disks in a narrow stripe's row still hold the attacker's blocks.
#[test]
pub(super) fn a_narrow_stripe_is_reconstructed_without_the_blocks_beside_it() {
    let kinds =
        [(Era::Macs, 6, Stripes::Narrow), (Era::Legacy, 6, Stripes::Narrow), (Era::Macs, 7, Stripes::Shared)];
    for ((era, disks, stripes), slot) in (0..6).flat_map(|slot| kinds.map(|kind| (kind, Slot(slot)))) {
        let mut pool = Pool::earlier(stripes, (disks, 16, 40), StoreOptions::default());
        for round in 0..40 {
            let blocks = (0..200).map(|address| data(address, &invisible_difference(round * 200 + address)));
            pool.append(ATTACKER, blocks.collect()).unwrap();
        }
        let contents: Vec<u8> = (0..60).flat_map(noise).collect();
        (0..60).for_each(|address| _ = pool.append(VICTIM, vec![data(address, &noise(address))]).unwrap());
        pool.block_on(pool.store.renew_checkpoint()).unwrap();
        end_era(&pool, era);
        pool.restart();
        let check = |pool: &Pool, when: &str| {
            let singly: Vec<u8> =
                (0..60).flat_map(|address| read(pool, VICTIM, address..address + 1)).collect();
            assert!(singly == contents && read(pool, VICTIM, 0..60) == contents, "{era:?}, {slot:?}: {when}");
        };
        let medium = pool.media[slot.index()].clone();
        medium.inject(Fault::always(Operation::Read, Effect::Stall(Duration::from_secs(2))));
        check(&pool, "slow");
        assert!(pool.store.array().counters().reconstructed_rows.get() > 0);
        medium.clear_faults();
        pool.block_on(pool.store.array().remove_disk(slot, "it was removed")).unwrap();
        check(&pool, "failed");
        clean(&pool);
        check(&pool, "cleaned");
    }
}

#[test]
fn a_checkpoint_is_not_read_from_old_blocks_with_the_right_checksums() {
    for slot in (0..4).map(Slot) {
        let (mut pool, contents) = with_victim(4, StoreOptions::default());
        pool.block_on(pool.store.renew_checkpoint()).unwrap();
        for segment in segments(&pool, SegmentState::Checkpoint) {
            (0..16).for_each(|row| {
                change(&pool, Location::of_row(segment, slot, row), &invisible_difference(1))
            });
        }
        pool.restart();
        assert!(read(&pool, VICTIM, 0..VICTIM_BLOCKS) == contents, "{slot:?}");
    }
}

/// A disk that missed the write of a table still has the attacker's blocks, made for the pool's first table.
#[test]
pub(super) fn a_table_is_not_read_from_old_blocks_made_for_it() {
    for slot in (0..4).map(Slot) {
        let (mut pool, contents) = with_victim(4, options_with_tree());
        pool.block_on(pool.store.renew_checkpoint()).unwrap();
        let [segment] = segments(&pool, SegmentState::Table)[..] else { panic!("not one table") };
        let parts = pool.store.parts().clone();
        let (_, stripes) = parts.contents.borrow().map.tables().stripes_in(segment).unwrap();
        let (stripe, predicted) = (&stripes[0], parts.log.position().incarnation << 32);
        for (column, row) in (0..3).flat_map(|column| (0..stripe.height).map(move |row| (column, row))) {
            let Some(number) = stripe.block_at(column, row) else { continue };
            let rest = [0; BLOCK_SIZE - 4];
            let checksum = Crc32::of_pieces(&[&predicted.to_le_bytes()[..], &number.to_le_bytes(), &rest]);
            if stripe.layout.data_slot(column as usize) == slot {
                let offset = pool.store.array().offset(segment, row);
                overwrite(&pool, slot, offset, &[&checksum.0.to_le_bytes()[..], &rest].concat());
            }
        }
        pool.restart();
        assert!(read(&pool, VICTIM, 0..VICTIM_BLOCKS) == contents, "{slot:?}");
    }
}

/// A disk misdirects the attacker's write to one of its superblocks, or to both.
#[test]
pub(super) fn a_superblock_needs_the_log_key() {
    for copies in [&COPY_OFFSETS[..1], &COPY_OFFSETS[1..], &COPY_OFFSETS[..]] {
        let (mut pool, contents) = with_victim(3, StoreOptions::default());
        let mut forged = Superblock::decode(&pool.media[0].peek(0..SUPERBLOCK_BYTES as u64)).unwrap();
        (forged.record.log_key, forged.record.generation) = (LogKey([0; 16]), 1 << 40);
        (forged.record.root, forged.record.confirmed_generation) = (Vec::new(), 0);
        copies.iter().for_each(|offset| overwrite(&pool, Slot(0), *offset, &forged.encode()));
        pool.restart();
        assert!(read(&pool, VICTIM, 0..VICTIM_BLOCKS) == contents, "{copies:?}");
    }
}

/// A pool and the contents of its victim.
pub(super) fn with_victim(disks: u64, options: StoreOptions) -> (Pool, Vec<u8>) {
    // Without shared rows, a host can tell where its next batch goes, and any release can have written the pool.
    add_victim(Pool::earlier(Stripes::Narrow, (disks, 16, 120), options))
}

fn with_victim_in_full_stripes() -> (Pool, Vec<u8>) {
    add_victim(Pool::earlier(Stripes::Full, (5, 16, 120), StoreOptions::default()))
}

fn add_victim(pool: Pool) -> (Pool, Vec<u8>) {
    pool.write(VICTIM, 0..VICTIM_BLOCKS).unwrap();
    let contents = read(&pool, VICTIM, 0..VICTIM_BLOCKS);
    (pool, contents)
}

/// For [`Era::Legacy`], leaves the superblocks as such a release does: without the MAC key, and in its format.
pub(super) fn end_era(pool: &Pool, era: Era) {
    let array = pool.store.array();
    if era == Era::Legacy {
        pool.block_on(array.commit(Root::decode(&array.root()).unwrap().encode())).unwrap();
        let format = if narrow::are_possible(array, array.all_slots()) { NARROW_FORMAT } else { MIN_FORMAT };
        for (slot, at) in array.all_slots().iter().flat_map(|slot| COPY_OFFSETS.map(|at| (slot, at))) {
            let copy = pool.media[slot.index()].peek(at..at + SUPERBLOCK_BYTES as u64);
            let mut superblock = Superblock::decode(&copy).unwrap();
            superblock.record.format = format;
            overwrite(pool, slot, at, &superblock.encode());
        }
    }
}

/// Writes a block that makes its row's parity a header, if there are members that put a header on that disk.
fn forge_through_parity(pool: &Pool, forgery: Forgery, address: u64) {
    let real = next_header(pool, address);
    let mut forged = real.clone();
    match forgery {
        Forgery::Incarnation => (forged.incarnation, forged.number) = (1 << 40, real.number + (1 << 40)),
        Forgery::Acknowledged => {
            (forged.acknowledged_through, forged.number) = (1 << 39, real.number + (1 << 40))
        }
        Forgery::Entry => {
            let entry = &mut forged.entries[1];
            (entry.volume, entry.address, entry.version.epoch) =
                (VICTIM, BlockAddress(address % VICTIM_BLOCKS), 1 << 20);
            entry.content = Content::Data {
                checksum: real.entries[1].payload_checksum().unwrap().bind(&entry.identity()),
            };
        }
    }
    let all = pool.store.array().live();
    let subsets = (1..=all.0).map(MemberSet).filter(|members| members.width() > 2);
    let fitting = subsets.filter(|members| {
        Some(StripeLayout::new(*members, forged.number).data_slot(0)) == real.layout().parity_slot()
    });
    let finds_block = |members: &MemberSet| {
        StripeLayout::new(*members, forged.number).data_slot(1) == real.layout().data_slot(1)
    };
    forged.members =
        fitting.max_by_key(|members| (finds_block(members), members.width())).unwrap_or(real.members);
    let mut difference = real.encode().0;
    parity::xor_into(&mut difference, &forged.encode().0);
    pool.append(ATTACKER, vec![data(address, &difference)]).unwrap();
}

/// What a host can predict of the header of its next write of one block. Fields that it does not change may be wrong.
fn next_header(pool: &Pool, address: u64) -> BatchHeader {
    let position = pool.store.parts().log.position();
    let head = position.heads[0];
    let is_full = head.row == pool.store.array().geometry().rows;
    let (place, first_row) =
        if is_full { (head.next.unwrap(), 0) } else { (head.current.unwrap(), head.row) };
    let all = pool.store.array().live();
    let mut entry = Entry { volume: ATTACKER, address: BlockAddress(address), ..mac::blank_entry() };
    (entry.version.epoch, entry.content) = (1, Content::Data { checksum: Crc32(0) });
    BatchHeader {
        kind: BatchKind::Log,
        pool: pool.store.array().pool(),
        key: LogKey([0; 16]),
        incarnation: position.incarnation,
        number: position.last_number + 1,
        place,
        first_row,
        height: 1,
        members: if first_row == 0 {
            all
        } else {
            narrow::stripe_for(StripeLayout::new(all, 0), first_row, 2).map_or(all, |stripe| stripe.members())
        },
        previous: Crc32(0),
        acknowledged_through: position.last_number,
        heads: Default::default(),
        entries: vec![mac::blank_entry(), entry],
    }
}

/// The header of the newest batch, which must be the foreground head's.
pub(super) fn last_header(pool: &Pool) -> BatchHeader {
    let position = pool.store.parts().log.position();
    let SegmentUse { segment, .. } = position.heads[0].current.unwrap();
    let image = pool.block_on(SegmentImage::read(pool.store.array(), segment)).unwrap();
    let is_last = |header: &BatchHeader| header.number == position.last_number;
    image.header_at(position.heads[0].row - 1, &[], is_last).unwrap().header
}

const RECORD: &[u8] = &[1, 2, 3];

/// Writes one row with a block of the victim, and a block and a snapshot record of the attacker.
fn write_together(pool: &Pool) -> BatchHeader {
    let version = |sequence| Version { epoch: 2, sequence };
    let victim = pool.store.append(VICTIM, version(1), vec![data(0, &noise(3))]);
    let block = pool.store.append(ATTACKER, version(1), vec![data(0, &noise(4))]);
    let snapshot = BlockWrite::Snapshot { record: Bytes::from_static(RECORD) };
    let snapshot = pool.store.append(ATTACKER, version(2), vec![snapshot]);
    assert_eq!(pool.block_on(join(victim, join(block, snapshot))), (Ok(()), (Ok(()), Ok(()))));
    let header = last_header(pool);
    assert_eq!((header.height, header.entries.len()), (1, mac::MAC_ENTRIES + 3));
    header
}

fn assert_written_together(pool: &Pool, stale: Slot) {
    assert!(read(pool, VICTIM, 0..1) == noise(3) && read(pool, ATTACKER, 0..1) == noise(4), "{stale:?}");
    assert_eq!(pool.store.snapshots(ATTACKER).unwrap()[0].record, RECORD, "{stale:?}");
}

pub(super) fn open_read_only(pool: &Pool, outdated: Option<Slot>) -> Store {
    let world = pool.executor.world("rescue");
    let copies = COPY_OFFSETS
        .map(|at| Superblock::decode(&pool.media[0].peek(at..at + SUPERBLOCK_BYTES as u64)).unwrap());
    let mut record =
        copies.map(|copy| copy.record).into_iter().max_by_key(|record| record.generation).unwrap();
    outdated.iter().for_each(|slot| record.disks[slot.index()].member = false);
    let disk = |slot: Slot| Some(SimulatedDisk::open(&pool.media[slot.index()], world.clone()) as _);
    let array = Array::open_read_only(record, disk, world.clone(), BufferPool::new(1 << 20));
    pool.block_on(Store::open(array, world, StoreOptions::default(), event::discard())).unwrap().0
}

/// Returns the number of errors found.
fn scrub(pool: &Pool) -> u64 {
    let all = pool.store.segments().into_iter();
    all.map(|(segment, _)| pool.block_on(pool.store.scrub_segment(segment)).unwrap().found).sum()
}

/// Moves the live blocks out of all full segments, and frees these.
fn clean(pool: &Pool) {
    for segment in pool.full_segments() {
        if pool.store.parts().segments.get(segment).state == SegmentState::Sealed {
            pool.block_on(pool.store.parts().relocator.clean(vec![segment]));
            pool.block_on(pool.store.renew_checkpoint()).unwrap();
        }
    }
}

fn segments(pool: &Pool, state: SegmentState) -> Vec<SegmentIndex> {
    let all = pool.store.segments().into_iter();
    all.filter(|(_, segment)| segment.state == state).map(|(index, _)| index).collect()
}

pub(super) fn read(pool: &Pool, volume: VolumeId, blocks: Range<u64>) -> Vec<u8> {
    pool.block_on(pool.store.read(volume, BlockAddress(blocks.start), blocks.end - blocks.start))
        .unwrap()
        .concat()
}

pub(super) fn data(address: u64, block: &[u8]) -> BlockWrite {
    let data = AlignedBuf::copy_of(block).freeze();
    BlockWrite::block(BlockAddress(address), data)
}

pub(super) fn noise(seed: u64) -> Vec<u8> {
    (1..=BLOCK_SIZE as u64 / 8)
        .flat_map(|word| (word * 0x9e37_79b9).wrapping_mul(seed + 1).to_le_bytes())
        .collect()
}

/// A block with the checksum of zeros. Its XOR with any other block has that block's checksum.
pub(super) fn invisible_difference(seed: u64) -> Vec<u8> {
    let mut block = noise(seed)[4..].to_vec();
    block.extend((Crc32::of(&block).0 ^ Crc32::of(&[0; BLOCK_SIZE - 4]).0).to_le_bytes());
    assert_eq!(Crc32::of(&block), Crc32::of(&[0; BLOCK_SIZE]));
    block
}

pub(super) fn peek(pool: &Pool, place: Location) -> Vec<u8> {
    let offset = pool.store.array().offset(place.segment(), place.row());
    pool.media[place.slot().index()].peek(offset..offset + BLOCK_SIZE as u64)
}

/// XORs `difference` into a block on its disk.
pub(super) fn change(pool: &Pool, place: Location, difference: &[u8]) {
    let mut block = peek(pool, place);
    parity::xor_into(&mut block, difference);
    overwrite(pool, place.slot(), pool.store.array().offset(place.segment(), place.row()), &block);
}

pub(super) fn overwrite(pool: &Pool, slot: Slot, offset: u64, bytes: &[u8]) {
    let disk = SimulatedDisk::open(&pool.media[slot.index()], pool.executor.world("fault"));
    pool.block_on(disk.write(offset, vec![AlignedBuf::copy_of(bytes).freeze()])).unwrap();
    pool.block_on(disk.flush()).unwrap();
}
