//! Storage for the map's SSTables: each has its own segments, and is striped like all other data.
//!
//! A table fills its segments from the first row, block by block down each column. All stripes but the last have the
//! same height. Its blocks carry their own checksums, so only its location is stored elsewhere: the checkpoint lists
//! its segments. A table becomes persistent with the first checkpoint that lists it; a restart before that finds its
//! segments free. They are freed once a durable checkpoint no longer lists it.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::{Rc, Weak};

use bytes::Bytes;
use futures::future::Either;

use gemel_array::geometry::StripeLayout;
use gemel_array::mutant::{self, Mutant};
use gemel_array::{Array, Geometry, Location, MemberSet, Parity, SegmentIndex};
use gemel_base::codec::{CutShort, Reader, Writer};
use gemel_base::runtime::{Runtime, compute};
use gemel_base::units::{BLOCK_SIZE, BlockAddress, VolumeId};
use gemel_format::batch::{SegmentUse, put_segment_use, read_segment_use};
use gemel_format::stripe::zero_block;
use gemel_map::lsm::{MemoryTables, TableId, TableStorage, is_intact, scramble_checksum};
use gemel_store_api::StoreError;

use crate::base::env::Env;
use crate::base::statistics::add;
use gemel_segments::{SegmentState, SegmentTable};

/// The SSTables of a pool. Cheap to clone; all clones share the same state.
/// The default has no disks.
#[derive(Clone, Default)]
pub(crate) struct PoolTables(Rc<Inner>);

/// What tables need from the open pool.
pub(crate) trait TableOwner {
    fn env(&self) -> &Env;
    /// Takes a segment for a table, and chooses its disks.
    fn allocate(&self, table: TableId) -> Option<(SegmentUse, MemberSet)>;
    /// Frees a segment of a table that was not completed.
    fn abandon(&self, segment: SegmentIndex);
    /// Handles a block that parity could not repair.
    fn note_unreadable(&self, table: TableId, block: u32);
}

#[derive(Default)]
struct Inner {
    array: Option<Array>,
    /// The tables that were made without writable disks, or during replay.
    in_memory: MemoryTables,
    /// The pool that segments are allocated from, once it is open.
    owner: RefCell<Option<Weak<dyn TableOwner>>>,
    whole: RefCell<BTreeMap<TableId, Layout>>,
    begun: RefCell<BTreeMap<TableId, PartialTable>>,
    /// Tables that the map no longer needs, but that the newest durable checkpoint may list.
    retired: RefCell<Vec<TableId>>,
}

/// The location of a table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Layout {
    blocks: u32,
    parts: Vec<TableSegment>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct TableSegment {
    at: SegmentUse,
    members: MemberSet,
    parity: Parity,
}

/// A table that is being written: its layout so far, and the blocks that have no location yet.
#[derive(Default)]
struct PartialTable {
    layout: Layout,
    pending: Vec<Bytes>,
}

/// The layout of a row, and the disks with padding in it. A reconstruction does not read those: if one missed the write, its
/// old block could change the result without changing the checksum.
type TableRow = (StripeLayout, MemberSet);

pub(crate) struct TableStripe {
    pub(crate) first_row: u32,
    pub(crate) height: u32,
    pub(crate) layout: StripeLayout,
    /// The table's block number of its first block, and its block count. The last stripe is padded with zeros.
    pub(crate) first_block: u32,
    pub(crate) blocks: u32,
}

impl TableStripe {
    /// The table's block number at a column and row of the stripe; `None` for padding.
    pub(crate) fn block_at(&self, column: u32, row: u32) -> Option<u32> {
        let block = column * self.height + row;
        (block < self.blocks).then_some(self.first_block + block)
    }
}

impl TableSegment {
    fn columns(&self) -> u32 {
        self.parity.data_columns(self.members) as u32
    }

    /// The height of each stripe except the last.
    fn stripe_rows(&self, geometry: &Geometry) -> u32 {
        (STRIPE_BLOCKS / self.columns()).clamp(1, geometry.rows)
    }

    fn capacity(&self, geometry: &Geometry) -> u32 {
        self.columns() * geometry.rows
    }

