//! Simulated hosts. They write, read and unmap at random, and check every result against the oracle.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;

use super::oracle::{Extent, Oracle, VolumeState};
use super::plan::Theme;
use gemel_array::MemberSet;
use gemel_base::buffer::AlignedBuf;
use gemel_base::read_plan::{Fetched, ReadMode};
use gemel_base::runtime::RuntimeHandle;
use gemel_base::units::{BLOCK_SIZE, BlockAddress, Version, VolumeId};
use gemel_store::Store;
use gemel_store::map::lsm::Searcher;
use gemel_store_api::{BlockStore, BlockWrite, StoreError};
use gemel_testkit::planned;
use gemel_testkit::random::Random;

/// The state that the clients of a run share.
pub(super) struct SharedState {
    pub(super) theme: Theme,
    /// The size of each permanent volume, in blocks.
    pub(super) blocks: u64,
    /// The distance in the volume between consecutive blocks of the oracle.
    stride: u64,
    /// Whether overwrites may need space, because the old blocks were compressed.
    compresses: bool,
    /// Whether the pool may lose its MACs. Only a keyed checksum then tells pages with equal CRCs apart.
    upgrades: bool,
    overfills: bool,
    loses_all_disks: bool,
    has_idle_volume: bool,
    pub(super) oracle: RefCell<Oracle>,
    /// The first failure.
    pub(super) problem: RefCell<Option<String>>,
    /// Blocks of writes in flight.
    pub(super) pending_blocks: Cell<u64>,
    /// Whether the file system under the disks has been full during this incarnation.
    pub(super) starved: Cell<bool>,
    /// Disks that lack an acknowledged write, or that were missing when the pool was opened. They must never be used
    /// again.
    pub(super) expelled: Cell<MemberSet>,
    pub(super) refusals: Cell<u64>,
    pub(super) medium_errors: Cell<u64>,
    pub(super) drops: Cell<u64>,
    pub(super) snapshots: Cell<u64>,
    pub(super) snapshot_drops: Cell<u64>,
    pub(super) snapshot_reads: Cell<u64>,
    pub(super) late_writes: Cell<u64>,
    pub(super) clones: Cell<u64>,
    pub(super) detached_clones: Cell<u64>,
    pub(super) drops_refused: Cell<u64>,
    pub(super) rollbacks: Cell<u64>,
    pub(super) rollbacks_ended: Cell<u64>,
    pub(super) rewrites_refused: Cell<u64>,
    pub(super) shared_blocks: Cell<u64>,
}

impl SharedState {
    pub(super) fn new(plan: &crate::plan::Plan) -> Rc<Self> {
        let crate::plan::Plan { theme, blocks, stride, compresses, upgrades, .. } = *plan;
        let (oracle, problem, pending_blocks, starved, refusals, medium_errors, drops) = Default::default();
        let (snapshots, snapshot_drops, snapshot_reads, late_writes, clones, drops_refused) =
            Default::default();
        let (rollbacks, rollbacks_ended, rewrites_refused, shared_blocks) = Default::default();
        let expelled = Cell::new(MemberSet::EMPTY);
        let site = Self {
            theme,
            blocks,
            stride,
            compresses,
            upgrades,
            overfills: plan.overfills,
            loses_all_disks: plan.loses_all_disks,
            has_idle_volume: plan.has_idle_volume,
            oracle,
            problem,
            pending_blocks,
            starved,
            expelled,
            refusals,
            medium_errors,
            drops,
            snapshots,
            snapshot_drops,
            snapshot_reads,
            late_writes,
            clones,
            detached_clones: Cell::default(),
            drops_refused,
            rollbacks,
            rollbacks_ended,
            rewrites_refused,
            shared_blocks,
        };
        Rc::new(site)
    }

    /// The volume address of one of the oracle's blocks.
    pub(super) fn block_address(&self, address: u64) -> BlockAddress {
        BlockAddress(address * self.stride)
    }

    /// Whether the oracle's blocks are contiguous in the volume.
    pub(super) fn is_dense(&self) -> bool {
        self.stride == 1
    }

