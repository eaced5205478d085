//! Self-healing: repairs unreadable blocks on one node from the other node's copy.
//!
//! If the primary cannot read a block, it fetches the block from the replica, returns it to the host, and appends it
//! locally as a copy with the version of the latest append. If the replica cannot read a block, it reports that, and
//! the primary sends its data for the same kind of append on the replica.
//!
//! Invariant: the data fetched or sent is the block's content as of the volume's latest append, and nothing else is
//! ever written in its place. So a repair runs only while the replica has everything except the appends in flight, and
//! none of those touches the block. An append to the block in the meantime invalidates the reply. The checksum is
//! verified when one node reads the data and again when the other receives it.
//!
//! **Blocks that only snapshots reference** are fetched and sent per snapshot, and restored in place
//! ([`Restore::restore`]). Invariant: the data is the snapshot's content, never the block's current content.
//! Snapshots are immutable, so nothing invalidates such a reply. But only a complete replica has the primary's
//! snapshots with the same content.

use bytes::Bytes;

use super::requests::ReadKind;
use super::stream::PrimaryVolume;
use crate::message::ToReplica;
use crate::views::block_at;
use gemel_base::buffer::AlignedBuf;
use gemel_base::units::{BlockAddress, Version, VolumeId};
use gemel_store_api::{BlockWrite, Restore, SnapshotStore, StoreError};

impl<S> PrimaryVolume<S> {
    /// Whether the replica has the block's content as of the latest append.
    fn is_in_sync_at(&self, address: BlockAddress) -> bool {
        let chain = self.chain.borrow();
        chain.is_replica_whole() && chain.newest_in(address, 1).is_none()
    }
}

impl<S: Restore + 'static> PrimaryVolume<S> {
    /// Reads blocks one by one, and fetches the unreadable ones from the replica.
    pub(super) async fn read_healing(
        &self,
        address: BlockAddress,
        count: u64,
    ) -> Result<Vec<Bytes>, StoreError> {
        let mut blocks = Vec::new();
        for offset in 0..count {
            blocks.extend(self.fetch_current(address.offset(offset)).await?);
        }
        self.until_settled(address, count).await.map(|()| blocks)
    }

    /// Reads a block. If the local store cannot, fetches it from the replica, and rewrites it locally if that is possible. Fails if
    /// the replica lacks the block or cannot be asked.
    async fn fetch_current(&self, address: BlockAddress) -> Result<Vec<Bytes>, StoreError> {
        let lost = StoreError::Medium { volume: self.volume, address };
        for _ in 0..MAX_TRIES {
            self.until_settled(address, 1).await?;
            // The block may have been overwritten or repaired in the meantime.
            match self.local.read(self.volume, address, 1).await {
                Err(StoreError::Medium { .. }) => {}
                read => return read,
            }
            if self.chain.borrow().newest_in(address, 1).is_some() {
                continue;
            }
            if !self.is_in_sync_at(address) {
                return Err(lost);
            }
            let watch = self.healing.watch(address, 1);
            let answer = watch.expect(ReadKind::Fetch, self.runtime.now());
            let (volume, number) = (self.volume, watch.number);
            self.send(|stream| ToReplica::Fetch { volume, stream, number, address });
            let Ok(Some(block)) = answer.await else { return Err(lost) };
            let data = AlignedBuf::copy_of(&block).freeze();
            let writes = vec![BlockWrite::block(address, data.clone())];
            let _prepared = self.local.prepare(volume, &writes).await;
            if watch.is_changed() {
                continue;
            }
            // The block has had no append since the request, so this is its content as of the latest append.
            let version = self.chain.borrow().last();
            let appended = self.local.start_append(volume, version, writes);
            drop(watch);
            let stored = match appended {
                Ok(appended) => appended.await.map(|()| true),
                // The append needs new space if a snapshot shares the block, or if it is compressed. Restoring it in place needs none.
                Err(StoreError::OutOfSpace) => {
                    self.local.restore(volume, Version::GREATEST, address, data.clone()).await
                }
                Err(error) => Err(error),
            };
            match stored {
                Ok(true) => self.healing.fetched.set(self.healing.fetched.get() + 1),
                Err(error @ StoreError::Offline) => return Err(error),
                // The block stays listed as damaged, so the repair is tried again.
                Ok(false) | Err(_) => {}
            }
            return Ok(vec![data]);
        }
        Err(lost)
    }

    /// Fetches a snapshot's block from the replica and restores it in the local store. Fails if the replica lacks the
    /// block or cannot be asked.
    pub(super) async fn fetch_at(&self, at: Version, address: BlockAddress) -> Result<(), StoreError> {
        let (volume, lost) = (self.volume, StoreError::Medium { volume: self.volume, address });
        self.until_settled_through(at).await?;
        if !self.is_streaming_to_whole_replica() {
            return Err(lost);
        }
        let watch = self.healing.watch(address, 1);
        let answer = watch.expect(ReadKind::Fetch, self.runtime.now());
        let number = watch.number;
        self.send(|stream| ToReplica::FetchAt { volume, stream, number, at, address });
        let Ok(Some(block)) = answer.await else { return Err(lost) };
        if !self.local.restore(volume, at, address, block).await? {
            return Err(lost);
        }
        self.healing.fetched.set(self.healing.fetched.get() + 1);
        Ok(())
    }
}

impl<S: SnapshotStore + 'static> PrimaryVolume<S> {
    /// Sends the local content of a block that the replica cannot read.
    pub(super) async fn repair(&self, address: BlockAddress) {
        let volume = self.volume;
        for _ in 0..MAX_TRIES {
            if self.until_settled(address, 1).await.is_err() {
                return;
            }
            if !self.is_in_sync_at(address) {
                return; // the replica will ask again
            }
            let watch = self.healing.watch(address, 1);
            let Ok(blocks) = self.local.read(volume, address, 1).await else { return };
            let Some(data) = blocks.into_iter().next() else { return };
            if watch.is_changed() || !self.is_in_sync_at(address) {
                continue;
            }
            let write = BlockWrite::block(address, data);
            let Some(version) = self.chain.borrow().sent() else { return };
            self.send(|stream| ToReplica::Repair { volume, stream, version, writes: vec![write] });
            self.healing.repaired.set(self.healing.repaired.get() + 1);
            return;
        }
    }

    /// Sends a snapshot's block that the replica cannot read.
    pub(super) async fn repair_at(&self, at: Version, address: BlockAddress) {
        let (volume, _watch) = (self.volume, self.healing.watch(address, 1));
        let Some(data) = block_at(&*self.local, volume, Some(at), address).await else {
            // The snapshot's block may be lost here too, while the current block is still readable.
            return self.repair(address).await;
        };
        let is_settled = self.until_settled_through(at).await.is_ok();
        if !is_settled || !self.is_streaming_to_whole_replica() {
            return; // the replica will ask again
        }
        let write = BlockWrite::block(address, data);
        self.send(|stream| ToReplica::RepairAt { volume, stream, at, writes: vec![write] });
        self.healing.repaired.set(self.healing.repaired.get() + 1);
    }
}

/// The address in a medium error, if the error concerns `volume`.
pub(super) fn damaged(error: &StoreError, volume: VolumeId) -> Option<BlockAddress> {
    match error {
        StoreError::Medium { volume: of, address } if *of == volume => Some(*address),
        _ => None,
    }
}

/// A block that is overwritten repeatedly needs no repair.
const MAX_TRIES: u32 = 8;
