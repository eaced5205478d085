//! Full feature phase: orders PDUs by CmdSN and dispatches them by kind.
//!
//! Requests are dispatched in CmdSN order, and immediate ones at once. A rejected request does not consume its CmdSN
//! (RFC 7143 section 11.17.1), so later requests wait until a retry, or an ABORT TASK that names it, fills the gap.

use std::cell::OnceCell;
use std::collections::VecDeque;
use std::time::Duration;

use super::control::TextExchange;
use super::event::{CloseReason, ProtocolFault};
use super::fairness::SHARED_DEPTH;
use super::management::PendingManagement;
use super::receive::Destination;
use super::task::{BoxedTask, Task, TaskStage, Tasks};
use super::window::{Window, WindowPosition};
use super::{Channel, Resources};
use crate::budget::MemberBudget;
use crate::login::{SessionKind, SessionRequest};
use crate::pdu::login::LoginRequest;
use crate::pdu::{
    BasicHeader, InitiatorPdu, LogoutRequest, NopOut, PduError, Reject, RejectReason, ResponseSerials,
    SerialNumber, TargetTransferTag, TaskManagementRequest, TextRequest,
};
use crate::settings::{Parameters, TargetSettings};
use crate::text::MAXIMUM_TEXT_LENGTH;
use gemel_base::runtime::Instant;

/// State of a session with its one connection.
pub(super) struct FullFeature {
    pub(super) basis: Resources,
    pub(super) session: SessionRequest,
    pub(super) parameters: Parameters,
    pub(super) window: Window,
    pub(super) tasks: Tasks,
    /// Requests that arrived after a gap in CmdSN, unordered.
    pub(super) early: Vec<(SerialNumber, Request)>,
    /// Commands that wait for memory, in order.
    pub(super) memory_queue: VecDeque<u32>,
    /// ORDERED commands that have not been delivered to the driver.
    pub(super) undelivered_ordered: u32,
    pub(super) next_arrival: u64,
    /// Commands that the driver holds, including aborted ones.
    pub(super) delivered: u32,
    /// Immediate commands, in any stage.
    pub(super) immediate_tasks: u32,
    /// Commands with a permit, in any stage.
    pub(super) limited_tasks: u32,
    /// Memory that their backlog cannot take.
    pub(super) reserve: OnceCell<MemberBudget>,
    pub(super) management: Vec<PendingManagement>,
    pub(super) next_management: u32,
    pub(super) next_transfer_tag: u32,
    pub(super) text: Option<TextExchange>,
    pub(super) logout: Option<LogoutRequest>,
    /// Set when the initiator was asked to log out.
    pub(super) logout_deadline: Option<Instant>,
    /// When a discovery session expires. An initiator that needs more can log in again.
    expiry: Option<Instant>,
    pub(super) ping: Option<Ping>,
    pub(super) next_check: Instant,
    /// Tags of commands that were aborted while their data was in flight. That data is ignored.
    pub(super) retired: VecDeque<u32>,
}

/// An unanswered ping.
#[derive(Debug)]
pub(super) struct Ping {
    pub(super) tag: TargetTransferTag,
    pub(super) sent: Instant,
    /// [`Channel::receptions`] when it was sent.
    pub(super) receptions: u64,
}

/// The classification of a PDU once its headers have been received.
#[derive(Debug)]
pub(super) enum PduClass {
    /// Before full feature phase.
    Login(LoginRequest),
    Ignored,
    /// The PDU gets a Reject.
    Refused(BasicHeader, RejectReason),
    /// A command, not yet in its slot.
    Command(NewCommand),
    /// Data for the command in a slot.
    DataOut(DataOutPiece),
    /// Any other request.
    Request(BasicHeader, RequestPdu),
}

/// A command that is still being received.
#[derive(Debug)]
pub(super) struct NewCommand {
    pub(super) header: BasicHeader,
    pub(super) command_sn: SerialNumber,
    pub(super) task: BoxedTask,
    pub(super) data_length: u32,
    pub(super) has_unsolicited: bool,
}

/// A Data-Out that belongs to a command.
#[derive(Debug)]
pub(super) struct DataOutPiece {
    pub(super) header: BasicHeader,
    pub(super) slot: u32,
    pub(super) tag: TargetTransferTag,
    pub(super) is_final: bool,
}

