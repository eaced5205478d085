//! The dialog that takes over a foreign disk, and the part of a volume's page about its migration.

use maud::{Html, html};

use super::dialog::{Dialog, Field};
use super::layout::Page;
use super::plan_page;
use super::widgets::{card, facts, meter};
use gemel_rpc::management::Migration;
use gemel_rpc::size::show;

pub fn dialog(page: &Page) -> Dialog<'_> {
    plan_page::dialog(page, "migrate_volume", "console-migrate-title")
        .for_administrators()
        .help("console-migrate-help")
        .field(Field::text("name", "console-name"))
        .fields(source_fields(""))
        .field(Field::check("local", "console-migrate-local"))
}

pub(crate) fn migration_part(page: &Page, own: &Migration) -> Html {
    let change = plan_page::dialog(page, "migrate_volume", "console-migration-settings").for_administrators();
    let phase = page.label(match own.phase.as_str() {
        "copying" => "console-migration-copying",
        "comparing" => "console-migration-comparing",
        "done" if !own.waiting.is_empty() => "console-migration-source-needed",
        "done" => "console-migration-done",
        _ => "console-migration-finishing",
    });
    let size = |bytes: u64| html! { @if bytes > 0 { (show(bytes)) } };
    let body = html! {
        (facts([
            (page.label("console-migration-source"), html! { code { (own.source) } }),
            (phase, meter(own.percent.into(), 100, format!("{} %", own.percent))),
            (page.label("console-migration-limit"), size(own.limit_bytes_per_second)),
            (page.label("console-migration-not-copied"), size(own.unreadable_bytes)),
        ]))
        @if !own.waiting.is_empty() { p.notice.bad { (page.language.render_field(&own.waiting, &own.waiting_text)) } }
    };
    let finish = plan_page::dialog(page, "migrate_volume", "console-migration-finish").for_administrators();
    let actions = html! {
        @if own.phase != "done" {
            (change.hidden("name", &own.volume).fields(source_fields(&own.source)))
            (finish.hidden("name", &own.volume).hidden("finish", true).field(Field::check("zeros", "console-migration-zeros")))
        }
    };
    card(page.label("console-migration"), actions, body)
}

fn source_fields(source: &str) -> [Field; 8] {
    [
        Field::text("source", "console-migration-source").value(source),
        Field::text("chap_user", "console-source-user").optional(),
        Field::secret("chap_secret", "console-source-secret", "off").optional(),
        Field::text("mutual_user", "console-source-mutual-user").optional(),
        Field::secret("mutual_secret", "console-source-mutual-secret", "off").optional(),
        Field::text("limit_bytes_per_second", "console-migration-limit-field").optional(),
        Field::check("trust_holes", "console-migrate-trust-holes"),
        Field::check("force", "console-migrate-force"),
    ]
}
