//! The in-memory map: 24 bytes per block plus its page, and about 70 per older version that a snapshot shows.

use std::collections::{BTreeMap, BTreeSet};
use std::future::{Future, ready};
use std::ops::Range;

use gemel_array::{Geometry, Location, SegmentIndex};
use gemel_base::checksum::Crc32;
use gemel_base::codec::{CutShort, Reader};
use gemel_base::units::{BlockAddress, Version, VolumeId};

use super::older::{OlderEntries, is_move_of};
use super::{
    HoleContext, Lineage, Map, MapEntry, MapExtent, MapValue, References, SavePosition, Uncounted, View,
};
use gemel_map::Layers;
use gemel_map::record::{self, PAGE_BLOCKS};
use gemel_store_api::{ChangedRun, Changes, StoreError, is_shown};

/// The map of all volumes, in memory.
#[derive(Default)]
pub struct MemoryMap {
    /// The newest entries. Every block with older entries also has one here.
    pages: BTreeMap<PageKey, Box<Page>>,
    older: OlderEntries,
    /// The number of newest entries.
    entry_count: u64,
    mapped_blocks: BTreeMap<VolumeId, u64>,
    total_mapped_blocks: u64,
}

/// A page's key: volume and address divided by [`PAGE_BLOCKS`].
type PageKey = (VolumeId, u64);

/// [`PAGE_BLOCKS`] entries in address order.
type Page = [Slot; PAGE_BLOCKS];

/// One packed entry of a page.
#[derive(Clone, Copy)]
struct Slot {
    place: u64,
    sequence: u64,
    epoch: u32,
    checksum: u32,
}

const _: () = assert!(size_of::<Slot>() == 24);

impl Slot {
    const ABSENT: Self = Self { place: ABSENT, sequence: 0, epoch: 0, checksum: 0 };

    fn pack(entry: &MapEntry) -> Self {
        let (place, checksum) = match entry.value {
            MapValue::Hole => (HOLE, 0),
            MapValue::Lost => (LOST, 0),
            MapValue::Data { place, checksum } => (place.bits(), checksum.0),
        };
        Self { place, checksum, epoch: entry.version.epoch, sequence: entry.version.sequence }
    }

    /// The entry, if there is one.
    #[inline]
    fn unpack(&self) -> Option<MapEntry> {
        let value = match self.place {
            ABSENT => return None,
            HOLE => MapValue::Hole,
            LOST => MapValue::Lost,
            bits => MapValue::Data { place: Location::from_bits(bits), checksum: Crc32(self.checksum) },
        };
        Some(MapEntry { version: Version { epoch: self.epoch, sequence: self.sequence }, value })
    }
}

impl MemoryMap {
    /// Memory per block, excluding older versions.
    pub const BLOCK_BYTES: u64 = size_of::<Slot>() as u64;

    fn get(&self, volume: VolumeId, address: BlockAddress) -> Option<MapEntry> {
        let (key, index) = locate(volume, address);
        self.pages.get(&key)?[index].unpack()
    }

    /// A block's entry in the first of these views that has one, and the volume that owns it.
    fn shown(
        &self,
        views: impl Iterator<Item = (View, Option<Version>)>,
        address: BlockAddress,
    ) -> Option<(VolumeId, MapEntry)> {
        self.neighbours().shown(views, address)
    }

    /// [`Map::look_up`], which never waits here.
    pub fn show(
        &self,
        lineage: &Lineage,
        address: BlockAddress,
        count: u64,
        mut found: impl FnMut(BlockAddress, Option<(VolumeId, MapEntry)>),
    ) {
        let mut neighbours = self.neighbours();
        for block in (0..count).map(|offset| address.offset(offset)) {
            found(block, neighbours.shown(lineage.layers(), block));
        }
    }

