//! Reusing the name of a deleted volume. The control state renames that volume, so that it can still be restored.

use super::Volumes;
use gemel_base::units::VolumeId;
use gemel_cluster::name::VolumeName;
use gemel_message::message;

impl Volumes {
    /// The deleted volume that will give up `name`, if any.
    pub(super) fn deleted_namesake(&self, name: &VolumeName) -> Option<VolumeId> {
        self.core.state().deleted_volume(name).map(|record| record.id)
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
