//! The snapshots of one volume, as the log has stated them so far.

use std::rc::Rc;

use bytes::Bytes;

use gemel_base::units::{BLOCK_SIZE, Version, VolumeId};

use super::Store;
use super::space::Takes;
use gemel_array::mutant::{self, Mutant};
use gemel_store_api::{
    MAX_MOMENTS, MAX_SNAPSHOTS, SnapshotEntry, SnapshotSummary, kept_since, moment_of, rollback_of,
    set_aside_of,
};

impl Store {
    /// What there is of a volume's snapshots: cheap, however many moments it has.
    #[must_use]
    pub fn snapshot_summary(&self, volume: VolumeId) -> SnapshotSummary {
        let contents = self.shared().contents.borrow();
        contents.volumes.get(&volume).map(|state| state.snapshots.summary()).unwrap_or_default()
    }

    /// Whether a volume may take so many bytes more, by the pool's space and by the rules for it.
    #[must_use]
    pub fn has_room(&self, volume: VolumeId, bytes: u64) -> bool {
        let shared = self.shared();
        shared.answer(&shared.contents.borrow(), volume, bytes.div_ceil(BLOCK_SIZE as u64)) != Takes::No
    }
}

/// Snapshots in the order of their versions.
#[derive(Clone, Debug, Default)]
pub(super) struct Snapshots {
    /// Ascending. Shared with who looks at them, so that they are copied only when they change meanwhile.
    versions: Rc<Vec<Version>>,
    /// Those of `versions`, in the same order.
    records: Vec<Bytes>,
    /// Those that are no moments, ascending.
    others: Vec<Version>,
    /// Those that are set aside, ascending.
    aside: Vec<Version>,
    /// Appended, and not settled yet.
    pending: Vec<Version>,
    /// Whose drop was appended, and is not settled yet.
    dropping: Vec<Version>,
    record_bytes: u64,
    /// Those that are rollbacks, as far as they are settled.
    rollbacks: Vec<Rollback>,
}

/// What a volume shows otherwise than it has it: of blocks whose newest entry lies behind `to`, through `mark`, what they
/// were at `to`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Rollback {
    /// The snapshot that says so.
    pub(super) mark: Version,
    /// The one that is shown.
    pub(super) to: Version,
}

impl Rollback {
    /// Whether a block whose newest entry has this version is shown as it was.
    pub(super) fn returns(&self, newest: Version) -> bool {
        newest > self.to && (newest <= self.mark || mutant::is(Mutant::RollbackReturnsLaterWrites))
    }
}

impl Snapshots {
    /// The rollback that is under way.
    pub(super) fn rollback(&self) -> Option<Rollback> {
        let newest = self.rollbacks.last().filter(|_| !mutant::is(Mutant::RollbackNotShown))?;
        // Without what it names there is nothing that could be shown.
        Some(*newest).filter(|rollback| self.contains(rollback.to))
    }

    /// Their versions, ascending.
    pub(super) fn versions(&self) -> &[Version] {
        &self.versions
    }

    /// Those that the volume has, to keep.
    pub(super) fn listed_versions(&self) -> Rc<Vec<Version>> {
        if self.aside.is_empty() {
            return self.versions.clone();
        }
        Rc::new(self.versions.iter().filter(|version| !self.aside.contains(version)).copied().collect())
    }

    /// All of them, ascending.
    pub(super) fn entries(&self) -> impl Iterator<Item = SnapshotEntry> {
        let all = self.versions.iter().zip(&self.records);
        all.map(|(version, record)| SnapshotEntry { version: *version, record: record.clone() })
    }

    /// Those that are set aside, ascending. Cheap where there are none.
    pub(super) fn set_aside(&self) -> Vec<SnapshotEntry> {
        let entry = |version| Some(SnapshotEntry { version, record: self.record(version)? });
        self.aside.iter().copied().filter_map(entry).collect()
    }

    fn record(&self, version: Version) -> Option<Bytes> {
        self.versions.binary_search(&version).ok().map(|index| self.records[index].clone())
    }

