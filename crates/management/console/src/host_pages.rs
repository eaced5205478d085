//! The Hosts pages: connected hosts with their paths, access entries, named hosts and groups with CHAP, and SCSI reservations.

use std::collections::BTreeSet;

use axum::response::Response;
use maud::{Html, html};
use tonic::Request;

use super::dialog::{Dialog, Field};
use super::html::{cell, time};
use super::layout::{Content, Page, Unavailable};
use super::list::{Column, Row, list, matches, search};
use super::present;
use super::top_page::{latency, missing_nodes, throughput};
use super::widgets::{badge, card, row_actions, tabs, volume_link};
use gemel_message::message;
use gemel_rpc::management::management_server::Management;
use gemel_rpc::management::{
    AccessEntry, Chap, Host, HostGroup, ListAccessRequest, ListChapRequest, ListHostsRequest,
    ListNamedHostsRequest, ListReservationsRequest, NamedHost, NodeState, Reservation,
};

/// The number of volumes that a row names.
const NAMED_VOLUMES: usize = 5;

fn respond(page: &Page, actions: Html, body: Html) -> Response {
    let title = page.label("console-hosts");
    let views = [
        ("/hosts", "console-connected"),
        ("/hosts/access", "console-access"),
        ("/hosts/groups", "console-groups-and-chap"),
        ("/hosts/reservations", "console-reservations"),
    ];
    let views = views.map(|(path, label)| (path.to_owned(), page.label(label), path == page.path()));
    let actions = html! { (present::dialog(page).primary()) (actions) };
    let main = html! { (tabs(title, views)) (body) };
    page.respond(Content { actions, ..Content::live(title, main) })
}

/// A card with a search field above a list.
fn searchable(page: &Page, body: Html) -> Html {
    html! { section.card { div.toolbar { (search(page, "console-search-hosts", &[])) } (body) } }
}

/// Initiators to suggest: the members of groups, and those that are logged in or were rejected recently.
fn known_initiators(page: &Page, groups: &[HostGroup]) -> Vec<(String, String)> {
    let grouped = groups.iter().flat_map(|group| &group.initiators);
    let seen = page.status.nodes.iter().flat_map(|node| &node.initiators);
    let mut known: BTreeSet<String> = grouped.chain(seen).cloned().collect();
    page.console.control.core.look(|state| {
        let allowed = state.live_volumes().flat_map(|volume| &volume.access).collect::<BTreeSet<_>>();
        let names = allowed.into_iter().map(ToString::to_string);
        known.extend(
            names.filter(|name| name != "*" && !name.starts_with("group:") && !name.starts_with("host:")),
        );
    });
    known.into_iter().map(|name| (name, String::new())).collect()
}

/// The field for the initiator or the group of an access entry.
pub(crate) fn initiator_field(page: &Page) -> Field {
    Field::suggesting("initiator", "console-initiator-or-group", known_entries(page))
}

/// The groups, the hosts and the known initiators.
fn known_entries(page: &Page) -> Vec<(String, String)> {
    let groups = page.console.control.core.look(gemel_plan::hosts::names::host_groups);
    let names = groups.iter().map(|group| (format!("group:{}", group.name), String::new()));
    names.chain(known_hosts(page)).chain(known_initiators(page, &groups)).collect()
}

fn known_hosts(page: &Page) -> Vec<(String, String)> {
    page.console
        .control
        .core
        .state()
        .hosts()
        .map(|(name, _)| (format!("host:{name}"), String::new()))
        .collect()
}

/// Links to the events about rejected logins. Each node logs only its own rejections.
pub(crate) fn rejected_logins_part(page: &Page) -> Html {
    html! {
        p.muted {
            (page.label("console-rejected-logins"))
            @for (index, node) in page.status.nodes.iter().enumerate() {
                (if index > 0 { ", " } else { " " })
                a href={ "/events?search=initiator%3D&node=" (node.name) } { (page.text(&message!("console-on-node", node = node.name))) }
            }
        }
    }
}

fn volume_links(page: &Page, volumes: &[String]) -> Html {
    let more = volumes.len().saturating_sub(NAMED_VOLUMES);
    html! {
        div.long {
            @for (index, volume) in volumes.iter().take(NAMED_VOLUMES).enumerate() { @if index > 0 { ", " } (volume_link(volume)) }
            @if more > 0 { " " (page.text(&message!("console-and-more", count = more))) }
        }
    }
}

