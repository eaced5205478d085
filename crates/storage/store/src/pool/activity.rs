//! Figures that show what limits a pool's throughput.

use gemel_base::histogram::Histogram;

use super::Store;

/// The pool's current backlog, and counts since it was opened.
#[derive(Clone, Debug, Default)]
pub struct Activity {
    /// Blocks of the map that lookups found in the cache. The cleaner's lookups do not count.
    pub map_cache_hits: u64,
    /// Blocks that they had to read.
    pub map_cache_misses: u64,
    /// The space that the cleaner has yet to reclaim to reach its target.
    pub cleaner_debt_bytes: u64,
    /// The duration of each flush of the log, in nanoseconds.
    pub flush_latency: Histogram,
}

impl Store {
    /// Whether writes have been waiting for seconds without progress, for any reason. Call it several times a second.
    pub fn poll_write_stall(&self) -> bool {
        self.parts().log.poll_stall()
    }

    /// Whether writes wait for space that the cleaner cannot free.
    pub fn is_stuck(&self) -> bool {
        self.parts().log.was_stuck.get() && self.parts().log.is_stalled(gemel_space::FOREGROUND)
    }

    /// The figures that show what limits the pool.
    pub fn activity(&self) -> Activity {
        let parts = self.parts();

        let (map_cache_hits, map_cache_misses) = parts.contents.borrow().tree().cache_counts();
        Activity {
            map_cache_hits,
            map_cache_misses,
            cleaner_debt_bytes: parts.space.cleaner_debt_bytes(parts.checkpointer.emptied_segments()),
            flush_latency: parts.log.flush_latency(),
        }
    }
}
