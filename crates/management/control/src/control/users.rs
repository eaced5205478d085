//! Commands for console users and API tokens.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::core::{Core, changed};
use super::refusal::random_failed;
use super::secrets::Secrets;
use super::{Refusal, now_ms};
use crate::accounts::key::{self, Key};
use crate::accounts::password;
use gemel_base::sync::Mutex;
use gemel_cluster::name::{NodeName, TokenName, UserName};
use gemel_cluster::state::scope::{Scope, ScopeCommand};
use gemel_cluster::state::secret::{Secret, SecretContext};
use gemel_cluster::state::user::{ApiToken, Invitation, PasswordHash, Role, User};
use gemel_cluster::state::{Command, ControlState, Rejection};
use gemel_message::{Message, message};
use gemel_rpc::management as messages;

/// Users, API tokens and administrator identities.
pub struct Users {
    core: Arc<Core>,
    secrets: Arc<Secrets>,
    token_changes: Mutex<TokenChanges>,
}

/// Maximum token changes per [`TOKEN_CHANGE_PERIOD`] for a user who is not an administrator. Each change logs events, and the
/// log is bounded.
const MAX_TOKEN_CHANGES: usize = 20;
const TOKEN_CHANGE_PERIOD: Duration = Duration::from_secs(3600);
/// How long a password link is valid.
const LINK_LIFETIME: Duration = Duration::from_secs(24 * 3600);

impl Users {
    pub(super) fn new(core: &Arc<Core>, secrets: &Arc<Secrets>) -> Self {
        Self { core: core.clone(), secrets: secrets.clone(), token_changes: Mutex::default() }
    }

    pub fn users(&self) -> Vec<messages::User> {
        self.core.look(|state| state.users().map(|(name, user)| message(state, name, user)).collect())
    }

    /// Adds a user, with a password or a link to set one.
    pub async fn add_user(&self, request: messages::AddUserRequest) -> Result<messages::UserAccess, Refusal> {
        let (name, role): (UserName, Role) =
            (request.name.parse()?, request.role.parse().map_err(Refusal::Invalid)?);
        let (password, link) = match request.password.as_str() {
            "" => (None, Some(Link::new(&name)?)),
            password => (Some(password::hash(password).await?), None),
        };
        let invitation = link.as_ref().map(|link| link.invitation.clone());
        let _change_lock = self.core.change_lock().await;
        if request.if_not_exists && self.core.state().user(&name).is_some_and(|user| user.role == role) {
            return Ok(access(&name, None));
        }
        let command = Command::AddUser { name: name.clone(), role, password, invitation };
        self.core.change(command).await?;
        self.core.events.log_info(
            "user-added",
            message!("user-added", user = name, role = role_name(role)),
            &[],
        );
        Ok(access(&name, link))
    }

    /// With `keeps_one`, the last administrator is refused.
    pub async fn remove_user(&self, name: &str, keeps_one: bool) -> Result<(), Refusal> {
        let name: UserName = name.parse()?;
        let _change_lock = self.core.change_lock().await;
        if keeps_one {
            self.check_not_last_administrator(&name).await?;
        }
        if !self.core.remove(Command::RemoveUser { name: name.clone() }).await? {
            return Err(Rejection::NoSuchUser(name).into());
        }
        self.core.events.log_info("user-removed", message!("user-removed", user = name), &[]);
        Ok(())
    }

    /// One who has not set a password yet does not count, because the link may expire.
    async fn check_not_last_administrator(&self, user: &UserName) -> Result<(), Refusal> {
        self.core.refresh().await?;
        let state = self.core.state();
        let all = || state.users().filter(|(_, record)| record.role == Role::Administrator);
        let has_other = all().any(|(name, record)| name != user && record.password.is_some());
        match has_other || all().all(|(name, _)| name != user) {
            true => Ok(()),
            false => Err(Refusal::Impossible(message!("user-is-last-administrator", user))),
        }
    }

