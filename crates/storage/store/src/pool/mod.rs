//! The open store: a pool of blocks on an array, and its interface to volumes and the daemon.
//!
//! Entry points outside the I/O path return boxed futures. An `async fn` would be compiled again, with all that it awaits, in
//! every crate that calls it.

pub(crate) mod activity;
mod append;
pub(crate) mod damage;
mod damage_check;
mod detach;
pub(crate) mod expansion;
pub mod fuzzing;
mod inspection;
mod maintenance;
mod open;
mod restore;
mod shrink;
pub(crate) mod space;
mod views;

use std::cell::RefCell;
use std::future::Future;
use std::rc::Rc;

use bytes::Bytes;
use futures::lock::{Mutex, MutexLockFuture};

use gemel_array::mutant::{self, Mutant};
use gemel_array::{Array, OpenError};
use gemel_base::checksum::Crc32;
use gemel_base::read_plan::{Fetched, ReadMode};
use gemel_base::runtime::LocalBoxFuture;
use gemel_base::units::{BLOCK_SIZE, BlockAddress, Version, VolumeId};
use gemel_format::batch::{Content, Entry};
use gemel_format::block::{Item, record_block};
use gemel_map::lsm::TreeUsage;
use gemel_message::{Message, ToMessage};
use gemel_read_cache::ReadCache;
use gemel_store_api::outlook::{CacheUsage, CopyTarget};
use gemel_store_api::{BlockRun, BlockStore, BlockWrite, Prepared, SharedBlocks, StoreError, WriteScope};

use crate::base::env::Env;
use crate::base::statistics::Statistics;
use crate::io::log::Log;
use crate::io::read::BlockReader;
use crate::io::unkeyed::UnkeyedReads;
use crate::policies::cleaner::Cleaner;
use crate::policies::compression::Compressor;
use crate::policies::defragment::Defragmenter;
use crate::policies::keying::Keying;
use crate::policies::restripe::Restripe;
use crate::policies::tiering::Tiering;
use crate::services::bitmaps::Bitmaps;
use crate::services::checkpoint::Checkpoints;
use crate::services::checkpointer::Checkpointer;
use crate::services::compaction::Compaction;
use crate::services::map_repair::MapRepair;
use crate::services::rebuild::Rebuilder;
use crate::services::recovery::{RecoveryError, Salvage};
#[cfg(test)]
use crate::services::relocation::Relocator;
use crate::services::scrub::Scrubber;
use crate::services::sharing::Sharing;
use crate::state::contents::Contents;
use crate::state::damage::KnownDamage;
use crate::state::holes::HoleRetention;
use crate::state::space::Space;
use append::blocks_with_data;
use gemel_segments::Segments;

/// An open pool. Cheap to clone; all clones refer to the same pool.
#[derive(Clone)]
pub struct Store {
    parts: Rc<Parts>,
    salvage: Salvage,
    // Serializes expansions: each is planned on the result of the previous one.
    expanding: Rc<Mutex<()>>,
}

/// The parts of an open pool, lowest first. Only the store has all of them.
pub(crate) struct Parts {
    pub(crate) env: Rc<Env>,
    pub(crate) contents: Rc<RefCell<Contents>>,
    pub(crate) segments: Rc<Segments>,
    pub(crate) space: Rc<Space>,
    pub(crate) holes: Rc<HoleRetention>,
    pub(crate) damage: Rc<KnownDamage>,
    pub(crate) log: Rc<Log>,
    pub(crate) unkeyed: Rc<UnkeyedReads>,
    pub(crate) reader: Rc<BlockReader>,
    pub(crate) checkpoints: Rc<Checkpoints>,
    pub(crate) map_repair: Rc<MapRepair>,
    pub(crate) compaction: Rc<Compaction>,
    pub(crate) checkpointer: Rc<Checkpointer>,
    pub(crate) bitmaps: Rc<Bitmaps>,
    pub(crate) sharing: Rc<Sharing>,
    #[cfg(test)]
    pub(crate) relocator: Rc<Relocator>,
    pub(crate) scrubber: Rc<Scrubber>,
    pub(crate) rebuilder: Rc<Rebuilder>,
    pub(crate) cleaner: Rc<Cleaner>,
    pub(crate) defragmenter: Rc<Defragmenter>,
    pub(crate) tiering: Rc<Tiering>,
    pub(crate) compressor: Rc<Compressor>,
    pub(crate) restripe: Rc<Restripe>,
    pub(crate) keying: Rc<Keying>,
}

