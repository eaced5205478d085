//! Concludes from the probes of one link what is wrong with it. It does no I/O.
//!
//! A healthy link that is busy loses packets too, and delays them. So a loss counts only if its probe met no queue, and a delay
//! only if the pair's own traffic is too little to cause it.
//!
//! Guarantees: no single probe begins a fault. A fault ends, or gives way to a milder one, only after its signs have been absent
//! for a time that doubles with each relapse.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use super::{Fault, Outcome, Sample, Train};

pub(super) struct Judge {
    /// The round trip from which the link is too slow.
    max_delay: Duration,
    fault: Option<Fault>,
    last_sign: Option<Instant>,
    /// How long a fault outlasts its signs.
    hold: Duration,
    answered_at: Option<Instant>,
    /// Consecutive probes without an answer, and those of them during which another link answered.
    failures: u32,
    lone_failures: u32,
    /// Consecutive probes that passed only small packets, and their size.
    small_packets: (u32, u32),
    /// The last samples that count for loss, from the oldest that has one.
    losses: VecDeque<Sample>,
    /// The last samples, each with its context.
    recent: VecDeque<(Sample, Context)>,
    /// The peak of a probe that meets no queue.
    calm_peak: Option<Duration>,
}

/// What else has happened since the link's previous probe.
#[derive(Clone, Copy, Default)]
pub(super) struct Context {
    pub(super) has_other_answered: bool,
    /// The round trip of the fastest alternative.
    pub(super) other_delay: Option<Duration>,
    /// The pair's traffic that may be on this link, and on all.
    pub(super) link_bytes_per_second: f64,
    pub(super) all_bytes_per_second: f64,
}

impl Judge {
    pub(super) fn new(is_witness: bool) -> Self {
        let (
            fault,
            last_sign,
            answered_at,
            failures,
            lone_failures,
            small_packets,
            losses,
            recent,
            calm_peak,
        ) = Default::default();
        let (max_delay, hold) = (if is_witness { MAX_WITNESS_DELAY } else { MAX_DELAY }, MIN_HOLD);
        Self {
            max_delay,
            fault,
            last_sign,
            hold,
            answered_at,
            failures,
            lone_failures,
            small_packets,
            losses,
            recent,
            calm_peak,
        }
    }

    pub(super) fn handle_outcome(&mut self, outcome: Outcome, context: Context, now: Instant) {
        if outcome != Outcome::NoAnswer {
            (self.answered_at, self.failures, self.lone_failures) = (Some(now), 0, 0);
        }
        match outcome {
            Outcome::Measured(sample) => self.add(sample, context),
            Outcome::SmallPackets { max_bytes } => {
                self.small_packets = (self.small_packets.0.saturating_add(1), max_bytes)
            }
            Outcome::NoAnswer => {
                self.failures = self.failures.saturating_add(1);
                self.lone_failures = self.lone_failures.saturating_add(context.has_other_answered.into());
                if self.failures == FAILURES_TO_FORGET {
                    (self.small_packets, self.losses, self.recent) = Default::default();
                }
            }
        }
        self.settle(self.signs(), now);
    }

    pub(super) fn fault(&self) -> Option<Fault> {
        self.fault
    }

    pub(super) fn has_answered_since(&self, time: Instant) -> bool {
        self.answered_at.is_some_and(|at| at >= time)
    }

    pub(super) fn is_answering(&self) -> bool {
        self.answered_at.is_some() && self.failures < 2
    }

    /// The round trip, unless the link has a worse problem than that.
    pub(super) fn delay_if_usable(&self) -> Option<Duration> {
        let is_usable =
            self.is_answering() && matches!(self.fault, None | Some(Fault::Queue | Fault::Delay(_)));
        self.delay().filter(|_| is_usable)
    }

    /// The time until the next probe. A loss of 1 % takes hundreds of packets to prove, and a slow link has no room for many.
    pub(super) fn pause(&self) -> Duration {
        let period = match self.fault {
            _ if self.failures > 0 => PERIOD,
            Some(Fault::Loss { .. }) => PERIOD / 5,
            None | Some(Fault::Queue | Fault::Delay(_)) if !self.losses.is_empty() => PERIOD / 50,
            _ => PERIOD,
        };
        let delay = self.recent.back().map(|(sample, _)| sample.delay).max(self.calm_peak);
        period + MAX_SLOWDOWN.min(delay.unwrap_or_default() * 40)
    }

    fn add(&mut self, sample: Sample, context: Context) {
        self.small_packets = (0, 0);
        if self.recent.len() == PROBES_TO_CONFIRM {
            self.recent.pop_front();
        }
        self.recent.push_back((sample, context));
        let peak = sample.peak().max(sample.delay);
        let calm = self.calm_peak.map_or(peak, |calm| calm.min(peak));
        // A link may be rerouted, and then stays slower.
        let is_quiet = !can_queue(context.all_bytes_per_second, peak);
        self.calm_peak = Some(if is_quiet { calm + (peak - calm) / 64 } else { calm });
        let has_met_queue = peak > calm * 3 / 2 + JITTER;
        if sample.lost() == 0 || !has_met_queue || self.is_lossy() {
            self.losses.push_back(sample);
        }
        while self.losses.len() > LOSS_PROBES || self.losses.front().is_some_and(|sample| sample.lost() == 0)
        {
            self.losses.pop_front();
        }
    }

