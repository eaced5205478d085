//! The disks, spares and scrub of this node's pool. These plans need no quorum: they end in a [`PoolAction`].

use std::path::PathBuf;

use crate::volumes::mirrored;
use crate::{Plan, Planner, Refusal};
use gemel_base::units::BLOCK_SIZE;
use gemel_cluster::name::NodeName;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::migration::Phase;
use gemel_message::message;
use gemel_model::conditions::replaced_by;
use gemel_model::failure::Failure;
use gemel_model::impact::{Change, Purpose};
use gemel_model::space::copying_floor;
use gemel_node::engine::Upkeep;
use gemel_node::engine::{DiskChange, DiskReport, DiskState, ExpandRequest, PoolReport};
use gemel_rpc::management as messages;
use gemel_rpc::size::show;
use gemel_store_api::pool::RebuildPriority;

/// A change of what the pool itself records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PoolAction {
    Disks(DiskChange),
    Upkeep(Upkeep),
    /// Takes the disks in these slots out.
    Shrink(Vec<u8>),
    CancelShrink,
}

/// The disk that a call answers with.
pub enum ChangedDisk {
    /// One that is out of service. The pool may no longer list it.
    Out(Box<DiskReport>),
    /// The one at this path, or else the one that is replacing another if `has_predecessor`.
    New { path: PathBuf, has_predecessor: bool },
}

/// The call answers with the pool, or with its scrub.
pub struct ChangedPool;

impl Planner for messages::FailDiskRequest {
    const PURPOSE: Purpose = Purpose::REMOVES;
    type Outcome = ChangedDisk;

    fn plan(&self, plan: &mut Plan) -> Result<ChangedDisk, Refusal> {
        let pool = plan.report()?.pool.clone();
        let (found, disk) = (find(&pool, &self.disk)?, &self.disk);
        if replaced_by(&pool, found).is_some() {
            return cancel_replacement(plan, disk);
        }
        match found.state {
            DiskState::Failed | DiskState::Missing if self.force => {
                return Ok(ChangedDisk::Out(found.clone().into()));
            }
            DiskState::Failed | DiskState::Missing => {
                return Err(Refusal::Impossible(message!(
                    "disk-already-out-of-service",
                    disk,
                    reason = found.reason
                )));
            }
            _ => {}
        }
        if let Some(other) = failing_beside(&pool, found).filter(|_| !self.force) {
            let (other, path) = (other.slot.unwrap_or_default(), &other.path);
            return Err(Refusal::Impossible(message!("disk-fail-beside-failing-disk", disk, other, path)));
        }
        let effect = Change::Fail(vec![Failure::Disk(plan.node.name.clone(), found.id.clone())]);
        plan.change_pool(
            PoolAction::Disks(DiskChange::Fail { disk: found.id.clone(), force: self.force }),
            Some(effect),
        );
        plan.log("disk-failed-by-administrator", message!("disk-failed-on-request", disk = found.id))
            .is_warning = true;
        Ok(ChangedDisk::Out(DiskReport { state: DiskState::Failed, rebuild: None, ..found.clone() }.into()))
    }
}

impl Planner for messages::ReplaceDiskRequest {
    type Outcome = ChangedDisk;

    fn plan(&self, plan: &mut Plan) -> Result<ChangedDisk, Refusal> {
        let has_predecessor = !self.disk.is_empty();
        if self.path.is_empty() && has_predecessor {
            return cancel_replacement(plan, &self.disk);
        }
        let path = absolute(&self.path)?;
        plan.check_not_source(vec![path.clone()])?;
        let report = plan.report()?;
        let old = has_predecessor.then(|| find(&report.pool, &self.disk)).transpose()?;
        let change = DiskChange::Replace {
            disk: old.map(|old| old.id.clone()),
            path: path.clone(),
            force: self.force,
        };
        plan.change_pool(PoolAction::Disks(change), None);
        Ok(ChangedDisk::New { path, has_predecessor })
    }
}

impl Planner for messages::ChangeSpareRequest {
    type Outcome = ChangedPool;

    fn plan(&self, plan: &mut Plan) -> Result<ChangedPool, Refusal> {
        if self.keep {
            plan.check_not_source(vec![absolute(&self.path)?])?;
        }
        let change = DiskChange::Spare { path: absolute(&self.path)?, is_kept: self.keep };
        plan.change_pool(PoolAction::Disks(change), None);
        Ok(ChangedPool)
    }
}

impl Planner for messages::SetRebuildPriorityRequest {
    type Outcome = ChangedPool;

    fn plan(&self, plan: &mut Plan) -> Result<ChangedPool, Refusal> {
        let priority = match self.priority.as_str() {
            "low" => RebuildPriority::Low,
            "normal" => RebuildPriority::Normal,
            "high" => RebuildPriority::High,
            priority => return Err(Refusal::Invalid(message!("rebuild-priority-invalid", priority))),
        };
        plan.change_pool(
            PoolAction::Upkeep(Upkeep { rebuild_priority: Some(priority), ..Upkeep::default() }),
            None,
        );
        Ok(ChangedPool)
    }
}