/// `GET /hosts`
pub async fn connected(page: Page) -> Result<Response, Unavailable> {
    let listed = page.require(page.service().list_hosts(Request::new(ListHostsRequest::default())).await)?;
    let text = |host: &Host| {
        format!("{} {} {} {}", host.name, host.initiator, host.addresses.join(" "), host.volumes.join(" "))
    };
    let hosts =
        listed.hosts.iter().filter(|host| !host.paths.is_empty() && matches(&page, &text(host))).collect();
    let rows = listed.acknowledged.iter().map(|initiator| {
        let undo = page
            .button("acknowledge_host", "console-alert-again")
            .hidden("initiator", initiator)
            .hidden("undo", true);
        vec![cell(initiator), row_actions(undo)]
    });
    let rows: Vec<_> = rows.collect();
    let body = html! {
        (missing_nodes(&page, &listed.missing_nodes))
        (searchable(&page, html! { (connected_part(&page, hosts)) (rejected_logins_part(&page)) }))
        @if !rows.is_empty() {
            (card(page.label("console-acknowledged-hosts"), "", page.table(&["console-initiator", ""], rows)))
        }
    };
    Ok(respond(&page, html! {}, body))
}

/// The table of connected hosts.
pub(crate) fn connected_part(page: &Page, hosts: Vec<&Host>) -> Html {
    let columns: [Column<Host>; 6] = [
        Column::by_text(page.label("console-initiator"), "initiator", |host| &host.initiator),
        Column::plain(page.label("console-paths")),
        Column::plain(page.label("console-volumes")),
        Column::by_smallest(page.label("console-connected-since"), "since", |host| host.since_ms),
        Column::by_largest(page.label("console-load"), "load", |host| {
            host.load.as_ref().map_or(0, |load| load.iops())
        }),
        Column::plain(""),
    ];
    list(page, page.label("console-connected-hosts"), hosts, &columns, |host| host_row(page, host))
}

fn host_row(page: &Page, host: &Host) -> Row {
    let (initiator, load) = (&host.initiator, host.load.clone().unwrap_or_default());
    let is_at_risk = !host.single_path_volumes.is_empty();
    let paths = html! {
        @for paths in &host.nodes {
            @let down = page.node(&paths.node).filter(|node| node.state() == NodeState::Down);
            span class=(if paths.paths > 0 { "state ok" } else if is_at_risk { "state warning" } else { "state" }) {
                (paths.node) (page.language.say(": ", " : ")) (paths.paths)
            }
            " " @if let Some(node) = down { (badge::<NodeState>(page.language, node.state)) " " }
        }
        @if is_at_risk {
            small { (page.label(if host.acknowledged { "console-one-node-acknowledged" } else { "console-one-node" })) }
        }
    };
    let acknowledge = page.dialog("acknowledge_host", "console-acknowledge-title", "console-acknowledge");
    let acknowledge = acknowledge.acting_on("initiator", initiator).help("console-acknowledge-help");
    let address: String = form_urlencoded::byte_serialize(initiator.as_bytes()).collect();
    let cells = vec![
        html! { @if !host.name.is_empty() { strong { (host.name) } " " } (initiator) small { (host.addresses.join(", ")) " · " (page.label(if host.chap { "console-chap" } else { "console-no-chap" })) } },
        paths,
        volume_links(page, &host.volumes),
        time(host.since_ms),
        html! {
            a href={ "/top?initiator=" (address) } { (load.iops()) " IOPS" }
            small { (throughput(load.bytes_per_second())) " · " (latency(load.latency_us())) }
        },
        html! { @if is_at_risk && !host.acknowledged { (row_actions(acknowledge)) } },
    ];
    (initiator.clone(), cells)
}

/// Whether an entry allows writing, its LUN and its CHAP.
pub(crate) fn access_mode(page: &Page, entry: &AccessEntry) -> Html {
    html! {
        (page.label(if entry.read_only { "console-read-only" } else { "console-read-write" }))
        @if entry.shared_target { " " span.tag { "LUN " (entry.lun) } }
        @if entry.chap { " " span.tag { (page.label(if entry.mutual_chap { "console-chap-mutual" } else { "console-chap" })) } }
    }
}

