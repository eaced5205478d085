//! The snapshot workload and its oracle. Snapshots are taken, dropped and read through the serving node.
//!
//! A sector in a snapshot counts as a read of that sector between the snapshot's request and its acknowledgement. It is
//! therefore part of the sector's history ([`super::oracle`]), no matter when it is read. A snapshot's contents never
//! change. An acknowledged snapshot exists on both nodes, with the same contents, until it is dropped. An
//! unacknowledged one may or may not exist, and once that has been observed it stays so (I19). The exception is a
//! request that is still pending on its node: a paused node executes it when it resumes.

mod clones;
mod group_rollbacks;
mod recovery_lines;
mod recovery_points;
mod schedules;
mod workload;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use futures::channel::oneshot;
use futures::future::{Either, select};

pub(super) use self::schedules::YEAR_MS;
pub(super) use self::workload::{fill_both_pools, free_space, run_workload};
use super::{Cluster, NAMES, command, micros};
use gemel_base::runtime::Runtime;
use gemel_base::units::{BlockAddress, Version, VolumeId};
use gemel_pair::ServedStore;
use gemel_store::Store;
use gemel_store_api::{ChangeLog, SnapshotStore};
use gemel_testkit::linearizability::{Action, Event};
use gemel_volume::snapshot::{SnapshotKind, SnapshotRecord};
use gemel_volume::{SnapshotError, Volume};

/// All snapshots that were ever requested.
#[derive(Default)]
pub(super) struct Snapshots {
    known: RefCell<Vec<Rc<KnownSnapshot>>>,
    rollbacks: RefCell<Vec<Rc<RolledBack>>>,
    clone_writes: RefCell<clones::Writes>,
    schedules: schedules::Schedules,
    group_rollbacks: RefCell<group_rollbacks::Requests>,
    acknowledged: RefCell<Vec<recovery_lines::Acknowledged>>,
}

/// A requested rollback. For each sector it counts as a write of the snapshot's contents.
struct RolledBack {
    volume: VolumeId,
    asked: u64,
    period: u64,
    acknowledged: Cell<Option<u64>>,
    /// By sector.
    shown: BTreeMap<u64, u64>,
}

/// What is known of a snapshot.
pub(super) struct KnownSnapshot {
    volume: VolumeId,
    name: String,
    asked: u64,
    /// The service period in which it was requested.
    period: u64,
    acknowledged: Cell<Option<u64>>,
    state: Cell<State>,
    /// A clone of it exists or has been requested.
    is_cloned: Cell<bool>,
    /// The number of pending requests to take or drop it.
    under_way: Cell<u32>,
    /// How many such requests have ended. A list that was read across the end of one may be outdated.
    ended_requests: Cell<u64>,
    /// The service period of the latest request.
    asked_in: Cell<u64>,
    version: Cell<Option<Version>>,
    /// The contents observed so far, by sector.
    seen: RefCell<BTreeMap<u64, u64>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// It was requested, but its version has not been reported.
    InDoubt,
    There,
    DropAsked,
    Gone,
}

/// Marks a request as pending until this guard is dropped, which also happens when the node crashes.
struct PendingRequest(Rc<KnownSnapshot>);

impl PendingRequest {
    fn new(known: &Rc<KnownSnapshot>, served: &Served) -> Self {
        known.asked_in.set(served.period);
        known.under_way.set(known.under_way.get() + 1);
        Self(known.clone())
    }
}

impl Drop for PendingRequest {
    fn drop(&mut self) {
        self.0.under_way.set(self.0.under_way.get() - 1);
        self.0.ended_requests.set(self.0.ended_requests.get() + 1);
    }
}

/// A volume on its serving node, with the service period.
pub(super) struct Served {
    node: usize,
    period: u64,
    pub(super) volume: Volume<ServedStore<Store>>,
}

impl Snapshots {
    /// How many snapshots a volume is known to have.
    pub(super) fn count(&self, volume: VolumeId) -> u32 {
        self.of(volume, State::There).len() as u32
    }

    fn of(&self, volume: VolumeId, state: State) -> Vec<Rc<KnownSnapshot>> {
        let known = self.known.borrow();
        let wanted = known.iter().filter(|known| known.volume == volume && known.state.get() == state);
        wanted.cloned().collect()
    }

