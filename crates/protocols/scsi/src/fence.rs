//! Fences a host's paths against each other (I26).
//!
//! A multipath host abandons a path whenever it likes, repeats its writes on another, and writes on. An abandoned write
//! may arrive any time later, and looks like a new one. So two rules hold for a write that overlaps another path's write
//! of the same host:
//! - It begins only if its own path was confirmed after that write began (the `probe` module). That write then preceded any
//!   abandonment. An abandoned path is never confirmed again, so its writes end with their session, or with BUSY.
//! - It begins only when that write has ended, so that neither overtakes the other on the way to the log.
//!
//! The serving node applies them to all paths, including the other node's. What it does not remember counts as
//! overlapping: the writes of the previous serving node, and the older ones of a host. A host that writes through one path
//! is never probed again. For a host that uses several, recent writes are remembered, and its paths are confirmed in the
//! background.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::pin::pin;
use std::rc::Rc;

use futures::future::{Either, select};

use super::cdb::Cdb;
use super::command::Failure;
use super::execution::Context;
use super::limits;
use super::logical_unit::LogicalUnit;
use super::medium::{Extent, addressed};
use super::mutant::{self, Mutant};
use super::operation::Kind;
use super::probe::{Generation, HostProbe, ProbeRequest};
use super::task_set::Task;
use gemel_volume::device::BlockDevice;

/// What a logical unit remembers of its hosts' writes.
#[derive(Default)]
pub(super) struct Fence {
    hosts: RefCell<BTreeMap<HostKey, HostWrites>>,
    /// Any host may have written any block until this generation.
    horizon: Cell<Generation>,
}

/// One session of a host, as a logical unit sees it.
pub(super) struct HostPath {
    pub(super) host: Cell<HostKey>,
    id: PathId,
    /// `None` if the host cannot be probed, as through a node of release 1.1. The path then counts as confirmed.
    pub(super) probe: Option<HostProbe>,
    /// Passes requests on, for a session on the other node.
    relay: Option<Box<dyn Fn(ProbeRequest)>>,
}

/// The hash of a host's name. Two hosts with one key would only be probed more often.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct HostKey(u64);

/// The first generation of a session.
type PathId = Generation;

/// A range of logical blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Blocks {
    start: u64,
    end: u64,
}

/// The blocks that a task writes, or waits to write.
#[derive(Clone, Copy, Debug)]
pub(super) struct Claim {
    host: HostKey,
    path: PathId,
    pub(super) blocks: Blocks,
    /// The newest overlapping write of another path.
    conflict: Generation,
    stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// It delays no other write, because its path may be dead.
    Unconfirmed,
    /// Its path has answered. Younger writes of other paths wait for it, so that it cannot starve.
    Queued,
    Writing,
}

/// What a write has to wait for.
enum Obstacle {
    /// A confirmation of its path after this generation.
    Probe(Generation),
    /// The end of another task.
    Overlap,
}

/// The writes of one host.
#[derive(Default)]
struct HostWrites {
    /// Oldest first.
    recent: VecDeque<Write>,
    /// The path and the generation of the newest write before those.
    older: (PathId, Generation),
    /// The newest of the older writes that another path has made.
    older_of_others: Generation,
    /// The path that asked last.
    last_path: Option<PathId>,
    /// How many more writes are remembered, unless another path asks.
    remembered: usize,
    /// Whether only the last path has claims.
    is_alone: bool,
}

struct Write {
    path: PathId,
    blocks: Blocks,
    generation: Generation,
}

