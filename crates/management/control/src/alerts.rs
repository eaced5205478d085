//! Notifies recipients when an alert becomes active and when it is resolved, and of error events that have no
//! corresponding alert.
//!
//! Each node polls its own status every few seconds, and reports problems with its own pool. Cluster-wide problems are
//! reported by the first reachable node in name order, so they are reported once, even if a node is down. If the nodes
//! cannot reach each other, both report. A node also reports what the other one does not see or cannot deliver.
//!
//! Recipients are part of the control state. A restarted node reports active alerts again, and the resolution of those that
//! it had sent. It sends a summary to a recipient that has missed messages.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::time::Instant;

use super::control::attention::Kind;
use super::control::{Control, now_ms};
use gemel_alerts::deliver::{self, DeliveryError};
use gemel_alerts::message::{Message, Sender};
use gemel_alerts::watch::{AlertTracker, RecentEvents, Responsibility, SentAlert};
use gemel_base::sync::Mutex;
use gemel_cluster::name::AlertName;
use gemel_cluster::state::alert::{AlertTarget, Channel};
use gemel_message::{ToMessage, message};
use gemel_node::event_log::{Event, EventLog, EventReporter};
use gemel_node::last_errors::Attempt;
use gemel_node::remembered::Remembered;
use gemel_plan::recipients::severity;
use gemel_rpc::management::{AlertTest, Attention, Status};

/// Status polling interval.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum number of queued messages for an unreachable recipient. The oldest give way to a summary.
const MAX_WAITING: usize = 32;
/// Initial and maximum delay before a failed delivery is retried.
const RETRY: [Duration; 2] = [Duration::from_secs(15), Duration::from_secs(600)];
/// The delays before a mail is sent again to addresses that its server has deferred, as greylisting does.
const DEFERRED_RETRY_MINUTES: [u64; 6] = [1, 2, 4, 8, 16, 32];
/// How much later than the other node this one may notice the end of a problem.
const MAX_LAG: Duration = Duration::from_secs(60);
/// Number of recent events to search for the warnings at the end of a message.
const EVENTS: usize = 200;
const MINUTE_MS: u64 = 60_000;
const DAY_MS: u64 = 24 * 60 * MINUTE_MS;

/// The node's alert sender, shared with the management service.
pub struct Alerts {
    control: Arc<Control>,
    log: EventLog,
    events: EventReporter,
    /// The address of this node's console, if it is reachable from other machines.
    console: Option<String>,
    // A lock because management calls may move between threads. Held only to copy values.
    deliveries: Mutex<BTreeMap<AlertName, Delivery>>,
    /// The recipients whose last delivery has failed.
    failing: Remembered<BTreeSet<AlertName>>,
    /// The alerts whose resolution each recipient awaits.
    sent: Remembered<BTreeMap<AlertName, Vec<SentAlert>>>,
}

/// The delivery status of a recipient.
#[derive(Clone, Debug, Default)]
pub struct Delivery {
    /// Time of the last successful delivery, in Unix milliseconds, or 0 if there has been none.
    pub delivered_ms: u64,
    /// Why the last delivery failed. Empty if it succeeded.
    pub trouble: gemel_message::Message,
}

/// A recipient, with what it has been sent and what is queued for it.
struct Recipient {
    target: AlertTarget,
    watch: AlertTracker,
    recent_events: RecentEvents,
    waiting: VecDeque<Message>,
    /// The oldest message was just refused, so the newest is tried next.
    tries_newest: bool,
    /// Messages were given up, and a summary is due in their place.
    has_missed: bool,
    /// The queue has overflowed. The summary waits for the next delivery, or it would push out further messages.
    has_overflowed: bool,
    is_being_delivered: bool,
    retry_at: Option<Instant>,
    retry_after: Duration,
}

impl Recipient {
    fn new(target: AlertTarget, watch: AlertTracker) -> Self {
        Self {
            target,
            watch,
            recent_events: RecentEvents::default(),
            waiting: VecDeque::new(),
            tries_newest: false,
            has_missed: false,
            has_overflowed: false,
            is_being_delivered: false,
            retry_at: None,
            retry_after: RETRY[0],
        }
    }

    /// Keeps what is queued, because a change is how a failing recipient is repaired.
    fn change(&mut self, target: AlertTarget) {
        // An alert below a higher minimum severity would look resolved.
        if target.least > self.target.least {
            self.watch = AlertTracker::default();
        }
        self.watch.send_again();
        (self.target, self.recent_events) = (target, RecentEvents::default());
        (self.retry_at, self.retry_after, self.tries_newest) = (None, RETRY[0], false);
    }

