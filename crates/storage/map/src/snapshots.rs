//! The snapshots of one volume, according to the log so far.

use std::rc::Rc;

use bytes::Bytes;

use gemel_base::units::Version;

use gemel_array::mutant::{self, Mutant};
use gemel_store_api::{
    MAX_RECOVERY_POINTS, MAX_SNAPSHOTS, SnapshotEntry, SnapshotSummary, kept_since, overlay_of,
    recovery_point_of, rollback_of, set_aside_of,
};

/// Snapshots in the order of their versions.
#[derive(Clone, Debug, Default)]
pub struct Snapshots {
    /// Ascending. Shared with readers, and copied on write.
    versions: Rc<Vec<Version>>,
    /// The record of each entry in `versions`.
    records: Vec<Bytes>,
    /// The snapshots that are not recovery points, ascending.
    others: Vec<Version>,
    /// The snapshots that are set aside, ascending.
    aside: Vec<Version>,
    /// Appended, and not settled yet.
    pending: Vec<Version>,
    /// Snapshots whose deletion was appended but has not settled.
    dropping: Vec<Version>,
    record_bytes: u64,
    /// The settled snapshots that mark rollbacks.
    rollbacks: Vec<(Version, Rollback)>,
    /// The snapshots that were taken during a rollback.
    overlays: Vec<(Version, Rollback)>,
}

/// A rollback in progress. Blocks whose newest entry is after `to` and at or before `mark` show their contents as of
/// `to`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rollback {
    /// The version of its first marker.
    pub mark: Version,
    /// The snapshot that is being restored.
    pub to: Version,
}

impl Snapshots {
    /// The rollback in progress.
    pub fn rollback(&self) -> Option<Rollback> {
        let (_, newest) = self.rollbacks.last().filter(|_| !mutant::is(Mutant::RollbackNotShown))?;
        // A rollback has no effect without its target snapshot.
        Some(*newest).filter(|rollback| self.contains(rollback.to))
    }

    /// The first and the latest marker of each rollback whose marker was renewed.
    ///
    /// A renewed marker shows the target, so a resync copies a discarded block that the target lacks as a hole between the two. That
    /// hole hides nothing, but must be kept: it alone makes this node rewrite the block, which the other node still has.
    pub fn renewed_markers(&self) -> impl Iterator<Item = (Version, Version)> {
        self.rollbacks
            .iter()
            .map(|(version, rollback)| (rollback.mark, *version))
            .filter(|(first, version)| first < version)
    }

    /// The rollback that a view shows.
    pub fn rollback_at(&self, at: Version) -> Option<Rollback> {
        match at {
            Version::GREATEST => self.rollback(),
            _ => self.overlays.iter().find(|(version, _)| *version == at).map(|(_, rollback)| *rollback),
        }
    }

    /// Their versions, ascending.
    pub fn versions(&self) -> &[Version] {
        &self.versions
    }

    /// A shared list of the versions, excluding snapshots that are set aside.
    pub fn listed_versions(&self) -> Rc<Vec<Version>> {
        if self.aside.is_empty() {
            return self.versions.clone();
        }
        Rc::new(self.versions.iter().filter(|version| !self.aside.contains(version)).copied().collect())
    }

    /// All of them, ascending.
    pub fn entries(&self) -> impl Iterator<Item = SnapshotEntry> {
        let all = self.versions.iter().zip(&self.records);
        all.map(|(version, record)| SnapshotEntry { version: *version, record: record.clone() })
    }

    /// The snapshots that are set aside, ascending. Cheap if there are none.
    pub fn set_aside(&self) -> Vec<SnapshotEntry> {
        let entry = |version| Some(SnapshotEntry { version, record: self.record(version)? });
        self.aside.iter().copied().filter_map(entry).collect()
    }

    fn record(&self, version: Version) -> Option<Bytes> {
        self.versions.binary_search(&version).ok().map(|index| self.records[index].clone())
    }

