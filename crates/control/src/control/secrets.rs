//! Secrets of the control state, as a node of a pair works with them: sealed before they are proposed, opened where a login or
//! an alert needs them.
//!
//! Guarantees: from the cluster's format 10 on (URLs of webhooks: 12) nothing that this node proposes holds a secret in clear
//! text; what does not open lets nobody in. A single node has no authority, and its control state, in its own state directory, is
//! read by nobody else.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::{Mutex, OnceLock, PoisonError};

use super::volumes::changed;
use super::{Control, Refusal};
use gemel_cluster::name::AlertName;
use gemel_cluster::name::InitiatorName;
use gemel_cluster::sealing::{NotOpened, SealingKey};
use gemel_cluster::state::access::{ChapCredentials, InitiatorChap};
use gemel_cluster::state::alert::AlertTarget;
use gemel_cluster::state::secret::{Placed, SEALING_FORMAT};
use gemel_cluster::state::{ClusterUuid, Command, ControlState, Outcome};
use gemel_node::engine::{ChapRule, ChapSecrets};
use gemel_peer::authority::Authority;
use gemel_peer::sealing::seal;
use gemel_peer::settings::PeerSettings;
use gemel_peer::tls::CA_KEY_NAME;

/// The key by which this node seals and opens, and what it could not open.
pub(super) struct Secrets {
    /// Where the authority is, and whose it is; none for a single node.
    authority: Option<(PathBuf, ClusterUuid)>,
    /// Once it was there.
    key: OnceLock<SealingKey>,
    // A lock because rules are made by several tasks, which may move between threads; held for copies only.
    not_opened: Mutex<BTreeSet<InitiatorName>>,
}

impl Secrets {
    pub(super) fn new(pair: Option<&PeerSettings>) -> Self {
        let authority = pair.map(|settings| (settings.tls_dir.clone(), settings.cluster_uuid));
        Self { authority, key: OnceLock::new(), not_opened: Mutex::default() }
    }

    /// The key; none where the authority's is missing, or there is none.
    fn key(&self) -> Option<&SealingKey> {
        if self.key.get().is_none() {
            let (directory, cluster) = self.authority.as_ref()?;
            let key = Authority::load(directory, *cluster).and_then(|authority| authority.sealing_key());
            // Who was quicker had the same one.
            let _ = self.key.set(key.ok()?);
        }
        self.key.get()
    }

    fn open(&self, (place, secret): Placed<'_>) -> Result<(), NotOpened> {
        match self.key() {
            Some(key) => key.open(&place, secret),
            None if secret.is_sealed() => Err(NotOpened),
            None => Ok(()),
        }
    }

    fn seal(&self, placed: Placed<'_>) -> Result<(), Refusal> {
        let Some(key) = self.key() else {
            return Err(Refusal::Broken(format!("this node cannot seal secrets: {}", self.missing_key())));
        };
        seal(key, placed)
            .map_err(|error| Refusal::Broken(format!("the system gives no random bytes: {error}")))
    }

    fn missing_key(&self) -> String {
        let path =
            self.authority.as_ref().map(|(directory, _)| directory.join(CA_KEY_NAME)).unwrap_or_default();
        format!(
            "{} is not there, or not the key of this cluster's authority; copy it from the other node, with the same owner and mode",
            path.display()
        )
    }
}

