//! A volume's page: its details, the hosts that may use it, and its settings.

use axum::extract::Path;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use maud::{Html, html};
use tonic::Request;

use super::actions::SHOWN_LABELS;
use super::dialog::{Dialog, Field};
use super::host_pages::{access_mode, connected_part, rejected_logins_part, revoke_dialog};
use super::html::cell;
use super::layout::{Content, Page};
use super::migration_part::migration_part;
use super::plan_page;
use super::replication_page;
use super::snapshot_part::{clone_dialog, create_dialog, snapshot_parts, snapshots_of};
use super::top_page::throughput;
use super::verification_part::verification_part;
use super::widgets::{badge, card, facts, meter, node_name, row_actions, volume_link};
use super::{host_commands, present};
use gemel_rpc::management::management_server::Management;
use gemel_rpc::management::{
    AccessEntry, GetVerificationRequest, GetVolumeRequest, ListAccessRequest, ListHostsRequest,
    ListMigrationsRequest, Node, NodeState, Volume, VolumeState,
};
use gemel_rpc::size::show as size;
use gemel_rpc::time::show_duration;

/// `GET /volumes/NAME`
pub async fn volume(Path(name): Path<String>, page: Page) -> Response {
    let calls = page.service();
    let volume = match calls.get_volume(Request::new(GetVolumeRequest { name: name.clone() })).await {
        Ok(volume) => volume.into_inner(),
        Err(refusal) => {
            let main = html! { p.notice.bad { (page.language.render_status(&refusal)) } };
            let shown = page.respond(Content { title: &name, main, ..Content::default() });
            return (StatusCode::NOT_FOUND, shown).into_response();
        }
    };
    let name = &volume.name;
    let (snapshots, access, hosts, verification, migrations) = tokio::join!(
        snapshots_of(&page.console, name),
        calls.list_access(Request::new(ListAccessRequest { volume: name.clone() })),
        calls.list_hosts(Request::new(ListHostsRequest { volume: name.clone() })),
        calls.get_verification(Request::new(GetVerificationRequest { name: name.clone() })),
        calls.list_migrations(Request::new(ListMigrationsRequest { volume: name.clone() })),
    );
    let access = access.map(|listed| listed.into_inner().entries).unwrap_or_default();
    let hosts = hosts.map(|listed| listed.into_inner().hosts).unwrap_or_default();
    let access_actions = html! {
        a.button href=(page.link(&[("connect", "linux")])) { (page.label("console-host-commands")) }
        (present::allow_dialog(&page, Some(name)))
    };
    let main = html! {
        div.columns {
            (card(page.label("console-overview"), describe_dialogs(&page, &volume), details(&page, &volume)))
            (card(page.label("console-host-access"), access_actions, html! {
                (connection(&page, &volume))
                (access_table(&page, &access))
                @if hosts.is_empty() { (rejected_logins_part(&page)) }
            }))
        }
        @if !hosts.is_empty() { (card(page.label("console-connected-hosts"), "", connected_part(&page, hosts.iter().collect()))) }
        @for own in migrations.iter().flat_map(|listed| &listed.get_ref().migrations) { (migration_part(&page, own)) }
        (snapshot_parts(&page, &volume, snapshots.as_deref()))
        @if let Ok(own) = &verification { (verification_part(&page, own.get_ref())) }
        (card(page.label("console-manage-volume"), "", row_actions(settings(&page, &volume))))
    };
    let actions = html! {
        (create_dialog(&page, name).primary())
        (dialog(&page, &volume, "resize_volume", "console-expand-title", "console-expand")
            .field(Field::text("size_bytes", "console-new-size-or-growth").value(exact(volume.size_bytes))))
        (clone_dialog(&page, name, "console-clone-title"))
        a.button href={ "/top?volume=" (name) } { (page.label("console-load")) }
        (host_commands::dialog(&page, &volume, &access, &hosts))
    };
    page.respond(Content { actions, ..Content::live(name, main) })
}

/// A volume's state, with the progress of a resync.
pub fn state(page: &Page, volume: &Volume) -> Html {
    html! {
        (badge::<VolumeState>(page.language, volume.state))
        @if volume.mirrored == Some(false) { " " span.tag { (page.label("console-not-mirrored")) } }
        @if volume.snapshot_export { " " span.tag { (page.label("console-snapshot-export")) } }
        @if let Some(resync) = &volume.resync {
            " " (meter(resync.copied_bytes, resync.to_copy_bytes, html! {
                (size(resync.copied_bytes)) " / " (size(resync.to_copy_bytes))
                @if let Some(seconds) = resync.remaining_seconds { " (" (show_duration(seconds)) ")" }
            }))
        }
    }
}

/// A volume's labels, each a link to the volumes that have it.
pub fn labels(volume: &Volume) -> Html {
    html! {
        @for label in label_texts(volume) {
            a.tag href={ "/volumes?search=" (form_urlencoded::byte_serialize(label.as_bytes()).collect::<String>()) } { (label) }
        }
    }
}