pub(crate) fn revoke_dialog<'a>(page: &'a Page, entry: &AccessEntry) -> Dialog<'a> {
    page.dialog("deny_access", "console-revoke-access-title", "console-revoke")
        .about(&entry.initiator)
        .hidden("volume", &entry.volume)
        .hidden("initiator", &entry.initiator)
        .danger(&entry.volume, "console-revoke-access-warning")
}

/// `GET /hosts/access`
pub async fn access(page: Page) -> Result<Response, Unavailable> {
    let entries =
        page.require(page.service().list_access(Request::new(ListAccessRequest::default())).await)?.entries;
    let columns: [Column<AccessEntry>; 4] = [
        Column::by_text(page.label("console-initiator"), "initiator", |entry| &entry.initiator),
        Column::by_text(page.label("console-volume"), "volume", |entry| &entry.volume),
        Column::plain(page.label("console-access")),
        Column::plain(""),
    ];
    let key = |entry: &AccessEntry| format!("{} {}", entry.initiator, entry.volume);
    let found = entries.iter().filter(|entry| matches(&page, &key(entry))).collect();
    let rows = list(&page, page.label("console-access"), found, &columns, |entry| {
        let revoke = row_actions(revoke_dialog(&page, entry));
        (
            key(entry),
            vec![cell(&entry.initiator), volume_link(&entry.volume), access_mode(&page, entry), revoke],
        )
    });
    Ok(respond(&page, html! { (present::allow_dialog(&page, None)) }, searchable(&page, rows)))
}

/// `GET /hosts/groups`
pub async fn groups(page: Page) -> Result<Response, Unavailable> {
    let credentials =
        page.require(page.service().list_chap(Request::new(ListChapRequest {})).await)?.credentials;
    let groups = page.console.control.core.look(gemel_plan::hosts::names::host_groups);
    let known = known_initiators(&page, &groups);
    let hosts =
        page.require(page.service().list_named_hosts(Request::new(ListNamedHostsRequest {})).await)?.hosts;
    let members = known_hosts(&page).into_iter().chain(known.clone()).collect();
    let body = html! {
        (named_part(&page, &hosts, known))
        (group_part(&page, &groups, members))
        (chap_part(&page, &credentials, known_entries(&page)))
    };
    Ok(respond(&page, html! {}, body))
}

fn named_part(page: &Page, hosts: &[NamedHost], known: Vec<(String, String)>) -> Html {
    let rows = hosts.iter().map(|host| {
        let name = &host.name;
        let edit =
            page.dialog("change_host", "console-edit-host-title", "console-save").acting_on("name", name);
        let edit =
            edit.field(Field::text("initiators", "console-initiators").value(host.initiators.join(", ")));
        let is_used = !host.volumes.is_empty() || !host.groups.is_empty();
        let edit = if is_used { edit.danger(name, "console-remove-hosts-warning") } else { edit };
        let remove =
            page.dialog("remove_host", "console-remove-title", "console-remove").acting_on("name", name);
        vec![
            name_and_target(name, &host.target),
            html! { @for initiator in &host.initiators { div { (initiator) } } },
            volume_links(page, &host.volumes),
            row_actions(html! { (edit) (remove) }),
        ]
    });
    let head = ["console-named-host", "console-initiators", "console-volumes", ""];
    let add =
        page.dialog("change_host", "console-add-host-title", "console-save").hidden("create", true).fields([
            Field::text("name", "console-host-name"),
            Field::suggesting("initiators", "console-initiators-to-add", known),
        ]);
    card(page.label("console-hosts"), add, page.table(&head, rows))
}

fn name_and_target(name: &str, target: &str) -> Html {
    html! { (name) @if !target.is_empty() { small { code { (target) } } } }
}

