//! Tells a slow connection from a dead one.
//!
//! A connection is dead when no byte arrives for a while. On an idle one, HTTP/2's pings arrive. On a busy one they wait
//! behind data, and a large message may take seconds, so the receiver sends a *heartbeat*, an empty frame, while data keeps
//! arriving. For the sender a heartbeat also means that what it waits for is still on its way.

use std::time::Duration;

use super::frame::Outbox;
use gemel_peer::metered::Meter;

/// Sends heartbeats. Completes when nothing has arrived for `timeout`.
pub(super) async fn until_silent(meter: &Meter, outbox: &Outbox, timeout: Duration) {
    let (mut received, mut silence, mut was_busy) = (meter.received(), Duration::ZERO, false);
    while silence < timeout {
        // Counted in ticks: time in which this thread did not run says nothing about the peer.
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
/// More in a tick than pings and heartbeats make, and less than a link of 100 kbit/s carries.
const BUSY_BYTES: u64 = 1024;
