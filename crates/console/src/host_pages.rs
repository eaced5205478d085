//! Hosts: what they may use, their groups, and their CHAP secrets.

use std::collections::BTreeSet;

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use maud::{Markup, html};
use tonic::Request;

use super::Console;
use super::html::{Form, View, cell, failed, hidden, secret, suggested, suggestions, table, text};
use super::visitor::Member;
use gemel_cluster::state::user::Role;
use gemel_rpc::management::management_server::Management;
use gemel_rpc::management::{AccessEntry, HostGroup, ListAccessRequest, Node};

/// Hosts that somebody may mean: those on access lists and in groups, and those that use the nodes or were refused lately.
pub fn known_initiators(access: &[AccessEntry], groups: &[HostGroup], nodes: &[Node]) -> BTreeSet<String> {
    let listed = access.iter().map(|entry| &entry.initiator);
    let named = listed.filter(|name| *name != "*" && !name.starts_with("group:"));
    let grouped = groups.iter().flat_map(|group| &group.initiators);
    let seen = nodes.iter().flat_map(|node| &node.initiators);
    named.chain(grouped).chain(seen).cloned().collect()
}

/// Where it says why a host does not see its volume. Each node knows whom it has refused itself.
pub fn refused_part(view: View<'_>) -> Markup {
    let nodes: Vec<String> =
        view.console.control.look(|state| state.nodes().map(|(name, _)| name.to_string()).collect());
    html! {
        p {
            (view.say("A host does not see its volume? Hosts that were refused, and why:", "Un hôte ne voit pas son volume ? Les hôtes refusés, et pourquoi :"))
            @for node in &nodes {
                " " a href={ "/events?search=initiator%3D&node=" (node) } { (view.say("by node", "par le nœud")) " " (node) }
            }
        }
    }
}

/// Host groups, and how they are changed.
fn group_part(view: View<'_>, groups: &[HostGroup]) -> Markup {
    let rows = groups.iter().map(|group| {
        let take_out = view.folded(
            view.say("Take hosts out…", "Retirer des hôtes…"),
            Form {
                call: "change_host_group",
                button: view.say("Take out", "Retirer"),
                back: "/hosts",
                least: Role::Operator,
                danger: (!group.volumes.is_empty()).then_some((
                    group.name.as_str(),
                    view.say(
                        "These hosts lose the group’s volumes at once, also while they use them.",
                        "Ces hôtes perdent immédiatement les volumes du groupe, même s’ils les utilisent.",
                    ),
                )),
                fields: html! {
                    (hidden("name", &group.name))
                    (suggested("removed", view.say("Their iSCSI names, with commas", "Leurs noms iSCSI, séparés par des virgules"), &format!("members-{}", group.name), true))
                    (suggestions(&format!("members-{}", group.name), group.initiators.iter().map(|name| (name.clone(), String::new()))))
                },
            },
        );
        let remove = view.folded(
            view.say("Remove…", "Supprimer…"),
            Form {
                call: "remove_host_group",
                button: view.say("Remove", "Supprimer"),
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
    let head = [view.say("Group", "Groupe"), view.say("Initiators", "Initiateurs"), "Volumes", ""];
    html! {
        h2 { (view.say("Host groups", "Groupes d’hôtes")) }
        (table(view, &head, &rows))
        p {
            (view.say(
                "A group is allowed to use a volume as group:NAME, on that volume’s page.",
                "On autorise un groupe sous la forme group:NOM, sur la page du volume.",
            ))
        }
        (view.folded(view.say("Make a group, or add to one…", "Créer un groupe, ou y ajouter…"), Form {
            call: "change_host_group",
            button: view.say("Apply", "Appliquer"),
            back: "/hosts",
            least: Role::Operator,
            danger: None,
            fields: html! {
                (text("name", view.say("Name of the group", "Nom du groupe"), "", true))
                (suggested("added", view.say("iSCSI names that come in, with commas", "Noms iSCSI à ajouter, séparés par des virgules"), "initiators", false))
            },
        }))
    }
}

/// `GET /hosts`
pub async fn hosts(State(console): State<Console>, Member { session, language }: Member) -> Response {
    let view = View { console: &console, session: &session, language };
    let wanted = Request::new(ListAccessRequest::default());
    let (listed, status) = tokio::join!(console.calls.look().list_access(wanted), console.calls.status());
    let entries = match listed {
        Ok(listed) => listed.into_inner().entries,
        Err(refusal) => return failed(language, &refusal),
    };
    let rows = entries.iter().map(|entry| {
        let chap = if entry.chap { view.say("yes", "oui") } else { view.say("no", "non") };
        let volume = html! { a href={ "/volumes/" (entry.volume) } { (entry.volume) } };
        vec![cell(&entry.initiator), volume, cell(chap)]
    });
    let rows: Vec<_> = rows.collect();
    let groups = console.control.host_groups();
    let nodes = status.map(|status| status.nodes).unwrap_or_default();
    let known = known_initiators(&entries, &groups, &nodes);
    let main = html! {
        (table(view, &[view.say("Initiator", "Initiateur"), "Volume", "CHAP"], &rows))
        p {
            (view.say(
                "A host is allowed to use a volume on that volume’s page.",
                "On autorise un hôte sur la page du volume.",
            ))
        }
        (refused_part(view))
        (group_part(view, &groups))
        (view.folded(view.say("CHAP secret of a host…", "Secret CHAP d’un hôte…"), Form {
            call: "set_chap",
            button: view.say("Set", "Appliquer"),
            back: "/hosts",
            least: Role::Operator,
            danger: None,
            fields: html! {
                (suggested("initiator", view.say("iSCSI name of the host", "Nom iSCSI de l’hôte"), "initiators", true))
                (text("incoming.user", view.say("User name that it gives", "Nom qu’il donne"), "", true))
                (secret("incoming.secret", view.say("Secret, 12 characters at least", "Secret, 12 caractères au moins"), true, "off"))
                (text("outgoing.user", view.say("Mutual: name that we give", "Mutuel : nom que nous donnons"), "", false))
                (secret("outgoing.secret", view.say("Mutual: our secret", "Mutuel : notre secret"), false, "off"))
            },
        }))
        (view.folded(view.say("Forget a CHAP secret…", "Oublier un secret CHAP…"), Form {
            call: "clear_chap",
            button: view.say("Forget", "Oublier"),
            back: "/hosts",
            least: Role::Operator,
            danger: None,
            fields: suggested("initiator", view.say("iSCSI name of the host", "Nom iSCSI de l’hôte"), "initiators", true),
        }))
        (suggestions("initiators", known.into_iter().map(|name| (name, String::new()))))
    };
    view.page("/hosts", view.say("Hosts", "Hôtes"), main).into_response()
}
