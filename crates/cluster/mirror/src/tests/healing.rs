//! Blocks that one node cannot read are repaired from the other node, and never with the wrong content.

use std::time::Duration;

use futures::future::{join, join_all};

use super::pair::{Pair, VOLUME};
use crate::Requirement;
use gemel_base::runtime::Runtime;
use gemel_base::units::{BLOCK_SIZE, BlockAddress, Version};
use gemel_store_api::{BlockStore, BlockWrite, SnapshotStore, StoreError};
use gemel_testkit::memory_store::MemoryStore;

const LOST: BlockAddress = BlockAddress(3);

fn filled(seed: u64) -> Pair {
    let pair = Pair::new(seed, Requirement::Both);
    pair.connect();
    let writes: Vec<_> = (0..8).map(|n| pair.append(n, 10 + n as u8)).collect();
    assert!(pair.run(join_all(writes)).iter().all(Result::is_ok));
    pair
}

#[test]
fn a_block_that_is_lost_at_the_primary_comes_from_the_replica() {
    for seed in 0..30 {
        let pair = filled(seed);
        [LOST, BlockAddress(5)].iter().for_each(|lost| pair.here.spoil(VOLUME, *lost));
        let read = pair.run(pair.mirror.read(VOLUME, BlockAddress(0), 8)).unwrap().concat();
        let firsts: Vec<u8> = read.chunks(BLOCK_SIZE).map(|block| block[0]).collect();
        assert_eq!(firsts, (10..18).collect::<Vec<u8>>());
        assert_eq!(pair.mirror.healed(), (2, 0));
        assert_eq!(pair.blocks(&pair.here, 8), pair.blocks(&pair.there, 8), "it was written here again");
        assert!(pair.mirror.is_level() && pair.mirror.silent_since().is_none());
    }
}

#[test]
fn a_read_fails_unless_a_complete_replica_has_the_block() {
    let lost = StoreError::Medium { volume: VOLUME, address: LOST };
    let pair = filled(1);
    [&pair.here, &pair.there].iter().for_each(|store| store.spoil(VOLUME, LOST));
    assert_eq!(pair.run(pair.mirror.read(VOLUME, LOST, 1)), Err(lost.clone()));
    let pair = filled(2);
    pair.mirror.require(Requirement::Local);
    pair.mirror.disconnected();
    pair.here.spoil(VOLUME, LOST);
    assert_eq!(pair.run(pair.mirror.read(VOLUME, LOST, 1)), Err(lost.clone()));
    // The connection breaks during the fetch.
    let pair = filled(3);
    pair.here.spoil(VOLUME, LOST);
    let reading = pair.mirror.read(VOLUME, LOST, 1);
    let breaking = async {
        pair.world.sleep(Duration::from_micros(50)).await;
        pair.mirror.disconnected();
    };
    assert_eq!(pair.run(join(reading, breaking)).0, Err(lost));
}

#[test]
fn a_block_that_is_lost_at_the_replica_comes_from_the_primary() {
    for seed in 0..30 {
        let pair = filled(seed);
        pair.there.spoil(VOLUME, LOST);
        assert!(pair.replicas.damaged(VOLUME, LOST));
        let later = pair.append(6, 99);
        assert_eq!(pair.run(later), Ok(()));
        pair.executor.run_for(Duration::from_millis(20)).unwrap();
        assert_eq!(pair.mirror.healed(), (0, 1));
        assert_eq!(pair.blocks(&pair.here, 8), pair.blocks(&pair.there, 8));
        assert!(pair.events.borrow().len() == 1, "the stream goes on: {:?}", pair.events.borrow());
    }
}

#[test]
pub(super) fn an_append_meanwhile_is_never_undone() {
    for seed in 0..400u64 {
        let pair = filled(seed);
        pair.here.spoil(VOLUME, LOST);
        if seed % 2 == 0 {
            pair.there.spoil(VOLUME, BlockAddress(4));
            assert!(pair.replicas.damaged(VOLUME, BlockAddress(4)));
        }
        let reading = pair.mirror.read(VOLUME, LOST, 1);
        let appending = async {
            pair.world.sleep(Duration::from_micros(seed * 3 % 700)).await;
            let (one, other) = (pair.append(3, 77), pair.append(4, 78));
            pair.world.sleep(Duration::from_micros(seed % 300)).await;
            assert_eq!(join(one, other).await, (Ok(()), Ok(())));
        };
        let (read, ()) = pair.run(join(reading, appending));
        let seen = read.unwrap()[0][0];
        assert!(seen == 13 || seen == 77, "seed {seed}: {seen}");
        pair.executor.run_for(Duration::from_millis(20)).unwrap();
        let (here, there) = (pair.blocks(&pair.here, 8), pair.blocks(&pair.there, 8));
        assert_eq!((here[3], here[4]), (77, 78), "seed {seed}");
        assert_eq!(here, there, "seed {seed}");
    }
}

