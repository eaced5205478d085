//! Log records for blocks, and the rules for which records of a block survive.
//!
//! Lookups, merges and the memtable all use [`resolve`]. From one block's records in log order, it computes the same
//! entries that applying them one by one would give. A record can therefore be inserted without a
//! lookup. Records that cannot be resolved yet, because older ones are elsewhere, are kept: a move waits for the
//! version that it moves.
//!
//! Invariants: a record that is dropped when some adjacent records are resolved would also be dropped when all are.
//! Resolving some records first, and then the survivors together with the rest, gives the same result as resolving all
//! at once.

use gemel_array::Location;
use gemel_array::mutant::{self, Mutant};
use gemel_base::units::{Version, VolumeId};

use super::super::{KeyedSince, MapEntry, MapValue};
use gemel_store_api::is_shown;

/// A log record for a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LogRecord {
    pub(super) version: Version,
    pub(super) value: MapValue,
    /// A move takes effect only on an entry with exactly this version and this data.
    pub(super) is_move: bool,
    /// Whether it counts as one used block. A block has at least as many such records as entries with data: see
    /// account.md.
    pub(super) counts: bool,
}

impl LogRecord {
    /// The record that gives a block this entry. It does not count as used space yet.
    #[inline]
    pub(super) fn of(entry: MapEntry) -> Self {
        Self { version: entry.version, value: entry.value, is_move: false, counts: false }
    }

    pub(super) fn entry(&self) -> MapEntry {
        MapEntry { version: self.version, value: self.value }
    }

    /// Resolves a record that is not a move and is the only one for its block. `is_all` is as for [`resolve`].
    #[inline]
    pub(super) fn alone(self, is_all: bool) -> Self {
        Self { counts: self.is_mapped() && (is_all || self.counts), ..self }
    }

    pub(super) fn place(&self) -> Option<Location> {
        self.value.place()
    }

    /// What it subtracts from its volume's used space.
    #[inline]
    pub(super) fn savings(&self) -> i64 {
        self.place().filter(|_| self.counts).map_or(0, crate::savings::of) as i64
    }

    /// Whether it can count as a used block. Of the moves, only a loss can.
    pub(super) fn may_count(&self) -> bool {
        if self.is_move { self.value == MapValue::Lost } else { self.is_mapped() }
    }

    pub(super) fn is_mapped(&self) -> bool {
        self.value.is_mapped()
    }
}

/// A record and the blocks that it applies to: one block, or any number for a hole.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Row {
    pub(super) volume: VolumeId,
    pub(super) start: u64,
    /// The exclusive end of the blocks.
    pub(super) end: u64,
    /// Its log order among a source's rows for the same block, where their positions do not imply it.
    pub(super) order: u32,
    pub(super) record: LogRecord,
}

impl Row {
    /// The key of its first block.
    #[inline]
    pub(super) fn key(&self) -> Key {
        (self.volume, self.start)
    }
}

/// A block's key.
pub type Key = (VolumeId, u64);

/// A key as one number, which compares without branches.
#[inline(always)]
pub(super) fn ordinal((volume, address): Key) -> u128 {
    u128::from(volume.0) << 64 | u128::from(address)
}

/// The key that follows another in its volume.
pub(super) fn after((volume, address): Key) -> Key {
    (volume, address.saturating_add(1))
}

/// The keys of a volume. No block has the greatest address.
pub fn keys_of(volume: VolumeId) -> std::ops::Range<Key> {
    (volume, 0)..(volume, u64::MAX)
}

/// The keys of all volumes.
pub const ALL_KEYS: std::ops::Range<Key> = (VolumeId(0), 0)..END_OF_KEYS;

/// Greater than every key.
pub(super) const END_OF_KEYS: Key = (VolumeId(u32::MAX), u64::MAX);

/// What decides which records of one volume survive.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct History {
    /// Ascending, as set by the store.
    pub(super) snapshots: Vec<Version>,
    /// The version of the newest change to the volume.
    pub(super) newest: Version,
    /// The pool's, at least if the volume has any moves.
    pub(super) keyed_since: KeyedSince,
}

impl History {
    /// How many bytes a manifest needs for it, at most.
    pub(super) fn saved_bytes(&self) -> u64 {
        80 + self.snapshots.len() as u64 * 24
    }