    /// Whether hosts may see this error in this run.
    pub(super) fn tolerates(&self, error: &StoreError) -> bool {
        match error {
            StoreError::Offline => {
                matches!(self.theme, Theme::TwoFaults | Theme::Healing) || self.loses_all_disks
            }
            StoreError::Medium { .. } => self.theme == Theme::TwoFaults,
            _ => false,
        }
    }
}

/// One host.
pub(super) struct Client {
    pub(super) site: Rc<SharedState>,
    pub(super) store: Store,
    pub(super) runtime: RuntimeHandle,
    pub(super) random: Random,
    pub(super) epoch: u32,
    pub(super) keeps_snapshots: bool,
    pub(super) rolls_back: bool,
    /// By volume, as an I/O thread keeps them.
    pub(super) searchers: RefCell<BTreeMap<VolumeId, Searcher>>,
}

/// Why a client stops early.
pub(super) enum End {
    /// The pool went offline, which this run allows.
    Offline,
    Problem(String),
}

impl Client {
    /// The data of a write. Most pages end in their own CRC-32, once the pool can tell them apart.
    pub(super) fn page(&self, volume: u32, address: u64, sequence: u64) -> Bytes {
        let mut data = AlignedBuf::zeroed(BLOCK_SIZE);
        Oracle::stamp(&mut data, volume, address, sequence);
        // Faults beyond parity may destroy a MAC.
        let has_macs = !self.site.upgrades && self.site.theme != Theme::TwoFaults;
        if (has_macs || self.store.array().block_key().is_set()) && !sequence.is_multiple_of(8) {
            super::keying::end_in_own_crc(&mut data);
        }
        data.freeze()
    }

    /// Runs a random number of operations on the permanent volumes.
    pub(super) async fn work(self) {
        let share = 20 + self.random.below(if self.site.overfills { 800 } else { 400 });
        for _ in 0..share {
            let extent = self.extent(self.busy_volume(), self.site.blocks);
            let done = match self.random.below(10) {
                _ if self.site.theme == Theme::WritesOnly => self.write(extent).await,
                0 => self.unmap(extent).await,
                1..=3 => self.read(extent).await,
                _ => self.write(extent).await,
            };
            if self.ends(done) {
                return;
            }
        }
    }

    /// A permanent volume that is not idle.
    fn busy_volume(&self) -> u32 {
        self.random.below(super::VOLUMES - u64::from(self.site.has_idle_volume && self.epoch > 1)) as u32
    }

    /// Creates, uses and drops temporary volumes (tenants).
    pub(super) async fn run_tenants(self) {
        if self.rolls_back {
            let done = self.resume_rollbacks().await;
            if self.ends(done) {
                return;
            }
        }
        for _ in 0..1 + self.random.below(4) {
            let done = self.run_one_tenant().await;
            if self.ends(done) {
                return;
            }
        }
    }

    async fn run_one_tenant(&self) -> Result<(), End> {
        let blocks = (self.site.blocks / 8).max(1);
        let volume = self.site.oracle.borrow().unused_volume();
        let is_clone =
            self.keeps_snapshots && self.random.coin() && self.create_clone(volume, blocks).await?;
        if !is_clone {
            self.site.oracle.borrow_mut().create(volume, blocks);
            let version = Version { epoch: self.epoch, sequence: 0 };
            let created = self.store.put_volume(VolumeId(volume), version, b"tenant").await;
            self.expect(created, "creation of a volume")?;
        }
        self.site.oracle.borrow_mut().set_state(volume, VolumeState::Exists);
        self.use_tenant(volume, blocks).await?;
        if is_clone && self.random.coin() {
            let (detached, used) = futures::join!(self.detach_clone(volume), self.use_tenant(volume, blocks));
            detached.and(used)?;
        }
        if self.random.chance(700_000) {
            self.site.oracle.borrow_mut().set_state(volume, VolumeState::Dropping);
            let dropped = self.store.drop_volume(VolumeId(volume)).await;
            self.expect(dropped, "drop of a volume")?;
            self.site.oracle.borrow_mut().set_state(volume, VolumeState::Dropped);
            self.site.drops.set(self.site.drops.get() + 1);
            let read = self.store.read(VolumeId(volume), BlockAddress(0), 1).await;
            if read != Err(StoreError::NoSuchVolume(VolumeId(volume))) && !self.store.is_offline() {
                return Err(End::Problem(format!("volume {volume} was dropped and still reads: {read:?}")));
            }
        }
        Ok(())
    }

