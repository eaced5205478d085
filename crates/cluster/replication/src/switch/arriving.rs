//! The half of a switch at the site where the machines are to run.

use std::collections::{BTreeMap, BTreeSet};

use super::{Phase, member_ids, names, wait_for};
use crate::admission::refused;
use crate::catalog::{as_deleted, entry_of};
use crate::grouping::{automatic_number, is_formed, left_alone};
use crate::records::{Group, by_identity, identity};
use crate::recovery::failback::{selected, whole_machines};
use crate::recovery::promotion::promote_selection;
use crate::recovery::{self, Disk, DiskState, Selection};
use crate::roles::make_replica;
use crate::{Failure, Replicator, Site};
use gemel_base::units::VolumeId;
use gemel_cluster::name::VolumeName;
use gemel_cluster::state::catalog::{CatalogCommand, Entry};
use gemel_cluster::state::replication::ReplicationRole;
use gemel_cluster::state::scope::Scope;
use gemel_cluster::state::third_site::Switch;
use gemel_cluster::state::{ClusterUuid, ControlState};
use gemel_jobs::{Remedy, Wait};
use gemel_message::{Message, message};

/// Chooses the volumes that the old site may overwrite.
pub(super) fn plan(
    state: &ControlState,
    selection: &Selection,
    own: &mut Switch,
) -> Result<Vec<Message>, Failure> {
    let (mut all, remote) = (whole_machines(state, selection, &selected(state, selection)?), &own.remote);
    let stopped = BTreeSet::from_iter(state.catalog(remote).departures.iter().map(|(id, _)| *id));
    all.retain(|id| match state.replication(*id) {
        Some(own) => own.remote == *remote,
        None => state.volume_by_id(*id).is_some_and(|record| stopped.contains(&state.volume_uuid(record))),
    });
    own.volumes.extend(&all);
    all.retain(|id| !state.is_replica(*id));
    let replaced =
        (!all.is_empty()).then(|| message!("switch-plan-replaces", volumes = names(state, &all), remote));
    Ok([message!("switch-plan-arrives", label = selection.label(), remote)]
        .into_iter()
        .chain(replaced)
        .collect())
}

/// Why the old site must not go on.
pub(super) fn obstacle(state: &ControlState, label: &str, own: &Switch) -> Option<Message> {
    giving_way(state, label, own, &BTreeSet::new(), 0)
        .err()
        .map(|failure| failure.message)
        .or_else(|| missing(state, label, own))
}

/// Why the disks could not be promoted now.
fn missing(state: &ControlState, label: &str, own: &Switch) -> Option<Message> {
    let plan = recovery::plan(state, &selection_of(label, own));
    let listed =
        Vec::from_iter(plan.disks().filter(|disk| disk.id.is_some_and(|id| own.disks.contains(&id))));
    let worst = listed
        .iter()
        .filter(|disk| !matches!(disk.state, DiskState::Ready | DiskState::Promoted))
        .min_by_key(|disk| disk.state == DiskState::Blocked);
    match worst {
        Some(disk) if disk.state == DiskState::NameTaken => {
            Some(message!("switch-name-taken", volume = disk.entry.name))
        }
        Some(disk) => {
            Some(message!("switch-disk-not-ready", volume = disk.entry.name, state = disk.state.name()))
        }
        None if listed.len() < own.disks.len() => Some(message!("switch-disks-missing")),
        None => state.scopes().find_map(|scope| same_proxmox_disk(state, scope, &listed)),
    }
}

/// Reports a volume of the scope that the Proxmox plugin could not tell from one of these disks.
fn same_proxmox_disk(state: &ControlState, scope: &Scope, disks: &[&Disk]) -> Option<Message> {
    let arriving = disks.iter().filter(|disk| disk.entry.labels.get(&scope.key) == Some(&scope.value));
    let arriving =
        BTreeMap::from_iter(arriving.filter_map(|disk| Some((proxmox_name(&disk.entry.name)?, disk))));
    state
        .live_volumes()
        .filter(|record| !record.is_snapshot_export && state.is_in_scope(scope, record))
        .find_map(|record| {
            let disk = arriving.get(&proxmox_name(&record.name)?)?;
            (disk.volume != Some(record.id))
                .then(|| message!("switch-same-proxmox-disk", volume = record.name, other = disk.entry.name))
        })
}

