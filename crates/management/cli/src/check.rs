//! `gemel check`: a plugin for Nagios, Icinga and Centreon, after the Monitoring Plugins Development Guidelines.
//!
//! The cluster grades itself (`GET /checks`). This adds the caller's limits and clock.

use std::time::Duration;

use clap::Args;
use serde_json::json;

use crate::commands::Output;
use crate::error::CliError;
use gemel_client::models::{Checks, Measurement};
use gemel_client::{ApiError, ApiOptions, Client, Method};
use gemel_rpc::time::{parse_duration, show_duration};
use gemel_service::now_ms;

/// The exit code if the plugin itself cannot work.
pub const UNKNOWN: u8 = 3;

/// `gemel check`
#[derive(Debug, Args)]
#[command(mut_arg("protocol", |argument| argument.hide(true)), mut_arg("portals", |argument| argument.hide(true)))]
#[command(mut_arg("timeout", |argument| argument.short('t').help("Seconds after which no answer is critical (default: 10)")))]
#[command(version = gemel_service::program::version())]
pub struct CheckArguments {
    /// Any of redundancy, space, paths, snapshots, replication, scrub, clocks, expiry and other (default: all).
    #[arg(value_name = "CHECK", value_delimiter = ',')]
    checks: Vec<String>,
    /// Limits for the age of the newest snapshot of each volume with a schedule, such as 26h,3d.
    #[arg(long, value_name = "WARNING[,CRITICAL]", value_parser = limits)]
    snapshot_age: Option<Limits>,
    /// The same for each replica.
    #[arg(long, value_name = "WARNING[,CRITICAL]", value_parser = limits)]
    replica_age: Option<Limits>,
    /// The same for the last scrub of each pool.
    #[arg(long, value_name = "WARNING[,CRITICAL]", value_parser = limits)]
    scrub_age: Option<Limits>,
    #[command(flatten)]
    api: ApiOptions,
}

/// The warning and the critical limit, in seconds.
type Limits = (u64, Option<u64>);

/// Prints the result, and returns the exit code.
pub async fn run(arguments: &CheckArguments, output: Output) -> Result<u8, CliError> {
    let (state, reason) = match ask(arguments).await {
        Ok(checks) => return output.one(&checks, text).map(|()| worst(&checks)),
        Err(error @ ApiError::Unavailable(_)) => (2, error.to_string()),
        Err(error) => (UNKNOWN, error.to_string()),
    };
    output
        .one(&json!({ "state": state, "error": reason }), |_| headline(state, &reason) + "\n")
        .map(|()| state)
}

async fn ask(arguments: &CheckArguments) -> Result<Checks, ApiError> {
    let (settings, asked_ms) = (arguments.api.settings(DEFAULT_TIMEOUT_SECONDS)?, now_ms());
    let client = Client::new(&settings)?;
    // A node without quorum must be able to say so.
    let answer = client.request(Method::GET, "checks").may_be_stale().send::<Checks>();
    let answer =
        tokio::time::timeout(Duration::from_secs(settings.timeout_seconds) - EXIT_TIME, answer).await;
    let silent =
        |_| ApiError::Unavailable(format!("no node has answered within {} s", settings.timeout_seconds));
    let mut checks = answer.map_err(silent)??;
    let offset = checks.time_ms.saturating_sub(now_ms()).max(asked_ms.saturating_sub(checks.time_ms)) / 1000;
    if offset > MAX_CLOCK_OFFSET_SECONDS {
        report(
            &mut checks,
            "clocks",
            1,
            format!("the cluster's clock differs from this machine's by {}", show_duration(offset)),
        );
    }
    apply(&mut checks, "snapshot_age_seconds", "the newest snapshot of volume", arguments.snapshot_age);
    apply(&mut checks, "replica_age_seconds", "the replica of volume", arguments.replica_age);
    apply(&mut checks, "scrub_age_seconds", "the last scrub of node", arguments.scrub_age);
    // Monitoring systems pass an unset macro as an empty argument.
    let wanted = Vec::from_iter(
        arguments.checks.iter().map(|name| name.trim().to_lowercase()).filter(|name| !name.is_empty()),
    );
    if let Some(name) = wanted.iter().find(|name| checks.checks.iter().all(|check| check.name != **name)) {
        return Err(ApiError::Settings(format!("there is no check {name:?}: use {}", names(&checks))));
    }
    checks.checks.retain(|check| wanted.is_empty() || wanted.contains(&check.name));
    checks.measurements.retain(|measurement| wanted.is_empty() || wanted.contains(&measurement.check));
    checks.checks.sort_by_key(|check| std::cmp::Reverse(check.state));
    Ok(checks)
}

