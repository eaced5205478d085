//! The node's event log for administrators: a bounded log on disk and in memory.
//!
//! Any thread reports events through an [`EventReporter`]. One task numbers them, saves them and wakes the subscribers.
//! An event is in the process's log immediately, and on disk shortly after. Every event has a kind: a stable identifier
//! whose meaning never changes. Control characters are escaped before an event reaches any reader.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::SystemTime;

use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, watch};

use super::last_errors::LastErrors;
use super::peer_events::PeerEvents;
use super::state_directory::{EVENTS, FORMER_EVENTS, PEER_EVENTS, StateDirectory, StateError};
use gemel_base::sync::Mutex;
use gemel_cluster::state::volume::MAX_VOLUMES;
use gemel_message::{Message, ToMessage};
use gemel_rpc::management;
use gemel_service::terminal;

/// Maximum number of events waiting to be saved. Any more go only to the process's log. A node can have
/// one to report for every volume.
const QUEUE: usize = MAX_VOLUMES + 1024;

/// The severity of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// A noteworthy state change.
    Info,
    /// An abnormal condition; service continues.
    Warning,
    /// Service or redundancy is lost.
    Error,
}

/// An entry in the event log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// Position in the log, starting at 1, without gaps.
    pub sequence: u64,
    /// When, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    pub severity: Severity,
    /// The kind, such as `disk-failed`.
    pub kind: String,
    /// What happened, in English.
    pub message: String,
    /// The message's identifier; empty in events of release 0.1.0.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub message_id: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub arguments: Vec<(String, Message)>,
    /// Supporting details, as names and values.
    pub evidence: Vec<(String, String)>,
}

/// An event that has no sequence number yet.
#[derive(Debug)]
pub struct Report {
    time: SystemTime,
    severity: Severity,
    kind: &'static str,
    message: Message,
    evidence: Vec<(String, String)>,
}

/// Accepts events from any thread without blocking.
#[derive(Clone, Debug)]
pub struct EventReporter {
    queue: mpsc::Sender<Report>,
    errors: LastErrors,
}

/// The in-memory log, shared with its readers.
#[derive(Clone)]
pub struct EventLog {
    // A lock because management calls are tasks that may move between threads. Held only to copy events.
    recent: Arc<Mutex<VecDeque<Event>>>,
    newest: watch::Receiver<u64>,
    newest_before_start: u64,
    of_peer: Arc<PeerEvents>,
    former: Arc<PeerEvents>,
    pub(crate) errors: LastErrors,
}

/// Numbers and saves events. [Run](EventWriter::run) it on the control thread.
pub struct EventWriter {
    queue: mpsc::Receiver<Report>,
    recent: Arc<Mutex<VecDeque<Event>>>,
    newest: watch::Sender<u64>,
    state: Arc<StateDirectory>,
    keep: usize,
}

/// Opens the log in the state directory, keeping `keep` events.
pub fn open(
    state: Arc<StateDirectory>,
    keep: usize,
) -> Result<(EventReporter, EventLog, EventWriter), StateError> {
    let mut recent = VecDeque::new();
    for (sequence, bytes) in state.rows(EVENTS)? {
        // An event that this version can't read keeps its number and is not shown.
        match serde_json::from_slice::<Event>(&bytes) {
            // Earlier releases stored control characters.
            Ok(event) => recent.push_back(event.escaped()),
            Err(error) => tracing::warn!(sequence, %error, "unreadable event"),
        }
    }
    let last = recent.back().map_or(0, |event| event.sequence);
    let (newest, newest_receiver) = watch::channel(last);
    let (sender, queue) = mpsc::channel(QUEUE);
    let recent = Arc::new(Mutex::new(recent));
    let of_peer = Arc::new(PeerEvents::open(state.clone(), PEER_EVENTS, keep)?);
    let former = Arc::new(PeerEvents::open(state.clone(), FORMER_EVENTS, keep)?);
    let errors = LastErrors::default();
    let log = EventLog {
        recent: recent.clone(),
        newest: newest_receiver,
        newest_before_start: last,
        of_peer,
        former,
        errors: errors.clone(),
    };
    Ok((EventReporter { queue: sender, errors }, log, EventWriter { queue, recent, newest, state, keep }))
}

impl EventReporter {
    /// Reports a noteworthy state change.
    pub fn log_info(&self, kind: &'static str, message: impl Into<Message>, evidence: &[(&str, String)]) {
        self.report(Severity::Info, kind, message.into(), evidence);
    }

    /// Reports an abnormal condition.
    pub fn log_warning(&self, kind: &'static str, message: impl Into<Message>, evidence: &[(&str, String)]) {
        self.report(Severity::Warning, kind, message.into(), evidence);
    }

