//! The conditions of a node's disks.

use gemel_cluster::name::NodeName;
use gemel_message::{Message, message};
use gemel_node::disk_health::Health;
use gemel_node::engine::{DiskReport, DiskState, PoolReport};
use gemel_rpc::management::{Attention, Severity};
use gemel_rpc::time::show_duration;
use std::time::Duration;

use crate::attention::Kind;
use crate::facts::Facts;

impl Facts {
    pub(super) fn disk_alerts(&self) -> Vec<Attention> {
        let (node, pool) = (&self.node, &self.own.report.pool);
        let out_of_service = pool.disks.iter().filter_map(|disk| {
            let (severity, message, action) = match replaced_by(pool, disk) {
                Some(old) => describe_replacement(node, old, disk),
                None => describe_disk_problem(node, disk, &self.own.report.outlook.next_failure)?,
            };
            let action = if self.is_leaving(disk) {
                message!("no-action-disk-leaving", node)
            } else if self.is_stalled(gemel_jobs::JobKind::Rebuild) {
                message!("action-see-stalled-rebuild")
            } else {
                action
            };
            Some(Kind::DiskOutOfService.item(severity, &disk.id, message, action))
        });
        let slow = pool.disks.iter().filter_map(|disk| {
            let (id, path, duration) = (&disk.id, &disk.path, show_duration(disk.silence?.as_secs()));
            let message = message!("status-disk-slow", disk = id, path, node, duration);
            Some(Kind::DiskSlow.item(Severity::Warning, id, message, message!("action-check-slow-disk")))
        });
        let failing = pool.disks.iter().filter_map(|disk| self.failing_disk(disk));
        let recent = self.own.lost_writes.iter().filter(|(_, (_, age))| *age < LOST_WRITES_TIME);
        let caches = recent.map(|(node, (message, _))| {
            Kind::DiskCacheLost.item(
                Severity::Warning,
                node,
                message.clone(),
                message!("action-check-disk-cache", node),
            )
        });
        let lasting = self
            .own
            .lost_spares
            .iter()
            .filter(|(_, lasted)| *lasted >= SPARE_GRACE)
            .flat_map(|(paths, _)| paths);
        let spares = lasting.filter(|path| self.own.report.outlook.lost_spares.contains(path)).map(|path| {
            let action = message!("action-replace-failing-spare", path, node);
            Kind::SpareUnusable.item(
                Severity::Warning,
                path,
                message!("status-spare-lost", path, node),
                action,
            )
        });
        out_of_service
            .chain(slow)
            .chain(self.unencrypted_disks())
            .chain(spares)
            .chain(caches)
            .chain(failing)
            .collect()
    }

    fn failing_disk(&self, disk: &DiskReport) -> Option<Attention> {
        let (pool, id) = (&self.own.report.pool, &disk.id);
        let detail = disk.failing()?;
        let is_being_replaced = pool.disks.iter().any(|new| {
            new.state == DiskState::Rebuilding && replaced_by(pool, new).is_some_and(|old| old.id == disk.id)
        });
        let has_spare =
            disk.state == DiskState::Ok && self.own.report.outlook.disks_with_spare.contains(&disk.id);
        let spare = pool
            .disks
            .iter()
            .find(|spare| has_spare && (spare.state, spare.is_fast) == (DiskState::Spare, disk.is_fast));
        let action = match (disk.state, spare) {
            (DiskState::Spare, _) => {
                message!("action-replace-failing-spare", path = disk.path, node = self.node)
            }
            _ if self.is_leaving(disk) => self
                .advice_if_paused(gemel_jobs::JobKind::Shrink)
                .unwrap_or_else(|| message!("no-action-disk-leaving", node = self.node)),
            _ if is_being_replaced => message!("no-action-replacement"),
            (_, Some(spare)) => message!("action-replace-disk-with-spare", disk = id, spare = spare.path),
            _ if self.own.report.outlook.needed_disks.contains(&disk.id) => {
                message!("action-keep-needed-disk")
            }
            _ => message!("action-fail-and-replace-disk", disk = id),
        };
        let message = message!("status-disk-failing", disk = id, path = disk.path, node = self.node, detail);
        Some(Kind::DiskFailing.item(Severity::Warning, id, message, action))
    }

