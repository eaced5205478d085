//! An array that is only read, for rescue. It has no tasks, repairs nothing, and opens with any number of disks.
//!
//! The caller chooses the disks, and may include outdated ones: the store verifies everything that it reads. An outdated
//! disk is read only where parity fails, because a host's old block there may have the right checksum.

use std::rc::Rc;

use gemel_base::buffer::BufferPool;
use gemel_base::event;
use gemel_base::runtime::RuntimeHandle;
use gemel_disk::Disk;

use super::disks::Array;
use super::geometry::Slot;
use super::membership::{Membership, OpenDisk};
use super::superblock::PoolRecord;

impl Array {
    /// Opens the pool that `record` describes, with the disk that `disk_in` gives for each slot. Nothing may be written
    /// or committed to the result. A disk that `record` does not list as a member counts as outdated.
    pub fn open_read_only(
        mut record: PoolRecord,
        disk_in: impl Fn(Slot) -> Option<Rc<dyn Disk>>,
        runtime: RuntimeHandle,
        buffers: BufferPool,
    ) -> Self {
        let open = |slot| {
            disk_in(slot).filter(|_| record.all_slots().contains(slot)).map(|disk| OpenDisk::new(disk, 0))
        };
        let disks: Vec<_> = record.geometry.all_slots().iter().map(open).collect();
        let outdated = record.geometry.all_slots().difference(record.members());
        // No member is absent then, so no exclusion waits to be committed.
        for (known, disk) in record.disks.iter_mut().zip(&disks) {
            known.member = disk.is_some();
        }
        record.successor = None;
        let membership = Membership::new(record, disks, runtime.clone(), event::discard());
        // Reads go around a lagging disk, and no watchdog revises that here.
        outdated.iter().for_each(|slot| membership.watch(slot).is_lagging.set(true));
        Self::without_tasks(membership, runtime, buffers, true)
    }
}
