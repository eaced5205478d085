//! Volumes, their snapshots, and who may use them.

use axum::extract::{Path, RawQuery, State};
use axum::response::{IntoResponse, Response};
use maud::{Markup, html};
use tonic::Request;

use super::Console;
use super::host_pages::{known_initiators, refused_part};
use super::html::{
    Form, View, cell, check, choice, failed, hidden, said, suggested, suggestions, table, text, time,
    typed_back,
};
use super::schedule_part::schedule_part;
use super::visitor::Member;
use super::words::Language;
use gemel_cluster::state::user::Role;
use gemel_control::management::PEER_QUERY_TIMEOUT;
use gemel_rpc::json::name as word;
use gemel_rpc::management::management_server::Management;
use gemel_rpc::management::{
    AccessEntry, GetVolumeRequest, ListAccessRequest, ListSnapshotsRequest, ListVolumesRequest, Node,
    NodeState, Snapshot, Volume, VolumeState,
};
use gemel_rpc::size::show as size;

/// `GET /volumes`
pub async fn list(State(console): State<Console>, Member { session, language }: Member) -> Response {
    let view = View { console: &console, session: &session, language };
    let volumes = match console.calls.look().list_volumes(Request::new(ListVolumesRequest {})).await {
        Ok(listed) => listed.into_inner().volumes,
        Err(refusal) => return failed(language, &refusal),
    };
    let head = [
        view.say("Name", "Nom"),
        view.say("State", "État"),
        language.words().mirrored,
        view.say("Node", "Nœud"),
        view.say("Size", "Taille"),
        view.say("Used", "Occupé"),
        view.say("Hosts", "Hôtes"),
    ];
    let rows: Vec<_> = volumes.iter().map(|volume| row(volume, language)).collect();
    let nodes: Vec<String> =
        console.control.look(|state| state.nodes().map(|(name, _)| name.to_string()).collect());
    let nodes: Vec<_> = nodes.iter().map(|node| (node.as_str(), node.as_str())).collect();
    let any = [("", view.say("the less busy one", "le moins occupé"))];
    let main = html! {
        (table(view, &head, &rows))
        (view.folded(view.say("New volume…", "Nouveau volume…"), Form {
            call: "create_volume",
            button: view.say("Create", "Créer"),
            back: "/volumes",
            least: Role::Operator,
            danger: None,
            fields: html! {
                (text("name", view.say("Name", "Nom"), "", true))
                (text("size_bytes", view.say("Size (512M, 10G, 2T)", "Taille (512M, 10G, 2T)"), "", true))
                (choice("sector_bytes", view.say("Sector", "Secteur"), &[("512", "512"), ("4096", "4096")], "512"))
                (choice("primary", view.say("Served first by", "Servi d’abord par"), &[&any[..], &nodes].concat(), ""))
                (check("local", view.say("Without a mirror, on that node alone", "Sans miroir, sur ce nœud seul")))
            },
        }))
    };
    view.page("/volumes", "Volumes", main).into_response()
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
    Member { session, language }: Member,
) -> Response {
    let view = View { console: &console, session: &session, language };
    let calls = console.calls.look();
    let wanted = Request::new(GetVolumeRequest { name: name.clone() });
    let (volume, status) = tokio::join!(calls.get_volume(wanted), console.calls.status());
    let nodes = status.map(|status| status.nodes).unwrap_or_default();
    let volume = match volume {
        Ok(volume) => volume.into_inner(),
        Err(refusal) => {
            let main = html! { p.notice.bad { (said(language, refusal.message())) } };
            return (axum::http::StatusCode::NOT_FOUND, view.page("/volumes", &name, main)).into_response();
        }
    };
    let snapshots = snapshots_of(&console, &name).await.unwrap_or_default();
    let is_all = query.is_some_and(|query| query.contains("snapshots=all"));
    let left_out = if is_all { 0 } else { snapshots.len().saturating_sub(MOST_SNAPSHOTS) };
    let access = calls.list_access(Request::new(ListAccessRequest::default())).await;
    let access = access.map(|listed| listed.into_inner().entries).unwrap_or_default();
    let here = format!("/volumes/{name}");
    let main = html! {
        (facts(view, &volume, &nodes))
        h2 { (view.say("Hosts that may use it", "Hôtes autorisés")) }
        (access_part(view, &volume, &access, &nodes, &here))
        h2 { (view.say("Snapshots", "Instantanés")) }
        @if left_out > 0 {
            p { a href="?snapshots=all" { (view.say("Older ones, too: ", "Les plus anciens aussi : ")) (left_out) } }
        }
        (snapshot_part(view, &volume, &snapshots[left_out..], &here))
        h2 { (view.say("As it was at any time", "Tel qu’il était à tout instant")) }
        (window_part(view, &volume, &here))
        h2 { (view.say("Change it", "Modifier")) }
        (changes(view, &volume, &here))
    };
    view.page("/volumes", &name, main).into_response()
}

