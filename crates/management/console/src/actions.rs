//! Form submission: runs the call that a form names, with the form's fields as the request. This module checks only the
//! CSRF token and the confirmation of destructive actions.

use std::collections::BTreeMap;

use axum::body::Bytes;
use axum::extract::{FromRequest, Path};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Html, html};
use serde_json::{Map, Value};
use tonic::{Request, Status};

use super::visitor::{EACH, EACH_FIELD, FORM_ID, Fields, SignedInUser};
use super::words::Language;
use super::{Console, confirmation, present, success};
use gemel_api::calls::Calls;
use gemel_api::calls::JsonAnswer;
use gemel_control::accounts::{Notice, RefusedForm, Session};
use gemel_message::{Message, ToMessage, message};
use gemel_rpc::intent::Intent;
use gemel_rpc::management::TestAlertsRequest;
use gemel_rpc::management::management_server::Management;
use gemel_rpc::schema::{self, Call, ReadError};

/// The field with which a plan accepts its losses.
pub(crate) const ACCEPT_LOSS: &str = "accept_loss";
/// The field with the labels that a form had when it was rendered.
pub(crate) const SHOWN_LABELS: &str = "shown_labels";
/// The number of results that the notice of a bulk action lists.
const LISTED_RESULTS: usize = 8;
/// The last parts of the names of fields that are never kept.
const SECRETS: [&str; 8] =
    ["password", "secret", "chap_secret", "mutual_secret", "token", "present", "again", "code"];

/// A form with a valid CSRF token.
pub struct Submission {
    pub console: Console,
    pub session: Session,
    pub language: Language,
    pub fields: Fields,
}

/// Why a form was refused.
pub struct Refusal {
    pub message: Message,
    /// The field at fault, where that is certain.
    field: Option<String>,
}

impl Refusal {
    pub fn at(field: &str, message: Message) -> Self {
        Self { message, field: Some(field.to_owned()) }
    }
}

impl From<Status> for Refusal {
    fn from(status: Status) -> Self {
        Self { message: gemel_rpc::error::message(&status), field: None }
    }
}

impl From<ReadError> for Refusal {
    fn from(error: ReadError) -> Self {
        match &error {
            ReadError::Value { field, reason } => {
                Self::at(&field.replace("add_bytes", "size_bytes"), reason.to_message())
            }
            ReadError::Unknown(_) => Self { message: error.to_message(), field: None },
        }
    }
}

/// `POST /act/CALL`
pub async fn act(Path(call): Path<String>, form: Submission) -> Response {
    let Some(call) = schema::call(&call).filter(|_| Calls::has(&call)) else {
        return StatusCode::NOT_FOUND.into_response();
    };
    let done =
        if form.fields.get(EACH).is_empty() { form.run_one(call).await } else { form.run_each(call).await };
    done.unwrap_or_else(|refusal| form.refuse(&refusal))
}

impl FromRequest<Console> for Submission {
    type Rejection = Response;

    async fn from_request(request: axum::extract::Request, console: &Console) -> Result<Self, Response> {
        let (user, body) = <(SignedInUser, Bytes)>::from_request(request, console).await?;
        Self::new(console, user, &body).map_err(|expired| *expired)
    }
}

impl Submission {
    /// # Errors
    /// The response, if the form belongs to another session.
    pub fn new(console: &Console, user: SignedInUser, body: &[u8]) -> Result<Self, Box<Response>> {
        let (SignedInUser { session, language }, fields) = (user, Fields::parse(body));
        if !fields.is_of(&session) {
            return Err(Box::new(
                (StatusCode::FORBIDDEN, language.label("console-form-expired")).into_response(),
            ));
        }
        Ok(Self { console: console.clone(), session, language, fields })
    }

    /// Runs a call as the user.
    pub async fn call(&self, call: &str, request: Value) -> Result<JsonAnswer, Refusal> {
        Ok(self.call_with(Intent::default(), call, request).await?)
    }