/// Why a pool can't be opened.
#[derive(Clone, Debug, thiserror::Error)]
pub enum PoolError {
    /// The array could not be assembled.
    #[error(transparent)]
    Array(#[from] OpenError),
    /// Recovery failed.
    #[error(transparent)]
    Recovery(#[from] RecoveryError),
}

impl ToMessage for PoolError {
    fn to_message(&self) -> Message {
        match self {
            Self::Array(error) => error.to_message(),
            Self::Recovery(error) => error.to_message(),
        }
    }
}

impl Store {
    /// The damage that was passed over when a read-only array was opened.
    pub fn salvage(&self) -> Salvage {
        self.salvage
    }

    /// Replaces the read cache by an empty one that takes at most `bytes` of memory. A store opens without one.
    pub fn set_cache_bytes(&self, bytes: u64) {
        self.parts.reader.cache.replace(ReadCache::new(bytes));
    }

    /// The state of the read cache.
    pub fn cache_usage(&self) -> CacheUsage {
        self.parts.reader.cache.borrow().usage()
    }

    /// Whether the store treats the capacity tier as hard disks.
    pub fn has_hard_disks(&self) -> bool {
        self.parts.env.options.has_hard_disks
    }

    /// Shuts down cleanly: waits for writes in flight, writes a checkpoint so that the next open has nothing to replay,
    /// and stops the tasks. Nothing may be appended in the meantime.
    pub fn close(&self) -> LocalBoxFuture<'_, ()> {
        Box::pin(async move {
            // An error means that the array went offline: nothing more can be done, and nothing is lost.
            let _ = self.flush().await;
            let idle = || self.parts.log.is_idle() || self.parts.env.is_stopped();
            self.parts.env.progress.until(idle).await;
            self.parts.env.stop();
            self.parts.env.array.changed().notify();
            if !self.parts.env.array.is_offline() {
                // Pages can leave out only the holes that an earlier checkpoint has passed.
                for _ in 0..=u8::from(self.parts.checkpoints.needs_pages()) {
                    let _ = self.parts.checkpoints.write().await;
                }
            }
            // A late discard would destroy data written after the pool is reopened.
            let is_quiet = || !self.parts.segments.is_discarding();
            self.parts.env.progress.until(is_quiet).await;
        })
    }

    /// The volumes in the pool, each with its record and its newest version.
    pub fn volumes(&self) -> Vec<(VolumeId, Bytes, Version)> {
        let contents = self.parts.contents.borrow();
        contents.volumes.iter().map(|(id, state)| (*id, state.record.clone(), state.newest)).collect()
    }

    /// Those of `count` blocks that hold data. Unlike [`BlockStore::allocation`], it reads the map for no other blocks.
    pub async fn blocks_with_data(
        &self,
        volume: VolumeId,
        at: Option<Version>,
        address: BlockAddress,
        count: u64,
    ) -> Result<Vec<std::ops::Range<u64>>, StoreError> {
        self.parts.reader.blocks_with_data(volume, at, address, count).await
    }

    /// The version of the newest change to a volume; `None` if there is no such volume.
    pub fn newest(&self, volume: VolumeId) -> Option<Version> {
        self.parts.contents.borrow().volumes.get(&volume).map(|state| state.newest)
    }

    pub fn volume_record(&self, volume: VolumeId) -> Option<(Bytes, Version)> {
        let contents = self.parts.contents.borrow();
        contents.volumes.get(&volume).map(|state| (state.record.clone(), state.record_version))
    }

    /// Creates a volume, or replaces its record (at most 4096 bytes, opaque to the store).
    pub fn put_volume<'a>(
        &'a self,
        volume: VolumeId,
        version: Version,
        record: &'a [u8],
    ) -> LocalBoxFuture<'a, Result<(), StoreError>> {
        Box::pin(async move {
            assert!(record.len() <= BLOCK_SIZE, "a volume's record fits a block");
            let content = |length, checksum| Content::Volume { length, checksum };
            self.put_record(volume, version, record, content).await
        })
    }

    /// Appends a log entry whose payload is `record`.
    pub(crate) async fn put_record(
        &self,
        volume: VolumeId,
        version: Version,
        record: &[u8],
        content: impl FnOnce(u16, Crc32) -> Content,
    ) -> Result<(), StoreError> {
        let block = record_block(record);
        let content = content(record.len() as u16, Crc32::of(&block));
        let entry = Entry { volume, address: BlockAddress(0), version, content };
        self.parts().log.submit(vec![Item { entry, payload: Some(block), new_blocks: 0 }]).await
    }

    /// Deletes a volume with all its blocks and snapshots. Its id may be used again after [`Self::release_id`].
    ///
    /// # Errors
    /// If it has clones.
    pub fn drop_volume(&self, volume: VolumeId) -> LocalBoxFuture<'_, Result<(), StoreError>> {
        Box::pin(async move {
            {
                let mut contents = self.parts.contents.borrow_mut();
                let clone = contents.clone_of(volume, None).filter(|_| !mutant::is(Mutant::OriginDropped));
                let state = contents.volumes.get_mut(&volume).ok_or(StoreError::NoSuchVolume(volume))?;
                if let Some(clone) = clone {
                    return Err(StoreError::HasClones { volume, clone });
                }
                state.is_dropping = true;
            }
            let entry = Entry {
                volume,
                address: BlockAddress(0),
                version: Version::default(),
                content: Content::VolumeDropped,
            };
            self.parts().log.submit(vec![Item { entry, payload: None, new_blocks: 0 }]).await?;
            self.parts.space.forget(volume);
            Ok(())
        })
    }

    /// Durably removes what the map and the log have left of a deleted volume.
    ///
    /// # Errors
    /// If the pool is offline or has too little space.
    pub fn release_id(&self, volume: VolumeId) -> LocalBoxFuture<'_, Result<(), StoreError>> {
        Box::pin(async move {
            self.parts.checkpoints.write().await?;
            while self.has_remains_of(volume) {
                self.parts.compaction.merge_volume(volume).await?;
            }
            self.parts.holes.floors.borrow_mut().remove(&volume);
            self.parts.checkpoints.write().await
        })
    }

    /// Whether a deleted volume's id cannot be used yet.
    pub fn has_remains_of(&self, volume: VolumeId) -> bool {
        self.parts.contents.borrow().tree().has_remains_of(volume)
    }

    /// The currently allocated bytes of a volume. For a clone, only the data written to the clone itself.
    pub fn volume_used_bytes(&self, volume: VolumeId) -> u64 {
        self.parts.contents.borrow().map.tree.mapped_blocks(volume) * BLOCK_SIZE as u64
    }

    /// Bytes that only a volume's snapshots reference.
    pub fn volume_snapshot_bytes(&self, volume: VolumeId) -> u64 {
        self.parts.contents.borrow().map.tree.held_blocks(volume) * BLOCK_SIZE as u64
    }

    /// Compacts the map into one run, after which all counts are exact. This reads and writes the whole map.
    ///
    /// # Errors
    /// If the pool is offline or has too little space.
    pub fn merge_map(&self) -> LocalBoxFuture<'_, Result<(), StoreError>> {
        Box::pin(async move { self.parts.compaction.merge_all().await })
    }

    /// The memory and disk usage of the map.
    pub fn map_usage(&self) -> TreeUsage {
        self.parts.contents.borrow().tree().usage()
    }

    /// Counts since the pool was opened.
    pub fn statistics(&self) -> &Statistics {
        &self.parts.env.statistics
    }

    /// The underlying array.
    pub fn array(&self) -> &Array {
        &self.parts.env.array
    }

    /// Whether the pool has stopped serving.
    pub fn is_offline(&self) -> bool {
        self.parts.env.is_offline()
    }

    /// Waits for the expansion in progress. No other begins while the guard exists.
    pub(crate) fn lock_expansion(&self) -> MutexLockFuture<'_, ()> {
        self.expanding.lock()
    }

    pub(crate) fn parts(&self) -> &Rc<Parts> {
        &self.parts
    }
}