impl Planner for messages::ControlScrubRequest {
    type Outcome = ChangedPool;

    fn plan(&self, plan: &mut Plan) -> Result<ChangedPool, Refusal> {
        let is_on = match self.action.as_str() {
            "start" => true,
            "stop" => false,
            action => return Err(Refusal::Invalid(message!("scrub-action-invalid", action))),
        };
        plan.change_pool(PoolAction::Upkeep(Upkeep { scrubs: Some(is_on), ..Upkeep::default() }), None);
        Ok(ChangedPool)
    }
}

impl Planner for messages::CompressPoolRequest {
    type Outcome = ChangedPool;

    fn plan(&self, plan: &mut Plan) -> Result<ChangedPool, Refusal> {
        if !plan.state().volumes().any(|record| record.is_compressed()) {
            return Err(Refusal::Impossible(message!("compression-not-chosen")));
        }
        plan.change_pool(PoolAction::Upkeep(Upkeep { compresses: true, ..Upkeep::default() }), None);
        Ok(ChangedPool)
    }
}

impl Planner for messages::ExpandPoolRequest {
    type Outcome = messages::PoolExpansion;

    fn plan(&self, plan: &mut Plan) -> Result<Self::Outcome, Refusal> {
        let paths = self.paths.iter().map(|path| absolute(path)).collect::<Result<Vec<_>, _>>()?;
        let peer = plan.other_pool()?;
        plan.check_not_source(paths.clone())?;
        let wanted = ExpandRequest { paths, is_fast: self.fast, force: self.force, is_dry_run: true };
        let expected = plan.expansion(wanted.clone(), self.parity)?;
        let expansion =
            plan.expand(ExpandRequest { is_dry_run: false, ..wanted }, self.parity)?.unwrap_or(expected);
        plan.act(None);
        if self.dry_run && self.paths.is_empty() {
            let report = plan.report()?;
            plan.warn(
                outgrown_spares(&report.pool.disks)
                    .map(|path| message!("pool-expansion-outgrows-spare", path)),
            );
        }
        let limiting = peer.filter(|pool| pool.limits(expansion.capacity_bytes.1)).unwrap_or_default();
        Ok(messages::PoolExpansion {
            node: plan.node.name.to_string(),
            dry_run: self.dry_run,
            disks_before: expansion.disks.0,
            disks_after: expansion.disks.1,
            fast_disks_before: expansion.fast_disks.0,
            fast_disks_after: expansion.fast_disks.1,
            capacity_before_bytes: expansion.capacity_bytes.0,
            capacity_after_bytes: expansion.capacity_bytes.1,
            fast_before_bytes: expansion.fast_bytes.0,
            fast_after_bytes: expansion.fast_bytes.1,
            restripe_bytes: expansion.restripe_bytes,
            unused_bytes: expansion.unused_bytes,
            moves_map: false,
            raises_format: false,
            parity_before: expansion.parity.0,
            parity_after: expansion.parity.1,
            limiting_node: limiting.node,
            limiting_capacity_bytes: limiting.capacity_bytes,
        })
    }
}

impl Planner for messages::ShrinkPoolRequest {
    type Outcome = messages::Plan;

    fn plan(&self, plan: &mut Plan) -> Result<Self::Outcome, Refusal> {
        let (slots, state, node) = (leaving_slots(plan, &self.disks)?, plan.state(), plan.node.name.clone());
        let (pool, after) = (plan.report()?.pool.clone(), plan.capacity_without(slots.clone())?);
        let disks = self.disks.iter().map(|disk| find(&pool, disk)).collect::<Result<Vec<_>, _>>()?;
        let paths = Vec::from_iter(disks.iter().map(|disk| disk.path.as_str())).join(", ");
        let (before, used) = (show(pool.capacity_bytes), show(pool.used_bytes));
        plan.note(message!("shrink-plan-disks", node, paths));
        plan.note(message!("shrink-plan-capacity", before, after = show(after), used));
        plan.note(message!("shrink-plan-work"));
        if disks.iter().any(|disk| disk.is_fast) {
            plan.note(message!("shrink-plan-fast-tier"));
        }
        let free_bytes = after.saturating_sub(pool.used_bytes + copying_floor(&state, after, 0));
        let uncopied_bytes = uncopied_bytes(&state, &node);
        if uncopied_bytes > free_bytes {
            plan.note(message!(
                "shrink-plan-migrations",
                uncopied = show(uncopied_bytes),
                free = show(free_bytes)
            ));
        }
        plan.log("pool-shrinking", message!("shrink-started", node, paths));
        plan.change_pool(PoolAction::Shrink(slots), Some(Change::Shrink(node, after)));
        Ok(Self::Outcome::default())
    }
}

