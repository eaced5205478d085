//! The volumes and snapshots of a pool, from the records that the store keeps for them.

use crate::findings::Warning;
use crate::pool::Pool;
use crate::runtime::complete;
use gemel_base::units::{BlockAddress, Version, VolumeId};
use gemel_cluster::state::recovery::VolumeLabel;
use gemel_data_plane::data::volume_records::Record;
use gemel_mirror::Coverage;
use gemel_store::Store;
use gemel_store_api::{
    LocalStore, MAX_ANCESTORS, SnapshotEntry, SnapshotStore, overlay_of, recovery_point_of, rollback_of,
};
use gemel_volume::RecoveryPoint;
use gemel_volume::snapshot::SnapshotRecord;

/// A volume in a pool.
pub(crate) struct Volume {
    pub(crate) id: VolumeId,
    /// Release 0.1.0 wrote none.
    pub(crate) label: Option<VolumeLabel>,
    pub(crate) newest: Version,
    pub(crate) is_replica: bool,
    /// If a resync to this replica did not finish: the version through which it has all writes.
    pub(crate) complete_through: Option<Version>,
    pub(crate) origin: Option<(VolumeId, Version)>,
    /// Whether some of its data may still be on the disk that it is migrated from.
    is_migrating: bool,
    /// The target of an unfinished rollback.
    pub(crate) rollback_to: Option<Version>,
    /// The name of its last recovery point from a remote, if it was written after that.
    written_after: Option<String>,
    /// Oldest first, like the recovery points.
    pub(crate) snapshots: Vec<Snapshot>,
    pub(crate) recovery_points: Vec<RecoveryPoint>,
    /// The warning that another of the pools has newer writes.
    pub(crate) staleness: Option<Warning>,
}

/// A snapshot or a recovery point.
#[derive(Clone)]
pub(crate) struct Snapshot {
    pub(crate) version: Version,
    /// It was taken during a rollback, so it shows blocks that its list of changes does not name.
    pub(crate) is_overlay: bool,
    /// Unique in its volume: `version:EPOCH.SEQUENCE` if its name is unreadable or was used again.
    pub(crate) name: String,
    pub(crate) taken_unix_ms: Option<u64>,
}

impl Volume {
    /// Its name, or `id:NUMBER` without a label.
    pub(crate) fn name(&self) -> String {
        self.label.as_ref().map_or_else(|| id_name(self.id), |label| label.name.to_string())
    }

    /// Whether `wanted` is its name, or its `id:NUMBER`.
    pub(crate) fn is_named(&self, wanted: &str) -> bool {
        wanted == self.name() || wanted == id_name(self.id)
    }

    /// The warnings for its current contents or for a snapshot. `all` are the volumes of its pool.
    pub(crate) fn warnings(&self, at: Option<Version>, all: &[Self]) -> Vec<Warning> {
        let origin_of = |(volume, _): &(&Self, _)| {
            let (origin, at) = volume.origin?;
            Some((all.iter().find(|other| other.id == origin)?, Some(at)))
        };
        let is_incomplete = |(volume, at): &(&Self, Option<Version>)| {
            volume.complete_through.is_some_and(|through| !at.is_some_and(|at| at.is_covered_by(through)))
        };
        let mut lineage = std::iter::successors(Some((self, at)), origin_of).take(1 + MAX_ANCESTORS);
        let migration = lineage.clone().find(|(volume, _)| volume.is_migrating).map(|(volume, _)| {
            let message = format!("the migration of volume {} did not finish. Take the ranges that are unreadable from its source", volume.name());
            Warning::partial("migration-unfinished", message)
        });
        let resync = lineage.find(is_incomplete).map(|(volume, _)| {
            let message = format!(
                "a resync of volume {} to this pool did not finish, so old and new blocks may be mixed. Use the other node's disks",
                volume.name()
            );
            Warning::partial("resync-unfinished", message)
        });
        let transfer = self.written_after.as_ref().map(|point| {
            let name = self.name();
            let message = format!(
                "replica {name} was written after its last recovery point. Unless it was promoted, that is an unfinished transfer: use {name}@{point}"
            );
            Warning::partial("transfer-unfinished", message)
        });
        let saved = self.snapshots.iter().find(|snapshot| snapshot.name.starts_with("before-import-"));
        let import = saved.map(|Snapshot { name: saved, .. }| {
            let name = self.name();
            let message = format!(
                "an import into volume {name} did not finish or had a short image, so its contents may be incomplete: {name}@{saved} has the old contents"
            );
            Warning::partial("import-unfinished", message)
        });
        resync
            .into_iter()
            .chain(migration)
            .chain(transfer.into_iter().chain(import).chain(self.staleness.clone()).filter(|_| at.is_none()))
            .collect()
    }

    /// Whether both are copies of one mirrored volume.
    pub(crate) fn is_replica_of(&self, other: &Self) -> bool {
        let is_same = |(label, other): (&VolumeLabel, _)| label.is_same_volume(other);
        self.id == other.id
            && self.is_replica
            && other.is_replica
            && self.label.as_ref().zip(other.label.as_ref()).is_none_or(is_same)
    }
}

