//! A power cut in which a node's controller loses its cache: its disks go back to an earlier instant, although they had confirmed
//! the writes since.
//!
//! The fault strikes only while the other node has everything, and both nodes return in time and reach each other. So no
//! acknowledged write may be lost (I27), which the history of the sectors shows. The oracle here is for the alert: it names
//! only a node that has lost its cache, and it does so whenever the other node has stayed up as primary, or the watermark
//! proves the loss.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use super::{Cluster, NAMES, VOLUMES, WITNESS, micros, name, progress};
use gemel_base::runtime::Runtime;
use gemel_base::units::{Version, VolumeId};
use gemel_cluster::state::Command;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_testkit::medium::MediumCopy;

#[derive(Default)]
pub(super) struct LostCaches {
    has_lost: [Cell<bool>; 2],
    pub alerts: [Cell<u64>; 2],
    /// By volume: the newest epoch whose successor a node has proposed.
    proposed: RefCell<BTreeMap<VolumeId, u32>>,
}

impl LostCaches {
    pub(super) fn note_proposal(&self, command: &Command) {
        if let Command::BeginEpoch { volume, expected_epoch, .. } = command {
            let mut proposed = self.proposed.borrow_mut();
            let newest = proposed.entry(*volume).or_default();
            *newest = (*newest).max(*expected_epoch);
        }
    }
}

/// Lets the cluster recover, cuts the power, and lets it recover again.
pub(super) async fn cut_power(cluster: &Rc<Cluster>, node: usize) -> Result<(), String> {
    let random = &cluster.random;
    if !progress::recover(cluster).await? {
        return Ok(());
    }
    let (Some(epochs), pool) = (settled_epochs(cluster), cluster.rooms[node].copy_pool()) else {
        return Ok(());
    };
    cluster.clock.sleep(micros(random.below(1000 << random.below(6)))).await;
    if settled_epochs(cluster) != Some(epochs) {
        return Ok(());
    }
    let (marks, alerts) = (watermarks_known_to(cluster, 1 - node), cluster.caches.alerts[node].get());
    let is_alone = random.coin();
    cluster.lose_cache(node, &pool);
    let mut down = vec![node];
    down.extend((!is_alone).then_some(1 - node));
    down.extend((random.below(4) == 0).then_some(WITNESS));
    down.iter().for_each(|member| cluster.crash(*member));
    // A reply that is lost only delays the comparison, but perhaps for too long.
    cluster.has_faults.set(false);
    // The workload of snapshots may just have cut it.
    cluster.set_link(0, 1, true);
    if !is_alone && random.below(3) == 0 {
        cluster.count_event("pools that were slow to open");
        cluster.next_opening_time[1 - node].set(Some(micros(150_000 + random.below(200_000))));
    }
    random.shuffle(&mut down);
    for member in down {
        cluster.clock.sleep(micros(random.below(12_000))).await;
        cluster.start(member)?;
    }
    let crashes_again = random.below(3) == 0;
    let is_proven = is_alone && !crashes_again && is_below(cluster, node, marks).await;
    if crashes_again {
        cluster.count_event("crashes after a lost cache");
        cluster.clock.sleep(micros(random.below(40_000))).await;
        let again = random.index(2);
        cluster.crash(again);
        cluster.clock.sleep(micros(random.below(3000))).await;
        cluster.start(again)?;
    }
    // The records show both nodes in sync until the recovery begins.
    let has_begun = || VOLUMES.iter().all(|volume| cluster.server(*volume).is_some());
    cluster.until("the volumes are served after a lost cache", 3000, has_begun).await?;
    cluster.clock.sleep(micros(20_000)).await;
    progress::recover(cluster).await?;
    if is_proven && cluster.caches.alerts[node].get() == alerts {
        return Err(format!("no alert names the cache of {}", NAMES[node]));
    }
    Ok(())
}

/// The epochs of all volumes, if both nodes are in sync for each, and no proposal can change that.
fn settled_epochs(cluster: &Cluster) -> Option<Vec<(VolumeId, u32)>> {
    let (state, proposed) = (cluster.newest_state.borrow(), cluster.caches.proposed.borrow());
    let is_settled = |record: &VolumeRecord| {
        record.in_sync.len() == 2 && proposed.get(&record.id).is_some_and(|epoch| *epoch < record.epoch)
    };
    state.volumes().map(|record| is_settled(record).then_some((record.id, record.epoch))).collect()
}

/// The watermarks that a node's replicas have seen.
fn watermarks_known_to(cluster: &Cluster, node: usize) -> Vec<(VolumeId, Version)> {
    let Some(incarnation) = cluster.incarnation(node) else { return Vec::new() };
    let state = incarnation.member.state();
    let is_seen = incarnation.data().is_some_and(|data| data.seen_index.get() == state.applied_index());
    let records = VOLUMES.iter().filter(|_| is_seen).filter_map(|volume| state.volume_by_id(*volume));
    let shared = records.filter(|record| record.in_sync.contains(&name(1 - node)));
    shared.map(|record| (record.id, record.watermark)).collect()
}

/// Whether the node's pool opens with a complete replica that is below one of these versions.
async fn is_below(cluster: &Cluster, node: usize, marks: Vec<(VolumeId, Version)>) -> bool {
    let data = || cluster.incarnation(node)?.data();
    let _ = cluster.until("the pool is open", 1000, || data().is_some()).await;
    data().is_some_and(|data| {
        marks.iter().any(|(volume, mark)| {
            data.is_whole(*volume) && data.store.newest(*volume).is_some_and(|newest| newest < *mark)
        })
    })
}

impl Cluster {
    /// Cuts a node's power, and puts its disks back to `pool`.
    pub(super) fn lose_cache(&self, node: usize, pool: &[MediumCopy]) {
        self.crash(node);
        self.trace(|| format!("the controller of {} loses its cache", NAMES[node]));
        self.count_event("caches lost");
        self.rooms[node].put_pool(pool);
        self.caches.has_lost[node].set(true);
    }

    /// Checks the alert that a node's disks have lost confirmed writes.
    pub(super) fn check_cache_alert(&self, node: usize, volume: VolumeId) {
        self.trace(|| format!("alert: {} has lost writes to volume {}", NAMES[node], volume.0));
        self.count_event("alerts of a lost cache");
        self.caches.alerts[node].update(|count| count + 1);
        // Scenarios have other ways to lose writes.
        if !self.setting.is_orderly
            && !self.caches.has_lost[node].get()
            && !self.rooms[node].was_rolled_back.get()
        {
            self.fail(format!("an alert names the cache of {}, which has lost nothing", NAMES[node]));
        }
    }
}
