//! Encodes and decodes forwarded SCSI commands.

use std::rc::Rc;

use bytes::Bytes;

use super::{EncodedHandler, EncodedIncoming, Sender};
use gemel_base::runtime::LocalBoxFuture;
use gemel_scsi::forward::forwarder::{ForwardLink, Forwarder};
use gemel_scsi::forward::message::{FromServing, ToServing};
use gemel_scsi::forward::service::{Connection, Service};
use gemel_volume::device::BlockDevice;

/// Forwards commands to the peer, and executes the commands that the peer forwards.
pub trait ForwardHandler {
    /// A connection to the peer was established.
    fn connected(&self, link: Rc<dyn ForwardLink>);
    /// The connection was closed.
    fn disconnected(&self);
    /// Handles a response received on the connection.
    fn received(&self, answer: FromServing);
    /// Accepts a connection from the peer. `answer` queues a response.
    fn accept(&self, answer: Rc<dyn Fn(FromServing)>) -> Rc<dyn ForwardIncoming>;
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
impl<D: BlockDevice + 'static> ForwardHandler for (Forwarder, Service<D>) {
    fn connected(&self, link: Rc<dyn ForwardLink>) {
        self.0.connected(link);
    }

    fn disconnected(&self) {
        self.0.disconnected();
    }

    fn received(&self, answer: FromServing) {
        self.0.received(answer);
    }

    fn accept(&self, answer: Rc<dyn Fn(FromServing)>) -> Rc<dyn ForwardIncoming> {
        self.1.accept(answer)
    }
}

impl<D: BlockDevice + 'static> ForwardIncoming for Connection<D> {
    fn receive(&self, message: ToServing) -> Result<(), String> {
        Connection::receive(self, message).map_err(|error| error.to_string())
    }
}

/// Adapts a [`ForwardHandler`] to encoded messages.
pub(super) struct Forwards(pub(super) Rc<dyn ForwardHandler>);

impl EncodedHandler for Forwards {
    fn connected(&self, sender: Sender) {
        self.0.connected(Rc::new(sender));
    }

    fn disconnected(&self) {
        self.0.disconnected();
    }

    fn received(&self, answer: Bytes) -> Result<(), String> {
        self.0.received(FromServing::decode(&answer).map_err(|error| error.to_string())?);
        Ok(())
    }

    fn accept(&self, sender: Sender) -> Rc<dyn EncodedIncoming> {
        Rc::new(IncomingForwards(self.0.accept(Rc::new(move |answer| sender.send(answer.encode())))))
    }
}

impl ForwardLink for Sender {
    fn send(&self, message: Vec<Bytes>) {
        Sender::send(self, message);
    }
}

struct IncomingForwards(Rc<dyn ForwardIncoming>);

impl EncodedIncoming for IncomingForwards {
    fn receive(&self, message: Bytes) -> LocalBoxFuture<'_, Result<(), String>> {
        let message = ToServing::decode(&message).map_err(|error| error.to_string());
        Box::pin(std::future::ready(message.and_then(|message| self.0.receive(message))))
    }

    fn applies_backpressure(&self) -> bool {
        false
    }
}