impl<D: BlockDevice + 'static> LogicalUnit<D> {
    /// Waits until a command may write `blocks` of this unit. `task` is its task here, and holds them until it ends.
    pub(super) async fn claim(
        &self,
        context: &Context<'_>,
        (task, path): (&Task, &HostPath),
        blocks: Blocks,
    ) -> Result<(), Failure> {
        if self.try_claim(task, path, blocks) {
            return Ok(());
        }
        Box::pin(self.wait_for_claim(context, (task, path), blocks)).await // boxed: rare
    }

    /// Like [`Self::claim`], for a command of this unit.
    pub(super) async fn claim_own(&self, context: &Context<'_>, blocks: Blocks) -> Result<(), Failure> {
        match self.host_path(context.nexus()) {
            Some(path) => self.claim(context, (context.task, &path), blocks).await,
            None if mutant::is(Mutant::LostNexusIsServed) => Ok(()),
            None => Err(Failure::Aborted),
        }
    }

    /// Returns whether the task may write at once.
    pub(super) fn try_claim(&self, task: &Task, path: &HostPath, blocks: Blocks) -> bool {
        self.advance_claim(task, path, blocks).is_none()
    }

    async fn wait_for_claim(
        &self,
        context: &Context<'_>,
        (task, path): (&Task, &HostPath),
        blocks: Blocks,
    ) -> Result<(), Failure> {
        let claimed = pin!(async {
            while let Some(obstacle) = self.advance_claim(task, path, blocks) {
                match (obstacle, &path.probe) {
                    (Obstacle::Probe(generation), Some(probe)) => {
                        path.relay(probe.request_after(generation));
                        probe.confirmed_after(generation).await;
                        let claim = task.state().claim.get();
                        task.state().claim.set(claim.map(|claim| Claim { stage: Stage::Queued, ..claim }));
                    }
                    _ => self.tasks.changed().await,
                }
            }
        });
        let (own, other) = (pin!(context.task.stopped()), pin!(task.stopped()));
        // A command that has waited long elsewhere still gets the time for a probe.
        let timeout = self.time_left(context.task).max(self.services.node.answer_time() / 8);
        let given_up = select(select(own, other), self.services.runtime.sleep(timeout));
        // A stopped task must not begin, so that comes first.
        match select(given_up, claimed).await {
            Either::Right(_) => Ok(()),
            Either::Left((Either::Left(_), _)) => context.check_aborted().and(Err(Failure::NotServing)),
            Either::Left((Either::Right(_), _)) => {
                path.probe.iter().for_each(HostProbe::give_up);
                Err(Failure::NotServing)
            }
        }
    }

    /// Records the task's write as begun, unless there is an obstacle.
    fn advance_claim(&self, task: &Task, path: &HostPath, blocks: Blocks) -> Option<Obstacle> {
        let (slot, confirmed) = (&task.state().claim, path.confirmed());
        let mut hosts = self.fence.hosts.borrow_mut();
        if hosts.len() > limits::FENCED_HOSTS {
            hosts.clear();
            self.fence.horizon.set(Generation::current());
        }
        let writes = hosts.entry(path.host.get()).or_default();
        writes.note_path(path.id);
        let mut claim = match slot.get() {
            Some(Claim { stage: Stage::Writing, .. }) => return None,
            Some(claim) => claim,
            None => {
                let conflict = writes.newest_conflict(path, blocks);
                Claim { host: path.host.get(), path: path.id, blocks, conflict, stage: Stage::Unconfirmed }
            }
        };
        let horizon = (!mutant::is(Mutant::FenceEndsWithFailover)).then(|| self.fence.horizon.get());
        let conflict = claim.conflict.max(horizon.unwrap_or_default());
        let obstacle = if conflict >= confirmed && !mutant::is(Mutant::PathsNotFenced) {
            Some(Obstacle::Probe(conflict))
        } else if !writes.is_alone && self.meets_other_paths(task, &claim, &mut writes.is_alone) {
            claim.stage = Stage::Queued;
            Some(Obstacle::Overlap)
        } else {
            claim.stage = Stage::Writing;
            writes.record(Write { path: path.id, blocks, generation: Generation::current() });
            None
        };
        slot.set(Some(claim));
        obstacle
    }

    /// Whether a write must wait for another path's. If not, it becomes the newest conflict of those that wait.
    fn meets_other_paths(&self, task: &Task, claim: &Claim, is_alone: &mut bool) -> bool {
        let tasks = self.tasks.states();
        let others = tasks.iter().filter_map(|other| Some((other, other.claim.get()?)));
        let others = others.filter(|(_, other)| other.host == claim.host && other.path != claim.path);
        *is_alone = others.clone().next().is_none();
        let overlapping = others.filter(|(_, other)| other.blocks.overlap(claim.blocks));
        let must_wait = overlapping.clone().any(|(other, Claim { stage, .. })| match stage {
            Stage::Unconfirmed => false,
            Stage::Queued => other.sequence < task.state().sequence,
            Stage::Writing => !mutant::is(Mutant::PathsNotFenced) && !mutant::is(Mutant::WritesOvertake),
        });
        for (other, waiting) in overlapping.filter(|_| !must_wait) {
            other.claim.set(Some(Claim { conflict: Generation::current(), ..waiting }));
        }
        must_wait
    }
}

impl Fence {
    /// Forgets all writes, because others may have been made elsewhere or under other names.
    pub(super) fn reset(&self) {
        self.hosts.take();
        self.horizon.set(Generation::current());
    }

    /// Frees the memory of a host's recent writes, because it has lost a path.
    pub(super) fn path_lost(&self, path: &HostPath) {
        if let Some(writes) = self.hosts.borrow_mut().get_mut(&path.host.get()) {
            writes.forget_recent();
        }
    }
}

