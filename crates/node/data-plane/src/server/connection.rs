//! The session half of a connection: admits its session and executes its commands, on the ordering thread.
//!
//! Each iteration collects input from the transport half, starts new commands, and passes their results back. Commands
//! run concurrently inside this task. Once the connection is closing, no further command is started, and the task
//! continues until every command has ended and the nexus has drained. Only then is the session released (I16), and the
//! socket is closed gracefully so that the last PDUs arrive.

use std::net::SocketAddr;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use futures::future::LocalBoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};

use super::Server;
use super::commands::{SideEffect, admit, execute, manage};
use super::machine::Instruction;
use super::mailbox::{Mailbox, Message};
use super::placement::Placement;
use super::reads::Reads;
use super::targets::{Attachment, Device};
use super::ticket::Arrived;
use super::transport::MAX_ITERATIONS;
use super::writes::Writes;
use gemel_iscsi::connection::{CloseReason, Connection, Event, ManagementId, TaskId};
use gemel_iscsi::login::{LoginFault, SessionKind, SessionRequest};
use gemel_iscsi::pdu::TaskManagementResult;
use gemel_iscsi::pdu::login::LoginStatus;
use gemel_iscsi::sessions::{Admission, ConnectionId, Tsih};
use gemel_scsi::identity::{InitiatorPort, Nexus};
use gemel_scsi::limits::TRANSFER_BYTES;

/// Runs a connection until it ends, and releases its session.
pub async fn run(
    server: Rc<Server>,
    id: ConnectionId,
    (peer, portal): (SocketAddr, SocketAddr),
    transport: Placement<Connection>,
    mailbox: Mailbox,
) {
    let mut task = ConnectionTask {
        attachment: None,
        requested: None,
        reads: Reads::new(),
        writes: Writes::new(),
        managements: FuturesUnordered::new(),
        drain: None,
        is_logged_in: false,
        is_over: false,
        stalls: server.stalls(),
        server,
        id,
        peer,
        portal,
        transport,
        mailbox,
    };
    let mut executions = FuturesUnordered::new();
    std::future::poll_fn(|context| {
        let _turn = crate::clock::Turn::begin();
        task.transport.begin_turn(context);
        let progress = task.poll(context, &mut executions, execute);
        task.transport.end_turn();
        progress
    })
    .await;
    let ConnectionTask { server, transport, is_logged_in, .. } = task;
    drop(executions);
    server.finish(id, is_logged_in, transport.into_open_stream()).await;
}

struct ConnectionTask {
    server: Rc<Server>,
    id: ConnectionId,
    peer: SocketAddr,
    portal: SocketAddr,
    transport: Placement<Connection>,
    mailbox: Mailbox,
    attachment: Option<Rc<Attachment>>,
    /// The session that a login has requested, until it is admitted.
    requested: Option<Box<SessionRequest>>,
    reads: Reads<Device, TaskId>,
    writes: Writes<Device, TaskId>,
    managements: FuturesUnordered<LocalBoxFuture<'static, (ManagementId, TaskManagementResult, SideEffect)>>,
    /// Drains the nexus after the connection has ended.
    drain: Option<LocalBoxFuture<'static, ()>>,
    is_logged_in: bool,
    /// The connection is closing.
    is_over: bool,
    /// The node's stall count when the connection began.
    stalls: u64,
}

