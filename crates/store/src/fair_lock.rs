//! A lock that a busy task cannot keep from the others.
//!
//! With a plain async mutex, a task that unlocks and locks again without yielding always wins. Back-to-back checkpoints
//! would then starve compaction until the SSTables fill the pool.

use futures::lock::{Mutex, MutexGuard};

#[derive(Default)]
pub(super) struct FairLock {
    /// Held by the task that gets the lock next.
    next: Mutex<()>,
    lock: Mutex<()>,
}

impl FairLock {
    pub(super) async fn lock(&self) -> MutexGuard<'_, ()> {
        let _next = self.next.lock().await;
        self.lock.lock().await
    }

    pub(super) fn is_locked(&self) -> bool {
        self.lock.try_lock().is_none()
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use gemel_base::runtime::yield_now;

    #[test]
    fn a_waiting_task_comes_before_one_that_locks_again() {
        let (lock, rounds) = (FairLock::default(), Cell::new(0));
        let busy = async {
            for _ in 0..100 {
                let _held = lock.lock().await;
                yield_now().await;
                rounds.set(rounds.get() + 1);
            }
        };
        let waiting = async {
            let _held = lock.lock().await;
            rounds.get()
        };
        assert_eq!(futures::executor::block_on(futures::future::join(busy, waiting)).1, 1);
    }
}