fn apply(checks: &mut Checks, name: &str, subject: &str, limits: Option<Limits>) {
    let Some((warning, critical)) = limits else { return };
    let mut all = std::mem::take(&mut checks.measurements);
    for own in all.iter_mut().filter(|measurement| measurement.name == name) {
        (own.warning, own.critical) = (Some(warning), critical);
        if own.value > warning {
            let state = 1 + u8::from(critical.is_some_and(|limit| own.value > limit));
            report(
                checks,
                &own.check,
                state,
                format!("{subject} {} is {} old", own.about, show_duration(own.value)),
            );
        }
    }
    checks.measurements = all;
}

fn report(checks: &mut Checks, name: &str, state: u8, problem: String) {
    if let Some(check) = checks.checks.iter_mut().find(|check| check.name == name) {
        check.problems.insert(if state > check.state { 0 } else { check.problems.len() }, problem);
        check.state = check.state.max(state);
    }
}

fn worst(checks: &Checks) -> u8 {
    checks.checks.iter().map(|check| check.state).max().unwrap_or(UNKNOWN).min(UNKNOWN)
}

fn names(checks: &Checks) -> String {
    Vec::from_iter(checks.checks.iter().map(|check| check.name.as_str())).join(", ")
}

fn text(checks: &Checks) -> String {
    let problems = Vec::from_iter(checks.checks.iter().flat_map(|check| &check.problems));
    let summary = match problems[..] {
        [] => format!("no problem with {}", names(checks)),
        [only] => only.clone(),
        [first, ref others @ ..] => format!("{first} (and {} more)", others.len()),
    };
    let mut lines = vec![headline(worst(checks), &format!("{}: {summary}", checks.cluster))];
    if !checks.measurements.is_empty() {
        lines[0] += &format!(" | {}", performance_data(&checks.measurements));
    }
    for check in &checks.checks {
        let all = check
            .problems
            .iter()
            .map(|text| ("", text))
            .chain(check.notices.iter().map(|text| (" (notice)", text)));
        lines
            .extend(all.take(MAX_LINES).map(|(kind, text)| format!("{}{kind}: {}", check.name, plain(text))));
    }
    lines.join("\n") + "\n"
}

fn headline(state: u8, summary: &str) -> String {
    format!("GEMEL {} - {}", ["OK", "WARNING", "CRITICAL", "UNKNOWN"][usize::from(state)], plain(summary))
}

/// A vertical bar would begin the performance data.
fn plain(text: &str) -> String {
    text.replace('|', "/").replace('\n', " ")
}

/// Of the volumes, only the oldest age is given: monitors cut long output, and want the same labels each time.
fn performance_data(all: &[Measurement]) -> String {
    let is_of_volume =
        |measurement: &Measurement| ["snapshots", "replication"].contains(&measurement.check.as_str());
    let groups = all.chunk_by(|one, next| one.name == next.name && is_of_volume(one));
    let item = |measurement: &Measurement| {
        let mut units = [("_seconds", "s"), ("_percent", "%"), ("_bytes", "B")].into_iter();
        let (name, unit) = units
            .find_map(|(end, unit)| Some((measurement.name.strip_suffix(end)?, unit)))
            .unwrap_or((&measurement.name, ""));
        let about = if measurement.about.is_empty() || is_of_volume(measurement) {
            String::new()
        } else {
            format!("_{}", measurement.about)
        };
        let [warning, critical] = [measurement.warning, measurement.critical]
            .map(|limit| limit.map(|it| it.to_string()).unwrap_or_default());
        format!("{name}{about}={}{unit};{warning};{critical};0", measurement.value)
    };
    Vec::from_iter(
        groups.filter_map(|group| group.iter().max_by_key(|measurement| measurement.value)).map(item),
    )
    .join(" ")
}

fn limits(text: &str) -> Result<Limits, String> {
    let seconds = |text: &str| {
        parse_duration(text.trim()).map(|time| time.as_secs()).map_err(|error| error.to_string())
    };
    match text.split(',').map(seconds).collect::<Result<Vec<_>, _>>()?[..] {
        [warning] => Ok((warning, None)),
        [warning, critical] if warning <= critical => Ok((warning, Some(critical))),
        _ => Err("give one time, or the shorter of two first, such as 26h,3d".to_owned()),
    }
}

/// The guidelines' default, which is also the time that NRPE waits.
const DEFAULT_TIMEOUT_SECONDS: u16 = 10;
/// A monitor with the same timeout must still get the answer.
const EXIT_TIME: Duration = Duration::from_millis(300);
const MAX_CLOCK_OFFSET_SECONDS: u64 = 30;
/// For each check.
const MAX_LINES: usize = 5;
