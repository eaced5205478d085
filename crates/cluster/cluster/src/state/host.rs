//! Hosts with names, their membership in groups, and CHAP credentials that the initiators of a host or group share.
//!
//! Invariants: an initiator belongs to at most one host, and to at most one group that has CHAP credentials. Every host that
//! is named anywhere exists.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use gemel_message::message;
use serde::{Deserialize, Serialize};

use super::access::{AllowedInitiator, InitiatorChap};
use super::former_chap::{FormerChap, FormerChapCommand};
use super::lun::{LunChoice, SharedTarget};
use super::nvme::Nvme;
use super::portals::NodePortal;
use super::rejection::Category;
use super::{Command, ControlState, Outcome, Rejection, is_zero};
use crate::name::{HostGroupName, HostName, InitiatorName, NodeName, VolumeName};

/// The part of the state that describes hosts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Hosts {
    #[serde(skip_serializing_if = "is_zero")]
    pub(super) initiators: BTreeMap<HostName, BTreeSet<InitiatorName>>,
    /// The hosts in each group that has any.
    #[serde(skip_serializing_if = "is_zero")]
    pub(super) groups: BTreeMap<HostGroupName, BTreeSet<HostName>>,
    /// By host or group.
    #[serde(skip_serializing_if = "is_zero")]
    pub(super) chap: BTreeMap<AllowedInitiator, InitiatorChap>,
    /// By host or group.
    #[serde(skip_serializing_if = "is_zero", with = "super::shared_records")]
    pub(super) targets: BTreeMap<AllowedInitiator, Arc<SharedTarget>>,
    #[serde(skip_serializing_if = "is_zero")]
    pub(super) nvme: Nvme,
    #[serde(skip_serializing_if = "is_zero")]
    pub(super) former_chap: BTreeMap<InitiatorName, FormerChap>,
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
        volume: VolumeName,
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
        volume: VolumeName,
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
        volume: VolumeName,
        /// The host or group.
        owner: AllowedInitiator,
    },
    /// Refuses if a host or group may still know a volume by a retired LUN. It belongs in one batch with `Map`.
    CheckReleased {
        volume: VolumeName,
        /// The host or group.
        owner: AllowedInitiator,
    },
    /// Records that a host formats a blank volume, or has finished.
    SetFormatting {
        volume: VolumeName,
        /// The host, which must be the only one that may write. `None` ends the formatting.
        owner: Option<AllowedInitiator>,
    },
    /// Chooses the protocol by which hosts use a volume.
    SetProtocol {
        volume: VolumeName,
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
        self.hosts.initiators.iter()
    }

    pub fn host(&self, name: &HostName) -> Option<&BTreeSet<InitiatorName>> {
        self.hosts.initiators.get(name)
    }

    /// The host that has this initiator.
    pub fn host_of(&self, initiator: &InitiatorName) -> Option<&HostName> {
        self.hosts().find(|(_, initiators)| initiators.contains(initiator)).map(|(name, _)| name)
    }

    pub fn hosts_of_group(&self, group: &HostGroupName) -> impl Iterator<Item = &HostName> + use<'_> {
        self.hosts.groups.get(group).into_iter().flatten()
    }

    pub fn groups_of_host<'a>(&'a self, host: &'a HostName) -> impl Iterator<Item = &'a HostGroupName> {
        self.hosts.groups.iter().filter(|(_, hosts)| hosts.contains(host)).map(|(group, _)| group)
    }

    /// The initiators that an access list entry names. None for `*`.
    pub fn members<'a>(&'a self, entry: &'a AllowedInitiator) -> BTreeSet<&'a InitiatorName> {
        let of_host = |host| self.host(host).into_iter().flatten();
        match entry {
            AllowedInitiator::Everyone => BTreeSet::new(),
            AllowedInitiator::Named(name) => [name].into(),
            AllowedInitiator::Host(host) => of_host(host).collect(),
            AllowedInitiator::Group(group) => {
                let own = self.host_group(group).into_iter().flatten();
                own.chain(self.hosts_of_group(group).flat_map(of_host)).collect()
            }
        }
    }

    /// The hosts and groups that have CHAP credentials.
    pub fn shared_chap(&self) -> impl Iterator<Item = (&AllowedInitiator, &InitiatorChap)> {
        self.hosts.chap.iter()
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

    /// The commands that recreate the hosts, their groups' members and their credentials, once the groups exist.
    pub fn host_commands(&self) -> Vec<Command> {
        let hosts = self.hosts().map(|(name, added)| HostCommand::Change {
            name: name.clone(),
            added: added.clone(),
            removed: BTreeSet::new(),
        });
        let groups = self.hosts.groups.iter().map(|(name, hosts)| HostCommand::ChangeGroup {
            name: name.clone(),
            added: hosts.iter().cloned().map(AllowedInitiator::Host).collect(),
            removed: BTreeSet::new(),
        });
        let chap = self
            .shared_chap()
            .map(|(owner, chap)| HostCommand::SetChap { owner: owner.clone(), chap: Some(chap.clone()) });
        hosts.chain(groups).chain(chap).map(Command::Hosts).collect()
    }

    /// The commands that recreate the shared targets, once the access lists exist.
    pub fn target_commands(&self) -> impl Iterator<Item = Command> {
        self.shared_targets().map(|(owner, target)| {
            Command::Hosts(HostCommand::RestoreTarget {
                owner: owner.clone(),
                target: SharedTarget::clone(target),
            })
        })
    }

    /// Whether both states have the same hosts, groups, CHAP credentials and protocols of volumes.
    pub fn has_same_hosts(&self, other: &Self) -> bool {
        let (own, theirs) = (&self.hosts, &other.hosts);
        own.former_chap == theirs.former_chap
            && (&self.host_groups, &self.chap, &own.initiators, &own.groups, &own.chap, &own.nvme.volumes)
                == (
                    &other.host_groups,
                    &other.chap,
                    &theirs.initiators,
                    &theirs.groups,
                    &theirs.chap,
                    &theirs.nvme.volumes,
                )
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
                let kept = keeps_formatting.then(|| next.formatting.clone());
                next.allow_initiator(&volume, owner.clone(), is_read_only)?;
                next.formatting.extend(kept.into_iter().flatten());
                next.map_lun(&volume, owner, lun, force)?;
                next.check_namespaces(&volume)
            }
            HostCommand::Release { volume, owner } => next.release_lun(&volume, &owner),
            HostCommand::ReleaseRetired { owner, luns } => next.release_retired(&owner, &luns),
            HostCommand::CheckExclusive { volume, owner } => next.check_exclusive(&volume, &owner),
            HostCommand::CheckReleased { volume, owner } => next.check_released(&volume, &owner),
            HostCommand::SetFormatting { volume, owner } => next.set_formatting(&volume, owner.as_ref()),
            HostCommand::SetProtocol { volume, is_nvme } => next.set_protocol(&volume, is_nvme),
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
        let Hosts { initiators, groups, chap, targets, .. } = &self.hosts;
        let mut seen = BTreeSet::new();
        let is_sound = initiators.values().flatten().all(|initiator| seen.insert(initiator))
            && groups.keys().all(|group| self.host_group(group).is_some())
            && groups.values().flatten().all(|host| initiators.contains_key(host))
            && chap.keys().chain(targets.keys()).all(|owner| self.check_owner(owner).is_ok())
            && self.chap_conflict().is_none()
            && targets.iter().all(|(owner, target)| self.is_sound_target(owner, target));
        (!is_sound).then_some("hosts")
    }

    /// Checks that `owner` is a host or a group that exists.
    pub(super) fn check_owner(&self, owner: &AllowedInitiator) -> Result<(), Rejection> {
        match owner {
            AllowedInitiator::Host(_) | AllowedInitiator::Group(_) => self.check_entry_exists(owner),
            _ => Err(Category::Invalid.because(message!("lun-needs-host", initiator = owner))),
        }
    }

    /// Removes everything that refers to a host or group which is on no access list of a volume in use.
    pub(super) fn forget(&mut self, entry: &AllowedInitiator) {
        for deleted in self.volumes.values_mut().filter(|record| record.access.contains(entry)) {
            Arc::make_mut(deleted).deny(entry);
        }
        self.accepted_single_paths.remove(entry);
        self.hosts.chap.remove(entry);
        self.hosts.targets.remove(entry);
        self.prune_former_chap();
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
        let initiators = self.hosts.initiators.entry(name.clone()).or_default();
        initiators.extend(added);
        initiators.retain(|initiator| !removed.contains(initiator));
        match initiators.len() {
            0 => Err(Category::Invalid.because(message!("host-needs-initiator", host = name))),
            count if count > MAX_HOST_INITIATORS => {
                Err(Rejection::LimitReached { what: "host-initiators", limit: MAX_HOST_INITIATORS })
            }
            _ if self.hosts.initiators.len() > MAX_HOSTS => {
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
        self.hosts.initiators.remove(host);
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
        let hosts = self.hosts.groups.entry(group).or_default();
        hosts.extend(added_hosts);
        hosts.retain(|host| !removed_hosts.contains(host));
        self.hosts.groups.retain(|_, hosts| !hosts.is_empty());
        Ok(())
    }

    fn set_shared_chap(
        &mut self,
        owner: AllowedInitiator,
        chap: Option<InitiatorChap>,
    ) -> Result<(), Rejection> {
        self.check_owner(&owner)?;
        let Some(chap) = chap else {
            self.hosts.chap.remove(&owner);
            return Ok(());
        };
        if self.is_reflected(&owner, &chap)? {
            return Err(Category::Invalid.because(message!("chap-secret-reused", initiator = owner)));
        }
        self.hosts.chap.insert(owner, chap);
        Ok(())
    }

    /// An initiator in two groups that both have credentials, and those groups.
    fn chap_conflict(&self) -> Option<(&InitiatorName, &AllowedInitiator, &AllowedInitiator)> {
        let groups = self.hosts.chap.keys().filter(|owner| matches!(owner, AllowedInitiator::Group(_)));
        let mut members =
            groups.flat_map(|group| self.members(group).into_iter().map(move |name| (name, group)));
        let mut seen = BTreeMap::new();
        members.find_map(|(initiator, group)| Some((initiator, seen.insert(initiator, group)?, group)))
    }
}

const MAX_HOSTS: usize = 1024;
const MAX_HOST_INITIATORS: usize = 16;
