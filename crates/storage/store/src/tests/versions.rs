//! Compares the store's state with a model that keeps every version of every block. The histories have random log
//! records, some of them late, concurrent checkpoints, crashes, and the import of a checkpoint with pages after replay.
//!
//! After each step and each replay, every snapshot and the current view must match the model, and only visible versions
//! may be kept.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::FutureExt;

use gemel_array::{Geometry, Location, MemberSet, SegmentIndex, Slot};
use gemel_base::checksum::Crc32;
use gemel_base::units::{BlockAddress, Version, VolumeId};
use gemel_format::batch::{Content, Entry, SegmentUse};
use gemel_map::lsm::{ALL_KEYS, Entries, Key, TreeOptions};
use gemel_map::{Lineage, MapEntry, MapValue, View};
use gemel_store_api::is_shown;
use gemel_testkit::random::Random;

use crate::state::codec::{CapturedTable, Decoder, PageEncoder, encode_end, encode_volumes};
use crate::state::contents::Contents;
use crate::state::map::StoreMap;
use crate::state::tables::PoolTables;
use gemel_segments::{SegmentState, SegmentTable};

const VOLUME: VolumeId = VolumeId(3);
const GEOMETRY: Geometry = Geometry { disk_count: 4, rows: 256, segment_count: 64 };
/// Blocks on both sides of a page's end.
const FIRST: u64 = 61;
const BLOCKS: u64 = 6;

#[test]
fn views_match_the_model_in_random_histories() {
    let mut met = Coverage::default();
    (0..130).for_each(|seed| run(seed, &mut met));
    assert!(met.held > 1000 && met.late > 1000 && met.replayed > 100 && met.holes_forgotten > 100, "{met:?}");
}

#[test]
pub(crate) fn a_hole_stays_while_replay_reaches_a_late_write_under_it() {
    let (mut history, met) = (History::new(Random::new(1)), &mut Coverage::default());
    history.hole(at(2), FIRST, 1);
    for is_late in [false, true] {
        history.begin_checkpoint();
        if is_late {
            let place = history.new_place();
            history.state(at(1), Content::Data { checksum: Crc32(1) }, FIRST, Some(place));
        }
        while history.checkpoint.is_some() {
            history.go_on_with_checkpoint(met);
        }
    }
    history.crash(met);
}

/// One history.
pub(crate) fn run(seed: u64, met: &mut Coverage) {
    let mut history = History::new(Random::new(seed));
    history.drops_together = seed.is_multiple_of(2);
    (0..300).for_each(|_| history.step(met));
    history.crash(met);
}

/// Counters that prove that rare cases were reached.
#[derive(Debug, Default)]
pub(crate) struct Coverage {
    held: u64,
    late: u64,
    replayed: u64,
    holes_forgotten: u64,
}

/// A volume's whole history, and the store's state for it.
struct History {
    random: Random,
    contents: Contents,
    segments: SegmentTable,

    /// The log records since the last complete checkpoint, with their locations.
    log: Vec<(Entry, Option<Location>)>,
    durable: Vec<u8>,
    checkpoint: Option<Checkpoint>,
    sequence: u64,
    places: u32,
    /// By block and version: the location of the data, or a hole.
    written: BTreeMap<(u64, Version), Option<Location>>,
    snapshots: BTreeSet<Version>,
    /// Snapshots are dropped several at a time, too.
    drops_together: bool,
}

/// A checkpoint that is being written.
struct Checkpoint {
    bytes: Vec<u8>,
    encoder: PageEncoder,
    next: Option<Key>,
    log_position: usize,
    passed: Version,
}

impl History {
    fn new(random: Random) -> Self {
        let mut segments = SegmentTable::new(&GEOMETRY);
        use_all(&mut segments);
        let contents = Contents::new(StoreMap::new(PoolTables::default(), TreeOptions::default(), &segments));
        let (log, durable, checkpoint, written, snapshots) = Default::default();
        let mut history = Self {
            random,
            contents,
            segments,
            log,
            durable,
            checkpoint,
            sequence: 0,
            places: 0,
            written,
            snapshots,
            drops_together: false,
        };
        history.begin_checkpoint();
        history.end_checkpoint();
        history.state(at(0), Content::Volume { length: 0, checksum: Crc32(0) }, 0, None);
        history
    }