/// The slots of the disks that a shrink names.
fn leaving_slots(plan: &mut Plan, disks: &[String]) -> Result<Vec<u8>, Refusal> {
    let (report, node) = (plan.report()?, &plan.node.name);
    if disks.is_empty() {
        return Err(Refusal::Invalid(message!("shrink-no-disks")));
    }
    if let Some(record) = mirrored(&plan.state()).find(|record| !record.in_sync.contains(node)) {
        return Err(Refusal::Impossible(message!("shrink-waits-for-resync", volume = record.name, node)));
    }
    disks.iter().filter_map(|disk| find(&report.pool, disk).map(|found| found.slot).transpose()).collect()
}

/// The member with this ID, path or slot.
///
/// # Errors
/// If there is none.
pub fn find<'a>(pool: &'a PoolReport, disk: &str) -> Result<&'a DiskReport, Refusal> {
    let is_it = |known: &&DiskReport| {
        let is_place = known.slot.is_some_and(|slot| slot.to_string() == disk);
        known.state != DiskState::Spare && (known.id == disk || known.path == disk || is_place)
    };
    pool.disks.iter().find(is_it).ok_or_else(|| Refusal::NotFound(message!("disk-not-in-pool", disk)))
}

/// A disk's path.
///
/// # Errors
/// If it is relative.
pub fn absolute(path: &str) -> Result<PathBuf, Refusal> {
    Some(PathBuf::from(path))
        .filter(|path| path.is_absolute())
        .ok_or_else(|| Refusal::Invalid(message!("disk-path-not-absolute", path)))
}

/// Ends the replacement in the slot of `disk`, which may be the old or the new one.
fn cancel_replacement(plan: &mut Plan, disk: &str) -> Result<ChangedDisk, Refusal> {
    let pool = plan.report()?.pool.clone();
    let slot = find(&pool, disk)?.slot;
    let mut in_slot = pool.disks.iter().filter(|new| new.slot == slot);
    let (old, new) = in_slot
        .find_map(|new| Some((replaced_by(&pool, new)?, new)))
        .ok_or_else(|| Refusal::Impossible(message!("disk-not-being-replaced", disk)))?;
    let change = DiskChange::Replace { disk: Some(new.id.clone()), path: PathBuf::new(), force: false };
    let reason = message!("disk-replacement-cancelled", old = old.path);
    plan.change_pool(PoolAction::Disks(change), None);
    plan.log("disk-replacement-cancelled", reason.clone());
    Ok(ChangedDisk::Out(DiskReport { state: DiskState::Failed, rebuild: None, reason, ..new.clone() }.into()))
}

/// Another failing disk of the same tier, if no parity would be left for its bad blocks without `disk`.
fn failing_beside<'a>(pool: &'a PoolReport, disk: &DiskReport) -> Option<&'a DiskReport> {
    let is_failing = |other: &&DiskReport| {
        (other.state, other.is_fast) == (DiskState::Ok, disk.is_fast)
            && other.id != disk.id
            && other.failing().is_some()
    };
    let failing = Vec::from_iter(pool.disks.iter().filter(is_failing));
    failing
        .first()
        .copied()
        .filter(|_| disk.state == DiskState::Ok && failing.len() >= pool.redundancy as usize)
}

/// The most that migrations have yet to write to a node's pool.
fn uncopied_bytes(state: &ControlState, node: &NodeName) -> u64 {
    let copying = state.migrations().filter(|(_, migration)| migration.phase == Phase::Copying);
    let blocks = copying
        .filter(|(record, _)| record.in_sync.contains(node))
        .map(|(record, migration)| migration.blocks().saturating_sub(migration.position(record, node).block));
    blocks.sum::<u64>() * BLOCK_SIZE as u64
}

/// The paths of the spares that are smaller than every member of their tier.
fn outgrown_spares(disks: &[DiskReport]) -> impl Iterator<Item = &str> {
    let is_outgrown = move |spare: &&DiskReport| {
        let members = disks.iter().filter(|disk| disk.slot.is_some() && disk.is_fast == spare.is_fast);
        spare.state == DiskState::Spare && members.map(|disk| disk.size_bytes).min() > Some(spare.size_bytes)
    };
    disks.iter().filter(is_outgrown).map(|spare| spare.path.as_str())
}

/// The disk that is being filled to replace a working one.
pub fn successor(pool: &PoolReport) -> Option<&DiskReport> {
    let has_working =
        |new: &&DiskReport| pool.disks.iter().any(|old| old.slot == new.slot && old.state == DiskState::Ok);
    pool.disks.iter().filter(|disk| disk.state == DiskState::Rebuilding).find(has_working)
}
