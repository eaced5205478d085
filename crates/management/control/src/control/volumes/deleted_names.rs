//! Reusing the name of a deleted volume. The control state renames that volume, so that it can still be restored.

use super::Volumes;
use crate::control::Refusal;
use gemel_base::units::VolumeId;
use gemel_cluster::name::VolumeName;
use gemel_cluster::state::Rejection;
use gemel_cluster::state::format::RESERVE_FORMAT;
use gemel_cluster::state::volume::MAX_VOLUMES;
use gemel_message::message;

impl Volumes {
    /// The deleted volume that will give up `name`, if any. Refuses while an older format would purge it instead.
    pub(super) fn deleted_namesake(&self, name: &VolumeName) -> Result<Option<VolumeId>, Refusal> {
        self.core.look(|state| match state.deleted_volume(name) {
            Some(_) if state.format() < RESERVE_FORMAT => {
                Err(Refusal::Impossible(message!("deleted-volume-has-name", volume = name)))
            }
            found => Ok(found.map(|record| record.id)),
        })
    }

    /// Refuses `count` more volumes if an older format would purge deleted ones to stay within the limit.
    pub(super) fn check_volume_limit(&self, count: usize) -> Result<(), Rejection> {
        self.core.look(|state| match state.deleted_volumes().next() {
            Some(_) if state.volumes().count() + count > MAX_VOLUMES => {
                Err(Rejection::LimitReached { what: "kept-volumes", limit: MAX_VOLUMES })
            }
            _ => Ok(()),
        })
    }

    /// Reports that a deleted volume has given up `name`.
    pub(super) fn report_new_name(&self, namesake: Option<VolumeId>, name: &VolumeName) {
        if let Some(new_name) = self.core.look(|state| Some(state.volume_by_id(namesake?)?.name.to_string()))
        {
            let message = message!("deleted-volume-renamed", volume = name, new_name);
            self.core.events.log_info("volume-renamed", message, &[("volume", new_name)]);
        }
    }
}
