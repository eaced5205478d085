//! Small elements that several pages use: cards, tabs, state badges, capacity bars and icons.

use maud::{Html, ToHtml, html};

use super::html::day;
use super::layout::Page;
use super::words::Language;
use gemel_message::message;
use gemel_rpc::json::{Named, name as word};
use gemel_rpc::management::{NodeState, Pool};
use gemel_rpc::size::show as size;

/// A titled section, with buttons beside the title.
pub(crate) fn card(title: impl ToHtml, actions: impl ToHtml, body: impl ToHtml) -> Html {
    html! { section.card { div.heading { h2 { (title) } div.actions { (actions) } } (body) } }
}

/// Names and values. A fact without a value is left out.
pub fn facts<'a>(facts: impl IntoIterator<Item = (&'a str, Html)>) -> Html {
    html! {
        dl { @for (name, value) in facts.into_iter().filter(|(_, value)| !value.clone().into_string().is_empty()) { dt { (name) } dd { (value) } } }
    }
}

/// Links to alternative views: the address, the text, and whether it is the current one.
pub(crate) fn tabs<'a>(title: &str, tabs: impl IntoIterator<Item = (String, &'a str, bool)>) -> Html {
    html! {
        nav.tabs aria-label=(title) {
            @for (address, text, is_current) in tabs {
                a href=(address) aria-current=[is_current.then_some("true")] { (text) }
            }
        }
    }
}

/// The buttons of a table row.
pub(crate) fn row_actions(buttons: impl ToHtml) -> Html {
    html! { div.actions { (buttons) } }
}

/// A state of the protocol, as a coloured badge.
pub(crate) fn badge<E: Named>(language: Language, state: i32) -> Html {
    html! { span class={ "state " (word::<E>(state)) } { (language.state_of::<E>(state)) } }
}

/// A node's name, with its state unless it is up.
pub(crate) fn node_name(page: &Page, name: &str) -> Html {
    let unusual = page.node(name).filter(|node| node.state() != NodeState::Up);
    html! { (name) @if let Some(node) = unusual { " " (badge::<NodeState>(page.language, node.state)) } }
}

pub(crate) fn volume_link(name: &str) -> Html {
    html! { a href={ "/volumes/" (name) } { (name) } }
}

fn percent(part: u64, whole: u64) -> f64 {
    if whole == 0 { 0.0 } else { 100.0 * part as f64 / whole as f64 }
}

/// A rectangle of a bar. The content security policy forbids inline styles, so bars are SVG.
fn segment(class: &str, percent: f64) -> Html {
    html! { rect class=(class) width={ (format!("{:.1}", percent.min(100.0))) "%" } height="100%" {} }
}

/// A bar beside a text that states the same.
pub(crate) fn meter(part: u64, whole: u64, text: impl ToHtml) -> Html {
    html! { span.meter { svg.bar aria-hidden="true" { (segment("used", percent(part, whole))) } span { (text) } } }
}

/// A pool's use, and what its volumes could grow to. If that exceeds the pool, the bar extends beyond its end.
pub fn capacity(language: Language, pool: &Pool, warning_percent: u8) -> Html {
    let (used, capacity, provisioned) = (pool.used_bytes, pool.capacity_bytes, pool.provisioned_bytes);
    let is_overcommitted = provisioned > capacity;
    // The pool keeps at least two thirds of the width.
    let scale = provisioned.clamp(capacity, capacity.saturating_add(capacity / 2));
    let is_filling = percent(used, capacity) >= f64::from(warning_percent);
    let share = |part| format!("{:.0}", percent(part, capacity));
    html! {
        div.capacity {
            svg.bar aria-hidden="true" {
                @if is_overcommitted { (segment("beyond", 100.0)) }
                (segment("provisioned", percent(provisioned.min(capacity), scale)))
                (segment(if is_filling { "used filling" } else { "used" }, percent(used, scale)))
            }
            p.legend {
                span class=(if is_filling { "used filling" } else { "used" }) {
                    (language.render(&message!("console-capacity-used", used = size(used), capacity = size(capacity), percent = share(used))))
                }
                span class=(if is_overcommitted { "beyond" } else { "provisioned" }) {
                    (language.render(&message!("console-capacity-provisioned", provisioned = size(provisioned), percent = share(provisioned))))
                    @if is_overcommitted { ", " (language.label("console-overcommitted")) }
                }
                @if pool.deleted_bytes > 0 {
                    span { (language.render(&message!("console-capacity-deleted", size = size(pool.deleted_bytes)))) }
                }
                @if let Some(full) = pool.full_ms { span { (language.label("console-full-on")) " " (day(full)) } }
            }
        }
    }
}

