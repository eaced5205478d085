//! The links under the connections. Each direction is cut or has a quality, which decides how long a message is in transit.
//!
//! A connection transmits one message at a time, at the link's quality of the moment. So a backlog drains as soon as the link is
//! repaired, and is lost with its connection. Connections do not slow each other down.

use std::cell::Cell;
use std::time::Duration;

use super::room::Incarnation;
use super::{Cluster, NAMES, micros};
use gemel_base::runtime::{Instant, Runtime};

/// One direction between two members.
#[derive(Default)]
pub(super) struct Link {
    pub is_cut: Cell<bool>,
    pub quality: Cell<Quality>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Quality {
    #[default]
    Good,
    /// One kilobyte per simulated millisecond is 80 kbit/s.
    Slow { bytes_per_ms: u64 },
    /// A lost packet stalls its connection until it is sent again.
    Lossy { percent: u64 },
    /// Other traffic keeps a queue of this length in front of the link. The nodes notice that.
    Flooded { queue: Duration },
}

/// A message on its way to a machine.
pub(super) struct Transit<'a> {
    pub from: usize,
    /// When it would arrive over a good link.
    pub due: Instant,
    pub bytes: u64,
    /// Whether the receiving end of its connection is open.
    pub is_open: &'a Cell<bool>,
}

impl Transit<'_> {
    /// Waits until the message has arrived at `to`, or the connection is closed. A partition delays it until the link is restored.
    pub(super) async fn until_arrived(self, to: &Incarnation) {
        self.until_arrived_with(to, |_| ()).await;
    }

    /// The same, and calls `arrived` with the size of each part that gets through.
    pub(super) async fn until_arrived_with(self, to: &Incarnation, arrived: impl Fn(u64)) {
        let (world, cluster) = (&to.world, &to.cluster);
        if self.due > world.now() {
            world.sleep(self.due.since(world.now())).await;
        }
        let link = cluster.network.link(self.from, to.index);
        let (mut left, mut losses) = (self.bytes.max(1), 0);
        while left > 0 && self.is_open.get() {
            let (part, time) = match link.quality.get() {
                _ if link.is_cut.get() => (0, STEP),
                Quality::Flooded { queue } if world.now().since(self.due) < queue => (0, STEP),
                Quality::Good | Quality::Flooded { .. } => (left, Duration::ZERO),
                Quality::Slow { bytes_per_ms } => {
                    let part = left.min(bytes_per_ms / 2);
                    (part, micros(part * 1000 / bytes_per_ms))
                }
                Quality::Lossy { percent } if cluster.random.below(100) < percent => {
                    cluster.count_event("packets lost");
                    (0, RETRANSMISSION_TIMEOUT * (1 << losses.min(MAX_BACKOFFS)))
                }
                Quality::Lossy { .. } => (left.min(PACKET_BYTES), Duration::ZERO),
            };
            if !time.is_zero() {
                world.sleep(time).await;
            }
            losses = if part == 0 && time > STEP { losses + 1 } else { 0 };
            left -= part;
            arrived(part);
        }
    }
}

impl Cluster {
    /// Sets the quality of the link from one member to another, in that direction only.
    pub(super) fn set_quality(&self, from: usize, to: usize, quality: Quality) {
        if self.network.link(from, to).quality.replace(quality) != quality {
            self.trace(|| format!("link from {} to {} is {quality:?}", NAMES[from], NAMES[to]));
        }
    }

    /// Makes both directions of a link good. One that is cut stays so.
    pub(super) fn restore_quality(&self, one: usize, other: usize) {
        self.set_quality(one, other, Quality::Good);
        self.set_quality(other, one, Quality::Good);
    }
}

/// When the receiver of a mirror connection reports that data keeps arriving, as `mirror-stream` does.
#[derive(Default)]
pub(super) struct Heartbeats {
    /// The current period, and the bytes that have arrived in it.
    period: Cell<(u64, u64)>,
    last_busy_period: Cell<Option<u64>>,
}

impl Heartbeats {
    /// Counts bytes that have arrived. Returns whether a heartbeat is due.
    pub(super) fn is_due(&self, now: Instant, bytes: u64) -> bool {
        let (period, (known, before)) = (now.0 / HEARTBEAT_PERIOD.as_nanos() as u64, self.period.get());
        let before = if known == period { before } else { 0 };
        self.period.set((period, before + bytes));
        let becomes_busy = before < BUSY_BYTES && before + bytes >= BUSY_BYTES;
        becomes_busy && self.last_busy_period.replace(Some(period)).is_some_and(|last| period - last <= 10)
    }
}

/// A tenth of a second of cluster time.
pub(super) const HEARTBEAT_PERIOD: Duration = Duration::from_millis(1);
const BUSY_BYTES: u64 = 1024;
/// How often a message that is held up looks at its link.
const STEP: Duration = Duration::from_micros(500);
/// TCP's minimum of 0.2 s, in cluster time.
const RETRANSMISSION_TIMEOUT: Duration = Duration::from_millis(2);
const MAX_BACKOFFS: u32 = 4;
const PACKET_BYTES: u64 = 1500;
