//! Third-party copy (SPC-4 sections 6.4 and 6.17): EXTENDED COPY (LID1) from block device to block device, and RECEIVE
//! COPY RESULTS.
//!
//! A copy can access only logical units that its initiator may access, as a [`CopyResolver`] decides. Their
//! reservations and write protection apply as if the initiator had issued the I/O itself. At the destination, each copy
//! is a task in that unit's own task set, so reservation changes and resets there wait for it (I16, I17).

use std::cell::Cell;
use std::future::ready;
use std::rc::Rc;

use bytes::Bytes;
use futures::lock::Mutex;
use futures::{FutureExt, StreamExt, stream};

use super::cdb::Cdb;
use super::command::{Failure, Outcome, Reply, joined, total_length};
use super::copy_parameters::{CopyList, Segment};
use super::copy_results::CopyResult;
use super::execution::Context;
use super::fence::Blocks;
use super::identity::{InitiatorPort, NexusId};
use super::limits;
use super::logical_unit::LogicalUnit;
use super::medium::Extent;
use super::operation::Access;
use super::sense::{AdditionalSense, Sense, SenseKey};
use super::task_set::{Task, TaskAttribute};
use gemel_volume::device::BlockDevice;

/// Finds the logical units that a copy may name.
pub trait CopyResolver<D> {
    /// The logical unit whose NAA designator is `naa`, if `initiator` may reach it.
    fn resolve(&self, initiator: &InitiatorPort, naa: &[u8; 16]) -> Option<Rc<LogicalUnit<D>>>;
}

/// A resolver for copies inside a single logical unit only.
#[derive(Clone, Copy, Debug, Default)]
pub struct NoOtherUnits;

impl<D> CopyResolver<D> for NoOtherUnits {
    fn resolve(&self, _: &InitiatorPort, _: &[u8; 16]) -> Option<Rc<LogicalUnit<D>>> {
        None
    }
}