/// Requests whose data, if any, is text.
#[derive(Debug)]
pub(super) enum RequestPdu {
    NopOut(NopOut),
    Text(TextRequest),
    TaskManagement(TaskManagementRequest),
    Logout(LogoutRequest),
}

/// A request that waits to be dispatched in CmdSN order.
#[derive(Debug)]
pub(super) enum Request {
    Command(u32),
    Other(RequestPdu, Vec<u8>),
    /// A placeholder for a CmdSN whose command was aborted.
    Plug,
}

impl FullFeature {
    pub(super) fn new(
        basis: Resources,
        session: SessionRequest,
        parameters: Parameters,
        command_sn: SerialNumber,
        now: Instant,
    ) -> Self {
        let window = Window::new(command_sn, basis.settings.queue_depth);
        let next_check = now.after(basis.settings.ping_interval);
        let expiry = (session.kind == SessionKind::Discovery).then(|| now.after(DISCOVERY_TIME));
        Self {
            basis,
            session,
            parameters,
            window,
            tasks: Tasks::default(),
            early: Vec::new(),
            memory_queue: VecDeque::new(),
            undelivered_ordered: 0,
            next_arrival: 0,
            delivered: 0,
            immediate_tasks: 0,
            limited_tasks: 0,
            reserve: OnceCell::new(),
            management: Vec::new(),
            next_management: 0,
            next_transfer_tag: 0,
            text: None,
            logout: None,
            logout_deadline: None,
            expiry,
            ping: None,
            next_check,
            retired: VecDeque::new(),
        }
    }

    pub(super) fn is_drained(&self) -> bool {
        self.delivered == 0
    }

    pub(super) fn is_logging_out(&self) -> bool {
        self.logout.is_some()
    }

    pub(super) fn is_discovery(&self) -> bool {
        self.session.kind == SessionKind::Discovery
    }

    /// Classifies a PDU from its headers and chooses the destination of its data.
    pub(super) fn begin(
        &mut self,
        channel: &mut Channel,
        header: BasicHeader,
        data_length: usize,
        pdu: Result<InitiatorPdu, PduError>,
    ) -> (Destination, PduClass) {
        let refused = |header, reason| (Destination::Discard, PduClass::Refused(header, reason));
        let text = || Destination::Text(Vec::with_capacity(data_length));
        let pdu = match pdu {
            Ok(pdu) => pdu,
            Err(PduError::Opcode(_)) => return refused(header, RejectReason::CommandNotSupported),
            Err(_) => return refused(header, RejectReason::InvalidPduField),
        };
        let request = match pdu {
            InitiatorPdu::Login(_) => return refused(header, RejectReason::ProtocolError),
            InitiatorPdu::Snack => return refused(header, RejectReason::SnackReject),
            // In a discovery session only text and logout have a meaning (section 4.3).
            InitiatorPdu::ScsiCommand(_)
            | InitiatorPdu::TaskManagement(_)
            | InitiatorPdu::DataOut(_)
            | InitiatorPdu::NopOut(_)
                if self.is_discovery() =>
            {
                return refused(header, RejectReason::ProtocolError);
            }
            InitiatorPdu::ScsiCommand(command) => {
                return self.begin_command(channel, header, command, data_length as u32);
            }
            InitiatorPdu::DataOut(data) => {
                return self.begin_data_out(channel, header, &data, data_length as u32);
            }
            InitiatorPdu::NopOut(nop) => RequestPdu::NopOut(nop),
            InitiatorPdu::Text(_) if data_length > MAXIMUM_TEXT_LENGTH => {
                return refused(header, RejectReason::ProtocolError);
            }
            InitiatorPdu::Text(request) => RequestPdu::Text(request),
            InitiatorPdu::TaskManagement(request) => RequestPdu::TaskManagement(request),
            InitiatorPdu::Logout(request) => RequestPdu::Logout(request),
        };
        (text(), PduClass::Request(header, request))
    }

