//! Which recovery point each machine gets, and which disks that point has.
//!
//! A point that has no manifest, as from 1.1.0, has the disks that have arrived with its cut, as the catalogue describes them.

use std::collections::{BTreeMap, BTreeSet};

use super::{Disk, DiskState, Machine, Selection};
use gemel_base::units::VolumeId;
use gemel_cluster::name::RemoteName;
use gemel_cluster::state::catalog::{Catalog, Entry};
use gemel_cluster::state::manifest::{Manifest, Member};
use gemel_cluster::state::replication::ReceivedPoint;
use gemel_cluster::state::{ClusterUuid, ControlState};

/// What one remote has said about its disks: now, and with each cut.
pub(super) struct Descriptions<'a> {
    pub catalog: &'a Catalog,
    /// Oldest first.
    manifests: BTreeMap<ClusterUuid, Vec<&'a Manifest>>,
}

impl<'a> Descriptions<'a> {
    pub(super) fn of(state: &'a ControlState, remote: &RemoteName) -> Self {
        let mut manifests = BTreeMap::<_, Vec<_>>::new();
        for manifest in state.manifests(remote) {
            manifest.disks.keys().for_each(|id| manifests.entry(*id).or_default().push(manifest));
        }
        Self { catalog: state.catalog(remote), manifests }
    }

    /// A disk as it was in a recovery point. Whether it has left since is as of now.
    pub(super) fn in_point(&self, id: ClusterUuid, point: &(VolumeId, ReceivedPoint)) -> Option<Entry> {
        let (departure, is_unlisted) =
            self.catalog.entries.get(&id).map(|now| (now.departure, now.is_unlisted)).unwrap_or_default();
        Some(Entry { departure, is_unlisted, ..self.manifest_of(id, point)?.disks[&id].entry.clone() })
    }

    /// A disk as it was in the last cut that had arrived by this time, or else in its first.
    pub(super) fn at(&self, id: ClusterUuid, unix_ms: u64) -> Option<Entry> {
        let (arrived, now) = (self.manifest_at(id, unix_ms), self.catalog.entries.get(&id));
        if let Some((_, entry)) =
            self.catalog.former_entries(id).find(|(until_ms, _)| arrived.is_none() && unix_ms < *until_ms)
        {
            return Some(entry.clone());
        }
        let entry =
            arrived.or_else(|| self.with(id).next()).map(|manifest| &manifest.disks[&id].entry).or(now)?;
        let departure = now.and_then(|now| now.departure).filter(|(_, ms)| *ms <= unix_ms);
        Some(Entry { departure, ..entry.clone() })
    }

    /// Each earlier description of a disk.
    pub(super) fn all(&self, id: ClusterUuid) -> impl Iterator<Item = &Entry> {
        let former = self.catalog.former_entries(id).map(|(_, entry)| entry);
        former.chain(self.with(id).map(move |manifest| &manifest.disks[&id].entry))
    }

    /// Gives a machine's disks the newest cut that all had by the selected time. Without one, each gets its own last point.
    ///
    /// The time of arrival counts, because an intruder can backdate a point.
    pub(super) fn go_back(&self, disks: &mut [Disk], selection: &Selection) {
        let Some((timelines, at_ms)) = selection.timelines.as_ref().zip(selection.catalog_at_ms) else {
            return;
        };
        let earlier = |disk: &Disk| {
            let all = disk.volume.and_then(|id| timelines.get(&id)).into_iter().flatten();
            Vec::from_iter(all.take_while(|arrival| arrival.unix_ms <= at_ms).map(|arrival| &arrival.point))
        };
        let mut wanted = Vec::from_iter(
            disks.iter_mut().filter(|disk| matches!(disk.state, DiskState::Ready | DiskState::NotSent)),
        );
        // A disk that has left the machine's cuts does not hold the others back.
        let joined_ms = |disk: &Disk| Some(self.manifest_at(disk.id?, at_ms)?.since_unix_ms);
        let newest_ms = wanted.iter().filter_map(|disk| joined_ms(disk)).max();
        let members = wanted.iter().filter(|disk| joined_ms(disk) == newest_ms);
        let all = Vec::from_iter(members.map(|disk| earlier(disk)).filter(|points| !points.is_empty()));
        let cuts = Vec::from_iter(
            all.iter().map(|points| BTreeSet::from_iter(points.iter().map(|point| point.cut))),
        );
        let common = all
            .iter()
            .take(1)
            .flatten()
            .map(|point| point.cut)
            .rfind(|cut| cuts.iter().all(|of_disk| of_disk.contains(cut)));
        for disk in &mut wanted {
            let point = earlier(disk).into_iter().max_by_key(|point| Some(point.cut) == common);
            disk.state = if point.is_some() { DiskState::Ready } else { DiskState::NoPoint };
            self.set_point(disk, disk.volume.zip(point.cloned()), selection);
        }
    }

