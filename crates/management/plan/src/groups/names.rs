//! The names and labels of a group's clones, including those by which the Proxmox plugin knows a guest's disks.

use std::collections::{BTreeMap, BTreeSet};

use super::NewClone;
use super::members;
use crate::Refusal;
use gemel_cluster::name::VolumeName;
use gemel_cluster::state::{ControlState, Rejection};
use gemel_message::message;
use gemel_rpc::management::CloneGroupRequest;

/// The clones that a request asks for. With `proxmox_guest`, `names` replaces only the names.
///
/// # Errors
/// If a volume is unknown, or the names are invalid.
pub fn planned_clones(state: &ControlState, request: &CloneGroupRequest) -> Result<Vec<NewClone>, Refusal> {
    let CloneGroupRequest { snapshot, names, prefix, suffix, proxmox_guest: guest, .. } = request;
    if !snapshot.is_empty() && request.at_ms.is_some() {
        return Err(Refusal::Invalid(message!("clone-source-ambiguous")));
    }
    let volumes = members(&request.volumes)?;
    let names = match (names.len(), prefix.len() + suffix.len(), *guest) {
        (count, 0, _) if count == volumes.len() => names.clone(),
        (0, 1.., 0) => volumes.iter().map(|volume| format!("{prefix}{volume}{suffix}")).collect(),
        (0, 0, 1..) => disk_names(&volumes, *guest, state.live_volumes().map(|record| record.name.as_str()))?,
        _ => return Err(Refusal::Invalid(message!("group-clone-names-required"))),
    };
    let clone = |(volume, name): (VolumeName, String)| {
        let origin = state.snapshot_source(&volume).ok_or_else(|| Rejection::NoSuchVolume(volume.clone()))?;
        let (mut labels, mut description) = (BTreeMap::new(), String::new());
        if *guest > 0 {
            labels.extend(
                origin.labels.clone().into_iter().filter(|(key, _)| !OWN_LABELS.contains(&key.as_str())),
            );
            labels.insert("pve-vm".to_owned(), guest.to_string());
            description = format!("Proxmox guest {guest}");
        }
        labels.extend(request.labels.clone());
        labels.retain(|_, value| !value.is_empty());
        Ok(NewClone { volume, snapshot: snapshot.clone(), name: name.parse()?, labels, description })
    };
    volumes.into_iter().zip(names).map(clone).collect()
}

/// Each disk keeps the end of its name if the guest has no such disk. The others get the lowest free numbers.
fn disk_names<'a>(
    volumes: &'a [VolumeName],
    guest: u32,
    existing: impl Iterator<Item = &'a str>,
) -> Result<Vec<String>, Refusal> {
    if !(100..=999_999_999).contains(&guest) {
        return Err(Refusal::Invalid(message!("proxmox-guest-invalid")));
    }
    // The plugin may put a tag after its prefix, and Proxmox sees the same name with or without it.
    let seen_as = |storage: &'a str, rest: &str| (storage.split('.').next(), rest.to_owned());
    let own = existing.filter_map(parse_disk).filter(|(_, number, _)| *number == guest);
    let mut used = BTreeSet::from_iter(own.map(|(storage, _, rest)| seen_as(storage, rest)));
    let mut kept = Vec::new();
    for volume in volumes {
        let (storage, _, rest) = parse_disk(volume.as_str())
            .ok_or_else(|| Refusal::Invalid(message!("proxmox-disk-expected", volume)))?;
        kept.push((storage, used.insert(seen_as(storage, rest)).then(|| rest.to_owned())));
    }
    let names = kept.into_iter().filter_map(|(storage, same)| {
        let mut numbered = (0..).map(|number| format!("disk-{number}"));
        let rest = same.or_else(|| numbered.find(|rest| used.insert(seen_as(storage, rest))))?;
        Some(format!("{storage}.vm-{guest}-{rest}"))
    });
    Ok(names.collect())
}

/// The storage, the guest and the rest of `STORAGE.vm-100-disk-0`, also for a template or a deleted disk.
fn parse_disk(name: &str) -> Option<(&str, u32, &str)> {
    let name = name.split(".deleted-").next()?;
    let (storage, disk) = name.split_once(".vm-").or_else(|| name.split_once(".base-"))?;
    let (guest, rest) = disk.split_once('-')?;
    Some((storage, guest.parse().ok()?, rest))
}

/// The plugin's labels that are true only of the origin: its template, and its name before a rename.
const OWN_LABELS: [&str; 2] = ["pve-base", "pve-previous"];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_keeps_its_number_where_that_is_free() {
        let volumes = ["san.vm-100-disk-0", "san.vm-100-disk-1.deleted-7", "ssd.base-100-disk-0"]
            .map(|name| name.parse().unwrap());
        let names = |guest| {
            disk_names(
                &volumes,
                guest,
                ["san.0a1b2c3d.vm-100-disk-0", "ssd.base-100-disk-0", "db"].into_iter(),
            )
        };
        assert_eq!(names(205).unwrap(), ["san.vm-205-disk-0", "san.vm-205-disk-1", "ssd.vm-205-disk-0"]);
        assert_eq!(names(100).unwrap(), ["san.vm-100-disk-2", "san.vm-100-disk-1", "ssd.vm-100-disk-1"]);
        assert!(names(99).is_err() && disk_names(&["db".parse().unwrap()], 100, std::iter::empty()).is_err());
    }
}
