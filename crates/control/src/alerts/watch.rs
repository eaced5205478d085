//! What one who is told has been told, and what he is to be told next.
//!
//! A matter is told when it has stayed for a moment, again after the repetition's time, and its end when it has been
//! gone for a moment: what comes and goes within seconds, as a restart does, is not worth a mail.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::control::attention::safe;
use gemel_node::event_log::{Event, Severity as EventSeverity};
use gemel_rpc::management::{Attention, Severity};

/// How long a warning has to last before it is told.
const WARNING_LASTS: Duration = Duration::from_secs(30);
/// How long an error has to last before it is told.
const ERROR_LASTS: Duration = Duration::from_secs(10);
/// How long something has to be gone before its end is told.
const GONE_LASTS: Duration = Duration::from_secs(30);

/// After how long an event like one that was told is news again, where nothing is repeated.
const EVENT_AGAIN: Duration = Duration::from_secs(24 * 3600);
/// Of how many things of a kind of event somebody is told in that time: a storm of events is no storm of mails.
const MOST_SUBJECTS: usize = 20;
/// Events that are told although they are warnings.
const TOLD_WARNINGS: [&str; 3] = ["certificate-expires", "snapshot-failed", "spare-unusable"];

/// What is to be told.
#[derive(Clone, Debug, PartialEq)]
pub struct Notice {
    /// Why now.
    pub news: News,
    /// What is, or was, the matter.
    pub matter: Attention,
    /// For how long it has been, or was, so.
    pub lasted: Duration,
}

/// Why something is told.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum News {
    /// It is the matter now.
    Begun,
    /// It is still the matter.
    Still,
    /// It is over.
    Over,
}

/// The memory of one who is told. Times are those of any clock that only goes on.
#[derive(Debug, Default)]
pub struct Watch {
    matters: BTreeMap<Identity, Matter>,
}

/// What makes two reports ones of the same matter, though their texts differ.
type Identity = (String, String, String);

#[derive(Debug)]
struct Matter {
    latest: Attention,
    began: Duration,
    last_seen: Duration,
    told: Option<Duration>,
}

impl Watch {
    /// What is to be told at `now`, when `seen` is the matter. `least` is how bad it has to be; `repeat` after how
    /// long it is told again. What `is_mine` does not accept is followed but left for another node to tell.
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
                matter.told = None; // worse than what was told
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

/// The events of which one who is told was told lately, by kind and by what they are about.
#[derive(Debug, Default)]
pub struct Heard(BTreeMap<(String, String), Duration>);

impl Heard {
    /// What is to be told at `now` of new events of `node`: errors, and some warnings. `is_in_status` knows the kinds that show
    /// as a matter of the status, and are told as that.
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
                why: Vec::new(),
                safe: safe(&event.kind),
            };
            notices.push(Notice { news: News::Begun, matter, lasted: Duration::ZERO });
        }
        notices
    }
}

/// What to do about such an event of `node`. The runbook says more.
fn action(kind: &str, node: &str) -> String {
    let action = match kind {
        "pool-stuck" => {
            "mend disks that give read errors (`gemel disk list`), then restart gemeld on node {}"
        }
        "disk-no-space" => "make room in that file system on node {}: writes go on by themselves then",
        "block-lost" | "rebuild-damage" => {
            "`gemel pool scrub start --node {}` repairs what can be; then replace the disk that has errors (`gemel disk \
             list`)"
        }
        "map-damaged" => {
            "wait until the other node is in sync (`gemel status`): node {} makes its pool anew by itself then; without \
             another one copy the volumes away (`gemel volume export`) and make a new pool"
        }
        "pool-map-lost" => {
            "nothing, if the other node serves all volumes (`gemel status`): node {} makes its pool anew by itself; if \
             not, restart gemeld on node {} and copy the volumes away (`gemel volume export`)"
        }
        "certificate-expires" => "have the next one made, and write it and its key to these files on node {}",
        "chap-unreadable" => "what that says",
        "snapshot-failed" => "what that says; it is tried again by itself",
        "spare-unusable" => {
            "`gemel disk spare remove PATH --node {}`, then `gemel disk spare add` with another one"
        }
        _ => "what that says; `gemel event list --node {}` shows what else has happened",
    };
    action.replace("{}", node)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(severity: EventSeverity, kind: &str, about: &str) -> Event {
        let evidence = vec![("initiator".to_owned(), about.to_owned())];
        let message = format!("{kind} {about}.");
        Event { sequence: 1, time_ms: 0, severity, kind: kind.to_owned(), message, evidence }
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
        // A pool that has stopped brings no other node up to date.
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
        // A short absence does not end it.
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
        // The other node has gone meanwhile: it is this one's to tell.
        told.is_mine = true;
        assert_eq!(told.at(301, &warning), [(News::Begun, 101)]);
        // Its end is told by who told of it.
        told.is_mine = false;
        assert_eq!(told.at(400, &[]), [(News::Over, 101)]);
    }
}
