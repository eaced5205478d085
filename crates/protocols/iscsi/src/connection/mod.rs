//! One TCP connection of the target: login, then full feature phase.
//!
//! # For the driver
//! - While [`Connection::receive_buffer`] returns a non-empty buffer, read into it and report the number of bytes with
//!   [`Connection::handle_received`]. An empty buffer means that reading is paused.
//! - After every call, drain [`Connection::poll_event`]. Then send the bytes from [`Connection::transmit_slices`], and
//!   report them with [`Connection::handle_transmitted`].
//! - Call [`Connection::handle_timeout`] at [`Connection::next_timeout`], and [`Connection::handle_wake`] after the
//!   context's `waker` was woken.
//! - Complete or abandon every delivered command, even after the connection has closed. After [`Event::Close`], close
//!   the socket once [`Connection::is_flushed`], and release the session (`Sessions::release`) once
//!   [`Connection::is_drained`] too.
//! - A logged-in connection can move to another thread as a [`PortableConnection`].
//!
//! # Guarantees
//! Each command is delivered once, with all of its data, and in CmdSN order as far as task attributes require. Every
//! protocol violation results in a Reject, a CHECK CONDITION, or a closed connection. Login uses less than 64 KiB of
//! memory. After login, data is bounded by the `DataBudget`, tasks by the queue depth, and unsent bytes by a backlog
//! limit above which reading stops.
//!
//! Only error recovery level 0 and one connection per session are supported.

mod command;
mod control;
mod data_out;
mod discovery;
mod event;
mod fairness;
mod full_feature;
mod management;
mod portable;
mod receive;
mod response;
mod setup;
mod task;
#[cfg(test)]
mod tests;
mod throttling;
mod transmit;
mod window;

use std::collections::VecDeque;
use std::io::IoSlice;
use std::rc::Rc;

pub use self::event::{
    CloseReason, Command, Event, ManagementId, ProtocolFault, ScsiResult, TaskId, TaskManagement,
};
use self::full_feature::{FullFeature, PduClass};
use self::portable::LocalPolicy;
pub use self::portable::PortableConnection;
use self::receive::{Destination, Received, Receiver};
use self::transmit::Transmitter;
use super::budget::{DataBudget, MemberBudget};
use super::login::{
    CompletedLogin, Login, LoginClaim, LoginContext, LoginFailure, LoginFault, LoginRandom, LoginReply,
    LoginStep, SessionRequest,
};
use super::pdu::login::{LoginResponse, LoginStatus};
use super::pdu::{
    BasicHeader, Digests, InitiatorPdu, PduError, PduLengths, ResponseSerials, SerialNumber,
    TaskManagementResult,
};
use super::policy::{LoginPolicy, Portal};
use super::sessions::Tsih;
use super::settings::{DEFAULT_DATA_SEGMENT_LENGTH, Parameters, TargetSettings};
use gemel_base::buffer::BufferPool;
use gemel_base::runtime::Instant;
use gemel_base::stream_machine::StreamMachine;
pub use response::complete_read;

/// The dependencies of a new connection.
#[derive(Clone)]
pub struct ConnectionContext {
    /// Limits and offers, already validated ([`TargetSettings::check`]).
    pub settings: Rc<TargetSettings>,
    /// Authentication and access control.
    pub policy: Rc<dyn LoginPolicy>,
    pub pool: BufferPool,
    /// Memory for data, shared by all connections.
    pub budget: DataBudget,
    /// The portal to which the initiator connected.
    pub portal: Portal,
    /// Fresh random bytes.
    pub random: LoginRandom,
    /// Woken when memory that the connection is waiting for may be available. Call `handle_wake` soon afterwards.
    pub waker: std::task::Waker,
}

/// The state machine of one connection.
pub struct Connection {
    channel: Channel,
    phase: Phase,
    /// The identity claimed by a failed login.
    failed: Option<Box<LoginClaim>>,
}

enum Phase {
    Login(Box<LoginPhase>),
    /// Login is complete and waits for its session to be admitted.
    Admission(Box<AdmissionPhase>),
    FullFeature(Box<FullFeature>),
    /// Ended before there was a session.
    Ended,
}

