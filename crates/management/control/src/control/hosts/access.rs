//! Commands for access lists and LUNs.

use std::collections::BTreeMap;

use super::{Hosts, duplicates, widening};
use crate::control::{Refusal, gate};
use gemel_base::nqn::is_nqn;
use gemel_base::units::VolumeId;
use gemel_cluster::name::{InitiatorName, VolumeName};
use gemel_cluster::state::access::{AllowedInitiator, InitiatorChap};
use gemel_cluster::state::host::HostCommand;
use gemel_cluster::state::lun::{LunChoice, MAX_LUN};
use gemel_cluster::state::volume::VolumeRecord;
use gemel_cluster::state::{Command, ControlState, Rejection};
use gemel_message::message;
use gemel_rpc::management as messages;
use gemel_scsi::reservation::PersistedReservations;

impl Hosts {
    /// Allows an initiator to access a volume.
    pub async fn allow_access(&self, request: messages::AllowAccessRequest) -> Result<(), Refusal> {
        let (volume, initiator) = entry(&request.volume, &request.initiator)?;
        let _change_lock = self.core.change_lock().await;
        let protocol =
            self.core.look(|state| protocol_for(state, &volume, &initiator, lun_choice(&request.lun)?))?;
        let was_read_only = |state: &ControlState| {
            state.volume(&volume).is_some_and(|record| record.read_only.contains(&initiator))
        };
        let is_read_only = request.read_only.unwrap_or_else(|| self.core.look(was_read_only));
        let command = {
            let (volume, initiator) = (volume.clone(), initiator.clone());
            match (lun_choice(&request.lun)?, is_read_only) {
                (Some(lun), is_read_only) => {
                    let (owner, force, keeps_formatting) =
                        (initiator, request.force, request.keep_formatting);
                    Command::Hosts(HostCommand::Map {
                        volume,
                        owner,
                        lun,
                        is_read_only,
                        force,
                        keeps_formatting,
                    })
                }
                (None, true) => Command::AllowReading { volume, initiator },
                (None, false) => Command::AllowInitiator { volume, initiator },
            }
        };
        let conditions = [
            protocol,
            request
                .exclusive
                .then(|| HostCommand::CheckExclusive { volume: volume.clone(), owner: initiator.clone() }),
            request
                .if_released
                .then(|| HostCommand::CheckReleased { volume: volume.clone(), owner: initiator.clone() }),
        ];
        let commands = Vec::from_iter(conditions.into_iter().flatten().map(Command::Hosts).chain([command]));
        let after = self.core.state_after(commands.clone())?;
        if !request.force {
            duplicates::check(&self.core.state(), &after)?;
        }
        if request.read_only.is_none() {
            widening::check(&self.core.state(), &after)?;
        }
        if is_read_only && has_writer(&after, &volume, &initiator) {
            gate::warn(message!("access-still-writable", initiator, volume));
        }
        if let Some(record) = after.volume(&volume) {
            warn_of_missing_initiators(&after, &volume, &initiator, after.is_nvme(record.id));
        }
        let is_changed = self.core.apply_together(commands).await?;
        // Also without a change: this may repeat a request that was interrupted.
        self.data_plane.catch_up().await?;
        if !is_changed {
            return Ok(());
        }
        let events = &self.core.events;
        if initiator == AllowedInitiator::Everyone {
            events.log_warning("access-allowed", message!("access-allowed-to-all", volume), &[]);
            return Ok(());
        }
        let message = match is_read_only {
            true => message!("access-allowed-read-only", initiator, volume),
            false => message!("access-allowed", initiator, volume),
        };
        let entry =
            self.access_entry(&request.volume, &request.initiator).ok().filter(|entry| entry.shared_target);
        events.log_info(
            "access-allowed",
            message,
            &Vec::from_iter(entry.map(|entry| ("lun", entry.lun.to_string()))),
        );
        Ok(())
    }

    /// Removes an initiator's access to a volume, and ends the sessions or paths that depended on it.
    pub async fn deny_access(&self, request: messages::DenyAccessRequest) -> Result<(), Refusal> {
        let (volume, initiator) = entry(&request.volume, &request.initiator)?;
        let _change_lock = self.core.change_lock().await;
        // Linux keeps a namespace, with its queued writes, while one of its paths is down. Only the host can tell that it is gone.
        let has_nvme = self.core.state().members(&initiator).iter().any(|name| is_nqn(name.as_str()));
        let command = match request.release_lun && !has_nvme {
            true => Command::Hosts(HostCommand::Release { volume: volume.clone(), owner: initiator.clone() }),
            false => Command::DenyInitiator { volume: volume.clone(), initiator: initiator.clone() },
        };
        if let Ok(after) = self.core.state_after(vec![command.clone()]) {
            widening::check(&self.core.state(), &after)?;
        }
        let is_changed = self.core.remove(command).await?;
        // Also if there was no entry: this may repeat a request that was interrupted.
        self.data_plane.catch_up().await?;
        if !is_changed {
            return Err(Refusal::NotFound(message!("access-entry-not-found", initiator, volume)));
        }
        self.core.events.log_info("access-denied", message!("access-removed", initiator, volume), &[]);
        Ok(())
    }

