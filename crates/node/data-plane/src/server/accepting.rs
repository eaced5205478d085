//! Accepts the connections of both protocols, sets their sockets up, and counts them as logging in.

use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;

use socket2::SockRef;
use tokio::net::TcpStream;

use super::listeners::Listener;
use super::mailbox::{Mailbox, Message};
use super::{Server, unmapped};
use gemel_iscsi::connection::CloseReason;
use gemel_iscsi::sessions::ConnectionId;

/// A new connection.
pub struct Accepted {
    pub id: ConnectionId,
    pub stream: TcpStream,
    pub peer: SocketAddr,
    pub local: SocketAddr,
    pub mailbox: Mailbox,
    /// Whether it is probably an I/O queue that an NVMe controller has granted.
    pub is_expected: bool,
}

impl Server {
    pub(super) fn spawn_listener(
        self: &Rc<Self>,
        listener: Listener,
        expects: fn(&Self, IpAddr) -> bool,
        begin: impl Fn(&Rc<Self>, Accepted) + 'static,
    ) {
        let server = self.clone();
        self.listeners.borrow_mut().push(gemel_threads::spawn_local(async move {
            let listener = listener.opened(&server.errors).await;
            loop {
                match listener.accept().await {
                    Ok((stream, peer)) => match server
                        .register(stream, peer, expects(&server, peer.ip()))
                        .await
                    {
                        Ok(accepted) => accepted.into_iter().for_each(|accepted| begin(&server, accepted)),
                        Err(error) => tracing::warn!(%peer, %error, "cannot set up a connection"),
                    },
                    Err(error) => {
                        tracing::warn!(%error, "cannot accept connections");
                        tokio::time::sleep(ACCEPT_PAUSE).await;
                    }
                }
            }
        }));
    }

    /// Sets a socket up, and counts it as logging in. `None` if its address is being released.
    async fn register(
        &self,
        stream: TcpStream,
        peer: SocketAddr,
        is_expected: bool,
    ) -> std::io::Result<Option<Accepted>> {
        if !is_expected {
            self.logins.wait_for_room().await;
        }
        let local = unmapped(stream.local_addr()?);
        if self.leaving.borrow().contains(&local.ip()) {
            return Ok(None);
        }
        stream.set_nodelay(true)?;
        SockRef::from(&stream).set_tcp_user_timeout(Some(SEND_TIMEOUT))?;
        if let Some(algorithm) = &self.config.congestion_control {
            // The system's default will do. The status reports an algorithm that is unavailable.
            let _ = SockRef::from(&stream).set_tcp_congestion(algorithm.as_bytes());
        }
        let (id, mailbox) = (ConnectionId(self.next_connection.get()), Mailbox::default());
        self.next_connection.set(id.0 + 1);
        self.connections.borrow_mut().insert(id, (mailbox.clone(), local.ip()));
        if let Some(displaced) = self.logins.insert(id, peer.ip(), is_expected) {
            self.send(displaced, Message::Drop(CloseReason::Dropped));
        }
        Ok(Some(Accepted { id, stream, peer, local, mailbox, is_expected }))
    }
}

/// How long an initiator may leave sent data unacknowledged before its connection is dropped. Its read data occupies
/// shared memory meanwhile.
const SEND_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a listener pauses when the system is out of file descriptors or memory.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
