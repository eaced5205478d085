//! Nodes and the witness in the control state: their addresses, keys and rooms.

use std::collections::BTreeSet;

use super::Act;
use gemel_message::{Message, ToMessage, message};
use serde::{Deserialize, Serialize};

use super::portals::NodePortal;
use super::{Category, ClusterUuid, ControlState, Outcome, Rejection};
use crate::name::{NodeName, RoomName};
use gemel_base::units::VolumeId;

/// A node that holds data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// Portal group of its iSCSI portals.
    pub portal_group_tag: u16,
    /// Its addresses and key; empty until set.
    #[serde(default)]
    pub description: Description,
    /// Whether it is in maintenance mode, in which it hands its volumes to its peer.
    #[serde(default)]
    pub is_in_maintenance: bool,
    /// Its iSCSI portals; empty until reported.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub portals: Vec<NodePortal>,
    /// Its NVMe/TCP portals.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub nvme_portals: Vec<NodePortal>,
    /// The identity of its pool, once reported.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pool: Option<ClusterUuid>,
}

/// The addresses and key of a node or the witness.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Description {
    /// Addresses (host and port) for the other members, preferred first; two if there are two links.
    pub addresses: Vec<String>,
    /// Unused and always empty. See [`ControlState::room`].
    pub room: String,
    /// The key of its certificate; empty until first seen. No other key is accepted for this member.
    #[serde(alias = "certificate_sha256")]
    pub key: KeyFingerprint,
}

/// SHA-256 of the public key in a member's certificate (its SubjectPublicKeyInfo, RFC 5280). It does not change when
/// the certificate is reissued for the same key.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct KeyFingerprint(#[serde(with = "super::hexadecimal")] pub Vec<u8>);

impl KeyFingerprint {
    pub fn is_known(&self) -> bool {
        !self.0.is_empty()
    }

    fn is_valid(&self) -> bool {
        [0, 32].contains(&self.0.len())
    }
}

/// Why a machine with a valid certificate is not accepted as a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum KeyRefused {
    /// The machine was replaced or removed.
    Void,
    /// The cluster has another key for this member.
    Other,
}

impl ToMessage for KeyRefused {
    fn to_message(&self) -> Message {
        match self {
            Self::Void => message!("member-certificate-revoked"),
            Self::Other => message!("member-certificate-mismatch"),
        }
    }
}

impl Description {
    fn check(&self) -> Result<(), Rejection> {
        let fits = |text: &String| text.len() <= MAX_TEXT_BYTES && !text.chars().any(char::is_control);
        let is_valid = self.addresses.len() <= MAX_ADDRESSES
            && self.addresses.iter().all(|address| fits(address) && !address.is_empty())
            && fits(&self.room)
            && self.key.is_valid();
        if is_valid { Ok(()) } else { Err(Rejection::BadDescription) }
    }

    pub(super) fn violated_invariant(&self) -> Option<&'static str> {
        self.check().err().map(|_| "node-description")
    }
}

impl ControlState {
    /// The nodes that hold data.
    pub fn nodes(&self) -> impl Iterator<Item = (&NodeName, &Node)> {
        self.nodes.iter()
    }

    /// The witness, once there is one.
    pub fn witness(&self) -> Option<&Description> {
        self.witness.as_ref()
    }

    pub(super) fn add_node(&mut self, name: NodeName) -> Result<Outcome, Rejection> {
        if self.nodes.contains_key(&name) {
            return Ok(Outcome::Unchanged);
        }
        let used: BTreeSet<u16> = self.nodes.values().map(|node| node.portal_group_tag).collect();
        // Use the lowest free tag, so that a replacement node gets the tag of its predecessor.
        let free = (1..=MAX_NODES as u16).find(|tag| !used.contains(tag));
        let Some(portal_group_tag) = free else {
            return Err(Rejection::LimitReached { what: "nodes", limit: MAX_NODES });
        };
        self.nodes.insert(name, Node { portal_group_tag, ..Node::default() });
        Ok(Outcome::Changed)
    }

    pub(super) fn describe_node(
        &mut self,
        name: NodeName,
        description: Description,
    ) -> Result<Outcome, Rejection> {
        description.check()?;
        let node = self.nodes.get_mut(&name).ok_or(Rejection::NoSuchNode(name))?;
        Ok(Outcome::of_setting(&mut node.description, description))
    }

    pub(super) fn set_maintenance(&mut self, name: NodeName, is_on: bool) -> Result<Outcome, Rejection> {
        let node = self.nodes.get_mut(&name).ok_or(Rejection::NoSuchNode(name))?;
        Ok(Outcome::of_setting(&mut node.is_in_maintenance, is_on))
    }

    /// The room of a node or the witness, if set.
    pub fn room(&self, member: &NodeName) -> Option<&RoomName> {
        self.rooms.get(member)
    }

    pub(super) fn set_room(
        &mut self,
        member: NodeName,
        room: Option<RoomName>,
    ) -> Result<Outcome, Rejection> {
        if self.rooms.get(&member) == room.as_ref() {
            return Ok(Outcome::Unchanged);
        }
        match room {
            None => drop(self.rooms.remove(&member)),
            Some(_) if self.rooms.len() >= MAX_ROOMS && !self.rooms.contains_key(&member) => {
                return Err(Rejection::LimitReached { what: "rooms", limit: MAX_ROOMS });
            }
            Some(room) => drop(self.rooms.insert(member, room)),
        }
        Ok(Outcome::Changed)
    }

