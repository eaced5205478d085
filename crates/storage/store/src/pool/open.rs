//! Opens a pool: recovers it, connects its parts, and starts their tasks.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use gemel_array::mutant::{self, Mutant};
use gemel_array::superblock::FORMAT_VERSION;
use gemel_array::{Array, SegmentIndex};
use gemel_base::event::EventSink;
use gemel_base::runtime::LocalBoxFuture;
use gemel_base::runtime::RuntimeHandle;
use gemel_base::units::BLOCK_SIZE;
use gemel_format::mac::{Authenticator, KeyRecord};
use gemel_format::root::{LogPosition, MAX_RECOVERY_BOUNDARIES};

use super::{Parts, PoolError, Store};
use crate::base::env::Env;
use crate::base::options::StoreOptions;
use crate::io::log::{Chain, Log};
use crate::io::read::BlockReader;
use crate::io::unkeyed::UnkeyedReads;
use crate::policies::cleaner::Cleaner;
use crate::policies::compression::Compressor;
use crate::policies::defragment::Defragmenter;
use crate::policies::keying::{self, Keying};
use crate::policies::pace::Pace;
use crate::policies::restripe::Restripe;
use crate::policies::tiering::Tiering;
use crate::services::bitmaps::Bitmaps;
use crate::services::checkpoint::Checkpoints;
use crate::services::checkpointer::Checkpointer;
use crate::services::compaction::Compaction;
use crate::services::map_repair::MapRepair;
use crate::services::rebuild::Rebuilder;
use crate::services::recovery::{self, RecoveryError, RecoveryReport};
use crate::services::relocation::Relocator;
use crate::services::scrub::Scrubber;
use crate::services::sharing::Sharing;
use crate::state::contents::Contents;
use crate::state::damage::KnownDamage;
use crate::state::holes::HoleRetention;
use crate::state::space::{OpenPool, Space};
use crate::state::tiers::Tiers;
use gemel_segments::{Segment, SegmentState, SegmentTable, Segments};

impl Store {
    /// Recovers the pool on an open array, raises it to the current format, and starts its tasks. On a read-only array it
    /// starts none and writes nothing, and the store may only be read.
    pub fn open(
        array: Array,
        runtime: RuntimeHandle,
        options: StoreOptions,
        events: EventSink,
    ) -> LocalBoxFuture<'static, Result<(Self, RecoveryReport), PoolError>> {
        Box::pin(async move {
            let mut recovered = recovery::recover(&array, &*runtime, &options).await?;
            if !array.is_read_only() {
                array.raise_format(FORMAT_VERSION).await.map_err(|_| RecoveryError::Offline)?;
            }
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
            let identity = (array.pool(), array.log_key());
            let chain =
                Chain::new(identity, authenticator.clone(), &recovered.position, (segments, array.parity()));
            let must_import = recovered.pages.is_some() || recovered.contents.tree().spilled_blocks() > 0;
            let must_checkpoint = root.joints.len() >= MAX_RECOVERY_BOUNDARIES || must_import;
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
            let may_have_pages = recovered.pages.is_some()
                || root.checkpoint.is_none()
                    && (has_unkeyed_batches(&array, &recovered.position) || options.keeps_pages);
            let env = Env::new(array, runtime, options, events);
            let parts =
                Rc::new(Parts::connect(env, recovered.contents, recovered.segments, chain, replay_from));
            // The replayed log counts, because the next recovery would replay it again.
            parts.log.add_log_bytes(due_bytes.max(replayed_blocks * BLOCK_SIZE as u64));
            parts.contents.borrow().map.tables().attach(&parts.compaction);
            parts.rebuilder.resume();
            parts.checkpoints.set_pages_bytes(may_have_pages.then_some(0));
            if must_import {
                let importing = recovery::import_pages(&parts.env.array, &parts.checkpoints, recovered.pages);
                recovered.salvage.is_map_inconsistent = Box::pin(importing).await?;
            }
            let store = Self { parts: parts.clone(), salvage: recovered.salvage, expanding: Rc::default() };
            if parts.env.array.is_read_only() {
                return Ok((store, report));
            }
            parts.bitmaps.enable();
            if must_checkpoint {
                // The new checkpoint starts at the new incarnation, so it replaces all recovery boundaries.
                parts.checkpoints.write().await.map_err(|_| RecoveryError::Offline)?;
            } else {
                parts
                    .env
                    .array
                    .commit(authenticator.encode_root(&root))
                    .await
                    .map_err(|_| RecoveryError::Offline)?;
            }
            let (for_task, lost_entries) = (parts.clone(), recovered.lost_entries);
            parts
                .env
                .runtime
                .spawn(Box::pin(async move { for_task.scrubber.note_lost_blocks(&lost_entries).await }));
            parts.log.start();
            parts.checkpointer.start();
            parts.cleaner.start();
            parts.compaction.start();
            parts.rebuilder.start();
            parts.defragmenter.start();
            parts.restripe.start();
            parts.keying.start();
            parts.tiering.start();
            Ok((store, report))
        })
    }
}