    fn step(&mut self, met: &mut Coverage) {
        let address = FIRST + self.random.below(BLOCKS);
        match self.random.below(100) {
            0..30 => self.write(address),
            30..38 => {
                let count = 1 + self.random.below(FIRST + BLOCKS - address);
                let version = self.next();
                self.hole(version, address, count);
            }
            38..50 => {
                let version = self.next();
                self.snapshots.insert(version);
                self.state(version, Content::Snapshot { length: 0, checksum: Crc32(0) }, 0, None);
            }
            50..59 => {
                let all: Vec<_> = self.snapshots.iter().copied().collect();
                if !all.is_empty() {
                    let snapshot = all[self.random.index(all.len())];
                    if self.drops_together && self.random.below(3) == 0 {
                        // The last one is not there.
                        self.drop_snapshots(&[snapshot, all[0], at(0)]);
                    } else {
                        self.drop_snapshot(snapshot);
                    }
                }
            }
            59..70 => self.write_late(address, met),
            70..78 => self.move_one(),
            78..94 => self.go_on_with_checkpoint(met),
            _ => self.crash(met),
        }
        self.merge();
        self.check();
        met.held += self.contents.map.tree.held_blocks(VOLUME);
    }

    fn next(&mut self) -> Version {
        self.sequence += 1;
        at(self.sequence)
    }

    fn new_place(&mut self) -> Location {
        self.places += 1;
        let (segment, rest) = (self.places / 1024 % 64, self.places % 1024);
        Location::of_row(SegmentIndex(segment), Slot((rest / 256) as u8), rest % 256)
    }

    fn write(&mut self, address: u64) {
        let (version, place) = (self.next(), self.new_place());
        self.written.insert((address, version), Some(place));
        self.state(version, Content::Data { checksum: Crc32(1) }, address, Some(place));
    }

    fn hole(&mut self, version: Version, address: u64, count: u64) {
        for block in address..address + count {
            self.written.insert((block, version), None);
        }
        self.state(version, Content::Hole { count }, address, None);
    }

    fn drop_snapshot(&mut self, snapshot: Version) {
        let version = self.next();
        self.snapshots.remove(&snapshot);
        self.state(version, Content::SnapshotDropped { snapshot }, 0, None);
    }

    /// Deletes several snapshots consecutively in one batch.
    fn drop_snapshots(&mut self, snapshots: &[Version]) {
        let mut entries = Vec::new();
        for snapshot in snapshots {
            self.snapshots.remove(snapshot);
            let (version, content) = (self.next(), Content::SnapshotDropped { snapshot: *snapshot });
            entries.push(Entry { volume: VOLUME, address: BlockAddress(0), version, content });
        }
        for (index, entry) in entries.iter().enumerate() {
            let is_last = index + 1 == entries.len();
            assert_eq!(self.contents.drop_with_next(entry, entries.get(index + 1)), !is_last);
        }
        apply(&mut self.contents, &mut self.segments, &entries[entries.len() - 1], None);
        self.log.extend(entries.into_iter().map(|entry| (entry, None)));
    }

    /// Writes a late version that a snapshot shows, where no newer hole has been purged.
    fn write_late(&mut self, address: u64, met: &mut Coverage) {
        let all: Vec<_> = self.snapshots.iter().copied().collect();
        if all.is_empty() {
            return;
        }
        let version = all[self.random.index(all.len())];
        let later = all.iter().copied().filter(|later| *later >= version).chain([Version::GREATEST]);
        let is_forgotten = |view| {
            let entry = self.written.range((address, at(0))..=(address, view)).next_back();
            let is_newer = entry.is_some_and(|((_, newest), _)| *newest > version);
            is_newer && look_up(&self.contents, view, address).is_none()
        };
        if self.newest(address).is_none() || later.into_iter().any(is_forgotten) {
            return;
        }
        met.late += 1;
        if self.random.chance(300_000) {
            self.hole(version, address, 1);
        } else {
            let place = self.new_place();
            self.written.insert((address, version), Some(place));
            self.state(version, Content::Data { checksum: Crc32(1) }, address, Some(place));
        }
        if self.random.chance(300_000) {
            self.drop_snapshot(version);
        }
    }

