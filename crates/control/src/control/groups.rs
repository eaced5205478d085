//! Snapshots of several volumes at one cut. Where both nodes serve some of them, one leads, and each takes its own in step
//! with the other ([`gemel_volume::InStep`]).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::channel::mpsc as steps;
use futures::future::{Either, FutureExt, ready, select};
use futures::{Stream, StreamExt, stream};
use tokio::sync::mpsc;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::snapshots::{checked, refusal};
use super::{Control, Refusal, now_ms};
use crate::management::status;
use gemel_base::units::VolumeId;
use gemel_cluster::name::{NodeName, VolumeName};
use gemel_cluster::state::Rejection;
use gemel_node::engine::{EngineError, Request};
use gemel_node::others::passed_on;
use gemel_rpc::management::management_client::ManagementClient;
use gemel_rpc::management::{
    CreateSnapshotGroupRequest, JoinSnapshotGroupRequest, JoinSnapshotGroupResponse, ListSnapshotsResponse,
    Snapshot,
};
use gemel_volume::snapshot::{SnapshotKind, SnapshotRecord};
use gemel_volume::{InStep, Lead, SnapshotError, in_step, lead_group};

/// A volume of a group, and who serves it in which epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Seat {
    id: VolumeId,
    volume: VolumeName,
    node: NodeName,
    epoch: u32,
}

impl Control {
    /// The node that leads when snapshots of these volumes are taken at one cut: always the same one where both serve some, which
    /// takes one such group after the other, so that they do not wait for each other.
    pub fn leader_of(&self, volumes: &[String]) -> Option<NodeName> {
        volumes.iter().filter_map(|volume| self.primary_of(volume)).min()
    }

    /// Takes a snapshot of each of several volumes at one cut. `reach` gives a way to the node that serves what this one
    /// does not.
    pub async fn create_snapshot_group(
        &self,
        request: CreateSnapshotGroupRequest,
        reach: impl AsyncFnOnce(NodeName) -> Result<Option<ManagementClient<Channel>>, Status>,
    ) -> Result<Vec<Snapshot>, Refusal> {
        let (name, _) = checked(request.name.clone(), request.protected_until_ms, now_ms())?;
        let group = CreateSnapshotGroupRequest { name: name.clone(), ..request };
        let seats = self.seats(&group.volumes)?;
        let number = Self::record(&name, (SnapshotKind::Manual, None))?.id;
        let join = JoinSnapshotGroupRequest { group: Some(group.clone()), number };
        // Reached before hosts are asked to hold still.
        let other = match seats.iter().map(|seat| &seat.node).find(|node| **node != self.node) {
            None => None,
            Some(other) => {
                let elsewhere = || Refusal::Elsewhere(format!("these volumes are served by node {other}"));
                if !seats.iter().any(|seat| seat.node == self.node) {
                    return Err(elsewhere());
                }
                let client = reach(other.clone()).await.map_err(|status| of_other(other, &status))?;
                Some((other, client.ok_or_else(elsewhere)?))
            }
        };
        let taking = async {
            match other {
                Some(other) => self.take_together(&seats, join, other).await,
                None => {
                    let taken = self.take_part(&seats, &group, number, None).await;
                    taken.map_err(|error| refusal_of(&seats, &name, error))
                }
            }
        };
        let mut taken = match group.crash_consistent {
            true => taking.await?,
            false => {
                let volumes: Vec<&VolumeName> = seats.iter().map(|seat| &seat.volume).collect();
                self.hold_hosts(&volumes, &name, false, taking).await?
            }
        };
        taken.sort_by(|one, other| one.volume.cmp(&other.volume));
        let names: Vec<String> = taken.iter().map(|taken| format!("{}@{name}", taken.volume)).collect();
        let message = format!("snapshots {} were taken at one cut", names.join(", "));
        self.events.info("snapshot-created", message, &[]);
        Ok(taken)
    }

