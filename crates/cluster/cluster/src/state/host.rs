//! Hosts with names, their membership in groups, and CHAP credentials that the initiators of a host or group share.
//!
//! Invariants: an initiator belongs to at most one host, and to at most one group that has CHAP credentials. Every host that
//! is named anywhere exists.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::VolumeKey;
use gemel_message::message;
use serde::{Deserialize, Serialize};

use super::access::{AllowedInitiator, InitiatorChap};
use super::former_chap::FormerChapCommand;
use super::lun::{LunChoice, SharedTarget};
use super::portals::NodePortal;
use super::rejection::Category;
use super::{ControlState, Outcome, Rejection, VolumeKind, is_zero};
use crate::name::{HostGroupName, HostName, InitiatorName, NodeName};

/// A host or a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct HostRecord {
    /// Those of a group are without the initiators of its hosts.
    pub(super) initiators: BTreeSet<InitiatorName>,
    /// The hosts in a group.
    #[serde(skip_serializing_if = "is_zero")]
    pub(super) hosts: BTreeSet<HostName>,
    #[serde(skip_serializing_if = "is_zero")]
    pub(super) chap: Option<InitiatorChap>,
    #[serde(skip_serializing_if = "is_zero", with = "super::shared_records::optional")]
    pub(super) target: Option<Arc<SharedTarget>>,
    /// The label of the scope that has created it.
    #[serde(skip_serializing_if = "is_zero")]
    pub(super) scope: Option<String>,
    /// Whether its credentials were last set from outside that scope.
    #[serde(skip_serializing_if = "is_zero")]
    pub(super) has_foreign_chap: bool,
}

/// A change of hosts or LUNs. All can be repeated safely.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum HostCommand {
    /// Changes the initiators of a host, and creates the host if necessary.
    Change {
        name: HostName,
        /// Initiators to add.
        added: BTreeSet<InitiatorName>,
        /// Initiators to remove.
        removed: BTreeSet<InitiatorName>,
    },
    /// Removes a host that is in no group and on no access list.
    Remove { name: HostName },
    /// Changes the members of a group, and creates the group if necessary.
    ChangeGroup {
        name: HostGroupName,
        /// Initiators and hosts to add.
        added: BTreeSet<AllowedInitiator>,
        /// Initiators and hosts to remove.
        removed: BTreeSet<AllowedInitiator>,
    },
    /// Sets or clears the CHAP credentials of a host or group.
    SetChap {
        /// The host or group.
        owner: AllowedInitiator,
        chap: Option<InitiatorChap>,
    },
    /// Keeps or revokes replaced CHAP credentials.
    FormerChap(FormerChapCommand),
    /// Gives a host or group access to a volume, and chooses the volume's LUN in its target.
    Map {
        volume: VolumeKey,
        /// The host or group.
        owner: AllowedInitiator,
        lun: LunChoice,
        /// Whether it may only read.
        is_read_only: bool,
        /// Take the LUN although hosts may still know it as another volume.
        force: bool,
        /// The host completes an unfinished formatting before it uses the volume.
        #[serde(default, skip_serializing_if = "is_zero")]
        keeps_formatting: bool,
    },
    /// Revokes access like `DenyInitiator`. The hosts have removed the disk, so its LUN is free at once.
    Release {
        volume: VolumeKey,
        /// The host or group.
        owner: AllowedInitiator,
    },
    /// Frees retired LUNs at which the hosts have no disks.
    ReleaseRetired {
        /// The host or group.
        owner: AllowedInitiator,
        /// The numbers. Those that are not retired are ignored.
        luns: BTreeSet<u16>,
    },
    /// Refuses if another entry of a volume's access list may write. It belongs in one batch with `Map`.
    CheckExclusive {
        volume: VolumeKey,
        /// The host or group.
        owner: AllowedInitiator,
    },
    /// Refuses if a host or group may still know a volume by a retired LUN. It belongs in one batch with `Map`.
    CheckReleased {
        volume: VolumeKey,
        /// The host or group.
        owner: AllowedInitiator,
    },
    /// Records that a host formats a blank volume, or has finished.
    SetFormatting {
        volume: VolumeKey,
        /// The host, which must be the only one that may write. `None` ends the formatting.
        owner: Option<AllowedInitiator>,
    },
    /// Chooses the protocol by which hosts use a volume.
    SetProtocol {
        volume: VolumeKey,
        /// NVMe/TCP, or else iSCSI.
        is_nvme: bool,
    },
    /// Publishes a node's NVMe/TCP portals.
    SetNvmePortals {
        node: NodeName,
        /// All of them.
        portals: Vec<NodePortal>,
    },
    /// Sets a whole target, from a backup.
    RestoreTarget {
        /// The host or group.
        owner: AllowedInitiator,
        target: SharedTarget,
    },
}

