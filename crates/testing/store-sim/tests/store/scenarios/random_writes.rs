//! What random writes cost, and how their blocks are put in order again.

use super::*;

#[test]
fn random_overwrites_are_defragmented_when_idle() {
    let rig = Rig::new(51, 4);
    let store = rig.open();
    rig.write(&store, 0, 512, 1);
    let pieces = |store: &Store| rig.block_on(store.read(VOLUME, BlockAddress(0), 512)).unwrap().len();
    let fresh = pieces(&store);
    // Every second block, in an order that never writes two neighbours in succession.
    (0..256).for_each(|n| rig.write(&store, n * 37 % 256 * 2, 1, 2));
    assert!(pieces(&store) > 400, "{} pieces", pieces(&store));
    rig.wait(Duration::from_secs(9));
    assert!(pieces(&store) > 400, "it is not quiet yet");
    rig.wait(Duration::from_secs(3));
    assert!(pieces(&store) <= fresh + 4, "{} pieces, {fresh} at first", pieces(&store));
    let moved = store.statistics().moved_blocks.get();
    assert!((256..=1024).contains(&moved), "{moved}");
    rig.wait(Duration::from_secs(60));
    assert_eq!(store.statistics().moved_blocks.get(), moved, "nothing is left to defragment");
    let store = rig.restart(store);
    (0..512).for_each(|address| {
        assert_eq!(rig.read_round(&store, address), Ok(if address % 2 == 0 { 2 } else { 1 }), "{address}");
    });
}

#[test]
fn a_random_write_reads_no_disk() {
    let rig = Rig::new(9, 5);
    let store = rig.open();
    let reads = || rig.media.iter().map(|medium| medium.counters().reads).sum::<u64>();
    let before = reads();
    (0..200).for_each(|n| rig.write(&store, n * 7919 % 1000, 1, n + 1));
    assert_eq!(reads(), before);
}
