//! The transport half of a queue: one TCP connection as a state machine. It can move between threads at any time.
//!
//! Guarantees: a request is reported once all its data has arrived intact, and never after [`Event::Close`]. Until
//! [`Connection::admit`], the connection has a deadline and holds a few kilobytes. Afterwards, transfers beyond a capsule wait
//! for the node's memory budget, in order. An admin queue neither takes from that budget nor waits for it.

mod probe;
pub(crate) mod receive;
mod throttling;
pub(crate) mod transmit;

use std::collections::VecDeque;
use std::io::IoSlice;
use std::task::Waker;

use bytes::Bytes;
use foldhash::HashMap;

use crate::command::{CONNECT, Entry, Reply, Request};
use crate::fields::{Fields, Put};
use crate::limits;
use crate::pdu::{self, Format, Lengths};
use crate::status::Status;
use gemel_base::budget::{Charge, ChargeKind, DataBudget, MemberBudget};
use gemel_base::buffer::{AlignedBuf, BufferPool};
use gemel_base::checksum::Crc32c;
use gemel_base::runtime::Instant;
use gemel_base::stream_machine::StreamMachine;
use gemel_throttle::{Permit, Throttle};
use receive::{Received, Receiver};
use throttling::Throttled;
use transmit::Transmitter;

pub struct Connection {
    receiver: Receiver,
    transmitter: Transmitter,
    /// `None` until the host has initialized the connection.
    format: Option<Format>,
    budget: MemberBudget,
    waker: Waker,
    tasks: HashMap<u16, Task>,
    /// The commands that wait for memory.
    waiting: VecDeque<u16>,
    /// Only an admitted I/O queue has one.
    throttle: Option<Throttle>,
    /// Oldest first.
    throttled: Vec<Throttled>,
    /// The first command of a fused pair, until the next command arrives.
    first_fused: Option<u16>,
    events: VecDeque<Event>,
    /// The queue's identifier, its entries and its head.
    queue: (u16, u16, u16),
    is_admitted: bool,
    /// Commands whose data the host owes.
    solicited: usize,
    deadline: Option<Instant>,
    closing: Option<CloseReason>,
}

/// What a connection reports.
#[derive(Debug)]
pub enum Event {
    /// Execute this, and answer with [`Connection::complete`].
    Request(Request),
    /// The connection has ended. Its output may still be sent.
    Close(CloseReason),
}

/// Why a connection has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CloseReason {
    #[error("the host disconnected")]
    Disconnected,
    #[error("the node closed the connection")]
    Dropped,
    #[error("the host timed out")]
    Timeout,
    #[error("the host violated the protocol: {0:?}")]
    Fault(Fault),
}

/// A fatal transport error, with its code (NVMe over Fabrics 1.1 section 7.4.7).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    InvalidHeader = 1,
    Sequence = 2,
    HeaderDigest = 3,
    OutOfRange = 4,
    LimitExceeded = 5,
    UnsupportedParameter = 6,
}

/// A command, from its capsule until its completion is queued.
struct Task {
    entry: Entry,
    stage: Stage,
    /// The first failure that the transport has found.
    status: Status,
    partner: Option<u16>,
    charge: Option<Charge>,
    permit: Option<Permit>,
}

enum Stage {
    Waiting,
    /// The buffer, unless the receiver has it, and the bytes that have arrived or are arriving.
    Receiving {
        buffer: Option<AlignedBuf>,
        end: usize,
        is_solicited: bool,
    },
    /// It waits for its fused partner.
    Ready(Bytes),
    Executing,
}

/// [`Connection::complete`] for a successful read.
pub fn complete_read(connection: &mut Connection, id: u16, data: &[Bytes]) {
    connection.complete_with(id, &Reply::with_pieces(Vec::new()), data);
}

impl Connection {
    /// A connection that was just accepted, and whose host must be admitted by `deadline`. After `waker`, call
    /// [`Self::handle_wake`].
    pub fn new(pool: BufferPool, (budget, waker): (&DataBudget, Waker), deadline: Instant) -> Self {
        Self {
            receiver: Receiver::new(pool, UNCONNECTED_RING_BYTES),
            transmitter: Transmitter::default(),
            format: None,
            budget: budget.member(waker.clone()),
            waker,
            tasks: HashMap::default(),
            waiting: VecDeque::new(),
            throttle: None,
            throttled: Vec::new(),
            first_fused: None,
            events: VecDeque::new(),
            queue: (0, 1, 0),
            is_admitted: false,
            solicited: 0,
            deadline: Some(deadline),
            closing: None,
        }
    }

