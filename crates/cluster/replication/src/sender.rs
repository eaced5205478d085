//! The source's end of a session: offers a volume to the remote's nodes, and sends one snapshot.

use std::ops::Range;

use bytes::Bytes;
use futures::channel::mpsc;
use futures::future::{Either, select};
use futures::{SinkExt, StreamExt, TryStreamExt, stream};

use super::frame::{self, Control, Frame, Intent, Offer, Point, Question};
use super::link::{Incoming, Outgoing, within};
use super::pairing::paired;
use super::plan::{Batch, Piece, Plan, Survey};
use super::points::{cut_name, is_base};
use super::read_depth::ReadDepth;
use super::records::{Group, record_in, superseded};
use super::runs;
use super::verification::{Difference, if_readable};
use super::{BLOCK_BYTES, Failure, FailureKind, Link, Replicator, Site, SiteVolume, Transfer};
use gemel_base::runtime::Instant;
use gemel_base::units::Version;
use gemel_base::units::VolumeId;
use gemel_cluster::name::RemoteName;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::replication::{Cut, Replication};
use gemel_cluster::state::volume::VolumeRecord;
use gemel_message::message;

/// A transfer that the destination has accepted.
struct Sending<'a, V> {
    record: &'a VolumeRecord,
    remote: &'a RemoteName,
    volume: &'a V,
    cut: Cut,
    snapshot: u64,
    at: Version,
    base: Option<Version>,
    /// The blocks that are left.
    blocks: Range<u64>,
    turn_ends: Instant,
}

impl<S: Site> Replicator<S> {
    /// Sends a volume's part of the pending cut of `group`. Returns false if its snapshot was deleted or cut off by a
    /// shrink.
    pub(super) async fn send(
        &self,
        record: &VolumeRecord,
        (own, group): (&Replication, &Group),
        cut: Cut,
    ) -> Result<bool, Failure> {
        let volume = self.site.volume(record.id)?;
        let (mut snapshots, name) = (volume.snapshots().await?, cut_name(cut));
        let found = snapshots.iter().position(|(_, snapshot)| snapshot.name == name);
        let Some(index) = found.filter(|_| record.size_bytes >= cut.size_bytes) else { return Ok(false) };
        let (at, snapshot) = (snapshots[index].0, snapshots[index].1.id);
        snapshots.retain(|(version, snapshot)| *version < at && is_base(snapshot) && !cut.verifies);
        let bases = snapshots.iter().rev().take(MAX_BASES).map(|(_, snapshot)| snapshot.id).collect();
        let (volumes, members) = (group.len(), group.values().filter_map(|member| member.id).collect());
        let Cut { unix_ms, size_bytes, .. } = cut;
        let entry = own.source().and_then(|source| source.entry.clone());
        let point = Point { snapshot, cut: cut.id, volumes, members, unix_ms, size_bytes, bases, entry };
        let (link, answer) = self.offer(record, own, Intent::Transfer(point)).await?;
        let Control::Start { base, from, accepts_hash } = answer else { return Ok(true) };
        if !accepts_hash {
            return Err(too_old(&own.remote));
        }
        let version_of =
            |id| snapshots.iter().find(|(_, snapshot)| snapshot.id == id).map(|(version, _)| *version);
        let base = base.map(|id| version_of(id).ok_or_else(frame::invalid)).transpose()?;
        let end = cut.size_bytes / BLOCK_BYTES;
        let sending = Sending {
            record,
            remote: &own.remote,
            volume: &volume,
            cut,
            snapshot,
            at,
            base,
            blocks: from.min(end)..end,
            turn_ends: self.after(TURN_SECONDS),
        };
        let transfer = Transfer {
            started_unix_ms: self.now_ms(),
            position_bytes: sending.blocks.start * BLOCK_BYTES,
            size_bytes: cut.size_bytes,
            is_full: base.is_none(),
            ..Transfer::default()
        };
        self.activities.begin(record.id, transfer);
        let sent = self.transfer(&sending, link).await;
        if sent.is_ok() {
            self.verifications.forget(record.id);
        }
        self.activities.end(record.id, sent.is_ok(), self.now_ms());
        sent.map(|()| true)
    }

    pub(super) async fn offer(
        &self,
        record: &VolumeRecord,
        own: &Replication,
        intent: Intent,
    ) -> Result<(Link, Control), Failure> {
        self.send_offer(record.id, &own.remote, self.site.state(|state| offer_of(state, record, own, intent)))
            .await
    }

    /// Makes an offer to the remote's nodes in turn, until one serves the volume. Returns `Start`, `Holds` or `Done`.
    pub(super) async fn send_offer(
        &self,
        volume: VolumeId,
        remote: &RemoteName,
        offer: Offer,
    ) -> Result<(Link, Control), Failure> {
        let (is_transfer, has_question) =
            (matches!(offer.intent, Intent::Transfer(_)), offer.question.is_some());
        let is_answer = |answer: &Control| match answer {
            Control::Start { .. } => is_transfer,
            Control::Holds(_) => has_question,
            other => *other == Control::Done,
        };
        let mut route = self.workers.borrow().get(&volume).map_or(0, |worker| worker.route);
        let answered = self.open(remote, &mut route, Control::Offer(offer), is_answer).await;
        self.workers.borrow_mut().entry(volume).or_default().route = route;
        answered
    }

