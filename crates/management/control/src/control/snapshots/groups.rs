//! Group snapshots: snapshots of several volumes at the same point in time. If both nodes serve some of the volumes,
//! one node leads, and each takes its own snapshots in lockstep with the other ([`gemel_volume::GroupParticipant`]).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::channel::mpsc as steps;
use futures::future::{Either, FutureExt, ready, select};
use futures::{Stream, StreamExt, stream};
use sha2::{Digest, Sha256};
use tokio::sync::mpsc;
use tonic::metadata::MetadataMap;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::for_clones::MARK;
use super::{Snapshots, or_repeat, refusal};
use crate::control::status;
use crate::control::{Refusal, now_ms};
use gemel_base::units::VolumeId;
use gemel_cluster::name::{NodeName, VolumeName};
use gemel_cluster::state::Rejection;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_jobs::group_rollback::abridged;
use gemel_message::{ToMessage, message};
use gemel_node::engine::{EngineError, Request};
use gemel_node::importing::check_snapshot;
use gemel_node::peer_clients::{forwarded, next_answer};
use gemel_plan::snapshots::{NewSnapshots, checked};
use gemel_rpc::management::management_client::ManagementClient;
use gemel_rpc::management::{
    CreateSnapshotGroupRequest, JoinSnapshotGroupRequest, JoinSnapshotGroupResponse, ListSnapshotsResponse,
    Snapshot,
};
use gemel_volume::snapshot::{SnapshotKind, SnapshotRecord};
use gemel_volume::{GroupCoordinator, GroupParticipant, SnapshotError, coordinate_group, group_barrier};

/// A volume of a group, with its primary and epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
struct GroupVolume {
    id: VolumeId,
    volume: VolumeName,
    node: NodeName,
    epoch: u32,
}

impl Snapshots {
    /// The node that leads a group snapshot of these volumes. If both nodes serve some of them, the leader is always
    /// the same node. It takes such groups one at a time, so the nodes cannot deadlock.
    pub fn leader_of(&self, volumes: &[String]) -> Option<NodeName> {
        volumes.iter().filter_map(|volume| self.core.primary_of(volume)).min()
    }

    /// Takes snapshots of several volumes at the same point in time. `reach` connects to the other node if that node
    /// serves some of them.
    pub async fn create_snapshot_group(
        &self,
        planned: NewSnapshots,
        reach: impl AsyncFnOnce(NodeName) -> Result<Option<ManagementClient<Channel>>, Status>,
    ) -> Result<Vec<Snapshot>, Refusal> {
        match planned {
            NewSnapshots::Known(snapshots) => Ok(snapshots),
            NewSnapshots::Due(request) => {
                let if_not_exists = request.if_not_exists;
                self.take_group(request, None, reach)
                    .await
                    .map_err(|refusal| or_repeat(refusal, if_not_exists))
            }
        }
    }

    /// The same, or with the mark of a policy's schedule.
    pub async fn take_group(
        &self,
        request: CreateSnapshotGroupRequest,
        mark: Option<u64>,
        reach: impl AsyncFnOnce(NodeName) -> Result<Option<ManagementClient<Channel>>, Status>,
    ) -> Result<Vec<Snapshot>, Refusal> {
        let (name, _) = checked(request.name.clone(), request.protected_until_ms, now_ms())?;
        let group = CreateSnapshotGroupRequest { name: name.clone(), ..request };
        let members = self.members(&group.volumes)?;
        let number = mark.unwrap_or(Self::record(&name, (SnapshotKind::Manual, None))?.id);
        let join = JoinSnapshotGroupRequest { group: Some(group.clone()), number };
        // Connect before the hosts are quiesced.
        let other = match members.iter().map(|member| &member.node).find(|node| **node != self.core.node) {
            None => None,
            Some(other) => {
                let elsewhere = || Refusal::Elsewhere(message!("group-served-by-other-node", node = other));
                if !members.iter().any(|member| member.node == self.core.node) {
                    return Err(elsewhere());
                }
                let client = reach(other.clone()).await.map_err(|status| peer_refusal(other, &status))?;
                Some((other, client.ok_or_else(elsewhere)?))
            }
        };
        let taking = async {
            self.check_not_deleted(&members, mark.is_some())?;
            match other {
                Some(other) => self.take_together(&members, join, other).await,
                None => {
                    let taken = self.take_own_snapshots(&members, &group, number, None).await;
                    taken.map_err(|error| refusal_of(&members, &name, error))
                }
            }
        };
        let mut taken = match group.crash_consistent {
            true => taking.await?,
            false => {
                let volumes: Vec<&VolumeName> = members.iter().map(|member| &member.volume).collect();
                self.with_hosts_quiesced(&volumes, &name, mark.is_some(), taking).await?
            }
        };
        taken.sort_by(|one, other| one.volume.cmp(&other.volume));
        let names: Vec<String> = taken.iter().map(|taken| format!("{}@{name}", taken.volume)).collect();
        let message = message!("group-snapshots-created", snapshots = abridged(names));
        // Replication takes one as often as every minute, which would push other events out of the log.
        if !gemel_replication::is_cut_name(&name) && mark.is_none() {
            self.core.events.log_info("snapshot-created", message, &[]);

            let members = members.iter().map(|member| (member.id, member.volume.clone())).collect();
            let since_unix_ms = taken.iter().map(|snapshot| snapshot.taken_ms).min().unwrap_or_default();
            self.record_roster(None, members, since_unix_ms).await;
        }
        Ok(taken)
    }

