//! Streams volume contents for export and import: a snapshot's data, the changes since a snapshot, and data to write.
//!
//! Guarantees: the data in flight is bounded (a few pieces of 1 MiB), whatever the volume's size; pieces arrive in
//! ascending order and do not overlap. A stream ends with a refusal if the volume moves to the other node or the
//! snapshot is deleted. The reader can then resume from that offset on the volume's new primary.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::Stream;
use futures::stream::{self, FuturesOrdered, StreamExt};
use tokio::sync::mpsc;
use tonic::Status;

use super::Allowance;
use super::{Imports, PERIOD, Transaction};
use crate::control::Refusal;
use crate::control::status;
use gemel_base::units::{BLOCK_SIZE, Version, VolumeId};
use gemel_cluster::name::VolumeName;
use gemel_cluster::state::Act;
use gemel_jobs::{Job, JobId, JobKind, STALL};
use gemel_message::{Message, message};
use gemel_node::engine::Runs;
use gemel_node::engine::View;
use gemel_node::engine::{
    EngineError, EngineHandle, FillData, RangeQuery, RangeQueryResult, Request, VolumeSnapshot,
};
use gemel_plan::volumes::import::nothing_to_resume;
use gemel_rpc::images::{CLEARS_LATER, KEEP_PREVIOUS, OUTLASTS_CLIENT, OUTLASTS_NODE, SKIPS_UNREADABLE};
use gemel_rpc::management as messages;
use gemel_rpc::management::Allocation;
use gemel_rpc::management::{ReadVolumeRequest, VolumePiece, WriteVolumeRequest, WriteVolumeResponse};
use gemel_store_api::StoreError;
use gemel_volume::SnapshotError;

/// The stream of responses to a caller.
pub type ResponseStream<T> = mpsc::Receiver<Result<T, Status>>;

impl Imports {
    /// Starts streaming the contents of a volume that this node serves.
    pub async fn read_volume(
        &self,
        request: ReadVolumeRequest,
    ) -> Result<ResponseStream<VolumePiece>, Refusal> {
        let name: VolumeName = request.volume.parse()?;
        let (id, size_bytes) = self.core.find(&name)?;
        let snapshot = self
            .snapshot_if_named(
                id,
                &name,
                &gemel_plan::snapshots::or_shown(&self.core.state(), &name, &request.snapshot)?,
            )
            .await?;
        let lease = snapshot.as_ref().and_then(|snapshot| self.leases.hold(snapshot, Instant::now()));
        let since = self.snapshot_if_named(id, &name, &request.since).await?;
        let (at, since) = (snapshot.as_ref().map(|at| at.version), since.map(|since| since.version));
        let invalid = |message: Message| Err(Refusal::Invalid(message));
        if at.is_none() && !request.ranges_only {
            return invalid(message!("read-snapshot-required"));
        }
        if at.zip(since).is_some_and(|(at, since)| since >= at) {
            let (since, snapshot) = (&request.since, &request.snapshot);
            return invalid(message!("read-base-snapshot-not-older", volume = name, since, snapshot));
        }
        if request.digests && (since.is_some() || !request.ranges_only) {
            return invalid(message!("read-digests-options-invalid"));
        }
        let salvaged =
            at.filter(|_| request.granularity == SKIPS_UNREADABLE && since.is_none() && !request.digests);
        let is_default = request.granularity == 0 || salvaged.is_some();
        let granularity = if is_default { BLOCK_BYTES } else { u64::from(request.granularity) };
        if !granularity.is_power_of_two() || !(BLOCK_BYTES..=PIECE_BYTES).contains(&granularity) {
            return invalid(message!("read-granularity-invalid"));
        }
        let end = if request.end == 0 { size_bytes } else { request.end.min(size_bytes) };
        if !request.from.is_multiple_of(granularity)
            || !(end.is_multiple_of(granularity) || end == size_bytes)
        {
            return invalid(message!("read-range-misaligned"));
        }
        if let Some(snapshot) = snapshot.filter(|_| request.end == 0 || request.end > size_bytes) {
            self.snapshots.check_snapshot_fits(&name, size_bytes, &snapshot).await?;
        }
        let (sender, receiver) = mpsc::channel(PIECES_AHEAD);
        let reading = ReadStream {
            engine: self.data_plane.handle(),
            volume: id,
            at,
            since,
            grain: granularity / BLOCK_BYTES,
            end: end / BLOCK_BYTES,
            ranges_only: request.ranges_only,
            sender,
        };
        let (cache, core) = (self.digests.clone(), self.core.clone());
        tokio::spawn(async move {
            let _lease = lease;
            let from = request.from / BLOCK_BYTES;
            let sent = match salvaged {
                Some(at) => reading.salvage(at, from).await,
                None if request.digests => reading.send_digests(from, &cache).await,
                None => reading.run(from).await,
            };
            if let Err(StreamError::Refused(refusal)) = sent {
                let _ = reading.sender.send(Err(status(with_source(&core.state(), id, refusal)))).await;
            }
        });
        Ok(receiver)
    }

