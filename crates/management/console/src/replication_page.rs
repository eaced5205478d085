//! The Replication page: replicated volumes with the age of their last recovery points, and the paired clusters.

use axum::response::Response;
use maud::{Html, html};
use tonic::Request;

use super::dialog::Field;
use super::html::{cell, time};
use super::layout::{Content, Page, Unavailable};
use super::widgets::{card, meter, row_actions, volume_link};
use gemel_rpc::management::management_server::Management;
use gemel_rpc::management::{ListRemotesRequest, Remote, Replication};
use gemel_rpc::size::show as size;
use gemel_rpc::time::{show_duration, show_interval};

/// `GET /replication`
pub async fn replication(page: Page) -> Result<Response, Unavailable> {
    let remotes =
        page.require(page.service().list_remotes(Request::new(ListRemotesRequest {})).await)?.remotes;
    let mut all: Vec<_> =
        page.status.volumes.iter().filter_map(|volume| volume.replication.as_ref()).collect();
    all.sort_by_key(|replication| {
        (["ok", "transferring"].contains(&replication.state.as_str()), &replication.volume)
    });
    let rows: Vec<_> =
        all.iter().take(MAX_ROWS).map(|replication| row(&page, replication, &remotes)).collect();
    let head = [
        "console-volume",
        "console-direction",
        "console-state",
        "console-last-point",
        "console-objective",
        "",
    ];
    let remote_rows: Vec<_> = remotes.iter().map(|remote| remote_row(&page, remote)).collect();
    let remote_head = [
        "console-name",
        "console-state",
        "console-space-here",
        "console-keep-points",
        "console-bandwidth-limits",
        "",
    ];
    let pairing = html! {
        (page.dialog("add_remote", "console-add-remote-title", "console-save").for_administrators().help("console-add-remote-help")
            .fields([Field::text("name", "console-name"), Field::secret("token", "console-pairing-token", "off"), addresses()]))
        (page.dialog("create_remote_token", "console-remote-token-title", "console-create").for_administrators().help("console-remote-token-help")
            .fields([Field::text("name", "console-name").optional(), addresses()]).fields(limits(None)))
    };
    let recovery = super::recovery_card::recovery(&page, &remotes).await;
    let main = html! {
        @if !(all.is_empty() && remotes.is_empty()) { (recovery) }
        (card(page.label("console-replicated-volumes"), "", html! {
            (page.table(&head, rows))
            @if all.len() > MAX_ROWS {
                p { (page.language.render(&gemel_message::message!("console-and-more", count = all.len() - MAX_ROWS))) }
            }
        }))
        (card(page.label("console-remotes"), pairing, page.table(&remote_head, remote_rows)))
    };
    let actions = html! {
        @if !remotes.is_empty() {
            (page.dialog("add_replication", "console-replicate-title", "console-save").for_administrators().primary()
                .help("console-replicate-help")
                .fields([Field::text("volumes", "console-volumes"), remote_choice(&remotes)]).fields(schedule(None)))
        }
    };
    Ok(page.respond(Content { actions, ..Content::live(page.label("console-replication"), main) }))
}

/// A replication's state, with its progress or its problem.
pub fn state(page: &Page, own: &Replication) -> Html {
    let class = match own.state.as_str() {
        "ok" | "transferring" => "ok",
        "behind" | "paused" | "unreachable" => "warning",
        "failed" | "diverged" => "error",
        _ => "",
    };
    html! {
        span class={ "state " (class) } { (page.language.term(&own.state)) }
        @if let Some(transfer) = own.transfer {
            small { (meter(transfer.percent.into(), 100, format!("{} %, {}", transfer.percent, size(transfer.data_bytes)))) }
        }
        @if !own.problem.is_empty() { small.long { (page.language.render_field(&own.problem, &own.problem_text)) } }
    }
}

/// A volume's role, and the other end.
pub(crate) fn direction(page: &Page, own: &Replication) -> Html {
    let arrow = match own.role.as_str() {
        "source" => " → ",
        "replica" => " ← ",
        _ => " · ",
    };
    html! { (page.language.term(&own.role)) (arrow) (own.remote) ":" (own.remote_volume) }
}

