//! The steps that a volume's primary takes when a volume becomes a replica, or stops being one.

use futures::TryStreamExt;

use super::admission::refused;
use super::mutant::{self, Mutant};
use super::points::{self, DISCARDED, SAVED};
use super::receiver::replica_in;
use super::records::superseded;
use super::runs::{Changes, QUERY_BLOCKS, Run};
use super::{BLOCK_BYTES, Event, Failure, Replicator, Site, SiteVolume};
use gemel_base::units::{Version, VolumeId};
use gemel_cluster::state::replication::{
    ReceivedPoint, ReplicaState, Replication, ReplicationCommand, ReplicationRole,
};
use gemel_cluster::state::volume::VolumeRecord;
use gemel_message::message;
use gemel_volume::Absence;
use gemel_volume::snapshot::SnapshotKind;

impl<S: Site> Replicator<S> {
    /// Refuses if hosts or an import use a volume.
    pub(super) async fn check_unused(&self, record: &VolumeRecord) -> Result<(), Failure> {
        match self.site.sessions(record.id).await? {
            0 if record.import.is_none() => Ok(()),
            _ => Err(refused(message!("replica-in-use", volume = record.name))),
        }
    }

    /// Makes a volume a replica, if its record still has the revision `expected`. Hosts lose access until
    /// [`Self::save_contents`] has run.
    pub(super) async fn become_replica(
        &self,
        record: &VolumeRecord,
        expected: Option<u64>,
        own: Replication,
    ) -> Result<(), Failure> {
        let role =
            ReplicationRole::Replica(ReplicaState { has_unsaved_contents: true, ..ReplicaState::default() });
        let own = Replication { since_unix_ms: self.now_ms(), role, ..own };
        self.site.apply(ReplicationCommand::Swap([(record.id, (expected, Some(own)))].into())).await
    }

    /// Keeps what a new replica held before, and shows it to hosts. The caller has claimed the volume.
    pub(super) async fn save_contents(&self, id: VolumeId) -> Result<(), Failure> {
        let (record, own) = self.record(id)?;
        if !own.replica().is_some_and(|replica| replica.has_unsaved_contents) {
            return Ok(());
        }
        let volume = self.site.volume(id)?;
        let mut snapshots = points::settled_snapshots(&volume).await?;
        let (replicated_unix_ms, max_pause_ms) =
            (points::oldest_cut_ms(&snapshots), own.objective_seconds.saturating_mul(1000));
        volume.begin_gap(Absence { replicated_unix_ms, max_pause_ms }).await?;
        // Even an unchanged cut is no substitute: it is deleted later, and the remote may not have it.
        let newest = snapshots.pop();
        let (version, snapshot) = match newest.filter(|_| mutant::is(Mutant::ContentsNotSaved)) {
            Some(newest) => newest,
            None => {
                let saved = points::new_record(SAVED, self.runtime.random(), self.now_ms());
                let version = volume.take_snapshot(saved.clone()).await?;
                self.site.log(id, Event::ContentsSaved(saved.name.clone()));
                (version, saved)
            }
        };
        let point = ReceivedPoint {
            name: snapshot.name,
            version: version.into(),
            cut: None,
            unix_ms: own.since_unix_ms,
        };
        self.modify(id, |state, group| {
            self.check_served(state, &record)?;
            // The volume may have been promoted and written in the meantime.
            let is_same = group.get(&id).is_some_and(|now| now.since_unix_ms == own.since_unix_ms);
            *Some(replica_in(group, id)?).filter(|_| is_same).ok_or_else(superseded)? =
                ReplicaState { shown: Some(point.clone()), ..ReplicaState::default() };
            Ok(())
        })
        .await
    }

    /// Resets a replica to the recovery point that it shows, and makes it writable.
    pub(super) async fn finish_promotion(&self, id: VolumeId) -> Result<(), Failure> {
        let (_writer, _) = self.claim(id).await;
        let (record, volume) = (self.record(id)?.0, self.site.volume(id)?);
        let set_role = async |promotes: bool| {
            self.modify(id, |state, group| {
                self.check_served(state, &record)?;
                let own = group.get_mut(&id).ok_or_else(superseded)?;
                let ReplicationRole::Promoting(point) = &own.role else { return Err(superseded()) };
                let version = Version::from(point.version);
                if promotes {
                    own.role = ReplicationRole::Promoted;
                }
                Ok(version)
            })
            .await
        };
        // Rewriting the record first keeps an earlier attempt from ending late, and letting hosts write during this one.
        let to = set_role(false).await?;
        let snapshots = volume.snapshots().await?;
        let is_reset = snapshots.iter().any(|(_, snapshot)| snapshot.kind == SnapshotKind::Rollback { to });
        let end = record.size_bytes / BLOCK_BYTES;
        let mut changes = Changes::new(&volume, None, Some(to), end);
        if !is_reset
            && changes.first_in(0..end).await?.is_some()
            && !mutant::is(Mutant::PartialTransferPromoted)
        {
            // The rollback needs the space of the incomplete transfer if that has filled the pool.
            let free = async |(blocks, has_data): Run| {
                self.site.state(|state| self.check_served(state, &record))?;
                if has_data { volume.unmap(blocks).await } else { Ok(()) }
            };
            changes.pieces(0, QUERY_BLOCKS).try_for_each(free).await?;
            volume.roll_back(to, points::new_record(DISCARDED, self.runtime.random(), self.now_ms())).await?;
        }
        set_role(true).await.map(drop)
    }
}
