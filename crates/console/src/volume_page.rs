//! The volume list, and a volume's page: details, host access, snapshots, retention window and settings.

use axum::extract::{Path, RawQuery, State};
use axum::response::{IntoResponse, Response};
use maud::{Markup, html};
use tonic::Request;

use super::Console;
use super::host_pages::{known_initiators, rejected_logins_part};
use super::html::{
    Form, View, cell, check, choice, confirmation_field, failed, hidden, suggested, suggestions, table, text,
    time,
};
use super::schedule_part::schedule_part;
use super::visitor::SignedInUser;
use super::words::Language;
use gemel_cluster::state::user::Role;
use gemel_control::management::PEER_QUERY_TIMEOUT;
use gemel_message::message;
use gemel_rpc::json::name as word;
use gemel_rpc::management::management_server::Management;
use gemel_rpc::management::{
    AccessEntry, GetVolumeRequest, ListAccessRequest, ListSnapshotsRequest, ListVolumesRequest, Node,
    NodeState, Snapshot, Volume, VolumeState,
};
use gemel_rpc::size::show as size;

/// `GET /volumes`
pub async fn list(
    State(console): State<Console>,
    SignedInUser { session, language }: SignedInUser,
) -> Response {
    let view = View { console: &console, session: &session, language };
    let volumes = match console.calls.look().list_volumes(Request::new(ListVolumesRequest {})).await {
        Ok(listed) => listed.into_inner().volumes,
        Err(refusal) => return failed(language, &refusal),
    };
    let head = [
        view.label("console-name"),
        view.label("console-state"),
        language.words().mirrored,
        view.label("console-node"),
        view.label("console-size"),
        view.label("console-used"),
        view.label("console-hosts"),
    ];
    let rows: Vec<_> = volumes.iter().map(|volume| row(volume, language)).collect();
    let nodes: Vec<String> =
        console.control.look(|state| state.nodes().map(|(name, _)| name.to_string()).collect());
    let nodes: Vec<_> = nodes.iter().map(|node| (node.as_str(), node.as_str())).collect();
    let any = [("", view.label("console-least-loaded-node"))];
    let main = html! {
        (table(view, &head, &rows))
        (view.folded(view.label("console-create-volume-title"), Form {
            call: "create_volume",
            button: view.label("console-create"),
            back: "/volumes",
            least: Role::Operator,
            danger: None,
            fields: html! {
                (text("name", view.label("console-name"), "", true))
                (text("size_bytes", view.label("console-size-field"), "", true))
                (choice("sector_bytes", view.label("console-sector-size"), &[("512", "512"), ("4096", "4096")], "512"))
                (choice("primary", view.label("console-initial-primary"), &[&any[..], &nodes].concat(), ""))
                (tier_choice(view, "auto"))
                (check("local", view.label("console-local-volume")))
            },
        }))
    };
    view.page("/volumes", view.label("console-volumes"), main).into_response()
}

fn row(volume: &Volume, language: Language) -> Vec<Markup> {
    vec![
        html! { a href={ "/volumes/" (volume.name) } { (volume.name) } },
        html! {
            span class={ "state " (word::<VolumeState>(volume.state)) } {
                (language.words().state_of::<VolumeState>(volume.state))
            }
        },
        cell(language.words().yes_or_no(volume.mirrored)),
        cell(&volume.primary),
        cell(size(volume.size_bytes)),
        cell(size(volume.used_bytes)),
        cell(volume.sessions.to_string()),
    ]
}

