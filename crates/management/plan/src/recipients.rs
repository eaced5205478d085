//! Alert recipients: mail addresses and webhooks. Setting one needs the secrets opened.

use crate::{Plan, Planner, Refusal};
use gemel_cluster::name::AlertName;
use gemel_cluster::state::Command;
use gemel_cluster::state::alert::{AlertTarget, Channel, Level, MINUTES_PER_DAY, MailSecurity};
use gemel_cluster::state::secret::Secret;
use gemel_message::message;
use gemel_rpc::management::{self as messages, Severity};

impl Planner for messages::SetAlertRequest {
    const READS_SECRETS: bool = true;
    type Outcome = messages::Alert;

    fn plan(&self, plan: &mut Plan) -> Result<Self::Outcome, Refusal> {
        let mut alert =
            self.alert.clone().ok_or_else(|| Refusal::Invalid(message!("alert-recipient-required")))?;
        let (name, state): (AlertName, _) = (alert.name.parse()?, plan.state());
        let stored = state.alerts().find(|(known, _)| **known == name).map(|(_, target)| &target.channel);
        keep_secrets(&mut alert, stored, self.keep_token)?;
        let target = target(alert)?;
        if self.keep_other && stored.is_some_and(|stored| !is_same_destination(stored, &target.channel)) {
            return Err(Refusal::Impossible(message!("alert-recipient-exists", name)));
        }
        if stored != Some(&target.channel) && sends_token_in_clear(&target.channel) {
            return Err(Refusal::Invalid(message!("alert-webhook-token-needs-tls")));
        }
        let shown = match &target.channel {
            Channel::Mail { server, port, to, .. } => {
                message!("alert-recipient-mail-set", name, to = to.join(", "), server, port)
            }
            webhook @ Channel::Webhook { .. } => message!("alert-recipient-webhook-set", name, url = webhook),
        };
        if plan.apply(Command::SetAlert { name: name.clone(), target: target.clone() })? {
            plan.log("alert-set", shown);
        }
        Ok(message(&name, &target))
    }
}

impl Planner for messages::RemoveAlertRequest {
    type Outcome = messages::RemoveAlertResponse;

    fn plan(&self, plan: &mut Plan) -> Result<Self::Outcome, Refusal> {
        let name: AlertName = self.name.parse()?;
        if !plan.apply(Command::RemoveAlert { name: name.clone() })? {
            return Err(Refusal::NotFound(message!("alert-recipient-not-found", name)));
        }
        plan.log("alert-removed", message!("alert-recipient-removed", name));
        Ok(Self::Outcome {})
    }
}

/// Converts an alert level to its API form.
pub fn severity(level: Level) -> Severity {
    match level {
        Level::Info => Severity::Info,
        Level::Warning => Severity::Warning,
        Level::Error => Severity::Error,
    }
}

fn is_same_destination(one: &Channel, other: &Channel) -> bool {
    match (one, other) {
        (Channel::Mail { server, to, .. }, Channel::Mail { server: other_server, to: other, .. }) => {
            server == other_server && to.iter().all(|address| other.contains(address))
        }
        (Channel::Webhook { url, .. }, Channel::Webhook { url: other, .. }) => {
            url == other || url.clear().is_none()
        }
        _ => false,
    }
}

/// Whether a webhook's token, or the password in its URL, would leave the machine without TLS.
fn sends_token_in_clear(channel: &Channel) -> bool {
    let Channel::Webhook { url, token } = channel else { return false };
    url.clear().and_then(|url| url.parse::<http::Uri>().ok()).is_some_and(|url| {
        let has_secret =
            token.is_some() || url.authority().is_some_and(|authority| authority.as_str().contains('@'));
        has_secret
            && url.scheme_str() != Some("https")
            && !url.host().is_some_and(gemel_service::is_loopback_host)
    })
}

