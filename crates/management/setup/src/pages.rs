//! The setup pages. They work without JavaScript, and their text is in `locales/*/setup.ftl`.

use maud::{DOCTYPE, Html, html};

use super::plan::Plan;
use super::steps::{Progress, Step};
use super::{Client, Setup};
use gemel_cli::cluster::disks::offered;
use gemel_cli::cluster::init::Token;
use gemel_cluster::quorum::SeatKind;
use gemel_console::html::{confirmation_field, head, hidden, text};
use gemel_console::visitor::Fields;
use gemel_message::Message;

fn page(reader: &Client, is_working: bool, main: &Html) -> Html {
    let language = reader.language;
    let (other, name) = language.other();
    let refresh = html! { @if is_working { meta http-equiv="refresh" content="2"; } };
    html! {
        (DOCTYPE)
        html lang=(language.code()) {
            (head(reader.label("setup-title"), refresh))
            body {
                header { strong { "gemel" } a href={ "/?lang=" (other) } lang=(other) { (name) } }
                main #content tabindex="-1" { (main) }
            }
        }
    }
}

/// The first page: choose this machine's role and settings.
pub fn ask(reader: &Client, setup: &Setup, form: &Fields, refusal: Option<&Message>) -> Html {
    let is_first = form.get("kind").is_empty();
    let value = |name: &str, proposal: &str| match form.get(name) {
        "" if is_first => proposal.to_owned(),
        value => value.to_owned(),
    };
    let line = |name: &str, label: &str, proposal: &str| text(name, label, &value(name, proposal), true);
    let room = |name: &str, label: &str| text(name, label, form.get(name), false);
    let button = reader.label("setup-continue");
    let is_kind = |kind: &str| form.get("kind") == kind;
    let main = html! {
        h1 { (reader.label("setup-heading")) }
        @if let Some(refusal) = refusal { p.notice.bad role="alert" { (reader.translate(refusal)) } }
        p { (reader.label("setup-no-changes-yet")) }
        details open[is_first || is_kind("pair")] {
            summary { (reader.label("setup-create-cluster")) }
            form.act method="post" action="/plan" {
                (hidden("kind", "pair"))
                (line("cluster", reader.label("setup-cluster-name-field"), "main"))
                (line("name", reader.label("setup-node-name"), "a"))
                (line("address", reader.label("setup-node-addresses-field"), &reader.host))
                (room("room", reader.label("setup-node-room")))
                (line("peer_name", reader.label("setup-peer-name"), "b"))
                (line("peer_address", reader.label("setup-peer-addresses"), ""))
                (room("peer_room", reader.label("setup-peer-room")))
                (line("witness_name", reader.label("setup-witness-name"), "w"))
                (line("witness_address", reader.label("setup-witness-address"), ""))
                (room("witness_room", reader.label("setup-witness-room")))
                (on_this_machine(reader, setup, form))
                (compression(reader, form))
                button { (button) }
            }
        }
        details open[is_kind("join")] {
            summary { (reader.label("setup-join-cluster")) }
            form.act method="post" action="/plan" {
                (hidden("kind", "join"))
                (text("token", reader.label("setup-join-token-field"), form.get("token"), true))
                p { (reader.label("setup-witness-needs-no-disks")) }
                (on_this_machine(reader, setup, form))
                button { (button) }
            }
        }
        details open[is_kind("single")] {
            summary { (reader.label("setup-single-node")) }
            form.act method="post" action="/plan" {
                (hidden("kind", "single"))
                p { (reader.label("setup-single-node-note")) }
                (line("cluster", reader.label("setup-cluster-name-field"), "main"))
                (line("name", reader.label("setup-node-name"), "a"))
                (on_this_machine(reader, setup, form))
                (compression(reader, form))
                button { (button) }
            }
        }
    };
    page(reader, false, &main)
}

fn compression(reader: &Client, form: &Fields) -> Html {
    let is_chosen = !form.get("compress").is_empty();
    html! { label.check { input type="checkbox" name="compress" value="on" checked[is_chosen]; (reader.label("setup-compress")) } }
}

