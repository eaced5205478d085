//! Lookups use what a searcher has found. `histories` compares their results with the model's.

use futures::FutureExt;

use super::MemoryStorage;
use gemel_array::Location;
use gemel_base::checksum::Crc32;
use gemel_base::units::{BlockAddress, Version, VolumeId};
use gemel_map::lsm::{LsmMap, TreeOptions, VisibleBlock};
use gemel_map::{Lineage, MapEntry, MapValue, Uncounted};

#[test]
fn a_result_saves_the_search_of_its_table_and_hides_nothing_newer() {
    let (tree, lineage) =
        (LsmMap::new(MemoryStorage::default(), TreeOptions::default()), Lineage::newest(VolumeId(1)));
    let write = |address, sequence| {
        let value = MapValue::Data { place: Location::from_bits(sequence * 8), checksum: Crc32(0) };
        let entry = MapEntry { version: Version { epoch: 1, sequence }, value };
        tree.apply(VolumeId(1), BlockAddress(address), entry, &[], &mut Uncounted);
    };
    let flush = || {
        tree.freeze();
        while tree.flush().now_or_never().unwrap().unwrap().is_some() {}
    };
    let in_memory = |address| {
        let mut sequence = None;
        tree.try_show(&lineage, address..address + 1, |shown| {
            let VisibleBlock::Entry(_, entry) = shown else { panic!("block {address} has no entry") };
            sequence = Some(entry.version.sequence);
        });
        sequence
    };
    (1..10).for_each(|address| write(address, address));
    flush();
    tree.look_up(&lineage, BlockAddress(1), 1, |_, _| ()).now_or_never().unwrap().unwrap();
    let searcher = tree.searcher(&lineage);
    std::thread::spawn(move || searcher.search(&(5..6))).join().unwrap();
    tree.shrink_cache(usize::MAX);
    assert_eq!([in_memory(5), in_memory(6)], [Some(5), None]);
    write(5, 20);
    assert_eq!(in_memory(5), Some(20));
    flush();
    assert_eq!(in_memory(5), None, "the new table has to be read");
}
