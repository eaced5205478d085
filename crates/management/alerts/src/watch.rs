//! Tracks what a recipient has been notified of, and decides what to send next.
//!
//! An alert is sent once it has been active for a short time, and again after each repeat interval. Its resolution is
//! sent once it has been gone for a short time. A condition that lasts only seconds, such as a restart, sends nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use gemel_model::attention::{Kind, safe};
use gemel_model::conditions::escalation::may_escalate;
use gemel_node::event_log::{Event, Severity as EventSeverity};
use gemel_rpc::management::{Attention, Severity};
use serde::{Deserialize, Serialize};

/// How long a warning must last before it is sent.
const WARNING_DELAY: Duration = Duration::from_secs(30);
/// How long an error must last before it is sent.
const ERROR_DELAY: Duration = Duration::from_secs(10);
/// How long an alert must be gone before it is reported as resolved.
const RESOLVED_DELAY: Duration = Duration::from_secs(30);

/// How long duplicates of an event are suppressed if the recipient has no repeat interval.
const EVENT_REPEAT_INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// Maximum number of subjects reported per event kind in that time, so that an event storm does not flood recipients.
const MAX_SUBJECTS: usize = 20;
/// Events that are sent even though they are only warnings.
const NOTIFIED_WARNINGS: [&str; 3] = ["snapshot-failed", "spare-unusable", "spare-used"];
/// The alerts that a volume's primary raises, and that move with the volume.
const PRIMARY_KINDS: [Kind; 7] = [
    Kind::VolumeQuota,
    Kind::ReplicationBehind,
    Kind::ReplicationFailed,
    Kind::ReplicationDiverged,
    Kind::PolicyFailed,
    Kind::SnapshotFailed,
    Kind::WindowInterrupted,
];
/// The alerts that a node can raise only while its pool is online.
const POOL_KINDS: [Kind; 5] =
    [Kind::PoolFilling, Kind::PoolStuck, Kind::DiskNoSpace, Kind::ScrubOverdue, Kind::DataUnrecoverable];

/// A notification that is due.
#[derive(Clone, Debug, PartialEq)]
pub struct Notice {
    /// Why it is due.
    pub news: Transition,
    /// The active or resolved alert.
    pub alert: Attention,
    /// How long the alert has been, or was, active.
    pub lasted: Duration,
}

/// The reason for a notification.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transition {
    /// The alert has become active.
    Begun,
    /// The alert is still active.
    Still,
    /// The alert is resolved.
    Over,
}

/// Decides which of the two nodes sends an alert to a recipient.
#[derive(Clone, Copy, Debug)]
pub struct Responsibility<'a> {
    pub node: &'a str,
    /// Whether it comes first among the reachable nodes.
    pub is_first: bool,
    /// The alerts that the other node last reported.
    pub theirs: &'a [Attention],
    /// Whether only the other node fails to deliver to the recipient.
    pub stands_in: bool,
}

impl Responsibility<'_> {
    /// Whether this node sends the alert. A cluster-wide one is left to the first node only if that has it too.
    pub fn covers(&self, alert: &Attention) -> bool {
        let is_shared =
            || self.theirs.iter().any(|other| (&other.kind, &other.about) == (&alert.kind, &alert.about));
        self.stands_in || alert.node == self.node || alert.node.is_empty() && (self.is_first || !is_shared())
    }
}

/// The alerts tracked for one recipient. Times come from a monotonic clock, which began at the time of day.
#[derive(Debug, Default)]
pub struct AlertTracker {
    active: BTreeMap<Identity, ActiveAlert>,
}

/// Identifies an alert while its text changes: kind, subject and node.
type Identity = (String, String, String);

#[derive(Debug)]
struct ActiveAlert {
    latest: Attention,
    /// The most alerts that have had its identity at once.
    max_count: usize,
    began: Duration,
    last_seen: Duration,
    notified: Option<Duration>,
    /// Whether the recipient awaits its resolution. Unlike `notified`, this stays when the alert is to be sent again.
    is_sent: bool,
}

