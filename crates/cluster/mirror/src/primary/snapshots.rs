//! The snapshots of a mirrored volume, which are the local store's snapshots that have settled, and what depends on
//! them: letting a replica join, and repairing a block in all views.

use bytes::Bytes;

use super::healing::damaged;
use super::resync_target::ResyncTarget;
use super::stream::{PrimaryVolume, ReplicaLink, Stream};
use super::{Mirror, Requirement};
use crate::message::{StreamId, ToReplica};
use crate::views::views_of;
use gemel_base::units::{BlockAddress, Version, VolumeId};
use gemel_store_api::{
    BlockRun, BlockStore, BlockWrite, Changes, LocalStore, Restore, SnapshotEntry, SnapshotStore, StoreError,
};

impl<S: SnapshotStore + Restore + 'static> SnapshotStore for Mirror<S> {
    /// A snapshot that is being deleted may already be missing. A caller that needs certainty must wait for that
    /// append.
    fn snapshots(&self, volume: VolumeId) -> Result<Vec<SnapshotEntry>, StoreError> {
        self.shared.check_open()?;
        let mut entries = self.shared.local.snapshots(volume)?;
        let retired = self.shared.chain.borrow().retired();
        entries.retain(|entry| entry.version <= retired);
        Ok(entries)
    }

    async fn read_at(
        &self,
        volume: VolumeId,
        at: Version,
        address: BlockAddress,
        count: u64,
    ) -> Result<Vec<Bytes>, StoreError> {
        self.shared.check_open()?;
        let local = &self.shared.local;
        let mut read = local.read_at(volume, at, address, count).await;
        if let Some(first) = read.as_ref().err().and_then(|error| damaged(error, volume)) {
            // Fetch the unreadable block from the replica. Later blocks may be unreadable too.
            for block in (first.0..address.0 + count).map(BlockAddress) {
                let alone = local.read_at(volume, at, block, 1).await;
                if alone.is_err_and(|error| damaged(&error, volume).is_some()) {
                    self.shared.fetch_at(at, block).await?;
                }
            }
            read = local.read_at(volume, at, address, count).await;
        }
        let data = read?;
        self.shared.until_settled_through(at).await?;
        Ok(data)
    }

    async fn allocation_at(
        &self,
        volume: VolumeId,
        at: Version,
        address: BlockAddress,
        count: u64,
        limit: usize,
    ) -> Result<Vec<BlockRun>, StoreError> {
        self.shared.check_open()?;
        let runs = self.shared.local.allocation_at(volume, at, address, count, limit).await?;
        self.shared.until_settled_through(at).await?;
        Ok(runs)
    }

    fn check_changes(
        &self,
        volume: VolumeId,
        since: Version,
        blocks: std::ops::Range<u64>,
    ) -> Result<(), StoreError> {
        self.shared.local.check_changes(volume, since, blocks)
    }

    async fn changed_between(
        &self,
        volume: VolumeId,
        since: Version,
        at: Version,
        from: BlockAddress,
        limit: usize,
    ) -> Result<Changes, StoreError> {
        self.shared.check_open()?;
        let changes = self.shared.local.changed_between(volume, since, at, from, limit).await?;
        self.shared.local.check_changes(
            volume,
            since,
            from.0..changes.next.map_or(u64::MAX, |next| next.0),
        )?;
        match at {
            Version::GREATEST => self.shared.until_settled(BlockAddress(0), u64::MAX).await?,
            at => self.shared.until_settled_through(at).await?,
        }
        Ok(changes)
    }
}

impl<S: LocalStore + 'static> Mirror<S> {
    /// Repairs the unreadable versions of a block from the replica, both current and in snapshots. Returns whether all
    /// of them are readable afterwards.
    pub async fn heal(&self, address: BlockAddress) -> bool {
        let (local, volume) = (&*self.shared.local, self.shared.volume);
        let mut is_whole = true;
        // Snapshots first: a block restored in place does not need another append. The data read is not used.
        for at in views_of(local, volume, address).await.0 {
            is_whole &= self.read_at(volume, at, address, 1).await.is_ok();
        }
        self.read(volume, address, 1).await.is_ok()
            && local.read(volume, address, 1).await.is_ok()
            && is_whole
    }
}

