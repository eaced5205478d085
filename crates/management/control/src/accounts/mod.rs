//! Authentication for this node's console and REST API: sign-in, sessions and API tokens.
//!
//! Users, password hashes and tokens are part of the control state, so both nodes know them. Sessions are local to this
//! node and end with its process. A name that is not a local user may be an LDAP user ([`gemel_node::ldap`]).
//!
//! Guarantees:
//! - A session ends when its user is removed or the password or second factor changes, and it always has the user's current role.
//! - Password guessing is rate-limited, whichever user it targets, without slowing down other clients.
//! - No secret is logged.

pub mod password;
mod second_factor;

use gemel_admission::network;
use gemel_authentication::failures::{Failures, Logging};
pub use gemel_authentication::key;
use gemel_authentication::throttle;
use gemel_base::sync::Mutex;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use self::key::Key;
use self::throttle::{Throttle, ThrottleKey};
use super::actor::{Actor, CallSource};
use super::control::{Control, Refusal, now_ms};
use gemel_cluster::name::UserName;
use gemel_cluster::state::secret::Secret;
use gemel_cluster::state::user::{PasswordHash, Role, User};
use gemel_message::{Message, ToMessage, message};
use gemel_node::event_log::EventReporter;
use gemel_node::ldap::{DirectoryError, LdapConfig};

pub(crate) const SESSION_IDLE_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// Maximum lifetime of a session.
pub const MAX_SESSION_AGE: Duration = Duration::from_secs(12 * 3600);
/// Maximum lifetime of an LDAP user's session. It is shorter because this node is not notified when the user is
/// removed.
pub(crate) const MAX_LDAP_SESSION_AGE: Duration = Duration::from_secs(2 * 3600);
/// Maximum number of sessions. The least recently used one is evicted.
const MAX_SESSIONS: usize = 1024;

/// This node's view of the user accounts, with its sessions.
pub struct Accounts {
    control: Arc<Control>,
    events: EventReporter,
    directory: Option<LdapConfig>,
    started: Instant,
    // A lock because requests are served by tasks that may move between threads. Held only briefly.
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    sessions: BTreeMap<Vec<u8>, StoredSession>,
    throttle: Throttle,
    failures: Failures,
    /// The period of each user's last one-time code on this node.
    used_codes: BTreeMap<UserName, u64>,
    /// Each user's wrong codes since the last right one, and the time of the last.
    wrong_codes: BTreeMap<UserName, (u32, std::time::Instant)>,
}

/// A stored session, indexed by the digest of its key.
struct StoredSession {
    proof: Credential,
    form_key: String,
    from: IpAddr,
    began: Instant,
    used: Instant,
    /// A local user's second factor at the time of sign-in.
    second_factor: Option<Secret>,
    /// The secret that the user is about to enrol with.
    offered_secret: Option<String>,
    notice: Option<Notice>,
    refused_form: Option<RefusedForm>,
}

/// Who signed in, and how they authenticated.
enum Credential {
    /// A local user, with the password hash at the time of sign-in.
    Password(UserName, PasswordHash),
    /// An LDAP user, with the role at the time of sign-in.
    Directory(String, Role),
}

/// The session of a signed-in user.
#[derive(Clone, Debug)]
pub struct Session {
    /// The user and their current role.
    pub actor: Actor,
    /// The CSRF token that every form of this session must carry.
    pub form_key: String,
    /// A notice to show on the next page.
    pub notice: Option<Notice>,
    /// The form that the notice is about, if it was refused.
    pub refused_form: Option<RefusedForm>,
    /// Whether the user was authenticated by LDAP.
    pub is_of_directory: bool,
    key: Vec<u8>,
}

/// The result of an action, shown once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notice {
    /// Whether the action succeeded.
    pub is_done: bool,
    /// The text, as escaped HTML. Parts of it may be marked as being in another language.
    pub html: String,
}

/// What a user typed into a form that was refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RefusedForm {
    /// Identifies the form on its page.
    pub id: String,
    /// The field at fault; empty if that is unknown.
    pub field: String,
    /// The fields and their values, without passwords and secrets.
    pub values: Vec<(String, String)>,
}