fn row(page: &Page, own: &Replication, remotes: &[Remote]) -> Vec<Html> {
    let volume = &own.volume;
    let dialog = |call, opener, submit| {
        page.dialog(call, opener, submit).for_administrators().acting_on("volume", volume)
    };
    let pause = if own.paused { "console-resume-replication" } else { "console-pause-replication" };
    let remove = dialog("remove_replication", "console-remove-title", "console-remove")
        .help("console-remove-replication-help");
    let promote = || {
        dialog("promote_replica", "console-promote-title", "console-promote")
            .fields(
                own.snapshot
                    .starts_with("before-replication-")
                    .then(|| Field::check("partial", "console-promote-as-it-was")),
            )
            .danger(volume, "console-promote-warning")
    };
    let accept = || {
        dialog("accept_replication", "console-accept-title", "console-save")
            .field(remote_choice(remotes).value(&own.remote))
            .danger(volume, "console-accept-warning")
    };
    let buttons = row_actions(html! {
        @match own.role.as_str() {
            "source" => {
                @if own.state == "diverged" { (accept()) (promote()) }
                (page.button("run_replication", "console-send-now").hidden("volume", volume))
                (page.button("set_replication", pause).for_administrators().hidden("volume", volume).hidden("paused", !own.paused))
                (dialog("set_replication", "console-replication-schedule-title", "console-save").fields(schedule(Some(own))))
                (remove)
            }
            "replica" if !own.snapshot.is_empty() => {
                (dialog("clone_volume", "console-test-recovery-title", "console-create").help("console-test-recovery-help")
                    .field(Field::text("name", "console-name").value(format!("{volume}-test"))))
                // An incoming copy is taken by promoting its source.
                @if !volume.contains("-incoming-") { (promote()) }
            }
            "promoted" => {
                (dialog("reverse_replication", "console-reverse-title", "console-reverse")
                    .field(remote_choice(remotes).value(&own.remote)).danger(volume, "console-reverse-warning"))
                (accept())
                (remove)
            }
            _ => {}
        }
    });
    let others: Vec<_> = own.group.iter().filter(|member| *member != volume).map(String::as_str).collect();
    vec![
        html! { (volume_link(volume)) @if !others.is_empty() { small.long { "+ " (others.join(", ")) } } },
        direction(page, own),
        state(page, own),
        own.last_point_ms.map(time).unwrap_or_default(),
        match own.age_seconds {
            Some(age) => meter(
                age,
                own.objective_seconds,
                format!("{} / {}", show_duration(age), show_duration(own.objective_seconds)),
            ),
            None => cell(show_duration(own.objective_seconds)),
        },
        buttons,
    ]
}

fn remote_row(page: &Page, remote: &Remote) -> Vec<Html> {
    let (name, language) = (&remote.name, page.language);
    let dialog =
        |call, opener, submit| page.dialog(call, opener, submit).for_administrators().acting_on("name", name);
    let bandwidth = if remote.bandwidth.is_empty() { "none" } else { &remote.bandwidth };
    let buttons = row_actions(html! {
        (dialog("set_remote", "console-remote-limits-title", "console-save").help("console-remote-limits-help")
            .fields(limits(Some(remote))).field(Field::text("bandwidth", "console-bandwidth-limits").value(bandwidth)))
        (dialog("set_remote_objective", "console-remote-objective-title", "console-save").help("console-remote-objective-help")
            .field(Field::text("objective_seconds", "console-objective")))
        (dialog("prune_replicas", "console-prune", "console-prune").danger(name, "console-prune-warning"))
        (dialog("remove_remote", "console-remove-title", "console-remove").danger(name, "console-remove-remote-warning"))
    });
    let (class, state) = if remote.connected { ("ok", "connected") } else { ("error", "disconnected") };
    vec![
        html! { (name) small.long { (remote.addresses.join(", ")) } },
        html! { span class={ "state " (class) } { (language.term(state)) } },
        match remote.quota_bytes {
            0 => cell(size(remote.used_bytes)),
            quota => {
                meter(remote.used_bytes, quota, format!("{} / {}", size(remote.used_bytes), size(quota)))
            }
        },
        cell(show_interval(remote.keep_seconds)),
        cell(&remote.bandwidth),
        buttons,
    ]
}

pub(crate) fn remote_choice(remotes: &[Remote]) -> Field {
    Field::choice("remote", "console-remote", remotes.iter().map(|remote| (&remote.name, &remote.name)))
}

fn addresses() -> Field {
    Field::text("addresses", "console-remote-addresses").optional()
}

fn limits(remote: Option<&Remote>) -> [Field; 2] {
    // A token's fields are empty, so that pairing again keeps the limits.
    let (quota, keep) = remote
        .map(|remote| (super::volume_page::exact(remote.quota_bytes), show_interval(remote.keep_seconds)))
        .unwrap_or_default();
    [
        Field::text("quota_bytes", "console-remote-quota").optional().value(quota),
        Field::text("keep_seconds", "console-keep-points-field").optional().value(keep),
    ]
}

fn schedule(own: Option<&Replication>) -> [Field; 2] {
    let objective = own.filter(|replication| replication.objective_seconds != 2 * replication.every_seconds);
    [
        Field::text("every_seconds", "console-replicate-every")
            .value(show_interval(own.map_or(900, |replication| replication.every_seconds))),
        Field::text("objective_seconds", "console-objective-field").optional().value(
            objective.map(|replication| show_interval(replication.objective_seconds)).unwrap_or_default(),
        ),
    ]
}

/// Volumes that need attention come first. `gemel replication list` shows all.
const MAX_ROWS: usize = 200;
