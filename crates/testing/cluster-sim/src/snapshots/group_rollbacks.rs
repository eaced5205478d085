//! Rolls both volumes back together during faults.
//!
//! A rollback that ends as done counts as a write to every sector of both volumes, and any other as none. So the sectors'
//! histories show a group that is half rolled back, or rolled back again after its hosts have resumed.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use futures::future::{Either, select};

use super::{KnownSnapshot, REQUEST_TIMEOUT, RolledBack, State};
use crate::oracle::Operation;
use crate::room::DataPlane;
use crate::{Cluster, VOLUMES, micros, name};
use gemel_base::runtime::Runtime;
use gemel_base::units::VolumeId;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::group::{Ending, GroupCommand, Phase, RollbackPlan};
use gemel_jobs::Wait;
use gemel_jobs::group_rollback::{GroupMember, PhaseResults};
use gemel_message::Message;
use gemel_pair::group_rollback::carry_out_phase;
use gemel_store_api::StoreError;
use gemel_volume::SnapshotError;

/// The targets of the rollbacks that have not ended, by number. That is also the time of the request.
pub(super) type Requests = BTreeMap<u64, Vec<Rc<KnownSnapshot>>>;

/// Runs until `is_ending` and no rollback is left, so one that never ends fails the run.
pub(super) async fn run_workload(cluster: Rc<Cluster>, is_ending: Rc<Cell<bool>>) {
    loop {
        cluster.clock.sleep(micros(cluster.random.below(20_000))).await;
        let running = cluster.newest_state.borrow().group_rollbacks().keys().next().copied();
        let command = match running {
            None if is_ending.get() => return,
            _ if !cluster.has_faults.get() || cluster.random.below(5) > 0 => None,
            Some(id) => Some(GroupCommand::Cancel(id, Message::plain("timed out"))),
            None => cluster.plan_group_rollback().await,
        };
        if let Some((command, incarnation)) = command.zip(cluster.incarnation(cluster.random.index(2))) {
            cluster.on_node(incarnation.index, incarnation.clone().propose(command.into_command())).await;
        }
    }
}

impl Cluster {
    /// Chooses a snapshot of each volume, and reads all of it.
    async fn plan_group_rollback(&self) -> Option<GroupCommand> {
        let (mut chosen, mut targets) = (Vec::new(), BTreeMap::new());
        for volume in VOLUMES {
            let there = self.snapshots.of(volume, State::There);
            let known = there.get(self.random.index(there.len().max(1)))?;
            for blocks in self.used() {
                self.read_snapshot(known, blocks).await.then_some(())?;
            }
            targets.insert(volume, known.version.get()?);
            chosen.push(known.clone());
        }
        let (id, target_name) = (self.oracle.tick(), chosen[0].name.clone());
        self.snapshots.group_rollbacks.borrow_mut().insert(id, chosen);
        Some(GroupCommand::Begin(
            id,
            RollbackPlan { targets, target_name, undo_name: undo_name(id), discard: false },
        ))
    }

    /// Adds the rollbacks that have just ended to the histories.
    pub(crate) fn record_group_endings(&self, state: &ControlState) {
        self.snapshots.group_rollbacks.borrow_mut().retain(|id, targets| {
            match state.ending_of(*id) {
                None => return true,
                Some(Ending::Done) => {
                    self.count_event("group rollbacks");
                    targets.iter().for_each(|target| self.record_member(*id, target));
                }
                Some(Ending::Cancelled(_)) => self.count_event("group rollbacks cancelled"),
                Some(Ending::Abandoned) => self.fail(format!("group rollback {id} was abandoned")),
            }
            false
        });
    }

    fn record_member(&self, asked: u64, target: &KnownSnapshot) {
        let (volume, acknowledged) = (target.volume, Cell::new(Some(self.oracle.tick())));
        let (period, shown) = (self.oracle.period(volume), target.seen.borrow().clone());
        let rolled_back = RolledBack { volume, asked, period, acknowledged: acknowledged.clone(), shown };
        self.snapshots.rollbacks.borrow_mut().push(Rc::new(rolled_back));
        self.snapshots.known.borrow_mut().push(Rc::new(KnownSnapshot {
            volume,
            name: undo_name(asked),
            asked,
            period,
            acknowledged,
            state: Cell::new(State::InDoubt),
            is_cloned: Cell::default(),
            under_way: Cell::default(),
            ended_requests: Cell::default(),
            asked_in: Cell::default(),
            version: Cell::default(),
            seen: RefCell::default(),
        }));
    }

    /// No write may reach a volume between the commit of its group's rollback and the end.
    pub(crate) fn check_group_is_whole(&self, operation: &Operation) {
        let state = self.newest_state.borrow();
        let rollback = state.group_rollback_of(operation.volume);
        if rollback.is_some_and(|id| state.group_rollbacks()[&id].phase == Phase::Committed) {
            self.fail(format!("a command reaches a group that is half rolled back: {operation:?}"));
        }
    }
}

impl DataPlane {
    pub(crate) fn follow_group_rollbacks(&self, state: &ControlState) {
        self.suspending.replace((!state.group_rollbacks().is_empty()).then(|| state.clone()));
        self.suspend_units();
    }

    pub(crate) fn suspend_units(&self) {
        for (volume, lun) in &*self.luns.borrow() {
            let rollback =
                self.suspending.borrow().as_ref().and_then(|state| state.group_rollback_of(*volume));
            lun.unit.set_suspended(rollback.is_some());
        }
    }

    async fn advance_member(&self, volume: VolumeId, due: (u64, Phase)) -> Option<Result<u32, Wait>> {
        let state = self.suspending.borrow().clone()?;
        let (rollback, node) = (
            state.group_rollbacks().get(&due.0).filter(|rollback| rollback.phase == due.1)?,
            self.incarnation().index,
        );
        rollback.due_on(&state, &name(node)).any(|record| record.id == volume).then_some(())?;
        let (unit, served) =
            (self.unit(volume)?, self.cluster.served(volume).filter(|served| served.node == node)?);
        let step = carry_out_phase(&state, &served.volume, self.cluster.unix_ms(node));
        Some(unit.while_suspended(step).await?.map_err(|error| match error {
            SnapshotError::Closed | SnapshotError::Store(StoreError::Offline) => Wait::default(),
            error => Message::plain(error).into(),
        }))
    }
}

impl GroupMember for DataPlane {
    async fn carry_out(&self, id: u64) -> Result<Option<PhaseResults>, Message> {
        let phase =
            self.suspending.borrow().as_ref().and_then(|state| Some(state.group_rollbacks().get(&id)?.phase));
        let (Some(phase), mut results) = (phase, Vec::new()) else { return Ok(None) };
        for volume in VOLUMES {
            let (step, timeout) =
                (self.advance_member(volume, (id, phase)), self.incarnation().world.sleep(REQUEST_TIMEOUT));
            if let Either::Left((Some(result), _)) = select(Box::pin(step), timeout).await {
                results.push((volume, result));
            }
        }
        Ok(Some((phase, results)))
    }

    fn rolled_back(&self, _: &RollbackPlan, _: String) {}
}

fn undo_name(id: u64) -> String {
    format!("undo{id}")
}
