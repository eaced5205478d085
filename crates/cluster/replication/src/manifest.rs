//! Both ends of a cut's [`Manifest`]. The source describes each volume when it takes the cut, and sends that with the volume's data. The
//! destination records the manifest in the command that shows the cut.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use super::frame::{self, Point};
use super::records::{Group, identity, record_in};
use super::{Failure, Replicator, Site, Snapshot};
use gemel_base::runtime::Instant;
use gemel_base::units::VolumeId;
use gemel_cluster::name::RemoteName;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::catalog::{CatalogCommand, Entry};
use gemel_cluster::state::manifest::{Manifest, Member, Points};
use gemel_cluster::state::replication::{ReceivedPoint, Replication};
use gemel_cluster::state::volume::VolumeRecord;

impl<S: Site> Replicator<S> {
    /// The digest and the entries of a cut that is about to be taken. A catalogue that is too large for the remote gives no entries.
    pub(super) fn manifest(
        &self,
        state: &ControlState,
        remote: &RemoteName,
        group: &Group,
    ) -> (u64, BTreeMap<VolumeId, Entry>) {
        let records = || group.keys().filter_map(|id| state.volume_by_id(*id));
        let is_possible = state.counts_revisions() && self.announcement_problem(remote).is_none();
        let mut all = if is_possible { self.announcement(state, remote).volumes } else { BTreeMap::new() };
        let entries = records().filter_map(|record| Some((record.id, all.remove(&identity(state, record))?)));
        (records().fold(0, |sum, record| sum ^ digest(state, record)), entries.collect())
    }

    /// Records that a volume has no recovery point left in some of these ranges, which were read before its snapshots.
    pub(super) async fn expire_manifests(
        &self,
        volume: VolumeId,
        mut ranges: Vec<Points>,
        snapshots: &[Snapshot],
    ) -> Result<(), Failure> {
        ranges.retain(|points| !snapshots.iter().any(|(version, _)| points.contains(version)));
        self.commit(Vec::from_iter(
            (!ranges.is_empty()).then(|| CatalogCommand::Expire(volume, ranges).into()),
        ))
        .await
    }
}

/// The digest that a cut of each group of sources would have, and since when.
#[derive(Default)]
pub(super) struct Digests(BTreeMap<(RemoteName, u64), (u64, Instant)>);

impl Digests {
    /// Returns those that have not changed for `quiet`, by remote and group. A platform changes a machine with several commands.
    pub(super) fn settled(
        &mut self,
        state: &ControlState,
        now: Instant,
        quiet: Duration,
    ) -> BTreeMap<(RemoteName, u64), u64> {
        let mut present = BTreeMap::<_, u64>::new();
        for (record, own) in
            state.replications().filter(|(record, own)| own.source().is_some() && state.joins_cuts(record))
        {
            *present.entry((own.remote.clone(), own.group)).or_default() ^= digest(state, record);
        }
        let since = |key: &_, digest| {
            self.0.get(key).filter(|(known, _)| *known == digest).map_or(now, |(_, since)| *since)
        };
        self.0 = present.iter().map(|(key, digest)| (key.clone(), (*digest, since(key, *digest)))).collect();
        present.retain(|key, _| now.since(self.0[key].1) >= quiet);
        present
    }
}

/// A volume's share of the digest of its cut. A release that hashes differently only takes one more cut.
fn digest(state: &ControlState, record: &VolumeRecord) -> u64 {
    let mut hasher = DefaultHasher::new();
    (record.id.0, record.name.as_str(), &record.labels).hash(&mut hasher);
    if state.counts_revisions() { hasher.finish() } else { 0 }
}

/// The entry that has come with a point, or else what the source has announced.
pub(super) fn received_entry(
    state: &ControlState,
    volume: VolumeId,
    point: &Point,
) -> Result<Option<Box<Entry>>, Failure> {
    let announced = || Some(Box::new(state.catalog_entry(state.replication(volume)?)?.clone()));
    let sent = point.entry.clone().filter(|entry| entry.text_bytes() <= MAX_ENTRY_BYTES);
    match sent.or_else(announced).filter(|_| state.counts_revisions()) {
        Some(entry) if !entry.is_valid() => Err(frame::invalid()),
        entry => Ok(entry.map(|entry| Box::new(Entry { departure: None, is_unlisted: false, ..*entry }))),
    }
}

/// One volume's part of the manifest of a cut.
pub(super) fn member(volume: VolumeId, point: &ReceivedPoint, entry: Entry) -> Member {
    Member { entry, volume, points: Some(point.version..=point.version) }
}

/// The ranges of a volume's recovery points that have a manifest.
pub(super) fn ranges(state: &ControlState, volume: VolumeId) -> Vec<Points> {
    let Ok((_, Replication { remote, id: Some(id), .. })) = record_in(state, volume) else {
        return Vec::new();
    };
    let members = state.manifests(remote).filter_map(|manifest: &Manifest| manifest.disks.get(id));
    members.filter(|member| member.volume == volume).filter_map(|member| member.points.clone()).collect()
}

/// The entries of the largest group then fit into one entry of the Raft log, as those of a catalogue do.
const MAX_ENTRY_BYTES: usize = super::catalog::MAX_BYTES / frame::MAX_GROUP_VOLUMES;