    /// Stripe `number` of a part that holds `blocks` blocks, starting with block `first` of the table.
    fn stripe(&self, number: u32, (first, blocks): (u32, u32), geometry: &Geometry) -> TableStripe {
        let (columns, rows) = (self.columns(), self.stripe_rows(geometry));
        let first_row = number * rows;
        let before = first_row * columns;
        let here = (columns * rows.min(geometry.rows - first_row)).min(blocks - before);
        let layout = self.parity.stripe(self.at.segment, self.members, number.into());
        TableStripe {
            first_row,
            height: here.div_ceil(columns),
            layout,
            first_block: first + before,
            blocks: here,
        }
    }

    fn stripe_blocks(&self, geometry: &Geometry) -> u32 {
        self.columns() * self.stripe_rows(geometry)
    }
}

impl Layout {
    /// The parts, each with the number of its first block and its block count.
    fn shares(&self, geometry: &Geometry) -> impl Iterator<Item = (TableSegment, u32, u32)> {
        let mut first = 0;
        self.parts.iter().map(move |part| {
            let blocks = part.capacity(geometry).min(self.blocks - first);
            first += blocks;
            (*part, first - blocks, blocks)
        })
    }

    /// The location of a block, and its row.
    fn location_of(&self, block: u32, geometry: &Geometry) -> Option<(Location, TableRow)> {
        let mut shares = self.shares(geometry);
        let (part, first, blocks) =
            shares.find(|(_, first, blocks)| (*first..first + blocks).contains(&block))?;
        let number = (block - first) / part.stripe_blocks(geometry);
        let stripe = part.stripe(number, (first, blocks), geometry);
        let offset = block - stripe.first_block;
        let slot = stripe.layout.data_slot((offset / stripe.height) as usize);
        let row = offset % stripe.height;
        let padding = (0..part.columns()).filter(|column| stripe.block_at(*column, row).is_none());
        let padding = padding
            .map(|column| stripe.layout.data_slot(column as usize))
            .fold(MemberSet::EMPTY, MemberSet::with);
        Some((Location::of_row(part.at.segment, slot, stripe.first_row + row), (stripe.layout, padding)))
    }
}

impl PoolTables {
    /// An empty set of tables.
    pub(crate) fn new(array: Array) -> Self {
        Self(Rc::new(Inner { array: Some(array), ..Inner::default() }))
    }

    fn array(&self) -> &Array {
        self.0.array.as_ref().expect("only a pool with disks has tables in segments")
    }

    fn is_writable(&self) -> bool {
        self.0.array.as_ref().is_some_and(|array| !array.is_read_only()) && self.0.owner.borrow().is_some()
    }

    /// Attaches the open pool, after which tables can be written.
    pub(crate) fn attach(&self, owner: &Rc<impl TableOwner + 'static>) {
        self.0.owner.replace(Some(Rc::downgrade(owner) as _));
    }

    fn owner(&self) -> Option<Rc<dyn TableOwner>> {
        self.0.owner.borrow().as_ref()?.upgrade()
    }

    /// Appends the checkpoint records for `tables`, which are those that the map's manifest lists.
    pub(crate) fn save(&self, tables: &[TableId], bytes: &mut Vec<u8>) {
        let whole = self.0.whole.borrow();
        for (table, layout) in tables.iter().filter_map(|table| Some((table, whole.get(table)?))) {
            bytes.put_u8(TAG_TABLE_LOCATION);
            bytes.put_u8(FORMAT);
            bytes.put_u64(table.0);
            bytes.put_u32(layout.blocks);
            bytes.put_u32(layout.parts.len() as u32);
            for part in &layout.parts {
                put_segment_use(bytes, Some(part.at));
                bytes.put_u32(part.members.0);
            }
        }
    }

    /// Loads a checkpoint record after its tag, and marks the table's segments. Returns whether the record is valid.
    pub(crate) fn load(
        &self,
        reader: &mut Reader<'_>,
        segments: &mut SegmentTable,
        geometry: &Geometry,
    ) -> Result<bool, CutShort> {
        if reader.u8()? != FORMAT {
            return Ok(false);
        }
        let (table, blocks, count) = (TableId(reader.u64()?), reader.u32()?, reader.u32()?);
        let mut parts = Vec::new();
        for _ in 0..count {
            let (at, members) = (read_segment_use(reader)?, MemberSet(reader.u32()?));
            let members = members.intersection(geometry.all_slots());
            let Some(at) = at.filter(|at| at.is_within(geometry) && members != MemberSet::EMPTY) else {
                return Ok(false);
            };
            parts.push(TableSegment {
                at,
                members,
                parity: self.0.array.as_ref().map(Array::parity).unwrap_or_default(),
            });
        }
        let capacity: u64 = parts.iter().map(|part| u64::from(part.capacity(geometry))).sum();
        let is_used = |part: &TableSegment| segments.get(part.at.segment).state != SegmentState::Free;
        if u64::from(blocks) > capacity || parts.iter().any(is_used) {
            return Ok(false);
        }
        for part in &parts {
            segments.observe(part.at, part.members, 0);
            segments.mark_table(part.at.segment);
        }
        self.0.whole.borrow_mut().insert(table, Layout { blocks, parts });
        Ok(true)
    }

