//! Elements shared by all pages: the layout with its menu, tables and forms.

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use maud::{DOCTYPE, Markup, PreEscaped, Render, html};

use super::Console;
use super::visitor::FORM_KEY;
use super::words::Language;
use gemel_cluster::state::user::Role;
use gemel_control::accounts::{Notice, Session};
use gemel_message::ToMessage;

/// The context in which a page is rendered.
#[derive(Clone, Copy)]
pub struct View<'a> {
    /// The console.
    pub console: &'a Console,
    /// The user's session.
    pub session: &'a Session,
    /// The user's language.
    pub language: Language,
}

/// A form that runs a management call.
pub struct Form<'a> {
    /// The name of the call.
    pub call: &'a str,
    /// The button's label.
    pub button: &'a str,
    /// The page to return to.
    pub back: &'a str,
    /// The minimum role.
    pub least: Role,
    /// For a destructive action: the name that must be typed to confirm, and a warning of the consequences.
    pub danger: Option<(&'a str, &'a str)>,
    /// Its fields.
    pub fields: Markup,
}

impl View<'_> {
    /// See [`Language::say`].
    pub fn say(&self, english: &'static str, french: &'static str) -> &'static str {
        self.language.say(english, french)
    }

    /// The label with this identifier, in the user's language.
    pub(crate) fn label(&self, id: &'static str) -> &'static str {
        self.language.label(id)
    }

    /// Whether the user has at least this role.
    pub fn may(&self, least: Role) -> bool {
        self.session.actor.role >= least
    }

    /// A page.
    pub fn page(&self, here: &str, title: &str, main: Markup) -> Markup {
        let notice = self.session.notice.as_ref().map(|notice| self.notice(notice));
        let titled = html! { h1 { (title) } (main) };
        self.frame(here, title, false, notice.as_ref(), &titled)
    }

    /// A page that refreshes itself.
    pub fn live_page(&self, here: &str, title: &str, main: Markup) -> Markup {
        let notice = self.session.notice.as_ref().map(|notice| self.notice(notice));
        let titled = html! { h1 { (title) } div #live { (main) } };
        self.frame(here, title, true, notice.as_ref(), &titled)
    }

    fn frame(
        &self,
        here: &str,
        title: &str,
        is_live: bool,
        notice: Option<&Markup>,
        main: &Markup,
    ) -> Markup {
        let words = self.language.words();
        html! {
            (DOCTYPE)
            html lang=(words.code) {
                (head(title, if is_live { AUTO_REFRESH } else { PreEscaped("") }))
                body {
                    a.skip href="#content" { (self.label("console-skip-to-content")) }
                    header { (self.menu(here)) (self.corner()) }
                    @if is_live { p #stale role="alert" hidden { (words.stale) " " time {} "." } }
                    @if let Some(notice) = notice { (notice) }
                    main #content tabindex="-1" { (main) }
                }
            }
        }
    }

    fn menu(&self, here: &str) -> Markup {
        let pages = [
            ("/", self.label("console-status"), Role::Viewer),
            ("/volumes", self.label("console-volumes"), Role::Viewer),
            ("/hosts", self.label("console-hosts"), Role::Viewer),
            ("/disks", self.label("console-disks"), Role::Viewer),
            ("/nodes", self.label("console-nodes"), Role::Viewer),
            ("/events", self.label("console-events"), Role::Viewer),
            ("/alerts", self.label("console-alerts"), Role::Viewer),
            ("/users", self.label("console-users"), Role::Administrator),
        ];
        html! {
            nav aria-label=(self.label("console-navigation")) {
                strong { "gemel" }
                @for (path, title, least) in pages {
                    @if self.may(least) {
                        a href=(path) aria-current=[(here == path).then_some("page")] { (title) }
                    }
                }
            }
        }
    }

    fn corner(&self) -> Markup {
        let (code, name) = self.language.other();
        html! {
            div.corner {
                a href={ "?lang=" (code) } lang=(code) { (name) }
                a href="/account" { (self.session.actor.name) }
                form method="post" action="/logout" {
                    input type="hidden" name=(FORM_KEY) value=(self.session.form_key);
                    button { (self.label("console-sign-out")) }
                }
            }
        }
    }

    fn notice(&self, notice: &Notice) -> Markup {
        let class = if notice.is_done { "notice good" } else { "notice bad" };
        html! { p class=(class) role=(if notice.is_done { "status" } else { "alert" }) { (PreEscaped(&notice.html)) } }
    }

    /// A form, or nothing if the user's role does not allow its action.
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
                    (confirmation_field(self.label("console-type-to-confirm"), name, true))
                }
                button class=[form.danger.map(|_| "danger")] { (form.button) }
            }
        }
    }

    /// A form in a collapsed section.
    pub fn folded(&self, title: &str, form: Form<'_>) -> Markup {
        if !self.may(form.least) {
            return html! {};
        }
        html! { details { summary { (title) } (self.form(form)) } }
    }
}

