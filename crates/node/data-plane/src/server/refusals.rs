//! Events about rejected and displaced logins, so that an administrator can find out why a host does not see its volume.
//!
//! Anyone who can reach a portal can cause any number of rejections under any name. So repeated events back off
//! exponentially and the total rate is limited, which protects the event log and memory. The service log records every
//! rejection.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use gemel_base::nqn::is_nqn;
use gemel_base::runtime::{Instant, RuntimeHandle};
use gemel_iscsi::login::{LoginFailure, LoginFault};
use gemel_iscsi::pdu::login::LoginStatus;
use gemel_message::{Message, argument, message};
use gemel_node::engine::ChapRule;
use gemel_node::event_log::EventReporter;
use gemel_node::sessions::RefusedLogin;

/// Reports rejected logins.
pub struct Refusals {
    events: EventReporter,
    runtime: RuntimeHandle,
    started: Instant,
    pace: RefCell<RateLimit>,
    /// Recently rejected initiators, newest last.
    initiators: RefCell<VecDeque<String>>,
    /// By initiator and target, for the logins that have not succeeded since.
    turned_away: RefCell<BTreeMap<(String, String), LastRefusal>>,
    takeovers: RefCell<Takeovers>,
}

/// Its time and cause, and the number of refusals.
type LastRefusal = (Instant, Cause, u32);

/// Why a host is rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cause {
    /// It is not on the access list of this volume.
    NotAllowed(String),
    /// This node has no such target.
    NoTarget,
    /// The target is that of another host, or of a group that it is not in.
    NotMember,
    /// CHAP is required, but no secrets are set for the host.
    NoSecrets,
    /// This node cannot decrypt the host's secrets.
    SealedSecrets,
    /// Secrets are set for the host, but it does not use CHAP.
    NoChap,
    /// Its CHAP name or secret does not match.
    WrongSecret,
    /// It requests mutual CHAP, but no mutual secret is set.
    NoMutualSecret,
    /// Its secret is not a key for NVMe.
    NoKey,
    /// The session limit is reached.
    TooManySessions,
    /// The limit of paths to LUNs is reached.
    TooManyPaths,
    /// Its login request is invalid.
    Fault(LoginFault),
}

impl Refusals {
    /// Reports to `events`.
    pub fn new(events: EventReporter, runtime: RuntimeHandle) -> Self {
        let started = runtime.now();
        let (pace, initiators, turned_away, takeovers) = Default::default();
        Self { events, runtime, started, pace, initiators, turned_away, takeovers }
    }

    /// Reports a rejected login from `peer`. The target of a discovery is empty.
    pub(crate) fn report_login(&self, (initiator, target): (&str, &str), peer: SocketAddr, cause: &Cause) {
        if matches!(cause, Cause::NoTarget | Cause::NotMember) && self.is_starting() {
            return;
        }
        if !matches!(cause, Cause::NotAllowed(_) | Cause::NoTarget | Cause::NotMember | Cause::Fault(_))
            && !target.is_empty()
        {
            let mut turned_away = self.turned_away.borrow_mut();
            let login = (initiator.to_owned(), target.to_owned());
            let count = turned_away.remove(&login).map_or(0, |(.., count)| count).saturating_add(1);
            if turned_away.len() >= MAX_TURNED_AWAY {
                // A flood of names leaves those that keep trying.
                let rarest = turned_away.values().map(|(.., count)| *count).min();
                turned_away.retain(|_, (.., count)| Some(*count) > rarest);
            }
            turned_away.insert(login, (self.runtime.now(), cause.clone(), count));
        }
        let (reason, action) = cause.explain(initiator);
        let Some(is_last) = self.admit(initiator, &format!("{target} {reason}")) else { return };
        let from = peer.ip().to_canonical();
        let message = match target.is_empty() {
            false => message!("host-login-rejected", initiator, from, target, reason, action),
            true => message!("host-discovery-rejected", initiator, from, reason, action),
        };
        let evidence = [
            ("initiator", initiator.to_owned()),
            ("target", target.to_owned()),
            ("from", from.to_string()),
            ("reason", reason.to_string()),
        ];
        self.events.log_warning("login-refused", with_limit_notice(message, is_last), &evidence);
    }

    /// Reports a login from `peer` that has no valid name for its initiator or its target.
    pub(crate) fn report_invalid_name(&self, peer: SocketAddr) {
        let from = peer.ip().to_canonical();
        let Some(is_last) = self.pace.borrow_mut().admit(&from.to_string(), self.runtime.now()) else {
            return;
        };
        let message = with_limit_notice(message!("host-name-rejected", from), is_last);
        self.events.log_warning("login-refused", message, &[("from", from.to_string())]);
    }

