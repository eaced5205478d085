//! Events for the administrator's event log: decisions and state changes, each with its reason.

use std::rc::Rc;

use gemel_message::Message;

/// How urgent an event is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// A change worth recording.
    Info,
    /// Redundancy or space is reduced. No data is lost and service continues.
    Warning,
    /// Service or data is affected.
    Critical,
}

/// One entry for the event log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    pub severity: Severity,
    /// Stable name of the kind of event, such as `disk-failed`.
    pub kind: &'static str,
    /// The message: what happened, what is safe, what to do.
    pub message: Message,
}

/// Receives the events of the layers below the daemon.
pub type EventSink = Rc<dyn Fn(Event)>;

/// A sink for tests and tools that have no event log.
pub fn discard() -> EventSink {
    Rc::new(|_| {})
}
