//! The storage of a simulated disk: a persistent medium, and a volatile write cache that a crash tears.
//!
//! A page (4096 bytes) is on the medium, and may have unflushed versions in the cache, oldest first. Reads see the
//! newest. Invariants: a flush persists exactly the writes that had completed when it was issued, and the data that
//! they overwrote is permanently lost. In a crash, each 512-byte sector of every other write, completed or in flight,
//! is kept or dropped independently, but a flushed write is never undone. A page that was being written may be
//! unreadable until it is rewritten. `disk` handles timing and operations.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::{Rc, Weak};
use std::time::Duration;

use foldhash::{HashMap, HashSet};

use super::fault::{Counters, Fault, FaultList, Strike};
use super::random::Random;
use gemel_base::runtime::Instant;
use gemel_base::signal::Signal;
use gemel_disk::Operation;

/// The part of a simulated disk that outlives worlds: stable pages, cache, faults, counters.
pub struct SimulatedMedium {
    name: String,
    size_bytes: Cell<u64>,
    group: Rc<FlushGroup>,
    pub(super) random: Random,
    state: RefCell<State>,
    pub(super) counters: Cell<Counters>,
}

/// A copy of a medium's contents, like one made by `dd` or a hypervisor snapshot.
#[derive(Clone)]
pub struct MediumCopy(HashMap<u64, Rc<Page>>);

impl SimulatedMedium {
    /// An empty medium of `size_bytes` (rounded down to pages), alone in its flush group.
    pub fn new(name: &str, size_bytes: u64, seed: u64) -> Rc<Self> {
        Self::in_group(name, size_bytes, seed, &FlushGroup::alone())
    }

    /// An empty medium that shares its backing device, and so its flushes, with others.
    #[must_use]
    pub fn in_group(name: &str, size_bytes: u64, seed: u64, group: &Rc<FlushGroup>) -> Rc<Self> {
        let medium = Rc::new(Self {
            name: name.to_owned(),
            size_bytes: Cell::new(size_bytes / PAGE_BYTES * PAGE_BYTES),
            group: group.clone(),
            random: Random::new(seed),
            state: RefCell::new(State::default()),
            counters: Cell::new(Counters::default()),
        });
        group.members.borrow_mut().push(Rc::downgrade(&medium));
        medium
    }

    /// Name, for messages.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Size in bytes, a multiple of 4096.
    pub fn size_bytes(&self) -> u64 {
        self.size_bytes.get()
    }

    /// Enlarges it by `bytes`, a multiple of 4096, as happens to a virtual disk.
    pub fn grow(&self, bytes: u64) {
        self.size_bytes.set(self.size_bytes() + bytes);
    }

    /// The operations and faults counted so far.
    pub fn counters(&self) -> Counters {
        self.counters.get()
    }

    /// Injects `fault`, to trigger on a matching operation.
    pub fn inject(&self, fault: Fault) {
        self.state.borrow_mut().faults.inject(fault);
    }

    /// Removes all injected faults. Damaged pages stay damaged.
    pub fn clear_faults(&self) {
        self.state.borrow_mut().faults.clear();
    }

    /// Whether any injected fault is pending.
    pub fn has_faults(&self) -> bool {
        !self.state.borrow().faults.is_empty()
    }

    /// Latent sector errors: the pages that `range` touches can't be read until they are rewritten.
    pub fn make_unreadable(&self, range: Range<u64>) {
        self.damage(range, |page| page.condition = Condition::Unreadable);
    }

    /// Bit rot: flips a random bit in each page that `range` touches.
    pub fn rot(&self, range: Range<u64>) {
        self.damage(range, |page| {
            let bit = self.random.index(page.bytes.len() * 8);
            page.bytes[bit / 8] ^= 1 << (bit % 8);
            page.condition = Condition::Rotten;
        });
    }

    /// Delays the completion of all operations until `until`.
    pub fn stall_until(&self, until: Instant) {
        self.state.borrow_mut().stalled_until = until;
    }

    /// Removes the disk: all operations, including those in flight, fail with `Gone`. With `lose_cache` it also loses
    /// power, which affects unflushed writes like a crash.
    pub fn disappear(&self, lose_cache: bool) {
        let mut state = self.state.borrow_mut();
        state.gone = true;
        state.absences += 1;
        drop(state);
        if lose_cache {
            self.tear(500_000);
        } else {
            self.end_writes_in_flight();
        }
    }

