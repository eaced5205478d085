//! SANITIZE (SBC-3 section 5.23): BLOCK ERASE, OVERWRITE and EXIT FAILURE MODE.
//!
//! The operation runs in the background, whatever happens to the command, its nexus or the task set. All other commands
//! are rejected until it ends. On a log-structured medium, the old content of an overwritten block stays on the disks
//! until the cleaner reuses its segment. The guarantee is only that no command returns that content.
//!
//! With IMMED, a host takes a unit that is ready again for erased. So a mark is saved before the command completes, and
//! removed after the erasure. A unit that gets its device with that mark reports that the operation has failed.

use std::cell::{Cell, OnceCell};
use std::error::Error;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::select;

use super::cdb::Cdb;
use super::command::{Failure, Outcome, Reply, joined, total_length};
use super::execution::Context;
use super::limits;
use super::logical_unit::LogicalUnit;
use super::operation::Access;
use super::reservation::SaveFailed;
use super::sense::{AdditionalSense, Sense, SenseKey};
use gemel_base::signal::Signal;
use gemel_volume::device::{BlockDevice, DeviceError};

/// Tracks whether a sanitize operation is in progress or has failed.
#[derive(Debug, Default)]
pub(super) struct Sanitizer {
    state: Cell<State>,
    is_cancelled: Cell<bool>,
    changed: Signal,
    mark: OnceCell<Rc<Cell<bool>>>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Idle,
    /// Progress in 65536ths.
    Running { progress: u16 },
    /// Cleared only by another SANITIZE, or by EXIT FAILURE MODE if AUSE was set.
    Failed { exit_allowed: bool },
}

/// The operation applied to every block.
enum Erasure {
    Unmap,
    /// Each pass writes its pattern over everything.
    Overwrite {
        passes: Vec<Bytes>,
    },
}

impl Sanitizer {
    /// The sense data for an operation in progress.
    pub(super) fn in_progress(&self) -> Option<Sense> {
        match self.state.get() {
            State::Running { progress } => {
                let code = AdditionalSense::SANITIZE_IN_PROGRESS;
                Some(Sense::new(SenseKey::NotReady, code).with_progress(progress))
            }
            _ => None,
        }
    }

    /// The sense data for an operation that has failed.
    pub(super) fn failure(&self) -> Option<Sense> {
        matches!(self.state.get(), State::Failed { .. })
            .then(|| Sense::new(SenseKey::MediumError, AdditionalSense::SANITIZE_COMMAND_FAILED))
    }

    /// Rejects an access that the current state does not allow.
    pub(super) fn check(&self, access: Access) -> Result<(), Failure> {
        if let Some(sense) = self.in_progress() {
            return Err(sense.into());
        }
        match self.failure() {
            Some(sense) if matches!(access, Access::Read | Access::Write) => Err(sense.into()),
            _ => Ok(()),
        }
    }

    /// Stops an operation in progress, and clears a failure, because another SANITIZE may run before the next device is
    /// attached.
    pub(super) fn cancel(&self) {
        self.is_cancelled.set(true);
        if matches!(self.state.get(), State::Failed { .. }) {
            self.state.set(State::Idle);
        }
    }

    fn set(&self, state: State) {
        self.state.set(state);
        self.changed.notify();
    }

    /// Completes when no operation is in progress.
    pub(super) async fn ended(&self) {
        self.changed.until(|| !matches!(self.state.get(), State::Running { .. })).await;
    }
}