    /// Records tables that the map no longer needs. Returns the total number of retired tables, none of which a
    /// checkpoint that starts now lists.
    pub(crate) fn retire(&self, tables: Vec<TableId>) -> usize {
        let mut retired = self.0.retired.borrow_mut();
        retired.extend(tables);
        retired.len()
    }

    /// The retired tables that a checkpoint has begun to free.
    pub(crate) fn retired(&self) -> usize {
        self.0.retired.borrow().len()
    }

    /// Removes the first `count` retired tables, and returns their segments. Call it once the checkpoint for which
    /// [`Self::retire`] returned `count` is durable.
    pub(crate) fn forget_retired(&self, count: usize) -> Vec<SegmentIndex> {
        let mut whole = self.0.whole.borrow_mut();
        let gone =
            self.0.retired.borrow_mut().drain(..count).filter_map(|table| whole.remove(&table)).collect();
        let gone: Vec<Layout> = gone;
        gone.into_iter().flat_map(|layout| layout.parts).map(|part| part.at.segment).collect()
    }

    /// Whether a segment's table is still being written.
    pub(crate) fn is_being_written(&self, segment: SegmentIndex) -> bool {
        let begun = self.0.begun.borrow();
        begun.values().flat_map(|begun| &begun.layout.parts).any(|part| part.at.segment == segment)
    }

    /// The complete table that occupies a segment, and its stripes there.
    pub(crate) fn stripes_in(&self, segment: SegmentIndex) -> Option<(TableId, Vec<TableStripe>)> {
        let (whole, geometry) = (self.0.whole.borrow(), self.array().geometry());
        whole.iter().find_map(|(table, layout)| {
            let mut shares = layout.shares(&geometry);
            let (part, first, blocks) = shares.find(|(part, ..)| part.at.segment == segment)?;
            let count = blocks.div_ceil(part.stripe_blocks(&geometry));
            let stripe = |number| part.stripe(number, (first, blocks), &geometry);
            Some((*table, (0..count).map(stripe).collect()))
        })
    }

    /// Writes a table's pending blocks as whole stripes. If `is_end` is set, writes all of them.
    async fn write(&self, table: TableId, is_end: bool) -> Result<(), StoreError> {
        while let Some((stripe, segment, blocks)) = self.next_stripe(table, is_end)? {
            let (columns, height) = (stripe.layout.data_columns(), stripe.height as usize);
            let mut buffer = self.array().buffers().get(blocks.len() * BLOCK_SIZE);
            for (target, block) in buffer.chunks_mut(BLOCK_SIZE).zip(&blocks) {
                target.copy_from_slice(block);
                if self.array().block_key().is_set() {
                    scramble_checksum(target);
                }
            }
            let bytes = buffer.freeze();
            let block = |n: usize| match n < blocks.len() {
                true => bytes.slice(n * BLOCK_SIZE..(n + 1) * BLOCK_SIZE),
                false => zero_block(),
            };
            let column = |column: usize| (0..height).map(|row| block(column * height + row)).collect();
            let data = (0..columns).map(column).collect();
            if let Some(owner) = self.owner() {
                add(&owner.env().statistics.table_blocks, (columns * height) as u64);
            }
            let writing = self.array().write_stripe(segment, stripe.first_row, stripe.layout, data);
            writing.await.map_err(|_| StoreError::Offline)?;
        }
        Ok(())
    }

