//! Users of the console and the REST API, and their roles.
//!
//! Passwords are stored as argon2 hashes. Keys of tokens and links are stored as SHA-256 digests, which is enough
//! because 256 random bits cannot be guessed. This module authenticates nobody; the daemon does the comparison.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use gemel_message::{Message, ToMessage, message};
use serde::{Deserialize, Serialize};

use super::secret::Secret;
use super::{Category, ControlState, Outcome, Rejection};
use crate::name::{TokenName, UserName};

/// A user's permissions. Each role includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// May view everything.
    Viewer,
    /// May also perform operations that lose no data.
    Operator,
    /// May do everything.
    Administrator,
}

impl Role {
    pub const ALL: [Self; 3] = [Self::Viewer, Self::Operator, Self::Administrator];

    /// The role's name.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Viewer => "viewer",
            Self::Operator => "operator",
            Self::Administrator => "administrator",
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl ToMessage for Role {
    fn to_message(&self) -> Message {
        match self {
            Self::Viewer => message!("role-name-viewer"),
            Self::Operator => message!("role-name-operator"),
            Self::Administrator => message!("role-name-administrator"),
        }
    }
}

impl FromStr for Role {
    type Err = Message;
    fn from_str(text: &str) -> Result<Self, Message> {
        Self::ALL
            .into_iter()
            .find(|role| role.as_str() == text)
            .ok_or_else(|| message!("user-role-unknown", role = text.escape_debug()))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct User {
    pub role: Role,
    /// The password hash; `None` until a password is set.
    pub password: Option<PasswordHash>,
    /// A link with which the user can set a password.
    pub invitation: Option<Invitation>,
    pub tokens: BTreeMap<TokenName, ApiToken>,
}

/// A password hash as a PHC string. `Debug` hides it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct PasswordHash(String);

impl PasswordHash {
    /// Wraps a PHC string.
    pub fn new(phc: String) -> Self {
        Self(phc)
    }

    /// The PHC string.
    pub fn expose(&self) -> &str {
        &self.0
    }

    fn check(&self) -> Result<(), Rejection> {
        // A hash of any other algorithm must never reach the password check.
        let is_valid = self.0.starts_with("$argon2id$") && self.0.len() <= MAX_HASH;
        if is_valid && self.0.bytes().all(|byte| byte.is_ascii_graphic()) {
            Ok(())
        } else {
            Err(Rejection::BadUser)
        }
    }
}

impl fmt::Debug for PasswordHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PasswordHash(hidden)")
    }
}

/// SHA-256 of a random key.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct KeyDigest(#[serde(with = "super::hexadecimal")] pub Vec<u8>);

impl KeyDigest {
    fn check(&self) -> Result<(), Rejection> {
        if self.0.len() == 32 { Ok(()) } else { Err(Rejection::BadUser) }
    }
}

impl fmt::Debug for KeyDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("KeyDigest(hidden)")
    }
}

/// A single-use link with which a user sets a password.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Invitation {
    /// Digest of the key in the link.
    pub key: KeyDigest,
    /// Expiry time, in milliseconds since the Unix epoch.
    pub until_unix_ms: u64,
}

/// A token with which a script acts as a user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ApiToken {
    pub key: KeyDigest,
    /// The token's role. It never grants more than its user's role.
    pub role: Role,
    /// The time, in milliseconds since the Unix epoch.
    pub created_unix_ms: u64,
    /// Expiry time, if any.
    pub until_unix_ms: Option<u64>,
}

impl ControlState {
    pub fn users(&self) -> impl Iterator<Item = (&UserName, &User)> {
        self.users.iter()
    }

    pub fn user(&self, name: &UserName) -> Option<&User> {
        self.users.get(name)
    }

    pub(super) fn add_user(
        &mut self,
        name: UserName,
        role: Role,
        password: Option<PasswordHash>,
        invitation: Option<Invitation>,
    ) -> Result<Outcome, Rejection> {
        password.iter().try_for_each(PasswordHash::check)?;
        invitation.iter().try_for_each(|invitation| invitation.key.check())?;
        if self.users.contains_key(&name) {
            return Err(Category::Exists.because(message!("user-exists", user = name)));
        }
        if self.users.len() >= MAX_USERS {
            return Err(Rejection::LimitReached { what: "users", limit: MAX_USERS });
        }
        self.users.insert(name, User { role, password, invitation, tokens: BTreeMap::new() });
        Ok(Outcome::Changed)
    }

