//! `gemel snapshot`: its grammar, and what it asks of the node.

use std::str::FromStr;
use std::time::{Duration, SystemTime};

use clap::{Args, Subcommand};
use tonic::transport::Channel;

use super::commands::Output;
use super::error::CliError;
use super::image::DiffArguments;
use super::{image, show};
use gemel_rpc::management::management_client::ManagementClient;
use gemel_rpc::management::{
    CloneVolumeRequest, CreateSnapshotGroupRequest, CreateSnapshotRequest, DeleteSnapshotRequest,
    ListSnapshotsRequest, RollBackSnapshotRequest, SetRetentionWindowRequest, SetSnapshotScheduleRequest,
    SnapshotSchedule,
};
use gemel_rpc::time::show_seconds;

/// `gemel snapshot`
#[derive(Debug, Subcommand)]
pub enum SnapshotVerb {
    /// Take a snapshot of a volume: its contents as they are now. Or of several volumes, all at the same moment.
    Create {
        /// The volume, and the snapshot's name; without one it is called by the time. Several volumes have to be served by
        /// one node; their snapshots have the name that is given with the last one.
        #[arg(value_name = "VOLUME[@NAME]", required = true)]
        snapshots: Vec<String>,
        /// Nobody can delete it before that day (2027-01-31) or time ('2027-01-31 12:00'), in UTC unless an offset follows (+01:00).
        #[arg(long, value_name = "DATE", value_parser = date)]
        protect_until: Option<SystemTime>,
        /// Without the commands before and after snapshots that the node's configuration has: as after a power failure.
        #[arg(long)]
        crash_consistent: bool,
    },
    /// List the snapshots of a volume, or of all.
    List {
        /// The volume.
        volume: Option<String>,
    },
    /// Delete a snapshot.
    Delete {
        /// Which.
        #[arg(value_name = "VOLUME@NAME")]
        snapshot: SnapshotName,
    },
    /// Have a volume be what it was at a snapshot, or at a time, at once. What it is now becomes another snapshot, so that this
    /// can be undone.
    Rollback {
        /// The snapshot; with --at, the volume alone.
        #[arg(value_name = "VOLUME@NAME")]
        source: String,
        /// What it was then, if that is in its window: a time in UTC (2027-01-31T14:03:05), or how long ago (25min).
        #[arg(long, value_name = "TIME", value_parser = moment)]
        at: Option<SystemTime>,
        /// The volume's name once more.
        #[arg(long, value_name = "VOLUME")]
        confirm: String,
        /// Although hosts are logged in to it, which do not expect that.
        #[arg(long)]
        force: bool,
    },
    /// List the ranges in which two snapshots of a volume may differ: offset and length in bytes.
    Diff(DiffArguments),
    /// Keep a volume as it was at any second of the last hours: `volume clone --at` and `snapshot rollback --at` go back there.
    Window {
        /// The volume.
        volume: String,
        /// How far back, such as 8h or 2days; `off` for not at all. Up to 8h each second is kept, of a day every third.
        #[arg(value_name = "TIME|off", value_parser = window)]
        window: Duration,
    },
    /// Have snapshots of a volume taken by themselves, and the oldest of these deleted. Others are left alone. A volume may have up
    /// to 8 schedules, each with another interval: hourly and daily ones, for example.
    Schedule {
        /// The volume.
        volume: String,
        /// How often, such as 15min, 1h or 1day. A schedule of the same interval is changed.
        #[arg(long, value_name = "TIME", value_parser = gemel_rpc::time::parse_duration, required_unless_present = "off")]
        every: Option<Duration>,
        /// How many are kept.
        #[arg(long, value_name = "COUNT", required_unless_present = "off")]
        keep: Option<u32>,
        /// Nobody can delete one for so long after it was taken, such as 7days, also when more are kept by that; 90 days at most.
        #[arg(long, value_name = "TIME", value_parser = gemel_rpc::time::parse_duration)]
        protect_for: Option<Duration>,
        /// No more: by the schedule of --every, or by all of them. The snapshots that there are stay.
        #[arg(long, conflicts_with_all = ["keep", "protect_for"])]
        off: bool,
    },
}

/// `gemel clone`
#[derive(Debug, Subcommand)]
pub enum CloneVerb {
    /// Make a volume that begins as another one is now, or as a snapshot shows it, at once and without copying.
    Create(CloneArguments),
}

/// What a clone is made of, and called.
#[derive(Debug, Args)]
pub struct CloneArguments {
    /// The snapshot; of a volume alone one is taken, called clone-NAME.
    #[arg(value_name = "VOLUME[@SNAPSHOT]")]
    source: String,
    /// Name of the new volume.
    name: String,
    /// As the volume was then, if that is in its window: a time in UTC (2027-01-31T14:03:05), or how long ago (25min).
    #[arg(long, value_name = "TIME", value_parser = moment)]
    at: Option<SystemTime>,
}

impl CloneArguments {
    /// As a request.
    pub(super) fn request(self) -> CloneVolumeRequest {
        let Self { source, name, at } = self;
        let (volume, snapshot) = source.split_once('@').unwrap_or((&source, ""));
        let at_ms = at.map(since_epoch_ms);
        CloneVolumeRequest { volume: volume.to_owned(), snapshot: snapshot.to_owned(), name, at_ms }
    }
}

/// A snapshot, as VOLUME@NAME.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotName {
    /// The volume.
    pub volume: String,
    /// The snapshot's name in it.
    pub name: String,
}

