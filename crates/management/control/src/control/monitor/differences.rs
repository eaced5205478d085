//! Alerts about what differs between the nodes and matters after a failover.
//!
//! Settings are changed on one node after the other, so most differences are first a notice, and a warning only if they last.
//! While the other node is down, its last known settings count.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::Monitor;
use crate::control::attention::Kind;
use gemel_message::{Message, message};
use gemel_node::config::shared::differences;
use gemel_rpc::management::{Attention, Severity, Status};
use gemel_rpc::time::show_duration;

/// The differences by their subjects, each with the time when it was first seen.
#[derive(Default)]
pub(super) struct Differences(BTreeMap<String, (Message, Instant)>);

impl Monitor {
    /// Records the shared settings of this node and of `other`, and how far their clocks are apart.
    pub fn compare_nodes(&self, other: &str, settings: [&[String]; 2], skew: Duration) {
        *self.observed.clock_offset.lock() = Some(skew);
        self.observed.differences.lock().update(
            [self.core.node.as_str(), other],
            settings,
            skew,
            Instant::now(),
        );
    }

    pub(super) fn difference_alerts(&self) -> Vec<Attention> {
        self.observed.differences.lock().alerts(Instant::now())
    }

    /// Adds the notices that need the status of both nodes.
    pub fn note_differences(status: &mut Status) {
        let mut note = |subject, message, action| {
            status.attention.push(Kind::NodesDiffer.item(Severity::Info, subject, message, action))
        };
        let with = |is_double: bool| {
            status.pools.iter().find(|pool| pool.parity.is_some_and(|parity| (parity == 2) == is_double))
        };
        if let Some((double, single)) = with(true).zip(with(false)) {
            note(
                "parity",
                message!("status-parity-differs", node = single.node, other = double.node),
                message!("action-add-parity"),
            );
        }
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
            note("version", message, message!("action-finish-upgrade"));
        }
    }
}

impl Differences {
    fn update(
        &mut self,
        [node, other]: [&str; 2],
        [own, theirs]: [&[String]; 2],
        skew: Duration,
        now: Instant,
    ) {
        let settings = differences(own, theirs).into_iter().map(|[key, value, theirs]| {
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
        let since = |key: &str| self.0.get(key).map_or(now, |(_, since)| *since);
        self.0 =
            settings.chain(clock).map(|(key, message)| (key.to_owned(), (message, since(key)))).collect();
    }

    fn alerts(&self, now: Instant) -> Vec<Attention> {
        let alert = |(key, (message, since)): (&String, &(Message, Instant))| {
            let action = match key.as_str() {
                KEY_FILE => message!("action-encrypt-node"),
                CLOCK => message!("action-synchronize-clocks"),
                _ => message!("action-align-setting"),
            };
            Some(Kind::NodesDiffer.item(
                severity(key, now.duration_since(*since))?,
                key,
                message.clone(),
                action,
            ))
        };
        self.0.iter().filter_map(alert).collect()
    }
}

/// `None` for a setting that only tunes a node.
fn severity(key: &str, lasted: Duration) -> Option<Severity> {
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
pub(super) const CLOCK: &str = "clock";
pub(super) const MAX_SKEW: Duration = Duration::from_secs(30);
pub(super) const WARNING_DELAY: Duration = Duration::from_secs(900);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_difference_is_reported_by_its_consequence_and_while_it_lasts() {
        let own =
            ["pool.key_file = set", "ldap = not set", "iscsi.queue_depth = 1", "ups = set"].map(String::from);
        let theirs = ["pool.key_file = not set", "ldap = set", "iscsi.queue_depth = 2"].map(String::from);
        let (mut known, start) = (Differences::default(), Instant::now());
        let mut at = |now, theirs: &[String], skew| {
            known.update(["a", "b"], [&own, theirs], skew, now);
            Vec::from_iter(
                known.alerts(now).iter().map(|alert| format!("{} {:?}", alert.about, alert.severity())),
            )
        };
        assert_eq!(at(start, &theirs, MAX_SKEW), ["ldap Info", "pool.key_file Warning"]);
        assert_eq!(
            at(start + WARNING_DELAY, &theirs, MAX_SKEW * 2),
            ["clock Info", "ldap Warning", "pool.key_file Warning"]
        );
        assert!(at(start + WARNING_DELAY, &own, Duration::ZERO).is_empty());
    }
}
