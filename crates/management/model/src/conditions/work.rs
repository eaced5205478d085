//! The conditions of recoveries and other long work that make no progress.

use std::time::Duration;

use gemel_base::units::Version;
use gemel_cluster::name::NodeName;
use gemel_message::{Message, message};
use gemel_node::engine::EngineReport;
use gemel_node::internal_requests::PoolOutlook;
use gemel_rpc::management::{Attention, Severity};
use gemel_rpc::time::show_duration;

use super::NodeView;
use crate::attention::Kind;

/// The recoveries that have made no progress for too long.
#[derive(Default)]
pub struct Stalls {
    /// The other node is reachable, and the mirror connection to it stays down.
    pub is_mirror_down: bool,
    /// For how long the other node's resync has.
    pub resync: Option<Duration>,
    /// For how long a disk's rebuild has.
    pub rebuild: Option<Duration>,
}

/// Identifies one piece of work.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Work {
    /// The volume, its epoch and the marker.
    Rollback(String, u32, Version),
    /// The clone.
    Detach(String),
    /// The volume.
    Import(String),
    /// The bytes to rewrite, and whether only the map and the checkpoint are left.
    Restripe(u64, bool),
    /// When it started.
    Scrub(Option<u64>),
}

impl NodeView<'_> {
    pub(super) fn stall_alerts(&self) -> Vec<Attention> {
        let (Self { node, report, .. }, stalls) = (*self, &self.observed.stalls);
        let link = self.reachable_peer().zip(self.mirror_failure()).map(|(peer, reason)| {
            let message = message!("status-mirror-connection-down", node, peer, reason);
            let action = message!("action-check-mirror-network", node, peer);
            Kind::LinkLost.item(Severity::Warning, &format!("{peer}/mirror"), message, action)
        });
        let stalled = |about: &str, message: Message| {
            Kind::RecoveryStalled.item(
                Severity::Error,
                about,
                message,
                message!("action-unblock-recovery", node),
            )
        };
        let resync = self.reachable_peer().zip(stalls.resync).map(|(peer, time)| {
            let of_replica =
                || report.volumes.iter().find_map(|volume| volume.part.as_ref()?.replica_trouble.clone());
            let cause = self.mirror_failure().or_else(of_replica).or_else(|| disk_trouble(report));
            let cause = cause.unwrap_or_else(|| message!("stall-peer-slow", node = peer));
            let duration = show_duration(time.as_secs());
            stalled(peer.as_str(), message!("status-resync-stalled", node = peer, duration, cause))
        });
        let rebuild = stalls.rebuild.map(|time| {
            let (duration, cause) = (show_duration(time.as_secs()), cause_in_pool(report, self.outlook));
            stalled("", message!("status-rebuild-stalled", node, duration, cause))
        });
        [link, resync, rebuild].into_iter().flatten().collect()
    }

    /// Why the mirror connection to the other node stays down.
    pub(super) fn mirror_failure(&self) -> Option<Message> {
        let mirror = self.report.mirror.as_ref().filter(|_| self.observed.stalls.is_mirror_down)?;
        mirror.address.is_none().then(|| mirror.reason.clone())
    }
}

impl Work {
    /// How long it may make no progress.
    #[must_use]
    pub fn limit(&self) -> Duration {
        match self {
            Self::Rollback(..) | Self::Detach(_) | Self::Restripe(_, false) => STALL,
            // A client sends nothing while it reads zeros, and a scrub may search the map for one segment.
            Self::Import(_) | Self::Scrub(_) => STALL * 5,
            // The map is rewritten without a measure of progress, and its size follows the data.
            Self::Restripe(bytes, true) => STALL * 10 * (1 + (bytes >> 40) as u32),
        }
    }

    /// The alert's subject, the name of the work, and what to do.
    pub(super) fn describe(&self, node: &NodeName) -> (String, Message, Message) {
        let fix = message!("action-unblock-work", node);
        match self {
            Self::Rollback(volume, ..) => (
                format!("{volume}/rollback"),
                message!("work-rollback", volume),
                message!("action-unblock-rollback"),
            ),
            Self::Detach(volume) => (
                format!("{volume}/detach"),
                message!("work-detach", volume),
                message!("action-unblock-detach", volume),
            ),
            Self::Import(volume) => (
                format!("{volume}/import"),
                message!("work-import", volume),
                message!("action-unblock-import"),
            ),
            Self::Restripe(..) => ("restripe".to_owned(), message!("work-restripe", node), fix),
            Self::Scrub(_) => ("scrub".to_owned(), message!("work-scrub", node), fix),
        }
    }
}

/// The most likely reason why work in a pool makes no progress.
#[must_use]
pub fn cause_in_pool(report: &EngineReport, outlook: &PoolOutlook) -> Message {
    match disk_trouble(report) {
        Some(trouble) => trouble,
        None if report.pool.map_damage.is_some() || !outlook.damaged_maps.is_empty() => {
            message!("stall-map-unreadable")
        }
        None => message!("stall-no-space-or-unreadable"),
    }
}

/// A disk that does not respond.
#[must_use]
pub fn disk_trouble(report: &EngineReport) -> Option<Message> {
    let silent = report.pool.disks.iter().find(|disk| disk.silence.is_some());
    silent.map(|disk| message!("stall-disk-not-responding", path = disk.path))
}

/// A resync or rebuild that makes no progress for this long raises an alert.
pub const STALL: Duration = Duration::from_secs(60);