struct LoginPhase {
    login: Login,
    deadline: Instant,
    basis: Resources,
}

struct AdmissionPhase {
    completed: CompletedLogin,
    /// The login's deadline. It is needed because a disconnect is not noticed in this phase.
    deadline: Instant,
    basis: Resources,
}

/// Resources that are passed on to full feature phase.
struct Resources {
    settings: TargetSettings,
    portal: Portal,
    pool: BufferPool,
    budget: MemberBudget,
    /// Tells of memory and of permits.
    waker: std::task::Waker,
    throttle: Option<(gemel_throttle::Throttle, throttling::CountedLun)>,
    /// The most memory of the node that commands may hold while they wait for permits.
    max_throttled_bytes: u64,
    /// The setting of that name, or what the budget can grant at all if that is less.
    transfer_length: u32,
    /// Whether the session has several LUNs.
    has_luns: bool,
}

/// The state that all phases share: receiver, transmitter and events.
struct Channel<P = LocalPolicy> {
    policy: P,
    receiver: Receiver<PduClass>,
    transmitter: Transmitter,
    events: VecDeque<Event>,
    /// StatSN of the next response.
    status_sn: SerialNumber,
    /// The reason for closing. Set only once.
    closing: Option<CloseReason>,
    /// When closing started.
    closing_since: Instant,
    now: Instant,
    last_received: Instant,
    /// Number of reads that returned data.
    receptions: u64,
    last_transmitted: Instant,
}

impl Connection {
    /// A connection that was just accepted.
    pub fn new(context: ConnectionContext, now: Instant) -> Self {
        let ConnectionContext { settings, policy, pool, budget, portal, random, waker } = context;
        let transfer_length = settings.transfer_length.min(largest_transfer(&budget));
        let channel = Channel {
            policy: LocalPolicy(Some(policy.clone())),
            receiver: Receiver::new(pool.clone(), LOGIN_RING_LENGTH),
            transmitter: Transmitter::default(),
            events: VecDeque::new(),
            status_sn: SerialNumber(random.status_sn),
            closing: None,
            closing_since: now,
            now,
            last_received: now,
            receptions: 0,
            last_transmitted: now,
        };
        let deadline = now.after(settings.login_timeout);
        let login =
            Login::new(LoginContext { settings: settings.clone(), policy, portal: portal.clone(), random });
        let basis = Resources {
            settings: TargetSettings::clone(&settings),
            portal,
            pool,
            budget: budget.member(waker.clone()),
            waker,
            throttle: None,
            max_throttled_bytes: budget.largest_charge() / 4,
            transfer_length,
            has_luns: false,
        };
        let phase = Phase::Login(Box::new(LoginPhase { login, deadline, basis }));
        Self { channel, phase, failed: None }
    }

    /// Whether the driver holds no command.
    pub fn is_drained(&self) -> bool {
        match &self.phase {
            Phase::FullFeature(full) => full.is_drained(),
            _ => true,
        }
    }

    /// The reason for closing, once the connection is closing.
    pub fn closing(&self) -> Option<CloseReason> {
        self.channel.closing
    }

    /// The identity that the initiator claimed, if it sent one and the connection ended without a session.
    pub fn failed_login(&self) -> Option<&LoginClaim> {
        self.failed.as_deref()
    }

    /// The negotiated parameters, from full feature phase on.
    pub fn parameters(&self) -> Option<&Parameters> {
        match &self.phase {
            Phase::FullFeature(full) => Some(&full.parameters),
            _ => None,
        }
    }

    /// Starts the requested session ([`Event::SessionRequested`]). Does nothing if the connection has ended in the
    /// meantime.
    pub fn admit_session(&mut self, tsih: Tsih, now: Instant) {
        self.channel.now = now;
        let admission = match std::mem::replace(&mut self.phase, Phase::Ended) {
            Phase::Admission(admission) => admission,
            other => {
                self.phase = other;
                return;
            }
        };
        let AdmissionPhase {
            completed: CompletedLogin { mut reply, request, parameters, command_sn, .. },
            basis,
            ..
        } = *admission;
        reply.response.tsih = tsih.0;
        let depth = basis.settings.queue_depth;
        self.channel.send_login_reply(reply, command_sn, depth);
        self.channel.receiver.set_ring_length(RING_LENGTH);
        self.phase =
            Phase::FullFeature(Box::new(FullFeature::new(basis, request, parameters, command_sn, now)));
        self.channel.events.push_back(Event::LoggedIn(tsih));
        self.advance();
    }

