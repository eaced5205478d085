//! Basic HTML elements, for the console's pages and those of the setup.

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use maud::{Html, ToHtml, html};

use super::Console;
use super::assets::address;
use super::words::Language;
use gemel_cluster::state::user::Role;
use gemel_control::accounts::Session;

/// The context in which a page is rendered.
#[derive(Clone, Copy)]
pub struct View<'a> {
    pub console: &'a Console,
    /// The user's session.
    pub session: &'a Session,
    /// The user's language.
    pub language: Language,
}

impl View<'_> {
    /// The label with this identifier, in the user's language.
    pub fn label(&self, id: &'static str) -> &'static str {
        self.language.label(id)
    }

    /// Whether the user has at least this role.
    pub fn may(&self, least: Role) -> bool {
        self.session.actor.role >= least
    }
}

/// The `<head>` of a page; `own` is added to it.
pub fn head(title: &str, own: impl ToHtml) -> Html {
    html! {
        head {
            meta charset="utf-8";
            meta name="viewport" content="width=device-width, initial-scale=1";
            title { (title) " · gemel" }
            link rel="stylesheet" href=(address("/style.css"));
            link rel="icon" href=(ICON);
            (own)
        }
    }
}

const ICON: &str = "data:image/svg+xml,%3Csvg xmlns='http%3A%2F%2Fwww.w3.org/2000/svg' viewBox='0 0 24 24'%3E\
    %3Crect x='2' y='3' width='9' height='18' rx='3' fill='%233d8bf2'/%3E\
    %3Crect x='13' y='3' width='9' height='18' rx='3' fill='%2343c59e'/%3E%3C/svg%3E";

/// A field in which the user types a name to confirm.
pub fn confirmation_field(label: &str, name: &str) -> Html {
    html! {
        label {
            (label) " " code { (name) }
            input name="confirm" required autocomplete="off" autocapitalize="none" spellcheck="false";
        }
    }
}

/// A text field.
pub fn text(name: &str, label: &str, value: &str, is_required: bool) -> Html {
    html! {
        label {
            (label)
            input name=(name) value=(value) required[is_required] autocapitalize="none" spellcheck="false" autocomplete="off";
        }
    }
}

/// A password field.
pub fn secret(name: &str, label: &str, is_required: bool, purpose: &str) -> Html {
    html! { label { (label) input type="password" name=(name) required[is_required] autocomplete=(purpose); } }
}

/// A drop-down list.
pub fn choice(name: &str, label: &str, values: &[(&str, &str)], chosen: &str) -> Html {
    html! {
        label {
            (label)
            select name=(name) {
                @for (value, shown) in values { option value=(value) selected[*value == chosen] { (shown) } }
            }
        }
    }
}

/// A hidden field.
pub fn hidden(name: &str, value: &str) -> Html {
    html! { input type="hidden" name=(name) value=(value); }
}

/// A table, or "None" if it has no rows.
pub fn table(view: View<'_>, head: &[&str], rows: &[Vec<Html>]) -> Html {
    if rows.is_empty() {
        return html! { p.empty { (view.language.label("console-none")) } };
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
pub fn cell(text: impl AsRef<str>) -> Html {
    html! { (text.as_ref()) }
}

/// A time, to the second. The browser shows it in its own time zone if it runs scripts.
pub fn time(unix_ms: u64) -> Html {
    let text = gemel_rpc::time::show_seconds(unix_ms);
    html! { time datetime=(text) { (text.replace('T', " ").trim_end_matches('Z')) " UTC" } }
}

/// The date of a time.
pub fn day(unix_ms: u64) -> Html {
    let text = gemel_rpc::time::show_seconds(unix_ms);
    let day = text.split('T').next().unwrap_or_default();
    html! { time datetime=(day) { (day) } }
}

/// The response when a page cannot be rendered.
pub fn failed(language: Language, status: &tonic::Status) -> Response {
    let text = language.translate(&gemel_rpc::error::message(status));
    (StatusCode::SERVICE_UNAVAILABLE, text).into_response()
}
