//! The Disks page: each node's pool with its disks, scrub and spares.

use axum::response::Response;
use futures::future::join_all;
use maud::{Html, html};
use tonic::Request;

use super::Console;
use super::dialog::{Dialog, Field};
use super::expansion_page;
use super::html::{cell, time};
use super::layout::{Content, Page, Unavailable};
use super::widgets::{badge, capacity, card, facts, meter, row_actions};
use super::words::Language;
use gemel_api::management::PEER_QUERY_TIMEOUT;
use gemel_cluster::state::user::Role;
use gemel_message::message;
use gemel_rpc::management::management_server::Management;
use gemel_rpc::management::{Disk, DiskState, GetPoolRequest, Node, NodeState, Pool, PoolState, Rebuild};
use gemel_rpc::size::show as size;
use gemel_rpc::time::show_duration;

/// `GET /disks`
pub async fn disks(page: Page) -> Result<Response, Unavailable> {
    page.require_status()?;
    let pools =
        join_all(page.status.pools.iter().map(|pool| with_unused_disks(&page.console, pool.clone()))).await;
    let main = html! {
        @for node in &page.status.nodes {
            @match pools.iter().find(|pool| pool.node == node.name) {
                Some(pool) => (pool_part(&page, pool)),
                None => (card(pool_title(page.language, node, None), "", unknown_pool(page.language))),
            }
        }
    };
    Ok(page.respond(Content::live(page.label("console-disks"), main)))
}

/// The name of a node's pool, with its state, or with that of the node if the pool is unknown.
pub(crate) fn pool_title(language: Language, node: &Node, pool: Option<&Pool>) -> Html {
    html! {
        (language.render(&message!("console-pool-of-node", node = node.name))) " "
        @match pool {
            Some(pool) => (badge::<PoolState>(language, pool.state)),
            None => (badge::<NodeState>(language, node.state)),
        }
    }
}

pub(crate) fn unknown_pool(language: Language) -> Html {
    html! { p.empty { (language.label("console-pool-unknown")) } }
}

/// The pool use, in percent, from which an alert is raised.
pub(crate) fn warning_percent(console: &Console) -> u8 {
    console.control.core.state().settings().space_warning_percent
}

/// The pool with its node's unused disks, if that node responds in time.
async fn with_unused_disks(console: &Console, pool: Pool) -> Pool {
    let wanted = Request::new(GetPoolRequest { node: pool.node.clone() });
    match tokio::time::timeout(PEER_QUERY_TIMEOUT, console.calls.look().get_pool(wanted)).await {
        Ok(Ok(listed)) => listed.into_inner(),
        _ => pool,
    }
}

fn pool_part(page: &Page, pool: &Pool) -> Html {
    let head = [
        "console-slot",
        "console-path",
        "console-state",
        "console-size",
        "console-errors",
        "console-health",
        "",
    ];
    let rows: Vec<_> = pool.disks.iter().map(|disk| disk_row(page, pool, disk)).collect();
    let priorities = [
        ("low", page.label("console-priority-low")),
        ("normal", page.label("console-priority-normal")),
        ("high", page.label("console-priority-high")),
    ];
    let is_scrubbing = pool.scrub.as_ref().is_some_and(|scrub| scrub.running);
    let (action, label) =
        if is_scrubbing { ("stop", "console-stop-scrub") } else { ("start", "console-start-scrub") };
    let buttons = html! {
        (expansion_page::dialog(page, &pool.node))
        (super::plan_page::dialog(page, "shrink_pool", "console-shrink-pool-title").for_administrators().hidden("node", &pool.node)
            .field(Field::text("disks", "console-shrink-pool-disks")))
        (dialog(page, pool, "change_spare", "console-add-spare-title", "console-add-spare").hidden("keep", true)
            .field(disk_field(pool, "console-spare-path")))
        (page.button("control_scrub", label).hidden("node", &pool.node).hidden("action", action))
        @if pool.compression.is_some() { (page.button("compress_pool", "console-compress-now").hidden("node", &pool.node)) }
        (dialog(page, pool, "set_rebuild_priority", "console-rebuild-priority-title", "console-save")
            .field(Field::choice("priority", "console-priority", priorities).value(&pool.rebuild_priority)))
    };
    let unused =
        html! { @for (path, size) in unused_disks(pool) { div { code { (path) } " (" (size) ")" } } };
    let body = html! {
        (capacity(page.language, pool, warning_percent(&page.console)))
        @for line in pool.details() { p.muted { (page.text(&line)) } }
        (page.table(&head, rows))
        (facts([(page.label("console-scrub"), scrub(page, pool)), (page.label("console-unused-disks"), unused)]))
    };
    let node = Node { name: pool.node.clone(), ..Node::default() };
    card(pool_title(page.language, &node, Some(pool)), buttons, body)
}

/// A dialog for a call whose field `node` is the pool's node.
fn dialog<'a>(
    page: &'a Page,
    pool: &Pool,
    call: &str,
    opener: &'static str,
    submit: &'static str,
) -> Dialog<'a> {
    let subject = page.language.translate(&message!("console-pool-of-node", node = pool.node));
    page.dialog(call, opener, submit).about(&subject).hidden("node", &pool.node)
}

/// The paths and sizes of the disks that could be added to the pool.
fn unused_disks(pool: &Pool) -> Vec<(String, String)> {
    pool.unused_disks.iter().map(|disk| (disk.path.clone(), size(disk.size_bytes))).collect()
}