    /// Ends the deadline, and allows a full queue. An I/O queue gets the throttle of its session, and an admin queue none.
    pub fn admit(&mut self, throttle: Option<Throttle>) {
        if self.closing.is_none() && !std::mem::replace(&mut self.is_admitted, true) {
            self.deadline = self.deadline.filter(|_| self.solicited > 0);
            match throttle {
                Some(_) => self.receiver.ring_bytes = RING_BYTES,
                None => {
                    self.budget =
                        DataBudget::new(0, limits::ADMIN_DATA_BYTES.into()).member(self.waker.clone())
                }
            }
            self.throttle = throttle;
        }
    }

    /// Completes a request.
    pub fn complete(&mut self, id: u16, reply: Reply) {
        self.complete_with(id, &reply, &reply.data);
    }

    fn complete_with(&mut self, id: u16, reply: &Reply, data: &[Bytes]) {
        let Some(task) = self.tasks.remove(&id) else { return };
        let Some(second) = task.partner.and_then(|id| self.tasks.remove(&id)) else {
            return self.respond(task, reply, data);
        };
        let statuses = match reply.status {
            Status::COMPARE_FAILURE => [reply.status, Status::FAILED_FUSED_COMMAND],
            other => [other; 2],
        };
        [task, second]
            .into_iter()
            .zip(statuses)
            .for_each(|(task, status)| self.respond(task, &status.into(), &[]));
    }

    /// Ends a request without an answer. A host uses its identifier again after a reset.
    pub fn abandon(&mut self, id: u16) {
        if let Some(second) = self.tasks.remove(&id).and_then(|task| task.partner) {
            self.tasks.remove(&second);
        }
    }

    /// Ends the connection. Requests that have not been polled are dropped.
    pub fn close(&mut self, reason: CloseReason, now: Instant) {
        if matches!(reason, CloseReason::Disconnected | CloseReason::Timeout) {
            self.transmitter = Transmitter::default();
        }
        if self.closing.is_none() {
            (self.closing, self.deadline) = (Some(reason), Some(now.after(limits::FLUSH_TIMEOUT)));
            self.tasks.retain(|_, task| matches!(task.stage, Stage::Executing));
            self.waiting.clear();
            self.throttled.clear();
            self.budget.stop_waiting();
            self.events = [Event::Close(reason)].into();
        }
        self.deadline = self.deadline.filter(|_| !self.is_flushed());
    }

    /// Why the connection has ended, if it has.
    pub fn closing(&self) -> Option<CloseReason> {
        self.closing
    }

    fn handle_header(&mut self, lengths: Lengths, header: &[u8; 128], now: Instant) -> Result<(), Fault> {
        match (lengths.kind, self.format) {
            (pdu::HOST_TERMINATION, _) => {
                self.close(CloseReason::Disconnected, now);
                Ok(())
            }
            (pdu::INITIALIZE_REQUEST, None) if lengths.data == 0 => self.initialize(header),
            (pdu::COMMAND, Some(_)) => self.handle_command(
                Entry(std::array::from_fn(|index| header[pdu::COMMON_BYTES + index])),
                lengths,
                now,
            ),
            (pdu::HOST_DATA, Some(_)) => self.begin_data(header, lengths),
            _ => Err(Fault::Sequence),
        }
    }

    fn initialize(&mut self, request: &[u8]) -> Result<(), Fault> {
        let (alignment, digests) = (request[10], request[11] & 3);
        if request.u16_at(8) != 0 || alignment > 31 {
            return Err(Fault::UnsupportedParameter);
        }
        let mut response = [0, 0, 0, digests, 0, 0, 0, 0];
        response.put(4, limits::TRANSFER_BYTES.to_le_bytes());
        self.put((pdu::INITIALIZE_RESPONSE, 0), &response);
        self.format =
            Some(Format { header_digest: digests & 1 != 0, data_digest: digests & 2 != 0, alignment });
        Ok(())
    }