    /// Whether a volume that this node serves is safe to format.
    pub async fn allocation(&self, name: &str) -> Result<Allocation, Refusal> {
        let (blank, name) = (self.is_blank(name).await?, name.parse()?);
        Ok(Allocation { blank, formatting: self.core.state().is_formatting(&name) })
    }

    async fn is_blank(&self, name: &str) -> Result<bool, Refusal> {
        let (volume, size_bytes) = self.core.find(&name.parse()?)?;
        let mut next = Some(0);
        while let Some(from) = next {
            let wanted = RangeQuery { volume, at: None, since: None, blocks: from..size_bytes / BLOCK_BYTES };
            let (runs, rest) = self
                .data_plane
                .ask(|reply| Request::Ranges(wanted, Runs::All, reply))
                .await
                .map_err(refusal)?;
            if runs.iter().any(|run| run.mapped) {
                return Ok(false);
            }
            next = rest;
        }
        Ok(true)
    }

    /// Starts writing `pieces` to a volume that this node serves, with the options in `first`, whose plan has gone ahead and says whether it
    /// `resumes` an import.
    pub async fn write_volume(
        self: &Arc<Self>,
        (first, resumes): (WriteVolumeRequest, bool),
        allowance: Allowance,
        pieces: impl Stream<Item = Result<WriteVolumeRequest, Status>> + Send + Unpin + 'static,
    ) -> Result<ResponseStream<WriteVolumeResponse>, Refusal> {
        let name: VolumeName = first.volume.parse()?;
        let (id, size_bytes) = self.core.find(&name)?;
        let (sender, receiver) = mpsc::channel(PIECES_AHEAD);
        let transaction = match self.take_over((id, &name), &first).await? {
            Some(resumed) => resumed,
            None if resumes => return Err(nothing_to_resume(&name)),
            None => Transaction::begin(self, (id, &name), &first).await?,
        };
        let job = JobKind::Import.of(id, transaction.import.id.into());
        // A client sends nothing while it reads zeros.
        let timeout = Some((STALL * 5, message!("stall-client-silent").into()));
        let listed =
            Job { timeout, is_committed: !first.atomic, ..Job::new(job, &name, "copying").at(0, size_bytes) };
        let writing = WriteStream {
            imports: self.clone(),
            volume: id,
            job,
            size_bytes,
            transaction,
            sender,
            allowance,
        };
        let message = match first.clear {
            true => message!("import-replacing-volume", volume = name),
            false => message!("import-updating-volume", volume = name),
        };
        self.core.events.log_info("volume-import", message, &[("volume", name.to_string())]);
        tokio::spawn(async move {
            writing.imports.progress.lock().cancelled.remove(&id);
            let end_as = |ending| writing.imports.core.set_ending(JobKind::Import, name.as_str(), ending);
            end_as("cancelled");
            writing.imports.progress.lock().streams.insert(id, listed);
            let written = writing.run(&first, pieces).await;
            end_as(if written.is_ok() { "done" } else { "cancelled" });
            writing.imports.progress.lock().streams.remove(&id);
            let is_kept = match &written {
                Err(StreamError::Refused(Refusal::Elsewhere(_))) if first.offset == OUTLASTS_NODE => true,
                Err(
                    StreamError::Disconnected
                    | StreamError::Refused(Refusal::Elsewhere(_) | Refusal::Invalid(_)),
                ) => first.offset == OUTLASTS_CLIENT,
                written => written.is_ok(),
            };
            if !is_kept {
                writing.transaction.abort().await;
            }
            if let Err(StreamError::Refused(refusal)) = written {
                let _ = writing.sender.send(Err(status(refusal))).await;
            }
        });
        Ok(receiver)
    }