    fn neighbours(&self) -> PageCursor<'_> {
        PageCursor { map: self, last: None }
    }

    /// Records a hole for each of `blocks` for which the volume has no entry but an ancestor shows data. Does a bounded
    /// amount of work, and returns the address reached.
    fn shadow(&mut self, volume: VolumeId, blocks: Range<u64>, hole: MapEntry, ancestors: &[View]) -> u64 {
        let pages = |volume| {
            let (first, last) = (blocks.start / PAGE_BLOCKS as u64, (blocks.end - 1) / PAGE_BLOCKS as u64);
            let pages = self.pages.range((volume, first)..=(volume, last)).map(|((_, number), _)| *number);
            pages.take(PAGES_PER_STEP + 1)
        };
        let behind = ancestors.iter().flat_map(|view| pages(view.volume));
        // The target of a rollback may show data where the view before it has a hole.
        let is_start = |index: &usize| *index == 0 || ancestors[index - 1].volume == ancestors[*index].volume;
        let starts: Vec<usize> = (0..ancestors.len()).filter(is_start).collect();
        let all: BTreeSet<u64> = pages(volume).chain(behind).collect();
        let stop = all.iter().nth(PAGES_PER_STEP).map_or(blocks.end, |page| page * PAGE_BLOCKS as u64);
        for page in all.into_iter().take(PAGES_PER_STEP) {
            let base = page * PAGE_BLOCKS as u64;
            for address in base.max(blocks.start)..(base + PAGE_BLOCKS as u64).min(blocks.end) {
                let block = BlockAddress(address);
                let is_mapped = starts.iter().any(|start| {
                    let shown = self.shown(ancestors[*start..].iter().map(|view| (*view, None)), block);
                    shown.is_some_and(|(_, entry)| entry.value.is_mapped())
                });
                if is_mapped && self.get(volume, block).is_none() {
                    self.apply(volume, block, hole, &[], &mut Uncounted);
                }
            }
        }
        stop
    }

    fn page_from(&self, key: PageKey) -> Option<(PageKey, &Page)> {
        self.pages.range(key..).next().map(|(key, page)| (*key, &**page))
    }

    /// Every entry that holds data: the newest in address order, then the older ones.
    pub fn data_entries(&self) -> impl Iterator<Item = (VolumeId, BlockAddress, MapEntry, Location)> {
        let all = self.newest_entries().chain(self.older.iter());
        all.filter_map(|(volume, address, entry)| Some((volume, address, entry, entry.value.place()?)))
    }

    /// The newest entry of each block, in address order.
    pub fn newest_entries(&self) -> impl Iterator<Item = (VolumeId, BlockAddress, MapEntry)> {
        self.newest_entries_from(VolumeId(0), BlockAddress(0))
    }

    /// The same, starting at a block.
    pub fn newest_entries_from(
        &self,
        volume: VolumeId,
        address: BlockAddress,
    ) -> impl Iterator<Item = (VolumeId, BlockAddress, MapEntry)> {
        let pages = self.pages.range((volume, address.0 / PAGE_BLOCKS as u64)..);
        let entries = pages.flat_map(|((volume, page), slots)| {
            slots.iter().enumerate().filter_map(move |(index, slot)| {
                Some((*volume, BlockAddress(page * PAGE_BLOCKS as u64 + index as u64), slot.unpack()?))
            })
        });
        entries.skip_while(move |(entry_volume, block, _)| (*entry_volume, *block) < (volume, address))
    }

    /// Every location that the map references, once each.
    pub fn places(&self) -> impl Iterator<Item = Location> {
        self.data_entries().map(|(_, _, _, place)| place)
    }

    /// Every entry that is not its block's newest.
    pub fn older_entries(&self) -> impl Iterator<Item = (VolumeId, BlockAddress, MapEntry)> {
        self.older.iter()
    }

    /// Purges the holes of a page that `may_forget` allows and that hide nothing.
    fn forget_holes(&mut self, key: PageKey, may_forget: impl Fn(VolumeId, Version) -> bool) {
        let first = BlockAddress(key.1 * PAGE_BLOCKS as u64);
        let shadowed = self.older.forget_holes(key.0, first, PAGE_BLOCKS as u64, &may_forget);
        let Some(page) = self.pages.get_mut(&key) else { return };
        let goes = |entry: &MapEntry| entry.value == MapValue::Hole && may_forget(key.0, entry.version);
        for (index, slot) in page.iter_mut().enumerate() {
            if shadowed & (1 << index) == 0 && slot.unpack().as_ref().is_some_and(goes) {
                *slot = Slot::ABSENT;
                self.entry_count -= 1;
            }
        }
        if page.iter().all(|slot| slot.unpack().is_none()) {
            debug_assert_eq!(shadowed, 0, "older entries of {key:?} have no newest entry");
            self.pages.remove(&key);
        }
    }

    /// Inserts an entry loaded from a checkpoint.
    fn keep(&mut self, volume: VolumeId, address: BlockAddress, entry: MapEntry) {
        match self.get(volume, address) {
            Some(newest) if newest.version > entry.version => {
                self.older.keep(volume, address, entry);
            }
            newest => {
                self.apply(volume, address, entry, &[], &mut Uncounted);
                let older = newest.filter(|newest| newest.version < entry.version);
                older.map(|older| self.older.keep(volume, address, older));
            }
        }
    }

    fn count(&mut self, volume: VolumeId, old: Option<MapEntry>, new: Option<MapEntry>) {
        let mapped = |entry: Option<MapEntry>| u64::from(entry.is_some_and(|entry| entry.value.is_mapped()));
        self.entry_count += u64::from(old.is_none());
        let total = self.mapped_blocks.entry(volume).or_default();
        *total = *total + mapped(new) - mapped(old);
        self.total_mapped_blocks = self.total_mapped_blocks + mapped(new) - mapped(old);
        debug_assert!(*total <= self.total_mapped_blocks && self.total_mapped_blocks <= self.entry_count);
    }
}