    /// Cleaning.
    fn move_one(&mut self) {
        let (mut all, _) = entries(&self.contents, (VOLUME, 0));
        all.retain(|(.., entry)| entry.value.is_mapped());
        if all.is_empty() {
            return;
        }
        let (_, blocks, entry) = all.swap_remove(self.random.index(all.len()));
        let place = self.new_place();
        self.written.insert((blocks.start, entry.version), Some(place));
        self.state(entry.version, Content::Moved { checksum: Crc32(1) }, blocks.start, Some(place));
    }

    fn state(&mut self, version: Version, content: Content, address: u64, place: Option<Location>) {
        let entry = Entry { volume: VOLUME, address: BlockAddress(address), version, content };
        apply(&mut self.contents, &mut self.segments, &entry, place);
        self.log.push((entry, place));
    }

    fn begin_checkpoint(&mut self) {
        let bytes =
            CapturedTable::of(&self.contents, &self.segments, &[]).for_pages().pieces().flatten().collect();
        let state = self.contents.volumes.get_mut(&VOLUME);
        let passed = state.map_or_else(Version::default, |state| {
            state.begin_checkpoint();
            state.newest
        });
        let next = Some((VOLUME, 0));
        self.checkpoint = Some(Checkpoint {
            bytes,
            encoder: PageEncoder::default(),
            next,
            log_position: self.log.len(),
            passed,
        });
    }

    fn go_on_with_checkpoint(&mut self, met: &mut Coverage) {
        match &mut self.checkpoint {
            None => self.begin_checkpoint(),
            Some(checkpoint) => match checkpoint.next {
                None => self.end_checkpoint(),
                Some(from) => {
                    let (volumes, (mut some, _)) = (&self.contents.volumes, entries(&self.contents, from));
                    // Half of the blocks at a time.
                    let next = some.get(some.len() / 2).map(|(_, blocks, _)| (VOLUME, blocks.end));
                    some.retain(|(_, blocks, _)| Some((VOLUME, blocks.start)) < next);
                    let may_forget = |_, hole| {
                        let is_passed = volumes[&VOLUME].is_passed(hole);
                        met.holes_forgotten += u64::from(is_passed);
                        is_passed
                    };
                    let may_forget = std::cell::RefCell::new(may_forget);
                    let may_forget = |volume, hole| (may_forget.borrow_mut())(volume, hole);
                    checkpoint.next =
                        checkpoint.encoder.encode((some, next), may_forget, &mut checkpoint.bytes);
                }
            },
        }
    }

    fn end_checkpoint(&mut self) {
        let Some(mut checkpoint) = self.checkpoint.take() else { return };
        encode_volumes(&mut checkpoint.bytes, &self.contents);
        encode_end(&mut checkpoint.bytes);
        self.durable = checkpoint.bytes;
        // During replay, earlier releases drop the versions of any snapshot that they do not know yet.
        let saved = self.decode().finish().unwrap().0;
        assert!(saved.volumes.values().flat_map(|state| state.snapshots.versions()).eq(&self.snapshots));
        self.log.drain(..checkpoint.log_position);
        if let Some(state) = self.contents.volumes.get_mut(&VOLUME) {
            state.passed = checkpoint.passed;
        }
    }

    /// Restores the state from the last complete checkpoint and the log after it.
    fn crash(&mut self, met: &mut Coverage) {
        self.checkpoint = None;
        let mut decoder = self.decode();
        let mut entries = decoder.take_entries();
        (self.contents, self.segments) = decoder.finish().unwrap();
        for (entry, place) in &self.log {
            apply(&mut self.contents, &mut self.segments, entry, *place);
        }
        met.replayed += u64::from(!self.log.is_empty());
        let map = &self.contents.map;
        assert!(map.adopt(&mut entries, &mut self.segments));
        let mut blocks = entries.chunk_by(|one, other| one.0 == other.0);
        let step = map.tree.import(async || Ok(blocks.next().unwrap_or_default().to_vec())).now_or_never();
        map.apply_merge_step(&step.unwrap().unwrap(), &mut self.segments);
        self.check();
    }

    fn decode(&self) -> Decoder {
        let mut decoder = Decoder::new(GEOMETRY, Default::default());
        decoder.feed(&self.durable).unwrap();
        decoder
    }

