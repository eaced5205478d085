//! The steps that a volume's primary takes when a volume becomes a replica, or stops being one.

use futures::TryStreamExt;

use super::mutant::{self, Mutant};
use super::points::{self, DISCARDED, SAVED};
use super::receiver::replica_in;
use super::records::superseded;
use super::runs::{Changes, QUERY_BLOCKS, Run};
use super::{BLOCK_BYTES, Event, Failure, Replicator, Site, SiteVolume};
use gemel_base::units::VolumeId;
use gemel_cluster::state::Command;
use gemel_cluster::state::replication::{ReceivedPoint, ReplicaState, Replication, ReplicationRole};
use gemel_cluster::state::third_site::ThirdSiteCommand;
use gemel_volume::Absence;
use gemel_volume::snapshot::SnapshotKind;

impl<S: Site> Replicator<S> {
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
        let (history, is_switched, is_third_site) = self.site.state(|state| {
            (state.role_history(id), state.switch_of(id).is_some(), state.is_third_site_of(&own.remote))
        });
        let theirs = match history.last_sent {
            Some(cut) => snapshots.iter().find(|(_, snapshot)| snapshot.name == points::cut_name(cut)),
            None => snapshots.iter().rfind(|(_, snapshot)| points::is_recovery_point(snapshot)),
        };
        // A damaged map must not keep a volume from being replaced.
        let is_unchanged = match points::is_unchanged(&volume, &record, theirs).await {
            Err(failure) if failure.kind.is_transient() => return Err(failure),
            found => found == Ok(true) || theirs.is_none() && history.is_handed_over,
        };
        // A copy that was carried here has nothing of its own.
        let is_original = own.id == Some(self.site.state(|state| state.volume_uuid(&record)));
        let has_unsent = !is_unchanged && (is_original || theirs.is_some() || history.last_sent.is_some());
        // Even an unchanged cut is no substitute: it is deleted later, and the remote may not have it. In a switch, it becomes a
        // recovery point, which expires by itself.
        let sent = history.last_sent.filter(|_| is_unchanged && (is_switched || history.is_handed_over));
        let saved = match sent {
            Some(cut) => points::point_of_own_cut(cut, self.runtime.random(), self.now_ms()),
            None => points::new_record(SAVED, self.runtime.random(), self.now_ms()),
        };
        snapshots.retain(|(_, snapshot)| snapshot.name == saved.name || mutant::is(Mutant::ContentsNotSaved));
        let (version, name) = match snapshots.pop() {
            Some((version, known)) => (version, known.name),
            None => (volume.take_snapshot(saved.clone()).await?, saved.name),
        };
        if sent.is_none() {
            self.site.log(id, Event::ContentsSaved(name.clone()));
        }
        let is_unexpected = history.is_handed_over || is_third_site && history.last_sent.is_some();
        let unsent = has_unsent
            .then(|| Command::from(ThirdSiteCommand::Unsent(id, Some((name.clone(), is_unexpected)))));
        let cut = sent.filter(|_| history.is_handed_over).map(|cut| cut.id);
        let shown = Some(ReceivedPoint { name, version, cut, unix_ms: own.since_unix_ms });
        let replica = ReplicaState { shown, ..ReplicaState::default() };
        self.site.state(|state| self.check_served(state, &record))?;
        if unsent.is_none()
            && self
                .swap_with_others(
                    id,
                    Replication { role: ReplicationRole::Replica(replica.clone()), ..own.clone() },
                )
                .await
        {
            return Ok(());
        }
        self.modify_with(
            |_| Ok(vec![id]),
            |state, group| {
                self.check_served(state, &record)?;
                // The volume may have been promoted and written in the meantime.
                let is_same = group.get(&id).is_some_and(|now| now.since_unix_ms == own.since_unix_ms);
                *is_same.then_some(replica_in(group, id)?).ok_or_else(superseded)? = replica.clone();
                Ok(((), Vec::from_iter(unsent.clone())))
            },
        )
        .await
    }

    /// Resets a replica to the recovery point that it shows, and makes it writable.
    pub(super) async fn finish_promotion(&self, id: VolumeId) -> Result<(), Failure> {
        let (_writer, _) = self.claim(id).await;
        self.site.fit_quota(id).await?;
        let ((record, own), volume) = (self.record(id)?, self.site.volume(id)?);
        // Most replicas need no reset.
        if let (ReplicationRole::Promoting(point), Ok(snapshots)) =
            (&own.role, points::settled_snapshots(&volume).await)
            && points::is_unchanged(
                &volume,
                &record,
                snapshots.iter().find(|(version, _)| *version == point.version),
            )
            .await?
            && self.site.state(|state| self.check_served(state, &record)).is_ok()
            && self.swap_with_others(id, Replication { role: ReplicationRole::Promoted, ..own.clone() }).await
        {
            return Ok(());
        }
        let set_role = async |promotes: bool| {
            self.modify(id, |state, group| {
                self.check_served(state, &record)?;
                let own = group.get_mut(&id).ok_or_else(superseded)?;
                let ReplicationRole::Promoting(point) = &own.role else { return Err(superseded()) };
                let version = point.version;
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