    /// The events that snapshots and rollbacks add to the sector histories.
    pub(super) fn events(&self, end_of_period: impl Fn(VolumeId, u64) -> u64) -> Vec<(VolumeId, u64, Event)> {
        let mut events = Vec::new();
        for known in &*self.known.borrow() {
            let ended = known.acknowledged.get();
            let ended =
                ended.unwrap_or_else(|| end_of_period(known.volume, known.period).max(known.asked + 1));
            for (sector, value) in &*known.seen.borrow() {
                let event =
                    Event { called: known.asked, ended, action: Action::Read(*value), is_optional: false };
                events.push((known.volume, *sector, event));
            }
        }
        for rollback in &*self.rollbacks.borrow() {
            let RolledBack { volume, asked: called, period, .. } = **rollback;
            let acknowledged = rollback.acknowledged.get();
            let ended = acknowledged.unwrap_or_else(|| end_of_period(volume, period).max(called + 1));
            for (sector, value) in &rollback.shown {
                let (action, is_optional) = (Action::Write(*value), acknowledged.is_none());
                events.push((volume, *sector, Event { called, ended, action, is_optional }));
            }
        }
        events
    }
}

impl Cluster {
    pub(super) fn served(&self, volume: VolumeId) -> Option<Served> {
        let node = self.server(volume)?;
        let data = self.incarnation(node)?.data()?;
        let luns = data.luns.borrow();
        let device = luns.get(&volume)?.unit.device()?;
        device.volume().allow_marker_renewal(1);
        Some(Served { node, period: device.period(), volume: device.volume().clone() })
    }

    /// Runs `work` on the serving node. Returns `None` if it times out, the node is down, or a group rollback has
    /// suspended the volume.
    async fn with_served<T: 'static, F: Future<Output = Result<T, SnapshotError>> + 'static>(
        &self,
        served: &Served,
        work: impl FnOnce(Volume<ServedStore<Store>>) -> F,
    ) -> Option<Result<T, SnapshotError>> {
        let incarnation = self.incarnation(served.node)?;
        let work = Box::pin(work(served.volume.clone()));
        let unit = incarnation.data().and_then(|data| data.unit(served.volume.id()));
        let unless_suspended =
            async move { if unit.is_some_and(|unit| unit.is_suspended()) { None } else { Some(work.await) } };
        self.on_node(served.node, unless_suspended).await?
    }