    fn queue(&mut self, message: Message) {
        if self.waiting.len() >= MAX_WAITING {
            self.waiting.pop_front();
            self.has_overflowed = true;
        }
        self.waiting.push_back(message);
        // A new message triggers an immediate retry.
        self.retry_at = None;
    }

    fn next_message(&self) -> Option<&Message> {
        if self.tries_newest { self.waiting.back() } else { self.waiting.front() }
    }

    /// If the recipient has taken a later message, it would refuse the oldest for ever.
    fn record_delivery(&mut self, message: &Message) {
        self.retry_after = RETRY[0];
        let has_skipped = std::mem::take(&mut self.tries_newest);
        match self.waiting.iter().position(|queued| queued == message) {
            Some(0) => drop(self.waiting.pop_front()),
            Some(index) if has_skipped => {
                self.waiting.drain(..=index);
                self.has_missed = true;
            }
            _ => {}
        }
        if self.waiting.len() < MAX_WAITING {
            self.has_missed |= std::mem::take(&mut self.has_overflowed);
        }
    }

    fn record_failure(&mut self, may_concern_contents: bool) {
        self.tries_newest = may_concern_contents && !self.tries_newest && self.waiting.len() > 1;
        if !self.tries_newest {
            self.retry_at = Some(Instant::now() + self.retry_after);
            self.retry_after = (self.retry_after * 2).min(RETRY[1]);
        }
    }
}

/// Asks the other node for its own status. `None` if there is none, or if it does not answer.
pub type OtherStatus = Box<dyn Fn() -> BoxFuture<'static, Option<Status>>>;

/// The alerts that the other node last reported. They stay while it is silent, because that does not resolve them.
#[derive(Default)]
struct OtherAlerts {
    active: Vec<Attention>,
    is_current: bool,
    /// Its recent cluster-wide alerts, each with the time when it last had them.
    recent: BTreeMap<(String, String), (Attention, Duration)>,
}

impl OtherAlerts {
    fn update(&mut self, answer: Option<Status>, now: Duration) {
        self.is_current = answer.is_some();
        if let Some(status) = answer {
            self.active = status.attention;
        }
        self.recent.retain(|_, (_, seen)| now.saturating_sub(*seen) < MAX_LAG);
        for item in self.active.iter().filter(|item| item.node.is_empty()) {
            self.recent.insert((item.kind.clone(), item.about.clone()), (item.clone(), now));
        }
    }

    /// The alerts that it has, or had until a moment ago.
    fn known(&self) -> Vec<Attention> {
        let own = self.active.iter().filter(|item| !item.node.is_empty());
        own.chain(self.recent.values().map(|(item, _)| item)).cloned().collect()
    }
}

type Recipients = Rc<RefCell<BTreeMap<AlertName, Recipient>>>;

impl Alerts {
    /// The alerts of a node.
    pub fn new(
        control: Arc<Control>,
        log: EventLog,
        events: EventReporter,
        console: Option<String>,
    ) -> Arc<Self> {
        let failing = control.core.remembered("undelivered.json");
        let sent = control.core.remembered("sent-alerts.json");
        Arc::new(Self { control, log, events, console, deliveries: Mutex::default(), failing, sent })
    }

    /// Polls the status and sends alerts, forever.
    pub async fn run(self: Arc<Self>, other_status: OtherStatus) {
        let (recipients, mut other) = (Recipients::default(), OtherAlerts::default());
        let mut looked_ms = now_ms();
        let (started, time_of_start) = (Instant::now(), Duration::from_millis(looked_ms));
        let mut looked_through = self.log.newest_before_start();
        tokio::time::sleep(POLL_INTERVAL).await;
        self.control
            .runner()
            .repeat(POLL_INTERVAL, async || {
                let time = time_of_start + started.elapsed();
                self.sync_recipients(
                    &recipients,
                    time,
                    self.control.recipients.alert_targets().into_iter().collect(),
                );
                let now = now_ms();
                // Skip the status query if there are no recipients.
                if recipients.borrow().is_empty() {
                    looked_through = *self.log.newest().borrow();
                } else if let (theirs, Ok(status)) =
                    (other_status().await, self.control.monitor.status().await)
                {
                    other.update(theirs, time);
                    let events = self.log.after(looked_through, usize::MAX);
                    looked_through = events.last().map_or(looked_through, |event| event.sequence);
                    self.look(&recipients, time, (looked_ms, now), &status, &other, &events);
                }
                looked_ms = now;
                self.send(&recipients);
            })
            .await;
    }

