//! Outgoing connections to other members: connects, encrypts, and verifies that the expected machine responds.

use std::io;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint};

use super::link::{HANDSHAKE_TIMEOUT, root_cause};
use super::tls::Keys;
use gemel_cluster::name::NodeName;
use gemel_cluster::quorum::SeatKind;
use gemel_message::{Message, message};

/// Connects to `member` at HOST:PORT. `set` configures the endpoint.
///
/// # Errors
/// A message that says why the connection failed.
pub async fn dial(
    keys: &Keys,
    (member, kind): (&NodeName, SeatKind),
    address: &str,
    set: impl FnOnce(Endpoint) -> Endpoint,
) -> Result<Channel, Message> {
    // Only the authority of this URI is used, in requests. The connector below does the encryption.
    let endpoint = Endpoint::from_shared(format!("http://{address}"))
        .map_err(|error| Message::plain(root_cause(&error)))?;
    let (keys, member, address) = (keys.clone(), member.clone(), address.to_owned());
    let connector = tower::service_fn(move |_| {
        let (keys, member, address) = (keys.clone(), member.clone(), address.clone());
        async move {
            let stream = TcpStream::connect(address).await?;
            stream.set_nodelay(true)?;
            Ok::<_, io::Error>(TokioIo::new(keys.encrypt(&member, kind, stream).await?))
        }
    });
    let connected = timeout(CONNECT_TIMEOUT, set(endpoint).connect_with_connector(connector)).await;
    connected
        .map_err(|_| message!("peer-connect-timeout"))?
        .map_err(|error| Message::plain(root_cause(&error)))
}

const CONNECT_TIMEOUT: Duration = HANDSHAKE_TIMEOUT;
