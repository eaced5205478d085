//! NVMe Qualified Names (NVMe 1.4 section 7.9) of hosts and subsystems.

/// Each node has its own range of this many controller identifiers, counted from 1. Hosts tell the nodes apart by them.
pub const CONTROLLER_IDS_OF_NODE: u16 = 0x3ff0;

/// Whether a name is meant as an NQN. The others are iSCSI names.
pub fn is_nqn(name: &str) -> bool {
    name.starts_with("nqn.")
}

/// Whether a name can be a host's: an NQN with the characters of an iSCSI name, in any case.
pub fn is_valid(name: &str) -> bool {
    is_nqn(name)
        && name.len() <= MAX_BYTES
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-.:_".contains(&byte))
}

/// The subsystem that stands beside a shared iSCSI target.
pub fn of_target(target: &str) -> String {
    target.replacen("iqn.", "nqn.", 1)
}

/// The longest name of a host. With its host identifier, it must fit where an iSCSI name does.
pub const MAX_BYTES: usize = 190;
