//! Lingering close: ensures that the last PDUs of a session reach the initiator.
//!
//! Closing a socket with unread data sends a TCP reset, which discards data that the peer has not read yet. That could
//! be a Logout Response that was followed by more writes, or the reason for a failed login. So only the sending side is
//! shut down, and incoming data is discarded until the initiator closes too. Time, bytes and the number of lingering
//! sockets are limited.

use std::cell::Cell;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::Notify;

/// How long an initiator gets to close its side.
const TIME: Duration = Duration::from_millis(500);
/// Maximum bytes to discard: a full command window of first bursts.
const BYTES: usize = 32 << 20;
/// Maximum number of lingering sockets. Further ones are closed immediately.
const SOCKETS: usize = 256;
/// Bytes per read.
const PIECE: usize = 16 << 10;

/// The sockets that linger.
#[derive(Default)]
pub struct Lingering {
    count: Cell<usize>,
    ended: Notify,
}

impl Lingering {
    /// Reserves a slot for one more socket, if one is free.
    pub fn enter(&self) -> Option<Slot<'_>> {
        let count = self.count.get();
        (count < SOCKETS).then(|| {
            self.count.set(count + 1);
            Slot { lingering: self }
        })
    }

    /// Waits until no socket lingers.
    pub(crate) async fn all_closed(&self) {
        while self.count.get() > 0 {
            self.ended.notified().await;
        }
    }
}

/// A slot for a lingering socket.
pub struct Slot<'a> {
    lingering: &'a Lingering,
}

impl Slot<'_> {
    /// Closes `stream` so that the data already sent arrives.
    pub async fn close(self, mut stream: TcpStream) {
        // A timeout or an error makes no difference here.
        let _ = tokio::time::timeout(TIME, discard(&mut stream)).await;
        drop(stream);
    }
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        self.lingering.count.set(self.lingering.count.get() - 1);
        self.lingering.ended.notify_waiters();
    }
}

async fn discard(stream: &mut TcpStream) -> std::io::Result<()> {
    stream.shutdown().await?;
    let mut piece = vec![0; PIECE];
    let mut left = BYTES;
    while left > 0 {
        match stream.read(&mut piece).await? {
            0 => return Ok(()),
            count => left = left.saturating_sub(count),
        }
    }
    Ok(())
}
