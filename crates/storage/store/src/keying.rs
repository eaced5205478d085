//! Gives a pool keyed checksums ([`gemel_base::block_key`]), and converts the blocks that it has.
//!
//! The key is set at one instant, with no batch in flight, and is durable before the next batch.
//!
//! Invariants:
//! - A block has a keyed checksum exactly if its place was written after that instant. The others are *unconverted*.
//! - Only the cleaner moves an unconverted block, after a lookup and a check beyond its CRC ([`super::unkeyed`]).
//! - A move that was prepared before that instant is never written after it.
//!
//! The segment table tells which segments are left to convert, so nothing has to be saved for a restart.

use std::cell::{Cell, OnceCell};
use std::rc::Rc;
use std::time::Duration;

use gemel_array::ArrayError;
use gemel_array::superblock::KEYED_FORMAT;
use gemel_base::block_key::{BlockKey, BlockSecret};
use gemel_base::checksum::Crc32;
use gemel_base::event::{Event, Severity};
use gemel_base::runtime::Instant;
use gemel_message::message;

use super::compaction;
use super::mac::KeyRecord;
use super::map::KeyedSince;
use super::pool::Store;
use super::restripe::{self, RestripeProgress};
use super::root::{LogPosition, Root};
use super::segments::{Segment, SegmentState, SegmentTable};
use super::shared::Shared;

/// The state of the change to keyed checksums.
#[derive(Default)]
pub(super) struct Keying {
    /// The key with which both nodes of a pair name blocks to each other. It differs from the pool's only if the pool got
    /// its key in another cluster.
    pair_key: OnceCell<BlockKey>,
    is_requested: Cell<bool>,
    /// While blocks are converted: when that began, and the live blocks that were due then.
    run: Cell<Option<(Instant, u64)>>,
}

impl Keying {
    pub(super) fn pair_key(&self) -> Option<&BlockKey> {
        self.pair_key.get()
    }
}

#[doc(hidden)]
impl Store {
    /// Tells the store the secret that both nodes of its pair have. Only the first call counts.
    pub fn set_pair_secret(&self, secret: BlockSecret) {
        self.shared().keying.pair_key.get_or_init(|| BlockKey::new(secret));
    }

    /// Gives the pool keyed checksums, unless it has them or another call is doing so. Older blocks are then converted in the
    /// background. Earlier releases cannot open the pool afterwards.
    pub async fn use_keyed_checksums(&self, secret: BlockSecret) {
        let shared = self.shared();
        if shared.array.block_key().is_set() || shared.keying.is_requested.replace(true) {
            return;
        }
        // After an error the pool is offline.
        if set_key(shared, secret).await.is_ok() {
            start(shared);
        }
    }

    /// The progress of converting older blocks to keyed checksums, if it is under way.
    #[must_use]
    pub fn conversion_progress(&self) -> Option<RestripeProgress> {
        let shared = self.shared();
        let run = shared.keying.run.get()?;
        Some(RestripeProgress::of(run, due_blocks(shared), shared.runtime.now()))
    }

    /// Whether `block` is the data for which the other node has `checksum`.
    pub(super) fn has_peer_checksum(&self, block: &[u8], checksum: Crc32) -> bool {
        let mut keys = self.shared().keying.pair_key().into_iter().chain([self.array().block_key()]);
        // A plain CRC proves nothing. A resync then goes by versions alone.
        keys.any(|key| key.is_set() && key.checksum(block) == checksum)
    }
}

async fn set_key(shared: &Shared, secret: BlockSecret) -> Result<(), ArrayError> {
    shared.array.require_format(KEYED_FORMAT).await?;
    let _no_checkpoint = shared.checkpoints.lock().await;
    let _paused = shared.log.pause(&shared.progress);
    shared.progress.until(|| !shared.log.has_batches_in_flight() || shared.is_stopped()).await;
    let root =
        Root::decode(&shared.array.root()).filter(|_| !shared.is_stopped()).ok_or(ArrayError::Offline)?;
    let record = record_at(secret, &shared.log.position(), &shared.segments.table());
    shared.array.block_key().set(secret);
    shared.contents.borrow().set_keyed_since(record.since, &mut shared.segments.references());
    shared.log.begin_keyed(record);
    shared.array.commit(shared.log.authenticator().encode_root(&root)).await
}

/// The record of a key that applies to everything after `position`.
pub(super) fn record_at(secret: BlockSecret, position: &LogPosition, segments: &SegmentTable) -> KeyRecord {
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

/// Starts to convert the blocks and the map's tables that are left.
pub(super) fn start(shared: &Rc<Shared>) {
    let is_old_table = |segment: &Segment| {
        segment.state == SegmentState::Table && shared.segments.table().has_unconverted(segment)
    };
    if shared.array.block_key().is_set()
        && shared.segments.table().iter().any(|(_, segment)| is_old_table(segment))
    {
        compaction::request_rewrite(shared);
    }
    let blocks = due_blocks(shared);
    if blocks > 0 {
        shared.keying.run.set(Some((shared.runtime.now(), blocks)));
        shared.runtime.spawn(Box::pin(run(shared.clone())));
    }
}

fn is_due(shared: &Shared, segment: &Segment) -> bool {
    restripe::has_data(segment) && shared.segments.table().has_unconverted(segment)
}

fn due_blocks(shared: &Shared) -> u64 {
    restripe::live_blocks(shared, |segment| is_due(shared, segment))
}

/// Pauses while the pool is degraded, because parity then cannot correct what the check finds.
async fn run(shared: Rc<Shared>) {
    let report = |kind, message: gemel_message::Message| {
        (shared.events)(Event { severity: Severity::Info, kind, message: message.into() });
    };
    report("pool-checksums-converting", message!("store-checksums-converting"));
    loop {
        shared.array.changed().until(|| shared.array.is_whole() || shared.is_stopped()).await;
        if shared.is_stopped() {
            return;
        }
        // Restriping converts what it moves.
        if !shared.restripe.is_running() {
            restripe::leave(&shared, |segment| is_due(&shared, segment)).await;
            if !restripe::pass(&shared, |segment| is_due(&shared, segment)).await {
                break;
            }
        }
        // A pass visits every segment, and the last ones may wait hours for a scan of the map.
        let rest = Duration::from_micros(shared.segments.table().count() as u64);
        shared.runtime.sleep(restripe::RETRY + rest).await;
    }
    shared.keying.run.set(None);
    report("pool-checksums-converted", message!("store-checksums-converted"));
}
