//! The tasks that write the log: they write batches, flush them, and settle them in order.
//!
//! The writer starts a batch when there is data and space for it, and each batch is one task. The flusher makes all
//! written batches durable with a single flush (group commit). Only then are they applied to the map and acknowledged,
//! in order.

use std::cell::Cell;
use std::rc::Rc;

use futures::FutureExt;
use futures::future::{Either, select};

use gemel_array::Tier;
use gemel_array::mutant::{self, Mutant};
use gemel_array::superblock::EXPANSION_FORMAT;
use gemel_base::units::BLOCK_SIZE;
use gemel_format::batch::{Content, Entry};
use gemel_map::MapExtent;
use gemel_space::{CLEANING, FOREGROUND};
use gemel_store_api::StoreError;

use super::assembly::{MIN_EXTENT_BLOCKS, Settling};
use super::chain::{Batch, BatchResources};
use super::staging::{StagedPayload, header_rows};
use super::{Log, PROMOTION};
use crate::base::statistics::add;
use crate::state::space::Space;

impl Log {
    /// Starts the tasks.
    pub(crate) fn start(self: &Rc<Self>) {
        self.env.wake_on_stop(&self.written);
        self.env.runtime.spawn(Box::pin(self.clone().run_writer()));
        self.env.runtime.spawn(Box::pin(self.clone().run_flusher()));
        self.env.runtime.spawn(Box::pin(self.clone().watch_array()));
    }

    async fn run_writer(self: Rc<Self>) {
        // The timer outlasts batches, because setting one after each lone write costs two system calls.
        let (mut quiet_since, mut seal_timer) = (None, None);
        while !self.env.is_stopped() {
            let work = self.env.work.wait();
            if self.env.array.is_offline() {
                return;
            }
            if self.is_paused.get() {
                work.await;
                continue;
            }
            if [FOREGROUND, CLEANING, PROMOTION].into_iter().any(|queue| self.start_batch(queue)) {
                quiet_since = None;
                continue;
            }
            // No batch was started: there is nothing to write, or no space until the cleaner is done.
            if self.chain.borrow().needs_seal() {
                let now = self.env.runtime.now();
                let left =
                    self.env.options.seal_delay.saturating_sub(now.since(*quiet_since.get_or_insert(now)));
                let timer = seal_timer.get_or_insert_with(|| self.env.runtime.sleep(left));
                if matches!(select(work, timer).await, Either::Right(_)) {
                    seal_timer = None;
                    let is_due =
                        |since: &mut _| self.env.runtime.now().since(*since) >= self.env.options.seal_delay;
                    if quiet_since.take_if(is_due).is_some() {
                        self.seal();
                        // The seal may have found no space.
                        if self.unsignalled.get() > 0 {
                            self.signal_progress();
                        }
                    }
                }
            } else if let Some(hold) = self.pacing.hold(self.env.runtime.now()) {
                select(work, self.env.runtime.sleep(hold)).await;
            } else {
                work.await;
            }
        }
    }

    /// Starts the next batch of `queue` if one is due and there is space for it.
    fn start_batch(self: &Rc<Self>, queue: usize) -> bool {
        // Host batches settle behind batches of moves, so those overlap only while hosts depend on the cleaner.
        let is_urgent = self.is_cleaning_urgent();
        // On hard disks, fewer batches are taller.
        let limit = if self.env.options.has_hard_disks && !self.tiers.is_on() { 2 } else { usize::MAX };
        let max_in_flight =
            if queue == FOREGROUND || is_urgent { self.env.options.max_in_flight.min(limit) } else { 1 };
        if !self.chain.borrow().should_start(queue, max_in_flight) {
            return false;
        }
        if queue == FOREGROUND && self.contents.borrow().is_map_behind() {
            self.env.progress.notify(); // compaction has to catch up
            return false;
        }
        if queue == FOREGROUND && self.pacing.hold(self.env.runtime.now()).is_some() {
            return false;
        }
        let started = self.build(queue);
        if queue == PROMOTION {
            return started;
        }
        self.stalled[queue].set(!started);
        if !started {
            add(&self.env.statistics.stalls, u64::from(queue == FOREGROUND));
            self.env.progress.notify(); // the cleaner has to free space
        }
        started
    }

    /// Writes a seal if it is still needed; the batch is empty if nothing is queued. While writes wait for the cleaner, the
    /// cleaner's head has space for it.
    fn seal(self: &Rc<Self>) {
        if self.chain.borrow().needs_seal() && !self.is_paused.get() && !mutant::is(Mutant::SealOmitted) {
            // Throttled host writes must not bypass the throttle in this batch.
            let heads = if self.pacing.hold(self.env.runtime.now()).is_some() {
                [CLEANING, FOREGROUND]
            } else {
                [FOREGROUND, CLEANING]
            };
            let heads =
                heads.into_iter().filter(|head| *head == FOREGROUND || !mutant::is(Mutant::SealNeedsRoom));
            let _sealed = heads.into_iter().any(|head| self.build(head));
        }
    }

