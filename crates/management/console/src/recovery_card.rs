//! The part of the Replication page that recovers a platform by its label: the plan, its rehearsal, and the steps of a failover and a failback.

use maud::{Html, html};
use tonic::Request;

use super::dialog::Field;
use super::html::{cell, time};
use super::layout::Page;
use super::replication_page::remote_choice;
use super::widgets::{card, volume_link};
use gemel_message::message;
use gemel_rpc::management::management_server::Management;
use gemel_rpc::management::{
    GetRecoveryPlanRequest, GetRehearsalRequest, RecoveryDisk, RecoveryMachine, RecoveryPlan, Remote,
};

/// The card, with the plan for the label in the page's query.
pub async fn recovery(page: &Page, remotes: &[Remote]) -> Html {
    let (label, title) = (page.query.get("label").trim(), page.label("console-recover-by-label"));
    let at = page.query.get("at").trim();
    let form = html! {
        form.search method="get" action=(page.path()) {
            input type="search" name="label" value=(label) placeholder="platform=pve" aria-label=(title);
            input type="search" name="at" value=(at) placeholder=(page.label("console-recover-at")) aria-label=(page.label("console-recover-at"));
            button { (page.label("console-show-plan")) }
        }
    };
    if label.is_empty() {
        return card(title, "", form);
    }
    let at_ms = gemel_rpc::schema::read("GetRecoveryPlanRequest", [("at_ms", at)]);
    let at_ms = match at_ms {
        // The node cannot know the zone of the browser.
        Ok(_) if at.contains(':') && !gemel_rpc::time::has_zone(at) => {
            return card(
                title,
                "",
                html! { (form) p.danger { (page.label("console-recover-at-needs-zone")) } },
            );
        }
        Ok(fields) => fields.get("at_ms").and_then(serde_json::Value::as_u64),
        Err(error) => {
            return card(
                title,
                "",
                html! { (form) p.danger { (page.text(&gemel_message::ToMessage::to_message(&error))) } },
            );
        }
    };
    let request = GetRecoveryPlanRequest { label: label.to_owned(), at_ms, ..Default::default() };
    match page.service().get_recovery_plan(Request::new(request)).await {
        Ok(plan) => {
            let (rehearsed, plan) = (rehearsal(page, label).await, plan.into_inner());
            let planned =
                card(title, steps(page, &plan, remotes, at), html! { (form) (disks(page, &plan.machines)) });
            let points = super::timeline_card::timeline(page, label, at_ms).await;
            html! { (rehearsed) (planned) (points) }
        }
        Err(refusal) => {
            card(title, "", html! { (form) p.danger { (page.text(&gemel_rpc::error::message(&refusal))) } })
        }
    }
}

/// The report of the label's rehearsal, while it has clones.
async fn rehearsal(page: &Page, label: &str) -> Html {
    let request = GetRehearsalRequest { label: label.to_owned(), ..Default::default() };
    let report = match page.service().get_rehearsal(Request::new(request)).await {
        Ok(report) if report.get_ref().clones > 0 => report.into_inner(),
        _ => return html! {},
    };
    let end = page
        .dialog("end_rehearsal", "console-end-rehearsal", "console-end-rehearsal")
        .for_administrators()
        .acting_on("label", label)
        .field(Field::check("force", "console-force-delete"))
        .danger(label, "console-end-rehearsal-warning");
    let verdict = if report.passed { "console-rehearsal-passed" } else { "console-rehearsal-failed" };
    let body = html! {
        @if let Some(started_ms) = report.started_ms {
            p { (report.label) " · " (time(started_ms)) " · " strong { (page.label(verdict)) } }
            @for own in &report.problems { p.danger { (page.language.render_field(&own.message, &own.message_text)) } }
            (disks(page, &report.machines))
        } @else {
            p { (page.label("console-rehearsal-withdrawn")) }
        }
    };
    card(page.label("console-rehearsal"), html! { (end) }, body)
}