impl ConnectionTask {
    /// Makes as much progress as possible. Ready when the connection has ended.
    fn poll<F: Future<Output = Instruction>>(
        &mut self,
        context: &mut Context<'_>,
        executions: &mut FuturesUnordered<F>,
        start: impl Fn(Arrived<Device, TaskId>) -> F,
    ) -> Poll<()> {
        for _ in 0..MAX_ITERATIONS {
            let mut is_busy = self.drop_after_stall();
            is_busy |= self.read_mail(context);
            is_busy |= self.transport.poll_input(context);
            loop {
                // First, so that reads which the host knows to have ended make room in the task set.
                let has_read = self.reads.poll(context, &mut self.transport);
                let has_events = self.handle_events(executions, &start);
                // Plain writes arrived before any other write that has yet to begin.
                let has_written = self.writes.poll(context, &mut self.transport);
                let has_ended = has_read | has_written | self.poll_executions(context, executions);
                is_busy |= has_events | has_ended;
                if !has_events && !has_ended {
                    break;
                }
            }
            let Some(transport) = self.transport.local() else {
                // The I/O thread wakes this task, also when it returns a recalled transport.
                return Poll::Pending;
            };
            is_busy |= transport.poll_transmit(context);
            if self.is_over && executions.is_empty() && self.reads.is_empty() && self.writes.is_empty() {
                if let Some(drain) = &mut self.drain {
                    ready!(drain.as_mut().poll(context));
                    self.drain = None;
                }
                return transport.poll_flushed(context);
            }
            if transport.ends_turn(context, is_busy) {
                return Poll::Pending;
            }
        }
        context.waker().wake_by_ref();
        Poll::Pending
    }

    /// Drops the connection after this node or the connection's I/O thread has stalled, before anything more is
    /// executed, because its host may have failed over to another path.
    fn drop_after_stall(&mut self) -> bool {
        if self.is_over || !self.server.has_stalled(self.stalls, self.transport.confirmed_ms(), self.peer) {
            return false;
        }
        self.drop_connection(CloseReason::Dropped);
        true
    }

    fn read_mail(&mut self, context: &Context<'_>) -> bool {
        let messages = self.mailbox.take(context.waker());
        for message in &messages {
            match *message {
                Message::Admit(tsih) => self.admit(tsih),
                Message::AskForLogout => self.transport.apply(Instruction::AskForLogout),
                Message::Drop(reason) => self.drop_connection(reason),
            }
        }
        !messages.is_empty()
    }

    /// Closes without waiting for the transport, so that commands which it has already received are not started.
    fn drop_connection(&mut self, reason: CloseReason) {
        self.transport.apply(Instruction::Drop(reason));
        self.close(self.transport.machine().and_then(Connection::closing).unwrap_or(reason));
    }

    fn handle_events<F: Future<Output = Instruction>>(
        &mut self,
        executions: &FuturesUnordered<F>,
        start: &impl Fn(Arrived<Device, TaskId>) -> F,
    ) -> bool {
        let (mut any, mut has_other_write) = (false, false);
        while let Some((event, ahead)) = self.transport.poll_event() {
            any = true;
            match event {
                Event::Command(command) => match &self.attachment {
                    Some(attachment) if !self.is_over => {
                        let written: usize = command.data_out.iter().map(|piece| piece.len()).sum();
                        let load = self
                            .transport
                            .begin_command(written + command.expected_in.min(TRANSFER_BYTES) as usize);
                        let arrived = admit(attachment, command, load);
                        if let Ok(admitted) = &arrived.1 {
                            self.server.targets.renew_searcher(&ahead, admitted, &mut self.transport);
                        }
                        let other = self.reads.start(arrived, &mut self.transport);
                        // Writes begin in the order of their arrival, because they may overlap.
                        let other = if has_other_write {
                            other
                        } else {
                            other.and_then(|other| self.writes.start(other, &ahead))
                        };
                        if let Some(other) = other {
                            has_other_write |= other.0.writes || other.2.expected_in == 0;
                            executions.push(start(other));
                        }
                    }
                    _ => self.transport.apply(Instruction::Complete((command.task, None))),
                },
                // A closed connection sends no response, and its nexus is already being drained.
                Event::TaskManagement(_) | Event::AbortTasks if self.is_over => {}
                Event::TaskManagement(request) => match &self.attachment {
                    Some(attachment) => self.managements.push(manage(attachment, request)),
                    None => {
                        let result = TaskManagementResult::LunDoesNotExist;
                        self.transport.apply(Instruction::CompleteManagement(request.id, result));
                    }
                },
                Event::SessionRequested(request) => self.request_session(request),
                Event::LoggedIn(_) => self.logged_in(),
                Event::AbortTasks => {
                    if let Some(attachment) = &self.attachment {
                        // The draining tasks are in `executions`, and the state machine waits for them.
                        attachment.session.abort_tasks();
                    }
                }
                Event::Close(reason) => self.close(reason),
            }
        }
        any
    }

