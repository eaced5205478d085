//! The counters of an open store. Every part adds to them, and callers read them.

use std::cell::Cell;

/// Counts since the store was opened.
#[derive(Debug, Default)]
pub struct Statistics {
    /// Blocks that hosts wrote.
    pub written_blocks: Cell<u64>,
    /// Foreground batches.
    pub batches: Cell<u64>,
    /// Rows times data columns of all log batches, headers and padding included, in blocks.
    pub log_blocks: Cell<u64>,
    /// Blocks that the cleaner moved.
    pub moved_blocks: Cell<u64>,
    /// How many of those were older versions.
    pub moved_older_blocks: Cell<u64>,
    /// Segments that the cleaner began to read.
    pub read_segments: Cell<u64>,
    /// Segments that the cleaner emptied.
    pub cleaned_segments: Cell<u64>,
    /// Checkpoints written.
    pub checkpoints: Cell<u64>,
    pub checkpoint_blocks: Cell<u64>,
    /// Blocks written for the map's SSTables: rows times data columns.
    pub table_blocks: Cell<u64>,
    /// Blocks that reads returned.
    pub read_blocks: Cell<u64>,
    /// Blocks reconstructed from parity because they were unreadable or corrupt.
    pub rebuilt_blocks: Cell<u64>,
    /// Segments rebuilt onto a new disk.
    pub rebuilt_segments: Cell<u64>,
    pub scrubbed_blocks: Cell<u64>,
    /// Unrecoverable blocks.
    pub lost_blocks: Cell<u64>,
    /// Attempts to build a foreground batch that found no space and had to wait for the cleaner.
    pub stalls: Cell<u64>,
}

/// Adds to a counter.
pub(crate) fn add(counter: &Cell<u64>, amount: u64) {
    counter.set(counter.get() + amount);
}