    fn build(self: &Rc<Self>, queue: usize) -> bool {
        if self.env.array.is_offline() {
            return false;
        }
        let members = self.space.members_for_writing();
        let may_allocate =
            |head| self.space.head_reserves().may_allocate(head, self.segments.table().free_count());
        let (now, fast) = (self.env.runtime.now(), self.tiers.state());
        let may_bypass = fast.is_writable && may_allocate(FOREGROUND);
        let is_left = |head, segment, members| {
            // A disk that has joined lacks the segment's contents.
            self.env.array.is_unproven(segment)
                || self.tiers.is_outgrown(members)
                || self.segments.table().has_unconverted(&self.segments.get(segment))
                || (head == FOREGROUND && fast.is_misplaced(self.env.array.tier_of(segment)))
        };
        let may_slow_down = queue == CLEANING && !self.is_cleaning_urgent();
        let has_short_moves = may_slow_down
            && self
                .segments
                .victims()
                .iter()
                .any(|victim| self.segments.is_mostly_live(&self.env.array, *victim));
        let mut by_tier = [members; 2];
        by_tier[Tier::Fast as usize] = self.tiers.members();
        let resources = BatchResources {
            segments: &self.segments,
            rows: self.env.array.geometry().rows,
            members: by_tier,
            parity: self.env.array.parity(),
            live: self.env.array.live(),
            may_allocate: &may_allocate,
            now,
            is_left: &is_left,
            is_fast_writable: fast.is_writable,
            has_fast_room: fast.has_room,
            bypasses: &|volume| may_bypass && self.tiers.is_kept_off(volume),
            has_hard_disks: self.env.options.has_hard_disks,
            allows_narrow_stripes: self.env.array.allows(EXPANSION_FORMAT),
            allows_dense_format: self.env.allows_dense_format(),
            has_short_moves,
        };
        // On hard disks, going back to write the header would take as long as writing the payload.
        let may_stage = resources.allows_dense_format && !resources.has_hard_disks && !self.tiers.is_on();
        if queue == CLEANING && may_stage && self.chain.borrow().should_stage() {
            let Some(payload) = self.chain.borrow_mut().stage(&resources) else { return false };
            self.env.runtime.spawn(Box::pin(self.clone().write_staged(payload)));
            return true;
        }
        let Some(batch) = self.chain.borrow_mut().build(queue, &resources) else { return false };
        if queue == FOREGROUND {
            self.pacing.spend(batch.blocks, now);
        }
        self.env.runtime.spawn(Box::pin(self.clone().write_batch(batch)));
        true
    }

    async fn write_staged(self: Rc<Self>, payload: StagedPayload) {
        let array = self.env.array.clone();
        let writing = async move { payload.write(&array).await };
        if crate::base::mutant::is(crate::base::mutant::Mutant::ChainedBeforeStaged) {
            self.env.runtime.spawn(Box::pin(writing.map(drop)));
        } else if writing.await.is_err() {
            return;
        }
        let joined = self.chain.borrow_mut().join_staged(&self.segments, self.env.runtime.now());
        if let Some(batch) = joined {
            self.env.work.notify();
            self.write_batch(batch).await;
        }
    }

    async fn write_batch(self: Rc<Self>, batch: Batch) {
        let blocks = batch.blocks;
        add(&self.env.statistics.batches, 1);
        add(&self.env.statistics.log_blocks, blocks);
        self.add_log_bytes(blocks * BLOCK_SIZE as u64);
        let (columns, tags) = batch.stripe.into_columns(&*self.env.runtime).await;
        let rows = header_rows(batch.layout, batch.staged_header_blocks.unwrap_or(0));
        let rows = |slot| if batch.staged_header_blocks.is_some() { rows(slot) } else { 0..u32::MAX };
        let write = || {
            self.env.array.write_stripe_part((batch.segment, batch.first_row), batch.layout, columns, rows)
        };
        let written = match self.env.array.require_format(batch.format).await {
            Ok(()) => write().await,
            Err(error) => Err(error),
        };
        if written.is_ok() {
            self.chain.borrow_mut().mark_written(batch.number, tags);
            self.written.notify();
            self.env.work.notify();
        }
        // Otherwise the array is offline, and `watch_array` fails everything in flight.
    }

