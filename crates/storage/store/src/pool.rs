//! The open store: a pool of blocks on an array, and its interface to volumes and the daemon.

use std::future::Future;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use futures::lock::{Mutex, MutexLockFuture};

use gemel_array::mutant::{self, Mutant};
use gemel_array::{Array, OpenError, SegmentIndex};
use gemel_base::checksum::Crc32;
use gemel_base::event::EventSink;
use gemel_base::read_plan::ReadPlan;
use gemel_base::runtime::RuntimeHandle;
use gemel_base::units::{BLOCK_SIZE, BlockAddress, Version, VolumeId};
use gemel_message::{Message, ToMessage};

use super::append::{blocks_with_data, record_block};
use super::batch::{Content, Entry};
use super::checkpoint::Checkpoints;
use super::compression::pressure;
use super::defragment;
use super::log::{Item, Log};
use super::mac::{Authenticator, KeyRecord};
use super::map::Map;
use super::map::lsm::TreeUsage;
use super::options::StoreOptions;
use super::read::{self, View};
use super::recovery::{self, RecoveryError, RecoveryReport, Salvage};
use super::root::{LogPosition, MAX_RECOVERY_BOUNDARIES};
use super::segments::{Segment, SegmentTable};
use super::shared::Shared;
use super::sharing;
use super::statistics::Statistics;
use super::{
    checkpoint, checkpointer, cleaner, compaction, keying, liveness, log, planned_read, rebuild, restripe,
    tiering,
};
use gemel_read_cache::ReadCache;
use gemel_store_api::extent::Writes;
use gemel_store_api::outlook::CacheUsage;
use gemel_store_api::outlook::CopyTarget;
use gemel_store_api::{BlockRun, BlockStore, BlockWrite, Prepared, SharedBlocks, StoreError};

/// An open pool. Cheap to clone; all clones refer to the same pool.
#[derive(Clone)]
pub struct Store {
    shared: Rc<Shared>,
    salvage: Salvage,
    // Serializes expansions: each is planned on the result of the previous one.
    expanding: Rc<Mutex<()>>,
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
    /// Recovers the pool on an open array and starts its tasks. On a read-only array it starts none and writes nothing,
    /// and the store may only be read.
    pub async fn open(
        array: Array,
        runtime: RuntimeHandle,
        options: StoreOptions,
        events: EventSink,
    ) -> Result<(Self, RecoveryReport), PoolError> {
        let mut recovered = recovery::recover(&array, &*runtime, &options).await?;
        let (report, mut root) = (recovered.report, recovered.root);
        let segments = &mut recovered.segments;
        let create =
            || Authenticator::create(&array, &*runtime, recovered.position, segments.next_generation());
        let mut authenticator = Authenticator::of(&array).unwrap_or_else(create);
        if let Some(mut record) = KeyRecord::of(&array) {
            // Recovery has discarded batches from before the key, so their places get keyed checksums too.
            if recovered.position.last_number < record.last_number {
                record = keying::record_at(record.secret, &recovered.position, segments);
                recovered.contents.set_keyed_since(record.since, segments);
            }
            authenticator = authenticator.with_block_key(array.log_key(), record);
        }
        let authenticator = Arc::new(authenticator);
        segments.skip_to_generation(authenticator.first_generation());
        let log = Log::new(&array, authenticator.clone(), &recovered.position, segments);
        let must_checkpoint = root.joints.len() >= MAX_RECOVERY_BOUNDARIES;
        let replayed_blocks = root
            .replay
            .map_or(0, |start| blocks_between(&recovered.segments, &array, &start, &recovered.position));
        // A checkpoint is due at once if the next recovery would replay headers without MACs.
        let has_legacy_log = root.replay.is_some_and(|start| authenticator.begins_after(&start));
        let due_bytes = if has_legacy_log { options.checkpoint_log_bytes } else { 0 };
        if root.replay.is_none() {
            root.replay = Some(recovered.position);
        } else if !must_checkpoint && !mutant::is(Mutant::ForgetJoint) {
            root.joints.push(recovered.position);
        }
        let replay_from = root.replay.map_or(0, |start| start.last_number);
        // The replayed log counts, because the next recovery would replay it again.
        let checkpoints = Checkpoints::new(replay_from, due_bytes.max(replayed_blocks * BLOCK_SIZE as u64));
        log.allow_narrow_stripes(options.has_narrow_stripes);
        log.allow_dense_format(options.has_narrow_stripes);
        recovered.contents.map.allow_packing(options.packs_map);
        let state = (recovered.contents, recovered.segments);
        let shared = Rc::new(Shared::new(array, runtime, options, events, state, log, checkpoints));
        let store = Self { shared: shared.clone(), salvage: recovered.salvage, expanding: Rc::default() };
        if let Some(map) = shared.contents.borrow().tree() {
            map.tables().attach(&shared);
        }
        rebuild::resume(&shared);
        if shared.array.is_read_only() {
            return Ok((store, report));
        }
        liveness::enable(&shared);
        if must_checkpoint {
            // The new checkpoint starts at the new incarnation, so it replaces all recovery boundaries.
            checkpoint::write(&shared).await.map_err(|_| RecoveryError::Offline)?;
        } else {
            shared
                .array
                .commit(authenticator.encode_root(&root))
                .await
                .map_err(|_| RecoveryError::Offline)?;
        }
        let (for_task, lost_entries) = (shared.clone(), recovered.lost_entries);
        shared
            .runtime
            .spawn(Box::pin(async move { rebuild::note_lost_blocks(&for_task, &lost_entries).await }));
        log::start(&shared);
        checkpointer::start(&shared);
        cleaner::start(&shared);
        compaction::start(&shared);
        rebuild::start(&shared);
        defragment::start(&shared);
        restripe::start(&shared);
        keying::start(&shared);
        tiering::start(&shared);
        Ok((store, report))
    }

