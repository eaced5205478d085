//! Which recovery point each disk and each machine gets, and which disks that point has.
//!
//! A disk is what the manifest of its last point says. The disks that are then one machine get one cut. A point that has no manifest, as
//! from 1.1.0, has the disks that have arrived with its cut, as the catalogue describes them.

use std::collections::{BTreeMap, BTreeSet};

use super::{Disk, DiskState, Machine, Plan, Selection};
use crate::timeline::{Arrival, Timelines};
use gemel_base::units::VolumeId;
use gemel_cluster::name::RemoteName;
use gemel_cluster::state::catalog::{Catalog, Entry};
use gemel_cluster::state::manifest::Manifest;
use gemel_cluster::state::replication::ReceivedPoint;
use gemel_cluster::state::{ClusterUuid, ControlState};

/// A recovery point, and the volume that has it.
pub(super) type Point = (VolumeId, ReceivedPoint);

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

    /// A disk as the selection takes it, if this is its last point. One that is promoted has none, and stays in the machine of its last.
    pub(super) fn entry(
        &self,
        id: ClusterUuid,
        point: Option<&Point>,
        is_promoted: bool,
        selection: &Selection,
    ) -> Option<Entry> {
        let manifest = match (point, selection.catalog_at_ms) {
            _ if selection.is_current => None,
            (_, Some(at_ms)) if selection.timelines.is_none() || point.is_none() => {
                return self.at(id, at_ms);
            }
            (Some(point), _) => self.manifest_of(id, point),
            (None, _) => self.with(id).next_back().filter(|_| is_promoted),
        };
        self.as_of(id, manifest, selection.catalog_at_ms)
    }

    /// A disk as it was in the last cut that had arrived by this time.
    pub(super) fn at(&self, id: ClusterUuid, unix_ms: u64) -> Option<Entry> {
        let arrived = self.with(id).rfind(|manifest| manifest.since_unix_ms <= unix_ms);
        let first = || self.with(id).next().filter(|_| self.catalog.former_entries(id).next().is_none());
        self.as_of(id, arrived.or_else(first), Some(unix_ms))
    }

    /// Each earlier description of a disk.
    pub(super) fn all(&self, id: ClusterUuid) -> impl Iterator<Item = &Entry> {
        let former = self.catalog.former_entries(id).map(|(_, entry)| entry);
        former.chain(self.with(id).map(move |manifest| &manifest.disks[&id].entry))
    }

    /// A disk's points that had arrived by the selected time, oldest first. The last does not count if its cut was still incomplete.
    ///
    /// The time of arrival counts, because an intruder can backdate a point.
    pub(super) fn arrived<'s>(
        &self,
        id: Option<ClusterUuid>,
        volume: VolumeId,
        selection: &'s Selection,
    ) -> &'s [Arrival] {
        let Some((timelines, at_ms)) = selection.timelines.as_ref().zip(selection.catalog_at_ms) else {
            return &[];
        };
        let divided = |volume| {
            let all = timelines.get(&volume).map_or(&[][..], Vec::as_slice);
            all.split_at(all.partition_point(|arrival| arrival.unix_ms <= at_ms))
        };
        let (earlier, _) = divided(volume);
        let Some((last, rest)) = earlier.split_last() else { return earlier };
        let is_awaited = |volume| {
            let ((earlier, later), is_it) =
                (divided(volume), |arrival: &Arrival| arrival.point.cut == last.point.cut);
            later.first().is_some_and(is_it) && !earlier.last().is_some_and(is_it)
        };
        let manifest = id.and_then(|id| self.manifest_of(id, &(volume, last.point.clone())));
        if manifest.is_some_and(|manifest| manifest.disks.values().any(|member| is_awaited(member.volume))) {
            rest
        } else {
            earlier
        }
    }

    /// Gives a machine's disks one cut, and returns it with its time.
    pub(super) fn choose(&self, disks: &mut Vec<Disk>, selection: &Selection) -> Option<(u32, u64)> {
        self.go_back(disks, selection);
        let has_begun = disks.iter().any(|disk| disk.state.has_begun());
        // The source has replaced all disks of the last point by some that have never arrived.
        let has_arrived = |disk: &Disk| disk.id.is_some_and(|id| self.with(id).next().is_some());
        let is_replaced = disks.iter().any(|disk| disk.state == DiskState::NoPoint)
            && !disks.iter().any(|disk| {
                disk.state == DiskState::Ready || disk.state == DiskState::NoPoint && has_arrived(disk)
            });
        let votes = |disk: &&Disk| {
            disk.state == DiskState::Ready
                || is_replaced && disk.state == DiskState::Deleted && self.manifest(disk).is_some()
        };
        let mut cuts: BTreeMap<Option<u32>, Vec<&Disk>> = BTreeMap::new();
        for disk in disks.iter().filter(votes) {
            cuts.entry(disk.cut()).or_default().push(disk);
        }
        let unix_ms =
            |voters: &[&Disk]| voters.iter().filter_map(|disk| Some(disk.point.as_ref()?.1.unix_ms)).min();
        let rank = |(_, voters): &(Option<u32>, Vec<&Disk>)| {
            let current = voters
                .iter()
                .filter(|disk| disk.entry.departure.is_none() && !disk.entry.is_unlisted)
                .count();
            (self.completeness(voters[0], disks), current, voters.len(), unix_ms(voters))
        };
        // No cut fits disks that hosts may have written.
        let best = cuts.into_iter().max_by_key(rank).filter(|_| !has_begun);
        let manifest = best.as_ref().and_then(|(_, voters)| self.manifest(voters[0]));
        let chosen = best.and_then(|(cut, voters)| cut.zip(unix_ms(&voters)));
        for disk in
            disks.iter_mut().filter(|disk| disk.state == DiskState::Ready && !selection.may_mix_points)
        {
            if disk.cut() != chosen.map(|(cut, _)| cut) {
                disk.state = DiskState::OtherPoint;
            }
        }
        if let Some(manifest) = manifest.filter(|_| selection.timelines.is_some()) {
            self.leave_out(disks, manifest);
        }
        chosen
    }

    /// Gives each machine the disks of its cut that the source has deleted or stopped since. `cuts` has each machine's cut.
    pub(super) fn add_departed(&self, machines: &mut [Machine], cuts: &[Option<u32>], selection: &Selection) {
        let usable = machines.iter().flat_map(|machine| &machine.disks).filter(|disk| disk.state.is_usable());
        let mut names = BTreeSet::from_iter(usable.map(|disk| disk.entry.name.clone()));
        // Without a manifest, the machine's name may have changed with the deletion.
        let by_cut =
            BTreeMap::from_iter(cuts.iter().enumerate().filter_map(|(index, cut)| Some(((*cut)?, index))));
        let part = |disk: &Disk, index: usize| {
            let volume = disk.volume?;
            let earlier = self
                .arrived(disk.id, volume, selection)
                .iter()
                .rev()
                .map(|arrival| (volume, arrival.point.clone()));
            earlier.chain(disk.point.clone()).find_map(|point| {
                let has_manifest = disk.id.is_some_and(|id| self.manifest_of(id, &point).is_some());
                let other = by_cut
                    .get(&point.1.cut?)
                    .copied()
                    .filter(|_| !has_manifest || !selection.follows_manifests());
                Some(((point.1.cut == cuts[index]).then_some(index).or(other)?, point))
            })
        };
        for index in 0..machines.len() {
            let has_left = |disk: &mut Disk| {
                matches!(disk.state, DiskState::Deleted | DiskState::Stopped)
                    && (selection.only.is_none() || selection.lists(disk))
            };
            for disk in Vec::from_iter(machines[index].disks.extract_if(.., has_left)) {
                let back = part(&disk, index).map(|(to, point)| {
                    let mut ready = Disk { state: DiskState::Ready, ..disk.clone() };
                    self.set_point(&mut ready, point, selection);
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
        let members = self.manifest(ready).filter(|_| selection.follows_manifests())?.machine_of(ready.id?);
        let places = BTreeMap::from_iter(
            machine.disks.iter().enumerate().filter_map(|(place, disk)| Some((disk.id?, place))),
        );
        for (id, member) in members {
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

    /// The points of a machine's disks may have expired at different times. Gives them the newest cut that all members of their last one have.
    fn go_back(&self, disks: &mut [Disk], selection: &Selection) -> Option<()> {
        let arrived =
            |disk: &Disk| disk.volume.map_or(&[][..], |volume| self.arrived(disk.id, volume, selection));
        let ready =
            || disks.iter().filter(|disk| disk.state == DiskState::Ready && !arrived(disk).is_empty());
        let newest = ready().max_by_key(|disk| arrived(disk).last().map(|last| last.unix_ms))?;
        let manifest = self.manifest(newest);
        let members = ready().filter(|disk| {
            manifest.zip(disk.id).is_none_or(|(manifest, id)| manifest.disks.contains_key(&id))
        });
        let cuts = Vec::from_iter(
            members.map(|disk| BTreeSet::from_iter(arrived(disk).iter().map(|arrival| arrival.point.cut))),
        );
        let common = arrived(newest)
            .iter()
            .map(|arrival| arrival.point.cut)
            .rfind(|cut| cuts.iter().all(|of_disk| of_disk.contains(cut)))?;
        for disk in disks.iter_mut().filter(|disk| disk.state == DiskState::Ready) {
            if let Some((volume, arrival)) =
                disk.volume.zip(arrived(disk).iter().rfind(|arrival| arrival.point.cut == common))
            {
                self.set_point(disk, (volume, arrival.point.clone()), selection);
            }
        }
        Some(())
    }

    /// At an earlier time, a disk that the manifest lacks had not arrived yet, or had been deleted whatever the clock has said.
    fn leave_out(&self, disks: &mut Vec<Disk>, manifest: &Manifest) {
        disks.retain_mut(|disk| {
            let Some(id) = disk.id.filter(|id| !manifest.disks.contains_key(id)) else { return true };
            if disk.state == DiskState::OtherPoint
                && self.catalog.entries.get(&id).is_some_and(Entry::is_deleted)
            {
                disk.state = DiskState::Deleted;
            }
            disk.state != DiskState::NoPoint
        });
    }

    /// Whether all of the machine in a disk's manifest is among `disks` with its cut, and whether that cut was of this machine alone.
    fn completeness(&self, disk: &Disk, disks: &[Disk]) -> (bool, bool) {
        let Some((manifest, id)) = self.manifest(disk).zip(disk.id) else { return (true, true) };
        let present = BTreeSet::from_iter(
            disks.iter().filter(|other| other.cut() == disk.cut()).filter_map(|other| other.id),
        );
        (
            manifest.machine_of(id).all(|(id, _)| present.contains(id)),
            manifest.machine_of(id).count() == manifest.disks.len(),
        )
    }

    fn set_point(&self, disk: &mut Disk, point: Point, selection: &Selection) {
        // A disk that is chosen by name keeps its own.
        if let Some(id) = disk.id.filter(|_| disk.cut() != point.1.cut && !selection.key.is_empty())
            && let Some(manifest) = self.manifest_of(id, &point)
        {
            disk.entry = Entry { departure: disk.entry.departure, ..manifest.disks[&id].entry.clone() };
        }
        disk.point = Some(point);
    }

    /// A disk as a manifest has it, or else the catalogue. Whether it has left is as of this time, or now.
    fn as_of(&self, id: ClusterUuid, manifest: Option<&Manifest>, at_ms: Option<u64>) -> Option<Entry> {
        let now = self.catalog.entries.get(&id);
        let former = self
            .catalog
            .former_entries(id)
            .find(|(until_ms, _)| at_ms.is_some_and(|at_ms| at_ms < *until_ms));
        let former = former.map(|(_, entry)| entry).filter(|_| manifest.is_none());
        let entry = manifest.map(|manifest| &manifest.disks[&id].entry).or(former).or(now)?;
        let mut departures = [former, now].into_iter().filter_map(|entry| entry?.departure);
        let departure = departures.find(|(_, ms)| at_ms.is_none_or(|at_ms| *ms <= at_ms));
        let is_unlisted = now.is_some_and(|now| now.is_unlisted) && at_ms.is_none();
        Some(Entry { departure, is_unlisted, ..entry.clone() })
    }

    fn manifest(&self, disk: &Disk) -> Option<&'a Manifest> {
        self.manifest_of(disk.id?, disk.point.as_ref()?)
    }

    fn manifest_of(&self, id: ClusterUuid, (volume, point): &Point) -> Option<&'a Manifest> {
        self.with(id).rfind(|manifest| manifest.disks[&id].has(*volume, point.version))
    }

    fn with(&self, id: ClusterUuid) -> impl DoubleEndedIterator<Item = &'a Manifest> {
        self.manifests.get(&id).into_iter().flatten().copied()
    }
}

/// The points of each machine of a plan. Those of a disk that has moved stay with its former machine.
pub fn points_by_machine<'t>(
    state: &ControlState,
    plan: &Plan,
    timelines: &'t Timelines,
) -> Vec<Vec<&'t Arrival>> {
    let places = BTreeMap::from_iter(
        plan.machines.iter().enumerate().map(|(place, machine)| ((&machine.remote, &machine.name), place)),
    );
    let (mut remotes, mut points) = (BTreeMap::new(), vec![Vec::new(); plan.machines.len()]);
    for (place, Machine { remote, name, disks, .. }) in plan.machines.iter().enumerate() {
        let described = remotes.entry(remote).or_insert_with(|| Descriptions::of(state, remote));
        for (id, volume) in disks.iter().filter_map(|disk| Some((disk.id, disk.volume?))) {
            for arrival in timelines.get(&volume).into_iter().flatten() {
                let then = id.and_then(|id| {
                    Some(
                        &described.manifest_of(id, &(volume, arrival.point.clone()))?.disks[&id]
                            .entry
                            .machine,
                    )
                });
                let former = then.filter(|then| *then != name).and_then(|then| places.get(&(remote, then)));
                points[former.copied().unwrap_or(place)].push(arrival);
            }
        }
    }
    points
}
