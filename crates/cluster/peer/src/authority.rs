//! The cluster's certificate authority (CA). Every member and administrator holds a certificate that it has signed.
//!
//! A certificate contains only its subject's names: `NAME.CLUSTERUUID.gemel` for a member, plus the [shared node
//! name](super::tls::any_node_name) for a node, and `NAME.admins.CLUSTERUUID.gemel` for an administrator. Member
//! certificates are valid for both client and server use, administrator certificates for client use only. Certificates
//! do not expire: a member is removed by dropping it from the voters and from the configuration files.
//!
//! The CA key is stored in `ca.key`, readable only by root, on both nodes and nowhere else, so that a surviving node
//! can admit a replacement for the other. The witness and administrators never receive it. It grants no more than a
//! node's own key already does: all data, and management of both nodes. Two keys are derived from it: the key that
//! seals the secrets stored on the witness ([`super::sealing`]), and the key of the console CA
//! ([`super::console_authority`]).

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PKCS_ED25519, PublicKeyData, SignatureAlgorithm,
};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, TrustAnchor};

use super::tls::{CA_KEY_NAME, CA_NAME, CERTIFICATE_NAME, KEY_NAME};
use super::tls::{administrator_name, any_node_name, server_name};
use gemel_cluster::name::NodeName;
use gemel_cluster::state::ClusterUuid;
use gemel_message::{Message, ToMessage, message};
use gemel_service::small_file;

/// A CA and its private key.
pub struct Authority {
    cluster: ClusterUuid,
    certificate_pem: String,
    key: KeyPair,
}

/// The subject of a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Subject {
    Node(NodeName),
    Witness(NodeName),
    /// An administrator of the cluster.
    Administrator(NodeName),
}

/// The Ed25519 public key that identifies a CA.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AuthorityKey(pub [u8; 32]);

/// The public key of a member: an uncompressed P-256 point (SEC 1 section 2.3.3).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberKey(Vec<u8>);

/// A member's key pair. The private key never leaves the machine.
pub struct MemberKeyPair(KeyPair);