    /// Records that a login from `new` replaces a session from `old`, and reports two machines that do so in turn.
    pub(crate) fn note_takeover(&self, initiator: &str, old: SocketAddr, new: SocketAddr) {
        let (one, other, now) = (old.ip().to_canonical(), new.ip().to_canonical(), self.runtime.now());
        if self.takeovers.borrow_mut().is_returned(initiator, [one, other], now)
            && let Some(is_last) = self.admit(initiator, "duplicate")
        {
            let message = with_limit_notice(message!("host-name-duplicate", initiator, one, other), is_last);
            self.events.log_warning("duplicate-initiator", message, &[("initiator", initiator.to_owned())]);
        }
    }

    /// Records a successful login.
    pub(crate) fn note_login(&self, initiator: &str, target: &str) {
        self.turned_away.borrow_mut().remove(&(initiator.to_string(), target.to_string()));
    }

    /// The logins that have recently been refused for a limit or for their credentials.
    pub(crate) fn turned_away(&self) -> Vec<RefusedLogin> {
        let (mut turned_away, now) = (self.turned_away.borrow_mut(), self.runtime.now());
        turned_away.retain(|_, (at, ..)| now.since(*at) < TURNED_AWAY_TIME);
        Vec::from_iter(turned_away.iter().map(|((initiator, _), (at, cause, count))| {
            let is_limit = matches!(cause, Cause::TooManySessions | Cause::TooManyPaths);
            let reason = (!is_limit).then(|| cause.explain(initiator).into());
            RefusedLogin { initiator: initiator.clone(), reason, count: *count, age: now.since(*at) }
        }))
    }

    /// Reports a discovery at `portal` that returned no targets.
    pub(crate) fn report_empty_discovery(&self, initiator: &str, portal: &str) {
        if self.is_starting() {
            return;
        }
        let Some(is_last) = self.admit(initiator, "discovery") else { return };
        let message = match is_nqn(initiator) {
            true => message!("host-discovery-no-subsystem", initiator, portal),
            false => message!("host-discovery-empty", initiator, portal),
        };
        let evidence = [("initiator", initiator.to_owned()), ("portal", portal.to_owned())];
        self.events.log_warning("discovery-empty", with_limit_notice(message, is_last), &evidence);
    }

    /// The iSCSI names of recently rejected initiators.
    pub fn initiators(&self) -> Vec<String> {
        self.initiators.borrow().iter().cloned().collect()
    }

    /// Whether the node may not yet have found all of its volumes.
    fn is_starting(&self) -> bool {
        self.runtime.now().since(self.started) < STARTUP_GRACE
    }

    /// Records the initiator, and returns the result of [`RateLimit::admit`].
    fn admit(&self, initiator: &str, about: &str) -> Option<bool> {
        let mut initiators = self.initiators.borrow_mut();
        initiators.retain(|known| known != initiator);
        initiators.push_back(initiator.to_owned());
        if initiators.len() > MAX_INITIATORS {
            initiators.pop_front();
        }
        self.pace.borrow_mut().admit(&format!("{initiator} {about}"), self.runtime.now())
    }
}

impl Cause {
    /// The cause of a failed login. `volume` belongs to the requested target, and `chap` is the initiator's rule.
    /// `None` if the failure is not a rejection or is transient.
    pub fn of(failure: LoginFailure, volume: Option<&str>, chap: Option<&ChapRule>) -> Option<Self> {
        let has_secrets = chap.map(|rule| rule.secrets.is_some());
        Some(match (failure.status, failure.fault) {
            (LoginStatus::SERVICE_UNAVAILABLE | LoginStatus::MOVED_TEMPORARILY, _) => return None,
            (LoginStatus::NOT_FOUND, _) | (_, LoginFault::NotAuthorized) => {
                volume.map_or(Self::NoTarget, |volume| Self::NotAllowed(volume.to_owned()))
            }
            (LoginStatus::OUT_OF_RESOURCES, _) => Self::TooManySessions,
            (_, LoginFault::WrongResponse | LoginFault::NoCommonMethod | LoginFault::StageSkipped) => {
                match has_secrets {
                    None => Self::NoSecrets,
                    Some(false) => Self::SealedSecrets,
                    Some(true) if failure.fault == LoginFault::WrongResponse => Self::WrongSecret,
                    Some(true) => Self::NoChap,
                }
            }
            (_, LoginFault::NoMutualSecret) => Self::NoMutualSecret,
            // It asked for a session that has ended, and will start a new one automatically.
            (_, LoginFault::NotAdmitted) => return None,
            (_, fault) => Self::Fault(fault),
        })
    }

