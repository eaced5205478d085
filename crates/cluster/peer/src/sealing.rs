//! Inputs for sealing secrets: the key, derived from the CA key, and nonces from the system's random number generator.

use super::authority::{Authority, AuthorityError};
use gemel_cluster::sealing::{NONCE_BYTES, SealingKey};
use gemel_cluster::state::secret::SecretWithContext;
use ring::hmac;

impl Authority {
    /// The key with which the nodes seal secrets.
    ///
    /// # Errors
    /// [`AuthorityError::NoKey`] if the key is not of the type that [`Self::create`] generates.
    pub fn sealing_key(&self) -> Result<SealingKey, AuthorityError> {
        private_key(&self.key_der()).map(SealingKey::derive).ok_or(AuthorityError::NoKey)
    }
}

/// The keys that open secrets: the one that seals them, and another while the CA is replaced.
pub fn keys(directory: &std::path::Path, cluster: gemel_cluster::state::ClusterUuid) -> Vec<SealingKey> {
    let load =
        |directory: std::path::PathBuf| Authority::load_from(&directory, cluster).ok()?.sealing_key().ok();
    crate::key_files::load(directory, |all| all.into_iter().filter_map(load).collect())
}

/// The secret of the keyed checksums in both nodes' pools.
pub fn block_secret(authority: &Authority) -> Option<[u8; 32]> {
    let key = hmac::Key::new(hmac::HMAC_SHA256, private_key(&authority.key_der())?);
    hmac::sign(&key, b"gemel block checksums 1").as_ref().try_into().ok()
}

/// Seals a secret in place.
///
/// # Errors
/// If the random number generator fails.
pub fn seal(key: &SealingKey, (place, secret): SecretWithContext<'_>) -> Result<(), getrandom::Error> {
    let mut nonce = [0; NONCE_BYTES];
    getrandom::fill(&mut nonce)?;
    key.seal(&place, secret, nonce);
    Ok(())
}

/// Extracts the 32 bytes of an Ed25519 key from PKCS #8 (RFC 8410 section 7). The other fields, such as the public key,
/// may differ between programs that wrote the same key.
pub(super) fn private_key(der: &[u8]) -> Option<&[u8; 32]> {
    let [SEQUENCE, _, INTEGER, 1, _version, rest @ ..] = der else { return None };
    rest.strip_prefix(ED25519_PRIVATE_KEY)?.first_chunk()
}

const SEQUENCE: u8 = 0x30;
const INTEGER: u8 = 0x02;
/// The algorithm identifier (1.3.101.112), and the headers of the two octet strings around the key.
const ED25519_PRIVATE_KEY: &[u8] = &[0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 34, 4, 32];

#[cfg(test)]
mod tests {
    use super::*;
    use gemel_cluster::state::ClusterUuid;

    #[test]
    fn the_key_is_found_in_both_forms_of_pkcs_8() {
        let authority = Authority::create(ClusterUuid([1; 16])).unwrap();
        let der = authority.key_der();
        let key = *private_key(&der).unwrap();
        assert!(authority.sealing_key().is_ok());
        // Version 1, without the public key, as other programs write it.
        let first = [&[SEQUENCE, 46, INTEGER, 1, 0], ED25519_PRIVATE_KEY, &key].concat();
        assert_eq!(private_key(&first), Some(&key));
        assert_eq!(private_key(&first[..first.len() - 1]), None);
        let signed = ring::signature::Ed25519KeyPair::from_seed_unchecked(&key).unwrap();
        let public = ring::signature::KeyPair::public_key(&signed);
        assert_eq!(public.as_ref(), authority.public_key().unwrap().0);
    }
}
