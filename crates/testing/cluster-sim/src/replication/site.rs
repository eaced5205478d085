//! A simulated node as replication sees it, and the link between the sites.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::ops::Range;
use std::rc::Rc;

use bytes::Bytes;
use futures::channel::{mpsc, oneshot};
use futures::{SinkExt, StreamExt};

use super::{SECOND, SimVolume, Sites, THIRD};
use crate::micros;
use gemel_base::clocks::Clocks;
use gemel_base::runtime::Runtime;
use gemel_base::units::{Version, VolumeId};
use gemel_cluster::name::{NodeName, RemoteName, VolumeName};
use gemel_cluster::quorum::ProposalError;
use gemel_cluster::state::replication::ReplicationCommand;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_cluster::state::{Command, ControlState, Rejection};
use gemel_message::Message;
use gemel_replication::{
    Event, Failure, FailureKind, Link, PolicyGroup, Pressure, Site, SiteVolume, Snapshot,
};
use gemel_store_api::BlockRun;
use gemel_testkit::executor::World;
use gemel_volume::device::BlockDevice;
use gemel_volume::snapshot::{SnapshotKind, SnapshotRecord};
use gemel_volume::{coordinate_group, group_barrier, take_group_snapshot};

/// One process of a node of the pair, or of the third site.
pub(super) struct SimSite {
    pub sites: Rc<Sites>,
    /// 0, 1 or [`THIRD`].
    pub place: usize,
    pub node: NodeName,
    pub world: Rc<World>,
}

impl SimSite {
    pub(super) async fn change(&self, command: Command) -> Result<(), Failure> {
        let sites = &self.sites;
        let applied = match self.place {
            THIRD => sites.third.apply(&self.world, command).await.map_err(Failure::from),
            node => match sites.cluster.incarnation(node).unwrap().propose(command).await {
                Some(Ok(_)) => Ok(()),
                Some(Err(ProposalError::Rejected(rejection))) => Err(rejection.into()),
                _ => Err(elsewhere()),
            },
        };
        // A record changes between any two steps, so this is where a crash is most likely to matter.
        if sites.has_faults.get() && sites.cluster.random.below(16) == 0 {
            let (sites, place) = (sites.clone(), self.place);
            self.sites.cluster.clock.spawn(Box::pin(async move { sites.crash(place) }));
            self.world.sleep(micros(100)).await;
        }
        applied
    }

    fn record(&self, id: VolumeId) -> Result<VolumeRecord, Failure> {
        Ok(self.state(|state| state.volume_by_id(id).cloned()).ok_or(Rejection::NoSuchVolumeId(id))?)
    }

    /// Waits for a few seconds until this node serves the volume with this name.
    async fn until_served(&self, name: &VolumeName) -> Result<(), Failure> {
        for _ in 0..50 {
            if self.state(|state| state.volume(name).is_some_and(|record| self.volume(record.id).is_ok())) {
                return Ok(());
            }
            self.world.sleep(SECOND / 10).await;
        }
        Err(elsewhere())
    }
}

impl Site for SimSite {
    type Volume = Served;

    fn node(&self) -> &NodeName {
        &self.node
    }

    fn clocks(&self) -> Clocks {
        let uptime_ms = self.world.now().0 * 1000 / SECOND.as_nanos() as u64;
        let unix_ms = 1_800_000_000_000 + uptime_ms;
        Clocks { unix_ms, steady_ms: unix_ms, uptime_ms }
    }

    async fn is_first_to_start(&self) -> bool {
        let number = |node| self.sites.cluster.incarnation(node).map(|incarnation| incarnation.number);
        self.place == THIRD || number(1 - self.place).is_none_or(|other| Some(other) > number(self.place))
    }

    fn minute_of_day(&self) -> u32 {
        0
    }

    fn state<T>(&self, look: impl FnOnce(&ControlState) -> T) -> T {
        match self.place {
            THIRD => look(&self.sites.third.state.borrow()),
            node => look(&self.sites.cluster.incarnation(node).unwrap().member.state()),
        }
    }

    async fn apply(&self, command: ReplicationCommand) -> Result<(), Failure> {
        self.change(Command::Replicate(command)).await
    }

