//! The Disks, Nodes and Users pages.

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use futures::future::join_all;
use maud::{Markup, html};
use tonic::Request;

use super::Console;
use super::expansion_page::expansion_part;
use super::html::{
    Form, View, cell, check, choice, day, failed, hidden, secret, suggested, suggestions, table, text, time,
};
use super::sign_in::roles;
use super::visitor::SignedInUser;
use super::words::Language;
use gemel_cluster::state::user::Role;
use gemel_control::management::PEER_QUERY_TIMEOUT;
use gemel_message::message;
use gemel_rpc::json::name as word;
use gemel_rpc::management::management_server::Management;
use gemel_rpc::management::{
    Disk, DiskState, GetPoolRequest, Node, NodeState, Pool, PoolState, Rebuild, User,
};
use gemel_rpc::size::show as size;
use gemel_rpc::time::show_duration;

/// `GET /disks`
pub async fn disks(
    State(console): State<Console>,
    SignedInUser { session, language }: SignedInUser,
) -> Response {
    let view = View { console: &console, session: &session, language };
    let pools = match console.calls.status().await {
        Ok(status) => status.pools,
        Err(refusal) => return failed(language, &refusal),
    };
    let pools = join_all(pools.into_iter().map(|pool| with_unused_disks(&console, pool))).await;
    let main = html! { @for pool in &pools { (pool_part(view, pool)) } };
    view.page("/disks", view.label("console-disks"), main).into_response()
}

/// The pool with its node's unused disks, if that node responds in time.
async fn with_unused_disks(console: &Console, pool: Pool) -> Pool {
    let wanted = Request::new(GetPoolRequest { node: pool.node.clone() });
    match tokio::time::timeout(PEER_QUERY_TIMEOUT, console.calls.look().get_pool(wanted)).await {
        Ok(Ok(told)) => told.into_inner(),
        _ => pool,
    }
}

fn pool_part(view: View<'_>, pool: &Pool) -> Markup {
    let head = [
        view.label("console-slot"),
        view.label("console-state"),
        view.label("console-size"),
        view.label("console-path"),
        view.label("console-errors"),
        view.label("console-health"),
        view.label("console-reason"),
        "",
    ];
    let rows: Vec<_> = pool.disks.iter().map(|disk| disk_row(view, pool, disk)).collect();
    let state = view.language.words().state_of::<PoolState>(pool.state);
    let usage = message!(
        "console-pool-space",
        used = size(pool.used_bytes),
        capacity = size(pool.capacity_bytes),
        provisioned = size(pool.provisioned_bytes),
    );
    html! {
        h2 { (view.language.render(&message!("console-pool-of-node", node = pool.node))) }
        p {
            (state) " · " (view.language.render(&usage))
            @if let Some(full) = pool.full_ms {
                " · " (view.label("console-full-on")) " " (day(full))
            }
        }
        @for line in pool.details() { p { (view.language.render(&line)) } }
        (table(view, &head, &rows))
        (unused_part(view, pool))
        (expansion_part(view, &pool.node))
        (view.folded(view.label("console-replace-disk-title"), Form {
            call: "replace_disk",
            button: view.label("console-replace"),
            back: "/disks",
            least: Role::Operator,
            danger: None,
            fields: replace_fields(view, pool),
        }))
        (view.folded(view.label("console-force-replace-disk-title"), Form {
            call: "replace_disk",
            button: view.label("console-replace"),
            back: "/disks",
            least: Role::Administrator,
            danger: Some((view.label("console-new-disk-confirmation"), view.label("console-erase-disk-warning"))),
            fields: html! { (replace_fields(view, pool)) (hidden("force", "true")) },
        }))
        (view.folded(view.label("console-add-spare-title"), Form {
            call: "change_spare",
            button: view.label("console-add-spare"),
            back: "/disks",
            least: Role::Operator,
            danger: None,
            fields: html! {
                (hidden("node", &pool.node)) (hidden("keep", "true"))
                (suggested("path", view.label("console-spare-path"), &unused_list(pool), true))
            },
        }))
        (scrub_part(view, pool))
        (view.folded(view.label("console-rebuild-priority-title"), Form {
            call: "set_rebuild_priority",
            button: view.label("console-save"),
            back: "/disks",
            least: Role::Operator,
            danger: None,
            fields: html! {
                (hidden("node", &pool.node))
                (choice("priority", view.label("console-priority"), &[
                    ("low", view.label("console-priority-low")),
                    ("normal", view.label("console-priority-normal")),
                    ("high", view.label("console-priority-high")),
                ], &pool.rebuild_priority))
            },
        }))
    }
}

