//! Turns of commands that work through a range and return nothing of it, as VERIFY: one for each chunk that a node has in
//! memory for them, so that they take a bounded part of it, however many there are.

use std::cell::Cell;
use std::rc::Rc;

use super::limits;
use gemel_base::signal::Signal;

/// The turns of all units of a node. Clones are handles of the same.
#[derive(Clone, Default)]
pub struct ChunkTurns(Rc<Shared>);

#[derive(Default)]
struct Shared {
    taken: Cell<usize>,
    given_back: Signal,
}

/// A chunk may be in memory until this is dropped.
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
