//! The older versions of blocks, which snapshots show.
//!
//! Invariant: with a block's entries sorted by version, an entry other than the newest is here exactly while some
//! snapshot is not older than it and is older than the next entry. An overwritten block therefore costs an entry here
//! only if a snapshot shows it. An entry takes 48 bytes, or about 70 with the B-tree's overhead.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included};

use gemel_array::Location;
use gemel_base::units::{BlockAddress, Version, VolumeId};

use super::{MapEntry, MapValue, References};
use gemel_store_api::is_shown;

/// The older entries of all volumes.
#[derive(Default)]
pub(super) struct OlderEntries {
    entries: BTreeMap<Key, MapValue>,
    /// The number of blocks with data among them, per volume.
    held_blocks: BTreeMap<VolumeId, u64>,
    total_held_blocks: u64,
}

type Key = (VolumeId, BlockAddress, Version);

const _: () = assert!(size_of::<(Key, MapValue)>() == 48);

/// Whether `moved` has the data of `old`, as far as is known, and does not undo its compression.
pub(super) fn is_move_of(moved: MapValue, old: MapValue) -> bool {
    match (old, moved) {
        (MapValue::Data { place: from, checksum }, MapValue::Data { place: to, checksum: other }) => {
            checksum == other && (to.is_packed() || !from.is_packed())
        }
        _ => old.is_mapped(),
    }
}

impl OlderEntries {
    pub(super) fn len(&self) -> u64 {
        self.entries.len() as u64
    }

    pub(super) fn held_blocks(&self, volume: VolumeId) -> u64 {
        self.held_blocks.get(&volume).copied().unwrap_or(0)
    }

    pub(super) fn total_held_blocks(&self) -> u64 {
        self.total_held_blocks
    }

    /// The entry that the view at `at` shows for a block whose newest entry is too new for it.
    pub(super) fn shown_at(&self, volume: VolumeId, address: BlockAddress, at: Version) -> Option<MapEntry> {
        let all = self.entries.range((volume, address, Version::default())..=(volume, address, at));
        all.last().map(|((.., version), value)| MapEntry { version: *version, value: *value })
    }

    pub(super) fn get(&self, volume: VolumeId, address: BlockAddress, version: Version) -> Option<MapEntry> {
        let value = *self.entries.get(&(volume, address, version))?;
        Some(MapEntry { version, value })
    }

    /// Every entry with its block.
    pub(super) fn iter(&self) -> impl Iterator<Item = (VolumeId, BlockAddress, MapEntry)> {
        let entry = |((volume, address, version), value): (&Key, &MapValue)| {
            (*volume, *address, MapEntry { version: *version, value: *value })
        };
        self.entries.iter().map(entry)
    }

    /// The entries of consecutive blocks.
    pub(super) fn range(
        &self,
        volume: VolumeId,
        address: BlockAddress,
        count: u64,
    ) -> impl Iterator<Item = (BlockAddress, MapEntry)> + Clone {
        let end = (volume, address.offset(count), Version::default());
        let entries = self.entries.range((volume, address, Version::default())..end);
        entries
            .map(|((_, address, version), value)| (*address, MapEntry { version: *version, value: *value }))
    }

    /// Inserts an entry that is no longer the newest, without checking the snapshots.
    pub(super) fn keep(
        &mut self,
        volume: VolumeId,
        address: BlockAddress,
        entry: MapEntry,
    ) -> Option<MapValue> {
        let replaced = self.entries.insert((volume, address, entry.version), entry.value);
        let mapped = |value: &MapValue| u64::from(value.is_mapped());
        self.count(volume, mapped(&entry.value), replaced.as_ref().map_or(0, mapped));
        replaced
    }

    /// Applies a log record that is older than the block's newest entry, which has version `newest`.
    pub(super) fn apply(
        &mut self,
        (volume, address): (VolumeId, BlockAddress),
        entry: MapEntry,
        newest: Version,
        snapshots: &[Version],
        references: &mut impl References,
    ) {
        assert!(entry.version < newest, "the newest entry is applied as an older one");
        if self.entries.is_empty() && snapshots.is_empty() {
            return;
        }
        let key = (volume, address, entry.version);
        let is_there = self.entries.contains_key(&key);
        let behind = (Excluded(key), Included((volume, address, Version::GREATEST)));
        let next = self.entries.range(behind).next().map_or(newest, |((.., version), _)| *version);
        if !is_there && !is_shown(snapshots, entry.version, next) {
            return;
        }
        entry.value.place().into_iter().for_each(|place| references.gained(place));
        let replaced = self.keep(volume, address, entry);
        replaced.and_then(|old| old.place()).into_iter().for_each(|place| references.lost(place));
        // The previous entry is now visible only up to this one, so it may no longer be needed.
        let before = self.entries.range((volume, address, Version::default())..key).next_back();
        let before = before.map(|(key, _)| *key);
        if let Some(before) = before.filter(|(.., version)| !is_shown(snapshots, *version, entry.version)) {
            self.remove(before, references);
        }
    }

    /// Applies a move. It takes effect if exactly that version is here with that data.
    pub(super) fn apply_move(
        &mut self,
        volume: VolumeId,
        address: BlockAddress,
        entry: MapEntry,
        references: &mut impl References,
    ) {
        let old = self.get(volume, address, entry.version).filter(|old| is_move_of(entry.value, old.value));
        let Some(old) = old else { return };
        entry.value.place().into_iter().for_each(|place| references.gained(place));
        old.value.place().into_iter().for_each(|place| references.lost(place));

        self.keep(volume, address, entry);
    }

