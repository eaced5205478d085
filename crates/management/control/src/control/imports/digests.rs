//! Computes the digest of a volume or a snapshot, which ties an increment to its base.
//!
//! The node remembers the digests of recently used snapshots, in memory. A later snapshot then costs only reading the
//! blocks that have changed, in both versions. Hashing runs on blocking threads.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use futures::stream::{self, StreamExt, TryStreamExt};

use super::streams::{
    BLOCK_BYTES, PIECE_BLOCKS, QUERY_BLOCKS, READS_AHEAD, ReadStream, StreamError, refusal,
};
use crate::control::Refusal;
use gemel_base::sync::Mutex;
use gemel_base::units::{Version, VolumeId};
use gemel_message::message;
use gemel_node::engine::Runs;
use gemel_node::engine::View;
use gemel_node::engine::{EngineError, RangeQuery, RangeQueryResult, Request, VolumeSnapshot};
use gemel_rpc::images::PREVIOUS_PREFIX;
use gemel_rpc::management::VolumePiece;
use gemel_store_api::{BlockRun, StoreError};
use gemel_volume::SnapshotError;
use gemel_volume::digest::Digest;
use gemel_volume::snapshot::SnapshotKind;

/// The digests of snapshots, least recently used first.
#[derive(Clone, Default)]
pub(super) struct DigestCache(Arc<Mutex<VecDeque<Cached>>>);

/// The digest of a snapshot's blocks below `end`.
#[derive(Clone)]
struct Cached {
    volume: VolumeId,
    version: Version,
    id: u64,
    end: u64,
    digest: Digest,
}

impl DigestCache {
    /// The entry of the newest snapshot up to `wanted`. Removes those of the volume's snapshots that are not `listed`.
    fn nearest(&self, wanted: &VolumeSnapshot, end: u64, listed: &[VolumeSnapshot]) -> Option<Cached> {
        let is_listed = |entry: &Cached| {
            listed.iter().any(|snapshot| (snapshot.version, snapshot.record.id) == (entry.version, entry.id))
        };
        let is_usable = |entry: &&Cached| {
            entry.volume == wanted.volume && entry.version <= wanted.version && entry.end <= end
        };
        let mut entries = self.0.lock();
        entries.retain(|entry| entry.volume != wanted.volume || is_listed(entry));
        entries.iter().filter(is_usable).max_by_key(|entry| entry.version).cloned()
    }

    fn insert(&self, snapshot: &VolumeSnapshot, end: u64, digest: Digest) {
        let (volume, version, mut entries) = (snapshot.volume, snapshot.version, self.0.lock());
        entries.retain(|entry| (entry.volume, entry.version) != (volume, version));
        if entries.len() == MAX_CACHED {
            entries.pop_front();
        }
        entries.push_back(Cached { volume, version, id: snapshot.record.id, end, digest });
    }
}

impl ReadStream {
    /// Sends the digests of consecutive ranges from the block `from` on.
    pub(super) async fn send_digests(&self, mut from: u64, cache: &DigestCache) -> Result<(), StreamError> {
        let mut listed = self.engine.snapshots(self.volume).await.map_err(refusal)?;
        listed.retain(|snapshot| !matches!(snapshot.record.kind, SnapshotKind::Rollback { .. }));
        let snapshot = if from == 0 { self.equal_snapshot(&listed).await } else { None };
        let (at, mut sum) = (snapshot.map(|snapshot| snapshot.version).or(self.at), Digest::default());
        // If the cached snapshot is unreadable or is deleted meanwhile, everything is read.
        if let Some(cached) = snapshot.and_then(|snapshot| cache.nearest(snapshot, self.end, &listed))
            && let Ok(digest) = self.updated(&cached, at).await
        {
            self.send_digest(0..cached.end, &digest).await?;
            (from, sum) = (cached.end, digest);
        }
        for first in (from..self.end).step_by(QUERY_BLOCKS as usize) {
            let blocks = first..self.end.min(first + QUERY_BLOCKS);
            let digest = self.digest_of_range(at, blocks.clone()).await?;
            self.send_digest(blocks, &digest).await?;
            sum += digest;
        }
        if let Some(snapshot) = snapshot {
            cache.insert(snapshot, self.end, sum);
        }
        Ok(())
    }

