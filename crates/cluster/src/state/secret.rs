//! Secrets that nodes need and the witness does not: CHAP secrets, passwords of mail servers, URLs and tokens of webhooks.
//!
//! The state is the same on all members, so since format 10 (URLs: 12) a cluster keeps them sealed by a key that only its nodes
//! have ([`crate::sealing`]). Whoever proposes one seals it before; here sealed text is opaque. Secrets that came in clear
//! text, from an older release, are replaced by [`Command::SealSecrets`]. A single node, which has no such key, keeps clear text.
//!
//! Invariant: sealing replaces only secrets that are as they were when they were read.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::access::{ChapCredentials, InitiatorChap};
use super::alert::{AlertTarget, Channel};
use super::{Command, ControlState, Outcome, Rejection};
use crate::name::{AlertName, InitiatorName};

/// A secret. It is shown by no `Debug`, so it reaches no log and no error.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged, deny_unknown_fields)]
pub enum Secret {
    /// In clear text.
    Clear(String),
    /// Sealed for one [`Place`]. Since format 10.
    Sealed {
        /// As text.
        sealed: String,
    },
}

impl Secret {
    /// A secret in clear text; its length is checked by the command that sets it.
    #[must_use]
    pub fn new(secret: String) -> Self {
        Self::Clear(secret)
    }

    /// The secret itself, where it is not sealed.
    #[must_use]
    pub fn clear(&self) -> Option<&str> {
        match self {
            Self::Clear(text) => Some(text),
            Self::Sealed { .. } => None,
        }
    }

    /// Whether it is sealed.
    #[must_use]
    pub fn is_sealed(&self) -> bool {
        matches!(self, Self::Sealed { .. })
    }

    /// The length of what is kept, when it is not one that a secret of `clear` bytes may have.
    pub(super) fn wrong_length(&self, clear: std::ops::RangeInclusive<usize>) -> Option<usize> {
        let (length_bytes, allowed) = match self {
            Self::Clear(text) => (text.len(), clear),
            Self::Sealed { sealed } => (sealed.len(), 1..=LONGEST_SEALED_BYTES),
        };
        (!allowed.contains(&length_bytes)).then_some(length_bytes)
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_sealed() { "Secret(sealed)" } else { "Secret(hidden)" })
    }
}

/// What a secret is for and whose it is, as bytes that no other place has: a sealed secret opens in its own place only, so
/// nobody without the key can give it to somebody else.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Place(Vec<u8>);

impl Place {
    fn new(parts: &[&str]) -> Self {
        // With their lengths, so that no two lists of parts make the same bytes.
        let part = |part: &&str| [&(part.len() as u64).to_be_bytes(), part.as_bytes()].concat();
        Self(parts.iter().flat_map(part).collect())
    }

    /// As bytes.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

/// A secret that can be replaced, with its place.
pub type Placed<'a> = (Place, &'a mut Secret);

impl InitiatorChap {
    /// Its secrets, of which `initiator` is the one whose credentials these are.
    pub fn secrets_mut(&mut self, initiator: &InitiatorName) -> Vec<Placed<'_>> {
        chap_secrets(initiator, &mut self.incoming, self.mutual.as_mut())
    }

    pub(super) fn is_sealed(&self) -> bool {
        self.incoming.secret.is_sealed() && self.mutual.as_ref().is_none_or(|own| own.secret.is_sealed())
    }
}

