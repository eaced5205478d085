//! What a connection of either protocol keeps of a command until it has ended.

use std::rc::Rc;
use std::time::Duration;

use super::hosts::Meter;
use super::transport::Machine;
use crate::clock;
use gemel_base::runtime::Instant;
use gemel_base::units::VolumeId;
use gemel_scsi::command::{Command, Response, Status};
use gemel_scsi::session::Admitted;
use gemel_threads::InFlight;

pub struct Ticket<R> {
    pub responder: R,
    pub writes: bool,
    opcode: u8,
    began: Instant,
    volume: Option<VolumeId>,
    meter: Rc<Meter>,
    _load: InFlight,
}

/// Turns a command's response into its protocol's.
pub trait Responder: 'static {
    type Machine: Machine;

    fn task(&self) -> <Self::Machine as Machine>::Task;

    /// A `response` of `None` means that the command was aborted.
    fn respond(self, response: Option<Response>, writes: bool) -> <Self::Machine as Machine>::Instruction;
}

/// A command with its task, or with the response that refuses it.
pub type Arrived<D, R> = (Ticket<R>, Result<Admitted<D>, Response>, Command);

impl<R: Responder> Ticket<R> {
    /// `opcode` is that of the SCSI command.
    pub fn new(
        responder: R,
        (writes, opcode): (bool, u8),
        volume: Option<VolumeId>,
        meter: &Rc<Meter>,
        load: InFlight,
    ) -> Self {
        Self { responder, writes, opcode, began: clock::now(), volume, meter: meter.clone(), _load: load }
    }

    pub fn elapsed(&self) -> Duration {
        clock::now().since(self.began)
    }

    /// Counts a successful command in its session's load.
    pub fn count(&self, bytes: u64, latency: Duration) {
        self.volume.into_iter().for_each(|volume| self.meter.count(volume, self.opcode, bytes, latency));
    }

    pub fn end(self, response: Option<Response>) -> <R::Machine as Machine>::Instruction {
        if let Some(done) = response.as_ref().filter(|response| response.status == Status::Good) {
            self.count(done.data_in_length + done.data_out_length, self.elapsed());
        }
        self.responder.respond(response, self.writes)
    }
}
