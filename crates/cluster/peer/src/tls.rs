//! Mutual TLS, using a member's files (`ca.pem`, `node.pem`, `node.key`) or an administrator's identity file.
//!
//! Guarantees: both ends have a certificate from the cluster CA. A dialing member has reached the member that it
//! wanted, and an administrator has reached a node. The server checks a client's claimed identity against its
//! certificate with [`Keys::check_caller`] and [`Keys::caller`]. Where clients without a
//! certificate are allowed, each service must make that check itself.

use std::cmp::Ordering;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::CipherSuite;
use rustls::crypto::CryptoProvider;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, ServerName};
use sha2::{Digest, Sha256};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;
use tokio_rustls::{TlsAcceptor, TlsConnector, client, server};
use tonic::transport::{Certificate, ClientTlsConfig, Identity, ServerTlsConfig};

use self::configs::Configs;
use gemel_base::sync::Mutex;
use gemel_cluster::name::NodeName;
use gemel_cluster::quorum::SeatKind;
use gemel_cluster::state::node::{KeyFingerprint, KeyRefused};
use gemel_cluster::state::{ClusterUuid, ControlState};
use gemel_message::{Message, ToMessage, message};
use gemel_service::small_file;

mod configs;

/// File of the CA certificate.
pub const CA_NAME: &str = "ca.pem";
/// File of the CA key; a witness has none.
pub const CA_KEY_NAME: &str = "ca.key";
/// File of the member's certificate.
pub const CERTIFICATE_NAME: &str = "node.pem";
/// File of the member's key.
pub const KEY_NAME: &str = "node.key";

/// A member's TLS credentials.
#[derive(Clone)]
pub struct Keys {
    cluster: ClusterUuid,
    directory: PathBuf,
    /// Replaced when the CA is.
    configs: Arc<Mutex<Arc<Configs>>>,
    own: KeyFingerprint,
    /// The control state, which records each member's key. `None` if keys are not checked against it.
    known: Option<watch::Receiver<Arc<ControlState>>>,
}

/// Why the credentials could not be loaded.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum KeysError {
    /// A file could not be read.
    Read {
        path: PathBuf,
        /// The underlying error.
        source: std::io::Error,
    },
    /// The files are invalid or do not match.
    Invalid {
        directory: PathBuf,
        /// What is wrong.
        reason: Message,
    },
}

impl ToMessage for KeysError {
    fn to_message(&self) -> Message {
        match self {
            Self::Read { path, source } => message!("peer-tls-read-failed", path = path.display(), source),
            Self::Invalid { directory, reason } => {
                message!("peer-tls-files-invalid", directory = directory.display(), reason)
            }
        }
    }
}

/// Why a client failed authentication.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum CallerError {
    /// The client has no certificate from this cluster.
    NoCertificate,
    /// The certificate belongs to a different member.
    OtherName,
    /// The administrator's identity has been revoked.
    Revoked,
    /// The control state does not accept this key for the member.
    #[error(transparent)]
    Refused(#[from] KeyRefused),
}

impl ToMessage for CallerError {
    fn to_message(&self) -> Message {
        match self {
            Self::NoCertificate => message!("client-certificate-missing"),
            Self::OtherName => message!("client-certificate-name-mismatch"),
            Self::Revoked => message!("client-identity-revoked"),
            Self::Refused(error) => gemel_message::argument!(error),
        }
    }
}

impl Keys {
    /// Reads the three files.
    ///
    /// # Errors
    /// [`KeysError`].
    pub fn load(directory: &Path, cluster: ClusterUuid) -> Result<Self, KeysError> {
        let configs = Arc::new(Configs::load(directory)?);
        Ok(Self {
            cluster,
            directory: directory.to_owned(),
            own: configs.own.clone(),
            configs: Arc::new(Mutex::new(configs)),
            known: None,
        })
    }

    fn configs(&self) -> Arc<Configs> {
        let mut configs = self.configs.lock();
        if configs.changes != *crate::key_files::changes().borrow() {
            match Configs::load(&self.directory) {
                Ok(loaded) => *configs = Arc::new(loaded),
                Err(error) => tracing::warn!(%error, "cannot load the new keys"),
            }
        }
        configs.clone()
    }

