//! The conditions of whole nodes: a hung data plane, maintenance, and differences that matter after a failover.
//!
//! Settings are changed on one node after the other, so most differences raise a warning only if they last.

use std::time::Duration;

use gemel_cluster::name::NodeName;
use gemel_cluster::state::volume::Redundancy;
use gemel_message::{Message, message};
use gemel_node::config::shared;
use gemel_rpc::management::{Attention, Health, Pool, Severity, Status};
use gemel_rpc::size::show as show_size;
use gemel_rpc::time::show_duration;

use crate::attention::Kind;
use crate::facts::Facts;

impl Facts {
    pub(super) fn node_alerts(&self) -> Vec<Attention> {
        let in_maintenance = self.state.nodes().filter(|(_, node)| node.is_in_maintenance);
        self.hung_data_plane()
            .into_iter()
            .chain(in_maintenance.map(|(node, _)| self.maintenance(node)))
            .collect()
    }

    pub(super) fn difference_alerts(&self) -> Vec<Attention> {
        let settings = self
            .own
            .differing_settings
            .iter()
            .filter_map(|(key, (message, lasted))| difference_alert(key, message, *lasted));
        let links = self
            .own
            .single_links
            .iter()
            .filter_map(|(link, lasted)| remote_alert(link.each_ref().map(String::as_str), *lasted));
        settings.chain(links).collect()
    }

    /// During shutdown, the data plane is not expected to respond.
    fn hung_data_plane(&self) -> Option<Attention> {
        (self.own.report.is_silent && !self.own.is_stopping).then(|| {
            let node = &self.node;
            let message = match self.reachable_peer() {
                Some(_) => message!("status-data-service-hung-with-peer", node),
                None => message!("status-data-service-hung", node),
            };
            let action = message!("action-restart-data-service", node);
            self.own(Kind::DataServiceSilent.item(Severity::Error, "", message, action))
        })
    }

    fn maintenance(&self, node: &NodeName) -> Attention {
        let mut mirrored =
            self.state.volumes_in_use().filter(|record| record.redundancy == Redundancy::Mirrored);
        let message = match self.own.stop_warnings.get(node).filter(|warning| !warning.is_empty()) {
            // For example, when the other node is down.
            _ if mirrored.any(|record| record.primary == *node) => {
                message!("status-maintenance-still-serving", node)
            }
            None => message!("status-maintenance", node),
            Some(warning) => message!("status-maintenance-still-needed", node, warning),
        };
        Kind::Maintenance.item(
            Severity::Info,
            node.as_str(),
            message,
            message!("action-end-maintenance", node),
        )
    }
}

/// The message that a node's data plane is not responding.
pub fn not_responding(node: &NodeName) -> Message {
    message!("data-service-not-responding", node)
}

/// Adds the alert that a node is up, but has not sent its part of the status. What is unknown is not ok.
pub fn note_silence(status: &mut Status, node: &NodeName) {
    let (message, action) = (message!("status-node-silent", node), message!("action-ask-silent-node", node));
    let alert = Kind::DataServiceSilent.item(Severity::Warning, "", message, action);
    status.attention.push(Attention { node: node.to_string(), ..alert });
    if status.health() == Health::Ok {
        status.set_health(Health::Degraded);
    }
}

/// The notices of what the pool `lesser` lacks in comparison with `other`.
pub fn pool_differences(lesser: &Pool, other: &Pool) -> Vec<Attention> {
    let (node, size, is_smaller) = (
        &lesser.node,
        show_size(lesser.capacity_bytes),
        lesser.parity == other.parity && (1..other.capacity_bytes / 10 * 9).contains(&lesser.capacity_bytes),
    );
    let has_less_parity = matches!((lesser.parity, other.parity), (Some(0 | 1), Some(2)));
    let lacks_fast_tier =
        lesser.capacity_bytes > 0 && lesser.fast_tier.is_none() && other.fast_tier.is_some();
    let is_slower = (lesser.hard_disks, other.hard_disks) == (Some(true), Some(false));
    let (other, expand) = (&other.node, || message!("action-match-pools", node));
    let all = [
        (
            has_less_parity,
            "parity",
            message!("status-parity-differs", node, other),
            message!("action-add-parity"),
        ),
        (lacks_fast_tier, "fast-tier", message!("status-fast-tier-differs", node, other), expand()),
        (is_slower, "disks", message!("status-disk-type-differs", node, other), expand()),
        (is_smaller, "capacity", message!("status-capacity-differs", node, other, size), expand()),
    ];
    let found = all.into_iter().filter(|(applies, ..)| *applies);
    found
        .map(|(_, about, message, action)| Kind::NodesDiffer.item(Severity::Info, about, message, action))
        .collect()
}