/// The storage and the disk of `PREFIX.[TAG.]vm-…`. The plugin adds the tag if a replica has the name.
fn proxmox_name(name: &VolumeName) -> Option<(&str, &str)> {
    let name = name.as_str();
    Some((name.split_once('.')?.0, &name[name.find(".vm-").or(name.find(".base-"))?..]))
}

impl<S: Site> Replicator<S> {
    pub(super) async fn arrive(&self, label: &str, own: Switch) -> Result<(), Wait> {
        let volumes = self.site.state(|state| member_ids(state, &own));
        if own.phase == Phase::Receiving {
            return self.receive_disks(label, own).await;
        }
        let waiting = self
            .site
            .state(|state| BTreeSet::from_iter(volumes.iter().copied().filter(|id| state.is_replica(*id))));
        if !waiting.is_empty() {
            return self.check_sent(&waiting).map(drop);
        }
        if own.phase == Phase::Promoting {
            return self.enter(label, &own, Phase::Reversing).await;
        }
        let unprotected =
            |wait: Wait| wait.remedy.because(message!("switch-start-unprotected", reason = wait.reason));
        self.send_back(&volumes, &own.remote).await.map_err(|failure| unprotected(failure.into()))?;
        let follows_policies = |state: &ControlState| {
            let mut groups = self.site.policy_groups(state);
            groups.retain(|group| group.remote == own.remote && !group.volumes.is_disjoint(&volumes));
            groups.iter().all(|group| {
                is_formed(state, &group.volumes, group.settings) || left_alone(state, group).is_some()
            })
        };
        match self.check_sent(&volumes).map_err(unprotected)? && self.site.state(follows_policies) {
            true => self.enter(label, &own, Phase::Done).await,
            false => Err(Remedy::None.because(message!("switch-start-machines-here"))),
        }
    }

    async fn receive_disks(&self, label: &str, mut own: Switch) -> Result<(), Wait> {
        if own.partner.is_none() && self.now_ms().abs_diff(own.asked_unix_ms) > CONSENT_MS {
            return self.enter(label, &own, Phase::Cancelled).await;
        }
        let (remote, mut theirs) = (own.remote.clone(), self.ask_partner(label, &own, false).await?);
        if theirs.as_ref().is_some_and(|theirs| theirs.phase == Phase::HandedOver) {
            theirs = self.ask_partner(label, &own, true).await?;
        }
        let theirs = match theirs {
            Some(theirs) if theirs.phase <= Phase::HandedOver => theirs,
            Some(theirs) if Some(theirs.id) == own.partner => {
                return self.enter(label, &own, Phase::Cancelled).await;
            }
            _ => return Err(message!("switch-awaits-offer", label, remote).into()),
        };
        let is_new = own.partner != Some(theirs.id) || !theirs.disks.keys().eq(&own.disks);
        (own.partner, own.disks) = (Some(theirs.id), theirs.disks.keys().copied().collect());
        if theirs.phase == Phase::HandedOver {
            self.site.state(|state| missing(state, label, &own)).map_or(Ok(()), Err)?;
            let (selection, enter) = (selection_of(label, &own), own.enter(label, Phase::Promoting));
            self.perform(|draft| promote_selection(draft, &selection, false, Some(enter.clone()))).await?;
            return Ok(());
        }
        let stopped = self.site.state(|state| {
            let agreed = own.volumes.iter().filter(|id| state.replication(**id).is_none());
            let mut records =
                agreed.filter_map(|id| state.volume_by_id(*id)).filter(|record| !record.is_deleted());
            records
                .find(|record| own.disks.contains(&state.volume_uuid(record)))
                .map(|record| record.name.clone())
        });
        if let Some(volume) = stopped {
            return Ok(self
                .perform(|draft| crate::recovery::failback::accept_volume(draft, &volume, &remote))
                .await?);
        }
        let (writable, replaced) =
            self.site.state(|state| giving_way(state, label, &own, &theirs.left_out, self.now_ms()))?;
        if is_new || !writable.is_empty() || !replaced.is_empty() {
            let used = self.site.in_use(&writable).await?;
            if !used.is_empty() {
                return Err(message!(
                    "switch-log-out-here",
                    volumes = self.site.state(|state| names(state, &used))
                )
                .into());
            }
            let accept = |_: &ControlState, records: &mut Group| {
                for own in records.values_mut().filter(|replication| !replication.is_read_only()) {
                    make_replica(own, self.now_ms());
                    own.group = automatic_number(self.runtime.random());
                }
                let record = (!replaced.is_empty())
                    .then(|| CatalogCommand::Record(remote.clone(), replaced.clone()).into());
                Ok(((), [own.enter(label, Phase::Receiving)].into_iter().chain(record).collect()))
            };
            return Ok(self.modify_with(|_| Ok(writable.iter().copied().collect()), accept).await?);
        }
        let reason = match theirs.phase {
            Phase::Stopping => message!("switch-remote-stops", remote),
            _ => message!("switch-remote-sends", remote),
        };
        Err(wait_for(&remote, theirs, reason))
    }
}

