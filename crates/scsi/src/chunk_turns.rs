//! A semaphore for commands such as VERIFY, which process a range without returning its data. Each chunk in memory
//! takes one permit, so their memory use is bounded however many such commands run.

use std::cell::Cell;
use std::rc::Rc;

use super::limits;
use gemel_base::signal::Signal;

/// The chunk semaphore for all units of a node. Clones share it.
#[derive(Clone, Default)]
pub struct ChunkTurns(Rc<Shared>);

#[derive(Default)]
struct Shared {
    taken: Cell<usize>,
    given_back: Signal,
}

/// A permit to keep one chunk in memory, until it is dropped.
pub(super) struct ChunkTurn(Rc<Shared>);

impl ChunkTurns {
    pub(super) async fn take(&self) -> ChunkTurn {
        let Shared { taken, given_back } = &*self.0;
        given_back.until(|| taken.get() < limits::CHUNKS).await;
        taken.set(taken.get() + 1);
        ChunkTurn(self.0.clone())
    }
}

impl Drop for ChunkTurn {
    fn drop(&mut self) {
        self.0.taken.set(self.0.taken.get() - 1);
        self.0.given_back.notify();
    }
}