    /// The damage that was passed over when a read-only array was opened.
    #[must_use]
    pub fn salvage(&self) -> Salvage {
        self.salvage
    }

    /// Sets whether future checkpoints may pack the map into a third of the space. Earlier releases cannot open such a
    /// pool.
    pub fn allow_packing(&self, is_allowed: bool) {
        self.shared.contents.borrow_mut().map.allow_packing(is_allowed);
    }

    /// Sets whether small batches may be written as narrow stripes. Earlier releases cannot open such a pool.
    pub fn allow_narrow_stripes(&self, is_allowed: bool) {
        self.shared.log.allow_narrow_stripes(is_allowed);
    }

    /// Sets whether the pool may move to [`DENSE_FORMAT`](gemel_array::superblock::DENSE_FORMAT). A store that opens with narrow stripes allows it.
    /// It may be forbidden only before the first write.
    #[doc(hidden)]
    pub fn allow_dense_format(&self, is_allowed: bool) {
        self.shared.log.allow_dense_format(is_allowed);
    }

    /// Replaces the read cache by an empty one that takes at most `bytes` of memory. A store opens without one.
    #[doc(hidden)]
    pub fn set_cache_bytes(&self, bytes: u64) {
        self.shared.cache.replace(ReadCache::new(bytes));
    }

    /// The state of the read cache.
    #[doc(hidden)]
    #[must_use]
    pub fn cache_usage(&self) -> CacheUsage {
        self.shared.cache.borrow().usage()
    }

    /// Whether the store treats the capacity tier as hard disks.
    #[must_use]
    pub fn has_hard_disks(&self) -> bool {
        self.shared.options.has_hard_disks
    }

    /// Shuts down cleanly: waits for writes in flight, writes a checkpoint so that the next open has nothing to replay,
    /// and stops the tasks. Nothing may be appended in the meantime.
    pub async fn close(&self) {
        // An error means that the array went offline: nothing more can be done, and nothing is lost.
        let _ = self.flush().await;
        let idle = || self.shared.log.is_idle() || self.shared.is_stopped();
        self.shared.progress.until(idle).await;
        self.shared.stop();
        self.shared.array.changed().notify();
        if !self.shared.array.is_offline() {
            let _ = checkpoint::write(&self.shared).await;
        }
        // A late discard would destroy data written after the pool is reopened.
        let is_quiet = || !self.shared.segments.is_discarding();
        self.shared.progress.until(is_quiet).await;
    }

