//! The byte streams below HTTP/2: a TCP socket, and TLS on top of it.
//!
//! Both save system calls. Left alone, TLS reads 4 KiB at a time and writes after every few blocks.

use std::io::{self, IoSlice, Write};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::thread::ThreadId;

use tokio::io::{AsyncRead, AsyncWrite, BufReader, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsStream;

use super::TRANSPORT_FRAME_BYTES;
use super::liveness::Meter;

/// A TCP connection that counts the bytes it receives, and moves to the event loop of the thread that uses it.
pub(super) struct Socket {
    /// `None` if moving it has failed.
    stream: Option<TcpStream>,
    thread: ThreadId,
    meter: Meter,
}

/// A TLS connection that sends only on flush, and lets other tasks run after each [`TURN_BYTES`]. Received data is thus
/// consumed while it is in the CPU cache, and bulk data does not delay the other connections of the thread.
pub(super) struct Transport {
    stream: TlsStream<BufReader<Socket>>,
    read_bytes: usize,
    written_bytes: usize,
}

impl Socket {
    pub(super) fn unbuffered(stream: TcpStream, meter: Meter) -> io::Result<BufReader<Self>> {
        stream.set_nodelay(true)?;
        meter.attach(&stream)?;
        let socket = Self { stream: Some(stream), thread: std::thread::current().id(), meter };
        // Every read bypasses a buffer of one byte.
        Ok(BufReader::with_capacity(1, socket))
    }

    /// Gives an unbuffered socket its read buffer.
    pub(super) fn add_buffer(reader: &mut BufReader<Self>) {
        let Self { stream, thread, meter } = reader.get_mut();
        let socket = Self { stream: stream.take(), thread: *thread, meter: meter.clone() };
        *reader = BufReader::with_capacity(READ_BUFFER_BYTES, socket);
    }

    fn stream(&mut self) -> io::Result<Pin<&mut TcpStream>> {
        let thread = std::thread::current().id();
        if std::mem::replace(&mut self.thread, thread) != thread
            && let Some(stream) = self.stream.take()
        {
            self.stream = Some(TcpStream::from_std(stream.into_std()?)?);
        }
        self.stream.as_mut().map(Pin::new).ok_or_else(|| io::ErrorKind::NotConnected.into())
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let polled = self.stream()?.poll_read(context, buffer);
        self.meter.add(buffer.filled().len() - before);
        polled
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.stream()?.poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.stream()?.poll_write_vectored(context, pieces)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream()?.poll_shutdown(context)
    }
}

impl Transport {
    pub(super) fn new(mut stream: TlsStream<BufReader<Socket>>) -> Self {
        match &mut stream {
            TlsStream::Client(stream) => stream.get_mut().1.set_buffer_limit(Some(SEND_BUFFER_BYTES)),
            TlsStream::Server(stream) => stream.get_mut().1.set_buffer_limit(Some(SEND_BUFFER_BYTES)),
        }
        Self { stream, read_bytes: 0, written_bytes: 0 }
    }

    /// Encrypts as much as fits the send buffer, and returns the number of bytes taken.
    fn encrypt(&mut self, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
        match &mut self.stream {
            TlsStream::Client(stream) => stream.get_mut().1.writer().write_vectored(pieces),
            TlsStream::Server(stream) => stream.get_mut().1.writer().write_vectored(pieces),
        }
    }
}

impl AsyncRead for Transport {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(poll_turn(&mut self.read_bytes, context));
        let before = buffer.filled().len();
        let polled = Pin::new(&mut self.stream).poll_read(context, buffer);
        self.read_bytes =
            if polled.is_ready() { self.read_bytes + buffer.filled().len() - before } else { 0 };
        polled
    }
}

impl AsyncWrite for Transport {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(poll_turn(&mut self.written_bytes, context));
        let mut bytes = self.encrypt(pieces)?;
        if bytes == 0 {
            ready!(self.as_mut().poll_flush(context))?;
            bytes = self.encrypt(pieces)?;
        }
        self.written_bytes += bytes;
        Poll::Ready(Ok(bytes))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

/// Once `bytes` fill a turn, yields until the event loop has polled its sockets.
fn poll_turn(bytes: &mut usize, context: &mut Context<'_>) -> Poll<()> {
    if *bytes < TURN_BYTES {
        return Poll::Ready(());
    }
    *bytes = 0;
    pin!(tokio::task::yield_now()).poll(context)
}

const TURN_BYTES: usize = TRANSPORT_FRAME_BYTES as usize;
const READ_BUFFER_BYTES: usize = 128 << 10;
/// Room for one encrypted HTTP/2 frame.
const SEND_BUFFER_BYTES: usize = TRANSPORT_FRAME_BYTES as usize + (16 << 10);
