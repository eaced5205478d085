//! Keeps a busy task from polling the rare things that it also waits for, such as timers.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use crate::sync::Mutex;

/// Tells whether one part of a task has been woken. At first it has.
pub struct Woken {
    flag: Arc<Flag>,
    own: Waker,
    task: Option<Waker>,
}

struct Flag {
    is_set: AtomicBool,
    /// A wake leaves it in place, so that it need not be set again.
    task: Mutex<Waker>,
}

impl Default for Woken {
    fn default() -> Self {
        let flag = Arc::new(Flag { is_set: AtomicBool::new(true), task: Mutex::new(Waker::noop().clone()) });
        Self { own: flag.clone().into(), flag, task: None }
    }
}

impl Woken {
    /// The context for polling the part, if it has been woken since the last call. Waking the part also wakes `task`.
    #[inline]
    pub fn take(&mut self, task: &Context<'_>) -> Option<Context<'_>> {
        let is_known = self.task.as_ref().is_some_and(|known| known.will_wake(task.waker()));
        if is_known && !self.flag.is_set.load(Ordering::Acquire) {
            return None;
        }
        if !is_known {
            self.task = Some(task.waker().clone());
            *self.flag.task.lock() = task.waker().clone();
        }
        self.flag.is_set.swap(false, Ordering::AcqRel).then(|| Context::from_waker(&self.own))
    }

    /// The part's waker.
    pub fn waker(&self) -> &Waker {
        &self.own
    }
}

impl Wake for Flag {
    fn wake(self: Arc<Self>) {
        // While the flag is set, the task has been woken already.
        if !self.is_set.swap(true, Ordering::AcqRel) {
            let task = self.task.lock().clone();
            task.wake();
        }
    }
}

/// Runs a future, and polls it only after it has been woken.
pub async fn when_woken<F: Future>(future: F) -> F::Output {
    let (mut future, mut woken) = (pin!(future), Woken::default());
    poll_fn(|task| woken.take(task).map_or(Poll::Pending, |mut context| future.as_mut().poll(&mut context)))
        .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_is_due_once_for_each_wake_and_wakes_its_latest_task() {
        let [mut part, mut first, mut second] = [(); 3].map(|()| Woken::default());
        let outer = Context::from_waker(Waker::noop());
        assert!(part.take(&first.take(&outer).unwrap()).is_some());
        assert!(part.take(&second.take(&outer).unwrap()).is_none());
        for _ in 0..2 {
            part.waker().wake_by_ref();
            assert!(first.take(&outer).is_none());
            assert!(part.take(&second.take(&outer).unwrap()).is_some());
        }
    }
}
