//! A session of either protocol, on a non-blocking TCP socket.

use std::io::{self, ErrorKind, Read};
use std::net::{SocketAddr, TcpStream};

use std::os::fd::AsRawFd;
use std::time::Duration;

use bytes::Bytes;

use crate::LoadError;

pub trait Session: Send {
    fn capacity(&mut self) -> Result<Capacity, LoadError>;

    /// Queues a read, or a write of `data`, of these sectors. Returns its tag, which is below 65,536.
    fn submit(&mut self, sectors: (u64, u32), bytes: u32, data: Option<Bytes>) -> usize;

    fn poll_ended(&mut self) -> Option<Ended>;

    /// Logs out. Commands in flight would be aborted.
    fn close(&mut self) -> Result<(), LoadError>;

    fn socket(&mut self) -> &mut dyn Socket;
}

/// The connection that carries reads and writes.
pub trait Socket {
    fn stream(&self) -> &TcpStream;

    /// Sends what the socket accepts, and returns whether that was all.
    fn send(&mut self) -> io::Result<bool>;

    /// Reads from the socket once.
    fn receive(&mut self) -> Result<(), LoadError>;
}

/// The size of a logical unit.
pub struct Capacity {
    pub bytes: u64,
    pub sector_bytes: u32,
}

/// A command that has ended.
pub struct Ended {
    pub tag: usize,
    pub failure: Option<LoadError>,
    /// A host would repeat it after this failure.
    pub is_transient: bool,
}

/// Returns a socket that still blocks.
pub fn connect(address: SocketAddr, timeout: Duration) -> io::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&address, timeout)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(timeout))?;
    stream.set_write_timeout(Some(timeout))?;
    Ok(stream)
}

/// Sends what the sockets accept, waits until one of them is ready, and receives what has arrived.
pub fn exchange(sockets: &mut [&mut dyn Socket], timeout: Duration) -> Result<(), LoadError> {
    let mut polled = Vec::with_capacity(sockets.len());
    for socket in sockets.iter_mut() {
        let writable = if socket.send()? { 0 } else { libc::POLLOUT };
        polled.push(libc::pollfd {
            fd: socket.stream().as_raw_fd(),
            events: libc::POLLIN | writable,
            revents: 0,
        });
    }
    poll(&mut polled, timeout)?;
    for (socket, _) in
        sockets.iter_mut().zip(&polled).filter(|(_, entry)| entry.revents & !libc::POLLOUT != 0)
    {
        match socket.receive() {
            Err(LoadError::Connection(error)) if error.kind() == ErrorKind::WouldBlock => {}
            other => other?,
        }
    }
    Ok(())
}

pub fn receive(stream: &mut TcpStream, space: &mut [u8]) -> io::Result<usize> {
    match stream.read(space) {
        Ok(0) => Err(ErrorKind::UnexpectedEof.into()),
        other => other,
    }
}

fn poll(polled: &mut [libc::pollfd], timeout: Duration) -> io::Result<()> {
    let timeout_ms = libc::c_int::try_from(timeout.as_millis()).unwrap_or(libc::c_int::MAX);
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

/// How often one command is repeated after a transient failure.
pub(crate) const MAX_RETRIES: u8 = 8;