    /// The reason, and what to do about it.
    fn explain(&self, initiator: &str) -> (Message, Message) {
        match self {
            Self::NotAllowed(volume) => (
                message!("host-reason-not-allowed", volume),
                message!("host-action-allow", volume, initiator),
            ),
            Self::NoTarget => (message!("host-reason-no-target"), message!("host-action-rediscover")),
            Self::NotMember => {
                (message!("host-reason-not-member"), message!("host-action-add-member", initiator))
            }
            Self::NoSecrets => {
                (message!("host-reason-no-secrets"), message!("host-action-set-secrets", initiator))
            }
            Self::SealedSecrets => {
                (message!("host-reason-secrets-unreadable"), message!("host-action-see-event"))
            }
            Self::NoChap => (message!("host-reason-no-chap"), message!("host-action-enable-chap", initiator)),
            Self::WrongSecret => {
                (message!("host-reason-wrong-secret"), message!("host-action-match-secrets", initiator))
            }
            Self::NoMutualSecret => (
                message!("host-reason-no-mutual-secret"),
                message!("host-action-set-mutual-secret", initiator),
            ),
            Self::NoKey => (message!("host-reason-no-key"), message!("host-action-set-secrets", initiator)),
            Self::TooManySessions => {
                (message!("host-reason-session-limit"), message!("host-action-free-sessions"))
            }
            Self::TooManyPaths => (message!("host-reason-path-limit"), message!("host-action-free-paths")),
            Self::Fault(fault) => (argument!(fault), message!("host-action-check-initiator")),
        }
    }
}

/// The last event allowed in an hour says that further ones are suppressed.
fn with_limit_notice(event: Message, is_last: bool) -> Message {
    if is_last { message!("host-rejections-rate-limited", event) } else { event }
}

/// The recent logins that replaced a session from another address, oldest first.
#[derive(Default)]
struct Takeovers(VecDeque<(String, [IpAddr; 2], Instant)>);

impl Takeovers {
    /// Records one, and returns whether it undoes an earlier one. A host that has only changed its address does not go back.
    fn is_returned(&mut self, initiator: &str, [old, new]: [IpAddr; 2], now: Instant) -> bool {
        if old == new {
            return false;
        }
        self.0.retain(|(.., at)| now.since(*at) < TAKEOVER_TIME);
        if self.0.len() == MAX_TAKEOVERS {
            self.0.pop_front();
        }
        self.0.push_back((initiator.to_owned(), [old, new], now));
        self.0.iter().any(|(name, addresses, _)| name == initiator && *addresses == [new, old])
    }
}

/// The rate limit for rejection events.
#[derive(Debug, Default)]
struct RateLimit {
    /// When each rejection was last reported, and how long it is suppressed after that.
    reported: HashMap<String, (Instant, Duration)>,
    /// The start of the current hour, and the number of events in it.
    hour: (Instant, u32),
}

impl RateLimit {
    /// `None` if the event is suppressed. Otherwise, whether it is the last one allowed in this hour.
    fn admit(&mut self, what: &str, now: Instant) -> Option<bool> {
        self.reported.retain(|_, (at, pause)| now.since(*at) < 2 * *pause);
        let pause = match self.reported.get(what) {
            Some((at, pause)) if now.since(*at) < *pause => return None,
            Some((_, pause)) => (2 * *pause).min(MAX_PAUSE),
            None => MIN_PAUSE,
        };
        if now.since(self.hour.0) >= HOUR {
            self.hour = (now, 0);
        }
        if self.hour.1 == MAX_PER_HOUR {
            return None;
        }
        self.hour.1 += 1;
        self.reported.insert(what.to_owned(), (now, pause));
        Some(self.hour.1 == MAX_PER_HOUR)
    }
}

