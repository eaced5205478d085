//! HTTP/2 (RFC 9113) for a connection with one call.
//!
//! The call's data, its flow control and pings are handled here, in the buffers of TLS. All other frames go through a
//! [`Pipe`] to and from the `h2` crate, which thus does the settings, the headers and the trailers, and sees an empty call.
//!
//! Guarantees: the peer's windows are respected, and this end's is enforced.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use futures::future::BoxFuture;
use gemel_base::sync::Mutex;
use gemel_base::woken::Woken;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::tls::Tls;
use super::{STREAM_WINDOW_BYTES, TRANSPORT_FRAME_BYTES};

/// A connection.
pub(super) struct Http2 {
    pub(super) tls: Tls,
    pipe: Pipe,
    /// The task of `h2`, from the end of its handshake until it has closed the connection.
    control: Option<BoxFuture<'static, ()>>,
    woken: Woken,
    /// The call's stream; zero until it is known.
    stream: u32,
    /// The frame that is being received, without the call's data.
    frame: Vec<u8>,
    awaits_preface: bool,
    /// The call's data that remains in this frame.
    data_bytes: usize,
    /// Received data for which the peer has no new credit yet.
    unreleased_bytes: usize,
    /// What the peer's windows allow.
    stream_credit: i64,
    connection_credit: i64,
    initial_window: i64,
    max_frame_bytes: usize,
    awaits_pong: bool,
    /// The limit for unsent bytes and unhandled control frames.
    pub(super) max_backlog_bytes: usize,
}

/// The transport of `h2`. It takes all that is written, so that it holds whole frames between polls.
#[derive(Clone)]
pub(super) struct Pipe(Arc<Mutex<Frames>>, Waker);

#[derive(Default)]
struct Frames {
    received: Vec<u8>,
    written: Vec<u8>,
    reader: Option<Waker>,
}

/// The header of a frame.
#[derive(Clone, Copy)]
struct Head {
    length: usize,
    kind: u8,
    flags: u8,
    stream: u32,
}

impl Http2 {
    /// Also returns the transport for the handshake of `h2`.
    pub(super) fn new(tls: Tls, is_server: bool) -> (Self, Pipe) {
        let woken = Woken::default();
        let pipe = Pipe(Arc::default(), woken.waker().clone());
        let http = Self {
            tls,
            pipe: pipe.clone(),
            control: None,
            woken,
            stream: 0,
            frame: Vec::new(),
            awaits_preface: is_server,
            data_bytes: 0,
            unreleased_bytes: 0,
            stream_credit: DEFAULT_WINDOW,
            connection_credit: DEFAULT_WINDOW,
            initial_window: DEFAULT_WINDOW,
            max_frame_bytes: DEFAULT_FRAME_BYTES,
            awaits_pong: false,
            max_backlog_bytes: MAX_BACKLOG_BYTES,
        };
        (http, pipe)
    }

    /// Takes the task of `h2`, once that has opened or accepted the call.
    pub(super) fn open(&mut self, stream: h2::StreamId, control: BoxFuture<'static, ()>) {
        (self.stream, self.control) = (stream.as_u32(), Some(control));
        self.woken.waker().wake_by_ref();
    }

    /// Lets `h2` work, and queues its frames. Call it before sending data, which must follow the headers.
    #[inline]
    pub(super) fn poll_control(&mut self, context: &Context<'_>) -> io::Result<()> {
        let Some(mut context) = self.woken.take(context) else { return Ok(()) };
        self.control.take_if(|control| control.as_mut().poll(&mut context).is_ready());
        let written = std::mem::take(&mut self.pipe.0.lock().written);
        self.tls.write(&written)
    }

    /// The call's next data, which stays until it is consumed. It is not empty.
    #[inline]
    pub(super) fn poll_data(&mut self, context: &mut Context<'_>) -> Poll<io::Result<&[u8]>> {
        loop {
            ready!(self.tls.poll_fill(context))?;
            if self.data_bytes > 0 {
                let plain = self.tls.plain();
                return Poll::Ready(Ok(&plain[..plain.len().min(self.data_bytes)]));
            }
            self.read_frame()?;
        }
    }

