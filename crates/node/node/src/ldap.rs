//! Sign-in against an LDAP directory (RFC 4511), such as Active Directory or OpenLDAP. The password is checked by
//! binding as the user, and group membership determines the role.
//!
//! Guarantees:
//! - Passwords are sent only over TLS, to a server with a verified certificate, and are never stored.
//! - An empty password is always refused, because servers treat it as an anonymous bind (RFC 4513 section 5.1.2).
//! - The role is that of the entry that the bind name belongs to, even if the filter finds a namesake.
//! - A user name cannot inject syntax into a filter or a distinguished name.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ldap3::{Ldap, LdapConnAsync, LdapConnSettings, LdapError, Scope, SearchEntry, dn_escape, ldap_escape};
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use serde::Deserialize;

use gemel_cluster::state::user::Role;
use gemel_message::{Message, ToMessage, message};

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LdapConfig {
    /// `ldaps://HOST`, or `ldap://HOST` with StartTLS. The first server that responds is used.
    servers: Vec<ServerUrl>,
    /// PEM file with the CA certificates for the servers. Defaults to the system's.
    pub authority: Option<PathBuf>,
    /// The bind name. `{user}` is replaced by the name that the user entered.
    bind: BindName,
    /// The search base for users.
    base: String,
    /// The search filter for users, containing `{user}`.
    #[serde(default = "default_filter")]
    filter: String,
    /// Groups whose members are administrators.
    #[serde(default)]
    administrators: Vec<String>,
    /// Groups whose members are operators.
    #[serde(default)]
    operators: Vec<String>,
    /// Groups whose members are viewers.
    #[serde(default)]
    viewers: Vec<String>,
}

/// The URL of a directory server.
#[derive(Clone, Debug, Deserialize)]
#[serde(try_from = "String")]
struct ServerUrl(String);

impl TryFrom<String> for ServerUrl {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let rest = text.strip_prefix("ldaps://").or_else(|| text.strip_prefix("ldap://"));
        match rest.is_some_and(|rest| !rest.is_empty() && !rest.contains(['/', '?', ' '])) {
            true => Ok(Self(text)),
            false => Err(format!(
                "{text:?} is not an LDAP URL: use ldaps://HOST or ldap://HOST, with :PORT if needed"
            )),
        }
    }
}

/// A bind name that contains the `{user}` placeholder.
#[derive(Clone, Debug, Deserialize)]
#[serde(try_from = "String")]
struct BindName(String);

impl TryFrom<String> for BindName {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        match text.contains(USER) {
            true => Ok(Self(text)),
            false => Err(format!(
                "{text:?} must contain {USER}: use {USER}@example.org, or uid={USER},ou=people,dc=example,dc=org"
            )),
        }
    }
}

/// Why a directory sign-in failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum DirectoryError {
    /// The user name or the password is wrong.
    Wrong,
    /// The user is authenticated, but is in none of the configured groups.
    InNoGroup,
    /// The directory could not be queried, or its response is invalid.
    Trouble(Message),
}

impl ToMessage for DirectoryError {
    fn to_message(&self) -> Message {
        match self {
            Self::Wrong => message!("ldap-credentials-wrong"),
            Self::InNoGroup => message!("ldap-user-in-no-group"),
            Self::Trouble(reason) => message!("ldap-unavailable", reason),
        }
    }
}

impl LdapConfig {
    /// Authenticates a user and returns their role. `user` must be in lower case.
    ///
    /// # Errors
    /// [`DirectoryError`].
    pub async fn sign_in(&self, user: &str, password: &str) -> Result<Role, DirectoryError> {
        if password.is_empty() || !is_name(user) {
            return Err(DirectoryError::Wrong);
        }
        let tls = self.tls().map_err(DirectoryError::Trouble)?;
        let mut failures = Vec::new();
        for ServerUrl(url) in &self.servers {
            let asked = async {
                let (connection, mut ldap) = connect(url, &tls).await?;
                let driving = tokio::spawn(connection.drive());
                let role = self.authenticate(&mut ldap, user, password).await;
                // The connection is closed whether or not the unbind succeeds.
                let _ = ldap.unbind().await;
                driving.abort();
                role
            };
            match tokio::time::timeout(TIMEOUT * 2, asked).await {
                Ok(Ok(role)) => return role.ok_or(DirectoryError::InNoGroup),
                Ok(Err(LdapError::LdapResult { result })) if result.rc == INVALID_CREDENTIALS => {
                    return Err(DirectoryError::Wrong);
                }
                Ok(Err(error)) => failures.push(message!("ldap-server-failed", url, error)),
                Err(_) => failures.push(message!("ldap-server-timed-out", url)),
            }
        }
        Err(DirectoryError::Trouble(Message::list(failures)))
    }