impl<D: BlockDevice + 'static> LogicalUnit<D> {
    /// EXTENDED COPY (LID1).
    pub(super) async fn extended_copy(
        &self,
        context: &Context<'_>,
        cdb: &Cdb,
        data_out: Vec<Bytes>,
    ) -> Outcome {
        let length = usize::try_from(cdb.u32(10)).unwrap_or(usize::MAX);
        context.wants(length as u64);
        if length == 0 {
            return Ok(Reply::good());
        }
        if length > limits::copy_parameter_bytes() || total_length(&data_out) < length {
            return Err(Sense::illegal(AdditionalSense::PARAMETER_LIST_LENGTH).into());
        }
        let list = CopyList::parse(&joined(&data_out, length))?;
        let Some(initiator) = self.with_nexus(context.nexus(), |nexus| nexus.initiator.clone()) else {
            return Err(Failure::Aborted);
        };
        let mut result = CopyResult::new(list.segments.len());
        let outcome = self.copy_segments(context, &initiator, &list, &mut result).await;
        if let Err(failure) = &outcome {
            result.fail(sense_of(failure));
        }
        if list.holds_result {
            self.copy_results.borrow_mut().keep(context.nexus(), list.id.into(), result);
        }
        outcome.map(|()| Reply::good())
    }

    async fn copy_segments(
        &self,
        context: &Context<'_>,
        initiator: &InitiatorPort,
        list: &CopyList,
        result: &mut CopyResult,
    ) -> Result<(), Failure> {
        let plan = |segment| self.plan_copy(initiator, list, segment);
        let mut plans = list.segments.iter().map(plan).peekable();
        loop {
            let mut copies: Vec<SegmentCopy<D>> = Vec::new();
            let is_free = |copies: &[SegmentCopy<D>], copy: &SegmentCopy<D>| {
                !copies.iter().any(|other| copy.needs_order(other))
            };
            while let Some(Ok(copy)) =
                plans.next_if(|plan| plan.as_ref().is_ok_and(|copy| is_free(&copies, copy)))
            {
                copies.push(copy);
            }
            if copies.is_empty() {
                let Some(failed) = plans.next() else { return Ok(()) };
                result.segment_done(0);
                return failed.map(|_| ()).map_err(as_copy_failure);
            }
            let mut together = ConcurrentCopies::new(context, self, initiator);
            for unit in copies.iter().flat_map(|copy| [&copy.source, &copy.destination]) {
                let entered = together.enter(unit).await;
                entered.map_err(|refused| as_refusal(refused, result.is_blank()))?;
            }
            together.claim(&copies).await.map_err(|refused| as_refusal(refused, result.is_blank()))?;
            let pieces =
                copies.iter().map(|copy| [(&*copy.source, copy.from), (&*copy.destination, copy.to)]);
            for (copy, outcome) in copies.iter().zip(together.copy_all(pieces.collect()).await) {
                result.segment_done(if outcome.is_ok() { copy.bytes } else { 0 });
                outcome.map_err(as_copy_failure)?;
            }
        }
    }

    /// Resolves the source and destination of a segment.
    fn plan_copy(
        &self,
        initiator: &InitiatorPort,
        list: &CopyList,
        segment: &Segment,
    ) -> Result<SegmentCopy<D>, Failure> {
        let end = |index: u16| -> Result<Rc<Self>, Failure> {
            let target = list.targets.get(usize::from(index)).ok_or_else(unreachable_target)?;
            let unit = self.copy_target(initiator, target.naa()).ok_or_else(unreachable_target)?;
            target.check_block_bytes(unit.block_bytes())?;
            Ok(unit)
        };
        let (source, destination) = (end(segment.source)?, end(segment.destination)?);
        let counted = if segment.counts_destination { &destination } else { &source };
        let bytes = u64::from(segment.blocks) * u64::from(counted.block_bytes());
        if bytes > u64::from(limits::COPY_SEGMENT_BYTES) {
            return Err(Sense::illegal(AdditionalSense::INVALID_FIELD_IN_PARAMETER_LIST).into());
        }
        let (from_bytes, to_bytes) = (u64::from(source.block_bytes()), u64::from(destination.block_bytes()));
        if !bytes.is_multiple_of(from_bytes) || !bytes.is_multiple_of(to_bytes) {
            let code = AdditionalSense::UNEXPECTED_INEXACT_SEGMENT;
            return Err(Sense::new(SenseKey::CopyAborted, code).into());
        }
        let from = Extent { address: segment.source_address, count: bytes / from_bytes };
        let to = Extent { address: segment.destination_address, count: bytes / to_bytes };
        Ok(SegmentCopy { source, from, destination, to, bytes })
    }

    pub(super) fn copy_target(&self, initiator: &InitiatorPort, naa: &[u8; 16]) -> Option<Rc<Self>> {
        if *naa == self.identity().naa() {
            return Some(self.shared());
        }
        self.services.copies.resolve(initiator, naa)
    }

    /// Checks that a copy by `initiator` may read or write this unit: reservations (as if it came through any of the
    /// initiator's nexuses), write protection, and sanitize state.
    pub(super) fn check_copy(&self, initiator: &InitiatorPort, access: Access) -> Result<(), Failure> {
        self.sanitizer.check(access)?;
        self.check_not_suspended(access)?;
        if self.deadlines.has_unsettled() {
            return Err(Failure::NotServing);
        }
        if access == Access::Write {
            self.check_writable()?;
            if self.is_read_only_for(&initiator.name) {
                return Err(Sense::new(SenseKey::DataProtect, AdditionalSense::WRITE_PROTECTED).into());
            }
        }
        if !self.initiator_has_access(initiator, access) {
            let code = AdditionalSense::COPY_TARGET_NOT_REACHABLE;
            return Err(Sense::new(SenseKey::CopyAborted, code).into());
        }
        Ok(())
    }

    /// The device, when this node serves the unit.
    pub(super) fn copy_medium(&self) -> Result<Rc<D>, Failure> {
        self.device().filter(|_| self.services.access.may_serve()).ok_or_else(unreachable_target)
    }
}

/// The copy that one segment requests.
struct SegmentCopy<D> {
    source: Rc<LogicalUnit<D>>,
    from: Extent,
    destination: Rc<LogicalUnit<D>>,
    to: Extent,
    bytes: u64,
}

