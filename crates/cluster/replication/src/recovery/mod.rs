//! Recovery by label: which disks each machine of a platform gets, under which names, and from which recovery point.
//!
//! [`plan`] reads only the control state, and changes nothing. Its guarantees:
//! - the ready disks of a machine have the same cut, unless [`Selection::may_mix_points`];
//! - a machine has the disks, names and labels of its cut's manifest, whatever the source has done since. A disk that it lacks is missing;
//! - no two ready disks have the same name, and none has the name of a volume that cannot give way;
//! - every disk that the source has announced is listed, with the reason if it is left out.

pub mod failback;
pub mod orphans;
mod points;
pub mod promotion;
pub mod rehearsal;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use self::points::Descriptions;
pub use self::points::points_by_machine;
use super::catalog::entry_of;
use super::incoming::{awaited_copy, is_taking_copy, origin_of};
use super::records::by_identity;
use super::timeline::Arrival;
use gemel_base::units::VolumeId;
use gemel_cluster::name::{PolicyName, RemoteName, VolumeName};
use gemel_cluster::state::catalog::{Departure, Entry};
use gemel_cluster::state::replication::{ReceivedPoint, Replication, ReplicationRole};
use gemel_cluster::state::volume::VolumeRecord;
use gemel_cluster::state::{ClusterUuid, ControlState};

/// The machines that have a disk with a label.
#[derive(Clone, Debug, Default)]
pub struct Selection {
    /// The label's key.
    pub key: String,
    /// The label's value.
    pub value: String,
    /// Only the volumes of this remote.
    pub remote: Option<RemoteName>,
    /// Disregards what the source has deleted or stopped replicating since then, in milliseconds since the Unix epoch.
    pub deleted_since_ms: Option<u64>,
    /// Uses the manifests of this time, and leaves out the replicas that were created later.
    pub catalog_at_ms: Option<u64>,
    /// The present time. A replica that seems newer was created under a wrong clock, and is not left out.
    pub now_ms: Option<u64>,
    /// Accepts disks whose last recovery points differ, because all will be rolled back to an earlier one.
    pub may_mix_points: bool,
    /// Uses the last of these points that had arrived by `catalog_at_ms`, in place of the newest.
    pub timelines: Option<crate::timeline::Timelines>,
    /// Only these disks, whatever their labels, and the deleted ones that have the label.
    pub only: Option<BTreeSet<ClusterUuid>>,
    /// Only these volumes, whatever the source has done with them since.
    pub volumes: Option<BTreeSet<VolumeId>>,
    /// Takes the disks as their source has them now, in place of the manifests. A switch has proved that the data is the same.
    pub is_current: bool,
    /// Only the machines that have this disk, or its cut.
    pub with_disk: Option<ClusterUuid>,
}

/// What a promotion would do.
#[derive(Clone, Debug, Default)]
pub struct Plan {
    /// By remote and name.
    pub machines: Vec<Machine>,
}

/// The volumes that their source replicates at one cut.
#[derive(Clone, Debug)]
pub struct Machine {
    /// The source.
    pub remote: RemoteName,
    /// The label that groups them there, as `KEY=VALUE`, or the name of the first.
    pub name: String,
    /// When the source had the state of the chosen recovery point. See [`crate::age_ms`].
    pub point_unix_ms: Option<u64>,
    /// By name.
    pub disks: Vec<Disk>,
}

/// A volume of a machine.
#[derive(Clone, Debug)]
pub struct Disk {
    /// Its identity in both clusters.
    pub id: Option<ClusterUuid>,
    /// Its name, labels and description at the source. Its own, once it is promoted or if the source has sent none.
    pub entry: Entry,
    /// Its volume here.
    pub volume: Option<VolumeId>,
    /// Its last recovery point, and the volume that has it: `volume` or its incoming copy.
    pub point: Option<(VolumeId, ReceivedPoint)>,
    /// What a promotion does with it.
    pub state: DiskState,
}

/// What a promotion does with a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskState {
    /// It is promoted.
    Ready,
    /// Its promotion has begun.
    Promoting,
    /// It is writable already.
    Promoted,
    /// It has no recovery point.
    NoPoint,
    /// It lacks the recovery point of the machine's other disks.
    OtherPoint,
    /// It has the chosen point, but another volume has its name.
    NameTaken,
    /// It has the chosen point, but another disk of the machine cannot have its name.
    Blocked,
    /// It was accepted, and nothing has arrived from the remote. A partial promotion makes it writable again, as it was.
    NotSent,
    /// The source has deleted it.
    Deleted,
    /// The source has stopped replicating it.
    Stopped,
    /// A newer disk has its name.
    Replaced,
}

