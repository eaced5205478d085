//! What a protocol's connection needs from the driver of its socket. The machine itself does no I/O and reads no clock.

use std::io::IoSlice;

use crate::runtime::Instant;

/// The state machine of a connection: bytes and time go in, bytes and events come out.
pub trait StreamMachine {
    type Event;

    /// The buffer to read into. It is empty while reading is paused, and any other call may end the pause.
    fn receive_buffer(&mut self) -> &mut [u8];
    /// Reports that `count` bytes were read into the start of the last [`Self::receive_buffer`]. Zero means that there
    /// was nothing to read, not that the stream has ended, and releases the buffer.
    ///
    /// # Panics
    /// If that buffer was shorter.
    fn handle_received(&mut self, count: usize, now: Instant);
    /// The stream has ended or failed.
    fn handle_disconnected(&mut self, now: Instant);
    fn poll_event(&mut self) -> Option<Self::Event>;
    /// Fills `slices` with the next bytes to send, and returns the number of slices used.
    fn transmit_slices<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize;
    /// Reports that the first `count` bytes from [`Self::transmit_slices`] were sent.
    ///
    /// # Panics
    /// If there were fewer bytes.
    fn handle_transmitted(&mut self, count: usize, now: Instant);
    /// Whether there is nothing to send.
    fn is_flushed(&self) -> bool;
    /// Retries the commands that wait for memory or a permit.
    fn handle_wake(&mut self, now: Instant);
    /// When to call [`Self::handle_timeout`] next.
    fn next_timeout(&self) -> Option<Instant>;
    /// Handles expired timers.
    fn handle_timeout(&mut self, now: Instant);
}