/// The volumes of a store, by id.
pub(crate) fn volumes(store: &Store) -> Vec<Volume> {
    let describe = |(id, record, newest): (VolumeId, bytes::Bytes, Version)| {
        let Record { replica, label } = Record::decode(&record);
        let complete_through = match Coverage::decode(&replica) {
            _ if replica.is_empty() => None,
            Some(Coverage::Whole) => None,
            partial => Some(partial.map_or(Version::default(), |partial| partial.complete_through(newest))),
        };
        let mut entries = store.snapshots(id).unwrap_or_default();
        entries.extend(store.set_aside(id));
        entries.sort_by_key(|entry| entry.version);
        let point = |entry: &SnapshotEntry| {
            Some(RecoveryPoint { version: entry.version, times: recovery_point_of(&entry.record)? })
        };
        let target = entries.iter().rev().find_map(|entry| Some(rollback_of(&entry.record)?.0));
        Volume {
            id,
            label,
            newest,
            is_replica: !replica.is_empty(),
            complete_through,
            origin: store.origin(id),
            is_migrating: store.source_link(id).is_some(),
            rollback_to: target.filter(|target| entries.iter().any(|entry| entry.version == *target)),
            written_after: entries.last().and_then(|last| written_after(store, id, last)),
            snapshots: snapshots(&entries),
            recovery_points: entries.iter().filter_map(point).collect(),
            staleness: None,
        }
    };
    store.volumes().into_iter().map(describe).collect()
}

/// The name of a snapshot, if it is a recovery point from a remote and the volume has changed since.
fn written_after(store: &Store, id: VolumeId, snapshot: &SnapshotEntry) -> Option<String> {
    let record =
        SnapshotRecord::decode(&snapshot.record).ok().filter(gemel_replication::is_recovery_point)?;
    let mut next = Some(BlockAddress(0));
    while let Some(from) = next {
        match complete(store.changed_between(id, snapshot.version, Version::GREATEST, from, 1)) {
            Ok(changes) if changes.runs.is_empty() => next = changes.next.filter(|next| *next > from),
            _ => return Some(record.name),
        }
    }
    None
}

/// Marks each replica that is behind its copy in another pool. One pool alone cannot show that.
pub(crate) fn compare_replicas(pools: &mut [Pool]) {
    let cluster = |pool: &Pool| pool.record.owner.as_ref().map(|owner| owner.cluster_uuid);
    for index in 0..pools.len() {
        let staleness = |volume: &Volume| {
            let peers = pools.iter().filter(|other| cluster(other) == cluster(&pools[index]));
            let mut copies = peers.flat_map(|pool| pool.volumes.iter().map(move |copy| (pool, copy)));
            let (pool, newer) =
                copies.find(|(_, copy)| copy.is_replica_of(volume) && copy.newest > volume.newest)?;
            let (theirs, own) = (show_version(newer.newest), show_version(volume.newest));
            let message = format!(
                "{} has newer writes to volume {}: version {theirs}, against {own} here",
                pool.title(),
                volume.name()
            );
            let caveat = if cluster(pool).is_none() { ", if both pools belong to one cluster" } else { "" };
            Some(Warning::note("replica-stale", message + caveat))
        };
        let all: Vec<_> = pools[index].volumes.iter().map(staleness).collect();
        pools[index].volumes.iter_mut().zip(all).for_each(|(volume, staleness)| volume.staleness = staleness);
    }
}

/// The name by which any volume can be selected.
pub(crate) fn id_name(id: VolumeId) -> String {
    format!("id:{}", id.0)
}

pub(crate) fn show_version(version: Version) -> String {
    format!("{}.{}", version.epoch, version.sequence)
}

/// The entries that are neither recovery points nor markers of a rollback.
fn snapshots(entries: &[SnapshotEntry]) -> Vec<Snapshot> {
    let is_listed = |entry: &&SnapshotEntry| {
        recovery_point_of(&entry.record).is_none() && rollback_of(&entry.record).is_none()
    };
    let mut names = std::collections::BTreeSet::new();
    let describe = |SnapshotEntry { version, record }: &SnapshotEntry| {
        let is_overlay = overlay_of(record).is_some();
        let record = SnapshotRecord::decode(record).ok().or_else(|| SnapshotRecord::decode_aside(record));
        let taken_unix_ms = record.as_ref().map(|record| record.taken_unix_ms);
        let name = record.map(|record| record.name).filter(|name| names.insert(name.clone()));
        let name = name.unwrap_or_else(|| format!("version:{}", show_version(*version)));
        Snapshot { version: *version, is_overlay, name, taken_unix_ms }
    };
    // The newest snapshot of a name keeps it.
    let mut all: Vec<Snapshot> = entries.iter().filter(is_listed).rev().map(describe).collect();
    all.reverse();
    all
}
