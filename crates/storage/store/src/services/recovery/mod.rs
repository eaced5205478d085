//! Recovery: replays the log after the last checkpoint, up to the first incomplete batch.
//!
//! The chain is followed batch by batch. At its end, a torn tail is distinguished from corruption: if a later batch
//! says that a missing batch was acknowledged, that is corruption, and the pool is not opened. Batches that are not
//! proven to have been acknowledged are kept only if all their blocks can be verified or reconstructed; they are then
//! repaired and flushed. A recovery boundary in the superblock ends the old incarnation at that point. It is durable
//! before the pool serves I/O, so discarded batches stay discarded.
//!
//! Acknowledged batches are also repaired if their parity is wrong. A copy of a disk taken after the last checkpoint
//! has the current superblock, and only the log shows what it lacks.
//!
//! A read error is not taken as the end of the log. The read is retried, and the pool is not opened while more disks
//! are completely unreadable than parity covers.
//!
//! A read-only array is recovered as far as possible instead, and nothing is repaired: see [`Salvage`].

mod walk;

use std::collections::BTreeMap;

use bytes::Bytes;

use gemel_array::mutant::{self, Mutant};
use gemel_array::{Array, ArrayError, Location, Tier};
use gemel_base::checksum::Crc32;
use gemel_base::runtime::Runtime;
use gemel_format::batch::{BatchHeader, Content, Entry, is_directory};
use gemel_format::mac::KeyRecord;
use gemel_format::pack;
use gemel_format::repair::read_verified;
use gemel_format::root::{CheckpointReference, LogPosition, Root};
use gemel_map::lsm::TreeOptions;
use gemel_message::{Message, ToMessage, message};
use gemel_store_api::StoreError;

use crate::base::options::StoreOptions;
use crate::services::checkpoint::{self, Checkpoints, LoadError};
use crate::state::contents::Contents;
use crate::state::map::{StoreMap, tree_options};
use crate::state::tables::{PoolTables, first_table};
use gemel_segments::{SegmentState, SegmentTable};
use walk::{KeptBatches, Walk};

/// What recovery found.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct RecoveryReport {
    /// Batches read after the checkpoint.
    pub replayed_batches: u64,
    /// Batches at the end that were kept without proof that they were acknowledged.
    pub kept_unproven: u64,
    /// Batches at the end that were incomplete, or followed an incomplete one.
    pub discarded_batches: u64,
}

/// The damage that recovery of a read-only array has passed over. Any of it keeps a writable pool from opening.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Salvage {
    /// The log breaks off before its end, so acknowledged writes are missing.
    pub is_log_broken: bool,
    /// Unreadable records of volumes and snapshots. These exist, with their previous record or an empty one.
    pub lost_records: u64,
    /// The map points at a segment that is not in use.
    pub is_map_inconsistent: bool,
}

/// Why a pool can't be recovered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum RecoveryError {
    /// The array went offline during recovery.
    Offline,
    /// The store's root in the superblock is not of this release's format.
    Root,
    /// The checkpoint can't be read.
    Checkpoint,
    /// A batch is missing that was acknowledged to hosts.
    AcknowledgedBatchLost {
        /// Number of the batch.
        number: u64,
    },
    /// Disks are present but unreadable.
    Silent,
    /// The log continues after a recovery that no readable superblock records.
    StaleSuperblock,
    /// The map points at a segment that is not in use.
    Inconsistent,
    /// The pool is too small even for the log's first segments.
    TooSmall,
}

impl ToMessage for RecoveryError {
    fn to_message(&self) -> Message {
        match self {
            Self::Offline => message!("recovery-array-offline"),
            Self::Root => message!("recovery-root-unsupported"),
            Self::Checkpoint => message!("recovery-checkpoint-damaged"),
            Self::AcknowledgedBatchLost { number } => message!("recovery-batch-lost", number),
            Self::Silent => message!("recovery-disks-unreadable"),
            Self::StaleSuperblock => message!("recovery-superblocks-stale"),
            Self::Inconsistent => message!("recovery-map-inconsistent"),
            Self::TooSmall => message!("recovery-pool-too-small"),
        }
    }
}

/// A recovered pool: its contents, and the position at which the log continues with a new incarnation.
pub(crate) struct Recovered {
    pub(crate) contents: Contents,
    pub(crate) segments: SegmentTable,
    pub(crate) root: Root,
    pub(crate) position: LogPosition,
    pub(crate) report: RecoveryReport,
    /// The replayed records in which the cleaner marked blocks as lost.
    pub(crate) lost_entries: Vec<Entry>,
    pub(crate) salvage: Salvage,
    /// The checkpoint, if the map has yet to be imported from its pages.
    pub(crate) pages: Option<CheckpointReference>,
}

