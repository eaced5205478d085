//! Saves the cursors of long rollbacks in the control state, so that the next primary resumes there.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Volumes;
use gemel_base::units::VolumeId;
use gemel_cluster::state::Command;
use gemel_cluster::state::format::INTEGRITY_FORMAT;
use gemel_node::engine::Request;
use gemel_volume::RollbackStatus;

/// The rollbacks in progress on this node.
pub(crate) type Rollbacks = BTreeMap<VolumeId, RollbackStatus>;

impl Volumes {
    /// Runs until the task is cancelled.
    pub(super) async fn follow_rollbacks(&self) {
        for look in 1u64.. {
            let state = self.core.state();
            let asked = self.data_plane.ask(|reply| Request::Rollbacks(state, reply));
            let rollbacks = asked.await.unwrap_or_default();
            self.rollbacks.lock().clone_from(&rollbacks);
            if look.is_multiple_of(LOOKS_PER_SAVE) {
                self.save_cursors(rollbacks).await;
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }

    /// The rollbacks at the last look.
    pub(crate) fn rollbacks(&self) -> Rollbacks {
        self.rollbacks.lock().clone()
    }

    async fn save_cursors(&self, rollbacks: Rollbacks) {
        for (volume, RollbackStatus { epoch, mark, cursor, .. }) in rollbacks {
            let is_due = self.core.look(|state| {
                state.format() >= INTEGRITY_FORMAT
                    && cursor > 0
                    && state.saved_rollback(volume) < Some((mark.into(), cursor))
            });
            let save = Command::SaveRollback { volume, expected_epoch: epoch, mark: mark.into(), cursor };
            if is_due && let Err(error) = self.core.apply(vec![save]).await {
                tracing::debug!(volume = volume.0, %error, "cannot save the cursor of a rollback");
            }
        }
    }
}

const INTERVAL: Duration = Duration::from_millis(500);
const LOOKS_PER_SAVE: u64 = 6;
