//! The Hosts page: access entries, host groups and CHAP secrets.

use std::collections::BTreeSet;

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use maud::{Markup, html};
use tonic::Request;

use super::Console;
use super::html::{Form, View, cell, failed, hidden, secret, suggested, suggestions, table, text};
use super::visitor::SignedInUser;
use gemel_cluster::state::user::Role;
use gemel_message::message;
use gemel_rpc::management::management_server::Management;
use gemel_rpc::management::{AccessEntry, HostGroup, ListAccessRequest, Node};

/// Initiators to suggest: those in access lists and groups, and those that are logged in or were rejected recently.
pub fn known_initiators(access: &[AccessEntry], groups: &[HostGroup], nodes: &[Node]) -> BTreeSet<String> {
    let listed = access.iter().map(|entry| &entry.initiator);
    let named = listed.filter(|name| *name != "*" && !name.starts_with("group:"));
    let grouped = groups.iter().flat_map(|group| &group.initiators);
    let seen = nodes.iter().flat_map(|node| &node.initiators);
    named.chain(grouped).chain(seen).cloned().collect()
}

/// Links to the events about rejected logins. Each node logs only its own rejections.
pub fn rejected_logins_part(view: View<'_>) -> Markup {
    let nodes: Vec<String> =
        view.console.control.look(|state| state.nodes().map(|(name, _)| name.to_string()).collect());
    html! {
        p {
            (view.label("console-rejected-logins"))
            @for node in &nodes {
                " " a href={ "/events?search=initiator%3D&node=" (node) } { (view.language.render(&message!("console-on-node", node))) }
            }
        }
    }
}

/// The host groups and their forms.
fn group_part(view: View<'_>, groups: &[HostGroup]) -> Markup {
    let rows = groups.iter().map(|group| {
        let take_out = view.folded(
            view.label("console-remove-hosts-title"),
            Form {
                call: "change_host_group",
                button: view.label("console-remove"),
                back: "/hosts",
                least: Role::Operator,
                danger: (!group.volumes.is_empty()).then_some((
                    group.name.as_str(),
                    view.label("console-remove-hosts-warning"),
                )),
                fields: html! {
                    (hidden("name", &group.name))
                    (suggested("removed", view.label("console-initiators-to-remove"), &format!("members-{}", group.name), true))
                    (suggestions(&format!("members-{}", group.name), group.initiators.iter().map(|name| (name.clone(), String::new()))))
                },
            },
        );
        let remove = view.folded(
            view.label("console-remove-title"),
            Form {
                call: "remove_host_group",
                button: view.label("console-remove"),
                back: "/hosts",
                least: Role::Operator,
                danger: None,
                fields: hidden("name", &group.name),
            },
        );
        let acts = html! { (take_out) (remove) };
        vec![cell(&group.name), cell(group.initiators.join(", ")), cell(group.volumes.join(", ")), acts]
    });
    let rows: Vec<_> = rows.collect();
    let head =
        [view.label("console-group"), view.label("console-initiators"), view.label("console-volumes"), ""];
    html! {
        h2 { (view.label("console-host-groups")) }
        (table(view, &head, &rows))
        p { (view.label("console-group-help")) }
        (view.folded(view.label("console-edit-group-title"), Form {
            call: "change_host_group",
            button: view.label("console-save"),
            back: "/hosts",
            least: Role::Operator,
            danger: None,
            fields: html! {
                (text("name", view.label("console-group-name"), "", true))
                (suggested("added", view.label("console-initiators-to-add"), "initiators", false))
            },
        }))
    }
}

/// `GET /hosts`
pub async fn hosts(
    State(console): State<Console>,
    SignedInUser { session, language }: SignedInUser,
) -> Response {
    let view = View { console: &console, session: &session, language };
    let wanted = Request::new(ListAccessRequest::default());
    let (listed, status) = tokio::join!(console.calls.look().list_access(wanted), console.calls.status());
    let entries = match listed {
        Ok(listed) => listed.into_inner().entries,
        Err(refusal) => return failed(language, &refusal),
    };
    let rows = entries.iter().map(|entry| {
        let chap = if entry.chap { view.label("console-yes") } else { view.label("console-no") };
        let volume = html! { a href={ "/volumes/" (entry.volume) } { (entry.volume) } };
        vec![cell(&entry.initiator), volume, cell(chap)]
    });
    let rows: Vec<_> = rows.collect();
    let groups = console.control.host_groups();
    let nodes = status.map(|status| status.nodes).unwrap_or_default();
    let known = known_initiators(&entries, &groups, &nodes);
    let main = html! {
        (table(view, &[view.label("console-initiator"), view.label("console-volume"), "CHAP"], &rows))
        p { (view.label("console-access-help")) }
        (rejected_logins_part(view))
        (group_part(view, &groups))
        (view.folded(view.label("console-set-chap-title"), Form {
            call: "set_chap",
            button: view.label("console-save"),
            back: "/hosts",
            least: Role::Operator,
            danger: None,
            fields: html! {
                (suggested("initiator", view.label("console-initiator-name"), "initiators", true))
                (text("incoming.user", view.label("console-chap-user"), "", true))
                (secret("incoming.secret", view.label("console-chap-secret"), true, "off"))
                (text("outgoing.user", view.label("console-mutual-chap-user"), "", false))
                (secret("outgoing.secret", view.label("console-mutual-chap-secret"), false, "off"))
            },
        }))
        (view.folded(view.label("console-remove-chap-title"), Form {
            call: "clear_chap",
            button: view.label("console-remove"),
            back: "/hosts",
            least: Role::Operator,
            danger: None,
            fields: suggested("initiator", view.label("console-initiator-name"), "initiators", true),
        }))
        (suggestions("initiators", known.into_iter().map(|name| (name, String::new()))))
    };
    view.page("/hosts", view.label("console-hosts"), main).into_response()
}
