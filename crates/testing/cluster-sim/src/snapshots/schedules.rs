//! The schedule workload and its oracle. The serving node runs a volume's snapshot schedules while clocks jump forward
//! and are corrected. One second of schedule time is one millisecond here.
//!
//! Whenever a schedule expires a snapshot, the oracle checks against true time that the schedule has at least its keep
//! count of newer snapshots, that the snapshot is at least that many periods old, and that its protection has ended.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use crate::{Cluster, NAMES, micros};
use gemel_base::clocks::{Clocks, ExpiryCutoff, SteadyTime};
use gemel_base::runtime::Runtime;
use gemel_base::units::VolumeId;
use gemel_cluster::rotation::{self, ListedSnapshot};
use gemel_cluster::state::schedule::{ScheduleChange, SnapshotSchedule, SnapshotSchedules};

use gemel_volume::snapshot::{SnapshotKind, SnapshotRecord};

/// The state of the schedules and of the clocks that drive them.
#[derive(Default)]
pub(super) struct Schedules {
    /// How far each node's clock is ahead.
    ahead_ms: [Cell<u64>; 2],
    /// Each node's steady clock, and the incarnation that read it.
    steady: [Cell<Option<(u64, SteadyTime)>>; 2],
    /// By volume: the service period, and what the serving node knows for certain about elapsed time.
    pasts: RefCell<BTreeMap<VolumeId, (u64, ExpiryCutoff)>>,
    /// By snapshot name: the true time at which it was taken, and its schedule.
    taken: RefCell<BTreeMap<String, (u64, SnapshotSchedule)>>,
}

impl Cluster {
    /// Sets a running node's clock `ahead_ms` ahead of the true time.
    pub(in super::super) fn set_clock_ahead(&self, node: usize, ahead_ms: u64) {
        // Read the clock first, so that it was correct before the jump.
        if self.clocks(node).is_some() {
            self.trace(|| format!("the clock of {} is {ahead_ms} ms ahead", NAMES[node]));
            self.snapshots.schedules.ahead_ms[node].set(ahead_ms);
        }
    }

    /// Proposes an additional schedule for the volume.
    pub(in super::super) fn add_schedule(
        &self,
        volume: VolumeId,
        every_seconds: u64,
        keep: u32,
        protect_seconds: u64,
    ) {
        let schedule = SnapshotSchedule { every_seconds, keep, protect_seconds };
        let (Some(record), Some(incarnation)) =
            (self.record(volume), (0..2).find_map(|node| self.incarnation(node)))
        else {
            return;
        };
        drop(incarnation.member.propose(ScheduleChange::Set(schedule).command(record.name.into())));
    }

    /// Runs one round of a volume's schedules. Returns the number of scheduled snapshots left.
    pub(in super::super) async fn follow_schedules(&self, volume: VolumeId) -> Option<usize> {
        let (schedules, period) = (self.record(volume)?.snapshot_schedules, self.served(volume)?.period);
        let served =
            Served { cluster: self, volume, node: self.server(volume)?, period, taken: RefCell::default() };
        let (pasts, now_ms) = (&self.snapshots.schedules.pasts, served.clocks().ok()?.unix_ms);
        let (_, mut past) =
            pasts.borrow_mut().remove(&volume).filter(|(of, _)| *of == period).unwrap_or_default();
        let followed = served.follow(&schedules, &mut past, now_ms).await;
        pasts.borrow_mut().insert(volume, (period, past));
        followed
            .ok()
            .map(|()| served.taken.take().iter().filter(|(_, record)| every(record).is_some()).count())
    }

    /// The volume's snapshots, and the service period in which they were listed.
    async fn listed(&self, volume: VolumeId) -> Option<(Vec<ListedSnapshot>, u64)> {
        // This settles the snapshots that are in doubt.
        if !self.check_list(volume).await {
            return None;
        }
        let served = self.served(volume)?;
        let listed = self.with_served(&served, |volume| async move { volume.snapshots().await });
        let mut taken = listed.await?.ok()?;
        taken.retain(|(_, record)| !matches!(record.kind, SnapshotKind::Rollback { .. }));
        Some((taken, served.period))
    }

    /// The expiry oracle. `taken` lists all snapshots of the volume, oldest first.
    fn check_expiry(&self, taken: &[ListedSnapshot], record: &SnapshotRecord) {
        let name = &record.name;
        let Some((taken_ms, schedule)) = self.snapshots.schedules.taken.borrow().get(name).copied() else {
            return self.fail(format!("a schedule drops snapshot {name}, which no schedule took"));
        };
        let newer = taken.iter().skip_while(|(_, other)| other.name != *name).skip(1);
        let newer = newer.filter(|(_, other)| every(other) == Some(schedule.every_seconds)).count();
        if newer < schedule.keep as usize {
            self.fail(format!("a schedule drops snapshot {name}, and has {newer} newer ones: {schedule:?}"));
        }
        let age_ms = self.true_ms() - taken_ms;
        if age_ms < schedule.span_ms() {
            self.fail(format!("a schedule drops snapshot {name} early, after {age_ms} ms: {schedule:?}"));
        }
        if age_ms < schedule.protect_seconds * 1000 {
            self.fail(format!("a schedule drops snapshot {name}, which is protected: {schedule:?}"));
        }
    }

