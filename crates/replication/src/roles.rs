//! What administrators do: start, change and stop a replication, promote replicas, and reverse the direction.
//!
//! Except for [`Replicator::accept`] and [`Replicator::remove`], each act applies to the volume's whole group. Any node
//! can perform it; the primaries do the rest.

use std::collections::{BTreeMap, BTreeSet};

use super::admission::refused;
use super::frame::Intent;
use super::records::{Group, group_of, superseded};
use super::{Failure, FailureKind, Replicator, Site};
use gemel_base::units::VolumeId;
use gemel_cluster::name::{RemoteName, VolumeName};
use gemel_cluster::state::replication::{Replication, ReplicationCommand, ReplicationRole, SourceState};
use gemel_cluster::state::volume::VolumeRecord;
use gemel_cluster::state::{ControlState, Rejection};
use gemel_message::message;

/// The volumes to replicate at one cut.
#[derive(Clone, Debug)]
pub struct NewReplication {
    /// Each volume, and its name at the remote.
    pub volumes: BTreeMap<VolumeName, VolumeName>,
    /// The destination.
    pub remote: RemoteName,
    /// The schedule.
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
        let names: BTreeSet<_> = new.volumes.values().collect();
        if !(1..=MAX_GROUP_VOLUMES).contains(&new.volumes.len()) || names.len() < new.volumes.len() {
            return Err(
                FailureKind::Invalid.because(message!("replication-group-invalid", max = MAX_GROUP_VOLUMES))
            );
        }
        let (group, mut swap) = (self.runtime.random(), BTreeMap::new());
        for (volume, remote_volume) in &new.volumes {
            let (record, known) = self.find(volume)?;
            let mut own = self.new_record(&new.remote, remote_volume);
            match &known {
                Some(known) if known.remote == new.remote && known.source().is_some() => own = known.clone(),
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
            self.offer(&record, &own, Intent::Check).await?;
            swap.insert(record.id, (known.map(|known| known.revision), Some(own)));
        }
        self.site.apply(ReplicationCommand::Swap(swap)).await
    }

    /// Changes the schedule of a source.
    ///
    /// # Errors
    /// Nothing has changed.
    pub async fn set(&self, volume: &VolumeName, settings: Settings) -> Result<(), Failure> {
        self.modify_sources(volume, |own| settings.apply(own)).await
    }

