//! The volumes of a group that is rolled back or cloned. A label stands for a machine's disks, some of which may have been
//! deleted or created again since the state that is restored.

use std::collections::{BTreeMap, BTreeSet};

use tonic::Code;

use super::client::Client;
use super::error::CliError;
use super::selection;
use gemel_cluster::state::policy::is_scratch;
use gemel_rpc::claims;
use gemel_rpc::management::{ListSnapshotsRequest, ListVolumesRequest, Volume};
use gemel_service::terminal;

/// The state to restore, and how.
#[derive(Clone, Copy)]
pub(super) struct Target<'a> {
    /// May be empty.
    pub(super) snapshot: &'a str,
    pub(super) at_ms: Option<u64>,
    pub(super) is_clone: bool,
}

/// The volumes that were typed, or that have all `labels`.
pub(super) async fn members(
    client: &mut Client,
    typed: &[String],
    labels: &[(String, String)],
    target: Target<'_>,
) -> Result<Vec<String>, CliError> {
    if typed.is_empty() == labels.is_empty() {
        return Err(CliError::usage("select the volumes either by name or with --label"));
    }
    if typed.is_empty() {
        return labelled(client, labels, target).await;
    }
    let (mut names, mut seen) = (Vec::<String>::new(), BTreeSet::new());
    for word in typed {
        names.extend(match word.strip_prefix("label:").and_then(|label| label.split_once('=')) {
            Some((key, value)) => labelled(client, &[(key.to_owned(), value.to_owned())], target).await?,
            None => selection::names(client, std::slice::from_ref(word), false).await?,
        });
    }
    names.retain(|name| seen.insert(name.clone()));
    Ok(names)
}

async fn labelled(
    client: &mut Client,
    labels: &[(String, String)],
    target: Target<'_>,
) -> Result<Vec<String>, CliError> {
    if labels.iter().any(|(_, value)| value.trim().is_empty()) {
        return Err(CliError::usage("write a label as KEY=VALUE"));
    }
    let mut volumes: Vec<Volume> = Vec::new();
    for deleted in [false, true] {
        let request = ListVolumesRequest { deleted, ..Default::default() };
        volumes.extend(client.list_volumes(request).await?.into_inner().volumes);
    }
    volumes.retain(|volume| {
        labels
            .iter()
            .all(|(key, value)| volume.labels.get(key.trim()).map(String::as_str) == Some(value.trim()))
    });
    volumes.retain(|volume| !(volume.snapshot_export || is_former(volume) && is_scratch(&volume.labels)));
    let mut taken = BTreeMap::new();
    if !target.snapshot.is_empty() && (target.is_clone || volumes.iter().any(is_former)) {
        for volume in &volumes {
            let request = ListSnapshotsRequest { volume: volume.name.clone(), ..Default::default() };
            let snapshots = match client.list_snapshots(request).await {
                // Only a deleted volume that is kept for its snapshots lists them.
                Err(status) if status.code() == Code::NotFound => continue,
                listed => listed?.into_inner().snapshots,
            };
            let found = snapshots.iter().find(|snapshot| snapshot.name == target.snapshot);
            taken.extend(found.map(|snapshot| (volume.name.clone(), snapshot.taken_ms)));
        }
    }
    let (names, notices) = choose(&volumes, &taken, target).map_err(CliError::Refused)?;
    for notice in notices {
        terminal::notice(&notice);
    }
    if names.is_empty() {
        let all = Vec::from_iter(labels.iter().map(|(key, value)| format!("{key}={value}")));
        return Err(CliError::Refused(format!("no volume has the label {}", all.join(" and "))));
    }
    Ok(names)
}

/// The members, and a notice for each disk that is left out. `taken` has the time of the snapshot on the volumes that have it.
/// Fails if a disk that the machine had then cannot be restored.
fn choose(
    volumes: &[Volume],
    taken: &BTreeMap<String, u64>,
    target: Target<'_>,
) -> Result<(Vec<String>, Vec<String>), String> {
    let (mut restored, mut notices) = (Vec::<String>::new(), Vec::new());
    let unknown_ms = if target.snapshot.is_empty() { u64::MAX } else { 0 };
    let moment_ms = target.at_ms.or(taken.values().copied().max()).unwrap_or(unknown_ms);
    for Volume { name, deleted_ms, created_ms, .. } in volumes.iter().filter(|volume| is_former(volume)) {
        match deleted_ms {
            Some(ms) if *ms < moment_ms => {}
            _ if target.is_clone && taken.contains_key(name) => restored.push(name.clone()),
            _ if *created_ms > moment_ms => {}
            // When a claim was deleted is not known.
            None if !taken.contains_key(name) => {
                notices.push(format!("warning: the claim of {name} is deleted, so it is left out"));
            }
            Some(_) => {
                return Err(format!(
                    "nothing was restored, because {name} is deleted: undelete it, {OR_LIST}"
                ));
            }
            None => {
                return Err(format!(
                    "nothing was restored, because the claim of {name} is deleted: create it again, {OR_LIST}"
                ));
            }
        }
    }
    let live = || volumes.iter().filter(|volume| !is_former(volume));
    let has_data = !restored.is_empty() || live().any(|volume| !is_scratch(&volume.labels));
    let mut names = Vec::new();
    for Volume { name, labels, created_ms, .. } in live() {
        let prefix = format!("{name}.deleted-");
        let is_added = target.is_clone
            && !taken.is_empty()
            && !taken.contains_key(name)
            && *created_ms > moment_ms
            && !volumes
                .iter()
                .any(|volume| volume.name.starts_with(&prefix) && volume.created_ms <= moment_ms);
        if has_data && is_scratch(labels) {
            notices.push(format!("{name} is a scratch disk, and is left out"));
        } else if is_added {
            notices.push(format!("warning: {name} was created after the snapshot, and is left out"));
        } else if taken.contains_key(name) || !restored.iter().any(|other| other.starts_with(&prefix)) {
            names.push(name.clone());
        }
    }
    names.extend(restored);
    Ok((names, notices))
}

fn is_former(volume: &Volume) -> bool {
    volume.deleted_ms.is_some() || volume.labels.contains_key(claims::DELETED)
}

const OR_LIST: &str = "or list the disks to restore instead of the label";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deleted_disk_is_cloned_from_its_snapshot_or_stops_the_restore() {
        let all = [
            ("a", None),
            ("b", None),
            ("claim", None),
            ("a.deleted-7", Some(20)),
            ("c", Some(20)),
            ("old", Some(5)),
        ];
        let mut volumes =
            all.map(|(name, deleted_ms)| Volume { name: name.to_owned(), deleted_ms, ..Volume::default() });
        volumes[2].labels.insert(claims::DELETED.to_owned(), "true".to_owned());
        let taken = BTreeMap::from(
            [("b", 10), ("a.deleted-7", 10), ("old", 1)].map(|(name, ms)| (name.to_owned(), ms)),
        );
        let chosen = |volumes, is_clone| {
            choose(volumes, &taken, Target { snapshot: "night", at_ms: None, is_clone })
                .map(|(names, _)| names.join(" "))
        };
        assert_eq!(chosen(&volumes[..4], true).unwrap(), "b a.deleted-7");
        assert!(chosen(&volumes[..4], false).unwrap_err().contains("a.deleted-7 is deleted"));
        assert!(chosen(&volumes, true).unwrap_err().contains("c is deleted"));
        assert_eq!(chosen(&volumes[..3], false).unwrap(), "a b");
    }
}
