//! Access lists and LUNs.
//!
//! A snapshot is exported as a clone that no host may write to. The clone is created with the first entry of its access list, and
//! purged with the last unless it has clones of its own.

use std::collections::BTreeMap;

use super::{check_duplicates, check_widening};
use crate::volumes::identity;
use crate::{Plan, Planner, Refusal};
use gemel_base::nqn::is_nqn;
use gemel_base::units::VolumeId;
use gemel_cluster::name::{InitiatorName, MAX_VOLUME_NAME_BYTES, VolumeName};
use gemel_cluster::state::access::{AllowedInitiator, InitiatorChap};
use gemel_cluster::state::host::HostCommand;
use gemel_cluster::state::lun::{LunChoice, MAX_LUN};
use gemel_cluster::state::volume::VolumeRecord;
use gemel_cluster::state::{Command, ControlState, Rejection};
use gemel_message::{Message, message};
use gemel_model::impact::Purpose;
use gemel_rpc::management as messages;
use gemel_scsi::reservation::PersistedReservations;

/// An entry of an access list. It is read after the commit, on which the name of a new subsystem depends.
pub struct Allowed {
    volume: VolumeId,
    initiator: AllowedInitiator,
    /// A new export, which has to be served first.
    pub export: Option<VolumeId>,
}

pub struct Denied {
    pub response: messages::DenyAccessResponse,
    /// It is deleted if it is an [unused export](is_unused_export) once its hosts have lost their access.
    pub volume: VolumeId,
}

impl Planner for messages::AllowAccessRequest {
    const PURPOSE: Purpose = Purpose::SETS_ACCESS;
    const CHANGES_ACCESS: bool = true;
    type Outcome = Allowed;

    fn plan(&self, plan: &mut Plan) -> Result<Allowed, Refusal> {
        let (initiator, lun): (AllowedInitiator, _) = (self.initiator.parse()?, lun_choice(&self.lun)?);
        if lun.is_none() && (self.exclusive || self.if_released || self.keep_formatting) {
            return Err(Refusal::Invalid(message!("lun-condition-without-lun")));
        }
        let (volume, read_only) = match self.volume.split_once('@') {
            Some((volume, snapshot)) => (export(plan, volume, snapshot)?, Some(true)),
            None => (self.volume.parse()?, self.read_only),
        };
        let (before, record) = (plan.state(), plan.volume(volume.as_str())?);
        let is_read_only = read_only.unwrap_or_else(|| record.read_only.contains(&initiator));
        let entry = || (before.key(&record), initiator.clone());
        let conditions = [
            protocol_for(&before, &record, &initiator, lun)?,
            self.exclusive.then(entry).map(|(volume, owner)| HostCommand::CheckExclusive { volume, owner }),
            self.if_released.then(entry).map(|(volume, owner)| HostCommand::CheckReleased { volume, owner }),
        ];
        for condition in conditions.into_iter().flatten() {
            plan.apply(Command::Hosts(condition))?;
        }
        let (force, keeps_formatting) = (self.force, self.keep_formatting);
        let kept = plan.state().lun_at_source(&*plan.volume(volume.as_str())?, &initiator);
        let lun = kept.filter(|_| lun == Some(LunChoice::Auto)).map(LunChoice::Number).or(lun);
        let is_changed = plan.apply(match (lun, entry()) {
            (Some(lun), (volume, owner)) => {
                Command::Hosts(HostCommand::Map { volume, owner, lun, is_read_only, force, keeps_formatting })
            }
            (None, (volume, initiator)) if is_read_only => Command::AllowReading { volume, initiator },
            (None, (volume, initiator)) => Command::AllowInitiator { volume, initiator },
        })?;
        let (after, record) = (plan.state(), plan.volume(volume.as_str())?);
        if !force {
            check_duplicates(&before, &after)?;
        }
        if read_only.is_none() {
            check_widening(plan, &before);
        }
        if is_read_only && has_writer(&after, &record, &initiator) {
            plan.warn([message!("access-still-writable", initiator, volume)]);
        }
        plan.warn(missing_initiators(&after, &volume, &initiator, after.is_nvme(record.id)));
        let export = plan.facts.state.volume_by_id(record.id).is_none().then_some(record.id);
        let allowed = Allowed { volume: record.id, initiator, export };
        if is_changed {
            log_allowed(plan, &allowed.initiator, &allowed.entry(&after)?);
        }
        Ok(allowed)
    }
}

