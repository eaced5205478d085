//! The Nodes page: the members of the cluster, maintenance and shutdown.

use axum::response::Response;
use maud::{Html, html};

use super::dialog::{Dialog, Field};
use super::html::cell;
use super::layout::{Content, Page, Unavailable};
use super::widgets::{badge, card, facts, row_actions};
use gemel_message::message;
use gemel_rpc::management::{Cluster, Node, NodeState};
use gemel_rpc::text::decode;
use gemel_rpc::time::show_duration;

/// `GET /nodes`
pub async fn nodes(page: Page) -> Result<Response, Unavailable> {
    page.require_status()?;
    let (status, cluster) = (&page.status, page.console.control.members.cluster());
    let main = html! {
        div.columns {
            @for node in &status.nodes { (node_part(&page, node, &cluster)) }
            @for witness in cluster.members.iter().filter(|member| member.kind == "witness") {
                @let room = status.witness.as_ref().map_or("", |witness| witness.room.as_str());
                @let state = if witness.reachable { NodeState::Up } else { NodeState::Down };
                (card(
                    html! { (page.label("console-witness")) " " (witness.name) " " (badge::<NodeState>(page.language, state.into())) },
                    room_dialog(&page, &witness.name, room),
                    facts(member_facts(&page, &cluster, &witness.name, room)),
                ))
            }
        }
    };
    let shut_down = page
        .dialog("shutdown_cluster", "console-shut-down-cluster-title", "console-shut-down")
        .for_administrators();
    let shut_down = shut_down.field(Field::check("force", "console-force-shut-down"));
    let download =
        |opener, path| page.dialog("", opener, "console-download").for_administrators().posting_to(path);

    let automatic = Field::choice("rebalance", "console-rebalance-field", page.switch([true, false]))
        .value(cluster.rebalance());
    let actions = html! {
        @if status.nodes.len() > 1 {
            (page.dialog("rebalance_volumes", "console-rebalance-title", "console-move").help("console-rebalance-help"))
            (page.dialog("change_settings", "console-cluster-settings-title", "console-save").for_administrators().field(automatic))
            (download("console-backup-title", "/download/backup").help("console-backup-help"))
        }
        @if page.console.control.config.pair.is_none() {
            (super::plan_page::dialog(&page, "form_pair", "console-pair-title").for_administrators().fields([
                Field::text("addresses", "console-pair-addresses"),
                Field::text("peer", "console-pair-peer"),
                Field::text("witness", "console-pair-witness"),
            ]))
        } @else {
            (super::plan_page::dialog(&page, "rotate_ca", "console-rotate-ca-title").for_administrators().fields([
                Field::check("force", "console-rotate-ca-force"),
            ]))
        }
        (page.dialog("change_settings", "console-compression-title", "console-save").for_administrators().help("console-compression-help")
            .field(super::volume_page::compression_field(&page, "console-compress-new-volumes", cluster.compress())))
        (download("console-bundle-title", "/download/support").help("console-bundle-help"))
        (shut_down.danger(&status.cluster, "console-shut-down-cluster-warning"))
    };
    Ok(page.respond(Content { actions, ..Content::live(page.label("console-nodes"), main) }))
}

/// What is known of any member, node or witness.
fn member_facts(page: &Page, cluster: &Cluster, name: &str, room: &str) -> Vec<(&'static str, Html)> {
    let Some(member) = cluster.members.iter().find(|member| member.name == name) else { return Vec::new() };
    let language = page.language;
    let votes = html! {
        (language.yes_or_no(Some(member.votes)))
        @if member.name == cluster.leader { " " span.tag { (page.label("console-leader")) } }
    };
    vec![
        (page.label("console-reason"), page.language.render_field(&member.reason, &member.reason_text)),
        (page.label("console-room"), cell(room)),
        (page.label("console-reachable"), cell(language.yes_or_no(Some(member.reachable)))),
        (page.label("console-voting"), votes),
        (page.label("console-version"), cell(&member.version)),
    ]
}

fn node_part(page: &Page, node: &Node, cluster: &Cluster) -> Html {
    let (name, is_down) = (&node.name, node.state() == NodeState::Down);
    let served = page.status.volumes.iter().filter(|volume| volume.primary == *name).count();
    let nvme = (!node.nvme_portals.is_empty())
        .then(|| (page.label("console-nvme-portals"), cell(node.nvme_portals.join(", "))));
    let running = [
        (page.label("console-uptime"), cell(show_duration(node.uptime_seconds))),
        (page.label("console-portals"), cell(node.portals.join(", "))),
        (page.label("console-sessions"), cell(node.sessions.to_string())),
        (page.label("console-primary-of"), cell(served.to_string())),
        (page.label("console-io-engine"), cell(&node.engine)),
    ];
    let all = member_facts(page, cluster, name, &node.room)
        .into_iter()
        .chain(running.into_iter().chain(nvme).filter(|_| !is_down));
    let warning = (!node.stop_warning.is_empty()).then(|| {
        page.text(&message!(
            "console-if-node-stops",
            consequence = decode(&node.stop_warning, &node.stop_warning_text)
        ))
    });
    let enter = page.dialog("set_maintenance", "console-maintenance-title", "console-enter-maintenance");
    let enter = enter.acting_on("node", name).hidden("on", true).help("console-maintenance-help");
    let enter = match &warning {
        Some(warning) => enter.warning(warning).field(Field::confirmation("console-type-to-confirm", name)),
        None => enter,
    };
    let stop =
        page.dialog("shutdown_node", "console-stop-service-title", "console-stop").for_administrators();
    let stop = stop.acting_on("node", name).field(Field::check("force", "console-force-stop"));
    let stop = warning.iter().fold(stop.danger(name, "console-stop-service-warning"), Dialog::warning);
    let body = html! {
        (facts(all))
        @if let Some(warning) = warning.as_ref().filter(|_| !is_down) { p.notice { (warning) } }
        (row_actions(html! {
            @if node.state() == NodeState::Maintenance {
                (page.button("set_maintenance", "console-exit-maintenance").primary().hidden("node", name).hidden("on", false))
            } @else { (enter) }
            @if !is_down { (stop) }
        }))
    };
    let title =
        html! { (page.label("console-node")) " " (name) " " (badge::<NodeState>(page.language, node.state)) };
    card(title, room_dialog(page, name, &node.room), body)
}

fn room_dialog<'a>(page: &'a Page, member: &str, room: &str) -> Dialog<'a> {
    let dialog = page.dialog("set_room", "console-set-room-title", "console-save").acting_on("name", member);
    dialog.field(Field::text("room", "console-room-field").optional().value(room))
}