/// Snapshots on a page, each with its forms, unless all are asked for.
const MOST_SNAPSHOTS: usize = 100;

/// The snapshots of a volume, oldest first. None where the node that serves it does not say in time, or nobody serves it.
pub(super) async fn snapshots_of(console: &Console, volume: &str) -> Option<Vec<Snapshot>> {
    let wanted = Request::new(ListSnapshotsRequest { volume: volume.to_owned(), only_here: false });
    let listed = tokio::time::timeout(PEER_QUERY_TIMEOUT, console.calls.look().list_snapshots(wanted)).await;
    Some(listed.ok()?.ok()?.into_inner().snapshots)
}

fn facts(view: View<'_>, volume: &Volume, nodes: &[Node]) -> Markup {
    let resync = volume
        .resync
        .as_ref()
        .map(|resync| format!("{} / {}", size(resync.copied_bytes), size(resync.to_copy_bytes)));
    let words = view.language.words();
    let facts = [
        (view.say("State", "État"), cell(words.state_of::<VolumeState>(volume.state))),
        (words.mirrored, cell(words.yes_or_no(volume.mirrored))),
        (view.say("Served by", "Servi par"), cell(&volume.primary)),
        (view.say("Since then because", "Depuis lors parce que"), said(view.language, &volume.reason)),
        (view.say("Not served because", "Pas servi parce que"), said(view.language, &volume.trouble)),
        (view.say("Being copied", "Copie en cours"), cell(resync.unwrap_or_default())),
        (view.say("Size", "Taille"), cell(size(volume.size_bytes))),
        (view.say("Used", "Occupé"), cell(size(volume.used_bytes))),
        (view.say("Kept for snapshots", "Gardé pour les instantanés"), cell(size(volume.snapshot_bytes))),
        (view.say("Clone of", "Clone de"), cell(&volume.origin)),
        (view.say("Returns to", "Revient à"), cell(&volume.home)),
        (view.say("Sessions", "Sessions"), cell(volume.sessions.to_string())),
        (view.say("Target", "Cible"), cell(format!("{} LUN 0", volume.target))),
        (view.say("Hosts connect to", "Les hôtes se connectent à"), cell(reached_at(view, volume, nodes))),
    ];
    html! {
        dl {
            @for (name, value) in facts.iter().filter(|(_, value)| !value.0.is_empty()) {
                dt { (name) } dd { (value) }
            }
        }
    }
}

/// Where hosts connect to for a volume: each node that presents it, with its addresses, or how it is while it tells none.
fn reached_at(view: View<'_>, volume: &Volume, nodes: &[Node]) -> String {
    let is_on = |node: &&Node| volume.mirrored != Some(false) || node.name == volume.primary;
    let told = nodes.iter().filter(is_on).map(|node| {
        // An older release tells its portals alone.
        let addresses = if node.addresses.is_empty() { &node.portals } else { &node.addresses };
        let at = match addresses.is_empty() {
            true => view.language.words().state_of::<NodeState>(node.state),
            false => addresses.join(", "),
        };
        format!("{} {}: {at}", view.language.words().node, node.name)
    });
    told.collect::<Vec<_>>().join("; ")
}