    pub(super) fn set_witness(&mut self, description: Description) -> Result<Outcome, Rejection> {
        description.check()?;
        Ok(Outcome::of_setting(&mut self.witness, Some(description)))
    }

    /// Whether the machine with this key may act as this node, or as the witness.
    ///
    /// # Errors
    /// [`KeyRefused`].
    pub fn check_key(&self, node: Option<&NodeName>, key: &KeyFingerprint) -> Result<(), KeyRefused> {
        if self.void_keys.contains(key) {
            return Err(KeyRefused::Void);
        }
        match self.key_of(node) {
            Some(known) if known.is_known() && known != key => Err(KeyRefused::Other),
            _ => Ok(()),
        }
    }

    /// The key of a node, or of the witness. It is empty while unknown, and `None` if there is no such member.
    pub fn key_of(&self, node: Option<&NodeName>) -> Option<&KeyFingerprint> {
        let description = match node {
            Some(name) => self.nodes.get(name).map(|node| &node.description),
            None => self.witness.as_ref(),
        };
        description.map(|description| &description.key)
    }

    pub(super) fn set_key(
        &mut self,
        node: Option<NodeName>,
        key: KeyFingerprint,
        is_first: bool,
    ) -> Result<Outcome, Rejection> {
        if !is_first {
            self.check_not_rotating()?;
        }
        if !key.is_known() || !key.is_valid() {
            return Err(Rejection::BadDescription);
        }
        if self.void_keys.contains(&key) {
            return Err(Category::Conflict.because(message!("member-key-revoked")));
        }
        let description = match node {
            Some(name) => match self.nodes.get_mut(&name) {
                Some(node) => &mut node.description,
                None => return Err(Rejection::NoSuchNode(name)),
            },
            None => match &mut self.witness {
                Some(witness) => witness,
                None => return Ok(Outcome::Unchanged),
            },
        };
        if description.key == key || (is_first && description.key.is_known()) {
            return Ok(Outcome::Unchanged);
        }
        let before = std::mem::replace(&mut description.key, key);
        self.revoke_key(before);
        Ok(Outcome::Changed)
    }

    /// The state of `node` as a single node, without the other members and the pair's keys.
    ///
    /// # Errors
    /// If it lacks the current data of a volume that is in use.
    pub fn as_single_node(&self, node: &NodeName) -> Result<Self, Rejection> {
        let mut single = self.clone();
        for other in self.nodes.keys().filter(|other| *other != node) {
            // Removing the other node purges the deleted volumes that only it has.
            for record in
                self.volumes().filter(|record| !record.is_deleted() || record.in_sync.contains(node))
            {
                let is_mirrored = record.redundancy == super::volume::Redundancy::Mirrored;
                if !record.in_sync.contains(node) || is_mirrored && !self.allows(record, Act::ReadAll) {
                    return Err(Rejection::NodeInUse { node: other.clone(), volume: record.name.clone() });
                } else if is_mirrored {
                    single.volume_by_id_mut(record.id)?.primary = node.clone();
                    single.set_redundancy(record.id, super::volume::Redundancy::Local)?;
                }
            }
            single.remove_node(other)?;
        }
        for own in single.nodes.values_mut() {
            (own.description, own.is_in_maintenance) = Default::default();
        }
        (single.witness, single.work.authority) = Default::default();
        Ok(single)
    }

    pub(super) fn remove_witness(&mut self) -> Outcome {
        let Some(witness) = self.witness.take() else { return Outcome::Unchanged };
        self.revoke_key(witness.key);
        Outcome::Changed
    }

    fn revoke_key(&mut self, key: KeyFingerprint) {
        if key.is_known() {
            self.void_keys.insert(key);
        }
    }

    pub(super) fn remove_node(&mut self, name: &NodeName) -> Result<Outcome, Rejection> {
        if !self.nodes.contains_key(name) {
            return Ok(Outcome::Unchanged);
        }
        let is_there = |record: &&super::volume::VolumeRecord| record.in_sync.contains(name);
        if let Some(record) = self.live_volumes().find(is_there) {
            return Err(Rejection::NodeInUse { node: name.clone(), volume: record.name.clone() });
        }
        if let Some(record) =
            self.deleted_volumes().filter(is_there).find(|record| self.may_be_needed(record.id))
        {
            return Err(Rejection::NodeInUse { node: name.clone(), volume: record.name.clone() });
        }
        for id in self.deleted_volumes().filter(is_there).map(|record| record.id).collect::<Vec<_>>() {
            self.purge(id, 0);
        }
        if let Some(removed) = self.nodes.remove(name) {
            self.revoke_key(removed.description.key);
        }
        for record in self.volumes.values_mut().map(std::sync::Arc::make_mut) {
            record.home = record.home.take().filter(|home| home != name);
            record.unlinked(name);
            record.former_replica.take_if(|(node, _)| node == name);
        }
        // Its copies of deleted volumes are gone with it.
        let deleted: Vec<VolumeId> = self.tombstones.keys().copied().collect();
        for volume in deleted {
            self.volume_purged(volume, name);
        }
        Ok(Outcome::Changed)
    }
}

/// Rooms of removed machines are kept for their replacements.
const MAX_ROOMS: usize = 16;
/// The pair. The witness holds no data and is not counted.
const MAX_NODES: usize = 2;
/// Two links, each with a host name and addresses of both families.
const MAX_ADDRESSES: usize = 8;
/// Longest host name with a port.
const MAX_TEXT_BYTES: usize = 262;
