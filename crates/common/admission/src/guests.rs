//! Limits on the *guests* of a gRPC port: clients that have completed the TLS handshake without a key that the cluster
//! knows. They come to present a token, or to learn why they are refused.
//!
//! A guest's connection is closed when it loses its [`Slot`], or has sent too many bytes or calls. That bounds its memory,
//! although the server's HTTP/2 windows are sized for bulk data. The key is looked up again before closing, because it may
//! have become known meanwhile.

use std::io;
use std::net::Ipv4Addr;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::{Stream, TryStreamExt};
use rustls_pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tonic::transport::server::{Connected, TcpConnectInfo, TlsConnectInfo};

use super::{ConnectionPermit, Slot, Slots};

/// Applies the limits for guests to those `connections` whose certificates fail `is_known`.
pub fn limit_guests<S: Connected<ConnectInfo = TlsConnectInfo<TcpConnectInfo>>>(
    connections: impl Stream<Item = io::Result<S>>,
    is_known: impl Fn(&[CertificateDer<'static>]) -> bool + Clone + Send + 'static,
) -> impl Stream<Item = io::Result<Admitted<S>>> {
    let slots = Slots::new(MAX_GUESTS);
    connections.map_ok(move |stream| {
        let (info, is_known) = (stream.connect_info(), is_known.clone());
        // Only a connection that has been reset has no address.
        let address = info.get_ref().remote_addr().map_or(Ipv4Addr::UNSPECIFIED.into(), |from| from.ip());
        let is_known = move || info.peer_certs().is_some_and(|certificates| is_known(&certificates));
        let guest = (!is_known()).then(|| Guest::new(slots.take(address, GUEST_TIMEOUT), is_known));
        Admitted { stream, guest, _permit: None }
    })
}

/// A connection. If its client is a guest, reads and writes fail once it exceeds a limit.
pub struct Admitted<S> {
    stream: S,
    guest: Option<Guest>,
    _permit: Option<ConnectionPermit>,
}

struct Guest {
    slot: Slot,
    is_known: Box<dyn Fn() -> bool + Send>,
    received_bytes: usize,
    calls: usize,
    /// The bytes before the next HTTP/2 frame header, and the part of that header that has arrived.
    skipped_bytes: usize,
    frame_header: Vec<u8>,
}

impl<S> Admitted<S> {
    /// A connection that only counts toward its address's limit, until it is dropped.
    pub fn counted(stream: S, permit: ConnectionPermit) -> Self {
        Self { stream, guest: None, _permit: Some(permit) }
    }

    fn check(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        let Some(guest) = &self.guest else { return Ok(()) };
        let is_within = guest.received_bytes <= MAX_GUEST_BYTES && guest.calls <= MAX_GUEST_CALLS;
        if is_within && guest.slot.poll_lost(context).is_pending() {
            return Ok(());
        }
        if !(guest.is_known)() {
            return Err(io::ErrorKind::QuotaExceeded.into());
        }
        self.guest = None;
        Ok(())
    }
}

impl Guest {
    fn new(slot: Slot, is_known: impl Fn() -> bool + Send + 'static) -> Self {
        let (is_known, skipped_bytes) = (Box::new(is_known), PREFACE_BYTES);
        Self { slot, is_known, received_bytes: 0, calls: 0, skipped_bytes, frame_header: Vec::new() }
    }

    /// Counts bytes and calls. A call begins with a HEADERS frame of a few bytes, and costs the server kilobytes.
    fn handle_received(&mut self, bytes: &[u8]) {
        self.received_bytes += bytes.len();
        for &byte in bytes {
            if self.skipped_bytes > 0 {
                self.skipped_bytes -= 1;
                continue;
            }
            self.frame_header.push(byte);
            // Length, type, flags and stream (RFC 9113 section 4.1).
            if let [high, middle, low, kind, _, _, _, _, _] = self.frame_header[..] {
                self.skipped_bytes = u32::from_be_bytes([0, high, middle, low]) as usize;
                self.calls += usize::from(kind == HEADERS);
                self.frame_header.clear();
            }
        }
    }
}

impl<S: Connected> Connected for Admitted<S> {
    type ConnectInfo = S::ConnectInfo;

    fn connect_info(&self) -> S::ConnectInfo {
        self.stream.connect_info()
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Admitted<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check(context)?;
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        if let Some(guest) = &mut self.guest {
            guest.handle_received(&buffer.filled()[before..]);
        }
        Poll::Ready(self.check(context).inspect_err(|_| buffer.set_filled(before)))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Admitted<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.check(context)?;
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check(context)?;
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check(context)?;
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check(context)?;
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

/// The guests of one listener.
const MAX_GUESTS: usize = 64;
/// Longer than a joining machine waits for its response.
const GUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// A request with a token is a few hundred bytes.
const MAX_GUEST_BYTES: usize = 32 << 10;
const MAX_GUEST_CALLS: usize = 16;
/// The client's connection preface (RFC 9113 section 3.4).
const PREFACE_BYTES: usize = 24;
/// The type of a HEADERS frame (RFC 9113 section 6.2).
const HEADERS: u8 = 1;

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;
    use crate::block_on;

    const HOUR: Duration = Duration::from_secs(3600);

    fn guest<S>(stream: S, timeout: Duration, is_known: &Arc<AtomicBool>) -> Admitted<S> {
        let (slot, is_known) = (Slots::new(1).take(Ipv4Addr::LOCALHOST.into(), timeout), is_known.clone());
        Admitted {
            stream,
            guest: Some(Guest::new(slot, move || is_known.load(Ordering::Relaxed))),
            _permit: None,
        }
    }

    /// A preface and `count` frames. Their payload looks like frame types.
    fn frames(kind: u8, length: u16, count: usize) -> Vec<u8> {
        let [high, low] = length.to_be_bytes();
        let frame = [vec![0, high, low, kind, 0, 0, 0, 0, 1], vec![HEADERS; length.into()]].concat();
        [vec![HEADERS; PREFACE_BYTES], frame.repeat(count)].concat()
    }

    /// Whether all of `bytes` can be read from a guest, a few at a time.
    async fn passes(bytes: &[u8], is_known: bool) -> bool {
        let mut connection = guest(bytes, HOUR, &Arc::new(is_known.into()));
        loop {
            match connection.read(&mut [0; 7]).await {
                Ok(0) => return true,
                Ok(_) => {}
                Err(_) => return false,
            }
        }
    }

    #[test]
    fn a_guest_may_send_few_calls_and_few_bytes_until_its_key_is_known() {
        block_on(async {
            assert!(passes(&frames(HEADERS, 300, MAX_GUEST_CALLS), false).await);
            assert!(passes(&frames(0, 300, 100), false).await);
            for excess in [frames(HEADERS, 0, MAX_GUEST_CALLS + 1), frames(0, 16_384, 2)] {
                assert!(!passes(&excess, false).await);
                assert!(passes(&excess, true).await);
            }
        });
    }

    #[test]
    fn a_guest_that_neither_sends_nor_reads_is_closed_at_its_deadline() {
        block_on(async {
            let ((near, _far), is_known) = (tokio::io::duplex(1), Arc::default());
            let mut connection = guest(near, Duration::ZERO, &is_known);
            assert!(connection.read(&mut [0]).await.is_err());
            assert!(connection.write_all(b"more than fits").await.is_err());
            is_known.store(true, Ordering::Relaxed);
            assert!(connection.write_all(b"x").await.is_ok() && connection.guest.is_none());
        });
    }
}
