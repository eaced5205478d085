//! The client of a request (address, session and language), and the checks that run before any handler.

use axum::extract::{ConnectInfo, FromRequestParts, Request, State};
use axum::http::request::Parts;
use axum::http::uri::Authority;
use axum::http::{HeaderMap, Method, StatusCode, Version, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Redirect, Response};
use cookie::time::Duration;
use cookie::{Cookie, SameSite};

use super::Console;
use super::listener::Peer;
use super::words::Language;
use gemel_admission::Slot;
use gemel_control::accounts::Session;
use gemel_control::accounts::key::is_same_text;
use gemel_node::config::OpenMetrics;

/// The client of a request.
pub struct Visitor {
    pub peer: Peer,
    /// The session, if the user has signed in.
    pub session: Option<Session>,
    /// The user's language.
    pub language: Language,
}

/// A user who has signed in.
pub struct SignedInUser {
    pub session: Session,
    pub language: Language,
}

impl FromRequestParts<Console> for Visitor {
    type Rejection = Response;

    async fn from_request_parts(parts: &mut Parts, console: &Console) -> Result<Self, Response> {
        let ConnectInfo(peer) = ConnectInfo::<Peer>::from_request_parts(parts, console)
            .await
            .map_err(IntoResponse::into_response)?;
        let key = cookie(&parts.headers, session_cookie(console.is_tls()));
        let (path, query) = (parts.uri.path(), parts.uri.query().unwrap_or_default());
        let is_visit = !is_refresh(query) && !path.starts_with("/api/") && !OPEN.contains(&path);
        let session = key.and_then(|key| console.accounts.session(key, is_visit));
        if let (Some(_), Some(slot)) = (&session, parts.extensions.get::<Slot>()) {
            slot.release();
        }
        Ok(Self { peer, session, language: language_of(&parts.headers, query) })
    }
}

impl FromRequestParts<Console> for SignedInUser {
    type Rejection = Response;

    async fn from_request_parts(parts: &mut Parts, console: &Console) -> Result<Self, Response> {
        let Visitor { session, language, .. } = Visitor::from_request_parts(parts, console).await?;
        if let Some(session) = session {
            return Ok(Self { session, language });
        }
        let query = parts.uri.query().unwrap_or_default();
        // The refresh script fetches a part of an open page, so a redirect would be of no use.
        if is_refresh(query) || parts.method != Method::GET {
            return Err((StatusCode::UNAUTHORIZED, "the session has expired: sign in again").into_response());
        }
        let next = parts.uri.path_and_query().map_or("/", |path| path.as_str());
        let next: String = form_urlencoded::byte_serialize(next.as_bytes()).collect();
        Err(Redirect::to(&format!("/login?next={next}")).into_response())
    }
}

/// Whether the refresh script asks for a part of an open page. The links of the diagram name other parts, those of the site.
fn is_refresh(query: &str) -> bool {
    query.split('&').any(|pair| ["part=main", "part=nodes", "part=all"].contains(&pair))
}

/// Rejects cross-site requests, and unencrypted requests where TLS is required.
pub async fn guard(State(console): State<Console>, request: Request, next: Next) -> Response {
    let peer = request.extensions().get::<ConnectInfo<Peer>>().map(|ConnectInfo(peer)| *peer);
    let Some(peer) = peer else { return StatusCode::INTERNAL_SERVER_ERROR.into_response() };
    let is_open = OPEN.contains(&request.uri().path())
        && console.may_read_openly(peer, request.version(), request.headers());
    if console.is_tls() && !peer.is_tls && !is_open {
        return to_tls(&request);
    }
    if !request.method().is_safe() && is_cross_site(request.headers()) {
        return (StatusCode::FORBIDDEN, "cross-site request rejected").into_response();
    }
    answer(request, next).await
}

/// Runs an accepted request. A language chosen in its query is saved in a cookie.
pub async fn answer(request: Request, next: Next) -> Response {
    let query = request.uri().query().unwrap_or_default();
    let chosen =
        ["fr", "en"].into_iter().find(|code| query.split('&').any(|part| part == format!("lang={code}")));
    let mut response = super::with_security_headers(next.run(request).await);
    if let Some(code) = chosen {
        // The cookie is ASCII, so it always parses.
        language_cookie(code)
            .parse()
            .map(|cookie| response.headers_mut().append(header::SET_COOKIE, cookie))
            .ok();
    }
    response
}

