//! Pool expansion in two steps: a dialog that asks for the plan, and a page that shows the plan for confirmation.
//!
//! The first step is always a dry run. The confirmation is an ordinary form, which [`super::actions`] submits.

use axum::body::Bytes;
use axum::response::{Redirect, Response};
use maud::{Html, html};
use tonic::Request;

use super::actions::Submission;
use super::dialog::{Dialog, Field};
use super::layout::{Content, Page};
use super::visitor::{Fields, SignedInUser};
use super::widgets::card;
use gemel_cluster::state::user::Role;
use gemel_message::message;
use gemel_rpc::management::management_server::Management;
use gemel_rpc::management::{ExpandPoolRequest, PoolExpansion};
use gemel_rpc::schema;

/// The first step, on the Disks page.
pub fn dialog<'a>(page: &'a Page, node: &str) -> Dialog<'a> {
    let tiers = [("false", page.label("console-capacity-tier")), ("true", page.label("console-fast-tier"))];
    page.dialog("", "console-expand-pool-title", "console-show-plan")
        .posting_to("/disks/expand")
        .about(&page.language.translate(&message!("console-pool-of-node", node)))
        .hidden("node", node)
        .fields([
            Field::text("paths", "console-expansion-disks").optional(),
            Field::choice("fast", "console-tier", tiers),
            Field::check("double_parity", "console-expansion-double-parity"),
        ])
        .fields(page.may(Role::Administrator).then(|| Field::check("force", "console-expansion-force")))
}

/// `POST /disks/expand`
pub async fn preview(page: Page, body: Bytes) -> Response {
    let user = SignedInUser { session: page.session.clone(), language: page.language };
    let form = match Submission::new(&page.console, user, &body) {
        Ok(form) => form,
        Err(expired) => return *expired,
    };
    let wanted = dry_run_of(&form.fields);
    let mut request = Request::new(wanted.clone());
    request.extensions_mut().insert(page.session.actor.clone());
    let main = match Management::expand_pool(&*page.console.calls, request).await {
        Ok(plan) => plan_part(&page, &wanted, plan.get_ref()),
        Err(refusal) => return form.refuse(&refusal.into()),
    };
    let actions = html! { a.button href="/disks" { (page.label("console-back-to-disks")) } };
    page.respond(Content { title: page.label("console-expand-pool"), actions, main, ..Content::default() })
}

/// `GET /disks/expand`, as after a change of language. There is no plan without a submitted form.
pub async fn leave(_: SignedInUser) -> Redirect {
    Redirect::to("/disks")
}

fn dry_run_of(fields: &Fields) -> ExpandPoolRequest {
    ExpandPoolRequest {
        paths: schema::list(fields.get("paths")).map(str::to_owned).collect(),
        fast: fields.get("fast") == "true",
        force: ["true", "on"].contains(&fields.get("force")),
        parity: ["true", "on"].contains(&fields.get("double_parity")).then_some(2),
        dry_run: true,
        node: fields.get("node").to_owned(),
    }
}

fn plan_part(page: &Page, request: &ExpandPoolRequest, plan: &PoolExpansion) -> Html {
    let form = page
        .dialog("expand_pool", "console-expand-pool", "console-expand")
        .inline()
        .back("/disks", "/disks")
        .hidden("node", &plan.node)
        .hidden("paths", request.paths.join(" "))
        .hidden("fast", request.fast)
        .hidden("force", request.force);
    let form = request.parity.into_iter().fold(form, |form, parity| form.hidden("parity", parity));
    let form = if request.force { form.danger(&plan.node, "console-erase-disks-warning") } else { form };
    let body = html! { ul { @for line in plan.plan(request) { li { (page.text(&line)) } } } (form) };
    card(page.text(&message!("console-expansion-plan", node = plan.node)), "", body)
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