/// An error in creating, reading or writing a key or certificate.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum AuthorityError {
    /// Generating a key or certificate failed.
    Make(#[from] rcgen::Error),
    /// A file could not be written.
    Write {
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// A file could not be read.
    Read {
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The key belongs to a different CA.
    OtherKey {
        /// The key file.
        path: PathBuf,
    },
    /// A key has the wrong type or format.
    NoKey,
}

impl ToMessage for AuthorityError {
    fn to_message(&self) -> Message {
        match self {
            Self::Make(error) => message!("certificate-create-failed", error),
            Self::Write { path, source } => message!("key-file-write-failed", path = path.display(), source),
            Self::Read { path, source } => message!("key-file-read-failed", path = path.display(), source),
            Self::OtherKey { path } => message!("ca-key-mismatch", path = path.display()),
            Self::NoKey => message!("member-public-key-invalid"),
        }
    }
}

impl Authority {
    /// Creates a CA for a cluster.
    ///
    /// # Errors
    /// [`AuthorityError::Make`].
    pub fn create(cluster: ClusterUuid) -> Result<Self, AuthorityError> {
        Self::generate(cluster, Vec::new(), 0)
    }

    /// Creates the CA that replaces the one with this certificate.
    pub(crate) fn succeeding(cluster: ClusterUuid, former_pem: &str) -> Result<Self, AuthorityError> {
        Self::generate(
            cluster,
            crate::console_names::listed_in(former_pem).unwrap_or_default(),
            generation_of(former_pem) + 1,
        )
    }

    pub(crate) fn generate(
        cluster: ClusterUuid,
        names: Vec<String>,
        generation: u32,
    ) -> Result<Self, AuthorityError> {
        let (key, mut parameters) = (KeyPair::generate_for(&PKCS_ED25519)?, parameters(cluster)?);
        parameters.serial_number = (generation > 0).then(|| u64::from(generation).into());
        parameters.subject_alt_names = CertificateParams::new(names)?.subject_alt_names;
        let certificate_pem = parameters.self_signed(&key)?.pem();
        Ok(Self { cluster, certificate_pem, key })
    }

    /// Loads the CA from `directory`.
    ///
    /// # Errors
    /// [`AuthorityError::Read`], also if this machine does not have the CA key; [`AuthorityError::OtherKey`];
    /// [`AuthorityError::Make`].
    pub fn load(directory: &Path, cluster: ClusterUuid) -> Result<Self, AuthorityError> {
        crate::key_files::load(directory, |[current, ..]| Self::load_from(&current, cluster))
    }

    pub(crate) fn load_from(directory: &Path, cluster: ClusterUuid) -> Result<Self, AuthorityError> {
        let path = directory.join(CA_KEY_NAME);
        let authority = Self::from_pem(cluster, read(&directory.join(CA_NAME))?, &read(&path)?)?;
        if authority.key_matches_certificate() {
            Ok(authority)
        } else {
            Err(AuthorityError::OtherKey { path })
        }
    }

    fn key_matches_certificate(&self) -> bool {
        let certificate = CertificateDer::from_pem_slice(self.certificate_pem.as_bytes()).ok();
        let anchor = certificate.as_ref().and_then(|der| webpki::anchor_from_trusted_cert(der).ok());
        // The structure ends with the raw key (RFC 5280 section 4.1).
        anchor.is_some_and(|anchor| anchor.subject_public_key_info.ends_with(self.key.public_key_raw()))
    }

    /// Builds a CA from its certificate and key.
    ///
    /// # Errors
    /// [`AuthorityError::Make`].
    pub fn from_pem(
        cluster: ClusterUuid,
        certificate_pem: String,
        key_pem: &str,
    ) -> Result<Self, AuthorityError> {
        Ok(Self { cluster, certificate_pem, key: KeyPair::from_pem(key_pem)? })
    }

    /// Saves the CA's certificate and key in `directory`.
    ///
    /// # Errors
    /// [`AuthorityError::Write`].
    pub fn save(&self, directory: &Path) -> Result<(), AuthorityError> {
        write_public(&directory.join(CA_NAME), &self.certificate_pem)?;
        write_secret(&directory.join(CA_KEY_NAME), &self.key_pem())
    }

    /// The CA certificate.
    pub fn certificate_pem(&self) -> &str {
        &self.certificate_pem
    }

    /// The private key.
    pub fn key_pem(&self) -> String {
        self.key.serialize_pem()
    }

    /// The cluster that the CA belongs to.
    pub(super) fn cluster(&self) -> ClusterUuid {
        self.cluster
    }

    /// The private key as PKCS #8.
    pub(super) fn key_der(&self) -> Vec<u8> {
        self.key.serialize_der()
    }

    /// The public key.
    ///
    /// # Errors
    /// [`AuthorityError::NoKey`] if the key is not of the type that [`Self::create`] generates.
    pub fn public_key(&self) -> Result<AuthorityKey, AuthorityError> {
        let is_ours = self.key.is_compatible(&PKCS_ED25519);
        let bytes = <[u8; 32]>::try_from(self.key.public_key_raw()).ok().filter(|_| is_ours);
        bytes.map(AuthorityKey).ok_or(AuthorityError::NoKey)
    }

    /// Issues a certificate for `key`.
    ///
    /// # Errors
    /// [`AuthorityError::Make`].
    pub(crate) fn certify(&self, subject: &Subject, key: &MemberKey) -> Result<String, AuthorityError> {
        let (name, names, usages) = match subject {
            Subject::Node(name) => {
                (name, vec![server_name(name, self.cluster), any_node_name(self.cluster)], BOTH_DIRECTIONS)
            }
            Subject::Witness(name) => (name, vec![server_name(name, self.cluster)], BOTH_DIRECTIONS),
            Subject::Administrator(name) => (name, vec![administrator_name(name, self.cluster)], CALLER),
        };
        let mut wanted = CertificateParams::new(names)?;
        wanted.distinguished_name.push(DnType::CommonName, name.as_str());
        wanted.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        wanted.extended_key_usages = usages.to_vec();
        wanted.use_authority_key_identifier_extension = true;
        let parameters = parameters(self.cluster)?;
        Ok(wanted.signed_by(key, &Issuer::from_params(&parameters, &self.key))?.pem())
    }

    /// Generates a node's key and certificate, and writes them to `directory` together with the CA certificate.
    ///
    /// # Errors
    /// [`AuthorityError`].
    pub fn issue(&self, node: &NodeName, directory: &Path) -> Result<(), AuthorityError> {
        let key = MemberKeyPair::create()?;
        let certificate = self.certify(&Subject::Node(node.clone()), &key.public_key())?;
        fs::create_dir_all(directory)
            .map_err(|source| AuthorityError::Write { path: directory.to_owned(), source })?;
        write_public(&directory.join(CA_NAME), &self.certificate_pem)?;
        write_public(&directory.join(CERTIFICATE_NAME), &certificate)?;
        write_secret(&directory.join(KEY_NAME), &key.pem())
    }

    /// Creates an administrator's identity file: certificate, CA certificate and private key.
    ///
    /// # Errors
    /// [`AuthorityError::Make`].
    pub fn administrator_pem(&self, name: &NodeName) -> Result<String, AuthorityError> {
        let key = MemberKeyPair::create()?;
        let certificate = self.certify(&Subject::Administrator(name.clone()), &key.public_key())?;
        Ok(format!("{certificate}{}{}", self.certificate_pem, key.pem()))
    }
}

impl AuthorityKey {
    /// The trust anchor for this key, for a client that does not have the CA certificate yet.
    ///
    /// # Errors
    /// [`AuthorityError::Make`].
    pub(crate) fn trust_anchor(&self, cluster: ClusterUuid) -> Result<TrustAnchor<'static>, AuthorityError> {
        // A trust anchor is a name and a key (RFC 5280 section 6.1.1 d), taken here from a certificate that has both.
        // Its signer does not matter, because the signature of an anchor is not checked.
        let parameters = parameters(cluster)?;
        let nobody = KeyPair::generate_for(&PKCS_ED25519)?;
        let certificate = parameters.signed_by(self, &Issuer::from_params(&parameters, &nobody))?;
        let anchor =
            webpki::anchor_from_trusted_cert(certificate.der()).map_err(|_| AuthorityError::NoKey)?;
        Ok(anchor.to_owned())
    }
}

impl PublicKeyData for AuthorityKey {
    fn der_bytes(&self) -> &[u8] {
        &self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ED25519
    }
}

impl MemberKey {
    /// Parses a received key. The sender proves that it has the private key when it uses the certificate.
    ///
    /// # Errors
    /// [`AuthorityError::NoKey`].
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, AuthorityError> {
        match bytes {
            [UNCOMPRESSED, point @ ..] if point.len() == 64 => Ok(Self(bytes.to_vec())),
            _ => Err(AuthorityError::NoKey),
        }
    }

    /// The wire encoding.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

impl PublicKeyData for MemberKey {
    fn der_bytes(&self) -> &[u8] {
        &self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P256_SHA256
    }
}

impl MemberKeyPair {
    /// Generates a key pair.
    ///
    /// # Errors
    /// [`AuthorityError::Make`].
    pub fn create() -> Result<Self, AuthorityError> {
        Ok(Self(KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?))
    }

    /// Loads the key pair from `path`, or creates it there, so that a repeated request uses the same key.
    ///
    /// # Errors
    /// [`AuthorityError`].
    pub fn load_or_create(path: &Path) -> Result<Self, AuthorityError> {
        match small_file::read_text(path) {
            Ok(text) => {
                let pair = KeyPair::from_pem(&text)?;
                let is_ours = pair.is_compatible(&PKCS_ECDSA_P256_SHA256);
                if is_ours { Ok(Self(pair)) } else { Err(AuthorityError::NoKey) }
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let pair = Self::create()?;
                write_secret(path, &pair.pem())?;
                Ok(pair)
            }
            Err(source) => Err(AuthorityError::Read { path: path.to_owned(), source }),
        }
    }

    pub fn public_key(&self) -> MemberKey {
        MemberKey(self.0.public_key_raw().to_vec())
    }

    fn pem(&self) -> String {
        self.0.serialize_pem()
    }
}

fn parameters(cluster: ClusterUuid) -> Result<CertificateParams, rcgen::Error> {
    let mut parameters = CertificateParams::new(Vec::new())?;
    parameters.distinguished_name.push(DnType::CommonName, format!("gemel cluster {cluster}"));
    parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(parameters)
}

/// The generation of the CA with this certificate, which is its serial number. A cluster's first CA has a long random one.
pub(crate) fn generation_of(pem: &str) -> u32 {
    let der = CertificateDer::from_pem_slice(pem.as_bytes()).ok();
    der.and_then(|der| u32::try_from(&x509_parser::parse_x509_certificate(&der).ok()?.1.serial).ok())
        .unwrap_or(0)
}

pub(crate) fn read(path: &Path) -> Result<String, AuthorityError> {
    small_file::read_text(path).map_err(|source| AuthorityError::Read { path: path.to_owned(), source })
}

/// Creates a self-signed certificate for these host names or addresses, valid until `last_day`, and its key, both as
/// PEM. It is served to browsers when there is no cluster, and thus no [console CA](super::console_authority) to sign
/// it.
///
/// # Errors
/// [`AuthorityError::Make`].
pub fn self_signed(names: &[String], last_day: (i32, u8, u8)) -> Result<(String, String), AuthorityError> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    Ok((web_server(names, last_day)?.self_signed(&key)?.pem(), key.serialize_pem()))
}

/// The parameters of a web server certificate, whether self-signed or not.
pub(super) fn web_server(
    names: &[String],
    (year, month, day): (i32, u8, u8),
) -> Result<CertificateParams, rcgen::Error> {
    // GnuTLS compares names with their constraints by case.
    let names: Vec<String> = names.iter().map(|name| name.to_ascii_lowercase()).collect();
    let mut wanted = CertificateParams::new(&names[..])?;
    wanted.distinguished_name.push(DnType::CommonName, names.first().map_or("gemel", String::as_str));
    wanted.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    wanted.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    wanted.not_after = rcgen::date_time_ymd(year, month, day);
    // Backdated, so that a browser with a slow clock accepts it.
    wanted.not_before = wanted.not_after - VALIDITY;
    Ok(wanted)
}

/// Atomically writes a world-readable file.
///
/// # Errors
/// [`AuthorityError::Write`].
pub fn write_public(path: &Path, text: &str) -> Result<(), AuthorityError> {
    write(path, text, 0o644)
}

/// Atomically writes a file that only its owner can read.
///
/// # Errors
/// [`AuthorityError::Write`].
pub fn write_secret(path: &Path, text: &str) -> Result<(), AuthorityError> {
    write(path, text, 0o600)
}

fn write(path: &Path, text: &str, mode: u32) -> Result<(), AuthorityError> {
    let mut new = path.as_os_str().to_owned();
    new.push(".new");
    let new = PathBuf::from(new);
    let written = || -> io::Result<()> {
        gemel_service::files::remove(&new)?;
        let mut file = File::options().write(true).create_new(true).mode(mode).open(&new)?;
        // Overrides the service's umask.
        file.set_permissions(fs::Permissions::from_mode(mode))?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&new, path)?;
        path.parent().map_or(Ok(()), |directory| File::open(directory)?.sync_all())
    };
    written().map_err(|source| AuthorityError::Write { path: path.to_owned(), source })
}