    #[inline]
    pub(super) fn consume(&mut self, bytes: usize) {
        self.tls.consume(bytes);
        self.data_bytes -= bytes;
        if self.data_bytes == 0 {
            self.end_data();
        }
    }

    fn end_data(&mut self) {
        if let Some(head) = Head::of(&self.frame).filter(|head| head.flags & END_STREAM != 0) {
            self.pipe.pass(&Head { length: 0, ..head }.encode());
        }
        self.frame.clear();
    }

    fn read_frame(&mut self) -> io::Result<()> {
        if self.awaits_preface {
            if self.collect(PREFACE_BYTES) {
                self.awaits_preface = false;
                self.pipe.pass(&std::mem::take(&mut self.frame));
            }
            return Ok(());
        }
        self.collect(HEAD_BYTES);
        let Some(head) = Head::of(&self.frame) else { return Ok(()) };
        if head.kind == DATA {
            self.unreleased_bytes += head.length;
            require(
                head.stream == self.stream && head.stream != 0 && head.flags & PADDED == 0,
                "unexpected data",
            )?;
            require(self.unreleased_bytes <= STREAM_WINDOW_BYTES as usize, "data beyond the window")?;
            self.data_bytes = head.length;
            self.consume(0);
            return Ok(());
        }
        require(head.length <= DEFAULT_FRAME_BYTES, "a frame that is too large")?;
        if self.collect(HEAD_BYTES + head.length) {
            self.handle_frame(head)?;
            self.frame.clear();
        }
        Ok(())
    }

    /// Adds received bytes to the frame, and returns whether it has `bytes`.
    fn collect(&mut self, bytes: usize) -> bool {
        let count = bytes.saturating_sub(self.frame.len()).min(self.tls.plain().len());
        self.frame.extend_from_slice(&self.tls.plain()[..count]);
        self.tls.consume(count);
        self.frame.len() >= bytes
    }

    fn handle_frame(&mut self, head: Head) -> io::Result<()> {
        let backlog = self.tls.queued_bytes() + self.pipe.0.lock().received.len();
        require(backlog <= self.max_backlog_bytes, "too many control frames")?;
        let payload = &self.frame[HEAD_BYTES..];
        match (head.kind, payload.as_chunks().0) {
            (WINDOW_UPDATE, [increment]) => {
                let increment = i64::from(u32::from_be_bytes(*increment) & MAX_NUMBER);
                match head.stream {
                    0 => self.connection_credit += increment,
                    stream if stream == self.stream => self.stream_credit += increment,
                    _ => {}
                }
                return require(
                    self.stream_credit.max(self.connection_credit) <= MAX_NUMBER.into(),
                    "too much credit",
                );
            }
            (PING, [_, _]) if head.flags & ACK == 0 => {
                self.tls.write(&Head { flags: ACK, ..head }.encode())?;
                return self.tls.write(payload);
            }
            (PING, [_, _]) => {
                self.awaits_pong = false;
                return Ok(());
            }
            (HEADERS, _) if self.stream == 0 => self.stream = head.stream,
            (SETTINGS, _) => self.note_settings(),
            _ => {}
        }
        self.pipe.pass(&self.frame);
        Ok(())
    }

    /// `h2` validates and acknowledges them.
    fn note_settings(&mut self) {
        for [high, low, value @ ..] in self.frame[HEAD_BYTES..].as_chunks::<6>().0 {
            let value = u32::from_be_bytes(*value);
            match u16::from_be_bytes([*high, *low]) {
                INITIAL_WINDOW_SIZE => {
                    self.stream_credit +=
                        i64::from(value) - std::mem::replace(&mut self.initial_window, value.into());
                }
                MAX_FRAME_SIZE => {
                    self.max_frame_bytes =
                        (value.min(TRANSPORT_FRAME_BYTES) as usize).max(DEFAULT_FRAME_BYTES)
                }
                _ => {}
            }
        }
    }

