//! Incoming connections to a member's port, limited per source address.
//!
//! Clients without a certificate may connect too, to join or to learn why they are rejected. Connections are therefore
//! counted before they send anything: beyond the [`ConnectionLimiter`]'s limit from one address, they are closed
//! immediately. Other addresses are not affected. The console limits its connections in the same way. Until its TLS
//! handshake is complete, a connection also needs one of the listener's [`Slots`].

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use futures::Stream;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::probe;
use gemel_admission::{Admitted, ConnectionLimiter, ConnectionPermit, Slots};

/// Maximum TLS handshakes in progress at one listener.
const MAX_HANDSHAKES: usize = 128;
/// The delay after `accept` fails, for example because file descriptors have run out.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The connections of a listener.
pub struct Incoming {
    listener: TcpListener,
    limiter: ConnectionLimiter,
    answers_probes: bool,
}

impl Incoming {
    /// Accepts connections from `listener`. The limit is shared by all listeners with the same `limiter`.
    pub fn new(listener: TcpListener, limiter: ConnectionLimiter) -> Self {
        Self { listener, limiter, answers_probes: false }
    }

    /// The same for a port that members [`probe`].
    pub(crate) fn with_probes(self) -> Self {
        Self { answers_probes: true, ..self }
    }

    /// The connections that complete a TLS handshake within `timeout`.
    pub(crate) fn encrypted(
        self,
        acceptor: impl Fn() -> TlsAcceptor,
        timeout: Duration,
    ) -> impl Stream<Item = io::Result<TlsStream<Admitted<TcpStream>>>> {
        let state = (self, acceptor, Slots::new(MAX_HANDSHAKES), JoinSet::new());
        futures::stream::unfold(state, move |mut state| async move {
            let (incoming, acceptor, slots, handshakes) = &mut state;
            let stream = loop {
                let accepted = tokio::select! {
                    biased;
                    Some(ended) = handshakes.join_next() => match ended {
                        Ok(Some(Some(stream))) => break stream,
                        _ => continue,
                    },
                    accepted = incoming.accept() => accepted,
                };
                let Ok((mut stream, permit, address)) = accepted else {
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                    continue;
                };
                let slot = slots.take(address, timeout);
                let (acceptor, answers_probes) = (acceptor(), incoming.answers_probes);
                let handshake = async move {
                    if answers_probes && probe::answer(&mut stream).await {
                        return None;
                    }
                    acceptor.accept(Admitted::counted(stream, permit)).await.ok()
                };
                handshakes.spawn(async move { slot.run(handshake).await });
            };
            Some((Ok(stream), state))
        })
    }

    /// The next connection whose address is below its limit. Cancelling this loses no connection.
    async fn accept(&self) -> io::Result<(TcpStream, ConnectionPermit, IpAddr)> {
        loop {
            let (stream, from) = self.listener.accept().await?;
            let address = from.ip().to_canonical();
            if let Some(permit) = self.limiter.enter(address) {
                // Small messages must not be delayed. If the option cannot be set, the socket is unusable anyway.
                stream.set_nodelay(true)?;
                return Ok((stream, permit, address));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use gemel_admission::MAX_OF_ONE_ADDRESS;
    use tokio::io::AsyncReadExt;

    #[test]
    fn one_address_has_a_bounded_number_of_connections() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap();
            let incoming = Incoming::new(listener, ConnectionLimiter::default());
            let (mut callers, mut taken) = (Vec::new(), Vec::new());
            for _ in 0..MAX_OF_ONE_ADDRESS {
                callers.push(TcpStream::connect(address).await.unwrap());
                taken.push(incoming.accept().await.unwrap());
            }
            let mut refused = TcpStream::connect(address).await.unwrap();
            let waiting =
                tokio::time::timeout(std::time::Duration::from_millis(200), incoming.accept()).await;
            assert!(waiting.is_err(), "it is not let in");
            assert!(matches!(refused.read(&mut [0]).await, Ok(0) | Err(_)), "and closed");
            taken.pop();
            callers.push(TcpStream::connect(address).await.unwrap());
            taken.push(incoming.accept().await.unwrap());
        });
    }
}
