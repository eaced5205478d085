//! Removes a disk from a pool permanently. One that is only failed is still read, which would hide a lack of redundancy.

use gemel_array::{Array, ArrayError, Slot};

/// For the tests of the store.
#[allow(async_fn_in_trait)] // single-threaded by design: no Send bound is wanted
pub trait RemoveDisk {
    /// Fails a disk, and closes it.
    async fn remove_disk(&self, slot: Slot, reason: &'static str) -> Result<(), ArrayError>;

    /// Closes the disks that had left before the pool was opened.
    fn remove_former_disks(&self);
}

impl RemoveDisk for Array {
    async fn remove_disk(&self, slot: Slot, reason: &'static str) -> Result<(), ArrayError> {
        self.fail(slot, reason).await.map(|()| self.let_go(slot))
    }

    fn remove_former_disks(&self) {
        self.former_disks().into_iter().for_each(|(slot, _)| self.let_go(slot));
    }
}
