//! Translates iSCSI commands into SCSI commands for the logical units, and their responses back.

use bytes::Bytes;
use futures::future::LocalBoxFuture;

use super::machine::Instruction;
use super::targets::{Attachment, Device};
use super::ticket::{Arrived, Responder, Ticket};
use gemel_iscsi::connection::{
    Command as ReceivedCommand, Connection, ManagementId, ScsiResult, TaskId, TaskManagement,
};
use gemel_iscsi::pdu::{TaskAttribute as WireAttribute, TaskManagementFunction, TaskManagementResult};
use gemel_scsi::cdb::Cdb;
use gemel_scsi::command::{Command, Response, Status};
use gemel_scsi::forward::Management;
use gemel_scsi::sense::{AdditionalSense, Sense};
use gemel_scsi::session::Admitted;
use gemel_scsi::task_set::TaskAttribute;
use gemel_scsi::{rate_limit, target};
use gemel_threads::InFlight;
use gemel_volume::device::BlockDevice;

/// The outcome of a command. `None` means that it was aborted and gets no response.
pub type Done = (TaskId, Option<ScsiResult>);

impl Responder for TaskId {
    type Machine = Connection;

    fn task(&self) -> Self {
        *self
    }

    fn respond(self, response: Option<Response>, writes: bool) -> Instruction {
        Instruction::Complete((self, response.map(|response| result_of(response, writes))))
    }
}

/// Admits a command. `load` is held until it has ended.
pub fn admit(attachment: &Attachment, received: ReceivedCommand, load: InFlight) -> Arrived<Device, TaskId> {
    let ReceivedCommand { task: id, lun, cdb, attribute, writes, data_out, expected_in, .. } = received;
    let command = Command { cdb: Cdb::new(cdb.as_slice()), data_out, expected_in: expected_in as usize };
    let admitted = attachment.session.admit(lun, id.number(), attribute_of(attribute), &command);
    let ticket = Ticket::new(
        id,
        (writes, command.cdb.opcode()),
        admitted.as_ref().ok().map(Admitted::volume),
        &attachment.meter,
        load,
    );
    (ticket, admitted, command)
}

/// Executes a command. The future must be polled to completion.
pub async fn execute<D: BlockDevice + 'static>(
    (ticket, admitted, command): Arrived<D, TaskId>,
) -> Instruction {
    let response = match admitted {
        Ok(admitted) => admitted.execute(command).await,
        Err(response) => Some(response),
    };
    ticket.end(response)
}

/// The LUN and class of a command that rate limits count.
pub(crate) fn counted_lun(lun: [u8; 8], cdb: &[u8], bytes: u64) -> Option<(u16, gemel_throttle::Class)> {
    target::lun_of(lun).zip(rate_limit::class(&Cdb::new(cdb), bytes))
}

/// The result of a successful read.
pub(crate) fn result_of_read(data_in: Vec<Bytes>) -> ScsiResult {
    let transfer_length = data_in.iter().map(|piece| piece.len() as u64).sum();
    ScsiResult { status: Status::Good as u8, sense: Vec::new(), data_in, transfer_length }
}

fn attribute_of(attribute: WireAttribute) -> TaskAttribute {
    match attribute {
        WireAttribute::Untagged | WireAttribute::Simple => TaskAttribute::Simple,
        WireAttribute::Ordered => TaskAttribute::Ordered,
        WireAttribute::HeadOfQueue => TaskAttribute::HeadOfQueue,
        WireAttribute::Aca => TaskAttribute::Aca,
    }
}

fn result_of(response: Response, writes: bool) -> ScsiResult {
    // A write without the W bit has transferred no data, which a residual count cannot express.
    let response = match response.status == Status::Good && response.data_out_length > 0 && !writes {
        true => Response::check(&Sense::illegal(AdditionalSense::INVALID_FIELD_IN_INFORMATION_UNIT), false),
        false => response,
    };
    let Response { status, sense, data_in, data_in_length, data_out_length } = response;
    let transfer_length = if writes { data_out_length } else { data_in_length };
    ScsiResult { status: status as u8, sense, data_in, transfer_length }
}

/// The effect of a task management function beyond aborting tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SideEffect {
    /// Nothing.
    None,
    /// TARGET COLD RESET ends all sessions of the target.
    EndSessions,
}

/// Starts a task management function. The future completes when all affected tasks have drained.
pub fn manage(
    attachment: &Attachment,
    request: TaskManagement,
) -> LocalBoxFuture<'static, (ManagementId, TaskManagementResult, SideEffect)> {
    let TaskManagement { id, function, lun, task } = request;
    let begun = begin(attachment, function, lun, task);
    let aftermath = match function {
        TaskManagementFunction::TargetColdReset if attachment.session.may_write_all() => {
            SideEffect::EndSessions
        }
        _ => SideEffect::None,
    };
    Box::pin(async move {
        match begun {
            Ok(managed) => match managed.await {
                true => (id, TaskManagementResult::Complete, aftermath),
                // The primary has not confirmed it, so the initiator must retry.
                false => (id, TaskManagementResult::Rejected, SideEffect::None),
            },
            Err(result) => (id, result, SideEffect::None),
        }
    })
}

fn begin(
    attachment: &Attachment,
    function: TaskManagementFunction,
    lun: [u8; 8],
    task: Option<TaskId>,
) -> Result<LocalBoxFuture<'static, bool>, TaskManagementResult> {
    use TaskManagementFunction as Function;
    let function = match function {
        Function::AbortTask => match task {
            Some(task) => Management::AbortTask(task.number()),
            // An unknown task has already ended.
            None => return Ok(Box::pin(std::future::ready(true))),
        },
        Function::AbortTaskSet => Management::AbortTaskSet,
        Function::ClearTaskSet => Management::ClearTaskSet,
        Function::LogicalUnitReset => Management::Reset,
        Function::TargetWarmReset | Function::TargetColdReset => return Ok(attachment.session.reset()),
        // There is never an ACA condition, because NACA is refused.
        Function::ClearAca | Function::TaskReassign | Function::Other(_) => {
            return Err(TaskManagementResult::NotSupported);
        }
    };
    attachment.session.manage(lun, function).ok_or(TaskManagementResult::LunDoesNotExist)
}