    fn poll_executions<F: Future<Output = Instruction>>(
        &mut self,
        context: &mut Context<'_>,
        executions: &mut FuturesUnordered<F>,
    ) -> bool {
        let mut any = false;
        while !executions.is_empty()
            && let Poll::Ready(Some(done)) = executions.poll_next_unpin(context)
        {
            any = true;
            self.transport.apply(done);
        }
        while !self.managements.is_empty()
            && let Poll::Ready(Some((id, result, aftermath))) = self.managements.poll_next_unpin(context)
        {
            any = true;
            self.transport.apply(Instruction::CompleteManagement(id, result));
            if let (SideEffect::EndSessions, Some(attachment)) = (aftermath, &self.attachment) {
                drop(self.server.drop_sessions(|other| other.target == attachment.target));
            }
        }
        any
    }

    fn request_session(&mut self, request: Box<SessionRequest>) {
        let admission = self.server.request_session(self.id, self.peer, &request);
        self.requested = Some(request);
        match admission {
            Admission::Admitted(tsih) => self.admit(tsih),
            Admission::Wait { drop } => {
                self.server.send(drop, Message::Drop(CloseReason::Reinstated));
            }
            Admission::Refused(status) => self.transport.apply(Instruction::Refuse(status)),
        }
    }

    /// Starts the session and attaches the initiator to its target.
    fn admit(&mut self, tsih: Tsih) {
        let Some(request) = self.requested.take() else { return };
        if self.is_over {
            return;
        }
        let SessionKind::Normal { target } = &request.kind else {
            return self.transport.apply(Instruction::Admit(tsih));
        };
        let initiator = InitiatorPort { name: request.initiator.to_string(), isid: request.isid.0 };
        let nexus = Nexus { initiator, target_port: self.server.port_at(self.portal) };
        let Some(attachment) =
            self.server.targets.attach((request.initiator.as_str(), target.as_str()), nexus, self.peer)
        else {
            return self.transport.apply(Instruction::Refuse(LoginStatus::NOT_FOUND));
        };
        let credentials = self.transport.machine().and_then(Connection::used_credentials).cloned();
        let attachment = self.attachment.insert(Rc::new(Attachment { credentials, ..attachment }));
        self.transport.apply(Instruction::SetThrottle(attachment.session.throttle().clone()));
        self.transport.answer_probes(attachment.session.probe());
        self.server.session_began(self.id, (self.peer, self.portal), attachment);
        let is_shared = attachment.volume.is_none();
        self.transport.apply(if is_shared {
            Instruction::AdmitWithLuns(tsih)
        } else {
            Instruction::Admit(tsih)
        });
    }

    fn logged_in(&mut self) {
        self.is_logged_in = true;
        self.server.logged_in(self.id);
        if let Some(Attachment { initiator, target, .. }) = self.attachment.as_deref() {
            tracing::info!(%initiator, %target, peer = %self.peer, "session begins");
        }
    }

    fn close(&mut self, reason: CloseReason) {
        if std::mem::replace(&mut self.is_over, true) {
            return;
        }
        self.transport.recall();
        if let Some(attachment) = &self.attachment {
            self.drain = Some(attachment.session.close());
            tracing::info!(target = %attachment.target, peer = %self.peer, %reason, "session ends");
        } else if matches!(reason, CloseReason::LoginFailed(_) | CloseReason::LoginTimeout) {
            let claim = self.transport.machine().and_then(Connection::failed_login);
            let initiator = claim.map(|claim| claim.initiator.as_str()).unwrap_or_default();
            tracing::info!(peer = %self.peer, initiator, %reason, "login failed");
            let CloseReason::LoginFailed(failure) = reason else { return };
            if let Some(claim) = claim {
                self.server.login_failed(claim, self.peer, failure);
            } else if matches!(failure.fault, LoginFault::NameMissing | LoginFault::NameInvalid) {
                self.server.refusals.report_invalid_name(self.peer);
            }
        }
    }
}