    /// The generation of the CA in the control state.
    pub(crate) fn generation(&self) -> u32 {
        self.known.as_ref().map_or(0, |known| known.borrow().authority().generation)
    }

    /// From now on, accepts a member only with the key that the control state records for it.
    #[must_use]
    pub fn knowing(self, state: watch::Receiver<Arc<ControlState>>) -> Self {
        Self { known: Some(state), ..self }
    }

    /// The key that this machine had when the files were first read.
    pub(crate) fn own_key(&self) -> &KeyFingerprint {
        &self.own
    }

    /// The server configuration. Clients must present a certificate.
    pub fn server(&self) -> ServerTlsConfig {
        ServerTlsConfig::new()
            .identity(self.configs().identity.clone())
            .client_ca_root(self.configs().authority.clone())
            .timeout(super::link::HANDSHAKE_TIMEOUT)
    }

    /// The client configuration for connecting to `member`. It does not check the key against the control state.
    pub fn client(&self, member: &NodeName) -> ClientTlsConfig {
        ClientTlsConfig::new()
            .identity(self.configs().identity.clone())
            .ca_certificate(self.configs().authority.clone())
            .domain_name(server_name(member, self.cluster))
    }

    /// Performs the TLS handshake, and verifies that the other end is `member`.
    ///
    /// # Errors
    /// A handshake error. It wraps [`KeyRefused`] if the control state records a different key for the member.
    pub async fn encrypt<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        member: &NodeName,
        kind: SeatKind,
        stream: S,
    ) -> io::Result<client::TlsStream<S>> {
        let (config, name) = calling(self, member)?;
        let connected = TlsConnector::from(config).connect(name, stream).await?;
        check_callee(self, connected.get_ref().1.peer_certificates(), member, kind)?;
        Ok(connected)
    }

    /// Performs the server's TLS handshake. The client must have a certificate from the cluster CA; pass it to
    /// [`Keys::check_caller`].
    ///
    /// # Errors
    /// A handshake error.
    pub async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: S,
    ) -> io::Result<server::TlsStream<S>> {
        self.acceptor(false).accept(stream).await
    }

    /// Performs the server's TLS handshakes. With `admits_guests`, a client may have no certificate.
    pub(crate) fn acceptor(&self, admits_guests: bool) -> TlsAcceptor {
        TlsAcceptor::from(self.configs().accepting[usize::from(admits_guests)].clone())
    }

    fn check_key(
        &self,
        member: &NodeName,
        kind: SeatKind,
        leaf: &CertificateDer<'_>,
        key: &KeyFingerprint,
    ) -> Result<(), KeyRefused> {
        let node = (kind == SeatKind::Node).then_some(member);
        let Some(state) = self.known.as_ref().map(|known| known.borrow().clone()) else { return Ok(()) };
        match self.configs().signer(leaf).cmp(&Some(state.authority().generation)) {
            Ordering::Less => Err(KeyRefused::Void),
            Ordering::Equal => state.check_key(node, key),
            // The state does not have the new CA's keys yet.
            Ordering::Greater => Ok(()),
        }
    }

    /// Checks that a client's certificate belongs to `member`, and returns its key fingerprint.
    ///
    /// # Errors
    /// [`CallerError`].
    pub fn check_caller(
        &self,
        certificates: Option<&[CertificateDer<'static>]>,
        member: &NodeName,
        kind: SeatKind,
    ) -> Result<KeyFingerprint, CallerError> {
        let leaf = certificates.and_then(<[_]>::first).ok_or(CallerError::NoCertificate)?;
        let certificate = webpki::EndEntityCert::try_from(leaf).map_err(|_| CallerError::NoCertificate)?;
        let name = ServerName::try_from(server_name(member, self.cluster));
        let name = name.map_err(|_| CallerError::OtherName)?;
        certificate.verify_is_valid_for_subject_name(&name).map_err(|_| CallerError::OtherName)?;
        let key = fingerprint(leaf).ok_or(CallerError::NoCertificate)?;
        self.check_key(member, kind, leaf, &key)?;
        Ok(key)
    }
}

/// A client's identity, according to its certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Caller {
    /// A node of the cluster.
    Node(String),
    /// The cluster's witness.
    Witness(String),
    Administrator(String),
}

