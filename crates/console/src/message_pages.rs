//! What has happened, and who is told of what is the matter.

use std::time::Duration;

use axum::extract::{Query, State};
use axum::response::{IntoResponse, Response};
use futures::TryStreamExt;
use maud::{Markup, html};
use serde::Deserialize;
use tonic::{Request, Status};

use super::html::{Form, View, cell, choice, failed, hidden, said, secret, table, text, time};
use super::visitor::Member;
use super::words::Language;
use super::{Console, french};
use gemel_cluster::state::user::Role;
use gemel_rpc::json::name as word;
use gemel_rpc::management::management_server::Management;
use gemel_rpc::management::{Alert, Event, ListAlertsRequest, Severity, StreamEventsRequest};

/// What is looked for among events.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct EventQuery {
    /// Words that all have to be in it, in any order and case.
    search: String,
    /// How bad it has to be at least: `info`, `warning` or `error`.
    severity: String,
    /// Only what came before this number; 0 for all.
    before: u64,
    /// How many at most.
    limit: Option<usize>,
    /// Whose; those of the node that is asked when empty.
    node: String,
}

impl EventQuery {
    /// Those that are looked for, newest first. Words are found in English, and in the reader's language.
    ///
    /// # Errors
    /// When another node is meant that cannot be asked.
    pub async fn find(&self, console: &Console, language: Language) -> Result<Vec<Event>, Status> {
        let (query, all) = (self.clone(), self.all(console).await?);
        // Translating a whole log takes longer than the control thread may be held up.
        let found = tokio::task::spawn_blocking(move || query.among(all.into_iter().rev(), language));
        found.await.map_err(|error| Status::internal(error.to_string()))
    }

    /// All of the node that is meant, oldest first.
    async fn all(&self, console: &Console) -> Result<Vec<Event>, Status> {
        if self.node.is_empty() || self.node == console.control.node().as_str() {
            let own = console.log.after(0, usize::MAX);
            return Ok(own.into_iter().map(Event::from).collect());
        }
        let all = StreamEventsRequest { limit: u32::MAX, follow: false, node: self.node.clone() };
        let asked = async {
            let events = console.calls.look().stream_events(Request::new(all)).await?.into_inner();
            events.try_collect::<Vec<Event>>().await
        };
        let answered = tokio::time::timeout(PEER_QUERY_TIMEOUT, asked).await;
        let late = |_| Status::deadline_exceeded(format!("node {} does not answer", self.node));
        answered.map_err(late)?
    }

    fn among(&self, newest_first: impl Iterator<Item = Event>, language: Language) -> Vec<Event> {
        let words: Vec<String> = self.search.split_whitespace().map(as_typed).collect();
        let least = match self.severity.as_str() {
            "error" => Severity::Error,
            "warning" => Severity::Warning,
            _ => Severity::Unspecified,
        };
        let has_words = |event: &Event| {
            let mut text = format!("{} {} {} ", event.kind, event.message, event.evidence.join(" "));
            if language == Language::French {
                text += &french::plain(&event.message);
            }
            let text = as_typed(&text);
            words.iter().all(|word| text.contains(word))
        };
        let is_wanted = |event: &Event| {
            let is_earlier = self.before == 0 || event.sequence < self.before;
            is_earlier && event.severity() >= least && (words.is_empty() || has_words(event))
        };
        newest_first.filter(is_wanted).take(self.limit.unwrap_or(PAGE).min(MOST)).collect()
    }
}

/// A text as it is typed in haste: without capitals and accents, and without the signs that keyboards lack.
fn as_typed(text: &str) -> String {
    let bare = |letter| match letter {
        'à' | 'â' => 'a',
        'ç' => 'c',
        'é' | 'è' | 'ê' | 'ë' => 'e',
        'î' | 'ï' => 'i',
        'ô' => 'o',
        'ù' | 'û' => 'u',
        '’' => '\'',
        other => other,
    };
    text.to_lowercase().replace('œ', "oe").chars().map(bare).collect()
}

const PAGE: usize = 100;
/// Most that are found at once.
const MOST: usize = 10_000;
/// How long another node may take to tell its events.
const PEER_QUERY_TIMEOUT: Duration = Duration::from_secs(10);

/// `GET /events`
pub async fn events(
    State(console): State<Console>,
    Query(query): Query<EventQuery>,
    Member { session, language }: Member,
) -> Response {
    let view = View { console: &console, session: &session, language };
    let nodes: Vec<String> =
        console.control.look(|state| state.nodes().map(|(name, _)| name.to_string()).collect());
    let nodes: Vec<_> = nodes.iter().map(|node| (node.as_str(), node.as_str())).collect();
    let node = if query.node.is_empty() { console.control.node().as_str() } else { &query.node };
    let (found, trouble) = match query.find(&console, language).await {
        Ok(found) => (found, None),
        Err(refusal) => (Vec::new(), Some(refusal)),
    };
    let last = found.last().map(|event| event.sequence).filter(|_| found.len() == PAGE);
    let severities = severities(language);
    let older = last.map(|before| {
        let query = [("search", query.search.as_str()), ("severity", &query.severity), ("node", node)];
        let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(query).finish();
        format!("/events?{query}&before={before}")
    });
    let rows: Vec<_> = found.iter().map(|event| event_row(language, event)).collect();
    let head = [
        view.say("Time", "Heure"),
        view.say("Kind", "Genre"),
        view.say("What happened", "Ce qui s’est passé"),
    ];
    let main = html! {
        form.search method="get" action="/events" role="search" {
            label {
                (view.say("Words", "Mots"))
                input type="search" name="search" value=(query.search) placeholder="audit, volume vm-1, …";
            }
            (choice("severity", view.say("At least", "Au moins"), &severities, &query.severity))
            @if nodes.len() > 1 { (choice("node", view.say("Of node", "Du nœud"), &nodes, node)) }
            button { (view.say("Search", "Chercher")) }
        }
        @if let Some(refusal) = &trouble { p.notice.bad { (said(language, refusal.message())) } }
        @else { (table(view, &head, &rows)) }
        @if let Some(older) = older { p { a href=(older) { (view.say("Older", "Plus anciens")) } } }
    };
    view.page("/events", view.say("Events", "Événements"), main).into_response()
}