    /// The snapshots count without it, and the next ones try again. `scheduled` is their name, if a policy has taken them.
    pub(crate) async fn record_roster(
        &self,
        scheduled: Option<&str>,
        members: std::collections::BTreeMap<VolumeId, VolumeName>,
        since_unix_ms: u64,
    ) {
        let series = scheduled.and_then(|name| name.get(..name.len().saturating_sub(TIME_CHARS)));
        let series = series.unwrap_or_default().to_owned();
        let roster = gemel_cluster::state::roster::Roster { series, since_unix_ms, members };
        if self.core.state().is_new_roster(&roster) {
            let command = gemel_cluster::state::Command::AddRoster(roster);
            let _ = self.core.change(command).await;
        }
    }

    /// Refuses to join a leader that knows other epochs of the volumes than this node. Each node might leave a volume that has
    /// just moved to the other.
    pub fn check_placement(&self, volumes: &[String], leader: &MetadataMap) -> Result<(), Refusal> {
        let known = placement(&self.members(volumes)?);
        if leader.get(PLACEMENT_KEY).is_some_and(|theirs| *theirs == known) { Ok(()) } else { Err(moved()) }
    }

    /// Takes this node's share of a group snapshot that the other node leads. This node sends a response for each step
    /// that it completes, and the leader sends a request for each step that both have completed.
    pub async fn join_snapshot_group(
        self: &Arc<Self>,
        first: JoinSnapshotGroupRequest,
        mut done: impl Stream<Item = Result<JoinSnapshotGroupRequest, Status>> + Send + Unpin + 'static,
    ) -> Result<mpsc::Receiver<Result<JoinSnapshotGroupResponse, Status>>, Refusal> {
        let group = first.group.unwrap_or_default();
        let members = self.members(&group.volumes)?;
        if !members.iter().any(|member| member.node == self.core.node) {
            return Err(Refusal::Elsewhere(message!("group-not-served-by-node", node = self.core.node)));
        }
        let (sender, receiver) = mpsc::channel(1);
        let service = self.clone();
        tokio::spawn(async move {
            let (in_step, mut own) = group_barrier();
            let taking = service.take_own_snapshots(&members, &group, first.number, Some(in_step));
            let has_begun = AtomicBool::new(false);
            let stepping = async {
                while own.arrived.next().await.is_some() && service.is_placement_unchanged(&members) {
                    let sent = sender.send(Ok(JoinSnapshotGroupResponse::default())).await;
                    if sent.is_err() || !matches!(done.next().await, Some(Ok(_))) {
                        break;
                    }
                    has_begun.store(true, Ordering::Relaxed);
                    let _ = own.go_on.unbounded_send(()); // the data plane may have aborted
                }
                drop(own);
            };
            let taken = match select(Box::pin(taking), Box::pin(stepping)).await {
                Either::Left((taken, _)) => taken,
                Either::Right(((), taking)) => taking.await,
            };
            let answer = match taken {
                Ok(snapshots) => {
                    Ok(JoinSnapshotGroupResponse { taken: Some(ListSnapshotsResponse { snapshots }) })
                }
                Err(EngineError::Snapshot(SnapshotError::NotInStep))
                    if !service.is_placement_unchanged(&members) =>
                {
                    Err(status(moved()))
                }
                Err(EngineError::Snapshot(SnapshotError::NotInStep))
                    if !has_begun.load(Ordering::Relaxed) =>
                {
                    Err(status(not_ready()))
                }
                Err(error) => Err(status(refusal_of(&members, &group.name, error))),
            };
            let _ = sender.send(answer).await; // the leader may have disconnected
        });
        Ok(receiver)
    }

