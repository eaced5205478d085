//! The Users page, and the signed-in user's account.

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use maud::{Html, html};

use super::actions::{Refusal, Submission};
use super::dialog::Field;
use super::html::{cell, time};
use super::layout::{Content, Page};
use super::widgets::{card, facts, row_actions};
use gemel_cluster::state::user::Role;
use gemel_control::accounts::SignInError;
use gemel_message::ToMessage;
use gemel_rpc::management::management_server::Management;
use gemel_rpc::management::{ListScopesRequest, TokenScope, User};

/// The roles up to this one.
fn role_field(page: &Page, most: Role) -> Field {
    let roles = Role::ALL.into_iter().filter(|role| *role <= most).map(Role::as_str);
    Field::choice("role", "console-role", roles.map(|role| (role, page.language.term(role)))).value("viewer")
}

/// `GET /users`
pub async fn users(page: Page) -> Response {
    if !page.may(Role::Administrator) {
        return StatusCode::FORBIDDEN.into_response();
    }
    let rows: Vec<_> = page
        .console
        .control
        .core
        .look(gemel_plan::users::list)
        .iter()
        .map(|user| user_row(&page, user))
        .collect();
    let head = ["console-name", "console-role", "console-password", "console-api-tokens", ""];
    let scopes = page.service().list_scopes(tonic::Request::new(ListScopesRequest {})).await;
    let scopes = scopes.map(|listed| listed.into_inner().scopes).unwrap_or_default();
    let main = html! {
        section.card { p.muted { (page.label("console-roles-help")) } (page.table(&head, rows)) }
        @if !scopes.is_empty() { (scope_part(&page, &scopes)) }
    };
    let add = page.dialog("add_user", "console-add-user-title", "console-add").primary().fields([
        Field::text("name", "console-name"),
        role_field(&page, Role::Administrator),
        Field::secret("password", "console-initial-password", "new-password").optional(),
    ]);
    page.respond(Content {
        title: page.label("console-users"),
        actions: html! { (add) },
        main,
        ..Content::default()
    })
}

fn scope_part(page: &Page, scopes: &[TokenScope]) -> Html {
    let row = |scope: &TokenScope| {
        let limit = if scope.default_limit { 0 } else { scope.max_volumes };
        let change =
            page.dialog("set_scope", "console-scope-limit-title", "console-save").about(&scope.label);
        let change = change
            .hidden("label", &scope.label)
            .field(Field::text("max_volumes", "console-scope-limit").value(limit));
        vec![
            cell(&scope.label),
            cell(format!("{} / {}", scope.volume_count, scope.max_volumes)),
            row_actions(change),
        ]
    };
    let head = ["console-name", "console-volumes", ""];
    card(page.label("console-scopes"), "", page.table(&head, scopes.iter().map(row)))
}

fn user_row(page: &Page, user: &User) -> Vec<Html> {
    let name = &user.name;
    let password = match (user.has_password, user.invited_until_ms) {
        (false, Some(until)) => html! { (page.label("console-link-expires")) " " (time(until)) },
        (has_password, _) => cell(page.language.yes_or_no(Some(has_password))),
    };
    let tokens: Vec<&str> = user.tokens.iter().map(|token| token.name.as_str()).collect();
    let buttons = row_actions(html! {
        (page.dialog("set_user_role", "console-change-role-title", "console-save").acting_on("name", name)
            .field(role_field(page, Role::Administrator).value(&user.role)))
        (page.button("set_password", "console-reset-password").hidden("name", name))
        @if user.second_factor { (page.button("remove_second_factor", "console-reset-second-factor").hidden("name", name)) }
        (page.dialog("remove_user", "console-remove-title", "console-remove").acting_on("name", name)
            .danger(name, "console-remove-user-warning"))
    });
    vec![cell(name), cell(page.language.term(&user.role)), password, cell(tokens.join(", ")), buttons]
}

/// `GET /account`
pub async fn account(page: Page) -> Response {
    let actor = &page.session.actor;
    let role = facts([(page.label("console-role"), cell(page.language.term(actor.role.as_str())))]);
    let change =
        page.dialog("", "console-change-password-title", "console-change-password").role(Role::Viewer);
    let change = change.posting_to("/account/password").fields([
        Field::secret("present", "console-current-password", "current-password"),
        Field::secret("password", "console-new-password", "new-password"),
        Field::secret("again", "console-confirm-password", "new-password"),
    ]);
    let title = page.label("console-account");
    let main = html! {
        @if page.session.is_of_directory {
            (card(title, "", html! { (role) p { (page.label("console-directory-account")) } }))
        } @else { (card(title, change, role)) (second_factor_part(&page)) (token_part(&page)) }
    };
    page.respond(Content { title: &actor.name, main, ..Content::default() })
}

