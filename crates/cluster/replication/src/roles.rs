//! What administrators do: start, change and stop a replication, promote replicas, and reverse the direction.
//!
//! Except for [`Replicator::accept`] and [`Replicator::remove`], each act applies to the volume's whole group. Any node
//! can perform it; the primaries do the rest.

use std::collections::BTreeMap;

use super::admission::{is_accepted, refused};
use super::frame::{Intent, MAX_GROUP_VOLUMES};
use super::incoming::{awaited_copy, copy_of, is_taking_copy, origin_of};
use super::records::{Group, group_of, superseded};
use super::recovery::rehearsal::{check_not_member, clear_replicas, renamed_replica};
use super::{Failure, FailureKind, Replicator, Site};
use gemel_base::units::VolumeId;
use gemel_cluster::name::{RemoteName, VolumeName};
use gemel_cluster::state::replication::{
    ReplicaState, Replication, ReplicationCommand, ReplicationRole, SourceState,
};
use gemel_cluster::state::volume::VolumeRecord;
use gemel_cluster::state::{Command, ControlState, Rejection};
use gemel_message::message;

/// The volumes to replicate at one cut.
#[derive(Clone, Debug)]
pub struct NewReplication {
    /// Each volume, and its name at the remote if one is given.
    pub volumes: BTreeMap<VolumeName, Option<VolumeName>>,
    /// The destination.
    pub remote: RemoteName,
    pub settings: Settings,
}

/// Changes to a source's settings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    /// The time between recovery points.
    pub every_seconds: Option<u64>,
    /// The maximum age of the last one. By default, twice that time.
    pub objective_seconds: Option<u64>,
    /// Whether the schedule is suspended.
    pub is_paused: Option<bool>,
}

impl<S: Site> Replicator<S> {
    /// Starts to replicate volumes, if the remote accepts them. Volumes that are already sent there form a new group.
    ///
    /// # Errors
    /// Nothing has changed.
    pub async fn add(&self, new: NewReplication) -> Result<(), Failure> {
        check_group_size(new.volumes.len())?;
        let members = self
            .site
            .state(|state| new.volumes.keys().filter_map(|name| Some(state.volume(name)?.id)).collect());
        let (group, mut swap) = (self.group_number(&members, false), BTreeMap::new());
        for (volume, name) in &new.volumes {
            let (record, known) = self.find(volume)?;
            let mut own = self.new_record(&new.remote, volume);
            match &known {
                Some(known) if known.remote == new.remote && known.source().is_some() => own = known.clone(),
                Some(known) if known.is_read_only() => {
                    return Err(refused(message!("replica-not-sendable", volume, remote = known.remote)));
                }
                Some(known) => {
                    return Err(refused(message!("replication-exists", volume, remote = known.remote)));
                }
                None => own.id = Some(self.site.state(|state| state.volume_uuid(&record))),
            }
            let source = own.source().cloned().unwrap_or_default();
            own.role = ReplicationRole::Source(SourceState { pending: None, is_sent: false, ..source });
            own.group = group;
            Settings { is_paused: Some(false), ..new.settings }.apply(&mut own)?;
            request(&mut own, false);
            self.inherit_limits(&record, known.as_ref(), &new.remote).await?;
            self.choose_name(&record, &mut own, name.as_ref()).await?;
            swap.insert(record.id, (known.map(|known| known.revision), Some(own)));
        }
        self.site.apply(ReplicationCommand::Swap(swap)).await
    }

    /// Sets a source's name at the remote, and checks that the remote accepts the volume under it.
    async fn choose_name(
        &self,
        record: &VolumeRecord,
        own: &mut Replication,
        wanted: Option<&VolumeName>,
    ) -> Result<(), Failure> {
        own.remote_volume = wanted.unwrap_or(&own.remote_volume).clone();
        let (volume, remote, name) = (&record.name, &own.remote, &own.remote_volume);
        let rival = self.site.state(|state| {
            let mut others = state.replications().filter(|(other, _)| other.id != record.id);
            let is_rival = |theirs: &Replication| {
                theirs.source().is_some() && (&theirs.remote, &theirs.remote_volume) == (remote, name)
            };
            others.find(|(_, theirs)| is_rival(theirs)).map(|(other, _)| other.name.clone())
        });
        match (self.ask(record, own).await.map(|holding| holding.name), rival) {
            (Ok(Some(name)), _) if wanted.is_some_and(|wanted| *wanted != name) => {
                return Err(refused(message!("replica-named-otherwise", volume, remote, name)));
            }
            (Ok(Some(name)), _) => own.remote_volume = name,
            // The remote's advice would be to overwrite the other volume's replica.
            (Ok(None) | Err(Failure { kind: FailureKind::Refused, .. }), Some(other)) => {
                return Err(refused(message!("replica-name-in-use", other, remote, name)));
            }
            (asked, _) => drop(asked?),
        }
        Ok(())
    }

