//! The Load page: which volumes and hosts make the load, now and over time.

use axum::response::Response;
use maud::{Html, html};
use tonic::Request;

use super::chart::Series;
use super::html::cell;
use super::layout::{Content, Page};
use super::widgets::{card, meter, tabs};
use gemel_message::message;
use gemel_rpc::management::management_server::Management;
use gemel_rpc::management::{GetLoadRequest, IoLoad, Load};
use gemel_rpc::size::show as size;

/// The periods that the user can choose, in seconds. For the first, the tables show only the last few seconds.
const PERIODS: [(u64, &str); 4] = [
    (120, "console-now"),
    (900, "console-15-minutes"),
    (3600, "console-1-hour"),
    (86_400, "console-24-hours"),
];
/// The number of rows in a table.
const BUSIEST: usize = 12;

/// `GET /top`
pub async fn top(page: Page) -> Response {
    let chosen = page.query.get("seconds").parse().ok();
    let seconds = PERIODS
        .map(|(seconds, _)| seconds)
        .into_iter()
        .find(|seconds| Some(*seconds) == chosen)
        .unwrap_or(PERIODS[0].0);
    let (volume, initiator) = (page.query.get("volume"), page.query.get("initiator"));
    let load = |seconds| {
        let request = GetLoadRequest { seconds, volume: volume.to_owned(), initiator: initiator.to_owned() };
        page.service().get_load(Request::new(request))
    };
    let now = async { if seconds == PERIODS[0].0 { load(0).await.ok() } else { None } };
    let main = match tokio::join!(load(seconds), now) {
        (Ok(period), now) => html! {
            (missing_nodes(&page, &period.get_ref().missing_nodes))
            section.card { (charts(&page, &period.get_ref().series)) }
            (tables(&page, now.as_ref().unwrap_or(&period).get_ref()))
        },
        (Err(refusal), _) => html! { p.notice.bad { (page.language.render_status(&refusal)) } },
    };
    let periods = PERIODS.map(|(length, label)| {
        (page.link(&[("seconds", &length.to_string())]), page.label(label), length == seconds)
    });
    let actions = html! {
        @for (name, value) in [("volume", volume), ("initiator", initiator)] {
            @if !value.is_empty() {
                a.button href=(page.link(&[(name, "")])) title=(page.label("console-remove-filter")) { (value) " ✕" }
            }
        }
        (tabs(page.label("console-period"), periods))
    };
    page.respond(Content { actions, has_charts: true, ..Content::live(page.label("console-load"), main) })
}

/// Says which nodes a page's figures leave out.
pub(crate) fn missing_nodes(page: &Page, nodes: &[String]) -> Html {
    html! { @for node in nodes { p.notice { (page.text(&message!("console-node-not-included", node))) } } }
}

pub(crate) fn throughput(bytes_per_second: u64) -> String {
    format!("{}/s", size(bytes_per_second))
}

pub fn latency(microseconds: u64) -> String {
    format!("{:.2} ms", microseconds as f64 / 1000.0)
}

fn charts(page: &Page, samples: &[IoLoad]) -> Html {
    let language = page.language;
    let series = Series { language: page.language, samples, time_ms: |sample| sample.time_ms };
    let chart = |title, unit: f64, values: fn(&IoLoad) -> [u64; 2]| {
        let [reads, writes] = [0, 1].map(|kind| move |sample: &IoLoad| values(sample)[kind] as f64 / unit);
        series.chart(
            title,
            &[(language.label("console-reads"), &reads), (language.label("console-writes"), &writes)],
        )
    };
    html! {
        div.charts {
            (chart(language.label("console-iops"), 1.0, |load| [load.read_iops, load.write_iops]))
            (chart(language.label("console-throughput"), f64::from(1 << 20), |load| [load.read_bytes_per_second, load.write_bytes_per_second]))
            (chart(page.label("console-mean-latency"), 1000.0, |load| [load.read_latency_us, load.write_latency_us]))
        }
    }
}

fn tables(page: &Page, load: &Load) -> Html {
    let total = load.total.as_ref().map_or(0, |total| total.reads + total.writes);
    let part = |title, column, filter, loads: &[IoLoad]| {
        let rows = loads.iter().take(BUSIEST).map(|load| {
            vec![
                html! { a href=(page.link(&[(filter, &load.name)])) { (load.name) } },
                meter(load.reads + load.writes, total, load.iops()),
                cell(throughput(load.read_bytes_per_second)),
                cell(throughput(load.write_bytes_per_second)),
                cell(latency(load.latency_us())),
            ]
        });
        let head = [column, "console-iops", "console-read", "console-written", "console-latency"];
        let rows: Vec<_> = rows.collect();
        let body = html! { @if rows.is_empty() { p.empty { (page.label("console-idle")) } } @else { (page.table(&head, rows)) } };
        card(page.label(title), "", body)
    };
    html! {
        (part("console-busiest-volumes", "console-volume", "volume", &load.volumes))
        (part("console-busiest-hosts", "console-initiator", "initiator", &load.hosts))
    }
}