/// An alert whose resolution a recipient awaits, in the form that outlasts a restart.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SentAlert {
    identity: Identity,
    severity: i32,
    message: String,
    began: Duration,
}

fn identity(alert: &Attention) -> Identity {
    (alert.kind.clone(), alert.about.clone(), alert.node.clone())
}

/// Makes one alert of all that have the same identity, and counts them. The most severe comes first.
fn merged<'a>(alerts: impl Iterator<Item = &'a Attention>) -> BTreeMap<Identity, (Attention, usize)> {
    let mut alerts = Vec::from_iter(alerts);
    alerts.sort_by_key(|alert| std::cmp::Reverse(alert.severity));
    let mut all: BTreeMap<Identity, (Attention, usize)> = BTreeMap::new();
    for alert in alerts {
        let (first, count) = all.entry(identity(alert)).or_insert_with(|| (alert.clone(), 0));
        *count += 1;
        for (text, more) in [(&mut first.message, &alert.message), (&mut first.action, &alert.action)] {
            if !text.contains(more.as_str()) {
                *text = format!("{text}; {more}");
            }
        }
    }
    all
}

/// Whether `active` may be why `gone` is no longer reported: its node cannot look, its pool or volume is offline, or its volume
/// has moved.
fn hides(active: &Attention, gone: &Attention) -> bool {
    match Kind::named(&active.kind) {
        Some(Kind::DataServiceSilent) => gone.node.is_empty() || gone.node == active.node,
        Some(Kind::PoolOffline) => {
            gone.node == active.node && Kind::named(&gone.kind).is_some_and(|kind| POOL_KINDS.contains(&kind))
        }
        Some(Kind::DiskNoSpace) => gone.node == active.node && gone.kind == Kind::PoolStuck.name(),
        Some(Kind::NotServed) => Kind::named(&gone.kind)
            .is_some_and(|kind| kind == Kind::NotRedundant || PRIMARY_KINDS.contains(&kind)),
        Some(kind) if PRIMARY_KINDS.contains(&kind) => {
            (&active.kind, &active.about) == (&gone.kind, &gone.about) && active.node != gone.node
        }
        _ => false,
    }
}

impl AlertTracker {
    /// The tracker after a restart. It reports these alerts as resolved, or else sends them again. Those below the
    /// minimum severity `least` are forgotten, because they would look resolved.
    pub fn resume(sent: &[SentAlert], least: Severity, now: Duration) -> Self {
        let active = sent.iter().cloned().map(|SentAlert { identity, severity, message, began }| {
            let (kind, about, node) = identity.clone();
            let latest = Attention { kind, about, node, severity, message, ..Attention::default() };
            (
                identity,
                ActiveAlert {
                    latest,
                    max_count: 1,
                    began: began.min(now),
                    last_seen: now,
                    notified: None,
                    is_sent: true,
                },
            )
        });
        let active =
            active.filter(|(_, alert)| alert.latest.severity() >= least || may_escalate(&alert.latest));
        Self { active: active.collect() }
    }

    /// The alerts whose resolution the recipient awaits, as far as `node` can tell that by itself.
    pub fn sent(&self, node: &str) -> Vec<SentAlert> {
        let sent = self
            .active
            .values()
            .filter(|alert| alert.is_sent && ["", node].contains(&alert.latest.node.as_str()));
        sent.map(|ActiveAlert { latest, began, .. }| SentAlert {
            identity: identity(latest),
            severity: latest.severity,
            message: latest.message.clone(),
            began: *began,
        })
        .collect()
    }

    /// Makes the active alerts due again.
    pub fn send_again(&mut self) {
        self.active.values_mut().for_each(|alert| alert.notified = None);
    }

