//! The Jobs page: the long work of both nodes, and what can be done to it.

use axum::response::Response;
use maud::{Html, html};
use tonic::Request;

use super::alert_page::with_code;
use super::dialog::Field;
use super::html::cell;
use super::layout::{Content, Page, Unavailable};
use super::plan_page;
use super::widgets::{meter, row_actions};
use gemel_message::message;
use gemel_rpc::management::management_server::Management;
use gemel_rpc::management::{Job, ListJobsRequest};
use gemel_rpc::size::show;
use gemel_rpc::time::show_duration;

/// `GET /jobs`
pub async fn jobs(page: Page) -> Result<Response, Unavailable> {
    let mut listed =
        page.require(page.service().list_jobs(Request::new(ListJobsRequest::default())).await)?;
    // A scrub queues a verification of every volume.
    listed.jobs.sort_by_key(|job| (job.kind == "verification", job.done_bytes == 0));
    let rows = Vec::from_iter(listed.jobs.iter().take(MAX_ROWS).map(|job| row(&page, job)));
    let head =
        ["console-job", "console-state", "console-job-progress", "console-job-rate", "console-job-left", ""];
    let main = html! {
        (super::top_page::missing_nodes(&page, &listed.missing_nodes))
        section.card {
            @if rows.is_empty() { p.empty { (page.label("console-no-jobs")) } } @else { (page.table(&head, rows)) }
            @if listed.jobs.len() > MAX_ROWS {
                p { (page.language.render(&message!("console-and-more", count = listed.jobs.len() - MAX_ROWS))) }
            }
        }
    };
    Ok(page.respond(Content::live(page.label("console-jobs"), main)))
}

fn row(page: &Page, job: &Job) -> Vec<Html> {
    let text = |message: &str, text| with_code(&page.language.render_field(message, text));
    let state = html! {
        (page.label(state_label(job)))
        @if !job.waiting.is_empty() { small.long { (text(&job.waiting, &job.waiting_text)) } }
        @if !job.advice.is_empty() { small.long { (text(&job.advice, &job.advice_text)) } }
    };
    let amount = format!("{} / {}", show(job.done_bytes), show(job.total_bytes));
    vec![
        html! { code { (job.name) } small.long { (job.requested_by) } },
        state,
        html! { @if job.total_bytes > 0 { (meter(job.done_bytes, job.total_bytes, amount)) } },
        html! {
            @if job.bytes_per_second > 0 { (show(job.bytes_per_second)) "/s" }
            @if job.limit_bytes_per_second > 0 { small.long { "≤ " (show(job.limit_bytes_per_second)) "/s" } }
        },
        cell(job.remaining_seconds.map(show_duration).unwrap_or_default()),
        row_actions(
            html! { @for own in &job.actions { (action(page, job, &own.action, own.refusal.is_empty(), text(&own.refusal, &own.refusal_text))) } },
        ),
    ]
}

fn action(page: &Page, job: &Job, action: &str, is_possible: bool, refusal: Html) -> Html {
    let (action, label) = match action {
        "pause" if job.state == "paused" => ("resume", "console-job-resume"),
        "pause" => (action, "console-job-pause"),
        "limit" => (action, "console-job-limit"),
        _ => (action, "console-job-cancel"),
    };
    let dialog = match action {
        _ if !is_possible => {
            return html! { details { summary { s { (page.label(label)) } } small.long { (refusal) } } };
        }
        "limit" => page
            .dialog("control_job", label, "console-save")
            .field(Field::text("limit_bytes_per_second", "console-job-limit-field")),
        "cancel" => plan_page::dialog(page, "control_job", label),
        _ => page.button("control_job", label),
    };
    html! { (dialog.acting_on("name", &job.name).hidden("action", action)) }
}

fn state_label(job: &Job) -> &'static str {
    match (job.state.as_str(), job.phase.as_str()) {
        ("paused", _) => "console-job-paused",
        ("stalled", _) => "console-job-stalled",
        ("waiting", _) | (_, "preparing") => "console-job-waiting",
        (_, "copying" | "receiving" | "reversing") => "console-migration-copying",
        (_, "finishing" | "promoting") => "console-migration-finishing",
        _ => "console-job-checking",
    }
}

const MAX_ROWS: usize = 100;
