//! Reconstruction in a row with double parity that has the header of a narrow stripe among the blocks of a full one.

use std::collections::BTreeMap;
use std::rc::Rc;

use gemel_array::{FormatOptions, parity};
use gemel_base::buffer::BufferPool;
use gemel_base::event::discard;
use gemel_base::units::BLOCK_SIZE;
use gemel_testkit::disk::SimulatedDisk;
use gemel_testkit::executor::Executor;
use gemel_testkit::medium::SimulatedMedium;

use super::*;
use crate::batch::{BatchKind, Content, Entry, SegmentUse};
use crate::mac::blank_entry;
use crate::root::LogPosition;

/// The narrow stripe is the newer one, and its parity disks have dropped their writes.
#[test]
fn an_old_page_with_the_same_crc_is_not_reconstructed_from_the_full_stripe() {
    let [old, new] = [1, 2].map(|byte| {
        let body = [byte; BLOCK_SIZE - 4];
        Bytes::from([&body[..], &Crc32::of(&body).0.to_le_bytes()].concat())
    });
    assert_eq!(Crc32::of(&old), Crc32::of(&new));
    assert!(reconstructed(&old, &new, Crc32::of(&new)).is_none());
}

/// The full stripe is the newer one, and the header's disk has dropped its write.
#[test]
fn an_old_header_does_not_hide_the_full_stripe() {
    let [old, new] = [1, 2].map(|byte| Bytes::from(vec![byte; BLOCK_SIZE]));
    assert!(reconstructed(&new, &old, Crc32::of(&new)) == Some(new));
}

/// What a reader with the CRC `wanted` gets for the place where the stripes have these blocks.
fn reconstructed(in_full: &Bytes, in_narrow: &Bytes, wanted: Crc32) -> Option<Bytes> {
    let search = search();
    let full = search.full_stripe(search.slots).unwrap();
    let narrow = narrow::stripe_for(full, ROW, 2).unwrap();
    let content = Content::Data { checksum: Crc32::of(in_narrow).bind(&blank_entry().identity()) };
    let header = BatchHeader {
        kind: BatchKind::Log,
        pool: search.identity.0,
        key: search.identity.1,
        incarnation: 1,
        number: 9,
        place: SegmentUse { segment: search.segment, generation: 5 },
        first_row: ROW,
        height: 1,
        members: narrow.members(),
        previous: Crc32(0),
        acknowledged_through: 8,
        heads: Default::default(),
        entries: vec![Shape::default().with_layout(narrow).entry(), Entry { content, ..blank_entry() }],
    };
    let mut encoded = header.encode().0;
    search.authenticator().unwrap().authenticate(&mut encoded, std::slice::from_ref(in_narrow));
    let mut row =
        BTreeMap::from_iter(full.slots().map(|slot| (slot, Bytes::from(vec![37 * slot.0; BLOCK_SIZE]))));
    row.insert(narrow.data_slot(1), in_full.clone());
    let columns = Vec::from_iter(full.slots().take(full.data_columns()).map(|slot| vec![row[&slot].clone()]));
    for slot in full.parity_slots() {
        let mut block = vec![0; BLOCK_SIZE];
        parity::for_slot(full, slot, &mut block, &columns);
        row.insert(slot, block.into());
    }
    row.insert(narrow.data_slot(0), encoded.into());
    let blocks = |slot, _| row.get(&slot).cloned();
    search.payload_at(&blocks, search.slots, header.block_place(1), |block| Crc32::of(block) == wanted)
}

/// In a pool of seven disks, with MACs and without keyed checksums.
fn search() -> HeaderSearch {
    let executor = Executor::new(1);
    let world = executor.world("node");
    let disk = |_| {
        SimulatedDisk::open(&SimulatedMedium::new("disk", 4 << 20, 1), world.clone())
            as Rc<dyn gemel_disk::Disk>
    };
    let disks = Vec::from_iter((0..7).map(disk));
    let options = FormatOptions {
        segment_bytes: Some(64 << 10),
        has_double_parity: [true; 2],
        ..FormatOptions::default()
    };
    executor.block_on(Array::format(&disks, &options, Uuid([1; 16]), LogKey([2; 16]))).unwrap().unwrap();
    let (array, _) =
        executor.block_on(Array::open(disks, world.clone(), BufferPool::new(0), discard())).unwrap().unwrap();
    let since =
        LogPosition { incarnation: 1, last_number: 0, last_checksum: Crc32(0), heads: Default::default() };
    let authenticator = Some(Authenticator::create(&array, &*world, since, 1));
    HeaderSearch { authenticator, ..HeaderSearch::new(&array, SegmentIndex(0)) }
}

const ROW: u32 = 2;
