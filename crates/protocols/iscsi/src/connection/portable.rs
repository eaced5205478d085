//! Moves a logged-in connection between threads.
//!
//! A connection can move at any point of full feature phase: within a PDU, with commands delivered, with events or
//! output queued, and while closing. Only the login policy stays behind. Text requests need it, so a connection without
//! it stops reading at a text request until it is resumed with the policy.

use std::rc::Rc;

use super::full_feature::{FullFeature, PduClass, Request, RequestPdu};
use super::{Channel, Connection, Phase};
use crate::policy::LoginPolicy;
use gemel_base::runtime::Instant;

/// A connection in full feature phase that can be sent to another thread.
pub struct PortableConnection {
    channel: Channel<()>,
    full: Box<FullFeature>,
}

impl PortableConnection {
    /// Continues on the calling thread. Without `policy`, watch [`Connection::needs_policy`].
    pub fn resume(self, policy: Option<Rc<dyn LoginPolicy>>, now: Instant) -> Connection {
        let mut channel = self.channel.with_policy(LocalPolicy(policy));
        channel.now = now;
        let mut connection = Connection { channel, phase: Phase::FullFeature(self.full), failed: None };
        connection.advance();
        connection
    }
}

impl Connection {
    /// Whether the connection needs the login policy to go on: it is not logged in, or a text request is pending.
    pub fn needs_policy(&self) -> bool {
        let Phase::FullFeature(full) = &self.phase else { return true };
        matches!(self.channel.receiver.pending(), Some(PduClass::Request(_, RequestPdu::Text(_))))
            || full.early.iter().any(|(_, early)| matches!(early, Request::Other(RequestPdu::Text(_), _)))
    }

    /// Detaches the connection from its thread.
    ///
    /// # Panics
    /// If it has no session.
    pub fn into_portable(self) -> PortableConnection {
        let Phase::FullFeature(full) = self.phase else { panic!("only a logged-in connection can move") };
        PortableConnection { channel: self.channel.with_policy(()), full }
    }
}

/// The login policy, while the connection is on the policy's thread.
pub(super) struct LocalPolicy(pub(super) Option<Rc<dyn LoginPolicy>>);

impl Channel {
    /// Whether the connection runs on another thread than the one that accepted it.
    pub(super) fn has_moved(&self) -> bool {
        self.policy.0.is_none()
    }
}

impl<P> Channel<P> {
    fn with_policy<Q>(self, policy: Q) -> Channel<Q> {
        Channel {
            policy,
            receiver: self.receiver,
            transmitter: self.transmitter,
            events: self.events,
            status_sn: self.status_sn,
            closing: self.closing,
            closing_since: self.closing_since,
            now: self.now,
            last_received: self.last_received,
            receptions: self.receptions,
            last_transmitted: self.last_transmitted,
        }
    }
}
