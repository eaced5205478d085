//! Manifests: the disks of each received cut, as their source had them at that instant. Cuts in a row that are alike share one.
//!
//! Guarantees: a manifest's disks never change, and it stays while one of them has a recovery point of it. A remote's manifests have a
//! size limit. Those that were valid longest stay, so no flood displaces them.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::catalog::Entry;
use super::volume::Watermark;
use super::{ClusterUuid, ControlState, Outcome, is_zero};
use crate::name::RemoteName;
use gemel_base::units::VolumeId;

/// Times are by this cluster's clock, in milliseconds since the Unix epoch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Manifest {
    pub remote: RemoteName,
    /// When its first cut had arrived.
    pub since_unix_ms: u64,
    /// When one of its disks had arrived with another manifest.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub until_unix_ms: Option<u64>,
    pub disks: BTreeMap<ClusterUuid, Member>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Member {
    pub entry: Entry,
    /// The volume that has its recovery points.
    pub volume: VolumeId,
    /// `None` once they have expired.
    pub points: Option<Points>,
}

/// The versions of the first and the last recovery point.
pub type Points = std::ops::RangeInclusive<Watermark>;

impl Member {
    /// Whether a volume's snapshot with this version is one of its points.
    pub fn has(&self, volume: VolumeId, version: Watermark) -> bool {
        self.volume == volume && self.points.as_ref().is_some_and(|points| points.contains(&version))
    }
}

impl Manifest {
    /// The members that are one machine with this one. An administrator's group may have several machines.
    pub fn machine_of(&self, id: ClusterUuid) -> impl Iterator<Item = (&ClusterUuid, &Member)> {
        let own = self.disks.get(&id).map(|own| (&own.entry.machine, &own.entry.policy));
        self.disks.iter().filter(move |(_, other)| Some((&other.entry.machine, &other.entry.policy)) == own)
    }

    /// Whether the cut of `next` differs from this one's only in its data.
    fn is_continued_by(&self, next: &Self) -> bool {
        let is_next = |own: &Member, next: &Member| {
            let versions = own.points.as_ref().zip(next.points.as_ref());
            (&own.entry, own.volume) == (&next.entry, next.volume)
                && versions.is_some_and(|(own, next)| own.end() < next.start())
        };
        self.disks.keys().eq(next.disks.keys())
            && self.disks.values().zip(next.disks.values()).all(|(own, next)| is_next(own, next))
    }

    fn bytes(&self) -> usize {
        self.disks.values().map(|member| MEMBER_BYTES + member.entry.text_bytes()).sum()
    }
}

impl ControlState {
    /// A remote's manifests, oldest first.
    pub fn manifests<'a>(&'a self, remote: &RemoteName) -> impl Iterator<Item = &'a Manifest> {
        self.manifests.values().map(Arc::as_ref).filter(move |manifest| manifest.remote == *remote)
    }

    /// The disks of the machine in a volume's recovery point, if that has a manifest.
    pub fn machine_in_point(
        &self,
        volume: VolumeId,
        version: Watermark,
    ) -> Option<impl Iterator<Item = &Member>> {
        let id = self.replication(volume)?.id?;
        let manifest = self
            .manifests
            .values()
            .rfind(|manifest| manifest.disks.get(&id).is_some_and(|own| own.has(volume, version)))?;
        Some(manifest.machine_of(id).map(|(_, member)| member))
    }

    pub(super) fn add_manifest(&mut self, new: Manifest) -> Outcome {
        let is_replaced = |known: &&mut Arc<Manifest>| {
            known.until_unix_ms.is_none()
                && known.remote == new.remote
                && known.disks.keys().any(|id| new.disks.contains_key(id))
        };
        for known in self.manifests.values_mut().filter(is_replaced).map(Arc::make_mut) {
            if known.is_continued_by(&new) {
                for (own, next) in known.disks.values_mut().zip(new.disks.values()) {
                    own.points = own
                        .points
                        .take()
                        .zip(next.points.as_ref())
                        .map(|(own, next)| *own.start()..=*next.end());
                }
                return Outcome::Changed;
            }
            known.until_unix_ms = Some(new.since_unix_ms);
        }
        let (remote, number) =
            (new.remote.clone(), self.manifests.keys().next_back().map_or(0, |last| last + 1));
        self.manifests.insert(number, Arc::new(new));
        while self
            .manifests(&remote)
            .filter(|manifest| manifest.until_unix_ms.is_some())
            .map(Manifest::bytes)
            .sum::<usize>()
            > MAX_BYTES
        {
            let of_remote = self.manifests.iter().rev().filter(|(_, manifest)| manifest.remote == remote);
            let lives = of_remote.filter_map(|(number, manifest)| {
                Some((*number, manifest.until_unix_ms?.saturating_sub(manifest.since_unix_ms)))
            });
            let Some((shortest, _)) = lives.min_by_key(|(_, life_ms)| *life_ms) else { break };
            self.manifests.remove(&shortest);
        }
        Outcome::Changed
    }

    pub(super) fn expire_points(&mut self, volume: VolumeId, expired: &[Points]) -> Outcome {
        let is_expired = |member: &Member| {
            member.volume == volume && member.points.as_ref().is_some_and(|points| expired.contains(points))
        };
        for manifest in self.manifests.values_mut().filter(|manifest| manifest.disks.values().any(is_expired))
        {
            Arc::make_mut(manifest)
                .disks
                .values_mut()
                .filter(|member| is_expired(member))
                .for_each(|member| member.points = None);
        }
        self.drop_unused_manifests();
        Outcome::Changed
    }

    pub(super) fn drop_unused_manifests(&mut self) {
        let has_points =
            |member: &Member| member.points.is_some() && self.volumes.contains_key(&member.volume);
        self.manifests.retain(|_, manifest| manifest.disks.values().any(has_points));
    }
}

/// Of one remote's manifests that later ones have replaced.
const MAX_BYTES: usize = 8 << 20;
/// About what a member takes beside its texts.
const MEMBER_BYTES: usize = 300;
