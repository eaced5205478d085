//! A node loses tables of its map beyond parity, and gets their rows from the other node while hosts work and it crashes.

use std::rc::Rc;

use super::full_pool::FILLER;
use super::room::Incarnation;
use super::{Cluster, NAMES, VOLUMES, micros, planned, pool};
use gemel_base::runtime::Runtime;
use gemel_base::units::{BLOCK_SIZE, Version, VolumeId};
use gemel_mirror::Coverage;
use gemel_store::Store;
use gemel_store::segments::SegmentState;
use gemel_store_api::{LocalStore, SnapshotStore};

pub(super) async fn damage_and_repair(cluster: &Rc<Cluster>) -> Result<(), String> {
    let node = cluster.random.index(2);
    cluster.clock.sleep(micros(50_000 + cluster.random.below(200_000))).await;
    // The daemon hands the volumes over too.
    planned::set_maintenance(cluster, node, true);
    let is_replica = |volume| cluster.server(volume) == Some(1 - node) && cluster.in_sync(volume) == 2;
    cluster.until("the node serves nothing", 2000, || VOLUMES.into_iter().all(is_replica)).await?;
    damage(cluster, node).await;
    repair(cluster, node).await?;
    planned::set_maintenance(cluster, node, false);
    Ok(())
}

/// Destroys some rows of one table on all disks.
async fn damage(cluster: &Cluster, node: usize) {
    let Some(data) = cluster.incarnation(node).and_then(|incarnation| incarnation.data()) else { return };
    if data.store.newest(FILLER).is_some() {
        data.write_filler(0..8).await.unwrap();
    }
    data.store.renew_checkpoint().await.unwrap();
    let tables = Vec::from_iter(
        data.store.segments().into_iter().filter(|(_, segment)| segment.state == SegmentState::Table),
    );
    let start = pool::first_byte(&cluster.features)
        + data.store.array().offset(tables[cluster.random.index(tables.len())].0, 0);
    cluster.trace(|| format!("{} loses a table", NAMES[node]));
    let end = start + (1 + cluster.random.below(3)) * BLOCK_SIZE as u64;
    cluster.rooms[node].media.iter().for_each(|medium| medium.rot(start..end));
}

/// Scrubs the tables and starts resyncs, as the daemon does, until no damage is left.
async fn repair(cluster: &Rc<Cluster>, node: usize) -> Result<(), String> {
    let (mut crashes, mut clean_rounds) = (cluster.random.below(3), 0);
    for _ in 0..400 {
        cluster.start(node)?;
        cluster.clock.sleep(micros(5000 + cluster.random.below(15_000))).await;
        cluster.check()?;
        let Some(data) = cluster.incarnation(node).and_then(|incarnation| incarnation.data()) else {
            continue;
        };
        for (index, _) in
            data.store.segments().into_iter().filter(|(_, segment)| segment.state == SegmentState::Table)
        {
            let _ = data.store.scrub_segment(index).await;
        }
        cluster.clock.sleep(micros(5000)).await;
        let mut damaged = data.store.volumes_with_damaged_map();
        if damaged.pop_if(|volume| *volume == FILLER).is_some() {
            cluster.count_event("damaged maps of a local volume");
            data.store.abandon_lost_rows(FILLER).await.map_err(|error| error.to_string())?;
            // The daemon does that again after a restart; the faults that follow here would not.
            data.store.renew_checkpoint().await.map_err(|error| error.to_string())?;
        }
        for volume in &damaged {
            let (blocks, aside) = (data.store.suspect_blocks(*volume), data.store.set_aside(*volume).len());
            let state = data.node.report(*volume).map(|report| report.state);
            cluster.trace(|| {
                format!("the map of {volume:?} ({state:?}, {aside} set aside) is damaged for {blocks:?}")
            });
        }
        for _ in damaged.iter().filter(|volume| data.node.resync_damaged_map(**volume)) {
            cluster.count_event("resyncs for a damaged map");
        }
        clean_rounds = if damaged.is_empty() { clean_rounds + 1 } else { 0 };
        if clean_rounds == 3 {
            return Ok(());
        }
        if crashes > 0 && cluster.random.below(3) == 0 {
            cluster.clock.sleep(micros(cluster.random.below(30_000))).await;
            cluster.count_event("crashes during a map repair");
            cluster.crash(node);
            (crashes, clean_rounds) = (crashes - 1, 0);
        }
    }
    Err("the map stays damaged".to_owned())
}

/// Delays the save of `coverage` on a node that `has_blocked_merges`.
pub(super) async fn wait_for_merges(
    node: Option<Rc<Incarnation>>,
    store: &Store,
    volume: VolumeId,
    coverage: &Coverage,
) {
    let Some(node) = node.filter(|node| node.cluster.rooms[node.index].has_blocked_merges.get()) else {
        return;
    };
    let is_lowered = coverage.complete_through(Version::GREATEST) == Version::default();
    while is_lowered && store.check_changes(volume, Version::default(), 0..u64::MAX).is_ok() {
        node.cluster.count_event("saves that wait for merges");
        node.world.sleep(micros(500)).await;
    }
}
