//! The I/O of a connection. One task reads, decrypts and decodes, and encodes, encrypts and writes.
//!
//! It keeps reading while its receiver has no room, so that pings and credit get through; only the peer's data stops, at
//! the end of its window. Other tasks run after each [`TURN_BYTES`], so that received data is used while it is in the CPU
//! cache, and bulk data does not delay the other connections of the thread.

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures::future::BoxFuture;
use gemel_base::woken::when_woken;
use gemel_message::message;
use gemel_peer::link::HANDSHAKE_TIMEOUT;
use gemel_peer::messages::Hello;
use gemel_peer::status;
use h2::{RecvStream, SendStream};
use tokio::time::timeout;
use tonic::{Code, Status};

use super::TRANSPORT_FRAME_BYTES;
use super::frame::{Decoder, Encoder, Inbound, Outbox, Outgoing, unavailable};
use super::http2::Http2;
use super::liveness::Liveness;

/// The two directions of a call. Dropping it closes the connection.
pub(super) struct Transport {
    pub(super) http: Http2,
    pub(super) encoder: Encoder,
    pub(super) decoder: Decoder,
    /// Completes when the peer ends the call.
    ended: Option<BoxFuture<'static, Status>>,
    outbox: ClosedOnDrop,
    /// The messages of the next frame.
    batch: Vec<Outgoing>,
    has_failed: bool,
}

struct ClosedOnDrop(Outbox);

/// Why no more messages arrive.
pub(super) enum Ending {
    Silence,
    /// The transport has failed, or the peer has ended the call.
    Closed(Status),
    /// The peer has broken the protocol.
    Invalid(Status),
}

impl Transport {
    pub(super) fn new(http: Http2) -> Self {
        let (encoder, ended, outbox, batch) = Default::default();
        Self {
            http,
            encoder,
            decoder: Decoder::new(),
            ended,
            outbox: ClosedOnDrop(outbox),
            batch,
            has_failed: false,
        }
    }

    /// Does I/O, and leaves the call's data unread, until a step of the handshake completes.
    pub(super) async fn drive<T>(
        &mut self,
        step: impl Future<Output = Result<T, h2::Error>>,
    ) -> Result<T, Status> {
        let mut step = pin!(step);
        poll_fn(|context| {
            let received = self.http.poll_data(context).map_ok(drop);
            let sent = self.poll_send(context);
            if let Poll::Ready(result) = step.as_mut().poll(context) {
                return Poll::Ready(result.map_err(unavailable));
            }
            match (received, sent) {
                (Poll::Ready(Err(error)), _) | (_, Poll::Ready(Err(error))) => {
                    Poll::Ready(Err(self.fail(error, context)))
                }
                _ => Poll::Pending,
            }
        })
        .await
    }

    /// Reads the first frame of the peer's direction.
    pub(super) async fn read_hello(&mut self, body: RecvStream) -> Result<Hello, Status> {
        self.ended = Some(Box::pin(when_woken(end_of(body))));
        let mut first =
            |inbound: Inbound<'_>| Err(if let Inbound::Hello(hello) = inbound { Some(*hello) } else { None });
        let reading = poll_fn(|context| self.poll(context, &mut first, |_| false));
        let late = |_| status::new(Code::DeadlineExceeded, message!("mirror-link-hello-timeout"));
        let hello = timeout(HANDSHAKE_TIMEOUT, reading).await.map_err(late)??;
        hello.ok_or_else(|| status::new(Code::InvalidArgument, message!("mirror-link-hello-expected")))
    }

    /// Continues on the calling thread, and sends from `outbox`.
    pub(super) fn adopt(mut self, outbox: &Outbox) -> Result<Self, Status> {
        self.outbox = ClosedOnDrop(outbox.clone());
        self.http.tls = self.http.tls.adopt().map_err(unavailable)?;
        Ok(self)
    }

