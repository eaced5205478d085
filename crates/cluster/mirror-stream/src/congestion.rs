//! Notices a flooded link, on which connections stall although both ends are alive.
//!
//! When a link suddenly slows, TCP keeps sending at the old rate. Most packets are lost, retransmissions too, and every
//! connection on that link may be silent for seconds. A link with a long queue loses nothing, but delays the acknowledgements
//! that the other direction needs, with the same effect. A link that is cut looks different: nothing arrives out of order,
//! and without acknowledgements TCP retransmits one packet at a time.
//!
//! The node behind a long queue sends too little to measure it. It sees data arrive on one connection while another on the
//! same link gets no acknowledgement.
//!
//! A link that returns after a cut shows the signs of a long queue too, but only for a moment. They therefore count for as
//! long as they have lasted, so that hosts do not wait out the next cut of a flapping link.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use gemel_base::sync::Mutex;
use gemel_peer::tcp::TcpInfo;

/// How much longer a connection may be silent after a flood, and the peer may take to answer.
pub(super) const GRACE: Duration = Duration::from_secs(5);

/// What the connections to the peer have seen. The lock is shared by their threads.
#[derive(Clone, Default)]
pub(super) struct Congestion(Arc<Mutex<Seen>>);

#[derive(Default)]
struct Seen {
    /// The last heavy loss.
    loss: Option<Instant>,
    /// From the first sign of the last long queue until its signs expire.
    queue: Option<Range<Instant>>,
    /// When data last arrived from each of the peer's addresses.
    data: BTreeMap<IpAddr, Instant>,
}

impl Seen {
    fn note_queue(&mut self, now: Instant) {
        let began = self.queue.as_ref().filter(|queue| now < queue.end).map_or(now, |queue| queue.start);
        self.queue = Some(began..now + GRACE.min(MIN_QUEUE_GRACE + (now - began)));
    }

    fn is_flooded(&self, now: Instant) -> bool {
        self.loss.is_some_and(|at| now < at + GRACE)
            || self.queue.as_ref().is_some_and(|queue| now < queue.end)
    }
}

impl Congestion {
    /// Looks at a connection's packets since `before`.
    pub(super) fn observe(&self, before: TcpInfo, now: TcpInfo) {
        let is_heavy = |lost: fn(TcpInfo) -> u32, all: fn(TcpInfo) -> u32| {
            let lost = lost(now).wrapping_sub(lost(before));
            lost >= MIN_LOST_PACKETS && lost >= all(now).wrapping_sub(all(before)) / 4
        };
        // After a short cut everything is sent again too, but it gets through at once.
        let is_repaired = now.unacknowledged < MIN_LOST_PACKETS;
        if is_heavy(|packets| packets.retransmitted, |packets| packets.sent) && !is_repaired
            || is_heavy(|packets| packets.out_of_order, |packets| packets.received)
        {
            self.0.lock().loss = Some(Instant::now());
        } else if now.round_trip >= LONG_ROUND_TRIP
            && now.delivered.wrapping_sub(before.delivered) >= MIN_DELIVERED_PACKETS
        {
            self.0.lock().note_queue(Instant::now());
        }
    }

    /// Notes that more than pings and heartbeats has arrived from `link`.
    pub(super) fn observe_data(&self, link: IpAddr) {
        let mut seen = self.0.lock();
        seen.data.retain(|_, at| at.elapsed() < DATA_IS_RECENT);
        seen.data.insert(link, Instant::now());
    }

    /// Looks at a connection over `link` that has received nothing lately.
    pub(super) fn observe_silence(&self, link: IpAddr, packets: TcpInfo) {
        let mut seen = self.0.lock();
        let is_busy = seen.data.get(&link).is_some_and(|at| at.elapsed() < DATA_IS_RECENT);
        if is_busy && packets.unacknowledged > 0 && packets.since_acknowledgement >= LONG_SILENCE {
            seen.note_queue(Instant::now());
        }
    }

