//! The command window (RFC 7143 section 4.2.2.1): the next expected CmdSN, and the highest one that the initiator may
//! send.
//!
//! Invariant: MaxCmdSN never decreases, and is never more than the queue depth beyond ExpCmdSN - 1.

use crate::pdu::SerialNumber;

/// ExpCmdSN and MaxCmdSN of a session.
#[derive(Debug)]
pub(super) struct Window {
    expected: SerialNumber,
    maximum: SerialNumber,
    /// The initiator has been sent at least this maximum.
    announced: SerialNumber,
}

/// The position of a CmdSN relative to the window.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WindowPosition {
    /// The expected number.
    Next,
    /// Inside the window, after a gap.
    Early,
    /// To be ignored silently.
    Outside,
}

impl Window {
    /// A window of `depth` commands from `first` on.
    pub(super) fn new(first: SerialNumber, depth: u32) -> Self {
        let maximum = first.plus(depth.wrapping_sub(1));
        Self { expected: first, maximum, announced: maximum }
    }

    pub(super) fn expected(&self) -> SerialNumber {
        self.expected
    }

    pub(super) fn maximum(&self) -> SerialNumber {
        self.maximum
    }

    pub(super) fn place(&self, number: SerialNumber) -> WindowPosition {
        // A closed window has its maximum one before the expected number.
        let size = self.maximum.next().distance_from(self.expected);
        match number.distance_from(self.expected) {
            distance if distance >= size => WindowPosition::Outside,
            0 => WindowPosition::Next,
            _ => WindowPosition::Early,
        }
    }

    /// Records that the expected number has arrived.
    pub(super) fn advance(&mut self) {
        self.expected = self.expected.next();
    }

    /// Whether the maximum must be sent, because the initiator may know of less than half of the window.
    pub(super) fn take_announcement(&mut self) -> bool {
        let is_due =
            self.maximum.distance_from(self.announced) > self.maximum.next().distance_from(self.expected) / 2;
        if is_due {
            self.announced = self.maximum;
        }
        is_due
    }

    /// Opens the window towards `depth` commands, of which `outstanding` are in progress. It opens gradually, so that a
    /// burst from many sessions at the end of a memory shortage does not cause the next shortage.
    pub(super) fn open(&mut self, outstanding: u32, depth: u32) {
        let room = depth.saturating_sub(outstanding);
        let maximum = self.expected.plus(room.wrapping_sub(1));
        for _ in 0..STEP {
            if self.maximum.is_before(maximum) {
                self.maximum = self.maximum.next();
            }
        }
    }
}

/// How far the window opens each time a command arrives or completes. It must be at least two: a window of one would
/// stay closed if it were used up by a request that gets no response.
const STEP: u32 = 2;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_placed_also_where_they_wrap() {
        for first in [0, 1, 77, u32::MAX - 5, u32::MAX - 1, u32::MAX, (1 << 31) - 2] {
            let window = Window::new(SerialNumber(first), 8);
            let place = |offset: u32| window.place(SerialNumber(first).plus(offset));
            assert_eq!(place(0), WindowPosition::Next);
            (1..8).for_each(|offset| assert_eq!(place(offset), WindowPosition::Early, "{first}+{offset}"));
            for outside in [8, 9, 1 << 31, u32::MAX - 1, u32::MAX] {
                assert_eq!(place(outside), WindowPosition::Outside, "{first}+{outside}");
            }
        }
    }

    #[test]
    fn the_window_closes_and_opens_but_never_goes_back() {
        let mut window = Window::new(SerialNumber(u32::MAX), 2);
        window.advance();
        window.open(1, 2);
        window.advance();
        window.open(2, 2);
        assert_eq!(window.place(window.expected()), WindowPosition::Outside, "closed");
        window.open(1, 2);
        assert_eq!(window.place(window.expected()), WindowPosition::Next);
        let maximum = window.maximum();
        window.open(5, 2);
        window.open(2, 1);
        assert_eq!(window.maximum(), maximum);
        window.open(0, 2);
        assert_eq!(window.maximum(), maximum.next());
    }
}