impl Selection {
    /// The selection of a label, given as `KEY=VALUE`.
    pub fn of(label: &str) -> Self {
        let (key, value) = label.split_once('=').unwrap_or_default();
        Self { key: key.to_owned(), value: value.to_owned(), ..Self::default() }
    }

    /// The label as `KEY=VALUE`.
    pub fn label(&self) -> String {
        format!("{}={}", self.key, self.value)
    }

    pub(crate) fn matches(&self, labels: &BTreeMap<String, String>) -> bool {
        labels.get(&self.key) == Some(&self.value)
    }

    /// Adds the disks that have had the label at any recorded time, and the rest of their machines. An intruder may have removed it.
    #[must_use]
    pub fn with_former_disks(self, state: &ControlState) -> Self {
        let (mut remotes, mut only) =
            (BTreeMap::new(), BTreeSet::from_iter(plan(state, &self).disks().filter_map(|disk| disk.id)));
        for (_, own) in state.replications().filter(|(_, own)| own.is_read_only()) {
            let described =
                remotes.entry(&own.remote).or_insert_with(|| Descriptions::of(state, &own.remote));
            only.extend(own.id.filter(|id| described.all(*id).any(|entry| self.matches(&entry.labels))));
        }
        for manifest in remotes.into_keys().flat_map(|remote| state.manifests(remote)) {
            let labelled = manifest.disks.values().filter(|member| self.matches(&member.entry.labels));
            let machines = BTreeSet::from_iter(labelled.map(|member| &member.entry.machine));
            only.extend(
                manifest
                    .disks
                    .iter()
                    .filter(|(_, member)| machines.contains(&member.entry.machine))
                    .map(|(id, _)| *id),
            );
        }
        Self { only: Some(only), ..self }
    }

    /// The failure if it selects nothing.
    fn not_found(&self) -> crate::Failure {
        crate::FailureKind::NotFound.because(match self.timelines {
            Some(_) => gemel_message::message!("recovery-no-replicas-then", label = self.label()),
            None => gemel_message::message!("recovery-no-replicas", label = self.label()),
        })
    }

    /// Whether a machine is what its manifest says. It is not if it gets the labels of another time than its data.
    fn follows_manifests(&self) -> bool {
        !self.is_current && self.volumes.is_none() && self.catalog_at_ms.is_some() == self.timelines.is_some()
    }

    fn lists(&self, disk: &Disk) -> bool {
        self.only.as_ref().zip(disk.id).is_some_and(|(only, id)| only.contains(&id))
    }

    fn allows(&self, remote: &RemoteName) -> bool {
        self.remote.as_ref().is_none_or(|only| only == remote)
    }
}

impl Plan {
    /// The disks of all machines.
    pub fn disks(&self) -> impl Iterator<Item = &Disk> {
        self.machines.iter().flat_map(|machine| &machine.disks)
    }
}

impl Disk {
    fn cut(&self) -> Option<u32> {
        self.point.as_ref()?.1.cut
    }
}

impl DiskState {
    /// Its name in the API.
    pub fn name(self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::Promoting => "promoting",
            Self::Promoted => "promoted",
            Self::NoPoint => "no-point",
            Self::OtherPoint => "other-point",
            Self::NameTaken => "name-taken",
            Self::Blocked => "blocked",
            Self::NotSent => "not-sent",
            Self::Deleted => "deleted",
            Self::Stopped => "stopped",
            Self::Replaced => "replaced",
        }
    }

    /// Whether the machine needs the disk, and a promotion cannot give it the source's data.
    pub fn is_missing(self) -> bool {
        matches!(self, Self::NoPoint | Self::OtherPoint | Self::NameTaken | Self::Blocked | Self::NotSent)
    }

    /// Whether the disk is no longer part of the machine.
    pub fn is_former(self) -> bool {
        matches!(self, Self::Deleted | Self::Stopped | Self::Replaced)
    }

    /// Whether it gets its name.
    fn is_usable(self) -> bool {
        self.has_begun() || matches!(self, Self::Ready | Self::NotSent)
    }

    fn has_begun(self) -> bool {
        matches!(self, Self::Promoting | Self::Promoted)
    }
}