    pub(super) fn newest_snapshot(&self) -> Option<Version> {
        self.snapshots.last().copied()
    }

    /// Updates the list of snapshots. Returns whether any was deleted.
    pub(super) fn observe(&mut self, snapshots: &[Version]) -> bool {
        if let Some((last, before)) = snapshots.split_last()
            && self.snapshots == before
        {
            // The common case: one snapshot was added to a list of up to tens of thousands.
            self.snapshots.push(*last);
            return false;
        }
        let has_gone = self.snapshots.iter().any(|known| snapshots.binary_search(known).is_err());
        self.snapshots = snapshots.to_vec();
        has_gone
    }
}

/// The result of [`resolve`].
#[derive(Debug, Default)]
pub(super) struct Resolved {
    /// The surviving records, sorted by version. Unresolved moves are in log order.
    pub(super) kept: Vec<LogRecord>,
    /// Locations that no record references any more.
    pub(super) lost: Vec<Location>,
    /// The change in the volume's count of used blocks.
    pub(super) counted: i64,
    /// The number of entries with data that have a newer entry.
    pub(super) older: u64,
}

/// Resolves the records of one block, which must be in log order. `is_all` means that no older records exist elsewhere.
#[inline]
pub(super) fn resolve(records: &mut [LogRecord], history: &History, is_all: bool, found: &mut Resolved) {
    found.kept.clear();
    found.lost.clear();
    found.older = 0;
    // The common case: there is one record, and it survives.
    if let [only] = records[..]
        && !only.is_move
    {
        let kept = only.alone(is_all);
        found.counted = i64::from(kept.counts) - i64::from(only.counts);
        found.kept.push(kept);
    } else if let Some((kept, counted)) = resolve_chain(records, history, is_all) {
        found.lost.extend(records[..records.len() - 1].iter().filter_map(LogRecord::place));
        found.counted = counted;
        found.kept.push(kept);
    } else {
        resolve_several(records, history, is_all, found);
    }
}

/// The usual case of [`resolve`]: all records have plain data, and each overwrites or moves the one before. Only the last location
/// then survives. Returns its record, and the change in the count of used blocks.
#[inline]
pub(super) fn resolve_chain(
    records: &[LogRecord],
    history: &History,
    is_all: bool,
) -> Option<(LogRecord, i64)> {
    let checksum_of = |record: &LogRecord| match record.value {
        MapValue::Data { place, checksum } if !place.is_packed() => Some(checksum),
        _ => None,
    };
    let (&(mut kept), later) = records.split_first()?;
    let (mut checksum, mut before) = (checksum_of(&kept)?, i64::from(kept.counts));
    if kept.is_move && (is_all || mutant::is(Mutant::WaitingMoveForgotten)) {
        return None;
    }
    for next in later {
        let is_same_data = std::mem::replace(&mut checksum, checksum_of(next)?) == checksum;
        let replaces = match next.is_move {
            true => next.version == kept.version && is_same_data,
            false => next.version > kept.version && !is_kept(&history.snapshots, kept.version, next.version),
        };
        kept = replaces.then_some(LogRecord { is_move: kept.is_move && next.is_move, ..*next })?;
        before += i64::from(next.counts);
    }
    kept.counts = !kept.is_move && (is_all || before > 0);
    Some((kept, i64::from(kept.counts) - before))
}

fn resolve_several(records: &mut [LogRecord], history: &History, is_all: bool, found: &mut Resolved) {
    let before = records.iter().filter(|record| record.counts).count();
    records.sort_by_key(|record| record.version);
    let mut rest = &*records;
    while let Some(first) = rest.first() {
        let same = rest.iter().take_while(|other| other.version == first.version).count();
        fold_version(&rest[..same], &history.keyed_since, is_all, found);
        rest = &rest[same..];
    }
    release_unshown(history, found);
    let mapped = found.kept.iter().filter(|kept| kept.may_count()).count();
    let after = if is_all { mapped } else { before.min(mapped) };
    found.counted = after as i64 - before as i64;
    let mut left = after;
    for kept in &mut found.kept {
        kept.counts = left > 0 && kept.may_count();
        left -= usize::from(kept.counts);
    }
}

