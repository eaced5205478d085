//! Random keys for sessions, forms, links and API tokens. Only their digests are stored.

use std::fmt;

use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

use gemel_cluster::name::{TokenName, UserName};
use gemel_cluster::state::user::KeyDigest;

/// 256 random bits, written as 64 hexadecimal digits. `Debug` does not show them.
#[derive(Clone, PartialEq, Eq)]
pub struct Key([u8; 32]);

impl Key {
    /// Generates a key.
    ///
    /// # Errors
    /// If the system's random number generator fails.
    pub fn random() -> Result<Self, getrandom::Error> {
        let mut bytes = [0; 32];
        getrandom::fill(&mut bytes)?;
        Ok(Self(bytes))
    }

    /// Parses the hexadecimal form.
    pub fn parse(text: &str) -> Option<Self> {
        let mut bytes = [0; 32];
        hex::decode_to_slice(text, &mut bytes).ok()?;
        Some(Self(bytes))
    }

    /// The digest to store.
    pub fn digest(&self) -> KeyDigest {
        KeyDigest(Sha256::digest(self.0).to_vec())
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Key(hidden)")
    }
}

/// Compares two digests in constant time.
pub fn is_same(one: &KeyDigest, other: &KeyDigest) -> bool {
    one.0.ct_eq(&other.0).into()
}

/// Compares two strings in constant time.
pub fn is_same_text(one: &str, other: &str) -> bool {
    one.as_bytes().ct_eq(other.as_bytes()).into()
}

/// Formats an API token. Names cannot contain underscores, so the separator is unambiguous.
pub fn token(user: &UserName, name: &TokenName, key: &Key) -> String {
    format!("{PREFIX}_{user}_{name}_{key}")
}

/// Splits an API token into its parts.
pub fn parse_token(text: &str) -> Option<(UserName, TokenName, Key)> {
    let mut parts = text.split('_');
    let [prefix, user, name, key] = std::array::from_fn(|_| parts.next().unwrap_or_default());
    let is_one = prefix == PREFIX && parts.next().is_none();
    let parts = (user.parse().ok()?, name.parse().ok()?, Key::parse(key)?);
    is_one.then_some(parts)
}

const PREFIX: &str = "gemel";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_and_tokens_come_back() {
        let key = Key::random().unwrap();
        assert_ne!(Key::random().unwrap(), key);
        assert_eq!(Key::parse(&key.to_string()).unwrap(), key);
        let (user, name) = ("anne.martin".parse().unwrap(), "nightly".parse().unwrap());
        let text = token(&user, &name, &key);
        assert_eq!(parse_token(&text), Some((user, name, key.clone())));
        assert!(is_same(&key.digest(), &key.digest()) && !is_same(&key.digest(), &Key([0; 32]).digest()));
        assert!(!format!("{key:?} {:?}", key.digest()).contains(&key.to_string()[..8]));
        for wrong in
            ["", "gemel", &text[1..], &text[..text.len() - 1], &format!("{text}_x"), &format!("{text}g")]
        {
            assert_eq!(parse_token(wrong), None, "{wrong}");
        }
    }
}
