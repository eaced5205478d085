//! Which volumes hosts use over NVMe/TCP, and the nodes' portals for it.
//!
//! A host or group has a subsystem beside its iSCSI target. Each of its LUNs is in one of the two, by the volume's protocol.
//!
//! Invariant: the LUNs of an NVMe volume are below [`NAMESPACES`].

use std::collections::BTreeMap;

use gemel_message::message;

use super::access::AllowedInitiator;
use super::portals::{self, MAX_PORTALS, NodePortal};
use super::rejection::Category;
use super::{ControlState, Rejection};
use crate::name::{InitiatorName, NodeName, VolumeName};
use gemel_base::nqn;
use gemel_base::units::VolumeId;

/// The namespaces of a subsystem.
pub const NAMESPACES: u16 = 4096;

impl ControlState {
    /// The volumes that an NVMe host has in several subsystems, each with that host and the owners of two of them.
    pub fn duplicate_namespaces(&self) -> BTreeMap<(VolumeId, &InitiatorName), [&AllowedInitiator; 2]> {
        let mut subsystems: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (owner, target) in self.shared_targets() {
            for host in self.members(owner).into_iter().filter(|name| nqn::is_nqn(name.as_str())) {
                subsystems.entry(host).or_default().push((owner, target));
            }
        }
        let is_shown = |id: &VolumeId| {
            self.volume_by_id(*id).is_some_and(|record| record.is_nvme && !record.is_deleted())
        };
        let mut duplicates = BTreeMap::new();
        for (host, own) in subsystems.into_iter().filter(|(_, targets)| targets.len() > 1) {
            let mut seen = BTreeMap::new();
            for (owner, target) in own {
                for id in target.luns().map(|(_, id)| id).filter(is_shown) {
                    duplicates.extend(seen.insert(id, owner).map(|other| ((id, host), [other, owner])));
                }
            }
        }
        duplicates
    }

    /// Whether hosts use a volume over NVMe/TCP, and not over iSCSI.
    pub fn is_nvme(&self, volume: VolumeId) -> bool {
        self.volume_by_id(volume).is_some_and(|record| record.is_nvme)
    }

    /// The name of the subsystem of a host or group.
    pub fn subsystem_name(&self, owner: &AllowedInitiator) -> Option<String> {
        self.shared_target_name(owner).as_deref().map(nqn::of_target)
    }

    /// Whether an entry stands for NVMe hosts, and for no others.
    pub fn has_only_nvme(&self, entry: &AllowedInitiator) -> bool {
        let members = self.members(entry);
        !members.is_empty() && members.iter().all(|name| nqn::is_nqn(name.as_str()))
    }

    /// The name of the shared target of a host or group, or of its subsystem if it can use only that.
    pub fn shared_name(&self, owner: &AllowedInitiator) -> Option<String> {
        if self.has_only_nvme(owner) { self.subsystem_name(owner) } else { self.shared_target_name(owner) }
    }

    /// The name of the subsystem or the shared target through which a host or group reaches a volume.
    pub fn shared_name_for(&self, owner: &AllowedInitiator, volume: VolumeId) -> Option<String> {
        if self.is_nvme(volume) { self.subsystem_name(owner) } else { self.shared_target_name(owner) }
    }

    /// The portals that a node has published.
    pub fn nvme_portals(&self, node: &NodeName) -> &[NodePortal] {
        self.nodes.get(node).map_or(&[], |node| &node.nvme_portals)
    }
}

impl ControlState {
    pub(super) fn set_protocol(&mut self, volume: &VolumeName, is_nvme: bool) -> Result<(), Rejection> {
        self.volume_mut(volume)?.is_nvme = is_nvme;
        self.check_namespaces(volume)
    }

    /// Checks that each LUN of a volume can be a namespace, if it has to.
    pub(super) fn check_namespaces(&self, volume: &VolumeName) -> Result<(), Rejection> {
        let Some(record) = self.volume(volume).filter(|record| record.is_nvme) else {
            return Ok(());
        };
        let mut luns =
            self.shared_targets().filter_map(|(owner, target)| Some((owner, target.lun_of(record.id)?)));
        match luns.find(|(_, lun)| *lun >= NAMESPACES) {
            Some((owner, lun)) => Err(Category::Conflict.because(message!(
                "lun-beyond-namespaces",
                volume,
                owner,
                lun,
                max = NAMESPACES - 1
            ))),
            None => Ok(()),
        }
    }

    pub(super) fn set_nvme_portals(&mut self, node: NodeName, own: Vec<NodePortal>) -> Result<(), Rejection> {
        portals::are_valid(&own).then_some(()).ok_or(Rejection::BadPortals { limit: MAX_PORTALS })?;
        self.nodes.get_mut(&node).ok_or(Rejection::NoSuchNode(node))?.nvme_portals = own;
        Ok(())
    }
}
