//! What a management call does: a pure function from the facts and the request to a [`Plan`], or to a [`Refusal`].
//!
//! Guarantees: a plan makes every check and every choice, and changes nothing. So a dry run, which is the plan alone, cannot differ
//! from the call.
//!
//! Left to `gemel-control`: gathering the facts, answering the plan's [`questions`], and committing it.

pub mod cluster;
pub mod disks;
pub mod groups;
pub mod hosts;
pub mod jobs;
pub mod migrations;
pub mod nodes;
mod plan;
pub mod policies;
pub mod questions;
pub mod recipients;
mod refusal;
pub mod replication;
mod rotation;
pub mod scopes;
pub mod snapshots;
#[cfg(test)]
mod tests;
pub mod users;
pub mod volumes;

pub use self::plan::{Caller, Event, LocalNode, Plan, Planner, decode_claims, named_losses, silent_nodes};
pub use self::refusal::Refusal;

gemel_message::catalog!("control", "model", "api");

/// A count for a 32-bit field of a protocol message.
pub fn clamp(count: u64) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}
