//! The state of each slot, for reports.

use gemel_message::{Message, message};
use std::time::Duration;

use super::disks::Array;
use super::geometry::Slot;
use super::superblock::{Cause, Uuid};

/// The state of one slot, as `status` shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskStatus {
    /// Slot in the array.
    pub slot: Slot,
    /// Identity of the disk.
    pub uuid: Uuid,
    /// The disk's path; `None` if it was not found.
    pub path: Option<String>,
    pub state: DiskState,
    /// Why it was excluded, if it was.
    pub reason: Option<Message>,
    /// Reads that failed or had the wrong checksum.
    pub read_errors: u64,
    /// Blocks that were reconstructed and written back.
    pub repairs: u64,
    /// The number of completed operations, and their total duration.
    pub operations: (u64, Duration),
    /// Size of the disk; 0 when it was not found.
    pub size_bytes: u64,
    /// Whether the disk is encrypted; false if it was not found.
    pub is_encrypted: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskState {
    /// In use.
    Ok,
    /// Not in use: it failed a write or a flush, timed out, or was failed by an administrator.
    Failed,
    /// Belongs to the pool but was not found.
    Missing,
    /// In use, but still lacks data that was written before it joined.
    Rebuilding,
}

impl Array {
    /// Every slot's state.
    pub fn status(&self) -> Vec<DiskStatus> {
        let membership = self.membership();
        let record = membership.record();
        let live = membership.live();
        let describe = |slot: Slot| {
            let disk = membership.any_disk(slot);
            let watch = membership.watch(slot);
            let is_rebuilding = membership.rebuilding().contains(slot);
            let (cause, reason) = membership.reason(slot).unzip();
            let has_failed = disk.is_some() || cause.is_some_and(|cause| cause != Cause::Absent);
            let state = match (live.contains(slot), has_failed) {
                (true, _) if is_rebuilding => DiskState::Rebuilding,
                (true, _) => DiskState::Ok,
                (false, true) => DiskState::Failed,
                (false, false) => DiskState::Missing,
            };
            DiskStatus {
                slot,
                uuid: record.disks[slot.index()].uuid,
                size_bytes: disk.as_ref().map_or(0, |disk| disk.properties().size_bytes),
                is_encrypted: disk.as_ref().is_some_and(|disk| disk.properties().is_encrypted),
                path: disk.map(|disk| disk.properties().path.clone()),
                state,
                reason,
                read_errors: watch.read_errors.count(),
                repairs: watch.repairs.get(),
                operations: (watch.operations.get(), watch.busy.get()),
            }
        };
        self.all_slots().iter().map(describe).collect()
    }

    /// The state of the disk that is to replace a working one. After its failure, it is listed until the replacement is cancelled
    /// or repeated.
    pub fn successor_status(&self) -> Option<DiskStatus> {
        let membership = self.membership();
        let successor = membership.with_record(|record| record.successor)?;
        let open = membership.successor().filter(|open| open.uuid == successor.uuid);
        let disk = open.as_ref().map(|open| open.open.disk.properties());
        let known = membership.state.borrow().successor_reason.clone();
        let (cause, reason) =
            known.map_or((successor.failure, None), |(cause, reason)| (Some(cause), Some(reason)));
        Some(DiskStatus {
            slot: successor.progress.slot,
            uuid: successor.uuid,
            path: disk.map(|disk| disk.path.clone()),
            state: match (disk, cause) {
                (Some(_), _) => DiskState::Rebuilding,
                (None, Some(Cause::Absent)) => DiskState::Missing,
                (None, _) => DiskState::Failed,
            },
            reason: reason.or_else(|| (cause == Some(Cause::Absent)).then(|| message!("array-disk-absent"))),
            read_errors: 0,
            repairs: 0,
            operations: open
                .as_ref()
                .map(|open| (open.watch.operations.get(), open.watch.busy.get()))
                .unwrap_or_default(),
            size_bytes: disk.map_or(0, |disk| disk.size_bytes),
            is_encrypted: disk.is_some_and(|disk| disk.is_encrypted),
        })
    }

    /// The number of reads that the disk in `slot` has completed, and their total duration.
    pub fn reads_of(&self, slot: Slot) -> (u64, Duration) {
        self.membership().watch(slot).reads.get()
    }
}
