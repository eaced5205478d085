//! The part of a volume's page about its verification, and its unreadable or differing data.

use maud::{Html, html};

use super::html::{cell, time};
use super::layout::Page;
use super::widgets::{card, facts, meter};
use gemel_rpc::management::Verification;

pub(crate) fn verification_part(page: &Page, own: &Verification) -> Html {
    let action = match own.running {
        true => page.button("verify_volume", "console-cancel-verify").hidden("cancel", true),
        false => page.button("verify_volume", "console-verify"),
    };
    let state = html! {
        @if own.running {
            (meter(own.percent.into(), 100, format!("{} %", own.percent))) " " (page.language.render_field(&own.waiting, &own.waiting_text))
        } @else if own.finished_ms > 0 { (time(own.finished_ms)) } @else { "–" }
    };
    let size = |bytes: u64| html! { @if bytes > 0 { (gemel_rpc::size::show(bytes)) } };
    let body = html! {
        (facts([
            (page.label("console-last-verification"), state),
            (page.label("console-verified-data"), size(own.verified_bytes)),
            (page.label("console-skipped-unreadable"), size(own.unreadable_bytes)),
            (page.label("console-no-answer-from"), cell(&own.unreachable_node)),
        ]))
        @for problem in &own.problems { p.notice.bad { (page.language.render_field(&problem.message, &problem.message_text)) } }
    };
    card(page.label("console-verification"), action.hidden("name", &own.volume), body)
}