    /// Passes what arrives to `handle`, until the connection ends. The peer gets no credit while `has_room` is false,
    /// which must then arrange for a wake-up.
    pub(super) async fn run(
        &mut self,
        mut liveness: Liveness,
        mut handle: impl FnMut(Inbound<'_>) -> Result<(), Status>,
        has_room: impl Fn(&Context<'_>) -> bool,
    ) -> Ending {
        poll_fn(|context| {
            if liveness.is_silent(context, &mut self.http, &self.outbox.0) {
                return Poll::Ready(Ending::Silence);
            }
            self.poll(context, &mut handle, &has_room)
                .map(|ended| ended.map_or_else(Ending::Closed, Ending::Invalid))
        })
        .await
    }

    /// Ends an incoming call after the queued messages, and gives the caller time to read `status`.
    pub(super) async fn end(mut self, mut stream: SendStream<Bytes>, status: Status) {
        let mut trailers = http::HeaderMap::new();
        self.outbox.0.close();
        if self.linger(true).await
            && status.add_header(&mut trailers).is_ok()
            && stream.send_trailers(trailers).is_ok()
        {
            self.linger(false).await;
        }
    }

    /// Sends what is left and discards what arrives, until the peer closes or, with `until_sent`, nothing is left. Returns
    /// whether the connection is still usable.
    pub(super) async fn linger(&mut self, until_sent: bool) -> bool {
        if self.has_failed {
            return false;
        }
        let lingering = poll_fn(|context| -> Poll<io::Result<()>> {
            while let Poll::Ready(bytes) = self.http.poll_data(context)?.map(<[u8]>::len) {
                self.http.consume(bytes);
            }
            ready!(self.poll_send(context))?;
            if until_sent { Poll::Ready(Ok(())) } else { Poll::Pending }
        });
        matches!(timeout(HANDSHAKE_TIMEOUT, lingering).await, Ok(Ok(())))
    }

    /// One turn. Ready with what `handle` has stopped at, or with the reason why the connection has ended.
    fn poll<Stop>(
        &mut self,
        context: &mut Context<'_>,
        handle: &mut impl FnMut(Inbound<'_>) -> Result<(), Stop>,
        has_room: impl Fn(&Context<'_>) -> bool,
    ) -> Poll<Result<Stop, Status>> {
        let mut turn_bytes = 0;
        while poll_turn(turn_bytes, context).is_ready() {
            let mut data = match self.http.poll_data(context) {
                Poll::Ready(Ok(data)) => data,
                Poll::Ready(Err(error)) => return Poll::Ready(Err(self.fail(error, context))),
                Poll::Pending => break,
            };
            let (before, inbound) = (data.len(), self.decoder.next(&mut data)?);
            let bytes = before - data.len();
            self.http.consume(bytes);
            turn_bytes += bytes;
            if let Some(Err(stop)) = inbound.map(&mut *handle) {
                return Poll::Ready(Ok(stop));
            }
        }
        let released = self.http.release(|| has_room(context));
        match (released, self.poll_send(context)) {
            (Err(error), _) | (_, Poll::Ready(Err(error))) => Poll::Ready(Err(self.fail(error, context))),
            _ => self.poll_ended(context).map(Err),
        }
    }

    /// Ready when nothing is left to send. The task is woken when there is more.
    fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.http.poll_control(context)?;
        let mut turn_bytes = 0;
        loop {
            ready!(self.http.tls.poll_flush(context))?;
            ready!(poll_turn(turn_bytes, context));
            if self.encoder.remaining() == 0 {
                self.outbox.0.take(context, BATCH_BYTES, &mut self.batch);
                if self.batch.is_empty() {
                    return Poll::Ready(Ok(()));
                }
                self.encoder.put_all(self.batch.drain(..));
            }
            // Without credit, the peer's next frame wakes the task.
            let bytes @ 1.. = self.http.begin_data(self.encoder.remaining())? else { return Poll::Pending };
            self.encoder.take(bytes, |piece| self.http.tls.write(piece))?;
            turn_bytes += bytes;
        }
    }

    fn poll_ended(&mut self, context: &mut Context<'_>) -> Poll<Status> {
        let status = ready!(self.ended.as_mut().map_or(Poll::Pending, |ended| ended.as_mut().poll(context)));
        self.ended = None;
        Poll::Ready(status)
    }

    /// The reason for a failure. One that the peer has given before it counts instead.
    #[cold]
    fn fail(&mut self, error: io::Error, context: &mut Context<'_>) -> Status {
        self.has_failed = true;
        let _ = self.http.poll_control(context);
        match self.poll_ended(context) {
            Poll::Ready(status) => status,
            Poll::Pending if error.kind() == io::ErrorKind::UnexpectedEof => {
                status::new(Code::Unavailable, message!("mirror-link-closed-by-peer"))
            }
            Poll::Pending => unavailable(error),
        }
    }
}

impl Drop for ClosedOnDrop {
    fn drop(&mut self) {
        self.0.close();
    }
}

impl Ending {
    /// What the caller is told.
    pub(super) fn into_status(self) -> Status {
        match self {
            Self::Silence => status::new(Code::Unavailable, message!("mirror-link-timed-out")),
            Self::Closed(status) | Self::Invalid(status) => status,
        }
    }
}

/// The status with which the peer ends its direction.
async fn end_of(mut body: RecvStream) -> Status {
    while let Some(empty) = body.data().await {
        if let Err(error) = empty {
            return unavailable(error);
        }
    }
    body.trailers().await.map_or_else(unavailable, |trailers| {
        let failure =
            trailers.as_ref().and_then(Status::from_header_map).filter(|status| status.code() != Code::Ok);
        failure.unwrap_or_else(|| status::new(Code::Ok, message!("mirror-link-closed-by-peer")))
    })
}

/// Once `bytes` fill a turn, yields until the event loop has polled its sockets.
#[inline]
fn poll_turn(bytes: usize, context: &mut Context<'_>) -> Poll<()> {
    if bytes < TURN_BYTES { Poll::Ready(()) } else { pin!(tokio::task::yield_now()).poll(context) }
}

const TURN_BYTES: usize = TRANSPORT_FRAME_BYTES as usize;

/// A frame is sent when it reaches this size or the queue is empty.
const BATCH_BYTES: usize = TRANSPORT_FRAME_BYTES as usize / 2;
