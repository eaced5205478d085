//! The tasks that write the log: they write batches, flush them, and settle them in order.
//!
//! The writer starts a batch when there is data and space for it, and each batch is one task. The flusher makes all
//! written batches durable with a single flush (group commit). Only then are they applied to the map and acknowledged,
//! in order.

use std::rc::Rc;

use futures::FutureExt;
use futures::future::{Either, select};

use gemel_array::Tier;
use gemel_array::mutant::{self, Mutant};
use gemel_base::runtime::yield_now;
use gemel_base::units::BLOCK_SIZE;

use super::assembly::{MIN_EXTENT_BLOCKS, Settling};
use super::chain::{Batch, BatchResources};
use super::staging::{StagedPayload, header_rows};
use super::{CLEANING, FOREGROUND, PROMOTION};
use crate::batch::{Content, Entry};
use crate::map::MapExtent;
use crate::shared::Shared;
use crate::space::Space;
use crate::statistics::add;
use crate::{cleaner, restripe, tiering};
use gemel_store_api::StoreError;

/// Starts the tasks.
pub(crate) fn start(shared: &Rc<Shared>) {
    shared.runtime.spawn(Box::pin(run_writer(shared.clone())));
    shared.runtime.spawn(Box::pin(run_flusher(shared.clone())));
    shared.runtime.spawn(Box::pin(watch_array(shared.clone())));
}

async fn run_writer(shared: Rc<Shared>) {
    // The timer outlasts batches, because setting one after each lone write costs two system calls.
    let (mut quiet_since, mut seal_timer) = (None, None);
    while !shared.is_stopped() {
        let work = shared.log.work.wait();
        if shared.array.is_offline() {
            return;
        }
        if shared.log.is_paused.get() {
            work.await;
            continue;
        }
        if [FOREGROUND, CLEANING, PROMOTION].into_iter().any(|queue| start_batch(&shared, queue)) {
            quiet_since = None;
            continue;
        }
        // No batch was started: there is nothing to write, or no space until the cleaner is done.
        if shared.log.chain.borrow().needs_seal() {
            let now = shared.runtime.now();
            let left = shared.options.seal_delay.saturating_sub(now.since(*quiet_since.get_or_insert(now)));
            let timer = seal_timer.get_or_insert_with(|| shared.runtime.sleep(left));
            if matches!(select(work, timer).await, Either::Right(_)) {
                seal_timer = None;
                let is_due = |since: &mut _| shared.runtime.now().since(*since) >= shared.options.seal_delay;
                if quiet_since.take_if(is_due).is_some() {
                    seal(&shared);
                }
            }
        } else if let Some(hold) = shared.log.pacing.hold(shared.runtime.now()) {
            select(work, shared.runtime.sleep(hold)).await;
        } else {
            work.await;
        }
    }
}

/// Starts the next batch of `queue` if one is due and there is space for it.
fn start_batch(shared: &Rc<Shared>, queue: usize) -> bool {
    // Host batches settle behind batches of moves, so those overlap only while hosts depend on the cleaner.
    let is_urgent = shared.log.is_cleaning_urgent();
    // On hard disks, fewer batches are taller.
    let limit = if shared.options.has_hard_disks && !shared.tiering.is_on() { 2 } else { usize::MAX };
    let max_in_flight =
        if queue == FOREGROUND || is_urgent { shared.options.max_in_flight.min(limit) } else { 1 };
    if !shared.log.chain.borrow().should_start(queue, max_in_flight) {
        return false;
    }
    if queue == FOREGROUND && shared.contents.borrow().is_map_behind() {
        shared.progress.notify(); // compaction has to catch up
        return false;
    }
    if queue == FOREGROUND && shared.log.pacing.hold(shared.runtime.now()).is_some() {
        return false;
    }
    let started = build(shared, queue);
    if queue == PROMOTION {
        return started;
    }
    shared.log.stalled[queue].set(!started);
    if !started {
        add(&shared.statistics.stalls, u64::from(queue == FOREGROUND));
        shared.progress.notify(); // the cleaner has to free space
    }
    started
}