impl<S: SnapshotStore + 'static> Mirror<S> {
    /// Lets a replica that is [`crate::MirrorEvent::Behind`] join. It receives the appends in flight, all new appends, and the
    /// copies sent through the returned handle.
    ///
    /// Returns `None` if there is no such replica, or if appends require it: it must be outside the in-sync set,
    /// because it is inconsistent until the resync is complete. Also returns `None` while appends are in flight that
    /// share blocks which the replica may lack. No more of those will be started.
    pub fn join(&self) -> Option<ResyncTarget<S>> {
        let shared = &self.shared;
        if shared.requirement.get() != Requirement::Local || shared.chain.borrow().has_shared() {
            return None;
        }
        let behind = match &*shared.stream.borrow() {
            Stream::Behind { link, id, durable, coverage } => {
                Some((link.clone(), *id, *durable, coverage.clone()))
            }
            _ => None,
        };
        let (link, stream, durable, coverage) = behind?;
        let snapshots = shared.snapshots_for_join(durable).ok()?;
        link.send(ToReplica::Join { volume: shared.volume, stream });
        // Before any write, which could overwrite blocks on the replica that these snapshots need.
        shared.send_snapshots(&*link, stream, snapshots);
        let steps = coverage.steps(durable);
        let mirrored_after = shared.chain.borrow().retired();
        shared.start_streaming(link, stream, durable, false);
        Some(ResyncTarget::begin(shared, stream, steps, mirrored_after))
    }
}

impl<S: SnapshotStore + 'static> PrimaryVolume<S> {
    /// The snapshots that a replica joining at `durable` must have before the chain resumes: the settled ones, and
    /// those in flight that it has already received because they precede the resume point.
    fn snapshots_for_join(&self, durable: Version) -> Result<Vec<SnapshotEntry>, StoreError> {
        let chain = self.chain.borrow();
        let retired = chain.retired();
        let mut entries = self.local.snapshots(self.volume)?;
        entries.retain(|entry| entry.version <= retired);
        for (version, statement) in chain.statements().filter(|(version, _)| *version <= durable) {
            match statement {
                BlockWrite::Snapshot { record } => {
                    entries.push(SnapshotEntry { version, record: record.clone() });
                }
                BlockWrite::SnapshotDropped { snapshot } => {
                    entries.retain(|entry| entry.version != *snapshot);
                }
                BlockWrite::Data(_)
                | BlockWrite::Hole { .. }
                | BlockWrite::Shared { .. }
                | BlockWrite::Unreadable { .. } => {}
            }
        }
        Ok(entries)
    }

    /// Sends the snapshot list to a joining replica.
    fn send_snapshots(&self, link: &dyn ReplicaLink, stream: StreamId, entries: Vec<SnapshotEntry>) {
        let (volume, mut after, mut list, mut bytes) = (self.volume, None, Vec::new(), 0);
        for entry in entries {
            if bytes >= MAX_LIST_BYTES {
                let through = list.last().map(|last: &SnapshotEntry| last.version);
                let list = std::mem::take(&mut list);
                link.send(ToReplica::Snapshots { volume, stream, after, through, list });
                (after, bytes) = (through, 0);
            }
            bytes += entry.record.len() + PER_SNAPSHOT_BYTES;
            list.push(entry);
        }
        link.send(ToReplica::Snapshots { volume, stream, after, through: None, list });
    }
}

/// Size at which the list continues in another message.
const MAX_LIST_BYTES: usize = 128 << 10;
const PER_SNAPSHOT_BYTES: usize = 14;
