//! Disks and pools that are swapped, cloned, absent for a while, or put back from an older copy.

use super::*;
use gemel_array::mutant::{FOUND_BY_SCENARIOS, Mutant, with};
use gemel_array::owner::{Expected, Owner, Verdict};
use gemel_test_support::mutant_search::{self as search, Found};

fn assert_rounds(rig: &Rig, store: &Store, blocks: std::ops::Range<u64>, round: u64) {
    blocks.for_each(|address| assert_eq!(rig.read_round(store, address), Ok(round), "block {address}"));
}

fn expected(node: &str, last_used: Option<(Uuid, u64)>) -> Expected {
    let owner = Owner {
        cluster_uuid: Uuid([1; 16]),
        cluster: "main".to_owned(),
        node: node.to_owned(),
        last_volume_id: 0,
    };
    Expected { owner, last_used, disks: Vec::new(), is_new_cluster: false }
}

#[test]
fn a_clone_of_the_other_nodes_pool_is_foreign() {
    let rig = Rig::new(60, 4);
    let store = rig.open();
    rig.block_on(store.array().set_owner(&expected("a", None).owner)).unwrap();
    let store = rig.restart(store);
    // Even where the pool's identity is the one that node b remembers.
    let last_used = Some((POOL, 0));
    assert_eq!(store.array().verify(&expected("a", last_used)), Verdict::Own);
    assert!(matches!(store.array().verify(&expected("b", last_used)), Verdict::Foreign(_)));
}

#[test]
fn an_older_copy_of_the_pool_is_stale() {
    let rig = Rig::new(61, 4);
    let store = rig.open();
    rig.block_on(store.array().set_owner(&expected("a", None).owner)).unwrap();
    let copies: Vec<_> = rig.media.iter().map(|medium| medium.copy()).collect();
    let store = rig.restart(store);
    let expected = expected("a", Some((POOL, store.array().confirmed_generation())));
    let verdict = || {
        rig.cut_power();
        let opening = Array::open(
            rig.disks(&[]),
            rig.world.borrow().clone(),
            BufferPool::new(1 << 20),
            Rc::new(|_| {}),
        );
        rig.block_on(opening).unwrap().0.verify(&expected)
    };
    assert_eq!(verdict(), Verdict::Own);
    rig.media.iter().zip(&copies).for_each(|(medium, copy)| medium.put_back(copy));
    assert!(matches!(verdict(), Verdict::Stale(_)));
}

#[test]
fn an_older_copy_of_one_disk_is_not_used() {
    let rig = Rig::new(62, 4);
    let store = rig.open();
    rig.write(&store, 0, 200, 1);
    let copy = rig.media[1].copy();
    let store = rig.restart(store);
    rig.write(&store, 0, 200, 2);
    rig.block_on(store.close());
    rig.cut_power();
    rig.media[1].put_back(&copy);
    let store = rig.open();
    assert!(!store.array().live().contains(Slot(1)));
    assert!(rig.block_on(store.array().remove_disk(Slot(2), "a second one")).is_err());
    assert_rounds(&rig, &store, 0..200, 2);
}

#[test]
fn a_pool_of_two_disks_opens_on_the_newer_one() {
    let rig = Rig::new(67, 2);
    let store = rig.open();
    rig.write(&store, 0, 200, 1);
    let copy = rig.media[0].copy();
    let store = rig.restart(store);
    rig.write(&store, 0, 200, 2);
    rig.block_on(store.close());
    rig.cut_power();
    rig.media[0].put_back(&copy);
    let store = rig.open();
    assert!(!store.array().live().contains(Slot(0)));
    assert_rounds(&rig, &store, 0..200, 2);
}

/// No superblock tells it from the disk itself: replay finds what it lacks.
#[test]
fn a_copy_of_one_disk_from_after_the_last_commit_is_repaired() {
    for disk in 0..4 {
        let rig = Rig::new(63, 4);
        let store = rig.open();
        rig.write(&store, 0, 200, 1);
        let copy = rig.media[disk].copy();
        (0..10).for_each(|part| rig.write(&store, part * 20, 20, 2));
        rig.cut_power();
        rig.media[disk].put_back(&copy);
        let store = rig.open();
        if store.array().is_whole() {
            rig.block_on(store.array().remove_disk(Slot((disk as u8 + 1) % 4), "another one")).unwrap();
        }
        assert_rounds(&rig, &store, 0..200, 2);
    }
}

#[test]
fn a_disk_that_was_absent_takes_only_what_it_missed() {
    let rig = Rig::new(64, 4);
    let store = rig.open();
    (0..40).for_each(|part| rig.write(&store, part * 40, 40, 1));
    rig.block_on(store.renew_checkpoint()).unwrap();
    let at_first = rig.media[1].counters().bytes_written;
    // These are on their way, or in the log's open segment, when it goes.
    rig.write(&store, 0, 10, 2);
    rig.media[1].disappear(true);
    (0..4).for_each(|part| rig.write(&store, part * 40, 40, 2));
    rig.media[1].reappear();
    store.array().let_go(Slot(1));
    let before = rig.media[1].counters().bytes_written;
    assert!(rig.block_on(store.readmit_disk(rig.disks(&[0, 2, 3]).remove(0))).unwrap());
    rig.wait_until_rebuilt(&store);
    let written = rig.media[1].counters().bytes_written - before;
    assert!(written < at_first / 3, "{written} bytes of {at_first}");
    rig.block_on(store.array().remove_disk(Slot(0), "another one")).unwrap();
    assert_rounds(&rig, &store, 0..160, 2);
    assert_rounds(&rig, &store, 160..1600, 1);
}

#[test]
fn every_mutant_of_these_is_found() {
    search::all_are_found("store (scenarios)", FOUND_BY_SCENARIOS, |mutant| {
        let scenario: fn() = match mutant {
            Mutant::OwnerIgnored => a_clone_of_the_other_nodes_pool_is_foreign,
            Mutant::RollbackIgnored => an_older_copy_of_the_pool_is_stale,
            Mutant::OlderCopyUsed => an_older_copy_of_one_disk_is_not_used,
            Mutant::ReplayNotVerified => a_copy_of_one_disk_from_after_the_last_commit_is_repaired,
            Mutant::ExpansionUsedBeforeCommit => {
                expansion::an_interrupted_expansion_loses_nothing_with_a_disk_gone
            }
            Mutant::FastUnusedTooEarly => expansion::an_unused_fast_tier_is_not_needed_after_a_power_cut,
            Mutant::NarrowStripeOverOldHeader => {
                expansion::a_discarded_header_does_not_hide_the_batch_beside_it
            }
            _ => a_disk_that_was_absent_takes_only_what_it_missed,
        };
        with(mutant, || Found::by_test(scenario))
    });
}
