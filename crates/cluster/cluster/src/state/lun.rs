//! Shared targets: a host or group has one target, with its volumes as LUNs.
//!
//! A host addresses a disk by target name and LUN, and keeps doing so after the volume has gone. So a number that was in
//! use is *retired*: only the same volume gets it again, until someone confirms that the hosts have removed the disk. For
//! the same reason, a target name has a part that a later host or cluster of the same name does not repeat.
//!
//! Invariants: a volume has at most one LUN in a target, and the target's owner is on its access list.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use gemel_message::message;
use serde::{Deserialize, Serialize};

use super::access::AllowedInitiator;
use super::rejection::Category;
use super::{ControlState, Rejection, is_zero};
use crate::name::{TARGET_NAME_PREFIX, VolumeName};
use gemel_base::checksum::Crc32;
use gemel_base::units::VolumeId;

/// The highest LUN of flat space addressing (SAM-5 section 4.7.7).
pub const MAX_LUN: u16 = 16383;

/// The target of a host or group. It exists from the first LUN until its owner is removed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SharedTarget {
    /// The end of its name.
    tag: u32,
    /// The volumes by LUN, including deleted ones that are still kept.
    luns: BTreeMap<u16, VolumeId>,
    /// The volumes that hosts may still know by these numbers.
    #[serde(default, skip_serializing_if = "is_zero")]
    retired: BTreeMap<u16, VolumeId>,
}

/// The LUN that a volume is to have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LunChoice {
    /// The one that it has or had, else the lowest that is free.
    Auto,
    Number(u16),
    /// None: only the volume's own target leads to it.
    None,
}

impl SharedTarget {
    /// The volumes by LUN, ascending, including deleted ones that are still kept.
    pub fn luns(&self) -> impl Iterator<Item = (u16, VolumeId)> {
        self.luns.iter().map(|(lun, volume)| (*lun, *volume))
    }

    /// The LUN of a volume.
    pub fn lun_of(&self, volume: VolumeId) -> Option<u16> {
        self.luns().find(|(_, mapped)| *mapped == volume).map(|(lun, _)| lun)
    }

    /// The retired numbers, ascending, each with the volume that had it.
    pub fn retired(&self) -> impl Iterator<Item = (u16, VolumeId)> {
        self.retired.iter().map(|(lun, volume)| (*lun, *volume))
    }

    fn choose(&self, volume: VolumeId, force: bool) -> Option<u16> {
        let former = self.retired.iter().find(|(_, mapped)| **mapped == volume).map(|(lun, _)| *lun);
        let unused = || (0..=MAX_LUN).filter(|lun| !self.luns.contains_key(lun));
        let is_free = |lun: &u16| !self.retired.contains_key(lun);
        former.or_else(|| unused().find(is_free)).or_else(|| unused().next().filter(|_| force))
    }
}

impl ControlState {
    /// The shared targets, by owner. An unchanged one is the same `Arc` in later states.
    pub fn shared_targets(&self) -> impl Iterator<Item = (&AllowedInitiator, &Arc<SharedTarget>)> {
        self.host_records.iter().filter_map(|(owner, record)| Some((owner, record.target.as_ref()?)))
    }

    /// The target of a host or group.
    pub fn shared_target(&self, owner: &AllowedInitiator) -> Option<&SharedTarget> {
        self.host_records.get(owner)?.target.as_deref()
    }

    /// The iSCSI name of that target.
    pub fn shared_target_name(&self, owner: &AllowedInitiator) -> Option<String> {
        let (cluster, target) = (self.cluster.as_ref()?, self.shared_target(owner)?);
        Some(format!("{TARGET_NAME_PREFIX}{}:{owner}.{:08x}", cluster.name, target.tag))
    }

    /// Gives every shared target a new name. After a restore, hosts may know its numbers as other volumes than the backup
    /// does, and must not reach them through the disks that they have.
    #[must_use]
    pub fn with_renamed_targets(mut self, random: u32) -> Self {
        let targets =
            self.host_records.values_mut().filter_map(|record| Arc::make_mut(record).target.as_mut());
        for target in targets.map(Arc::make_mut) {
            target.tag ^= random.max(1);
            target.retired.clear();
        }
        self
    }
}

