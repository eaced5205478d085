//! A primary's part in a group rollback ([`gemel_cluster::state::group`]). The caller keeps hosts away, and reports the result.

use gemel_base::units::Version;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::group::Phase;
use gemel_store_api::SnapshotStore;
use gemel_volume::snapshot::{SnapshotKind, SnapshotRecord};
use gemel_volume::{SnapshotError, Volume};

/// Carries out the current phase of a volume's group rollback. Returns the epoch to report.
///
/// # Errors
/// [`SnapshotError::Closed`] if `state` has no such rollback, or another epoch than the open volume. Otherwise those of a rollback.
pub async fn carry_out_phase<S: SnapshotStore + 'static>(
    state: &ControlState,
    volume: &Volume<S>,
    now_unix_ms: u64,
) -> Result<u32, SnapshotError> {
    let epoch = volume.latest_version().epoch;
    let is_current = state.volume_by_id(volume.id()).is_some_and(|record| record.epoch == epoch);
    let id = state.group_rollback_of(volume.id()).filter(|_| is_current).ok_or(SnapshotError::Closed)?;
    let rollback = &state.group_rollbacks()[&id];
    let to: Version = rollback.plan.targets[&volume.id()];
    let before = SnapshotRecord {
        id,
        name: rollback.plan.undo_name.clone(),
        taken_unix_ms: now_unix_ms,
        protected_until_unix_ms: None,
        kind: SnapshotKind::Manual,
        group: Some(id),
    };
    match rollback.phase {
        Phase::Preparing => volume.check_rollback(to, &before).await?,
        Phase::Committed => volume.roll_back_once(to, &before).await?,
    }
    Ok(epoch)
}
