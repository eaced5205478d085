//! An iSCSI session.

use std::io::{self, ErrorKind, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicU16, Ordering};

use bytes::Bytes;
use gemel_iscsi::initiator::{
    Command, Connection, Event, InitiatorError, Login, LoginProgress, LoginSettings, Outcome,
};
use gemel_iscsi::pdu::Isid;

use crate::session::{Capacity, Ended, MAX_RETRIES, Session, Socket, connect, exchange, receive};
use crate::{Endpoint, LoadError, TIMEOUT};

pub struct IscsiSession {
    stream: TcpStream,
    connection: Connection,
    lun: u8,
}

impl IscsiSession {
    /// Connects and logs in.
    pub fn open(endpoint: &Endpoint) -> Result<Self, LoadError> {
        let mut stream = connect(endpoint.address, TIMEOUT)?;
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
                    return Ok(Self { stream, connection, lun: endpoint.lun });
                }
            }
        }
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
            exchange(&mut [self], TIMEOUT)?;
        }
    }
}

impl Session for IscsiSession {
    /// READ CAPACITY(16) (SBC-3 section 5.16). Also clears the unit attentions of a new nexus.
    fn capacity(&mut self) -> Result<Capacity, LoadError> {
        let cdb = [0x9e, 0x10, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 32, 0, 0];
        let command = Command::new(&cdb).to_lun(self.lun).with_data_in(32);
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

    fn submit(&mut self, (first, count): (u64, u32), bytes: u32, data: Option<Bytes>) -> usize {
        // WRITE(16) or READ(16)
        let mut cdb = [0; 16];
        cdb[0] = if data.is_some() { 0x8a } else { 0x88 };
        cdb[2..10].copy_from_slice(&first.to_be_bytes());
        cdb[10..14].copy_from_slice(&count.to_be_bytes());
        let command = Command { keeps_data: false, ..Command::new(&cdb).to_lun(self.lun) };
        let command = match data {
            Some(data) => command.with_data_out(data),
            None => command.with_data_in(bytes),
        };
        self.connection.submit(command).0 as usize
    }

    fn poll_ended(&mut self) -> Option<Ended> {
        loop {
            if let Event::Completed { tag, outcome } = self.connection.poll_event()? {
                let failure = (!outcome.is_good()).then(|| failure(&outcome));
                return Some(Ended {
                    tag: tag.0 as usize,
                    failure,
                    is_transient: is_unit_attention(&outcome),
                });
            }
        }
    }

    fn close(&mut self) -> Result<(), LoadError> {
        self.connection.log_out();
        while !matches!(self.next_event()?, Event::LoggedOut(_)) {}
        Ok(())
    }

    fn socket(&mut self) -> &mut dyn Socket {
        self
    }
}

impl Socket for IscsiSession {
    fn stream(&self) -> &TcpStream {
        &self.stream
    }

    fn send(&mut self) -> io::Result<bool> {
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
        Ok(!self.connection.has_transmit())
    }

    fn receive(&mut self) -> Result<(), LoadError> {
        let count = receive(&mut self.stream, self.connection.receive_space())?;
        Ok(self.connection.handle_received(count)?)
    }
}

fn is_unit_attention(outcome: &Outcome) -> bool {
    matches!(outcome.sense_codes(), Some((6, ..)))
}

fn failure(outcome: &Outcome) -> LoadError {
    LoadError::Command { status: outcome.status, sense: outcome.sense_codes() }
}

/// A login with the ISID of another session would end that session (RFC 7143 section 6.3.5).
fn unique_isid() -> Isid {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let [_, high, middle, low] = std::process::id().to_be_bytes();
    let [first, second] = NEXT.fetch_add(1, Ordering::Relaxed).to_be_bytes();
    Isid([0x80, high, middle, low, first, second])
}
