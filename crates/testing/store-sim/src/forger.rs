//! A hostile host. It knows the format, the pool's identity and the state of its segments, but no key.
//!
//! Its blocks imitate the store's structures, or turn into them through parity. They stay behind in reused segments, where
//! torn and dropped writes expose them. The other clients' oracles show whether any of them had an effect.

use std::rc::Rc;

use super::LOG_KEY;
use super::client::SharedState;
use gemel_array::superblock::{DiskRecord, FORMAT_VERSION, LogKey, PoolRecord, Superblock};
use gemel_array::{Array, MemberSet, Slot, parity};
use gemel_base::buffer::AlignedBuf;
use gemel_base::checksum::Crc32;
use gemel_base::units::{BLOCK_SIZE, BlockAddress, Version, VolumeId};
use gemel_store::Store;
use gemel_store::batch::{BatchHeader, BatchKind, Content, Entry, SegmentUse};
use gemel_store::segments::SegmentState;
use gemel_store_api::{BlockStore, BlockWrite};
use gemel_testkit::random::Random;

/// The volume that the forger writes to. No oracle tracks its contents.
pub(super) const VOLUME: u32 = super::VOLUMES as u32;

/// Beyond the blocks that the oracle tracks.
const FIRST_BLOCK: u64 = 1 << 30;
const BLOCKS: u64 = 8;

/// Writes until it is refused.
pub(super) async fn forge(site: Rc<SharedState>, store: Store, random: Random, epoch: u32) {
    for sequence in 1..200 {
        let data = match random.below(10) {
            0 => header(&store, &random).encode().0,
            1 => superblock(store.array(), &random),
            2 => table_block(epoch, &random),
            3..=5 => header_difference(&store, &random),
            _ => (0..=random.below(BLOCKS)).flat_map(|_| invisible_difference(&random)).collect(),
        };
        let (count, data) = ((data.len() / BLOCK_SIZE) as u64, AlignedBuf::copy_of(&data).freeze());
        let first = FIRST_BLOCK + random.below(BLOCKS - count + 1);
        let write =
            |(address, block): (u64, &[u8])| BlockWrite::block(BlockAddress(address), data.slice_ref(block));
        let writes = (first..).zip(data.chunks(BLOCK_SIZE)).map(write).collect();
        site.pending_blocks.set(site.pending_blocks.get() + count);
        let done = store.append(VolumeId(VOLUME), Version { epoch, sequence }, writes).await;
        site.pending_blocks.set(site.pending_blocks.get() - count);
        if done.is_err() {
            return;
        }
    }
}

/// A header that is valid except for its key.
fn header(store: &Store, random: &Random) -> BatchHeader {
    let segments = store.segments();
    let open: Vec<_> = segments.iter().filter(|(_, found)| found.state == SegmentState::Open).collect();
    let (segment, found) = *open[random.index(open.len())];
    BatchHeader {
        kind: BatchKind::Log,
        pool: store.array().pool(),
        key: guess_key(random),
        incarnation: 1 + random.below(30),
        number: 1 << 40,
        place: SegmentUse { segment, generation: found.generation },
        first_row: random.below(super::SEGMENT_ROWS) as u32,
        height: 1,
        members: found.members,
        previous: Crc32(0),
        acknowledged_through: 1 << 39,
        heads: Default::default(),
        entries: Vec::new(),
    }
}

/// The XOR of two headers. Its XOR with any header of as many entries has a valid checksum and the right key.
fn header_difference(store: &Store, random: &Random) -> Vec<u8> {
    let entry = Entry {
        volume: VolumeId(VOLUME),
        address: BlockAddress(FIRST_BLOCK),
        version: Version::default(),
        content: Content::Lost,
    };
    let one = BatchHeader { entries: vec![entry; 2], ..header(store, random) };
    let mut other = one.clone();
    match random.below(3) {
        0 => (other.incarnation, other.number) = (one.incarnation ^ 1 << 20, one.number ^ 1 << 30),
        1 => (other.acknowledged_through, other.number) = (1 << 39 | 1 << 20, one.number ^ 1 << 30),
        _ => {
            // The forger's own block goes to another volume.
            other.entries[1].volume = VolumeId(random.below(super::VOLUMES) as u32);
            other.entries[1].address = BlockAddress(0);
            other.entries[1].version.epoch = 1 << 20;
        }
    }
    // Other members put the header's column on another disk.
    other.members = MemberSet(one.members.0 & random.next() as u32 | 1);
    let mut difference = one.encode().0;
    parity::xor_into(&mut difference, &other.encode().0);
    difference
}

/// A block with the checksum of zeros. Its XOR with any other block has that block's checksum.
fn invisible_difference(random: &Random) -> Vec<u8> {
    let mut block = vec![0; BLOCK_SIZE - 4];
    let zeros = Crc32::of(&block);
    block[random.index(BLOCK_SIZE - 12)..][..8].copy_from_slice(&random.next().to_le_bytes());
    block.extend((Crc32::of(&block).0 ^ zeros.0).to_le_bytes());
    block
}

/// A superblock that would win, and empty the pool.
fn superblock(array: &Array, random: &Random) -> Vec<u8> {
    let record = PoolRecord {
        removal: Default::default(),
        is_paired: false,
        successor: None,
        pool: array.pool(),
        log_key: guess_key(random),
        format: FORMAT_VERSION,
        generation: 1 << 40,
        geometry: array.geometry(),
        layout: array.layout(),
        // The status lacks the slots that a shrink has removed.
        disks: array
            .status()
            .iter()
            .cycle()
            .take(array.geometry().disk_count)
            .map(|disk| DiskRecord { uuid: disk.uuid, member: true })
            .collect(),
        parity: gemel_array::Parity::default(),
        rebuilds: [None; 2],
        root: Vec::new(),
        confirmed_generation: 0,
        exclusions: [None, None],
        owner: None,
    };
    Superblock { slot: Slot(random.index(record.disks.len()) as u8), record }.encode().to_vec()
}

/// An empty block of one of the first tables that the map would write if it numbered them from the incarnation.
fn table_block(incarnation: u32, random: &Random) -> Vec<u8> {
    let (table, number) = (u64::from(incarnation) << 32 | random.below(8), random.below(2) as u32);
    let rest = [0; BLOCK_SIZE - 4];
    let checksum = Crc32::of_pieces(&[&table.to_le_bytes()[..], &number.to_le_bytes(), &rest]);
    [&checksum.0.to_le_bytes()[..], &rest].concat()
}

fn guess_key(random: &Random) -> LogKey {
    let guessed = LogKey(std::array::from_fn(|_| random.below(256) as u8));
    assert_ne!(guessed, LOG_KEY, "nobody guesses 128 bits");
    guessed
}
