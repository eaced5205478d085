//! The log's state machine: one task that starts batches, flushes them, and settles them in order.
//!
//! One flush makes all written batches durable (group commit). Only then are they applied to the map and acknowledged. If the
//! writes were durable by themselves, all that happens in the turn in which they complete.

use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Context, Poll};

use futures::FutureExt;
use gemel_array::ArrayError;
use gemel_array::mutant::{self, Mutant};
use gemel_array::operations::Operations;
use gemel_array::stripe::Part;
use gemel_base::runtime::{Instant, LocalBoxFuture};
use gemel_base::signal::Wait;
use gemel_base::units::BLOCK_SIZE;
use gemel_base::woken::Woken;
use gemel_format::new_stripe::NewStripe;
use gemel_space::{CLEANING, FOREGROUND};
use gemel_store_api::StoreError;

use super::batch::Batch;
use super::chain::Built;
use super::{Log, PROMOTION};
use crate::base::statistics::add;

struct Writer {
    log: Rc<Log>,
    /// One more than were ever being written together.
    batches: Vec<Batch>,
    flush: Operations,
    /// The last batch that the flush in progress covers, and when that began.
    flushing: Option<(u64, Instant)>,
    work: Wait,
    /// Since when a seal has been needed.
    quiet_since: Option<Instant>,
    /// With its deadline. It outlasts batches, because setting one after each lone write costs two system calls.
    timer: Option<(Instant, LocalBoxFuture<'static, ()>)>,
    timer_woken: Woken,
}

impl Log {
    /// Starts the tasks.
    pub(crate) fn start(self: &Rc<Self>) {
        let (batches, flushing, quiet_since, timer, timer_woken) = Default::default();
        let (log, flush, work) = (self.clone(), Operations::new(&self.env.array), self.env.work.wait());
        let mut writer = Writer { log, batches, flush, flushing, work, quiet_since, timer, timer_woken };
        let writing = poll_fn(
            move |context| if writer.turn(context).is_ok() { Poll::Pending } else { Poll::Ready(()) },
        );
        self.env.runtime.spawn(Box::pin(writing));
        self.env.runtime.spawn(Box::pin(self.clone().watch_array()));
    }

    /// Fails all pending appends when the array goes offline or the store stops.
    async fn watch_array(self: Rc<Self>) {
        let changed = self.env.array.changed().clone();
        changed.until(|| self.env.array.is_offline() || self.env.is_stopped()).await;
        self.chain.borrow_mut().fail_everything(&StoreError::Offline);
        self.env.stop();
    }
}

impl Writer {
    /// Does all that is possible now. After an error the store is offline, and `watch_array` fails what is in flight.
    fn turn(&mut self, context: &mut Context<'_>) -> Result<(), ArrayError> {
        while self.work.poll_unpin(context).is_ready() {
            self.work = self.log.env.work.wait();
        }
        if self.log.env.is_offline() {
            return Err(ArrayError::Offline);
        }
        let now = self.log.env.runtime.now();
        for index in 0..self.batches.len() {
            self.advance(index, context, now)?;
        }
        if self.settle(context, now)? && self.log.chain.borrow().has_queued() {
            // The replies leave first.
            context.waker().wake_by_ref();
            return Ok(());
        }
        if self.log.is_paused.get() {
            return Ok(());
        }
        for queue in [FOREGROUND, CLEANING, PROMOTION] {
            while self.log.is_due(queue, now)
                && self.start(context, now, |log, stripe| log.build_due(queue, stripe, now))?
            {
                self.quiet_since = None;
            }
        }
        self.keep_time(context, now)
    }

    /// Starts the batch that `build` makes, if it makes one.
    fn start(
        &mut self,
        context: &mut Context<'_>,
        now: Instant,
        build: impl FnOnce(&Log, &mut NewStripe) -> Option<Built>,
    ) -> Result<bool, ArrayError> {
        let index = self.batches.iter().position(|batch| batch.built.is_none()).unwrap_or_else(|| {
            self.batches.push(Batch::new(&self.log.env));
            self.batches.len() - 1
        });
        let Some(built) = build(&self.log, self.batches[index].stripe()) else { return Ok(false) };
        self.write(index, built, now);
        if self.advance(index, context, now)? {
            context.waker().wake_by_ref();
        }
        Ok(true)
    }

    fn write(&mut self, index: usize, built: Built, now: Instant) {
        let env = &self.log.env;
        if built.part != Part::Body {
            add(&env.statistics.batches, 1);
            add(&env.statistics.log_blocks, built.blocks);
            self.log.add_log_bytes(built.blocks * BLOCK_SIZE as u64);
        }
        self.batches[index].start(built, self.log.chain.borrow().authenticator(), env, now);
    }

    /// Continues with a batch. Returns whether any of it has been written.
    #[inline]
    fn advance(&mut self, index: usize, context: &mut Context<'_>, now: Instant) -> Result<bool, ArrayError> {
        let mut has_written = false;
        while let Some(built) = self.batches[index].built
            && self.batches[index].poll(context, &self.log.env, now)?.is_ready()
        {
            let batch = &mut self.batches[index];
            has_written = true;
            if built.part == Part::Body {
                let joined = self.log.chain.borrow_mut().join_staged(batch.stripe(), &self.log.segments, now);
                self.write(index, joined.ok_or(ArrayError::Offline)?, now);
            } else {
                self.log.chain.borrow_mut().mark_written(built.number, batch.stripe().tags());
                batch.stripe().stripe.clear();
                batch.built = None;
            }
        }
        Ok(has_written)
    }

    /// Flushes the written batches, and settles the flushed ones. Returns whether any has settled.
    fn settle(&mut self, context: &mut Context<'_>, now: Instant) -> Result<bool, ArrayError> {
        let before = self.log.durable();
        loop {
            let written = self.log.chain.borrow().written_through();
            if self.flushing.is_none() && written > self.log.durable() {
                self.flushing = Some((written, now));
                if !mutant::is(Mutant::AcknowledgeBeforeFlush) {
                    self.flush.flush(false, now);
                }
            }
            let Some((through, began)) = self.flushing else { break };
            if self.flush.poll(context, now)?.is_pending() {
                break;
            }
            self.flushing = None;
            self.log.flush_latency.borrow_mut().record(self.log.env.runtime.now().0.saturating_sub(began.0));
            self.log.settle(through, now);
        }
        Ok(self.log.durable() > before)
    }

    /// Writes a seal when the log has been quiet, and sets the timer for that and for the end of the hosts' pacing.
    fn keep_time(&mut self, context: &mut Context<'_>, now: Instant) -> Result<(), ArrayError> {
        let delay = self.log.env.options.seal_delay;
        if let Some(mut own) = self.timer_woken.take(context)
            && self.timer.take_if(|(_, timer)| timer.poll_unpin(&mut own).is_ready()).is_some()
            && self.quiet_since.take_if(|since| now.since(*since) >= delay).is_some()
        {
            self.start(context, now, |log, stripe| log.build_seal(stripe, now))?;
            // The seal may have found no space.
            if self.log.unsignalled.get() > 0 {
                self.log.signal_progress();
            }
        }
        let seal =
            self.log.chain.borrow().needs_seal().then(|| self.quiet_since.get_or_insert(now).after(delay));
        let next = seal.into_iter().chain(self.log.pacing.hold(now).map(|hold| now.after(hold))).min();
        if let Some(next) = next.filter(|next| self.timer.as_ref().is_none_or(|(set, _)| set > next)) {
            self.timer = Some((next, self.log.env.runtime.sleep(next.since(now))));
            self.timer_woken.waker().wake_by_ref();
        }
        Ok(())
    }
}