/// Caches the last page, so that most lookups of consecutive blocks need no search.
struct PageCursor<'a> {
    map: &'a MemoryMap,
    last: Option<(PageKey, Option<&'a Page>)>,
}

impl PageCursor<'_> {
    fn get(&mut self, volume: VolumeId, address: BlockAddress) -> Option<MapEntry> {
        let (key, index) = locate(volume, address);
        let page = match self.last {
            Some((last, page)) if last == key => page,
            _ => self.last.insert((key, self.map.pages.get(&key).map(|page| &**page))).1,
        };
        page?[index].unpack()
    }

    /// See [`MemoryMap::shown`].
    fn shown(
        &mut self,
        mut views: impl Iterator<Item = (View, Option<Version>)>,
        address: BlockAddress,
    ) -> Option<(VolumeId, MapEntry)> {
        views.find_map(|(View { volume, at }, floor)| {
            let newest = self.get(volume, address)?;
            let is_shown = newest.version <= at;
            let entry = if is_shown { Some(newest) } else { self.map.older.shown_at(volume, address, at) };
            Some((volume, entry.filter(|entry| Some(entry.version) > floor)?))
        })
    }
}

/// Whether overwriting this entry frees a whole block, because it is plain and no snapshot keeps it. `newest` is the newest snapshot.
fn frees_space(entry: Option<MapEntry>, newest: Option<Version>) -> bool {
    let is_kept = |entry: &MapEntry| newest.is_some_and(|newest| entry.version <= newest);
    entry.is_some_and(|entry| {
        entry.value.is_mapped() && !entry.value.place().is_some_and(Location::is_packed) && !is_kept(&entry)
    })
}

impl Map for MemoryMap {
    fn look_up<F: FnMut(BlockAddress, Option<(VolumeId, MapEntry)>)>(
        &self,
        lineage: &Lineage,
        address: BlockAddress,
        count: u64,
        found: F,
    ) -> impl Future<Output = Result<(), StoreError>> + use<F> {
        self.show(lineage, address, count, found);
        ready(Ok(()))
    }

    fn look_up_version(
        &self,
        volume: VolumeId,
        address: BlockAddress,
        version: Version,
    ) -> impl Future<Output = Result<Option<MapEntry>, StoreError>> + use<> {
        let newest = self.get(volume, address).filter(|newest| newest.version == version);
        ready(Ok(newest.or_else(|| self.older.get(volume, address, version))))
    }

    fn run_from(
        &self,
        lineage: &Lineage,
        address: BlockAddress,
    ) -> impl Future<Output = Result<(u64, bool), StoreError>> + use<> {
        // The distance to the next page.
        let blank = lineage.views().map(|view| {
            let (key, _) = locate(view.volume, address);
            match self.page_from(key) {
                Some((found, _)) if found == key => 0,
                Some((found, _)) if found.0 == view.volume => found.1 * PAGE_BLOCKS as u64 - address.0,
                _ => u64::MAX,
            }
        });
        ready(Ok(match blank.min().unwrap_or(u64::MAX) {
            0 => {
                let shown = self.shown(lineage.layers(), address);
                (1, shown.is_some_and(|(_, entry)| entry.value.is_mapped()))
            }
            blank => (blank, false),
        }))
    }