/// The choice of an unused disk. A path can be typed if the node knows none, as in a pool of files.
fn disk_field(pool: &Pool, label: &'static str) -> Field {
    let disks: Vec<_> =
        unused_disks(pool).into_iter().map(|(path, size)| (format!("{path} ({size})"), path)).collect();
    match disks.is_empty() {
        true => Field::text("path", label),
        false => Field::choice("path", label, disks.iter().map(|(shown, path)| (path, shown))),
    }
}

/// The progress of a rebuild and its remaining time.
fn progress(language: Language, rebuild: &Rebuild) -> String {
    let (done, total) = (size(rebuild.done_bytes), size(rebuild.total_bytes));
    let Some(seconds) = rebuild.remaining_seconds else { return format!(" {done} / {total}") };
    let progress = message!("console-rebuild-progress", done, total, remaining = show_duration(seconds));
    format!(" {}", language.translate(&progress))
}

fn disk_row(page: &Page, pool: &Pool, disk: &Disk) -> Vec<Html> {
    let errors = disk.read_errors + disk.write_errors + disk.checksum_errors;
    let language = page.language;
    vec![
        cell(disk.slot.map_or_else(|| "–".to_owned(), |slot| slot.to_string())),
        html! {
            div.long { (disk.path) }
            @if disk.encrypted { span.tag { (page.label("console-encrypted")) } }
            @if disk.tier == "fast" { span.tag { (page.label("console-fast-tier")) } }
            @else if disk.tier == "capacity" && pool.fast_tier.is_some() { span.tag { (page.label("console-capacity-tier")) } }
        },
        html! {
            (badge::<DiskState>(language, disk.state))
            @if let Some(rebuild) = &disk.rebuild {
                " " (meter(rebuild.done_bytes, rebuild.total_bytes, progress(language, rebuild)))
            }
            @if !disk.reason.is_empty() { small.long { (language.render_field(&disk.reason, &disk.reason_text)) } }
        },
        cell(size(disk.size_bytes)),
        cell(errors.to_string()),
        html! {
            (health(page, &disk.health))
            @if !disk.health_detail.is_empty() {
                small.long { (language.render_field(&disk.health_detail, &disk.health_detail_text)) }
            }
        },
        row_actions(disk_buttons(page, pool, disk)),
    ]
}

fn disk_buttons(page: &Page, pool: &Pool, disk: &Disk) -> Html {
    if disk.state() == DiskState::Spare {
        let remove = page.button("change_spare", "console-remove-spare");
        return html! { (remove.hidden("node", &pool.node).hidden("path", &disk.path)) };
    }
    // A disk that is to replace a working one has the same slot, and is listed second.
    if pool
        .disks
        .iter()
        .find(|old| old.slot == disk.slot)
        .is_some_and(|old| old.id != disk.id && disk.slot.is_some())
    {
        let cancel = dialog(
            page,
            pool,
            "replace_disk",
            "console-cancel-replacement-title",
            "console-cancel-replacement",
        );
        let name = if disk.path.is_empty() { &disk.id } else { &disk.path };
        return html! { (cancel.about(name).hidden("disk", &disk.id)) };
    }
    let is_out_of_service = matches!(disk.state(), DiskState::Failed | DiskState::Missing);
    // The slot is what the page and the enclosure's list show.
    let slot = disk.slot.map_or_else(|| disk.id.clone(), |slot| slot.to_string());
    let erase = [
        Field::check("force", "console-erase-new-disk"),
        Field::confirmation("console-erase-confirmation", page.label("console-new-disk-confirmation"))
            .optional(),
    ];
    let replace =
        dialog(page, pool, "replace_disk", "console-replace-title", "console-replace").about(&disk.path);
    let replace = replace
        .hidden("disk", &disk.id)
        .field(disk_field(pool, "console-new-disk"))
        .fields(erase.into_iter().filter(|_| page.may(Role::Administrator)));
    html! {
        @if is_out_of_service || disk.state() == DiskState::Failing { (replace.primary()) } @else if disk.state() == DiskState::Ok { (replace) }
        @if !is_out_of_service {
            (dialog(page, pool, "fail_disk", "console-fail-disk-title", "console-fail-disk").for_administrators()
                .about(&disk.path).hidden("disk", &slot).danger(&slot, "console-fail-disk-warning"))
        }
    }
}

/// The label of a device's self-reported health.
fn health(page: &Page, word: &str) -> &'static str {
    match word {
        "good" => page.label("console-health-good"),
        "failing" => page.label("console-health-failing"),
        "file" => page.label("console-health-file"),
        "unknown" => page.label("console-health-unknown"),
        _ => "–",
    }
}

fn scrub(page: &Page, pool: &Pool) -> Html {
    let scrub = pool.scrub.clone().unwrap_or_default();
    let errors = message!(
        "console-scrub-errors",
        found = scrub.found,
        repaired = scrub.repaired,
        unrecoverable = scrub.unrecoverable,
    );
    html! {
        @if scrub.running { (meter(scrub.percent.into(), 100, format!("{} %", scrub.percent))) }
        @else if scrub.finished_ms > 0 { (time(scrub.finished_ms)) }
        @else { (page.label("console-scrub-never")) }
        " · " (page.text(&errors))
    }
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