impl RefusedForm {
    /// The value of a field; empty if it had none.
    pub fn value(&self, field: &str) -> &str {
        self.values.iter().find(|(name, _)| name == field).map_or("", |(_, value)| value)
    }
}

/// Why a sign-in or password change failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum SignInError {
    /// The user name or the password is wrong.
    Wrong,
    /// The new password and its confirmation differ.
    Different,
    /// Too many attempts.
    TooMany(Duration),
    /// The link or the password was refused, or could not be saved.
    Refused(Message),
    /// LDAP sign-in failed.
    Directory(DirectoryError),
}

impl ToMessage for SignInError {
    fn to_message(&self) -> Message {
        match self {
            Self::Wrong => message!("sign-in-credentials-wrong"),
            Self::Different => message!("passwords-do-not-match"),
            Self::TooMany(wait) => message!("sign-in-rate-limited", seconds = wait.as_secs().max(1)),
            Self::Refused(reason) => reason.clone(),
            Self::Directory(error) => error.to_message(),
        }
    }
}

impl Accounts {
    /// The accounts of a node.
    pub fn new(control: Arc<Control>, events: EventReporter, directory: Option<LdapConfig>) -> Arc<Self> {
        Arc::new(Self { control, events, directory, started: Instant::now(), inner: Mutex::default() })
    }

    /// Whether any user could sign in.
    pub fn is_anybody(&self) -> bool {
        self.directory.is_some() || self.control.core.state().users().next().is_some()
    }

    /// Signs a user in and returns the session key. `code` is that of a second factor, or empty.
    ///
    /// # Errors
    /// [`SignInError`].
    pub async fn sign_in(
        &self,
        name: &str,
        password: &str,
        code: &str,
        from: IpAddr,
    ) -> Result<String, SignInError> {
        // LDAP ignores case, so a capital letter must not bypass a local user of the same name.
        let name = &name.to_ascii_lowercase();
        let keys = [ThrottleKey::Address(network(from)), ThrottleKey::User(sanitized(name))];
        self.admit(&keys)?;
        let user = self.user(name);
        // A local user always takes precedence over an LDAP user, so whoever creates it decides the role.
        if user.is_none()
            && let Some(directory) = &self.directory
        {
            return self.sign_in_by_ldap(directory, name, password, (from, &keys)).await;
        }
        let found = user.and_then(|(name, user)| Some((name, user.password?)));
        // An unknown user takes as long to refuse as a wrong password.
        let is_right = match &found {
            Some((_, hash)) => password::is_right(password, hash).await,
            None => {
                password::dummy_verify(password).await;
                false
            }
        };
        match found.filter(|_| is_right) {
            Some((name, hash)) => {
                self.check_code(&name, code)
                    .await
                    .inspect_err(|_| self.report_failure(name.as_str(), from, None))?;
                self.inner.lock().throttle.refund(&keys);
                self.events.log_info("sign-in", message!("user-signed-in", name, from), &[]);
                self.begin(Credential::Password(name, hash), from)
            }
            None => {
                self.report_failure(name, from, None);
                Err(SignInError::Wrong)
            }
        }
    }

    async fn sign_in_by_ldap(
        &self,
        directory: &LdapConfig,
        name: &str,
        password: &str,
        (from, keys): (IpAddr, &[ThrottleKey]),
    ) -> Result<String, SignInError> {
        match directory.sign_in(name, password).await {
            Ok(role) => {
                self.inner.lock().throttle.refund(keys);
                let message = message!("ldap-user-signed-in", name, role, from);
                self.events.log_info("sign-in", message, &[]);
                self.begin(Credential::Directory(name.to_owned(), role), from)
            }
            Err(error) => {
                self.report_failure(name, from, Some(&error.to_message()));
                Err(if error == DirectoryError::Wrong {
                    SignInError::Wrong
                } else {
                    SignInError::Directory(error)
                })
            }
        }
    }