/// Recovers the contents of the pool on `array`. Nothing of the new incarnation is durable yet.
pub(crate) async fn recover(
    array: &Array,
    runtime: &dyn Runtime,
    options: &StoreOptions,
) -> Result<Recovered, RecoveryError> {
    let recovered = recover_contents(array, options).await?;
    recovered.contents.tree().number_tables_from(first_table(recovered.position.incarnation, runtime));
    Ok(recovered)
}

async fn recover_contents(array: &Array, options: &StoreOptions) -> Result<Recovered, RecoveryError> {
    let is_sound = |root: &Root| {
        root.is_within(&array.geometry()) && (root.replay.is_some() || root.checkpoint.is_none())
    };
    let root = Root::decode(&array.root()).filter(is_sound).ok_or(RecoveryError::Root)?;
    let keyed = KeyRecord::of(array).inspect(|record| array.block_key().set(record.secret));
    let (mut contents, mut segments, has_pages) = match &root.checkpoint {
        Some(reference) => {
            let mut rereads = 0;
            loop {
                match checkpoint::load(array, reference, tree_options(array, options)).await {
                    Ok(loaded) => break loaded,
                    Err(LoadError::Damaged { .. }) => check_disks_readable(array).await?,
                    Err(LoadError::Offline) => return Err(RecoveryError::Offline),
                }
                rereads += 1;
                if rereads > MAX_REREADS {
                    return Err(RecoveryError::Checkpoint);
                }
            }
        }
        None => {
            let (segments, tables) = (SegmentTable::new(&array.geometry()), PoolTables::new(array.clone()));
            (Contents::new(StoreMap::new(tables, tree_options(array, options), &segments)), segments, false)
        }
    };
    segments.grow(array.geometry().segment_count as usize, array.layout());
    contents.set_keyed_since(keyed.map(|record| record.since).unwrap_or_default(), &mut segments);
    let pages = root.checkpoint.filter(|_| has_pages);
    let is_unflushed = has_pages || root.checkpoint.is_none();
    contents.tree().split_holes(is_unflushed && !mutant::is(Mutant::HolesJoinedUnderPages));
    let Some(start) = root.replay else { return first_opening(array, contents, segments, root) };
    let mut walk = Walk::new(array, start, &root.joints);
    walk.observe_heads(&mut segments, &start);
    let mut salvage = Salvage::default();
    match walk.follow(&mut segments).await {
        Err(RecoveryError::AcknowledgedBatchLost { .. } | RecoveryError::StaleSuperblock)
            if array.is_read_only() =>
        {
            salvage.is_log_broken = true;
        }
        followed => followed?,
    }
    let KeptBatches { headers, records, position, report } = walk.keep_complete_batches().await?;
    let mut lost_entries = Vec::new();
    for header in headers {
        apply(array, &mut contents, &mut segments, (&header, &records), is_unflushed, &mut salvage).await?;
        lost_entries.extend(header.entries.into_iter().filter(|entry| entry.content == Content::Lost));
    }

    // A segment that has no batch yet may have been named before its tier got double parity.
    for empty in position.heads.iter().filter(|head| head.free_row() == 0).filter_map(|head| head.current) {
        let tier = array.tier_of(empty.segment);
        if array.has_double_parity(tier) {
            segments.get_mut(empty.segment).members = array.slots(tier);
        }
    }
    finish(&mut segments, &position);
    // The kept batches may be only in a disk's cache, if a killed process left them there.
    if !mutant::is(Mutant::TailNotFlushed) {
        array.flush().await.map_err(offline)?;
    }
    Ok(Recovered { contents, segments, root, position, report, lost_entries, salvage, pages })
}

/// Opens a new pool: allocates the segments of both heads.
fn first_opening(
    array: &Array,
    contents: Contents,
    mut segments: SegmentTable,
    root: Root,
) -> Result<Recovered, RecoveryError> {
    let mut position =
        LogPosition { incarnation: 1, last_number: 0, last_checksum: Crc32(0), heads: Default::default() };
    for head in &mut position.heads {
        for segment in [&mut head.current, &mut head.next] {
            *segment = segments.take(SegmentState::Open, array.usable_slots(Tier::Capacity));
            segment.ok_or(RecoveryError::TooSmall)?;
        }
    }
    let (report, lost_entries, salvage, pages) = Default::default();
    Ok(Recovered { contents, segments, root, position, report, lost_entries, salvage, pages })
}

