//! The key with which the nodes seal (encrypt) secrets that the witness stores but must not read.
//!
//! It is derived (HKDF-SHA256, RFC 5869) from the private key of the cluster's certificate authority, which exists only
//! on the two nodes. A secret is sealed with AES-256-GCM and a random nonce. Its context is the associated data (RFC
//! 5116 section 2.1), so it can be opened only with the same key and in the same context.
//!
//! Text form: base64 of a version byte, the nonce, the ciphertext and the tag.

use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use gemel_message::{Message, ToMessage, message};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, MAX_TAG_LEN, NONCE_LEN, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Salt};

use super::state::secret::{Secret, SecretContext};

pub struct SealingKey(LessSafeKey);

/// A secret cannot be opened: it is damaged, belongs to another context, or was sealed with another key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.to_message())]
pub struct UnsealError;

impl ToMessage for UnsealError {
    fn to_message(&self) -> Message {
        message!("secret-unseal-failed")
    }
}

impl SealingKey {
    /// Derives the key from the private key of the cluster's certificate authority.
    pub fn derive(authority_key: &[u8; 32]) -> Self {
        let extracted = Salt::new(HKDF_SHA256, &[]).extract(authority_key);
        let expanded = extracted.expand(&[PURPOSE], &AES_256_GCM);
        let key = UnboundKey::from(expanded.expect("an AES key is within the HKDF output limit"));
        Self(LessSafeKey::new(key))
    }

    /// Seals a secret for its context. `nonce` must be random and used once. A sealed secret is left unchanged.
    pub fn seal(&self, place: &SecretContext, secret: &mut Secret, nonce: [u8; NONCE_BYTES]) {
        let Secret::Clear(text) = secret else { return };
        let mut sealed = text.clone().into_bytes();
        let associated = Aad::from(place.as_bytes());
        let done =
            self.0.seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), associated, &mut sealed);
        done.expect("a secret is shorter than 64 GiB");
        let bytes = [&[VERSION], &nonce[..], &sealed].concat();
        *secret = Secret::Sealed { sealed: STANDARD_NO_PAD.encode(bytes) };
    }

    /// Opens a secret that was sealed for this context. An unencrypted secret is left unchanged.
    ///
    /// # Errors
    /// [`UnsealError`]; the secret stays sealed.
    pub fn open(&self, place: &SecretContext, secret: &mut Secret) -> Result<(), UnsealError> {
        let Secret::Sealed { sealed } = secret else { return Ok(()) };
        let bytes = STANDARD_NO_PAD.decode(sealed).map_err(|_| UnsealError)?;
        let Some((&VERSION, rest)) = bytes.split_first() else { return Err(UnsealError) };
        let (nonce, encrypted) = rest.split_first_chunk().ok_or(UnsealError)?;
        let mut encrypted = encrypted.to_vec();
        let associated = Aad::from(place.as_bytes());
        let opened = self.0.open_in_place(Nonce::assume_unique_for_key(*nonce), associated, &mut encrypted);
        let text = std::str::from_utf8(opened.map_err(|_| UnsealError)?).map_err(|_| UnsealError)?;
        *secret = Secret::Clear(text.to_owned());
        Ok(())
    }
}

impl fmt::Debug for SealingKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SealingKey(hidden)")
    }
}

