//! Block sharing: a copy within the pool references the source's blocks instead of moving data.
//!
//! A copy logs the locations of its blocks, not their contents. Its log entries (`Content::Shared`) have records that
//! list locations and checksums, with the checksums bound to the blocks' new identities. The map takes these as extents
//! and returns them as ordinary entries, so reads, snapshots, resyncs and volume deletion are unaware of sharing. A
//! shared block counts as used for each volume that references it, so there is always space to unshare it. Two things
//! do depend on sharing:
//!
//! - A segment's headers list only the original writers of its blocks. The shared ranges are listed with the segment
//!   table (`segments`) and saved in checkpoints. Cleaning, scrubbing and rebuilding consult that list. A block that
//!   the cleaner moves is no longer shared.
//! - From the lookup in the source until the entry has settled, the locations are *pinned*. Their segments are not
//!   freed, and one that is cleaned in the meantime does not count as emptied. Only a few segments are pinned at a time
//!   so that the cleaner has other victims, because the entry itself may be waiting for the space that it frees.
//!
//! `volume` blocks writes to the source during a copy, and `mirror` handles a replica whose source differs.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::ops::Range;
use std::rc::{Rc, Weak};

use futures::future::join_all;

use gemel_array::{Array, Location, SegmentIndex};
use gemel_base::block_key::{BlockKey, BlockSecret};
use gemel_base::checksum::Crc32;
use gemel_base::units::{BLOCK_SIZE, BlockAddress, Version, VolumeId};
use gemel_format::runs::{Run, Runs, Source};
use gemel_map::{MapEntry, MapValue};
use gemel_store_api::{MAX_SHARED_BLOCKS, Prepared, SharedBlocks, StoreError};

use crate::base::env::Env;
use crate::base::part;
use crate::io::log::Log;
use crate::io::read::BlockReader;
use crate::state::contents::{self, Contents};
use crate::state::copies::PinnedBlocks;
use crate::state::damage::KnownDamage;
use crate::state::space::Space;
use gemel_segments::{Segments, SharedRange};

part! {
    /// The copies in flight.
    pub(crate) struct Sharing {
        found: RefCell<Vec<Weak<PinnedBlocks>>>,

        /// Whether dead ranges are being pruned.
        is_sweeping: Cell<bool>,
        /// The number of ranges when the last full sweep began.
        ranges_at_last_sweep: Cell<usize>,
        /// The key with which both nodes of a pair name blocks to each other. It differs from the pool's only if the pool got
        /// its key in another cluster.
        pair_key: RefCell<Option<BlockKey>>,
    }
    uses {
        env: Env, contents: RefCell<Contents>, segments: Segments, space: Space, damage: KnownDamage,
        log: Log, reader: BlockReader,
    }
}

impl Sharing {
    /// The locations that were looked up for an append, if they are still pinned.
    pub(crate) fn found(&self, blocks: &SharedBlocks) -> Option<Rc<PinnedBlocks>> {
        self.found.borrow().iter().filter_map(Weak::upgrade).find(|found| found.blocks == *blocks)
    }

    /// Looks up blocks; `None` if they cannot be shared.
    async fn look_up(
        self: &Rc<Self>,
        source: VolumeId,
        from: BlockAddress,
        count: u64,
    ) -> Result<Option<SourceLookup>, StoreError> {
        // During a rollback, the newest version of the blocks does not say since when the volume has shown them.
        let is_rolled_back = || {
            let contents = self.contents.borrow();
            let state = contents.volumes.get(&source).filter(|state| !state.is_dropping);
            state.map(|state| state.snapshots.rollback().is_some()).ok_or(StoreError::NoSuchVolume(source))
        };
        if is_rolled_back()? {
            return Ok(None);
        }
        let Runs { all: runs, newest, .. } =
            contents::query(&self.contents, source, None, |map, lineage| map.runs(lineage, from, count))
                .await?;
        if is_rolled_back()? {
            return Ok(None);
        }
        // Sharing would hide the damage. A copy meets it, and gets the block from the other node or fails.
        let origins = self.contents.borrow().ancestors(source).into_iter().map(|view| view.volume);
        let is_damaged =
            origins.chain([source]).any(|volume| self.damage.has_any(volume, from.0..from.0 + count));
        let is_shareable = !is_damaged
            && !runs
                .iter()
                .any(|run| matches!(run.source, Source::Lost | Source::Uncopied | Source::Compressed(_)));
        let segment = |run: &Run| Some(run.source.rows()?.0.segment());
        let segments = runs.iter().filter_map(segment).collect();
        Ok(is_shareable.then_some(SourceLookup { runs, segments, newest }))
    }