/// Whether a release that reserved no space for tables may have written the log that ends at `end`. The format version cannot
/// tell, because a crash may come between its raising and the first checkpoint.
fn has_unkeyed_batches(array: &Array, end: &LogPosition) -> bool {
    KeyRecord::of(array).map_or(end.last_number, |record| record.last_number) > 0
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

impl Parts {
    /// Gives each part the lower ones that it uses. It starts no task.
    #[rustfmt::skip] // a table, with one part in each row
    fn connect(
        env: Rc<Env>,
        contents: Contents,
        table: SegmentTable,
        chain: Chain,
        replay_from: u64,
    ) -> Self {
        let last_checkpoint = table.iter().filter(|(_, info)| info.state == SegmentState::Checkpoint).count();
        let contents = Rc::new(RefCell::new(contents));
        let segments = Segments::new(table, env.work.clone(), env.progress.clone());
        let pool = OpenPool::new(env.clone(), contents.clone(), segments.clone());
        let space = Rc::new(Space::new(pool, last_checkpoint, env.work.clone()));
        let holes = Rc::new(HoleRetention::new(env.options.forget_holes_through));
        let damage = Rc::new(KnownDamage::default());
        let tiers = Tiers::new(&env, &segments);
        let log = Log::new(&env, &contents, &segments, &space, &tiers, chain.into());
        let unkeyed = UnkeyedReads::new(&env, &segments, &damage);
        let reader = BlockReader::new(&env, &contents, &segments, &damage, &tiers, &unkeyed);
        let checkpoints = Checkpoints::new(&env, &contents, &segments, &space, &holes, &log, replay_from.into());
        let map_repair = MapRepair::new(&env, &contents, &segments, &log, &checkpoints);
        let compaction = Compaction::new(&env, &contents, &segments, &space, &tiers, &log, &checkpoints, &map_repair);
        let checkpointer = Checkpointer::new(&env, &contents, &segments, &space, &log, &checkpoints, &map_repair, &compaction);
        let bitmaps = Bitmaps::new(&env, &contents, &segments, &space);
        let sharing = Sharing::new(&env, &contents, &segments, &space, &damage, &log, &reader);
        let relocator = Relocator::new(&env, &contents, &segments, &space, &damage, &log, &unkeyed, &checkpointer, &bitmaps, &sharing, &compaction);
        let scrubber = Scrubber::new(&env, &contents, &segments, &damage, &log, &reader, &checkpoints, &map_repair, &sharing, &relocator);
        let rebuilder = Rebuilder::new(&env, &contents, &segments, &space, &damage, &log, &checkpoints, &relocator, &scrubber);
        let cleaner = Cleaner::new(&env, &contents, &segments, &space, &log, &checkpointer, &relocator);
        let pace = Pace::new(&env, &space, &log);
        let defragmenter = Defragmenter::new(&env, &contents, &space, &tiers, &relocator);
        let tiering = Tiering::new(&env, &contents, &segments, &space, &tiers, &log, &compaction, &checkpointer, &relocator, &cleaner, &pace);
        let compressor = Compressor::new(&env, &contents, &segments, &space, &compaction, &relocator);
        let restripe = Restripe::new(&env, &segments, &tiers, &log, &unkeyed, &checkpoints, &compaction, &relocator, &cleaner, &pace);
        let keying = Keying::new(&env, &contents, &segments, &log, &checkpoints, &compaction, &relocator, &restripe);
        Self {
            env, contents, segments, space, holes, damage, log, unkeyed, reader,
            checkpoints, map_repair, compaction, checkpointer, bitmaps, sharing, #[cfg(test)] relocator, scrubber, rebuilder,
            cleaner, defragmenter, tiering, compressor, restripe, keying,
        }
    }
}