/// Corrects the segments' states and counts after replay.
fn finish(segments: &mut SegmentTable, position: &LogPosition) {
    for head in &position.heads {
        for segment in [head.current, head.next].into_iter().flatten() {
            segments.get_mut(segment.segment).state = SegmentState::Open;
        }
    }
    // Discarded batches must not count. Otherwise their segment would seem to be ahead of the log, and would never be
    // freed while the log waits for space.
    if !mutant::is(Mutant::DiscardedBatchCounts) {
        segments.end_at(position.last_number);
    }
    segments.find_free();
}

/// Applies a kept batch. If the map `is_unflushed`, an earlier release may have written more log than memtables hold.
async fn apply(
    array: &Array,
    contents: &mut Contents,
    segments: &mut SegmentTable,
    (header, records): (&BatchHeader, &BTreeMap<Location, Bytes>),
    is_unflushed: bool,
    salvage: &mut Salvage,
) -> Result<(), RecoveryError> {
    let mut entries = header.entries_with_places().peekable();
    while let Some((entry, place)) = entries.next() {
        if is_unflushed
            && contents.tree().memtables() >= TreeOptions::MAX_MEMTABLES
            && !mutant::is(Mutant::ReplayNotSpilled)
        {
            let step = Box::pin(contents.tree().spill()).await.map_err(|_| RecoveryError::Offline)?;
            contents.map.apply_merge_step(&step, segments);
        }
        if contents.drop_with_next(entry, entries.peek().map(|(next, _)| *next)) {
            continue;
        }
        let mut payload = None;
        if let (true, Some(checksum), Some(place)) = (entry.has_record(), entry.payload_checksum(), place) {
            let lost = RecoveryError::AcknowledgedBatchLost { number: header.number };
            // Only all of a segment's members tell that it has double parity.
            let members = if header.layout().q_slot().is_some() {
                segments.get(place.segment()).members
            } else {
                header.members
            };
            payload = match records.get(&place) {
                Some(record) => Some(record.clone()),
                None => read_verified(array, members, place, checksum).await,
            };
            if payload.is_none() {
                check_disks_readable(array).await?;
                payload = read_verified(array, members, place, checksum).await;
            }
            if is_directory(entry) && !array.is_offline() {
                // Without it, the blocks stay where they were moved from. Only a later checkpoint would have freed that.
                let listed = payload.and_then(|directory| pack::listed(header, &directory));
                for block in
                    listed.into_iter().flatten().filter(|_| !mutant::is(Mutant::DirectoryNotReplayed))
                {
                    contents.apply(&block.as_move(), Some(block.place), None, segments);
                }
                continue;
            }
            // Without its record, only the copy's blocks are lost, and the peer may repair them. Everything else stays
            // readable.
            if payload.is_none() && (array.is_offline() || !matches!(entry.content, Content::Shared { .. })) {
                if !array.is_read_only() {
                    return Err(lost);
                }
                salvage.lost_records += 1;
                if matches!(entry.content, Content::Volume { .. })
                    && contents.volumes.get(&entry.volume).is_some()
                {
                    continue;
                }
            }
        }
        let forgotten = match entry.content {
            Content::Hole { .. } => mutant::is(Mutant::HoleForgottenAtReplay),
            Content::VolumeDropped => mutant::is(Mutant::DropForgottenAtReplay),
            Content::Snapshot { .. } => mutant::is(Mutant::SnapshotForgottenAtReplay),
            _ => false,
        };
        if !forgotten {
            contents.apply(entry, place, payload.as_ref(), segments);
        }
    }
    Ok(())
}

/// Completes the map from a checkpoint's pages and the spilled records. Returns whether it is inconsistent, which only a read-only array may be.
pub(crate) async fn import_pages(
    array: &Array,
    checkpoints: &Checkpoints,
    reference: Option<CheckpointReference>,
) -> Result<bool, RecoveryError> {
    match checkpoints.import_pages(reference).await {
        Ok(false) if !array.is_read_only() => Err(RecoveryError::Inconsistent),
        Ok(is_consistent) => Ok(!is_consistent),
        Err(StoreError::OutOfSpace) => Err(RecoveryError::TooSmall),
        Err(_) => check_disks_readable(array).await.and(Err(RecoveryError::Checkpoint)),
    }
}

/// Fails if the disks are completely unreadable. Call it before treating unreadable data as lost.
async fn check_disks_readable(array: &Array) -> Result<(), RecoveryError> {
    match !array.is_read_only() && array.is_silent().await {
        _ if array.is_offline() => Err(RecoveryError::Offline),
        true => Err(RecoveryError::Silent),
        false => Ok(()),
    }
}

fn offline(_: ArrayError) -> RecoveryError {
    RecoveryError::Offline
}

/// Maximum retries after a read error on otherwise readable disks.
const MAX_REREADS: u32 = 3;
