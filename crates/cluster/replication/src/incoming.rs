//! Incoming copies: where a reversal goes until someone at the source agrees to it.
//!
//! Guarantee: a remote alone never changes what the hosts of a source read or may write. Its data goes to a clone of the
//! source, which is a replica under the same identity. Promoting the source is the consent: the clone's role becomes
//! `Promoting`, its differences are copied into the source, and it is deleted. Accepting the source is consent too; the
//! remote then writes to the source itself.

use std::ops::Range;

use futures::future::join_all;
use futures::{Stream, StreamExt, TryStreamExt};

use super::frame::MAX_DATA_BLOCKS;
use super::mutant::{self, Mutant};
use super::points::{self, cut_name, is_base, is_cut};
use super::records::{Group, record_in, superseded};
use super::runs::{Changes, QUERIES_AT_A_TIME, Run};
use super::verification::{Difference, if_readable};
use super::{BLOCK_BYTES, Event, Failure, FailureKind, Replicator, Site, SiteVolume, Snapshot};
use gemel_base::units::{Version, VolumeId};
use gemel_cluster::name::{MAX_VOLUME_NAME_BYTES, VolumeName};
use gemel_cluster::state::replication::{ReplicaState, Replication, ReplicationCommand, ReplicationRole};
use gemel_cluster::state::volume::VolumeRecord;
use gemel_cluster::state::{ControlState, Rejection};
use gemel_message::message;
use gemel_volume::SnapshotError;
use gemel_volume::snapshot::SnapshotRecord;

/// The volume whose incoming copy this one is. A copy that is renamed or detached becomes an ordinary replica.
pub(super) fn origin_of(state: &ControlState, id: VolumeId) -> Option<(&VolumeRecord, &Replication)> {
    let (record, own) = (state.volume_by_id(id)?, state.replication(id)?);
    let (_, number) = record.name.as_str().rsplit_once(INFIX)?;
    let (origin, theirs) = record_in(state, record.origin.as_ref()?.volume).ok()?;
    let is_twin = own.id.is_some() && (&own.remote, own.id) == (&theirs.remote, theirs.id);
    (is_twin && own.is_read_only() && number.len() == 8).then_some((origin, theirs))
}

/// The incoming copy of a volume.
pub(super) fn copy_of(state: &ControlState, id: VolumeId) -> Option<(&VolumeRecord, &Replication)> {
    let copy = state.clones(id).find(|clone| !clone.is_deleted() && origin_of(state, clone.id).is_some())?;
    record_in(state, copy.id).ok()
}

/// The incoming copy of a volume, if that is where the newest data from the remote is.
pub(super) fn awaited_copy(state: &ControlState, id: VolumeId) -> Option<VolumeId> {
    let is_awaited = match &state.replication(id)?.role {
        ReplicationRole::Source(_) => true,
        ReplicationRole::Replica(replica) => replica.shown.as_ref().is_none_or(|shown| shown.cut.is_none()),
        ReplicationRole::Promoting(_) | ReplicationRole::Promoted => false,
    };
    is_awaited.then(|| Some(copy_of(state, id)?.0.id))?
}

/// Whether a volume is being promoted, and takes the contents of its incoming copy for that.
pub fn is_taking_copy(state: &ControlState, id: VolumeId) -> bool {
    let is_waiting = |replica: &ReplicaState| replica.shown.as_ref().is_none_or(|shown| shown.cut.is_none());
    state.replication(id).and_then(Replication::replica).is_some_and(is_waiting)
        && copy_of(state, id).is_some_and(|(_, copy)| copy.replica().is_none())
}

/// The incoming copies that no administrator has put to any use.
pub fn unused_copies(state: &ControlState) -> impl Iterator<Item = &VolumeRecord> {
    state.live_volumes().filter(|record| {
        origin_of(state, record.id).is_some_and(|(origin, _)| !is_taking_copy(state, origin.id))
            && record.access.is_empty()
            && state.clones(record.id).next().is_none()
    })
}