/// A cookie that keeps a language for a year.
pub(crate) fn language_cookie(code: &str) -> String {
    let cookie = Cookie::build((LANGUAGE_COOKIE, code)).path("/").same_site(SameSite::Lax);
    cookie.max_age(Duration::days(365)).to_string()
}

/// The user's language: from the query, else from the cookie, else from `Accept-Language`.
pub fn language_of(headers: &HeaderMap, query: &str) -> Language {
    let accepted = headers.get(header::ACCEPT_LANGUAGE).and_then(|value| value.to_str().ok());
    let asked = Fields::parse(query.as_bytes());
    let named = asked.all("lang").next().or_else(|| cookie(headers, LANGUAGE_COOKIE));
    Language::of(named, accepted.unwrap_or(""))
}

impl Console {
    /// Whether this client may read metrics without signing in.
    pub(crate) fn may_read_openly(&self, peer: Peer, version: Version, headers: &HeaderMap) -> bool {
        match self.open_metrics {
            OpenMetrics::Everyone => true,
            // A proxy may be invisible. It has to use TLS if the console does, and a console without TLS is behind one.
            OpenMetrics::Local if peer.is_tls || !self.is_tls() => false,
            OpenMetrics::Local => {
                peer.address.ip().to_canonical().is_loopback() && !is_proxied(version, headers)
            }
            OpenMetrics::Nobody => false,
        }
    }
}

/// Whether a request shows that a proxy has passed it on. One that adds no header, as nginx by default, speaks HTTP/1.0.
fn is_proxied(version: Version, headers: &HeaderMap) -> bool {
    let host = headers.get(header::HOST).and_then(|host| host.to_str().ok()?.parse::<Authority>().ok());
    let is_of_proxy =
        |name: &str| name.starts_with("x-forwarded-") || ["forwarded", "via", "x-real-ip"].contains(&name);
    version < Version::HTTP_11
        || headers.keys().any(|name| is_of_proxy(name.as_str()))
        || !host.is_some_and(|host| gemel_service::is_loopback_host(host.host()))
}

/// Paths that `console.open_metrics` can open to clients that have not signed in.
const OPEN: [&str; 2] = ["/metrics", "/health"];

fn to_tls(request: &Request) -> Response {
    let host = request.headers().get(header::HOST).and_then(|host| host.to_str().ok());
    let is_host =
        |host: &&str| host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".:-[]".contains(&byte));
    let path = request.uri().path_and_query().map_or("/", |path| path.as_str());
    match host.filter(is_host) {
        Some(host) if request.method().is_safe() => {
            Redirect::permanent(&format!("https://{host}{path}")).into_response()
        }
        _ => (StatusCode::FORBIDDEN, "HTTPS is required").into_response(),
    }
}

/// Whether the browser marks the request as cross-site (Fetch Metadata; RFC 6454 section 7).
pub fn is_cross_site(headers: &HeaderMap) -> bool {
    let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    match (text("sec-fetch-site"), text("origin"), text("host")) {
        (Some(site), ..) => !["same-origin", "none"].contains(&site),
        (None, Some(origin), Some(host)) => {
            origin.split_once("://").is_none_or(|(_, from)| !from.eq_ignore_ascii_case(host))
        }
        (None, Some(_), None) => true,
        (None, None, _) => false,
    }
}

/// The fields of a form or a query, including a form's CSRF token.
#[derive(Clone, Debug, Default)]
pub struct Fields(Vec<(String, String)>);

impl Fields {
    /// Parses a body or a query.
    pub fn parse(text: &[u8]) -> Self {
        Self(form_urlencoded::parse(text).into_owned().collect())
    }

    /// A field; empty when there is none.
    pub fn get(&self, name: &str) -> &str {
        self.all(name).next().unwrap_or_default()
    }

    /// All fields of a name.
    pub fn all<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a str> {
        self.0.iter().filter(move |(field, _)| field == name).map(|(_, value)| value.as_str())
    }

