//! A device's volatile write cache: which writes bypass it, and when a flush can be skipped.
//!
//! A write with `RWF_DSYNC` is durable when it completes. That costs nothing on a write-through device, and little on
//! one that supports forced unit access (FUA). The kernel keeps the guarantee if the device's cache mode changes later.
//!
//! Invariant: a flush is skipped only if each completed write was durable by itself or preceded a successful flush.

use std::sync::atomic::{AtomicU64, Ordering};

/// How writes to a device become durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CacheMode {
    /// By a flush that may also cover other disks.
    WriteBack,
    /// By a flush that covers no other disk. The kernel issues that of a lone small write together with the write.
    OwnWriteBack,
    /// Small writes by FUA, large ones by a flush.
    ForcedUnitAccess,
    /// On completion.
    WriteThrough,
}

/// The state of one disk's cache, shared by all threads that use the disk.
pub(super) struct WriteCache {
    mode: CacheMode,
    /// Completed writes that need a flush. Starts at one, for the writes of earlier processes.
    cached_writes: AtomicU64,
    /// How many of them a successful flush has covered.
    flushed_writes: AtomicU64,
}

impl WriteCache {
    pub(super) fn new(mode: CacheMode) -> Self {
        Self { mode, cached_writes: AtomicU64::new(1), flushed_writes: AtomicU64::new(0) }
    }

    /// Whether a write of `length` bytes must be issued with `RWF_DSYNC`. With `is_linked`, no other write would share its flush.
    pub(super) fn is_bypassed(&self, length: u64, is_linked: bool) -> bool {
        match self.mode {
            CacheMode::WriteBack => false,
            CacheMode::OwnWriteBack => is_linked || length <= MAX_LONE_BYTES,
            CacheMode::ForcedUnitAccess => length <= MAX_FUA_BYTES,
            CacheMode::WriteThrough => true,
        }
    }

    /// Records a completed write that has not bypassed it, before its caller learns of it.
    pub(super) fn note_write(&self) {
        self.cached_writes.fetch_add(1, Ordering::SeqCst);
    }

    /// The writes that a flush issued now covers; `None` if no flush is needed.
    pub(super) fn unflushed(&self) -> Option<u64> {
        let writes = self.cached_writes.load(Ordering::SeqCst);
        let is_needed =
            self.mode == CacheMode::WriteBack || self.flushed_writes.load(Ordering::SeqCst) < writes;
        is_needed.then_some(writes)
    }

    /// Records the success of a flush for which [`Self::unflushed`] returned `writes`.
    pub(super) fn note_flush(&self, writes: u64) {
        self.flushed_writes.fetch_max(writes, Ordering::SeqCst);
    }
}

/// Larger writes go through the cache, where several of them share one flush.
const MAX_FUA_BYTES: u64 = 128 << 10;
/// A batch has larger columns only if more writes are in flight, or a large one.
const MAX_LONE_BYTES: u64 = 8 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    fn flushed(mode: CacheMode) -> WriteCache {
        let cache = WriteCache::new(mode);
        cache.note_flush(cache.unflushed().expect("the first flush is never skipped"));
        cache
    }

    #[test]
    fn a_flush_is_skipped_only_after_writes_that_bypassed_the_cache() {
        let needs_flush = |mode, length| {
            let cache = flushed(mode);
            (!cache.is_bypassed(length, false)).then(|| cache.note_write());
            cache.unflushed().is_some()
        };
        assert!(needs_flush(CacheMode::WriteBack, 4096));
        assert!(flushed(CacheMode::OwnWriteBack).is_bypassed(1 << 20, true));
        assert!(
            !needs_flush(CacheMode::OwnWriteBack, 4096) && needs_flush(CacheMode::OwnWriteBack, 16 << 10)
        );
        assert!(!needs_flush(CacheMode::ForcedUnitAccess, 4096));
        assert!(needs_flush(CacheMode::ForcedUnitAccess, 1 << 20));
        assert!(!needs_flush(CacheMode::WriteThrough, 1 << 20));
    }

    #[test]
    fn a_flush_in_progress_covers_nothing_yet_and_no_later_write() {
        let cache = flushed(CacheMode::ForcedUnitAccess);
        cache.note_write();
        let first = cache.unflushed().unwrap();
        assert!(cache.unflushed().is_some());
        cache.note_write();
        cache.note_flush(first);
        assert!(cache.unflushed().is_some());
    }

    #[test]
    fn a_write_back_disk_is_always_flushed_because_its_group_may_have_written() {
        assert!(flushed(CacheMode::WriteBack).unflushed().is_some());
    }
}
