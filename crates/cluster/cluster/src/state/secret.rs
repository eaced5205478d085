//! Secrets that the nodes need and the witness does not: CHAP secrets, mail server passwords, and webhook URLs and
//! tokens.
//!
//! The state is the same on all members, so a cluster stores secrets sealed with a key
//! that only its nodes have ([`crate::sealing`]). The proposer seals a secret first; sealed text is opaque here.
//! [`Command::SealSecrets`] replaces unencrypted ones. A single node has no such key and stores secrets
//! unencrypted.
//!
//! Invariant: sealing replaces only secrets that have not changed since they were read.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fmt;

use gemel_message::message;
use serde::{Deserialize, Serialize};

use super::access::{ChapCredentials, InitiatorChap};
use super::alert::{AlertTarget, Channel};
use super::host::HostCommand;
use super::legacy::Rule;
use super::migration::MigrationCommand;
use super::{Category, Command, ControlState, Outcome, Rejection};
use crate::name::{AlertName, InitiatorName, UserName};

/// A secret. `Debug` hides it, so it never reaches a log or an error.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged, deny_unknown_fields)]
pub enum Secret {
    /// Unencrypted.
    Clear(String),
    /// Sealed for one [`SecretContext`].
    Sealed {
        /// The sealed secret as text.
        sealed: String,
    },
}

impl Secret {
    /// An unencrypted secret. The command that sets it checks its length.
    pub fn new(secret: String) -> Self {
        Self::Clear(secret)
    }

    /// The secret itself, unless it is sealed.
    pub fn clear(&self) -> Option<&str> {
        match self {
            Self::Clear(text) => Some(text),
            Self::Sealed { .. } => None,
        }
    }

    pub fn is_sealed(&self) -> bool {
        matches!(self, Self::Sealed { .. })
    }

    /// The stored length, if it is invalid. `clear` is the allowed length of an unencrypted secret.
    pub(super) fn wrong_length(&self, clear: std::ops::RangeInclusive<usize>) -> Option<usize> {
        let (length_bytes, allowed) = match self {
            Self::Clear(text) => (text.len(), clear),
            Self::Sealed { sealed } => (sealed.len(), 1..=MAX_SEALED_BYTES),
        };
        (!allowed.contains(&length_bytes)).then_some(length_bytes)
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_sealed() { "Secret(sealed)" } else { "Secret(hidden)" })
    }
}

/// The context of a secret: a unique encoding of its purpose and owner. A sealed secret opens only in its own context,
/// so it cannot be reassigned without the key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SecretContext(Vec<u8>);

impl SecretContext {
    pub(super) fn new(parts: &[&str]) -> Self {
        // Length prefixes keep the encoding unambiguous.
        let part = |part: &&str| [&(part.len() as u64).to_be_bytes(), part.as_bytes()].concat();
        Self(parts.iter().flat_map(part).collect())
    }

    /// The context of the key with which the cluster authenticates to remotes.
    pub fn remote_identity() -> Self {
        Self::new(&["remote-identity"])
    }

    /// The context of a user's TOTP secret.
    pub fn second_factor(user: &UserName) -> Self {
        Self::new(&["totp", user.as_str()])
    }

    /// The encoded context.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

/// The context of a new CA's key, on its way to a node.
pub fn authority_key_context() -> SecretContext {
    SecretContext::new(&["authority-key"])
}

/// A mutable secret with its context.
pub type SecretWithContext<'a> = (SecretContext, &'a mut Secret);

impl InitiatorChap {
    /// The secrets with their contexts. `owner` is the initiator, host or group that has these credentials.
    pub fn secrets_of(&mut self, owner: &impl fmt::Display) -> Vec<SecretWithContext<'_>> {
        chap_secrets(&owner.to_string(), &mut self.incoming, self.mutual.as_mut())
    }

    pub(super) fn is_sealed(&self) -> bool {
        self.incoming.secret.is_sealed()
            && self.mutual.as_ref().is_none_or(|mutual| mutual.secret.is_sealed())
    }
}

