//! Command forwarding: commands that arrive at a node that does not serve a volume are executed by the node that does,
//! so that both act as one logical unit. [`message`] defines the messages, and [`forwarder::Forwarder`] and
//! [`service::Service`] are the two sides. The transport is elsewhere.
//!
//! The *forwarding* node has the session, and the *serving* node has the device. The forwarding node opens the
//! connection. The serving node answers, and announces which volumes it serves. Each period in which it has a volume's
//! device is a *term*. A message that names any term but the current one is not executed.
//!
//! # Nexus
//!
//! A forwarded command runs under the nexus of the real initiator port and the real target port, which is on the
//! forwarding node. The serving node attaches that nexus to its unit as if the session were local
//! (`attach_forwarded`). It detaches the nexus when the
//! forwarding node reports the end of the session, or when the connection is lost. So reservations, INQUIRY pages and
//! PREEMPT AND ABORT need no special rules: the registrant is the initiator with the forwarding node's relative target
//! port.
//!
//! # What is forwarded
//!
//! Everything except INQUIRY, REPORT LUNS and REPORT TARGET PORT GROUPS. Each node answers these itself, because a host
//! must be able to query its path when nothing else works. Unit attentions that the forwarding node has established
//! itself (for access state changes) come first, and the command that reports one is not forwarded.
//!
//! # Ordering and task management
//!
//! The forwarding node admits each command to its own unit's task set as usual, collects the data, and forwards the
//! command only when that task set allows it to start. So SIMPLE, ORDERED and HEAD OF QUEUE hold across both task sets,
//! and the limits of the local set bound the commands in flight. A task management function applies to both sets and
//! travels in the same stream as the commands: the forwarding node aborts the tasks that it has not forwarded, passes
//! the function on, and responds when both nodes have drained. ABORT TASK identifies the task by nexus and tag, which
//! are the same on both nodes. On the forwarding node a task counts as executing until its response arrives, even if it
//! was aborted.
//!
//! # When the connection is lost
//!
//! The forwarding node does not know whether a forwarded write will still take effect. The write is *in doubt* until either:
//! - the serving node sends Welcome on a new connection. That node aborts all tasks of forwarded nexuses when it loses
//!   a connection, and sends Welcome once they have drained, or if it is a new process; or
//! - this node has the device itself. The former serving node has then been deposed, and its writes are settled.
//!
//! The host is told at once to retry. That is safe because the serving node fences the host's paths, and no probe is answered
//! on a lost connection (I26). Meanwhile this node executes none of the unit's commands, and refuses to confirm an abort (I16).
//! A serving node of release 1.1 has no fence, so its writes stay *in limbo*: unanswered for as long as they are in doubt.
//! Read-only commands are executed wherever the volume is served next.
//!
//! # Unit attentions
//!
//! The serving node owns the only queue of each nexus and checks it before each command, so nothing is reported late.
//! The forwarding node keeps a copy, which is updated on every change, ahead of the related response. When forwarding
//! ends for any reason, the copy becomes the nexus's queue. Likewise, the forwarding node knows the reservations that
//! were in force and of which its nexuses have been notified. So the next serving node can determine exactly which
//! changes they have not been notified of (see the `serving` module). A RESERVE reservation ends with the term or
//! connection in which it was made. The forwarding node remembers its holder and notifies that nexus.
//!
//! # No circular waits
//!
//! A forwarded command may wait for mirror writes, which the serving node sends to the forwarding node. These must
//! never wait for a forwarded command, so each has its own connections and credits. The serving node accepts every
//! message immediately. The forwarding node limits its commands in flight
//! (`FORWARDED_COMMANDS`, [`FORWARDED_BYTES`](crate::limits::FORWARDED_BYTES)),
//! and further ones get TASK SET FULL (I25). A command is forwarded only one hop: a node that does not serve rejects
//! commands forwarded to it.

pub mod forwarder;
pub mod message;
pub mod service;
mod unit;
#[cfg(test)]
pub(super) mod world;

use bytes::Bytes;
use futures::future::LocalBoxFuture;

use super::cdb::Cdb;
use super::command::{Command, Response};
use super::identity::{Nexus, NexusId};
use super::sense::AdditionalSense;
use super::task_set::TaskAttribute;

/// A command that is forwarded to the serving node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForwardedCommand {
    /// Identifies the task within its nexus.
    pub tag: u64,
    pub attribute: TaskAttribute,
    pub cdb: Cdb,
    /// The number of bytes that the initiator expects to receive.
    pub expected_in: u32,
    /// The complete data-out.
    pub data_out: Vec<Bytes>,
}

impl ForwardedCommand {
    /// The command as the serving unit executes it.
    pub fn into_command(self) -> Command {
        // Transfers have their own limit, however much the initiator expects.
        let expected_in = self.expected_in as usize;
        Command { cdb: self.cdb, data_out: self.data_out, expected_in }
    }
}

/// The serving node's reply to a forwarded command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForwardedAnswer {
    /// The command's tag.
    pub tag: u64,
    /// The command's outcome.
    pub outcome: Outcome,
}

/// The outcome of a forwarded command on the node that received it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The command was not started and never will be, because that node does not serve the volume.
    NotBegun,
    /// The response; `None` if the command was aborted and no response is due.
    Ended(Option<Response>),
}

/// The result of an attempt to forward a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Forwarded {
    /// The command was executed. Holds its response, or `None` if it was aborted and no response is due.
    Answered(Option<Response>),
    /// The command was not executed or is read-only, so it may be executed elsewhere.
    NotBegun,
    /// The command may or may not have been executed, but can no longer take effect.
    Lost,
    /// The connection was lost, and the command may still take effect.
    InDoubt,
    /// Too many commands or bytes are in flight.
    Full,
    /// The node is stopping, or the volume is gone.
    Closed,
}

/// A task management function, as far as it affects tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Management {
    /// ABORT TASK, by its tag.
    AbortTask(u64),
    AbortTaskSet,
    ClearTaskSet,
    /// LOGICAL UNIT RESET, and what a target reset does to each logical unit.
    Reset,
}

/// The path from a unit to the serving node during one term.
pub trait ForwardPath {
    /// Attaches a nexus, with its pending unit attentions.
    fn attach(&self, id: NexusId, nexus: Nexus, pending: Vec<AdditionalSense>);
    /// Detaches a nexus, which aborts its tasks on the serving node.
    fn detach(&self, id: NexusId);
    /// The unit attentions that are known to be pending for a nexus on the serving node.
    fn pending_attentions(&self, id: NexusId) -> Vec<AdditionalSense>;
    /// Forwards a command immediately. The future waits for its result. `is_harmless` means that the command is
    /// read-only.
    fn execute(
        &self,
        nexus: NexusId,
        command: ForwardedCommand,
        is_harmless: bool,
    ) -> LocalBoxFuture<'static, Forwarded>;
    /// Whether the commands that ended as [`Forwarded::InDoubt`] still are.
    fn is_in_doubt(&self) -> bool;
    /// Forwards a task management function immediately. The future waits for its drain and returns whether it was done.
    fn manage(&self, nexus: NexusId, function: Management) -> LocalBoxFuture<'static, bool>;
}
