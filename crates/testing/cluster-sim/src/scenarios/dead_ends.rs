//! During a job, one component fails permanently. An administrator who follows the jobs' advice must reach their end, and
//! lose only what was announced.

use super::rollback::{fill, is_rolling_back};
use super::snapshots::limit_resync;
use super::*;
use crate::migration::{SIZE_BLOCKS, UNTOUCHED, finish};
use crate::redundancy;
use crate::room::DataPlane;
use gemel_array::superblock::Uuid;
use gemel_array::{MemberSet, NewDisks, Slot, Tier};
use gemel_cluster::state::ControlState;
use gemel_cluster::state::detach::Detach;
use gemel_cluster::state::group::{self, GroupCommand, RollbackPlan};
use gemel_cluster::state::migration::{Decision, MigrationCommand, Phase};
use gemel_cluster::state::volume::Redundancy;
use gemel_jobs::{Board, JobKind, Pace, Remedy};
use gemel_migration::Copies;
use gemel_model::observations::Observations;
use gemel_store_api::StoreError;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Loss {
    Member(usize),
    Disk,
    Source,
    Area,
}

const OF_SITE: [Loss; 4] = [Loss::Member(P), Loss::Member(S), Loss::Member(WITNESS), Loss::Disk];
const FEATURES: [Feature; 5] =
    [Feature::Rotation, Feature::Migration, Feature::MirrorChanges, Feature::Clones, Feature::GroupRollbacks];

#[test]
fn a_migration_ends_after_any_loss() {
    for phase in [Phase::Copying, Phase::Comparing, Phase::Checking, Phase::Unlinking] {
        for loss in OF_SITE.into_iter().chain([Loss::Source, Loss::Area]) {
            run(phase, loss, async |cluster| {
                cluster.source.held_from.set(Some(phase));
                reach(cluster, |state| state.migration(VOLUME).unwrap().phase == phase).await;
                VOLUME
            });
        }
    }
}

#[test]
fn a_node_that_is_behind_gets_the_rest_from_the_other_when_the_source_is_lost() {
    let announced = run("one node has all", Loss::Source, async |cluster| {
        cluster.source.bad_blocks.replace(UNTOUCHED.start..UNTOUCHED.start + 1);
        lose_replica(cluster).await;
        reach(cluster, |state| {
            state.migration(VOLUME).unwrap().positions.values().any(|position| position.block == SIZE_BLOCKS)
        })
        .await;
        cluster.source.is_away.set(true);
        heal(cluster).await.unwrap();
        VOLUME
    });
    assert_eq!(announced, 1);
}

#[test]
fn a_detach_ends_after_any_loss() {
    for (is_unlinking, loss) in [false, true].into_iter().flat_map(|phase| OF_SITE.map(|loss| (phase, loss)))
    {
        run(is_unlinking, loss, async |cluster| {
            finish(cluster).await.unwrap();
            let (snapshot, name) = (cluster.take_snapshot(VOLUME).await.unwrap(), "clone".parse().unwrap());
            let expected_epoch = cluster.record(VOLUME).unwrap().epoch;
            propose(
                cluster,
                Command::CloneVolume {
                    name,
                    origin: VOLUME,
                    expected_epoch,
                    snapshot,
                    snapshot_name: "s".into(),
                    created_unix_ms: 1,
                },
            )
            .await;
            let clone = VolumeId(cluster.newest_state.borrow().last_volume_id());
            until(cluster, "the clone is served", || cluster.serves(P, clone) && cluster.in_sync(clone) == 2)
                .await;
            propose(cluster, Command::SetDetaching { volume: "clone".parse().unwrap(), is_on: true }).await;
            reach(cluster, |state| {
                matches!(state.volume_by_id(clone).unwrap().detach, Some(Detach::Unlinking { .. }))
                    == is_unlinking
            })
            .await;
            clone
        });
    }
}

