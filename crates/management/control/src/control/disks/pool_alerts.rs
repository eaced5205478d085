//! The alerts about a node's pool and its disks.

use crate::control::attention::Kind;
use crate::control::core::mirrored;
use gemel_cluster::name::NodeName;
use gemel_cluster::state::ControlState;
use gemel_message::{Message, message};
use gemel_node::engine::{DiskReport, DiskState, PoolReport};
use gemel_rpc::management::{self as messages, Severity};
use gemel_rpc::time::show_duration;
use gemel_store_api::space::Headroom;

/// Alerts about the pool and its disks, most severe first. `next_failure` says what the next disk failure would do.
pub(crate) fn pool_alerts(
    state: &ControlState,
    node: &NodeName,
    (pool, next_failure): (&PoolReport, &Message),
    is_rebuild_stalled: bool,
) -> Vec<messages::Attention> {
    let item = |kind: Kind, severity: Severity, about: &str, message: Message, action: Message| {
        messages::Attention { node: node.to_string(), ..kind.item(severity, about, message, action) }
    };
    let mut items = Vec::new();
    if pool.offline {
        let action = match state.nodes().count() > 1 {
            true => message!("action-restore-or-recreate-pool", node),
            false => message!("action-restore-pool", node),
        };
        items.push(item(
            Kind::PoolOffline,
            Severity::Error,
            "",
            message!("status-pool-offline", node),
            action,
        ));
    }
    items.extend(pool.disks.iter().filter_map(|disk| {
        let (severity, message, action) = match super::replaced_by(pool, disk) {
            Some(old) => describe_replacement(node, old, disk),
            None => describe_disk_problem(node, disk, next_failure)?,
        };
        let action = if is_rebuild_stalled { message!("action-see-stalled-rebuild") } else { action };
        Some(item(Kind::DiskOutOfService, severity, &disk.id, message, action))
    }));
    items.extend(pool.disks.iter().filter_map(|disk| {
        let (id, path, duration) = (&disk.id, &disk.path, show_duration(disk.silence?.as_secs()));
        let message = message!("status-disk-slow", disk = id, path, node, duration);
        Some(item(Kind::DiskSlow, Severity::Warning, id, message, message!("action-check-slow-disk")))
    }));
    if let Some((percent, severity)) = passed_threshold(state, pool.used_bytes, pool.capacity_bytes) {
        let (message, action) = describe_full_pool(state, node, pool, percent);
        items.push(item(Kind::PoolFilling, severity, "", message, action));
    }
    items.sort_by_key(|item| std::cmp::Reverse(item.severity));
    items
}

/// The highest usage threshold that has been reached, and its severity.
pub(super) fn passed_threshold(
    state: &ControlState,
    used_bytes: u64,
    capacity_bytes: u64,
) -> Option<(u8, Severity)> {
    let (warning, error) = state.settings().space_thresholds_percent();
    let is_passed = |(percent, _): &(u8, Severity)| {
        capacity_bytes > 0
            && u128::from(used_bytes) * 100 >= u128::from(capacity_bytes) * u128::from(*percent)
    };
    [(error, Severity::Error), (warning, Severity::Warning)].into_iter().find(is_passed)
}

/// The message and action for a pool that is filling up or full.
fn describe_full_pool(
    state: &ControlState,
    node: &NodeName,
    pool: &PoolReport,
    percent: u8,
) -> (Message, Message) {
    let free_bytes = pool.capacity_bytes.saturating_sub(pool.used_bytes);
    if !(Headroom { capacity_bytes: pool.capacity_bytes, free_bytes }).is_nearly_full() {
        return (message!("status-pool-filling", node, percent), message!("action-free-space-soon"));
    }
    let is_behind = mirrored(state).any(|record| !record.in_sync.contains(node));
    let message = match state.nodes().count() > 1 {
        true if is_behind && !state.has_resync_reserve() => {
            message!("status-pool-full-without-reserve", node)
        }
        true => message!("status-pool-full-in-pair", node),
        false => message!("status-pool-full", node),
    };
    (message, message!("action-free-space-now"))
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