    /// Changes a user's role, with immediate effect. With `keeps_one`, the last administrator keeps it.
    pub async fn set_user_role(
        &self,
        request: messages::SetUserRoleRequest,
        keeps_one: bool,
    ) -> Result<messages::User, Refusal> {
        let (name, role): (UserName, Role) =
            (request.name.parse()?, request.role.parse().map_err(Refusal::Invalid)?);
        let _change_lock = self.core.change_lock().await;
        if keeps_one && role != Role::Administrator {
            self.check_not_last_administrator(&name).await?;
        }
        if self.core.change(Command::SetUserRole { name: name.clone(), role }).await? {
            self.core.events.log_info(
                "user-role",
                message!("user-role-changed", user = name, role = role_name(role)),
                &[],
            );
        }
        let shown = self.core.look(|state| state.user(&name).map(|user| message(state, &name, user)));
        shown.ok_or_else(|| Rejection::NoSuchUser(name).into())
    }

    /// Sets a user's password, or creates a link with which the user can set it.
    pub async fn set_password(
        &self,
        request: messages::SetPasswordRequest,
    ) -> Result<messages::UserAccess, Refusal> {
        let name: UserName = request.name.parse()?;
        if !request.password.is_empty() {
            self.set_own_password(&name, &request.password).await?;
            self.core.events.log_info("password-set", message!("user-password-set", user = name), &[]);
            return Ok(access(&name, None));
        }
        let link = Link::new(&name)?;
        let _change_lock = self.core.change_lock().await;
        let command = Command::InviteUser { name: name.clone(), invitation: link.invitation.clone() };
        self.core.change(command).await?;
        self.core.events.log_info("user-invited", message!("user-password-link-created", user = name), &[]);
        Ok(access(&name, Some(link)))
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
    pub async fn set_second_factor(
        &self,
        name: &str,
        secret: Option<String>,
    ) -> Result<messages::User, Refusal> {
        let name: UserName = name.parse()?;
        let event = match secret {
            Some(_) => message!("second-factor-set", user = name),
            None => message!("second-factor-removed", user = name),
        };
        let _change_lock = self.core.change_lock().await;
        let command = Command::SetSecondFactor { user: name.clone(), secret: secret.map(Secret::new) };
        if changed(&self.secrets.apply_secret(command).await?) {
            self.core.events.log_info("second-factor", event, &[]);
        }
        let shown = self.core.look(|state| state.user(&name).map(|user| message(state, &name, user)));
        shown.ok_or_else(|| Rejection::NoSuchUser(name).into())
    }

    /// Creates an API token for a user. Its role cannot exceed the user's or the caller's (`asking`).
    pub async fn create_api_token(
        &self,
        request: messages::CreateApiTokenRequest,
        asking: Role,
    ) -> Result<messages::ApiToken, Refusal> {
        let (user, name): (UserName, TokenName) = (request.user.parse()?, request.name.parse()?);
        let users = self.core.state().user(&user).map(|user| user.role);
        let max_role = users.ok_or_else(|| Rejection::NoSuchUser(user.clone()))?.min(asking);
        let role = if request.role.is_empty() {
            max_role
        } else {
            request.role.parse().map_err(Refusal::Invalid)?
        };
        if role > max_role {
            let message =
                message!("api-token-role-too-high", user, max = role_name(max_role), role = role_name(role));
            return Err(Refusal::Impossible(message));
        }
        let scope = scope_of(&request)?;
        self.count_token_change(&user, asking)?;
        let (key, now_ms) = (random_key()?, now_ms());
        let valid_ms = request.valid_seconds.saturating_mul(1000);
        let until_unix_ms = (valid_ms > 0).then(|| now_ms.saturating_add(valid_ms));
        let token = ApiToken { key: key.digest(), role, created_unix_ms: now_ms, until_unix_ms };
        let _change_lock = self.core.change_lock().await;
        let mut commands = vec![Command::AddToken { user: user.clone(), name: name.clone(), token }];
        commands.extend(scope.clone().map(|scope| {
            Command::Scopes(ScopeCommand::Restrict { user: user.clone(), name: name.clone(), scope })
        }));
        self.core.apply_together(commands).await?;
        self.core.events.log_info(
            "token-created",
            message!("api-token-created", name, user, role = role_name(role)),
            &[],
        );
        Ok(messages::ApiToken {
            token: key::token(&user, &name, &key),
            user: user.to_string(),
            name: name.to_string(),
            role: role.to_string(),
            until_ms: until_unix_ms,
            scope: scope.as_ref().map(Scope::label).unwrap_or_default(),
            quota_bytes: request.quota_bytes,
        })
    }

    pub async fn remove_api_token(
        &self,
        request: messages::RemoveApiTokenRequest,
        asking: Role,
    ) -> Result<(), Refusal> {
        let (user, name): (UserName, TokenName) = (request.user.parse()?, request.name.parse()?);
        self.count_token_change(&user, asking)?;
        let _change_lock = self.core.change_lock().await;
        let command = Command::RemoveToken { user: user.clone(), name: name.clone() };
        if !self.core.remove(command).await? {
            return Err(Refusal::NotFound(message!("api-token-not-found", user, name)));
        }
        self.core.events.log_info("token-removed", message!("api-token-removed", name, user), &[]);
        Ok(())
    }

    fn count_token_change(&self, user: &UserName, asking: Role) -> Result<(), Refusal> {
        let mut changes = self.token_changes.lock();
        if asking == Role::Administrator || changes.count(user, Instant::now()) {
            return Ok(());
        }
        Err(Refusal::Impossible(message!("api-token-changes-exceeded", user, max = MAX_TOKEN_CHANGES)))
    }

    /// Revokes all identities of an administrator.
    pub async fn revoke_administrator(&self, name: NodeName) -> Result<(), Refusal> {
        let _change_lock = self.core.change_lock().await;
        let command = Command::RevokeAdministrator { name: name.clone() };
        self.core.check(command.clone())?;
        if self.core.change(command).await? {
            self.core.events.log_warning(
                "administrator-revoked",
                message!("administrator-identities-revoked", name),
                &[],
            );
        }
        Ok(())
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

/// A link with which a user sets a password.
struct Link {
    path: String,
    invitation: Invitation,
}

impl Link {
    fn new(name: &UserName) -> Result<Self, Refusal> {
        let key = random_key()?;
        let until_unix_ms =
            now_ms().saturating_add(u64::try_from(LINK_LIFETIME.as_millis()).unwrap_or(u64::MAX));
        // Neither value needs URL encoding.
        let path = format!("/welcome?user={name}&key={key}");
        Ok(Self { path, invitation: Invitation { key: key.digest(), until_unix_ms } })
    }
}

fn access(name: &UserName, link: Option<Link>) -> messages::UserAccess {
    let until_ms = link.as_ref().map_or(0, |link| link.invitation.until_unix_ms);
    let link = link.map_or_else(String::new, |link| link.path);
    messages::UserAccess { name: name.to_string(), link, until_ms, consoles: Vec::new() }
}

fn random_key() -> Result<Key, Refusal> {
    Key::random().map_err(random_failed)
}

fn role_name(role: Role) -> Message {
    match role {
        Role::Viewer => message!("user-role-viewer"),
        Role::Operator => message!("user-role-operator"),
        Role::Administrator => message!("user-role-administrator"),
    }
}

fn scope_of(request: &messages::CreateApiTokenRequest) -> Result<Option<Scope>, Refusal> {
    match (request.scope.split_once('='), request.quota_bytes) {
        (Some((key, value)), quota_bytes) => {
            Ok(Some(Scope { key: key.trim().to_owned(), value: value.trim().to_owned(), quota_bytes }))
        }
        (None, None) if request.scope.is_empty() => Ok(None),
        (None, _) if request.scope.is_empty() => Err(Refusal::Invalid(message!("token-quota-needs-scope"))),
        (None, _) => {
            Err(Refusal::Invalid(message!("label-needs-value", text = request.scope.escape_debug())))
        }
    }
}

fn message(state: &ControlState, name: &UserName, user: &User) -> messages::User {
    let tokens = user.tokens.iter().map(|(token_name, token)| {
        let scope = state.scope_of(name, token_name);
        messages::ApiTokenFacts {
            name: token_name.to_string(),
            role: token.role.min(user.role).to_string(),
            created_ms: token.created_unix_ms,
            until_ms: token.until_unix_ms,
            scope: scope.map(Scope::label).unwrap_or_default(),
            quota_bytes: scope.and_then(|scope| scope.quota_bytes),
        }
    });
    messages::User {
        name: name.to_string(),
        role: user.role.to_string(),
        has_password: user.password.is_some(),
        invited_until_ms: user.invitation.as_ref().map(|link| link.until_unix_ms),
        tokens: tokens.collect(),
        second_factor: state.second_factor(name).is_some(),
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