fn label_texts(volume: &Volume) -> Vec<String> {
    let mut texts: Vec<_> = volume.labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
    texts.sort();
    texts
}

fn details(page: &Page, volume: &Volume) -> Html {
    let language = page.language;
    let origin = html! {
        @if let Some((origin, snapshot)) = volume.origin.split_once('@') { (volume_link(origin)) "@" (snapshot) }
    };
    let progress = |percent: u32| meter(percent.into(), 100, format!("{percent} %"));
    let limit = |value: u64, text: String| html! { @if value > 0 { (text) } };
    let detach = volume.detach.as_ref().map(|detach| {
        html! { (progress(detach.percent)) " " (language.render_field(&detach.waiting, &detach.waiting_text)) }
    });
    let replication = volume.replication.as_ref().map(|replication| {
        html! { a href="/replication" { (replication_page::direction(page, replication)) } " " (replication_page::state(page, replication)) }
    });
    facts([
        (page.label("console-state"), state(page, volume)),
        (page.label("console-offline-reason"), language.render_field(&volume.trouble, &volume.trouble_text)),
        (page.label("console-description"), cell(&volume.description)),
        (page.label("console-labels"), labels(volume)),
        (page.label("console-size"), cell(size(volume.size_bytes))),
        (page.label("console-used"), meter(volume.used_bytes, volume.size_bytes, size(volume.used_bytes))),
        (page.label("console-snapshot-space"), cell(size(volume.snapshot_bytes))),
        (page.label("console-quota-in-force"), limit(volume.quota_bytes, size(volume.quota_bytes))),
        (page.label("console-reserved"), limit(volume.reserved_bytes, size(volume.reserved_bytes))),
        (page.label("console-iops-in-force"), limit(volume.iops_limit, volume.iops_limit.to_string())),
        (
            page.label("console-bandwidth-in-force"),
            limit(volume.bytes_per_second_limit, throughput(volume.bytes_per_second_limit)),
        ),
        (page.label("console-mirrored"), cell(language.yes_or_no(volume.mirrored))),
        (page.label("console-primary-node"), node_name(page, &volume.primary)),
        (page.label("console-home-node"), cell(&volume.home)),
        (page.label("console-last-change"), language.render_field(&volume.reason, &volume.reason_text)),
        (page.label("console-replication"), replication.unwrap_or_default()),
        (page.label("console-clone-origin"), origin),
        (page.label("console-detach-progress"), detach.unwrap_or_default()),
        (page.label("console-rollback-progress"), volume.rollback_percent.map(progress).unwrap_or_default()),
        (page.label("console-tier-policy"), tier_policy(page, volume)),
        (page.label("console-compression"), compression(page, volume)),
    ])
}

fn compression(page: &Page, volume: &Volume) -> Html {
    html! {
        (page.language.yes_or_no(volume.compress))
        @if let Some(ratio) = volume.compression_ratio_percent { " (" (gemel_rpc::pool::show_ratio(ratio)) ")" }
    }
}

/// The choice between compression and none.
pub(crate) fn compression_field(page: &Page, label: &'static str, is_on: bool) -> Field {
    Field::choice("compress", label, page.switch([true, false])).value(is_on)
}

/// What a host needs to find the volume.
fn connection(page: &Page, volume: &Volume) -> Html {
    let code = |text: &str| html! { @if !text.is_empty() { code { (text) } } };
    let portals = html! {
        @for node in serving_nodes(page, volume) {
            div {
                (page.label("console-node")) " " (node.name) (page.language.say(": ", " : ")) (node.addresses.join(", "))
                @if node.state() != NodeState::Up { " " (badge::<NodeState>(page.language, node.state)) }
            }
        }
    };
    facts([
        match volume.protocol.as_str() {
            "nvme" => (page.label("console-protocol"), html! { "NVMe/TCP" }),
            _ => (page.label("console-own-target-name"), code(&format!("{} LUN 0", volume.target))),
        },
        (page.label("console-portals"), portals),
        ("WWID (multipath)", code(&volume.wwid)),
        ("NAA (ESXi)", code(&volume.naa)),
    ])
}

/// The nodes that export a volume.
pub(crate) fn serving_nodes<'a>(page: &'a Page, volume: &'a Volume) -> impl Iterator<Item = &'a Node> {
    page.status.nodes.iter().filter(|node| volume.mirrored != Some(false) || node.name == volume.primary)
}

fn access_table(page: &Page, access: &[AccessEntry]) -> Html {
    let row = |entry: &AccessEntry| {
        let whom =
            if entry.initiator == "*" { page.label("console-all-initiators") } else { &entry.initiator };
        vec![
            html! { div.long { (whom) @if entry.shared_target { small { code { (entry.target) } } } } },
            access_mode(page, entry),
            row_actions(revoke_dialog(page, entry)),
        ]
    };
    html! {
        h3 { (page.label("console-allowed-hosts")) }
        (page.table(&["console-initiator", "console-access", ""], access.iter().map(row)))
    }
}