impl AlertTarget {
    /// Seals or opens its secrets, of which `name` is the alert's. A URL in clear text is left out where a state of this format can't
    /// have it sealed.
    ///
    /// # Errors
    /// The first of `change`.
    pub fn change_secrets<E>(
        &mut self,
        name: &AlertName,
        format: u32,
        mut change: impl FnMut(Placed<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        // Whoever could change where a password or token is sent, or that it is sent encrypted, would learn it.
        match &mut self.channel {
            Channel::Mail { server, port, security, credentials, .. } => {
                let Some((user, secret)) = credentials else { return Ok(()) };
                let way = format!("{port} {security:?}");
                change((Place::new(&["mail", name.as_str(), server, &way, user]), secret))
            }
            Channel::Webhook { url, token } => {
                let place = Place::new(&["webhook-url", name.as_str()]);
                // It takes the URL itself to know the token's place: so that is opened first, and sealed last.
                let was_sealed = url.is_sealed();
                if was_sealed {
                    change((place.clone(), url))?;
                }
                if let Some(token) = token {
                    let url = url.clear().unwrap_or_default();
                    change((Place::new(&["webhook", name.as_str(), url]), token))?;
                }
                if !was_sealed && format >= URL_SEALING_FORMAT {
                    change((place, url))?;
                }
                Ok(())
            }
        }
    }

    /// Its password or token, if it has one.
    #[must_use]
    pub fn secret(&self) -> Option<&Secret> {
        match &self.channel {
            Channel::Mail { credentials, .. } => credentials.as_ref().map(|(_, secret)| secret),
            Channel::Webhook { token, .. } => token.as_ref(),
        }
    }

    pub(super) fn has_sealed_url(&self) -> bool {
        matches!(&self.channel, Channel::Webhook { url: Secret::Sealed { .. }, .. })
    }

    /// Whether something is in clear text that a state of this format could have sealed.
    pub(super) fn is_clear(&self, format: u32) -> bool {
        let has_clear_url = matches!(&self.channel, Channel::Webhook { url: Secret::Clear(_), .. });
        self.secret().is_some_and(|secret| !secret.is_sealed())
            || has_clear_url && format >= URL_SEALING_FORMAT
    }
}

impl Command {
    /// Seals the secrets that it sets, as far as a state of this format can have them sealed.
    ///
    /// # Errors
    /// The first of `seal`.
    pub fn seal_secrets<E>(
        &mut self,
        format: u32,
        seal: impl FnMut(Placed<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        match self {
            Self::SetChap { initiator, incoming, mutual } => {
                chap_secrets(initiator, incoming, mutual.as_mut()).into_iter().try_for_each(seal)
            }
            Self::SetAlert { name, target } => target.change_secrets(name, format, seal),
            _ => Ok(()),
        }
    }
}

impl ControlState {
    /// A copy with other secrets, to look at or to begin a cluster with.
    #[must_use]
    pub fn with_secrets(&self, mut change: impl FnMut(Placed<'_>)) -> Self {
        let mut copy = self.clone();
        let chap = copy.chap.iter_mut().flat_map(|(initiator, chap)| chap.secrets_mut(initiator));
        chap.for_each(&mut change);
        for (name, target) in &mut copy.alerts {
            let Ok(()) = target.change_secrets(name, self.format, |placed| {
                change(placed);
                Ok::<(), Infallible>(())
            });
        }
        copy
    }

    /// Whether secrets in clear text are left that its format could seal.
    #[must_use]
    pub fn has_secrets_to_seal(&self) -> bool {
        self.format >= SEALING_FORMAT
            && (self.chap.values().any(|chap| !chap.is_sealed())
                || self.alerts.values().any(|target| target.is_clear(self.format)))
    }

    /// The command that puts sealed secrets in the place of those in clear text, or of some of them when they are many.
    ///
    /// # Errors
    /// That of `seal`.
    pub fn seal_secrets<E>(&self, mut seal: impl FnMut(Placed<'_>) -> Result<(), E>) -> Result<Command, E> {
        let clear = self.chap.iter().filter(|(_, chap)| !chap.is_sealed());
        let mut chap: BTreeMap<_, _> =
            clear.take(MOST_SEALED_AT_ONCE).map(|(name, chap)| (name.clone(), chap.clone())).collect();
        for (initiator, chap) in &mut chap {
            chap.secrets_mut(initiator).into_iter().try_for_each(&mut seal)?;
        }
        let clear = self.alerts.iter().filter(|(_, target)| target.is_clear(self.format));
        let mut alerts: BTreeMap<_, _> = clear.map(|(name, target)| (name.clone(), target.clone())).collect();
        for (name, target) in &mut alerts {
            target.change_secrets(name, self.format, &mut seal)?;
        }
        Ok(Command::SealSecrets { expected_revision: self.clear_secrets_revision, chap, alerts })
    }

    pub(super) fn replace_by_sealed(
        &mut self,
        expected_revision: u64,
        chap: BTreeMap<InitiatorName, InitiatorChap>,
        alerts: BTreeMap<AlertName, AlertTarget>,
    ) -> Result<Outcome, Rejection> {
        if expected_revision != self.clear_secrets_revision {
            return Err(Rejection::StaleSecrets);
        }
        let mut outcome = Outcome::Unchanged;
        for (initiator, sealed) in chap {
            let present = self.chap.get_mut(&initiator).filter(|present| !present.is_sealed());
            if let Some(present) = present.filter(|_| sealed.is_sealed()) {
                *present = sealed;
                outcome = Outcome::Changed;
            }
        }
        for (name, sealed) in alerts {
            let present = self.alerts.get_mut(&name).filter(|present| present.is_clear(self.format));
            if let Some(present) = present.filter(|_| !sealed.is_clear(self.format)) {
                *present = sealed;
                outcome = Outcome::Changed;
            }
        }
        Ok(outcome)
    }

    /// A secret has been set. One in clear text may still come after the format has been raised, when it was proposed before.
    pub(super) fn count_clear_secret(&mut self, is_clear: bool) {
        if is_clear && self.format >= SEALING_FORMAT {
            self.clear_secrets_revision += 1;
        }
    }
}

fn chap_secrets<'a>(
    initiator: &InitiatorName,
    incoming: &'a mut ChapCredentials,
    mutual: Option<&'a mut ChapCredentials>,
) -> Vec<Placed<'a>> {
    let placed = |(direction, credentials): (&str, &'a mut ChapCredentials)| {
        let place = Place::new(&["chap", direction, initiator.as_str(), &credentials.user]);
        (place, &mut credentials.secret)
    };
    let mutual = mutual.map(|mutual| ("mutual", mutual));
    [("incoming", incoming)].into_iter().chain(mutual).map(placed).collect()
}

/// The first format that keeps secrets sealed.
pub const SEALING_FORMAT: u32 = 10;
/// The first format that keeps URLs of webhooks sealed.
pub const URL_SEALING_FORMAT: u32 = 12;
/// The longest secret is 1024 bytes; sealed and as text it has a third more, and a few.
const LONGEST_SEALED_BYTES: usize = 1536;
/// Initiators whose secrets are sealed by one command, which has to fit an entry of the log.
const MOST_SEALED_AT_ONCE: usize = 1024;