/// How long a node may take to load its volumes after it starts listening. Hosts reconnect sooner than that.
const STARTUP_GRACE: Duration = Duration::from_secs(5);
/// Minimum and maximum delay before the same rejection is reported again.
const MIN_PAUSE: Duration = Duration::from_secs(10 * 60);
const MAX_PAUSE: Duration = Duration::from_secs(24 * 3600);
const HOUR: Duration = Duration::from_secs(3600);
/// Maximum number of events per hour.
const MAX_PER_HOUR: u32 = 20;
/// Maximum number of remembered initiators.
const MAX_INITIATORS: usize = 32;
/// How many logins that met a limit are remembered, and for how long. A host that was refused may not try again by itself.
const MAX_TURNED_AWAY: usize = 4096;
const TURNED_AWAY_TIME: Duration = HOUR;
/// How many takeovers are remembered, and for how long. A host logs in again within seconds.
const MAX_TAKEOVERS: usize = 256;
const TAKEOVER_TIME: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use super::*;
    use gemel_node::engine::{ChapCredential, Credentials};

    fn after(minutes: u64) -> Instant {
        Instant(Duration::from_secs(minutes * 60).as_nanos() as u64)
    }

    #[test]
    fn repeated_rejections_back_off() {
        let mut pace = RateLimit::default();
        let day = 0..24 * 60;
        let reported: Vec<u64> =
            day.filter(|minute| pace.admit("a host", after(*minute)).is_some()).collect();
        assert_eq!(reported, [0, 10, 30, 70, 150, 310, 630, 1270]);
        assert!(pace.admit("another host", after(1271)).is_some());
        // After a long time without rejections, the backoff starts again.
        assert!(pace.admit("a host", after(10_000)).is_some());
        assert!(pace.admit("a host", after(10_010)).is_some());
    }

    #[test]
    fn a_flood_of_names_fills_neither_log_nor_memory() {
        let mut pace = RateLimit::default();
        let reported =
            (0..100_000).filter_map(|name| pace.admit(&format!("host {name}"), after(name / 1000)));
        let reported: Vec<bool> = reported.collect();
        assert_eq!(reported.len(), 2 * MAX_PER_HOUR as usize);
        let event = |index: usize| with_limit_notice(Message::plain("rejected"), reported[index]);
        assert!(event(18) == "rejected" && event(19).contains("the service log"));
        assert!(pace.reported.len() <= 2 * MAX_PER_HOUR as usize);
    }

    #[test]
    fn only_a_session_that_is_taken_back_reveals_two_machines() {
        let ([one, two], mut takeovers) =
            ([1, 2].map(|last| IpAddr::from([192, 0, 2, last])), Takeovers::default());
        assert!(!takeovers.is_returned("a", [one, one], after(0)));
        assert!(!takeovers.is_returned("a", [one, two], after(0)));
        assert!(!takeovers.is_returned("b", [two, one], after(0)));
        assert!(takeovers.is_returned("a", [two, one], after(0)));
        assert!(!takeovers.is_returned("a", [one, two], after(5)));
    }

    #[test]
    fn each_refusal_has_its_cause() {
        let rule = |has_secrets: bool| {
            let secrets = Credentials {
                incoming: ChapCredential { name: "host".to_owned(), secret: Vec::new() },
                outgoing: None,
            };
            ChapRule { initiator: "iqn.a".to_owned(), secrets: has_secrets.then_some(secrets) }
        };
        let cause = |fault: LoginFault, chap: Option<bool>| {
            Cause::of(fault.into(), Some("data"), chap.map(rule).as_ref())
        };
        assert_eq!(cause(LoginFault::NotAuthorized, None), Some(Cause::NotAllowed("data".to_owned())));
        assert_eq!(cause(LoginFault::WrongResponse, None), Some(Cause::NoSecrets));
        assert_eq!(cause(LoginFault::WrongResponse, Some(false)), Some(Cause::SealedSecrets));
        assert_eq!(cause(LoginFault::WrongResponse, Some(true)), Some(Cause::WrongSecret));
        assert_eq!(cause(LoginFault::StageSkipped, Some(true)), Some(Cause::NoChap));
        let of =
            |status, volume| Cause::of(LoginFailure { status, fault: LoginFault::NotAdmitted }, volume, None);
        assert_eq!(of(LoginStatus::NOT_FOUND, None), Some(Cause::NoTarget));
        assert_eq!(of(LoginStatus::OUT_OF_RESOURCES, None), Some(Cause::TooManySessions));
        for passing in [LoginStatus::SERVICE_UNAVAILABLE, LoginStatus::SESSION_DOES_NOT_EXIST] {
            assert_eq!(of(passing, Some("data")), None, "it is transient");
        }
        for cause in [Cause::NoTarget, Cause::NoSecrets, Cause::Fault(LoginFault::KeyRepeated)] {
            let (reason, action) = cause.explain("iqn.a");
            assert!(!reason.is_empty() && !action.is_empty());
        }
    }
}