    /// Lays out the next stripe if there are enough blocks for it. Returns the stripe, its segment and its blocks.
    #[allow(clippy::type_complexity)]
    fn next_stripe(
        &self,
        table: TableId,
        is_end: bool,
    ) -> Result<Option<(TableStripe, SegmentIndex, Vec<Bytes>)>, StoreError> {
        let geometry = self.array().geometry();
        let mut begun = self.0.begun.borrow_mut();
        let PartialTable { layout, pending } = begun.entry(table).or_default();
        if pending.is_empty() {
            return Ok(None);
        }
        let capacity =
            |parts: &[TableSegment]| parts.iter().map(|part| part.capacity(&geometry)).sum::<u32>();
        if capacity(&layout.parts) == layout.blocks {
            layout.parts.push(self.take_segment(table)?);
        }
        let Some((part, full)) = layout.parts.split_last() else { return Ok(None) };
        let first = capacity(full);
        let in_part = layout.blocks - first;
        let here = part.stripe_blocks(&geometry).min(part.capacity(&geometry) - in_part);
        if (pending.len() as u32) < here && !is_end {
            return Ok(None);
        }
        let taken = here.min(pending.len() as u32);
        let number = in_part / part.stripe_blocks(&geometry);
        let stripe = part.stripe(number, (first, in_part + taken), &geometry);
        let segment = part.at.segment;
        layout.blocks += taken;
        Ok(Some((stripe, segment, pending.drain(..taken as usize).collect())))
    }

    fn take_segment(&self, table: TableId) -> Result<TableSegment, StoreError> {
        let owner = self.owner().ok_or(StoreError::Offline)?;
        if owner.env().array.is_offline() {
            return Err(StoreError::Offline); // there may be no disks left to stripe across
        }
        let (at, members) = owner.allocate(table).ok_or(StoreError::OutOfSpace)?;
        Ok(TableSegment { at, members, parity: self.array().parity() })
    }

    /// Reads blocks of a complete table, and repairs corrupt ones from parity if possible.
    async fn read_blocks(&self, table: TableId, blocks: Range<u32>) -> Result<Bytes, StoreError> {
        let (array, geometry) = (self.array(), self.array().geometry());
        let places: Vec<(Location, TableRow)> = {
            let whole = self.0.whole.borrow();
            let layout = whole.get(&table).ok_or(StoreError::Offline)?;
            if blocks.end > layout.blocks {
                // Only a corrupt manifest asks for this. The map replaces the address with that of its lookup.
                return Err(StoreError::Medium { volume: VolumeId(0), address: BlockAddress(0) });
            }
            blocks.clone().filter_map(|block| layout.location_of(block, &geometry)).collect()
        };
        let mut data = array.buffers().get(blocks.len() * BLOCK_SIZE);
        let mut done = 0;
        while let Some((place, stripe)) = places.get(done) {
            let (segment, slot, row) = (place.segment(), place.slot(), place.row());
            let follows = |(n, next): &(u32, &(Location, TableRow))| {
                **next == (Location::of_row(segment, slot, row + n), *stripe)
            };
            let count = (0u32..).zip(&places[done..]).take_while(follows).count();
            let first = blocks.start + done as u32;
            let are_good = move |rows: &[u8]| {
                (first..).zip(rows.chunks(BLOCK_SIZE)).all(|(number, block)| is_intact(table, number, block))
            };
            let (column, rows) = ((segment, slot), (row, count as u32));
            let target = &mut data[done * BLOCK_SIZE..(done + count) * BLOCK_SIZE];
            // A disk that is being rebuilt may get the segment during the read.
            let is_on_disk = !array.lacks_column(slot, segment);
            let from_parity =
                async || array.reconstruct_verified(*stripe, (*place, rows.1), are_good).await.ok()?;
            match array.read_rows_verified(column, rows, || MemberSet::EMPTY, are_good, from_parity).await {
                Some(rows) if count == blocks.len() => return Ok(rows.freeze()),
                Some(rows) => target.copy_from_slice(&rows),
                None => match Box::pin(array.read_rows(segment, slot, row, count as u32)).await {
                    Ok(rows) => target.copy_from_slice(&rows),
                    Err(_) => target.fill(0),
                },
            }
            for (offset, block) in target.chunks_mut(BLOCK_SIZE).enumerate() {
                let number = blocks.start + (done + offset) as u32;
                let is_good = move |block: &[u8]| is_intact(table, number, block);
                if is_good(block) {
                    continue;
                }
                if let Some(good) = Box::pin(self.repaired(places[done + offset], is_on_disk, is_good)).await
                {
                    block.copy_from_slice(&good);
                } else if let Some(owner) = self.owner() {
                    owner.note_unreadable(table, number);
                }
            }
            done += count;
        }
        data[done * BLOCK_SIZE..].fill(0);
        if array.is_offline() { Err(StoreError::Offline) } else { Ok(data.freeze()) }
    }

