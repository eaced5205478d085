//! Where the rewrite of a rollback resumes.
//!
//! Invariant: every rewrite before the cursor has been acknowledged. The caller may save the cursor for the next primary, and
//! must discard it when acknowledged writes are lost. A saved cursor alone skips nothing: the blocks must also be newer
//! than the marker on this node.

use std::cell::{Cell, RefCell};
use std::ops::Range;

use super::{SnapshotError, Volume};
use gemel_base::units::{BlockAddress, Version};
use gemel_store_api::{SnapshotStore, StoreError};

/// How far a rollback has come.
#[derive(Clone, Debug)]
pub struct RollbackStatus {
    /// The epoch in which this node serves the volume.
    pub epoch: u32,
    /// The rollback's marker.
    pub mark: Version,
    /// Every block before this one is rewritten.
    pub cursor: u64,
    /// The block that the current attempt has reached. It passes unreadable blocks, which the cursor does not.
    pub reached: u64,
    /// Why the last attempt failed, unless the cursor has moved since.
    pub error: Option<SnapshotError>,
}

impl RollbackStatus {
    /// Tells the rollback from the volume's others.
    pub fn run(&self) -> u64 {
        (u64::from(self.mark.epoch) << 44) ^ self.mark.sequence
    }
}

/// Each cursor is a marker and a block.
#[derive(Default)]
pub(super) struct RollbackCursor {
    own: Cell<(Version, u64)>,
    saved: Cell<(Version, u64)>,
    /// The limit of the rewrite; zero for none.
    bytes_per_second: Cell<u64>,
    pub(super) error: RefCell<Option<SnapshotError>>,
}

impl RollbackCursor {
    /// The block at which an attempt at the rollback with this marker begins.
    pub(super) fn begin(&self, mark: Version) -> u64 {
        self.advance(mark, 0);
        self.own.get().1
    }

    pub(super) fn advance(&self, mark: Version, block: u64) {
        let (known, cursor) = self.own.get();
        if known != mark || cursor < block {
            self.own.set((mark, block));
            self.error.take();
        }
    }
}

impl<S: SnapshotStore + 'static> Volume<S> {
    /// The state of the rollback in progress, if any.
    pub fn rollback_status(&self) -> Option<RollbackStatus> {
        let (shared, (reached, _)) = (&self.shared, self.rollback_progress()?);
        let ((mark, cursor), error) =
            (shared.rollback_cursor.own.get(), shared.rollback_cursor.error.borrow().clone());
        Some(RollbackStatus { epoch: shared.epoch.get(), mark, cursor, reached, error })
    }

    /// Limits the rewrite of rollbacks. Zero ends the limit.
    pub fn limit_rollback(&self, bytes_per_second: u64) {
        self.shared.rollback_cursor.bytes_per_second.set(bytes_per_second);
    }

    /// Passes the cursor that an earlier primary had reached.
    pub fn resume_rollback(&self, mark: Version, cursor: u64) {
        self.shared.rollback_cursor.saved.set((mark, cursor));
    }

    /// Waits for as long as the limit requires after a rewrite of this size.
    pub(super) async fn keep_rollback_limit(&self, mut bytes: u64) {
        while let rate @ 1.. = self.shared.rollback_cursor.bytes_per_second.get()
            && bytes > 0
        {
            let part = bytes.min(rate);
            self.shared
                .services
                .runtime
                .sleep(std::time::Duration::from_secs_f64(part as f64 / rate as f64))
                .await;
            bytes -= part;
        }
    }

    /// Whether an earlier primary has rewritten `blocks`.
    pub(super) async fn was_rewritten(&self, mark: Version, blocks: &Range<u64>) -> Result<bool, StoreError> {
        let (saved_mark, cursor) = self.shared.rollback_cursor.saved.get();
        if saved_mark != mark || blocks.end > cursor {
            return Ok(false);
        }
        let (store, mut next) = (&self.shared.services.store, BlockAddress(blocks.start));
        while next.0 < blocks.end {
            let newer = store.changed_between(self.shared.id, mark, Version::GREATEST, next, 1).await?;
            let Some(run) = newer.runs.first().filter(|run| run.address == next) else { return Ok(false) };
            next = run.end();
        }
        self.shared.services.runtime.give_way().await;
        Ok(true)
    }
}