/// Fills in the secrets that [`message()`] leaves out, as long as they would go to the same server.
fn keep_secrets(
    alert: &mut messages::Alert,
    stored: Option<&Channel>,
    keeps_token: bool,
) -> Result<(), Refusal> {
    let was_read = alert.delivered_ms > 0;
    let text = |secret: &Secret| secret.clear().unwrap_or_default().to_owned();
    match (stored, &mut alert.mail, &mut alert.webhook) {
        (Some(Channel::Mail { server, port, credentials: Some((user, password)), .. }), Some(mail), _)
            if mail.password.is_empty()
                && (&mail.server, mail.port, &mail.user) == (server, (*port).into(), user) =>
        {
            mail.password = text(password);
        }
        (Some(stored @ Channel::Webhook { url, token }), _, Some(webhook))
            if was_read && webhook.url == stored.to_string() || keeps_token && webhook.url == text(url) =>
        {
            webhook.url = text(url);
            if webhook.token.is_empty() {
                webhook.token = token.as_ref().map(text).unwrap_or_default();
            }
        }
        (.., Some(webhook))
            if was_read && webhook.url == gemel_cluster::state::alert::without_credentials(&webhook.url) =>
        {
            return Err(Refusal::Invalid(message!("alert-webhook-url-withheld")));
        }
        _ => {}
    }
    Ok(())
}

fn target(alert: messages::Alert) -> Result<AlertTarget, Refusal> {
    let invalid = Refusal::Invalid;
    let secret = |text: String| Some(text).filter(|text| !text.is_empty()).map(Secret::new);
    let least = match alert.severity() {
        messages::Severity::Info => Level::Info,
        messages::Severity::Warning | messages::Severity::Unspecified => Level::Warning,
        messages::Severity::Error => Level::Error,
    };
    let summary_minute = match alert.summary_at.as_str() {
        "" => None,
        text => Some(minute(text).ok_or_else(|| invalid(message!("alert-summary-time-invalid")))?),
    };
    let channel = match (alert.mail, alert.webhook) {
        (Some(mail), None) => {
            let security = match mail.security() {
                messages::MailSecurity::Starttls | messages::MailSecurity::Unspecified => {
                    MailSecurity::StartTls
                }
                messages::MailSecurity::Tls => MailSecurity::Tls,
                messages::MailSecurity::None => MailSecurity::None,
            };
            let port = u16::try_from(mail.port).map_err(|_| invalid(message!("alert-mail-port-invalid")))?;
            let credentials = match (mail.user.is_empty(), secret(mail.password)) {
                (true, None) => None,
                (false, Some(password)) => Some((mail.user, password)),
                _ => return Err(invalid(message!("alert-mail-credentials-incomplete"))),
            };
            if credentials.is_some() && security == MailSecurity::None {
                return Err(invalid(message!("alert-mail-password-needs-tls")));
            }
            let to: Vec<String> = gemel_rpc::schema::list(&mail.to.join(",")).map(str::to_owned).collect();
            let from = mail.from.trim().to_owned();
            for address in to.iter().chain([&from]) {
                let parsed = address.parse::<lettre::Address>();
                parsed.map_err(|error| {
                    invalid(message!("alert-mail-address-invalid", address = address.escape_debug(), error))
                })?;
            }
            Channel::Mail { server: mail.server, port, security, credentials, from, to }
        }
        (None, Some(webhook)) => {
            Channel::Webhook { url: Secret::new(webhook.url), token: secret(webhook.token) }
        }
        _ => return Err(invalid(message!("alert-channel-required"))),
    };
    Ok(AlertTarget { channel, least, repeat_hours: alert.repeat_hours, summary_minute })
}

/// Parses HH:MM into minutes since midnight.
fn minute(text: &str) -> Option<u32> {
    let (hours, minutes) = text.split_once(':')?;
    let number = |text: &str| if text.len() == 2 { text.parse::<u32>().ok() } else { None };
    let (hours, minutes) = (
        number(&format!("{hours:0>2}")).filter(|_| !hours.is_empty())?,
        number(minutes).filter(|minutes| *minutes < 60)?,
    );
    Some(hours * 60 + minutes).filter(|minute| *minute < MINUTES_PER_DAY)
}

