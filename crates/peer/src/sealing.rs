//! Sealing at the edge: the key out of the authority's, and nonces out of the system's random bytes.

use super::authority::{Authority, AuthorityError};
use gemel_cluster::sealing::{NONCE_BYTES, SealingKey};
use gemel_cluster::state::secret::Placed;

impl Authority {
    /// The key by which the nodes seal secrets.
    ///
    /// # Errors
    /// [`AuthorityError::NoKey`] for an authority of another kind than [`Self::create`] makes.
    pub fn sealing_key(&self) -> Result<SealingKey, AuthorityError> {
        private_key(&self.key_der()).map(SealingKey::derive).ok_or(AuthorityError::NoKey)
    }
}

/// Seals a secret in its place.
///
/// # Errors
/// When the system gives no random bytes.
pub fn seal(key: &SealingKey, (place, secret): Placed<'_>) -> Result<(), getrandom::Error> {
    let mut nonce = [0; NONCE_BYTES];
    getrandom::fill(&mut nonce)?;
    key.seal(&place, secret, nonce);
    Ok(())
}

/// The 32 bytes that an Ed25519 key is, out of its PKCS #8 form (RFC 8410 section 7): what else that form holds, as the public
/// key, may differ between programs that have written the same key.
pub(super) fn private_key(der: &[u8]) -> Option<&[u8; 32]> {
    let [SEQUENCE, _, INTEGER, 1, _version, rest @ ..] = der else { return None };
    rest.strip_prefix(ED25519_PRIVATE_KEY)?.first_chunk()
}

const SEQUENCE: u8 = 0x30;
const INTEGER: u8 = 0x02;
/// The algorithm's identifier (1.3.101.112), and the heads of the two octet strings around the key.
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