    fn has_space(&self, volume: VolumeId, address: BlockAddress, newest: Option<Version>) -> bool {
        frees_space(self.get(volume, address), newest)
    }

    fn have_space(
        &self,
        volume: VolumeId,
        blocks: Range<u64>,
        newest: Option<Version>,
        mut found: impl FnMut(BlockAddress, bool),
    ) {
        let mut neighbours = self.neighbours();
        let blocks = blocks.map(BlockAddress);
        blocks.for_each(|block| found(block, frees_space(neighbours.get(volume, block), newest)));
    }

    fn set_snapshots(&mut self, _: VolumeId, _: &[Version]) {}

    fn apply(
        &mut self,
        volume: VolumeId,
        address: BlockAddress,
        entry: MapEntry,
        snapshots: &[Version],
        references: &mut impl References,
    ) {
        let (key, index) = locate(volume, address);
        let page = self.pages.entry(key).or_insert_with(|| Box::new([Slot::ABSENT; PAGE_BLOCKS]));
        let old = page[index].unpack();
        if let Some(newest) = old.filter(|old| old.version > entry.version) {
            self.older.apply((volume, address), entry, newest.version, snapshots, references);
            return;
        }
        page[index] = Slot::pack(&entry);
        self.count(volume, old, Some(entry));
        entry.value.place().into_iter().for_each(|place| references.gained(place));
        let Some(old) = old else { return };
        if old.version < entry.version && is_shown(snapshots, old.version, entry.version) {
            self.older.keep(volume, address, old);
        } else {
            old.value.place().into_iter().for_each(|place| references.lost(place));
        }
    }

    fn apply_extent(
        &mut self,
        volume: VolumeId,
        address: BlockAddress,
        extent: MapExtent,
        snapshots: &[Version],
        references: &mut impl References,
    ) {
        for (offset, entry) in (0..).zip(extent.entries()) {
            self.apply(volume, address.offset(offset), entry, snapshots, references);
        }
    }

    fn apply_move(
        &mut self,
        volume: VolumeId,
        address: BlockAddress,
        entry: MapEntry,
        references: &mut impl References,
    ) {
        let newest = self.get(volume, address);
        let is_there =
            newest.is_some_and(|old| old.version == entry.version && is_move_of(entry.value, old.value));
        if is_there {
            self.apply(volume, address, entry, &[], references);
        } else {
            self.older.apply_move(volume, address, entry, references);
        }
    }

    /// Processes at most [`PAGES_PER_STEP`] pages.
    fn apply_hole(
        &mut self,
        volume: VolumeId,
        address: BlockAddress,
        count: u64,
        version: Version,
        covered: HoleContext<'_>,
        references: &mut impl References,
    ) -> Option<(BlockAddress, u64)> {
        if count == 0 {
            return None;
        }
        let (snapshots, all) = (covered.snapshots, address.0 + count);
        let hole = MapEntry { version, value: MapValue::Hole };
        let end = match covered.ancestors {
            [] => all,
            ancestors => self.shadow(volume, address.0..all, hole, ancestors),
        };
        let first_page = (volume, address.0 / PAGE_BLOCKS as u64);
        let last_page = (volume, (end - 1) / PAGE_BLOCKS as u64);
        let (mut unmapped, mut rest) = (0, None);
        for (turn, (key, page)) in self.pages.range_mut(first_page..=last_page).enumerate() {
            let base = key.1 * PAGE_BLOCKS as u64;
            if turn == PAGES_PER_STEP {
                rest = Some((BlockAddress(base), all - base));
                break;
            }
            for (index, slot) in page.iter_mut().enumerate() {
                let within = (address.0..end).contains(&(base + index as u64));
                let Some(old) = slot.unpack().filter(|_| within) else { continue };
                let block = BlockAddress(base + index as u64);
                if old.version > version {
                    self.older.apply((volume, block), hole, old.version, snapshots, references);
                    continue;
                }
                unmapped += u64::from(old.value.is_mapped());
                *slot = Slot::pack(&hole);
                if old.version < version && is_shown(snapshots, old.version, version) {
                    self.older.keep(volume, block, old);
                } else {
                    old.value.place().into_iter().for_each(|place| references.lost(place));
                }
            }
        }
        if let Some(mapped) = self.mapped_blocks.get_mut(&volume) {
            *mapped -= unmapped;
            self.total_mapped_blocks -= unmapped;
        }
        rest.or((end < all).then(|| (BlockAddress(end), all - end)))
    }