impl<S: Site> Replicator<S> {
    /// Gives a source an incoming copy, unless it has one.
    pub(super) async fn create_copy(&self, id: VolumeId) -> Result<(), Failure> {
        let _writer = self.claim(id).await;
        if self.site.state(|state| copy_of(state, id).is_some()) {
            return Ok(());
        }
        let ((record, own), volume) = (self.record(id)?, self.site.volume(id)?);
        let cut = self.cut_to_clone(&own, &volume).await?;
        let stem: String =
            record.name.as_str().chars().take(MAX_VOLUME_NAME_BYTES - INFIX.len() - 8).collect();
        let name: VolumeName = format!("{stem}{INFIX}{:08x}", cut.1.id as u32).parse()?;
        let find = || self.site.state(|state| state.volume(&name).cloned());
        let is_left_over = find().is_some();
        if !is_left_over {
            self.site.clone_volume(id, &cut, &name).await?;
        }
        let clone = find().ok_or_else(superseded)?;
        let (copy, end) = (self.fetch(clone.id).await?, clone.size_bytes / BLOCK_BYTES);
        let digest = |volume, at| Difference { at, base: None, end }.digest(volume);
        // An earlier attempt was interrupted, and the clone has been an ordinary volume since.
        if is_left_over
            && (clone.origin.is_none_or(|origin| (origin.volume, origin.version()) != (id, cut.0))
                || !clone.access.is_empty()
                || digest(&copy, None).await? != digest(&volume, Some(cut.0)).await?)
        {
            return Err(Rejection::VolumeExists(name).into());
        }
        if copy.snapshots().await?.iter().all(|(_, snapshot)| snapshot.id != cut.1.id) {
            copy.take_snapshot(SnapshotRecord { group: None, ..cut.1 }).await?;
        }
        let (role, group) = (ReplicationRole::Replica(ReplicaState::default()), self.runtime.random());
        let new = Replication { role, group, since_unix_ms: self.now_ms(), ..own.clone() };
        self.site.apply(ReplicationCommand::Swap([(clone.id, (None, Some(new)))].into())).await?;
        self.site.log(id, Event::CopyCreated(own.remote.clone(), name));
        let diverged =
            FailureKind::Diverged.because(message!("replica-is-source", volume = own.remote_volume));
        let requests = own.source().map_or(0, |source| source.requests);
        self.activities.set_problem(id, Some(self.explain(id, diverged)), (self.now_ms(), requests));
        Ok(())
    }

    /// The cut that the remote is most likely to have too.
    async fn cut_to_clone(&self, own: &Replication, volume: &S::Volume) -> Result<Snapshot, Failure> {
        let last = own.source().ok_or_else(superseded)?.last.map(cut_name);
        let cuts =
            points::settled_snapshots(volume).await?.into_iter().filter(|(_, snapshot)| is_cut(snapshot));
        if let Some(cut) = cuts.max_by_key(|(_, cut)| Some(&cut.name) == last.as_ref()) {
            return Ok(cut);
        }
        let cut = points::new_record(points::CUT, self.runtime.random(), self.now_ms());
        Ok((volume.take_snapshot(cut.clone()).await?, cut))
    }

    /// Deletes an incoming copy, unless its contents are being taken. Returns whether it did.
    pub(super) async fn discard_copy(&self, copy: VolumeId) -> Result<bool, Failure> {
        let is_idle = self.site.state(|state| {
            origin_of(state, copy).is_some_and(|(origin, _)| !is_taking_copy(state, origin.id))
        });
        if is_idle {
            self.site.purge(copy).await?;
        }
        Ok(is_idle)
    }

    /// Gives a volume the contents of its incoming copy, and makes it writable.
    pub(super) async fn take_copy(&self, id: VolumeId) -> Result<(), Failure> {
        let (_writer, _) = self.claim(id).await;
        let (record, volume) = (self.record(id)?.0, self.site.volume(id)?);
        let copy = self.site.state(|state| awaited_copy(state, id)).ok_or_else(superseded)?;
        let ((theirs, their_record), source) = (self.record(copy)?, self.fetch(copy).await?);
        let check = |state: &ControlState| {
            self.check_served(state, &record)?;
            let is_saved = state.replication(id).and_then(Replication::shown).is_some();
            let is_same = state.replication(copy).is_some_and(|now| now.role == their_record.role);
            if is_saved && is_same && is_taking_copy(state, id) { Ok(()) } else { Err(superseded()) }
        };
        // Rewriting the record first keeps an earlier attempt from ending late, and letting hosts write during this one.
        self.modify(id, |state, _| check(state)).await?;
        if theirs.size_bytes > record.size_bytes {
            self.site.grow(id, theirs.size_bytes).await?;
        }
        let at = their_record.shown().ok_or_else(superseded)?.version;
        let (own, offered) = (points::settled_snapshots(&volume).await?, source.snapshots().await?);
        let (_, point) = offered.iter().find(|(version, _)| *version == at).ok_or(SnapshotError::Unknown)?;
        let common =
            own.iter().rev().filter(|(_, snapshot)| is_base(snapshot)).find_map(|(base, snapshot)| {
                Some((
                    *base,
                    offered.iter().find(|(version, other)| *version <= at && other.id == snapshot.id)?.0,
                ))
            });
        let end = record.size_bytes.max(theirs.size_bytes) / BLOCK_BYTES;
        let copying =
            Copying { volume: &volume, source: &source, at, end, check: &|| self.site.state(check) };
        if !copying.run(common).await? {
            self.site.log(id, Event::VerificationFailed);
            if !copying.run(None).await? {
                return Err(FailureKind::Refused.because(message!("replica-verification-failed")));
            }
        }
        if own.iter().all(|(_, snapshot)| snapshot.id != point.id && snapshot.name != point.name) {
            volume.take_snapshot(point.clone()).await?;
        }
        let group = self.runtime.random();
        let finish = |state: &ControlState, records: &mut Group| {
            check(state)?;
            records.entry(id).and_modify(|replication| replication.role = ReplicationRole::Promoted);
            // If a clone keeps the copy from being deleted, it has nothing more to offer.
            let role = ReplicationRole::Replica(ReplicaState::default());
            records
                .entry(copy)
                .and_modify(|replication| (replication.role, replication.group) = (role, group));
            Ok(())
        };
        self.modify_all(|_| Ok(vec![id, copy]), finish).await?;
        // If this fails, it is repeated when the copy's snapshots are tidied.
        let _ = self.discard_copy(copy).await;
        Ok(())
    }

