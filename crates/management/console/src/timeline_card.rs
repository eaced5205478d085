//! Each machine's recovery points on a time line. A bar's height is the rate of change, so an encryption stands out, however far
//! apart the older points are. Each bar links to the plan for that time.

use maud::{Html, html};
use tonic::Request;

use super::html::{cell, time};
use super::layout::Page;
use super::widgets::card;
use gemel_rpc::management::management_server::Management;
use gemel_rpc::management::{GetRecoveryTimelineRequest, MachineTimeline, TimelinePoint};
use gemel_rpc::size::show;
use gemel_rpc::time::show_seconds;

/// The card. Points after `at_ms` are dimmed.
pub(crate) async fn timeline(page: &Page, label: &str, at_ms: Option<u64>) -> Html {
    let request = GetRecoveryTimelineRequest { label: label.to_owned(), remote: String::new(), at_ms };
    let listed = page.service().get_recovery_timeline(Request::new(request)).await;
    let machines = listed.map(|listed| listed.into_inner().machines).unwrap_or_default();
    let row = |machine: &MachineTimeline| {
        let (first, last) = (machine.points.first()?, machine.points.last()?);
        let name = match machine.name.contains('=') {
            true => html! { a href=(link(page, &machine.name, at_ms)) { (machine.name) } },
            false => cell(&machine.name),
        };
        let bars = bars(page, &machine.points, (MAX_BARS / machines.len()).clamp(8, 400), (label, at_ms));
        let most = machine.points[1..].iter().filter_map(|point| point.changed_bytes).max();
        Some(vec![
            name,
            time(first.arrived_ms),
            bars,
            time(last.arrived_ms),
            cell(most.map(show).unwrap_or_default()),
        ])
    };
    let rows = Vec::from_iter(machines.iter().filter_map(row));
    if rows.is_empty() {
        return html! {};
    }
    let head = [
        "console-recovery-machine",
        "console-timeline-oldest",
        "console-timeline-changes",
        "console-last-point",
        "console-timeline-largest",
    ];
    card(
        page.label("console-timeline"),
        "",
        html! { p { (page.label("console-timeline-help")) } (page.table(&head, rows)) },
    )
}

fn bars(page: &Page, points: &[TimelinePoint], max_bars: usize, (label, at_ms): (&str, Option<u64>)) -> Html {
    // The oldest point has all data, which is no change.
    let mut all = vec![(points[0].arrived_ms, points[0].changed_bytes, 0.0)];
    for run in points[1..].chunks(points.len().div_ceil(max_bars)) {
        let (end_ms, bytes) =
            (run[run.len() - 1].arrived_ms, run.iter().map(|point| point.changed_bytes).sum::<Option<u64>>());
        all.push((
            end_ms,
            bytes,
            bytes.unwrap_or(0) as f64 / (end_ms - all[all.len() - 1].0).max(60_000) as f64,
        ));
    }
    let top = all.iter().map(|(.., rate)| *rate).fold(f64::MIN_POSITIVE, f64::max);
    html! {
        svg.timeline viewBox={ "0 0 " (all.len().max(24) * 10) " 100" } preserveAspectRatio="none" {
            @for (index, (end_ms, bytes, rate)) in all.iter().enumerate() {
                a.later[at_ms.is_some_and(|at_ms| *end_ms > at_ms)] href=(link(page, label, Some(*end_ms))) {
                    title { (show_seconds(*end_ms)) " · " (bytes.map_or("…".to_owned(), show)) }
                    rect x=(index * 10) width="9" height="100" {}
                    rect x=(index * 10) y=(95 - (rate / top * 95.0) as u32) width="9" height="100" {}
                }
            }
        }
    }
}

fn link(page: &Page, label: &str, at_ms: Option<u64>) -> String {
    let mut query = form_urlencoded::Serializer::new(String::new());
    query.append_pair("label", label).extend_pairs(at_ms.map(|ms| ("at", show_seconds(ms))));
    format!("{}?{}", page.path(), query.finish())
}

/// On the whole page.
const MAX_BARS: usize = 4000;