    /// Flushes and merges all records, which makes the counts exact.
    fn merge(&mut self) {
        let Contents { map, volumes } = &self.contents;
        map.tree.freeze();
        let flushed = map.tree.flush().now_or_never().unwrap().unwrap();
        // The other histories leave the holes to checkpoints.
        let merging = map
            .tree
            .merge_range(ALL_KEYS, |volume, hole| !self.drops_together && volumes[&volume].is_passed(hole));
        for step in flushed.into_iter().chain([merging.now_or_never().unwrap().unwrap().0]) {
            map.apply_merge_step(&step, &mut self.segments);
        }
    }

    fn newest(&self, address: u64) -> Option<MapEntry> {
        look_up(&self.contents, Version::GREATEST, address)
    }

    /// Checks that every view matches the history, and that nothing else is kept.
    fn check(&self) {
        let snapshots: Vec<Version> = self.snapshots.iter().copied().collect();
        let (mut mapped, mut held, mut places) = (0, 0, BTreeSet::new());
        for address in FIRST..FIRST + BLOCKS {
            let all = self.written.range((address, at(0))..=(address, Version::GREATEST));
            let all: Vec<(Version, Option<Location>)> = all.map(|((_, v), place)| (*v, *place)).collect();
            for view in snapshots.iter().copied().chain([Version::GREATEST]) {
                let expected = all.iter().rfind(|(version, _)| *version <= view);
                let expected = expected.and_then(|(version, place)| Some((*version, (*place)?)));
                let found = look_up(&self.contents, view, address).and_then(data_of);
                assert_eq!(
                    found, expected,
                    "block {address} in the view at {view:?}: {all:?}, {snapshots:?}"
                );
            }
            for (index, (version, place)) in all.iter().enumerate() {
                let Some(place) = place else { continue };
                let next = all.get(index + 1).map(|(next, _)| *next);
                mapped += u64::from(next.is_none());
                let is_held = next.is_some_and(|next| is_shown(&snapshots, *version, next));
                held += u64::from(is_held);
                if next.is_none() || is_held {
                    places.insert(place.bits());
                }
            }
        }
        let map = &self.contents.map;
        assert_eq!((map.tree.mapped_blocks(VOLUME), map.tree.held_blocks(VOLUME)), (mapped, held));
        assert_eq!(
            entries(&self.contents, (VOLUME, 0))
                .0
                .iter()
                .filter_map(|(.., entry)| entry.value.place())
                .map(Location::bits)
                .collect::<BTreeSet<_>>(),
            places
        );
        let live: u64 = self.segments.iter().map(|(_, info)| u64::from(info.live_blocks)).sum();
        assert_eq!(live, mapped + held);
    }
}

fn at(sequence: u64) -> Version {
    Version { epoch: 1, sequence }
}

fn apply(contents: &mut Contents, segments: &mut SegmentTable, entry: &Entry, place: Option<Location>) {
    contents.apply(entry, place, Some(&Bytes::new()), segments);
}

fn entries(contents: &Contents, from: Key) -> Entries {
    contents.map.entries_from(from).now_or_never().unwrap().unwrap()
}

/// As if the log had been in every segment.
fn use_all(segments: &mut SegmentTable) {
    for segment in 0..GEOMETRY.segment_count {
        let segment_use = SegmentUse { segment: SegmentIndex(segment), generation: u64::from(segment) + 1 };
        segments.observe(segment_use, MemberSet::first(4), 1);
        assert_eq!(segments.get(SegmentIndex(segment)).state, SegmentState::Sealed);
    }
    segments.find_free();
}

fn look_up(contents: &Contents, view: Version, address: u64) -> Option<MapEntry> {
    let mut shown = None;
    let lineage = Lineage::new(View { volume: VOLUME, at: view }, Vec::new());
    let lookup = contents.map.look_up(&lineage, BlockAddress(address), 1, |_, entry| shown = entry);
    lookup.now_or_never().unwrap().unwrap();
    shown.map(|(_, entry)| entry)
}

fn data_of(entry: MapEntry) -> Option<(Version, Location)> {
    match entry.value {
        MapValue::Data { place, .. } => Some((entry.version, place)),
        _ => None,
    }
}