    /// Looks up blocks, and waits until their segments may be pinned, which the caller does without yielding. A lookup that exceeds the limit on pins must be the
    /// only one. Returns `None` immediately if `is_wanted` rejects them.
    async fn look_up_when_pinnable(
        self: &Rc<Self>,
        source: VolumeId,
        from: BlockAddress,
        count: u64,
        is_wanted: impl Fn(&SourceLookup) -> bool,
    ) -> Result<Option<SourceLookup>, StoreError> {
        let limit = self.space.shape().max_pinned_segments();
        loop {
            let found = self.look_up(source, from, count).await?;
            let Some(found) = found.filter(&is_wanted) else { return Ok(None) };
            let may_pin = || self.segments.may_pin_for_copy(&found.segments, limit);
            if may_pin() {
                return Ok(Some(found));
            }
            self.env.progress.until(|| self.env.is_stopped() || may_pin()).await;
            if self.env.is_stopped() {
                return Err(StoreError::Offline);
            }
        }
    }

    /// A checksum of the checksums that pinned blocks have with `key`. It reads only the blocks that are stored with other checksums.
    async fn digest(
        self: &Rc<Self>,
        source: VolumeId,
        runs: &[Run],
        key: &BlockKey,
    ) -> Result<Crc32, StoreError> {
        let (zeros, mut checksums) = (key.checksum(&[0; BLOCK_SIZE]), Vec::new());
        let has_key = |place: Location| match self.segments.table().is_unconverted(place) {
            true => !key.is_set(),
            false => key.is_same(self.env.array.block_key()),
        };
        for run in runs {
            match run.source.rows() {
                None => checksums.extend((0..run.count).map(|_| zeros)),
                Some((place, rows)) if has_key(place) && has_key(place.down(rows - 1)) => {
                    checksums.extend(run.source.checksums())
                }
                Some(_) => {
                    let data = self.reader.read_pinned(source, run).await?;
                    checksums.extend(data.chunks(BLOCK_SIZE).map(|block| key.checksum(block)));
                }
            }
        }
        Ok(Crc32::of(&Vec::from_iter(
            checksums.into_iter().flat_map(|checksum: Crc32| checksum.0.to_le_bytes()),
        )))
    }

    /// The keys of digests: the one that this node uses, and the one that the other node may use around an upgrade.
    fn digest_keys(&self) -> [BlockKey; 2] {
        let own = self.env.array.block_key();
        let keyed = self.pair_key.borrow().as_ref().unwrap_or(own).clone();
        if own.is_set() { [keyed, BlockKey::default()] } else { [BlockKey::default(), keyed] }
    }

    /// Makes pinned blocks available to an append.
    fn offer(&self, found: PinnedBlocks) -> Rc<PinnedBlocks> {
        let (found, mut all) = (Rc::new(found), self.found.borrow_mut());
        all.retain(|found| found.strong_count() > 0);
        all.push(Rc::downgrade(&found));
        found
    }

    /// Looks up and pins blocks for sharing. Returns `None` if they are better copied: scattered blocks would be listed for
    /// every segment, and read faster once they are contiguous.
    pub(crate) async fn find(
        self: &Rc<Self>,
        source: VolumeId,
        from: BlockAddress,
        count: u64,
        may_have_compressed: impl Fn(VolumeId) -> bool,
    ) -> Result<Option<Rc<PinnedBlocks>>, StoreError> {
        // This comes before the limit check: a sweep is needed most when there are too many ranges.
        self.sweep_if_many();
        // The other node may have compressed these blocks already.
        let origins = self.contents.borrow().ancestors(source).into_iter().map(|view| view.volume);
        let may_be_compressed = origins.chain([source]).any(may_have_compressed);
        // Or it may not have copied them from a foreign disk yet.
        if may_be_compressed
            || self.contents.borrow().source_of(source).is_some()
            || count == 0
            || count > MAX_SHARED_BLOCKS
            || self.segments.table().sharers().len() >= MAX_SHARERS
        {
            return Ok(None);
        }
        let limit = self.space.shape().max_pinned_segments().min(2 + (count / MIN_IN_SEGMENT) as usize);
        let is_contiguous = |lookup: &SourceLookup| lookup.segments.len() <= limit;
        let lookup = self.look_up_when_pinnable(source, from, count, is_contiguous).await?;
        let Some(lookup) = lookup else { return Ok(None) };
        let through = self.contents.borrow().volumes.get(&source).map_or(lookup.newest, |state| state.newest);
        let (runs, pin) = (lookup.runs, self.segments.pin_for_copy(lookup.segments));
        let digest = self.digest(source, &runs, &self.digest_keys()[0]).await?;
        let found = self.offer(PinnedBlocks {
            blocks: SharedBlocks { source, from, count, through, digest },
            runs,
            pin,
        });
        Ok(self.can_add_ranges(found.pin.segments()).await?.then_some(found))
    }