    /// The volumes in the pool, each with its record and its newest version.
    #[must_use]
    pub fn volumes(&self) -> Vec<(VolumeId, Bytes, Version)> {
        let contents = self.shared.contents.borrow();
        contents.volumes.iter().map(|(id, state)| (*id, state.record.clone(), state.newest)).collect()
    }

    /// Those of `count` blocks that hold data. Unlike [`BlockStore::allocation`], it reads the map for no other blocks.
    #[doc(hidden)]
    pub async fn blocks_with_data(
        &self,
        volume: VolumeId,
        at: Option<Version>,
        address: BlockAddress,
        count: u64,
    ) -> Result<Vec<std::ops::Range<u64>>, StoreError> {
        read::blocks_with_data(&self.shared, volume, at, address, count).await
    }

    /// The version of the newest change to a volume; `None` if there is no such volume.
    #[must_use]
    pub fn newest(&self, volume: VolumeId) -> Option<Version> {
        self.shared.contents.borrow().volumes.get(&volume).map(|state| state.newest)
    }

    /// The record of a volume, and its version.
    #[must_use]
    pub fn volume_record(&self, volume: VolumeId) -> Option<(Bytes, Version)> {
        let contents = self.shared.contents.borrow();
        contents.volumes.get(&volume).map(|state| (state.record.clone(), state.record_version))
    }

    /// Creates a volume, or replaces its record (at most 4096 bytes, opaque to the store).
    pub async fn put_volume(
        &self,
        volume: VolumeId,
        version: Version,
        record: &[u8],
    ) -> Result<(), StoreError> {
        assert!(record.len() <= BLOCK_SIZE, "a volume's record fits a block");
        let content = |length, checksum| Content::Volume { length, checksum };
        self.put_record(volume, version, record, content).await
    }

    /// Appends a log entry whose payload is `record`.
    pub(super) async fn put_record(
        &self,
        volume: VolumeId,
        version: Version,
        record: &[u8],
        content: impl FnOnce(u16, Crc32) -> Content,
    ) -> Result<(), StoreError> {
        let block = record_block(record);
        let content = content(record.len() as u16, Crc32::of(&block));
        let entry = Entry { volume, address: BlockAddress(0), version, content };
        self.submit(vec![Item { entry, payload: Some(block), new_blocks: 0 }]).await
    }

    /// Deletes a volume with all its blocks and snapshots. Its id must not be reused.
    ///
    /// # Errors
    /// If it has clones.
    pub async fn drop_volume(&self, volume: VolumeId) -> Result<(), StoreError> {
        {
            let mut contents = self.shared.contents.borrow_mut();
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
        self.submit(vec![Item { entry, payload: None, new_blocks: 0 }]).await?;
        self.shared.space.forget(volume);
        Ok(())
    }

    /// The currently allocated bytes of a volume. For a clone, only the data written to the clone itself.
    #[must_use]
    pub fn volume_used_bytes(&self, volume: VolumeId) -> u64 {
        self.shared.contents.borrow().map.mapped_blocks(volume) * BLOCK_SIZE as u64
    }

    /// Bytes that only a volume's snapshots reference.
    #[must_use]
    pub fn volume_snapshot_bytes(&self, volume: VolumeId) -> u64 {
        self.shared.contents.borrow().map.held_blocks(volume) * BLOCK_SIZE as u64
    }

    /// Compacts an on-disk map into one run, after which all counts are exact. This reads and writes the whole map.
    ///
    /// # Errors
    /// If the pool is offline or has too little space.
    pub async fn merge_map(&self) -> Result<(), StoreError> {
        compaction::merge_all(&self.shared).await
    }

    /// The memory and disk usage of an on-disk map.
    #[must_use]
    pub fn map_usage(&self) -> Option<TreeUsage> {
        self.shared.contents.borrow().tree().map(|map| map.tree().usage())
    }

    /// Counts since the pool was opened.
    #[must_use]
    pub fn statistics(&self) -> &Statistics {
        &self.shared.statistics
    }

    /// The underlying array.
    #[must_use]
    pub fn array(&self) -> &Array {
        &self.shared.array
    }

    /// Whether the pool has stopped serving.
    #[must_use]
    pub fn is_offline(&self) -> bool {
        self.shared.array.is_offline() || self.shared.is_stopped()
    }

    /// Waits for the expansion in progress. No other begins while the guard exists.
    pub(super) fn lock_expansion(&self) -> MutexLockFuture<'_, ()> {
        self.expanding.lock()
    }