const BOTH_DIRECTIONS: &[ExtendedKeyUsagePurpose] =
    &[ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
const CALLER: &[ExtendedKeyUsagePurpose] = &[ExtendedKeyUsagePurpose::ClientAuth];
/// Validity of a web server certificate. Apple's browsers reject more than 825 days.
const VALIDITY: Duration = Duration::from_secs(800 * 24 * 3600);
/// The first byte of an uncompressed point.
const UNCOMPRESSED: u8 = 4;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_authority_is_kept_with_its_key_for_its_owner_alone() {
        let place = tempfile::tempdir().unwrap();
        let cluster = ClusterUuid([3; 16]);
        let authority = Authority::create(cluster).unwrap();
        authority.save(place.path()).unwrap();
        let mode = |name: &str| fs::metadata(place.path().join(name)).unwrap().permissions().mode() & 0o777;
        assert_eq!((mode(CA_KEY_NAME), mode(CA_NAME)), (0o600, 0o644));
        let again = Authority::load(place.path(), cluster).unwrap();
        assert_eq!(again.public_key().unwrap(), authority.public_key().unwrap());
        assert_eq!(again.certificate_pem(), authority.certificate_pem());
        let other = Authority::create(cluster).unwrap();
        write_secret(&place.path().join(CA_KEY_NAME), &other.key_pem()).unwrap();
        assert!(matches!(Authority::load(place.path(), cluster), Err(AuthorityError::OtherKey { .. })));
    }

    #[test]
    fn a_key_is_made_once() {
        let place = tempfile::tempdir().unwrap();
        let path = place.path().join(KEY_NAME);
        let first = MemberKeyPair::load_or_create(&path).unwrap().public_key();
        assert_eq!(MemberKeyPair::load_or_create(&path).unwrap().public_key(), first);
        assert_eq!(MemberKey::from_bytes(first.as_bytes()).unwrap(), first);
        for bad in [&first.as_bytes()[1..], &[], &[2; 65]] {
            assert!(MemberKey::from_bytes(bad).is_err());
        }
    }

    #[test]
    fn an_anchor_is_made_of_the_public_key_alone() {
        let cluster = ClusterUuid([3; 16]);
        let authority = Authority::create(cluster).unwrap();
        let certificate = CertificateDer::from_pem_slice(authority.certificate_pem().as_bytes()).unwrap();
        let true_anchor = webpki::anchor_from_trusted_cert(&certificate).unwrap();
        let made = authority.public_key().unwrap().trust_anchor(cluster).unwrap();
        assert_eq!((made.subject, made.subject_public_key_info), {
            (true_anchor.subject.clone(), true_anchor.subject_public_key_info.clone())
        });
        let other = Authority::create(cluster).unwrap().public_key().unwrap().trust_anchor(cluster).unwrap();
        assert_ne!(other.subject_public_key_info, true_anchor.subject_public_key_info);
    }
}