fn tier_policies(page: &Page) -> [(&'static str, &'static str); 3] {
    [
        ("auto", page.label("console-tier-auto")),
        ("fast", page.label("console-tier-fast")),
        ("capacity", page.label("console-tier-capacity")),
    ]
}

/// A volume's tier policy, and why it has no effect, if so.
fn tier_policy(page: &Page, volume: &Volume) -> Html {
    html! {
        @for (name, label) in tier_policies(page) { @if name == volume.tier { (label) } }
        @if !volume.tier_note.is_empty() {
            " · " (page.language.render_field(&volume.tier_note, &volume.tier_note_text))
        }
    }
}

pub(crate) fn tier_field(page: &Page) -> Field {
    Field::choice("tier", "console-tier-policy", tier_policies(page))
}

/// The nodes, for a drop-down list. `none` labels an empty first choice.
pub(crate) fn node_choices<'a>(
    page: &'a Page,
    none: Option<&'static str>,
) -> impl Iterator<Item = (&'a str, &'a str)> {
    let nodes = page.status.nodes.iter().map(|node| (node.name.as_str(), node.name.as_str()));
    none.map(|label| ("", page.label(label))).into_iter().chain(nodes)
}

/// Formats a size so that it parses back to the same value.
pub fn exact(bytes: u64) -> String {
    let shown = size(bytes);
    if shown.contains('.') { bytes.to_string() } else { shown }
}

/// A dialog for a call whose field `name` is the volume.
fn dialog<'a>(
    page: &'a Page,
    volume: &Volume,
    call: &str,
    opener: &'static str,
    submit: &'static str,
) -> Dialog<'a> {
    page.dialog(call, opener, submit).acting_on("name", &volume.name)
}

fn describe_dialogs(page: &Page, volume: &Volume) -> Html {
    let labels = label_texts(volume).join(", ");
    html! {
        (dialog(page, volume, "set_volume", "console-describe-title", "console-save").hidden(SHOWN_LABELS, &labels).fields([
            Field::text("description", "console-description").optional().value(&volume.description),
            Field::text("labels", "console-labels-field").optional().value(&labels),
        ]))
        (dialog(page, volume, "rename_volume", "console-rename-title", "console-rename").help("console-rename-help")
            .field(Field::text("new_name", "console-new-name").value(&volume.name)))
    }
}

fn settings(page: &Page, volume: &Volume) -> Html {
    let name = &volume.name;
    let others = node_choices(page, None).filter(|(node, _)| *node != volume.primary);
    html! {
        @if page.status.nodes.len() > 1 && volume.mirrored != Some(false) {
            (dialog(page, volume, "move_volume", "console-move-title", "console-move")
                .field(Field::choice("to", "console-destination-node", others)))
            (dialog(page, volume, "set_volume_home", "console-home-node-title", "console-save").field(
                Field::choice("home", "console-fail-back-to", node_choices(page, Some("console-no-failback"))).value(&volume.home)))
        }
        (dialog(page, volume, "set_volume", "console-limits-title", "console-save").fields([
            Field::text("iops", "console-iops-limit").value(volume.iops_limit),
            Field::text("bandwidth_bytes_per_second", "console-bandwidth-limit").value(exact(volume.bytes_per_second_limit)),
            Field::text("quota_bytes", "console-quota").value(exact(volume.quota_bytes)),
            Field::text("reserved_bytes", "console-reservation").value(exact(volume.reserved_bytes)),
        ]))
        (dialog(page, volume, "set_volume", "console-tier-policy-title", "console-save").field(tier_field(page).value(&volume.tier)))
        (dialog(page, volume, "set_volume", "console-compression-title", "console-save").help("console-compression-help")
            .field(compression_field(page, "console-compression", volume.compress())))
        @if volume.mirrored() {
            (plan_page::dialog(page, "set_mirror", "console-mirror-off").for_administrators().hidden("name", name).hidden("mirrored", false))
        } @else if page.status.nodes.len() > 1 {
            (plan_page::dialog(page, "set_mirror", "console-mirror-on").hidden("name", name).hidden("mirrored", true))
        }
        @if volume.detach.is_some() {
            (page.button("detach_clone", "console-cancel-detach").hidden("name", name).hidden("cancel", true))
        } @else if !volume.origin.is_empty() && !volume.snapshot_export {
            (dialog(page, volume, "detach_clone", "console-detach-title", "console-detach").help("console-detach-help"))
        }
        (dialog(page, volume, "resize_volume", "console-shrink-title", "console-shrink").for_administrators().hidden("shrink", true)
            .field(Field::text("size_bytes", "console-new-size").value(exact(volume.size_bytes)))
            .danger(name, "console-shrink-warning"))
        (dialog(page, volume, "delete_volume", "console-delete-title", "console-delete").for_administrators().then("/volumes")
            .field(Field::check("force", "console-force-delete"))
            .field(Field::check("deferred", "console-deferred"))
            .danger(name, "console-delete-volume-warning"))
    }
}
