//! Commands for disks, spares and the pool scrub, and the alerts about failing disks.

mod compression;
mod expansion;
mod performance;
pub(super) mod pool;
mod shrink;

use std::path::PathBuf;
use std::sync::Arc;

use super::Refusal;
use super::core::{Core, find};
use super::data_plane::DataPlane;
use super::disks::pool::scrub_message;
use crate::disk_health::{Health, HealthByPath};
use crate::pool_watch::Forecast;
use gemel_base::sync::Mutex;
use gemel_message::{Message, message};
use gemel_model::conditions::replaced_by;
use gemel_model::conditions::troubles::Trouble;
use gemel_model::failure::Failure;
use gemel_model::impact::Change;
use gemel_node::engine::{
    DiskChange, DiskReport, DiskState, EngineReport, PoolReport, RebuildReport, Request,
};
use gemel_rpc::management as messages;
use gemel_rpc::text::encode;
use gemel_store_api::pool::RebuildPriority;

/// This node's pool and its disks.
pub struct Disks {
    core: Arc<Core>,
    data_plane: Arc<DataPlane>,
    /// What the devices last reported.
    disk_health: Mutex<HealthByPath>,
    forecast: Mutex<Option<Forecast>>,
}

impl Disks {
    pub(super) fn new(core: &Arc<Core>, data_plane: &Arc<DataPlane>) -> Self {
        Self {
            core: core.clone(),
            data_plane: data_plane.clone(),
            disk_health: Mutex::default(),
            forecast: Mutex::default(),
        }
    }

    /// The node's disks. If the data plane hangs, returns their last known state: callers use this list to find the
    /// node that owns a disk, and would attribute an omitted disk to the other node.
    pub async fn look_at_disks(&self) -> Result<Vec<messages::Disk>, Refusal> {
        let report = self.data_plane.report_in_time().await?;
        if report.is_silent && report.pool.disks.is_empty() {
            return Err(Refusal::Silent(self.core.not_responding_message()));
        }
        let mut disks: Vec<_> = report.pool.disks.iter().map(|disk| self.disk_message(disk)).collect();
        for disk in disks.iter_mut().filter(|disk| report.is_silent && disk.reason.is_empty()) {
            (disk.reason, disk.reason_text) = encode(&self.core.not_responding_message());
        }
        Ok(disks)
    }

    /// Takes a disk out of service. For a disk that is to replace a working one, that cancels the replacement.
    pub async fn fail_disk(&self, request: messages::FailDiskRequest) -> Result<messages::Disk, Refusal> {
        let _change_lock = self.core.change_lock().await;
        let before = self.data_plane.report().await?;
        let disk = find(&before, &request.disk)?;
        let id = &disk.id;
        if replaced_by(&before.pool, disk).is_some() {
            return self.cancel_replacement(&before, &request.disk).await;
        }
        if matches!(disk.state, DiskState::Failed | DiskState::Missing) {
            let already = message!("disk-already-out-of-service", disk = request.disk, reason = disk.reason);
            return if request.force {
                Ok(self.disk_message(disk))
            } else {
                Err(Refusal::Impossible(already))
            };
        }
        if let Some(other) = self.failing_beside(&before.pool, disk).filter(|_| !request.force) {
            let (disk, other, path) = (request.disk, other.slot.unwrap_or_default(), &other.path);
            return Err(Refusal::Impossible(message!("disk-fail-beside-failing-disk", disk, other, path)));
        }
        let change = DiskChange::Fail { disk: id.clone(), force: request.force };
        self.check_in_dry_run(&change).await?;
        self.core.approve(Change::Fail(vec![Failure::Disk(self.core.node.clone(), id.clone())])).await?;
        self.data_plane.ask(|reply| Request::ChangeDisks(change, reply)).await?;
        self.core.events.log_warning(
            "disk-failed-by-administrator",
            message!("disk-failed-on-request", disk = id),
            &[],
        );
        // A spare may already have taken the slot, and the pool no longer lists the failed disk.
        let failed = DiskReport { state: DiskState::Failed, rebuild: None, ..disk.clone() };
        let after = self.data_plane.report().await?;
        Ok(self.disk_message(find(&after, id).unwrap_or(&failed)))
    }