    /// The entries of a volume's access list that admit an initiator which `initiator` stands for.
    pub fn entries_covering(&self, volume: &str, initiator: &str) -> Vec<String> {
        let Ok((volume, denied)) = entry(volume, initiator) else { return Vec::new() };
        let state = self.core.state();
        let members = state.members(&denied);
        let covers = |entry: &&AllowedInitiator| {
            **entry == AllowedInitiator::Everyone || !state.members(entry).is_disjoint(&members)
        };
        state
            .volume(&volume)
            .into_iter()
            .flat_map(|record| &record.access)
            .filter(covers)
            .map(ToString::to_string)
            .collect()
    }

    /// The access lists of all volumes, or of one.
    pub async fn access(&self, volume: &str) -> Result<Vec<messages::AccessEntry>, Refusal> {
        let only: Option<VolumeName> = if volume.is_empty() { None } else { Some(volume.parse()?) };
        let state = self.core.state();
        let records: Vec<&VolumeRecord> = match only {
            Some(name) => vec![state.volume(&name).ok_or(Rejection::NoSuchVolume(name))?],
            None => state.live_volumes().collect(),
        };
        Ok(entries(&state, &records))
    }

    /// One entry of an access list.
    pub fn access_entry(&self, volume: &str, initiator: &str) -> Result<messages::AccessEntry, Refusal> {
        let (volume, initiator) = entry(volume, initiator)?;
        let record = self.core.record_of(&volume)?;
        let entries = self.core.look(|state| entries(state, &[&record]));
        let found = entries.into_iter().find(|entry| entry.initiator == initiator.to_string());
        found.ok_or_else(|| Refusal::NotFound(message!("access-entry-not-found", initiator, volume)))
    }
}

/// Whether an initiator that `entry` stands for may write to a volume.
fn has_writer(state: &ControlState, volume: &VolumeName, entry: &AllowedInitiator) -> bool {
    state.volume(volume).is_some_and(|record| {
        let (rules, is_nvme) = (state.write_access(record), state.is_nvme(record.id));
        let mut names = state.members(entry).into_iter().map(|name| name.as_str());
        names.any(|name| is_nqn(name) == is_nvme && rules.get(name) == Some(&true))
    })
}

/// Warns if an entry stands for a host that has no initiator for a volume's protocol.
pub(crate) fn warn_of_missing_initiators(
    state: &ControlState,
    volume: &VolumeName,
    entry: &AllowedInitiator,
    is_nvme: bool,
) {
    let members = state.members(entry);
    let is_usable = |name: &InitiatorName| is_nqn(name.as_str()) == is_nvme && members.contains(name);
    let has_sibling = |name: &InitiatorName| {
        state.host_of(name).and_then(|host| state.host(host)).is_some_and(|all| all.iter().any(is_usable))
    };
    if !members.iter().all(|name| is_usable(name) || has_sibling(name)) {
        let protocol = if is_nvme { "nvme" } else { "iscsi" };
        gate::warn(message!("access-member-other-protocol", volume, initiator = entry, protocol));
    }
}

/// The change of protocol that lets a new entry use a volume. The first entry chooses it, and later ones must be able to use it.
fn protocol_for(
    state: &ControlState,
    volume: &VolumeName,
    entry: &AllowedInitiator,
    lun: Option<LunChoice>,
) -> Result<Option<HostCommand>, Refusal> {
    let Some(record) = state.volume(volume) else { return Ok(None) };
    let (members, is_nvme) = (state.members(entry), state.is_nvme(record.id));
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
        set_protocol(record, !is_nvme).map(Some)
    }
}

/// The command that changes a volume's protocol. Hosts of the new one could not remove the registrations of the old.
pub(crate) fn set_protocol(record: &VolumeRecord, is_nvme: bool) -> Result<HostCommand, Refusal> {
    let (saved, volume) =
        (serde_json::from_slice::<PersistedReservations>(&record.reservations.encoded), record.name.clone());
    match saved.is_ok_and(|saved| !saved.registrations.is_empty()) {
        true => Err(Refusal::Invalid(message!("protocol-has-reservations", volume))),
        false => Ok(HostCommand::SetProtocol { volume, is_nvme }),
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
pub fn lun_choice(text: &str) -> Result<Option<LunChoice>, Refusal> {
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

fn entry(volume: &str, initiator: &str) -> Result<(VolumeName, AllowedInitiator), Refusal> {
    Ok((volume.parse()?, initiator.parse()?))
}
