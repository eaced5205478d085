//! Protected snapshots that the volume no longer has, and that a replica *sets aside*.
//!
//! A protected snapshot cannot be deleted before its protection expires, not even by forcing a node that lacks it to
//! become primary. When the node that has the snapshot returns, its store keeps it outside the volume's snapshot list.
//!
//! The current data that a resync copies is newer than a set-aside snapshot and does not affect it. But the source may
//! have older snapshots that this replica lacks. Their blocks would show through in a set-aside snapshot wherever it
//! has no later entry of its own. In that case an entry is added to preserve the set-aside snapshot's content, and
//! another one after it restores the copied content for all later views.

use std::collections::BTreeMap;
use std::time::Duration;

use super::volumes::{Chain, ReplicaVolumes};
use crate::mutant::{self, Mutant};
use gemel_base::buffer::AlignedBuf;
use gemel_base::units::{BLOCK_SIZE, BlockAddress, Version, VolumeId};
use gemel_store_api::{BlockWrite, LocalStore, SnapshotEntry, StoreError};
use gemel_volume::snapshot::SnapshotRecord;

/// Appends in order, each with its version.
pub(super) type Appends = Vec<(Version, Vec<BlockWrite>)>;

impl<S: LocalStore + 'static> ReplicaVolumes<S> {
    /// Of the snapshots that the source lacks, returns those that must be kept. `None` if that cannot be determined
    /// yet.
    pub(super) async fn snapshots_to_set_aside<'a>(
        &self,
        chain: &Chain,
        unlisted: impl Iterator<Item = &'a SnapshotEntry>,
    ) -> Option<Vec<(Version, SnapshotRecord)>> {
        let mut given_up = Vec::new();
        let complete_through = self.coverage(chain.volume).complete_through(chain.last.get());
        for SnapshotEntry { version, record } in unlisted {
            // A snapshot shows the writes before it, so it is incomplete if an interrupted resync had not copied them
            // all.
            let is_complete = version.before().is_covered_by(complete_through);
            let Some(record) = SnapshotRecord::decode(record).ok().filter(|_| is_complete) else { continue };
            if self.must_stay(chain, *version, &record).await? && !mutant::is(Mutant::ProtectedGivenUp) {
                given_up.push((*version, record));
            }
        }
        Some(given_up)
    }

    /// Retries, because a node that has just started may know less of the epoch history than the source.
    async fn must_stay(&self, chain: &Chain, snapshot: Version, record: &SnapshotRecord) -> Option<bool> {
        for _ in 0..HISTORY_POLLS {
            let must_stay = self.records.must_stay(chain.volume, chain.stream.epoch, snapshot, record);
            if must_stay.is_some() {
                return must_stay;
            }
            self.runtime.sleep(HISTORY_POLL_INTERVAL).await;
        }
        None
    }

    /// Returns the appends that make the views from `version` on show these blocks, without changing any set-aside
    /// snapshot.
    pub(super) async fn appends_preserving_set_aside(
        &self,
        volume: VolumeId,
        version: Version,
        writes: Vec<BlockWrite>,
    ) -> Result<Appends, StoreError> {
        let aside = self.store.set_aside(volume).into_iter().map(|kept| kept.version);
        let newer: Vec<Version> = aside.filter(|kept| *kept > version).collect();
        if newer.is_empty() || mutant::is(Mutant::HistoryInSetAside) {
            return Ok(vec![(version, writes)]);
        }
        // Makes earlier appends visible to the lookups below.
        self.store.flush().await?;
        let (mut first, mut last): (BTreeMap<_, Vec<_>>, BTreeMap<_, Vec<_>>) = Default::default();
        for write in &writes {
            for address in write.blocks().map(BlockAddress) {
                let (history, _) = self.store.history_since(volume, Version::default(), address, 1).await?;
                let next = history.iter().map(|entry| entry.version).find(|entry| *entry > version);
                let mut reached = newer.iter().copied().filter(|kept| next.is_none_or(|next| *kept < next));
                let Some(kept) = reached.next() else { continue };
                let shown = self.read_as_write(volume, kept, address).await?;
                let write = of_one_block(write, address);
                if is_same(&shown, &write) {
                    continue;
                }
                first.entry(kept).or_default().push(shown);
                let newest = reached.next_back().unwrap_or(kept);
                let behind = Version { sequence: newest.sequence + 1, ..newest };
                if next != Some(behind) {
                    last.entry(behind).or_default().push(write);
                }
            }
        }
        Ok(first.into_iter().chain([(version, writes)]).chain(last).collect())
    }

    /// A block's content in a snapshot, as a write.
    async fn read_as_write(
        &self,
        volume: VolumeId,
        at: Version,
        address: BlockAddress,
    ) -> Result<BlockWrite, StoreError> {
        match self.store.read_at(volume, at, address, 1).await {
            // Zeros are written as data too: the store would not record a hole that hides nothing.
            Ok(pieces) => {
                let mut data = AlignedBuf::zeroed(BLOCK_SIZE);
                data.copy_from_slice(&pieces.concat());
                Ok(BlockWrite::block(address, data.freeze()))
            }
            Err(StoreError::Medium { .. }) => {
                let checksum = self.store.checksum(volume, Some(at), address).await?;
                Ok(BlockWrite::Unreadable { address, checksum })
            }
            Err(error) => Err(error),
        }
    }
}

/// Whether two writes of one block give it the same content.
fn is_same(shown: &BlockWrite, write: &BlockWrite) -> bool {
    match (shown, write) {
        (BlockWrite::Data(shown), BlockWrite::Data(block)) => shown.data() == block.data(),
        (BlockWrite::Data(shown), BlockWrite::Hole { .. }) => shown.data().iter().all(|byte| *byte == 0),
        _ => false,
    }
}

fn of_one_block(write: &BlockWrite, address: BlockAddress) -> BlockWrite {
    match write {
        BlockWrite::Hole { .. } => BlockWrite::Hole { address, count: 1 },
        BlockWrite::Data(extent) => {
            let index = (address.0 - extent.address().0) as usize;
            BlockWrite::Data(extent.slice(index..index + 1))
        }
        write => write.clone(),
    }
}

/// How often, and at what interval, to poll for the epoch history. Other volumes wait in the meantime.
const HISTORY_POLLS: u32 = 10;
const HISTORY_POLL_INTERVAL: Duration = Duration::from_millis(50);
