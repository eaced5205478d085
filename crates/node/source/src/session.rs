//! One iSCSI session with another array. Any violation of the protocol, and silence, ends it.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout};

use crate::address::{Portal, portal};
use crate::{Access, timed_out};
use gemel_iscsi::initiator::{
    ChapSecret, Command, Connection, Event, InitiatorError, Login, LoginProgress, LoginSettings, Outcome,
};
use gemel_message::{Message, message};

/// The callers bound the number of commands.
pub(crate) struct Session(mpsc::UnboundedSender<(Command, Reply)>);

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
    pub(crate) async fn open(access: &Access, target: &str, mut portal: Portal) -> Result<Self, Message> {
        let mut settings = LoginSettings::normal(&access.initiator, target);
        settings.chap =
            access.chap.clone().map(|(name, secret)| ChapSecret { name, secret: secret.into_bytes() });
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
        let (reply, answer) = oneshot::channel();
        self.0.send((command, reply)).map_err(|_| closed())?;
        answer.await.map_err(|_| closed())?
    }
}

async fn log_in(settings: &LoginSettings, portal: Portal) -> Result<LoggedIn, Message> {
    let mut stream = TcpStream::connect(portal).await.map_err(Message::plain)?;
    stream.set_nodelay(true).map_err(Message::plain)?;
    let (mut login, mut received) = (Login::new(settings.clone()), Vec::new());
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
    async fn run(&mut self, mut commands: mpsc::UnboundedReceiver<(Command, Reply)>) -> Result<(), Message> {
        let (mut ticks, mut silent_ticks, mut is_pinging) = (tokio::time::interval(TICK), 0, false);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut batch = Vec::new();
        loop {
            tokio::select! {
                count = commands.recv_many(&mut batch, usize::MAX) => {
                    if count == 0 {
                        self.connection.log_out();
                        return self.transmit().await;
                    }
                    for (command, reply) in batch.drain(..) {
                        self.waiting.insert(self.connection.submit(command).0, (reply, Instant::now()));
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
                    Event::Completed { tag, outcome } => {
                        drop(self.waiting.remove(&tag.0).ok_or_else(invalid)?.0.send(Ok(outcome)))
                    }
                    Event::Pong { .. } => is_pinging = false,
                    // Whatever the target announces, the disk is identified again.
                    Event::Asynchronous(_) => return Ok(()),
                    _ => return Err(invalid()),
                }
            }
            // Nothing is received meanwhile, so a target that does not read cannot make the queue grow.
            self.transmit().await?;
        }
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

const LOGIN_TIMEOUT: Duration = Duration::from_secs(4);
const MAX_LOGIN_BYTES: usize = 64 << 10;
const MAX_REDIRECTIONS: usize = 4;
const TICK: Duration = Duration::from_secs(2);
const MAX_SILENT_TICKS: u32 = 5;
/// For a target that still answers pings. A disk may try a bad sector for a minute.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(120);