    /// The named snapshot, or `None` if the name is empty.
    async fn snapshot_if_named(
        &self,
        id: VolumeId,
        volume: &VolumeName,
        name: &str,
    ) -> Result<Option<VolumeSnapshot>, Refusal> {
        if name.is_empty() {
            return Ok(None);
        }
        // Snapshots that are set aside on this node can be read too; no other operation accepts them.
        let aside = self.data_plane.set_aside(id).await?;
        match aside.into_iter().find(|snapshot| snapshot.record.name == name) {
            Some(snapshot) => Ok(Some(snapshot)),
            None => Ok(Some(self.snapshots.snapshot_named(id, volume, name).await?)),
        }
    }
}

/// Tells the caller to retry if the volume is temporarily not served, but not if the snapshot is gone.
pub(super) fn refusal(error: EngineError) -> Refusal {
    match error {
        EngineError::NoSuchVolume(_) | EngineError::Ended | EngineError::Snapshot(SnapshotError::Closed) => {
            Refusal::Elsewhere(message!("stream-volume-not-served"))
        }
        EngineError::Snapshot(SnapshotError::Store(StoreError::NoSuchSnapshot { .. })) => {
            Refusal::NotFound(message!("stream-snapshot-deleted"))
        }
        error => error.into(),
    }
}

/// A pool gives the same error without a migration's source as when it is offline.
fn with_source(state: &gemel_cluster::state::ControlState, id: VolumeId, failure: Refusal) -> Refusal {
    use gemel_message::ToMessage;
    let is_offline = failure.to_message() == StoreError::Offline.to_message();
    match state.volume_by_id(id).filter(|record| is_offline && !state.allows(record, Act::ReadAll)) {
        Some(record) => Refusal::Broken(message!("stream-source-unavailable", volume = record.name)),
        None => failure,
    }
}

/// Why a stream ended early.
pub(super) enum StreamError {
    /// The caller has disconnected.
    Disconnected,
    /// The stream cannot continue.
    Refused(Refusal),
}

impl<T: Into<Refusal>> From<T> for StreamError {
    fn from(refusal: T) -> Self {
        Self::Refused(refusal.into())
    }
}

/// The state of one read stream.
pub(super) struct ReadStream {
    pub engine: EngineHandle,
    pub volume: VolumeId,
    pub at: Option<Version>,
    since: Option<Version>,
    /// The granularity, in blocks.
    grain: u64,
    pub end: u64,
    pub ranges_only: bool,
    pub sender: mpsc::Sender<Result<VolumePiece, Status>>,
}

impl ReadStream {
    async fn run(&self, from: u64) -> Result<(), StreamError> {
        let Some(since) = self.since else { return self.send_range(from..self.end).await };
        let (mut next, mut changed) = (Some(from), None::<Range<u64>>);
        while let Some(from) = next {
            let (runs, rest) = self.query_ranges(Some(since), from..self.end).await?;
            next = rest;
            for run in runs {
                let wide = self.widened(run.address.0..run.address.0 + run.count);
                match &mut changed {
                    Some(changed) if wide.start <= changed.end => changed.end = changed.end.max(wide.end),
                    _ => {
                        if let Some(changed) = changed.replace(wide) {
                            self.send_range(changed).await?;
                        }
                    }
                }
            }
        }
        match changed {
            Some(changed) => self.send_range(changed).await,
            None => Ok(()),
        }
    }

