//! What a named host needs to connect its own disks.

use super::Hosts;
use super::portals::{own_portals, usable_portals};
use crate::control::Refusal;
use crate::control::core::{clamp, has_copy};
use gemel_cluster::state::ControlState;
use gemel_cluster::state::access::AllowedInitiator;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_node::own_addresses::expand_portals;
use gemel_plan::hosts::names::{host_name, no_such_host};
use gemel_plan::volumes::identity;
use gemel_rpc::management as messages;

impl Hosts {
    /// A host's target, LUNs and portals.
    pub async fn luns(&self, name: &str) -> Result<messages::HostLuns, Refusal> {
        let (host, state) = (host_name(name)?, self.core.state());
        state.host(&host).ok_or_else(|| no_such_host(&host))?;
        let owner = AllowedInitiator::Host(host);
        let (shared, target, is_nvme) =
            (state.shared_target(&owner), state.shared_name(&owner), state.has_only_nvme(&owner));
        let luns = shared.into_iter().flat_map(|shared| shared.luns()).filter_map(|(lun, id)| {
            let record = state
                .volume_by_id(id)
                .filter(|record| !record.is_deleted() && state.is_nvme(id) == is_nvme)?;
            let read_only =
                record.read_only.contains(&owner) || state.is_replica(id) || state.is_outdated(id);
            Some(messages::Lun { lun: lun.into(), read_only, ..self.lun(&state, record) })
        });
        let retired =
            shared.into_iter().flat_map(|shared| shared.retired()).map(|(lun, id)| messages::RetiredLun {
                lun: lun.into(),
                wwid: state.volume_by_id(id).map(|record| identity(&state, record).wwid).unwrap_or_default(),
            });
        let sessions =
            self.known_hosts.lock().paths().filter(|path| Some(&path.target) == target.as_ref()).count();
        Ok(messages::HostLuns {
            target: target.unwrap_or_default(),
            luns: Vec::from_iter(luns),
            retired: retired.collect(),
            sessions: clamp(sessions as u64),
            portals: self.portals(&state, is_nvme).await?,
        })
    }

    fn lun(&self, state: &ControlState, record: &VolumeRecord) -> messages::Lun {
        // A node that cannot reach the primary cannot forward commands.
        let is_linked = state.nodes().all(|(name, _)| self.core.is_reachable(name));
        let (nodes, missing_nodes): (Vec<_>, Vec<_>) = state
            .nodes()
            .filter(|(name, _)| has_copy(record, name))
            .partition(|(name, node)| **name == record.primary || (is_linked && !node.is_in_maintenance));
        let exported = record.origin.as_ref().filter(|_| record.is_snapshot_export).and_then(|origin| {
            Some(format!("{}@{}", state.volume_by_id(origin.volume)?.name, origin.snapshot_name))
        });
        messages::Lun {
            volume: exported.unwrap_or_else(|| record.name.to_string()),
            wwid: identity(state, record).wwid,
            size_bytes: record.size_bytes,
            nodes: nodes.iter().map(|(name, _)| name.to_string()).collect(),
            missing_nodes: missing_nodes.iter().map(|(name, _)| name.to_string()).collect(),
            ..Default::default()
        }
    }

    async fn portals(&self, state: &ControlState, is_nvme: bool) -> Result<Vec<messages::Portal>, Refusal> {
        let mut portals = Vec::new();
        for (name, _) in state.nodes() {
            let own = own_portals(state, name.as_str(), is_nvme);
            let portal = |address: String, prefix: Option<u8>, preferred| messages::Portal {
                node: name.to_string(),
                address,
                prefix: prefix.map(u32::from),
                preferred,
            };
            if own.is_none() && *name == self.core.node {
                // A single node publishes none.
                let report = self.data_plane.report_in_time().await?;
                let own = expand_portals(if is_nvme { &report.nvme_portals } else { &report.portals });
                portals.extend(
                    own.into_iter().map(|(address, prefix)| portal(address.to_string(), prefix, true)),
                );
            }
            let (preferred, own) =
                (usable_portals(state, (name.as_str(), is_nvme), &[], &[]), own.into_iter().flatten());
            portals.extend(own.map(|published| {
                portal(published.address.clone(), published.prefix, preferred.contains(&published.address))
            }));
        }
        Ok(portals)
    }
}