fn on_this_machine(reader: &Client, setup: &Setup, form: &Fields) -> Html {
    let is_first = form.get("kind").is_empty();
    let is_chosen = |disk: &str| form.all("disk").any(|chosen| chosen == disk);
    html! {
        fieldset {
            legend { (reader.label("setup-pool-disks")) }
            @for (path, size) in offered(&setup.local.disk) {
                label.check {
                    input type="checkbox" name="disk" value=(path) checked[is_chosen(&path)];
                    (path) " (" (size) ")"
                }
            }
        }
        (text("more_disks", reader.label("setup-other-disks"), form.get("more_disks"), false))
        @for (field, legend) in [("fast_disk", "setup-fast-disks"), ("spare", "setup-spare-disks")] {
            fieldset {
                legend { (reader.label(legend)) }
                @for (path, size) in offered(&setup.local.disk) {
                    label.check {
                        input type="checkbox" name=(field) value=(path) checked[form.all(field).any(|chosen| chosen == path)];
                        (path) " (" (size) ")"
                    }
                }
            }
        }
        fieldset {
            legend { (reader.label("setup-parity")) }
            @for (value, label) in [("", "setup-parity-recommended"), ("1", "setup-parity-single"), ("2", "setup-parity-double")] {
                label.check { input type="radio" name="parity" value=(value) checked[form.get("parity") == value]; (reader.label(label)) }
            }
        }
        label.check { input type="checkbox" name="encrypt" value="on" checked[!form.get("encrypt").is_empty()]; (reader.label("setup-encrypt")) }
        @if setup.local.portal.is_empty() { (text("portals", reader.label("setup-portals-field"), form.get("portals"), false)) }
        @if setup.local.console.is_none() {
            label.check {
                input type="checkbox" name="console" value="on" checked[is_first || !form.get("console").is_empty()];
                (reader.label("setup-remote-console"))
            }
        }
    }
}

/// The summary to confirm.
pub fn review(reader: &Client, form: &Fields, plan: &Plan) -> Html {
    let name = plan.name().as_str();
    let what = match (plan, plan.kind()) {
        (Plan::Make(init), _) if init.single => reader.label("setup-role-single"),
        (Plan::Make(_), _) => reader.label("setup-role-first"),
        (Plan::Join(..), SeatKind::Node) => reader.label("setup-role-second"),
        (Plan::Join(..), SeatKind::Witness) => reader.label("setup-role-witness"),
    };
    let disks = &plan.local().disk;
    let main = html! {
        h1 { (reader.label("setup-review")) }
        dl {
            dt { (reader.label("setup-this-machine")) } dd { strong { (name) } ": " (what) }
            @if let Plan::Make(init) = plan {
                dt { (reader.label("setup-cluster")) } dd { (init.cluster_name) }
                @for (label, seat) in [
                    (reader.label("setup-peer"), &init.peer),
                    (reader.label("setup-witness"), &init.witness),
                ] {
                    @if let Some(seat) = seat {
                        dt { (label) }
                        dd { (seat.name) @for address in &seat.addresses { " " (address.0) } }
                    }
                }
                @if !init.address.is_empty() {
                    dt { (reader.label("setup-node-addresses")) }
                    dd { @for address in &init.address { (address.0) " " } }
                }
                @if !init.room.is_empty() {
                    dt { (reader.label("setup-rooms")) }
                    dd { @for at in &init.room { (at.member) ": " (at.room) br; } }
                }
            }
            @if !disks.is_empty() {
                dt { (reader.label("setup-disks-to-format")) }
                dd { @for disk in disks { (disk.display()) br; } }
            }
            @if disks.len() > 1 {
                dt { (reader.label("setup-parity")) }
                dd { (reader.label(if plan.local().parity == Some(2) { "setup-parity-double" } else { "setup-parity-single" })) }
            }
            @for (label, disks) in [("setup-fast-disks", &plan.local().fast_disk), ("setup-spare-disks", &plan.local().spare)] {
                @if !disks.is_empty() { dt { (reader.label(label)) } dd { @for disk in disks { (disk.display()) br; } } }
            }
            @if !plan.local().portal.is_empty() {
                dt { (reader.label("setup-iscsi-network")) } dd { @for portal in &plan.local().portal { (portal) " " } }
            }
            @if let Some(file) = &plan.local().key_file {
                dt { (reader.label("setup-encryption")) } dd { code { (file.display()) } br; strong { (reader.label("setup-key-warning")) } }
            }
        }
        @if disks.len() == 1 {
            p.notice { (reader.label("setup-single-disk-warning")) }
        }
        p { (reader.label("setup-used-disks-note")) }
        form.act method="post" action="/go" {
            @for (field, value) in form.request() { (hidden(field, value)) }
            (confirmation_field(reader.label("setup-type-name"), name))
            button { (reader.label("setup-start")) }
        }
        p { a href="/" { (reader.label("setup-start-over")) } }
    };
    page(reader, false, &main)
}