impl Control {
    /// Applies a command that sets secrets, which the state is to keep sealed where it can. What the other node is told at the same
    /// moment is not compared with it.
    pub(super) async fn apply_secret(&self, mut command: Command) -> Result<Vec<Outcome>, Refusal> {
        let format = self.look(ControlState::format);
        if self.machine.quorum().is_some() && format >= SEALING_FORMAT {
            // What is sealed can't be compared. So the rules are asked here, with all secrets open.
            let open = |placed: Placed<'_>| {
                // What does not open is like no other secret.
                let _ = self.secrets.open(placed);
            };
            let mut opened = self.look(|state| state.with_secrets(open));
            if opened.apply(opened.applied_index() + 1, command.clone())? == Outcome::Unchanged {
                return Ok(vec![Outcome::Unchanged]);
            }
            command.seal_secrets(format, |placed| self.secrets.seal(placed))?;
        }
        self.machine.apply(vec![command]).await
    }

    /// Seals what an older release has left in clear text. The other node may do it at the same time: the second comes to nothing.
    pub(super) async fn seal_secrets(&self) {
        let command = self.look(|state| {
            state.has_secrets_to_seal().then(|| state.seal_secrets(|placed| self.secrets.seal(placed)))
        });
        let of_hosts = match &command {
            Some(Ok(Command::SealSecrets { chap, .. })) if !chap.is_empty() => "CHAP secrets, and ",
            _ => "",
        };
        let sealed = match command {
            None => return,
            Some(Ok(command)) => self.machine.apply(vec![command]).await,
            Some(Err(refusal)) => Err(refusal),
        };
        match sealed {
            Ok(outcomes) if changed(&outcomes) => {
                self.events.info("secrets-sealed", format!("{of_hosts}{SEALED}"), &[]);
            }
            Ok(_) => {}
            // It is tried again until nothing is left.
            Err(refusal) => tracing::debug!(%refusal, "secrets are not sealed yet"),
        }
    }

    /// The CHAP credentials of all initiators, as logins need them.
    pub(super) fn chap_rules(&self, state: &ControlState) -> Vec<ChapRule> {
        let rules = state.chap_initiators().map(|(initiator, chap)| {
            let mut chap = chap.clone();
            let opened =
                chap.secrets_mut(initiator).into_iter().try_for_each(|placed| self.secrets.open(placed));
            ChapRule { initiator: initiator.to_string(), secrets: opened.ok().and_then(|()| secrets(&chap)) }
        });
        rules.collect()
    }

    /// Says at the start when secrets could not be opened here: before the other node is gone, and a host needs one.
    pub(super) fn tell_missing_key(&self) {
        if self.secrets.key().is_none() {
            let missing = self.secrets.missing_key();
            let message = format!(
                "this node can't open CHAP secrets, should it have to serve alone, nor send alerts to webhooks: {missing}"
            );
            self.events.warning("authority-key-missing", message, &[]);
        }
    }

    /// Says of which initiators the secrets do not open, once of each until they do.
    pub(super) fn tell_not_opened(&self, rules: &[ChapRule]) {
        let closed = rules.iter().filter(|rule| rule.secrets.is_none());
        let closed: BTreeSet<InitiatorName> = closed.filter_map(|rule| rule.initiator.parse().ok()).collect();
        let mut known = self.secrets.not_opened.lock().unwrap_or_else(PoisonError::into_inner);
        for initiator in closed.difference(&known) {
            let message = if self.secrets.key().is_some() {
                format!(
                    "the CHAP secrets of {initiator} were not sealed by this cluster's key: its logins are refused; set them \
                     again with `gemel access chap set {initiator}`"
                )
            } else {
                let missing = self.secrets.missing_key();
                format!(
                    "this node refuses the logins of {initiator}, as it cannot open its CHAP secrets: {missing}"
                )
            };
            self.events.error("chap-unreadable", message, &[("initiator", initiator.to_string())]);
        }
        *known = closed;
    }

    /// Who is told when something is the matter, with the secrets that this takes; what does not open stays sealed.
    pub fn alert_targets(&self) -> Vec<(AlertName, AlertTarget)> {
        self.look(|state| {
            let targets = state.alerts().map(|(name, target)| {
                let mut target = target.clone();
                // Whoever delivers it says what is the matter.
                let _ = target.change_secrets(name, state.format(), |placed| self.secrets.open(placed));
                (name.clone(), target)
            });
            targets.collect()
        })
    }
}

const SEALED: &str = "URLs, passwords and tokens of alerts are sealed from now on: the witness could read those that were set before, \
                      so change them when you can";

/// Credentials as logins need them; none while one is sealed.
fn secrets(chap: &InitiatorChap) -> Option<ChapSecrets> {
    let pair = |credentials: &ChapCredentials| {
        Some((credentials.user.clone(), credentials.secret.clear()?.as_bytes().to_vec()))
    };
    let outgoing = match &chap.mutual {
        Some(mutual) => Some(pair(mutual)?),
        None => None,
    };
    Some(ChapSecrets { incoming: pair(&chap.incoming)?, outgoing })
}
