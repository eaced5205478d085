//! `gemel snapshot rollback` and `gemel clone create`, for one volume or for a group.

use std::time::SystemTime;

use clap::Args;

use super::client::Client;
use super::commands::Output;
use super::error::CliError;
use super::group_members::{Target, members};
use super::show;
use super::snapshot::point_in_time;
use gemel_rpc::management::{
    CloneGroupRequest, CloneVolumeRequest, RollBackGroupRequest, RollBackGroupResponse,
    RollBackSnapshotRequest, Snapshot, Volume,
};
use gemel_rpc::time::show_seconds;
use gemel_service::unix_ms;

/// The volumes to roll back, and their target.
#[derive(Debug, Args)]
pub struct RollbackArguments {
    /// Snapshot to roll back to; with --at, only the volume name. With several volumes, give the snapshot name with the
    /// last one. label:KEY=VALUE stands for all volumes with that label.
    #[arg(value_name = "VOLUME@NAME", required_unless_present = "label")]
    source: Vec<String>,
    /// Roll back the volumes that have this label, except scratch disks; repeat it to require more labels. Give the
    /// snapshot as @NAME.
    #[arg(long, value_name = "KEY=VALUE", value_parser = crate::args::label)]
    label: Vec<(String, String)>,
    /// Point in time within the retention window: a time with its zone (2027-01-31T14:03:05+01:00) or an age (25min).
    #[arg(long, value_name = "TIME", value_parser = point_in_time)]
    at: Option<SystemTime>,
    /// Repeat the volume name to confirm. For a group: the label, the names with commas, or the number of volumes.
    #[arg(long, value_name = "VOLUME", required_unless_present = "dry_run")]
    confirm: Option<String>,
    /// Roll back even if hosts are logged in (may corrupt their file systems).
    #[arg(long)]
    force: bool,
    /// Keep no snapshot of the current contents, so that the rollback cannot be undone.
    #[arg(long)]
    discard: bool,
    /// Give up the rollback of a group that waits for a lost volume. Only some volumes may then be rolled back.
    #[arg(long, conflicts_with_all = ["at", "force", "discard"])]
    abandon: bool,
}

/// The sources and names of clones.
#[derive(Debug, Args)]
pub struct CloneArguments {
    /// Snapshot to clone, followed by the name of the new volume. If only a volume is given, a snapshot named clone-NAME
    /// is taken first. To clone a group, all or none, give its volumes or label:KEY=VALUE, the snapshot name with the
    /// last one, and --suffix, --prefix, --names or --proxmox-guest instead of a name.
    #[arg(value_name = "VOLUME[@SNAPSHOT] NAME", required_unless_present = "label")]
    words: Vec<String>,
    /// Clone the volume as of a point in its retention window: a time with its zone (2027-01-31T14:03:05+01:00) or an age (25min).
    #[arg(long, value_name = "TIME", value_parser = point_in_time)]
    at: Option<SystemTime>,
    /// Size of the clone, if it is to be larger than its origin.
    #[arg(long, value_parser = crate::args::size, conflicts_with_all = ["prefix", "suffix", "names", "proxmox_guest"])]
    size: Option<u64>,
    /// A label for the clone; may be repeated. If no volume is named, it selects the volumes to clone instead, except
    /// scratch disks; give the snapshot as @NAME.
    #[arg(long, value_name = "KEY=VALUE", value_parser = crate::args::label)]
    label: Vec<(String, String)>,
    /// A label for the clones, however their origins are selected; may be repeated.
    #[arg(long, value_name = "KEY=VALUE", value_parser = crate::args::label)]
    set_label: Vec<(String, String)>,
    /// Name each clone like its origin, with this before it.
    #[arg(long, value_name = "TEXT")]
    prefix: Option<String>,
    /// Name each clone like its origin, with this after it.
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    suffix: Option<String>,
    /// The names of the clones, in the order of their origins.
    #[arg(long, value_name = "NAME,...", value_delimiter = ',', conflicts_with_all = ["prefix", "suffix"])]
    names: Vec<String>,
    /// Name and label the clones as disks of this Proxmox guest, which may be that of their origins.
    #[arg(long, value_name = "NUMBER", conflicts_with_all = ["prefix", "suffix"])]
    proxmox_guest: Option<u32>,
}

impl CloneArguments {
    /// Whether options name the clones.
    pub(super) fn is_group(&self) -> bool {
        self.prefix.is_some()
            || self.suffix.is_some()
            || !self.names.is_empty()
            || self.proxmox_guest.is_some()
    }

    pub(super) fn request(self) -> Result<CloneVolumeRequest, CliError> {
        let wrong = || {
            CliError::usage(
                "give one source and the name of its clone, or name the clones of a group with --suffix, --prefix, --names or --proxmox-guest",
            )
        };
        let [source, name] = <[String; 2]>::try_from(self.words).map_err(|_| wrong())?;
        let (volume, snapshot) = source.split_once('@').unwrap_or((&source, ""));
        if !is_one_volume(volume) || source.starts_with('@') || name.contains('@') {
            return Err(wrong());
        }
        Ok(CloneVolumeRequest {
            volume: volume.to_owned(),
            snapshot: snapshot.to_owned(),
            name,
            at_ms: self.at.map(unix_ms),
            if_not_exists: false,
            size_bytes: self.size.unwrap_or(0),
            labels: self.label.into_iter().chain(self.set_label).collect(),
        })
    }
}

