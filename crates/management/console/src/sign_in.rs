//! Signing in and out, and setting a password through an invitation link.

use axum::body::Bytes;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Redirect, Response};
use cookie::{Cookie, SameSite};
use maud::{DOCTYPE, Html, html};

use super::Console;
use super::generated_certificate::AUTHORITY_NAME;
use super::html::{head, hidden, secret};
use super::visitor::{Fields, SignedInUser, Visitor, language_cookie, session_cookie};
use super::widgets::logo;
use super::words::Language;
use gemel_control::accounts::{MAX_SESSION_AGE, SignInError};
use gemel_message::ToMessage;
use gemel_node::ldap::DirectoryError;

/// `GET /login`
pub async fn ask(State(console): State<Console>, visitor: Visitor, uri: axum::http::Uri) -> Response {
    let query = uri.query().unwrap_or_default();
    let next = form_urlencoded::parse(query.as_bytes()).find(|(name, _)| name == "next");
    let next = next.map_or_else(|| "/".to_owned(), |(_, next)| next.into_owned());
    login_page(&console, visitor.language, &next, None).into_response()
}

/// `POST /login`
pub async fn sign_in(State(console): State<Console>, visitor: Visitor, body: Bytes) -> Response {
    let fields = Fields::parse(&body);
    let from = visitor.peer.address.ip();
    let next = fields.get("next");
    match console.accounts.sign_in(fields.get("name"), fields.get("password"), fields.get("code"), from).await
    {
        Ok(key) => start_session(&console, &key, visitor.language, next),
        Err(error) => {
            let page = login_page(&console, visitor.language, next, Some(&error));
            refused(&error, page)
        }
    }
}

/// `POST /logout`
pub(crate) async fn sign_out(
    State(console): State<Console>,
    SignedInUser { session, .. }: SignedInUser,
    body: Bytes,
) -> Response {
    if !Fields::parse(&body).is_of(&session) {
        return StatusCode::FORBIDDEN.into_response();
    }
    console.accounts.sign_out(&session);
    ([(header::SET_COOKIE, session_cookie_text(console.is_tls(), "", 0))], Redirect::to("/login"))
        .into_response()
}

/// `GET /welcome`
pub(crate) async fn ask_for_password(visitor: Visitor, uri: axum::http::Uri) -> Response {
    let fields = Fields::parse(&Bytes::copy_from_slice(uri.query().unwrap_or_default().as_bytes()));
    welcome_page(visitor.language, fields.get("user"), fields.get("key"), None).into_response()
}

/// `POST /welcome`
pub async fn accept(State(console): State<Console>, visitor: Visitor, body: Bytes) -> Response {
    let fields = Fields::parse(&body);
    let (user, key, password) = (fields.get("user"), fields.get("key"), fields.get("password"));
    let from = visitor.peer.address.ip();
    let accepted = if password == fields.get("again") {
        console.accounts.accept(user, key, password, from).await
    } else {
        Err(SignInError::Different)
    };
    match accepted {
        Ok(key) => start_session(&console, &key, visitor.language, "/"),
        Err(error) => refused(&error, welcome_page(visitor.language, user, key, Some(&error))),
    }
}

fn refused(error: &SignInError, page: Html) -> Response {
    match error {
        SignInError::TooMany(wait) => {
            let wait = wait.as_secs().max(1).to_string();
            (StatusCode::TOO_MANY_REQUESTS, [(header::RETRY_AFTER, wait)], page).into_response()
        }
        SignInError::Directory(DirectoryError::Trouble(_)) => {
            (StatusCode::SERVICE_UNAVAILABLE, page).into_response()
        }
        SignInError::Wrong
        | SignInError::Different
        | SignInError::Refused(_)
        | SignInError::Directory(..) => (StatusCode::FORBIDDEN, page).into_response(),
    }
}

/// Sets the session cookie and redirects to the requested page.
fn start_session(console: &Console, key: &str, language: Language, next: &str) -> Response {
    let next = super::actions::own_page(next);
    let session = session_cookie_text(console.is_tls(), key, MAX_SESSION_AGE.as_secs());
    let language = language_cookie(language.code());
    let cookies =
        axum::response::AppendHeaders([(header::SET_COOKIE, session), (header::SET_COOKIE, language)]);
    (cookies, Redirect::to(next)).into_response()
}

fn session_cookie_text(is_tls: bool, key: &str, seconds: u64) -> String {
    let max_age = cookie::time::Duration::seconds(i64::try_from(seconds).unwrap_or(i64::MAX));
    let cookie = Cookie::build((session_cookie(is_tls), key)).path("/").max_age(max_age);
    cookie.http_only(true).same_site(SameSite::Lax).secure(is_tls).to_string()
}

fn login_page(console: &Console, language: Language, next: &str, error: Option<&SignInError>) -> Html {
    let main = html! {
        form.act method="post" action="/login" {
            (hidden("next", next))
            label {
                (language.label("console-user-name"))
                input name="name" required autofocus autocomplete="username" autocapitalize="none" spellcheck="false";
            }
            (secret("password", language.label("console-password"), true, "current-password"))
            label {
                (language.label("console-sign-in-code"))
                input name="code" inputmode="numeric" autocomplete="one-time-code";
            }
            button { (language.label("console-sign-in")) }
        }
        @if !console.accounts.is_anybody() {
            p { (language.label("console-no-users")) }
            pre { "gemel user add NAME --role administrator --link" }
        }
        @if console.authority_pem().is_some() {
            p {
                (language.label("console-import-ca"))
                " " a href={ "/" (AUTHORITY_NAME) } { (AUTHORITY_NAME) }
            }
        }
    };
    signed_out_page(language, language.label("console-sign-in-title"), error, &main, "/login")
}

fn welcome_page(language: Language, user: &str, key: &str, error: Option<&SignInError>) -> Html {
    let main = html! {
        p { (language.label("console-choose-password")) }
        form.act method="post" action="/welcome" {
            (hidden("key", key))
            label {
                (language.label("console-user-name"))
                input name="user" value=(user) readonly autocomplete="username";
            }
            (secret("password", language.label("console-password"), true, "new-password"))
            (secret("again", language.label("console-confirm-password"), true, "new-password"))
            button { (language.label("console-continue")) }
        }
    };
    signed_out_page(language, language.label("console-welcome"), error, &main, "")
}

/// A page for a user who has not signed in.
fn signed_out_page(
    language: Language,
    title: &str,
    error: Option<&SignInError>,
    main: &Html,
    here: &str,
) -> Html {
    let (code, name) = language.other();
    html! {
        (DOCTYPE)
        html lang=(language.code()) {
            (head(title, ""))
            body.outside {
                header {
                    (logo())
                    @if !here.is_empty() { a href={ (here) "?lang=" (code) } lang=(code) { (name) } }
                }
                main #content {
                    h1 { (title) }
                    @if let Some(error) = error {
                        p.notice.bad role="alert" { (language.render(&error.to_message())) }
                    }
                    (main)
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_session_cookie_is_secure_with_tls_and_hidden_from_scripts() {
        let with_tls = "__Host-gemel=key; HttpOnly; SameSite=Lax; Secure; Path=/; Max-Age=60";
        assert_eq!(session_cookie_text(true, "key", 60), with_tls);
        let removed = "gemel-session=; HttpOnly; SameSite=Lax; Path=/; Max-Age=0";
        assert_eq!(session_cookie_text(false, "", 0), removed);
    }
}