    async fn authenticate(
        &self,
        ldap: &mut Ldap,
        user: &str,
        password: &str,
    ) -> Result<Option<Role>, LdapError> {
        let bind = self.bind.0.replace(USER, &dn_escape(user));
        ldap.with_timeout(TIMEOUT).simple_bind(&bind, password).await?.success()?;
        let owners = self.owners_of(ldap, &bind).await?;
        let filter = self.filter.replace(USER, &ldap_escape(user));
        let found = ldap.with_timeout(TIMEOUT).search(&self.base, Scope::Subtree, &filter, vec![UID]).await?;
        // Skip referrals to other directories.
        let entries =
            found.success()?.0.into_iter().filter(|entry| !entry.is_ref() && !entry.is_intermediate());
        let is_own = |entry: &SearchEntry| {
            owners.is_empty() || owners.iter().any(|dn| dn.eq_ignore_ascii_case(&entry.dn))
        };
        let entries: Vec<_> = entries.map(SearchEntry::construct).filter(is_own).collect();
        let [entry] = entries.as_slice() else {
            tracing::warn!(count = entries.len(), user, "LDAP search did not find exactly one user");
            return Ok(None);
        };
        for (role, groups) in [
            (Role::Administrator, &self.administrators),
            (Role::Operator, &self.operators),
            (Role::Viewer, &self.viewers),
        ] {
            for group in groups {
                if is_member(ldap, group, entry, user).await? {
                    return Ok(Some(role));
                }
            }
        }
        Ok(None)
    }

    /// The distinguished names of the entries that have this bind name. It may have none: Active Directory also accepts
    /// `sAMAccountName@domain`, unless that is another user's `userPrincipalName`.
    async fn owners_of(&self, ldap: &mut Ldap, bind: &str) -> Result<Vec<String>, LdapError> {
        if bind.contains('=') {
            return find(ldap, bind, Scope::Base, "(objectClass=*)").await;
        }
        // The owner may be outside the search base.
        let domain = self.base.to_ascii_lowercase().find("dc=").unwrap_or(0);
        let filter = format!("(userPrincipalName={})", ldap_escape(bind));
        find(ldap, &self.base[domain..], Scope::Subtree, &filter).await
    }

    fn tls(&self) -> Result<Arc<ClientConfig>, Message> {
        let mut roots = RootCertStore::empty();
        let certificates = match &self.authority {
            Some(path) => {
                let failed = |error: &dyn std::error::Error| {
                    message!("ldap-authority-unreadable", path = path.display(), error)
                };
                let pem = gemel_service::small_file::read_pem(path).map_err(|error| failed(&error))?;
                let read: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&pem).collect();
                read.map_err(|error| failed(&error))?
            }
            None => rustls_native_certs::load_native_certs().certs,
        };
        let (taken, _) = roots.add_parsable_certificates(certificates);
        if taken == 0 {
            return Err(message!("ldap-authority-missing"));
        }
        let provider = Arc::new(gemel_service::crypto_provider());
        let config = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let config = config.map_err(Message::plain)?;
        Ok(Arc::new(config.with_root_certificates(roots).with_no_client_auth()))
    }
}

/// Checks that one of the servers accepts a connection and has a trusted certificate.
pub async fn check(config: &LdapConfig) -> Result<(), Message> {
    let (tls, mut failures) = (config.tls()?, Vec::new());
    for ServerUrl(url) in &config.servers {
        match tokio::time::timeout(TIMEOUT * 2, connect(url, &tls)).await {
            Ok(Ok(_)) => return Ok(()),
            Ok(Err(error)) => failures.push(message!("ldap-server-failed", url, error)),
            Err(_) => failures.push(message!("ldap-server-timed-out", url)),
        }
    }
    Err(if failures.is_empty() { message!("ldap-no-servers") } else { Message::list(failures) })
}