    /// Refuses the requested session.
    pub fn refuse_session(&mut self, status: LoginStatus, now: Instant) {
        self.channel.now = now;
        let Phase::Admission(admission) = &self.phase else { return };
        let CompletedLogin { reply, command_sn, .. } = &admission.completed;
        let mut response = reply.response.clone();
        response.status = status;
        response.next_stage = None;
        let command_sn = *command_sn;
        self.channel.send_login_reply(LoginReply { response, text: Vec::new() }, command_sn, 1);
        self.close(CloseReason::LoginFailed(LoginFailure { status, fault: LoginFault::NotAdmitted }));
    }

    /// Completes a command and sends its response, unless the connection has closed or the command was aborted.
    pub fn complete_command(&mut self, task: TaskId, result: ScsiResult, now: Instant) {
        self.channel.now = now;
        if let Phase::FullFeature(full) = &mut self.phase {
            full.complete_command(&mut self.channel, task, Some(&result), &result.data_in);
        }
        self.advance();
    }

    /// Reports that an aborted command is no longer running. No response is sent.
    pub fn abandon_command(&mut self, task: TaskId, now: Instant) {
        self.channel.now = now;
        if let Phase::FullFeature(full) = &mut self.phase {
            full.complete_command(&mut self.channel, task, None, &[]);
        }
        self.advance();
    }

    /// Reports that a task management function is done and all affected tasks have drained.
    pub fn complete_task_management(&mut self, id: ManagementId, result: TaskManagementResult, now: Instant) {
        self.channel.now = now;
        if let Phase::FullFeature(full) = &mut self.phase {
            full.complete_task_management(&mut self.channel, id, result);
        }
        self.advance();
    }

    /// Pings the initiator of a session, so that it has something to acknowledge.
    pub fn probe(&mut self, now: Instant) {
        self.channel.now = now;
        if let Phase::FullFeature(full) = &mut self.phase {
            full.send_ping(&mut self.channel);
        }
    }

    /// Asks the initiator to log out, for example at shutdown. The connection is dropped if it does not do so in time.
    pub fn begin_async_logout(&mut self, now: Instant) {
        self.channel.now = now;
        match &mut self.phase {
            Phase::FullFeature(full) => full.begin_async_logout(&mut self.channel),
            _ => self.close(CloseReason::Dropped),
        }
    }

    /// Closes the connection, and notifies the initiator if possible.
    pub fn drop_connection(&mut self, reason: CloseReason, now: Instant) {
        self.channel.now = now;
        if let Phase::FullFeature(full) = &mut self.phase {
            full.announce_drop(&mut self.channel);
        }
        self.close(reason);
    }

    /// Whether the processing of received bytes is paused.
    fn is_paused(&self) -> bool {
        let is_waiting = match &self.phase {
            Phase::Login(_) => false,
            Phase::FullFeature(full) => {
                full.is_logging_out() || (self.channel.has_moved() && self.needs_policy())
            }
            Phase::Admission(_) | Phase::Ended => true,
        };
        is_waiting || self.channel.closing.is_some() || self.channel.transmitter.is_backlogged()
    }

    /// Processes the bytes received so far.
    fn advance(&mut self) {
        while !self.is_paused() {
            let (digests, limit) = self.limits();
            match self.channel.receiver.poll(digests, limit) {
                Ok(None) => break,
                Ok(Some(Received::Headers { header, lengths, pdu })) => {
                    self.handle_headers(header, lengths, pdu);
                }
                Ok(Some(Received::Whole { memory, destination, is_intact })) => {
                    self.handle_whole(memory, destination, is_intact);
                }
                Err(error) => self.handle_framing_error(error),
            }
        }
        if self.channel.closing.is_some() {
            self.end_phase();
        } else {
            self.channel.receiver.rest();
        }
    }