impl ControlState {
    pub fn hosts(&self) -> impl Iterator<Item = (&HostName, &BTreeSet<InitiatorName>)> {
        self.host_records.iter().filter_map(|(entry, record)| match entry {
            AllowedInitiator::Host(name) => Some((name, &record.initiators)),
            _ => None,
        })
    }

    pub fn host(&self, name: &HostName) -> Option<&BTreeSet<InitiatorName>> {
        Some(&self.host_records.get(&AllowedInitiator::Host(name.clone()))?.initiators)
    }

    /// The host that has this initiator.
    pub fn host_of(&self, initiator: &InitiatorName) -> Option<&HostName> {
        self.hosts().find(|(_, initiators)| initiators.contains(initiator)).map(|(name, _)| name)
    }

    pub fn hosts_of_group(&self, group: &HostGroupName) -> impl Iterator<Item = &HostName> + use<'_> {
        self.host_records
            .get(&AllowedInitiator::Group(group.clone()))
            .into_iter()
            .flat_map(|record| &record.hosts)
    }

    pub fn groups_of_host<'a>(&'a self, host: &'a HostName) -> impl Iterator<Item = &'a HostGroupName> {
        self.group_records().filter(|(_, record)| record.hosts.contains(host)).map(|(group, _)| group)
    }

    /// The initiators that an access list entry names. None for `*`.
    pub fn members<'a>(&'a self, entry: &'a AllowedInitiator) -> BTreeSet<&'a InitiatorName> {
        let Some(record) = self.host_records.get(entry) else {
            return if let AllowedInitiator::Named(name) = entry { [name].into() } else { BTreeSet::new() };
        };
        record
            .initiators
            .iter()
            .chain(record.hosts.iter().filter_map(|host| self.host(host)).flatten())
            .collect()
    }

    /// Whether `entry` names a host or group that exists.
    pub fn has_entry(&self, entry: &AllowedInitiator) -> bool {
        self.host_records.contains_key(entry)
    }

    /// The hosts and groups that have CHAP credentials.
    pub fn shared_chap(&self) -> impl Iterator<Item = (&AllowedInitiator, &InitiatorChap)> {
        self.host_records.iter().filter_map(|(owner, record)| Some((owner, record.chap.as_ref()?)))
    }

    /// The credentials that each initiator must use, with their owner: its own, else its host's, else its group's.
    pub fn chap_in_force(&self) -> BTreeMap<&InitiatorName, (AllowedInitiator, &InitiatorChap)> {
        let (of_hosts, of_groups): (Vec<_>, Vec<_>) =
            self.shared_chap().partition(|(owner, _)| matches!(owner, AllowedInitiator::Host(_)));
        let shared = of_groups.into_iter().chain(of_hosts).flat_map(|(owner, chap)| {
            self.members(owner).into_iter().map(move |initiator| (initiator, (owner.clone(), chap)))
        });
        let own = self.chap.iter().map(|(name, chap)| (name, (AllowedInitiator::Named(name.clone()), chap)));
        shared.chain(own).collect()
    }

    /// Whether both states have the same hosts, groups, CHAP credentials and protocols of volumes.
    pub fn has_same_hosts(&self, other: &Self) -> bool {
        fn hosts(state: &ControlState) -> impl Iterator<Item = impl PartialEq> {
            state.host_records.iter().map(|(entry, host)| (entry, &host.initiators, &host.hosts, &host.chap))
        }
        let [own, theirs] =
            [self, other].map(|state| state.volumes_of(VolumeKind::Nvme).map(|record| record.id));
        (&self.chap, &self.former_chap) == (&other.chap, &other.former_chap)
            && hosts(self).eq(hosts(other))
            && own.eq(theirs)
    }
}