    pub async fn call_with(&self, intent: Intent, call: &str, request: Value) -> Result<JsonAnswer, Status> {
        self.console.calls.call_with(intent, self.session.actor.clone(), call, request).await
    }

    /// Leads to `page`, which shows `notice`.
    pub fn finish(&self, is_done: bool, notice: Html, page: &str) -> Response {
        self.console.accounts.say(&self.session, Notice { is_done, html: notice.into_string() });
        Redirect::to(page).into_response()
    }

    /// Leads to the page that the form names for success, which shows `notice`.
    pub fn done(&self, notice: Html) -> Response {
        self.finish(true, notice, back(self.fields.get("back"), true))
    }

    /// Leads back to the form, which shows what was typed and the reason.
    pub fn refuse(&self, refusal: &Refusal) -> Response {
        let typed: Vec<_> = self.fields.request().collect();
        let field = refusal.field.as_deref().or_else(|| field_at_fault(&refusal.message, &typed));
        let values = typed.iter().filter(|(name, _)| !is_secret(name));
        let form = RefusedForm {
            id: self.fields.get(FORM_ID).to_owned(),
            field: field.unwrap_or_default().to_owned(),
            values: values.map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect(),
        };
        let reason = Notice { is_done: false, html: self.language.render(&refusal.message).into_string() };
        self.console.accounts.refuse(&self.session, reason, form);
        Redirect::to(back(self.fields.get("back"), false)).into_response()
    }

    async fn run_one(&self, call: &Call) -> Result<Response, Refusal> {
        let request = self.request(call)?;
        let Some(accepts_loss) = super::plan_page::accepts_loss(self, call, &request).await else {
            // The browser sends the form there again.
            return Ok(Redirect::temporary(&super::plan_page::path(call.name, "")).into_response());
        };
        if let Some(name) = confirmation::missing(
            &self.console,
            (call.name, accepts_loss),
            &request,
            self.fields.get("confirm"),
        )
        .await
        {
            return Err(Refusal::at("confirm", message!("console-confirmation-required", name)));
        }
        let page = back(self.fields.get("back"), true);
        if call.name == "test_alerts" {
            let (is_delivered, results) = self.test_alerts().await?;
            return Ok(self.finish(is_delivered, results, page));
        }
        let request = Value::Object(request);
        let answer =
            self.call_with(Intent { accepts_loss, ..Intent::default() }, call.name, request.clone()).await?;
        let notice = success::notice(call.name, &request, &answer, self.language);
        let page = success::page(call.name, &request, &answer.value).unwrap_or_else(|| page.to_owned());
        Ok(self.finish(true, notice, &page))
    }

    /// Runs a bulk action for each volume, whether or not it fails for others. The user confirms by typing their number.
    async fn run_each(&self, call: &Call) -> Result<Response, Refusal> {
        let (entry, common) = match call.name {
            "allow_access" => (Some(present::entry(self)?), Map::new()),
            _ => (None, self.read(call)?),
        };
        let request_for = |name: &str| {
            let mut request = common.clone();
            request.insert(self.fields.get(EACH_FIELD).to_owned(), name.into());
            request
        };
        let names: Vec<_> = schema::list(self.fields.get(EACH)).collect();
        if self.fields.get("confirm").trim() != names.len().to_string() {
            for name in &names {
                if confirmation::missing(&self.console, (call.name, false), &request_for(name), "")
                    .await
                    .is_some()
                {
                    return Err(Refusal::at(
                        "confirm",
                        message!("console-confirmation-required", name = names.len()),
                    ));
                }
            }
        }
        let (mut done, mut failed) = (Vec::new(), Vec::new());
        for name in &names {
            let notice = match &entry {
                Some(entry) => present::allow(self, name, entry.clone()).await.map(|(_, notice)| notice),
                None => {
                    let request = Value::Object(request_for(name));
                    let answer = self.call(call.name, request.clone()).await;
                    answer.map(|answer| success::notice(call.name, &request, &answer, self.language))
                }
            };
            match notice {
                Ok(notice) => done.push(notice),
                Err(refusal) => failed.push((name, refusal)),
            }
        }
        let is_one_reason = failed.windows(2).all(|pair| pair[0].1.message == pair[1].1.message);
        if let (true, Some((_, refusal))) = (done.is_empty() && is_one_reason, failed.first()) {
            return Ok(self.refuse(refusal));
        }
        let colon = self.language.say(": ", " : ");
        let errors = failed
            .iter()
            .map(|(name, refusal)| html! { (name) (colon) (self.language.render(&refusal.message)) });
        let more = names.len().saturating_sub(LISTED_RESULTS);
        let notice = html! {
            strong { (self.language.render(&message!("console-bulk-result", done = done.len(), total = names.len()))) }
            @for line in errors.chain(done).take(LISTED_RESULTS) { br; (line) }
            @if more > 0 { br; (self.language.render(&message!("console-and-more", count = more))) }
        };
        Ok(self.finish(failed.is_empty(), notice, back(self.fields.get("back"), true)))
    }