    /// Reports a loss of service or redundancy.
    pub fn log_error(&self, kind: &'static str, message: impl Into<Message>, evidence: &[(&str, String)]) {
        self.report(Severity::Error, kind, message.into(), evidence);
    }

    /// Where lasting faults are reported.
    pub fn last_errors(&self) -> &LastErrors {
        &self.errors
    }

    fn report(&self, severity: Severity, kind: &'static str, message: Message, evidence: &[(&str, String)]) {
        let mut evidence: Vec<_> =
            evidence.iter().map(|(name, value)| ((*name).to_owned(), value.clone())).collect();
        evidence.extend(message.os_error().map(|number| ("os_error".to_owned(), number.to_owned())));
        match severity {
            Severity::Info => tracing::info!(kind, ?evidence, "{message}"),
            Severity::Warning => tracing::warn!(kind, ?evidence, "{message}"),
            Severity::Error => tracing::error!(kind, ?evidence, "{message}"),
        }
        let report = Report { time: SystemTime::now(), severity, kind, message, evidence };
        if self.queue.try_send(report).is_err() {
            tracing::warn!(kind, "event queue is full: this event was not saved to the event log");
        }
    }
}

impl EventLog {
    /// The newest `limit` events after the sequence number `after`, oldest first.
    pub fn after(&self, after: u64, limit: usize) -> Vec<Event> {
        let recent = self.recent.lock();
        let from = recent.partition_point(|event| event.sequence <= after);
        recent.range(from.max(recent.len().saturating_sub(limit))..).cloned().collect()
    }

    /// Visits events from newest to oldest until `look` breaks.
    pub fn look_back(&self, mut look: impl FnMut(&Event) -> ControlFlow<()>) {
        let _ = self.recent.lock().iter().rev().try_for_each(&mut look);
    }

    /// The newest sequence number written before this process started.
    pub fn newest_before_start(&self) -> u64 {
        self.newest_before_start
    }

    /// Subscribes to the newest sequence number.
    pub fn newest(&self) -> watch::Receiver<u64> {
        self.newest.clone()
    }

    /// This node's copy of the other node's events.
    pub fn of_peer(&self) -> &PeerEvents {
        &self.of_peer
    }

    /// The events that this node lost with an earlier machine or state directory, and got back from the other node.
    pub fn former(&self) -> &PeerEvents {
        &self.former
    }
}

impl EventWriter {
    /// Saves events until all reporters have been dropped.
    pub async fn run(mut self) {
        let mut reports = Vec::new();
        while self.queue.recv_many(&mut reports, QUEUE).await > 0 {
            if let Err(error) = self.write(reports.drain(..)) {
                tracing::error!(%error, "cannot save events");
            }
        }
    }

    fn write(&mut self, reports: impl Iterator<Item = Report>) -> Result<(), StateError> {
        let mut newest = *self.newest.borrow();
        let mut saved = Vec::new();
        let mut recent = self.recent.lock();
        for report in reports {
            newest += 1;
            let event = report.numbered(newest).escaped();
            // Strings and numbers always serialize to JSON.
            saved.push((newest, serde_json::to_vec(&event).unwrap_or_default()));
            recent.push_back(event);
        }
        let surplus = recent.len().saturating_sub(self.keep);
        recent.drain(..surplus);
        let oldest_kept = recent.front().map_or(0, |event| event.sequence);
        drop(recent);
        self.newest.send_replace(newest);
        self.state.append(EVENTS, &saved, oldest_kept)
    }
}

impl Report {
    fn numbered(self, sequence: u64) -> Event {
        Event {
            sequence,
            time_ms: gemel_service::unix_ms(self.time),
            severity: self.severity,
            kind: self.kind.to_owned(),
            message: self.message.to_string(),
            message_id: self.message.id().to_owned(),
            arguments: self.message.arguments().to_vec(),
            evidence: self.evidence,
        }
    }
}

impl Event {
    fn escaped(self) -> Self {
        let evidence =
            self.evidence.into_iter().map(|(name, value)| (name, terminal::line(&value))).collect();
        Self { message: terminal::line(&self.message), arguments: escaped(&self.arguments), evidence, ..self }
    }
}

impl ToMessage for Event {
    fn to_message(&self) -> Message {
        Message::from_parts(self.message.clone(), self.message_id.clone(), self.arguments.clone())
    }
}

