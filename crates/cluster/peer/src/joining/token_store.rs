//! The token store: the join tokens that a node has issued, in one file in its state directory.
//!
//! Guarantees: a token admits one key as one member. A retry with the same key (after a lost response) succeeds again;
//! any other key is told that the token has been used. Each use is recorded before the response is sent. A new token
//! for a member revokes the older ones. Only digests of secrets are stored, and they are compared in constant time.
//!
//! Expiry uses only this node's clock, so the clock of the joining machine does not matter.

use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

use super::token::Secret;
use crate::authority::{MemberKey, write_secret};
use gemel_cluster::name::NodeName;
use gemel_cluster::quorum::SeatKind;
use gemel_message::{Message, ToMessage, message};

/// The token store's file name in a node's state directory.
pub const TOKEN_STORE_NAME: &str = "join-tokens.json";
/// The default lifetime of a token.
pub const DEFAULT_VALIDITY: Duration = Duration::from_secs(24 * 3600);

#[derive(Clone, Debug)]
pub struct TokenStore {
    path: PathBuf,
}

/// The member that a token is for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seat {
    /// The member's name.
    pub name: NodeName,
    /// Node or witness.
    pub kind: SeatKind,
}

/// Why a token is rejected. The message says what to do.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum TokenStoreError {
    /// No token has this secret.
    Unknown,
    /// The token has expired, has been used with a different key, or is for a different member.
    Refused(Message),
    /// The file could not be read or written.
    File(Message),
}

impl ToMessage for TokenStoreError {
    fn to_message(&self) -> Message {
        match self {
            Self::Unknown => message!("join-token-unknown"),
            Self::Refused(message) | Self::File(message) => message.clone(),
        }
    }
}

#[derive(Serialize, Deserialize, Default)]
struct TokenFile {
    tokens: Vec<Entry>,
}

#[derive(Serialize, Deserialize)]
struct Entry {
    name: NodeName,
    witness: bool,
    /// SHA-256 of the secret.
    secret: [u8; 32],
    expires_unix_ms: u64,
    /// SHA-256 of the key that it was used with.
    used_by: Option<[u8; 32]>,
}

impl TokenStore {
    /// The token store in this state directory.
    pub fn of(state_dir: &Path) -> Self {
        Self { path: state_dir.join(TOKEN_STORE_NAME) }
    }

    /// Adds a token, replacing any others for the same member. Only one process at a time may call this.
    ///
    /// # Errors
    /// [`TokenStoreError::File`].
    pub fn enter(
        &self,
        seat: &Seat,
        secret: &Secret,
        now_unix_ms: u64,
        validity: Duration,
    ) -> Result<(), TokenStoreError> {
        let mut pages = self.read()?;
        pages.tokens.retain(|entry| entry.name != seat.name);
        // Forget tokens that expired long ago.
        pages.tokens.retain(|entry| entry.expires_unix_ms.saturating_add(EXPIRED_RETENTION_MS) > now_unix_ms);
        let validity_ms = u64::try_from(validity.as_millis()).unwrap_or(u64::MAX);
        pages.tokens.push(Entry {
            name: seat.name.clone(),
            witness: seat.kind == SeatKind::Witness,
            secret: secret.digest(),
            expires_unix_ms: now_unix_ms.saturating_add(validity_ms),
            used_by: None,
        });
        self.write(&pages)
    }

    /// Redeems a token for a member and its key.
    ///
    /// # Errors
    /// [`TokenStoreError`].
    pub(crate) fn redeem(
        &self,
        secret: &[u8],
        asked: &Seat,
        key: &MemberKey,
        now_unix_ms: u64,
    ) -> Result<(), TokenStoreError> {
        let mut pages = self.read()?;
        let digest: [u8; 32] = Sha256::digest(secret).into();
        // Compare all entries, so that timing reveals nothing.
        let is_it = |entry: &Entry| bool::from(entry.secret.ct_eq(&digest));
        let found = pages.tokens.iter().map(is_it).collect::<Vec<_>>().iter().position(|is| *is);
        let entry = found.and_then(|index| pages.tokens.get_mut(index)).ok_or(TokenStoreError::Unknown)?;
        let kind = if entry.witness { SeatKind::Witness } else { SeatKind::Node };
        let is = Seat { name: entry.name.clone(), kind };
        let used_by: [u8; 32] = Sha256::digest(key.as_bytes()).into();
        if is != *asked {
            return Err(TokenStoreError::Refused(message!(
                "join-token-other-member",
                name = is.name,
                is_witness = is.kind == SeatKind::Witness,
                requested = asked.name,
                requested_witness = asked.kind == SeatKind::Witness
            )));
        } else if entry.used_by.is_some_and(|before| before != used_by) {
            return Err(TokenStoreError::Refused(message!("join-token-used", name = is.name)));
        } else if now_unix_ms >= entry.expires_unix_ms {
            return Err(TokenStoreError::Refused(message!("join-token-expired", name = is.name)));
        } else if entry.used_by.is_some() {
            return Ok(());
        }
        entry.used_by = Some(used_by);
        self.write(&pages)
    }