    /// The request that the form stands for.
    pub fn request(&self, call: &Call) -> Result<Map<String, Value>, Refusal> {
        let mut request = self.read(call)?;
        let has_field = |name: &str| self.fields.all(name).next().is_some();
        match call.name {
            "set_volume" if has_field("description") => {
                request.entry("description").or_insert_with(|| "".into());
                let changed = changed_labels(self.fields.get(SHOWN_LABELS), self.fields.get("labels"));
                request.insert("labels".to_owned(), changed.into());
            }
            // The form still shows the interval of the replication that it turns off.
            "set_policy" if has_field("existing") && self.fields.get("remote") == "none" => {
                request.remove("replication_every_seconds");
            }
            // An empty field stands for the default, whereas a request without it keeps the objective.
            "set_replication" if has_field("objective_seconds") => {
                if let Some(every_seconds) = request.get("every_seconds").and_then(Value::as_u64) {
                    request.entry("objective_seconds").or_insert(every_seconds.saturating_mul(2).into());
                }
            }
            _ => {}
        }
        Ok(request)
    }

    pub(crate) fn read(&self, call: &Call) -> Result<Map<String, Value>, ReadError> {
        let fields = self
            .fields
            .request()
            .filter(|(name, _)| ![ACCEPT_LOSS, SHOWN_LABELS].contains(name))
            .map(|(name, value)| match value.trim().strip_prefix('+') {
                Some(growth) if call.name == "resize_volume" && name == "size_bytes" => ("add_bytes", growth),
                _ => (name, value),
            });
        let fields =
            Vec::from_iter(fields.map(|(name, value)| (name, super::dialog::with_zone(name, value))));
        schema::read(call.request, fields.iter().map(|(name, value)| (*name, value.as_str())))
    }

    /// Whether all test alerts were delivered, and the result for each recipient. The call is made directly, because
    /// the JSON response omits the identifiers that are needed to translate the errors.
    async fn test_alerts(&self) -> Result<(bool, Html), Refusal> {
        let language = self.language;
        let mut request = Request::new(TestAlertsRequest { name: self.fields.get("name").to_owned() });
        request.extensions_mut().insert(self.session.actor.clone());
        let tests = Management::test_alerts(&*self.console.calls, request).await?.into_inner().tests;
        let results = html! {
            @for (index, test) in tests.iter().enumerate() {
                @if index > 0 { (language.say("; ", " ; ")) }
                (test.name) (language.say(": ", " : "))
                @if test.error.is_empty() { (language.label("console-delivered")) }
                @else { (language.render_field(&test.error, &test.error_text)) }
            }
        };
        Ok((tests.iter().all(|test| test.error.is_empty()), results))
    }
}

/// The labels that the user has edited, with an empty value for a removed one. The others may have changed since they were shown.
fn changed_labels(shown: &str, typed: &str) -> Map<String, Value> {
    let [shown, typed] = [shown, typed].map(|text| BTreeMap::from_iter(schema::pairs(text)));
    let removed = shown.keys().filter(|key| !typed.contains_key(*key)).map(|key| (*key, ""));
    let edited = typed.iter().filter(|(key, value)| shown.get(*key) != Some(*value));
    let changed = edited.map(|(key, value)| (*key, *value)).chain(removed);
    changed.map(|(key, value)| (key.to_owned(), Value::from(value))).collect()
}

