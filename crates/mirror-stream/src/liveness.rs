//! Distinguishes a slow connection from a dead one.
//!
//! A connection is dead when it receives no bytes for a while. An idle connection receives HTTP/2 pings. On a busy one
//! the pings wait behind data, and a large message may take seconds, so the receiver sends a *heartbeat* (an empty
//! frame) while data keeps arriving. A heartbeat also tells the sender that its outstanding requests are still in
//! transit.

use std::time::Duration;

use super::frame::Outbox;
use gemel_peer::metered::Meter;

/// Sends heartbeats. Completes when nothing has arrived for `timeout`.
pub(super) async fn until_silent(meter: &Meter, outbox: &Outbox, timeout: Duration) {
    let (mut received, mut silence, mut was_busy) = (meter.received(), Duration::ZERO, false);
    while silence < timeout {
        // Counted in ticks, so that time in which this thread did not run is not blamed on the peer.
        tokio::time::sleep(TICK).await;
        let arrived = meter.received() - received;
        received += arrived;
        silence = if arrived == 0 { silence + TICK } else { Duration::ZERO };
        let is_busy = arrived >= BUSY_BYTES;
        if is_busy && was_busy {
            outbox.heartbeat();
        }
        was_busy = is_busy;
    }
}

const TICK: Duration = Duration::from_millis(100);
/// More bytes per tick than pings and heartbeats produce, and fewer than a 100 kbit/s link carries.
const BUSY_BYTES: u64 = 1024;