/// Plans the recovery of the selected machines. The clones of a rehearsal give way.
pub fn plan(state: &ControlState, selection: &Selection) -> Plan {
    match rehearsal::clear_selection(state, selection) {
        Ok((cleared, _)) => plan_as_is(&cleared, selection),
        Err(_) => plan_as_is(state, selection),
    }
}

/// Refuses a time at which a selected disk was in use at this site, or had not been received again since.
///
/// # Errors
/// With the nearest times that have recovery points.
pub fn check_time(state: &ControlState, selection: &Selection) -> Result<(), crate::Failure> {
    let Some((timelines, at_ms)) = selection.timelines.as_ref().zip(selection.catalog_at_ms) else {
        return Ok(());
    };
    let gap = |disk: &Disk| {
        let (id, point) = disk.point.as_ref().filter(|_| disk.state == DiskState::Ready)?;
        let arrivals = timelines.get(id)?;
        let own = arrivals.iter().find(|arrival| arrival.point.version == point.version)?;
        let show = |arrival: &Arrival| crate::points::show_time(arrival.unix_ms.next_multiple_of(1000));
        let nearest = std::iter::once(own).chain(arrivals.iter().find(|arrival| arrival.unix_ms > at_ms));
        state.role_history(*id).was_promoted_between(own.unix_ms, at_ms).then(|| {
            let times = Vec::from_iter(nearest.map(show)).join(", ");
            gemel_message::message!("recovery-time-during-stay", volume = disk.entry.name, times)
        })
    };
    plan(state, selection)
        .disks()
        .find_map(gap)
        .map_or(Ok(()), |reason| Err(crate::admission::refused(reason)))
}

/// The replicas that were one machine with this one at a time. An intruder may have split their group since.
pub fn former_group(state: &ControlState, own: &Replication, at_ms: u64) -> BTreeSet<ClusterUuid> {
    let described = Descriptions::of(state, &own.remote);
    let machine = |id: ClusterUuid| {
        let entry = described.at(id, at_ms).filter(|entry| entry.departure.is_none())?;
        Some((entry.machine, entry.policy))
    };
    let Some(wanted) = own.id.and_then(machine) else { return BTreeSet::new() };
    let replicas =
        state.replications().filter(|(_, other)| other.remote == own.remote && other.is_read_only());
    replicas.filter_map(|(_, other)| other.id).filter(|id| machine(*id).as_ref() == Some(&wanted)).collect()
}

fn plan_as_is(state: &ControlState, selection: &Selection) -> Plan {
    let remotes = state
        .remotes()
        .map(|(name, _)| name)
        .chain(state.replications().map(|(_, replication)| &replication.remote));
    let mut plan = Plan::default();
    for remote in BTreeSet::from_iter(remotes).into_iter().filter(|remote| selection.allows(remote)) {
        let described = Descriptions::of(state, remote);
        let mut disks = disks_of(state, remote, &described, selection);
        add_relabelled(&mut disks, &described, selection);
        if selection.only.is_some() {
            disks.retain(|disk| {
                selection.lists(disk)
                    || disk.state == DiskState::Deleted && selection.matches(&disk.entry.labels)
            });
        }
        if let Some(volumes) = &selection.volumes {
            disks.retain(|disk| disk.volume.is_some_and(|id| volumes.contains(&id)));
        }
        keep_unreplaced(state, &mut disks);
        mark_replaced(&mut disks, &described);
        let mut machines: BTreeMap<(String, Option<PolicyName>), Vec<Disk>> = BTreeMap::new();
        for disk in disks {
            machines.entry((disk.entry.machine.clone(), disk.entry.policy.clone())).or_default().push(disk);
        }
        let (mut planned, mut cuts) = (Vec::new(), Vec::new());
        for ((name, _), mut disks) in machines {
            if selection.only.is_none()
                && selection.volumes.is_none()
                && disks.iter().all(|disk| disk.state.is_former() || !selection.matches(&disk.entry.labels))
            {
                disks.retain(|disk| selection.matches(&disk.entry.labels));
            }
            let chosen = described.choose(&mut disks, selection);
            cuts.push(chosen.map(|(cut, _)| cut));
            let point_unix_ms = chosen.map(|(_, unix_ms)| unix_ms);
            planned.push(Machine { remote: remote.clone(), name, point_unix_ms, disks });
        }
        described.add_departed(&mut planned, &cuts, selection);
        if let Some(id) = selection.with_disk {
            let named =
                planned.iter().position(|machine| machine.disks.iter().any(|disk| disk.id == Some(id)));
            let mut kept = cuts.iter().enumerate().map(|(index, cut)| {
                named.is_some_and(|named| index == named || cut.is_some() && *cut == cuts[named])
            });
            planned.retain(|_| kept.next() == Some(true));
        }
        for machine in &mut planned {
            described.add_missing(state, machine, selection);
            machine.disks.sort_by(|one, other| one.entry.name.cmp(&other.entry.name));
        }
        plan.machines.extend(planned.into_iter().filter(|machine| !machine.disks.is_empty()));
    }
    // A machine that is left out keeps its names, which another may have counted on.
    while mark_conflicts(state, &mut plan) {}
    plan
}

