//! Alert recipients: who is notified of problems, and how.

use std::fmt;

use gemel_message::{Message, ToMessage, message};
use serde::{Deserialize, Serialize};

use super::secret::Secret;
use super::{Category, ControlState, Outcome, Rejection};
use crate::name::AlertName;

/// An alert recipient.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AlertTarget {
    /// How notifications are delivered.
    pub channel: Channel,
    /// Minimum severity.
    pub least: Level,
    /// Interval at which active alerts are repeated, in hours; 0 for never.
    pub repeat_hours: u32,
    /// Minute of the day (UTC) for a daily summary, which is sent even if there are no problems.
    pub summary_minute: Option<u32>,
}

impl AlertTarget {
    /// The time of the daily summary as HH:MM, or nothing.
    pub fn summary_at(&self) -> String {
        self.summary_minute.map(|minute| format!("{:02}:{:02}", minute / 60, minute % 60)).unwrap_or_default()
    }
}

/// Severity of an alert.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Level {
    /// Informational.
    Info,
    /// Abnormal, but service continues.
    Warning,
    /// Service or redundancy is lost.
    Error,
}

/// A delivery method.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Channel {
    /// By mail, over SMTP (RFC 5321).
    Mail {
        /// Name or address of the mail server.
        server: String,
        port: u16,
        /// How the connection is protected.
        security: MailSecurity,
        /// User name and password, if the server requires them.
        credentials: Option<(String, Secret)>,
        /// Sender.
        from: String,
        /// Recipients.
        to: Vec<String>,
    },
    /// By an HTTP POST of a JSON object.
    Webhook {
        /// `http://` or `https://`. Kept secret, because some services use the URL as a credential.
        url: Secret,
        /// Sent as `Authorization: Bearer`.
        token: Option<Secret>,
    },
}

/// How the connection to a mail server is protected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MailSecurity {
    /// STARTTLS (RFC 3207) is required.
    StartTls,
    /// Implicit TLS (RFC 8314).
    Tls,
    /// Unencrypted.
    None,
}

impl ToMessage for Channel {
    fn to_message(&self) -> Message {
        match self {
            Self::Mail { server, port, to, .. } => {
                message!("alert-channel-mail", to = to.join(", "), server, port)
            }
            Self::Webhook { url, .. } => {
                Message::plain(url.clear().map(without_credentials).unwrap_or_default())
            }
        }
    }
}

impl fmt::Display for Channel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.to_message())
    }
}

/// The part of a URL that is safe to show: scheme and host. Some services use the user info or the rest of the URL as a
/// credential.
pub fn without_credentials(url: &str) -> String {
    let Some((scheme, rest)) = url.split_once("://") else { return String::new() };
    let authority = rest.split(['/', '?', '#', '\\']).next().unwrap_or_default();
    let host = authority.rsplit('@').next().unwrap_or_default();
    format!("{scheme}://{host}")
}

impl AlertTarget {
    fn check(&self) -> Result<(), Rejection> {
        let is_text = |text: &str| (1..=MAX_TEXT).contains(&text.len()) && text.chars().all(is_printable);
        let is_short = |secret: &Secret| secret.wrong_length(0..=MAX_TEXT).is_none();
        let is_valid = match &self.channel {
            Channel::Mail { server, port, from, to, credentials, .. } => {
                let has_user =
                    credentials.as_ref().is_none_or(|(user, secret)| is_text(user) && is_short(secret));
                is_text(server)
                    && *port != 0
                    && is_text(from)
                    && (1..=MAX_RECIPIENTS).contains(&to.len())
                    && to.iter().all(|recipient| is_text(recipient))
                    && has_user
            }
            Channel::Webhook { url, token } => {
                let is_web = |url: &str| url.starts_with("http://") || url.starts_with("https://");
                is_short(url)
                    && url.clear().is_none_or(|url| is_text(url) && is_web(url))
                    && token.as_ref().is_none_or(is_short)
            }
        };
        let is_in_time = self.repeat_hours <= MAX_REPEAT_HOURS
            && self.summary_minute.is_none_or(|minute| minute < MINUTES_PER_DAY);
        if is_valid && is_in_time {
            Ok(())
        } else {
            Err(Category::Invalid.because(message!("alert-recipient-invalid")))
        }
    }
}

impl ControlState {
    /// The alert recipients, by name.
    pub fn alerts(&self) -> impl Iterator<Item = (&AlertName, &AlertTarget)> {
        self.alerts.iter()
    }

    pub(super) fn set_alert(&mut self, name: AlertName, target: AlertTarget) -> Result<Outcome, Rejection> {
        target.check()?;
        if self.alerts.len() >= MAX_ALERTS && !self.alerts.contains_key(&name) {
            return Err(Rejection::LimitReached { what: "alerts", limit: MAX_ALERTS });
        }
        if self.alerts.get(&name) == Some(&target) {
            return Ok(Outcome::Unchanged);
        }
        let is_clear = self.has_clear_secret(&target);
        self.alerts.insert(name, target);
        self.count_clear_secret(is_clear);
        Ok(Outcome::Changed)
    }

    pub(super) fn remove_alert(&mut self, name: &AlertName) -> Outcome {
        if self.alerts.remove(name).is_some() { Outcome::Changed } else { Outcome::Unchanged }
    }
}

fn is_printable(character: char) -> bool {
    !character.is_control() && character != ' '
}

const MAX_TEXT: usize = 1024;
const MAX_RECIPIENTS: usize = 32;
const MAX_ALERTS: usize = 32;
const MAX_REPEAT_HOURS: u32 = 24 * 366;
pub const MINUTES_PER_DAY: u32 = 24 * 60;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_scheme_and_host_of_a_webhook_are_shown() {
        for (url, displayed) in [
            ("https://hooks.example.org/services/T0/B0/secret", "https://hooks.example.org"),
            ("https://anne:secret@[::1]:8443/?key=secret", "https://[::1]:8443"),
            ("http://pager?token=secret@x", "http://pager"),
            ("http://pager#secret", "http://pager"),
        ] {
            let channel = Channel::Webhook { url: Secret::new(url.to_owned()), token: None };
            assert_eq!(channel.to_string(), displayed);
        }
    }
}
