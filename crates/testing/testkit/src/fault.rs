//! Faults of simulated disks, as plain data, and counters of the faults that were triggered.
//!
//! An injected fault stays on its medium until it has triggered (`Once`) or is cleared. Like a broken disk, it survives
//! a crash of the world that uses the medium.

use std::ops::Range;
use std::time::Duration;

use super::random::Random;
use gemel_disk::{DiskErrorKind, Operation};

/// A fault that affects one kind of operation.
#[derive(Clone, Debug)]
pub struct Fault {
    /// The affected kind of operation.
    pub operation: Operation,
    /// The byte range that an operation must touch; `None` affects all. Flushes have no range.
    pub range: Option<Range<u64>>,
    /// How often.
    pub frequency: Frequency,
    /// What it does.
    pub effect: Effect,
}

impl Fault {
    /// A fault that affects the next operation of this kind, at any offset.
    pub fn once(operation: Operation, effect: Effect) -> Self {
        Self { operation, range: None, frequency: Frequency::Once, effect }
    }

    /// A fault that affects every operation of this kind, at any offset.
    pub fn always(operation: Operation, effect: Effect) -> Self {
        Self { operation, range: None, frequency: Frequency::Always, effect }
    }

    /// The fault, limited to operations that touch `range`.
    #[must_use]
    pub fn within(self, range: Range<u64>) -> Self {
        Self { range: Some(range), ..self }
    }

    fn strikes(&self, operation: Operation, range: &Range<u64>, random: &Random) -> bool {
        let touched = |other: &Range<u64>| other.start < range.end && range.start < other.end;
        self.operation == operation
            && self.range.as_ref().is_none_or(touched)
            && match self.frequency {
                Frequency::Once | Frequency::Always => true,
                Frequency::Chance { per_million } => random.chance(per_million),
            }
    }
}

/// How often a fault triggers on matching operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Frequency {
    /// On the first one; then the fault is removed.
    Once,
    /// On every one.
    Always,
    /// On each one with a given probability.
    Chance {
        /// The probability, in millionths.
        per_million: u32,
    },
}

/// What a fault does to an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// It fails with this error. Any sectors of a failed write may have reached the disk. Any writes that a failed
    /// flush would have covered may be lost immediately and permanently, even if later flushes succeed.
    Fail(DiskErrorKind),
    /// A write is acknowledged and its data lands at this byte offset instead.
    Misdirect {
        /// Where the data lands; a multiple of 4096.
        to: u64,
    },
    /// A write is acknowledged and lost; a flush is acknowledged and does nothing.
    Phantom,
    /// It takes this much longer.
    Stall(Duration),
}

/// The faults pending on one medium.
#[derive(Default)]
pub(super) struct FaultList {
    faults: Vec<Fault>,
}

impl FaultList {
    pub(super) fn inject(&mut self, fault: Fault) {
        let fits = match fault.effect {
            Effect::Fail(_) | Effect::Stall(_) => true,
            Effect::Misdirect { to } => fault.operation == Operation::Write && to.is_multiple_of(4096),
            Effect::Phantom => matches!(fault.operation, Operation::Write | Operation::Flush),
        };
        assert!(fits, "no such fault of a disk: {fault:?}");
        self.faults.push(fault);
    }

    pub(super) fn clear(&mut self) {
        self.faults.clear();
    }

    pub(super) fn is_empty(&self) -> bool {
        self.faults.is_empty()
    }

    /// The combined effect of all faults on an operation: delays add up, and the first other effect applies.
    pub(super) fn strike(&mut self, operation: Operation, range: &Range<u64>, random: &Random) -> Strike {
        let mut strike = Strike::default();
        self.faults.retain(|fault| {
            let blocked = strike.effect.is_some() && !matches!(fault.effect, Effect::Stall(_));
            if blocked || !fault.strikes(operation, range, random) {
                return true;
            }
            match fault.effect {
                Effect::Stall(duration) => strike.stall += duration,
                effect => strike.effect = Some(effect),
            }
            fault.frequency != Frequency::Once
        });
        strike
    }
}

/// What the faults do to one operation.
#[derive(Default)]
pub(super) struct Strike {
    pub(super) stall: Duration,
    pub(super) effect: Option<Effect>,
}

/// Counts the operations and triggered faults of one medium. A simulation asserts on these to prove its coverage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    pub reads: u64,
    pub writes: u64,
    pub flushes: u64,
    pub discards: u64,
    pub bytes_read: u64,
    pub bytes_written: u64,
    pub read_errors: u64,
    pub write_errors: u64,
    pub flush_errors: u64,
    pub discard_errors: u64,
    /// Reads that failed because of an unreadable page.
    pub latent_errors: u64,
    /// Reads that returned a page with bit rot.
    pub rotten_reads: u64,
    pub misdirected_writes: u64,
    pub phantom_writes: u64,
    pub phantom_flushes: u64,
    pub stalls: u64,
    /// Operations that failed because the disk had disappeared.
    pub gone_errors: u64,
    pub no_space_errors: u64,
    /// Reads that reached the end of a truncated file.
    pub short_reads: u64,
    pub crashes: u64,
    /// Unflushed page writes that a crash kept whole, dropped whole, or tore between sectors.
    pub crash_kept_pages: u64,
    pub crash_dropped_pages: u64,
    pub crash_torn_pages: u64,
    /// Unflushed page writes that a crash left unreadable.
    pub crash_spoiled_pages: u64,
    /// Operations that were in flight at a crash.
    pub crash_in_flight: u64,
}
