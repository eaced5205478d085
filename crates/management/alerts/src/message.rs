//! The text of an alert: what happened, what is safe, and what to do. Always in English.

use std::fmt::Write;

use serde::Serialize;

use super::watch::{Notice, Transition};
use gemel_node::event_log::{Event, Severity as EventSeverity};
use gemel_rpc::json::name;
use gemel_rpc::management::{self, Attention, Health, Severity, Status};
use gemel_rpc::size::show as show_size;
use gemel_rpc::time::{show as show_time, show_duration};
use gemel_service::terminal;

/// Maximum length of an email subject, in characters. Longer subjects are truncated.
const MAX_SUBJECT: usize = 160;
/// Number of recent events at the end of a message.
const EVENTS: usize = 10;

/// A message to an alert recipient, sent as an email or as JSON.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Message {
    /// The cluster's name.
    pub cluster: String,
    /// The node that sends it.
    pub node: String,
    /// When, in RFC 3339.
    pub time: String,
    /// The highest severity in the message: `info`, `warning` or `error`.
    pub severity: String,
    /// A one-line summary.
    pub subject: String,
    /// The full text, for people.
    pub text: String,
    /// The same content in structured form, for programs.
    pub items: Vec<Item>,
}

/// One alert within a message.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Item {
    /// `begun`, `still` or `over`.
    pub news: &'static str,
    /// `info`, `warning` or `error`.
    pub severity: String,
    /// The kind of alert.
    pub kind: String,
    /// The member or disk concerned.
    pub about: String,
    /// The node concerned.
    pub of_node: String,
    /// A description of the problem.
    pub message: String,
    /// The events that led to it, oldest first.
    pub why: Vec<String>,
    /// What is safe.
    pub safe: String,
    /// What to do.
    pub action: String,
    /// How long the condition has lasted.
    pub lasted_seconds: u64,
}

/// The sender and time of a message.
#[derive(Clone, Debug)]
pub struct Sender {
    pub cluster: String,
    pub node: String,
    /// The address of the node's console, if it is reachable from other machines.
    pub console: Option<String>,
    /// Milliseconds since 1970.
    pub now_ms: u64,
}

impl Sender {
    /// A message about `notices`, which must not be empty.
    pub fn news(&self, notices: &[Notice], status: &Status, events: &[Event]) -> Message {
        let mut text = String::new();
        for notice in notices {
            let Notice { news, alert, lasted } = notice;
            let lasted = show_duration(lasted.as_secs());
            // Writing to a string does not fail.
            let _ = match news {
                Transition::Begun => writeln!(text, "{}: {}.", heading(alert), alert.message),
                Transition::Still => writeln!(text, "STILL ACTIVE after {lasted}: {}.", alert.message),
                Transition::Over => writeln!(text, "RESOLVED after {lasted}: {}.", alert.message),
            };
            if *news != Transition::Over {
                write_advice(&mut text, alert);
            }
            text.push('\n');
        }
        let others = status.attention.iter().filter(|item| {
            item.severity() >= Severity::Warning && !notices.iter().any(|notice| is_same(&notice.alert, item))
        });
        for item in others {
            let _ = writeln!(text, "Also active: {}.", item.message);
            write_advice(&mut text, item);
            text.push('\n');
        }
        self.write_footer(&mut text, status, events);
        let first = notices.first();
        let subject = first.map_or_else(String::new, |notice| match notice.news {
            Transition::Begun => format!("{}: {}", heading(&notice.alert), notice.alert.message),
            Transition::Still => format!("still active: {}", notice.alert.message),
            Transition::Over => format!("resolved: {}", notice.alert.message),
        });
        let more =
            if notices.len() > 1 { format!(" (and {} more)", notices.len() - 1) } else { String::new() };
        let bad = notices.iter().filter(|notice| notice.news != Transition::Over);
        let severity = bad.map(|notice| notice.alert.severity()).max().unwrap_or(Severity::Info);
        let items = notices.iter().map(item).collect();
        let alerts: Vec<_> = notices.iter().map(|notice| &notice.alert).collect();
        let text = terminal::page(&text, &(alerts, &status.attention, &status.summary));
        self.message(severity, format!("{}{more}", cut(&subject)), text, items)
    }

