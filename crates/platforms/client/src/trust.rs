//! Which servers to trust: those whose CA has a fingerprint, those of the CAs in a file, or those that the system trusts.

use std::path::Path;
use std::sync::Arc;

use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{ClientConfig, ConfigBuilder, Error, RootCertStore, WantsVerifier};
use sha2::{Digest, Sha256};

use crate::{ApiError, Settings};
use gemel_service::{small_file, text};

pub(crate) fn configured_trust(settings: &Settings) -> Result<Arc<ClientConfig>, ApiError> {
    let builder = builder();
    let algorithms = builder.crypto_provider().signature_verification_algorithms;
    let config = match (&settings.fingerprint, &settings.ca_file) {
        (Some(_), Some(_)) => {
            return Err(ApiError::Settings("give a fingerprint or a CA file, not both".to_owned()));
        }
        (Some(text), None) => {
            let pinned = Pinned { fingerprint: fingerprint(text)?, algorithms };
            builder.dangerous().with_custom_certificate_verifier(Arc::new(pinned))
        }
        (None, Some(file)) => builder.with_root_certificates(roots_in(file)?),
        (None, None) => return Ok(system_trust()),
    };
    Ok(Arc::new(config.with_no_client_auth()))
}

/// Trusts the system's CAs, as they are now.
pub fn system_trust() -> Arc<ClientConfig> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    Arc::new(builder().with_root_certificates(roots).with_no_client_auth())
}

fn builder() -> ConfigBuilder<ClientConfig, WantsVerifier> {
    let builder = ClientConfig::builder_with_provider(Arc::new(gemel_service::crypto_provider()));
    builder.with_safe_default_protocol_versions().expect("ring has the default versions")
}

/// Trusts the certificate with a fingerprint, and those that it has signed for the server's name. A node sends its CA's
/// certificate along with its own.
#[derive(Debug)]
struct Pinned {
    fingerprint: [u8; 32],
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Pinned {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let is_pinned =
            |certificate: &&CertificateDer<'_>| Sha256::digest(certificate)[..] == self.fingerprint;
        if is_pinned(&own) {
            return Ok(ServerCertVerified::assertion());
        }
        let Some(authority) = chain.iter().find(is_pinned) else {
            let shown = Sha256::digest(chain.last().unwrap_or(own));
            let shown = Vec::from_iter(shown.iter().map(|byte| format!("{byte:02X}"))).join(":");
            return Err(Error::General(format!("its CA has another fingerprint, {shown}")));
        };
        let (mut roots, own) = (RootCertStore::empty(), ParsedCertificate::try_from(own)?);
        roots.add(authority.clone())?;
        verify_server_cert_signed_by_trust_anchor(&own, &roots, chain, now, self.algorithms.all)?;
        verify_server_name(&own, name).map(|()| ServerCertVerified::assertion())
    }

    gemel_service::verify_signatures!();
}

/// Takes a SHA-256 fingerprint as openssl or a browser shows it.
fn fingerprint(text: &str) -> Result<[u8; 32], ApiError> {
    let digits = text.rsplit('=').next().unwrap_or_default();
    let digits: String = digits.chars().filter(|letter| *letter != ':' && !letter.is_whitespace()).collect();
    let bytes = hex::decode(digits).ok().and_then(|bytes| bytes.try_into().ok());
    bytes.ok_or_else(|| {
        ApiError::Settings(format!("\"{}\" is not a SHA-256 fingerprint of 64 digits", text.escape_debug()))
    })
}

/// The certificates in a PEM or DER file.
fn roots_in(file: &Path) -> Result<RootCertStore, ApiError> {
    let failed =
        |reason: String| ApiError::Settings(format!("cannot use the CA file {}: {reason}", file.display()));
    let bytes = small_file::read(file).map_err(|error| failed(error.to_string()))?;
    let mut certificates =
        Vec::from_iter(CertificateDer::pem_slice_iter(text::decode_lossy(&bytes).as_bytes()).flatten());
    certificates.push(bytes.into());
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates);
    if roots.is_empty() { Err(failed("it contains no certificate".to_owned())) } else { Ok(roots) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};

    fn authority() -> CertifiedIssuer<'static, KeyPair> {
        let mut parameters = CertificateParams::default();
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        CertifiedIssuer::self_signed(parameters, KeyPair::generate().unwrap()).unwrap()
    }

    fn issue(authority: &CertifiedIssuer<'_, KeyPair>, name: &str) -> CertificateDer<'static> {
        let parameters = CertificateParams::new([name.to_owned()]).unwrap();
        parameters.signed_by(&KeyPair::generate().unwrap(), authority).unwrap().into()
    }

    #[test]
    fn showing_the_pinned_authority_is_not_enough() {
        let (ours, other) = (authority(), authority());
        let algorithms = gemel_service::crypto_provider().signature_verification_algorithms;
        let pinned = Pinned { fingerprint: Sha256::digest(ours.der()).into(), algorithms };
        let is_trusted = |certificate: CertificateDer<'_>, chain: &[CertificateDer<'_>]| {
            pinned
                .verify_server_cert(&certificate, chain, &"san-a".try_into().unwrap(), &[], UnixTime::now())
                .is_ok()
        };
        let (own_chain, other_chain) = ([ours.der().clone()], [other.der().clone()]);
        assert!(is_trusted(issue(&ours, "san-a"), &own_chain));
        assert!(!is_trusted(issue(&ours, "san-b"), &own_chain));
        assert!(!is_trusted(issue(&other, "san-a"), &other_chain));
        assert!(!is_trusted(issue(&other, "san-a"), &[other_chain, own_chain].concat()));
    }

    #[test]
    fn a_ca_file_is_read_however_it_was_saved() {
        let (authority, file) = (authority(), tempfile::NamedTempFile::new().unwrap());
        let pem = authority.pem().replace('\n', "\r\n");
        let starts: [&[u8]; 4] =
            [b"\xef\xbb\xbf", b"\xff\xfe", b"\xfe\xff", b"friendlyName: Soci\xe9t\xe9\n"];
        let texts = starts.map(|start| [start, &text::encode_after(start, &pem)].concat());
        for bytes in texts.into_iter().chain([authority.der().to_vec()]) {
            std::fs::write(&file, bytes).unwrap();
            assert_eq!(roots_in(file.path()).unwrap().len(), 1);
        }
    }

    #[test]
    fn a_fingerprint_is_taken_as_it_was_copied() {
        let colons = ["AB"; 32].join(":");
        for text in [format!("sha256 Fingerprint={colons}\n"), colons, "ab".repeat(32), "ab ".repeat(32)] {
            assert_eq!(fingerprint(&text).unwrap(), [0xab; 32]);
        }
        assert!(fingerprint(&"ab".repeat(20)).is_err() && fingerprint("").is_err());
    }
}
