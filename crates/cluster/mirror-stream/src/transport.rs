//! The I/O of a connection. One task drives `h2` and rustls, decodes what they receive, and encodes what they send.
//!
//! It keeps reading while its receiver has no room, so that pings and credit get through; only the peer's data stops, at
//! the end of its window. It also keeps reading while the socket takes nothing.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};

use bytes::Bytes;
use futures::future::BoxFuture;
use gemel_base::woken::Woken;
use gemel_message::message;
use gemel_peer::link::HANDSHAKE_TIMEOUT;
use gemel_peer::messages::Hello;
use gemel_peer::status;
use h2::client::ResponseFuture;
use h2::{PingPong, RecvStream, SendStream};
use tokio::time::timeout;
use tonic::{Code, Status};

use super::frame::{Decoder, Encoder, Inbound, Outbox, Outgoing, Pieces, unavailable};
use super::liveness::Liveness;
use super::tls::Tls;
use super::turn::Turn;
use super::{STREAM_WINDOW_BYTES, TRANSPORT_FRAME_BYTES};

/// The two directions of a call. Dropping it closes the connection.
pub(super) struct Transport {
    tls: Tls,
    /// The HTTP/2 connection, until it has closed. The streams learn why.
    http: Option<BoxFuture<'static, ()>>,
    woken: Woken,
    pings: PingPong,
    /// The streams of the call. Each exists once its headers have been sent or received.
    pub(super) sending: Option<SendStream<Pieces>>,
    pub(super) receiving: Option<RecvStream>,
    pub(super) encoder: Encoder,
    pub(super) decoder: Decoder,
    outbox: ClosedOnDrop,
    /// The messages of the next frame.
    batch: Vec<Outgoing>,
    turn: Turn,
    /// What has arrived behind the item at which a handler has stopped.
    undecoded: Option<Bytes>,
    /// Received data for which the peer has no new credit yet.
    unreleased_bytes: usize,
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
    /// `http` is the connection of `h2` over a clone of `tls`.
    pub(super) fn new(tls: Tls, pings: PingPong, http: BoxFuture<'static, ()>) -> Self {
        Self {
            tls,
            http: Some(http),
            woken: Woken::default(),
            pings,
            sending: None,
            receiving: None,
            encoder: Encoder::default(),
            decoder: Decoder::new(),
            outbox: ClosedOnDrop(Outbox::default()),
            batch: Vec::new(),
            turn: Turn::default(),
            undecoded: None,
            unreleased_bytes: 0,
        }
    }

    /// Sends until the response to an outgoing call begins, and returns its headers.
    pub(super) async fn read_response(
        &mut self,
        mut response: ResponseFuture,
    ) -> Result<http::HeaderMap, Status> {
        let arriving = poll_fn(|context| {
            self.exchange(context);
            Pin::new(&mut response).poll(context)
        });
        let (head, body) = arriving.await.map_err(failure)?.into_parts();
        self.receiving = Some(body);
        Ok(head.headers)
    }

