//! The manifest: the records that a checkpoint stores for the LSM tree.
//!
//! It lists the volumes with their snapshots and known allocation, the runs with their tables and gaps, and the merges in
//! progress with their positions. It does not include the memtables: replay starts at the log position where the oldest
//! unflushed memtable began. Replay may repeat log records that are already in tables, which changes nothing.

use std::collections::BTreeSet;
use std::rc::Rc;

use super::damage::SUSPECT_BYTES;
use super::reclaimable::HINT_BYTES;
use super::record::{History, Key};
use super::run::Run;
use super::table::{MAX_COUNT, Table, TableMeta};
use super::tree::{Job, State};
use crate::savings::UNITS_PER_BLOCK;
use gemel_array::mutant::{self, Mutant};
use gemel_base::codec::{CutShort, Reader, Writer};
use gemel_base::units::VolumeId;

/// All records, each with its tag.
pub(super) fn encode(state: &State) -> Vec<Vec<u8>> {
    let mut records = Vec::new();
    let mut head = vec![TAG_TREE, HEAD];
    head.put_u32(FORMAT);
    head.put_u64(state.next_table);
    head.put_u64(state.next_run);
    head.put_u32(state.dropped.len() as u32);
    state.dropped.iter().for_each(|volume| head.put_u32(volume.0));
    head.put_u32(state.jobs.len() as u32);
    for job in &state.jobs {
        head.put_u64(job.output);
        head.put_u32(job.inputs.len() as u32);
        job.inputs.iter().for_each(|input| head.put_u64(*input));
    }
    records.push(head);
    for (volume, known) in state.volumes.iter() {
        let mut bytes = vec![TAG_TREE, VOLUME];
        bytes.put_u32(volume.0);
        bytes.put_version(known.history.newest);
        bytes.put_u32(0); // unused
        bytes.put_u64(known.in_tables);
        bytes.put_u32(known.history.snapshots.len() as u32);
        for snapshot in &known.history.snapshots {
            bytes.put_version(*snapshot);
            bytes.put_u32(0); // unused
            bytes.put_u32(ALIVE);
        }
        records.push(bytes);
        if known.savings > 0 {
            records.push(
                [&[TAG_TREE, SAVINGS][..], &volume.0.to_le_bytes(), &known.savings.to_le_bytes()].concat(),
            );
        }
        let (floor, full) = known.space.full_regions();
        for part in full.chunks(REGIONS_PER_RECORD) {
            let mut bytes = vec![TAG_TREE, SPACE];
            bytes.put_u32(volume.0);
            bytes.put_u8(u8::from(floor.is_some()));
            bytes.put_version(floor.unwrap_or_default());
            bytes.put_u32(part.len() as u32);
            for (first, count) in part {
                bytes.put_u64(*first);
                bytes.put_u64(*count);
            }
            records.push(bytes);
        }
    }
    for run in &state.runs {
        let mut bytes = vec![TAG_TREE, RUN, run.level];
        bytes.put_u64(run.number);
        bytes.put_u32(run.from.0.0);
        bytes.put_u64(run.from.1);
        records.push(bytes);
        for gap in run.gaps().iter().filter(|_| !mutant::is(Mutant::GapsLostInManifest)) {
            let mut bytes = vec![TAG_TREE, GAP];
            for (volume, address) in [gap.start, gap.end] {
                bytes.put_u32(volume.0);
                bytes.put_u64(address);
            }
            records.push(bytes);
        }
        for table in run.tables() {
            let mut bytes = vec![TAG_TREE, TABLE];
            table.meta.encode(&mut bytes);
            records.push(bytes);
        }
    }
    let tagged = |tag: u8| move |bytes: Vec<u8>| [&[TAG_TREE, tag][..], &bytes].concat();
    records.extend(state.hints.encode().map(tagged(HINT)).chain(state.damage.encode().map(tagged(SUSPECT))));
    records
}

/// An upper bound on the bytes of the gaps, hints and suspect ranges, beyond those that [`History::saved_bytes`] includes.
pub(super) fn extended_bytes(state: &State) -> u64 {
    let gaps = state.runs.iter().map(|run| run.gaps().len()).sum::<usize>();
    let others =
        state.hints.len() * (2 + HINT_BYTES) + state.damage.suspect_volumes().count() * (2 + SUSPECT_BYTES);
    (gaps * 26 + others) as u64
}

