//! Which node serves a volume, and which hosts reach it. docs/internals/protocol.md has the rules that this follows.

use std::collections::BTreeMap;

use gemel_base::units::VolumeId;
use gemel_cluster::name::NodeName;
use gemel_cluster::state::Act;
use gemel_cluster::state::volume::{Redundancy, VolumeRecord};
use gemel_node::floating;
use gemel_node::volume_access::{VolumeAccess, volume_access};

use crate::facts::{Facts, Session, Target};

impl Facts {
    /// Whether a node could serve all of a volume's data.
    pub fn can_serve(&self, node: &NodeName, record: &VolumeRecord) -> bool {
        self.has_current_copy(node, record) && !self.lacks_source(node, record)
    }

    /// The node that is the volume's primary once failovers, drains and failbacks have ended.
    pub(crate) fn primary<'a>(&'a self, record: &'a VolumeRecord) -> Option<&'a NodeName> {
        let is_able = |node: &&NodeName| {
            self.has_current_copy(node, record)
                && (self.has_majority(node) || record.in_sync.iter().eq([*node]))
        };
        let is_in_service = |node: &&NodeName| {
            self.state.nodes().any(|(name, member)| name == *node && !member.is_in_maintenance)
        };
        let moved = self.moved.as_ref().filter(|(id, _)| *id == record.id).map(|(_, node)| node);
        let home = record
            .home
            .as_ref()
            .filter(|_| !record.is_being_imported() && self.state.allows(record, Act::ReadAll));
        let planned = moved.or(home).filter(|_| self.is_linked);
        let candidates =
            || planned.into_iter().chain([&record.primary]).chain(&record.in_sync).filter(is_able);
        candidates().find(is_in_service).or_else(|| candidates().next()).filter(|_| record.recovery.is_none())
    }

    /// The same, if it can read all of the volume, by itself or through the other node.
    pub(crate) fn server<'a>(&'a self, record: &'a VolumeRecord) -> Option<&'a NodeName> {
        let is_relayed =
            || self.is_mirrored(record) && self.nodes.keys().any(|node| !self.lacks_source(node, record));
        self.primary(record).filter(|node| !self.lacks_source(node, record) || is_relayed())
    }

    /// Whether both nodes have the volume's writes, or are going to.
    pub(crate) fn is_mirrored(&self, record: &VolumeRecord) -> bool {
        let working = self.nodes.keys().filter(|node| self.is_working(node));
        record.redundancy == Redundancy::Mirrored && self.is_linked && working.count() == 2
    }

    /// Whether either node could take over from the other.
    pub(crate) fn can_fail_over(&self) -> bool {
        self.witness.is_some() && self.nodes.len() == 2
    }

    /// Each initiator with each volume that it can use through one of its sessions, and whether it may write.
    pub(crate) fn paths(&self) -> BTreeMap<(&str, VolumeId), bool> {
        let mut by_target = BTreeMap::<&Target, Vec<&Session>>::new();
        self.sessions.iter().for_each(|session| by_target.entry(&session.target).or_default().push(session));
        let holder = floating::holder(&self.state, |record| self.primary(record).unwrap_or(&record.primary));
        let mut paths = BTreeMap::new();
        for (target, sessions) in by_target {
            for record in self.volumes_behind(target) {
                let Some(server) = self.server(record) else { continue };
                let VolumeAccess { allowed, write_access, .. } = volume_access(&self.state, record);
                let may_write = |name: &str| {
                    write_access
                        .as_ref()
                        .and_then(|rules| rules.get(name).or(rules.get("*")))
                        .is_none_or(|may| *may)
                };
                let forwards = record.redundancy == Redundancy::Mirrored && self.is_linked;
                let is_usable = |session: &&&Session| {
                    let node = match self.nodes.contains_key(&session.node) {
                        // A local volume stays behind when the address moves.
                        _ if session.is_floating && record.redundancy == Redundancy::Local => holder,
                        true => Some(&session.node),
                        false => self.nodes.keys().find(|_| session.is_floating),
                    };
                    node.is_some_and(|node| node == server || forwards)
                        && allowed.iter().any(|name| name == "*" || *name == session.initiator)
                };
                let initiators = sessions.iter().filter(is_usable).map(|session| session.initiator.as_str());
                paths.extend(initiators.map(|name| ((name, record.id), may_write(name))));
            }
        }
        paths
    }

    fn volumes_behind(&self, target: &Target) -> Vec<&VolumeRecord> {
        let state = &self.state;
        let (ids, is_nvme) = match target {
            Target::Volume(id) => (vec![*id], false),
            Target::Shared(name) => {
                let found = state.shared_targets().find_map(|(owner, target)| {
                    let is_nvme = state.subsystem_name(owner).as_ref() == Some(name);
                    let is_it = is_nvme || state.shared_target_name(owner).as_ref() == Some(name);
                    is_it.then(|| (target.luns().map(|(_, id)| id).collect(), is_nvme))
                });
                found.unwrap_or_default()
            }
        };
        ids.into_iter()
            .filter(|id| state.is_nvme(*id) == is_nvme)
            .filter_map(|id| state.volume_by_id(id))
            .collect()
    }

    fn is_working(&self, node: &NodeName) -> bool {
        self.nodes.contains_key(node) && self.pool(node).is_none_or(|pool| !pool.is_offline)
    }

    fn has_current_copy(&self, node: &NodeName, record: &VolumeRecord) -> bool {
        self.is_working(node) && record.in_sync.contains(node)
    }

    fn has_majority(&self, node: &NodeName) -> bool {
        let votes = |node: &NodeName| self.nodes.get(node).is_some_and(|facts| !facts.has_left_quorum);
        let has_second_vote = self.witness.is_some()
            && self.nodes.get(node).is_some_and(|facts| !facts.lacks_witness)
            || self.is_linked && self.nodes.keys().any(|other| other != node && votes(other));
        votes(node) && (has_second_vote || self.has_handed_over)
    }

    /// A clone reads through its origin.
    fn lacks_source(&self, node: &NodeName, record: &VolumeRecord) -> bool {
        let Some(lacking) =
            self.nodes.get(node).map(|facts| &facts.without_source).filter(|lacking| !lacking.is_empty())
        else {
            return false;
        };
        let mut lineage = std::iter::successors(Some(record), |volume| {
            self.state.volume_by_id(volume.origin.as_ref()?.volume)
        });
        lineage.any(|volume| lacking.contains(&volume.id))
    }
}