#[test]
fn a_group_rollback_ends_after_any_loss() {
    for (phase, loss) in [group::Phase::Preparing, group::Phase::Committed]
        .into_iter()
        .flat_map(|phase| OF_SITE.map(|loss| (phase, loss)))
    {
        run(phase, loss, async |cluster| {
            finish(cluster).await.unwrap();
            let mut plan = RollbackPlan {
                targets: [].into(),
                target_name: "s".into(),
                undo_name: "undo".into(),
                discard: false,
            };
            for volume in VOLUMES {
                plan.targets.insert(volume, cluster.take_snapshot(volume).await.unwrap());
            }
            propose(cluster, GroupCommand::Begin(1, plan).into_command()).await;
            reach(cluster, |state| state.group_rollbacks()[&1].phase == phase).await;
            VOLUME
        });
    }
}

#[test]
fn a_verification_ends_after_any_loss() {
    for (node, loss) in [P, S].into_iter().flat_map(|node| OF_SITE.map(|loss| (node, loss))) {
        run(node, loss, async |cluster| {
            finish(cluster).await.unwrap();
            crate::verification::start(cluster, node, VOLUME);
            assert_eq!(data(cluster, node).jobs().len(), 1);
            VOLUME
        });
    }
}

#[test]
fn a_rollback_ends_after_any_loss() {
    for loss in OF_SITE {
        run((), loss, async |cluster| {
            finish(cluster).await.unwrap();
            write_and_roll_back(cluster).await;
            assert!(is_rolling_back(cluster));
            VOLUME
        });
    }
}

#[test]
fn a_resync_ends_after_any_loss_that_leaves_both_nodes() {
    for loss in [Loss::Member(WITNESS), Loss::Disk] {
        run((), loss, async |cluster| {
            finish(cluster).await.unwrap();
            lose_replica(cluster).await;
            write_and_roll_back(cluster).await;
            limit_resync(cluster, Some(1 << 20));
            cluster.start(S).unwrap();
            pass(cluster, 100).await;
            assert_eq!(cluster.in_sync(VOLUME), 1);
            VOLUME
        });
    }
}

/// The lost disk is the one that leaves, or one that stays.
#[test]
fn a_shrink_ends_after_any_loss() {
    for (slot, loss) in [(0, Loss::Disk), (1, Loss::Disk), (1, Loss::Member(S)), (1, Loss::Member(WITNESS))] {
        run(slot, loss, async |cluster| {
            finish(cluster).await.unwrap();
            let (store, first) = (data(cluster, P).store.clone(), cluster.rooms[P].disks);
            let disks = cluster.incarnation(P).unwrap().open_disks(first..first + 1).await;
            let disks = disks.into_iter().map(|disk| (disk, Uuid([1; 16]))).collect();
            let new = NewDisks { tier: Tier::Capacity, disks, overwrite_foreign: true, unused_bytes: 0 };
            store.expand(new, false).await.unwrap();
            let leaving = MemberSet::first(0).with(Slot(slot));
            until(cluster, "the disk can leave", || store.plan_shrink(leaving).is_ok()).await;
            store.shrink(leaving).await.unwrap();
            assert_eq!(store.array().leaving(), leaving);
            VOLUME
        });
    }
}

#[test]
fn a_former_copy_is_freed_after_any_loss_that_leaves_it() {
    for loss in [Loss::Member(WITNESS), Loss::Disk] {
        run((), loss, async |cluster| {
            finish(cluster).await.unwrap();
            let epochs = vec![(VOLUME, cluster.record(VOLUME).unwrap().epoch)];
            propose(
                cluster,
                gemel_cluster::state::redundancy::RedundancyCommand::Set {
                    epochs,
                    redundancy: Redundancy::Local,
                }
                .into(),
            )
            .await;
            reach(cluster, |state| state.volumes().any(|record| record.former_replica.is_some())).await;
            VOLUME
        });
    }
}

#[test]
fn a_rotation_ends_after_the_loss_of_any_member() {
    use gemel_cluster::state::authority::Step::{Finish, Offer, Switch, Trust};
    for (step, member) in
        [Offer, Trust, Switch, Finish].into_iter().flat_map(|step| (0..3).map(move |member| (step, member)))
    {
        run(step, Loss::Member(member), async |cluster| {
            finish(cluster).await.unwrap();
            propose(cluster, cluster.incarnation(P).unwrap().rotation_command()).await;
            reach(cluster, |state| state.authority().rotation.as_ref().unwrap().step() == step).await;
            VOLUME
        });
    }
}