    /// Changes the schedule of a source.
    ///
    /// # Errors
    /// Nothing has changed.
    pub async fn set(&self, volume: &VolumeName, settings: Settings) -> Result<(), Failure> {
        self.modify_sources(volume, |replication| settings.apply(replication)).await
    }

    /// Requests a transfer now, which compares all data if `verifies`. Returns the request's number.
    ///
    /// # Errors
    /// If the volume is not a source.
    pub async fn request(&self, volume: &VolumeName, verifies: bool) -> Result<u64, Failure> {
        let (id, now_ms) = (self.find_source(volume)?, self.now_ms());
        self.modify(id, |_, group| {
            for own in group.values_mut() {
                request(own, verifies);
                // A cluster that stands in for the remote hands the volume back for a day from here.
                if own.source().is_some_and(|source| source.last.is_some()) {
                    own.since_unix_ms = now_ms;
                }
            }
            Ok(group.get(&id).and_then(Replication::source).ok_or_else(superseded)?.requests)
        })
        .await
    }

    /// Stops replicating a volume that this node serves. Recovery points stay, here and at the remote.
    ///
    /// # Errors
    /// If the volume is a replica.
    pub async fn remove(&self, volume: &VolumeName) -> Result<(), Failure> {
        let (record, _) = self.find(volume)?;
        self.site.state(|state| self.check_served(state, &record))?;
        // Without its origin's record, it would be an ordinary replica that nobody has agreed to store.
        let copy = self.site.state(|state| {
            state.replication(record.id)?.source()?;
            Some(copy_of(state, record.id)?.0.id)
        });
        if let Some(copy) = copy {
            self.discard_copy(copy).await?;
        }
        self.modify(record.id, |_, group| match group.remove(&record.id) {
            Some(own) if own.is_read_only() => Err(refused(message!("replica-not-removable", volume))),
            _ => Ok(()),
        })
        .await?;
        self.drop_cuts(record.id).await.map(drop)
    }

    /// Begins to make a replica and its group writable, at the recovery point that they show. A source takes the recovery
    /// point of its incoming copy. Returns those volumes.
    ///
    /// # Errors
    /// If there is no such recovery point, or hosts use a source.
    pub async fn promote(&self, volume: &VolumeName) -> Result<Vec<VolumeId>, Failure> {
        let renamed =
            self.site.state(|state| renamed_replica(state, volume).map(|record| record.name.clone()));
        let volume = renamed.as_ref().unwrap_or(volume);
        let (id, now_ms) = (self.find_ordinary(volume)?.0.id, self.now_ms());
        let select = |state: &ControlState| {
            let copy = awaited_copy(state, id).filter(|copy| {
                state.replication(*copy).is_some_and(|replication| replication.shown().is_some())
            });
            let group = group_of(state, copy.unwrap_or(id))?;
            let origins = group.keys().filter_map(|member| Some(origin_of(state, *member)?.0.id));
            Ok(group.keys().copied().chain(origins).collect::<Vec<_>>())
        };
        let members = self.site.state(select)?;
        for member in &members {
            let (record, own) = self.record(*member)?;
            let copy = self.site.state(|state| awaited_copy(state, *member));
            if own.source().is_some() && copy.is_some_and(|copy| members.contains(&copy)) {
                self.check_unused(&record).await?;
            }
        }
        self.modify_with(select, |state, records| {
            let members: Vec<_> =
                records.keys().copied().filter(|id| origin_of(state, *id).is_none()).collect();
            let promoted: Vec<_> = members
                .into_iter()
                .filter(|member| begin_promotion(state, records, *member, now_ms))
                .collect();
            match records.get(&id).and_then(Replication::source) {
                _ if promoted.contains(&id) => {
                    let (cleared, mut commands) = clear_replicas(state, &promoted)?;
                    let described =
                        promoted.iter().filter_map(|member| description(&cleared, *member, *member == id));
                    commands.extend(described.flatten());
                    Ok((promoted, commands))
                }
                Some(_) if awaited_copy(state, id).is_none() => {
                    Err(refused(message!("replication-not-a-replica", volume)))
                }
                _ => Err(refused(message!("replica-has-no-point", volume))),
            }
        })
        .await
    }