    /// A snapshot with the contents that are being read.
    async fn equal_snapshot<'a>(&self, listed: &'a [VolumeSnapshot]) -> Option<&'a VolumeSnapshot> {
        if let Some(at) = self.at {
            return listed.iter().find(|snapshot| snapshot.version == at);
        }
        // The import's own snapshot does not last.
        let newest = listed.iter().rfind(|snapshot| !snapshot.record.name.starts_with(PREVIOUS_PREFIX))?;
        let mut next = Some(0);
        while let Some(from) = next {
            let changes = self.runs(None, Some(newest.version), from..self.end).await.ok();
            next = changes.filter(|(runs, _)| runs.is_empty())?.1;
        }
        Some(newest)
    }

    /// The digest of the same blocks in the snapshot `at`.
    async fn updated(&self, cached: &Cached, at: Option<Version>) -> Result<Digest, StreamError> {
        let (mut digest, since) = (cached.digest.clone(), Some(cached.version));
        let mut next = (at != since).then_some(0);
        while let Some(from) = next {
            let (runs, rest) = self.runs(at, since, from..cached.end).await?;
            digest += self.digest_of_mapped(at, &runs).await?;
            digest -= self.digest_of_mapped(since, &runs).await?;
            for run in runs {
                if !run.mapped {
                    digest -= self.digest_of_range(since, run.address.0..run.address.0 + run.count).await?;
                }
            }
            next = rest;
        }
        Ok(digest)
    }

    async fn digest_of_range(
        &self,
        at: Option<Version>,
        mut blocks: Range<u64>,
    ) -> Result<Digest, StreamError> {
        let mut digest = Digest::default();
        while !blocks.is_empty() {
            let until = blocks.end.min(blocks.start + QUERY_BLOCKS);
            let (runs, next) = self.runs(at, None, blocks.start..until).await?;
            digest += self.digest_of_mapped(at, &runs).await?;
            blocks.start = next.unwrap_or(until);
        }
        Ok(digest)
    }

    async fn digest_of_mapped(&self, at: Option<Version>, runs: &[BlockRun]) -> Result<Digest, Refusal> {
        let reads = stream::iter(mapped_pieces(runs)).map(|blocks| self.digest_of_piece(at, blocks));
        let (mut parts, mut digest) = (reads.buffer_unordered(READS_AHEAD), Digest::default());
        while let Some(part) = parts.try_next().await? {
            digest += part;
        }
        Ok(digest)
    }

    async fn digest_of_piece(&self, at: Option<Version>, blocks: Range<u64>) -> Result<Digest, Refusal> {
        let first = blocks.start;
        let data =
            match self.engine.ask(|reply| Request::Read(self.volume, View::At(at), blocks, reply)).await {
                Err(EngineError::Snapshot(SnapshotError::Store(reason @ StoreError::Medium { .. }))) => {
                    return Err(Refusal::Broken(message!("read-base-unreadable", reason)));
                }
                read => read.map_err(refusal)?,
            };
        let hashed = tokio::task::spawn_blocking(move || Digest::of_pieces(first, &data)).await;
        hashed.map_err(|_| EngineError::Ended.into())
    }

    async fn runs(
        &self,
        at: Option<Version>,
        since: Option<Version>,
        blocks: Range<u64>,
    ) -> Result<RangeQueryResult, StreamError> {
        if self.sender.is_closed() {
            return Err(StreamError::Disconnected);
        }
        let wanted = RangeQuery { volume: self.volume, at, since, blocks };
        Ok(self.engine.ask(|reply| Request::Ranges(wanted, Runs::All, reply)).await.map_err(refusal)?)
    }

    async fn send_digest(&self, blocks: Range<u64>, digest: &Digest) -> Result<(), StreamError> {
        let (offset, length) = (blocks.start * BLOCK_BYTES, (blocks.end - blocks.start) * BLOCK_BYTES);
        let (data, digest) = (digest.encode_lanes(), Some(digest.crc_sum()));
        self.send(VolumePiece { offset, length, mapped: false, data, digest }).await
    }
}

/// The mapped runs, joined and split into single reads.
fn mapped_pieces(runs: &[BlockRun]) -> Vec<Range<u64>> {
    let mut pieces: Vec<Range<u64>> = Vec::new();
    for run in runs.iter().filter(|run| run.mapped) {
        let start = pieces.pop_if(|last| last.end == run.address.0).map_or(run.address.0, |last| last.start);
        let end = run.address.0 + run.count;
        pieces.extend(
            (start..end).step_by(PIECE_BLOCKS as usize).map(|first| first..end.min(first + PIECE_BLOCKS)),
        );
    }
    pieces
}

/// Two snapshots of as many volumes as a cluster can have, in 17 MiB.
const MAX_CACHED: usize = 8192;