    /// Whether the recipient has been notified of an alert, and not yet of its resolution.
    fn has_sent(&self, alert: &Attention) -> bool {
        self.active.get(&identity(alert)).is_some_and(|active| active.is_sent)
    }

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
        // Declaring maintenance does not resolve a loss of redundancy that was sent.
        let is_wanted =
            |item: &&Attention| item.severity() >= least || may_escalate(item) && self.has_sent(item);
        for (key, (item, count)) in merged(seen.iter().filter(is_wanted)) {
            let alert = self.active.entry(key).or_insert_with(|| ActiveAlert {
                latest: item.clone(),
                max_count: count,
                began: now,
                last_seen: now,
                notified: None,
                is_sent: false,
            });
            if item.severity > alert.latest.severity || count > alert.max_count {
                alert.notified = None; // escalated since the last notification
            }
            alert.latest = item;
            alert.max_count = alert.max_count.max(count);
            alert.last_seen = now;
        }
        let mut notices = Vec::new();
        self.active.retain(|_, alert| {
            let notice = |news, until: Duration| Notice {
                news,
                alert: alert.latest.clone(),
                lasted: until.saturating_sub(alert.began),
            };
            if alert.last_seen < now {
                let may_persist = alert.is_sent && seen.iter().any(|other| hides(other, &alert.latest));
                let is_over = !may_persist && now.saturating_sub(alert.last_seen) >= RESOLVED_DELAY;
                if is_over && alert.is_sent {
                    notices.push(notice(Transition::Over, alert.last_seen));
                }
                return !is_over;
            }
            // A restart takes redundancy away for some seconds.
            let is_urgent = alert.latest.severity() == Severity::Error
                && (least == Severity::Error || !may_escalate(&alert.latest));
            let must_last = if is_urgent { ERROR_DELAY } else { WARNING_DELAY };
            let news = match alert.notified {
                None if now.saturating_sub(alert.began) >= must_last => Some(Transition::Begun),
                Some(notified) if repeat.is_some_and(|repeat| now.saturating_sub(notified) >= repeat) => {
                    Some(Transition::Still)
                }
                _ => None,
            };
            if let Some(news) = news.filter(|_| is_mine(&alert.latest)) {
                notices.push(notice(news, now));
                (alert.notified, alert.is_sent) = (Some(now), true);
            }
            true
        });
        notices.sort_by_key(|notice| std::cmp::Reverse(notice.alert.severity));
        notices
    }
}

/// The events recently sent to one recipient, by kind and subject.
#[derive(Debug, Default)]
pub struct RecentEvents(BTreeMap<(String, String), Duration>);

impl RecentEvents {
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
        self.0.retain(|_, notified| now.saturating_sub(*notified) < repeat.unwrap_or(EVENT_REPEAT_INTERVAL));
        let mut notices = Vec::new();
        for event in events {
            let severity = match event.severity {
                EventSeverity::Error => Severity::Error,
                _ if NOTIFIED_WARNINGS.contains(&event.kind.as_str()) => Severity::Warning,
                _ => continue,
            };
            let about = event.evidence.first().map_or_else(String::new, |(_, value)| value.clone());
            let known = self.0.keys().filter(|(kind, _)| *kind == event.kind).count();
            let identity = (event.kind.clone(), about.clone());
            if severity < least
                || is_in_status(&event.kind)
                || known >= MAX_SUBJECTS
                || self.0.contains_key(&identity)
            {
                continue;
            }
            self.0.insert(identity, now);
            let alert = Attention {
                severity: severity.into(),
                message: event.message.trim_end_matches('.').to_owned(),
                action: action(&event.kind, node),
                node: node.to_owned(),
                kind: event.kind.clone(),
                about,
                safe: safe(&event.kind),
                ..Attention::default()
            };
            notices.push(Notice { news: Transition::Begun, alert, lasted: Duration::ZERO });
        }
        notices
    }
}