/// `access` is that to all volumes.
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
    let rows =
        own.iter().map(|entry| {
            let chap = match (entry.chap, entry.mutual_chap) {
                (true, true) => view.say("mutual", "mutuel"),
                (true, false) => view.say("yes", "oui"),
                _ => view.say("no", "non"),
            };
            let everyone = view.say("everyone", "tous");
            let whom = if entry.initiator == "*" { everyone } else { entry.initiator.as_str() };
            let deny = view.folded(view.say("Take back…", "Retirer…"), Form {
            call: "deny_access",
            button: view.say("Take back", "Retirer"),
            back: here,
            least: Role::Operator,
            danger: Some((&volume.name, view.say(
                "This host loses the volume at once, also while it uses it.",
                "Cet hôte perd le volume immédiatement, même s’il l’utilise.",
            ))),
            fields: html! { (hidden("volume", &volume.name)) (hidden("initiator", &entry.initiator)) },
        });
            vec![cell(whom), cell(chap), deny]
        });
    let rows: Vec<_> = rows.collect();
    html! {
        (table(view, &[view.say("Initiator", "Initiateur"), "CHAP", ""], &rows))
        (view.folded(view.say("Allow a host…", "Autoriser un hôte…"), Form {
            call: "allow_access",
            button: view.say("Allow", "Autoriser"),
            back: here,
            least: Role::Operator,
            danger: None,
            fields: html! {
                (hidden("volume", &volume.name))
                (suggested("initiator", view.say(
                    "iSCSI name of the host, or group:NAME (* for everyone)",
                    "Nom iSCSI de l’hôte, ou group:NOM (* pour tous)",
                ), "initiators", true))
            },
        }))
        (suggestions("initiators", others.map(|name| (name, String::new()))))
        (refused_part(view))
    }
}