impl<D: BlockDevice + 'static> LogicalUnit<D> {
    /// Sets the flag that the unit's reservation store saves with the reservations. Without one, no mark is saved.
    pub fn share_sanitize_mark(&self, mark: Rc<Cell<bool>>) {
        self.sanitizer.mark.get_or_init(|| mark);
    }

    /// Puts the saved mark in force. Call it when the device has been attached, before any command runs.
    pub fn restore_sanitize_mark(&self, is_unfinished: bool) {
        if let Some(mark) = self.sanitizer.mark.get() {
            mark.set(is_unfinished);
        }
        if is_unfinished {
            tracing::warn!(volume = self.identity().volume, "sanitize was interrupted; hosts must repeat it");
            self.sanitizer.set(State::Failed { exit_allowed: true });
        }
    }

    pub(super) async fn sanitize(&self, context: &Context<'_>, cdb: &Cdb, data_out: Vec<Bytes>) -> Outcome {
        self.check_reservations(context, Access::Write)?;
        if cdb.bit(1, 6) {
            return Err(Sense::invalid_cdb_bit(1, 6).into());
        }
        if let Some(reserved) = (2..7).find(|byte| cdb.byte(*byte) != 0) {
            return Err(Sense::invalid_cdb_field(reserved as u16).into());
        }
        let list_length = usize::from(cdb.u16(7));
        let erasure = match cdb.service_action() {
            OVERWRITE => self.overwrite_passes(context, &data_out, list_length)?,
            _ if list_length != 0 => return Err(Sense::invalid_cdb_field(7).into()),
            BLOCK_ERASE => Erasure::Unmap,
            EXIT_FAILURE_MODE => return self.exit_failure_mode().await,
            _ => return Err(Sense::invalid_cdb_bit(1, 4).into()),
        };
        self.check_writable()?;
        self.sanitizer.is_cancelled.set(false);
        self.sanitizer.set(State::Running { progress: 0 });
        let (is_immediate, exit_allowed) = (cdb.bit(1, 7), cdb.bit(1, 5)); // IMMED, AUSE
        if is_immediate && let Err(error) = self.save_mark(true).await {
            self.end_sanitize(Err(error.into()), true);
            return Err(not_saved());
        }
        // Writes in flight must land before the erasure, not after it.
        let drain = self.tasks.drain_conflicting(context.task);
        let unit = self.shared();
        self.services.runtime.spawn(Box::pin(async move {
            drain.wait().await;
            let result: Result<(), Box<dyn Error>> = match unit.erase(&erasure).await {
                Ok(()) => unit.save_mark(false).await.map_err(Into::into),
                Err(error) => Err(error.into()),
            };
            unit.end_sanitize(result, exit_allowed);
        }));
        if !is_immediate {
            // Without IMMED, wait for the end. Aborting the task ends the wait but not the operation.
            let ended = pin!(self.sanitizer.ended());
            let aborted = pin!(context.task.aborted());
            context.task.unless_cut_off(pin!(select(ended, aborted))).await.ok_or(Failure::NotServing)?;
            context.check_aborted()?;
            self.sanitizer.check(Access::Write)?;
        }
        Ok(Reply::good())
    }

    fn end_sanitize(&self, result: Result<(), Box<dyn Error>>, exit_allowed: bool) {
        self.sanitizer.set(match result {
            Ok(()) => State::Idle,
            Err(error) if self.sanitizer.is_cancelled.get() => {
                tracing::warn!(volume = self.identity().volume, %error, "sanitize interrupted because the volume moved");
                State::Idle
            }
            Err(error) => {
                tracing::error!(volume = self.identity().volume, %error, "sanitize failed");
                State::Failed { exit_allowed }
            }
        });
    }

    async fn exit_failure_mode(&self) -> Outcome {
        if self.sanitizer.state.get() == (State::Failed { exit_allowed: false }) {
            return Err(Sense::invalid_cdb_bit(1, 4).into());
        }
        self.save_mark(false).await.map_err(|_| not_saved())?;
        // Another SANITIZE may have begun meanwhile.
        if self.sanitizer.failure().is_some() {
            self.sanitizer.set(State::Idle);
        }
        Ok(Reply::good())
    }

    async fn save_mark(&self, is_unfinished: bool) -> Result<(), SaveFailed> {
        let Some(mark) = self.sanitizer.mark.get().filter(|mark| is_unfinished || mark.get()) else {
            return Ok(());
        };
        // After a failure, the mark may or may not be stored.
        self.save_reservations_after(|| mark.set(is_unfinished)).await.inspect_err(|_| mark.set(true))
    }

    /// Parses the parameter list of OVERWRITE: a header of four bytes and the initialization pattern.
    fn overwrite_passes(
        &self,
        context: &Context<'_>,
        data_out: &[Bytes],
        list_length: usize,
    ) -> Result<Erasure, Failure> {
        let block_bytes = self.block_bytes() as usize;
        context.wants(list_length as u64);
        if !(OVERWRITE_HEADER_BYTES + 1..=OVERWRITE_HEADER_BYTES + block_bytes).contains(&list_length) {
            return Err(Sense::invalid_cdb_field(7).into());
        }
        if total_length(data_out) < list_length {
            return Err(Sense::illegal(AdditionalSense::PARAMETER_LIST_LENGTH).into());
        }
        let list = joined(data_out, list_length);
        let (invert, passes) = (list[0] & 0x80 != 0, list[0] & 0x1f);
        if passes == 0 {
            return Err(Sense::invalid_parameter(0).into());
        }
        let pattern = &list[OVERWRITE_HEADER_BYTES..];
        if usize::from(u16::from_be_bytes([list[2], list[3]])) != pattern.len() {
            return Err(Sense::invalid_parameter(2).into());
        }
        let block = |inverted: bool| -> Bytes {
            let bytes = pattern.iter().cycle().take(block_bytes);
            bytes.map(|byte| if inverted { !byte } else { *byte }).collect()
        };
        let passes = (0..passes).map(|pass| block(invert && pass % 2 == 1)).collect();
        Ok(Erasure::Overwrite { passes })
    }

    /// The device, unless the operation was cancelled.
    fn erasable(&self) -> Result<Rc<D>, DeviceError> {
        self.device().filter(|_| !self.sanitizer.is_cancelled.get()).ok_or(DeviceError::NotServing)
    }

    /// Runs the operation, throttled so that other volumes get their share.
    async fn erase(&self, erasure: &Erasure) -> Result<(), DeviceError> {
        let (step_bytes, passes) = match erasure {
            Erasure::Unmap => (UNMAP_STEP_BYTES, 1),
            Erasure::Overwrite { passes } => (limits::TRANSFER_BYTES, passes.len() as u64),
        };
        let step = u64::from(step_bytes / self.block_bytes());
        let blocks = self.geometry().block_count;
        for pass in 0..passes {
            let mut at = 0;
            while at < blocks {
                let count = step.min(blocks - at);
                match erasure {
                    Erasure::Unmap => self.erasable()?.unmap(at, count).await?,
                    Erasure::Overwrite { passes } => {
                        let pattern = passes[pass as usize].clone();
                        self.erasable()?.write_same(at, count, pattern).await?;
                        self.services.runtime.sleep(overwrite_pause(self.block_bytes(), count, blocks)).await;
                    }
                }
                at += count;
                let done = u128::from(pass) * u128::from(blocks) + u128::from(at);
                let progress = done * 65536 / (u128::from(passes) * u128::from(blocks));
                let progress = u16::try_from(progress).unwrap_or(u16::MAX);
                self.sanitizer.state.set(State::Running { progress });
            }
        }
        self.erasable()?.flush().await
    }
}