    /// Sends the allocated parts of a range and, for an incremental read, the unallocated parts too.
    async fn send_range(&self, range: Range<u64>) -> Result<(), StreamError> {
        let (mut sent_through, mut mapped) = (range.start, None::<Range<u64>>);
        let mut from = range.start;
        while from < range.end {
            let window = range.end.min(from + QUERY_BLOCKS);
            let (runs, next) = self.query_ranges(None, from..window).await?;
            from = next.unwrap_or(window);
            for run in runs.into_iter().filter(|run| run.mapped) {
                let wide = self.widened(run.address.0..run.address.0 + run.count);
                match &mut mapped {
                    Some(mapped) if wide.start <= mapped.end => mapped.end = mapped.end.max(wide.end),
                    _ => {
                        if let Some(mapped) = mapped.replace(wide) {
                            sent_through = self.send_mapped(sent_through, mapped).await?;
                        }
                    }
                }
            }
            // Data is sent as soon as it is found; ranges without data are merged where possible.
            if let Some(mapped) = mapped.take_if(|mapped| !self.ranges_only && mapped.end <= from) {
                sent_through = self.send_mapped(sent_through, mapped).await?;
            }
        }
        if let Some(mapped) = mapped {
            sent_through = self.send_mapped(sent_through, mapped).await?;
        }
        self.send_unmapped(sent_through..range.end).await
    }

    /// Sends an allocated range that starts at or after block `sent_through`. Returns the block up to which everything has been
    /// sent.
    async fn send_mapped(&self, sent_through: u64, mapped: Range<u64>) -> Result<u64, StreamError> {
        self.send_unmapped(sent_through..mapped.start).await?;
        let (offset, length) = (mapped.start * BLOCK_BYTES, (mapped.end - mapped.start) * BLOCK_BYTES);
        let Some(at) = self.at.filter(|_| !self.ranges_only) else {
            self.send(VolumePiece { offset, length, mapped: true, ..VolumePiece::default() }).await?;
            return Ok(mapped.end);
        };
        let pieces = mapped.clone().step_by(PIECE_BLOCKS as usize);
        let end = mapped.end;
        let reads = pieces.map(|first| {
            let (engine, volume) = (self.engine.clone(), self.volume);
            async move {
                let blocks = first..end.min(first + PIECE_BLOCKS);
                let read = engine.ask(|reply| Request::Read(volume, View::At(Some(at)), blocks, reply)).await;
                read.map(|data: Vec<Bytes>| (first, data.concat())).map_err(refusal)
            }
        });
        let mut reads = stream::iter(reads).buffered(READS_AHEAD);
        while let Some(read) = reads.next().await {
            let (first, data) = read?;
            let (offset, length) = (first * BLOCK_BYTES, data.len() as u64);
            self.send(VolumePiece { offset, length, mapped: true, data, digest: None }).await?;
        }
        Ok(mapped.end)
    }

    async fn send_unmapped(&self, range: Range<u64>) -> Result<(), StreamError> {
        if range.is_empty() || self.since.is_none() {
            return Ok(());
        }
        let (offset, length) = (range.start * BLOCK_BYTES, (range.end - range.start) * BLOCK_BYTES);
        self.send(VolumePiece { offset, length, ..VolumePiece::default() }).await
    }

    pub(super) async fn send(&self, piece: VolumePiece) -> Result<(), StreamError> {
        self.sender.send(Ok(piece)).await.map_err(|_| StreamError::Disconnected)
    }

    async fn query_ranges(
        &self,
        since: Option<Version>,
        blocks: Range<u64>,
    ) -> Result<RangeQueryResult, Refusal> {
        let wanted = RangeQuery { volume: self.volume, at: self.at, since, blocks };
        self.engine.ask(|reply| Request::Ranges(wanted, Runs::All, reply)).await.map_err(refusal)
    }

    /// Rounds a range outward to the granularity, but not past the end of the read.
    fn widened(&self, run: Range<u64>) -> Range<u64> {
        let start = run.start / self.grain * self.grain;
        start..run.end.next_multiple_of(self.grain).min(self.end)
    }
}

