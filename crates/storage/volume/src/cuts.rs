//! Cuts: the recovery points that all volumes take together, so that any of them can be restored to one instant.
//!
//! A node numbers its cuts, and knows a number for the other node too ([`CutClock`], a vector clock). A point records the cut
//! that took it. It also records the *horizon* of the point before it: for each node, a cut that was taken before the volume
//! acknowledged any write which that point lacks. [`super::recovery_line`] chooses consistent points from this.
//!
//! A node cuts all its volumes in one step of its thread. The leading node then *holds* them until the other node has taken its
//! cut: a volume that is written meanwhile acknowledges nothing more. So each cut is within the horizon of the other. A late or
//! lost answer, a skipped volume or a failover only leaves a horizon lower: nothing ever has to be taken back.

use std::cell::{Cell, OnceCell};
use std::rc::{Rc, Weak};
use std::time::Duration;

use futures::FutureExt;

use super::gate::Gate;
use super::range_lock::LockMode;
use super::recovery_line::{Candidate, CutNumbers, newest_of};
use super::{Freeze, SnapshotError, Volume};
use gemel_base::codec::{Reader, Writer};
use gemel_base::units::{BlockAddress, Version, VolumeId};
use gemel_store_api::{RecoveryPointTimes, SnapshotEntry, SnapshotStore, StoreError, recovery_point_of};

/// The newest cuts that a node knows to have been taken.
#[derive(Debug)]
pub struct CutClock {
    node: usize,
    known: Cell<CutNumbers>,
}

impl CutClock {
    /// The clock of the first or the second node.
    pub fn new(is_second: bool) -> Rc<Self> {
        Rc::new(Self { node: is_second.into(), known: Cell::default() })
    }

    /// What to tell the other node.
    pub fn known(&self) -> CutNumbers {
        self.known.get()
    }

    /// Records that these cuts have been taken.
    pub fn learn(&self, cuts: CutNumbers) {
        self.known.set(newest_of(self.known(), cuts));
    }

    /// Takes a cut of volumes that have joined this clock, each with whether a recovery point is due for it. Those
    /// are held until the result is dropped.
    pub fn cut<S: SnapshotStore + 'static>(
        self: &Rc<Self>,
        volumes: Vec<(Volume<S>, bool)>,
        now_unix_ms: u64,
    ) -> Cut<S> {
        self.tick(now_unix_ms);
        let member = |(volume, is_due): (Volume<S>, bool)| {
            let point = volume.take_part(is_due.then_some(now_unix_ms)).filter(|_| is_due)?;
            let freeze = Rc::new(OnceCell::new());
            volume.shared.cuts.hold.set(Rc::downgrade(&freeze));
            Some((volume, point, freeze))
        };
        Cut { clock: self.clone(), members: volumes.into_iter().filter_map(member).collect() }
    }

    /// Numbers follow the time, so that they also grow across a restart.
    fn tick(&self, now_unix_ms: u64) {
        let mut known = self.known();
        known[self.node] = now_unix_ms.max(known[self.node].saturating_add(1));
        self.known.set(known);
    }
}

/// A cut whose volumes are held.
#[must_use = "dropping it lets the volumes go on"]
pub struct Cut<S: SnapshotStore> {
    clock: Rc<CutClock>,
    members: Vec<(Volume<S>, Version, Rc<OnceCell<Freeze>>)>,
}

impl<S: SnapshotStore + 'static> Cut<S> {
    /// The volumes that were due, and now have a point that shows them.
    pub fn volumes(&self) -> impl Iterator<Item = &Volume<S>> {
        self.members.iter().map(|(volume, ..)| volume)
    }

    /// Lets the other volumes go on. The answer still counts for those that are not written before it arrives.
    pub fn hold_only(&self, is_held: impl Fn(VolumeId) -> bool) {
        for volume in self.volumes().filter(|volume| !is_held(volume.id())) {
            volume.shared.cuts.hold.set(Weak::new());
        }
    }

    /// Ends the cut with the answer of the other node.
    pub fn confirm(self, theirs: CutNumbers) {
        self.clock.learn(theirs);
        for (volume, point, freeze) in &self.members {
            let is_unchanged = volume.shared.last_change.get().sequence <= point.sequence;
            if (is_unchanged || freeze.get().is_some())
                && volume.shared.cuts.current.get().0 == point.sequence
            {
                volume.shared.cuts.note_current(*point);
            }
        }
    }
}