    async fn apply_batch(&self, commands: Vec<Command>) -> Result<(), Failure> {
        self.change(Command::Batch(commands)).await
    }

    fn policy_groups(&self, _: &ControlState) -> Vec<PolicyGroup> {
        Vec::new()
    }

    fn volume(&self, id: VolumeId) -> Result<Served, Failure> {
        let volume = self.sites.volume_at(self.place, id).ok_or_else(elsewhere)?;
        Ok(Served(volume, self.sites.clone(), self.place))
    }

    async fn grow(&self, _: VolumeId, _: u64) -> Result<(), Failure> {
        unreachable!("simulated volumes keep their size")
    }

    async fn clone_volume(
        &self,
        id: VolumeId,
        snapshot: &Snapshot,
        name: &VolumeName,
    ) -> Result<(), Failure> {
        let (expected_epoch, volume) = (self.record(id)?.epoch, self.volume(id)?);
        // The daemon's change lock also keeps the snapshot until the clone exists.
        self.sites.cloning.borrow_mut().insert((self.place == THIRD, id, snapshot.0), expected_epoch);
        if !volume.snapshots().await?.contains(snapshot) {
            return Err(elsewhere());
        }
        let (origin, snapshot_name, snapshot) = (id, snapshot.1.name.clone(), snapshot.0);
        let clone = Command::CloneVolume {
            name: name.clone(),
            origin,
            expected_epoch,
            snapshot,
            snapshot_name,
            created_unix_ms: 1,
        };
        self.change(clone).await?;
        self.sites.cloning.borrow_mut().remove(&(self.place == THIRD, id, snapshot));
        self.until_served(name).await
    }

    async fn purge(&self, id: VolumeId) -> Result<(), Failure> {
        self.sites.cluster.count_event("incoming copies deleted");
        self.change(Command::DeleteVolume {
            name: self.record(id)?.name.into(),
            force: false,
            deleted_unix_ms: 1,
        })
        .await
    }

    async fn move_here(&self, id: VolumeId) -> Result<(), Failure> {
        let other = self.sites.cluster.incarnation(1 - self.place).and_then(|incarnation| incarnation.data());
        if !other.is_some_and(|other| other.node.hand_over(id, "its origin needs it".into())) {
            return Err(elsewhere());
        }
        self.until_served(&self.record(id)?.name).await
    }

    async fn recovery_point_times(&self, id: VolumeId) -> Result<Vec<u64>, Failure> {
        let list = async |volume: SimVolume| volume.snapshots().await.ok();
        let snapshots = self.sites.on_id(self.place == THIRD, id, list).await.ok_or_else(elsewhere)?;
        let points = snapshots.iter().filter(|(_, snapshot)| gemel_replication::is_recovery_point(snapshot));
        Ok(points.map(|(_, point)| point.taken_unix_ms).collect())
    }

    async fn snapshot_group(&self, volumes: &[VolumeId], name: &str) -> Result<(), Failure> {
        let (sites, is_third) = (&self.sites, self.place == THIRD);
        let epochs = || {
            sites.state_of(is_third, |state| {
                volumes.iter().map(|id| Some(state.volume_by_id(*id)?.epoch)).collect::<Vec<_>>()
            })
        };
        let (before, mut parts, mut results) = (epochs(), Vec::new(), Vec::new());
        let places: Option<Vec<_>> = volumes.iter().map(|id| sites.server(is_third, *id)).collect();
        let places = places.ok_or_else(elsewhere)?;
        for place in (0..=THIRD).filter(|place| places.contains(place)) {
            let member = |id: &VolumeId| {
                let (random, taken_unix_ms) = (self.world.random().max(1), self.clocks().unix_ms);
                let (name, kind) = (name.to_owned(), SnapshotKind::Manual);
                let record = SnapshotRecord {
                    id: random,
                    name,
                    taken_unix_ms,
                    protected_until_unix_ms: None,
                    kind,
                    group: Some(1),
                };
                Some((sites.volume_at(place, *id)?, record))
            };
            let own = volumes.iter().zip(&places).filter(|(_, at)| **at == place).map(|(id, _)| member(id));
            let own: Vec<_> = own.collect::<Option<_>>().ok_or_else(elsewhere)?;
            let ((participant, part), (done, result)) = (group_barrier(), oneshot::channel());
            let world = sites.world(place).ok_or_else(elsewhere)?;
            world.clone().spawn(Box::pin(async move {
                let _ =
                    done.send(take_group_snapshot(&own, Some(participant), &(world as _), SECOND * 10).await);
            }));
            parts.push(part);
            results.push(result);
        }
        if coordinate_group(&mut parts).await.is_err() || epochs() != before {
            return Err(elsewhere());
        }
        parts.iter().for_each(|part| drop(part.go_on.unbounded_send(())));
        for result in results {
            result.await.map_err(|_| elsewhere())??;
        }
        Ok(())
    }