    /// Handles a completely received PDU.
    pub(super) fn finish(
        &mut self,
        channel: &mut Channel,
        meaning: PduClass,
        destination: Destination,
        is_intact: bool,
    ) {
        match meaning {
            PduClass::Login(_) | PduClass::Ignored => {}
            PduClass::Refused(header, reason) => self.reject(channel, &header, reason),
            PduClass::Command(command) => self.finish_command(channel, command, destination, is_intact),
            PduClass::DataOut(piece) => self.finish_data_out(channel, &piece, destination, is_intact),
            PduClass::Request(header, _) if !is_intact => {
                self.reject(channel, &header, RejectReason::DataDigestError);
            }
            PduClass::Request(header, request) => {
                let text = match destination {
                    Destination::Text(text) => text,
                    Destination::Discard | Destination::Transfer { .. } => Vec::new(),
                };
                self.place_request(channel, &header, request, text);
            }
        }
    }

    /// Dispatches, queues or ignores a request, depending on its CmdSN.
    fn place_request(
        &mut self,
        channel: &mut Channel,
        header: &BasicHeader,
        request: RequestPdu,
        text: Vec<u8>,
    ) {
        if header.is_immediate() {
            return self.dispatch(channel, Request::Other(request, text));
        }
        let command_sn = request.command_sn();
        match self.place(command_sn) {
            WindowPosition::Outside => {}
            WindowPosition::Next => {
                self.window.advance();
                self.dispatch(channel, Request::Other(request, text));
                self.dispatch_early(channel);
            }
            WindowPosition::Early => {
                let others = self.early.iter().filter(|(_, early)| !matches!(early, Request::Command(_)));
                if others.count() >= EARLY_LIMIT {
                    return channel.close(CloseReason::Protocol(ProtocolFault::TooManyEarly));
                }
                self.early.push((command_sn, Request::Other(request, text)));
            }
        }
    }

    /// The position of a CmdSN in the window. One that is already queued counts as outside.
    pub(super) fn place(&self, command_sn: SerialNumber) -> WindowPosition {
        match self.window.place(command_sn) {
            WindowPosition::Early if self.early.iter().any(|(number, _)| *number == command_sn) => {
                WindowPosition::Outside
            }
            place => place,
        }
    }

    /// Dispatches the queued requests that follow a filled gap.
    pub(super) fn dispatch_early(&mut self, channel: &mut Channel) {
        while !self.early.is_empty() && self.logout.is_none() {
            let next = self.window.expected();
            let Some(index) = self.early.iter().position(|(number, _)| *number == next) else { break };
            let (_, request) = self.early.swap_remove(index);
            self.window.advance();
            self.dispatch(channel, request);
        }
        self.open_window();
    }

    fn dispatch(&mut self, channel: &mut Channel, request: Request) {
        match request {
            Request::Command(slot) => self.start(channel, slot),
            Request::Other(RequestPdu::NopOut(nop), text) => self.handle_nop_out(channel, &nop, text),
            Request::Other(RequestPdu::Text(request), text) => self.handle_text(channel, &request, &text),
            Request::Other(RequestPdu::TaskManagement(request), _) => {
                self.handle_task_management(channel, &request);
            }
            Request::Other(RequestPdu::Logout(request), _) => self.handle_logout(channel, request),
            Request::Plug => {}
        }
    }

    /// Opens the command window as far as queue depth and memory allow.
    pub(super) fn open_window(&mut self) {
        let depth = self.basis.settings.queue_depth;
        // Commands that a slow LUN holds must not close the window for the others.
        let held = if self.basis.has_luns { self.delivered } else { 0 };
        let depth = if self.basis.budget.is_short() { depth.min(SHORT_DEPTH + held) } else { depth };
        let outstanding = self.tasks.len() as u32 - self.immediate_tasks;
        self.window.open(outstanding.saturating_sub(self.limited_tasks.min(SHARED_DEPTH)), depth);
    }

    /// Serial numbers for a PDU that does not advance StatSN.
    pub(super) fn serials(&self, channel: &Channel) -> ResponseSerials {
        ResponseSerials {
            status_sn: channel.status_sn,
            expected_command_sn: self.window.expected(),
            maximum_command_sn: self.window.maximum(),
        }
    }

    /// Serial numbers for a response, which advances StatSN.
    pub(super) fn response_serials(&self, channel: &mut Channel) -> ResponseSerials {
        ResponseSerials { status_sn: channel.take_status_sn(), ..self.serials(channel) }
    }

