//! Which hosts are refused, and why: events for the administrator who asks himself why a host does not see its volume.
//!
//! Whoever reaches a portal can be refused as often as he likes, under any name. So the same is told ever more rarely, and all of it
//! together only so often: neither the event log nor memory is filled by it. The service's own log has each refusal.

use std::cell::RefCell;
use std::collections::{HashMap, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use gemel_base::runtime::{Instant, RuntimeHandle};
use gemel_iscsi::login::{LoginClaim, LoginFailure, LoginFault, SessionKind};
use gemel_iscsi::names::IscsiName;
use gemel_iscsi::pdu::login::LoginStatus;
use gemel_node::engine::ChapRule;
use gemel_node::event_log::EventReporter;

/// Tells who was refused.
pub struct Refusals {
    events: EventReporter,
    runtime: RuntimeHandle,
    started: Instant,
    pace: RefCell<Pace>,
    /// Who was refused lately, the latest last.
    initiators: RefCell<VecDeque<String>>,
}

/// Why a host is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cause {
    /// It is not on the access list of this volume.
    NotAllowed(String),
    /// This node has no such target.
    NoTarget,
    /// It takes CHAP, and no secrets are set for it.
    NoSecrets,
    /// This node can't open its secrets.
    SealedSecrets,
    /// Secrets are set for it, and it does not use CHAP.
    NoChap,
    /// Its CHAP name or secret is another one than is set.
    WrongSecret,
    /// It wants the node to prove itself, for which no secret is set.
    NoMutualSecret,
    /// There is no room for another session.
    TooManySessions,
    /// What it says is no good login.
    Fault(LoginFault),
}

impl Refusals {
    /// Tells them to `events`.
    #[must_use]
    pub fn new(events: EventReporter, runtime: RuntimeHandle) -> Self {
        let started = runtime.now();
        Self { events, runtime, started, pace: RefCell::default(), initiators: RefCell::default() }
    }

    /// A host at `peer` was not let in.
    pub fn tell_login(&self, claim: &LoginClaim, peer: SocketAddr, cause: &Cause) {
        if *cause == Cause::NoTarget && self.is_beginning() {
            return;
        }
        let initiator = claim.initiator.as_str();
        let (target, wanted) = match &claim.kind {
            SessionKind::Normal { target } => (target.as_str(), format!("target {target}")),
            SessionKind::Discovery => ("", "discovery".to_owned()),
        };
        let (reason, action) = cause.told(initiator);
        let Some(more) = self.admit(initiator, &format!("{target} {reason}")) else { return };
        let from = peer.ip().to_canonical();
        let message = format!(
            "host {initiator} at {from} was refused {wanted}: {reason}. Nothing is lost, and other hosts go on. {action}{more}"
        );
        let evidence = [
            ("initiator", initiator.to_owned()),
            ("target", target.to_owned()),
            ("from", from.to_string()),
            ("reason", reason),
        ];
        self.events.warning("login-refused", message, &evidence);
    }

    /// A host has asked at `portal` which volumes it may use, and there is none.
    pub fn tell_empty_discovery(&self, initiator: &IscsiName, portal: &str) {
        if self.is_beginning() {
            return;
        }
        let initiator = initiator.as_str();
        let Some(more) = self.admit(initiator, "discovery") else { return };
        let message = format!(
            "host {initiator} has asked at {portal} which volumes it may use, and there is none. If it is to use one: gemel access \
             allow VOLUME {initiator}, then discovery again on the host{more}"
        );
        let evidence = [("initiator", initiator.to_owned()), ("portal", portal.to_owned())];
        self.events.warning("discovery-empty", message, &evidence);
    }

    /// The iSCSI names of those that were refused lately.
    #[must_use]
    pub fn initiators(&self) -> Vec<String> {
        self.initiators.borrow().iter().cloned().collect()
    }

    /// Whether the node may not yet have found all of its volumes.
    fn is_beginning(&self) -> bool {
        self.runtime.now().since(self.started) < BEGINNING
    }

    /// Keeps the name. What there is to add to the event; nothing where there is to be none.
    fn admit(&self, initiator: &str, about: &str) -> Option<&'static str> {
        let mut initiators = self.initiators.borrow_mut();
        initiators.retain(|known| known != initiator);
        initiators.push_back(initiator.to_owned());
        if initiators.len() > MOST_INITIATORS {
            initiators.pop_front();
        }
        self.pace.borrow_mut().admit(&format!("{initiator} {about}"), self.runtime.now())
    }
}

