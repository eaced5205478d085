//! Counts a volume's operations in flight, so that a close can drain them and a freeze can delay their completion.
//!
//! Guarantees: after [`Gate::close`] completes, no operation is in flight and none is admitted. While a [`Freeze`]
//! exists, no operation gets past [`Gate::thawed`], so nothing is acknowledged; new operations still start.

use std::cell::Cell;
use std::rc::Rc;

use gemel_base::signal::Signal;

/// Admits and tracks the operations of one volume.
#[derive(Debug, Default)]
pub(super) struct Gate {
    in_flight: Cell<usize>,
    is_closed: Cell<bool>,
    freezes: Cell<usize>,
    /// Woken when the last operation in flight ends.
    draining: Signal,
    /// Woken when the last freeze ends.
    held: Signal,
}

impl Gate {
    /// Admits an operation, unless the gate is closed.
    pub(super) fn enter(self: &Rc<Self>) -> Option<Operation> {
        (!self.is_closed.get()).then(|| self.extend())
    }

    /// Counts a subtask of an operation in flight. The subtask may outlive the operation.
    pub(super) fn extend(self: &Rc<Self>) -> Operation {
        self.in_flight.set(self.in_flight.get() + 1);
        Operation { gate: self.clone() }
    }

    /// Number of operations in flight.
    pub(super) fn in_flight(&self) -> usize {
        self.in_flight.get()
    }

    /// Stops admitting operations and waits until none is in flight. A freeze delays this.
    pub(super) async fn close(&self) {
        self.is_closed.set(true);
        self.draining.until(|| self.in_flight.get() == 0).await;
    }

    /// Delays completions until the returned value is dropped.
    pub(super) fn freeze(self: &Rc<Self>) -> Freeze {
        self.freezes.set(self.freezes.get() + 1);
        Freeze { gate: self.clone() }
    }

    pub(super) fn is_frozen(&self) -> bool {
        self.freezes.get() > 0
    }

    /// Waits until there is no freeze.
    pub(super) async fn thawed(&self) {
        while self.freezes.get() > 0 {
            self.held.wait().await;
        }
    }
}

/// One operation in flight, until dropped.
#[derive(Debug)]
pub(super) struct Operation {
    gate: Rc<Gate>,
}

impl Drop for Operation {
    fn drop(&mut self) {
        let left = self.gate.in_flight.get() - 1;
        self.gate.in_flight.set(left);
        if left == 0 {
            self.gate.draining.notify();
        }
    }
}

/// Delays the completion of a volume's operations, so that nothing more is acknowledged. Several freezes may exist;
/// dropping the last one thaws the volume.
#[derive(Debug)]
#[must_use = "dropping it thaws"]
pub struct Freeze {
    gate: Rc<Gate>,
}

impl Drop for Freeze {
    fn drop(&mut self) {
        let left = self.gate.freezes.get() - 1;
        self.gate.freezes.set(left);
        if left == 0 {
            self.gate.held.notify();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn closing_waits_for_every_part_of_an_operation() {
        let gate = Rc::new(Gate::default());
        let operation = gate.enter().unwrap();
        let part = gate.extend();
        let mut closing = Box::pin(gate.close());
        assert!(closing.as_mut().now_or_never().is_none());
        assert!(gate.enter().is_none());
        drop(operation);
        assert!(closing.as_mut().now_or_never().is_none());
        drop(part);
        assert!(closing.as_mut().now_or_never().is_some());
        assert!(gate.close().now_or_never().is_some(), "closing twice is harmless");
    }

    #[test]
    fn the_last_freeze_thaws() {
        let gate = Rc::new(Gate::default());
        let (first, second) = (gate.freeze(), gate.freeze());
        let mut held = Box::pin(gate.thawed());
        assert!(held.as_mut().now_or_never().is_none());
        drop(first);
        assert!(held.as_mut().now_or_never().is_none());
        drop(second);
        assert!(held.as_mut().now_or_never().is_some());
    }
}