impl<S: SnapshotStore + 'static> Volume<S> {
    /// From now on, recovery points record their order. Releases before control state format 22 cannot read such points.
    pub fn join_cuts(&self, clock: &Rc<CutClock>) {
        if self.shared.cuts.has_joined() {
            return;
        }
        // The list needs a lease, as does the first point. The next call tries again.
        let Ok(mut points) = self.ordered_points() else { return };
        self.shared.cuts.clock.get_or_init(|| clock.clone());
        match points.pop() {
            Some((.., Some(order))) => {
                let mut known = order.horizon;
                known[order.node] = order.cut;
                clock.learn(known);
            }
            Some((.., None)) => self.shared.cuts.lacks_order.set(true),
            None => {}
        }
    }

    /// Makes a recovery point due if the last one is among the origins of clones. Only those outlast a closed window, so the next
    /// primary takes a window without any other point for closed.
    pub fn outlast_clones(&self, cloned: &[Version]) {
        let last = self.shared.last_point.get().filter(|last| cloned.contains(&last.version));
        if let Some(last) = last.filter(|last| !self.needs_new_point(Some(*last))) {
            self.shared.last_change.set(Version { sequence: last.version.sequence + 1, ..last.version });
        }
    }

    /// Up to `count` recovery points that end with `newest`, oldest first. Gaps and points without an order are left out.
    ///
    /// # Errors
    /// If the volume is closed, or the store fails.
    pub async fn candidates(&self, newest: Version, count: usize) -> Result<Vec<Candidate>, SnapshotError> {
        let _operation = self.shared.gate.enter().ok_or(SnapshotError::Closed)?;
        self.recover_horizon().await?;
        let (points, current) = (self.ordered_points()?, self.shared.cuts.current.get());
        let end = points.partition_point(|(version, ..)| *version <= newest);
        let (mut candidates, mut horizon) = (Vec::new(), CutNumbers::default());
        for index in (end.saturating_sub(count)..points.len().min(end + MAX_REOPENINGS)).rev() {
            let (version, times, order) = points[index];
            horizon = match points.get(index + 1) {
                _ if times.begins_gap() => CutNumbers::default(),
                Some((.., Some(next))) if next.previous == version.sequence => next.horizon,
                // The horizon was lost with the primary, but that of an equal point holds.
                Some((later, _, Some(Order { previous: 0, .. })))
                    if self.are_equal(version, *later).await =>
                {
                    horizon
                }
                _ if current.0 == version.sequence => current.1,
                _ => CutNumbers::default(),
            };
            if let Some(Order { node, cut, .. }) = order.filter(|_| index < end && !times.begins_gap()) {
                candidates.push(Candidate {
                    version,
                    taken_unix_ms: times.taken_unix_ms,
                    node,
                    cut,
                    horizon,
                });
            }
        }
        candidates.reverse();
        Ok(candidates)
    }

    /// Begins the gap of a rollback now, which makes the horizon of the last point durable.
    pub(super) async fn save_horizon(&self, now_unix_ms: u64, lock: impl Sized + 'static) {
        let last = self
            .shared
            .last_point
            .get()
            .filter(|_| self.shared.cuts.has_joined() && !self.shared.is_window_closed.get())
            // An earlier rollback has begun the gap, and allows no point.
            .filter(|_| matches!(self.rollback(), Ok(None)));
        let gap = last.map(|last| RecoveryPointTimes {
            kept_since_unix_ms: u64::MAX,
            ..self.next_times(Some(last), now_unix_ms)
        });
        // The rollback matters more than the horizon.
        let _ = self.record_gap(gap, lock).await;
    }

    /// Returns the point that shows the volume now, if it has or can take one without waiting. This never opens a window.
    fn take_part(&self, due_unix_ms: Option<u64>) -> Option<Version> {
        let shared = &self.shared;
        let _operation = shared.gate.enter()?;
        let last = shared
            .last_point
            .get()
            .filter(|_| !shared.is_window_closed.get() && !shared.cuts.is_unsettled.get())?;
        let lock = shared.snapshot_lock.acquire(0..1, LockMode::Shared).now_or_never()?;
        if self.is_rolled_back().ok()? {
            return None;
        }
        if !self.needs_new_point(Some(last)) && !shared.cuts.lacks_order.get() {
            shared.cuts.note_current(last.version);
            return Some(last.version);
        }
        let times = self.next_times(Some(last), due_unix_ms?);
        let durable = self.append_point(times, times.kept_since_unix_ms, lock);
        shared.services.runtime.spawn(Box::pin(durable.map(drop)));
        shared.cuts.lacks_order.set(false);
        Some(self.latest_version())
    }

    /// Gives the last point of a volume that has just been opened a horizon, if nothing was written since that point.
    async fn recover_horizon(&self) -> Result<(), StoreError> {
        let cuts = &self.shared.cuts;
        let is_unknown = || cuts.current.get().0 == 0 && matches!(self.rollback(), Ok(None));
        if let Some(known) = cuts.clock.get().map(|clock| clock.known())
            && is_unknown()
            && let Some((last, ..)) = self.ordered_points()?.pop()
            && self.are_equal(last, Version::GREATEST).await
            && is_unknown()
        {
            cuts.current.set((last.sequence, known));
        }
        Ok(())
    }

    fn ordered_points(&self) -> Result<Vec<(Version, RecoveryPointTimes, Option<Order>)>, StoreError> {
        let point = |entry: &SnapshotEntry| {
            Some((entry.version, recovery_point_of(&entry.record)?, Order::decode(&entry.record)))
        };
        Ok(self.shared.services.store.snapshots(self.shared.id)?.iter().filter_map(point).collect())
    }

    /// Whether nothing was written between two points.
    pub(super) async fn are_equal(&self, older: Version, newer: Version) -> bool {
        let (store, id) = (&self.shared.services.store, self.shared.id);
        let mut next = Some(BlockAddress(0));
        while let Some(from) = next {
            match store.changed_between(id, older, newer, from, 1).await {
                Ok(changes) if changes.runs.is_empty() => next = changes.next,
                _ => return false,
            }
        }
        store.check_changes(id, older, 0..u64::MAX).is_ok()
    }
}