fn steps(page: &Page, plan: &RecoveryPlan, remotes: &[Remote], at: &str) -> Html {
    let label = &plan.label;
    let dialog = |call, opener, submit| {
        page.dialog(call, opener, submit).for_administrators().acting_on("label", label)
    };
    let switch = |field, title| {
        let choice =
            Field::choice(field, "console-remote", remotes.iter().map(|remote| (&remote.name, &remote.name)));
        super::plan_page::dialog(page, "switch_site", title)
            .for_administrators()
            .acting_on("label", label)
            .help("console-switch-help")
            .field(choice)
            .then("/jobs")
    };
    let remote =
        || remote_choice(remotes).value(plan.machines.first().map_or("", |machine| machine.remote.as_str()));
    html! {
        @if !plan.machines.is_empty() {
            (dialog("start_rehearsal", "console-rehearse", "console-rehearse").help("console-rehearse-help").hidden("at_ms", at))
            (dialog("schedule_rehearsal", "console-schedule-rehearsal", "console-save").field(Field::text("every_seconds", "console-rehearse-every").value("7d")))
            (dialog("promote_by_label", "console-promote-title", "console-promote").hidden("at_ms", at)
                .fields((plan.missing_disks > 0).then(|| Field::check("partial", "console-promote-partial")))
                .danger(label, "console-promote-by-label-warning"))
        }
        @if !remotes.is_empty() {
            (switch("to", "console-switch-to").field(Field::check("force", "console-switch-force")))
            (switch("from", "console-switch-from"))
            (dialog("reverse_by_label", "console-reverse-title", "console-reverse").field(remote()).danger(label, "console-reverse-warning"))
            (dialog("accept_by_label", "console-accept-by-label-title", "console-save")
                .field(remote()).danger(label, "console-accept-by-label-warning"))
        }
    }
}

fn disks(page: &Page, machines: &[RecoveryMachine]) -> Html {
    let mut all = Vec::from_iter(
        machines.iter().flat_map(|machine| machine.disks.iter().map(move |disk| (machine, disk))),
    );
    all.sort_by_key(|(machine, disk)| (!disk.missing, !machine.late));
    let rows = Vec::from_iter(all.iter().take(MAX_ROWS).map(|(machine, disk)| row(page, machine, disk)));
    let head = [
        "console-recovery-machine",
        "console-name",
        "console-state",
        "console-last-point",
        "console-objective",
        "console-volume",
    ];
    html! {
        (page.table(&head, rows))
        @if all.len() > MAX_ROWS { p { (page.text(&message!("console-and-more", count = all.len() - MAX_ROWS))) } }
    }
}

fn row(page: &Page, machine: &RecoveryMachine, disk: &RecoveryDisk) -> Vec<Html> {
    let state = match disk.state.as_str() {
        "ready" => page.label("console-recovery-ready"),
        "cloned" if machine.late => page.label("console-recovery-late"),
        "cloned" => page.label("console-recovery-cloned"),
        "not-cloned" => page.label("console-recovery-not-cloned"),
        "no-point" => page.label("console-recovery-no-point"),
        "other-point" => page.label("console-recovery-other-point"),
        "name-taken" => page.label("console-recovery-name-taken"),
        "blocked" => page.label("console-recovery-blocked"),
        "not-sent" => page.label("console-recovery-not-sent"),
        "deleted" | "replaced" => page.label("console-recovery-deleted"),
        other => page.language.term(other),
    };
    let is_ready = matches!(disk.state.as_str(), "ready" | "cloned");
    let is_bad = disk.missing || is_ready && machine.late;
    let ages = [machine.age_seconds, machine.objective_seconds].into_iter().flatten().filter(|_| is_ready);
    vec![
        cell(format!("{}:{}", machine.remote, machine.name)),
        html! { (disk.name) small.long { (disk.description) } },
        html! { span.state.error[is_bad].ok[is_ready && !is_bad] { (state) } },
        machine.point_ms.filter(|_| is_ready).map(time).unwrap_or_default(),
        cell(Vec::from_iter(ages.map(gemel_rpc::time::show_duration)).join(" / ")),
        html! { @if !disk.volume.is_empty() { (volume_link(&disk.volume)) } },
    ]
}

/// Missing disks come first. `gemel replication promote --dry-run` shows all.
const MAX_ROWS: usize = 600;
