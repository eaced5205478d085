//! The task that compresses: it examines each volume's new blocks once they are cold, in address order, including those that only
//! snapshots keep.
//!
//! It moves blocks as the cleaner does, so a block that is overwritten meanwhile stays overwritten. Incompressible blocks stay
//! where they are. It takes a third of the time, unless it was asked for, follows a copy, or space is low (`pressure`).

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use futures::future::select;

use gemel_array::Tier;
use gemel_base::runtime::{Instant, compute};
use gemel_base::units::{BLOCK_SIZE, VolumeId};
use gemel_store_api::StoreError;
use gemel_store_api::outlook::Compression;

use super::backlog::{Backlog, Writes};
use super::{Urgency, frame, pressure};
use crate::background::{self, Block, LookupTime};
use crate::compaction;
use crate::log::Item;
use crate::shared::Shared;

/// When a volume's generation was closed, and how long the pass before it took.
#[derive(Clone, Copy)]
struct Timing {
    closed_at: Instant,
    last_pass: Duration,
}

pub(super) async fn run(shared: Rc<Shared>) {
    let (compressor, mut timings) = (&shared.compressor, BTreeMap::new());
    let (counts, used_blocks) = (&compressor.pressure, || shared.contents.borrow().used_blocks());
    while !shared.is_stopped() {
        let (wanted, urgency) = (compressor.wanted.wait(), compressor.requested.take());
        compressor.is_sweeping.set(true);
        compressor.is_urgent.set(urgency.is_some());
        let (volumes, used_before) =
            (Vec::from_iter(compressor.volumes.borrow().keys().copied()), used_blocks());
        timings.retain(|volume, _| volumes.binary_search(volume).is_ok());
        counts.copied.borrow_mut().retain(|volume, _| volumes.binary_search(volume).is_ok());
        let urgent = match urgency {
            None => Vec::new(),
            Some(Urgency::Now) => pressure::candidates(&shared),
            Some(Urgency::ForResync) => volumes.clone(),
        };
        for volume in volumes {
            let timing = Timing { closed_at: shared.runtime.now(), last_pass: Duration::ZERO };
            let is_urgent = urgent.binary_search(&volume).is_ok() || pressure::has_long_copy(&shared, volume);
            let copied = if is_urgent { counts.copied_blocks(volume) } else { 0 };
            sweep(&shared, volume, timings.entry(volume).or_insert(timing), is_urgent).await;
            counts.copied.borrow_mut().entry(volume).and_modify(|blocks| *blocks -= copied);
        }
        let is_needed = urgency.is_some() || shared.space.is_nearly_full();
        count_savings(&shared, if is_needed { 0 } else { used_blocks() / MERGE_PART }).await;
        compressor.is_sweeping.set(false);
        counts.note_sweep(compressor.is_urgent.take(), [used_before, used_blocks()], shared.runtime.now());
        pressure::review(&shared);
        shared.progress.notify();
        select(wanted, shared.runtime.sleep(cold_age(&shared) / LOOKS_PER_AGE)).await;
        shared.runtime.give_way().await;
    }
}

/// Merges an on-disk map if that would correct the space of more than `min_blocks`.
async fn count_savings(shared: &Rc<Shared>, min_blocks: u64) {
    let unmerged = &shared.compressor.pressure.unmerged;
    if unmerged.get() > min_blocks {
        // After an error, the savings count when later merges reach them.
        let _ = compaction::count_savings(shared).await;
        unmerged.take();
    }
}

fn cold_age(shared: &Shared) -> Duration {
    let age = shared.compressor.cold_age.get().unwrap_or(COLD_AGE);
    if shared.space.is_nearly_full() { age / 60 } else { age }
}

fn is_chosen(shared: &Shared, volume: VolumeId, is_urgent: bool) -> bool {
    let is_on = |own: &Compression| *own == Compression::On || is_urgent;
    shared.compressor.volumes.borrow().get(&volume).is_some_and(is_on)
        && shared.contents.borrow().volumes.get(&volume).is_some_and(|state| !state.is_dropping)
        && shared.log.allows_dense_format()
        && !shared.is_stopped()
}

/// Changes a volume's backlog, which begins with its first use.
fn with_backlog<T>(shared: &Shared, volume: VolumeId, change: impl FnOnce(&mut Backlog) -> T) -> Option<T> {
    let mut contents = shared.contents.borrow_mut();
    let (blocks, state) = (contents.plain_blocks(volume), contents.volumes.get_mut(&volume)?);
    Some(change(state.backlog.get_or_insert_with(|| Backlog::of_all(state.newest, blocks))))
}

/// Examines the generations of a volume that are due.
async fn sweep(shared: &Rc<Shared>, volume: VolumeId, timing: &mut Timing, is_urgent: bool) {
    for _ in (0..2).take_while(|_| is_chosen(shared, volume, is_urgent)) {
        let began = shared.runtime.now();
        if with_backlog(shared, volume, Backlog::close) == Some(true) {
            timing.closed_at = began;
        }
        // A pass reads the volume's map, however few blocks are new.
        let age = cold_age(shared).max(timing.last_pass * REST_FACTOR).min(MAX_AGE);
        if !is_urgent && began.since(timing.closed_at) < age {
            break;
        }
        while let Some(writes) = with_backlog(shared, volume, |backlog| backlog.closed.clone()).flatten() {
            if !is_chosen(shared, volume, is_urgent) {
                return;
            }
            let step_began = shared.runtime.now();
            let Ok(count) = step(shared, volume, &writes).await else { return };
            let is_hurried =
                is_urgent || shared.compressor.requested.get().is_some() || shared.space.is_nearly_full();
            let worked = shared.runtime.now().since(step_began);
            timing.last_pass = shared.runtime.now().since(began);
            if shared.has_tree() {
                shared.compressor.pressure.unmerged.update(|blocks| blocks + count);
            }
            if shared.space.is_nearly_full() {
                // Writes cannot wait for the end of a long pass.
                count_savings(shared, shared.space.shape().usable_blocks() / MERGE_PART).await;
            }
            shared.runtime.sleep(if is_hurried { Duration::ZERO } else { worked * 2 }).await;
        }
    }
}

