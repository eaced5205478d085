//! Decides whether a remote's offer is accepted, and for which volume. This is the boundary of trust: an offer reaches
//! only a replica of that remote, or creates a new one.

use super::frame::{Intent, Offer, Point};
use super::grouping;
use super::incoming::{copy_of, is_taking_copy, origin_of};
use super::mutant::{self, Mutant};
use super::names;
use super::pairing::paired;
use super::points::{self, cut_name};
use super::roles::valid_schedule;
use super::{Event, Failure, FailureKind, Replicator, Site};
use crate::Inquiry;
use gemel_base::units::VolumeId;
use gemel_cluster::name::{RemoteName, VolumeName};
use gemel_cluster::state::ControlState;
use gemel_cluster::state::replication::{ReplicaState, Replication, ReplicationCommand, ReplicationRole};
use gemel_cluster::state::volume::VolumeRecord;
use gemel_message::{Message, message};

impl<S: Site> Replicator<S> {
    /// Checks an offer and carries out a reversal. Returns the volume, unless it does not exist yet.
    pub(super) async fn admit(
        &self,
        remote: &RemoteName,
        offer: &Offer,
    ) -> Result<Option<VolumeId>, Failure> {
        let Some(id) = self.site.state(|state| find(state, remote, offer))? else { return Ok(None) };
        let (record, own) = self.record(id)?;
        self.site.state(|state| self.check_served(state, &record))?;
        let volume = &record.name;
        if record.sector != offer.sector {
            return Err(refused(message!("replica-sector-differs", volume)));
        }
        match (&own.role, &offer.intent) {
            (ReplicationRole::Replica(_), _) if !self.site.state(|state| is_taking_copy(state, id)) => {}
            (ReplicationRole::Source(_), Intent::CheckReverse) => {
                drop(self.inquire(Inquiry::CheckUnused([record.id].into())).await?)
            }
            (ReplicationRole::Source(_), Intent::Reverse) => {
                self.inquire(Inquiry::CheckUnused([record.id].into())).await?;
                if self.is_handed_back(&record, &own).await? || mutant::is(Mutant::ReversedWithoutConsent) {
                    let mut own = own;
                    crate::roles::make_replica(&mut own, self.now_ms());
                    self.site
                        .apply(ReplicationCommand::Swap(
                            [(record.id, (Some(own.revision), Some(own)))].into(),
                        ))
                        .await?;
                    self.site.log(id, Event::Reversed(remote.clone()));
                } else {
                    Box::pin(self.create_copy(id)).await?;
                }
            }
            (ReplicationRole::Source(_), _) => {
                return Err(FailureKind::Diverged.because(message!("replica-is-source", volume)));
            }
            (role, _) => {
                if *role == ReplicationRole::Promoted {
                    let alive = FailureKind::Diverged.because(message!("replication-source-alive", remote));
                    self.activities.set_problem(id, Some(alive), (self.now_ms(), 0));
                }
                return Err(FailureKind::Diverged.because(message!("replica-promoted", volume)));
            }
        }
        Ok(Some(id))
    }

    /// Whether this cluster's administrator has handed a source back to the remote. That is so if this cluster stores the
    /// volume for the remote, the administrator has just asked to send it there, and nothing was written since it arrived.
    async fn is_handed_back(&self, record: &VolumeRecord, own: &Replication) -> Result<bool, Failure> {
        let is_stored_for_remote = self
            .site
            .state(|state| state.is_third_site_of(&own.remote) && own.id != Some(state.volume_uuid(record)));
        let is_recent = points::age_ms(own.since_unix_ms, self.now_ms()).is_some_and(|ms| ms < HAND_BACK_MS);
        let last = own.source().and_then(|source| source.last).filter(|_| is_stored_for_remote && is_recent);
        let Some(name) = last.map(cut_name) else { return Ok(false) };
        let volume = self.site.volume(record.id)?;
        let snapshots = points::settled_snapshots(&volume).await?;
        points::is_unchanged(&volume, record, snapshots.iter().find(|(_, snapshot)| snapshot.name == name))
            .await
    }

    pub(super) async fn create_replica(
        &self,
        remote: &RemoteName,
        offer: &Offer,
        point: &Point,
    ) -> Result<VolumeId, Failure> {
        let (every_seconds, objective_seconds) = valid_schedule(offer.every_seconds, offer.objective_seconds);
        let replication = Box::new(Replication {
            revision: 0,
            remote: remote.clone(),
            remote_volume: offer.source_name.clone(),
            id: Some(offer.id),
            group: offer.group,
            every_seconds,
            objective_seconds,
            since_unix_ms: self.now_ms(),
            role: ReplicationRole::Replica(ReplicaState::default()),
        });
        let spare = self.site.state(|state| spare_name(state, remote, offer));
        let (name, primary) = (spare.unwrap_or_else(|| offer.name.clone()), self.site.node().clone());
        let (size_bytes, sector) = (point.size_bytes, offer.sector);
        self.site
            .apply(ReplicationCommand::CreateReplica { name, size_bytes, sector, primary, replication })
            .await?;
        let id =
            self.site.state(|state| find(state, remote, offer))?.ok_or_else(super::records::superseded)?;
        self.site.log(id, Event::ReplicaCreated(remote.clone()));
        Ok(id)
    }
}