/// Adds the alert that the nodes run different versions.
pub fn note_differences(status: &mut Status) {
    if let [one, other] = &status.nodes[..]
        && one.version != other.version
        && !one.version.is_empty()
        && !other.version.is_empty()
    {
        let message = message!(
            "status-version-differs",
            node = one.name,
            version = one.version,
            other = other.name,
            theirs = other.version
        );
        status.attention.push(Kind::NodesDiffer.item(
            Severity::Info,
            "version",
            message,
            message!("action-finish-upgrade"),
        ));
    }
}

/// What differs between two nodes with these shared settings and clocks, each with its key.
pub fn differences(
    [node, other]: [&str; 2],
    [own, theirs]: [&[String]; 2],
    skew: Duration,
) -> Vec<(String, Message)> {
    let settings = shared::differences(own, theirs).into_iter().map(|[key, value, theirs]| {
        let (with, without) = if value == "set" { (node, other) } else { (other, node) };
        let message = match key {
            KEY_FILE => message!("status-encryption-differs", with, without),
            _ if [value, theirs].contains(&"set") => {
                message!("status-setting-on-one-node", key, with, without)
            }
            _ => message!("status-setting-differs", key, node, value, other, theirs),
        };
        (key, message)
    });
    let clock = (skew > MAX_SKEW).then(|| {
        (CLOCK, message!("status-clocks-differ", node, other, skew = show_duration(skew.as_secs())))
    });
    settings.chain(clock).map(|(key, message)| (key.to_owned(), message)).collect()
}

fn difference_alert(key: &str, message: &Message, lasted: Duration) -> Option<Attention> {
    let action = match key {
        KEY_FILE => message!("action-encrypt-node"),
        CLOCK => message!("action-synchronize-clocks"),
        _ => message!("action-align-setting"),
    };
    Some(Kind::NodesDiffer.item(severity(key, lasted)?, key, message.clone(), action))
}

fn remote_alert([remote, with, without]: [&str; 3], lasted: Duration) -> Option<Attention> {
    let (about, action) = (format!("remote/{remote}"), message!("action-connect-remote"));
    let message = message!("status-remote-on-one-node", remote, with, without);
    Some(Kind::NodesDiffer.item(
        severity(&about, lasted).filter(|_| lasted >= CONNECT_TIME)?,
        &about,
        message,
        action,
    ))
}

/// `None` for a setting that only tunes a node.
pub(super) fn severity(key: &str, lasted: Duration) -> Option<Severity> {
    match key {
        // One node without it defeats the protection now, not only after a failover.
        KEY_FILE | "iscsi.require_chap" => Some(Severity::Warning),
        "pool.fast_disks"
        | "pool.soft_threshold_percent"
        | "iscsi.queue_depth"
        | "iscsi.discover_both_nodes" => None,
        "iscsi.header_digest" | "iscsi.data_digest" | "iscsi.max_sessions" | "console.tls" | "ups" => {
            Some(Severity::Info)
        }
        _ => Some(if lasted < WARNING_DELAY { Severity::Info } else { Severity::Warning }),
    }
}

const KEY_FILE: &str = "pool.key_file";
/// The key of a difference between the clocks.
pub const CLOCK: &str = "clock";
/// The largest difference between the clocks that raises no alert.
pub const MAX_SKEW: Duration = Duration::from_secs(30);
const WARNING_DELAY: Duration = Duration::from_secs(900);
/// Longer than a remote takes to connect to a node that has started.
const CONNECT_TIME: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_difference_is_reported_by_its_consequence_and_its_age() {
        let own =
            ["pool.key_file = set", "ldap = not set", "iscsi.queue_depth = 1", "ups = set"].map(String::from);
        let theirs = ["pool.key_file = not set", "ldap = set", "iscsi.queue_depth = 2"].map(String::from);
        let after = |lasted, theirs: &[String], skew| {
            let found = differences(["a", "b"], [&own, theirs], skew);
            let alerts = found.iter().filter_map(|(key, message)| difference_alert(key, message, lasted));
            let mut shown =
                Vec::from_iter(alerts.map(|alert| format!("{} {:?}", alert.about, alert.severity())));
            shown.sort();
            shown
        };
        assert_eq!(
            after(Duration::ZERO, &theirs, MAX_SKEW * 2),
            ["clock Info", "ldap Info", "pool.key_file Warning"]
        );
        assert_eq!(after(WARNING_DELAY, &theirs, MAX_SKEW), ["ldap Warning", "pool.key_file Warning"]);
        assert!(after(WARNING_DELAY, &own, Duration::ZERO).is_empty());
    }

    #[test]
    fn a_missing_link_to_a_remote_becomes_a_warning() {
        let after = |lasted| remote_alert(["dr", "b", "a"], lasted);
        let severities =
            [Duration::ZERO, CONNECT_TIME, WARNING_DELAY].map(|lasted| Some(after(lasted)?.severity()));
        assert_eq!(severities, [None, Some(Severity::Info), Some(Severity::Warning)]);
        assert!(after(CONNECT_TIME).unwrap().message.contains("dr is connected to node b only"));
    }
}