impl From<Event> for management::Event {
    fn from(event: Event) -> Self {
        let severity = match event.severity {
            Severity::Info => management::Severity::Info,
            Severity::Warning => management::Severity::Warning,
            Severity::Error => management::Severity::Error,
        };
        let (message, message_text) = gemel_rpc::text::encode(&event.to_message());
        Self {
            sequence: event.sequence,
            time_ms: event.time_ms,
            time: gemel_rpc::time::show(event.time_ms),
            severity: severity.into(),
            kind: event.kind,
            message,
            message_text,
            evidence: event.evidence.into_iter().map(|(name, value)| format!("{name}={value}")).collect(),
            node: String::new(),
        }
    }
}

fn escaped(arguments: &[(String, Message)]) -> Vec<(String, Message)> {
    let escape = |value: &Message| {
        Message::from_parts(terminal::line(value), value.id().to_owned(), escaped(value.arguments()))
    };
    arguments.iter().map(|(name, value)| (name.clone(), escape(value))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn block_on(task: impl Future<Output = ()>) {
        tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(task);
    }

    fn run(directory: &std::path::Path, keep: usize, kinds: &[&'static str]) -> Vec<Event> {
        let state = Arc::new(StateDirectory::open(directory).unwrap());
        let (reporter, log, writer) = open(state, keep).unwrap();
        for kind in kinds {
            reporter.log_warning(kind, "it happened", &[("errno", "5".to_owned())]);
        }
        drop(reporter);
        block_on(writer.run());
        log.after(0, usize::MAX)
    }

    #[test]
    fn events_are_numbered_bounded_and_kept_over_a_restart() {
        let place = tempfile::tempdir().unwrap();
        let first = run(place.path(), 3, &["a", "b"]);
        assert_eq!(first.iter().map(|event| event.sequence).collect::<Vec<_>>(), [1, 2]);
        let second = run(place.path(), 3, &["c", "d"]);
        let seen: Vec<_> = second.iter().map(|event| (event.sequence, event.kind.as_str())).collect();
        assert_eq!(seen, [(2, "b"), (3, "c"), (4, "d")]);
        assert_eq!(run(place.path(), 3, &[]), second);
    }

    #[test]
    fn an_event_of_release_0_1_is_shown_as_it_was_stored() {
        let stored =
            r#"{"sequence":1,"time_ms":5,"severity":"info","kind":"x","message":"as it was","evidence":[]}"#;
        let event = management::Event::from(serde_json::from_str::<Event>(stored).unwrap());
        assert_eq!((event.message.as_str(), event.message_text), ("as it was", None));
    }

    #[test]
    fn an_os_error_number_is_evidence() {
        let place = tempfile::tempdir().unwrap();
        let (reporter, log, writer) = open(Arc::new(StateDirectory::open(place.path()).unwrap()), 9).unwrap();
        reporter.log_error("x", Message::plain(std::io::Error::from_raw_os_error(111)), &[]);
        drop(reporter);
        block_on(writer.run());
        let event = log.after(0, 1).remove(0);
        assert_eq!(event.message, "Connection refused");
        assert_eq!(event.evidence, [("os_error".to_owned(), "111".to_owned())]);
    }

    #[test]
    fn control_characters_are_escaped_in_new_events_and_in_stored_ones() {
        let place = tempfile::tempdir().unwrap();
        let state = Arc::new(StateDirectory::open(place.path()).unwrap());
        let stored =
            r#"{"sequence":1,"time_ms":5,"severity":"info","kind":"x","message":"a\nb","evidence":[]}"#;
        state.append(EVENTS, &[(1, stored.into())], 0).unwrap();
        let (reporter, log, writer) = open(state, 9).unwrap();
        reporter.log_info("x", Message::list(["a\u{1b}", "b"]), &[("path", "\r".to_owned())]);
        drop(reporter);
        block_on(writer.run());
        let [old, new] = &log.after(0, 9)[..] else { panic!("not two events") };
        assert_eq!([&old.message, &new.message, &new.evidence[0].1], [r"a\nb", r"a\u{1b}, b", r"\r"]);
        assert_eq!(new.arguments[0].1, r"a\u{1b}");
    }

    #[test]
    fn readers_go_on_where_they_were() {
        let place = tempfile::tempdir().unwrap();
        let state = Arc::new(StateDirectory::open(place.path()).unwrap());
        let (reporter, log, writer) = open(state, 100).unwrap();
        (0..5).for_each(|_| reporter.log_info("tick", "", &[]));
        drop(reporter);
        block_on(writer.run());
        let numbers = |events: Vec<Event>| events.iter().map(|event| event.sequence).collect::<Vec<_>>();
        assert_eq!(numbers(log.after(3, 10)), [4, 5]);
        assert_eq!(numbers(log.after(0, 2)), [4, 5]);
        assert!(log.after(5, 10).is_empty());
        assert_eq!(*log.newest().borrow(), 5);
    }
}
