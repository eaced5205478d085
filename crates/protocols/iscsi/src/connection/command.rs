//! SCSI Command: from the received PDU to its delivery to the driver.

use super::Channel;
use super::event::{CloseReason, Command, Event, ProtocolFault};
use super::fairness::is_same_lun;
use super::full_feature::{FullFeature, NewCommand, PduClass, Request};
use super::receive::Destination;
use super::task::{BoxedTask, Sequence, Task, TaskFailure, TaskStage, Transfer};
use super::window::WindowPosition;
use crate::budget::{Charge, ChargeKind};
use crate::pdu::{
    BasicHeader, InitiatorTaskTag, PduError, RejectReason, ScsiCommand as CommandPdu, TargetTransferTag,
    TaskAttribute,
};
use gemel_base::buffer::AlignedBuf;
use gemel_base::units::BLOCK_SIZE;
use gemel_throttle::Permit;

impl FullFeature {
    /// Checks a command's headers and chooses the destination of its immediate data.
    pub(super) fn begin_command(
        &mut self,
        channel: &Channel,
        header: BasicHeader,
        command: CommandPdu,
        data_length: u32,
    ) -> (Destination, PduClass) {
        if !command.is_immediate && self.place(command.command_sn) == WindowPosition::Outside {
            return (Destination::Discard, PduClass::Ignored);
        }
        if let Some(reason) = self.refusal_of(&command) {
            return (Destination::Discard, PduClass::Refused(header, reason));
        }
        let command_sn = command.command_sn;
        let has_unsolicited = command.writes && !command.is_final;
        let failure = self.check_unsolicited(&command, data_length);
        let mut task = self.new_task(channel, command);
        task.failure = failure;
        if data_length > task.transfer.wanted {
            // Happens only if the whole budget is smaller than a first burst.
            task.failure.get_or_insert(TaskFailure::TaskSetFull);
        }
        // Permits must be in the order of delivery.
        if task.failure.is_none() && (task.is_immediate || self.place(command_sn) == WindowPosition::Next) {
            task.permit = self.request_permit(&task);
        }
        if task.failure.is_none() && self.exceeds_share(&task) {
            (task.failure, task.permit) = (Some(TaskFailure::TaskSetFull), None);
        }
        let unsolicited = if has_unsolicited { self.parameters.first_burst_length } else { data_length };
        let destination = match self.first_buffer(&mut task, unsolicited) {
            Some(buffer) => Destination::Transfer { buffer, offset: 0 },
            None => Destination::Discard,
        };
        let new = NewCommand { header, command_sn, task, data_length, has_unsolicited };
        (destination, PduClass::Command(new))
    }

    /// The buffer for a new command, of which up to `unsolicited` bytes arrive without being asked for. Without memory, such
    /// a command fails, and any other waits.
    fn first_buffer(&self, task: &mut Task, unsolicited: u32) -> Option<AlignedBuf> {
        let wanted = Some(task.transfer.wanted).filter(|wanted| *wanted > 0 && task.failure.is_none())?;
        let length = match task.permit.as_mut().filter(|permit| permit.decision().is_none()) {
            Some(permit) => Some(wanted.min(unsolicited)).filter(|length| {
                *length > 0
                    && permit.try_buffer(footprint(*length) + EXECUTION_BYTES, self.basis.max_throttled_bytes)
            }),
            None => Some(wanted),
        };
        let claim = if unsolicited == 0 { self.claim_of(task.lun, 0) } else { ChargeKind::Unsolicited };
        let (buffer, charge) = length.and_then(|length| self.take_memory(task, length, claim)).unzip();
        task.charge = charge;
        task.failure = (buffer.is_none() && unsolicited > 0).then_some(TaskFailure::TaskSetFull);
        buffer
    }

