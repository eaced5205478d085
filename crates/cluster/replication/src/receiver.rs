//! The destination's end of a session: writes a transfer to the replica, verifies it, and publishes the recovery point.
//!
//! Invariants: while a record's progress names a snapshot, the volume equals that snapshot below the given block. A
//! recovery point exists only if it was verified. A session ends only after all of its writes have ended.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;

use bytes::Bytes;
use futures::channel::oneshot;
use futures::future::{Either, join_all, select};
use futures::{FutureExt, StreamExt, TryStreamExt, stream};

use super::admission::{is_accepted, refused};
use super::frame::{self, Control, Frame, Intent, MAX_DATA_BLOCKS, MAX_RUNS, Offer, Point};
use super::incoming::is_taking_copy;
use super::link::{Incoming, Outgoing, within};
use super::manifest;
use super::mutant::{self, Mutant};
use super::pairing::paired;
use super::points::{self, is_base};
use super::records::{Group, record_in, superseded};
use super::roles::valid_schedule;
use super::runs::{self, Changes, QUERIES_AT_A_TIME, QUERY_BLOCKS};
use super::verification::{Difference, if_readable};
use super::{
    BLOCK_BYTES, Event, Failure, FailureKind, Link, Replicator, Site, SiteVolume, Snapshot, Transfer,
};
use gemel_base::units::{Version, VolumeId};
use gemel_cluster::name::RemoteName;
use gemel_cluster::state::ClusterUuid;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::catalog::CatalogCommand;
use gemel_cluster::state::manifest::{Manifest, Member};
use gemel_cluster::state::node::KeyFingerprint;
use gemel_cluster::state::replication::{ReceivedPoint, ReplicaState, Replication, ReplicationRole};
use gemel_cluster::state::volume::VolumeRecord;
use gemel_message::message;
use gemel_store_api::MAX_SNAPSHOTS;

/// What one remote is writing to this node.
#[derive(Default)]
pub(super) struct Inbound {
    sessions: Cell<usize>,
    /// Bytes that sessions were allowed to write, and how many of them are written or no longer needed.
    granted: Cell<u64>,
    settled: Cell<u64>,
}

/// An accepted transfer.
struct Session<'a, S: Site> {
    replicator: &'a Replicator<S>,
    remote: &'a RemoteName,
    /// The remote's key when the session began.
    key: KeyFingerprint,
    inbound: &'a Inbound,
    /// Bytes that are granted to this session and not used yet.
    budget: Cell<u64>,
    record: VolumeRecord,
    volume: S::Volume,
    point: &'a Point,
}

type Runs = Vec<(Range<u64>, Option<Bytes>)>;

impl<S: Site> Replicator<S> {
    /// Serves a session that an authenticated remote has opened.
    pub async fn serve(self: Rc<Self>, remote: RemoteName, mut link: Link) {
        let inbound = self.inbound.borrow_mut().entry(remote.clone()).or_default().clone();
        inbound.sessions.update(|count| count + 1);
        let answer = match self.receive(&remote, &inbound, &mut link).await {
            Ok(answer) => answer,
            Err(failure) => Control::Refused(failure),
        };
        // Closing a link with unread frames could discard the answer.
        let answering = futures::future::join(link.outgoing.control(answer), link.incoming.drain());
        let _ = within(&*self.runtime, self.second * LINGER_SECONDS, answering.map(|_| Ok(()))).await;
        inbound.sessions.update(|count| count - 1);
    }