    /// Looks up and pins the blocks that another store found ([`Self::find`]), if they are identical here.
    pub(crate) async fn find_again(self: &Rc<Self>, blocks: &SharedBlocks) -> Prepared {
        let is_unchanged = |lookup: &SourceLookup| lookup.newest <= blocks.through;
        let [own, other] = self.digest_keys();
        for (is_again, key) in [(false, &own), (true, &own), (false, &other)] {
            // Earlier writes may not have settled.
            if is_again && self.log.flush().await.is_err() {
                break;
            }
            let lookup =
                self.look_up_when_pinnable(blocks.source, blocks.from, blocks.count, is_unchanged).await;
            let Ok(Some(SourceLookup { runs, segments, .. })) = lookup else { continue };
            let pin = self.segments.pin_for_copy(segments);
            if self.digest(blocks.source, &runs, key).await == Ok(blocks.digest) {
                let found = self.offer(PinnedBlocks { blocks: *blocks, runs, pin });
                // The primary has already decided to share. Here, exceeding the limit only triggers pruning of dead
                // ranges.
                let many = |segment: &SegmentIndex| {
                    self.segments.table().sharers().of(*segment).count()
                        >= max_ranges_per_segment(&self.env.array)
                };
                self.sweep(found.pin.segments().iter().copied().filter(many).collect());
                self.sweep_if_many();
                return Prepared::holding(found);
            }
        }
        Prepared::NOTHING
    }

    /// The live blocks that share data in a segment, which its headers do not list.
    pub(crate) async fn live_in(
        &self,
        segment: SegmentIndex,
    ) -> Result<Vec<(VolumeId, BlockAddress, MapEntry)>, StoreError> {
        let ranges: Vec<SharedRange> = self.segments.table().sharers().of(segment).collect();
        let mut live = Vec::new();
        for range in ranges {
            live.extend(self.live_of(segment, range).await?);
        }
        Ok(live)
    }

    /// The live blocks of one range.
    async fn live_of(
        &self,
        segment: SegmentIndex,
        range: SharedRange,
    ) -> Result<Vec<(VolumeId, BlockAddress, MapEntry)>, StoreError> {
        let (mut live, count) = (Vec::new(), u64::from(range.count));
        for first in (0..count).step_by(LOOKUPS_AT_A_TIME) {
            let some = first..count.min(first + LOOKUPS_AT_A_TIME as u64);
            live.extend(self.live_among(segment, range, some).await?);
        }
        Ok(live)
    }

    /// The live blocks in part of a range.
    async fn live_among(
        &self,
        segment: SegmentIndex,
        range: SharedRange,
        some: Range<u64>,
    ) -> Result<Vec<(VolumeId, BlockAddress, MapEntry)>, StoreError> {
        let look_up = |offset| {
            let (volume, address) = (range.volume, range.address.offset(offset));
            let lookup = self.contents.borrow().map.look_up_version(volume, address, range.version);
            async move { (address, lookup.await) }
        };
        let mut live = Vec::new();
        for (address, found) in join_all(some.map(look_up)).await {
            let is_here = |entry: &MapEntry| match entry.value {
                MapValue::Data { place, .. } => place.segment() == segment,
                MapValue::Hole | MapValue::Lost => false,
            };
            live.extend(found?.filter(is_here).map(|entry| (range.volume, address, entry)));
        }
        self.env.runtime.give_way().await;
        Ok(live)
    }