/// Clones all volumes or none.
pub(super) async fn clone_group(
    client: &mut Client,
    output: Output,
    arguments: CloneArguments,
) -> Result<(), CliError> {
    let CloneArguments { words, at, mut label, mut set_label, prefix, suffix, names, proxmox_guest, .. } =
        arguments;
    let (typed, snapshot) = split_snapshot(&words)?;
    if !typed.is_empty() {
        set_label.append(&mut label);
    }
    let at_ms = at.map(unix_ms);
    let volumes =
        members(client, &typed, &label, Target { snapshot: &snapshot, at_ms, is_clone: true }).await?;
    let request = CloneGroupRequest {
        volumes,
        snapshot,
        at_ms,
        names,
        prefix: prefix.unwrap_or_default(),
        suffix: suffix.unwrap_or_default(),
        proxmox_guest: proxmox_guest.unwrap_or(0),
        labels: set_label.into_iter().collect(),
        selected_by: labels_of(&typed, &label),
    };
    let row = |clone: &Volume| vec![clone.name.clone(), clone.origin.clone()];
    let created = client.clone_group(request).await?.into_inner();
    output.list(&created.volumes, |clones| show::table(&["CLONE", "ORIGIN"], clones.iter().map(row)))
}

/// Rolls back one volume, or all of a group or none.
pub(super) async fn roll_back(
    client: &mut Client,
    output: Output,
    arguments: RollbackArguments,
) -> Result<(), CliError> {
    let RollbackArguments { source, label, at, confirm, force, discard, abandon } = arguments;
    let ((typed, snapshot), at_ms) = (split_snapshot(&source)?, at.map(unix_ms));
    match (snapshot.is_empty(), at_ms) {
        (false, Some(_)) => {
            return Err(CliError::usage("with --at, specify only the volume, without a snapshot"));
        }
        (true, None) if !abandon => {
            return Err(CliError::usage("specify a snapshot as VOLUME@NAME, or as @NAME with --label"));
        }
        _ => {}
    }
    if let [volume] = &typed[..]
        && is_one_volume(volume)
        && label.is_empty()
        && !abandon
    {
        if confirm.is_some_and(|confirm| confirm != *volume) {
            return Err(CliError::Usage(format!("--confirm must be {volume}: nothing was done")));
        }
        let request =
            RollBackSnapshotRequest { volume: volume.clone(), name: snapshot, force, at_ms, discard };
        return roll_back_one(client, output, request).await;
    }
    let volumes =
        members(client, &typed, &label, Target { snapshot: &snapshot, at_ms, is_clone: false }).await?;
    let selected_by = labels_of(&typed, &label);
    let selection =
        Vec::from_iter(typed.into_iter().chain(label.iter().map(|(key, value)| format!("{key}={value}"))));
    let (selection, count, names) =
        (selection.join(",").replace("label:", ""), volumes.len().to_string(), volumes.join(","));
    if confirm.is_some_and(|confirm| ![&selection, &count, &names].contains(&&confirm.replace("label:", "")))
    {
        return Err(CliError::Usage(format!(
            "--confirm must be {selection}, or {count} for the volumes {names}: nothing was done"
        )));
    }
    let request = RollBackGroupRequest { volumes, snapshot, at_ms, force, discard, abandon, selected_by };
    let done = client.roll_back_group(request).await?.into_inner();
    output.one(&done, |RollBackGroupResponse { volumes, taken_ms, undo_snapshot }| {
        let result =
            format!("rolled back {} to the state of {}\n", volumes.join(", "), show_seconds(*taken_ms));
        match (abandon, discard) {
            (true, _) => format!(
                "abandoned the rollback; the volumes that have snapshot {undo_snapshot} may be rolled back\n"
            ),
            (_, true) => result,
            _ => format!(
                "{result}to undo this: gemel snapshot rollback {names}@{undo_snapshot} --confirm {}\n",
                if volumes.len() > 1 { &count } else { &names }
            ),
        }
    })
}

async fn roll_back_one(
    client: &mut Client,
    output: Output,
    request: RollBackSnapshotRequest,
) -> Result<(), CliError> {
    let (discard, shown) =
        (request.discard, request.at_ms.map_or_else(|| request.name.clone(), show_seconds));
    let kept = client.roll_back_snapshot(request).await?.into_inner();
    output.one(&kept, |Snapshot { volume, name, .. }| match discard {
        true => format!("rolled back volume {volume} to {shown}\n"),
        false => {
            format!("rolled back volume {volume} to {shown}; its previous contents are in {volume}@{name}\n")
        }
    })
}

/// The words without their snapshot, and the snapshot's name, which may be empty.
fn split_snapshot(words: &[String]) -> Result<(Vec<String>, String), CliError> {
    let mut snapshots = words.iter().filter_map(|word| Some(word.rsplit_once('@')?.1));
    let snapshot = snapshots.next();
    if snapshot == Some("") || snapshots.any(|other| Some(other) != snapshot) {
        return Err(CliError::usage(
            "specify a snapshot as VOLUME@NAME; the volumes of a group share one name",
        ));
    }
    let volumes = words.iter().map(|word| word.rsplit_once('@').map_or(word.as_str(), |(volume, _)| volume));
    Ok((
        volumes.filter(|volume| !volume.is_empty()).map(str::to_owned).collect(),
        snapshot.unwrap_or_default().to_owned(),
    ))
}

/// The labels that stand for the group. With any, the user has not said which disks to leave out.
fn labels_of(typed: &[String], labels: &[(String, String)]) -> Vec<String> {
    let typed = typed.iter().filter_map(|word| word.strip_prefix("label:")?.split_once('='));
    let line = |(key, value): (&str, &str)| format!("{}={}\n", key.trim(), value.trim());
    let all_of = String::from_iter(labels.iter().map(|(key, value)| line((key, value))));
    typed.map(line).chain((!all_of.is_empty()).then_some(all_of)).collect()
}

fn is_one_volume(word: &str) -> bool {
    !word.contains(',') && !word.starts_with("label:")
}
