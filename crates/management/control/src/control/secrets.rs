//! Handles the secrets in the control state on a node of a pair. They are sealed (encrypted) before they are proposed,
//! and opened (decrypted) when a login or a notification needs them.
//!
//! Guarantees: this node never proposes a secret in clear text; a secret that cannot be opened allows no login. A single node
//! has no certificate authority and seals nothing: its control state stays in its own state directory, where no other member reads it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use super::Refusal;
use super::core::{Core, changed};
use super::refusal::random_failed;
use gemel_base::sync::Mutex;
use gemel_cluster::name::InitiatorName;
use gemel_cluster::sealing::{SealingKey, UnsealError};
use gemel_cluster::state::access::{AllowedInitiator, ChapCredentials, InitiatorChap};
use gemel_cluster::state::secret::SecretWithContext;
use gemel_cluster::state::{ClusterUuid, Command, ControlState};
use gemel_message::{Message, message};
use gemel_node::engine::{ChapCredential, ChapRule, Credentials};
use gemel_peer::sealing::seal;
use gemel_peer::settings::PeerSettings;
use gemel_peer::tls::CA_KEY_NAME;

/// This node's sealing key, and the initiators whose secrets it could not open.
pub(crate) struct Secrets {
    core: Arc<Core>,
    /// The directory of the certificate authority, and its cluster. `None` on a single node.
    authority: Option<(PathBuf, ClusterUuid)>,
    /// The keys, with the count of changes to their files at which they were loaded.
    keys: Mutex<(u64, Arc<[SealingKey]>)>,
    // A lock because rules are built by several tasks, which may move between threads; held only briefly.
    not_opened: Mutex<BTreeMap<InitiatorName, Message>>,
}

impl Secrets {
    pub(super) fn new(core: &Arc<Core>, pair: Option<&PeerSettings>) -> Self {
        let authority = pair.map(|settings| (settings.tls_dir.clone(), settings.cluster_uuid));
        Self { core: core.clone(), authority, keys: Mutex::default(), not_opened: Mutex::default() }
    }

    /// The keys that open secrets; the first also seals them. None if there is no certificate authority, or its key is missing.
    fn keys(&self) -> Arc<[SealingKey]> {
        let (mut cached, changes) = (self.keys.lock(), *gemel_peer::key_files::changes().borrow());
        if let Some((directory, cluster)) = &self.authority
            && (cached.1.is_empty() || cached.0 != changes)
        {
            *cached = (changes, gemel_peer::sealing::keys(directory, *cluster).into());
        }
        cached.1.clone()
    }

    pub(super) fn open(&self, (place, secret): SecretWithContext<'_>) -> Result<(), UnsealError> {
        let is_open = !secret.is_sealed() || self.keys().iter().any(|key| key.open(&place, secret).is_ok());
        is_open.then_some(()).ok_or(UnsealError)
    }

    pub(super) fn seal(&self, placed: SecretWithContext<'_>) -> Result<(), Refusal> {
        let keys = self.keys();
        let Some(key) = keys.first() else {
            return Err(Refusal::Broken(message!("secrets-cannot-encrypt", reason = self.missing_key())));
        };
        seal(key, placed).map_err(random_failed)
    }

    pub(super) fn missing_key(&self) -> Message {
        let path =
            self.authority.as_ref().map(|(directory, _)| directory.join(CA_KEY_NAME)).unwrap_or_default();
        message!("secrets-ca-key-missing", path = path.display())
    }