impl Allowed {
    /// The call's response in this state.
    ///
    /// # Errors
    /// If the entry has been removed again.
    pub fn response(&self, state: &ControlState) -> Result<messages::AllowAccessResponse, Refusal> {
        let wwid =
            state.volume_by_id(self.volume).map(|record| identity(state, record).wwid).unwrap_or_default();
        let messages::AccessEntry { volume, target, lun, read_only, .. } = self.entry(state)?;
        Ok(messages::AllowAccessResponse { volume, target, wwid, lun, read_only })
    }

    fn entry(&self, state: &ControlState) -> Result<messages::AccessEntry, Refusal> {
        let record = state.volume_by_id(self.volume).ok_or(Rejection::NoSuchVolumeId(self.volume))?;
        let (volume, initiator) = (&record.name, &self.initiator);
        let found =
            list(state, volume.as_str())?.into_iter().find(|entry| entry.initiator == initiator.to_string());
        found.ok_or_else(|| Refusal::NotFound(message!("access-entry-not-found", initiator, volume)))
    }
}

impl Planner for messages::DenyAccessRequest {
    const PURPOSE: Purpose = Purpose::REMOVES;
    const CHANGES_ACCESS: bool = true;
    type Outcome = Denied;

    fn plan(&self, plan: &mut Plan) -> Result<Denied, Refusal> {
        let (initiator, before): (AllowedInitiator, _) = (self.initiator.parse()?, plan.state());
        let volume: VolumeName = match self.volume.split_once('@') {
            Some((volume, snapshot)) => export_of(&before, plan.volume(volume)?.id, snapshot)
                .ok_or_else(|| Refusal::NotFound(message!("snapshot-not-exported", volume, snapshot)))?,
            None => self.volume.parse()?,
        };
        // Linux keeps a namespace, with its queued writes, while one of its paths is down. Only the host can tell that it is gone.
        let members = before.members(&initiator);
        let command = match self.release_lun && !members.iter().any(|name| is_nqn(name.as_str())) {
            true => {
                Command::Hosts(HostCommand::Release { volume: plan.key(&volume)?, owner: initiator.clone() })
            }
            false => Command::DenyInitiator { volume: plan.key(&volume)?, initiator: initiator.clone() },
        };
        if !plan.apply(command)? {
            return Err(Refusal::NotFound(message!("access-entry-not-found", initiator, volume)));
        }
        check_widening(plan, &before);
        plan.log("access-denied", message!("access-removed", initiator, volume));
        let after = plan.state();
        let others = covering(&after, volume.as_str(), &initiator).into_iter().map(|entry| entry.initiator);
        Ok(Denied {
            response: messages::DenyAccessResponse { still_allowed_by: others.collect() },
            volume: plan.volume(volume.as_str())?.id,
        })
    }
}

/// The access lists of all volumes, or of one.
///
/// # Errors
/// If there is no such volume.
pub fn list(state: &ControlState, volume: &str) -> Result<Vec<messages::AccessEntry>, Refusal> {
    if volume.is_empty() {
        return Ok(entries(state, &Vec::from_iter(state.live_volumes())));
    }
    let name: VolumeName = volume.parse()?;
    Ok(entries(state, &[state.volume(&name).ok_or(Rejection::NoSuchVolume(name))?]))
}

/// The entries of a volume's access list that admit an initiator which `entry` stands for.
pub fn covering(state: &ControlState, volume: &str, entry: &AllowedInitiator) -> Vec<messages::AccessEntry> {
    let members = state.members(entry);
    let covers = |other: AllowedInitiator| {
        other == AllowedInitiator::Everyone || !state.members(&other).is_disjoint(&members)
    };
    let mut listed = list(state, volume).unwrap_or_default();
    listed.retain(|other| other.initiator.parse().is_ok_and(covers));
    listed
}

/// The name of the volume that exports a snapshot.
pub fn export_of(state: &ControlState, origin: VolumeId, snapshot: &str) -> Option<VolumeName> {
    let is_it = |record: &&VolumeRecord| {
        record.is_snapshot_export
            && record.origin.as_ref().is_some_and(|origin| origin.snapshot_name == snapshot)
    };
    state.clones(origin).find(is_it).map(|record| record.name.clone())
}