    /// Makes promoted volumes the source, and sends them to the remote. `to` replaces a remote that is gone. Other members
    /// of the group that the remote no longer replicates are left out. Returns the volumes.
    ///
    /// # Errors
    /// If the remote refuses. If it became unreachable, it may expect some of the volumes already; repeat the act.
    pub async fn reverse(
        &self,
        volume: &VolumeName,
        to: Option<RemoteName>,
    ) -> Result<Vec<VolumeId>, Failure> {
        let id = self.find(volume)?.0.id;
        let mut promoted = self.site.state(|state| group_of(state, id))?;
        if self.site.state(|state| promoted.keys().any(|member| is_promoting(state, *member))) {
            return Err(FailureKind::Stale.because(message!("replica-promoting", volume)));
        }
        promoted.retain(|_, replication| replication.role == ReplicationRole::Promoted);
        if !promoted.contains_key(&id) {
            return Err(refused(message!("replication-not-promoted", volume)));
        }
        let mut group = Group::new();
        for (member, known) in &promoted {
            let record = self.record(*member)?.0;
            let mut own =
                Replication { remote: to.clone().unwrap_or_else(|| known.remote.clone()), ..known.clone() };
            own.id.get_or_insert_with(|| self.site.state(|state| state.volume_uuid(&record)));
            match self.offer(&record, &own, Intent::CheckReverse, None).await {
                Ok(_) => drop(group.insert(*member, own)),
                Err(failure) if *member != id && failure.kind == FailureKind::Retired => {}
                Err(reason) if *member != id && !reason.kind.is_transient() => {
                    let kind = reason.kind;
                    return Err(kind.because(message!(
                        "replication-member-refused",
                        volume = record.name,
                        reason
                    )));
                }
                Err(failure) => return Err(failure),
            }
        }
        for (member, own) in &group {
            let record = self.record(*member)?.0;
            self.inherit_limits(&record, promoted.get(member), &own.remote).await?;
            self.offer_reversal(&record, own).await?;
        }
        let (now_ms, retired) = (self.now_ms(), self.runtime.random());
        self.modify(id, |_, now| {
            now.iter_mut()
                .filter(|(id, _)| promoted.contains_key(id))
                .for_each(|(_, replication)| replication.group = retired);
            for (id, own) in &group {
                let now = now
                    .get_mut(id)
                    .filter(|now| now.role == ReplicationRole::Promoted)
                    .ok_or_else(superseded)?;
                let role = ReplicationRole::Source(SourceState::default());
                let (every_seconds, objective_seconds) =
                    valid_schedule(own.every_seconds, own.objective_seconds);
                *now = Replication {
                    role,
                    since_unix_ms: now_ms,
                    every_seconds,
                    objective_seconds,
                    ..own.clone()
                };
                request(now, false);
            }
            Ok(group.keys().copied().collect())
        })
        .await
    }

    /// Repeats the offer for a while, because a remote pair may have to move the incoming copy that it creates.
    pub(super) async fn offer_reversal(
        &self,
        record: &VolumeRecord,
        own: &Replication,
    ) -> Result<(), Failure> {
        self.site.before_remote_change().await;
        let deadline = self.after(REVERSAL_SECONDS);
        loop {
            match self.offer(record, own, Intent::Reverse, None).await {
                Err(failure) if failure.kind == FailureKind::Elsewhere && self.runtime.now() < deadline => {
                    self.runtime.sleep(self.second / 4).await
                }
                offered => return offered.map(drop),
            }
        }
    }

    /// Makes an existing volume the replica of its counterpart at the remote, or of whichever volume the remote offers
    /// under its name. Its contents are kept in a snapshot, and only what differs from them is sent.
    ///
    /// # Errors
    /// If hosts use the volume.
    pub async fn accept(&self, volume: &VolumeName, remote: &RemoteName) -> Result<(), Failure> {
        let (record, known) = self.find_ordinary(volume)?;
        if self.site.state(|state| is_promoting(state, record.id)) {
            return Err(FailureKind::Stale.because(message!("replica-promoting", volume)));
        }
        if !known.as_ref().is_some_and(Replication::is_read_only) {
            self.check_unused(&record).await?;
        }
        self.inherit_limits(&record, known.as_ref(), remote).await?;
        let (mut own, expected) =
            (self.new_record(remote, volume), known.as_ref().map(|known| known.revision));
        if let Some(known) = &known {
            (own.id, own.remote_volume) = (known.id, known.remote_volume.clone());
        }
        match known.filter(Replication::is_read_only) {
            Some(known) => {
                // Without an identity, it is open to a new source.
                own.id = known.id.filter(|_| is_accepted(&known));
                (own.role, own.every_seconds, own.objective_seconds) =
                    (known.role, known.every_seconds, known.objective_seconds);
                self.site.apply(ReplicationCommand::Swap([(record.id, (expected, Some(own)))].into())).await
            }
            None => self.become_replica(&record, expected, own).await,
        }
    }

