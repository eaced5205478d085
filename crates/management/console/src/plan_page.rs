//! The page of a plan: what a call would do, and what a failure would.
//!
//! A plan is always a dry run. Its confirmation is an ordinary form, which [`super::actions`] submits. The more a call would lose,
//! the more the form asks.

use axum::body::Bytes;
use axum::extract::Path;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Html, html};
use serde_json::{Map, Value};
use tonic::Request;

use super::actions::{self, ACCEPT_LOSS, Refusal, Submission};
use super::alert_page::with_code;
use super::confirmation;
use super::dialog::{Dialog, Field};
use super::layout::{Content, Page, Unavailable};
use super::visitor::SignedInUser;
use super::widgets::card;
use gemel_api::calls::Calls;
use gemel_message::message;
use gemel_rpc::intent::{self, Intent};
use gemel_rpc::management::management_server::Management;
use gemel_rpc::management::{GetImpactRequest, Impact};
use gemel_rpc::schema::{self, Call};

/// A dialog whose call is always planned first.
pub fn dialog<'a>(page: &'a Page, call: &str, title: &'static str) -> Dialog<'a> {
    page.dialog("", title, "console-show-plan").posting_to(&path(call, title))
}

/// Where a form is sent for its plan. `title` identifies the label of the act.
pub fn path(call: &str, title: &str) -> String {
    format!("/plan/{call}?title={title}")
}

/// `POST /plan/CALL`
pub async fn preview(page: Page, Path(name): Path<String>, body: Bytes) -> Response {
    let Some(call) = schema::call(&name).filter(|_| Calls::has(&name) && intent::changes(&name)) else {
        return StatusCode::NOT_FOUND.into_response();
    };
    let user = SignedInUser { session: page.session.clone(), language: page.language };
    match Submission::new(&page.console, user, &body) {
        Ok(form) => show(&page, &form, call).await.unwrap_or_else(|refusal| form.refuse(&refusal)),
        Err(expired) => *expired,
    }
}

/// `GET /plan/CALL`, as after a change of language. There is no plan without a submitted form.
pub async fn leave(_: SignedInUser) -> Redirect {
    Redirect::to("/")
}

/// `GET /if?part=PART`
pub async fn failure(page: Page) -> Result<Response, Unavailable> {
    let request = GetImpactRequest {
        failures: page.query.all("part").map(str::to_owned).collect(),
        ..Default::default()
    };
    let impact = page.require(page.service().get_impact(Request::new(request)).await)?;
    let title = page.language.translate(&message!("console-if-failed", parts = impact.act));
    let actions = html! { a.button href="/" { (page.label("console-status")) } };
    let main = card(page.label("console-nothing-changed-yet"), "", consequences(&page, &impact));
    Ok(page.respond(Content { title: &title, actions, main, ..Content::default() }))
}

/// Whether a form has accepted the losses that its call would have now, which may have grown since its plan. `None` if the user
/// has to see that plan first.
pub async fn accepts_loss(form: &Submission, call: &Call, request: &Map<String, Value>) -> Option<bool> {
    let accepted = form.fields.get(ACCEPT_LOSS);
    // A dry run would use up an attempt at a password or a code.
    if accepted.is_empty() && form.fields.request().any(|(name, _)| actions::is_secret(name)) {
        return Some(false);
    }
    // The call itself reports a refusal.
    let plan = plan(form, call, request).await.unwrap_or_default();
    match has_side_effects(&plan) {
        true => losses(&plan).split_whitespace().all(|loss| accepted.contains(loss)).then_some(true),
        false => Some(false),
    }
}

/// Whether a call would lose something that is not its purpose.
fn has_side_effects(plan: &Impact) -> bool {
    plan.consequences.iter().any(|consequence| consequence.loss && !consequence.intended)
}

async fn plan(form: &Submission, call: &Call, request: &Map<String, Value>) -> Result<Impact, Refusal> {
    let intent = Intent { is_dry_run: true, ..Intent::default() };
    Ok(intent::plan_of(form.call_with(intent, call.name, Value::Object(request.clone())).await)?)
}

/// One word for each loss of each volume.
fn losses(plan: &Impact) -> String {
    let losses = plan.consequences.iter().filter(|consequence| consequence.loss);
    let words = losses.map(|consequence| {
        let volumes = consequence.volumes.iter().map(String::as_str).chain([""]);
        String::from_iter(
            volumes.map(|volume| format!("[{}/{}/{volume}] ", consequence.effect, consequence.host)),
        )
    });
    words.collect()
}

async fn show(page: &Page, form: &Submission, call: &Call) -> Result<Response, Refusal> {
    let request = form.request(call)?;
    let plan = plan(form, call, &request).await?;
    let back = form.fields.get("back");
    let mut start = page.dialog(call.name, "console-plan", "console-start-plan").inline().returning(back);
    for (name, value) in form.fields.request().filter(|(name, _)| *name != ACCEPT_LOSS) {
        start = match name {
            // A secret is never written into a page.
            "chap_secret" if !value.is_empty() => {
                start.field(Field::secret("chap_secret", "console-source-secret", "off"))
            }
            "mutual_secret" if !value.is_empty() => {
                start.field(Field::secret("mutual_secret", "console-source-mutual-secret", "off"))
            }
            _ if actions::is_secret(name) => start,
            _ => start.hidden(name, value),
        };
    }
    if call.name == "migrate_volume" && form.fields.get("confirmed_plan").is_empty() {
        start = start
            .hidden("confirmed_plan", String::from_iter(plan.lines.iter().map(|line| line.message.as_str())));
    }
    let stops = has_side_effects(&plan);
    if stops {
        start = start.hidden(ACCEPT_LOSS, losses(&plan));
    }
    if let Some(name) = confirmation::missing(&page.console, (call.name, stops), &request, "").await {
        start = start.danger(&name, if stops { "console-plan-stops" } else { "console-plan-destroys" });
    }
    let title = page
        .language
        .known_label(page.query.get("title"))
        .map_or(&*plan.act, |label| label.trim_end_matches('…'));
    let actions = html! { a.button href=(actions::back(back, false)) { (page.label("console-cancel")) } };
    let body = html! { p { code { "gemel " (plan.act) } } (consequences(page, &plan)) (start) };
    let main = card(page.label("console-nothing-changed-yet"), "", body);
    Ok(page.respond(Content { title, actions, main, ..Content::default() }))
}

fn consequences(page: &Page, impact: &Impact) -> Html {
    let text = |message: &str, text| with_code(&page.language.render_field(message, text));
    html! {
        @for (title, is_loss) in [("console-would-be-lost", true), ("console-would-be-at-risk", false)] {
            @if impact.consequences.iter().any(|consequence| consequence.loss == is_loss) {
                h3 { (page.label(title)) }
                ul { @for own in impact.consequences.iter().filter(|consequence| consequence.loss == is_loss) { li { (text(&own.message, &own.message_text)) } } }
            }
        }
        @if impact.consequences.is_empty() { p { (page.label("console-no-loss-expected")) } }
        @if !impact.lines.is_empty() { ul { @for line in &impact.lines { li { (text(&line.message, &line.message_text)) } } } }
    }
}