/// The state of one write stream.
struct WriteStream {
    imports: Arc<Imports>,
    volume: VolumeId,
    size_bytes: u64,
    job: JobId,
    transaction: Transaction,
    allowance: Allowance,
    sender: mpsc::Sender<Result<WriteVolumeResponse, Status>>,
}

impl WriteStream {
    async fn run(
        &self,
        first: &WriteVolumeRequest,
        mut pieces: impl Stream<Item = Result<WriteVolumeRequest, Status>> + Unpin,
    ) -> Result<(), StreamError> {
        let clears_later = first.zeros == CLEARS_LATER;
        if first.clear && !clears_later {
            self.clear_from(0).await?;
        }
        let mut writing = FuturesOrdered::new();
        let (mut through, mut is_committed, mut keeps_previous) = (0, false, false);
        let (mut allowed_bytes, mut last) = (0, (tokio::time::Instant::now(), 0));
        let received = async {
            loop {
                // Even an idle stream must end once another one could take over.
                self.transaction.check()?;
                let pace = self.imports.core.state().pace(self.job);
                let share = Duration::from_micros(
                    (last.1 * 1_000_000_u64).checked_div(pace.bytes_per_second).unwrap_or(0),
                );
                let rest = if pace.is_paused { PERIOD } else { share.saturating_sub(last.0.elapsed()) };
                if !rest.is_zero() {
                    let (_, written) =
                        tokio::join!(tokio::time::sleep(rest.min(PERIOD)), self.wait_for_one(&mut writing));
                    written?;
                    if self.sender.is_closed() {
                        return Err(StreamError::Disconnected);
                    }
                    // The pool may fill meanwhile.
                    allowed_bytes *= u64::from(!pace.is_paused);
                    continue;
                }
                let Ok(next) = tokio::time::timeout(PERIOD, pieces.next()).await else { continue };
                let Some(piece) = next else { break };
                let piece = piece.map_err(|_| StreamError::Disconnected)?;
                (is_committed, keeps_previous) = (piece.commit, piece.volume == KEEP_PREVIOUS);
                let clears = clears_later && piece.clear;
                let data_bytes = piece.data.len() as u64;
                let (block, filling, end) = self.checked(piece, through)?;
                if data_bytes > allowed_bytes {
                    while !writing.is_empty() {
                        self.wait_for_one(&mut writing).await?;
                    }
                    allowed_bytes = self.allowance().await?;
                }
                allowed_bytes -= data_bytes;
                last = (tokio::time::Instant::now(), data_bytes);
                if clears {
                    self.clear_from(block).await?;
                }
                through = end;
                writing.push_back(async move { self.fill(block, filling).await.map(|()| end) });
                while writing.len() >= WRITES_AHEAD {
                    self.wait_for_one(&mut writing).await?;
                }
            }
            Ok(())
        };
        let mut result: Result<(), StreamError> = received.await;
        // Also after a failure: no write may arrive after the import is undone.
        while !writing.is_empty() {
            result = result.and(self.wait_for_one(&mut writing).await);
        }
        result?;
        let needs_commit = first.atomic || first.commit;
        if needs_commit && !is_committed {
            return Err(Refusal::Invalid(message!("import-incomplete")).into());
        }
        self.transaction.commit(keeps_previous).await?;
        let _ = self.sender.send(Ok(WriteVolumeResponse { through: self.size_bytes })).await;
        Ok(())
    }