fn snapshot_part(view: View<'_>, volume: &Volume, snapshots: &[Snapshot], here: &str) -> Markup {
    let rows = snapshots.iter().map(|snapshot| {
        let until = snapshot.protected_until_ms.map_or_else(|| cell(""), time);
        let delete = view.folded(
            view.say("Delete…", "Supprimer…"),
            Form {
                call: "delete_snapshot",
                button: view.say("Delete", "Supprimer"),
                back: here,
                least: Role::Administrator,
                danger: Some((
                    &snapshot.name,
                    view.say(
                        "The volume stays as it is; what it was then can never be had again.",
                        "Le volume reste tel quel ; son état d’alors sera perdu à jamais.",
                    ),
                )),
                fields: html! { (hidden("volume", &volume.name)) (hidden("name", &snapshot.name)) },
            },
        );
        let clone = clone_form(view, &volume.name, &snapshot.name);
        let title = view.say("Roll back…", "Restaurer…");
        let roll_back = roll_back_form(view, &volume.name, title, &hidden("name", &snapshot.name), here);
        let clones = html! {
            @for clone in &snapshot.clones { a href={ "/volumes/" (clone) } { (clone) } " " }
        };
        let acts = match snapshot.only_on.as_str() {
            "" => html! { (clone) (roll_back) (delete) },
            node => html! { (view.say("only on node", "seulement sur le nœud")) " " (node) },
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
        view.say("Name", "Nom"),
        view.say("Taken", "Pris"),
        view.say("By", "Par"),
        view.say("Protected until", "Protégé jusqu’au"),
        view.say("Clones", "Clones"),
        "",
    ];
    html! {
        (table(view, &head, &rows))
        (view.folded(view.say("Take a snapshot…", "Prendre un instantané…"), Form {
            call: "create_snapshot",
            button: view.say("Take", "Prendre"),
            back: here,
            least: Role::Operator,
            danger: None,
            fields: html! {
                (hidden("volume", &volume.name))
                (text("name", view.say("Name (empty: the time)", "Nom (vide : l’heure)"), "", false))
                label {
                    (view.say("Protected until: nobody deletes it before", "Protégé jusqu’au : personne ne le supprime avant"))
                    input type="date" name="protected_until_ms";
                }
                (check("crash_consistent", view.say(
                    "Without the commands before and after snapshots",
                    "Sans les commandes avant et après les instantanés",
                )))
            },
        }))
        (schedule_part(view, volume, here))
    }
}

/// A size that is read again as the same.
fn exact(bytes: u64) -> String {
    let shown = size(bytes);
    if shown.contains('.') { bytes.to_string() } else { shown }
}

/// The volume as it was: `when` is the field that says at which snapshot or time.
fn roll_back_form(view: View<'_>, volume: &str, title: &str, when: &Markup, here: &str) -> Markup {
    view.folded(
        title,
        Form {
            call: "roll_back_snapshot",
            button: view.say("Roll back", "Restaurer"),
            back: here,
            least: Role::Administrator,
            danger: Some((
                volume,
                view.say(
                    "The volume is what it was then, at once and on both nodes. What it is now is kept as a snapshot \
                     before-rollback-…, by which this can be undone.",
                    "Le volume redevient ce qu’il était alors, aussitôt et sur les deux nœuds. Son état actuel est gardé en \
                     instantané before-rollback-…, qui permet de revenir en arrière.",
                ),
            )),
            fields: html! {
                (hidden("volume", volume))
                (when)
                (check("force", view.say(
                    "Also while hosts use it: what they have in memory does not fit any more",
                    "Même si des hôtes l’utilisent : ce qu’ils ont en mémoire ne correspondra plus",
                )))
            },
        },
    )
}

/// The retention window: how far back it goes, a clone of what was at a time in it, the volume as it was then, and how long it
/// is to be.
fn window_part(view: View<'_>, volume: &Volume, here: &str) -> Markup {
    let window = match volume.retention_seconds {
        0 => String::new(),
        seconds => format!("{seconds}s"),
    };
    let when = html! {
        label {
            (view.say("As it was at (UTC)", "Tel qu’il était à (UTC)"))
            input type="datetime-local" step="1" name="at_ms" required;
        }
    };
    let back_to = view.say("Roll back to a time…", "Restaurer à un instant…");
    html! {
        @match volume.kept_since_ms {
            Some(since) => {
                p { (view.say("Kept as it was at every second since ", "Gardé tel qu’il était à chaque seconde depuis ")) (time(since)) "." }
                (view.folded(view.say("Clone of a time…", "Cloner un instant…"), Form {
                    call: "clone_volume",
                    button: view.say("Clone", "Cloner"),
                    back: "/volumes",
                    least: Role::Operator,
                    danger: None,
                    fields: html! {
                        (hidden("volume", &volume.name))
                        (when)
                        (text("name", view.say("Name of the new volume", "Nom du nouveau volume"), "", true))
                    },
                }))
                (roll_back_form(view, &volume.name, back_to, &when, here))
            }
            None => p { (view.say(
                "Not kept: only its snapshots show what it was.",
                "Non gardé : seuls ses instantanés montrent ce qu’il était.",
            )) },
        }
        (view.folded(view.say("Window…", "Fenêtre…"), Form {
            call: "set_retention_window",
            button: view.say("Set", "Appliquer"),
            back: here,
            least: Role::Administrator,
            danger: None,
            fields: html! {
                (hidden("volume", &volume.name))
                (text("seconds", view.say("How far back (8h, 1day; 0: not at all)", "Jusqu’où (8h, 1day ; 0 : pas du tout)"), &window, true))
                @if volume.retention_seconds > 0 {
                    (typed_back(view.say(
                        "A shorter window deletes what is older, for good. To allow that, type:",
                        "Une fenêtre plus courte supprime ce qui est plus ancien, définitivement. Pour l’accepter, saisir :",
                    ), &volume.name, false))
                }
            },
        }))
    }
}

/// A new volume of a snapshot, or of the volume as it is now.
fn clone_form(view: View<'_>, volume: &str, snapshot: &str) -> Markup {
    view.folded(
        view.say("Clone…", "Cloner…"),
        Form {
            call: "clone_volume",
            button: view.say("Clone", "Cloner"),
            back: "/volumes",
            least: Role::Operator,
            danger: None,
            fields: html! {
                (hidden("volume", volume))
                (hidden("snapshot", snapshot))
                (text("name", view.say("Name of the new volume", "Nom du nouveau volume"), "", true))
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
    let nowhere = [("", view.say("no node", "aucun nœud"))];
    let nodes: Vec<_> = nodes.iter().map(|node| (node.as_str(), node.as_str())).collect();
    let resize = |shrink: bool| {
        html! {
            (hidden("name", name))
            @if shrink { (hidden("shrink", "true")) }
            (text("size_bytes", view.say("New size", "Nouvelle taille"), &size(volume.size_bytes), true))
        }
    };
    html! {
        @if !others.is_empty() {
            (view.folded(view.say("Move…", "Déplacer…"), Form {
                call: "move_volume",
                button: view.say("Move", "Déplacer"),
                back: here,
                least: Role::Operator,
                danger: None,
                fields: html! {
                    (hidden("name", name))
                    (choice("to", view.say("To node", "Vers le nœud"), &others, ""))
                },
            }))
            (view.folded(view.say("Home…", "Nœud d’attache…"), Form {
                call: "set_volume_home",
                button: view.say("Set", "Appliquer"),
                back: here,
                least: Role::Operator,
                danger: None,
                fields: html! {
                    (hidden("name", name))
                    (choice("home", view.say("Returns by itself to", "Revient de lui-même à"), &[&nowhere[..], &nodes].concat(), &volume.home))
                },
            }))
        }
        (clone_form(view, name, ""))
        (view.folded(view.say("Limits…", "Limites…"), Form {
            call: "set_volume",
            button: view.say("Set", "Appliquer"),
            back: here,
            least: Role::Operator,
            danger: None,
            fields: html! {
                (hidden("name", name))
                (text("iops", view.say("Operations in a second (0: no limit)", "Opérations par seconde (0 : sans limite)"), &volume.iops_limit.to_string(), true))
                (text("bandwidth_bytes_per_second", view.say("Bytes in a second (100M; 0: no limit)", "Octets par seconde (100M ; 0 : sans limite)"), &exact(volume.bytes_per_second_limit), true))
                (text("quota_bytes", view.say("Most space with its snapshots (0: no limit)", "Espace maximal avec ses instantanés (0 : sans limite)"), &exact(volume.quota_bytes), true))
                (text("reserved_bytes", view.say("Space kept for it (0: none)", "Espace réservé (0 : aucun)"), &exact(volume.reserved_bytes), true))
            },
        }))
        (view.folded(view.say("Enlarge…", "Agrandir…"), Form {
            call: "resize_volume",
            button: view.say("Enlarge", "Agrandir"),
            back: here,
            least: Role::Operator,
            danger: None,
            fields: resize(false),
        }))
        (view.folded(view.say("Shrink…", "Réduire…"), Form {
            call: "resize_volume",
            button: view.say("Shrink", "Réduire"),
            back: here,
            least: Role::Administrator,
            danger: Some((name, view.say(
                "Everything beyond the new end is destroyed, on both nodes.",
                "Tout ce qui dépasse la nouvelle fin est détruit, sur les deux nœuds.",
            ))),
            fields: resize(true),
        }))
        (view.folded(view.say("Delete…", "Supprimer…"), Form {
            call: "delete_volume",
            button: view.say("Delete", "Supprimer"),
            back: &format!("{here}#/volumes"),
            least: Role::Administrator,
            danger: Some((name, view.say(
                "All data of this volume and all its snapshots are destroyed, on both nodes, for good.",
                "Toutes les données de ce volume et tous ses instantanés sont détruits, sur les deux nœuds, définitivement.",
            ))),
            fields: html! {
                (hidden("name", name))
                (check("force", view.say("Although hosts use it", "Même si des hôtes l’utilisent")))
            },
        }))
    }
}
