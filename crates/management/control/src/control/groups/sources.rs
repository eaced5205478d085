//! Finds the snapshots or the consistent recovery points of a group, by asking the primary of each volume.

use std::time::Duration;

use tonic::{Code, Status};

use super::Groups;
use crate::control::Refusal;
use crate::control::snapshots::refusal;
use gemel_base::units::{Version, VolumeId};
use gemel_cluster::name::NodeName;
use gemel_cluster::state::Rejection;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_message::message;
use gemel_node::engine::Request;
use gemel_node::peer_clients::{PeerClients, forwarded};
use gemel_plan::groups::Source;
use gemel_rpc::management::{GetGroupSourcesRequest, GroupPoint, GroupSource, GroupSources};
use gemel_rpc::time::{show as show_time, show_seconds};
use gemel_volume::recovery_line::{Candidate, recovery_line};

impl Groups {
    /// The sources, in the order of the request. Waits for volumes that are moving.
    pub async fn sources(
        &self,
        wanted: &GetGroupSourcesRequest,
        others: Option<&PeerClients>,
    ) -> Result<Vec<Source>, Refusal> {
        let mut tries = 1;
        let found = loop {
            match self.ask_primaries(wanted, others).await {
                Err(Refusal::Elsewhere(_)) if tries < MAX_TRIES => tokio::time::sleep(RETRY_DELAY).await,
                found => break found?,
            }
            tries += 1;
        };
        let all =
            Vec::from_iter(found.iter().map(|source| Vec::from_iter(source.points.iter().map(decoded))));
        let at_ms = wanted.at_ms.filter(|_| found.iter().any(|source| source.snapshot.is_empty()));
        let points = match wanted.at_ms {
            Some(at_ms) if !are_of_one_kind(&found) => {
                return Err(no_line(at_ms));
            }
            _ => at_ms.map_or_else(|| Ok(all.concat()), |at_ms| line_at(&all, at_ms))?,
        };
        let sources = found.iter().zip(points).zip(&wanted.snapshots).map(|((source, point), snapshot)| {
            let name = match at_ms {
                Some(_) => format!("moment-{}", show_seconds(point.taken_unix_ms)),
                None if wanted.at_ms.is_some() => source.snapshot.clone(),
                None => snapshot.clone(),
            };
            Source { point, name, epoch: source.epoch, sessions: source.sessions }
        });
        Ok(sources.collect())
    }

    /// This node's sessions of all volumes, and the points of those that it serves.
    pub async fn own_sources(&self, wanted: &GetGroupSourcesRequest) -> Result<GroupSources, Refusal> {
        self.data_plane.catch_up_with(wanted.applied_index, None).await?;
        // Snapshots are dropped under this lock, so whatever drops one from now on knows of the caller's hold.
        drop(self.core.change_lock().await);
        let (report, state) = (self.data_plane.report().await?, self.core.state());
        let mut sources = Vec::new();
        for (index, volume_id) in wanted.volume_ids.iter().copied().enumerate() {
            let id = VolumeId(volume_id);
            let record = state.volume_by_id(id).ok_or(Rejection::NoSuchVolumeId(id))?;
            let (points, snapshot) = match wanted.snapshots.get(index) {
                Some(snapshot) if record.primary == self.core.node => {
                    self.points(record, snapshot, wanted).await?
                }
                _ => Default::default(),
            };
            let sessions = report.volume(id).map_or(0, |served| served.sessions);
            sources.push(GroupSource {
                volume_id,
                epoch: record.epoch,
                sessions,
                points: points.iter().map(encoded).collect(),
                snapshot,
            });
        }
        Ok(GroupSources { sources })
    }

    async fn ask_primaries(
        &self,
        wanted: &GetGroupSourcesRequest,
        others: Option<&PeerClients>,
    ) -> Result<Vec<GroupSource>, Refusal> {
        let state = self.core.state();
        let wanted = GetGroupSourcesRequest { applied_index: state.applied_index(), ..wanted.clone() };
        let mut found = self.own_sources(&wanted).await?.sources;
        let other = others
            .and_then(|others| Some((others, others.names().find(|node| self.core.is_reachable(node))?)));
        if let Some((others, node)) = other {
            let asked = async { others.client(node).await?.get_group_sources(forwarded(wanted)).await };
            let theirs = asked.await.map_err(|status| peer_refusal(node, &status))?.into_inner();
            for (own, theirs) in found.iter_mut().zip(theirs.sources) {
                own.sessions += theirs.sessions;
                if own.points.is_empty() {
                    *own = GroupSource { sessions: own.sessions, ..theirs };
                }
            }
        }
        let Some(id) =
            found.iter().find(|source| source.points.is_empty()).map(|source| VolumeId(source.volume_id))
        else {
            return Ok(found);
        };
        let volume = &state.volume_by_id(id).ok_or(Rejection::NoSuchVolumeId(id))?.name;
        Err(Refusal::Elsewhere(message!("group-member-not-served", volume)))
    }

