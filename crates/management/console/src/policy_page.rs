//! The Policies page.

use axum::response::Response;
use maud::{Html, html};
use tonic::Request;

use super::dialog::{Dialog, Field};
use super::html::{cell, time};
use super::layout::{Content, Page, Unavailable};
use super::widgets::{card, facts, row_actions, volume_link};
use gemel_message::message;
use gemel_rpc::management::management_server::Management;
use gemel_rpc::management::{ListPoliciesRequest, Policy};
use gemel_rpc::time::{show_duration, show_full_duration};

/// `GET /policies`
pub async fn policies(page: Page) -> Result<Response, Unavailable> {
    let policies =
        page.require(page.service().list_policies(Request::new(ListPoliciesRequest {})).await)?.policies;
    let count = page.status.volumes.iter().filter(|volume| volume.protected == Some(false)).count();
    let main = html! {
        @if count > 0 { p.notice { a href="/volumes?view=unprotected" { (page.text(&message!("console-unprotected-count", count))) } } }
        @if policies.is_empty() { section.card { p.empty { (page.label("console-policies-help")) } } }
        @for policy in &policies { (policy_part(&page, policy)) }
    };
    let add = page
        .dialog("set_policy", "console-add-policy-title", "console-create")
        .for_administrators()
        .primary();
    let add = add.hidden("create", true).field(Field::text("name", "console-name"));
    let add = add.fields(schedule_fields()).fields(rule_fields(&page, &Policy::default()));
    Ok(page
        .respond(Content { actions: html! { (add) }, ..Content::live(page.label("console-policies"), main) }))
}

fn schedule_fields() -> [Field; 5] {
    [
        Field::text("schedule.keep", "console-schedule-keep").optional(),
        Field::text("schedule.every_seconds", "console-policy-interval-field").optional(),
        Field::text("schedule.at", "console-policy-time-field").optional(),
        Field::text("schedule.days", "console-policy-days-field").optional(),
        Field::text("schedule.protect_seconds", "console-schedule-protection-field").optional(),
    ]
}

fn rule_fields(page: &Page, policy: &Policy) -> [Field; 6] {
    let language = page.language;
    let remotes: Vec<String> =
        page.console.control.core.state().remotes().map(|(name, _)| name.to_string()).collect();
    let remotes = [("none", language.yes_or_no(Some(false)))]
        .into_iter()
        .chain(remotes.iter().map(|name| (name.as_str(), name.as_str())));
    [
        Field::text("time_zone", "console-time-zone-field").optional().value(&policy.time_zone),
        Field::choice("consistent", "console-policy-consistent", page.switch([false, true]))
            .value(policy.consistent),
        Field::text("group_by", "console-policy-group-field").optional().value(&policy.group_by),
        Field::text("retention_seconds", "console-retention-field")
            .optional()
            .value(show_full_duration(policy.retention_seconds)),
        Field::choice("remote", "console-policy-remote", remotes).value(&policy.remote),
        Field::text("replication_every_seconds", "console-policy-replication-field")
            .optional()
            .value(policy.replication_every_seconds.map(show_full_duration).unwrap_or_default()),
    ]
}

fn policy_part(page: &Page, policy: &Policy) -> Html {
    let name = &policy.name;
    let change = |opener, submit| -> Dialog<'_> {
        page.dialog("set_policy", opener, submit)
            .for_administrators()
            .acting_on("name", name)
            .hidden("existing", true)
    };
    let attachment = |opener, submit| {
        page.dialog("attach_policy", opener, submit).acting_on("name", name).fields([
            Field::text("attached_labels", "console-labels-field").optional(),
            Field::text("volumes", "console-volumes").optional(),
        ])
    };
    let confirmation = || Field::confirmation("console-policy-warning", name).optional();
    let rows = policy.schedules.iter().map(|schedule| {
        let remove = page
            .button("set_policy", "console-remove")
            .for_administrators()
            .hidden("name", name)
            .hidden("existing", true);
        let remove = remove
            .hidden("remove_schedule.every_seconds", schedule.every_seconds)
            .hidden("remove_schedule.days", &schedule.days);
        let protection = (schedule.protect_seconds > 0).then(|| show_duration(schedule.protect_seconds));
        let when = format!("{} {}", schedule.at, schedule.days);
        let texts = [
            show_duration(schedule.every_seconds),
            when,
            schedule.keep.to_string(),
            protection.unwrap_or_default(),
        ];
        texts.into_iter().map(cell).chain([row_actions(remove)]).collect()
    });
    let head = [
        "console-schedule-interval",
        "console-time",
        "console-schedule-keep",
        "console-schedule-protection",
        "",
    ];
    let attached = html! {
        @for label in &policy.attached_labels { span.tag { (label) } " " }
        @for volume in &policy.volumes { (volume_link(volume)) " " }
    };
    let window = (policy.retention_seconds > 0).then(|| show_duration(policy.retention_seconds));
    let body = html! {
        (facts([
            (page.label("console-policy-attached"), attached),
            (page.label("console-volumes"), cell(policy.volume_count.to_string())),
            (page.label("console-time-zone"), cell(&policy.time_zone)),
            (page.label("console-next-snapshot"), policy.next_ms.map(time).unwrap_or_default()),
            (page.label("console-policy-consistent"), cell(page.language.yes_or_no(Some(policy.consistent)))),
            (page.label("console-policy-group"), cell(&policy.group_by)),
            (page.label("console-point-in-time-recovery"), cell(window.unwrap_or_default())),
            (page.label("console-policy-remote"), cell(&policy.remote)),
        ]))
        (page.table(&head, rows))
    };
    let buttons = html! {
        (attachment("console-attach-title", "console-save"))
        (attachment("console-detach-policy-title", "console-save").for_administrators().hidden("detach", true).danger(name, "console-detach-policy-warning"))
        (change("console-schedule-title", "console-save").fields(schedule_fields()).field(confirmation()))
        (change("console-change-policy-title", "console-save").fields(rule_fields(page, policy)).field(confirmation()))
        (page.button("remove_policy", "console-remove").for_administrators().hidden("name", name))
    };
    card(name, buttons, body)
}