    /// Handles a command once its immediate data has been received.
    pub(super) fn finish_command(
        &mut self,
        channel: &mut Channel,
        new: NewCommand,
        destination: Destination,
        is_intact: bool,
    ) {
        let NewCommand { header, command_sn, mut task, data_length, has_unsolicited } = new;
        if !is_intact {
            // The command is lost with its data (section 7.8). Error recovery level 0 requires session recovery.
            self.reject(channel, &header, RejectReason::DataDigestError);
            return channel.close(CloseReason::Protocol(ProtocolFault::Pdu(PduError::DataDigest)));
        }
        if let Destination::Transfer { buffer, .. } = destination {
            task.buffer = Some(buffer);
            task.transfer.solicited = data_length;
        }
        if has_unsolicited {
            let end = task.expected_out.min(self.parameters.first_burst_length).min(task.transfer.wanted);
            let tag = TargetTransferTag::RESERVED;
            task.transfer.sequences.push(Sequence { tag, offset: data_length, end, next_data_sn: 0 });
        }
        let is_immediate = task.is_immediate;
        self.retired.retain(|tag| *tag != task.initiator_task_tag.0);
        if task.attribute == TaskAttribute::Ordered {
            self.undelivered_ordered += 1;
        }
        self.immediate_tasks += u32::from(is_immediate);
        self.limited_tasks += u32::from(task.permit.is_some());
        let slot = self.tasks.insert(task);
        if is_immediate {
            return self.start(channel, slot);
        }
        match self.place(command_sn) {
            WindowPosition::Next => {
                self.window.advance();
                self.start(channel, slot);
                self.dispatch_early(channel);
                self.announce_window(channel);
            }
            WindowPosition::Early => self.early.push((command_sn, Request::Command(slot))),
            WindowPosition::Outside => self.drop_task(slot),
        }
    }

    /// Starts a command that is next in CmdSN order, or immediate.
    pub(super) fn start(&mut self, channel: &mut Channel, slot: u32) {
        let arrival = self.next_arrival;
        self.next_arrival += 1;
        if let Some(task) = self.tasks.get_mut(slot) {
            task.arrival = arrival;
            task.stage = TaskStage::Collecting;
        }
        self.progress(channel, slot);
    }

    /// Advances a command that is collecting its data.
    pub(super) fn progress(&mut self, channel: &mut Channel, slot: u32) {
        let Some(task) = self.tasks.get(slot) else { return };
        let claim = match task.stage {
            TaskStage::Collecting => self.claim_of(task.lun, 1),
            TaskStage::AwaitingMemory => ChargeKind::Waiting,
            _ => return,
        };
        // While unsolicited data is arriving, the amount left to solicit is unknown.
        if task.transfer.sequences.iter().any(Sequence::is_unsolicited) || self.hold_back(slot) {
            return;
        }
        let Some(task) = self.tasks.get(slot) else { return };
        if let Some(failure) = task.failure {
            // The response must follow the last solicited data (section 7.8).
            if task.transfer.sequences.is_empty() {
                self.fail(channel, slot, failure);
            }
            return;
        }
        if task.transfer.is_complete() {
            return self.deliver_or_wait(channel, slot, claim);
        }
        let Transfer { wanted, .. } = task.transfer;
        if task.buffer.as_ref().is_none_or(|buffer| buffer.len() < wanted as usize) {
            let Some((mut buffer, charge)) = self.take_memory(task, wanted, claim) else {
                return self.await_memory(slot);
            };
            if let Some(task) = self.tasks.get_mut(slot) {
                if let Some(unsolicited) = &task.buffer {
                    buffer[..unsolicited.len()].copy_from_slice(unsolicited);
                }
                (task.buffer, task.charge) = (Some(buffer), Some(charge));
                task.stage = TaskStage::Collecting;
            }
        }
        self.solicit(channel, slot);
    }

    /// Retries the commands that are waiting for memory.
    pub(super) fn handle_memory(&mut self, channel: &mut Channel) {
        while let Some(slot) = self.memory_queue.pop_front() {
            self.progress(channel, slot);
            if self.memory_queue.back() == Some(&slot) {
                // Still no memory, so the command stays at the front of the queue.
                self.memory_queue.pop_back();
                self.memory_queue.push_front(slot);
                return;
            }
        }
        self.basis.budget.stop_waiting();
        self.open_window();
        self.announce_window(channel);
    }

    /// Ends a command in any stage without a response.
    pub(super) fn abort_or_drop(&mut self, slot: u32) {
        match self.tasks.get(slot).map(|task| task.stage) {
            Some(TaskStage::Delivered) => self.tasks.abort(slot),
            Some(TaskStage::Aborted) | None => {}
            Some(_) => self.drop_task(slot),
        }
    }

