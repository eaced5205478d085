//! The error of management operations, and its conversions from the errors of the layers below and to a gRPC status.

use tonic::{Code, Status};

use gemel_cluster::name::NameError;
use gemel_cluster::state::{Category, Rejection};
use gemel_message::{Message, ToMessage, message};
use gemel_node::engine::EngineError;
use gemel_rpc::error;
use gemel_volume::SnapshotError;
use gemel_volume::device::DeviceError;

/// Why an operation was refused or failed. The text says what to do.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub enum Refusal {
    /// An argument, such as a name, size or secret, is invalid.
    Invalid(Message),
    /// The object does not exist.
    NotFound(Message),
    /// The object already exists.
    Exists(Message),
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
}

impl ToMessage for Refusal {
    fn to_message(&self) -> Message {
        match self {
            Self::Invalid(text)
            | Self::NotFound(text)
            | Self::Exists(text)
            | Self::Impossible(text)
            | Self::Unknown(text)
            | Self::Stale(text)
            | Self::Elsewhere(text)
            | Self::Silent(text)
            | Self::Broken(text) => text.to_message(),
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
            Rejection::StaleReservations { .. } | Rejection::StaleReplication(_) => Self::Stale(text),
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

/// Converts a refusal to a gRPC status.
pub fn status(refusal: Refusal) -> Status {
    let (category, message) = match refusal {
        Refusal::Invalid(message) => (Code::InvalidArgument, message),
        Refusal::NotFound(message) => (Code::NotFound, message),
        Refusal::Exists(message) => (Code::AlreadyExists, message),
        Refusal::Impossible(message) | Refusal::Unknown(message) => (Code::FailedPrecondition, message),
        Refusal::Stale(message) | Refusal::Elsewhere(message) => (Code::Aborted, message),
        Refusal::Silent(message) => (Code::Unavailable, message),
        Refusal::Broken(message) => (Code::Internal, message),
    };
    error::status(category, message)
}

/// The refusal for a failure of the operating system's random number generator.
pub(super) fn random_failed(error: impl std::fmt::Display) -> Refusal {
    Refusal::Broken(message!("random-source-failed", error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_of_the_data_plane_keeps_its_code_however_long_its_text_is() {
        let failed = message!("random-source-failed", error = "x".repeat(4096));
        let status = status(EngineError::Failed(failed.clone()).into());
        assert_eq!((error::code(&status), status.message()), ("random-source-failed", failed.as_str()));
    }
}
