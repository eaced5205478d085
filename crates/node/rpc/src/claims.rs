//! What the Kubernetes driver and the array agree on: the labels that describe a volume's claim, and which snapshots keep
//! the volume of a deleted claim.

use std::collections::BTreeMap;

/// The claim's namespace.
pub const NAMESPACE: &str = "csi.gemel.io/namespace";
/// The first [`CLAIM_CHARS`] characters of the claim's name.
pub const CLAIM: &str = "csi.gemel.io/claim";
/// The rest of a longer name.
pub const CLAIM_REST: &str = "csi.gemel.io/claim-rest";
/// The maximum length of a label's value.
pub const CLAIM_CHARS: usize = 128;
/// `Block` or `Filesystem`.
pub const VOLUME_MODE: &str = "csi.gemel.io/volume-mode";
/// Such as `ReadWriteOnce`, separated by spaces.
pub const ACCESS_MODES: &str = "csi.gemel.io/access-modes";
/// `ext4` or `xfs`; absent if the storage class names none.
pub const FILE_SYSTEM: &str = "csi.gemel.io/fs-type";
/// The size that the claim asks for. The volume may be larger.
pub const REQUESTED_BYTES: &str = "csi.gemel.io/requested-bytes";
/// `iscsi` or `nvme`, once a node has had the volume.
pub const PROTOCOL: &str = "csi.gemel.io/protocol";
/// The claim is deleted.
pub const DELETED: &str = "csi.gemel.io/deleted";
/// An administrator attaches each policy to this label, with the policy's name as the value.
pub const POLICY: &str = "policy";
/// The volume's description is this, followed by `NAMESPACE/NAME`.
pub const DESCRIPTION_PREFIX: &str = "Kubernetes claim ";

/// Whether a snapshot keeps the volume of a deleted claim from being deleted: it does not expire, and the array has not
/// taken it for its own work.
pub fn keeps_volume(kind: &str, name: &str) -> bool {
    let is_temporary =
        ["replication-", "export-", "clone-", "before-import-"].iter().any(|prefix| name.starts_with(prefix));
    ["manual", "replication", "rollback"].contains(&kind) && !is_temporary
}

/// The namespace and the name, unchecked. An earlier release of the driver has recorded them only in the description.
pub fn claim_of(labels: &BTreeMap<String, String>, description: &str) -> Option<(String, String)> {
    let label = |key: &str| labels.get(key).map(String::as_str);
    if let Some((namespace, name)) = label(NAMESPACE).zip(label(CLAIM)) {
        return Some((namespace.to_owned(), format!("{name}{}", label(CLAIM_REST).unwrap_or_default())));
    }
    let (namespace, name) = description.strip_prefix(DESCRIPTION_PREFIX)?.split_once('/')?;
    Some((namespace.to_owned(), name.to_owned()))
}

/// Whether a volume populator, such as KubeVirt's importer or VolSync, has made this claim. It binds the volume to the real claim afterwards,
/// and the driver is not told.
pub fn is_temporary(claim: &str) -> bool {
    let uid = ["prime-", "tmp-pvc-", "vs-prime-"].into_iter().find_map(|prefix| claim.strip_prefix(prefix));
    uid.is_some_and(|uid| uid.split('-').map(str::len).eq([8, 4, 4, 4, 12]))
}

/// Checks that Kubernetes would take a claim. Its labels may come from a remote.
///
/// # Errors
pub fn check(labels: &BTreeMap<String, String>, namespace: &str, claim: &str) -> Result<(), &'static str> {
    let label = |key: &str| labels.get(key).map(String::as_str);
    if !is_name(claim) || !is_name(namespace) || namespace.len() > 63 || namespace.contains('.') {
        return Err("the namespace or the name of its claim is invalid");
    }
    let has_mode = match label(VOLUME_MODE) {
        None | Some("Filesystem") => label(FILE_SYSTEM).is_none_or(|name| FILE_SYSTEMS.contains(&name)),
        mode => mode == Some("Block"),
    };
    match has_mode
        && label(ACCESS_MODES).is_none_or(|all| all.split(' ').all(|mode| KNOWN_ACCESS_MODES.contains(&mode)))
    {
        true => Ok(()),
        false => Err("its volume mode, access mode or file system is unknown"),
    }
}

/// Whether this is what Kubernetes calls a DNS subdomain name.
pub fn is_name(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    let is_part =
        |part: &str| !part.is_empty() && part.trim_matches('-') == part && part.bytes().all(is_allowed);
    text.len() <= 253 && text.split('.').all(is_part)
}

const FILE_SYSTEMS: [&str; 2] = ["ext4", "xfs"];
const KNOWN_ACCESS_MODES: [&str; 4] = ["ReadWriteOnce", "ReadWriteOncePod", "ReadOnlyMany", "ReadWriteMany"];