    async fn use_tenant(&self, volume: u32, blocks: u64) -> Result<(), End> {
        for _ in 0..self.random.below(30) {
            let extent = self.extent(volume, blocks);
            match self.random.below(16) {
                0 if self.rolls_back && self.site.oracle.borrow().rollback(volume).is_some() => {}
                0 if self.keeps_snapshots => self.take_snapshot(volume).await?,
                1 if self.rolls_back => self.roll_back(volume, blocks).await?,
                6 | 7 => self.share(volume, blocks).await?,
                0..=3 => self.read(extent).await?,
                4 | 5 if self.keeps_snapshots => self.unmap(extent).await?,
                _ => self.write(extent).await?,
            }
        }
        Ok(())
    }

    /// Copies a range of the tenant by sharing its blocks, into a permanent volume or elsewhere into the tenant.
    async fn share(&self, tenant: u32, blocks: u64) -> Result<(), End> {
        let from = self.extent(tenant, blocks);
        let (volume, size) = match self.random.coin() {
            true => (tenant, blocks),
            false => (self.busy_volume(), self.site.blocks),
        };
        let extent = Extent { volume, address: self.random.below(size - from.count + 1), count: from.count };
        let distance = extent.address.abs_diff(from.address);
        if volume == tenant && distance < from.count {
            return Ok(());
        }
        let span = (from.count - 1) * self.site.stride + 1;
        let first = self.site.block_address(from.address);
        let (shared, _prepared) = match self.store.share(VolumeId(tenant), first, span).await {
            Ok(Some(found)) => found,
            Ok(None) => return Ok(()),
            Err(error) => return self.expect(Err(error), "lookup of the blocks to share"),
        };
        for _ in 0..self.random.below(4) {
            // Segments may be freed meanwhile, but not the pinned ones. The checkpoint may fail for lack of space.
            let _ = self.store.renew_checkpoint().await;
        }
        let write = BlockWrite::Shared { address: self.site.block_address(extent.address), blocks: shared };
        let _has_room = self.store.prepare(VolumeId(extent.volume), std::slice::from_ref(&write)).await;
        let takes_no_space = self.site.oracle.borrow_mut().is_mapped(extent) && !self.site.compresses;
        let sequence = self.site.oracle.borrow_mut().share(extent, tenant, from.address);
        let Some(sequence) = sequence else { return Ok(()) };
        let done = self.append(extent, sequence, vec![write]).await;
        if done == Err(StoreError::OutOfSpace) {
            self.site.oracle.borrow_mut().refuse(extent, sequence);
            let is_unknown = self.site.theme == Theme::TwoFaults;
            return match takes_no_space && !is_unknown {
                true => Err(End::Problem(format!("sharing was refused, though {extent:?} had space"))),
                false => Ok(()),
            };
        }
        self.site.shared_blocks.set(self.site.shared_blocks.get() + extent.count);
        self.expect(done, "sharing")
    }

    /// Whether the client must stop. Records a failure.
    pub(super) fn ends(&self, done: Result<(), End>) -> bool {
        if let Err(End::Problem(problem)) = &done {
            self.site.problem.borrow_mut().get_or_insert_with(|| problem.clone());
        }
        done.is_err()
    }

    pub(super) fn extent(&self, volume: u32, blocks: u64) -> Extent {
        let address = self.random.below(blocks);
        let max_count = if self.random.chance(50_000) { 64 } else { 6 };
        let count = (1 + self.random.below(max_count)).min(blocks - address);
        Extent { volume, address, count }
    }

