//! The parts of a volume's page about its past: snapshots, their schedules, and the retention window.

use maud::{Html, html};
use tonic::Request;

use super::Console;
use super::dialog::{Dialog, Field};
use super::html::{cell, time};
use super::layout::Page;
use super::list::{Column, Row, list};
use super::widgets::{card, row_actions, volume_link};
use gemel_api::management::PEER_QUERY_TIMEOUT;
use gemel_message::message;
use gemel_rpc::management::management_server::Management;
use gemel_rpc::management::{ListSnapshotsRequest, Snapshot, Volume};
use gemel_rpc::time::show_full_duration;

/// The snapshots of a volume, oldest first. `None` if the volume is offline or its primary does not respond in time.
pub(crate) async fn snapshots_of(console: &Console, volume: &str) -> Option<Vec<Snapshot>> {
    let wanted =
        Request::new(ListSnapshotsRequest { volume: volume.to_owned(), only_here: false, space: true });
    let listed =
        tokio::time::timeout(PEER_QUERY_TIMEOUT * 2, console.calls.look().list_snapshots(wanted)).await;
    Some(listed.ok()?.ok()?.into_inner().snapshots)
}

pub(crate) fn snapshot_parts(page: &Page, volume: &Volume, snapshots: Option<&[Snapshot]>) -> Html {
    let columns: [Column<Snapshot>; 7] = [
        Column::by_largest(page.label("console-created"), "created", |snapshot| snapshot.taken_ms),
        Column::by_text(page.label("console-name"), "name", |snapshot| &snapshot.name),
        Column::plain(page.label("console-type")),
        Column::by_largest(page.label("console-frees"), "frees", |snapshot| snapshot.unique_bytes()),
        Column::plain(page.label("console-protected-until")),
        Column::plain(page.label("console-clones")),
        Column::plain(""),
    ];
    let title = page.label("console-snapshots");
    let rows = match snapshots {
        Some(all) => {
            list(page, title, all.iter().collect(), &columns, |snapshot| row(page, &volume.name, snapshot))
        }
        None => html! { p.empty { (page.label("console-snapshots-unknown")) } },
    };
    html! {
        (card(title, "", rows))
        div.columns { (schedule_part(page, volume)) (window_part(page, volume)) }
    }
}

pub(crate) fn create_dialog<'a>(page: &'a Page, volume: &str) -> Dialog<'a> {
    page.dialog("create_snapshot", "console-create-snapshot-title", "console-create")
        .acting_on("volume", volume)
        .fields([
            Field::text("name", "console-snapshot-name").optional(),
            Field::date("protected_until_ms", "console-protect-until").optional(),
            Field::check("crash_consistent", "console-crash-consistent"),
        ])
}

/// Clones the volume's current state, unless the caller adds a snapshot or a time.
pub(crate) fn clone_dialog<'a>(page: &'a Page, volume: &str, opener: &'static str) -> Dialog<'a> {
    let dialog = page.dialog("clone_volume", opener, "console-clone").acting_on("volume", volume);
    dialog.fields([
        Field::text("name", "console-clone-name"),
        Field::text("size_bytes", "console-clone-size").optional(),
    ])
}

/// `select` adds the snapshot or the time.
fn roll_back_dialog<'a>(
    page: &'a Page,
    volume: &str,
    opener: &'static str,
    select: impl FnOnce(Dialog<'a>) -> Dialog<'a>,
) -> Dialog<'a> {
    let dialog = page.dialog("roll_back_snapshot", opener, "console-roll-back").for_administrators();
    select(dialog.acting_on("volume", volume))
        .field(Field::check("force", "console-force-roll-back"))
        .field(Field::check("discard", "console-discard-contents"))
        .danger(volume, "console-roll-back-warning")
}

