//! Computes what the two ends of a transfer compare: the digest of a view minus that of its base.
//!
//! Each end lists its own changes and reads them from its own disks, so the result does not depend on what was planned or
//! sent. Only changed blocks are read. An interrupted verification resumes, unless the node has restarted or the volume's
//! epoch has changed.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;

use futures::TryStreamExt;

use super::frame::MAX_DATA_BLOCKS;
use super::runs::{Changes, QUERIES_AT_A_TIME, Run};
use super::{Failure, FailureKind, SiteVolume};
use gemel_base::units::{Version, VolumeId};
use gemel_cluster::state::volume::VolumeRecord;
use gemel_volume::digest::Digest;

/// How the view `at` differs, below the block `end`, from the snapshot `base` or else from an empty volume.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Difference {
    pub at: Option<Version>,
    pub base: Option<Version>,
    pub end: u64,
}

/// The progress of each volume's unfinished verification.
#[derive(Default)]
pub(super) struct Verifications(RefCell<BTreeMap<VolumeId, (Subject, Progress)>>);

/// The volume's epoch, the id of the snapshot that is transferred, and what is read.
type Subject = (u32, u64, Difference);

/// A block, and the digest below it.
type Progress = (u64, Digest);

impl Verifications {
    /// The digest of a difference, for the transfer of `snapshot`. The future can be dropped.
    pub(super) async fn resume(
        &self,
        (record, volume): (&VolumeRecord, &impl SiteVolume),
        snapshot: u64,
        difference: Difference,
    ) -> Result<Digest, Failure> {
        let subject = (record.epoch, snapshot, difference);
        let saved = self.0.borrow().get(&record.id).filter(|(saved, _)| *saved == subject).cloned();
        let save = |progress| drop(self.0.borrow_mut().insert(record.id, (subject, progress)));
        difference.digest_from(volume, saved.map(|(_, progress)| progress).unwrap_or_default(), save).await
    }

    /// Discards a volume's progress. Call this before writing to the volume.
    pub(super) fn forget(&self, volume: VolumeId) {
        self.0.borrow_mut().remove(&volume);
    }

    pub(super) fn retain(&self, is_kept: impl Fn(VolumeId) -> bool) {
        self.0.borrow_mut().retain(|id, _| is_kept(*id));
    }
}

impl Difference {
    /// The digest of the view minus that of the base.
    pub(super) async fn digest(self, volume: &impl SiteVolume) -> Result<Digest, Failure> {
        self.digest_from(volume, Progress::default(), drop).await
    }

    async fn digest_from(
        self,
        volume: &impl SiteVolume,
        (mut from, mut sum): Progress,
        save: impl Fn(Progress),
    ) -> Result<Digest, Failure> {
        while from < self.end {
            let until = self.end.min(from + WINDOW_BLOCKS);
            let runs = Changes::new(volume, self.at, self.base, until).pieces(from, MAX_DATA_BLOCKS);
            let mut parts =
                Box::pin(runs.map_ok(|run| self.of_run(volume, run)).try_buffered(QUERIES_AT_A_TIME));
            while let Some((through, part)) = parts.try_next().await? {
                sum += part;
                save((through, sum.clone()));
            }
            from = until;
            save((from, sum.clone()));
        }
        Ok(sum)
    }

    /// The end of a changed run, and its share of the digest.
    async fn of_run(self, volume: &impl SiteVolume, (blocks, has_data): Run) -> Result<Progress, Failure> {
        let mut digest = Digest::default();
        if has_data {
            digest += read(volume, self.at, blocks.clone()).await?;
            if self.base.is_some() {
                digest -= read(volume, self.base, blocks.clone()).await?;
            }
        } else {
            // A hole can be much longer than the data that it has replaced.
            let replaced = Changes::new(volume, self.base, None, blocks.end);
            let mut replaced = Box::pin(replaced.pieces(blocks.start, MAX_DATA_BLOCKS));
            while let Some((blocks, _)) = replaced.try_next().await? {
                digest -= read(volume, self.base, blocks).await?;
            }
        }
        Ok((blocks.end, digest))
    }
}

/// `None` for unreadable blocks. That counts as a mismatch, because the full comparison that follows reads no base, and
/// replaces what the destination cannot read.
pub(super) fn if_readable(digest: Result<Digest, Failure>) -> Result<Option<Digest>, Failure> {
    match digest {
        Err(failure) if failure.kind == FailureKind::Unreadable => Ok(None),
        digest => digest.map(Some),
    }
}

async fn read(volume: &impl SiteVolume, at: Option<Version>, blocks: Range<u64>) -> Result<Digest, Failure> {
    Ok(Digest::of_pieces(blocks.start, &volume.read(at, blocks).await?))
}

/// Progress is saved after this many blocks even if none has changed: 256 GiB.
const WINDOW_BLOCKS: u64 = 1 << 26;
