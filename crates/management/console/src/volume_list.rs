//! The list of volumes with its bulk actions, and the list of deleted volumes that can still be restored.

use axum::response::Response;
use maud::{Html, ToHtml, html};
use tonic::Request;

use super::dialog::{Dialog, Field};
use super::host_pages::initiator_field;
use super::html::{cell, hidden, time};
use super::layout::{Content, Page, Unavailable};
use super::list::{Column, Row, list, search};
use super::visitor::{EACH, EACH_FIELD};
use super::volume_page::{labels, node_choices, state, tier_field};
use super::widgets::{meter, node_name, row_actions, tabs, volume_link};
use super::{group_dialogs, present};
use gemel_base::units::VolumeId;
use gemel_cluster::state::user::Role;
use gemel_message::message;
use gemel_rpc::management::management_server::Management;
use gemel_rpc::management::{ListVolumesRequest, Volume};
use gemel_rpc::size::show as size;

/// `GET /volumes`
pub async fn volumes(page: Page) -> Result<Response, Unavailable> {
    page.require_status()?;
    let is_deleted = page.query.get("view") == "deleted";
    let is_unprotected = page.query.get("view") == "unprotected";
    let wanted = ListVolumesRequest {
        search: page.query.get("search").to_owned(),
        deleted: is_deleted,
        unprotected: is_unprotected,
        ..Default::default()
    };
    let table = if is_deleted {
        let listed = page.require(page.service().list_volumes(Request::new(wanted)).await)?;
        deleted_table(&page, &listed.volumes)
    } else {
        live_table(&page, page.status.volumes.iter().filter(|volume| wanted.matches(volume)).collect())
    };
    let title = page.label("console-volumes");
    let views = [
        ("/volumes".to_owned(), title, !is_deleted && !is_unprotected),
        ("/volumes?view=unprotected".to_owned(), page.label("console-unprotected"), is_unprotected),
        ("/volumes?view=deleted".to_owned(), page.label("console-deleted"), is_deleted),
    ];
    let main = html! {
        (tabs(title, views))
        section.card {
            div.toolbar {
                (search(&page, "console-search-volumes", &["view"]))
                @if !is_deleted { (bulk_buttons(&page)) }
            }
            (table)
        }
    };
    let actions = html! { (present::dialog(&page).primary()) (create_dialog(&page)) (super::migration_part::dialog(&page)) (bulk_dialog(&page)) };
    Ok(page.respond(Content { actions, ..Content::live(title, main) }))
}

fn create_dialog(page: &Page) -> Dialog<'_> {
    page.dialog("create_volume", "console-create-volume-title", "console-create").then("/volumes").fields([
        Field::text("name", "console-name"),
        Field::text("size_bytes", "console-size-field"),
        Field::text("description", "console-description").optional(),
        Field::text("labels", "console-labels-field").optional(),
        Field::choice("sector_bytes", "console-sector-size", [("512", "512"), ("4096", "4096")]),
        Field::choice(
            "primary",
            "console-initial-primary",
            node_choices(page, Some("console-least-loaded-node")),
        ),
        tier_field(page),
        Field::check("local", "console-local-volume"),
    ])
}

fn live_table(page: &Page, volumes: Vec<&Volume>) -> Html {
    let can_select = page.may(Role::Operator);
    let select_all =
        html! { input type="checkbox" hidden data-select-all aria-label=(page.label("console-select-all")); };
    let mut columns: Vec<Column<Volume>> = vec![
        Column::by_text(page.label("console-name"), "name", |volume| &volume.name),
        // The states are numbered from best to worst.
        Column::by_largest(page.label("console-state"), "state", |volume| volume.state.unsigned_abs().into()),
        Column::by_text(page.label("console-primary-node"), "node", |volume| &volume.primary),
        Column::by_largest(page.label("console-size"), "size", |volume| volume.size_bytes),
        Column::by_largest(page.label("console-used"), "used", |volume| volume.used_bytes),
        Column::by_largest(page.label("console-sessions"), "sessions", |volume| volume.sessions.into()),
        Column::plain(page.label("console-hosts")),
        Column::plain(page.label("console-protection")),
        Column::plain(page.label("console-labels")),
    ];
    let control = page.console.control.core.state();
    let hosts = |volume: &Volume| {
        let entries = control.volume_by_id(VolumeId(volume.id)).into_iter().flat_map(|record| &record.access);
        Vec::from_iter(entries.map(ToString::to_string)).join(", ")
    };
    if can_select {
        columns.insert(0, Column::plain(select_all));
    }
    list(page, page.label("console-volumes"), volumes, &columns, |volume| {
        let name = &volume.name;
        let select =
            html! { input type="checkbox" name="selected" value=(name) form="bulk" aria-label=(name); };
        let cells = [
            html! { (volume_link(name)) @if !volume.description.is_empty() { small.long { (volume.description) } } },
            state(page, volume),
            node_name(page, &volume.primary),
            cell(size(volume.size_bytes)),
            meter(volume.used_bytes, volume.size_bytes, size(volume.used_bytes)),
            cell(volume.sessions.to_string()),
            html! { div.long { (hosts(volume)) } },
            protection(page, volume),
            html! { div.long { (labels(volume)) } },
        ];
        (name.clone(), can_select.then_some(select).into_iter().chain(cells).collect())
    })
}

