//! Keeps hosts from reading and writing a unit for a while. Their commands wait, and then get BUSY, so sessions and paths
//! stay up.

use std::cell::Cell;
use std::rc::Rc;

use super::cdb::Cdb;
use super::command::{Failure, RETRY_STATUS};
use super::logical_unit::LogicalUnit;
use super::operation::{Access, Operation};
use super::task_set::Task;
use gemel_volume::device::BlockDevice;

/// The reasons for which a unit is suspended.
#[derive(Default)]
pub(super) struct Suspension {
    is_wanted: Cell<bool>,
    /// Each [`LogicalUnit::while_suspended`] in progress has a clone.
    workers: Rc<()>,
}

impl<D: BlockDevice + 'static> LogicalUnit<D> {
    /// Begins or ends a suspension.
    pub fn set_suspended(&self, is_suspended: bool) {
        self.suspension.is_wanted.set(is_suspended);
    }

    /// Whether hosts are kept away.
    pub fn is_suspended(&self) -> bool {
        self.suspension.is_wanted.get() || Rc::strong_count(&self.suspension.workers) > 1
    }

    /// Runs `work` once the commands from before the suspension have ended. Offloaded copies are aborted. The suspension lasts
    /// at least until `work` ends. `None` if there is no suspension.
    pub async fn while_suspended<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let _worker = self.suspension.is_wanted.get().then(|| self.suspension.workers.clone())?;
        self.end_copies().wait().await;
        self.tasks.drain_medium().wait().await;
        Some(work.await)
    }

    pub(super) fn check_not_suspended(&self, access: Access) -> Result<(), Failure> {
        match access {
            Access::Read | Access::Write if self.is_suspended() => Err(Failure::Status(RETRY_STATUS)),
            _ => Ok(()),
        }
    }

    pub(super) async fn wait_for_resumption(&self, task: &Task, cdb: &Cdb) {
        let Ok(operation) = Operation::find(cdb) else { return };
        for _ in 0..MAX_POLLS {
            let is_over = task.is_aborted() || self.time_left(task).is_zero();
            if is_over || !self.has_device() || self.check_not_suspended(operation.access).is_ok() {
                return;
            }
            self.services.runtime.sleep(self.services.node.answer_time() / POLLS_PER_ANSWER_TIME).await;
        }
    }
}

/// A command is held for a second at most.
const POLLS_PER_ANSWER_TIME: u32 = 125;
const MAX_POLLS: usize = 50;
