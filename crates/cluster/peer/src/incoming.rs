//! Incoming connections to a member's port, limited per source address.
//!
//! Clients without a certificate may connect too, to join or to learn why they are rejected. Connections are therefore
//! counted before they send anything: beyond [`MAX_OF_ONE_ADDRESS`] from one address, they are closed immediately.
//! Other addresses are not affected. The console limits its connections in the same way. Until its TLS handshake is
//! complete, a connection also needs one of the listener's [`Slots`].

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::{Stream, StreamExt};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tonic::transport::server::{Connected, TcpConnectInfo};

use gemel_admission::Slots;
use gemel_base::sync::Mutex;

/// Maximum concurrent connections from one address. Enough for two links from each other member plus some command-line
/// clients or, at the console, for several browsers and scripts.
pub const MAX_OF_ONE_ADDRESS: u32 = 64;

/// Maximum TLS handshakes in progress at one listener.
const MAX_HANDSHAKES: usize = 128;
/// The delay after `accept` fails, for example because file descriptors have run out.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Counts the open connections of each address. A lock because any task can end a connection; it is held only to update
/// a count.
#[derive(Clone, Debug, Default)]
pub struct ConnectionLimiter(Arc<Mutex<BTreeMap<IpAddr, u32>>>);

impl ConnectionLimiter {
    /// Admits one more connection from this address, unless the address is at its limit.
    #[must_use]
    pub fn enter(&self, address: IpAddr) -> Option<ConnectionPermit> {
        let mut counts = self.0.lock();
        let count = counts.entry(address).or_insert(0);
        if *count >= MAX_OF_ONE_ADDRESS {
            return None;
        }
        *count += 1;
        Some(ConnectionPermit { limiter: self.clone(), address })
    }
}

/// The permit of one connection, released on drop.
#[derive(Debug)]
pub struct ConnectionPermit {
    limiter: ConnectionLimiter,
    address: IpAddr,
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let mut counts = self.limiter.0.lock();
        if let Some(count) = counts.get_mut(&self.address) {
            *count -= 1;
            if *count == 0 {
                counts.remove(&self.address);
            }
        }
    }
}

/// The connections of a listener.
pub struct Incoming {
    listener: TcpListener,
    limiter: ConnectionLimiter,
}

impl Incoming {
    /// Accepts connections from `listener`. The limit is shared by all listeners with the same `limiter`.
    pub fn new(listener: TcpListener, limiter: ConnectionLimiter) -> Self {
        Self { listener, limiter }
    }

    /// The connections that complete a TLS handshake within `timeout`.
    pub(crate) fn encrypted(
        self,
        acceptor: impl Fn() -> TlsAcceptor,
        timeout: Duration,
    ) -> impl Stream<Item = io::Result<TlsStream<LimitedConnection>>> {
        let state = (self, acceptor, Slots::new(MAX_HANDSHAKES), JoinSet::new());
        futures::stream::unfold(state, move |mut state| async move {
            let (incoming, acceptor, slots, handshakes) = &mut state;
            let stream = loop {
                let accepted = tokio::select! {
                    biased;
                    Some(ended) = handshakes.join_next() => match ended {
                        Ok(Some(Ok(stream))) => break stream,
                        _ => continue,
                    },
                    accepted = incoming.next() => accepted?,
                };
                let Ok(connection) = accepted else {
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                    continue;
                };
                let slot = slots.take(connection.permit.address, timeout);
                let handshake = acceptor().accept(connection);
                handshakes.spawn(async move { slot.run(handshake).await });
            };
            Some((Ok(stream), state))
        })
    }
}

impl Stream for Incoming {
    type Item = io::Result<LimitedConnection>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            let (stream, from) = match self.listener.poll_accept(context) {
                Poll::Ready(Ok(accepted)) => accepted,
                Poll::Ready(Err(error)) => return Poll::Ready(Some(Err(error))),
                Poll::Pending => return Poll::Pending,
            };
            if let Some(permit) = self.limiter.enter(from.ip().to_canonical()) {
                // Small messages must not be delayed. If the option cannot be set, the socket is unusable anyway.
                return Poll::Ready(Some(
                    stream.set_nodelay(true).map(|()| LimitedConnection { stream, permit }),
                ));
            }
        }
    }
}

/// A connection that counts toward its address's limit until it is dropped.
#[derive(Debug)]
pub struct LimitedConnection {
    stream: TcpStream,
    permit: ConnectionPermit,
}

impl Connected for LimitedConnection {
    type ConnectInfo = TcpConnectInfo;

    fn connect_info(&self) -> TcpConnectInfo {
        self.stream.connect_info()
    }
}

impl AsyncRead for LimitedConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for LimitedConnection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::AsyncReadExt;

    #[test]
    fn one_address_has_a_bounded_number_of_connections() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap();
            let mut incoming = Incoming::new(listener, ConnectionLimiter::default());
            let (mut callers, mut taken) = (Vec::new(), Vec::new());
            for _ in 0..MAX_OF_ONE_ADDRESS {
                callers.push(TcpStream::connect(address).await.unwrap());
                taken.push(incoming.next().await.unwrap().unwrap());
            }
            let mut refused = TcpStream::connect(address).await.unwrap();
            let waiting = tokio::time::timeout(std::time::Duration::from_millis(200), incoming.next()).await;
            assert!(waiting.is_err(), "it is not let in");
            assert!(matches!(refused.read(&mut [0]).await, Ok(0) | Err(_)), "and closed");
            taken.pop();
            callers.push(TcpStream::connect(address).await.unwrap());
            taken.push(incoming.next().await.unwrap().unwrap());
        });
    }
}
