//! The layout of every page: side navigation, a bar with the nodes and the active alerts, the title and its actions.

use std::sync::atomic::{AtomicBool, Ordering};

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use maud::{DOCTYPE, Html, html};

use super::Console;
use super::assets::address;
use super::html::{View, head, hidden};
use super::visitor::{FORM_KEY, Fields, SignedInUser};
use super::widgets::{icon, logo};
use super::words::Language;
use gemel_api::management::ManagementService;
use gemel_cluster::state::user::Role;
use gemel_control::accounts::{RefusedForm, Session};
use gemel_message::{Message, message};
use gemel_rpc::json::name as word;
use gemel_rpc::management::{Attention, Node, NodeState, Severity, Status};

/// A request for a page by a signed-in user, with the cluster's status, which every page shows.
pub struct Page {
    pub console: Console,
    pub session: Session,
    pub language: Language,
    /// Empty if the node could not report it.
    pub status: Status,
    pub query: Fields,
    path: String,
    status_error: Option<tonic::Status>,
    /// Whether a dialog shows the session's notice, so that the page need not.
    is_notice_shown: AtomicBool,
}

/// What a page puts into the layout.
#[derive(Default)]
pub struct Content<'a> {
    /// The page's title.
    pub title: &'a str,
    /// Buttons beside the title.
    pub actions: Html,
    /// The body below the title.
    pub main: Html,
    /// Whether the browser refreshes `main` every few seconds.
    pub is_live: bool,
    /// Whether it needs the script that draws charts.
    pub has_charts: bool,
}

impl<'a> Content<'a> {
    /// A page that refreshes its main part.
    pub(crate) fn live(title: &'a str, main: Html) -> Self {
        Self { title, main, is_live: true, ..Self::default() }
    }
}

/// Query parameters that apply to one request, and are not carried over to links and forms.
const TRANSIENT: [&str; 5] = ["lang", "part", "bulk", "selected", "connect"];
/// The number of alerts that the bar names.
const ALERTS_IN_BAR: usize = 2;

impl FromRequestParts<Console> for Page {
    type Rejection = Response;

    async fn from_request_parts(parts: &mut Parts, console: &Console) -> Result<Self, Response> {
        let SignedInUser { session, language } = SignedInUser::from_request_parts(parts, console).await?;
        let (status, status_error) = match console.calls.status().await {
            Ok(status) => (status, None),
            Err(error) => (Status::default(), Some(error)),
        };
        Ok(Self {
            console: console.clone(),
            session,
            language,
            status,
            query: Fields::parse(parts.uri.query().unwrap_or_default().as_bytes()),
            path: parts.uri.path().to_owned(),
            status_error,
            is_notice_shown: AtomicBool::new(false),
        })
    }
}

/// The response when a page cannot be rendered.
pub struct Unavailable(Box<Response>);

impl IntoResponse for Unavailable {
    fn into_response(self) -> Response {
        *self.0
    }
}

