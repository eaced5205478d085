//! One iSCSI session with another array. Any violation of the protocol, and silence, ends it.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout};

use crate::address::{Portal, portal};
use crate::{Initiator, timed_out};
use gemel_iscsi::initiator::{
    ChapCredential, Command, Connection, Event, InitiatorError, LoginProgress, LoginSettings, Outcome,
    foreign_login, parse_keys_lossy,
};
use gemel_iscsi::pdu::AsynchronousEvent;
use gemel_message::{Message, message};

/// The callers bound the number of commands.
pub(crate) struct Session(mpsc::UnboundedSender<(Request, Reply)>);

enum Request {
    Command(Command),
    SendTargets,
}

type Reply = oneshot::Sender<Result<Outcome, Message>>;

enum LoggedIn {
    Here(Box<Driver>),
    /// Arrays with one address for a group of machines name another portal.
    Elsewhere(Portal),
}

/// Moves a connection's bytes.
struct Driver {
    stream: TcpStream,
    connection: Connection,
    /// The commands in flight by their tags, with the times of their start.
    waiting: BTreeMap<u32, (Reply, Instant)>,
}

impl Session {
    /// Without a target, it is a discovery session.
    pub(crate) async fn open(
        initiator: &Initiator,
        target: Option<&str>,
        mut portal: Portal,
    ) -> Result<Self, Message> {
        let secret = |(name, secret): (String, String)| ChapCredential { name, secret: secret.into_bytes() };
        let mut settings = LoginSettings {
            target_name: target.map(str::to_owned),
            chap: initiator.chap.clone().map(secret),
            // Most arrays have no CHAP for discovery. Each target that is found must still prove itself.
            mutual_chap: target.and(initiator.mutual_chap.clone()).map(secret),
            ..LoginSettings::discovery(&initiator.name)
        };
        // A login with the same ISID would end this node's sessions for the target's other LUNs.
        getrandom::fill(&mut settings.isid.0[1..]).map_err(Message::plain)?;
        for _ in 0..=MAX_REDIRECTIONS {
            match timeout(LOGIN_TIMEOUT, log_in(&settings, portal)).await.map_err(|_| timed_out())?? {
                LoggedIn::Elsewhere(other) => portal = other,
                LoggedIn::Here(mut driver) => {
                    let (sender, commands) = mpsc::unbounded_channel();
                    tokio::task::spawn_local(async move {
                        let reason = driver.run(commands).await.err().unwrap_or_else(closed);
                        driver
                            .waiting
                            .into_values()
                            .for_each(|(reply, _)| drop(reply.send(Err(reason.clone()))));
                    });
                    return Ok(Self(sender));
                }
            }
        }
        Err(invalid())
    }

    pub(crate) async fn execute(&self, command: Command) -> Result<Outcome, Message> {
        self.ask(Request::Command(command)).await
    }

    /// The keys of the answer to `SendTargets=All`.
    pub(crate) async fn targets(&self) -> Result<Vec<(String, String)>, Message> {
        parse_keys_lossy(&self.ask(Request::SendTargets).await?.data).map_err(|error| printable(&error))
    }

    async fn ask(&self, request: Request) -> Result<Outcome, Message> {
        let (reply, answer) = oneshot::channel();
        self.0.send((request, reply)).map_err(|_| closed())?;
        answer.await.map_err(|_| closed())?
    }
}

pub(crate) async fn connect(portal: Portal) -> Result<TcpStream, Message> {
    timeout(CONNECT_TIMEOUT, TcpStream::connect(portal))
        .await
        .map_err(|_| timed_out())?
        .map_err(Message::plain)
}

async fn log_in(settings: &LoginSettings, portal: Portal) -> Result<LoggedIn, Message> {
    let (mut stream, mut challenge) = (connect(portal).await?, [0; 16]);
    stream.set_nodelay(true).map_err(Message::plain)?;
    socket2::SockRef::from(&stream)
        .set_tcp_user_timeout(Some(ACKNOWLEDGE_TIMEOUT))
        .map_err(Message::plain)?;
    getrandom::fill(&mut challenge).map_err(Message::plain)?;
    let (mut login, mut received) = (foreign_login(settings.clone(), challenge), Vec::new());
    while received.len() < MAX_LOGIN_BYTES {
        stream.write_all(&login.take_transmit()).await.map_err(Message::plain)?;
        let space = login.receive_space();
        let count = nonzero(stream.read(space).await)?;
        received.extend_from_slice(&space[..count]);
        login = match login.handle_received(count) {
            Ok(LoginProgress::Negotiating(login)) => login,
            Ok(LoginProgress::Connected(connection)) => {
                return Ok(LoggedIn::Here(Box::new(Driver { stream, connection, waiting: BTreeMap::new() })));
            }
            // RFC 7143 section 11.13.5.
            Err(error @ InitiatorError::Refused(status)) => {
                return match (status.class, status.detail) {
                    (1, _) => redirection(&received).map(LoggedIn::Elsewhere).ok_or_else(invalid),
                    (2, 1) => Err(message!("source-login-unauthenticated")),
                    (2, 2..=4) => Err(message!("source-login-denied", initiator = settings.initiator_name)),
                    _ => Err(printable(&error)),
                };
            }
            Err(error) => return Err(printable(&error)),
        };
    }
    Err(invalid())
}

