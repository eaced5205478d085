//! The settings that should be the same on both nodes, because hosts or users would notice the difference after a failover.

use super::Config;

impl Config {
    /// Those settings as `KEY = VALUE`, with their defaults. None is secret.
    pub fn shared_settings(&self) -> Vec<String> {
        let Self { pool, timeouts, iscsi, snapshots, .. } = self;
        let is_set = |is_set: bool| if is_set { "set" } else { "not set" }.to_owned();
        let mut floating = self.floating_addresses();
        floating.sort_unstable();
        let settings = [
            ("cluster", self.cluster.to_string()),
            ("timeouts.replica_ms", timeouts.replica_ms.get().to_string()),
            ("timeouts.takeover_ms", timeouts.takeover_ms.get().to_string()),
            ("pool.key_file", is_set(pool.key_file.is_some())),
            ("pool.fast_disks", is_set(!pool.fast_disks.is_empty())),
            ("pool.soft_threshold_percent", pool.soft_threshold_percent.get().to_string()),
            ("iscsi.require_chap", iscsi.require_chap.to_string()),
            ("iscsi.header_digest", format!("{:?}", iscsi.header_digest).to_lowercase()),
            ("iscsi.data_digest", format!("{:?}", iscsi.data_digest).to_lowercase()),
            ("iscsi.queue_depth", iscsi.queue_depth.get().to_string()),
            (
                "iscsi.max_sessions",
                iscsi.max_sessions.map_or_else(|| is_set(false), |limit| limit.get().to_string()),
            ),
            ("iscsi.explicit_alua", iscsi.explicit_alua.to_string()),
            ("iscsi.discover_both_nodes", iscsi.discover_both_nodes.to_string()),
            ("nvme.portals", is_set(!self.nvme.portals.is_empty())),
            ("floating.addresses", format!("{floating:?}")),
            ("snapshots.before", is_set(!snapshots.before.is_empty())),
            ("snapshots.after", is_set(!snapshots.after.is_empty())),
            ("console.tls", self.console.tls.to_string()),
            ("events.syslog", is_set(!self.events.syslog.is_empty())),
            ("ups", is_set(self.ups.is_some())),
            ("ldap", is_set(self.ldap.is_some())),
        ];
        settings.into_iter().map(|(key, value)| format!("{key} = {value}")).collect()
    }
}

/// The keys whose values differ in two lists of shared settings, each with both values. Settings that only one release knows
/// are left out.
pub fn differences<'a>(own: &'a [String], theirs: &'a [String]) -> Vec<[&'a str; 3]> {
    let differs = |setting: &'a String| {
        let (key, value) = setting.split_once(" = ")?;
        let other = theirs.iter().find_map(|setting| setting.strip_prefix(key)?.strip_prefix(" = "))?;
        (other != value).then_some([key, value, other])
    };
    own.iter().filter_map(differs).collect()
}
