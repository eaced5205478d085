//! The initiator's side of CHAP (RFC 1994 and RFC 7143 section 12.1.3): answers the target's challenge and verifies the
//! target's response.

use md5::Md5;
use sha2::{Digest, Sha256};

/// A name and the secret that proves it. The secret is never shown.
#[derive(Clone)]
pub struct ChapSecret {
    /// CHAP_N.
    pub name: String,
    pub secret: Vec<u8>,
}

impl std::fmt::Debug for ChapSecret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "ChapSecret({})", self.name)
    }
}

/// The algorithms that this initiator offers (CHAP_A).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChapAlgorithm {
    /// MD5, number 5.
    Md5,
    /// SHA-256, number 7.
    Sha256,
}

impl ChapAlgorithm {
    /// The algorithm of a CHAP_A value.
    pub fn of_number(number: &str) -> Option<Self> {
        match crate::text::parse_number(number)? {
            5 => Some(Self::Md5),
            7 => Some(Self::Sha256),
            _ => None,
        }
    }

    /// CHAP_R for a challenge: the digest of identifier, secret and challenge.
    pub fn respond(self, identifier: u8, secret: &[u8], challenge: &[u8]) -> Vec<u8> {
        let message = [&[identifier], secret, challenge].concat();
        match self {
            Self::Md5 => Md5::digest(message).to_vec(),
            Self::Sha256 => Sha256::digest(message).to_vec(),
        }
    }
}
