//! The task of one queue, on the ordering thread. It has the same turns as an iSCSI connection's, and shares its plain reads and
//! writes. It ends once its commands have, and its controller's too if the queue belonged to it (I16).

use std::rc::Rc;
use std::task::{Context, Poll, ready};

use futures::FutureExt;
use futures::future::LocalBoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};

use super::View;
use super::machine::Instruction;
use crate::server::ahead::Ahead;
use crate::server::mailbox::Mailbox;
use crate::server::placement::Placement;
use crate::server::reads::Reads;
use crate::server::targets::{Attachment, Device};
use crate::server::ticket::{Responder, Ticket};
use crate::server::transport::MAX_ITERATIONS;
use crate::server::writes::Writes;
use gemel_nvme::command::Request;
use gemel_nvme::connection::{CloseReason, Connection, Event};
use gemel_nvme::queue::{Purpose, Queue};
use gemel_nvme::status::Status;
use gemel_scsi::command::Response;

pub(super) async fn run(view: Rc<View>, transport: Placement<Connection>, mailbox: Mailbox) {
    let queue = Queue::new(view.server.controllers.clone(), view.clone());
    let mut task = QueueTask {
        stalls: view.server.stalls(),
        ended: Some(queue.clone().ended().boxed_local()),
        view,
        transport,
        mailbox,
        queue,
        is_admitted: false,
        attachment: None,
        reads: Reads::new(),
        writes: Writes::new(),
        executions: FuturesUnordered::new(),
        drain: None,
    };
    std::future::poll_fn(|context| {
        let _turn = crate::clock::Turn::begin();
        task.transport.begin_turn(context);
        let progress = task.poll(context);
        task.transport.end_turn();
        progress
    })
    .await;
    let QueueTask { view, transport, is_admitted, .. } = task;
    view.server.finish(view.id, is_admitted, transport.into_open_stream()).await;
}

struct QueueTask {
    view: Rc<View>,
    transport: Placement<Connection>,
    mailbox: Mailbox,
    queue: Rc<Queue<Device>>,
    /// Completes when the connection is to be closed. `None` once it is closing.
    ended: Option<LocalBoxFuture<'static, ()>>,
    is_admitted: bool,
    /// The session of an I/O queue's controller.
    attachment: Option<Rc<Attachment>>,
    reads: Reads<Device, Pending>,
    writes: Writes<Device, Pending>,
    executions: FuturesUnordered<LocalBoxFuture<'static, Instruction>>,
    drain: Option<LocalBoxFuture<'static, ()>>,
    /// The node's stall count when the connection began.
    stalls: u64,
}

/// A read or a write.
struct Pending {
    id: u16,
    namespace: u32,
    queue: Rc<Queue<Device>>,
}

impl Responder for Pending {
    type Machine = Connection;

    fn task(&self) -> u16 {
        self.id
    }

    fn respond(self, response: Option<Response>, _: bool) -> Instruction {
        Instruction::Complete(self.id, self.queue.reply(self.namespace, response))
    }
}