    /// Opens a volume, after moving it to this node if necessary.
    async fn fetch(&self, id: VolumeId) -> Result<S::Volume, Failure> {
        if self
            .site
            .state(|state| state.volume_by_id(id).is_some_and(|record| record.primary != *self.site.node()))
        {
            self.site.move_here(id).await?;
        }
        self.site.volume(id)
    }
}

/// Makes `volume` equal to the snapshot `at` of `source`, below the block `end`.
struct Copying<'a, V> {
    volume: &'a V,
    source: &'a V,
    at: Version,
    end: u64,
    check: &'a dyn Fn() -> Result<(), Failure>,
}

impl<V: SiteVolume> Copying<'_, V> {
    /// Copies what differs. `common` is a snapshot that both have, by its version in each. Returns whether the result
    /// has the right digest.
    async fn run(&self, common: Option<(Version, Version)>) -> Result<bool, Failure> {
        let (base, their_base) = common.unzip();
        let own = || Changes::new(self.volume, None, base, self.end);
        let theirs = || Changes::new(self.source, Some(self.at), their_base, self.end);
        let undo = async |(blocks, _): Run| {
            self.volume.unmap(blocks.clone()).await?;
            if base.is_none() {
                return Ok(());
            }
            let allocated = Changes::new(self.source, Some(self.at), None, blocks.end);
            allocated
                .pieces(blocks.start, MAX_DATA_BLOCKS)
                .try_for_each(|(blocks, _)| self.copy(blocks))
                .await
        };
        if !mutant::is(Mutant::OwnChangesKept) {
            self.for_each(own().pieces(0, MAX_DATA_BLOCKS), undo).await?;
        }
        let apply = async |(blocks, has_data): Run| match has_data {
            true => self.copy(blocks).await,
            false => self.volume.unmap(blocks).await,
        };
        self.for_each(theirs().pieces(0, MAX_DATA_BLOCKS), apply).await?;
        let digest = |volume, at, base| Difference { at, base, end: self.end }.digest(volume);
        let own = if_readable(digest(self.volume, None, base).await)?;
        Ok(own.is_some() && own == if_readable(digest(self.source, Some(self.at), their_base).await)?)
    }

    /// Works on several runs at a time. A failure never drops a write.
    async fn for_each(
        &self,
        runs: impl Stream<Item = Result<Run, Failure>>,
        work: impl AsyncFn(Run) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let mut batches = std::pin::pin!(runs.chunks(QUERIES_AT_A_TIME));
        while let Some(batch) = batches.next().await {
            (self.check)()?;
            let results = join_all(batch.into_iter().map(async |run| work(run?).await)).await;
            results.into_iter().collect::<Result<(), _>>()?;
        }
        Ok(())
    }

    async fn copy(&self, blocks: Range<u64>) -> Result<(), Failure> {
        let data = self.source.read(Some(self.at), blocks.clone()).await?;
        self.volume.write(blocks.start, data.concat().into()).await
    }
}

/// An incoming copy has its origin's name, this, and eight hexadecimal digits.
const INFIX: &str = "-incoming-";
