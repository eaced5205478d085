//! Why a replication step failed. A failure can cross the link, so that the source shows the destination's reason.

use serde::{Deserialize, Serialize};

use gemel_cluster::name::NameError;
use gemel_cluster::state::Rejection;
use gemel_message::{Message, ToMessage};
use gemel_store_api::StoreError;
use gemel_volume::SnapshotError;
use gemel_volume::device::DeviceError;

/// A failed step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// What the caller can do about it.
    pub kind: FailureKind,
    /// The cause, for administrators.
    pub message: Message,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FailureKind {
    /// The link is down.
    Link,
    /// This node does not serve the volume, or not at the moment.
    Elsewhere,
    /// The record has changed in the meantime.
    Stale,
    /// The data cannot be read.
    Unreadable,
    /// Both clusters have a writable copy of the volume.
    Diverged,
    /// The destination has no space.
    Full,
    /// A volume that a reversal is for has been deleted, or is no longer replicated.
    Retired,
    /// An argument is invalid.
    Invalid,
    /// The volume, remote or replication does not exist.
    NotFound,
    /// A [`crate::Draft`] lacks a finding.
    Unanswered,
    /// Anything else. An administrator probably has to act.
    #[serde(other)]
    Refused,
}

impl FailureKind {
    pub fn because(self, message: Message) -> Failure {
        Failure { kind: self, message }
    }

    /// Whether it usually passes without an administrator.
    pub fn is_transient(self) -> bool {
        matches!(self, Self::Link | Self::Elsewhere | Self::Stale | Self::Unanswered)
    }
}

impl From<Rejection> for Failure {
    fn from(rejection: Rejection) -> Self {
        let kind = match rejection {
            Rejection::StaleReplication(_) => FailureKind::Stale,
            Rejection::NoSuchVolume(_) | Rejection::NoSuchRemote(_) => FailureKind::NotFound,
            _ => FailureKind::Refused,
        };
        kind.because(rejection.to_message())
    }
}

impl From<NameError> for Failure {
    fn from(error: NameError) -> Self {
        FailureKind::Invalid.because(error.to_message())
    }
}

impl From<SnapshotError> for Failure {
    fn from(error: SnapshotError) -> Self {
        let kind = match error {
            SnapshotError::Store(StoreError::Medium { .. }) => FailureKind::Unreadable,
            SnapshotError::RollingBack | SnapshotError::Store(StoreError::NoSuchSnapshot { .. }) => {
                FailureKind::Stale
            }
            SnapshotError::Closed | SnapshotError::TimedOut | SnapshotError::Store(StoreError::Offline) => {
                FailureKind::Elsewhere
            }
            _ => FailureKind::Refused,
        };
        kind.because(error.to_message())
    }
}

impl From<DeviceError> for Failure {
    fn from(error: DeviceError) -> Self {
        let is_elsewhere =
            matches!(error, DeviceError::Offline | DeviceError::NotServing | DeviceError::Gone);
        if is_elsewhere { FailureKind::Elsewhere } else { FailureKind::Refused }.because(error.to_message())
    }
}

impl ToMessage for Failure {
    fn to_message(&self) -> Message {
        self.message.clone()
    }
}
