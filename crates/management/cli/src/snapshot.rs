//! `gemel snapshot` and `gemel clone`: their options and requests.

use std::collections::BTreeMap;
use std::str::FromStr;
use std::time::{Duration, SystemTime};

use clap::Subcommand;

use super::client::Client;
use super::commands::Output;
use super::error::CliError;
use super::image::DiffArguments;
use super::restore::{self, CloneArguments, RollbackArguments};
use super::selection::{self, HELP};
use super::volume::change;
use super::{image, show};
use gemel_rpc::management::{
    CreateSnapshotGroupRequest, CreateSnapshotRequest, DeleteSnapshotRequest, GetVolumeRequest,
    ListSnapshotsRequest, ListVolumesRequest, SetRetentionWindowRequest, SetSnapshotScheduleRequest,
    SnapshotSchedule,
};
use gemel_rpc::time::{DefaultTime, parse_unambiguous, show_seconds};
use gemel_service::terminal;
use gemel_service::unix_ms;

/// `gemel snapshot`
#[derive(Debug, Subcommand)]
pub enum SnapshotVerb {
    /// Take a snapshot of a volume, or of several volumes at the same instant.
    Create {
        /// Volume and snapshot name (default name: the current time). With several volumes, give the snapshot name
        /// with the last one. label:KEY=VALUE stands for all volumes with that label.
        #[arg(value_name = "VOLUME[@NAME]", required = true)]
        snapshots: Vec<String>,
        /// Prevent deletion until this date (2027-01-31) or time ('2027-01-31 12:00'), in UTC unless an offset follows
        /// (+01:00).
        #[arg(long, value_name = "DATE", value_parser = date)]
        protect_until: Option<SystemTime>,
        /// Skip the pre- and post-snapshot commands configured on the node. The snapshot is then like a disk after a
        /// power failure.
        #[arg(long)]
        crash_consistent: bool,
        /// Take one group snapshot for each value of this label, such as one for each machine. A volume without the label is
        /// its own group.
        #[arg(long, value_name = "KEY")]
        group_by: Option<String>,
    },
    /// List snapshots.
    List {
        /// Show only this volume, with the space that deleting each snapshot would free.
        volume: Option<String>,
    },
    /// Delete a snapshot.
    Delete {
        /// Snapshot to delete; VOLUME may be a list, or label:KEY=VALUE.
        #[arg(value_name = "VOLUME@NAME")]
        snapshot: SnapshotName,
        /// Delete it although clones depend on it. Its space is freed after the last of them.
        #[arg(long)]
        deferred: bool,
    },
    /// Roll a volume, or several together, back to a snapshot or a point in time.
    ///
    /// The rollback takes effect immediately. The current contents are saved as a new snapshot, so it can be undone.
    /// Of several volumes, all are rolled back or none.
    Rollback(RollbackArguments),
    /// List the ranges that may differ between two snapshots of a volume, as offset and length in bytes.
    Diff(DiffArguments),
    /// Set a volume's retention window for point-in-time recovery.
    ///
    /// Use `volume clone --at` or `snapshot rollback --at` to return to any recovery point in the window.
    Window {
        #[arg(help = HELP)]
        volume: String,
        /// Length of the window, such as 8h or 2days, or `off`. Windows up to 8h keep a recovery point every second; a
        /// one-day window keeps one every 3 seconds.
        #[arg(value_name = "TIME|off", value_parser = window)]
        window: Duration,
    },
    /// Schedule automatic snapshots of a volume.
    ///
    /// A schedule deletes its own oldest snapshots, and no others. A volume can have up to 8 schedules with different
    /// intervals, such as hourly and daily.
    Schedule {
        #[arg(value_name = "VOLUME", required = true, help = HELP)]
        volumes: Vec<String>,
        /// Interval, such as 15min, 1h or 1day. An existing schedule with this interval is updated.
        #[arg(long, value_name = "TIME", value_parser = gemel_rpc::time::parse_duration, required_unless_present = "off")]
        every: Option<Duration>,
        /// Number of snapshots to keep.
        #[arg(long, value_name = "COUNT", required_unless_present = "off")]
        keep: Option<u32>,
        /// Prevent deletion of each snapshot for this long, such as 7days (at most 90 days), even if that exceeds
        /// --keep.
        #[arg(long, value_name = "TIME", value_parser = gemel_rpc::time::parse_duration)]
        protect_for: Option<Duration>,
        /// Remove the schedule given by --every, or all schedules. Existing snapshots are kept.
        #[arg(long, conflicts_with_all = ["keep", "protect_for"])]
        off: bool,
    },
}