    /// At least one point, and its name if it is a snapshot.
    async fn points(
        &self,
        record: &VolumeRecord,
        snapshot: &str,
        wanted: &GetGroupSourcesRequest,
    ) -> Result<(Vec<Candidate>, String), Refusal> {
        let (id, volume) = (record.id, &record.name);
        let newest = match wanted.at_ms {
            Some(at_ms) => self.snapshots.recovery_point_at(id, volume, at_ms).await?,
            None => self.snapshots.snapshot_named(id, volume, snapshot).await?,
        };
        if wanted.for_clones {
            self.snapshots.check_snapshot_fits(volume, record.size_bytes, &newest).await?;
        }
        if wanted.at_ms.is_some() && self.core.state().is_being_cloned(id) {
            self.snapshots.outlast_clone(id, newest.version).await;
        }
        let (version, taken_unix_ms) = (newest.version, newest.record.taken_unix_ms);
        let is_of_window = matches!(newest.record.kind, gemel_volume::snapshot::SnapshotKind::Moment { .. });
        let Some(at_ms) = wanted.at_ms.filter(|_| is_of_window && wanted.volume_ids.len() > 1) else {
            // The name of a received point has its cut. That of another snapshot needs its group too.
            let cut = match &newest.record {
                record if gemel_replication::is_recovery_point(record) => 1,
                record => record.group.filter(|_| !record.name.ends_with("-alone")).unwrap_or(0),
            };
            let name = if is_of_window { String::new() } else { newest.record.name };
            return Ok((vec![Candidate { version, taken_unix_ms, cut, ..Candidate::default() }], name));
        };
        let count = (MAX_POINTS / wanted.volume_ids.len()).min(MAX_POINTS_OF_VOLUME);
        let list = |reply| Request::RecoveryPoints(id, Some((version, count)), reply);
        let (_, points) = self.data_plane.ask(list).await.map_err(|error| refusal(volume, "", error))?;
        if points.last().is_some_and(|last| last.version == version) {
            Ok((points, String::new()))
        } else {
            Err(no_line(at_ms))
        }
    }
}

/// Whether the points for a time are all of windows, or all snapshots of one cut.
fn are_of_one_kind(found: &[GroupSource]) -> bool {
    let is_of_first = |source: &GroupSource| {
        let (cut, first) = (source.points[0].cut, &found[0]);
        source.snapshot == first.snapshot
            && (source.snapshot.is_empty() || cut != 0 && cut == first.points[0].cut)
    };
    found.len() == 1 || found.iter().all(is_of_first)
}

/// The consistent points for a time, unless they lack what a volume already had well before it.
fn line_at(all: &[Vec<Candidate>], at_ms: u64) -> Result<Vec<Candidate>, Refusal> {
    let line = recovery_line(&Vec::from_iter(all.iter().map(Vec::as_slice))).ok_or_else(|| no_line(at_ms))?;
    let skipped = all.iter().zip(&line).filter_map(|(points, index)| points.get(index + 1));
    match skipped.map(|point| point.taken_unix_ms).min() {
        Some(skipped_ms) if at_ms.saturating_sub(skipped_ms) > MAX_LAG_MS => {
            let (time, earlier) = (show_seconds(at_ms), show_time(skipped_ms));
            Err(Refusal::NotFound(message!("group-time-only-earlier", time, earlier)))
        }
        _ => Ok(all.iter().zip(line).map(|(points, index)| points[index]).collect()),
    }
}

fn no_line(at_ms: u64) -> Refusal {
    Refusal::NotFound(message!("group-time-not-consistent", time = show_seconds(at_ms)))
}

fn encoded(point: &Candidate) -> GroupPoint {
    let Candidate { version: Version { epoch, sequence }, taken_unix_ms, node, cut, horizon } = *point;
    GroupPoint {
        epoch,
        sequence,
        taken_ms: taken_unix_ms,
        by_second_node: node > 0,
        cut,
        horizon: horizon.into(),
    }
}

fn decoded(point: &GroupPoint) -> Candidate {
    Candidate {
        version: Version { epoch: point.epoch, sequence: point.sequence },
        taken_unix_ms: point.taken_ms,
        node: point.by_second_node.into(),
        cut: point.cut,
        horizon: point.horizon.first_chunk().copied().unwrap_or_default(),
    }
}

/// The other node's refusal as this node's. A node that cannot be reached may be about to fail over.
pub(super) fn peer_refusal(node: &NodeName, status: &Status) -> Refusal {
    let error = gemel_rpc::error::message(status);
    match status.code() {
        Code::NotFound => Refusal::NotFound(error),
        Code::InvalidArgument => Refusal::Invalid(error),
        Code::FailedPrecondition if error.id() != "forward-node-unreachable" => Refusal::Impossible(error),
        _ => Refusal::Elsewhere(message!("group-node-failed", node, error)),
    }
}

/// Long enough for a failover.
const MAX_TRIES: u32 = 15;
const RETRY_DELAY: Duration = Duration::from_millis(300);
/// In one answer, at about 50 bytes each.
const MAX_POINTS: usize = 1 << 15;
/// Enough to get back to the last point of a volume that takes one every 15 minutes.
const MAX_POINTS_OF_VOLUME: usize = 1024;
/// More than a failover leaves without a recovery line.
const MAX_LAG_MS: u64 = 30_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_that_is_much_older_than_asked_is_named_and_not_taken() {
        let point = |cut| Candidate { taken_unix_ms: cut, cut, ..Candidate::default() };
        let all = [vec![point(1000), point(2000)], vec![point(1000)]];
        assert_eq!(line_at(&all, 5000).unwrap(), [point(1000); 2]);
        assert!(line_at(&all, 50_000).unwrap_err().to_string().contains("00:00:02"));
        assert!(line_at(&[vec![point(2000)], vec![point(1000)]], 5000).is_err());
    }
}
