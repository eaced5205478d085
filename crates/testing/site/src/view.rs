//! What the two clusters say about themselves at one time. The oracles compare the views before and after each act.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::act::Act;
use crate::oracles::access::Grant;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Cluster {
    #[default]
    Pair,
    Far,
}

#[derive(Clone, Default)]
pub struct View {
    /// By WWID, including deleted volumes.
    pub volumes: BTreeMap<String, Volume>,
    /// By [`Cluster`].
    pub status: [Value; 2],
    pub policies: Vec<Value>,
    /// Of the third site.
    pub remotes: Vec<Value>,
    pub grants: BTreeSet<Grant>,
    pub now_ms: u64,
}

#[derive(Clone, Default)]
pub struct Volume {
    pub cluster: Cluster,
    pub facts: Value,
    /// Oldest first. While they cannot be listed, those that were listed last.
    pub snapshots: Vec<Value>,
}

/// Reads the fields of a response. An absent field is empty or zero.
pub trait Fields {
    fn text(&self, key: &str) -> &str;
    fn number(&self, key: &str) -> u64;
    fn list(&self, key: &str) -> &[Value];
}

impl View {
    pub fn of(&self, cluster: Cluster) -> impl Iterator<Item = &Volume> {
        self.volumes.values().filter(move |volume| volume.cluster == cluster)
    }

    pub fn live(&self) -> impl Iterator<Item = &Volume> {
        self.volumes.values().filter(|volume| !volume.is_deleted())
    }

    pub fn find(&self, cluster: Cluster, name: &str) -> Option<&Volume> {
        self.live().find(|volume| volume.cluster == cluster && volume.name() == name)
    }

    /// The volumes that an act restores as a group. A label leaves out scratch disks (snapshots.md, Restoring a group).
    pub fn group_of(&self, act: &Act) -> Vec<&Volume> {
        let mut group =
            Vec::from_iter(self.live().filter(|volume| act.restores_group() && volume.is_named_by(act)));
        group.retain(|volume| act.selector().is_none() || volume.facts["snapshot_export"] != true);
        if act.selector().is_some() && group.iter().any(|volume| !volume.has_label("scratch=yes")) {
            group.retain(|volume| !volume.has_label("scratch=yes"));
        }
        // A clone also leaves out the disks that are newer than its snapshot.
        let name = act.source().1;
        let taken_ms =
            group.iter().filter_map(|volume| Some(volume.snapshot(name)?.number("taken_ms"))).max();
        if let Some(taken_ms) = taken_ms.filter(|_| act.selector().is_some() && act.verb() == "clone create")
        {
            group.retain(|volume| {
                volume.snapshot(name).is_some() || volume.facts.number("created_ms") <= taken_ms
            });
        }
        group
    }

    pub fn status(&self, cluster: Cluster) -> &Value {
        &self.status[cluster as usize]
    }

    pub fn alerts(&self, cluster: Cluster) -> &[Value] {
        self.status(cluster).list("attention")
    }

    pub fn has_alert(&self, cluster: Cluster, kind: &str) -> bool {
        self.alerts(cluster).iter().any(|alert| alert["kind"] == kind)
    }

    pub fn pools(&self) -> impl Iterator<Item = &Value> {
        self.status.iter().flat_map(|status| status.list("pools"))
    }

    pub fn pool(&self, node: &str) -> &Value {
        self.pools().find(|pool| pool["node"] == node).unwrap_or(&Value::Null)
    }

    /// The policies that are attached to a volume's name or to one of its labels.
    pub fn policies_of<'a>(&'a self, volume: &'a Volume) -> impl Iterator<Item = &'a Value> {
        self.policies.iter().filter(move |policy| {
            let mut labels = policy.list("attached_labels").iter().filter_map(Value::as_str);
            volume.cluster == Cluster::Pair
                && (policy.list("volumes").contains(&volume.facts["name"])
                    || !volume.has_label("scratch=yes") && labels.any(|label| volume.has_label(label)))
        })
    }

    /// The volume at the other end of a replication, if each names the other.
    pub fn counterpart(&self, volume: &Volume) -> Option<&Volume> {
        self.live().find(|other| {
            other.cluster != volume.cluster
                && other.is_known_as(volume.remote_name(), self)
                && other.remote_name() == volume.name()
        })
    }