    /// Sends a test message to the named recipient, or to all if `only` is empty.
    pub async fn test(&self, only: &str) -> Vec<AlertTest> {
        let mut targets = self.control.recipients.alert_targets();
        targets.retain(|(name, _)| only.is_empty() || name.as_str() == only);
        let mut tests = Vec::new();
        for (name, target) in targets {
            let tried = deliver::deliver(&target.channel, &self.sender().test()).await;
            if tried.is_ok() {
                self.set_address_fault(&name, None);
            }
            let error = tried.err().map(|error| error.to_message()).unwrap_or_default();
            let (error, error_text) = gemel_rpc::text::encode(&error);
            tests.push(AlertTest { name: name.to_string(), error, error_text });
        }
        tests
    }

    /// The delivery status of a recipient.
    pub fn delivery(&self, name: &AlertName) -> Delivery {
        self.deliveries.lock().get(name).cloned().unwrap_or_default()
    }

    /// Updates the recipients to match the control state.
    fn sync_recipients(
        &self,
        recipients: &Recipients,
        now: Duration,
        targets: BTreeMap<AlertName, AlertTarget>,
    ) {
        let mut recipients = recipients.borrow_mut();
        recipients.retain(|name, recipient| {
            let target = targets.get(name);
            if target != Some(&recipient.target) {
                self.events.last_errors().set(Attempt::Use, &fault_subject(name), None);
                self.set_address_fault(name, None);
                self.deliveries.lock().remove(name);
                match target {
                    Some(target) => recipient.change(target.clone()),
                    None => {
                        self.failing.update(|failing| failing.remove(name));
                        self.sent.update(|sent| sent.remove(name));
                    }
                }
            }
            target.is_some()
        });
        self.deliveries.lock().retain(|name, _| targets.contains_key(name));
        for (name, target) in targets {
            recipients.entry(name).or_insert_with_key(|name| {
                let sent = self.sent.lock().get(name).cloned().unwrap_or_default();
                let watch = AlertTracker::resume(&sent, severity(target.least), now);
                Recipient::new(target, watch)
            });
        }
    }

    /// Queues the messages that are due. `between` has the times of the previous and the current poll, and `events` the
    /// events since the previous one.
    fn look(
        &self,
        recipients: &Recipients,
        now: Duration,
        between: (u64, u64),
        status: &Status,
        other: &OtherAlerts,
        events: &[Event],
    ) {
        let is_first = self.control.members.is_first_of_the_reachable();
        let own = self.control.core.node().as_str();
        let known = other.known();
        let theirs = known.iter().filter(|item| !item.node.is_empty());
        let seen = Vec::from_iter(status.attention.iter().chain(theirs).cloned());
        for (name, recipient) in recipients.borrow_mut().iter_mut() {
            let target = &recipient.target;
            let repeat = Some(target.repeat_hours).filter(|hours| *hours > 0);
            let repeat = repeat.map(|hours| Duration::from_secs(3600 * u64::from(hours)));
            let least = severity(target.least);
            let is_failure = |item: &Attention| {
                item.kind == Kind::FeatureUnavailable.name() && item.about == fault_subject(name)
            };
            let stands_in = other.is_current
                && other.active.iter().any(is_failure)
                && !self.failing.lock().contains(name);
            let responsibility = Responsibility { node: own, is_first, theirs: &known, stands_in };
            let mut notices =
                recipient.watch.look(now, &seen, least, repeat, |item| responsibility.covers(item));
            if !notices.is_empty() {
                self.sent.update(|sent| sent.insert(name.clone(), recipient.watch.sent(own)));
            }
            notices.extend(recipient.recent_events.look(now, events, least, repeat, own, |event| {
                Kind::is_any_led_to_by(event)
                    || Kind::named(event).is_some_and(|kind| kind != Kind::SnapshotFailed)
            }));
            let mut messages = Vec::new();
            if !notices.is_empty() {
                messages.push(self.sender().news(&notices, status, &self.log.after(0, EVENTS)));
            }
            let has_missed = std::mem::take(&mut recipient.has_missed)
                || recipient.waiting.is_empty() && self.failing.lock().contains(name);
            if has_missed || target.summary_minute.is_some_and(|minute| has_come(minute, between)) {
                messages.push(self.sender().summary(status, &self.log.after(0, EVENTS)));
            }
            messages.into_iter().for_each(|message| recipient.queue(message));
        }
    }

