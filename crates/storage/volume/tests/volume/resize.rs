//! Growing and shrinking.

use std::time::Duration;

use bytes::Bytes;
use futures::future::{Either, join, select};
use gemel_base::runtime::Runtime;
use gemel_volume::ResizeError;
use gemel_volume::device::{BlockDevice, DeviceError};

use crate::{Rig, snapshot};

fn ones(length: usize) -> Bytes {
    Bytes::from(vec![1; length])
}

#[test]
fn shrinking_frees_space() {
    let rig = Rig::new(1, 512, 160);
    rig.run(async {
        rig.volume.write(0, vec![ones(160 * 512)]).await.unwrap();
        for size_bytes in [0, 40_961, 512] {
            let refused = rig.volume.resize(size_bytes).await;
            assert_eq!(refused, Err(ResizeError::NotWholeBlocks { size_bytes }));
        }
        assert_eq!(rig.volume.geometry().block_count, 160);

        rig.volume.resize(40_960).await.unwrap();
        assert_eq!(rig.volume.geometry().block_count, 80);
        assert_eq!(rig.store.mapped_block_count(), 10);
        assert_eq!(rig.volume.read(79, 2).await, Err(DeviceError::OutOfRange));

        rig.volume.resize(81_920).await.unwrap();
        let read = rig.volume.read(0, 160).await.unwrap().concat();
        assert!(read[..40_960].iter().all(|byte| *byte == 1));
        assert!(read[40_960..].iter().all(|byte| *byte == 0), "cut off data came back");
    });
}

#[test]
fn what_a_failed_shrink_left_behind_never_shows() {
    let rig = Rig::new(2, 4096, 20);
    rig.run(async {
        rig.volume.write(0, vec![ones(20 * 4096)]).await.unwrap();
        rig.store.set_offline(true);
        let failed = rig.volume.resize(4096).await;
        assert_eq!(failed, Err(ResizeError::Device(DeviceError::Offline)));
        rig.store.set_offline(false);
        assert_eq!(rig.store.mapped_block_count(), 20);
        assert_eq!(rig.volume.size_bytes(), 4096);
        rig.volume.resize(10 * 4096).await.unwrap();
        assert_eq!(rig.store.mapped_block_count(), 1);
        rig.volume.resize(20 * 4096).await.unwrap();
        let read = rig.volume.read(1, 19).await.unwrap().concat();
        assert!(read.iter().all(|byte| *byte == 0));
    });
}

#[test]
fn growth_clears_what_an_unrecorded_shrink_left_beyond_the_end() {
    // The node stopped after a shrink was recorded and before its space was freed.
    let rig = Rig::new(3, 4096, 20);
    rig.run(async {
        rig.volume.write(0, vec![ones(20 * 4096)]).await.unwrap();
        rig.volume.close().await;
        let reopened = rig.reopen(10);
        reopened.resize(20 * 4096).await.unwrap();
        let read = reopened.read(0, 20).await.unwrap().concat();
        assert!(read[..40_960].iter().all(|byte| *byte == 1));
        assert!(read[40_960..].iter().all(|byte| *byte == 0));
    });
}

#[test]
fn growth_that_is_prepared_shows_zeros_to_whoever_opens_the_volume_next() {
    let rig = Rig::new(4, 4096, 20);
    rig.run(async {
        rig.volume.write(0, vec![ones(20 * 4096)]).await.unwrap();
        // An earlier shrink freed nothing.
        let before = &rig.volume;
        rig.store.set_offline(true);
        before.resize(10 * 4096).await.unwrap_err();
        rig.store.set_offline(false);
        before.prepare_growth(5 * 4096).await.unwrap();
        assert_eq!(rig.store.mapped_block_count(), 20, "that is no growth");
        before.prepare_growth(15 * 4096).await.unwrap();
        assert_eq!(before.size_bytes(), 10 * 4096, "hosts see nothing of it");
        assert_eq!(before.write(10, vec![ones(4096)]).await, Err(DeviceError::OutOfRange));
        before.close().await;
        // The size was recorded, and the node crashed before it took effect.
        let after = rig.reopen(15);
        let read = after.read(0, 15).await.unwrap().concat();
        assert!(read[..40_960].iter().all(|byte| *byte == 1));
        assert!(read[40_960..].iter().all(|byte| *byte == 0));
        after.resize(20 * 4096).await.unwrap();
        assert!(after.read(15, 5).await.unwrap().concat().iter().all(|byte| *byte == 0));
    });
}

