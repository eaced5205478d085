//! Gives a pool keyed checksums ([`gemel_base::block_key`]), and converts the blocks that it has.
//!
//! The key is set at one instant, with no batch in flight, and is durable before the next batch.
//!
//! Invariants:
//! - A block has a keyed checksum exactly if its place was written after that instant. The others are *unconverted*.
//! - Only the cleaner moves an unconverted block, after a lookup and a check beyond its CRC ([`crate::io::unkeyed`]).
//! - A move that was prepared before that instant is never written after it.
//!
//! The segment table tells which segments are left to convert, so nothing has to be saved for a restart.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use gemel_array::ArrayError;
use gemel_base::block_key::BlockSecret;
use gemel_base::event::Severity;
use gemel_base::runtime::Instant;
use gemel_format::mac::KeyRecord;
use gemel_format::root::{LogPosition, Root};
use gemel_map::KeyedSince;
use gemel_message::message;
use gemel_store_api::pool::RebuildReport;

use crate::base::env::Env;
use crate::base::part;
use crate::io::log::Log;
use crate::policies::restripe::{self, RETRY, Restripe};
use crate::services::checkpoint::Checkpoints;
use crate::services::compaction::Compaction;
use crate::services::relocation::Relocator;
use crate::state::contents::Contents;
use gemel_segments::{Segment, SegmentState, SegmentTable, Segments};

part! {
    /// The state of the change to keyed checksums.
    pub(crate) struct Keying {
        is_requested: Cell<bool>,
        /// While blocks are converted: when that began, and the live blocks that were due then.
        run: Cell<Option<(Instant, u64)>>,
    }
    uses {
        env: Env, contents: RefCell<Contents>, segments: Segments, log: Log, checkpoints: Checkpoints,
        compaction: Compaction, relocator: Relocator, restripe: Restripe,
    }
}

impl Keying {
    pub(crate) async fn use_keyed_checksums(self: &Rc<Self>, secret: BlockSecret) {
        if self.env.array.block_key().is_set() || self.is_requested.replace(true) {
            return;
        }
        // After an error the pool is offline.
        if self.set_key(secret).await.is_ok() {
            self.start();
        }
    }

    pub(crate) fn conversion_progress(&self) -> Option<RebuildReport> {
        let run = self.run.get()?;
        let progress = RebuildReport::of(run, self.due_blocks(), self.env.runtime.now());
        Some(if self.env.array.is_whole() { progress } else { progress.paused() })
    }

    async fn set_key(&self, secret: BlockSecret) -> Result<(), ArrayError> {
        let _no_checkpoint = self.checkpoints.lock().await;
        let _paused = self.log.pause();
        self.env.progress.until(|| !self.log.has_batches_in_flight() || self.env.is_stopped()).await;
        let root = Root::decode(&self.env.array.root())
            .filter(|_| !self.env.is_stopped())
            .ok_or(ArrayError::Offline)?;
        let record = record_at(secret, &self.log.position(), &self.segments.table());
        self.env.array.block_key().set(secret);
        self.contents.borrow().set_keyed_since(record.since, &mut self.segments.references());
        self.log.begin_keyed(record);
        self.env.array.commit(self.log.authenticator().encode_root(&root)).await
    }

    /// Starts to convert the blocks and the map's tables that are left.
    pub(crate) fn start(self: &Rc<Self>) {
        let is_old_table = |segment: &Segment| {
            segment.state == SegmentState::Table && self.segments.table().has_unconverted(segment)
        };
        if self.env.array.block_key().is_set()
            && self.segments.table().iter().any(|(_, segment)| is_old_table(segment))
        {
            // Every table is replaced.
            self.compaction.begin_pass(None, false);
        }
        let blocks = self.due_blocks();
        if blocks > 0 {
            self.run.set(Some((self.env.runtime.now(), blocks)));
            self.env.runtime.spawn(Box::pin(self.clone().run()));
        }
    }

    fn is_due(&self, segment: &Segment) -> bool {
        restripe::has_data(segment) && self.segments.table().has_unconverted(segment)
    }

    fn due_blocks(&self) -> u64 {
        self.restripe.live_blocks(|segment| self.is_due(segment))
    }

    /// Pauses while the pool is degraded, because parity then cannot correct what the check finds.
    async fn run(self: Rc<Self>) {
        let report = |kind, message: gemel_message::Message| {
            self.env.report(Severity::Info, kind, message);
        };
        report("pool-checksums-converting", message!("store-checksums-converting"));
        loop {
            self.env.array.changed().until(|| self.env.array.is_whole() || self.env.is_stopped()).await;
            if self.env.is_stopped() {
                return;
            }
            // Restriping converts what it moves.
            if !self.restripe.is_running() {
                self.relocator.leave(|index| self.is_due(&self.segments.get(index))).await;
                if !self.restripe.pass(None, |segment| self.is_due(segment)).await {
                    break;
                }
            }
            // A pass visits every segment, and the last ones may wait hours for a scan of the map.
            let rest = Duration::from_micros(self.segments.table().count() as u64);
            self.env.runtime.sleep(RETRY + rest).await;
        }
        self.run.set(None);
        report("pool-checksums-converted", message!("store-checksums-converted"));
    }
}

/// The record of a key that applies to everything after `position`.
pub(crate) fn record_at(secret: BlockSecret, position: &LogPosition, segments: &SegmentTable) -> KeyRecord {
    let heads = std::array::from_fn(|index| {
        let head = position.heads[index / 2];
        let (segment, row) = [(head.current, head.free_row()), (head.next, 0)][index % 2];
        (segment.map_or(0, |segment| segment.generation as u32), row)
    });
    let since = match segments.total_live_space() {
        0 => KeyedSince::default(),
        _ => KeyedSince { generation: segments.next_generation() as u32, heads },
    };
    KeyRecord { secret, last_number: position.last_number, since }
}