    /// Seals the secrets that an older release left in clear text. If the other node does so at the same time, the
    /// second command has no effect.
    pub(super) async fn seal_secrets(&self) {
        let command = self.core.look(|state| {
            state.has_secrets_to_seal().then(|| state.seal_secrets(|placed| self.seal(placed)))
        });
        let has_chap = matches!(&command, Some(Ok(Command::SealSecrets { chap, .. })) if !chap.is_empty());
        let sealed = match command {
            None => return,
            Some(Ok(command)) => self.core.apply(vec![command]).await,
            Some(Err(refusal)) => Err(refusal),
        };
        match sealed {
            Ok(outcomes) if changed(&outcomes) => {
                let message = match has_chap {
                    true => message!("secrets-encrypted-with-chap"),
                    false => message!("secrets-encrypted"),
                };
                self.core.events.log_info("secrets-sealed", message, &[]);
            }
            Ok(_) => {}
            // Retried until all secrets are sealed.
            Err(refusal) => tracing::debug!(%refusal, "secrets are not sealed yet"),
        }
    }

    /// The CHAP credentials of all initiators, opened for use in logins. Former ones come first.
    pub(super) fn chap_rules(&self, state: &ControlState) -> Vec<ChapRule> {
        let rule = |initiator: &InitiatorName, owner: &AllowedInitiator, chap: &InitiatorChap| ChapRule {
            initiator: initiator.to_string(),
            secrets: self.open_chap(owner, chap),
        };
        let former = state.former_chap().iter().flat_map(|(initiator, former)| {
            former.credentials.iter().map(move |(owner, chap)| rule(initiator, owner, chap))
        });
        let present =
            state.chap_in_force().into_iter().map(|(initiator, (owner, chap))| rule(initiator, &owner, chap));
        former.filter(|rule| rule.secrets.is_some()).chain(present).collect()
    }

    /// The credentials of `owner`, if they can be opened.
    pub(super) fn open_chap(&self, owner: &AllowedInitiator, chap: &InitiatorChap) -> Option<Credentials> {
        let mut chap = chap.clone();
        chap.secrets_of(owner).into_iter().try_for_each(|placed| self.open(placed)).ok()?;
        secrets(&chap)
    }

    /// Warns at startup if this node cannot open secrets, so that the problem is known before a failover needs them.
    pub(super) fn report_missing_key(&self) {
        if self.keys().is_empty() {
            let message = message!("secrets-cannot-decrypt", reason = self.missing_key());
            self.core.events.log_warning("authority-key-missing", message, &[]);
        }
    }

    /// Reports each initiator whose secrets cannot be opened, once until they can be opened again.
    pub(super) fn report_unreadable_secrets(&self, rules: &[ChapRule]) {
        let closed = rules.iter().filter(|rule| rule.secrets.is_none());
        let closed: BTreeSet<InitiatorName> = closed.filter_map(|rule| rule.initiator.parse().ok()).collect();
        let mut known = self.not_opened.lock();
        let reason = |initiator: &InitiatorName| match self.keys().is_empty() {
            false => message!("chap-encrypted-with-other-key", initiator),
            true => message!("chap-cannot-decrypt", initiator, reason = self.missing_key()),
        };
        for initiator in closed.iter().filter(|initiator| !known.contains_key(*initiator)) {
            self.core.events.log_error(
                "chap-unreadable",
                reason(initiator),
                &[("initiator", initiator.to_string())],
            );
        }
        *known = closed.iter().map(|initiator| (initiator.clone(), reason(initiator))).collect();
    }

    /// The initiators whose secrets this node cannot open, each with the reason.
    pub(super) fn unreadable_chap(&self) -> BTreeMap<String, Message> {
        self.not_opened
            .lock()
            .iter()
            .map(|(initiator, reason)| (initiator.to_string(), reason.clone()))
            .collect()
    }
}

/// Credentials in the form that logins use. `None` if one of them is still sealed.
fn secrets(chap: &InitiatorChap) -> Option<Credentials> {
    let pair = |credentials: &ChapCredentials| {
        Some(ChapCredential { name: credentials.user.clone(), secret: credentials.secret.clear()?.into() })
    };
    let outgoing = match &chap.mutual {
        Some(mutual) => Some(pair(mutual)?),
        None => None,
    };
    Some(Credentials { incoming: pair(&chap.incoming)?, outgoing })
}