#[test]
fn a_pause_and_a_limit_hold_through_a_restart() {
    run((), Loss::Disk, async |cluster| {
        let set = |is_paused, bytes_per_second| {
            propose(
                cluster,
                Command::SetPace(JobKind::Migration.of(VOLUME, 0), Pace { is_paused, bytes_per_second }),
            )
        };
        let missing = async || survey(&data(cluster, P)).await.missing_blocks;
        set(true, 0).await;
        cluster.kill(P);
        heal(cluster).await.unwrap();
        let before = missing().await;
        pass(cluster, 300).await;
        assert!(before > 0 && missing().await == before);
        set(false, 4096).await;
        pass(cluster, 300).await;
        assert!(missing().await < before && data(cluster, P).jobs()[0].done_bytes < UNTOUCHED.end * 4096);
        set(false, 0).await;
        VOLUME
    });
}

/// `begin` brings a job into its phase, and returns the volume that must have the source's data. Returns the announced loss.
fn run(phase: impl std::fmt::Debug, loss: Loss, begin: impl AsyncFnOnce(&Rc<Cluster>) -> VolumeId) -> u64 {
    println!("{phase:?}, {loss:?}");
    let announced = &Cell::new(0);
    try_scenario_with(1, &FEATURES, |cluster| async move {
        let volume = begin(&cluster).await;
        let bad_sectors = cluster.source.bad_blocks.borrow().clone().count() as u64;
        match loss {
            Loss::Member(member) => cluster.crash(member),
            Loss::Disk => cluster.rooms[..2].iter().for_each(|room| room.media[0].disappear(false)),
            Loss::Source => cluster.source.is_away.set(true),
            Loss::Area => drop(cluster.source.bad_blocks.replace(UNTOUCHED)),
        }
        cluster.source.held_from.take();
        announced.set(bad_sectors + follow_advice(&cluster, loss == Loss::Disk).await);
        cluster.source.is_away.set(true);
        cluster.source.bad_blocks.take();
        for node in cluster.record(volume).unwrap().in_sync.iter().map(crate::member_named) {
            let (store, mut lost) = (data(&cluster, node).store.clone(), 0);
            for block in 0..SIZE_BLOCKS {
                match store.read(volume, BlockAddress(block), 1).await {
                    Err(StoreError::Medium { .. }) => lost += 1,
                    read => assert!(
                        read.unwrap().concat() == cluster.source.read(block..block + 1).unwrap(),
                        "block {block}"
                    ),
                }
            }
            assert!(lost <= announced.get() && store.origin(volume).is_none(), "{lost} blocks are lost");
        }
    })
    .unwrap();
    announced.get()
}

/// Returns the blocks whose loss the administrator has accepted.
async fn follow_advice(cluster: &Rc<Cluster>, is_disk_lost: bool) -> u64 {
    let jobs = || {
        Vec::from_iter(
            (0..2).filter_map(|node| cluster.incarnation(node)?.data()).flat_map(|data| data.jobs()),
        )
    };
    let (mut announced, mut boards) = (0, [(); 2].map(|()| Board::default()));
    for round in 0..60 {
        pass(cluster, 100).await;
        let migration = cluster.newest_state.borrow().migration(VOLUME).unwrap().clone();
        let decision = match alerts(cluster, &mut boards).first().copied().unwrap_or_default() {
            _ if jobs().is_empty() && !has_work_in_data_plane(cluster) => return announced,
            // A shrink waits for a replacement, unless it is cancelled.
            _ if round == 30
                && is_shrinking(cluster)
                && !data(cluster, P).store.array().leaving().contains(Slot(0))
                && is_disk_lost =>
            {
                data(cluster, P).store.cancel_shrink().await.unwrap();
                continue;
            }
            Remedy::RestoreMirror => {
                redundancy::set(cluster, Redundancy::Local).await.unwrap();
                continue;
            }
            Remedy::RestoreSource => {
                let survey =
                    survey(&data(cluster, crate::member_named(&cluster.record(VOLUME).unwrap().primary)))
                        .await;
                if survey.missing_blocks > 0 {
                    redundancy::set(cluster, Redundancy::Local).await.unwrap();
                }
                announced += survey.missing_blocks;
                gemel_jobs::migration::finish(&survey, false)
            }
            Remedy::LeaveOut => {
                let node = (0..2).find_map(|node| cluster.incarnation(node)).unwrap();
                drop(node.member.propose(node.rotation_command()));
                continue;
            }
            Remedy::Confirm => {
                let Some((_, area)) = migration.bad_area else { continue };
                announced += area.end - area.start;
                Decision::GiveUp(area)
            }
            _ => continue,
        };
        propose(cluster, MigrationCommand::Decide(VOLUME, decision).into()).await;
    }
    panic!("a dead end: {:?}", jobs());
}

