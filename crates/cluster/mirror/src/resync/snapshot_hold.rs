//! Keeps a volume's snapshot list unchanged until a resync has copied one chunk.
//!
//! Every change of the list restarts the chunk, so frequent snapshots could keep a resync from ever advancing. The hold has a time
//! limit, because the resync meanwhile waits for its rate limit and for other volumes.

use std::any::Any;
use std::cell::Cell;
use std::rc::{Rc, Weak};
use std::time::Duration;

use futures::channel::oneshot;
use futures::future::select;

use gemel_base::runtime::RuntimeHandle;

/// Owns a guard of the snapshot list until it is ended or dropped, or its time is up.
pub(super) struct SnapshotHold {
    guard: Weak<dyn Any>,
    end: Cell<Option<oneshot::Sender<()>>>,
}

impl SnapshotHold {
    /// The number of plans in a row that may end without progress before a resync takes a hold.
    pub(super) const MAX_RESTARTS: u32 = 3;
    const MAX_DURATION: Duration = Duration::from_secs(2);

    pub(super) fn new(guard: Rc<dyn Any>, runtime: &RuntimeHandle) -> Self {
        let ((end, ended), timeout) = (oneshot::channel(), runtime.sleep(Self::MAX_DURATION));
        let hold = Self { guard: Rc::downgrade(&guard), end: Cell::new(Some(end)) };
        runtime.spawn(Box::pin(async move {
            select(ended, timeout).await;
            drop(guard);
        }));
        hold
    }

    /// The guard, while it lasts. A second one would queue behind the changes that wait for this one.
    pub(super) fn guard(&self) -> Option<Rc<dyn Any>> {
        self.guard.upgrade()
    }

    pub(super) fn end(&self) {
        self.end.take();
    }
}