impl Cause {
    /// Why a login has failed: `volume` is the one of the target that was asked for, `chap` what is set for the initiator. None where it
    /// is no refusal, or passes by itself.
    #[must_use]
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
            // It asked for a session that is over, and begins a new one by itself.
            (_, LoginFault::NotAdmitted) => return None,
            (_, fault) => Self::Fault(fault),
        })
    }

    /// In words, and what to do about it.
    fn told(&self, initiator: &str) -> (String, String) {
        let set = format!("gemel access chap set {initiator}");
        let (reason, action) = match self {
            Self::NotAllowed(volume) => {
                let action = format!("If it is to use that volume: gemel access allow {volume} {initiator}");
                return (format!("it is not on the access list of volume {volume}"), action);
            }
            Self::NoTarget => (
                "this node has no such target",
                "`gemel volume list --json` has those that there are; discovery again on the host finds them"
                    .to_owned(),
            ),
            Self::NoSecrets => (
                "it takes CHAP, and no secrets are set for it here",
                format!("Set those that the host has: {set}"),
            ),
            Self::SealedSecrets => (
                "this node cannot open the CHAP secrets that are set for it",
                "The event chap-unreadable says what to do".to_owned(),
            ),
            Self::NoChap => (
                "CHAP secrets are set for it here, and it does not use them",
                format!("Set them on the host, or let it in without: gemel access chap clear {initiator}"),
            ),
            Self::WrongSecret => (
                "its CHAP user name or secret is not the one that is set here",
                format!("Set the same on the host and here: {set}"),
            ),
            Self::NoMutualSecret => (
                "it wants this node to prove itself by CHAP too, and no secret is set for that",
                format!("Set it: {set} with --mutual-user, or switch mutual CHAP off on the host"),
            ),
            Self::TooManySessions => (
                "there are as many sessions as this node takes",
                "Log hosts out that need no volume, or raise iscsi.max_sessions".to_owned(),
            ),
            Self::Fault(fault) => {
                let action = "Look at the settings of the host's initiator".to_owned();
                return (fault.to_string(), action);
            }
        };
        (reason.to_owned(), action)
    }
}

/// How often is told of refusals.
#[derive(Debug, Default)]
struct Pace {
    /// When each was told last, and how long the same is not told from then on.
    told: HashMap<String, (Instant, Duration)>,
    /// When the present hour began, and how many were told in it.
    hour: (Instant, u32),
}

impl Pace {
    /// What there is to add, where a refusal is to be told now.
    fn admit(&mut self, what: &str, now: Instant) -> Option<&'static str> {
        self.told.retain(|_, (at, pause)| now.since(*at) < 2 * *pause);
        let pause = match self.told.get(what) {
            Some((at, pause)) if now.since(*at) < *pause => return None,
            Some((_, pause)) => (2 * *pause).min(LONGEST_PAUSE),
            None => SHORTEST_PAUSE,
        };
        if now.since(self.hour.0) >= HOUR {
            self.hour = (now, 0);
        }
        if self.hour.1 == MOST_IN_AN_HOUR {
            return None;
        }
        self.hour.1 += 1;
        self.told.insert(what.to_owned(), (now, pause));
        let is_last = self.hour.1 == MOST_IN_AN_HOUR;
        Some(if is_last {
            " (so many hosts are refused that others are only in the service's log for up to an hour)"
        } else {
            ""
        })
    }
}

/// How long a node takes at most to know its volumes after it has begun to listen. Hosts are quick to come back.
const BEGINNING: Duration = Duration::from_secs(5);
/// After how long the same refusal is told again at first, and at last.
const SHORTEST_PAUSE: Duration = Duration::from_secs(10 * 60);
const LONGEST_PAUSE: Duration = Duration::from_secs(24 * 3600);
const HOUR: Duration = Duration::from_secs(3600);
/// Refusals that are told in an hour.
const MOST_IN_AN_HOUR: u32 = 20;
/// Names that are kept.
const MOST_INITIATORS: usize = 32;

#[cfg(test)]
mod tests {
    use super::*;
    use gemel_node::engine::ChapSecrets;

    fn after(minutes: u64) -> Instant {
        Instant(Duration::from_secs(minutes * 60).as_nanos() as u64)
    }

    #[test]
    fn the_same_refusal_is_told_ever_more_rarely() {
        let mut pace = Pace::default();
        let day = 0..24 * 60;
        let told: Vec<u64> = day.filter(|minute| pace.admit("a host", after(*minute)).is_some()).collect();
        assert_eq!(told, [0, 10, 30, 70, 150, 310, 630, 1270]);
        assert!(pace.admit("another host", after(1271)).is_some());
        // Who was let in meanwhile is news again.
        assert!(pace.admit("a host", after(10_000)).is_some());
        assert!(pace.admit("a host", after(10_010)).is_some());
    }

    #[test]
    fn a_flood_of_names_fills_neither_log_nor_memory() {
        let mut pace = Pace::default();
        let told = (0..100_000).filter_map(|name| pace.admit(&format!("host {name}"), after(name / 1000)));
        let told: Vec<_> = told.collect();
        assert_eq!(told.len(), 2 * MOST_IN_AN_HOUR as usize);
        assert!(told[18].is_empty() && told[19].contains("the service's log"));
        assert!(pace.told.len() <= 2 * MOST_IN_AN_HOUR as usize);
    }

    #[test]
    fn each_refusal_has_its_cause() {
        let rule = |has_secrets: bool| {
            let secrets = ChapSecrets { incoming: ("host".to_owned(), Vec::new()), outgoing: None };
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
            assert_eq!(of(passing, Some("data")), None, "it passes by itself");
        }
        for cause in [Cause::NoTarget, Cause::NoSecrets, Cause::Fault(LoginFault::KeyRepeated)] {
            let (reason, action) = cause.told("iqn.a");
            assert!(!reason.is_empty() && !action.is_empty());
        }
    }
}
