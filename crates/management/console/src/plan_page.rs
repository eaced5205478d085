//! Calls in two steps: a dialog that asks for the plan, and a page that shows the plan for confirmation.
//!
//! The first step is always a dry run. The confirmation is an ordinary form, which [`super::actions`] submits.

use axum::body::Bytes;
use axum::extract::Path;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tonic::Request;

use super::actions::{Refusal, Submission};
use super::dialog::{Dialog, Field};
use super::layout::{Content, Page};
use super::visitor::SignedInUser;
use super::widgets::card;
use gemel_message::Message;
use gemel_rpc::management::Plan;
use gemel_rpc::management::management_server::Management;
use gemel_rpc::schema::{self, Call};

/// Each call, with the page that it returns to, and the fields that its confirmation repeats.
const CALLS: &[(&str, &str, &[&str])] = &[
    (
        "migrate_volume",
        "/volumes",
        &["name", "source", "chap_user", "limit_bytes_per_second", "local", "force"],
    ),
    ("set_mirror", "/volumes", &["name", "mirrored"]),
    ("shrink_pool", "/disks", &["node", "disks"]),
    ("rotate_ca", "/nodes", &["force"]),
    ("form_pair", "/nodes", &["addresses", "peer", "witness"]),
];

/// The first step.
pub fn dialog<'a>(page: &'a Page, call: &str, title: &'static str) -> Dialog<'a> {
    page.dialog("", title, "console-show-plan").posting_to(&format!("/plan/{call}"))
}

/// `POST /plan/CALL`
pub async fn preview(page: Page, Path(name): Path<String>, body: Bytes) -> Response {
    let Some((call, (_, back, fields))) =
        schema::call(&name).zip(CALLS.iter().find(|(own, ..)| *own == name))
    else {
        return StatusCode::NOT_FOUND.into_response();
    };
    let user = SignedInUser { session: page.session.clone(), language: page.language };
    let form = match Submission::new(&page.console, user, &body) {
        Ok(form) => form,
        Err(expired) => return *expired,
    };
    let plan = match dry_run(&form, call).await {
        Ok(plan) => plan,
        Err(refusal) => return form.refuse(&refusal),
    };
    let confirmation = page.dialog(&name, "console-plan", "console-start-plan").inline().back(back, back);
    let confirmation =
        fields.iter().fold(confirmation, |own, field| own.hidden(field, form.fields.get(field)));
    // A secret is never written into a page.
    let has_secret = !form.fields.get("chap_secret").is_empty();
    let confirmation =
        confirmation.fields(has_secret.then(|| Field::secret("chap_secret", "console-source-secret", "off")));
    let (title, body) = (page.label("console-plan"), html! { (lines(&page, &plan)) (confirmation) });
    let actions = html! { a.button href=(back) { (page.label("console-cancel")) } };
    page.respond(Content {
        title,
        actions,
        main: card(page.label("console-nothing-changed-yet"), "", body),
        ..Content::default()
    })
}

/// `GET /plan/CALL`, as after a change of language. There is no plan without a submitted form.
pub async fn leave(_: SignedInUser) -> Redirect {
    Redirect::to("/")
}

async fn dry_run(form: &Submission, call: &Call) -> Result<Plan, Refusal> {
    let calls = &*form.console.calls;
    let answer = match call.name {
        "migrate_volume" => calls.migrate_volume(request(form, call)?).await,
        "rotate_ca" => calls.rotate_ca(request(form, call)?).await,
        "form_pair" => calls.form_pair(request(form, call)?).await,
        "shrink_pool" => calls.shrink_pool(request(form, call)?).await,
        _ => calls.set_mirror(request(form, call)?).await,
    };
    Ok(answer?.into_inner())
}

fn request<T: DeserializeOwned>(form: &Submission, call: &Call) -> Result<Request<T>, Refusal> {
    let mut fields = form.read(call)?;
    fields.insert("dry_run".to_owned(), true.into());
    let message = serde_json::from_value(Value::Object(fields))
        .map_err(|error| Refusal::at("", Message::plain(error)))?;
    let mut request = Request::new(message);
    request.extensions_mut().insert(form.session.actor.clone());
    Ok(request)
}

fn lines(page: &Page, plan: &Plan) -> Markup {
    html! { ul { @for line in &plan.lines { li { (page.language.render_field(&line.message, &line.message_text)) } } } }
}