    async fn receive(
        &self,
        remote: &RemoteName,
        inbound: &Inbound,
        link: &mut Link,
    ) -> Result<Control, Failure> {
        let first = within(&*self.runtime, self.second * LINGER_SECONDS, link.incoming.next()).await?;
        if inbound.sessions.get() > MAX_SESSIONS {
            return Err(FailureKind::Stale.because(message!("replication-too-many-sessions")));
        }
        let offer = match first.0 {
            Frame::Control(Control::Offer(offer)) => offer,
            Frame::Control(Control::Switch { label, is_final }) => {
                return Box::pin(self.switch_status(remote, &label, is_final)).await.map(Control::Switching);
            }
            Frame::Control(Control::Announce(digest)) => {
                return Box::pin(self.receive_announcement(remote, digest, link))
                    .await
                    .map(|()| Control::Done);
            }
            _ => return Err(frame::invalid()),
        };
        let key = self.site.state(|state| paired(state, remote).map(|known| known.key.clone()))?;
        let found = self.admit(remote, &offer).await?;
        let (id, point) = match (&offer.intent, found) {
            (Intent::Transfer(point), Some(id)) => (id, point),
            (Intent::Reverse, _) => return Ok(Control::Done),
            (intent, _) => {
                let holding = match offer.question {
                    Some(question) => Some(self.answer(found, (remote, &offer), question).await?),
                    None => None,
                };
                let problem =
                    (self.site.room(remote).await? < MAX_DATA_BLOCKS * BLOCK_BYTES).then(|| full(remote));
                let replica = found.filter(|id| self.site.state(|state| state.is_replica(*id)));
                replica.inspect(|id| self.activities.set_problem(*id, problem.clone(), (self.now_ms(), 0)));
                problem.map_or(Ok(()), Err)?;
                let Intent::Transfer(point) = intent else {
                    return Ok(holding.map_or(Control::Done, Control::Holds));
                };
                (self.create_replica(remote, &offer, point).await?, point)
            }
        };
        let (writer, preempted) = self.claim(id).await;
        let received = async {
            self.save_contents(id).await?;
            let (record, volume) = (self.record(id)?.0, self.site.volume(id)?);
            let budget = Cell::default();
            let session = Session { replicator: self, remote, key, inbound, budget, record, volume, point };
            let received = session.run(&offer, link, preempted).await;
            inbound.settled.update(|bytes| bytes + session.budget.get());
            let (record, check) = (&session.record, |state: &ControlState| session.check(state));
            if received == Err(full(remote)) && self.free_leftovers(record, point.cut, check).await? {
                return Err(freed());
            }
            received
        };
        let received = received.await;
        self.activities.end(id, received.is_ok(), self.now_ms());
        self.activities.set_problem(id, received.clone().err(), (self.now_ms(), 0));
        drop(writer);
        if received == Err(full(remote)) || received == Err(freed()) {
            self.recount().await;
        }
        received.map(|()| Control::Done)
    }
}

