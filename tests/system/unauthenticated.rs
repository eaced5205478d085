//! Clients that never authenticate, at every port: they are slow, many or greedy. Each port must get rid of them, and
//! serve others meanwhile. They connect from loopback addresses of their own.

use std::io::{ErrorKind, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::sync::Arc;

use gemel_iscsi::initiator::{Login, LoginProgress, LoginSettings};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, UnixTime};
use rustls::{ClientConfig, ClientConnection, DigitallySignedStruct, SignatureScheme, StreamOwned};
use socket2::{Domain, Socket, Type};

use crate::support::ports::free_port;
use crate::support::service::{LIMIT, Service, wait_until};
use crate::support::site::{Site, succeed};

#[test]
fn slow_clients_neither_lock_out_others_nor_stay() {
    let (node, replication) = third_site();
    let console = local(node.console);
    let beginnings = [
        "GET / HTTP/1.1\r\nX-Slow: ",
        "POST /login HTTP/1.1\r\nHost: a\r\nContent-Length: 60000\r\n\r\n",
        "GET /health HTTP/1.1\r\nHost: a\r\n\r\nGET /",
        "\x16\x03\x01\x3f\x00",
    ];
    let mut early = connect(9, console);
    early.write_all(b"GET /health HTTP/1.1\r\nHost: localhost\r\n").unwrap();
    let mut slow = flood(console, 5, 64);
    for (stream, beginning) in slow.iter_mut().zip(beginnings.iter().cycle()) {
        // The first ones have been displaced.
        let _ = stream.write_all(beginning.as_bytes());
    }
    assert_eq!(node.page("/health").0, "HTTP/1.1 200 OK");
    early.write_all(b"\r\n").unwrap();
    assert_eq!(status_of(&mut early), "200");

    let mut long = connect(9, console);
    let _ = write!(long, "GET /health HTTP/1.1\r\nX-Long: {}\r\n\r\n", "a".repeat(100_000));
    assert_eq!(status_of(&mut long), "431");

    let mut guest = Guest::connect(replication, true);
    assert!(guest.is_answered());
    wait_until("all are disconnected", || {
        slow.retain_mut(|stream| stream.write_all(b"a").is_ok() && is_open(stream));
        !guest.is_answered() && slow.is_empty() && !is_open(&mut early)
    });
}

#[test]
fn an_address_gets_only_its_share_of_logins_and_discovery_sessions() {
    let node = Service::serving();
    let portal = local(node.iscsi);
    let mut early = connect(9, portal);
    let mut idle = flood(portal, 1, 100);
    wait_until("the flood displaces itself", || !is_open(&mut idle[30]));
    assert!(discovers(&mut early));
    drop(idle);

    let mut sessions = Vec::new();
    for source in 1..=5 {
        let streams = std::iter::repeat_with(|| connect(source, portal)).take(64);
        let count = sessions.len();
        sessions.extend(streams.map_while(|mut stream| discovers(&mut stream).then_some(stream)));
        assert!(sessions.len() > count, "address {source} is locked out");
    }
    assert!(discovers(&mut connect(10, portal)) && is_open(&mut early));
}

#[test]
fn the_ports_between_machines_limit_handshakes_and_guests() {
    let (site, (_third, replication)) = (Site::complete(), third_site());
    let at = |machine, port| SocketAddr::new(site.address(machine).parse().unwrap(), port);
    for port in [at("a", 3261), at("w", 3261), at("a", 3263), replication] {
        let mut idle = flood(port, 3, 70);
        // A handshake is answered, at least with an alert, although the flood came first.
        let mut late = connect(9, port);
        let mut client = ClientConnection::new(client_config(false), "a".try_into().unwrap()).unwrap();
        client.write_tls(&mut late).unwrap();
        assert_eq!(late.read(&mut [0]).unwrap(), 1, "{port}");
        idle.retain_mut(is_open);
        assert!(idle.len() <= 128, "{port} keeps {} handshakes", idle.len());
    }
    for (port, has_key) in [(at("a", 3261), false), (replication, true)] {
        let mut guest = Guest::connect(port, has_key);
        assert!(guest.is_answered());
        (0..3).for_each(|_| guest.send(UNKNOWN_FRAME, 0, 0, &[0; 16_000]));
        assert!(!guest.is_answered(), "{port} reads on");

        let mut guest = Guest::connect(port, has_key);
        for call in 0..=16 {
            assert!(guest.is_answered());
            // POST, https and the path /, from the static table of RFC 7541.
            guest.send(HEADERS, END_STREAM_AND_HEADERS, 2 * call + 1, &[0x83, 0x87, 0x84]);
        }
        assert!(!guest.is_answered(), "{port} accepts any number of calls");

        let mut guests: Vec<_> = (0..70).map(|n| Guest::from(1 + n % 2, port, has_key)).collect();
        assert!(guests[69].is_answered());
        wait_until("guests are displaced", || {
            guests.iter_mut().map(Guest::is_answered).filter(|is| *is).count() <= 64
        });
        assert!(guests[69].is_answered(), "not before the deadline");
    }
    // An administrator is no guest.
    let image = site.folder.path().join("image.raw");
    std::fs::write(&image, vec![7; 1 << 20]).unwrap();
    succeed(site.administer("a", &["volume", "import", image.to_str().unwrap(), "data"]));
}

