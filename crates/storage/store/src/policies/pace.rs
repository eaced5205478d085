//! The administrator's pause and rate limit for restriping and for emptying leaving disks.
//!
//! Neither applies while a leaving disk has failed, or while hosts wait for a free segment.

use std::cell::Cell;
use std::pin::pin;
use std::time::Duration;

use futures::future::select;

use gemel_base::runtime::Instant;
use gemel_space::FOREGROUND;

use crate::base::env::Env;
use crate::base::part;
use crate::io::log::Log;
use crate::state::space::Space;

part! {
    /// The pace of restriping.
    pub(crate) struct Pace {
        is_paused: Cell<bool>,
        /// Zero for no limit.
        bytes_per_second: Cell<u64>,
        /// An instant, and the bytes by which the work was ahead of the limit then.
        ahead: Cell<(Instant, u64)>,
    }
    uses { env: Env, space: Space, log: Log }
}

impl Pace {
    pub(crate) fn set(&self, is_paused: bool, bytes_per_second: u64) {
        // The time until now counts at the former rate.
        self.charge(0);
        self.is_paused.set(is_paused);
        self.bytes_per_second.set(bytes_per_second);
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.is_paused.get() && self.applies()
    }

    /// Whether the next step must wait.
    pub(crate) fn is_held(&self) -> bool {
        self.is_paused() || self.is_limited() && self.ahead_bytes() > 0
    }

    /// Counts a step that begins to move `blocks` blocks.
    pub(crate) fn charge(&self, blocks: u64) {
        let bytes = if self.is_limited() { self.ahead_bytes() + gemel_space::bytes(blocks) } else { 0 };
        self.ahead.set((self.env.runtime.now(), bytes));
    }

    /// Waits until the next step may begin, or is no longer due.
    pub(crate) async fn wait(&self, is_due: impl Fn() -> bool) {
        while self.is_held() && is_due() {
            self.sleep().await;
        }
    }

    /// Waits until [`Self::is_held`] should be asked again.
    pub(crate) async fn sleep(&self) {
        let millis = (self.ahead_bytes() * 1000).checked_div(self.bytes_per_second.get());
        let millis = millis.filter(|_| !self.is_paused.get()).unwrap_or(REVIEW_MS).clamp(1, REVIEW_MS);
        let stopped = self.env.progress.until(|| self.env.is_stopped());
        select(pin!(stopped), self.env.runtime.sleep(Duration::from_millis(millis))).await;
    }

    fn is_limited(&self) -> bool {
        self.bytes_per_second.get() > 0 && self.applies()
    }

    fn ahead_bytes(&self) -> u64 {
        let (since, bytes) = self.ahead.get();
        let seconds = self.env.runtime.now().since(since).as_secs_f64();
        bytes.saturating_sub((seconds * self.bytes_per_second.get() as f64) as u64)
    }

    fn applies(&self) -> bool {
        let lacks_space = self.log.is_stalled(FOREGROUND) && !self.space.has_free_segment(FOREGROUND);
        self.env.array.leaving().is_within(self.env.array.live()) && !lacks_space && !self.env.is_stopped()
    }
}

const REVIEW_MS: u64 = 200;