    /// Whether the link was flooded lately, at most [`GRACE`] ago.
    pub(super) fn is_recent(&self) -> bool {
        self.0.lock().is_flooded(Instant::now())
    }
}

/// In one observation. More than a connection retransmits without any acknowledgement.
const MIN_LOST_PACKETS: u32 = 12;
/// In one observation. More than pings and heartbeats.
const MIN_DELIVERED_PACKETS: u32 = 4;
/// For how long a single sign of a long queue counts.
const MIN_QUEUE_GRACE: Duration = Duration::from_millis(700);
/// More than a delayed acknowledgement adds.
const LONG_ROUND_TRIP: Duration = Duration::from_millis(300);
/// More than the time between two pings, and less than a lane's timeout.
const LONG_SILENCE: Duration = Duration::from_millis(400);
/// Less than [`LONG_SILENCE`], so that data from before a cut does not count.
const DATA_IS_RECENT: Duration = Duration::from_millis(200);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_heavy_loss_counts() {
        let is_noticed = |(sent, retransmitted, unacknowledged), (received, out_of_order)| {
            let congestion = Congestion::default();
            congestion.observe(
                TcpInfo::default(),
                TcpInfo { sent, retransmitted, unacknowledged, received, out_of_order, ..TcpInfo::default() },
            );
            congestion.is_recent()
        };
        assert!(is_noticed((900, 800, 500), (40, 0)) && is_noticed((40, 0, 0), (40, 35)));
        assert!(!is_noticed((2, 2, 50), (0, 0)), "a cut link");
        assert!(!is_noticed((60, 50, 0), (30, 0)), "it has returned");
        assert!(!is_noticed((80_000, 200, 500), (80_000, 900)), "a busy switch");
    }

    #[test]
    fn a_long_queue_counts_while_data_gets_through() {
        let is_noticed = |delivered, milliseconds| {
            let (congestion, round_trip) = (Congestion::default(), Duration::from_millis(milliseconds));
            congestion.observe(TcpInfo::default(), TcpInfo { delivered, round_trip, ..TcpInfo::default() });
            congestion.0.lock().queue.is_some()
        };
        assert!(is_noticed(14, 400));
        assert!(!is_noticed(0, 2000), "it was cut since");
        assert!(!is_noticed(8000, 1), "the kernel of a paused node");
    }

    #[test]
    fn the_signs_of_a_queue_count_for_as_long_as_they_have_lasted() {
        let (start, mut seen) = (Instant::now(), Seen::default());
        let at = |tenths: u32| start + Duration::from_millis(100) * tenths;
        let mut grace_after = |signs: Range<u32>| {
            signs.clone().for_each(|tenths| seen.note_queue(at(tenths)));
            (signs.end..).take_while(|tenths| seen.is_flooded(at(*tenths))).count()
        };
        assert_eq!([0..1, 20..22, 40..61, 200..300].map(&mut grace_after), [6, 7, 26, 49]);
    }

    #[test]
    fn missing_acknowledgements_count_while_data_arrives_on_the_same_link() {
        let is_noticed = |busy: u8, unacknowledged, milliseconds| {
            let (congestion, since_acknowledgement) =
                (Congestion::default(), Duration::from_millis(milliseconds));
            // In the future, so that it stays recent however slowly this test runs.
            congestion
                .0
                .lock()
                .data
                .insert([10, 0, busy, 1].into(), Instant::now() + Duration::from_secs(600));
            let packets = TcpInfo { unacknowledged, since_acknowledgement, ..TcpInfo::default() };
            congestion.observe_silence([10, 0, 1, 1].into(), packets);
            congestion.0.lock().queue.is_some()
        };
        assert!(is_noticed(1, 2, 450));
        assert!(!is_noticed(2, 2, 450), "this link is cut, and the other one works");
        assert!(!is_noticed(1, 1, 100), "the peer's kernel answers for a thread that hangs");
    }
}