    fn report_failure(&self, name: &str, from: IpAddr, error: Option<&Message>) {
        // Escaped, so that the name cannot pass for the rest of the message.
        let name = Message::plain(sanitized(name).escape_debug());
        let message = match error {
            Some(error) => message!("ldap-sign-in-failed", name, from, error),
            None => message!("sign-in-failed", name, from),
        };
        let logging = self.inner.lock().failures.count(self.started.elapsed(), network(from));
        let message = match logging {
            Logging::Plain => message,
            Logging::Counted(count) => message!("sign-in-failed-repeatedly", failure = message, count),
            Logging::Omitted => {
                tracing::warn!(kind = "sign-in-refused", "{message}");
                return;
            }
        };
        self.events.log_warning("sign-in-refused", message, &[]);
    }

    /// Sets a user's password through the link with this key, and signs the user in.
    ///
    /// # Errors
    /// [`SignInError`].
    pub async fn accept(
        &self,
        name: &str,
        key: &str,
        password: &str,
        from: IpAddr,
    ) -> Result<String, SignInError> {
        // A link's key cannot be guessed, so wrong attempts from other addresses are not counted against the user.
        let keys = [ThrottleKey::Address(network(from))];
        self.admit(&keys)?;
        let set = self.control.users.set_password_by_link(name, key, password).await;
        let (name, hash) = set?;
        self.inner.lock().throttle.refund(&keys);
        let message = message!("password-set-by-link", name, from);
        self.events.log_info("password-set", message, &[]);
        if self.control.core.state().second_factor(&name).is_some() {
            return Err(SignInError::Refused(message!("password-set-sign-in")));
        }
        self.begin(Credential::Password(name, hash), from)
    }

    /// Changes the signed-in user's password, given the current one. The user's other sessions end.
    ///
    /// # Errors
    /// [`SignInError`].
    pub async fn change_password(
        &self,
        session: &Session,
        present: &str,
        new: &str,
    ) -> Result<(), SignInError> {
        let keys = [ThrottleKey::Member(session.actor.name.clone())];
        self.admit(&keys)?;
        let name = self.check_password(session, present).await?;
        self.inner.lock().throttle.refund(&keys);
        let set = self.control.users.set_own_password(&name, new).await;
        let hash = set?;
        if let Some(kept) = self.inner.lock().sessions.get_mut(&session.key) {
            kept.proof = Credential::Password(name.clone(), hash);
        }
        self.events.log_info("password-set", message!("own-password-changed", name), &[]);
        Ok(())
    }

    /// The session's local user, if `password` is theirs.
    async fn check_password(&self, session: &Session, password: &str) -> Result<UserName, SignInError> {
        let (name, user) = self.user(&session.actor.name).ok_or(SignInError::Wrong)?;
        let is_right = password::is_right(password, &user.password.ok_or(SignInError::Wrong)?).await;
        if is_right { Ok(name) } else { Err(SignInError::Wrong) }
    }

    /// Looks up a session by its key. A page visit (`is_visit`) resets the idle timer and takes the pending notice. A
    /// background request does neither.
    #[must_use]
    pub fn session(&self, key: &str, is_visit: bool) -> Option<Session> {
        let key = Key::parse(key)?.digest().0;
        let mut inner = self.inner.lock();
        let kept = inner.sessions.get_mut(&key)?;
        let now = Instant::now();
        let (longest, who) = match &kept.proof {
            Credential::Password(name, password) => {
                let is_same = |state: &gemel_cluster::state::ControlState| {
                    state.second_factor(name) == kept.second_factor.as_ref()
                };
                let user =
                    self.control.core.look(|state| state.user(name).filter(|_| is_same(state)).cloned());
                let user = user.filter(|user| user.password.as_ref() == Some(password));
                (MAX_SESSION_AGE, user.map(|user| (name.to_string(), user.role)))
            }
            Credential::Directory(name, role) => {
                // A local user of the same name may have been created since the sign-in.
                let is_his = self.user(name).is_none();
                (MAX_LDAP_SESSION_AGE, is_his.then(|| (name.clone(), *role)))
            }
        };
        let is_over = now - kept.used > SESSION_IDLE_TIMEOUT || now - kept.began > longest;
        let Some((name, role)) = who.filter(|_| !is_over) else {
            inner.sessions.remove(&key);
            return None;
        };
        if is_visit {
            kept.used = now;
        }
        let (notice, refused_form) =
            if is_visit { (kept.notice.take(), kept.refused_form.take()) } else { (None, None) };
        let actor = Actor { name, role, way: CallSource::Console, from: kept.from.to_string() };
        let is_of_directory = matches!(kept.proof, Credential::Directory(..));
        Some(Session { actor, form_key: kept.form_key.clone(), notice, refused_form, is_of_directory, key })
    }

