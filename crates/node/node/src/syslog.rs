//! Forwards events to syslog (RFC 5424), for central log collection.
//!
//! Each event is one message: its kind is the MSGID, and its evidence is structured data. User actions (`audit`,
//! sign-ins) use the facility `authpriv`, and everything else `daemon`. An unreachable receiver is reported as a
//! fault, and holds up no other. When it returns, it gets what it has missed from the event log.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use serde::Deserialize;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpStream, UdpSocket, UnixDatagram};
use tokio::task::JoinSet;

use super::event_log::{Event, EventLog, Severity};
use super::last_errors::{Attempt, LastErrors};
use gemel_message::{Message, message};

/// A syslog destination: `udp:ADDRESS:PORT`, `tcp:ADDRESS:PORT`, or the path of a socket such as `/dev/log`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub enum Receiver {
    /// UDP (RFC 5426).
    Udp(SocketAddr),
    /// TCP with octet counting (RFC 6587 section 3.4.1).
    Tcp(SocketAddr),
    /// A local Unix socket.
    Local(PathBuf),
}

impl TryFrom<String> for Receiver {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let bad = || {
            format!(
                "{text:?} is not a syslog destination: use udp:ADDRESS:PORT, tcp:ADDRESS:PORT or a path such as /dev/log"
            )
        };
        match text.split_once(':') {
            Some(("udp", address)) => address.parse().map(Self::Udp).map_err(|_| bad()),
            Some(("tcp", address)) => address.parse().map(Self::Tcp).map_err(|_| bad()),
            _ if text.starts_with('/') => Ok(Self::Local(PathBuf::from(text))),
            _ => Err(bad()),
        }
    }
}

/// Forwards all events of this process.
pub async fn run(log: EventLog, node: String, receivers: Vec<Receiver>) {
    let mut tasks = JoinSet::new();
    for receiver in receivers {
        tasks.spawn(forward(log.clone(), node.clone(), Sender::new(receiver)));
    }
    while tasks.join_next().await.is_some() {}
}

async fn forward(log: EventLog, node: String, mut sender: Sender) {
    let (mut newest, mut sent) = (log.newest(), log.newest_before_start());
    loop {
        newest.borrow_and_update();
        for event in log.after(sent, usize::MAX) {
            sender.send(&message(&event, &node, std::process::id()), &log.errors).await;
            if sender.is_lost {
                break;
            }
            sent = event.sequence;
        }
        if sender.is_lost {
            tokio::time::sleep(RETRY_DELAY).await;
        } else if newest.changed().await.is_err() {
            return;
        }
    }
}

/// Checks that a receiver can be reached, as far as its protocol tells. Sends no message.
pub async fn check(receiver: &Receiver) -> Result<(), Message> {
    let connect = async {
        match receiver {
            Receiver::Udp(_) => Ok(()),
            Receiver::Tcp(address) => TcpStream::connect(address).await.map(drop),
            Receiver::Local(path) => UnixDatagram::unbound()?.connect(path),
        }
    };
    in_time(&name(receiver), connect).await
}

async fn in_time(receiver: &str, work: impl Future<Output = io::Result<()>>) -> Result<(), Message> {
    let done = tokio::time::timeout(SEND_TIMEOUT, work).await;
    done.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
        .map_err(|error| message!("syslog-unreachable", receiver, error))
}

/// A receiver as the configuration names it.
fn name(receiver: &Receiver) -> String {
    match receiver {
        Receiver::Udp(address) => format!("udp:{address}"),
        Receiver::Tcp(address) => format!("tcp:{address}"),
        Receiver::Local(path) => path.display().to_string(),
    }
}

/// The connection to one receiver.
struct Sender {
    receiver: Receiver,
    stream: Option<TcpStream>,
    is_lost: bool,
}

impl Sender {
    fn new(receiver: Receiver) -> Self {
        Self { receiver, stream: None, is_lost: false }
    }

    async fn send(&mut self, text: &str, errors: &LastErrors) {
        let name = name(&self.receiver);
        let sent = in_time(&name, self.try_send(text)).await;
        self.is_lost = sent.is_err();
        errors.set(Attempt::Use, &format!("events.syslog {name}"), sent.err());
    }

    async fn try_send(&mut self, text: &str) -> io::Result<()> {
        // A message that can never be sent would hold up all later ones.
        let datagram = &text.as_bytes()[..text.len().min(MAX_DATAGRAM_BYTES)];
        match &self.receiver {
            Receiver::Udp(address) => {
                let own: SocketAddr =
                    if address.is_ipv4() { ([0, 0, 0, 0], 0).into() } else { ([0u16; 8], 0).into() };
                UdpSocket::bind(own).await?.send_to(datagram, address).await.map(drop)
            }
            Receiver::Local(path) => UnixDatagram::unbound()?.send_to(datagram, path).await.map(drop),
            Receiver::Tcp(address) => {
                let mut stream = match self.stream.take().filter(is_open) {
                    Some(stream) => stream,
                    None => TcpStream::connect(address).await?,
                };
                stream.write_all(format!("{} {text}", text.len()).as_bytes()).await?;
                self.stream = Some(stream);
                Ok(())
            }
        }
    }
}

