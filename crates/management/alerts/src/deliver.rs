//! Delivers alert messages by SMTP or HTTP POST.
//!
//! Every attempt has a timeout. Certificates are verified against the system's CA certificates.

use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use lettre::address::Address;
use lettre::message::{Mailbox, header};
use lettre::transport::smtp::Error as SmtpError;
use lettre::transport::smtp::authentication::{Credentials, DEFAULT_MECHANISMS};
use lettre::transport::smtp::client::{SmtpConnection, TlsParameters};
use lettre::transport::smtp::commands::{Data, Mail, Rcpt};
use lettre::transport::smtp::extension::{ClientId, MailBodyParameter, MailParameter};
use lettre::transport::smtp::response::Category;
use percent_encoding::percent_decode_str;
use serde_json::json;

use super::message::Message;
use gemel_client::http::{Connection, HttpError, Request, system_trust};
use gemel_cluster::state::alert::{Channel, MailSecurity, without_credentials};
use gemel_cluster::state::secret::Secret;
use gemel_message::{ToMessage, message};

const DELIVERY_TIMEOUT: Duration = Duration::from_secs(20);
/// How long to wait for the end of a response. One without a length ends only when its server closes the connection.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum number of response bytes to read.
const MAX_RESPONSE_BYTES: usize = 64 << 10;
/// Substrings that identify Microsoft Teams URLs, for Workflows and for the older connectors.
const TEAMS_URLS: [&str; 5] = [
    "/triggers/manual/paths/invoke",
    ".logic.azure.com",
    ".powerplatform.com",
    ".webhook.office.com",
    "/webhookb2/",
];

/// Why a message was not delivered. The text says what to check.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum DeliveryError {
    /// The email could not be built.
    Mail(#[from] lettre::error::Error),
    /// The mail server permanently refused the email, because of its addresses or its contents.
    Rejected(gemel_message::Message),
    /// An address is invalid, or the mail server or the webhook could not take the message.
    Failed(gemel_message::Message),
    /// The mail server accepted the email for only some addresses. Sending it again would duplicate it.
    Partial {
        /// The others.
        addresses: Vec<String>,
        /// Those of them that it may accept later.
        deferred: Vec<String>,
        /// The server's response.
        reason: String,
    },
    /// The webhook returned an error.
    Refused {
        /// Scheme and host of its URL.
        host: String,
        /// The HTTP status.
        status: u16,
    },
    /// This node cannot decrypt the URL, password or token.
    Sealed,
    /// The delivery timed out.
    Late,
}

impl DeliveryError {
    /// Whether the recipient may have refused only this message, for example for its size or by a content filter.
    pub fn may_concern_contents(&self) -> bool {
        matches!(self, Self::Rejected(_) | Self::Refused { status: 400 | 403 | 406 | 413 | 422, .. })
    }
}

impl ToMessage for DeliveryError {
    fn to_message(&self) -> gemel_message::Message {
        match self {
            Self::Mail(error) => message!("delivery-mail-invalid", error),
            Self::Rejected(reason) | Self::Failed(reason) => reason.clone(),
            Self::Partial { addresses, reason, .. } => {
                message!("delivery-addresses-refused", addresses = addresses.join(", "), reason)
            }
            Self::Refused { host, status } => message!("delivery-webhook-refused", host, status),
            Self::Sealed => message!("delivery-secret-unreadable"),
            Self::Late => message!("delivery-timed-out", seconds = DELIVERY_TIMEOUT.as_secs()),
        }
    }
}

/// Delivers a message.
///
/// # Errors
/// [`DeliveryError`]. The delivery can be retried, unless it was partial.
pub async fn deliver(channel: &Channel, message: &Message) -> Result<(), DeliveryError> {
    let delivered = async {
        match channel {
            Channel::Mail { .. } => {
                let (channel, message) = (channel.clone(), message.clone());
                let sent = tokio::task::spawn_blocking(move || mail(&channel, &message)).await;
                sent.unwrap_or(Err(DeliveryError::Late))
            }
            Channel::Webhook { url, token } => post(url, token.as_ref(), message).await,
        }
    };
    tokio::time::timeout(DELIVERY_TIMEOUT, delivered).await.unwrap_or(Err(DeliveryError::Late))
}

/// Delivers a mail again to the addresses that its server has deferred. Returns those that still lack it.
pub async fn deliver_deferred(channel: &Channel, message: &Message, addresses: Vec<String>) -> Vec<String> {
    let mut channel = channel.clone();
    if let Channel::Mail { to, .. } = &mut channel {
        to.clone_from(&addresses);
    }
    match deliver(&channel, message).await {
        Ok(()) => Vec::new(),
        Err(DeliveryError::Partial { addresses, .. }) => addresses,
        Err(_) => addresses,
    }
}