    /// Processes about [`OLDER_PER_STEP`] entries.
    fn drop_snapshot(
        &mut self,
        volume: VolumeId,
        dropped: Version,
        from: BlockAddress,
        snapshots: &[Version],
        references: &mut impl References,
    ) -> Option<BlockAddress> {
        let newest = |address| {
            let (key, index) = locate(volume, address);
            Some(self.pages.get(&key)?[index].unpack()?.version)
        };
        self.older.sweep((volume, from), (snapshots, dropped), OLDER_PER_STEP, newest, references)
    }

    /// Removes at most [`OLDER_PER_STEP`] older entries, or [`PAGES_PER_STEP`] pages.
    fn drop_volume(&mut self, volume: VolumeId, references: &mut impl References) -> bool {
        if self.older.drop_volume(volume, OLDER_PER_STEP, references) {
            return true;
        }
        let pages = self.pages.range((volume, 0)..=(volume, u64::MAX));
        let keys: Vec<PageKey> = pages.take(PAGES_PER_STEP).map(|(key, _)| *key).collect();
        let is_last = keys.len() < PAGES_PER_STEP;
        let mut mapped = 0;
        for page in keys.iter().filter_map(|key| self.pages.remove(key)) {
            for entry in page.iter().filter_map(Slot::unpack) {
                self.entry_count -= 1;
                mapped += u64::from(entry.value.is_mapped());
                entry.value.place().into_iter().for_each(|place| references.lost(place));
            }
        }
        self.total_mapped_blocks -= mapped;
        if let Some(left) = self.mapped_blocks.get_mut(&volume) {
            *left -= mapped;
        }
        if is_last {
            let left = self.mapped_blocks.remove(&volume).unwrap_or(0);
            assert_eq!(left, 0, "{volume:?} counts blocks, but has no entries");
        }
        !is_last
    }

    fn mapped_blocks(&self, volume: VolumeId) -> u64 {
        self.mapped_blocks.get(&volume).copied().unwrap_or(0)
    }

    fn total_mapped_blocks(&self) -> u64 {
        self.total_mapped_blocks
    }

    fn held_blocks(&self, volume: VolumeId) -> u64 {
        self.older.held_blocks(volume)
    }

    fn total_held_blocks(&self) -> u64 {
        self.older.total_held_blocks()
    }

    fn entries_in(
        &self,
        segment: SegmentIndex,
    ) -> impl Future<Output = Result<Vec<(VolumeId, BlockAddress, MapEntry)>, StoreError>> + use<> {
        let is_inside =
            |entry: &MapEntry| entry.value.place().is_some_and(|place| place.segment() == segment);
        let mut inside = Vec::new();
        // Plain loops, because this visits every slot.
        for ((volume, number), page) in &self.pages {
            for (address, slot) in (number * PAGE_BLOCKS as u64..).zip(page.iter()) {
                if let Some(entry) = slot.unpack().filter(is_inside) {
                    inside.push((*volume, BlockAddress(address), entry));
                }
            }
        }
        inside.extend(self.older.iter().filter(|(.., entry)| is_inside(entry)));
        ready(Ok(inside))
    }