fn not_saved() -> Failure {
    Sense::new(SenseKey::HardwareError, AdditionalSense::INTERNAL_TARGET_FAILURE).into()
}

/// The pause after overwriting `count` of `blocks` blocks. It enforces both the bandwidth limit and the minimum
/// duration of a pass.
fn overwrite_pause(block_bytes: u32, count: u64, blocks: u64) -> Duration {
    let at_full_pace = count as f64 * f64::from(block_bytes) / OVERWRITE_BYTES_PER_SECOND;
    let at_least = OVERWRITE_SECONDS * count as f64 / blocks as f64;
    Duration::from_secs_f64(at_full_pace.max(at_least))
}

const OVERWRITE: u8 = 1;
const BLOCK_ERASE: u8 = 2;
const EXIT_FAILURE_MODE: u8 = 0x1f;
const OVERWRITE_HEADER_BYTES: usize = 4;
/// Maximum rate of an overwrite.
const OVERWRITE_BYTES_PER_SECOND: f64 = 128.0 * 1024.0 * 1024.0;
/// Minimum duration of a pass, however small the unit. Initiators expect a long operation, and check for it seconds
/// after starting it.
const OVERWRITE_SECONDS: f64 = 8.0;
/// Range that is unmapped at a time.
const UNMAP_STEP_BYTES: u32 = 1 << 30;

#[cfg(test)]
mod tests {
    use std::future::Future;
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use super::*;
    use crate::command::{Command, Status};
    use crate::task_set::TaskAttribute;
    use crate::testing::{Bench, good, run, sense_of};

    const ERASE: [u8; 10] = [0x48, 0x82, 0, 0, 0, 0, 0, 0, 0, 0];

    #[test]
    fn block_erase_unmaps_everything_and_refuses_other_commands_meanwhile() {
        let bench = Bench::new();
        bench.send_data(&[0x0a, 0, 0, 0, 8, 0], &[7; 8 * 512]);
        bench.device.state().held.set(true);
        assert_eq!(bench.send(&ERASE).status, Status::Good);
        assert_eq!(bench.runtime.poll(), 1);
        assert_eq!(sense_of(&bench.send(&[0; 6])), (2, 0x041b));
        assert_eq!(sense_of(&bench.send(&[0x08, 0, 0, 0, 1, 0])), (2, 0x041b));
        assert_eq!(good(&bench.send(&[0x12, 0, 0, 0, 36, 0])).len(), 36);
        let sense = good(&bench.send(&[0x03, 0, 0, 0, 18, 0]));
        assert_eq!((sense[2], sense[12], sense[13], sense[15]), (2, 4, 0x1b, 0x80));
        // Neither a reset nor the loss of the nexus ends it.
        run(bench.unit.reset(Some(bench.nexus)).wait());
        bench.send(&[0; 6]);
        assert_eq!(sense_of(&bench.send(&[0; 6])), (2, 0x041b));
        bench.device.state().held.set(false);
        assert_eq!(bench.runtime.poll(), 0);
        assert_eq!(good(&bench.send(&[0x08, 0, 0, 0, 8, 0])), [0; 8 * 512]);
    }

