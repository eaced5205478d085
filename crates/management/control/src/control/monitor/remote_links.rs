//! The alert about a remote that is connected to only one node of the pair, such as one that was paired with a single node.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use super::Monitor;
use super::differences::WARNING_DELAY;
use crate::control::attention::Kind;
use gemel_message::message;
use gemel_rpc::management::{Attention, Severity};

/// The missing links, each with the times when it was first and last seen missing.
#[derive(Default)]
pub(super) struct MissingLinks(BTreeMap<MissingLink, (Instant, Instant)>);

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct MissingLink {
    remote: String,
    with: String,
    without: String,
}

impl Monitor {
    /// Records the remotes that this node and `other` are connected to.
    pub fn compare_remote_links(&self, other: &str, connected: [BTreeSet<&str>; 2]) {
        let nodes = [self.core.node.as_str(), other];
        self.observed.missing_links.lock().update(nodes, connected, Instant::now());
    }
}

impl MissingLinks {
    fn update(&mut self, [node, other]: [&str; 2], [own, theirs]: [BTreeSet<&str>; 2], now: Instant) {
        let missing = own.symmetric_difference(&theirs).map(|&remote| {
            let (with, without) = if own.contains(remote) { (node, other) } else { (other, node) };
            let link = MissingLink { remote: remote.into(), with: with.into(), without: without.into() };
            let since = self.0.get(&link).map_or(now, |(since, _)| *since);
            (link, (since, now))
        });
        self.0 = missing.collect();
    }

    pub(super) fn alerts(&self) -> Vec<Attention> {
        let alerts = self.0.iter().filter_map(|(MissingLink { remote, with, without }, (first, last))| {
            let severity = match *last - *first {
                lasted if lasted < NOTICE_DELAY => return None,
                lasted if lasted < WARNING_DELAY => Severity::Info,
                _ => Severity::Warning,
            };
            let message = message!("status-remote-on-one-node", remote, with, without);
            let action = message!("action-connect-remote");
            Some(Kind::NodesDiffer.item(severity, &format!("remote/{remote}"), message, action))
        });
        alerts.collect()
    }
}

/// Longer than a remote takes to connect to a node that has started.
const NOTICE_DELAY: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_link_is_a_notice_and_then_a_warning_while_it_lasts() {
        let (mut links, start) = (MissingLinks::default(), Instant::now());
        let mut at = |time, own: &[&'static str]| {
            links.update(["a", "b"], [own.iter().copied().collect(), ["dr", "far"].into()], start + time);
            let alerts = links.alerts();
            assert!(alerts.iter().all(|alert| alert.message.contains("dr is connected to node b only")));
            Vec::from_iter(alerts.iter().map(Attention::severity))
        };
        assert_eq!(at(Duration::ZERO, &["far"]), []);
        assert_eq!(at(NOTICE_DELAY, &["far"]), [Severity::Info]);
        assert_eq!(at(WARNING_DELAY, &["far"]), [Severity::Warning]);
        assert_eq!(at(WARNING_DELAY, &["dr", "far"]), []);
    }
}