    pub(super) async fn write(&self, extent: Extent) -> Result<(), End> {
        let address = |n| self.site.block_address(extent.address + n);
        let blank = |n| BlockWrite::Unreadable { address: address(n), checksum: None };
        let blanks: Vec<BlockWrite> = (0..extent.count).map(blank).collect();
        // A write that races with the deletion of a snapshot may count as the earlier of the two.
        let newest_snapshot = || self.site.oracle.borrow_mut().past(extent.volume).newest();
        let snapshot_before = newest_snapshot();
        let _prepared = self.store.prepare(VolumeId(extent.volume), &blanks).await;
        let has_raced = newest_snapshot() < snapshot_before;
        let takes_no_space =
            !has_raced && self.site.oracle.borrow_mut().is_mapped(extent) && !self.site.compresses;
        let sequence = self.site.oracle.borrow_mut().submit(extent, false);
        let block = |n: u64| {
            let data = self.page(extent.volume, extent.address + n, sequence);
            let address = self.site.block_address(extent.address + n);
            BlockWrite::block(address, data)
        };
        let writes = (0..extent.count).map(block).collect();
        let pending = self.site.pending_blocks.get();
        let done = self.append(extent, sequence, writes).await;
        if done != Err(StoreError::OutOfSpace) {
            return self.expect(done, "write");
        }
        self.site.oracle.borrow_mut().refuse(extent, sequence);
        self.site.refusals.set(self.site.refusals.get() + 1);
        let usage = self.store.usage();
        let used = usage.used_bytes / BLOCK_SIZE as u64 + pending + extent.count;
        let is_full = used > usage.capacity_bytes / BLOCK_SIZE as u64;
        let excuse = is_full || self.site.starved.get();
        // If a block's part of the map is unreadable, the store cannot know whether the block is mapped.
        let is_unknown = self.site.theme == Theme::TwoFaults;
        if takes_no_space && !is_unknown || !excuse {
            let problem = format!(
                "write of {extent:?} was refused: mapped already {takes_no_space}, {pending} pending, {usage:?}"
            );
            return Err(End::Problem(problem));
        }
        Ok(())
    }

    pub(super) async fn unmap(&self, extent: Extent) -> Result<(), End> {
        let sequence = self.site.oracle.borrow_mut().submit(extent, true);
        let count = (extent.count - 1) * self.site.stride + 1;
        let hole = BlockWrite::Hole { address: self.site.block_address(extent.address), count };
        let done = self.append(extent, sequence, vec![hole]).await;
        self.expect(done, "unmap")
    }

    pub(super) async fn append(
        &self,
        extent: Extent,
        sequence: u64,
        writes: Vec<BlockWrite>,
    ) -> Result<(), StoreError> {
        let version = Version { epoch: self.epoch, sequence };
        let array = self.store.array();
        let left = array.all_slots().difference(array.live());
        let pending = &self.site.pending_blocks;
        pending.set(pending.get() + extent.count);
        let done = async {
            self.store.start_append(VolumeId(extent.volume), version, joined(writes, sequence))?.await
        }
        .await;
        pending.set(pending.get() - extent.count);
        if done.is_ok() {
            // Disks that had left the pool before the write was submitted lack it.
            self.site.expelled.set(left.iter().fold(self.site.expelled.get(), MemberSet::with));
            self.site.oracle.borrow_mut().acknowledge(extent, sequence);
        }
        done
    }

    pub(super) async fn read(&self, extent: Extent) -> Result<(), End> {
        if self.site.stride == 1 {
            return self.read_consecutive(extent).await;
        }
        for address in extent.address..extent.address + extent.count {
            self.read_consecutive(Extent { address, count: 1, ..extent }).await?;
        }
        Ok(())
    }

    /// Searches the map's tables before a read, with a list of them that is mostly out of date.
    fn search_ahead(&self, volume: VolumeId, address: BlockAddress, count: u64) {
        let mut searchers = self.searchers.borrow_mut();
        if (address.0.is_multiple_of(7) || !searchers.contains_key(&volume))
            && let Ok(searcher) = self.store.searcher(volume)
        {
            searchers.insert(volume, searcher);
        }
        if let Some(searcher) = searchers.get(&volume) {
            searcher.search(&(address.0..address.0 + count));
        }
    }

