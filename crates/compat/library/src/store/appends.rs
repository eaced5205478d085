//! Appends without `prepare`. The released store had the map of a small pool in memory, and so knew at once whether a write
//! needs space. Today's may have to look that up, or to wait for a merge.
//!
//! An append that is refused for lack of space is therefore prepared and tried once more. Later ones wait behind it, so
//! that the log has them in the order of the calls.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;

use futures::channel::oneshot;

use gemel_base::runtime::{LocalBoxFuture, RuntimeHandle};
use gemel_base::signal::Signal;
use gemel_base::units::{Version, VolumeId};
use gemel_store_api::{BlockStore, BlockWrite, StoreError};

/// The appends that wait for the first of them to be prepared.
pub(crate) struct WaitingAppends {
    store: gemel_store::Store,
    runtime: RuntimeHandle,
    queue: RefCell<VecDeque<Rc<Append>>>,
    emptied: Signal,
}

struct Append {
    volume: VolumeId,
    version: Version,
    writes: Vec<BlockWrite>,
    started: RefCell<Option<oneshot::Sender<Result<Completion, StoreError>>>>,
}

type Completion = LocalBoxFuture<'static, Result<(), StoreError>>;

impl WaitingAppends {
    pub(super) fn new(store: gemel_store::Store, runtime: RuntimeHandle) -> Rc<Self> {
        Rc::new(Self { store, runtime, queue: RefCell::default(), emptied: Signal::default() })
    }

    /// Dropping the future does not cancel the append.
    pub(crate) fn append(
        self: &Rc<Self>,
        volume: VolumeId,
        version: Version,
        writes: Vec<BlockWrite>,
    ) -> Completion {
        let is_first = self.queue.borrow().is_empty();
        if is_first {
            match self.start(volume, version, writes.clone()) {
                Err(StoreError::OutOfSpace) => {}
                started => return Box::pin(async { started?.await }),
            }
        }
        let (sender, started) = oneshot::channel();
        self.queue.borrow_mut().push_back(Rc::new(Append {
            volume,
            version,
            writes,
            started: Some(sender).into(),
        }));
        if is_first {
            self.runtime.spawn(Box::pin(self.clone().prepare_each()));
        }
        Box::pin(async { started.await.unwrap_or(Err(StoreError::Offline))?.await })
    }

    /// Gives each waiting append its second try now, for a later change that cannot wait.
    pub(crate) fn start_all(&self) {
        while self.first().is_some() {
            self.start_first();
        }
    }

    /// Completes when each append is in the log or refused.
    pub(crate) async fn until_started(&self) {
        self.emptied.until(|| self.queue.borrow().is_empty()).await;
    }

    async fn prepare_each(self: Rc<Self>) {
        while let Some(append) = self.first() {
            let _prepared = self.store.prepare(append.volume, &append.writes).await;
            if append.started.borrow().is_none() {
                // `start_all` has emptied the queue. What has entered it since has a task of its own.
                return;
            }
            self.start_first();
        }
    }

    fn first(&self) -> Option<Rc<Append>> {
        self.queue.borrow().front().cloned()
    }

    fn start_first(&self) {
        let first = self.queue.borrow_mut().pop_front();
        if let Some(append) = first
            && let Some(started) = append.started.take()
        {
            drop(started.send(self.start(append.volume, append.version, append.writes.clone())));
        }
        self.emptied.notify();
    }

    fn start(
        &self,
        volume: VolumeId,
        version: Version,
        writes: Vec<BlockWrite>,
    ) -> Result<Completion, StoreError> {
        Ok(Box::pin(self.store.start_append(volume, version, writes)?))
    }
}
