//! The tasks that write the log: they write batches, flush them, and settle them in order.
//!
//! The writer starts a batch when there is data and space for it, and each batch is one task. The flusher makes all
//! written batches durable with a single flush (group commit). Only then are they applied to the map and acknowledged,
//! in order.

use std::rc::Rc;

use futures::future::{Either, select};

use gemel_array::mutant::{self, Mutant};
use gemel_base::runtime::yield_now;

use super::batch::{Content, HEADS};
use super::log::{Batch, BatchResources, CLEANING, FOREGROUND};
use super::shared::{Shared, add};
use gemel_store_api::StoreError;

/// Starts the tasks.
pub(super) fn start(shared: &Rc<Shared>) {
    shared.runtime.spawn(Box::pin(run_writer(shared.clone())));
    shared.runtime.spawn(Box::pin(run_flusher(shared.clone())));
    shared.runtime.spawn(Box::pin(watch_array(shared.clone())));
}

async fn run_writer(shared: Rc<Shared>) {
    while !shared.stopped.get() {
        let work = shared.work.wait();
        if shared.array.is_offline() {
            return;
        }
        if (0..HEADS).any(|head| start_batch(&shared, head)) {
            continue;
        }
        // No batch was started: there is nothing to write, or no space until the cleaner is done.
        if needs_seal(&shared) {
            match select(work, shared.runtime.sleep(shared.options.seal_delay)).await {
                Either::Left(_) => {}
                Either::Right(_) => seal(&shared),
            }
        } else {
            work.await;
        }
    }
}

/// Starts the next batch of `head` if one is due and there is space for it.
fn start_batch(shared: &Rc<Shared>, head: usize) -> bool {
    if !shared.log.borrow().should_start(head, shared.options.max_in_flight) {
        return false;
    }
    if head == FOREGROUND && shared.is_map_behind() {
        shared.progress.notify(); // compaction has to catch up
        return false;
    }
    if head == FOREGROUND && shared.pacing.holds() {
        return false;
    }
    let started = build(shared, head);
    shared.stalled[head].set(!started);
    if !started {
        add(&shared.statistics.stalls, u64::from(head == FOREGROUND));
        shared.progress.notify(); // the cleaner has to free space
    }
    started
}

/// Whether a seal is needed: a batch that proves that the last one was acknowledged. Any batch in flight will do that.
fn needs_seal(shared: &Shared) -> bool {
    let log = shared.log.borrow();
    let quiet = log.in_flight.is_empty() && (log.is_idle() || !mutant::is(Mutant::SealNeedsRoom));
    quiet && log.needs_seal()
}

/// Writes a seal if it is still needed; the batch is empty if nothing is queued. While writes wait for the cleaner, the
/// cleaner's head has space for it.
fn seal(shared: &Rc<Shared>) {
    if needs_seal(shared) && !mutant::is(Mutant::SealOmitted) {
        // Throttled host writes must not bypass the throttle in this batch.
        let heads = if shared.pacing.holds() { [CLEANING, FOREGROUND] } else { [FOREGROUND, CLEANING] };
        let heads =
            heads.into_iter().filter(|head| *head == FOREGROUND || !mutant::is(Mutant::SealNeedsRoom));
        let _sealed = heads.into_iter().any(|head| build(shared, head));
    }
}

fn build(shared: &Rc<Shared>, head: usize) -> bool {
    if shared.array.is_offline() {
        return false;
    }
    let (members, mut keep_free) = (shared.members_for_writing(), shared.keep_free());
    keep_free[FOREGROUND] += shared.defragment_reserve.get();
    let batch = {
        let mut contents = shared.contents.borrow_mut();
        let mut supply = BatchResources {
            segments: &mut contents.segments,
            rows: shared.array.geometry().rows,
            members,
            live: shared.array.live(),
            keep_free,
            is_left: &|segment| shared.array.is_unproven(segment),
        };
        shared.log.borrow_mut().build(head, &mut supply)
    };
    let Some(batch) = batch else { return false };
    if head == FOREGROUND {
        shared.pacing.spend(batch.blocks());
    }
    shared.runtime.spawn(Box::pin(write_batch(shared.clone(), batch)));
    true
}

async fn write_batch(shared: Rc<Shared>, batch: Batch) {
    let blocks = batch.blocks();
    add(&shared.statistics.batches, 1);
    add(&shared.statistics.log_blocks, blocks);
    add(&shared.log_bytes, blocks * gemel_base::units::BLOCK_SIZE as u64);
    let write = || shared.array.write_stripe(batch.segment, batch.first_row, batch.layout, batch.columns);
    let written = match shared.array.require_format(batch.format).await {
        Ok(()) => write().await,
        Err(error) => Err(error),
    };
    if written.is_ok() {
        let mut log = shared.log.borrow_mut();
        if let Some(in_flight) = log.in_flight.iter_mut().find(|in_flight| in_flight.number == batch.number) {
            in_flight.written = true;
        }
        drop(log);
        shared.written.notify();
        shared.work.notify();
    }
    // Otherwise the array is offline, and `watch_array` fails everything in flight.
}

async fn run_flusher(shared: Rc<Shared>) {
    loop {
        let written = shared.written.wait();
        if shared.stopped.get() {
            return;
        }
        let through = shared.log.borrow().written_through();
        if through == shared.log.borrow().durable {
            written.await;
            continue;
        }
        if !mutant::is(Mutant::AcknowledgeBeforeFlush) && shared.array.flush().await.is_err() {
            return;
        }
        settle(&shared, through).await;
    }
}

/// Applies and acknowledges the batches up to `through`, in order. A batch counts as durable only when all of it has
/// been applied, so no checkpoint starts in the middle of one.
async fn settle(shared: &Shared, through: u64) {
    loop {
        let Some(items) = shared.log.borrow_mut().begin_settling(through) else { break };
        for (index, item) in items.iter().enumerate() {
            let next = items.get(index + 1).map(|next| &next.entry);
            if shared.contents.borrow_mut().drop_with_next(&item.entry, next) {
                continue;
            }
            let mut rest = shared.contents.borrow_mut().apply(&item.entry, item.place, item.payload.as_ref());
            while let Some(entry) = rest {
                yield_now().await;
                rest = shared.contents.borrow_mut().apply(&entry, item.place, None);
            }
            if let Content::Hole { count } = item.entry.content {
                shared.contents.borrow_mut().hole_settled(item.entry.volume, item.entry.address, count);
            }
            if item.new_blocks > 0 && !mutant::is(Mutant::ReservationLeaks) {
                shared.promise_settled(item.entry.volume, u64::from(item.new_blocks));
            }
        }
        let trackers = shared.log.borrow_mut().finish_settling();
        trackers.iter().for_each(|tracker| tracker.part_settled());
    }
    shared.progress.notify();
    shared.work.notify();
}

/// Fails all pending appends when the array goes offline or the store stops.
async fn watch_array(shared: Rc<Shared>) {
    let changed = shared.array.changed().clone();
    changed.until(|| shared.array.is_offline() || shared.stopped.get()).await;
    shared.stopped.set(true);
    shared.log.borrow_mut().fail_everything(&StoreError::Offline);
    for signal in [&shared.work, &shared.written, &shared.progress] {
        signal.notify();
    }
}
