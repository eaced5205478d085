//! `gemel job`, and the progress bar of every `--wait`.

use std::io::{IsTerminal, Write};
use std::time::{Duration, Instant};

use super::client::Client;
use super::commands::Output;
use super::error::CliError;
use super::show::table;
use gemel_rpc::management::{ControlJobRequest, GetJobRequest, Job, ListJobsRequest};
use gemel_rpc::size::show as size;
use gemel_rpc::time::show_duration;
use gemel_service::terminal;

/// `gemel job`
#[derive(Debug, clap::Subcommand)]
pub enum JobVerb {
    /// List the jobs of both nodes.
    List,
    /// Show a job and what can be done to it, or how it has ended.
    Show(Named),
    /// Show the progress until a job ends. Fails unless it ends well.
    Wait(Named),
    /// Pause a job. It stays paused after a restart or a failover.
    Pause(Named),
    /// Resume a paused job.
    Resume(Named),
    /// End a job. Cancelling a migration deletes its volume.
    Cancel(Named),
    /// Limit the rate of a job.
    Limit {
        #[command(flatten)]
        job: Named,
        /// Bytes per second, such as 50M; 0 for no limit.
        #[arg(value_parser = |text: &str| super::args::size(text.trim_end_matches("/s")))]
        rate: u64,
    },
}

/// The job that a command is for.
#[derive(Debug, clap::Args)]
pub struct Named {
    /// Its name, such as migration:records or scrub:a. The part before or after the colon will do if only one job has it.
    job: String,
}

/// Runs the command.
pub async fn run(client: &mut Client, output: Output, verb: JobVerb) -> Result<(), CliError> {
    let (job, action, limit_bytes_per_second) = match verb {
        JobVerb::List => {
            let listed = client.list_jobs(ListJobsRequest::default()).await?.into_inner();
            for node in &listed.missing_nodes {
                terminal::notice(&format!(
                    "warning: node {node} does not answer, so its jobs are not listed"
                ));
            }
            return output.list(&listed.jobs, list);
        }
        JobVerb::Show(job) => {
            let name = job.name(client).await?;
            return output
                .one(client.get_job(GetJobRequest { name, id: String::new() }).await?.get_ref(), details);
        }
        JobVerb::Wait(job) => return wait(&job.name(client).await?, client, output).await,
        JobVerb::Pause(job) => (job, "pause", None),
        JobVerb::Resume(job) => (job, "resume", None),
        JobVerb::Cancel(job) => (job, "cancel", None),
        JobVerb::Limit { job, rate } => (job, "limit", Some(rate)),
    };
    let request = ControlJobRequest {
        name: job.name(client).await?,
        action: action.to_owned(),
        limit_bytes_per_second,
    };
    output.one(client.control_job(request).await?.get_ref(), |job| line(job) + "\n")
}

impl Named {
    async fn name(self, client: &mut Client) -> Result<String, CliError> {
        // A volume may have the name of a job of the cluster.
        if self.job.contains(':') || ["pairing", "rotation"].contains(&self.job.as_str()) {
            return Ok(self.job);
        }
        let all = client.list_jobs(ListJobsRequest::default()).await?.into_inner().jobs.into_iter();
        let mut names = Vec::from_iter(
            all.filter(|job| !self.job.is_empty() && (job.kind == self.job || job.subject == self.job))
                .map(|job| job.name),
        );
        if names.len() > 1 {
            return Err(CliError::Usage(format!("name one of these jobs: {}", names.join(", "))));
        }
        Ok(names.pop().unwrap_or(self.job))
    }
}

/// Shows a job's progress until it ends.
pub(crate) async fn wait(name: &str, client: &mut Client, output: Output) -> Result<(), CliError> {
    let (mut bar, mut seen_at) = (Bar::default(), None::<Instant>);
    let job = loop {
        // Its volume may have been renamed.
        let current = bar.shown.as_ref().map_or(name, |shown| &shown.name);
        match client.get_job(bar.request(current)).await {
            Ok(job) => match bar.draw(job.into_inner())? {
                job if ["done", "cancelled", "failed"].contains(&job.state.as_str()) => break job,
                _ => seen_at = Some(Instant::now()),
            },
            // The node may be restarting, or the job moving to the other.
            Err(_) if seen_at.is_some_and(|at| at.elapsed() < MAX_ABSENCE) => {}
            Err(status) => return Err(status.into()),
        }
        tokio::time::sleep(INTERVAL).await;
    };
    drop(bar);
    output.one(&job, |job| line(job) + "\n")?;
    if job.state == "done" { Ok(()) } else { Err(CliError::Refused(format!("job {name} has not succeeded"))) }
}

/// The progress of one job on standard error: one updating line on a terminal, or else a line for each change.
#[derive(Default)]
pub struct Bar {
    /// The job as it was last drawn.
    shown: Option<Job>,
}