    /// The clocks of a running node.
    fn clocks(&self, node: usize) -> Option<Clocks> {
        let incarnation = self.incarnation(node)?.number;
        let steady = &self.snapshots.schedules.steady;
        let uptime_ms = self.true_ms();
        let unix_ms = self.unix_ms(node);
        let now = match steady[node].get() {
            Some((of, last)) if of == incarnation => last,
            // The node cannot know how long it was down.
            Some((_, last)) => SteadyTime { uptime_ms, ..last },
            None => SteadyTime { unix_ms, uptime_ms, began_ms: unix_ms },
        };
        let now = now.advanced(unix_ms, uptime_ms);
        steady[node].set(Some((incarnation, now)));
        Some(Clocks { unix_ms, steady_ms: now.unix_ms, uptime_ms })
    }

    /// A node's wall clock, which dates all snapshots that it takes.
    pub(super) fn unix_ms(&self, node: usize) -> u64 {
        BEGIN_MS + self.true_ms() + self.snapshots.schedules.ahead_ms[node].get()
    }

    fn true_ms(&self) -> u64 {
        self.clock.now().0 / 1000
    }
}

/// A volume in one service period.
struct Served<'a> {
    cluster: &'a Cluster,
    volume: VolumeId,
    node: usize,
    period: u64,
    /// Its snapshots, for the oracle.
    taken: RefCell<Vec<ListedSnapshot>>,
}

impl Served<'_> {
    /// Takes the snapshots that are due, and deletes those that the rotation lets expire.
    async fn follow(
        &self,
        schedules: &SnapshotSchedules,
        past: &mut ExpiryCutoff,
        now_ms: u64,
    ) -> Result<(), ()> {
        let mut taken = self.list().await?;
        let outcome = self.take(&rotation::due(schedules, &taken, now_ms)).await.map(|new| taken.extend(new));
        let expired = rotation::expired_snapshots(schedules, &taken, (past, self.clocks()?), |record| {
            self.time_for(record)
        });
        outcome.and(self.expire(expired).await)
    }

    fn clocks(&self) -> Result<Clocks, ()> {
        self.cluster.served(self.volume).filter(|served| served.period == self.period).ok_or(())?;
        self.cluster.clocks(self.node).ok_or(())
    }

    fn time_for(&self, record: &SnapshotRecord) -> u64 {
        self.cluster.snapshots.schedules.steady[self.node].get().unwrap().1.since(record.taken_unix_ms)
    }

    async fn list(&self) -> Result<Vec<ListedSnapshot>, ()> {
        let (taken, _) =
            self.cluster.listed(self.volume).await.filter(|listed| listed.1 == self.period).ok_or(())?;
        self.taken.replace(taken.clone());
        Ok(taken)
    }

    async fn take(&self, due: &[SnapshotSchedule]) -> Result<Vec<ListedSnapshot>, ()> {
        let (cluster, known) = (self.cluster, self.taken.borrow().len());
        for schedule in due {
            let (taken_unix_ms, mut made) = (self.clocks()?.unix_ms, None);
            let scheduled = |record: SnapshotRecord| {
                cluster
                    .snapshots
                    .schedules
                    .taken
                    .borrow_mut()
                    .insert(record.name.clone(), (cluster.true_ms(), *schedule));
                let kind = SnapshotKind::Schedule { every_seconds: schedule.every_seconds };
                let protected_until_unix_ms = schedule.protected_until_unix_ms(taken_unix_ms);
                made.insert(SnapshotRecord { taken_unix_ms, protected_until_unix_ms, kind, ..record }).clone()
            };
            let version = cluster.take_snapshot_as(self.volume, scheduled).await.ok_or(())?;
            self.taken.borrow_mut().push((version, made.unwrap()));
            cluster.count_event("snapshots taken by schedule");
        }
        Ok(self.taken.borrow()[known..].to_vec())
    }

    async fn expire(&self, expired: Vec<&ListedSnapshot>) -> Result<(), ()> {
        for (version, record) in expired {
            self.cluster.check_expiry(&self.taken.borrow(), record);
            if self
                .cluster
                .drop_snapshot_at(self.volume, *version, record.protected_until_unix_ms.unwrap_or(0))
                .await
            {
                self.cluster.count_event("snapshots expired by schedule");
                self.taken.borrow_mut().retain(|(other, _)| other != version);
            }
        }
        Ok(())
    }
}

/// The interval of the schedule that took the snapshot.
fn every(record: &SnapshotRecord) -> Option<u64> {
    match record.kind {
        SnapshotKind::Schedule { every_seconds } => Some(every_seconds),
        _ => None,
    }
}

/// Runs a volume's schedules until `is_ending`, while clocks jump.
pub(super) async fn run_workload(cluster: &Rc<Cluster>, volume: VolumeId, is_ending: &Cell<bool>) {
    for (every_seconds, keep, protect_seconds) in [(60, 3, 0), (120, 1, 300)] {
        cluster.add_schedule(volume, every_seconds, keep, protect_seconds);
    }
    while !is_ending.get() {
        let random = &cluster.random;
        cluster.clock.sleep(micros(random.below(10_000))).await;
        if random.below(8) == 0 {
            cluster.set_clock_ahead(random.index(2), [0, 0, 90_000, YEAR_MS][random.index(4)]);
        }
        cluster.follow_schedules(volume).await;
    }
}

/// Some day in the year 2027.
const BEGIN_MS: u64 = 1_800_000_000_000;
pub(in super::super) const YEAR_MS: u64 = 365 * 86_400_000;
