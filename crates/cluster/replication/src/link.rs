//! A session's connection to a remote: frames in both directions, in order, with backpressure.

use std::time::Duration;

use bytes::Bytes;
use futures::channel::mpsc;
use futures::future::{Either, select};
use futures::stream::LocalBoxStream;
use futures::{SinkExt, StreamExt};

use super::frame::{Control, Frame};
use super::{Failure, FailureKind};
use gemel_base::runtime::Runtime;
use gemel_message::{Message, message};

/// One end of a session. The transport must end it when the other end stops responding.
pub struct Link {
    pub(super) outgoing: Outgoing,
    pub(super) incoming: Incoming,
}

pub(super) struct Outgoing(mpsc::Sender<Bytes>);

pub(super) struct Incoming(LocalBoxStream<'static, Result<Bytes, Message>>);

impl Link {
    /// A link of encoded frames. An error in `incoming` says why the link broke.
    pub fn new(
        outgoing: mpsc::Sender<Bytes>,
        incoming: LocalBoxStream<'static, Result<Bytes, Message>>,
    ) -> Self {
        Self { outgoing: Outgoing(outgoing), incoming: Incoming(incoming.fuse().boxed_local()) }
    }
}

impl Outgoing {
    pub(super) async fn send(&mut self, frame: Bytes) -> Result<(), Failure> {
        self.0.send(frame).await.map_err(|_| closed())
    }

    pub(super) async fn control(&mut self, control: Control) -> Result<(), Failure> {
        self.send(Frame::Control(control).encode()).await
    }
}

impl Incoming {
    /// The next frame and its encoded length.
    pub(super) async fn next(&mut self) -> Result<(Frame, u64), Failure> {
        let bytes =
            self.0.next().await.ok_or_else(closed)?.map_err(|reason| FailureKind::Link.because(reason))?;
        Ok((Frame::decode(&bytes)?, bytes.len() as u64))
    }

    /// Discards frames until the other end closes the link.
    pub(super) async fn drain(&mut self) {
        while let Some(Ok(_)) = self.0.next().await {}
    }
}

/// Runs `work`, which can be dropped safely, for at most `timeout`.
pub(super) async fn within<T>(
    runtime: &dyn Runtime,
    timeout: Duration,
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    match select(std::pin::pin!(work), runtime.sleep(timeout)).await {
        Either::Left((result, _)) => result,
        Either::Right(_) => Err(FailureKind::Link.because(message!("replication-link-timed-out"))),
    }
}

pub(super) fn closed() -> Failure {
    FailureKind::Link.because(message!("replication-link-closed"))
}