    fn limits(&self) -> (Digests, usize) {
        match &self.phase {
            Phase::FullFeature(full) => {
                let parameters = &full.parameters;
                (parameters.digests, parameters.receive_data_segment_length as usize)
            }
            _ => (Digests::default(), DEFAULT_DATA_SEGMENT_LENGTH as usize),
        }
    }

    fn handle_headers(
        &mut self,
        header: BasicHeader,
        lengths: PduLengths,
        pdu: Result<InitiatorPdu, PduError>,
    ) {
        let (destination, meaning) = match &mut self.phase {
            Phase::FullFeature(full) => full.begin(&mut self.channel, header, lengths.data, pdu),
            _ => match pdu {
                Ok(InitiatorPdu::Login(request)) => {
                    (Destination::Text(Vec::with_capacity(lengths.data)), PduClass::Login(request))
                }
                Ok(_) | Err(PduError::Opcode(_)) => return self.refuse_login(&header, LoginFault::NotALogin),
                Err(_) => return self.refuse_login(&header, LoginFault::Malformed),
            },
        };
        self.channel.receiver.begin(lengths, destination, meaning);
    }

    fn handle_whole(&mut self, meaning: PduClass, destination: Destination, is_intact: bool) {
        match &mut self.phase {
            Phase::FullFeature(full) => full.finish(&mut self.channel, meaning, destination, is_intact),
            Phase::Login(login) => {
                if let (PduClass::Login(request), Destination::Text(text)) = (meaning, destination) {
                    let step = login.login.handle_request(&request, &text);
                    self.take_login_step(step, request.command_sn);
                }
            }
            Phase::Admission(_) | Phase::Ended => {}
        }
    }

    fn take_login_step(&mut self, step: LoginStep, command_sn: SerialNumber) {
        match step {
            LoginStep::Reply(reply) => self.channel.send_login_reply(reply, command_sn, 1),
            LoginStep::Refuse(reply, failure) => {
                self.channel.send_login_reply(reply, command_sn, 1);
                self.close(CloseReason::LoginFailed(failure));
            }
            LoginStep::Complete(completed) => {
                let Phase::Login(login) = std::mem::replace(&mut self.phase, Phase::Ended) else { return };
                let request = Box::new(completed.request.clone());
                self.channel.events.push_back(Event::SessionRequested(request));
                let LoginPhase { deadline, basis, .. } = *login;
                let admission = AdmissionPhase { completed: *completed, deadline, basis };
                self.phase = Phase::Admission(Box::new(admission));
            }
        }
    }

    fn handle_framing_error(&mut self, error: PduError) {
        match &self.phase {
            Phase::FullFeature(_) => self.close(CloseReason::Protocol(ProtocolFault::Pdu(error))),
            _ => {
                let failure = LoginFailure::from(LoginFault::Malformed);
                self.close(CloseReason::LoginFailed(failure));
            }
        }
    }

    fn refuse_login(&mut self, header: &BasicHeader, fault: LoginFault) {
        let failure = LoginFailure::from(fault);
        let response = LoginResponse::refusing(header, failure.status);
        let reply = LoginReply { response, text: Vec::new() };
        self.channel.send_login_reply(reply, SerialNumber(0), 1);
        self.close(CloseReason::LoginFailed(failure));
    }

    fn close(&mut self, reason: CloseReason) {
        self.channel.close(reason);
        self.end_phase();
    }

    /// Releases the resources that only an open connection needs.
    fn end_phase(&mut self) {
        self.channel.receiver.stop();
        let claim = match &mut self.phase {
            Phase::FullFeature(full) => return full.end(),
            Phase::Login(login) => login.login.claim().cloned(),
            Phase::Admission(admission) => {
                let SessionRequest { initiator, kind, .. } = &admission.completed.request;
                Some(LoginClaim { initiator: initiator.clone(), kind: kind.clone() })
            }
            Phase::Ended => return,
        };
        self.failed = claim.map(Box::new);
        self.phase = Phase::Ended;
    }
}

impl StreamMachine for Connection {
    type Event = Event;

