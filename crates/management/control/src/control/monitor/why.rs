//! Explains active alerts: finds the decisions and failures that caused them in the node's event log.

use std::ops::ControlFlow;

use super::Monitor;
use crate::control::attention::Kind;
use crate::control::members::decisions::last_decision;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_node::engine::PoolReport;
use gemel_node::event_log::{Event as LoggedEvent, EventLog};
use gemel_rpc::management::{Attention, Event};

/// Maximum number of events that explain an alert. Each event kind appears at most once.
const MAX_CAUSES: usize = 3;

impl Monitor {
    /// Adds the causing events to each alert that has none yet.
    pub(super) fn explain(&self, alerts: &mut [Attention], pool: &PoolReport) {
        for alert in alerts.iter_mut().filter(|alert| alert.why.is_empty()) {
            // Disk events identify a disk by its path.
            let disk = pool.disks.iter().find(|disk| disk.id == alert.about).map_or("", |disk| &disk.path);
            if let Some(kind) = Kind::named(&alert.kind)
                && !kind.events().0.is_empty()
            {
                alert.why = self.why(kind, &[&alert.about, disk]);
            }
        }
    }

    /// The events that have led to an alert about these volumes and this node.
    pub(super) fn explain_volumes(&self, kind: Kind, records: &[&VolumeRecord], node: &str) -> Vec<Event> {
        let mut why =
            self.why(kind, &Vec::from_iter(records.iter().map(|record| record.name.as_str()).chain([node])));
        // A node that was down has no events for that period, only the last decision in the control state.
        if let Some(decision) =
            records.first().and_then(|record| last_decision(record, &self.core.epoch_reason(record)))
            && kind.is_caused_by(&decision.kind)
            && !why.iter().any(|event| event.kind == decision.kind)
        {
            why.push(decision);
        }
        why
    }

    /// The newest events that caused an alert of this kind, oldest first. Each concerns one of `subjects`: volume
    /// names, member names or disk IDs. With no subjects, any event of the right kind matches.
    fn why(&self, kind: Kind, subjects: &[&str]) -> Vec<Event> {
        let subjects: Vec<&str> = subjects.iter().copied().filter(|subject| !subject.is_empty()).collect();
        causes(&self.log, kind, &subjects)
    }
}

fn causes(log: &EventLog, kind: Kind, subjects: &[&str]) -> Vec<Event> {
    let (causes, ends) = kind.events();
    let mut found: Vec<Event> = Vec::new();
    log.look_back(|event| {
        let is_related = ends.iter().chain(causes).any(|kind| *kind == event.kind);
        let is_about =
            is_related && (subjects.is_empty() || subjects.iter().any(|subject| names(event, subject)));
        if is_about && ends.contains(&event.kind.as_str()) {
            return ControlFlow::Break(());
        }
        let is_new = || found.iter().all(|known| known.kind != event.kind);
        if is_about && causes.contains(&event.kind.as_str()) && is_new() {
            found.push(event.clone().into());
        }
        if found.len() < MAX_CAUSES { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    });
    found.reverse();
    found
}

/// Whether an event concerns `subject`: its evidence has that value, or its message has that word.
fn names(event: &LoggedEvent, subject: &str) -> bool {
    let is_end = |character: char| character.is_whitespace() || ":,;()".contains(character);
    event.evidence.iter().any(|(_, value)| value == subject)
        || event.message.split(is_end).any(|word| word == subject)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use gemel_node::event_log::{self, EventReporter};
    use gemel_node::state_directory::StateDirectory;

    fn log_of(report: impl FnOnce(&EventReporter)) -> EventLog {
        let place = tempfile::tempdir().unwrap();
        let state = Arc::new(StateDirectory::open(place.path()).unwrap());
        let (reporter, log, writer) = event_log::open(state, 100).unwrap();
        report(&reporter);
        drop(reporter);
        tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(writer.run());
        log
    }

    fn kinds(events: &[Event]) -> Vec<&str> {
        events.iter().map(|event| event.kind.as_str()).collect()
    }

    #[test]
    fn the_newest_related_events_explain_an_alert() {
        let of = |name: &str| [("volume", name.to_owned())];
        let log = log_of(|events| {
            events.log_warning("volume-solo", "volume x: long ago", &of("x"));
            events.log_info("volume-in-sync", "volume x: in sync on both nodes again", &of("x"));
            events.log_warning("member-lost", "node b is unreachable", &[("member", "b".into())]);
            events.log_warning("volume-solo", "volume y: another volume", &of("y"));
            events.log_warning("volume-solo", "volume x: mirroring suspended on node a", &of("x"));
            events.log_info("sign-in", "anne", &[]);
        });
        let why = causes(&log, Kind::NotRedundant, &["x", "b"]);
        assert_eq!(kinds(&why), ["member-lost", "volume-solo"]);
        assert_eq!(why[1].message, "volume x: mirroring suspended on node a");
        assert_eq!(kinds(&causes(&log, Kind::MemberUnreachable, &["b"])), ["member-lost"]);
        assert!(causes(&log, Kind::MemberUnreachable, &["c"]).is_empty());
    }

    #[test]
    fn an_event_concerns_the_subjects_in_its_message() {
        let log = log_of(|events| {
            events.log_warning("disk-failed", "disk 1 (/dev/sdb) failed: EIO", &[]);
            events.log_warning("disk-failed", "disk 2 (/dev/sdbb) failed: EIO", &[]);
        });
        let why = causes(&log, Kind::DiskOutOfService, &["/dev/sdb"]);
        assert_eq!(why.len(), 1);
        assert!(why[0].message.starts_with("disk 1 "));
    }

    #[test]
    fn no_event_both_causes_and_clears_an_alert() {
        for kind in Kind::ALL {
            let (causes, ends) = kind.events();
            assert_eq!(causes.is_empty(), kind >= Kind::FeatureUnavailable, "{kind:?}");
            assert!(causes.iter().all(|cause| !ends.contains(cause)), "{kind:?}");
        }
    }
}
