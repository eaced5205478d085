//! Why a command was rejected, and what to do instead.

use crate::name::{HostGroupName, InitiatorName, NodeName, RemoteName, TokenName, UserName, VolumeName};
use gemel_base::units::VolumeId;
use gemel_message::{Message, ToMessage, message};

/// A command that the state does not allow. Nothing was changed by it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum Rejection {
    /// The log entry was already applied.
    AlreadyApplied {
        /// Index of the entry.
        index: u64,
        /// Index of the last entry applied.
        applied_index: u64,
    },
    /// Not every voter is known to support the command.
    NewerFormat {
        /// The format that the command needs.
        needed: u32,
        /// The state's current format.
        present: u32,
    },
    NoSuchHostGroup(HostGroupName),
    /// An access list names the host group.
    HostGroupInUse {
        group: HostGroupName,
        volume: VolumeName,
    },
    NoSuchRemote(RemoteName),
    /// A volume is replicated to the remote.
    RemoteInUse {
        remote: RemoteName,
        volume: VolumeName,
    },
    /// The cluster is already a remote, under this name.
    AlreadyPaired(RemoteName),
    /// The pairing token is unknown, used or expired.
    BadRemoteToken,
    /// A bandwidth limit is invalid.
    BadBandwidth,
    /// The retention time of recovery points is out of range.
    BadReplicaRetention {
        /// The maximum.
        max_days: u64,
    },
    /// A volume's replication record has changed since it was read.
    StaleReplication(VolumeName),
    /// There is no cluster yet.
    NoCluster,
    /// The cluster already exists.
    ClusterExists {
        name: String,
    },
    NoSuchNode(NodeName),
    /// A volume still needs the node.
    NodeInUse {
        node: NodeName,
        volume: VolumeName,
    },
    /// A mirrored volume was requested, but the cluster does not have two nodes.
    NeedsTwoNodes {
        /// The number of nodes.
        node_count: usize,
    },
    VolumeExists(VolumeName),
    NoSuchVolume(VolumeName),
    /// No volume has this number.
    NoSuchVolumeId(VolumeId),
    /// No deleted volume with this name is kept.
    NoDeletedVolume(VolumeName),
    /// A volume's description is too long, or is not one line.
    BadVolumeDescription {
        /// The maximum number of characters.
        limit: usize,
    },
    /// A label's key or value is invalid.
    BadLabel {
        key: String,
    },
    /// Write access to the export of a snapshot was requested.
    SnapshotIsReadOnly(VolumeName),
    /// The volume size is invalid.
    BadSize {
        /// The requested size.
        size_bytes: u64,
    },
    /// The volume would become smaller.
    WouldShrink {
        volume: VolumeName,
        /// The current size.
        from_bytes: u64,
        /// The requested size.
        to_bytes: u64,
    },
    /// The operation requires a mirrored volume.
    NotMirrored(VolumeName),
    InRecovery(VolumeName),
    /// The recorded import is not the expected one.
    OtherImport(VolumeName),
    /// The volume to adopt has the number of a known volume.
    VolumeIdTaken(VolumeId),
    /// Hosts have reservations or registrations on the volume.
    VolumeReserved {
        volume: VolumeName,
        /// The number of registrations.
        registration_count: u32,
    },
    /// Clones depend on the volume.
    HasClones {
        volume: VolumeName,
        clone: VolumeName,
    },
    /// The chain of clones has reached its maximum depth.
    LineageTooLong {
        volume: VolumeName,
        limit: usize,
    },
    /// The snapshot name is invalid.
    BadSnapshotName,
    /// The volume is not in the epoch that the proposal expects.
    StaleEpoch {
        volume: VolumeName,
        /// The expected epoch.
        expected: u32,
        /// The current epoch.
        current: u32,
    },
    /// The reservations have been saved since the proposal was made.
    StaleReservations {
        volume: VolumeName,
        /// The expected revision.
        expected: u64,
        /// The current revision.
        current: u64,
    },
    /// A node that lacks acknowledged data cannot become primary.
    NotInSync {
        volume: VolumeName,
        node: NodeName,
    },
    /// The transition does not allow the new in-sync set.
    BadTransition {
        volume: VolumeName,
    },
    /// The new epoch's sequence numbers would start before those of an older epoch.
    SequenceWentBack {
        volume: VolumeName,
        /// First number proposed for the new epoch.
        first_sequence: u64,
        /// First number of an earlier epoch.
        previous: u64,
    },
    /// The node description is invalid.
    BadDescription,
    /// The list of portals is invalid.
    BadPortals {
        /// The maximum number of portals.
        limit: usize,
    },
    /// The key belongs to a machine that was removed or replaced.
    VoidKey,
    /// The reservations exceed any realistic size.
    ReservationsTooLarge {
        size_bytes: usize,
        limit_bytes: usize,
    },
    /// A CHAP secret is too short or too long.
    SecretLength {
        length_bytes: usize,
    },
    /// Using the same secret in both directions allows a reflection attack.
    SecretReused {
        /// The initiator whose credentials were being set.
        initiator: InitiatorName,
    },
    /// A secret was set after the secrets to be sealed were read.
    StaleSecrets,
    /// The CHAP user name is invalid.
    BadUserName,
    /// A setting is out of range.
    BadSetting {
        /// The setting, as a keyword such as `space_warning_percent`.
        name: &'static str,
        /// The minimum value.
        least: u64,
        /// The maximum value.
        most: u64,
    },
    /// A schedule would protect its snapshots for too long.
    ProtectedTooLong {
        /// The maximum, in days.
        most_days: u64,
    },
    /// The volume has the maximum number of schedules.
    TooManySchedules {
        volume: VolumeName,
        limit: usize,
    },
    /// The schedules would keep too many snapshots.
    TooManyScheduled {
        volume: VolumeName,
        /// The number that they would keep.
        held: u64,
        limit: u64,
    },
    /// A limit is so low that hosts would time out.
    BadLimit {
        /// Minimum operations per second.
        least_iops: u64,
        /// Minimum bytes per second.
        least_bytes_per_second: u64,
    },
    /// The reserved space exceeds the quota.
    QuotaBelowReservation,
    /// The alert recipient is invalid.
    BadAlert,
    UserExists(UserName),
    NoSuchUser(UserName),
    /// The user has a token of that name.
    TokenExists(TokenName),
    /// The password link was used, has expired, or was replaced.
    BadInvitation,
    /// A password hash or key digest is invalid.
    BadUser,
    /// A table is full.
    LimitReached {
        /// The kind of object, as a keyword such as `nodes`.
        what: &'static str,
        limit: usize,
    },
    /// A reason that the message's identifier names.
    Other(Category, Message),
}