#[test]
fn a_shrink_waits_for_writes_beyond_the_new_end() {
    for seed in 0..100 {
        let rig = Rig::new(seed, 512, 160);
        rig.run(async {
            let write = rig.volume.write(70, vec![ones(20 * 512)]);
            let shrink = async {
                rig.world.sleep(Duration::from_micros(seed)).await;
                rig.volume.resize(40_960).await
            };
            let (written, shrunk) = join(write, shrink).await;
            assert_eq!((written, shrunk), (Ok(()), Ok(())));
            assert_eq!(rig.store.mapped_block_count(), 2, "seed {seed}");
        });
    }
}

#[test]
fn an_abandoned_resize_keeps_its_lock_until_its_hole_is_durable() {
    for seed in 0..200 {
        let rig = Rig::new(seed, 512, 16);
        rig.run(async {
            rig.volume.write(0, vec![ones(16 * 512)]).await.unwrap();
            let shrink = Box::pin(rig.volume.resize(4096));
            let pause = rig.world.sleep(Duration::from_micros(seed));
            let outcome = select(shrink, pause).await;
            let abandoned = matches!(&outcome, Either::Right(_));
            drop(outcome);
            rig.volume.resize(8192).await.unwrap();
            rig.volume.write(9, vec![Bytes::from(vec![2; 512])]).await.unwrap();
            let read = rig.volume.read(8, 8).await.unwrap().concat();
            let neighbours_are_zero = || read[..512].iter().chain(&read[1024..]).all(|byte| *byte == 0);
            // Abandoned before it began to act, it has not shrunk anything.
            let untouched = abandoned && read[0] == 1;
            assert!(read[512..1024].iter().all(|byte| *byte == 2));
            assert!(untouched || neighbours_are_zero(), "seed {seed}");
        });
    }
}

#[test]
fn what_a_shrink_has_cut_off_of_a_snapshot_is_known() {
    let rig = Rig::new(6, 4096, 20);
    rig.run(async {
        let volume = &rig.volume;
        volume.write(0, vec![ones(4096)]).await.unwrap();
        let small = volume.take_snapshot(&snapshot("small")).await.unwrap();
        volume.write(12, vec![ones(3 * 4096)]).await.unwrap();
        let large = volume.take_snapshot(&snapshot("large")).await.unwrap();
        assert_eq!(volume.is_cut_off(large, 20).await, Ok(false));
        for (blocks, is_cut_off) in [(15, false), (14, true), (10, true), (15, false)] {
            volume.resize(blocks * 4096).await.unwrap();
            assert_eq!(volume.is_cut_off(large, blocks).await, Ok(is_cut_off), "{blocks} blocks");
            assert_eq!(volume.is_cut_off(small, blocks).await, Ok(false), "{blocks} blocks");
        }

        // Data left behind by a shrink is not part of a later snapshot.
        volume.write(12, vec![ones(4096)]).await.unwrap();
        rig.store.set_offline(true);
        volume.resize(10 * 4096).await.unwrap_err();
        rig.store.set_offline(false);
        let later = volume.take_snapshot(&snapshot("later")).await.unwrap();
        assert_eq!(volume.is_cut_off(later, 10).await, Ok(false));
    });
}

#[test]
fn a_snapshot_keeps_its_size() {
    let rig = Rig::new(7, 4096, 20);
    rig.run(async {
        let volume = &rig.volume;
        volume.write(12, vec![ones(4096)]).await.unwrap();
        let taken = volume.take_snapshot(&snapshot("taken")).await.unwrap();
        volume.resize(10 * 4096).await.unwrap();
        // A reader that started before the shrink must not mistake the new size for the snapshot's end.
        let (runs, next) = volume.ranges(Some(taken), None, 10..20).await.unwrap();
        let mapped: Vec<_> = runs.iter().filter(|run| run.mapped).map(|run| run.address.0).collect();
        assert_eq!((mapped, next), (vec![12], None));
        assert_eq!(volume.read_at(taken, 12, 1).await, Err(DeviceError::OutOfRange));
        assert_eq!(volume.ranges(None, None, 10..20).await, Ok((Vec::new(), None)));
    });
}