/// The writable volumes that become replicas, and the entries of those that the old site has replaced by a disk of the same name.
fn giving_way(
    state: &ControlState,
    label: &str,
    own: &Switch,
    left_out: &BTreeSet<ClusterUuid>,
    now_ms: u64,
) -> Result<(BTreeSet<VolumeId>, BTreeMap<ClusterUuid, Entry>), Failure> {
    let (remote, entries) = (&own.remote, &state.catalog(&own.remote).entries);
    let wanted = BTreeSet::from_iter(own.disks.iter().filter_map(|id| Some(&entries.get(id)?.name)));
    let has_deletions = entries.values().any(Entry::is_deleted);
    let plan = if has_deletions {
        recovery::plan(state, &Selection { is_current: true, ..Selection::of(label) })
    } else {
        Default::default()
    };
    let deleted = BTreeSet::from_iter(
        plan.disks().filter(|disk| disk.entry.is_deleted()).filter_map(|disk| disk.volume),
    );
    let (mut writable, mut replaced) = (BTreeSet::new(), BTreeMap::new());
    for (id, (record, known)) in
        by_identity(state, remote).into_iter().filter(|(_, (record, _))| !record.is_deleted())
    {
        let (volume, is_agreed, is_listed) =
            (&record.name, own.volumes.contains(&record.id), own.disks.contains(&id));
        let is_resident = state.is_third_site_of(remote)
            && identity(state, record) == state.volume_uuid(record)
            && !known.is_read_only();
        let is_unlisted = is_agreed && !is_listed && !is_resident;
        let is_replaced = is_unlisted
            && (deleted.contains(&record.id)
                || wanted.contains(volume) && entries.get(&id).is_none_or(|entry| entry.name == *volume));
        // Otherwise both sites have created a disk of this name.
        let was_there =
            left_out.contains(&id) || entries.get(&id).is_some_and(|entry| entry.departure.is_some());
        if is_replaced && known.source().is_some() && !was_there {
            return Err(refused(message!("switch-namesake-never-sent", volume, remote)));
        }
        if is_replaced && !entries.get(&id).is_some_and(Entry::is_deleted) {
            replaced.insert(id, as_deleted(entry_of(record), now_ms));
        }
        match known.role {
            _ if known.is_read_only() || !(is_listed || is_replaced) => {}
            ReplicationRole::Promoted => {
                return Err(refused(message!("switch-promoted-here", volume, remote)));
            }
            _ if !is_agreed => {
                return Err(refused(message!("switch-volume-not-agreed", volume, label, remote)));
            }
            _ => drop(writable.insert(record.id)),
        }
    }
    Ok((writable, replaced))
}

fn selection_of(label: &str, own: &Switch) -> Selection {
    Selection {
        remote: Some(own.remote.clone()),
        only: Some(own.disks.clone()),
        is_current: true,
        ..Selection::of(label)
    }
}

/// How long the consent lasts while the old site has not begun.
const CONSENT_MS: u64 = 7 * 86_400_000;
