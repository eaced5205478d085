//! The error of management operations, and its conversions from the errors of the layers below.

use gemel_cluster::name::NameError;
use gemel_cluster::quorum::ProposalError;
use gemel_cluster::state::{Category, Rejection};
use gemel_message::{Message, ToMessage};
use gemel_node::engine::EngineError;
use gemel_node::state_directory::StateError;
use gemel_replication::{Failure, FailureKind};
use gemel_volume::SnapshotError;
use gemel_volume::device::DeviceError;

/// Why an operation was refused or failed. The text says what to do.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub enum Refusal {
    /// An argument, such as a name, size or secret, is invalid.
    Invalid(Message),
    /// The object does not exist.
    NotFound(Message),
    /// The object already exists.
    Exists(Message),
    /// The caller's role does not allow it.
    Denied(Message),
    /// The operation is not possible in the current state.
    Impossible(Message),
    /// The outcome is unknown: the operation may have taken effect, or may do so later.
    Unknown(Message),
    /// The state has changed since it was read.
    Stale(Message),
    /// Another node must perform the operation.
    Elsewhere(Message),
    /// The data plane is not responding.
    Silent(Message),
    /// An internal failure of the node.
    Broken(Message),
    /// A plan has asked [`crate::questions`], and is made again with the answers. No caller sees this.
    Unanswered(Message),
}

impl ToMessage for Refusal {
    fn to_message(&self) -> Message {
        match self {
            Self::Invalid(text)
            | Self::NotFound(text)
            | Self::Exists(text)
            | Self::Denied(text)
            | Self::Impossible(text)
            | Self::Unknown(text)
            | Self::Stale(text)
            | Self::Elsewhere(text)
            | Self::Silent(text)
            | Self::Broken(text)
            | Self::Unanswered(text) => text.to_message(),
        }
    }
}

impl From<Rejection> for Refusal {
    fn from(rejection: Rejection) -> Self {
        let text = rejection.to_message();
        match rejection {
            Rejection::VolumeExists(_) => Self::Exists(text),
            Rejection::NoSuchVolume(_)
            | Rejection::NoSuchVolumeId(_)
            | Rejection::NoDeletedVolume(_)
            | Rejection::NoSuchUser(_)
            | Rejection::NoSuchNode(_)
            | Rejection::NoSuchRemote(_)
            | Rejection::NoSuchHostGroup(_) => Self::NotFound(text),
            Rejection::StaleReservations { .. } | Rejection::StaleReplication(_) | Rejection::StalePlan => {
                Self::Stale(text)
            }
            Rejection::BadSetting { .. } | Rejection::BadLabel { .. } | Rejection::BadSnapshotName => {
                Self::Invalid(text)
            }
            Rejection::Other(Category::Invalid, _) => Self::Invalid(text),
            Rejection::Other(Category::NotFound, _) => Self::NotFound(text),
            Rejection::Other(Category::Exists, _) => Self::Exists(text),
            _ => Self::Impossible(text),
        }
    }
}

impl From<NameError> for Refusal {
    fn from(error: NameError) -> Self {
        Self::Invalid(error.to_message())
    }
}

impl From<EngineError> for Refusal {
    fn from(error: EngineError) -> Self {
        let text = error.to_message();
        match error {
            EngineError::NoSuchDisk(_)
            | EngineError::NoSuchVolume(_)
            | EngineError::Snapshot(SnapshotError::Unknown) => Self::NotFound(text),
            EngineError::NotServedHere(_)
            | EngineError::Device(DeviceError::NotServing | DeviceError::Gone) => Self::Elsewhere(text),
            EngineError::Ended => Self::Broken(text),
            EngineError::Failed(_) | EngineError::Snapshot(_) | EngineError::Device(_) => {
                Self::Impossible(text)
            }
        }
    }
}

impl From<ProposalError> for Refusal {
    fn from(error: ProposalError) -> Self {
        match error {
            ProposalError::Rejected(rejection) => rejection.into(),
            ProposalError::Unknown => Self::Unknown(error.to_message()),
            other => Self::Impossible(other.to_message()),
        }
    }
}

impl From<StateError> for Refusal {
    fn from(error: StateError) -> Self {
        Self::Broken(error.to_message())
    }
}

impl From<Failure> for Refusal {
    fn from(Failure { kind, message }: Failure) -> Self {
        match kind {
            FailureKind::Invalid => Self::Invalid(message),
            FailureKind::NotFound => Self::NotFound(message),
            FailureKind::Stale | FailureKind::Elsewhere => Self::Elsewhere(message),
            FailureKind::Unanswered => Self::Unanswered(message),
            _ => Self::Impossible(message),
        }
    }
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        let kind = match refusal {
            Refusal::Invalid(_) => FailureKind::Invalid,
            Refusal::NotFound(_) => FailureKind::NotFound,
            Refusal::Stale(_) => FailureKind::Stale,
            Refusal::Unanswered(_) => FailureKind::Unanswered,
            Refusal::Elsewhere(_) | Refusal::Unknown(_) | Refusal::Silent(_) => FailureKind::Elsewhere,
            Refusal::Exists(_) | Refusal::Denied(_) | Refusal::Impossible(_) | Refusal::Broken(_) => {
                FailureKind::Refused
            }
        };
        kind.because(refusal.to_message())
    }
}
