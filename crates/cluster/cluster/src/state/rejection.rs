//! Why a command was rejected, and what to do instead.

use crate::name::{HostGroupName, NodeName, RemoteName, UserName, VolumeName};
use gemel_base::units::VolumeId;
use gemel_message::{Message, ToMessage, message};

/// A command that the state does not allow. Nothing was changed by it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum Rejection {
    /// Not every voter is known to support the command.
    NewerFormat {
        /// The format that the command needs.
        needed: u32,
        /// The state's current format.
        present: u32,
    },
    NoSuchHostGroup(HostGroupName),
    NoSuchRemote(RemoteName),
    /// The pairing token is unknown, used or expired.
    BadRemoteToken,
    /// A volume's replication record has changed since it was read.
    StaleReplication(VolumeName),
    /// The configuration has changed since a plan read it.
    StalePlan,
    /// There is no cluster yet.
    NoCluster,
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
    /// A label's key or value is invalid.
    BadLabel {
        key: String,
    },
    /// The operation requires a mirrored volume.
    NotMirrored(VolumeName),
    /// The recorded import is not the expected one.
    OtherImport(VolumeName),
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
    /// The transition does not allow the new in-sync set.
    BadTransition {
        volume: VolumeName,
    },
    /// The node description is invalid.
    BadDescription,
    /// The list of portals is invalid.
    BadPortals {
        /// The maximum number of portals.
        limit: usize,
    },
    /// A setting is out of range.
    BadSetting {
        /// The setting, as a keyword such as `space_warning_percent`.
        name: &'static str,
        /// The minimum value.
        least: u64,
        /// The maximum value.
        most: u64,
    },
    NoSuchUser(UserName),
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
            Self::NewerFormat { needed, present } => message!("cluster-upgrade-required", needed, present),
            Self::NoSuchHostGroup(group) => message!("host-group-not-found", group),
            Self::NoSuchRemote(remote) => message!("remote-not-found", remote),
            Self::BadRemoteToken => message!("remote-token-refused"),
            Self::StalePlan => message!("plan-stale"),
            Self::StaleReplication(volume) => message!("replication-stale", volume),
            Self::NoCluster => message!("cluster-not-created"),
            Self::NoSuchNode(node) => message!("node-not-found", node),
            Self::NodeInUse { node, volume } => message!("node-in-use", node, volume),
            Self::NeedsTwoNodes { node_count } => message!("mirror-needs-two-nodes", node_count),
            Self::VolumeExists(volume) => message!("volume-exists", volume),
            Self::NoSuchVolume(volume) => message!("volume-not-found", volume),
            Self::NoSuchVolumeId(id) => message!("volume-number-not-found", number = id.0),
            Self::NoDeletedVolume(volume) => message!("deleted-volume-not-found", volume),
            Self::BadLabel { key } => message!("volume-label-invalid", key = key.escape_debug()),
            Self::NotMirrored(volume) => message!("volume-not-mirrored", volume),
            Self::OtherImport(volume) => message!("volume-import-in-progress", volume),
            Self::LineageTooLong { volume, limit } => message!("clone-chain-too-deep", volume, limit),
            Self::BadSnapshotName => message!("origin-snapshot-name-invalid"),
            Self::StaleEpoch { volume, expected, current } => {
                message!("volume-epoch-stale", volume, expected, current)
            }
            Self::StaleReservations { volume, expected, current } => {
                message!("reservations-stale", volume, expected, current)
            }
            Self::BadTransition { volume } => message!("volume-transition-invalid", volume),
            Self::BadDescription => message!("node-description-invalid"),
            Self::BadPortals { limit } => message!("node-portals-invalid", limit),
            Self::BadSetting { name, least: min, most: max } => {
                message!("setting-out-of-range", name = Message::plain(name), min, max)
            }
            Self::NoSuchUser(user) => message!("user-not-found", user),
            Self::BadInvitation => message!("password-link-invalid"),
            Self::BadUser => message!("credential-hash-invalid"),
            Self::LimitReached { what, limit } => {
                message!("cluster-limit-reached", what = Message::plain(what), limit)
            }
            Self::Other(_, reason) => reason.clone(),
        }
    }
}