/// How bad something may be, for a choice.
fn severities(language: Language) -> [(&'static str, &'static str); 3] {
    ["info", "warning", "error"].map(|severity| (severity, language.words().term(severity)))
}

fn event_row(language: Language, event: &Event) -> Vec<Markup> {
    let severity = word::<Severity>(event.severity);
    let what = html! {
        (said(language, &event.message))
        @if !event.evidence.is_empty() { small lang="en" { (event.evidence.join(", ")) } }
    };
    vec![
        time(event.time_ms),
        html! { span class={ "state " (severity) } { (event.kind) } },
        html! { div.long { (what) } },
    ]
}

/// `GET /alerts`
pub async fn alerts(State(console): State<Console>, Member { session, language }: Member) -> Response {
    let view = View { console: &console, session: &session, language };
    let alerts = match console.calls.look().list_alerts(Request::new(ListAlertsRequest {})).await {
        Ok(listed) => listed.into_inner().alerts,
        Err(refusal) => return failed(language, &refusal),
    };
    let rows: Vec<_> = alerts.iter().map(|alert| alert_row(view, alert)).collect();
    let head = [
        view.say("Name", "Nom"),
        view.say("To", "À"),
        view.say("From how bad on", "Gravité minimale"),
        view.say("Delivery", "Remise"),
        "",
    ];
    let main = html! {
        (table(view, &head, &rows))
        (view.folded(view.say("By mail…", "Par courriel…"), Form {
            call: "set_alert",
            button: view.say("Set", "Appliquer"),
            back: "/alerts",
            least: Role::Administrator,
            danger: None,
            fields: mail_fields(view),
        }))
        (view.folded(view.say("To a webhook…", "Vers un webhook…"), Form {
            call: "set_alert",
            button: view.say("Set", "Appliquer"),
            back: "/alerts",
            least: Role::Administrator,
            danger: None,
            fields: html! {
                (text("alert.name", view.say("Name", "Nom"), "webhook", true))
                (text("alert.webhook.url", "URL (https://…)", "", true))
                (secret("alert.webhook.token", view.say("Token, if it wants one", "Jeton, s’il en faut un"), false, "off"))
                (when_fields(view))
            },
        }))
    };
    view.page("/alerts", view.say("Alerts", "Alertes"), main).into_response()
}

fn mail_fields(view: View<'_>) -> Markup {
    let protections = [("starttls", "STARTTLS"), ("tls", "TLS"), ("none", view.say("none", "aucune"))];
    html! {
        (text("alert.name", view.say("Name", "Nom"), "mail", true))
        (text("alert.mail.server", view.say("Mail server", "Serveur de courriel"), "", true))
        (text("alert.mail.port", "Port", "587", true))
        (choice("alert.mail.security", view.say("Protection", "Protection"), &protections, "starttls"))
        (text("alert.mail.user", view.say("User name, if it wants one", "Nom d’utilisateur, s’il en faut un"), "", false))
        (secret("alert.mail.password", view.say("Password", "Mot de passe"), false, "off"))
        (text("alert.mail.from", view.say("Sender", "Expéditeur"), "", true))
        (text("alert.mail.to", view.say("Recipients, with commas", "Destinataires, séparés par des virgules"), "", true))
        (when_fields(view))
    }
}

fn when_fields(view: View<'_>) -> Markup {
    let severities = severities(view.language);
    html! {
        (choice("alert.severity", view.say("From how bad on", "Gravité minimale"), &severities, "warning"))
        (text("alert.repeat_hours", view.say("Said again after hours (0: never)", "Répété après heures (0 : jamais)"), "24", true))
        (text("alert.summary_at", view.say("Daily summary at HH:MM UTC (empty: none)", "Résumé quotidien à HH:MM UTC (vide : aucun)"), "", false))
    }
}

fn alert_row(view: View<'_>, alert: &Alert) -> Vec<Markup> {
    let to = match (&alert.mail, &alert.webhook) {
        (Some(mail), _) => format!("{} ({}:{})", mail.to.join(", "), mail.server, mail.port),
        (None, Some(webhook)) => webhook.url.clone(),
        (None, None) => String::new(),
    };
    let delivery = match (alert.delivered_ms, alert.trouble.as_str()) {
        (_, trouble) if !trouble.is_empty() => html! { span.state.error { (said(view.language, trouble)) } },
        (0, _) => cell(view.say("nothing sent yet", "rien d’envoyé")),
        (at, _) => time(at),
    };
    let acts = html! {
        (view.form(Form {
            call: "test_alerts",
            button: view.say("Test", "Essayer"),
            back: "/alerts",
            least: Role::Operator,
            danger: None,
            fields: hidden("name", &alert.name),
        }))
        (view.folded(view.say("Remove…", "Supprimer…"), Form {
            call: "remove_alert",
            button: view.say("Remove", "Supprimer"),
            back: "/alerts",
            least: Role::Administrator,
            danger: None,
            fields: hidden("name", &alert.name),
        }))
    };
    let severity = view.language.words().state_of::<Severity>(alert.severity);
    vec![cell(&alert.name), cell(to), cell(severity), delivery, acts]
}