    /// Reattaches the disk with its contents.
    pub fn reappear(&self) {
        self.state.borrow_mut().gone = false;
    }

    /// Limits the file system under the disk to `bytes` of written, undiscarded pages. `None` removes the limit.
    pub fn limit_space(&self, bytes: Option<u64>) {
        self.state.borrow_mut().space_limit_pages = bytes.map(|bytes| bytes / PAGE_BYTES);
    }

    /// Truncates the file under the disk to `bytes`. The rest is lost, and reads there are short until a write extends
    /// the file again.
    pub fn truncate(&self, bytes: u64) {
        let state = &mut *self.state.borrow_mut();
        let end = bytes / PAGE_BYTES;
        state.stable.split_off(&end);
        state.cache.split_off(&end);
        state.allocated.retain(|number| *number < end);
        state.end_page = Some(end);
    }

    /// Copies the currently visible contents.
    pub fn copy(&self) -> MediumCopy {
        let state = self.state.borrow();
        let cached = state
            .cache
            .iter()
            .filter_map(|(number, versions)| Some((*number, versions.last()?.page.clone())));
        let mut pages = state.stable.pages.clone();
        pages.extend(cached);
        MediumCopy(pages)
    }

    /// Replaces all contents with a copy of any medium. The medium must not be in use.
    pub fn put_back(&self, copy: &MediumCopy) {
        let state = &mut *self.state.borrow_mut();
        state.stable.pages = copy.0.clone();
        state.allocated = copy.0.keys().copied().collect();
        state.cache.clear();
        state.end_page = None;
    }

    /// Simulates a power failure: operations in flight vanish, unflushed sectors are kept or dropped at random, and
    /// open handles become invalid. Crash the world first, to drop its tasks.
    pub fn crash(&self) {
        // Some crashes keep nearly everything and some nearly nothing: the extremes find different bugs.
        let keep_per_million = [20_000, 250_000, 500_000, 750_000, 980_000][self.random.index(5)];
        self.crash_keeping(keep_per_million);
    }

    /// As [`SimulatedMedium::crash`], with the chance that an unflushed sector is kept.
    pub fn crash_keeping(&self, per_million: u32) {
        self.tear(per_million);
        self.state.borrow_mut().generation += 1;
        self.count(|counters| counters.crashes += 1);
    }

    /// Simulates a killed process, without a power failure: its handles become invalid, each operation in flight may or
    /// may not take effect, and the cache keeps unflushed data.
    pub fn lose_user(&self) {
        self.end_writes_in_flight();
        self.state.borrow_mut().generation += 1;
    }

    /// Each write in flight reaches the cache now, or never.
    fn end_writes_in_flight(&self) {
        let state = &mut *self.state.borrow_mut();
        for (number, write) in std::mem::take(&mut state.in_flight) {
            if self.random.coin() {
                state.apply(number, write);
            }
        }
        // A later flush covers everything in the cache.
        for version in state.cache.values().flatten().filter(|version| version.completed.get().is_none()) {
            version.completed.set(Some(state.completions));
        }
    }

    /// Returns a signal that is notified whenever a write to `range` becomes visible. Replaces any earlier watch.
    #[must_use]
    pub fn watch(&self, range: Range<u64>) -> Signal {
        let signal = Signal::default();
        self.state.borrow_mut().watched = Some((pages_of(&range), signal.clone()));
        signal
    }

    /// The visible bytes, for inspection in tests. Triggers no faults and takes no time.
    pub fn peek(&self, range: Range<u64>) -> Vec<u8> {
        let state = self.state.borrow();
        let mut bytes = Vec::new();
        for page in pages_of(&range) {
            match state.visible(page) {
                Some(page) => bytes.extend_from_slice(&page.bytes),
                None => bytes.resize(bytes.len() + PAGE, 0),
            }
        }
        let skipped = usize::try_from(range.start % PAGE_BYTES).expect("less than a page");
        let length = usize::try_from(range.end - range.start).expect("fits memory");
        bytes.truncate(skipped + length);
        bytes.drain(..skipped);
        bytes
    }

    /// Writes to cache that no flush has covered yet, in pages.
    pub fn unflushed_pages(&self) -> usize {
        self.state.borrow().cache.values().map(Vec::len).sum()
    }

    pub(super) fn group(&self) -> &Rc<FlushGroup> {
        &self.group
    }

    pub(super) fn generation(&self) -> u64 {
        self.state.borrow().generation
    }

