//! Work that outlasts its call: one record ([`Job`]), one [`Runner`], and the steps of the kinds that follow the control state.
//!
//! It has no I/O, so the simulator runs it unchanged. Work that a pool or the mirror must do without the control state runs
//! there, and is reported in the same record.

mod board;
pub mod damage;
pub mod detach;
pub mod group_rollback;
mod job;
pub mod migration;
pub mod rotation;
mod runner;

pub mod unmirror;
pub mod verification;

use std::sync::Arc;

pub use self::board::{Board, STALL};
pub use self::job::{Action, Job, Remedy, Wait, name_of, parse_name};
pub use self::runner::{Due, Progress, Runner, Stepped, Steps, Turn};
pub use gemel_cluster::state::job::{JobId, JobKind, Pace};

use gemel_base::runtime::LocalBoxFuture;
use gemel_cluster::name::NodeName;
use gemel_cluster::state::{Command, ControlState};
use gemel_message::Message;

gemel_message::catalog!("jobs");

/// What all jobs need of their node. Each kind has a trait for the rest.
pub trait Node {
    fn name(&self) -> &NodeName;
    /// Its copy of the control state.
    fn state(&self) -> Arc<ControlState>;
    /// May complete when that has changed after this call. The runner also polls.
    fn changed(&self) -> LocalBoxFuture<'_, ()>;
    /// Changes the control state.
    fn apply(&self, command: Command) -> LocalBoxFuture<'_, Result<(), Message>>;
    /// The bytes that background copies may take without costing anyone a recovery point.
    fn room(&self) -> LocalBoxFuture<'_, u64>;
}

/// The room for a copy, or the wait for some.
async fn room_on(node: &dyn Node) -> Result<u64, Wait> {
    let full =
        || Remedy::FreeSpace.because(gemel_message::message!("detach-waits-for-space", node = node.name()));
    Some(node.room().await).filter(|bytes| *bytes > 0).ok_or_else(full)
}

const BLOCK_BYTES: u64 = gemel_base::units::BLOCK_SIZE as u64;