    /// Whether a pool could pass its warning threshold with so many more bytes, and a copy of its largest volume.
    pub fn is_short_of_space(&self, cluster: Cluster, more_bytes: u64) -> bool {
        let stored =
            |volume: &Volume| volume.space_bytes().saturating_sub(volume.facts.number("saved_bytes"));
        let reserved: u64 = self.of(cluster).map(|volume| volume.facts.number("reserved_bytes")).sum();
        let more_bytes = more_bytes + reserved + self.volumes.values().map(stored).max().unwrap_or(0);
        self.status(cluster).list("pools").iter().any(|pool| {
            let capacities = ["capacity_bytes", "peer_capacity_bytes"].map(|key| pool.number(key));
            let needed = pool.number("used_bytes") + pool.number("deleted_bytes") + more_bytes;
            capacities.iter().any(|capacity| *capacity > 0 && needed >= capacity / 10 * 7)
        })
    }
}

impl Volume {
    pub fn name(&self) -> &str {
        self.facts.text("name")
    }

    pub fn wwid(&self) -> &str {
        self.facts.text("wwid")
    }

    pub fn size_bytes(&self) -> u64 {
        self.facts.number("size_bytes")
    }

    /// With its snapshots, before compression.
    pub fn space_bytes(&self) -> u64 {
        self.facts.number("used_bytes") + self.facts.number("snapshot_bytes")
    }

    pub fn role(&self) -> &str {
        self.facts["replication"].text("role")
    }

    pub fn remote_name(&self) -> &str {
        self.facts["replication"].text("remote_volume")
    }

    pub fn is_deleted(&self) -> bool {
        !self.facts["deleted_ms"].is_null()
    }

    pub fn is_replica(&self) -> bool {
        matches!(self.role(), "replica" | "promoting")
    }

    /// Whether its replica was promoted. A site that starts then takes no writes to it (disaster-recovery.md, Recover a platform).
    pub fn is_superseded(&self) -> bool {
        self.role() == "source" && self.facts["replication"]["state"] == "diverged"
    }

    /// An exported snapshot or an incoming copy, which the product creates and removes by itself.
    pub fn is_auxiliary(&self) -> bool {
        self.facts["snapshot_export"] == true || self.name().contains("-incoming-")
    }

    /// The label whose rehearsal has created this clone.
    pub fn rehearsed_label(&self) -> Option<&str> {
        self.facts["labels"]["gemel.io/rehearsal"].as_str()?.splitn(3, ' ').nth(2)
    }

    /// Whether it has this name, or has lent it to a rehearsal's clone (disaster-recovery.md, Rehearse).
    pub fn is_known_as(&self, name: &str, view: &View) -> bool {
        let is_origin_of = |clone: &Volume| clone.facts.text("origin").split('@').next() == Some(self.name());
        self.name() == name
            || view
                .find(self.cluster, name)
                .is_some_and(|clone| clone.rehearsed_label().is_some() && is_origin_of(clone))
    }

    pub fn is_only_on(&self, node: &str) -> bool {
        self.facts["mirrored"] == false && self.facts["primary"] == node
    }

    pub fn is_near_quota(&self, more_bytes: u64) -> bool {
        (1..=(self.space_bytes() + more_bytes) / 3 * 4).contains(&self.facts.number("quota_bytes"))
    }

    pub fn has_label(&self, label: &str) -> bool {
        label.split_once('=').is_some_and(|(key, value)| self.facts["labels"][key] == value)
    }

    pub fn is_in_scope(&self, scope: &str) -> bool {
        (self.cluster == Cluster::Far) == (scope == "lab") && self.facts["labels"]["platform"] == scope
    }

    pub fn snapshot(&self, name: &str) -> Option<&Value> {
        self.snapshots.iter().find(|snapshot| snapshot["name"] == name)
    }

    /// Leaves out what a replica has received after the point that it shows. That becomes a recovery point only when its whole
    /// group has arrived.
    pub fn update_snapshots(&mut self, mut listed: Vec<Value>) {
        if self.is_replica() {
            let shown =
                listed.iter().position(|snapshot| snapshot["name"] == self.facts["replication"]["snapshot"]);
            let later = listed.split_off(shown.map_or(0, |index| index + 1));
            listed.extend(later.into_iter().filter(|snapshot| {
                snapshot["kind"] != "received" || self.snapshot(snapshot.text("name")).is_some()
            }));
        }
        self.snapshots = listed;
    }

    pub fn is_named_by(&self, act: &Act) -> bool {
        let by_label = act.selector().is_some_and(|label| self.has_label(label));
        self.cluster == act.cluster() && (by_label || act.mentions(self.name()))
    }
}

impl Fields for Value {
    fn text(&self, key: &str) -> &str {
        self[key].as_str().unwrap_or_default()
    }

    fn number(&self, key: &str) -> u64 {
        self[key].as_u64().unwrap_or_default()
    }

    fn list(&self, key: &str) -> &[Value] {
        self[key].as_array().map_or(&[], Vec::as_slice)
    }
}

pub const CLUSTERS: [Cluster; 2] = [Cluster::Pair, Cluster::Far];
