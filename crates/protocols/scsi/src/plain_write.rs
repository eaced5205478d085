//! Plain writes: small WRITE commands of whole blocks that pass all checks at once. Those that arrive together go to the
//! device as one request.
//!
//! A task counts as executing from its start, so aborts and reservation changes wait for it.

use std::ops::Range;
use std::pin::pin;

use super::command::{Command, Failure, Reply, Response, total_length};
use super::execution::Context;
use super::medium::addressed;
use super::plain_read::passes_checks;
use super::session::Admitted;
use gemel_base::checksum::KnownChecksums;
use gemel_base::units::BLOCK_SIZE;
use gemel_volume::device::{BlockDevice, DeviceError, SmallWrite};

/// A write that has started.
pub struct PlainWrite<D> {
    admitted: Admitted<D>,
    command: Command,
    /// Its logical blocks.
    blocks: Range<u64>,
    bytes: usize,
    /// What the transport has computed of the command's data.
    pub checksums: KnownChecksums,
}

/// Plain writes to one logical unit that do not overlap, each with a tag of the caller's.
pub struct WriteBatch<D, T> {
    writes: Vec<(PlainWrite<D>, T)>,
    bytes: usize,
}

/// The outcome of a batch.
pub enum Written<D, T> {
    /// All have this result. Call [`PlainWrite::respond`] for each.
    Together(Vec<(PlainWrite<D>, T)>, Result<(), DeviceError>),
    /// Nothing was written. Call [`PlainWrite::execute`] for each.
    Apart(Vec<(PlainWrite<D>, T)>),
}

impl<D: BlockDevice + 'static> PlainWrite<D> {
    /// Starts the command if it is a plain write.
    ///
    /// # Errors
    /// The command as it was admitted, if it is not.
    pub fn start(admitted: Admitted<D>, command: Command) -> Result<Self, (Admitted<D>, Command)> {
        let Some((blocks, bytes)) = plain_extent(&admitted, &command) else {
            return Err((admitted, command));
        };
        admitted.task.set_executing();
        Ok(Self { admitted, command, blocks, bytes, checksums: KnownChecksums::default() })
    }

    /// Writes in the ordinary way. See [`Admitted::execute`].
    pub async fn execute(self) -> Option<Response> {
        self.admitted.resume(self.command).await
    }

    /// Its batch was cut off, with the task of the first write.
    #[cold]
    fn cut_off(&self) {
        self.admitted.unit().hold_until_settled(self.admitted.task.state());
    }

    /// The response after a batch. See [`Admitted::execute`].
    pub fn respond(self, result: &Result<(), DeviceError>) -> Option<Response> {
        let context = Context::new(&self.admitted.task);
        context.wants(self.bytes as u64);
        self.admitted.respond(&context, result.clone().map(|()| Reply::good()).map_err(Failure::from))
    }
}

impl<D: BlockDevice + 'static, T> WriteBatch<D, T> {
    pub fn of(write: PlainWrite<D>, tag: T) -> Self {
        Self { bytes: write.bytes, writes: vec![(write, tag)] }
    }

    /// Whether `write` goes to the same logical unit.
    pub fn has_unit_of(&self, write: &PlainWrite<D>) -> bool {
        std::ptr::eq(self.writes[0].0.admitted.unit(), write.admitted.unit())
    }

    /// Whether `write` may be added.
    pub fn takes(&self, write: &PlainWrite<D>) -> bool {
        let is_apart = |(other, _): &(PlainWrite<D>, T)| {
            other.blocks.end <= write.blocks.start || write.blocks.end <= other.blocks.start
        };
        self.has_unit_of(write)
            && self.bytes + write.bytes <= MAX_BATCH_BYTES
            && self.writes.iter().all(is_apart)
    }

    /// Adds a write that it [takes](Self::takes).
    pub fn push(&mut self, write: PlainWrite<D>, tag: T) {
        self.bytes += write.bytes;
        self.writes.reserve_exact(MAX_BATCH_BYTES / BLOCK_SIZE - self.writes.len());
        self.writes.push((write, tag));
    }

    /// Writes the batch. The future must be polled to completion.
    pub async fn execute(self) -> Written<D, T> {
        let writes = || self.writes.iter().map(|(write, _)| write);
        let device = self.writes[0].0.admitted.unit().device();
        let Some(device) = device.filter(|_| !writes().any(|write| write.admitted.task.is_stopped())) else {
            return Written::Apart(self.writes);
        };
        let data: smallvec::SmallVec<SmallWrite<'_>, 1> = writes()
            .map(|write| (write.blocks.start, &write.command.data_out[..], &write.checksums))
            .collect();
        let task = &self.writes[0].0.admitted.task;
        let result = task.unless_cut_off(pin!(device.write_together(&data))).await;
        let result = result.unwrap_or_else(|| {
            writes().for_each(PlainWrite::cut_off);
            Some(Err(DeviceError::NotServing))
        });
        // A drain must find the device released when the tasks end.
        drop((device, data));
        match result {
            Some(result) => Written::Together(self.writes, result),
            None => Written::Apart(self.writes),
        }
    }
}

/// The logical blocks and the length of a plain write. A command that fails a check is left to the ordinary path, which
/// reports why.
fn plain_extent<D: BlockDevice + 'static>(
    admitted: &Admitted<D>,
    command: &Command,
) -> Option<(Range<u64>, usize)> {
    let (unit, cdb) = (admitted.unit(), &command.cdb);
    // WRITE (10), (16) or (12), without WRPROTECT. Every write is durable, so FUA and DPO make no difference.
    if !matches!(cdb.opcode(), 0x2a | 0x8a | 0xaa) || cdb.byte(1) & 0xe0 != 0 {
        return None;
    }
    let extent = addressed(cdb);
    unit.check_extent(extent).ok()?;
    let bytes = unit.transfer_bytes(cdb, extent.count).ok()?;
    let is_plain = (1..=MAX_BYTES).contains(&bytes)
        && bytes == total_length(&command.data_out)
        && bytes.is_multiple_of(BLOCK_SIZE)
        && (extent.address * u64::from(unit.block_bytes())).is_multiple_of(BLOCK_SIZE as u64)
        && unit.check_writable().is_ok()
        && passes_checks(admitted, cdb)
        && unit.try_claim(&admitted.task, admitted.host_path(), extent.into());
    is_plain.then_some((extent.address..extent.address + extent.count, bytes))
}

/// The checksums of larger writes are computed on I/O threads.
const MAX_BYTES: usize = 8 << 10;
/// The store gives priority to appends up to this size.
const MAX_BATCH_BYTES: usize = 64 << 10;