impl ControlState {
    /// Sets the LUN of a volume that has `owner` on its access list.
    pub(super) fn map_lun(
        &mut self,
        volume: &VolumeName,
        owner: AllowedInitiator,
        choice: LunChoice,
        force: bool,
    ) -> Result<(), Rejection> {
        let id = self.volume_mut(volume)?.id;
        if choice == LunChoice::None {
            self.retire_luns(id, Some(&owner));
            return Ok(());
        }
        self.check_owner(&owner)?;
        let mut target = self.shared_target(&owner).cloned().unwrap_or_else(|| self.new_target());
        let conflict = |reason| Err(Category::Conflict.because(reason));
        let lun = match (target.lun_of(id), choice) {
            (Some(lun), LunChoice::Number(wanted)) if lun != wanted => {
                return conflict(message!("lun-already-assigned", volume, owner, lun));
            }
            (Some(_), _) => return Ok(()),
            (None, LunChoice::Number(lun)) if lun > MAX_LUN => {
                return Err(Category::Invalid.because(message!("lun-invalid", lun, max = MAX_LUN)));
            }
            (None, LunChoice::Number(lun)) => lun,
            (None, _) => match target.choose(id, force) {
                Some(lun) => lun,
                None => return conflict(message!("luns-exhausted", owner)),
            },
        };
        if let Some(other) = target.luns.get(&lun).and_then(|other| self.volume_by_id(*other)) {
            return Err(Category::Exists.because(message!("lun-in-use", owner, lun, volume = other.name)));
        }
        if !force && target.retired.get(&lun).is_some_and(|former| *former != id) {
            return conflict(message!("lun-retired", owner, lun));
        }
        target.retired.remove(&lun);
        target.luns.insert(lun, id);
        self.host_record_mut(owner).target = Some(Arc::new(target));
        Ok(())
    }

    pub(super) fn release_lun(
        &mut self,
        volume: &VolumeName,
        owner: &AllowedInitiator,
    ) -> Result<(), Rejection> {
        let id = self.volume_mut(volume)?.id;
        self.deny_initiator(volume, owner)?;
        if let Some(target) = self.shared_target_mut(owner) {
            target.retired.retain(|_, former| *former != id);
        }
        Ok(())
    }

    pub(super) fn release_retired(
        &mut self,
        owner: &AllowedInitiator,
        luns: &BTreeSet<u16>,
    ) -> Result<(), Rejection> {
        self.check_owner(owner)?;
        if let Some(target) = self.shared_target_mut(owner) {
            target.retired.retain(|lun, _| !luns.contains(lun));
        }
        Ok(())
    }

    pub(super) fn check_exclusive(
        &self,
        volume: &VolumeName,
        owner: &AllowedInitiator,
    ) -> Result<(), Rejection> {
        let record = self.volume(volume).ok_or_else(|| Rejection::NoSuchVolume(volume.clone()))?;
        match record.access.difference(&record.read_only).find(|other| *other != owner) {
            Some(writer) => Err(Category::Conflict.because(message!("volume-has-writer", volume, writer))),
            None => Ok(()),
        }
    }

    pub(super) fn check_released(
        &self,
        volume: &VolumeName,
        owner: &AllowedInitiator,
    ) -> Result<(), Rejection> {
        let id = self.volume(volume).ok_or_else(|| Rejection::NoSuchVolume(volume.clone()))?.id;
        let mut retired = self.shared_target(owner).into_iter().flat_map(|target| &target.retired);
        match retired.find(|(_, former)| **former == id) {
            Some((lun, _)) => {
                Err(Category::Conflict.because(message!("lun-not-released", owner, volume, lun)))
            }
            None => Ok(()),
        }
    }

    /// Retires a volume's LUN in the target of `owner`, or in all targets.
    pub(super) fn retire_luns(&mut self, volume: VolumeId, owner: Option<&AllowedInitiator>) {
        let targets = self.shared_targets().filter(|(other, _)| owner.is_none_or(|owner| owner == *other));
        for (lun, owner) in Vec::from_iter(
            targets.filter_map(|(owner, target)| Some((target.lun_of(volume)?, owner.clone()))),
        ) {
            if let Some(target) = self.shared_target_mut(&owner) {
                target.retired.extend(target.luns.remove_entry(&lun));
            }
        }
    }

    fn shared_target_mut(&mut self, owner: &AllowedInitiator) -> Option<&mut SharedTarget> {
        Arc::make_mut(self.host_records.get_mut(owner)?).target.as_mut().map(Arc::make_mut)
    }

    pub(super) fn restore_target(
        &mut self,
        owner: AllowedInitiator,
        target: SharedTarget,
    ) -> Result<(), Rejection> {
        self.check_owner(&owner)?;
        if !self.is_sound_target(&owner, &target) {
            return Err(Category::Invalid.because(message!("target-inconsistent", owner)));
        }
        self.host_record_mut(owner).target = Some(Arc::new(target));
        Ok(())
    }

    pub(super) fn is_sound_target(&self, owner: &AllowedInitiator, target: &SharedTarget) -> bool {
        let mut seen = BTreeSet::new();
        target.luns().all(|(lun, id)| {
            let is_allowed = self.volume_by_id(id).is_some_and(|record| record.access.contains(owner));
            lun <= MAX_LUN && is_allowed && seen.insert(id) && !target.retired.contains_key(&lun)
        })
    }

    /// The tag follows from the cluster and the entry that creates the target. A restored cluster repeats entry numbers, but
    /// not its members' keys.
    fn new_target(&self) -> SharedTarget {
        let keys = self.nodes.values().map(|node| &node.description.key);
        let seed = serde_json::to_vec(&(&self.cluster, self.applied_index, Vec::from_iter(keys)));
        SharedTarget { tag: Crc32::of(&seed.unwrap_or_default()).0, ..SharedTarget::default() }
    }
}