    pub(super) fn remove_user(&mut self, name: &UserName) -> Outcome {
        let removed = self.users.remove(name);
        self.second_factors.remove(name);
        self.used_codes.remove(name);
        self.prune_scopes();
        Outcome::of(removed.is_some())
    }

    /// A user's TOTP secret, if they have a second factor.
    pub fn second_factor(&self, name: &UserName) -> Option<&Secret> {
        self.second_factors.get(name)
    }

    pub(super) fn set_second_factor(
        &mut self,
        name: UserName,
        secret: Option<Secret>,
    ) -> Result<Outcome, Rejection> {
        self.user_mut(&name)?;
        let before = match secret.clone() {
            Some(secret) if secret.wrong_length(26..=128).is_some() => return Err(Rejection::BadUser),
            Some(secret) => self.second_factors.insert(name, secret),
            None => {
                self.used_codes.remove(&name);
                self.second_factors.remove(&name)
            }
        };
        Ok(Outcome::of(before != secret))
    }

    pub(super) fn use_code(&mut self, name: UserName, step: u64) -> Result<Outcome, Rejection> {
        self.user_mut(&name)?;
        if is_code_used(self.used_codes.get(&name), step) {
            return Ok(Outcome::Unchanged);
        }
        self.used_codes.insert(name, step);
        Ok(Outcome::Changed)
    }

    pub(super) fn set_user_role(&mut self, name: &UserName, role: Role) -> Result<Outcome, Rejection> {
        Ok(Outcome::of_setting(&mut self.user_mut(name)?.role, role))
    }

    /// Sets a password. If a link is used, it must be the user's current one and not expired. The link is removed
    /// either way.
    pub(super) fn set_password(
        &mut self,
        name: &UserName,
        password: PasswordHash,
        by: Option<&KeyDigest>,
        set_unix_ms: u64,
    ) -> Result<Outcome, Rejection> {
        password.check()?;
        let user = self.user_mut(name)?;
        if let Some(key) = by {
            let present = user.invitation.as_ref().filter(|link| link.key == *key);
            if present.is_none_or(|link| set_unix_ms > link.until_unix_ms) {
                return Err(Rejection::BadInvitation);
            }
        }
        if user.invitation.is_none() && user.password.as_ref() == Some(&password) {
            return Ok(Outcome::Unchanged);
        }
        (user.password, user.invitation) = (Some(password), None);
        Ok(Outcome::Changed)
    }

    pub(super) fn invite_user(
        &mut self,
        name: &UserName,
        invitation: Invitation,
    ) -> Result<Outcome, Rejection> {
        invitation.key.check()?;
        Ok(Outcome::of_setting(&mut self.user_mut(name)?.invitation, Some(invitation)))
    }

    pub(super) fn add_token(
        &mut self,
        user: &UserName,
        name: TokenName,
        token: ApiToken,
    ) -> Result<Outcome, Rejection> {
        token.key.check()?;
        let owner = self.user_mut(user)?;
        if owner.tokens.contains_key(&name) {
            return Err(Category::Exists.because(message!("api-token-exists", token = name)));
        }
        if owner.tokens.len() >= MAX_TOKENS {
            return Err(Rejection::LimitReached { what: "tokens", limit: MAX_TOKENS });
        }
        owner.tokens.insert(name, token);
        Ok(Outcome::Changed)
    }

    pub(super) fn remove_token(&mut self, user: &UserName, name: &TokenName) -> Outcome {
        let removed = self.users.get_mut(user).and_then(|user| user.tokens.remove(name));
        self.prune_scopes();
        Outcome::of(removed.is_some())
    }

    fn user_mut(&mut self, name: &UserName) -> Result<&mut User, Rejection> {
        self.users.get_mut(name).ok_or_else(|| Rejection::NoSuchUser(name.clone()))
    }
}

const MAX_HASH: usize = 512;
const MAX_USERS: usize = 256;
const MAX_TOKENS: usize = 64;

/// Whether the one-time code of `step` is no longer valid after that of `last`. A `last` that is further ahead than codes are
/// accepted comes from a wrong clock.
pub fn is_code_used(last: Option<&u64>, step: u64) -> bool {
    last.is_some_and(|last| (step..=step.saturating_add(3)).contains(last))
}