    /// Starts delivering queued messages, one at a time per recipient.
    fn send(self: &Arc<Self>, recipients: &Recipients) {
        let now = Instant::now();
        for (name, recipient) in recipients.borrow_mut().iter_mut() {
            if recipient.is_being_delivered || recipient.retry_at.is_some_and(|at| at > now) {
                continue;
            }
            let Some(message) = recipient.next_message().cloned() else { continue };
            recipient.is_being_delivered = true;
            let (alerts, recipients, name) = (self.clone(), recipients.clone(), name.clone());
            let channel = recipient.target.channel.clone();
            tokio::task::spawn_local(async move {
                let tried = deliver::deliver(&channel, &message).await;
                alerts.delivered(&recipients, &name, &message, tried.as_ref().err());
                if let Err(DeliveryError::Partial { deferred, .. }) = tried {
                    alerts.retry_deferred(&channel, &message, deferred).await;
                }
            });
        }
    }

    /// Apart from the queue, so that the other addresses do not wait for these.
    async fn retry_deferred(&self, channel: &Channel, message: &Message, mut addresses: Vec<String>) {
        for minutes in DEFERRED_RETRY_MINUTES {
            if addresses.is_empty() {
                return;
            }
            tokio::time::sleep(Duration::from_secs(60 * minutes)).await;
            if self.control.recipients.alert_targets().iter().all(|(_, target)| target.channel != *channel) {
                return;
            }
            addresses = deliver::deliver_deferred(channel, message, addresses).await;
        }
    }

    fn delivered(
        &self,
        recipients: &Recipients,
        name: &AlertName,
        message: &Message,
        error: Option<&DeliveryError>,
    ) {
        let is_partial = matches!(error, Some(DeliveryError::Partial { .. }));
        let may_concern_contents = error.is_some_and(DeliveryError::may_concern_contents);
        let (is_sent, error) = (error.is_none() || is_partial, error.map(|error| error.to_message()));
        let mut deliveries = self.deliveries.lock();
        let delivery = deliveries.entry(name.clone()).or_default();
        let was_well = delivery.trouble.is_empty();
        match &error {
            None => {
                *delivery = Delivery { delivered_ms: now_ms(), trouble: gemel_message::Message::default() }
            }
            Some(error) => delivery.trouble = error.clone(),
        }
        drop(deliveries);
        match &error {
            Some(error) if was_well && !is_sent => {
                let text = message!("alert-delivery-failed", name, error);
                self.events.log_warning("alert-not-delivered", text, &[]);
            }
            None if !was_well => {
                self.events.log_info("alert-delivered", message!("alert-delivery-restored", name), &[]);
            }
            _ => {}
        }
        let mut recipients = recipients.borrow_mut();
        // The recipient may have been removed and added in the meantime; its new entry did not start this delivery.
        let Some(recipient) = recipients.get_mut(name).filter(|recipient| recipient.is_being_delivered)
        else {
            return;
        };
        recipient.is_being_delivered = false;
        self.set_fault(name, (!is_sent).then(|| message!("fault-alerts-not-delivered")));
        self.set_address_fault(name, error.filter(|_| is_partial));
        if is_sent {
            recipient.record_delivery(message);
        } else {
            recipient.record_failure(may_concern_contents);
        }
    }

    fn set_fault(&self, name: &AlertName, reason: Option<gemel_message::Message>) {
        self.failing.update(|failing| {
            if reason.is_some() { failing.insert(name.clone()) } else { failing.remove(name) }
        });
        self.events.last_errors().set(Attempt::Use, &fault_subject(name), reason);
    }

    /// Apart from the recipient's fault, because nothing is queued and the other node would do no better.
    fn set_address_fault(&self, name: &AlertName, reason: Option<gemel_message::Message>) {
        self.events.last_errors().set(Attempt::Use, &format!("alert {name} --to"), reason);
    }

    fn sender(&self) -> Sender {
        let cluster =
            self.control.core.state().cluster().map_or_else(String::new, |cluster| cluster.name.to_string());
        let (node, console) = (self.control.core.node().to_string(), self.console.clone());
        Sender { cluster, node, console, now_ms: now_ms() }
    }
}

/// What the alert about a node's failed deliveries is about.
fn fault_subject(name: &AlertName) -> String {
    format!("alert {name}")
}

