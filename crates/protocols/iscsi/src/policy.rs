//! Authentication and access control: login and discovery query this policy, and the daemon implements it.

use super::names::IscsiName;

/// The administrator's access rules. Calls are synchronous, so an implementation must answer from memory.
pub trait LoginPolicy {
    /// The authentication that `initiator` needs for a normal session with `target`, or for discovery if there is none.
    /// The initiator is not authenticated yet, so a pair that is not allowed should get the same answer as others, to
    /// reveal nothing.
    fn authentication(&self, initiator: &IscsiName, target: Option<&IscsiName>) -> Authentication;

    /// Whether the authenticated `initiator` may use `target` at `portal`.
    fn authorize(&self, initiator: &IscsiName, target: &IscsiName, portal: &Portal) -> Authorization;

    /// The targets that `initiator` may see, each with all its portals. `portal` is where the
    /// initiator is connected: the address to name for listeners on all interfaces.
    fn targets(&self, initiator: &IscsiName, portal: &Portal) -> Vec<DiscoveredTarget>;

    /// Earlier credentials that `initiator` may still use instead of its present ones, newest first.
    fn former_credentials(&self, _initiator: &IscsiName) -> Vec<Credentials> {
        Vec::new()
    }

    /// Whether the rules may have changed elsewhere. An initiator whose authentication fails, or whose target is unknown, is
    /// then told to try again.
    fn may_be_outdated(&self) -> bool {
        false
    }
}

/// The authentication required of an initiator.
#[derive(Clone, Debug)]
pub enum Authentication {
    /// AuthMethod=None.
    None,
    /// CHAP, and mutual CHAP if the initiator requests it and `outgoing` is set.
    Chap {
        /// The initiator's credential.
        incoming: ChapCredential,
        /// The target's credential.
        outgoing: Option<ChapCredential>,
    },
}

/// The credentials of both directions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Credentials {
    /// The initiator's.
    pub incoming: ChapCredential,
    /// The target's.
    pub outgoing: Option<ChapCredential>,
}

/// A name and the secret that proves it (RFC 1994 and RFC 7143 section 12.1.3). The secret is never shown.
#[derive(Clone, PartialEq, Eq)]
pub struct ChapCredential {
    /// CHAP_N.
    pub name: String,
    pub secret: Vec<u8>,
}

impl std::fmt::Debug for ChapCredential {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "ChapCredential({})", self.name)
    }
}

/// Whether an initiator may use a target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Authorization {
    /// Access is granted.
    Granted,
    /// The initiator is not on the target's access list.
    Denied,
    /// There is no such target here, or none that this initiator should know of.
    NotFound,
    /// Access is granted, but the target is temporarily at this `ADDRESS:PORT`.
    Moved(String),
}

/// A network address at which targets can be reached.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Portal {
    /// `ADDRESS:PORT`, with an IPv6 address in brackets.
    pub address: String,
    /// Target portal group tag.
    pub group_tag: u16,
}

/// A target as discovery shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiscoveredTarget {
    pub name: IscsiName,
    /// All portals at which it can be reached.
    pub portals: Vec<Portal>,
}