/// A volume's policies, or whether it is protected without one.
fn protection(page: &Page, volume: &Volume) -> Html {
    match volume.protected {
        Some(false) => html! { (page.label("console-no")) },
        Some(true) if volume.policies.is_empty() => html! { (page.label("console-yes")) },
        _ => html! { a href="/policies" { (volume.policies.join(", ")) } },
    }
}

fn deleted_table(page: &Page, volumes: &[Volume]) -> Html {
    let columns: [Column<Volume>; 5] = [
        Column::by_text(page.label("console-name"), "name", |volume| &volume.name),
        Column::by_largest(page.label("console-size"), "size", |volume| volume.size_bytes),
        Column::by_largest(page.label("console-deleted-at"), "deleted", |volume| volume.deleted_ms()),
        Column::plain(page.label("console-kept-until")),
        Column::plain(""),
    ];
    let row = |volume: &Volume| -> Row {
        let name = &volume.name;
        let undelete =
            page.button("undelete_volume", "console-undelete").hidden("name", name).then("/volumes");
        let purge = page.dialog("purge_volume", "console-purge-title", "console-purge").for_administrators();
        let purge = purge.acting_on("name", name).danger(name, "console-purge-warning");
        let until = volume
            .purge_ms
            .map_or_else(|| page.text(&message!("console-needed-by", clone = volume.needed_by)), time);
        let times = [time(volume.deleted_ms()), until];
        let buttons = row_actions(html! { (undelete) (purge) });
        (
            name.clone(),
            [cell(name), cell(size(volume.size_bytes))].into_iter().chain(times).chain([buttons]).collect(),
        )
    };
    html! {
        p.muted { (page.label("console-deleted-help")) }
        (list(page, page.label("console-deleted"), volumes.iter().collect(), &columns, row))
    }
}

/// The buttons reload the page with the selection in its query, and [`bulk_dialog`] then opens.
fn bulk_buttons(page: &Page) -> Html {
    let actions = [
        ("snapshot", "console-snapshot-title", Role::Operator),
        ("group", "console-group-snapshot-title", Role::Operator),
        ("clone", "console-clone-title", Role::Operator),
        ("rollback", "console-roll-back-title", Role::Administrator),
        ("allow", "console-allow-host-title", Role::Operator),
        ("label", "console-label-title", Role::Operator),
        ("protect", "console-protect-title", Role::Operator),
        ("move", "console-move-title", Role::Operator),
        ("delete", "console-delete-title", Role::Administrator),
    ];
    let is_offered = |name: &str, least| page.may(least) && (name != "move" || page.status.nodes.len() > 1);
    html! {
        form #bulk.actions method="get" action="/volumes" {
            @for name in ["view", "search", "sort", "rows", "page"] {
                @if !page.query.get(name).is_empty() { (hidden(name, page.query.get(name))) }
            }
            @for (name, label, least) in actions {
                @if is_offered(name, least) { button name="bulk" value=(name) { (page.label(label)) } }
            }
        }
    }
}

fn bulk_dialog(page: &Page) -> Html {
    let (action, selected) = (page.query.get("bulk"), page.query.all("selected").collect::<Vec<_>>());
    if selected.is_empty() {
        return html! {};
    }
    let (dialog, field) = match action {
        "snapshot" => {
            let dialog = page.dialog("create_snapshot", "console-snapshot-title", "console-create");
            (dialog.field(Field::text("name", "console-snapshot-name").optional()), "volume")
        }
        "allow" => {
            let dialog = page.dialog("allow_access", "console-allow-host-title", "console-allow");
            (
                dialog.fields([
                    initiator_field(page),
                    Field::check("read_only", "console-read-only"),
                    Field::check("own_target", "console-own-target"),
                ]),
                "volume",
            )
        }
        "label" => {
            let dialog = page.dialog("set_volume", "console-label-title", "console-save");
            (dialog.field(Field::text("labels", "console-add-labels-field")), "name")
        }
        "protect" => {
            let names: Vec<String> =
                page.console.control.core.state().policies().keys().map(ToString::to_string).collect();
            let dialog = page
                .dialog("attach_policy", "console-protect-title", "console-save")
                .hidden("volumes", selected.join(","));
            let choice = Field::choice("name", "console-policy", names.iter().map(|name| (name, name)));
            return dialog.field(choice).then(&page.link(&[])).open().to_html();
        }
        "move" => {
            let dialog = page.dialog("move_volume", "console-move-title", "console-move");
            (dialog.field(Field::choice("to", "console-destination-node", node_choices(page, None))), "name")
        }
        "delete" => {
            let dialog =
                page.dialog("delete_volume", "console-delete-title", "console-delete").for_administrators();
            let dialog = dialog.fields([
                Field::check("force", "console-force-delete"),
                Field::check("deferred", "console-deferred"),
            ]);
            (dialog.danger(&selected.len().to_string(), "console-delete-volumes-warning"), "name")
        }
        _ => match group_dialogs::dialog(page, action, selected.len()) {
            Some(dialog) => (dialog, "volumes"),
            None => return html! {},
        },
    };
    let names = selected.join(", ");
    let subject =
        page.language.translate(&message!("console-selected-volumes", count = selected.len(), names = names));
    let again: Vec<_> = selected.iter().map(|name| ("selected", *name)).chain([("bulk", action)]).collect();
    let dialog = match field {
        "volumes" => dialog.about(&subject).hidden(field, names),
        _ => dialog.about(&subject).hidden(EACH, names).hidden(EACH_FIELD, field),
    };
    dialog.back(&page.link(&again), &page.link(&[])).open().to_html()
}
