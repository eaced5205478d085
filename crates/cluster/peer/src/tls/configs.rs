//! The TLS configurations that a member's files give.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ClientCertVerifierBuilder, WebPkiClientVerifier};
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use tonic::transport::{Certificate, Identity};

use super::{CA_NAME, CERTIFICATE_NAME, KEY_NAME, KeysError, fingerprint, provider};
use crate::authority::generation_of;
use crate::key_files;
use gemel_cluster::state::node::KeyFingerprint;
use gemel_message::{Message, message};
use gemel_service::small_file;

pub(super) struct Configs {
    pub(super) authority: Certificate,
    pub(super) identity: Identity,
    /// For outgoing connections.
    pub(super) calling: Arc<ClientConfig>,
    /// For incoming ones: with a client's certificate required, and optional.
    pub(super) accepting: [Arc<ServerConfig>; 2],
    pub(super) own: KeyFingerprint,
    /// The count of [`key_files::changes`] before the files were read.
    pub(super) changes: u64,
    /// Each trusted CA, with its generation.
    signers: Vec<(u32, Arc<dyn ClientCertVerifier>)>,
}

impl Configs {
    pub(super) fn load(directory: &Path) -> Result<Self, KeysError> {
        let changes = *key_files::changes().borrow();
        let read =
            |path: PathBuf| small_file::read_text(&path).map_err(|source| KeysError::Read { path, source });
        key_files::load(directory, |[current, others @ ..]| {
            let mut trusted = vec![read(current.join(CA_NAME))?];
            for path in others.iter().map(|other| other.join(CA_NAME)).filter(|path| path.exists()) {
                trusted.push(read(path)?);
            }
            Self::build(
                &trusted,
                &read(current.join(CERTIFICATE_NAME))?,
                &read(current.join(KEY_NAME))?,
                changes,
            )
            .map_err(|error| KeysError::Invalid {
                directory: current,
                reason: error.downcast().map_or_else(Message::plain, |message| *message),
            })
        })
    }

    /// The generation of the trusted CA that has signed a certificate.
    pub(super) fn signer(&self, leaf: &CertificateDer<'_>) -> Option<u32> {
        // The handshake has checked it against the only CA that there has been.
        if let [(0, _)] = self.signers[..] {
            return Some(0);
        }
        let signer = self
            .signers
            .iter()
            .find(|(_, verifier)| verifier.verify_client_cert(leaf, &[], UnixTime::now()).is_ok());
        signer.map(|(generation, _)| *generation)
    }

    fn build(
        trusted: &[String],
        certificate: &str,
        key: &str,
        changes: u64,
    ) -> Result<Self, Box<dyn std::error::Error>> {
        let (provider, mut roots, mut signers) = (Arc::new(provider()), RootCertStore::empty(), Vec::new());
        let verifier = |roots| WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider.clone());
        for pem in trusted {
            let mut root = RootCertStore::empty();
            root.add(CertificateDer::from_pem_slice(pem.as_bytes())?)?;
            roots.extend(root.roots.clone());
            signers.push((generation_of(pem), verifier(root).build()?));
        }
        let (leaf, secret) = (
            CertificateDer::from_pem_slice(certificate.as_bytes())?,
            PrivateKeyDer::from_pem_slice(key.as_bytes())?,
        );
        let own = fingerprint(&leaf).ok_or_else(|| message!("peer-certificate-unreadable"))?;
        let server = |verifier: ClientCertVerifierBuilder| {
            let versions = ServerConfig::builder_with_provider(provider.clone())
                .with_safe_default_protocol_versions()?;
            let mut config = versions
                .with_client_cert_verifier(verifier.build()?)
                .with_single_cert(vec![leaf.clone()], secret.clone_key())?;
            config.alpn_protocols = vec![b"h2".to_vec()];
            config.ignore_client_order = true;
            Ok::<_, Box<dyn std::error::Error>>(Arc::new(config))
        };
        let accepting =
            [server(verifier(roots.clone()))?, server(verifier(roots.clone()).allow_unauthenticated())?];
        let versions = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
        let mut calling = versions.with_root_certificates(roots).with_client_auth_cert(vec![leaf], secret)?;
        calling.alpn_protocols = vec![b"h2".to_vec()];
        let (authority, identity) =
            (Certificate::from_pem(trusted.join("\n")), Identity::from_pem(certificate, key));
        Ok(Self { authority, identity, calling: Arc::new(calling), accepting, own, changes, signers })
    }
}