fn redirection(received: &[u8]) -> Option<Portal> {
    portal(String::from_utf8_lossy(received).rsplit_once("TargetAddress=")?.1.split([',', '\0']).next()?)
}

impl Driver {
    /// Runs until the session is dropped or fails.
    async fn run(&mut self, mut commands: mpsc::UnboundedReceiver<(Request, Reply)>) -> Result<(), Message> {
        let (mut ticks, mut silent_ticks, mut is_pinging) = (tokio::time::interval(TICK), 0, false);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let (mut batch, mut is_leaving, mut negotiation) = (Vec::new(), false, None);
        loop {
            tokio::select! {
                count = commands.recv_many(&mut batch, usize::MAX), if !is_leaving || self.waiting.is_empty() => {
                    if count == 0 {
                        self.connection.log_out();
                        return self.transmit().await;
                    }
                    for (request, reply) in batch.drain(..) {
                        let tag = match request {
                            Request::Command(command) => self.connection.submit(command),
                            Request::SendTargets => self.connection.send_text(&[("SendTargets", "All")]),
                        };
                        self.waiting.insert(tag.0, (reply, Instant::now()));
                    }
                }
                count = self.stream.read(self.connection.receive_space()) => {
                    self.connection.handle_received(nonzero(count)?).map_err(|error| printable(&error))?;
                    silent_ticks = 0;
                }
                _ = ticks.tick() => {
                    silent_ticks += 1;
                    let is_overdue = self.waiting.values().any(|(_, began)| began.elapsed() > COMMAND_TIMEOUT);
                    if is_overdue || silent_ticks > MAX_SILENT_TICKS {
                        return Err(timed_out());
                    }
                    if silent_ticks > 1 && !std::mem::replace(&mut is_pinging, true) {
                        self.connection.ping(&[]);
                    }
                }
            }
            while let Some(event) = self.connection.poll_event() {
                match event {
                    Event::Completed { tag, outcome } => self.answer(tag.0, outcome)?,
                    Event::Text { tag, .. } if negotiation == Some(tag) => negotiation = None,
                    Event::Text { tag, text } => {
                        self.answer(tag.0, Outcome { data: text, ..Outcome::default() })?
                    }
                    Event::Pong { .. } => is_pinging = false,
                    // A change of the disk itself shows in a unit attention, or in the periodic check.
                    Event::Asynchronous(AsynchronousEvent::Scsi | AsynchronousEvent::Vendor { .. }) => {}
                    Event::Asynchronous(AsynchronousEvent::NegotiationRequested { .. }) => {
                        negotiation.get_or_insert_with(|| self.connection.send_text(&[]));
                    }
                    Event::Asynchronous(AsynchronousEvent::LogoutRequested { .. }) => {
                        commands.close();
                        is_leaving = true;
                    }
                    Event::Asynchronous(_) => return Ok(()),
                    _ => return Err(invalid()),
                }
            }
            // Nothing is received meanwhile, so a target that does not read cannot make the queue grow.
            self.transmit().await?;
        }
    }

    fn answer(&mut self, tag: u32, outcome: Outcome) -> Result<(), Message> {
        self.waiting.remove(&tag).map(|(reply, _)| drop(reply.send(Ok(outcome)))).ok_or_else(invalid)
    }

    async fn transmit(&mut self) -> Result<(), Message> {
        while self.connection.has_transmit() {
            let mut slices = Vec::new();
            self.connection.transmit_slices(&mut slices);
            let sent = timeout(TICK * MAX_SILENT_TICKS, self.stream.write_vectored(&slices))
                .await
                .map_err(|_| timed_out())?;
            self.connection.handle_transmitted(nonzero(sent)?);
        }
        Ok(())
    }
}

fn nonzero(count: std::io::Result<usize>) -> Result<usize, Message> {
    Some(count.map_err(Message::plain)?).filter(|count| *count > 0).ok_or_else(closed)
}

/// An error may quote the target.
fn printable(error: &InitiatorError) -> Message {
    message!("source-protocol-error", error = String::from_iter(error.to_string().escape_default().take(200)))
}

fn closed() -> Message {
    message!("source-connection-closed")
}

pub(crate) fn invalid() -> Message {
    message!("source-answer-invalid")
}

/// A machine that is down is given up sooner than one that is busy, so that the next portal is tried.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
const ACKNOWLEDGE_TIMEOUT: Duration = Duration::from_secs(8);
/// The default of open-iscsi.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(15);
const MAX_LOGIN_BYTES: usize = 64 << 10;
const MAX_REDIRECTIONS: usize = 4;
const TICK: Duration = Duration::from_secs(2);
/// As long as Linux waits for a command.
const MAX_SILENT_TICKS: u32 = 15;
/// For a target that still answers pings. A disk may try a bad sector for a minute.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(120);
