//! Console users, API tokens and administrator identities.

use crate::{Plan, Planner, Refusal};
use gemel_authentication::key;
use gemel_cluster::name::{NodeName, TokenName, UserName};
use gemel_cluster::state::scope::{Scope, ScopeCommand};
use gemel_cluster::state::secret::Secret;
use gemel_cluster::state::user::{ApiToken, Invitation, Role, User};
use gemel_cluster::state::{Command, ControlState, Rejection};
use gemel_message::{Message, message};
use gemel_rpc::management as messages;

/// The answer for a user's password or link. It lacks the addresses of the console.
pub struct Access(pub messages::UserAccess);

impl Planner for messages::AddUserRequest {
    type Outcome = Access;

    fn plan(&self, plan: &mut Plan) -> Result<Access, Refusal> {
        let (name, role): (UserName, Role) =
            (self.name.parse()?, self.role.parse().map_err(Refusal::Invalid)?);
        if self.if_not_exists && plan.state().user(&name).is_some_and(|user| user.role == role) {
            return Ok(without_link(&name));
        }
        let (password, invitation, access) = match self.password.is_empty() {
            true => link(plan, &name).map(|(invitation, access)| (None, Some(invitation), access))?,
            false => (Some(plan.password_hash(self.password.clone())?), None, without_link(&name)),
        };
        plan.apply(Command::AddUser { name: name.clone(), role, password, invitation })?;
        plan.log("user-added", message!("user-added", user = name, role = role_name(role)));
        Ok(access)
    }
}

impl Planner for messages::RemoveUserRequest {
    type Outcome = messages::RemoveUserResponse;

    fn plan(&self, plan: &mut Plan) -> Result<Self::Outcome, Refusal> {
        let name: UserName = self.name.parse()?;
        check_not_last_administrator(plan, &name)?;
        if !plan.apply(Command::RemoveUser { name: name.clone() })? {
            return Err(Rejection::NoSuchUser(name).into());
        }
        plan.log("user-removed", message!("user-removed", user = name));
        Ok(Self::Outcome {})
    }
}

impl Planner for messages::SetUserRoleRequest {
    type Outcome = messages::User;

    fn plan(&self, plan: &mut Plan) -> Result<Self::Outcome, Refusal> {
        let (name, role): (UserName, Role) =
            (self.name.parse()?, self.role.parse().map_err(Refusal::Invalid)?);
        if role != Role::Administrator {
            check_not_last_administrator(plan, &name)?;
        }
        if plan.apply(Command::SetUserRole { name: name.clone(), role })? {
            plan.log("user-role", message!("user-role-changed", user = name, role = role_name(role)));
        }
        shown(&plan.state(), &name)
    }
}

impl Planner for messages::SetPasswordRequest {
    type Outcome = Access;

    fn plan(&self, plan: &mut Plan) -> Result<Access, Refusal> {
        let name: UserName = self.name.parse()?;
        if self.password.is_empty() {
            let (invitation, access) = link(plan, &name)?;
            plan.apply(Command::InviteUser { name: name.clone(), invitation })?;
            plan.log("user-invited", message!("user-password-link-created", user = name));
            return Ok(access);
        }
        let (password, set_unix_ms) = (plan.password_hash(self.password.clone())?, plan.facts.now_ms);
        plan.apply(Command::SetPassword { name: name.clone(), password, by: None, set_unix_ms })?;
        plan.log("password-set", message!("user-password-set", user = name));
        Ok(without_link(&name))
    }
}

impl Planner for messages::RemoveSecondFactorRequest {
    type Outcome = messages::User;

    fn plan(&self, plan: &mut Plan) -> Result<Self::Outcome, Refusal> {
        set_second_factor(plan, &self.name.parse()?, None)
    }
}

impl Planner for messages::CreateApiTokenRequest {
    type Outcome = messages::ApiToken;

