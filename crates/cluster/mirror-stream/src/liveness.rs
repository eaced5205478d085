//! Distinguishes a slow connection from a dead one.
//!
//! A connection is dead when it receives no bytes for a while. An idle connection receives HTTP/2 pings. On a busy one
//! the pings wait behind data, and a large message may take seconds, so the receiver sends a *heartbeat* (an empty
//! frame) while data keeps arriving. A heartbeat also tells the sender that its outstanding requests are still in
//! transit.
//!
//! Data that arrives behind a gap, where it cannot be read yet, counts as received too. On a flooded link
//! ([`super::congestion`]) a connection may be silent for longer.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Waker};
use std::time::Duration;

use h2::{Ping, PingPong};

use super::congestion::{Congestion, GRACE, Packets};
use super::frame::{Outbox, Outgoing};

/// Counts what a connection has received. Clones share the count.
#[derive(Clone)]
pub(super) struct Meter(Arc<Metered>);

#[derive(Default)]
struct Metered {
    read_bytes: AtomicU64,
    /// A second descriptor, because TLS and HTTP/2 own the first.
    socket: OnceLock<OwnedFd>,
    congestion: Congestion,
}

impl Meter {
    pub(super) fn new(congestion: &Congestion) -> Self {
        Self(Arc::new(Metered { congestion: congestion.clone(), ..Metered::default() }))
    }

    pub(super) fn attach(&self, socket: &impl AsFd) -> io::Result<()> {
        let socket = socket.as_fd().try_clone_to_owned()?;
        self.0.socket.get_or_init(|| socket);
        Ok(())
    }

    pub(super) fn add(&self, bytes: usize) {
        self.0.read_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// The bytes read, and the kernel's counters.
    fn received(&self) -> (u64, Packets) {
        (self.0.read_bytes.load(Ordering::Relaxed), self.0.socket.get().map(Packets::of).unwrap_or_default())
    }

    /// Makes closing discard unsent data. Megabytes of it would compete with their own second copy for a slow link.
    fn discard_on_close(&self) {
        if let Some(socket) = self.0.socket.get() {
            // A failure costs only time.
            let _ = socket2::SockRef::from(socket).set_linger(Some(Duration::ZERO));
        }
    }
}

/// Tells data that keeps arriving from a single message.
#[derive(Default)]
struct Flow {
    /// For how many more ticks the last data counts as recent.
    recent_ticks: u32,
}

impl Flow {
    /// Notes the bytes of one tick. After packet loss, TCP delivers them in bursts with pauses in between.
    fn continues(&mut self, arrived: u64) -> bool {
        let (is_busy, was_busy) = (arrived >= BUSY_BYTES, self.recent_ticks > 0);
        self.recent_ticks = if is_busy { RECENT_TICKS } else { self.recent_ticks.saturating_sub(1) };
        is_busy && was_busy
    }
}

/// Sends pings, and heartbeats to each of `outboxes`. Completes when nothing has arrived for `timeout`; the
/// connection must then be closed.
pub(super) async fn until_silent(
    meter: &Meter,
    pings: &mut PingPong,
    outboxes: &[&Outbox],
    timeout: Duration,
) {
    let (mut received, mut silence, mut flow) = (meter.received(), Duration::ZERO, Flow::default());
    let congestion = &meter.0.congestion;
    while silence < timeout || silence < timeout + GRACE && congestion.is_recent() {
        // Counted in ticks, so that time in which this thread did not run is not blamed on the peer.
        tokio::time::sleep(TICK).await;
        let (bytes, packets) = std::mem::replace(&mut received, meter.received());
        congestion.observe(packets, received.1);
        let out_of_order = received.1.out_of_order.wrapping_sub(packets.out_of_order);
        let arrived = received.0 - bytes + u64::from(out_of_order) * PACKET_BYTES;
        silence = if arrived == 0 { silence + TICK } else { Duration::ZERO };
        if flow.continues(arrived) {
            // Queued data serves as a heartbeat too.
            outboxes
                .iter()
                .filter(|outbox| outbox.is_empty())
                .for_each(|outbox| outbox.push(Outgoing::Heartbeat, 0));
        }
        if silence >= PING_AFTER {
            // The meter has counted the last reply. Sending fails while that reply is outstanding.
            let _ = pings.poll_pong(&mut Context::from_waker(Waker::noop()));
            let _ = pings.send_ping(Ping::opaque());
        }
    }
    meter.discard_on_close();
}

pub(super) const TICK: Duration = Duration::from_millis(100);
const PING_AFTER: Duration = Duration::from_millis(200);
/// More bytes per tick than pings and heartbeats produce, and fewer than a 100 kbit/s link carries.
const BUSY_BYTES: u64 = 1024;
/// The assumed size of a packet.
const PACKET_BYTES: u64 = 1024;
const RECENT_TICKS: u32 = 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_that_arrives_in_bursts_is_answered_with_heartbeats() {
        let heartbeats = |period: u32| {
            let mut flow = Flow::default();
            (0..60).filter(|tick| flow.continues(if tick % period == 0 { 50_000 } else { 40 })).count()
        };
        assert_eq!([1, 3, 10, 20].map(heartbeats), [59, 19, 5, 0]);
    }
}
