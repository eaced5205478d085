//! A socket with TLS 1.3, as the transport of `h2`. All records are the work of rustls.
//!
//! `tokio-rustls` does the handshake. Its stream is not used afterwards, because that reads 4 KiB per system call, writes
//! after every few pieces of a frame, and cannot move to another thread's event loop once `h2` owns it.
//!
//! Guarantees: written data is queued until it is flushed, and a write waits only if the queue is at its limit.

use std::io::{self, BufRead, IoSlice, Write};
use std::ops::Range;
use std::os::fd::AsFd;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use gemel_base::sync::Mutex;
use gemel_peer::settings::PeerAddress;
use gemel_peer::tls::{CallerError, Keys};
use rustls::ProtocolVersion;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::TcpStream;

use super::TRANSPORT_FRAME_BYTES;
use super::turn::Turn;

/// An established connection. Clones refer to the same one. A lock because `h2` owns a clone and gives no access to it.
#[derive(Clone)]
pub(super) struct Tls(Arc<Mutex<State>>);

struct State {
    socket: TcpStream,
    session: rustls::Connection,
    /// The last read from the socket, and the part of it that rustls has not taken yet.
    input: Vec<u8>,
    unread: Range<usize>,
    received_bytes: u64,
    turn: Turn,
}

impl Tls {
    /// Connects to `address`, and verifies that `peer` is there.
    pub(super) async fn connect(keys: &Keys, peer: &PeerAddress, address: &str) -> io::Result<Self> {
        let socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        let (socket, session) = keys.encrypt(&peer.name, peer.kind(), socket).await?.into_inner();
        Self::new(socket, session.into())
    }

    /// Also returns whether the caller is `peer`. It has a certificate of the cluster in any case.
    pub(super) async fn accept(
        keys: &Keys,
        peer: &PeerAddress,
        mut socket: TcpStream,
    ) -> io::Result<(Self, Result<(), CallerError>)> {
        socket.set_nodelay(true)?;
        match keys.accept(&mut socket).await.map(|stream| stream.into_inner().1) {
            Ok(session) => {
                let caller = keys.check_caller(session.peer_certificates(), &peer.name, peer.kind());
                Ok((Self::new(socket, session.into())?, caller.map(drop)))
            }
            Err(error) => {
                let _ = tokio::time::timeout(LINGER, linger(socket)).await;
                Err(error)
            }
        }
    }

    fn new(socket: TcpStream, session: rustls::Connection) -> io::Result<Self> {
        if session.protocol_version() != Some(ProtocolVersion::TLSv1_3) {
            return Err(io::Error::other("TLS 1.3 is required"));
        }
        let (input, turn) = (vec![0; HANDSHAKE_READ_BYTES], Turn::default());
        let state = State { socket, session, input, unread: 0..0, received_bytes: 0, turn };
        Ok(Self(Arc::new(Mutex::new(state))))
    }

    /// Moves the socket to the calling thread's event loop, and gives it the buffers of an admitted peer.
    pub(super) fn adopt(&self) -> io::Result<()> {
        let mut state = self.0.lock();
        state.socket = TcpStream::from_std(state.socket.as_fd().try_clone_to_owned()?.into())?;
        state.input.resize(READ_BYTES, 0);
        state.session.set_buffer_limit(Some(MAX_QUEUED_BYTES));
        Ok(())
    }

    pub(super) fn with_socket<T>(&self, use_socket: impl FnOnce(&TcpStream) -> T) -> T {
        use_socket(&self.0.lock().socket)
    }

    /// The bytes read from the socket since the handshake.
    pub(super) fn received_bytes(&self) -> u64 {
        self.0.lock().received_bytes
    }

    /// Whether the socket has taken all that was written.
    pub(super) fn is_flushed(&self) -> bool {
        !self.0.lock().session.wants_write()
    }
}

impl AsyncRead for Tls {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut state = self.0.lock();
        loop {
            match state.session.reader().into_first_chunk() {
                Ok([]) => return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into())),
                Ok(plain) => {
                    let count = plain.len().min(buffer.remaining());
                    buffer.put_slice(&plain[..count]);
                    state.session.reader().consume(count);
                    return Poll::Ready(Ok(()));
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    ready!(state.poll_receive(context))?
                }
                Err(error) => return Poll::Ready(Err(error)),
            }
        }
    }
}

impl AsyncWrite for Tls {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut state = self.0.lock();
        match state.session.writer().write_vectored(pieces)? {
            0 => {
                ready!(state.poll_flush(context))?;
                Poll::Ready(state.session.writer().write_vectored(pieces))
            }
            count => Poll::Ready(Ok(count)),
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.0.lock().poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.0.lock();
        state.session.send_close_notify();
        ready!(state.poll_flush(context))?;
        Pin::new(&mut state.socket).poll_shutdown(context)
    }
}

impl State {
    /// Gives rustls more input. The end of the input is an error, because HTTP/2 marks its own end.
    fn poll_receive(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.unread.is_empty() {
            ready!(self.turn.poll_ready(context));
            let mut room = ReadBuf::new(&mut self.input);
            ready!(Pin::new(&mut self.socket).poll_read(context, &mut room))?;
            let count @ 1.. = room.filled().len() else {
                return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
            };
            self.unread = 0..count;
            self.received_bytes += count as u64;
            self.turn.add(count);
        }
        self.unread.start += self.session.read_tls(&mut &self.input[self.unread.clone()])?;
        Poll::Ready(self.session.process_new_packets().map(drop).map_err(io::Error::other))
    }

    fn poll_flush(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.session.wants_write() {
            ready!(self.socket.poll_write_ready(context))?;
            match self.session.write_tls(&mut NonBlocking(&self.socket)) {
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Poll::Ready(Err(error)),
                _ => {}
            }
        }
        Poll::Ready(Ok(()))
    }
}

/// Writes what a socket takes at once.
struct NonBlocking<'a>(&'a TcpStream);

impl Write for NonBlocking<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(bytes)
    }

    fn write_vectored(&mut self, records: &[IoSlice<'_>]) -> io::Result<usize> {
        self.0.try_write_vectored(records)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Closing with unread input would reset the connection before the caller has read the alert that tells it why.
async fn linger(mut socket: TcpStream) -> io::Result<u64> {
    socket.shutdown().await?;
    tokio::io::copy(&mut socket.take(MAX_LINGER_BYTES), &mut tokio::io::sink()).await
}

const HANDSHAKE_READ_BYTES: usize = 4 << 10;
const READ_BYTES: usize = 128 << 10;
/// One frame of data, and far more control frames than a peer asks for without reading.
const MAX_QUEUED_BYTES: usize = 2 * TRANSPORT_FRAME_BYTES as usize;
const LINGER: Duration = Duration::from_millis(100);
const MAX_LINGER_BYTES: u64 = 64 << 10;
