//! The second factor of local users: time-based one-time passwords (RFC 6238), with the parameters that every authenticator
//! app supports.
//!
//! Guarantees: the cluster accepts each code once; without a quorum, each node does. After five wrong codes, a user waits for a time that doubles up to an hour.

use std::time::{Duration, Instant};

use totp_rs::{Builder, Secret};

use super::throttle::ThrottleKey;
use super::{Accounts, Session, SignInError};
use crate::control::now_ms;
use gemel_cluster::name::UserName;
use gemel_cluster::state::user::is_code_used;
use gemel_message::message;

impl Accounts {
    /// The secret that a session's user would enrol with, in base32, and the address that authenticator apps read.
    pub fn offer_second_factor(&self, session: &Session) -> Option<(String, String)> {
        let mut bytes = [0; 20];
        getrandom::fill(&mut bytes).ok()?;
        let mut inner = self.inner.lock();
        let secret = inner
            .sessions
            .get_mut(&session.key)?
            .offered_secret
            .get_or_insert_with(|| Secret::new_stack(bytes).to_base32());
        let cluster = self.control.core.state().cluster().map(|cluster| cluster.name.to_string())?;
        // Names need no escaping.
        Some((
            secret.clone(),
            format!(
                "otpauth://totp/gemel%20{cluster}:{}?secret={secret}&issuer=gemel%20{cluster}",
                session.actor.name
            ),
        ))
    }

    /// Turns on the second factor with the offered secret, or turns it off. Both need the password and a current code. The
    /// user's other sessions end.
    ///
    /// # Errors
    /// [`SignInError`].
    pub async fn change_second_factor(
        &self,
        session: &Session,
        password: &str,
        code: &str,
    ) -> Result<(), SignInError> {
        let keys = [ThrottleKey::Member(session.actor.name.clone())];
        self.admit(&keys)?;
        let name = self.check_password(session, password).await?;
        let present = self.control.users.second_factor(&name)?;
        let offered = self
            .inner
            .lock()
            .sessions
            .get(&session.key)
            .and_then(|kept| kept.offered_secret.clone())
            .filter(|_| present.is_none());
        self.use_code(&name, &present.or(offered.clone()).unwrap_or_default(), code).await?;
        self.inner.lock().throttle.refund(&keys);
        self.control.users.set_second_factor(&name, offered).await?;
        let factor = self.control.core.state().second_factor(&name).cloned();
        if let Some(kept) = self.inner.lock().sessions.get_mut(&session.key) {
            (kept.second_factor, kept.offered_secret) = (factor, None);
        }
        Ok(())
    }

    /// Refuses unless the user has no second factor, or `code` is right.
    pub(super) async fn check_code(&self, name: &UserName, code: &str) -> Result<(), SignInError> {
        let Some(secret) = self.control.users.second_factor(name)? else { return Ok(()) };
        self.use_code(name, &secret, code).await
    }

    async fn use_code(&self, name: &UserName, secret: &str, code: &str) -> Result<(), SignInError> {
        let step = self.use_code_here(name, secret, code)?;
        if self.control.users.use_code(name, step).await { Ok(()) } else { Err(wrong()) }
    }

    /// Returns the code's period.
    fn use_code_here(&self, name: &UserName, secret: &str, code: &str) -> Result<u64, SignInError> {
        let mut inner = self.inner.lock();
        let (count, last) = inner.wrong_codes.entry(name.clone()).or_insert((0, Instant::now()));
        if let Some(wait) = delay_after(*count).checked_sub(last.elapsed()).filter(|wait| !wait.is_zero()) {
            return Err(SignInError::TooMany(wait));
        }
        (*count, *last) = (count.saturating_add(1), Instant::now());
        let step = step_of(secret, code, now_ms() / 1000).ok_or_else(wrong)?;
        inner.wrong_codes.remove(name);
        if is_code_used(inner.used_codes.get(name), step) {
            return Err(wrong());
        }
        inner.used_codes.insert(name.clone(), step);
        Ok(step)
    }
}

fn wrong() -> SignInError {
    SignInError::Refused(message!("second-factor-wrong"))
}

/// How long a user waits after this many wrong codes in a row. Only someone who knows the password can cause that.
fn delay_after(wrong_codes: u32) -> Duration {
    Duration::from_secs(wrong_codes.checked_sub(5).map_or(0, |more| 15 << more.min(8)))
}

/// The period of 30 seconds that a code belongs to, if that is the current one or a neighbour.
fn step_of(secret: &str, code: &str, unix_seconds: u64) -> Option<u64> {
    let totp = Builder::new().with_secret(Secret::try_from_base32(secret).ok()?).with_skew(1).build().ok()?;
    // Apps show the digits in two groups.
    totp.check(&code.replace(|letter: char| letter.is_whitespace() || letter == '-', ""), unix_seconds)
}

#[cfg(test)]
mod tests {
    use super::step_of;

    #[test]
    fn codes_are_those_of_rfc_6238() {
        let secret = "GEZDGNBVGY3TQOJQGEZDGNBVGY3TQOJQ";
        assert_eq!(step_of(secret, "287082", 59), Some(1));
        assert_eq!(step_of(secret, " 081 804", 1_111_111_109 + 30), Some(1_111_111_109 / 30));
        for (secret, code, time) in
            [(secret, "081804", 1_111_111_109 + 60), (secret, "", 59), ("", "287082", 59)]
        {
            assert_eq!(step_of(secret, code, time), None, "{code}");
        }
    }
}