/// The `<head>` of a page; `own` is added to it.
pub fn head(title: &str, own: impl Render) -> Markup {
    html! {
        head {
            meta charset="utf-8";
            meta name="viewport" content="width=device-width, initial-scale=1";
            title { (title) " · gemel" }
            link rel="stylesheet" href="/style.css";
            // Without an icon, browsers request one repeatedly.
            link rel="icon" href="data:,";
            (own)
        }
    }
}

/// Makes a page refresh itself.
const AUTO_REFRESH: PreEscaped<&str> = PreEscaped(concat!(
    r#"<noscript><meta http-equiv="refresh" content="5"></noscript>"#,
    r#"<script src="/refresh.js" defer></script>"#
));

/// A field in which the user types a name to confirm. It is optional where only some changes need confirmation.
pub fn confirmation_field(label: &str, name: &str, is_required: bool) -> Markup {
    html! {
        label {
            (label) " " code { (name) }
            input name="confirm" required[is_required] autocomplete="off" autocapitalize="none" spellcheck="false";
        }
    }
}

/// A text field.
pub fn text(name: &str, label: &str, value: &str, is_required: bool) -> Markup {
    html! {
        label {
            (label)
            input name=(name) value=(value) required[is_required] autocapitalize="none" spellcheck="false" autocomplete="off";
        }
    }
}

/// A text field that offers the [`suggestions`] named `list`.
pub fn suggested(name: &str, label: &str, list: &str, is_required: bool) -> Markup {
    html! {
        label {
            (label)
            input name=(name) list=(list) required[is_required] autocapitalize="none" spellcheck="false";
        }
    }
}

/// The suggestions for a field: values with their descriptions.
pub fn suggestions(list: &str, values: impl Iterator<Item = (String, String)>) -> Markup {
    html! { datalist id=(list) { @for (value, about) in values { option value=(value) { (about) } } } }
}

/// A password field.
pub fn secret(name: &str, label: &str, is_required: bool, purpose: &str) -> Markup {
    html! { label { (label) input type="password" name=(name) required[is_required] autocomplete=(purpose); } }
}

/// A drop-down list.
pub fn choice(name: &str, label: &str, values: &[(&str, &str)], chosen: &str) -> Markup {
    html! {
        label {
            (label)
            select name=(name) {
                @for (value, shown) in values { option value=(value) selected[*value == chosen] { (shown) } }
            }
        }
    }
}

/// A checkbox.
pub fn check(name: &str, label: &str) -> Markup {
    html! { label.check { input type="checkbox" name=(name) value="on"; (label) } }
}

/// A hidden field.
pub fn hidden(name: &str, value: &str) -> Markup {
    html! { input type="hidden" name=(name) value=(value); }
}

/// A table, or "None" if it has no rows.
pub fn table(view: View<'_>, head: &[&str], rows: &[Vec<Markup>]) -> Markup {
    if rows.is_empty() {
        return html! { p { (view.language.words().none) } };
    }
    html! {
        div.wide tabindex="0" role="region" aria-label=(head.join(", ")) {
            table {
                thead { tr { @for cell in head { th scope="col" { (cell) } } } }
                tbody { @for row in rows { tr { @for cell in row { td { (cell) } } } } }
            }
        }
    }
}

/// A cell with text.
pub fn cell(text: impl AsRef<str>) -> Markup {
    html! { (text.as_ref()) }
}

/// The English text of a message, in the user's language if this process created the message. On a French page,
/// untranslated text is marked as English.
pub fn localized(language: Language, sentence: &str) -> Markup {
    language.render(&sentence.to_message())
}

/// A time, to the second.
pub fn time(unix_ms: u64) -> Markup {
    let text = gemel_rpc::time::show_seconds(unix_ms);
    html! { time datetime=(text) { (text.replace('T', " ").trim_end_matches('Z')) " UTC" } }
}

/// The date of a time.
pub fn day(unix_ms: u64) -> Markup {
    let text = gemel_rpc::time::show_seconds(unix_ms);
    let day = text.split('T').next().unwrap_or_default();
    html! { time datetime=(day) { (day) } }
}

/// The response when a page cannot be rendered.
pub fn failed(language: Language, status: &tonic::Status) -> Response {
    let text = language.translate(&gemel_rpc::error::message(status));
    (StatusCode::SERVICE_UNAVAILABLE, text).into_response()
}
