//! A member's part in [replacing the CA](gemel_cluster::state::authority).
//!
//! The new CA's key reaches each node through the control state, sealed with a key from ECDH on P-256. Neither the witness nor
//! the holder of the old CA can open it.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use p256::{PublicKey, SecretKey};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;

use crate::authority::{
    Authority, AuthorityError, MemberKey, MemberKeyPair, Subject, generation_of, read, write_secret,
};
use crate::quorum::QuorumHandle;
use crate::runtime::ThreadRuntime;
use crate::tls::{CA_NAME, KEY_NAME, fingerprint};
use crate::{key_files, sealing};
use gemel_base::runtime::LocalBoxFuture;
use gemel_cluster::name::NodeName;
use gemel_cluster::sealing::SealingKey;
use gemel_cluster::state::authority::{AuthorityCommand, AuthorityState, Grant, Issued, Offer, Rotation};
use gemel_cluster::state::secret::{Secret, authority_key_context};
use gemel_cluster::state::{ClusterUuid, Command, ControlState};
use gemel_jobs::rotation::{KeyDirectory, Result};
use gemel_jobs::{Due, JobKind, Node, Progress, Runner, Stepped, Steps, Turn, Wait};
use gemel_message::{Message, ToMessage};

/// A node or the witness.
pub(crate) struct Member {
    pub(crate) name: NodeName,
    pub(crate) cluster: ClusterUuid,
    /// Its key directory.
    pub(crate) directory: PathBuf,
}

impl Member {
    /// Takes each step when it is due, until it is dropped.
    pub(crate) async fn run(self, quorum: QuorumHandle) {
        let steps = Rotations { member: Arc::new(self), quorum, settled: RefCell::default() };
        let (second, progress) = (Duration::from_secs(1), &Progress::default());
        Runner { node: &steps, runtime: &ThreadRuntime, second, progress }.run(&steps).await;
    }

    fn act(&self, state: &ControlState) -> Result<Option<Command>> {
        gemel_jobs::rotation::act(self, &self.name, state)
    }

    fn exchange_key(&self) -> Result<SecretKey> {
        let path = key_files::next(&self.directory)?.join("exchange.key");
        if !path.exists() {
            write_secret(&path, &hex::encode(random_key()?.to_bytes()))?;
        }
        Ok(SecretKey::from_slice(&hex::decode(read(&path)?)?)?)
    }
}

/// A member's steps, on a runner of its own, because a witness has no other.
struct Rotations {
    member: Arc<Member>,
    quorum: QuorumHandle,
    /// The last state without a rotation in which nothing was left to do.
    settled: RefCell<Option<AuthorityState>>,
}

impl Steps for &Rotations {
    // One pass for all states, so that two steps never work on the keys at once.
    type Pass = ();

    fn due(&self, state: &ControlState) -> Vec<Due<()>> {
        let due = Due { id: JobKind::Rotation.on(0, 0), pass: (), from: Default::default(), rank: 0 };
        Vec::from_iter((self.settled.borrow().as_ref() != Some(state.authority())).then_some(due))
    }

    async fn step(&self, (): &(), turn: Turn) -> std::result::Result<Stepped, Wait> {
        let (member, state) = (self.member.clone(), self.quorum.state());
        let seen = state.authority().clone();
        let acted = tokio::task::spawn_blocking(move || member.act(&state)).await.map_err(Message::plain)?;
        let acted = acted.inspect_err(|error| tracing::debug!(%error, "cannot update the key directory"));
        match acted.map_err(Message::plain)? {
            Some(command) => self.apply(command).await?,
            None if seen.rotation.is_none() => *self.settled.borrow_mut() = Some(seen.clone()),
            None => {}
        }
        let has_moved = *self.quorum.state().authority() != seen;
        Ok(if has_moved { Stepped::Moved(turn.from, 0) } else { Stepped::Idle })
    }
}

impl Node for Rotations {
    fn name(&self) -> &NodeName {
        &self.member.name
    }

    fn state(&self) -> Arc<ControlState> {
        self.quorum.state()
    }

    fn changed(&self) -> LocalBoxFuture<'_, ()> {
        // The runner's polling is soon enough.
        Box::pin(std::future::pending())
    }

    fn apply(&self, command: Command) -> LocalBoxFuture<'_, std::result::Result<(), Message>> {
        Box::pin(async { self.quorum.apply(command).await.map(drop).map_err(|error| error.to_message()) })
    }

    fn room(&self) -> LocalBoxFuture<'_, u64> {
        Box::pin(std::future::ready(0))
    }
}

impl KeyDirectory for Member {
    fn generation(&self) -> Result<u32> {
        Ok(generation_of(&key_files::load(&self.directory, |[current, ..]| read(&current.join(CA_NAME)))?))
    }

