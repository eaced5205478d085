//! Epoch reasons that the state machine writes itself, and how reasons are shown.
//!
//! Every release must produce the same state from the same log, so the stored texts are part of the format and never
//! change. [`VolumeRecord::reason_message`] maps them to the catalogue.

use gemel_message::{Message, message};

use super::volume::VolumeRecord;
use crate::name::NodeName;

impl VolumeRecord {
    /// Why the current epoch began, for administrators; empty if no reason was recorded.
    pub fn reason_message(&self) -> Message {
        match self.reason.as_str() {
            FORCED_PRIMARY => message!("epoch-reason-forced-primary"),
            FORCED_RECOVERY => message!("epoch-reason-forced-recovery"),
            REDUNDANCY_CHANGED => message!("epoch-reason-redundancy-changed"),
            reason if reason == recovered_from(&self.primary) => {
                message!("epoch-reason-recovered", node = self.primary)
            }
            reason => Message::plain(reason),
        }
    }
}

pub(super) fn recovered_from(node: &NodeName) -> String {
    format!("recovered from the pool of node {node}, which has the newest complete copy")
}

pub(super) const FORCED_PRIMARY: &str = "an administrator forced it, giving up what this node lacks";
pub(super) const FORCED_RECOVERY: &str = "an administrator forced it, giving up the other node's copy";
pub(super) const REDUNDANCY_CHANGED: &str = "an administrator turned mirroring on or off";
