//! `gemel user`: the users of the console and the REST API.

use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};

use super::args::word;
use super::client::Client;
use super::commands::{Output, read_secret};
use super::error::{CliError, Context};
use super::show::table;
use gemel_rpc::management::{
    AddUserRequest, ApiToken, ApiTokenFacts, CreateApiTokenRequest, ListScopesRequest, ListUsersRequest,
    RemoveApiTokenRequest, RemoveUserRequest, SetPasswordRequest, SetScopeRequest, SetUserRoleRequest,
    TokenScope, User, UserAccess,
};
use gemel_rpc::time::show_seconds;

/// `gemel user`
#[derive(Debug, Subcommand)]
pub enum UserVerb {
    /// List the users.
    List,
    /// Add a user.
    ///
    /// The password is prompted for, or read from a file or standard input.
    Add {
        /// User name.
        name: String,
        /// Role of the user.
        #[arg(long)]
        role: UserRole,
        /// Where the password comes from.
        #[command(flatten)]
        password: PasswordSource,
    },
    /// Remove a user, and revoke the user's API tokens.
    Remove {
        /// User name.
        name: String,
    },
    /// Change a user's role.
    Role {
        /// User name.
        name: String,
        /// Role of the user.
        role: UserRole,
    },
    /// Set a user's password, and end the user's sessions.
    Password {
        /// User name.
        name: String,
        /// Where the password comes from.
        #[command(flatten)]
        password: PasswordSource,
    },
    /// Remove a user's second factor, for example after the loss of a phone. Users set one up on their account page.
    ResetTotp {
        /// User name.
        name: String,
    },
    /// Manage API tokens, which let scripts use the REST API as a user.
    #[command(subcommand)]
    Token(TokenVerb),
    /// Manage the scopes of API tokens.
    #[command(subcommand)]
    Scope(ScopeVerb),
}

/// `gemel user scope`
#[derive(Debug, Subcommand)]
pub enum ScopeVerb {
    /// List the scopes, with the number of their volumes.
    List,
    /// Set how many volumes a scope may have.
    Set {
        /// The scope, as KEY=VALUE.
        label: String,
        /// Limit, including exported snapshots but not deleted volumes; 0 for the default.
        #[arg(long, value_name = "COUNT")]
        max_volumes: u32,
    },
}

/// `gemel user token`
#[derive(Debug, Subcommand)]
pub enum TokenVerb {
    /// Create an API token; it is shown only once.
    Create {
        /// User name.
        user: String,
        /// Token name: one word that describes its purpose.
        name: String,
        /// Role of the token; cannot exceed the user's role (default: the user's role).
        #[arg(long)]
        role: Option<UserRole>,
        /// Token lifetime, such as 90days (default: no expiry).
        #[arg(long, value_parser = gemel_rpc::time::parse_duration)]
        valid: Option<Duration>,
        /// Restrict the token to the volumes with this label, and to their hosts.
        #[arg(long, value_name = "KEY=VALUE")]
        scope: Option<String>,
        /// Limit the sizes of those volumes and the space of their snapshots, together.
        #[arg(long, value_name = "SIZE", value_parser = crate::args::size, requires = "scope")]
        quota: Option<u64>,
    },
    /// List a user's API tokens, without their secrets.
    List {
        /// User name.
        user: String,
    },
    /// Revoke an API token.
    Remove {
        /// User name.
        user: String,
        /// Token name.
        name: String,
    },
}

/// Where a password comes from.
#[derive(Debug, Args)]
pub struct PasswordSource {
    /// Instead of setting a password, print a one-time link, valid for a day, at which the user sets one.
    #[arg(long, conflicts_with = "password_file")]
    link: bool,
    /// File whose first line is the password.
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
}

/// A user's role.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum UserRole {
    /// Read-only access.
    Viewer,
    /// Non-destructive operations: create, grow and move volumes, take snapshots, grant access, replace disks.
    Operator,
    /// Full access.
    Administrator,
}

/// Sends the request and prints the response.
pub(super) async fn run(client: &mut Client, output: Output, verb: UserVerb) -> Result<(), CliError> {
    match verb {
        UserVerb::List => {
            let listed = client.list_users(ListUsersRequest {}).await?.into_inner();
            output.list(&listed.users, users)
        }
        UserVerb::Add { name, role, password } => {
            let request =
                AddUserRequest { name, role: word(&role), password: password.read()?, if_not_exists: false };
            output.one(&client.add_user(request).await?.into_inner(), access)
        }
        UserVerb::Remove { name } => {
            client.remove_user(RemoveUserRequest { name: name.clone() }).await?;
            output.done("removed", &name)
        }
        UserVerb::Role { name, role } => {
            let user =
                client.set_user_role(SetUserRoleRequest { name, role: word(&role) }).await?.into_inner();
            output.row(&user, users)
        }
        UserVerb::Password { name, password } => {
            let request = SetPasswordRequest { name, password: password.read()? };
            output.one(&client.set_password(request).await?.into_inner(), access)
        }
        UserVerb::ResetTotp { name } => {
            client
                .remove_second_factor(gemel_rpc::management::RemoveSecondFactorRequest { name: name.clone() })
                .await?;
            output.done_with_text(
                "reset",
                &name,
                &format!("user {name} now signs in with the password alone"),
            )
        }
        UserVerb::Token(verb) => token(client, output, verb).await,
        UserVerb::Scope(ScopeVerb::List) => {
            output.list(&client.list_scopes(ListScopesRequest {}).await?.into_inner().scopes, scopes)
        }
        UserVerb::Scope(ScopeVerb::Set { label, max_volumes }) => {
            let scope = client
                .set_scope(SetScopeRequest { label, max_volumes: Some(max_volumes) })
                .await?
                .into_inner();
            output.row(&scope, scopes)
        }
    }
}

