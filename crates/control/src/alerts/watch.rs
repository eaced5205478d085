//! Tracks what a recipient has been notified of, and decides what to send next.
//!
//! An alert is sent once it has been active for a short time, and again after each repeat interval. Its resolution is
//! sent once it has been gone for a short time. A condition that lasts only seconds, such as a restart, sends nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::control::attention::safe;
use gemel_node::event_log::{Event, Severity as EventSeverity};
use gemel_rpc::management::{Attention, Severity};

/// How long a warning must last before it is sent.
const WARNING_LASTS: Duration = Duration::from_secs(30);
/// How long an error must last before it is sent.
const ERROR_LASTS: Duration = Duration::from_secs(10);
/// How long an alert must be gone before it is reported as resolved.
const GONE_LASTS: Duration = Duration::from_secs(30);

/// How long duplicates of an event are suppressed if the recipient has no repeat interval.
const EVENT_AGAIN: Duration = Duration::from_secs(24 * 3600);
/// Maximum number of subjects reported per event kind in that time, so that an event storm does not flood recipients.
const MOST_SUBJECTS: usize = 20;
/// Events that are sent even though they are only warnings.
const TOLD_WARNINGS: [&str; 3] = ["certificate-expires", "snapshot-failed", "spare-unusable"];

/// A notification that is due.
#[derive(Clone, Debug, PartialEq)]
pub struct Notice {
    /// Why it is due.
    pub news: News,
    /// The active or resolved alert.
    pub matter: Attention,
    /// How long the alert has been, or was, active.
    pub lasted: Duration,
}

/// The reason for a notification.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum News {
    /// The alert has become active.
    Begun,
    /// The alert is still active.
    Still,
    /// The alert is resolved.
    Over,
}

/// The alerts tracked for one recipient. Times come from any monotonic clock.
#[derive(Debug, Default)]
pub struct Watch {
    matters: BTreeMap<Identity, Matter>,
}

/// Identifies an alert while its text changes: kind, subject and node.
type Identity = (String, String, String);

#[derive(Debug)]
struct Matter {
    latest: Attention,
    began: Duration,
    last_seen: Duration,
    told: Option<Duration>,
}

impl Watch {
    /// The notifications that are due at `now`, given the active alerts `seen`. `least` is the minimum severity, and
    /// `repeat` the repeat interval. Alerts that `is_mine` rejects are tracked, but left for the other node to send.
    pub fn look(
        &mut self,
        now: Duration,
        seen: &[Attention],
        least: Severity,
        repeat: Option<Duration>,
        is_mine: impl Fn(&Attention) -> bool,
    ) -> Vec<Notice> {
        for item in seen.iter().filter(|item| item.severity >= i32::from(least)) {
            let identity = (item.kind.clone(), item.about.clone(), item.node.clone());
            let matter = self.matters.entry(identity).or_insert_with(|| Matter {
                latest: item.clone(),
                began: now,
                last_seen: now,
                told: None,
            });
            if item.severity > matter.latest.severity {
                matter.told = None; // escalated since the last notification
            }
            matter.latest = item.clone();
            matter.last_seen = now;
        }
        let mut notices = Vec::new();
        self.matters.retain(|_, matter| {
            let notice = |news, until: Duration| Notice {
                news,
                matter: matter.latest.clone(),
                lasted: until.saturating_sub(matter.began),
            };
            if matter.last_seen < now {
                let is_over = now.saturating_sub(matter.last_seen) >= GONE_LASTS;
                if is_over && matter.told.is_some() {
                    notices.push(notice(News::Over, matter.last_seen));
                }
                return !is_over;
            }
            let must_last =
                if matter.latest.severity() == Severity::Error { ERROR_LASTS } else { WARNING_LASTS };
            let news = match matter.told {
                None if now.saturating_sub(matter.began) >= must_last => Some(News::Begun),
                Some(told) if repeat.is_some_and(|repeat| now.saturating_sub(told) >= repeat) => {
                    Some(News::Still)
                }
                _ => None,
            };
            if let Some(news) = news.filter(|_| is_mine(&matter.latest)) {
                notices.push(notice(news, now));
                matter.told = Some(now);
            }
            true
        });
        notices.sort_by_key(|notice| std::cmp::Reverse(notice.matter.severity));
        notices
    }
}

/// The events recently sent to one recipient, by kind and subject.
#[derive(Debug, Default)]
pub struct Heard(BTreeMap<(String, String), Duration>);