/// Writes a seal if it is still needed; the batch is empty if nothing is queued. While writes wait for the cleaner, the
/// cleaner's head has space for it.
fn seal(shared: &Rc<Shared>) {
    if shared.log.chain.borrow().needs_seal()
        && !shared.log.is_paused.get()
        && !mutant::is(Mutant::SealOmitted)
    {
        // Throttled host writes must not bypass the throttle in this batch.
        let heads = if shared.log.pacing.hold(shared.runtime.now()).is_some() {
            [CLEANING, FOREGROUND]
        } else {
            [FOREGROUND, CLEANING]
        };
        let heads =
            heads.into_iter().filter(|head| *head == FOREGROUND || !mutant::is(Mutant::SealNeedsRoom));
        let _sealed = heads.into_iter().any(|head| build(shared, head));
    }
}

fn build(shared: &Rc<Shared>, queue: usize) -> bool {
    if shared.array.is_offline() {
        return false;
    }
    let (members, reserves) = (shared.space.members_for_writing(), shared.space.head_reserves());
    let (now, fast) = (shared.runtime.now(), tiering::state(shared));
    let may_bypass =
        fast.is_writable && reserves.may_allocate(FOREGROUND, shared.segments.table().free_count());
    let is_left = |head, segment, members| {
        // A disk that has joined lacks the segment's contents.
        shared.array.is_unproven(segment)
            || restripe::is_outgrown(shared, members)
            || shared.segments.table().has_unconverted(&shared.segments.get(segment))
            || (head == FOREGROUND && fast.is_misplaced(shared.array.tier_of(segment)))
    };
    // A slower cleaner needs more checkpoints, which are cheap only if the map is on disk.
    let may_slow_down = queue == CLEANING && shared.has_tree() && !shared.log.is_cleaning_urgent();
    let has_short_moves = may_slow_down && cleaner::is_costly(shared);
    let mut by_tier = [members; 2];
    by_tier[Tier::Fast as usize] = tiering::members(shared);
    let resources = BatchResources {
        segments: &shared.segments,
        rows: shared.array.geometry().rows,
        members: by_tier,
        parity: shared.array.parity(),
        live: shared.array.live(),
        reserves,
        now,
        is_left: &is_left,
        is_fast_writable: fast.is_writable,
        has_fast_room: fast.has_room,
        bypasses: &|volume| may_bypass && shared.tiering.is_kept_off(volume),
        has_hard_disks: shared.options.has_hard_disks,
        allows_narrow_stripes: shared.log.allows_narrow_stripes.get(),
        allows_dense_format: shared.log.allows_dense_format(),
        has_short_moves,
    };
    // On hard disks, going back to write the header would take as long as writing the payload.
    let may_stage = resources.allows_dense_format && !resources.has_hard_disks && !shared.tiering.is_on();
    if queue == CLEANING && may_stage && shared.log.chain.borrow().should_stage() {
        let Some(payload) = shared.log.chain.borrow_mut().stage(&resources) else { return false };
        shared.runtime.spawn(Box::pin(write_staged(shared.clone(), payload)));
        return true;
    }
    let Some(batch) = shared.log.chain.borrow_mut().build(queue, &resources) else { return false };
    if queue == FOREGROUND {
        shared.log.pacing.spend(batch.blocks, now);
    }
    shared.runtime.spawn(Box::pin(write_batch(shared.clone(), batch)));
    true
}

async fn write_staged(shared: Rc<Shared>, payload: StagedPayload) {
    let array = shared.array.clone();
    let writing = async move { payload.write(&array).await };
    if crate::mutant::is(crate::mutant::Mutant::ChainedBeforeStaged) {
        shared.runtime.spawn(Box::pin(writing.map(drop)));
    } else if writing.await.is_err() {
        return;
    }
    let joined = shared.log.chain.borrow_mut().join_staged(&shared.segments, shared.runtime.now());
    if let Some(batch) = joined {
        shared.log.work.notify();
        write_batch(shared, batch).await;
    }
}

async fn write_batch(shared: Rc<Shared>, batch: Batch) {
    let blocks = batch.blocks;
    add(&shared.statistics.batches, 1);
    add(&shared.statistics.log_blocks, blocks);
    shared.checkpoints.add_log_bytes(blocks * BLOCK_SIZE as u64);
    let (columns, tags) = batch.stripe.into_columns(&*shared.runtime).await;
    let rows = header_rows(batch.layout, batch.staged_header_blocks.unwrap_or(0));
    let rows = |slot| if batch.staged_header_blocks.is_some() { rows(slot) } else { 0..u32::MAX };
    let write =
        || shared.array.write_stripe_part((batch.segment, batch.first_row), batch.layout, columns, rows);
    let written = match shared.array.require_format(batch.format).await {
        Ok(()) => write().await,
        Err(error) => Err(error),
    };
    if written.is_ok() {
        shared.log.chain.borrow_mut().mark_written(batch.number, tags);
        shared.log.written.notify();
        shared.log.work.notify();
    }
    // Otherwise the array is offline, and `watch_array` fails everything in flight.
}

