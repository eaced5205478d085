//! What the Kubernetes driver and the array agree on: the labels that describe a volume's claim, and which snapshots keep
//! the volume of a deleted claim.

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
#[must_use]
pub fn keeps_volume(kind: &str, name: &str) -> bool {
    let is_temporary =
        ["replication-", "export-", "clone-", "before-import-"].iter().any(|own| name.starts_with(own));
    kind == "manual" && !is_temporary
}
