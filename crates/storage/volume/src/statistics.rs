//! I/O statistics of a volume: operations, bytes, errors and latencies by kind.

use std::time::Duration;

use gemel_base::histogram::Histogram;

/// The kinds of operation that are counted separately.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OperationKind {
    Read,
    /// Writes of data.
    Write,
    /// Writes of one repeated block.
    WriteSame,
    /// Compare-and-write, including miscompares.
    CompareAndWrite,
    /// Unmapping.
    Unmap,
    /// Flushes.
    Flush,
}

impl OperationKind {
    /// Every kind, in the order of declaration.
    pub const ALL: [Self; 6] =
        [Self::Read, Self::Write, Self::WriteSame, Self::CompareAndWrite, Self::Unmap, Self::Flush];

    /// The kind in metrics and JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::WriteSame => "write_same",
            Self::CompareAndWrite => "compare_and_write",
            Self::Unmap => "unmap",
            Self::Flush => "flush",
        }
    }
}

/// Totals of one volume since it was opened.
#[derive(Clone, Debug, Default)]
pub struct VolumeStatistics {
    kinds: [OperationStatistics; OperationKind::ALL.len()],
}

impl VolumeStatistics {
    /// Totals of one kind of operation.
    pub fn of(&self, kind: OperationKind) -> &OperationStatistics {
        &self.kinds[kind as usize]
    }

    /// Counts one finished operation.
    pub fn record(&mut self, kind: OperationKind, bytes: u64, latency: Duration, failed: bool) {
        let totals = &mut self.kinds[kind as usize];
        totals.operations += 1;
        if failed {
            totals.errors += 1;
        } else {
            totals.bytes += bytes;
        }
        totals.latency_ns.record(u64::try_from(latency.as_nanos()).unwrap_or(u64::MAX));
    }
}

/// Totals of one kind of operation.
#[derive(Clone, Debug, Default)]
pub struct OperationStatistics {
    /// Completed operations, including failed ones.
    pub operations: u64,
    /// Operations that failed.
    pub errors: u64,
    /// Bytes of successful operations.
    pub bytes: u64,
    /// From the call to the completion, in nanoseconds.
    pub latency_ns: Histogram,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kinds_are_counted_apart() {
        let mut statistics = VolumeStatistics::default();
        for (index, kind) in OperationKind::ALL.into_iter().enumerate() {
            assert_eq!(kind as usize, index);
            statistics.record(kind, 512, Duration::from_micros(index as u64), false);
        }
        statistics.record(OperationKind::Unmap, 4096, Duration::from_micros(9), true);
        let unmap = statistics.of(OperationKind::Unmap);
        assert_eq!((unmap.operations, unmap.errors, unmap.bytes), (2, 1, 512));
        assert_eq!(unmap.latency_ns.maximum(), 9000);
        assert_eq!(statistics.of(OperationKind::Flush).operations, 1);
    }
}