    async fn modify_sources(
        &self,
        volume: &VolumeName,
        change: impl Fn(&mut Replication) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let change = |_: &ControlState, group: &mut Group| group.values_mut().try_for_each(&change);
        self.modify(self.find_source(volume)?, change).await
    }

    fn find_source(&self, volume: &VolumeName) -> Result<VolumeId, Failure> {
        let (record, own) = self.record(self.find(volume)?.0.id)?;
        own.source().map(|_| record.id).ok_or_else(|| refused(message!("replication-not-a-source", volume)))
    }

    /// Like [`Self::find`], but refuses an incoming copy.
    fn find_ordinary(&self, copy: &VolumeName) -> Result<(VolumeRecord, Option<Replication>), Failure> {
        let found = self.find(copy)?;
        match self.site.state(|state| Some(origin_of(state, found.0.id)?.0.name.clone())) {
            Some(volume) => Err(refused(message!("replica-is-incoming", copy, volume))),
            None => Ok(found),
        }
    }

    fn find(&self, volume: &VolumeName) -> Result<(VolumeRecord, Option<Replication>), Failure> {
        self.site.state(|state| {
            let record = state.volume(volume).ok_or_else(|| Rejection::NoSuchVolume(volume.clone()))?;
            check_not_member(state, record)?;
            Ok((record.clone(), state.replication(record.id).cloned()))
        })
    }

    pub(super) fn new_record(&self, remote: &RemoteName, remote_volume: &VolumeName) -> Replication {
        Replication {
            revision: 0,
            remote: remote.clone(),
            remote_volume: remote_volume.clone(),
            id: None,
            group: self.runtime.random(),
            every_seconds: DEFAULT_EVERY_SECONDS,
            objective_seconds: 2 * DEFAULT_EVERY_SECONDS,
            since_unix_ms: self.now_ms(),
            role: ReplicationRole::Source(SourceState::default()),
        }
    }
}

impl Settings {
    /// The interval and the objective that a policy with these settings gives to `own`, or to a new replication. Values out of
    /// range are replaced, because they must not leave a volume without a replica.
    pub fn usable_schedule(self, own: Option<&Replication>) -> (u64, u64) {
        let present = own.map_or(DEFAULT_EVERY_SECONDS, |replication| replication.every_seconds);
        let every = self.every_seconds.unwrap_or(present).clamp(MIN_EVERY_SECONDS, MAX_SECONDS);
        let objective =
            self.objective_seconds.or(own.and_then(chosen_objective)).filter(|seconds| *seconds > every);
        (every, objective.unwrap_or(2 * every).min(2 * MAX_SECONDS))
    }

    pub(super) fn apply(self, own: &mut Replication) -> Result<(), Failure> {
        let every = self.every_seconds.unwrap_or(own.every_seconds);
        let objective = self.objective_seconds.or(chosen_objective(own)).unwrap_or(every.saturating_mul(2));
        if !(MIN_EVERY_SECONDS..=MAX_SECONDS).contains(&every) {
            return Err(FailureKind::Invalid.because(message!("replication-interval-invalid")));
        }
        if objective <= every || objective > 2 * MAX_SECONDS {
            return Err(FailureKind::Invalid.because(message!("replication-objective-invalid")));
        }
        (own.every_seconds, own.objective_seconds) = (every, objective);
        if let (ReplicationRole::Source(source), Some(is_paused)) = (&mut own.role, self.is_paused) {
            source.is_paused = is_paused;
            source.is_requested &= !is_paused;
        }
        Ok(())
    }
}

/// `None` for an objective that was left at its default, which follows the interval.
fn chosen_objective(own: &Replication) -> Option<u64> {
    (own.objective_seconds != own.every_seconds.saturating_mul(2)).then_some(own.objective_seconds)
}

