//! The handlers of forwarded SCSI commands.

use std::rc::Rc;

use bytes::Bytes;

use super::frame::Outbox;
use super::load_tracker;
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
        let connection = self.1.accept(answer);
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