async fn token(client: &mut Client, output: Output, verb: TokenVerb) -> Result<(), CliError> {
    match verb {
        TokenVerb::Create { user, name, role, valid, scope, quota } => {
            if scope.as_ref().is_some_and(|scope| scope.is_empty()) {
                return Err(CliError::usage("--scope is empty: write it as KEY=VALUE"));
            }
            let role = role.as_ref().map(word).unwrap_or_default();
            let valid_seconds = valid.map_or(0, |valid| valid.as_secs().max(1));
            let request = CreateApiTokenRequest {
                user,
                name,
                role,
                valid_seconds,
                scope: scope.unwrap_or_default(),
                quota_bytes: quota,
            };
            let made = client.create_api_token(request).await?.into_inner();
            output.one(&made, |made: &ApiToken| {
                format!(
                    "{}\n\nThis token will not be shown again. Send it as \"Authorization: Bearer TOKEN\".\n",
                    made.token
                )
            })
        }
        TokenVerb::List { user } => {
            let listed = client.list_users(ListUsersRequest {}).await?.into_inner();
            let found = listed.users.into_iter().find(|known| known.name == user);
            let found = found
                .ok_or_else(|| CliError::Refused(format!("user {user} not found: see `gemel user list`")))?;
            output.list(&found.tokens, tokens)
        }
        TokenVerb::Remove { user, name } => {
            client.remove_api_token(RemoveApiTokenRequest { user, name: name.clone() }).await?;
            output.done("removed", &name)
        }
    }
}

impl PasswordSource {
    /// The password; empty for a link.
    fn read(&self) -> Result<String, CliError> {
        match &self.password_file {
            _ if self.link => Ok(String::new()),
            Some(file) => read_secret(Some(file)),
            None if std::io::stdin().is_terminal() => typed(),
            None => read_secret(None::<&Path>),
        }
    }
}

fn typed() -> Result<String, CliError> {
    let ask = |prompt: &str| rpassword::prompt_password(prompt).or_cannot("read the password");
    let password = ask("Password (at least 10 characters): ")?;
    if password != ask("Repeat password: ")? {
        return Err(CliError::usage("the passwords do not match: nothing was done"));
    }
    if password.is_empty() {
        return Err(CliError::usage("the password is empty; use --link to let the user set one"));
    }
    Ok(password)
}

fn scopes(scopes: &[TokenScope]) -> String {
    let rows = scopes.iter().map(|scope| {
        let note = if scope.default_limit { " (default)" } else { "" };
        vec![scope.label.clone(), scope.volume_count.to_string(), format!("{}{note}", scope.max_volumes)]
    });
    table(&["SCOPE", "VOLUMES", "LIMIT"], rows)
}

fn users(users: &[User]) -> String {
    let rows = users.iter().map(|user| {
        let password = match (user.has_password, user.invited_until_ms) {
            (true, _) => "set".to_owned(),
            (false, Some(until)) => format!("link valid until {}", show_seconds(until)),
            (false, None) => "none".to_owned(),
        };
        vec![user.name.clone(), user.role.clone(), password, user.tokens.len().to_string()]
    });
    table(&["USER", "ROLE", "PASSWORD", "TOKENS"], rows)
}

fn tokens(tokens: &[ApiTokenFacts]) -> String {
    let rows = tokens.iter().map(|token| {
        let until = token.until_ms.map_or_else(|| "never".to_owned(), show_seconds);
        vec![
            token.name.clone(),
            token.role.clone(),
            show_seconds(token.created_ms),
            until,
            token.scope.clone(),
            token.quota_bytes.map(gemel_rpc::size::show).unwrap_or_default(),
        ]
    });
    table(&["TOKEN", "ROLE", "CREATED", "EXPIRES", "SCOPE", "QUOTA"], rows)
}

fn access(access: &UserAccess) -> String {
    let UserAccess { name, link, until_ms, consoles } = access;
    let shown =
        |path: &str| consoles.iter().map(|console| format!("  {console}{path}\n")).collect::<String>();
    if consoles.is_empty() {
        return format!("{name} can sign in once the console is enabled on this node (console.listen)\n");
    }
    if link.is_empty() {
        return format!("{name} can sign in at\n{}", shown("/"));
    }
    let until = show_seconds(*until_ms);
    format!("{name} can set a password at this one-time link, valid until {until}:\n{}", shown(link))
}
