//! Reads and writes an image through `qemu-nbd`, with a minimal NBD client: one request at a time, simple replies.

use std::io::{self, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::process::{Command, Stdio};

use super::program::Program;

/// An open image.
pub struct NbdImage {
    socket: UnixStream,
    server: Program,
}

impl NbdImage {
    /// Starts a private `qemu-nbd` with these arguments.
    pub fn open(arguments: &[&str]) -> io::Result<Self> {
        // Not under TMPDIR: the path of a socket has to be short.
        let folder = super::private_folder("/tmp".as_ref(), "gemel-nbd-")?;
        let path = folder.path().join("nbd");
        let listener = OwnedFd::from(UnixListener::bind(&path)?);
        let socket = UnixStream::connect(&path)?;
        // Socket activation: the listener becomes descriptor 3.
        let mut command = Command::new("sh");
        command.args(["-c", r#"LISTEN_PID=$$ LISTEN_FDS=1 exec qemu-nbd "$@" 3<&0 </dev/null"#, "sh"]);
        command.args(arguments).stdin(listener).stdout(Stdio::null());
        let mut image = Self { socket, server: Program::start(command, ("qemu-nbd", "qemu-utils"))? };
        image.handshake().map_err(|error| image.server.failure(&error))?;
        Ok(image)
    }

    /// Fills `data` from `offset` on.
    pub fn read(&mut self, offset: u64, data: &mut [u8]) -> io::Result<()> {
        let read = self.request(READ, offset, data.len(), &[]).and_then(|()| self.socket.read_exact(data));
        read.map_err(|error| self.server.failure(&format!("cannot read at byte {offset}: {error}")))
    }

    /// Writes `data` at `offset`.
    pub fn write(&mut self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.request(WRITE, offset, data.len(), data).map_err(|error| self.server.failure(&error))
    }

    /// Flushes and closes the image.
    pub fn close(mut self) -> io::Result<()> {
        let closed = self.request(FLUSH, 0, 0, &[]).and_then(|()| self.send(DISCONNECT, 0, 0));
        closed.map_err(|error| self.server.failure(&error))?;
        self.server.finish(&[0])
    }

    fn handshake(&mut self) -> io::Result<()> {
        self.socket.read_exact(&mut [0; 18])?;
        // Fixed newstyle without padding; NBD_OPT_EXPORT_NAME with the empty name.
        self.socket.write_all(b"\0\0\0\x03IHAVEOPT\0\0\0\x01\0\0\0\0")?;
        self.socket.read_exact(&mut [0; 10])
    }

    fn request(&mut self, kind: u32, offset: u64, length: usize, data: &[u8]) -> io::Result<()> {
        self.send(kind, offset, length)?;
        self.socket.write_all(data)?;
        let mut reply = [0; 16];
        self.socket.read_exact(&mut reply)?;
        match i32::from_be_bytes([reply[4], reply[5], reply[6], reply[7]]) {
            _ if reply[..4] != REPLY_MAGIC => Err(io::Error::other("unexpected reply")),
            0 => Ok(()),
            errno => Err(io::Error::from_raw_os_error(errno)),
        }
    }

    fn send(&mut self, kind: u32, offset: u64, length: usize) -> io::Result<()> {
        let length = u32::try_from(length).map_err(io::Error::other)?;
        let header =
            [&REQUEST_MAGIC[..], &kind.to_be_bytes(), &[0; 8], &offset.to_be_bytes(), &length.to_be_bytes()];
        self.socket.write_all(&header.concat())
    }
}

const REQUEST_MAGIC: [u8; 4] = [0x25, 0x60, 0x95, 0x13];
const REPLY_MAGIC: [u8; 4] = [0x67, 0x44, 0x66, 0x98];
const READ: u32 = 0;
const WRITE: u32 = 1;
const DISCONNECT: u32 = 2;
const FLUSH: u32 = 3;
