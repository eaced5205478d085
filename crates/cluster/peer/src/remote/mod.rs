//! Connections between two clusters: mutual TLS with pinned keys, independent of either cluster's CA.
//!
//! Both nodes of a cluster use the same key. The caller checks the key of the cluster that it connects to. The listener
//! only makes the caller prove that it has a key; its service must look that key up ([`crate::tls::fingerprint`]).

pub mod token;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::Stream;
use hyper_util::rt::TokioIo;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::version::TLS13;
use rustls::{ClientConfig, DistinguishedName, ServerConfig};
use rustls_pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, UnixTime};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_rustls::{TlsAcceptor, TlsConnector, server};
use tonic::transport::{Channel, Endpoint, Server};

use crate::incoming::Incoming;
use crate::tls::{fingerprint, provider};
use gemel_admission::{Admitted, ConnectionLimiter};
use gemel_cluster::state::node::KeyFingerprint;
use gemel_message::{Message, message};

/// The default port.
pub const REPLICATION_PORT: u16 = 3265;

/// A cluster's key, with a self-signed certificate for it.
pub struct Identity {
    certificate: CertificateDer<'static>,
    key: PrivatePkcs8KeyDer<'static>,
    fingerprint: KeyFingerprint,
}

impl Identity {
    /// A new private key, as PEM.
    ///
    /// # Errors
    /// If the random number generator fails.
    pub fn generate() -> Result<String, Message> {
        Ok(rcgen::KeyPair::generate_for(&rcgen::PKCS_ED25519).map_err(unusable)?.serialize_pem())
    }

    /// Loads the result of [`Self::generate`].
    ///
    /// # Errors
    /// If it is damaged.
    pub fn load(pem: &str) -> Result<Self, Message> {
        let key = rcgen::KeyPair::from_pem(pem).map_err(unusable)?;
        let parameters = rcgen::CertificateParams::new([NAME.to_owned()]).map_err(unusable)?;
        let certificate = parameters.self_signed(&key).map_err(unusable)?.der().clone();
        let fingerprint = fingerprint(&certificate).ok_or_else(|| message!("peer-certificate-unreadable"))?;
        Ok(Self { certificate, key: key.serialize_der().into(), fingerprint })
    }

    pub fn fingerprint(&self) -> &KeyFingerprint {
        &self.fingerprint
    }

    /// A channel to the cluster with this key at HOST:PORT. It connects when it is used, and again after a failure.
    ///
    /// # Errors
    /// If the key is unusable.
    pub fn channel(&self, key: &KeyFingerprint, address: &str) -> Result<Channel, Message> {
        let builder =
            ClientConfig::builder_with_provider(Arc::new(provider())).with_protocol_versions(&[&TLS13]);
        let builder =
            builder.map_err(unusable)?.dangerous().with_custom_certificate_verifier(Verifier::new(Some(key)));
        let config =
            builder.with_client_auth_cert(vec![self.certificate.clone()], self.key.clone_key().into());
        let mut config = config.map_err(unusable)?;
        config.alpn_protocols = vec![b"h2".to_vec()];
        let (connector, address) = (TlsConnector::from(Arc::new(config)), address.to_owned());
        let connect = tower::service_fn(move |_| {
            let (connector, address) = (connector.clone(), address.clone());
            let connecting = async move {
                let stream = TcpStream::connect(address).await?;
                stream.set_nodelay(true)?;
                set_timeout(&stream)?;
                let name = ServerName::try_from(NAME).map_err(io::Error::other)?;
                connector.connect(name, stream).await.map(TokioIo::new)
            };
            async {
                timeout(CONNECT_TIMEOUT, connecting)
                    .await
                    .map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?
            }
        });
        let endpoint = Endpoint::from_static("http://replication.gemel")
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .http2_keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(PING_TIMEOUT)
            .keep_alive_while_idle(true);
        Ok(endpoint.connect_with_connector_lazy(connect))
    }

    /// The connections of a listener whose callers have proved that they have a key.
    ///
    /// # Errors
    /// If the key or the listener is unusable.
    pub fn accept(
        &self,
        listener: std::net::TcpListener,
    ) -> Result<impl Stream<Item = io::Result<server::TlsStream<Admitted<TcpStream>>>> + use<>, Message> {
        let builder =
            ServerConfig::builder_with_provider(Arc::new(provider())).with_protocol_versions(&[&TLS13]);
        let builder = builder.map_err(unusable)?.with_client_cert_verifier(Verifier::new(None));
        let config = builder.with_single_cert(vec![self.certificate.clone()], self.key.clone_key().into());
        let mut config = config.map_err(unusable)?;
        config.alpn_protocols = vec![b"h2".to_vec()];
        let acceptor = TlsAcceptor::from(Arc::new(config));
        // Accepted sockets inherit the timeout.
        let listener =
            set_timeout(&listener).and_then(|()| TcpListener::from_std(listener)).map_err(Message::plain)?;
        Ok(Incoming::new(listener, ConnectionLimiter::default())
            .encrypted(move || acceptor.clone(), CONNECT_TIMEOUT))
    }
}

/// A gRPC server for the connections of [`Identity::accept`].
pub fn server() -> Server {
    Server::builder()
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_concurrent_streams(128)
        .http2_keepalive_interval(Some(PING_INTERVAL))
        .http2_keepalive_timeout(Some(PING_TIMEOUT))
}

/// Ends a connection whose data stays unacknowledged. Unlike a ping, this is not delayed by a queue on a slow link.
fn set_timeout(socket: &impl std::os::fd::AsFd) -> io::Result<()> {
    socket2::SockRef::from(socket).set_tcp_user_timeout(Some(TCP_TIMEOUT))
}

fn unusable(error: impl std::fmt::Display) -> Message {
    message!("remote-identity-unusable", error)
}

/// Checks the handshake's signature, and the key if one is expected. The rest of a certificate means nothing.
#[derive(Debug)]
struct Verifier {
    expected: Option<KeyFingerprint>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    fn new(expected: Option<&KeyFingerprint>) -> Arc<Self> {
        Arc::new(Self {
            expected: expected.cloned(),
            algorithms: provider().signature_verification_algorithms,
        })
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        match self.expected.is_some() && fingerprint(certificate) == self.expected {
            true => Ok(ServerCertVerified::assertion()),
            false => Err(rustls::Error::Other(rustls::OtherError(Arc::new(message!("remote-key-differs"))))),
        }
    }

    gemel_service::verify_signatures!();
}

impl ClientCertVerifier for Verifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        Ok(ClientCertVerified::assertion())
    }

    gemel_service::verify_signatures!();
}

const NAME: &str = "replication.gemel";
/// Fills 1 Gbit/s at a round trip of 30 ms.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;
/// Enough for all transfers of a node, so that one that stalls does not block the others.
const CONNECTION_WINDOW_BYTES: u32 = 10 * STREAM_WINDOW_BYTES;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const TCP_TIMEOUT: Duration = Duration::from_secs(20);
const PING_INTERVAL: Duration = Duration::from_secs(10);
const PING_TIMEOUT: Duration = Duration::from_secs(90);