/// `gemel clone`
#[derive(Debug, Subcommand)]
pub enum CloneVerb {
    /// Create a volume from another volume or a snapshot, instantly and without copying data.
    Create(CloneArguments),
}

/// A snapshot, as VOLUME@NAME.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotName {
    /// The volume's name.
    pub volume: String,
    /// The snapshot's name within the volume.
    pub name: String,
}

impl FromStr for SnapshotName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.rsplit_once('@') {
            Some((volume, name)) if !volume.is_empty() && !name.is_empty() => {
                Ok(Self { volume: volume.to_owned(), name: name.to_owned() })
            }
            _ => Err("specify a snapshot as VOLUME@NAME".to_owned()),
        }
    }
}

/// Sends the request and prints the response.
pub(super) async fn run(client: &mut Client, output: Output, verb: SnapshotVerb) -> Result<(), CliError> {
    match verb {
        SnapshotVerb::Create { mut snapshots, protect_until, crash_consistent, group_by } => {
            let last = snapshots.pop().unwrap_or_default();
            let (volume, name) = last.rsplit_once('@').unwrap_or((&last, ""));
            let protected_until_ms = protect_until.map(unix_ms);
            let (volume, name) = (volume.to_owned(), name.to_owned());
            if snapshots.iter().any(|volume| volume.contains('@')) {
                return Err(CliError::usage(
                    "snapshots of several volumes share one name; give it with the last volume: VOLUME VOLUME@NAME",
                ));
            }
            snapshots.push(volume.clone());
            if snapshots.len() > 1 || volume.contains([',', ':']) {
                let volumes = selection::names(client, &snapshots, false).await?;
                let request = CreateSnapshotGroupRequest {
                    volumes,
                    name,
                    protected_until_ms,
                    crash_consistent,
                    if_not_exists: false,
                };
                if let Some(key) = group_by {
                    return create_by_group(client, output, request, &key).await;
                }
                let taken = client.create_snapshot_group(request).await?.into_inner();
                return output.list(&taken.snapshots, show::snapshots);
            }
            let request = CreateSnapshotRequest {
                volume,
                name,
                protected_until_ms,
                crash_consistent,
                if_not_exists: false,
            };
            let taken = client.create_snapshot(request).await?.into_inner();
            output.row(&taken, show::snapshots)
        }
        SnapshotVerb::List { volume } => {
            let request = ListSnapshotsRequest {
                space: volume.is_some(),
                volume: volume.unwrap_or_default(),
                only_here: false,
            };
            let listed = client.list_snapshots(request).await?.into_inner();
            output.list(&listed.snapshots, show::snapshots)
        }
        SnapshotVerb::Delete { snapshot: SnapshotName { volume, name }, deferred } => {
            let volumes = selection::names(client, &[volume], false).await?;
            let delete = async |volume: String| {
                let shown = format!("{volume}@{name}");
                client
                    .delete_snapshot(DeleteSnapshotRequest { volume, name: name.clone(), deferred })
                    .await?;
                output.done("deleted", &shown)
            };
            selection::each(output, volumes, delete).await
        }
        SnapshotVerb::Rollback(arguments) => restore::roll_back(client, output, arguments).await,
        SnapshotVerb::Diff(arguments) => image::diff(client, output, arguments).await,
        SnapshotVerb::Window { volume, window } => {
            let seconds = Some(window.as_secs());
            let volumes = selection::names(client, &[volume], false).await?;
            change(client, output, volumes, |volume| SetRetentionWindowRequest { volume, seconds }).await
        }
        SnapshotVerb::Schedule { volumes, every, keep, protect_for, off: _ } => {
            let every_seconds = every.map_or(0, |every| every.as_secs());
            // Zero means all schedules.
            let ended = every.filter(|_| keep.is_none()).map_or(0, |every| every.as_secs().max(1));
            let volumes = selection::names(client, &volumes, false).await?;
            // The request replaces the whole schedule, and an omitted protection has to stay.
            let mut present = BTreeMap::new();
            for name in volumes.iter().filter(|_| keep.is_some() && protect_for.is_none()) {
                let schedules = match client.get_volume(GetVolumeRequest { name: name.clone() }).await {
                    Err(status) if status.code() == tonic::Code::NotFound => continue,
                    known => known?.into_inner().snapshot_schedules,
                };
                let same = schedules.iter().find(|schedule| schedule.every_seconds == every_seconds);
                present.extend(same.map(|schedule| (name.clone(), schedule.protect_seconds)));
            }
            let request = |volume: String| {
                let protect_seconds =
                    protect_for.map(|length| length.as_secs()).or(present.get(&volume).copied()).unwrap_or(0);
                let schedule = keep.map(|keep| SnapshotSchedule { every_seconds, keep, protect_seconds });
                SetSnapshotScheduleRequest { volume, schedule, every_seconds: ended }
            };
            change(client, output, volumes, request).await
        }
    }
}