/// The progress page, with the next action.
pub fn progress(reader: &Client, progress: &Progress, is_mismatch: bool) -> Html {
    let is_node = progress.kind == SeatKind::Node;
    let steps = [
        (Step::Configure, true, reader.label("setup-step-configure")),
        (Step::Format, is_node, reader.label("setup-step-format")),
        (Step::Start, true, reader.label("setup-step-start")),
        (Step::Gather, is_node, reader.label("setup-step-members")),
        (Step::AddUser, progress.is_first, reader.label("setup-step-administrator")),
    ];
    let main = html! {
        h1 { (progress.name) @if !progress.cluster.is_empty() { " · " (progress.cluster) } }
        ul {
            @for (step, _, what) in steps.into_iter().filter(|(_, is_due, _)| *is_due) {
                @let is_done = progress.step > step;
                li {
                    @if is_done { "✓ " } @else if progress.step == step && progress.failure.is_some() { "✕ " } @else { "· " }
                    (what)
                    @if progress.step == step && progress.is_working() { "…" }
                }
            }
        }
        @if is_mismatch { p.notice.bad role="alert" { (reader.label("setup-name-mismatch")) } }
        @for note in &progress.notes { p.notice lang="en" { strong { (note) } } }
        @if let Some(failure) = &progress.failure { (failed(reader, progress, failure)) }
        @if progress.step == Step::Gather {
            @if !progress.tokens.is_empty() { (others(reader, progress)) }
            (members(reader, progress))
        }
        @if progress.step == Step::AddUser {
            h2 { (reader.label("setup-first-user")) }
            form.act method="post" action="/user" {
                (text("user", reader.label("setup-administrator-name"), "", true))
                button { (reader.label("setup-continue")) }
            }
        }
        @if progress.is_complete() {
            p.notice.good role="status" { (reader.label("setup-complete")) }
            @if let Some(link) = &progress.link {
                p { a #console href=(link) { (reader.label("setup-open-console")) } }
            }
            p { (reader.label("setup-closed")) }
        }
    };
    page(reader, progress.is_working(), &main)
}

fn failed(reader: &Client, progress: &Progress, failure: &str) -> Html {
    html! {
        p.notice.bad role="alert" lang="en" { (failure) }
        @match progress.step {
            Step::Configure => {
                p { (reader.label("setup-nothing-set-up")) " " a href="/?new=1" { (reader.label("setup-start-over")) } }
            }
            Step::AddUser | Step::Over => {}
            step => {
                form.act method="post" action="/again" { button { (reader.label("setup-retry")) } }
                @if step == Step::Format {
                    form.act method="post" action="/again" {
                        (hidden("force", "on"))
                        p.danger { (reader.label("setup-erase-warning")) }
                        (confirmation_field(reader.label("setup-type-to-confirm"), progress.name.as_str()))
                        button.danger { (reader.label("setup-erase")) }
                    }
                }
            }
        }
    }
}

/// Instructions and join tokens for the other machines.
fn others(reader: &Client, progress: &Progress) -> Html {
    html! {
        h2 { (reader.label("setup-other-machines")) }
        p { (reader.label("setup-other-machines-help")) }
        dl {
            @for Token { name, kind, token } in &progress.tokens {
                dt { (name) " (" (if kind == "witness" { reader.label("setup-role-witness") } else { reader.label("setup-role-node") }) ")" }
                dd { code.token id={ "token-" (name) } { (token) } }
            }
        }
    }
}

fn members(reader: &Client, progress: &Progress) -> Html {
    html! {
        h2 { (reader.label("setup-members")) }
        @if !progress.members_error.is_empty() { p lang="en" { (progress.members_error) } }
        ul {
            @for member in &progress.members {
                li {
                    (member.name) ": "
                    (match (member.reachable, member.votes) {
                        (true, true) => reader.label("setup-member-joined"),
                        (true, false) => reader.label("setup-member-not-voting"),
                        _ => reader.label("setup-member-absent"),
                    })
                }
            }
        }
    }
}