    /// Takes this node's part of a group that the other one leads: an answer for each step that is done here, and a message for
    /// each that is done everywhere.
    pub async fn join_snapshot_group(
        self: &Arc<Self>,
        first: JoinSnapshotGroupRequest,
        mut done: impl Stream<Item = Result<JoinSnapshotGroupRequest, Status>> + Send + Unpin + 'static,
    ) -> Result<mpsc::Receiver<Result<JoinSnapshotGroupResponse, Status>>, Refusal> {
        let group = first.group.unwrap_or_default();
        let seats = self.seats(&group.volumes)?;
        if !seats.iter().any(|seat| seat.node == self.node) {
            return Err(Refusal::Elsewhere(format!("node {} serves none of these volumes", self.node)));
        }
        let (sender, receiver) = mpsc::channel(1);
        let control = self.clone();
        tokio::spawn(async move {
            let (in_step, mut own) = in_step();
            let taking = control.take_part(&seats, &group, first.number, Some(in_step));
            let stepping = async {
                while own.arrived.next().await.is_some() && control.has_stayed(&seats) {
                    let told = sender.send(Ok(JoinSnapshotGroupResponse::default())).await;
                    if told.is_err() || !matches!(done.next().await, Some(Ok(_))) {
                        break;
                    }
                    let _ = own.go_on.unbounded_send(()); // it may have given up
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
                Err(error) => Err(status(refusal_of(&seats, &group.name, error))),
            };
            let _ = sender.send(answer).await; // who leads may have gone
        });
        Ok(receiver)
    }

    /// Leads: takes this node's part in step with that of the other one.
    async fn take_together(
        &self,
        seats: &[Seat],
        first: JoinSnapshotGroupRequest,
        (other, mut client): (&NodeName, ManagementClient<Channel>),
    ) -> Result<Vec<Snapshot>, Refusal> {
        let _alone = self.grouping.lock().await;
        let group = first.group.clone().unwrap_or_default();
        let number = first.number;
        let ((arrived, arrivals), (go_on, goings)) = (steps::unbounded(), steps::unbounded());
        let done = stream::once(ready(first)).chain(goings.map(|()| JoinSnapshotGroupRequest::default()));
        let joining = tokio::time::timeout(LONGEST_JOIN, client.join_snapshot_group(passed_on(done)));
        let joined = joining.await.map_err(|_| self.not_in_time(other))?;
        let mut answers = joined.map_err(|status| of_other(other, &status))?.into_inner();
        let (in_step, own) = in_step();
        let ours = self.take_part(seats, &group, number, Some(in_step));
        let theirs = async move {
            loop {
                match answers.message().await {
                    Ok(Some(JoinSnapshotGroupResponse { taken: Some(taken) })) => return Ok(taken.snapshots),
                    Ok(Some(_)) => drop(arrived.unbounded_send(())),
                    Ok(None) => return Err(of_other(other, &Status::unknown("it answers no more"))),
                    Err(status) => return Err(of_other(other, &status)),
                }
            }
        };
        let leading = async move {
            let mut parts = [own, Lead { arrived: arrivals, go_on }];
            lead_group(&mut parts).await.ok().filter(|()| self.has_stayed(seats))?;
            let [own, theirs] = parts;
            theirs.go_on.unbounded_send(()).ok()?;
            // Theirs is asked for until it is there.
            Some((own, theirs))
        };
        let both = async {
            let (led, theirs) = futures::join!(leading, theirs);
            let theirs = theirs?;
            let (own, _) = led.ok_or_else(|| self.not_in_time(other))?;
            let _ = own.go_on.unbounded_send(()); // seen by what it answers
            Ok(theirs)
        };
        let own_refusal = |error| match error {
            EngineError::Snapshot(SnapshotError::NotInStep) => self.not_in_time(other),
            error => refusal_of(seats, &group.name, error),
        };
        let (ours, theirs) = match select(Box::pin(ours), Box::pin(both)).await {
            // Why the other one has given up may just have come.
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
        match taken.len() == seats.len() {
            true => Ok(taken),
            // One has moved just now, and neither node took it for its own.
            false => Err(self.not_in_time(other)),
        }
    }

    /// Takes the snapshots of those volumes of a group that this node serves.
    async fn take_part(
        &self,
        seats: &[Seat],
        group: &CreateSnapshotGroupRequest,
        number: u64,
        in_step: Option<InStep>,
    ) -> Result<Vec<Snapshot>, EngineError> {
        let own: Vec<&Seat> = seats.iter().filter(|seat| seat.node == self.node).collect();
        let record = |seat: &&Seat| {
            let record = Self::record(&group.name, (SnapshotKind::Manual, group.protected_until_ms));
            let record = record.map_err(|refusal| EngineError::Failed(refusal.to_string()))?;
            Ok((seat.id, SnapshotRecord { group: Some(number), ..record }))
        };
        let wanted = own.iter().map(record).collect::<Result<_, EngineError>>()?;
        let taken = self.engine.ask(|reply| Request::TakeSnapshots(wanted, in_step, reply)).await?;
        Ok(own.iter().zip(&taken).map(|(seat, snapshot)| self.message_of(&seat.volume, snapshot)).collect())
    }

    /// The volumes of a group, in the order of their names.
    fn seats(&self, volumes: &[String]) -> Result<Vec<Seat>, Refusal> {
        let volumes = volumes.iter().map(|volume| volume.parse());
        let volumes = volumes.collect::<Result<BTreeSet<VolumeName>, _>>()?;
        if !(1..=MOST_IN_GROUP).contains(&volumes.len()) {
            return Err(Refusal::Invalid(format!("a group has 1 to {MOST_IN_GROUP} volumes")));
        }
        self.machine.read(|state| {
            let seat = |volume: VolumeName| {
                let record = state.volume(&volume).ok_or_else(|| Rejection::NoSuchVolume(volume.clone()))?;
                Ok(Seat { id: record.id, volume, node: record.primary.clone(), epoch: record.epoch })
            };
            volumes.into_iter().map(seat).collect()
        })
    }

    /// Whether everybody still serves what he did: who takes a volume over knows of it before he acknowledges anything.
    fn has_stayed(&self, seats: &[Seat]) -> bool {
        let volumes: Vec<String> = seats.iter().map(|seat| seat.volume.to_string()).collect();
        self.seats(&volumes).is_ok_and(|now| now == seats)
    }

    fn not_in_time(&self, other: &NodeName) -> Refusal {
        Refusal::Impossible(format!(
            "nodes {} and {other} could not take these snapshots at one moment; none is kept. Try again; `gemel status` says \
             what is the matter if it stays so",
            self.node
        ))
    }
}

/// Why a node has not taken its part.
fn refusal_of(seats: &[Seat], name: &str, error: EngineError) -> Refusal {
    match error {
        EngineError::Snapshot(SnapshotError::NameTaken(_)) => Refusal::Exists(format!(
            "one of these volumes has a snapshot {name} already: choose another name"
        )),
        error => refusal(&seats[0].volume, name, error),
    }
}

/// What the other node says of its part.
fn of_other(other: &NodeName, status: &Status) -> Refusal {
    match status.code() {
        Code::Unimplemented => Refusal::Impossible(format!(
            "node {other} serves some of these volumes, and runs a release that can't take snapshots together with another \
             node: upgrade it, or move the volumes to one node (`gemel volume move`)"
        )),
        Code::Aborted => Refusal::Elsewhere(status.message().to_owned()),
        Code::AlreadyExists => Refusal::Exists(status.message().to_owned()),
        _ => Refusal::Impossible(format!(
            "node {other}, which serves some of these volumes, could not take its part: {}",
            status.message()
        )),
    }
}

/// Longest that the other node takes to begin.
const LONGEST_JOIN: Duration = Duration::from_secs(3);
/// Most volumes of a group.
const MOST_IN_GROUP: usize = 64;