    /// Ends a command that has not been delivered to the driver, without a response.
    pub(super) fn drop_task(&mut self, slot: u32) {
        let Some(task) = self.remove_task(slot) else { return };
        self.memory_queue.retain(|waiting| *waiting != slot);
        if self.memory_queue.is_empty() {
            self.basis.budget.stop_waiting();
        }
        for (_, early) in &mut self.early {
            // Its CmdSN still counts as received.
            if matches!(early, Request::Command(early) if *early == slot) {
                *early = Request::Plug;
            }
        }
        if !task.transfer.sequences.is_empty() {
            self.retire(task.initiator_task_tag);
        }
    }

    /// Delivers the commands that were held behind one that has left.
    pub(super) fn release_held(&mut self, channel: &mut Channel) {
        if self.tasks.iter().all(|(_, task)| task.stage != TaskStage::Held) {
            return;
        }
        let mut held = self.tasks.slots_where(|task| task.stage == TaskStage::Held);
        held.sort_by_key(|slot| self.tasks.get(*slot).map(|task| task.arrival));
        for slot in held {
            if self.may_be_delivered(slot) {
                self.deliver(channel, slot);
            }
        }
    }

    /// Removes a command from its slot and updates the counters.
    pub(super) fn remove_task(&mut self, slot: u32) -> Option<BoxedTask> {
        let task = self.tasks.remove(slot)?;
        let was_delivered = matches!(task.stage, TaskStage::Delivered | TaskStage::Aborted);
        self.delivered -= u32::from(was_delivered);
        self.immediate_tasks -= u32::from(task.is_immediate);
        self.limited_tasks -= u32::from(task.permit.is_some());
        if !was_delivered && task.attribute == TaskAttribute::Ordered {
            self.undelivered_ordered -= 1;
        }
        Some(task)
    }

    fn refusal_of(&self, command: &CommandPdu) -> Option<RejectReason> {
        if command.initiator_task_tag == InitiatorTaskTag::RESERVED {
            return Some(RejectReason::InvalidPduField);
        }
        if self.tasks.find(command.initiator_task_tag).is_some() {
            return Some(RejectReason::TaskInProgress);
        }
        let is_above_limit = command.is_immediate && self.immediate_tasks >= IMMEDIATE_LIMIT;
        is_above_limit.then_some(RejectReason::ImmediateCommandReject)
    }

    /// Checks a command's immediate and unsolicited data against the negotiated parameters.
    fn check_unsolicited(&self, command: &CommandPdu, data_length: u32) -> Option<TaskFailure> {
        let parameters = &self.parameters;
        let has_immediate_data = data_length > 0;
        if has_immediate_data && !(command.writes && parameters.immediate_data) {
            return Some(TaskFailure::UnexpectedUnsolicitedData);
        }
        if command.writes && !command.is_final && parameters.initial_r2t {
            return Some(TaskFailure::UnexpectedUnsolicitedData);
        }
        let limit = command.expected_data_transfer_length.min(parameters.first_burst_length);
        let is_too_long = data_length > limit;
        is_too_long.then_some(TaskFailure::IncorrectAmountOfData)
    }

    fn new_task(&mut self, channel: &Channel, command: CommandPdu) -> BoxedTask {
        let expected = command.expected_data_transfer_length;
        let expected_out = if command.writes { expected } else { 0 };
        let expected_in = match (command.reads, command.writes) {
            (true, true) => command.bidirectional_read_length.unwrap_or(0),
            (true, false) => expected,
            (false, _) => 0,
        };
        self.tasks.spares.fill(|| Task {
            stage: TaskStage::Early,
            initiator_task_tag: command.initiator_task_tag,
            lun: command.lun,
            cdb: Some(command.cdb),
            attribute: command.attribute,
            is_immediate: command.is_immediate,
            reads: command.reads,
            writes: command.writes,
            expected_out,
            expected_in,
            arrival: 0,
            buffer: None,
            retained: None,
            charge: None,
            permit: None,
            failure: None,
            transfer: Transfer {
                wanted: expected_out.min(self.basis.transfer_length),
                solicited: 0,
                next_r2t_sn: 0,
                sequences: Vec::new(),
                touched: channel.now,
            },
        })
    }