    /// Whether the form has this session's CSRF token.
    pub(crate) fn is_of(&self, session: &Session) -> bool {
        is_same_text(self.get(FORM_KEY), &session.form_key)
    }

    /// The fields that belong to the management request.
    pub fn request(&self) -> impl Iterator<Item = (&str, &str)> {
        let fields = self.0.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        fields.filter(|(name, _)| ![FORM_KEY, FORM_ID, EACH, EACH_FIELD, "back", "confirm"].contains(name))
    }
}

/// The name of the field with the CSRF token.
pub const FORM_KEY: &str = "form_key";
/// The field that identifies a dialog on its page.
pub(crate) const FORM_ID: &str = "form_id";
/// The field of a bulk action that lists the volumes, separated by commas.
pub(crate) const EACH: &str = "each";
/// The field of a bulk action that names the request field for each volume.
pub(crate) const EACH_FIELD: &str = "each_field";
/// The cookie with the language that was chosen.
const LANGUAGE_COOKIE: &str = "gemel-lang";

/// The name of the session cookie. With TLS, its prefix keeps other hosts from setting it (RFC 6265bis section 4.1.3.2).
pub(crate) fn session_cookie(is_tls: bool) -> &'static str {
    if is_tls { "__Host-gemel" } else { "gemel-session" }
}

/// The value of a request's cookie.
pub fn cookie<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    let texts = headers.get_all(header::COOKIE).iter().filter_map(|value| value.to_str().ok());
    let mut cookies = texts.flat_map(Cookie::split_parse).flatten();
    cookies.find(|cookie| cookie.name() == name)?.value_raw()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        pairs.iter().for_each(|(name, value)| {
            headers.append(*name, value.parse().unwrap());
        });
        headers
    }

    #[test]
    fn cross_site_requests_are_detected() {
        let host = ("host", "node-a:3262");
        for own in [
            &[host][..],
            &[host, ("origin", "https://node-a:3262")],
            &[host, ("sec-fetch-site", "same-origin"), ("origin", "null")],
        ] {
            assert!(!is_cross_site(&headers(own)), "{own:?}");
        }
        for foreign in [
            &[host, ("origin", "https://evil.example")][..],
            &[host, ("origin", "null")],
            &[host, ("origin", "https://node-a:9")],
            &[host, ("sec-fetch-site", "cross-site")],
            &[host, ("sec-fetch-site", "same-site"), ("origin", "https://node-a:3262")],
        ] {
            assert!(is_cross_site(&headers(foreign)), "{foreign:?}");
        }
    }

    #[test]
    fn cookies_and_fields_are_found() {
        let sent = headers(&[("cookie", "a=1; __Host-gemel=key"), ("cookie", "gemel-lang=fr")]);
        assert_eq!(cookie(&sent, session_cookie(true)), Some("key"));
        assert_eq!(cookie(&sent, LANGUAGE_COOKIE), Some("fr"));
        assert_eq!(cookie(&sent, "b"), None);
        assert_eq!(language_cookie("fr"), "gemel-lang=fr; SameSite=Lax; Path=/; Max-Age=31536000");
        let fields = Fields::parse(b"name=a%20b&form_key=k&back=%2F&size_bytes=1G");
        assert_eq!((fields.get("name"), fields.get("none")), ("a b", ""));
        assert_eq!(fields.request().collect::<Vec<_>>(), [("name", "a b"), ("size_bytes", "1G")]);
    }

    #[test]
    fn a_request_through_a_proxy_is_not_local() {
        let is_local = |version, all: &[(&'static str, &str)]| {
            let headers = all
                .iter()
                .map(|(name, value)| (header::HeaderName::from_static(name), value.parse().unwrap()));
            !is_proxied(version, &headers.collect())
        };
        let own = ("host", "127.0.0.1:3262");
        assert!(is_local(Version::HTTP_11, &[own]) && is_local(Version::HTTP_11, &[("host", "localhost")]));
        assert!(
            !is_local(Version::HTTP_10, &[own]) && !is_local(Version::HTTP_11, &[("host", "san.example")])
        );
        for name in ["forwarded", "via", "x-forwarded-for", "x-real-ip"] {
            assert!(!is_local(Version::HTTP_11, &[own, (name, "192.0.2.9")]), "{name}");
        }
    }
}