/// `GET /volumes/NAME`
pub async fn one(
    State(console): State<Console>,
    Path(name): Path<String>,
    RawQuery(query): RawQuery,
    SignedInUser { session, language }: SignedInUser,
) -> Response {
    let view = View { console: &console, session: &session, language };
    let calls = console.calls.look();
    let wanted = Request::new(GetVolumeRequest { name: name.clone() });
    let (volume, status) = tokio::join!(calls.get_volume(wanted), console.calls.status());
    let nodes = status.map(|status| status.nodes).unwrap_or_default();
    let volume = match volume {
        Ok(volume) => volume.into_inner(),
        Err(refusal) => {
            let main = html! { p.notice.bad { (language.render_status(&refusal)) } };
            return (axum::http::StatusCode::NOT_FOUND, view.page("/volumes", &name, main)).into_response();
        }
    };
    let snapshots = snapshots_of(&console, &name).await.unwrap_or_default();
    let is_all = query.is_some_and(|query| query.contains("snapshots=all"));
    let left_out = if is_all { 0 } else { snapshots.len().saturating_sub(MAX_SNAPSHOTS) };
    let access = calls.list_access(Request::new(ListAccessRequest::default())).await;
    let access = access.map(|listed| listed.into_inner().entries).unwrap_or_default();
    let here = format!("/volumes/{name}");
    let main = html! {
        (details(view, &volume, &nodes))
        h2 { (view.label("console-host-access")) }
        (access_part(view, &volume, &access, &nodes, &here))
        h2 { (view.label("console-snapshots")) }
        @if left_out > 0 {
            p { a href="?snapshots=all" { (language.render(&message!("console-show-older-snapshots", count = left_out))) } }
        }
        (snapshot_part(view, &volume, &snapshots[left_out..], &here))
        h2 { (view.label("console-point-in-time-recovery")) }
        (window_part(view, &volume, &here))
        h2 { (view.label("console-manage-volume")) }
        (changes(view, &volume, &here))
    };
    view.page("/volumes", &name, main).into_response()
}

/// The maximum number of snapshots on a page, unless the user asks for all.
const MAX_SNAPSHOTS: usize = 100;

/// The snapshots of a volume, oldest first. `None` if the volume is offline or its primary does not respond in time.
pub(super) async fn snapshots_of(console: &Console, volume: &str) -> Option<Vec<Snapshot>> {
    let wanted = Request::new(ListSnapshotsRequest { volume: volume.to_owned(), only_here: false });
    let listed = tokio::time::timeout(PEER_QUERY_TIMEOUT, console.calls.look().list_snapshots(wanted)).await;
    Some(listed.ok()?.ok()?.into_inner().snapshots)
}

fn details(view: View<'_>, volume: &Volume, nodes: &[Node]) -> Markup {
    let resync = volume
        .resync
        .as_ref()
        .map(|resync| format!("{} / {}", size(resync.copied_bytes), size(resync.to_copy_bytes)));
    let words = view.language.words();
    let facts = [
        (view.label("console-state"), cell(words.state_of::<VolumeState>(volume.state))),
        (words.mirrored, cell(words.yes_or_no(volume.mirrored))),
        (view.label("console-primary-node"), cell(&volume.primary)),
        (view.label("console-last-change"), view.language.render_field(&volume.reason, &volume.reason_text)),
        (
            view.label("console-offline-reason"),
            view.language.render_field(&volume.trouble, &volume.trouble_text),
        ),
        (view.label("console-resync-progress"), cell(resync.unwrap_or_default())),
        (view.label("console-size"), cell(size(volume.size_bytes))),
        (view.label("console-used"), cell(size(volume.used_bytes))),
        (view.label("console-snapshot-space"), cell(size(volume.snapshot_bytes))),
        (view.label("console-clone-origin"), cell(&volume.origin)),
        (view.label("console-home-node"), cell(&volume.home)),
        (view.label("console-tier-policy"), tier_policy(view, volume)),
        (view.label("console-sessions"), cell(volume.sessions.to_string())),
        (view.label("console-target"), cell(format!("{} LUN 0", volume.target))),
        (view.label("console-portals"), cell(portals_by_node(view, volume, nodes))),
    ];
    html! {
        dl {
            @for (name, value) in facts.iter().filter(|(_, value)| !value.0.is_empty()) {
                dt { (name) } dd { (value) }
            }
        }
    }
}

/// The tier policies and their labels.
fn tier_policies(view: View<'_>) -> [(&'static str, &'static str); 3] {
    [
        ("auto", view.label("console-tier-auto")),
        ("fast", view.label("console-tier-fast")),
        ("capacity", view.label("console-tier-capacity")),
    ]
}