    fn summary(&self) -> SnapshotSummary {
        SnapshotSummary {
            records: self.others.iter().filter_map(|version| self.record(*version)).collect(),
            moment_count: self.versions.len() - self.others.len(),
            kept_since_unix_ms: kept_since(self.records.iter().filter_map(|record| moment_of(record))),
        }
    }

    pub(super) fn contains(&self, snapshot: Version) -> bool {
        self.versions.binary_search(&snapshot).is_ok()
    }

    /// Whether there is room for one with this record, or it has its place. Moments and others do not take each other's.
    pub(super) fn has_room(&self, snapshot: Version, record: &[u8]) -> bool {
        if self.contains(snapshot) {
            return true;
        }
        let (count, most) = match moment_of(record) {
            Some(_) => (self.versions.len() - self.others.len(), MAX_MOMENTS),
            None => (self.others.len(), MAX_SNAPSHOTS),
        };
        count + self.pending.len() < most
    }

    /// One was appended: what is admitted behind it is counted as if it were there.
    pub(super) fn announce(&mut self, snapshot: Version) {
        self.pending.push(snapshot);
    }

    /// The drop of one was appended.
    pub(super) fn announce_drop(&mut self, snapshot: Version) {
        self.dropping.push(snapshot);
    }

    /// Whether one is there to stay, as far as anybody has said.
    pub(super) fn stays(&self, snapshot: Version) -> bool {
        self.contains(snapshot) && !self.dropping.contains(&snapshot)
    }

    /// The newest, appended ones included.
    pub(super) fn newest(&self) -> Option<Version> {
        self.versions.last().max(self.pending.iter().max()).copied()
    }

    /// One is settled; of equal ones the last counts.
    pub(super) fn insert(&mut self, snapshot: Version, record: Bytes) {
        self.pending.retain(|pending| *pending != snapshot);
        self.record_bytes += record.len() as u64;
        self.rollbacks.retain(|rollback| rollback.mark != snapshot);
        if let Some((to, _)) = rollback_of(&record) {
            self.rollbacks.push(Rollback { mark: snapshot, to });
            self.rollbacks.sort_unstable_by_key(|rollback| rollback.mark);
        }
        self.aside.retain(|aside| *aside != snapshot);
        if set_aside_of(&record).is_some() {
            self.aside.push(snapshot);
            self.aside.sort_unstable();
        }
        match (self.others.binary_search(&snapshot), moment_of(&record)) {
            (Err(index), None) => self.others.insert(index, snapshot),
            (Ok(index), Some(_)) => {
                self.others.remove(index);
            }
            _ => {}
        }
        match self.versions.binary_search(&snapshot) {
            Ok(index) => {
                let replaced = std::mem::replace(&mut self.records[index], record);
                self.record_bytes -= replaced.len() as u64;
            }
            Err(index) => {
                Rc::make_mut(&mut self.versions).insert(index, snapshot);
                self.records.insert(index, record);
            }
        }
    }

    /// One is dropped. Whether it was there.
    pub(super) fn remove(&mut self, snapshot: Version) -> bool {
        self.dropping.retain(|dropping| *dropping != snapshot);
        let Ok(index) = self.versions.binary_search(&snapshot) else { return false };
        self.rollbacks.retain(|rollback| rollback.mark != snapshot);
        self.aside.retain(|aside| *aside != snapshot);
        Rc::make_mut(&mut self.versions).remove(index);
        self.record_bytes -= self.records.remove(index).len() as u64;
        if let Ok(index) = self.others.binary_search(&snapshot) {
            self.others.remove(index);
        }
        true
    }

    /// About how many bytes a checkpoint needs for them.
    pub(super) fn saved_bytes(&self) -> u64 {
        self.record_bytes + self.versions.len() as u64 * SAVED_HEAD_BYTES
    }
}

/// Bytes of a saved snapshot besides its record: tag, volume, version, length.
const SAVED_HEAD_BYTES: u64 = 1 + 4 + 12 + 2;