impl Heard {
    /// The notifications that are due at `now` for new events of `node`: errors, and some warnings. `is_in_status`
    /// identifies the kinds that appear as an active alert in the status, and are sent as that instead.
    pub fn look(
        &mut self,
        now: Duration,
        events: &[Event],
        least: Severity,
        repeat: Option<Duration>,
        node: &str,
        is_in_status: impl Fn(&str) -> bool,
    ) -> Vec<Notice> {
        self.0.retain(|_, told| now.saturating_sub(*told) < repeat.unwrap_or(EVENT_AGAIN));
        let mut notices = Vec::new();
        for event in events {
            let severity = match event.severity {
                EventSeverity::Error => Severity::Error,
                _ if TOLD_WARNINGS.contains(&event.kind.as_str()) => Severity::Warning,
                _ => continue,
            };
            let about = event.evidence.first().map_or_else(String::new, |(_, value)| value.clone());
            let known = self.0.keys().filter(|(kind, _)| *kind == event.kind).count();
            let identity = (event.kind.clone(), about.clone());
            if severity < least
                || is_in_status(&event.kind)
                || known >= MOST_SUBJECTS
                || self.0.contains_key(&identity)
            {
                continue;
            }
            self.0.insert(identity, now);
            let matter = Attention {
                severity: severity.into(),
                message: event.message.trim_end_matches('.').to_owned(),
                action: action(&event.kind, node),
                node: node.to_owned(),
                kind: event.kind.clone(),
                about,
                safe: safe(&event.kind),
                ..Attention::default()
            };
            notices.push(Notice { news: News::Begun, matter, lasted: Duration::ZERO });
        }
        notices
    }
}