impl<S: Site> Session<'_, S> {
    async fn run(
        &self,
        offer: &Offer,
        link: &mut Link,
        mut preempted: oneshot::Receiver<()>,
    ) -> Result<(), Failure> {
        let (replicator, point, id) = (self.replicator, self.point, self.record.id);
        // This change also proves that the record is current.
        let (from, is_suspect) = self.modify(|group| self.begin(offer, group)).await?;
        if from < self.end() {
            replicator.verifications.forget(id);
        }
        let snapshots = points::settled_snapshots(&self.volume).await?;
        let mut known = snapshots.iter().rev().filter(|(_, snapshot)| is_base(snapshot));
        if let Some(snapshot) = known.clone().find(|(_, snapshot)| snapshot.id == point.snapshot) {
            return self.publish(snapshot).await;
        }
        if snapshots.len() >= MAX_SNAPSHOTS - SPARE_SNAPSHOTS {
            return Err(refused(message!("replica-too-many-points", volume = self.record.name)));
        }
        if point.size_bytes > self.record.size_bytes {
            replicator.site.grow(id, point.size_bytes).await?;
        }
        let base = known.find(|(_, snapshot)| !is_suspect && point.bases.contains(&snapshot.id));
        let start = Control::Start { base: base.map(|(_, snapshot)| snapshot.id), from, accepts_hash: true };
        link.outgoing.control(start).await?;
        let base = base.map(|(version, _)| *version);
        let transfer = Transfer {
            started_unix_ms: replicator.now_ms(),
            position_bytes: from * BLOCK_BYTES,
            size_bytes: point.size_bytes,
            is_full: base.is_none(),
            ..Transfer::default()
        };
        replicator.activities.begin(id, transfer);
        let Link { outgoing, incoming } = link;
        let surveyed = self.survey(base, from, outgoing).then(async |surveyed| match surveyed {
            Ok(()) => std::future::pending().await,
            Err(failure) => failure,
        });
        let interrupted = select(Box::pin(surveyed), (&mut preempted).map(|_| superseded()));
        self.write_all(from, incoming, interrupted.map(|first| first.factor_first().0)).await?;
        self.clear_tail().await?;
        let preempted = preempted.map(|_| Err(superseded()));
        let verified = select(Box::pin(self.is_verified(base, incoming)), preempted).await.factor_first().0;
        if verified.is_err() {
            // Without this, the next session writes again, and its verification starts over.
            let _ = self.save_progress(self.end()).await;
        }
        if !verified.inspect(|_| replicator.verifications.forget(id))? {
            self.modify_replica(|replica| (replica.is_suspect, replica.progress) = (true, None)).await?;
            replicator.site.log(id, Event::VerificationFailed);
            return Err(FailureKind::Stale.because(message!("replica-verification-failed")));
        }
        replicator.site.state(|state| self.check(state))?;
        let record = points::received_record(point, &snapshots, replicator.now_ms());
        let version = self.volume.take_snapshot(record.clone()).await?;
        self.publish(&(version, record)).await
    }

    /// Records the source's settings and the snapshot that is being received. Returns the block at which to resume, and
    /// whether all data must be compared.
    fn begin(&self, offer: &Offer, group: &mut Group) -> Result<(u64, bool), Failure> {
        let own = group
            .get_mut(&self.record.id)
            .filter(|replication| replication.id == Some(offer.id) || is_accepted(replication));
        let own = own.ok_or_else(superseded)?;
        (own.id, own.group, own.remote_volume) = (Some(offer.id), offer.group, offer.source_name.clone());
        (own.every_seconds, own.objective_seconds) =
            valid_schedule(offer.every_seconds, offer.objective_seconds);
        let replica = replica_in(group, self.record.id)?;
        let is_same = |(snapshot, _): &(u64, u64)| {
            *snapshot == self.point.snapshot || mutant::is(Mutant::ProgressOfAnyCut)
        };
        let from = replica.progress.filter(is_same).map_or(0, |(_, through)| through.min(self.end()));
        (replica.progress, replica.is_open) = (Some((self.point.snapshot, from)), false);
        Ok((from, replica.is_suspect))
    }

    /// Tells the source where the volume differs from the base.
    async fn survey(&self, base: Option<Version>, from: u64, outgoing: &mut Outgoing) -> Result<(), Failure> {
        let from = if mutant::is(Mutant::OwnChangesIgnored) && base.is_some() { self.end() } else { from };
        let hashed = async |(blocks, has_data): runs::Run| {
            if !has_data {
                return Ok((blocks, None));
            }
            match self.volume.read(None, blocks.clone()).await {
                Ok(data) => Ok((blocks, Some(runs::hash(&data)))),
                // No data has this hash, so the source replaces the blocks.
                Err(failure) if failure.kind == FailureKind::Unreadable => Ok((blocks, Some([0; 32]))),
                Err(failure) => Err(failure),
            }
        };
        let pieces = Changes::new(&self.volume, None, base, self.end()).pieces(from, HASH_BLOCKS);
        let mut frames =
            std::pin::pin!(pieces.map_ok(hashed).try_buffered(QUERIES_AT_A_TIME).chunks(MAX_RUNS));
        while let Some(runs) = frames.next().await {
            let runs: Vec<_> = runs.into_iter().collect::<Result<_, _>>()?;
            let through = runs.last().map_or(from, |(blocks, _)| blocks.end);
            outgoing.send(Frame::Survey { through, runs }.encode()).await?;
        }
        outgoing.send(Frame::Survey { through: self.end(), runs: Vec::new() }.encode()).await
    }

    /// Writes data frames until the source has sent all, and records the progress.
    async fn write_all(
        &self,
        from: u64,
        incoming: &mut Incoming,
        interrupted: impl Future<Output = Failure> + Unpin,
    ) -> Result<(), Failure> {
        let replicator = self.replicator;
        let (outcome, received) = (Cell::new(None), Cell::new(from));
        // Failures end the input, and never drop a write.
        let (stop, stopped) = oneshot::channel::<()>();
        let frames = stream::unfold((incoming, interrupted), async |(incoming, mut interrupted)| {
            let next =
                match select(Box::pin(self.next_data(incoming, received.get())), &mut interrupted).await {
                    Either::Left((next, _)) => next,
                    Either::Right((failure, _)) => Err(failure),
                };
            let (through, runs) = next.map_err(|failure| outcome.set(Some(failure))).ok()??;
            received.set(through);
            Some(((through, runs), (incoming, interrupted)))
        });
        let writes =
            frames.take_until(stopped).map(async |(through, runs)| self.write(runs).await.map(|()| through));
        let mut writes = std::pin::pin!(writes.buffered(FRAMES_AT_A_TIME));
        let (mut stop, mut failure) = (Some(stop), None);
        let (mut written, mut save_at) = (from, replicator.after(SAVE_SECONDS));
        while let Some(mut result) = writes.next().await {
            if let (Ok(through), None) = (&result, &failure) {
                written = if mutant::is(Mutant::ProgressBeforeWrites) { received.get() } else { *through };
                if replicator.runtime.now() >= save_at {
                    result = self.save_progress(written).await.and(result);
                    save_at = replicator.after(SAVE_SECONDS);
                }
            }
            if let Err(first) = result {
                failure.get_or_insert(first);
                stop.take();
            }
        }
        match failure.or(outcome.take()) {
            None if written == self.end() => Ok(()),
            None => Err(frame::invalid()),
            Some(failure) => {
                // Without this, the transfer only repeats the last few seconds.
                let _ = self.save_progress(written).await;
                Err(failure)
            }
        }
    }

    /// The next data frame, which must not start before `position`, with space reserved for it. `None` after the last.
    async fn next_data(
        &self,
        incoming: &mut Incoming,
        position: u64,
    ) -> Result<Option<(u64, Runs)>, Failure> {
        let (through, runs, wire_bytes) = match incoming.next().await? {
            (Frame::Data { through, runs }, wire_bytes) => (through, runs, wire_bytes),
            (Frame::Control(Control::Sent), _) => return Ok(None),
            _ => return Err(frame::invalid()),
        };
        if runs.first().map_or(through, |(blocks, _)| blocks.start) < position || through > self.end() {
            return Err(frame::invalid());
        }
        let (replicator, bytes) = (self.replicator, data_bytes(&runs));
        self.reserve(bytes).await?;
        replicator.activities.advance(
            self.record.id,
            through * BLOCK_BYTES,
            (bytes, wire_bytes),
            replicator.now_ms(),
        );
        Ok(Some((through, runs)))
    }

    async fn reserve(&self, bytes: u64) -> Result<(), Failure> {
        let Inbound { granted, settled, .. } = self.inbound;
        if self.budget.get() < bytes {
            settled.update(|total| total + self.budget.take());
            // Writes that end during the query count twice, which errs on the safe side.
            let settled_before = settled.get();
            let room = self.replicator.site.room(self.remote).await?;
            let room = room.saturating_sub(granted.get() - settled_before);
            if room < bytes {
                return Err(full(self.remote));
            }
            self.budget.set((room / MAX_SESSIONS as u64).min(MAX_GRANT_BYTES).max(bytes));
            granted.update(|total| total + self.budget.get());
        }
        self.budget.update(|budget| budget - bytes);
        Ok(())
    }

    async fn write(&self, runs: Runs) -> Result<(), Failure> {
        let bytes = data_bytes(&runs);
        let write = async |(blocks, data): (Range<u64>, Option<Bytes>)| match data {
            Some(data) => self.volume.write(blocks.start, data).await,
            None => runs::unmap(&self.volume, blocks).await,
        };
        let written = match self.replicator.site.state(|state| self.check(state)) {
            Ok(()) => join_all(runs.into_iter().map(write)).await.into_iter().collect(),
            failed => failed,
        };
        self.inbound.settled.update(|total| total + bytes);
        written
    }

    /// A replica never shrinks, because that would cut off its older recovery points.
    async fn clear_tail(&self) -> Result<(), Failure> {
        let tail = Changes::new(&self.volume, None, None, self.record.size_bytes / BLOCK_BYTES);
        let unmap = async |(blocks, _): runs::Run| {
            self.replicator.site.state(|state| self.check(state))?;
            self.volume.unmap(blocks).await
        };
        tail.pieces(self.end(), QUERY_BLOCKS).try_for_each(unmap).await
    }

    async fn is_verified(&self, base: Option<Version>, incoming: &mut Incoming) -> Result<bool, Failure> {
        let (verifications, difference) =
            (&self.replicator.verifications, Difference { at: None, base, end: self.end() });
        let digest = verifications.resume((&self.record, &self.volume), self.point.snapshot, difference);
        let digest = if_readable(digest.await)?;
        match incoming.next().await?.0 {
            Frame::Control(Control::CommitHash(theirs)) => {
                Ok(digest.is_some_and(|digest| digest.hash() == theirs))
            }
            // Only a release before 1.0 sends the true CRC sum.
            Frame::Control(Control::Commit(theirs))
                if digest.is_some_and(|digest| digest.crc_sum() == theirs) =>
            {
                Err(refused(message!("replication-source-too-old")))
            }
            Frame::Control(Control::Commit(_)) => Ok(false),
            _ => Err(frame::invalid()),
        }
    }

    /// Records a recovery point, and shows it if the rest of the cut has arrived.
    async fn publish(&self, (version, snapshot): &Snapshot) -> Result<(), Failure> {
        let cut = Some(self.point.cut);
        let unix_ms = self.point.unix_ms.min(self.replicator.now_ms());
        let point = ReceivedPoint { name: snapshot.name.clone(), version: *version, cut, unix_ms };
        let retired = self.replicator.runtime.random();
        let publish = |state: &ControlState, group: &mut Group| {
            self.check(state)?;
            let (own, mut abandoned) = (replica_in(group, self.record.id)?, None);
            (own.progress, own.is_suspect) = (None, false);
            if own.shown.as_ref().is_none_or(|shown| shown.cut.is_none() || shown.version < point.version) {
                // A source can offer an old recovery point again, which was complete and must stay.
                let shown = own.shown.as_ref().map(|shown| shown.version);
                let is_abandoned =
                    |old: &ReceivedPoint| old.version < point.version && Some(old.version) > shown;
                abandoned = own.received.replace(point.clone()).filter(is_abandoned);
                own.entry = manifest::received_entry(state, self.record.id, self.point)?;
            }
            let manifest = show_if_complete(group, self.point, retired).map(|disks| Manifest {
                remote: self.remote.clone(),
                since_unix_ms: snapshot.taken_unix_ms,
                until_unix_ms: None,
                disks,
            });
            Ok((
                abandoned,
                Vec::from_iter(manifest.map(|manifest| CatalogCommand::Manifest(manifest).into())),
            ))
        };
        let abandoned = self.replicator.modify_group_with(self.record.id, publish).await?;
        self.replicator.drop_abandoned(&self.volume, abandoned).await
    }

    async fn save_progress(&self, through: u64) -> Result<(), Failure> {
        self.modify_replica(|replica| replica.progress = Some((self.point.snapshot, through))).await
    }

    async fn modify_replica(&self, change: impl Fn(&mut ReplicaState)) -> Result<(), Failure> {
        self.modify(|group| replica_in(group, self.record.id).map(&change)).await
    }

    async fn modify<T>(&self, change: impl Fn(&mut Group) -> Result<T, Failure>) -> Result<T, Failure> {
        self.replicator
            .modify(self.record.id, |state, group| self.check(state).and_then(|()| change(group)))
            .await
    }

    /// Fails once the volume has moved or is no longer the remote's replica, or the remote has been replaced.
    fn check(&self, state: &ControlState) -> Result<(), Failure> {
        self.replicator.check_served(state, &self.record)?;
        let (_, own) = record_in(state, self.record.id)?;
        let is_open = own.replica().is_some_and(|replica| !replica.has_unsaved_contents)
            && !is_taking_copy(state, self.record.id);
        let is_same_remote = own.remote == *self.remote && state.remote(self.remote)?.key == self.key;
        if is_open && is_same_remote { Ok(()) } else { Err(superseded()) }
    }

    /// The end of the source's volume, in blocks.
    fn end(&self) -> u64 {
        self.point.size_bytes / BLOCK_BYTES
    }
}

