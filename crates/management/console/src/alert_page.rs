//! The Alerts page: the active alerts, and their recipients.

use axum::response::Response;
use maud::{Html, html};
use tonic::Request;

use super::dialog::Field;
use super::event_page::severities;
use super::html::{cell, time};
use super::layout::{Content, Page, Unavailable};
use super::widgets::{card, row_actions};
use super::words::Language;
use gemel_message::{Message, message};
use gemel_rpc::json::name as word;
use gemel_rpc::management::management_server::Management;
use gemel_rpc::management::{Alert, Attention, ListAlertsRequest, Severity};

/// The number of active alerts that the page shows. `gemel status` lists all.
const MAX_ALERTS: usize = 200;

/// `GET /alerts`
pub async fn alerts(page: Page) -> Result<Response, Unavailable> {
    let recipients =
        page.require(page.service().list_alerts(Request::new(ListAlertsRequest {})).await)?.alerts;
    let rows: Vec<_> = recipients.iter().map(|alert| recipient_row(&page, alert)).collect();
    let head =
        ["console-name", "console-destination", "console-minimum-severity", "console-last-delivery", ""];
    let add = |opener| page.dialog("set_alert", opener, "console-save").for_administrators();
    let buttons = html! {
        (add("console-add-email-title").field(name_field("mail", &recipients)).fields(mail_fields(&page)).fields(when_fields(&page)))
        (add("console-add-webhook-title").fields([
            name_field("webhook", &recipients),
            Field::text("alert.webhook.url", "console-webhook-url"),
            Field::secret("alert.webhook.token", "console-webhook-token", "off").optional(),
        ]).fields(when_fields(&page)))
    };
    let language = page.language;
    let main = html! {
        (card(language.label("console-active-alerts"), "", active_alerts(&page.status.attention, MAX_ALERTS, language)))
        (card(page.label("console-alert-recipients"), buttons, page.table(&head, rows)))
    };
    Ok(page.respond(Content::live(page.label("console-alerts"), main)))
}

/// The first `most` alerts, each with its cause, what is safe, and what to do.
pub(crate) fn active_alerts(alerts: &[Attention], most: usize, language: Language) -> Html {
    html! {
        @if alerts.is_empty() { p.empty { (language.label("console-none")) } }
        ul.matters {
            @for alert in alerts.iter().take(most) {
                li class=(word::<Severity>(alert.severity)) data-key={ (alert.kind) " " (alert.about) " " (alert.node) } {
                    strong { (language.render_field(&alert.message, &alert.message_text)) }
                    dl {
                        @for event in &alert.why {
                            // An event without a number is derived from the control state, and is not in the log.
                            dt { @if event.sequence == 0 { (language.label("console-cause")) } @else { a href={ "/events?search=" (event.kind) "&node=" (alert.node) } { (language.label("console-cause")) } } }
                            dd { @if event.time_ms > 0 { (time(event.time_ms)) " " } (language.render_field(&event.message, &event.message_text)) }
                        }
                        @if !alert.safe.is_empty() { dt { (language.label("console-what-is-safe")) } dd { (language.render(&what_is_safe(alert))) } }
                        dt { (language.label("console-action")) } dd { (with_code(&language.render_field(&alert.action, &alert.action_text))) }
                    }
                }
            }
        }
        @if alerts.len() > most {
            p { a href="/alerts" { (language.render(&message!("console-more-alerts", count = alerts.len() - most))) } }
        }
    }
}

/// Marks what a text has in backticks as code.
pub(crate) fn with_code(text: &Html) -> Html {
    html! {
        @for (index, part) in text.clone().into_string().split('`').enumerate() {
            @let part = Html::from_already_escaped(part.to_owned());
            @if index % 2 == 1 { code { (part) } } @else { (part) }
        }
    }
}

/// What is safe during an alert. The English comes from the runbook, and `safe.ftl` translates it by the alert's kind.
pub(crate) fn what_is_safe(alert: &Attention) -> Message {
    Message::from_parts(alert.safe.clone(), format!("safe-{}", alert.kind), Vec::new())
}

/// Suggests an unused name, because saving replaces a recipient of the same name.
fn name_field(kind: &str, recipients: &[Alert]) -> Field {
    let numbered = (2..=recipients.len() + 1).map(|number| format!("{kind}-{number}"));
    let mut names = std::iter::once(kind.to_owned()).chain(numbered);
    let unused = names.find(|name| recipients.iter().all(|recipient| recipient.name != *name));
    Field::text("alert.name", "console-recipient-name").value(unused.unwrap_or_default())
}

fn mail_fields(page: &Page) -> [Field; 7] {
    let protections =
        [("starttls", "STARTTLS"), ("tls", "TLS"), ("none", page.label("console-no-encryption"))];
    [
        Field::text("alert.mail.server", "console-smtp-server"),
        Field::text("alert.mail.port", "console-port").value(587),
        Field::choice("alert.mail.security", "console-encryption", protections),
        Field::text("alert.mail.user", "console-smtp-user").optional(),
        Field::secret("alert.mail.password", "console-password", "off").optional(),
        Field::text("alert.mail.from", "console-mail-from"),
        Field::text("alert.mail.to", "console-mail-to"),
    ]
}

fn when_fields(page: &Page) -> [Field; 3] {
    [
        Field::choice("alert.severity", "console-minimum-severity", severities(page.language))
            .value("warning"),
        Field::text("alert.repeat_hours", "console-repeat-hours").value(24),
        Field::text("alert.summary_at", "console-daily-summary").optional(),
    ]
}

fn recipient_row(page: &Page, alert: &Alert) -> Vec<Html> {
    let name = &alert.name;
    let to = match (&alert.mail, &alert.webhook) {
        (Some(mail), _) => format!("{} ({}:{})", mail.to.join(", "), mail.server, mail.port),
        (None, Some(webhook)) => webhook.url.clone(),
        (None, None) => String::new(),
    };
    let delivery = match (alert.delivered_ms, alert.trouble.as_str()) {
        (0, "") => cell(page.label("console-never-sent")),
        (at, "") => time(at),
        (_, trouble) => html! {
            span.state.error { (page.language.term("failed")) }
            small.long { (page.language.render_field(trouble, &alert.trouble_text)) }
        },
    };
    let buttons = row_actions(html! {
        (page.button("test_alerts", "console-send-test").hidden("name", name))
        (page.dialog("remove_alert", "console-remove-title", "console-remove").for_administrators().acting_on("name", name))
    });
    vec![cell(name), cell(to), cell(page.language.state_of::<Severity>(alert.severity)), delivery, buttons]
}
