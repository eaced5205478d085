//! The Events page, and the search of a node's event log.

use std::time::Duration;

use axum::extract::Query;
use axum::response::Response;
use futures::TryStreamExt;
use maud::{Html, html};
use serde::Deserialize;
use tonic::{Code, Request, Status};

use super::Console;
use super::html::{choice, table, time};
use super::layout::{Content, Page};
use super::words::Language;
use gemel_message::message;
use gemel_rpc::json::name as word;
use gemel_rpc::management::management_server::Management;
use gemel_rpc::management::{Event, Severity, StreamEventsRequest};
use gemel_rpc::text::decode;

/// An event search.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct EventQuery {
    /// Words that must all occur, in any order and case.
    search: String,
    /// The minimum severity: `info`, `warning` or `error`.
    severity: String,
    /// Only events before this sequence number; 0 for all.
    before: u64,
    /// The maximum number of results.
    limit: Option<usize>,
    /// The node whose log is searched; this node if empty.
    node: String,
    /// Search the logs of both nodes.
    all: bool,
    /// Only events of this kind.
    kind: String,
    /// Only events from this time on.
    since_ms: u64,
    /// Only events before this time; 0 for all.
    until_ms: u64,
}

impl EventQuery {
    /// The matching events, newest first. Words are matched in English and in the user's language.
    ///
    /// # Errors
    /// If the query names another node that cannot be queried.
    pub async fn find(&self, console: &Console, language: Language) -> Result<Vec<Event>, Status> {
        let (query, all) = (self.clone(), self.all(console).await?);
        // Translating the whole log would block the control thread for too long.
        let found = tokio::task::spawn_blocking(move || query.select(all.into_iter().rev(), language));
        found.await.map_err(|error| Status::internal(error.to_string()))
    }

    /// All events of the selected node, oldest first.
    async fn all(&self, console: &Console) -> Result<Vec<Event>, Status> {
        let Self { node, all, kind, since_ms, until_ms, .. } = self.clone();
        let all = StreamEventsRequest {
            limit: u32::MAX,
            node,
            all,
            kind,
            since_ms,
            until_ms,
            ..Default::default()
        };
        let asked = async {
            let events = console.calls.look().stream_events(Request::new(all)).await?.into_inner();
            events.try_collect::<Vec<Event>>().await
        };
        let answered = tokio::time::timeout(PEER_QUERY_TIMEOUT, asked).await;
        let late = |_| {
            gemel_rpc::error::status(
                Code::DeadlineExceeded,
                message!("console-node-timed-out", node = self.node),
            )
        };
        answered.map_err(late)?
    }

    fn select(&self, newest_first: impl Iterator<Item = Event>, language: Language) -> Vec<Event> {
        let words: Vec<String> = self.search.split_whitespace().map(normalize).collect();
        let least = match self.severity.as_str() {
            "error" => Severity::Error,
            "warning" => Severity::Warning,
            _ => Severity::Unspecified,
        };
        let has_words = |event: &Event| {
            let mut text = format!("{} {} {} ", event.kind, event.message, event.evidence.join(" "));
            if language == Language::French {
                text += &language.translate(&decode(&event.message, &event.message_text));
            }
            let text = normalize(&text);
            words.iter().all(|word| text.contains(word))
        };
        let is_wanted = |event: &Event| {
            let is_earlier = self.before == 0 || event.sequence < self.before;
            is_earlier && event.severity() >= least && (words.is_empty() || has_words(event))
        };
        newest_first.filter(is_wanted).take(self.limit.unwrap_or(PAGE_SIZE).min(MAX_RESULTS)).collect()
    }
}

/// Normalizes text for searching: lower case, no accents, no ligatures and no typographic apostrophes.
fn normalize(text: &str) -> String {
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

const PAGE_SIZE: usize = 100;
/// The maximum number of results of one search.
const MAX_RESULTS: usize = 10_000;
/// How long another node may take to return its events.
const PEER_QUERY_TIMEOUT: Duration = Duration::from_secs(10);

/// `GET /events`
pub async fn events(Query(mut query): Query<EventQuery>, page: Page) -> Response {
    query.all = query.node.is_empty();
    let (console, view, language) = (&page.console, page.view(), page.language);
    let nodes: Vec<String> = console.control.core.state().nodes().map(|(name, _)| name.to_string()).collect();
    let all = std::iter::once(("", view.label("console-all-nodes")));
    let (nodes, node) = (
        Vec::from_iter(all.chain(nodes.iter().map(|node| (node.as_str(), node.as_str())))),
        query.node.as_str(),
    );
    let (mut found, trouble) = match query.find(console, language).await {
        Ok(found) => (found, None),
        Err(refusal) => (Vec::new(), Some(refusal)),
    };
    // The next page begins with all events of this one's last millisecond, unless that is the only one.
    let last = found.last().map(|event| event.time_ms).filter(|_| found.len() == PAGE_SIZE);
    let last = last.map(|time_ms| time_ms + u64::from(found[0].time_ms > time_ms));
    found.retain(|event| last.is_none_or(|until_ms| event.time_ms >= until_ms));
    let severities = severities(language);
    let older = last.map(|before| {
        let query = [("search", query.search.as_str()), ("severity", &query.severity), ("node", node)];
        let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(query).finish();
        format!("/events?{query}&until_ms={before}")
    });
    let rows: Vec<_> = found.iter().map(|event| event_row(language, event)).collect();
    let head = [view.label("console-time"), view.label("console-type"), view.label("console-message")];
    let main = html! {
        section.card {
            div.toolbar {
                form.search method="get" action="/events" role="search" {
                    label {
                        (view.label("console-keywords"))
                        input type="search" name="search" value=(query.search) placeholder="audit, volume vm-1, …";
                    }
                    (choice("severity", view.label("console-minimum-severity"), &severities, &query.severity))
                    @if nodes.len() > 2 { (choice("node", view.label("console-node"), &nodes, node)) }
                    button { (view.label("console-search")) }
                }
            }
            @if let Some(refusal) = &trouble { p.notice.bad { (language.render_status(refusal)) } }
            @else { (table(view, &head, &rows)) }
            @if let Some(older) = older { p { a.button href=(older) { (view.label("console-older-events")) } } }
        }
    };
    page.respond(Content { title: view.label("console-events"), main, ..Content::default() })
}

/// The severities, for a drop-down list.
pub(crate) fn severities(language: Language) -> [(&'static str, &'static str); 3] {
    ["info", "warning", "error"].map(|severity| (severity, language.term(severity)))
}

fn event_row(language: Language, event: &Event) -> Vec<Html> {
    let severity = word::<Severity>(event.severity);
    let what = html! {
        (language.render_field(&event.message, &event.message_text))
        @if !event.evidence.is_empty() { small lang="en" { (event.short_evidence()) } }
    };
    vec![
        html! { (time(event.time_ms)) small { (event.node) } },
        html! { span class={ "state " (severity) } { (event.kind) } },
        html! { div.long { (what) } },
    ]
}