    fn shared_state(&self) -> std::sync::Arc<ControlState> {
        match self.place {
            THIRD => self.state(|state| state.clone().into()),
            node => self.sites.cluster.incarnation(node).unwrap().member.state(),
        }
    }

    async fn in_use(&self, _: &BTreeSet<VolumeId>) -> Result<BTreeSet<VolumeId>, Failure> {
        Ok(BTreeSet::new())
    }

    async fn await_closed(&self) -> Result<(), Failure> {
        Ok(())
    }

    fn log_switch(&self, _: &str, _: &RemoteName, _: gemel_cluster::state::third_site::SwitchPhase) {}

    async fn room(&self, _: &RemoteName) -> Result<u64, Failure> {
        let in_quota =
            self.sites.quota_bytes.get().map(|quota| quota.saturating_sub(self.sites.third.used_bytes()));
        Ok(if self.sites.is_full.get() { 0 } else { in_quota.unwrap_or(1 << 20) })
    }

    async fn recount(&self) {
        if self.sites.quota_bytes.get().is_some() {
            self.sites.third.recount().await;
        }
    }

    async fn pressure(&self, _: VolumeId, _: Option<Pressure>) -> Pressure {
        self.sites.pressure.get()
    }

    fn routes(&self, _: &RemoteName) -> usize {
        if self.place == THIRD { 2 } else { 1 }
    }

    async fn connect(&self, _: &RemoteName, route: usize) -> Result<Link, Failure> {
        self.world.sleep(micros(500)).await;
        let (outgoing, incoming) =
            self.sites.connect(if self.place == THIRD { route } else { THIRD }, super::remote())?;
        Ok(Link::new(outgoing, incoming.map(Ok).boxed_local()))
    }

    fn log(&self, _: VolumeId, event: Event) {
        let cluster = &self.sites.cluster;
        cluster.trace(|| format!("{}: {event:?}", self.node));
        match event {
            // Verification would hide a fault in the transfer, by repeating it in full.
            Event::VerificationFailed if !self.sites.is_hostile.get() => {
                cluster.fail("a transfer failed verification".to_owned())
            }
            Event::CopyLost(_) => cluster.count_event("lost copies noticed"),
            Event::SnapshotsReleased => cluster.count_event("cuts released"),
            Event::ContentsSaved(_) => cluster.count_event("diverged contents saved"),
            _ => {}
        }
    }
}

impl Sites {
    /// Opens a session to a node, as the remote with this name.
    pub(super) fn connect(
        self: &Rc<Self>,
        to: usize,
        remote: RemoteName,
    ) -> Result<(mpsc::Sender<Bytes>, mpsc::Receiver<Bytes>), Failure> {
        let found = self.replicator(to).filter(|_| self.is_linked.get());
        let replicator = found.ok_or_else(|| FailureKind::Link.because(Message::plain("no route")))?;
        let is_broken = Rc::new(Cell::new(false));
        self.sessions.borrow_mut().push(is_broken.clone());
        let ((there, arriving), (back, returning)) = (self.pipe(&is_broken), self.pipe(&is_broken));
        let link = Link::new(back, arriving.map(Ok).boxed_local());
        replicator.site().world.spawn(Box::pin(replicator.clone().serve(remote, link)));
        Ok((there, returning))
    }