    /// Opens a session on each route in turn, from `preferred` on, which then names the route that has answered.
    pub(super) async fn open(
        &self,
        remote: &RemoteName,
        preferred: &mut usize,
        opening: Control,
        is_answer: impl Fn(&Control) -> bool,
    ) -> Result<(Link, Control), Failure> {
        self.site.state(|state| paired(state, remote).map(drop))?;
        let first = *preferred;
        let (routes, mut failure) = (self.site.routes(remote), super::link::closed());
        for route in (first..first + routes).map(|route| route % routes) {
            let attempt = async {
                let mut link = self.site.connect(remote, route).await?;
                link.outgoing.control(opening.clone()).await?;
                match link.incoming.next().await?.0 {
                    Frame::Control(answer) if is_answer(&answer) => Ok((link, answer)),
                    // The remote does not know this kind of session.
                    Frame::Control(Control::Refused(failure))
                        if failure.message.id() == frame::invalid().message.id() =>
                    {
                        Err(too_old(remote))
                    }
                    other => Err(refusal(remote, other)),
                }
            };
            match within(&*self.runtime, self.second * OFFER_SECONDS, attempt).await {
                Err(other) if other.kind.is_transient() => failure = other,
                answered => {
                    *preferred = route;
                    return answered;
                }
            }
        }
        Err(match failure.kind {
            FailureKind::Link => {
                FailureKind::Link.because(message!("remote-unreachable", remote, reason = failure))
            }
            _ => failure,
        })
    }

    async fn transfer(&self, sending: &Sending<'_, S::Volume>, link: Link) -> Result<(), Failure> {
        let Link { mut outgoing, mut incoming } = link;
        let (surveyed, surveys) = mpsc::channel(1);
        let writing = Box::pin(self.send_changes(sending, surveys, &mut outgoing));
        let reading = Box::pin(read_answers(sending.remote, &mut incoming, surveyed));
        match select(writing, reading).await {
            Either::Left((Ok(()), reading)) => self.in_turn(sending, reading).await,
            // The destination may have said why it closed the link.
            Either::Left((Err(failure), reading)) if failure.kind == FailureKind::Link => {
                within(&*self.runtime, self.second * OFFER_SECONDS, reading).await.and(Err(failure))
            }
            Either::Left((Err(failure), _)) => Err(failure),
            Either::Right((read, _)) => read.and(Err(frame::invalid())),
        }
    }

    async fn send_changes(
        &self,
        sending: &Sending<'_, S::Volume>,
        surveys: mpsc::Receiver<Survey>,
        outgoing: &mut Outgoing,
    ) -> Result<(), Failure> {
        let Sending { record, volume, at, base, .. } = *sending;
        let plan = Plan::new(volume, (at, base), sending.blocks.clone(), surveys);
        let batches =
            stream::try_unfold(plan, async |mut plan| Ok(plan.next().await?.map(|batch| (batch, plan))));
        let depth = ReadDepth::new();
        let frames = batches.map_ok(|batch| read(volume, at, batch, depth.get())).try_buffered(2);
        let mut frames = std::pin::pin!(frames);
        let mut began = self.runtime.now();
        while let Some((through, runs)) = frames.try_next().await? {
            let data_bytes = runs.iter().flat_map(|(_, data)| data).map(|data| data.len() as u64).sum();
            let frame = Frame::Data { through, runs }.encode();
            let (wire_bytes, encoded) = (frame.len() as u64, self.runtime.now());
            self.throttle(sending.remote, wire_bytes).await;
            self.check_turn(sending)?;
            outgoing.send(frame).await?;
            depth.record(encoded.since(began), self.runtime.now().since(encoded));
            began = self.runtime.now();
            self.activities.advance(
                record.id,
                through * BLOCK_BYTES,
                (data_bytes, wire_bytes),
                self.now_ms(),
            );
        }
        outgoing.control(Control::Sent).await?;
        let difference = Difference { at: Some(at), base, end: sending.blocks.end };
        let digest = self.verifications.resume((record, volume), sending.snapshot, difference);
        let digest = self.in_turn(sending, digest).await;
        let digest = if base.is_some() { if_readable(digest)? } else { Some(digest?) };
        let commit = match digest {
            Some(digest) => Control::CommitHash(digest.hash()),
            // A mismatch makes the destination ask for a transfer without a base.
            None => Control::Commit(self.runtime.random()),
        };
        outgoing.control(commit).await
    }

    /// Fails once a transfer is no longer wanted, or has to let other volumes go first.
    fn check_turn(&self, sending: &Sending<'_, S::Volume>) -> Result<(), Failure> {
        self.site.state(|state| {
            self.check_served(state, sending.record)?;
            let source = record_in(state, sending.record.id)?.1.source().ok_or_else(superseded)?;
            let is_wanted = source.pending == Some(sending.cut) && (source.is_requested || !source.is_paused);
            let is_turn_over = self.runtime.now() > sending.turn_ends && self.is_any_waiting();
            if is_wanted && !is_turn_over { Ok(()) } else { Err(superseded()) }
        })
    }