    /// Cheap even with many recovery points.
    pub fn summary(&self) -> SnapshotSummary {
        SnapshotSummary {
            records: self.others.iter().filter_map(|version| self.record(*version)).collect(),
            moment_count: self.versions.len() - self.others.len(),
            kept_since_unix_ms: kept_since(
                self.records.iter().filter_map(|record| recovery_point_of(record)),
            ),
        }
    }

    /// Whether a snapshot has settled.
    pub fn contains(&self, snapshot: Version) -> bool {
        self.versions.binary_search(&snapshot).is_ok()
    }

    /// Whether a snapshot with this record fits within the limits, or already exists. Recovery points and other
    /// snapshots have separate limits.
    pub fn has_room(&self, snapshot: Version, record: &[u8]) -> bool {
        if self.contains(snapshot) {
            return true;
        }
        let (count, limit) = match recovery_point_of(record) {
            Some(_) => (self.versions.len() - self.others.len(), MAX_RECOVERY_POINTS),
            None => (self.others.len(), MAX_SNAPSHOTS),
        };
        count + self.pending.len() < limit
    }

    /// Records that a snapshot was appended. Later appends are accounted as if it existed.
    pub fn announce(&mut self, snapshot: Version) {
        self.pending.push(snapshot);
    }

    /// Records that the deletion of a snapshot was appended.
    pub fn announce_drop(&mut self, snapshot: Version) {
        self.dropping.push(snapshot);
    }

    /// Whether a snapshot exists and no deletion is pending.
    pub fn stays(&self, snapshot: Version) -> bool {
        self.contains(snapshot) && !self.dropping.contains(&snapshot)
    }

    /// The newest snapshot, including pending ones.
    pub fn newest(&self) -> Option<Version> {
        self.versions.last().max(self.pending.iter().max()).copied()
    }

    /// Adds a settled snapshot, replacing any with the same version.
    pub fn insert(&mut self, snapshot: Version, record: Bytes) {
        self.pending.retain(|pending| *pending != snapshot);
        self.record_bytes += record.len() as u64;
        self.rollbacks.retain(|(version, _)| *version != snapshot);
        if let Some((to, _)) = rollback_of(&record) {
            let mark = overlay_of(&record).map_or(snapshot, |(_, mark, _)| mark);
            self.rollbacks.push((snapshot, Rollback { mark, to }));
            self.rollbacks.sort_unstable_by_key(|(version, _)| *version);
        }
        self.overlays.retain(|(version, _)| *version != snapshot);
        // A target is older, so a chain of them ends.
        if let Some((to, mark, _)) = overlay_of(&record).filter(|(to, ..)| *to < snapshot) {
            self.overlays.push((snapshot, Rollback { mark, to }));
        }
        self.aside.retain(|aside| *aside != snapshot);
        if set_aside_of(&record).is_some() {
            self.aside.push(snapshot);
            self.aside.sort_unstable();
        }
        match (self.others.binary_search(&snapshot), recovery_point_of(&record)) {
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

    /// Removes a snapshot. Returns whether it existed.
    pub fn remove(&mut self, snapshot: Version) -> bool {
        self.dropping.retain(|dropping| *dropping != snapshot);
        let Ok(index) = self.versions.binary_search(&snapshot) else { return false };
        self.rollbacks.retain(|(version, _)| *version != snapshot);
        self.overlays.retain(|(version, _)| *version != snapshot);
        self.aside.retain(|aside| *aside != snapshot);
        Rc::make_mut(&mut self.versions).remove(index);
        self.record_bytes -= self.records.remove(index).len() as u64;
        if let Ok(index) = self.others.binary_search(&snapshot) {
            self.others.remove(index);
        }
        true
    }

    /// About how many bytes a checkpoint needs for them.
    pub fn saved_bytes(&self) -> u64 {
        self.record_bytes + self.versions.len() as u64 * SAVED_HEAD_BYTES
    }
}

/// Bytes of a saved snapshot besides its record: tag, volume, version, length.
const SAVED_HEAD_BYTES: u64 = 1 + 4 + 12 + 2;
