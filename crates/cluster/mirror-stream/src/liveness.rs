//! Distinguishes a slow connection from a dead one.
//!
//! A connection is dead when it receives no bytes for a while. An idle connection receives HTTP/2 pings. On a busy one
//! the pings wait behind data, and a large message may take seconds, so the receiver sends a *heartbeat* (an empty
//! frame) while data keeps arriving. A heartbeat also tells the sender that its outstanding requests are still in
//! transit.
//!
//! Data that arrives behind a gap, where it cannot be read yet, counts as received too. On a flooded link
//! ([`super::congestion`]) a connection may be silent for longer.

use std::pin::Pin;
use std::task::{Context, Waker};
use std::time::Duration;

use h2::{Ping, PingPong};
use socket2::SockRef;
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep, sleep};

use super::congestion::{Congestion, GRACE};
use super::frame::{Outbox, Outgoing};
use super::tls::Tls;
use gemel_base::woken::Woken;
use gemel_peer::health::{LinkHealth, Route};
use gemel_peer::tcp::TcpInfo;

/// Watches one connection.
pub(super) struct Liveness {
    timeout: Duration,
    congestion: Congestion,
    health: LinkHealth,
    /// For a lane: the queue of its main connection, which gets its heartbeats too.
    main: Option<Outbox>,
    tick: Pin<Box<Sleep>>,
    woken: Woken,
    /// The bytes read, and the kernel's counters, at the last tick.
    received: (u64, TcpInfo),
    /// Counted in ticks, so that time in which this thread did not run is not blamed on the peer.
    silence: Duration,
    flow: Flow,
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

impl Liveness {
    pub(super) fn new(
        timeout: Duration,
        congestion: Congestion,
        health: LinkHealth,
        main: Option<Outbox>,
    ) -> Self {
        let (woken, received, silence, flow) = Default::default();
        Self {
            timeout,
            congestion,
            health,
            main,
            tick: Box::pin(sleep(TICK)),
            woken,
            received,
            silence,
            flow,
        }
    }

    /// Queues pings and heartbeats. True when nothing has arrived for the timeout; the connection must then be closed.
    #[inline]
    pub(super) fn is_silent(
        &mut self,
        context: &Context<'_>,
        tls: &Tls,
        pings: &mut PingPong,
        outbox: &Outbox,
    ) -> bool {
        let is_due = self
            .woken
            .take(context)
            .is_some_and(|mut context| self.tick.as_mut().poll(&mut context).is_ready());
        is_due && !self.handle_tick(tls, pings, outbox)
    }

    /// Returns whether the connection is alive.
    #[cold]
    fn handle_tick(&mut self, tls: &Tls, pings: &mut PingPong, outbox: &Outbox) -> bool {
        self.tick.as_mut().reset(Instant::now() + TICK);
        self.woken.waker().wake_by_ref();
        let (bytes, packets) = (tls.received_bytes(), tls.with_socket(TcpInfo::of));
        let before = std::mem::replace(&mut self.received, (bytes, packets));
        self.congestion.observe(before.1, packets);
        let carried = u64::from(packets.carried_bytes.wrapping_sub(before.1.carried_bytes));
        if carried >= BUSY_BYTES
            && let Some(route) = tls.with_socket(Route::of)
        {
            self.health.count_traffic(route, carried);
        }
        let out_of_order = packets.out_of_order.wrapping_sub(before.1.out_of_order);
        let arrived = bytes - before.0 + u64::from(out_of_order) * PACKET_BYTES;
        self.silence = if arrived == 0 { self.silence + TICK } else { Duration::ZERO };
        if (arrived >= BUSY_BYTES || self.silence > PING_AFTER)
            && let Ok(peer) = tls.with_socket(TcpStream::peer_addr)
        {
            match arrived {
                0 => self.congestion.observe_silence(peer.ip().to_canonical(), packets),
                _ => self.congestion.observe_data(peer.ip().to_canonical()),
            }
        }
        if self.flow.continues(arrived) {
            // Queued data serves as a heartbeat too.
            let idle = [outbox].into_iter().chain(&self.main).filter(|outbox| outbox.is_empty());
            idle.for_each(|outbox| outbox.push(Outgoing::Heartbeat, 0));
        }
        if self.silence < self.timeout || self.silence < self.timeout + GRACE && self.congestion.is_recent() {
            if self.silence >= PING_AFTER {
                // `h2` refuses a ping until the answer to the last one has been taken.
                let _ = pings.poll_pong(&mut Context::from_waker(Waker::noop()));
                let _ = pings.send_ping(Ping::opaque());
            }
            return true;
        }
        // Closing then discards unsent data. Megabytes of it would compete with their own second copy for a slow link.
        let _ = tls.with_socket(|socket| SockRef::from(socket).set_linger(Some(Duration::ZERO)));
        false
    }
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