fn group_part(page: &Page, groups: &[HostGroup], known: Vec<(String, String)>) -> Html {
    let rows = groups.iter().map(|group| {
        let name = &group.name;
        let names =
            group.hosts.iter().map(|host| format!("host:{host}")).chain(group.initiators.iter().cloned());
        let members = names.clone().map(|name| (name, String::new())).collect();
        let take_out =
            page.dialog("change_host_group", "console-remove-hosts-title", "console-remove").about(name);
        let take_out = take_out.hidden("name", name).field(Field::suggesting(
            "removed",
            "console-initiators-to-remove",
            members,
        ));
        let take_out = if group.volumes.is_empty() {
            take_out
        } else {
            take_out.danger(name, "console-remove-hosts-warning")
        };
        let remove = page
            .dialog("remove_host_group", "console-remove-title", "console-remove")
            .acting_on("name", name);
        vec![
            name_and_target(name, &group.target),
            html! { @for member in names { div { (member) } } },
            volume_links(page, &group.volumes),
            row_actions(html! { (take_out) (remove) }),
        ]
    });
    let head = ["console-group", "console-initiators", "console-volumes", ""];
    let edit = page
        .dialog("change_host_group", "console-edit-group-title", "console-save")
        .help("console-group-help")
        .fields([
            Field::text("name", "console-group-name"),
            Field::suggesting("added", "console-initiators-to-add", known).optional(),
        ]);
    card(page.label("console-host-groups"), edit, page.table(&head, rows))
}

fn chap_part(page: &Page, credentials: &[Chap], known: Vec<(String, String)>) -> Html {
    let rows = credentials.iter().map(|chap| {
        let remove = page.dialog("clear_chap", "console-remove-chap-title", "console-remove");
        let remove = remove.acting_on("initiator", &chap.initiator);
        let [incoming, outgoing] =
            [&chap.incoming, &chap.outgoing].map(|user| cell(user.as_ref().map_or("", |user| &user.user)));
        vec![cell(&chap.initiator), incoming, outgoing, row_actions(remove)]
    });
    let head = ["console-initiator", "console-chap-user", "console-mutual-chap-user", ""];
    let set = page.dialog("set_chap", "console-set-chap-title", "console-save").fields([
        Field::suggesting("initiator", "console-chap-owner", known),
        Field::text("incoming.user", "console-chap-user"),
        Field::secret("incoming.secret", "console-chap-secret", "off"),
        Field::text("outgoing.user", "console-mutual-chap-user").optional(),
        Field::secret("outgoing.secret", "console-mutual-chap-secret", "off").optional(),
    ]);
    card(page.label("console-chap"), set, page.table(&head, rows))
}

/// `GET /hosts/reservations`
pub async fn reservations(page: Page) -> Result<Response, Unavailable> {
    let wanted = Request::new(ListReservationsRequest::default());
    let reservations = page.require(page.service().list_reservations(wanted).await)?.reservations;
    let columns: [Column<Reservation>; 5] = [
        Column::by_text(page.label("console-volume"), "volume", |reservation| &reservation.volume),
        Column::plain(page.label("console-type")),
        Column::plain(page.label("console-holders")),
        Column::plain(page.label("console-registrations")),
        Column::plain(""),
    ];
    let text = |reservation: &Reservation| {
        let registered = reservation.registrations.iter().map(|registration| &registration.initiator);
        reservation
            .holders
            .iter()
            .chain(registered)
            .fold(reservation.volume.clone(), |text, name| text + " " + name)
    };
    let found = reservations.iter().filter(|reservation| matches(&page, &text(reservation))).collect();
    let rows = list(&page, page.label("console-reservations"), found, &columns, |reservation| {
        let volume = &reservation.volume;
        let clear = page
            .dialog("clear_reservations", "console-clear-reservations-title", "console-clear")
            .for_administrators();
        let cells = vec![
            volume_link(volume),
            html! { span lang="en" { (reservation.kind) } },
            html! { @for holder in &reservation.holders { div { (holder) } } },
            html! {
                @for registration in &reservation.registrations {
                    div { (registration.initiator) " " code { (registration.key) } " " span.tag { (registration.node) } }
                }
            },
            row_actions(
                clear.acting_on("volume", volume).danger(volume, "console-clear-reservations-warning"),
            ),
        ];
        (volume.clone(), cells)
    });
    Ok(respond(
        &page,
        html! {},
        searchable(&page, html! { p.muted { (page.label("console-reservations-help")) } (rows) }),
    ))
}
