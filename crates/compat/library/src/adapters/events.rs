//! Events of the storage layers, with their message as text.

use std::rc::Rc;

use crate::base::event::Severity;
use crate::convert::{adapt, convert, counterparts};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    pub severity: Severity,
    pub kind: &'static str,
    pub message: String,
}

counterparts!(struct Event = gemel_base::event::Event, {
    severity, kind, message,
});

pub type EventSink = Rc<dyn Fn(Event)>;

#[must_use]
pub fn discard() -> EventSink {
    Rc::new(|_| {})
}

adapt!(|sink: EventSink| -> gemel_base::event::EventSink { Rc::new(move |event| sink(convert(event))) });