    /// Leads a group snapshot: takes this node's snapshots in lockstep with those of the other node.
    async fn take_together(
        &self,
        members: &[GroupVolume],
        first: JoinSnapshotGroupRequest,
        (other, mut client): (&NodeName, ManagementClient<Channel>),
    ) -> Result<Vec<Snapshot>, Refusal> {
        let _alone = self.grouping.lock().await;
        let group = first.group.clone().unwrap_or_default();
        let number = first.number;
        let ((arrived, arrivals), (go_on, goings)) = (steps::unbounded(), steps::unbounded());
        let has_begun = Arc::new(AtomicBool::new(false));
        let begun = has_begun.clone();
        let next_steps = goings.map(move |()| {
            begun.store(true, Ordering::Relaxed);
            JoinSnapshotGroupRequest::default()
        });
        let mut join = forwarded(stream::once(ready(first)).chain(next_steps));
        if let Ok(placement) = placement(members).parse() {
            join.metadata_mut().insert(PLACEMENT_KEY, placement);
        }
        let joining = tokio::time::timeout(JOIN_TIMEOUT, client.join_snapshot_group(join));
        let joined = joining.await.map_err(|_| self.timed_out(other))?;
        let mut answers = joined.map_err(|status| peer_refusal(other, &status))?.into_inner();
        let (in_step, own) = group_barrier();
        let ours = self.take_own_snapshots(members, &group, number, Some(in_step));
        let theirs = async move {
            loop {
                match next_answer(other, &mut answers).await {
                    Ok(Some(JoinSnapshotGroupResponse { taken: Some(taken) })) => return Ok(taken.snapshots),
                    Ok(Some(_)) => drop(arrived.unbounded_send(())),
                    Ok(None) => {
                        let closed =
                            gemel_rpc::error::status(Code::Unknown, message!("group-peer-stream-ended"));
                        return Err(peer_refusal(other, &closed));
                    }
                    Err(status) => return Err(peer_refusal(other, &status)),
                }
            }
        };
        let out_of_step = || match (self.is_placement_unchanged(members), has_begun.load(Ordering::Relaxed)) {
            (false, _) => moved(),
            (true, false) => not_ready(),
            (true, true) => self.timed_out(other),
        };
        let leading = async move {
            let mut parts = [own, GroupCoordinator { arrived: arrivals, go_on }];
            coordinate_group(&mut parts).await.ok().filter(|()| self.is_placement_unchanged(members))?;
            let [own, theirs] = parts;
            theirs.go_on.unbounded_send(()).ok()?;
            // Keep the request stream open until the other node's snapshots have arrived.
            Some((own, theirs))
        };
        let both = async {
            let (led, theirs) = futures::join!(leading, theirs);
            let has_moved = led.is_none() && !self.is_placement_unchanged(members);
            let theirs = theirs.map_err(|refusal| if has_moved { moved() } else { refusal })?;
            let (own, _) = led.ok_or_else(out_of_step)?;
            let _ = own.go_on.unbounded_send(()); // a failure shows in this node's result
            Ok(theirs)
        };
        let own_refusal = |error| match error {
            EngineError::Snapshot(SnapshotError::NotInStep) => out_of_step(),
            error => refusal_of(members, &group.name, error),
        };
        let (ours, theirs) = match select(Box::pin(ours), Box::pin(both)).await {
            // The other node's reason for aborting may just have arrived.
            Either::Left((Err(error), both)) => match both.now_or_never() {
                Some(Err(refusal)) => return Err(refusal),
                _ => return Err(own_refusal(error)),
            },
            Either::Left((Ok(ours), both)) => (ours, both.await?),
            Either::Right((theirs, ours)) => {
                let theirs = theirs?;
                (ours.await.map_err(own_refusal)?, theirs)
            }
        };
        let taken = [ours, theirs].concat();
        match taken.len() == members.len() {
            true => Ok(taken),
            // A volume has just moved, and the other node's release does not compare placements.
            false => Err(self.timed_out(other)),
        }
    }