/// Whether a volume exports a snapshot to nobody, and has no clones. Purging it would take its deleted clones too.
pub fn is_unused_export(state: &ControlState, volume: &VolumeName) -> bool {
    state.volume(volume).is_some_and(|record| {
        record.is_snapshot_export && record.access.is_empty() && state.clones(record.id).next().is_none()
    })
}

/// The name of the volume that exports a snapshot, after adding that volume if necessary.
fn export(plan: &mut Plan, volume: &str, snapshot: &str) -> Result<VolumeName, Refusal> {
    let state = plan.state();
    if let Some(known) = export_of(&state, plan.volume(volume)?.id, snapshot) {
        return Ok(known);
    }
    let (origin, stem) = (plan.served_volume(volume)?, export_name(volume, snapshot));
    let found = crate::snapshots::named(plan, &origin, snapshot)?;
    plan.check_fits(found.clone())?;
    let is_free = |name: &String| state.volumes().all(|record| record.name.as_str() != name);
    let mut names = std::iter::once(stem.clone()).chain((2..).map(|number| format!("{stem}-{number}")));
    let name: VolumeName = names.find(is_free).unwrap_or_default().parse()?;
    plan.apply(Command::CloneVolume {
        name: name.clone(),
        origin: origin.id,
        expected_epoch: origin.epoch,
        snapshot: found.version,
        snapshot_name: snapshot.to_owned(),
        created_unix_ms: plan.facts.now_ms,
    })?;
    plan.apply(Command::ExportSnapshot { volume: plan.key(&name)? })?;
    plan.log("volume-created", message!("volume-cloned", clone = name, volume, snapshot))
        .with("volume", &name);
    Ok(name)
}

/// `VOLUME.SNAPSHOT` as a valid volume name, with room for a number.
fn export_name(volume: &str, snapshot: &str) -> String {
    let allowed = |letter: char| {
        if letter.is_ascii_alphanumeric() || letter == '.' { letter.to_ascii_lowercase() } else { '-' }
    };
    let name: String =
        format!("{volume}.{snapshot}").chars().map(allowed).take(MAX_VOLUME_NAME_BYTES - 8).collect();
    name.trim_end_matches(['-', '.']).to_owned()
}

fn log_allowed(plan: &mut Plan, initiator: &AllowedInitiator, entry: &messages::AccessEntry) {
    let (volume, is_everyone) = (&entry.volume, *initiator == AllowedInitiator::Everyone);
    let message = match entry.read_only {
        _ if is_everyone => message!("access-allowed-to-all", volume),
        true => message!("access-allowed-read-only", initiator, volume),
        false => message!("access-allowed", initiator, volume),
    };
    let event = plan.log("access-allowed", message);
    event.is_warning = is_everyone;
    if entry.shared_target {
        event.with("lun", entry.lun);
    }
}

/// Whether an initiator that `entry` stands for may write to a volume.
fn has_writer(state: &ControlState, record: &VolumeRecord, entry: &AllowedInitiator) -> bool {
    let (rules, is_nvme) = (state.write_access(record), record.is_nvme);
    let mut names = state.members(entry).into_iter().map(|name| name.as_str());
    names.any(|name| is_nqn(name) == is_nvme && rules.get(name) == Some(&true))
}

/// The warning if an entry stands for a host that has no initiator for a volume's protocol.
pub(crate) fn missing_initiators(
    state: &ControlState,
    volume: &VolumeName,
    entry: &AllowedInitiator,
    is_nvme: bool,
) -> Option<Message> {
    let members = state.members(entry);
    let is_usable = |name: &InitiatorName| is_nqn(name.as_str()) == is_nvme && members.contains(name);
    let has_sibling = |name: &InitiatorName| {
        state.host_of(name).and_then(|host| state.host(host)).is_some_and(|all| all.iter().any(is_usable))
    };
    let protocol = if is_nvme { "nvme" } else { "iscsi" };
    (!members.iter().all(|name| is_usable(name) || has_sibling(name)))
        .then(|| message!("access-member-other-protocol", volume, initiator = entry, protocol))
}

