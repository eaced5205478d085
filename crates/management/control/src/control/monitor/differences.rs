//! Remembers since when the nodes differ. While the other node is down, its last known settings count.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Monitor;
use gemel_message::Message;
use gemel_model::conditions::nodes::differences;
use gemel_model::conditions::troubles::Trouble;

/// The differences by their subjects, each with the time when it was first seen, in milliseconds since 1970.
#[derive(Default, serde::Serialize, serde::Deserialize)]
pub(super) struct Differences(BTreeMap<String, (Message, u64)>);

impl Monitor {
    /// Records the shared settings of this node and of `other`, and how far their clocks are apart.
    pub fn compare_nodes(&self, other: &str, settings: [&[String]; 2], skew: Duration) {
        *self.observed.clock_offset.lock() = Some(skew);
        let found = differences([self.core.node.as_str(), other], settings, skew);
        self.observed.differences.update(|known| known.update(found, gemel_service::now_ms()));
    }
}

impl Differences {
    fn update(&mut self, found: Vec<(String, Message)>, now: u64) {
        let since = |key: &str| self.0.get(key).map_or(now, |(_, since)| *since);
        self.0 = found.into_iter().map(|(key, message)| (key.clone(), (message, since(&key)))).collect();
    }

    pub(super) fn troubles(&self, now: u64) -> impl Iterator<Item = Trouble> {
        self.0.iter().map(move |(key, (message, since))| Trouble::NodesDiffer {
            key: key.clone(),
            message: message.clone(),
            lasted: Duration::from_millis(now.abs_diff(*since)),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_difference_is_as_old_as_its_first_sight() {
        let mut known = Differences::default();
        let mut at = |seconds: u64, keys: &[&str]| {
            let now = seconds * 1000;
            known.update(keys.iter().map(|key| ((*key).to_owned(), Message::default())).collect(), now);
            Vec::from_iter(known.troubles(now).map(|trouble| match trouble {
                Trouble::NodesDiffer { lasted, .. } => lasted.as_secs(),
                _ => panic!("another trouble"),
            }))
        };
        assert_eq!([at(0, &["ldap"]), at(9, &["clock", "ldap"]), at(10, &[])], [vec![0], vec![0, 9], vec![]]);
    }
}
