//! The volume records of a state. Every change creates a new state, so copying the table, comparing it with an earlier one
//! and finding a name must not visit thousands of records.
//!
//! The records are kept in chunks, which states share until one of their records changes. Each chunk has an index, built on
//! first use.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::ControlState;
use super::volume::{Redundancy, VolumeRecord};
use crate::name::VolumeName;
use gemel_base::checksum::Crc32;
use gemel_base::units::VolumeId;

/// The records by number.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct VolumeTable {
    /// None is empty.
    chunks: BTreeMap<u32, Arc<Chunk>>,
}

/// The kinds of volumes that can be listed without visiting the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VolumeKind {
    /// Deleted, and still kept.
    Deleted,
    /// Not mirrored.
    Local,
    /// It has an origin.
    Clone,
    /// Its record is being recovered from the pools.
    InRecovery,
    /// It may have compressed blocks.
    Compressed,
    Nvme,
    /// It has a part in replication.
    Replicated,
    /// It has a migration, which may have ended.
    Migrated,
    /// It has an import.
    Imported,
    /// It has a former replica.
    Unmirrored,
    /// It keeps something of a former policy.
    FormerlyProtected,
}

impl ControlState {
    /// The volumes of a kind, by number.
    pub fn volumes_of(&self, kind: VolumeKind) -> impl DoubleEndedIterator<Item = &VolumeRecord> {
        self.volumes
            .chunks
            .values()
            .flat_map(move |chunk| &chunk.index().kinds[kind as usize])
            .map(Arc::as_ref)
    }

    /// The volumes whose record differs in `before`, or that only one of the states has. Without `before`, all volumes.
    pub fn changed_volumes(&self, before: Option<&Self>) -> BTreeSet<VolumeId> {
        let Some(before) = before else { return self.volumes.keys().copied().collect() };
        let mut changed = BTreeSet::new();
        for (one, other) in [(self, before), (before, self)] {
            for (number, chunk) in &one.volumes.chunks {
                if other.volumes.chunks.get(number).is_none_or(|theirs| !Arc::ptr_eq(theirs, chunk)) {
                    let records =
                        chunk.records.iter().filter(|(id, record)| other.volumes.get(id) != Some(record));
                    changed.extend(records.map(|(id, _)| id));
                }
            }
            changed.extend(one.closed_volumes().flatten().filter(|id| !other.is_closed_by_switch(**id)));
        }
        changed
    }

    /// A record that later states share while it does not change.
    pub fn shared_volume(&self, id: VolumeId) -> Option<&Arc<VolumeRecord>> {
        self.volumes.get(&id)
    }
}

impl VolumeTable {
    pub(super) fn get(&self, id: &VolumeId) -> Option<&Arc<VolumeRecord>> {
        self.chunks.get(&(id.0 / CHUNK_VOLUMES))?.records.get(id)
    }

    pub(super) fn get_mut(&mut self, id: &VolumeId) -> Option<&mut Arc<VolumeRecord>> {
        Chunk::records_mut(self.chunks.get_mut(&(id.0 / CHUNK_VOLUMES))?).get_mut(id)
    }

    pub(super) fn insert(&mut self, id: VolumeId, record: Arc<VolumeRecord>) {
        Chunk::records_mut(self.chunks.entry(id.0 / CHUNK_VOLUMES).or_default()).insert(id, record);
    }

    pub(super) fn remove(&mut self, id: &VolumeId) -> Option<Arc<VolumeRecord>> {
        let record = Chunk::records_mut(self.chunks.get_mut(&(id.0 / CHUNK_VOLUMES))?).remove(id);
        self.chunks.retain(|_, chunk| !chunk.records.is_empty());
        record
    }

