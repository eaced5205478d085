//! Judges the health of disks, from their own health data ([`smart`]) and from their behaviour in the pool ([`behaviour`]).

pub mod behaviour;
pub mod smart;

use gemel_message::Message;
use std::time::Duration;

/// The health of a device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Health {
    /// The disk is a file, which has no health data.
    File,
    /// The health is unknown, for this reason.
    Unknown(Message),
    /// The device is healthy; the text has further details.
    Good(Message),
    /// The device is failing or about to fail.
    Failing(Message),
}

impl Health {
    /// The state as one word.
    pub fn name(&self) -> &'static str {
        match self {
            Self::File => "file",
            Self::Unknown(_) => "unknown",
            Self::Good(_) => "good",
            Self::Failing(_) => "failing",
        }
    }

    /// The device's details, or why its health is unknown.
    pub fn detail(&self) -> Message {
        match self {
            Self::File => Message::default(),
            Self::Unknown(detail) | Self::Good(detail) | Self::Failing(detail) => detail.clone(),
        }
    }
}

/// How often the disks' behaviour is observed.
pub const POLL_INTERVAL: Duration = Duration::from_secs(10);