fn second_factor_part(page: &Page) -> Html {
    let is_on = page
        .console
        .control
        .core
        .look(gemel_plan::users::list)
        .iter()
        .any(|user| user.name == page.session.actor.name && user.second_factor);
    let opener = if is_on { "console-second-factor-off" } else { "console-second-factor-on" };
    let change = page
        .dialog("", opener, "console-save")
        .role(Role::Viewer)
        .posting_to("/account/second-factor")
        .fields([
            Field::secret("present", "console-current-password", "current-password"),
            Field::text("code", "console-one-time-code"),
        ]);
    let offer = (!is_on).then(|| page.console.accounts.offer_second_factor(&page.session)).flatten();
    let body = html! {
        @if let Some((secret, address)) = offer {
            p { (page.label("console-second-factor-help")) }
            details { summary { (page.label("console-second-factor-show")) } (qr_code(&address)) p { code #totp-secret { (secret) } } }
        } @else { p { (page.label("console-second-factor-is-on")) } }
    };
    card(page.label("console-second-factor"), change, body)
}

fn qr_code(text: &str) -> Html {
    let Ok(code) = qrcodegen::QrCode::encode_text(text, qrcodegen::QrCodeEcc::Medium) else {
        return html! {};
    };
    let modules = (0..code.size()).flat_map(|y| (0..code.size()).map(move |x| (x, y)));
    let path: String = modules
        .filter(|(x, y)| code.get_module(*x, *y))
        .map(|(x, y)| format!("M{} {}h1v1h-1z", x + 4, y + 4))
        .collect();
    html! {
        svg width="240" height="240" viewBox={ "0 0 " (code.size() + 8) " " (code.size() + 8) } shape-rendering="crispEdges" aria-hidden="true" {
            rect width="100%" height="100%" fill="#fff" {}
            path d=(path) fill="#000" {}
        }
    }
}

/// `POST /account/second-factor`
pub(crate) async fn change_second_factor(form: Submission) -> Response {
    let (password, code) = (form.fields.get("present"), form.fields.get("code"));
    let changed = form.console.accounts.change_second_factor(&form.session, password, code).await;
    audit(&form, "second-factor", changed.as_ref().err());
    match changed {
        Ok(()) => form.finish(true, cell(form.language.label("console-second-factor-changed")), "/account"),
        Err(error) => form.refuse(&Refusal::at(
            if error == SignInError::Wrong { "present" } else { "code" },
            error.to_message(),
        )),
    }
}

fn token_part(page: &Page) -> Html {
    let actor = &page.session.actor;
    let user = page
        .console
        .control
        .core
        .look(gemel_plan::users::list)
        .into_iter()
        .find(|user| user.name == actor.name);
    let tokens = user.map(|user| user.tokens).unwrap_or_default();
    let rows = tokens.iter().map(|token| {
        let until = token.until_ms.map_or_else(|| cell(page.label("console-never-expires")), time);
        let remove = page.button("remove_api_token", "console-remove").role(Role::Viewer);
        let remove = row_actions(remove.hidden("user", &actor.name).hidden("name", &token.name));
        vec![
            html! { (token.name) @if !token.scope.is_empty() { " " span.tag { (token.scope) } } },
            cell(page.language.term(&token.role)),
            time(token.created_ms),
            until,
            remove,
        ]
    });
    let head = ["console-name", "console-role", "console-created", "console-expires", ""];
    let create =
        page.dialog("create_api_token", "console-create-token-title", "console-create").role(Role::Viewer);
    let create = create.hidden("user", &actor.name).fields([
        Field::text("name", "console-token-name"),
        role_field(page, actor.role),
        Field::text("valid_seconds", "console-token-validity").optional().value("365d"),
        Field::text("scope", "console-token-scope").optional(),
        Field::text("quota_bytes", "console-token-quota").optional(),
    ]);
    let body = html! {
        p.muted { (page.label("console-api-tokens-help")) " " a href="/api/v1/openapi.json" { "/api/v1/openapi.json" } }
        (page.table(&head, rows))
    };
    card(page.label("console-api-tokens"), create, body)
}

/// `POST /account/password`
pub(crate) async fn change_password(form: Submission) -> Response {
    let (present, new) = (form.fields.get("present"), form.fields.get("password"));
    let changed = if new == form.fields.get("again") {
        form.console.accounts.change_password(&form.session, present, new).await
    } else {
        Err(SignInError::Different)
    };
    audit(&form, "password", changed.as_ref().err());
    let Err(error) = changed else {
        return form.finish(true, cell(form.language.label("console-password-changed")), "/account");
    };
    let field = match error {
        SignInError::Different => "again",
        SignInError::Refused(_) => "password",
        _ => "present",
    };
    form.refuse(&Refusal::at(field, error.to_message()))
}

/// Changes of the user's own account are no calls, which would be audited anyway.
fn audit(form: &Submission, what: &str, error: Option<&SignInError>) {
    let actor = &form.session.actor;
    form.console.calls.audit(actor, &format!("user {what} {}", actor.name), error.map(ToMessage::to_message));
}