    /// The data that may follow before it could cost a deleted volume or a recovery point.
    async fn allowance(&self) -> Result<u64, Refusal> {
        let (data_plane, mut tries) = (&self.imports.data_plane, 0);
        loop {
            // The other half is left to hosts, and to other imports.
            let losses = match self.allowance.of(self.volume, 2 * PIECE_BYTES..=MAX_ALLOWED_BYTES).await {
                Ok(bytes) => return Ok(bytes / 2),
                Err(losses) => losses,
            };
            tries += 1;
            if tries == 1 {
                data_plane.overcount_bytes().await;
            } else if tries == MAX_TRIES || !data_plane.free_by_compression(1).await {
                return Err(Refusal::Impossible(message!("import-would-lose", losses)));
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    async fn clear_from(&self, first: u64) -> Result<(), Refusal> {
        let end = self.size_bytes / BLOCK_BYTES;
        for block in (first..end).step_by(CLEAR_BLOCKS as usize) {
            self.fill(block, FillData::Zeros(CLEAR_BLOCKS.min(end - block))).await?;
        }
        Ok(())
    }

    async fn wait_for_one(
        &self,
        writing: &mut FuturesOrdered<impl Future<Output = Result<u64, Refusal>>>,
    ) -> Result<(), StreamError> {
        let Some(through) = writing.next().await else { return Ok(()) };
        let through = through?;
        self.sender.send(Ok(WriteVolumeResponse { through })).await.map_err(|_| StreamError::Disconnected)
    }

    /// Validates a piece. Returns its first block, its contents, and its end offset in bytes.
    fn checked(&self, piece: WriteVolumeRequest, through: u64) -> Result<(u64, FillData, u64), Refusal> {
        let messages::WriteVolumeRequest { offset, zeros, data, .. } = piece;
        let length = if data.is_empty() { zeros } else { data.len() as u64 };
        let end = offset.checked_add(length).filter(|end| *end <= self.size_bytes);
        let is_whole = offset.is_multiple_of(BLOCK_BYTES) && length.is_multiple_of(BLOCK_BYTES);
        let is_wanted = offset >= through && is_whole && data.len() as u64 <= PIECE_BYTES;
        let Some(end) = end.filter(|_| is_wanted) else {
            let message =
                message!("import-piece-invalid", length, offset, previous = through, size = self.size_bytes);
            return Err(Refusal::Invalid(message));
        };
        let filling = match data.is_empty() {
            true => FillData::Zeros(zeros / BLOCK_BYTES),
            false => FillData::Data(data.into()),
        };
        Ok((offset / BLOCK_BYTES, filling, end))
    }

    /// Writes one piece, waiting for a volume that was just created or is restarting. The import is the only writer, so
    /// a write can safely be repeated.
    async fn fill(&self, block: u64, filling: FillData) -> Result<(), Refusal> {
        let mut tries = 0;
        loop {
            self.transaction.check()?;
            let (volume, filling) = (self.volume, filling.clone());
            let filled =
                self.imports.data_plane.ask(|reply| Request::Write(volume, block, filling, reply)).await;
            tries += 1;
            let advance =
                |job: &mut Job| (job.done_bytes, job.activity) = (block * BLOCK_BYTES, job.activity + 1);
            self.imports.progress.lock().streams.entry(volume).and_modify(advance);
            match filled.map_err(refusal) {
                Err(Refusal::Elsewhere(_)) if tries < MAX_TRIES => tokio::time::sleep(RETRY_DELAY).await,
                filled => return filled,
            }
        }
    }
}

pub(super) const BLOCK_BYTES: u64 = BLOCK_SIZE as u64;
/// Maximum data in one piece.
const PIECE_BYTES: u64 = 1 << 20;
pub(super) const PIECE_BLOCKS: u64 = PIECE_BYTES / BLOCK_BYTES;
/// The most space that an import asks for at a time.
const MAX_ALLOWED_BYTES: u64 = 2 << 30;
/// Pieces that are queued for the caller.
const PIECES_AHEAD: usize = 4;
pub(super) const READS_AHEAD: usize = 4;
const WRITES_AHEAD: usize = 8;
/// Blocks whose allocation is queried in one request: 256 MiB.
pub(super) const QUERY_BLOCKS: u64 = 1 << 16;
/// Maximum attempts on a volume that is temporarily not served: enough to outlast a failover.
const MAX_TRIES: u32 = 30;
const RETRY_DELAY: Duration = Duration::from_millis(300);
/// Blocks that are unmapped in one request: 1 GiB.
const CLEAR_BLOCKS: u64 = 1 << 18;