fn disks_of(
    state: &ControlState,
    remote: &RemoteName,
    described: &Descriptions<'_>,
    selection: &Selection,
) -> Vec<Disk> {
    let (catalog, local) = (state.catalog(remote), by_identity(state, remote));
    let is_own = |(record, replication): &(&VolumeRecord, &Replication)| {
        replication.remote == *remote && origin_of(state, record.id).is_none()
    };
    let present = state
        .replications()
        .filter(is_own)
        .filter_map(|(record, replication)| disk_of(state, (record, replication), described, selection));
    // A disk that was deleted after its promotion is not missing.
    let is_absent = |id: &ClusterUuid| match local.get(id) {
        Some((record, own)) => record.is_deleted() && own.role != ReplicationRole::Promoted,
        // An intruder may have invented it since the selected time.
        None if selection.timelines.is_some() => false,
        None => catalog.departures.iter().all(|(departed, _)| departed != id),
    };
    // A replica may have been pruned since the selected time.
    let is_needed = |id: &ClusterUuid, entry: &Entry| {
        let at_ms = selection.catalog_at_ms.filter(|_| selection.timelines.is_some());
        entry.departure.is_none_or(|(_, departed_ms)| {
            let known = at_ms.zip(local.get(id));
            known.is_some_and(|(at_ms, (record, _))| (record.created_unix_ms..departed_ms).contains(&at_ms))
        })
    };
    let absent = catalog.entries.iter().filter(|(id, entry)| is_needed(id, entry) && is_absent(id));
    let absent = absent.map(|(id, entry)| Disk {
        id: Some(*id),
        entry: entry.clone(),
        volume: None,
        point: None,
        state: DiskState::NoPoint,
    });
    present.chain(absent).collect()
}

