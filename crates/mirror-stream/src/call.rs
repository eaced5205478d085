//! Dials the peer, and sends this node's mirrored writes or forwarded commands over the connection.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::StreamExt;
use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Streaming};

use super::frame::{Outbox, queue};
use super::liveness::until_silent;
use super::{
    CONNECTION_WINDOW_BYTES, EncodedHandler, Handshake, KEEPALIVE_INTERVAL, KEEPALIVE_TIMEOUT,
    MAX_FRAME_BYTES, MAX_TIMEOUT_DOUBLINGS, MirrorStatus, RejectionCallback, STREAM_WINDOW_BYTES, Sender,
    Service, TRANSPORT_FRAME_BYTES,
};
use gemel_message::message;
use gemel_peer::dial::dial_metered;
use gemel_peer::link::{HANDSHAKE_TIMEOUT, LinkFailure, MAX_REDIAL_DELAY, MIN_REDIAL_DELAY};
use gemel_peer::messages::MirrorFrame;
use gemel_peer::messages::mirror_client::MirrorClient;
use gemel_peer::metered::Meter;

/// Keeps a connection to the peer, redialing as needed.
pub(super) struct Dialer {
    pub(super) greeting: Arc<Handshake>,
    pub(super) service: Service,
    pub(super) handler: Rc<dyn EncodedHandler>,
    pub(super) status: Rc<RefCell<MirrorStatus>>,
    pub(super) tell_refused: RejectionCallback,
}

/// An established connection. Dropping it notifies the handler, however it ended.
struct Connected<'a> {
    caller: &'a Dialer,
    outbox: Rc<Outbox>,
}

impl Dialer {
    pub(super) async fn run(self) {
        let addresses = self.greeting.peer.mirror_addresses();
        let mut wait = MIN_REDIAL_DELAY;
        // Each failure is reported once, until a connection has been established.
        let mut said = BTreeSet::new();
        // Consecutive connections that timed out early. If that happens on every address, the peer is slow and the
        // links are not dead.
        let mut timeouts = 0;
        for address in addresses.iter().cycle() {
            let began = Instant::now();
            let doublings = (timeouts / addresses.len() as u32).min(MAX_TIMEOUT_DOUBLINGS);
            let silence = self.greeting.timeout * (1 << doublings);
            let trouble = self.call(address, silence).await.err().unwrap_or_else(|| {
                timeouts += 1;
                let seconds = format!("{:.1}", silence.as_secs_f64());
                LinkFailure::unreachable(message!("mirror-link-nothing-received", seconds))
            });
            if began.elapsed() >= STABLE {
                timeouts = 0;
            }
            let LinkFailure { reason, is_refusal } = trouble.at(address);
            let was_connected = {
                let to_peer = &mut self.status.borrow_mut().to_peer;
                to_peer.reason.clone_from(&reason);
                to_peer.is_refused = is_refusal;
                to_peer.address.take().is_some()
            };
            if was_connected {
                said.clear();
            }
            if said.insert(reason.clone()) {
                let (peer, service) = (&self.greeting.peer.name, self.service.name());
                tracing::warn!(%peer, service, reason, "no connection to the peer");
                if is_refusal {
                    (self.tell_refused)(service, &reason);
                }
            }
            if was_connected && began.elapsed() > MAX_REDIAL_DELAY {
                wait = MIN_REDIAL_DELAY; // try the other address at once
            } else {
                tokio::time::sleep(wait).await;
                wait = (wait * 2).min(MAX_REDIAL_DELAY);
            }
        }
    }

    /// Runs one connection. Returns `Ok` if it received nothing for `silence`, and an error if it ended otherwise.
    async fn call(&self, address: &str, silence: Duration) -> Result<(), LinkFailure> {
        let Handshake { introduction, peer, .. } = &*self.greeting;
        let meter = Meter::default();
        let channel = self.connect(address, meter.clone()).await.map_err(LinkFailure::unreachable)?;
        let mut client = MirrorClient::new(channel).max_decoding_message_size(MAX_FRAME_BYTES);
        let (outbox, frames) = queue(introduction.hello(self.service.protocol()));
        // A rejection arrives as the call's error. Local errors are never put into the stream.
        let frames = frames.filter_map(|frame| std::future::ready(frame.ok()));
        let frames = Request::new(frames);
        let called = match self.service {
            Service::Mirrors => timeout(HANDSHAKE_TIMEOUT, client.carry(frames)).await,
            Service::Forwards => timeout(HANDSHAKE_TIMEOUT, client.forward(frames)).await,
        };
        let called = called.map_err(|_| LinkFailure::unreachable(message!("mirror-link-request-timeout")))?;
        let mut incoming = called?.into_inner();
        let first = timeout(HANDSHAKE_TIMEOUT, incoming.message()).await;
        let first = first.map_err(|_| LinkFailure::unreachable(message!("mirror-link-hello-timeout")))??;
        let hello = first.and_then(|frame| frame.hello);
        let hello = hello.ok_or_else(|| LinkFailure::refused(message!("mirror-link-hello-expected")))?;
        let greeted = introduction.check(&hello, self.service.protocol(), std::slice::from_ref(peer));
        let greeted = greeted.map_err(|status| LinkFailure::refused(status.message()))?;
        {
            let to_peer = &mut self.status.borrow_mut().to_peer;
            (to_peer.address, to_peer.is_refused) = (Some(address.to_owned()), false);
        }
        let connected = Connected::begin(self, outbox, greeted.version);
        tokio::select! {
            Err(trouble) = connected.read(incoming) => Err(trouble),
            () = until_silent(&meter, &connected.outbox, silence) => Ok(()),
        }
    }

    async fn connect(&self, address: &str, meter: Meter) -> Result<Channel, String> {
        let Handshake { keys, peer, .. } = &*self.greeting;
        let set = |endpoint: Endpoint| {
            endpoint
                .initial_stream_window_size(STREAM_WINDOW_BYTES)
                .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
                .max_frame_size(TRANSPORT_FRAME_BYTES)
                .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
                .keep_alive_timeout(KEEPALIVE_TIMEOUT)
                .keep_alive_while_idle(true)
        };
        dial_metered(keys, (&peer.name, peer.kind()), address, meter, set).await
    }
}

impl<'a> Connected<'a> {
    fn begin(caller: &'a Dialer, outbox: Outbox, version: u32) -> Self {
        let outbox = Rc::new(outbox);
        caller.handler.connected(Sender { outbox: outbox.clone(), version });
        Self { caller, outbox }
    }

    async fn read(&self, mut incoming: Streaming<MirrorFrame>) -> Result<Infallible, LinkFailure> {
        loop {
            let frame = incoming.message().await?;
            let frame =
                frame.ok_or_else(|| LinkFailure::unreachable(message!("mirror-link-closed-by-peer")))?;
            if frame.hello.is_some() {
                return Err(LinkFailure::refused(message!("mirror-link-second-hello")));
            }
            if frame.messages.is_empty() {
                self.caller.handler.heartbeat();
            }
            for message in frame.messages {
                let answer: Bytes = message.into_bytes();
                let received = self.caller.handler.received(answer);
                received
                    .map_err(|error| LinkFailure::refused(message!("mirror-link-invalid-response", error)))?;
            }
        }
    }
}

impl Drop for Connected<'_> {
    fn drop(&mut self) {
        // Anything still sent on this link is dropped.
        self.outbox.end(None);
        self.caller.handler.disconnected();
    }
}

/// A connection that lasted this long did not end because the timeout is too short.
const STABLE: Duration = Duration::from_secs(30);