    fn handle_command(&mut self, entry: Entry, lengths: Lengths, now: Instant) -> Result<(), Fault> {
        let max = if self.is_admitted { self.queue.1.into() } else { limits::UNCONNECTED_COMMANDS };
        let id = entry.id();
        if self.tasks.len() + self.transmitter.completions() >= max || self.tasks.contains_key(&id) {
            return Err(Fault::Sequence);
        }
        if lengths.data > limits::CAPSULE_BYTES as usize {
            return Err(Fault::LimitExceeded);
        }
        if entry.fabrics_type() == Some(CONNECT) && !self.is_admitted {
            self.queue = (entry.0.u16_at(42), entry.0.u16_at(44).min(limits::QUEUE_ENTRIES - 1) + 1, 0);
        }
        self.queue.2 = (self.queue.2 + 1) % self.queue.1;
        let status = self.check(&entry, lengths.data);
        self.tasks.insert(
            id,
            Task { entry, stage: Stage::Waiting, status, partner: None, charge: None, permit: None },
        );
        self.pair(id, entry.0[1] & 3);
        if lengths.data > 0 {
            self.task(id).stage = Stage::Receiving { buffer: None, end: lengths.data, is_solicited: false };
            self.receiver.begin(id, self.receiver.pool.get(lengths.data), 0..lengths.data, lengths.trailer);
        } else if self.task(id).status != Status::SUCCESS {
            self.deliver(id, Bytes::new());
        } else {
            self.start(id, None, now);
        }
        Ok(())
    }

    /// Continues with a command whose capsule has arrived, with `data` if it had any.
    fn start(&mut self, id: u16, data: Option<Bytes>, now: Instant) {
        if self.hold_back(id, data.as_ref(), now) {
            return;
        }
        if let Some(data) = data {
            self.deliver(id, data);
        } else if self.task(id).entry.data_bytes() <= limits::CAPSULE_BYTES
            || self.waiting.is_empty() && self.charge(id, ChargeKind::New)
        {
            self.proceed(id, now);
        } else {
            self.waiting.push_back(id);
            self.budget.wait();
        }
    }

    /// Checks the description of a command's data.
    fn check(&self, entry: &Entry, capsule_bytes: usize) -> Status {
        let (bytes, is_fused) = (entry.data_bytes(), entry.0[1] & 3 != 0);
        let max_bytes = match self.throttle {
            None if !self.is_admitted => limits::CAPSULE_BYTES,
            None if entry.sends_data() => limits::ADMIN_DATA_BYTES,
            _ => limits::TRANSFER_BYTES,
        };
        match (entry.0[39], capsule_bytes) {
            (_, 0) if bytes == 0 => Status::SUCCESS,
            (IN_CAPSULE, _)
                if entry.sends_data() && entry.0.u64_at(24) == 0 && bytes as usize == capsule_bytes =>
            {
                Status::SUCCESS
            }
            (IN_CAPSULE, _) => Status::SGL_LENGTH_INVALID,
            (BY_TRANSPORT, 0) if bytes > max_bytes => Status::INVALID_FIELD,
            (BY_TRANSPORT, 0) if is_fused && bytes > limits::CAPSULE_BYTES => {
                Status::ATOMIC_WRITE_UNIT_EXCEEDED
            }
            (BY_TRANSPORT, 0) => Status::SUCCESS,
            _ => Status::SGL_TYPE_INVALID,
        }
    }

    /// Joins the two commands of a fused pair, which must follow each other.
    fn pair(&mut self, id: u16, fuse: u8) {
        let first = std::mem::replace(&mut self.first_fused, (fuse == 1).then_some(id));
        match (first, fuse) {
            (Some(first), 2) => (self.task(first).partner, self.task(id).partner) = (Some(id), Some(first)),
            (_, 2) => self.task(id).status = Status::MISSING_FUSED_COMMAND,
            (_, 3) => self.task(id).status = Status::INVALID_FIELD,
            _ => {}
        }
        if let Some(first) = first.filter(|_| fuse != 2) {
            self.task(first).status = Status::MISSING_FUSED_COMMAND;
            if matches!(self.task(first).stage, Stage::Ready(_)) {
                self.complete(first, Status::MISSING_FUSED_COMMAND.into());
            }
        }
    }