fn mail(channel: &Channel, message: &Message) -> Result<(), DeliveryError> {
    let Channel::Mail { server, port, security, credentials, from, to } = channel else { return Ok(()) };
    let mailbox = |address: &String| {
        let parsed = address.parse::<Address>().map(|email| Mailbox::new(None, email));
        parsed.map_err(|error| {
            DeliveryError::Failed(message!(
                "delivery-address-invalid",
                address = address.escape_debug(),
                error
            ))
        })
    };
    let builder = lettre::Message::builder().from(mailbox(from)?).subject(&message.subject);
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let host = full_name(&host, &message.node, mailbox(from)?.email.domain());
    let unique = getrandom::u64().unwrap_or_default();
    let id = format!(
        "<{}.{unique:016x}@{host}>",
        message.time.replace(|letter: char| !letter.is_ascii_digit(), "")
    );
    let builder = builder.message_id(Some(id)).header(header::ContentType::TEXT_PLAIN);
    let builder =
        to.iter().try_fold(builder, |builder, address| Ok::<_, DeliveryError>(builder.to(mailbox(address)?)));
    let mail = builder?.body(message.text.clone())?;
    let failed = |error: SmtpError| {
        let mut reason = error.to_string();
        let mut source = std::error::Error::source(&error);
        while let Some(cause) = source {
            reason = format!("{reason}: {cause}");
            source = cause.source();
        }
        let reason = message!("delivery-mail-server-failed", server = format!("{server}:{port}"), reason);
        if is_rejection(&error) { DeliveryError::Rejected(reason) } else { DeliveryError::Failed(reason) }
    };
    let credentials = match credentials {
        Some((user, password)) => {
            Some(Credentials::new(user.clone(), password.clear().ok_or(DeliveryError::Sealed)?.to_owned()))
        }
        None => None,
    };
    let hello = ClientId::Domain(host);
    let mut connection =
        connect((server.as_str(), *port), *security, &hello, credentials.as_ref()).map_err(failed)?;
    let sent = transact(&mut connection, &mail);
    connection.abort();
    let refused = sent.map_err(failed)?;
    let Some((_, error)) = refused.first() else { return Ok(()) };
    let deferred = refused.iter().filter(|(_, error)| error.is_transient());
    Err(DeliveryError::Partial {
        addresses: refused.iter().map(|(address, _)| address.clone()).collect(),
        deferred: deferred.map(|(address, _)| address.clone()).collect(),
        reason: error.to_string(),
    })
}

fn connect(
    (server, port): (&str, u16),
    security: MailSecurity,
    hello: &ClientId,
    credentials: Option<&Credentials>,
) -> Result<SmtpConnection, SmtpError> {
    let tls = |wanted| (security == wanted).then(|| TlsParameters::new(server.to_owned())).transpose();
    let (wrapper, timeout) = (tls(MailSecurity::Tls)?, Some(DELIVERY_TIMEOUT / 2));
    let mut connection = SmtpConnection::connect((server, port), timeout, hello, wrapper.as_ref(), None)?;
    if let Some(parameters) = tls(MailSecurity::StartTls)? {
        connection.starttls(&parameters, hello)?;
    }
    if let Some(credentials) = credentials {
        connection.auth(DEFAULT_MECHANISMS, credentials)?;
    }
    Ok(connection)
}

/// Sends a mail to the addresses that the server accepts, and returns the others (RFC 5321 section 3.3). The library's own
/// transaction gives up at the first refusal.
fn transact(
    connection: &mut SmtpConnection,
    mail: &lettre::Message,
) -> Result<Vec<(String, SmtpError)>, SmtpError> {
    let (envelope, text) = (mail.envelope(), mail.formatted());
    let mut parameters = Vec::new();
    if envelope.to().iter().chain(envelope.from()).any(|address| !address.to_string().is_ascii()) {
        parameters.push(MailParameter::SmtpUtfEight);
    }
    if !text.is_ascii() {
        parameters.push(MailParameter::Body(MailBodyParameter::EightBitMime));
    }
    connection.command(Mail::new(envelope.from().cloned(), parameters))?;
    let mut refused = Vec::new();
    for address in envelope.to() {
        match connection.command(Rcpt::new(address.clone(), Vec::new())) {
            Ok(_) => {}
            Err(error) if error.status().is_some() && refused.len() + 1 < envelope.to().len() => {
                refused.push((address.to_string(), error));
            }
            Err(error) => return Err(error),
        }
    }
    connection.command(Data)?;
    connection.message(&text)?;
    Ok(refused)
}

fn is_rejection(error: &SmtpError) -> bool {
    error.is_permanent() && error.status().is_some_and(|code| code.category == Category::MailSystem)
}

/// The fully qualified name that mail servers expect in EHLO: the host name, qualified with the sender's domain if
/// needed.
fn full_name(host: &str, node: &str, domain: &str) -> String {
    let is_name = |name: &str| {
        !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-.".contains(&byte))
    };
    let host = if is_name(host) && !host.starts_with("localhost") { host } else { node };
    if host.contains('.') || !is_name(domain) { host.to_owned() } else { format!("{host}.{domain}") }
}