/// Whether this minute of the day began after `after` and no later than `through`.
fn has_come(minute: u32, (after, through): (u64, u64)) -> bool {
    let at = through / DAY_MS * DAY_MS + u64::from(minute) * MINUTE_MS;
    let latest = if at <= through { at } else { at.saturating_sub(DAY_MS) };
    after < latest && latest <= through
}

#[cfg(test)]
mod tests {
    use super::*;
    use gemel_cluster::state::alert::Level;

    #[test]
    fn a_summary_comes_once_a_day() {
        let day = 20_000 * DAY_MS;
        assert!(has_come(7 * 60, (day + 7 * 60 * MINUTE_MS - 1, day + 7 * 60 * MINUTE_MS)));
        assert!(!has_come(7 * 60, (day + 7 * 60 * MINUTE_MS, day + 7 * 60 * MINUTE_MS + 5000)));
        assert!(!has_come(7 * 60, (day, day + 5000)));
        assert!(has_come(0, (day - 1, day + 4000)));
        // Setting the clock back sends nothing; setting it forward sends one summary.
        assert!(!has_come(7 * 60, (day + DAY_MS / 2, day)));
        assert!(has_come(7 * 60, (day, day + 3 * DAY_MS)));
    }

    fn target(url: &str) -> AlertTarget {
        use gemel_cluster::state::secret::Secret;
        AlertTarget {
            channel: Channel::Webhook { url: Secret::new(url.to_owned()), token: None },
            least: Level::Warning,
            repeat_hours: 0,
            summary_minute: None,
        }
    }

    #[test]
    fn a_message_that_is_refused_for_its_contents_holds_up_no_later_one() {
        let [refused, later] = ["a", "b"].map(|node| {
            Sender { cluster: "main".into(), node: node.into(), console: None, now_ms: 0 }.test()
        });
        let mut recipient = Recipient::new(target("http://pager/"), AlertTracker::default());
        recipient.waiting.extend([refused.clone(), later.clone()]);
        // An outage loses nothing, and neither does a recipient that refuses everything.
        for (status, next) in [(503, &refused), (413, &later), (413, &refused), (413, &later)] {
            let error = DeliveryError::Refused { host: String::new(), status };
            recipient.record_failure(error.may_concern_contents());
            assert_eq!((recipient.next_message(), recipient.waiting.len()), (Some(next), 2));
        }
        recipient.record_delivery(&later);
        assert!(recipient.waiting.is_empty() && recipient.has_missed);
    }

    #[test]
    fn a_queue_that_has_overflowed_is_followed_by_a_summary() {
        let message = |number: usize| {
            Sender { cluster: "main".into(), node: number.to_string(), console: None, now_ms: 0 }.test()
        };
        for dropped in [0, 1] {
            let mut recipient = Recipient::new(target("http://pager/"), AlertTracker::default());
            (0..MAX_WAITING + dropped).for_each(|number| recipient.queue(message(number)));
            assert!(!recipient.has_missed);
            recipient.record_delivery(&message(dropped));
            assert_eq!((recipient.waiting.len(), recipient.has_missed), (MAX_WAITING - 1, dropped > 0));
        }
    }

    #[test]
    fn a_repaired_recipient_gets_what_it_has_missed() {
        let mut recipient = Recipient::new(target("http://old/"), AlertTracker::default());
        let missed = Sender { cluster: "main".into(), node: "a".into(), console: None, now_ms: 0 }.test();
        recipient.waiting.push_back(missed.clone());
        recipient.retry_at = Some(Instant::now() + RETRY[1]);
        recipient.change(target("http://new/"));
        assert_eq!(
            (recipient.target, recipient.waiting, recipient.retry_at),
            (target("http://new/"), [missed].into(), None)
        );
    }

    #[test]
    fn the_other_nodes_alerts_outlast_its_silence_and_a_short_lag() {
        let status = |nodes: &[&str]| Status {
            attention: nodes
                .iter()
                .map(|node| Attention { node: (*node).to_owned(), ..Attention::default() })
                .collect(),
            ..Status::default()
        };
        let mut other = OtherAlerts::default();
        let mut at = |seconds, answer| {
            other.update(answer, Duration::from_secs(seconds));
            other.known().len()
        };
        let known = [
            at(0, Some(status(&["a", ""]))),
            at(100, None),
            at(105, Some(status(&[]))),
            at(160, Some(status(&[]))),
        ];
        assert_eq!(known, [2, 2, 1, 0]);
    }
}