async fn connect(url: &str, tls: &Arc<ClientConfig>) -> Result<(LdapConnAsync, Ldap), LdapError> {
    let settings = LdapConnSettings::new()
        .set_conn_timeout(TIMEOUT)
        .set_starttls(url.starts_with("ldap://"))
        .set_config(tls.clone());
    LdapConnAsync::with_settings(settings, url).await
}

/// Whether the user is in a group: by distinguished name, through nested groups if the server supports that (Active
/// Directory), or by user name (RFC 2307). A group that does not exist has no members.
async fn is_member(ldap: &mut Ldap, group: &str, entry: &SearchEntry, user: &str) -> Result<bool, LdapError> {
    let own = entry.attrs.iter().find(|(name, _)| name.eq_ignore_ascii_case(UID));
    let uids = own.map_or_else(|| vec![user.to_owned()], |(_, uids)| uids.clone());
    // Unlike other names in a directory, these are case-sensitive.
    let spellings = uids.into_iter().flat_map(|uid| [uid.to_lowercase(), uid]);
    let by_name = String::from_iter(spellings.map(|uid| format!("(memberUid={})", ldap_escape(uid))));
    let dn = ldap_escape(entry.dn.as_str());
    let filter = format!("(|(member={dn})(uniqueMember={dn}){by_name}(member:{IN_CHAIN}:={dn}))");
    Ok(!find(ldap, group, Scope::Base, &filter).await?.is_empty())
}

/// The distinguished names of the matching entries. A base that does not exist has none.
async fn find(ldap: &mut Ldap, base: &str, scope: Scope, filter: &str) -> Result<Vec<String>, LdapError> {
    let found = ldap.with_timeout(TIMEOUT).search(base, scope, filter, vec!["1.1"]).await?;
    match found.success() {
        Ok((entries, _)) => {
            let entries = entries.into_iter().filter(|entry| !entry.is_ref() && !entry.is_intermediate());
            Ok(entries.map(|entry| SearchEntry::construct(entry).dn).collect())
        }
        Err(LdapError::LdapResult { result }) if result.rc == NO_SUCH_OBJECT => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

/// Whether `text` is an acceptable user name: characters that directories allow, minus those with a special meaning.
fn is_name(text: &str) -> bool {
    (1..=MAX_NAME).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte))
}

fn default_filter() -> String {
    format!("(|(uid={USER})(sAMAccountName={USER}))")
}

/// Placeholder for the user name.
const USER: &str = "{user}";
/// The attribute with the name that RFC 2307 groups list.
const UID: &str = "uid";
const MAX_NAME: usize = 64;
/// Timeout of each LDAP operation.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Result codes (RFC 4511 section 4.1.9).
const INVALID_CREDENTIALS: u32 = 49;
const NO_SUCH_OBJECT: u32 = 32;
/// Active Directory's LDAP_MATCHING_RULE_IN_CHAIN. Other servers evaluate it to Undefined, which does not match.
const IN_CHAIN: &str = "1.2.840.113556.1.4.1941";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_configuration_is_checked_while_it_is_read() {
        let good = "servers = [\"ldaps://dc1.example.org\", \"ldap://192.0.2.9:1389\"]\nbind = \"{user}@example.org\"\nbase = \"dc=example\"\n";
        let config: LdapConfig = toml::from_str(good).unwrap();
        assert_eq!(config.filter, "(|(uid={user})(sAMAccountName={user}))");
        for (bad, what) in [
            (good.replace("ldaps://dc1.example.org", "dc1.example.org"), "is not an LDAP URL"),
            (good.replace("ldaps://dc1.example.org", "http://dc1"), "is not an LDAP URL"),
            (good.replace("{user}@", ""), "must contain {user}"),
            (format!("{good}groups = []\n"), "unknown field"),
        ] {
            let error = toml::from_str::<LdapConfig>(&bad).unwrap_err().to_string();
            assert!(error.contains(what), "{error}");
        }
    }

    #[test]
    fn names_are_plain() {
        for good in ["anne", "Anne.Muller", "svc_backup-2"] {
            assert!(is_name(good), "{good}");
        }
        for bad in ["", "a b", "a*", "a)(uid=*", "a,dc=x", "a\0", &"a".repeat(65)] {
            assert!(!is_name(bad), "{bad}");
        }
    }
}