    /// Runs a step of the verification, and drops it if [`Self::check_turn`] fails.
    async fn in_turn<T>(
        &self,
        sending: &Sending<'_, S::Volume>,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let mut work = Box::pin(work);
        loop {
            match select(&mut work, self.runtime.sleep(self.second * CHECK_SECONDS)).await {
                Either::Left((result, _)) => return result,
                Either::Right(_) => self.check_turn(sending)?,
            }
        }
    }

    /// Waits until the bandwidth limit allows this many bytes. The nodes that have something to send share the limit.
    async fn throttle(&self, remote: &RemoteName, bytes: u64) {
        let rate = self.site.state(|state| {
            let policy = &state.remote(remote).ok()?.policy;
            let limit = (!policy.bandwidth.is_empty())
                .then(|| policy.bytes_per_second_at(self.site.minute_of_day()))??;
            let is_sending = |replication: &Replication| {
                replication.remote == *remote
                    && replication.source().is_some_and(|source| source.pending.is_some() && !source.is_sent)
            };
            let mut sending = state.replications().filter(|(_, replication)| is_sending(replication));
            Some(limit / (1 + u64::from(sending.any(|(record, _)| record.primary != *self.site.node()))))
        });
        let Some(rate) = rate else { return };
        let (now, second) = (self.runtime.now(), self.second.as_nanos() as u64);
        let due = {
            let mut send_at = self.send_at.borrow_mut();
            let due = send_at.entry(remote.clone()).or_default();
            // A little credit makes up for timers that fire late.
            *due = Instant(due.0.max(now.0.saturating_sub(second / 20)) + bytes * second / rate);
            *due
        };
        self.runtime.sleep(due.since(now)).await;
    }
}

/// Passes the survey on, and returns the destination's verdict.
async fn read_answers(
    remote: &RemoteName,
    incoming: &mut Incoming,
    mut surveyed: mpsc::Sender<Survey>,
) -> Result<(), Failure> {
    loop {
        match incoming.next().await?.0 {
            // If the plan has ended, its own result counts.
            Frame::Survey { through, runs } => drop(surveyed.send((through, runs)).await),
            Frame::Control(Control::Done) => return Ok(()),
            other => return Err(refusal(remote, other)),
        }
    }
}

/// The failure for a frame that ends the session.
pub(super) fn refusal(remote: &RemoteName, frame: Frame) -> Failure {
    let Frame::Control(Control::Refused(reason)) = frame else { return frame::invalid() };
    let is_kept = reason.kind.is_transient()
        || matches!(reason.kind, FailureKind::Diverged | FailureKind::Full | FailureKind::Retired);
    let kind = if is_kept { reason.kind } else { FailureKind::Refused };
    kind.because(message!("remote-refused", remote, reason))
}

/// The failure for a remote that runs a release before 1.1.0.
pub(super) fn too_old(remote: &RemoteName) -> Failure {
    FailureKind::Refused.because(message!("remote-release-too-old", remote))
}

/// Reads the data of a batch, and leaves out what the destination has.
async fn read(
    volume: &impl SiteVolume,
    at: Version,
    (through, pieces): Batch,
    depth: usize,
) -> Result<(u64, Vec<(Range<u64>, Option<Bytes>)>), Failure> {
    let read_one = async |(blocks, piece): (Range<u64>, Piece)| {
        if piece == Piece::Hole {
            return Ok(Some((blocks, None)));
        }
        let data = volume.read(Some(at), blocks.clone()).await?;
        let is_there = matches!(piece, Piece::DataUnless(hash) if hash == runs::hash(&data));
        Ok::<_, Failure>((!is_there).then(|| (blocks, Some(data.concat().into()))))
    };
    let runs: Vec<_> = stream::iter(pieces).map(read_one).buffered(depth).try_collect().await?;
    Ok((through, runs.into_iter().flatten().collect()))
}

pub(super) fn offer_of(
    state: &ControlState,
    record: &VolumeRecord,
    own: &Replication,
    intent: Intent,
) -> Offer {
    let cut = own.source().and_then(|source| source.last).map(|cut| cut.id);
    Offer {
        id: own.id.unwrap_or_else(|| state.volume_uuid(record)),
        name: own.remote_volume.clone(),
        source_name: record.name.clone(),
        sector: record.sector,
        group: own.group,
        every_seconds: own.every_seconds,
        objective_seconds: own.objective_seconds,
        question: (intent == Intent::Check).then_some(Question { cut }),
        intent,
    }
}

/// The newest snapshots that are offered as a base.
const MAX_BASES: usize = 64;
/// Longer than the destination takes to create a volume or to fail over.
const OFFER_SECONDS: u32 = 40;
/// After this time, a transfer lets waiting volumes go first, and then resumes.
const TURN_SECONDS: u32 = 60;
/// How often a verification checks its turn.
const CHECK_SECONDS: u32 = 10;