/// The remedies for which the production conditions raise an alert.
fn alerts(cluster: &Cluster, boards: &mut [Board; 2]) -> Vec<Remedy> {
    // The jobs' second lasts 10 ms here.
    let (now, mut remedies) = (gemel_base::runtime::Instant(cluster.clock.now().0 * 100), Vec::new());
    for (node, board) in boards.iter_mut().enumerate() {
        let Some(data) = cluster.incarnation(node).and_then(|node| node.data()) else { continue };
        let state = cluster.newest_state.borrow();
        board.observe(&state, data.jobs(), now);
        let migrations = board.jobs().filter(|job| job.id.kind == JobKind::Migration);
        let groups = gemel_jobs::group_rollback::jobs(&state, &data.progress);
        let observed = Observations {
            board: board.clone(),
            board_time: now,
            migrations: migrations.map(|job| (job.clone(), false)).collect(),
            group_rollbacks: groups.map(|job| (job, Default::default())).collect(),
            ..Default::default()
        };
        let alerts = crate::jobs::alerts(&state, &data.name, 0, observed, |volume| data.node.report(volume));
        remedies.extend(board.jobs().filter_map(|job| {
            let remedy = board.stall(job.id, now).map(|(_, wait)| wait).or(job.wait.as_ref())?.remedy;
            let advises = |(kind, action): &(String, String)| match remedy {
                Remedy::LeaveOut => kind == "ca-rotation",
                Remedy::RestoreMirror if kind == "not-redundant" => true,
                _ => action == job.advice(remedy).as_str(),
            };
            alerts.iter().any(advises).then_some(remedy)
        }));
    }
    remedies
}

/// Whether a failover, a rollback, a resync or a shrink has yet to end.
fn has_work_in_data_plane(cluster: &Cluster) -> bool {
    let can_resync = cluster.record(VOLUME).unwrap().redundancy == Redundancy::Mirrored
        && (0..2).all(|node| cluster.incarnation(node).is_some());
    cluster.server(VOLUME).is_none()
        || is_rolling_back(cluster)
        || is_shrinking(cluster)
        || (can_resync && cluster.in_sync(VOLUME) < 2)
}

fn is_shrinking(cluster: &Cluster) -> bool {
    cluster
        .incarnation(P)
        .and_then(|node| node.data())
        .is_some_and(|data| data.store.array().leaving().width() > 0)
}

/// Leaves the volume's contents as they were.
async fn write_and_roll_back(cluster: &Rc<Cluster>) {
    let snapshot = cluster.take_snapshot(VOLUME).await.unwrap();
    fill(&host(cluster, 0), P, 32).await;
    assert!(cluster.roll_back(VOLUME, snapshot).await);
}

async fn survey(data: &DataPlane) -> gemel_migration::Survey {
    Copies { store: &*data.store, volume: VOLUME }.survey(&*data.cluster.clock, SIZE_BLOCKS).await.unwrap()
}

async fn propose(cluster: &Rc<Cluster>, command: Command) {
    cluster.incarnation(P).unwrap().propose(command).await.unwrap().unwrap();
}

/// Some phases are short.
async fn reach(cluster: &Cluster, is_reached: impl Fn(&ControlState) -> bool) {
    for _ in 0..100_000 {
        if is_reached(&cluster.newest_state.borrow()) {
            return;
        }
        cluster.clock.sleep(micros(50)).await;
    }
    panic!("the phase never begins");
}

fn data(cluster: &Cluster, node: usize) -> Rc<DataPlane> {
    cluster.incarnation(node).unwrap().data().unwrap()
}