    /// Ends the replacement in the slot of `disk`, which may be the old or the new one. Returns the new one.
    async fn cancel_replacement(&self, report: &EngineReport, disk: &str) -> Result<messages::Disk, Refusal> {
        let (pool, slot) = (&report.pool, find(report, disk)?.slot);
        let mut in_slot = pool.disks.iter().filter(|new| new.slot == slot);
        let (old, new) = in_slot
            .find_map(|new| Some((replaced_by(pool, new)?, new)))
            .ok_or_else(|| Refusal::Impossible(message!("disk-not-being-replaced", disk)))?;
        let change = DiskChange::Replace { disk: Some(new.id.clone()), path: PathBuf::new(), force: false };
        self.data_plane.ask(|reply| Request::ChangeDisks(change, reply)).await?;
        let reason = message!("disk-replacement-cancelled", old = old.path);
        self.core.events.log_info("disk-replacement-cancelled", reason.clone(), &[]);
        Ok(self.disk_message(&DiskReport { state: DiskState::Failed, rebuild: None, reason, ..new.clone() }))
    }

    /// Another failing disk of the same tier, if no parity would be left for its bad blocks without `disk`.
    fn failing_beside<'a>(&self, pool: &'a PoolReport, disk: &DiskReport) -> Option<&'a DiskReport> {
        let is_failing = |other: &&DiskReport| {
            (other.state, other.is_fast) == (DiskState::Ok, disk.is_fast)
                && other.id != disk.id
                && matches!(self.health_of(other), Some(Health::Failing(_)))
        };
        let failing = Vec::from_iter(pool.disks.iter().filter(is_failing));
        failing
            .first()
            .copied()
            .filter(|_| disk.state == DiskState::Ok && failing.len() >= pool.redundancy as usize)
    }

    /// A real change is checked while it is made.
    async fn check_in_dry_run(&self, change: &DiskChange) -> Result<(), Refusal> {
        if gemel_rpc::intent::is_dry_run() {
            self.data_plane.ask(|reply| Request::CheckDisks(change.clone(), reply)).await?;
        }
        Ok(())
    }

    /// Refuses disks that a migration still reads.
    async fn check_not_source(&self, paths: Vec<PathBuf>) -> Result<(), Refusal> {
        let state = self.core.state();
        let checked = tokio::task::spawn_blocking(move || gemel_source::check_unused(&state, &paths)).await;
        checked.map_err(|error| Refusal::Broken(Message::plain(error)))?.map_err(Refusal::Impossible)
    }

    /// The disks in use that are failing, or whose health is unknown.
    pub(super) fn troubles(&self, pool: &PoolReport) -> Vec<Trouble> {
        let failing = pool.disks.iter().filter_map(|disk| match self.health_of(disk)? {
            Health::Failing(detail) => Some(Trouble::DiskFailing(disk.id.clone(), detail)),
            _ => None,
        });
        // Notices are listed without a report of the pool.
        let known = self.disk_health.lock().clone();
        let unknown = known.into_iter().filter_map(|(path, health)| match health {
            Health::Unknown(cause) => Some((path, cause)),
            _ => None,
        });
        let (paths, causes): (Vec<_>, Vec<_>) = unknown.unzip();
        failing
            .chain(causes.into_iter().next().map(|cause| Trouble::DiskHealthUnknown(paths, cause)))
            .collect()
    }

    /// Has a spare replace a failing disk. If that `is_read`, it stays in service until the spare is complete. Returns whether the
    /// replacement has begun.
    pub(crate) async fn retire_disk(&self, disk: &DiskReport, reason: &Message, is_read: bool) -> bool {
        let _change_lock = self.core.change_lock().await;
        let DiskReport { id, path, .. } = disk;
        let why = message!("disk-retired-reason", reason);
        let change = DiskChange::Retire { disk: id.clone(), reason: why, is_read };
        let evidence = [("disk", id.clone()), ("path", path.clone()), ("detail", reason.to_string())];
        let retired = self.data_plane.ask(|reply| Request::ChangeDisks(change, reply)).await;
        match &retired {
            Ok(()) => self.core.events.log_warning(
                "disk-retired",
                message!("failing-disk-retired", disk = id, path, node = self.core.node, reason),
                &evidence,
            ),
            Err(error) => self.core.events.log_warning(
                "disk-not-retired",
                message!("failing-disk-not-retired", disk = id, path, node = self.core.node, reason, error),
                &evidence,
            ),
        }
        retired.is_ok()
    }

    /// Replaces a disk, either one that is out of service or a working one that is to be removed.
    pub async fn replace_disk(
        &self,
        request: messages::ReplaceDiskRequest,
    ) -> Result<messages::Disk, Refusal> {
        let _change_lock = self.core.change_lock().await;
        if request.path.is_empty() && !request.disk.is_empty() {
            return self.cancel_replacement(&*self.data_plane.report().await?, &request.disk).await;
        }
        let path = absolute(&request.path)?;
        let mut old = None;
        self.check_not_source(vec![path.clone()]).await?;
        if !request.disk.is_empty() {
            let before = self.data_plane.report().await?;
            old = Some(find(&before, &request.disk)?.id.clone());
        }
        let change = DiskChange::Replace { disk: old, path: path.clone(), force: request.force };
        self.check_in_dry_run(&change).await?;
        self.data_plane.ask(|reply| Request::ChangeDisks(change, reply)).await?;
        let report = self.data_plane.report().await?;
        // Only a former member that has found its slot taken is not listed.
        let reason = message!("disk-former-member-is-read");
        let former = DiskReport {
            path: request.path.clone(),
            state: DiskState::Failed,
            reason,
            ..DiskReport::default()
        };
        let is_it = |disk: &&DiskReport| std::path::Path::new(&disk.path) == path;
        let successor = || {
            report
                .pool
                .disks
                .iter()
                .find(|disk| !request.disk.is_empty() && replaced_by(&report.pool, disk).is_some())
        };
        Ok(self.disk_message(report.pool.disks.iter().find(is_it).or_else(successor).unwrap_or(&former)))
    }

    /// Adds or removes a spare.
    pub async fn change_spare(
        &self,
        request: messages::ChangeSpareRequest,
    ) -> Result<messages::Pool, Refusal> {
        let path = absolute(&request.path)?;
        if request.keep {
            self.check_not_source(vec![path.clone()]).await?;
        }
        let change = if request.keep { DiskChange::AddSpare(path) } else { DiskChange::RemoveSpare(path) };
        self.check_in_dry_run(&change).await?;
        self.data_plane.ask(|reply| Request::ChangeDisks(change, reply)).await?;
        self.pool().await
    }

    pub async fn set_rebuild_priority(
        &self,
        request: messages::SetRebuildPriorityRequest,
    ) -> Result<messages::Pool, Refusal> {
        let priority = match request.priority.as_str() {
            "low" => RebuildPriority::Low,
            "normal" => RebuildPriority::Normal,
            "high" => RebuildPriority::High,
            priority => return Err(Refusal::Invalid(message!("rebuild-priority-invalid", priority))),
        };
        self.data_plane.ask(|reply| Request::ChangeDisks(DiskChange::SetPriority(priority), reply)).await?;
        self.pool().await
    }

    /// Starts or stops a scrub, and returns its status.
    pub async fn control_scrub(
        &self,
        request: messages::ControlScrubRequest,
    ) -> Result<messages::Scrub, Refusal> {
        let change = match request.action.as_str() {
            "start" => Some(DiskChange::StartScrub),
            "stop" => Some(DiskChange::StopScrub),
            "status" => None,
            action => return Err(Refusal::Invalid(message!("scrub-action-invalid", action))),
        };
        let report = match change {
            Some(change) => {
                self.data_plane.ask(|reply| Request::ChangeDisks(change, reply)).await?;
                self.data_plane.report().await?
            }
            None => self.data_plane.current_report().await?,
        };
        Ok(scrub_message(&self.core.node, &report.pool))
    }

    /// The protocol message for a disk.
    fn disk_message(&self, disk: &DiskReport) -> messages::Disk {
        let health = self.health_of(disk);
        let is_failing = matches!(health, Some(Health::Failing(_)));
        let state = match disk.state {
            DiskState::Ok if is_failing => messages::DiskState::Failing,
            DiskState::Ok => messages::DiskState::Ok,
            DiskState::Failed => messages::DiskState::Failed,
            DiskState::Missing => messages::DiskState::Missing,
            DiskState::Rebuilding => messages::DiskState::Rebuilding,
            DiskState::Spare => messages::DiskState::Spare,
        };
        let [read_errors, write_errors, checksum_errors] = disk.errors;
        let is_leaving = disk.slot.is_some_and(|slot| self.data_plane.outlook().leaving.contains(&slot));
        let reasons =
            is_leaving.then(|| message!("disk-is-leaving")).into_iter().chain([disk.reason.clone()]);
        let (reason, reason_text) = encode(&if is_leaving {
            Message::clauses(reasons.filter(|reason| !reason.is_empty()))
        } else {
            disk.reason.clone()
        });
        let (health_detail, health_detail_text) =
            encode(&health.as_ref().map(Health::detail).unwrap_or_default());
        messages::Disk {
            id: disk.id.clone(),
            path: disk.path.clone(),
            state: state.into(),
            size_bytes: disk.size_bytes,
            encrypted: disk.is_encrypted,
            node: self.core.node.to_string(),
            reason,
            reason_text,
            read_errors,
            write_errors,
            checksum_errors,
            slot: disk.slot.map(u32::from),
            rebuild: disk.rebuild.map(rebuild_message),
            health: health.as_ref().map_or_else(String::new, |health| health.name().to_owned()),
            health_detail,
            health_detail_text,
            tier: match disk.state {
                DiskState::Spare => "",
                _ if disk.is_fast => "fast",
                _ => "capacity",
            }
            .to_owned(),
            needed: Some(self.data_plane.outlook().needed_disks.contains(&disk.id)),
        }
    }

    /// The health that a disk last reported, unless it is failed or missing.
    fn health_of(&self, disk: &DiskReport) -> Option<Health> {
        let known = self.disk_health.lock();
        let is_out = matches!(disk.state, DiskState::Failed | DiskState::Missing);
        known.get(&disk.path).filter(|_| !is_out).cloned()
    }

    /// Stores the health that the pool's devices report.
    pub(crate) fn set_disk_health(&self, health: HealthByPath) {
        *self.disk_health.lock() = health;
    }
}

/// Whether a disk was to replace a working one, and has failed. The pool lacks nothing then.
pub(crate) fn is_failed_successor(pool: &PoolReport, disk: &DiskReport) -> bool {
    disk.state != DiskState::Rebuilding && replaced_by(pool, disk).is_some()
}

/// The protocol message for the progress of a rebuild or a restripe.
fn rebuild_message(rebuild: RebuildReport) -> messages::Rebuild {
    messages::Rebuild {
        total_bytes: rebuild.total_bytes,
        done_bytes: rebuild.done_bytes,
        bytes_per_second: rebuild.bytes_per_second,
        remaining_seconds: rebuild.remaining.map(|remaining| remaining.as_secs()),
    }
}

fn absolute(path: &str) -> Result<PathBuf, Refusal> {
    let path = PathBuf::from(path);
    if path.is_absolute() {
        return Ok(path);
    }
    Err(Refusal::Invalid(message!("disk-path-not-absolute", path = path.display())))
}