impl AlertTarget {
    /// Seals or opens the secrets of the recipient called `name`.
    ///
    /// # Errors
    /// The first error of `change`.
    pub fn change_secrets<E>(
        &mut self,
        name: &AlertName,
        mut change: impl FnMut(SecretWithContext<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        // The context includes the destination and its encryption, because anyone who could change those could learn
        // the password or token.
        match &mut self.channel {
            Channel::Mail { server, port, security, credentials, .. } => {
                let Some((user, secret)) = credentials else { return Ok(()) };
                let way = format!("{port} {security:?}");
                change((SecretContext::new(&["mail", name.as_str(), server, &way, user]), secret))
            }
            Channel::Webhook { url, token } => {
                let place = SecretContext::new(&["webhook-url", name.as_str()]);
                // The token's context contains the URL, so the URL is opened first and sealed last.
                let was_sealed = url.is_sealed();
                if was_sealed {
                    change((place.clone(), url))?;
                }
                if let Some(token) = token {
                    let url = url.clear().unwrap_or_default();
                    change((SecretContext::new(&["webhook", name.as_str(), url]), token))?;
                }
                if !was_sealed {
                    change((place, url))?;
                }
                Ok(())
            }
        }
    }

    /// Its password or token, if it has one.
    pub fn secret(&self) -> Option<&Secret> {
        match &self.channel {
            Channel::Mail { credentials, .. } => credentials.as_ref().map(|(_, secret)| secret),
            Channel::Webhook { token, .. } => token.as_ref(),
        }
    }
}

impl Command {
    /// Seals the secrets that the command sets.
    ///
    /// # Errors
    /// The first error of `seal`.
    pub fn seal_secrets<E>(
        &mut self,
        seal: impl FnMut(SecretWithContext<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        match self {
            Self::SetChap { initiator, incoming, mutual } => {
                chap_secrets(initiator.as_str(), incoming, mutual.as_mut()).into_iter().try_for_each(seal)
            }
            Self::Hosts(HostCommand::SetChap { owner, chap: Some(chap) }) => {
                chap.secrets_of(owner).into_iter().try_for_each(seal)
            }
            Self::SetSecondFactor { user, secret: Some(secret) } => {
                std::iter::once((SecretContext::second_factor(user), secret)).try_for_each(seal)
            }
            Self::Migration(MigrationCommand::Set { settings, .. }) => {
                settings.secrets_mut().try_for_each(seal)
            }
            Self::SetAlert { name, target } => target.change_secrets(name, seal),
            _ => Ok(()),
        }
    }
}

impl ControlState {
    /// A copy with transformed secrets, for reading them or for founding a cluster.
    pub fn with_secrets(&self, change: impl FnMut(SecretWithContext<'_>)) -> Self {
        let mut copy = self.clone();
        copy.change_secrets(change);
        copy
    }

    pub(super) fn change_secrets(&mut self, mut change: impl FnMut(SecretWithContext<'_>)) {
        let chap = self.chap.iter_mut().flat_map(|(initiator, chap)| chap.secrets_of(initiator));
        let with_chap = self.host_records.iter_mut().filter(|(_, host)| host.chap.is_some());
        let shared = with_chap.filter_map(|(owner, host)| {
            Some(std::sync::Arc::make_mut(host).chap.as_mut()?.secrets_of(owner))
        });
        let former = self.former_chap.values_mut().flat_map(|change| &mut change.credentials);
        chap.chain(shared.flatten())
            .chain(former.flat_map(|(owner, chap)| chap.secrets_of(owner)))
            .for_each(&mut change);
        self.change_volumes(super::VolumeKind::Migrated, |record| {
            record
                .migration
                .iter_mut()
                .flat_map(|migration| migration.settings.secrets_mut())
                .for_each(&mut change);
        });
        for (name, target) in &mut self.alerts {
            let Ok(()) = target.change_secrets(name, |placed| {
                change(placed);
                Ok::<(), Infallible>(())
            });
        }
        for (user, secret) in &mut self.second_factors {
            change((SecretContext::second_factor(user), secret));
        }
        if let Some(identity) = &mut self.remotes.identity {
            change((SecretContext::remote_identity(), identity));
        }
    }

    /// Whether unencrypted secrets remain.
    pub fn has_secrets_to_seal(&self) -> bool {
        self.chap.values().any(|chap| !chap.is_sealed())
            || self.alerts.values().any(|target| self.has_clear_secret(target))
    }

    pub(super) fn has_clear_secret(&self, target: &AlertTarget) -> bool {
        let has_clear_url = matches!(&target.channel, Channel::Webhook { url: Secret::Clear(_), .. });
        target.secret().is_some_and(|secret| !secret.is_sealed())
            || has_clear_url && !self.predates(Rule::SecretUrls)
    }

    /// The command that replaces unencrypted secrets with sealed ones; one batch of them if there are many.
    ///
    /// # Errors
    /// The first error of `seal`.
    pub fn seal_secrets<E>(
        &self,
        mut seal: impl FnMut(SecretWithContext<'_>) -> Result<(), E>,
    ) -> Result<Command, E> {
        let clear = self.chap.iter().filter(|(_, chap)| !chap.is_sealed());
        let mut chap: BTreeMap<_, _> =
            clear.take(MAX_SEALED_AT_ONCE).map(|(name, chap)| (name.clone(), chap.clone())).collect();
        for (initiator, chap) in &mut chap {
            chap.secrets_of(initiator).into_iter().try_for_each(&mut seal)?;
        }
        let clear = self.alerts.iter().filter(|(_, target)| self.has_clear_secret(target));
        let mut alerts: BTreeMap<_, _> = clear.map(|(name, target)| (name.clone(), target.clone())).collect();
        for (name, target) in &mut alerts {
            target.change_secrets(name, &mut seal)?;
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
            return Err(Category::Conflict.because(message!("secrets-stale")));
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
            let is_clear = self.alerts.get(&name).is_some_and(|present| self.has_clear_secret(present));
            if is_clear && !self.has_clear_secret(&sealed) {
                self.alerts.insert(name, sealed);
                outcome = Outcome::Changed;
            }
        }
        Ok(outcome)
    }

    /// Records that a secret was set, so that a sealing that was prepared before does not undo it.
    pub(super) fn count_clear_secret(&mut self, is_clear: bool) {
        if is_clear {
            self.clear_secrets_revision += 1;
        }
    }
}

fn chap_secrets<'a>(
    owner: &str,
    incoming: &'a mut ChapCredentials,
    mutual: Option<&'a mut ChapCredentials>,
) -> Vec<SecretWithContext<'a>> {
    let placed = |(direction, credentials): (&str, &'a mut ChapCredentials)| {
        let place = SecretContext::new(&["chap", direction, owner, &credentials.user]);
        (place, &mut credentials.secret)
    };
    let mutual = mutual.map(|mutual| ("mutual", mutual));
    [("incoming", incoming)].into_iter().chain(mutual).map(placed).collect()
}

/// The longest secret has 1024 bytes. Sealing and base64 add a third, plus a few bytes.
const MAX_SEALED_BYTES: usize = 1536;
/// Maximum initiators per sealing command, which must fit into one log entry.
const MAX_SEALED_AT_ONCE: usize = 1024;
