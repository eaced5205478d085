//! The CA that signs the console certificates. It is separate from the cluster CA, whose Ed25519 signatures most
//! browsers, Prometheus and scripts cannot verify.
//!
//! Its key (ECDSA on P-256) is derived with HKDF-SHA256 (RFC 5869) from the private key of the cluster CA, which is
//! stored on both nodes and nowhere else. Both nodes, and any replacement node, therefore issue certificates under the
//! same CA, and the key itself is never transmitted, stored or backed up.
//!
//! Invariant: the key and the subject change only with the cluster CA, because browsers identify a CA by them. Signatures
//! are deterministic (RFC 6979), so both nodes write the same CA certificate, with the same fingerprint.
//!
//! The CA is restricted to TLS server certificates, and to the [names of the cluster](super::console_names).

use std::fmt;

use p256::ecdsa::signature::Signer;
use p256::ecdsa::{DerSignature, SigningKey};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData, SignatureAlgorithm,
};
use ring::hkdf::{HKDF_SHA256, Salt};
use zeroize::Zeroizing;

use super::authority::{Authority, AuthorityError, web_server};
use super::console_names::{ConsoleNames, NAMES_FILE};
use super::sealing::private_key;
use gemel_cluster::name::ClusterName;
use gemel_cluster::state::ClusterUuid;

/// The console CA and its private key.
pub struct ConsoleAuthority {
    parameters: CertificateParams,
    certificate_pem: String,
    key: AuthorityKeyPair,
    /// `None` if the CA is unconstrained.
    names: Option<ConsoleNames>,
}

impl Authority {
    pub(super) fn console_authority(
        &self,
        name: &ClusterName,
        names: Option<ConsoleNames>,
    ) -> Result<ConsoleAuthority, AuthorityError> {
        let der = Zeroizing::new(self.key_der());
        let key = AuthorityKeyPair::derive(private_key(&der).ok_or(AuthorityError::NoKey)?);
        let mut parameters = parameters(name, self.cluster())?;
        parameters.name_constraints = names.as_ref().map(ConsoleNames::constraints);
        let certificate_pem = parameters.self_signed(&key)?.pem();
        Ok(ConsoleAuthority { parameters, certificate_pem, key, names })
    }
}

impl ConsoleAuthority {
    /// The CA certificate.
    pub fn certificate_pem(&self) -> &str {
        &self.certificate_pem
    }

    /// Issues a console certificate for those of these names and addresses that the CA permits, valid until `last_day`.
    /// Returns it and its key as PEM.
    ///
    /// # Errors
    /// [`AuthorityError::Make`].
    pub fn issue(
        &self,
        names: &[String],
        last_day: (i32, u8, u8),
    ) -> Result<(String, String), AuthorityError> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let is_permitted = |name: &String| self.names.as_ref().is_none_or(|names| names.permits(name));
        let (names, left_out): (Vec<_>, Vec<_>) = names.iter().cloned().partition(is_permitted);
        if !left_out.is_empty() {
            tracing::warn!(
                ?left_out,
                "the console's certificate lacks names that its CA does not permit: if browsers use them, list them in \
                 the file {NAMES_FILE} in pair.tls_dir on both nodes"
            );
        }
        let mut wanted = web_server(&names, last_day)?;
        wanted.use_authority_key_identifier_extension = true;
        let issuer = Issuer::from_params(&self.parameters, &self.key);
        Ok((wanted.signed_by(&key, &issuer)?.pem(), key.serialize_pem()))
    }
}

impl fmt::Debug for ConsoleAuthority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ConsoleAuthority(hidden)")
    }
}

/// The CA's key pair. Its signatures are deterministic.
struct AuthorityKeyPair {
    private: SigningKey,
    /// An uncompressed point (SEC 1 section 2.3.3).
    public: Vec<u8>,
}

impl AuthorityKeyPair {
    /// Derives the key from the private key of the cluster CA.
    fn derive(authority_key: &[u8; 32]) -> Self {
        let extracted = Salt::new(HKDF_SHA256, &[]).extract(authority_key);
        let numbers = (0..=u8::MAX).map(|attempt| {
            let mut number = Zeroizing::new([0_u8; 32]);
            let purpose = [PURPOSE, &[attempt]];
            let expanded = extracted.expand(&purpose, HKDF_SHA256);
            let filled = expanded.and_then(|expanded| expanded.fill(number.as_mut_slice()));
            filled.expect("32 bytes are what SHA-256 gives");
            number
        });
        // About one number in 2^32 is not a valid private key.
        Self::first(numbers).expect("one of 256 numbers is a private key")
    }

    /// Takes the first number that is a valid private key: at least 1, and less than the order of the curve's group.
    fn first(mut numbers: impl Iterator<Item = Zeroizing<[u8; 32]>>) -> Option<Self> {
        let private = numbers.find_map(|number| SigningKey::from_slice(number.as_slice()).ok())?;
        let public = private.verifying_key().to_sec1_point(false).as_bytes().to_vec();
        Some(Self { private, public })
    }
}