fn replace_fields(view: View<'_>, pool: &Pool) -> Markup {
    html! {
        (hidden("node", &pool.node))
        (text("disk", view.label("console-old-disk"), "", false))
        (suggested("path", view.label("console-new-disk"), &unused_list(pool), true))
    }
}

/// Disks that could be added to the pool, as a list and as suggestions for path fields.
fn unused_part(view: View<'_>, pool: &Pool) -> Markup {
    let disks = pool.unused_disks.iter().map(|disk| (disk.path.clone(), size(disk.size_bytes)));
    html! {
        p {
            (view.label("console-unused-disks")) " "
            @if pool.unused_disks.is_empty() { (view.language.words().none) }
            @for (place, (path, size)) in disks.clone().enumerate() {
                @if place > 0 { ", " }
                code { (path) } " (" (size) ")"
            }
        }
        (suggestions(&unused_list(pool), disks))
    }
}

fn unused_list(pool: &Pool) -> String {
    format!("unused-{}", pool.node)
}

/// The progress of a rebuild and its remaining time.
fn progress(language: Language, rebuild: &Rebuild) -> String {
    let (done, total) = (size(rebuild.done_bytes), size(rebuild.total_bytes));
    let Some(seconds) = rebuild.remaining_seconds else { return format!(" {done} / {total}") };
    let progress = message!("console-rebuild-progress", done, total, remaining = show_duration(seconds));
    format!(" {}", language.translate(&progress))
}

fn disk_row(view: View<'_>, pool: &Pool, disk: &Disk) -> Vec<Markup> {
    let errors = disk.read_errors + disk.write_errors + disk.checksum_errors;
    let progress = disk.rebuild.as_ref().map(|rebuild| progress(view.language, rebuild));
    let act = match disk.state() {
        DiskState::Spare => view.form(Form {
            call: "change_spare",
            button: view.label("console-remove-spare"),
            back: "/disks",
            least: Role::Operator,
            danger: None,
            fields: html! { (hidden("node", &pool.node)) (hidden("path", &disk.path)) },
        }),
        // The disk is already out of service.
        DiskState::Failed | DiskState::Missing => html! {},
        _ => view.folded(
            view.label("console-fail-disk-title"),
            Form {
                call: "fail_disk",
                button: view.label("console-fail-disk"),
                back: "/disks",
                least: Role::Administrator,
                danger: Some((&disk.id, view.label("console-fail-disk-warning"))),
                fields: html! { (hidden("node", &pool.node)) (hidden("disk", &disk.id)) },
            },
        ),
    };
    let state = view.language.words().state_of::<DiskState>(disk.state);
    vec![
        cell(disk.slot.map_or_else(|| "–".to_owned(), |slot| slot.to_string())),
        html! { span class={ "state " (word::<DiskState>(disk.state)) } { (state) } (progress.unwrap_or_default()) },
        cell(size(disk.size_bytes)),
        html! {
            (disk.path)
            @if disk.encrypted { " (" (view.label("console-encrypted")) ")" }
            @if disk.tier == "fast" { " (" (view.label("console-fast-tier")) ")" }
            @else if disk.tier == "capacity" && pool.fast_tier.is_some() { " (" (view.label("console-capacity-tier")) ")" }
        },
        cell(errors.to_string()),
        html! {
            (health(view, &disk.health))
            @if !disk.health_detail.is_empty() {
                (view.say(": ", " : ")) (view.language.render_field(&disk.health_detail, &disk.health_detail_text))
            }
        },
        view.language.render_field(&disk.reason, &disk.reason_text),
        act,
    ]
}