    pub(super) fn is_gone(&self) -> bool {
        self.state.borrow().gone
    }

    pub(super) fn absences(&self) -> u64 {
        self.state.borrow().absences
    }

    pub(super) fn stalled_until(&self) -> Instant {
        self.state.borrow().stalled_until
    }

    pub(super) fn count(&self, change: impl FnOnce(&mut Counters)) {
        let mut counters = self.counters.get();
        change(&mut counters);
        self.counters.set(counters);
    }

    pub(super) fn strike(&self, operation: Operation, range: &Range<u64>) -> Strike {
        let strike = self.state.borrow_mut().faults.strike(operation, range, &self.random);
        if strike.stall > Duration::ZERO {
            self.count(|counters| counters.stalls += 1);
        }
        strike
    }

    /// Copies the visible data at `offset` into `buffer`.
    pub(super) fn read(&self, offset: u64, buffer: &mut [u8]) -> Result<(), ReadFault> {
        let state = self.state.borrow();
        let mut rotten = false;
        for (page, target) in (offset / PAGE_BYTES..).zip(buffer.chunks_mut(PAGE)) {
            if state.end_page.is_some_and(|end| page >= end) {
                return Err(ReadFault::Short);
            }
            match state.visible(page) {
                None => target.fill(0),
                Some(page) if page.condition == Condition::Unreadable => return Err(ReadFault::Unreadable),
                Some(page) => {
                    rotten |= page.condition == Condition::Rotten;
                    target.copy_from_slice(&page.bytes);
                }
            }
        }
        if rotten {
            self.count(|counters| counters.rotten_reads += 1);
        }
        Ok(())
    }

    /// Reserves space for a write; false when the file system under the disk is full.
    pub(super) fn allocate(&self, range: &Range<u64>) -> bool {
        let state = &mut *self.state.borrow_mut();
        if let Some(limit) = state.space_limit_pages {
            let new = pages_of(range).filter(|page| !state.allocated.contains(page)).count();
            if (state.allocated.len() + new) as u64 > limit {
                return false;
            }
        }
        state.allocated.extend(pages_of(range));
        true
    }

    /// Registers a submitted write. After this, a crash may leave any part of it on the medium.
    pub(super) fn submit_write(&self, offset: u64, pages: Vec<Rc<Page>>) -> WriteTicket {
        let state = &mut *self.state.borrow_mut();
        let number = state.next_write;
        state.next_write += 1;
        let completed = Rc::new(Cell::new(None));
        state
            .in_flight
            .insert(number, Write { first_page: offset / PAGE_BYTES, pages, completed: completed.clone() });
        WriteTicket { number, completed }
    }

    /// Makes a submitted write visible. It is not complete yet, so no flush covers it.
    pub(super) fn apply_write(&self, ticket: &WriteTicket) {
        let state = &mut *self.state.borrow_mut();
        let Some(write) = state.in_flight.remove(&ticket.number) else { return };
        if let Some((watched, signal)) = &state.watched {
            let end = write.first_page + write.pages.len() as u64;
            if write.first_page < watched.end && watched.start < end {
                signal.notify();
            }
        }
        state.apply(ticket.number, write);
    }

    /// Completes an applied write, so that later flushes cover it.
    pub(super) fn complete_write(&self, ticket: &WriteTicket) {
        let state = &mut *self.state.borrow_mut();
        state.completions += 1;
        ticket.completed.set(Some(state.completions));
    }

    /// The number of completed writes, which a flush issued now must cover.
    pub(super) fn completion_mark(&self) -> u64 {
        self.state.borrow().completions
    }

    /// Makes every write that completed up to `mark` stable.
    pub(super) fn flush(&self, mark: u64) {
        let state = &mut *self.state.borrow_mut();
        state.drain_covered(mark, |stable, number, version| stable.set(number, version));
    }

    /// A failed flush: each page version that it would have covered is either persisted or lost immediately.
    pub(super) fn fail_flush(&self, mark: u64) {
        let state = &mut *self.state.borrow_mut();
        state.drain_covered(mark, |stable, number, version| {
            if self.random.coin() {
                stable.set(number, version);
            }
        });
    }

    /// Discards `range`: each page reads as zeros or as before, and uses no space.
    pub(super) fn discard(&self, range: &Range<u64>) {
        let state = &mut *self.state.borrow_mut();
        for number in pages_of(range) {
            state.allocated.remove(&number);
            if self.random.coin() {
                state.cache.remove(&number);
                state.stable.pages.remove(&number);
            }
        }
    }