/// Resolves records of the same version: the last one wins, together with any moves of it.
fn fold_version(records: &[LogRecord], keyed_since: &KeyedSince, is_all: bool, found: &mut Resolved) {
    let first = found.kept.len();
    for record in records {
        let lose = |found: &mut Resolved, from: usize| {
            let lost = found.kept.drain(from..).filter_map(|kept| kept.place());
            found.lost.extend(lost);
        };
        let last = found.kept[first..].last().copied();
        let applies_to =
            |base: &MapValue| base.may_move_as(&record.value) || keyed_since.converts(base, &record.value);
        match last {
            _ if !record.is_move => {
                lose(found, first);
                found.kept.push(*record);
            }
            Some(base) if !base.is_move && applies_to(&base.value) => {
                lose(found, first);
                found.kept.push(LogRecord { value: record.value, ..base });
            }
            Some(base) if !base.is_move => found.lost.extend(record.place()),
            _ if is_all || mutant::is(Mutant::WaitingMoveForgotten) => found.lost.extend(record.place()),
            // A loss supersedes all earlier moves.
            Some(_) if record.place().is_none() => {
                lose(found, first);
                found.kept.push(*record);
            }
            // Among moves of the same data, the last one wins.
            Some(before) if before.place().is_some() && before.value.may_move_as(&record.value) => {
                lose(found, found.kept.len() - 1);
                found.kept.push(*record);
            }
            _ => found.kept.push(*record),
        }
    }
}

/// Drops the older versions that no snapshot shows.
fn release_unshown(history: &History, found: &mut Resolved) {
    let mut next: Option<Version> = None;
    for index in (0..found.kept.len()).rev() {
        let record = found.kept[index];
        let outlives = |next| next == record.version || is_kept(&history.snapshots, record.version, next);
        if !next.is_none_or(outlives) {
            found.lost.extend(record.place());
            found.kept.remove(index);
        } else if !record.is_move {
            found.older += u64::from(next.is_some() && record.is_mapped());
            next = Some(record.version);
        }
    }
}

/// Whether the entry of version `entry`, followed by one of version `next`, is kept for these snapshots.
pub(super) fn is_kept(snapshots: &[Version], entry: Version, next: Version) -> bool {
    if mutant::is(Mutant::OlderVersionFreed) {
        return snapshots.iter().any(|snapshot| entry < *snapshot && *snapshot < next);
    }
    if mutant::is(Mutant::DropFreesShared) {
        return snapshots.iter().filter(|snapshot| (entry..next).contains(snapshot)).count() == 1;
    }
    is_shown(snapshots, entry, next)
}

/// The entry that the view at `at` shows, given the result of resolving all records.
pub(super) fn shown_at(kept: &[LogRecord], at: Version) -> Option<&LogRecord> {
    kept.iter().rev().find(|record| record.version <= at)
}

#[cfg(test)]
mod tests {
    use super::*;
    use gemel_array::{SegmentIndex, Slot};
    use gemel_base::checksum::Crc32;
    use gemel_testkit::random::Random;

    #[test]
    fn a_chain_resolves_as_any_records_do() {
        let (random, mut chains) = (Random::new(1), 0);
        let version = || Version { epoch: 1, sequence: random.below(4) };
        for _ in 0..50_000 {
            let record = |row| {
                let place = Location::of_row(SegmentIndex(1), Slot(0), row);
                let value = MapValue::Data { place, checksum: Crc32(random.below(2) as u32) };
                LogRecord { version: version(), value, is_move: random.coin(), counts: random.coin() }
            };
            let (mut records, is_all) =
                (Vec::from_iter((0..=random.below(4) as u32).map(record)), random.coin());
            let history =
                History { snapshots: Vec::from_iter(random.coin().then(version)), ..History::default() };
            chains += usize::from(records.len() > 2 && resolve_chain(&records, &history, is_all).is_some());
            let [mut found, mut expected] = [(); 2].map(|()| Resolved::default());
            resolve(&mut records.clone(), &history, is_all, &mut found);
            resolve_several(&mut records, &history, is_all, &mut expected);
            found.lost.sort();
            expected.lost.sort();
            assert_eq!(format!("{found:?}"), format!("{expected:?}"), "{records:?}");
        }
        assert!(chains > 100, "{chains}");
    }
}
