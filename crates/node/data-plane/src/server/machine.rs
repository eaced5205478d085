//! The iSCSI state machine as a transport half.

use std::rc::Rc;

use bytes::Bytes;

use super::ahead::Preview;
use super::commands::{Done, counted_lun, result_of_read};
use super::transport::Machine;
use gemel_base::runtime::Instant;
use gemel_iscsi::connection::{CloseReason, Connection, Event, ManagementId, PortableConnection, TaskId};
use gemel_iscsi::pdu::TaskManagementResult;
use gemel_iscsi::pdu::login::LoginStatus;
use gemel_iscsi::policy::LoginPolicy;
use gemel_iscsi::sessions::Tsih;
use gemel_scsi::cdb::Cdb;
use gemel_scsi::plain_read::read_blocks;
use gemel_throttle::Throttle;

/// What the session half tells the transport half.
pub enum Instruction {
    /// Give the requested session its throttle.
    SetThrottle(Throttle),
    /// Start the requested session.
    Admit(Tsih),
    /// The same, for a target with several LUNs.
    AdmitWithLuns(Tsih),
    /// Refuse the requested session.
    Refuse(LoginStatus),
    /// A command has ended.
    Complete(Done),
    /// A task management function has ended.
    CompleteManagement(ManagementId, TaskManagementResult),
    /// Ask the initiator to log out.
    AskForLogout,
    /// Close immediately.
    Drop(CloseReason),
}

impl Machine for Connection {
    type Task = TaskId;
    type Instruction = Instruction;
    type Portable = PortableConnection;
    type Policy = Rc<dyn LoginPolicy>;

    fn read_done(task: TaskId, data: Vec<Bytes>) -> Instruction {
        Instruction::Complete((task, Some(result_of_read(data))))
    }

    fn preview(event: &Event) -> Option<Preview<'_>> {
        let Event::Command(command) = event else { return None };
        if let [data] = &command.data_out[..] {
            return Some(Preview::Write(data));
        }
        let (address, count) = read_blocks(&Cdb::new(command.cdb.as_slice()))?;
        Some(Preview::Read { unit: u64::from_be_bytes(command.lun), address, count })
    }

    fn complete_read(&mut self, task: TaskId, data: &[Bytes], now: Instant) {
        gemel_iscsi::connection::complete_read(self, task, data, now);
    }

    fn apply(&mut self, instruction: Instruction, now: Instant) {
        match instruction {
            Instruction::SetThrottle(throttle) => self.set_throttle(throttle, counted_lun),
            Instruction::Admit(tsih) => self.admit_session(tsih, now),
            Instruction::AdmitWithLuns(tsih) => self.admit_session_with_luns(tsih, now),
            Instruction::Refuse(status) => self.refuse_session(status, now),
            Instruction::Complete((task, Some(result))) => self.complete_command(task, result, now),
            Instruction::Complete((task, None)) => self.abandon_command(task, now),
            Instruction::CompleteManagement(id, result) => self.complete_task_management(id, result, now),
            Instruction::AskForLogout => self.begin_async_logout(now),
            Instruction::Drop(reason) => self.drop_connection(reason, now),
        }
    }

    fn probe(&mut self, now: Instant) {
        Self::probe(self, now);
    }

    fn needs_policy(&self) -> bool {
        Self::needs_policy(self)
    }

    fn into_portable(self) -> PortableConnection {
        Self::into_portable(self)
    }

    fn is_closing(&self) -> bool {
        self.closing().is_some()
    }

    fn is_disconnected(&self) -> bool {
        self.closing() == Some(CloseReason::Disconnected)
    }

    fn resume(portable: PortableConnection, policy: Option<Self::Policy>, now: Instant) -> Self {
        portable.resume(policy, now)
    }
}