/// The volume that an offer is for. `None` if the remote may create it.
pub(super) fn find(
    state: &ControlState,
    remote: &RemoteName,
    offer: &Offer,
) -> Result<Option<VolumeId>, Failure> {
    let (known, is_reversal) =
        (paired(state, remote)?, matches!(offer.intent, Intent::CheckReverse | Intent::Reverse));
    let is_own = |(record, replication): &(&VolumeRecord, &Replication)| {
        replication.remote == *remote && origin_of(state, record.id).is_none()
    };
    let of_remote = || state.all_replications().filter(is_own);
    let is_same = |record: &VolumeRecord| state.volume_uuid(record) == offer.id;
    let by_id = of_remote().filter(|(_, replication)| replication.id == Some(offer.id));
    let by_id =
        by_id.min_by_key(|(record, replication)| (record.is_deleted(), replication.replica().is_none()));
    let accepted = || of_remote().filter(|(_, replication)| is_accepted(replication));
    let found = by_id.or_else(|| accepted().find(|(record, _)| is_same(record)));
    let retired =
        |message| if is_reversal { FailureKind::Retired.because(message) } else { refused(message) };
    // A replica that was accepted again may have been renamed before.
    let is_free = state.volumes().all(|record| record.name != offer.name);
    let is_named = |(record, replication): &(&VolumeRecord, &Replication)| {
        let has_received = replication.shown().is_some_and(|shown| shown.cut.is_some());
        // Platforms reuse names. What was accepted by label is open only to its own counterpart, even before any announcement.
        let is_by_label = replication.id.is_some() && grouping::is_automatic(replication.group);
        let is_identified =
            state.catalog_entry(replication).is_some() || replication.id == Some(state.volume_uuid(record));
        let is_another = is_by_label || is_identified && is_automatic(state, remote, offer);
        (!is_another || replication.replica().is_some_and(|replica| replica.is_open))
            && (record.name == offer.name
                || is_free && has_received && replication.remote_volume == offer.source_name)
    };
    match found.or_else(|| accepted().find(is_named)) {
        Some((record, _)) if record.is_deleted() => {
            Err(retired(message!("replica-deleted", volume = record.name)))
        }
        Some((record, own)) => {
            let copy = (own.source().is_some() && !is_reversal).then(|| copy_of(state, record.id));
            Ok(Some(copy.flatten().map_or(record, |(copy, _)| copy).id))
        }
        None if is_reversal && let Some(record) = state.volumes().find(|record| is_same(record)) => {
            Err(retired(match record.is_deleted() {
                true => message!("replica-deleted", volume = record.name),
                false => message!("replica-retired", volume = record.name, remote),
            }))
        }
        None if !is_automatic(state, remote, offer)
            && let Some(record) = state.volumes().find(|record| record.name == offer.name) =>
        {
            let volume = &record.name;
            Err(refused(match (record.is_deleted(), is_reversal) {
                (true, _) => message!("replica-name-deleted", volume),
                (false, true) => message!("replica-name-in-the-way", volume, remote),
                (false, false) => message!("replica-name-taken", volume, remote),
            }))
        }
        None if !is_reversal
            && is_automatic(state, remote, offer)
            && let Some(other) = outlived_by(state, remote, offer) =>
        {
            Err(FailureKind::Diverged.because(message!("replica-promoted", volume = other.name)))
        }
        // A cluster that only sends to a remote has not agreed to store its volumes.
        None if !known.addresses.is_empty()
            && known.policy.quota_bytes == 0
            && !state.switches().values().any(|switch| {
                switch.is_running() && switch.remote == *remote && switch.disks.contains(&offer.id)
            })
            && of_remote()
                .any(|(record, replication)| replication.source().is_some() && !record.is_deleted()) =>
        {
            Err(refused(message!("replica-needs-quota", remote)))
        }
        None => Ok(None),
    }
}

/// A volume that still awaits its failback, if the offered one was purged after its promotion. A source that returns from a
/// disaster must not bring that disk back.
fn outlived_by<'a>(state: &'a ControlState, remote: &RemoteName, offer: &Offer) -> Option<&'a VolumeRecord> {
    state
        .catalog(remote)
        .departures
        .iter()
        .find(|departure| **departure == (offer.id, gemel_cluster::state::catalog::Departure::Deleted))?;
    let mut others = state.replications().filter(|(_, replication)| replication.remote == *remote);
    Some(others.find(|(_, replication)| replication.role == ReplicationRole::Promoted)?.0)
}

/// The name of a new replica, if another volume has the offered one.
pub(super) fn spare_name(state: &ControlState, remote: &RemoteName, offer: &Offer) -> Option<VolumeName> {
    (is_automatic(state, remote, offer) && !names::is_free(state, &offer.name))
        .then(|| names::free_spare(state, &offer.source_name, offer.id))
}

/// Whether no administrator waits at the source, who could choose another name.
fn is_automatic(state: &ControlState, remote: &RemoteName, offer: &Offer) -> bool {
    state.catalog(remote).entries.get(&offer.id).is_some_and(|entry| entry.is_automatic)
}

/// Whether an administrator has made the volume a replica, and no source has sent to it since.
pub(super) fn is_accepted(own: &Replication) -> bool {
    let is_untouched = |replica: &ReplicaState| {
        let shows_own_contents = replica.shown.as_ref().is_some_and(|shown| shown.cut.is_none());
        replica.has_unsaved_contents
            || replica.is_open
            || shows_own_contents && replica.progress.is_none() && replica.received.is_none()
    };
    own.id.is_none() || own.replica().is_some_and(is_untouched)
}

pub(super) fn refused(message: Message) -> Failure {
    FailureKind::Refused.because(message)
}

/// How long a request to send a volume back counts as consent to its reversal.
const HAND_BACK_MS: u64 = 24 * 3_600_000;
