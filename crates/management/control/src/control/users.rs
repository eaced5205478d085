//! What console users change for themselves: their passwords and second factors.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::commit::Commits;
use super::core::{Core, changed};
use super::secrets::Secrets;
use super::{Refusal, now_ms};
use crate::accounts::key::{self, Key};
use crate::accounts::password;
use gemel_base::sync::Mutex;
use gemel_cluster::name::UserName;
use gemel_cluster::state::secret::SecretContext;
use gemel_cluster::state::user::{PasswordHash, Role};
use gemel_cluster::state::{Command, Rejection};
use gemel_message::message;

/// The users' own credentials.
pub struct Users {
    core: Arc<Core>,
    secrets: Arc<Secrets>,
    commits: Arc<Commits>,
    token_changes: Mutex<TokenChanges>,
}

/// Maximum token changes per [`TOKEN_CHANGE_PERIOD`] for a user who is not an administrator. Each change logs events, and the
/// log is bounded.
const MAX_TOKEN_CHANGES: usize = 20;
const TOKEN_CHANGE_PERIOD: Duration = Duration::from_secs(3600);
impl Users {
    pub(super) fn new(core: &Arc<Core>, secrets: &Arc<Secrets>, commits: &Arc<Commits>) -> Self {
        Self {
            core: core.clone(),
            secrets: secrets.clone(),
            commits: commits.clone(),
            token_changes: Mutex::default(),
        }
    }

    pub async fn set_own_password(&self, name: &UserName, password: &str) -> Result<PasswordHash, Refusal> {
        self.keep_password(name, password, None).await
    }

    /// Sets a user's password, given the key of a valid password link.
    pub(crate) async fn set_password_by_link(
        &self,
        name: &str,
        key: &str,
        password: &str,
    ) -> Result<(UserName, PasswordHash), Refusal> {
        let bad = || Refusal::from(Rejection::BadInvitation);
        let (name, key) = (name.parse::<UserName>().map_err(|_| bad())?, Key::parse(key).ok_or_else(bad)?);
        let is_good = self.core.look(|state| {
            let link = state.user(&name).and_then(|user| user.invitation.as_ref());
            link.is_some_and(|link| key::is_same(&link.key, &key.digest()) && now_ms() <= link.until_unix_ms)
        });
        if !is_good {
            return Err(bad());
        }
        let hash = self.keep_password(&name, password, Some(&key)).await?;
        Ok((name, hash))
    }

    async fn keep_password(
        &self,
        name: &UserName,
        password: &str,
        by: Option<&Key>,
    ) -> Result<PasswordHash, Refusal> {
        let hash = password::hash(password).await?;
        let _change_lock = self.core.change_lock().await;
        let command = Command::SetPassword {
            name: name.clone(),
            password: hash.clone(),
            by: by.map(Key::digest),
            set_unix_ms: now_ms(),
        };
        self.core.change(command).await?;
        Ok(hash)
    }

    /// A user's TOTP secret, if they have a second factor.
    pub(crate) fn second_factor(&self, name: &UserName) -> Result<Option<String>, Refusal> {
        let Some(mut secret) = self.core.state().second_factor(name).cloned() else {
            return Ok(None);
        };
        let opened =
            self.secrets.open((SecretContext::second_factor(name), &mut secret)).ok().and(secret.clear());
        opened
            .map(|text| Some(text.to_owned()))
            .ok_or_else(|| Refusal::Broken(message!("second-factor-unreadable", user = name)))
    }

    /// Records that a one-time code was used, and returns whether it was new. Users must be able to sign in without a quorum,
    /// so this node's copy of the state decides then.
    pub(crate) async fn use_code(&self, name: &UserName, step: u64) -> bool {
        let command = Command::UseCode { user: name.clone(), step };
        let known = self.core.state();
        match tokio::time::timeout(CODE_TIMEOUT, self.core.apply(vec![command.clone()])).await {
            Ok(Ok(outcomes)) => changed(&outcomes),
            _ => super::machine::applied(&known, vec![command]).is_ok_and(|(_, outcomes)| changed(&outcomes)),
        }
    }

    /// Sets or removes a user's second factor.
    pub(crate) async fn set_second_factor(
        &self,
        name: &UserName,
        secret: Option<String>,
    ) -> Result<(), Refusal> {
        let set = |plan: &mut _| {
            self.commits.open_secrets(plan);
            gemel_plan::users::set_second_factor(plan, name, secret.clone())
        };
        self.commits.carry_out(set).await.map(drop)
    }

    /// Counts a change of a user's tokens. Refuses if there are too many.
    pub fn count_token_change(&self, user: &UserName, asking: Role) -> Result<(), Refusal> {
        let mut changes = self.token_changes.lock();
        if asking == Role::Administrator || changes.count(user, Instant::now()) {
            return Ok(());
        }
        Err(Refusal::Impossible(message!("api-token-changes-exceeded", user, max = MAX_TOKEN_CHANGES)))
    }
}

/// The times of each user's recent token changes.
#[derive(Debug, Default)]
pub(super) struct TokenChanges(BTreeMap<UserName, Vec<Instant>>);

impl TokenChanges {
    /// Counts a change unless the limit is reached. Returns whether the change is allowed.
    fn count(&mut self, user: &UserName, now: Instant) -> bool {
        self.0.retain(|_, changes| {
            changes.retain(|at| now.duration_since(*at) < TOKEN_CHANGE_PERIOD);
            !changes.is_empty()
        });
        let changes = self.0.entry(user.clone()).or_default();
        let is_allowed = changes.len() < MAX_TOKEN_CHANGES;
        if is_allowed {
            changes.push(now);
        }
        is_allowed
    }
}

const CODE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(3);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_changes_are_rate_limited() {
        let (mut changes, start) = (TokenChanges::default(), Instant::now());
        let [anne, paul]: [UserName; 2] = ["anne", "paul"].map(|name| name.parse().unwrap());
        let allowed = (0..1000).filter(|_| changes.count(&anne, start)).count();
        assert_eq!(allowed, MAX_TOKEN_CHANGES);
        assert!(changes.count(&paul, start), "other users are not affected");
        assert!(changes.count(&anne, start + TOKEN_CHANGE_PERIOD), "the limit expires");
        assert_eq!(changes.0.len(), 1, "inactive users are forgotten");
    }
}