/// Shows a cut once all of its volumes have arrived. Replicas that the source has left out move to the group `retired`.
/// Returns the disks of its manifest, if each has come with its entry.
fn show_if_complete(group: &mut Group, point: &Point, retired: u64) -> Option<BTreeMap<ClusterUuid, Member>> {
    let is_of_cut = |received: &Option<ReceivedPoint>| {
        received.as_ref().is_some_and(|arrived| arrived.cut == Some(point.cut))
    };
    let has_cut = |replication: &Replication| {
        replication.replica().is_some_and(|replica| is_of_cut(&replica.received) || is_of_cut(&replica.shown))
    };
    let arrived: Vec<_> = group
        .values()
        .filter(|replication| has_cut(replication))
        .filter_map(|replication| replication.id)
        .collect();
    let is_complete = arrived.len() >= point.volumes && point.members.iter().all(|id| arrived.contains(id));
    let mut disks = BTreeMap::new();
    for (volume, own) in group.iter_mut().filter(|_| is_complete || mutant::is(Mutant::GroupNotAwaited)) {
        let is_listed = point.members.is_empty() || own.id.is_some_and(|id| point.members.contains(&id));
        let is_member = is_listed && has_cut(own);
        let ReplicationRole::Replica(replica) = &mut own.role else { continue };
        if is_of_cut(&replica.received) {
            replica.shown = replica.received.take();
            if let (Some(id), Some(shown), Some(entry)) = (own.id, &replica.shown, replica.entry.take()) {
                disks.insert(id, manifest::member(*volume, shown, *entry));
            }
        }
        if !is_member {
            own.group = retired;
        }
    }
    (disks.len() == arrived.len() && !disks.is_empty()).then_some(disks)
}

pub(super) fn replica_in(group: &mut Group, volume: VolumeId) -> Result<&mut ReplicaState, Failure> {
    match group.get_mut(&volume).map(|replication| &mut replication.role) {
        Some(ReplicationRole::Replica(replica)) => Ok(replica),
        _ => Err(superseded()),
    }
}

fn data_bytes(runs: &Runs) -> u64 {
    runs.iter().flat_map(|(_, data)| data).map(|data| data.len() as u64).sum()
}

fn full(remote: &RemoteName) -> Failure {
    FailureKind::Full.because(message!("replica-no-space", remote))
}

fn freed() -> Failure {
    FailureKind::Stale.because(message!("replica-space-freed"))
}

/// Sessions of one remote on one node.
const MAX_SESSIONS: usize = 32;
const FRAMES_AT_A_TIME: usize = 4;
/// Blocks that are compared as one.
const HASH_BLOCKS: u64 = 16;
/// Free space is measured again after this many bytes.
const MAX_GRANT_BYTES: u64 = 64 << 20;
/// Snapshots that are left for promotion and for administrators.
const SPARE_SNAPSHOTS: usize = 16;
const SAVE_SECONDS: u32 = 5;
const LINGER_SECONDS: u32 = 30;
