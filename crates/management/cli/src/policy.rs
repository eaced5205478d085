//! `gemel policy`.

use std::time::Duration;

use clap::{Args, Subcommand};

use super::client::Client;
use super::commands::Output;
use super::error::CliError;
use super::host;
use super::show::table;
use gemel_cluster::state::policy::DAY_SECONDS;
use gemel_rpc::management::{
    AttachPolicyRequest, ListPoliciesRequest, Policy, PolicySchedule, RemovePolicyRequest, SetPolicyRequest,
};
use gemel_rpc::time::{parse_duration, show_duration, show_seconds};

/// `gemel policy`
#[derive(Debug, Subcommand)]
pub enum PolicyVerb {
    /// Create a policy, with a snapshot schedule, a retention window, replication, or all of them.
    #[command(alias = "create")]
    Add(Rules),
    /// Change a policy, or add another schedule.
    ///
    /// --every and --on name the schedule. Omitted settings stay unchanged.
    Set {
        #[command(flatten)]
        rules: Rules,
        /// Remove the schedule given by --every and --on. Its snapshots are kept.
        #[arg(long, conflicts_with_all = ["keep", "protect_for"])]
        off: bool,
    },
    /// List the policies.
    List,
    /// Remove a policy that is attached to nothing. Its snapshots are kept.
    Remove {
        /// Policy name.
        name: String,
    },
    /// Apply a policy to volumes, or to all volumes that have a label now or later.
    Attach(Subjects),
    /// Stop applying a policy. Snapshots and replications are kept, and so are recovery points until they expire.
    Detach(Subjects),
}

/// What a policy does.
#[derive(Debug, Args)]
pub struct Rules {
    /// Policy name.
    name: String,
    /// Interval of the snapshots, such as 15min or 6h; it must divide a day (default: 1day).
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    every: Option<Duration>,
    /// Local time of day at which a snapshot is taken, or several such as 02:30,14:00 (at first 00:00).
    #[arg(long, value_name = "HH:MM")]
    at: Vec<String>,
    /// Weekdays such as mon-fri or sat,sun, or a day of the month from 1 to 28 (default: every day).
    #[arg(long, value_name = "DAYS")]
    on: Option<String>,
    /// Number of the schedule's snapshots to keep, for each time of day.
    #[arg(long, value_name = "COUNT")]
    keep: Option<u32>,
    /// Prevent deletion of each snapshot for this long, such as 7days (at most 90 days), or 0s.
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    protect_for: Option<Duration>,
    /// Time zone of the schedules, such as Europe/Paris (default: the node's).
    #[arg(long, value_name = "ZONE")]
    time_zone: Option<String>,
    /// Snapshot and replicate volumes as groups, at the same instant: one group for each label, and one of those attached by
    /// name.
    #[arg(long, value_parser = ["on", "off"], num_args = 0..=1, default_missing_value = "on")]
    consistent: Option<String>,
    /// Form a group of the volumes that have the same value of this label, such as pve-vm, or `none`. It overrides --consistent.
    #[arg(long, value_name = "KEY")]
    group_by: Option<String>,
    /// Retention window for point-in-time recovery, such as 8h, or `off`.
    #[arg(long, value_name = "TIME|off", value_parser = super::snapshot::window)]
    window: Option<Duration>,
    /// Replicate the volumes to this remote, or `none`.
    #[arg(long, value_name = "REMOTE")]
    replicate_to: Option<String>,
    /// Interval of the replication.
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    replicate_every: Option<Duration>,
    /// Age of the last recovery point at the remote from which an alert is raised (default: twice the interval).
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    objective: Option<Duration>,
}

/// What a policy is attached to.
#[derive(Debug, Args)]
pub struct Subjects {
    /// Policy name.
    name: String,
    /// Volume names, or label:KEY=VALUE.
    #[arg(value_name = "VOLUME", required_unless_present = "label")]
    volumes: Vec<String>,
    /// A label; may be repeated.
    #[arg(long, value_name = "KEY=VALUE")]
    label: Vec<String>,
}

/// Runs the command.
pub async fn run(client: &mut Client, output: Output, verb: PolicyVerb) -> Result<(), CliError> {
    let policy = match verb {
        PolicyVerb::Add(rules) => {
            if rules.keep.is_none() && rules.has_schedule() {
                return Err(CliError::usage("a schedule needs --keep"));
            }
            client.set_policy(SetPolicyRequest { create: true, ..rules.request(false)? }).await?
        }
        PolicyVerb::Set { rules, off } => {
            if off && !rules.has_schedule() && rules.has_other_rule() {
                gemel_service::terminal::notice(
                    "warning: --off removes the daily schedule. To end a window or a replication, give --window off \
                     or --replicate-to none",
                );
            }
            client.set_policy(SetPolicyRequest { existing: true, ..rules.request(off)? }).await?
        }
        PolicyVerb::Attach(subjects) => client.attach_policy(subjects.request(false)).await?,
        PolicyVerb::Detach(subjects) => client.attach_policy(subjects.request(true)).await?,
        PolicyVerb::List => {
            let listed = client.list_policies(ListPoliciesRequest {}).await?.into_inner().policies;
            return output.list(&listed, policies);
        }
        PolicyVerb::Remove { name } => {
            client.remove_policy(RemovePolicyRequest { name: name.clone() }).await?;
            return output.done("removed", &name);
        }
    };
    output.row(&policy.into_inner(), policies)
}