impl Page {
    pub fn view(&self) -> View<'_> {
        View { console: &self.console, session: &self.session, language: self.language }
    }

    /// The management service, for calls that only read.
    pub fn service(&self) -> &ManagementService {
        self.console.calls.look()
    }

    /// The label with this identifier, in the user's language.
    pub fn label(&self, id: &'static str) -> &'static str {
        self.language.label(id)
    }

    /// A message in the user's language.
    pub fn text(&self, message: &Message) -> Html {
        self.language.render(message)
    }

    /// A table whose columns are titled by these labels. The column of buttons has the empty one.
    pub fn table(&self, labels: &[&'static str], rows: impl IntoIterator<Item = Vec<Html>>) -> Html {
        let head = Vec::from_iter(labels.iter().map(|id| if id.is_empty() { "" } else { self.label(id) }));
        super::html::table(self.view(), &head, &Vec::from_iter(rows))
    }

    /// The choices yes and no, in this order.
    pub fn switch(&self, order: [bool; 2]) -> [(&'static str, &'static str); 2] {
        order.map(|on| (if on { "true" } else { "false" }, self.language.yes_or_no(Some(on))))
    }

    pub fn may(&self, least: Role) -> bool {
        self.view().may(least)
    }

    /// Fails without a status, for a page that shows nothing else.
    pub(crate) fn require_status(&self) -> Result<(), Unavailable> {
        self.status_error.as_ref().map_or(Ok(()), |error| Err(self.unavailable(error)))
    }

    /// The answer to a query that the page cannot do without.
    pub fn require<T>(&self, answer: Result<tonic::Response<T>, tonic::Status>) -> Result<T, Unavailable> {
        answer.map(tonic::Response::into_inner).map_err(|error| self.unavailable(&error))
    }

    fn unavailable(&self, error: &tonic::Status) -> Unavailable {
        Unavailable(Box::new(super::html::failed(self.language, error)))
    }

    pub fn node(&self, name: &str) -> Option<&Node> {
        self.status.nodes.iter().find(|node| node.name == name)
    }

    /// This page's address, with these query parameters replaced. An empty value removes a parameter.
    pub fn link(&self, changes: &[(&str, &str)]) -> String {
        let is_kept =
            |name: &str| !TRANSIENT.contains(&name) && changes.iter().all(|(other, _)| *other != name);
        let kept = self.query.request().filter(|(name, _)| is_kept(name));
        let pairs = kept.chain(changes.iter().copied()).filter(|(_, value)| !value.is_empty());
        let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(pairs).finish();
        if query.is_empty() { self.path.clone() } else { format!("{}?{query}", self.path) }
    }

    pub fn path(&self) -> &str {
        &self.path
    }

    /// The input and the error of the form `id`, if it has just been refused.
    pub(crate) fn take_refusal(&self, id: &str) -> Option<(&RefusedForm, &str)> {
        let form = self.session.refused_form.as_ref().filter(|form| form.id == id)?;
        self.is_notice_shown.store(true, Ordering::Relaxed);
        Some((form, self.session.notice.as_ref().map_or("", |notice| &notice.html)))
    }

    /// The whole page, or the part that the refresh script asks for.
    pub fn respond(&self, content: Content<'_>) -> Response {
        if self.query.get("part") == "main" {
            return content.main.into_response();
        }
        let is_status_page = self.path == "/";
        let bar = html! {
            header #bar data-source=(if is_status_page { "/bar?part=nodes" } else { "/bar?part=all" }) {
                (self.bar(!is_status_page))
            }
        };
        let has_notice = !self.is_notice_shown.load(Ordering::Relaxed);
        let source = self.link(&[("part", "main")]);
        let others =
            self.status.nodes.iter().filter(|node| node.name != self.console.control.core.node().as_str());
        let bar = html! {
            // Shown while this node does not respond.
            @for node in others {
                @if let Some(console) = node.consoles.iter().min_by_key(|address| address.contains("//127.") || address.contains("//[::1]")) {
                    p.elsewhere { a href={ (console) (self.link(&[])) } { (self.text(&message!("console-open-other-node", node = node.name))) } }
                }
            }
            (bar)
        };
        frame(self.view(), &self.path, &bar, has_notice, &source, &content).into_response()
    }

    fn bar(&self, with_alerts: bool) -> Html {
        let language = self.language;
        let is_active = |alert: &&Attention| with_alerts && alert.severity() >= Severity::Warning;
        let alerts: Vec<_> = self.status.attention.iter().filter(is_active).collect();
        let more = alerts.len().saturating_sub(ALERTS_IN_BAR);
        html! {
            div.members {
                strong { (self.status.cluster) }
                @for node in &self.status.nodes {
                    a class={ "state " (word::<NodeState>(node.state)) } href="/nodes" data-key=(node.name) {
                        (language.label("console-node")) " " (node.name) " · " (language.state_of::<NodeState>(node.state))
                    }
                }
            }
            @if let Some(error) = &self.status_error {
                p.strip.error { (self.language.render_status(error)) }
            }
            @for alert in alerts.iter().take(ALERTS_IN_BAR) {
                a class={ "strip " (word::<Severity>(alert.severity)) } href="/alerts" {
                    (icon("alerts")) span { (self.language.render_field(&alert.message, &alert.message_text)) }
                }
            }
            @if more > 0 { a.strip.more href="/alerts" { (self.text(&message!("console-more-alerts", count = more))) } }
        }
    }
}