    /// Runs `work` on a node. Returns `None` if it times out or the node is down.
    pub(super) async fn on_node<T: 'static>(
        &self,
        node: usize,
        work: impl Future<Output = T> + 'static,
    ) -> Option<T> {
        let incarnation = self.incarnation(node)?;
        let (sender, done) = oneshot::channel();
        let world = incarnation.world.clone();
        incarnation.world.spawn(Box::pin(async move {
            world.sleep(micros(world.random() % 100)).await;
            // The caller may have stopped waiting.
            let _ = sender.send(work.await);
        }));
        match select(done, self.clock.sleep(REQUEST_TIMEOUT)).await {
            Either::Left((done, _)) => done.ok(),
            Either::Right(_) => None,
        }
    }

    /// Takes a snapshot. Returns its version if it was acknowledged.
    pub(super) async fn take_snapshot(&self, volume: VolumeId) -> Option<Version> {
        self.take_snapshot_as(volume, |record| record).await
    }

    /// The same, but `change` modifies the record of a manual snapshot first.
    async fn take_snapshot_as(
        &self,
        volume: VolumeId,
        change: impl FnOnce(SnapshotRecord) -> SnapshotRecord,
    ) -> Option<Version> {
        let served = self.served(volume)?;
        let (known, record) = self.register_snapshot(volume, &served);
        let record = change(record);
        let under_way = PendingRequest::new(&known, &served);
        let take = |volume: Volume<_>| async move {
            let _under_way = under_way;
            volume.take_snapshot(&record).await
        };
        let taken = self.with_served(&served, take).await;
        let version = taken?.ok()?;
        self.count_event("snapshots taken");
        if matches!(served.volume.rollback(), Ok(Some(_))) {
            self.count_event("snapshots taken during a rollback");
        }
        self.trace(|| format!("snapshot {} of volume {} is taken: {version:?}", known.name, volume.0));
        known.acknowledged.set(Some(self.oracle.tick()));
        known.state.set(State::There);
        known.version.set(Some(version));
        Some(version)
    }

    /// Registers a new snapshot as in doubt, and builds its record.
    fn register_snapshot(&self, volume: VolumeId, served: &Served) -> (Rc<KnownSnapshot>, SnapshotRecord) {
        let mut all = self.snapshots.known.borrow_mut();
        let known = Rc::new(KnownSnapshot {
            volume,
            name: format!("s{}", all.len()),
            asked: self.oracle.tick(),
            period: served.period,
            acknowledged: Cell::default(),
            state: Cell::new(State::InDoubt),
            is_cloned: Cell::default(),
            under_way: Cell::default(),
            ended_requests: Cell::default(),
            asked_in: Cell::default(),
            version: Cell::default(),
            seen: RefCell::default(),
        });
        all.push(known.clone());
        let record = SnapshotRecord {
            id: known.asked,
            name: known.name.clone(),
            taken_unix_ms: self.unix_ms(served.node),
            protected_until_unix_ms: None,
            kind: SnapshotKind::Manual,
            group: None,
        };
        (known, record)
    }

    /// Reads all of a snapshot, then rolls the volume back to it. Returns whether the rollback was acknowledged.
    pub(super) async fn roll_back(&self, volume: VolumeId, to: Version) -> bool {
        self.roll_back_keeping(volume, to).await.is_some()
    }

    /// The same, but returns the snapshot of the former state.
    async fn roll_back_keeping(&self, volume: VolumeId, to: Version) -> Option<Version> {
        let there = self.snapshots.of(volume, State::There);
        let target = there.into_iter().find(|known| known.version.get() == Some(to))?;
        for blocks in self.used() {
            if !self.read_snapshot(&target, blocks).await {
                return None;
            }
        }
        let served = self.served(volume)?;
        let (known, record) = self.register_snapshot(volume, &served);
        let rolled_back = Rc::new(RolledBack {
            volume,
            asked: self.oracle.tick(),
            period: served.period,
            acknowledged: Cell::default(),
            shown: target.seen.borrow().clone(),
        });
        self.snapshots.rollbacks.borrow_mut().push(rolled_back.clone());
        self.trace(|| format!("rolling volume {} back to {} {to:?}", volume.0, target.name));
        let under_way = PendingRequest::new(&known, &served);
        let roll_back = move |volume: Volume<_>| async move {
            let _under_way = under_way;
            volume.roll_back(to, &record).await
        };
        let outcome = self.with_served(&served, roll_back).await;
        self.trace(|| format!("volume {} is rolled back to {to:?}: {outcome:?}", volume.0));
        let version = outcome?.ok()?;
        self.count_event("rollbacks");
        rolled_back.acknowledged.set(Some(self.oracle.tick()));
        known.acknowledged.set(rolled_back.acknowledged.get());
        known.state.set(State::There);
        known.version.set(Some(version));
        Some(version)
    }

    /// Waits until the volume has no rollback in progress.
    pub(super) async fn until_restored(&self, volume: VolumeId) -> Result<(), String> {
        let is_restored = || {
            let served = self.served(volume);
            served.is_some_and(|served| matches!(served.volume.rollback(), Ok(None)))
        };
        self.until("the rollback ends", 5000, is_restored).await
    }

    /// Drops one of a volume's snapshots.
    pub(super) async fn drop_snapshot(&self, volume: VolumeId, version: Version) -> bool {
        self.drop_snapshot_at(volume, version, 0).await
    }

    /// The same, with `time_ms` as the current time for the protection check.
    async fn drop_snapshot_at(&self, volume: VolumeId, version: Version, time_ms: u64) -> bool {
        let Some(served) = self.served(volume) else { return false };
        let there = self.snapshots.of(volume, State::There);
        let known = there.into_iter().find(|known| known.version.get() == Some(version));
        // The control plane keeps the origin of a clone.
        let Some(known) = known.filter(|known| !known.is_cloned.get()) else { return false };
        known.state.set(State::DropAsked);
        self.trace(|| format!("dropping snapshot {} of volume {}: {version:?}", known.name, volume.0));
        let under_way = PendingRequest::new(&known, &served);
        let drop = move |volume: Volume<_>| async move {
            let _under_way = under_way;
            volume.drop_snapshot(version, time_ms).await
        };
        let dropped = self.with_served(&served, drop).await;
        if dropped == Some(Err(SnapshotError::RollingBack)) {
            self.count_event("snapshots kept for a rollback");
        }
        if dropped == Some(Ok(())) {
            self.count_event("snapshots dropped");
            self.trace(|| format!("snapshot {} of volume {} is dropped", known.name, volume.0));
            known.state.set(State::Gone);
        }
        known.state.get() == State::Gone
    }

    /// Lists the volume's snapshots and checks the list. Returns whether a list was obtained.
    pub(super) async fn check_list(&self, volume: VolumeId) -> bool {
        let Some(served) = self.served(volume) else { return false };
        let of_volume = |known: &&Rc<KnownSnapshot>| known.volume == volume;
        let progress = |known: &KnownSnapshot| (known.state.get(), known.ended_requests.get());
        let before: Vec<(Rc<KnownSnapshot>, (State, u64))> = {
            let all = self.snapshots.known.borrow();
            all.iter().filter(of_volume).map(|known| (known.clone(), progress(known))).collect()
        };
        let listed = self.with_served(&served, recovery_points::list).await;
        let Some(Ok(mut listed)) = listed else { return false };
        listed.retain(|(_, record)| !matches!(record.kind, SnapshotKind::Rollback { .. }));
        let all = self.snapshots.known.borrow().clone();
        // Schedules run concurrently, so a snapshot that changed in the meantime is left to the next check.
        for (known, _) in before.iter().filter(|(known, then)| progress(known) == *then) {
            let found = listed.iter().find(|(_, record)| record.name == known.name);
            let found = found.map(|(version, _)| *version);
            let name = &known.name;
            match (known.state.get(), found) {
                (State::InDoubt | State::DropAsked, _)
                    if known.under_way.get() > 0 && known.asked_in.get() == served.period =>
                {
                    self.count_event("snapshots listed with a request pending");
                }
                (State::There, None) => self.fail(format!("snapshot {name} of {volume:?} is missing (I19)")),
                (State::InDoubt, None) if known.acknowledged.get().is_some() => {
                    self.fail(format!("a group rollback has not kept snapshot {name} of {volume:?}"));
                }
                (State::Gone, Some(_)) => {
                    self.fail(format!("snapshot {name} of {volume:?} has reappeared (I19)"));
                }
                (State::InDoubt | State::DropAsked, Some(version)) => {
                    self.count_event("snapshots in doubt that exist");
                    known.version.set(Some(version));
                    known.state.set(State::There);
                }
                (State::InDoubt | State::DropAsked, None) => {
                    self.count_event("snapshots in doubt that do not exist");
                    known.state.set(State::Gone);
                }
                (State::There, Some(version)) if known.version.get() != Some(version) => {
                    self.fail(format!("snapshot {name} of {volume:?} has another version"));
                }
                _ => {}
            }
        }
        let is_taken = |record: &SnapshotRecord| all.iter().any(|known| known.name == record.name);
        // A recovery point may exist although it was never acknowledged.
        let kept = |record: &SnapshotRecord| {
            matches!(record.kind, SnapshotKind::BeforeResync | SnapshotKind::Moment { .. })
        };
        if listed.iter().any(|(_, record)| !is_taken(record) && !kept(record)) {
            self.fail(format!("{volume:?} has snapshots that were never taken: {listed:?}"));
        }
        true
    }

    /// Reads and checks a range of a snapshot. Returns whether the read succeeded.
    async fn read_snapshot(&self, known: &KnownSnapshot, blocks: (u64, u64)) -> bool {
        let (Some(served), Some(version)) = (self.served(known.volume), known.version.get()) else {
            return false;
        };
        let (first, count) = (blocks.0 * 8, blocks.1 * 8);
        let read = self.with_served(&served, move |volume| async move {
            Ok(volume.read_at(version, first, count).await)
        });
        let Some(Ok(Ok(pieces))) = read.await else { return false };
        self.count_event("snapshots read");
        self.record_contents(known, first, &pieces.concat());
        true
    }

    fn record_contents(&self, known: &KnownSnapshot, first: u64, data: &[u8]) {
        let numbers = match command::numbers_in(known.volume, first, data) {
            Ok(numbers) => numbers,
            Err(problem) => {
                return self.fail(format!("snapshot {} of {:?}: {problem}", known.name, known.volume));
            }
        };
        let mut seen = known.seen.borrow_mut();
        for (sector, number) in (first..).zip(numbers) {
            let before = *seen.entry(sector).or_insert(number);
            if before != number {
                self.fail(format!(
                    "snapshot {} of {:?} shows {number} in sector {sector}, and {before} before (I19)",
                    known.name, known.volume
                ));
            }
        }
    }

    /// Reads and checks every snapshot through the serving node.
    pub(super) async fn read_all_snapshots(&self, volume: VolumeId) -> Result<(), String> {
        let mut tries = 0;
        while !self.check_list(volume).await {
            self.clock.sleep(micros(1000)).await;
            tries += 1;
            if tries > 500 {
                return Err(format!("cannot list the snapshots of {volume:?}"));
            }
        }
        for known in self.snapshots.of(volume, State::There) {
            for blocks in self.used() {
                let mut tries = 0;
                while !self.read_snapshot(&known, blocks).await {
                    self.clock.sleep(micros(1000)).await;
                    self.check()?;
                    tries += 1;
                    if tries > 500 {
                        return Err(format!("snapshot {} of {volume:?} cannot be read", known.name));
                    }
                }
            }
        }
        if self.snapshots.rollbacks.borrow().is_empty() { Ok(()) } else { self.check_changes(volume).await }
    }

    /// Checks that the changes listed between each two snapshots turn the older into the newer, as a backup relies on.
    async fn check_changes(&self, volume: VolumeId) -> Result<(), String> {
        let Some(served) = self.served(volume) else { return Ok(()) };
        let mut all = self.snapshots.of(volume, State::There);
        all.sort_by_key(|known| known.version.get());
        for (older, newer) in all
            .iter()
            .enumerate()
            .flat_map(|(at, older)| all[at + 1..].iter().map(move |newer| (older, newer)))
        {
            let (since, at) = (older.version.get(), newer.version.get());
            let list = move |volume: Volume<_>| async move {
                let (mut runs, mut next) = (Vec::new(), Some(0));
                while let Some(from) = next {
                    let page = volume.ranges(at, since, from..u64::MAX).await?;
                    runs.extend(page.0);
                    next = page.1;
                }
                Ok(runs)
            };
            let Some(Ok(runs)) = self.with_served(&served, list).await else { continue };
            self.count_event("changes between snapshots checked");
            let before = older.seen.borrow();
            for (sector, number) in &*newer.seen.borrow() {
                let is_right = match runs
                    .iter()
                    .find(|run| (run.address.0..run.address.0 + run.count).contains(&(sector / 8)))
                {
                    None => before.get(sector).is_none_or(|before| before == number),
                    Some(run) => run.mapped || *number == 0,
                };
                if !is_right {
                    return Err(format!(
                        "the changes from {} to {} miss sector {sector} of {volume:?}",
                        older.name, newer.name
                    ));
                }
            }
        }
        Ok(())
    }

    /// I24 for snapshots: both nodes have the same snapshots, with the same contents.
    pub(super) async fn compare_snapshots(&self, volume: VolumeId) -> Result<(), String> {
        let stores: Vec<_> =
            (0..2).filter_map(|node| Some(self.incarnation(node)?.data()?.store.clone())).collect();
        let [one, other] = &stores[..] else { return Err("a node is down".to_owned()) };
        let failed = |error: gemel_store_api::StoreError| error.to_string();
        let lists = [one.snapshots(volume).map_err(failed)?, other.snapshots(volume).map_err(failed)?];
        if lists[0] != lists[1] {
            let versions = lists.each_ref().map(|list| list.iter().map(|e| e.version).collect::<Vec<_>>());
            return Err(format!("{NAMES:?} have different snapshots of {volume:?}: {versions:?} (I24)"));
        }
        for at in lists[0].iter().map(|entry| entry.version) {
            for (first, count) in self.used() {
                let view = async |store: &Store| {
                    let read = store.read_at(volume, at, BlockAddress(first), count).await;
                    let runs = store.allocation_at(volume, at, BlockAddress(first), count, 1000).await;
                    Ok::<_, String>((read.map_err(failed)?.concat(), runs.map_err(failed)?))
                };
                let (here, there) = (view(one).await?, view(other).await?);
                if here != there {
                    let blocks = here.0.chunks(4096).zip(there.0.chunks(4096));
                    let block = first + blocks.take_while(|(here, there)| here == there).count() as u64;
                    for store in [one, other] {
                        for at in lists[0].iter().map(|entry| entry.version) {
                            let (zero, block) = (Version::default(), BlockAddress(block));
                            let shown = store.changed_between(volume, zero, at, block, 1).await;
                            self.trace(|| format!("{block:?} at {at:?}: {shown:?}"));
                        }
                        let now =
                            store.changed_since(volume, Version::default(), BlockAddress(block), 1).await;
                        self.trace(|| format!("{block} now: {now:?}"));
                    }
                    return Err(format!("{volume:?} differs at snapshot {at:?} in block {block} (I24)"));
                }
            }
        }
        Ok(())
    }
}

const REQUEST_TIMEOUT: Duration = Duration::from_millis(60);
