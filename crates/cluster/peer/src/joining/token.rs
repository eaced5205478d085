//! A join token, which an administrator copies from the first node to the joining machine.
//!
//! It contains the member's name and role, the addresses to contact, the CA to trust, and a single-use secret. A
//! checksum detects a truncated or mistyped token offline.

use std::fmt;
use std::str::FromStr;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use sha2::{Digest, Sha256};

use crate::authority::AuthorityKey;
use gemel_base::checksum::Crc32;
use gemel_cluster::name::NodeName;
use gemel_cluster::quorum::SeatKind;
use gemel_cluster::state::ClusterUuid;

/// The contents of a token.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinToken {
    pub cluster: ClusterUuid,
    /// The public key of the cluster's CA.
    pub authority: AuthorityKey,
    pub secret: Secret,
    /// Node or witness.
    pub kind: SeatKind,
    /// The member that the token is for.
    pub name: NodeName,
    /// The issuing node's addresses as HOST:PORT, preferred first.
    pub addresses: Vec<String>,
}

/// Sixteen random bytes.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(pub [u8; 16]);

impl Secret {
    /// The digest that is stored instead of the secret. With 128 random bits of input, it cannot be reversed.
    pub fn digest(&self) -> [u8; 32] {
        Sha256::digest(self.0).into()
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(withheld)")
    }
}

impl fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "JoinToken({} of {}, secret withheld)", self.name, self.cluster)
    }
}

/// Why a string is not a valid token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// The prefix is missing.
    #[error("not a join token: a token starts with {PREFIX} and contains no spaces")]
    NoToken,
    /// The token has a newer format.
    #[error("the join token was created by a newer version of gemel: use the same version on all machines")]
    Newer,
    /// The token is truncated or mistyped.
    #[error("the join token is damaged: copy the whole token, without spaces or line breaks")]
    Damaged,
}

impl fmt::Display for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bytes = Vec::new();
        bytes.extend(self.cluster.0);
        bytes.extend(self.authority.0);
        bytes.extend(self.secret.0);
        bytes.push(match self.kind {
            SeatKind::Node => NODE,
            SeatKind::Witness => WITNESS,
        });
        for text in std::iter::once(self.name.as_str()).chain(self.addresses.iter().map(String::as_str)) {
            // Names have at most 63 bytes, addresses are IP addresses with a port.
            bytes.push(u8::try_from(text.len()).unwrap_or(u8::MAX));
            bytes.extend(text.bytes());
        }
        bytes.extend(Crc32::of(&bytes).0.to_le_bytes());
        write!(f, "{PREFIX}{VERSION}-{}", URL_SAFE_NO_PAD.encode(bytes))
    }
}

impl FromStr for JoinToken {
    type Err = TokenError;

    fn from_str(text: &str) -> Result<Self, TokenError> {
        let rest = text.trim().strip_prefix(PREFIX).ok_or(TokenError::NoToken)?;
        let (version, encoded) = rest.split_once('-').ok_or(TokenError::Damaged)?;
        if version != VERSION {
            let is_number = version.parse::<u32>().is_ok();
            return Err(if is_number { TokenError::Newer } else { TokenError::Damaged });
        }
        let bytes = URL_SAFE_NO_PAD.decode(encoded).map_err(|_| TokenError::Damaged)?;
        let (bytes, checksum) = bytes.split_last_chunk().ok_or(TokenError::Damaged)?;
        if Crc32::of(bytes).0 != u32::from_le_bytes(*checksum) {
            return Err(TokenError::Damaged);
        }
        parse(bytes).ok_or(TokenError::Damaged)
    }
}

fn parse(bytes: &[u8]) -> Option<JoinToken> {
    let (cluster, rest) = bytes.split_first_chunk()?;
    let (authority, rest) = rest.split_first_chunk()?;
    let (secret, rest) = rest.split_first_chunk()?;
    let (kind, mut rest) = rest.split_first()?;
    let kind = match *kind {
        NODE => SeatKind::Node,
        WITNESS => SeatKind::Witness,
        _ => return None,
    };
    let mut texts = Vec::new();
    while let Some((length, after)) = rest.split_first() {
        let (text, after) = after.split_at_checked(usize::from(*length))?;
        texts.push(std::str::from_utf8(text).ok()?.to_owned());
        rest = after;
    }
    let (name, addresses) = texts.split_first()?;
    let is_sound = !addresses.is_empty() && addresses.len() <= MAX_ADDRESSES;
    is_sound.then_some(JoinToken {
        cluster: ClusterUuid(*cluster),
        authority: AuthorityKey(*authority),
        secret: Secret(*secret),
        kind,
        name: name.parse().ok()?,
        addresses: addresses.to_vec(),
    })
}

const PREFIX: &str = "gemel-join-";
const VERSION: &str = "1";
const NODE: u8 = 1;
const WITNESS: u8 = 2;
const MAX_ADDRESSES: usize = 2;

#[cfg(test)]
mod tests {
    use super::*;

    fn token() -> JoinToken {
        JoinToken {
            cluster: ClusterUuid([1; 16]),
            authority: AuthorityKey([2; 32]),
            secret: Secret([3; 16]),
            kind: SeatKind::Witness,
            name: "w".parse().unwrap(),
            addresses: vec!["192.0.2.1:3261".into(), "[2001:db8::1]:3261".into()],
        }
    }

    #[test]
    fn a_token_is_one_word_and_round_trips() {
        let text = token().to_string();
        assert_eq!(text.parse(), Ok(token()));
        assert_eq!(format!(" {text}\n").parse(), Ok(token()));
        assert_eq!(format!("{text}\r\n").parse(), Ok(token()));
        assert!(text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte)), "{text}");
        assert!(!format!("{:?}", token()).contains(&text[20..40]));
    }

    #[test]
    fn a_damaged_token_is_recognised() {
        let text = token().to_string();
        for end in 0..text.len() {
            assert!(text[..end].parse::<JoinToken>().is_err(), "{end}");
        }
        for position in 0..text.len() {
            let mut bytes = text.clone().into_bytes();
            bytes[position] = if bytes[position] == b'A' { b'B' } else { b'A' };
            assert!(String::from_utf8(bytes).unwrap().parse::<JoinToken>().is_err(), "{position}");
        }
        let newer = text.replace("gemel-join-1", "gemel-join-2");
        assert_eq!(newer.parse::<JoinToken>(), Err(TokenError::Newer));
        assert_eq!("hello".parse::<JoinToken>(), Err(TokenError::NoToken));
    }
}