/// The change of protocol that lets a new entry use a volume. The first entry chooses it, and later ones must be able to use it.
fn protocol_for(
    state: &ControlState,
    record: &VolumeRecord,
    entry: &AllowedInitiator,
    lun: Option<LunChoice>,
) -> Result<Option<HostCommand>, Refusal> {
    let (volume, members, is_nvme) = (&record.name, state.members(entry), record.is_nvme);
    let needs_namespace = || Refusal::Invalid(message!("access-needs-namespace", volume, initiator = entry));
    if record.access.contains(entry) {
        let has_lun = state.shared_target(entry).is_some_and(|target| target.lun_of(record.id).is_some());
        return if is_nvme && has_lun && lun == Some(LunChoice::None) {
            Err(needs_namespace())
        } else {
            Ok(None)
        };
    }
    let is_usable = members.iter().any(|name| is_nqn(name.as_str()) == is_nvme)
        || members.is_empty() && (!is_nvme || *entry != AllowedInitiator::Everyone);
    let protocol = if is_nvme { "nvme" } else { "iscsi" };
    if is_nvme == is_usable && lun.is_none_or(|lun| lun == LunChoice::None) {
        Err(needs_namespace())
    } else if !is_usable && !record.access.is_empty() {
        Err(Refusal::Invalid(message!("access-other-protocol", volume, initiator = entry, protocol)))
    } else if is_usable {
        Ok(None)
    } else {
        set_protocol(state, record, !is_nvme).map(Some)
    }
}

/// The command that changes a volume's protocol. Hosts of the new one could not remove the registrations of the old.
pub(crate) fn set_protocol(
    state: &ControlState,
    record: &VolumeRecord,
    is_nvme: bool,
) -> Result<HostCommand, Refusal> {
    let (saved, volume) =
        (serde_json::from_slice::<PersistedReservations>(&record.reservations.encoded), record.name.clone());
    match saved.is_ok_and(|saved| !saved.registrations.is_empty()) {
        true => Err(Refusal::Invalid(message!("protocol-has-reservations", volume))),
        false => Ok(HostCommand::SetProtocol { volume: state.key(record), is_nvme }),
    }
}

/// The access lists of these volumes, which must be in ascending order.
fn entries(state: &ControlState, records: &[&VolumeRecord]) -> Vec<messages::AccessEntry> {
    let is_listed = |id: &VolumeId| records.binary_search_by_key(id, |record| record.id).is_ok();
    let luns = state.shared_targets().flat_map(|(owner, target)| {
        target.luns().filter(|(_, id)| is_listed(id)).map(move |(lun, id)| ((id, owner), lun))
    });
    let luns: BTreeMap<_, _> = luns.collect();
    let (in_force, mut chap) = (state.chap_in_force(), BTreeMap::new());
    let mut entries = Vec::new();
    for record in records {
        for initiator in &record.access {
            let (has_chap, is_mutual) = *chap.entry(initiator).or_insert_with(|| {
                let members = state.members(initiator);
                let all = |test: fn(&InitiatorChap) -> bool| {
                    !members.is_empty()
                        && members.iter().all(|name| in_force.get(name).is_some_and(|(_, chap)| test(chap)))
                };
                (all(|_| true), all(|chap| chap.mutual.is_some()))
            });
            let lun = luns.get(&(record.id, initiator));
            entries.push(messages::AccessEntry {
                volume: record.name.to_string(),
                initiator: initiator.to_string(),
                chap: has_chap,
                mutual_chap: is_mutual,
                read_only: record.read_only.contains(initiator),
                target: lun
                    .and_then(|_| state.shared_name_for(initiator, record.id))
                    .unwrap_or_else(|| state.target_of(record)),
                lun: lun.copied().unwrap_or(0).into(),
                shared_target: lun.is_some(),
            });
        }
    }
    entries
}

/// The field `lun` of a request. `None` if it is empty.
fn lun_choice(text: &str) -> Result<Option<LunChoice>, Refusal> {
    let invalid = || {
        let lun: String = text.chars().take(20).collect();
        Refusal::Invalid(message!("lun-text-invalid", lun = lun.escape_debug(), max = MAX_LUN))
    };
    Ok(Some(match text.trim().to_ascii_lowercase().as_str() {
        "" => return Ok(None),
        "auto" => LunChoice::Auto,
        "none" => LunChoice::None,
        number => LunChoice::Number(number.parse().map_err(|_| invalid())?),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_snapshot_gives_a_valid_name() {
        assert_eq!(export_name("db", "auto-1h-2026-12-18T14:00:00Z"), "db.auto-1h-2026-12-18t14-00-00z");
        for (volume, snapshot) in [("db", "_"), (&"v".repeat(128), "x"), ("db", "a_B:")] {
            export_name(volume, snapshot).parse::<VolumeName>().unwrap();
        }
    }
}