/// The label of a device's self-reported health.
fn health(view: View<'_>, word: &str) -> &'static str {
    match word {
        "good" => view.label("console-health-good"),
        "failing" => view.label("console-health-failing"),
        "file" => view.label("console-health-file"),
        "unknown" => view.label("console-health-unknown"),
        _ => "–",
    }
}

fn scrub_part(view: View<'_>, pool: &Pool) -> Markup {
    let scrub = pool.scrub.clone().unwrap_or_default();
    let (action, button) = if scrub.running {
        ("stop", view.label("console-stop-scrub"))
    } else {
        ("start", view.label("console-start-scrub"))
    };
    let errors = message!(
        "console-scrub-errors",
        found = scrub.found,
        repaired = scrub.repaired,
        unrecoverable = scrub.unrecoverable,
    );
    html! {
        p {
            (view.label("console-scrub")) " "
            @if scrub.running { (scrub.percent) " %" }
            @else if scrub.finished_ms > 0 { (time(scrub.finished_ms)) }
            @else { (view.label("console-scrub-never")) }
            " · " (view.language.render(&errors))
        }
        (view.form(Form {
            call: "control_scrub",
            button,
            back: "/disks",
            least: Role::Operator,
            danger: None,
            fields: html! { (hidden("node", &pool.node)) (hidden("action", action)) },
        }))
    }
}

/// `GET /nodes`
pub async fn nodes(
    State(console): State<Console>,
    SignedInUser { session, language }: SignedInUser,
) -> Response {
    let view = View { console: &console, session: &session, language };
    let (status, cluster) = match console.calls.status().await {
        Ok(status) => (status, console.control.cluster()),
        Err(refusal) => return failed(language, &refusal),
    };
    let members = cluster.members.iter().map(|member| {
        let reached = if member.reachable { "✓" } else { "✕" };
        let votes = if member.votes { "✓" } else { "✕" };
        let name = html! { (member.name) @if member.name == cluster.leader { " ★" } };
        vec![
            name,
            cell(language.words().term(&member.kind)),
            cell(reached),
            cell(votes),
            cell(&member.version),
            language.render_field(&member.reason, &member.reason_text),
        ]
    });
    let members: Vec<_> = members.collect();
    let head = [
        view.label("console-name"),
        view.label("console-type"),
        view.label("console-reachable"),
        view.label("console-voting"),
        view.label("console-version"),
        view.label("console-reason"),
    ];
    let main = html! {
        (table(view, &head, &members))
        @for node in &status.nodes { (node_part(view, node)) }
        @for witness in cluster.members.iter().filter(|member| member.kind == "witness") {
            h2 { (view.label("console-witness")) " " (witness.name) }
            (room_form(view, &witness.name, status.witness.as_ref().map_or("", |witness| witness.room.as_str())))
        }
        h2 { (view.label("console-cluster")) }
        (view.folded(view.label("console-shut-down-cluster-title"), Form {
            call: "shutdown_cluster",
            button: view.label("console-shut-down"),
            back: "/nodes",
            least: Role::Administrator,
            danger: Some((&status.cluster, view.label("console-shut-down-cluster-warning"))),
            fields: check("force", view.label("console-force-shut-down")),
        }))
    };
    view.page("/nodes", view.label("console-nodes"), main).into_response()
}

fn node_part(view: View<'_>, node: &Node) -> Markup {
    let is_in_maintenance = node.state() == NodeState::Maintenance;
    let (on, button) = if is_in_maintenance {
        ("false", view.label("console-exit-maintenance"))
    } else {
        ("true", view.label("console-enter-maintenance"))
    };
    html! {
        h2 { (view.label("console-node")) " " (node.name) }
        p { (view.language.words().state_of::<NodeState>(node.state)) " · " (node.portals.join(", ")) " · " (node.engine) " · " (node.version) }
        @if !is_in_maintenance {
            p { (view.label("console-maintenance-help")) }
        }
        (view.form(Form {
            call: "set_maintenance",
            button,
            back: "/nodes",
            least: Role::Operator,
            danger: None,
            fields: html! { (hidden("node", &node.name)) (hidden("on", on)) },
        }))
        (room_form(view, &node.name, &node.room))
        (view.folded(view.label("console-stop-service-title"), Form {
            call: "shutdown_node",
            button: view.label("console-stop"),
            back: "/nodes",
            least: Role::Administrator,
            danger: Some((&node.name, view.label("console-stop-service-warning"))),
            fields: html! {
                (hidden("node", &node.name))
                (check("force", view.label("console-force-stop")))
            },
        }))
    }
}

/// A member's room, and the form that sets it.
fn room_form(view: View<'_>, member: &str, room: &str) -> Markup {
    html! {
        @if !room.is_empty() { p { (view.label("console-room")) " " (room) } }
        (view.folded(view.label("console-set-room-title"), Form {
            call: "set_room",
            button: view.label("console-save"),
            back: "/nodes",
            least: Role::Operator,
            danger: None,
            fields: html! {
                (hidden("name", member))
                (text("room", view.label("console-room-field"), room, false))
            },
        }))
    }
}

/// `GET /users`
pub async fn users(
    State(console): State<Console>,
    SignedInUser { session, language }: SignedInUser,
) -> Response {
    let view = View { console: &console, session: &session, language };
    if !view.may(Role::Administrator) {
        return StatusCode::FORBIDDEN.into_response();
    }
    let users = console.control.users();
    let rows: Vec<_> = users.iter().map(|user| user_row(view, user)).collect();
    let head = [
        view.label("console-name"),
        view.label("console-role"),
        view.label("console-password"),
        view.label("console-api-tokens"),
        "",
    ];
    let main = html! {
        p { (view.label("console-roles-help")) }
        (table(view, &head, &rows))
        (view.folded(view.label("console-add-user-title"), Form {
            call: "add_user",
            button: view.label("console-add"),
            back: "/users",
            least: Role::Administrator,
            danger: None,
            fields: html! {
                (text("name", view.label("console-name"), "", true))
                (choice("role", view.label("console-role"), &roles(Role::Administrator, view.language), "viewer"))
                (secret("password", view.label("console-initial-password"), false, "new-password"))
            },
        }))
    };
    view.page("/users", view.label("console-users"), main).into_response()
}

fn user_row(view: View<'_>, user: &User) -> Vec<Markup> {
    let password = match (user.has_password, user.invited_until_ms) {
        (true, _) => cell("✓"),
        (false, Some(until)) => html! { (view.label("console-link-expires")) " " (time(until)) },
        (false, None) => cell("✕"),
    };
    let tokens: Vec<&str> = user.tokens.iter().map(|token| token.name.as_str()).collect();
    let acts = html! {
        (view.folded(view.label("console-change-role-title"), Form {
            call: "set_user_role",
            button: view.label("console-save"),
            back: "/users",
            least: Role::Administrator,
            danger: None,
            fields: html! {
                (hidden("name", &user.name))
                (choice("role", view.label("console-role"), &roles(Role::Administrator, view.language), &user.role))
            },
        }))
        (view.form(Form {
            call: "set_password",
            button: view.label("console-reset-password"),
            back: "/users",
            least: Role::Administrator,
            danger: None,
            fields: hidden("name", &user.name),
        }))
        (view.folded(view.label("console-remove-title"), Form {
            call: "remove_user",
            button: view.label("console-remove"),
            back: "/users",
            least: Role::Administrator,
            danger: Some((&user.name, view.label("console-remove-user-warning"))),
            fields: hidden("name", &user.name),
        }))
    };
    let role = view.language.words().term(&user.role);
    vec![cell(&user.name), cell(role), password, cell(tokens.join(", ")), acts]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rebuild_says_how_long_it_still_takes() {
        let mut rebuild = Rebuild {
            total_bytes: 4 << 40,
            done_bytes: 1 << 40,
            bytes_per_second: 200 << 20,
            remaining_seconds: Some(15_780),
        };
        assert_eq!(progress(Language::English, &rebuild), " 1T / 4T, 4h23m remaining");
        assert_eq!(progress(Language::French, &rebuild), " 1T / 4T, encore 4h23m");
        rebuild.remaining_seconds = None;
        assert_eq!(progress(Language::English, &rebuild), " 1T / 4T");
    }
}