    /// A buffer for `length` bytes of write data, if the budget allows.
    fn take_memory(&self, task: &Task, length: u32, claim: ChargeKind) -> Option<(AlignedBuf, Charge)> {
        let charge = self.charge(task, footprint(length) + EXECUTION_BYTES, claim)?;
        Some((self.basis.pool.get(length as usize), charge))
    }

    fn await_memory(&mut self, slot: u32) {
        if let Some(task) = self.tasks.get_mut(slot) {
            task.stage = TaskStage::AwaitingMemory;
            self.memory_queue.push_back(slot);
            self.basis.budget.wait();
        }
    }

    /// Once all data-out has arrived, reserves memory for the data-in and delivers the command if ordering allows.
    fn deliver_or_wait(&mut self, channel: &mut Channel, slot: u32, claim: ChargeKind) {
        let Some(task) = self.tasks.get(slot) else { return };
        let (returned, mut charge) = (task.expected_in.min(self.basis.transfer_length), None);
        if returned > 0 && task.charge.is_none() {
            // Reads return pieces whose buffers are rounded up to powers of two, so they take up to twice as much.
            let bytes = 2 * u64::from(returned).next_multiple_of(BLOCK_SIZE as u64);
            charge = self.charge(task, bytes, claim);
            if charge.is_none() {
                return self.await_memory(slot);
            }
        }
        let Some(task) = self.tasks.get_mut(slot) else { return };
        if charge.is_some() {
            task.charge = charge;
        }
        task.stage = TaskStage::Held;
        if self.undelivered_ordered == 0 || self.may_be_delivered(slot) {
            self.deliver(channel, slot);
        }
    }

    /// SAM's rule for the ORDERED attribute: such a command goes after all older and before all younger commands of its
    /// logical unit. After delivery, the logical unit enforces the rule.
    fn may_be_delivered(&self, slot: u32) -> bool {
        let Some(task) = self.tasks.get(slot) else { return false };
        let holds_back = |older: &Task| {
            !matches!(older.stage, TaskStage::Early | TaskStage::Delivered | TaskStage::Aborted)
                && older.arrival < task.arrival
                && is_same_lun(older.lun, task.lun)
                && (older.attribute == TaskAttribute::Ordered || task.attribute == TaskAttribute::Ordered)
        };
        let is_head = task.attribute == TaskAttribute::HeadOfQueue;
        is_head || !self.tasks.iter().any(|(_, older)| holds_back(older))
    }

    fn deliver(&mut self, channel: &mut Channel, slot: u32) {
        let id = self.tasks.id_of(slot);
        let Some(task) = self.tasks.get_mut(slot) else { return };
        let Some(cdb) = task.cdb.take() else { return };
        if task.permit.as_ref().is_some_and(Permit::is_revoked) {
            return self.fail(channel, slot, TaskFailure::TaskSetFull);
        }
        task.stage = TaskStage::Delivered;
        self.delivered += 1;
        let was_ordered = task.attribute == TaskAttribute::Ordered;
        let data_out = task.buffer.take().map(AlignedBuf::freeze);
        if channel.has_moved() {
            task.retained.clone_from(&data_out);
        }
        channel.events.push_back(Event::Command(Command {
            task: id,
            lun: task.lun,
            cdb,
            attribute: task.attribute,
            reads: task.reads,
            writes: task.writes,
            data_out: data_out.into_iter().collect(),
            expected_out: task.expected_out,
            expected_in: task.expected_in,
        }));
        self.undelivered_ordered -= u32::from(was_ordered);
        if was_ordered || self.undelivered_ordered > 0 {
            self.release_held(channel);
        }
    }
}

impl Transfer {
    /// Whether all expected data has arrived.
    fn is_complete(&self) -> bool {
        self.sequences.is_empty() && self.solicited >= self.wanted
    }
}

/// Memory that a buffer of `length` bytes takes.
fn footprint(length: u32) -> u64 {
    u64::from(length).max(BLOCK_SIZE as u64).next_power_of_two()
}

/// Maximum memory that executing a write takes besides its data.
const EXECUTION_BYTES: u64 = BLOCK_SIZE as u64;

/// Maximum number of concurrent immediate commands.
const IMMEDIATE_LIMIT: u32 = 8;