/// A volume's tier policy, and why it has no effect, if so. Empty if its primary runs an older release.
fn tier_policy(view: View<'_>, volume: &Volume) -> Markup {
    html! {
        @for (name, label) in tier_policies(view) { @if name == volume.tier { (label) } }
        @if !volume.tier_note.is_empty() {
            " · " (view.language.render_field(&volume.tier_note, &volume.tier_note_text))
        }
    }
}

fn tier_choice(view: View<'_>, chosen: &str) -> Markup {
    choice("tier", view.label("console-tier-policy"), &tier_policies(view), chosen)
}

fn tier_form(view: View<'_>, volume: &Volume, here: &str) -> Markup {
    view.folded(
        view.label("console-tier-policy-title"),
        Form {
            call: "set_volume",
            button: view.label("console-save"),
            back: here,
            least: Role::Operator,
            danger: None,
            fields: html! { (hidden("name", &volume.name)) (tier_choice(view, &volume.tier)) },
        },
    )
}

/// The portals of each node that exports the volume. A node that reports none is shown with its state.
fn portals_by_node(view: View<'_>, volume: &Volume, nodes: &[Node]) -> String {
    let is_on = |node: &&Node| volume.mirrored != Some(false) || node.name == volume.primary;
    let told = nodes.iter().filter(is_on).map(|node| {
        // An older release reports only its portals.
        let addresses = if node.addresses.is_empty() { &node.portals } else { &node.addresses };
        let at = match addresses.is_empty() {
            true => view.language.words().state_of::<NodeState>(node.state),
            false => addresses.join(", "),
        };
        format!("{} {}: {at}", view.language.words().node, node.name)
    });
    told.collect::<Vec<_>>().join("; ")
}

/// `access` has the entries of all volumes.
fn access_part(
    view: View<'_>,
    volume: &Volume,
    access: &[AccessEntry],
    nodes: &[Node],
    here: &str,
) -> Markup {
    let own: Vec<_> = access.iter().filter(|entry| entry.volume == volume.name).collect();
    let groups = view.console.control.host_groups();
    let groups_and_hosts = groups
        .iter()
        .map(|group| format!("group:{}", group.name))
        .chain(known_initiators(access, &groups, nodes));
    let others = groups_and_hosts.filter(|name| own.iter().all(|entry| entry.initiator != *name));
    let rows = own.iter().map(|entry| {
        let chap = match (entry.chap, entry.mutual_chap) {
            (true, true) => view.label("console-chap-mutual"),
            (true, false) => view.label("console-yes"),
            _ => view.label("console-no"),
        };
        let everyone = view.label("console-all-initiators");
        let whom = if entry.initiator == "*" { everyone } else { entry.initiator.as_str() };
        let deny = view.folded(
            view.label("console-revoke-access-title"),
            Form {
                call: "deny_access",
                button: view.label("console-revoke"),
                back: here,
                least: Role::Operator,
                danger: Some((&volume.name, view.label("console-revoke-access-warning"))),
                fields: html! { (hidden("volume", &volume.name)) (hidden("initiator", &entry.initiator)) },
            },
        );
        vec![cell(whom), cell(chap), deny]
    });
    let rows: Vec<_> = rows.collect();
    html! {
        (table(view, &[view.label("console-initiator"), "CHAP", ""], &rows))
        (view.folded(view.label("console-allow-host-title"), Form {
            call: "allow_access",
            button: view.label("console-allow"),
            back: here,
            least: Role::Operator,
            danger: None,
            fields: html! {
                (hidden("volume", &volume.name))
                (suggested("initiator", view.label("console-initiator-or-group"), "initiators", true))
            },
        }))
        (suggestions("initiators", others.map(|name| (name, String::new()))))
        (rejected_logins_part(view))
    }
}