    /// One direction of a session. Frames come in bursts, and each end notices a break at its own time.
    fn pipe(self: &Rc<Self>, is_broken: &Rc<Cell<bool>>) -> (mpsc::Sender<Bytes>, mpsc::Receiver<Bytes>) {
        let ((input, mut frames), (mut delivered, output)) = (mpsc::channel::<Bytes>(1), mpsc::channel(1));
        let (sites, is_broken) = (self.clone(), is_broken.clone());
        self.cluster.clock.spawn(Box::pin(async move {
            let (clock, random) = (&sites.cluster.clock, &sites.cluster.random);
            loop {
                let frame = match futures::future::select(frames.next(), clock.sleep(SECOND)).await {
                    futures::future::Either::Left((None, _)) => break,
                    futures::future::Either::Left((frame, _)) => frame,
                    futures::future::Either::Right(_) => None,
                };
                let is_slow = frame.as_ref().is_some_and(|frame| frame.len() > 1000) && random.below(3) == 0;
                clock.sleep(micros(random.below(if is_slow { 70_000 } else { 50 }))).await;
                if is_broken.get() {
                    drop(frames);
                    return clock.sleep(micros(random.below(100_000))).await;
                }
                if let Some(frame) = frame {
                    sites.note_frame(&frame);
                    if delivered.send(sites.verification.delivered(frame)).await.is_err() {
                        break;
                    }
                }
            }
        }));
        (input, output)
    }
}

fn elsewhere() -> Failure {
    FailureKind::Elsewhere.because(Message::plain("not served"))
}

/// A volume, and the place of its node.
pub(super) struct Served(SimVolume, Rc<Sites>, usize);

impl SiteVolume for Served {
    async fn snapshots(&self) -> Result<Vec<Snapshot>, Failure> {
        Ok(self.0.snapshots().await?)
    }

    async fn take_snapshot(&self, record: SnapshotRecord) -> Result<Version, Failure> {
        Ok(self.0.take_snapshot(&record).await?)
    }

    async fn drop_snapshot(&self, (version, _): &Snapshot) -> Result<(), Failure> {
        let (Self(volume, sites, place), version) = (self, *version);
        let is_cloned = sites.state_of(*place == THIRD, |state| {
            let epoch = sites.cloning.borrow().get(&(*place == THIRD, volume.id(), version)).copied();
            state.clone_of_snapshot(volume.id(), version).is_some()
                || state.volume_by_id(volume.id()).is_some_and(|record| Some(record.epoch) == epoch)
        });
        if is_cloned { Ok(()) } else { Ok(volume.drop_snapshot(version, 0).await?) }
    }

    async fn roll_back(&self, to: Version, before: SnapshotRecord) -> Result<(), Failure> {
        Ok(self.0.roll_back(to, &before).await.map(drop)?)
    }

    async fn begin_gap(&self, absence: gemel_volume::Absence) -> Result<(), Failure> {
        Ok(self.0.begin_gap(absence, &[]).await?)
    }

    async fn ranges(
        &self,
        at: Option<Version>,
        since: Option<Version>,
        blocks: Range<u64>,
    ) -> Result<(Vec<BlockRun>, Option<u64>), Failure> {
        Ok(self.0.ranges(at, since, blocks).await?)
    }

    async fn read(&self, at: Option<Version>, blocks: Range<u64>) -> Result<Vec<Bytes>, Failure> {
        self.1.before_read(self.2 == THIRD, at, &blocks).await?;
        // A task of its own, as in the data plane. A read that waits to be polled would look like a disk that hangs.
        let volume = self.0.clone();
        let read = self.1.on(self.2, async move { Some(volume.read_unpinned(at, blocks).await) });
        Ok(read.await.ok_or_else(elsewhere)??)
    }

    async fn write(&self, first: u64, data: Bytes) -> Result<(), Failure> {
        Ok(self.0.write(first * 8, vec![self.1.verification.written(data)]).await?)
    }

    async fn unmap(&self, blocks: Range<u64>) -> Result<(), Failure> {
        Ok(self.0.unmap(blocks.start * 8, (blocks.end - blocks.start) * 8).await?)
    }
}