impl ControlState {
    pub(super) fn change_hosts(&mut self, command: HostCommand) -> Result<Outcome, Rejection> {
        self.change_checked(|next| match command {
            HostCommand::Change { name, added, removed } => next.change_host(name, added, &removed),
            HostCommand::Remove { name } => next.remove_host(&name),
            HostCommand::ChangeGroup { name, added, removed } => next.change_members(name, &added, &removed),
            HostCommand::SetChap { owner, chap } => next.set_shared_chap(owner, chap),
            HostCommand::FormerChap(command) => {
                next.change_former_chap(command);
                Ok(())
            }
            HostCommand::Map { volume, owner, lun, is_read_only, force, keeps_formatting } => {
                let volume = next.name_of(volume)?;
                let is_kept = keeps_formatting && next.is_formatting(&volume);
                next.allow_initiator(&volume, owner.clone(), is_read_only)?;
                next.volume_mut(&volume)?.is_formatting |= is_kept;
                next.map_lun(&volume, owner, lun, force)?;
                next.check_namespaces(&volume)
            }
            HostCommand::Release { volume, owner } => next.release_lun(&next.name_of(volume)?, &owner),
            HostCommand::ReleaseRetired { owner, luns } => next.release_retired(&owner, &luns),
            HostCommand::CheckExclusive { volume, owner } => {
                next.check_exclusive(&next.name_of(volume)?, &owner)
            }
            HostCommand::CheckReleased { volume, owner } => {
                next.check_released(&next.name_of(volume)?, &owner)
            }
            HostCommand::SetFormatting { volume, owner } => {
                next.set_formatting(&next.name_of(volume)?, owner.as_ref())
            }
            HostCommand::SetProtocol { volume, is_nvme } => {
                next.set_protocol(&next.name_of(volume)?, is_nvme)
            }
            HostCommand::SetNvmePortals { node, portals } => next.set_nvme_portals(node, portals),
            HostCommand::RestoreTarget { owner, target } => next.restore_target(owner, target),
        })
    }

    /// Makes a change in several steps on a copy, and keeps it if every initiator's credentials are still unambiguous.
    pub(super) fn change_checked(
        &mut self,
        change: impl FnOnce(&mut Self) -> Result<(), Rejection>,
    ) -> Result<Outcome, Rejection> {
        let mut next = self.clone();
        change(&mut next)?;
        next.prune_former_chap();
        if next == *self {
            return Ok(Outcome::Unchanged);
        }
        if let Some((initiator, one, other)) = next.chap_conflict() {
            return Err(Category::Conflict.because(message!("group-chap-conflict", initiator, one, other)));
        }
        *self = next;
        Ok(Outcome::Changed)
    }