/// `GET /bar`
pub async fn bar(page: Page) -> Html {
    page.bar(page.query.get("part") == "all")
}

/// A complete page. `source` is the address of its live part.
pub fn frame(
    view: View<'_>,
    path: &str,
    bar: &Html,
    has_notice: bool,
    source: &str,
    content: &Content<'_>,
) -> Html {
    let language = view.language;
    let notice = view.session.notice.as_ref().filter(|_| has_notice);
    let scripts = html! {
        // Not deferred, so that the chosen theme applies before the first paint.
        script src=(address("/console.js")) {}
        script src=(address("/refresh.js")) defer {}
        @if content.has_charts {
            link rel="stylesheet" href=(address("/uplot.css"));
            script src=(address("/uplot.js")) defer {}
            script src=(address("/charts.js")) defer {}
        }
        // A reload would close a dialog, and only the status page has none.
        @if path == "/" { noscript { meta http-equiv="refresh" content="5"; } }
    };
    html! {
        (DOCTYPE)
        html lang=(language.code()) {
            (head(content.title, scripts))
            body.app {
                a.skip href="#content" { (view.label("console-skip-to-content")) }
                aside.side { (logo()) (menu(view, path)) (corner(view)) }
                div.work {
                    p #stale role="alert" hidden { (language.label("console-no-response-since")) " " time {} "." }
                    (bar)
                    main #content tabindex="-1" {
                        div.heading { h1 { (content.title) } div.actions { (content.actions) } }
                        @if let Some(notice) = notice {
                            p class=(if notice.is_done { "notice good" } else { "notice bad" })
                                role=(if notice.is_done { "status" } else { "alert" }) {
                                (Html::from_already_escaped(notice.html.clone()))
                            }
                        }
                        div #live data-source=[content.is_live.then_some(source)] { (content.main) }
                    }
                }
            }
        }
    }
}

fn menu(view: View<'_>, path: &str) -> Html {
    let pages = [
        ("", "console-status", Role::Viewer),
        ("volumes", "console-volumes", Role::Viewer),
        ("hosts", "console-hosts", Role::Viewer),
        ("top", "console-load", Role::Viewer),
        ("disks", "console-disks", Role::Viewer),
        ("nodes", "console-nodes", Role::Viewer),
        ("policies", "console-policies", Role::Viewer),
        ("replication", "console-replication", Role::Viewer),
        ("jobs", "console-jobs", Role::Viewer),
        ("events", "console-events", Role::Viewer),
        ("alerts", "console-alerts", Role::Viewer),
        ("users", "console-users", Role::Administrator),
    ];
    let section = path.split('/').nth(1).unwrap_or_default();
    html! {
        nav aria-label=(view.label("console-navigation")) {
            @for (name, title, least) in pages {
                @if view.may(least) {
                    a href={ "/" (name) } aria-current=[(name == section).then_some("page")] {
                        (icon(name)) (view.label(title))
                    }
                }
            }
        }
    }
}

fn corner(view: View<'_>) -> Html {
    let (code, name) = view.language.other();
    html! {
        div.corner {
            a href="/account" { (icon("account")) (view.session.actor.name) }
            a href={ "?lang=" (code) } lang=(code) { (icon("language")) (name) }
            button #theme type="button" hidden { (icon("theme")) (view.label("console-theme")) }
            form method="post" action="/logout" {
                (hidden(FORM_KEY, &view.session.form_key))
                button { (icon("sign-out")) (view.label("console-sign-out")) }
            }
        }
    }
}