    fn signs(&self) -> Option<Fault> {
        let lossy_probes = self.losses.iter().filter(|sample| sample.lost() > 0).count();
        if self.lone_failures >= PROBES_TO_CONFIRM as u32 {
            Some(Fault::Silent)
        } else if let (2.., max_bytes) = self.small_packets {
            Some(Fault::SmallPackets { max_bytes })
        } else if lossy_probes >= MIN_LOSSY_PROBES {
            let outbound_percent = self.loss_percent(|sample| sample.outbound);
            Some(Fault::Loss {
                outbound_percent,
                inbound_percent: self.loss_percent(|sample| sample.inbound),
            })
        } else if lossy_probes > 0 && self.is_lossy() {
            self.fault
        } else {
            self.signs_of_delay()
        }
    }

    fn signs_of_delay(&self) -> Option<Fault> {
        let delay = self.delay()?;
        let is_known = matches!(self.fault, Some(Fault::Delay(_)));
        let max_delay = if is_known { self.max_delay * 3 / 4 } else { self.max_delay };
        let is_slower =
            self.recent.back()?.1.other_delay.is_some_and(|other| delay > 4 * other + max_delay / 8);
        // Links that are equally slow may share a bottleneck.
        let rate = |context: &Context| {
            if is_slower { context.link_bytes_per_second } else { context.all_bytes_per_second }
        };
        let is_explained =
            !is_known && self.recent.iter().any(|(_, context)| can_queue(rate(context), delay));
        if delay >= (if is_slower { max_delay / 2 } else { max_delay }) && !is_explained {
            Some(Fault::Delay(delay))
        } else {
            is_slower.then_some(Fault::Queue)
        }
    }

    fn settle(&mut self, signs: Option<Fault>, now: Instant) {
        let absent = self.last_sign.map_or(Duration::MAX, |at| now - at);
        match (self.fault, signs) {
            (None, Some(_)) => {
                self.hold = if absent < RELAPSE { MAX_HOLD.min(2 * self.hold) } else { MIN_HOLD }
            }
            // The figures of a report stay until they are far off.
            (Some(old), Some(new)) if old.is_same_kind(new) && is_near(old, new) => {
                return self.last_sign = Some(now);
            }
            (Some(old), _) if signs.is_none_or(|new| new.rank().0 < old.rank().0) && absent < self.hold => {
                return;
            }
            _ => {}
        }
        self.fault = signs;
        self.last_sign = signs.map(|_| now).or(self.last_sign);
    }

    fn is_lossy(&self) -> bool {
        matches!(self.fault, Some(Fault::Loss { .. }))
    }

    /// The shortest round trip of the last probes.
    fn delay(&self) -> Option<Duration> {
        self.recent
            .iter()
            .map(|(sample, _)| sample.delay)
            .min()
            .filter(|_| self.recent.len() == PROBES_TO_CONFIRM)
    }

    /// Rounded, but zero only if nothing was lost.
    fn loss_percent(&self, direction: fn(&Sample) -> Train) -> u32 {
        let trains = self.losses.iter().map(direction);
        let (sent, lost) = trains.fold((0, 0), |(sent, lost), train| (sent + train.sent, lost + train.lost));
        ((100 * lost + sent / 2) / sent.max(1)).clamp(lost.min(1), 100)
    }
}

/// Whether traffic at this rate has enough under way to be the cause of a round trip (Little's law).
fn can_queue(bytes_per_second: f64, round_trip: Duration) -> bool {
    bytes_per_second * round_trip.as_secs_f64() >= MIN_QUEUE_BYTES
}

fn is_near(old: Fault, new: Fault) -> bool {
    let (old, new) = (old.rank().1, new.rank().1);
    old.max(new) <= 2 * old.min(new)
}

const PERIOD: Duration = Duration::from_secs(1);
const MAX_SLOWDOWN: Duration = Duration::from_secs(8);
const PROBES_TO_CONFIRM: usize = 3;
/// After this many, the member is down, and what was measured no longer holds.
const FAILURES_TO_FORGET: u32 = 10;
/// A thousand packets in each direction.
const LOSS_PROBES: usize = 64;
/// A loss of 1 % in one direction affects nine of them, and one of 0.1 % in both affects two.
const MIN_LOSSY_PROBES: usize = 6;
/// What interrupts and idle processors add to a round trip.
const JITTER: Duration = Duration::from_micros(250);
/// More than one small write.
const MIN_QUEUE_BYTES: f64 = 8192.0;
const MAX_DELAY: Duration = Duration::from_millis(40);
/// The interval at which leases are renewed.
const MAX_WITNESS_DELAY: Duration = Duration::from_millis(300);
const MIN_HOLD: Duration = Duration::from_secs(5);
const MAX_HOLD: Duration = Duration::from_secs(160);
const RELAPSE: Duration = Duration::from_secs(300);