/// The commands that give a volume its source's labels, description and settings, if its promotion is about to begin. A platform must not
/// see a disk that it has deleted, unless that is the one that was asked for.
pub(super) fn description(state: &ControlState, id: VolumeId, is_named: bool) -> Option<Vec<Command>> {
    let (record, own) = (state.volume_by_id(id)?, state.replication(id)?);
    let has_point = own.shown().is_some_and(|point| point.cut.is_some()) || awaited_copy(state, id).is_some();
    let entry = state.catalog_entry(own).filter(|entry| is_named || !entry.is_deleted())?;
    // This cluster's own labels may put the volume in a scope or under a policy.
    (has_point && !is_promoting(state, id))
        .then(|| entry.additions_to(record).commands(state, record, &record.name))
}

/// Makes a writable volume a replica. Its primary then keeps its contents in a snapshot.
pub(super) fn make_replica(own: &mut Replication, now_ms: u64) {
    own.role =
        ReplicationRole::Replica(ReplicaState { has_unsaved_contents: true, ..ReplicaState::default() });
    own.since_unix_ms = now_ms;
}

pub(super) fn check_group_size(count: usize) -> Result<(), Failure> {
    match count {
        1..=MAX_GROUP_VOLUMES => Ok(()),
        _ => {
            Err(FailureKind::Invalid.because(message!("replication-group-invalid", max = MAX_GROUP_VOLUMES)))
        }
    }
}

/// Begins the promotion of one volume among `records`. Returns whether the volume is or becomes writable by it.
pub(super) fn begin_promotion(state: &ControlState, records: &mut Group, id: VolumeId, now_ms: u64) -> bool {
    let copy = awaited_copy(state, id).and_then(|copy| records.get_mut(&copy));
    let group = copy.and_then(|copy| {
        copy.role = ReplicationRole::Promoting(copy.shown()?.clone());
        Some(copy.group)
    });
    let Some(own) = records.get_mut(&id) else { return false };
    let objective_seconds = state.objective_seconds(id, own);
    own.role = match (&own.role, group) {
        (ReplicationRole::Source(_), Some(_)) => {
            ReplicationRole::Replica(ReplicaState { has_unsaved_contents: true, ..ReplicaState::default() })
        }
        (ReplicationRole::Replica(_), Some(group)) => {
            own.group = group;
            return true;
        }
        (ReplicationRole::Replica(replica), None) if replica.has_unsaved_contents => {
            ReplicationRole::Promoted
        }
        (ReplicationRole::Replica(replica), None) if let Some(shown) = &replica.shown => {
            ReplicationRole::Promoting(shown.clone())
        }
        (ReplicationRole::Source(_) | ReplicationRole::Replica(_), None) => return false,
        (ReplicationRole::Promoting(_) | ReplicationRole::Promoted, _) => return true,
    };
    (own.since_unix_ms, own.group) = (now_ms, group.unwrap_or(own.group));
    // A reversal inherits the schedule, which an intruder at the source may have slowed.
    if objective_seconds < own.objective_seconds {
        let is_too_rare = own.every_seconds >= objective_seconds;
        let every_seconds = if is_too_rare { objective_seconds / 2 } else { own.every_seconds };
        (own.every_seconds, own.objective_seconds) = valid_schedule(every_seconds, objective_seconds);
    }
    true
}

pub(super) fn is_promoting(state: &ControlState, id: VolumeId) -> bool {
    let is_reset = state
        .replication(id)
        .is_some_and(|replication| matches!(replication.role, ReplicationRole::Promoting(_)));
    is_reset || is_taking_copy(state, id)
}

/// The nearest interval and objective that an administrator could have set. For values that a remote has chosen.
pub(super) fn valid_schedule(every_seconds: u64, objective_seconds: u64) -> (u64, u64) {
    let every_seconds = every_seconds.clamp(MIN_EVERY_SECONDS, MAX_SECONDS);
    (every_seconds, objective_seconds.clamp(every_seconds, 2 * MAX_SECONDS))
}

pub(super) fn request(own: &mut Replication, verifies: bool) {
    if let ReplicationRole::Source(source) = &mut own.role {
        source.requests += 1;
        source.is_requested = true;
        source.verifies |= verifies;
    }
}

const REVERSAL_SECONDS: u32 = 15;
const MIN_EVERY_SECONDS: u64 = 60;
const DEFAULT_EVERY_SECONDS: u64 = 900;
const MAX_SECONDS: u64 = 31 * 86_400;