impl FromStr for SnapshotName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.split_once('@') {
            Some((volume, name)) if !volume.is_empty() && !name.is_empty() => {
                Ok(Self { volume: volume.to_owned(), name: name.to_owned() })
            }
            _ => Err("a snapshot is named VOLUME@NAME".to_owned()),
        }
    }
}

/// Asks the node, and prints what it says.
pub(super) async fn run(
    client: &mut ManagementClient<Channel>,
    output: Output,
    verb: SnapshotVerb,
) -> Result<(), CliError> {
    match verb {
        SnapshotVerb::Create { mut snapshots, protect_until, crash_consistent } => {
            let last = snapshots.pop().unwrap_or_default();
            let (volume, name) = last.split_once('@').unwrap_or((&last, ""));
            let protected_until_ms = protect_until.map(since_epoch_ms);
            let (volume, name) = (volume.to_owned(), name.to_owned());
            if snapshots.iter().any(|volume| volume.contains('@')) {
                return Err(CliError::Usage(
                    "the snapshots of several volumes have one name, which is given with the last one: VOLUME VOLUME@NAME"
                        .to_owned(),
                ));
            }
            if !snapshots.is_empty() {
                snapshots.push(volume);
                let volumes = snapshots;
                let request =
                    CreateSnapshotGroupRequest { volumes, name, protected_until_ms, crash_consistent };
                let taken = client.create_snapshot_group(request).await?.into_inner();
                return output.list(&taken.snapshots, show::snapshots);
            }
            let request = CreateSnapshotRequest { volume, name, protected_until_ms, crash_consistent };
            let taken = client.create_snapshot(request).await?.into_inner();
            output.one(&taken, |taken| show::snapshots(std::slice::from_ref(taken)))
        }
        SnapshotVerb::List { volume } => {
            let request = ListSnapshotsRequest { volume: volume.unwrap_or_default(), only_here: false };
            let listed = client.list_snapshots(request).await?.into_inner();
            output.list(&listed.snapshots, show::snapshots)
        }
        SnapshotVerb::Delete { snapshot: SnapshotName { volume, name } } => {
            let shown = format!("{volume}@{name}");
            client.delete_snapshot(DeleteSnapshotRequest { volume, name }).await?;
            output.done("deleted", &shown)
        }
        SnapshotVerb::Rollback { source, at, confirm, force } => {
            let SnapshotName { volume, name } = match at {
                Some(_) if !source.contains('@') => SnapshotName { volume: source, name: String::new() },
                Some(_) => {
                    return Err(CliError::Usage(
                        "with --at name the volume alone, without a snapshot".to_owned(),
                    ));
                }
                None => source.parse().map_err(CliError::Usage)?,
            };
            if confirm != volume {
                return Err(CliError::Usage(format!("--confirm must be {volume}: nothing was done")));
            }
            let at_ms = at.map(since_epoch_ms);
            let shown = at_ms.map_or_else(|| name.clone(), show_seconds);
            let request = RollBackSnapshotRequest { volume, name, force, at_ms };
            let kept = client.roll_back_snapshot(request).await?.into_inner();
            output.one(&kept, |kept| {
                format!(
                    "volume {} is what it was at {shown}; what it was before that is {}@{}\n",
                    kept.volume, kept.volume, kept.name
                )
            })
        }
        SnapshotVerb::Diff(arguments) => image::diff(client, output, arguments).await,
        SnapshotVerb::Window { volume, window } => {
            let request = SetRetentionWindowRequest { volume, seconds: Some(window.as_secs()) };
            let volume = client.set_retention_window(request).await?.into_inner();
            output.one(&volume, show::volume)
        }
        SnapshotVerb::Schedule { volume, every, keep, protect_for, off: _ } => {
            let every_seconds = every.map_or(0, |every| every.as_secs());
            let protect_seconds = protect_for.map_or(0, |length| length.as_secs());
            let schedule = keep.map(|keep| SnapshotSchedule { every_seconds, keep, protect_seconds });
            // Zero stands for all of them.
            let ended = every.filter(|_| schedule.is_none()).map_or(0, |every| every.as_secs().max(1));
            let request = SetSnapshotScheduleRequest { volume, schedule, every_seconds: ended };
            let volume = client.set_snapshot_schedule(request).await?.into_inner();
            // An older release takes what it knows of a request.
            if schedule.is_some_and(|schedule| !volume.schedules().contains(&schedule)) {
                return Err(CliError::Refused(format!(
                    "the node runs an older release, which protects nothing by schedule: snapshots of volume {} are taken and kept as \
                     asked, but anybody who may can delete them. Bring all members to the new release, then repeat this",
                    volume.name
                )));
            }
            output.one(&volume, show::volume)
        }
    }
}

fn since_epoch_ms(time: SystemTime) -> u64 {
    let since_epoch = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX)
}

/// A time, or how long ago it was.
fn moment(text: &str) -> Result<SystemTime, String> {
    if let Ok(ago) = gemel_rpc::time::parse_duration(text.trim().trim_end_matches(" ago")) {
        return SystemTime::now().checked_sub(ago).ok_or_else(|| "that is too long ago".to_owned());
    }
    date(text).map_err(|_| {
        "a time is written 2027-01-31T14:03:05 (UTC), or as how long ago it was: 25min".to_owned()
    })
}

fn window(text: &str) -> Result<Duration, String> {
    match text {
        "off" => Ok(Duration::ZERO),
        text => gemel_rpc::time::parse_duration(text),
    }
}

fn date(text: &str) -> Result<SystemTime, String> {
    gemel_rpc::time::parse(text, gemel_rpc::time::DayMeans::Start)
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
        assert!(["v", "v@", "@a"].iter().all(|text| text.parse::<SnapshotName>().is_err()));
    }
}
