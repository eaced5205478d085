//! Remembers since when the nodes differ: in their settings, their clocks, and their links to remotes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use super::Aged;
use super::Monitor;
use gemel_message::Message;
use gemel_model::conditions::nodes::differences;

/// Each remote with the node that has a link to it and the one that has none, and when that was first and last seen.
#[derive(Default)]
pub(super) struct MissingLinks(BTreeMap<[String; 3], (Instant, Instant)>);

impl Monitor {
    /// Records the shared settings of this node and of `other`, and how far their clocks are apart.
    pub fn compare_nodes(&self, other: &str, settings: [&[String]; 2], skew: Duration) {
        *self.observed.clock_offset.lock() = Some(skew);
        let found = differences([self.core.node.as_str(), other], settings, skew);
        self.observed.differences.update(|known| *known = renewed(known, found, gemel_service::now_ms()));
    }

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
            let link = [remote, with, without].map(str::to_owned);
            let since = self.0.get(&link).map_or(now, |(since, _)| *since);
            (link, (since, now))
        });
        self.0 = missing.collect();
    }

    pub(super) fn durations(&self) -> BTreeMap<[String; 3], Duration> {
        self.0.iter().map(|(link, (first, last))| (link.clone(), *last - *first)).collect()
    }
}

fn renewed(known: &Aged, found: Vec<(String, Message)>, now_ms: u64) -> Aged {
    let since = |key: &str| known.get(key).map_or(now_ms, |(_, since_ms)| *since_ms);
    found.into_iter().map(|(key, message)| (key.clone(), (message, since(&key)))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_difference_is_as_old_as_its_first_sight() {
        let mut known = Aged::new();
        let mut at = |now_ms: u64, keys: &[&str]| {
            known = renewed(
                &known,
                keys.iter().map(|key| ((*key).to_owned(), Message::default())).collect(),
                now_ms,
            );
            Vec::from_iter(known.values().map(|(_, since_ms)| now_ms - since_ms))
        };
        assert_eq!([at(0, &["ldap"]), at(9, &["clock", "ldap"]), at(10, &[])], [vec![0], vec![0, 9], vec![]]);
    }

    #[test]
    fn a_link_is_missing_until_it_is_seen() {
        let (mut links, start) = (MissingLinks::default(), Instant::now());
        let mut at = |seconds, connected: &[&'static str]| {
            let now = start + Duration::from_secs(seconds);
            links.update(["a", "b"], [connected.iter().copied().collect(), ["dr", "far"].into()], now);
            Vec::from_iter(
                links
                    .durations()
                    .iter()
                    .map(|(link, lasted)| format!("{} {}", link.join(" "), lasted.as_secs())),
            )
        };
        assert_eq!([at(0, &["far"]), at(9, &["far"])], [["dr b a 0"], ["dr b a 9"]]);
        assert!(at(10, &["dr", "far"]).is_empty());
    }
}