impl PublicKeyData for AuthorityKeyPair {
    fn der_bytes(&self) -> &[u8] {
        &self.public
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P256_SHA256
    }
}

impl rcgen::SigningKey for AuthorityKeyPair {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        let signature: DerSignature =
            self.private.try_sign(message).map_err(|_| rcgen::Error::RemoteKeyError)?;
        Ok(signature.as_bytes().to_vec())
    }
}

fn parameters(name: &ClusterName, cluster: ClusterUuid) -> Result<CertificateParams, rcgen::Error> {
    let mut parameters = CertificateParams::new(Vec::new())?;
    let mut common_name = format!("gemel consoles of {name}");
    // All of its characters are ASCII.
    common_name.truncate(MAX_COMMON_NAME);
    parameters.distinguished_name = DistinguishedName::new();
    parameters.distinguished_name.push(DnType::OrganizationName, format!("gemel cluster {cluster}"));
    parameters.distinguished_name.push(DnType::CommonName, common_name);
    parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    parameters.not_before = rcgen::date_time_ymd(2020, 1, 1);
    parameters.not_after = rcgen::date_time_ymd(2120, 1, 1);
    Ok(parameters)
}

/// The HKDF context. Keys for other purposes use a different one.
const PURPOSE: &[u8] = b"gemel: authority of the consoles";
/// `ub-common-name` (RFC 5280 appendix A.1).
const MAX_COMMON_NAME: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;
    use rustls_pki_types::CertificateDer;
    use rustls_pki_types::pem::PemObject;

    #[test]
    fn key_derivation_is_stable() {
        // Computed with an independent implementation. If this key changed, every browser that trusts a cluster's
        // console CA would show a certificate warning.
        let point = "045ea731d6eaaa8f0c927e337f7ab956b6629466e59ac628d568376230ab8cf195\
                     57a3cf196e0a45ebb81f025ff95acfd072a3e022498ceb9b78aaac87d4aeb415";
        let public = AuthorityKeyPair::derive(&[7; 32]).public;
        assert_eq!(hex::encode(public), point);
    }

    #[test]
    fn numbers_that_are_no_private_keys_are_passed_over() {
        // The order of the group (SEC 2 section 2.4.2), the first number that is too large.
        let order = 0xffff_ffff_0000_0000_ffff_ffff_ffff_ffff_u128.to_be_bytes();
        let order = [order, 0xbce6_faad_a717_9e84_f3b9_cac2_fc63_2551_u128.to_be_bytes()].concat();
        let order = <[u8; 32]>::try_from(order).unwrap();
        let mut largest = order;
        largest[31] -= 1;
        let first = |numbers: &[[u8; 32]]| {
            AuthorityKeyPair::first(numbers.iter().copied().map(Zeroizing::new)).map(|key| key.public)
        };
        assert_eq!(first(&[[0; 32], order, [0xff; 32]]), None);
        assert_eq!(first(&[[0; 32], order, [0xff; 32], largest, [1; 32]]), first(&[largest]));
        assert_ne!(first(&[largest]), first(&[[1; 32]]));
    }

    #[test]
    fn the_certificate_is_the_same_each_time_and_names_its_cluster() {
        let cluster = ClusterUuid([3; 16]);
        let authority = Authority::create(cluster).unwrap();
        let pem = |name: &str| {
            authority
                .console_authority(&name.parse().unwrap(), ConsoleNames::of(&authority))
                .unwrap()
                .certificate_pem()
                .to_owned()
        };
        assert_eq!(pem("main"), pem("main"));
        let der = CertificateDer::from_pem_slice(pem("main").as_bytes()).unwrap();
        let (_, certificate) = x509_parser::parse_x509_certificate(&der).unwrap();
        let subject = format!("O=gemel cluster {cluster}, CN=gemel consoles of main");
        assert_eq!(certificate.subject().to_string(), subject);
        assert_eq!(certificate.issuer().to_string(), subject);
        let constraints = certificate.basic_constraints().unwrap().unwrap();
        assert!(constraints.critical && constraints.value.ca);
        assert_eq!(constraints.value.path_len_constraint, Some(0));
        let usage = certificate.key_usage().unwrap().unwrap().value;
        assert!(usage.key_cert_sign() && usage.flags.count_ones() == 1);
        let long = "x".repeat(63);
        let der = CertificateDer::from_pem_slice(pem(&long).as_bytes()).unwrap();
        let (_, certificate) = x509_parser::parse_x509_certificate(&der).unwrap();
        let name = certificate.subject().iter_common_name().next().unwrap().as_str().unwrap();
        assert_eq!((name.len(), name.starts_with("gemel consoles of xxx")), (64, true));
    }
}