    /// Gives the peer credit for what it has sent, if that is much and `has_room` agrees.
    #[inline]
    pub(super) fn release(&mut self, has_room: impl FnOnce() -> bool) -> io::Result<()> {
        if self.unreleased_bytes >= STREAM_WINDOW_BYTES as usize / 4 && has_room() {
            let increment = std::mem::take(&mut self.unreleased_bytes) as u32;
            for stream in [0, self.stream] {
                self.tls.write(&Head { length: 4, kind: WINDOW_UPDATE, flags: 0, stream }.encode())?;
                self.tls.write(&increment.to_be_bytes())?;
            }
        }
        Ok(())
    }

    /// Begins a frame for as many of `bytes` as may be sent, and returns that number. The caller writes them to `tls`.
    #[inline]
    pub(super) fn begin_data(&mut self, bytes: usize) -> io::Result<usize> {
        let credit = self.stream_credit.min(self.connection_credit).max(0) as usize;
        let length = bytes.min(credit).min(self.max_frame_bytes);
        if length > 0 {
            self.stream_credit -= length as i64;
            self.connection_credit -= length as i64;
            self.tls.write(&Head { length, kind: DATA, flags: 0, stream: self.stream }.encode())?;
        }
        Ok(length)
    }

    /// Sends a ping, unless one is unanswered.
    pub(super) fn ping(&mut self) -> io::Result<()> {
        if !std::mem::replace(&mut self.awaits_pong, true) {
            self.tls.write(&Head { length: 8, kind: PING, flags: 0, stream: 0 }.encode())?;
            self.tls.write(&[0; 8])?;
        }
        Ok(())
    }
}

impl Head {
    #[inline]
    fn of(frame: &[u8]) -> Option<Self> {
        let [high, middle, low, kind, flags, stream @ ..] = *frame.first_chunk::<HEAD_BYTES>()?;
        let length = u32::from_be_bytes([0, high, middle, low]) as usize;
        Some(Self { length, kind, flags, stream: u32::from_be_bytes(stream) & MAX_NUMBER })
    }

    #[inline]
    fn encode(self) -> [u8; HEAD_BYTES] {
        let ([_, high, middle, low], [a, b, c, d]) =
            ((self.length as u32).to_be_bytes(), self.stream.to_be_bytes());
        [high, middle, low, self.kind, self.flags, a, b, c, d]
    }
}

impl Pipe {
    fn pass(&self, bytes: &[u8]) {
        let mut frames = self.0.lock();
        frames.received.extend(bytes);
        frames.reader.take().into_iter().for_each(Waker::wake);
    }
}

impl AsyncRead for Pipe {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut frames = self.0.lock();
        if frames.received.is_empty() {
            frames.reader = Some(context.waker().clone());
            return Poll::Pending;
        }
        let count = frames.received.len().min(buffer.remaining());
        buffer.put_slice(frames.received.drain(..count).as_slice());
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Pipe {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.0.lock().written.extend(bytes);
        self.1.wake_by_ref();
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

#[inline]
fn require(holds: bool, what: &str) -> io::Result<()> {
    if holds { Ok(()) } else { Err(io::Error::other(format!("HTTP/2: the peer has sent {what}"))) }
}

const PREFACE_BYTES: usize = 24;
const HEAD_BYTES: usize = 9;
const DEFAULT_WINDOW: i64 = 65_535;
const DEFAULT_FRAME_BYTES: usize = 16 << 10;
/// Stream numbers and windows have 31 bits.
const MAX_NUMBER: u32 = u32::MAX >> 1;
/// One frame of data, and far more control frames than a peer sends without reading.
const MAX_BACKLOG_BYTES: usize = 2 * TRANSPORT_FRAME_BYTES as usize;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const WINDOW_UPDATE: u8 = 8;
const END_STREAM: u8 = 1;
const ACK: u8 = 1;
const PADDED: u8 = 8;
const INITIAL_WINDOW_SIZE: u16 = 4;
const MAX_FRAME_SIZE: u16 = 5;