/// What to do about an event of this kind on `node`. The runbook has more detail.
fn action(kind: &str, node: &str) -> String {
    let action = match kind {
        "pool-stuck" => {
            "fix the disks that have read errors (`gemel disk list`), then restart gemeld on node {}"
        }
        "disk-no-space" => "free up space in that file system on node {}; writes then resume automatically",
        "block-lost" | "rebuild-damage" => {
            "run `gemel pool scrub start --node {}` to repair what can be repaired, then replace the disk that has \
             errors (`gemel disk list`)"
        }
        "map-damaged" => {
            "wait until the other node is in sync (`gemel status`); node {} then recreates its pool automatically. On \
             a single node, export the volumes (`gemel volume export`) and create a new pool"
        }
        "pool-map-lost" => {
            "if the other node serves all volumes (`gemel status`), no action is needed: node {} recreates its pool \
             automatically. Otherwise, restart gemeld on node {} and export the volumes (`gemel volume export`)"
        }
        "certificate-expires" => {
            "obtain a new certificate, and write it and its key to these files on node {}"
        }
        "chap-unreadable" => "follow the instructions in the message",
        "snapshot-failed" => "fix the cause named in the message; the snapshot is retried automatically",
        "spare-unusable" => {
            "run `gemel disk spare remove PATH --node {}`, then add another disk with `gemel disk spare add`"
        }
        _ => "follow the instructions in the message; `gemel event list --node {}` shows related events",
    };
    action.replace("{}", node)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(severity: EventSeverity, kind: &str, about: &str) -> Event {
        let evidence = vec![("initiator".to_owned(), about.to_owned())];
        let message = format!("{kind} {about}.");
        let (kind, message_id, arguments) = (kind.to_owned(), String::new(), Vec::new());
        Event { sequence: 1, time_ms: 0, severity, kind, message, message_id, arguments, evidence }
    }

    fn heard(heard: &mut Heard, now: u64, events: &[Event]) -> Vec<String> {
        let repeat = Some(seconds(3600));
        let is_in_status = |kind: &str| kind == "pool-offline";
        let notices = heard.look(seconds(now), events, Severity::Warning, repeat, "a", is_in_status);
        notices.into_iter().map(|notice| notice.matter.message).collect()
    }

    #[test]
    fn an_event_that_is_an_error_is_told_once_in_a_while() {
        let mut memory = Heard::default();
        let stuck = [event(EventSeverity::Error, "pool-stuck", "")];
        assert_eq!(heard(&mut memory, 0, &stuck), ["pool-stuck "]);
        assert!(heard(&mut memory, 5, &stuck).is_empty());
        assert!(heard(&mut memory, 3599, &stuck).is_empty());
        assert_eq!(heard(&mut memory, 3600, &stuck).len(), 1);
        let others = [
            event(EventSeverity::Error, "pool-offline", ""),
            event(EventSeverity::Warning, "disk-missing", "x"),
            event(EventSeverity::Warning, "snapshot-failed", "mail"),
            event(EventSeverity::Error, "chap-unreadable", "host"),
        ];
        assert_eq!(heard(&mut memory, 3601, &others), ["snapshot-failed mail", "chap-unreadable host"]);
    }

    #[test]
    fn an_event_comes_with_what_is_safe_and_what_to_do() {
        let stuck = [event(EventSeverity::Error, "pool-stuck", "")];
        let notices = Heard::default().look(Duration::ZERO, &stuck, Severity::Warning, None, "b", |_| false);
        let Attention { action, safe, .. } = &notices[0].matter;
        assert!(action.contains("restart gemeld on node b"), "{action}");
        assert!(safe.starts_with("everything that was acknowledged"), "{safe}");
        assert!(TOLD_WARNINGS.iter().all(|kind| !super::safe(kind).is_empty()));
        // A pool that has stopped cannot resync the other node.
        assert!(super::action("map-damaged", "b").contains("wait until"));
        assert!(!super::action("pool-map-lost", "b").contains("wait until"));
    }

    #[test]
    fn a_storm_of_events_is_no_storm_of_mails() {
        let mut memory = Heard::default();
        let about = |number: usize| event(EventSeverity::Error, "chap-unreadable", &number.to_string());
        let told = (0..1000).map(|number| heard(&mut memory, 1, &[about(number)]).len()).sum::<usize>();
        assert_eq!(told, MOST_SUBJECTS);
        assert_eq!(heard(&mut memory, 2, &[event(EventSeverity::Error, "map-damaged", "")]).len(), 1);
    }

    fn seconds(count: u64) -> Duration {
        Duration::from_secs(count)
    }

    fn matter(severity: Severity, message: &str) -> Attention {
        let severity = severity.into();
        let (kind, message) = ("not-redundant".to_owned(), message.to_owned());
        Attention { severity, kind, message, ..Attention::default() }
    }

    struct Told {
        watch: Watch,
        repeat: Option<Duration>,
        is_mine: bool,
    }

    impl Told {
        fn new(repeat: Option<Duration>) -> Self {
            Self { watch: Watch::default(), repeat, is_mine: true }
        }

        fn at(&mut self, now: u64, seen: &[Attention]) -> Vec<(News, u64)> {
            let mine = self.is_mine;
            let notices = self.watch.look(seconds(now), seen, Severity::Warning, self.repeat, |_| mine);
            notices.iter().map(|notice| (notice.news, notice.lasted.as_secs())).collect()
        }
    }

    #[test]
    fn what_lasts_is_told_once_and_so_is_its_end() {
        let mut told = Told::new(None);
        assert_eq!(told.at(0, &[matter(Severity::Warning, "10 %")]), []);
        assert_eq!(told.at(20, &[matter(Severity::Warning, "20 %")]), []);
        assert_eq!(told.at(30, &[matter(Severity::Warning, "30 %")]), [(News::Begun, 30)]);
        assert_eq!(told.at(4000, &[matter(Severity::Warning, "90 %")]), []);
        assert_eq!(told.at(4001, &[]), []);
        assert_eq!(told.at(4030, &[]), [(News::Over, 4000)]);
        assert_eq!(told.at(4031, &[]), []);
    }

    #[test]
    fn what_comes_and_goes_is_not_told() {
        let mut told = Told::new(None);
        let error = [matter(Severity::Error, "gone")];
        assert_eq!(told.at(0, &error), []);
        assert_eq!(told.at(9, &error), []);
        assert_eq!(told.at(10, &[]), []);
        assert_eq!(told.at(60, &[]), []);
        assert!(told.watch.matters.is_empty());
        // A short gap does not resolve the alert.
        told.at(100, &error);
        assert_eq!(told.at(110, &error), [(News::Begun, 10)]);
        assert_eq!(told.at(111, &[]), []);
        assert_eq!(told.at(139, &error), []);
        assert_eq!(told.at(140, &error), []);
    }

    #[test]
    fn it_is_told_again_in_time_and_at_once_when_it_gets_worse() {
        let mut told = Told::new(Some(seconds(3600)));
        let warning = [matter(Severity::Warning, "bad")];
        told.at(0, &warning);
        assert_eq!(told.at(30, &warning), [(News::Begun, 30)]);
        assert_eq!(told.at(3629, &warning), []);
        assert_eq!(told.at(3630, &warning), [(News::Still, 3630)]);
        assert_eq!(told.at(3631, &[matter(Severity::Error, "worse")]), [(News::Begun, 3631)]);
    }

    #[test]
    fn what_is_not_bad_enough_or_another_nodes_is_not_told() {
        let mut told = Told::new(None);
        let info = [matter(Severity::Info, "maintenance")];
        told.at(0, &info);
        assert_eq!(told.at(100, &info), []);
        told.is_mine = false;
        let warning = [matter(Severity::Warning, "bad")];
        told.at(200, &warning);
        assert_eq!(told.at(300, &warning), []);
        // The other node has gone down, so this node sends the alert.
        told.is_mine = true;
        assert_eq!(told.at(301, &warning), [(News::Begun, 101)]);
        // The node that sent an alert also sends its resolution.
        told.is_mine = false;
        assert_eq!(told.at(400, &[]), [(News::Over, 101)]);
    }
}
