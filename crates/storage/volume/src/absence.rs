//! Records the time that a volume has spent at another site as a gap in its retention window.
//!
//! An idle volume takes no recovery points, so its last point would otherwise stand for that time, with data that was outdated.
//! The other site took over at an unknown time. The gap begins at the last sign that the volume was still in use here.

use super::Volume;
use super::history::SnapshotError;
use super::range_lock::LockMode;
use gemel_base::units::Version;
use gemel_store_api::{RecoveryPointTimes, SnapshotStore};

/// What is known of the time at which another site took over.
#[derive(Clone, Copy, Debug)]
pub struct Absence {
    /// The other site was still a replica at this time, if any such time is known.
    pub replicated_unix_ms: Option<u64>,
    /// Later writes here count as the same period of use until they pause for longer than this, or the volume is reopened.
    pub max_pause_ms: u64,
}

impl<S: SnapshotStore + 'static> Volume<S> {
    /// Begins the gap, if the volume has a window. The next recovery point ends it. `cloned` lists the origins of clones.
    ///
    /// # Errors
    /// As [`crate::Volume::take_snapshot`].
    pub async fn begin_gap(&self, absence: Absence, cloned: &[Version]) -> Result<(), SnapshotError> {
        let _operation = self.shared.gate.enter().ok_or(SnapshotError::Closed)?;
        let lock = self.shared.snapshot_lock.acquire(0..1, LockMode::Shared).await;
        let (last, points) = (self.last_point(cloned)?, self.recovery_points()?);
        let has_window = !self.shared.is_window_closed.get()
            && points.last().is_some_and(|point| !point.times.begins_gap());
        let Some(last) = last.filter(|_| has_window) else { return Ok(()) };
        let (taken_ms, known_ms) =
            (|index: usize| points[index].times.taken_unix_ms, absence.replicated_unix_ms);
        let has_paused = |next: &usize| {
            known_ms.is_some_and(|known_ms| {
                let follows_outage = self.shared.first_point_ms.get() == Some(taken_ms(*next));
                let max_pause_ms = if follows_outage { 0 } else { absence.max_pause_ms };
                taken_ms(*next) > taken_ms(next - 1).max(known_ms).saturating_add(max_pause_ms)
            })
        };
        let mut index = (1..points.len()).find(has_paused).unwrap_or(points.len()) - 1;
        // A point is also taken without a write, for example after a restart.
        while index > 0
            && Some(taken_ms(index)) > known_ms
            && self.are_equal(points[index - 1].version, points[index].version).await
        {
            index -= 1;
        }
        let taken_unix_ms = taken_ms(index).max(known_ms.unwrap_or(0)) + 1;
        let gap = RecoveryPointTimes { taken_unix_ms, kept_since_unix_ms: u64::MAX };
        Ok(self.append_point(gap, last.times.kept_since_unix_ms, lock).await?)
    }
}