    /// The volumes, deleted or not, that have this name or this target suffix.
    pub(super) fn called<'a>(&'a self, name: &VolumeName) -> impl Iterator<Item = &'a VolumeRecord> {
        let hash = hash(name);
        let similar = self.chunks.values().flat_map(move |chunk| {
            let ids = chunk.index().names.iter().filter(move |(known, _)| *known == hash);
            ids.map(|(_, id)| &*chunk.records[id])
        });
        similar.filter(move |record| record.name == *name || record.target_suffix() == name)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&VolumeId, &Arc<VolumeRecord>)> {
        self.chunks.values().flat_map(|chunk| &chunk.records)
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &VolumeId> {
        self.iter().map(|(id, _)| id)
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &Arc<VolumeRecord>> {
        self.iter().map(|(_, record)| record)
    }

    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = &mut Arc<VolumeRecord>> {
        self.chunks.values_mut().flat_map(|chunk| Chunk::records_mut(chunk).values_mut())
    }

    pub(super) fn contains_key(&self, id: &VolumeId) -> bool {
        self.get(id).is_some()
    }

    pub(super) fn len(&self) -> usize {
        self.chunks.values().map(|chunk| chunk.records.len()).sum()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }
}

impl Serialize for VolumeTable {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.iter().map(|(id, record)| (id, &**record)))
    }
}

impl<'de> Deserialize<'de> for VolumeTable {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut table = Self::default();
        for (id, record) in BTreeMap::deserialize(deserializer)? {
            table.insert(id, Arc::new(record));
        }
        Ok(table)
    }
}

#[derive(Default)]
struct Chunk {
    records: BTreeMap<VolumeId, Arc<VolumeRecord>>,
    index: OnceLock<Index>,
}

struct Index {
    /// The hashes of the names and target suffixes.
    names: Vec<(Crc32, VolumeId)>,
    kinds: [Vec<Arc<VolumeRecord>>; VolumeKind::FormerlyProtected as usize + 1],
}

impl Chunk {
    fn records_mut(chunk: &mut Arc<Self>) -> &mut BTreeMap<VolumeId, Arc<VolumeRecord>> {
        let chunk = Arc::make_mut(chunk);
        chunk.index.take();
        &mut chunk.records
    }

    fn index(&self) -> &Index {
        self.index.get_or_init(|| {
            let mut index = Index { names: Vec::new(), kinds: Default::default() };
            for (id, record) in &self.records {
                index.names.extend(
                    [Some(&record.name), record.target.as_ref()]
                        .iter()
                        .flatten()
                        .map(|name| (hash(name), *id)),
                );
                let kinds = [
                    (VolumeKind::Deleted, record.is_deleted()),
                    (VolumeKind::Local, record.redundancy == Redundancy::Local),
                    (VolumeKind::Clone, record.origin.is_some()),
                    (VolumeKind::InRecovery, record.recovery.is_some()),
                    (VolumeKind::Compressed, record.compress.is_some()),
                    (VolumeKind::Nvme, record.is_nvme),
                    (VolumeKind::Replicated, record.replication.is_some()),
                    (VolumeKind::Migrated, record.migration.is_some()),
                    (VolumeKind::Imported, record.import.is_some()),
                    (VolumeKind::Unmirrored, record.former_replica.is_some()),
                    (VolumeKind::FormerlyProtected, record.former_policies.window.is_some()),
                ];
                for (kind, _) in kinds.into_iter().filter(|(_, is_so)| *is_so) {
                    index.kinds[kind as usize].push(record.clone());
                }
            }
            index
        })
    }
}

impl Clone for Chunk {
    fn clone(&self) -> Self {
        Self { records: self.records.clone(), index: OnceLock::new() }
    }
}

impl PartialEq for Chunk {
    fn eq(&self, other: &Self) -> bool {
        self.records == other.records
    }
}

impl Eq for Chunk {}

impl std::fmt::Debug for Chunk {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.records.fmt(formatter)
    }
}

fn hash(name: &VolumeName) -> Crc32 {
    Crc32::of(name.as_str().as_bytes())
}

/// The square root of the volume limit.
const CHUNK_VOLUMES: u32 = 64;