async fn run_flusher(shared: Rc<Shared>) {
    loop {
        let written = shared.log.written.wait();
        if shared.is_stopped() {
            return;
        }
        let through = shared.log.chain.borrow().written_through();
        if through == shared.log.durable() {
            written.await;
            continue;
        }
        let began = shared.runtime.now();
        if !mutant::is(Mutant::AcknowledgeBeforeFlush) && shared.array.flush_written().await.is_err() {
            return;
        }
        shared.log.flush_latency.borrow_mut().record(shared.runtime.now().since(began).as_nanos() as u64);
        settle(&shared, through).await;
    }
}

/// Applies and acknowledges the batches up to `through`, in order. A batch counts as durable only when all of it has
/// been applied, so no checkpoint starts in the middle of one.
async fn settle(shared: &Shared, through: u64) {
    loop {
        let Some(mut items) = shared.log.chain.borrow_mut().begin_settling(through) else { break };
        let mut index = 0;
        while index < items.len() {
            if let Some((extent, records)) = take_extent(&mut items[index..]) {
                let items = &items[index..][..records];
                shared.contents.borrow_mut().apply_extent(
                    &items[0].entry,
                    extent,
                    &mut shared.segments.references(),
                );
                release_reservation(&shared.space, items);
                index += items.len();
                continue;
            }
            let item = &items[index];
            index += 1;
            let next = items.get(index).map(|next| &next.entry);
            if shared.contents.borrow_mut().drop_with_next(&item.entry, next) {
                continue;
            }
            let apply = |entry: &Entry, payload| {
                shared.contents.borrow_mut().apply(
                    entry,
                    item.place,
                    payload,
                    &mut shared.segments.references(),
                )
            };
            let mut rest = apply(&item.entry, item.payload.as_ref());
            while let Some(entry) = rest {
                yield_now().await;
                rest = apply(&entry, None);
            }
            if let Content::Hole { count } = item.entry.content {
                shared.contents.borrow_mut().hole_settled(item.entry.volume, item.entry.address, count);
            }
            release_reservation(&shared.space, std::slice::from_ref(item));
        }
        let trackers = shared.log.chain.borrow_mut().finish_settling(shared.runtime.now());
        trackers.iter().for_each(|tracker| tracker.part_settled());
    }
    shared.progress.notify();
    shared.log.work.notify();
}

/// The extent that the first records form, if it is long enough to be worth applying as one, and their number.
fn take_extent(items: &mut [Settling]) -> Option<(MapExtent, usize)> {
    let (checksums, place) = (std::mem::take(&mut items[0].checksums), items[0].place?);
    let (first, items) = (&items[0].entry, &*items);
    if !checksums.is_empty() {
        return Some((MapExtent { version: first.version, place, checksums }, 1));
    }
    let checksum_at = |(offset, item): (u32, &Settling)| {
        let Entry { volume, address, version, content: Content::Data { checksum } } = item.entry else {
            return None;
        };
        let is_next =
            (volume, address, version) == (first.volume, first.address.offset(offset.into()), first.version);
        (is_next && item.checksums.is_empty() && item.place == Some(place.down(offset))).then_some(checksum)
    };
    let checksums = || (0..).zip(items).map_while(checksum_at);
    checksums().nth(MIN_EXTENT_BLOCKS - 1)?;
    let extent = MapExtent { version: first.version, place, checksums: checksums().collect() };
    let records = extent.checksums.len();
    Some((extent, records))
}

/// Releases the space that was reserved for records of one volume.
fn release_reservation(space: &Space, items: &[Settling]) {
    let blocks: u64 = items.iter().map(|item| u64::from(item.new_blocks)).sum();
    if blocks > 0 && !mutant::is(Mutant::ReservationLeaks) {
        space.release(items[0].entry.volume, blocks);
    }
}

/// Fails all pending appends when the array goes offline or the store stops.
async fn watch_array(shared: Rc<Shared>) {
    let changed = shared.array.changed().clone();
    changed.until(|| shared.array.is_offline() || shared.is_stopped()).await;

    shared.log.chain.borrow_mut().fail_everything(&StoreError::Offline);
    shared.stop();
}