    /// Gives each machine the disks of its cut that the source has deleted or stopped since. `cuts` has the index of each chosen cut's
    /// machine.
    pub(super) fn add_departed(
        &self,
        machines: &mut [Machine],
        cuts: &BTreeMap<u32, usize>,
        selection: &Selection,
    ) {
        let usable = machines.iter().flat_map(|machine| &machine.disks).filter(|disk| disk.state.is_usable());
        let mut names = BTreeSet::from_iter(usable.map(|disk| disk.entry.name.clone()));
        let part = |disk: &Disk| {
            let arrivals = selection.timelines.as_ref().zip(disk.volume).and_then(|(all, id)| all.get(&id));
            let earlier = arrivals
                .into_iter()
                .flatten()
                .rev()
                .filter_map(|arrival| Some((disk.volume?, arrival.point.clone())));
            earlier
                .chain(disk.point.clone())
                .find_map(|(id, point)| Some((*cuts.get(&point.cut?)?, (id, point))))
        };
        for index in 0..machines.len() {
            let has_left = |disk: &mut Disk| {
                matches!(disk.state, DiskState::Deleted | DiskState::Stopped)
                    && (selection.only.is_none() || selection.lists(disk))
            };
            for disk in Vec::from_iter(machines[index].disks.extract_if(.., has_left)) {
                let back = part(&disk).map(|(to, point)| {
                    let mut ready = Disk { state: DiskState::Ready, ..disk.clone() };
                    self.set_point(&mut ready, Some(point), selection);
                    (to, ready)
                });
                let (to, disk) =
                    back.filter(|(_, ready)| names.insert(ready.entry.name.clone())).unwrap_or((index, disk));
                machines[to].disks.push(disk);
            }
        }
    }

    /// Lists the disks that a machine's manifest has and that it cannot get: one has a later point in another machine, say.
    pub(super) fn add_missing(
        &self,
        state: &ControlState,
        machine: &mut Machine,
        selection: &Selection,
    ) -> Option<()> {
        let ready = machine.disks.iter().find(|disk| disk.state == DiskState::Ready)?;
        let manifest =
            self.manifest_of(ready.id?, ready.point.as_ref()?).filter(|_| selection.follows_manifests())?;
        let own = &manifest.disks[&ready.id?].entry;
        let places = BTreeMap::from_iter(
            machine.disks.iter().enumerate().filter_map(|(place, disk)| Some((disk.id?, place))),
        );
        let is_part = |(id, member): &(&ClusterUuid, &Member)| {
            (&member.entry.machine, &member.entry.policy) == (&own.machine, &own.policy)
                && selection.only.as_ref().is_none_or(|only| only.contains(id))
        };
        for (id, member) in manifest.disks.iter().filter(is_part) {
            let is_here = state.volume_by_id(member.volume).is_some_and(|record| !record.is_deleted());
            let state = if is_here { DiskState::OtherPoint } else { DiskState::NoPoint };
            match places.get(id).map(|place| &mut machine.disks[*place]) {
                Some(disk) if disk.state.is_former() => disk.state = state,
                Some(_) => {}
                None => machine.disks.push(Disk {
                    id: Some(*id),
                    entry: member.entry.clone(),
                    volume: None,
                    point: None,
                    state,
                }),
            }
        }
        Some(())
    }

    fn set_point(&self, disk: &mut Disk, point: Option<(VolumeId, ReceivedPoint)>, selection: &Selection) {
        // A disk that is chosen by name keeps its own.
        let described = disk
            .id
            .zip(point.as_ref())
            .filter(|_| selection.follows_manifests() && !selection.key.is_empty());
        if let Some(entry) = described
            .and_then(|(id, point)| self.in_point(id, point))
            .filter(|_| selection.timelines.is_some())
        {
            disk.entry = Entry { departure: disk.entry.departure, is_unlisted: false, ..entry };
        }
        disk.point = point;
    }

    fn manifest_of(
        &self,
        id: ClusterUuid,
        (volume, point): &(VolumeId, ReceivedPoint),
    ) -> Option<&'a Manifest> {
        self.with(id).rfind(|manifest| {
            let member = &manifest.disks[&id];
            member.volume == *volume
                && member.points.as_ref().is_some_and(|points| points.contains(&point.version))
        })
    }

    fn manifest_at(&self, id: ClusterUuid, unix_ms: u64) -> Option<&'a Manifest> {
        self.with(id).rfind(|manifest| manifest.since_unix_ms <= unix_ms)
    }

    fn with(&self, id: ClusterUuid) -> impl DoubleEndedIterator<Item = &'a Manifest> {
        self.manifests.get(&id).into_iter().flatten().copied()
    }
}

/// Chooses the cut that the most current disks have, and returns it with its time. No cut fits disks that hosts may have written.
pub(super) fn choose_point(disks: &mut [Disk], may_mix: bool) -> Option<(u32, u64)> {
    let mut cuts: BTreeMap<Option<u32>, (usize, usize, u64)> = BTreeMap::new();
    for disk in disks.iter().filter(|disk| disk.state == DiskState::Ready) {
        let Some((_, point)) = &disk.point else { continue };
        let (current, all, unix_ms) = cuts.entry(point.cut).or_insert((0, 0, point.unix_ms));
        *current += usize::from(disk.entry.departure.is_none() && !disk.entry.is_unlisted);
        (*all, *unix_ms) = (*all + 1, point.unix_ms.min(*unix_ms));
    }
    let has_begun = disks.iter().any(|disk| disk.state.has_begun());
    let chosen = cuts.into_iter().max_by_key(|(_, rank)| *rank).filter(|_| !has_begun);
    for disk in disks.iter_mut().filter(|disk| disk.state == DiskState::Ready) {
        if !may_mix && disk.point.as_ref().map(|(_, point)| point.cut) != chosen.map(|(cut, _)| cut) {
            disk.state = DiskState::OtherPoint;
        }
    }
    chosen.and_then(|(cut, (_, _, unix_ms))| Some((cut?, unix_ms)))
}