    /// Whether any block of a range is still live in a segment. If one is, it is usually the first.
    async fn is_live(&self, segment: SegmentIndex, range: SharedRange) -> Result<bool, StoreError> {
        let (mut next, count) = (0, u64::from(range.count));
        while next < count {
            let end = if next == 0 { 1 } else { count.min(next + LOOKUPS_AT_A_TIME as u64) };
            if !self.live_among(segment, range, next..end).await?.is_empty() {
                return Ok(true);
            }
            next = end;
        }
        Ok(false)
    }

    /// Whether more ranges may share blocks in these segments. Each range slows down cleaning and scrubbing, so their
    /// number is limited. Dead ranges are pruned first.
    async fn can_add_ranges(&self, segments: &BTreeSet<SegmentIndex>) -> Result<bool, StoreError> {
        let (limit, mut has_room) = (max_ranges_per_segment(&self.env.array), true);
        for segment in segments {
            let count = || self.segments.table().sharers().of(*segment).count();
            if count() >= limit {
                self.prune_dead_ranges(*segment).await?;
                has_room = has_room && count() < limit;
            }
        }
        Ok(has_room)
    }

    /// Prunes the ranges that have no live block in a segment.
    async fn prune_dead_ranges(&self, segment: SegmentIndex) -> Result<(), StoreError> {
        let all: Vec<SharedRange> = self.segments.table().sharers().of(segment).collect();
        for range in all {
            if !self.is_live(segment, range).await? {
                self.segments.references().unshare(segment, &range);
            }
        }
        Ok(())
    }

    /// Prunes the dead ranges of several segments in the background.
    fn sweep(self: &Rc<Self>, segments: BTreeSet<SegmentIndex>) {
        if segments.is_empty() || self.is_sweeping.replace(true) {
            return;
        }
        let swept = self.clone();
        self.env.runtime.spawn(Box::pin(async move {
            for segment in segments {
                // A range that cannot be looked up stays listed.
                if swept.env.is_stopped()
                    || swept.prune_dead_ranges(segment).await == Err(StoreError::Offline)
                {
                    break;
                }
            }
            swept.is_sweeping.set(false);
        }));
    }

    /// Prunes all segments when there are many ranges. The ranges of deleted copies otherwise stay listed until their
    /// segments are cleaned.
    fn sweep_if_many(self: &Rc<Self>) {
        let segments = self.segments.table();
        let sharers = segments.sharers();
        let due = (self.ranges_at_last_sweep.get() + MAX_SHARERS / 16).clamp(MAX_SHARERS / 2, MAX_SHARERS);
        if sharers.len() >= due {
            self.ranges_at_last_sweep.set(sharers.len());
            self.sweep(sharers.iter().map(|(segment, _)| segment).collect());
        }
    }

    pub(crate) fn set_pair_secret(&self, secret: BlockSecret) {
        self.pair_key.replace(Some(BlockKey::new(secret)));
    }

    /// Whether `block` is the data for which the other node has `checksum`.
    pub(crate) fn has_peer_checksum(&self, block: &[u8], checksum: Crc32) -> bool {
        let pair_key = self.pair_key.borrow();
        let mut keys = pair_key.iter().chain([self.env.array.block_key()]);
        // A plain CRC proves nothing. A resync then goes by versions alone.
        keys.any(|key| key.is_set() && key.checksum(block) == checksum)
    }
}

/// The result of a lookup in the source.
struct SourceLookup {
    runs: Vec<Run>,
    segments: BTreeSet<SegmentIndex>,
    /// The newest version of any of the blocks.
    newest: Version,
}

/// Maximum ranges per segment. It grows with the segment size.
fn max_ranges_per_segment(array: &Array) -> usize {
    let geometry = array.geometry();
    MAX_IN_SEGMENT.max(geometry.data_blocks(geometry.all_slots()) as usize / 48)
}

/// Maximum ranges in the pool. Each takes about 40 bytes.
const MAX_SHARERS: usize = 1 << 20;
/// Maximum ranges of a small segment.
const MAX_IN_SEGMENT: usize = 256;
/// Blocks are copied instead of shared if they average fewer than this per segment.
const MIN_IN_SEGMENT: u64 = 64;
const LOOKUPS_AT_A_TIME: usize = 64;