/// Examines the first of the blocks that `writes` may have written. Returns how many it has compressed, or may have
/// replaced compressed ones.
async fn step(shared: &Rc<Shared>, volume: VolumeId, writes: &Writes) -> Result<u64, StoreError> {
    let found_at = LookupTime::now(shared);
    let lookup = shared.contents.borrow().map.versions_from(volume, writes.blocks.start);
    let (mut blocks, next) = lookup.await?;
    blocks.retain(|block| {
        let is_new = (writes.versions.0..=writes.versions.1).contains(&block.identity.version);
        is_new && writes.blocks.contains(&block.identity.address.0) && !block.place.is_packed()
    });
    // A later pass examines these.
    for Block { identity, .. } in
        blocks.extract_if(.., |block| shared.segments.table().is_unconverted(block.place))
    {
        shared.compressor.pressure.note_examined(1, 0);
        with_backlog(shared, volume, |backlog| {
            backlog.note_write(identity.address.0..identity.address.0 + 1, identity.version)
        });
    }
    let (mut compressed, window) = (0, WINDOW_BLOCKS.min(shared.space.segment_blocks() as usize));
    // The fast tier keeps its blocks, if it has the space.
    let (fast, others): (Vec<Block>, _) =
        blocks.iter().partition(|block| shared.array.tier_of(block.place.segment()) == Tier::Fast);
    for (some, is_fast) in
        fast.chunks(window).map(|some| (some, true)).chain(others.chunks(window).map(|some| (some, false)))
    {
        let moves = compress(shared, read(shared, some, found_at).await?).await;
        compressed += moves.len() as u64;
        if !(moves.is_empty() || is_fast && background::move_up(shared, moves.clone(), found_at).await) {
            move_down(shared, moves, found_at).await?;
        }
    }
    with_backlog(shared, volume, |backlog| {
        let count = writes.count.saturating_sub(blocks.len() as u64);
        let rest = next.map(|next| next..writes.blocks.end).filter(|rest| !rest.is_empty());
        backlog.closed = rest.map(|blocks| Writes { blocks, count, ..*writes });
    });
    shared.compressor.pressure.note_examined(blocks.len() as u64, compressed);
    let has_savings = shared.contents.borrow().saved_blocks(Some(volume)) > 0;
    Ok(if has_savings { blocks.len() as u64 } else { compressed })
}

/// The moves of `blocks`. One that has moved since the lookup, or is on a failed disk, is read as for a host. Otherwise it would
/// never be examined.
async fn read(shared: &Rc<Shared>, blocks: &[Block], found_at: LookupTime) -> Result<Vec<Item>, StoreError> {
    let mut found = background::read(shared, blocks, found_at).await.into_iter().peekable();
    let mut all = Vec::with_capacity(blocks.len());
    for block in blocks {
        match found.next_if(|item| item.entry.identity() == block.identity) {
            None => all.extend(background::read_again(shared, block.identity).await?),
            item => all.extend(item),
        }
    }
    Ok(all)
}

/// The moves of those blocks that get smaller.
async fn compress(shared: &Shared, plain: Vec<Item>) -> Vec<Item> {
    let mut moves = Vec::new();
    for some in plain.chunks(BLOCKS_PER_JOB).map(<[Item]>::to_vec) {
        let compressed =
            |item: Item| Some(Item { payload: Some(frame::compress(item.payload.as_ref()?)?), ..item });
        let bytes = some.len() * BLOCK_SIZE * COMPRESSION_COST;
        moves.extend(
            compute(&*shared.runtime, bytes, move || Vec::from_iter(some.into_iter().filter_map(compressed)))
                .await,
        );
        shared.runtime.give_way().await;
    }
    moves
}

/// Waits for space while the cleaner can free any.
async fn move_down(shared: &Shared, moves: Vec<Item>, found_at: LookupTime) -> Result<(), StoreError> {
    for _ in (0..MAX_TRIES).take_while(|_| !found_at.is_outdated(shared)) {
        match background::move_down(shared, moves.clone(), found_at).await {
            Err(StoreError::OutOfSpace) => compaction::request_merge(shared, compaction::Effort::Thorough),
            done => return done,
        };
        shared.progress.notify();
        shared.runtime.sleep(RETRY).await;
    }
    Err(StoreError::OutOfSpace)
}

const COLD_AGE: Duration = Duration::from_secs(3600);
const MAX_AGE: Duration = Duration::from_secs(24 * 3600);
const LOOKS_PER_AGE: u32 = 60;
/// The next pass over a volume waits this many times as long as the last one took.
const REST_FACTOR: u32 = 8;
/// The map is merged for the savings once this part of the pool's blocks has been compressed.
const MERGE_PART: u64 = 64;
/// Blocks that are read and moved together: 4 MiB.
const WINDOW_BLOCKS: usize = 1024;
/// Host I/O waits behind one job, about half a millisecond.
const BLOCKS_PER_JOB: usize = 16;
/// Compressing a block takes as long as copying this many.
const COMPRESSION_COST: usize = 64;
const MAX_TRIES: u32 = 600;
const RETRY: Duration = Duration::from_millis(100);
