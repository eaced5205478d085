//! Pool expansion in two steps: a form that asks for the plan, and a page that shows the plan for confirmation.
//!
//! The first step is always a dry run. The confirmation is an ordinary form, which [`super::actions`] submits.

use axum::body::Bytes;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use tonic::Request;

use super::Console;
use super::html::{Form, View, choice, hidden, text};
use super::visitor::{FORM_KEY, Fields, SignedInUser};
use gemel_cluster::state::user::Role;
use gemel_message::message;
use gemel_rpc::management::management_server::Management;
use gemel_rpc::management::{ExpandPoolRequest, PoolExpansion};
use gemel_rpc::schema;

/// The collapsed form for a node's pool on the Disks page.
pub fn expansion_part(view: View<'_>, node: &str) -> Markup {
    let request = ExpandPoolRequest { node: node.to_owned(), ..ExpandPoolRequest::default() };
    html! {
        @if view.may(Role::Operator) {
            details { summary { (view.label("console-expand-pool-title")) } (request_form(view, &request)) }
        }
    }
}

/// `POST /disks/expand`
pub async fn preview(
    State(console): State<Console>,
    SignedInUser { session, language }: SignedInUser,
    body: Bytes,
) -> Response {
    let fields = Fields::parse(&body);
    if !fields.is_of(&session) {
        return (StatusCode::FORBIDDEN, language.label("console-form-expired")).into_response();
    }
    let view = View { console: &console, session: &session, language };
    let wanted = dry_run_of(&fields);
    let mut request = Request::new(wanted.clone());
    request.extensions_mut().insert(session.actor.clone());
    let main = match Management::expand_pool(&*console.calls, request).await {
        Ok(plan) => plan_part(view, &wanted, plan.get_ref()),
        Err(refusal) => html! {
            p.notice.bad role="alert" { (language.render_status(&refusal)) }
            @if view.may(Role::Operator) { (request_form(view, &wanted)) }
        },
    };
    let main = html! { (main) p { a href="/disks" { (view.label("console-back-to-disks")) } } };
    view.page("/disks", view.label("console-expand-pool"), main).into_response()
}

/// `GET /disks/expand`, as after a change of language. There is no plan without a submitted form.
pub async fn leave(_: SignedInUser) -> Redirect {
    Redirect::to("/disks")
}

fn dry_run_of(fields: &Fields) -> ExpandPoolRequest {
    ExpandPoolRequest {
        paths: schema::list(fields.get("paths")).map(str::to_owned).collect(),
        fast: fields.get("fast") == "true",
        force: fields.get("force") == "true",
        dry_run: true,
        node: fields.get("node").to_owned(),
    }
}

fn request_form(view: View<'_>, request: &ExpandPoolRequest) -> Markup {
    let tiers = [("false", view.label("console-capacity-tier")), ("true", view.label("console-fast-tier"))];
    html! {
        form.act method="post" action="/disks/expand" {
            (hidden(FORM_KEY, &view.session.form_key))
            (hidden("node", &request.node))
            (text("paths", view.label("console-expansion-disks"), &request.paths.join(" "), false))
            (choice("fast", view.label("console-tier"), &tiers, &request.fast.to_string()))
            @if view.may(Role::Administrator) {
                label.check {
                    input type="checkbox" name="force" value="true" checked[request.force];
                    (view.label("console-expansion-force"))
                }
            }
            button { (view.label("console-show-plan")) }
        }
    }
}

fn plan_part(view: View<'_>, request: &ExpandPoolRequest, plan: &PoolExpansion) -> Markup {
    html! {
        h2 { (view.language.render(&message!("console-expansion-plan", node = plan.node))) }
        ul { @for line in plan.plan(request) { li { (view.language.render(&line)) } } }
        (view.form(Form {
            call: "expand_pool",
            button: view.label("console-expand"),
            back: "/disks",
            least: Role::Operator,
            danger: request.force.then(|| (plan.node.as_str(), view.label("console-erase-disks-warning"))),
            fields: html! {
                (hidden("node", &plan.node))
                (hidden("paths", &request.paths.join(" ")))
                (hidden("fast", &request.fast.to_string()))
                (hidden("force", &request.force.to_string()))
            },
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_step_is_always_a_dry_run() {
        let request = dry_run_of(&Fields::parse(b"node=b&paths=+/dev/x,+/dev/y&fast=true&dry_run=false"));
        assert_eq!(request.paths, ["/dev/x", "/dev/y"]);
        assert_eq!((request.dry_run, request.fast, request.force), (true, true, false));
    }
}