impl<D: BlockDevice + 'static> SegmentCopy<D> {
    /// Whether either copy writes blocks that the other reads or writes.
    fn needs_order(&self, other: &Self) -> bool {
        let (from, to) = ((&self.source, self.from), (&self.destination, self.to));
        let (other_from, other_to) = ((&other.source, other.from), (&other.destination, other.to));
        let meet = |(unit, extent): (&Rc<LogicalUnit<D>>, Extent),
                    (other, at): (&Rc<LogicalUnit<D>>, Extent)| {
            unit.identity().naa() == other.identity().naa()
                && extent.address < at.address.saturating_add(at.count)
                && at.address < extent.address.saturating_add(extent.count)
        };
        meet(to, other_from) || meet(to, other_to) || meet(from, other_to)
    }
}

/// A source extent and a destination extent, in the same or different units. Both have the same size in bytes, at most
/// what can be shared in one step. The copy has entered both units' task sets.
pub(super) type Piece<'a, D> = [(&'a LogicalUnit<D>, Extent); 2];

/// The concurrent copies of one command. They have a task on each unit that they access, so a change on that unit stops
/// them and waits for them.
pub(super) struct ConcurrentCopies<'a, D: BlockDevice + 'static> {
    context: &'a Context<'a>,
    /// The unit that received the command.
    unit: &'a LogicalUnit<D>,
    initiator: &'a InitiatorPort,
    tasks: Vec<(Rc<LogicalUnit<D>>, Task)>,
    /// Held while copying data that cannot be shared, which costs memory and takes disk time from hosts.
    data_lock: Mutex<()>,
}

impl<'a, D: BlockDevice + 'static> ConcurrentCopies<'a, D> {
    pub(super) fn new(
        context: &'a Context<'a>,
        unit: &'a LogicalUnit<D>,
        initiator: &'a InitiatorPort,
    ) -> Self {
        Self { context, unit, initiator, tasks: Vec::new(), data_lock: Mutex::new(()) }
    }

    /// Enters a unit's task set, if the initiator may still access the unit.
    pub(super) async fn enter(&mut self, unit: &LogicalUnit<D>) -> Result<(), Failure> {
        let naa = unit.identity().naa();
        if self.tasks.iter().any(|(known, _)| known.identity().naa() == naa) {
            return Ok(());
        }
        self.unit.copy_target(self.initiator, &naa).ok_or_else(unreachable_target)?;
        let admitted = unit.tasks.admit(COPY_MANAGER, 0, TaskAttribute::HeadOfQueue);
        let task = admitted.map_err(|refusal| Failure::Status(refusal.status()))?;
        task.start().await;
        task.set_uses_device();
        task.set_conflicts();
        self.tasks.push((unit.shared(), task));
        Ok(())
    }

    /// Waits until the host's other paths allow the copies to write. They have entered their destinations.
    async fn claim(&self, copies: &[SegmentCopy<D>]) -> Result<(), Failure> {
        let path = self.unit.host_path(self.context.nexus()).ok_or(Failure::Aborted)?;
        for (unit, task) in &self.tasks {
            let written =
                copies.iter().filter(|copy| copy.destination.identity().naa() == unit.identity().naa());
            if written.clone().next().is_some() {
                unit.claim(self.context, (task, &path), Blocks::around(written.map(|copy| copy.to))).await?;
            }
        }
        Ok(())
    }

    fn is_stopped(&self) -> bool {
        self.tasks.iter().any(|(_, task)| task.is_stopped())
    }

    /// Copies independent pieces, and returns their results in order. After a failure no further piece starts, and
    /// those already started are awaited.
    pub(super) async fn copy_all(&self, pieces: Vec<Piece<'_, D>>) -> Vec<Result<(), Failure>> {
        let has_failed = Cell::new(false);
        // Yield so that each piece is sent to the other node before the next lookup. Otherwise the nodes would
        // alternate.
        let in_turn = |(index, piece)| async move {
            if index > 0 {
                self.unit.services.runtime.give_way().await;
            }
            piece
        };
        let note = |outcome: &Result<(), Failure>| has_failed.set(has_failed.get() || outcome.is_err());
        stream::iter(pieces.into_iter().enumerate())
            .then(in_turn)
            .take_while(|_| ready(!has_failed.get()))
            .map(|piece| self.copy(piece).inspect(note))
            .buffered(MAX_CONCURRENT_PIECES)
            .collect()
            .await
    }

    async fn copy(&self, [(source, from), (destination, to)]: Piece<'_, D>) -> Result<(), Failure> {
        let (context, initiator) = (self.context, self.initiator);
        let (from_bytes, to_bytes) = (u64::from(source.block_bytes()), u64::from(destination.block_bytes()));
        let bytes = from.count * from_bytes;
        source.check_extent(from)?;
        destination.check_extent(to)?;
        let (mut done, mut turn) = (0, None);
        while done < bytes {
            context.check_aborted()?;
            if self.is_stopped() {
                return Err(unreachable_target());
            }
            source.check_copy(initiator, Access::Read)?;
            if turn.is_none() {
                destination.check_copy(initiator, Access::Write)?;
                let (medium, start) = (destination.copy_medium()?, to.address * to_bytes);
                let shared =
                    medium.share(start, &*source.copy_medium()?, from.address * from_bytes, bytes).await?;
                if shared {
                    break;
                }
                let chunk = self.unit.services.chunks.take();
                turn = Some((self.data_lock.lock().await, context.unless_aborted(chunk).await?));
                continue; // the state may have changed during the wait
            }
            let step = u64::from(limits::CHUNK_BYTES).min(bytes - done);
            let data =
                source.copy_medium()?.read(from.address + done / from_bytes, step / from_bytes).await?;
            destination.check_copy(initiator, Access::Write)?;
            if context.task.is_stopped() || self.is_stopped() {
                continue; // handled at the top of the loop
            }
            destination.copy_medium()?.write(to.address + done / to_bytes, data).await?;
            done += step;
        }
        Ok(())
    }
}