/// Length of a nonce.
pub const NONCE_BYTES: usize = NONCE_LEN;
/// The HKDF info string. Keys for other purposes use a different one.
const PURPOSE: &[u8] = b"gemel: secrets in the control state";
const VERSION: u8 = 1;
const _: () = assert!(NONCE_BYTES == 12 && MAX_TAG_LEN == 16);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::name::InitiatorName;
    use crate::state::access::{ChapCredentials, InitiatorChap};
    use crate::state::alert::{AlertTarget, Channel, Level};
    use crate::state::secret::SecretWithContext;

    const SECRET: &str = "a secret of a host";

    fn chap(user: &str, incoming: &Secret, mutual: &Secret) -> InitiatorChap {
        let credentials = |secret: &Secret| ChapCredentials { user: user.to_owned(), secret: secret.clone() };
        InitiatorChap { incoming: credentials(incoming), mutual: Some(credentials(mutual)) }
    }

    /// Tries to open both secrets of `initiator` and returns which succeeded.
    fn opened(key: &SealingKey, initiator: &str, mut chap: InitiatorChap) -> Vec<bool> {
        let initiator: InitiatorName = initiator.parse().unwrap();
        let mut open = |(place, secret): (SecretContext, &mut Secret)| {
            let is_open = key.open(&place, secret).is_ok();
            assert_eq!(secret.clear(), is_open.then_some(SECRET));
            is_open
        };
        chap.secrets_of(&initiator).into_iter().map(&mut open).collect()
    }

    #[test]
    fn a_sealed_secret_opens_only_with_its_key_and_context() {
        let key = SealingKey::derive(&[7; 32]);
        let initiator: InitiatorName = "iqn.2026-01.org:one".parse().unwrap();
        let clear = Secret::new(SECRET.to_owned());
        let mut sealed = chap("host", &clear, &clear);
        for (number, (place, secret)) in (0..).zip(sealed.secrets_of(&initiator)) {
            key.seal(&place, secret, [number; NONCE_BYTES]);
            let once = secret.clone();
            key.seal(&place, secret, [9; NONCE_BYTES]);
            assert_eq!(*secret, once, "it is sealed once");
            assert!(!serde_json::to_string(secret).unwrap().contains(SECRET));
        }
        let InitiatorChap { incoming, mutual } = &sealed;
        let (incoming, mutual) = (&incoming.secret, &mutual.as_ref().unwrap().secret);
        assert_eq!(opened(&key, "iqn.2026-01.org:one", sealed.clone()), [true, true]);
        assert_eq!(opened(&key, "iqn.2026-01.org:two", sealed.clone()), [false, false], "another host");
        assert_eq!(opened(&key, "iqn.2026-01.org:one", chap("hos", incoming, mutual)), [false, false]);
        assert_eq!(opened(&key, "iqn.2026-01.org:one", chap("host", mutual, incoming)), [false, false]);
        let other = SealingKey::derive(&[8; 32]);
        assert_eq!(opened(&other, "iqn.2026-01.org:one", sealed), [false, false], "another cluster");
    }

    #[test]
    fn a_token_opens_with_the_url_that_it_is_for() {
        let key = SealingKey::derive(&[7; 32]);
        let name = "pager".parse().unwrap();
        let [url, token] = ["https://pager/its-path", SECRET].map(|text| Secret::new(text.to_owned()));
        let channel = Channel::Webhook { url, token: Some(token) };
        let clear = AlertTarget { channel, least: Level::Error, repeat_hours: 0, summary_minute: None };
        let open = |(place, secret): SecretWithContext<'_>| key.open(&place, secret);
        let mut sealed = clear.clone();
        let seal = |(place, secret): SecretWithContext<'_>| {
            key.seal(&place, secret, [1; NONCE_BYTES]);
            Ok::<_, UnsealError>(())
        };
        sealed.change_secrets(&name, seal).unwrap();
        assert!(!serde_json::to_string(&sealed).unwrap().contains("its-path"));
        let mut opened = sealed.clone();
        assert_eq!(opened.change_secrets(&name, open), Ok(()));
        assert_eq!(opened, clear);
        let Channel::Webhook { url, .. } = &mut sealed.channel else { panic!("it is a webhook") };
        *url = Secret::new("https://elsewhere".to_owned());
        assert_eq!(sealed.change_secrets(&name, open), Err(UnsealError));
    }

    #[test]
    fn what_was_changed_does_not_open() {
        let key = SealingKey::derive(&[7; 32]);
        let initiator: InitiatorName = "iqn.2026-01.org:one".parse().unwrap();
        let clear = Secret::new(SECRET.to_owned());
        let mut chap = chap("host", &clear, &clear);
        let (place, secret) = chap.secrets_of(&initiator).remove(0);
        key.seal(&place, secret, [1; NONCE_BYTES]);
        let Secret::Sealed { sealed } = secret else { panic!("it is sealed") };
        let bytes = STANDARD_NO_PAD.decode(&*sealed).unwrap();
        let opens = |bytes: &[u8]| {
            let mut changed = Secret::Sealed { sealed: STANDARD_NO_PAD.encode(bytes) };
            key.open(&place, &mut changed).is_ok()
        };
        assert!(opens(&bytes));
        for at in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[at] ^= 1;
            assert!(!opens(&changed), "byte {at}");
            assert!(!opens(&bytes[..at]), "{at} bytes");
        }
        assert_eq!(
            key.open(&place, &mut Secret::Sealed { sealed: "no base64!".to_owned() }),
            Err(UnsealError)
        );
    }

    #[test]
    fn key_derivation_is_stable() {
        // A fixed test vector, produced by another implementation of the same standards.
        let mut secret = Secret::Sealed {
            sealed: "AQUFBQUFBQUFBQUFBcjCRmLJm3KG9+iWufoIJmhfx1vAbO9EXUuB4AlCpYgrkk8".to_owned(),
        };
        let initiator: InitiatorName = "iqn.2026-01.org:one".parse().unwrap();
        let mut chap = chap("host", &secret, &secret);
        let (place, _) = chap.secrets_of(&initiator).remove(0);
        SealingKey::derive(&[7; 32]).open(&place, &mut secret).unwrap();
        assert_eq!(secret.clear(), Some(SECRET));
    }
}