/// The protocol message for an alert recipient, without its secrets.
pub fn message(name: &AlertName, target: &AlertTarget) -> messages::Alert {
    let (mail, webhook) = match &target.channel {
        Channel::Mail { server, port, security, credentials, from, to } => {
            let security = match security {
                MailSecurity::StartTls => messages::MailSecurity::Starttls,
                MailSecurity::Tls => messages::MailSecurity::Tls,
                MailSecurity::None => messages::MailSecurity::None,
            };
            let user = credentials.as_ref().map_or_else(String::new, |(user, _)| user.clone());
            let mail = messages::MailAlert {
                server: server.clone(),
                port: u32::from(*port),
                security: security.into(),
                user,
                password: String::new(),
                from: from.clone(),
                to: to.clone(),
            };
            (Some(mail), None)
        }
        Channel::Webhook { .. } => {
            (None, Some(messages::WebhookAlert { url: target.channel.to_string(), token: String::new() }))
        }
    };
    messages::Alert {
        name: name.to_string(),
        mail,
        webhook,
        severity: severity(target.least).into(),
        repeat_hours: target.repeat_hours,
        summary_at: target.summary_at(),
        ..Default::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mail() -> messages::Alert {
        let mail = messages::MailAlert {
            server: "mail.example".into(),
            port: 587,
            user: "gemel".into(),
            password: "secret".into(),
            from: "gemel@example.org".into(),
            to: vec!["staff@example.org".into()],
            ..messages::MailAlert::default()
        };
        messages::Alert {
            name: "mail".into(),
            mail: Some(mail),
            summary_at: "07:05".into(),
            ..Default::default()
        }
    }

    #[test]
    fn a_recipient_matches_the_request_and_hides_its_secrets() {
        let made = target(mail()).unwrap();
        assert_eq!((made.least, made.summary_minute), (Level::Warning, Some(425)));
        let shown = message(&"mail".parse().unwrap(), &made);
        assert_eq!(shown.mail.as_ref().unwrap().user, "gemel");
        assert_eq!((shown.mail.unwrap().password.as_str(), shown.summary_at.as_str()), ("", "07:05"));
        assert!(!format!("{made:?}").contains("secret"), "{made:?}");
    }

    #[test]
    fn a_token_leaves_the_machine_only_with_tls() {
        let is_refused = |url: &str, token: Option<&str>| {
            let secret = |text: &str| Secret::new(text.to_owned());
            sends_token_in_clear(&Channel::Webhook { url: secret(url), token: token.map(secret) })
        };
        for url in ["http://pager.example/x", "HTTP://127.0.0.1.example", "http://localhost@pager.example"] {
            assert!(is_refused(url, Some("token")), "{url}");
        }
        for url in ["https://pager.example/x", "http://127.0.0.1:80/x", "http://[::1]/", "http://LOCALHOST"] {
            assert!(!is_refused(url, Some("token")), "{url}");
        }
        assert!(
            is_refused("http://user:password@pager.example", None)
                && !is_refused("http://pager.example", None)
        );
    }

    #[test]
    fn invalid_recipients_are_refused() {
        let refused = |change: fn(&mut messages::Alert)| {
            let mut alert = mail();
            change(&mut alert);
            target(alert).unwrap_err().to_string()
        };
        let plain = refused(|alert| {
            alert.mail.as_mut().unwrap().security = messages::MailSecurity::None.into();
        });
        assert!(plain.contains("unencrypted connection"), "{plain}");
        assert!(refused(|alert| alert.mail = None).contains("exactly one"));
        assert!(refused(|alert| alert.summary_at = "24:00".into()).contains("HH:MM"));
        assert!(refused(|alert| alert.summary_at = "7:5".into()).contains("HH:MM"));
        assert!(
            refused(|alert| alert.mail.as_mut().unwrap().to[0] = "staff".into())
                .contains("not a valid mail address")
        );
        assert!(refused(|alert| alert.mail.as_mut().unwrap().password.clear()).contains("or neither"));
    }
}
