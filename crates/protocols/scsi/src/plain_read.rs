//! Plain reads: small READ commands that pass all checks at once, and so can be planned ([`gemel_base::read_plan`]).
//!
//! The task counts as executing until the read is finished or dropped, so aborts and reservation changes wait for it.
//! The transport responds as soon as it has the data. To an abort, that is a command which had already completed.

use std::pin::pin;

use bytes::Bytes;

use super::cdb::Cdb;
use super::command::{Command, Response};
use super::execution::Context;
use super::medium::{Extent, addressed};
use super::session::Admitted;
use gemel_base::read_plan::{Fetched, Outcome, ReadMode, ReadPlan, Transfer};
use gemel_volume::device::{BlockDevice, DeviceError};

/// A read that has started.
pub struct PlainRead<D> {
    /// Dropped before the task, so that a drain finds the device released.
    plan: Option<Box<ReadPlan>>,
    admitted: Admitted<D>,
    cdb: Cdb,
    bytes: usize,
    error: Option<DeviceError>,
}

/// The data of a response with status GOOD.
pub enum DataIn {
    /// The device has fetched it.
    Ready(Vec<Bytes>),
    /// The transport fetches it, with [`PlainRead::take_transfer`].
    Transfer,
}

impl<D: BlockDevice + 'static> PlainRead<D> {
    /// Starts the command if it is a plain read.
    ///
    /// # Errors
    /// The command as it was admitted, if it is not.
    pub fn start(admitted: Admitted<D>, command: &Command) -> Result<Self, Admitted<D>> {
        let Some(bytes) = plain_bytes(&admitted, command) else { return Err(admitted) };
        admitted.task.set_executing();
        Ok(Self { plan: None, admitted, cdb: command.cdb, bytes, error: None })
    }

    /// The length of its data.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Passes the read to the device. After `None`, call [`Self::execute`].
    pub async fn plan(&mut self) -> Option<DataIn> {
        let (Extent { address, count }, task) = (addressed(&self.cdb), &self.admitted.task);
        let device = self.admitted.unit().device().filter(|_| !task.is_stopped())?;
        let read = task.unless_cut_off(pin!(device.read_cached(address, count, ReadMode::Planned))).await;
        match read.unwrap_or(Err(DeviceError::NotServing)) {
            _ if task.is_stopped() => None,
            Ok(Fetched::Data(data)) => Some(DataIn::Ready(data)),
            Ok(Fetched::Plan(plan)) => {
                self.plan = Some(plan);
                Some(DataIn::Transfer)
            }
            Err(error) => {
                self.error = Some(error);
                None
            }
        }
    }

    /// What remains to be done after [`DataIn::Transfer`].
    pub fn take_transfer(&mut self) -> Transfer {
        std::mem::take(&mut self.plan.as_mut().expect("the read has a plan").transfer)
    }

    /// Records the outcome of the transfer. After a failure, call [`Self::execute`].
    pub fn finish(&mut self, outcome: &Outcome) {
        self.plan.take().into_iter().for_each(|mut plan| plan.finish(outcome));
    }

    /// Reports the device's error, or reads again without a transfer. See [`Admitted::execute`].
    pub async fn execute(self) -> Option<Response> {
        let Self { plan, admitted, cdb, bytes, error } = self;
        drop(plan);
        if let Some(error) = error {
            return admitted.respond(&Context::new(&admitted.task), Err(error.into()));
        }
        admitted.resume(Command { cdb, data_out: Vec::new(), expected_in: bytes }).await
    }
}

/// The first logical block and their number, if the command could be a plain read.
#[inline]
pub fn read_blocks(cdb: &Cdb) -> Option<(u64, u64)> {
    // READ (10), (16) or (12), without RDPROTECT, DPO and FUA.
    let is_read = matches!(cdb.opcode(), 0x28 | 0x88 | 0xa8) && cdb.byte(1) & 0xf8 == 0;
    is_read.then(|| addressed(cdb)).map(|extent| (extent.address, extent.count))
}

/// The length of a plain read. A command that fails a check is left to the ordinary path, which reports why.
fn plain_bytes<D: BlockDevice + 'static>(admitted: &Admitted<D>, command: &Command) -> Option<usize> {
    let (unit, cdb) = (admitted.unit(), &command.cdb);
    let extent = read_blocks(cdb).map(|(address, count)| Extent { address, count })?;
    unit.check_extent(extent).ok()?;
    let bytes = unit.transfer_bytes(cdb, extent.count).ok()?;
    ((1..=MAX_BYTES.min(command.expected_in)).contains(&bytes) && passes_checks(admitted, cdb))
        .then_some(bytes)
}

/// Whether a command can begin at once on this node's device.
pub(super) fn passes_checks<D: BlockDevice + 'static>(admitted: &Admitted<D>, cdb: &Cdb) -> bool {
    let (unit, task) = (admitted.unit(), &admitted.task);
    // The checks refuse a lost nexus and a path in transition before they mark the task.
    let may_begin =
        unit.has_device() && !unit.rate_limiter().is_on() && !unit.awaits_settling(cdb) && task.may_start();
    if may_begin {
        unit.watch_space();
    }
    // The checks would consume a unit attention.
    may_begin && !unit.has_attention(task.nexus()) && unit.check(&Context::new(task), cdb).is_ok()
}

/// Larger reads are spread over all I/O threads.
const MAX_BYTES: usize = 64 << 10;