impl Bar {
    /// Waits before the caller's next look, also while the node restarts, and draws the job with this name. Returns its state,
    /// which is empty if the node cannot tell.
    pub async fn follow(&mut self, client: &mut Client, name: String) -> Result<String, CliError> {
        let began = Instant::now();
        loop {
            tokio::time::sleep(INTERVAL).await;
            match client.get_job(self.request(&name)).await.map_err(CliError::from) {
                Ok(job) => return Ok(self.draw(job.into_inner())?.state),
                Err(CliError::Unreachable(_)) if began.elapsed() < MAX_ABSENCE => {}
                Err(_) => return Ok(String::new()),
            }
        }
    }

    fn request(&self, name: &str) -> GetJobRequest {
        let shown = self.shown.as_ref().filter(|shown| shown.name == name);
        GetJobRequest { name: name.to_owned(), id: shown.map(|shown| shown.id.clone()).unwrap_or_default() }
    }

    /// Returns the job that this bar follows, of which `job` may be a successor.
    fn draw(&mut self, job: Job) -> Result<Job, CliError> {
        let is_former = |shown: &mut Job| {
            shown.name == job.name && shown.id != job.id && !shown.id.is_empty() && !job.id.is_empty()
        };
        if let Some(Job { name, kind, subject, id, node, .. }) = self.shown.take_if(is_former) {
            self.clear();
            // Of these kinds, the next job begins only when the last is done.
            return match ["replication", "rotation"].contains(&kind.as_str()) {
                true => Ok(Job { name, kind, subject, id, node, state: "done".to_owned(), ..Job::default() }),
                false => Err(CliError::Refused(format!("job {name} was replaced by a later one"))),
            };
        }
        let look = |job: &Job| (job.state.clone(), job.phase.clone(), job.waiting.clone(), percent(job));
        if job.phase.is_empty() && job.state != "waiting" {
            return Ok(job);
        } else if std::io::stderr().is_terminal() && job.waiting.is_empty() {
            // Progress is not essential. Without wrapping, the next line replaces all of this one.
            let _ = write!(std::io::stderr(), "\r\x1b[K\x1b[?7l{}\x1b[?7h", terminal::line(&line(&job)));
        } else if self.shown.as_ref().map(look) != Some(look(&job)) {
            self.clear();
            terminal::notice(&line(&job));
        }
        let id =
            self.shown.take().map(|shown| shown.id).filter(|_| job.id.is_empty()).unwrap_or(job.id.clone());
        self.shown = Some(Job { id, ..job.clone() });
        Ok(job)
    }

    fn clear(&self) {
        if std::io::stderr().is_terminal() {
            let _ = write!(std::io::stderr(), "\r\x1b[K");
        }
    }
}

impl Drop for Bar {
    fn drop(&mut self) {
        self.clear();
    }
}

fn line(job: &Job) -> String {
    let bar = percent(job)
        .map(|percent| format!(" [{:<20}]", "#".repeat(percent as usize / 5)))
        .unwrap_or_default();
    let left =
        job.remaining_seconds.map(|seconds| format!("{} left", show_duration(seconds))).unwrap_or_default();
    let state = if job.state == "running" { "" } else { &job.state };
    let parts = [&progress(job), &rate(job), &left, state]
        .into_iter()
        .filter(|part| !part.is_empty())
        .collect::<Vec<_>>()
        .join(", ");
    format!("{}{bar} {parts}{}{}", job.name, if job.waiting.is_empty() { "" } else { ": " }, job.waiting)
}

fn list(jobs: &[Job]) -> String {
    if jobs.is_empty() {
        return "No job is running.\n".to_owned();
    }
    let row = |job: &Job| {
        let left = job.remaining_seconds.map(show_duration).unwrap_or_default();
        vec![job.name.clone(), job.state.clone(), progress(job), rate(job), left, job.waiting.clone()]
    };
    table(&["JOB", "STATE", "PROGRESS", "RATE", "LEFT", "WAITS FOR"], jobs.iter().map(row))
}

fn details(job: &Job) -> String {
    let actions = job.actions.iter().map(|offer| {
        (
            offer.action.as_str(),
            if offer.refusal.is_empty() { "possible".to_owned() } else { format!("no: {}", offer.refusal) },
        )
    });
    let facts = [
        ("what to do", job.advice.clone()),
        ("node", job.node.clone()),
        ("started by", job.requested_by.clone()),
    ];
    let known = facts.into_iter().chain(actions).filter(|(_, value)| !value.is_empty());
    known.fold(line(job) + "\n", |text, (name, value)| format!("{text}  {name:<11} {value}\n"))
}

fn progress(job: &Job) -> String {
    percent(job).map_or(job.phase.clone(), |percent| {
        format!("{}, {percent} % of {}", job.phase, size(job.total_bytes))
    })
}

fn rate(job: &Job) -> String {
    match (job.bytes_per_second, job.limit_bytes_per_second) {
        (0, 0) => String::new(),
        (rate, 0) => format!("{}/s", size(rate)),
        (0, limit) => format!("limit {}/s", size(limit)),
        (rate, limit) => format!("{}/s (limit {}/s)", size(rate), size(limit)),
    }
}

fn percent(job: &Job) -> Option<u64> {
    Some(job.done_bytes.checked_div(job.total_bytes.div_ceil(100))?.min(99))
}

const INTERVAL: Duration = Duration::from_millis(250);
const MAX_ABSENCE: Duration = Duration::from_secs(30);
