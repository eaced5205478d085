//! The source's regular question to the remote: would it accept a transfer, and does it still have the last one?

use super::admission::spare_name;
use super::frame::{Control, Holding, Intent, Offer, Question};
use super::incoming::{copy_of, origin_of};
use super::points;
use super::records::{record_in, superseded};
use super::sender::too_old;
use super::{Event, Failure, Replicator, Site, SiteVolume};
use gemel_base::units::VolumeId;
use gemel_cluster::name::RemoteName;
use gemel_cluster::state::replication::{Replication, ReplicationRole};
use gemel_cluster::state::volume::VolumeRecord;

impl<S: Site> Replicator<S> {
    /// Asks the remote about a volume.
    async fn ask(&self, record: &VolumeRecord, own: &Replication) -> Result<Holding, Failure> {
        match self.offer(record, own, Intent::Check).await?.1 {
            Control::Holds(holding) => Ok(holding),
            _ => Err(too_old(&own.remote)),
        }
    }

    /// Asks the remote, and corrects the source's record. A group whose last cut is gone there is sent again at once.
    pub(super) async fn check(&self, record: &VolumeRecord, own: &Replication) -> Result<(), Failure> {
        let (id, last) = (record.id, own.source().ok_or_else(superseded)?.last);
        let copy = self.site.state(|state| Some(copy_of(state, id)?.0.id));
        let answer = self.ask(record, own).await;
        self.note_answer(id, answer.as_ref()).await?;
        let Holding { name, has_cut, .. } = answer?;
        let (name, is_lost) = (name.filter(|name| *name != own.remote_volume), last.is_some() && !has_cut);
        if name.is_some() || is_lost {
            self.modify(id, |_, group| {
                let now = group.get_mut(&id).filter(|now| now.source().is_some_and(|now| now.last == last));
                let now = now.ok_or_else(superseded)?;
                now.remote_volume = name.clone().unwrap_or_else(|| now.remote_volume.clone());
                for member in group.values_mut().filter(|_| is_lost) {
                    if let ReplicationRole::Source(source) = &mut member.role {
                        (source.last, source.is_sent) = (None, false);
                    }
                }
                Ok(())
            })
            .await?;
        }
        if is_lost {
            self.site.log(id, Event::CopyLost(own.remote.clone()));
        }
        self.confirm(id, copy).await;
        Ok(())
    }

    /// Records that the remote follows a source. So it has taken back the reversal that had created `copy`.
    pub(super) async fn confirm(&self, id: VolumeId, copy: Option<VolumeId>) {
        if let Some(copy) = copy {
            // If the copy is in use, the next check tries again.
            let _ = self.discard_copy(copy).await;
        }
        self.activities.update(id, |activity| activity.is_confirmed = true);
    }

    /// Answers the question about a replica, from its record and its snapshots.
    pub(super) async fn answer(
        &self,
        replica: Option<VolumeId>,
        (remote, offer): (&RemoteName, &Offer),
        question: Question,
    ) -> Result<Holding, Failure> {
        let Some(id) = replica else {
            return Ok(Holding {
                name: self.site.state(|state| spare_name(state, remote, offer)),
                has_cut: false,
                takes_large_groups: true,
            });
        };
        let (name, shown) = self.site.state(|state| {
            let (record, own) = record_in(state, id)?;
            let name = origin_of(state, id).map_or(record, |(origin, _)| origin).name.clone();
            Ok::<_, Failure>((name, own.shown().filter(|shown| shown.cut.is_some()).cloned()))
        })?;
        let Some((shown, cut)) = shown.zip(question.cut) else {
            return Ok(Holding { name: Some(name), has_cut: false, takes_large_groups: true });
        };
        let mut snapshots = self.site.volume(id)?.snapshots().await?;
        snapshots.retain(|(version, _)| *version <= shown.version);
        let is_there = snapshots.last().is_some_and(|(_, snapshot)| snapshot.name == shown.name);
        // The source may not have learnt that a later cut has arrived too.
        let has_cut =
            shown.cut == Some(cut) || snapshots.iter().any(|(_, point)| points::is_of_cut(point, cut));
        Ok(Holding { name: Some(name), has_cut: is_there && has_cut, takes_large_groups: true })
    }
}
