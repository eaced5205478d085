//! Planned reads in a simulation, where an I/O thread is a task that starts late.

use std::any::Any;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use futures::future::{Either, select};

use gemel_base::buffer::BufferPool;
use gemel_base::read_plan::{Failure, Outcome, TIMEOUT, Transfer, Transferred};
use gemel_base::runtime::Runtime;

/// Runs a transfer as the data plane does, after `delay`.
pub async fn transfer(transfer: Transfer, runtime: &dyn Runtime, delay: Duration) -> Outcome {
    runtime.sleep(delay).await;
    let began = runtime.now();
    match select(pin!(transfer.run(BufferPool::new(0))), runtime.sleep(TIMEOUT)).await {
        Either::Left((pieces, _)) => Ok(Transferred { pieces: pieces?, elapsed: runtime.now().since(began) }),
        Either::Right(_) => Err(Failure::Abandoned),
    }
}

/// The key of a value that stays on its thread. Unlike the value, it is `Send`.
pub(super) struct OnThisThread(u64);

type Values = BTreeMap<u64, Box<dyn Any>>;

thread_local! {
    static VALUES: RefCell<(u64, Values)> = RefCell::default();
}

impl OnThisThread {
    pub(super) fn new(value: impl Any) -> Self {
        VALUES.with_borrow_mut(|(last, values)| {
            *last += 1;
            values.insert(*last, Box::new(value));
            Self(*last)
        })
    }

    pub(super) fn take<T: Any>(self) -> T {
        *self.remove().and_then(|value| value.downcast().ok()).expect("a simulation has one thread")
    }

    fn remove(&self) -> Option<Box<dyn Any>> {
        VALUES.try_with(|values| values.borrow_mut().1.remove(&self.0)).ok()?
    }
}

impl Drop for OnThisThread {
    fn drop(&mut self) {
        self.remove();
    }
}
