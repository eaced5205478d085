//! A migration whose source is away, damaged or written, or whose pool is replaced.

use super::*;
use crate::migration::{SIZE_BLOCKS, UNTOUCHED, finish, settings};
use gemel_base::units::BlockAddress;
use gemel_cluster::state::migration::{Migration, MigrationCommand, Phase};
use gemel_cluster::state::volume::Redundancy;
use gemel_migration::mutant::{self, Mutant};
use gemel_store_api::{BlockStore, StoreError};

const BLOCK: u64 = UNTOUCHED.start + 3;

fn migrating<F: Future<Output = ()>>(held_from: Phase, run: impl FnOnce(Rc<Cluster>) -> F) {
    let held = |cluster: Rc<Cluster>| {
        cluster.source.held_from.set(Some(held_from));
        run(cluster)
    };
    try_scenario_with(1, &[Feature::Migration, Feature::MirrorChanges], held).unwrap();
}

fn migration(cluster: &Cluster) -> Migration {
    cluster.newest_state.borrow().migration(VOLUME).unwrap().clone()
}

async fn read(cluster: &Cluster, node: usize, blocks: std::ops::Range<u64>) -> Result<(), StoreError> {
    let store = cluster.incarnation(node).unwrap().data().unwrap().store.clone();
    store.read(VOLUME, BlockAddress(blocks.start), blocks.end - blocks.start).await.map(drop)
}

#[test]
fn without_the_source_only_uncopied_blocks_fail() {
    migrating(Phase::Copying, |cluster| async move {
        let one = host(&cluster, 0);
        cluster.source.is_away.set(true);
        assert!(one.write(P, sectors(1500)).await && one.unmap(P, sectors(1501)).await);
        assert!(!one.write(P, (BLOCK * 8, 1)).await, "the rest of the block is unknown");
        cluster.crash(P);
        until(&cluster, "the other node serves", || cluster.serves(S, VOLUME)).await;
        assert!(one.read(S, (1500 * 8, 16)).await.is_some());
        assert_eq!(read(&cluster, S, 1500..1503).await, Err(StoreError::Offline));
        cluster.source.is_away.set(false);
        cluster.source.held_from.take();
        heal(&cluster).await.unwrap();
        finish(&cluster).await.unwrap();
        heals(&cluster).await;
    });
}

#[test]
fn a_bad_sector_is_an_error_for_its_block_alone() {
    migrating(Phase::Comparing, |cluster| async move {
        let bad = Err(StoreError::Medium { volume: VOLUME, address: BlockAddress(BLOCK) });
        cluster.source.bad_blocks.replace(BLOCK..BLOCK + 2);
        assert_eq!(read(&cluster, P, UNTOUCHED).await, bad);
        until(&cluster, "it is copied", || migration(&cluster).phase == Phase::Comparing).await;
        assert_eq!(migration(&cluster).unreadable_blocks, 2);
        // The second pass gets one of them.
        cluster.source.bad_blocks.replace(BLOCK..BLOCK + 1);
        cluster.source.held_from.take();
        finish(&cluster).await.unwrap();
        assert_eq!((read(&cluster, S, UNTOUCHED).await, migration(&cluster).unreadable_blocks), (bad, 1));
    });
}

#[test]
fn an_unreadable_area_is_not_given_up() {
    migrating(Phase::Done, |cluster| async move {
        cluster.source.bad_blocks.replace(UNTOUCHED.start..SIZE_BLOCKS);
        let earlier = gemel_cluster::state::migration::Decision::GiveUp(600..650);
        cluster.incarnation(P).unwrap().propose(MigrationCommand::Decide(VOLUME, earlier).into()).await;
        pass(&cluster, 1500).await;
        assert_eq!(migration(&cluster).phase, Phase::Copying);
        assert_eq!(migration(&cluster).bad_area.unwrap().1, UNTOUCHED.start..SIZE_BLOCKS);
        cluster.source.bad_blocks.take();
        finish(&cluster).await.unwrap();
    });
}

#[test]
fn a_written_source_stops_the_migration_until_one_copy_is_accepted() {
    migrating(Phase::Comparing, |cluster| async move {
        until(&cluster, "it is copied", || migration(&cluster).phase == Phase::Comparing).await;
        cluster.source.numbers.borrow_mut()[1000] = 1;
        cluster.source.held_from.take();
        until(&cluster, "it stops", || migration(&cluster).differs_at == Some(1000)).await;
        let is_accepted = async |is_forced| {
            let command =
                MigrationCommand::Set { volume: "x".parse().unwrap(), settings: settings(is_forced) };
            cluster.incarnation(P).unwrap().propose(command.into()).await;
            pass(&cluster, 20).await;
            migration(&cluster).differs_at.is_none()
        };
        assert!(!is_accepted(true).await);
        crate::redundancy::set(&cluster, Redundancy::Local).await.unwrap();
        assert!(!is_accepted(false).await && is_accepted(true).await);
        crate::redundancy::set(&cluster, Redundancy::Mirrored).await.unwrap();
        finish(&cluster).await.unwrap();
        heals(&cluster).await;
    });
}

#[test]
fn a_volume_fails_back_only_after_its_migration() {
    migrating(Phase::Copying, |cluster| async move {
        let home = Command::SetHome { volume: "x".parse().unwrap(), home: Some(name(S)) };
        cluster.incarnation(P).unwrap().propose(home).await;
        pass(&cluster, 400).await;
        assert!(cluster.serves(P, VOLUME), "its home may be unable to read the source");
        cluster.source.held_from.take();
        finish(&cluster).await.unwrap();
        until(&cluster, "it is at home", || cluster.serves(S, VOLUME)).await;
    });
}

#[test]
fn a_pool_is_replaced_in_each_phase() {
    for phase in [Phase::Copying, Phase::Comparing, Phase::Checking, Phase::Unlinking] {
        migrating(phase, |cluster| async move {
            assert!(host(&cluster, 0).unmap(P, (1500 * 8, 48)).await);
            until(&cluster, "the phase begins", || migration(&cluster).phase == phase).await;
            lose_replica(&cluster).await;
            cluster.rooms[S].replace_disks();
            cluster.source.held_from.take();
            heal(&cluster).await.unwrap();
            finish(&cluster).await.unwrap();
            heals(&cluster).await;
        });
    }
}

#[test]
fn the_mutants_of_migrations_are_found() {
    let run = |seed| crate::runs::run_features(seed, &[Feature::Migration, Feature::Rollbacks]).is_ok();
    for bug in Mutant::ALL {
        let fails = |scenario: fn()| mutant::with(bug, || std::panic::catch_unwind(scenario)).is_err();
        let is_found = match bug {
            Mutant::BadSectorAsZeros => fails(a_bad_sector_is_an_error_for_its_block_alone),
            Mutant::DifferenceIgnored => {
                fails(a_written_source_stops_the_migration_until_one_copy_is_accepted)
            }
            Mutant::LaterAreaGivenUp => fails(an_unreadable_area_is_not_given_up),
            Mutant::SnapshotsNotCopied => (1..30).any(|seed| !mutant::with(bug, || run(seed)) && run(seed)),
        };
        assert!(is_found, "{bug:?}");
    }
}
