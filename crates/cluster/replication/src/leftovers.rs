//! Frees the space that a transfer holds at the destination for data that the source has discarded since.
//!
//! The source abandons a cut that does not fit once a new cut would be smaller. The destination, when it is full again,
//! frees what it has of abandoned cuts. It never deletes a recovery point that hosts could read.

use std::cell::Cell;

use futures::TryStreamExt;

use super::points::{self, cut_name};
use super::receiver::replica_in;
use super::runs::{Changes, QUERY_BLOCKS, Run};
use super::{BLOCK_BYTES, Failure, Replicator, Site, SiteVolume};
use gemel_base::runtime::Instant;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::replication::{Cut, ReceivedPoint};
use gemel_cluster::state::volume::VolumeRecord;

/// When the pool's space may be counted again. A large pool counts freed blocks as used until then.
#[derive(Default)]
pub(super) struct Recounts {
    /// Limits the share of time that recounting takes, whatever a remote does.
    allowed_at: Cell<Instant>,
    /// When it is worthwhile, because replication has freed space or an administrator may have.
    due_at: Cell<Instant>,
}

impl<S: Site> Replicator<S> {
    /// Whether a source would send less data for a new cut than for `pending`.
    pub(super) async fn has_shrunk(
        &self,
        record: &VolumeRecord,
        (last, pending): (Option<Cut>, Cut),
    ) -> Result<bool, Failure> {
        let volume = self.site.volume(record.id)?;
        let snapshots = points::settled_snapshots(&volume).await?;
        let version = |name: String| Some(snapshots.iter().find(|(_, snapshot)| snapshot.name == name)?.0);
        let Some(at) = version(cut_name(pending)) else { return Ok(false) };
        let base = last.map(cut_name).and_then(version);
        let data_blocks = |at, size_bytes: u64| {
            let add = async |sum: u64, (blocks, has_data): Run| {
                Ok(sum + if has_data { blocks.end - blocks.start } else { 0 })
            };
            Changes::new(&volume, at, base, size_bytes / BLOCK_BYTES).pieces(0, QUERY_BLOCKS).try_fold(0, add)
        };
        Ok(data_blocks(None, record.size_bytes).await? < data_blocks(Some(at), pending.size_bytes).await?)
    }

    /// Frees what a replica holds of other cuts than the one in progress. Returns whether there was any. The caller has
    /// claimed the volume, and `check` fails once it must stop.
    pub(super) async fn free_leftovers(
        &self,
        record: &VolumeRecord,
        cut: u32,
        check: impl Fn(&ControlState) -> Result<(), Failure>,
    ) -> Result<bool, Failure> {
        let (id, volume) = (record.id, self.site.volume(record.id)?);
        let (abandoned, progress) = self
            .modify(id, |state, group| {
                check(state)?;
                let replica = replica_in(group, id)?;
                Ok((replica.received.take_if(|point| point.cut != Some(cut)), replica.progress))
            })
            .await?;
        let has_freed = Cell::new(abandoned.is_some());
        self.drop_abandoned(&volume, abandoned).await?;
        let newest = points::settled_snapshots(&volume).await?.pop().map(|(version, _)| version);
        // This cut has written nothing from here on.
        let from = progress.map_or(0, |(_, through)| through);
        let free = async |(blocks, has_data): Run| {
            self.site.state(&check)?;
            has_freed.set(has_freed.get() || has_data);
            if has_data { volume.unmap(blocks).await } else { Ok(()) }
        };
        let changes = Changes::new(&volume, None, newest, record.size_bytes / BLOCK_BYTES);
        changes.pieces(from, QUERY_BLOCKS).try_for_each(free).await?;
        if has_freed.get() {
            self.recounts.due_at.take();
        }
        Ok(has_freed.get())
    }

    /// Deletes a volume's part of a cut that never became complete.
    pub(super) async fn drop_abandoned(
        &self,
        volume: &S::Volume,
        point: Option<ReceivedPoint>,
    ) -> Result<(), Failure> {
        let Some(version) = point.map(|point| point.version) else { return Ok(()) };
        for snapshot in volume.snapshots().await?.iter().filter(|(at, _)| *at == version) {
            volume.drop_snapshot(snapshot).await?;
        }
        self.recounts.due_at.take();
        Ok(())
    }

    /// Counts the pool's space again, if that is due. For a destination that is full.
    pub(super) async fn recount(&self) {
        let (Recounts { allowed_at, due_at }, began) = (&self.recounts, self.runtime.now());
        if began >= allowed_at.get().max(due_at.get()) {
            allowed_at.set(Instant(u64::MAX));
            due_at.set(self.after(RECOUNT_SECONDS));
            self.site.recount().await;
            allowed_at.set(Instant(began.0 + (self.runtime.now().0 - began.0) * RECOUNT_SHARE));
        }
    }
}

const RECOUNT_SECONDS: u32 = 3600;
/// Recounting takes at most this fraction of the time.
const RECOUNT_SHARE: u64 = 4;
