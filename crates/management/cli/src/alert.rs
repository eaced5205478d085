//! `gemel alert`: builds the requests and formats the results.

use std::path::PathBuf;

use super::args::{AlertChannel, AlertOptions, AlertSeverity, MailProtection};
use super::commands::read_secret;
use super::error::CliError;
use super::show::table;
use gemel_cluster::state::alert::without_credentials;
use gemel_rpc::management::{
    Alert, AlertTest, MailAlert, MailSecurity, SetAlertRequest, Severity, WebhookAlert,
};
use gemel_rpc::time::show as show_time;

/// The submission port, with STARTTLS (RFC 6409).
const SUBMISSION: u32 = 587;
/// The submission port with implicit TLS (RFC 8314).
const SUBMISSIONS: u32 = 465;
/// The SMTP relay port.
const SMTP: u32 = 25;

/// Builds the request from the arguments. What they omit stays as it is in the recipient of that name among `known`.
pub fn request(channel: AlertChannel, known: &[Alert]) -> Result<SetAlertRequest, CliError> {
    let read = |file: Option<PathBuf>| file.map(|file| read_secret(Some(&file))).transpose();
    let (AlertChannel::Mail { when, .. } | AlertChannel::Webhook { when, .. }) = &channel;
    let usual_name = if matches!(channel, AlertChannel::Mail { .. }) { "mail" } else { "webhook" };
    let (name, keep_other) = (when.name.as_deref().unwrap_or(usual_name), when.name.is_none());
    let before = known.iter().find(|alert| alert.name == name);
    let mut alert = base_alert(name, when, before);
    match channel {
        AlertChannel::Mail { server: typed, from, to, security, user, password_file, .. } => {
            let (server, _) = split(&typed, 0)?;
            let before = before.and_then(|before| before.mail.as_ref()).filter(|mail| mail.server == server);
            let (security, usual_port) = match (security, before) {
                (None, Some(before)) => (before.security(), before.port),
                (None | Some(MailProtection::Starttls), _) => (MailSecurity::Starttls, SUBMISSION),
                (Some(MailProtection::Tls), _) => (MailSecurity::Tls, SUBMISSIONS),
                (Some(MailProtection::None), _) => (MailSecurity::None, SMTP),
            };
            // Another kind of connection has another port, and a password needs TLS.
            let kept_port = before.filter(|before| before.security() == security).map(|before| before.port);
            let (_, port) = split(&typed, kept_port.unwrap_or(usual_port))?;
            let before = before.filter(|_| security != MailSecurity::None);
            let user = user.or_else(|| Some(before?.user.clone())).unwrap_or_default();
            let (password, security) = (read(password_file)?.unwrap_or_default(), security.into());
            alert.mail = Some(MailAlert { server, port, security, user, password, from, to });
        }
        AlertChannel::Webhook { url, url_file, token_file, .. } => {
            let url = url.or(read(url_file)?).unwrap_or_default();
            alert.webhook = Some(WebhookAlert { url, token: read(token_file)?.unwrap_or_default() });
        }
    }
    Ok(SetAlertRequest { alert: Some(alert), keep_other, keep_token: true })
}

fn base_alert(name: &str, when: &AlertOptions, before: Option<&Alert>) -> Alert {
    let severity = match when.severity {
        None => before.map_or(Severity::Warning, Alert::severity),
        Some(AlertSeverity::Info) => Severity::Info,
        Some(AlertSeverity::Warning) => Severity::Warning,
        Some(AlertSeverity::Error) => Severity::Error,
    };
    Alert {
        name: name.to_owned(),
        severity: severity.into(),
        repeat_hours: when.repeat.or(before.map(|before| before.repeat_hours)).unwrap_or(24),
        summary_at: when.summary.clone().or_else(|| Some(before?.summary_at.clone())).unwrap_or_default(),
        ..Alert::default()
    }
}

/// Splits HOST, HOST:PORT, or a bracketed IPv6 address with a port.
fn split(server: &str, usual_port: u32) -> Result<(String, u32), CliError> {
    let (host, port) = match server.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((host, port)) => (host, port.strip_prefix(':')),
        None if server.matches(':').count() == 1 => {
            let (host, port) = server.split_once(':').unwrap_or((server, ""));
            (host, Some(port))
        }
        None => (server, None),
    };
    let port = port.map_or(Ok(usual_port), str::parse);
    let port =
        port.map_err(|_| CliError::Usage(format!("invalid server {server:?}: use HOST or HOST:PORT")))?;
    Ok((host.to_owned(), port))
}

/// A table of alert recipients.
pub fn alerts(alerts: &[Alert]) -> String {
    let rows = alerts.iter().map(|alert| {
        let to = match (&alert.mail, &alert.webhook) {
            (Some(mail), _) => format!("{} via {}:{}", mail.to.join(", "), mail.server, mail.port),
            (None, Some(webhook)) => without_credentials(&webhook.url),
            (None, None) => String::new(),
        };
        let repeat = match alert.repeat_hours {
            0 => "never".to_owned(),
            hours => format!("{hours}h"),
        };
        let delivery = match (alert.delivered_ms, alert.trouble.as_str()) {
            (_, trouble) if !trouble.is_empty() => format!("FAILING: {trouble}"),
            (0, _) => "nothing sent yet".to_owned(),
            (time, _) => format!("delivered {}", show_time(time)),
        };
        let summary =
            if alert.summary_at.is_empty() { "no".to_owned() } else { format!("{} UTC", alert.summary_at) };
        let severity = gemel_rpc::json::name::<Severity>(alert.severity);
        vec![alert.name.clone(), severity, repeat, summary, to, delivery]
    });
    table(&["ALERT", "SEVERITY", "REPEAT", "SUMMARY", "TO", "DELIVERY"], rows)
}

/// A table of test results.
pub fn tests(tests: &[AlertTest]) -> String {
    let rows = tests.iter().map(|test| {
        let result =
            if test.error.is_empty() { "delivered".to_owned() } else { format!("FAILED: {}", test.error) };
        vec![test.name.clone(), result]
    });
    table(&["ALERT", "TEST"], rows)
}

#[cfg(test)]
mod tests_of_servers {
    use super::*;

    #[test]
    fn servers_have_the_usual_port_unless_they_say_another() {
        let parts = |server| split(server, SUBMISSION).unwrap();
        assert_eq!(parts("mail.example"), ("mail.example".to_owned(), 587));
        assert_eq!(parts("mail.example:25"), ("mail.example".to_owned(), 25));
        assert_eq!(parts("[::1]:2525"), ("::1".to_owned(), 2525));
        assert_eq!(parts("::1"), ("::1".to_owned(), 587));
        assert!(split("mail:x", SUBMISSION).is_err());
    }
}