/// All groups get the same snapshot name. One that is refused does not stop the others.
async fn create_by_group(
    client: &mut Client,
    output: Output,
    mut request: CreateSnapshotGroupRequest,
    key: &str,
) -> Result<(), CliError> {
    let listed = client.list_volumes(ListVolumesRequest::default()).await?.into_inner().volumes;
    let values =
        BTreeMap::from_iter(listed.iter().filter_map(|volume| Some((&volume.name, volume.labels.get(key)?))));
    if request.volumes.iter().all(|volume| !values.contains_key(volume)) {
        terminal::notice(&format!("none of these volumes has the label {key}, so each is its own group"));
    }
    let mut groups: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for volume in std::mem::take(&mut request.volumes) {
        let group = values.get(&volume).map_or_else(|| volume.clone(), |value| format!("{key}={value}"));
        groups.entry(group).or_default().push(volume);
    }
    if request.name.is_empty() {
        request.name = show_seconds(gemel_service::now_ms());
    }
    let (count, mut taken, mut refused) = (groups.len(), Vec::new(), 0);
    for (group, volumes) in groups {
        let request = CreateSnapshotGroupRequest { volumes, ..request.clone() };
        match client.create_snapshot_group(request).await.map_err(CliError::from) {
            Err(CliError::Refused(reason)) => {
                terminal::notice(&format!("{group}: {}", gemel_message::Message::plain(reason)));
                refused += 1;
            }
            answer => taken.extend(answer?.into_inner().snapshots),
        }
    }
    output.list(&taken, show::snapshots)?;
    if refused > 0 {
        Err(CliError::Refused(format!("refused for {refused} of {count} groups")))
    } else {
        Ok(())
    }
}

/// Parses the time of a restore, or an age such as `25min`.
pub(super) fn point_in_time(text: &str) -> Result<SystemTime, String> {
    let time = time_or_age(text)?;
    match date(text) {
        Ok(_) => parse_unambiguous(text, DefaultTime::Start).map_err(|error| error.to_string()),
        Err(_) => Ok(time),
    }
}

/// Parses a time that is in UTC by default, or an age.
pub(super) fn time_or_age(text: &str) -> Result<SystemTime, String> {
    if let Ok(ago) = gemel_rpc::time::parse_duration(text.trim().trim_end_matches(" ago")) {
        return SystemTime::now().checked_sub(ago).ok_or_else(|| "that is too long ago".to_owned());
    }
    date(text)
        .map_err(|_| "expected a time such as 2027-01-31T14:03:05+01:00, or an age such as 25min".to_owned())
}

pub(super) fn window(text: &str) -> Result<Duration, String> {
    match text {
        "off" => Ok(Duration::ZERO),
        text => gemel_rpc::time::parse_duration(text).map_err(|error| error.to_string()),
    }
}

fn date(text: &str) -> Result<SystemTime, String> {
    gemel_rpc::time::parse(text, DefaultTime::Start).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_day_is_its_beginning() {
        assert_eq!(date("2027-01-31"), date("2027-01-31T00:00:00Z"));
        assert!(date("2027-01-31").is_ok() && date("tomorrow").is_err());
    }

    #[test]
    fn a_snapshot_has_a_volume_and_a_name() {
        let expected = SnapshotName { volume: "v".to_owned(), name: "a:b".to_owned() };
        assert_eq!("v@a:b".parse(), Ok(expected));
        assert_eq!("label:owner=a@b@x".parse::<SnapshotName>().unwrap().volume, "label:owner=a@b");
        assert!(["v", "v@", "@a"].iter().all(|text| text.parse::<SnapshotName>().is_err()));
    }
}