    pub(super) fn shared(&self) -> &Rc<Shared> {
        &self.shared
    }
}

impl BlockStore for Store {
    fn start_append(
        &self,
        volume: VolumeId,
        version: Version,
        writes: Vec<BlockWrite>,
    ) -> Result<impl Future<Output = Result<(), StoreError>> + 'static, StoreError> {
        self.start(volume, version, writes.into())
    }

    fn start_writes(
        &self,
        volume: VolumeId,
        version: Version,
        writes: Writes,
    ) -> Result<impl Future<Output = Result<(), StoreError>> + 'static, StoreError> {
        self.start(volume, version, writes)
    }

    async fn pace_copy(&self, volume: VolumeId, blocks: u64, target: CopyTarget) {
        pressure::pace_copy(&self.shared, volume, blocks, target).await;
    }

    async fn prepare_writes(&self, volume: VolumeId, writes: &Writes) -> Prepared {
        let blocks = match writes {
            Writes::Blocks(writes) => return self.prepare(volume, writes).await,
            Writes::Extent(extent) => std::iter::once(extent.blocks()),
        };
        self.learn_space(volume, blocks.clone()).await;
        self.wait_for_space(volume, blocks).await;
        Prepared::NOTHING
    }

    async fn prepare(&self, volume: VolumeId, writes: &[BlockWrite]) -> Prepared {
        let blocks = writes.iter().map(blocks_with_data);
        self.learn_space(volume, blocks.clone()).await;
        // A shared write is always alone in its append. Boxed, because that is rare.
        let prepared = match writes {
            [BlockWrite::Shared { blocks, .. }] if self.shared.sharing.found(blocks).is_none() => {
                Box::pin(self.find_again(blocks)).await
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
        let found = sharing::find(&self.shared, source, from, count).await?;
        Ok(found.map(|found| (found.blocks, Prepared::holding(found))))
    }

    async fn read(
        &self,
        volume: VolumeId,
        address: BlockAddress,
        count: u64,
    ) -> Result<Vec<Bytes>, StoreError> {
        read::read(&self.shared, volume, View::Stored(None), address, count).await
    }

    async fn read_cached(
        &self,
        volume: VolumeId,
        address: BlockAddress,
        count: u64,
    ) -> Result<Vec<Bytes>, StoreError> {
        read::read(&self.shared, volume, View::Cached, address, count).await
    }

    async fn plan_read(&self, volume: VolumeId, address: BlockAddress, count: u64) -> Option<ReadPlan> {
        planned_read::plan(&self.shared, volume, address, count).await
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
        if self.shared.log.is_idle() {
            return if self.is_offline() { Err(StoreError::Offline) } else { Ok(()) };
        }
        self.submit(Vec::new()).await
    }
}

/// Blocks of the log between two positions, headers and padding included.
fn blocks_between(segments: &SegmentTable, array: &Array, start: &LogPosition, end: &LogPosition) -> u64 {
    let row_in = |position: &LogPosition, segment: SegmentIndex| {
        let heads = position.heads.iter();
        let mut current = heads.filter_map(|head| Some((head.current?.segment, head.free_row())));
        current.find(|(current, _)| *current == segment).map(|(_, row)| row)
    };
    let written = |(index, segment): (SegmentIndex, &Segment)| {
        let (first, behind) =
            (row_in(start, index).unwrap_or(0), row_in(end, index).unwrap_or(array.geometry().rows));
        u64::from(behind.saturating_sub(first)) * array.parity().data_columns(segment.members) as u64
    };
    segments.iter().filter(|(_, segment)| segment.last_batch > start.last_number).map(written).sum()
}