    /// Reconstructs an unreadable or corrupt block from parity or a fallback, and writes it back; `None` if the result is
    /// corrupt too.
    async fn repaired(
        &self,
        (place, stripe): (Location, TableRow),
        is_on_disk: bool,
        is_good: impl Fn(&[u8]) -> bool + Copy + Send + 'static,
    ) -> Option<Bytes> {
        let (array, segment, slot, row) = (self.array(), place.segment(), place.slot(), place.row());
        if mutant::is(Mutant::TableNotRepaired) {
            return None;
        }
        let from = async |array: &Array| match array.reconstruct_verified(stripe, (place, 1), is_good).await {
            Ok(Some(rebuilt)) => Some(rebuilt),
            // It is a fallback. Or since the first read, this column was rebuilt and another disk has failed.
            _ => array.read_rows(segment, slot, row, 1).await.ok().filter(|block| is_good(block)),
        };
        let mut rebuilt = from(array).await;
        for fallback in array.fallbacks(segment) {
            if rebuilt.is_none() {
                rebuilt = from(&fallback).await;
            }
        }
        let rebuilt = rebuilt?;
        if is_on_disk {
            array.note_bad_block(place);
        }
        if let Some(owner) = self.owner() {
            add(&owner.env().statistics.rebuilt_blocks, 1);
        }
        let block = rebuilt.freeze();
        array.repair_rows(segment, slot, row, block.clone()).await;
        Some(block)
    }
}

impl TableStorage for PoolTables {
    fn read(
        &self,
        table: TableId,
        first: u32,
        count: u32,
    ) -> impl Future<Output = Result<Bytes, StoreError>> + 'static {
        let this = self.clone();
        async move {
            if !this.0.whole.borrow().contains_key(&table) {
                return this.0.in_memory.read(table, first, count).await;
            }
            this.read_blocks(table, first..first + count).await
        }
    }

    fn append(
        &self,
        table: TableId,
        blocks: Bytes,
    ) -> impl Future<Output = Result<(), StoreError>> + 'static {
        let this = self.clone();
        async move {
            if !this.is_writable() {
                return this.0.in_memory.append(table, blocks).await;
            }
            let pieces = blocks.chunks(BLOCK_SIZE).map(|block| blocks.slice_ref(block));
            this.0.begun.borrow_mut().entry(table).or_default().pending.extend(pieces);
            this.write(table, false).await
        }
    }

    fn compute<T: Send + 'static>(
        &self,
        bytes: usize,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = T> + 'static {
        match self.owner() {
            Some(owner) => Either::Left(compute(&*owner.env().runtime, bytes, work)),
            None => Either::Right(std::future::ready(work())),
        }
    }

    fn offloads(&self, bytes: usize) -> bool {
        self.owner().is_some_and(|owner| owner.env().runtime.offloads(bytes))
    }

    async fn next_slice(&self) {
        if let Some(owner) = self.owner() {
            owner.env().next_slice().await;
        }
    }

    fn abandon(&self, table: TableId) {
        let Some(begun) = self.0.begun.borrow_mut().remove(&table) else {
            return self.0.in_memory.abandon(table);
        };
        let Some(owner) = self.owner() else { return };
        begun.layout.parts.iter().for_each(|part| owner.abandon(part.at.segment));
    }

    fn finish(&self, table: TableId) -> impl Future<Output = Result<(), StoreError>> + 'static {
        let this = self.clone();
        async move {
            if !this.is_writable() {
                return this.0.in_memory.finish(table).await;
            }
            this.write(table, true).await?;
            let begun = this.0.begun.borrow_mut().remove(&table).unwrap_or_default();
            this.0.whole.borrow_mut().insert(table, begun.layout);
            Ok(())
        }
    }
}

/// The number of the first table that an incarnation of the log writes. No earlier one has used it or those after it.
///
/// A block's checksum covers its table's number, so a host must not be able to predict that. Otherwise its old blocks
/// could pass for the table on a disk that missed the write.
pub(crate) fn first_table(incarnation: u64, runtime: &dyn Runtime) -> TableId {
    let secret = if mutant::is(Mutant::TableNumbersPredictable) { 0 } else { runtime.random() >> 33 };
    TableId(incarnation << 32 | secret)
}

/// Maximum checkpoint bytes per segment of a table.
pub(crate) const TABLE_LOCATION_BYTES: usize = 52;
/// First byte of a record.
pub(crate) const TAG_TABLE_LOCATION: u8 = 8;
const FORMAT: u8 = 1;
/// Approximate number of blocks in a stripe.
const STRIPE_BLOCKS: u32 = 128;
