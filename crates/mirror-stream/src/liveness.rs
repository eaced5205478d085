//! Distinguishes a slow connection from a dead one.
//!
//! A connection is dead when it receives no bytes for a while. An idle connection receives HTTP/2 pings. On a busy one
//! the pings wait behind data, and a large message may take seconds, so the receiver sends a *heartbeat* (an empty
//! frame) while data keeps arriving. A heartbeat also tells the sender that its outstanding requests are still in
//! transit.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Waker};
use std::time::Duration;

use h2::{Ping, PingPong};

use super::frame::{Outbox, Outgoing};

/// Counts the bytes that a connection has received. Clones share the count.
#[derive(Clone, Default)]
pub(super) struct Meter(Arc<AtomicU64>);

impl Meter {
    pub(super) fn add(&self, bytes: usize) {
        self.0.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    fn received(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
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

/// Sends pings, and heartbeats to each of `outboxes`. Completes when nothing has arrived for `timeout`.
pub(super) async fn until_silent(
    meter: &Meter,
    pings: &mut PingPong,
    outboxes: &[&Outbox],
    timeout: Duration,
) {
    let (mut received, mut silence, mut flow) = (meter.received(), Duration::ZERO, Flow::default());
    while silence < timeout {
        // Counted in ticks, so that time in which this thread did not run is not blamed on the peer.
        tokio::time::sleep(TICK).await;
        let arrived = meter.received() - received;
        received += arrived;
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
}

const TICK: Duration = Duration::from_millis(100);
const PING_AFTER: Duration = Duration::from_millis(200);
/// More bytes per tick than pings and heartbeats produce, and fewer than a 100 kbit/s link carries.
const BUSY_BYTES: u64 = 1024;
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