    fn plan(&self, plan: &mut Plan) -> Result<Self::Outcome, Refusal> {
        plan.count_token_change(self.user.parse()?, plan.caller.role)?;
        let (user, name): (UserName, TokenName) = (self.user.parse()?, self.name.parse()?);
        let users_role = plan.state().user(&user).map(|user| user.role);
        let max_role = users_role.ok_or_else(|| Rejection::NoSuchUser(user.clone()))?.min(plan.caller.role);
        let role =
            if self.role.is_empty() { max_role } else { self.role.parse().map_err(Refusal::Invalid)? };
        if role > max_role {
            let message =
                message!("api-token-role-too-high", user, max = role_name(max_role), role = role_name(role));
            return Err(Refusal::Impossible(message));
        }
        let (scope, key, now_ms) = (scope_of(self)?, plan.new_key()?, plan.facts.now_ms);
        let valid_ms = self.valid_seconds.saturating_mul(1000);
        let until_unix_ms = (valid_ms > 0).then(|| now_ms.saturating_add(valid_ms));
        let token = ApiToken { key: key.digest(), role, created_unix_ms: now_ms, until_unix_ms };
        plan.apply(Command::AddToken { user: user.clone(), name: name.clone(), token })?;
        if let Some(scope) = scope.clone() {
            plan.apply(Command::Scopes(ScopeCommand::Restrict {
                user: user.clone(),
                name: name.clone(),
                scope,
            }))?;
        }
        plan.log("token-created", message!("api-token-created", name, user, role = role_name(role)));
        Ok(messages::ApiToken {
            token: key::token(&user, &name, &key),
            user: user.to_string(),
            name: name.to_string(),
            role: role.to_string(),
            until_ms: until_unix_ms,
            scope: scope.as_ref().map(Scope::label).unwrap_or_default(),
            quota_bytes: self.quota_bytes,
        })
    }
}

impl Planner for messages::RemoveApiTokenRequest {
    type Outcome = messages::RemoveApiTokenResponse;

    fn plan(&self, plan: &mut Plan) -> Result<Self::Outcome, Refusal> {
        plan.count_token_change(self.user.parse()?, plan.caller.role)?;
        let (user, name): (UserName, TokenName) = (self.user.parse()?, self.name.parse()?);
        if !plan.apply(Command::RemoveToken { user: user.clone(), name: name.clone() })? {
            return Err(Refusal::NotFound(message!("api-token-not-found", user, name)));
        }
        plan.log("token-removed", message!("api-token-removed", name, user));
        Ok(Self::Outcome {})
    }
}

impl Planner for messages::RevokeAdministratorRequest {
    type Outcome = messages::RevokeAdministratorResponse;

    fn plan(&self, plan: &mut Plan) -> Result<Self::Outcome, Refusal> {
        let name: NodeName = self.name.parse()?;
        if !plan.node.is_in_pair {
            return Err(Refusal::Impossible(message!("identities-need-pair")));
        }
        if plan.apply(Command::RevokeAdministrator { name: name.clone() })? {
            plan.log("administrator-revoked", message!("administrator-identities-revoked", name))
                .is_warning = true;
        }
        Ok(Self::Outcome {})
    }
}

/// Sets or removes a user's second factor.
///
/// # Errors
/// If there is no such user.
pub fn set_second_factor(
    plan: &mut Plan,
    user: &UserName,
    secret: Option<String>,
) -> Result<messages::User, Refusal> {
    let event = match secret {
        Some(_) => message!("second-factor-set", user),
        None => message!("second-factor-removed", user),
    };
    if plan.apply(Command::SetSecondFactor { user: user.clone(), secret: secret.map(Secret::new) })? {
        plan.log("second-factor", event);
    }
    shown(&plan.state(), user)
}

pub fn list(state: &ControlState) -> Vec<messages::User> {
    state.users().map(|(name, user)| message(state, name, user)).collect()
}

/// One who has not set a password yet does not count, because the link may expire.
fn check_not_last_administrator(plan: &Plan, user: &UserName) -> Result<(), Refusal> {
    let state = plan.state();
    let all = || state.users().filter(|(_, record)| record.role == Role::Administrator);
    let has_other = all().any(|(name, record)| name != user && record.password.is_some());
    match !plan.caller.needs_user || has_other || all().all(|(name, _)| name != user) {
        true => Ok(()),
        false => Err(Refusal::Impossible(message!("user-is-last-administrator", user))),
    }
}

/// A link with which a user sets a password.
fn link(plan: &mut Plan, name: &UserName) -> Result<(Invitation, Access), Refusal> {
    let (key, until_ms) = (plan.new_key()?, plan.facts.now_ms.saturating_add(LINK_LIFETIME_MS));
    // Neither value needs URL encoding.
    let link = format!("/welcome?user={name}&key={key}");
    let access = messages::UserAccess { link, until_ms, ..without_link(name).0 };
    Ok((Invitation { key: key.digest(), until_unix_ms: until_ms }, Access(access)))
}

fn without_link(name: &UserName) -> Access {
    Access(messages::UserAccess { name: name.to_string(), ..Default::default() })
}

fn shown(state: &ControlState, name: &UserName) -> Result<messages::User, Refusal> {
    Ok(message(state, name, state.user(name).ok_or_else(|| Rejection::NoSuchUser(name.clone()))?))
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

const LINK_LIFETIME_MS: u64 = 24 * 3_600_000;
