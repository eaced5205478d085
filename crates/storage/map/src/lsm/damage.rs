//! Unreadable parts of tables: which blocks of which volumes they concern, and how the tree continues without them.
//!
//! Discarding rows exposes the older rows that they hid. Their blocks are therefore *suspect*: a lookup fails unless it finds
//! an entry that is newer than those rows. The caller compares them with another copy, and then ends the suspicion.

use std::collections::BTreeSet;
use std::ops::Range;
use std::rc::Rc;

use super::block::{decode, is_intact};
use super::lookup::Tree;
use super::record::{Key, after};
use super::storage::{TableId, TableStorage};
use super::table::{Summary, Table, read_index};
use super::tree::State;
use gemel_base::codec::{CutShort, Reader, Writer};
use gemel_base::units::{BLOCK_SIZE, Version, VolumeId};
use gemel_store_api::StoreError;

/// Rows of one volume that cannot be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LostRows {
    pub volume: VolumeId,
    /// The blocks that they may be for.
    pub blocks: Range<u64>,
    /// The table that has them.
    pub table: TableId,
    /// The keys whose lookups would read them.
    keys: Range<Key>,
}

#[derive(Default)]
pub(super) struct Damage {
    /// Tables in which a read has failed.
    tables: BTreeSet<TableId>,
    /// Each with a version that covers its discarded rows.
    suspects: Vec<(VolumeId, Range<u64>, Version)>,
    /// A merge step during which this has changed is abandoned, because its inputs have changed.
    pub(super) discards: u64,
}

impl Damage {
    pub(super) fn note(&mut self, table: TableId) {
        self.tables.insert(table);
    }

    /// The suspect parts of `blocks`, each with the version through which their entries are in doubt.
    #[inline]
    pub(super) fn suspect_among(
        &self,
        volume: VolumeId,
        blocks: Range<u64>,
    ) -> impl Iterator<Item = (Range<u64>, Version)> {
        self.suspects.iter().filter_map(move |(suspect_volume, suspect, through)| {
            let common = suspect.start.max(blocks.start)..suspect.end.min(blocks.end);
            (*suspect_volume == volume && !common.is_empty()).then_some((common, *through))
        })
    }

    pub(super) fn suspect_volumes(&self) -> impl Iterator<Item = VolumeId> {
        self.suspects.iter().map(|(volume, ..)| *volume)
    }

    pub(super) fn trust(&mut self, volume: VolumeId) {
        self.suspects.retain(|(suspect_volume, ..)| *suspect_volume != volume);
    }

    /// Each suspect range's encoding, of [`SUSPECT_BYTES`].
    pub(super) fn encode(&self) -> impl Iterator<Item = Vec<u8>> {
        self.suspects.iter().map(|(volume, blocks, through)| {
            let mut bytes = Vec::new();
            [volume.0, through.epoch].into_iter().for_each(|field| bytes.put_u32(field));
            [through.sequence, blocks.start, blocks.end].into_iter().for_each(|field| bytes.put_u64(field));
            bytes
        })
    }

    /// Loads one suspect range. Returns whether it is valid.
    pub(super) fn load(&mut self, reader: &mut Reader<'_>) -> Result<bool, CutShort> {
        let (volume, through) =
            (VolumeId(reader.u32()?), Version { epoch: reader.u32()?, sequence: reader.u64()? });
        let blocks = reader.u64()?..reader.u64()?;
        self.suspects.push((volume, blocks.clone(), through));
        Ok(!blocks.is_empty())
    }
}

/// Reads the tables in which a read has failed, and returns their unreadable rows that are still in force.
pub(super) async fn locate<S: TableStorage>(tree: &Tree<S>) -> Result<Vec<LostRows>, StoreError> {
    let noted = std::mem::take(&mut tree.state.borrow_mut().damage.tables);
    let tables =
        Vec::from_iter(tree.state.borrow().tables().filter(|table| noted.contains(&table.meta.id)).cloned());
    let mut all = Vec::new();
    for table in tables {
        let mut lost = lost_in(&tree.storage, &table).await?;
        let mut state = tree.state.borrow_mut();
        let run = state.runs.iter().find(|run| run.has(&table));
        lost.retain(|rows| run.is_some_and(|run| run.parts(rows.keys.clone()).next().is_some()));
        state.damage.tables.extend(lost.first().map(|rows| rows.table));
        all.extend(lost);
    }
    Ok(all)
}

async fn lost_in<S: TableStorage>(storage: &S, table: &Rc<Table>) -> Result<Vec<LostRows>, StoreError> {
    let meta = &table.meta;
    let is_usable = |(number, block): (u32, &[u8])| {
        is_intact(meta.id, number, block) && (number >= meta.data_blocks || decode(block).is_some())
    };
    let read = async |first: u32, count: u32| match storage.read(meta.id, first, count).await {
        Err(StoreError::Offline) => Err(StoreError::Offline),
        read => Ok(read.ok().filter(|bytes| (first..).zip(bytes.chunks(BLOCK_SIZE)).all(is_usable))),
    };
    let rows = |keys: Range<Key>| {
        let (volume, start) = keys.start;
        LostRows {
            volume,
            blocks: start..if keys.end.0 == volume { keys.end.1 } else { u64::MAX },
            table: meta.id,
            keys,
        }
    };
    let Some(index) =
        read(meta.data_blocks, meta.footer_blocks).await?.and_then(|bytes| read_index(meta, &bytes))
    else {
        let mut all = Vec::from_iter(meta.extents().map(|(_, keys)| rows(keys)));
        // Looking between two volumes takes the index too.
        for next in 1..all.len() {
            all[next - 1].keys.end = all[next].keys.start;
        }
        return Ok(all);
    };
    let mut all: Vec<LostRows> = Vec::new();
    for first in (0..meta.data_blocks).step_by(BLOCKS_PER_READ as usize) {
        let some = first..meta.data_blocks.min(first + BLOCKS_PER_READ);
        if read(first, some.len() as u32).await?.is_some() {
            continue;
        }
        for block in some {
            if read(block, 1).await?.is_none() {
                let (start, end) = index.keys_of(block);
                let joined = all.pop_if(|last| last.volume == start.0 && last.keys.end >= start);
                all.push(rows(joined.map_or(start, |last| last.keys.start)..end.unwrap_or(after(meta.last))));
            }
        }
    }
    Ok(all)
}

/// Takes unreadable rows out of force, and makes their blocks suspect. The locations that they referenced stay counted.
pub(super) fn discard(state: &mut State, rows: &LostRows) {
    let has_it = |table: &Rc<Table>| table.meta.id == rows.table;
    let Some(run) = state.runs.iter_mut().find(|run| run.tables().iter().any(has_it)) else { return };
    let summary =
        run.tables().iter().find(|table| has_it(table)).and_then(|table| table.meta.summary(rows.volume));
    let through = summary.map(Summary::covering_point);
    state.damage.discards += 1;
    for table in run.add_gap(rows.keys.clone()) {
        state.count_older(&table, false);
    }
    if let Some(volume) = state.volumes.get_mut(&rows.volume) {
        volume.space.clear(rows.blocks.start, rows.blocks.end, state.options.mixed_regions);
        volume.changes += 1;
        state.damage.suspects.push((
            rows.volume,
            rows.blocks.clone(),
            through.unwrap_or(volume.history.newest),
        ));
    }
}

const BLOCKS_PER_READ: u32 = 64;
pub(super) const SUSPECT_BYTES: usize = 32;