/// What to do about an event of this kind on `node`. The runbook has more detail.
fn action(kind: &str, node: &str) -> String {
    let action = match kind {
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
        "snapshot-failed" => "fix the cause named in the message; the snapshot is retried automatically",
        "spare-unusable" => {
            "run `gemel disk spare remove PATH --node {}`, then add another disk with `gemel disk spare add`"
        }
        "spare-used" => "remove the failed disk, then run `gemel disk spare add PATH --node {}`",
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

    fn recent_events(recent_events: &mut RecentEvents, now: u64, events: &[Event]) -> Vec<String> {
        let repeat = Some(seconds(3600));
        let is_in_status = |kind: &str| kind == "pool-offline";
        let notices = recent_events.look(seconds(now), events, Severity::Warning, repeat, "a", is_in_status);
        notices.into_iter().map(|notice| notice.alert.message).collect()
    }

    #[test]
    fn an_error_event_is_sent_once_per_interval() {
        let mut memory = RecentEvents::default();
        let stuck = [event(EventSeverity::Error, "pool-stuck", "")];
        assert_eq!(recent_events(&mut memory, 0, &stuck), ["pool-stuck "]);
        assert!(recent_events(&mut memory, 5, &stuck).is_empty());
        assert!(recent_events(&mut memory, 3599, &stuck).is_empty());
        assert_eq!(recent_events(&mut memory, 3600, &stuck).len(), 1);
        let others = [
            event(EventSeverity::Error, "pool-offline", ""),
            event(EventSeverity::Warning, "disk-missing", "x"),
            event(EventSeverity::Warning, "snapshot-failed", "mail"),
            event(EventSeverity::Error, "chap-unreadable", "host"),
        ];
        assert_eq!(
            recent_events(&mut memory, 3601, &others),
            ["snapshot-failed mail", "chap-unreadable host"]
        );
    }

    #[test]
    fn the_use_of_a_spare_is_sent() {
        let used = [event(EventSeverity::Warning, "spare-used", "0")];
        assert_eq!(recent_events(&mut RecentEvents::default(), 0, &used), ["spare-used 0"]);
    }

    #[test]
    fn an_event_comes_with_what_is_safe_and_what_to_do() {
        let lost = [event(EventSeverity::Error, "pool-map-lost", "")];
        let notices =
            RecentEvents::default().look(Duration::ZERO, &lost, Severity::Warning, None, "b", |_| false);
        let Attention { action, safe, .. } = &notices[0].alert;
        assert!(action.contains("restart gemeld on node b"), "{action}");
        assert!(safe.starts_with("in a pair, all data"), "{safe}");
        assert!(NOTIFIED_WARNINGS.iter().all(|kind| !super::safe(kind).is_empty()));
        // A pool that has stopped cannot resync the other node.
        assert!(super::action("map-damaged", "b").contains("wait until"));
        assert!(!super::action("pool-map-lost", "b").contains("wait until"));
    }

    #[test]
    fn a_storm_of_events_is_no_storm_of_mails() {
        let mut memory = RecentEvents::default();
        let about = |number: usize| event(EventSeverity::Error, "chap-unreadable", &number.to_string());
        let notified =
            (0..1000).map(|number| recent_events(&mut memory, 1, &[about(number)]).len()).sum::<usize>();
        assert_eq!(notified, MAX_SUBJECTS);
        assert_eq!(recent_events(&mut memory, 2, &[event(EventSeverity::Error, "map-damaged", "")]).len(), 1);
    }

    fn seconds(count: u64) -> Duration {
        Duration::from_secs(count)
    }

    fn alert(severity: Severity, message: &str) -> Attention {
        let severity = severity.into();
        let (kind, message) = ("not-served".to_owned(), message.to_owned());
        Attention { severity, kind, message, ..Attention::default() }
    }

    struct Recipient {
        watch: AlertTracker,
        repeat: Option<Duration>,
        is_mine: bool,
    }

    impl Recipient {
        fn new(repeat: Option<Duration>) -> Self {
            Self { watch: AlertTracker::default(), repeat, is_mine: true }
        }

        fn at(&mut self, now: u64, seen: &[Attention]) -> Vec<(Transition, u64)> {
            let mine = self.is_mine;
            let notices = self.watch.look(seconds(now), seen, Severity::Warning, self.repeat, |_| mine);
            notices.iter().map(|notice| (notice.news, notice.lasted.as_secs())).collect()
        }
    }

    #[test]
    fn a_lasting_alert_and_its_resolution_are_sent_once() {
        let mut notified = Recipient::new(None);
        assert_eq!(notified.at(0, &[alert(Severity::Warning, "10 %")]), []);
        assert_eq!(notified.at(20, &[alert(Severity::Warning, "20 %")]), []);
        assert_eq!(notified.at(30, &[alert(Severity::Warning, "30 %")]), [(Transition::Begun, 30)]);
        assert_eq!(notified.at(4000, &[alert(Severity::Warning, "90 %")]), []);
        assert_eq!(notified.at(4001, &[]), []);
        assert_eq!(notified.at(4030, &[]), [(Transition::Over, 4000)]);
        assert_eq!(notified.at(4031, &[]), []);
    }

    #[test]
    fn alerts_with_the_same_identity_are_all_sent_and_only_once() {
        let mut tracker = AlertTracker::default();
        let mut sent = |now, seen: &[Attention]| {
            let notices = tracker.look(seconds(now), seen, Severity::Warning, None, |_| true);
            Vec::from_iter(notices.into_iter().map(|notice| notice.alert.message))
        };
        let both = [alert(Severity::Error, "one"), alert(Severity::Warning, "two")];
        assert!(sent(0, &both[..1]).is_empty());
        assert_eq!(sent(30, &both[..1]), ["one"]);
        assert_eq!(sent(35, &both), ["one; two"]);
        assert!(sent(40, &both).is_empty());
    }

    #[test]
    fn a_transient_alert_is_not_sent() {
        let mut notified = Recipient::new(None);
        let error = [alert(Severity::Error, "gone")];
        assert_eq!(notified.at(0, &error), []);
        assert_eq!(notified.at(9, &error), []);
        assert_eq!(notified.at(10, &[]), []);
        assert_eq!(notified.at(60, &[]), []);
        assert!(notified.watch.active.is_empty());
        // A short gap does not resolve the alert.
        notified.at(100, &error);
        assert_eq!(notified.at(110, &error), [(Transition::Begun, 10)]);
        assert_eq!(notified.at(111, &[]), []);
        assert_eq!(notified.at(139, &error), []);
        assert_eq!(notified.at(140, &error), []);
    }

    #[test]
    fn a_recipient_of_warnings_is_not_told_of_a_quick_restart() {
        let mut notified = Recipient::new(None);
        let seen = [Attention { kind: "not-redundant".into(), ..alert(Severity::Error, "alone") }];
        assert_eq!([0, 29, 30].map(|time| notified.at(time, &seen).len()), [0, 0, 1]);
    }

    #[test]
    fn maintenance_does_not_resolve_a_loss_of_redundancy() {
        let mut pager = AlertTracker::default();
        let mut at = |time, severity| {
            let seen = [Attention { kind: "not-redundant".into(), ..alert(severity, "alone") }];
            pager.look(seconds(time), &seen, Severity::Error, None, |_| true).len()
        };
        assert_eq!([at(0, Severity::Error), at(10, Severity::Error), at(100, Severity::Warning)], [0, 1, 0]);
    }

    #[test]
    fn an_alert_is_repeated_on_schedule_and_on_escalation() {
        let mut notified = Recipient::new(Some(seconds(3600)));
        let warning = [alert(Severity::Warning, "bad")];
        notified.at(0, &warning);
        assert_eq!(notified.at(30, &warning), [(Transition::Begun, 30)]);
        assert_eq!(notified.at(3629, &warning), []);
        assert_eq!(notified.at(3630, &warning), [(Transition::Still, 3630)]);
        assert_eq!(notified.at(3631, &[alert(Severity::Error, "worse")]), [(Transition::Begun, 3631)]);
    }

    #[test]
    fn minor_alerts_and_those_of_the_other_node_are_not_sent() {
        let mut notified = Recipient::new(None);
        let info = [alert(Severity::Info, "maintenance")];
        notified.at(0, &info);
        assert_eq!(notified.at(100, &info), []);
        notified.is_mine = false;
        let warning = [alert(Severity::Warning, "bad")];
        notified.at(200, &warning);
        assert_eq!(notified.at(300, &warning), []);
        // The other node has gone down, so this node sends the alert.
        notified.is_mine = true;
        assert_eq!(notified.at(301, &warning), [(Transition::Begun, 101)]);
        // The node that sent an alert also sends its resolution.
        notified.is_mine = false;
        assert_eq!(notified.at(400, &[]), [(Transition::Over, 101)]);
    }

    #[test]
    fn the_second_node_sends_what_the_first_does_not_see_or_cannot_deliver() {
        let of = |about: &str, node: &str| Attention {
            about: about.into(),
            node: node.into(),
            ..alert(Severity::Error, "")
        };
        let seen = [of("own", "b"), of("unseen", ""), of("shared", ""), of("theirs", "a")];
        let sent = |is_first, stands_in| {
            let responsibility = Responsibility { node: "b", is_first, theirs: &seen[2..], stands_in };
            seen.each_ref().map(|alert| responsibility.covers(alert))
        };
        assert_eq!(sent(false, false), [true, true, false, false]);
        assert_eq!(sent(true, false), [true, true, true, false]);
        assert_eq!(sent(false, true), [true; 4]);
    }

    #[test]
    fn an_alert_that_a_restart_has_ended_is_resolved() {
        let (mut before, error) = (Recipient::new(None), [alert(Severity::Error, "gone")]);
        before.at(0, &error);
        assert_eq!(before.watch.sent("a"), []);
        before.at(10, &error);
        let restarted = || Recipient {
            watch: AlertTracker::resume(&before.watch.sent("a"), Severity::Warning, seconds(100)),
            ..Recipient::new(None)
        };
        let mut ended = restarted();
        assert_eq!([ended.at(101, &[]), ended.at(130, &[])], [vec![], vec![(Transition::Over, 100)]]);
        assert_eq!(ended.watch.sent("a"), []);
        assert_eq!(restarted().at(101, &error), [(Transition::Begun, 101)]);
    }

    #[test]
    fn a_higher_minimum_severity_resolves_nothing_after_a_restart() {
        let (mut before, warning) = (Recipient::new(None), [alert(Severity::Warning, "bad")]);
        assert_eq!([0, 30].map(|time| before.at(time, &warning).len()), [0, 1]);
        let mut after = AlertTracker::resume(&before.watch.sent("a"), Severity::Error, seconds(100));
        assert_eq!(after.look(seconds(200), &warning, Severity::Error, None, |_| true), []);
    }

    #[test]
    fn a_hung_data_plane_an_outage_or_a_move_resolves_no_alert() {
        let of = |kind: Kind, node: &str| Attention {
            kind: kind.name().into(),
            node: node.into(),
            ..alert(Severity::Error, "")
        };
        for (sent, later, is_resolved) in [
            (Kind::VolumeQuota, of(Kind::DataServiceSilent, "a"), false),
            (Kind::VolumeQuota, of(Kind::DataServiceSilent, "b"), true),
            (Kind::VolumeQuota, of(Kind::VolumeQuota, "b"), false),
            (Kind::PoolFilling, of(Kind::PoolFilling, "b"), true),
            (Kind::NotRedundant, of(Kind::NotServed, "b"), false),
            (Kind::VolumeQuota, of(Kind::NotServed, "b"), false),
            (Kind::PoolFilling, of(Kind::NotServed, "b"), true),
            (Kind::PoolFilling, of(Kind::PoolOffline, "a"), false),
            (Kind::ScrubOverdue, of(Kind::PoolOffline, "a"), false),
            (Kind::ScrubOverdue, of(Kind::PoolOffline, "b"), true),
            (Kind::OnBattery, of(Kind::PoolOffline, "a"), true),
            (Kind::PoolStuck, of(Kind::DiskNoSpace, "a"), false),
        ] {
            let mut notified = Recipient::new(None);
            notified.at(0, &[of(sent, "a")]);
            assert_eq!(notified.at(30, &[of(sent, "a")]), [(Transition::Begun, 30)]);
            notified.is_mine = false;
            let over = [notified.at(100, &[later]).len(), notified.at(200, &[]).len()];
            assert_eq!(over, if is_resolved { [1, 0] } else { [0, 1] }, "{sent:?}");
        }
    }
}
