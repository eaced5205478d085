//! Outgoing connections to other members: connects, encrypts, and verifies that the expected machine responds.

use std::error::Error;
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
use gemel_cluster::state::node::KeyRefused;
use gemel_message::{Message, ToMessage, message};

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
    connected.map_err(|_| message!("peer-connect-timeout"))?.map_err(|error| reason(&error))
}

fn reason(error: &(dyn Error + 'static)) -> Message {
    let causes = std::iter::successors(Some(error), |&error| error.source());
    let wrapped = causes.filter_map(|cause| cause.downcast_ref::<io::Error>()?.get_ref()).last();
    let error = match wrapped.map(|wrapped| (wrapped.downcast_ref::<KeyRefused>(), wrapped.downcast_ref())) {
        Some((Some(refused), _)) => refused.to_message(),
        Some((_, Some(invalid @ rustls::Error::InvalidCertificate(_)))) => Message::plain(invalid),
        _ => return Message::plain(root_cause(error)),
    };
    message!("link-certificate-refused", error)
}

const CONNECT_TIMEOUT: Duration = HANDSHAKE_TIMEOUT;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_revoked_certificate_keeps_its_message() {
        let revoked = reason(&io::Error::other(KeyRefused::Void));
        assert!(revoked.has_id("link-certificate-refused") && revoked.has_id("member-certificate-revoked"));
        assert_eq!(reason(&io::Error::other("down")), Message::plain("down"));
    }
}