    fn receive_buffer(&mut self) -> &mut [u8] {
        if self.is_paused() { &mut [] } else { self.channel.receiver.buffer() }
    }

    fn handle_received(&mut self, count: usize, now: Instant) {
        self.channel.now = now;
        if count > 0 {
            self.channel.last_received = now;
            self.channel.receptions += 1;
            self.channel.receiver.filled(count);
        }
        self.advance();
    }

    fn handle_disconnected(&mut self, now: Instant) {
        self.channel.now = now;
        self.close(CloseReason::Disconnected);
        self.channel.transmitter.clear();
    }

    fn poll_event(&mut self) -> Option<Event> {
        self.channel.events.pop_front()
    }

    fn transmit_slices<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        self.channel.transmitter.slices(slices)
    }

    fn handle_transmitted(&mut self, count: usize, now: Instant) {
        self.channel.now = now;
        if count > 0 {
            self.channel.last_transmitted = now;
        }
        self.channel.transmitter.advance(count);
        self.advance();
    }

    fn is_flushed(&self) -> bool {
        self.channel.transmitter.is_empty()
    }

    fn handle_wake(&mut self, now: Instant) {
        self.channel.now = now;
        if let Phase::FullFeature(full) = &mut self.phase {
            full.release_throttled(&mut self.channel);
            full.handle_memory(&mut self.channel);
        }
        self.advance();
    }

    fn next_timeout(&self) -> Option<Instant> {
        if self.channel.closing.is_some() {
            let is_flushed = self.channel.transmitter.is_empty();
            return (!is_flushed).then(|| self.channel.closing_since.after(FLUSH_TIME));
        }
        match &self.phase {
            Phase::Login(login) => Some(login.deadline),
            Phase::FullFeature(full) => Some(full.next_timeout()),
            Phase::Admission(admission) => Some(admission.deadline),
            Phase::Ended => None,
        }
    }

    fn handle_timeout(&mut self, now: Instant) {
        self.channel.now = now;
        if self.channel.closing.is_some() {
            if now >= self.channel.closing_since.after(FLUSH_TIME) {
                self.channel.transmitter.clear();
            }
            return;
        }
        match &mut self.phase {
            Phase::Login(login) if now >= login.deadline => self.close(CloseReason::LoginTimeout),
            Phase::Admission(admission) if now >= admission.deadline => self.close(CloseReason::LoginTimeout),
            Phase::FullFeature(full) => full.handle_timeout(&mut self.channel),
            _ => {}
        }
        self.advance();
    }
}

impl Channel {
    /// Starts closing, unless that has already begun.
    fn close(&mut self, reason: CloseReason) {
        if self.closing.is_none() {
            self.closing = Some(reason);
            self.closing_since = self.now;
            self.events.push_back(Event::Close(reason));
        }
    }

    /// The StatSN of a response that is sent now.
    fn take_status_sn(&mut self) -> SerialNumber {
        let number = self.status_sn;
        self.status_sn = number.next();
        number
    }

    fn send_login_reply(&mut self, reply: LoginReply, command_sn: SerialNumber, depth: u32) {
        let LoginReply { mut response, text } = reply;
        response.serials = ResponseSerials {
            status_sn: self.take_status_sn(),
            expected_command_sn: command_sn,
            maximum_command_sn: command_sn.plus(depth - 1),
        };
        self.transmitter.push_pdu(response.emit(), &text, Digests::default());
    }
}

/// Longest transfer that `budget` can ever grant: a power of two, of which a read takes twice as much.
fn largest_transfer(budget: &DataBudget) -> u32 {
    let power = (budget.largest_charge() / 2).checked_ilog2().unwrap_or(0);
    1u32.checked_shl(power).unwrap_or(u32::MAX)
}

/// Ring size during login. The largest login PDU fits.
const LOGIN_RING_LENGTH: usize = 16 << 10;

/// Ring size in full feature phase. One socket read can fetch about fifteen 4 KiB writes.
const RING_LENGTH: usize = 64 << 10;

/// How long a closing connection may take to send its last PDUs.
const FLUSH_TIME: std::time::Duration = std::time::Duration::from_secs(2);