fn snapshot_part(view: View<'_>, volume: &Volume, snapshots: &[Snapshot], here: &str) -> Markup {
    let rows = snapshots.iter().map(|snapshot| {
        let until = snapshot.protected_until_ms.map_or_else(|| cell(""), time);
        let delete = view.folded(
            view.label("console-delete-title"),
            Form {
                call: "delete_snapshot",
                button: view.label("console-delete"),
                back: here,
                least: Role::Administrator,
                danger: Some((&snapshot.name, view.label("console-delete-snapshot-warning"))),
                fields: html! { (hidden("volume", &volume.name)) (hidden("name", &snapshot.name)) },
            },
        );
        let clone = clone_form(view, &volume.name, &snapshot.name);
        let title = view.label("console-roll-back-title");
        let roll_back = roll_back_form(view, &volume.name, title, &hidden("name", &snapshot.name), here);
        let clones = html! {
            @for clone in &snapshot.clones { a href={ "/volumes/" (clone) } { (clone) } " " }
        };
        let acts = match snapshot.only_on.as_str() {
            "" => html! { (clone) (roll_back) (delete) },
            node => view.language.render(&message!("console-only-on-node", node)),
        };
        vec![
            cell(&snapshot.name),
            time(snapshot.taken_ms),
            cell(view.language.words().term(&snapshot.kind)),
            until,
            clones,
            acts,
        ]
    });
    let rows: Vec<_> = rows.collect();
    let head = [
        view.label("console-name"),
        view.label("console-created"),
        view.label("console-type"),
        view.label("console-protected-until"),
        view.label("console-clones"),
        "",
    ];
    html! {
        (table(view, &head, &rows))
        (view.folded(view.label("console-create-snapshot-title"), Form {
            call: "create_snapshot",
            button: view.label("console-create"),
            back: here,
            least: Role::Operator,
            danger: None,
            fields: html! {
                (hidden("volume", &volume.name))
                (text("name", view.label("console-snapshot-name"), "", false))
                label {
                    (view.label("console-protect-until"))
                    input type="date" name="protected_until_ms";
                }
                (check("crash_consistent", view.label("console-crash-consistent")))
            },
        }))
        (schedule_part(view, volume, here))
    }
}

/// Formats a size so that it parses back to the same value.
fn exact(bytes: u64) -> String {
    let shown = size(bytes);
    if shown.contains('.') { bytes.to_string() } else { shown }
}

/// The rollback form. `when` is the field that selects the snapshot or the time.
fn roll_back_form(view: View<'_>, volume: &str, title: &str, when: &Markup, here: &str) -> Markup {
    view.folded(
        title,
        Form {
            call: "roll_back_snapshot",
            button: view.label("console-roll-back"),
            back: here,
            least: Role::Administrator,
            danger: Some((volume, view.label("console-roll-back-warning"))),
            fields: html! {
                (hidden("volume", volume))
                (when)
                (check("force", view.label("console-force-roll-back")))
            },
        },
    )
}

/// The retention window: its oldest recovery point, forms to clone or roll back to a point in time, and its length.
fn window_part(view: View<'_>, volume: &Volume, here: &str) -> Markup {
    let window = match volume.retention_seconds {
        0 => String::new(),
        seconds => format!("{seconds}s"),
    };
    let when = html! {
        label {
            (view.label("console-point-in-time"))
            input type="datetime-local" step="1" name="at_ms" required;
        }
    };
    let back_to = view.label("console-roll-back-time-title");
    html! {
        @match volume.kept_since_ms {
            Some(since) => {
                p { (view.label("console-oldest-recovery-point")) " " (time(since)) }
                (view.folded(view.label("console-clone-time-title"), Form {
                    call: "clone_volume",
                    button: view.label("console-clone"),
                    back: "/volumes",
                    least: Role::Operator,
                    danger: None,
                    fields: html! {
                        (hidden("volume", &volume.name))
                        (when)
                        (text("name", view.label("console-clone-name"), "", true))
                    },
                }))
                (roll_back_form(view, &volume.name, back_to, &when, here))
            }
            None => p { (view.label("console-no-recovery-points")) },
        }
        (view.folded(view.label("console-retention-title"), Form {
            call: "set_retention_window",
            button: view.label("console-save"),
            back: here,
            least: Role::Administrator,
            danger: None,
            fields: html! {
                (hidden("volume", &volume.name))
                (text("seconds", view.label("console-retention-field"), &window, true))
                @if volume.retention_seconds > 0 {
                    (confirmation_field(view.label("console-retention-warning"), &volume.name, false))
                }
            },
        }))
    }
}

