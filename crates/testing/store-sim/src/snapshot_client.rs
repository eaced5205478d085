//! The snapshot workload: takes, reads, backfills (late writes), clones and drops snapshots, and detaches clones.

use bytes::Bytes;

use super::client::{Client, End, blocks_of};
use super::oracle::{Extent, Link};
use super::snapshot_oracle::{self, SnapshotState};

use gemel_base::units::{Version, VolumeId};
use gemel_store_api::{BlockStore, BlockWrite, LocalStore, SnapshotStore, StoreError};

impl Client {
    /// Runs a random number of snapshot operations on the permanent volumes.
    pub(super) async fn run_snapshots(self) {
        for _ in 0..10 + self.random.below(60) {
            let volume = self.random.below(super::VOLUMES) as u32;
            let existing = self.site.oracle.borrow().past(volume).existing();
            let pick = || existing[self.random.index(existing.len())];
            let is_many = self.site.oracle.borrow().past(volume).count() >= MAX_SNAPSHOTS;
            let done = match self.random.below(10) {
                _ if existing.is_empty() && is_many => return,
                0..=2 if !is_many => self.take_snapshot(volume).await,
                _ if existing.is_empty() => self.take_snapshot(volume).await,
                0..=4 => self.drop_snapshot(volume, pick()).await,
                5..=7 => self.read_snapshot(volume, pick(), self.site.blocks).await,
                _ => self.write_late(volume, pick()).await,
            };
            if self.ends(done) {
                return;
            }
        }
    }

    pub(super) async fn take_snapshot(&self, volume: u32) -> Result<(), End> {
        let snapshot = self.site.oracle.borrow_mut().take(volume, self.epoch);
        let record = Bytes::from(snapshot_oracle::record(snapshot));
        let taken = self.store.append(VolumeId(volume), snapshot, vec![BlockWrite::Snapshot { record }]);
        self.expect(taken.await, "taking a snapshot")?;
        self.site.oracle.borrow_mut().past_mut(volume).set_state(snapshot, SnapshotState::Exists);
        self.site.snapshots.set(self.site.snapshots.get() + 1);
        Ok(())
    }

    async fn drop_snapshot(&self, volume: u32, snapshot: Version) -> Result<(), End> {
        let clones = self.site.oracle.borrow().clones_from(volume, snapshot);
        let mut own =
            clones.iter().filter(|(at, _)| *at == snapshot).map(|(_, is_certain)| *is_certain).peekable();
        if own.peek().is_some() {
            let is_certain = own.any(|is_certain| is_certain);
            return if is_certain { self.fail_to_drop(volume, snapshot).await } else { Ok(()) };
        }
        let version = {
            let mut oracle = self.site.oracle.borrow_mut();
            oracle.past_mut(volume).set_state(snapshot, SnapshotState::Dropping);
            Version { epoch: self.epoch, sequence: oracle.next_sequence() }
        };
        let dropped = vec![BlockWrite::SnapshotDropped { snapshot }];
        self.expect(self.store.append(VolumeId(volume), version, dropped).await, "drop of a snapshot")?;
        self.site.oracle.borrow_mut().past_mut(volume).forget(snapshot);
        self.site.snapshot_drops.set(self.site.snapshot_drops.get() + 1);
        let (volume, address) = (VolumeId(volume), self.site.block_address(0));
        let read = self.store.read_at(volume, snapshot, address, 1).await;
        if read != Err(StoreError::NoSuchSnapshot { volume, snapshot }) && !self.store.is_offline() {
            return Err(End::Problem(format!("{snapshot:?} was dropped and still reads: {read:?}")));
        }
        Ok(())
    }

    /// A snapshot that has a clone can't be dropped.
    async fn fail_to_drop(&self, volume: u32, snapshot: Version) -> Result<(), End> {
        let sequence = self.site.oracle.borrow_mut().next_sequence();
        let version = Version { epoch: self.epoch, sequence };
        let dropped = vec![BlockWrite::SnapshotDropped { snapshot }];
        let done = self.store.append(VolumeId(volume), version, dropped).await;
        match (done, self.store.drop_volume(VolumeId(volume)).await) {
            (Err(StoreError::HasClones { .. }), Err(StoreError::HasClones { .. })) => {
                self.site.drops_refused.set(self.site.drops_refused.get() + 1);
                Ok(())
            }
            _ if self.store.is_offline() => Err(End::Offline),
            other => Err(End::Problem(format!(
                "{snapshot:?} of volume {volume} has a clone, but a drop returned {other:?}"
            ))),
        }
    }

    /// Clones a snapshot of a permanent volume. Returns false if there is no suitable snapshot.
    pub(super) async fn create_clone(&self, clone: u32, blocks: u64) -> Result<bool, End> {
        let volume = self.random.below(super::VOLUMES) as u32;
        let existing = self.site.oracle.borrow().past(volume).existing();
        if existing.is_empty() {
            return Ok(false);
        }
        let snapshot = existing[self.random.index(existing.len())];
        if !self.site.oracle.borrow_mut().create_clone(clone, blocks, (volume, snapshot)) {
            return Ok(false);
        }
        let version = Version { epoch: self.epoch, sequence: 0 };
        let created = self.store.clone_volume(VolumeId(clone), version, b"clone", VolumeId(volume), snapshot);
        self.expect(created.await, "creation of a clone")?;
        self.site.clones.set(self.site.clones.get() + 1);
        Ok(true)
    }