/// Loads a record after its tag. Returns whether it is valid.
pub(super) fn load(state: &mut State, reader: &mut Reader<'_>) -> Result<bool, CutShort> {
    match reader.u8()? {
        HEAD => load_head(state, reader),
        VOLUME => load_volume(state, reader),
        SPACE => load_space(state, reader),
        RUN => {
            let (level, number) = (reader.u8()?, reader.u64()?);
            let from: Key = (VolumeId(reader.u32()?), reader.u64()?);
            let from = if mutant::is(Mutant::MergePositionForgotten) { (VolumeId(0), 0) } else { from };
            let mut run = Run::new(number, level);
            run.from = from;
            state.runs.push(run);
            Ok(true)
        }
        TABLE => {
            let Some(meta) = TableMeta::decode(reader)? else { return Ok(false) };
            let table = Rc::new(Table::new(meta, None, state.retired.clone()));
            state.count_older(&table, true);
            // The snapshots of older versions may have been deleted.
            let has_older = table.meta.volumes.iter().any(|summary| summary.older > 0);
            state.inexact_changes +=
                u64::from(has_older || state.runs.len() > 1 || !state.dropped.is_empty());
            let Some(run) = state.runs.last_mut() else { return Ok(false) };
            let is_behind = run.tables().last().is_none_or(|last| last.meta.last < table.meta.first);
            run.append(vec![table]);
            Ok(is_behind)
        }
        GAP => {
            let gap = (VolumeId(reader.u32()?), reader.u64()?)..(VolumeId(reader.u32()?), reader.u64()?);
            Ok(state.runs.last_mut().is_some_and(|run| run.load_gap(gap)))
        }
        SAVINGS => {
            let (volume, savings) = (VolumeId(reader.u32()?), reader.u64()?);
            let known = state.volumes.get_mut(&volume).filter(|_| savings <= MAX_COUNT * UNITS_PER_BLOCK);
            Ok(known.map(|known| known.savings = savings).is_some())
        }
        HINT => state.hints.load(reader),
        SUSPECT => state.damage.load(reader),
        _ => Ok(false),
    }
}

fn load_head(state: &mut State, reader: &mut Reader<'_>) -> Result<bool, CutShort> {
    if reader.u32()? != FORMAT {
        return Ok(false);
    }
    let (next_table, next_run) = (reader.u64()?, reader.u64()?);
    let mut dropped = BTreeSet::new();
    for _ in 0..reader.u32()? {
        dropped.insert(VolumeId(reader.u32()?));
    }
    let mut jobs = Vec::new();
    for _ in 0..reader.u32()? {
        let (output, count) = (reader.u64()?, reader.u32()?);
        let mut inputs = Vec::new();
        for _ in 0..count {
            inputs.push(reader.u64()?);
        }
        jobs.push(Job { inputs, output });
    }
    state.next_table = state.next_table.max(next_table);
    state.next_run = next_run;
    (state.dropped, state.jobs) = (dropped, jobs);
    Ok(true)
}

fn load_volume(state: &mut State, reader: &mut Reader<'_>) -> Result<bool, CutShort> {
    let volume = VolumeId(reader.u32()?);
    let (newest, _, in_tables) = (reader.version()?, reader.u32()?, reader.u64()?);
    let mut snapshots = Vec::new();
    for _ in 0..reader.u32()? {
        let (snapshot, _, died) = (reader.version()?, reader.u32()?, reader.u32()?);
        snapshots.extend((died == ALIVE).then_some(snapshot));
    }
    if in_tables > MAX_COUNT {
        return Ok(false);
    }
    snapshots.sort_unstable();
    let known = state.volumes.get_or_default(volume);
    (known.in_tables, known.space.is_partial) = (in_tables, in_tables > 0);
    known.history = History { snapshots, newest, ..History::default() };
    Ok(true)
}

fn load_space(state: &mut State, reader: &mut Reader<'_>) -> Result<bool, CutShort> {
    let volume = VolumeId(reader.u32()?);
    let (has_floor, floor) = (reader.u8()? == 1, reader.version()?);
    let mut runs = Vec::new();
    for _ in 0..reader.u32()? {
        runs.push((reader.u64()?, reader.u64()?));
    }
    let is_sound = |(first, count): &(u64, u64)| {
        *count <= MAX_FULL_REGIONS && first.checked_add(*count).is_some_and(|end| end <= MAX_REGIONS)
    };
    let Some(known) = state.volumes.get_mut(&volume).filter(|_| runs.iter().all(is_sound)) else {
        return Ok(false);
    };
    known.space.restore(has_floor.then_some(floor), runs);
    Ok(true)
}

/// First byte of a record.
pub const TAG_TREE: u8 = 7;
const FORMAT: u32 = 1;
const HEAD: u8 = 1;
const VOLUME: u8 = 2;
const RUN: u8 = 3;
const TABLE: u8 = 4;
const SPACE: u8 = 5;
const GAP: u8 = 6;
const SAVINGS: u8 = 7;
const HINT: u8 = 8;
const SUSPECT: u8 = 9;
/// Marks a snapshot as existing. Earlier releases also list deleted snapshots, with other values.
const ALIVE: u32 = u32::MAX;
const REGIONS_PER_RECORD: usize = 1024;
/// The number of regions in the largest volume.
const MAX_REGIONS: u64 = 1 << 36;
/// One run of full regions has at most 1 PiB, which bounds the work of loading it.
const MAX_FULL_REGIONS: u64 = 1 << 26;
