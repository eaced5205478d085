//! A semaphore for commands such as VERIFY, which process a range without returning its data. Each chunk in memory
//! takes one permit, so their memory use is bounded however many such commands run.

use std::cell::Cell;
use std::rc::Rc;

use super::limits;
use gemel_base::signal::Signal;

/// The chunk semaphore for all units of a node. Clones share it.
#[derive(Clone, Default)]
pub struct ChunkSemaphore(Rc<Shared>);

#[derive(Default)]
struct Shared {
    taken: Cell<usize>,
    released: Signal,
}

/// A permit to keep one chunk in memory, until it is dropped.
pub(super) struct ChunkPermit(Rc<Shared>);

impl ChunkSemaphore {
    pub(super) async fn take(&self) -> ChunkPermit {
        let Shared { taken, released } = &*self.0;
        released.until(|| taken.get() < limits::CHUNKS).await;
        taken.set(taken.get() + 1);
        ChunkPermit(self.0.clone())
    }
}

impl Drop for ChunkPermit {
    fn drop(&mut self) {
        self.0.taken.set(self.0.taken.get() - 1);
        self.0.released.notify();
    }
}