    /// Makes a clone independent. Its origin snapshot may then be dropped.
    pub(super) async fn detach_clone(&self, clone: u32) -> Result<(), End> {
        self.site.oracle.borrow_mut().set_link(clone, Link::Detaching);
        // The copies take space while they are being written. The clone inherits all of its origin, although its
        // client uses only a part.
        let (pending, blocks) = (&self.site.pending_blocks, self.site.blocks);
        pending.set(pending.get() + blocks);
        let unlinked = self.store.unlink_clone(VolumeId(clone)).await;
        pending.set(pending.get() - blocks);
        match unlinked {
            Err(StoreError::OutOfSpace) => return Ok(()),
            done => self.expect(done, "detaching a clone")?,
        }
        self.site.oracle.borrow_mut().set_link(clone, Link::Detached);
        self.site.detached_clones.set(self.site.detached_clones.get() + 1);
        Ok(())
    }

    async fn read_snapshot(&self, volume: u32, snapshot: Version, blocks: u64) -> Result<(), End> {
        let extent = self.extent(volume, blocks);
        let seen = self.site.read_snapshot(&self.store, snapshot, extent).await;
        self.site.snapshot_reads.set(self.site.snapshot_reads.get() + 1);
        match seen {
            Ok(_) => Ok(()),
            Err(Ok(StoreError::NoSuchSnapshot { .. }))
                if !self.site.oracle.borrow().past(volume).exists(snapshot) =>
            {
                Ok(())
            }
            Err(Ok(error @ StoreError::Medium { .. })) if self.site.tolerates(&error) => Ok(()),
            Err(Ok(error)) => self.expect(Err(error), "read of a snapshot"),
            Err(Err(problem)) => Err(End::Problem(problem)),
        }
    }

    /// Backfills an older version of a block that is known to hold newer data, as a resync does on a replica.
    async fn write_late(&self, volume: u32, snapshot: Version) -> Result<(), End> {
        let address = self.random.below(self.site.blocks);
        let may_be = self.site.oracle.borrow().may_write_late(volume, address, snapshot);
        if !may_be {
            return Ok(());
        }
        let is_hole = self.random.chance(200_000);
        let stamp = if is_hole { 0 } else { self.site.oracle.borrow_mut().next_sequence() };
        self.site.oracle.borrow_mut().past_mut(volume).begin_late(snapshot, address, stamp);
        let block = self.site.block_address(address);
        let write = if is_hole {
            BlockWrite::Hole { address: block, count: 1 }
        } else {
            let data = self.page(volume, address, stamp);
            BlockWrite::block(block, data)
        };
        let pending = &self.site.pending_blocks;
        pending.set(pending.get() + 1);
        let done = match self.store.start_append_at(VolumeId(volume), snapshot, vec![write]) {
            Ok(done) => done.await,
            Err(error) => Err(error),
        };
        pending.set(pending.get() - 1);
        let is_refused = done == Err(StoreError::OutOfSpace);
        if done.is_ok() || is_refused {
            self.site.oracle.borrow_mut().past_mut(volume).end_late(address, stamp, done.is_ok());
        }
        if is_refused {
            return Ok(());
        }
        self.site.late_writes.set(self.site.late_writes.get() + 1);
        self.expect(done, "late write")
    }
}

impl super::client::SharedState {
    /// Reads blocks of a snapshot and checks them against the oracle. Returns their stamps. The error is either the
    /// store's (`Ok`) or an oracle violation (`Err`).
    pub(super) async fn read_snapshot(
        &self,
        store: &gemel_store::Store,
        snapshot: Version,
        extent: Extent,
    ) -> Result<Vec<u64>, Result<StoreError, String>> {
        let volume = VolumeId(extent.volume);
        let mut stamps = Vec::new();
        let step = if self.is_dense() { extent.count } else { 1 };
        for first in (extent.address..extent.address + extent.count).step_by(step as usize) {
            let age = |address| self.oracle.borrow().past(extent.volume).age(snapshot, address);
            let ages: Vec<usize> = (first..first + step).map(age).collect();
            let read = store.read_at(volume, snapshot, self.block_address(first), step).await;
            let pieces = read.map_err(Ok)?;
            for ((address, block), age) in (first..).zip(blocks_of(&pieces, step)).zip(ages) {
                let oracle = self.oracle.borrow();
                let stamp = oracle.seen(extent.volume, address, block).map_err(Err)?;
                oracle.past(extent.volume).check(snapshot, address, age, stamp).map_err(Err)?;
                stamps.push(stamp);
            }
        }
        Ok(stamps)
    }
}

/// The maximum number of snapshots per volume.
const MAX_SNAPSHOTS: usize = 5;