    #[test]
    fn overwrite_repeats_its_pattern_in_every_block() {
        let bench = Bench::with_geometry(512, 20000);
        let mut list = vec![0x83, 0, 0, 4];
        list.extend_from_slice(&[1, 2, 3, 4]);
        let cdb = [0x48, 0x81, 0, 0, 0, 0, 0, 0, 8, 0];
        assert_eq!(bench.send_data(&cdb, &list).status, Status::Good);
        assert_eq!(bench.runtime.poll(), 0);
        let block = good(&bench.send(&[0x28, 0, 0, 0, 0x4e, 0x1f, 0, 0, 1, 0]));
        assert_eq!(block, [1, 2, 3, 4].repeat(128));
        for (byte, value) in [(0, 0), (3, 5), (3, 0)] {
            let mut bad = list.clone();
            bad[byte] = value;
            assert_eq!(sense_of(&bench.send_data(&cdb, &bad)), (5, 0x2600));
        }
        assert_eq!(sense_of(&bench.send_data(&[0x48, 1, 0, 0, 0, 0, 0, 0, 4, 0], &list)), (5, 0x2400));
        assert_eq!(sense_of(&bench.send_data(&[0x48, 1, 0, 0, 0, 0, 0, 2, 5, 0], &[1; 517])), (5, 0x2400));
    }

    #[test]
    fn reserved_bits_and_unknown_service_actions_are_refused() {
        let bench = Bench::new();
        for (byte, value) in [(1, 0xc2), (2, 1), (3, 1), (4, 1), (5, 1), (6, 1), (8, 8)] {
            let mut cdb = ERASE;
            cdb[byte] = value;
            assert_eq!(sense_of(&bench.send(&cdb)), (5, 0x2400));
        }
        for action in (0..0x1f).filter(|action| !(1..=2).contains(action)) {
            assert_eq!(sense_of(&bench.send(&[0x48, action, 0, 0, 0, 0, 0, 0, 0, 0])), (5, 0x2400));
        }
    }

    #[test]
    fn an_abort_ends_the_waiting_but_not_the_work() {
        let bench = Bench::new();
        bench.device.state().held.set(true);
        let task = bench.unit.admit(bench.nexus, 3, TaskAttribute::Simple).unwrap();
        let command = Command::new(&[0x48, 0x02, 0, 0, 0, 0, 0, 0, 0, 0], 0);
        let mut execution = pin!(bench.unit.execute(task, command));
        let mut context = Context::from_waker(Waker::noop());
        assert!(execution.as_mut().poll(&mut context).is_pending());
        bench.runtime.poll();
        let drain = bench.unit.tasks.abort_task(bench.nexus, 3).unwrap();
        assert_eq!(execution.as_mut().poll(&mut context), Poll::Ready(None));
        run(drain.wait());
        assert_eq!(sense_of(&bench.send(&[0; 6])), (2, 0x041b));
    }

    #[test]
    fn a_failure_shuts_the_medium_until_it_is_left() {
        let bench = Bench::new();
        *bench.device.state().failure.borrow_mut() = Some(DeviceError::Offline);
        bench.send(&ERASE);
        bench.runtime.poll();
        *bench.device.state().failure.borrow_mut() = None;
        assert_eq!(sense_of(&bench.send(&[0x08, 0, 0, 0, 1, 0])), (3, 0x3103));
        assert_eq!(sense_of(&bench.send(&[0; 6])), (3, 0x3103));
        let sense = good(&bench.send(&[0x03, 0, 0, 0, 18, 0]));
        assert_eq!((sense[2], sense[12], sense[13]), (3, 0x31, 0x03));
        let exit = [0x48, 0x1f, 0, 0, 0, 0, 0, 0, 0, 0];
        assert_eq!(sense_of(&bench.send(&exit)), (5, 0x2400)); // AUSE was not set
        bench.send(&ERASE);
        bench.runtime.poll();
        assert_eq!(bench.send(&exit).status, Status::Good);
        good(&bench.send(&[0x08, 0, 0, 0, 1, 0]));
    }
}