    /// Releases the versions that no snapshot shows, among about `limit` entries starting at a block of a volume.
    /// `dropped` is the deleted snapshot, and `newest` returns a block's newest version. Returns the address at which
    /// to continue.
    pub(super) fn sweep(
        &mut self,
        (volume, from): (VolumeId, BlockAddress),
        (snapshots, dropped): (&[Version], Version),
        limit: usize,
        newest: impl Fn(BlockAddress) -> Option<Version>,
        references: &mut impl References,
    ) -> Option<BlockAddress> {
        let all = (volume, from, Version::default())..=(volume, BlockAddress(u64::MAX), Version::GREATEST);
        let mut entries = self.entries.range(all).map(|(key, _)| *key).peekable();
        let (mut gone, mut rest, mut looked_at) = (Vec::new(), None, 0);
        let mut present = None;
        // A version that is not newer than the previous snapshot is either shown by that one, or was not shown by the
        // deleted one.
        let before = snapshots[..snapshots.partition_point(|left| *left < dropped)].last().copied();
        let is_concerned = |version: Version| {
            dropped == Version::default() || (version <= dropped && before.is_none_or(|left| left < version))
        };
        while let Some(key @ (_, address, version)) = entries.next() {
            if looked_at >= limit && present != Some(address) {
                rest = Some(address);
                break;
            }
            looked_at += 1;
            present = Some(address);
            if !is_concerned(version) {
                continue;
            }
            let next = entries.peek().filter(|(_, other, _)| *other == address).map(|(.., next)| *next);
            let next = next.or_else(|| newest(address)).unwrap_or(Version::GREATEST);
            if !is_shown(snapshots, version, next) {
                gone.push(key);
            }
        }
        drop(entries);
        gone.into_iter().for_each(|key| self.remove(key, references));
        rest
    }

    /// Purges the holes of `count` blocks that no longer hide anything and that `may_forget` allows. Returns a bitmap
    /// of the blocks that still have older entries.
    pub(super) fn forget_holes(
        &mut self,
        volume: VolumeId,
        address: BlockAddress,
        count: u64,
        may_forget: impl Fn(VolumeId, Version) -> bool,
    ) -> u64 {
        let (mut left, mut forgotten) = (0u64, Vec::new());
        for (block, entry) in self.range(volume, address, count) {
            let bit = 1 << (block.0 - address.0);
            if left & bit == 0 && entry.value == MapValue::Hole && may_forget(volume, entry.version) {
                forgotten.push((volume, block, entry.version));
            } else {
                left |= bit;
            }
        }
        for key in &forgotten {
            self.entries.remove(key);
        }
        left
    }

    /// Removes up to `limit` entries of a volume. Returns whether more remain.
    pub(super) fn drop_volume(
        &mut self,
        volume: VolumeId,
        limit: usize,
        references: &mut impl References,
    ) -> bool {
        let all = (volume, BlockAddress(0), Version::default())
            ..=(volume, BlockAddress(u64::MAX), Version::GREATEST);
        let mut keys: Vec<Key> = self.entries.range(all).take(limit + 1).map(|(key, _)| *key).collect();
        let has_more = keys.len() > limit;
        keys.truncate(limit);
        keys.into_iter().for_each(|key| self.remove(key, references));
        if !has_more {
            let left = self.held_blocks.remove(&volume).unwrap_or(0);
            assert_eq!(left, 0, "{volume:?} counts held blocks, but has no older entries");
        }
        has_more
    }

    fn remove(&mut self, key: Key, references: &mut impl References) {
        let Some(value) = self.entries.remove(&key) else { return };
        self.count(key.0, 0, u64::from(value.is_mapped()));
        value.place().into_iter().for_each(|place: Location| references.lost(place));
    }

    fn count(&mut self, volume: VolumeId, more: u64, less: u64) {
        if more != less {
            let held = self.held_blocks.entry(volume).or_default();
            *held = *held + more - less;
            self.total_held_blocks = self.total_held_blocks + more - less;
            debug_assert!(
                *held <= self.total_held_blocks && self.total_held_blocks <= self.entries.len() as u64
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::Uncounted;

    /// Snapshots at 10, 20, …, 1000, and 50 blocks that were each written right before every snapshot.
    #[test]
    fn dropping_one_of_many_asks_for_no_block_that_it_does_not_concern() {
        let at = |sequence| Version { epoch: 1, sequence };
        let mut snapshots: Vec<Version> = (1..=100).map(|number| at(number * 10)).collect();
        let mut older = OlderEntries::default();
        for (block, snapshot) in (0..50).flat_map(|block| (1..=100).map(move |number| (block, number * 10))) {
            let entry = MapEntry { version: at(snapshot - 1), value: MapValue::Lost };
            older.keep(VolumeId(1), BlockAddress(block), entry);
        }
        let asked = Cell::new(0);
        let newest = |_| {
            asked.set(asked.get() + 1);
            Some(at(1001))
        };
        for (index, left, expected) in [(0, 99, 0), (50, 98, 0), (97, 97, 50)] {
            let dropped = snapshots.remove(index);
            let from = (VolumeId(1), BlockAddress(0));
            let rest = older.sweep(from, (snapshots.as_slice(), dropped), usize::MAX, newest, &mut Uncounted);
            assert_eq!((rest, older.len(), asked.take()), (None, 50 * left, expected), "{dropped:?}");
        }
    }
}