    /// The keyword of the invariant that the hosts violate, if any.
    pub(super) fn violated_host_invariant(&self) -> Option<&'static str> {
        let mut seen = BTreeSet::new();
        let is_sound =
            self.hosts().flat_map(|(_, initiators)| initiators).all(|initiator| seen.insert(initiator))
                && self.host_records.iter().all(|(owner, record)| {
                    self.check_owner(owner).is_ok()
                        && record.hosts.iter().all(|host| self.host(host).is_some())
                })
                && self.chap_conflict().is_none()
                && self.shared_targets().all(|(owner, target)| self.is_sound_target(owner, target));
        (!is_sound).then_some("hosts")
    }

    /// Checks that `owner` is a host or a group that exists.
    pub(super) fn check_owner(&self, owner: &AllowedInitiator) -> Result<(), Rejection> {
        match owner {
            AllowedInitiator::Host(_) | AllowedInitiator::Group(_) => self.check_entry_exists(owner),
            _ => Err(Category::Invalid.because(message!("lun-needs-host", initiator = owner))),
        }
    }

    /// The record of a host or group, which is created if necessary.
    pub(super) fn host_record_mut(&mut self, owner: AllowedInitiator) -> &mut HostRecord {
        Arc::make_mut(self.host_records.entry(owner).or_default())
    }

    /// Removes a host or group which is on no access list of a volume in use. Returns whether it existed.
    pub(super) fn forget(&mut self, entry: &AllowedInitiator) -> bool {
        self.change_volumes(VolumeKind::Deleted, |record| _ = record.deny(entry));
        self.accepted_single_paths.remove(entry);
        let existed = self.host_records.remove(entry).is_some();
        self.prune_former_chap();
        existed
    }

    fn change_host(
        &mut self,
        name: HostName,
        added: BTreeSet<InitiatorName>,
        removed: &BTreeSet<InitiatorName>,
    ) -> Result<(), Rejection> {
        for initiator in &added {
            if let Some(host) = self.host_of(initiator).filter(|host| **host != name) {
                return Err(Category::Exists.because(message!("initiator-has-host", initiator, host)));
            }
        }
        let initiators = &mut self.host_record_mut(AllowedInitiator::Host(name.clone())).initiators;
        initiators.extend(added);
        initiators.retain(|initiator| !removed.contains(initiator));
        match initiators.len() {
            0 => Err(Category::Invalid.because(message!("host-needs-initiator", host = name))),
            count if count > MAX_HOST_INITIATORS => {
                Err(Rejection::LimitReached { what: "host-initiators", limit: MAX_HOST_INITIATORS })
            }
            _ if self.hosts().count() > MAX_HOSTS => {
                Err(Rejection::LimitReached { what: "hosts", limit: MAX_HOSTS })
            }
            _ => Ok(()),
        }
    }

    fn remove_host(&mut self, host: &HostName) -> Result<(), Rejection> {
        let entry = AllowedInitiator::Host(host.clone());
        if let Some(record) = self.live_volumes().find(|record| record.access.contains(&entry)) {
            return Err(Category::Conflict.because(message!("host-in-use", host, volume = record.name)));
        }
        if let Some(group) = self.groups_of_host(host).next() {
            return Err(Category::Conflict.because(message!("host-in-group", host, group)));
        }
        self.forget(&entry);
        Ok(())
    }

    fn change_members(
        &mut self,
        group: HostGroupName,
        added: &BTreeSet<AllowedInitiator>,
        removed: &BTreeSet<AllowedInitiator>,
    ) -> Result<(), Rejection> {
        added.iter().try_for_each(|member| self.check_entry_exists(member))?;
        let split = |members: &BTreeSet<AllowedInitiator>| {
            let (mut initiators, mut hosts) = (BTreeSet::new(), BTreeSet::new());
            for member in members {
                match member {
                    AllowedInitiator::Named(name) => initiators.insert(name.clone()),
                    AllowedInitiator::Host(name) => hosts.insert(name.clone()),
                    _ => return Err(Category::Invalid.because(message!("group-member-invalid", member))),
                };
            }
            Ok((initiators, hosts))
        };
        let ((added, added_hosts), (removed, removed_hosts)) = (split(added)?, split(removed)?);
        self.change_initiators_of_group(group.clone(), added, &removed)?;
        let hosts = &mut self.host_record_mut(AllowedInitiator::Group(group)).hosts;
        hosts.extend(added_hosts);
        hosts.retain(|host| !removed_hosts.contains(host));
        Ok(())
    }

    fn set_shared_chap(
        &mut self,
        owner: AllowedInitiator,
        chap: Option<InitiatorChap>,
    ) -> Result<(), Rejection> {
        self.check_owner(&owner)?;
        if let Some(chap) = &chap
            && self.is_reflected(&owner, chap)?
        {
            return Err(Category::Invalid.because(message!("chap-secret-reused", initiator = owner)));
        }
        self.host_record_mut(owner).chap = chap;
        Ok(())
    }

    /// An initiator in two groups that both have credentials, and those groups.
    fn chap_conflict(&self) -> Option<(&InitiatorName, &AllowedInitiator, &AllowedInitiator)> {
        let groups = self
            .shared_chap()
            .map(|(owner, _)| owner)
            .filter(|owner| matches!(owner, AllowedInitiator::Group(_)));
        let mut members =
            groups.flat_map(|group| self.members(group).into_iter().map(move |name| (name, group)));
        let mut seen = BTreeMap::new();
        members.find_map(|(initiator, group)| Some((initiator, seen.insert(initiator, group)?, group)))
    }
}

const MAX_HOSTS: usize = 1024;
const MAX_HOST_INITIATORS: usize = 16;
