//! The connections for forwarded SCSI commands, and their handlers.
//!
//! A connection's socket, TLS and decoding run on an I/O thread, if there is one. Its handler runs on the ordering
//! thread, and gets the messages in order.

use std::borrow::Borrow;
use std::future::poll_fn;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;
use tonic::Status;

use super::accept::{invalid, replaced, second_hello};
use super::connection::{Connection as Call, LANE_SLOTS, spawn_lane};
use super::dispatch::LANE_BYTES;
use super::frame::{Inbound, Outbox};
use super::load_tracker;
use super::queue::Queue;
use super::transport::Ending;
use gemel_base::woken::when_woken;
use gemel_scsi::forward::forwarder::{ForwardLink, Forwarder};
use gemel_scsi::forward::message::{FromServing, ToServing};
use gemel_scsi::forward::service::{Connection, Service};
use gemel_volume::device::BlockDevice;

/// Forwards commands to the peer, and executes the commands that the peer forwards.
pub trait ForwardHandler {
    /// A connection to the peer was established, with this version of the protocol.
    fn connected(&self, link: Rc<dyn ForwardLink>, version: u32);
    /// The connection was closed.
    fn disconnected(&self);
    /// Handles a response received on the connection.
    fn received(&self, answer: FromServing);
    /// Accepts a connection from the peer. `answer` queues a response.
    fn accept(&self, answer: Rc<dyn Fn(FromServing)>, version: u32) -> Rc<dyn ForwardIncoming>;
}

/// A connection from the peer.
pub trait ForwardIncoming {
    /// Handles a message without waiting.
    ///
    /// # Errors
    /// A protocol violation by the sender, which ends the connection.
    fn receive(&self, message: ToServing) -> Result<(), String>;
}

/// A node's two sides: one forwards commands, and the other serves them.
impl<F: Borrow<Forwarder>, D: BlockDevice + 'static> ForwardHandler for (F, Service<D>) {
    fn connected(&self, link: Rc<dyn ForwardLink>, version: u32) {
        self.0.borrow().connected(link, version);
    }

    fn disconnected(&self) {
        self.0.borrow().disconnected();
    }

    fn received(&self, answer: FromServing) {
        self.0.borrow().received(answer);
    }

    fn accept(&self, answer: Rc<dyn Fn(FromServing)>, version: u32) -> Rc<dyn ForwardIncoming> {
        let connection = self.1.accept(answer, version);
        connection.track_load(load_tracker());
        connection
    }
}

impl<D: BlockDevice + 'static> ForwardIncoming for Connection<D> {
    fn receive(&self, message: ToServing) -> Result<(), String> {
        Connection::receive(self, message).map_err(|error| error.to_string())
    }
}

impl ForwardLink for Outbox {
    fn send(&self, message: Vec<Bytes>) {
        Outbox::send(self, message);
    }
}

/// The ordering thread's end of a connection that receives messages of type `M`. Dropping it ends the connection.
pub(super) struct Forwards<M> {
    inbox: Queue<Result<M, Ending>>,
    over: oneshot::Sender<Status>,
}

impl<M: Send + 'static> Forwards<M> {
    /// Runs a connection that sends from `outbox`, and is dead after `silence`.
    pub(super) fn start<E: ToString + 'static>(
        call: Call,
        outbox: Outbox,
        silence: Duration,
        decode: fn(&Bytes) -> Result<M, E>,
    ) -> Self {
        let (inbox, (over, mut ended)) = (Queue::default(), oneshot::channel());
        let forwards = Self { inbox: inbox.clone(), over };
        drop(spawn_lane(LANE_SLOTS - 1, move || async move {
            let mut call = call.start(&outbox, None);
            let handle = |inbound: Inbound<'_>| match inbound {
                Inbound::Hello(_) => Err(second_hello()),
                Inbound::Heartbeat | Inbound::Receipt(_) => Ok(()),
                Inbound::Message { start, .. } => {
                    let encoded = Bytes::from(std::mem::take(start));
                    decode(&encoded).map(|message| inbox.push(Ok(message), encoded.len())).map_err(invalid)
                }
            };
            let running = call.run((silence, None), handle, |context| inbox.has_room(context, LANE_BYTES));
            let ending = tokio::select! {
                biased;
                status = when_woken(&mut ended) => Err(status),
                ending = running => Ok(ending),
            };
            let status = match ending {
                Ok(ending) => {
                    inbox.push(Err(ending), 0);
                    ended.await
                }
                Err(status) => status,
            };
            if let Ok(status) = status {
                call.end(status).await;
            }
        }));
        forwards
    }

    /// The next message.
    pub(super) async fn next(&self) -> Result<M, Ending> {
        let next = poll_fn(|context| self.inbox.poll_pop_if(context, |_| true)).await;
        next.map_or_else(|| Err(Ending::Closed(replaced())), |(message, _)| message)
    }

    /// Ends an incoming call, and tells the caller why.
    pub(super) fn end(self, status: Status) {
        // The thread may have stopped.
        let _ = self.over.send(status);
    }
}
