//! The NVMe/TCP state machine as a transport half.

use bytes::Bytes;

use crate::server::ahead::Preview;
use crate::server::transport::Machine;
use gemel_base::runtime::Instant;
use gemel_nvme::command::Reply;
use gemel_nvme::connection::{CloseReason, Connection, Event};
use gemel_throttle::Throttle;

/// What the session half tells the transport half.
pub enum Instruction {
    /// The host is admitted. An I/O queue has a throttle.
    Admit(Option<Throttle>),
    /// A command has ended, with a reply or without.
    Complete(u16, Option<Reply>),
    /// Close immediately.
    Drop,
}

impl Machine for Connection {
    type Task = u16;
    type Instruction = Instruction;
    type Portable = Self;
    type Policy = ();

    fn read_done(task: u16, data: Vec<Bytes>) -> Instruction {
        Instruction::Complete(task, Some(Reply::with_pieces(data)))
    }

    fn preview(event: &Event) -> Option<Preview<'_>> {
        let Event::Request(request) = event else { return None };
        Some(match request.entry.read_blocks() {
            Some((address, count)) => {
                Preview::Read { unit: request.entry.namespace().into(), address, count }
            }
            None => Preview::Write(&request.data),
        })
    }

    fn complete_read(&mut self, task: u16, data: &[Bytes], _: Instant) {
        gemel_nvme::connection::complete_read(self, task, data);
    }

    fn apply(&mut self, instruction: Instruction, now: Instant) {
        match instruction {
            Instruction::Admit(throttle) => self.admit(throttle),
            Instruction::Complete(task, Some(reply)) => self.complete(task, reply),
            Instruction::Complete(task, None) => self.abandon(task),
            Instruction::Drop => self.close(CloseReason::Dropped, now),
        }
    }

    fn is_closing(&self) -> bool {
        self.closing().is_some()
    }

    fn is_disconnected(&self) -> bool {
        self.closing() == Some(CloseReason::Disconnected)
    }

    fn probe(&mut self, _: Instant) {
        Self::probe(self);
    }

    fn needs_policy(&self) -> bool {
        false
    }

    fn into_portable(self) -> Self {
        self
    }

    fn resume(portable: Self, _: Option<()>, _: Instant) -> Self {
        portable
    }
}