/// A single node, and its open replication port.
fn third_site() -> (Service, SocketAddr) {
    let (mut node, replication) = (Service::new(4), local(free_port()));
    node.extra = format!("[replication]\nlisten = [\"{replication}\"]\n");
    node.configure();
    node.format();
    node.start();
    node.succeed(&["remote", "token", "--address", "localhost"]);
    (node, replication)
}

fn local(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

/// A connection from the address 127.0.1.`source`.
fn connect(source: u8, to: SocketAddr) -> TcpStream {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket.bind(&SocketAddr::from(([127, 0, 1, source], 0)).into()).unwrap();
    socket.connect(&to.into()).unwrap();
    socket.set_read_timeout(Some(LIMIT)).unwrap();
    socket.set_tcp_nodelay(true).unwrap();
    socket.into()
}

fn flood(to: SocketAddr, addresses: u8, each: usize) -> Vec<TcpStream> {
    (1..=addresses).flat_map(|source| (0..each).map(move |_| connect(source, to))).collect()
}

/// Discards what has arrived.
fn is_open(stream: &mut TcpStream) -> bool {
    stream.set_nonblocking(true).unwrap();
    let ended = std::io::copy(stream, &mut std::io::sink());
    stream.set_nonblocking(false).unwrap();
    ended.is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
}

fn status_of(stream: &mut TcpStream) -> String {
    let mut start = [0; 12];
    stream.read_exact(&mut start).unwrap();
    String::from_utf8_lossy(&start[9..]).into_owned()
}

/// Whether a discovery session begins.
fn discovers(stream: &mut TcpStream) -> bool {
    let mut login = Login::new(LoginSettings::discovery("iqn.2026-11.io.gemel:host"));
    loop {
        stream.write_all(&login.take_transmit()).unwrap();
        let count = stream.read(login.receive_space()).unwrap();
        match login.handle_received(count) {
            Ok(LoginProgress::Negotiating(next)) if count > 0 => login = next,
            progress => return matches!(progress, Ok(LoginProgress::Connected(_))),
        }
    }
}

/// An HTTP/2 client without a key, or with one that nobody knows.
struct Guest(StreamOwned<ClientConnection, TcpStream>);

impl Guest {
    fn connect(to: SocketAddr, has_key: bool) -> Self {
        Self::from(9, to, has_key)
    }

    fn from(source: u8, to: SocketAddr, has_key: bool) -> Self {
        let client = ClientConnection::new(client_config(has_key), "a".try_into().unwrap()).unwrap();
        let mut guest = Self(StreamOwned::new(client, connect(source, to)));
        guest.0.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").unwrap();
        guest.send(SETTINGS, 0, 0, &[]);
        guest
    }

    /// Sends a frame, if the connection is open.
    fn send(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        let length = (payload.len() as u32).to_be_bytes();
        let _ = self.0.write_all(&[&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat());
    }

    /// Whether a ping comes back. Answers the server's pings too.
    fn is_answered(&mut self) -> bool {
        self.send(PING, 0, 0, &[0; 8]);
        let mut header = [0; 9];
        while self.0.read_exact(&mut header).is_ok() {
            let mut payload = vec![0; usize::from(u16::from_be_bytes([header[1], header[2]]))];
            match (self.0.read_exact(&mut payload), header[3], header[4]) {
                (Ok(()), PING, ACK) => return true,
                (Ok(()), PING, _) => self.send(PING, ACK, 0, &payload),
                _ => {}
            }
        }
        false
    }
}

fn client_config(has_key: bool) -> Arc<ClientConfig> {
    let provider = Arc::new(gemel_service::crypto_provider());
    let builder =
        ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
    let builder = builder.dangerous().with_custom_certificate_verifier(Arc::new(AnyServer));
    let mut config = if has_key {
        let made = rcgen::generate_simple_self_signed(["guest".to_owned()]).unwrap();
        let key = PrivatePkcs8KeyDer::from(made.signing_key.serialize_der());
        builder.with_client_auth_cert(vec![made.cert.der().clone()], key.into()).unwrap()
    } else {
        builder.with_no_client_auth()
    };
    config.alpn_protocols = vec![b"h2".to_vec()];
    Arc::new(config)
}

/// A guest has no CA certificate.
#[derive(Debug)]
struct AnyServer;

impl ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ECDSA_NISTP256_SHA256, SignatureScheme::ED25519]
    }
}

// Frame types and flags of RFC 9113 section 6.
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const UNKNOWN_FRAME: u8 = 0xee;
const ACK: u8 = 1;
const END_STREAM_AND_HEADERS: u8 = 5;
