//! Notices a remote that is connected to only one node of the pair, such as one that was paired with a single node.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use super::Monitor;
use gemel_model::conditions::troubles::Trouble;

/// Each remote with the node that has a link to it and the one that has none, and when that was first and last seen.
#[derive(Default)]
pub(super) struct MissingLinks(BTreeMap<[String; 3], (Instant, Instant)>);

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
            let link = [remote, with, without].map(str::to_owned);
            let since = self.0.get(&link).map_or(now, |(since, _)| *since);
            (link, (since, now))
        });
        self.0 = missing.collect();
    }

    pub(super) fn troubles(&self) -> impl Iterator<Item = Trouble> {
        self.0.iter().map(|(link, (first, last))| Trouble::RemoteOnOneNode(link.clone(), *last - *first))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_link_is_missing_until_it_is_seen() {
        let (mut links, start) = (MissingLinks::default(), Instant::now());
        let mut at = |seconds, connected: &[&'static str]| {
            let now = start + Duration::from_secs(seconds);
            links.update(["a", "b"], [connected.iter().copied().collect(), ["dr", "far"].into()], now);
            Vec::from_iter(links.troubles().map(|trouble| match trouble {
                Trouble::RemoteOnOneNode(link, lasted) => format!("{} {}", link.join(" "), lasted.as_secs()),
                _ => panic!("another trouble"),
            }))
        };
        assert_eq!([at(0, &["far"]), at(9, &["far"])], [["dr b a 0"], ["dr b a 9"]]);
        assert!(at(10, &["dr", "far"]).is_empty());
    }
}