    /// The daily summary, sent even if there is nothing to report.
    pub fn summary(&self, status: &Status, events: &[Event]) -> Message {
        let health = name::<Health>(status.health);
        let mut text = format!("Health: {health}.\n\n");
        for alert in &status.attention {
            let _ = writeln!(text, "{}: {}.", heading(alert), alert.message);
            write_advice(&mut text, alert);
            text.push('\n');
        }
        for pool in &status.pools {
            let used = pool.used_bytes as f64 * 100.0 / pool.capacity_bytes.max(1) as f64;
            let _ = writeln!(
                text,
                "Pool of node {}: {used:.0} % of {} used.",
                pool.node,
                show_size(pool.capacity_bytes)
            );
        }
        let _ = writeln!(text, "Volumes: {}.\n", status.volumes.len());
        self.write_footer(&mut text, status, events);
        let text = terminal::page(&text, &(&status.attention, &status.summary));
        let worst = status.attention.iter().map(Attention::severity).max().unwrap_or(Severity::Info);
        self.message(worst, format!("daily summary: {health}"), text, Vec::new())
    }

    /// The message that `gemel alert test` sends.
    pub fn test(&self) -> Message {
        let text = format!(
            "This is a test message from node {} of cluster {}. Alert delivery works.\n",
            self.node, self.cluster
        );
        self.message(Severity::Info, "test message".to_owned(), text, Vec::new())
    }

    fn write_footer(&self, text: &mut String, status: &Status, events: &[Event]) {
        if !status.summary.is_empty() {
            let _ = writeln!(text, "Impact of another failure: {}\n", status.summary);
        }
        let bad: Vec<&Event> = events.iter().filter(|event| event.severity != EventSeverity::Info).collect();
        if !bad.is_empty() {
            let _ = writeln!(text, "Recent warnings on node {}:", self.node);
            for event in &bad[bad.len().saturating_sub(EVENTS)..] {
                let _ = writeln!(text, "  {}  {}", show_time(event.time_ms), event.message);
            }
            text.push('\n');
        }
        let _ = writeln!(text, "More details: gemel status; gemel event list --node {}", self.node);
        if let Some(console) = &self.console {
            let _ = writeln!(text, "Console: {console}");
        }
        let _ = writeln!(text, "Runbook: /usr/share/doc/gemel-tools/runbook.md on each machine");
    }

    fn message(&self, severity: Severity, subject: String, text: String, items: Vec<Item>) -> Message {
        Message {
            cluster: self.cluster.clone(),
            node: self.node.clone(),
            time: show_time(self.now_ms),
            severity: name::<Severity>(severity.into()),
            subject: format!("[gemel {}] {subject}", self.cluster),
            text,
            items,
        }
    }
}

/// Writes the events that led to an alert, what is safe, what to do, and the name of its runbook section.
fn write_advice(text: &mut String, alert: &Attention) {
    for event in &alert.why {
        let _ = writeln!(text, "  Cause: {}.", event.line().trim_end_matches('.'));
    }
    if !alert.safe.is_empty() {
        let _ = writeln!(text, "  What is safe: {}", alert.safe);
    }
    let _ = writeln!(text, "  What to do: {}.", alert.action);
    let _ = writeln!(text, "  Runbook section: {}", alert.kind);
}

fn item(notice: &Notice) -> Item {
    let alert = &notice.alert;
    Item {
        news: match notice.news {
            Transition::Begun => "begun",
            Transition::Still => "still",
            Transition::Over => "over",
        },
        severity: name::<Severity>(alert.severity),
        kind: alert.kind.clone(),
        about: alert.about.clone(),
        of_node: alert.node.clone(),
        message: alert.message.clone(),
        why: alert.why.iter().map(management::Event::line).collect(),
        safe: alert.safe.clone(),
        action: alert.action.clone(),
        lasted_seconds: notice.lasted.as_secs(),
    }
}

fn heading(alert: &Attention) -> &'static str {
    match alert.severity() {
        Severity::Error => "ERROR",
        Severity::Warning => "WARNING",
        Severity::Info | Severity::Unspecified => "NOTE",
    }
}

fn is_same(one: &Attention, other: &Attention) -> bool {
    (&one.kind, &one.about, &one.node) == (&other.kind, &other.about, &other.node)
}