impl QueueTask {
    /// Makes as much progress as possible. Ready when the connection has ended.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        for _ in 0..MAX_ITERATIONS {
            let mut is_busy = self.drop_if_due(context) | self.transport.poll_input(context);
            loop {
                let has_read = self.reads.poll(context, &mut self.transport);
                let has_events = self.handle_events();
                let has_written = self.writes.poll(context, &mut self.transport);
                if !(has_read | has_events | has_written | self.poll_executions(context)) {
                    break;
                }
                is_busy = true;
            }
            // The I/O thread wakes this task, also when it returns a recalled transport.
            let Some(transport) = self.transport.local() else { return Poll::Pending };
            is_busy |= transport.poll_transmit(context);
            if self.ended.is_none()
                && self.executions.is_empty()
                && self.reads.is_empty()
                && self.writes.is_empty()
            {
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

    /// Closes after a stall, on any message of the server, and when the controller has ended. Returns whether it has.
    fn drop_if_due(&mut self, context: &mut Context<'_>) -> bool {
        let Some(ended) = &mut self.ended else { return false };
        let is_due = self.view.server.has_stalled(self.stalls, self.transport.confirmed_ms(), self.view.peer)
            || !self.mailbox.take(context.waker()).is_empty()
            || ended.as_mut().poll(context).is_ready();
        if is_due {
            self.transport.apply(Instruction::Drop);
            self.close(CloseReason::Dropped);
        }
        is_due
    }

    fn handle_events(&mut self) -> bool {
        let mut any = false;
        while let Some((event, ahead)) = self.transport.poll_event() {
            any = true;
            match event {
                Event::Request(request) if self.ended.is_some() => self.start(request, &ahead),
                Event::Request(_) => {}
                Event::Close(reason) => self.close(reason),
            }
        }
        any
    }

    fn start(&mut self, request: Request, ahead: &Ahead) {
        let (id, bytes, queue) = (request.entry.id(), request.entry.data_bytes(), self.queue.clone());
        let mut ticket = None;
        if let Some(attachment) = &self.attachment
            && let Some((admitted, command)) = queue.admit_plain(&request)
        {
            let (kind, load) = (
                (request.entry.sends_data(), command.cdb.opcode()),
                self.transport.begin_command(bytes as usize),
            );
            let own = Ticket::new(
                Pending { id, namespace: request.entry.namespace(), queue: queue.clone() },
                kind,
                Some(admitted.volume()),
                &attachment.meter,
                load,
            );
            self.view.server.targets.renew_searcher(ahead, &admitted, &mut self.transport);
            let other = self.reads.start((own, Ok(admitted), command), &mut self.transport);
            let Some((own, ..)) = other.and_then(|other| self.writes.start(other, ahead)) else { return };
            ticket = Some(own);
        }
        self.executions.push(Box::pin(async move {
            let reply = queue.execute(request).await;
            if let Some(ticket) =
                ticket.filter(|_| reply.as_ref().is_some_and(|reply| reply.status == Status::SUCCESS))
            {
                ticket.count(bytes.into(), ticket.elapsed());
            }
            Instruction::Complete(id, reply)
        }));
    }

    fn poll_executions(&mut self, context: &mut Context<'_>) -> bool {
        let mut any = false;
        while !self.executions.is_empty()
            && let Poll::Ready(Some(done)) = self.executions.poll_next_unpin(context)
        {
            any = true;
            // Before the host learns of it, and sends more.
            if let Some(purpose) = self.queue.purpose().filter(|_| !self.is_admitted) {
                self.admit(purpose);
            }
            self.transport.apply(done);
        }
        any
    }

    fn admit(&mut self, purpose: Purpose) {
        let View { server, id, peer, .. } = &*self.view;
        self.is_admitted = true;
        server.logged_in(*id);
        match purpose {
            Purpose::Discovery => server.add_discovery(*id, *peer),
            Purpose::Admin => {
                drop(server.admin_queues.borrow_mut().insert(*id, (peer.ip(), self.queue.clone())))
            }
            Purpose::Io => {
                self.attachment = self.session();
                self.queue.session().inspect(|session| self.transport.answer_probes(session.probe()));
            }
        }
        self.transport.apply(Instruction::Admit(self.queue.throttle()));
    }

    fn session(&self) -> Option<Rc<Attachment>> {
        let session = self.queue.session()?;
        self.view
            .server
            .attachments
            .borrow()
            .values()
            .find(|attachment| Rc::ptr_eq(&attachment.session, &session))
            .cloned()
    }

    fn close(&mut self, reason: CloseReason) {
        if self.ended.take().is_none() {
            return;
        }
        self.transport.recall();
        // The first queue to end has the cause.
        let is_admin = self.queue.purpose() == Some(Purpose::Admin);
        if let Some(attachment) =
            self.session().filter(|attachment| is_admin || !attachment.session.is_closed())
        {
            let part = if is_admin { "session" } else { "queue" };
            tracing::info!(target = %attachment.target, peer = %self.view.peer, %reason, "{part} ends");
        }
        self.drain = Some(self.queue.close());
    }
}