    /// Reads by a plan where the address is even. Some transfers start so late that the cleaner has moved their blocks.
    async fn read_as_host(
        &self,
        volume: VolumeId,
        address: BlockAddress,
        count: u64,
    ) -> Result<Vec<Bytes>, StoreError> {
        if !address.0.is_multiple_of(3) {
            self.search_ahead(volume, address, count);
        }
        if address.0.is_multiple_of(2) {
            let mut plan = match self.store.fetch(volume, address, count, ReadMode::Planned).await? {
                Fetched::Data(data) => return Ok(data),
                Fetched::Plan(plan) => plan,
            };
            let delay = Duration::from_micros(if address.0.is_multiple_of(64) { 20_000 } else { 20 });
            let outcome = planned::transfer(std::mem::take(&mut plan.transfer), &*self.runtime, delay).await;
            plan.finish(&outcome);
            drop(plan);
            if let Ok(read) = outcome {
                return Ok(read.pieces.into_vec());
            }
        }
        self.store.fetch(volume, address, count, ReadMode::Cached).await.map(Fetched::into_data)
    }

    async fn read_consecutive(&self, extent: Extent) -> Result<(), End> {
        let floor = |n| self.site.oracle.borrow().floor(extent.volume, extent.address + n);
        let floors: Vec<u64> = (0..extent.count).map(floor).collect();
        let (volume, address) = (VolumeId(extent.volume), self.site.block_address(extent.address));
        let pieces = match self.read_as_host(volume, address, extent.count).await {
            Ok(pieces) => pieces,
            Err(error) => {
                if matches!(error, StoreError::Medium { .. }) && self.site.tolerates(&error) {
                    self.site.medium_errors.set(self.site.medium_errors.get() + 1);
                    return Ok(());
                }
                return self.expect(Err(error), "read");
            }
        };
        for ((n, block), floor) in (0..).zip(blocks_of(&pieces, extent.count)).zip(floors) {
            let checked =
                self.site.oracle.borrow_mut().check(extent.volume, extent.address + n, floor, block);
            checked.map_err(End::Problem)?;
        }
        Ok(())
    }

    pub(super) fn expect(&self, done: Result<(), StoreError>, what: &str) -> Result<(), End> {
        match done {
            Ok(()) => Ok(()),
            Err(error) if self.site.tolerates(&error) => Err(End::Offline),
            Err(error) => Err(End::Problem(format!("{what}: {error}"))),
        }
    }
}

/// The `count` blocks that a read has returned.
pub(super) fn blocks_of(pieces: &[Bytes], count: u64) -> impl Iterator<Item = &[u8]> {
    assert_eq!(pieces.iter().map(Bytes::len).sum::<usize>(), count as usize * BLOCK_SIZE);
    pieces.iter().flat_map(|piece| piece.chunks(BLOCK_SIZE))
}

/// Most writes of consecutive blocks as longer extents, from pieces of three or twenty blocks.
fn joined(writes: Vec<BlockWrite>, sequence: u64) -> Vec<BlockWrite> {
    let first = writes.first().map_or(0, |write| write.blocks().start);
    let data_at = |(write, expected): (&BlockWrite, u64)| match write {
        BlockWrite::Data(block) if block.address().0 == expected => Some(block.data().clone()),
        _ => None,
    };
    match writes.iter().zip(first..).map(data_at).collect::<Option<Vec<_>>>() {
        Some(blocks) if !sequence.is_multiple_of(4) => {
            let pieces = blocks.chunks(if sequence.is_multiple_of(2) { 20 } else { 3 });
            let pieces = pieces.map(|blocks| AlignedBuf::copy_of(&blocks.concat()).freeze());
            gemel_store_api::Extent::covering(BlockAddress(first), &Vec::from_iter(pieces))
                .map(BlockWrite::Data)
                .collect()
        }
        _ => writes,
    }
}
