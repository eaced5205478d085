//! The part of the Replication page that recovers a platform by its label: the plan, and the steps of a failover and a failback.

use maud::{Markup, html};
use tonic::Request;

use super::dialog::Field;
use super::html::{cell, table, time};
use super::layout::Page;
use super::replication_page::remote_choice;
use super::widgets::{card, volume_link};
use gemel_message::message;
use gemel_rpc::management::management_server::Management;
use gemel_rpc::management::{GetRecoveryPlanRequest, RecoveryDisk, RecoveryMachine, RecoveryPlan, Remote};

/// The card, with the plan for the label in the page's query.
pub async fn recovery(page: &Page, remotes: &[Remote]) -> Markup {
    let (label, title) = (page.query.get("label").trim(), page.label("console-recover-by-label"));
    let form = html! {
        form.search method="get" action=(page.path()) {
            input type="search" name="label" value=(label) placeholder="platform=pve" aria-label=(title);
            button { (page.label("console-show-plan")) }
        }
    };
    if label.is_empty() {
        return card(title, "", form);
    }
    let request = GetRecoveryPlanRequest { label: label.to_owned(), ..Default::default() };
    match page.console.calls.look().get_recovery_plan(Request::new(request)).await {
        Ok(plan) => {
            card(title, steps(page, plan.get_ref(), remotes), html! { (form) (disks(page, plan.get_ref())) })
        }
        Err(refusal) => {
            card(title, "", html! { (form) p.danger { (page.text(&gemel_rpc::error::message(&refusal))) } })
        }
    }
}

fn steps(page: &Page, plan: &RecoveryPlan, remotes: &[Remote]) -> Markup {
    let label = &plan.label;
    let dialog = |call, opener, submit| {
        page.dialog(call, opener, submit).for_administrators().about(label).hidden("label", label)
    };
    let remote =
        || remote_choice(remotes).value(plan.machines.first().map_or("", |machine| machine.remote.as_str()));
    html! {
        @if !plan.machines.is_empty() {
            (dialog("promote_by_label", "console-promote-title", "console-promote")
                .fields((plan.missing_disks > 0).then(|| Field::check("partial", "console-promote-partial")))
                .danger(label, "console-promote-by-label-warning"))
        }
        @if !remotes.is_empty() {
            (dialog("reverse_by_label", "console-reverse-title", "console-reverse").field(remote()).danger(label, "console-reverse-warning"))
            (dialog("accept_by_label", "console-accept-by-label-title", "console-save")
                .field(remote()).danger(label, "console-accept-by-label-warning"))
        }
    }
}

fn disks(page: &Page, plan: &RecoveryPlan) -> Markup {
    let mut all = Vec::from_iter(
        plan.machines.iter().flat_map(|machine| machine.disks.iter().map(move |disk| (machine, disk))),
    );
    all.sort_by_key(|(_, disk)| !disk.missing);
    let rows = Vec::from_iter(all.iter().take(MAX_ROWS).map(|(machine, disk)| row(page, machine, disk)));
    let head =
        ["console-recovery-machine", "console-name", "console-state", "console-last-point", "console-volume"];
    html! {
        (table(page.view(), &head.map(|id| page.label(id)), &rows))
        @if all.len() > MAX_ROWS { p { (page.text(&message!("console-and-more", count = all.len() - MAX_ROWS))) } }
    }
}

fn row(page: &Page, machine: &RecoveryMachine, disk: &RecoveryDisk) -> Vec<Markup> {
    let state = match disk.state.as_str() {
        "ready" => page.label("console-recovery-ready"),
        "no-point" => page.label("console-recovery-no-point"),
        "other-point" => page.label("console-recovery-other-point"),
        "name-taken" => page.label("console-recovery-name-taken"),
        "blocked" => page.label("console-recovery-blocked"),
        "not-sent" => page.label("console-recovery-not-sent"),
        "deleted" | "replaced" => page.label("console-recovery-deleted"),
        other => page.language.words().term(other),
    };
    let is_ready = disk.state == "ready";
    vec![
        cell(format!("{}:{}", machine.remote, machine.name)),
        html! { (disk.name) small.long { (disk.description) } },
        html! { span.state.error[disk.missing].ok[is_ready] { (state) } },
        machine.point_ms.filter(|_| is_ready).map(time).unwrap_or_default(),
        html! { @if !disk.volume.is_empty() { (volume_link(&disk.volume)) } },
    ]
}

/// Missing disks come first. `gemel replication promote --dry-run` shows all.
const MAX_ROWS: usize = 600;