fn row(page: &Page, volume: &str, snapshot: &Snapshot) -> Row {
    let (name, whole) = (&snapshot.name, format!("{volume}@{}", snapshot.name));
    let buttons = match snapshot.only_on.as_str() {
        "" => row_actions(html! {
            (clone_dialog(page, volume, "console-clone-title").about(&whole).hidden("snapshot", name))
            (page.dialog("allow_access", "console-export-title", "console-allow").acting_on("volume", &whole).hidden("read_only", true).help("console-export-help")
                .field(Field::text("initiator", "console-initiator-or-group")))
            (roll_back_dialog(page, volume, "console-roll-back-title", |dialog| dialog.about(&whole).hidden("name", name)))
            (page.dialog("delete_snapshot", "console-delete-title", "console-delete").for_administrators().about(&whole)
                .hidden("volume", volume).hidden("name", name)
                .fields((!snapshot.clones.is_empty()).then(|| Field::check("deferred", "console-deferred")))
                .danger(name, "console-delete-snapshot-warning"))
        }),
        node => page.text(&message!("console-only-on-node", node)),
    };
    let cells = vec![
        time(snapshot.taken_ms),
        cell(name),
        cell(if snapshot.policy.is_empty() { page.language.term(&snapshot.kind) } else { &snapshot.policy }),
        cell(snapshot.unique_bytes.map(gemel_rpc::size::show).unwrap_or_default()),
        snapshot.protected_until_ms.map(time).unwrap_or_default(),
        html! { @for clone in &snapshot.clones { (volume_link(clone)) " " } },
        buttons,
    ];
    (name.clone(), cells)
}

fn schedule_part(page: &Page, volume: &Volume) -> Html {
    let name = &volume.name;
    let schedules = &volume.snapshot_schedules;
    let protection = |seconds| {
        if seconds == 0 { page.label("console-no").to_owned() } else { show_full_duration(seconds) }
    };
    let rows = schedules.iter().map(|schedule| {
        let remove = page.button("set_snapshot_schedule", "console-remove").for_administrators();
        let remove = remove.hidden("volume", name).hidden("every_seconds", schedule.every_seconds);
        vec![
            cell(show_full_duration(schedule.every_seconds)),
            cell(schedule.keep.to_string()),
            cell(protection(schedule.protect_seconds)),
            row_actions(remove),
        ]
    });
    let mut policies =
        gemel_plan::policies::list(&page.console.control.core.state(), gemel_control::control::now_ms());
    policies.retain(|policy| volume.policies.contains(&policy.name));
    let of_policies =
        policies.iter().flat_map(|policy| policy.schedules.iter().map(move |schedule| (policy, schedule)));
    let rows = rows.chain(of_policies.map(|(policy, schedule)| {
        let source = page.language.render(&message!("console-from-policy", policy = policy.name));
        vec![
            cell(format!("{} {} {}", show_full_duration(schedule.every_seconds), schedule.days, schedule.at)),
            cell(schedule.keep.to_string()),
            cell(protection(schedule.protect_seconds)),
            html! { a href="/policies" { (source) } },
        ]
    }));
    let head = ["console-schedule-interval", "console-schedule-keep", "console-schedule-protection", ""];
    let set =
        page.dialog("set_snapshot_schedule", "console-schedule-title", "console-save").for_administrators();
    let set = set.acting_on("volume", name).fields([
        Field::text("schedule.every_seconds", "console-schedule-interval-field"),
        Field::text("schedule.keep", "console-schedule-keep"),
        Field::text("schedule.protect_seconds", "console-schedule-protection-field").optional(),
        Field::confirmation("console-schedule-warning", name).optional(),
    ]);
    card(page.label("console-schedules"), set, page.table(&head, rows))
}

/// The retention window: its oldest recovery point, cloning and rolling back to a point in time, and its length.
fn window_part(page: &Page, volume: &Volume) -> Html {
    let name = &volume.name;
    let is_on = volume.retention_seconds > 0;
    let window = if is_on { show_full_duration(volume.retention_seconds) } else { String::new() };
    let set =
        page.dialog("set_retention_window", "console-retention-title", "console-save").for_administrators();
    let set =
        set.acting_on("volume", name).field(Field::text("seconds", "console-retention-field").value(window));
    let set = set.fields(is_on.then(|| Field::confirmation("console-retention-warning", name).optional()));
    let when = || Field::time("at_ms", "console-point-in-time");
    let body = html! {
        @match volume.kept_since_ms {
            Some(since) => {
                p { (page.label("console-oldest-recovery-point")) " " (time(since)) }
                (row_actions(html! {
                    (clone_dialog(page, name, "console-clone-time-title").field(when()))
                    (roll_back_dialog(page, name, "console-roll-back-time-title", |dialog| dialog.field(when())))
                }))
            }
            None => p.empty { (page.label("console-no-recovery-points")) },
        }
    };
    card(page.label("console-point-in-time-recovery"), set, body)
}
