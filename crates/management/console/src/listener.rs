//! The console's listener. It accepts TLS and plain HTTP on one port, so that an `http://` URL can be redirected and a
//! local Prometheus needs no certificates.
//!
//! Guarantees: every connection has a deadline for its handshake, for each request and for reading each response; sending
//! a request slowly does not extend it. Beyond [`MAX_CONNECTIONS`], a new connection displaces one of the address that has
//! the most. The handlers decide what may be served without TLS, based on [`Peer`].

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::extract::connect_info::Connected;
use axum::serve::IncomingStream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;

use gemel_admission::{ConnectionLimiter, ConnectionPermit, Slot, Slots};

/// The maximum number of connections, apart from those with an authenticated request in progress.
const MAX_CONNECTIONS: usize = 256;
/// How long a handshake may take, and how long a request may take to arrive.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a client may neither read its response nor begin another request.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(20);
/// The delay after `accept` fails, for example because file descriptors have run out.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(200);
/// First byte of a TLS record that begins a handshake (RFC 8446 section 5.1).
const HANDSHAKE_RECORD: u8 = 22;

/// The client of a connection.
#[derive(Clone, Copy, Debug)]
pub struct Peer {
    /// The client's address.
    pub address: SocketAddr,
    /// Whether the connection uses TLS.
    pub is_tls: bool,
}

/// Accepts connections.
pub struct ConsoleListener {
    ready: mpsc::Receiver<(Connection, Peer)>,
    address: SocketAddr,
    accepting: tokio::task::JoinHandle<()>,
}

/// A connection, with or without TLS.
pub struct Connection {
    stream: Stream,
    slot: Slot,
    /// Whether nothing has been received since something was last sent.
    is_idle: bool,
    _permit: ConnectionPermit,
}

type Stream = Either<TcpStream, Box<TlsStream<TcpStream>>>;

impl ConsoleListener {
    /// Accepts connections on `listener`, including TLS connections if `tls` is given.
    ///
    /// # Errors
    /// If the socket's local address cannot be read.
    pub fn start(listener: TcpListener, tls: Option<TlsAcceptor>) -> io::Result<Self> {
        let address = listener.local_addr()?;
        let (sender, ready) = mpsc::channel(1);
        let accepting = tokio::spawn(accept_all(listener, tls, sender));
        Ok(Self { ready, address, accepting })
    }
}

impl Drop for ConsoleListener {
    fn drop(&mut self) {
        self.accepting.abort();
    }
}

async fn accept_all(
    listener: TcpListener,
    tls: Option<TlsAcceptor>,
    sender: mpsc::Sender<(Connection, Peer)>,
) {
    let (slots, limiter) = (Slots::new(MAX_CONNECTIONS), ConnectionLimiter::default());
    loop {
        let (stream, address) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::debug!(%error, "the console cannot accept a connection");
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            }
        };
        let Some(permit) = limiter.enter(address.ip().to_canonical()) else { continue };
        let (slot, tls, sender) = (slots.take(address.ip(), REQUEST_TIMEOUT), tls.clone(), sender.clone());
        tokio::spawn(async move {
            // A failed handshake is not worth logging.
            if let Some(Ok(stream)) = slot.run(begin(stream, tls)).await {
                let is_tls = matches!(stream, Either::Right(_));
                slot.set_timeout(REQUEST_TIMEOUT);
                let connection = Connection { stream, slot, is_idle: false, _permit: permit };
                let _ = sender.send((connection, Peer { address, is_tls })).await;
            }
        });
    }
}

async fn begin(stream: TcpStream, tls: Option<TlsAcceptor>) -> io::Result<Stream> {
    stream.set_nodelay(true)?;
    let mut first = [0];
    if stream.peek(&mut first).await? == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    match tls.filter(|_| first[0] == HANDSHAKE_RECORD) {
        Some(tls) => Ok(Either::Right(Box::new(tls.accept(stream).await?))),
        None => Ok(Either::Left(stream)),
    }
}

impl axum::serve::Listener for ConsoleListener {
    type Io = Connection;
    type Addr = Peer;

    async fn accept(&mut self) -> (Connection, Peer) {
        match self.ready.recv().await {
            Some(ready) => ready,
            // The accept task has ended because the runtime is shutting down.
            None => std::future::pending().await,
        }
    }

    fn local_addr(&self) -> io::Result<Peer> {
        Ok(Peer { address: self.address, is_tls: false })
    }
}

impl Connected<IncomingStream<'_, ConsoleListener>> for Peer {
    fn connect_info(stream: IncomingStream<'_, ConsoleListener>) -> Self {
        *stream.remote_addr()
    }
}

impl Connection {
    pub(crate) fn slot(&self) -> Slot {
        self.slot.clone()
    }

    /// Passes on the result of a read or write. Instead of waiting, fails once the slot is lost.
    fn watched<T>(&self, context: &mut Context<'_>, polled: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if polled.is_ready() {
            return polled;
        }
        self.slot.poll_lost(context).map(|()| Err(io::ErrorKind::TimedOut.into()))
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_read(context, buffer);
        if polled.is_ready() && std::mem::take(&mut self.is_idle) {
            self.slot.set_timeout(REQUEST_TIMEOUT);
        }
        self.watched(context, polled)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.stream).poll_write(context, bytes);
        if polled.is_ready() {
            self.is_idle = true;
            self.slot.set_timeout(IDLE_TIMEOUT);
        }
        self.watched(context, polled)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_flush(context);
        self.watched(context, polled)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_shutdown(context);
        self.watched(context, polled)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::serve::Listener;
    use gemel_admission::MAX_OF_ONE_ADDRESS;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    #[test]
    fn one_address_cannot_take_all_connections() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let mut listener = ConsoleListener::start(listener, None).unwrap();
            let mut kept = Vec::new();
            for _ in 0..MAX_OF_ONE_ADDRESS {
                let mut caller = TcpStream::connect(listener.address).await.unwrap();
                caller.write_all(b"G").await.unwrap();
                kept.push((listener.accept().await.0, caller));
            }
            let mut refused = TcpStream::connect(listener.address).await.unwrap();
            assert!(matches!(refused.read(&mut [0]).await, Ok(0) | Err(_)), "one more is closed");

            // Only the first byte of a request moves the deadline.
            let (connection, caller) = &mut kept[0];
            assert_eq!(connection.read(&mut [0; 8]).await.unwrap(), 1);
            connection.write_all(b"response").await.unwrap();
            connection.slot.set_timeout(Duration::ZERO);
            connection.slot.run(std::future::pending::<()>()).await;
            for is_first in [true, false] {
                caller.write_all(b"G").await.unwrap();
                let Either::Left(stream) = &connection.stream else { panic!("TLS") };
                stream.peek(&mut [0]).await.unwrap();
                assert_eq!(connection.read(&mut [0; 8]).await.unwrap(), 1);
                let next = futures::poll!(std::pin::pin!(connection.read_u8()));
                assert_eq!(next.is_pending(), is_first, "{next:?}");
                connection.slot.set_timeout(Duration::ZERO);
                connection.slot.run(std::future::pending::<()>()).await;
            }
        });
    }
}