/// The request body for `url`. Teams displays only Adaptive Cards, and other services reject them.
fn body(url: &str, message: &Message) -> Vec<u8> {
    // Strings and numbers always serialize to JSON.
    if !TEAMS_URLS.iter().any(|part| url.contains(part)) {
        return serde_json::to_vec(message).unwrap_or_default();
    }
    let color = match message.severity.as_str() {
        "error" => "Attention",
        "warning" => "Warning",
        _ => "Default",
    };
    let title = json!({ "type": "TextBlock", "text": message.subject, "wrap": true, "weight": "Bolder", "color": color });
    // Teams limits a post to 28 kB.
    let text: String = message.text.chars().take(6000).collect();
    // Text runs are not interpreted as Markdown.
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
    let lines = lines
        .map(|line| json!({ "type": "RichTextBlock", "inlines": [{ "type": "TextRun", "text": line }] }));
    let card = json!({
        "$schema": "http://adaptivecards.io/schemas/adaptive-card.json",
        "type": "AdaptiveCard",
        "version": "1.2",
        "body": std::iter::once(title).chain(lines).collect::<Vec<_>>(),
    });
    let mut body = json!(message);
    body["type"] = json!("message");
    body["attachments"] =
        json!([{ "contentType": "application/vnd.microsoft.card.adaptive", "content": card }]);
    body.to_string().into_bytes()
}

/// The `user:password@` of a URL, encoded for the Basic scheme (RFC 7617). The HTTP client ignores that part.
fn basic_credentials(url: &str) -> Option<String> {
    let authority = url.split_once("://")?.1.split(['/', '?', '#']).next()?;
    let (given, _) = authority.rsplit_once('@')?;
    let (user, password) = given.split_once(':').unwrap_or((given, ""));
    Some(BASE64_STANDARD.encode(Vec::from_iter(percent_decode_str(&format!("{user}:{password}")))))
}

async fn post(url: &Secret, token: Option<&Secret>, message: &Message) -> Result<(), DeliveryError> {
    let url = url.clear().ok_or(DeliveryError::Sealed)?;
    let unreachable = |reason: String| {
        DeliveryError::Failed(message!(
            "delivery-webhook-unreachable",
            host = without_credentials(url),
            reason
        ))
    };
    let body = body(url, message);
    let mut request = Request::post(url).header("content-type", "application/json");
    if let Some(token) = token {
        let token = token.clear().ok_or(DeliveryError::Sealed)?;
        request = request.header("authorization", format!("Bearer {token}"));
    } else if let Some(credentials) = basic_credentials(url) {
        request = request.header("authorization", format!("Basic {credentials}"));
    }
    let request = request.body(Bytes::from(body)).map_err(|error| unreachable(error.to_string()))?;
    let failed = |error: HttpError| unreachable(error.to_string());
    let connection = Connection::open(request.uri().clone(), system_trust()).await.map_err(failed)?;
    let response = connection.send(request).await.map_err(failed)?;
    let status = response.status;
    // Drain the body so that the connection closes cleanly. Its content is irrelevant.
    let _ = tokio::time::timeout(DRAIN_TIMEOUT, response.body(MAX_RESPONSE_BYTES)).await;
    if status.is_success() {
        return Ok(());
    }
    Err(DeliveryError::Refused { host: without_credentials(url), status: status.as_u16() })
}

#[cfg(test)]
mod tests {
    use super::super::message::Sender;
    use super::*;

    #[test]
    fn mail_servers_are_greeted_with_a_full_name() {
        assert_eq!(full_name("san1.example.org", "a", "example.com"), "san1.example.org");
        assert_eq!(full_name("san1", "a", "example.com"), "san1.example.com");
        assert_eq!(full_name("localhost.localdomain", "a", "example.com"), "a.example.com");
    }

    #[test]
    fn teams_gets_an_adaptive_card_beside_the_usual_fields() {
        let message =
            Sender { cluster: "main".to_owned(), node: "a".to_owned(), console: None, now_ms: 0 }.test();
        let posted = |url| serde_json::from_slice::<serde_json::Value>(&body(url, &message)).unwrap();
        assert_eq!(posted("https://chat.example.org/hooks/1"), json!(message));
        let teams = posted("https://flows.example.org/workflows/1/triggers/manual/paths/invoke?sig=x");
        let card = &teams["attachments"][0]["content"];
        assert_eq!((&teams["type"], &card["type"]), (&json!("message"), &json!("AdaptiveCard")));
        assert_eq!(card["body"][0]["text"], teams["subject"]);
        assert_eq!(card["body"][1]["inlines"][0]["text"], message.text.trim());
    }

    #[test]
    fn the_user_and_password_of_a_url_are_sent() {
        let sent = basic_credentials("https://anne:p%40ss@example.org:8443/hook").unwrap();
        assert_eq!(BASE64_STANDARD.decode(sent).unwrap(), b"anne:p@ss");
        assert_eq!(basic_credentials("https://example.org/hooks/a@b"), None);
    }
}
