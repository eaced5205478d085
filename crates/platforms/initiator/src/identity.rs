//! A machine's names in a cluster. They follow from its host name, the token's scope and the cluster, so nothing is stored.

use serde::Serialize;
use sha2::{Digest, Sha256};

use gemel_client::Protocol;
use gemel_client::models::Caller;

/// A machine's names in a cluster.
#[derive(Clone, Debug, Serialize)]
pub struct Identity {
    /// The name of the host. It ends with the scope, because a host belongs to one.
    pub host: String,
    /// The initiator name. It ends with the cluster, whose CHAP secrets and sessions are its own.
    pub initiator: String,
}

impl Identity {
    pub(crate) fn new(machine: &str, caller: &Caller, protocol: Protocol) -> Self {
        let scope = caller.scope.split_once('=').map_or("linux", |(_, value)| value);
        // A host has one pair of secrets, so each protocol has its own. udev knows the subsystem by this name.
        let (machine, prefix) = match protocol {
            Protocol::Iscsi => (short_name(machine, 42), INITIATOR_PREFIX),
            Protocol::Nvme => (short_name(machine, 37) + ".nvme", NVME_PREFIX),
        };
        let host = format!("{machine}.{}", short_name(scope, 20));
        let initiator = format!("{prefix}{host}:{}", digest(&caller.cluster_uuid));
        Self { host, initiator }
    }

    /// The NVMe host identifier, as a UUID.
    pub(crate) fn host_id(&self) -> String {
        let digits = hex::encode(Sha256::digest(&self.initiator));
        [0..8, 8..12, 12..16, 16..20, 20..32].map(|part| &digits[part]).join("-")
    }

    /// The name of the open-iscsi interface that has the initiator name.
    pub(crate) fn interface(&self) -> String {
        format!("gemel-{}", digest(&self.initiator))
    }
}

/// `text` as a valid name of a host or volume, of at most `max` (above 17) characters. Different texts give different names.
pub fn short_name(text: &str, max: usize) -> String {
    let is_plain = |letter: char| letter.is_ascii_lowercase() || letter.is_ascii_digit();
    let allowed = |letter: char| if is_plain(letter) || letter == '.' { letter } else { '-' };
    let name: String = text.to_ascii_lowercase().chars().map(allowed).collect();
    if name == text && name.len() <= max && name.starts_with(is_plain) && name.ends_with(is_plain) {
        return name;
    }
    let digest = digest(text);
    let stem: String = name.trim_start_matches(['-', '.']).chars().take(max - digest.len() - 1).collect();
    if stem.is_empty() { digest } else { format!("{stem}-{digest}") }
}

/// Whether an initiator name is that of an [`Identity`].
pub(crate) fn is_managed(initiator: &str) -> bool {
    [INITIATOR_PREFIX, NVME_PREFIX].iter().any(|prefix| initiator.starts_with(prefix))
}

/// Whether a target or subsystem is a gemel cluster's.
pub(crate) fn is_gemel(target: &str) -> bool {
    ["iqn.2026-11.io.gemel:", "nqn.2026-11.io.gemel:"].iter().any(|prefix| target.starts_with(prefix))
}

fn digest(text: &str) -> String {
    hex::encode(&Sha256::digest(text)[..6])
}

const INITIATOR_PREFIX: &str = "iqn.2026-11.io.gemel.host:";
const NVME_PREFIX: &str = "nqn.2026-11.io.gemel.host:";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn different_texts_give_different_valid_names() {
        let long = "n".repeat(300);
        let texts = ["pve1", "PVE1", "pve_1", "pve-1", "-", "", "é", "a.", &long, &long[1..]];
        let names = texts.map(|text| short_name(text, 42));
        assert_eq!((names[0].as_str(), names[3].as_str()), ("pve1", "pve-1"));
        assert_eq!(std::collections::BTreeSet::from_iter(&names).len(), texts.len());
        for name in names {
            let is_edge = |letter: char| letter.is_ascii_alphanumeric();
            assert!(name.len() <= 42 && name.starts_with(is_edge) && name.ends_with(is_edge), "{name}");
        }
    }

    /// Hosts in the field depend on these names.
    #[test]
    fn the_names_never_change() {
        let (name, role, cluster_uuid) = Default::default();
        let identity = Identity::new(
            "pve1",
            &Caller { name, role, scope: "platform=pve".to_owned(), cluster_uuid },
            Protocol::Iscsi,
        );
        assert_eq!(identity.initiator, "iqn.2026-11.io.gemel.host:pve1.pve:e3b0c44298fc");
    }
}