    /// Scans at most [`PAGES_PER_STEP`] pages, and looks up [`HISTORY_PER_STEP`] older entries plus those of the last page.
    fn changed_since(
        &self,
        volume: VolumeId,
        since: Version,
        at: Version,
        from: BlockAddress,
        limit: usize,
    ) -> impl Future<Output = Result<Changes, StoreError>> + use<> {
        let mut changes = Changes::default();
        let (first, _) = locate(volume, from);
        let mut looked_up = 0;
        let mut pages = self.pages.range(first..=(volume, u64::MAX));
        for ((_, number), page) in pages.by_ref().take(PAGES_PER_STEP) {
            let base = number * PAGE_BLOCKS as u64;
            for (address, slot) in (base..).zip(page.iter()).filter(|(address, _)| *address >= from.0) {
                let Some(newest) = slot.unpack() else { continue };
                let shown = match newest.version <= at {
                    true => Some(newest),
                    false => {
                        looked_up += 1;
                        self.older.shown_at(volume, BlockAddress(address), at)
                    }
                };
                let changed = shown.filter(|entry| !entry.version.is_covered_by(since));
                let Some(entry) = changed else { continue };
                if !changes.push(BlockAddress(address), entry.version, entry.value.is_mapped(), limit) {
                    return ready(Ok(changes));
                }
            }
            if looked_up >= HISTORY_PER_STEP {
                break;
            }
        }
        changes.next = pages.next().map(|((_, number), _)| BlockAddress(number * PAGE_BLOCKS as u64));
        ready(Ok(changes))
    }

    /// Scans [`HISTORY_PER_STEP`] older entries, plus those of the last block.
    fn history_since(
        &self,
        volume: VolumeId,
        since: Version,
        from: BlockAddress,
        count: u64,
    ) -> impl Future<Output = Result<(Vec<ChangedRun>, BlockAddress), StoreError>> + use<> {
        let (mut history, mut looked_at) = (Vec::new(), 0);
        let (mut neighbours, mut older) =
            (self.neighbours(), self.older.range(volume, from, count).peekable());
        let (mut block, end) = (from, from.offset(count));
        while block < end && looked_at < HISTORY_PER_STEP {
            let before = std::iter::from_fn(|| older.next_if(|(address, _)| *address == block));
            let before = before.map(|(_, entry)| entry).inspect(|_| looked_at += 1);
            let entries = before.chain(neighbours.get(volume, block));
            let entries = entries.map(|entry| (entry.version, entry.value.is_mapped()));
            history.extend(ChangedRun::history_since(since, block, entries));
            block = block.offset(1);
        }
        ready(Ok((history, block)))
    }

    /// Each piece is one page.
    fn save(
        &mut self,
        from: SavePosition,
        may_forget: impl Fn(VolumeId, Version) -> bool,
        bytes: &mut Vec<u8>,
    ) -> Option<SavePosition> {
        let (key, _) = self.page_from((from.0, from.1))?;
        self.forget_holes(key, may_forget);
        if let Some(page) = self.pages.get(&key) {
            let first = BlockAddress(key.1 * PAGE_BLOCKS as u64);
            let older = self.older.range(key.0, first, PAGE_BLOCKS as u64);
            let older = older.map(|(block, entry)| ((block.0 - first.0) as usize, entry));
            let newest = page.iter().enumerate();
            let newest = newest.filter_map(|(index, slot)| Some((index, slot.unpack()?)));
            record::encode(bytes, key.0, key.1, older.chain(newest));
        }
        Some(SavePosition(key.0, key.1 + 1))
    }

    fn saved_bytes(&self) -> u64 {
        let entries = self.entry_count + self.older.len();
        self.pages.len() as u64 * record::HEAD_BYTES as u64 + entries * record::ENTRY_BYTES as u64
    }

    fn load(&mut self, reader: &mut Reader<'_>, format: u32, geometry: &Geometry) -> Result<bool, CutShort> {
        let Some((volume, entries)) = record::decode(reader, format, geometry)? else { return Ok(false) };
        for (address, entry) in entries {
            self.keep(volume, address, entry);
        }
        Ok(true)
    }
}

fn locate(volume: VolumeId, address: BlockAddress) -> (PageKey, usize) {
    ((volume, address.0 / PAGE_BLOCKS as u64), (address.0 % PAGE_BLOCKS as u64) as usize)
}

/// Maximum pages that one call processes, so that other tasks on the thread can run.
const PAGES_PER_STEP: usize = 256;
/// Older entries that one call scans, besides those of the last block.
const OLDER_PER_STEP: usize = PAGES_PER_STEP * PAGE_BLOCKS;
/// Older entries that one call looks up individually or returns.
const HISTORY_PER_STEP: usize = 4096;

const ABSENT: u64 = u64::MAX;
const HOLE: u64 = u64::MAX - 1;
const LOST: u64 = u64::MAX - 2;

#[cfg(test)]
mod tests;
