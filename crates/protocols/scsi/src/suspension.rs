//! Keeps hosts from reading and writing a unit for a while. Their commands wait, and then get BUSY, so sessions and paths
//! stay up.

use std::time::Duration;

use super::cdb::Cdb;
use super::command::{Failure, RETRY_STATUS};
use super::logical_unit::LogicalUnit;
use super::operation::{Access, Operation};
use super::task_set::Task;
use gemel_volume::device::BlockDevice;

#[doc(hidden)]
impl<D: BlockDevice + 'static> LogicalUnit<D> {
    /// Begins or ends a suspension.
    pub fn set_suspended(&self, is_suspended: bool) {
        self.is_suspended.set(is_suspended);
    }

    /// Waits for the commands that began before the suspension. Offloaded copies are aborted.
    pub async fn drain_medium(&self) {
        self.end_copies().wait().await;
        self.tasks().drain_medium().wait().await;
    }

    pub(super) fn check_not_suspended(&self, access: Access) -> Result<(), Failure> {
        match access {
            Access::Read | Access::Write if self.is_suspended.get() => Err(Failure::Status(RETRY_STATUS)),
            _ => Ok(()),
        }
    }

    pub(super) async fn wait_for_resumption(&self, task: &Task, cdb: &Cdb) {
        let Ok(operation) = Operation::find(cdb) else { return };
        for _ in 0..MAX_POLLS {
            if task.is_aborted() || !self.has_device() || self.check_not_suspended(operation.access).is_ok() {
                return;
            }
            self.services().runtime.sleep(POLL).await;
        }
    }
}

const POLL: Duration = Duration::from_millis(20);
const MAX_POLLS: usize = 50;