/// An open volume's part in the cuts.
#[derive(Default)]
pub(super) struct Membership {
    clock: OnceCell<Rc<CutClock>>,
    /// The sequence number of the newest point, or zero, and its horizon so far.
    pub(super) current: Cell<(u64, CutNumbers)>,
    /// Where the next write puts its freeze, while a cut holds the volume.
    hold: Cell<Weak<OnceCell<Freeze>>>,
    /// The last point is in flight, or has failed or timed out. Cuts skip the volume until it has taken one on its own.
    pub(super) is_unsettled: Cell<bool>,
    /// The last point is from an earlier release, so even an idle volume needs a new one.
    lacks_order: Cell<bool>,
}

impl Membership {
    pub(super) fn has_joined(&self) -> bool {
        self.clock.get().is_some()
    }

    /// Freezes a held volume at its first write. Until then, hosts can see nothing that its point lacks.
    pub(super) fn note_write(&self, gate: &Rc<Gate>) {
        if let Some(freeze) = self.hold.take().upgrade() {
            freeze.get_or_init(|| gate.freeze());
        }
    }

    /// Begins a cut of this volume alone.
    pub(super) fn tick(&self, now_unix_ms: u64) {
        if let Some(clock) = self.clock.get() {
            clock.tick(now_unix_ms);
        }
    }

    /// Records that no write which `point` lacks has been acknowledged so far.
    pub(super) fn note_current(&self, point: Version) {
        if let Some(clock) = self.clock.get() {
            self.current.set((point.sequence, clock.known()));
        }
    }

    /// What follows the timestamps in the record of a point that is taken now.
    pub(super) fn order_of_next(&self) -> Vec<u8> {
        let Some(clock) = self.clock.get() else { return Vec::new() };
        let (previous, horizon) = self.current.get();
        Order { node: clock.node, cut: clock.known()[clock.node], previous, horizon }.encode()
    }
}

/// The order that a point's record states.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Order {
    node: usize,
    cut: u64,
    /// The sequence number of the point that `horizon` belongs to. Zero in the first point after the volume was opened.
    previous: u64,
    horizon: CutNumbers,
}

impl Order {
    fn encode(self) -> Vec<u8> {
        let mut bytes = vec![self.node as u8];
        for number in [self.cut, self.previous, self.horizon[0], self.horizon[1]] {
            bytes.put_u64(number);
        }
        bytes
    }

    fn decode(record: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(record.get(TIMES_BYTES..)?);
        let node = reader.u8().ok().filter(|node| *node < 2)?.into();
        let mut number = || reader.u64().ok();
        Some(Self { node, cut: number()?, previous: number()?, horizon: [number()?, number()?] })
    }
}

/// How long a cut may hold its volumes.
pub const MAX_HOLD: Duration = Duration::from_millis(50);
/// The format byte and the two timestamps.
const TIMES_BYTES: usize = 17;
/// How many later points are searched for the horizon of an idle volume. Each reopening adds one.
const MAX_REOPENINGS: usize = 64;