    /// Sends a Reject with the header of the rejected PDU.
    pub(super) fn reject(&mut self, channel: &mut Channel, header: &BasicHeader, reason: RejectReason) {
        let reject = Reject { reason, serials: self.response_serials(channel), data_sn: 0 };
        channel.transmitter.push_pdu(reject.emit(), header.as_bytes(), self.parameters.digests);
    }

    /// An unused target transfer tag. Tags are sequential, and the few in use at a time are long gone when the counter
    /// wraps.
    pub(super) fn new_transfer_tag(&mut self) -> TargetTransferTag {
        let tag = TargetTransferTag(self.next_transfer_tag);
        self.next_transfer_tag = (self.next_transfer_tag + 1) % TargetTransferTag::RESERVED.0;
        tag
    }

    pub(super) fn next_timeout(&self) -> Instant {
        let ping = self.ping.as_ref().map(|ping| ping.sent.after(self.basis.settings.ping_timeout));
        [ping, self.logout_deadline, self.expiry].into_iter().flatten().fold(self.next_check, Instant::min)
    }

    pub(super) fn handle_timeout(&mut self, channel: &mut Channel) {
        let now = channel.now;
        let TargetSettings { ping_interval, ping_timeout, .. } = self.basis.settings;
        if self.logout_deadline.is_some_and(|deadline| now >= deadline) {
            self.announce_drop(channel);
            return channel.close(CloseReason::LogoutTimeout);
        }
        if self.expiry.is_some_and(|expiry| now >= expiry) {
            self.announce_drop(channel);
            return channel.close(CloseReason::Dropped);
        }
        if let Some(ping) = &self.ping {
            // Anything received since the ping counts as a response.
            if channel.receptions > ping.receptions {
                self.ping = None;
            } else if now.since(ping.sent) >= ping_timeout {
                return channel.close(CloseReason::PingTimeout);
            }
        }
        if now < self.next_check {
            return;
        }
        self.next_check = now.after(ping_interval);
        let timeout = ping_interval + ping_timeout;
        if self.is_stalled(channel, timeout) {
            return channel.close(CloseReason::Stalled);
        }
        let is_silent = now.since(channel.last_received) >= ping_interval;
        if is_silent && self.ping.is_none() && !self.is_discovery() {
            self.send_ping(channel);
        }
        if self.tasks.len() == 0 {
            self.tasks.shrink();
            channel.transmitter.shrink();
        }
    }

    /// Whether expected data or a missing command has not arrived, or nothing could be sent, for longer than
    /// `timeout`.
    fn is_stalled(&self, channel: &Channel, timeout: Duration) -> bool {
        let has_waited = |since: Instant| channel.now.since(since) > timeout;
        let is_starved = |task: &Task| {
            let is_waiting = match task.stage {
                // An unfilled gap in CmdSN.
                TaskStage::Early => true,
                TaskStage::Collecting => !task.transfer.sequences.is_empty(),
                _ => false,
            };
            is_waiting && has_waited(task.transfer.touched)
        };
        let is_stuck = !channel.transmitter.is_empty() && has_waited(channel.last_transmitted);
        is_stuck || self.tasks.iter().any(|(_, task)| is_starved(task))
    }

    /// Ends the phase. Commands that the driver holds are marked as aborted, and the others are dropped.
    pub(super) fn end(&mut self) {
        for slot in self.tasks.slots_where(|task| task.stage != TaskStage::Aborted) {
            self.abort_or_drop(slot);
        }
        self.early = Vec::new();
        self.management = Vec::new();
        self.text = None;
        self.memory_queue = VecDeque::new();
        self.basis.budget.stop_waiting();
    }
}

impl RequestPdu {
    fn command_sn(&self) -> SerialNumber {
        match self {
            Self::NopOut(pdu) => pdu.command_sn,
            Self::Text(pdu) => pdu.command_sn,
            Self::TaskManagement(pdu) => pdu.command_sn,
            Self::Logout(pdu) => pdu.command_sn,
        }
    }
}

/// Maximum number of requests other than commands that may wait after a gap.
const EARLY_LIMIT: usize = 8;

/// How long a discovery session may last. It takes a few round trips.
const DISCOVERY_TIME: Duration = Duration::from_secs(60);

/// Queue depth while memory is low.
const SHORT_DEPTH: u32 = 8;