    /// Shows a notice on the session's next page.
    pub fn say(&self, session: &Session, notice: Notice) {
        if let Some(kept) = self.inner.lock().sessions.get_mut(&session.key) {
            (kept.notice, kept.refused_form) = (Some(notice), None);
        }
    }

    /// Shows a form again on the session's next page, with the reason for its refusal.
    pub fn refuse(&self, session: &Session, reason: Notice, form: RefusedForm) {
        if let Some(kept) = self.inner.lock().sessions.get_mut(&session.key) {
            (kept.notice, kept.refused_form) = (Some(reason), Some(form));
        }
    }

    /// Ends a session.
    pub fn sign_out(&self, session: &Session) {
        self.inner.lock().sessions.remove(&session.key);
    }

    /// Authenticates an API token. Failures are not rate-limited: 256 bits cannot be guessed, and a script with an
    /// expired token would lock out other clients at its address.
    pub fn script(&self, token: &str, from: IpAddr) -> Option<Actor> {
        let (user_name, name, key) = key::parse_token(token)?;
        let user: User = self.control.core.state().user(&user_name).cloned()?;
        let token = user.tokens.get(&name)?;
        let is_right = key::is_same(&token.key, &key.digest());
        let is_good = is_right && token.until_unix_ms.is_none_or(|until| now_ms() <= until);
        let role: Role = token.role.min(user.role);
        let name = format!("{user_name}/{name}");
        is_good.then(|| Actor { name, role, way: CallSource::Script, from: from.to_string() })
    }

    /// The local user with this name.
    fn user(&self, name: &str) -> Option<(UserName, User)> {
        let name: UserName = name.parse().ok()?;
        self.control.core.state().user(&name).cloned().map(|user| (name, user))
    }

    fn begin(&self, proof: Credential, from: IpAddr) -> Result<String, SignInError> {
        let random = || Key::random().map_err(|error| SignInError::Refused(Message::plain(error)));
        let (key, form_key, now) = (random()?, random()?.to_string(), Instant::now());
        let mut inner = self.inner.lock();
        inner.sessions.retain(|_, kept| now - kept.used <= SESSION_IDLE_TIMEOUT);
        if inner.sessions.len() >= MAX_SESSIONS {
            let oldest = inner.sessions.iter().min_by_key(|(_, kept)| kept.used).map(|(key, _)| key.clone());
            oldest.and_then(|oldest| inner.sessions.remove(&oldest));
        }
        let second_factor = match &proof {
            Credential::Password(name, _) => self.control.core.state().second_factor(name).cloned(),
            Credential::Directory(..) => None,
        };
        let kept = StoredSession {
            proof,
            form_key,
            from,
            began: now,
            used: now,
            second_factor,
            offered_secret: None,
            notice: None,
            refused_form: None,
        };
        inner.sessions.insert(key.digest().0, kept);
        Ok(key.to_string())
    }

    /// Counts an attempt, or refuses it if there have been too many.
    fn admit(&self, keys: &[ThrottleKey]) -> Result<(), SignInError> {
        let now = self.started.elapsed();
        self.inner.lock().throttle.admit(now, keys).map_err(SignInError::TooMany)
    }
}

/// Sanitizes a user name from untrusted input, for storage and for events.
fn sanitized(name: &str) -> String {
    name.chars().filter(|letter| !letter.is_control()).take(64).collect()
}

impl From<Refusal> for SignInError {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal.to_message())
    }
}