    fn charge(&mut self, id: u16, kind: ChargeKind) -> bool {
        // A long log page takes all of an admin queue's budget, so there is one at a time.
        let max_bytes = if self.throttle.is_some() { u32::MAX } else { limits::ADMIN_DATA_BYTES };
        let bytes = self.task(id).entry.data_bytes().min(max_bytes);
        let charge = self.budget.try_charge(bytes.into(), kind);
        self.task(id).charge = charge;
        self.task(id).charge.is_some()
    }

    /// Continues with a command that has its memory.
    fn proceed(&mut self, id: u16, now: Instant) {
        let entry = self.task(id).entry;
        if !entry.sends_data() || entry.data_bytes() == 0 {
            return self.deliver(id, Bytes::new());
        }
        let buffer = Some(self.receiver.pool.get(entry.data_bytes() as usize));
        self.task(id).stage = Stage::Receiving { buffer, end: 0, is_solicited: true };
        self.put((pdu::READY_TO_TRANSFER, 0), &pdu::transfer_header(id, 0, entry.data_bytes()));
        self.solicited += 1;
        self.deadline.get_or_insert(now.after(limits::DATA_TIMEOUT));
    }

    fn begin_data(&mut self, header: &[u8], lengths: Lengths) -> Result<(), Fault> {
        let (id, offset) = (header.u16_at(10), header.u32_at(12) as usize);
        let stage = self.tasks.get_mut(&id).filter(|_| header.u16_at(8) == id).map(|task| &mut task.stage);
        let Some(Stage::Receiving { buffer, end, .. }) = stage else { return Err(Fault::Sequence) };
        let fits =
            |buffer: &mut AlignedBuf| offset == *end && (1..=buffer.len() - offset).contains(&lengths.data);
        let buffer = buffer
            .take_if(fits)
            .filter(|_| header.u32_at(16) as usize == lengths.data)
            .ok_or(Fault::OutOfRange)?;
        *end += lengths.data;
        self.receiver.begin(id, buffer, offset..*end, lengths.trailer);
        Ok(())
    }

    fn handle_data(&mut self, id: u16, filled: AlignedBuf, is_intact: bool, now: Instant) {
        let task = self.task(id);
        if !is_intact {
            task.status = Status::TRANSIENT_TRANSPORT_ERROR;
        }
        let Stage::Receiving { buffer, end, is_solicited } = &mut task.stage else { return };
        if *end < filled.len() {
            *buffer = Some(filled);
            return;
        }
        if !*is_solicited {
            return self.start(id, Some(filled.freeze()), now);
        }
        // Only a whole transfer counts as progress, so that a trickle cannot hold memory.
        self.solicited -= 1;
        if self.is_admitted {
            self.deadline = (self.solicited > 0).then(|| now.after(limits::DATA_TIMEOUT));
        }
        self.deliver(id, filled.freeze());
    }

    /// Reports a command that is complete, once its fused partner is too.
    fn deliver(&mut self, id: u16, data: Bytes) {
        let partner = self.task(id).partner;
        if self.first_fused == Some(id)
            || partner.is_some_and(|other| !matches!(self.task(other).stage, Stage::Ready(_)))
        {
            self.task(id).stage = Stage::Ready(data);
            return;
        }
        let mut status = Status::SUCCESS;
        let mut start = |id: u16, data: Bytes| {
            let task = self.task(id);
            status = if status == Status::SUCCESS { task.status } else { status };
            if status == Status::SUCCESS && task.permit.as_ref().is_some_and(Permit::is_revoked) {
                status = Status::INTERNAL_PATH_ERROR;
            }
            let data = if let Stage::Ready(own) = std::mem::replace(&mut task.stage, Stage::Executing) {
                own
            } else {
                data
            };
            Request { entry: task.entry, data, fused: None }
        };
        let own = start(id, data);
        let request = match partner.map(|other| start(other, Bytes::new())) {
            None => own,
            Some(second) if own.entry.0[1] & 3 == 1 => Request { fused: Some(Box::new(second)), ..own },
            Some(first) => Request { fused: Some(Box::new(own)), ..first },
        };
        match status {
            Status::SUCCESS => self.events.push_back(Event::Request(request)),
            failure => self.complete(request.entry.id(), failure.into()),
        }
    }