    /// Only a notice, because a virtual disk never has health data.
    pub(super) fn unknown_health(&self) -> Option<Attention> {
        let unknown = self.own.report.pool.disks.iter().filter_map(|disk| match &disk.health {
            Some(Health::Unknown(cause)) => Some((disk.path.as_str(), cause)),
            _ => None,
        });
        let (node, (paths, causes)): (_, (Vec<_>, Vec<_>)) = (&self.node, unknown.unzip());
        let message =
            message!("status-disk-health-unknown", node, disks = paths.join(", "), cause = causes.first()?);
        Some(self.own(Kind::DiskHealthUnknown.item(
            Severity::Info,
            node.as_str(),
            message,
            message!("action-enable-disk-health", node),
        )))
    }

    fn is_leaving(&self, disk: &DiskReport) -> bool {
        disk.slot.is_some_and(|slot| self.own.report.outlook.leaving.contains(&slot))
    }

    fn unencrypted_disks(&self) -> Option<Attention> {
        let is_plain = |disk: &&DiskReport| {
            !disk.is_encrypted && !matches!(disk.state, DiskState::Failed | DiskState::Missing)
        };
        let plain =
            Vec::from_iter(self.own.report.pool.disks.iter().filter(is_plain).map(|disk| &*disk.path));
        (self.own.report.pool.is_to_be_encrypted && !plain.is_empty()).then(|| {
            let message = message!("status-disks-unencrypted", node = self.node, disks = plain.join(", "));
            Kind::DiskNotEncrypted.item(Severity::Info, "", message, message!("action-encrypt-disks"))
        })
    }
}

/// The working disk that `disk` is to replace, or was until it failed. It has the same slot, and is listed first.
pub fn replaced_by<'a>(pool: &'a PoolReport, disk: &DiskReport) -> Option<&'a DiskReport> {
    pool.disks.iter().find(|old| disk.slot.is_some() && old.slot == disk.slot).filter(|old| old.id != disk.id)
}

/// The severity, message and action for a disk that is to replace the working disk `old`.
fn describe_replacement(node: &NodeName, old: &DiskReport, new: &DiskReport) -> (Severity, Message, Message) {
    let (disk, old) = (old.slot.unwrap_or_default(), &old.path);
    if new.state != DiskState::Rebuilding {
        let message = message!("status-replacement-failed", old, node, reason = new.reason);
        return (Severity::Warning, message, message!("action-repeat-replacement", disk, node));
    }
    let percent = new.rebuild.map_or(0, |rebuild| rebuild.done_bytes * 100 / rebuild.total_bytes.max(1));
    let message = message!("status-disk-being-replaced", old, new = new.path, node, percent);
    (Severity::Warning, message, message!("no-action-replacement"))
}

/// The severity, message and action for a disk that is out of service or being rebuilt.
fn describe_disk_problem(
    node: &NodeName,
    disk: &DiskReport,
    next: &Message,
) -> Option<(Severity, Message, Message)> {
    let name = if disk.path.is_empty() { disk.id.clone() } else { format!("{} ({})", disk.id, disk.path) };
    match disk.state {
        DiskState::Ok | DiskState::Spare => None,
        DiskState::Rebuilding => {
            let progress = disk
                .rebuild
                .map(|rebuild| (rebuild.done_bytes * 100 / rebuild.total_bytes.max(1), rebuild.remaining));
            let message = match progress {
                None => message!("status-disk-rebuilding", disk = name, node, next),
                Some((percent, None)) => {
                    message!("status-disk-rebuilding-progress", disk = name, node, percent, next)
                }
                Some((percent, Some(left))) => {
                    let left = show_duration(left.as_secs());
                    message!("status-disk-rebuilding-estimate", disk = name, node, percent, left, next)
                }
            };
            Some((Severity::Warning, message, message!("no-action-rebuild")))
        }
        DiskState::Failed | DiskState::Missing => {
            let message = message!("status-disk-out", disk = name, node, reason = disk.reason, next);
            Some((Severity::Warning, message, message!("action-replace-disk", disk = disk.id)))
        }
    }
}

/// Nothing shows when a disk's cache has been repaired.
const LOST_WRITES_TIME: Duration = Duration::from_hours(24);
/// A spare is off the list while it is tested, and while it joins the pool.
const SPARE_GRACE: Duration = Duration::from_secs(3);