impl Rules {
    fn has_schedule(&self) -> bool {
        self.keep.is_some()
            || self.every.or(self.protect_for).is_some()
            || self.on.is_some()
            || !self.at.is_empty()
    }

    fn has_other_rule(&self) -> bool {
        self.window.or(self.replicate_every).or(self.objective).is_some()
            || [&self.time_zone, &self.consistent, &self.group_by, &self.replicate_to]
                .iter()
                .any(|option| option.is_some())
    }

    fn request(self, off: bool) -> Result<SetPolicyRequest, CliError> {
        let seconds = |time: Option<Duration>| time.map(|time| time.as_secs());
        if self.keep == Some(0) {
            return Err(CliError::refused("--keep must be at least 1"));
        }
        let sets_schedule = !off && self.has_schedule();
        let schedule = PolicySchedule {
            every_seconds: seconds(self.every).map_or(0, |seconds| seconds.max(1)),
            at: self.at.join(","),
            days: self.on.unwrap_or_default(),
            keep: self.keep.unwrap_or(0),
            protect_seconds: seconds(self.protect_for).unwrap_or(0),
            unprotect: seconds(self.protect_for) == Some(0),
        };
        Ok(SetPolicyRequest {
            name: self.name,
            remove_schedule: off.then(|| schedule.clone()),
            schedule: sets_schedule.then_some(schedule),
            group_by: self.group_by,
            time_zone: self.time_zone,
            consistent: self.consistent.map(|switch| switch == "on"),
            retention_seconds: seconds(self.window),
            remote: self.replicate_to,
            replication_every_seconds: seconds(self.replicate_every),
            replication_objective_seconds: seconds(self.objective),
            ..SetPolicyRequest::default()
        })
    }
}

impl Subjects {
    fn request(self, detach: bool) -> AttachPolicyRequest {
        let (labels, volumes): (Vec<_>, Vec<_>) =
            self.volumes.into_iter().partition(|word| word.starts_with("label:"));
        let attached_labels =
            labels.iter().map(|word| word["label:".len()..].to_owned()).chain(self.label).collect();
        AttachPolicyRequest { name: self.name, volumes: host::items(&volumes), attached_labels, detach }
    }
}

/// A table with a line for each thing that a policy does.
fn policies(policies: &[Policy]) -> String {
    let rows = policies.iter().flat_map(|policy| {
        let schedules = policy.schedules.iter().map(
            |PolicySchedule { every_seconds, at, days, keep, protect_seconds, .. }| {
                let protection = (*protect_seconds > 0)
                    .then(|| format!(", protected for {}", show_duration(*protect_seconds)));
                format!(
                    "{} at {at} {}, keep {keep}{}",
                    frequency(*every_seconds, days),
                    policy.time_zone,
                    protection.unwrap_or_default()
                )
            },
        );
        let every =
            policy.replication_every_seconds.map(|seconds| format!(" every {}", show_duration(seconds)));
        let others = [
            (policy.retention_seconds > 0)
                .then(|| format!("window of {}", show_duration(policy.retention_seconds))),
            (!policy.remote.is_empty())
                .then(|| format!("replicate to {}{}", policy.remote, every.unwrap_or_default())),
            match policy.group_by.as_str() {
                "" => policy.consistent.then(|| "consistent over each group".to_owned()),
                key => Some(format!("consistent for each value of {key}")),
            },
        ];
        let labels = policy.attached_labels.iter().map(|label| format!("label:{label}"));
        let attached = host::some_of(&Vec::from_iter(labels.chain(policy.volumes.clone())));
        let mut first = [
            policy.name.clone(),
            policy.volume_count.to_string(),
            policy.next_ms.map(show_seconds).unwrap_or_default(),
            attached,
        ];
        schedules.chain(others.into_iter().flatten()).map(move |rule| {
            let [name, count, next, attached] = std::mem::take(&mut first);
            vec![name, rule, count, next, attached]
        })
    });
    table(&["POLICY", "RULES", "VOLUMES", "NEXT SNAPSHOT", "ATTACHED TO"], rows)
}

fn frequency(every_seconds: u64, days: &str) -> String {
    let days = match days.parse::<u8>() {
        Ok(day) => format!("day {day} of each month"),
        Err(_) => days.to_owned(),
    };
    match (every_seconds, days.as_str()) {
        (DAY_SECONDS, "") => "every day".to_owned(),
        (DAY_SECONDS, _) => format!("on {days}"),
        (_, "") => format!("every {}", show_duration(every_seconds)),
        _ => format!("every {} on {days}", show_duration(every_seconds)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_schedule_for_some_days_is_not_shown_as_daily() {
        let shown = ["", "mon-fri", "1"].map(|days| frequency(DAY_SECONDS, days));
        assert_eq!(shown, ["every day", "on mon-fri", "on day 1 of each month"]);
        assert_eq!(frequency(900, "sat"), "every 15m on sat");
    }
}
