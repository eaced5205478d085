//! TLS 1.3 for the connections between the nodes. rustls does the handshake and all cryptography.
//!
//! Its own streams copy each received byte three times. This one reads many records with one system call, decrypts each
//! where it lies, and copies it once, to the caller. It sends only on flush, and lets other tasks run after each
//! [`TURN_BYTES`], so that bulk data does not delay the other connections of the thread.

mod handshake;
mod records;

use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::TRANSPORT_FRAME_BYTES;
use super::socket::Socket;
pub(super) use handshake::{accept, connect};
use records::{Received, Records};

/// An encrypted connection.
pub(super) struct Transport {
    socket: Socket,
    records: Records,
    read_bytes: usize,
    written_bytes: usize,
}

impl Transport {
    fn new(socket: Socket, records: Records) -> Self {
        Self { socket, records, read_bytes: 0, written_bytes: 0 }
    }

    /// Enlarges the read buffer, which holds one record until the peer has been recognized.
    pub(super) fn trust(&mut self) {
        self.records.enlarge(TRANSPORT_FRAME_BYTES as usize);
    }

    /// Changes the key for sending after this many records.
    #[cfg(test)]
    pub(super) fn limit_key(&mut self, records: u64) {
        self.records.records_per_key = records;
    }
}

impl AsyncRead for Transport {
    /// Returns at most one record, because HTTP/2 copies again what it has read beyond the end of a frame.
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { socket, records, read_bytes, .. } = self.get_mut();
        ready!(poll_turn(read_bytes, context));
        loop {
            match records.receive(buffer.remaining()).map_err(invalid)? {
                Received::Data(data) => {
                    *read_bytes += data.len();
                    buffer.put_slice(data);
                    return Poll::Ready(Ok(()));
                }
                Received::Closed => return Poll::Ready(Ok(())),
                Received::Incomplete => {}
            }
            let mut room = ReadBuf::new(records.room());
            if Pin::new(&mut *socket).poll_read(context, &mut room)?.is_pending() {
                *read_bytes = 0;
                return Poll::Pending;
            }
            match room.filled().len() {
                0 => return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into())),
                count => records.fill(count),
            }
        }
    }
}

impl AsyncWrite for Transport {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(poll_turn(&mut self.written_bytes, context));
        if self.records.unsent_bytes() >= SEND_BUFFER_BYTES {
            ready!(self.as_mut().poll_flush(context))?;
        }
        let pieces = Vec::from_iter(pieces.iter().map(|piece| &**piece));
        let max_bytes = SEND_BUFFER_BYTES - self.records.unsent_bytes();
        let bytes = self.records.send(&pieces, max_bytes).map_err(invalid)?;
        self.written_bytes += bytes;
        Poll::Ready(Ok(bytes))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { socket, records, .. } = self.get_mut();
        while records.unsent_bytes() > 0 {
            let mut slices = [IoSlice::new(&[]); MAX_SLICES];
            let count = records.unsent(&mut slices);
            match ready!(Pin::new(&mut *socket).poll_write_vectored(context, &slices[..count]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                bytes => records.mark_sent(bytes),
            }
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.records.close().map_err(invalid)?;
        ready!(self.as_mut().poll_flush(context))?;
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}

fn invalid(error: impl std::error::Error + Send + Sync + 'static) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

/// Once `bytes` fill a turn, yields until the event loop has polled its sockets.
fn poll_turn(bytes: &mut usize, context: &mut Context<'_>) -> Poll<()> {
    if *bytes < TURN_BYTES {
        return Poll::Ready(());
    }
    *bytes = 0;
    pin!(tokio::task::yield_now()).poll(context)
}

const TURN_BYTES: usize = TRANSPORT_FRAME_BYTES as usize;
/// Room for one encrypted HTTP/2 frame.
const SEND_BUFFER_BYTES: usize = TRANSPORT_FRAME_BYTES as usize + (16 << 10);
const MAX_SLICES: usize = 64;