/// The first write to a connection that the receiver has closed succeeds, and is lost. Receivers send no data.
fn is_open(stream: &TcpStream) -> bool {
    stream
        .try_read(&mut [0])
        .map_or_else(|error| error.kind() == io::ErrorKind::WouldBlock, |length| length > 0)
}

const MAX_FACTS: usize = 16;

/// Formats an event according to RFC 5424 section 6.
fn message(event: &Event, node: &str, process: u32) -> String {
    let facility = if AUTHPRIV_KINDS.contains(&event.kind.as_str()) { AUTHPRIV } else { DAEMON };
    let severity = match event.severity {
        Severity::Info => 6,
        Severity::Warning => 4,
        Severity::Error => 3,
    };
    // Receivers cut long messages, and the text comes last.
    let facts = event.evidence.iter().take(MAX_FACTS).map(|(name, value)| {
        let name: String =
            name.chars().filter(|letter| letter.is_ascii_alphanumeric() || *letter == '-').take(32).collect();
        let value = value.replace('\\', "\\\\").replace('"', "\\\"").replace(']', "\\]");
        format!(" {name}=\"{value}\"")
    });
    let facts: String = facts.collect();
    let data = format!("[event@{ENTERPRISE} sequence=\"{}\"{facts}]", event.sequence);
    let time = gemel_rpc::time::show(event.time_ms);
    let kind: String = event.kind.chars().take(32).collect();
    let text = event.message.replace(['\n', '\r'], " ");
    format!("<{}>1 {time} {node} gemeld {process} {kind} {data} {text}", facility * 8 + severity)
}

const AUTHPRIV_KINDS: [&str; 4] = ["audit", "sign-in", "sign-in-refused", "password-set"];
const DAEMON: u8 = 3;
const AUTHPRIV: u8 = 10;
/// The private enterprise number that RFC 5612 reserves for documentation; gemel has none of its own.
const ENTERPRISE: u32 = 32473;
/// What UDP can carry over IPv4 (RFC 5426 section 3.2).
const MAX_DATAGRAM_BYTES: usize = 65_507;
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// Timeout for sending one message.
const SEND_TIMEOUT: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_is_a_message_of_the_standard() {
        let event = Event {
            sequence: 7,
            time_ms: 1_500,
            severity: Severity::Warning,
            kind: "disk-failed".to_owned(),
            message: "disk x\nfailed".to_owned(),
            message_id: String::new(),
            arguments: Vec::new(),
            evidence: vec![("errno".to_owned(), "\"5\"]".to_owned())],
        };
        assert_eq!(
            message(&event, "a", 42),
            "<28>1 1970-01-01T00:00:01.500Z a gemeld 42 disk-failed [event@32473 sequence=\"7\" errno=\"\\\"5\\\"\\]\"] \
             disk x failed"
        );
        let audit = Event { kind: "audit".to_owned(), severity: Severity::Info, ..event };
        assert!(message(&audit, "a", 42).starts_with("<86>1 "));
    }

    #[test]
    fn receivers_are_named() {
        let parse = |text: &str| Receiver::try_from(text.to_owned());
        assert_eq!(parse("udp:192.0.2.9:514"), Ok(Receiver::Udp("192.0.2.9:514".parse().unwrap())));
        assert_eq!(parse("tcp:[::1]:601"), Ok(Receiver::Tcp("[::1]:601".parse().unwrap())));
        assert_eq!(parse("/dev/log"), Ok(Receiver::Local("/dev/log".into())));
        assert!(parse("host").is_err() && parse("udp:host").is_err());
    }

    #[test]
    fn messages_arrive_over_each_transport() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let udp = UdpSocket::bind("127.0.0.1:0").await.unwrap();
            let mut buffer = [0; 64];
            Sender::new(Receiver::Udp(udp.local_addr().unwrap())).send("one", &LastErrors::default()).await;
            let length = udp.recv(&mut buffer).await.unwrap();
            assert_eq!(&buffer[..length], b"one");

            let place = tempfile::tempdir().unwrap();
            let local = UnixDatagram::bind(place.path().join("log")).unwrap();
            Sender::new(Receiver::Local(place.path().join("log"))).send("two", &LastErrors::default()).await;
            let length = local.recv(&mut buffer).await.unwrap();
            assert_eq!(&buffer[..length], b"two");

            let tcp = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            let mut sender = Sender::new(Receiver::Tcp(tcp.local_addr().unwrap()));
            sender.send("three", &LastErrors::default()).await;
            sender.send("four", &LastErrors::default()).await;
            let (mut stream, _) = tcp.accept().await.unwrap();
            let mut text = [0; 13];
            tokio::io::AsyncReadExt::read_exact(&mut stream, &mut text).await.unwrap();
            assert_eq!(&text, b"5 three4 four");
            // The receiver restarts.
            drop(stream);
            sender.stream.as_ref().unwrap().readable().await.unwrap();
            sender.send("after", &LastErrors::default()).await;
            let (mut stream, _) = tokio::time::timeout(SEND_TIMEOUT, tcp.accept()).await.unwrap().unwrap();
            tokio::io::AsyncReadExt::read_exact(&mut stream, &mut text[..7]).await.unwrap();
            assert_eq!(&text[..7], b"5 after");
            // An unreachable receiver is harmless.
            let mut lost = Sender::new(Receiver::Local(place.path().join("none")));
            lost.send("five", &LastErrors::default()).await;
            assert!(lost.is_lost);
        });
    }
}