    async fn run_flusher(self: Rc<Self>) {
        loop {
            let written = self.written.wait();
            if self.env.is_stopped() {
                return;
            }
            let through = self.chain.borrow().written_through();
            if through == self.durable() {
                written.await;
                continue;
            }
            let began = self.env.runtime.now();
            if !mutant::is(Mutant::AcknowledgeBeforeFlush) && self.env.array.flush_written().await.is_err() {
                return;
            }
            self.flush_latency.borrow_mut().record(self.env.runtime.now().since(began).as_nanos() as u64);
            self.settle(through).await;
        }
    }

    /// Applies and acknowledges the batches up to `through`, in order. A batch counts as durable only when all of it has
    /// been applied, so no checkpoint starts in the middle of one.
    async fn settle(&self, through: u64) {
        let (mut has_only_data, before) = (true, self.durable());
        loop {
            let Some(items) = self.chain.borrow_mut().begin_settling(through) else { break };
            has_only_data &= !items.is_empty()
                && items.iter().all(|item| matches!(item.entry.content, Content::Data { .. }));
            self.unsignalled.update(|blocks| {
                blocks + items.iter().map(|item| item.checksums.len().max(1)).sum::<usize>()
            });
            let mut index = 0;
            while index < items.len() {
                if let Some((extent, records)) = leading_extent(&items[index..]) {
                    let items = &items[index..][..records];
                    self.contents.borrow_mut().apply_extent(
                        &items[0].entry,
                        extent,
                        &mut self.segments.references(),
                    );
                    release_reservation(&self.space, items);
                    index += items.len();
                    continue;
                }
                let item = &items[index];
                index += 1;
                let next = items.get(index).map(|next| &next.entry);
                if self.contents.borrow_mut().drop_with_next(&item.entry, next) {
                    continue;
                }
                self.contents.borrow_mut().apply(
                    &item.entry,
                    item.place,
                    item.payload.as_ref(),
                    &mut self.segments.references(),
                );
                if let Content::Hole { count } = item.entry.content {
                    self.contents.borrow_mut().hole_settled(item.entry.volume, item.entry.address, count);
                }
                release_reservation(&self.space, std::slice::from_ref(item));
            }
            let trackers = self.chain.borrow_mut().finish_settling(self.env.runtime.now());
            trackers.iter().for_each(|tracker| tracker.part_settled());
        }
        // Waking every background task costs as much as a small write. If no more writes come, the seal does it.
        let max_blocks = MAX_UNSIGNALLED_BLOCKS.min(self.env.array.geometry().rows as usize / 4);
        let is_awaited =
            self.is_paused.get() || self.stalled.iter().any(Cell::get) || self.awaited.get() > before;
        if !has_only_data || is_awaited || self.unsignalled.get() >= max_blocks {
            self.signal_progress();
        }
        self.env.work.notify();
    }

    fn signal_progress(&self) {
        self.unsignalled.take();
        self.env.progress.notify();
    }

    /// Waits until batch `number` has settled, or the store has stopped.
    pub(crate) async fn until_durable(&self, number: u64) {
        self.awaited.update(|awaited| awaited.max(number));
        self.env.progress.until(|| self.durable() >= number || self.env.is_stopped()).await;
    }

    /// Fails all pending appends when the array goes offline or the store stops.
    async fn watch_array(self: Rc<Self>) {
        let changed = self.env.array.changed().clone();
        changed.until(|| self.env.array.is_offline() || self.env.is_stopped()).await;

        self.chain.borrow_mut().fail_everything(&StoreError::Offline);
        self.env.stop();
    }
}

/// The extent that the first records form, if it is long enough to be worth applying as one, and their number.
fn leading_extent(items: &[Settling]) -> Option<(MapExtent, usize)> {
    let (first, place, mut blocks) =
        (&items[0].entry, items[0].place.filter(|_| !items[0].checksums.is_empty())?, 0u32);
    let continues = |item: &&Settling| {
        let Entry { volume, address, version, .. } = item.entry;
        let is_next = !item.checksums.is_empty()
            && (volume, address, version)
                == (first.volume, first.address.offset(blocks.into()), first.version)
            && item.place == Some(place.down(blocks));
        blocks += if is_next { item.checksums.len() as u32 } else { 0 };
        is_next
    };
    let records = items.iter().take_while(continues).count();
    let mut checksums =
        (blocks as usize >= MIN_EXTENT_BLOCKS).then(|| Vec::with_capacity(blocks as usize))?;
    items[..records].iter().for_each(|item| checksums.extend_from_slice(&item.checksums));
    Some((MapExtent { version: first.version, place, checksums }, records))
}

/// Releases the space that was reserved for records of one volume.
fn release_reservation(space: &Space, items: &[Settling]) {
    let blocks: u64 = items.iter().map(|item| u64::from(item.new_blocks)).sum();
    if blocks > 0 && !mutant::is(Mutant::ReservationLeaks) {
        space.release(items[0].entry.volume, blocks);
    }
}

const MAX_UNSIGNALLED_BLOCKS: usize = 64;