impl<D: BlockDevice + 'static> Drop for ConcurrentCopies<'_, D> {
    fn drop(&mut self) {
        if self.context.task.is_cut_off() {
            self.tasks.iter().for_each(|(unit, task)| unit.hold_until_settled(task.state()));
        }
    }
}

/// Maps a full or busy task set to a result. If nothing has been copied yet, the host can resend the whole command.
/// Later it cannot, because segments may depend on what earlier ones wrote.
fn as_refusal(refused: Failure, is_blank: bool) -> Failure {
    match refused {
        Failure::Status(_) | Failure::NotServing if !is_blank => {
            Sense::new(SenseKey::CopyAborted, AdditionalSense::NONE).into()
        }
        refused => refused,
    }
}

/// The sense data kept for later queries about a failed copy. An aborted copy has none of its own.
pub(super) fn sense_of(failure: &Failure) -> Sense {
    match failure {
        Failure::Check(sense) => *sense,
        _ => Sense::new(SenseKey::AbortedCommand, AdditionalSense::NONE),
    }
}

/// A failed segment aborts the copy (SPC-4 section 6.4.5), so the sense key is COPY ABORTED unless the parameter list
/// itself is invalid.
pub(super) fn as_copy_failure(failure: Failure) -> Failure {
    let Failure::Check(sense) = failure else { return failure };
    let code = match (sense.key, sense.code) {
        (SenseKey::IllegalRequest, AdditionalSense::INVALID_FIELD_IN_PARAMETER_LIST) => return failure,
        (SenseKey::IllegalRequest, AdditionalSense::LBA_OUT_OF_RANGE) => AdditionalSense::NONE,
        // On running out of space, hosts pause the virtual machine without loss, but only if they see this exact sense
        // data.
        (SenseKey::DataProtect, _) => return failure,
        (SenseKey::CopyAborted, code) => code,
        _ => AdditionalSense::THIRD_PARTY_DEVICE_FAILURE,
    };
    Sense::new(SenseKey::CopyAborted, code).into()
}

fn unreachable_target() -> Failure {
    Sense::new(SenseKey::CopyAborted, AdditionalSense::COPY_TARGET_NOT_REACHABLE).into()
}

/// Maximum number of pieces in flight, so that their waits for the disks and the other node overlap.
const MAX_CONCURRENT_PIECES: usize = 16;