    fn respond(&mut self, task: Task, reply: &Reply, data: &[Bytes]) {
        let Some(format) = self.format.filter(|_| self.closing.is_none()) else { return };
        let (id, bytes) = (task.entry.id(), data.iter().map(Bytes::len).sum::<usize>());
        if bytes == 0 && reply.result == 0 && self.finish_probe(id, reply.status.0 << 1) {
            return;
        }
        if bytes > 0 && !task.entry.sends_data() {
            let header = pdu::transfer_header(id, 0, bytes as u32);
            format.put_lead(&mut self.transmitter.headers, (pdu::CONTROLLER_DATA, pdu::LAST), &header, bytes);
            let digest =
                format.data_digest.then(|| data.iter().fold(Crc32c::of(&[]), |sum, piece| sum.append(piece)));
            data.iter().for_each(|piece| self.transmitter.push_data(piece.clone()));
            self.transmitter.headers.extend(digest.into_iter().flat_map(|digest| digest.0.to_le_bytes()));
        }
        let mut completion = [0; 16];
        completion.put(0, reply.result.to_le_bytes());
        for (offset, field) in [(8, self.queue.2), (10, self.queue.0), (12, id), (14, reply.status.0 << 1)] {
            completion.put(offset, field.to_le_bytes());
        }
        self.put((pdu::RESPONSE, 0), &completion);
        self.transmitter.note_completion(task.charge);
    }

    /// Queues a PDU without data.
    fn put(&mut self, kind: (u8, u8), specific: &[u8]) {
        self.format.unwrap_or_default().put_lead(&mut self.transmitter.headers, kind, specific, 0);
    }

    fn task(&mut self, id: u16) -> &mut Task {
        self.tasks.get_mut(&id).expect("a task stays until it is completed")
    }
}

impl StreamMachine for Connection {
    type Event = Event;

    fn receive_buffer(&mut self) -> &mut [u8] {
        if self.closing.is_some() { &mut [] } else { self.receiver.buffer() }
    }

    fn handle_received(&mut self, count: usize, now: Instant) {
        self.receiver.filled(count);
        while self.closing.is_none() {
            let handled = match self.receiver.poll(self.format.unwrap_or_default()) {
                Ok(None) => break,
                Ok(Some(Received::Header(lengths, header))) => self.handle_header(lengths, &header, now),
                Ok(Some(Received::Data { id, buffer, is_intact })) => {
                    self.handle_data(id, buffer, is_intact, now);
                    Ok(())
                }
                Err(fault) => Err(fault),
            };
            if let Err(fault) = handled {
                // A host repeats its writes on another path as soon as it learns of the fault. So a queue that may have writes
                // is only closed, which waits until they have ended (I16).
                if !self.is_admitted {
                    self.put((pdu::CONTROLLER_TERMINATION, 0), &[fault as u8]);
                }
                self.close(CloseReason::Fault(fault), now);
            }
        }
        self.receiver.rest();
    }

    fn handle_disconnected(&mut self, now: Instant) {
        self.close(CloseReason::Disconnected, now);
    }

    fn poll_event(&mut self) -> Option<Event> {
        self.events.pop_front()
    }

    fn transmit_slices<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        self.transmitter.slices(slices)
    }

    fn handle_transmitted(&mut self, count: usize, _: Instant) {
        self.transmitter.advance(count);
    }

    fn is_flushed(&self) -> bool {
        self.transmitter.is_empty()
    }

    fn handle_wake(&mut self, now: Instant) {
        self.release_throttled(now);
        while let Some(id) = self.waiting.front().copied() {
            // Its volume may have got a limit meanwhile.
            if !self.hold_back(id, None, now) {
                if !self.charge(id, ChargeKind::Waiting) {
                    break;
                }
                self.proceed(id, now);
            }
            self.waiting.pop_front();
            self.budget.stop_waiting();
        }
        if !self.waiting.is_empty() {
            self.budget.wait();
        }
    }

    fn next_timeout(&self) -> Option<Instant> {
        self.deadline.into_iter().chain(self.throttle_deadline()).min()
    }

    fn handle_timeout(&mut self, now: Instant) {
        if self.deadline.is_some_and(|deadline| deadline <= now) {
            self.close(CloseReason::Timeout, now);
        }
        self.release_throttled(now);
    }
}

/// The types of a data descriptor.
pub(crate) const IN_CAPSULE: u8 = 0x01;
pub(crate) const BY_TRANSPORT: u8 = 0x5a;
const UNCONNECTED_RING_BYTES: usize = 4 << 10;
const RING_BYTES: usize = 64 << 10;