    /// Reads the first frame of the peer's direction.
    pub(super) async fn read_hello(&mut self) -> Result<Hello, Status> {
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
        self.tls.adopt().map_err(unavailable)?;
        // `h2` must wait for the socket anew.
        self.woken.waker().wake_by_ref();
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
            if liveness.is_silent(context, &self.tls, &mut self.pings, &self.outbox.0) {
                return Poll::Ready(Ending::Silence);
            }
            self.poll(context, &mut handle, &has_room)
                .map(|ended| ended.map_or_else(Ending::Closed, Ending::Invalid))
        })
        .await
    }

    /// Ends an incoming call after the queued messages, and gives the caller time to read `status`.
    pub(super) async fn end(mut self, status: Status) {
        let mut trailers = http::HeaderMap::new();
        self.outbox.0.close();
        if self.linger(true).await
            && status.add_header(&mut trailers).is_ok()
            && self.sending.as_mut().is_some_and(|stream| stream.send_trailers(trailers).is_ok())
        {
            self.linger(false).await;
        }
    }

    /// Sends what is left and discards what arrives, until the peer closes or, with `until_sent`, nothing is left. Returns
    /// whether the connection is still usable.
    pub(super) async fn linger(&mut self, until_sent: bool) -> bool {
        let lingering = poll_fn(|context| {
            self.exchange(context);
            while let Poll::Ready(Ok(_)) = self.poll_data() {}
            match self.http {
                None => Poll::Ready(false),
                Some(_) if until_sent && self.encoder.remaining() == 0 && self.outbox.0.is_empty() => {
                    Poll::Ready(true)
                }
                Some(_) => Poll::Pending,
            }
        });
        timeout(HANDSHAKE_TIMEOUT, lingering).await.unwrap_or(false)
    }

    /// One turn. Ready with what `handle` has stopped at, or with the reason why the connection has ended.
    fn poll<Stop>(
        &mut self,
        context: &mut Context<'_>,
        handle: &mut impl FnMut(Inbound<'_>) -> Result<(), Stop>,
        has_room: impl Fn(&Context<'_>) -> bool,
    ) -> Poll<Result<Stop, Status>> {
        self.exchange(context);
        while let Poll::Ready(data) = self.poll_data()? {
            let mut rest = &data[..];
            while !rest.is_empty() {
                if let Some(Err(stop)) = self.decoder.next(&mut rest)?.map(&mut *handle) {
                    self.undecoded = Some(data.slice_ref(rest));
                    return Poll::Ready(Ok(stop));
                }
            }
        }
        if self.unreleased_bytes >= RELEASE_BYTES
            && has_room(context)
            && let Some(stream) = &mut self.receiving
        {
            let bytes = std::mem::take(&mut self.unreleased_bytes);
            stream.flow_control().release_capacity(bytes).map_err(failure)?;
        }
        Poll::Pending
    }

    /// Lets `h2` read and write for up to a turn each. The task is woken when there is more to do.
    fn exchange(&mut self, context: &Context<'_>) {
        let _ = self.poll_queue_frame(context);
        while let Some(mut context_of_http) = self.woken.take(context) {
            self.http.take_if(|http| http.as_mut().poll(&mut context_of_http).is_ready());
            if self.poll_queue_frame(context).is_pending() {
                break;
            }
        }
    }

    /// Gives `h2` the data of one frame. If the socket or the peer's window is full, `h2` wakes the task later.
    ///
    /// `h2` stops reading when it has a ping to send or answer and cannot write. It therefore gets data only when all
    /// earlier data is in the socket, so that TLS always has room.
    fn poll_queue_frame(&mut self, context: &Context<'_>) -> Poll<()> {
        ready!(self.turn.poll_ready(context));
        let Some(stream) = self.sending.as_mut().filter(|_| self.tls.is_flushed()) else {
            return Poll::Pending;
        };
        if self.encoder.remaining() == 0 {
            self.outbox.0.take(context, BATCH_BYTES, &mut self.batch);
            if self.batch.is_empty() {
                return Poll::Pending;
            }
            self.encoder.put_all(self.batch.drain(..));
        }
        let wanted = self.encoder.remaining().min(TRANSPORT_FRAME_BYTES as usize);
        stream.reserve_capacity(wanted);
        let bytes @ 1.. = stream.capacity().min(wanted) else { return Poll::Pending };
        self.turn.add(bytes);
        // If the call has ended, the other stream tells why.
        stream.send_data(self.encoder.take(bytes), false).map_or(Poll::Pending, Poll::Ready)
    }

    /// The next data that `h2` has read, or the reason why the peer's direction has ended. It needs no wake-up, because
    /// `h2` reads only in [`Self::exchange`].
    fn poll_data(&mut self) -> Poll<Result<Bytes, Status>> {
        if let Some(data) = self.undecoded.take() {
            return Poll::Ready(Ok(data));
        }
        let Some(stream) = &mut self.receiving else { return Poll::Pending };
        let context = &mut Context::from_waker(Waker::noop());
        if let Some(data) = ready!(stream.poll_data(context)) {
            return Poll::Ready(data.inspect(|data| self.unreleased_bytes += data.len()).map_err(failure));
        }
        let trailers = ready!(stream.poll_trailers(context)).map_err(failure)?;
        let given =
            trailers.as_ref().and_then(Status::from_header_map).filter(|status| status.code() != Code::Ok);
        Poll::Ready(Err(
            given.unwrap_or_else(|| status::new(Code::Ok, message!("mirror-link-closed-by-peer")))
        ))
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

#[cold]
fn failure(error: h2::Error) -> Status {
    match error.get_io().map(io::Error::kind) {
        Some(io::ErrorKind::UnexpectedEof | io::ErrorKind::BrokenPipe) => {
            status::new(Code::Unavailable, message!("mirror-link-closed-by-peer"))
        }
        _ => unavailable(error),
    }
}

/// A frame is sent when it reaches this size or the queue is empty.
const BATCH_BYTES: usize = TRANSPORT_FRAME_BYTES as usize / 2;
/// Credit is returned to `h2` in steps of this size. It tells the peer after a third of the window.
const RELEASE_BYTES: usize = STREAM_WINDOW_BYTES as usize / 8;
