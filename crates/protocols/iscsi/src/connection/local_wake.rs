//! Turns a [`Wake`] callback, which belongs to one thread, into a [`Waker`] that the shared budget can hold.
//!
//! The callback stays in a table of its thread, and the waker holds only its key. On another thread, or once the
//! registration has been dropped, the waker does nothing.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Waker;

use crate::budget::Wake;

/// Keeps a callback registered.
#[derive(Debug)]
pub(super) struct LocalWake {
    key: u64,
    /// It must be dropped on the callback's thread.
    thread: PhantomData<Wake>,
}

impl LocalWake {
    pub(super) fn register(wake: Wake) -> (Self, Waker) {
        static NEXT_KEY: AtomicU64 = AtomicU64::new(0);
        let key = NEXT_KEY.fetch_add(1, Ordering::Relaxed);
        CALLBACKS.with_borrow_mut(|callbacks| callbacks.insert(key, wake));
        (Self { key, thread: PhantomData }, Arc::new(Key(key)).into())
    }
}

impl Drop for LocalWake {
    fn drop(&mut self) {
        // The table is already gone if the thread is exiting.
        drop(CALLBACKS.try_with(|callbacks| callbacks.borrow_mut().remove(&self.key)));
    }
}

struct Key(u64);

impl std::task::Wake for Key {
    fn wake(self: Arc<Self>) {
        if let Ok(Some(wake)) = CALLBACKS.try_with(|callbacks| callbacks.borrow().get(&self.0).cloned()) {
            wake();
        }
    }
}

thread_local! {
    static CALLBACKS: RefCell<BTreeMap<u64, Wake>> = const { RefCell::new(BTreeMap::new()) };
}