    fn damage(&self, range: Range<u64>, change: impl Fn(&mut Page)) {
        let state = &mut *self.state.borrow_mut();
        for number in pages_of(&range) {
            // Stable and newest cached version, so that the damage outlives a flush and a crash.
            let stable = state.stable.pages.entry(number).or_insert_with(Page::zeros);
            change(Rc::make_mut(stable));
            if let Some(version) = state.cache.get_mut(&number).and_then(|versions| versions.last_mut()) {
                change(Rc::make_mut(&mut version.page));
            }
        }
    }

    /// Decides for each sector of each unflushed write whether the medium has it.
    fn tear(&self, keep_per_million: u32) {
        let state = &mut *self.state.borrow_mut();
        self.count(|counters| counters.crash_in_flight += state.in_flight.len() as u64);
        let mut in_flight: Vec<_> = std::mem::take(&mut state.in_flight).into_iter().collect();
        self.random.shuffle(&mut in_flight);
        for (number, write) in in_flight {
            state.apply(number, write);
        }
        let mut fates = BTreeMap::new();
        for (number, versions) in std::mem::take(&mut state.cache) {
            for version in versions {
                let fate = *fates.entry(version.write).or_insert_with(|| match self.random.below(5) {
                    0 => Fate::Whole(self.random.chance(keep_per_million)),
                    1 => Fate::Pages,
                    2 => Fate::Spoiled,
                    _ => Fate::Sectors,
                });
                let sectors = match fate {
                    Fate::Whole(kept) => u8::from(kept) * u8::MAX,
                    Fate::Pages => u8::from(self.random.chance(keep_per_million)) * u8::MAX,
                    Fate::Spoiled if self.random.chance(keep_per_million) => u8::MAX,
                    Fate::Spoiled => {
                        self.count(|counters| counters.crash_spoiled_pages += 1);
                        state.stable.spoil(number);
                        continue;
                    }
                    Fate::Sectors => (0..8).fold(0, |mask, sector| {
                        mask | u8::from(self.random.chance(keep_per_million)) << sector
                    }),
                };
                self.count(|counters| match sectors {
                    0 => counters.crash_dropped_pages += 1,
                    u8::MAX => counters.crash_kept_pages += 1,
                    _ => counters.crash_torn_pages += 1,
                });
                state.stable.set_sectors(number, &version.page, sectors);
            }
        }
    }
}

/// Disks on one backing device: a flush of one makes the completed writes of all stable.
#[derive(Default)]
pub struct FlushGroup {
    /// The value of [`gemel_disk::DiskProperties::flush_group`]; `None` for a standalone disk.
    number: Option<u64>,
    members: RefCell<Vec<Weak<SimulatedMedium>>>,
}

impl FlushGroup {
    /// A group that media may join. `number` distinguishes it from other groups.
    pub fn shared(number: u64) -> Rc<Self> {
        Rc::new(Self { number: Some(number), members: RefCell::default() })
    }

    pub(super) fn number(&self) -> Option<u64> {
        self.number
    }

    /// The media of the group that still exist.
    pub(super) fn members(&self) -> Vec<Rc<SimulatedMedium>> {
        self.members.borrow().iter().filter_map(Weak::upgrade).collect()
    }

    fn alone() -> Rc<Self> {
        Rc::new(Self::default())
    }
}

/// A page of a write, or of the medium.
#[derive(Clone)]
pub(super) struct Page {
    /// [`PAGE`] bytes, boxed so that moving a page does not copy them.
    bytes: Box<[u8]>,
    condition: Condition,
}

impl Page {
    /// A good page that holds `bytes`, 4096 of them.
    pub(super) fn of(bytes: &[u8]) -> Rc<Self> {
        Rc::new(Self { bytes: bytes.into(), condition: Condition::Good })
    }

    fn zeros() -> Rc<Self> {
        Self::of(&[0; PAGE])
    }
}

/// A write that was submitted to the medium.
pub(super) struct WriteTicket {
    number: u64,
    completed: Completion,
}

/// Why a read of the medium can't return its bytes.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ReadFault {
    Unreadable,
    Short,
}

/// Bytes in a page, the unit of reads and writes.
pub(super) const PAGE_BYTES: u64 = 4096;

const PAGE: usize = 4096;
const SECTOR: usize = 512;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Condition {
    Good,
    /// Reads fail.
    Unreadable,
    /// Some bits are not those that were written.
    Rotten,
}