/// A pair with a snapshot, after which all blocks but the last were overwritten.
fn with_history(seed: u64) -> (Pair, Version) {
    let pair = Pair::new(seed, Requirement::Both);
    pair.connect();
    let fill = |blocks: u64, fill: u8| {
        let writes: Vec<_> = (0..blocks).map(|n| pair.append(n, fill + n as u8)).collect();
        assert!(pair.run(join_all(writes)).iter().all(Result::is_ok));
    };
    fill(8, 10);
    let at = pair.next_version();
    let snapshot = vec![BlockWrite::Snapshot { record: "snapshot".into() }];
    pair.run(pair.mirror.append(VOLUME, at, snapshot)).unwrap();
    fill(7, 30);
    (pair, at)
}

/// The content of the eight blocks in a snapshot.
fn shown(pair: &Pair, store: &impl SnapshotStore, at: Version) -> Result<Vec<u8>, StoreError> {
    let read = pair.run(store.read_at(VOLUME, at, BlockAddress(0), 8))?.concat();
    Ok(read.chunks(BLOCK_SIZE).map(|block| block[0]).collect())
}

fn assert_whole(pair: &Pair, store: &MemoryStore, at: Version) {
    assert_eq!(shown(pair, store, at), Ok((10..18).collect()));
    assert_eq!(pair.blocks(store, 8), [30, 31, 32, 33, 34, 35, 36, 17]);
    assert_eq!(store.held_block_count(), 7, "nothing is there twice");
}

/// One block's old content is no longer known. Another block is unchanged since the snapshot.
#[test]
pub(super) fn what_only_a_snapshot_shows_comes_from_the_other_one() {
    let lost = [(LOST, true), (BlockAddress(5), false), (BlockAddress(7), true)];
    let spoil = |store: &MemoryStore, at: Version| {
        lost.iter().for_each(|(address, is_known)| store.spoil_at(VOLUME, at, *address, *is_known));
    };
    for seed in 0..30 {
        let (pair, at) = with_history(seed);
        // The primary has lost the block, and a read of the snapshot or a scrub finds that.
        spoil(&pair.here, at);
        assert_eq!(shown(&pair, &pair.mirror, at), Ok((10..18).collect()));
        assert_whole(&pair, &pair.here, at);
        spoil(&pair.here, at);
        lost.iter().for_each(|(address, _)| assert!(pair.run(pair.mirror.heal(*address))));
        assert_whole(&pair, &pair.here, at);
        assert_eq!(pair.mirror.healed(), (6, 0));
        // The same on the replica, which serves no reads.
        spoil(&pair.there, at);
        lost.iter().for_each(|(address, _)| {
            assert!(!pair.run(pair.replicas.heal(VOLUME, *address)), "it is asked for")
        });
        pair.executor.run_for(Duration::from_millis(20)).unwrap();
        assert_whole(&pair, &pair.there, at);
        assert_eq!(pair.mirror.healed(), (6, 3));
        assert!(pair.mirror.is_level() && pair.mirror.silent_since().is_none());
    }
}

/// The primary has a block's current content. Neither node can read the block in the snapshot, although it is the same.
#[test]
fn a_block_that_only_the_snapshot_lacks_there_is_healed_as_it_is_now() {
    let (pair, at) = with_history(3);
    let last = BlockAddress(7);
    pair.here.spoil_at(VOLUME, at, last, true);
    assert_eq!(pair.run(pair.mirror.read(VOLUME, last, 1)).unwrap().concat()[0], 17);
    pair.there.spoil_at(VOLUME, at, last, true);
    assert!(!pair.run(pair.replicas.heal(VOLUME, last)));
    pair.executor.run_for(Duration::from_millis(20)).unwrap();
    assert_eq!(pair.blocks(&pair.there, 8)[7], 17);
    assert!(pair.events.borrow().len() == 1, "the stream goes on: {:?}", pair.events.borrow());
}

/// A snapshot shares the block, and there is no space for a second copy, so it is restored in place.
#[test]
fn a_block_is_restored_in_place_when_the_pool_is_full() {
    let (pair, at) = with_history(4);
    let last = BlockAddress(7);
    pair.here.limit_space(0);
    pair.here.spoil_at(VOLUME, at, last, true);
    assert_eq!(pair.run(pair.mirror.read(VOLUME, last, 1)).unwrap().concat()[0], 17);
    assert_eq!((pair.here.held_block_count(), pair.mirror.healed()), (7, (1, 0)));
}

#[test]
fn what_a_snapshot_shows_and_nobody_has_is_an_error() {
    let (pair, at) = with_history(1);
    [&pair.here, &pair.there].iter().for_each(|store| store.spoil_at(VOLUME, at, LOST, true));
    let lost = Err(StoreError::Medium { volume: VOLUME, address: LOST });
    assert_eq!(shown(&pair, &pair.mirror, at), lost);
    pair.run(pair.replicas.heal(VOLUME, LOST));
    pair.executor.run_for(Duration::from_millis(20)).unwrap();
    assert_eq!(shown(&pair, &*pair.there, at), lost);
    assert_eq!(pair.blocks(&pair.there, 8), [30, 31, 32, 33, 34, 35, 36, 17]);
    // A replica that may be incomplete is not asked either.
    let (pair, at) = with_history(2);
    pair.mirror.require(Requirement::Local);
    pair.mirror.disconnected();
    pair.here.spoil_at(VOLUME, at, LOST, true);
    assert_eq!(shown(&pair, &pair.mirror, at), lost);
}
