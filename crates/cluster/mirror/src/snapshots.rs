//! The snapshots of a mirrored volume, which are the local store's snapshots that have settled, and the list that is
//! sent to a joining replica.

use bytes::Bytes;

use super::healing::damaged;
use super::message::{StreamId, ToReplica};
use super::primary::{Mirror, ReplicaLink, Shared};
use gemel_base::checksum::Crc32;
use gemel_base::units::{BlockAddress, Version, VolumeId};
use gemel_store_api::{BlockRun, BlockWrite, Changes, Restore, SnapshotEntry, SnapshotStore, StoreError};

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
                    self.fetch_at(at, block).await?;
                }
            }
            read = local.read_at(volume, at, address, count).await;
        }
        let data = read?;
        self.shared.until_settled_through(at).await?;
        Ok(data)
    }

    async fn checksums(
        &self,
        volume: VolumeId,
        at: Option<Version>,
        address: BlockAddress,
        count: u64,
    ) -> Result<Vec<(BlockAddress, Crc32)>, StoreError> {
        self.shared.check_open()?;
        self.shared.local.checksums(volume, at, address, count).await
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

impl<S: SnapshotStore + 'static> Shared<S> {
    /// The snapshots that a replica joining at `durable` must have before the chain resumes: the settled ones, and
    /// those in flight that it has already received because they precede the resume point.
    pub(super) fn snapshots_for_join(&self, durable: Version) -> Result<Vec<SnapshotEntry>, StoreError> {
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
    pub(super) fn send_snapshots(
        &self,
        link: &dyn ReplicaLink,
        stream: StreamId,
        entries: Vec<SnapshotEntry>,
    ) {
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