/// Position of a write among all completed writes; none while it is in flight.
type Completion = Rc<Cell<Option<u64>>>;

#[derive(Default)]
struct State {
    stable: Stable,
    /// Unflushed versions of each page, oldest first; never an empty list.
    cache: BTreeMap<u64, Vec<CachedPage>>,
    /// Writes submitted and not yet visible.
    in_flight: BTreeMap<u64, Write>,
    /// Pages that take space.
    allocated: HashSet<u64>,
    space_limit_pages: Option<u64>,
    /// Where a truncated file ends.
    end_page: Option<u64>,
    faults: FaultList,
    watched: Option<(Range<u64>, Signal)>,
    stalled_until: Instant,
    gone: bool,
    /// How often the disk has disappeared, to identify operations that were in flight then.
    absences: u64,
    /// Counts crashes, to identify handles from before a crash.
    generation: u64,
    next_write: u64,
    completions: u64,
}

impl State {
    fn visible(&self, page: u64) -> Option<&Rc<Page>> {
        let cached = self.cache.get(&page).and_then(|versions| versions.last());
        cached.map(|version| &version.page).or_else(|| self.stable.pages.get(&page))
    }

    fn apply(&mut self, number: u64, write: Write) {
        let end = write.first_page + write.pages.len() as u64;
        self.end_page = self.end_page.map(|old| old.max(end));
        for (page_number, page) in (write.first_page..).zip(write.pages) {
            let version = CachedPage { write: number, page, completed: write.completed.clone() };
            self.cache.entry(page_number).or_insert_with(|| Vec::with_capacity(1)).push(version);
        }
    }

    /// For each page, removes the newest version completed up to `mark` from the cache, passes it to `settle`, and
    /// discards the versions that it overwrote.
    fn drain_covered(&mut self, mark: u64, mut settle: impl FnMut(&mut Stable, u64, Rc<Page>)) {
        let stable = &mut self.stable;
        self.cache.retain(|&number, versions| {
            let covered = |version: &CachedPage| version.completed.get().is_some_and(|at| at <= mark);
            if let Some(newest) = versions.iter().rposition(covered) {
                let page = versions.drain(..=newest).next_back().expect("a range that is not empty").page;
                settle(stable, number, page);
            }
            !versions.is_empty()
        });
    }
}

/// The pages that survive every crash; those never written are zeros.
#[derive(Default)]
struct Stable {
    pages: HashMap<u64, Rc<Page>>,
}

impl Stable {
    fn set(&mut self, number: u64, page: Rc<Page>) {
        self.pages.insert(number, page);
    }

    fn spoil(&mut self, number: u64) {
        let page = self.pages.entry(number).or_insert_with(Page::zeros);
        Rc::make_mut(page).condition = Condition::Unreadable;
    }

    fn split_off(&mut self, end: &u64) {
        self.pages.retain(|number, _| number < end);
    }

    /// Overwrites the sectors in `mask` (bit 0 is the first) with those of `source`.
    fn set_sectors(&mut self, number: u64, source: &Rc<Page>, mask: u8) {
        if mask == u8::MAX {
            return self.set(number, source.clone());
        }
        if mask == 0 {
            return;
        }
        let target = Rc::make_mut(self.pages.entry(number).or_insert_with(Page::zeros));
        for sector in (0..PAGE / SECTOR).filter(|sector| mask >> sector & 1 == 1) {
            let bytes = sector * SECTOR..(sector + 1) * SECTOR;
            target.bytes[bytes.clone()].copy_from_slice(&source.bytes[bytes]);
        }
    }
}

struct CachedPage {
    write: u64,
    page: Rc<Page>,
    completed: Completion,
}

struct Write {
    first_page: u64,
    pages: Vec<Rc<Page>>,
    completed: Completion,
}

/// How a crash treats one unflushed write.
#[derive(Clone, Copy)]
enum Fate {
    /// Kept or dropped as a whole.
    Whole(bool),
    /// Each page kept or dropped.
    Pages,
    /// Each sector kept or dropped.
    Sectors,
    /// Each page kept, or unreadable: the power failed while its sectors were written.
    Spoiled,
}

/// The pages that a byte range touches.
fn pages_of(range: &Range<u64>) -> Range<u64> {
    range.start / PAGE_BYTES..range.end.div_ceil(PAGE_BYTES)
}