impl BlockStore for Store {
    fn start_append(
        &self,
        volume: VolumeId,
        version: Version,
        writes: Vec<BlockWrite>,
    ) -> Result<impl Future<Output = Result<(), StoreError>> + 'static, StoreError> {
        self.start(volume, version, writes)
    }

    async fn pace_copy(&self, volume: VolumeId, blocks: u64, target: CopyTarget) {
        self.parts.compressor.pace_copy(volume, blocks, target).await;
    }

    async fn prepare(&self, volume: VolumeId, writes: &[BlockWrite]) -> Prepared {
        let blocks = writes.iter().map(blocks_with_data);
        if !matches!(writes, [BlockWrite::Shared { .. }]) && self.has_ample_space(volume, blocks.clone()) {
            return Prepared::NOTHING;
        }
        self.learn_space(volume, blocks.clone()).await;
        // A shared write is always alone in its append. Boxed, because that is rare.
        let prepared = match writes {
            [BlockWrite::Shared { blocks, .. }] if self.parts.sharing.found(blocks).is_none() => {
                Box::pin(self.parts.sharing.find_again(blocks)).await
            }
            _ => Prepared::NOTHING,
        };
        // This comes last, because other appends draw on the same free space.
        self.wait_for_space(volume, blocks).await;
        prepared
    }

    async fn share(
        &self,
        source: VolumeId,
        from: BlockAddress,
        count: u64,
    ) -> Result<Option<(SharedBlocks, Prepared)>, StoreError> {
        let found = self
            .parts
            .sharing
            .find(source, from, count, |volume| self.parts.compressor.may_have_compressed(volume))
            .await?;
        Ok(found.map(|found| (found.blocks, Prepared::holding(found))))
    }

    fn reach(&self) -> WriteScope {
        WriteScope::Here
    }

    fn may_be_elsewhere(&self) -> bool {
        false
    }

    fn is_starved(&self) -> bool {
        self.array().is_starved()
    }

    async fn fetch(
        &self,
        volume: VolumeId,
        address: BlockAddress,
        count: u64,
        mode: ReadMode,
    ) -> Result<Fetched, StoreError> {
        self.parts.reader.read((volume, None), address, count, mode).await
    }

    async fn allocation(
        &self,
        volume: VolumeId,
        address: BlockAddress,
        count: u64,
        limit: usize,
    ) -> Result<Vec<BlockRun>, StoreError> {
        self.runs(volume, None, address, count, limit).await
    }

    async fn flush(&self) -> Result<(), StoreError> {
        self.parts.log.flush().await
    }
}