    fn offer(&self) -> Result<Offer> {
        let key = MemberKeyPair::load_or_create(&key_files::next(&self.directory)?.join(KEY_NAME))?;
        Ok(Offer { key: key.public_key().as_bytes().to_vec(), exchange_key: point(&self.exchange_key()?) })
    }

    fn switch(&self, grant: Option<&Grant>) -> Result<()> {
        Ok(grant.map_or_else(
            || key_files::complete_switch(&self.directory),
            |grant| key_files::switch(&self.directory, &grant.certificate),
        )?)
    }

    fn has_former(&self) -> bool {
        key_files::load(&self.directory, |[.., former]| former.exists())
    }

    fn forget_former(&self) -> Result<()> {
        Ok(key_files::forget_former(&self.directory)?)
    }

    fn issue(&self, state: &ControlState, rotation: &Rotation) -> Result<Issued> {
        let former = read(&self.directory.join(CA_NAME))?;
        let (authority, exchange) = (Authority::succeeding(self.cluster, &former)?, random_key()?);
        let mut grants = BTreeMap::new();
        for (name, progress) in &rotation.members {
            let offer = progress.offer.as_ref().ok_or(AuthorityError::NoKey)?;
            let (subject, mut authority_key) = match is_node(state, name) {
                true => (Subject::Node(name.clone()), Some(Secret::new(authority.key_pem()))),
                false => (Subject::Witness(name.clone()), None),
            };
            if let Some(secret) = &mut authority_key {
                sealing::seal(
                    &shared_key(&exchange, &offer.exchange_key)?,
                    (authority_key_context(), secret),
                )?;
            }
            let certificate = authority.certify(&subject, &MemberKey::from_bytes(&offer.key)?)?;
            let key = fingerprint(&CertificateDer::from_pem_slice(certificate.as_bytes())?)
                .ok_or(AuthorityError::NoKey)?;
            grants.insert(name.clone(), Grant { certificate, key, authority_key });
        }
        Ok(Issued {
            certificate: authority.certificate_pem().to_owned(),
            exchange_key: point(&exchange),
            grants,
        })
    }

    fn trust(&self, issued: &Issued, grant: &Grant) -> Result<()> {
        let mut key = grant.authority_key.clone();
        if let Some(secret) = &mut key {
            shared_key(&self.exchange_key()?, &issued.exchange_key)?
                .open(&authority_key_context(), secret)?;
        }
        Ok(key_files::trust(&self.directory, &issued.certificate, key.as_ref().and_then(Secret::clear))?)
    }

    fn reseal(&self, state: &ControlState) -> Result<AuthorityCommand> {
        // A node that lacked the old key leaves this to the other one.
        let former =
            key_files::load(&self.directory, |[.., former]| Authority::load_from(&former, self.cluster))?
                .sealing_key()?;
        let (key, mut due) = (Authority::load(&self.directory, self.cluster)?.sealing_key()?, Vec::new());
        // Each is opened in place, because the context of one secret may contain another.
        drop(state.with_secrets(|(place, secret)| {
            if let Secret::Sealed { sealed } = secret.clone()
                && key.open(&place, secret).is_err()
                && former.open(&place, secret).is_ok()
            {
                due.push((sealed, place, secret.clone()));
            }
        }));
        let mut texts = BTreeMap::new();
        for (text, place, mut secret) in due.into_iter().take(MAX_RESEALED_AT_ONCE) {
            sealing::seal(&key, (place, &mut secret))?;
            if let Secret::Sealed { sealed } = secret {
                texts.insert(text, sealed);
            }
        }
        Ok(if texts.is_empty() { AuthorityCommand::Finish } else { AuthorityCommand::Reseal(texts) })
    }
}

fn is_node(state: &ControlState, name: &NodeName) -> bool {
    state.nodes().any(|(node, _)| node == name)
}

fn random_key() -> Result<SecretKey> {
    let mut bytes = zeroize::Zeroizing::new([0; 32]);
    getrandom::fill(&mut *bytes)?;
    Ok(SecretKey::from_slice(&*bytes)?)
}

fn point(key: &SecretKey) -> Vec<u8> {
    p256::Sec1Point::from(key.public_key()).as_bytes().to_vec()
}

fn shared_key(own: &SecretKey, other: &[u8]) -> Result<SealingKey> {
    let shared =
        p256::ecdh::diffie_hellman(own.to_nonzero_scalar(), PublicKey::from_sec1_bytes(other)?.as_affine());
    Ok(SealingKey::derive(shared.raw_secret_bytes().as_ref()))
}

/// They must fit into one log entry.
const MAX_RESEALED_AT_ONCE: usize = 256;

#[cfg(test)]
mod tests;
