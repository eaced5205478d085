//! An iSCSI session on a non-blocking TCP socket. No wait is longer than [`TIMEOUT`].

use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::os::fd::AsRawFd;
use std::sync::atomic::{AtomicU16, Ordering};

use gemel_iscsi::initiator::{
    Command, Connection, Event, InitiatorError, Login, LoginProgress, LoginSettings, Outcome,
};
use gemel_iscsi::pdu::Isid;

use crate::{Endpoint, LoadError, TIMEOUT};

pub struct Session {
    stream: TcpStream,
    pub connection: Connection,
}

/// The size of a logical unit.
pub struct Capacity {
    pub bytes: u64,
    pub sector_bytes: u32,
}

impl Session {
    /// Connects and logs in.
    pub fn open(endpoint: &Endpoint) -> Result<Self, LoadError> {
        let mut stream = TcpStream::connect_timeout(&endpoint.address, TIMEOUT)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.set_write_timeout(Some(TIMEOUT))?;
        let mut login = Login::new(LoginSettings {
            isid: unique_isid(),
            chap: endpoint.chap.clone(),
            ..LoginSettings::normal(&endpoint.initiator_name, &endpoint.target_name)
        });
        loop {
            stream.write_all(&login.take_transmit())?;
            let count = receive(&mut stream, login.receive_space())?;
            match login.handle_received(count)? {
                LoginProgress::Negotiating(next) => login = next,
                LoginProgress::Connected(connection) => {
                    stream.set_nonblocking(true)?;
                    return Ok(Self { stream, connection });
                }
            }
        }
    }

    /// READ CAPACITY(16) (SBC-3 section 5.16). Also clears the unit attentions of a new nexus.
    pub fn capacity(&mut self, lun: u8) -> Result<Capacity, LoadError> {
        let cdb = [0x9e, 0x10, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 32, 0, 0];
        let command = Command::new(&cdb).to_lun(lun).with_data_in(32);
        let mut outcome = self.execute(command.clone())?;
        for _ in 0..MAX_RETRIES {
            if is_unit_attention(&outcome) {
                outcome = self.execute(command.clone())?;
            }
        }
        if !outcome.is_good() {
            return Err(failure(&outcome));
        }
        let parse = || {
            let (last, rest) = outcome.data.split_first_chunk()?;
            let sector_bytes = u32::from_be_bytes(*rest.first_chunk()?);
            let bytes = u64::from_be_bytes(*last).checked_add(1)?.checked_mul(sector_bytes.into())?;
            (bytes > 0).then_some(Capacity { bytes, sector_bytes })
        };
        Ok(parse().ok_or(InitiatorError::Protocol("invalid READ CAPACITY data"))?)
    }

    /// Logs out. Commands in flight would be aborted.
    pub fn close(mut self) -> Result<(), LoadError> {
        self.connection.log_out();
        while !matches!(self.next_event()?, Event::LoggedOut(_)) {}
        Ok(())
    }

    /// Sends what the sockets accept, waits until one of them is ready, and receives what has arrived.
    pub fn exchange(sessions: &mut [Self]) -> Result<(), LoadError> {
        let mut polled = Vec::with_capacity(sessions.len());
        for session in sessions.iter_mut() {
            session.send()?;
            let writable = if session.connection.has_transmit() { libc::POLLOUT } else { 0 };
            let fd = session.stream.as_raw_fd();
            polled.push(libc::pollfd { fd, events: libc::POLLIN | writable, revents: 0 });
        }
        poll(&mut polled)?;
        for (session, polled) in sessions.iter_mut().zip(&polled) {
            if polled.revents & !libc::POLLOUT != 0 {
                match receive(&mut session.stream, session.connection.receive_space()) {
                    Ok(count) => session.connection.handle_received(count)?,
                    Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                    Err(error) => return Err(error.into()),
                }
            }
        }
        Ok(())
    }

    fn send(&mut self) -> io::Result<()> {
        while self.connection.has_transmit() {
            let mut slices = Vec::new();
            self.connection.transmit_slices(&mut slices);
            match self.stream.write_vectored(&slices) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(count) => self.connection.handle_transmitted(count),
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn execute(&mut self, command: Command) -> Result<Outcome, LoadError> {
        self.connection.submit(command);
        loop {
            if let Event::Completed { outcome, .. } = self.next_event()? {
                return Ok(outcome);
            }
        }
    }

    fn next_event(&mut self) -> Result<Event, LoadError> {
        loop {
            if let Some(event) = self.connection.poll_event() {
                return Ok(event);
            }
            Self::exchange(std::slice::from_mut(self))?;
        }
    }
}

pub fn is_unit_attention(outcome: &Outcome) -> bool {
    matches!(outcome.sense_codes(), Some((6, ..)))
}

pub fn failure(outcome: &Outcome) -> LoadError {
    LoadError::Command { status: outcome.status, sense: outcome.sense_codes() }
}

/// A login with the ISID of another session would end that session (RFC 7143 section 6.3.5).
fn unique_isid() -> Isid {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let [_, high, middle, low] = std::process::id().to_be_bytes();
    let [first, second] = NEXT.fetch_add(1, Ordering::Relaxed).to_be_bytes();
    Isid([0x80, high, middle, low, first, second])
}

fn receive(stream: &mut TcpStream, space: &mut [u8]) -> io::Result<usize> {
    match stream.read(space) {
        Ok(0) => Err(ErrorKind::UnexpectedEof.into()),
        other => other,
    }
}

fn poll(polled: &mut [libc::pollfd]) -> io::Result<()> {
    let timeout_ms = libc::c_int::try_from(TIMEOUT.as_millis()).unwrap_or(libc::c_int::MAX);
    // SAFETY: the pointer and the length are those of one slice that lives through the call.
    match unsafe { libc::poll(polled.as_mut_ptr(), polled.len() as libc::nfds_t, timeout_ms) } {
        0 => Err(ErrorKind::TimedOut.into()),
        1.. => Ok(()),
        _ => match io::Error::last_os_error() {
            error if error.kind() == ErrorKind::Interrupted => Ok(()),
            error => Err(error),
        },
    }
}

/// How often one command is repeated after a unit attention.
pub const MAX_RETRIES: u8 = 8;
