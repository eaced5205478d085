//! Shows this node's pool and disks, and replaces failing ones.

mod compression;
mod fast_tier;
mod performance;
pub(super) mod pool;

use std::path::PathBuf;
use std::sync::Arc;

use super::Refusal;
use super::core::Core;
use super::data_plane::DataPlane;
use super::disks::pool::scrub_message;
use crate::pool_watch::Forecast;
use gemel_base::sync::Mutex;
use gemel_message::{Message, message};
use gemel_model::conditions::replaced_by;
use gemel_node::disk_health::Health;
use gemel_node::engine::{DiskChange, DiskReport, DiskState, PoolReport, RebuildReport, Request};
use gemel_plan::disks::ChangedDisk;
use gemel_rpc::management as messages;
use gemel_rpc::text::encode;

/// This node's pool and its disks.
pub struct Disks {
    core: Arc<Core>,
    data_plane: Arc<DataPlane>,

    forecast: Mutex<Option<Forecast>>,
}

impl Disks {
    pub(super) fn new(core: &Arc<Core>, data_plane: &Arc<DataPlane>) -> Self {
        Self { core: core.clone(), data_plane: data_plane.clone(), forecast: Mutex::default() }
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

    /// Refuses disks that a migration still reads.
    pub(super) async fn check_not_source(&self, paths: Vec<PathBuf>) -> Result<(), Refusal> {
        let state = self.core.state();
        let checked = tokio::task::spawn_blocking(move || gemel_source::check_unused(&state, &paths)).await;
        checked.map_err(|error| Refusal::Broken(Message::plain(error)))?.map_err(Refusal::Impossible)
    }

    /// Has a spare replace a failing disk. If that `is_read`, it stays in service until the spare is complete. Returns whether the
    /// replacement has begun.
    pub(crate) async fn retire_disk(&self, disk: &DiskReport, reason: &Message, is_read: bool) -> bool {
        let _change_lock = self.core.change_lock().await;
        let DiskReport { id, path, .. } = disk;
        let why = message!("disk-retired-reason", reason);
        let change = DiskChange::Retire { disk: id.clone(), reason: why, is_read };
        let evidence = [("disk", id.clone()), ("path", path.clone()), ("detail", reason.to_string())];
        let retired = self.data_plane.ask(|reply| Request::ChangeDisks(change, false, reply)).await;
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

    /// The disk that a plan has changed, as it is now.
    pub async fn changed_disk(&self, changed: ChangedDisk) -> Result<messages::Disk, Refusal> {
        let pool = self.data_plane.report().await?.pool;
        let (listed, otherwise) = match changed {
            ChangedDisk::Out(disk) => {
                (pool.disks.iter().find(|listed| listed.id == disk.id && listed.slot.is_some()), *disk)
            }
            ChangedDisk::New { path, has_predecessor } => {
                let is_successor = |disk: &&DiskReport| has_predecessor && replaced_by(&pool, disk).is_some();
                let at_path = pool.disks.iter().find(|disk| std::path::Path::new(&disk.path) == path);
                // Only a former member that has found its slot taken is not listed.
                let (path, reason) = (path.display().to_string(), message!("disk-former-member-is-read"));
                let former = DiskReport { path, state: DiskState::Failed, reason, ..DiskReport::default() };
                (at_path.or_else(|| pool.disks.iter().find(is_successor)), former)
            }
        };
        Ok(self.disk_message(listed.unwrap_or(&otherwise)))
    }

    /// The pool's scrub. Does not wait for a hung data plane.
    pub async fn scrub(&self) -> Result<messages::Scrub, Refusal> {
        Ok(scrub_message(&self.core.node, &self.data_plane.current_report().await?.pool))
    }

    /// The protocol message for a disk.
    fn disk_message(&self, disk: &DiskReport) -> messages::Disk {
        let health = &disk.health;
        let state = match disk.state {
            DiskState::Ok if disk.failing().is_some() => messages::DiskState::Failing,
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
