//! The errors of the pool's management operations.

use gemel_cluster::state::recovery::VolumeLabel;
use gemel_message::{Message, ToMessage, message};

/// The error for a volume whose ID belongs to the `stored` one.
pub fn id_conflict(stored: &VolumeLabel) -> Message {
    message!("pool-volume-id-conflict", name = stored.name)
}

/// Why a pool operation failed.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum PoolError {
    /// No disk has this identity or path.
    NoSuchDisk(String),
    /// The pool is offline or failed.
    Failed(Message),
}

impl ToMessage for PoolError {
    fn to_message(&self) -> Message {
        match self {
            Self::NoSuchDisk(disk) => message!("pool-has-no-such-disk", disk),
            Self::Failed(reason) => reason.to_message(),
        }
    }
}

impl From<Message> for PoolError {
    fn from(message: Message) -> Self {
        Self::Failed(message)
    }
}