impl HostPath {
    pub(super) fn new(
        host: HostKey,
        probe: Option<HostProbe>,
        relay: Option<Box<dyn Fn(ProbeRequest)>>,
    ) -> Rc<Self> {
        let id = probe.as_ref().map_or_else(Generation::begin, HostProbe::session);
        Rc::new(Self { host: Cell::new(host), id, probe, relay })
    }

    fn confirmed(&self) -> Generation {
        self.probe.as_ref().map_or(Generation(u64::MAX), HostProbe::confirmed)
    }

    fn confirm_in_background(&self) {
        let idle = self.probe.as_ref().filter(|probe| probe.pending().is_none());
        self.relay(idle.map(|probe| probe.request(false)));
    }

    fn relay(&self, request: Option<ProbeRequest>) {
        if let Some((relay, request)) = self.relay.as_ref().zip(request) {
            relay(request);
        }
    }
}

impl HostKey {
    pub(super) fn of(name: &str) -> Self {
        let mut hasher = DefaultHasher::new();
        name.hash(&mut hasher);
        Self(hasher.finish())
    }
}

impl Blocks {
    pub(super) const ALL: Self = Self { start: 0, end: u64::MAX - 1 };
    /// Stands for the persistent reservations, which a late command must not change either.
    const RESERVATIONS: Self = Self { start: u64::MAX - 1, end: u64::MAX };

    /// What a command writes, if its CDB tells. The other commands claim their blocks once they have read their parameters.
    pub(super) fn written_by(kind: Kind, cdb: &Cdb) -> Option<Self> {
        match kind {
            Kind::Write | Kind::WriteAndVerify | Kind::WriteSame | Kind::OrWrite => {
                Some(addressed(cdb).into())
            }
            Kind::CompareAndWrite => Some(Extent { address: cdb.u64(2), count: cdb.byte(13).into() }.into()),
            Kind::Sanitize => Some(Self::ALL),
            Kind::PersistentReserveOut => Some(Self::RESERVATIONS),
            _ => None,
        }
    }

    /// The smallest range that has all of `extents`.
    pub(super) fn around(extents: impl IntoIterator<Item = Extent>) -> Self {
        let join = |all: Self, one: Self| Self { start: all.start.min(one.start), end: all.end.max(one.end) };
        extents.into_iter().map(Self::from).fold(Self { start: u64::MAX, end: 0 }, join)
    }

    pub(super) fn overlap(self, other: Self) -> bool {
        self.start < other.end && other.start < self.end
    }
}

impl From<Extent> for Blocks {
    fn from(Extent { address, count }: Extent) -> Self {
        Self { start: address, end: address.saturating_add(count) }
    }
}

impl HostWrites {
    fn note_path(&mut self, path: PathId) {
        let last = self.last_path.replace(path);
        if last != Some(path) {
            self.is_alone = false;
            self.remembered = if last.is_some() { limits::RECENT_WRITES } else { 0 };
        }
    }

    /// The generation of the newest write of another path that may overlap `blocks`, or one before the path's confirmation.
    fn newest_conflict(&self, path: &HostPath, blocks: Blocks) -> Generation {
        let older = if self.older.0 == path.id { self.older_of_others } else { self.older.1 };
        if self.recent.is_empty() {
            return older;
        }
        let confirmed = path.confirmed();
        let unconfirmed =
            self.recent.range(self.recent.partition_point(|write| write.generation < confirmed)..);
        if unconfirmed.len() >= limits::RECENT_WRITES / 4 {
            path.confirm_in_background();
        }
        let conflict = unconfirmed.rev().find(|write| write.blocks.overlap(blocks) && write.path != path.id);
        conflict.map_or(older, |write| write.generation)
    }

    fn record(&mut self, write: Write) {
        if self.remembered == 0 {
            return self.forget(&write);
        }
        if self.recent.len() == limits::RECENT_WRITES
            && let Some(oldest) = self.recent.pop_front()
        {
            self.forget(&oldest);
        }
        self.recent.push_back(write);
        self.remembered -= 1;
        if self.remembered == 0 {
            self.forget_recent();
        }
    }

    fn forget_recent(&mut self) {
        std::mem::take(&mut self.recent).iter().for_each(|write| self.forget(write));
    }

    /// Keeps only the path and the generation of the oldest write.
    fn forget(&mut self, write: &Write) {
        if self.older.0 != write.path {
            self.older_of_others = self.older.1;
        }
        self.older = (write.path, write.generation);
    }
}

#[cfg(test)]
pub(super) mod tests;