/// The kind of a [`Rejection::Other`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Category {
    /// An argument is invalid.
    Invalid,
    /// An object does not exist.
    NotFound,
    /// A name or number is taken.
    Exists,
    /// Another step is required first.
    Conflict,
}

impl Category {
    /// The rejection of this kind with this reason.
    pub fn because(self, reason: Message) -> Rejection {
        Rejection::Other(self, reason)
    }
}

impl ToMessage for Rejection {
    fn to_message(&self) -> Message {
        match self {
            Self::AlreadyApplied { index, applied_index } => {
                message!("entry-already-applied", index, applied_index)
            }
            Self::NewerFormat { needed, present } => message!("cluster-upgrade-required", needed, present),
            Self::NoSuchHostGroup(group) => message!("host-group-not-found", group),
            Self::HostGroupInUse { group, volume } => message!("host-group-in-use", group, volume),
            Self::NoSuchRemote(remote) => message!("remote-not-found", remote),
            Self::RemoteInUse { remote, volume } => message!("remote-in-use", remote, volume),
            Self::AlreadyPaired(remote) => message!("remote-already-paired", remote),
            Self::BadRemoteToken => message!("remote-token-refused"),
            Self::BadBandwidth => message!("remote-bandwidth-invalid"),
            Self::BadReplicaRetention { max_days } => message!("remote-retention-invalid", max_days),
            Self::StaleReplication(volume) => message!("replication-stale", volume),
            Self::NoCluster => message!("cluster-not-created"),
            Self::ClusterExists { name } => message!("cluster-exists", name),
            Self::NoSuchNode(node) => message!("node-not-found", node),
            Self::NodeInUse { node, volume } => message!("node-in-use", node, volume),
            Self::NeedsTwoNodes { node_count } => message!("mirror-needs-two-nodes", node_count),
            Self::VolumeExists(volume) => message!("volume-exists", volume),
            Self::NoSuchVolume(volume) => message!("volume-not-found", volume),
            Self::NoSuchVolumeId(id) => message!("volume-number-not-found", number = id.0),
            Self::NoDeletedVolume(volume) => message!("deleted-volume-not-found", volume),
            Self::BadVolumeDescription { limit } => message!("volume-description-invalid", limit),
            Self::BadLabel { key } => message!("volume-label-invalid", key = key.escape_debug()),
            Self::SnapshotIsReadOnly(volume) => message!("snapshot-export-read-only", volume),
            Self::BadSize { size_bytes } => message!("volume-size-invalid", size_bytes),
            Self::WouldShrink { volume, from_bytes, to_bytes } => {
                message!("volume-would-shrink", volume, from_bytes, to_bytes)
            }
            Self::NotMirrored(volume) => message!("volume-not-mirrored", volume),
            Self::InRecovery(volume) => message!("volume-in-recovery", volume),
            Self::OtherImport(volume) => message!("volume-import-in-progress", volume),
            Self::VolumeIdTaken(id) => message!("volume-number-in-use", number = id.0),
            Self::VolumeReserved { volume, registration_count } => {
                message!("volume-has-registrations", volume, registration_count)
            }
            Self::HasClones { volume, clone } => message!("volume-has-clones", volume, clone),
            Self::LineageTooLong { volume, limit } => message!("clone-chain-too-deep", volume, limit),
            Self::BadSnapshotName => message!("origin-snapshot-name-invalid"),
            Self::StaleEpoch { volume, expected, current } => {
                message!("volume-epoch-stale", volume, expected, current)
            }
            Self::StaleReservations { volume, expected, current } => {
                message!("reservations-stale", volume, expected, current)
            }
            Self::NotInSync { volume, node } => message!("node-not-in-sync", volume, node),
            Self::BadTransition { volume } => message!("volume-transition-invalid", volume),
            Self::SequenceWentBack { volume, first_sequence, previous } => {
                message!("volume-sequence-decreased", volume, first_sequence, previous)
            }
            Self::BadDescription => message!("node-description-invalid"),
            Self::BadPortals { limit } => message!("node-portals-invalid", limit),
            Self::VoidKey => message!("member-key-revoked"),
            Self::ReservationsTooLarge { size_bytes, limit_bytes } => {
                message!("reservations-too-large", size_bytes, limit_bytes)
            }
            Self::SecretLength { length_bytes } => message!("chap-secret-length-invalid", length_bytes),
            Self::SecretReused { initiator } => message!("chap-secret-reused", initiator),
            Self::StaleSecrets => message!("secrets-stale"),
            Self::BadUserName => message!("chap-user-invalid"),
            Self::BadSetting { name, least: min, most: max } => {
                message!("setting-out-of-range", name = Message::plain(name), min, max)
            }
            Self::ProtectedTooLong { most_days: max_days } => {
                message!("schedule-protection-too-long", max_days)
            }
            Self::TooManySchedules { volume, limit } => message!("schedule-limit-reached", volume, limit),
            Self::TooManyScheduled { volume, held, limit } => {
                message!("schedule-keeps-too-many", volume, count = held, limit)
            }
            Self::BadLimit { least_iops: min_iops, least_bytes_per_second: min_bytes } => {
                message!("volume-limit-too-low", min_iops, min_bytes)
            }
            Self::QuotaBelowReservation => message!("quota-below-reservation"),
            Self::BadAlert => message!("alert-recipient-invalid"),
            Self::UserExists(user) => message!("user-exists", user),
            Self::NoSuchUser(user) => message!("user-not-found", user),
            Self::TokenExists(token) => message!("api-token-exists", token),
            Self::BadInvitation => message!("password-link-invalid"),
            Self::BadUser => message!("credential-hash-invalid"),
            Self::LimitReached { what, limit } => {
                message!("cluster-limit-reached", what = Message::plain(what), limit)
            }
            Self::Other(_, reason) => reason.clone(),
        }
    }
}
