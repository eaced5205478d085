//! Pool identity: the owner and generation checks that the daemon makes at startup and reports to the cluster, and the
//! faults that swap, clone and roll back pools.

use std::rc::Rc;

use super::full_pool::FILLER;
use super::room::{DataPlane, Incarnation, Room};
use super::{Cluster, NAMES, VOLUMES, micros, name};
use gemel_array::Array;
use gemel_array::owner::{Expected, Owner, Verdict};
use gemel_array::superblock::Uuid;
use gemel_base::runtime::Runtime;
use gemel_base::units::Version;
use gemel_cluster::state::recovery::{Inventory, StoredCopy, StoredVolume, VolumeLabel};
use gemel_cluster::state::{ClusterUuid, Command};
use gemel_mirror::Coverage;
use gemel_store::Store;
use gemel_testkit::medium::MediumCopy;

fn owner(node: usize) -> Owner {
    Owner {
        cluster_uuid: Uuid([7; 16]),
        cluster: "demo".to_owned(),
        node: NAMES[node].to_owned(),
        last_volume_id: 0,
    }
}

impl Room {
    pub(super) fn copy_pool(&self) -> Vec<MediumCopy> {
        self.media.iter().map(|medium| medium.copy()).collect()
    }

    pub(super) fn put_pool(&self, copies: &[MediumCopy]) {
        assert!(self.incarnation().is_none(), "the machine is on");
        self.media.iter().zip(copies).for_each(|(medium, copy)| medium.put_back(copy));
    }
}

impl Incarnation {
    /// Rejects a pool that must not be opened. Returns whether it is an older copy of the node's own pool.
    pub(super) fn verify_pool(&self, array: &Array) -> Result<bool, String> {
        let seen = &self.cluster.rooms[self.index].pool_seen;
        let expected = Expected {
            owner: owner(self.index),
            last_used: seen.get(),
            disks: Vec::new(),
            is_new_cluster: false,
        };
        match array.verify(&expected) {
            Verdict::Own => Ok(false),
            Verdict::Foreign(whose) => {
                self.cluster.count_event("foreign pools refused");
                Err(whose)
            }
            Verdict::Stale(why)
                if self
                    .member
                    .state()
                    .volumes()
                    .any(|record| record.in_sync.iter().eq([&name(self.index)])) =>
            {
                Err(why.to_string())
            }
            Verdict::Stale(_) => {
                self.cluster.count_event("pools that were rolled back");
                seen.set(Some((array.pool(), u64::MAX)));
                Ok(true)
            }
        }
    }

    /// Records the owner in the pool and the pool in the state directory. The replicas of a stale pool count as empty.
    pub(super) async fn claim_pool(&self, store: &Store, is_stale: bool) -> Result<(), String> {
        store.array().set_owner(&owner(self.index)).await.map_err(|error| error.to_string())?;
        for (volume, ..) in store.volumes().into_iter().filter(|_| is_stale) {
            let (_, before) = store.volume_record(volume).ok_or("a volume without a record")?;
            let (version, nothing) =
                (Version { sequence: before.sequence + 1, ..before }, Coverage::through(Version::default()));
            store.put_volume(volume, version, &nothing.encode()).await.map_err(|error| error.to_string())?;
        }
        let array = store.array();
        self.cluster.rooms[self.index].pool_seen.set(Some((array.pool(), array.confirmed_generation())));
        Ok(())
    }
}

impl DataPlane {
    /// Reports the pool's inventory whenever the control state needs an update about one of its replicas.
    pub(super) async fn report_pool(self: Rc<Self>) {
        let incarnation = self.incarnation();
        let own = name(incarnation.index);
        loop {
            incarnation.world.sleep(micros(5000)).await;
            let describe = |(id, _, newest): (_, _, Version)| {
                let is_partial = !self.is_whole(id);
                let copy = StoredCopy { newest, is_partial, ..StoredCopy::default() };
                (id, StoredVolume { label: None, is_replica: !self.is_local_copy(id), copy })
            };
            let volumes =
                self.store.volumes().into_iter().filter(|(id, ..)| *id != FILLER).map(describe).collect();
            let pool = ClusterUuid(self.store.array().pool().0);
            let (state, inventory) = (
                incarnation.member.state(),
                Inventory { pool, last_volume_id: 0, is_rolled_back: false, volumes },
            );
            if !state.copies_to_report(&own, &inventory).is_empty() {
                drop(incarnation.member.propose(state.pool_report(&own, &inventory)));
            }
        }
    }
}

/// Powers a node off and starts it with a clone of the other node's pool, or with an older copy of its own.
pub(super) async fn swap_or_roll_back_pool(cluster: &Rc<Cluster>, node: usize) -> Result<(), String> {
    let room = &cluster.rooms[node];
    cluster.crash(node);
    let own = room.copy_pool();
    let other = &cluster.rooms[1 - node];
    if cluster.random.below(3) == 0 && room.pool_seen.get().is_some() && other.pool_seen.get().is_some() {
        cluster.trace(|| format!("{} gets a clone of the other pool", NAMES[node]));
        room.put_pool(&other.copy_pool());
        cluster.start(node)?;
        cluster.clock.sleep(micros(cluster.random.below(30_000))).await;
        cluster.crash(node);
        room.put_pool(&own);
        return Ok(());
    }
    cluster.start(node)?;
    cluster.clock.sleep(micros(cluster.random.below(80_000))).await;
    cluster.crash(node);
    // If the pool held the only copy of a volume or a clone, the node would wait for an administrator.
    let is_not_needed = |volume: &_| cluster.serves(1 - node, *volume) && cluster.in_sync(*volume) == 1;
    let holds_only_copy =
        || cluster.newest_state.borrow().volumes().any(|record| record.in_sync.iter().eq([&name(node)]));
    let can_be_lost = || VOLUMES.iter().all(is_not_needed) && !holds_only_copy();
    if cluster.until("the other node runs solo", 60, can_be_lost).await.is_ok() {
        cluster.trace(|| format!("the pool of {} is rolled back", NAMES[node]));
        room.put_pool(&own);
        room.was_rolled_back.set(true);
    }
    Ok(())
}

/// A rolled-back pool may hold clones that were purged since, and that keep their origin from being resynced. No node
/// discards an unknown volume by itself. This follows the runbook, and adopts and deletes them. Returns whether there were any.
pub(super) async fn discard_unknown_volumes(cluster: &Cluster) -> bool {
    let mut is_any = false;
    for node in (0..2).filter(|node| cluster.rooms[*node].was_rolled_back.get()) {
        let Some(incarnation) = cluster.incarnation(node) else { continue };
        let state = incarnation.member.state();
        let stored = incarnation.data().map(|data| data.store.volumes()).unwrap_or_default();
        for (volume, ..) in
            stored.into_iter().rev().filter(|(id, ..)| *id != FILLER && !state.knows_volume(*id))
        {
            let label = VolumeLabel {
                name: format!("unknown-{}", volume.0).parse().unwrap(),
                uuid: state.derived_uuid(volume),
                ..state.label(state.volume_by_id(VOLUMES[0]).unwrap())
            };
            // Its epochs begin again.
            cluster.records.borrow_mut().retain(|(id, _), _| *id != volume);
            cluster.oracle.forget_epochs(volume);
            let delete =
                Command::DeleteVolume { name: label.name.clone().into(), force: false, deleted_unix_ms: 1 };
            for command in [Command::AdoptVolume { volume, label, primary: name(node) }, delete] {
                drop(incarnation.member.propose(command).await);
            }
            cluster.count_event("unknown volumes discarded");
            is_any = true;
        }
    }
    is_any
}