impl Keys {
    /// Identifies a client by its certificate. The transport has already verified that the CA signed it.
    ///
    /// # Errors
    /// [`CallerError`].
    pub fn caller(&self, certificates: Option<&[CertificateDer<'static>]>) -> Result<Caller, CallerError> {
        let leaf = certificates.and_then(<[_]>::first).ok_or(CallerError::NoCertificate)?;
        let certificate = webpki::EndEntityCert::try_from(leaf).map_err(|_| CallerError::NoCertificate)?;
        let caller = caller(&certificate, self.cluster).ok_or(CallerError::OtherName)?;
        let (name, kind) = match &caller {
            Caller::Administrator(name) => {
                let is_revoked =
                    self.known.as_ref().map(|known| known.borrow().clone()).is_some_and(|state| {
                        // Anyone with a leaked CA can make an identity, which must not get at the new one.
                        let oldest =
                            state.authority().generation + u32::from(state.authority().rotation.is_some());
                        state.is_revoked(name) || self.configs().signer(leaf) < Some(oldest)
                    });
                return if is_revoked { Err(CallerError::Revoked) } else { Ok(caller) };
            }
            Caller::Node(name) => (name, SeatKind::Node),
            Caller::Witness(name) => (name, SeatKind::Witness),
        };
        let key = fingerprint(leaf).ok_or(CallerError::NoCertificate)?;
        self.check_key(&name.parse().map_err(|_| CallerError::OtherName)?, kind, leaf, &key)?;
        Ok(caller)
    }
}

/// Completes when a rotation has ended. A connection that is checked only at its start must then be closed.
pub fn until_authority_is_replaced(keys: &Keys) -> impl Future<Output = ()> + use<> {
    let (before, known) = (keys.generation(), keys.known.clone());
    async move {
        let is_replaced = match known {
            Some(mut known) => known.wait_for(|state| state.authority().generation > before).await.is_ok(),
            None => false,
        };
        if !is_replaced {
            std::future::pending().await
        }
    }
}

/// The fingerprint of a certificate's key; `None` if the certificate is invalid.
pub fn fingerprint(certificate: &CertificateDer<'_>) -> Option<KeyFingerprint> {
    let certificate = webpki::EndEntityCert::try_from(certificate).ok()?;
    Some(KeyFingerprint(Sha256::digest(certificate.subject_public_key_info().as_ref()).to_vec()))
}

/// Prefers what matches the strength of the P-256 keys. AES-128-GCM has 10 rounds per block where AES-256 has 14. A server that has
/// P-384 always chooses it, although it is many times slower than X25519, and every call to the other node makes a handshake.
pub(crate) fn provider() -> CryptoProvider {
    let mut provider = gemel_service::crypto_provider();
    provider.cipher_suites.sort_by_key(|suite| suite.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
    provider.kx_groups.retain(|group| group.name() != rustls::NamedGroup::secp384r1);
    provider
}

fn caller(certificate: &webpki::EndEntityCert<'_>, cluster: ClusterUuid) -> Option<Caller> {
    let (administrators, any_node) = (format!(".{ADMINISTRATORS}.{cluster}.gemel"), any_node_name(cluster));
    let names = || certificate.valid_dns_names();
    if let Some(name) = names().find_map(|name| name.strip_suffix(&administrators)) {
        return Some(Caller::Administrator(name.to_owned()));
    }
    let own = format!(".{cluster}.gemel");
    let member = names().filter(|name| *name != any_node).find_map(|name| name.strip_suffix(&own))?;
    let is_node = names().any(|name| name == any_node);
    Some(if is_node { Caller::Node(member.to_owned()) } else { Caller::Witness(member.to_owned()) })
}

/// An administrator's TLS credentials.
pub struct AdministratorKeys {
    cluster: ClusterUuid,
    authority: Certificate,
    identity: Identity,
}

impl AdministratorKeys {
    /// Reads an identity.
    ///
    /// # Errors
    /// The reason, in words.
    pub fn load(path: &Path) -> Result<Self, String> {
        let text = small_file::read_text(path)
            .map_err(|error| format!("cannot read the identity file {}: {error}", path.display()))?;
        Self::parse(&text).ok_or_else(|| format!(
                "{} is not an identity file: use the admin.pem created by `gemel cluster init`, which contains a \
                 certificate, the CA certificate and a private key", path.display()))
    }

    fn parse(text: &str) -> Option<Self> {
        let certificates: Vec<_> =
            CertificateDer::pem_slice_iter(text.as_bytes()).collect::<Result<_, _>>().ok()?;
        let [leaf, _] = &*certificates else { return None };
        let certificate = webpki::EndEntityCert::try_from(leaf).ok()?;
        let marker = format!(".{ADMINISTRATORS}.");
        let cluster = certificate.valid_dns_names().find_map(|name| {
            let (_, rest) = name.split_once(&marker)?;
            ClusterUuid::try_from(rest.strip_suffix(".gemel")?.to_owned()).ok()
        })?;
        let (own, rest) = text.split_at(text.find(END_OF_CERTIFICATE)? + END_OF_CERTIFICATE.len());
        let (authority, key) = rest.split_at(rest.find(END_OF_CERTIFICATE)? + END_OF_CERTIFICATE.len());
        let (authority, identity) = (Certificate::from_pem(authority), Identity::from_pem(own, key));
        Some(Self { cluster, authority, identity })
    }

    /// The client configuration for connecting to any node of the cluster.
    pub fn client(&self) -> ClientTlsConfig {
        ClientTlsConfig::new()
            .identity(self.identity.clone())
            .ca_certificate(self.authority.clone())
            .domain_name(any_node_name(self.cluster))
            .timeout(super::link::HANDSHAKE_TIMEOUT)
    }
}

/// Whether a connection failed because one end does not trust the other's certificate.
pub fn is_distrust(error: &(dyn std::error::Error + 'static)) -> bool {
    use rustls::{AlertDescription, Error};
    let mut cause = Some(error);
    while let Some(error) = cause {
        // `io::Error::source` skips the error that it wraps.
        let inner = error.downcast_ref::<std::io::Error>().and_then(std::io::Error::get_ref);
        let inner = inner.and_then(|inner| inner.downcast_ref::<Error>());
        match inner.or_else(|| error.downcast_ref::<Error>()) {
            Some(Error::InvalidCertificate(_)) => return true,
            Some(Error::AlertReceived(alert)) => {
                let refusals = [
                    AlertDescription::UnknownCA,
                    AlertDescription::BadCertificate,
                    AlertDescription::DecryptError,
                    AlertDescription::CertificateUnknown,
                    AlertDescription::CertificateRequired,
                ];
                return refusals.contains(alert);
            }
            _ => cause = error.source(),
        }
    }
    false
}

/// The name shared by the certificates of all nodes of a cluster. It cannot clash, because member names have no dots.
pub(crate) fn any_node_name(cluster: ClusterUuid) -> String {
    format!("any.nodes.{cluster}.gemel")
}

/// The name in an administrator's certificate.
pub(crate) fn administrator_name(name: &NodeName, cluster: ClusterUuid) -> String {
    format!("{name}.{ADMINISTRATORS}.{cluster}.gemel")
}

const ADMINISTRATORS: &str = "admins";
const END_OF_CERTIFICATE: &str = "-----END CERTIFICATE-----";

/// Refuses unless the certificate in `directory` is that of this member.
///
/// # Errors
/// [`KeysError`].
pub fn check_own_certificate(
    directory: &Path,
    member: &NodeName,
    cluster: ClusterUuid,
) -> Result<(), KeysError> {
    let path = directory.join(CERTIFICATE_NAME);
    let text = small_file::read_text(&path).map_err(|source| KeysError::Read { path, source })?;
    let der = CertificateDer::from_pem_slice(text.as_bytes()).ok();
    let certificate = der.as_ref().and_then(|der| webpki::EndEntityCert::try_from(der).ok());
    let wanted = server_name(member, cluster);
    if certificate
        .is_some_and(|parsed| parsed.valid_dns_names().any(|name| name.eq_ignore_ascii_case(&wanted)))
    {
        return Ok(());
    }
    let reason = format!(
        "the certificate is not that of member {member} of cluster {cluster}: check the name and cluster_uuid"
    );
    Err(KeysError::Invalid { directory: directory.to_owned(), reason: Message::plain(reason) })
}

/// The name of a member in its certificate.
pub(crate) fn server_name(member: &NodeName, cluster: ClusterUuid) -> String {
    format!("{member}.{cluster}.gemel")
}

/// The settings and the server's name for a handshake with `member`. [`check_callee`] must follow it.
pub fn calling(
    keys: &Keys,
    member: &NodeName,
) -> io::Result<(Arc<rustls::ClientConfig>, ServerName<'static>)> {
    let name = ServerName::try_from(server_name(member, keys.cluster)).map_err(io::Error::other)?;
    Ok((keys.configs().calling.clone(), name))
}

/// Verifies that a server is `member`. The error wraps [`KeyRefused`] if the control state records a different key for it.
pub fn check_callee(
    keys: &Keys,
    certificates: Option<&[CertificateDer<'static>]>,
    member: &NodeName,
    kind: SeatKind,
) -> io::Result<()> {
    let leaf = certificates.and_then(<[_]>::first);
    let (leaf, key) =
        leaf.zip(leaf.and_then(fingerprint)).ok_or_else(|| io::Error::other(CallerError::NoCertificate))?;
    keys.check_key(member, kind, leaf, &key).map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::authority::{Authority, MemberKeyPair, Subject};

    const UUID: ClusterUuid = ClusterUuid([5; 16]);

    #[test]
    fn a_certificate_says_who_calls() {
        let place = tempfile::tempdir().unwrap();
        let authority = Authority::create(UUID).unwrap();
        authority.issue(&"a".parse().unwrap(), place.path()).unwrap();
        let keys = Keys::load(place.path(), UUID).unwrap();
        let stranger = Keys { cluster: ClusterUuid([6; 16]), ..keys.clone() };
        let cases = [
            (Subject::Node("b".parse().unwrap()), Caller::Node("b".into())),
            (Subject::Witness("w".parse().unwrap()), Caller::Witness("w".into())),
            (Subject::Witness("admins".parse().unwrap()), Caller::Witness("admins".into())),
            (Subject::Administrator("b".parse().unwrap()), Caller::Administrator("b".into())),
        ];
        for (subject, expected) in cases {
            let key = MemberKeyPair::create().unwrap().public_key();
            let pem = authority.certify(&subject, &key).unwrap();
            let certificate = [CertificateDer::from_pem_slice(pem.as_bytes()).unwrap()];
            assert_eq!(keys.caller(Some(&certificate)), Ok(expected));
            assert_eq!(stranger.caller(Some(&certificate)), Err(CallerError::OtherName));
        }
        assert_eq!(keys.caller(None), Err(CallerError::NoCertificate));
    }

    #[test]
    fn members_agree_on_aes_128_gcm() {
        let (place, name) = (tempfile::tempdir().unwrap(), "a".parse().unwrap());
        Authority::create(UUID).unwrap().issue(&name, place.path()).unwrap();
        let (keys, (near, far)) = (Keys::load(place.path(), UUID).unwrap(), tokio::io::duplex(1 << 16));
        let handshake =
            futures::future::try_join(keys.encrypt(&name, SeatKind::Node, near), keys.accept(far));
        let (client, _) =
            tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(handshake).unwrap();
        let suite = client.get_ref().1.negotiated_cipher_suite().unwrap().suite();
        assert_eq!(suite, CipherSuite::TLS13_AES_128_GCM_SHA256);
    }

    #[test]
    fn an_identity_is_one_file_and_nothing_else_is_one() {
        let authority = Authority::create(UUID).unwrap();
        let text = authority.administrator_pem(&"admin".parse().unwrap()).unwrap();
        assert_eq!(AdministratorKeys::parse(&text).unwrap().cluster, UUID);
        let key = MemberKeyPair::create().unwrap().public_key();
        let node = authority.certify(&Subject::Node("b".parse().unwrap()), &key).unwrap();
        let others =
            ["", "x", authority.certificate_pem(), &format!("{node}{}", authority.certificate_pem())];
        assert!(others.iter().all(|text| AdministratorKeys::parse(text).is_none()));
    }
}
