//! The console on the released `Control`, and the HTML elements that its pages no longer use.

use std::sync::Arc;

use axum::Router;
use axum::extract::{FromRequestParts, Request, State};
use axum::http::request::Parts;
use axum::middleware::Next;
use axum::response::Response;
use maud::{Markup, html};

use crate::cluster::state::user::Role;
use crate::convert::{adapt, convert, counterparts};
use crate::daemon::accounts::{Accounts, Session};
use crate::daemon::calls::Calls;
use crate::daemon::config::OpenMetrics;
use crate::daemon::console::Language;
use crate::daemon::console::certificate::Certificate;
use crate::daemon::console::listener::Peer;
use crate::daemon::console::visitor::{FORM_KEY, SignedInUser, Visitor};
use crate::daemon::control::Control;
use crate::daemon::event_log::EventLog;
use gemel_console::Content;
use gemel_console::html::confirmation_field;

#[derive(Clone)]
pub struct Console {
    pub control: Arc<Control>,
    pub calls: Arc<Calls>,
    pub log: EventLog,
    pub accounts: Arc<Accounts>,
    pub certificate: Option<Arc<Certificate>>,
    pub open_metrics: OpenMetrics,
}

counterparts!(@struct Console => gemel_console::Console, {
    control, calls, log, accounts, certificate, open_metrics,
});
adapt!(|calls: Arc<Calls>| -> Arc<gemel_api::calls::Calls> { calls.0.clone() });

impl Console {
    pub fn may_read_openly(&self, peer: Peer) -> bool {
        self.to_product().may_read_openly(peer)
    }

    fn to_product(&self) -> gemel_console::Console {
        convert(self.clone())
    }
}

pub fn router(console: Console) -> Router {
    gemel_console::router(convert(console))
}

pub async fn guard(State(console): State<Console>, request: Request, next: Next) -> Response {
    gemel_console::visitor::guard(State(console.to_product()), request, next).await
}

impl FromRequestParts<Console> for Visitor {
    type Rejection = Response;

    async fn from_request_parts(parts: &mut Parts, console: &Console) -> Result<Self, Response> {
        Self::from_request_parts(parts, &console.to_product()).await
    }
}

impl FromRequestParts<Console> for SignedInUser {
    type Rejection = Response;

    async fn from_request_parts(parts: &mut Parts, console: &Console) -> Result<Self, Response> {
        Self::from_request_parts(parts, &console.to_product()).await
    }
}

#[derive(Clone, Copy)]
pub struct View<'a> {
    pub console: &'a Console,
    pub session: &'a Session,
    pub language: Language,
}

impl View<'_> {
    pub fn say(&self, english: &'static str, french: &'static str) -> &'static str {
        self.language.say(english, french)
    }

    pub fn may(&self, least: Role) -> bool {
        self.session.actor.role >= least
    }

    pub fn page(&self, here: &str, title: &str, main: Markup) -> Markup {
        self.frame(here, "", &Content { title, main, ..Content::default() })
    }

    pub fn live_page(&self, here: &str, title: &str, main: Markup) -> Markup {
        let content = Content { title, main, is_live: true, ..Content::default() };
        self.frame(here, &format!("{here}?part=main"), &content)
    }

    pub fn form(&self, form: Form<'_>) -> Markup {
        if !self.may(form.least) {
            return html! {};
        }
        html! {
            form.act method="post" action={ "/act/" (form.call) } {
                input type="hidden" name=(FORM_KEY) value=(self.session.form_key);
                input type="hidden" name="back" value=(form.back);
                (form.fields)
                @if let Some((name, consequence)) = form.danger {
                    p.danger { (consequence) }
                    (confirmation_field(self.with(|view| view.label("console-type-to-confirm")), name, true))
                }
                button class=[form.danger.map(|_| "danger")] { (form.button) }
            }
        }
    }

    pub fn folded(&self, title: &str, form: Form<'_>) -> Markup {
        if !self.may(form.least) {
            return html! {};
        }
        html! { details { summary { (title) } (self.form(form)) } }
    }

    fn frame(&self, here: &str, source: &str, content: &Content<'_>) -> Markup {
        self.with(|view| gemel_console::frame(view, here, &html! {}, true, source, content))
    }

    fn with<T>(&self, render: impl FnOnce(gemel_console::html::View<'_>) -> T) -> T {
        render(gemel_console::html::View {
            console: &self.console.to_product(),
            session: self.session,
            language: self.language,
        })
    }
}

pub struct Form<'a> {
    pub call: &'a str,
    pub button: &'a str,
    pub back: &'a str,
    pub least: Role,
    pub danger: Option<(&'a str, &'a str)>,
    pub fields: Markup,
}

pub fn table(view: View<'_>, head: &[&str], rows: &[Vec<Markup>]) -> Markup {
    view.with(|view| gemel_console::html::table(view, head, rows))
}

pub fn localized(language: Language, sentence: &str) -> Markup {
    if language == Language::English || sentence.is_empty() {
        html! { (sentence) }
    } else {
        html! { span lang="en" { (sentence) } }
    }
}

pub fn suggested(name: &str, label: &str, list: &str, is_required: bool) -> Markup {
    html! {
        label {
            (label)
            input name=(name) list=(list) required[is_required] autocapitalize="none" spellcheck="false";
        }
    }
}

pub fn suggestions(list: &str, values: impl Iterator<Item = (String, String)>) -> Markup {
    html! { datalist id=(list) { @for (value, about) in values { option value=(value) { (about) } } } }
}

pub fn check(name: &str, label: &str) -> Markup {
    html! { label.check { input type="checkbox" name=(name) value="on"; (label) } }
}
