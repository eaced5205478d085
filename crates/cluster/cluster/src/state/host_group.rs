//! Host groups: sets of initiators and hosts that appear on access lists under one name.
//!
//! Invariant: every group or host on an access list exists.

use std::collections::BTreeSet;

use super::access::AllowedInitiator;
use super::volume::VolumeRecord;
use super::{Category, ControlState, Outcome, Rejection};
use crate::name::{HostGroupName, InitiatorName, VolumeName};
use gemel_message::message;

impl ControlState {
    pub fn host_groups(&self) -> impl Iterator<Item = (&HostGroupName, &BTreeSet<InitiatorName>)> {
        self.host_groups.iter()
    }

    /// The initiators of a group, without those of its hosts.
    pub fn host_group(&self, name: &HostGroupName) -> Option<&BTreeSet<InitiatorName>> {
        self.host_groups.get(name)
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

    pub(super) fn change_initiators_of_group(
        &mut self,
        name: HostGroupName,
        added: BTreeSet<InitiatorName>,
        removed: &BTreeSet<InitiatorName>,
    ) -> Result<(), Rejection> {
        let before = self.host_groups.get(&name);
        if before.is_none() && self.host_groups.len() >= MAX_GROUPS {
            return Err(Rejection::LimitReached { what: "host-groups", limit: MAX_GROUPS });
        }
        let mut initiators: BTreeSet<_> = before.into_iter().flatten().cloned().chain(added).collect();
        initiators.retain(|initiator| !removed.contains(initiator));
        if initiators.len() > MAX_INITIATORS {
            let what = "group-initiators";
            return Err(Rejection::LimitReached { what, limit: MAX_INITIATORS });
        }
        self.host_groups.insert(name, initiators);
        Ok(())
    }

    pub(super) fn remove_host_group(&mut self, name: &HostGroupName) -> Result<Outcome, Rejection> {
        if let Some(volume) = self.volumes_of_group(name).next() {
            return Err(Category::Conflict.because(message!("host-group-in-use", group = name, volume)));
        }
        self.forget(&AllowedInitiator::Group(name.clone()));
        self.hosts.groups.remove(name);
        Ok(if self.host_groups.remove(name).is_some() { Outcome::Changed } else { Outcome::Unchanged })
    }

    /// Whether an access list names a group or a host that does not exist.
    pub(super) fn lacks_host_group(&self) -> bool {
        self.volumes().flat_map(|record| &record.access).any(|entry| self.check_entry_exists(entry).is_err())
    }
}

const MAX_GROUPS: usize = 256;
const MAX_INITIATORS: usize = 1024;
