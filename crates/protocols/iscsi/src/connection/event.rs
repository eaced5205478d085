//! The events that a connection gives its driver, and the results that the driver returns.

use bytes::Bytes;

use crate::login::{LoginFailure, SessionRequest};
use crate::pdu::{Cdb, PduError, TaskAttribute, TaskManagementFunction};
use crate::sessions::Tsih;

/// An effect of the state machine.
#[derive(Debug)]
pub enum Event {
    /// A login requests a session. Answer with `admit_session` or `refuse_session`.
    SessionRequested(Box<SessionRequest>),
    /// Full feature phase begins.
    LoggedIn(Tsih),
    /// Execute a command, then call `complete_command` or `abandon_command`, exactly once, whatever
    /// happens in between.
    Command(Command),
    /// Perform a task management function. Call `complete_task_management` when every affected task has drained and
    /// been completed or abandoned.
    TaskManagement(TaskManagement),
    /// The initiator is logging out: abort every command of this connection. The response is sent when all have been
    /// completed or abandoned.
    AbortTasks,
    /// The connection is closing: abort all its commands, send the remaining bytes, and close the socket. Occurs once.
    Close(CloseReason),
}

/// Identifies a command to the driver. Never reused on its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct TaskId {
    pub(super) slot: u32,
    pub(super) generation: u32,
}

impl TaskId {
    /// The identifier as a number, which a logical unit can use as the task's tag.
    pub fn number(self) -> u64 {
        u64::from(self.generation) << 32 | u64::from(self.slot)
    }
}

/// A command whose data-out is complete.
#[derive(Debug)]
pub struct Command {
    /// The identifier to pass when completing it.
    pub task: TaskId,
    /// Logical unit, SAM's eight bytes.
    pub lun: [u8; 8],
    /// Command descriptor block.
    pub cdb: Cdb,
    pub attribute: TaskAttribute,
    /// The initiator expects to read.
    pub reads: bool,
    /// The initiator expects to write. With `reads`: a bidirectional command.
    pub writes: bool,
    /// Data written, at most the setting `transfer_length`; aligned to blocks for direct I/O.
    pub data_out: Vec<Bytes>,
    /// Bytes that the initiator meant to write.
    pub expected_out: u32,
    /// Bytes that the initiator has room for.
    pub expected_in: u32,
}

/// The result of a command.
#[derive(Clone, Debug, Default)]
pub struct ScsiResult {
    pub status: u8,
    /// Sense data; empty for none.
    pub sense: Vec<u8>,
    /// Data read. What exceeds the initiator's expectation is not sent.
    pub data_in: Vec<Bytes>,
    /// Bytes that the command transfers according to its own parameters, in its direction. The residual count is
    /// computed from this. For a read it is at least the length of `data_in`, and for a command that failed before any
    /// transfer it is 0.
    pub transfer_length: u64,
}

/// Identifies a task management function to the driver.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ManagementId(pub(super) u32);

/// A task management function for the driver to perform.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TaskManagement {
    /// The identifier to pass when completing it.
    pub id: ManagementId,
    /// The function. Never ABORT TASK without a `task`, and never TASK REASSIGN.
    pub function: TaskManagementFunction,
    /// Logical unit; unused for the target resets.
    pub lun: [u8; 8],
    /// For ABORT TASK: the command.
    pub task: Option<TaskId>,
}

/// The reason why a connection closes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CloseReason {
    /// The initiator logged out.
    #[error("logout")]
    Logout,
    #[error("{0}")]
    LoginFailed(LoginFailure),
    /// Login took too long.
    #[error("login timed out")]
    LoginTimeout,
    /// The initiator closed the connection, or the socket failed.
    #[error("closed by the initiator")]
    Disconnected,
    /// The initiator did not respond to a ping.
    #[error("ping timed out")]
    PingTimeout,
    /// Solicited data does not arrive, or the initiator does not read what is sent.
    #[error("a transfer stalled")]
    Stalled,
    /// The initiator violated the protocol in a way that error recovery level 0 cannot recover from.
    #[error("protocol error: {0}")]
    Protocol(ProtocolFault),
    /// The session was reinstated on another connection.
    #[error("the session was reinstated")]
    Reinstated,
    /// The target was reset or removed, or revoked the initiator's access.
    #[error("dropped by the target")]
    Dropped,
    /// The initiator did not log out in time when it was asked to.
    #[error("the initiator did not log out in time")]
    LogoutTimeout,
}

/// A protocol violation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolFault {
    /// A PDU that can't be framed, or a digest error.
    #[error("{0}")]
    Pdu(PduError),
    /// Too many requests are waiting for a missing CmdSN.
    #[error("too many requests after a gap in CmdSN")]
    TooManyEarly,
}
