//! A user of the console, for its tests. It trusts the certificates in one file, and keeps the session cookie.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustls::time_provider::DefaultTimeProvider;

use crate::http::Http;
pub use crate::http::Response;

/// An HTTPS client with a cookie jar of one cookie.
#[derive(Clone)]
pub struct Web {
    pub address: SocketAddr,
    http: Http,
    /// Extra headers for every request.
    pub headers: Vec<(String, String)>,
    pub cookie: Option<String>,
}

impl Web {
    /// A client for the console at `address` that trusts only this file, like `curl --cacert`.
    pub fn new(address: SocketAddr, trusted: &Path) -> Self {
        let http =
            Http::tls(address, trusted, Arc::new(DefaultTimeProvider), Duration::from_secs(20)).unwrap();
        Self { address, http, headers: Vec::new(), cookie: None }
    }

    /// A copy that authenticates with this API token.
    pub fn script(&self, token: &str) -> Self {
        let headers = vec![("Authorization".to_owned(), format!("Bearer {token}"))];
        Self { headers, cookie: None, ..self.clone() }
    }

    pub fn get(&mut self, path: &str) -> Response {
        self.ask("GET", path, None)
    }

    /// Posts a form.
    pub fn post(&mut self, path: &str, fields: &[(&str, &str)]) -> Response {
        let body = form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish();
        self.ask("POST", path, Some(("application/x-www-form-urlencoded", &body)))
    }

    /// Submits a form of `page`, with the CSRF token and the return address.
    pub fn act(&mut self, page: &str, call: &str, fields: &[(&str, &str)]) -> Response {
        let key = self.form_key(page);
        let fields = [&[("form_key", key.as_str()), ("back", page)][..], fields].concat();
        self.post(&format!("/act/{call}"), &fields)
    }

    /// The notice that `page` shows about the last action.
    pub fn notice(&mut self, page: &str) -> String {
        let body = self.get(page).body;
        let start = body.find("class=\"notice").unwrap_or_else(|| panic!("no notice in {body}"));
        let text = &body[start..];
        let text = &text[text.find('>').unwrap() + 1..];
        text[..text.find("</p>").unwrap()].replace("&amp;", "&")
    }

    pub fn form_key(&mut self, page: &str) -> String {
        let body = self.get(page).body;
        value_after(&body, "name=\"form_key\" value=\"")
    }

    /// Signs in, and asserts success.
    pub fn sign_in(&mut self, name: &str, password: &str) {
        let answer = self.post("/login", &[("name", name), ("password", password), ("next", "/")]);
        assert_eq!(answer.status, 303, "{answer:?}");
    }

    pub fn json(
        &mut self,
        method: &str,
        path: &str,
        body: Option<&serde_json::Value>,
    ) -> (u16, serde_json::Value) {
        let body = body.map(ToString::to_string);
        let answer = self.ask(method, path, body.as_deref().map(|body| ("application/json", body)));
        let value = serde_json::from_str(&answer.body).unwrap_or_else(|_| panic!("no JSON: {answer:?}"));
        (answer.status, value)
    }

    pub fn ask(&mut self, method: &str, path: &str, body: Option<(&str, &str)>) -> Response {
        // Tests restart nodes and replace certificates between requests.
        let mut headers = vec![("Connection", "close")];
        headers.extend(self.headers.iter().map(|(name, value)| (name.as_str(), value.as_str())));
        headers.extend(self.cookie.as_deref().map(|cookie| ("Cookie", cookie)));
        headers.extend(body.map(|(kind, _)| ("Content-Type", kind)));
        let response = self.http.send(method, path, &headers, body.unwrap_or_default().1.to_owned());
        let response = response.unwrap_or_else(|error| panic!("{method} {path}: {error}"));
        let cookies =
            response.head.lines().filter_map(|line| line.strip_prefix("set-cookie: ")?.split(';').next());
        for cookie in cookies.filter(|cookie| cookie.to_ascii_lowercase().starts_with("__host-gemel=")) {
            self.cookie = Some(cookie.to_owned());
        }
        response
    }
}

/// The text in a page up to the next quotation mark.
pub fn value_after(body: &str, before: &str) -> String {
    let start = body.find(before).unwrap_or_else(|| panic!("no {before} in {body}")) + before.len();
    body[start..].split('"').next().unwrap().to_owned()
}
