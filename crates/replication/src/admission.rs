//! Decides whether a remote's offer is accepted, and for which volume. This is the boundary of trust: an offer reaches
//! only a volume that is replicated with that remote, or creates a new one.

use super::frame::{Intent, Offer, Point};
use super::{Event, Failure, FailureKind, Replicator, Site};
use gemel_base::units::VolumeId;
use gemel_cluster::name::RemoteName;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::replication::{ReplicaState, Replication, ReplicationCommand, ReplicationRole};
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
            (ReplicationRole::Replica(_), _) => {}
            (ReplicationRole::Source(_), Intent::CheckReverse | Intent::Reverse) => {
                self.check_unused(&record).await?;
                if offer.intent == Intent::Reverse {
                    self.become_replica(&record, Some(own.revision), own).await?;
                    self.site.log(id, Event::Reversed(remote.clone()));
                }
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

    pub(super) async fn create_replica(
        &self,
        remote: &RemoteName,
        offer: &Offer,
        point: &Point,
    ) -> Result<VolumeId, Failure> {
        let replication = Box::new(Replication {
            revision: 0,
            remote: remote.clone(),
            remote_volume: offer.source_name.clone(),
            id: Some(offer.id),
            group: offer.group,
            every_seconds: offer.every_seconds,
            objective_seconds: offer.objective_seconds,
            since_unix_ms: self.now_ms(),
            role: ReplicationRole::Replica(ReplicaState::default()),
        });
        let (name, primary) = (offer.name.clone(), self.site.node().clone());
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
fn find(state: &ControlState, remote: &RemoteName, offer: &Offer) -> Result<Option<VolumeId>, Failure> {
    let known = state.remote(remote)?;
    let of_remote = || state.all_replications().filter(|(_, own)| own.remote == *remote);
    let by_id = of_remote().find(|(_, own)| own.id == Some(offer.id));
    let accepted = || of_remote().find(|(record, own)| own.id.is_none() && record.name == offer.name);
    match by_id.or_else(accepted) {
        Some((record, _)) if record.is_deleted() => {
            Err(refused(message!("replica-deleted", volume = record.name)))
        }
        Some((record, _)) => Ok(Some(record.id)),
        None if state.volumes().any(|record| record.name == offer.name) => {
            Err(refused(message!("replica-name-taken", volume = offer.name, remote)))
        }
        // A cluster that only sends to a remote has not agreed to store its volumes.
        None if !known.addresses.is_empty()
            && known.policy.quota_bytes == 0
            && of_remote().any(|(_, own)| own.source().is_some()) =>
        {
            Err(refused(message!("replica-needs-quota", remote)))
        }
        None => Ok(None),
    }
}

pub(super) fn refused(message: Message) -> Failure {
    FailureKind::Refused.because(message)
}