    /// Requests a transfer now, which compares all data if `verifies`. Returns the request's number.
    ///
    /// # Errors
    /// If the volume is not a source.
    pub async fn request(&self, volume: &VolumeName, verifies: bool) -> Result<u64, Failure> {
        let id = self.find_source(volume)?;
        self.modify(id, |_, group| {
            group.values_mut().for_each(|own| request(own, verifies));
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
        self.modify(record.id, |_, group| match group.remove(&record.id) {
            Some(own) if own.is_read_only() => Err(refused(message!("replica-not-removable", volume))),
            _ => Ok(()),
        })
        .await?;
        self.drop_cuts(record.id).await.map(drop)
    }

    /// Begins to make a replica and its group writable, at the recovery point that they show. Returns those volumes.
    ///
    /// # Errors
    /// If the volume is a source, or has no recovery point.
    pub async fn promote(&self, volume: &VolumeName) -> Result<Vec<VolumeId>, Failure> {
        let (id, now_ms) = (self.find(volume)?.0.id, self.now_ms());
        self.modify(id, |_, group| {
            for own in group.values_mut() {
                own.role = match own.replica() {
                    Some(replica) if replica.has_unsaved_contents => ReplicationRole::Promoted,
                    Some(replica) if let Some(shown) = &replica.shown => {
                        ReplicationRole::Promoting(shown.clone())
                    }
                    _ => continue,
                };
                own.since_unix_ms = now_ms;
            }
            match group[&id].role {
                ReplicationRole::Source(_) => Err(refused(message!("replication-not-a-replica", volume))),
                ReplicationRole::Replica(_) => Err(refused(message!("replica-has-no-point", volume))),
                _ => Ok(group.iter().filter(|(_, own)| own.replica().is_none()).map(|(id, _)| *id).collect()),
            }
        })
        .await
    }

    /// Makes promoted volumes the source, and the remote's volumes their replicas. `to` replaces a remote that is gone.
    /// Returns those volumes.
    ///
    /// # Errors
    /// If the remote refuses. If it became unreachable, some of its volumes may be replicas already; repeat the act.
    pub async fn reverse(
        &self,
        volume: &VolumeName,
        to: Option<RemoteName>,
    ) -> Result<Vec<VolumeId>, Failure> {
        let id = self.find(volume)?.0.id;
        let mut group = self.site.state(|state| group_of(state, id))?;
        group.retain(|_, own| own.role == ReplicationRole::Promoted);
        if !group.contains_key(&id) {
            return Err(refused(message!("replication-not-promoted", volume)));
        }
        for intent in [Intent::CheckReverse, Intent::Reverse] {
            for (id, own) in &mut group {
                let record = self.record(*id)?.0;
                own.remote = to.clone().unwrap_or_else(|| own.remote.clone());
                own.id.get_or_insert_with(|| self.site.state(|state| state.volume_uuid(&record)));
                self.offer(&record, own, intent.clone()).await?;
            }
        }
        let now_ms = self.now_ms();
        self.modify(id, |_, now| {
            for (id, own) in &group {
                let now = now
                    .get_mut(id)
                    .filter(|now| now.role == ReplicationRole::Promoted)
                    .ok_or_else(superseded)?;
                let role = ReplicationRole::Source(SourceState::default());
                // The remote chose the schedule.
                let every_seconds = own.every_seconds.clamp(MIN_EVERY_SECONDS, MAX_SECONDS);
                let objective_seconds = own.objective_seconds.clamp(every_seconds, 2 * MAX_SECONDS);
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

    /// Makes an existing volume the replica of whichever volume the remote offers under its name. Its contents are kept
    /// in a snapshot, and only what differs from them is sent.
    ///
    /// # Errors
    /// If hosts use the volume.
    pub async fn accept(&self, volume: &VolumeName, remote: &RemoteName) -> Result<(), Failure> {
        let (record, known) = self.find(volume)?;
        self.site.state(|state| state.remote(remote).map(drop))?;
        let mut own = self.new_record(remote, volume);
        match known {
            Some(known) if known.is_read_only() => {
                own.role = known.role;
                self.site
                    .apply(ReplicationCommand::Swap([(record.id, (Some(known.revision), Some(own)))].into()))
                    .await
            }
            known => {
                self.check_unused(&record).await?;
                self.become_replica(&record, known.map(|known| known.revision), own).await
            }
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

    fn find(&self, volume: &VolumeName) -> Result<(VolumeRecord, Option<Replication>), Failure> {
        self.site.state(|state| {
            let record = state.volume(volume).ok_or_else(|| Rejection::NoSuchVolume(volume.clone()))?;
            Ok((record.clone(), state.replication(record.id).cloned()))
        })
    }

    fn new_record(&self, remote: &RemoteName, remote_volume: &VolumeName) -> Replication {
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
    fn apply(self, own: &mut Replication) -> Result<(), Failure> {
        let every = self.every_seconds.unwrap_or(own.every_seconds);
        // An objective that was left at its default follows the schedule.
        let is_default = own.objective_seconds == own.every_seconds.saturating_mul(2);
        let objective = if is_default { every.saturating_mul(2) } else { own.objective_seconds };
        let objective = self.objective_seconds.unwrap_or(objective);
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

fn request(own: &mut Replication, verifies: bool) {
    if let ReplicationRole::Source(source) = &mut own.role {
        source.requests += 1;
        source.is_requested = true;
        source.verifies |= verifies;
    }
}

/// The size of a group snapshot.
const MAX_GROUP_VOLUMES: usize = 64;
const MIN_EVERY_SECONDS: u64 = 60;
const DEFAULT_EVERY_SECONDS: u64 = 900;
const MAX_SECONDS: u64 = 31 * 86_400;