/// `None` for a source that the remote has not taken over, for a writable volume that has left its machine, and for a replica
/// that is newer than the selected catalogue.
fn disk_of(
    state: &ControlState,
    (record, own): (&VolumeRecord, &Replication),
    described: &Descriptions<'_>,
    selection: &Selection,
) -> Option<Disk> {
    let point_of =
        |id| Some((id, state.replication(id)?.shown().filter(|point| point.cut.is_some())?.clone()));
    let is_dated =
        selection.now_ms.is_none_or(|now_ms| crate::age_ms(record.created_unix_ms, now_ms).is_some());
    if own.replica().is_some()
        && is_dated
        && selection.catalog_at_ms.is_some_and(|at_ms| record.created_unix_ms > at_ms)
    {
        return None;
    }
    let copy = awaited_copy(state, record.id);
    let history = state.role_history(record.id);
    // A volume that a switch has just handed over has that cut as its contents.
    let handed_over = history.last_sent.filter(|_| {
        history.is_handed_over && own.replica().is_some_and(|replica| replica.has_unsaved_contents)
    });
    let handed_over = handed_over.map(|cut| ReceivedPoint {
        name: String::new(),
        version: Default::default(),
        cut: Some(cut.id),
        unix_ms: own.since_unix_ms,
    });
    let newest = point_of(record.id)
        .or_else(|| copy.and_then(point_of))
        .or(handed_over.map(|point| (record.id, point)));
    let earlier = described
        .arrived(own.id, record.id, selection)
        .last()
        .map(|arrival| (record.id, arrival.point.clone()));
    let is_sent = own.source().is_some() && copy.is_none();
    let point = if selection.timelines.is_some() && !is_sent { earlier } else { newest };
    let known = match own.id {
        _ if is_sent => state.catalog_entry(own).cloned(),
        id => id.and_then(|id| {
            described.entry(id, point.as_ref(), own.role == ReplicationRole::Promoted, selection)
        }),
    };
    let known = known.as_ref();
    let departure = known.and_then(|entry| entry.departure);
    let is_regarded = |ms: u64| selection.deleted_since_ms.is_none_or(|since| ms < since);
    let departure =
        departure.filter(|(_, ms)| selection.volumes.is_none() && (point.is_none() || is_regarded(*ms)));
    let disk_state = match (&own.role, departure) {
        // Promoting a disk that had left its machine has not begun that machine's recovery.
        (ReplicationRole::Promoted, Some((_, ms))) if ms < own.since_unix_ms && is_regarded(ms) => {
            return None;
        }
        (ReplicationRole::Promoted, _) => DiskState::Promoted,
        (ReplicationRole::Promoting(_), _) => DiskState::Promoting,
        _ if is_taking_copy(state, record.id) => DiskState::Promoting,
        _ if state.is_closed_by_switch(record.id) => DiskState::Promoting,
        (ReplicationRole::Source(_), _) if copy.is_none() && is_running_here(state, record, own) => {
            DiskState::Promoted
        }
        (ReplicationRole::Source(_), _) if known.is_none_or(|entry| entry.is_unlisted) && copy.is_none() => {
            return None;
        }
        // The remote has deleted its copy, and follows this volume again.
        (ReplicationRole::Source(source), Some((_, ms)))
            if source.last.is_some_and(|cut| cut.unix_ms > ms) =>
        {
            return None;
        }
        (_, Some((Departure::Deleted, _))) => DiskState::Deleted,
        (_, Some((Departure::Stopped, _))) => DiskState::Stopped,
        _ if point.is_some() => DiskState::Ready,
        _ if has_own_contents(own) && selection.timelines.is_none() => DiskState::NotSent,
        _ => DiskState::NoPoint,
    };
    // It stays here after a failback, and would keep the rest of its machine from ever being promoted.
    if disk_state == DiskState::Promoted && record.is_retired() {
        return None;
    }
    let entry = match known {
        Some(known) if disk_state == DiskState::NotSent => as_it_was(state, record, known),
        // This cluster's own labels may put a disk that is chosen by name in a scope or under a policy.
        Some(known) if selection.key.is_empty() => known.additions_to(record),
        Some(known) if !disk_state.has_begun() => known.clone(),
        Some(known) => {
            Entry { machine: known.machine.clone(), policy: known.policy.clone(), ..entry_of(record) }
        }
        None => {
            let first = state.replication_group(own).next().map_or(record, |(first, _)| first);
            // A rehearsal may have set it aside for the disk that has replaced it.
            let stem = record.name.as_str().rsplit_once('.').and_then(|(stem, _)| stem.parse().ok());
            let stem = stem
                .filter(|_| disk_state == DiskState::NotSent && crate::names::has_spare_name(state, record));
            let name = stem.unwrap_or_else(|| record.name.clone());
            Entry { name, machine: first.name.to_string(), ..entry_of(record) }
        }
    };
    let entry = if selection.key.is_empty() { Entry { name: record.name.clone(), ..entry } } else { entry };
    Some(Disk { id: own.id, entry, volume: Some(record.id), point, state: disk_state })
}

/// A disk that has got the label since its last cut is taken as it is now, unless the machine of that cut has the label.
fn add_relabelled(disks: &mut [Disk], described: &Descriptions<'_>, selection: &Selection) {
    let machine = |disk: &Disk| (disk.entry.machine.clone(), disk.entry.policy.clone());
    let labelled =
        disks.iter().filter(|disk| !disk.state.is_former() && selection.matches(&disk.entry.labels));
    let selected = BTreeSet::from_iter(labelled.map(machine));
    let is_left_out = |disk: &&mut Disk| {
        selection.catalog_at_ms.is_none()
            && disk.state == DiskState::Ready
            && !selected.contains(&machine(disk))
    };
    for disk in disks.iter_mut().filter(is_left_out) {
        if let Some(now) = disk
            .id
            .and_then(|id| described.catalog.entries.get(&id))
            .filter(|now| selection.matches(&now.labels))
        {
            disk.entry = now.clone();
        }
    }
}