/// Whether a field's value must not be kept, or written into a page.
pub fn is_secret(name: &str) -> bool {
    SECRETS.contains(&name.rsplit('.').next().unwrap_or(name))
}

/// The field that an error of the management service is about: the one whose value it quotes, or else the one whose
/// name occurs in its identifier (`size_bytes` for `volume-size-too-small`). A form's visible fields come last.
fn field_at_fault<'a>(error: &Message, fields: &[(&'a str, &str)]) -> Option<&'a str> {
    fn quotes(error: &Message, value: &str) -> bool {
        error.arguments().iter().any(|(_, argument)| argument.as_str() == value || quotes(argument, value))
    }
    fn names(error: &Message, word: &str) -> bool {
        error.id().split('-').any(|part| part == word)
            || error.arguments().iter().any(|(_, inner)| names(inner, word))
    }
    let first_word =
        |name: &'a str| name.rsplit('.').next().and_then(|name| name.split('_').next()).unwrap_or(name);
    let quoted =
        fields.iter().rev().find(|(_, value)| !value.trim().is_empty() && quotes(error, value.trim()));
    let named = || fields.iter().rev().find(|(name, _)| names(error, first_word(name)));
    quoted.or_else(named).map(|(name, _)| *name)
}

/// The page to return to, always within this console. `PAGE#OTHER` means `OTHER` on success, for when `PAGE` is deleted.
pub fn back(wanted: &str, is_done: bool) -> &str {
    let (page, after) = wanted.split_once('#').unwrap_or((wanted, ""));
    own_page(if is_done && after.starts_with('/') { after } else { page })
}

/// `page` if it is a path of this console, so that no link or form can redirect a user to another site. Otherwise the start page.
pub(crate) fn own_page(page: &str) -> &str {
    let is_own =
        page.starts_with('/') && !page.starts_with("//") && page.bytes().all(|byte| byte.is_ascii_graphic());
    if is_own && !page.contains('\\') { page } else { "/" }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_is_shown_at_the_field_that_it_is_about() {
        let error = |id: &str, argument: &str| {
            Message::from_parts(
                String::new(),
                id.to_owned(),
                vec![("name".to_owned(), Message::plain(argument))],
            )
        };
        let fields =
            [("name", " data "), ("size_bytes", "1k"), ("incoming.secret", "short"), ("description", "")];
        assert_eq!(field_at_fault(&error("volume-exists", "data"), &fields), Some("name"));
        assert_eq!(field_at_fault(&error("volume-size-too-small", "1M"), &fields), Some("size_bytes"));
        assert_eq!(field_at_fault(&error("chap-secret-length", "12"), &fields), Some("incoming.secret"));
        assert_eq!(field_at_fault(&error("no-quorum", ""), &fields), None);
    }

    #[test]
    fn forms_lead_back_to_pages_of_the_console_alone() {
        assert_eq!(back("/volumes/x", true), "/volumes/x");
        assert_eq!(back("/volumes/x#/volumes", true), "/volumes");
        assert_eq!(back("/volumes/x#/volumes", false), "/volumes/x");
        for evil in ["https://evil.example", "//evil.example", "/\\evil.example", "", "/x\r\nSet-Cookie: a=b"]
        {
            assert_eq!(back(evil, true), "/", "{evil:?}");
            assert!(!back(&format!("/x#{evil}"), true).starts_with("//"));
        }
    }

    #[test]
    fn a_form_changes_only_the_labels_that_were_edited() {
        let changed = changed_labels("app=epr, owner=it, tier=gold", "app=epr,owner=lab, ward=3");
        assert_eq!(Value::Object(changed), serde_json::json!({ "owner": "lab", "tier": "", "ward": "3" }));
    }
}