    /// Takes the snapshots of the group's volumes that this node serves.
    async fn take_own_snapshots(
        &self,
        members: &[GroupVolume],
        group: &CreateSnapshotGroupRequest,
        number: u64,
        in_step: Option<GroupParticipant>,
    ) -> Result<Vec<Snapshot>, EngineError> {
        let own: Vec<&GroupVolume> = members.iter().filter(|member| member.node == self.core.node).collect();
        let record = |member: &&GroupVolume| {
            let record = Self::record(&group.name, (SnapshotKind::Manual, group.protected_until_ms));
            let record = record.map_err(|refusal| EngineError::Failed(refusal.to_message()))?;
            Ok((member.id, SnapshotRecord { group: Some(number), ..record }))
        };
        let wanted = own.iter().map(record).collect::<Result<_, EngineError>>()?;
        let _taking = self.taking.read().await;
        let state = self.core.state();
        own.iter()
            .try_for_each(|member| check_snapshot(&state, member.id, ""))
            .map_err(EngineError::Failed)?;
        let taken = self.data_plane.ask(|reply| Request::TakeSnapshots(wanted, in_step, reply)).await?;
        own.iter().filter(|_| number == MARK).for_each(|member| self.check_again(member.id));
        Ok(own
            .iter()
            .zip(&taken)
            .map(|(member, snapshot)| self.snapshot_message(&member.volume, snapshot))
            .collect())
    }

    /// The volumes of a group, sorted by name.
    fn members(&self, volumes: &[String]) -> Result<Vec<GroupVolume>, Refusal> {
        let member = |record: &VolumeRecord| GroupVolume {
            id: record.id,
            volume: record.name.clone(),
            node: record.primary.clone(),
            epoch: record.epoch,
        };
        Ok(gemel_plan::snapshots::group(&self.core.state(), volumes)?.into_iter().map(member).collect())
    }

    /// A volume may be deleted while its group waits for the site's commands. A schedule also leaves out a retired one.
    fn check_not_deleted(&self, members: &[GroupVolume], is_scheduled: bool) -> Result<(), Rejection> {
        let state = self.core.state();
        let gone = members.iter().find(|member| {
            state
                .volume_by_id(member.id)
                .is_none_or(|record| record.is_deleted() || is_scheduled && record.is_retired())
        });
        gone.map_or(Ok(()), |member| Err(Rejection::NoSuchVolume(member.volume.clone())))
    }

    /// Whether every volume still has the same primary and epoch. A node that takes over a volume sees the change
    /// before it acknowledges any write.
    fn is_placement_unchanged(&self, members: &[GroupVolume]) -> bool {
        let volumes: Vec<String> = members.iter().map(|member| member.volume.to_string()).collect();
        self.members(&volumes).is_ok_and(|now| now == members)
    }

    fn timed_out(&self, other: &NodeName) -> Refusal {
        Refusal::Impossible(message!("group-snapshot-timed-out", node = self.core.node, other))
    }
}

/// The refusal for a node that could not take its snapshots.
fn refusal_of(members: &[GroupVolume], name: &str, error: EngineError) -> Refusal {
    match error {
        EngineError::Snapshot(SnapshotError::NameTaken(_)) => {
            Refusal::Exists(message!("group-snapshot-exists", snapshot = name))
        }
        EngineError::NotServedHere(volume) => {
            Refusal::Elsewhere(message!("volume-temporarily-not-served", volume))
        }
        error => refusal(&members[0].volume, name, error),
    }
}

/// The refusal for a group that was abandoned because one of its volumes began a new epoch. The call is then repeated.
fn moved() -> Refusal {
    Refusal::Elsewhere(message!("group-volume-moved"))
}

/// The refusal for a group whose first step timed out, because a move or a resync held a volume. No write has been delayed yet, so
/// the call is repeated, with the site's snapshot commands.
fn not_ready() -> Refusal {
    Refusal::Elsewhere(message!("group-volume-busy"))
}

/// The volumes' IDs and epochs, as text. For a large group it is a hash, which fits a header.
fn placement(members: &[GroupVolume]) -> String {
    let text = members
        .iter()
        .map(|member| format!("{}:{}", member.id.0, member.epoch))
        .collect::<Vec<_>>()
        .join(",");
    if members.len() > MAX_LISTED_VOLUMES { hex::encode(Sha256::digest(text)) } else { text }
}

/// The refusal for an error that the other node returned.
fn peer_refusal(other: &NodeName, status: &Status) -> Refusal {
    let error = gemel_rpc::error::message(status);
    match status.code() {
        Code::Aborted => Refusal::Elsewhere(error),
        Code::AlreadyExists => Refusal::Exists(error),
        _ => Refusal::Impossible(message!("group-peer-failed", node = other, error)),
    }
}

/// The metadata in which the leader sends its [`placement`].
const PLACEMENT_KEY: &str = "gemel-group-placement";
/// The length of the time with which a scheduled snapshot's name ends.
const TIME_CHARS: usize = "2027-01-31T14:03:05Z".len();
/// Timeout for the other node to join.
const JOIN_TIMEOUT: Duration = Duration::from_secs(3);
/// The placement of a larger group is sent as a hash.
const MAX_LISTED_VOLUMES: usize = 64;