/// Whether a switch shows that a source is the copy in use, or the source stands in for a volume of the remote.
fn is_running_here(state: &ControlState, record: &VolumeRecord, own: &Replication) -> bool {
    let stands_in = state.is_third_site_of(&own.remote) && own.id != Some(state.volume_uuid(record));
    stands_in || state.switch_of(record.id).is_some()
}

/// Whether a replica shows what it had when it was accepted.
fn has_own_contents(own: &Replication) -> bool {
    own.replica().is_some_and(|replica| {
        replica.has_unsaved_contents || replica.shown.as_ref().is_some_and(|point| point.cut.is_none())
    })
}

/// The entry of a volume that keeps its own contents.
fn as_it_was(state: &ControlState, record: &VolumeRecord, known: &Entry) -> Entry {
    let name = if crate::names::has_spare_name(state, record) { &known.name } else { &record.name };
    let labels = Some(record.shown_labels().into_owned()).filter(|own| !own.is_empty());
    Entry {
        name: name.clone(),
        labels: labels.unwrap_or_else(|| known.labels.clone()),
        machine: known.machine.clone(),
        policy: known.policy.clone(),
        ..entry_of(record)
    }
}

/// A failback may be interrupted before the successor of a deleted disk has arrived. Its machine then needs the old disk.
fn keep_unreplaced(state: &ControlState, disks: &mut [Disk]) {
    let absent = BTreeSet::from_iter(
        disks.iter().filter(|disk| disk.state == DiskState::NoPoint).map(|disk| disk.entry.name.clone()),
    );
    for disk in
        disks.iter_mut().filter(|disk| disk.state == DiskState::Deleted && absent.contains(&disk.entry.name))
    {
        if disk.volume.and_then(|id| state.replication(id)).is_some_and(has_own_contents) {
            disk.state = DiskState::NotSent;
        }
    }
}

/// Sorts one remote's disks by name, and leaves each name to the current disk that has data. One that the source has renamed since its
/// last cut takes its new name.
fn mark_replaced(disks: &mut [Disk], described: &Descriptions<'_>) {
    let rank = |disk: &Disk| {
        let unix_ms = disk.point.as_ref().map(|(_, point)| point.unix_ms);
        (disk.state.has_begun(), disk.state == DiskState::Ready, disk.entry.departure.is_none(), unix_ms)
    };
    disks.sort_by(|one, other| one.entry.name.cmp(&other.entry.name).then(rank(other).cmp(&rank(one))));
    for namesakes in disks.chunk_by_mut(|one, other| one.entry.name == other.entry.name) {
        for disk in namesakes.iter_mut().filter(|disk| disk.state.is_usable()).skip(1) {
            let now = disk.id.and_then(|id| described.catalog.entries.get(&id));
            match now.filter(|now| {
                now.departure.is_none() && now.name != disk.entry.name && disk.state == DiskState::Ready
            }) {
                Some(now) => disk.entry.name = now.name.clone(),
                None => disk.state = DiskState::Replaced,
            }
        }
    }
}

/// Leaves out each machine with a disk that cannot have its name. Returns whether there was any.
fn mark_conflicts(state: &ControlState, plan: &mut Plan) -> bool {
    let mut wanted: BTreeMap<VolumeName, usize> = BTreeMap::new();
    for disk in plan.disks().filter(|disk| disk.state == DiskState::Ready) {
        *wanted.entry(disk.entry.name.clone()).or_default() += 1;
    }
    let moving = plan.disks().filter(|disk| matches!(disk.state, DiskState::Ready | DiskState::Deleted));
    let (moving, mut is_any): (BTreeSet<_>, _) = (moving.filter_map(|disk| disk.volume).collect(), false);
    for Machine { remote, disks, .. } in &mut plan.machines {
        let gives_way = |holder: &VolumeRecord| {
            let is_replica = state
                .replication(holder.id)
                .is_some_and(|replication| replication.remote == *remote && replication.replica().is_some());
            moving.contains(&holder.id) || is_replica && !is_taking_copy(state, holder.id)
        };
        let is_taken =
            |name: &VolumeName| wanted.get(name) > Some(&1) || !state.volume(name).is_none_or(gives_way);
        if disks.iter().any(|disk| disk.state == DiskState::Ready && is_taken(&disk.entry.name)) {
            is_any = true;
            for disk in disks.iter_mut().filter(|disk| disk.state == DiskState::Ready) {
                disk.state =
                    if is_taken(&disk.entry.name) { DiskState::NameTaken } else { DiskState::Blocked };
            }
        }
    }
    is_any
}
