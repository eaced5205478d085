//! The NVMe/TCP state machine as a transport half.

use std::io::IoSlice;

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
    type Event = Event;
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

    fn poll_event(&mut self) -> Option<Event> {
        Self::poll_event(self)
    }

    fn receive_buffer(&mut self) -> &mut [u8] {
        Self::receive_buffer(self)
    }

    fn handle_received(&mut self, count: usize, now: Instant) {
        Self::handle_received(self, count, now);
    }

    fn transmit_slices<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        Self::transmit_slices(self, slices)
    }

    fn handle_transmitted(&mut self, count: usize, _: Instant) {
        Self::handle_transmitted(self, count);
    }

    fn is_flushed(&self) -> bool {
        Self::is_flushed(self)
    }

    fn handle_wake(&mut self, now: Instant) {
        Self::handle_wake(self, now);
    }

    fn next_timeout(&self) -> Option<Instant> {
        Self::next_timeout(self)
    }

    fn handle_timeout(&mut self, now: Instant) {
        Self::handle_timeout(self, now);
    }

    fn is_closing(&self) -> bool {
        self.closing().is_some()
    }

    fn is_disconnected(&self) -> bool {
        self.closing() == Some(CloseReason::Disconnected)
    }

    fn handle_disconnected(&mut self, now: Instant) {
        self.close(CloseReason::Disconnected, now);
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