/// The form that clones a snapshot, or the volume's current state.
fn clone_form(view: View<'_>, volume: &str, snapshot: &str) -> Markup {
    view.folded(
        view.label("console-clone-title"),
        Form {
            call: "clone_volume",
            button: view.label("console-clone"),
            back: "/volumes",
            least: Role::Operator,
            danger: None,
            fields: html! {
                (hidden("volume", volume))
                (hidden("snapshot", snapshot))
                (text("name", view.label("console-clone-name"), "", true))
            },
        },
    )
}

fn changes(view: View<'_>, volume: &Volume, here: &str) -> Markup {
    let (name, nodes) = (
        &volume.name,
        view.console
            .control
            .look(|state| state.nodes().map(|(name, _)| name.to_string()).collect::<Vec<_>>()),
    );
    let others =
        nodes.iter().filter(|node| **node != volume.primary).map(|node| (node.as_str(), node.as_str()));
    let others: Vec<_> = others.collect();
    let nowhere = [("", view.label("console-no-failback"))];
    let nodes: Vec<_> = nodes.iter().map(|node| (node.as_str(), node.as_str())).collect();
    let resize = |shrink: bool| {
        html! {
            (hidden("name", name))
            @if shrink { (hidden("shrink", "true")) }
            (text("size_bytes", view.label("console-new-size"), &size(volume.size_bytes), true))
        }
    };
    html! {
        @if !others.is_empty() {
            (view.folded(view.label("console-move-title"), Form {
                call: "move_volume",
                button: view.label("console-move"),
                back: here,
                least: Role::Operator,
                danger: None,
                fields: html! {
                    (hidden("name", name))
                    (choice("to", view.label("console-destination-node"), &others, ""))
                },
            }))
            (view.folded(view.label("console-home-node-title"), Form {
                call: "set_volume_home",
                button: view.label("console-save"),
                back: here,
                least: Role::Operator,
                danger: None,
                fields: html! {
                    (hidden("name", name))
                    (choice("home", view.label("console-fail-back-to"), &[&nowhere[..], &nodes].concat(), &volume.home))
                },
            }))
        }
        (clone_form(view, name, ""))
        (view.folded(view.label("console-limits-title"), Form {
            call: "set_volume",
            button: view.label("console-save"),
            back: here,
            least: Role::Operator,
            danger: None,
            fields: html! {
                (hidden("name", name))
                (text("iops", view.label("console-iops-limit"), &volume.iops_limit.to_string(), true))
                (text("bandwidth_bytes_per_second", view.label("console-bandwidth-limit"), &exact(volume.bytes_per_second_limit), true))
                (text("quota_bytes", view.label("console-quota"), &exact(volume.quota_bytes), true))
                (text("reserved_bytes", view.label("console-reservation"), &exact(volume.reserved_bytes), true))
            },
        }))
        (tier_form(view, volume, here))
        (view.folded(view.label("console-expand-title"), Form {
            call: "resize_volume",
            button: view.label("console-expand"),
            back: here,
            least: Role::Operator,
            danger: None,
            fields: resize(false),
        }))
        (view.folded(view.label("console-shrink-title"), Form {
            call: "resize_volume",
            button: view.label("console-shrink"),
            back: here,
            least: Role::Administrator,
            danger: Some((name, view.label("console-shrink-warning"))),
            fields: resize(true),
        }))
        (view.folded(view.label("console-delete-title"), Form {
            call: "delete_volume",
            button: view.label("console-delete"),
            back: &format!("{here}#/volumes"),
            least: Role::Administrator,
            danger: Some((name, view.label("console-delete-volume-warning"))),
            fields: html! {
                (hidden("name", name))
                (check("force", view.label("console-force-delete")))
            },
        }))
    }
}