    fn read(&self) -> Result<TokenFile, TokenStoreError> {
        match std::fs::read(&self.path) {
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(|error| self.failed(Message::plain(error))),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(TokenFile::default()),
            Err(error) => Err(self.failed(Message::plain(error))),
        }
    }

    fn write(&self, pages: &TokenFile) -> Result<(), TokenStoreError> {
        let text = serde_json::to_string(pages).map_err(|error| self.failed(Message::plain(error)))?;
        write_secret(&self.path, &text).map_err(|error| self.failed(error.to_message()))
    }

    fn failed(&self, reason: Message) -> TokenStoreError {
        TokenStoreError::File(message!("join-token-store-failed", path = self.path.display(), reason))
    }
}

/// How long an expired token is still reported as expired, rather than unknown.
const EXPIRED_RETENTION_MS: u64 = 30 * 24 * 3600 * 1000;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::authority::MemberKeyPair;

    fn seat(name: &str, kind: SeatKind) -> Seat {
        Seat { name: name.parse().unwrap(), kind }
    }

    #[test]
    fn a_token_admits_one_key_until_it_expires() {
        let place = tempfile::tempdir().unwrap();
        let tokens = TokenStore::of(place.path());
        let (b, w) = (seat("b", SeatKind::Node), seat("w", SeatKind::Witness));
        let (for_b, for_w) = (Secret([1; 16]), Secret([2; 16]));
        let [first, second] = [(), ()].map(|()| MemberKeyPair::create().unwrap().public_key());
        let name = b.name.clone();
        assert_eq!(tokens.redeem(&for_b.0, &b, &first, 0), Err(TokenStoreError::Unknown));
        tokens.enter(&b, &for_b, 1000, Duration::from_secs(60)).unwrap();
        tokens.enter(&w, &for_w, 1000, Duration::from_secs(60)).unwrap();

        let other_role = tokens.redeem(&for_w.0, &b, &first, 2000);
        assert!(other_role.unwrap_err().to_string().contains("for witness w, not for node b"));
        let other_role = tokens.redeem(&for_b.0, &seat("b", SeatKind::Witness), &first, 2000);
        assert_eq!(other_role.unwrap_err().to_message().id(), "join-token-other-member");
        assert_eq!(tokens.redeem(&[1; 15], &b, &first, 2000), Err(TokenStoreError::Unknown));
        assert_eq!(
            tokens.redeem(&for_b.0, &b, &first, 61_000),
            Err(TokenStoreError::Refused(message!("join-token-expired", name)))
        );
        assert_eq!(tokens.redeem(&for_b.0, &b, &first, 2000), Ok(()));
        assert_eq!(tokens.redeem(&for_b.0, &b, &first, 3000), Ok(()), "the answer may have been lost");
        assert_eq!(
            tokens.redeem(&for_b.0, &b, &second, 3000),
            Err(TokenStoreError::Refused(message!("join-token-used", name)))
        );
        assert_eq!(
            tokens.redeem(&for_b.0, &b, &first, 61_000),
            Err(TokenStoreError::Refused(message!("join-token-expired", name)))
        );

        tokens.enter(&b, &Secret([4; 16]), 2000, Duration::from_secs(60)).unwrap();
        assert_eq!(
            tokens.redeem(&for_b.0, &b, &first, 3000),
            Err(TokenStoreError::Unknown),
            "a newer one ends it"
        );
        assert_eq!(tokens.redeem(&for_w.0, &w, &second, 3000), Ok(()), "another seat's goes on");
        let text = std::fs::read_to_string(place.path().join(TOKEN_STORE_NAME)).unwrap();
        let secret = serde_json::to_string(&[4u8; 16]).unwrap();
        assert!(!text.contains(secret.trim_matches(['[', ']'])), "secrets are not kept");
    }
}