pub(crate) fn logo() -> Html {
    html! {
        strong.logo {
            svg viewBox="0 0 24 24" aria-hidden="true" {
                rect x="2" y="3" width="9" height="18" rx="3" {}
                rect.twin x="13" y="3" width="9" height="18" rx="3" {}
            }
            "gemel"
        }
    }
}

/// A decorative icon, by the name of a page or an action.
pub(crate) fn icon(name: &str) -> Html {
    let path = match name {
        "volumes" => "M4 6c0-4 16-4 16 0s-16 4-16 0v12c0 4 16 4 16 0V6M4 12c0 4 16 4 16 0",
        "hosts" => "M3 4h18v12H3zM8 20h8M12 16v4",
        "top" => "M3 4v16h18M7 15l4-5 3 3 6-7",
        "disks" => "M5 3h14v18H5zM12 6a4 4 0 1 0 .01 0M8 18h2",
        "nodes" => "M3 4h18v7H3zM3 13h18v7H3zM7 7.5h1M7 16.5h1",
        "policies" => "M12 3l8 3v6c0 5-4 8-8 9-4-1-8-4-8-9V6zM9 12l2 2 4-4",
        "replication" => "M4 8h15M15 4l4 4-4 4M20 16H5M9 12l-4 4 4 4",
        "jobs" => "M12 3a9 9 0 1 0 .01 0M12 7v5l3 3",
        "events" => "M4 6h1M9 6h11M4 12h1M9 12h11M4 18h1M9 18h11",
        "alerts" => "M12 4l10 16H2zM12 10v4M12 17v.1",
        "users" => "M9 4a4 4 0 1 0 .01 0M2 20c0-7 14-7 14 0M16 4.5c4 1 4 6 0 7M19 15c2 1 3 3 3 5",
        "account" => "M12 4a4 4 0 1 0 .01 0M4 20c0-7 16-7 16 0",
        "language" => "M12 3a9 9 0 1 0 .01 0M3 12h18M12 3c-5 5-5 13 0 18 5-5 5-13 0-18",
        "theme" => "M12 3a9 9 0 1 0 .01 0M12 3v18M12 8h7M12 12h9M12 16h7",
        "sign-out" => "M10 4H4v16h6M10 12h11M17 8l4 4-4 4",
        _ => "M12 3l8 3v6c0 5-4 8-8 9-4-1-8-4-8-9V6zM8.5 12l2.5 2.5 4.5-5",
    };
    html! { svg.icon viewBox="0 0 24 24" aria-hidden="true" { path d=(path) {} } }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(used: u64, provisioned: u64) -> String {
        let pool = Pool {
            capacity_bytes: 100 << 30,
            used_bytes: used << 30,
            provisioned_bytes: provisioned << 30,
            ..Pool::default()
        };
        capacity(Language::English, &pool, 80).into_string()
    }

    #[test]
    fn the_capacity_bar_shows_overcommitment() {
        let within = shown(25, 50);
        assert!(within.contains("25G of 100G used (25 %)") && !within.contains("overcommitted"), "{within}");
        assert!(within.contains("class=\"used\" width=\"25.0%\""), "{within}");
        let beyond = shown(90, 400);
        assert!(beyond.contains("400G provisioned (400 %), overcommitted"), "{beyond}");
        assert!(beyond.contains("class=\"used filling\" width=\"60.0%\""), "{beyond}");
        assert!(!capacity(Language::English, &Pool::default(), 80).into_string().contains("NaN"));
    }
}