/// The nexus of copy tasks, which belongs to no initiator.
pub(super) const COPY_MANAGER: NexusId = NexusId(u64::MAX);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Response, Status};
    use crate::deadline::tests::tenths_until_busy;
    use crate::testing::{Bench, MemoryDevice, good, poll, run, sense_of};

    /// Lets initiators reach one other unit.
    struct Reach(Rc<LogicalUnit<MemoryDevice>>, [u8; 16]);

    impl CopyResolver<MemoryDevice> for Reach {
        fn resolve(&self, _: &InitiatorPort, naa: &[u8; 16]) -> Option<Rc<LogicalUnit<MemoryDevice>>> {
            (*naa == self.1).then(|| self.0.clone())
        }
    }

    const OTHER: [u8; 16] = [0x60; 16];

    fn copy(bench: &Bench, id: u8, targets: &[[u8; 16]], segments: &[(u16, u16, u16, u64, u64)]) -> Response {
        send(bench, &list(id, targets, segments))
    }

    fn list(id: u8, targets: &[[u8; 16]], segments: &[(u16, u16, u16, u64, u64)]) -> Vec<u8> {
        let mut list = vec![0; 16];
        list[0] = id;
        for naa in targets {
            list.extend_from_slice(&[0xe4, 0, 0, 0, 1, 3, 0, 16]);
            list.extend_from_slice(naa);
            list.extend_from_slice(&[0; 8]);
        }
        let target_bytes = u16::try_from(list.len() - 16).unwrap();
        for (source, destination, blocks, from, to) in segments {
            list.extend_from_slice(&[0x02, 0, 0, 0x18]);
            list.extend_from_slice(&source.to_be_bytes());
            list.extend_from_slice(&destination.to_be_bytes());
            list.extend_from_slice(&[0, 0]);
            list.extend_from_slice(&blocks.to_be_bytes());
            list.extend_from_slice(&from.to_be_bytes());
            list.extend_from_slice(&to.to_be_bytes());
        }
        list[2..4].copy_from_slice(&target_bytes.to_be_bytes());
        let segment_bytes = u32::try_from(segments.len() * 28).unwrap();
        list[8..12].copy_from_slice(&segment_bytes.to_be_bytes());
        list
    }

    fn cdb(list: &[u8]) -> [u8; 16] {
        let mut cdb = [0; 16];
        cdb[0] = 0x83;
        cdb[10..14].copy_from_slice(&u32::try_from(list.len()).unwrap().to_be_bytes());
        cdb
    }

    fn send(bench: &Bench, list: &[u8]) -> Response {
        bench.send_data(&cdb(list), list)
    }

    fn own(bench: &Bench) -> [u8; 16] {
        bench.unit.identity().naa()
    }

    #[test]
    fn a_copy_that_is_cut_off_holds_its_destination_until_it_is_settled() {
        let other = Bench::second();
        let bench = Bench::with_copies(512, Rc::new(Reach(other.unit.clone(), own(&other))));
        let list = list(1, &[own(&bench), own(&other)], &[(0, 1, 1, 0, 5)]);
        let device = other.device.state();
        for flag in [&bench.cluster.is_store_stuck, &device.held, &device.has_unsettled_write] {
            flag.set(true);
        }
        tenths_until_busy(&bench, &mut bench.begin(bench.nexus, 1, &cdb(&list), &list)).unwrap();
        device.held.set(false);
        let read = || other.send(&[0x08, 0, 0, 5, 1, 0]).status;
        assert_eq!(read(), Status::Busy);
        assert!(other.unit.check_copy(&crate::testing::nexus(1).initiator, Access::Read).is_err());
        device.has_unsettled_write.set(false);
        other.runtime.poll();
        assert_eq!(read(), Status::Good);
    }

    #[test]
    fn segments_are_copied_and_reported() {
        let bench = Bench::new();
        bench.send_data(&[0x0a, 0, 0, 0, 8, 0], &[3; 8 * 512]);
        let done = copy(&bench, 7, &[own(&bench)], &[(0, 0, 4, 0, 100), (0, 0, 2, 0, 200)]);
        assert_eq!(done.status, Status::Good);
        assert_eq!(good(&bench.send(&[0x08, 0, 0, 100, 5, 0])), [[3; 2048].as_slice(), &[0; 512]].concat());
        assert_eq!(good(&bench.send(&[0x08, 0, 0, 200, 2, 0])), [3; 1024]);
        let status = good(&bench.send(&[0x84, 0, 7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 255, 0, 0]));
        assert_eq!(status, [0, 0, 0, 8, 1, 0, 2, 1, 0, 0, 0, 3]);
        let unknown = bench.send(&[0x84, 0, 8, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 255, 0, 0]);
        assert_eq!(sense_of(&unknown), (5, 0x2400));
    }

    #[test]
    fn a_segment_gets_what_one_before_it_has_written() {
        let bench = Bench::new();
        bench.send_data(&[0x0a, 0, 0, 0, 8, 0], &[3; 8 * 512]);
        let chain = [(0, 0, 8, 0, 100), (0, 0, 8, 300, 400), (0, 0, 8, 100, 200), (0, 0, 8, 200, 300)];
        assert_eq!(copy(&bench, 7, &[own(&bench)], &chain).status, Status::Good);
        assert_eq!(good(&bench.send(&[0x08, 0, 1, 44, 8, 0])), [3; 4096]);
        assert_eq!(good(&bench.send(&[0x08, 0, 1, 144, 8, 0])), [0; 4096]);
    }

    #[test]
    fn failures_abort_the_copy_with_details() {
        let bench = Bench::new();
        let naa = own(&bench);
        assert_eq!(sense_of(&copy(&bench, 1, &[naa], &[(0, 1, 1, 0, 1)])), (0xa, 0x0d02));
        assert_eq!(sense_of(&copy(&bench, 1, &[OTHER], &[(0, 0, 1, 0, 1)])), (0xa, 0x0d02));
        let response = copy(&bench, 1, &[naa], &[(0, 0, 1, 0, 1), (0, 0, 2, 0, 16383)]);
        assert_eq!(sense_of(&response), (0xa, 0x0000));
        let details = good(&bench.send(&[0x84, 4, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 255, 0, 0]));
        assert_eq!((details[56], details[59], details[62]), (2, 18, 0xa));
        assert_eq!(sense_of(&copy(&bench, 1, &[naa; 17], &[])), (5, 0x2606));
        assert_eq!(sense_of(&copy(&bench, 1, &[naa], &[(0, 0, 0, 0, 0); 65])), (5, 0x2608));
        assert_eq!(sense_of(&send(&bench, &[0; 15])), (5, 0x1a00));
    }

    #[test]
    fn copies_between_units_need_reach_and_honour_reservations_there() {
        let other = Bench::with_geometry(4096, 4096);
        let bench = Bench::with_copies(512, Rc::new(Reach(other.unit.clone(), OTHER)));
        bench.send_data(&[0x0a, 0, 0, 0, 16, 0], &[3; 16 * 512]);
        let targets = [own(&bench), OTHER];
        assert_eq!(copy(&bench, 1, &targets, &[(0, 1, 16, 0, 5)]).status, Status::Good);
        assert_eq!(good(&other.send(&[0x08, 0, 0, 5, 2, 0])), [3; 8192]);
        // Not a multiple of the destination's block size.
        assert_eq!(sense_of(&copy(&bench, 1, &targets, &[(0, 1, 4, 0, 5)])), (0xa, 0x260a));
        // Another initiator has reserved the destination.
        let stranger = other.attach(2);
        other.send_from(stranger, &[0x16, 0, 0, 0, 0, 0], &[]);
        assert_eq!(sense_of(&copy(&bench, 1, &targets, &[(0, 1, 16, 0, 5)])), (0xa, 0x0d02));
        run(other.unit.reset(None).wait());
        assert_eq!(copy(&bench, 1, &targets, &[(0, 1, 16, 0, 5)]).status, Status::Good);
    }

    #[test]
    fn a_wrong_block_length_is_refused_and_copies_nothing() {
        let other = Bench::with_geometry(4096, 4096);
        let bench = Bench::with_copies(512, Rc::new(Reach(other.unit.clone(), OTHER)));
        bench.send_data(&[0x0a, 0, 0, 0, 8, 0], &[3; 8 * 512]);
        let copy = |source: u32, destination: u32| {
            let mut list = list(1, &[own(&bench), OTHER], &[(0, 1, 8, 0, 5)]);
            list[44..48].copy_from_slice(&source.to_be_bytes());
            list[76..80].copy_from_slice(&destination.to_be_bytes());
            send(&bench, &list)
        };
        assert_eq!(sense_of(&copy(4096, 4096)), (5, 0x2600));
        assert_eq!(sense_of(&copy(512, 512)), (5, 0x2600));
        assert_eq!(good(&other.send(&[0x08, 0, 0, 5, 1, 0])), [0; 4096]);
        assert_eq!(copy(512, 4096).status, Status::Good);
        assert_eq!(good(&other.send(&[0x08, 0, 0, 5, 1, 0])), [3; 4096]);
    }

    #[test]
    fn segments_far_behind_one_that_fails_are_not_copied() {
        let bench = Bench::new();
        bench.send_data(&[0x0a, 0, 0, 0, 1, 0], &[3; 512]);
        let mut segments: Vec<_> = (0..64).map(|at| (0, 0, 1, 0, 100 + at)).collect();
        segments[20].4 = 1 << 40;
        assert_eq!(sense_of(&copy(&bench, 1, &[own(&bench)], &segments)), (0xa, 0x0000));
        assert!(good(&bench.send(&[0x08, 0, 0, 100, 20, 0])) == [3; 20 * 512]);
        assert!(good(&bench.send(&[0x08, 0, 0, 140, 24, 0])) == [0; 24 * 512]);
        let status = good(&bench.send(&[0x84, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 255, 0, 0]));
        assert_eq!(status[4..7], [2, 0, 21], "completed with errors, in that segment");
    }

    /// A parameter list that copies `count` pieces of eight blocks to the second half of the unit.
    fn pieces(bench: &Bench, count: u64) -> Vec<u8> {
        let segments: Vec<_> = (0..count).map(|at| (0, 0, 8, at * 8, 8192 + at * 8)).collect();
        list(7, &[own(bench)], &segments)
    }

    #[test]
    fn many_concurrent_copies_are_admitted() {
        let bench = Bench::new();
        bench.device.state().held.set(true);
        let list = pieces(&bench, 8);
        let begin = |tag| bench.begin(bench.nexus, tag, &cdb(&list), &list);
        let mut all: Vec<_> = (0..100).map(begin).collect();
        assert!(all.iter_mut().all(|copying| poll(copying, 3).is_none()));
        bench.device.state().held.set(false);
        while !all.is_empty() {
            all.retain_mut(|copying| {
                let done = poll(copying, 1);
                assert!(done.iter().flatten().all(|done| done.status == Status::Good));
                done.is_none()
            });
        }
    }

    #[test]
    fn a_copy_ends_when_someone_may_not_reach_the_unit_any_more() {
        let bench = Bench::new();
        bench.send_data(&[0x0a, 0, 0, 0, 8, 0], &[3; 8 * 512]);
        bench.device.state().held.set(true);
        let list = pieces(&bench, 1);
        let mut copying = bench.begin(bench.nexus, 0, &cdb(&list), &list);
        assert!(poll(&mut copying, 3).is_none());
        let drain = bench.unit.end_copies();
        bench.device.state().held.set(false);
        assert_eq!(sense_of(&run(copying).unwrap()), (0xa, 0x0d02));
        run(drain.wait());
        assert_eq!(good(&bench.send(&[0x08, 0, 0x20, 0, 8, 0])), [0; 4096]);
    }

    #[test]
    fn a_copy_that_was_aborted_has_failed() {
        let bench = Bench::new();
        bench.device.state().held.set(true);
        let list = pieces(&bench, 1);
        let mut copying = bench.begin(bench.nexus, 5, &cdb(&list), &list);
        assert!(poll(&mut copying, 3).is_none());
        let drain = bench.unit.tasks.abort_task(bench.nexus, 5).unwrap();
        bench.device.state().held.set(false);
        assert!(run(copying).is_none());
        run(drain.wait());
        let status = good(&bench.send(&[0x84, 0, 7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 255, 0, 0]));
        assert_eq!(status[4], 2, "completed with errors");
    }
}