/// Truncates to one line of at most [`MAX_SUBJECT`] characters.
fn cut(text: &str) -> String {
    let line: String = text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect();
    match line.char_indices().nth(MAX_SUBJECT) {
        Some((end, _)) => format!("{}…", &line[..end]),
        None => line,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use gemel_rpc::management;

    fn notice(news: Transition, severity: Severity, message: &str) -> Notice {
        let action = "start node b".to_owned();
        let (kind, message) = ("not-redundant".to_owned(), message.to_owned());
        let event = management::Event {
            time: "03:12".into(),
            message: "node b is gone".into(),
            ..Default::default()
        };
        let (why, safe) = (vec![event], "everything, on node a.".to_owned());
        let alert =
            Attention { severity: severity.into(), kind, message, action, why, safe, ..Attention::default() };
        Notice { news, alert, lasted: Duration::from_secs(90) }
    }

    fn sender() -> Sender {
        let console = Some("https://a.example.org:3262".into());
        Sender { cluster: "main".into(), node: "a".into(), console, now_ms: 1_500 }
    }

    #[test]
    fn an_alert_says_what_happened_what_is_safe_and_what_to_do() {
        let summary = "Node a is alone: its loss stops everything.".to_owned();
        let other = Attention {
            severity: 2,
            kind: "k".into(),
            message: "a disk is gone".into(),
            ..Attention::default()
        };
        let status = Status { summary, attention: vec![other], ..Status::default() };
        let notices = [
            notice(Transition::Begun, Severity::Warning, "volume x: only node a has all data"),
            notice(Transition::Over, Severity::Error, "volume y: not served"),
        ];
        let message = sender().news(&notices, &status, &[]);
        assert_eq!(message.subject, "[gemel main] WARNING: volume x: only node a has all data (and 1 more)");
        assert_eq!(message.severity, "warning");
        for part in [
            "WARNING: volume x: only node a has all data.\n  Cause: 03:12 node b is gone.\n  What is safe: everything, on \
             node a.\n  What to do: start node b.\n  Runbook section: not-redundant\n",
            "RESOLVED after 1m: volume y: not served.",
            "Also active: a disk is gone.",
            "Impact of another failure: Node a is alone",
            "Console: https://a.example.org:3262\n",
        ] {
            assert!(message.text.contains(part), "{part} in {}", message.text);
        }
        assert_eq!(message.items.iter().map(|item| item.news).collect::<Vec<_>>(), ["begun", "over"]);
    }

    #[test]
    fn a_daily_summary_says_how_things_are_also_when_all_is_well() {
        let pool = management::Pool {
            node: "a".into(),
            capacity_bytes: 8 << 40,
            used_bytes: 2 << 40,
            ..Default::default()
        };
        let volumes = vec![management::Volume::default(); 3];
        let summary = "Everything is on both nodes.".to_owned();
        let mut status =
            Status { health: Health::Ok.into(), summary, pools: vec![pool], volumes, ..Status::default() };
        let well = sender().summary(&status, &[]);
        assert_eq!((&*well.subject, &*well.severity), ("[gemel main] daily summary: ok", "info"));
        assert_eq!(
            well.text,
            "Health: ok.\n\nPool of node a: 25 % of 8T used.\nVolumes: 3.\n\n\
             Impact of another failure: Everything is on both nodes.\n\n\
             More details: gemel status; gemel event list --node a\nConsole: https://a.example.org:3262\n\
             Runbook: /usr/share/doc/gemel-tools/runbook.md on each machine\n"
        );
        status.health = Health::Degraded.into();
        status.attention =
            vec![notice(Transition::Begun, Severity::Warning, "node b cannot be reached").alert];
        let bad = sender().summary(&status, &[]);
        assert_eq!((&*bad.subject, &*bad.severity), ("[gemel main] daily summary: degraded", "warning"));
        assert!(bad.text.contains("WARNING: node b cannot be reached.\n  Cause: "), "{}", bad.text);
        assert!(bad.text.contains("  What to do: start node b.\n"), "{}", bad.text);
    }

    #[test]
    fn a_subject_is_one_line_of_bounded_length() {
        let long = format!("é\r\nBcc: x{}", "é".repeat(500));
        let message =
            sender().news(&[notice(Transition::Still, Severity::Error, &long)], &Status::default(), &[]);
        assert!(!message.subject.contains(['\r', '\n']));
        assert!(message.subject.chars().count() < MAX_SUBJECT + 40);
    }
}
