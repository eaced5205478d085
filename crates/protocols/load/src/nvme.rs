//! An NVMe/TCP controller with one I/O queue, and without a keep-alive timer.

use std::io::{self, ErrorKind, IoSlice, Write};
use std::net::TcpStream;
use std::time::Duration;

use bytes::Bytes;
use gemel_base::buffer::BufferPool;
use gemel_base::dhchap_key::DhchapKey;
use gemel_nvme::command::{Reply, Request};
use gemel_nvme::host::{Association, Host};
use gemel_nvme::status::Status;

use crate::session::{Capacity, Ended, Session, Socket, connect, exchange, receive};
use crate::{Endpoint, InitiatorError, LoadError};

pub struct Controller {
    io: Queue,
    admin: Queue,
    namespace: u32,
}

struct Queue {
    stream: TcpStream,
    host: Host,
    timeout: Duration,
}

impl Controller {
    /// Connects. No wait is longer than `timeout`, now or later.
    ///
    /// # Errors
    /// [`LoadError`].
    pub fn open(endpoint: &Endpoint, timeout: Duration) -> Result<Self, LoadError> {
        let association = Association { host: &endpoint.initiator_name, subsystem: &endpoint.target_name };
        let open = |request| {
            let (stream, host) =
                (connect(endpoint.address, timeout)?, Host::new(BufferPool::new(16 << 20), false));
            stream.set_nonblocking(true)?;
            let mut queue = Queue { stream, host, timeout };
            let result = queue.execute(request)?.result;
            if result >> 16 != 0 {
                queue.authenticate(association, endpoint)?;
            }
            Ok::<_, LoadError>((queue, result as u16))
        };
        let (mut admin, id) = open(association.connect_admin(0))?;
        admin.execute(Request::enable(true))?;
        let (io, _) = open(association.connect_io(id, 1))?;
        Ok(Self { io, admin, namespace: u32::from(endpoint.lun) + 1 })
    }

    /// Reads sectors, or writes `data` to them, and waits for that. Returns what was read.
    ///
    /// # Errors
    /// After [`LoadError::Status`] the controller is still usable.
    pub fn transfer(
        &mut self,
        sectors: (u64, u32),
        bytes: u32,
        data: Option<Bytes>,
    ) -> Result<Bytes, LoadError> {
        let request = self.request(sectors, bytes, data);
        Ok(self.io.execute(request)?.data.concat().into())
    }

    fn request(&self, sectors: (u64, u32), bytes: u32, data: Option<Bytes>) -> Request {
        match data {
            Some(data) => Request::write(self.namespace, sectors, data),
            None => Request::read(self.namespace, sectors, bytes / sectors.1),
        }
    }
}

impl Session for Controller {
    fn capacity(&mut self) -> Result<Capacity, LoadError> {
        let data = self.admin.execute(Request::identify(self.namespace, 0))?.data.concat();
        let parse = || {
            let sector_bytes = 1u32.checked_shl((*data.get(130)?).into())?;
            let bytes = u64::from_le_bytes(*data.first_chunk()?).checked_mul(sector_bytes.into())?;
            (bytes > 0).then_some(Capacity { bytes, sector_bytes })
        };
        parse().ok_or(LoadError::Status(Status::INVALID_NAMESPACE))
    }

    fn submit(&mut self, sectors: (u64, u32), bytes: u32, data: Option<Bytes>) -> usize {
        let request = self.request(sectors, bytes, data);
        self.io.host.submit(request).into()
    }

    fn poll_ended(&mut self) -> Option<Ended> {
        let (id, Reply { status, .. }) = self.io.host.poll_completion()?;
        let is_transient = [Status::INTERNAL_PATH_ERROR, Status::ANA_TRANSITION].contains(&status);
        Some(Ended {
            tag: id.into(),
            failure: (status != Status::SUCCESS).then_some(LoadError::Status(status)),
            is_transient,
        })
    }

    fn close(&mut self) -> Result<(), LoadError> {
        self.admin.execute(Request::enable(false)).map(drop)
    }

    fn socket(&mut self) -> &mut dyn Socket {
        &mut self.io
    }
}

impl Queue {
    fn execute(&mut self, request: Request) -> Result<Reply, LoadError> {
        self.host.submit(request);
        let timeout = self.timeout;
        loop {
            match self.host.poll_completion() {
                Some((_, reply)) if reply.status == Status::SUCCESS => return Ok(reply),
                Some((_, reply)) => return Err(LoadError::Status(reply.status)),
                None => exchange(&mut [self], timeout)?,
            }
        }
    }

    fn authenticate(&mut self, association: Association, endpoint: &Endpoint) -> Result<(), LoadError> {
        let refused = || LoadError::Status(Status::AUTHENTICATION_REQUIRED);
        let key =
            endpoint.chap.as_ref().and_then(|chap| DhchapKey::parse(&chap.secret)).ok_or_else(refused)?;
        self.execute(Request::begin_authentication())?;
        let challenge = self.execute(Request::authentication_receive())?.data.concat();
        self.execute(association.answer(&challenge, &key).ok_or_else(refused)?)?;
        let answer = self.execute(Request::authentication_receive())?.data.concat();
        answer.starts_with(&SUCCESS).then_some(()).ok_or_else(refused)
    }
}

impl Socket for Queue {
    fn stream(&self) -> &TcpStream {
        &self.stream
    }

    fn send(&mut self) -> io::Result<bool> {
        while !self.host.is_flushed() {
            let mut slices = [IoSlice::new(&[]); 128];
            let count = self.host.transmit_slices(&mut slices);
            match self.stream.write_vectored(&slices[..count]) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(count) => self.host.handle_transmitted(count),
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
        }
        Ok(self.host.is_flushed())
    }

    fn receive(&mut self) -> Result<(), LoadError> {
        let count = receive(&mut self.stream, self.host.receive_buffer())?;
        Ok(self.host.handle_received(count).map_err(|_| InitiatorError::Protocol("an unexpected PDU"))?)
    }
}

/// The message DH-HMAC-CHAP_Success1.
const SUCCESS: [u8; 2] = [1, 3];
