//! Host groups: sets of initiators and hosts that appear on access lists under one name.
//!
//! Invariant: every group or host on an access list exists.

use std::collections::BTreeSet;

use super::access::AllowedInitiator;
use super::host::HostRecord;
use super::volume::VolumeRecord;
use super::{Category, ControlState, Outcome, Rejection};
use crate::name::{HostGroupName, InitiatorName, VolumeName};
use gemel_message::message;

impl ControlState {
    pub fn host_groups(&self) -> impl Iterator<Item = (&HostGroupName, &BTreeSet<InitiatorName>)> {
        self.group_records().map(|(name, record)| (name, &record.initiators))
    }

    pub(super) fn group_records(&self) -> impl Iterator<Item = (&HostGroupName, &HostRecord)> {
        self.host_records.iter().filter_map(|(entry, record)| match entry {
            AllowedInitiator::Group(name) => Some((name, &**record)),
            _ => None,
        })
    }

    /// The initiators of a group, without those of its hosts.
    pub fn host_group(&self, name: &HostGroupName) -> Option<&BTreeSet<InitiatorName>> {
        Some(&self.host_records.get(&AllowedInitiator::Group(name.clone()))?.initiators)
    }

    /// Names of the volumes whose access lists include the group.
    pub(crate) fn volumes_of_group(&self, name: &HostGroupName) -> impl Iterator<Item = &VolumeName> {
        let entry = AllowedInitiator::Group(name.clone());
        self.live_volumes().filter(move |record| record.access.contains(&entry)).map(|record| &record.name)
    }

    /// A volume's access list with groups expanded: initiator names, and `*` for all initiators.
    pub fn let_in(&self, record: &VolumeRecord) -> BTreeSet<String> {
        record.access.iter().flat_map(|entry| self.expand(entry)).collect()
    }

    /// The initiator names that an entry stands for, or `*`.
    pub(super) fn expand(&self, entry: &AllowedInitiator) -> Vec<String> {
        match entry {
            AllowedInitiator::Everyone => vec![entry.to_string()],
            _ => self.members(entry).into_iter().map(ToString::to_string).collect(),
        }
    }

    /// Leaves the state changed if it fails, so it belongs in [`Self::change_checked`].
    pub(super) fn change_initiators_of_group(
        &mut self,
        name: HostGroupName,
        added: BTreeSet<InitiatorName>,
        removed: &BTreeSet<InitiatorName>,
    ) -> Result<(), Rejection> {
        let initiators = &mut self.host_record_mut(AllowedInitiator::Group(name)).initiators;
        initiators.extend(added);
        initiators.retain(|initiator| !removed.contains(initiator));
        let is_too_large = initiators.len() > MAX_INITIATORS;
        if self.host_groups().count() > MAX_GROUPS {
            return Err(Rejection::LimitReached { what: "host-groups", limit: MAX_GROUPS });
        }
        if is_too_large {
            return Err(Rejection::LimitReached { what: "group-initiators", limit: MAX_INITIATORS });
        }
        Ok(())
    }

    pub(super) fn remove_host_group(&mut self, name: &HostGroupName) -> Result<Outcome, Rejection> {
        if let Some(volume) = self.volumes_of_group(name).next() {
            return Err(Category::Conflict.because(message!("host-group-in-use", group = name, volume)));
        }
        Ok(Outcome::of(self.forget(&AllowedInitiator::Group(name.clone()))))
    }

    /// Whether an access list names a group or a host that does not exist.
    pub(super) fn lacks_host_group(&self) -> bool {
        self.volumes().flat_map(|record| &record.access).any(|entry| self.check_entry_exists(entry).is_err())
    }
}

const MAX_GROUPS: usize = 256;
const MAX_INITIATORS: usize = 1024;
